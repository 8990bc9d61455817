//! The replica of a mirror partition: who may write to it, the preparation of its log for a role,
//! and the [`MirrorLog`] of its leader.
//!
//! Invariants:
//! - A change of the mirror state ends the role and fails the queued appends. So an append is written
//!   in the phase that admitted it, or not at all.
//! - No role starts before the log has applied the mirror state. Followers truncate their own logs,
//!   and then subscribe with a prefix of the leader's.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_core::{
    base::{LeaderEpoch, Offset},
    link::{LocalError, MirrorLog, MirrorPartition, MirrorPosition, OpenTransaction, Phase},
    protocol::batch::Header,
};
use ottla_log::{FileSlice, Log, LogError, Origin};
use parking_lot::MutexGuard;

use super::{
    Acks, AppendError, Assignment, Carrier, FetchError, Inner, Isolation, Partition, ReadRequest,
    ReplicaStorage, Source, transactions::WriteCheck,
};
use crate::leader::Leader;

/// How often a promotion checks whether the ISR has stored the log start offset.
const ISR_POLL: Duration = Duration::from_millis(20);
/// How often a truncation into evicted records tries to reach the object store.
const STORE_RETRY: Duration = Duration::from_secs(1);

impl Inner {
    /// The phase, if clients may not write.
    pub(super) fn read_only_phase(&self) -> Option<Phase> {
        let phase = self.mirror.as_ref()?.phase;
        (!matches!(phase, Phase::Writable { .. })).then_some(phase)
    }

    /// The error for an append that the phase does not admit.
    pub(super) fn mirror_error(&self, origin: Origin, batches: &[Bytes]) -> Option<AppendError> {
        let is_control =
            |batch: &Bytes| Header::parse(batch).is_ok_and(|header| header.is_control());
        match (self.read_only_phase(), origin) {
            (None, Origin::Mirror) => Some(AppendError::NotLeader),
            (None, _) | (Some(Phase::Copying), Origin::Mirror) => None,
            (Some(_), Origin::Mirror) if batches.iter().all(is_control) => None,
            (Some(_), _) => Some(AppendError::ReadOnlyMirror),
        }
    }

    /// The mirror state that the log must apply before the next role starts.
    pub(super) fn unprepared_mirror(&self, storage: &ReplicaStorage) -> Option<MirrorPartition> {
        let mirror = self.mirror.as_deref()?;
        // An image that gives this process no role may be older than the log.
        let is_active = !matches!(self.next_role, None | Some(Assignment::Rest));
        (is_active && !storage.log().mirror_epochs().is_prepared_for(mirror)).then_some(*mirror)
    }
}

impl Partition {
    /// This node's leadership of a read-only mirror in `leader_epoch`. Waits for a pending role
    /// change and its truncation. `None` if the node then does not lead in that epoch, if the
    /// partition is writable, or if its log is offline.
    pub async fn mirror_log(
        self: &Arc<Self>,
        leader_epoch: LeaderEpoch,
    ) -> Option<Arc<dyn MirrorLog>> {
        self.role_taken_up().await;
        let inner = self.state.lock();
        inner.role.leader().filter(|leader| leader.leader_epoch() == leader_epoch)?;
        let phase = inner.read_only_phase().filter(|_| !self.storage.is_offline())?;
        Some(Arc::new(Leadership { partition: Arc::clone(self), leader_epoch, phase }))
    }

    /// Applies `mirror` to the log, and then starts the next role. This uses the background threads,
    /// so that the promotion of many partitions does not delay the flushes of others.
    pub(super) fn prepare_mirror(
        self: &Arc<Self>,
        mut inner: MutexGuard<'_, Inner>,
        mirror: MirrorPartition,
    ) {
        inner.retire(&self.storage, &self.shared);
        assert!(!inner.writing, "a mirror is prepared only while the log has no writer");
        inner.writing = true;
        // Otherwise a checkpoint could store a high watermark that covers the discarded offsets.
        let committed = std::mem::replace(&mut inner.high_watermark, Offset::ZERO);
        drop(inner);
        let partition = Arc::clone(self);
        tokio::spawn(async move {
            let preparing = Arc::clone(&partition);
            let evicted = partition.log().evicted_truncation(&mirror);
            let open = match evicted {
                Some(offset) => partition.storage.open_transactions_at(offset).await,
                None => Ok(None),
            };
            // The role change below retries immediately, so this pause keeps it from spinning.
            if open.is_err() {
                tokio::time::sleep(STORE_RETRY).await;
            }
            let prepare = move || {
                let _deleting = preparing.deleting.lock();
                let log = preparing.log();
                match open {
                    Ok(open) if log.evicted_truncation(&mirror) == evicted => {
                        log.prepare_mirror_with(&mirror, open)
                    }
                    // The role change below repeats it.
                    _ => Ok(()),
                }
            };
            let outcome = partition.io().background.run(prepare).await;
            let lacks_space = matches!(&outcome, Ok(Err(error)) if error.is_no_space());
            if lacks_space {
                // The role change below repeats it.
                tokio::time::sleep(crate::SPACE_RETRY).await;
            }
            let mut inner = partition.state.lock();
            let log = partition.log();
            inner.writing = false;
            inner.high_watermark =
                committed.min(log.log_end_offset()).max(log.local_start_offset());
            inner.flushed = log.flushed_offset();
            log.producers().high_watermark_moved(inner.high_watermark);
            if !lacks_space && !matches!(outcome, Ok(Ok(()))) {
                // The log is deleted, its directory has logged a failure, or the node is stopping.
                inner.next_role = None;
                inner.fetches.handle_change();
            }
            partition.change_role(inner);
        });
    }
}

