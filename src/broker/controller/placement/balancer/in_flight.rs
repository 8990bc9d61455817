//! The balancer's and the operators' reassignments in flight, and what each of them copies.
//!
//! The image is the truth. This only lists which partitions to read, so that a pass needs no scan.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::base::{NodeId, TopicPartition};
use ottla_metadata::{MetadataImage, Partition};

use super::{Urgency, scan::missing_replicas, topic_name, windows::Limits};
use crate::{
    View, balance::Rooms, brokers::may_lead, leadership::upkeep::partitions,
    placement::sizes::Sizes,
};

/// A reassignment that can make progress.
#[derive(Debug, Clone)]
pub(super) struct Transfer {
    pub(super) at: TopicPartition,
    /// The partition's leader.
    pub(super) sender: NodeId,
    /// The online replicas that are being added and are not in sync yet.
    pub(super) receivers: Vec<NodeId>,
    /// The size of a replica, if the leader has reported it.
    pub(super) bytes: Option<u64>,
    pub(super) urgency: Urgency,
    /// Whether an operator started it.
    pub(super) is_manual: bool,
    /// When a pass first saw it with these receivers.
    pub(super) since_ms: Option<u64>,
    /// Whether it has taken much longer than its size explains.
    pub(super) is_overdue: bool,
}

impl Transfer {
    /// A move that the balancer is about to start.
    pub(super) const fn new(
        at: TopicPartition,
        sender: NodeId,
        receivers: Vec<NodeId>,
        bytes: Option<u64>,
        urgency: Urgency,
    ) -> Self {
        let (is_manual, since_ms, is_overdue) = (false, None, false);
        Self { at, sender, receivers, bytes, urgency, is_manual, since_ms, is_overdue }
    }

    /// `None` if the reassignment only waits for a leader, or for an offline broker or directory.
    fn of(
        image: &MetadataImage,
        at: TopicPartition,
        partition: &Partition,
        sizes: &Sizes,
    ) -> Option<Self> {
        let receivers: Vec<_> =
            incomplete(partition).filter(|node| may_lead(image, partition, *node)).collect();
        let is_waiting = incomplete(partition).next().is_some()
            || !missing_replicas(image, partition).is_empty();
        if receivers.is_empty() && is_waiting {
            return None;
        }
        let target: Vec<_> = partition.target_replicas().collect();
        let urgency = Urgency::of(image, partition, &target);
        let transfer = Self::new(at, partition.leader?, receivers, sizes.bytes(at), urgency);
        Some(Self { is_manual: !partition.is_balancing, ..transfer })
    }
}

/// A reassignment as the last pass saw it.
#[derive(Debug, Default)]
struct Tracked {
    transfer: Option<Transfer>,
    /// The replicas that are being added and are not in sync yet, online or not.
    incomplete: Vec<NodeId>,
    /// The brokers from which an operator's reassignment removes the partition.
    manual_sources: Vec<NodeId>,
}

/// What [`InFlight::refresh`] found.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Whether a move of the balancer has ended, or can no longer make progress.
    pub(super) has_ended: bool,
    /// The brokers from which an operator has been moving replicas since the last refresh.
    pub(super) manual_sources: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
pub(super) struct InFlight(BTreeMap<TopicPartition, Tracked>);

impl InFlight {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn contains(&self, at: TopicPartition) -> bool {
        self.0.contains_key(&at)
    }

    pub(super) fn transfers(&self) -> Vec<Transfer> {
        self.0.values().filter_map(|tracked| tracked.transfer.clone()).collect()
    }

    /// The free space of the brokers that have reported it, less the replicas that they are copying.
    pub(super) fn rooms(&self, image: &MetadataImage, sizes: &Sizes) -> BTreeMap<NodeId, Rooms> {
        let reported = image.brokers().filter_map(|one| Some((one.id, sizes.rooms(one)?)));
        let mut rooms: BTreeMap<NodeId, Rooms> = reported.collect();
        for (at, tracked) in &self.0 {
            let Some(partition) = image.partition(*at) else { continue };
            for node in &tracked.incomplete {
                let place = partition.directory(*node).and_then(|id| sizes.place(*node, id));
                let bytes = sizes.bytes(*at).unwrap_or(0);
                rooms.entry(*node).and_modify(|rooms| rooms.grow(place, bytes));
            }
        }
        rooms
    }

