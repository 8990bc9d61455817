//! What the leader of a partition knows of its replicas: a core without I/O.
//!
//! Time is an argument, in milliseconds from any origin. Inputs (`handle_*`) report events, and
//! outputs (`next_push`, `poll_alter_partition`) return what to do. The shell appends, flushes and
//! reads the log. It polls both outputs after every input, and again at
//! [`Leader::next_deadline_ms`].
//!
//! # State
//! Per follower: its subscription, the offset of its next push, its acknowledged offset, and when
//! it was last caught up. For the partition: its registration, the ISR change in flight, and the
//! high watermark. None of it is stored: a leader starts from scratch in every epoch.
//!
//! # Invariants
//! - The high watermark never goes back while the leader leads.
//! - It never rises beyond what any replica of the maximal ISR has acknowledged in this epoch. That
//!   is the ISR, plus every replica that a pending change may still add.
//! - It does not advance while the ISR is smaller than `min.insync.replicas` (KIP-966). So a write
//!   below it can be acknowledged immediately. Before an append, the shell checks
//!   [`Leader::has_min_isr`].
//! - A follower counts only for what it acknowledged in its latest subscription, which it got
//!   because its log was a prefix of this one (KIP-101, KIP-279, KIP-320).
//! - At most one ISR change is in flight. It is based on the newest partition epoch (KIP-497), and
//!   names each joining replica by the broker epoch that acknowledged (KIP-903).
//!
//! References: KIP-101, KIP-107, KIP-207, KIP-279, KIP-320, KIP-497, KIP-841, KIP-903, KIP-966.

mod invariants;
mod isr;
mod low_watermark;
mod pace;
mod registration;
mod slow_replicas;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::base::{BrokerEpoch, LeaderEpoch, NodeId, Offset, Planted};
use ottla_metadata::ResignationCause;

pub use self::registration::{AlterError, AlterPartition, Registration};
use self::{
    invariants::Checked,
    isr::Pending,
    pace::{Pace, Probe},
};
pub(crate) use self::{isr::IsrChange, slow_replicas::SlowPolicy};
use super::{
    Bug,
    subscription::{Answer, LogView, Progress, Refusal, Session, Subscribe},
};

/// A follower that is behind by more than this has to catch up first: writes do not wait for it.
const TAIL_MS: u64 = 500;

/// How a leader is set.
#[derive(Debug, Clone, Copy)]
pub struct LeaderConfig {
    /// This node.
    pub node: NodeId,
    /// `replica.lag.time.max.ms`: a follower that has not caught up for this long leaves the ISR.
    pub replica_lag_time_max_ms: u64,
    /// The backoff before a failed AlterPartition request is retried.
    pub retry_backoff_ms: u64,
    /// A planted bug.
    pub bug: Planted<Bug>,
}

impl LeaderConfig {
    /// The defaults of a node.
    #[must_use]
    pub const fn new(node: NodeId) -> Self {
        Self { node, replica_lag_time_max_ms: 30_000, retry_backoff_ms: 50, bug: Planted::NONE }
    }
}

/// The state of a new leader's log, after its epoch was assigned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Start {
    /// Its end: the epoch starts here.
    pub log_end_offset: Offset,
    /// The end of what it holds as the topic's flush policy asks.
    pub acknowledged: Offset,
    /// What it knows to be committed; at least where the log begins.
    pub high_watermark: Offset,
}

/// A follower, as its leader sees it.
#[derive(Debug)]
struct Follower {
    session: Option<Session>,
    /// The newest subscription whose log was compared, whether or not it was accepted.
    newest: Option<Session>,
    broker_epoch: Option<BrokerEpoch>,
    /// Where the next push begins.
    next: Offset,
    told: Option<Progress>,
    /// The end up to which it holds the log as the topic's flush policy asks.
    acknowledged: Option<Offset>,
    /// The log start offset that it reported in its last subscription.
    log_start_offset: Offset,
    /// The last time at which it had everything.
    caught_up_ms: Option<u64>,
    /// Whether it was behind by less than [`TAIL_MS`] at some time of its present subscription.
    is_at_tail: bool,
    /// When this leader started to track it.
    met_ms: u64,
    /// A time, and the leader's log end offset then. A follower that acknowledges that offset was
    /// caught up at that time. The mark stays until it is reached, because under constant load an
    /// acknowledgement never reaches the current end.
    mark: (u64, Offset),
    pace: Pace,
}

