//! Makes the functions that return a `DOUBLE` for integers exact, or makes them fail.
//!
//! DataFusion converts their arguments to doubles first, which rounds an integer beyond 2⁵³. Here they
//! compute with integers, and only the result must fit a double.

use std::sync::Arc;

use datafusion::{
    arrow::{
        array::{ArrayRef, AsArray as _, Float64Array},
        compute::{cast, try_binary},
        datatypes::{DataType, Decimal128Type, Field, FieldRef, Float64Type, Int64Type},
        error::ArrowError,
    },
    common::{DFSchema, tree_node::Transformed},
    config::ConfigOptions,
    error::Result,
    logical_expr::{
        self, ColumnarValue, Expr, ExprSchemable as _, ReturnFieldArgs, ScalarFunctionArgs,
        ScalarUDF, ScalarUDFImpl, Signature, Volatility, expr::ScalarFunction,
        expr_rewriter::FunctionRewrite, lit,
    },
};

use super::{median, vectors};

pub(in crate::adhoc) const WIDE: DataType = DataType::Decimal128(38, 0);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Operation {
    /// Returns its first argument.
    Identity,
    Truncate,
    /// Of the elements of an array.
    Sum,
    Product,
    /// In ksqlDB's function, zero to a negative power is infinite instead of an error.
    Power {
        matches_ksqldb: bool,
    },
}

/// The function's name in errors, and what it does to integers.
fn operation(name: &str) -> Option<(&'static str, Operation)> {
    Some(match name {
        "floor" => ("FLOOR", Operation::Identity),
        "ceil" => ("CEIL", Operation::Identity),
        "nanvl" => ("NANVL", Operation::Identity),
        "array_sum" => ("ARRAY_SUM", Operation::Sum),
        "array_product" => ("ARRAY_PRODUCT", Operation::Product),
        "trunc" => ("TRUNC", Operation::Truncate),
        "power" => ("POWER", Operation::Power { matches_ksqldb: false }),
        "ksqldb_power" => ("POWER", Operation::Power { matches_ksqldb: true }),
        _ => return None,
    })
}

/// Adds casts before type coercion, so that [`coerced_integer`] can tell what that has converted.
///
/// A query's own cast to `DOUBLE` is repeated, or it would look like an implicit one. An integer literal
/// gets a cast to its own type, or it would be replaced with a double. The optimizer removes both.
#[derive(Debug)]
pub(in crate::adhoc) struct MarkArguments;

impl FunctionRewrite for MarkArguments {
    fn name(&self) -> &str {
        "mark_arguments"
    }

    fn rewrite(
        &self,
        mut expr: Expr,
        _: &DFSchema,
        _: &ConfigOptions,
    ) -> Result<Transformed<Expr>> {
        let arguments = match &mut expr {
            Expr::ScalarFunction(call)
                if operation(call.name()).is_some()
                    || vectors::Operation::of(call.name()).is_some() =>
            {
                &mut call.args
            }
            Expr::AggregateFunction(call) if median::interpolates(call.func.name()) => {
                &mut call.params.args
            }
            Expr::WindowFunction(call) if median::interpolates(call.fun.name()) => {
                &mut call.params.args
            }
            _ => return Ok(Transformed::no(expr)),
        };
        let mut has_changed = false;
        for argument in arguments {
            let target = match &*argument {
                Expr::Cast(own) if cast_to_double(argument).is_some() => {
                    own.field.data_type().clone()
                }
                Expr::Literal(value, _) if value.data_type().is_integer() => value.data_type(),
                _ => continue,
            };
            *argument = logical_expr::cast(std::mem::take(argument), target);
            has_changed = true;
        }
        Ok(Transformed::new_transformed(expr, has_changed))
    }
}

/// The type itself, or that of an array's elements.
fn element(data_type: &DataType) -> &DataType {
    if let DataType::List(item) = data_type { item.data_type() } else { data_type }
}

fn cast_to_double(expr: &Expr) -> Option<&Expr> {
    let Expr::Cast(cast) = expr else { return None };
    (*element(cast.field.data_type()) == DataType::Float64).then_some(&*cast.expr)
}

/// The integer, or the array of them, that type coercion has converted to this argument.
pub(in crate::adhoc) fn coerced_integer<'a>(
    argument: &'a Expr,
    schema: &DFSchema,
) -> Option<&'a Expr> {
    let is_whole = |it: DataType| {
        element(&it).is_integer() || matches!(element(&it), DataType::Decimal128(_, 0))
    };
    cast_to_double(argument).filter(|it| it.get_type(schema).is_ok_and(is_whole))
}

/// Replaces a call whose arguments were integers before type coercion.
pub(in crate::adhoc) fn make_exact(
    mut call: ScalarFunction,
    schema: &DFSchema,
) -> Result<Transformed<Expr>> {
    if let Some(operation) = vectors::Operation::of(call.name()) {
        return Ok(vectors::guard(call, operation, schema));
    }
    let integer = |index: usize| coerced_integer(call.args.get(index)?, schema).cloned();
    let found = operation(call.name()).and_then(|(name, operation)| {
        let operands = match operation {
            Operation::Identity | Operation::Sum | Operation::Product => vec![integer(0)?],
            Operation::Truncate => {
                vec![integer(0)?, call.args.get(1).cloned().unwrap_or_else(|| lit(0_i64))]
            }
            Operation::Power { .. } => vec![integer(0)?, integer(1)?],
        };
        Some((name, operation, operands))
    });
    let Some((name, operation, operands)) = found else {
        return Ok(Transformed::no(Expr::ScalarFunction(call)));
    };
    let exact = |replaced: &Expr| -> Result<Expr> {
        let signature = Signature::any(operands.len(), Volatility::Immutable);
        let is_nullable = replaced.nullable(schema)?;
        Ok(ScalarUDF::from(Exact { name, operation, is_nullable, signature }).call(operands))
    };
    // Its second argument still decides whether the result is null.
    if name == "NANVL" {
        call.args[0] = exact(&call.args[0])?;
        return Ok(Transformed::yes(Expr::ScalarFunction(call)));
    }
    exact(&Expr::ScalarFunction(call)).map(Transformed::yes)
}

