//! The KAFKA format: one value, as Kafka's own serializers write it.

use std::borrow::Cow;

use super::{
    loss::{Loss, Losses},
    scalar::{from_integer, mismatch},
};
use crate::model::{Error, Result, SqlType, Value};

pub(super) fn read(sql_type: &SqlType, bytes: &[u8], losses: &mut Losses) -> Result<Value> {
    let number = match sql_type {
        SqlType::String => {
            let text = String::from_utf8_lossy(bytes);
            if matches!(text, Cow::Owned(_)) {
                losses.add(Loss::InvalidUtf8);
            }
            return Ok(Value::String(text.into()));
        }
        SqlType::Bytes => return Ok(Value::Bytes(bytes.into())),
        SqlType::Double => return Ok(Value::Double(f64::from_be_bytes(exactly(bytes)?))),
        SqlType::Bigint | SqlType::Timestamp => i64::from_be_bytes(exactly(bytes)?),
        _ => i32::from_be_bytes(exactly(bytes)?).into(),
    };
    from_integer(sql_type, number).ok_or_else(|| mismatch(sql_type))
}

fn exactly<const N: usize>(bytes: &[u8]) -> Result<[u8; N]> {
    bytes
        .try_into()
        .map_err(|_| Error::data(format!("it has {} bytes instead of {N}", bytes.len())))
}

pub(super) fn write(out: &mut Vec<u8>, value: &Value) -> Result<()> {
    match value {
        Value::String(text) => out.extend_from_slice(text.as_bytes()),
        Value::Bytes(bytes) => out.extend_from_slice(bytes),
        Value::Double(number) => out.extend(number.to_be_bytes()),
        Value::Bigint(number) | Value::Timestamp(number) => out.extend(number.to_be_bytes()),
        Value::Integer(number) | Value::Date(number) | Value::Time(number) => {
            out.extend(number.to_be_bytes());
        }
        _ => return Err(Error::data("Kafka has no serializer for its type")),
    }
    Ok(())
}
