//! Appending as the leader: whoever finds nobody writing writes for all who ask meanwhile.

use std::{any::Any, collections::VecDeque, sync::Arc};

use bytes::Bytes;
use tokio::{sync::oneshot, task::yield_now};

use super::{Acks, AppendError, Appended, Inner, Partition, role::Role, transactions::TxnCheck};
use crate::{
    base::{LeaderEpoch, Offset, Planted},
    config::{TimestampType, TopicConfig},
    log::{self, Log, Origin, StampedHeader},
    replication::{
        Bug,
        leader::Leader,
        rejections::Destination,
        waiting::{Reply, Until},
    },
};

/// How often a client's connection writes for others before a task of its own does.
const ROUNDS_MAX: usize = 16;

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
    transaction: Option<TxnCheck>,
    reply: Reply,
}

/// What became of one write.
struct Written {
    appended: Appended,
    end: Offset,
    headers: Vec<StampedHeader>,
}

type Outcomes = Vec<(PendingAppend, Result<Written, AppendError>)>;

impl Partition {
    /// Appends validated batches in the order of the calls. Returns at once; the outcome comes when
    /// `acks` is satisfied. The caller sets the deadline by giving up the receiver.
    pub fn append(
        self: &Arc<Self>,
        batches: Vec<Bytes>,
        carrier: Carrier,
        acks: Acks,
        origin: Origin,
    ) -> oneshot::Receiver<Result<Appended, AppendError>> {
        self.append_in(None, batches, carrier, acks, origin)
    }

    /// As [`Self::append`], but only while this node leads in `epoch`, where there is one.
    pub(in crate::replication) fn append_in(
        self: &Arc<Self>,
        epoch: Option<LeaderEpoch>,
        batches: Vec<Bytes>,
        carrier: Carrier,
        acks: Acks,
        origin: Origin,
    ) -> oneshot::Receiver<Result<Appended, AppendError>> {
        self.append_checked(epoch, None, batches, carrier, acks, origin)
    }

    /// As [`Self::append_in`], with a check that is atomic with the write.
    pub(super) fn append_checked(
        self: &Arc<Self>,
        epoch: Option<LeaderEpoch>,
        transaction: Option<TxnCheck>,
        batches: Vec<Bytes>,
        carrier: Carrier,
        acks: Acks,
        origin: Origin,
    ) -> oneshot::Receiver<Result<Appended, AppendError>> {
        let (reply, outcome) = oneshot::channel();
        let mut inner = self.inner.lock();
        let refusal = match inner.role.leader() {
            None => Some(AppendError::NotLeader),
            Some(leader) if self.shared.is_out_of_touch() && leader.misses_replica() => {
                Some(AppendError::NotLeader)
            }
            Some(leader) if acks == Acks::All && !leader.has_min_isr() => {
                Some(AppendError::NotEnoughReplicas)
            }
            Some(_) => None,
        };
        if let Some(error) = refusal {
            self.note_rejected(&batches);
            drop(reply.send(Err(error)));
            return outcome;
        }
        let append = PendingAppend { batches, carrier, acks, origin, epoch, transaction, reply };
        inner.pending.push_back(append);
        if inner.writing || inner.held {
            return outcome;
        }
        inner.writing = true;
        drop(inner);
        self.append_pending();
        outcome
    }

    /// Writes what is pending, for everybody who asked meanwhile too.
    pub(super) fn append_pending(self: &Arc<Self>) {
        for _ in 0..ROUNDS_MAX {
            if !self.append_round() {
                return;
            }
        }
        // The others never stop to ask, and whoever began has a client of its own to serve.
        let partition = Arc::clone(self);
        tokio::spawn(async move {
            while partition.append_round() {
                yield_now().await;
            }
        });
    }

    /// Writes what is pending now. False where nothing was, so that nobody writes any more.
    fn append_round(self: &Arc<Self>) -> bool {
        let (pending, leader_epoch, is_new_leader, config) = {
            let mut inner = self.inner.lock();
            // A leader's next epoch must not wait for a moment in which nobody asks.
            self.take_up_role(&mut inner);
            if inner.pending.is_empty() || inner.held {
                inner.writing = false;
                self.change_role(inner);
                return false;
            }
            let leader_epoch = inner.role.leader().map(Leader::leader_epoch);
            let is_new_leader = self.shared.now_ms() < inner.new_leader_until_ms;
            let pending = std::mem::take(&mut inner.pending);
            (pending, leader_epoch, is_new_leader, Arc::clone(&inner.config))
        };
        let outcomes = self.write_all(pending, leader_epoch, is_new_leader, &config);
        let mut inner = self.inner.lock();
        for (append, outcome) in outcomes {
            inner.settle(append, outcome, leader_epoch);
        }
        self.count_own(&mut inner);
        true
    }

