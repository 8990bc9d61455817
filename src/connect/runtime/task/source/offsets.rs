//! The offsets of a source connector, in Kafka Connect's record format.
//!
//! A key is `["connector",{partition}]` and a value is the offset's JSON object. JVM workers write
//! a partition's fields in any order, and each spelling is a separate key to compaction. So the
//! store keeps writing the spelling that it finds, and removes all spellings together.
//!
//! A connector's own `offsets.storage.topic` takes precedence over the worker's topic, which
//! receives a copy of each commit (KIP-618).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_client::{Client, ConsumedRecord, NewTopic, Producer, ProducerConfig, Record};
use ottla_connect_api::{Error, RawConfig, Result, SourceOffset, SourceOffsets, SourcePartition};
use ottla_core::base::Clock;
use ottla_service::topic_log::{self, TopicLog};
use serde_json::Value as Json;
use tokio::time::timeout;

use super::output::Writer;
use crate::task::Runtime;

/// How long the copy to the worker's topic may delay a task.
const COPY_TIMEOUT: Duration = Duration::from_secs(1);

/// The latest record of one spelling of a key.
#[derive(Debug, Clone)]
struct Stored {
    timestamp_ms: i64,
    value: Bytes,
}

/// One connector's records in one topic.
#[derive(Debug, Default)]
struct Table {
    connector: String,
    partitions: BTreeMap<SourcePartition, BTreeMap<Bytes, Stored>>,
}

impl Table {
    /// Ignores the records of other connectors, and keys of other formats.
    fn apply(&mut self, record: ConsumedRecord) {
        let Some(key) = record.key else { return };
        let Ok((connector, fields)) = serde_json::from_slice::<(String, Json)>(&key) else {
            return;
        };
        if connector != self.connector {
            return;
        }
        let spellings = self.partitions.entry(SourcePartition::new(&fields)).or_default();
        match record.value.filter(|value| **value != *b"null") {
            // The copies release the fetch response.
            Some(value) => spellings.insert(
                Bytes::copy_from_slice(&key),
                Stored { timestamp_ms: record.timestamp_ms, value: Bytes::copy_from_slice(&value) },
            ),
            None => spellings.remove(&key),
        };
    }

    fn latest(&self, partition: &SourcePartition) -> Option<(&Bytes, &Stored)> {
        self.partitions.get(partition)?.iter().max_by_key(|(_, stored)| stored.timestamp_ms)
    }

    /// Fails on a malformed offset, because ignoring it would restart the source from scratch.
    fn offsets(&self) -> Result<SourceOffsets> {
        let mut offsets = SourceOffsets::new();
        for partition in self.partitions.keys() {
            let Some((_, stored)) = self.latest(partition) else { continue };
            let offset = serde_json::from_slice(&stored.value).map_err(|_| {
                Error::fatal(format!(
                    "the stored offset of the source partition {} is not a JSON object; stop the \
                     connector, and alter or reset its offsets",
                    partition.to_json()
                ))
            })?;
            offsets.insert(partition.clone(), offset);
        }
        Ok(offsets)
    }

    /// The record that stores `offset`. Its timestamp makes it the latest of all spellings.
    fn update(&self, partition: &SourcePartition, offset: &SourceOffset, now_ms: i64) -> Record {
        let (key, timestamp_ms) = match self.latest(partition) {
            Some((key, stored)) => (key.clone(), now_ms.max(stored.timestamp_ms.saturating_add(1))),
            None => (self.key(partition), now_ms),
        };
        let value = Json::Object(offset.clone()).to_string();
        Record { key: Some(key), value: Some(value.into()), headers: Vec::new(), timestamp_ms }
    }

    fn tombstones(&self, partition: &SourcePartition, timestamp_ms: i64) -> Vec<Record> {
        let keys = self.partitions.get(partition).into_iter().flat_map(BTreeMap::keys);
        keys.map(|key| Record { key: Some(key.clone()), timestamp_ms, ..Record::default() })
            .collect()
    }

    fn key(&self, partition: &SourcePartition) -> Bytes {
        Json::Array(vec![self.connector.as_str().into(), partition.to_json()]).to_string().into()
    }
}

