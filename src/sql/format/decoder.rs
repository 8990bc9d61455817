//! Turns records into events.

use std::{collections::VecDeque, mem, sync::Arc};

use bytes::Bytes;
use ottla_client::{ConsumedRecord, Header};

use super::{
    Part, Registry, alteration::Alteration, delimited, json, kafka, protobuf, registry,
    timestamp::TimestampReader, window,
};
use crate::model::{
    Codec, Error, ErrorKind, Event, FormatKind, Headers, NullableRepresentation, Original,
    Rejected, RejectedAt, Result, Source, SourceKind, SqlType, THROW_ON_INVALID_TIMESTAMP, Value,
};

/// Reads a source's records.
pub(crate) struct Decoder {
    source: Arc<Source>,
    key: Reader,
    value: Reader,
    timestamp: Option<TimestampReader>,
    /// For each of [`Source::row_columns`].
    needed: Vec<bool>,
    is_persistent: bool,
    /// Whether it copies from the key, and from the value.
    copies: [bool; 2],
    /// The types of their columns that affect the results even if they are copied.
    read_types: [Vec<SqlType>; 2],
    /// What the last call of [`decode`](Self::decode) has kept for copying, by offset.
    originals: VecDeque<(i64, [Option<Original>; 2])>,
    /// The records that the last call of [`decode`](Self::decode) has changed.
    altered: Vec<Rejected>,
    /// Whether a change of the key counts, and one of the value.
    reports: [bool; 2],
}

enum Reader {
    /// There is no column to fill.
    Nothing,
    Kafka {
        /// Whether it has replaced invalid UTF-8.
        has_replaced: bool,
    },
    Delimited(char, Option<Alteration>),
    Json(json::Reader),
    Protobuf(Option<NullableRepresentation>, Option<Alteration>),
    Registry(Box<registry::Reader>),
}

impl Reader {
    fn new(source: &Source, part: Part, registry: &Registry) -> Result<Self> {
        let (format, columns) = part.of(source);
        Ok(match format.codec {
            _ if columns.is_empty() => Self::Nothing,
            Codec::None => Self::Nothing,
            Codec::Kafka => Self::Kafka { has_replaced: false },
            Codec::ProtobufNosr(nullable) => Self::Protobuf(nullable, None),
            Codec::Delimited(delimiter) => {
                Self::Delimited(delimiter.unwrap_or(delimited::COMMA), None)
            }
            Codec::Json => Self::Json(json::Reader::of(format, columns)),
            Codec::JsonSr | Codec::Avro | Codec::Protobuf(_) => {
                Self::Registry(registry::Reader::new(registry, source, part)?.into())
            }
        })
    }

    /// Fills `out` from the first `length` bytes. Returns false if they stand for null.
    async fn read(
        &mut self,
        source: &Source,
        part: Part,
        (bytes, length): (&Bytes, usize),
        headers: &[Header],
        needed: &[bool],
        out: &mut [Value],
    ) -> Result<bool> {
        let (columns, payload) = (part.of(source).1, &bytes[..length]);
        let result = match self {
            Self::Nothing => Ok(true),
            Self::Kafka { has_replaced } => {
                kafka::read(&columns[0].sql_type, payload).map(|value| {
                    *has_replaced =
                        matches!(&value, Value::String(text) if text.as_bytes() != payload);
                    out[0] = value;
                    true
                })
            }
            Self::Protobuf(nullable, alteration) => {
                protobuf::read(payload, *nullable, columns, needed, out).map(|found| {
                    *alteration = found;
                    true
                })
            }
            Self::Delimited(delimiter, alteration) => {
                delimited::read(payload, *delimiter, columns, needed, out).map(|found| {
                    *alteration = found;
                    true
                })
            }
            Self::Json(reader) => reader.read(payload, out),
            Self::Registry(reader) => {
                reader.read((bytes, length), part.schema_header(headers), out).await
            }
        };
        result.map_err(|error| unreadable(source, part, error))
    }

