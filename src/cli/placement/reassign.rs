//! `topic reassign`: plans, starts, verifies and cancels reassignments. The balancer's planner
//! chooses the targets, unless the user does (see `assign`).

use std::{collections::BTreeMap, path::PathBuf};

use clap::Args;
use ottla_client::{Client, Partition, PerElement, Reassignment, retrying};
use ottla_core::protocol::pins::Action;
use serde::Serialize;

use super::{
    assign::{self, Assignments},
    balance::{Cluster, MoveRow, rows},
    replication_factor::{self, Wanted},
    throttle,
};
use crate::{
    common::{
        failure::Failure,
        kafka_json::{self, Assignment},
        output::{Out, join, warn},
        partitions, units,
    },
    topic::per_element,
};

const THROTTLES_KEPT: &str =
    "No throttles were removed, because reassignments are in progress. Run this again later.";

#[derive(Debug, Args)]
pub(crate) struct Reassign {
    /// Topics to reassign (default: all); with --replicas, each optionally with partitions, such as
    /// orders:0,1
    topics: Vec<String>,
    /// Assign the partitions to these nodes, the preferred leader first, and pin them
    #[arg(
        long,
        value_name = "NODES",
        value_delimiter = ',',
        requires = "topics",
        conflicts_with = "limit"
    )]
    replicas: Vec<i32>,
    /// Assign and pin the partitions as in this JSON file of kafka-reassign-partitions
    #[arg(
        long,
        alias = "reassignment-json-file",
        value_name = "FILE",
        conflicts_with_all = ["topics", "replicas", "limit"]
    )]
    file: Option<PathBuf>,
    /// Add or remove replicas until each partition of the topics has this many; pins nothing
    #[arg(
        short,
        long,
        value_name = "COUNT",
        value_parser = clap::value_parser!(u16).range(1..),
        requires = "topics",
        conflicts_with_all = ["replicas", "file", "limit", "verify", "cancel"]
    )]
    replication_factor: Option<u16>,
    #[command(flatten)]
    what: What,
    /// Reassign at most this many partitions
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Limit reassignment traffic per node, in bytes per second such as 20MiB, until
    /// --remove-throttles is run
    #[arg(long, value_name = "RATE", value_parser = units::rate, requires = "execute")]
    throttle: Option<u64>,
    /// With --verify, remove all broker and topic replication throttles if no reassignment is in
    /// progress
    #[arg(long, requires = "verify")]
    remove_throttles: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct What {
    /// Show the reassignment plan and the amount of data to copy
    #[arg(long)]
    plan: bool,
    /// Generate the plan and start the reassignments
    #[arg(long)]
    execute: bool,
    /// Show the progress of running reassignments
    #[arg(long)]
    verify: bool,
    /// Cancel running reassignments
    #[arg(long)]
    cancel: bool,
}

pub(crate) async fn run(args: Reassign, client: &Client, out: &mut Out) -> Result<(), Failure> {
    if let Some(wanted) = assignments(&args, client).await? {
        return run_assignments(&wanted, &args, client, out).await;
    }
    if args.topics.iter().any(|topic| topic.contains(':')) {
        return Err(Failure::usage(
            "TOPIC:PARTITIONS needs --replicas; otherwise name whole topics",
        ));
    }
    if let Some(factor) = args.replication_factor {
        return change_factor(factor.into(), &args, client, out).await;
    }
    let cluster = Cluster::ask_for_plan(client).await?;
    for topic in &args.topics {
        retrying!(client, client.deadline(), async { client.topic(topic).await })?;
    }
    let limit = args.limit.unwrap_or(usize::MAX);
    match args.what {
        What { verify: true, .. } => verify(&cluster, &args, client, out).await,
        What { cancel: true, .. } => {
            cancel(&cluster, |at| is_named(&args.topics, at), client, out).await
        }
        What { execute, .. } => {
            let plan = cluster.plan(None, &args.topics, limit);
            let moves = rows(&plan);
            if !execute && (out.is_json() || !moves.is_empty()) {
                print(&moves, out)?;
            }
            let unrepaired = cluster.unrepaired(&args.topics, &plan);
            unrepaired.iter().for_each(|problem| warn(problem));
            for risk in cluster.zone_warnings(&moves, |at| is_named(&args.topics, at)) {
                warn(&risk);
            }
            let full = cluster.full(None, &args.topics, limit);
            match full {
                Some(full) if moves.is_empty() => return Err(full.into()),
                Some(full) => out.note(&format!("Cannot balance fully: {full}."))?,
                None => {}
            }
            let pinned = cluster.pinned.iter().filter(|at| is_named(&args.topics, at)).count();
            if pinned > 0 {
                out.note(&format!(
                    "{pinned} pinned partition(s) are excluded from balancing; see 'ottla topic \
                     pins'."
                ))?;
            }
            if moves.is_empty() {
                let running = cluster.reassignments.iter().map(|one| &one.partition);
                let running = running.filter(|at| is_named(&args.topics, at)).count();
                return out.note(&nothing_to_move(running, unrepaired.is_empty()));
            }
            match execute {
                true => carry_out(&cluster, &moves, args.throttle, client, out).await,
                false => summary(&moves, out),
            }
        }
    }
}

