//! Reads, alters and resets the offsets of a connector, for the REST API (KIP-875).

use std::{collections::BTreeMap, time::Duration};

use ottla_client::{Client, ClientError, Committed, Partition, WireError, group_offsets};
use ottla_connect_api::{
    Capture, ConnectorKind, Error, Prepared, RawConfig, Result, SourceConnector, SourceOffset,
    SourceOffsets, SourcePartition, StoredConfig,
};
use ottla_core::base::shell_word;
use ottla_service::topic_log::{self, client_error};
use serde_json::{Value as Json, json};
use tokio::time::timeout;

use super::{
    OffsetEntry, Runtime, admin_client, guarded, init_producer, keys,
    overrides::ConsumerSettings,
    sink::add_epochs,
    source::{offsets::OffsetStore, output::Writer},
};

/// How long a change of a sink's offsets waits for the partitions' leaders.
const EPOCH_TIMEOUT: Duration = Duration::from_secs(5);

type SourceChanges = BTreeMap<SourcePartition, Option<SourceOffset>>;
type SinkChanges = BTreeMap<Partition, Option<i64>>;

impl Runtime {
    /// The committed offsets of a source or a sink.
    pub(crate) async fn offsets(
        &self,
        connector: &str,
        stored: &StoredConfig,
    ) -> Result<Vec<OffsetEntry>> {
        let prepared = self.prepare(connector, stored).await?;
        guarded(&prepared, async {
            let client = admin_client(&prepared, connector).await?;
            if let ConnectorKind::Source(_) = self.kind(&prepared.config)? {
                let mut store = OffsetStore::new(self, connector, &prepared.config, &client);
                let entries = store.load().await?.into_iter().map(|(partition, offset)| {
                    OffsetEntry { partition: partition.to_json(), offset: Some(offset) }
                });
                return Ok(entries.collect());
            }
            let group = group(connector, &prepared)?;
            let committed = client.committed(&group, None).await;
            let committed = committed.map_err(|error| group_error(&group, &error))?;
            let entries = committed.into_iter().map(|(it, committed)| OffsetEntry {
                partition: json!({"kafka_topic": *it.topic, "kafka_partition": it.partition}),
                offset: Some(
                    [("kafka_offset".into(), committed.offset.into())].into_iter().collect(),
                ),
            });
            Ok(entries.collect())
        })
        .await
    }

    /// Changes the offsets of a stopped connector, whose tasks the caller has fenced.
    /// [`Error::Data`] means that the request is invalid.
    pub(crate) async fn alter_offsets(
        &self,
        connector: &str,
        stored: &StoredConfig,
        entries: &[OffsetEntry],
    ) -> Result<()> {
        let prepared = self.prepare(connector, stored).await?;
        guarded(&prepared, async {
            match self.kind(&prepared.config)? {
                ConnectorKind::Source(source) => {
                    let changes = entries.iter().map(|entry| source_change(&**source, entry));
                    let changes = changes.collect::<Result<_>>()?;
                    self.alter_source(connector, &prepared, Some(changes)).await
                }
                ConnectorKind::Sink(_) => {
                    let changes: SinkChanges =
                        entries.iter().map(sink_change).collect::<Result<_>>()?;
                    let client = admin_client(&prepared, connector).await?;
                    alter_sink(&client, &group(connector, &prepared)?, changes.clone()).await?;
                    self.notify_sink(connector, &prepared, &client, Some(changes)).await
                }
            }
        })
        .await
    }

    /// Removes all offsets of a stopped connector, whose tasks the caller has fenced.
    pub(crate) async fn reset_offsets(&self, connector: &str, stored: &StoredConfig) -> Result<()> {
        let prepared = self.prepare(connector, stored).await?;
        guarded(&prepared, async {
            if let ConnectorKind::Source(_) = self.kind(&prepared.config)? {
                return self.alter_source(connector, &prepared, None).await;
            }
            let client = admin_client(&prepared, connector).await?;
            remove_offsets(&client, &group(connector, &prepared)?, None).await?;
            self.notify_sink(connector, &prepared, &client, None).await
        })
        .await
    }

