//! `topic accept-loss`: gives up records that the cluster cannot restore.
//!
//! The command plans from one report and sends the planned ranges with its requests, so a node never
//! gives up damage that the output does not show.

use std::{ops::Range, slice, time::Duration};

use clap::Args;
use ottla_client::{Client, Partition};
use ottla_cluster::damage::{PartitionReport, Report};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::{
    evidence,
    problem::{self, offsets},
    request,
};
use crate::{
    common::{
        admin_error::AdminError,
        failure::Failure,
        output::{Out, join, warn},
        partitions,
    },
    topic::elect,
};

/// A repair that finds no copy ends within this time. One that copies records can take longer.
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(15);
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(crate) struct AcceptLoss {
    /// Topic name
    topic: String,
    /// Partition number
    #[arg(short, long)]
    partition: i32,
    /// Give up the records; without this flag, only show them
    #[arg(long)]
    execute: bool,
}

/// What one replica gives up.
#[derive(Debug, Serialize)]
struct Loss {
    node: u32,
    damaged: Vec<Range<i64>>,
    conflict: Option<Range<i64>>,
    /// The offsets that were lost. `None` until the node has confirmed them.
    lost: Option<Vec<Range<i64>>>,
}

#[derive(Debug, Serialize)]
struct Plan<'a> {
    /// The partition before any change.
    #[serde(flatten)]
    before: &'a PartitionReport,
    unclean_election: bool,
    losses: Vec<Loss>,
    executed: bool,
    elected: Option<i32>,
}

impl<'a> Plan<'a> {
    /// A leaderless partition gets only its election, which decides what else is missing.
    fn new(before: &'a PartitionReport) -> Self {
        let unclean_election = before.leader.is_none();
        let losses = before.replicas.iter().filter(|_| !unclean_election).filter_map(|replica| {
            let log = replica.log.as_ref()?;
            let damaged = log.damaged.iter().filter(|_| !log.repairing);
            let damaged: Vec<_> = damaged.map(|damage| damage.offsets.clone()).collect();
            let (node, conflict) = (replica.node, log.conflict.clone());
            (!damaged.is_empty() || conflict.is_some()).then_some(Loss {
                node,
                damaged,
                conflict,
                lost: None,
            })
        });
        Self { before, unclean_election, losses: losses.collect(), executed: false, elected: None }
    }

    const fn is_empty(&self) -> bool {
        !self.unclean_election && self.losses.is_empty()
    }

    fn consequences(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.unclean_election {
            lines.push(evidence::ELECTION_RULE.to_owned());
            lines.push(
                "All records from the new leader's end offset on are permanently lost, even \
                 acknowledged ones, and new records reuse their offsets."
                    .to_owned(),
            );
        }
        if !self.before.waiting_for.is_empty() {
            let nodes = join(&self.before.waiting_for);
            lines.push(format!(
                "Node(s) {nodes} may have them. To keep them, start those nodes with their disks."
            ));
        }
        for Loss { node, damaged, conflict, .. } in &self.losses {
            if !damaged.is_empty() {
                lines.push(format!(
                    "Node {node} gives up the unreadable records within offsets {}. It keeps the \
                     intact batches, and consumers skip the rest.",
                    offsets(damaged)
                ));
            }
            if let Some(conflict) = conflict {
                lines.push(format!(
                    "Node {node} gives up the committed offsets {}, which the leader lacks. To \
                     save these records first, run 'ottla log dump DIRECTORY --records' on that \
                     node.",
                    offsets([conflict])
                ));
            }
        }
        lines.push(
            "A transaction that loses its marker can be aborted in this partition even if it was \
             committed, or can stay open and block read_committed consumers. Afterwards, run \
             'ottla txn list --hanging'. 'ottla txn abort' ends such a transaction, and those \
             consumers then skip its records."
                .to_owned(),
        );
        lines
    }

    async fn execute(
        &mut self,
        partition: &Partition,
        client: &Client,
        out: &mut Out,
    ) -> Result<(), Failure> {
        if self.unclean_election {
            let partitions = slice::from_ref(partition);
            for (_, outcome) in client.elect_leaders(partitions, true).await? {
                outcome?;
            }
            self.elected = elect::new_leader(partition, client).await;
            let leader = self.elected.map_or_else(|| "A replica".into(), |it| format!("Node {it}"));
            out.note(&format!("{leader} was elected as the leader of {partition}."))?;
        }
        // One at a time, so that the other replicas copy the result of the first.
        for loss in &mut self.losses {
            let node = loss.node;
            let ranges = loss.damaged.iter().chain(&loss.conflict).cloned().collect();
            let lost = request::accept_loss(client, partition, node, ranges).await?;
            out.note(&if lost.is_empty() {
                format!("Node {node} had nothing left to give up.")
            } else {
                format!("Node {node} gave up offsets {}.", offsets(&lost))
            })?;
            loss.lost = Some(lost);
        }
        self.executed = true;
        Ok(())
    }
}

