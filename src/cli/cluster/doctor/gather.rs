//! Collects the facts. Sends only read-only requests, to the bootstrap servers and to the addresses
//! that the cluster advertises.
//!
//! Cluster-wide facts come from the bootstrap servers, so a wrong advertised address cannot hide them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use ottla_client::{
    BrokerDescription, Client, ClientConfig, ClientError, ClientSecurity, Connect, Directory, Lane,
    NodeDescription, Resource, Target, WireError,
    inspect::{self, Settings},
};
use ottla_cluster::{
    can_stop::{Kind, Request},
    damage::Report,
    tiering,
    zones::Zones,
};
use ottla_core::{
    base::{Clock as _, SystemClock},
    link::admin::{Command, ErrorKind, LinkStatus, Reply},
    protocol::{
        messages::{ApiKey, DescribeLogDirsRequest},
        node_report::{self, Health, NodeReport},
        nodes,
    },
};
use tokio::time::{Instant, timeout};

use super::{
    facts::{ClockSample, Contact, Fact, Facts, Gap, Node, Quorum, Topic},
    settings::TOPIC_KEYS,
    slow_nodes::Slowness,
};
use crate::{
    cluster::can_stop,
    common::quorum,
    placement,
    topic::{damage::request, remote},
};

/// The next step if a broker ignores one of Ottla's tagged fields.
const NOT_OTTLA: &str = "run the command against an Ottla cluster";
/// The number of nodes that are inspected concurrently.
const CONCURRENT_NODES: usize = 64;
/// A report is requested again while its clock sample has a larger error than this.
const GOOD_CLOCK_ERROR_MS: u64 = 100;
const REPORT_ATTEMPTS: usize = 3;
/// The survey waits for stopped nodes, which must not slow the doctor down much.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails only if no bootstrap server lists the nodes.
pub(super) async fn facts(
    client: &Client,
    security: &ClientSecurity,
    connect: Arc<dyn Connect>,
    limit: Duration,
) -> Result<Facts, ClientError> {
    let registered = client.describe_nodes().await?;
    let has_racks = registered.iter().any(|node| node.broker.rack.is_some());
    let cluster_id = inspect::cluster_id(client).await?;
    // A node is inspected in three steps.
    let step = limit / 3;
    let inspector =
        Inspector { config: client.config(), security, connect, cluster_id: &cluster_id, step };
    let nodes = stream::iter(registered).map(|node| inspector.node(node));
    let (nodes, quorum, topics, adding, links, damage, zones) = tokio::join!(
        nodes.buffer_unordered(CONCURRENT_NODES).collect::<Vec<_>>(),
        quorum(client, step),
        within(limit, topics(client)),
        within(limit, inspect::adding_replicas(client)),
        links(client, step),
        damage(client, limit),
        zones(client, has_racks, step),
    );
    let mut facts = Facts { nodes, quorum, topics, adding, links, damage, zones };
    let unlisted: BTreeSet<i32> =
        facts.reports().flat_map(|report| &report.nodes_without_listener).copied().collect();
    for id in unlisted {
        if facts.nodes.iter().all(|node| node.id != id) {
            facts.nodes.push(Node::unchecked(id, String::new(), false, Contact::NotAdvertised));
        }
    }
    facts.nodes.sort_by_key(|node| node.id);
    explain_rejections(client, &mut facts.nodes, step.min(SURVEY_TIMEOUT)).await;
    Ok(facts)
}

/// A fenced node that rejects clients looks stopped, but still responds to the survey of `node can-stop`.
/// Without that response, the doctor reports it as it does a stopped one.
async fn explain_rejections(client: &Client, nodes: &mut [Node], limit: Duration) {
    let is_closed = |node: &Node| node.fenced && matches!(node.contact, Contact::Unreachable(_));
    let healthy = nodes.iter().find(|node| !node.fenced).map(|node| node.id.unsigned_abs());
    let Some(healthy) = healthy.filter(|_| nodes.iter().any(is_closed)) else { return };
    let request = Request {
        node: healthy,
        timeout_ms: u32::try_from(limit.as_millis() / 10 * 9).ok(),
        ..Request::default()
    };
    let Ok(Ok(verdict)) = timeout(limit, can_stop::check(client, request)).await else { return };
    for node in nodes.iter_mut().filter(|node| is_closed(node)) {
        let cause = (Kind::NotReady, Some(node.id.unsigned_abs()));
        let blocker = verdict.blockers.iter().find(|one| (one.kind, one.node) == cause);
        node.rejection = blocker.map(|blocker| blocker.message.clone());
    }
}

/// Ends a next step after a timeout. The console, which has no such flag, removes it.
pub(super) const OR_RAISE_TIMEOUT: &str = ", or raise --timeout";

async fn within<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, ClientError>>,
) -> Fact<T> {
    match timeout(limit, request).await {
        Ok(result) => result.map_err(Gap::from),
        Err(_) => Err(Gap::new(
            format!("no response within {limit:.1?}"),
            format!("check the node's load and its log{OR_RAISE_TIMEOUT}"),
        )),
    }
}

