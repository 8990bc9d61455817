//! Batches of one partition on their way, in the order of their sequences.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{Delivery, Permit, Reply, SendError, Transaction};
use crate::{
    error::ClientError,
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
    pub(super) sequence: Option<i32>,
    pub(super) since: Instant,
    pub(super) attempts: u32,
    pub(super) maybe_written: bool,
}

impl Batch {
    pub(super) fn complete(self, delivery: Delivery) {
        for (n, waiter) in (0i64..).zip(self.waiters) {
            let offset = if delivery.offset < 0 { -1 } else { delivery.offset + n };
            // The caller may have dropped the receipt.
            drop(waiter.reply.send(Ok(Delivery { offset, ..delivery })));
        }
    }

    pub(super) fn fail(self, error: ClientError, cause: Option<ClientError>) {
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
