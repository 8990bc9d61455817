//! Recognizes the records that are a [`Removal`]. None of them has a key.

use std::sync::Arc;

use ottla_client::{ConsumedRecord, Header};
use ottla_data::capture::{MERGED_HEADER, Marker, Phase, TRUNCATE_HEADER};

use super::{Decoder, Registry};
use crate::model::{
    Codec, Column, Error, Format, MATCH_KSQLDB, Removal, Result, Source, SourceKind, SqlType, Value,
};

/// False for a repair's markers, unless the topic is read as a table.
pub(super) fn is_read(record: &ConsumedRecord, kind: SourceKind) -> bool {
    kind == SourceKind::Table || Marker::from_consumed(record).is_none()
}

/// Rejects a table's record that has no key.
pub(super) fn keyless(table: &Source, record: &ConsumedRecord) -> Error {
    let name = &table.name;
    Error::data(match Marker::from_consumed(record) {
        Some(_) if table.is_lossy() => format!(
            "table {name} ignores a capture's repair, so it may keep deleted rows; create the table \
             and the query without {MATCH_KSQLDB}"
        ),
        _ => {
            format!("a record of table {name} has no key; produce it with one, or declare a stream")
        }
    })
}

pub(crate) fn has_header(headers: &[Header], name: &str) -> bool {
    headers.iter().any(|header| &*header.name == name)
}

/// Whether `value` has the string `t` in JSON, or after its length in Protobuf or Avro.
fn may_be_truncate_event(value: &[u8]) -> bool {
    let is_string = |at: usize| matches!(value[at..], [1 | 2, ..] | [b'"', _, b'"', ..]);
    value.iter().skip(1).enumerate().any(|(before, byte)| *byte == b't' && is_string(before))
}

/// Finds the removals among one source's records.
pub(super) struct Detector {
    registry: Registry,
    /// Reads [`change_events`]. Most sources never need it.
    decoder: Option<Box<Decoder>>,
}

impl Detector {
    pub(super) fn new(registry: &Registry) -> Self {
        Self { registry: registry.clone(), decoder: None }
    }

    /// See [`Decoder::removal`].
    pub(super) async fn read(
        &mut self,
        table: &Source,
        record: &ConsumedRecord,
        partitions: i32,
    ) -> Result<Option<Removal>> {
        let (Source { name, topic, .. }, offset) = (table, record.offset);
        let is_merged = has_header(&record.headers, MERGED_HEADER);
        if let Some(Marker { id, phase, .. }) = Marker::from_consumed(record) {
            return match phase {
                _ if is_merged => Err(Error::fatal(format!(
                    "the rows of table {name} are unknown, because the query that writes topic \
                     {topic} could not pass on a TRUNCATE or a repair, as it has noted at offset \
                     {offset}; declare the table on the capture's own topic, or keep the removed \
                     rows by creating it with {MATCH_KSQLDB}"
                ))),
                Phase::Begin => Ok(Some(Removal::Begin(id))),
                Phase::End => Ok(Some(Removal::End(id))),
            };
        }
        if is_merged {
            return Err(Error::fatal(format!(
                "the rows of table {name} are unknown, because the TRUNCATE at offset {offset} of \
                 topic {topic} applies to only one of the tables in that topic; capture each table \
                 to a topic of its own, or keep the truncated rows by creating the table with \
                 {MATCH_KSQLDB}"
            )));
        }
        let is_truncate = self.is_truncate(table, record).await?;
        let truncate = if partitions == 1 { Removal::Truncate } else { Removal::UnorderedTruncate };
        Ok(is_truncate.then_some(truncate))
    }

    /// See [`Decoder::is_truncate`].
    pub(super) async fn is_truncate(
        &mut self,
        source: &Source,
        record: &ConsumedRecord,
    ) -> Result<bool> {
        if [TRUNCATE_HEADER, MERGED_HEADER].iter().any(|name| has_header(&record.headers, name)) {
            return Ok(true);
        }
        // Every record of a stream may lack a key, and must not be decoded twice.
        if !record.value.as_deref().is_some_and(may_be_truncate_event) {
            return Ok(false);
        }
        let Self { registry, decoder } = self;
        let decoder = match decoder {
            Some(decoder) => decoder,
            None => decoder.insert(Decoder::new(Arc::new(change_events(source)), registry)?.into()),
        };
        let mut events = Vec::new();
        decoder.decode(0, std::slice::from_ref(record), &[], &mut events).await?;
        let row = events.pop().and_then(|event| event.ok()?.row).unwrap_or_default();
        // An ordinary record can have a field `op` too, and must not empty its table.
        let is_truncate = |fields: &[Value]| matches!(fields, [Value::String(op), Value::Struct(_), ..] if &**op == "t");
        let is_in_payload =
            matches!(row.get(2), Some(Value::Struct(fields)) if is_truncate(fields));
        Ok(is_in_payload || is_truncate(&row))
    }
}

/// A stream on the source's topic with the fields that identify a change event, because the source
/// need not declare them. `PAYLOAD` has them if the source reads a connector's JSON with its schema
/// as `JSON`.
fn change_events(source: &Source) -> Source {
    let origin = SqlType::Struct(vec![Column::new("CONNECTOR", SqlType::String)]);
    let mut values = vec![Column::new("OP", SqlType::String), Column::new("SOURCE", origin)];
    values.push(Column::new("PAYLOAD", SqlType::Struct(values.clone())));
    let format = &source.value_format;
    let mut stream = Source {
        kind: SourceKind::Stream,
        keys: Vec::new(),
        values,
        headers: Vec::new(),
        value_format: Format::of(if format.has_schemas() { format.codec } else { Codec::Json }),
        window: None,
        timestamp: None,
        statement: String::new(),
        ..source.clone()
    };
    stream.set_lossy();
    stream
}