async fn quorum(client: &Client, limit: Duration) -> Quorum {
    let is_without_leader = |error: &ClientError| {
        matches!(error.wire(), Some(WireError::NotController | WireError::RequestTimedOut))
    };
    match timeout(limit, inspect::voters(client)).await {
        Ok(Ok(voters)) => Quorum::Voters(voters),
        Ok(Err(error)) if !is_without_leader(&error) => Quorum::Unknown(error.into()),
        _ => Quorum::NoResponse,
    }
}

async fn topics(client: &Client) -> Result<Vec<Topic>, ClientError> {
    let descriptions = client.describe_topics(&[]).await?;
    let resources: Vec<_> =
        descriptions.iter().map(|topic| Resource::Topic(topic.name.to_string())).collect();
    let settings = inspect::settings(client, &resources, TOPIC_KEYS).await?;
    let topics = descriptions.into_iter().zip(settings).filter_map(|(description, settings)| {
        let error = settings.as_ref().err().and_then(ClientError::wire);
        let was_deleted = error == Some(WireError::UnknownTopicOrPartition);
        (!was_deleted).then(|| Topic { description, settings: settings.map_err(Gap::from) })
    });
    Ok(topics.collect())
}

async fn links(client: &Client, limit: Duration) -> Fact<Vec<LinkStatus>> {
    // The broker needs time to report which nodes did not respond.
    match within(limit, client.link_command(Command::List, limit / 2)).await? {
        Ok(Reply::Links(links)) => Ok(links),
        Ok(_) => Err(Gap::new("the broker sent no list of links", "use the cluster's release")),
        Err(error) if error.kind == ErrorKind::Unsupported => Ok(Vec::new()),
        Err(error) if error.kind == ErrorKind::Denied => {
            Err(Gap::new(error.message, "grant DESCRIBE on the cluster"))
        }
        Err(error) => Err(Gap::new(error.message, "check the node's log, then try again")),
    }
}

async fn damage(client: &Client, limit: Duration) -> Fact<Report> {
    let report = within(limit, request::problems(client, None, limit)).await?;
    report.ok_or_else(|| Gap::new("the node does not report damage", NOT_OTTLA))
}

async fn zones(client: &Client, has_racks: bool, limit: Duration) -> Fact<Option<Zones>> {
    match within(limit, placement::zones::request(client)).await {
        Ok(None) if has_racks => Err(Gap::new("the node does not report zones", NOT_OTTLA)),
        Err(_) if !has_racks => Ok(None),
        zones => zones,
    }
}

struct Inspector<'a> {
    config: &'a ClientConfig,
    security: &'a ClientSecurity,
    connect: Arc<dyn Connect>,
    cluster_id: &'a str,
    step: Duration,
}

impl Inspector<'_> {
    async fn node(&self, node: NodeDescription) -> Node {
        // A bootstrap server relays the requests for a controller-only node.
        let relayed = node.is_controller_only().then_some(node.broker.node);
        let NodeDescription { broker, roles, max_levels, .. } = node;
        let BrokerDescription { node: id, address, fenced, rack, .. } = broker;
        let unchecked = |contact| Node {
            rack: rack.clone(),
            roles,
            ..Node::unchecked(id, address.clone(), fenced, contact)
        };
        let servers = match relayed {
            Some(_) if fenced => return unchecked(Contact::Unreachable("it is fenced".to_owned())),
            Some(_) => self.config.bootstrap.clone(),
            None if address.is_empty() => return unchecked(Contact::NotAdvertised),
            None => vec![address.clone()],
        };
        let client = match self.connect(servers).await {
            Ok(client) => client,
            Err(contact) => return unchecked(contact),
        };
        let (mut features, settings) = tokio::join!(
            within(self.step, inspect::features(&client)),
            within(self.step, node_settings(&client, id)),
        );
        if let (Some(_), Ok(features)) = (relayed, &mut features) {
            for feature in features {
                feature.max_supported = max_levels.get(&feature.name).copied().unwrap_or(0);
            }
        }
        let sample = self.inspection(&client, relayed).await;
        let health = sample.as_ref().map(|sample| sample.health.clone()).unwrap_or_default();
        let slowness = sample.as_ref().map(|sample| sample.slowness.clone()).unwrap_or_default();
        let tiering = sample.as_ref().map_err(Gap::clone).and_then(|it| it.tiering.clone());
        let (directories, report, clock) = match sample {
            Ok(Sample { directories, report, sent_ms, received_ms, .. }) => {
                let report = match report {
                    Some(report) => report.map_err(Gap::from),
                    None => {
                        Err(Gap::new("the node does not report facts about its host", NOT_OTTLA))
                    }
                };
                let clock = match &report {
                    Ok(report) => Ok(ClockSample::new(sent_ms, report.wall_ms, received_ms)),
                    Err(gap) => Err(gap.clone()),
                };
                (Ok(directories), report, clock)
            }
            Err(gap) => (Err(gap.clone()), Err(gap.clone()), Err(gap)),
        };
        if let Ok(report) = &report
            && report.node != id
        {
            return unchecked(Contact::Misdirected(format!("node {}", report.node)));
        }
        let quorum_problem = match &report {
            Ok(report) if !report.has_quorum_leader && relayed.is_none() => {
                quorum::problem(&client, Duration::ZERO).await
            }
            _ => None,
        };
        let contact = Contact::Reached;
        Node {
            id,
            address,
            fenced,
            rack,
            roles,
            contact,
            directories,
            report,
            clock,
            health,
            slowness,
            tiering,
            settings,
            features,
            quorum_problem,
            rejection: None,
        }
    }

    /// Returns a client that talks only to `bootstrap`, if a node of this cluster responds there.
    async fn connect(&self, bootstrap: Vec<String>) -> Result<Client, Contact> {
        let config = ClientConfig { bootstrap, ..self.config.clone() };
        let client =
            Client::with_security(config, self.security.clone(), Arc::clone(&self.connect))
                .map_err(|error| Contact::Unreachable(error.to_string()))?;
        let cluster_id = within(self.step, inspect::cluster_id(&client)).await;
        match cluster_id {
            Ok(id) if id == self.cluster_id => Ok(client),
            Ok(id) => Err(Contact::Misdirected(format!("a node of another cluster, {id}"))),
            Err(gap) => Err(Contact::Unreachable(gap.reason)),
        }
    }

    /// Requests the node's report, and repeats a slow request for a better clock sample.
    async fn inspection(&self, client: &Client, relayed: Option<i32>) -> Fact<Sample> {
        let started = Instant::now();
        let mut best = within(self.step, Sample::take(client, relayed)).await?;
        for _ in 1..REPORT_ATTEMPTS {
            if best.round_trip_ms() <= 2 * GOOD_CLOCK_ERROR_MS {
                break;
            }
            let left = self.step.saturating_sub(started.elapsed());
            let Ok(next) = within(left, Sample::take(client, relayed)).await else { break };
            if next.round_trip_ms() < best.round_trip_ms() {
                best = next;
            }
        }
        Ok(best)
    }
}

