//! Creates and deletes what a persistent query has in the cluster: its offsets and internal topics.
//!
//! A running query creates nothing. So a server that has missed a `TERMINATE` fails instead of
//! processing its input again.

use std::{collections::BTreeMap, time::Duration};

use ottla_client::{Client, Committed, NewTopic, OffsetSpec, Partition, WireError};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{
    OffsetReset, PersistentQuery, Start,
    errors::During as _,
    layout::{self, InternalTopic, Names},
    metadata,
    protocol::TOMBSTONE_RETENTION_MS,
    query::TopicStart,
};
use crate::model::{Error, Result, Source, SourceKind};

/// `max.message.bytes` of the internal topics, which limits one entry of a store.
pub(super) const INTERNAL_BATCH_BYTES: usize = 16 << 20;
/// The metadata of an offset that no task has committed yet, followed by the time of creation.
const START_MARKER: &str = "ottla-sql-start-1:";
/// How long the clean-up waits for the other servers to leave the group.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn start_of(source: &Source, reset: OffsetReset) -> OffsetSpec {
    match (source.kind, reset) {
        (SourceKind::Stream, OffsetReset::Latest) => OffsetSpec::Latest,
        _ => OffsetSpec::Earliest,
    }
}

/// Another server may be executing the same statement, so this deletes nothing that it creates.
pub(super) async fn prepare(
    query: &PersistentQuery,
    names: &Names,
    owner: &Client,
    server: &Client,
    now_ms: i64,
) -> Result<Start> {
    let mut start = Start { created_ms: now_ms, topics: BTreeMap::new() };
    let mut offsets = BTreeMap::new();
    let marked =
        |offset| Committed { metadata: format!("{START_MARKER}{now_ms}"), ..Committed::at(offset) };
    let topics = layout::describe_sources(owner, &query.topology).await?;
    for (topic, (source, _)) in topics.iter().zip(layout::sources(&query.topology)?) {
        let spec = start_of(source, query.settings.offset_reset);
        let found = metadata::topic_offsets(owner, topic, spec).await?;
        offsets.extend(topic.all_partitions().zip(found.iter().copied().map(marked)));
        start
            .topics
            .insert(source.topic.clone(), TopicStart { id: topic.id.to_string(), offsets: found });
    }
    let internal = names.internal_topics(&query.topology);
    if !internal.is_empty() {
        // The markers keep the clean-up of an earlier query with this ID away from the new topics.
        commit_start(server, names, &offsets).await?;
    }
    let creations = internal.iter().map(|topic| create_empty(server, names, topic, query));
    futures::future::try_join_all(creations).await?;
    let wanted: Vec<_> = internal.iter().map(|topic| (&*topic.name, None)).collect();
    for (topic, planned) in metadata::describe(server, &wanted).await?.iter().zip(&internal) {
        if !planned.is_changelog {
            offsets.extend(topic.all_partitions().map(|partition| (partition, marked(0))));
        }
    }
    commit_start(server, names, &offsets).await.map(|()| start)
}