    fn write_all(
        &self,
        pending: VecDeque<PendingAppend>,
        leader_epoch: Option<LeaderEpoch>,
        is_new_leader: bool,
        config: &TopicConfig,
    ) -> Outcomes {
        let (rejections, to) = (&self.shared.rejections, self.destination());
        let now_ms = self.shared.now_ms();
        let write = |mut append: PendingAppend| {
            let first = append.batches.first().map_or(&[][..], |first| &first[..]);
            if append.origin == Origin::Client
                && rejections.may_overtake(to, first, is_new_leader, now_ms)
            {
                append.origin = Origin::ClientAfterRefusal;
            }
            let outcome = match leader_epoch {
                Some(epoch) if append.epoch.is_none_or(|wanted| wanted == epoch) => {
                    self.write(&append, epoch, config)
                }
                _ => Err(AppendError::NotLeader),
            };
            match &outcome {
                Ok(_) => rejections.appended(to, first, now_ms),
                Err(AppendError::NotLeader | AppendError::OutOfTurn) => {
                    self.note_rejected(&append.batches);
                }
                Err(_) => {}
            }
            (append, outcome)
        };
        pending.into_iter().map(write).collect()
    }

    pub(super) fn destination(&self) -> Destination<'_> {
        Destination { id: self.id, topic: &self.topic }
    }

    /// Records that the producer will retry these batches, so that later ones do not overtake them.
    pub(crate) fn note_rejected(&self, batches: &[Bytes]) {
        if let Some(first) = batches.first() {
            self.shared.rejections.rejected(self.destination(), first, self.shared.now_ms());
        }
    }

    fn write(
        &self,
        append: &PendingAppend,
        leader_epoch: LeaderEpoch,
        config: &TopicConfig,
    ) -> Result<Written, AppendError> {
        let now_ms = self.shared.clock.wall_ms();
        let stamped = config.message_timestamp_type == TimestampType::LogAppendTime;
        let how = log::Append {
            origin: append.origin,
            leader_epoch,
            log_append_time_ms: stamped.then_some(now_ms),
            now_ms,
        };
        let log = self.log();
        let write = || log.append_stamped(&append.batches, how).map_err(AppendError::from);
        let written = match &append.transaction {
            None => write(),
            Some(check) => self.write_checked(&log, check, write),
        };
        let (appended, headers) = written.map_err(|error| match error {
            // OUT_OF_ORDER_SEQUENCE_NUMBER means that records are lost. A producer then bumps its
            // epoch and can duplicate its unacknowledged batches in every partition.
            AppendError::Log(log::AppendError::OutOfOrderSequence { .. })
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

    /// Counts what this replica holds by now towards the high watermark, and has it flushed and sent
    /// on.
    pub(super) fn count_own(self: &Arc<Self>, inner: &mut Inner) {
        let now_ms = self.shared.now_ms();
        let Role::Leading(leading) = &mut inner.role else { return };
        let end = self.log().log_end_offset();
        let mistaken = Planted::of_process(&Bug::ALL).is(Bug::AcknowledgeBeforeFlush);
        let unflushed = inner.config.flush_messages > 1 || mistaken;
        let acknowledged = if unflushed { end } else { inner.flushed };
        leading.core.handle_appended(end, now_ms);
        leading.core.handle_own_acknowledged(acknowledged, now_ms);
        self.lead_on(inner);
        // If the topic was just set to flush later, no flush may follow for long.
        inner.writes.complete(acknowledged, inner.high_watermark);
        self.flush_if_due(inner);
    }
}

impl Inner {
    fn settle(
        &mut self,
        append: PendingAppend,
        outcome: Result<Written, AppendError>,
        epoch: Option<LeaderEpoch>,
    ) {
        let Written { appended, end, headers } = match outcome {
            Ok(written) => written,
            Err(error) => return drop(append.reply.send(Err(error))),
        };
        let bytes: usize = append.batches.iter().map(Bytes::len).sum();
        self.uncommitted_bytes += i64::try_from(bytes).unwrap_or(i64::MAX);
        let leads_on = self.role.leader().map(Leader::leader_epoch) == epoch;
        if let (true, Role::Leading(leading)) = (leads_on, &mut self.role) {
            leading.keep(&headers, &append.batches, append.carrier.bytes);
        }
        let until = match append.acks {
            Acks::None => return drop(append.reply.send(Ok(appended))),
            Acks::Leader if self.config.flush_messages > 1 => {
                return drop(append.reply.send(Ok(appended)));
            }
            _ if !leads_on => return drop(append.reply.send(Err(AppendError::NotLeader))),
            Acks::Leader => Until::Flushed,
            Acks::All => Until::Committed,
        };
        self.writes.push(end, until, appended, append.reply);
    }

    /// The high watermark rose from `former`.
    pub(super) fn handle_committed(&mut self, former: Offset, log: &Log) {
        if log.release_transactions(self.high_watermark) {
            // The last stable offset may have passed many more bytes than the marker has.
            self.fetches.handle_change();
        }
        let end = log.log_end_offset();
        self.writes.complete(self.flushed, self.high_watermark);
        // As if all records were of one size. A fetch that wakes early looks again and goes on waiting.
        let risen = i128::from(self.high_watermark.since(former));
        let waited = i128::from(end.since(former)).max(risen);
        let bytes = (i128::from(self.uncommitted_bytes) * risen / waited) as i64;
        self.uncommitted_bytes -= bytes;
        self.fetches.handle_bytes(bytes.max(1));
    }
}
