//! The table that compares the replicas of partitions before an operator gives anything up.

use std::{borrow::Borrow, cmp::Reverse};

use ottla_cluster::damage::{LogReport, PartitionReport, ReplicaReport};

use super::problem::offsets;
use crate::common::{
    failure::Failure,
    output::{Out, or_dash},
};

const COLUMNS: [&str; 9] = [
    "topic",
    "partition",
    "node",
    "state",
    "was in sync",
    "leader epoch",
    "end offset",
    "high watermark",
    "damage",
];

/// Prints each partition's replicas by descending leader epoch and end offset, unless the format is
/// JSON.
pub(crate) fn print(
    partitions: impl IntoIterator<Item: Borrow<PartitionReport>>,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut rows = Vec::new();
    for partition in partitions {
        let partition: &PartitionReport = partition.borrow();
        let replicas = most_complete_first(&partition.replicas);
        rows.extend(replicas.into_iter().map(|replica| cells(partition, replica)));
    }
    if out.is_json() || rows.is_empty() {
        return Ok(());
    }
    out.rows(&rows, &COLUMNS, Clone::clone)?;
    out.note("")
}

/// The replicas by descending leader epoch and end offset.
pub(crate) fn most_complete_first(replicas: &[ReplicaReport]) -> Vec<&ReplicaReport> {
    let mut replicas: Vec<_> = replicas.iter().collect();
    replicas
        .sort_by_key(|it| Reverse(it.log.as_ref().map(|log| (log.leader_epoch, log.end_offset))));
    replicas
}

/// Which replica an unclean election chooses.
pub(crate) const ELECTION_RULE: &str =
    "An unclean election chooses the most complete available replica.";

fn cells(partition: &PartitionReport, replica: &ReplicaReport) -> Vec<String> {
    let log = replica.log.as_ref();
    vec![
        partition.topic.clone(),
        partition.partition.to_string(),
        replica.node.to_string(),
        state(replica, partition.leader).to_owned(),
        if replica.was_in_sync { "yes" } else { "no" }.to_owned(),
        or_dash(log.and_then(|log| log.leader_epoch)),
        or_dash(log.map(|log| log.end_offset)),
        or_dash(log.map(|log| log.high_watermark)),
        damage_of(replica),
    ]
}

pub(crate) fn state(replica: &ReplicaReport, leader: Option<u32>) -> &'static str {
    match replica {
        ReplicaReport { fenced: true, .. } => "fenced",
        ReplicaReport { disk_offline: true, .. } => "disk offline",
        ReplicaReport { log: None, .. } => "unknown",
        _ if leader == Some(replica.node) => "leader",
        _ => "online",
    }
}

pub(crate) fn damage_of(replica: &ReplicaReport) -> String {
    let log = replica.log.as_ref().filter(|_| !replica.disk_offline);
    log.map_or_else(|| "unknown".to_owned(), damage)
}

fn damage(log: &LogReport) -> String {
    let ranges = offsets(log.damaged.iter().map(|damage| &damage.offsets));
    let parts = [
        (!ranges.is_empty()).then(|| format!("offsets {ranges}")),
        log.lost_tail.map(|reached| format!("lost tail (reached {reached})")),
        log.conflict.as_ref().map(|range| format!("conflict at {}", offsets([range]))),
    ];
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    if parts.is_empty() { "none".to_owned() } else { parts.join("; ") }
}
