//! DeleteRecords 0–2 (KIP-107).
//!
//! The leader deletes the records in connection order. The response then waits, up to the request's
//! timeout, until every live replica has stored the new log start offset.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use kafka_protocol::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse,
    delete_records_request::DeleteRecordsPartition,
    delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult},
};
use ottla_core::{
    base::{Offset, PartitionIndex},
    protocol::ResponseError,
    security::Resource,
};
use ottla_replication::{Partition, io::DirectoryIo};
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::{mirrors, topics::TopicRef};
use crate::{
    Context,
    pipeline::{error::WireError, request::RequestContext},
};

/// A partition with an offset, or the error to return for it.
type Outcome<T> = Result<(Arc<Partition>, T), WireError>;
/// The result of a successful [`check`].
type Deletion = (Arc<Partition>, Option<Offset>);

/// Deletes the records on this node. The returned future completes with the response.
pub(crate) async fn start(
    context: &RequestContext,
    request: DeleteRecordsRequest,
) -> impl Future<Output = DeleteRecordsResponse> + Send + use<> {
    let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let deadline = Instant::now() + timeout;
    let followed = request.topics.iter().flat_map(|topic| {
        let id = context.topic_ref(false, Uuid::nil(), &topic.name).id;
        context.followed(id, topic.partitions.iter().map(|asked| asked.partition_index))
    });
    let followed: Vec<_> = followed.collect();
    context.catch_up_with_client(&followed).await;
    let mut deletions = Vec::new();
    for topic in &request.topics {
        let reference = context.topic_ref(false, Uuid::nil(), &topic.name);
        deletions.extend(topic.partitions.iter().map(|asked| check(context, &reference, asked)));
    }
    let mut deleted = delete_by_directory(deletions).await.into_iter();
    async move {
        let mut topics = Vec::with_capacity(request.topics.len());
        for topic in request.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for asked in &topic.partitions {
                let outcome = deleted.next();
                let outcome = outcome.unwrap_or(Err(ResponseError::NotLeaderOrFollower.into()));
                let result = await_replicas(outcome, deadline).await;
                partitions.push(result.with_partition_index(asked.partition_index));
            }
            let result = DeleteRecordsTopicResult::default().with_name(topic.name);
            topics.push(result.with_partitions(partitions));
        }
        DeleteRecordsResponse::default().with_topics(topics)
    }
}

/// The partition and the offset to delete up to; `None` stands for the high watermark.
fn check(
    context: &Context,
    topic: &TopicRef,
    asked: &DeleteRecordsPartition,
) -> Outcome<Option<Offset>> {
    let index = PartitionIndex(asked.partition_index);
    let partition = context.leader_partition(topic, index)?;
    mirrors::check_writable(&context.image(), topic.id, index, ResponseError::LeaderNotAvailable)?;
    if topic.is_reserved(context) {
        return Err(ResponseError::InvalidTopicException.into());
    }
    let policy = partition.state().config().cleanup_policy;
    // Differs from Kafka: a service's state topic keeps its records under any cleanup policy.
    let holds_state = context.image().belongs_to_service(Resource::topic(&topic.name));
    if holds_state || policy.compact && !policy.delete {
        return Err(ResponseError::PolicyViolation.into());
    }
    match asked.offset {
        -1 => Ok((partition, None)),
        0.. => Ok((partition, Some(Offset(asked.offset)))),
        _ => Err(ResponseError::OffsetOutOfRange.into()),
    }
}

/// Runs one [`delete`] job per log directory, and returns the outcomes in the order of `deletions`.
async fn delete_by_directory(deletions: Vec<Outcome<Option<Offset>>>) -> Vec<Outcome<Offset>> {
    let mut outcomes = Vec::with_capacity(deletions.len());
    let mut jobs: Vec<(Arc<DirectoryIo>, Vec<_>)> = Vec::new();
    for (position, deletion) in deletions.into_iter().enumerate() {
        let error = match deletion {
            Ok(deletion) => {
                let io = Arc::clone(deletion.0.io());
                match jobs.iter_mut().find(|(other, _)| Arc::ptr_eq(other, &io)) {
                    Some((_, job)) => job.push((position, deletion)),
                    None => jobs.push((io, vec![(position, deletion)])),
                }
                // This remains the outcome if the job does not run because the node is stopping.
                ResponseError::NotLeaderOrFollower.into()
            }
            Err(error) => error,
        };
        outcomes.push(Err(error));
    }
    let jobs = jobs.into_iter().map(|(io, job)| async move {
        let (positions, deletions): (Vec<usize>, Vec<Deletion>) = job.into_iter().unzip();
        let deleted = io.background.run(|| delete(deletions)).await;
        positions.into_iter().zip(deleted.unwrap_or_default())
    });
    for (position, outcome) in join_all(jobs).await.into_iter().flatten() {
        outcomes[position] = outcome;
    }
    outcomes
}

/// Deletes the records durably and returns the new log start offsets. Blocks.
fn delete(deletions: Vec<Deletion>) -> Vec<Outcome<Offset>> {
    let delete = |(partition, to): Deletion| -> Outcome<Offset> {
        let start = partition.delete_records(to).map_err(|error| WireError::from(&error))?;
        Ok((partition, start))
    };
    let mut outcomes: Vec<Outcome<Offset>> = deletions.into_iter().map(delete).collect();
    let partitions: Vec<_> = outcomes.iter().flatten().map(|(one, _)| Arc::clone(one)).collect();
    let deleted = outcomes.iter_mut().filter(|outcome| outcome.is_ok());
    for (outcome, stored) in deleted.zip(Partition::checkpoint_log_starts(&partitions)) {
        if let Err(error) = stored {
            *outcome = Err(WireError::from(&error));
        }
    }
    outcomes
}

async fn await_replicas(
    outcome: Outcome<Offset>,
    deadline: Instant,
) -> DeleteRecordsPartitionResult {
    let (error, low_watermark) = match outcome {
        Err(error) => (Some(error.code), None),
        Ok((partition, start)) => {
            match timeout_at(deadline, partition.low_watermark_reaches(start)).await {
                Ok(Ok(())) => (None, Some(start)),
                Ok(Err(_)) => (Some(ResponseError::NotLeaderOrFollower), None),
                Err(_) => (Some(ResponseError::RequestTimedOut), partition.low_watermark()),
            }
        }
    };
    DeleteRecordsPartitionResult::default()
        .with_error_code(error.map_or(0, |error| error.code()))
        .with_low_watermark(low_watermark.map_or(-1, |offset| offset.0))
}
