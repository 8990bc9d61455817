//! Offers ksqlDB's scalar functions to DataFusion's planner, which selects overloads by Arrow types.

use std::{collections::BTreeSet, sync::Arc};

use datafusion::{
    arrow::datatypes::DataType,
    common::ScalarValue,
    error::Result,
    logical_expr::{
        ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
    },
};

use super::errors::to_datafusion;
use crate::{
    expression::arrow,
    functions::{self, Call},
    model::{Error, SqlType},
};

/// The functions whose names DataFusion does not use.
pub(super) fn missing_from(known: &[Arc<ScalarUDF>]) -> Vec<Arc<ScalarUDF>> {
    let mut taken = BTreeSet::new();
    for function in known {
        taken.insert(function.name());
        taken.extend(function.aliases().iter().map(String::as_str));
    }
    let functions = functions::scalar_names().map(|upper| KsqlFunction {
        upper,
        lower: upper.to_lowercase(),
        // `UNIX_TIMESTAMP()` is evaluated once, so that a filter with it can be pushed down.
        signature: Signature::user_defined(Volatility::Stable),
    });
    functions.filter(|it| !taken.contains(&*it.lower)).map(|it| Arc::new(it.into())).collect()
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct KsqlFunction {
    upper: &'static str,
    lower: String,
    signature: Signature,
}

impl KsqlFunction {
    fn resolve(&self, types: impl IntoIterator<Item = DataType>) -> Result<Call> {
        let sql_type = |data_type: DataType| match (&data_type, arrow::sql_type(&data_type)) {
            (DataType::Null, _) => Ok(None),
            (_, None) => Err(Error::statement(format!("{} cannot take {data_type}", self.upper))),
            (_, known) => Ok(known),
        };
        let types: Result<Vec<_>, _> = types.into_iter().map(sql_type).collect();
        let types = types.map_err(to_datafusion)?;
        // DataFusion's integer literals are `BIGINT`. The cast fails if a value does not fit.
        let narrow = |it: &Option<SqlType>| match it {
            Some(SqlType::Bigint) => Some(SqlType::Integer),
            other => other.clone(),
        };
        functions::resolve(self.upper, &types).or_else(|error| {
            let narrowed: Vec<_> = types.iter().map(narrow).collect();
            functions::resolve(self.upper, &narrowed).map_err(|_| to_datafusion(error))
        })
    }
}

impl ScalarUDFImpl for KsqlFunction {
    fn name(&self) -> &str {
        &self.lower
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        // `return_type` reports a mismatch, because DataFusion would reword an error from here.
        Ok(match self.resolve(types.to_vec()) {
            Ok(call) => call.arguments.iter().map(arrow::data_type).collect(),
            Err(_) => types.to_vec(),
        })
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(arrow::data_type(&self.resolve(types.to_vec())?.result))
    }

    /// A large constant would be repeated for each row, outside the call's budget.
    fn should_evaluate_const(&self, arguments: &[&ScalarValue]) -> bool {
        let call = self.resolve(arguments.iter().map(|argument| argument.data_type()));
        call.is_ok_and(|call| arrow::data_type(&call.result).is_primitive())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.resolve(call.args.iter().map(ColumnarValue::data_type))?
            .function
            .invoke_with_args(call)
    }
}
