//! Reads the records that a replica has evicted, through the node's [`TierReader`].
//!
//! A failure of the store is a [`LogError::Storage`] that leaves the directory online, so clients
//! retry it. Only the log decides that an offset is out of range.

use std::{io, ops::Range, sync::Arc};

use ottla_core::{base::Offset, protocol::batch::Batch};
use ottla_log::{LogError, OpenTransactions, Operation, StorageError};
use ottla_tiering::{
    tier::Place,
    tier_reader::{Replica, TierReader},
};

use super::ReplicaStorage;
use crate::FetchError;

impl ReplicaStorage {
    /// `None` on a node without an object store.
    pub fn tier_reader(&self) -> Option<&TierReader> {
        self.shared.tier_reader.get()
    }

    pub fn is_evicted(&self, offset: Offset) -> bool {
        self.log.load().evicted().offsets().is_some_and(|evicted| evicted.contains(&offset))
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
    pub(crate) async fn open_transactions_at(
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
    pub(crate) fn evicted(&self) -> Option<Replica> {
        let log = self.log();
        Some(self.replica(log.evicted().incarnation()?, log.evicted().offsets()?))
    }

    fn replica(&self, incarnation: u64, evicted: Range<Offset>) -> Replica {
        let log = self.log();
        Replica {
            place: Place { id: self.id(), incarnation },
            topic: Arc::clone(self.topic()),
            evicted,
            log_end_offset: log.log_end_offset(),
            epochs: log.epochs().all(),
        }
    }

    pub(crate) fn required_reader(&self) -> Result<&TierReader, FetchError> {
        self.tier_reader().ok_or_else(|| {
            let error = "the node has no object store; set ottla.remote.url and restart it";
            if let Some(suppressed) = self.shared.missing_store.permits() {
                let (topic, partition) = (&**self.topic(), self.id().partition);
                tracing::warn!(topic, %partition, suppressed, "cannot read evicted records: {error}");
            }
            self.remote_error(error)
        })
    }

    pub(crate) fn remote_error(
        &self,
        error: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> FetchError {
        let path = format!("the remote records of {}-{}", self.topic(), self.id().partition);
        let source = Arc::new(io::Error::other(error));
        LogError::Storage(StorageError { operation: Operation::Read, path, source }).into()
    }
}
