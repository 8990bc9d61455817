//! The queue of a leader's appends, and their write to the log outside the partition's lock.
//!
//! Invariants:
//! - Appends are written in the order in which they were queued, and each has one outcome.
//! - The replies of a write in progress stay in the queue, in that order, where they can be failed
//!   if the write hangs.

use std::{
    collections::{VecDeque, vec_deque},
    iter::Take,
};

use bytes::{Buf as _, Bytes};
use ottla_core::{
    base::{LeaderEpoch, Offset},
    config::{TimestampType, TopicConfig},
};
use ottla_log::{Origin, StampedHeader};
use tokio::sync::oneshot;

use super::{
    Acks, AppendError, Appended, Carrier, ReplicaStorage, Shared,
    transactions::{TxnGuards, WriteCheck},
};
use crate::{rejections::Destination, space, waiting::Reply};

/// Queued appends are merged into one write up to this size.
const MERGED_MAX_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct PendingAppend {
    pub(super) batches: Vec<Bytes>,
    pub(super) carrier: Carrier,
    pub(super) acks: Acks,
    pub(super) origin: Origin,
    /// The only epoch in which it may be written, where that matters.
    pub(super) epoch: Option<LeaderEpoch>,
    pub(super) check: Option<WriteCheck>,
    /// Moves to `AppendQueue::replies_in_write` when the writer takes the append.
    pub(super) reply: Option<Reply>,
}

impl PendingAppend {
    fn first_batch(&self) -> &[u8] {
        self.batches.first().map_or(&[], |first| first)
    }

