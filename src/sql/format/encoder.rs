//! Turns events into records.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ottla_client::{Record, partition_for_key};

use super::{
    Part, Registry, bare_column,
    delimited::Dialect,
    headers, json, kafka,
    protobuf::{self, Nulls, Outcome},
    registry,
    timestamp::TimestampReader,
    window,
};
use crate::model::{
    Codec, Detail, Error, ErrorKind, Event, FormatKind, Headers, NullableRepresentation, Original,
    Rejected, RejectedAt, Result, Row, Source, Value,
};

/// The most that is allocated at a time for several keys and values.
const CHUNK_BYTES: usize = 32 << 10;

/// Writes a source's records.
pub(crate) struct Encoder {
    source: Arc<Source>,
    key: Writer,
    value: Writer,
    timestamp: Option<TimestampReader>,
    /// Whether a key of nulls is a record of nulls, instead of a null key.
    writes_null_columns: bool,
    /// See [`Source::is_lossy`].
    is_lossy: bool,
    /// For a Protobuf key and value, once one was written.
    nulls: [Option<Nulls>; 2],
    /// See [`omit`](Self::omit).
    omitted: Vec<usize>,
    /// For the copied keys of the last call that differ from the encoding of their columns: the index
    /// of the result, and that encoding.
    encoded_keys: Vec<(usize, Bytes)>,
    /// The key or the value that is being written.
    buffer: Vec<u8>,
}

enum Writer {
    Nothing,
    Kafka,
    Delimited(Dialect),
    Json(json::Writer),
    Protobuf(Option<NullableRepresentation>),
    Registry(Box<registry::Writer>),
}

