//! Collects the facts for a verdict: current metadata, the quorum's progress and each node's health.
//!
//! Invariant: nothing is cached. The image comes from a linearizable read that follows the nodes'
//! responses, and a node without a response is never taken for a healthy one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use ottla_core::base::{NodeId, TopicPartition};
use ottla_transport::CallError;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Request, Verdict,
    decide::{Facts, Response, decide, no_quorum},
};
use crate::{
    Description, LocalNode, Members, Replica,
    local_node::AskError,
    partition_message::partition_message,
    wire::{Answer, Ask, Inquire},
};

/// The most faults in a node's response. A node with more does not count as ready.
pub const FAULTS_MAX: usize = 10_000;
/// The longest that one of the survey's [`STEPS`] may take.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);
const STEPS: u32 = 3;
/// How often the leader is requested again while a voter is behind. A healthy voter is always a
/// moment behind the majority.
const VOTER_RETRIES: u32 = 5;
const VOTER_PAUSE: Duration = Duration::from_millis(50);

/// The node to check is not part of the cluster.
#[derive(Debug, thiserror::Error)]
#[error("node {0} is neither a registered broker nor a member of the metadata quorum")]
pub struct UnknownNode(pub(super) NodeId);

/// What a node knows about itself, and the metadata may not show yet.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NodeHealth {
    #[prost(bytes = "vec", tag = "1")]
    pub incarnation: Vec<u8>,
    /// Why it is not ready.
    #[prost(string, optional, tag = "2")]
    pub problem: Option<String>,
    #[prost(bool, tag = "3")]
    pub is_stopping: bool,
    #[prost(bool, tag = "4")]
    pub has_damaged_store: bool,
    /// Its `min.insync.replicas` for topics without their own.
    #[prost(uint32, tag = "5")]
    pub default_min_isr: u32,
    #[prost(message, repeated, tag = "6")]
    pub faults: Vec<ReplicaFault>,
    /// A write or sync has recently taken long, so it is no refuge from another slow disk.
    #[prost(bool, tag = "7")]
    pub has_stalled_disk: bool,
}

impl NodeHealth {
    /// The partitions in which the node reports a fault.
    pub fn faulty_partitions(&self) -> BTreeSet<TopicPartition> {
        self.faults.iter().map(|fault| fault.id()).collect()
    }
}

/// Why a replica cannot be relied on, even if it is in the ISR. A later one overrides an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
pub enum Fault {
    /// Its leader reports that it has fallen behind.
    Lagging = 0,
    /// Its disk rejects produce requests.
    Full = 1,
    Repairing = 2,
    /// It is damaged or in conflict, and no repair is in progress.
    Damaged = 3,
    Offline = 4,
}

partition_message! {
    pub struct ReplicaFault {
        #[prost(uint32, tag = "4")]
        node: u32,
        #[prost(int32, tag = "5")]
        fault: i32,
    }
}

impl ReplicaFault {
    pub fn new(id: TopicPartition, node: NodeId, fault: Fault) -> Self {
        Self { node: node.0, fault: fault as i32, ..id.into() }
    }

    /// A fault of a later release counts as damage.
    pub(super) fn read(self) -> ((TopicPartition, NodeId), Fault) {
        ((self.id(), NodeId(self.node)), Fault::try_from(self.fault).unwrap_or(Fault::Damaged))
    }
}

/// Returns `None` once the node has stopped. Must neither block nor hold the cluster.
type ReportHealth = Box<dyn Fn() -> Option<NodeHealth> + Send + Sync>;

/// Reports this node's [`NodeHealth`], and requests that of its peers.
pub struct HealthChecks {
    local: Arc<LocalNode>,
    members: Arc<Members>,
    source: OnceLock<ReportHealth>,
    has_damaged_store: AtomicBool,
}

impl HealthChecks {
    pub(crate) fn new(local: Arc<LocalNode>, members: Arc<Members>) -> Arc<Self> {
        Arc::new(Self {
            local,
            members,
            source: OnceLock::new(),
            has_damaged_store: AtomicBool::new(false),
        })
    }

    /// Sets the source of this node's health. Only the first one has an effect.
    pub fn serve(&self, report: ReportHealth) {
        drop(self.source.set(report));
    }

    /// Records the result of verifying the metadata store while the node runs.
    pub fn set_store_verdict(&self, is_damaged: bool) {
        self.has_damaged_store.store(is_damaged, Ordering::Relaxed);
    }