async fn change_factor(
    factor: usize,
    args: &Reassign,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let wanted = args.topics.iter().map(|it| (it.clone(), Wanted { factor, min_isr: None }));
    let wanted: BTreeMap<_, _> = wanted.collect();
    let plan = replication_factor::plan(client, &wanted).await?;
    plan.warnings.iter().for_each(|warning| warn(warning));
    if plan.moves.is_empty() && !out.is_json() {
        return out.note(plan.outlook(None));
    }
    if !args.what.execute {
        print(&plan.moves, out)?;
        return out.note("Dry run: nothing changed. Pass --execute instead of --plan to start.");
    }
    per_element(plan.execute(client, args.throttle).await?, "partition", "begun", |_| false, out)?;
    out.note(plan.outlook(args.throttle))
}

/// The replicas that the user chose with `--replicas` or `--file`, if any.
async fn assignments(args: &Reassign, client: &Client) -> Result<Option<Assignments>, Failure> {
    if let Some(path) = &args.file {
        let wanted = kafka_json::read(path, &kafka_json::REASSIGNMENT)?;
        partitions::check_exist(wanted.keys(), client).await?;
        return Ok(Some(wanted));
    }
    if args.replicas.is_empty() {
        return Ok(None);
    }
    let assignment = Assignment::new(args.replicas.clone(), None)
        .map_err(|reason| Failure::usage(format!("--replicas: {reason}")))?;
    let selected = partitions::named(&args.topics, client).await?;
    Ok(Some(selected.into_iter().map(|partition| (partition, assignment.clone())).collect()))
}

async fn run_assignments(
    wanted: &Assignments,
    args: &Reassign,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let cluster = Cluster::ask_for_plan(client).await?;
    match args.what {
        What { plan: true, .. } => assign::plan(wanted, &cluster, out),
        What { execute: true, .. } => {
            assign::execute(wanted, &cluster, args.throttle, client, out).await
        }
        What { cancel: true, .. } => {
            cancel(&cluster, |partition| wanted.contains_key(partition), client, out).await
        }
        What { .. } => {
            assign::verify(wanted, &cluster, out)?;
            if cluster.reassignments.is_empty() {
                throttles(&cluster, args.remove_throttles, client, out).await
            } else if args.remove_throttles {
                out.note(THROTTLES_KEPT)
            } else {
                Ok(())
            }
        }
    }
}

pub(crate) fn print(moves: &[MoveRow], out: &mut Out) -> Result<(), Failure> {
    out.rows(moves, &MoveRow::COLUMNS, MoveRow::cells)
}

fn nothing_to_move(running: usize, is_healthy: bool) -> String {
    match (running, is_healthy) {
        (0, true) => "Replicas and leaders are balanced: nothing to move.".to_owned(),
        (0, false) => "There is nothing to move until the warnings are resolved.".to_owned(),
        _ => format!("{running} reassignment(s) are in progress: nothing to move besides."),
    }
}

fn summary(moves: &[MoveRow], out: &mut Out) -> Result<(), Failure> {
    let copied = moves.iter().filter(|one| !one.copies.is_empty()).count();
    let bytes: u64 = moves.iter().filter_map(|one| one.bytes).sum();
    out.note(&format!(
        "{copied} partition(s) would be copied, {bytes} bytes in total; {} would only change \
         replica order. Pass --execute to start.",
        moves.len() - copied
    ))
}

async fn carry_out(
    cluster: &Cluster,
    moves: &[MoveRow],
    rate: Option<u64>,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    if let Some(rate) = rate {
        throttle::Throttled::default().set(client, cluster, moves, rate).await?;
    }
    let outcomes = start_planned(cluster, moves, client).await?;
    per_element(outcomes, "partition", "begun", |_| false, out)?;
    out.note("Check progress with --verify, or cancel with --cancel.")
}

