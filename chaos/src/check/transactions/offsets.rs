//! Exactly-once processing: group offsets commit together with the records produced for them.
//!
//! At the end of a run, each input record below the group's committed offset has exactly one output
//! record, and no other input record has any.

use std::collections::BTreeMap;

use super::{Anomaly, Index, Kind};
use crate::history::{Number, Op, OpId, Partition, TransactionOutcome, What};

/// The latest committed offset that the history has for each partition.
fn committed(ops: &[Op]) -> BTreeMap<Partition, (i64, OpId)> {
    let offsets = ops.iter().enumerate().filter_map(|(id, op)| match op.what {
        What::Committed { partition, offset } => Some((partition, (offset, id))),
        _ => None,
    });
    offsets.collect()
}

pub(super) fn check(index: &Index<'_>) -> Vec<Anomaly> {
    // For each input record, the transactions whose output for it is visible.
    let mut outputs: BTreeMap<Number, Vec<OpId>> = BTreeMap::new();
    for write in index.writes.values().filter(|it| index.offsets.contains_key(&it.send.number)) {
        if let Some(input) = write.send.input {
            outputs.entry(input).or_default().push(write.op);
        }
    }
    let committed = committed(index.ops);
    let mut anomalies = Vec::new();
    for ((partition, offset), (number, read)) in &index.log {
        let outputs = outputs.get(number).map_or(&[][..], Vec::as_slice);
        let input = format!("input record {number} at offset {offset}");
        if outputs.len() > 1 {
            let says = format!("{input} has {} output records", outputs.len());
            anomalies.push(Anomaly::at(Kind::ProcessedTwice, *partition, says, outputs));
        }
        let Some((position, fetch)) = committed.get(partition) else { continue };
        let (has, evidence) = match outputs.first() {
            None if offset < position => ("no output", *read),
            Some(transaction) if offset >= position => ("an output", *transaction),
            _ => continue,
        };
        let says = format!("{input} has {has}, but the group's committed offset is {position}");
        anomalies.push(Anomaly::at(Kind::TornOffsets, *partition, says, &[evidence, *fetch]));
    }
    anomalies
}

/// Reports a committed record in partitions `0..inputs` for which no output may have committed.
pub(crate) fn unprocessed(ops: &[Op], inputs: Partition) -> Option<Anomaly> {
    let mut ends: BTreeMap<Partition, (i64, OpId)> = BTreeMap::new();
    let mut positions: BTreeMap<Partition, i64> = BTreeMap::new();
    for (id, op) in ops.iter().enumerate() {
        let What::Transaction(transaction) = &op.what else { continue };
        if transaction.outcome == TransactionOutcome::Aborted {
            continue;
        }
        for (partition, offset) in &transaction.offsets {
            let position = positions.entry(*partition).or_default();
            *position = (*position).max(*offset);
        }
        if transaction.outcome == TransactionOutcome::Committed {
            for send in transaction.sends.iter().filter(|send| send.partition < inputs) {
                let end = ends.entry(send.partition).or_default();
                *end = (*end).max((send.offset.map_or(0, |offset| offset + 1), id));
            }
        }
    }
    ends.into_iter().find_map(|(partition, (end, id))| {
        let position = positions.get(&partition).copied().unwrap_or_default();
        let says = format!("the group stays at offset {position}, but input is committed to {end}");
        (position < end).then(|| Anomaly::at(Kind::Unread, partition, says, &[id]))
    })
}
