//! Appends as the leader. Requests queue in their partition, and the directory's appender writes all
//! that have queued, with one write if it can.

use std::{
    any::Any,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use ottla_core::base::{LeaderEpoch, Offset, Planted};
use ottla_log::{Log, Origin};
use parking_lot::MutexGuard;
use tokio::sync::oneshot;

use super::{
    Acks, AppendError, Appended, Inner, Partition, ReplicaStorage, Shared,
    appender::{Appender, PendingAppend, Written},
    role::Role,
    transactions::WriteCheck,
};
use crate::{
    Bug,
    leader::Leader,
    waiting::{Reply, Until},
};

/// The request that batches are slices of.
#[derive(Debug, Clone, Default)]
pub struct Carrier {
    /// Its size.
    pub bytes: usize,
    /// Its share of the memory for requests, held until the batches are written.
    pub memory: Option<Arc<dyn Any + Send + Sync>>,
}

/// An append that has taken this long is not about to end.
const HUNG_APPEND: Duration = Duration::from_secs(1);

impl Partition {
    /// Appends validated batches in the order of the calls. Returns immediately, and the outcome
    /// arrives when `acks` is satisfied. To time out, the caller drops the receiver.
    pub fn append(
        self: &Arc<Self>,
        batches: Vec<Bytes>,
        carrier: Carrier,
        acks: Acks,
        origin: Origin,
    ) -> oneshot::Receiver<Result<Appended, AppendError>> {
        self.append_checked(None, None, batches, carrier, acks, origin)
    }

    /// As [`Self::append`], but only while this node leads in `epoch`.
    pub(crate) fn append_in(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        batches: Vec<Bytes>,
        carrier: Carrier,
        acks: Acks,
        origin: Origin,
    ) -> oneshot::Receiver<Result<Appended, AppendError>> {
        self.append_checked(Some(epoch), None, batches, carrier, acks, origin)
    }

    /// As [`Self::append`], with an optional leader epoch and check that are atomic with the write.
    pub(super) fn append_checked(
        self: &Arc<Self>,
        epoch: Option<LeaderEpoch>,
        check: Option<WriteCheck>,
        batches: Vec<Bytes>,
        carrier: Carrier,
        acks: Acks,
        origin: Origin,
    ) -> oneshot::Receiver<Result<Appended, AppendError>> {
        let (reply, outcome) = oneshot::channel();
        let mut inner = self.state.lock();
        let refusal = match inner.role.leader() {
            None => Some(AppendError::NotLeader),
            Some(_) if self.shared.is_replaced.load(Ordering::Relaxed) => {
                Some(AppendError::NotLeader)
            }
            Some(_) if inner.is_cut_off(&self.shared) => Some(AppendError::NotLeader),
            Some(leader) if acks == Acks::All && !leader.has_min_isr() => {
                Some(AppendError::NotEnoughReplicas)
            }
            Some(_) => None,
        };
        let not_admitted = inner.role.leader().and_then(|_| inner.mirror_error(origin, &batches));
        if let Some(error) = not_admitted.or(refusal) {
            self.shared.note_failed(self.storage.destination(), origin, &batches, &error);
            drop(reply.send(Err(error)));
            return outcome;
        }
        let reply = Some(reply);
        let append = PendingAppend { batches, carrier, acks, origin, epoch, check, reply };
        inner.appends.push(append, &self.storage);
        // Otherwise the current writer, or the end of the move, finds this append in the queue.
        if !inner.writing && !inner.held {
            self.schedule_append(inner);
        }
        outcome
    }

    /// Queues the partition for the appender of its log directory.
    pub(super) fn schedule_append(self: &Arc<Self>, mut inner: MutexGuard<'_, Inner>) {
        // Set under the lock, so the partition is queued once, and no other writer starts before
        // the appender reaches it.
        inner.writing = true;
        drop(inner);
        self.io().schedule_append(Arc::clone(self));
    }

    /// Writes the queued appends, and returns the size of those that it took as the leader. Blocks.
    pub(crate) fn write_pending(self: &Arc<Self>) -> usize {
        let mut inner = self.state.lock();
        self.log().set_flushes_each_append(inner.config.flush_messages <= 1);
        if let Some(replicated) = inner.replicated.take() {
            self.write_replicated(inner, replicated);
            return 0;
        }
        let mut led_bytes = 0;
        // Under constant load there is no idle moment at which to start the next leader epoch.
        self.take_up_role(&mut inner);
        if !inner.held {
            let leader_epoch = inner.role.leader().map(Leader::leader_epoch);
            let is_new_leader = self.shared.now_ms() < inner.new_leader_until_ms;
            let pending = inner.appends.take();
            let config = Arc::clone(&inner.config);
            led_bytes = pending.iter().map(PendingAppend::size_bytes).sum();
            // The role can end during the write, but `writing` keeps the next one from starting. So
            // the log is not truncated meanwhile, and `settle` checks the epoch again.
            let outcomes = MutexGuard::unlocked(&mut inner, || {
                let Self { storage, shared, txn_guards, .. } = &**self;
                let appender = Appender { storage, shared, txn_guards, config: &config };
                appender.write_all(pending, leader_epoch, is_new_leader)
            });
            for (append, outcome) in outcomes {
                let reply = inner.appends.next_reply();
                inner.settle(&append, reply, outcome, leader_epoch);
            }
            // After `settle`, so that the pushes find the batches in the tail, and the writes are
            // waiting when their offsets commit.
            self.count_own(&mut inner);
        }
        self.finish_writing(inner);
        led_bytes
    }

    /// Ends a change to the log, and continues with what has queued meanwhile.
    pub(super) fn finish_writing(self: &Arc<Self>, mut inner: MutexGuard<'_, Inner>) {
        if inner.appends.is_empty() || inner.held {
            inner.writing = false;
            self.change_role(inner);
        } else {
            // It queues again instead of looping, so a busy partition cannot keep the appender.
            self.schedule_append(inner);
        }
    }

    /// Records that the producer will retry these batches, so that later ones do not overtake them.
    pub fn note_rejected(&self, batches: &[Bytes]) {
        self.shared.note_rejected(self.storage.destination(), batches);
    }

    /// Counts this replica's records towards the high watermark, and starts their flush and their
    /// pushes.
    pub(super) fn count_own(self: &Arc<Self>, inner: &mut Inner) {
        let now_ms = self.shared.now_ms();
        let Role::Leading(leading) = &mut inner.role else { return };
        let end = self.log().log_end_offset();
        let mistaken = Planted::of_process(&Bug::ALL).is(Bug::AcknowledgeBeforeFlush);
        let unflushed = inner.config.flush_messages > 1 || mistaken;
        let acknowledged = if unflushed { end } else { inner.flushed };
        // Followers receive the records before they are flushed here, so the flushes overlap. That
        // is safe because a commit also needs this replica's own acknowledgement.
        leading.core.handle_appended(end, now_ms);
        leading.core.handle_own_acknowledged(acknowledged, now_ms);
        self.lead_on(inner);
        // With a relaxed flush policy, `acks=1` does not wait for a flush.
        inner.writes.complete(acknowledged, inner.high_watermark);
        let unflushed_records = self.log().log_end_offset().since(inner.flushed);
        inner.flusher.flush_if_due(self, unflushed_records, &inner.config);
    }
}

impl Inner {
    fn settle(
        &mut self,
        append: &PendingAppend,
        reply: Reply,
        outcome: Result<Written, AppendError>,
        epoch: Option<LeaderEpoch>,
    ) {
        let Written { appended, end, headers } = match outcome {
            Ok(written) => written,
            Err(error) => return drop(reply.send(Err(error))),
        };
        self.uncommitted_bytes += i64::try_from(append.size_bytes()).unwrap_or(i64::MAX);
        let leads_on = self.role.leader().map(Leader::leader_epoch) == epoch;
        if let (true, Role::Leading(leading)) = (leads_on, &mut self.role) {
            leading.keep(&headers, &append.batches, &append.carrier);
        }
        let until = match append.acks {
            Acks::None => return drop(reply.send(Ok(appended))),
            // While it leads, `count_own` acknowledges this write after it has notified the fetches.
            Acks::Leader if !leads_on && self.config.flush_messages > 1 => {
                self.writes.acknowledged.handle_acknowledged(appended.base_offset..end);
                return drop(reply.send(Ok(appended)));
            }
            // The leadership ended during the write, and the next leader may or may not have the
            // records. No later event would complete this write.
            _ if !leads_on => return drop(reply.send(Err(AppendError::NotLeader))),
            Acks::Leader => Until::Flushed,
            Acks::All => Until::Committed,
        };
        self.writes.push(end, until, appended, reply);
    }

    /// Notifies the fetches that the high watermark has risen from `former`.
    pub(super) fn handle_committed(&mut self, former: Offset, log: &Log) {
        if log.producers().high_watermark_moved(self.high_watermark) {
            // The last stable offset may have passed many more bytes than the marker has.
            self.fetches.handle_change();
        }
        let end = log.log_end_offset();
        // An estimate, as if all records had the same size. A fetch that wakes early reads again
        // and keeps waiting.
        let risen = i128::from(self.high_watermark.since(former));
        let waited = i128::from(end.since(former)).max(risen);
        let bytes = (i128::from(self.uncommitted_bytes) * risen / waited) as i64;
        self.uncommitted_bytes -= bytes;
        // At least one byte, because the estimate can round to zero although records were
        // committed.
        self.fetches.handle_bytes(bytes.max(1));
    }

    /// Once the leadership has ended, fails the appends that a hung disk holds. Their connections
    /// would otherwise wait for a timeout before they could turn to the new leader.
    pub(super) fn fail_hung(&mut self, storage: &ReplicaStorage, shared: &Shared) {
        if self.writing && storage.io().appends_hang(HUNG_APPEND) {
            self.appends.fail_all(storage.destination(), shared);
        }
    }
}
