//! Reads the start and end offsets of mirrored partitions at the source.

use std::{collections::BTreeMap, sync::Arc};

use ottla_client::{Client, ClientError, ClusterView, OffsetSpec, Partition, WireError};
use ottla_core::{
    base::TopicId,
    link::{
        MirrorTopic,
        admin::{AdminError, ErrorKind, Problem},
    },
};
use tokio::time::{Instant, timeout_at};

use super::{Admin, source_failed, topic_problem};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct End {
    pub(super) log_start_offset: i64,
    pub(super) high_watermark: i64,
    pub(super) has_open_transaction: bool,
}

/// One reading of the source.
#[derive(Debug, Clone, Default)]
pub(super) struct SourceEnds {
    /// By local topic ID and partition index. Includes partitions that the mirror lacks.
    pub(super) ends: BTreeMap<(TopicId, i32), End>,
    /// One for each topic that has no entry in `ends`.
    pub(super) problems: Vec<Problem>,
    pub(super) read_ms: i64,
}

impl Admin {
    pub(super) async fn source_ends(
        &self,
        source: &Client,
        topics: &[Arc<MirrorTopic>],
        deadline: Instant,
    ) -> Result<SourceEnds, AdminError> {
        let read = timeout_at(deadline, read(source, topics, self.now_ms())).await;
        let result = read.unwrap_or_else(|_| {
            let message = "the source did not report its end offsets in time; check that all its \
                           brokers are reachable";
            Err(AdminError::new(ErrorKind::Source, message))
        });
        // The next reading then tries another broker first.
        result.inspect_err(|_| source.invalidate())
    }
}

async fn read(
    source: &Client,
    topics: &[Arc<MirrorTopic>],
    read_ms: i64,
) -> Result<SourceEnds, AdminError> {
    let names: Vec<_> = topics.iter().map(|topic| &*topic.source_name).collect();
    source.refresh(&names, false).await.map_err(source_failed)?;
    let view = source.view();
    let mut reading = SourceEnds { read_ms, ..SourceEnds::default() };
    let (mut keys, mut specs) = (Vec::new(), Vec::new());
    for topic in topics {
        match partition_count(topic, &view) {
            Ok(count) => {
                let name = &topic.source_name;
                keys.extend((0..count).map(|index| (topic.id, index)));
                specs
                    .extend((0..count).map(|index| {
                        (Partition::new(Arc::clone(name), index), OffsetSpec::Latest)
                    }));
            }
            Err(message) => reading.problems.push(topic_problem(&topic.name, message)),
        }
    }
    let earliest: Vec<_> = specs.iter().map(|(it, _)| (it.clone(), OffsetSpec::Earliest)).collect();
    let starts = source.list_offsets(&earliest).await.map_err(source_failed)?;
    // In this order, equal offsets prove that no transaction was open below the high watermark.
    let stable = source.list_stable_offsets(&specs).await.map_err(source_failed)?;
    let latest = source.list_offsets(&specs).await.map_err(source_failed)?;
    for (key, (partition, _)) in keys.into_iter().zip(&specs) {
        let offsets =
            [&starts, &stable, &latest].map(|offsets| offsets.get(partition).copied().flatten());
        let [Some(log_start_offset), Some(stable), Some(high_watermark)] = offsets else {
            let api = kafka_protocol::messages::ApiKey::ListOffsets;
            return Err(source_failed(ClientError::Missing {
                api: api.into(),
                subject: partition.to_string().into(),
            }));
        };
        let has_open_transaction = stable < high_watermark;
        reading.ends.insert(key, End { log_start_offset, high_watermark, has_open_transaction });
    }
    Ok(reading)
}

/// The source topic's partition count, or why its offsets cannot be compared with the mirror's.
fn partition_count(mirror: &MirrorTopic, view: &ClusterView) -> Result<i32, &'static str> {
    if view.cluster_id.as_deref() != Some(&*mirror.source_cluster_id) {
        return Err("the source's address now belongs to another cluster; correct it with `ottla \
                    link alter`, or fail over");
    }
    let Some(topic) = view.topic(&mirror.source_name) else {
        return Err(match view.errors.get(&mirror.source_name) {
            Some(WireError::TopicAuthorizationFailed) => {
                "the link's principal may not describe the source topic; add the ACL at the source"
            }
            Some(WireError::UnknownTopicOrPartition) | None => {
                "the source topic was deleted; delete the mirror topic, or fail it over"
            }
            Some(_) => "the source topic is unavailable; check the source's brokers",
        });
    };
    let has_ids = topic.id != TopicId::NONE && mirror.source_id != TopicId::NONE;
    if (has_ids && topic.id != mirror.source_id) || topic.partitions.len() < mirror.partitions.len()
    {
        return Err("the source topic was re-created; delete the mirror topic, or fail it over");
    }
    if topic.partitions.iter().any(|partition| partition.leader < 0) {
        return Err("a source partition has no leader; check the source's brokers");
    }
    Ok(i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX))
}