    /// The problem that a change of the connector's offsets leaves. Only an exact copy has one,
    /// because the snapshot after a reset makes that copy look complete.
    pub(crate) async fn problem_of_changed_offsets(
        &self,
        connector: &str,
        stored: &StoredConfig,
    ) -> Result<Option<String>> {
        let prepared = self.prepare(connector, stored).await?;
        guarded(&prepared, async {
            let capture = self.kind(&prepared.config)?.exact_capture(&prepared.config);
            Ok(capture.map(|_| {
                format!(
                    "the offsets were reset or altered, so the topics may lack changes, and copies of \
                     the tables may keep the rows that were deleted meanwhile. Resume the connector, \
                     and replace the copy of each table with 'ottla connect resync {} TABLE'",
                    shell_word(connector)
                )
            }))
        })
        .await
    }

    /// Passes a change of the group's offsets to a sink, which may track its own.
    async fn notify_sink(
        &self,
        connector: &str,
        prepared: &Prepared,
        client: &Client,
        changes: Option<SinkChanges>,
    ) -> Result<()> {
        match self.parse(connector, prepared.config.clone())? {
            (ConnectorKind::Sink(sink), config) => {
                let own = group(connector, prepared)?;
                // The offsets of such a group would override the change.
                for group in sink.inherited_groups(config.raw()).iter().filter(|it| **it != own) {
                    remove_offsets(client, group, changes.as_ref()).await?;
                }
                let topics =
                    client.view().topics.values().map(|it| (it.name.to_string(), it.id)).collect();
                sink.alter_offsets(topics, connector, &config, &self.0.environment, changes).await
            }
            (ConnectorKind::Source(_), _) => Ok(()),
        }
    }

    /// Without `changes`, it removes every offset.
    async fn alter_source(
        &self,
        connector: &str,
        prepared: &Prepared,
        changes: Option<SourceChanges>,
    ) -> Result<()> {
        let client = admin_client(prepared, connector).await?;
        let mut store = OffsetStore::new(self, connector, &prepared.config, &client);
        store.create_topics().await?;
        let mut transaction = None;
        if self.0.settings.exactly_once {
            let id = format!("{}-{connector}", self.0.settings.group_id);
            // Differs from Kafka: without the suffix, the ID of a connector `a-0` would be that of
            // task 0 of a connector `a`.
            transaction =
                Some(Writer::transactional(init_producer(client, id + "-offsets").await?));
        }
        store.read().await?;
        let changes =
            changes.unwrap_or_else(|| store.partitions().map(|it| (it.clone(), None)).collect());
        if let Some(capture) = self.kind(&prepared.config)?.exact_capture(&prepared.config) {
            // A reset is also the remedy for a malformed offset.
            let offsets = store.offsets().unwrap_or_default();
            check_holds(capture, connector, &prepared.config, &offsets, &changes)?;
        }
        store.alter(&changes, transaction.as_mut()).await
    }
}

/// Rejects a change after which an exact capture would write into the copy of a held table.
fn check_holds(
    capture: &dyn Capture,
    connector: &str,
    config: &RawConfig,
    offsets: &SourceOffsets,
    changes: &SourceChanges,
) -> Result<()> {
    let changed =
        changes.iter().filter_map(|(partition, next)| Some((offsets.get(partition)?, next)));
    let held =
        changed.flat_map(|(offset, next)| capture.forgotten_holds(config, offset, next.as_ref()));
    let held = Vec::from_iter(held.map(|table| shell_word(&table)));
    if held.is_empty() {
        return Ok(());
    }
    Err(Error::data(format!(
        "the connector holds {} table(s) whose copies may be the last good ones, and with these offsets \
         it would overwrite them. Save what you need from the copies, release the tables, and repeat \
         the request. For a table that is no longer captured, set ottla.resync.SCHEMA.TABLE to a new \
         number. For the others, run: ottla connect resync {} {}",
        held.len(),
        shell_word(connector),
        held.join(" ")
    )))
}

fn group(connector: &str, prepared: &Prepared) -> Result<String> {
    Ok(ConsumerSettings::new(connector, &prepared.config)?.group.group)
}

