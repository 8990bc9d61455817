//! Changes of topics are linearizable: some order of them, in which none is before one that had
//! ended before it began, explains every answer of the controller, and what each node knows in the
//! end. What nodes tell before may be older, but not for long; and no node goes back in what it
//! tells. Replicas that were to be moved are.
//!
//! A change of unknown outcome may take effect at any time after it began, or never, which is as
//! well as after everything else.
//!
//! References: Herlihy & Wing, *Linearizability*; Lowe, *Testing for linearizability* (the
//! algorithm, which is `todc-utils`').

use std::collections::BTreeMap;

use todc_utils::{
    linearizability::{
        WGLChecker,
        history::{Action, History as Actions},
    },
    specifications::Specification,
};

use super::{Anomaly, Kind};
use crate::history::{Answer, Change, Op, OpId, Partition, Process, What};

/// How old what a node tells may be. Longer than any fault that keeps a node from hearing of
/// changes while clients reach it.
const STALE_MAX_US: u64 = 30_000_000;

/// What the controller was asked, and said.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Asked {
    change: Change,
    answer: Answer,
}

/// A topic, where it exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Topic {
    partitions: i32,
    /// For how long it keeps records.
    hours: u32,
}

/// What a new topic has.
const HOURS: u32 = 168;

/// A topic during the search for an order.
///
/// The search would try every subset of the changes of unknown outcome between two other operations.
/// Whatever such a subset does, a deletion, a creation, a growth and a new config do in this order, or
/// some of them. So only those are tried, and the others take effect after the end.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Search {
    topic: Option<Topic>,
    /// The [`rank`] of the last operation, or zero if its outcome is known.
    rank: u8,
    has_ended: bool,
}

impl Specification for Search {
    type State = Self;
    /// `None` follows all operations whose outcome is known.
    type Operation = Option<Asked>;

    fn init() -> Self {
        Self::default()
    }

    fn apply(asked: &Option<Asked>, state: &Self) -> (bool, Self) {
        let Some(asked) = asked.filter(|_| !state.has_ended) else {
            return (true, Self { has_ended: true, ..*state });
        };
        let (expected, topic) = decided(asked.change, state.topic);
        if asked.answer == Answer::Unknown {
            let rank = rank(asked.change);
            (topic != state.topic && rank > state.rank, Self { topic, rank, ..*state })
        } else {
            (asked.answer == expected, Self { topic, rank: 0, ..*state })
        }
    }
}

const fn rank(change: Change) -> u8 {
    match change {
        Change::Look | Change::Read => 0,
        Change::Delete => 1,
        Change::Create { .. } => 2,
        Change::Grow { .. } => 3,
        Change::Configure { .. } => 4,
    }
}

/// What the answer is, and what the topic is then.
fn decided(change: Change, topic: Option<Topic>) -> (Answer, Option<Topic>) {
    let Some(Topic { partitions: has, hours: kept }) = topic else {
        return match change {
            Change::Create { partitions } => {
                (Answer::Done, Some(Topic { partitions, hours: HOURS }))
            }
            _ => (Answer::Missing, None),
        };
    };
    match change {
        Change::Create { .. } | Change::Look => (Answer::Exists, topic),
        Change::Delete => (Answer::Done, None),
        Change::Grow { partitions } if partitions > has => {
            (Answer::Done, Some(Topic { partitions, hours: kept }))
        }
        Change::Grow { .. } => (Answer::HasAsMany, topic),
        Change::Configure { hours } => (Answer::Done, Some(Topic { partitions: has, hours })),
        Change::Read => (Answer::Is { partitions: has, hours: kept }, topic),
    }
}

/// One of the changes of a topic.
#[derive(Debug, Clone, Copy)]
struct Call {
    id: OpId,
    began_us: u64,
    /// None where its outcome is not known.
    ended_us: Option<u64>,
    asked: Asked,
}

pub(super) fn check(ops: &[Op]) -> Vec<Anomaly> {
    let mut calls: BTreeMap<&str, Vec<Call>> = BTreeMap::new();
    for (id, op) in ops.iter().enumerate() {
        let What::Admin { topic, change, answer, .. } = &op.what else { continue };
        // What was asked of nobody, or refused, neither changed anything nor tells anything.
        if *answer != Answer::NotDone {
            let known = *answer != Answer::Unknown;
            let ended_us = op.ended_us.filter(|_| known);
            let asked = Asked { change: *change, answer: *answer };
            let call = Call { id, began_us: op.began_us, ended_us, asked };
            calls.entry(topic).or_default().push(call);
        }
    }
    let mut anomalies = Vec::new();
    for (topic, calls) in &calls {
        if !is_linearizable(calls) {
            let says = format!("the admin operations on {topic} are not linearizable");
            let proof = calls.iter().map(|call| call.id).collect();
            anomalies.push(Anomaly { proof, ..Anomaly::of_cluster(Kind::NotLinearizable, says) });
        }
    }
    anomalies.extend(stale(ops, &calls));
    anomalies.extend(back(ops));
    anomalies.extend(not_moved(ops));
    anomalies
}

