//! Keeps an idempotent producer's batches in order when an earlier one has to be retried.
//!
//! A producer has up to five batches in flight per partition. A log accepts any sequence number from
//! a producer that it does not know, so if the first batch is rejected and the second is appended,
//! the first can never be written. The leader therefore *holds back* a batch, with a retriable
//! error, if it does not continue the producer's sequence and an earlier batch may be outstanding:
//!
//! - This node recently rejected an earlier batch of the producer for the partition.
//! - The leader changed recently, so the earlier batch may have gone to the previous leader. This
//!   applies to a batch's first attempt only, because producers retry their oldest batch first.
//!
//! Otherwise the batch is handled as in Kafka. In particular, a producer continues immediately in a
//! topic that was deleted and re-created.
// Differs from Kafka, which appends the second batch and then rejects the first as out of order.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::atomic::{AtomicU64, Ordering},
};

use ottla_core::{
    base::{HashMap, ProducerEpoch, ProducerId, Sharded, TopicId, TopicPartition},
    protocol::batch::{Header, add_sequence},
};
use parking_lot::Mutex;

use super::Partitions;

/// How long after a rejection or a leader change batches may arrive that were sent before it.
pub(super) const IN_FLIGHT_MS: u64 = 5_000;
/// The most pairs of producer and partition that are tracked.
const ENTRIES_MAX: usize = 1 << 16;
const SHARDS: usize = 16;
const SHARD_ENTRIES_MAX: usize = ENTRIES_MAX / SHARDS;

/// The partition that a batch was sent to.
#[derive(Debug, Clone, Copy)]
pub struct Destination<'a> {
    /// Its topic id is `NONE` if the request names a topic that this node does not know.
    pub id: TopicPartition,
    pub topic: &'a str,
}

/// The batches that this node rejected recently with a retriable error.
#[derive(Debug)]
pub(super) struct Rejections {
    /// When the newest entry expires. From then on, appends do not take the lock.
    until_ms: AtomicU64,
    shards: Sharded<Mutex<State>>,
}

impl Default for Rejections {
    fn default() -> Self {
        Self { until_ms: AtomicU64::new(0), shards: Sharded::new(SHARDS, Mutex::default) }
    }
}

#[derive(Debug, Default)]
struct State {
    entries: HashMap<Key, Entry>,
    /// When the newest of them expires.
    until_ms: u64,
    /// Until then, rejections are missing because there were too many.
    overflow_until_ms: u64,
}

/// A producer, its epoch, and a hash of the partition. A hash bounds the memory for long names.
type Key = (ProducerId, ProducerEpoch, u64);

#[derive(Debug, Clone, Copy)]
struct Entry {
    /// The base sequence of the oldest rejected batch.
    sequence: i32,
    until_ms: u64,
}

impl Destination<'_> {
    /// The keys by topic id and by topic name.
    fn keys(&self, header: &Header) -> [Key; 2] {
        let key = |topic: TopicId, name: &str| {
            let mut hasher = DefaultHasher::new();
            (topic, name, self.id.partition).hash(&mut hasher);
            (header.producer_id, header.producer_epoch, hasher.finish())
        };
        [key(self.id.topic, ""), key(TopicId::NONE, self.topic)]
    }
}

impl Rejections {
    /// Records that the producer will send this batch again.
    pub(super) fn rejected(&self, to: Destination<'_>, batch: &[u8], now_ms: u64) {
        let Some(header) = idempotent(batch) else { return };
        let sequence = header.base_sequence;
        let until_ms = now_ms + IN_FLIGHT_MS;
        // The id is preferred, because it does not carry over to a re-created topic.
        let [by_id, by_name] = to.keys(&header);
        let key = if to.id.topic == TopicId::NONE { by_name } else { by_id };
        let mut state = self.shard(to, &header).lock();
        self.until_ms.fetch_max(until_ms, Ordering::Relaxed);
        // All entries have expired. A new map also frees the memory of a past burst.
        if state.until_ms <= now_ms {
            state.entries = HashMap::default();
        }
        state.until_ms = state.until_ms.max(until_ms);
        if state.entries.len() >= SHARD_ENTRIES_MAX {
            state.entries.retain(|_, entry| entry.until_ms > now_ms);
            // Keeping a nearly full table would make every call sweep it.
            if state.entries.len() >= SHARD_ENTRIES_MAX / 2 {
                state.entries.clear();
                state.overflow_until_ms = until_ms;
            }
        }
        let entry = state.entries.entry(key).or_insert(Entry { sequence, until_ms });
        // A later batch does not extend the wait for an earlier one that may never be retried.
        if entry.until_ms <= now_ms || !precedes(entry.sequence, sequence) {
            *entry = Entry { sequence, until_ms };
        }
    }

    /// Records that the log has this batch, so its producer is in sequence again.
    pub(super) fn appended(&self, to: Destination<'_>, batch: &[u8], now_ms: u64) {
        if self.has_recent(now_ms)
            && let Some(header) = idempotent(batch)
        {
            let mut state = self.shard(to, &header).lock();
            for key in to.keys(&header) {
                state.entries.remove(&key);
            }
        }
    }