/// What the leader tells of one follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowerStatus {
    /// Who it is.
    pub node: NodeId,
    /// Whether it has a subscription.
    pub subscribed: bool,
    /// The end of what it was sent.
    pub log_end_offset: Offset,
    /// The end of what it acknowledged.
    pub acknowledged: Option<Offset>,
    /// The last time at which it had everything, or when this leader met it.
    pub caught_up_ms: u64,
}

/// What to send to a follower next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Push {
    /// Batches from `from` on, as many as there is room for, or none where there are none; with the
    /// progress.
    Batches {
        /// The subscription.
        session: Session,
        /// The follower's end.
        from: Offset,
        /// Goes along.
        progress: Progress,
    },
    /// The subscription ends.
    Close {
        /// The subscription.
        session: Session,
        /// Why.
        refusal: Refusal,
    },
}

/// The leader of one partition in one leader epoch.
#[derive(Debug)]
pub struct Leader {
    config: LeaderConfig,
    registration: Registration,
    now_ms: u64,
    /// Where the log ended when this leader took over.
    epoch_start: Offset,
    log_end_offset: Offset,
    /// As [`Follower::acknowledged`], of this node.
    acknowledged: Offset,
    high_watermark: Offset,
    /// The log start offset that a follower must have stored to join the ISR.
    required_log_start: Offset,
    followers: BTreeMap<NodeId, Follower>,
    pending: Option<Pending>,
    /// How many AlterPartition requests were sent.
    asked: u64,
    /// No new ISR change is requested before this time.
    ask_ms: u64,
    policy: SlowPolicy,
    /// The replicas that a reassignment is adding.
    adding: Vec<NodeId>,
    /// The time of the last [`Self::advance`]. A poll can be later.
    advanced_ms: u64,
    /// This replica's own record.
    pace: Pace,
    /// The probe of the log's end, unless that was committed before this epoch.
    latest: Option<Probe>,
    /// The cause and the successors of a resignation that it has yet to request.
    resignation: Option<(ResignationCause, BTreeSet<NodeId>)>,
    checked: Option<Checked>,
}

impl Leader {
    /// A leader that takes over.
    #[must_use]
    pub fn new(
        config: LeaderConfig,
        registration: Registration,
        start: Start,
        now_ms: u64,
    ) -> Self {
        let mut leader = Self {
            config,
            registration,
            now_ms,
            epoch_start: start.log_end_offset,
            log_end_offset: start.log_end_offset,
            acknowledged: start.acknowledged,
            high_watermark: start.high_watermark,
            required_log_start: Offset::ZERO,
            followers: BTreeMap::new(),
            pending: None,
            asked: 0,
            ask_ms: now_ms,
            policy: SlowPolicy::DEFAULT,
            adding: Vec::new(),
            advanced_ms: now_ms,
            pace: Pace::default(),
            latest: (start.high_watermark < start.log_end_offset)
                .then(|| Probe::new(start.log_end_offset, now_ms)),
            resignation: None,
            checked: None,
        };
        leader.meet_followers();
        let Registration { isr, active, .. } = &leader.registration;
        for (node, follower) in &mut leader.followers {
            if active.contains_key(node) && !isr.contains(node) {
                follower.pace = Pace::removed_earlier();
            }
            follower.pace.handle_joined(now_ms);
        }
        // Records the starting values, so that the first commit below is checked too.
        leader.check_invariants();
        leader.advance();
        leader
    }

    /// The epoch in which it leads.
    #[must_use]
    pub const fn leader_epoch(&self) -> LeaderEpoch {
        self.registration.leader_epoch
    }

