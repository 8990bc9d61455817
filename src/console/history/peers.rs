//! Requests between the consoles of a cluster, in JSON. The requesting node authorizes its caller.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use ottla_core::{
    base::{NodeId, TopicId},
    service::{Host, HostError},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use super::{Grid, lag::GroupChanges, points::Point, topics::TopicPoints};
use crate::call::Shared;

const HISTORY_TIMEOUT: Duration = Duration::from_secs(2);
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(1);

/// Partition indexes by topic.
pub(super) type Partitions = BTreeMap<String, Vec<i32>>;
/// The log start offset and the high watermark, by topic and partition.
pub(super) type Offsets = BTreeMap<String, BTreeMap<i32, (i64, i64)>>;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Points(Grid),
    Group(String, Grid),
    Offsets(Partitions),
    /// The topic's ID.
    Topic(String, Grid),
    /// The share group's ID.
    Deliveries(String),
}

/// A share group's delivery state in a partition that its leader has loaded.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Delivery {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) in_flight: u64,
    /// Since the leader loaded the partition.
    pub(crate) redeliveries: u64,
    pub(crate) pending_dead_letters: u64,
    /// Whether dead letters are pending, and the last attempt to write them failed.
    pub(crate) is_stuck: bool,
}

/// Handles another node's request. The response to an unknown request is empty.
pub(crate) fn handle_call(shared: &Shared, request: &Bytes) -> Bytes {
    let history = &shared.history;
    match serde_json::from_slice(request) {
        Ok(Request::Points(grid)) => {
            let points = history.points.lock().on(grid);
            encode(&points)
        }
        Ok(Request::Group(group, grid)) => {
            let changes = history.lag.lock().group(&group, grid);
            encode(&changes)
        }
        Ok(Request::Offsets(partitions)) => encode(&local_offsets(&*shared.host, partitions)),
        Ok(Request::Topic(id, grid)) => {
            let points = id.parse().ok().map(|id| history.topics.lock().topic(id, grid));
            encode(&points.unwrap_or_default())
        }
        Ok(Request::Deliveries(group)) => encode(&local_deliveries(&*shared.host, &group)),
        Err(_) => Bytes::new(),
    }
}

fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).unwrap_or_default().into()
}

fn local_offsets(host: &dyn Host, partitions: Partitions) -> Offsets {
    let of_topic = |(topic, indexes): (String, Vec<i32>)| {
        let known =
            |index| host.readable_offsets(&topic, index).map(|it| (index, (it.start, it.end)));
        let offsets = indexes.into_iter().filter_map(known).collect();
        (topic, offsets)
    };
    partitions.into_iter().map(of_topic).collect()
}

fn local_deliveries(host: &dyn Host, group: &str) -> Option<Vec<Delivery>> {
    let deliveries = host.share_samples(group)?.into_iter().map(|it| Delivery {
        topic: it.topic.to_string(),
        partition: it.partition,
        in_flight: it.in_flight,
        redeliveries: it.redeliveries,
        pending_dead_letters: it.pending_dead_letters,
        is_stuck: it.is_stuck,
    });
    Some(deliveries.collect())
}

/// The partitions that `node` delivers to a share group. The error continues "because it".
pub(crate) async fn deliveries(
    host: &dyn Host,
    node: NodeId,
    group: &str,
) -> Result<Vec<Delivery>, &'static str> {
    let request = encode(&Request::Deliveries(group.to_owned()));
    call::<Option<_>>(host, node, false, request).await?.ok_or("does not report them")
}

/// The offsets of partitions that `node` leads. Empty if it does not respond.
pub(super) async fn offsets(host: &dyn Host, node: NodeId, partitions: Partitions) -> Offsets {
    let request = encode(&Request::Offsets(partitions));
    let response = host.call(node, request, Instant::now() + OFFSETS_TIMEOUT).await;
    serde_json::from_slice(&response.unwrap_or_default()).unwrap_or_default()
}

/// The response of every registered node. It is empty for a node that has a warning.
#[derive(Debug)]
pub(crate) struct Responses<T> {
    pub(crate) nodes: Vec<(NodeId, T)>,
    pub(crate) warnings: Vec<String>,
}

pub(crate) async fn points(shared: &Shared, grid: Grid) -> Responses<Vec<Point>> {
    collect(shared, &Request::Points(grid), || shared.history.points.lock().on(grid)).await
}

/// Requests every node, because the group's coordinator may have changed within the range.
pub(crate) async fn group(shared: &Shared, id: &str, grid: Grid) -> Responses<GroupChanges> {
    let request = Request::Group(id.to_owned(), grid);
    collect(shared, &request, || shared.history.lag.lock().group(id, grid)).await
}

/// Requests every node, because the topic's replicas may have moved within the range.
pub(crate) async fn topic(shared: &Shared, id: TopicId, grid: Grid) -> Responses<TopicPoints> {
    let request = Request::Topic(id.to_string(), grid);
    collect(shared, &request, || shared.history.topics.lock().topic(id, grid)).await
}

async fn collect<T: DeserializeOwned + Default>(
    shared: &Shared,
    request: &Request,
    local: impl FnOnce() -> T,
) -> Responses<T> {
    let (host, request) = (&*shared.host, encode(request));
    let mut peers = host.cluster_counts().unwrap_or_default().brokers;
    peers.retain(|(node, _)| *node != host.node_id());
    let calls = peers.into_iter().map(|(node, is_fenced)| {
        let request = request.clone();
        async move { (node, call(host, node, is_fenced, request).await) }
    });
    let results = join_all(calls).await;
    let mut all = Responses { nodes: vec![(host.node_id(), local())], warnings: Vec::new() };
    for (node, result) in results {
        let response = result.unwrap_or_else(|cause| {
            all.warnings.push(format!("The charts omit node {node}, because it {cause}."));
            T::default()
        });
        all.nodes.push((node, response));
    }
    all.nodes.sort_by_key(|(node, _)| *node);
    all
}

async fn call<T: DeserializeOwned>(
    host: &dyn Host,
    node: NodeId,
    is_fenced: bool,
    request: Bytes,
) -> Result<T, &'static str> {
    if is_fenced {
        return Err("is offline");
    }
    match host.call(node, request, Instant::now() + HISTORY_TIMEOUT).await {
        Ok(response) => {
            serde_json::from_slice(&response).map_err(|_| "is starting or runs a different release")
        }
        Err(HostError::NotServed(_)) => Err("does not run the console"),
        Err(_) => Err("did not respond"),
    }
}
