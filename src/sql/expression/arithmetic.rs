//! Arithmetic and string concatenation.
//!
//! DataFusion computes doubles. An integer overflow fails, or wraps around as in Java. Decimals
//! have a kernel, because ksqlDB's result scales differ from Arrow's.

use std::sync::Arc;

use datafusion::{
    arrow::{
        array::{ArrayRef, AsArray, Datum},
        compute::{
            kernels::{concat_elements::concat_elements_utf8, numeric},
            try_binary,
        },
        datatypes::{Decimal128Type, i256},
        error::ArrowError,
    },
    logical_expr::{Expr as Logical, Operator, binary_expr},
};

use super::{
    Term, arrow, cast,
    coercion::{self, common_type, digits, is_numeric, is_temporal},
    kernels,
};
use crate::model::{Error, Result, SqlType, Value, limits};

/// The fewest fractional digits of a decimal quotient.
const QUOTIENT_SCALE: u8 = 6;

/// Unary minus or plus.
pub(super) fn sign(is_minus: bool, operand: Term, wraps: bool) -> Result<Term> {
    let sql_type = operand.known_type()?;
    if !is_numeric(&sql_type) {
        return Err(operand.error(format!("a sign needs a number, but the value is {sql_type}")));
    }
    if is_minus && matches!(sql_type, SqlType::Integer | SqlType::Bigint) {
        return binary(
            Term::literal(Value::Integer(0), SqlType::Integer)?,
            Operator::Minus,
            operand,
            wraps,
        );
    }
    let logical = operand.logical;
    Ok(Term::new(if is_minus { Logical::Negative(Box::new(logical)) } else { logical }, sql_type))
}

/// With `wraps`, an integer overflow does not fail.
pub(super) fn binary(left: Term, operator: Operator, right: Term, wraps: bool) -> Result<Term> {
    let left_type = left.sql_type.clone().map_or_else(|| right.known_type(), Ok)?;
    let right_type = right.sql_type.clone().unwrap_or_else(|| left_type.clone());
    let common = common_type(&left_type, &right_type);
    let is_concatenation = operator == Operator::StringConcat;
    match common {
        Some(SqlType::String) if is_concatenation || operator == Operator::Plus => {
            let (left, right) = (left.convert(&SqlType::String)?, right.convert(&SqlType::String)?);
            Ok(concatenate(left, right))
        }
        Some(SqlType::Decimal { .. }) if !is_concatenation => {
            let (left_digits, right_digits) =
                (digits(&left_type).unwrap_or_default(), digits(&right_type).unwrap_or_default());
            decimal([(left, left_digits), (right, right_digits)], operator)
        }
        Some(common) if is_numeric(&common) && !is_concatenation => {
            let (left, right) = (left.convert(&common)?, right.convert(&common)?);
            Ok(match operation(operator, wraps).filter(|_| common != SqlType::Double) {
                Some(operation) => integer(vec![left.logical, right.logical], operation, common),
                None => Term::new(binary_expr(left.logical, operator, right.logical), common),
            })
        }
        _ => {
            let hint = if is_temporal(&left_type) || is_temporal(&right_type) {
                "use a function such as TIMESTAMPADD or UNIX_TIMESTAMP"
            } else {
                "add a CAST"
            };
            Err(Error::statement(format!(
                "operator {operator} does not apply to {left_type} and {right_type}; {hint}"
            )))
        }
    }
}

type Operation = fn(&dyn Datum, &dyn Datum) -> Result<ArrayRef, ArrowError>;

/// The kernel of an integer operator that can wrap around.
fn operation(operator: Operator, wraps: bool) -> Option<Operation> {
    let [exact, wrapping]: [Operation; 2] = match operator {
        Operator::Plus => [numeric::add, numeric::add_wrapping],
        Operator::Minus => [numeric::sub, numeric::sub_wrapping],
        Operator::Multiply => [numeric::mul, numeric::mul_wrapping],
        _ => return None,
    };
    Some(if wraps { wrapping } else { exact })
}

fn integer(operands: Vec<Logical>, operation: Operation, result: SqlType) -> Term {
    kernels::on_arrays("integer", operands, result.clone(), move |arrays| {
        operation(&arrays[0], &arrays[1]).map_err(|_| overflows(&result))
    })
}

pub(crate) fn overflows(sql_type: &SqlType) -> Error {
    Error::data(format!("the result overflows {sql_type}; cast an operand to a wider type"))
}

