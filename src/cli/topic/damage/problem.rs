//! Puts a damage report into words, for the commands, the doctor and the console.

use std::{borrow::Borrow, ops::Range};

use ottla_cluster::damage::{LogReport, PartitionReport, Report};

use crate::common::output::join;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Leaderless,
    Restoring,
    Unrepairable,
    Conflict,
    Repairing,
    LostTail,
}

impl Kind {
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Leaderless => "leaderless",
            Self::Restoring => "restoring",
            Self::Unrepairable => "no intact copy",
            Self::Conflict => "conflict",
            Self::Repairing => "repairing",
            Self::LostTail => "lost tail",
        }
    }

    pub(crate) const fn needs_operator(self) -> bool {
        !matches!(self, Self::Repairing | Self::LostTail)
    }

    /// No step loses data: `accept-loss` only previews without `--execute`, or with `--dry-run`.
    pub(crate) fn next_step(self, topic: &str, partition: i32) -> String {
        let preview = format!("'ottla topic accept-loss {topic} --partition {partition}'");
        match self {
            Self::Leaderless => format!(
                "start the nodes of its replicas, with their disks mounted; if that is impossible \
                 or does not help, {preview} shows what an unclean election would lose"
            ),
            Self::Restoring => format!(
                "wait for the restore. If its node logs a damaged or missing object, put that back or \
                 follow the remedy in the log; to give records up, see 'ottla topic restore {topic} --accept-loss --dry-run'"
            ),
            Self::Unrepairable => format!(
                "start every node that has a replica; if none has the records, {preview} shows \
                 what would be lost. A mirror's source may still have them; see \
                 docs/links/mirroring.md. The node's log shows whether the object store has a copy \
                 that it cannot use"
            ),
            Self::Conflict => format!(
                "keep the follower's files, which may be the only copy of these records; {preview} \
                 shows the choices"
            ),
            Self::Repairing => {
                "wait for the repair, keep the other replicas running, and check the node's disk"
                    .to_owned()
            }
            Self::LostTail => {
                "keep the other replicas running until this one is in sync, and check the node's \
                 disk"
                    .to_owned()
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct Problem<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: i32,
    /// `None` if it concerns the whole partition.
    pub(crate) node: Option<u32>,
    pub(crate) kind: Kind,
    pub(crate) detail: String,
}

/// Every problem in the report, in its order.
pub(crate) fn all(report: &Report) -> Vec<Problem<'_>> {
    let mut problems = Vec::new();
    for one in &report.partitions {
        let (topic, partition) = (one.topic.as_str(), one.partition);
        let mut add =
            |node, kind, detail| problems.push(Problem { topic, partition, node, kind, detail });
        if one.restoring {
            let detail = match one.restored_by {
                Some(node) => format!("node {node} is restoring it from the object store"),
                None => "its restore from the object store waits for a node to start".to_owned(),
            };
            add(None, Kind::Restoring, detail);
        } else if one.leader.is_none() {
            add(None, Kind::Leaderless, leaderless_cause(one));
        }
        for replica in &one.replicas {
            for (kind, detail) in replica.log.iter().flat_map(of_log) {
                add(Some(replica.node), kind, detail);
            }
        }
    }
    problems
}

fn leaderless_cause(partition: &PartitionReport) -> String {
    if partition.waiting_for.is_empty() {
        return "no replica is known to have every committed record".to_owned();
    }
    let awaited = partition.replicas.iter().filter(|it| partition.waiting_for.contains(&it.node));
    let awaited = awaited.map(|replica| {
        let disk = if replica.disk_offline { "the disk of " } else { "" };
        format!("{disk}node {}", replica.node)
    });
    format!("waiting for {}", awaited.collect::<Vec<_>>().join(", "))
}

fn of_log(log: &LogReport) -> impl Iterator<Item = (Kind, String)> {
    let kind = if log.repairing { Kind::Repairing } else { Kind::Unrepairable };
    let damaged = log.damaged.iter().map(move |damage| {
        (kind, format!("offsets {} are damaged: {}", offsets([&damage.offsets]), damage.cause))
    });
    let lost_tail = log.lost_tail.map(|reached| {
        let end = log.end_offset;
        let detail = if reached > end {
            format!("the end offset is {end}, and was at least {reached}")
        } else {
            format!("the end offset is {end}, and may have been higher")
        };
        (Kind::LostTail, detail)
    });
    let conflict = log.conflict.as_ref().map(|range| {
        (Kind::Conflict, format!("the leader lacks the committed offsets {}", offsets([range])))
    });
    damaged.chain(lost_tail).chain(conflict)
}

/// What the report does not cover.
pub(crate) fn omissions(report: &Report) -> Vec<String> {
    let nodes = report.unchecked_nodes.iter();
    let nodes = nodes.map(|it| format!("node {} was not checked: {}", it.node, it.reason));
    nodes.chain(omitted_partitions(report)).collect()
}

pub(crate) fn omitted_partitions(report: &Report) -> impl Iterator<Item = String> {
    let (shown, hidden) = (report.partitions.len(), report.hidden_partitions);
    let truncated =
        report.truncated.then(|| format!("only {shown} partition(s) with a problem are listed"));
    let hidden = (hidden > 0).then(|| {
        format!(
            "{hidden} partition(s) with a problem are in topics that this user may not describe"
        )
    });
    truncated.into_iter().chain(hidden)
}

/// The first and the last offset of each range.
pub(super) fn offsets(ranges: impl IntoIterator<Item: Borrow<Range<i64>>>) -> String {
    let text = |range: &Range<i64>| format!("{}-{}", range.start, range.end.saturating_sub(1));
    join(&ranges.into_iter().map(|range| text(range.borrow())).collect::<Vec<_>>())
}
