//! Creates the internal topics of a persistent query, and deletes them and its group.
//!
//! A running query creates nothing. So a server that has missed a `TERMINATE` fails instead of
//! processing its input again.

use std::{collections::BTreeMap, time::Duration};

use ottla_client::{Client, Committed, NewTopic, OffsetSpec, Partition, WireError};
use ottla_core::base::Backoff;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{
    Incarnation, OffsetReset, PersistentQuery, Start, StartOffsets,
    errors::During as _,
    layout::{self, InternalTopic, Names},
    metadata::{self, Right},
    protocol::TOMBSTONE_RETENTION_MS,
    query::TopicStart,
    restores,
};
use crate::model::{Error, Result, Source, SourceKind};

/// `max.message.bytes` of the internal topics, which limits one entry of a store.
pub(super) const INTERNAL_BATCH_BYTES: usize = 16 << 20;
/// How long the clean-up waits for the other servers to leave the group.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn start_of(source: &Source, reset: OffsetReset) -> OffsetSpec {
    match (source.kind, reset) {
        (SourceKind::Stream, OffsetReset::Latest) => OffsetSpec::Latest,
        _ => OffsetSpec::Earliest,
    }
}

/// Creates the internal topics and finds the start offsets. The group stays unchanged, because
/// another server may be preparing a query with the same ID.
pub(super) async fn prepare(
    query: &PersistentQuery,
    incarnation: Incarnation,
    names: &Names,
    owner: &Client,
    server: &Client,
    now_ms: i64,
) -> Result<(Start, StartOffsets)> {
    let mut start =
        Start { created_ms: now_ms, topics: BTreeMap::new(), incarnation: Some(incarnation) };
    let mut offsets = BTreeMap::new();
    let topics = layout::describe_sources(owner, &query.topology).await?;
    let wanted: Vec<_> = topics.iter().map(|topic| (&*topic.name, Some(Right::Read))).collect();
    let readable = metadata::describe(server, &wanted).await;
    readable.map_err(|error| error.context("the server cannot commit the query's offsets"))?;
    for (topic, (source, _)) in topics.iter().zip(layout::sources(&query.topology)?) {
        let spec = start_of(source, query.settings.offset_reset);
        let found = metadata::topic_offsets(owner, topic, spec).await?;
        offsets.extend(topic.all_partitions().zip(found.iter().copied()));
        start.topics.insert(
            source.topic.clone(),
            TopicStart { id: topic.id.to_string(), offsets: found, leader_epoch: None },
        );
    }
    let internal = names.internal_topics(&query.topology);
    // Every request completes before a failure is reported, so that the clean-up finds all topics.
    let creations = internal.iter().map(|topic| create(server, topic, query));
    futures::future::join_all(creations).await.into_iter().collect::<Result<()>>()?;
    let wanted: Vec<_> = internal.iter().map(|topic| (&*topic.name, None)).collect();
    for (topic, planned) in metadata::describe(server, &wanted).await?.iter().zip(&internal) {
        let leader_epoch = restores::first_epoch(server, topic).await?;
        let first = TopicStart { id: topic.id.to_string(), offsets: Vec::new(), leader_epoch };
        start.topics.insert(planned.name.clone(), first);
        if !planned.is_changelog {
            offsets.extend(topic.all_partitions().map(|partition| (partition, 0)));
        }
    }
    Ok((start, StartOffsets { group: names.group.clone(), offsets }))
}

/// Creates the changelogs of stages that a replacement makes stateful.
pub(super) async fn prepare_replacement(
    query: &PersistentQuery,
    names: &Names,
    server: &Client,
) -> Result<()> {
    for topic in names.internal_topics(&query.topology) {
        if topic.is_changelog {
            create(server, &topic, query).await?;
        }
    }
    Ok(())
}

