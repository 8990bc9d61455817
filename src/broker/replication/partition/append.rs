//! Appends as the leader. Requests queue in their partition, and the directory's appender writes all
//! that have queued, with one write if it can.

use std::{
    any::Any,
    collections::{VecDeque, vec_deque},
    iter::Take,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use ottla_core::{
    base::{LeaderEpoch, Offset, Planted},
    config::{TimestampType, TopicConfig},
};
use ottla_log::{Log, Origin, StampedHeader};
use parking_lot::MutexGuard;
use tokio::sync::oneshot;

use super::{Acks, AppendError, Appended, Inner, Partition, role::Role, transactions::WriteCheck};
use crate::{
    Bug,
    leader::Leader,
    rejections::Destination,
    space,
    waiting::{Reply, Until},
};

/// Queued appends are merged into one write up to this size.
const MERGED_MAX_BYTES: usize = 1 << 20;

/// The request that batches are slices of.
#[derive(Debug, Clone, Default)]
pub struct Carrier {
    /// Its size.
    pub bytes: usize,
    /// Its share of the memory for requests, held until the batches are written.
    pub memory: Option<Arc<dyn Any + Send + Sync>>,
}

#[derive(Debug)]
pub(super) struct PendingAppend {
    batches: Vec<Bytes>,
    carrier: Carrier,
    acks: Acks,
    origin: Origin,
    /// The only epoch in which it may be written, where that matters.
    epoch: Option<LeaderEpoch>,
    check: Option<WriteCheck>,
    /// Moves to `Inner::replies_in_write` when the writer takes the append.
    reply: Option<Reply>,
}

impl PendingAppend {
    fn first_batch(&self) -> &[u8] {
        self.batches.first().map_or(&[], |first| first)
    }

    fn size_bytes(&self) -> usize {
        self.batches.iter().map(Bytes::len).sum()
    }

    /// Whether it is one batch from a client that only the log has to check.
    fn is_plain(&self) -> bool {
        self.origin == Origin::Client
            && self.batches.len() == 1
            && self.epoch.is_none()
            && self.check.is_none()
    }

    /// Whether it is a marker, a dead letter or an audit batch whose writer has timed out. Such a
    /// writer retries with a new append, and no request's memory limits those.
    fn is_abandoned(&self) -> bool {
        self.carrier.memory.is_none()
            && self.acks == Acks::All
            && self.epoch.is_none()
            && self.origin != Origin::Mirror
            && self.reply.as_ref().is_none_or(Reply::is_closed)
    }
}

/// An append that has taken this long is not about to end.
const HUNG_APPEND: Duration = Duration::from_secs(1);

/// The result of one append.
struct Written {
    appended: Appended,
    end: Offset,
    headers: Vec<StampedHeader>,
}

type Outcomes = Vec<(PendingAppend, Result<Written, AppendError>)>;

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
        let mut inner = self.inner.lock();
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
            self.note_failed(origin, &batches, &error);
            drop(reply.send(Err(error)));
            return outcome;
        }
        let reply = Some(reply);
        let append = PendingAppend { batches, carrier, acks, origin, epoch, check, reply };
        // Behind a hung disk, internal writers retry without a bound. Sweeping only before the
        // queue grows avoids a scan for most appends.
        let would_grow = inner.pending.len() == inner.pending.capacity();
        if would_grow && !inner.pending.is_empty() && self.io().hangs() {
            inner.pending.retain(|append| !append.is_abandoned());
        }
        inner.pending.push_back(append);
        // Otherwise the current writer, or the end of the move, finds this append in the queue.
        if !inner.writing && !inner.held {
            self.schedule_append(inner);
        }
        outcome
    }

    /// Fails the appends that the writer has not taken yet.
    pub(super) fn fail_pending(&self, inner: &mut Inner) {
        for append in inner.pending.drain(..) {
            self.note_failed(append.origin, &append.batches, &AppendError::NotLeader);
            if let Some(reply) = append.reply {
                drop(reply.send(Err(AppendError::NotLeader)));
            }
        }
    }

    /// Once the leadership has ended, fails the appends that a hung disk holds. Their connections
    /// would otherwise wait for a timeout before they could turn to the new leader.
    pub(super) fn fail_hung(&self, inner: &mut Inner) {
        if inner.writing && self.io().appends_hang(HUNG_APPEND) {
            for reply in inner.replies_in_write.drain(..) {
                drop(reply.send(Err(AppendError::NotLeader)));
            }
            self.fail_pending(inner);
        }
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
        let mut inner = self.inner.lock();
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
            let mut pending = std::mem::take(&mut inner.pending);
            let config = Arc::clone(&inner.config);
            led_bytes = pending.iter().map(PendingAppend::size_bytes).sum();
            // The replies stay under the lock, where `fail_hung` can reach them if the write hangs.
            inner.replies_in_write.extend(pending.iter_mut().filter_map(|one| one.reply.take()));
            // The role can end during the write, but `writing` keeps the next one from starting. So
            // the log is not truncated meanwhile, and `settle` checks the epoch again.
            let outcomes = MutexGuard::unlocked(&mut inner, || {
                self.write_all(pending, leader_epoch, is_new_leader, &config)
            });
            for (append, outcome) in outcomes {
                // `fail_hung` may have responded already.
                let reply = inner.replies_in_write.pop_front();
                let reply = reply.unwrap_or_else(|| oneshot::channel().0);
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
        if inner.pending.is_empty() || inner.held {
            inner.writing = false;
            self.change_role(inner);
        } else {
            // It queues again instead of looping, so a busy partition cannot keep the appender.
            self.schedule_append(inner);
        }
    }

    fn write_all(
        &self,
        mut pending: VecDeque<PendingAppend>,
        leader_epoch: Option<LeaderEpoch>,
        is_new_leader: bool,
        config: &TopicConfig,
    ) -> Outcomes {
        let rejections = &self.shared.rejections;
        let to = self.destination();
        let now_ms = self.shared.now_ms();
        let may_overtake = |append: &PendingAppend| {
            append.origin == Origin::Client
                && rejections.may_overtake(to, append.first_batch(), is_new_leader, now_ms)
        };
        let mut outcomes = Outcomes::with_capacity(pending.len());
        while !pending.is_empty() {
            let mut bytes = 0;
            let is_mergeable = |append: &&PendingAppend| {
                bytes += append.size_bytes();
                bytes <= MERGED_MAX_BYTES && append.is_plain() && !may_overtake(append)
            };
            // At least one: an append that cannot be merged is written alone.
            let count = pending.iter().take_while(is_mergeable).count().max(1);
            let admitted = self.admit(pending.iter().take(count));
            let merged = leader_epoch
                .filter(|_| count > 1 && admitted.is_ok())
                .and_then(|epoch| self.write_merged(pending.iter().take(count), epoch, config));
            // If the merged write was rejected, it wrote nothing. Each append is then tried alone,
            // so that one bad batch does not fail the others.
            let mut merged = merged.into_iter().flatten();
            for mut append in pending.drain(..count) {
                let outcome = match (merged.next(), leader_epoch) {
                    (Some(written), _) => Ok(written),
                    (None, Some(epoch)) if append.epoch.is_none_or(|wanted| wanted == epoch) => {
                        if may_overtake(&append) {
                            append.origin = Origin::ClientAfterRefusal;
                        }
                        admitted.clone().and_then(|()| self.write(&append, epoch, config))
                    }
                    (None, _) => Err(self.not_leader_error()),
                };
                // Recorded before the next append is tried, which may be this producer's next
                // batch.
                match &outcome {
                    Ok(_) => rejections.appended(to, append.first_batch(), now_ms),
                    Err(error) => self.note_failed(append.origin, &append.batches, error),
                }
                outcomes.push((append, outcome));
            }
        }
        outcomes
    }

    /// Counts appends of one origin against the free disk space.
    fn admit(&self, appends: Take<vec_deque::Iter<'_, PendingAppend>>) -> Result<(), AppendError> {
        let Some(first) = appends.clone().next() else { return Ok(()) };
        let writer = space::writer(&self.topic, first.origin, true, &first.batches);
        Ok(self.log().admit(writer, appends.map(PendingAppend::size_bytes).sum())?)
    }

    /// Appends the batches of several requests with one write. If any of them is a duplicate or is
    /// rejected, nothing is written and the result is `None`.
    fn write_merged(
        &self,
        appends: Take<vec_deque::Iter<'_, PendingAppend>>,
        leader_epoch: LeaderEpoch,
        config: &TopicConfig,
    ) -> Option<Vec<Written>> {
        let batches: Vec<_> = appends.map(|append| append.batches[0].clone()).collect();
        let how = self.append_options(Origin::Client, leader_epoch, config);
        let (all, headers) = self.log().append_stamped(&batches, how).ok()?;
        // A batch header starts with its base offset.
        let base_offset = |header: &StampedHeader| Offset((&header[..]).get_i64());
        let ends = headers.iter().skip(1).map(base_offset).chain([all.last_offset.plus(1)]);
        let written = headers.iter().zip(ends).map(|(header, end)| {
            let appended = Appended {
                base_offset: base_offset(header),
                log_append_time_ms: all.log_append_time_ms,
                log_start_offset: all.log_start_offset,
            };
            Written { appended, end, headers: vec![*header] }
        });
        (!all.duplicate).then(|| written.collect())
    }

    fn append_options(
        &self,
        origin: Origin,
        leader_epoch: LeaderEpoch,
        config: &TopicConfig,
    ) -> ottla_log::Append {
        let now_ms = self.shared.clock.wall_ms();
        let is_stamped = config.message_timestamp_type == TimestampType::LogAppendTime;
        ottla_log::Append {
            origin,
            leader_epoch,
            log_append_time_ms: is_stamped.then_some(now_ms),
            now_ms,
        }
    }

    pub(super) fn destination(&self) -> Destination<'_> {
        Destination { id: self.id, topic: &self.topic }
    }

    /// Records that the producer will retry these batches, so that later ones do not overtake them.
    pub fn note_rejected(&self, batches: &[Bytes]) {
        if let Some(first) = batches.first() {
            self.shared.rejections.rejected(self.destination(), first, self.shared.now_ms());
        }
    }

    /// [`Self::note_rejected`] if a local producer retries after `error`.
    fn note_failed(&self, origin: Origin, batches: &[Bytes], error: &AppendError) {
        use AppendError::{NotEnoughReplicas, NotLeader, OutOfTurn};
        let lacks_space = matches!(error, AppendError::Log(error) if space::lacks_space(error));
        if lacks_space {
            self.shared.metrics.count_lack_of_space(origin);
        }
        let is_retried = lacks_space || matches!(error, NotLeader | NotEnoughReplicas | OutOfTurn);
        if origin != Origin::Mirror && is_retried {
            self.note_rejected(batches);
        }
    }

    fn write(
        &self,
        append: &PendingAppend,
        leader_epoch: LeaderEpoch,
        config: &TopicConfig,
    ) -> Result<Written, AppendError> {
        let how = self.append_options(append.origin, leader_epoch, config);
        let log = self.log();
        let write = || match append.origin {
            Origin::Mirror => Ok(log.append_mirrored(&append.batches, how)?),
            _ => Ok(log.append_stamped(&append.batches, how)?),
        };
        let written = match &append.check {
            None => write(),
            Some(check) => self.write_checked(&log, check, write),
        };
        let (appended, headers) = written.map_err(|error| match error {
            // OUT_OF_ORDER_SEQUENCE_NUMBER means that records are lost. A producer then bumps its
            // epoch and can duplicate its unacknowledged batches in every partition.
            AppendError::Log(ottla_log::AppendError::OutOfOrderSequence { .. })
                if append.origin == Origin::ClientAfterRefusal =>
            {
                AppendError::OutOfTurn
            }
            error => error,
        })?;
        let outcome = Appended {
            base_offset: appended.first_offset,
            log_append_time_ms: appended.log_append_time_ms,
            log_start_offset: appended.log_start_offset,
        };
        Ok(Written { appended: outcome, end: appended.last_offset.plus(1), headers })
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
        self.flush_if_due(inner);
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
        if log.release_transactions(self.high_watermark) {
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
}
