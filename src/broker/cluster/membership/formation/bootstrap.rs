//! The founding of a cluster, once, from any of its nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use ottla_core::base::{ClusterId, NodeId};
use ottla_quorum::{Bootstrap, Member};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};
use uuid::Uuid;

use super::Formation;
use crate::{
    membership::seeds::{Seed, diagnose},
    reports::diagnosis::Cause,
    wire::{Answer, Ask, Found, Inquire, Promise},
};

/// How long the new quorum may take to elect its first leader, beyond which the founding stands
/// nevertheless.
const FIRST_ELECTION: Duration = Duration::from_secs(10);
/// The pause between two questions for the first leader.
const ROUND: Duration = Duration::from_millis(50);
/// How long a node may take to promise, and to become a voter.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why no cluster was founded. Unless said otherwise nothing was changed anywhere.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// There is one.
    #[error(
        "node {node} already belongs to a cluster: bootstrap a cluster only once; nodes started \
         with its seeds join automatically"
    )]
    Exists {
        /// Who has a past.
        node: NodeId,
    },
    /// Nobody is to vote.
    #[error("specify at least one voter")]
    NoVoters,
    /// A voter was not found.
    #[error("{silent}. Voter {node} was not reached, so nothing was changed")]
    SilentVoter {
        /// Who is missing.
        node: NodeId,
        /// The cause and its remedy.
        silent: String,
    },
    /// A seed was not found: it may belong to a cluster.
    #[error("{why}. Seed {address} may already belong to a cluster, so nothing was changed")]
    SilentSeed {
        /// The seed.
        address: String,
        /// The cause and its remedy.
        why: String,
    },
    /// Two nodes have one id.
    #[error("two nodes claim node id {node}: give each a unique node.id and certificate")]
    Duplicate {
        /// The id.
        node: NodeId,
    },
    /// Without certificates there is no other node.
    #[error(
        "cannot connect to voters {others} because this node has no certificate: set \
         ottla.cluster.secret, or ottla.cluster.tls.ca, cert and key"
    )]
    NoCertificate {
        /// Who else was named.
        others: String,
    },
    /// A node did not promise itself.
    #[error("node {node} cannot join the bootstrap: {why}; nothing was changed")]
    NotPromised {
        /// Who.
        node: NodeId,
        /// Why.
        why: String,
    },
    /// No voter took the news.
    #[error("timed out waiting for a voter to confirm: check /readyz on the nodes, then try again")]
    NotConfirmed,
}

/// A cluster that was founded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Founded {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// Its first voters.
    pub voters: Vec<NodeId>,
    /// Voters that did not confirm; they learn of it when they look around.
    pub unconfirmed: Vec<NodeId>,
    /// The first leader, if there was one in time.
    pub leader: Option<NodeId>,
}

impl Formation {
    /// Founds a cluster with these first voters.
    ///
    /// # Errors
    /// See [`BootstrapError`].
    pub async fn bootstrap(&self, voters: &BTreeSet<NodeId>) -> Result<Founded, BootstrapError> {
        if self.stage.is_member() {
            return Err(BootstrapError::Exists { node: self.local.node_id() });
        }
        if voters.is_empty() {
            return Err(BootstrapError::NoVoters);
        }
        let others = voters.iter().filter(|id| **id != self.local.node_id());
        let others: Vec<String> = others.map(ToString::to_string).collect();
        if self.local.transport().is_none() && !others.is_empty() {
            return Err(BootstrapError::NoCertificate { others: others.join(", ") });
        }
        let members = self.survey(voters).await?;
        let founding = self.local.new_id();
        self.reserve_all(founding, &members).await?;
        let cluster_id =
            self.local.config().cluster_id.unwrap_or_else(|| ClusterId(self.local.new_id()));
        let chosen = members.values().filter(|member| voters.contains(&member.node_id));
        let bootstrap = Bootstrap { cluster_id, voters: (1..).zip(chosen.copied()).collect() };
        info!(%cluster_id, voters = ?voters, "bootstrapping the cluster");
        let unconfirmed = self.name_voters(founding, &bootstrap).await?;
        let leader = self.first_leader(voters).await;
        let voters = voters.iter().copied().collect();
        Ok(Founded { cluster_id, voters, unconfirmed, leader })
    }

