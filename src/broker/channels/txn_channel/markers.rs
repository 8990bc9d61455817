//! Delivers a transaction's markers to the leaders of its partitions.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use ottla_cluster::{ChannelCalls, view::Published};
use ottla_coordinators::{
    group::{self, Groups},
    transaction::{Request, WriteMarkers},
};
use ottla_core::{
    base::{NodeId, PartitionIndex, TopicPartition},
    protocol::{ResponseError, batch::Marker},
};
use ottla_metadata::{MetadataImage, OFFSETS_TOPIC};
use ottla_quorum::Handle;
use ottla_replication::{AppendError, Partitions};
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::{
    CALL_TIMEOUT,
    wire::{self, Call},
};

const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(500);
/// The partitions in one call to a leader.
const MAX_CALL_PARTITIONS: usize = 1_000;
/// The interval between warnings about markers that are still unwritten.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A topic's name and a partition index.
type Target<'a> = (&'a str, i32);

/// Routes to the partition leaders, including this node's own.
pub struct Leaders {
    pub node: NodeId,
    pub published: Published,
    pub partitions: Arc<Partitions>,
    pub groups: Groups,
    pub quorum: Handle,
    pub peer_calls: Arc<ChannelCalls>,
}

impl Leaders {
    /// Retries until every partition has committed the marker or no longer [`takes_markers`]. There
    /// is no budget, because a decision must be carried out; unloading the shard cancels it.
    pub(super) async fn write_markers(self: Arc<Self>, markers: WriteMarkers) -> Request {
        let WriteMarkers { id, marker, partitions } = markers;
        let mut targets: Vec<Target<'_>> = Vec::new();
        for (topic, indexes) in &partitions {
            targets.extend(indexes.iter().map(|index| (&**topic, *index)));
        }
        let (mut backoff, mut warn_at) = (MIN_BACKOFF, Instant::now() + WARNING_INTERVAL);
        loop {
            let index = self.published.image().applied_index();
            let failed = self.attempt(&targets, marker).await;
            let Some(&((topic, partition), error)) = failed.first() else {
                return Request::MarkersWritten(id);
            };
            if Instant::now() >= warn_at {
                warn_at += WARNING_INTERVAL;
                warn!(
                    transactional_id = ?id, topic, partition, %error, partitions = failed.len(),
                    "cannot write a transaction's markers, which blocks read_committed consumers; \
                     check that the partition has a leader and enough in-sync replicas"
                );
            }
            targets = failed.into_iter().map(|(target, _)| target).collect();
            // Newer metadata may have a new leader.
            let _ = timeout(backoff, self.published.wait_for(index + 1)).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }

    /// Sends the marker once to each target, and returns those that need another attempt.
    async fn attempt<'a>(
        &self,
        targets: &[Target<'a>],
        marker: Marker,
    ) -> Vec<(Target<'a>, ResponseError)> {
        let mut image = self.published.image();
        let mut is_current = false;
        if targets.iter().any(|target| !takes_markers(&image, *target)) {
            // This node's metadata may be older than the topic's creation or promotion.
            is_current = self.catch_up().await;
            image = self.published.image();
        }
        let (mut by_leader, mut failed) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for &target in targets {
            match leader_of(&image, target) {
                _ if is_current && !takes_markers(&image, target) => {}
                Some(leader) => by_leader.entry(leader).or_default().push(target),
                None => failed.push((target, ResponseError::LeaderNotAvailable)),
            }
        }
        let mut calls = Vec::new();
        for (leader, targets) in by_leader {
            calls.push(async move {
                let mut results = Vec::with_capacity(targets.len());
                for chunk in targets.chunks(MAX_CALL_PARTITIONS) {
                    results.extend(self.send(leader, chunk, marker).await);
                }
                (targets, results)
            });
        }
        for (targets, results) in join_all(calls).await {
            for (target, result) in targets.into_iter().zip(results) {
                match result {
                    // A newer epoch in the partition means that this transaction has ended there.
                    Ok(()) | Err(ResponseError::InvalidProducerEpoch) => {}
                    Err(error) => failed.push((target, error)),
                }
            }
        }
        failed
    }

    /// Whether this node has now applied all metadata that was committed before the call.
    async fn catch_up(&self) -> bool {
        let caught_up = async {
            let index = self.quorum.read_index().await.ok()?;
            self.published.catch_up(&self.quorum, index).await;
            Some(())
        };
        matches!(timeout(CALL_TIMEOUT, caught_up).await, Ok(Some(())))
    }

    async fn send(
        &self,
        leader: NodeId,
        targets: &[Target<'_>],
        marker: Marker,
    ) -> Vec<Result<(), ResponseError>> {
        if leader == self.node {
            return self.write_here(targets, marker).await;
        }
        let (call, deadline) = (Call::write_marker(targets, marker), Instant::now() + CALL_TIMEOUT);
        let has_moved = |image: &MetadataImage| {
            targets.iter().all(|target| leader_of(image, *target) != Some(leader))
        };
        tokio::select! {
            biased;
            results = self.call(leader, call, deadline) => results,
            // A crashed leader would delay the retry until the deadline.
            () = self.published.wait_until(has_moved) => {
                vec![Err(ResponseError::NotLeaderOrFollower); targets.len()]
            }
        }
    }

    /// Sends `call` to another node, and returns one result for each of its partitions.
    pub(super) async fn call(
        &self,
        node: NodeId,
        call: Call,
        deadline: Instant,
    ) -> Vec<Result<(), ResponseError>> {
        let response = self.peer_calls.call(node, call.to_bytes(), deadline).await;
        let (results, count) = (response.and_then(wire::decode_results), call.partition_count());
        let results = results.filter(|results| results.len() == count);
        results.unwrap_or_else(|| vec![Err(ResponseError::NetworkException); count])
    }

    pub(super) async fn write_here(
        &self,
        targets: &[Target<'_>],
        marker: Marker,
    ) -> Vec<Result<(), ResponseError>> {
        let mut writes = Vec::with_capacity(targets.len());
        for &(topic, index) in targets {
            writes.push(self.write_marker(topic, index, marker));
        }
        join_all(writes).await
    }

    pub(super) async fn write_marker(
        &self,
        topic: &str,
        index: i32,
        marker: Marker,
    ) -> Result<(), ResponseError> {
        let image = self.published.image();
        let at = locate(&image, (topic, index)).ok_or(ResponseError::UnknownTopicOrPartition)?;
        if !takes_markers(&image, (topic, index)) {
            // Not a success, because this image may be older than a promotion.
            return Err(ResponseError::PolicyViolation);
        }
        if topic == OFFSETS_TOPIC {
            // The group shard must apply the marker in order with its own records.
            let request = group::Request::EndTransaction(marker);
            return match self.groups.call_partition(at.partition, request).await {
                Err(
                    ResponseError::NotCoordinator
                    | ResponseError::CoordinatorLoadInProgress
                    | ResponseError::CoordinatorNotAvailable,
                ) => Err(ResponseError::NotLeaderOrFollower),
                result => result.map(drop),
            };
        }
        let partition = self.partitions.lookup(at).ok_or(ResponseError::NotLeaderOrFollower)?;
        match timeout(CALL_TIMEOUT, partition.append_marker(marker)).await {
            Ok(Ok(result)) => result.map(drop).map_err(|error| marker_error(&error)),
            Ok(Err(_)) => Err(ResponseError::NotLeaderOrFollower),
            Err(_) => Err(ResponseError::RequestTimedOut),
        }
    }
}

const fn marker_error(error: &AppendError) -> ResponseError {
    match error {
        AppendError::NotEnoughReplicas => ResponseError::NotEnoughReplicas,
        AppendError::Log(ottla_log::AppendError::InvalidProducerEpoch { .. }) => {
            ResponseError::InvalidProducerEpoch
        }
        AppendError::Log(ottla_log::AppendError::TransactionCoordinatorFenced { .. }) => {
            ResponseError::TransactionCoordinatorFenced
        }
        AppendError::Log(_) => ResponseError::KafkaStorageError,
        _ => ResponseError::NotLeaderOrFollower,
    }
}

fn locate(image: &MetadataImage, (topic, index): Target<'_>) -> Option<TopicPartition> {
    let (topic, partition) = (image.topic_by_name(topic)?, PartitionIndex(index));
    topic.partition(partition).map(|_| TopicPartition { topic: topic.id, partition })
}

/// False if the partition was deleted, or if a failback has made it a read-only mirror. The source's
/// markers then end the transactions in its log.
fn takes_markers(image: &MetadataImage, target: Target<'_>) -> bool {
    locate(image, target).is_some_and(|at| image.read_only_mirror(at.topic, at.partition).is_none())
}

fn leader_of(image: &MetadataImage, (topic, index): Target<'_>) -> Option<NodeId> {
    image.topic_by_name(topic)?.partition(PartitionIndex(index))?.leader
}
