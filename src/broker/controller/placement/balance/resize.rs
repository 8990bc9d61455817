//! Plans a change of the replication factor.
//!
//! Invariant: a partition that has too many replicas loses those that are out of sync first. Safety
//! does not rest on this, because the ISR may change after the plan: the controller removes a replica
//! only once all that stay are in sync (see `reassign`).

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::base::NodeId;

use super::{Node, Plan, Planner, Replicas, Stance};

/// Gives each partition [`Replicas::wanted`] replicas, none of them on a drained broker, and spreads
/// the preferred leaders of its topic. A pinned partition keeps the order of its replicas.
///
/// Partitions that are [`Replicas::moving`] only count as load. A partition gets fewer replicas if
/// too few brokers can store it.
#[must_use]
pub fn resize<K: Clone>(
    nodes: &BTreeMap<NodeId, Node>,
    partitions: &[Replicas<K>],
    zones: &BTreeMap<usize, Vec<String>>,
    is_pinned: impl Fn(&K) -> bool,
    is_in_sync: impl Fn(&K, NodeId) -> bool,
) -> Plan<K> {
    let mut planner = Planner::new(nodes, partitions, zones, usize::MAX);
    // The preferred leader usually stays, so the leaders are spread while there is the most choice.
    planner.lead_by_topic(&is_pinned);
    for (at, one) in partitions.iter().enumerate().filter(|(_, one)| !one.moving) {
        planner.trim(at, is_pinned(&one.key), |node| is_in_sync(&one.key, node));
    }
    let stuck = planner.drain();
    planner.complete();
    planner.lead_by_topic(&is_pinned);
    planner.touched.sort_unstable();
    planner.finish(stuck)
}

impl<K> Planner<'_, K> {
    fn lead_by_topic(&mut self, is_pinned: &impl Fn(&K) -> bool) {
        let was_fixed = self.is_fixed.clone();
        let mut topics = BTreeMap::<usize, Vec<usize>>::new();
        for (at, one) in self.partitions.iter().enumerate() {
            self.is_fixed[at] |= is_pinned(&one.key);
            topics.entry(one.topic).or_default().push(at);
        }
        topics.retain(|_, all| all.iter().any(|at| !self.is_fixed[*at]));
        for all in topics.values() {
            self.lead_among(all, usize::MAX);
        }
        self.is_fixed = was_fixed;
    }

    /// Removes the replicas that the partition needs least.
    fn trim(&mut self, at: usize, is_pinned: bool, is_in_sync: impl Fn(NodeId) -> bool) {
        while self.now[at].len() > self.partitions[at].wanted.max(1) {
            let rank = |&(position, node): &(usize, NodeId)| {
                let stance = self.nodes.get(&node).map(|one| one.stance);
                let others = || self.now[at].iter().copied().filter(|other| *other != node);
                let racks: BTreeSet<_> = others().map(|other| self.rack(other)).collect();
                let keeps_zone = is_pinned || others().any(|other| self.is_in_zones(at, other));
                let order = if is_pinned { position } else { position.min(1) };
                (
                    (
                        !is_in_sync(node),
                        stance == Some(Stance::Drains),
                        stance != Some(Stance::Takes),
                    ),
                    (racks.len(), keeps_zone, order),
                    (self.load(node), self.of_topic(node, at), position),
                )
            };
            let surplus = self.now[at].iter().copied().enumerate().max_by_key(rank);
            let Some((position, node)) = surplus else { return };
            self.now[at].remove(position);
            self.take(at, node);
            self.touch(at);
        }
    }
}