pub(in crate::adhoc) fn inexact(function: &str) -> ArrowError {
    ArrowError::ComputeError(format!(
        "the result of {function} does not fit a DOUBLE exactly; to accept a rounded result, cast \
         its argument to DOUBLE"
    ))
}

/// `None` if a double cannot hold the integer.
pub(in crate::adhoc) fn to_double(number: i128) -> Option<f64> {
    let magnitude = number.unsigned_abs();
    let zeros = magnitude.leading_zeros() + magnitude.trailing_zeros();
    (zeros >= u128::BITS - f64::MANTISSA_DIGITS).then_some(number as f64)
}

fn truncate(number: i128, places: i128) -> Option<f64> {
    let dropped = u32::try_from(places.min(0).unsigned_abs()).unwrap_or(u32::MAX);
    to_double(10_i128.checked_pow(dropped).map_or(0, |unit| number - number % unit))
}

/// A negative exponent gives a fraction, which is rounded like a division of doubles.
fn power(base: i128, exponent: i128) -> Option<f64> {
    let magnitude = base.unsigned_abs();
    let result = (magnitude as f64).powf(exponent as f64);
    if magnitude > 1 && exponent > 0 && result >= (1_u64 << f64::MANTISSA_DIGITS) as f64 {
        let odd =
            (magnitude >> magnitude.trailing_zeros()).checked_pow(exponent.try_into().ok()?)?;
        if odd >> f64::MANTISSA_DIGITS != 0 || result.is_infinite() {
            return None;
        }
    }
    Some(if base < 0 && exponent % 2 != 0 { -result } else { result })
}

fn product(factors: &[i128]) -> Option<f64> {
    if factors.contains(&0) {
        return Some(0.0);
    }
    // Powers of two only change a double's exponent.
    let mut odd = factors.iter().map(|it| it >> it.trailing_zeros());
    to_double(odd.try_fold(1, i128::checked_mul)?)?;
    Some(factors.iter().map(|it| *it as f64).product::<f64>()).filter(|it| it.is_finite())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Exact {
    name: &'static str,
    operation: Operation,
    /// That of the replaced call, for which the plan's schemas were computed.
    is_nullable: bool,
    signature: Signature,
}

impl Exact {
    /// Skips nulls. The result for an array without a number is null.
    fn reduce(&self, arrays: &ArrayRef) -> Result<Float64Array, ArrowError> {
        let arrays = cast(arrays, &DataType::new_list(WIDE, true))?;
        let mut numbers = Vec::new();
        let results = arrays.as_list::<i32>().iter().map(|array| {
            numbers.clear();
            if let Some(array) = array {
                numbers.extend(array.as_primitive::<Decimal128Type>().iter().flatten());
            }
            let result = match self.operation {
                _ if numbers.is_empty() => return Ok(None),
                Operation::Product => product(&numbers),
                _ => numbers.iter().copied().try_fold(0, i128::checked_add).and_then(to_double),
            };
            result.map(Some).ok_or_else(|| inexact(self.name))
        });
        results.collect()
    }

    fn apply(&self, left: i128, right: i128) -> Result<f64, ArrowError> {
        let result = match self.operation {
            Operation::Identity | Operation::Sum | Operation::Product => to_double(left),
            Operation::Truncate => truncate(left, right),
            Operation::Power { matches_ksqldb: false } if left == 0 && right < 0 => {
                let message = "zero raised to a negative power is undefined";
                return Err(ArrowError::ComputeError(message.to_owned()));
            }
            Operation::Power { .. } => power(left, right),
        };
        result.ok_or_else(|| inexact(self.name))
    }
}

impl ScalarUDFImpl for Exact {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::new(Field::new(self.name, DataType::Float64, self.is_nullable)))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let operands = ColumnarValue::values_to_arrays(&call.args)?;
        let result: Float64Array = match &operands[..] {
            [only] if matches!(only.data_type(), DataType::List(_)) => self.reduce(only)?,
            [only] if *only.data_type() == DataType::Int64 => {
                only.as_primitive::<Int64Type>().try_unary(|number| {
                    if number.unsigned_abs() <= 1 << f64::MANTISSA_DIGITS {
                        return Ok(number as f64);
                    }
                    self.apply(number.into(), 0)
                })?
            }
            _ => {
                let left = cast(&operands[0], &WIDE)?;
                let right = operands.get(1).map(|it| cast(it, &WIDE)).transpose()?;
                try_binary::<_, _, _, Float64Type>(
                    left.as_primitive::<Decimal128Type>(),
                    right.as_ref().unwrap_or(&left).as_primitive::<Decimal128Type>(),
                    |left, right| self.apply(left, right),
                )?
            }
        };
        Ok(ColumnarValue::Array(Arc::new(result)))
    }
}
