//! Reads the records that a replica has evicted, through the node's [`TierReader`].
//!
//! A failure of the store is a [`LogError::Storage`] that leaves the directory online, so clients
//! retry it. Only the log decides that an offset is out of range.

use std::{io, ops::Range, sync::Arc};

use ottla_core::{base::Offset, protocol::batch::Batch};
use ottla_log::{LogError, OpenTransactions, Operation, ReadLimits, StorageError};
use ottla_tiering::{
    tier::Place,
    tier_reader::{ReadError, RemoteRead, Replica, TierReader},
};

use super::{FetchError, Isolation, Partition, PartitionRead, ReadRequest, Source, fetch::Records};

impl Partition {
    /// `None` on a node without an object store.
    pub fn tier_reader(&self) -> Option<&TierReader> {
        self.shared.tier_reader.get()
    }

    pub fn is_evicted(&self, offset: Offset) -> bool {
        self.log.load().evicted_offsets().is_some_and(|evicted| evicted.contains(&offset))
    }

    /// [`Self::fetch_blocking`] for an evicted offset. It does not wait if the records are cached.
    /// Without `may_download`, it returns none unless they are.
    pub async fn fetch_remote(
        self: Arc<Self>,
        request: ReadRequest,
        may_download: bool,
    ) -> Result<PartitionRead, FetchError> {
        let ReadRequest { from, max_bytes, at_least_one, isolation, source } = request;
        let (epoch, offsets) = self.readable_offsets(source)?;
        let Some(replica) = self.evicted().filter(|replica| replica.evicted.contains(&from)) else {
            return self.fetch_local(request).await;
        };
        let upper_bound = offsets.visible_end(isolation);
        let limits = ReadLimits { upper_bound, max_bytes, at_least_one };
        let needs_aborted = isolation == Isolation::ReadCommitted;
        let read = RemoteRead { from, limits, needs_aborted, may_download };
        let outcome = self.required_reader()?.read(&replica, read).await;

        // A new role may have truncated the log, and retention may have deleted the records.
        let (current_epoch, offsets) = self.readable_offsets(source)?;
        if current_epoch != epoch {
            return Err(FetchError::NotLeader);
        }
        if from < offsets.log_start_offset {
            let (start, end) = (offsets.log_start_offset, self.log().log_end_offset());
            return Err(LogError::OffsetOutOfRange { offset: from, start, end }.into());
        }
        let read =
            PartitionRead { is_remote: true, ..PartitionRead::without_records(offsets, request) };
        let mut batches = match outcome {
            Ok(batches) => batches,
            Err(ReadError::NotCached) => return Ok(read),
            Err(error) => return Err(self.remote_error(error)),
        };
        if batches.len_bytes() > 0 {
            let is_cut = batches.end_offset < offsets.visible_end(isolation);
            let aborted = std::mem::take(&mut batches.aborted);
            let records = Some(Records::remote(batches, Arc::clone(self.io())));
            return Ok(PartitionRead { records, aborted, is_cut, ..read });
        }
        if batches.end_offset < replica.evicted.end {
            return Ok(read);
        }
        // Compaction had left no record in the rest of the evicted range.
        let local = self.fetch_local(ReadRequest { from: replica.evicted.end, ..request }).await?;
        Ok(PartitionRead { is_at_end: read.is_at_end, is_remote: true, ..local })
    }

    async fn fetch_local(
        self: Arc<Self>,
        request: ReadRequest,
    ) -> Result<PartitionRead, FetchError> {
        let io = Arc::clone(self.io());
        let read = io.read.run(move || self.fetch_blocking(request)).await;
        read.map_err(|_| FetchError::NotLeader)?
    }

    /// The committed batches from an evicted offset on, as bytes, for a leader.
    pub(super) async fn read_evicted(
        self: &Arc<Self>,
        from: Offset,
        max_bytes: u32,
    ) -> Result<Vec<u8>, FetchError> {
        let isolation = Isolation::ReadUncommitted;
        let source = Source::Leader;
        let request = ReadRequest { from, max_bytes, at_least_one: true, isolation, source };
        let Some(records) = Arc::clone(self).fetch_remote(request, true).await?.records else {
            return Ok(Vec::new());
        };
        let copy = move || {
            let mut bytes = vec![0; records.len_bytes() as usize];
            records.read_at(0, &mut bytes).map(|()| bytes)
        };
        let bytes = self.io().read.run(copy).await.map_err(|_| FetchError::NotLeader)?;
        bytes.map_err(|error| self.remote_error(error))
    }

