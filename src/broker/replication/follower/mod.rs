//! A replica that follows a leader: a core without I/O.
//!
//! Time is an argument, in milliseconds from any origin. Inputs (`handle_*`) report events, and
//! [`Follower::poll_action`] returns what to do. The shell polls after every input, carries out the
//! actions in order, and polls again at [`Follower::next_deadline_ms`].
//!
//! It subscribes with its log end offset and the epoch there. While the leader finds that the logs
//! differ, it truncates its own and subscribes again. Once they agree, it appends what is pushed,
//! and acknowledges what it holds as the topic's flush policy requires.
//!
//! # Invariants
//! - Nothing is appended before the leader of the present epoch has found that the logs agree, and
//!   then only whole, intact batches that continue the log, in epochs that do not go back and are
//!   not the leader's future.
//! - Nothing is acknowledged that the flush policy has not been kept for, nor under a subscription
//!   in which it was not yet held.
//! - The high watermark is at most the log's end, and rises only to what a leader has committed. It
//!   can exceed that of a new leader, which has yet to learn what its predecessor committed.
//! - It decreases only if the log is truncated below it. That needs an unclean election or an
//!   operator (`conflict`), unless the log is copied again (`rebuild`).
//!
//! References: KIP-101, KIP-279, KIP-320.

mod batches;
mod conflict;
mod history;
mod invariants;
mod log_start;
mod rebuild;
#[cfg(test)]
mod tests;

use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;
use ottla_core::{
    base::{BrokerEpoch, LeaderEpoch, Offset, Planted},
    protocol::batch::Header,
};
use ottla_log::History;

pub(crate) use self::batches::PushError;
pub use self::log_start::LogStartCheckpoint;
use self::{conflict::Probe, invariants::Checked, log_start::LogStart};
use super::{
    Bug,
    subscription::{Answer, LogView, Progress, Refusal, Session, Subscribe},
};

/// The most bytes that queue while the log takes no appends, as during a truncation or a move to
/// another directory. Further pushes are dropped and requested again later.
const WAITING_MAX_BYTES: usize = 8 << 20;
/// The backoff doubles after this many `NotLeader` rejections in a row, up to `DOUBLINGS_MAX` times.
const REJECTIONS_PER_DOUBLING: u8 = 3;
const DOUBLINGS_MAX: u8 = 3;

/// The pause before a replica on a stalled disk subscribes again.
const STALLED_BACKOFF_MS: u64 = 500;
/// Queued appends are merged into one write up to this size.
const MERGED_MAX_BYTES: usize = 1 << 20;

/// How a follower is set.
#[derive(Debug, Clone, Copy)]
pub struct FollowerConfig {
    /// `flush.messages`: up to 1, it acknowledges what it has flushed, and else what it has
    /// appended.
    pub flush_messages: i64,
    /// The pause before it subscribes again after something went wrong.
    pub retry_backoff_ms: u64,
    /// How long a leader may take to answer.
    pub answer_timeout_ms: u64,
    /// A planted bug.
    pub bug: Planted<Bug>,
}

impl FollowerConfig {
    /// The defaults of a topic.
    #[must_use]
    pub const fn new(flush_messages: i64) -> Self {
        Self { flush_messages, retry_backoff_ms: 50, answer_timeout_ms: 10_000, bug: Planted::NONE }
    }
}

/// Where the log stands when it begins to follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Start {
    /// Up to where it is flushed.
    pub flushed: Offset,
    /// What it knows to be committed.
    pub high_watermark: Offset,
    /// The registration of this process.
    pub broker_epoch: BrokerEpoch,
    /// The leader to follow.
    pub leader_epoch: LeaderEpoch,
}

/// What the shell is to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Send this to the leader, and pass its response to [`Follower::handle_answer`].
    Subscribe(Subscribe),
    /// End this subscription.
    Unsubscribe(Session),
    /// Durably truncate the log here, with the epochs that start here or later; then call
    /// [`Follower::handle_cut`].
    Truncate(Offset),
    /// Drop all records, durably, so that the next one gets this offset; then
    /// [`Follower::handle_cut`], unless the next action is there already.
    StartAt(Offset),
    /// Append these batches as they are.
    Append(Vec<Bytes>),
    /// Raise the log start offset.
    RaiseLogStart(Offset),
    /// Flush the log; then [`Follower::handle_flushed`] with this number.
    Flush(u64),
    /// Tell the leader that everything before `end` is held as the flush policy asks.
    Acknowledge {
        /// The subscription.
        session: Session,
        /// The end.
        end: Offset,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Subscribes from this time on.
    Idle(u64),
    /// Waits for the response until this time.
    Subscribing(Session, u64),
    /// Waits for the truncation, and then subscribes.
    Cutting,
    /// The logs agree.
    Following(Session),
}