impl Writer {
    fn new(source: &Arc<Source>, part: Part, registry: &Registry) -> Result<Self> {
        let (format, columns) = part.of(source);
        super::check_writable(source)?;
        Ok(match format.codec {
            _ if columns.is_empty() && part == Part::Key => Self::Nothing,
            Codec::None | Codec::ConnectJson => Self::Nothing,
            Codec::Kafka => Self::Kafka,
            Codec::ProtobufNosr(nullable) => Self::Protobuf(nullable),
            Codec::Delimited(delimiter) => Self::Delimited(Dialect::new(source, part, delimiter)),
            Codec::Json => Self::Json(json::Writer::of(format, columns)),
            Codec::JsonSr | Codec::Avro | Codec::Protobuf(_) => {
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
        details: &Detail,
        registers: bool,
        out: &mut Vec<u8>,
    ) -> Result<bool> {
        let (format, columns) = part.of(source);
        let is_bare = format.kind() == FormatKind::Kafka || bare_column(format, columns).is_some();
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
            Self::Delimited(dialect) => {
                dialect.write(out, values);
                Ok(())
            }
            Self::Json(writer) => {
                writer.write(out, values);
                Ok(())
            }
            Self::Registry(writer) => writer.write(out, values, details, registers).await,
        };
        result.map(|()| true).map_err(|error| unwritable(source, part, error))
    }

    /// Replaces the contents of `out` with a whole original. Returns false for any other.
    fn copy(&self, original: &Original, out: &mut Vec<u8>) -> bool {
        out.clear();
        match (self, original) {
            (Self::Json(writer), Original::Json(row)) => writer.write_text(out, row),
            (_, Original::Bytes(bytes)) => out.extend_from_slice(bytes),
            _ => return false,
        }
        true
    }

    /// Fails if `bytes` cannot tell a null among its `values` from another value. It ignores the
    /// `omitted` columns.
    async fn check_nulls(
        &mut self,
        (source, part): (&Source, Part),
        nulls: &mut Option<Nulls>,
        (values, omitted): (&[Value], &[usize]),
        bytes: &[u8],
    ) -> Result<()> {
        let (format, columns) = part.of(source);
        if matches!(self, Self::Delimited(dialect) if dialect.loses_empty_field(values)) {
            return Err(Error::data(
                "only its first column can be empty, because a later one would be read as NULL; \
                 use KEY_FORMAT='JSON'",
            ));
        }
        if format.kind() != FormatKind::Protobuf {
            return Ok(());
        }
        let primitives = match (&*self, format.codec.nullable()) {
            (Self::Registry(writer), _) if !writer.uses_plain_schema() => Outcome::Unknown,
            (_, Some(_)) => Outcome::Kept,
            (_, None) => Outcome::Zeroed,
        };
        let nulls = nulls.get_or_insert_with(|| Nulls::new(columns, primitives));
        if let Self::Registry(writer) = self
            && primitives == Outcome::Unknown
            && nulls.has_unknown(values)
        {
            writer.learn_nulls(nulls, values, bytes).await?;
        }
        let first = if part == Part::Key { 0 } else { source.keys.len() };
        nulls.check(columns, values, |index| !omitted.contains(&(first + index)))
    }
}

fn unwritable(source: &Source, part: Part, error: Error) -> Error {
    let (topic, format) = (&source.topic, part.of(source).0.name());
    error.context(format_args!("cannot write the {part} of a record in {topic} as {format}"))
}

impl Encoder {
    pub(crate) fn new(source: Arc<Source>, registry: &Registry) -> Result<Self> {
        Ok(Self {
            key: Writer::new(&source, Part::Key, registry)?,
            value: Writer::new(&source, Part::Value, registry)?,
            timestamp: TimestampReader::new(&source)?,
            writes_null_columns: false,
            is_lossy: source.is_lossy(),
            nulls: [None, None],
            omitted: Vec::new(),
            encoded_keys: Vec::new(),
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

    /// Declares the columns that a statement gives no value, by their position among keys and
    /// values. If their format has no null, they get its default.
    pub(crate) fn omit(&mut self, positions: Vec<usize>) {
        self.omitted = positions;
    }

    fn is_null_key(&self, key: &[Value]) -> bool {
        !self.writes_null_columns && key.iter().all(Value::is_null)
    }

    /// Appends one entry for each event, in order. `Event::key` has the source's key columns and
    /// `Event::row` its value columns. A timestamp column replaces `Event::timestamp_ms`.
    ///
    /// Fails only if the registry does (`Retriable` or `Fatal`). `out` then has the earlier events.
    pub(crate) async fn encode(
        &mut self,
        events: &[Event],
        out: &mut Vec<Result<Record, Rejected>>,
    ) -> Result<()> {
        self.encode_with_headers(events, |event| (event, None), out).await
    }

    /// Like [`encode`](Self::encode). `split` returns an item's event and its headers.
    pub(crate) async fn encode_with_headers<T>(
        &mut self,
        events: &[T],
        split: impl Fn(&T) -> (&Event, Option<&Headers>),
        out: &mut Vec<Result<Record, Rejected>>,
    ) -> Result<()> {
        out.reserve(events.len());
        self.encoded_keys.clear();
        let mut chunks = Chunks { free: BytesMut::new(), events_left: events.len() };
        for item in events {
            let (event, headers) = split(item);
            let record = self.record(event, headers, out.len(), &mut chunks).await;
            out.push(match record {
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
        headers: Option<&Headers>,
        index: usize,
        chunks: &mut Chunks,
    ) -> Result<Record> {
        let has_key = !self.is_null_key(&event.key);
        let Self {
            source,
            key,
            value,
            timestamp,
            is_lossy,
            nulls,
            omitted,
            encoded_keys,
            buffer,
            ..
        } = self;
        let mut record = Record { timestamp_ms: event.timestamp_ms, ..Record::default() };
        if let Some(timestamp) = timestamp {
            record.timestamp_ms =
                timestamp.read(&event.key, event.row.as_deref(), event.timestamp_ms)?;
        }
        let [original_key, original_value] = headers.map(Headers::originals).unwrap_or_default();
        let parts = [
            (Part::Key, key, has_key.then_some(&event.key), original_key),
            // A tombstone that a filter has created still has the headers of its record.
            (
                Part::Value,
                value,
                event.row.as_ref(),
                original_value.filter(|_| event.row.is_some()),
            ),
        ];
        for (part, writer, values, original) in parts {
            let format = part.of(source).0;
            let details = match original {
                Some(Original::Details(details)) => Some(details),
                _ => None,
            };
            let mut is_written = false;
            if let Some(original) = original {
                let is_placed = part == Part::Key && has_key && !format.uses_registry();
                let is_encoded = is_placed
                    && writer.write(source, part, &event.key, &Detail::None, true, buffer).await?;
                let encoded = is_encoded.then(|| chunks.copy(buffer));
                is_written = writer.copy(original, buffer);
                encoded_keys
                    .extend(encoded.filter(|it| it[..] != buffer[..]).map(|it| (index, it)));
            }
            if !is_written {
                // A key that has details is not null, even if its columns are.
                let has_only_nulls = values.is_none();
                let Some(values) = values.or(details.and(Some(&event.key))) else { continue };
                let details = details.unwrap_or(&Detail::None);
                let mut written = writer.write(source, part, values, details, true, buffer).await;
                if matches!(written, Ok(true)) && (has_only_nulls || !*is_lossy) {
                    let nulls = &mut nulls[part as usize];
                    let checked =
                        writer.check_nulls((source, part), nulls, (values, omitted), buffer);
                    written = checked
                        .await
                        .map(|()| true)
                        .map_err(|error| unwritable(source, part, error));
                }
                match written {
                    Ok(true) => {}
                    Ok(false) => continue,
                    // A null key is read back as the same columns.
                    Err(error) if has_only_nulls && error.kind == ErrorKind::Data => continue,
                    Err(error) => return Err(error),
                }
            }
            if part == Part::Value {
                record.value = Some(chunks.copy(buffer));
                continue;
            }
            if let Some(windowing) = &source.window {
                let missing = || Error::data(format!("a row of {} needs a window", source.name));
                window::append(buffer, windowing.kind, event.window.ok_or_else(missing)?);
            }
            record.key = Some(chunks.copy(buffer));
        }
        if let Some(headers) = headers.filter(|headers| !headers.is_empty()) {
            record.headers = headers::write(source, headers, &record);
        }
        Ok(record)
    }

    /// The bytes of a key without a window, or `None` for a null key. It registers no schema.
    pub(crate) async fn encode_key(&mut self, key: &Row) -> Result<Option<Bytes>> {
        let written = !self.is_null_key(key)
            && self
                .key
                .write(&self.source, Part::Key, key, &Detail::None, false, &mut self.buffer)
                .await?;
        Ok(written.then(|| Bytes::copy_from_slice(&self.buffer)))
    }

    /// Like [`partition`](Self::partition), for the last call's result with this index. A copied key
    /// goes where the encoding of its columns would, because a join expects it there.
    pub(crate) fn partition_at(
        &self,
        index: usize,
        record: &Record,
        partitions: i32,
    ) -> Option<i32> {
        match self.encoded_keys.binary_search_by_key(&index, |(index, _)| *index) {
            Ok(found) => Some(partition_for_key(&self.encoded_keys[found].1, partitions)),
            Err(_) => self.partition(record, partitions),
        }
    }

    /// The partition of an encoded record: murmur2 of its key without the window. `None` without a key.
    #[must_use]
    pub(crate) fn partition(&self, record: &Record, partitions: i32) -> Option<i32> {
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
