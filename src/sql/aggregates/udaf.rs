//! The aggregates that DataFusion lacks, as its user-defined aggregate functions.

use std::sync::Arc;

use datafusion::{
    arrow::{
        array::{ArrayRef, AsArray},
        datatypes::{DataType, Field, FieldRef},
    },
    common::ScalarValue,
    error::{DataFusionError, Result},
    logical_expr::{
        Accumulator, AggregateUDF, AggregateUDFImpl, Signature, Volatility,
        function::{AccumulatorArgs, StateFieldsArgs},
    },
    physical_expr::expressions::Literal,
};

use super::{function::Call, state::State, totals::without_recovery};
use crate::{
    encoding,
    expression::{arrow, external},
    model::{self, Error, Semantics, Value},
};

/// The functions for ad-hoc queries, with lower-case names. The others have unbounded counterparts
/// in DataFusion, or need an order of rows that such a query lacks.
pub(crate) fn udafs(matches_ksqldb: bool) -> Vec<AggregateUDF> {
    let names = ["attr", "histogram", "stddev_sample", "sum_list", "topk", "topkdistinct"];
    let signature = || Signature::variadic_any(Volatility::Immutable);
    let udaf = |name| Udaf { name, signature: signature(), matches_ksqldb };
    names.map(udaf).map(AggregateUDF::new_from_impl).into()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Udaf {
    name: &'static str,
    signature: Signature,
    matches_ksqldb: bool,
}

impl Udaf {
    fn resolve(&self, types: &[DataType], literals: &[Option<Value>]) -> Result<Call> {
        let name = self.name.to_uppercase();
        let sql_type = |each| {
            let unsupported =
                || Error::statement(format!("function {name} does not accept {each}"));
            arrow::sql_type(each).ok_or_else(unsupported)
        };
        let types: model::Result<Vec<_>> = types.iter().map(sql_type).collect();
        let semantics = Semantics { matches_ksqldb: self.matches_ksqldb, ..Semantics::default() };
        let call = types.and_then(|types| Call::resolve(&name, &types, literals, semantics));
        call.map_err(|error| DataFusionError::Plan(error.message))
    }
}

impl AggregateUDFImpl for Udaf {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        // The count of `TOPK` does not affect its type.
        Ok(arrow::data_type(&self.resolve(types, &[Some(Value::Integer(1))])?.result))
    }

    fn accumulator(&self, arguments: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        if arguments.is_distinct || !arguments.order_bys.is_empty() {
            let name = self.name.to_uppercase();
            let message = format!("{name} supports neither DISTINCT nor ORDER BY");
            return Err(DataFusionError::Plan(message));
        }
        let types: Vec<_> = arguments.expr_fields.iter().map(|f| f.data_type().clone()).collect();
        let literals: Vec<_> = (arguments.exprs.iter())
            .map(|expr| arrow::value(expr.downcast_ref::<Literal>()?.value()).ok())
            .collect();
        let call = self.resolve(&types, &literals)?;
        Ok(Box::new(Adapter { state: call.state().map_err(external)?, call }))
    }

    fn state_fields(&self, arguments: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        let name = format!("{}[snapshot]", arguments.name);
        Ok(vec![Arc::new(Field::new(name, DataType::Binary, true))])
    }
}

/// Its intermediate state is the encoded snapshot.
#[derive(Debug)]
struct Adapter {
    call: Call,
    state: Box<dyn State>,
}

impl Adapter {
    fn add(&mut self, arrays: &[ArrayRef]) -> model::Result<()> {
        let mut columns = Vec::new();
        for (array, sql_type) in arrays.iter().zip(&self.call.inputs) {
            columns.push(match sql_type {
                model::SqlType::Double => {
                    arrow::values(&arrow::convert(array, &DataType::Float64)?)?
                }
                _ => arrow::values(array)?,
            });
        }
        let rows = columns.first().map_or(0, Vec::len);
        let input = self.call.input(columns, 0)?;
        (0..rows).try_for_each(|row| self.state.add(&input, row))
    }
}

impl Accumulator for Adapter {
    fn update_batch(&mut self, arrays: &[ArrayRef]) -> Result<()> {
        self.add(arrays).map_err(without_recovery).map_err(external)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let result = self.state.result();
        result.and_then(|value| arrow::scalar(&self.call.result, &value)).map_err(external)
    }

    fn size(&self) -> usize {
        size_of_val(self) + size_of_val(&*self.state) + self.state.heap_size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let snapshot = self.state.snapshot().map_err(external)?;
        Ok(vec![ScalarValue::Binary(Some(encoding::encode_row(&[snapshot])))])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for bytes in states[0].as_binary::<i32>().iter().flatten() {
            for snapshot in encoding::decode_row(bytes).map_err(external)? {
                self.state.merge(&snapshot).map_err(without_recovery).map_err(external)?;
            }
        }
        Ok(())
    }
}
