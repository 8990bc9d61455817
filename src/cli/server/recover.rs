//! `quorum recover`: a quorum from a surviving minority, offline.

use std::path::PathBuf;

use clap::Args;
use ottla_core::base::{NodeId, shell_word};
use ottla_node::{AffectedPartition, Recovery, RecoveryError, Survivor};

use crate::common::{
    failure::Failure,
    output::{Out, printable, warn, warn_text},
};

/// The most rows in a table of partitions. JSON output has all of them.
const ROWS_MAX: usize = 200;

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Configuration file of the surviving node, which must be stopped
    #[arg(short, long, value_name = "FILE")]
    config: PathBuf,
    /// IDs of the nodes whose partition logs are permanently lost
    #[arg(long, value_delimiter = ',', value_name = "ID,...")]
    lost: Vec<u32>,
    /// Perform the recovery; pass the confirmation token printed by a run without this option
    #[arg(long, value_name = "TOKEN")]
    confirm: Option<String>,
}

pub(crate) async fn run(args: &RecoverArgs, out: &mut Out) -> Result<(), Failure> {
    let lost = args.lost.iter().copied().map(NodeId).collect();
    let recovery = ottla_node::recover(&args.config, args.confirm.as_deref(), &lost).await;
    let recovery = recovery.map_err(|error| match error {
        RecoveryError::Recover(error) => Failure::Recover(error),
        RecoveryError::NotAPeer(_) => Failure::usage(format!("--lost: {error}")),
        error => Failure::Recovery(error),
    })?;
    if out.is_json() {
        return out.json(&recovery);
    }
    let survivor = &recovery.survivor;
    if let Some(peer) = survivor.recovered_as {
        print_partitions(&recovery, args, out)?;
        return out.paragraph(&format!(
            "node {} is now the only voter of cluster {}, as peer {peer}. Start it. Then start \
             the other survivors, one at a time and with their disks unchanged: they rejoin as \
             learners and keep their records. Promote them with 'ottla quorum add-voter'.",
            survivor.node, survivor.cluster_id
        ));
    }
    print_log(survivor, out)?;
    out.note("")?;
    print_partitions(&recovery, args, out)?;
    let lost =
        if args.lost.is_empty() { String::new() } else { format!(" --lost {}", ids(&args.lost)) };
    if survivor.voters.len() == 1 && survivor.voters[0].node == survivor.node {
        warn(
            "this node is the only voter, so it needs a recovery only if it runs on a backup that \
             is to take over the object store; that fences the original",
        );
    }
    out.text(&format!(
        "
Recover only if a majority of the voters is permanently lost. If you can restart them, do that.
Compare LAST TERM, then LAST INDEX, on all surviving nodes, and recover the node with the highest.

Lost: every metadata change after index {}, even if acknowledged. This includes topics, configs
and membership changes that the lost voters committed and this node never received.
Kept: every change up to that index, and the partition logs of all survivors. Do not wipe them.
Warning: if a majority of the former voters ever runs together, it resumes the old cluster
alongside the new one (split brain). Make sure that the lost voters cannot start.

To make this node the only voter:
  ottla quorum recover --config {}{lost} --confirm {}",
        survivor.last_index,
        shell_word(&args.config.to_string_lossy()),
        survivor.confirmation
    ))
}

fn print_log(survivor: &Survivor, out: &mut Out) -> Result<(), Failure> {
    out.note(&format!(
        "node {}, peer {}, cluster {}. Last known voters:",
        survivor.node, survivor.peer, survivor.cluster_id
    ))?;
    out.rows(&survivor.voters, &["node", "peer", "directory"], |voter| {
        vec![voter.node.to_string(), voter.peer.to_string(), voter.directory.clone()]
    })?;
    out.legend(crate::cluster::PEER_LEGEND)?;
    out.note("")?;
    let columns = ["last term", "last index", "committed", "applied", "term"];
    out.rows(std::slice::from_ref(survivor), &columns, |one| {
        let numbers = [one.last_term, one.last_index, one.committed, one.applied, one.term];
        numbers.map(|number| number.to_string()).to_vec()
    })
}

