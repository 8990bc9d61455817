//! Carries a record's headers through a query.
//!
//! A schema ID header describes the exact bytes of its key or value. It passes only through the KAFKA
//! format, which does not interpret those bytes. Inside a query, its value starts with their hash, so
//! that it is written only with equal bytes.

use bytes::Bytes;
use ottla_client::{ConsumedRecord, Header, Record};
use ottla_schema::wire;
use ring::digest::{SHA256, digest};

use crate::model::{FormatKind, Source};

/// The key or the value that a schema ID header describes, if the source's format is KAFKA.
fn described<'a>(
    source: &Source,
    part: wire::Part,
    [key, value]: [Option<&'a Bytes>; 2],
) -> Option<&'a Bytes> {
    match part {
        wire::Part::Key => key.filter(|_| source.key_format.kind() == FormatKind::Kafka),
        wire::Part::Value => value.filter(|_| source.value_format.kind() == FormatKind::Kafka),
    }
}

/// Copies the values, because a slice would keep the whole fetch response in memory.
pub(super) fn read(source: &Source, record: &ConsumedRecord) -> Vec<Header> {
    let copy = |Header { name, value }: &Header| {
        let value = match wire::Part::of_header(name.as_bytes()) {
            None => value.as_deref().map(Bytes::copy_from_slice),
            Some(part) => {
                let bytes = described(source, part, [record.key.as_ref(), record.value.as_ref()])?;
                Some([digest(&SHA256, bytes).as_ref(), value.as_deref()?].concat().into())
            }
        };
        Some(Header { name: name.clone(), value })
    };
    record.headers.iter().filter_map(copy).collect()
}

/// The headers of `record`, whose key and value are encoded.
pub(super) fn write(sink: &Source, headers: &[Header], record: &Record) -> Vec<Header> {
    let restore = |header: &Header| {
        let Some(part) = wire::Part::of_header(header.name.as_bytes()) else {
            return Some(header.clone());
        };
        let bytes = described(sink, part, [record.key.as_ref(), record.value.as_ref()])?;
        let id = header.value.as_ref()?.strip_prefix(digest(&SHA256, bytes).as_ref())?;
        Some(Header { name: header.name.clone(), value: Some(Bytes::copy_from_slice(id)) })
    };
    headers.iter().filter_map(restore).collect()
}
