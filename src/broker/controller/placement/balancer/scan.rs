//! Describes the cluster to the planner, and turns its plan into a queue.
//!
//! The planner drains a broker that is marked, unregistered, or offline beyond its grace period
//! (`away`). It leaves a leaderless partition alone, because no new replica could catch up.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::{
    base::{NodeId, TopicPartition},
    config::{AuditConfig, DEFAULT_REPLICAS, ShareCoordinatorConfig, TransactionConfig},
    security::Resource,
};
use ottla_metadata::{
    AUDIT_TOPIC, Broker, MetadataImage, OFFSETS_TOPIC, Partition, SHARE_STATE_TOPIC,
    TRANSACTION_TOPIC,
};

use super::{Balancer, Queued, Urgency};
use crate::{
    View,
    balance::{self, Move, Node, Replicas, Rooms, Shortage, Stance},
    brokers::addresses::sharing_brokers,
    leadership::{upkeep::partitions, zones::LeaderZones},
    placement::sizes::Sizes,
};

/// The most moves that one scan plans.
const QUEUE_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct Scan {
    pub(super) queue: Vec<Queued>,
    /// The replicas that must move, but that no broker can take.
    pub(super) stuck: Vec<(TopicPartition, NodeId)>,
    pub(super) shortages: Vec<Shortage>,
    /// The brokers that share their client addresses. They get only replicas that no other can take.
    pub(super) sharing: BTreeSet<NodeId>,
}

impl Balancer {
    pub(super) fn plan(&self, view: &View<'_>, sizes: &Sizes, now_ms: u64) -> Scan {
        let image = view.image;
        let sharing = sharing_brokers(image);
        let all_nodes = self.nodes(image, sizes, now_ms);
        let mut nodes = all_nodes.clone();
        for (id, node) in &mut nodes {
            if node.stance == Stance::Takes && sharing.contains(id) {
                node.stance = Stance::Keeps;
            }
        }
        let partitions = self.partitions(view, &nodes, sizes, now_ms);
        let zones = zones_by_topic(view);
        let spreads = !self.awaits_racks(now_ms);
        let plan_over = |nodes: &BTreeMap<NodeId, Node>| {
            let is_pinned = |at: &TopicPartition| image.is_pinned(*at);
            balance::plan_next(nodes, &partitions, &zones, is_pinned, spreads, QUEUE_MAX)
        };
        let mut next = plan_over(&nodes);
        if !sharing.is_empty() && !next.plan.stuck.is_empty() {
            // A copy that clients may not reach is better than none.
            let stuck: BTreeSet<_> = next.plan.stuck.iter().map(|(at, _)| *at).collect();
            let mut repairs = plan_over(&all_nodes).plan;
            repairs.moves.retain(|planned| stuck.contains(&planned.key));
            next.plan.moves.retain(|planned| !stuck.contains(&planned.key));
            next.plan.moves.extend(repairs.moves);
            next.plan.stuck = repairs.stuck;
        }
        let mut shortages = Vec::new();
        if next.is_short_of_space {
            let wanted = plan_over(&balance::unbounded(&nodes)).plan;
            shortages = balance::shortages(&nodes, &wanted.moves);
        }
        let queued = |planned: Move<TopicPartition>| {
            let urgency = Urgency::of(image, image.partition(planned.key)?, &planned.to);
            Some(Queued { was_pinned: image.is_pinned(planned.key), urgency, planned })
        };
        let mut queue: Vec<Queued> = next.plan.moves.into_iter().filter_map(queued).collect();
        queue.sort_by_key(|queued| queued.urgency);
        Scan { queue, stuck: next.plan.stuck, shortages, sharing }
    }

    /// All brokers, and the unregistered ones to which replicas are still assigned.
    fn nodes(&self, image: &MetadataImage, sizes: &Sizes, now_ms: u64) -> BTreeMap<NodeId, Node> {
        let mut rooms = self.in_flight.rooms(image, sizes);
        let no_space = || Rooms::new(Vec::new());
        let mut nodes = BTreeMap::new();
        for broker in image.brokers() {
            let rooms = rooms.remove(&broker.id);
            let stance = self.stance(broker, rooms.is_some(), now_ms);
            let (rack, rooms) = (broker.rack.clone(), rooms.unwrap_or_else(no_space));
            nodes.insert(broker.id, Node { rack, stance, rooms });
        }
        for id in partitions(image).flat_map(|(_, partition)| partition.target_replicas()) {
            let unregistered = || Node { rack: None, stance: Stance::Drains, rooms: no_space() };
            nodes.entry(id).or_insert_with(unregistered);
        }
        nodes
    }

