//! The client traffic of each topic that has a replica on this node.
//!
//! A topic's replicas share its counters, so counting a batch needs no lookup and no lock. The
//! counters are freed with the last replica.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use ottla_core::{base::TopicId, service::TopicSample};
use ottla_metadata::MetadataImage;
use parking_lot::Mutex;

use super::Partitions;

/// Finds the counters of a topic for a new replica. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct TrafficTable(Arc<Mutex<BTreeMap<TopicId, Weak<TopicTraffic>>>>);

impl TrafficTable {
    pub(super) fn counters(&self, topic: TopicId) -> Arc<TopicTraffic> {
        let mut table = self.0.lock();
        let entry = table.entry(topic).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let counters = Arc::new(TopicTraffic {
                produced_records: AtomicU64::new(0),
                produced_bytes: AtomicU64::new(0),
                fetched_bytes: AtomicU64::new(0),
                requests: Default::default(),
                topic,
                table: self.clone(),
            });
            *entry = Arc::downgrade(&counters);
            counters
        })
    }
}

/// One partition's part of a request. A failed one also counts as `Produce` or `Fetch`.
#[derive(Debug, Clone, Copy)]
pub enum TopicRequest {
    Produce,
    FailedProduce,
    Fetch,
    FailedFetch,
}

/// A count for each [`TopicRequest`].
pub type RequestCounts = [u64; 4];

/// The counters of one topic.
#[derive(Debug)]
pub struct TopicTraffic {
    produced_records: AtomicU64,
    produced_bytes: AtomicU64,
    fetched_bytes: AtomicU64,
    requests: [AtomicU64; 4],
    topic: TopicId,
    table: TrafficTable,
}

impl TopicTraffic {
    pub fn count_request(&self, request: TopicRequest) {
        self.requests[request as usize].fetch_add(1, Relaxed);
    }

    pub fn count_produced(&self, records: u64, bytes: u64) {
        self.produced_records.fetch_add(records, Relaxed);
        self.produced_bytes.fetch_add(bytes, Relaxed);
    }

    pub fn count_fetched(&self, bytes: u64) {
        self.fetched_bytes.fetch_add(bytes, Relaxed);
    }
}

impl Drop for TopicTraffic {
    fn drop(&mut self) {
        let mut table = self.table.0.lock();
        // A new replica may have replaced the entry since the last reference was dropped.
        if table.get(&self.topic).is_some_and(|entry| entry.strong_count() == 0) {
            table.remove(&self.topic);
        }
    }
}

impl Partitions {
    /// The traffic and size of each topic in `image` that has a replica here, ordered by id.
    pub fn topic_samples(&self, image: &MetadataImage) -> Vec<(TopicSample, RequestCounts)> {
        let mut samples = BTreeMap::new();
        for replica in self.all() {
            let id = replica.id().topic;
            if image.topic(id).is_none() {
                continue;
            }
            let (sample, _) = samples.entry(id).or_insert_with(|| {
                let mut sample = TopicSample::new(id, Arc::clone(replica.topic()));
                let traffic = replica.traffic();
                sample.produced_records = traffic.produced_records.load(Relaxed);
                sample.produced_bytes = traffic.produced_bytes.load(Relaxed);
                sample.fetched_bytes = traffic.fetched_bytes.load(Relaxed);
                (sample, traffic.requests.each_ref().map(|count| count.load(Relaxed)))
            });
            if !replica.storage().is_offline() {
                sample.log_bytes += replica.log().segments().size_bytes();
            }
        }
        samples.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn replicas_share_the_counters_and_the_last_one_frees_them() {
        let (table, topic) = (TrafficTable::default(), TopicId(Uuid::from_u128(1)));
        let (first, second) = (table.counters(topic), table.counters(topic));
        let counted = allocation_counter::measure(|| first.count_produced(2, 100));
        assert_eq!(counted.count_total, 0);
        drop(first);
        assert_eq!(table.counters(topic).produced_bytes.load(Relaxed), 100);
        drop(second);
        assert!(table.0.lock().is_empty());
    }
}
