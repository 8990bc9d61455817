//! Who leads by preference: brokers hand each other places, directly or through others.
//!
//! Only the order of replicas changes. Invariant: every chain brings the broker that most
//! partitions prefer and one with fewer nearer to each other, and leaves all others as they were.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ottla_core::base::NodeId;

use super::{Planner, Stance};

/// Differences below this part of the mean are left alone.
const TOLERANCE: u64 = 10;
/// The most partitions whose order of replicas a plan changes.
const REORDERED_MAX: usize = 1_000;

impl<K> Planner<'_, K> {
    pub(super) fn lead(&mut self) {
        self.lead_among(&Vec::from_iter(0..self.now.len()), REORDERED_MAX);
    }

    /// Evens out the preferred leaders of `selected`, until the plan changes `touched_max` partitions.
    pub(super) fn lead_among(&mut self, selected: &[usize], touched_max: usize) {
        self.order_by_zones(selected, touched_max);
        let mut preferred: BTreeMap<NodeId, BTreeSet<usize>> =
            self.with(Stance::Takes).into_iter().map(|node| (node, BTreeSet::new())).collect();
        for &at in selected {
            let first = self.now[at].first().and_then(|first| preferred.get_mut(first));
            if let Some(partitions) = first {
                partitions.insert(at);
            }
        }
        if !self.zones.is_empty() {
            // A broker that can lead nothing would lower the mean, and prolong every search.
            preferred.retain(|node, led| {
                let mut held = self.held.get(node).into_iter().flatten();
                !led.is_empty() || held.any(|at| self.may_prefer(*at, *node))
            });
        }
        let mut settled = BTreeSet::new();
        while self.touched.len() < touched_max && !self.is_exhausted() {
            let Some(chain) = self.next_chain(&preferred, &mut settled) else { return };
            for (at, from, to) in chain {
                let replicas = &mut self.now[at];
                if let Some(place) = replicas.iter().position(|node| *node == to) {
                    replicas.swap(0, place);
                }
                preferred.entry(from).or_default().remove(&at);
                preferred.entry(to).or_default().insert(at);
                self.touch(at);
            }
        }
    }

    /// Puts the replica first that elections prefer because of its zone. This moves no leader.
    fn order_by_zones(&mut self, selected: &[usize], touched_max: usize) {
        for &at in selected {
            let has_capacity = self.touched.len() < touched_max || self.is_touched[at];
            if has_capacity
                && !self.is_fixed[at]
                && let Some(place @ 1..) = self.first_in_zones(at)
            {
                self.now[at].swap(0, place);
                self.touch(at);
            }
        }
    }

    /// The partitions of the next chain, each with its old and its new preferred leader.
    ///
    /// If a broker has no useful chain, no broker that it reaches has one, and no later chain passes
    /// through them. They join `settled`, so their search runs once and is free of charge.
    fn next_chain(
        &self,
        preferred: &BTreeMap<NodeId, BTreeSet<usize>>,
        settled: &mut BTreeSet<NodeId>,
    ) -> Option<Vec<(usize, NodeId, NodeId)>> {
        let count = |node: &NodeId| preferred.get(node).map_or(0, BTreeSet::len) as u64;
        let mut ranked: Vec<NodeId> = preferred.keys().copied().collect();
        ranked.sort_by_key(|node| std::cmp::Reverse((count(node), *node)));
        let mean = ranked.iter().map(count).sum::<u64>() / (ranked.len() as u64).max(1);
        for from in ranked {
            if settled.contains(&from) {
                continue;
            }
            let examined = self.examined.get();
            let reached = self.chains(from, preferred);
            let best = reached.keys().copied().min_by_key(|node| (count(node), *node));
            let to = best.unwrap_or(from);
            let gap = count(&from).saturating_sub(count(&to));
            if gap < 2 || gap * TOLERANCE <= mean {
                settled.extend(reached.keys().copied().chain([from]));
                self.examined.set(examined);
                continue;
            }
            let mut chain = Vec::new();
            let mut end = to;
            while let Some((at, before)) = reached.get(&end).copied().filter(|_| end != from) {
                chain.push((at, before, end));
                end = before;
            }
            return Some(chain);
        }
        None
    }

    /// Who can be handed a place as the preferred leader by `from`: through which partition, and by
    /// whom at last.
    fn chains(
        &self,
        from: NodeId,
        preferred: &BTreeMap<NodeId, BTreeSet<usize>>,
    ) -> BTreeMap<NodeId, (usize, NodeId)> {
        let mut reached = BTreeMap::new();
        let mut queue = VecDeque::from([from]);
        while let Some(giver) = queue.pop_front() {
            for at in preferred.get(&giver).into_iter().flatten() {
                if reached.len() + 1 == preferred.len() {
                    return reached;
                }
                self.charge(1);
                if self.is_fixed[*at] {
                    continue;
                }
                for taker in &self.now[*at] {
                    let is_new = *taker != from && !reached.contains_key(taker);
                    if is_new && preferred.contains_key(taker) && self.may_prefer(*at, *taker) {
                        reached.insert(*taker, (*at, giver));
                        queue.push_back(*taker);
                    }
                }
            }
        }
        reached
    }
}
