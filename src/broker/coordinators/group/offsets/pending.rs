//! The offsets of open transactions.
//!
//! If several records commit the same partition, the last one in the log that is not aborted wins,
//! regardless of the order of the markers. Compaction keeps that same record.

use std::sync::Arc;

use imbl::OrdMap;
use ottla_core::base::{ProducerEpoch, ProducerId};
use ottla_limits::budget::{Owner, Usage};

use crate::group::{Str, size, state::CommittedOffset};

/// A group, a topic and a partition.
pub(crate) type OffsetKey = (Str, Str, i32);

/// One transaction's latest commit of a partition.
#[derive(Debug, Clone, PartialEq)]
struct PendingCommit {
    producer: ProducerId,
    /// `None` once a later record has taken effect. As in Kafka, the partition stays unstable.
    offset: Option<Arc<CommittedOffset>>,
}

#[derive(Debug, Clone, Default, PartialEq)]
struct Transaction {
    epoch: ProducerEpoch,
    /// May include keys whose pending commit was deleted.
    /// Each is charged until the transaction ends.
    keys: OrdMap<OffsetKey, (Owner, u64)>,
}

/// By partition, in log order.
type Commits = OrdMap<i32, Vec<PendingCommit>>;

/// Pending offsets, indexed by partition and by producer. A clone shares its structure.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct PendingOffsets {
    /// By group and topic. Holds no empty map or list.
    commits: OrdMap<Str, OrdMap<Str, Commits>>,
    /// The producers that have written offsets since their last marker.
    transactions: OrdMap<ProducerId, Transaction>,
    pub(crate) usage: Usage,
}

impl PendingOffsets {
    pub(crate) fn contains(&self, group: &str, topic: &str, partition: i32) -> bool {
        let partitions = self.commits.get(group).and_then(|topics| topics.get(topic));
        partitions.is_some_and(|partitions| partitions.contains_key(&partition))
    }

    /// The partition's offsets that take effect if their transactions commit.
    pub(crate) fn offsets(
        &self,
        group: &str,
        topic: &str,
        partition: i32,
    ) -> impl Iterator<Item = &CommittedOffset> {
        let commits = self.commits.get(group).and_then(|topics| topics.get(topic)?.get(&partition));
        commits.into_iter().flatten().filter_map(|commit| commit.offset.as_deref())
    }

    pub(crate) fn has_group(&self, group: &str) -> bool {
        self.commits.contains_key(group)
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = &Str> {
        self.commits.keys()
    }

    /// The topics and partitions that are pending for `group`.
    pub(crate) fn partitions(&self, group: &str) -> impl Iterator<Item = (&Str, i32)> {
        let topics = self.commits.get(group).into_iter().flatten();
        topics.flat_map(|(topic, partitions)| partitions.keys().map(move |index| (topic, *index)))
    }

    /// The epoch of the producer's open transaction, if it has one.
    pub(crate) fn open_epoch(&self, producer: ProducerId) -> Option<ProducerEpoch> {
        self.transactions.get(&producer).map(|transaction| transaction.epoch)
    }

    pub(crate) fn add(
        &mut self,
        (producer, epoch): (ProducerId, ProducerEpoch),
        key: OffsetKey,
        offset: Arc<CommittedOffset>,
    ) {
        let transaction = self.transactions.entry(producer).or_default();
        transaction.epoch = epoch;
        let charge = (offset.owner, size::pending_offset(&key.0, &key.1, &offset.metadata));
        self.usage.replace(transaction.keys.insert(key.clone(), charge), Some(charge));
        let (group, topic, partition) = key;
        let partitions = self.commits.entry(group).or_default().entry(topic).or_default();
        let commits = partitions.entry(partition).or_default();
        commits.retain(|commit| commit.producer != producer);
        commits.push(PendingCommit { producer, offset: Some(offset) });
    }

    /// Records that a commit outside any transaction has overtaken the partition's pending ones.
    pub(crate) fn supersede(&mut self, group: &str, topic: &str, partition: i32) {
        self.update(group, topic, partition, |commits| supersede(commits));
    }

    pub(crate) fn remove(&mut self, group: &str, topic: &str, partition: i32) {
        self.update(group, topic, partition, Vec::clear);
    }

    /// Closes the producer's transaction. Returns each key that it had pending, with the offset that
    /// takes effect, if any.
    pub(crate) fn end(
        &mut self,
        producer: ProducerId,
        committed: bool,
    ) -> Vec<(OffsetKey, Option<Arc<CommittedOffset>>)> {
        let Some(transaction) = self.transactions.remove(&producer) else { return vec![] };
        let mut ended = vec![];
        for (key, charge) in transaction.keys {
            self.usage.replace(Some(charge), None);
            self.update(&key.0, &key.1, key.2, |commits| {
                let Some(at) = commits.iter().position(|of| of.producer == producer) else {
                    return;
                };
                let offset = commits.remove(at).offset.filter(|_| committed);
                if offset.is_some() {
                    supersede(&mut commits[..at]);
                }
                ended.push((key.clone(), offset));
            });
        }
        ended
    }

    /// Changes the partition's commits, if it has any, and removes what becomes empty.
    fn update(
        &mut self,
        group: &str,
        topic: &str,
        partition: i32,
        change: impl FnOnce(&mut Vec<PendingCommit>),
    ) {
        // A mutable lookup copies shared nodes even if it finds nothing.
        if !self.contains(group, topic, partition) {
            return;
        }
        let topics = &mut self.commits[group];
        let partitions = &mut topics[topic];
        change(&mut partitions[&partition]);
        if partitions[&partition].is_empty() {
            partitions.remove(&partition);
        }
        if partitions.is_empty() {
            topics.remove(topic);
        }
        if topics.is_empty() {
            self.commits.remove(group);
        }
    }
}

fn supersede(commits: &mut [PendingCommit]) {
    for commit in commits {
        commit.offset = None;
    }
}