fn source_change(
    source: &dyn SourceConnector,
    entry: &OffsetEntry,
) -> Result<(SourcePartition, Option<SourceOffset>)> {
    let OffsetEntry { partition, offset } = entry;
    let mut values = partition.as_object().into_iter().chain(offset).flat_map(|it| it.values());
    if !(partition.is_object() || partition.is_null())
        || values.any(|value| value.is_object() || value.is_array())
    {
        return Err(Error::data(
            "a partition and an offset are JSON objects with primitive values",
        ));
    }
    let partition = SourcePartition::new(partition);
    source.check_offset(&partition, offset.as_ref()).map_err(Error::data)?;
    Ok((partition, offset.clone()))
}

fn sink_change(entry: &OffsetEntry) -> Result<(Partition, Option<i64>)> {
    // Kafka also accepts numbers in strings.
    let number = |value: Option<&Json>| {
        let value = value?;
        value.as_i64().or_else(|| value.as_str()?.parse().ok()).filter(|number| *number >= 0)
    };
    let topic = entry.partition.get("kafka_topic").and_then(Json::as_str);
    let topic = topic.filter(|topic| keys::topic(topic).is_ok());
    let index = number(entry.partition.get("kafka_partition")).and_then(|it| it.try_into().ok());
    let (topic, index) = topic.zip(index).ok_or_else(|| {
        Error::data(
            "The partition for a sink connector offset must contain the keys 'kafka_topic' and \
             'kafka_partition', with a topic name and a non-negative integer",
        )
    })?;
    let offset = entry.offset.as_ref().map(|offset| {
        number(offset.get("kafka_offset")).ok_or_else(|| {
            Error::data(
                "The offset for a sink connector should either be null or contain the key \
                 'kafka_offset', with a non-negative integer",
            )
        })
    });
    Ok((Partition::new(topic, index), offset.transpose()?))
}

async fn alter_sink(client: &Client, group: &str, changes: SinkChanges) -> Result<()> {
    let (mut commits, mut removals) = (BTreeMap::new(), Vec::new());
    for (partition, offset) in changes {
        // The client would otherwise retry the unknown partition until its deadline.
        let Partition { topic, partition: index } = &partition;
        let is_known =
            || client.view().topic(topic).is_some_and(|it| it.partition(*index).is_some());
        if !(is_known() || topic_log::exists(client, topic).await? && is_known()) {
            return Err(Error::data(format!("partition {partition} does not exist")));
        }
        match offset {
            Some(offset) => drop(commits.insert(partition, Committed::at(offset))),
            None => removals.push(partition),
        }
    }
    // If this fails, the next task adds the epochs.
    let mut dated = commits.clone();
    drop(timeout(EPOCH_TIMEOUT, add_epochs(client, &mut dated)).await);
    let mut result = client.commit(group, &dated).await;
    if result.as_ref().is_err_and(|it| it.wire() == Some(WireError::OffsetMetadataTooLarge)) {
        result = client.commit(group, &commits).await;
    }
    result.map_err(|error| group_error(group, &error))?;
    if removals.is_empty() {
        return Ok(());
    }
    unless_missing(group, group_offsets::delete_offsets(client, group, &removals).await)
}

/// Removes the offsets of the partitions in `changes`, or else the whole group.
async fn remove_offsets(client: &Client, group: &str, changes: Option<&SinkChanges>) -> Result<()> {
    if let Some(changes) = changes {
        return alter_sink(client, group, changes.keys().map(|it| (it.clone(), None)).collect())
            .await;
    }
    let deleted = client.delete_groups(&[group.to_owned()]).await;
    deleted.into_iter().try_for_each(|(group, result)| unless_missing(&group, result))
}

fn unless_missing(group: &str, result: Result<(), ClientError>) -> Result<()> {
    match result {
        Err(error) if error.wire() != Some(WireError::GroupIdNotFound) => {
            Err(group_error(group, &error))
        }
        _ => Ok(()),
    }
}

fn group_error(group: &str, error: &ClientError) -> Error {
    match error.wire() {
        Some(
            WireError::UnknownMemberId
            | WireError::IllegalGeneration
            | WireError::RebalanceInProgress
            | WireError::NonEmptyGroup
            | WireError::GroupSubscribedToTopic,
        ) => Error::retriable(format!(
            "group '{group}' still has members; repeat the request when the connector's tasks have \
             stopped"
        )),
        _ => client_error(error).context(format!("cannot access the offsets of group '{group}'")),
    }
}