fn is_linearizable(calls: &[Call]) -> bool {
    let end = (u64::MAX - 1, calls.len());
    let mut actions = vec![
        ((end.0, 0), (end.1, Action::Call(None))),
        ((end.0, 1), (end.1, Action::Response(None))),
    ];
    for (process, call) in calls.iter().enumerate() {
        actions.push(((call.began_us, 0), (process, Action::Call(Some(call.asked)))));
        // Where an end and a beginning share their moment, each may be the earlier one.
        let ended_us = call.ended_us.unwrap_or(u64::MAX);
        actions.push(((ended_us, 1), (process, Action::Response(Some(call.asked)))));
    }
    actions.sort_by_key(|(at, _)| *at);
    let actions: Vec<_> = actions.into_iter().map(|(_, action)| action).collect();
    WGLChecker::<Search>::is_linearizable(Actions::from_actions(actions))
}

/// What a topic was when an answer began that is told of much later, if that is beyond doubt.
fn settled(calls: &[Call], told_from_us: u64, told_until_us: u64) -> Option<(Option<i32>, OpId)> {
    let long_ago = told_from_us.checked_sub(STALE_MAX_US)?;
    let begun = calls.iter().filter(|call| call.began_us < told_until_us);
    let mut changes: Vec<&Call> = Vec::new();
    for call in begun {
        let ended_us = call.ended_us?;
        if ended_us >= long_ago {
            return None;
        }
        if call.asked.answer == Answer::Done
            && !matches!(call.asked.change, Change::Configure { .. })
        {
            changes.push(call);
        }
    }
    changes.sort_by_key(|call| call.began_us);
    let apart = changes.windows(2).all(|pair| pair[0].ended_us < Some(pair[1].began_us));
    let last = changes.last().filter(|_| apart)?;
    let topic = match last.asked.change {
        Change::Create { partitions } | Change::Grow { partitions } => Some(partitions),
        Change::Delete | Change::Configure { .. } | Change::Look | Change::Read => None,
    };
    Some((topic, last.id))
}

fn stale(ops: &[Op], calls: &BTreeMap<&str, Vec<Call>>) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    for (id, op) in ops.iter().enumerate() {
        let What::Told { node, controller: Some(_), topics, .. } = &op.what else { continue };
        for (topic, calls) in calls {
            let until_us = op.ended_us.unwrap_or(op.began_us);
            let Some((due, by)) = settled(calls, op.began_us, until_us) else { continue };
            let told = topics.get(*topic).copied();
            if told != due {
                let says = format!(
                    "node {node} reported {topic} with {}, long after it had {}",
                    partitions(told),
                    partitions(due)
                );
                let anomaly = Anomaly::of_cluster(Kind::StaleMetadata, says);
                anomalies.push(Anomaly { proof: vec![by, id], ..anomaly });
            }
        }
    }
    anomalies
}

fn partitions(count: Option<i32>) -> String {
    count
        .map_or_else(|| "no partitions (no such topic)".to_owned(), |it| format!("{it} partitions"))
}

/// Who asks a node asks it one time after the other.
fn back(ops: &[Op]) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    let mut newest: BTreeMap<(Process, u32, Partition), (i32, OpId)> = BTreeMap::new();
    for (id, op) in ops.iter().enumerate() {
        let What::Told { node, leaders, .. } = &op.what else { continue };
        for (partition, _, epoch) in leaders {
            let newest = newest.entry((op.process, *node, *partition)).or_insert((*epoch, id));
            if *epoch < newest.0 {
                let says = format!("node {node} reported leader epoch {epoch} after {}", newest.0);
                let proof = [newest.1, id];
                anomalies.push(Anomaly::at(Kind::MetadataBack, *partition, says, &proof));
            }
            *newest = (*epoch, id);
        }
    }
    anomalies
}

