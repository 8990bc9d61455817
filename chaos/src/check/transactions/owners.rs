//! A KIP-848 coordinator assigns a partition only after its previous owner has released it.
//!
//! Two members may both believe that they own a partition: one was fenced during a pause or a
//! network partition and does not know yet. A successful heartbeat does not rule that out, because a
//! deposed coordinator can still respond. So an overlap is reported only with this evidence:
//!
//! - The first owner released the partition and then reached a higher member epoch without
//!   rejoining. A new epoch is a replicated write, so it was a member until the release.
//! - The second owner received the partition before that release, at an epoch no lower than the one
//!   at which the first received it. Its assignment is therefore not an outdated one.

use std::collections::BTreeMap;

use super::{Anomaly, Kind};
use crate::history::{Op, OpId, Ownership, Partition, Process, What};

/// The time during which one member used one partition.
struct Tenure {
    process: Process,
    partition: Partition,
    acquired: OpId,
    acquired_us: u64,
    epoch: i32,
    /// The operation that released it, if the member provably was in the group until then.
    released: Option<OpId>,
}

fn changes(ops: &[Op]) -> BTreeMap<Process, Vec<(OpId, &Ownership)>> {
    let mut changes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (id, op) in ops.iter().enumerate() {
        if let What::Owned(ownership) = &op.what {
            changes.entry(op.process).or_default().push((id, ownership));
        }
    }
    changes
}

fn tenures(ops: &[Op]) -> Vec<Tenure> {
    let mut tenures = Vec::new();
    for (process, changes) in changes(ops) {
        for membership in changes.chunk_by(|(_, a), (_, b)| a.membership == b.membership) {
            let last_epoch = membership.last().map_or(0, |(_, last)| last.epoch);
            let mut before: &[Partition] = &[];
            for (at, (id, owned)) in membership.iter().enumerate() {
                for partition in owned.partitions.iter().filter(|it| !before.contains(it)) {
                    let released = membership[at..]
                        .iter()
                        .find(|(_, later)| !later.partitions.contains(partition))
                        .filter(|(_, release)| release.epoch < last_epoch);
                    tenures.push(Tenure {
                        process,
                        partition: *partition,
                        acquired: *id,
                        acquired_us: ops[*id].ended_us.unwrap_or(u64::MAX),
                        epoch: owned.epoch,
                        released: released.map(|(id, _)| *id),
                    });
                }
                before = &owned.partitions;
            }
        }
    }
    tenures
}

pub(super) fn check(ops: &[Op]) -> Vec<Anomaly> {
    let tenures = tenures(ops);
    let mut anomalies = Vec::new();
    for first in &tenures {
        let Some(released) = first.released else { continue };
        let held_us = first.acquired_us..ops[released].began_us;
        let overlapping = tenures.iter().filter(|second| {
            (second.partition == first.partition && second.process != first.process)
                && (second.epoch >= first.epoch && held_us.contains(&second.acquired_us))
        });
        for second in overlapping {
            let says = format!(
                "member {} received it at epoch {}, {} µs before member {} released it",
                second.process,
                second.epoch,
                held_us.end - second.acquired_us,
                first.process
            );
            let proof = [first.acquired, second.acquired, released];
            anomalies.push(Anomaly::at(Kind::TwoOwners, first.partition, says, &proof));
        }
    }
    anomalies
}

/// Reports a partition in `0..partitions` that does not have exactly one owner at the end of `ops`.
pub(crate) fn unconverged(ops: &[Op], partitions: Partition) -> Option<Anomaly> {
    let changes = changes(ops);
    (0..partitions).find_map(|partition| {
        let latest = changes.values().filter_map(|changes| changes.last());
        let owners = latest.filter(|(_, owned)| owned.partitions.contains(&partition));
        let owners: Vec<_> = owners.map(|(id, _)| *id).collect();
        let says = format!("the group has not converged: {} members own it", owners.len());
        (owners.len() != 1).then(|| Anomaly::at(Kind::Unconverged, partition, says, &owners))
    })
}
