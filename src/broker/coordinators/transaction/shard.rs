//! The state machine of one partition of `__transaction_state`.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use imbl::ordmap::DiffItem;
use ottla_core::{
    base::{CoordinationBug, LeaderEpoch, ProducerId},
    protocol::{ResponseError, batch::Marker},
    security::Principal,
};
use ottla_limits::budget::{Budgets, Sender};
use ottla_metadata::MetadataImage;

use super::{
    Config, Entries, Entry, Id, MAX_ID_BYTES, Metrics, Operation, Producer, Protocol, Request,
    Response, State, WriteMarkers,
    budget::Accounts,
    metrics::Outcome,
    records,
    timeouts::Timeouts,
    timers::Timers,
    transitions::{self, Blocked, Step, Transition},
};
use crate::coordinator::{
    Effects, Failure, Now, Outbox, Record, ReplayError, Shard, Source, Token,
};

/// How long a request waits for the markers of the id's previous transaction.
// Differs from Kafka, which returns CONCURRENT_TRANSACTIONS immediately. The client's backoff would
// then delay almost every transaction.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(1);
/// The limit on such requests per id. A producer has at most one per broker.
const MAX_WAITING: usize = 128;
/// The delay before the coordinator repeats a write of its own that the log rejected.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// How often a distrusted wall clock is checked while a timeout depends on it.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// See [`transaction`](super).
#[derive(Debug)]
pub struct TransactionShard {
    config: Config,
    /// That of `config`, or a longer one from another node's file.
    id_expiration_ms: i64,
    coordinator_epoch: LeaderEpoch,
    metrics: Metrics,
    /// Includes the records that are not committed yet.
    entries: Entries,
    /// Follows `entries` once the log is loaded.
    accounts: Accounts,
    /// The sender of the next request.
    sender: Sender,
    timers: Timers<Timer>,
    timeouts: Timeouts,
    is_clock_trusted: bool,
    /// The ids whose markers are in flight.
    writing_markers: BTreeSet<Id>,
    /// The requests that wait for an id's markers, oldest first.
    waiting: BTreeMap<Id, Vec<Change>>,
    outbox: VecDeque<WriteMarkers>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Aborts an open transaction, or repeats the markers of a prepared one.
    Transaction(Id),
    /// Ends the wait of the id's requests.
    Wait(Id),
    IdExpiration,
    ClockCheck,
}

#[derive(Debug)]
struct Change {
    token: Token,
    sender: Sender,
    operation: Operation,
    unused_id: Option<ProducerId>,
}

/// A decision whose markers are written once it is committed.
#[derive(Debug)]
pub struct Prepared {
    markers: WriteMarkers,
    /// `None` if the decision was counted before.
    outcome: Option<Outcome>,
}

impl TransactionShard {
    /// Creates an empty shard for one leadership of its partition.
    pub fn new(
        config: Config,
        coordinator_epoch: LeaderEpoch,
        metrics: Metrics,
        budgets: &Budgets,
    ) -> Self {
        Self {
            id_expiration_ms: config.id_expiration_ms,
            config,
            coordinator_epoch,
            metrics,
            entries: Entries::new(),
            accounts: Accounts::new(budgets),
            sender: Sender::default(),
            timers: Timers::new(),
            timeouts: Timeouts::default(),
            is_clock_trusted: true,
            writing_markers: BTreeSet::new(),
            waiting: BTreeMap::new(),
            outbox: VecDeque::new(),
        }
    }

