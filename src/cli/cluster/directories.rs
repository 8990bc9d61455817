//! `node directories` and `node move-replica`: which log directories nodes have, what lies in them,
//! and moving replicas between those of one node.

use std::{cmp::Reverse, num::NonZeroUsize};

use clap::Args;
use indicatif::HumanBytes;
use ottla_client::{Client, Partition, ReplicaPlace};
use serde::Serialize;

use crate::{
    common::{
        failure::Failure,
        output::{Out, or_dash, warn},
    },
    placement::balance::BalanceError,
    topic::per_element,
};

#[derive(Debug, Args)]
pub(crate) struct Directories {
    /// Node IDs (default: all online nodes)
    nodes: Vec<u32>,
    /// List the replicas in each directory
    #[arg(long)]
    replicas: bool,
    /// List only the N largest replicas, by descending size and with units
    #[arg(long, value_name = "N")]
    largest: Option<NonZeroUsize>,
}

#[derive(Debug, Args)]
pub(crate) struct MoveReplica {
    /// Node ID
    node: u32,
    /// Replicas to move, as TOPIC-PARTITION
    #[arg(required = true, value_parser = partition)]
    replicas: Vec<Partition>,
    /// Destination, as written in the node's log.dirs; a replica's current directory cancels its
    /// move
    #[arg(long, value_name = "DIRECTORY")]
    to: String,
}

fn partition(text: &str) -> Result<Partition, String> {
    let parsed = text.rsplit_once('-').and_then(|(topic, partition)| {
        let partition: i32 = partition.parse().ok()?;
        (!topic.is_empty()).then(|| Partition::new(topic, partition))
    });
    parsed.ok_or_else(|| "expected TOPIC-PARTITION, such as orders-0".to_owned())
}

#[derive(Serialize)]
struct Row {
    node: i32,
    directory: String,
    state: &'static str,
    replicas: usize,
    bytes: u64,
    /// Replicas that are being copied to it.
    arriving: usize,
    usable_bytes: Option<i64>,
    total_bytes: Option<i64>,
}

#[derive(Serialize)]
struct ReplicaRow {
    node: i32,
    directory: String,
    topic: String,
    partition: i32,
    bytes: u64,
    state: &'static str,
    /// Records that it misses.
    lag: Option<i64>,
}

pub(crate) async fn list(
    args: &Directories,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let nodes: Vec<i32> = if args.nodes.is_empty() {
        let mut brokers = client.describe_all_brokers().await?;
        for hidden in brokers.extract_if(.., |one| one.address.is_empty()) {
            let node = hidden.node;
            warn(&format!("node {node} lacks this listener, so its directories are not listed"));
        }
        for fenced in brokers.iter().filter(|one| one.fenced) {
            warn(&format!("node {} is offline, so its directories are not listed", fenced.node));
        }
        brokers.into_iter().filter(|one| !one.fenced).map(|one| one.node).collect()
    } else {
        registered(&args.nodes, client).await?
    };
    let (mut rows, mut replicas) = (Vec::new(), Vec::new());
    for node in nodes {
        for directory in client.directories(node).await? {
            let there = directory.replicas.iter().filter(|(_, place)| !place.is_future);
            let known = |bytes: i64| (bytes >= 0).then_some(bytes);
            rows.push(Row {
                node,
                directory: directory.path.clone(),
                state: if directory.is_offline { "offline" } else { "online" },
                replicas: there.clone().count(),
                bytes: there.map(|(_, place)| place.bytes).sum(),
                arriving: directory.replicas.iter().filter(|(_, place)| place.is_future).count(),
                usable_bytes: known(directory.usable_bytes),
                total_bytes: known(directory.total_bytes),
            });
            let row = |(at, place): &(Partition, ReplicaPlace)| ReplicaRow {
                node,
                directory: directory.path.clone(),
                topic: at.topic.to_string(),
                partition: at.partition,
                bytes: place.bytes,
                state: if place.is_future { "arriving" } else { "there" },
                lag: (place.offset_lag >= 0).then_some(place.offset_lag),
            };
            replicas.extend(directory.replicas.iter().map(row));
        }
    }
    if args.replicas || args.largest.is_some() {
        return print_replicas(replicas, args.largest, out);
    }
    let columns = ["node", "directory", "state", "replicas", "bytes", "future", "usable", "total"];
    out.rows(&rows, &columns, |row| {
        vec![
            row.node.to_string(),
            row.directory.clone(),
            row.state.to_owned(),
            row.replicas.to_string(),
            row.bytes.to_string(),
            row.arriving.to_string(),
            or_dash(row.usable_bytes),
            or_dash(row.total_bytes),
        ]
    })
}

fn print_replicas(
    mut replicas: Vec<ReplicaRow>,
    largest: Option<NonZeroUsize>,
    out: &mut Out,
) -> Result<(), Failure> {
    replicas.sort_by_cached_key(|row| {
        (row.node, row.directory.clone(), row.topic.clone(), row.partition)
    });
    if let Some(count) = largest {
        replicas.sort_by_key(|row| Reverse(row.bytes));
        replicas.truncate(count.get());
    }
    let has_units = largest.is_some();
    let size = if has_units { "size" } else { "bytes" };
    let columns = ["node", "directory", "topic", "partition", size, "state", "lag"];
    out.rows(&replicas, &columns, |row| {
        vec![
            row.node.to_string(),
            row.directory.clone(),
            row.topic.clone(),
            row.partition.to_string(),
            if has_units { HumanBytes(row.bytes).to_string() } else { row.bytes.to_string() },
            if row.state == "arriving" { "future" } else { "current" }.to_owned(),
            or_dash(row.lag),
        ]
    })
}

pub(crate) async fn move_replicas(
    args: &MoveReplica,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let node = registered(&[args.node], client).await?[0];
    let outcomes = client.move_replicas(node, &args.replicas, &args.to).await?;
    per_element(outcomes, "replica", "moves", |_| false, out)?;
    out.note("Check progress with 'ottla node directories --replicas'.")
}

/// The IDs of `nodes` in the protocol, if all of them are registered.
async fn registered(nodes: &[u32], client: &Client) -> Result<Vec<i32>, Failure> {
    let brokers = client.describe_all_brokers().await?;
    let nodes: Vec<i32> = nodes.iter().map(|node| i32::try_from(*node).unwrap_or(-1)).collect();
    match nodes.iter().find(|node| brokers.iter().all(|broker| broker.node != **node)) {
        Some(unknown) => Err(BalanceError::Unknown(*unknown).into()),
        None => Ok(nodes),
    }
}
