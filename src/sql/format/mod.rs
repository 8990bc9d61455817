//! Converts between a topic's records and events, with ksqlDB's formats.
//!
//! AVRO, PROTOBUF, JSON_SR and CONNECT_JSON use Connect's converters, and the others convert directly.
//! Records are untrusted, and an error names columns and types but never quotes a record.

mod approximate;
mod check;
mod copying;
mod decoder;
mod delimited;
mod encoder;
mod headers;
pub(crate) mod json;
mod kafka;
mod loss;
mod printer;
mod protobuf;
mod records;
mod registry;
mod removals;
mod scalar;
#[cfg(test)]
mod tests;
mod timestamp;
mod window;

use std::fmt;

use bytes::Bytes;
use indexmap::IndexMap;
use ottla_client::Header;
use ottla_schema::wire;

pub(crate) use self::{
    check::{check_columns, check_source, check_writable, is_unwrapped},
    copying::can_copy,
    decoder::Decoder,
    encoder::Encoder,
    printer::Printer,
    records::{read_noting_renamed, read_records, renamed_header},
    registry::{RecordedNeeds, Registry, SubjectNeed, SubjectRights, envelope_columns},
    removals::has_header,
    scalar::has_nanos,
};
use crate::model::{Codec, Column, Error, Format, FormatKind, Result, Source, Value};

/// A record's key or its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Key,
    Value,
}

impl Part {
    const BOTH: [Self; 2] = [Self::Key, Self::Value];

    /// The value of the header that names this part's schema.
    pub(crate) fn schema_header(self, headers: &[Header]) -> Option<&Bytes> {
        let part = if self == Self::Key { wire::Part::Key } else { wire::Part::Value };
        part.header(headers.iter().map(|header| (&*header.name, header.value.as_ref())))
    }

    /// Whether this part of a record names a schema, in a header or in a prefix.
    pub(crate) fn names_schema(self, headers: &[Header], bytes: &[u8]) -> bool {
        wire::Frame::read(self.schema_header(headers).map(|header| &**header), bytes).is_ok()
    }

    fn of(self, source: &Source) -> (&Format, &[Column]) {
        match self {
            Self::Key => (&source.key_format, &source.keys),
            Self::Value => (&source.value_format, &source.values),
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Key { "key" } else { "value" })
    }
}

impl Format {
    /// Its name in SQL.
    pub(crate) fn name(&self) -> &'static str {
        match self.codec {
            Codec::ProtobufNosr(_) => "PROTOBUF_NOSR",
            Codec::ConnectJson => "CONNECT_JSON",
            _ => name_of(self.kind()),
        }
    }
}

const fn name_of(kind: FormatKind) -> &'static str {
    match kind {
        FormatKind::None => "NONE",
        FormatKind::Kafka => "KAFKA",
        FormatKind::Json => "JSON",
        FormatKind::JsonSr => "JSON_SR",
        FormatKind::Delimited => "DELIMITED",
        FormatKind::Avro => "AVRO",
        FormatKind::Protobuf => "PROTOBUF",
    }
}

/// The column that is written without a record around it, if there is one.
fn bare_column<'a>(format: &Format, columns: &'a [Column]) -> Option<&'a Column> {
    match columns {
        [column] if format.is_unwrapped => Some(column),
        _ => None,
    }
}

/// Limits the struct fields that one record expands to, because `{}` can stand for thousands.
#[derive(Clone, Copy)]
struct Budget(usize);

impl Budget {
    const fn for_payload(bytes: usize) -> Self {
        Self(bytes.saturating_mul(8).saturating_add(1 << 16))
    }

    fn spend(&mut self, fields: usize) -> Result<()> {
        let left = self.0.checked_sub(fields);
        self.0 = left.ok_or_else(|| Error::data("it expands to too many struct fields"))?;
        Ok(())
    }
}

/// A map in which the last value of a repeated key wins.
fn map_of(entries: Vec<(Value, Value)>) -> Value {
    let is_repeated = |index: usize| entries[..index].iter().any(|it| it.0 == entries[index].0);
    if entries.len() <= 32 && !(1..entries.len()).any(is_repeated) {
        return Value::Map(entries);
    }
    // A value has no hash, and its debug form is unique.
    let by_key: IndexMap<_, _> =
        entries.into_iter().map(|it| (format!("{:?}", it.0), it)).collect();
    Value::Map(by_key.into_values().collect())
}