/// A replica of one partition that follows.
#[derive(Debug)]
pub struct Follower {
    config: FollowerConfig,
    broker_epoch: BrokerEpoch,
    leader_epoch: LeaderEpoch,
    state: State,
    /// The consecutive subscriptions that were rejected because the node is not the leader.
    not_leader_rejections: u8,
    log_start_offset: Offset,
    log_start: LogStart,
    log_end_offset: Offset,
    last_epoch: LeaderEpoch,
    flushed: Offset,
    high_watermark: Offset,
    leader: Progress,
    /// The last acknowledgement in the current subscription.
    acknowledged: Option<Offset>,
    /// The number of the flush in flight.
    flush: Option<u64>,
    flushes: u64,
    actions: VecDeque<Action>,
    /// Bytes in `actions`.
    waiting_bytes: usize,
    /// Whether it must not subscribe.
    is_paused: bool,
    is_rebuilding: bool,
    /// What the queued [`Action::StartAt`] installs.
    history: Option<Box<History>>,
    unclean_epoch: Option<LeaderEpoch>,
    /// While this is set, a subscription only inspects the leader's log.
    probe: Option<Box<Probe>>,
    conflict: Option<Range<Offset>>,
    /// Where the records start whose epoch is later than that of the first leader.
    ahead_from: Option<Offset>,
    /// `None` until the first check, and after a truncation, which may lower every offset.
    checked: Option<Checked>,
}

impl Follower {
    /// A replica that begins to follow.
    ///
    /// The caller has applied all metadata from before this process registered. So the log cannot
    /// have been written in an epoch after the leader's, and a log that claims one is damaged
    /// there.
    #[must_use]
    pub fn new(config: FollowerConfig, log: &dyn LogView, start: Start, now_ms: u64) -> Self {
        let mut follower = Self {
            config,
            broker_epoch: start.broker_epoch,
            leader_epoch: start.leader_epoch,
            state: State::Idle(now_ms),
            not_leader_rejections: 0,
            log_start_offset: log.log_start_offset(),
            log_start: LogStart::default(),
            log_end_offset: log.log_end_offset(),
            last_epoch: log.last_epoch(),
            flushed: start.flushed,
            high_watermark: start.high_watermark.min(log.log_end_offset()),
            leader: Progress::default(),
            acknowledged: None,
            flush: None,
            flushes: 0,
            actions: VecDeque::new(),
            waiting_bytes: 0,
            is_paused: false,
            is_rebuilding: false,
            history: None,
            unclean_epoch: None,
            probe: None,
            conflict: None,
            ahead_from: None,
            checked: None,
        };
        // The leader would reject every subscription with `LaterEpoch`, so `poll_action` first
        // tries to truncate those records.
        if follower.last_epoch > follower.leader_epoch {
            let sound = log.end_of_epoch(follower.leader_epoch);
            let end = sound.map_or_else(|| log.log_start_offset(), |(_, end)| end);
            follower.ahead_from = Some(end.min(follower.log_end_offset));
        }
        follower
    }

    /// The epoch of the leader that it follows.
    #[must_use]
    pub const fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// Whether its log is a prefix of the leader's, and batches come in.
    #[must_use]
    pub(crate) const fn is_following(&self) -> bool {
        matches!(self.state, State::Following(_))
    }

    /// Its subscription, answered or not.
    #[must_use]
    pub const fn session(&self) -> Option<Session> {
        match self.state {
            State::Subscribing(session, _) | State::Following(session) => Some(session),
            State::Idle(_) | State::Cutting => None,
        }
    }

    /// The end of its log.
    #[must_use]
    pub const fn log_end_offset(&self) -> Offset {
        self.log_end_offset
    }