/// Starts the planner's moves, without pinning their partitions.
pub(crate) async fn start_planned(
    cluster: &Cluster,
    moves: &[MoveRow],
    client: &Client,
) -> Result<PerElement<()>, Failure> {
    // Otherwise the controller rejects a change of the factor, which only a stale plan would make.
    let resizes = changes_factor(cluster, moves);
    // A plan moves a pinned partition only to drain a node or to change its replication factor.
    let (drains, others): (Vec<_>, Vec<_>) =
        moves.iter().map(MoveRow::wanted).partition(|(at, _)| cluster.pinned.contains(at));
    let mut outcomes = Vec::new();
    for (moves, action) in [(drains, Action::Drain), (others, Action::Rebalance)] {
        if !moves.is_empty() {
            let started = match resizes {
                true => client.start_planned_resizes(&moves, action).await,
                false => client.start_planned_moves(&moves, action).await,
            };
            outcomes.extend(started?);
        }
    }
    Ok(outcomes)
}

fn changes_factor(cluster: &Cluster, moves: &[MoveRow]) -> bool {
    let factors: BTreeMap<_, _> = moves.iter().map(|it| (it.wanted().0, it.to.len())).collect();
    let mut partitions = cluster.partitions.iter();
    partitions.any(|it| factors.get(&it.key).is_some_and(|factor| *factor != it.replicas.len()))
}

#[derive(Debug, Serialize)]
pub(crate) struct Progress {
    topic: String,
    partition: i32,
    replicas: Vec<i32>,
    adding: Vec<i32>,
    removing: Vec<i32>,
    /// What the slowest of those that are added has.
    pub(crate) copied_bytes: Option<u64>,
    pub(crate) total_bytes: Option<u64>,
}

async fn verify(
    cluster: &Cluster,
    args: &Reassign,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let is_asked = |one: &&Reassignment| is_named(&args.topics, &one.partition);
    let listed = cluster.reassignments.iter().filter(is_asked);
    let progress: Vec<Progress> = listed.clone().map(|one| progress(cluster, one)).collect();
    if progress.is_empty() {
        if cluster.reassignments.is_empty() {
            throttles(cluster, args.remove_throttles, client, out).await?;
        } else if args.remove_throttles {
            out.note(THROTTLES_KEPT)?;
        }
        if out.is_json() {
            return out.json(&progress);
        }
        return out.note("No reassignments in progress.");
    }
    let columns = ["topic", "partition", "replicas", "adding", "removing", "copied", "total"];
    let bytes = |bytes: Option<u64>| bytes.map_or_else(|| "?".to_owned(), |b| b.to_string());
    out.rows(&progress, &columns, |one| {
        vec![
            one.topic.clone(),
            one.partition.to_string(),
            join(&one.replicas),
            join(&one.adding),
            join(&one.removing),
            bytes(one.copied_bytes),
            bytes(one.total_bytes),
        ]
    })?;
    if args.remove_throttles {
        out.note(THROTTLES_KEPT)?;
    }
    let targets: Vec<i32> = listed.flat_map(Reassignment::target).collect();
    let Some(&node) = targets.iter().find(|node| cluster.is_away(**node)) else { return Ok(()) };
    let count = targets.iter().filter(|target| **target == node).count();
    Err(cluster.absent_target(node, count).into())
}

/// Reports the replication throttles, or removes them regardless of who set them.
pub(crate) async fn throttles(
    cluster: &Cluster,
    lift: bool,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let Some(found) = throttle::find(client, cluster).await? else { return Ok(()) };
    if lift {
        throttle::lift(client, &found).await?;
        return out.note(&format!("Removed the replication throttles on {found}."));
    }
    out.note(&format!(
        "Replication throttles are set on {found}. To remove them, run 'ottla topic reassign \
         --verify --remove-throttles'."
    ))
}

pub(crate) fn progress(cluster: &Cluster, one: &Reassignment) -> Progress {
    let at = &one.partition;
    let size = |node: &i32| {
        let disk = cluster.disks.get(node).and_then(Option::as_ref);
        disk.and_then(|disk| disk.replicas.get(at)).copied()
    };
    let copied = one.adding.iter().map(|node| size(node).unwrap_or(0)).min();
    Progress {
        topic: at.topic.to_string(),
        partition: at.partition,
        replicas: one.replicas.clone(),
        adding: one.adding.clone(),
        removing: one.removing.clone(),
        copied_bytes: copied,
        total_bytes: one.replicas.iter().filter_map(size).max(),
    }
}

async fn cancel(
    cluster: &Cluster,
    is_selected: impl Fn(&Partition) -> bool,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let listed = cluster.reassignments.iter().filter(|one| is_selected(&one.partition));
    let wanted: Vec<_> = listed.map(|one| (one.partition.clone(), None)).collect();
    if wanted.is_empty() {
        return out.note("No reassignments in progress.");
    }
    let outcomes = client.reassign(&wanted).await?;
    per_element(outcomes, "partition", "cancelled", |_| false, out)?;
    throttles(cluster, false, client, out).await
}

pub(crate) fn is_named(topics: &[String], partition: &Partition) -> bool {
    topics.is_empty() || topics.iter().any(|topic| **topic == *partition.topic)
}
