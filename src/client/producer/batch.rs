//! Batches of one partition on their way, in the order of their sequences.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{Delivery, Permit, Reply, SendError, Transaction};
use crate::{
    error::ClientError,
    offsets::Partition,
    protocol::batch::add_sequence,
    records::{Body, Record},
};

#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) reply: Reply,
    pub(super) _held: Permit,
    pub(super) transaction: Option<Arc<Transaction>>,
}

impl Waiter {
    /// Reports that the record failed, which also fails its transaction.
    pub(super) fn fail(self, failed: &SendError) {
        if let Some(transaction) = &self.transaction {
            transaction.fail(failed.error.clone());
        }
        // The caller may have dropped the receipt.
        drop(self.reply.send(Err(failed.clone())));
    }
}

/// Replaces the waiters of a pre-encoded batch. The halves of a split batch share it.
#[derive(Debug)]
pub(super) struct Bulk {
    pub(super) to: Partition,
    pub(super) transaction: Arc<Transaction>,
    pub(super) _held: Permit,
}

#[derive(Debug)]
pub(super) struct Open {
    pub(super) records: Vec<Record>,
    pub(super) waiters: Vec<Waiter>,
    pub(super) size_bytes: usize,
    pub(super) since: Instant,
}

#[derive(Debug)]
pub(super) struct Batch {
    pub(super) body: Body,
    pub(super) waiters: Vec<Waiter>,
    pub(super) bulk: Option<Arc<Bulk>>,
    pub(super) sequence: Option<i32>,
    pub(super) since: Instant,
    pub(super) attempts: u32,
    pub(super) maybe_written: bool,
}

impl Batch {
    /// Keeps the first half of the records, and returns the second. Each record keeps its sequence
    /// number. `None` if the batch cannot be divided.
    pub(super) fn split_off(&mut self, compression_level: Option<i32>) -> Option<Self> {
        let [first, body] = self.body.halves(compression_level)?;
        let kept = usize::try_from(first.count).ok()?.min(self.waiters.len());
        let waiters = self.waiters.split_off(kept);
        let sequence = self.sequence.map(|base| add_sequence(base, first.count));
        self.body = first;
        Some(Self { body, waiters, bulk: self.bulk.clone(), sequence, ..*self })
    }

    pub(super) fn complete(self, delivery: Delivery) {
        if let Some(bulk) = self.bulk.as_ref().filter(|_| delivery.offset >= 0) {
            let mut end_offsets = bulk.transaction.end_offsets.lock();
            let end = end_offsets.entry(bulk.to.clone()).or_default();
            *end = (*end).max(delivery.offset.saturating_add(self.body.count.into()));
        }
        for (n, waiter) in (0i64..).zip(self.waiters) {
            let offset = if delivery.offset < 0 { -1 } else { delivery.offset + n };
            // The caller may have dropped the receipt.
            drop(waiter.reply.send(Ok(Delivery { offset, ..delivery })));
        }
    }

    pub(super) fn fail(self, error: ClientError, cause: Option<ClientError>) {
        if let Some(bulk) = &self.bulk {
            bulk.transaction.fail(error.clone());
        }
        let failed = SendError { error, maybe_written: self.maybe_written, cause };
        self.waiters.into_iter().for_each(|waiter| waiter.fail(&failed));
    }
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) open: Option<Open>,
    pub(super) ready: VecDeque<Batch>,
    pub(super) in_flight: usize,
    /// The node that what is in flight went to.
    pub(super) node: i32,
    pub(super) next_sequence: i32,
    /// Whether the last batch that was answered got through. Until one has, the next could
    /// overtake it: a broker takes any sequence of a producer that it does not know.
    pub(super) flows: bool,
    /// The leader epoch in which something was sent last.
    pub(super) leader_epoch: i32,
    /// How often in a row sending failed.
    pub(super) failures: u32,
    /// The leader of that epoch is not asked again before.
    pub(super) wait_until: Option<Instant>,
    /// Why the latest attempt failed, if it did.
    pub(super) last_error: Option<ClientError>,
}

impl Queue {
    /// Whether the leader of `leader_epoch` has just refused a batch. A newer one has not.
    pub(super) fn backs_off(&self, leader_epoch: i32, now: Instant) -> bool {
        leader_epoch <= self.leader_epoch && self.wait_until.is_some_and(|until| until > now)
    }

    pub(super) fn got_through(&mut self) {
        (self.flows, self.failures, self.wait_until) = (true, 0, None);
        self.last_error = None;
    }

    pub(super) fn failed(&mut self, backoff: impl FnOnce(u32) -> Duration) {
        self.flows = false;
        let now = Instant::now();
        // What was in flight together fails together, once.
        if self.wait_until.is_none_or(|until| until <= now) {
            self.failures += 1;
            self.wait_until = Some(now + backoff(self.failures));
        }
    }

    /// Whether a batch may go to `node` now, where `limit` may be in flight. A new leader gets none
    /// before the former one has answered or is given up: it takes sequences only in their order,
    /// and remembers only the last few.
    pub(super) fn may_send(&self, node: i32, limit: usize) -> bool {
        let limit = if self.flows { limit } else { 1 };
        self.in_flight < limit && (self.in_flight == 0 || self.node == node)
    }