    /// The end of what it has flushed.
    #[must_use]
    pub const fn flushed(&self) -> Offset {
        self.flushed
    }

    /// The end of what it knows to be committed.
    #[must_use]
    pub const fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// How far the log ends before the high watermark that the leader last sent.
    pub(crate) fn lag_records(&self) -> i64 {
        self.leader.high_watermark.0.saturating_sub(self.log_end_offset.0).max(0)
    }

    /// The end of what it knows to be decided of transactions.
    #[must_use]
    pub fn last_stable_offset(&self) -> Offset {
        self.leader.last_stable_offset.min(self.high_watermark)
    }

    /// When to poll again without an input.
    #[must_use]
    pub const fn next_deadline_ms(&self) -> Option<u64> {
        match self.state {
            State::Idle(_) if self.is_paused => None,
            State::Idle(at_ms) | State::Subscribing(_, at_ms) => Some(at_ms),
            State::Cutting | State::Following(_) => None,
        }
    }

    /// Another leader is to be followed, or the same one in another epoch.
    pub fn handle_leader(&mut self, leader_epoch: LeaderEpoch, now_ms: u64) {
        if leader_epoch > self.leader_epoch {
            self.leader_epoch = leader_epoch;
            self.not_leader_rejections = 0;
            self.leave(now_ms);
        }
    }

    /// Other settings are in force.
    pub(crate) fn set_flush_messages(&mut self, flush_messages: i64) {
        self.config.flush_messages = flush_messages;
        // A stricter policy may need a flush now, and a relaxed one may allow an acknowledgement.
        self.acknowledge();
    }

    /// A paused follower ends its subscription and starts no other.
    pub(crate) fn set_paused(&mut self, is_paused: bool, now_ms: u64) {
        if std::mem::replace(&mut self.is_paused, is_paused) != is_paused {
            self.leave(now_ms);
        }
    }

    /// Handles the leader's response to a subscription.
    pub fn handle_answer(
        &mut self,
        session: Session,
        answer: Answer,
        log: &dyn LogView,
        now_ms: u64,
    ) {
        // A late response is about a subscription that has timed out or had another leader.
        if !matches!(self.state, State::Subscribing(asked, _) if asked == session) {
            return;
        }
        match answer {
            // A probe does not describe this log, so its acceptance allows no append. The state
            // stays `Subscribing`, which sends the first push to `handle_probed`.
            Answer::Agreed if self.probe.is_some() => {}
            Answer::Truncate { .. } | Answer::StartAt(_) if self.probe.is_some() => {
                self.wait(None, now_ms);
            }
            Answer::Agreed => {
                self.conflict = None;
                self.state = State::Following(session);
                self.not_leader_rejections = 0;
                // The leader forgets both offsets with each subscription, so they are sent again.
                self.acknowledged = None;
                self.log_start = LogStart::default();
                self.acknowledge();
            }
            Answer::Truncate { epoch, end } => {
                // If this log lacks `epoch`, the logs can match only up to the end of its previous
                // epoch (KIP-279).
                let own_end = log.end_of_epoch(epoch).map_or(end, |(_, own_end)| own_end);
                let to = end.min(own_end).min(self.log_end_offset);
                self.truncate(Action::Truncate, to, Some(end), now_ms);
            }
            Answer::StartAt(offset) => self.truncate(Action::StartAt, offset, Some(offset), now_ms),
            Answer::Refused(refusal) => self.wait(Some(refusal), now_ms),
        }
    }

    /// The truncation is complete.
    pub fn handle_cut(&mut self, log: &dyn LogView, now_ms: u64) {
        // `take` also restarts the log, while it follows. It has set the offsets itself, and they
        // include the appends that are still queued.
        if self.state != State::Cutting {
            return;
        }
        // The offsets come from the log, which may end below the requested offset.
        self.is_rebuilding = false;
        self.log_start_offset = log.log_start_offset();
        self.log_end_offset = log.log_end_offset();
        self.last_epoch = log.last_epoch();
        self.flushed = self.flushed.min(self.log_end_offset);
        self.high_watermark = self.high_watermark.min(self.log_end_offset);
        self.state = State::Idle(now_ms);
        self.checked = None;
    }

