//! Turns records into events.

use std::{mem, sync::Arc};

use bytes::Bytes;
use ottla_client::{ConsumedRecord, Header};

use super::{
    Part, Registry, alteration::Alteration, bare_column, delimited, json, kafka, protobuf,
    registry, timestamp::TimestampReader, window,
};
use crate::model::{
    Error, ErrorKind, Event, FormatKind, Headers, NullableRepresentation, Rejected, RejectedAt,
    Result, Source, SourceKind, THROW_ON_INVALID_TIMESTAMP, Value,
};

/// Reads a source's records.
pub struct Decoder {
    source: Arc<Source>,
    key: Reader,
    value: Reader,
    timestamp: Option<TimestampReader>,
    /// For each of [`Source::row_columns`].
    needed: Vec<bool>,
    keeps_headers: bool,
    /// The records that the last call of [`decode`](Self::decode) has changed.
    altered: Vec<Rejected>,
    /// Whether a change of the key counts, and one of the value.
    reports: (bool, bool),
}

enum Reader {
    /// There is no column to fill.
    Nothing,
    Kafka {
        /// Whether it has replaced invalid UTF-8.
        has_replaced: bool,
    },
    Delimited(char),
    Json(json::Reader),
    Protobuf(Option<NullableRepresentation>, Option<Alteration>),
    Registry(Box<registry::Reader>),
}

impl Reader {
    fn new(source: &Source, part: Part, registry: &Registry) -> Result<Self> {
        let (format, columns) = part.of(source);
        Ok(match format.kind {
            _ if columns.is_empty() => Self::Nothing,
            FormatKind::None => Self::Nothing,
            FormatKind::Kafka => Self::Kafka { has_replaced: false },
            FormatKind::Protobuf if format.is_nosr() => Self::Protobuf(format.nullable(), None),
            FormatKind::Delimited => Self::Delimited(format.delimiter.unwrap_or(delimited::COMMA)),
            FormatKind::Json => Self::Json(match bare_column(format, columns) {
                Some(column) => json::Reader::bare(&column.sql_type),
                None => json::Reader::object(columns),
            }),
            FormatKind::JsonSr | FormatKind::Avro | FormatKind::Protobuf => {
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
            Self::Delimited(delimiter) => {
                delimited::read(payload, *delimiter, columns, needed, out).map(|()| true)
            }
            Self::Json(reader) => reader.read(payload, out),
            Self::Registry(reader) => {
                reader.read(bytes.slice(..length), part.schema_header(headers), out).await
            }
        };
        result.map_err(|error| unreadable(source, part, error))
    }

    /// What the last read has changed.
    fn take_alteration(&mut self) -> Option<Alteration> {
        match self {
            Self::Kafka { has_replaced } => {
                mem::take(has_replaced).then_some(Alteration::ReplacedUtf8)
            }
            Self::Protobuf(_, alteration) => alteration.take(),
            Self::Registry(reader) => reader.alteration.take(),
            _ => None,
        }
    }
}

fn unreadable(source: &Source, part: Part, error: Error) -> Error {
    let format = part.of(source).0.name();
    error
        .context(format_args!("cannot read the {part} of a record in {} as {format}", source.topic))
}

impl Decoder {
    pub fn new(source: Arc<Source>, registry: &Registry) -> Result<Self> {
        Ok(Self {
            key: Reader::new(&source, Part::Key, registry)?,
            value: Reader::new(&source, Part::Value, registry)?,
            timestamp: TimestampReader::new(&source)?,
            needed: vec![true; source.row_columns().len()],
            keeps_headers: false,
            altered: Vec::new(),
            reports: (true, true),
            source,
        })
    }

    /// Enables [`headers`](Self::headers).
    pub(crate) const fn with_headers(mut self) -> Self {
        self.keeps_headers = true;
        self
    }

    /// What a record passes on to its results.
    pub(crate) fn headers(&self, record: &ConsumedRecord) -> Headers {
        if !self.keeps_headers || record.headers.is_empty() {
            return Headers::default();
        }
        super::headers::read(&self.source, record)
    }

    /// Whether the query's results can contain the name of a header.
    pub(crate) fn reads_header_names(&self) -> bool {
        self.keeps_headers || self.source.headers.iter().any(|column| column.header.is_none())
    }

    /// The records that the last call of [`decode`](Self::decode) has changed, each with the cause.
    pub(crate) fn take_altered(&mut self) -> Vec<Rejected> {
        mem::take(&mut self.altered)
    }

    /// Lets the decoder leave a column of [`Source::row_columns`] null if `needed` is false for it.
    /// A value of the wrong type in such a column does not reject its record.
    #[must_use]
    pub fn with_mask(mut self, needed: &[bool]) -> Self {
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
        self.reports = (uses_key, values.contains(&true));
        self
    }

    /// Appends one entry for each record, in order. Rows have the layout of [`Source::row_columns`],
    /// and a record without a value has `row: None`.
    ///
    /// Fails only if the registry does (`Retriable` or `Fatal`), or for an invalid timestamp that the
    /// query must not skip. `out` then has the earlier records.
    pub async fn decode(
        &mut self,
        partition: i32,
        records: &[ConsumedRecord],
        out: &mut Vec<Result<Event, Rejected>>,
    ) -> Result<()> {
        out.reserve(records.len());
        self.altered.clear();
        for record in records {
            let event = self.event(partition, record).await;
            let topic = &self.source.topic;
            let rejected = |error| {
                let origin = Some((topic.clone(), partition, record.offset));
                Rejected { at: RejectedAt::Deserialization, error, origin }
            };
            let key =
                self.key.take_alteration().filter(|_| self.reports.0).map(|it| (Part::Key, it));
            let value =
                self.value.take_alteration().filter(|_| self.reports.1).map(|it| (Part::Value, it));
            if let (Ok(_), Some((part, alteration))) = (&event, key.or(value)) {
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