/// Checks the lengths before it allocates. In `REDUCE`, a string can double with each element.
fn concatenate(left: Term, right: Term) -> Term {
    kernels::on_arrays("concat", vec![left.logical, right.logical], SqlType::String, |arrays| {
        let [left, right] = [0, 1].map(|index| arrays[index].as_string::<i32>());
        let most = limits::GENERATED_LENGTH;
        let mut pairs = left.iter().zip(right).filter_map(|(left, right)| left.zip(right));
        if pairs.any(|(left, right)| left.len() + right.len() > most) {
            return Err(Error::data(format!("the concatenation is longer than {most} bytes")));
        }
        Ok(Arc::new(concat_elements_utf8(left, right).map_err(Error::data)?))
    })
}

/// Each operand comes with its digits before and after the point.
fn decimal(operands: [(Term, (u8, u8)); 2], operator: Operator) -> Result<Term> {
    let [(left_whole, left_scale), (right_whole, right_scale)] = [operands[0].1, operands[1].1];
    let common_scale = left_scale.max(right_scale);
    let result = match operator {
        Operator::Multiply => {
            coercion::decimal(left_whole + right_whole + 1, left_scale + right_scale)
        }
        Operator::Divide => coercion::decimal(
            left_whole + right_scale,
            QUOTIENT_SCALE.max(left_scale + right_whole + right_scale + 1),
        ),
        Operator::Modulo => coercion::decimal(left_whole.min(right_whole), common_scale),
        _ => coercion::decimal(left_whole.max(right_whole) + 1, common_scale),
    };
    let (whole, scale) = digits(&result).unwrap_or_default();
    let compute = move |left: i256, right: i256| {
        let aligned = || {
            rescale(left, left_scale, common_scale).zip(rescale(right, right_scale, common_scale))
        };
        let (exact, exact_scale) = match operator {
            Operator::Multiply => (left.checked_mul(right)?, left_scale + right_scale),
            Operator::Divide => {
                (divide(rescale(left, left_scale, scale + right_scale)?, right)?, scale)
            }
            Operator::Modulo => (aligned().and_then(|(l, r)| l.checked_rem(r))?, common_scale),
            Operator::Minus => (aligned().and_then(|(l, r)| l.checked_sub(r))?, common_scale),
            _ => (aligned().and_then(|(l, r)| l.checked_add(r))?, common_scale),
        };
        narrow(rescale(exact, exact_scale, scale)?, whole + scale)
    };
    let mut arguments = Vec::new();
    for (operand, (whole, scale)) in operands {
        arguments
            .push(operand.convert(&SqlType::Decimal { precision: whole + scale, scale })?.logical);
    }
    let is_division = matches!(operator, Operator::Divide | Operator::Modulo);
    Ok(kernels::on_arrays("decimal", arguments, result.clone(), move |arrays| {
        let [left, right] = [0, 1].map(|index| arrays[index].as_primitive::<Decimal128Type>());
        let array = try_binary::<_, _, _, Decimal128Type>(left, right, |left, right| {
            if is_division && right == 0 {
                return Err(ArrowError::DivideByZero);
            }
            compute(i256::from_i128(left), i256::from_i128(right))
                .ok_or(ArrowError::ArithmeticOverflow(String::new()))
        });
        match array {
            Ok(array) => Ok(Arc::new(array.with_data_type(arrow::data_type(&result)))),
            Err(ArrowError::DivideByZero) => Err(Error::data("division by zero")),
            Err(_) => Err(cast::does_not_fit(&result)),
        }
    }))
}

/// Changes the scale of an unscaled value, and rounds half away from zero.
pub(super) fn rescale(unscaled: i256, from: u8, to: u8) -> Option<i256> {
    if from == to {
        return Some(unscaled);
    }
    let factor = i256::from_i128(10).checked_pow(from.abs_diff(to).into())?;
    if from < to { unscaled.checked_mul(factor) } else { divide(unscaled, factor) }
}

/// `None` if the value has more digits than `precision`.
pub(super) fn narrow(unscaled: i256, precision: u8) -> Option<i128> {
    let bound = 10_u128.checked_pow(precision.into())?;
    unscaled.to_i128().filter(|unscaled| unscaled.unsigned_abs() < bound)
}

/// Rounds half away from zero.
fn divide(dividend: i256, divisor: i256) -> Option<i256> {
    let quotient = dividend.checked_div(divisor)?;
    let remainder = dividend.checked_rem(divisor)?.checked_abs()?;
    if remainder < divisor.checked_abs()?.checked_sub(remainder)? {
        return Some(quotient);
    }
    let is_negative = dividend.is_negative() != divisor.is_negative();
    quotient.checked_add(if is_negative { i256::MINUS_ONE } else { i256::ONE })
}
