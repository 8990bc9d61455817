//! What is known about a topic without a declaration: its schemas, and what its records contain.
//!
//! That knowledge starts with a sample, and a survey of more records can only widen it.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_client::ConsumedRecord;
use ottla_schema::wire;

use super::{
    isolation::Cluster,
    reader::{BATCH_ROWS, Extent, Reader},
};
use crate::{
    format::{Part, Registry, envelope_columns, json::Inference},
    model::{Codec, Column, Format, FormatKind, Result, Source, SourceKind, SqlType},
};

/// A topic's sample has the oldest and the newest records of some partitions.
const SAMPLED_PARTITIONS: usize = 4;
const SAMPLED_RECORDS: i64 = 250;
const SAMPLE_BYTES: usize = 8 << 20;

#[derive(Clone, PartialEq)]
pub(super) struct Topic {
    key_schema: Option<(Format, Vec<Column>)>,
    value_schema: Option<(Format, Vec<Column>)>,
    /// Whether most sampled values are JSON objects. A survey does not change this, so every attempt
    /// skips the same records.
    pub(super) is_json: bool,
    pub(super) json: Inference,
    pub(super) has_keys: bool,
    pub(super) has_binary_keys: bool,
    pub(super) has_binary_values: bool,
}

impl Topic {
    /// `names` are the folded names in the query.
    pub(super) async fn sample(
        client: &Cluster,
        registry: &Registry,
        name: &str,
        extents: &[Extent],
        names: &BTreeSet<String>,
    ) -> Result<Self> {
        let sample = sample(client, extents).await?;
        let is_control = |it: char| it.is_control() && !it.is_whitespace();
        let has_controls = |part: &Bytes| String::from_utf8_lossy(part).contains(is_control);
        let values = || sample.iter().filter_map(|record| record.value.as_ref());
        let mut topic = Self {
            key_schema: schema(registry, name, Part::Key, &sample).await?,
            value_schema: schema(registry, name, Part::Value, &sample).await?,
            is_json: false,
            json: Inference::default(),
            has_keys: false,
            has_binary_keys: sample.iter().filter_map(|it| it.key.as_ref()).any(has_controls),
            has_binary_values: values().any(has_controls),
        };
        let objects = sample.iter().filter(|record| topic.add(record, names)).count();
        topic.is_json = 2 * objects >= values().count() && !topic.json.columns().is_empty();
        Ok(topic)
    }

    /// Adds the records of `extents`, up to about `limit` bytes. Returns whether it read them all.
    pub(super) async fn survey(
        &mut self,
        client: &Cluster,
        extents: Vec<Extent>,
        limit: usize,
        names: &BTreeSet<String>,
    ) -> Result<bool> {
        let (mut reader, mut bytes) = (Reader::new(client, extents, SourceKind::Stream), 0);
        while let Some(chunk) = reader.next(BATCH_ROWS).await? {
            if bytes >= limit {
                return Ok(false);
            }
            for record in &chunk.records {
                self.add(record, names);
                bytes += size(record);
            }
            // The query must stay cancellable.
            tokio::task::yield_now().await;
        }
        Ok(true)
    }

    /// Returns whether the value is a JSON object.
    fn add(&mut self, record: &ConsumedRecord, names: &BTreeSet<String>) -> bool {
        if let Some(key) = &record.key {
            self.has_keys = true;
            self.has_binary_keys |= self.key_schema.is_none() && str::from_utf8(key).is_err();
        }
        let Some(value) = record.value.as_ref().filter(|_| self.value_schema.is_none()) else {
            return false;
        };
        self.has_binary_values |= str::from_utf8(value).is_err();
        self.json.add(value, |name| names.contains(&name.to_uppercase()))
    }

    pub(super) const fn has_schema(&self, part: Part) -> bool {
        match part {
            Part::Key => self.key_schema.is_some(),
            Part::Value => self.value_schema.is_some(),
        }
    }

    /// Describes the topic as a stream. It has value columns only if the values have a schema.
    pub(super) fn source(&self, name: &str) -> Source {
        let (key_format, keys) = self.key_schema.clone().unwrap_or_else(|| {
            let column = Column::new("ROWKEY", raw_type(self.has_binary_keys));
            (format(FormatKind::Kafka, true), vec![column])
        });
        let no_values = || (format(FormatKind::None, false), Vec::new());
        let (value_format, values) = self.value_schema.clone().unwrap_or_else(no_values);
        Source {
            name: name.to_owned(),
            kind: SourceKind::Stream,
            topic: name.to_owned(),
            partitions: 1,
            keys,
            values,
            headers: Vec::new(),
            key_format,
            value_format,
            window: None,
            timestamp: None,
            is_read_only: true,
            statement: String::new(),
        }
    }
}