async fn create(server: &Client, topic: &InternalTopic, query: &PersistentQuery) -> Result<()> {
    let mut configs = vec![
        ("segment.bytes", (50 << 20).to_string()),
        ("max.message.bytes", INTERNAL_BATCH_BYTES.to_string()),
    ];
    if topic.is_changelog {
        configs.push(("cleanup.policy", "compact".to_owned()));
        configs.push(("delete.retention.ms", TOMBSTONE_RETENTION_MS.to_string()));
    } else {
        configs.push(("cleanup.policy", "delete".to_owned()));
        configs.extend(["retention.ms", "retention.bytes"].map(|key| (key, "-1".to_owned())));
    }
    let configs = configs.into_iter().map(|(key, value)| (key.to_owned(), value));
    let topic = NewTopic {
        name: topic.name.clone(),
        partitions: Some(topic.partitions),
        replication_factor: query.settings.replication_factor,
        configs: configs.collect(),
    };
    create_topic(server, &topic).await
}

/// Creates a topic unless it exists.
pub(super) async fn create_topic(server: &Client, topic: &NewTopic) -> Result<()> {
    match server.create_topic(topic, false).await {
        Err(error) if error.wire() == Some(WireError::TopicAlreadyExists) => Ok(()),
        created => created.during("create an internal topic").map(drop),
    }
}

pub(super) async fn delete_topics(server: &Client, topics: &[String]) -> Result<()> {
    if topics.is_empty() {
        return Ok(());
    }
    for (_, deleted) in server.delete_topics(topics).await.during("delete internal topics")? {
        match deleted {
            Err(error) if error.wire() == Some(WireError::UnknownTopicOrPartition) => {}
            deleted => deleted.during("delete an internal topic")?,
        }
    }
    Ok(())
}

/// The offset at which a task continues.
pub(super) fn resume_offset(
    partition: &Partition,
    committed: Option<&Committed>,
    group: &str,
) -> Result<i64> {
    committed.map(|committed| committed.offset).ok_or_else(|| {
        Error::fatal(format_args!(
            "group {group} has no offset for partition {partition}, because it expired or was \
             deleted; set the group's offsets, or create the query again"
        ))
    })
}

/// Deletes a query's topics. With `deletes_group`, it first deletes the group once that is empty.
/// It drops `attempting` after its first attempt.
pub(super) async fn clean_up(
    server: &Client,
    names: &Names,
    deletes_group: bool,
    attempting: oneshot::Sender<()>,
) {
    let mut attempting = Some(attempting);
    let deadline = Instant::now() + CLEAN_UP_TIMEOUT;
    let mut backoff = Backoff::from_millis(100, 10_000);
    while let Err(error) = try_clean_up(server, names, deletes_group).await {
        drop(attempting.take());
        if Instant::now() >= deadline {
            tracing::warn!(%error, group = names.group, "cannot clean up a query until the next start");
            return;
        }
        sleep(backoff.next_pause()).await;
    }
}

async fn try_clean_up(server: &Client, names: &Names, deletes_group: bool) -> Result<()> {
    if deletes_group {
        for (_, deleted) in server.delete_groups(std::slice::from_ref(&names.group)).await {
            match deleted {
                Err(error) if error.wire() == Some(WireError::GroupIdNotFound) => {}
                deleted => deleted.during("delete the group")?,
            }
        }
    }
    server.refresh_all().await.during("list topics")?;
    let view = server.view();
    let topics = view.topics.keys().filter(|topic| names.owns(topic)).map(ToString::to_string);
    delete_topics(server, &topics.collect::<Vec<_>>()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_stored_with_or_without_an_incarnation() {
        let topics = r#""topics":{"t":{"id":"AAAAAAAAAAAAAAAAAAAAAQ","offsets":[5,7]}}"#;
        for rest in ["", r#","incarnation":{"sequence":3,"nonce":9,"reuses_id":true}"#] {
            let json = format!(r#"{{"created_ms":1,{topics}{rest}}}"#);
            let start: Start = serde_json::from_str(&json).unwrap();
            assert_eq!(serde_json::to_string(&start).unwrap(), json);
        }
    }

    #[test]
    fn a_task_without_an_offset_fails() {
        let resume = |committed| resume_offset(&Partition::new("t", 1), committed, "g");
        let progress = Committed::at(9);
        assert_eq!(resume(Some(&progress)), Ok(9));
        assert!(resume(None).unwrap_err().message.contains("no offset for partition t-1"));
    }
}
