//! Lets nodes ask each other how much their tenants store.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::{
    base::NodeId,
    cluster::{
        Cluster,
        wire::{Answer, Ask, Done},
    },
};

/// The storage of the partitions that one node leads.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct StorageUsage {
    /// The bytes in all replicas, for each tenant with a storage limit.
    #[prost(btree_map = "string, uint64", tag = "1")]
    pub(crate) bytes: BTreeMap<String, u64>,
    /// The part of `bytes` that is deleted, but shares a segment with other records.
    #[prost(btree_map = "string, uint64", tag = "2")]
    pub(crate) deleted_bytes: BTreeMap<String, u64>,
}

impl Cluster {
    /// Sets what this node reports to its peers.
    pub(crate) fn publish_storage_usage(&self, usage: StorageUsage) {
        *self.0.storage_usage.lock() = usage;
    }

    /// `None` if the peer does not respond. Needs metadata level 4.
    pub(crate) async fn storage_usage_of(
        &self,
        peer: NodeId,
        deadline: Instant,
    ) -> Option<StorageUsage> {
        match self.ask(peer, Ask::StorageUsage(Done {}), deadline).await {
            Ok(Answer::StorageUsage(usage)) => Some(usage),
            _ => None,
        }
    }
}
