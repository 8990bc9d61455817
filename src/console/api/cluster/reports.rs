//! Reads what nodes report: the cluster status, the quorum, and each node's host and settings.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::messages::{ApiKey, DescribeLogDirsRequest};
use ottla_client::{Client, ClientError, ConfigSource, Lane, NodeDescription, Target};
use ottla_core::{
    protocol::{
        node_report::{self, NodeReport},
        nodes::TAG as RELAY_TAG,
        operator::Report,
    },
    security::{Operation, Resource},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::within;
use crate::{ApiError, call::Call};

/// How long a report waits for other nodes.
const PEER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The bound on each request of this module.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

const DRAIN: &str = "ottla.broker.drain";
const RATES: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
const ENDPOINTS: [&str; 5] = [
    "advertised.listeners",
    "listeners",
    "ottla.cluster.advertised.listener",
    "ottla.cluster.listener",
    "ottla.http.listener",
];

/// The part of `GET /cluster/status` that the console uses.
#[derive(Debug, Deserialize)]
pub(super) struct StatusReport {
    /// The quorum leader, if a majority has just confirmed it.
    pub(super) leader: Option<i32>,
    pub(super) nodes: Vec<BrokerReport>,
    pub(super) problem: Option<String>,
    #[serde(default)]
    pub(super) warnings: Vec<String>,
    pub(super) zones: Option<ZonesReport>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ZonesReport {
    pub(super) racks: Vec<Zone>,
    pub(super) voter_changes: Vec<VoterChange>,
}

/// A rack, and what its loss would cost.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Zone {
    rack: Option<String>,
    nodes: Vec<i32>,
    voters: Vec<i32>,
    quorum_at_risk: bool,
    partitions_at_risk: u64,
}

#[derive(Debug, Deserialize)]
pub(super) struct VoterChange {
    pub(super) node: i32,
    pub(super) warning: String,
}

#[derive(Debug, Deserialize)]
pub(super) struct BrokerReport {
    pub(super) node: i32,
    pub(super) state: NodeState,
    #[serde(rename = "figures")]
    pub(super) metrics: Option<BrokerMetrics>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum NodeState {
    #[serde(alias = "there")]
    Online,
    /// It is not fenced, but does not respond.
    #[serde(alias = "silent")]
    Unresponsive,
    #[serde(alias = "away")]
    Fenced,
}

#[derive(Debug, Deserialize)]
pub(super) struct BrokerMetrics {
    pub(super) replicas: u64,
    pub(super) offline_replicas: u64,
    pub(super) leaders: u64,
    pub(super) bytes: u64,
    pub(super) followers: Vec<FollowerReport>,
}

#[derive(Debug, Deserialize)]
pub(super) struct FollowerReport {
    pub(super) node: i32,
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) time_ms: u64,
}

/// The part of `GET /quorum` that the console uses.
#[derive(Debug, Deserialize)]
pub(super) struct QuorumReport {
    pub(super) leader: i32,
    pub(super) term: u64,
    pub(super) members: Vec<MemberReport>,
}

#[derive(Debug, Deserialize)]
pub(super) struct MemberReport {
    pub(super) node: i32,
    pub(super) role: Role,
    pub(super) behind: u64,
    pub(super) active: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Role {
    #[serde(alias = "leader")]
    Controller,
    Voter,
    Learner,
}

#[derive(Debug)]
pub(super) struct HostReport {
    pub(super) version: Option<String>,
    pub(super) directories: Vec<LogDirectory>,
}

#[derive(Debug, Serialize)]
pub(super) struct LogDirectory {
    path: String,
    is_offline: bool,
    total_bytes: Option<u64>,
    usable_bytes: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct NodeSettings {
    pub(super) is_draining: bool,
    /// The lower of the replication throttle rates that are set on this very node.
    pub(super) throttle_bytes_per_second: Option<u64>,
    pub(super) endpoints: BTreeMap<String, String>,
}

/// Requests a report from the local broker, on a connection of its own.
pub(super) async fn report<T: DeserializeOwned>(call: &Call, kind: Report) -> Result<T, ApiError> {
    let client = call.new_client()?;
    let json = within(REPORT_TIMEOUT, client.operator_report(kind, PEER_TIMEOUT)).await?;
    json.and_then(|json| serde_json::from_slice(&json).ok())
        .ok_or_else(|| ApiError::unavailable("the broker returned no readable report"))
}

/// The registered nodes. Afterwards, `client` knows the addresses of the unfenced brokers.
pub(super) async fn nodes(client: &Client) -> Result<Vec<NodeDescription>, ApiError> {
    within(REPORT_TIMEOUT, async {
        let nodes = client.describe_nodes().await?;
        client.refresh(&[], false).await?;
        Ok::<_, ClientError>(nodes)
    })
    .await
}

/// The host reports of the nodes that respond.
pub(super) async fn hosts(client: &Client, nodes: &[NodeDescription]) -> BTreeMap<i32, HostReport> {
    let controllers: Vec<i32> =
        nodes.iter().filter(|it| it.is_controller_only()).map(|it| it.broker.node).collect();
    from_each(nodes, |node| host(client, node, controllers.contains(&node))).await
}

/// The settings of the nodes that respond. Empty if the caller may not describe them.
pub(super) async fn settings(
    call: &Call,
    client: &Client,
    nodes: &[NodeDescription],
) -> BTreeMap<i32, NodeSettings> {
    if !call.allows(Operation::DescribeConfigs, Resource::CLUSTER) {
        return BTreeMap::new();
    }
    from_each(nodes, |node| node_settings(client, node)).await
}

async fn from_each<T, F: Future<Output = Result<T, ClientError>>>(
    nodes: &[NodeDescription],
    request: impl Fn(i32) -> F,
) -> BTreeMap<i32, T> {
    let nodes: Vec<i32> =
        nodes.iter().filter(|it| !it.broker.fenced).map(|it| it.broker.node).collect();
    let requests: Vec<_> =
        nodes.iter().map(|node| within(REPORT_TIMEOUT, request(*node))).collect();
    let responses = nodes.into_iter().zip(join_all(requests).await);
    responses.filter_map(|(node, response)| Some((node, response.ok()?))).collect()
}

async fn host(client: &Client, node: i32, is_relayed: bool) -> Result<HostReport, ClientError> {
    let request = DescribeLogDirsRequest::default()
        .with_topics(Some(Vec::new()))
        .with_unknown_tagged_field(node_report::TAG, Bytes::new());
    let response = if is_relayed {
        let target = Bytes::copy_from_slice(&node.to_be_bytes());
        let request = request.with_unknown_tagged_field(RELAY_TAG, target);
        // Its own connection, so that a slow node does not delay the broker's own report.
        client.call(Target::Any, client.lane(), &request).await?
    } else {
        client.call(Target::Node(node), Lane::GENERAL, &request).await?
    };
    if response.error_code != 0 {
        let subject = format!("node {node}").into();
        return Err(ClientError::Missing { api: ApiKey::DescribeLogDirs.into(), subject });
    }
    let directories = response.results.iter().map(|result| LogDirectory {
        path: result.log_dir.to_string(),
        is_offline: result.error_code != 0,
        total_bytes: u64::try_from(result.total_bytes).ok(),
        usable_bytes: u64::try_from(result.usable_bytes).ok(),
    });
    let report = response.unknown_tagged_fields.get(&node_report::TAG);
    let version = report.and_then(|value| NodeReport::decode(value)).map(|it| it.version);
    Ok(HostReport { version, directories: directories.collect() })
}

async fn node_settings(client: &Client, node: i32) -> Result<NodeSettings, ClientError> {
    let keys: Vec<_> =
        RATES.into_iter().chain(ENDPOINTS).chain([DRAIN]).map(String::from).collect();
    let resource = ottla_client::Resource::Broker(node);
    let mut settings = NodeSettings::default();
    let mut rates = Vec::new();
    for entry in client.describe_configs(&resource, Some(&keys), false).await? {
        let Some(value) = entry.value.filter(|value| !value.is_empty()) else { continue };
        if entry.name == DRAIN {
            settings.is_draining = value == "true";
        } else if ENDPOINTS.contains(&entry.name.as_str()) {
            settings.endpoints.insert(entry.name, value);
        } else if entry.source == ConfigSource::Broker {
            rates.extend(value.parse::<u64>());
        }
    }
    settings.throttle_bytes_per_second = rates.into_iter().min();
    Ok(settings)
}
