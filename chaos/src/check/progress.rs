//! What was acknowledged is read in the end by every consumer that goes on: Jepsen's "unseen" must
//! go to none. Apart from the other rules, as it holds only of runs that wait for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use super::{Anomaly, Kind};
use crate::history::{
    Answer, Change, History, Op, OpId, Outcome, Partition, Process, Reading, What,
};

/// How soon after the last fault all partitions must take writes again. A client that was cut off
/// waits for as long as its request takes to time out.
pub const WRITTEN_AGAIN: Duration = Duration::from_secs(15);

/// Where partitions below `count` have taken no write since the last fault was `over`.
#[must_use]
pub fn unwritten(history: &History, count: Partition, over: Instant) -> Option<Anomaly> {
    let silent = (0..count).filter(|partition| history.first_after(*partition, over).is_none());
    let silent: Vec<_> = silent.map(|partition| partition.to_string()).collect();
    let says = format!("no write to partition {} within {WRITTEN_AGAIN:?}", silent.join(", "));
    (!silent.is_empty()).then(|| Anomaly::of_cluster(Kind::Unavailable, says))
}

/// Where the controller has decided no change of a topic, in time, that was begun since the last fault
/// was `over`.
#[must_use]
pub fn undecided(history: &History, over: Instant) -> Option<Anomaly> {
    let over_us = (over - history.began()).as_micros();
    let by_us = over_us + WRITTEN_AGAIN.as_micros();
    let is_decided = |op: &Op| match &op.what {
        What::Admin { change, answer, .. } => {
            let by_controller = *change != Change::Read;
            let is_known = !matches!(answer, Answer::NotDone | Answer::Unknown);
            let is_since = u128::from(op.began_us) >= over_us;
            let is_in_time = op.ended_us.is_some_and(|ended| u128::from(ended) <= by_us);
            by_controller && is_known && is_since && is_in_time
        }
        _ => false,
    };
    let says = format!("no topic change succeeded within {WRITTEN_AGAIN:?}");
    let is_any = history.ops().iter().rev().any(is_decided);
    (!is_any).then(|| Anomaly::of_cluster(Kind::Unavailable, says))
}

/// Where consumers that read along, and the group, are behind what is acknowledged. There is a group
/// beside `readers`, who may have been given nothing at all.
#[must_use]
pub fn unread(ops: &[Op], readers: &BTreeSet<Process>) -> Vec<Anomaly> {
    let mut ends: BTreeMap<Partition, (i64, OpId)> = BTreeMap::new();
    let mut along: BTreeMap<(Process, Partition), i64> = BTreeMap::new();
    let mut readers = readers.clone();
    let mut stored: BTreeMap<Partition, i64> = BTreeMap::new();
    let mut has_group = !readers.is_empty();
    for (id, op) in ops.iter().enumerate() {
        match &op.what {
            What::Send { partition, outcome: Outcome::Acknowledged(offset), .. } => {
                let end = ends.entry(*partition).or_insert((0, id));
                *end = (*end).max((offset + 1, id));
            }
            What::Poll { reading: Reading::Along, partition, records, .. } => {
                readers.insert(op.process);
                let due = along.entry((op.process, *partition)).or_default();
                *due = records.last().map_or(*due, |(offset, _)| offset + 1);
            }
            What::Assigned { .. } => has_group = true,
            What::Commit { partition, offset } => {
                has_group = true;
                let stored = stored.entry(*partition).or_default();
                *stored = (*stored).max(*offset);
            }
            _ => {}
        }
    }
    let mut anomalies = Vec::new();
    for (partition, (end, id)) in ends {
        let mut behind = |who: &str, at: i64| {
            if at < end {
                let says = format!("{who} is at offset {at}, but {end} was acknowledged");
                anomalies.push(Anomaly::at(Kind::Unread, partition, says, &[id]));
            }
        };
        for reader in &readers {
            let at = along.get(&(*reader, partition)).copied().unwrap_or_default();
            behind(&format!("consumer {reader}"), at);
        }
        if has_group {
            behind("the group", stored.get(&partition).copied().unwrap_or_default());
        }
    }
    anomalies
}