/// One leadership of this node over a read-only mirror.
#[derive(Debug, Clone)]
struct Leadership {
    partition: Arc<Partition>,
    leader_epoch: LeaderEpoch,
    phase: Phase,
}

impl Leadership {
    fn leader<'a>(&self, inner: &'a Inner) -> Option<&'a Leader> {
        inner.role.leader().filter(|leader| leader.leader_epoch() == self.leader_epoch)
    }

    async fn raise_log_start(&self, offset: Offset) -> Result<(), LocalError> {
        let position = self.position()?;
        if offset.min(position.high_watermark) <= position.log_start_offset {
            return Ok(());
        }
        let this = self.clone();
        let delete = move || {
            this.partition.delete_checked(|inner| {
                let committed = this.leader(inner).ok_or(FetchError::NotLeader)?;
                Ok((offset.min(committed.high_watermark()), committed.high_watermark()))
            })
        };
        match self.partition.io().background.run(delete).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(FetchError::Log(error))) => Err(log_error(&error)),
            Ok(Err(_)) | Err(_) => Err(LocalError::NotLeader),
        }
    }

    /// Reads the batches that `find` locates, on the directory's read threads.
    async fn read_slice(
        &self,
        find: impl Fn(&Log) -> Result<Option<FileSlice>, LogError> + Send + 'static,
    ) -> Result<Option<Bytes>, LocalError> {
        let partition = Arc::clone(&self.partition);
        let read = move || {
            let slice = partition.storage.with_log(find).map_err(|error| log_error(&error))?;
            let Some(slice) = slice else { return Ok(None) };
            let mut bytes = vec![0; slice.len_bytes as usize];
            slice.read_at(0, &mut bytes).map_err(|_| LocalError::Storage)?;
            Ok(Some(Bytes::from(bytes)))
        };
        let outcome = self.partition.io().read.run(read).await;
        // If the leadership has ended, a truncation may have changed the bytes.
        self.position()?;
        outcome.unwrap_or(Err(LocalError::NotLeader))
    }

    /// The committed batches from an evicted offset on, as bytes.
    async fn copy_evicted(&self, from: Offset, max_bytes: u32) -> Result<Vec<u8>, FetchError> {
        let isolation = Isolation::ReadUncommitted;
        let source = Source::Leader;
        let request = ReadRequest { from, max_bytes, at_least_one: true, isolation, source };
        let Some(records) = Arc::clone(&self.partition).fetch_remote(request, true).await?.records
        else {
            return Ok(Vec::new());
        };
        let copy = move || {
            let mut bytes = vec![0; records.len_bytes() as usize];
            records.read_at(0, &mut bytes).map(|()| bytes)
        };
        let bytes = self.partition.io().read.run(copy).await.map_err(|_| FetchError::NotLeader)?;
        bytes.map_err(|error| self.partition.storage.remote_error(error))
    }

    async fn read_evicted(&self, from: Offset, max_bytes: u32) -> Result<Bytes, LocalError> {
        let outcome = self.copy_evicted(from, max_bytes).await;
        self.position()?;
        outcome.map(Bytes::from).map_err(|error| match error {
            FetchError::Log(error) => log_error(&error),
            _ => LocalError::NotLeader,
        })
    }
}

impl MirrorLog for Leadership {
    fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    fn phase(&self) -> Phase {
        self.phase
    }

    fn position(&self) -> Result<MirrorPosition, LocalError> {
        let inner = self.partition.state.lock();
        let log = self.partition.log();
        log.check_online().map_err(|_| LocalError::Storage)?;
        let leader = self.leader(&inner).ok_or(LocalError::NotLeader)?;
        Ok(MirrorPosition {
            log_start_offset: log.log_start_offset(),
            high_watermark: leader.high_watermark(),
            log_end_offset: log.log_end_offset(),
        })
    }

