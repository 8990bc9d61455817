//! Turns records into events.
//!
//! A record is rejected if a column that the query uses cannot hold its value exactly, unless the
//! query only copies that value to its sink.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use ottla_client::{ConsumedRecord, Header};
use ottla_schema::wire;

use super::{
    Part, Registry, approximate,
    delimited::Dialect,
    json, kafka,
    loss::{Loss, Losses},
    protobuf, registry, removals, renamed_header,
    timestamp::TimestampReader,
    window,
};
use crate::model::{
    Codec, Copying, Error, ErrorKind, Event, Headers, NullableRepresentation, Original, Rejected,
    RejectedAt, Removal, Result, Source, SourceKind, THROW_ON_INVALID_TIMESTAMP, Value,
};

/// Reads a source's records.
pub(crate) struct Decoder {
    source: Arc<Source>,
    key: Reader,
    value: Reader,
    timestamp: Option<TimestampReader>,
    /// For each of [`Source::row_columns`].
    needed: Vec<bool>,
    /// For each of [`Source::columns`], whether the results depend on its value.
    used: Vec<bool>,
    /// See [`Source::is_lossy`].
    is_lossy: bool,
    is_persistent: bool,
    /// What it copies to the sink.
    copying: Copying,
    /// The value columns that it only passes on under their names, so that headers still describe them.
    forwarded: Vec<usize>,
    /// In the key and in the value of the current record.
    losses: [Losses; 2],
    /// What the last call of [`decode`](Self::decode) has kept for copying, by offset.
    originals: VecDeque<(i64, [Option<Original>; 2])>,
    removals: removals::Detector,
}

enum Reader {
    /// There is no column to fill.
    Nothing,
    Kafka,
    Delimited(Dialect),
    Json(json::Reader),
    Protobuf {
        nullable: Option<NullableRepresentation>,
        /// In the last message.
        has_explicit_zero: bool,
    },
    Registry(Box<registry::Reader>),
    Envelopes(Box<registry::Envelopes>),
}

impl Reader {
    fn new(source: &Source, part: Part, registry: &Registry) -> Result<Self> {
        let (format, columns) = part.of(source);
        Ok(match format.codec {
            _ if columns.is_empty() => Self::Nothing,
            Codec::None => Self::Nothing,
            Codec::Kafka => Self::Kafka,
            Codec::ProtobufNosr(nullable) => Self::Protobuf { nullable, has_explicit_zero: false },
            Codec::Delimited(delimiter) => Self::Delimited(Dialect::new(source, part, delimiter)),
            Codec::Json => Self::Json(json::Reader::of(format, columns)),
            Codec::ConnectJson => Self::Envelopes(registry::Envelopes::new(source, part)?.into()),
            Codec::JsonSr | Codec::Avro | Codec::Protobuf(_) => {
                Self::Registry(registry::Reader::new(registry, source, part)?.into())
            }
        })
    }