    /// Whether the producer may have an earlier batch that is still to be appended.
    pub(super) fn may_overtake(
        &self,
        to: Destination<'_>,
        batch: &[u8],
        is_new_leader: bool,
        now_ms: u64,
    ) -> bool {
        if !self.has_recent(now_ms) {
            return is_new_leader;
        }
        let Some(header) = idempotent(batch) else { return false };
        let state = self.shard(to, &header).lock();
        let rejected = to.keys(&header).map(|key| {
            let entry = state.entries.get(&key).filter(|entry| entry.until_ms > now_ms);
            entry.map(|entry| entry.sequence)
        });
        let sequence = header.base_sequence;
        let is_retry = rejected.contains(&Some(sequence));
        // After an overflow, a rejection may have been forgotten, so every first attempt is
        // suspect, as after a leader change.
        rejected.into_iter().flatten().any(|earlier| precedes(earlier, sequence))
            || !is_retry && (is_new_leader || state.overflow_until_ms > now_ms)
    }

    /// It does not depend on the topic, which may be known by id or only by name.
    fn shard(&self, to: Destination<'_>, header: &Header) -> &Mutex<State> {
        self.shards.get((header.producer_id.0 ^ i64::from(to.id.partition.0)) as usize)
    }

    fn has_recent(&self, now_ms: u64) -> bool {
        self.until_ms.load(Ordering::Relaxed) > now_ms
    }
}

impl Partitions {
    /// Records that `batch` was rejected before it reached a partition, because this node does not
    /// lead the partition or does not know it yet.
    pub fn note_rejected(&self, to: Destination<'_>, batch: &[u8]) {
        self.shared.rejections.rejected(to, batch, self.shared.now_ms());
    }
}

fn idempotent(batch: &[u8]) -> Option<Header> {
    Header::parse(batch).ok().filter(|header| header.has_producer() && header.base_sequence >= 0)
}

/// Compares sequence numbers, which wrap around after `i32::MAX`.
fn precedes(earlier: i32, later: i32) -> bool {
    (1..=i32::MAX / 2).contains(&add_sequence(later, -earlier))
}

#[cfg(test)]
mod tests {
    use ottla_core::{
        base::PartitionIndex,
        protocol::batch::{BatchBuilder, BatchOptions, Producer},
    };

    use super::*;

    fn batch(producer: i64, base_sequence: i32) -> Vec<u8> {
        let producer =
            Producer { id: ProducerId(producer), epoch: ProducerEpoch(0), base_sequence };
        let builder = BatchBuilder::new(BatchOptions { producer, ..BatchOptions::default() });
        builder.build().unwrap().bytes().to_vec()
    }

    fn topic(id: u128) -> Destination<'static> {
        let topic = TopicId(uuid::Uuid::from_u128(id));
        Destination { id: TopicPartition { topic, partition: PartitionIndex(0) }, topic: "t" }
    }

    #[test]
    fn a_rejection_holds_back_only_later_batches_of_its_producer_and_topic() {
        let rejections = Rejections::default();
        rejections.rejected(topic(1), &batch(5, i32::MAX), 0);
        let holds = |to, producer, sequence, now_ms| {
            rejections.may_overtake(to, &batch(producer, sequence), false, now_ms)
        };
        assert!(holds(topic(1), 5, 2, 1));
        assert!(!holds(topic(1), 5, i32::MAX, 1));
        assert!(!holds(topic(1), 6, 2, 1));
        assert!(!holds(topic(2), 5, 2, 1));
        rejections.rejected(topic(1), &batch(5, 2), IN_FLIGHT_MS - 1);
        assert!(!holds(topic(1), 5, 2, IN_FLIGHT_MS));
    }

    #[test]
    fn a_rejection_for_an_unknown_topic_applies_once_it_exists() {
        let rejections = Rejections::default();
        rejections.rejected(topic(0), &batch(5, 7), 0);
        assert!(rejections.may_overtake(topic(1), &batch(5, 8), false, 1));
        rejections.appended(topic(1), &batch(5, 7), 2);
        assert!(!rejections.may_overtake(topic(2), &batch(5, 8), false, 3));
    }

    #[test]
    fn too_many_rejections_cost_bounded_memory_and_no_ordering() {
        let rejections = Rejections::default();
        let mut batch = batch(0, 0);
        for producer in 0..(ENTRIES_MAX + SHARDS) as i64 {
            batch[43..51].copy_from_slice(&producer.to_be_bytes());
            rejections.rejected(topic(1), &batch, 0);
        }
        let entries = rejections.shards.shards().map(|shard| shard.lock().entries.len());
        assert!(entries.sum::<usize>() <= ENTRIES_MAX);
        assert!(rejections.may_overtake(topic(1), &self::batch(3, 1), false, 1));
    }
}
