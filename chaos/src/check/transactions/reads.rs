//! `read_committed` consumers receive every committed record, in order, and no other.

use std::collections::{BTreeMap, BTreeSet};

use super::{Anomaly, Index, Kind};
use crate::history::{Number, OpId, Partition, TransactionOutcome};

pub(super) fn check(index: &Index<'_>) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    let mut reported = BTreeSet::new();
    let mut positions = BTreeMap::new();
    for (id, read) in index.reads() {
        let partition = read.partition;
        let mut start = read.start;
        let position = match &mut start {
            Some(start) => start,
            None => positions.entry((index.ops[id].process, partition)).or_insert(0),
        };
        for (offset, number) in read.records.iter().copied() {
            if offset < *position {
                let says = format!("read offset {offset} at position {position}");
                anomalies.push(Anomaly::at(Kind::PollBackwards, partition, says, &[id]));
            } else if let Some(((_, skipped), (_, by))) =
                index.log.range((partition, *position)..(partition, offset)).next()
            {
                let says = format!("read offset {offset}, skipping committed offset {skipped}");
                anomalies.push(Anomaly::at(Kind::PollSkip, partition, says, &[id, *by]));
            }
            *position = offset + 1;
            let anomaly = judge(index, id, partition, offset, number);
            anomalies.extend(anomaly.filter(|it| reported.insert((number, it.kind))));
        }
    }
    anomalies
}

/// Checks one record that the operation `read` returned.
fn judge(
    index: &Index<'_>,
    read: OpId,
    partition: Partition,
    offset: i64,
    number: Number,
) -> Option<Anomaly> {
    let record = format!("record {number} was read at offset {offset}");
    let Some(write) = index.writes.get(&number).filter(|it| it.send.partition == partition) else {
        let says = format!("{record}, but was never sent to this partition");
        return Some(Anomaly::at(Kind::Invented, partition, says, &[read]));
    };
    let read_us = index.ops[read].ended_us.unwrap_or(u64::MAX);
    let in_log = index.log.get(&(partition, offset)).map(|(number, _)| *number);
    let (kind, but) = if write.transaction.outcome == TransactionOutcome::Aborted {
        (Kind::AbortedRead, "its transaction did not commit (G1a)".to_owned())
    } else if write.transaction.commit_us.is_none_or(|commit_us| read_us < commit_us) {
        (Kind::UncommittedRead, "its transaction was still open".to_owned())
    } else if let Some(acknowledged) = write.send.offset.filter(|it| *it >= 0 && *it != offset) {
        (Kind::Disagreement, format!("it was acknowledged at offset {acknowledged}"))
    } else if in_log != Some(number) {
        (Kind::LostRead, "the final read did not return it there".to_owned())
    } else {
        return None;
    };
    Some(Anomaly::at(kind, partition, format!("{record}, but {but}"), &[write.op, read]))
}
