//! ListOffsets and OffsetForLeaderEpoch.

use std::sync::Arc;

use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    list_offsets_request::ListOffsetsPartition,
    list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
    offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult},
};
use uuid::Uuid;

use super::{timestamps, topics::TopicRef};
use crate::{
    api::{
        Context,
        pipeline::{error::WireError, request::RequestContext},
    },
    base::{HashMap, LeaderEpoch, Offset, PartitionIndex},
    log::TimestampOffset,
    protocol::ResponseError,
    replication::{Isolation, Partition, Source},
};

/// The timestamps that stand for something else (KIP-79, KIP-734, KIP-405, KIP-1005, KIP-1023).
mod special {
    pub(in crate::api) const LATEST: i64 = -1;
    pub(in crate::api) const EARLIEST: i64 = -2;
    pub(in crate::api) const MAX_TIMESTAMP: i64 = -3;
    pub(in crate::api) const EARLIEST_LOCAL: i64 = -4;
    pub(in crate::api) const LATEST_TIERED: i64 = -5;
    pub(in crate::api) const EARLIEST_PENDING_UPLOAD: i64 = -6;
}

/// What was found: an offset, its timestamp, and the epoch it was written in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Found {
    offset: i64,
    timestamp_ms: i64,
    leader_epoch: LeaderEpoch,
}

const NOTHING: Found = Found { offset: -1, timestamp_ms: -1, leader_epoch: LeaderEpoch::NONE };

/// ListOffsets 1–11.
pub(in crate::api) async fn list_offsets(
    context: &RequestContext,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let version = context.version;
    let early = request.topics.iter().flat_map(|topic| {
        let id = context.topic_ref(false, Uuid::nil(), &topic.name).id;
        context.followed(id, topic.partitions.iter().map(|asked| asked.partition_index))
    });
    let early: Vec<_> = early.collect();
    context.catch_up_with_client(&early).await;
    let isolation = if request.isolation_level == 1 {
        Isolation::ReadCommitted
    } else {
        Isolation::ReadUncommitted
    };
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let reference = context.topic_ref(false, Uuid::nil(), &topic.name);
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        let mut times = HashMap::<i32, usize>::default();
        for asked in &topic.partitions {
            *times.entry(asked.partition_index).or_default() += 1;
        }
        for asked in &topic.partitions {
            let found = if times[&asked.partition_index] > 1 {
                Err(WireError::from(ResponseError::InvalidRequest))
            } else if asked.timestamp == special::EARLIEST_PENDING_UPLOAD && version < 11 {
                Err(ResponseError::UnsupportedVersion.into())
            } else {
                list_offset(context, &reference, asked, isolation).await
            };
            partitions.push(list_offsets_answer(asked.partition_index, found, version));
        }
        topics.push(
            ListOffsetsTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions),
        );
    }
    ListOffsetsResponse::default().with_topics(topics)
}

fn list_offsets_answer(
    index: i32,
    found: Result<Found, WireError>,
    version: i16,
) -> ListOffsetsPartitionResponse {
    let answer = ListOffsetsPartitionResponse::default().with_partition_index(index);
    match found {
        Ok(found) => {
            let answer = answer.with_offset(found.offset).with_timestamp(found.timestamp_ms);
            if version >= 4 { answer.with_leader_epoch(found.leader_epoch.0) } else { answer }
        }
        Err(error) => {
            // Clients of earlier versions know another code for "soon".
            let code = match error.code {
                ResponseError::OffsetNotAvailable if version < 5 => {
                    ResponseError::LeaderNotAvailable
                }
                code => code,
            };
            answer.with_error_code(code.code()).with_offset(-1).with_timestamp(-1)
        }
    }
}