    /// Where the log ends.
    #[must_use]
    pub const fn log_end_offset(&self) -> Offset {
        self.log_end_offset
    }

    /// The registration that it acts on.
    #[must_use]
    pub const fn registration(&self) -> &Registration {
        &self.registration
    }

    /// The end of what is committed: the first offset that consumers may not see.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        if self.config.bug.is(Bug::ServePastHighWatermark) {
            return self.log_end_offset;
        }
        self.high_watermark
    }

    /// The high watermark for ListOffsets, once it is known to cover everything that earlier
    /// leaders have exposed (KIP-207).
    #[must_use]
    pub fn settled_high_watermark(&self) -> Option<Offset> {
        // Followers learn the high watermark late, so a new leader can start with a lower one than
        // its predecessor reported. The records that it took over bound that difference.
        (self.high_watermark >= self.epoch_start).then(|| self.high_watermark())
    }

    /// Whether an `acks=all` write may be taken, and so may be acknowledged once it is committed.
    #[must_use]
    pub fn has_min_isr(&self) -> bool {
        self.registration.has_min_isr()
    }

    /// Whether a replica in sync is not served at present: nothing more is committed until it is back,
    /// or the controller has taken it out of the ISR.
    #[must_use]
    pub(crate) fn misses_replica(&self) -> bool {
        let is_served = |node| self.followers.get(node).is_some_and(|one| one.session.is_some());
        let mut others = self.registration.isr.iter().filter(|node| **node != self.config.node);
        others.any(|node| !is_served(node))
    }

    /// Whether a follower is in sync, or at the tail and about to be.
    #[must_use]
    pub fn waits_for(&self, node: NodeId) -> bool {
        let joins = |follower| self.is_about_to_join(node, follower);
        self.is_in_maximal_isr(node) || self.followers.get(&node).is_some_and(joins)
    }

    /// How far the followers are.
    pub fn followers(&self) -> impl Iterator<Item = FollowerStatus> + '_ {
        self.followers.iter().map(|(node, follower)| FollowerStatus {
            node: *node,
            subscribed: follower.session.is_some(),
            log_end_offset: follower.next,
            acknowledged: follower.acknowledged,
            caught_up_ms: follower.caught_up_ms.unwrap_or(follower.met_ms),
        })
    }

    /// When to poll again without an input: for a follower that starts to lag, a request to retry,
    /// or a verdict on a slow replica.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let lag_ms = self.config.replica_lag_time_max_ms;
        let lags = self.followers.iter().filter(|(_, f)| !f.has_all(self.log_end_offset));
        // One millisecond more, because `Self::lags` compares strictly.
        let lags = lags.filter_map(|(_, f)| Some(f.caught_up_ms?.saturating_add(lag_ms) + 1));
        // A deadline in the past was handled already, or waits for an input. Returning it would
        // make the timer spin.
        let polled = lags.chain(self.next_question_ms()).filter(|at_ms| *at_ms > self.now_ms);
        polled.chain(self.verdict_deadlines_ms().filter(|at_ms| *at_ms > self.advanced_ms)).min()
    }

    /// Takes a registration of the same leader epoch. Returns whether the high watermark rose.
    pub fn handle_registration(&mut self, registration: Registration, now_ms: u64) -> bool {
        self.now_ms = now_ms;
        assert_eq!(registration.leader_epoch, self.registration.leader_epoch, "another epoch");
        for (node, follower) in &mut self.followers {
            if registration.active.contains_key(node)
                && !self.registration.active.contains_key(node)
            {
                follower.pace.handle_unfenced(now_ms);
            }
        }
        if registration.partition_epoch > self.registration.partition_epoch {
            for (node, follower) in &mut self.followers {
                match (self.registration.isr.contains(node), registration.isr.contains(node)) {
                    (false, true) => follower.pace.handle_joined(now_ms),
                    (true, false) => {
                        follower.pace.handle_left(registration.active.contains_key(node), now_ms);
                    }
                    _ => {}
                }
            }
            self.registration = registration;
            // The controller rejects every request that is based on an older partition epoch. So no
            // copy of the pending one can still take effect, and the maximal ISR can shrink.
            self.pending = None;
            self.ask_ms = now_ms;
            self.meet_followers();
        } else {
            // Broker registrations and topic settings change without a new partition epoch.
            self.registration.min_insync_replicas = registration.min_insync_replicas;
            self.registration.active = registration.active;
        }
        self.advance()
    }

    /// The log ends at `end` now.
    pub fn handle_appended(&mut self, end: Offset, now_ms: u64) {
        self.now_ms = now_ms;
        // Before the end moves: a follower that has the whole log was caught up until now.
        // Otherwise the first append after a long idle time would make it lag.
        for follower in self.followers.values_mut() {
            follower.touch(self.log_end_offset, now_ms);
        }
        if end > self.log_end_offset {
            self.log_end_offset = end;
            self.latest = Some(Probe::new(end, now_ms));
        }
        self.check_invariants();
    }

    /// This node holds everything before `end` as the topic's flush policy asks. Returns whether
    /// the high watermark rose.
    pub fn handle_own_acknowledged(&mut self, end: Offset, now_ms: u64) -> bool {
        self.now_ms = now_ms;
        self.acknowledged = self.acknowledged.max(end);
        self.advance()
    }

    /// Handles a subscription. If it is accepted, [`Leader::next_push`] has a push for it.
    pub fn handle_subscribe(
        &mut self,
        node: NodeId,
        subscribe: &Subscribe,
        log: &dyn LogView,
        now_ms: u64,
    ) -> Answer {
        self.now_ms = now_ms;
        if let Err(refusal) = self.admit(node, subscribe) {
            return Answer::Refused(refusal);
        }
        let answer = self.compare(subscribe, log);
        let Some(follower) = self.followers.get_mut(&node) else {
            return Answer::Refused(Refusal::NotReplica);
        };
        // The follower may have restarted or truncated since its last acknowledgement. So that no
        // longer counts, even if this subscription is not accepted.
        follower.touch(self.log_end_offset, now_ms);
        follower.newest = Some(subscribe.session);
        follower.session = None;
        follower.acknowledged = None;
        follower.log_start_offset = Offset::ZERO;
        follower.is_at_tail = false;
        if answer == Answer::Agreed {
            follower.session = Some(subscribe.session);
            let former_epoch = follower.broker_epoch.replace(subscribe.broker_epoch);
            if former_epoch.is_some_and(|epoch| epoch != subscribe.broker_epoch) {
                // A restart may have fixed it.
                follower.pace = Pace::default();
            }
            let is_outside = !self.registration.isr.contains(&node);
            let restart = is_outside.then(|| Probe::new(self.log_end_offset, now_ms));
            follower.pace.handle_subscribed(restart, now_ms);
            follower.next = subscribe.log_end_offset;
            // Forces a first push with the progress, even if the follower lacks no record.
            follower.told = None;
            follower.mark = (now_ms, self.log_end_offset);
            self.restart_probes();
        }
        // If the follower was about to join the ISR, commits no longer wait for it.
        self.advance();
        answer
    }

    /// A follower acknowledges that it holds the log up to `end` as the topic's flush policy
    /// requires. Returns whether the high watermark rose.
    pub fn handle_acknowledged(
        &mut self,
        node: NodeId,
        session: Session,
        end: Offset,
        now_ms: u64,
    ) -> bool {
        self.now_ms = now_ms;
        let log_end_offset = self.log_end_offset;
        // An acknowledgement from an earlier subscription may be for records that were truncated
        // since.
        let follower = self.followers.get_mut(&node).filter(|f| f.session == Some(session));
        // A follower cannot hold records that it was not sent. The offset comes from a peer, so it
        // is ignored and not asserted.
        let Some(follower) = follower.filter(|follower| end <= follower.next) else {
            return false;
        };
        follower.acknowledged = follower.acknowledged.max(Some(end));
        follower.pace.handle_acknowledged(now_ms);
        let (marked_ms, marked_end) = follower.mark;
        if end >= marked_end {
            // It has what the log held at the time of the mark, which proves nothing about the
            // present.
            follower.caught_up_ms = follower.caught_up_ms.max(Some(marked_ms));
            follower.is_at_tail |= now_ms.saturating_sub(marked_ms) <= TAIL_MS;
            follower.mark = (now_ms, log_end_offset);
        }
        follower.touch(log_end_offset, now_ms);
        self.advance()
    }

    /// A subscription is over: it was given up, or its connection was lost. Returns whether the high
    /// watermark rose.
    pub fn handle_unsubscribed(&mut self, node: NodeId, session: Session, now_ms: u64) -> bool {
        self.now_ms = now_ms;
        if let Some(follower) = self.followers.get_mut(&node)
            && follower.session == Some(session)
        {
            follower.touch(self.log_end_offset, now_ms);
            // Its acknowledged offset stays: it held those records, so they can still commit.
            follower.session = None;
        }
        self.advance()
    }

    /// Time has passed. Returns whether the high watermark rose.
    pub fn handle_time(&mut self, now_ms: u64) -> bool {
        self.now_ms = now_ms;
        self.advance()
    }

    /// The next push for a follower. `None` if it was sent every record and the current progress.
    #[must_use]
    pub fn next_push(&self, node: NodeId, log: &dyn LogView) -> Option<Push> {
        let follower = self.followers.get(&node)?;
        let session = follower.session?;
        let log_start_offset = log.log_start_offset();
        // Its next records were deleted or evicted meanwhile. When it subscribes again, `compare`
        // tells it where to restart.
        if follower.next < log.local_start_offset() {
            return Some(Push::Close { session, refusal: Refusal::OffsetOutOfRange });
        }
        // The field and not the getter, so that the planted `ServePastHighWatermark` does not reach
        // followers.
        let high_watermark = self.high_watermark;
        let last_stable_offset = log.last_stable_offset(high_watermark);
        let progress = Progress { high_watermark, last_stable_offset, log_start_offset };
        let is_news = follower.next < self.log_end_offset || follower.told != Some(progress);
        is_news.then_some(Push::Batches { session, from: follower.next, progress })
    }

    /// The result of [`Leader::next_push`] is in flight: the batches up to `next`, and the
    /// progress.
    pub fn handle_pushed(
        &mut self,
        node: NodeId,
        session: Session,
        next: Offset,
        progress: Progress,
    ) {
        if let Some(follower) = self.followers.get_mut(&node)
            && follower.session == Some(session)
        {
            follower.next = follower.next.max(next);
            follower.told = Some(progress);
        }
        self.check_invariants();
    }

    fn admit(&self, node: NodeId, subscribe: &Subscribe) -> Result<(), Refusal> {
        let epoch = self.registration.leader_epoch;
        if subscribe.leader_epoch < epoch {
            return Err(Refusal::FencedLeaderEpoch);
        }
        if subscribe.leader_epoch > epoch {
            return Err(Refusal::UnknownLeaderEpoch);
        }
        let follower = self.followers.get(&node).ok_or(Refusal::NotReplica)?;
        // Subscriptions can use different streams, so an older one may arrive after its successor.
        if follower.newest > Some(subscribe.session) {
            return Err(Refusal::Superseded);
        }
        Ok(())
    }

    /// Whether the follower's log is a prefix of this one, and else how to make it one.
    fn compare(&self, subscribe: &Subscribe, log: &dyn LogView) -> Answer {
        let Subscribe { log_end_offset: end, last_epoch, .. } = *subscribe;
        let local_start = log.local_start_offset();
        if end < local_start {
            return Answer::StartAt(local_start);
        }
        if self.config.bug.is(Bug::SkipTruncation) {
            return Answer::Agreed;
        }
        if last_epoch == LeaderEpoch::NONE || self.config.bug.is(Bug::IgnoreLeaderEpoch) {
            // It holds no record that could differ, but may begin beyond the end of this log.
            return if end <= self.log_end_offset {
                Answer::Agreed
            } else {
                Answer::Truncate { epoch: last_epoch, end: self.log_end_offset }
            };
        }
        if last_epoch < log.first_epoch() {
            // For an epoch this early, only the log start offset is known, and that may be inside a
            // batch.
            return Answer::StartAt(log.log_start_offset());
        }
        match log.end_of_epoch(last_epoch) {
            None => Answer::Refused(Refusal::LaterEpoch),
            // This log lacks the follower's last epoch, or ends that epoch earlier. The follower
            // may lack `epoch` in turn, so agreement can take several rounds (KIP-279).
            Some((epoch, epoch_end)) if epoch < last_epoch || epoch_end < end => {
                Answer::Truncate { epoch, end: epoch_end }
            }
            Some(_) => Answer::Agreed,
        }
    }

    /// Drops the followers that are no longer replicas, and adds the new ones.
    fn meet_followers(&mut self) {
        let Registration { replicas, isr, .. } = &self.registration;
        self.followers.retain(|node, _| replicas.contains(node));
        for node in replicas.iter().filter(|node| **node != self.config.node) {
            let in_sync_ms = isr.contains(node).then_some(self.now_ms);
            let follower = self.followers.entry(*node).or_insert_with(|| Follower {
                session: None,
                newest: None,
                broker_epoch: None,
                next: Offset::ZERO,
                told: None,
                acknowledged: None,
                log_start_offset: Offset::ZERO,
                caught_up_ms: None,
                is_at_tail: false,
                met_ms: self.now_ms,
                mark: (self.now_ms, self.log_end_offset),
                pace: Pace::default(),
            });
            // An ISR member gets a whole `replica.lag.time.max.ms` to subscribe before it lags.
            follower.caught_up_ms = follower.caught_up_ms.or(in_sync_ms);
        }
    }

    /// Ends the handling of an input. Returns whether the high watermark rose.
    fn advance(&mut self) -> bool {
        self.advanced_ms = self.now_ms;
        // First, because the verdicts decide whether commits wait for a follower outside the ISR.
        self.judge();
        let rose = self.raise_high_watermark();
        self.check_invariants();
        rose
    }

    /// Raises the high watermark as far as it may; returns whether it rose.
    fn raise_high_watermark(&mut self) -> bool {
        // Replicas that leave an ISR below the minimum stay eligible for election (KIP-966). That
        // is safe only if nothing commits without them.
        if !self.has_min_isr() && !self.config.bug.is(Bug::CommitBelowMinIsr) {
            return false;
        }
        let mut committed = self.acknowledged;
        for (node, follower) in &self.followers {
            if self.is_in_maximal_isr(*node) {
                // Nothing is known about its log until it acknowledges in its newest subscription.
                let Some(acknowledged) = follower.acknowledged else { return false };
                committed = committed.min(acknowledged);
            } else if self.is_about_to_join(*node, follower) && self.may_return(*node, follower) {
                // Not needed for safety. It must reach the high watermark to join, and under
                // constant load it could not unless that waits for it.
                committed = committed.min(follower.acknowledged.unwrap_or(committed));
            }
        }
        // `committed` can be lower, as when a follower that is about to join is still behind.
        let rose = committed > self.high_watermark;
        if rose {
            self.high_watermark = committed;
        }
        rose
    }
}

impl Follower {
    fn has_all(&self, log_end_offset: Offset) -> bool {
        self.acknowledged.is_some_and(|end| end >= log_end_offset)
    }

    /// Notes that it has everything up to now, if it has.
    fn touch(&mut self, log_end_offset: Offset, now_ms: u64) {
        if self.has_all(log_end_offset) {
            self.caught_up_ms = self.caught_up_ms.max(Some(now_ms));
        }
    }
}