    fn change(&mut self, id: &Id, change: Change, now: Now, out: &mut Effects<Self>) {
        let Change { token, ref sender, ref operation, unused_id } = change;
        let transition = Transition {
            config: &self.config,
            unused_id,
            sender: sender.owner,
            now_ms: now.wall_ms,
        };
        let before = self.entries.get(id).map(Arc::as_ref);
        let response = match transition.apply(before, operation) {
            Ok(Step::Write(entry)) => {
                if let Err(exceeded) = self.accounts.admit(sender, id, before, &entry) {
                    return out.reply_now(token, Response::Rejected(exceeded.into()));
                }
                let producer = entry.successor();
                let committed = entry.state == State::PrepareCommit;
                let outcome = if committed { Outcome::Committed } else { Outcome::Aborted };
                self.write(id, entry, Some(outcome), now, out);
                Response::Producer(producer)
            }
            Ok(Step::Unchanged(producer)) => Response::Producer(producer),
            Ok(Step::Wait(aborted)) => {
                if let Some(entry) = aborted {
                    self.write(id, entry, Some(Outcome::Fenced), now, out);
                }
                return self.wait(id, change, now, out);
            }
            Err(Blocked::NeedsProducerId) => {
                return out.reply_now(token, Response::NeedsProducerId);
            }
            Err(Blocked::Rejected(error)) => Response::Rejected(error),
        };
        out.reply(token, response);
    }

    fn wait(&mut self, id: &Id, change: Change, now: Now, out: &mut Effects<Self>) {
        let waiting = self.waiting.entry(id.clone()).or_default();
        if waiting.len() >= MAX_WAITING {
            return out.fail(change.token, ResponseError::ConcurrentTransactions);
        }
        if waiting.is_empty() {
            self.timers.set(Timer::Wait(id.clone()), now.monotonic + MAX_WAIT);
        }
        waiting.push(change);
    }

    /// Applies and appends an entry. `outcome` is counted if the entry is a decision.
    fn write(
        &mut self,
        id: &Id,
        entry: Entry,
        outcome: Option<Outcome>,
        now: Now,
        out: &mut Effects<Self>,
    ) {
        let entry = Arc::new(entry);
        let former = self.entries.insert(id.clone(), Arc::clone(&entry));
        self.accounts.replace(id, former.as_deref(), Some(&entry));
        let record = records::encode(id, Some(&entry));
        out.write(vec![record], self.entries.clone());
        if entry.state != State::Ongoing {
            self.timers.cancel(&Timer::Transaction(id.clone()));
        } else if former.is_none_or(|former| former.state != State::Ongoing) {
            self.timeouts.start(id, &entry, now);
            self.start_timer(id, Duration::ZERO, now);
        }
        if entry.state.is_prepared() {
            out.then(Prepared { markers: self.markers(id, &entry), outcome });
        }
    }

    fn markers(&self, id: &Id, entry: &Entry) -> WriteMarkers {
        let marker = Marker {
            producer_id: entry.producer.id,
            producer_epoch: entry.producer.epoch,
            committed: entry.state == State::PrepareCommit,
            coordinator_epoch: self.coordinator_epoch.0,
            transaction_version: if entry.protocol == Protocol::V2 { 2 } else { 0 },
        };
        WriteMarkers { id: id.clone(), marker, partitions: entry.partitions.clone() }
    }

    /// Schedules the coordinator's next step for `id`, no earlier than after `min_delay`.
    fn start_timer(&mut self, id: &Id, min_delay: Duration, now: Now) {
        let timer = Timer::Transaction(id.clone());
        let deadline = match self.entries.get(id) {
            Some(entry) if entry.state == State::Ongoing => self.timeouts.deadline(id),
            Some(entry) if entry.state.is_prepared() => None,
            _ => {
                self.timeouts.remove(id);
                return self.timers.cancel(&timer);
            }
        };
        self.timers.set(timer, deadline.unwrap_or_default().max(now.monotonic + min_delay));
    }

    /// Corrects the timeouts of inherited transactions, or waits until the wall clock is trusted.
    fn check_clock(&mut self, now: Now) {
        if self.is_clock_trusted {
            for id in self.timeouts.apply_wall_clock(now) {
                if self.entries.get(&id).is_some_and(|entry| entry.state == State::Ongoing) {
                    self.start_timer(&id, Duration::ZERO, now);
                }
            }
        } else if self.timeouts.needs_wall_clock() {
            self.timers.set(Timer::ClockCheck, now.monotonic + CLOCK_CHECK_INTERVAL);
        }
    }

