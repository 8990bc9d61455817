//! Records between connectors, transforms and converters, and the offsets of both directions.

use std::{collections::BTreeMap, sync::Arc};

use ottla_client::Partition;
use ottla_data::capture::{Marker, REPAIR_HEADER};
use serde_json::{Map, Value as Json};

use super::{Data, Error, Schema, Type, Value};

#[derive(Debug, Clone, PartialEq)]
pub struct Header {
    pub name: Arc<str>,
    pub data: Data,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Record {
    pub topic: Arc<str>,
    /// A source leaves it empty to partition by key.
    pub partition: Option<i32>,
    pub key: Data,
    pub value: Data,
    pub timestamp_ms: Option<i64>,
    pub headers: Vec<Header>,
    /// Where a sink's record was consumed. Transforms do not change it. A source leaves it empty.
    pub origin: Option<Origin>,
}

impl Record {
    /// The record that a source emits once, and that a sink receives from each partition.
    pub fn from_marker(marker: &Marker, topic: Arc<str>) -> Self {
        let data = Data::new(Schema::new(Type::String), marker.to_text().as_str().into());
        let header = Header { name: REPAIR_HEADER.into(), data };
        Self { topic, headers: vec![header], ..Self::default() }
    }

    /// The inverse of [`from_marker`](Self::from_marker). `None` for any other record.
    pub fn marker(&self) -> Option<Marker> {
        if !(self.value.value.is_null() && self.key.value.is_null()) {
            return None;
        }
        let header = self.headers.iter().find(|header| &*header.name == REPAIR_HEADER)?;
        Marker::parse(header.data.value.as_str()?.as_bytes())
    }
}

/// The fields of a struct, or the entries of a map that have string keys.
pub fn field_values(data: &Data) -> impl Iterator<Item = (&str, &Value)> {
    let (values, entries) = match &data.value {
        Value::Struct(values) => (&values[..], &[][..]),
        Value::Map(entries) => (&[][..], &entries[..]),
        _ => Default::default(),
    };
    let names = data.schema.iter().flat_map(|schema| schema.fields()).map(|field| &*field.name);
    names.zip(values).chain(entries.iter().filter_map(|(key, value)| Some((key.as_str()?, value))))
}

/// The position of a consumed record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    pub partition: Partition,
    pub offset: i64,
}

/// A converted and transformed record for a sink.
#[derive(Debug, Clone, PartialEq)]
pub struct SinkRecord {
    pub origin: Origin,
    pub record: Record,
}

/// The next offset to consume, by partition.
pub type SinkOffsets = BTreeMap<Partition, i64>;

/// A stream in the external system, such as `{"server": "shop"}`, as JSON with sorted keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourcePartition(Arc<str>);

impl SourcePartition {
    /// `fields` is a JSON object.
    #[must_use]
    pub fn new(fields: &Json) -> Self {
        Self(fields.to_string().into())
    }

    #[must_use]
    pub fn to_json(&self) -> Json {
        serde_json::from_str(&self.0).unwrap_or_default()
    }
}

/// A position in a [`SourcePartition`], with primitive values.
pub type SourceOffset = Map<String, Json>;

pub type SourceOffsets = BTreeMap<SourcePartition, SourceOffset>;

/// A row or line for which a source cannot create an exact record.
#[derive(Debug, Clone, PartialEq)]
pub struct BadRecord {
    /// Identifies it without its values, such as "the row of table shop.orders at LSN 0/16B3748".
    pub description: String,
    /// An [`Error::Data`].
    pub error: Error,
}

/// The result of one poll.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SourceBatch {
    pub records: Vec<Record>,
    /// What `offsets` pass without a record. Unless `errors.tolerance` skips them, the task fails
    /// without writing any of this batch.
    pub bad_records: Vec<BadRecord>,
    /// Where to resume after these records, for the partitions that advanced. It may advance
    /// without records. It is stored only once these and all earlier records are durable.
    pub offsets: SourceOffsets,
    /// Whether the batch ends inside a transaction of the external system. Only
    /// `transaction.boundary=connector` avoids a commit here, so `offsets` must still be exact.
    pub is_inside_transaction: bool,
    /// The topics whose [rejected record](super::OutputTopics::reject) an exact capture has accepted.
    /// `offsets` then have their tables' need for a repair. The runtime keeps all batches since that record
    /// in memory, so this one has no records, which could be rejected in turn.
    pub withheld: Vec<Arc<str>>,
}
