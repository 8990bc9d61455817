//! One ShareFetch in progress: acquires records from the session's partitions, and long-polls.

use std::{pin::pin, sync::Arc, time::Duration};

use ottla_coordinators::share::{
    StateError,
    partition::{Acquire, AcquiredRange},
};
use ottla_core::base::TopicPartition;
use ottla_limits::stall::READ_WAIT_MAX;
use ottla_replication::Partition;
use tokio::time::{Instant, sleep_until};

use super::{
    Piece, ShareLeader, Turn,
    queue::{Queue, Wait},
};

/// How long a partition whose records are being read keeps its turn before later ones. Otherwise
/// partitions with cached records would starve it.
const TURN_MAX: Duration = Duration::from_millis(100);

/// The replica of a partition that the member may read, if this node leads it.
pub type Target = Result<Arc<Partition>, StateError>;

/// The limits of a request.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub min_bytes: usize,
    pub max_bytes: usize,
    pub max_records: i64,
    pub batch_size: i64,
    pub is_exact: bool,
}

impl Limits {
    const fn are_zero(&self) -> bool {
        self.max_records <= 0 || self.max_bytes == 0
    }
}

/// One partition of a response.
#[derive(Debug, Default)]
pub struct Delivery {
    /// Set only if it has no records.
    pub error: Option<StateError>,
    pub ranges: Vec<AcquiredRange>,
    pub pieces: Vec<Piece>,
    pub bytes: usize,
    pub(super) records: i64,
    /// The end of the batches in `pieces`. Clients need ascending offsets.
    pub(super) floor: i64,
}

#[derive(Debug)]
struct Visit {
    id: TopicPartition,
    /// The queue, and the number of state reads that it must have completed.
    queue: Option<(Arc<Queue>, u64)>,
    is_due: bool,
    /// Set while the fetch is in the queue's line, and after the queue has woken it.
    wait: Option<Wait>,
    is_reported: bool,
    delivery: Delivery,
}

/// See the module.
#[derive(Debug)]
pub struct Fetch<'a> {
    leader: &'a ShareLeader,
    turn: &'a Turn,
    limits: Limits,
    visits: Vec<Visit>,
    records: i64,
    bytes: usize,
    /// Whether the response must be sent without waiting for more.
    is_urgent: bool,
}

impl<'a> Fetch<'a> {
    /// `targets` has an entry for each of the turn's partitions.
    pub fn new(
        leader: &'a ShareLeader,
        turn: &'a Turn,
        targets: Vec<Target>,
        limits: Limits,
    ) -> Self {
        let visits = turn.partitions.iter().zip(targets).map(|((id, attachment), target)| {
            let queue = target.and_then(|replica| {
                match attachment.queue.upgrade().filter(|it| it.serves(&replica) && it.is_open()) {
                    Some(queue) => Ok((queue, attachment.reads)),
                    None => leader.attach(turn, &replica),
                }
            });
            let delivery = Delivery { error: queue.as_ref().err().cloned(), ..Delivery::default() };
            let is_reported = attachment.is_reported;
            Visit { id: *id, queue: queue.ok(), is_due: true, wait: None, is_reported, delivery }
        });
        let mut visits: Vec<_> = visits.collect();
        // Each request of a session starts at the next partition.
        let first = (turn.epoch.unsigned_abs() as usize).checked_rem(visits.len());
        visits.rotate_left(first.unwrap_or(0));
        let is_urgent = visits.is_empty() || visits.iter().any(|visit| visit.queue.is_none());
        Self { leader, turn, limits, visits, records: 0, bytes: 0, is_urgent }
    }

