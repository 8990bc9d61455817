//! The choice of voters, in examples and in every small cluster.
//!
//! A node is written as its rack, or `x` for none, in upper case if it votes. The suffixes are `!`
//! for not ready, `*` for controller only, `-` for broker only and `~` for drained.

use super::{Candidate, NodeId, ProcessRoles, Score, Step, next_step, select};

type Node = Candidate<'static>;

fn parse(text: &str) -> Vec<Node> {
    let node = |(id, word): (u32, &str)| Candidate {
        node: NodeId(id),
        rack: ["a", "b", "c", "d"].into_iter().find(|rack| word[..1].eq_ignore_ascii_case(rack)),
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
        check(spare(after, |it| it.is_ready) >= spare(before, |it| it.is_ready), "less tolerance");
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
        let outage = nodes.iter().map(|it| Candidate { is_ready: it.rack != Some(lost), ..*it });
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
