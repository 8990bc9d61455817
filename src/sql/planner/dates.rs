//! Lets `ROWTIME`, `WINDOWSTART` and `WINDOWEND`, which are `BIGINT`, be compared with date strings.

use jiff::{civil::DateTime, tz::Offset};
use sqlparser::ast::{BinaryOperator as Op, Value};

use super::{
    error_at,
    names::{WINDOW_BOUNDS, as_column},
};
use crate::{
    model::{Result, ast::Expr},
    syntax,
};

/// If `expr` compares one of these columns, replaces its string operands with milliseconds.
pub(super) fn rewrite_comparison(expr: &mut Expr) -> Result<()> {
    let is_comparison = matches!(
        expr,
        Expr::BinaryOp { op: Op::Eq | Op::NotEq | Op::Lt | Op::LtEq | Op::Gt | Op::GtEq, .. }
            | Expr::Between { .. }
            | Expr::InList { .. }
            | Expr::IsDistinctFrom(..)
            | Expr::IsNotDistinctFrom(..)
    );
    let is_time = |operand: &Expr| {
        as_column(operand)
            .is_some_and(|(_, name)| name == "ROWTIME" || WINDOW_BOUNDS.contains(&name))
    };
    if !is_comparison || !syntax::children(expr).into_iter().any(is_time) {
        return Ok(());
    }
    for operand in syntax::children_mut(expr) {
        let Expr::Value(literal) = operand else { continue };
        let Value::SingleQuotedString(text) = &literal.value else { continue };
        let Some(ms) = parse(text) else {
            return Err(error_at(
                operand,
                "the string is not a timestamp; write yyyy-MM-ddTHH:mm:ss.SSS or a prefix of it, \
                 with an optional offset such as +02:00",
            ));
        };
        literal.value = Value::Number(ms.to_string(), false);
    }
    Ok(())
}

/// Missing trailing fields have their lowest values, and the default offset is UTC.
pub(super) fn parse(text: &str) -> Option<i64> {
    let (date, rest) = text.split_once(['T', ' ']).unwrap_or((text, ""));
    let (time, zone) = rest.split_at(rest.find(['+', '-', 'Z']).unwrap_or(rest.len()));
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let (year, month_and_day) = date.split_once('-').unwrap_or((date, ""));
    let [month, day] = fields(month_and_day, '-', 1)?;
    let [hour, minute, second] = fields(time, ':', 0)?;
    let nanoseconds =
        digits(fraction, 1..=9)? * 10_i32.pow(9 - u32::try_from(fraction.len()).ok()?);
    let year = i16::try_from(digits(year, 4..=4)?).ok()?;
    let local = DateTime::new(year, month, day, hour, minute, second, nanoseconds).ok()?;
    Some(offset(zone)?.to_timestamp(local).ok()?.as_millisecond())
}

fn offset(zone: &str) -> Option<Offset> {
    if zone.is_empty() || zone == "Z" {
        return Some(Offset::UTC);
    }
    let (sign, rest) = match zone.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, zone.strip_prefix('+')?),
    };
    let (hours, minutes) = rest.split_at_checked(2)?;
    let minutes = match minutes {
        "" => 0,
        _ => digits(minutes.strip_prefix(':').unwrap_or(minutes), 2..=2).filter(|m| *m < 60)?,
    };
    Offset::from_seconds(sign * (digits(hours, 2..=2)? * 60 + minutes) * 60).ok()
}

/// Up to `N` numbers of two digits.
fn fields<const N: usize>(text: &str, separator: char, default: i8) -> Option<[i8; N]> {
    let mut values = [default; N];
    for (index, field) in text.split_terminator(separator).enumerate() {
        *values.get_mut(index)? = i8::try_from(digits(field, 2..=2)?).ok()?;
    }
    Some(values)
}

fn digits(text: &str, length: std::ops::RangeInclusive<usize>) -> Option<i32> {
    let is_valid = length.contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_valid { text.parse().ok() } else { None }
}
