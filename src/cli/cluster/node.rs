//! `node`: lists, drains and unregisters nodes.
//!
//! A node that is emptied is marked (`ottla.broker.drain`), so that nothing is placed on it any
//! more; then its replicas move, some at a time, each round planned anew by what the cluster says.
//! So the command can be stopped and run again. What holds it up is said while it waits.

use std::{collections::BTreeSet, time::Duration};

use clap::{Args, Subcommand};
use ottla_client::{Client, ConfigChange, NodeDescription, Partition, WireError};
use ottla_core::protocol::pins::Action;
use serde::Serialize;
use tokio::time::sleep;

use super::{
    can_stop::{self, CanStop},
    directories::{self, Directories, MoveReplica},
    unregister::{self, Unregister},
};
use crate::{
    common::{
        failure::Failure,
        output::{Out, join, label, progress, warn},
        times, units,
    },
    placement::{
        balance::{BalanceError, Cluster, DRAIN, MoveRow, rows},
        hold_ups::Watch,
        reassign::{self, print},
        throttle::Throttled,
    },
    topic::per_element,
};

/// How often the cluster is asked how far it is.
const LOOK: Duration = Duration::from_secs(1);
/// By default, a drain runs this many moves at a time whatever their size, and more while they are
/// within the other two limits.
pub(crate) const CONCURRENT_MOVES: usize = 5;
const SMALL_MOVES_MAX: usize = 128;
const SMALL_MOVES_BYTES: u64 = 256 << 20;

#[derive(Debug, Subcommand)]
pub(crate) enum Node {
    /// List all registered nodes, including fenced ones
    List,
    /// Check that a node can stop without harming a partition or the quorum; exits with 1 if it
    /// cannot, and with 3 if the wait timed out or the cluster is unavailable
    CanStop(CanStop),
    /// Drain a node: reassign all its replicas and exclude it from new assignments
    Decommission(Decommission),
    /// Permanently remove a stopped node from the cluster; a dry run without --execute
    Unregister(Unregister),
    /// List log directories with their state and disk usage
    Directories(Directories),
    /// Move replicas between log directories of one node
    MoveReplica(MoveReplica),
}

#[derive(Debug, Args)]
pub(crate) struct Decommission {
    /// Node ID
    node: u32,
    /// Show the reassignment plan without executing it
    #[arg(long, conflicts_with = "cancel")]
    plan: bool,
    /// Cancel the drain and its reassignments, and allow new replicas on the node
    #[arg(long)]
    cancel: bool,
    /// Maximum number of concurrent partition reassignments (default: 5, or up to 128 that total at
    /// most 256 MiB)
    #[arg(long, value_name = "COUNT")]
    concurrent: Option<usize>,
    /// Limit reassignment traffic per node, in bytes per second such as 20MiB, until the drain
    /// finishes
    #[arg(long, value_name = "RATE", value_parser = units::rate)]
    throttle: Option<u64>,
    /// Fail after this long without progress; running reassignments continue
    #[arg(
        long,
        value_parser = times::duration,
        default_value = "10m",
        value_name = "DURATION"
    )]
    stall_timeout: Duration,
}

pub(crate) async fn run(command: Node, client: &Client, out: &mut Out) -> Result<(), Failure> {
    match command {
        Node::List => list(client, out).await,
        Node::CanStop(args) => can_stop::run(&args, client, out).await,
        Node::Unregister(args) => unregister::run(&args, client, out).await,
        Node::Directories(args) => directories::list(&args, client, out).await,
        Node::MoveReplica(args) => directories::move_replicas(&args, client, out).await,
        Node::Decommission(args) => {
            let node = i32::try_from(args.node).unwrap_or(-1);
            let cluster = Cluster::ask_for_plan(client).await?;
            if cluster.broker(node).is_none() && is_controller_only(node, client).await? {
                if !args.cancel {
                    cluster.drain_zone_warnings(node, &[]).iter().for_each(|risk| warn(risk));
                }
                return decommission_controller(node, &args, client, out).await;
            }
            cluster.check_drainable(node)?;
            let is_registered = cluster.broker(node).is_some();
            if args.cancel {
                if !is_registered {
                    return Err(BalanceError::Unknown(node).into());
                }
                return cancel(node, &cluster, client, out).await;
            }
            let plan = cluster.plan(Some(node), &[], usize::MAX);
            let moves = rows(&plan);
            if args.plan {
                print(&moves, out)?;
            }
            if let Some(stuck) = cluster.stuck(node, &plan) {
                return Err(stuck.into());
            }
            for risk in cluster.drain_zone_warnings(node, &moves) {
                warn(&risk);
            }
            if args.plan {
                return Ok(());
            }
            decommission(node, is_registered, &args, client, out).await
        }
    }
}

