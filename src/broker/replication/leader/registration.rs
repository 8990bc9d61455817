//! The metadata of a partition that its leader acts on, and the leader's requests to change it.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::base::{BrokerEpoch, LeaderEpoch, NodeId, PartitionEpoch};
use ottla_metadata::ResignationCause;

/// The part of a partition's registration that its leader acts on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// The leadership.
    pub leader_epoch: LeaderEpoch,
    /// Counts the changes; the newer of two registrations has the higher.
    pub partition_epoch: PartitionEpoch,
    /// Who holds the partition.
    pub replicas: BTreeSet<NodeId>,
    /// Who is in sync.
    pub isr: BTreeSet<NodeId>,
    /// The leader was elected uncleanly and has not said yet that it took over.
    pub recovering: bool,
    /// As the topic has it; more than there are replicas counts as all of them.
    pub min_insync_replicas: usize,
    /// The replicas that may be in sync: neither fenced nor shutting down, nor in a log directory
    /// that is offline. With the registrations of their processes.
    pub active: BTreeMap<NodeId, BrokerEpoch>,
}

impl Registration {
    pub(super) fn has_min_isr(&self) -> bool {
        self.isr.len() >= self.min_isr()
    }

    /// The effective `min.insync.replicas`.
    pub(crate) fn min_isr(&self) -> usize {
        self.min_insync_replicas.min(self.replicas.len())
    }

    /// The fewest ISR members that the removal of a slow replica may leave, while a reassignment is
    /// `adding` that many replicas. At least two, so that a single successor never replaces the ISR.
    pub(crate) fn quorum(&self, adding: usize) -> usize {
        let settled = self.replicas.len().saturating_sub(adding);
        self.min_isr().max(settled / 2 + 1).max(2)
    }
}

/// A leader's request to change the ISR (KIP-497), or to resign.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlterPartition {
    /// Identifies the request within the leadership. Only the response to the latest one counts.
    pub number: u64,
    /// The leadership.
    pub leader_epoch: LeaderEpoch,
    /// What the change is based on; it holds only while nothing else has changed.
    pub partition_epoch: PartitionEpoch,
    /// The requested ISR, with the broker epochs of the joining replicas (KIP-903). In a
    /// resignation, these are the successors.
    pub isr: Vec<(NodeId, Option<BrokerEpoch>)>,
    /// Why the leader resigns, if it does.
    pub resignation: Option<ResignationCause>,
}

/// Why the controller did not make the change, or may not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AlterError {
    /// The partition has changed since: the metadata will tell how. Also for a partition that is
    /// gone, or a request that the controller takes for wrong.
    #[error("the partition state is out of date")]
    Outdated,
    /// Of those named, one is fenced, shutting down, or of another registration.
    #[error("a replica is ineligible for the ISR")]
    IneligibleReplica,
    /// The controller did not respond, so the change may still take effect.
    #[error("the controller did not respond")]
    Unanswered,
}