    fn stance(&self, broker: &Broker, has_reported: bool, now_ms: u64) -> Stance {
        let is_lost = |grace_ms| self.away.is_broker_lost(broker.id, grace_ms, now_ms);
        if self.manual_drains.contains_key(&broker.id) {
            // The operator's command decides how many replicas move at a time, and how fast.
            Stance::Keeps
        } else if self.premises.is_drained(broker.id) || self.premises.grace_ms.is_some_and(is_lost)
        {
            Stance::Drains
        } else if broker.is_active() && has_reported {
            Stance::Takes
        } else {
            Stance::Keeps
        }
    }

    /// All partitions, those with the fewest in-sync replicas first. The planner drains in this order.
    fn partitions(
        &self,
        view: &View<'_>,
        nodes: &BTreeMap<NodeId, Node>,
        sizes: &Sizes,
        now_ms: u64,
    ) -> Vec<Replicas<TopicPartition>> {
        let image = view.image;
        let wanted_replicas = wanted_replicas(view);
        let is_drained =
            |id: &NodeId| nodes.get(id).is_some_and(|one| one.stance == Stance::Drains);
        let mut degraded = Vec::new();
        let mut healthy = Vec::with_capacity(image.partition_count());
        for (number, topic) in image.topics().enumerate() {
            let grown = if topic.grows { DEFAULT_REPLICAS } else { 0 };
            let wanted = wanted_replicas(&topic.name).max(grown);
            for (index, partition) in &topic.partitions {
                let missing = missing_replicas(image, partition);
                let lost = self.premises.grace_ms.and_then(|grace_ms| {
                    self.away.lost_replica(image, partition, grace_ms, now_ms)
                });
                let waits = (partition.is_reassigning() || !missing.is_empty() && lost.is_none())
                    && !missing.iter().any(is_drained);
                let key = TopicPartition { topic: topic.id, partition: *index };
                let replicas = Replicas {
                    key,
                    topic: number,
                    replicas: partition.target_replicas().collect(),
                    wanted,
                    bytes: sizes.bytes(key),
                    moving: waits || partition.leader.is_none(),
                    lost,
                };
                if partition.is_under_replicated() {
                    degraded.push((partition.isr.len(), replicas));
                } else {
                    healthy.push(replicas);
                }
            }
        }
        degraded.sort_by_key(|(in_sync, _)| *in_sync);
        healthy.splice(..0, degraded.into_iter().map(|(_, replicas)| replicas));
        healthy
    }
}

/// The leader zones of the topics that have some, by the planner's number for the topic.
fn zones_by_topic(view: &View<'_>) -> BTreeMap<usize, Vec<String>> {
    let (image, default) = (view.image, view.with_broker_layers(LeaderZones::broker_default));
    let zones = image.topics().map(|topic| default.for_topic(image, &topic.name).names().to_vec());
    zones.enumerate().filter(|(_, names)| !names.is_empty()).collect()
}

/// The replication factor to which an internal topic grows, by its name; 0 for any other.
///
/// Differs from Kafka: internal topics start with at most one replica per broker, and get the others
/// when the cluster grows.
fn wanted_replicas(view: &View<'_>) -> impl Fn(&str) -> usize {
    let image = view.image;
    let offsets = view.broker_number("offsets.topic.replication.factor");
    let transactions = view.with_broker_layers(TransactionConfig::resolve).topic_replication_factor;
    let shares = view.with_broker_layers(ShareCoordinatorConfig::resolve).topic_replication_factor;
    let audit = view.with_broker_layers(AuditConfig::resolve).topic_replication_factor;
    move |name| match name {
        OFFSETS_TOPIC => usize::try_from(offsets).unwrap_or(0),
        TRANSACTION_TOPIC => usize::try_from(transactions).unwrap_or(0),
        SHARE_STATE_TOPIC if image.supports_share_groups() => usize::try_from(shares).unwrap_or(0),
        AUDIT_TOPIC if image.is_reserved(AUDIT_TOPIC) => usize::try_from(audit).unwrap_or(0),
        name if image.belongs_to_service(Resource::topic(name)) => DEFAULT_REPLICAS,
        _ => 0,
    }
}

/// The replicas that are neither in sync nor online. No move ends before they return or are replaced.
pub(super) fn missing_replicas(image: &MetadataImage, partition: &Partition) -> Vec<NodeId> {
    let is_online = |node| image.broker(node).is_some_and(|broker| broker.is_active());
    let is_missing = |node: &NodeId| !partition.isr.contains(node) && !is_online(*node);
    partition.target_replicas().filter(is_missing).collect()
}
