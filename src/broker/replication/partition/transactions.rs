//! The leader's part in transactions: guarded appends (KIP-890) and markers (KIP-1228).
//!
//! A transactional batch must not be appended after its transaction's marker, because no coordinator
//! would end the transaction that it opens. So the leader takes a [`TxnGuard`] before it contacts the
//! coordinator, and appends only if the guard is still valid. A marker that may end the transaction
//! invalidates the guard, and so does a new leader epoch, in which markers may have been replicated.
//!
//! Invariant: checks and invalidations run in the partition's single writer, so they are atomic with
//! the writes.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicBool, Ordering},
};

use ottla_core::{
    base::{LeaderEpoch, Offset, ProducerEpoch},
    protocol::batch::{Batch, Header, Marker},
};
use ottla_log::{ActiveProducer, Log, Origin};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{Acks, AppendError, Appended, Partition, append::Carrier};
use crate::leader::Leader;

/// How a producer adds partitions to its transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TxnProtocol {
    /// With AddPartitionsToTxn. Consecutive transactions share an epoch.
    Explicit,
    /// With its first batch (transaction version 2). Each transaction has a new epoch.
    Implicit,
}

/// A transactional batch that may be appended as long as its transaction has not ended.
#[derive(Debug)]
pub struct TxnGuard {
    batch: Batch,
    protocol: TxnProtocol,
    leader_epoch: LeaderEpoch,
    origin: Origin,
    /// `None` if the transaction was already open in this partition.
    ticket: Option<Arc<Ticket>>,
}

#[derive(Debug)]
struct Ticket {
    header: Header,
    is_revoked: AtomicBool,
}

/// The tickets of a partition's guards. There is at most one for each batch of an in-flight request.
#[derive(Debug, Default)]
pub(super) struct TxnGuards(Mutex<Vec<Weak<Ticket>>>);

/// What the writer checks before an append.
#[derive(Debug)]
pub(super) enum WriteCheck {
    Batch(Box<TxnGuard>),
    Marker(Marker),
    /// The log must end at this offset.
    LogEnd(Offset),
}

impl TxnGuard {
    /// Whether the batch would open the transaction here, which the coordinator has to confirm.
    pub const fn needs_coordinator(&self) -> bool {
        self.ticket.is_some()
    }

    pub const fn batch(&self) -> &Batch {
        &self.batch
    }

    fn check(&self, log: &Log) -> Result<(), AppendError> {
        let header = self.batch.header();
        let producer = log.producers().find(header.producer_id);
        // Neither case opens a transaction: the batch joins an open one, or is not written again.
        if is_open(producer, header)? || log.producers().is_duplicate(header) {
            return Ok(());
        }
        if self.ticket.as_ref().is_none_or(|ticket| ticket.is_revoked.load(Ordering::Relaxed)) {
            return Err(AppendError::TransactionEnded);
        }
        // The log accepts any sequence from a producer that it does not know.
        let is_first = producer.is_none_or(|producer| producer.last_sequence < 0);
        if self.protocol == TxnProtocol::Implicit && is_first && header.base_sequence != 0 {
            let (producer_id, found) = (header.producer_id, header.base_sequence);
            return Err(ottla_log::AppendError::OutOfOrderSequence {
                producer_id,
                found,
                last: -1,
            }
            .into());
        }
        Ok(())
    }
}

impl TxnGuards {
    fn issue(&self, header: Header) -> Arc<Ticket> {
        let ticket = Arc::new(Ticket { header, is_revoked: AtomicBool::new(false) });
        let mut tickets = self.0.lock();
        // Dropped guards are swept only before the vector would grow.
        if tickets.len() == tickets.capacity() {
            tickets.retain(|ticket| ticket.strong_count() > 0);
        }
        tickets.push(Arc::downgrade(&ticket));
        ticket
    }

    fn revoke(&self, marker: &Marker) {
        self.0.lock().retain(|ticket| {
            let Some(ticket) = ticket.upgrade() else { return false };
            let Header { producer_id, producer_epoch, .. } = ticket.header;
            // A version 2 marker has the epoch of the next transaction, whose first batch is often
            // waiting for it already.
            let is_earlier = marker.producer_epoch < producer_epoch
                || marker.producer_epoch == producer_epoch && bumps_epoch(marker);
            if marker.producer_id == producer_id && !is_earlier {
                ticket.is_revoked.store(true, Ordering::Relaxed);
            }
            true
        });
    }

