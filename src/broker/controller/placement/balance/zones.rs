//! Gives each partition a replica in one of its topic's leader zones.
//!
//! Invariant: only a drain takes a partition's last replica out of those zones, so plans still end.

use std::cmp::Reverse;

use ottla_core::base::NodeId;

use super::{Planner, Stance};

impl<K> Planner<'_, K> {
    /// Moves one replica of each partition that has none in its zones. The target's rack is new to
    /// the partition, so its number of racks does not fall.
    pub(super) fn enter_zones(&mut self) {
        let takers = self.with(Stance::Takes);
        for (at, partition) in self.partitions.iter().enumerate() {
            let has_zones = self.zones.contains_key(&partition.topic);
            if !has_zones || !self.may_move(at) || self.first_in_zones(at).is_some() {
                continue;
            }
            let fits = |to: &NodeId| self.is_in_zones(at, *to) && self.can_store(at, *to);
            let targets = takers.iter().copied().filter(fits);
            let to = targets.min_by_key(|to| (self.load(*to), self.of_topic(*to, at), *to));
            let Some(to) = to else { continue };
            let sources = self.now[at].iter().copied().filter(|from| takers.contains(from));
            let from =
                sources.min_by_key(|from| Reverse((self.racks(at, *from, to), self.load(*from))));
            if let Some(from) = from {
                self.shift(at, from, to);
            }
        }
    }

    /// False for a topic without zones.
    pub(super) fn is_in_zones(&self, at: usize, node: NodeId) -> bool {
        let zones = self.zones.get(&self.partitions[at].topic);
        zones.is_some_and(|zones| zones.iter().any(|zone| self.rack(node) == Some(zone.as_str())))
    }

    /// The position of the partition's first replica in its zones.
    pub(super) fn first_in_zones(&self, at: usize) -> Option<usize> {
        self.now[at].iter().position(|node| self.is_in_zones(at, *node))
    }

    /// Whether the partition has a replica in its zones once `to` has one and `from` has none.
    pub(super) fn has_zone_after(&self, at: usize, from: Option<NodeId>, to: NodeId) -> bool {
        let staying = self.now[at].iter().copied().filter(|node| Some(*node) != from);
        staying.chain([to]).any(|node| self.is_in_zones(at, node))
    }

    /// Whether the replica on `node` would be the preferred leader if it came first.
    pub(super) fn may_prefer(&self, at: usize, node: NodeId) -> bool {
        self.is_in_zones(at, node) || self.first_in_zones(at).is_none()
    }
}