async fn node_settings(client: &Client, node: i32) -> Result<Settings, ClientError> {
    // An empty list selects all keys, including those with a listener's prefix.
    let mut results = inspect::settings(client, &[Resource::Broker(node)], &[]).await?;
    results.pop().unwrap_or(Err(ClientError::UnknownBroker { node }))
}

/// A response, with this machine's wall clock before and after the request.
struct Sample {
    /// Without their replicas.
    directories: Vec<Directory>,
    /// `None` if the broker ignores the request for a report.
    report: Option<Result<NodeReport, ClientError>>,
    health: Health,
    slowness: Slowness,
    tiering: Fact<Option<tiering::Report>>,
    sent_ms: i64,
    received_ms: i64,
}

impl Sample {
    /// One request gets both reports, so a cluster without an object store needs no other.
    async fn take(client: &Client, relayed: Option<i32>) -> Result<Self, ClientError> {
        let api = ApiKey::DescribeLogDirs;
        let mut request = DescribeLogDirsRequest::default()
            .with_topics(Some(Vec::new()))
            .with_unknown_tagged_field(node_report::TAG, Bytes::new())
            .with_unknown_tagged_field(tiering::TAG, Bytes::from_static(tiering::HEALTH));
        let target = relayed.map(|node| (nodes::TAG, Bytes::copy_from_slice(&node.to_be_bytes())));
        request.unknown_tagged_fields.extend(target);
        let sent_ms = SystemClock.wall_ms();
        let response = client.call(Target::Any, Lane::GENERAL, &request).await?;
        let received_ms = SystemClock.wall_ms();
        if let Some(error) = WireError::try_from_code(response.error_code) {
            return Err(ClientError::Refused {
                api: api.into(),
                subject: relayed
                    .map_or_else(|| "the cluster".into(), |id| format!("node {id}").into()),
                error,
                message: None,
            });
        }
        let directories = response.results.iter().map(|result| Directory {
            path: result.log_dir.to_string(),
            is_offline: result.error_code != 0,
            usable_bytes: result.usable_bytes,
            total_bytes: result.total_bytes,
            replicas: Vec::new(),
        });
        let value = response.unknown_tagged_fields.get(&node_report::TAG);
        let report = value.map(|value| {
            NodeReport::decode(value).ok_or_else(|| ClientError::Missing {
                api: api.into(),
                subject: "the node's report".into(),
            })
        });
        Ok(Self {
            directories: directories.collect(),
            report,
            health: value.map(|value| Health::decode(value)).unwrap_or_default(),
            slowness: value
                .and_then(|value| serde_json::from_slice(value).ok())
                .unwrap_or_default(),
            tiering: remote::decode(&response).map_err(Gap::from),
            sent_ms,
            received_ms,
        })
    }

    const fn round_trip_ms(&self) -> u64 {
        self.received_ms.abs_diff(self.sent_ms)
    }
}