    /// Calls `write` if `check` passes. Only the writer calls this.
    pub(super) fn write_checked<T>(
        &self,
        log: &Log,
        check: &WriteCheck,
        write: impl FnOnce() -> Result<T, AppendError>,
    ) -> Result<T, AppendError> {
        match check {
            WriteCheck::Batch(guard) => guard.check(log).and_then(|()| write()),
            WriteCheck::Marker(marker) => {
                check_marker(log, marker)?;
                // A marker that was not written ends no transaction, so it revokes no guard.
                write().inspect(|_| self.revoke(marker))
            }
            &WriteCheck::LogEnd(found) => match log.log_end_offset() {
                end if end == found => write(),
                end => Err(ottla_log::AppendError::UnexpectedOffset { found, end }.into()),
            },
        }
    }
}

impl Partition {
    /// Starts the append of a validated transactional batch. If the guard
    /// [needs the coordinator](TxnGuard::needs_coordinator), the caller contacts it after this call
    /// and before [`Self::append_guarded`].
    pub fn guard_transaction(
        &self,
        batch: Batch,
        protocol: TxnProtocol,
    ) -> Result<TxnGuard, AppendError> {
        let (leader_epoch, is_read_only) = {
            let inner = self.state.lock();
            (inner.role.leader().map(Leader::leader_epoch), inner.read_only_phase().is_some())
        };
        let Some(leader_epoch) = leader_epoch else {
            self.note_rejected(std::slice::from_ref(batch.bytes()));
            return Err(AppendError::NotLeader);
        };
        // Before the coordinator adds a partition that could never take the marker.
        if is_read_only {
            return Err(AppendError::ReadOnlyMirror);
        }
        let header = *batch.header();
        let is_open = is_open(self.log().producers().find(header.producer_id), &header)?;
        let ticket = (!is_open).then(|| self.txn_guards.issue(header));
        // The record of an earlier rejection may expire while the coordinator is slow.
        let rejections = &self.shared.rejections;
        let now_ms = self.shared.now_ms();
        let may_overtake =
            rejections.may_overtake(self.storage.destination(), batch.bytes(), false, now_ms);
        let origin = if may_overtake { Origin::ClientAfterRefusal } else { Origin::Client };
        Ok(TxnGuard { batch, protocol, leader_epoch, origin, ticket })
    }

    /// Appends the guard's batch, like [`Self::append`].
    pub fn append_guarded(
        self: &Arc<Self>,
        guard: TxnGuard,
        carrier: Carrier,
        acks: Acks,
    ) -> oneshot::Receiver<Result<Appended, AppendError>> {
        let epoch = Some(guard.leader_epoch);
        let origin = guard.origin;
        let batches = vec![guard.batch.bytes().clone()];
        let check = Some(WriteCheck::Batch(Box::new(guard)));
        self.append_checked(epoch, check, batches, carrier, acks, origin)
    }

    /// Appends a transaction marker. The outcome arrives when it is committed. A retry is appended
    /// again, so that it too is acknowledged only when the transaction's end is durable.
    pub fn append_marker(
        self: &Arc<Self>,
        marker: Marker,
    ) -> oneshot::Receiver<Result<Appended, AppendError>> {
        let batch = marker.batch(self.shared.clock.wall_ms());
        let carrier = Carrier { bytes: batch.len(), memory: None };
        let check = Some(WriteCheck::Marker(marker));
        self.append_checked(None, check, vec![batch], carrier, Acks::All, Origin::Coordinator)
    }

    /// The records between the last stable offset and the high watermark.
    pub fn last_stable_offset_lag(&self) -> i64 {
        let inner = self.state.lock();
        inner.high_watermark.since(inner.last_stable_offset(&self.storage, inner.high_watermark))
    }
}

/// Whether the batch's producer has a transaction open at the batch's epoch. Fails if it is fenced.
fn is_open(producer: Option<ActiveProducer>, header: &Header) -> Result<bool, AppendError> {
    let Some(ActiveProducer { producer_id, epoch: current, txn_first_offset, .. }) = producer
    else {
        return Ok(false);
    };
    let found = header.producer_epoch;
    if found < current {
        return Err(
            ottla_log::AppendError::InvalidProducerEpoch { producer_id, found, current }.into()
        );
    }
    Ok(found == current && txn_first_offset.is_some())
}

/// Whether the marker's epoch is known to be greater than that of the transaction that it ends.
fn bumps_epoch(marker: &Marker) -> bool {
    marker.transaction_version >= 2 && marker.producer_epoch != ProducerEpoch(i16::MAX)
}

/// Rejects a late duplicate of the previous transaction's marker, which would end the open one. The
/// log rejects older producer epochs and coordinator epochs.
fn check_marker(log: &Log, marker: &Marker) -> Result<(), ottla_log::AppendError> {
    let Marker { producer_id, producer_epoch: found, .. } = *marker;
    let open =
        log.producers().find(producer_id).filter(|producer| producer.txn_first_offset.is_some());
    if bumps_epoch(marker) && open.is_some_and(|producer| producer.epoch == found) {
        return Err(ottla_log::AppendError::InvalidProducerEpoch {
            producer_id,
            found,
            current: found,
        });
    }
    Ok(())
}