fn print_partitions(recovery: &Recovery, args: &RecoverArgs, out: &mut Out) -> Result<(), Failure> {
    let Recovery { lost_partitions: lost, dependent_partitions: dependent, .. } = recovery;
    print_shorter_logs(recovery, out)?;
    warn_of_conflicts(&recovery.object_store_conflicts);
    if !lost.is_empty() {
        out.note(&format!(
            "{} partition(s) have no surviving in-sync replica. Their records are lost, except for \
             those on an out-of-sync replica{}:",
            lost.len(),
            if recovery.compared_partitions > 0 { " or in the object store" } else { "" }
        ))?;
        print_table(lost, out)?;
    }
    if args.lost.is_empty() && !dependent.is_empty() {
        out.note(&format!(
            "{} partition(s) have no in-sync replica on this node. Each is lost if all its IN SYNC \
             nodes are. Name the lost nodes with --lost to list only the lost partitions:",
            dependent.len()
        ))?;
        return print_table(dependent, out);
    }
    if lost.is_empty()
        && recovery.shorter_logs.is_empty()
        && recovery.object_store_conflicts.is_empty()
    {
        out.note("No partition is lost: each has an in-sync replica on a surviving node.")?;
    }
    Ok(())
}

fn print_shorter_logs(recovery: &Recovery, out: &mut Out) -> Result<(), Failure> {
    if let Some(error) = &recovery.object_store_error {
        warn(&format!(
            "the object store may have records that this node lacks, but cannot be read: {error}"
        ));
    }
    let (logs, compared) = (&recovery.shorter_logs, recovery.compared_partitions);
    if compared > 0 {
        out.text(&format!(
            "{compared} partition(s) use the object store. Each stays leaderless until its next \
             leader has read the store, and has restored the records that it lacks. To do without \
             those records, run 'ottla topic restore TOPIC --accept-loss' after the recovery.\n"
        ))?;
    }
    if logs.is_empty() {
        return Ok(());
    }
    let effect = if compared > 0 {
        "It restores them before it leads a tiered or compacted topic."
    } else {
        "If this node leads them, those records are lost. Unless another survivor has them, \
         consider 'ottla cluster restore' instead; its --dry-run shows what it keeps."
    };
    out.note(&format!(
        "The object store has records that this node lacks in {} partition(s). {effect} --output \
         json lists all:",
        logs.len()
    ))?;
    let columns = ["topic", "partition", "end here", "end in object store"];
    out.rows(&logs[..logs.len().min(ROWS_MAX)], &columns, |log| {
        let numbers = [log.partition.into(), log.end_offset, log.stored_end_offset];
        [log.topic.clone()].into_iter().chain(numbers.map(|it: i64| it.to_string())).collect()
    })?;
    out.note("")
}

fn warn_of_conflicts(conflicts: &[String]) {
    if conflicts.is_empty() {
        return;
    }
    let lines: Vec<_> = conflicts.iter().take(ROWS_MAX).map(|line| printable(line)).collect();
    warn_text(&format!(
        "a recovery can lose records that the object store has, because the store and this node's \
         metadata differ in {} way(s). To keep those records, recover a node with newer metadata, \
         or use 'ottla cluster restore' instead; its --dry-run shows what it keeps. --output json \
         lists all:\n  {}",
        conflicts.len(),
        lines.join("\n  ")
    ));
}

fn print_table(partitions: &[AffectedPartition], out: &mut Out) -> Result<(), Failure> {
    let (shown, rest) = partitions.split_at(partitions.len().min(ROWS_MAX));
    out.rows(shown, &["topic", "partition", "in sync", "out of sync"], |one| {
        vec![one.topic.clone(), one.partition.to_string(), ids(&one.in_sync), ids(&one.out_of_sync)]
    })?;
    if rest.is_empty() {
        return Ok(());
    }
    out.note(&format!("and {} more; --output json lists all", rest.len()))
}

fn ids(nodes: &[u32]) -> String {
    if nodes.is_empty() {
        return "-".to_owned();
    }
    nodes.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}
