//! This node's identity, transport and quorum, which the other parts of the cluster share.
//!
//! [`LocalNode`] sends requests to other nodes and to the quorum leader. The transport and the quorum
//! are absent until the node's start has set them. It holds no other part.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use ottla_core::base::{NodeId, Runtimes};
use ottla_quorum::{Handle, Member, Status};
use ottla_transport::{CallError, Lane, Transport};
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::{
    ClusterConfig,
    wire::{Answer, Ask, Leader, NotLeader},
};

/// How long a node that is not the leader any more is spared, unless another is heard of.
const PAUSE: Duration = Duration::from_millis(50);

/// Why the leader gave no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaderError {
    /// This node takes part in nothing yet.
    #[error("this node belongs to no cluster yet")]
    NoCluster,
    /// Nobody was found who leads; nothing was done.
    #[error("the metadata quorum has no reachable leader")]
    NoLeader,
    /// It may have happened, or not.
    #[error(
        "the request to the metadata quorum leader timed out and may or may not have been applied; \
         check the current state"
    )]
    Unknown,
}

/// Why a node gave no answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum AskError {
    #[error("this node has no inter-node TLS certificate")]
    Alone,
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("cannot decode its response")]
    Malformed,
}

/// This node's identity, transport and quorum.
pub struct LocalNode {
    config: ClusterConfig,
    runtimes: Runtimes,
    rng: Mutex<SmallRng>,
    transport: OnceLock<Transport>,
    quorum: OnceLock<Handle>,
    /// Replaces `quorum` if the node rejoins under a new peer id while it starts.
    rejoined: OnceLock<Handle>,
}

impl LocalNode {
    pub(crate) fn new(config: ClusterConfig, runtimes: Runtimes) -> Arc<Self> {
        let rng = Mutex::new(SmallRng::seed_from_u64(config.seed));
        Arc::new(Self {
            config,
            runtimes,
            rng,
            transport: OnceLock::new(),
            quorum: OnceLock::new(),
            rejoined: OnceLock::new(),
        })
    }

    /// Uses `transport`, whose service is [`crate::Cluster::plane`]. Once.
    pub fn connect(&self, transport: Transport) {
        transport.set_seeds(self.config.seeds.clone());
        drop(self.transport.set(transport));
    }

    pub(crate) fn set_quorum(&self, quorum: Handle) {
        drop(self.quorum.set(quorum));
    }

    /// Switches to the quorum that was restarted under a new peer id. Once.
    pub fn replace_quorum(&self, quorum: Handle) {
        drop(self.rejoined.set(quorum));
    }

    /// The transport, if this node has one.
    #[must_use]
    pub fn transport(&self) -> Option<&Transport> {
        self.transport.get()
    }

    pub(crate) fn quorum(&self) -> Option<&Handle> {
        self.rejoined.get().or_else(|| self.quorum.get())
    }

    pub(crate) fn member(&self) -> Member {
        self.config.member
    }

    pub(crate) fn node_id(&self) -> NodeId {
        self.config.member.node_id
    }

    pub(crate) fn new_id(&self) -> Uuid {
        let mut bytes = [0; 16];
        self.rng.lock().fill(&mut bytes);
        uuid::Builder::from_random_bytes(bytes).into_uuid()
    }

    pub(crate) fn config(&self) -> &ClusterConfig {
        &self.config
    }

    pub(crate) fn runtimes(&self) -> &Runtimes {
        &self.runtimes
    }

    /// Sends a request to another node.
    pub(super) async fn request(
        &self,
        node: NodeId,
        ask: Ask,
        deadline: Instant,
    ) -> Result<Answer, AskError> {
        let transport = self.transport().ok_or(AskError::Alone)?;
        let answer = transport.call(node, ask.into_bytes(), deadline).await?;
        Answer::of_bytes(answer).ok_or(AskError::Malformed)
    }

    /// Sends a request to the quorum leader, and follows changes of the leader. `serve_here` serves
    /// it if this node leads. `may_repeat` allows another attempt after one with an unknown outcome.
    pub(super) async fn request_leader<F: Future<Output = Answer>>(
        &self,
        ask: &Ask,
        may_repeat: bool,
        deadline: Instant,
        serve_here: impl Fn() -> F,
    ) -> Result<Answer, LeaderError> {
        let quorum = self.quorum().ok_or(LeaderError::NoCluster)?;
        let mut status = quorum.watch_status();
        let mut unknown = false;
        loop {
            let known = status.wait_for(|status| status.leader().is_some());
            let leader = match timeout_at(deadline, known).await {
                Ok(Ok(status)) => status.leader().map(|member| member.node_id),
                _ => None,
            };
            let Some(leader) = leader else {
                return Err(if unknown { LeaderError::Unknown } else { LeaderError::NoLeader });
            };
            let is_other =
                |status: &Arc<Status>| status.leader().is_some_and(|m| m.node_id != leader);
            let answer = if leader == self.node_id() {
                Ok(Box::pin(serve_here()).await)
            } else {
                tokio::select! {
                    biased;
                    answer = self.request(leader, ask.clone(), deadline) => answer,
                    // One that hangs is not waited for once it is not the leader any more.
                    Ok(_) = status.wait_for(is_other) => {
                        if !may_repeat {
                            return Err(LeaderError::Unknown);
                        }
                        unknown = true;
                        continue;
                    }
                }
            };
            match answer {
                Ok(Answer::NotLeader(_)) => {}
                Ok(Answer::Unknown(_)) => unknown = true,
                Ok(answer) => return Ok(answer),
                Err(AskError::Call(error)) if !error.may_have_been_served() => {}
                Err(_) => unknown = true,
            }
            if unknown && !may_repeat || Instant::now() >= deadline {
                return Err(if unknown { LeaderError::Unknown } else { LeaderError::NoLeader });
            }
            let pause = deadline.min(Instant::now() + PAUSE);
            // Too late is as good: the same node is asked again.
            let _ = timeout_at(pause, status.wait_for(is_other)).await;
        }
    }

    /// Where the leader is, as far as this node knows.
    pub(super) fn leader_hint(&self) -> Option<Leader> {
        let leader = self.quorum()?.status().leader()?.node_id;
        let address = match self.transport() {
            Some(transport) => transport.addresses(leader).into_iter().next(),
            None => None,
        };
        Some(Leader { node_id: leader.0, address: address.map(Into::into) })
    }

    pub(super) fn not_leader(&self) -> Answer {
        Answer::NotLeader(NotLeader { leader: self.leader_hint() })
    }

    /// The round-trip time of each open control connection.
    pub fn round_trips(&self) -> BTreeMap<NodeId, Duration> {
        let links = self.transport().map(Transport::links).unwrap_or_default();
        let control = links.into_iter().filter(|link| link.lane == Lane::Control);
        control
            .filter_map(|link| Some((link.node_id, Duration::from_secs_f64(link.rtt_seconds?))))
            .collect()
    }
}
