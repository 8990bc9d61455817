//! Comparisons, `BETWEEN`, `IN` and `LIKE`.
//!
//! As in ksqlDB, a comparison with a null operand is false instead of null.

use std::sync::Arc;

use datafusion::{
    arrow::{
        array::{Array, AsArray, BooleanArray},
        buffer::BooleanBuffer,
        datatypes::{DECIMAL256_MAX_PRECISION, DataType, Float64Type},
    },
    logical_expr::{Cast, ColumnarValue, Expr as Logical, Operator},
    physical_expr_common::datum::apply_cmp,
};

use super::{
    Term, arrow, cause,
    coercion::{self, common_type, digits, is_nested, is_ordered, is_temporal},
    kernels, order,
};
use crate::model::{Error, Result, SqlType, Value, limits};

pub(super) fn compare(left: Term, operator: Operator, right: Term) -> Result<Term> {
    let needs_order =
        matches!(operator, Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq);
    let (operands, _) = comparable(vec![left, right], needs_order)?;
    Ok(predicate(operands, move |operands, rows| apply(&operands[0], operator, &operands[1], rows)))
}

/// The operands are the value and its two bounds.
pub(super) fn between(operands: Vec<Term>) -> Result<Term> {
    Ok(predicate(comparable(operands, true)?.0, |operands, rows| {
        let is_above = apply(&operands[0], Operator::GtEq, &operands[1], rows)?;
        Ok(&is_above & &apply(&operands[0], Operator::LtEq, &operands[2], rows)?)
    }))
}

/// The operands are the value and the list.
pub(super) fn is_in(mut operands: Vec<Term>) -> Result<Term> {
    // In a list, any literal fits a string.
    if operands.first().is_some_and(|value| value.sql_type == Some(SqlType::String)) {
        operands = coercion::unify(operands, "the operands of IN")?.0;
    }
    let (mut operands, sql_type) = comparable(operands, false)?;
    if is_nested(&sql_type) || sql_type == SqlType::Double {
        return Ok(predicate(operands, |operands, rows| {
            operands[1..].iter().try_fold(BooleanBuffer::new_unset(rows), |found, item| {
                Ok(&found | &apply(&operands[0], Operator::Eq, item, rows)?)
            })
        }));
    }
    let value = operands.remove(0);
    Ok(Term::new(value.in_list(operands, false).is_true(), SqlType::Boolean))
}

/// Coerces the operand of `CASE` and the values after `WHEN`.
pub(super) fn case_operands(operands: Vec<Term>) -> Result<Vec<Logical>> {
    let (operands, sql_type) = comparable(operands, false)?;
    // Arrow's equality depends on the order of a map's entries.
    if coercion::contains(&sql_type, &mut |each| matches!(each, SqlType::Map(..))) {
        return Err(Error::statement("the operand of CASE cannot be a MAP; write CASE WHEN a = b"));
    }
    Ok(operands)
}

pub(super) fn like(value: Term, pattern: Term, escape: Option<char>) -> Result<Term> {
    let value = value.expect(&SqlType::String, "the operand of LIKE")?;
    let pattern = pattern.expect(&SqlType::String, "the pattern of LIKE")?;
    let translate = move |pattern| match pattern {
        Value::String(pattern) => with_backslashes(&pattern, escape),
        other => Ok(other),
    };
    let pattern = match pattern.literal.clone().map(translate) {
        Some(literal) => {
            Term::literal(literal.map_err(|error| pattern.error(error.message))?, SqlType::String)?
        }
        None => kernels::map_values("pattern", pattern, SqlType::String, translate),
    };
    Ok(Term::new(value.logical.like(pattern.logical), SqlType::Boolean))
}

/// Rewrites a pattern for Arrow, whose escape character is always the backslash.
fn with_backslashes(pattern: &str, escape: Option<char>) -> Result<Value> {
    let (mut result, mut characters) = (String::new(), pattern.chars());
    while let Some(mut character) = characters.next() {
        let is_escaped = Some(character) == escape;
        if is_escaped {
            let next = characters.next();
            character = next.ok_or_else(|| Error::data("the pattern ends with its escape"))?;
        }
        if character == '\\' || (is_escaped && matches!(character, '%' | '_')) {
            result.push('\\');
        }
        result.push(character);
    }
    Ok(Value::String(result.into()))
}

