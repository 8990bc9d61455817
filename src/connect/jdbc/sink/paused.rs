//! The topics that have failed, until the runtime closes them. No I/O.
//!
//! Invariant: no offset is committed beyond a record that the sink has ignored.

use std::{collections::BTreeSet, sync::Arc};

use ottla_client::Partition;
use ottla_connect_api::{Error, FailedTopic, SinkOffsets, SinkRecord};

#[derive(Default)]
pub(super) struct Paused {
    topics: BTreeSet<Arc<str>>,
    /// The first ignored record of each partition.
    ignored: SinkOffsets,
    unreported: Vec<FailedTopic>,
}

impl Paused {
    /// `error` is `None` if the runtime learns of the failure from a rejected record.
    pub(super) fn add(&mut self, topic: &Arc<str>, error: Option<Error>) {
        if self.topics.insert(Arc::clone(topic)) {
            let failed = error.map(|error| FailedTopic { topic: Arc::clone(topic), error });
            self.unreported.extend(failed);
        }
    }

    pub(super) fn take_failed(&mut self) -> Vec<FailedTopic> {
        std::mem::take(&mut self.unreported)
    }

    /// Removes the records of the paused topics.
    pub(super) fn ignore(&mut self, records: &mut Vec<SinkRecord>) {
        let is_paused = |it: &mut SinkRecord| self.topics.contains(&it.origin.partition.topic);
        for SinkRecord { origin, .. } in records.extract_if(.., is_paused) {
            rewind(&mut self.ignored, origin.partition, origin.offset);
        }
    }

    /// Treats the records from `starts` as ignored, because their rows were rolled back.
    pub(super) fn rewind(&mut self, starts: &SinkOffsets) {
        for (partition, offset) in starts {
            rewind(&mut self.ignored, partition.clone(), *offset);
        }
    }

    /// Lowers `consumed` to the first ignored record of each partition.
    pub(super) fn durable(&self, mut consumed: SinkOffsets) -> SinkOffsets {
        for (partition, offset) in &mut consumed {
            *offset = self.ignored.get(partition).map_or(*offset, |first| *first.min(offset));
        }
        consumed
    }

    pub(super) fn close(&mut self, partitions: &[Partition]) {
        self.ignored.retain(|partition, _| !partitions.contains(partition));
        self.topics.retain(|topic| partitions.iter().all(|partition| partition.topic != *topic));
    }
}

fn rewind(offsets: &mut SinkOffsets, partition: Partition, offset: i64) {
    let first = offsets.entry(partition).or_insert(offset);
    *first = offset.min(*first);
}
