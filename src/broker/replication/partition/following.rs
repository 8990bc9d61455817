//! Following: carries out what the core asks for.

use std::sync::Arc;

use bytes::Bytes;
use ottla_core::base::{BrokerEpoch, LeaderEpoch, NodeId, Offset, Planted};
use ottla_log::{Append, AppendError, Arrivals, History, Log, LogError, Origin};
use ottla_transport::StreamClass;
use parking_lot::MutexGuard;
use tracing::{error, info, warn};

use super::{
    Assignment, FlushRequest, Inner, Partition, ReplicaStorage, Shared, deletion::Waiter, rebuild,
    role::Role, standing::Conflict,
};
use crate::{
    Bug,
    follower::{self, Action, Follower, FollowerConfig},
    io::BacklogShare,
    space,
    streams::Upstream,
    subscription::{Answer, Refusal, Session},
    wire::Pushed,
};

/// The pause before subscribing again after the log has rejected the leader's records.
const FOLLOW_ANEW_MS: u64 = 5_000;
/// The same after the disk had no space for its records.
const FOLLOW_WITH_SPACE_MS: u64 = 2_000;

/// Records from one datagram are a slice of a much larger receive buffer. They are copied, so that the
/// backlog's bound on queued bytes also bounds memory.
const COPIED_MAX_BYTES: usize = 9_000;

/// What a replica holds while it follows.
#[derive(Debug)]
pub(super) struct Following {
    pub(super) core: Follower,
    pub(super) leader: NodeId,
    pub(super) broker_epoch: BrokerEpoch,
    /// The class of stream to subscribe on.
    pub(super) class: StreamClass,
    /// The stream of the subscription.
    pub(super) upstream: Option<Arc<Upstream>>,
    pub(super) conflict: Conflict,
}

impl Following {
    /// Ends the subscription.
    pub(super) fn end(&self) {
        if let (Some(upstream), Some(session)) = (&self.upstream, self.core.session()) {
            upstream.unsubscribe(session);
        }
    }

    fn redirect(&mut self, why: Option<Refusal>) {
        self.class = why.and_then(Refusal::redirect).unwrap_or(self.class);
    }
}

/// Batches from the leader, and its epoch.
#[derive(Debug)]
pub(super) struct Replicated(Vec<Bytes>, LeaderEpoch);

/// A change of the log, which is made outside of the lock.
enum Change {
    Append(Replicated),
    Truncate(Offset),
    /// A truncation that keeps the removed records in files.
    Discard(Offset),
    StartAt(Offset),
    Install(Box<History>),
    Rebuild,
}

impl Partition {
    /// Handles the leader's response to a subscription.
    pub(crate) fn answered(self: &Arc<Self>, session: Session, answer: Answer) {
        let now_ms = self.shared.now_ms();
        let mut inner = self.state.lock();
        if let Role::Following(following) = &mut inner.role {
            if let Answer::Refused(refusal) = answer
                && following.core.session() == Some(session)
            {
                following.redirect(Some(refusal));
            }
            if answer == Answer::Agreed && following.core.session() == Some(session) {
                // This leader may have other records at those offsets. Its own times follow.
                self.log().arrivals().expect(Arrivals::default());
            }
            following.core.handle_answer(session, answer, &*self.log(), now_ms);
        }
        self.follow_on(inner);
    }

    /// The leader has responded to a subscription with the state at its local start offset.
    pub(crate) fn handle_history(self: &Arc<Self>, session: Session, history: History) {
        let mut inner = self.state.lock();
        if let Role::Following(following) = &mut inner.role {
            following.core.handle_history(session, history, self.shared.now_ms());
        }
        self.follow_on(inner);
    }

    /// Handles a push once the log directory's backlog has capacity for it. If the disk is stalled, the
    /// follower drops the records and subscribes again later.
    pub(crate) async fn receive(self: &Arc<Self>, pushed: Pushed) {
        let backlog = &self.io().backlog;
        // A push without records takes no memory, and carries the high watermark.
        if pushed.records.is_empty() || !backlog.is_full() || backlog.wait_for_capacity().await {
            return self.pushed(pushed);
        }
        let mut inner = self.state.lock();
        if let Role::Following(following) = &mut inner.role {
            following.core.handle_dropped_push(pushed.session, self.shared.now_ms());
        }
        self.follow_on(inner);
    }

