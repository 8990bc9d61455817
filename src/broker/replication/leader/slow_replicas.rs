//! What the leader does about a replica that holds up commits, whether that follows or leads.
//!
//! A follower that is slow (`pace`) or unreachable leaves the ISR, and stays out until it keeps up.
//! A leader resigns if it is slow, or on a verdict of `health`. The controller elects a successor.
//!
//! Invariants:
//! - These requests keep a *quorum* in the ISR: `min.insync.replicas`, and a majority of the
//!   replicas. If the ISR lacks a reliable quorum, any replica that has caught up joins it.
//! - They are ordinary ISR changes (`isr`). Commits wait for a replica until the metadata has
//!   removed it.

use std::collections::BTreeSet;

use ottla_core::base::{NodeId, Planted};
use ottla_metadata::ResignationCause;

use super::{
    Follower, Leader, Registration,
    pace::{Pace, Peers},
};
use crate::health::LinkSample;

/// A new topic or a failover makes many followers connect at once, which can take this long.
const FIRST_SUBSCRIPTION_MS: u64 = 5_000;

/// The cluster's settings for slow replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SlowPolicy {
    /// `ottla.replica.slow.threshold.ms`. With `None`, no replica is judged.
    pub(crate) threshold_ms: Option<u64>,
}

impl SlowPolicy {
    pub(crate) const OFF: Self = Self { threshold_ms: None };
    pub(super) const DEFAULT: Self = Self { threshold_ms: Some(100) };
}

/// Bugs that the simulations must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SlowBug {
    /// The leader commits without a slow follower that the metadata still has in the ISR.
    CommitBeforeRemoval,
    /// The leader removes a slow follower although no quorum remains.
    RemoveFromQuorum,
    /// A slow follower joins the ISR as soon as it has caught up.
    ReturnWithoutBackoff,
    /// The time without a connected quorum counts as the quorum's latency.
    OutageCountsAsLatency,
}

impl SlowBug {
    /// Whether `OTTLA_PLANTED_BUG` names this bug. Always false without the `planted-bugs` feature.
    pub(super) fn is_planted(self) -> bool {
        let names = [
            (Self::CommitBeforeRemoval, "slow-commit-before-removal"),
            (Self::RemoveFromQuorum, "slow-remove-from-quorum"),
            (Self::ReturnWithoutBackoff, "slow-return-without-backoff"),
            (Self::OutageCountsAsLatency, "outage-counts-as-latency"),
        ];
        Planted::of_process(&names).is(self)
    }
}