    /// The leader pushed `records`, which continue the log at `from`, and its progress.
    ///
    /// # Errors
    /// If they do not, or are corrupt. None of them is appended, and the replica subscribes again.
    pub fn handle_push(
        &mut self,
        session: Session,
        from: Offset,
        progress: Progress,
        records: Bytes,
        now_ms: u64,
    ) -> Result<(), PushError> {
        if self.state != State::Following(session) {
            if self.session() == Some(session) {
                self.handle_probed(progress, &records, now_ms);
            }
            return Ok(());
        }
        // After a dropped push, no later one would continue the log, so the subscription ends.
        if self.waiting_bytes > WAITING_MAX_BYTES {
            self.leave(now_ms + self.config.retry_backoff_ms);
            return Ok(());
        }
        self.empty_for_overlap(from, progress, &records);
        let taken = batches::check(self, from, records);
        let batches = taken.inspect_err(|_| {
            self.leave(now_ms + self.config.retry_backoff_ms);
        })?;
        self.take(batches);
        // The leader's high watermark may be beyond this log's end. It may also be below this
        // replica's, if the leader is new.
        self.leader = progress;
        self.high_watermark =
            self.high_watermark.max(progress.high_watermark.min(self.log_end_offset));
        // The log start offset must not pass the high watermark. Later pushes raise it further.
        let log_start_offset = progress.log_start_offset.min(self.high_watermark);
        if log_start_offset > self.log_start_offset {
            self.log_start_offset = log_start_offset;
            self.actions.push_back(Action::RaiseLogStart(log_start_offset));
        }
        self.acknowledge();
        Ok(())
    }

    /// A push was dropped because the disk is stalled. The replica subscribes again later.
    pub(crate) fn handle_dropped_push(&mut self, session: Session, now_ms: u64) {
        if self.state == State::Following(session) {
            self.leave(now_ms + STALLED_BACKOFF_MS);
        }
    }

    /// The flush with this number has made the log durable up to `end`. It is ignored if it started
    /// before a truncation, because those offsets may have other records now.
    pub fn handle_flushed(&mut self, number: u64, end: Offset) {
        if self.flush == Some(number) {
            self.flush = None;
            self.flushed = self.flushed.max(end.min(self.log_end_offset));
            self.acknowledge();
        }
    }

    /// The subscription has ended at the other side, or its stream was lost.
    pub fn handle_closed(&mut self, session: Session, why: Option<Refusal>, now_ms: u64) {
        if self.session() == Some(session) {
            self.wait(why, now_ms);
        }
    }

    /// What to do next. `next_session` names a subscription if one is made.
    pub fn poll_action(
        &mut self,
        now_ms: u64,
        next_session: impl FnOnce() -> Session,
    ) -> Option<Action> {
        self.check_invariants();
        // Queued actions go first, so that a new subscription describes a log that has all queued
        // appends.
        if let Some(action) = self.next_action() {
            return Some(action);
        }
        match self.state {
            State::Subscribing(_, until_ms) if until_ms <= now_ms => self.leave(now_ms),
            _ => {}
        }
        if let State::Idle(at_ms) = self.state
            && at_ms <= now_ms
            && self.actions.is_empty()
            && !self.is_paused
        {
            if let Some(to) = self.ahead_from {
                self.truncate(Action::Truncate, to, None, now_ms);
                return self.next_action();
            }
            // Without an epoch, the leader skips the comparison and pushes from the probe's offset.
            let (log_end_offset, last_epoch) = match &self.probe {
                Some(probe) => (probe.from, LeaderEpoch::NONE),
                None => (self.log_end_offset, self.last_epoch),
            };
            let session = next_session();
            let until_ms = now_ms + self.config.answer_timeout_ms;
            self.state = State::Subscribing(session, until_ms);
            return Some(Action::Subscribe(Subscribe {
                session,
                broker_epoch: self.broker_epoch,
                leader_epoch: self.leader_epoch,
                log_end_offset,
                last_epoch,
            }));
        }
        self.next_action()
    }

    fn next_action(&mut self) -> Option<Action> {
        let action = self.actions.pop_front()?;
        if let Action::Append(batches) = &action {
            self.waiting_bytes -= size_bytes(batches);
        }
        Some(action)
    }

