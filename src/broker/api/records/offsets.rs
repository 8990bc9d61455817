//! ListOffsets and OffsetForLeaderEpoch.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    list_offsets_request::ListOffsetsPartition,
    list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
    offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult},
};
use ottla_core::{
    base::{HashMap, LeaderEpoch, Offset, PartitionIndex},
    protocol::ResponseError,
};
use ottla_log::TimestampOffset;
use ottla_replication::{Isolation, Partition, Source};
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::{timestamps, topics::TopicRef};
use crate::{
    Context,
    pipeline::{error::WireError, request::RequestContext},
};

/// The timestamps that stand for something else (KIP-79, KIP-734, KIP-405, KIP-1005, KIP-1023).
mod special {
    pub(crate) const LATEST: i64 = -1;
    pub(crate) const EARLIEST: i64 = -2;
    pub(crate) const MAX_TIMESTAMP: i64 = -3;
    pub(crate) const EARLIEST_LOCAL: i64 = -4;
    pub(crate) const LATEST_TIERED: i64 = -5;
    pub(crate) const EARLIEST_PENDING_UPLOAD: i64 = -6;
}

/// What was found: an offset, its timestamp, and the epoch it was written in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Found {
    offset: i64,
    timestamp_ms: i64,
    leader_epoch: LeaderEpoch,
}

const NOTHING: Found = Found { offset: -1, timestamp_ms: -1, leader_epoch: LeaderEpoch::NONE };

/// How many remote lookups of one request run concurrently.
const REMOTE_LOOKUPS_MAX: usize = 32;

enum Lookup {
    Done(Found),
    /// It may need the object store, and has this default timeout.
    Remote(BoxFuture<'static, Result<Found, WireError>>, Duration),
}

/// ListOffsets 1–11. Local lookups happen in the order of the connection. The returned future does
/// the remote ones, so later requests do not wait for them.
pub(crate) async fn list_offsets(
    context: &RequestContext,
    request: ListOffsetsRequest,
) -> impl Future<Output = ListOffsetsResponse> + Send + use<> {
    let (version, started) = (context.version, Instant::now());
    let own_timeout = u64::try_from(request.timeout_ms).ok().filter(|ms| *ms > 0);
    let mut remote = Vec::new();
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
            let lookup = if times[&asked.partition_index] > 1 {
                Err(WireError::from(ResponseError::InvalidRequest))
            } else if asked.timestamp == special::EARLIEST_PENDING_UPLOAD && version < 11 {
                Err(ResponseError::UnsupportedVersion.into())
            } else {
                list_offset(context, &reference, asked, isolation).await
            };
            let found = lookup.map(|lookup| match lookup {
                Lookup::Done(found) => found,
                Lookup::Remote(lookup, timeout) => {
                    let deadline = started + own_timeout.map_or(timeout, Duration::from_millis);
                    let at = (topics.len(), partitions.len());
                    remote.push(async move { (at, timeout_at(deadline, lookup).await) }.boxed());
                    NOTHING
                }
            });
            partitions.push(list_offsets_answer(asked.partition_index, found, version));
        }
        topics.push(
            ListOffsetsTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions),
        );
    }
    let mut response = ListOffsetsResponse::default().with_topics(topics);
    let mut remote = stream::iter(remote).buffer_unordered(REMOTE_LOOKUPS_MAX).boxed();
    async move {
        while let Some(((topic, partition), found)) = remote.next().await {
            let found = found.unwrap_or_else(|_| Err(ResponseError::RequestTimedOut.into()));
            let answer = &mut response.topics[topic].partitions[partition];
            *answer = list_offsets_answer(answer.partition_index, found, version);
        }
        response
    }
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
) -> Result<Lookup, WireError> {
    let partition = context.leader_partition(topic, PartitionIndex(asked.partition_index))?;
    let believed = LeaderEpoch(asked.current_leader_epoch);
    let epoch = partition.state().check_leader_epoch(believed, Source::Leader);
    let epoch = epoch.map_err(|error| WireError::from(&error))?;
    let end = || partition.visible_end(isolation).map_err(|error| WireError::from(&error));
    let log = partition.log();
    let (timestamp_ms, searched) = (asked.timestamp, Arc::clone(&partition));
    let (lookup, is_remote) = match timestamp_ms {
        special::LATEST => {
            let found = Found { offset: end()?.0, timestamp_ms: -1, leader_epoch: epoch };
            return Ok(Lookup::Done(found));
        }
        special::EARLIEST => return Ok(Lookup::Done(at(&partition, log.log_start_offset()))),
        special::EARLIEST_LOCAL => {
            return Ok(Lookup::Done(at(&partition, log.local_start_offset())));
        }
        special::LATEST_TIERED | special::EARLIEST_PENDING_UPLOAD => {
            let image = context.image();
            if !image.is_tiered(partition.topic()) {
                return Ok(Lookup::Done(NOTHING));
            }
            let incarnation = image.remote_incarnation(topic.id);
            (upload_position(searched, incarnation, timestamp_ms, isolation).boxed(), true)
        }
        special::MAX_TIMESTAMP | 0.. => {
            (search(searched, timestamp_ms, end()?).boxed(), log.evicted().offsets().is_some())
        }
        _ => return Err(ResponseError::UnsupportedVersion.into()),
    };
    Ok(match partition.storage().tier_reader().filter(|_| is_remote) {
        Some(reader) => {
            let timeout_ms = reader.config().list_offsets_timeout_ms.min(i32::MAX.into());
            Lookup::Remote(lookup, Duration::from_millis(timeout_ms.unsigned_abs()))
        }
        None => Lookup::Done(lookup.await?),
    })
}