    /// Fills `out` from the first `length` bytes. Returns false if they stand for null.
    async fn read(
        &mut self,
        (source, part): (&Source, Part),
        (bytes, length): (&Bytes, usize),
        headers: &[Header],
        needed: &[bool],
        out: &mut [Value],
        losses: &mut Losses,
    ) -> Result<bool> {
        let (columns, payload) = (part.of(source).1, &bytes[..length]);
        let result = match self {
            Self::Nothing => Ok(true),
            Self::Kafka => kafka::read(&columns[0].sql_type, payload, losses).map(|value| {
                out[0] = value;
                true
            }),
            Self::Protobuf { nullable, has_explicit_zero } => {
                protobuf::read(payload, *nullable, columns, needed, out, losses).map(|found| {
                    *has_explicit_zero = found;
                    true
                })
            }
            Self::Delimited(dialect) => {
                dialect.read(payload, columns, needed, out, losses).map(|()| true)
            }
            Self::Json(reader) => reader.read(payload, out, losses),
            Self::Envelopes(reader) => reader.read(bytes.slice(..length), out, losses).await,
            Self::Registry(reader) => {
                reader.read((bytes, length), part.schema_header(headers), out, losses).await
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
        losses: &Losses,
    ) -> Option<Original> {
        // A table holds its updates back, and a slice would keep the whole fetch response in memory.
        let owned = || match source.kind {
            SourceKind::Stream => bytes.clone(),
            SourceKind::Table => Bytes::copy_from_slice(bytes),
        };
        let (columns, has_only_nulls) = (part.of(source).1, values.iter().all(Value::is_null));
        let is_null_key = part == Part::Key && has_only_nulls;
        let has_loss = !losses.found.is_empty();
        match self {
            Self::Kafka => has_loss.then(|| Original::Bytes(owned())),
            // A single null would also become a tombstone.
            Self::Delimited(dialect)
                if has_loss || has_only_nulls || dialect.loses_empty_field(values) =>
            {
                Some(Original::Bytes(dialect.retain(bytes, values)?.into()))
            }
            Self::Protobuf { has_explicit_zero, .. }
                if has_loss || *has_explicit_zero || is_null_key =>
            {
                let mut kept = Vec::with_capacity(bytes.len());
                protobuf::retain(&mut kept, bytes, columns).ok()?;
                Some(Original::Bytes(kept.into()))
            }
            Self::Json(reader) if has_loss || reader.has_retyped || is_null_key => {
                let row = reader.read_text(bytes, values.len());
                Some(row.map_or_else(|| Original::Bytes(owned()), Original::Json))
            }
            Self::Registry(reader) => reader.original.take(),
            Self::Nothing
            | Self::Delimited(_)
            | Self::Protobuf { .. }
            | Self::Json(_)
            | Self::Envelopes(_) => None,
        }
    }

    /// Whether the last read's `original` restores what a column has lost.
    fn restores(&self, column: usize, original: &Original) -> bool {
        match self {
            Self::Registry(reader) => reader.restores(column, original),
            _ => true,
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
            used: source.used_columns(),
            is_lossy: source.is_lossy(),
            is_persistent: false,
            copying: Copying::default(),
            forwarded: Vec::new(),
            losses: Default::default(),
            originals: VecDeque::new(),
            removals: removals::Detector::new(registry),
            source,
        })
    }

    /// Makes it read for a persistent query that writes to `sink`, and enables [`headers`](Self::headers).
    pub(crate) fn writing_to(mut self, sink: &Source) -> Self {
        let source = &*self.source;
        let copying = source.copying();
        for (part, reader) in Part::BOTH.into_iter().zip([&mut self.key, &mut self.value]) {
            if let (Reader::Registry(reader), true) = (reader, copying.parts[part as usize]) {
                reader.copy_to(registry::Copier::new(source, sink, part, &copying));
            }
        }
        let is_forwarded = |index: &usize, name: &str| {
            source.values.get(*index).is_some_and(|column| *column.name == *name)
                && !copying.read.contains(&(source.keys.len() + index))
        };
        let passed = copying.values.iter().zip(&sink.values);
        self.forwarded =
            passed.filter_map(|(from, to)| from.filter(|it| is_forwarded(it, &to.name))).collect();
        (self.is_persistent, self.copying) = (true, copying);
        self
    }

    pub(crate) fn source(&self) -> &Source {
        &self.source
    }

    pub(crate) fn kind(&self) -> SourceKind {
        self.source.kind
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
    fn reads_header_names(&self) -> bool {
        let used = &self.used[self.source.keys.len() + self.source.values.len()..];
        let mut columns = self.source.headers.iter().zip(used);
        self.is_persistent || columns.any(|(column, is_used)| *is_used && column.header.is_none())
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
        self.used.iter_mut().zip(needed).for_each(|(own, is_needed)| *own = *is_needed);
        let values = &self.needed[keys..][..self.source.values.len()];
        match &mut self.value {
            Reader::Json(reader) => reader.mask(values),
            Reader::Registry(reader) => reader.mask(values),
            Reader::Envelopes(reader) => reader.mask(values),
            _ => {}
        }
        self
    }

    /// Appends one entry for each record, in order. Rows have the layout of [`Source::row_columns`],
    /// and a record without a value has `row: None`. `renamed` has the ascending offsets from
    /// [`read_noting_renamed`](super::read_noting_renamed).
    ///
    /// Fails only if the registry does (`Retriable` or `Fatal`), or for an invalid timestamp that the
    /// query must not skip. `out` then has the earlier records.
    pub(crate) async fn decode(
        &mut self,
        partition: i32,
        records: &[ConsumedRecord],
        renamed: &[i64],
        out: &mut Vec<Result<Event, Rejected>>,
    ) -> Result<()> {
        out.reserve(records.len());
        self.originals.clear();
        for record in records {
            let event = match renamed.binary_search(&record.offset) {
                Ok(_) if !self.is_lossy && self.reads_header_names() => Err(renamed_header()),
                _ => self.event(partition, record).await,
            };
            out.push(match event.and_then(|event| self.finish(record, &event).map(|()| event)) {
                Ok(event) => Ok(event),
                Err(error) if error.kind != ErrorKind::Data => return Err(error),
                Err(error) => {
                    let origin = Some((self.source.topic.clone(), partition, record.offset));
                    Err(Rejected { at: RejectedAt::Deserialization, error, origin })
                }
            });
        }
        Ok(())
    }

    /// The removal that a table's record stands for, if [`decode`](Self::decode) has rejected it.
    /// `partitions` is the topic's count. Always `None` if the query matches ksqlDB, which skips them.
    pub(crate) async fn removal(
        &mut self,
        record: &ConsumedRecord,
        partitions: i32,
    ) -> Result<Option<Removal>> {
        if record.key.is_some() || self.source.kind == SourceKind::Stream || self.is_lossy {
            return Ok(None);
        }
        self.removals.read(&self.source, record, partitions).await
    }

    /// Whether a record without a key is a `TRUNCATE`. It must not be a marker.
    pub(crate) async fn is_truncate(&mut self, record: &ConsumedRecord) -> Result<bool> {
        self.removals.is_truncate(&self.source, record).await
    }

    /// What takes the place of a table's record that [`decode`](Self::decode) has rejected, because its
    /// key's earlier row is no longer current. `None` if the key fails too, or if the query matches
    /// ksqlDB, which keeps that row. It must not reach a sink, whose readers would delete the row.
    pub(crate) async fn tombstone(
        &mut self,
        partition: i32,
        record: &ConsumedRecord,
    ) -> Result<Option<Event>> {
        if self.source.kind == SourceKind::Stream || self.is_lossy {
            return Ok(None);
        }
        let key_schema = wire::Part::Key.header_name();
        let headers = record.headers.iter().filter(|it| &*it.name == key_schema).cloned().collect();
        let record = ConsumedRecord { key: record.key.clone(), value: None, headers, ..*record };
        // The batch's later records have not asked for theirs yet.
        let later = std::mem::take(&mut self.originals);
        let event = self.event(partition, &record).await;
        let event = event.and_then(|event| self.finish(&record, &event).map(|()| event));
        self.originals = later;
        match event {
            Ok(event) => Ok(Some(event)),
            Err(error) if error.kind == ErrorKind::Data => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Keeps what the query copies of the record that was read last, and checks its losses.
    fn finish(&mut self, record: &ConsumedRecord, event: &Event) -> Result<()> {
        let source = &*self.source;
        let mut originals = [None, None];
        let ([copies_key, copies_value], [key_losses, value_losses]) =
            (self.copying.parts, &self.losses);
        if copies_key && let Some(bytes) = &record.key {
            let suffix = source.window.map_or(0, |it| window::suffix_bytes(it.kind));
            let unwindowed = (suffix > 0).then(|| bytes.slice(..bytes.len() - suffix));
            let bytes = unwindowed.as_ref().unwrap_or(bytes);
            originals[0] = self.key.original(source, Part::Key, bytes, &event.key, key_losses);
        }
        if copies_value && let (Some(row), Some(bytes)) = (&event.row, &record.value) {
            let values = &row[source.keys.len()..][..source.values.len()];
            originals[1] = self.value.original(source, Part::Value, bytes, values, value_losses);
        }
        if !self.is_lossy {
            self.check_losses(Part::Key, originals[0].as_ref())?;
            self.check_losses(Part::Value, originals[1].as_ref())?;
            let is_read = |index: usize, field: Option<usize>| {
                let position = source.keys.len() + index;
                self.used[position]
                    && !self.forwarded.contains(&index)
                    && field.is_none_or(|field| source.uses_field(position, field))
            };
            approximate::check(&source.values, &record.headers, is_read)
                .map_err(|error| unreadable(source, Part::Value, error))?;
        }
        if originals.iter().any(Option::is_some) {
            self.originals.push_back((record.offset, originals));
        }
        Ok(())
    }

    /// Fails if a loss in this part of the last record can change the query's results.
    fn check_losses(&self, part: Part, original: Option<&Original>) -> Result<()> {
        let source = &*self.source;
        let (reader, first) =
            if part == Part::Key { (&self.key, 0) } else { (&self.value, source.keys.len()) };
        let columns = part.of(source).1;
        let identifies_rows = (part, source.kind) == (Part::Key, SourceKind::Table);
        for &(column, loss) in &self.losses[part as usize].found {
            let is_affected = |&index: &usize| {
                let is_copied = original.is_some_and(|original| reader.restores(index, original))
                    && loss != Loss::RepeatedName
                    && !self.copying.read.contains(&(first + index));
                match identifies_rows {
                    // Any other loss can make the keys of different rows equal.
                    true => !(is_copied && loss == Loss::Sign),
                    false => self.used[first + index] && !is_copied,
                }
            };
            let mut candidates = column.map_or(0..columns.len(), |index| index..index + 1);
            if let Some(index) = candidates.find(is_affected) {
                let error = match column.is_some() || columns.len() == 1 {
                    true => loss.error().context(format_args!("field {}", columns[index].name)),
                    false => loss.error(),
                };
                return Err(unreadable(source, part, error));
            }
        }
        Ok(())
    }

    async fn event(&mut self, partition: i32, record: &ConsumedRecord) -> Result<Event> {
        let source = &*self.source;
        let (keys, values) = (source.keys.len(), source.values.len());
        let (needed_keys, needed) = self.needed.split_at(keys);
        let (needed_values, needed_headers) = needed.split_at(values);
        self.losses.iter_mut().for_each(Losses::clear);
        let [key_losses, value_losses] = &mut self.losses;
        let mut event =
            Event { key: nulls(keys), timestamp_ms: record.timestamp_ms, ..Event::default() };
        if let Some(bytes) = &record.key {
            let mut length = bytes.len();
            if let Some(windowing) = &source.window {
                let split = window::split(windowing.kind, bytes);
                let (key, window) = split.map_err(|error| unreadable(source, Part::Key, error))?;
                (length, event.window) = (key.len(), Some(window));
            }
            let (bytes, out) = ((bytes, length), &mut event.key);
            self.key
                .read((source, Part::Key), bytes, &record.headers, needed_keys, out, key_losses)
                .await?;
        }
        if source.kind == SourceKind::Table && event.key.iter().all(Value::is_null) {
            return Err(removals::keyless(source, record));
        }
        if let Some(bytes) = &record.value {
            let mut row = Vec::with_capacity(self.needed.len());
            row.extend_from_slice(&event.key);
            row.resize_with(keys + values, Value::default);
            let (bytes, out) = ((bytes, bytes.len()), &mut row[keys..]);
            if self
                .value
                .read(
                    (source, Part::Value),
                    bytes,
                    &record.headers,
                    needed_values,
                    out,
                    value_losses,
                )
                .await?
            {
                event.row = Some(row);
            }
        }
        if let Some(timestamp) = &self.timestamp
            && removals::is_read(record, SourceKind::Stream)
        {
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
