//! When a producer whose writes are [forwarded](super::forward) is told who leads. No I/O, and no clock.
//!
//! Told at the wrong moment, librdkafka pauses as if it had been turned away, or longer:
//!
//! - A request that it has made for that partition and could not send yet counts as failed. So it is not
//!   told while its connection has as many requests under way as it allows.
//! - It first waits for what is under way for that partition. Where that takes longer than `linger.ms` and
//!   it has no connection to the next leader, it sleeps for a second before it makes one. So it is told of
//!   one partition, when no batch is likely to cross the answer, and of the others when it has connected.
//!   One that crosses it after all is turned away if it is slow: that costs only `retry.backoff.ms`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use crate::base::{NodeId, TopicPartition};

/// How long a batch may take before its producer is turned away after all. Where the next leader is only
/// slow, the producer would wait as long there, and pause before.
const PATIENCE: Duration = Duration::from_millis(250);
/// Less than librdkafka's `linger.ms`.
const SWIFT: Duration = Duration::from_millis(4);
/// How long ago the last wrong moment must be; and how long a producer is given to connect.
const CALM: Duration = Duration::from_millis(20);
/// How many requests an idempotent producer has under way on a connection at most.
const IN_FLIGHT_MAX: u64 = 5;
/// A connection that is full for so long stays so until partitions leave it.
const FULL_MAX: Duration = Duration::from_millis(400);

/// A batch that came.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arrival {
    pub(super) partition: TopicPartition,
    number: u64,
    at: Instant,
}

/// What the producer on one connection has under way, and what it was told.
#[derive(Debug, Default)]
pub(super) struct Referral {
    count: u64,
    /// By the order in which they came, which is that of the answers.
    under_way: BTreeMap<u64, TopicPartition>,
    told: BTreeMap<TopicPartition, NodeId>,
    connected: BTreeSet<NodeId>,
    first_appended_at: Option<Instant>,
    /// When the connection was last seen to be full.
    full_at: Option<Instant>,
    /// When an answer was last slow, or named a leader.
    stirred_at: Option<Instant>,
}

impl Referral {
    pub(super) fn handle_batch(&mut self, partition: TopicPartition, now: Instant) -> Arrival {
        self.count += 1;
        self.under_way.insert(self.count, partition);
        Arrival { partition, number: self.count, at: now }
    }

    /// When the batch is to be turned away.
    pub(super) fn deadline(&self, batch: Arrival) -> Instant {
        let told = self.told.get(&batch.partition);
        let might_sleep = told.is_some_and(|leader| !self.connected.contains(leader));
        batch.at + if might_sleep { SWIFT } else { PATIENCE }
    }

    /// `leader` says that the producer has a connection to it.
    pub(super) fn handle_connection(&mut self, leader: NodeId) {
        self.connected.insert(leader);
    }

    /// `leader` has appended the batch. Returns whether the answer is to name it.
    pub(super) fn handle_appended(&mut self, batch: Arrival, leader: NodeId, now: Instant) -> bool {
        let oldest = self.under_way.keys().next().copied().unwrap_or(batch.number);
        if self.count - oldest + 1 >= IN_FLIGHT_MAX {
            self.full_at = Some(now);
        }
        if now >= batch.at + SWIFT {
            self.stirred_at = Some(now);
        }
        if self.told.get(&batch.partition) == Some(&leader) {
            return true;
        }
        let is_past = |at: Option<Instant>| at.is_none_or(|at| at + CALM <= now);
        // Nobody knows how things will be when an answer leaves that waits for another.
        let has_room = oldest == batch.number && is_past(self.full_at);
        let is_overdue = *self.first_appended_at.get_or_insert(now) + FULL_MAX <= now;
        let tells = if self.connected.contains(&leader) {
            has_room || is_overdue
        } else {
            let mut later = self.under_way.range(batch.number + 1..);
            has_room && is_past(self.stirred_at) && later.all(|(_, of)| *of != batch.partition)
        };
        if tells {
            self.told.insert(batch.partition, leader);
            self.stirred_at = Some(now);
        }
        tells
    }

    /// The batch has its answer, of whichever kind.
    pub(super) fn handle_answer(&mut self, batch: Arrival) {
        self.under_way.remove(&batch.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{PartitionIndex, TopicId};

    const NEXT: NodeId = NodeId(2);

    struct Producer {
        referral: Referral,
        now: Instant,
    }

    impl Producer {
        fn connected_to(node: NodeId) -> Self {
            let mut referral = Referral::default();
            referral.handle_connection(node);
            Self { referral, now: Instant::now() }
        }

        fn send(&mut self, partition: i32) -> Arrival {
            let (topic, partition) = (TopicId(uuid::Uuid::nil()), PartitionIndex(partition));
            self.referral.handle_batch(TopicPartition { topic, partition }, self.now)
        }

        fn is_told_with(&mut self, batch: Arrival) -> bool {
            let is_told = self.referral.handle_appended(batch, NEXT, self.now);
            self.referral.handle_answer(batch);
            is_told
        }

        fn is_told_of(&mut self, partition: i32) -> bool {
            let batch = self.send(partition);
            self.is_told_with(batch)
        }
    }

    #[test]
    fn with_a_connection_it_is_told_at_once_and_what_is_under_way_has_time() {
        let mut producer = Producer::connected_to(NEXT);
        let [first, second] = [0, 0].map(|partition| producer.send(partition));
        producer.now += SWIFT;
        assert!(producer.is_told_with(first));
        assert_eq!(producer.referral.deadline(second), second.at + PATIENCE);
    }

    #[test]
    fn it_is_not_told_while_it_may_have_a_request_that_it_could_not_send() {
        let mut producer = Producer::connected_to(NEXT);
        for batch in [0, 1, 2, 3, 4].map(|partition| producer.send(partition)) {
            assert!(!producer.is_told_with(batch));
        }
        producer.now += CALM;
        assert!(producer.is_told_of(0));
    }

    #[test]
    fn one_whose_connection_stays_full_is_told_at_last() {
        let mut producer = Producer::connected_to(NEXT);
        let [first, second, ..] = [0, 1, 2, 3, 4, 5].map(|partition| producer.send(partition));
        assert!(!producer.is_told_with(first));
        producer.now += FULL_MAX;
        assert!(producer.is_told_with(second));
    }

    #[test]
    fn without_a_connection_it_is_told_when_no_batch_is_likely_to_cross_the_answer() {
        let mut producer = Producer::connected_to(NodeId(3));
        let [first, behind, slow] = [0, 1, 0].map(|partition| producer.send(partition));
        assert!(!producer.is_told_with(behind), "its answer waits for the first");
        assert!(!producer.is_told_with(first), "another of its partition is under way");
        producer.now += SWIFT;
        assert!(!producer.is_told_with(slow));
        assert!(!producer.is_told_of(0), "so soon after a slow one");
        producer.now += CALM;
        assert!(producer.is_told_of(0));
    }

    #[test]
    fn until_it_has_connected_one_partition_is_at_stake() {
        let mut producer = Producer::connected_to(NodeId(3));
        assert!(producer.is_told_of(0));
        assert!(!producer.is_told_of(1));
        let crossing = producer.send(0);
        assert_eq!(producer.referral.deadline(crossing), crossing.at + SWIFT);
        producer.referral.handle_answer(crossing);
        producer.referral.handle_connection(NEXT);
        assert!(producer.is_told_of(1));
    }
}
