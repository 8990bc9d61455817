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

#[cfg(test)]
mod tests {
    //! The choice of voters, in examples and in every small cluster.
    //!
    //! A node is written as its rack, or `x` for none, in upper case if it votes. The suffixes are `!`
    //! for not ready, `*` for controller only, `-` for broker only and `~` for drained.

    use super::{Candidate, NodeId, ProcessRoles, Score, Step, next_step, select};

    type Node = Candidate<'static>;

    fn parse(text: &str) -> Vec<Node> {
        let node = |(id, word): (u32, &str)| Candidate {
            node: NodeId(id),
            rack: ["a", "b", "c", "d"]
                .into_iter()
                .find(|rack| word[..1].eq_ignore_ascii_case(rack)),
            roles: match (word.contains('*'), word.contains('-')) {
                (true, _) => ProcessRoles::ControllerOnly,
                (_, true) => ProcessRoles::BrokerOnly,
                _ => ProcessRoles::Combined,
            },
            is_voter: word.starts_with(char::is_uppercase),
            is_ready: !word.contains('!'),
            is_drained: word.contains('~'),
        };
        (0..).zip(text.split(' ')).map(node).collect()
    }

    fn voters(nodes: &[Node]) -> Vec<Node> {
        select(nodes, |it| it.is_voter)
    }

    /// How many more voters can fail, or `None` without a majority.
    fn spare(voters: &[Node], is_up: impl Fn(&Node) -> bool) -> Option<usize> {
        select(voters, is_up).len().checked_sub(voters.len() / 2 + 1)
    }

    fn survives_any_zone(voters: &[Node]) -> bool {
        voters.iter().all(|lost| spare(voters, |it| it.is_ready && it.rack != lost.rack).is_some())
    }

    /// Whether the layout is safe if each voter without a rack is in a zone of its own.
    fn may_be_safe(voters: &[Node]) -> bool {
        voters.iter().all(|lost| {
            let is_up = |it: &Node| it != lost && (it.rack.is_none() || it.rack != lost.rack);
            spare(voters, is_up).is_some()
        })
    }

    /// The best result of any set of ready nodes that survives the loss of a zone, by brute force.
    fn largest_surviving_set(nodes: &[Node], target: usize) -> Option<usize> {
        let masks = 1..(1_u32 << nodes.len());
        let sets = masks.map(|mask| select(nodes, |it| mask & (1 << it.node.0) != 0));
        sets.filter(|set| set.len() <= target && survives_any_zone(set)).map(|set| set.len()).max()
    }

    fn check_change(before: &[Node], after: &[Node], target: usize) {
        let check = |holds: bool, rule: &str| assert!(holds, "{rule}: {before:?} to {after:?}");
        check(Score::of(after) > Score::of(before), "a set of voters could return");
        check(after.len() <= target.max(before.len()), "too many voters");
        check(survives_any_zone(after) || !survives_any_zone(before), "a zone became critical");
        if after.len() < before.len() {
            check(survives_any_zone(after) && !survives_any_zone(before), "a needless demotion");
            check(before.len() <= target, "the operator's voters were reduced");
        } else {
            check(
                spare(after, |it| it.is_ready) >= spare(before, |it| it.is_ready),
                "less tolerance",
            );
        }
        let has_dedicated = before.iter().any(Candidate::is_dedicated);
        for new in after.iter().filter(|it| !before.contains(it)) {
            check(new.is_ready, "promoted an unready node");
            if new.rack.is_none() && before.iter().any(|it| it.rack.is_some()) {
                check(!may_be_safe(before), "an unknown zone could have become critical");
            }
            check(!has_dedicated || new.roles != ProcessRoles::BrokerOnly, "promoted a broker");
        }
    }

    /// Applies and checks each step, until there is none. The first ready voter leads at first.
    fn settle(mut nodes: Vec<Node>, target: usize) -> Vec<Node> {
        let mut leader = nodes.iter().find(|it| it.is_voter && it.is_ready).unwrap().node;
        for _ in 0..8 {
            match next_step(&nodes, leader, target) {
                None => return nodes,
                Some(Step::TransferLeader(to)) => {
                    assert!(nodes.iter().any(|it| it.node == to && it.is_voter && it.is_ready));
                    leader = to;
                }
                Some(Step::Change { promote, demote }) => {
                    assert!(!demote.contains(&leader), "{nodes:?}");
                    let before = voters(&nodes);
                    for it in &mut nodes {
                        it.is_voter ^= promote.contains(&it.node) || demote.contains(&it.node);
                    }
                    check_change(&before, &voters(&nodes), target);
                }
            }
        }
        panic!("the voters do not converge to the target {target}: {nodes:?}");
    }

    /// Visits every cluster with a majority that has up to `left` more nodes of these kinds.
    fn extend(nodes: &mut Vec<Node>, kinds: &[Node], left: usize, visit: &impl Fn(&[Node])) {
        if spare(&voters(nodes), |it| it.is_ready).is_some() {
            visit(nodes);
        }
        let Some(left) = left.checked_sub(1) else { return };
        for (index, kind) in kinds.iter().enumerate() {
            let node = NodeId(nodes.len() as u32);
            nodes.push(Candidate { node, ..*kind });
            extend(nodes, &kinds[index..], left, visit);
            nodes.pop();
        }
    }