async fn list_offset(
    context: &Context,
    topic: &TopicRef,
    asked: &ListOffsetsPartition,
    isolation: Isolation,
) -> Result<Found, WireError> {
    let partition = context.leader_partition(topic, PartitionIndex(asked.partition_index))?;
    let believed = LeaderEpoch(asked.current_leader_epoch);
    let epoch = partition.check_leader_epoch(believed, Source::Leader);
    let epoch = epoch.map_err(|error| WireError::from(&error))?;
    let end = || partition.visible_end(isolation).map_err(|error| WireError::from(&error));
    let log = partition.log();
    let at = |offset: Offset| Found { offset: offset.0, timestamp_ms: -1, leader_epoch: epoch };
    Ok(match asked.timestamp {
        special::LATEST => at(end()?),
        special::EARLIEST | special::EARLIEST_LOCAL => {
            let start = log.log_start_offset();
            Found { leader_epoch: epoch_at(&partition, start), ..at(start) }
        }
        special::LATEST_TIERED | special::EARLIEST_PENDING_UPLOAD => NOTHING,
        special::MAX_TIMESTAMP => {
            let end = end()?;
            search(&partition, move |partition| timestamps::newest(partition, end)).await?
        }
        timestamp_ms if timestamp_ms >= 0 => {
            let end = end()?;
            let first = move |it: &Partition| timestamps::first_at_or_after(it, timestamp_ms, end);
            search(&partition, first).await?
        }
        _ => return Err(ResponseError::UnsupportedVersion.into()),
    })
}

/// The epoch in which the record at `offset` was written.
fn epoch_at(partition: &Partition, offset: Offset) -> LeaderEpoch {
    let epochs = partition.log().leader_epochs();
    let last = epochs.iter().rfind(|start| start.start_offset <= offset);
    last.map_or(LeaderEpoch::NONE, |start| start.epoch)
}

/// Runs a timestamp lookup on the read threads of the partition's directory.
async fn search(
    partition: &Arc<Partition>,
    lookup: impl FnOnce(&Partition) -> Result<Option<TimestampOffset>, WireError> + Send + 'static,
) -> Result<Found, WireError> {
    let searched = Arc::clone(partition);
    let found = partition.io().read.run(move || lookup(&searched)).await;
    let found = found.map_err(|_| WireError::from(ResponseError::NotLeaderOrFollower))??;
    Ok(found.map_or(NOTHING, |TimestampOffset { timestamp_ms, offset, leader_epoch }| Found {
        offset: offset.0,
        timestamp_ms,
        leader_epoch,
    }))
}

/// OffsetForLeaderEpoch 2–4. The first thing that a consumer asks a new leader (KIP-320).
pub(in crate::api) async fn offset_for_leader_epoch(
    context: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let early = request.topics.iter().flat_map(|topic| {
        let id = context.topic_ref(false, Uuid::nil(), &topic.topic).id;
        context.followed(id, topic.partitions.iter().map(|asked| asked.partition))
    });
    let early: Vec<_> = early.collect();
    context.catch_up_with_client(&early).await;
    let topics = request.topics.iter().map(|topic| {
        let reference = context.topic_ref(false, Uuid::nil(), &topic.topic);
        let partitions = topic.partitions.iter().map(|asked| {
            let answer = EpochEndOffset::default().with_partition(asked.partition);
            let end = context
                .leader_partition(&reference, PartitionIndex(asked.partition))
                .and_then(|partition| {
                    let believed = LeaderEpoch(asked.current_leader_epoch);
                    partition
                        .check_leader_epoch(believed, Source::Leader)
                        .map_err(|error| WireError::from(&error))?;
                    Ok(partition.log().offset_for_leader_epoch(LeaderEpoch(asked.leader_epoch)))
                });
            match end {
                Ok(Some((epoch, end))) => answer.with_leader_epoch(epoch.0).with_end_offset(end.0),
                Ok(None) => answer.with_leader_epoch(-1).with_end_offset(-1),
                Err(error) => answer
                    .with_error_code(error.code.code())
                    .with_leader_epoch(-1)
                    .with_end_offset(-1),
            }
        });
        OffsetForLeaderTopicResult::default()
            .with_topic(topic.topic.clone())
            .with_partitions(partitions.collect())
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}
