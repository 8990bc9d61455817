//! A model of a source partition with two replicas, which compact and delete independently.

use std::collections::BTreeMap;

use ottla_core::base::{Offset, TopicId, random_uuid};
use rand::{RngExt as _, rngs::SmallRng};

use super::log::{Entry, Log, marker, produced};
use crate::mirror::machine::{Fetched, Request, Response, Route};

#[derive(Debug)]
pub(super) struct Source {
    /// Everything that was written and not truncated.
    pub(super) history: Log,
    pub(super) replicas: [Log; 2],
    leader: usize,
    epoch: i32,
    pub(super) topic_id: TopicId,
    pub(super) high_watermark: i64,
    /// False while a new leader's high watermark is below its predecessor's.
    is_settled: bool,
    /// Only what no cleaner has seen is truncated.
    compacted_end: i64,
    /// Changes with every leader and every truncation.
    pub(super) version: u64,
    next_id: u64,
}

impl Source {
    pub(super) fn new(has_topic_ids: bool) -> Self {
        Self {
            history: Log::default(),
            replicas: Default::default(),
            leader: 0,
            epoch: 0,
            topic_id: if has_topic_ids { TopicId(random_uuid([1; 16])) } else { TopicId::NONE },
            high_watermark: 0,
            is_settled: true,
            compacted_end: 0,
            version: 0,
            next_id: 1,
        }
    }

    pub(super) const fn log(&self) -> &Log {
        &self.replicas[self.leader]
    }

    pub(super) const fn log_mut(&mut self) -> &mut Log {
        &mut self.replicas[self.leader]
    }

    pub(super) fn route(&self) -> Route {
        Route::Found { topic_id: self.topic_id, leader: Some((self.leader as i32, self.epoch)) }
    }

    pub(super) fn has(&self, entry: &Entry) -> bool {
        self.history.from(entry.base()).first().is_some_and(|found| found.id == entry.id)
    }

    pub(super) fn produce(&mut self, count: i32, producer: Option<i64>, now_ms: i64) {
        let batch = produced(self.history.end(), count, self.next_id, producer, now_ms);
        self.append(Entry::new(batch, self.next_id));
    }

    pub(super) fn end_transaction(&mut self, producer: i64, is_commit: bool, now_ms: i64) {
        let batch = marker(self.history.end(), producer, is_commit, self.next_id, now_ms);
        self.append(Entry::new(batch, self.next_id));
    }

    fn append(&mut self, entry: Entry) {
        self.next_id += 1;
        self.replicas.iter_mut().for_each(|replica| replica.entries.push(entry.clone()));
        self.history.entries.push(entry);
    }

    pub(super) fn commit(&mut self) {
        (self.high_watermark, self.is_settled) = (self.history.end(), true);
    }

    /// Elects a replica. Its high watermark starts at the batch that holds `high_watermark`.
    pub(super) fn elect(&mut self, leader: usize, high_watermark: i64) {
        (self.leader, self.epoch, self.version) = (leader, self.epoch + 1, self.version + 1);
        let lowest = self.replicas.iter().map(|replica| replica.start).fold(0, i64::max);
        let batches = self.history.entries.iter().map(Entry::base);
        let boundary = batches.filter(|base| *base >= lowest).find(|base| *base >= high_watermark);
        if let Some(boundary) = boundary.filter(|boundary| *boundary < self.high_watermark) {
            (self.high_watermark, self.is_settled) = (boundary, false);
        }
    }

    /// Loses the batches from about `offset` on, without a new epoch.
    pub(super) fn truncate(&mut self, offset: i64) {
        let lowest = self.replicas.iter().map(|log| log.start).fold(self.compacted_end, i64::max);
        let mut batches = self.history.entries.iter().map(Entry::base);
        if let Some(boundary) = batches.find(|base| *base >= offset.max(lowest)) {
            self.replicas.iter_mut().for_each(|replica| replica.truncate(boundary));
            self.history.truncate(boundary);
        }
        self.version += 1;
        self.commit();
    }

    pub(super) fn recreate(&mut self) {
        let (has_id, next_id, version) =
            (self.topic_id != TopicId::NONE, self.next_id, self.version);
        *self = Self { next_id, version: version + 1, ..Self::new(has_id) };
        if has_id {
            self.topic_id = TopicId(random_uuid(u128::from(self.version).to_le_bytes()));
        }
    }

    pub(super) fn delete_before(&mut self, replica: usize, offset: i64, removes_segments: bool) {
        let log = &mut self.replicas[replica];
        log.start = log.start.max(offset.min(self.high_watermark));
        if removes_segments {
            log.entries.retain(|entry| entry.end() > log.start);
        }
    }

    pub(super) fn compact(
        &mut self,
        replica: usize,
        rng: &mut SmallRng,
        now_ms: i64,
        retention_ms: i64,
    ) {
        let oldest_open = self.history.transactions().0.first().map(|open| open.first_offset.0);
        let limit = self.high_watermark.min(oldest_open.unwrap_or(i64::MAX));
        let limit = if rng.random_bool(0.5) { limit } else { rng.random_range(0..=limit) };
        self.replicas[replica].compact(rng, limit, now_ms, retention_ms);
        self.compacted_end = self.history.end();
    }

    /// The response with up to `max_batches` batches, and their IDs by their ends.
    pub(super) fn serve(
        &self,
        request: Request,
        max_batches: usize,
        requested_ms: i64,
    ) -> (Response, BTreeMap<i64, u64>) {
        let (log, mut ids) = (self.log(), BTreeMap::new());
        let leader = request.leader;
        let is_current = (leader.node, leader.epoch) == (self.leader as i32, self.epoch);
        let response = match request.kind.fetch() {
            _ if !is_current => Response::Failed("fenced".into()),
            // ListOffsets has no topic IDs.
            None if self.is_settled => {
                Response::Bounds(Offset(log.start)..Offset(self.high_watermark))
            }
            None => Response::Failed("offset not available".into()),
            Some(_) if leader.topic_id != self.topic_id => {
                Response::Failed("unknown topic ID".into())
            }
            Some((offset, _)) if !(log.start..=log.end()).contains(&offset.0) => {
                Response::OutOfRange
            }
            Some((offset, _)) => {
                let entries = log.from(offset.0).iter().take(max_batches);
                let entries = entries.take_while(|entry| entry.end() <= self.high_watermark);
                ids = entries.clone().map(|entry| (entry.end(), entry.id)).collect();
                Response::Fetched(Fetched {
                    log_start_offset: Some(Offset(log.start)),
                    high_watermark: Offset(self.high_watermark),
                    batches: entries.map(|entry| entry.batch.clone()).collect(),
                    requested_ms,
                    buffer_bytes: 8 << 20,
                    source_cleaning: None,
                })
            }
        };
        (response, ids)
    }
}