    /// [`TierReader::batch_for_timestamp`] from the log start offset on.
    pub async fn evicted_batch_for_timestamp(
        &self,
        timestamp_ms: i64,
        offsets: Range<Offset>,
    ) -> Result<Option<Batch>, FetchError> {
        let Some(replica) = self.evicted() else { return Ok(None) };
        let offsets = offsets.start.max(replica.evicted.start)..offsets.end;
        let found = self.required_reader()?.batch_for_timestamp(&replica, timestamp_ms, offsets);
        found.await.map_err(|error| self.remote_error(error))
    }

    /// See [`TierReader::newest_batches`].
    pub async fn newest_evicted_batches(
        &self,
        at_least_ms: i64,
        end: Offset,
    ) -> Result<Vec<Batch>, FetchError> {
        let Some(replica) = self.evicted() else { return Ok(Vec::new()) };
        let found = self.required_reader()?.newest_batches(&replica, at_least_ms, end);
        found.await.map_err(|error| self.remote_error(error))
    }

    /// [`TierReader::uploaded_end`] for the topic's current remote incarnation.
    pub async fn uploaded_end(&self, incarnation: u64) -> Result<Option<Offset>, FetchError> {
        let log = self.log();
        let replica = self.replica(incarnation, log.log_start_offset()..log.local_start_offset());
        let end = self.required_reader()?.uploaded_end(&replica);
        end.await.map_err(|error| self.remote_error(error))
    }

    /// The transactions that are open at an evicted offset. `Ok(None)` if the store cannot supply
    /// them, and an error if a later attempt may succeed. Logs both.
    pub(super) async fn open_transactions_at(
        &self,
        offset: Offset,
    ) -> Result<Option<OpenTransactions>, ()> {
        let reader = self.required_reader().or(Err(()))?;
        let replica = self.evicted().ok_or(())?;
        let log = self.log();
        let now_ms = self.shared.clock.wall_ms();
        match reader.open_transactions(&replica, offset, now_ms).await {
            Ok(open) => Ok(Some(open)),
            Err(error) if error.is_permanent() => {
                tracing::error!(
                    log = log.name(), %offset, %error,
                    "cannot find the open transactions where a mirror is truncated; this replica \
                     drops all its records and copies them again"
                );
                Ok(None)
            }
            Err(error) => {
                if let Some(suppressed) = self.shared.missing_store.permits() {
                    tracing::warn!(
                        log = log.name(), %offset, %error, suppressed,
                        "the truncation of a mirror waits for the object store"
                    );
                }
                Err(())
            }
        }
    }

    /// `None` if nothing is evicted.
    fn evicted(&self) -> Option<Replica> {
        let log = self.log();
        Some(self.replica(log.evicted_incarnation()?, log.evicted_offsets()?))
    }

    fn replica(&self, incarnation: u64, evicted: Range<Offset>) -> Replica {
        let log = self.log();
        Replica {
            place: Place { id: self.id(), incarnation },
            topic: Arc::clone(self.topic()),
            evicted,
            log_end_offset: log.log_end_offset(),
            epochs: log.leader_epochs(),
        }
    }

    fn required_reader(&self) -> Result<&TierReader, FetchError> {
        self.tier_reader().ok_or_else(|| {
            let error = "the node has no object store; set ottla.remote.url and restart it";
            if let Some(suppressed) = self.shared.missing_store.permits() {
                let (topic, partition) = (&**self.topic(), self.id().partition);
                tracing::warn!(topic, %partition, suppressed, "cannot read evicted records: {error}");
            }
            self.remote_error(error)
        })
    }

    fn remote_error(
        &self,
        error: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> FetchError {
        let path = format!("the remote records of {}-{}", self.topic(), self.id().partition);
        let source = Arc::new(io::Error::other(error));
        LogError::Storage(StorageError { operation: Operation::Read, path, source }).into()
    }
}
