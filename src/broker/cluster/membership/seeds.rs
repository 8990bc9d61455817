//! Finds other nodes without the help of the quorum: at `ottla.seeds`, and among the nodes that
//! connect to this one. Nothing is cached, so each poll shows their current status.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use ottla_core::{base::NodeId, config::Address};
use ottla_quorum::Member;
use ottla_transport::{ConnectError, PeerInfo, RefuseError, Transport};
use tokio::time::Instant;

use super::{formation::Blocker, leaderless::RECOVERY_ADVICE};
use crate::{
    Description, LocalNode,
    local_node::AskError,
    reports::diagnosis::{Cause, Diagnosis, Unreachable},
    wire::{Answer, Ask, Describe, Inquire, Join, Joined, Leader, MigrationStage, Standing},
};

/// How long one node may take to respond.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a leader may take to admit a node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// What was found at a seed.
pub(crate) enum Seed {
    /// This node itself.
    Oneself,
    /// A node, and its status.
    Node(Arc<PeerInfo>, Standing),
    /// No node could be reached.
    Silent(Unreachable),
}

impl Seed {
    /// A node that belongs to a cluster.
    pub(super) fn member(&self) -> Option<(&PeerInfo, &Standing)> {
        match self {
            Self::Node(peer, standing) if standing.is_member => Some((peer, standing)),
            _ => None,
        }
    }
}

/// Polls the seeds, and reaches the quorum leader through them.
pub struct Seeds {
    local: Arc<LocalNode>,
}

impl Seeds {
    pub(crate) fn new(local: Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self { local })
    }

    /// Requests the status of every seed.
    pub(super) async fn poll_all(&self) -> Vec<(Address, Seed)> {
        let seeds = self.local.config().seeds.iter();
        join_all(seeds.map(async |seed| (seed.clone(), self.poll(seed).await))).await
    }

    pub(super) async fn poll(&self, seed: &Address) -> Seed {
        let Some(transport) = self.local.transport() else {
            return Seed::Silent((&AskError::Alone).into());
        };
        transport.resolve_ahead(seed).await;
        let deadline = Instant::now() + transport.handshake_timeout();
        let peer = match transport.discover(seed, deadline).await {
            Ok(peer) => peer,
            Err(ConnectError::Refused { source, .. })
                if matches!(*source, RefuseError::Oneself(_)) =>
            {
                return Seed::Oneself;
            }
            Err(error) => return Seed::Silent((&error).into()),
        };
        self.poll_peer(peer, Instant::now() + RESPONSE_TIMEOUT).await
    }

    /// Requests the status of each node that keeps a connection to this one. If this node's disk was
    /// replaced, the members of its cluster keep one, whatever its seeds are.
    pub(super) async fn poll_callers(&self, deadline: Instant) -> Vec<Seed> {
        let callers = self.local.transport().map(Transport::inbound_peers).unwrap_or_default();
        join_all(callers.into_iter().map(|peer| self.poll_peer(peer, deadline))).await
    }

    async fn poll_peer(&self, peer: Arc<PeerInfo>, deadline: Instant) -> Seed {
        match self.local.request(peer.node_id, Ask::Inquire(Inquire {}), deadline).await {
            Ok(Answer::Standing(standing)) => Seed::Node(peer, standing),
            Ok(_) => Seed::Silent((&AskError::Malformed).into()),
            Err(error) => Seed::Silent((&error).into()),
        }
    }

    /// Sends a join request to the leader that `peer` knows.
    pub(super) async fn join_through(
        &self,
        peer: &PeerInfo,
        standing: &Standing,
        join: Join,
    ) -> Result<Joined, Blocker> {
        if standing.migration() == MigrationStage::Waiting {
            return Err(Blocker::fault(format!(
                "node {} waits for the migration of its cluster's metadata; its log and /readyz \
                 name the cause. This node joins afterwards",
                peer.node_id
            )));
        }
        // A learner may still name this node's previous incarnation as the leader.
        let leader =
            standing.leader.as_ref().filter(|leader| leader.node_id != self.local.node_id().0);
        let Some(leader) = leader else {
            return Err(Blocker::transient(format!(
                "node {} belongs to a cluster whose quorum has no leader: start its voters, and \
                 check that their disks are mounted, including this node's. {RECOVERY_ADVICE}",
                peer.node_id
            )));
        };
        let deadline = Instant::now() + JOIN_TIMEOUT;
        let leader_id = self.find_leader(peer.node_id, leader, deadline).await;
        match self.local.request(leader_id, Ask::Join(join), deadline).await {
            Ok(Answer::Joined(joined)) => Ok(joined),
            Ok(Answer::Refused(refused)) => Err(Blocker::fault(refused.text)),
            Ok(_) => Err(Blocker::transient("the metadata quorum leader is changing".to_owned())),
            Err(error) => {
                let mut diagnosis = Diagnosis::default();
                diagnosis.add(format!("quorum leader {leader_id}"), (&error).into());
                let is_rejection = diagnosis.cause().is_some_and(Cause::is_rejection);
                let text = diagnosis.explain().unwrap_or_default();
                Err(if is_rejection { Blocker::fault(text) } else { Blocker::transient(text) })
            }
        }
    }

    /// Connects to the leader that `peer` knows. If that fails, the next request reports why.
    async fn find_leader(&self, peer: NodeId, leader: &Leader, deadline: Instant) -> NodeId {
        let leader_id = NodeId(leader.node_id);
        if let (Some(transport), Some(place)) = (self.local.transport(), leader.address.clone())
            && leader_id != peer
            && let Some(address) = place.address()
        {
            let _ =
                transport.discover(&address, deadline.min(Instant::now() + RESPONSE_TIMEOUT)).await;
        }
        leader_id
    }

    /// Describes the quorum for a node that is not running, through the leaders that its seeds know.
    /// `None` unless one responds that a majority confirms.
    pub async fn describe_quorum(&self, deadline: Instant) -> Option<Description> {
        for (_, seed) in self.poll_all().await {
            let Seed::Node(peer, standing) = seed else { continue };
            let Some(leader) = &standing.leader else { continue };
            let leader = self.find_leader(peer.node_id, leader, deadline).await;
            let asked = self.local.request(leader, Ask::Describe(Describe {}), deadline).await;
            if let Ok(Answer::Description(description)) = asked {
                return Some(description);
            }
        }
        None
    }

    /// The cluster members that respond at the seeds of a node that is not running.
    ///
    /// # Errors
    /// The explanation, if a seed rejects the connection and its state is therefore unknown.
    pub async fn running_members(&self) -> Result<Vec<Member>, String> {
        let seeds = self.poll_all().await;
        let members = seeds.iter().filter_map(|(_, seed)| match seed {
            Seed::Node(peer, standing) if standing.is_member && !standing.has_bad_store => {
                Some(Member { node_id: peer.node_id, directory_id: peer.directory_id })
            }
            _ => None,
        });
        diagnose(&seeds).explain_rejection().map_or_else(|| Ok(members.collect()), Err)
    }
}

/// The seeds that could not be reached.
pub(crate) fn diagnose(seeds: &[(Address, Seed)]) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    for (address, seed) in seeds {
        if let Seed::Silent(failure) = seed {
            diagnosis.add(format!("seed {address}"), failure.clone());
        }
    }
    diagnosis
}
