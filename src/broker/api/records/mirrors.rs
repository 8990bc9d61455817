//! What clients and the link service may do to the partitions of mirror topics.

use kafka_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse};
use ottla_core::{
    base::{PartitionIndex, TopicId},
    link::Phase,
    protocol::ResponseError,
};
use ottla_metadata::MetadataImage;

use crate::pipeline::{error::WireError, reject::Reject};

/// Rejects a client's write to a read-only mirror partition.
///
/// During a promotion the error has the code `retriable`, so a client that was started early keeps
/// its records. Otherwise it is POLICY_VIOLATION, which no client retries.
pub(crate) fn check_writable(
    image: &MetadataImage,
    topic: TopicId,
    partition: PartitionIndex,
    retriable: ResponseError,
) -> Result<(), WireError> {
    let Some((mirror, phase)) = image.read_only_mirror(topic, partition) else { return Ok(()) };
    let link = image.links().links.get(&mirror.link).map_or("NAME", |link| &link.spec.name);
    let topic = &mirror.name;
    Err(if phase == Phase::Copying {
        let message = format!(
            "topic {topic} is a read-only mirror of cluster link {link}; write to the source \
             cluster, or run `ottla link promote {link}`"
        );
        WireError::new(ResponseError::PolicyViolation, message)
    } else {
        WireError::new(retriable, format!("cluster link {link} is promoting topic {topic}; retry"))
    })
}

/// Removes the writable partitions from an OffsetCommit of the link service, and returns their
/// errors. A node with stale metadata therefore cannot overwrite the commits of local consumers.
pub(crate) fn keep_read_only(
    image: &MetadataImage,
    request: &mut OffsetCommitRequest,
    version: i16,
) -> OffsetCommitResponse {
    let mut rejected = OffsetCommitRequest::default();
    for topic in &mut request.topics {
        // The coordinator rejects a missing topic.
        let Some(id) = image.topic_by_name(&topic.name).map(|topic| topic.id) else { continue };
        let (kept, writable): (_, Vec<_>) =
            std::mem::take(&mut topic.partitions).into_iter().partition(|partition| {
                image.read_only_mirror(id, PartitionIndex(partition.partition_index)).is_some()
            });
        if !writable.is_empty() {
            rejected.topics.push(topic.clone().with_partitions(writable));
        }
        topic.partitions = kept;
    }
    request.topics.retain(|topic| !topic.partitions.is_empty());
    rejected.reject(version, &ResponseError::PolicyViolation.into())
}