    pub(super) fn size_bytes(&self) -> usize {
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

/// The appends that wait for the writer, or for the end of their write.
#[derive(Debug, Default)]
pub(super) struct AppendQueue {
    pending: VecDeque<PendingAppend>,
    replies_in_write: VecDeque<Reply>,
}

impl AppendQueue {
    /// Whether no append waits for the writer.
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn push(&mut self, append: PendingAppend, storage: &ReplicaStorage) {
        // Behind a hung disk, internal writers retry without a bound. Sweeping only before the
        // queue grows avoids a scan for most appends.
        let would_grow = self.pending.len() == self.pending.capacity();
        if would_grow && !self.pending.is_empty() && storage.io().hangs() {
            self.pending.retain(|append| !append.is_abandoned());
        }
        self.pending.push_back(append);
    }

    /// Hands the queued appends to the writer, and keeps their replies.
    pub(super) fn take(&mut self) -> VecDeque<PendingAppend> {
        let mut pending = std::mem::take(&mut self.pending);
        self.replies_in_write.extend(pending.iter_mut().filter_map(|append| append.reply.take()));
        pending
    }

    /// The reply of the next written append. It is closed if [`Self::fail_all`] has responded.
    pub(super) fn next_reply(&mut self) -> Reply {
        self.replies_in_write.pop_front().unwrap_or_else(|| oneshot::channel().0)
    }

    /// Fails the appends that the writer has not taken yet.
    pub(super) fn fail_pending(&mut self, to: Destination<'_>, shared: &Shared) {
        for append in self.pending.drain(..) {
            shared.note_failed(to, append.origin, &append.batches, &AppendError::NotLeader);
            if let Some(reply) = append.reply {
                drop(reply.send(Err(AppendError::NotLeader)));
            }
        }
    }

    /// Fails the appends that are being written, and those behind them.
    pub(super) fn fail_all(&mut self, to: Destination<'_>, shared: &Shared) {
        for reply in self.replies_in_write.drain(..) {
            drop(reply.send(Err(AppendError::NotLeader)));
        }
        self.fail_pending(to, shared);
    }
}

/// The result of one append.
pub(super) struct Written {
    pub(super) appended: Appended,
    pub(super) end: Offset,
    pub(super) headers: Vec<StampedHeader>,
}

type Outcomes = Vec<(PendingAppend, Result<Written, AppendError>)>;

/// Writes the appends of one turn, with the configuration that applied when they were taken.
pub(super) struct Appender<'a> {
    pub(super) storage: &'a ReplicaStorage,
    pub(super) shared: &'a Shared,
    pub(super) txn_guards: &'a TxnGuards,
    pub(super) config: &'a TopicConfig,
}

impl Appender<'_> {
    pub(super) fn write_all(
        &self,
        mut pending: VecDeque<PendingAppend>,
        leader_epoch: Option<LeaderEpoch>,
        is_new_leader: bool,
    ) -> Outcomes {
        let rejections = &self.shared.rejections;
        let to = self.storage.destination();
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
                .and_then(|epoch| self.write_merged(pending.iter().take(count), epoch));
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
                        admitted.clone().and_then(|()| self.write(&append, epoch))
                    }
                    (None, _) => Err(self.storage.not_leader_error()),
                };
                // Recorded before the next append is tried, which may be this producer's next
                // batch.
                match &outcome {
                    Ok(_) => rejections.appended(to, append.first_batch(), now_ms),
                    Err(error) => {
                        self.shared.note_failed(to, append.origin, &append.batches, error);
                    }
                }
                outcomes.push((append, outcome));
            }
        }
        outcomes
    }

    /// Counts appends of one origin against the free disk space.
    fn admit(&self, appends: Take<vec_deque::Iter<'_, PendingAppend>>) -> Result<(), AppendError> {
        let Some(first) = appends.clone().next() else { return Ok(()) };
        let writer = space::writer(self.storage.topic(), first.origin, true, &first.batches);
        Ok(self.storage.log().admit(writer, appends.map(PendingAppend::size_bytes).sum())?)
    }

    /// Appends the batches of several requests with one write. If any of them is a duplicate or is
    /// rejected, nothing is written and the result is `None`.
    fn write_merged(
        &self,
        appends: Take<vec_deque::Iter<'_, PendingAppend>>,
        leader_epoch: LeaderEpoch,
    ) -> Option<Vec<Written>> {
        let batches: Vec<_> = appends.map(|append| append.batches[0].clone()).collect();
        let how = self.append_options(Origin::Client, leader_epoch);
        let (all, headers) = self.storage.log().append_stamped(&batches, how).ok()?;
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

    fn append_options(&self, origin: Origin, leader_epoch: LeaderEpoch) -> ottla_log::Append {
        let now_ms = self.shared.clock.wall_ms();
        let is_stamped = self.config.message_timestamp_type == TimestampType::LogAppendTime;
        ottla_log::Append {
            origin,
            leader_epoch,
            log_append_time_ms: is_stamped.then_some(now_ms),
            now_ms,
        }
    }

    fn write(
        &self,
        append: &PendingAppend,
        leader_epoch: LeaderEpoch,
    ) -> Result<Written, AppendError> {
        let how = self.append_options(append.origin, leader_epoch);
        let log = self.storage.log();
        let write = || match append.origin {
            Origin::Mirror => Ok(log.append_mirrored(&append.batches, how)?),
            _ => Ok(log.append_stamped(&append.batches, how)?),
        };
        let written = match &append.check {
            None => write(),
            Some(check) => self.txn_guards.write_checked(&log, check, write),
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
}

impl Shared {
    pub(super) fn note_rejected(&self, to: Destination<'_>, batches: &[Bytes]) {
        if let Some(first) = batches.first() {
            self.rejections.rejected(to, first, self.now_ms());
        }
    }

    /// [`Self::note_rejected`] if a local producer retries after `error`.
    pub(super) fn note_failed(
        &self,
        to: Destination<'_>,
        origin: Origin,
        batches: &[Bytes],
        error: &AppendError,
    ) {
        use AppendError::{NotEnoughReplicas, NotLeader, OutOfTurn};
        let lacks_space = matches!(error, AppendError::Log(error) if space::lacks_space(error));
        if lacks_space {
            self.metrics.count_lack_of_space(origin);
        }
        let is_retried = lacks_space || matches!(error, NotLeader | NotEnoughReplicas | OutOfTurn);
        if origin != Origin::Mirror && is_retried {
            self.note_rejected(to, batches);
        }
    }
}
