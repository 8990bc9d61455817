//! Reads the zones from this node's metadata and quorum configuration, without a request to a peer.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use ottla_core::{
    base::NodeId,
    config::{NodeConfig, TopicConfig, TopicLayers},
};
use ottla_metadata::{ConfigResource, MetadataImage, Partition};

use super::{Spread, Zone, Zones, may_be_promoted};
use crate::LocalNode;

/// Reads the cluster's [`Zones`].
pub struct ZoneSurvey {
    local: Arc<LocalNode>,
    /// `min.insync.replicas` in the config file.
    static_min_isr: OnceLock<usize>,
}

impl ZoneSurvey {
    pub(crate) fn new(local: Arc<LocalNode>) -> Self {
        Self { local, static_min_isr: OnceLock::new() }
    }

    /// Records the config file's `min.insync.replicas`, which applies if the metadata has none.
    pub fn set_static_min_isr(&self, config: &NodeConfig) {
        let none = BTreeMap::<String, String>::new();
        let layers = TopicLayers { topic: &none, broker: config.layers(&none, &none) };
        let min_isr = TopicConfig::resolve(layers).min_insync_replicas.unsigned_abs();
        self.static_min_isr.get_or_init(|| min_isr as usize);
    }

    /// The zones and their risks. A replica that is still being copied gives no protection yet.
    pub fn read(&self) -> Option<Zones> {
        let quorum = self.local.quorum()?;
        let (status, image) = (quorum.status(), quorum.image());
        let (members, peers) = (&status.configuration.members, &status.configuration.conf_state);
        let voters = peers.voters.iter().filter_map(|peer_id| members.get(peer_id));
        let mut zones = layout(&image, &voters.map(|member| member.node_id).collect());
        let default = min_isr(&image, &ConfigResource::all_brokers())
            .or_else(|| self.static_min_isr.get().copied())
            .unwrap_or(1);
        zones.assess(image.topics().flat_map(|topic| {
            let min = min_isr(&image, &ConfigResource::topic(&topic.name)).unwrap_or(default);
            let (min, partitions) = (image.min_isr(&topic.name, min), topic.partitions.values());
            partitions.map(move |it| (settled_replicas(it), min.of(it)))
        }));
        Some(zones)
    }
}

fn settled_replicas(partition: &Partition) -> Vec<i32> {
    let settled = partition.replicas.iter().filter(|id| !partition.adding_replicas.contains(id));
    settled.map(|id| id.wire()).collect()
}

fn min_isr(image: &MetadataImage, resource: &ConfigResource) -> Option<usize> {
    image.config_value(resource, "min.insync.replicas")?.trim().parse().ok()
}

/// A voter that has not registered counts as a node without a rack.
fn layout(image: &MetadataImage, voters: &BTreeSet<NodeId>) -> Zones {
    let has_dedicated = image.nodes().any(|it| it.is_controller_only() && voters.contains(&it.id));
    let racks = voters.iter().map(|node| image.broker(*node).and_then(|it| it.rack.as_deref()));
    let requires_rack = Spread::of(racks).requires_rack();
    let nodes: BTreeSet<NodeId> =
        image.nodes().map(|it| it.id).chain(voters.iter().copied()).collect();
    let (mut zones, mut eligible) = (BTreeMap::<Option<&str>, Zone>::new(), Vec::new());
    for node in nodes {
        let (registration, is_voter) = (image.broker(node), voters.contains(&node));
        let rack = registration.and_then(|it| it.rack.as_deref());
        let new = || Zone { rack: rack.map(str::to_owned), ..Zone::default() };
        let zone = zones.entry(rack).or_insert_with(new);
        zone.nodes.push(node.wire());
        zone.voters.extend(is_voter.then_some(node.wire()));
        let has_role = registration.is_some_and(|it| may_be_promoted(it.roles(), has_dedicated));
        if is_voter || (has_role && (rack.is_some() || !requires_rack)) {
            eligible.push(rack);
        }
    }
    let voters_max = Spread::of(eligible.into_iter()).voters_max();
    let controllers = image.nodes().filter(|it| it.is_controller_only());
    let controllers = controllers.map(|it| it.id.wire()).collect();
    Zones {
        racks: zones.into_values().collect(),
        controllers,
        voters_max,
        voter_changes: Vec::new(),
    }
}