    /// Acquires records. If they are not enough, it waits for more until `timeout` completes.
    ///
    /// It acquires nothing while `throttled_until` returns a time, at which it calls that again.
    pub async fn run(
        &mut self,
        timeout: impl Future<Output = ()>,
        throttled_until: impl Fn() -> Option<Instant>,
    ) {
        let mut timeout = pin!(timeout);
        while let Some(until) = throttled_until() {
            if self.is_urgent || self.limits.are_zero() || self.turn.waiter.is_ended() {
                return;
            }
            tokio::select! {
                biased;
                () = &mut timeout => return,
                () = self.turn.waiter.ready.notified() => {}
                () = self.wait_for_quota(until) => {}
            }
        }
        let started = Instant::now();
        let (mut is_over, mut held_until) = (false, None);
        loop {
            let now = Instant::now();
            let has_turns = now < started + TURN_MAX;
            if !self.visit_due(has_turns) || self.turn.waiter.is_ended() {
                return;
            }
            let waits_for = |wait| self.visits.iter().any(|visit| visit.wait == Some(wait));
            if self.records > 0 {
                // The locks are running, so `min_bytes` may use only a part of their time.
                let hold = Duration::from_millis(self.turn.config.settings.lock_ms / 4);
                is_over |= now >= *held_until.get_or_insert(now + hold);
            }
            let is_enough = self.bytes >= self.limits.min_bytes
                && (self.records > 0 || !waits_for(Wait::State));
            let is_done = is_over || is_enough || self.is_urgent;
            let until = match (waits_for(Wait::Read), is_done) {
                (true, _) if has_turns => Some(started + TURN_MAX),
                (true, true) if self.records == 0 && now < started + READ_WAIT_MAX => {
                    Some(started + READ_WAIT_MAX)
                }
                (_, true) => return,
                (_, false) => held_until,
            };
            tokio::select! {
                biased;
                () = self.turn.waiter.ready.notified() => {}
                () = &mut timeout, if !is_over => is_over = true,
                () = async { sleep_until(until.unwrap_or(now)).await }, if until.is_some() => {}
            }
        }
    }

    /// The partitions that the response must list: those with records or an error, those that are new
    /// in the session, and those whose error has ended.
    pub fn finish(mut self) -> Vec<(TopicPartition, Delivery)> {
        let mut listed = Vec::new();
        for visit in &mut self.visits {
            let delivery = std::mem::take(&mut visit.delivery);
            let is_healthy = delivery.error.is_none();
            if is_healthy != visit.is_reported {
                self.leader.set_reported(&self.turn.key, visit.id, is_healthy);
            }
            if let (Some((queue, _)), 1..) = (&visit.queue, delivery.bytes) {
                queue.replica.traffic().count_fetched(delivery.bytes as u64);
            }
            if delivery.records > 0 || !is_healthy || !visit.is_reported {
                listed.push((visit.id, delivery));
            }
        }
        listed
    }

    async fn wait_for_quota(&self, until: Instant) {
        // A client sends no acknowledgement while its fetch is in flight.
        self.leader.pause_locks(&self.turn.key, until);
        for (queue, _) in self.visits.iter().filter_map(|visit| visit.queue.as_ref()) {
            queue.inner.lock().used_ms = self.leader.shared.now_ms();
        }
        sleep_until(until).await;
    }

    /// Visits the partitions that may have changed. Returns whether the response can take more.
    fn visit_due(&mut self, has_turns: bool) -> bool {
        let Self { turn, limits, .. } = *self;
        for slot in std::mem::take(&mut *turn.waiter.woken.lock()) {
            self.visits[slot].is_due = true;
        }
        if limits.are_zero() {
            return false;
        }
        let now_ms = self.leader.shared.now_ms();
        for (slot, visit) in self.visits.iter_mut().enumerate() {
            if let Some((queue, reads)) = visit.queue.as_ref().filter(|_| visit.is_due) {
                let request = Acquire {
                    member: &turn.key.member,
                    max_records: limits.max_records - self.records,
                    max_bytes: limits.max_bytes.saturating_sub(self.bytes),
                    batch_size: limits.batch_size,
                    is_exact: limits.is_exact,
                    at_least_one: self.records == 0,
                    has_records: false,
                };
                let delivery = &mut visit.delivery;
                let before = (delivery.records, delivery.bytes);
                let outcome = queue.acquire(turn, (slot, *reads), request, delivery, now_ms);
                self.records += delivery.records - before.0;
                self.bytes += delivery.bytes - before.1;
                (visit.is_due, visit.wait) = (false, None);
                match outcome {
                    Ok(None) => return false,
                    Ok(wait) => visit.wait = wait,
                    Err(error) => {
                        delivery.error = (delivery.records == 0).then_some(error);
                        self.is_urgent = true;
                    }
                }
            }
            if has_turns && visit.wait == Some(Wait::Read) {
                break;
            }
        }
        true
    }
}

impl Drop for Fetch<'_> {
    fn drop(&mut self) {
        let now_ms = self.leader.shared.now_ms();
        let waiting = self.visits.iter().filter(|visit| visit.wait.is_some());
        for (queue, _) in waiting.filter_map(|visit| visit.queue.as_ref()) {
            queue.leave(&self.turn.waiter, now_ms);
        }
    }
}
