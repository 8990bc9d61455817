//! Finds cycles of write-read edges (G1c): transactions that each read a record of the next.
//!
//! A transaction that reads its own record is a cycle of length one.

use std::collections::{BTreeMap, BTreeSet};

use super::{Anomaly, Index, Kind};
use crate::history::OpId;

pub(super) fn check(index: &Index<'_>) -> Vec<Anomaly> {
    // From each transaction to the transactions that it read from.
    let mut edges: BTreeMap<OpId, BTreeSet<OpId>> = BTreeMap::new();
    for (_, read) in index.reads() {
        let Some(reader) = read.transaction else { continue };
        let writers = read.records.iter().filter_map(|(_, number)| index.writes.get(number));
        edges.entry(reader).or_default().extend(writers.map(|write| write.op));
    }
    let mut anomalies = Vec::new();
    let mut finished = BTreeSet::new();
    // Depth-first search with an explicit stack, because a path can be as long as the history.
    while let Some(start) = edges.keys().next().copied() {
        let mut path = vec![start];
        let mut on_path = BTreeSet::from([start]);
        while let Some(reader) = path.last().copied() {
            match edges.get_mut(&reader).and_then(BTreeSet::pop_first) {
                Some(writer) if on_path.contains(&writer) => {
                    let cycle: Vec<_> =
                        path.iter().copied().skip_while(|op| *op != writer).collect();
                    let says = format!(
                        "a cycle of {} transactions, each of which read from the next (G1c)",
                        cycle.len()
                    );
                    let anomaly = Anomaly::of_cluster(Kind::ReadCycle, says);
                    anomalies.push(Anomaly { proof: cycle, ..anomaly });
                }
                Some(writer) if finished.contains(&writer) => {}
                Some(writer) => {
                    path.push(writer);
                    on_path.insert(writer);
                }
                None => {
                    path.pop();
                    on_path.remove(&reader);
                    edges.remove(&reader);
                    finished.insert(reader);
                }
            }
        }
    }
    anomalies
}