    /// A mirror's leader can start its empty log with a batch that holds the log start offset. Only
    /// an empty log accepts that batch, so a replica that missed the deletion applies it first.
    fn empty_for_overlap(&mut self, from: Offset, progress: Progress, records: &[u8]) {
        if from == progress.log_start_offset
            && from == self.log_end_offset
            && self.log_start_offset < from
            && Header::parse(records).is_ok_and(|first| first.base_offset < from)
        {
            (self.log_start_offset, self.high_watermark) = (from, from);
            self.actions.push_back(Action::RaiseLogStart(from));
        }
    }

    fn take(&mut self, batches: batches::Checked) {
        if batches.parts.is_empty() {
            return;
        }
        if batches.starts_at < self.log_end_offset {
            // The leader's log start offset is inside this batch. Batches are copied whole, so the
            // empty log restarts at the batch's base offset.
            self.actions.push_back(Action::StartAt(batches.starts_at));
            self.flush = None;
            self.log_start_offset = batches.starts_at;
            self.log_start.handle_restart();
            self.flushed = batches.starts_at;
            self.high_watermark = batches.starts_at;
        }
        // The core's end includes queued appends, so the next push can be checked before they are
        // written.
        self.log_end_offset = batches.end;
        self.last_epoch = batches.last_epoch;
        self.waiting_bytes += size_bytes(&batches.parts);
        match self.actions.back_mut() {
            Some(Action::Append(queued)) if self.waiting_bytes <= MERGED_MAX_BYTES => {
                queued.extend(batches.parts);
            }
            _ => self.actions.push_back(Action::Append(batches.parts)),
        }
    }

    /// Acknowledges what the flush policy allows, and starts a flush if one is due.
    fn acknowledge(&mut self) {
        let unflushed = self.log_end_offset.since(self.flushed);
        // One flush at a time. `handle_flushed` returns here, so the appends that arrive meanwhile
        // share the next one.
        if unflushed >= self.config.flush_messages.max(1) && self.flush.is_none() {
            self.flushes += 1;
            self.flush = Some(self.flushes);
            self.actions.push_back(Action::Flush(self.flushes));
        }
        let flushes_first =
            self.config.flush_messages <= 1 && !self.config.bug.is(Bug::AcknowledgeBeforeFlush);
        // The end may include queued appends. That is safe, because the acknowledgement queues
        // behind them.
        let end = if flushes_first { self.flushed } else { self.log_end_offset };
        if let State::Following(session) = self.state
            && self.acknowledged < Some(end)
        {
            self.acknowledged = Some(end);
            self.actions.push_back(Action::Acknowledge { session, end });
        }
        self.check_invariants();
    }

    fn cut(&mut self, action: Action) {
        self.state = State::Cutting;
        self.conflict = None;
        self.ahead_from = None;
        // The flush in flight may cover offsets that will get other records.
        self.flush = None;
        self.actions.push_back(action);
    }

    /// Schedules the next subscription: immediately after a redirect, otherwise after a backoff.
    fn wait(&mut self, why: Option<Refusal>, now_ms: u64) {
        self.probe = None;
        let is_redirected = why.is_some_and(|why| why.redirect().is_some());
        let mut pause_ms = if is_redirected { 0 } else { self.config.retry_backoff_ms };
        if why == Some(Refusal::NotLeader) {
            // A leader that is creating thousands of logs rejects all their followers for seconds.
            self.not_leader_rejections = self.not_leader_rejections.saturating_add(1);
            pause_ms <<= (self.not_leader_rejections / REJECTIONS_PER_DOUBLING).min(DOUBLINGS_MAX);
        }
        self.state = State::Idle(now_ms + pause_ms);
    }

    /// Ends the subscription, and schedules the next one for `at_ms`.
    fn leave(&mut self, at_ms: u64) {
        self.probe = None;
        match self.state {
            State::Subscribing(session, _) | State::Following(session) => {
                self.actions.push_back(Action::Unsubscribe(session));
                self.state = State::Idle(at_ms);
            }
            State::Idle(_) => self.state = State::Idle(at_ms),
            // The log's end is unknown until `handle_cut`, which schedules the subscription.
            State::Cutting => {}
        }
    }
}

fn size_bytes(batches: &[Bytes]) -> usize {
    batches.iter().map(Bytes::len).sum()
}
