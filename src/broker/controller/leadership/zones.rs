//! The zones that a topic prefers for its leaders (`ottla.leader.zones`).
//!
//! A partition's *preferred leader* is its first replica in one of those zones. It is the first
//! replica of all if there is no such replica, or if the partition is pinned. Elections, the leader
//! rebalance, the planner and the metrics share this definition, so none undoes another's work.
//!
//! Zones only order replicas that may lead anyway. They never make a replica eligible or ineligible.

use std::{collections::BTreeSet, sync::Arc};

use kafka_protocol::ResponseError;
use ottla_core::{
    base::{NodeId, TopicPartition},
    config::{BrokerLayers, Target},
};
use ottla_metadata::{ConfigResource, MetadataImage, Partition};

use crate::{Refusal, View};

pub(crate) const LEADER_ZONES: &str = "ottla.leader.zones";
/// The limits of a dynamic value, which the controller reads for every election.
const ZONES_MAX: usize = 16;
const VALUE_MAX_BYTES: usize = 1_024;

/// Values of `broker.rack`, all equally preferred. Empty for no preference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LeaderZones(Arc<[String]>);

impl LeaderZones {
    /// The zones of topics that do not set their own.
    pub(crate) fn broker_default(layers: BrokerLayers<'_>) -> Self {
        let value = layers.find(LEADER_ZONES).value;
        Self(value.iter().flat_map(|value| value.as_list()).cloned().collect())
    }

    /// Parses a valid config value.
    pub(crate) fn parse(text: &str) -> Self {
        let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
        Self(names.map(str::to_owned).collect())
    }

    /// The zones of `topic`, if these are the default.
    pub(crate) fn for_topic(&self, image: &MetadataImage, topic: &str) -> Self {
        let own = image.config_value(&ConfigResource::topic(topic), LEADER_ZONES);
        own.map_or_else(|| self.clone(), Self::parse)
    }

    pub(crate) fn names(&self) -> &[String] {
        &self.0
    }

    pub(crate) fn contains(&self, image: &MetadataImage, node: NodeId) -> bool {
        let rack = image.broker(node).and_then(|broker| broker.rack.as_ref());
        rack.is_some_and(|rack| self.0.contains(rack))
    }

    /// The first of `replicas` in these zones, if the zones apply to the partition.
    pub(super) fn first_of(
        &self,
        image: &MetadataImage,
        at: TopicPartition,
        replicas: impl IntoIterator<Item = NodeId>,
    ) -> Option<NodeId> {
        if !self.apply_to(image, at) {
            return None;
        }
        replicas.into_iter().find(|node| self.contains(image, *node))
    }

    /// Differs from Kafka, which always prefers the first replica.
    pub(super) fn preferred_leader(
        &self,
        image: &MetadataImage,
        at: TopicPartition,
        partition: &Partition,
    ) -> Option<NodeId> {
        self.first_of(image, at, partition.target_replicas()).or(partition.preferred_replica())
    }

    /// Whether the zones apply to the partition, and it has a leader outside them.
    pub(super) fn exclude_leader(
        &self,
        image: &MetadataImage,
        at: TopicPartition,
        partition: &Partition,
    ) -> bool {
        self.apply_to(image, at) && partition.leader.is_some_and(|node| !self.contains(image, node))
    }

    fn apply_to(&self, image: &MetadataImage, at: TopicPartition) -> bool {
        !self.0.is_empty() && !image.is_pinned(at)
    }
}

impl View<'_> {
    pub(crate) fn leader_zones(&self, topic: &str) -> LeaderZones {
        self.with_broker_layers(LeaderZones::broker_default).for_topic(self.image, topic)
    }
}

/// Checks a new config value. A zone without brokers is valid, because they may join later.
pub(crate) fn check_config(target: Target, key: &str, value: Option<&str>) -> Result<(), Refusal> {
    let Some(value) = value.filter(|_| key == LEADER_ZONES) else { return Ok(()) };
    let cause = if target == Target::Broker {
        "cannot be set for one broker: set it cluster-wide or per topic".to_owned()
    } else if value.len() > VALUE_MAX_BYTES || value.split(',').count() > ZONES_MAX {
        format!("is too long: list at most {ZONES_MAX} zones in {VALUE_MAX_BYTES} bytes")
    } else {
        return Ok(());
    };
    Err(Refusal::new(ResponseError::InvalidConfig, format!("{LEADER_ZONES} {cause}")))
}

/// The zones that a topic prefers, but that no registered broker is in.
pub(super) fn unknown_zones(image: &MetadataImage, default: &LeaderZones) -> BTreeSet<String> {
    let racks: BTreeSet<&str> = image.brokers().filter_map(|one| one.rack.as_deref()).collect();
    let mut unknown = BTreeSet::new();
    for topic in image.topics() {
        let zones = default.for_topic(image, &topic.name);
        unknown.extend(zones.names().iter().filter(|name| !racks.contains(name.as_str())).cloned());
    }
    unknown
}

/// How far the cluster's leaders are from the preferred ones.
#[derive(Debug, Default)]
pub struct LeaderImbalance {
    /// Partitions with a leader other than the preferred one.
    pub not_preferred: usize,
    /// Unpinned partitions with a leader outside their topic's zones.
    pub outside_zones: usize,
    /// Preferred zones without a broker.
    pub unknown_zones: usize,
}

impl LeaderImbalance {
    /// `layers` are those of the active controller.
    pub fn of(image: &MetadataImage, layers: BrokerLayers<'_>) -> Self {
        let default = LeaderZones::broker_default(layers);
        let mut sum =
            Self { unknown_zones: unknown_zones(image, &default).len(), ..Self::default() };
        for topic in image.topics() {
            let zones = default.for_topic(image, &topic.name);
            for (index, partition) in &topic.partitions {
                let at = TopicPartition { topic: topic.id, partition: *index };
                let is_preferred = partition.leader == zones.preferred_leader(image, at, partition);
                sum.not_preferred += usize::from(partition.leader.is_some() && !is_preferred);
                sum.outside_zones += usize::from(zones.exclude_leader(image, at, partition));
            }
        }
        sum
    }
}