    fn transaction_timer_expired(&mut self, id: &Id, now: Now, out: &mut Effects<Self>) {
        let Some(entry) = self.entries.get(id) else { return };
        if entry.state == State::Ongoing {
            let aborted = transitions::abort_and_fence(entry, now.wall_ms);
            self.write(id, aborted, Some(Outcome::TimedOut), now, out);
        } else if entry.state.is_prepared() {
            out.then(Prepared { markers: self.markers(id, entry), outcome: None });
        }
    }

    fn markers_written(&mut self, id: &Id, now: Now, out: &mut Effects<Self>) {
        let was_in_flight = self.writing_markers.remove(id);
        let entry = self.entries.get(id).filter(|entry| was_in_flight && entry.state.is_prepared());
        let Some(entry) = entry else { return };
        self.timeouts.remove(id);
        self.write(id, transitions::complete(entry, now.wall_ms), None, now, out);
        // Their records follow this one in the log, so they need not wait for its commit.
        self.timers.cancel(&Timer::Wait(id.clone()));
        for change in self.waiting.remove(id).unwrap_or_default() {
            self.change(id, change, now, out);
        }
    }

    fn verify(&self, id: &Id, producer: Producer) -> Result<Arc<Entry>, ResponseError> {
        let entry = self.entries.get(id).ok_or(ResponseError::InvalidProducerIdMapping)?;
        transitions::check_producer(entry, producer)?;
        if entry.state.is_prepared() {
            return Err(ResponseError::ConcurrentTransactions);
        }
        Ok(Arc::clone(entry))
    }

    fn expire_ids(&mut self, now: Now, out: &mut Effects<Self>) {
        for (id, entry) in &self.entries.clone() {
            let is_idle = entry.state != State::Ongoing && !entry.state.is_prepared();
            if is_idle
                && self.is_clock_trusted
                && now.wall_ms.saturating_sub(entry.updated_ms) >= self.id_expiration_ms
            {
                self.entries.remove(id);
                self.accounts.replace(id, Some(entry), None);
                out.write(vec![records::encode(id, None)], self.entries.clone());
            }
        }
        self.timers
            .set(Timer::IdExpiration, now.monotonic + self.config.id_expiration_check_interval);
    }
}

impl Shard for TransactionShard {
    type Request = Request;
    type Response = Response;
    type Continuation = Prepared;
    type Checkpoint = Entries;

    /// A skipped record could reverse a decision.
    const SKIPS_UNKNOWN_RECORDS: bool = false;

    fn replay(&mut self, record: &Record, _: Source) -> Result<(), ReplayError> {
        match records::decode(record)? {
            (id, Some(entry)) => self.entries.insert(id, Arc::new(entry)),
            (id, None) => self.entries.remove(&id),
        };
        Ok(())
    }

    /// This log's own records are never transactional.
    fn replay_end_transaction(&mut self, _: ProducerId, _: bool) {}

    fn loaded(&mut self, now: Now, _: &mut Effects<Self>) {
        for (id, entry) in &self.entries.clone() {
            if CoordinationBug::DropMarkerAfterFailover.is_planted() && entry.state.is_prepared() {
                let mut entry = Entry::clone(entry);
                if let Some(indexes) = entry.partitions.values_mut().next_back() {
                    indexes.pop_first();
                }
                self.entries.insert(id.clone(), Arc::new(entry));
            }
            self.accounts.replace(id, None, self.entries.get(id).map(Arc::as_ref));
            if entry.state == State::Ongoing {
                self.timeouts.inherit(id, entry, now);
            }
            self.start_timer(id, Duration::ZERO, now);
        }
        self.check_clock(now);
        self.timers
            .set(Timer::IdExpiration, now.monotonic + self.config.id_expiration_check_interval);
    }

    fn metadata_changed(&mut self, image: &Arc<MetadataImage>, _: Now, _: &mut Effects<Self>) {
        let own_ms = self.config.id_expiration_ms;
        self.id_expiration_ms =
            image.longest_retention("transactional.id.expiration.ms", 1, own_ms);
    }

    fn set_sender(&mut self, principal: Principal) {
        self.sender = Sender::new(principal);
    }