async fn list(client: &Client, out: &mut Out) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Row {
        node: i32,
        address: String,
        rack: Option<String>,
        roles: &'static str,
        state: &'static str,
        replicas: usize,
        leads: usize,
        bytes: Option<u64>,
    }
    let cluster = Cluster::ask(client).await?;
    let nodes = client.describe_nodes().await?;
    let row = |node: &NodeDescription| {
        let broker = &node.broker;
        let disk = cluster.disks.get(&broker.node).and_then(Option::as_ref);
        Row {
            node: broker.node,
            address: broker.address.clone(),
            rack: broker.rack.clone(),
            roles: node.roles.as_str(),
            state: match (broker.fenced, cluster.is_drained(broker.node)) {
                (true, _) => "away",
                (false, true) => "drained",
                (false, false) => "there",
            },
            replicas: cluster.holds(broker.node),
            leads: cluster.leads(broker.node),
            bytes: disk.map(|disk| disk.replicas.values().sum()),
        }
    };
    if client.view().controller < 0 {
        warn(
            "the broker reports no active controller, so nodes that are listed as online may be \
             down; run 'ottla cluster status'",
        );
    }
    for node in &cluster.unregistered {
        warn(&format!(
            "node {node} is unregistered, but {} replica(s) are still assigned to it; 'ottla node \
             decommission {node}' re-creates them on other nodes",
            cluster.holds(*node)
        ));
    }
    let rows: Vec<Row> = nodes.iter().map(row).collect();
    out.rows(
        &rows,
        &["node", "address", "rack", "state", "replicas", "leaders", "bytes"],
        |row| {
            vec![
                row.node.to_string(),
                if row.address.is_empty() { "-".to_owned() } else { row.address.clone() },
                row.rack.clone().unwrap_or_else(|| "-".to_owned()),
                match row.state {
                    "drained" if row.replicas > 0 => "draining".to_owned(),
                    state => label(state).to_owned(),
                },
                row.replicas.to_string(),
                row.leads.to_string(),
                row.bytes.map_or_else(|| "-".to_owned(), |bytes| bytes.to_string()),
            ]
        },
    )?;
    // Not a column, because scripts count the columns from both ends.
    let controllers = nodes.iter().filter(|node| node.is_controller_only());
    let controllers: Vec<i32> = controllers.map(|node| node.broker.node).collect();
    if controllers.is_empty() {
        return Ok(());
    }
    out.note(&format!("Controller-only nodes, which clients do not see: {}.", join(&controllers)))
}

async fn is_controller_only(node: i32, client: &Client) -> Result<bool, Failure> {
    let nodes = client.describe_nodes().await?;
    Ok(nodes.iter().any(|it| it.broker.node == node && it.is_controller_only()))
}

/// The JSON result of a drain.
#[derive(Serialize)]
struct Done {
    node: i32,
    moved: usize,
}

/// A controller-only node has nothing to drain, but may still be marked from its time as a broker.
async fn decommission_controller(
    node: i32,
    args: &Decommission,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    if args.cancel {
        set_drain(node, false, client).await?;
        return out.note(&format!("Node {node} accepts new replicas once it is a broker again."));
    }
    if out.is_json() {
        return if args.plan { print(&[], out) } else { out.json(&Done { node, moved: 0 }) };
    }
    out.note(&format!(
        "Node {node} is controller-only and has no replicas. If it is a voter, run 'ottla quorum \
         remove-voter {node}'. Then stop it and run 'ottla node unregister {node}'."
    ))
}

async fn decommission(
    node: i32,
    is_registered: bool,
    args: &Decommission,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    // An unregistered node needs no mark, which would apply to the next node with its id.
    if is_registered {
        set_drain(node, true, client).await?;
    } else if args.throttle.is_some() || args.concurrent.is_some() {
        warn(
            "the balancer also replaces the replicas of an unregistered node, within its own \
             limits; to stop it, run 'ottla config set --brokers ottla.balancer.enable=false'",
        );
    }
    // From now on it is given nothing more.
    let mut cluster = Cluster::ask(client).await?;
    let total = cluster.holds(node);
    out.note(&estimate(node, total, cluster.bytes(node), args.throttle))?;
    let bar = progress(Some(total as u64), &format!("draining node {node}"));
    let mut watch = Watch::new(node, total, args.stall_timeout);
    let mut throttled = Throttled::default();
    loop {
        let left = cluster.holds(node);
        bar.set_position(total.saturating_sub(left) as u64);
        if left == 0 {
            break;
        }
        let (moves, stuck) = next_moves(node, args.concurrent, &cluster);
        let going = start_moves(&moves, args.throttle, &cluster, &mut throttled, client).await;
        let going = going.and_then(|()| watch.look(&cluster, stuck, &bar));
        if let Err(error) = going {
            bar.abandon();
            return Err(error);
        }
        sleep(LOOK).await;
        cluster = Cluster::ask(client).await?;
    }
    bar.finish_and_clear();
    throttled.restore(client).await?;
    if args.throttle.is_some() {
        // An earlier run that was interrupted has left its own, which this one took for somebody's.
        reassign::throttles(&cluster, false, client, out).await?;
    }
    if out.is_json() {
        return out.json(&Done { node, moved: total });
    }
    if !is_registered {
        return out.note(&format!("Re-created {total} replica(s) of unregistered node {node}."));
    }
    out.note(&format!(
        "Node {node} is drained; {total} partition(s) reassigned. If it is a voter, run 'ottla \
         quorum remove-voter {node}'. Then stop it and run 'ottla node unregister {node}'."
    ))
}

