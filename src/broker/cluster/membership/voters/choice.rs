//! Chooses the voters of a quorum that has a target. Does no I/O.
//!
//! # Goals
//! In this order, which is that of [`Score`]:
//!
//! 1. As few zones as possible can stop the quorum. The nodes without a rack count as one zone.
//! 2. The number of voters reaches the target.
//! 3. Controller-only nodes hold the votes.
//! 4. The zone with the most voters has as few as possible.
//!
//! # Constraints
//! - Only a ready learner is promoted. A broker-only one is not while a controller-only node votes.
//! - A learner without a rack may be in any zone. It is not promoted if a voter has a rack, unless
//!   the voters are certain to depend on one zone already.
//! - A voter is demoted only if all resulting voters are ready.
//! - The number of voters falls only if no set of the current size could survive the loss of a zone,
//!   even with the learners that are offline, and a smaller set does. It never falls while it is
//!   above the target or a node has no rack.
//!
//! # Invariant
//! Every change raises the score, which does not depend on who is ready or who leads. No set of
//! voters therefore returns, whatever fails, and a failure alone causes no change.
//!
//! # Example
//! The voters are in the racks `a b c`, and the target is 5. A learner in `a` waits, because
//! `a a b c` has no majority without `a`. Once another joins in `b`, one change promotes both.

use std::{cmp::Reverse, collections::BTreeMap};

use ottla_core::{base::NodeId, config::ProcessRoles};

use crate::zones::{Spread, may_be_promoted};

#[cfg(test)]
mod tests;

/// A voter, or a learner that no operator has excluded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Candidate<'a> {
    pub(super) node: NodeId,
    pub(super) rack: Option<&'a str>,
    pub(super) roles: ProcessRoles,
    pub(super) is_voter: bool,
    /// It responds, has caught up and is not shutting down.
    pub(super) is_ready: bool,
    pub(super) is_drained: bool,
}

impl Candidate<'_> {
    fn is_dedicated(&self) -> bool {
        self.roles == ProcessRoles::ControllerOnly
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// One atomic change of the configuration.
    Change { promote: Vec<NodeId>, demote: Vec<NodeId> },
    /// Only the leader's own vote is left to move, which this voter must propose.
    TransferLeader(NodeId),
}

/// The quality of a set of voters. Greater is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Score {
    critical_zones: Reverse<usize>,
    voters: usize,
    dedicated: usize,
    largest_zone: Reverse<usize>,
}

impl Score {
    fn of(voters: &[Candidate<'_>]) -> Self {
        let spread = Spread::of(voters.iter().map(|it| it.rack));
        Self {
            critical_zones: Reverse(spread.critical(voters.len()).count()),
            voters: voters.len(),
            dedicated: voters.iter().filter(|it| it.is_dedicated()).count(),
            largest_zone: Reverse(spread.largest()),
        }
    }
}

/// The next step towards the goals, or `None` if no allowed change improves the voters.
pub(super) fn next_step(members: &[Candidate<'_>], leader: NodeId, target: usize) -> Option<Step> {
    if target == 0 {
        return None;
    }
    let voters = select(members, |it| it.is_voter);
    let has_dedicated = voters.iter().any(Candidate::is_dedicated);
    let requires_rack = Spread::of(voters.iter().map(|it| it.rack)).requires_rack();
    let eligible = select(members, |it| {
        let lacks_rack = requires_rack && it.rack.is_none();
        it.is_voter || (may_be_promoted(it.roles, has_dedicated) && !lacks_rack)
    });
    let ready = select(&eligible, |it| it.is_ready);
    let size_min = smallest_size(&eligible, voters.len(), target);
    let size_max = target.max(voters.len()).min(eligible.len());

    // Each prefix of a ranking is the best set of its size for that start and that limit per zone.
    let starts = [voters.clone(), select(&ready, |it| it.node == leader), Vec::new()];
    let mut rankings = Vec::new();
    for start in &starts {
        rankings.extend((1..=size_max).map(|zone_max| rank(start, &ready, zone_max, size_max)));
    }
    rankings.dedup();
    let sets = rankings.iter().flat_map(|all| (size_min..=all.len()).map(move |size| &all[..size]));

    let (current, survives) = (Score::of(&voters), ready_voters_survive(&voters));
    let allowed = sets.map(|set| (set, Score::of(set))).filter(|(set, score)| {
        *score > current
            && kept(set) > 0
            && (kept(set) == voters.len() || set.iter().all(|it| it.is_ready))
            && (set.len() >= voters.len() || score.critical_zones.0 == 0)
            && (!survives || ready_voters_survive(set))
    });
    let (best, _) =
        allowed.min_by_key(|(set, score)| Reverse((contains(set, leader), *score, kept(set))))?;
    if !contains(best, leader) {
        return best.iter().find(|it| it.is_voter).map(|it| Step::TransferLeader(it.node));
    }
    Some(Step::Change {
        promote: best.iter().filter(|it| !it.is_voter).map(|it| it.node).collect(),
        demote: voters.iter().map(|it| it.node).filter(|node| !contains(best, *node)).collect(),
    })
}

/// The number of voters that must remain.
fn smallest_size(eligible: &[Candidate<'_>], voters: usize, target: usize) -> usize {
    if voters > target || eligible.iter().any(|it| it.rack.is_none()) {
        return voters;
    }
    let safe = Spread::of(eligible.iter().map(|it| it.rack)).largest_safe_quorum(voters);
    safe.unwrap_or(voters)
}

/// Extends `start` to at most `size` nodes, best first, from the zones below `zone_max` voters.
fn rank<'a>(
    start: &[Candidate<'a>],
    ready: &[Candidate<'a>],
    zone_max: usize,
    size: usize,
) -> Vec<Candidate<'a>> {
    let mut chosen = start.to_vec();
    let mut others = select(ready, |it| !contains(start, it.node));
    let mut per_zone = BTreeMap::<Option<&str>, usize>::new();
    for voter in start {
        *per_zone.entry(voter.rack).or_default() += 1;
    }
    while chosen.len() < size {
        let counted = others.iter().map(|it| (*it, per_zone.get(&it.rack).copied().unwrap_or(0)));
        let best = counted.filter(|(_, count)| *count < zone_max).min_by_key(|(it, count)| {
            let is_broker = it.roles == ProcessRoles::BrokerOnly;
            (!it.is_dedicated(), !it.is_voter, *count, it.is_drained, is_broker, it.node)
        });
        let Some((next, count)) = best else { break };
        others.retain(|it| it.node != next.node);
        per_zone.insert(next.rack, count + 1);
        chosen.push(next);
    }
    chosen
}

/// Whether the ready voters keep a majority without any one zone.
fn ready_voters_survive(voters: &[Candidate<'_>]) -> bool {
    let ready = Spread::of(voters.iter().filter(|it| it.is_ready).map(|it| it.rack));
    ready.largest() > 0 && ready.critical(voters.len()).count() == 0
}

fn select<'a>(all: &[Candidate<'a>], keep: impl Fn(&Candidate<'a>) -> bool) -> Vec<Candidate<'a>> {
    all.iter().copied().filter(keep).collect()
}

fn contains(set: &[Candidate<'_>], node: NodeId) -> bool {
    set.iter().any(|it| it.node == node)
}

/// How many of the nodes vote already.
fn kept(set: &[Candidate<'_>]) -> usize {
    set.iter().filter(|it| it.is_voter).count()
}