    /// Handles a push from the leader.
    pub(crate) fn pushed(self: &Arc<Self>, pushed: Pushed) {
        let now_ms = self.shared.now_ms();
        let Pushed { session, from, progress, mut records } = pushed;
        if records.len() <= COPIED_MAX_BYTES {
            records = Bytes::copy_from_slice(&records);
        }
        let mut inner = self.state.lock();
        let may_miss_tombstones = inner.may_be_restored
            && rebuild::may_miss_tombstones(&self.log(), self.shared.clock.wall_ms());
        if let Role::Following(following) = &mut inner.role {
            if may_miss_tombstones {
                following.core.rebuild_on_gap(session, progress, &records, now_ms);
            }
            let bytes = records.len();
            self.shared.metrics.received_bytes.increment(bytes as u64);
            self.shared.metrics.zones.received.count(following.leader, bytes as u64);
            let end = following.core.log_end_offset();
            let taken = following.core.handle_push(session, from, progress, records, now_ms);
            // The core also returns `Ok` for a push that it ignores, which must not count as
            // backlog.
            let is_queued = following.core.log_end_offset() != end;
            if let Err(error) = taken
                && let Some(more) = self.shared.misfits.permits()
            {
                let log = self.log();
                let leader = following.leader;
                let log = log.name();
                let remedy = "if this persists, the leader's log is corrupt: \
                              move leadership to another replica";
                warn!(
                    log, %leader, %error, more, remedy,
                    "rejected records from the leader; fetching them again"
                );
            }
            inner.uncommitted_bytes += i64::try_from(bytes).unwrap_or(i64::MAX);
            // During a move the disk is not the cause, and the core bounds its own queue.
            if is_queued && !inner.held {
                let new = || BacklogShare::new(Arc::clone(&self.io().backlog));
                inner.backlog.get_or_insert_with(new).add(bytes);
            }
        }
        self.follow_on(inner);
    }

    /// A subscription has ended at the leader, or its stream was lost.
    pub(crate) fn closed(self: &Arc<Self>, session: Session, why: Option<Refusal>) {
        let now_ms = self.shared.now_ms();
        let mut inner = self.state.lock();
        if let Role::Following(following) = &mut inner.role {
            if following.core.session() == Some(session) {
                following.redirect(why);
            }
            following.core.handle_closed(session, why, now_ms);
        }
        self.follow_on(inner);
    }

    /// Carries out the actions of the follower's core, up to the next change to the log.
    pub(super) fn follow_on(self: &Arc<Self>, mut inner: MutexGuard<'_, Inner>) {
        // Actions must run in order, so not even an acknowledgement may pass a write in progress.
        // The writer, or the end of the move, calls this again.
        if inner.writing || inner.held {
            return;
        }
        let committed = inner.high_watermark;
        let change = self.next_change(&mut inner);
        if let Some(Change::Truncate(from) | Change::Discard(from) | Change::StartAt(from)) =
            &change
        {
            inner.report_loss(&self.storage, &self.shared, *from);
        }
        match change {
            None => {
                // The core's queue is empty, so this releases whatever is still counted.
                inner.backlog = None;
                inner.note_committed(&self.storage);
                inner.note_deadline(&self.storage, &self.shared);
            }
            Some(Change::Append(replicated)) => {
                inner.replicated = Some(replicated);
                self.schedule_append(inner);
            }
            Some(Change::Truncate(to)) => self.cut(inner, move |log| truncate(log, to, committed)),
            Some(Change::Discard(from)) => {
                self.cut(inner, move |log| log.discard_from(log.evicted().truncation_point(from)));
            }
            Some(Change::Install(history)) => self.cut(inner, move |log| install(log, &history)),
            Some(Change::Rebuild) => {
                // A sole other copy may turn out to be damaged.
                let keeps_files = !inner.standing.is_replicated;
                self.cut(inner, move |log| rebuild::empty(log, keeps_files));
            }
            Some(Change::StartAt(at)) => self.cut(inner, move |log| start_at(log, at, committed)),
        }
    }

    /// Appends batches from the leader. Blocks.
    pub(super) fn write_replicated(
        self: &Arc<Self>,
        mut inner: MutexGuard<'_, Inner>,
        Replicated(batches, leader_epoch): Replicated,
    ) {
        let bytes = batches.iter().map(Bytes::len).sum();
        let is_in_sync = inner.standing.is_in_sync;
        let writer = space::writer(self.topic(), Origin::Replication, is_in_sync, &batches);
        // Async tasks take this lock, so it is not held over the write. `writing` keeps other
        // writers and the next role out.
        let outcome = MutexGuard::unlocked(&mut inner, move || {
            self.log().admit(writer, bytes)?;
            let origin = Origin::Replication;
            let now_ms = self.shared.clock.wall_ms();
            let how = Append { origin, leader_epoch, log_append_time_ms: None, now_ms };
            self.log().append_batches(&batches, how, !is_in_sync).map(drop)
        });
        if let Some(backlog) = &mut inner.backlog {
            backlog.release(bytes);
        }
        inner.take_outcome(&self.storage, &self.shared, outcome);
        let Inner { flusher, flushed, config, .. } = &mut *inner;
        flusher.flush_in_time(self, self.log().log_end_offset().since(*flushed), config);
        inner.note_committed(&self.storage);
        self.finish_writing(inner);
    }