    /// What the last read has turned into `values`. `None` if those have lost nothing.
    fn original(
        &mut self,
        source: &Source,
        part: Part,
        bytes: &Bytes,
        values: &[Value],
    ) -> Option<Original> {
        // A table holds its updates back, and a slice would keep the whole fetch response in memory.
        let owned = || match source.kind {
            SourceKind::Stream => bytes.clone(),
            SourceKind::Table => Bytes::copy_from_slice(bytes),
        };
        let (columns, has_only_nulls) = (part.of(source).1, values.iter().all(Value::is_null));
        let is_null_key = part == Part::Key && has_only_nulls;
        match self {
            Self::Kafka { has_replaced } => has_replaced.then(|| Original::Bytes(owned())),
            // A single null would also become a tombstone.
            Self::Delimited(delimiter, alteration) if alteration.is_some() || has_only_nulls => {
                let kept = delimited::retain(bytes, *delimiter, columns, values)?;
                Some(Original::Bytes(kept.into()))
            }
            Self::Protobuf(_, alteration) if alteration.is_some() || is_null_key => {
                let mut kept = Vec::with_capacity(bytes.len());
                protobuf::retain(&mut kept, bytes, columns).ok()?;
                Some(Original::Bytes(kept.into()))
            }
            Self::Nothing | Self::Delimited(..) | Self::Protobuf(..) => None,
            Self::Json(reader) => {
                let changes = reader.changes;
                if !(changes.has_retyped || changes.alteration.is_some() || is_null_key) {
                    return None;
                }
                let row = reader.read_text(bytes, values.len());
                reader.changes = changes;
                Some(row.map_or_else(|| Original::Bytes(owned()), Original::Json))
            }
            Self::Registry(reader) => reader.original.take(),
        }
    }

    /// What the last read has changed.
    fn take_alteration(&mut self) -> Option<Alteration> {
        match self {
            Self::Kafka { has_replaced } => {
                mem::take(has_replaced).then_some(Alteration::ReplacedUtf8)
            }
            Self::Protobuf(_, alteration) | Self::Delimited(_, alteration) => alteration.take(),
            Self::Json(reader) => mem::take(&mut reader.changes).alteration,
            Self::Registry(reader) => reader.alteration.take(),
            Self::Nothing => None,
        }
    }
}

fn unreadable(source: &Source, part: Part, error: Error) -> Error {
    let format = part.of(source).0.name();
    error
        .context(format_args!("cannot read the {part} of a record in {} as {format}", source.topic))
}

impl Decoder {
    pub(crate) fn new(source: Arc<Source>, registry: &Registry) -> Result<Self> {
        Ok(Self {
            key: Reader::new(&source, Part::Key, registry)?,
            value: Reader::new(&source, Part::Value, registry)?,
            timestamp: TimestampReader::new(&source)?,
            needed: vec![true; source.row_columns().len()],
            is_persistent: false,
            copies: [false; 2],
            read_types: Default::default(),
            originals: VecDeque::new(),
            altered: Vec::new(),
            reports: [true, true],
            source,
        })
    }

    /// Makes it read for a persistent query that writes to `sink`, and enables [`headers`](Self::headers).
    pub(crate) fn writing_to(mut self, sink: &Source) -> Self {
        let source = &*self.source;
        let copying = source.copying();
        (self.is_persistent, self.copies) = (true, copying.parts);
        for (part, reader) in Part::BOTH.into_iter().zip([&mut self.key, &mut self.value]) {
            if let (Reader::Registry(reader), true) = (reader, copying.parts[part as usize]) {
                reader.copy_to(registry::Copier::new(source, sink, part, &copying));
            }
        }
        for (position, column) in source.keys.iter().chain(&source.values).enumerate() {
            let (part, reader, index) = match position.checked_sub(source.keys.len()) {
                None => (Part::Key, &mut self.key, position),
                Some(index) => (Part::Value, &mut self.value, index),
            };
            if copying.read.contains(&position) {
                self.read_types[part as usize].push(column.sql_type.clone());
            }
            let (format, columns) = part.of(sink);
            if matches!(format.kind(), FormatKind::Json | FormatKind::JsonSr)
                && columns.contains(column)
            {
                match reader {
                    Reader::Json(reader) => reader.watch(index),
                    // A stated schema can take an untyped object back.
                    Reader::Registry(reader) if format.schema_id.is_none() => reader.watch(index),
                    _ => {}
                }
            }
        }
        self
    }