/// An offset with the epoch in which its record was written.
fn at(partition: &Partition, offset: Offset) -> Found {
    let epochs = partition.log().epochs().all();
    let last = epochs.iter().rfind(|start| start.start_offset <= offset);
    let leader_epoch = last.map_or(LeaderEpoch::NONE, |start| start.epoch);
    Found { offset: offset.0, timestamp_ms: -1, leader_epoch }
}

/// The last uploaded offset of a tiered partition, or the first one that is pending.
async fn upload_position(
    partition: Arc<Partition>,
    incarnation: u64,
    timestamp_ms: i64,
    isolation: Isolation,
) -> Result<Found, WireError> {
    let end = partition
        .storage()
        .uploaded_end(incarnation)
        .await
        .map_err(|error| WireError::from(&error))?;
    if timestamp_ms == special::LATEST_TIERED {
        return Ok(end.map_or(NOTHING, |end| at(&partition, end.plus(-1))));
    }
    let log = partition.log();
    let pending = match end {
        Some(end) => Some(end.max(log.log_start_offset())),
        None => log.evicted().offsets().is_none().then(|| log.log_start_offset()),
    };
    // As in Kafka, the result is a record that the client can read, and never the log's end.
    let visible = partition.visible_end(isolation).map_err(|error| WireError::from(&error))?;
    Ok(pending.filter(|offset| *offset < visible).map_or(NOTHING, |offset| at(&partition, offset)))
}

/// Looks a record before `end` up by its timestamp, or the one with the largest.
async fn search(
    partition: Arc<Partition>,
    timestamp_ms: i64,
    end: Offset,
) -> Result<Found, WireError> {
    let found = match timestamp_ms {
        special::MAX_TIMESTAMP => timestamps::newest(&partition, end).await?,
        _ => timestamps::first_at_or_after(&partition, timestamp_ms, end).await?,
    };
    Ok(found.map_or(NOTHING, |TimestampOffset { timestamp_ms, offset, leader_epoch }| Found {
        offset: offset.0,
        timestamp_ms,
        leader_epoch,
    }))
}

/// OffsetForLeaderEpoch 2–4. The first thing that a consumer asks a new leader (KIP-320).
pub(crate) async fn offset_for_leader_epoch(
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
                        .state()
                        .check_leader_epoch(believed, Source::Leader)
                        .map_err(|error| WireError::from(&error))?;
                    Ok(partition.log().epochs().end_offset(LeaderEpoch(asked.leader_epoch)))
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