    fn is_damaged(&self) -> bool {
        self.partition.log().segments().is_damaged()
    }

    fn open_transactions(&self) -> Vec<OpenTransaction> {
        let producers = self.partition.log().producers().active();
        let open = producers.into_iter().filter_map(|producer| {
            Some(OpenTransaction {
                producer_id: producer.producer_id,
                producer_epoch: producer.epoch,
                first_offset: producer.txn_first_offset?,
                last_timestamp_ms: producer.last_timestamp_ms,
            })
        });
        let mut open: Vec<_> = open.collect();
        open.sort_by_key(|transaction| transaction.first_offset);
        open
    }

    fn read(&self, from: Offset, max_bytes: usize) -> BoxFuture<'_, Result<Bytes, LocalError>> {
        let max_bytes = u32::try_from(max_bytes).unwrap_or(u32::MAX);
        let find = move |log: &Log| log.read(from, log.log_end_offset(), max_bytes, true);
        Box::pin(async move {
            if self.partition.storage.is_evicted(from) {
                return self.read_evicted(from, max_bytes).await;
            }
            Ok(self.read_slice(find).await?.unwrap_or_default())
        })
    }

    fn batch_before(&self, offset: Offset) -> BoxFuture<'_, Result<Option<Bytes>, LocalError>> {
        Box::pin(async move {
            let local = self.read_slice(move |log| log.batch_before(offset)).await?;
            let evicted = self.partition.log().evicted().offsets();
            let Some(evicted) = evicted.filter(|range| local.is_none() && range.start < offset)
            else {
                return Ok(local);
            };
            // If compaction had removed that offset, the read returns a later batch.
            let batch = self.read_evicted(offset.min(evicted.end).plus(-1), 0).await?;
            let is_before = Header::parse(&batch).is_ok_and(|header| header.base_offset < offset);
            Ok(is_before.then_some(batch))
        })
    }

    fn append(
        &self,
        expected_end: Offset,
        batches: Vec<Bytes>,
    ) -> BoxFuture<'static, Result<(), LocalError>> {
        // The batches are slices of a response of unknown size, which the tail must not keep alive.
        let carrier = Carrier { bytes: usize::MAX, memory: None };
        let epoch = Some(self.leader_epoch);
        let check = Some(WriteCheck::LogEnd(expected_end));
        let outcome = self.partition.append_checked(
            epoch,
            check,
            batches,
            carrier,
            Acks::All,
            Origin::Mirror,
        );
        Box::pin(async move {
            let outcome = outcome.await.unwrap_or(Err(AppendError::NotLeader));
            outcome.map(drop).map_err(|error| append_error(&error))
        })
    }

    /// Completes when the log start offset is durable: on this node, and during a promotion on the
    /// whole ISR.
    fn delete_before(&self, offset: Offset) -> BoxFuture<'_, Result<(), LocalError>> {
        Box::pin(async move {
            self.raise_log_start(offset).await?;
            if self.position()?.log_start_offset == Offset::ZERO {
                return Ok(());
            }
            // An earlier call or leader may have raised the offset without storing it.
            let stored = self.partition.checkpoint_for_leader().await;
            stored.map_err(|_| LocalError::NotLeader)?.map_err(|error| log_error(&error))?;
            let state = &self.partition.state;
            while self.phase != Phase::Copying
                && !state.isr_has_log_start(self.leader_epoch).or(Err(LocalError::NotLeader))?
            {
                tokio::time::sleep(ISR_POLL).await;
            }
            Ok(())
        })
    }

    fn end_before_epoch(&self, epoch: LeaderEpoch) -> Offset {
        self.partition.log().epochs().end_before(epoch)
    }
}

const fn log_error(error: &LogError) -> LocalError {
    match error {
        LogError::Closed(_) => LocalError::NotLeader,
        LogError::OffsetOutOfRange { .. } => LocalError::OffsetOutOfRange,
        LogError::Storage(_) | LogError::Corrupt { .. } | LogError::Offline { .. } => {
            LocalError::Storage
        }
    }
}

const fn append_error(error: &AppendError) -> LocalError {
    match error {
        AppendError::NotLeader => LocalError::NotLeader,
        AppendError::NotEnoughReplicas => LocalError::NotEnoughReplicas,
        AppendError::Log(ottla_log::AppendError::Log(error)) => log_error(error),
        AppendError::Log(ottla_log::AppendError::UnexpectedOffset { .. }) => {
            LocalError::UnexpectedEnd
        }
        // `ReadOnlyMirror` means records in a stopping partition.
        AppendError::Log(_)
        | AppendError::ReadOnlyMirror
        | AppendError::OutOfTurn
        | AppendError::TransactionEnded => LocalError::Malformed,
    }
}