    /// Makes the next refresh read the partition.
    pub(super) fn track(&mut self, at: TopicPartition) {
        self.0.entry(at).or_default();
    }

    /// Tracks a move that may end before the next refresh.
    pub(super) fn track_started(&mut self, transfer: Transfer) {
        let tracked = self.0.entry(transfer.at).or_default();
        tracked.incomplete.extend(&transfer.receivers);
        tracked.transfer = Some(transfer);
    }

    /// Tracks every reassignment, including those that an earlier controller started.
    pub(super) fn discover(&mut self, image: &MetadataImage) {
        for (at, _) in partitions(image).filter(|(_, partition)| partition.is_reassigning()) {
            self.track(at);
        }
    }

    /// Reads the tracked partitions, and charges each completed replica to its broker's free space.
    pub(super) fn refresh(&mut self, view: &View<'_>, sizes: &mut Sizes, now_ms: u64) -> Changes {
        let (image, limits) = (view.image, Limits::of(view));
        let mut changes = Changes::default();
        self.0.retain(|at, tracked| {
            let before = std::mem::take(tracked);
            changes.manual_sources.extend(before.manual_sources);
            let partition = image.partition(*at);
            if let Some(partition) = partition {
                for node in before.incomplete.iter().filter(|node| partition.isr.contains(node)) {
                    sizes.add_replica(*at, *node, partition.directory(*node));
                }
            }
            let running = partition.filter(|partition| partition.is_reassigning());
            if let Some(partition) = running {
                tracked.incomplete = incomplete(partition).collect();
                tracked.transfer = Transfer::of(image, *at, partition, sizes);
                if let Some(transfer) = &mut tracked.transfer {
                    age(image, transfer, before.transfer.as_ref(), limits, now_ms);
                    if transfer.is_manual {
                        tracked.manual_sources = partition.removing_replicas.to_vec();
                        changes.manual_sources.extend(&tracked.manual_sources);
                    }
                }
            }
            changes.has_ended |=
                tracked.transfer.is_none() && before.transfer.is_some_and(|one| !one.is_manual);
            running.is_some()
        });
        changes
    }
}

fn incomplete(partition: &Partition) -> impl Iterator<Item = NodeId> {
    partition.adding_replicas.iter().copied().filter(|node| !partition.isr.contains(node))
}

/// Carries over the transfer's start time, and marks it as overdue once it has taken too long.
fn age(
    image: &MetadataImage,
    transfer: &mut Transfer,
    before: Option<&Transfer>,
    limits: Limits,
    now_ms: u64,
) {
    let before =
        before.filter(|before| transfer.receivers.iter().all(|id| before.receivers.contains(id)));
    let since_ms = before.and_then(|before| before.since_ms).unwrap_or(now_ms);
    let (elapsed_ms, was_overdue) =
        (now_ms.saturating_sub(since_ms), before.is_some_and(|before| before.is_overdue));
    transfer.since_ms = Some(since_ms);
    transfer.is_overdue = was_overdue || elapsed_ms > limits.overdue_after_ms(transfer.bytes);
    if transfer.is_overdue && !was_overdue && !transfer.is_manual {
        tracing::warn!(
            topic = %topic_name(image, transfer.at), partition = %transfer.at.partition,
            leader = %transfer.sender, receivers = ?transfer.receivers, elapsed_ms,
            "a reassignment is slow or stuck; it continues, and the balancer starts others beside \
             it. Check it with `ottla topic reassign --verify`, and that \
             ottla.balancer.throttle.bytes.per.second exceeds the partition's write rate"
        );
    }
}
