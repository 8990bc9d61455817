//! Makes -0.0 equal to 0.0 everywhere, as it is in DataFusion's comparisons, joins and groupings.

use std::sync::Arc;

use datafusion::{
    arrow::{
        array::AsArray as _,
        datatypes::{DataType, FieldRef, Float64Type},
    },
    common::DFSchema,
    error::Result,
    logical_expr::{
        ColumnarValue, Expr, ExprSchemable as _, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
        ScalarUDFImpl, Signature, Volatility,
    },
};

/// The operands that DataFusion compares by their bits.
pub(in crate::adhoc) fn compared(expr: &mut Expr) -> Vec<&mut Expr> {
    match expr {
        Expr::ScalarFunction(call) if call.name() == "nullif" => call.args.iter_mut().collect(),
        Expr::AggregateFunction(call)
            if call.params.distinct && call.params.order_by.is_empty() =>
        {
            call.params.args.iter_mut().collect()
        }
        Expr::WindowFunction(call) => {
            let params = &mut call.params;
            let arguments = if params.distinct { &mut params.args[..] } else { &mut [] };
            let order = params.order_by.iter_mut().map(|sort| &mut sort.expr);
            arguments.iter_mut().chain(&mut params.partition_by).chain(order).collect()
        }
        _ => Vec::new(),
    }
}

/// Removes the sign of zero from each operand that is a double. Returns whether there was one.
pub(in crate::adhoc) fn unsign(operands: Vec<&mut Expr>, schema: &DFSchema) -> bool {
    let mut has_changed = false;
    for operand in operands {
        if operand.get_type(schema).is_ok_and(|it| it == DataType::Float64) {
            let function = ScalarUDF::from(UnsignedZero(Signature::any(1, Volatility::Immutable)));
            *operand = function.call(vec![std::mem::take(operand)]);
            has_changed = true;
        }
    }
    has_changed
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct UnsignedZero(Signature);

impl ScalarUDFImpl for UnsignedZero {
    fn name(&self) -> &str {
        "unsigned_zero"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    /// The plan's schemas were computed for the operand, so the nullability must be the same.
    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::clone(&call.arg_fields[0]))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let operand = &ColumnarValue::values_to_arrays(&call.args)?[0];
        let unsigned = operand.as_primitive::<Float64Type>().unary::<_, Float64Type>(|it| it + 0.0);
        Ok(ColumnarValue::Array(Arc::new(unsigned)))
    }
}
