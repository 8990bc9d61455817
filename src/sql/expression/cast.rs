//! `CAST`, and the conversions behind implicit coercion.
//!
//! Arrow widens integers. The other conversions follow Java, whose rounding and text forms differ
//! from Arrow's, and work value by value. `CAST` rounds to the precision of its type, but a value
//! outside the type's range fails.

use datafusion::{
    arrow::datatypes::i256,
    logical_expr::{Cast, Expr as Logical},
};
use ottla_data::converter::json::is_rounded;

use super::{
    Term, arithmetic, arrow,
    coercion::{self, is_numeric, is_temporal},
    kernels, order, text,
};
use crate::{
    format::has_nanos,
    model::{Error, Result, SqlType, Value},
};

pub(super) const DAY_MS: i64 = 86_400_000;

impl Term {
    /// Converts to a type for which [`is_allowed`] holds.
    pub(super) fn convert(self, target: &SqlType) -> Result<Self> {
        self.convert_with(cast, target)
    }

    pub(super) fn convert_with(self, cast: Convert, target: &SqlType) -> Result<Self> {
        let position = self.position;
        let Some(actual) = self.sql_type.clone() else {
            return Ok(Self { position, ..Self::literal(Value::Null, target.clone())? });
        };
        let is_integer = matches!(actual, SqlType::Integer | SqlType::Bigint);
        let term = if actual == *target {
            self
        } else if let Some(Ok(value)) = self.literal.clone().map(|v| cast(v, &actual, target)) {
            Self::literal(value, target.clone())?
        } else if is_integer && coercion::widens(&actual, target) {
            let cast = Cast::new(Box::new(self.logical), arrow::data_type(target));
            Self::new(Logical::Cast(cast), target.clone())
        } else {
            let to = target.clone();
            kernels::map_values("cast", self, target.clone(), move |v| cast(v, &actual, &to))
        };
        Ok(Self { position, ..term })
    }
}

/// Whether `CAST` converts between the types.
pub(super) fn is_allowed(from: &SqlType, to: &SqlType) -> bool {
    use SqlType::{Array, Boolean, Bytes, Date, Map, String, Struct, Time, Timestamp};
    match (from, to) {
        _ if from == to => true,
        (_, String) => !coercion::contains(from, &mut |each| *each == Bytes),
        (String, _) => is_numeric(to) || is_temporal(to) || *to == Boolean,
        (Timestamp, Date | Time) | (Date, Timestamp) => true,
        (Array(from), Array(to)) => is_allowed(from, to),
        (Map(from_key, from), Map(to_key, to)) => {
            is_allowed(from_key, to_key) && is_allowed(from, to)
        }
        (Struct(from), Struct(to)) => to.iter().all(|to| {
            from.iter().all(|from| from.name != to.name || is_allowed(&from.sql_type, &to.sql_type))
        }),
        _ => is_numeric(from) && is_numeric(to),
    }
}

/// Whether `INSERT VALUES` converts between the types, for the values that fit.
pub(super) fn is_assignable(from: &SqlType, to: &SqlType) -> bool {
    use SqlType::{Array, Map, String, Struct};
    match (from, to) {
        _ if from == to => true,
        (String, _) => is_temporal(to),
        (Array(from), Array(to)) => is_assignable(from, to),
        (Map(from_key, from), Map(to_key, to)) => {
            is_assignable(from_key, to_key) && is_assignable(from, to)
        }
        (Struct(from), Struct(to)) => from.iter().all(|from| {
            to.iter().any(|to| to.name == from.name && is_assignable(&from.sql_type, &to.sql_type))
        }),
        _ => is_numeric(from) && is_numeric(to),
    }
}

pub(super) type Convert = fn(Value, &SqlType, &SqlType) -> Result<Value>;

/// Like [`cast`], but a number that would change is an error, unless it becomes a `DOUBLE`.
pub(super) fn exactly(value: Value, from: &SqlType, to: &SqlType) -> Result<Value> {
    if coercion::is_nested(to) {
        return nested(value, from, to, exactly);
    }
    let result = cast(value.clone(), from, to)?;
    let may_differ = is_numeric(from) && is_numeric(to) && *to != SqlType::Double;
    if may_differ && cast(result.clone(), to, from).ok() != Some(value) {
        return Err(does_not_fit(to));
    }
    Ok(result)
}

/// Like [`exactly`], and neither a `DOUBLE` nor a time may lose digits.
pub(super) fn with_all_digits(value: Value, from: &SqlType, to: &SqlType) -> Result<Value> {
    if coercion::is_nested(to) {
        return nested(value, from, to, with_all_digits);
    }
    let result = exactly(value.clone(), from, to)?;
    let has_lost_digits = match (&value, &result) {
        (Value::String(text), Value::Time(_) | Value::Timestamp(_)) => has_nanos(text),
        (_, Value::Double(number)) => is_rounded(&text::format(&value, from)?, *number),
        _ => false,
    };
    if has_lost_digits {
        return Err(Error::data(format!("the value has more digits than {to} holds; add a CAST")));
    }
    Ok(result)
}

