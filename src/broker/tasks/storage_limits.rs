//! Finds the tenants that have reached their storage limit.
//!
//! Each node measures the partitions that it leads, and exchanges that with the quorum leader for the
//! sum of the other nodes. If the leader provides none, the node polls its peers itself, so the limits
//! also hold without a quorum. The task is idle while no tenant has a limit.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use ottla_cluster::{
    reports::storage_usage::{StorageUsage, UsageExchange},
    view::Published,
};
use ottla_core::{
    base::{NodeId, TopicPartition},
    security::tenant,
};
use ottla_metadata::MetadataImage;
use ottla_replication::Partitions;
use tokio::{
    sync::watch,
    time::{self, Instant},
};

/// The pause between two rounds, and the longest wait for a peer.
const INTERVAL: Duration = Duration::from_secs(1);
/// The rounds without a sum from the leader after which a node polls its peers. An election must not
/// make all nodes connect to each other.
const MISSED_ROUNDS_MAX: u32 = 4;

/// Runs until the node stops.
pub async fn run(
    node: NodeId,
    partitions: Arc<Partitions>,
    published: Published,
    usage: Arc<UsageExchange>,
    mut stop: watch::Receiver<bool>,
) {
    let has_limits = |image: &MetadataImage| image.quotas().storage_limits().next().is_some();
    let mut peers = PeerUsage { node, usage, sum: StorageUsage::default(), missed_rounds: 0 };
    loop {
        let image = published.image();
        let mut total = measure(node, &partitions, &image);
        peers.usage.table().own.clone_from(&total);
        if has_limits(&image) {
            peers.refresh(&total, &image).await;
        } else {
            peers.replace(StorageUsage::default());
        }
        total.combine(&peers.sum, u64::saturating_add);
        let limits = image.quotas().storage_limits();
        let usage = limits.map(|(name, limit)| (name.to_owned(), used_bytes(&total, name, limit)));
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

/// Tracks the usage of all other nodes.
struct PeerUsage {
    node: NodeId,
    usage: Arc<UsageExchange>,
    sum: StorageUsage,
    missed_rounds: u32,
}

impl PeerUsage {
    async fn refresh(&mut self, own: &StorageUsage, image: &MetadataImage) {
        let response = match self.usage.collector() {
            Some(leader) if leader == self.node => return self.collect(image).await,
            Some(leader) => {
                let deadline = Instant::now() + INTERVAL;
                self.usage.exchange(leader, Some(own.clone()), deadline).await
            }
            None => None,
        };
        if let Some(sum) = response.and_then(|response| response.others) {
            return self.replace(sum);
        }
        self.missed_rounds = self.missed_rounds.saturating_add(1);
        if self.missed_rounds >= MISSED_ROUNDS_MAX {
            self.collect(image).await;
        }
    }

    fn replace(&mut self, sum: StorageUsage) {
        (self.sum, self.missed_rounds) = (sum, 0);
        self.usage.table().stop_collecting();
    }

    /// Polls the peers that do not send their usage. A slow one keeps its last report, and a fenced
    /// one leads nothing.
    async fn collect(&mut self, image: &MetadataImage) {
        let (usage, deadline) = (&self.usage, Instant::now() + INTERVAL);
        let (mut peers, mut polls) = (Vec::new(), Vec::new());
        for broker in image.brokers().filter(|broker| broker.id != self.node && !broker.fenced) {
            let peer = broker.id;
            peers.push(peer);
            if usage.table().needs_poll(peer) {
                polls.push(async move {
                    if let Some(response) = usage.exchange(peer, None, deadline).await {
                        usage.table().insert(peer, response.into_own(), None);
                    }
                });
            }
        }
        join_all(polls).await;
        let (mut sum, is_complete) = usage.table().end_round(&peers);
        if !is_complete {
            // A missing report must not lift a limit.
            sum.combine(&self.sum, u64::max);
        }
        self.sum = sum;
    }
}

/// Deleted records count only as far as they exceed `limit`. Without that bound, a tenant could keep a
/// nearly deleted segment in every partition.
fn used_bytes(total: &StorageUsage, tenant: &str, limit: u64) -> u64 {
    let [bytes, deleted_bytes] =
        [&total.bytes, &total.deleted_bytes].map(|part| part.get(tenant).copied().unwrap_or(0));
    bytes.saturating_sub(deleted_bytes.min(limit))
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
                bytes += log.segments().size_bytes() * replicas;
                deleted_bytes += log.segments().deleted_bytes() * replicas;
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
        let mut total = StorageUsage::default();
        for _ in 0..3 {
            total.combine(&report, u64::saturating_add);
        }
        assert_eq!([1_000, 100].map(|limit| used_bytes(&total, "shop", limit)), [30, 200]);
    }
}