impl Leader {
    /// The active followers that are kept out of the ISR, or hold up commits, for being slow or
    /// unreachable.
    pub(crate) fn slow_followers(&self) -> impl Iterator<Item = NodeId> + '_ {
        let is_slow = |(node, follower): &(&NodeId, &Follower)| {
            if self.registration.isr.contains(node) {
                follower.pace.is_slow(self.now_ms)
            } else {
                self.registration.active.contains_key(node) && follower.pace.stays_slow(self.now_ms)
            }
        };
        self.followers.iter().filter(is_slow).map(|(node, _)| *node)
    }

    /// The active followers without a subscription.
    pub(crate) fn absent_followers(&self) -> impl Iterator<Item = NodeId> + '_ {
        let absent = self.followers.iter().filter(|(_, follower)| follower.session.is_none());
        absent.map(|(node, _)| *node).filter(|node| self.registration.active.contains_key(node))
    }

    /// The absent followers that have subscribed before, or have had the time for it.
    pub(crate) fn overdue_followers(&self, now_ms: u64) -> impl Iterator<Item = NodeId> + '_ {
        self.absent_followers().filter(move |node| {
            let follower = &self.followers[node];
            follower.newest.is_some() || now_ms >= follower.met_ms + FIRST_SUBSCRIPTION_MS
        })
    }

    pub(crate) fn set_slow_policy(&mut self, policy: SlowPolicy) {
        if std::mem::replace(&mut self.policy, policy).threshold_ms.is_some()
            && policy.threshold_ms.is_none()
        {
            // `judge` no longer runs, so an earlier verdict would otherwise stand forever.
            self.pace = Pace::default();
            self.followers.values_mut().for_each(|follower| follower.pace = Pace::default());
        }
    }

    /// The fewest ISR members that the removal of a slow replica may leave.
    fn quorum(&self) -> usize {
        self.registration.quorum(self.adding.len())
    }

    pub(crate) fn sample_links(&self) -> LinkSample {
        let Registration { leader_epoch, isr, active, .. } = &self.registration;
        LinkSample {
            leader_epoch: *leader_epoch,
            isr: isr.clone(),
            quorum: self.quorum(),
            active_followers: self
                .followers
                .keys()
                .filter(|node| active.contains_key(node))
                .count(),
            absent: self.absent_followers().collect(),
        }
    }

    /// Sets the replicas that a reassignment is adding.
    pub(crate) fn set_adding(&mut self, adding: &[NodeId]) {
        adding.clone_into(&mut self.adding);
    }

    /// This node cannot connect to `nodes`. That holds for each until it subscribes.
    pub(crate) fn handle_unreachable(&mut self, nodes: &BTreeSet<NodeId>) {
        for (node, follower) in &mut self.followers {
            if nodes.contains(node) && follower.session.is_none() {
                follower.pace.handle_unreachable();
            }
        }
    }

    /// Requests once that one of `successors` leads. They become the ISR if they are a quorum, and
    /// otherwise the ISR stays.
    pub(crate) fn resign(&mut self, cause: ResignationCause, successors: BTreeSet<NodeId>) {
        self.resignation = Some((cause, successors));
    }

    /// Updates the record of every replica.
    pub(super) fn judge(&mut self) {
        let Some(threshold_ms) = self.policy.threshold_ms else { return };
        let followers = self.followers.values().filter_map(|follower| follower.acknowledged);
        let ends = followers.chain([self.acknowledged]);
        let quorum = self.quorum();
        let holders = |end| ends.clone().filter(|other| *other >= end).count();
        // The highest offset that a quorum has acknowledged. The search is quadratic in the number
        // of replicas, but it needs no allocation, and it runs after every input.
        let quorum_end = ends.clone().filter(|end| holders(*end) >= quorum).max();
        let now_ms = self.now_ms;
        if let Some(latest) = &mut self.latest {
            latest.handle_quorum(quorum_end, now_ms);
        }
        let peers = Peers { now_ms, threshold_ms, quorum_end, latest: self.latest };
        self.pace.update(Some(self.acknowledged), peers);
        for follower in self.followers.values_mut() {
            follower.pace.update(follower.acknowledged, peers);
        }
    }

    /// See [`Probe::restart_without_quorum`](super::pace::Probe::restart_without_quorum).
    pub(super) fn restart_probes(&mut self) {
        if SlowBug::OutageCountsAsLatency.is_planted() {
            return;
        }
        let paces = self.followers.values_mut().map(|follower| &mut follower.pace);
        let probes = paces.chain([&mut self.pace]).filter_map(Pace::probe_mut);
        for probe in probes.chain(&mut self.latest) {
            probe.restart_without_quorum(self.now_ms);
        }
    }

    /// When a verdict may change without an input.
    pub(super) fn verdict_deadlines_ms(&self) -> impl Iterator<Item = u64> + '_ {
        let outside = self.followers.iter().filter(|(node, follower)| {
            follower.session.is_some() && !self.registration.isr.contains(node)
        });
        let paces = self.followers.values().map(|follower| &follower.pace).chain([&self.pace]);
        let returns = outside.flat_map(|(_, follower)| follower.pace.keeps_up_deadlines_ms());
        paces.filter_map(Pace::verdict_ms).chain(returns)
    }

    /// Whether a follower in the ISR is slow, and neither the ISR nor a reassignment needs it.
    pub(super) fn should_remove(&self, node: NodeId, follower: &Follower) -> bool {
        self.policy.threshold_ms.is_some()
            && !self.adding.contains(&node)
            && follower.pace.is_slow(self.now_ms)
            && (self.has_reliable_quorum() || SlowBug::RemoveFromQuorum.is_planted())
    }

    /// Whether a follower outside the ISR may join it, and may hold up commits until it has. A
    /// replica that is being added always may, because its reassignment would otherwise never end.
    pub(super) fn may_return(&self, node: NodeId, follower: &Follower) -> bool {
        follower.pace.keeps_up(self.now_ms)
            || self.adding.contains(&node)
            || !self.has_reliable_quorum()
            || SlowBug::ReturnWithoutBackoff.is_planted()
    }

    /// The cause and the successors, if this leader should resign now.
    pub(super) fn take_resignation(&mut self) -> Option<(ResignationCause, BTreeSet<NodeId>)> {
        // Taken, so that a resignation is requested once.
        if let Some((cause, mut successors)) = self.resignation.take() {
            // The metadata may have changed since the successors were chosen.
            successors.retain(|node| {
                self.registration.isr.contains(node) && self.registration.active.contains_key(node)
            });
            if !successors.is_empty() {
                return Some((cause, successors));
            }
        }
        let resigns = self.pace.is_slow(self.now_ms) && self.has_reliable_quorum();
        resigns.then(|| (ResignationCause::Slow, self.reliable().collect()))
    }

    fn has_reliable_quorum(&self) -> bool {
        self.reliable().count() >= self.quorum()
    }

    /// The ISR members that are connected and keep up.
    fn reliable(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.registration.isr.iter().copied().filter(|node| {
            let Some(follower) = self.followers.get(node) else {
                // The member that is no follower is this leader.
                return !self.pace.is_slow(self.now_ms);
            };
            self.may_join(*node, follower)
                && !self.lags(follower)
                && !follower.pace.is_slow(self.now_ms)
        })
    }
}