    /// Takes the partitions' locks, so it must run on the data runtime.
    pub(crate) fn own_health(&self) -> Answer {
        let Some(health) = self.source.get().and_then(|report| report()) else {
            return Answer::refused("its logs are not open");
        };
        let has_damaged_store = self.has_damaged_store.load(Ordering::Relaxed)
            || self.local.quorum().is_some_and(|quorum| quorum.integrity().is_rolled_back);
        Answer::Health(NodeHealth { has_damaged_store, ..health })
    }

    /// Checks once whether a node can stop. The verdict names only topics that are visible.
    pub async fn can_stop(
        &self,
        request: Request,
        is_visible: impl Fn(&str) -> bool,
    ) -> Result<Verdict, UnknownNode> {
        let share = request.timeout_ms.map(|all| Duration::from_millis(all.into()) / STEPS);
        match self.survey_stop(share.map_or(STEP_TIMEOUT, |share| share.min(STEP_TIMEOUT))).await {
            Some(facts) => decide(&facts, request, &is_visible),
            None => Ok(no_quorum(request)),
        }
    }

    /// Those of `nodes` that have no connection to this node, and to which none can be made.
    pub async fn unreachable(
        &self,
        mut nodes: BTreeSet<NodeId>,
        deadline: Instant,
    ) -> BTreeSet<NodeId> {
        if let Some(transport) = self.local.transport().filter(|_| !nodes.is_empty()) {
            for peer in transport.inbound_peers() {
                nodes.remove(&peer.node_id);
            }
        }
        let asks =
            nodes.iter().map(|node| self.local.request(*node, Ask::Health(Inquire {}), deadline));
        let answers = nodes.iter().zip(join_all(asks).await);
        // A node that is connected and does not respond in time is merely busy.
        let failed = answers.filter(|(_, answer)| {
            matches!(
                answer,
                Err(AskError::Call(CallError::Unreachable(_) | CallError::NotSentInTime(_)))
            )
        });
        failed.map(|(node, _)| *node).collect()
    }

    /// The health of each of `nodes` that responds in time and has opened its logs.
    pub async fn probe(
        &self,
        nodes: BTreeSet<NodeId>,
        deadline: Instant,
    ) -> BTreeMap<NodeId, NodeHealth> {
        let probes: Vec<_> = nodes.iter().map(|node| self.probe_health(*node, deadline)).collect();
        let responses = join_all(probes).await;
        let reports =
            nodes.into_iter().zip(responses).filter_map(|(node, response)| match response {
                Some(Response::Health(health)) => Some((node, health)),
                _ => None,
            });
        reports.collect()
    }

    /// Returns `None` unless a majority of the voters confirms the metadata.
    async fn survey_stop(&self, step: Duration) -> Option<Facts> {
        let quorum = self.local.quorum()?;
        let committed = timeout(step, quorum.read_index()).await.ok()?.ok()?;

        let mut nodes: BTreeSet<_> = quorum.image().nodes().map(|broker| broker.id).collect();
        nodes.extend(quorum.status().configuration.members.values().map(|member| member.node_id));
        let deadline = Instant::now() + step;
        let probes = nodes.iter().map(|node| self.probe_health(*node, deadline));
        let probed = nodes.iter().zip(join_all(probes).await);
        let responses: BTreeMap<_, _> =
            probed.filter_map(|(node, response)| Some((*node, response?))).collect();

        let confirm = async {
            let description = self.describe_settled(committed, Instant::now() + step).await?;
            quorum.read_index().await.ok()?;
            Some(description)
        };
        let description = timeout(step, confirm).await.ok()??;
        Some(Facts { image: quorum.image(), quorum: description, committed, responses })
    }

    /// Describes the quorum, after a short wait for the active voters to store `committed`.
    async fn describe_settled(&self, committed: u64, deadline: Instant) -> Option<Description> {
        let is_behind = |one: &Replica| one.is_voter && one.is_active && one.matched < committed;
        let mut description = self.members.describe(deadline).await.ok()?;
        for _ in 0..VOTER_RETRIES {
            if !description.replicas.iter().any(is_behind) {
                break;
            }
            sleep(VOTER_PAUSE).await;
            description = self.members.describe(deadline).await.ok()?;
        }
        Some(description)
    }

    async fn probe_health(&self, node: NodeId, deadline: Instant) -> Option<Response> {
        let answer = if node == self.local.node_id() {
            self.own_health()
        } else {
            self.local.request(node, Ask::Health(Inquire {}), deadline).await.ok()?
        };
        Some(match answer {
            Answer::Health(health) => Response::Health(health),
            _ => Response::LogsClosed,
        })
    }
}
