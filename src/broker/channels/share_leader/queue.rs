//! One group's share partition with the requests that wait for it.
//!
//! Fetches wait in line. Each change wakes only the first one that it can serve, and that fetch wakes
//! the next if records remain.
//!
//! A committed write shows that no successor had fenced this leader when it was sent. That is a lease
//! for the fetches that arrive up to [`LEASE_MS`] later; the others wait for another write.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use ottla_coordinators::share::{
    Bug, ShareKey, StateError,
    partition::{AckError, Acknowledgements, Acquire, SharePartition},
};
use ottla_core::{base::LeaderEpoch, protocol::ResponseError};
use ottla_replication::{FetchWait, Partition};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::{Instant, sleep_until},
};

use super::{Config, Delivery, Turn, run::Run};

/// The memory of a queue and its task, without its ranges and runs.
pub(super) const FIXED_BYTES: u64 = 4 << 10;
/// How long after a committed write was sent a fetch may arrive and acquire.
pub(super) const LEASE_MS: u64 = 500;
/// How long a new leader waits for its predecessor's lease, whose clock may be slower.
pub(super) const LEASE_WAIT: Duration = Duration::from_millis(LEASE_MS + LEASE_MS / 10);

pub(super) type Reply = oneshot::Sender<Result<(), StateError>>;

/// The error for an acknowledgement that finds no share partition.
pub(super) fn nothing_delivered() -> StateError {
    let message = "this leader has delivered no records of the partition to the group";
    StateError { code: ResponseError::UnknownTopicOrPartition, message: Some(message.to_owned()) }
}

/// The outcome of one partition's acknowledgements.
#[derive(Debug)]
pub enum Confirmation {
    Now(Result<(), StateError>),
    /// Known once the acknowledgements are stored, and not confirmed before the instant.
    Later(oneshot::Receiver<Result<(), StateError>>, Option<Instant>),
}

impl Confirmation {
    pub fn failed(error: impl Into<StateError>) -> Self {
        Self::Now(Err(error.into()))
    }

    pub async fn wait(self) -> Result<(), StateError> {
        match self {
            Self::Now(outcome) => outcome,
            Self::Later(reply, not_before) => {
                reply.await.unwrap_or_else(|_| Err(ResponseError::NotLeaderOrFollower.into()))?;
                if let Some(instant) = not_before {
                    sleep_until(instant).await;
                }
                Ok(())
            }
        }
    }
}

/// A fetch, as its queues see it.
#[derive(Debug, Default)]
pub(super) struct Waiter {
    pub(super) ready: Notify,
    /// The slots of the partitions to visit again.
    pub(super) woken: Mutex<Vec<usize>>,
    is_ended: AtomicBool,
    arrived_ms: u64,
}

impl Waiter {
    pub(super) fn new(arrived_ms: u64) -> Self {
        Self { arrived_ms, ..Self::default() }
    }

    /// Stops the fetch from acquiring, because its session is closed or has a newer request.
    pub(super) fn end(&self) {
        self.is_ended.store(true, Relaxed);
        self.ready.notify_one();
    }

    pub(super) fn is_ended(&self) -> bool {
        self.is_ended.load(Relaxed)
    }
}

/// What a fetch waits for in a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    /// The stored state.
    State,
    /// A read of records that exist, or the lease to deliver them.
    Read,
    /// New or released records, or the lock window.
    Records,
}

#[derive(Debug)]
struct Waiting {
    waiter: Arc<Waiter>,
    slot: usize,
    /// The end of the batches that its response has.
    floor: i64,
    wait: Wait,
}

impl Waiting {
    fn wake(&self) {
        self.waiter.woken.lock().push(self.slot);
        self.waiter.ready.notify_one();
    }
}

#[derive(Debug)]
pub(super) struct Inner {
    /// `None` until the state is read.
    pub(super) core: Option<SharePartition>,
    pub(super) config: Config,
    /// The latest run of redelivered records, and that of new ones.
    pub(super) runs: [Option<Run>; 2],
    /// The offset at which a fetch needs a run.
    pub(super) wanted: Option<i64>,
    /// The error that fetches receive instead of a run, until the next attempt.
    pub(super) read_error: Option<ResponseError>,
    /// Whether the read in flight is of evicted records. It must not delay a fetch's other partitions.
    pub(super) is_downloading: bool,
    /// Only a fetch that arrived before this time may acquire.
    pub(super) lease_end_ms: u64,
    /// Whether a fetch has records to acquire, but no lease.
    pub(super) wants_lease: bool,
    /// When the lease of a former leader has ended.
    pub(super) confirms_from: Option<Instant>,
    /// The acknowledgements that wait for the next write.
    pub(super) replies: Vec<Reply>,
    /// How many reads of the state have started. A failed one is repeated under its number.
    pub(super) reads_started: u64,
    pub(super) reads_wanted: u64,
    pub(super) reads_done: u64,
    pub(super) used_ms: u64,
    /// Whether the last attempt to write dead letters failed.
    pub(super) has_dead_letter_failure: bool,
    /// Why the queue has ended.
    pub(super) closed: Option<StateError>,
    waiting: VecDeque<Waiting>,
}