/// The last move of each partition must have been seen: before that, only another move may take its
/// place, as the balancer leaves alone what is on the move.
fn not_moved(ops: &[Op]) -> Vec<Anomaly> {
    let mut awaited: BTreeMap<Partition, (&[i32], OpId)> = BTreeMap::new();
    for (id, op) in ops.iter().enumerate() {
        match &op.what {
            What::Moved { partition, replicas, done: true } => {
                awaited.insert(*partition, (replicas, id));
            }
            // It may come about or not.
            What::Moved { partition, .. } => drop(awaited.remove(partition)),
            What::Told { replicas, .. } => {
                for (partition, held) in replicas {
                    let is_there = |(wanted, _): &(&[i32], OpId)| {
                        wanted.iter().all(|node| held.contains(node))
                    };
                    if awaited.get(partition).is_some_and(is_there) {
                        awaited.remove(partition);
                    }
                }
            }
            _ => {}
        }
    }
    let anomaly = |(partition, (wanted, id)): (Partition, (&[i32], OpId))| {
        let says = format!("no node ever reported the reassigned replicas {wanted:?}");
        Anomaly::at(Kind::NotMoved, partition, says, &[id])
    };
    awaited.into_iter().map(anomaly).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CREATE: Change = Change::Create { partitions: 2 };
    const CONFIGURE: Change = Change::Configure { hours: 5 };

    fn asked(from_us: u64, to_us: u64, change: Change, answer: Answer) -> Op {
        let what = What::Admin { node: 1, topic: "t".to_owned(), change, answer };
        Op { process: 1, began_us: from_us, ended_us: Some(to_us), what }
    }

    fn told(at_us: u64, partitions: Option<i32>, epoch: i32) -> Op {
        let topics = partitions.map(|count| ("t".to_owned(), count)).into_iter().collect();
        let (leaders, replicas) = (vec![(0, 1, epoch)], vec![(0, vec![1, 2])]);
        let what = What::Told { node: 1, controller: Some(1), topics, leaders, replicas };
        Op { process: 2, began_us: at_us, ended_us: Some(at_us), what }
    }

    fn kinds(ops: &[Op]) -> Vec<Kind> {
        check(ops).into_iter().map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn answers_that_an_order_explains_pass() {
        let one_after_the_other = [
            asked(1, 2, Change::Look, Answer::Missing),
            asked(3, 4, CREATE, Answer::Done),
            asked(5, 6, CREATE, Answer::Exists),
            asked(6, 7, CONFIGURE, Answer::Done),
            asked(7, 8, Change::Grow { partitions: 2 }, Answer::HasAsMany),
            asked(9, 10, Change::Grow { partitions: 3 }, Answer::Done),
            asked(11, 12, Change::Delete, Answer::Done),
            asked(13, 14, Change::Delete, Answer::Missing),
        ];
        assert_eq!(kinds(&one_after_the_other), []);
        let at_once = [
            asked(1, 9, CREATE, Answer::Done),
            asked(2, 8, Change::Delete, Answer::Done),
            asked(3, 7, Change::Look, Answer::Exists),
        ];
        assert_eq!(kinds(&at_once), []);
    }

    #[test]
    fn many_changes_of_unknown_outcome_do_not_exhaust_the_search() {
        let changes = [CREATE, CONFIGURE, Change::Grow { partitions: 3 }, Change::Delete];
        let unknown =
            (0..40).map(|at| asked(at, at + 1, changes[at as usize % 4], Answer::Unknown));
        let mut ops: Vec<_> = unknown.collect();
        ops.push(asked(50, 51, Change::Read, Answer::Is { partitions: 3, hours: 5 }));
        assert_eq!(kinds(&ops), []);
        ops.last_mut().unwrap().what =
            asked(0, 0, Change::Read, Answer::Is { partitions: 4, hours: 5 }).what;
        assert_eq!(kinds(&ops), [Kind::NotLinearizable]);
    }

    #[test]
    fn a_change_of_unknown_outcome_may_come_about_later_or_never() {
        let unknown = asked(1, 2, CREATE, Answer::Unknown);
        let later = asked(3, 4, Change::Look, Answer::Missing);
        let then = asked(5, 6, Change::Look, Answer::Exists);
        assert_eq!(kinds(&[unknown.clone(), later.clone(), then.clone()]), []);
        assert_eq!(kinds(&[unknown.clone(), later]), []);
        let gone_again = [unknown, then, asked(7, 8, Change::Look, Answer::Missing)];
        assert_eq!(kinds(&gone_again), [Kind::NotLinearizable]);
    }

    #[test]
    fn an_answer_from_before_a_change_is_found() {
        let forgotten =
            [asked(1, 2, CREATE, Answer::Done), asked(3, 4, Change::Look, Answer::Missing)];
        assert_eq!(kinds(&forgotten), [Kind::NotLinearizable]);
        let twice = [asked(1, 2, CREATE, Answer::Done), asked(3, 4, CREATE, Answer::Done)];
        assert_eq!(kinds(&twice), [Kind::NotLinearizable]);
        let undead = [
            asked(1, 2, CREATE, Answer::Done),
            asked(3, 4, Change::Delete, Answer::Done),
            asked(5, 6, Change::Delete, Answer::Done),
        ];
        assert_eq!(kinds(&undead), [Kind::NotLinearizable]);
        let forgotten =
            [asked(1, 2, CREATE, Answer::Done), asked(3, 4, CONFIGURE, Answer::Missing)];
        assert_eq!(kinds(&forgotten), [Kind::NotLinearizable]);
    }

    #[test]
    fn a_node_that_does_not_know_every_change_in_the_end_is_found() {
        let knows = |partitions, hours| Answer::Is { partitions, hours };
        let grown = Change::Grow { partitions: 3 };
        let changes = [
            asked(1, 2, CREATE, Answer::Done),
            asked(3, 4, CONFIGURE, Answer::Done),
            asked(5, 6, grown, Answer::Done),
        ];
        let with = |answer| [&changes[..], &[asked(7, 8, Change::Read, answer)]].concat();
        assert_eq!(kinds(&with(knows(3, 5))), []);
        assert_eq!(kinds(&with(knows(3, HOURS))), [Kind::NotLinearizable]);
        assert_eq!(kinds(&with(knows(2, 5))), [Kind::NotLinearizable]);
        assert_eq!(kinds(&with(Answer::Missing)), [Kind::NotLinearizable]);
        // A change of unknown outcome may have come about, but for all nodes.
        let unknown = asked(5, 6, Change::Configure { hours: 9 }, Answer::Unknown);
        let read = |hours| asked(7, 8, Change::Read, Answer::Is { partitions: 2, hours });
        let [made, set, _] = changes;
        assert_eq!(kinds(&[made.clone(), set.clone(), unknown.clone(), read(9)]), []);
        assert_eq!(kinds(&[made.clone(), set.clone(), unknown.clone(), read(5)]), []);
        let back = asked(9, 10, Change::Read, Answer::Is { partitions: 2, hours: 5 });
        assert_eq!(kinds(&[made, set, unknown, read(9), back]), [Kind::NotLinearizable]);
    }

    #[test]
    fn replicas_that_never_move_are_found() {
        let moved = |replicas: &[i32], done| {
            let what = What::Moved { partition: 0, replicas: replicas.to_vec(), done };
            Op { process: 3, began_us: 1, ended_us: Some(2), what }
        };
        let told = || told(3, None, 1);
        assert_eq!(kinds(&[moved(&[2, 1], true), told()]), []);
        assert_eq!(kinds(&[moved(&[2, 3], true), told()]), [Kind::NotMoved]);
        // Another move came between, or may have.
        assert_eq!(kinds(&[moved(&[2, 3], true), moved(&[2, 1], true), told()]), []);
        assert_eq!(kinds(&[moved(&[2, 3], true), moved(&[3, 1], false), told()]), []);
    }

    #[test]
    fn a_node_may_be_late_but_not_for_long() {
        let made = || asked(1, 2, CREATE, Answer::Done);
        let soon = STALE_MAX_US;
        assert_eq!(kinds(&[made(), told(soon, None, 1)]), []);
        assert_eq!(kinds(&[made(), told(2 * soon, Some(2), 1)]), []);
        assert_eq!(kinds(&[made(), told(2 * soon, None, 1)]), [Kind::StaleMetadata]);
        assert_eq!(kinds(&[made(), told(2 * soon, Some(3), 1)]), [Kind::StaleMetadata]);
        // It says that it is cut off.
        let mut cut_off = told(2 * soon, None, 1);
        if let What::Told { controller, .. } = &mut cut_off.what {
            *controller = None;
        }
        assert_eq!(kinds(&[made(), cut_off]), []);
        // Whoever changes it may be the reason.
        let unknown = asked(3, 4, Change::Delete, Answer::Unknown);
        assert_eq!(kinds(&[made(), unknown, told(2 * soon, None, 1)]), []);
    }

    #[test]
    fn a_node_that_goes_back_is_found() {
        assert_eq!(kinds(&[told(1, None, 4), told(2, None, 5), told(3, None, 5)]), []);
        assert_eq!(kinds(&[told(1, None, 5), told(2, None, 4)]), [Kind::MetadataBack]);
    }
}