    /// Everybody who waits, this node among them; refuses where somebody has a past, or is missing.
    async fn survey(
        &self,
        voters: &BTreeSet<NodeId>,
    ) -> Result<BTreeMap<NodeId, Member>, BootstrapError> {
        let mut members = BTreeMap::from([(self.local.node_id(), self.local.member())]);
        let seeds = self.seeds.poll_all().await;
        let mut unreachable = None;
        for (address, seed) in &seeds {
            match seed {
                Seed::Oneself => {}
                Seed::Silent(_) => unreachable = unreachable.or(Some(address)),
                Seed::Node(peer, standing) => {
                    let (node_id, directory_id) = (peer.node_id, peer.directory_id);
                    if standing.is_member {
                        return Err(BootstrapError::Exists { node: node_id });
                    }
                    let found = Member { node_id, directory_id };
                    if members.insert(node_id, found).is_some_and(|known| known != found) {
                        return Err(BootstrapError::Duplicate { node: node_id });
                    }
                }
            }
        }
        let diagnosis = diagnose(&seeds);
        if diagnosis.cause() == Some(Cause::DuplicateNodeId) {
            return Err(BootstrapError::Duplicate { node: self.local.node_id() });
        }
        if let Some(&node) = voters.iter().find(|id| !members.contains_key(id)) {
            let silent = diagnosis.explain().unwrap_or_else(|| {
                format!("no seed is node {node}: add its cluster listener to ottla.seeds")
            });
            return Err(BootstrapError::SilentVoter { node, silent });
        }
        match unreachable.zip(diagnosis.explain()) {
            Some((address, why)) => {
                Err(BootstrapError::SilentSeed { address: address.to_string(), why })
            }
            None => Ok(members),
        }
    }

    async fn reserve_all(
        &self,
        founding: Uuid,
        members: &BTreeMap<NodeId, Member>,
    ) -> Result<(), BootstrapError> {
        let promise = Promise { founding: founding.as_bytes().to_vec(), proposal: None };
        let asked = members.keys().map(async |node| {
            let answer = self.request_step(*node, Ask::Promise(promise.clone())).await;
            answer.map_err(|why| BootstrapError::NotPromised { node: *node, why })
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Tells the voters. Returns who did not confirm.
    async fn name_voters(
        &self,
        founding: Uuid,
        bootstrap: &Bootstrap,
    ) -> Result<Vec<NodeId>, BootstrapError> {
        let found = Found::new(founding, bootstrap);
        let told = bootstrap.voters.values().map(async |voter| {
            let answer = self.request_step(voter.node_id, Ask::Found(found.clone())).await;
            answer.map_err(|why| {
                warn!(node = %voter.node_id, why, "an initial voter did not confirm the bootstrap");
                voter.node_id
            })
        });
        let unconfirmed: Vec<NodeId> =
            join_all(told).await.into_iter().filter_map(Result::err).collect();
        if unconfirmed.len() == bootstrap.voters.len() {
            return Err(BootstrapError::NotConfirmed);
        }
        Ok(unconfirmed)
    }

    /// Sends a request of the bootstrap to any node, including this one.
    pub(super) async fn request_step(&self, node: NodeId, ask: Ask) -> Result<(), String> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        let answer = match (node == self.local.node_id(), ask) {
            (true, Ask::Promise(promise)) => return self.handle_reservation(promise).await,
            (true, Ask::Found(found)) => self.become_voter(&found, deadline).await,
            (_, ask) => {
                self.local.request(node, ask, deadline).await.map_err(|error| error.to_string())?
            }
        };
        match answer {
            Answer::Done(_) => Ok(()),
            Answer::Refused(refused) => Err(refused.text),
            _ => Err("it did not report the result in time".to_owned()),
        }
    }

    /// Waits for the first leader.
    async fn first_leader(&self, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
        let deadline = Instant::now() + FIRST_ELECTION;
        while Instant::now() < deadline {
            for voter in voters {
                let leader = if *voter == self.local.node_id() {
                    self.local.leader_hint()
                } else {
                    let until = deadline.min(Instant::now() + STEP_TIMEOUT);
                    match self.local.request(*voter, Ask::Inquire(Inquire {}), until).await {
                        Ok(Answer::Standing(standing)) => standing.leader,
                        _ => continue,
                    }
                };
                if let Some(leader) = leader {
                    return Some(NodeId(leader.node_id));
                }
            }
            sleep(ROUND).await;
        }
        None
    }
}