impl Inner {
    pub(super) fn has_fetches(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn configure(&mut self, config: Config) {
        if config.applied_index <= self.config.applied_index {
            return;
        }
        if std::mem::replace(&mut self.config, config).isolation != config.isolation {
            self.runs = Default::default();
        }
        self.core.iter_mut().for_each(|core| core.handle_settings(config.settings));
    }

    /// Wakes every fetch that waits for a matching cause.
    pub(super) fn wake_all(&mut self, matches: impl Fn(Wait) -> bool) {
        self.waiting.retain(|it| {
            let is_woken = matches(it.wait);
            if is_woken {
                it.wake();
            }
            !is_woken
        });
    }
}

#[derive(Debug)]
pub(super) struct Queue {
    pub(super) key: ShareKey,
    pub(super) replica: Arc<Partition>,
    pub(super) leader_epoch: LeaderEpoch,
    /// Wakes the queue's task. The replica signals it too.
    pub(super) signal: Arc<FetchWait>,
    pub(super) inner: Mutex<Inner>,
}

impl Queue {
    pub(super) fn new(
        key: ShareKey,
        replica: Arc<Partition>,
        leader_epoch: LeaderEpoch,
        config: Config,
    ) -> Arc<Self> {
        let inner = Mutex::new(Inner {
            core: None,
            config,
            runs: Default::default(),
            wanted: None,
            read_error: None,
            is_downloading: false,
            lease_end_ms: 0,
            wants_lease: false,
            confirms_from: None,
            replies: Vec::new(),
            reads_started: 0,
            reads_wanted: 1,
            reads_done: 0,
            used_ms: 0,
            has_dead_letter_failure: false,
            closed: None,
            waiting: VecDeque::new(),
        });
        Arc::new(Self { key, replica, leader_epoch, signal: FetchWait::missing(i64::MAX), inner })
    }

    /// Whether the queue belongs to the current leadership of `replica`.
    pub(super) fn serves(&self, replica: &Arc<Partition>) -> bool {
        Arc::ptr_eq(&self.replica, replica)
            && replica.state().leader_epoch() == Some(self.leader_epoch)
    }

    pub(super) fn is_open(&self) -> bool {
        self.inner.lock().closed.is_none()
    }

    /// Has the state read again, in case the group's offsets were reset. Returns the number of that
    /// read, or `None` if the queue is closed.
    pub(super) fn request_read(&self) -> Option<u64> {
        let mut inner = self.inner.lock();
        inner.reads_wanted = inner.reads_started + 1;
        self.signal.interrupt();
        inner.closed.is_none().then_some(inner.reads_wanted)
    }

    pub(super) fn acknowledge(
        &self,
        turn: &Turn,
        acknowledgements: &Acknowledgements,
        now_ms: u64,
    ) -> Confirmation {
        let inner = &mut *self.inner.lock();
        if inner.closed.is_some() || !self.serves(&self.replica) {
            return Confirmation::failed(ResponseError::NotLeaderOrFollower);
        }
        inner.configure(turn.config);
        inner.used_ms = now_ms;
        let Some(core) = &mut inner.core else { return Confirmation::failed(AckError::NotHeld) };
        let outcome = core.acknowledge(&turn.key.member, acknowledgements, now_ms);
        self.signal.interrupt();
        let needs_write = match outcome {
            Ok(_) if Bug::ConfirmBeforeCommit.is_planted() => return Confirmation::Now(Ok(())),
            Ok(needs_write) => needs_write,
            Err(error) => return Confirmation::failed(error),
        };
        let (reply, confirmation) = oneshot::channel();
        if needs_write {
            inner.replies.push(reply);
        } else {
            reply.send(Ok(())).expect("the receiver is here");
        }
        inner.confirms_from.take_if(|instant| *instant <= Instant::now());
        Confirmation::Later(confirmation, inner.confirms_from)
    }

    pub(super) fn release(&self, member: &str) {
        if self.inner.lock().core.as_mut().is_some_and(|core| core.release(member)) {
            self.signal.interrupt();
        }
    }