    /// Carries out actions up to the next one that changes the log.
    fn next_change(self: &Arc<Self>, inner: &mut Inner) -> Option<Change> {
        let now_ms = self.shared.now_ms();
        inner.apply_standing(&self.storage, now_ms);
        let Role::Following(following) = &mut inner.role else { return None };
        let Following { core, leader, broker_epoch, class, upstream, conflict } = &mut **following;
        loop {
            let upstreams = &self.shared.upstreams;
            if let Some((session, offset)) = core.poll_log_start_report()
                && let Some(upstream) = upstream
            {
                upstream.report_log_start(session, offset);
            }
            let Some(action) = core.poll_action(now_ms, || upstreams.next_session(*broker_epoch))
            else {
                if let Some(checkpoint) = core.poll_checkpoint() {
                    self.queue_checkpoint(Waiter::Follower(checkpoint));
                }
                return None;
            };
            match action {
                Action::Subscribe(subscribe) => {
                    let stream = upstreams.stream(*leader, *class);
                    stream.subscribe(self, subscribe);
                    *upstream = Some(stream);
                }
                Action::Unsubscribe(session) => {
                    if let Some(upstream) = upstream {
                        upstream.unsubscribe(session);
                    }
                }
                Action::Acknowledge { session, end } => {
                    if let Some(upstream) = upstream {
                        upstream.acknowledge(session, end);
                    }
                }
                Action::Flush(number) => FlushRequest::new(self, Some(number)).schedule(),
                // This changes only memory, so it can run under the lock. A checkpoint stores the
                // offset before it is reported, and retention removes the segments.
                Action::RaiseLogStart(offset) => {
                    self.log().raise_start(offset);
                    self.storage.request_retention(false);
                }
                Action::Append(batches) => {
                    return Some(Change::Append(Replicated(batches, core.leader_epoch())));
                }
                Action::Truncate(to) if matches!(conflict, Conflict::Accepted(_)) => {
                    return Some(Change::Discard(to));
                }
                Action::Truncate(to) => return Some(Change::Truncate(to)),
                Action::StartAt(_) if core.is_rebuilding() => return Some(Change::Rebuild),
                Action::StartAt(offset) => {
                    let history = core.take_history().map(Box::new);
                    return Some(history.map_or(Change::StartAt(offset), Change::Install));
                }
            }
        }
    }

    /// Truncates the log on the directory's threads, in a task that no caller can cancel.
    fn cut(
        self: &Arc<Self>,
        mut inner: MutexGuard<'_, Inner>,
        cut: impl FnOnce(&Log) -> Result<(), LogError> + Send + 'static,
    ) {
        assert!(!inner.writing, "a truncation starts only while the log has no writer");
        inner.writing = true;
        drop(inner);
        self.shared.metrics.truncations.increment(1);
        let partition = Arc::clone(self);
        tokio::spawn(async move {
            let log = partition.log();
            // On the flush threads, because commits wait for this replica. The background threads
            // may be busy with compaction.
            let outcome = partition.io().flush.run(move || cut(&log)).await;
            let mut inner = partition.state.lock();
            inner.writing = false;
            let (start, end) = {
                let log = partition.log();
                (log.local_start_offset(), log.log_end_offset())
            };
            // Whatever the outcome, because a failed truncation may have removed records too.
            inner.high_watermark = inner.high_watermark.min(end).max(start);
            inner.flushed = inner.flushed.min(end);
            inner.writes.acknowledged.handle_truncated(end);
            inner.may_be_restored &= start < end;
            // The pool has stopped, so the node is exiting.
            let Ok(outcome) = outcome else { return };
            if outcome.is_ok()
                && let Role::Following(following) = &mut inner.role
            {
                following.core.handle_cut(&*partition.log(), partition.shared.now_ms());
            }
            let outcome = outcome.map_err(AppendError::from);
            inner.take_outcome(&partition.storage, &partition.shared, outcome);
            partition.change_role(inner);
        });
    }
}

impl Inner {
    /// Logs and counts the acknowledged records that a truncation to `from` removes.
    fn report_loss(&self, storage: &ReplicaStorage, shared: &Shared, from: Offset) {
        let log = storage.log();
        let removed = from.max(log.log_start_offset())..log.log_end_offset();
        let loss = self.writes.acknowledged.loss(&removed, self.high_watermark);
        if loss.committed + loss.acknowledged + loss.unknown > 0 {
            shared.metrics.count_loss(loss);
            warn!(
                log = log.name(), from = %removed.start, end = %removed.end,
                committed = loss.committed, acknowledged = loss.acknowledged, unknown = loss.unknown,
                "truncating records that the leader lacks and that may have been acknowledged; \
                 acks=1 loses them in a failover, and committed ones go only after an unclean \
                 election or compaction"
            );
        }
    }