async fn commit_start(
    server: &Client,
    names: &Names,
    offsets: &BTreeMap<Partition, Committed>,
) -> Result<()> {
    match server.commit(&names.group, offsets).await {
        Err(error) if error.wire() == Some(WireError::UnknownMemberId) => Err(in_use(names)),
        committed => committed.during("store the query's start offsets"),
    }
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

fn in_use(names: &Names) -> Error {
    Error::retriable(format_args!(
        "group {} has members, because a query with the same ID is still running; try again",
        names.group
    ))
}

/// Creates a topic, or replaces the one that an earlier query with the same ID has left.
async fn create_empty(
    server: &Client,
    names: &Names,
    topic: &InternalTopic,
    query: &PersistentQuery,
) -> Result<()> {
    if create(server, topic, query).await? {
        return Ok(());
    }
    let found = metadata::describe_one(server, &topic.name, None).await?;
    let ends = metadata::offsets(
        server,
        found.all_partitions().collect::<Vec<_>>(),
        OffsetSpec::Latest,
        false,
    )
    .await?;
    if found.partitions == topic.partitions && ends.values().all(|end| *end == 0) {
        return Ok(());
    }
    match server.describe_group(&names.group).await {
        Err(error) if error.wire() == Some(WireError::GroupIdNotFound) => {}
        Ok(group) if !group.members.is_empty() => return Err(in_use(names)),
        described => drop(described.during("describe the query's group")?),
    }
    delete_topics(server, std::slice::from_ref(&topic.name)).await?;
    if create(server, topic, query).await? {
        return Ok(());
    }
    Err(Error::retriable(format_args!("topic {} is still being deleted; try again", topic.name)))
}

async fn create(server: &Client, topic: &InternalTopic, query: &PersistentQuery) -> Result<bool> {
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

/// Returns false if the topic already exists.
pub(super) async fn create_topic(server: &Client, topic: &NewTopic) -> Result<bool> {
    match server.create_topic(topic, false).await {
        Err(error) if error.wire() == Some(WireError::TopicAlreadyExists) => Ok(false),
        created => created.during("create an internal topic").map(|_| true),
    }
}

async fn delete_topics(server: &Client, topics: &[String]) -> Result<()> {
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
    start: &Start,
    group: &str,
) -> Result<i64> {
    let Some(committed) = committed else {
        return Err(Error::fatal(format_args!(
            "group {group} has no offset for partition {partition}, because it expired or was \
             deleted; set the group's offsets, or create the query again"
        )));
    };
    // If two servers prepared the query, the offsets in its command count.
    let offsets = start.topics.get(&*partition.topic).filter(|_| created_ms(committed).is_some());
    let fixed = offsets.and_then(|it| it.offsets.get(usize::try_from(partition.partition).ok()?));
    Ok(fixed.copied().unwrap_or(committed.offset))
}

fn created_ms(committed: &Committed) -> Option<i64> {
    committed.metadata.strip_prefix(START_MARKER)?.parse().ok()
}

/// Deletes a terminated query's group once it is empty, and then its topics. It leaves a query
/// alone that was created with the same ID after `created_before_ms`. It drops `attempting` after
/// its first attempt.
pub(super) async fn clean_up(
    server: &Client,
    names: &Names,
    created_before_ms: i64,
    attempting: oneshot::Sender<()>,
) {
    let mut attempting = Some(attempting);
    let deadline = Instant::now() + CLEAN_UP_TIMEOUT;
    let mut backoff = Duration::from_millis(100);
    while let Err(error) = try_clean_up(server, names, created_before_ms).await {
        drop(attempting.take());
        if Instant::now() >= deadline {
            tracing::warn!(%error, group = names.group, "cannot clean up a terminated query until the next start");
            return;
        }
        sleep(backoff).await;
        backoff = (backoff * 2).min(Duration::from_secs(10));
    }
}

/// Whether the group has a start offset that was stored after `time_ms`.
pub(super) async fn is_prepared_after(
    server: &Client,
    names: &Names,
    time_ms: i64,
) -> Result<bool> {
    let offsets = match server.committed(&names.group, None).await {
        Err(error) if error.wire() == Some(WireError::GroupIdNotFound) => BTreeMap::new(),
        offsets => offsets.during("fetch offsets")?,
    };
    Ok(offsets.values().filter_map(created_ms).any(|created_ms| created_ms > time_ms))
}

async fn try_clean_up(server: &Client, names: &Names, created_before_ms: i64) -> Result<()> {
    // A new query stores its markers before it creates topics, so this reads them in reverse order.
    server.refresh_all().await.during("list topics")?;
    let view = server.view();
    if is_prepared_after(server, names, created_before_ms).await? {
        return Ok(());
    }
    for (_, deleted) in server.delete_groups(std::slice::from_ref(&names.group)).await {
        match deleted {
            Err(error) if error.wire() == Some(WireError::GroupIdNotFound) => {}
            deleted => deleted.during("delete the group")?,
        }
    }
    let topics = view.topics.keys().filter(|topic| names.owns(topic)).map(ToString::to_string);
    delete_topics(server, &topics.collect::<Vec<_>>()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_resumes_at_the_commands_offset_until_it_has_committed() {
        let json =
            r#"{"created_ms":1,"topics":{"t":{"id":"AAAAAAAAAAAAAAAAAAAAAQ","offsets":[5,7]}}}"#;
        let start: Start = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&start).unwrap(), json);
        let marked = Committed { metadata: "ottla-sql-start-1:2".into(), ..Committed::at(8) };
        let resume =
            |topic, committed| resume_offset(&Partition::new(topic, 1), committed, &start, "g");
        let progress = Committed::at(9);
        assert_eq!(resume("t", Some(&marked)), Ok(7));
        assert_eq!(resume("repartition", Some(&marked)), Ok(8));
        assert_eq!(resume("t", Some(&progress)), Ok(9));
        assert!(resume("t", None).unwrap_err().message.contains("no offset for partition t-1"));
    }
}