pub(super) const fn raw_type(is_binary: bool) -> SqlType {
    if is_binary { SqlType::Bytes } else { SqlType::String }
}

fn format(kind: FormatKind, is_unwrapped: bool) -> Format {
    Format { is_unwrapped, ..Format::of(kind) }
}

/// The latest schema in the sampled records or in the part's subject, unless they do not use one.
async fn schema(
    registry: &Registry,
    topic: &str,
    part: Part,
    records: &[ConsumedRecord],
) -> Result<Option<(Format, Vec<Column>)>> {
    let mut parts = records.iter().filter_map(|record| {
        let bytes = if part == Part::Key { &record.key } else { &record.value };
        Some((record, bytes.as_ref()?))
    });
    let envelopes = parts.clone().filter(|(_, bytes)| bytes.starts_with(br#"{"schema":{"#));
    if 2 * envelopes.clone().count() > parts.clone().count()
        && let Some((_, latest)) = envelopes.max_by_key(|(record, _)| record.timestamp_ms)
        && let Ok((columns, is_unwrapped)) = envelope_columns(latest, part, part == Part::Key).await
    {
        return Ok(Some((Format { is_unwrapped, ..Format::of(Codec::ConnectJson) }, columns)));
    }
    // A subject may outlive the records that name its schemas.
    let may_be_framed = parts.clone().next().is_none()
        || parts.any(|(record, bytes)| part.names_schema(&record.headers, bytes));
    if may_be_framed
        && let Some(kind) = registry.format_of(topic, part).await?
        && let Some(schema) =
            registry.infer(topic, part, &format(kind, part == Part::Key), false).await?
    {
        return Ok(Some((format(kind, schema.is_unwrapped), schema.columns)));
    }
    Ok(None)
}

fn size(record: &ConsumedRecord) -> usize {
    let parts = [&record.key, &record.value].into_iter().flatten();
    size_of::<ConsumedRecord>() + parts.map(Bytes::len).sum::<usize>()
}

async fn sample(client: &Cluster, extents: &[Extent]) -> Result<Vec<ConsumedRecord>> {
    let sampled = &extents[..extents.len().min(SAMPLED_PARTITIONS)];
    let ends = sampled.iter().flat_map(|(partition, range)| {
        let middle = range.end.min(range.start + SAMPLED_RECORDS);
        [range.start..middle, middle.max(range.end - SAMPLED_RECORDS)..range.end]
            .map(|range| (partition.clone(), range))
    });
    let mut records = read(client, ends.collect(), usize::MAX).await?;
    // Both ends may have only tombstones, aborted records or gaps.
    if records.iter().all(|record| record.value.is_none()) {
        records = read(client, extents.to_vec(), SAMPLED_RECORDS as usize).await?;
    }
    Ok(records)
}

/// Reads until it has `values` records with a value, or the sample is too large.
async fn read(
    client: &Cluster,
    extents: Vec<Extent>,
    values: usize,
) -> Result<Vec<ConsumedRecord>> {
    let mut reader = Reader::new(client, extents, SourceKind::Stream);
    let (mut records, mut bytes, mut found) = (Vec::new(), 0, 0);
    while bytes < SAMPLE_BYTES && found < values {
        let Some(chunk) = reader.next(SAMPLED_RECORDS as usize).await? else { break };
        for record in chunk.records {
            bytes += size(&record);
            // A copy, so that the sample does not keep whole fetch responses alive.
            let copy = |part: Option<Bytes>| part.map(|bytes| Bytes::copy_from_slice(&bytes));
            let (key, value) = (copy(record.key), copy(record.value));
            let mut headers = record.headers;
            headers.retain(|header| wire::Part::of_header(header.name.as_bytes()).is_some());
            headers.shrink_to_fit();
            for header in &mut headers {
                header.value = copy(header.value.take());
                bytes += size_of_val(header) + header.value.as_ref().map_or(0, Bytes::len);
            }
            found += usize::from(value.is_some());
            records.push(ConsumedRecord { key, value, headers, ..record });
        }
    }
    Ok(records)
}
