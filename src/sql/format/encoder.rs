//! Turns events into records.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ottla_client::{Header, Record, partition_for_key};

use super::{
    Part, Registry, bare_column, delimited, headers, json, kafka, protobuf, registry,
    timestamp::TimestampReader, window,
};
use crate::model::{
    Error, ErrorKind, Event, FormatKind, NullableRepresentation, Rejected, RejectedAt, Result, Row,
    Source, Value,
};

/// The most that is allocated at a time for several keys and values.
const CHUNK_BYTES: usize = 32 << 10;

/// Writes a source's records.
pub struct Encoder {
    source: Arc<Source>,
    key: Writer,
    value: Writer,
    timestamp: Option<TimestampReader>,
    /// Whether a key of nulls is a record of nulls, instead of a null key.
    writes_null_columns: bool,
    /// The records in whose value Protobuf has turned a null into a zero.
    zeroed: u64,
    /// The key or the value that is being written.
    buffer: Vec<u8>,
}

enum Writer {
    Nothing,
    Kafka,
    Delimited { delimiter: char, matches_ksqldb: bool },
    Json(json::Writer),
    Protobuf(Option<NullableRepresentation>),
    Registry(Box<registry::Writer>),
}

impl Writer {
    fn new(source: &Arc<Source>, part: Part, registry: &Registry) -> Result<Self> {
        let (format, columns) = part.of(source);
        Ok(match format.kind {
            _ if columns.is_empty() && part == Part::Key => Self::Nothing,
            FormatKind::None => Self::Nothing,
            FormatKind::Kafka => Self::Kafka,
            FormatKind::Protobuf if format.is_nosr() => Self::Protobuf(format.nullable()),
            FormatKind::Delimited => Self::Delimited {
                delimiter: format.delimiter.unwrap_or(delimited::COMMA),
                matches_ksqldb: part == Part::Key && source.matches_ksqldb(),
            },
            FormatKind::Json => Self::Json(match bare_column(format, columns) {
                Some(column) => json::Writer::Bare(column.sql_type.clone()),
                None => json::Writer::object(columns),
            }),
            FormatKind::JsonSr | FormatKind::Avro | FormatKind::Protobuf => {
                Self::Registry(registry::Writer::new(registry, source, part)?.into())
            }
        })
    }

    /// Replaces the contents of `out`. Returns false if the key or the value is null.
    async fn write(
        &mut self,
        source: &Source,
        part: Part,
        values: &[Value],
        registers: bool,
        out: &mut Vec<u8>,
    ) -> Result<bool> {
        let (format, columns) = part.of(source);
        let is_bare = format.kind == FormatKind::Kafka || bare_column(format, columns).is_some();
        if part == Part::Value && is_bare && matches!(values, [Value::Null]) {
            return Ok(false);
        }
        out.clear();
        let result = match self {
            Self::Nothing => return Ok(false),
            _ if values.len() != columns.len() => Err(Error::fatal(format!(
                "it has {} columns instead of {}; please report this bug",
                values.len(),
                columns.len()
            ))),
            Self::Kafka => values.iter().try_for_each(|value| kafka::write(out, value)),
            Self::Protobuf(nullable) => protobuf::write(out, *nullable, columns, values),
            Self::Delimited { delimiter, matches_ksqldb } => {
                delimited::write(out, *delimiter, values, *matches_ksqldb);
                Ok(())
            }
            Self::Json(writer) => {
                writer.write(out, values);
                Ok(())
            }
            Self::Registry(writer) => writer.write(out, values, registers).await,
        };
        result.map(|()| true).map_err(|error| {
            let (topic, format) = (&source.topic, format.name());
            error
                .context(format_args!("cannot write the {part} of a record in {topic} as {format}"))
        })
    }
}

impl Encoder {
    pub fn new(source: Arc<Source>, registry: &Registry) -> Result<Self> {
        Ok(Self {
            key: Writer::new(&source, Part::Key, registry)?,
            value: Writer::new(&source, Part::Value, registry)?,
            timestamp: TimestampReader::new(&source)?,
            writes_null_columns: false,
            zeroed: 0,
            buffer: Vec::new(),
            source,
        })
    }

    /// Declares whether a `PARTITION BY` computes the keys. In ksqlDB, such a key is never null if it
    /// has several columns.
    pub(crate) fn with_computed_keys(mut self, are_computed: bool) -> Self {
        let source = &self.source;
        self.writes_null_columns = are_computed && source.keys.len() > 1 && source.matches_ksqldb();
        self
    }

    /// Makes it round a value's `DOUBLE` to a `float` field, instead of rejecting the record. The
    /// caller reports [`take_rounded`](Self::take_rounded). Keys are never rounded, because
    /// different ones would become equal.
    pub(crate) fn with_rounding(mut self) -> Self {
        if let Writer::Registry(writer) = &mut self.value {
            writer.rounded = Some(0);
        }
        self
    }

