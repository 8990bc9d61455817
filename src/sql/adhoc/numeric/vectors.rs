//! Makes the vector functions fail if they would round integers.
//!
//! DataFusion computes them in doubles. A guard around the first argument checks that each operand and
//! each result fits one.

use datafusion::{
    arrow::{
        array::{Array as _, ArrayRef, AsArray as _},
        compute::cast,
        datatypes::{DataType, Decimal128Type, FieldRef},
    },
    common::{DFSchema, tree_node::Transformed},
    error::Result,
    logical_expr::{
        ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
        Signature, Volatility, expr::ScalarFunction,
    },
};

use super::doubles::{WIDE, coerced_integer, inexact, to_double};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::adhoc) enum Operation {
    Add,
    Subtract,
    Scale,
    InnerProduct,
}

impl Operation {
    pub(in crate::adhoc) fn of(function: &str) -> Option<Self> {
        let all = [Self::Add, Self::Subtract, Self::Scale, Self::InnerProduct];
        all.into_iter().find(|it| it.name().eq_ignore_ascii_case(function))
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Add => "ARRAY_ADD",
            Self::Subtract => "ARRAY_SUBTRACT",
            Self::Scale => "ARRAY_SCALE",
            Self::InnerProduct => "INNER_PRODUCT",
        }
    }

    /// `None` if doubles can give another result for these pairs of elements.
    fn check(self, pairs: impl Iterator<Item = (i128, i128)>) -> Option<()> {
        let mut magnitude = 0_i128;
        for (left, right) in pairs {
            let result = match self {
                Self::Add => left.checked_add(right)?,
                Self::Subtract => left.checked_sub(right)?,
                Self::Scale | Self::InnerProduct => left.checked_mul(right)?,
            };
            to_double(left).and(to_double(right)).and(to_double(result))?;
            // The order of the additions is not specified, so every partial sum must fit.
            if self == Self::InnerProduct {
                magnitude = magnitude
                    .checked_add(result.checked_abs()?)
                    .filter(|it| *it <= 1 << f64::MANTISSA_DIGITS)?;
            }
        }
        Some(())
    }
}

/// Guards a call whose arguments were integers before type coercion.
pub(in crate::adhoc) fn guard(
    mut call: ScalarFunction,
    operation: Operation,
    schema: &DFSchema,
) -> Transformed<Expr> {
    let integers = call.args.iter().map(|it| coerced_integer(it, schema).cloned());
    let Some(mut operands) = integers.collect::<Option<Vec<_>>>().filter(|it| it.len() == 2) else {
        return Transformed::no(Expr::ScalarFunction(call));
    };
    operands.insert(0, std::mem::take(&mut call.args[0]));
    let signature = Signature::any(operands.len(), Volatility::Immutable);
    call.args[0] = ScalarUDF::from(Guard { operation, signature }).call(operands);
    Transformed::yes(Expr::ScalarFunction(call))
}

/// Returns its first argument. The other two are the function's operands as integers.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Guard {
    operation: Operation,
    signature: Signature,
}

impl ScalarUDFImpl for Guard {
    fn name(&self) -> &str {
        self.operation.name()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types[0].clone())
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(call.arg_fields[0].clone())
    }

    fn invoke_with_args(&self, mut call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let operands = ColumnarValue::values_to_arrays(&call.args[1..])?;
        // A factor becomes an array with one element.
        let widen = |operand: &ArrayRef| cast(operand, &DataType::new_list(WIDE, true));
        let (left, right) = (widen(&operands[0])?, widen(&operands[1])?);
        for pair in left.as_list::<i32>().iter().zip(right.as_list::<i32>().iter()) {
            let (Some(left), Some(right)) = pair else { continue };
            let [left, right] = [&left, &right].map(|it| it.as_primitive::<Decimal128Type>());
            let count = if self.operation == Operation::Scale { left.len() } else { right.len() };
            let others = (0..count).map(|index| index % right.len().max(1));
            let others = others.map(|index| right.is_valid(index).then(|| right.value(index)));
            let pairs = left.iter().zip(others).filter_map(|(left, right)| left.zip(right));
            self.operation.check(pairs).ok_or_else(|| inexact(self.operation.name()))?;
        }
        Ok(call.args.swap_remove(0))
    }
}
