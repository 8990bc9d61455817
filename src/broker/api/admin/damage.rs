//! Authorizes, audits and serves the requests of [`ottla_cluster::damage`].
//!
//! A report needs Describe on the cluster, and names only topics that the caller may describe.
//! Accepting a loss needs Alter on the cluster, as an unclean leader election does.

use std::{ops::Range, time::Duration};

use ottla_cluster::{
    DamageSurvey, ReplicaCallError,
    damage::{PARTITIONS_MAX, Report, Request},
};
use ottla_core::{
    base::{NodeId, Offset, PartitionIndex, TopicPartition},
    protocol::ResponseError,
    security::{Operation, Resource},
};
use ottla_metadata::MetadataImage;
use tokio::time::Instant;

use super::command::{self, Change};
use crate::{
    each_once,
    pipeline::{error::WireError, request::RequestContext},
};

const REQUEST_MAX_BYTES: usize = 512 << 10;
const TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// Serves the tagged field of a DescribeQuorum request, and returns the result as JSON.
pub(crate) async fn execute(context: &RequestContext, field: &[u8]) -> Result<Vec<u8>, WireError> {
    match command::decode(context, field, REQUEST_MAX_BYTES)? {
        Request::Problems { topic, timeout_ms } => {
            command::encode(&problems(context, topic.as_deref(), deadline(timeout_ms)).await?)
        }
        Request::Describe { partitions, timeout_ms } if partitions.len() <= PARTITIONS_MAX => {
            command::encode(&describe(context, partitions, deadline(timeout_ms)).await?)
        }
        Request::Describe { .. } => Err(command::malformed()),
        Request::AcceptLoss { topic, partition, node, ranges, timeout_ms } => {
            let (node, deadline) = (NodeId(node), deadline(timeout_ms));
            command::encode(
                &accept_loss(context, &topic, partition, node, &ranges, deadline).await?,
            )
        }
    }
}

fn deadline(timeout_ms: u32) -> Instant {
    Instant::now() + Duration::from_millis(timeout_ms.into()).min(TIMEOUT_MAX)
}

fn find(image: &MetadataImage, topic: &str, partition: i32) -> Option<TopicPartition> {
    let (topic, partition) = (image.topic_by_name(topic)?, PartitionIndex(partition));
    topic.partition(partition).map(|_| TopicPartition { topic: topic.id, partition })
}

async fn problems(
    context: &RequestContext,
    topic: Option<&str>,
    deadline: Instant,
) -> Result<Report, WireError> {
    let image = context.image();
    let topic = match topic {
        Some(name) => {
            context.authorize(Operation::Describe, Resource::topic(name))?;
            Some(image.topic_by_name(name).ok_or(ResponseError::UnknownTopicOrPartition)?)
        }
        None => None,
    };
    let is_visible = |name: &str| context.may(Operation::Describe, Resource::topic(name));
    let survey = DamageSurvey::new(&context.cluster.replica_calls, &image, deadline);
    Ok(survey.problems(topic, is_visible).await)
}

async fn describe(
    context: &RequestContext,
    partitions: Vec<(String, i32)>,
    deadline: Instant,
) -> Result<Report, WireError> {
    let (image, mut ids) = (context.image(), Vec::new());
    for (topic, partition) in each_once(partitions, Clone::clone) {
        context.authorize(Operation::Describe, Resource::topic(&topic))?;
        ids.extend(find(&image, &topic, partition));
    }
    Ok(DamageSurvey::new(&context.cluster.replica_calls, &image, deadline).describe(&ids).await)
}

async fn accept_loss(
    context: &RequestContext,
    topic: &str,
    partition: i32,
    node: NodeId,
    ranges: &[Range<i64>],
    deadline: Instant,
) -> Result<Vec<Range<i64>>, WireError> {
    use ResponseError as E;
    let detail = format!("partition={partition}, node={node}, offsets={ranges:?}");
    let work = async {
        let id = find(&context.image(), topic, partition).ok_or(E::UnknownTopicOrPartition)?;
        let ranges = ranges.iter().map(|range| Offset(range.start)..Offset(range.end)).collect();
        match context.cluster.replica_calls.accept_loss(node, id, ranges, deadline).await {
            Ok(lost) => Ok(lost.into_iter().map(|range| range.start.0..range.end.0).collect()),
            Err(ReplicaCallError::NothingLost { .. }) => Ok(Vec::new()),
            Err(error @ ReplicaCallError::Unreachable { .. }) => {
                Err(WireError::new(E::RequestTimedOut, error.to_string()))
            }
            Err(error) => Err(WireError::new(E::InvalidRequest, error.to_string())),
        }
    };
    Change { action: "AcceptLoss", topic, detail }.run(context, work).await
}