/// An offsets topic, with the client that may access it.
struct Topic {
    name: Arc<str>,
    spec: NewTopic,
    client: Client,
    table: Table,
    /// If set, a broker with stale metadata cannot make the topic appear empty.
    is_known_to_exist: bool,
    writer: Option<Writer>,
}

impl Topic {
    fn new(spec: NewTopic, client: &Client, connector: &str) -> Self {
        let table = Table { connector: connector.to_owned(), ..Table::default() };
        Self {
            name: spec.name.as_str().into(),
            spec,
            client: client.clone(),
            table,
            is_known_to_exist: false,
            writer: None,
        }
    }

    async fn read(&mut self) -> Result<()> {
        if !self.is_known_to_exist && !topic_log::exists(&self.client, &self.name).await? {
            return Ok(());
        }
        let mut log = TopicLog::open(&self.client, &self.name).await?;
        log.read_to_end(|record| self.table.apply(record)).await
    }

    /// Makes `records` durable, in `transaction` if there is one.
    async fn write(
        &mut self,
        records: Vec<Record>,
        transaction: Option<&mut Writer>,
    ) -> Result<()> {
        let plain = || Writer::plain(Producer::new(self.client.clone(), ProducerConfig::default()));
        let writer = transaction.unwrap_or_else(|| self.writer.get_or_insert_with(plain));
        for record in records {
            writer.send(Arc::clone(&self.name), None, record).await?;
        }
        writer.commit().await
    }
}

pub(in crate::task) struct OffsetStore {
    /// The topic that commits go to.
    primary: Topic,
    /// The worker's topic, if the connector has its own.
    secondary: Option<Topic>,
    copier: Option<Producer>,
    clock: Arc<dyn Clock>,
}

impl OffsetStore {
    /// `client` has the connector's rights.
    pub(in crate::task) fn new(
        runtime: &Runtime,
        connector: &str,
        config: &RawConfig,
        client: &Client,
    ) -> Self {
        let spec = &runtime.0.settings.offsets_topic;
        let shared = Topic::new(spec.clone(), &runtime.0.client, connector);
        let own = config.get("offsets.storage.topic").map(|name| name.trim());
        let (primary, secondary) = match own.filter(|it| !it.is_empty() && *it != spec.name) {
            Some(name) => {
                let spec = NewTopic { name: name.to_owned(), ..spec.clone() };
                (Topic::new(spec, client, connector), Some(shared))
            }
            None => (shared, None),
        };
        Self { primary, secondary, copier: None, clock: Arc::clone(&runtime.0.environment.clock) }
    }

    /// Creates the topics that are missing, and checks that they are compacted.
    pub(in crate::task) async fn create_topics(&mut self) -> Result<()> {
        for topic in self.secondary.iter_mut().chain([&mut self.primary]) {
            topic_log::ensure_compacted(&topic.client, &topic.spec).await?;
            topic.is_known_to_exist = true;
        }
        Ok(())
    }

    /// Reads the topics to their ends. Call it before any change.
    pub(in crate::task) async fn read(&mut self) -> Result<()> {
        for topic in self.secondary.iter_mut().chain([&mut self.primary]) {
            topic.read().await?;
        }
        Ok(())
    }

    /// Reads the committed offsets.
    pub(in crate::task) async fn load(&mut self) -> Result<SourceOffsets> {
        self.read().await?;
        self.offsets()
    }

    /// The offsets that were read.
    pub(in crate::task) fn offsets(&self) -> Result<SourceOffsets> {
        let mut offsets = SourceOffsets::new();
        for topic in self.secondary.iter().chain([&self.primary]) {
            offsets.extend(topic.table.offsets()?);
        }
        Ok(offsets)
    }

    /// Every source partition that was read, whether or not its offset is valid.
    pub(in crate::task) fn partitions(&self) -> impl Iterator<Item = &SourcePartition> {
        let topics = self.secondary.iter().chain([&self.primary]);
        topics.flat_map(|topic| topic.table.partitions.keys())
    }