    fn check_all(kinds: &str, nodes_max: usize, targets: &[usize]) {
        extend(&mut Vec::new(), &parse(kinds), nodes_max, &|nodes: &[Node]| {
            for &target in targets {
                let settled = settle(nodes.to_vec(), target);
                let is_plain = |it: &Node| {
                    it.is_ready && it.rack.is_some() && it.roles != ProcessRoles::BrokerOnly
                };
                if nodes.iter().all(is_plain) && voters(nodes).len() <= target {
                    check_optimal(&settled, target);
                }
            }
        });
    }

    /// The voters are as good as any, and stay if a zone fails.
    fn check_optimal(nodes: &[Node], target: usize) {
        let chosen = voters(nodes);
        let Some(size) = largest_surviving_set(nodes, target) else {
            assert!(chosen.len() >= ((target.min(nodes.len()) - 1) | 1), "{target}: {nodes:?}");
            return;
        };
        assert!(survives_any_zone(&chosen) && chosen.len() == size, "{target}: {nodes:?}");
        for lost in ["a", "b", "c"] {
            let outage =
                nodes.iter().map(|it| Candidate { is_ready: it.rack != Some(lost), ..*it });
            let outage: Vec<Node> = outage.collect();
            assert_eq!(settle(outage.clone(), target), outage);
        }
    }

    #[test]
    fn examples() {
        for (target, before, after) in [
            // Promotion.
            (3, "A a b c", "A a B C"),
            (5, "A B C a a b", "A B C A a B"),
            (5, "A B C a a", "A B C a a"),
            (5, "A B C d", "A B C D"),
            (3, "A B c~ c", "A B c~ C"),
            // Correction.
            (3, "A A B c", "A a B C"),
            (5, "A A A B C b", "A A a B C B"),
            (5, "A A A B C", "A a a B C"),
            (5, "A A B C", "A a B C"),
            // The operator's voters.
            (0, "A A B c", "A A B c"),
            (3, "A A B C", "A A B C"),
            // Fewer than three racks.
            (3, "X x", "X X"),
            (3, "X x x x", "X X X x"),
            (3, "A a a a", "A A A a"),
            (3, "A b", "A b"),
            (3, "A a b b", "A A B b"),
            (5, "X X X B C", "X X X B C"),
            // Unknown racks.
            (3, "A B C x* x* x*", "A B C x* x* x*"),
            (5, "A B C x* x* x*", "A B C x* x* x*"),
            (5, "A B C x x", "A B C x x"),
            (3, "A B X x*", "A B X x*"),
            (5, "A B C x* a b", "A B C x* A B"),
            (3, "A B x", "A B X"),
            // Failures.
            (3, "A B C! a b c", "A B C! a b c"),
            (3, "A A B! c", "A A B! c"),
            (3, "A A! B c", "A a! B C"),
            (5, "A A A B C b!", "A A A B C b!"),
            // Roles.
            (3, "X x- x- x", "X X- x- X"),
            (5, "A* B* C* a- b-", "A* B* C* a- b-"),
            (3, "A B C a* b* c*", "a b c A* B* C*"),
            (3, "X- X- X- x* x* x*", "x- x- x- X* X* X*"),
            (3, "A B C a* a* a*", "a B C A* a* a*"),
            (3, "A* B* c- c", "A* B* c- C"),
        ] {
            assert_eq!(settle(parse(before), target), parse(after), "{before}, target {target}");
        }
    }

    #[test]
    fn the_order_in_which_zones_join_does_not_matter() {
        for order in 0..3_usize.pow(5) {
            let racks = (0..5).map(|digit| [" a", " b", " c"][order / 3_usize.pow(digit) % 3]);
            let mut nodes = Vec::new();
            for node in parse(&format!("A{}", racks.collect::<String>())) {
                nodes.push(node);
                nodes = settle(nodes, 5);
            }
            check_optimal(&nodes, 5);
        }
    }

    const WITH_FAILURES: &str = "A B C X A! B! X! a b c x c!";
    const WITH_ROLES: &str = "A B C- A* B* a b- c a* b* c*";

    #[test]
    fn every_small_cluster_converges_safely() {
        check_all("A B C a b c", 6, &[3, 5]);
        check_all(WITH_FAILURES, 5, &[5]);
        check_all(WITH_ROLES, 4, &[3]);
        check_all("A B C X a* x x*", 5, &[3, 5]);
    }

    mod long {
        use super::{WITH_FAILURES, WITH_ROLES, check_all};

        #[test]
        #[ignore = "slow"]
        fn every_larger_cluster_converges_safely() {
            check_all("A B C D a b c d", 8, &[3, 4, 5, 7]);
            check_all(WITH_FAILURES, 7, &[3, 5]);
            check_all(WITH_ROLES, 6, &[1, 3, 4, 5]);
        }
    }
}
