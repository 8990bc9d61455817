//! Estimates the memory of a spooled record.

use ottla_connect_api::{Record, Value};

pub(super) fn record_bytes(record: &Record) -> usize {
    let headers = record.headers.iter().map(|header| &header.data.value);
    let values = [&record.key.value, &record.value.value].into_iter().chain(headers);
    size_of::<Record>() + values.map(value_bytes).sum::<usize>()
}

fn value_bytes(value: &Value) -> usize {
    size_of::<Value>()
        + match value {
            Value::String(text) => text.len(),
            Value::Bytes(bytes) => bytes.len(),
            Value::Array(values) | Value::Struct(values) => values.iter().map(value_bytes).sum(),
            Value::Map(pairs) => pairs.iter().map(|(k, v)| value_bytes(k) + value_bytes(v)).sum(),
            _ => 0,
        }
}
