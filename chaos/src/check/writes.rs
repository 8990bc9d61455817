//! What was acknowledged is there, once, where it was said to be, in the order of sending; and nobody
//! reads what was refused.

use std::collections::BTreeMap;

use super::{
    Anomaly, Kind,
    log::{Log, in_words},
};
use crate::history::{Number, Op, OpId, Outcome, Partition, Process, What, tiered::is_lossy};

struct Sent {
    id: OpId,
    process: Process,
    partition: Partition,
    /// Nobody waited for it, and it may have been written late.
    is_doubtful: bool,
}

pub(super) fn check(ops: &[Op], log: &Log) -> Vec<Anomaly> {
    let mut sent: BTreeMap<Number, Sent> = BTreeMap::new();
    let mut anomalies = Vec::new();
    let mut acknowledged: BTreeMap<(Partition, i64), (Number, OpId)> = BTreeMap::new();
    let mut last: BTreeMap<(Process, Partition), (i64, OpId)> = BTreeMap::new();
    for (id, op) in ops.iter().enumerate() {
        let What::Send { partition, number, outcome, .. } = &op.what else { continue };
        if is_lossy(*partition) {
            continue;
        }
        let is_doubtful = *outcome == Outcome::Doubtful;
        sent.insert(*number, Sent { id, process: op.process, partition: *partition, is_doubtful });
        let Outcome::Acknowledged(offset) = outcome else { continue };
        if *offset < 0 {
            if !log.has(*partition, *number) {
                let says = format!("record {number} was acknowledged, but is not in the final log");
                anomalies.push(Anomaly::at(Kind::LostWrite, *partition, says, &[id]));
            }
            continue;
        }
        let found = log.at(*partition, *offset);
        if found.map(|(number, _)| number) != Some(*number) {
            let says = format!(
                "record {number} was acknowledged at offset {offset}, but the final log has {}",
                in_words(found)
            );
            let proof: Vec<_> = [id].into_iter().chain(found.map(|(_, id)| id)).collect();
            anomalies.push(Anomaly::at(Kind::LostWrite, *partition, says, &proof));
        }
        if let Some((other, before)) = acknowledged.insert((*partition, *offset), (*number, id)) {
            let says = format!("records {other} and {number} were acknowledged at offset {offset}");
            anomalies.push(Anomaly::at(Kind::Disagreement, *partition, says, &[before, id]));
        }
        let last = last.entry((op.process, *partition)).or_insert((-1, id));
        if *offset <= last.0 {
            let says = format!("a later record was acknowledged at {offset}, after {}", last.0);
            anomalies.push(Anomaly::at(Kind::SendBackwards, *partition, says, &[last.1, id]));
        }
        *last = (*offset, id);
    }
    anomalies.extend(order(&sent, log));
    anomalies.extend(aborted(ops));
    anomalies
}

/// No record is read, by whomever, that its producer was told is not written.
fn aborted(ops: &[Op]) -> Vec<Anomaly> {
    let refused = ops.iter().enumerate().filter_map(|(id, op)| match &op.what {
        What::Send { number, outcome: Outcome::NotWritten(why), .. } => Some((*number, (id, why))),
        _ => None,
    });
    let mut refused: BTreeMap<Number, (OpId, &String)> = refused.collect();
    let mut anomalies = Vec::new();
    for (read, op) in ops.iter().enumerate() {
        let What::Poll { partition, records, .. } = &op.what else { continue };
        for (offset, number) in records {
            // Each is told of once.
            let Some((id, why)) = refused.remove(number) else { continue };
            let says = format!("record {number} is at offset {offset}, but was rejected: {why}");
            anomalies.push(Anomaly::at(Kind::AbortedRead, *partition, says, &[id, read]));
        }
    }
    anomalies
}

/// Each record of the log was sent there, is there once, and after what was sent before it.
fn order(sent: &BTreeMap<Number, Sent>, log: &Log) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    let mut places: BTreeMap<Number, i64> = BTreeMap::new();
    let mut last: BTreeMap<(Process, Partition), (Number, OpId)> = BTreeMap::new();
    for (partition, offset, number, read) in log.records() {
        let Some(wrote) = sent.get(&number).filter(|wrote| wrote.partition == partition) else {
            let says =
                format!("record {number} at offset {offset} was never sent to this partition");
            anomalies.push(Anomaly::at(Kind::Invented, partition, says, &[read]));
            continue;
        };
        if let Some(other) = places.insert(number, offset) {
            let says = format!("record {number} is at offsets {other} and {offset}");
            anomalies.push(Anomaly::at(Kind::Duplicate, partition, says, &[wrote.id, read]));
            continue;
        }
        if wrote.is_doubtful {
            continue;
        }
        let last = last.entry((wrote.process, partition)).or_insert((number, wrote.id));
        if wrote.id < last.1 {
            let says = format!("record {number} at offset {offset} follows record {}", last.0);
            let proof = [wrote.id, last.1, read];
            anomalies.push(Anomaly::at(Kind::Reordered, partition, says, &proof));
        }
        *last = (number, wrote.id);
    }
    anomalies
}