/// Coerces operands to one type, and returns it.
fn comparable(operands: Vec<Term>, needs_order: bool) -> Result<(Vec<Logical>, SqlType)> {
    let mut types = operands.iter().filter_map(|operand| operand.sql_type.as_ref());
    let mut common =
        types.find(|each| **each != SqlType::String).unwrap_or(&SqlType::String).clone();
    let mut read = Vec::with_capacity(operands.len());
    for operand in operands {
        let like = if common == SqlType::Date && has_time(&operand) {
            &SqlType::Timestamp
        } else {
            &common
        };
        let operand = operand.read_as(like)?;
        common = match (&common, &operand.sql_type) {
            (_, None) => common,
            (time, Some(SqlType::String)) if is_temporal(time) => common,
            (SqlType::Date, Some(SqlType::Timestamp))
            | (SqlType::Timestamp, Some(SqlType::Date)) => SqlType::Timestamp,
            (_, Some(actual)) => common_type(&common, actual).ok_or_else(|| {
                operand.error(format!("cannot compare {actual} with {common}; add a CAST"))
            })?,
        };
        read.push(operand);
    }
    if needs_order && !is_ordered(&common) {
        return Err(Error::statement(format!("{common} has no order; only = and <> compare it")));
    }
    let exact = read.iter().filter_map(|operand| operand.sql_type.as_ref().and_then(digits));
    let (whole, scale) = exact.fold((0, 0), |most, own| (own.0.max(most.0), own.1.max(most.1)));
    let is_too_wide = common != SqlType::Double && whole + scale > limits::DECIMAL_PRECISION;
    let mut result = Vec::with_capacity(read.len());
    for operand in read {
        result.push(if is_too_wide {
            // The common type would round.
            let wide = DataType::Decimal256(DECIMAL256_MAX_PRECISION, scale.cast_signed());
            Logical::Cast(Cast::new(Box::new(operand.logical), wide))
        } else {
            operand.convert(&common)?.logical
        });
    }
    Ok((result, common))
}

/// Whether the term is a string literal with a time of day.
fn has_time(term: &Term) -> bool {
    matches!(&term.literal, Some(Value::String(text)) if text.trim().contains(['T', ' ']))
}

fn predicate(
    operands: Vec<Logical>,
    test: impl Fn(&[ColumnarValue], usize) -> Result<BooleanBuffer> + Send + Sync + 'static,
) -> Term {
    kernels::on_columns(kernels::COMPARE, operands, SqlType::Boolean, move |operands, rows| {
        Ok(Arc::new(BooleanArray::new(test(operands, rows)?, None)))
    })
}

/// The rows for which the comparison is true.
fn apply(
    left: &ColumnarValue,
    operator: Operator,
    right: &ColumnarValue,
    rows: usize,
) -> Result<BooleanBuffer> {
    let data_type = left.data_type();
    if data_type.is_nested() {
        return apply_nested(left, operator, right, rows);
    }
    let result = apply_cmp(operator, left, right).and_then(|result| result.into_array(rows));
    let result = result.map_err(|error| cause(&error))?;
    let mut bits = result.as_boolean().values().clone();
    if data_type == DataType::Float64 {
        // Arrow orders NaN. As in Java, it only differs from everything.
        let is_nan = &nans(left, rows)? | &nans(right, rows)?;
        bits = match operator {
            Operator::NotEq => &bits | &is_nan,
            Operator::IsDistinctFrom | Operator::IsNotDistinctFrom => bits,
            _ => &bits & &!&is_nan,
        };
    }
    Ok(match result.nulls() {
        Some(valid) => &bits & valid.inner(),
        None => bits,
    })
}

fn nans(doubles: &ColumnarValue, rows: usize) -> Result<BooleanBuffer> {
    let array = kernels::expand(doubles, rows)?;
    let numbers = array.as_primitive::<Float64Type>().values();
    Ok(BooleanBuffer::collect_bool(rows, |row| numbers[row].is_nan()))
}

/// Equality of collections, in which null equals null and a map's order does not matter.
fn apply_nested(
    left: &ColumnarValue,
    operator: Operator,
    right: &ColumnarValue,
    rows: usize,
) -> Result<BooleanBuffer> {
    let left = arrow::values(&kernels::expand(left, rows)?)?;
    let right = arrow::values(&kernels::expand(right, rows)?)?;
    let results = left.iter().zip(&right).map(|(left, right)| {
        let are_equal = order::compare(left, right).is_eq();
        match operator {
            Operator::IsDistinctFrom => !are_equal,
            Operator::IsNotDistinctFrom => are_equal,
            _ => !left.is_null() && !right.is_null() && are_equal == (operator == Operator::Eq),
        }
    });
    Ok(results.collect())
}