    /// What a record passes on to its results. Call it for each event of the last
    /// [`decode`](Self::decode), in order.
    pub(crate) fn headers(&mut self, record: &ConsumedRecord) -> Headers {
        let originals = self.originals.pop_front_if(|(offset, _)| *offset == record.offset);
        if !self.is_persistent || (record.headers.is_empty() && originals.is_none()) {
            return Headers::default();
        }
        let headers = super::headers::read(&self.source, record);
        Headers::with_originals(headers, originals.unwrap_or_default().1)
    }

    /// Whether the query's results can contain the name of a header.
    pub(crate) fn reads_header_names(&self) -> bool {
        self.is_persistent || self.source.headers.iter().any(|column| column.header.is_none())
    }

    /// The records that the last call of [`decode`](Self::decode) has changed, each with the cause.
    pub(crate) fn take_altered(&mut self) -> Vec<Rejected> {
        mem::take(&mut self.altered)
    }

    /// Lets the decoder leave a column of [`Source::row_columns`] null if `needed` is false for it.
    /// A value of the wrong type in such a column does not reject its record.
    #[must_use]
    pub(crate) fn with_mask(mut self, needed: &[bool]) -> Self {
        let keys = self.source.keys.len();
        for (index, (own, is_needed)) in self.needed.iter_mut().zip(needed).enumerate() {
            let is_timestamp = self.timestamp.as_ref().is_some_and(|it| it.index == index);
            *own = *is_needed || index < keys || is_timestamp;
        }
        let values = &self.needed[keys..][..self.source.values.len()];
        match &mut self.value {
            Reader::Json(reader) => reader.mask(values),
            Reader::Registry(reader) => reader.mask(values),
            _ => {}
        }
        self
    }

    /// Ignores changes to a key that is not used, and to a value that the mask omits entirely.
    pub(crate) fn ignoring_unused(mut self, uses_key: bool) -> Self {
        let values = &self.needed[self.source.keys.len()..][..self.source.values.len()];
        self.reports = [uses_key, values.contains(&true)];
        self
    }

    /// Appends one entry for each record, in order. Rows have the layout of [`Source::row_columns`],
    /// and a record without a value has `row: None`.
    ///
    /// Fails only if the registry does (`Retriable` or `Fatal`), or for an invalid timestamp that the
    /// query must not skip. `out` then has the earlier records.
    pub(crate) async fn decode(
        &mut self,
        partition: i32,
        records: &[ConsumedRecord],
        out: &mut Vec<Result<Event, Rejected>>,
    ) -> Result<()> {
        out.reserve(records.len());
        self.altered.clear();
        self.originals.clear();
        for record in records {
            let event = self.event(partition, record).await;
            let alteration = self.finish(record, event.as_ref().ok());
            let topic = &self.source.topic;
            let rejected = |error| {
                let origin = Some((topic.clone(), partition, record.offset));
                Rejected { at: RejectedAt::Deserialization, error, origin }
            };
            if let Some((part, alteration)) = alteration {
                let (change, remedy) = alteration.describe();
                self.altered.push(rejected(Error::data(format!(
                    "{change} in the {part} of a record in {topic}; {remedy}"
                ))));
            }
            out.push(match event {
                Ok(event) => Ok(event),
                Err(error) if error.kind != ErrorKind::Data => return Err(error),
                Err(error) => Err(rejected(error)),
            });
        }
        Ok(())
    }

    /// Keeps what the query copies of the record that was read last. Returns a change that still counts.
    fn finish(
        &mut self,
        record: &ConsumedRecord,
        event: Option<&Event>,
    ) -> Option<(Part, Alteration)> {
        let source = &*self.source;
        let mut originals = [None, None];
        let [copies_key, copies_value] = self.copies;
        if let (Some(event), Some(bytes)) = (event, &record.key)
            && copies_key
        {
            let suffix = source.window.map_or(0, |it| window::suffix_bytes(it.kind));
            let unwindowed = (suffix > 0).then(|| bytes.slice(..bytes.len() - suffix));
            let bytes = unwindowed.as_ref().unwrap_or(bytes);
            originals[0] = self.key.original(source, Part::Key, bytes, &event.key);
        }
        if let (Some(row), Some(bytes)) = (event.and_then(|it| it.row.as_ref()), &record.value)
            && copies_value
        {
            let values = &row[source.keys.len()..][..source.values.len()];
            originals[1] = self.value.original(source, Part::Value, bytes, values);
        }
        let found = [self.key.take_alteration(), self.value.take_alteration()];
        let counted = Part::BOTH.into_iter().zip(found).find_map(|(part, alteration)| {
            let (alteration, index) = (alteration?, part as usize);
            let is_relevant = if alteration == Alteration::LostPresence {
                // Different keys of the source become one key of the sink.
                self.is_persistent && (part, source.kind) == (Part::Key, SourceKind::Table)
            } else if originals[index].is_some() && !part.of(source).0.uses_registry() {
                // The reader of a format with a registry reports only the changes that count.
                self.read_types[index].iter().any(|it| alteration.can_affect(it))
            } else {
                self.is_persistent || alteration != Alteration::RoundedNumber
            };
            (is_relevant && self.reports[index]).then_some((part, alteration))
        });
        if originals.iter().any(Option::is_some) {
            self.originals.push_back((record.offset, originals));
        }
        counted.filter(|_| event.is_some())
    }

