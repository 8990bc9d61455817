//! The decision to bootstrap automatically, as a state machine without I/O.
//!
//! The listed voter with the lowest id coordinates. It surveys the nodes, proposes the voters with
//! the directory ids that they reported, and commits once every surveyed node is reserved for that
//! proposal ([`crate::membership::formation::stage`]).
//!
//! # Invariants
//! - Nothing is committed unless every listed voter and every seed is unused, both in the survey
//!   and when it grants its reservation. Silence never counts as unused.
//! - The voters' disks never hold two different bootstraps.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::base::{ClusterId, DirectoryId, NodeId};
use ottla_quorum::{Bootstrap, Member};

/// A node's statement that its store is empty and that no cluster has used its directories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unused {
    pub(crate) directory_id: DirectoryId,
    /// Its `ottla.bootstrap.voters`.
    pub(crate) voters: BTreeSet<NodeId>,
}

/// The result of one poll of the other nodes.
#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) has_silent_seed: bool,
    /// Each response, including this node's own. A node may occur several times.
    pub(super) reports: Vec<(NodeId, Option<Unused>)>,
}

/// Why this node starts no attempt now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Wait {
    #[error("a seed does not respond, and it may belong to a cluster")]
    SilentSeed,
    #[error(
        "node {0} has not reported that it is unused. It is still starting, or has data \
         of an existing cluster: check its /readyz"
    )]
    NotUnused(NodeId),
    #[error("two nodes claim node id {0}: give each a unique node.id")]
    Duplicate(NodeId),
    #[error(
        "node {node} has ottla.bootstrap.voters={theirs}: set the same list on every node, and \
         restart the nodes that you change"
    )]
    OtherVoters { node: NodeId, theirs: String },
    #[error(
        "voter {0} was not found: check that it is running with that node.id, and that ottla.seeds \
         lists its cluster listener"
    )]
    MissingVoter(NodeId),
    #[error("all voters are unused, and node {0} bootstraps the cluster; see its /readyz")]
    Coordinator(NodeId),
}

/// A proposal, and the nodes that have yet to grant their reservations.
#[derive(Debug)]
pub(super) struct Attempt {
    proposal: Bootstrap,
    pending: BTreeSet<NodeId>,
}

impl Attempt {
    /// Starts an attempt if `own` coordinates `voters` and `survey` rules out an existing cluster.
    pub(super) fn start(
        own: NodeId,
        voters: &BTreeSet<NodeId>,
        cluster_id: ClusterId,
        survey: &Survey,
    ) -> Result<Self, Wait> {
        if survey.has_silent_seed {
            return Err(Wait::SilentSeed);
        }
        let mut directories = BTreeMap::new();
        for (node, report) in &survey.reports {
            let unused = report.as_ref().ok_or(Wait::NotUnused(*node))?;
            let known = directories.insert(*node, unused.directory_id);
            if known.is_some_and(|known| known != unused.directory_id) {
                return Err(Wait::Duplicate(*node));
            }
            let abstains = unused.voters.is_empty() && !voters.contains(node);
            if unused.voters != *voters && !abstains {
                return Err(Wait::OtherVoters { node: *node, theirs: list(&unused.voters) });
            }
        }
        let mut members = BTreeMap::new();
        for (peer_id, &node_id) in (1..).zip(voters) {
            let directory_id = *directories.get(&node_id).ok_or(Wait::MissingVoter(node_id))?;
            members.insert(peer_id, Member { node_id, directory_id });
        }
        let coordinator = *voters.first().ok_or(Wait::MissingVoter(own))?;
        if coordinator != own {
            return Err(Wait::Coordinator(coordinator));
        }
        let proposal = Bootstrap { cluster_id, voters: members };
        Ok(Self { proposal, pending: directories.into_keys().collect() })
    }

    /// What to request the reservations for.
    pub(super) const fn proposal(&self) -> &Bootstrap {
        &self.proposal
    }

    /// The nodes whose reservations are missing.
    pub(super) const fn pending(&self) -> &BTreeSet<NodeId> {
        &self.pending
    }

    /// Records that `node` is reserved for this attempt.
    pub(super) fn handle_grant(&mut self, node: NodeId) {
        self.pending.remove(&node);
    }

    /// What to send to the voters, once every reservation was granted.
    pub(super) fn committed(&self) -> Option<&Bootstrap> {
        self.pending.is_empty().then_some(&self.proposal)
    }
}

/// Checks, on the node `own`, that its state is still what the coordinator of `proposal` surveyed.
pub(crate) fn check_proposal(
    own: NodeId,
    unused: Option<&Unused>,
    proposal: &Bootstrap,
) -> Result<(), &'static str> {
    let unused = unused.ok_or("it is starting, or has data of an existing cluster")?;
    let Some(member) = proposal.voters.values().find(|member| member.node_id == own) else {
        return Ok(());
    };
    if member.directory_id != unused.directory_id {
        return Err("its directory id has changed");
    }
    if !proposal.voters.values().map(|member| &member.node_id).eq(&unused.voters) {
        return Err("its ottla.bootstrap.voters has changed");
    }
    Ok(())
}

/// Formats node ids as the setting lists them.
pub(super) fn list(voters: &BTreeSet<NodeId>) -> String {
    match voters.iter().map(ToString::to_string).collect::<Vec<_>>().join(",") {
        text if text.is_empty() => "(not set)".to_owned(),
        text => text,
    }
}