/// What is about to happen, and how long it takes as far as that is known.
fn estimate(node: i32, partitions: usize, bytes: Option<u64>, throttle: Option<u64>) -> String {
    let size = bytes.map_or_else(|| "size unknown".to_owned(), |all| format!("{all} bytes"));
    let begin = format!("Reassigning {partitions} partition(s) from node {node}: {size}");
    match (bytes, throttle.filter(|rate| *rate > 0)) {
        // Others may send and take at the same time, but one node's rate is certain.
        (Some(bytes), Some(rate)) => {
            let seconds = bytes.div_ceil(rate);
            format!("{begin}, about {seconds} s at {rate} bytes per second.")
        }
        _ => format!("{begin}."),
    }
}

/// The moves off the node to start so that `concurrent` are running, or as many as the default
/// limits allow, and why some cannot start.
pub(crate) fn next_moves(
    node: i32,
    concurrent: Option<usize>,
    cluster: &Cluster,
) -> (Vec<MoveRow>, Option<BalanceError>) {
    // What waits takes nobody's place.
    let going = cluster.leaving(node).filter(|one| !cluster.waits(one));
    let going: BTreeSet<&Partition> = going.map(|one| &one.partition).collect();
    let limit = concurrent.unwrap_or(SMALL_MOVES_MAX).max(1);
    let plan = cluster.plan(Some(node), &[], limit.saturating_sub(going.len()));
    let stuck = cluster.stuck(node, &plan);
    if stuck.as_ref().is_some_and(BalanceError::is_final) {
        return (Vec::new(), stuck);
    }
    let mut moves = rows(&plan);
    if concurrent.is_none() {
        let running = cluster.partitions.iter().filter(|one| going.contains(&one.key));
        let sizes = running.map(|one| one.bytes).chain(moves.iter().map(|one| one.bytes));
        let count = small_prefix(sizes).max(CONCURRENT_MOVES);
        moves.truncate(count.saturating_sub(going.len()));
    }
    (moves, stuck)
}

/// How many of the first moves are known to total at most [`SMALL_MOVES_BYTES`].
fn small_prefix(sizes: impl Iterator<Item = Option<u64>>) -> usize {
    let left = sizes.scan(SMALL_MOVES_BYTES, |left, bytes| {
        *left = left.checked_sub(bytes?)?;
        Some(())
    });
    left.count()
}

/// Throttles and starts the result of [`next_moves`].
pub(crate) async fn start_moves(
    moves: &[MoveRow],
    throttle: Option<u64>,
    cluster: &Cluster,
    throttled: &mut Throttled,
    client: &Client,
) -> Result<(), Failure> {
    if let Some(rate) = throttle {
        throttled.set(client, cluster, moves, rate).await?;
    }
    let wanted: Vec<_> = moves.iter().map(MoveRow::wanted).collect();
    if !wanted.is_empty() {
        // Its topic was deleted meanwhile, or it was on the move: the next plan knows.
        let outdated = [WireError::UnknownTopicOrPartition, WireError::InvalidReplicationFactor];
        for (_, outcome) in client.start_planned_moves(&wanted, Action::Drain).await? {
            match outcome {
                Err(error) if error.wire().is_some_and(|code| outdated.contains(&code)) => {}
                other => other?,
            }
        }
    }
    Ok(())
}

async fn cancel(
    node: i32,
    cluster: &Cluster,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    set_drain(node, false, client).await?;
    let wanted: Vec<_> = cluster.leaving(node).map(|one| (one.partition.clone(), None)).collect();
    if wanted.is_empty() {
        out.note(&format!(
            "Node {node} accepts new replicas again; no reassignments were in progress."
        ))?;
    } else {
        let outcomes = client.reassign(&wanted).await?;
        per_element(outcomes, "partition", "cancelled", |_| false, out)?;
        out.note(&format!("Node {node} accepts new replicas again."))?;
    }
    // An interrupted drain leaves its throttle in place.
    reassign::throttles(cluster, false, client, out).await
}

pub(crate) async fn set_drain(node: i32, drain: bool, client: &Client) -> Result<(), Failure> {
    let change = match drain {
        true => ConfigChange::Set(DRAIN.to_owned(), "true".to_owned()),
        false => ConfigChange::Unset(DRAIN.to_owned()),
    };
    Ok(client.alter_broker_anywhere(node, &[change]).await?)
}