    /// Adds records to `delivery`, within the limits of `request`. Unless the response is then full,
    /// it puts the fetch in line and returns what that waits for.
    pub(super) fn acquire(
        &self,
        turn: &Turn,
        (slot, reads): (usize, u64),
        mut request: Acquire<'_>,
        delivery: &mut Delivery,
        now_ms: u64,
    ) -> Result<Option<Wait>, StateError> {
        let inner = &mut *self.inner.lock();
        if let Some(error) = &inner.closed {
            return Err(error.clone());
        }
        // Under the lock, so that a closing session either releases these records or prevents them.
        if turn.waiter.is_ended() {
            self.dispatch(inner, now_ms);
            return Ok(None);
        }
        inner.configure(turn.config);
        inner.used_ms = now_ms;
        let end = self.watch_end(inner).ok_or(ResponseError::NotLeaderOrFollower)?;
        if let Some(core) = &mut inner.core {
            core.handle_log_start(self.replica.log().log_start_offset().0);
        }
        let wait = loop {
            let Some(core) = inner.core.as_mut().filter(|_| inner.reads_done >= reads) else {
                break Some(Wait::State);
            };
            let Some(from) = core.next_offset(delivery.floor).filter(|from| *from < end) else {
                break Some(Wait::Records);
            };
            let Some(run) = inner.runs.iter().flatten().find(|run| run.covers(from, now_ms)) else {
                if let Some(error) = inner.read_error {
                    return Err(error.into());
                }
                break Some(if inner.is_downloading { Wait::Records } else { Wait::Read });
            };
            if turn.waiter.arrived_ms >= inner.lease_end_ms {
                break Some(Wait::Read);
            }
            let (first, batches) = run.batches_from(from);
            request.has_records = !delivery.ranges.is_empty();
            let acquired = core.acquire(&request, from, batches, now_ms);
            for index in &acquired.batches {
                delivery.floor = run.send(first + index, &mut delivery.pieces);
            }
            delivery.ranges.extend(acquired.ranges);
            delivery.records += acquired.records;
            delivery.bytes += acquired.bytes;
            request.max_records -= acquired.records;
            request.max_bytes = request.max_bytes.saturating_sub(acquired.bytes);
            request.at_least_one &= acquired.records == 0;
            if acquired.is_full || request.max_records <= 0 {
                break None;
            }
        };
        if let Some(wait) = wait {
            let waiter = Arc::clone(&turn.waiter);
            inner.waiting.push_back(Waiting { waiter, slot, floor: delivery.floor, wait });
        }
        self.dispatch(inner, now_ms);
        if inner.core.as_ref().is_some_and(SharePartition::has_changes) {
            self.signal.interrupt();
        }
        Ok(wait)
    }

    /// Takes a fetch out of the line. If it was woken in vain, the next one is woken.
    pub(super) fn leave(&self, waiter: &Arc<Waiter>, now_ms: u64) {
        let inner = &mut *self.inner.lock();
        let place = inner.waiting.iter().position(|it| Arc::ptr_eq(&it.waiter, waiter));
        if place.and_then(|place| inner.waiting.remove(place)).is_none() {
            self.dispatch(inner, now_ms);
        }
    }

    /// Wakes the first fetch for which there are records, or has them read and the lease renewed.
    pub(super) fn dispatch(&self, inner: &mut Inner, now_ms: u64) {
        if inner.waiting.is_empty() {
            (inner.wanted, inner.wants_lease) = (None, false);
            return self.signal.reset(i64::MAX);
        }
        let (Some(end), Some(core)) = (self.watch_end(inner), &inner.core) else { return };
        let first = core.next_offset(0).filter(|first| *first < end);
        let (mut wanted, mut wants_lease, mut place) = (None, false, 0);
        while let Some(waiting) = inner.waiting.get(place) {
            let from = match first {
                Some(first) if first < waiting.floor => core.next_offset(waiting.floor),
                first => first,
            };
            let from = from.filter(|from| *from < end && waiting.wait != Wait::State);
            let is_read = |from| inner.runs.iter().flatten().any(|run| run.covers(from, now_ms));
            let unread = from.filter(|from| !is_read(*from));
            let has_lease = waiting.waiter.arrived_ms < inner.lease_end_ms;
            let is_served = from.is_some() && unread.is_none() && has_lease;
            // The records that it waits for have gone to another fetch.
            if is_served || from.is_none() && waiting.wait == Wait::Read {
                waiting.wake();
                inner.waiting.remove(place);
                if is_served {
                    break;
                }
            } else {
                (wanted, place) = (wanted.or(unread), place + 1);
                wants_lease |= from.is_some() && !has_lease;
            }
        }
        if inner.wanted.is_none() && wanted.is_some() || !inner.wants_lease && wants_lease {
            self.signal.interrupt();
        }
        (inner.wanted, inner.wants_lease) = (wanted, wants_lease);
    }

    /// The end of what the group may see, or `None` if this node no longer leads. The queue's task is
    /// woken when that rises.
    fn watch_end(&self, inner: &Inner) -> Option<i64> {
        self.signal.reset(0);
        self.replica.end_in_epoch(self.leader_epoch, inner.config.isolation).map(|end| end.0)
    }
}
