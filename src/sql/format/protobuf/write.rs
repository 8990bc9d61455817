//! Writes the bytes that Protobuf's runtimes write, so that keys have the same partition.

use bigdecimal::num_bigint::BigInt;
use jiff::SignedDuration;
use ottla_core::base::varint;
use ottla_schema::protobuf::{Tag, WireType};

use super::{EPOCH, packed, primitive};
use crate::model::{Column, Error, NullableRepresentation, Result, SqlType, Value};

pub(in crate::format) fn write(
    out: &mut Vec<u8>,
    nullable: Option<NullableRepresentation>,
    columns: &[Column],
    values: &[Value],
) -> Result<()> {
    for (number, (Column { name, sql_type }, value)) in (1..).zip(columns.iter().zip(values)) {
        field(out, nullable, number, sql_type, value)
            .map_err(|error| error.context(format_args!("field {name}")))?;
    }
    Ok(())
}

fn field(
    out: &mut Vec<u8>,
    nullable: Option<NullableRepresentation>,
    number: u32,
    sql_type: &SqlType,
    value: &Value,
) -> Result<()> {
    match (sql_type, value) {
        (_, Value::Null) => Ok(()),
        (_, Value::Array(items)) if items.iter().any(Value::is_null) => {
            Err(Error::data("a Protobuf array cannot hold a null; use Avro or JSON"))
        }
        (SqlType::Array(item), Value::Array(items)) => {
            if packed(item).is_none() || items.is_empty() {
                return items.iter().try_for_each(|it| present(out, nullable, number, item, it));
            }
            delimited(out, number, |out| items.iter().try_for_each(|it| body(out, None, item, it)))
        }
        (SqlType::Map(key_type, value_type), Value::Map(entries)) => {
            entries.iter().try_for_each(|(key, value)| {
                delimited(out, number, |out| {
                    field(out, None, 1, key_type, key)?;
                    field(out, nullable, 2, value_type, value)
                })
            })
        }
        _ => match (primitive(sql_type), nullable) {
            (Some(_), None) if is_zero(value) => Ok(()),
            (Some(_), Some(NullableRepresentation::Wrapper)) => {
                delimited(out, number, |out| field(out, None, 1, sql_type, value))
            }
            _ => present(out, nullable, number, sql_type, value),
        },
    }
}

pub(super) fn is_zero(value: &Value) -> bool {
    match value {
        Value::Double(number) => number.to_bits() == 0,
        Value::String(text) => text.is_empty(),
        Value::Bytes(bytes) => bytes.is_empty(),
        _ => matches!(value, Value::Boolean(false) | Value::Integer(0) | Value::Bigint(0)),
    }
}

/// Appends one occurrence of a field, even if it is zero.
fn present(
    out: &mut Vec<u8>,
    nullable: Option<NullableRepresentation>,
    number: u32,
    sql_type: &SqlType,
    value: &Value,
) -> Result<()> {
    let Some(wire_type) = packed(sql_type) else {
        return delimited(out, number, |out| body(out, nullable, sql_type, value));
    };
    Tag { number, wire_type }.write(out);
    body(out, nullable, sql_type, value)
}

pub(super) fn delimited(
    out: &mut Vec<u8>,
    number: u32,
    body: impl FnOnce(&mut Vec<u8>) -> Result<()>,
) -> Result<()> {
    Tag { number, wire_type: WireType::Delimited }.write(out);
    let start = out.len();
    body(out)?;
    let size = out.len() - start;
    varint::write(out, size as u64);
    let length_bytes = out.len() - start - size;
    out[start..].rotate_right(length_bytes);
    Ok(())
}

/// Appends a value without its tag and length.
fn body(
    out: &mut Vec<u8>,
    nullable: Option<NullableRepresentation>,
    sql_type: &SqlType,
    value: &Value,
) -> Result<()> {
    match (sql_type, value) {
        (_, Value::Boolean(flag)) => out.push((*flag).into()),
        (_, Value::Integer(number)) => varint::write(out, i64::from(*number).cast_unsigned()),
        (_, Value::Bigint(number)) => varint::write(out, number.cast_unsigned()),
        (_, Value::Double(number)) => out.extend(number.to_le_bytes()),
        (_, Value::String(text)) => out.extend_from_slice(text.as_bytes()),
        (_, Value::Bytes(bytes)) => out.extend_from_slice(bytes),
        (SqlType::Decimal { precision, .. }, Value::Decimal { unscaled, scale }) => {
            let unscaled = Value::Bytes(BigInt::from(*unscaled).to_signed_bytes_be().into());
            present(out, None, 1, &SqlType::Bytes, &unscaled)?;
            integers(out, &[0, (*precision).into(), (*scale).into()]);
        }
        (_, Value::Date(days)) => {
            let date = EPOCH.checked_add(SignedDuration::from_hours(i64::from(*days) * 24));
            let date = date.map_err(|_| Error::data("the date is not within the years ±9999"))?;
            integers(out, &[date.year().into(), date.month().into(), date.day().into()]);
        }
        (_, Value::Time(ms)) => {
            let (seconds, nanos) = (i64::from(*ms) / 1000, i64::from(*ms) % 1000 * 1_000_000);
            integers(out, &[seconds / 3600, seconds / 60 % 60, seconds % 60, nanos]);
        }
        (_, Value::Timestamp(ms)) => {
            integers(out, &[ms.div_euclid(1000), ms.rem_euclid(1000) * 1_000_000]);
        }
        (SqlType::Struct(fields), Value::Struct(values)) => write(out, nullable, fields, values)?,
        _ => return Err(Error::fatal("a value does not have its type; please report this bug")),
    }
    Ok(())
}

/// Appends the integer fields 1, 2 and so on, except for zeros.
fn integers(out: &mut Vec<u8>, values: &[i64]) {
    for (number, value) in (1..).zip(values).filter(|(_, value)| **value != 0) {
        Tag { number, wire_type: WireType::Varint }.write(out);
        varint::write(out, value.cast_unsigned());
    }
}