    /// Raises the high watermark to the core's, as far as the log has the records.
    fn note_committed(&mut self, storage: &ReplicaStorage) {
        let Role::Following(following) = &self.role else { return };
        // The core's offsets include appends that are still queued.
        let high_watermark = following.core.high_watermark().min(storage.log().log_end_offset());
        if high_watermark > self.high_watermark {
            let former = std::mem::replace(&mut self.high_watermark, high_watermark);
            self.handle_committed(former, &storage.log());
        }
    }

    fn take_outcome(
        &mut self,
        storage: &ReplicaStorage,
        shared: &Shared,
        outcome: Result<(), AppendError>,
    ) {
        let Err(error) = outcome else { return };
        let is_deleted = matches!(error, AppendError::Log(LogError::Closed(_)));
        // A failed directory has logged the cause.
        if is_deleted || storage.log().is_offline() {
            return self.give_up();
        }
        let Role::Following(following) = &self.role else { return };
        let log = storage.log();
        let leader = following.leader;
        let log = log.name();
        let pause_ms = if space::lacks_space(&error) {
            shared.metrics.count_lack_of_space(Origin::Replication);
            if let Some(more) = shared.full_disks.permits() {
                warn!(log, %leader, %error, more, "replication pauses until there is disk space");
            }
            FOLLOW_WITH_SPACE_MS
        } else {
            error!(
                log, %leader, %error,
                "records from the leader do not match the local log; resubscribing"
            );
            FOLLOW_ANEW_MS
        };
        // The core's offsets assume that the change succeeded. A new core takes them from the log,
        // and the queued actions are dropped with the old one.
        following.end();
        let leader_epoch = following.core.leader_epoch();
        let broker_epoch = following.broker_epoch;
        let from_ms = shared.now_ms() + pause_ms;
        self.follow(storage, leader, leader_epoch, broker_epoch, from_ms);
    }

    /// Follows a leader from `from_ms` on, whatever the log holds.
    pub(super) fn follow(
        &mut self,
        storage: &ReplicaStorage,
        leader: NodeId,
        leader_epoch: LeaderEpoch,
        broker_epoch: BrokerEpoch,
        from_ms: u64,
    ) {
        let log = storage.log();
        // No other replica knows an epoch without records. The leader would demand a truncation for
        // it, or restart an empty log.
        log.epochs().forget_empty();
        log.page_cache().set_unread(true);
        if let Some(epoch) = log.epochs().latest().filter(|epoch| *epoch > leader_epoch) {
            let log = log.name();
            error!(
                log, %epoch, %leader_epoch,
                "the log ends in an epoch newer than the leader epoch"
            );
        }
        self.flushed = log.flushed_offset();
        let start = follower::Start {
            flushed: self.flushed,
            high_watermark: self.high_watermark,
            broker_epoch,
            leader_epoch,
        };
        let bug = Planted::of_process(&Bug::ALL);
        let config = FollowerConfig { bug, ..FollowerConfig::new(self.config.flush_messages) };
        self.role = Role::Following(Box::new(Following {
            core: Follower::new(config, &*log, start, from_ms),
            leader,
            broker_epoch,
            class: StreamClass::Replica,
            upstream: None,
            conflict: Conflict::None,
        }));
    }

    /// Stops following until the metadata assigns another role.
    pub(super) fn give_up(&mut self) {
        if let Role::Following(following) = &self.role {
            following.end();
            self.role = Role::Idle;
        }
        if let Some(Assignment::Follow { .. }) = self.next_role {
            self.next_role = None;
        }
        self.fetches.handle_change();
    }
}

fn truncate(log: &Log, to: Offset, committed: Offset) -> Result<(), LogError> {
    let is_whole = to <= log.log_start_offset() && to < log.log_end_offset();
    if is_whole {
        return start_at(log, to, committed);
    }
    log.truncate_to(log.evicted().truncation_point(to))
}

fn install(log: &Log, history: &History) -> Result<(), LogError> {
    info!(
    log = log.name(), end = %log.log_end_offset(), local_start = %history.end(),
    "the leader has evicted the next records to tiered storage; continuing at its local start offset"
    );
    log.install_history(history)
}

/// Empties a follower's log. If that drops committed records that the leader has not deleted, the
/// partition was restarted from an empty replica. This may be their only copy, so the files are kept.
fn start_at(log: &Log, offset: Offset, committed: Offset) -> Result<(), LogError> {
    let start = log.log_start_offset();
    if committed <= start.max(offset) {
        return log.truncate_fully_and_start_at(offset);
    }
    tracing::error!(
        log = log.name(), %start, %committed,
        "the leader has none of this replica's committed records; they are no longer served, and \
         are kept in the log's *.discarded files until you remove them"
    );
    log.discard_and_start_at(offset)
}
