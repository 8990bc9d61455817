//! Exchanges how much the tenants store.
//!
//! A request carries the sender's usage, and a response the receiver's. The quorum leader adds the sum
//! of all nodes but the sender.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_core::base::NodeId;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::{
    LocalNode,
    wire::{Answer, Ask},
};

/// A node that has sent its usage within this time need not be polled.
const PUSH_LIFETIME: Duration = Duration::from_secs(2);

/// The storage of the partitions that some nodes lead.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StorageUsage {
    /// The bytes in all replicas, for each tenant with a storage limit.
    #[prost(btree_map = "string, uint64", tag = "1")]
    pub bytes: BTreeMap<String, u64>,
    /// The part of `bytes` that is deleted, but shares a segment with other records.
    #[prost(btree_map = "string, uint64", tag = "2")]
    pub deleted_bytes: BTreeMap<String, u64>,
}

impl StorageUsage {
    /// Combines each value with that of `other`.
    pub fn combine(&mut self, other: &Self, operation: fn(u64, u64) -> u64) {
        let parts =
            [(&mut self.bytes, &other.bytes), (&mut self.deleted_bytes, &other.deleted_bytes)];
        for (ours, theirs) in parts {
            for (tenant, bytes) in theirs {
                let value = ours.entry(tenant.clone()).or_default();
                *value = operation(*value, *bytes);
            }
        }
    }
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct UsageRequest {
    /// Unset in a poll.
    #[prost(message, optional, tag = "1")]
    pub(crate) own: Option<StorageUsage>,
}

/// A node's own usage, and that of the others if it collects them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct UsageResponse {
    #[prost(btree_map = "string, uint64", tag = "1")]
    bytes: BTreeMap<String, u64>,
    #[prost(btree_map = "string, uint64", tag = "2")]
    deleted_bytes: BTreeMap<String, u64>,
    /// The usage of all nodes but the requester, if the node has collected it.
    #[prost(message, optional, tag = "3")]
    pub others: Option<StorageUsage>,
    /// Always true. Release 0.5.0 would otherwise poll every peer itself.
    #[prost(bool, tag = "4")]
    can_collect: bool,
}

impl UsageResponse {
    pub fn into_own(self) -> StorageUsage {
        StorageUsage { bytes: self.bytes, deleted_bytes: self.deleted_bytes }
    }
}

/// The latest usage of this node, and of its peers while it collects them.
#[derive(Debug, Default)]
pub struct UsageTable {
    pub own: StorageUsage,
    /// Each report, with its time if the peer sent it without a poll.
    peers: BTreeMap<NodeId, (StorageUsage, Option<Instant>)>,
    /// The sum of `peers`.
    sum: StorageUsage,
    /// Whether the last round of collection found a report of every peer.
    is_complete: bool,
}

impl UsageTable {
    pub fn needs_poll(&self, peer: NodeId) -> bool {
        let pushed_at = self.peers.get(&peer).and_then(|(_, at)| *at);
        pushed_at.is_none_or(|at| at.elapsed() >= PUSH_LIFETIME)
    }

    pub fn insert(&mut self, peer: NodeId, usage: StorageUsage, pushed_at: Option<Instant>) {
        self.sum.combine(&usage, u64::saturating_add);
        if let Some((former, _)) = self.peers.insert(peer, (usage, pushed_at)) {
            self.sum.combine(&former, u64::saturating_sub);
        }
    }

    /// Keeps only the reports of `peers`. Returns their sum, and whether none is missing.
    pub fn end_round(&mut self, peers: &[NodeId]) -> (StorageUsage, bool) {
        self.peers.retain(|peer, _| peers.contains(peer));
        self.sum = StorageUsage::default();
        for (usage, _) in self.peers.values() {
            self.sum.combine(usage, u64::saturating_add);
        }
        self.is_complete = self.peers.len() == peers.len();
        (self.sum.clone(), self.is_complete)
    }

    pub fn stop_collecting(&mut self) {
        *self = Self { own: std::mem::take(&mut self.own), ..Self::default() };
    }

    pub(crate) fn respond(&mut self, from: NodeId, request: UsageRequest) -> UsageResponse {
        let mut others = None;
        if let Some(usage) = request.own {
            self.insert(from, usage.clone(), Some(Instant::now()));
            others = self.is_complete.then(|| {
                let mut sum = self.sum.clone();
                sum.combine(&usage, u64::saturating_sub);
                sum.combine(&self.own, u64::saturating_add);
                sum
            });
        }
        let StorageUsage { bytes, deleted_bytes } = self.own.clone();
        UsageResponse { bytes, deleted_bytes, others, can_collect: true }
    }
}

/// Holds the [`UsageTable`], and exchanges usage with peers.
pub struct UsageExchange {
    local: Arc<LocalNode>,
    table: Mutex<UsageTable>,
}

impl UsageExchange {
    pub(crate) fn new(local: Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self { local, table: Mutex::default() })
    }

    pub fn table(&self) -> MutexGuard<'_, UsageTable> {
        self.table.lock()
    }

    /// The node that collects the usage: the quorum leader.
    pub fn collector(&self) -> Option<NodeId> {
        Some(self.local.quorum()?.status().leader()?.node_id)
    }

    /// `None` if the peer does not respond. Needs metadata level 4.
    pub async fn exchange(
        &self,
        peer: NodeId,
        own: Option<StorageUsage>,
        deadline: Instant,
    ) -> Option<UsageResponse> {
        match self.local.request(peer, Ask::StorageUsage(UsageRequest { own }), deadline).await {
            Ok(Answer::StorageUsage(response)) => Some(response),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(bytes: u64) -> StorageUsage {
        StorageUsage { bytes: [("shop".to_owned(), bytes)].into(), ..StorageUsage::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn the_collector_returns_the_sum_of_the_others_once_it_has_every_report() {
        let mut table = UsageTable { own: usage(1), ..UsageTable::default() };
        let peers = [NodeId(2), NodeId(3)];
        let push = |table: &mut UsageTable, bytes| {
            table.respond(NodeId(2), UsageRequest { own: Some(usage(bytes)) }).others
        };
        assert_eq!(push(&mut table, 20), None);
        assert_eq!(table.end_round(&peers), (usage(20), false));
        table.insert(NodeId(3), usage(300), None);
        assert_eq!(table.end_round(&peers), (usage(320), true));
        assert_eq!(push(&mut table, 50), Some(usage(301)));
        assert_eq!(peers.map(|peer| table.needs_poll(peer)), [false, true]);
        tokio::time::advance(PUSH_LIFETIME).await;
        assert!(table.needs_poll(NodeId(2)));
        assert_eq!(table.end_round(&peers[..1]), (usage(50), true), "node 3 is fenced");
    }
}