    /// The records with a rounded number since the last call.
    pub(crate) fn take_rounded(&mut self) -> u64 {
        let Writer::Registry(writer) = &mut self.value else { return 0 };
        writer.rounded.as_mut().map_or(0, std::mem::take)
    }

    /// The records since the last call in whose value Protobuf has turned a null into a zero.
    pub(crate) fn take_zeroed(&mut self) -> u64 {
        std::mem::take(&mut self.zeroed)
    }

    fn is_null_key(&self, key: &[Value]) -> bool {
        !self.writes_null_columns && key.iter().all(Value::is_null)
    }

    /// Appends one entry for each event, in order. `Event::key` has the source's key columns and
    /// `Event::row` its value columns. A timestamp column replaces `Event::timestamp_ms`.
    ///
    /// Fails only if the registry does (`Retriable` or `Fatal`). `out` then has the earlier events.
    pub async fn encode(
        &mut self,
        events: &[Event],
        out: &mut Vec<Result<Record, Rejected>>,
    ) -> Result<()> {
        self.encode_with_headers(events, |event| (event, &[]), out).await
    }

    /// Like [`encode`](Self::encode). `split` returns an item's event and its headers.
    pub(crate) async fn encode_with_headers<T>(
        &mut self,
        events: &[T],
        split: impl Fn(&T) -> (&Event, &[Header]),
        out: &mut Vec<Result<Record, Rejected>>,
    ) -> Result<()> {
        out.reserve(events.len());
        let mut chunks = Chunks { free: BytesMut::new(), events_left: events.len() };
        for item in events {
            let (event, headers) = split(item);
            out.push(match self.record(event, headers, &mut chunks).await {
                Ok(record) => Ok(record),
                Err(error) if error.kind != ErrorKind::Data => return Err(error),
                Err(error) => Err(Rejected { at: RejectedAt::Serialization, error, origin: None }),
            });
            chunks.events_left -= 1;
        }
        self.buffer.clear();
        self.buffer.shrink_to(CHUNK_BYTES);
        Ok(())
    }

    async fn record(
        &mut self,
        event: &Event,
        headers: &[Header],
        chunks: &mut Chunks,
    ) -> Result<Record> {
        let has_key = !self.is_null_key(&event.key);
        let Self { source, key, value, timestamp, zeroed, buffer, .. } = self;
        let mut record = Record { timestamp_ms: event.timestamp_ms, ..Record::default() };
        if let Some(timestamp) = timestamp {
            record.timestamp_ms =
                timestamp.read(&event.key, event.row.as_deref(), event.timestamp_ms)?;
        }
        if has_key && key.write(source, Part::Key, &event.key, true, buffer).await? {
            if let Some(windowing) = &source.window {
                let missing = || Error::data(format!("a row of {} needs a window", source.name));
                window::append(buffer, windowing.kind, event.window.ok_or_else(missing)?);
            }
            record.key = Some(chunks.copy(buffer));
        }
        if let Some(row) = &event.row
            && value.write(source, Part::Value, row, true, buffer).await?
        {
            record.value = Some(chunks.copy(buffer));
            let format = &source.value_format;
            if format.kind == FormatKind::Protobuf {
                *zeroed += u64::from(match value {
                    Writer::Registry(writer) if !writer.uses_derived_schema() => {
                        writer.has_zeroed(row, buffer).await?
                    }
                    _ => {
                        format.nullable().is_none()
                            && protobuf::has_null_primitive(&source.values, row)
                    }
                });
            }
        }
        if !headers.is_empty() {
            record.headers = headers::write(source, headers, &record);
        }
        Ok(record)
    }

    /// The bytes of a key without a window, or `None` for a null key. It registers no schema.
    pub async fn encode_key(&mut self, key: &Row) -> Result<Option<Bytes>> {
        let written = !self.is_null_key(key)
            && self.key.write(&self.source, Part::Key, key, false, &mut self.buffer).await?;
        Ok(written.then(|| Bytes::copy_from_slice(&self.buffer)))
    }

    /// The partition of an encoded record: murmur2 of its key without the window. `None` without a key.
    #[must_use]
    pub fn partition(&self, record: &Record, partitions: i32) -> Option<i32> {
        let suffix = self.source.window.map_or(0, |it| window::suffix_bytes(it.kind));
        let key = record.key.as_deref()?;
        Some(partition_for_key(&key[..key.len().saturating_sub(suffix)], partitions))
    }
}

/// Shares allocations between the records of one batch.
struct Chunks {
    free: BytesMut,
    events_left: usize,
}

impl Chunks {
    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if self.free.capacity() < bytes.len() {
            let expected = bytes.len().saturating_mul(self.events_left).min(CHUNK_BYTES);
            self.free = BytesMut::with_capacity(expected.max(bytes.len()));
        }
        self.free.extend_from_slice(bytes);
        self.free.split().freeze()
    }
}