    fn can_be_put_off(request: &Request) -> bool {
        matches!(request, Request::Change { .. })
    }

    fn handle(&mut self, token: Token, request: Request, now: Now, out: &mut Effects<Self>) {
        let sender = mem::take(&mut self.sender);
        let entry = match request {
            Request::Change { id, .. } | Request::Verify { id, .. } | Request::Describe(id)
                if id.is_empty() || id.len() > MAX_ID_BYTES =>
            {
                return out.fail(token, ResponseError::InvalidRequest);
            }
            Request::Change { id, operation, unused_id } => {
                return self.change(&id, Change { token, sender, operation, unused_id }, now, out);
            }
            // Nothing waits for this request's response.
            Request::MarkersWritten(id) => return self.markers_written(&id, now, out),
            Request::List => return out.reply(token, Response::Entries(self.entries.clone())),
            Request::Verify { id, producer } => self.verify(&id, producer),
            Request::Describe(id) => {
                self.entries.get(&id).cloned().ok_or(ResponseError::TransactionalIdNotFound)
            }
        };
        out.reply(token, entry.map_or_else(Response::Rejected, Response::Entry));
    }

    fn expire(&mut self, now: Now, out: &mut Effects<Self>) {
        // One timer per call, so that a record that the log cannot take fails no other.
        match self.timers.pop_due(now.monotonic) {
            Some(Timer::Transaction(id)) => self.transaction_timer_expired(&id, now, out),
            Some(Timer::Wait(id)) => {
                for change in self.waiting.remove(&id).unwrap_or_default() {
                    out.fail(change.token, ResponseError::ConcurrentTransactions);
                }
            }
            Some(Timer::IdExpiration) => self.expire_ids(now, out),
            Some(Timer::ClockCheck) => self.check_clock(now),
            None => {}
        }
    }

    fn set_clock_trusted(&mut self, is_trusted: bool) {
        self.is_clock_trusted = is_trusted;
    }

    fn next_deadline(&self) -> Option<Duration> {
        self.timers.next_deadline()
    }

    fn complete(
        &mut self,
        Prepared { markers, outcome }: Prepared,
        result: Result<(), Failure>,
        now: Now,
        _: &mut Effects<Self>,
    ) {
        if result.is_err() {
            // The decision itself may be committed, and only a record after it rejected.
            return self.start_timer(&markers.id, RETRY_BACKOFF, now);
        }
        if let Some(outcome) = outcome {
            self.metrics.count(outcome);
        }
        let is_current = self.entries.get(&markers.id).is_some_and(|entry| {
            entry.state.is_prepared() && self.markers(&markers.id, entry) == markers
        });
        if is_current && self.writing_markers.insert(markers.id.clone()) {
            self.timers.cancel(&Timer::Transaction(markers.id.clone()));
            self.outbox.push_back(markers);
        }
    }

    fn checkpoint(&self) -> Entries {
        self.entries.clone()
    }

    fn committed(&mut self, _: &Entries) {}

    fn revert(&mut self, checkpoint: &Entries, _: Failure, now: Now, _: &mut Effects<Self>) {
        let rejected = mem::replace(&mut self.entries, checkpoint.clone());
        // Needs imbl 7.0.2: an earlier `diff` can miss a change after shared nodes (its changelog).
        for item in rejected.diff(checkpoint) {
            let (DiffItem::Add(id, _)
            | DiffItem::Remove(id, _)
            | DiffItem::Update { new: (id, _), .. }) = item;
            let [before, after] = [&rejected, checkpoint].map(|it| it.get(id).map(Arc::as_ref));
            self.accounts.replace(id, before, after);
            self.start_timer(id, RETRY_BACKOFF, now);
        }
    }

    fn unload(&mut self, out: &mut Effects<Self>) {
        for change in mem::take(&mut self.waiting).into_values().flatten() {
            out.fail(change.token, ResponseError::NotCoordinator);
        }
    }
}

impl Outbox for TransactionShard {
    type Effect = WriteMarkers;

    fn poll_effect(&mut self) -> Option<WriteMarkers> {
        self.outbox.pop_front()
    }
}