/// Like [`cast`], but no number is out of range for a Java type. A `DOUBLE` saturates, and other
/// numbers keep their low bits. Any text other than `true` is false.
pub(super) fn like_java(value: Value, from: &SqlType, to: &SqlType) -> Result<Value> {
    let whole = |unscaled: i128, scale: u8| unscaled / 10_i128.pow(scale.into());
    Ok(match (value, to) {
        (value, _) if coercion::is_nested(to) => nested(value, from, to, like_java)?,
        (Value::String(text), SqlType::Boolean) => {
            Value::Boolean(text.trim().eq_ignore_ascii_case("true"))
        }
        (Value::String(text), SqlType::Double) if let Ok(number) = text.trim().parse() => {
            Value::Double(number)
        }
        (Value::Bigint(number), SqlType::Integer) => Value::Integer(number as i32),
        (Value::Double(number), SqlType::Integer) => Value::Integer(number as i32),
        (Value::Double(number), SqlType::Bigint) => Value::Bigint(number as i64),
        (Value::Decimal { unscaled, scale }, SqlType::Integer) => {
            Value::Integer(whole(unscaled, scale) as i32)
        }
        (Value::Decimal { unscaled, scale }, SqlType::Bigint) => {
            Value::Bigint(whole(unscaled, scale) as i64)
        }
        (value, _) => cast(value, from, to)?,
    })
}

fn cast(value: Value, from: &SqlType, to: &SqlType) -> Result<Value> {
    Ok(match (value, to) {
        (Value::Null, _) => Value::Null,
        (value, _) if from == to => value,
        (value, SqlType::String) => Value::String(text::format(&value, from)?.into()),
        (Value::String(text), _) => text::parse(&text, to)?,
        (Value::Integer(number), _) => exact_number(number.into(), 0, to)?,
        (Value::Bigint(number), _) => exact_number(number.into(), 0, to)?,
        (Value::Decimal { unscaled, scale }, _) => exact_number(unscaled, scale, to)?,
        (Value::Double(number), _) if !number.is_finite() => return Err(does_not_fit(to)),
        (Value::Double(number), SqlType::Integer | SqlType::Bigint) => {
            exact_number(number as i128, 0, to)?
        }
        (Value::Double(number), _) => text::parse(&format!("{number:e}"), to)?,
        (Value::Date(days), _) => Value::Timestamp(i64::from(days) * DAY_MS),
        (Value::Timestamp(millis), SqlType::Time) => Value::Time(millis.rem_euclid(DAY_MS) as i32),
        (Value::Timestamp(millis), _) => {
            Value::Date(millis.div_euclid(DAY_MS).try_into().map_err(|_| does_not_fit(to))?)
        }
        (value, _) => nested(value, from, to, cast)?,
    })
}

fn nested(value: Value, from: &SqlType, to: &SqlType, convert: Convert) -> Result<Value> {
    Ok(match (value, from, to) {
        (Value::Null, ..) => Value::Null,
        (Value::Array(items), SqlType::Array(from), SqlType::Array(to)) => {
            Value::Array(items.into_iter().map(|v| convert(v, from, to)).collect::<Result<_>>()?)
        }
        (Value::Map(entries), SqlType::Map(from_key, from), SqlType::Map(to_key, to)) => {
            let entries = (entries.into_iter())
                .map(|(k, v)| Ok((convert(k, from_key, to_key)?, convert(v, from, to)?)))
                .collect::<Result<Vec<_>>>()?;
            if order::has_duplicates(entries.iter().map(|(key, _)| key)) {
                return Err(Error::data(format!("two keys of a map are equal as {to_key}")));
            }
            Value::Map(entries)
        }
        (Value::Struct(mut members), SqlType::Struct(from), SqlType::Struct(to)) => {
            let mut result = Vec::with_capacity(to.len());
            for field in to {
                let source = from.iter().zip(&mut members).find(|(own, _)| own.name == field.name);
                result.push(match source {
                    Some((own, member)) => {
                        convert(std::mem::take(member), &own.sql_type, &field.sql_type)?
                    }
                    None => Value::Null,
                });
            }
            Value::Struct(result)
        }
        _ => return Err(Error::data(format!("cannot cast {from} to {to}"))),
    })
}

/// An integer type drops the fraction.
fn exact_number(unscaled: i128, scale: u8, to: &SqlType) -> Result<Value> {
    /// Up to these, the number and the power of ten are exact as doubles.
    const EXACT: (u128, u8) = (1 << 53, 22);
    let unit = 10_i128.checked_pow(scale.into()).ok_or_else(|| does_not_fit(to))?;
    Ok(match to {
        SqlType::Integer => {
            Value::Integer((unscaled / unit).try_into().map_err(|_| does_not_fit(to))?)
        }
        SqlType::Bigint => {
            Value::Bigint((unscaled / unit).try_into().map_err(|_| does_not_fit(to))?)
        }
        SqlType::Decimal { precision, scale: target } => {
            let unscaled = arithmetic::rescale(i256::from_i128(unscaled), scale, *target)
                .and_then(|unscaled| arithmetic::narrow(unscaled, *precision));
            Value::Decimal { unscaled: unscaled.ok_or_else(|| does_not_fit(to))?, scale: *target }
        }
        _ if unscaled.unsigned_abs() <= EXACT.0 && scale <= EXACT.1 => {
            Value::Double(unscaled as f64 / unit as f64)
        }
        _ => text::parse(&format!("{unscaled}e-{scale}"), to)?,
    })
}

pub(super) fn does_not_fit(sql_type: &SqlType) -> Error {
    Error::data(format!("the value does not fit into {sql_type}"))
}
