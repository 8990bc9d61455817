//! Finds the tenants that have reached their storage limit.
//!
//! Each node measures the partitions that it leads, and adds what its peers have measured. No node
//! depends on the controller for this, and the task is idle while no tenant has a limit.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::{
    sync::watch,
    time::{self, Instant},
};

use crate::{
    base::{NodeId, TopicPartition},
    cluster::{Cluster, reports::storage_usage::StorageUsage, view::Published},
    metadata::MetadataImage,
    replication::Partitions,
    security::tenant,
};

/// The pause between two rounds, and the longest wait for a peer.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(crate) async fn run(
    node: NodeId,
    partitions: Arc<Partitions>,
    published: Published,
    cluster: Cluster,
    mut stop: watch::Receiver<bool>,
) {
    let has_limits = |image: &MetadataImage| image.quotas().storage_limits().next().is_some();
    let mut reports = BTreeMap::<NodeId, StorageUsage>::new();
    loop {
        let image = published.image();
        let own = measure(node, &partitions, &image);
        cluster.publish_storage_usage(own.clone());
        reports.insert(node, own);
        if has_limits(&image) {
            let (cluster, deadline) = (&cluster, Instant::now() + INTERVAL);
            let peers = image.brokers().filter(|broker| broker.id != node && !broker.fenced);
            let peers: Vec<_> = peers.map(|broker| broker.id).collect();
            let usages = join_all(peers.iter().map(|id| cluster.storage_usage_of(*id, deadline)));
            // A slow peer keeps its last report. A fenced one leads nothing.
            let usages = peers.iter().zip(usages.await);
            reports.extend(usages.filter_map(|(id, usage)| Some((*id, usage?))));
            reports.retain(|id, _| *id == node || peers.contains(id));
        }
        let limits = image.quotas().storage_limits();
        let usage =
            limits.map(|(name, limit)| (name.to_owned(), used_bytes(&reports, name, limit)));
        partitions.set_tenant_usage(usage.collect());
        drop(image);
        let next_round = async {
            time::sleep(INTERVAL).await;
            published.wait_until(has_limits).await;
        };
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => return,
            () = next_round => {}
        }
    }
}

/// Deleted records count only as far as they exceed `limit`. Without that bound, a tenant could keep a
/// nearly deleted segment in every partition.
fn used_bytes(reports: &BTreeMap<NodeId, StorageUsage>, tenant: &str, limit: u64) -> u64 {
    let sum = |part: fn(&StorageUsage) -> &BTreeMap<String, u64>| {
        let shares = reports.values().filter_map(|report| part(report).get(tenant));
        shares.fold(0, |sum: u64, bytes| sum.saturating_add(*bytes))
    };
    sum(|report| &report.bytes).saturating_sub(sum(|report| &report.deleted_bytes).min(limit))
}

/// Counts the leader's size once per replica, so neither an outage nor a reassignment changes it.
fn measure(node: NodeId, partitions: &Partitions, image: &MetadataImage) -> StorageUsage {
    let mut usage = StorageUsage::default();
    for (name, _) in image.quotas().storage_limits() {
        let (prefix, mut bytes, mut deleted_bytes) = (tenant::prefix(name), 0, 0);
        for topic in image.topics_from(&prefix).take_while(|it| it.name.starts_with(&prefix)) {
            for (index, state) in topic.partitions.iter().filter(|it| it.1.leader == Some(node)) {
                let id = TopicPartition { topic: topic.id, partition: *index };
                let Some(log) = partitions.lookup(id).map(|replica| replica.log()) else {
                    continue;
                };
                let replicas = state.target_replicas().count() as u64;
                bytes += log.size_bytes() * replicas;
                deleted_bytes += log.deleted_bytes() * replicas;
            }
        }
        if bytes > 0 {
            usage.bytes.insert(name.to_owned(), bytes);
            usage.deleted_bytes.insert(name.to_owned(), deleted_bytes);
        }
    }
    usage
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_records_of_all_nodes_are_free_only_up_to_the_limit() {
        let report = StorageUsage {
            bytes: [("shop".to_owned(), 100)].into(),
            deleted_bytes: [("shop".to_owned(), 90)].into(),
        };
        let reports = BTreeMap::from([1, 2, 3].map(|node| (NodeId(node), report.clone())));
        assert_eq!([1_000, 100].map(|limit| used_bytes(&reports, "shop", limit)), [30, 200]);
    }
}