    /// Fails the batches that are not in flight, because their transaction cannot commit.
    pub(super) fn discard(&mut self) {
        let error = ClientError::TransactionAborted;
        self.ready.drain(..).for_each(|batch| batch.fail(error.clone(), None));
        if let Some(open) = self.open.take() {
            let failed = SendError { error, maybe_written: false, cause: None };
            open.waiters.into_iter().for_each(|waiter| waiter.fail(&failed));
        }
    }

    /// Splits the waiting batches above `limit_bytes`. A batch that may have been written stays
    /// whole, because the broker recognizes only an identical one as a duplicate.
    pub(super) fn split_above(&mut self, limit_bytes: usize, compression_level: Option<i32>) {
        let mut pending = std::mem::take(&mut self.ready);
        while let Some(mut batch) = pending.pop_front() {
            let is_too_large = !batch.maybe_written && batch.body.size_bytes() > limit_bytes;
            match is_too_large.then(|| batch.split_off(compression_level)).flatten() {
                Some(second) => {
                    pending.push_front(second);
                    pending.push_front(batch);
                }
                None => self.ready.push_back(batch),
            }
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open.is_none() && self.ready.is_empty() && self.in_flight == 0
    }

    pub(super) fn put_back(&mut self, batch: Batch) {
        let later = |other: &Batch| match (other.sequence, batch.sequence) {
            (Some(other), Some(own)) => other.wrapping_sub(own) > 0,
            (other, _) => other.is_none(),
        };
        let at = self.ready.iter().position(later).unwrap_or(self.ready.len());
        self.ready.insert(at, batch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Compression;

    #[test]
    fn a_batch_waits_for_the_first_one_and_for_those_at_a_former_leader() {
        let mut queue = Queue::default();
        assert!(queue.may_send(1, 5));
        (queue.in_flight, queue.node) = (1, 1);
        assert!(!queue.may_send(1, 5), "the first may fail");
        queue.flows = true;
        assert!(queue.may_send(1, 5));
        assert!(!queue.may_send(2, 5), "the first may yet be written there");
        queue.in_flight = 5;
        assert!(!queue.may_send(1, 5));
        queue.in_flight = 0;
        assert!(queue.may_send(2, 5));
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_is_asked_at_once_and_the_same_one_later() {
        let backoff = Duration::from_millis(50);
        let mut queue = Queue { leader_epoch: 4, ..Queue::default() };
        queue.failed(|_| backoff);
        assert!(queue.backs_off(4, Instant::now()));
        assert!(!queue.backs_off(5, Instant::now()));
        assert!(!queue.backs_off(4, Instant::now() + backoff));
        queue.got_through();
        assert!(!queue.backs_off(4, Instant::now()));
    }

    #[tokio::test(start_paused = true)]
    async fn batches_that_fail_together_are_one_failure() {
        let backoff = |failures| Duration::from_millis(50) * failures;
        let mut queue = Queue::default();
        for _ in 0..5 {
            queue.failed(backoff);
        }
        assert!(!queue.backs_off(0, Instant::now() + backoff(1)));
        tokio::time::advance(backoff(1)).await;
        queue.failed(backoff);
        assert!(queue.backs_off(0, Instant::now() + backoff(1)), "once more is longer");
    }

    #[test]
    fn split_batches_keep_their_records_and_sequences() {
        let record = |n: u8| Record {
            key: Some(vec![n].into()),
            value: None,
            headers: vec![crate::Header { name: "h".into(), value: Some(vec![n].into()) }],
            timestamp_ms: 100 - i64::from(n),
        };
        let records = [0, 1, 2].map(record);
        for codec in Compression::ALL {
            let waiter = |_| Waiter {
                reply: tokio::sync::oneshot::channel().0,
                _held: Arc::new(tokio::sync::Semaphore::new(1)).try_acquire_owned().unwrap(),
                transaction: None,
            };
            let batch = |sequence, maybe_written| Batch {
                body: Body::encode(&records, codec, None).unwrap(),
                waiters: (0..3).map(waiter).collect(),
                bulk: None,
                sequence: Some(sequence),
                since: Instant::now(),
                attempts: 1,
                maybe_written,
            };
            let ready = [batch(i32::MAX, false), batch(2, true)].into();
            let mut queue = Queue { ready, ..Queue::default() };
            queue.split_above(0, None);
            let shapes = queue.ready.iter().map(|it| (it.sequence.unwrap(), it.waiters.len()));
            assert!(shapes.eq([(i32::MAX, 1), (0, 1), (1, 1), (2, 3)]));
            for (batch, record) in queue.ready.iter().zip(records.chunks(1)) {
                let expected = Body::encode(record, codec, None).unwrap();
                assert_eq!(batch.body.bytes, expected.bytes);
                assert_eq!(batch.body.base_timestamp_ms, expected.base_timestamp_ms);
            }
        }
    }

    #[test]
    fn a_batch_goes_back_to_its_place() {
        let body = Body {
            bytes: bytes::Bytes::new(),
            count: 1,
            compression: Compression::None,
            base_timestamp_ms: 0,
            max_timestamp_ms: 0,
        };
        let batch = |sequence| Batch {
            body: body.clone(),
            waiters: Vec::new(),
            bulk: None,
            sequence,
            since: Instant::now(),
            attempts: 1,
            maybe_written: false,
        };
        let mut queue = Queue::default();
        for sequence in [None, Some(7), Some(5), Some(6)] {
            queue.put_back(batch(sequence));
        }
        let order: Vec<_> = queue.ready.iter().map(|batch| batch.sequence).collect();
        assert_eq!(order, [Some(5), Some(6), Some(7), None]);
    }
}
