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
    cluster::{Cluster, storage_usage::StorageUsage, view::Published},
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
        let used = |name: &str| {
            let shares = reports.values().filter_map(|report| report.bytes.get(name));
            shares.fold(0, |sum: u64, bytes| sum.saturating_add(*bytes))
        };
        let usage = image.quotas().storage_limits().map(|(name, _)| (name.to_owned(), used(name)));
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

/// Counts the leader's size once per replica, so neither an outage nor a reassignment changes it.
fn measure(node: NodeId, partitions: &Partitions, image: &MetadataImage) -> StorageUsage {
    let mut usage = StorageUsage::default();
    for (name, _) in image.quotas().storage_limits() {
        let (prefix, mut bytes) = (tenant::prefix(name), 0);
        for topic in image.topics_from(&prefix).take_while(|it| it.name.starts_with(&prefix)) {
            for (index, state) in topic.partitions.iter().filter(|it| it.1.leader == Some(node)) {
                let replica =
                    partitions.lookup(TopicPartition { topic: topic.id, partition: *index });
                let size_bytes = replica.map_or(0, |replica| replica.log().size_bytes());
                bytes += size_bytes * state.target_replicas().count() as u64;
            }
        }
        if bytes > 0 {
            usage.bytes.insert(name.to_owned(), bytes);
        }
    }
    usage
}