    /// Stores `offsets`, and commits `transaction` with them.
    pub(super) async fn commit(
        &mut self,
        offsets: &SourceOffsets,
        transaction: Option<&mut Writer>,
    ) -> Result<()> {
        let now_ms = self.clock.wall_ms();
        let records = |table: &Table| -> Vec<_> {
            offsets.iter().map(|(partition, it)| table.update(partition, it, now_ms)).collect()
        };
        self.primary.write(records(&self.primary.table), transaction).await?;
        let Some(Topic { name, client, table, .. }) = &self.secondary else { return Ok(()) };
        let copier = (self.copier)
            .get_or_insert_with(|| Producer::new(client.clone(), ProducerConfig::default()));
        for record in records(table) {
            if !matches!(timeout(COPY_TIMEOUT, copier.send(name, None, record)).await, Ok(Ok(_))) {
                tracing::warn!(topic = %name, "cannot copy offsets to the worker's offsets topic");
                break;
            }
        }
        Ok(())
    }

    /// Sets offsets, or removes those that are `None`, in both topics.
    pub(in crate::task) async fn alter(
        &mut self,
        changes: &BTreeMap<SourcePartition, Option<SourceOffset>>,
        transaction: Option<&mut Writer>,
    ) -> Result<()> {
        let now_ms = self.clock.wall_ms();
        let records = |table: &Table| -> Vec<_> {
            let change = |(partition, offset): (_, &Option<_>)| match offset {
                Some(offset) => vec![table.update(partition, offset, now_ms)],
                None => table.tombstones(partition, now_ms),
            };
            changes.iter().flat_map(change).collect()
        };
        // The worker's topic first: a failure in between must not uncover an old offset there.
        if let Some(secondary) = &mut self.secondary {
            secondary.write(records(&secondary.table), None).await?;
        }
        self.primary.write(records(&self.primary.table), transaction).await
    }

    pub(super) async fn close(&mut self) {
        if let Some(copier) = self.copier.take() {
            // The copy is best effort.
            timeout(COPY_TIMEOUT, copier.flush()).await.unwrap_or(());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn table(records: &[(&'static str, Option<&'static str>, i64)]) -> Table {
        let mut table = Table { connector: "c".to_owned(), ..Table::default() };
        for &(key, value, timestamp_ms) in records {
            let (key, value) = (Some(key.into()), value.map(Into::into));
            table.apply(ConsumedRecord { offset: 0, timestamp_ms, key, value, headers: vec![] });
        }
        table
    }

    const JVM: &str = r#"["c",{"table":"t","db":"d"}]"#;
    const SORTED: &str = r#"["c",{"db":"d","table":"t"}]"#;

    fn partition() -> SourcePartition {
        SourcePartition::new(&json!({"db": "d", "table": "t"}))
    }

    #[test]
    fn the_latest_spelling_is_read_and_written_again() {
        let table = table(&[(JVM, Some(r#"{"n":2}"#), 20), (SORTED, Some(r#"{"n":1}"#), 10)]);
        let offset = table.offsets().unwrap().remove(&partition()).unwrap();
        assert_eq!(offset["n"], 2);
        let record = table.update(&partition(), &offset, 5);
        assert_eq!((record.key.unwrap(), record.timestamp_ms), (JVM.into(), 21));
        assert_eq!(table.tombstones(&partition(), 0).len(), 2);
    }

    #[test]
    fn a_new_key_has_kafkas_format() {
        let offset = json!({"n": 1}).as_object().unwrap().clone();
        let record = table(&[]).update(&partition(), &offset, 5);
        assert_eq!(
            (record.key.unwrap(), record.value.unwrap()),
            (SORTED.into(), r#"{"n":1}"#.into())
        );
    }

    #[test]
    fn tombstones_and_foreign_records_leave_no_offset() {
        let foreign = [(r#"["d",{}]"#, Some("{}"), 1), ("garbage", Some("{}"), 1)];
        let own = [(JVM, Some("{}"), 1), (JVM, None, 2)];
        assert!(table(&[foreign, own].concat()).offsets().unwrap().is_empty());
    }

    #[test]
    fn a_malformed_offset_is_an_error_and_can_be_removed() {
        let table = table(&[(JVM, Some("[1"), 1)]);
        assert!(matches!(table.offsets(), Err(Error::Fatal(_))));
        assert_eq!(table.tombstones(&partition(), 0).len(), 1);
    }
}
