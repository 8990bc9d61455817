//! Who leads, while that changes.
//!
//! Nodes hear of a new leader one after the other. A client that the former one has sent on may
//! reach the new one before that has heard, and one that is turned away there pauses, for a tenth
//! of a second by default. So a replica that is asked as a leader, and is none, first makes sure
//! that it has heard all that was decided: one round trip to the controller, which only those pay
//! who come too early or to the wrong node. And a replica changes its role a moment before clients
//! are served from the image that says why; whoever is turned away in between waits for that
//! image, so that it is not sent back here.
//!
//! A broker announces its controlled shutdown and keeps leading for a moment. During that time its
//! acknowledgements to non-idempotent producers name the successor, which holds their requests until
//! it leads. All other producers receive `NOT_LEADER_OR_FOLLOWER` with the new leader (KIP-951) after
//! leadership has moved, and retry there.

use std::{collections::BTreeSet, time::Duration};

use ottla_core::base::{LeaderEpoch, NodeId, PartitionIndex, ProducerId, TopicId, TopicPartition};
use ottla_metadata::{MetadataImage, Partition};
use tokio::time::timeout;

use super::topics::TopicRef;
use crate::{Context, pipeline::request::Caller};

/// How long news may take. Where they take longer, such as without a controller, the client asks
/// again anyway.
pub(crate) const NEWS_MAX: Duration = Duration::from_millis(250);
/// How long another node may go on leading after it has said that it stops.
const SUCCESSION_MAX: Duration = Duration::from_secs(1);

/// Whom the controller elects once `leader` is about to go.
fn successor_of(leader: NodeId, partition: &Partition, image: &MetadataImage) -> Option<NodeId> {
    let is_next = |node: &&NodeId| {
        let broker = image.broker(**node).filter(|broker| partition.is_active_on(broker));
        **node != leader && partition.isr.contains(node) && broker.is_some()
    };
    partition.replicas.iter().find(is_next).copied()
}

impl Context {
    /// Of these partitions of a topic, those with a replica here that does not lead, as far as this node
    /// has heard.
    pub(crate) fn followed(
        &self,
        topic: TopicId,
        indexes: impl Iterator<Item = i32>,
    ) -> impl Iterator<Item = TopicPartition> {
        let ids =
            indexes.map(move |index| TopicPartition { topic, partition: PartitionIndex(index) });
        ids.filter(|id| {
            self.partitions.lookup(*id).is_some_and(|one| one.state().leader_epoch().is_none())
        })
    }

    /// Whether this node has said that it stops.
    #[must_use]
    pub(crate) fn is_leaving(&self) -> bool {
        self.image().broker(self.node_id()).is_some_and(|own| own.in_controlled_shutdown)
    }

    /// Who is to lead a partition that this node leads, once it has said that it stops, if that is told
    /// to `producer`. The epoch is that of now, as clients would take none for older than a later one
    /// that never comes.
    pub(crate) fn successor(
        &self,
        topic: &TopicRef,
        index: PartitionIndex,
        producer: ProducerId,
    ) -> Option<(NodeId, LeaderEpoch)> {
        let (image, own) = (self.image(), self.node_id());
        if producer != ProducerId::NONE || !self.is_leaving() {
            return None;
        }
        let partition = image.topic(topic.id)?.partition(index)?;
        Some((successor_of(own, partition, &image)?, partition.leader_epoch))
    }

    /// Lets a client wait that may know of these partitions what this node has not heard yet.
    pub(crate) async fn catch_up_with_client(&self, early: &[TopicPartition]) {
        // A node that stops is asked too late.
        if !early.is_empty() && !self.is_leaving() {
            self.hear_of_leaderships(early).await;
        }
    }

    /// Waits until this node leads `partitions`; or else until it knows of all leaders that were elected
    /// before this call, and those that are about to stop have been succeeded.
    async fn hear_of_leaderships(&self, partitions: &[TopicPartition]) {
        let own = Some(self.node_id());
        let leads = |image: &MetadataImage| {
            partitions.iter().all(|id| image.partition(*id).is_some_and(|one| one.leader == own))
        };
        let is_settled = |image: &MetadataImage| {
            let leader = |id| image.partition(id).and_then(|partition| partition.leader);
            let mut leaders = partitions.iter().filter_map(|id| image.broker(leader(*id)?));
            leaders.all(|leader| !leader.in_controlled_shutdown)
        };
        let hear = async {
            self.hear_all().await;
            let _ = timeout(SUCCESSION_MAX, self.published.wait_until(is_settled)).await;
        };
        tokio::select! {
            biased;
            () = self.published.wait_until(leads) => {}
            () = hear => {}
        }
        for replica in partitions.iter().filter_map(|id| self.partitions.lookup(*id)) {
            if timeout(NEWS_MAX, replica.role_taken_up()).await.is_err() {
                return;
            }
        }
    }

    /// Of the `partitions` that this node leads in `believed`, those for which the quorum does not
    /// confirm that. Another node may have committed records that this one lacks.
    pub(crate) async fn unconfirmed_leaderships(
        &self,
        believed: &MetadataImage,
        mut partitions: Vec<TopicPartition>,
    ) -> BTreeSet<TopicPartition> {
        let own_epoch = |image: &MetadataImage, id: &TopicPartition| {
            let partition = image.partition(*id)?;
            (partition.leader == Some(self.node_id())).then_some(partition.leader_epoch)
        };
        partitions.retain(|id| own_epoch(believed, id).is_some());
        if !partitions.is_empty()
            && matches!(timeout(NEWS_MAX, self.quorum.read_index()).await, Ok(Ok(_)))
        {
            let current = self.quorum.image();
            partitions.retain(|id| own_epoch(&current, id) != own_epoch(believed, id));
        }
        partitions.into_iter().collect()
    }

    /// Waits until clients are served from all that was decided before this call.
    pub(crate) async fn hear_all(&self) {
        let hear = async {
            if self.quorum.read_index().await.is_ok() {
                self.published.wait_for(self.quorum.image().applied_index()).await;
            }
        };
        let _ = timeout(NEWS_MAX, hear).await;
    }

    /// Closes the connection after its due responses, if this node rejected one of `partitions` as a
    /// leader that is cut off. librdkafka and the Java client ask another broker only if they have no
    /// connection. Metadata must keep naming this node, or they would send no request to reject.
    pub(crate) fn dismiss_if_cut_off(
        &self,
        caller: &Caller,
        partitions: &[(TopicRef, PartitionIndex)],
    ) {
        let is_cut_off = |(topic, partition): &(TopicRef, PartitionIndex)| {
            let id = TopicPartition { topic: topic.id, partition: *partition };
            self.partitions.lookup(id).is_some_and(|replica| replica.is_cut_off())
        };
        if partitions.iter().any(is_cut_off) {
            caller.dismiss();
        }
    }

    /// Waits until clients are not told any more that this node leads partitions that it does not
    /// lead.
    pub(crate) async fn hear_of_resignations(&self, partitions: &[(TopicRef, PartitionIndex)]) {
        let own = Some(self.node_id());
        let elsewhere = self.published.wait_until(|image| {
            partitions.iter().all(|(topic, index)| {
                let partition = image.topic(topic.id).and_then(|topic| topic.partition(*index));
                partition.is_none_or(|partition| partition.leader != own)
            })
        });
        let _ = timeout(NEWS_MAX, elsewhere).await;
    }
}
