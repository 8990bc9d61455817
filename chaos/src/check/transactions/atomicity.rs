//! The final read returns all records of a transaction or none, once each and in order.

use std::collections::BTreeMap;

use super::{Anomaly, Index, Kind};
use crate::history::TransactionOutcome;

pub(super) fn check(index: &Index<'_>) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    for (id, transaction) in index.transactions() {
        let mut report = |kind, partition, says: String| {
            anomalies.push(Anomaly { kind, partition, says, proof: vec![id] });
        };
        let name = &transaction.transactional_id;
        let is_committed = transaction.outcome == TransactionOutcome::Committed;
        if is_committed && transaction.zombie {
            let says = format!("a producer of {name} committed after it had been replaced");
            report(Kind::ZombieCommit, None, says);
        }
        let mut missing = Vec::new();
        let mut last_offsets = BTreeMap::new();
        for send in &transaction.sends {
            let (partition, number) = (send.partition, send.number);
            let Some(offsets) = index.offsets.get(&number) else {
                missing.push(send);
                continue;
            };
            if offsets.len() > 1 {
                let says = format!("record {number} is at offsets {offsets:?}");
                report(Kind::Duplicate, Some(partition), says);
            }
            if last_offsets.insert(partition, offsets[0]).is_some_and(|last| last > offsets[0]) {
                let says = format!("record {number} precedes an earlier record of its transaction");
                report(Kind::Reordered, Some(partition), says);
            }
        }
        let Some(first) = missing.first() else { continue };
        let (absent, all) = (missing.len(), transaction.sends.len());
        if absent < all {
            let says = format!(
                "{absent} of the {all} records of a transaction of {name} are missing, including \
                 record {}",
                first.number
            );
            report(Kind::TornTransaction, Some(first.partition), says);
        } else if is_committed {
            let says =
                format!("a transaction of {name} committed, but all its records are missing");
            report(Kind::LostTransaction, Some(first.partition), says);
        }
    }
    anomalies
}