    async fn event(&mut self, partition: i32, record: &ConsumedRecord) -> Result<Event> {
        let source = &*self.source;
        let (keys, values) = (source.keys.len(), source.values.len());
        let (needed_keys, needed) = self.needed.split_at(keys);
        let (needed_values, needed_headers) = needed.split_at(values);
        let mut event =
            Event { key: nulls(keys), timestamp_ms: record.timestamp_ms, ..Event::default() };
        if let Some(bytes) = &record.key {
            let mut length = bytes.len();
            if let Some(windowing) = &source.window {
                let split = window::split(windowing.kind, bytes);
                let (key, window) = split.map_err(|error| unreadable(source, Part::Key, error))?;
                (length, event.window) = (key.len(), Some(window));
            }
            self.key
                .read(
                    source,
                    Part::Key,
                    (bytes, length),
                    &record.headers,
                    needed_keys,
                    &mut event.key,
                )
                .await?;
        }
        if source.kind == SourceKind::Table && event.key.iter().all(Value::is_null) {
            return Err(Error::data(format!(
                "a record of table {} has no key; produce it with one, or declare a stream",
                source.name
            )));
        }
        if let Some(bytes) = &record.value {
            let mut row = Vec::with_capacity(self.needed.len());
            row.extend_from_slice(&event.key);
            row.resize_with(keys + values, Value::default);
            let (bytes, out) = ((bytes, bytes.len()), &mut row[keys..]);
            if self
                .value
                .read(source, Part::Value, bytes, &record.headers, needed_values, out)
                .await?
            {
                event.row = Some(row);
            }
        }
        if let Some(timestamp) = &self.timestamp {
            let values = event.row.as_ref().map(|row| &row[keys..]);
            let read = timestamp.read(&event.key, values, record.timestamp_ms);
            event.timestamp_ms = read.map_err(|error| {
                if !source.has_flag(THROW_ON_INVALID_TIMESTAMP) {
                    return error;
                }
                Error::fatal(format!(
                    "cannot read the record at offset {} of {}-{partition}: {error}; to skip such \
                     records, run the query with {THROW_ON_INVALID_TIMESTAMP}=false",
                    record.offset, source.topic
                ))
            })?;
        }
        if let Some(row) = &mut event.row {
            row.extend(source.headers.iter().zip(needed_headers).map(|(column, is_needed)| {
                if *is_needed {
                    headers(&record.headers, column.header.as_deref())
                } else {
                    Value::Null
                }
            }));
            row.push(Value::Bigint(event.timestamp_ms));
            row.push(Value::Integer(partition));
            row.push(Value::Bigint(record.offset));
            match event.window {
                Some(window) => row.extend([window.start_ms, window.end_ms].map(Value::Bigint)),
                None => row.resize_with(self.needed.len(), Value::default),
            }
        }
        Ok(event)
    }
}

fn nulls(count: usize) -> Vec<Value> {
    std::iter::repeat_with(Value::default).take(count).collect()
}

/// The last value of the header `name`, or without a name all headers.
fn headers(all: &[Header], name: Option<&str>) -> Value {
    let value = |it: &Header| it.value.as_deref().map_or(Value::Null, |it| Value::Bytes(it.into()));
    let entry = |it: &Header| Value::Struct(vec![Value::String(Arc::clone(&it.name)), value(it)]);
    match name {
        Some(name) => all.iter().rfind(|header| &*header.name == name).map_or(Value::Null, value),
        None => Value::Array(all.iter().map(entry).collect()),
    }
}