fn is_repairing(partition: &PartitionReport) -> bool {
    let mut logs = partition.replicas.iter().filter_map(|replica| replica.log.as_ref());
    logs.any(|log| log.repairing && !log.damaged.is_empty())
}

/// Waits for the first repair of new damage, because only its result shows what is lost.
async fn settled_report(client: &Client, partition: &Partition) -> Result<Report, Failure> {
    let deadline = Instant::now() + REPAIR_WAIT_MAX;
    loop {
        let report = request::describe(client, slice::from_ref(partition)).await?;
        let report = report.ok_or(AdminError::NoDamageReport)?;
        if !report.partitions.iter().any(is_repairing) || Instant::now() >= deadline {
            return Ok(report);
        }
        sleep(REPAIR_POLL_INTERVAL).await;
    }
}

pub(crate) async fn run(args: &AcceptLoss, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let partition = Partition::new(args.topic.as_str(), args.partition);
    partitions::check_exist([&partition].into_iter(), client).await?;
    let report = settled_report(client, &partition).await?;
    let incomplete = |missing| Failure::Incomplete { missing, cause: None };
    let unknown = || incomplete(format!("the broker does not know {partition}"));
    let mut plan = Plan::new(report.partitions.first().ok_or_else(unknown)?);
    if plan.before.restoring {
        return Err(AdminError::Restoring(partition).into());
    }
    let omissions = problem::omissions(&report).join("; ");
    evidence::print(&report.partitions, out)?;
    let result = if plan.is_empty() && !omissions.is_empty() {
        Err(incomplete(omissions))
    } else if plan.is_empty() && is_repairing(plan.before) {
        out.note(&format!(
            "Nothing to give up yet: a repair of {partition} is in progress. Check its result with \
             'ottla topic damage'."
        ))
    } else if plan.is_empty() {
        out.note(&format!(
            "Nothing to give up: {partition} has a leader, and any damage is being repaired."
        ))
    } else {
        if !omissions.is_empty() {
            warn(&omissions);
        }
        out.text(&plan.consequences().join("\n"))?;
        if args.execute {
            plan.execute(&partition, client, out).await
        } else {
            out.note("Dry run: nothing changed. Pass --execute to accept this loss.")
        }
    };
    // Also after a failure, because earlier replicas may have given up their records.
    if out.is_json() {
        out.json(&plan)?;
    }
    result
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn plan(leader: Option<u32>) -> (Value, String) {
        let range = json!({"start": 10, "end": 20});
        let damaged = json!([{"offsets": range}]);
        let replicas = json!([
            {"node": 1, "log": {"damaged": damaged}},
            {"node": 2, "log": {"damaged": damaged, "repairing": true, "lost_tail": 30}},
            {"node": 3, "log": {"conflict": range}},
            {"node": 4},
        ]);
        let before =
            serde_json::from_value(json!({"leader": leader, "replicas": replicas})).unwrap();
        let plan = Plan::new(&before);
        (json!(plan), plan.consequences().join("\n"))
    }

    #[test]
    fn only_conflicts_and_ranges_without_a_copy_are_given_up() {
        let (plan, text) = plan(Some(1));
        let nodes: Vec<_> =
            plan["losses"].as_array().unwrap().iter().map(|it| &it["node"]).collect();
        assert_eq!((json!(nodes), &plan["unclean_election"]), (json!([1, 3]), &json!(false)));
        assert!(text.contains("Node 1 gives up the unreadable records within offsets 10-19"));
        assert!(text.contains("Node 3 gives up the committed offsets 10-19"), "{text}");
    }

    #[test]
    fn every_loss_warns_of_hanging_transactions() {
        for (_, text) in [Some(1), None].map(plan) {
            assert!(text.contains("ottla txn list --hanging"), "{text}");
        }
    }

    #[test]
    fn a_leaderless_partition_gets_only_an_election() {
        let (plan, text) = plan(None);
        assert_eq!((&plan["losses"], &plan["unclean_election"]), (&json!([]), &json!(true)));
        assert!(text.contains("the most complete available replica"), "{text}");
    }
}
