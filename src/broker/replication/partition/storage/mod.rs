//! Where a replica's records are: its current log, that log's directory, and the object store
//! (`remote`). It knows nothing of the role, and never takes the partition's lock.
//!
//! Invariant: the log is in a directory of this node. Only a move replaces it, while no writer runs.

mod remote;

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use ottla_core::base::{Offset, TopicPartition};
use ottla_log::{Log, LogError};
use tracing::info;

use super::{AppendError, Shared};
use crate::{io::DirectoryIo, rejections::Destination, subscription::Refusal};

/// A replica's records, local and evicted.
#[derive(Debug)]
pub struct ReplicaStorage {
    id: TopicPartition,
    topic: Arc<str>,
    log: ArcSwap<Log>,
    shared: Arc<Shared>,
}

impl ReplicaStorage {
    pub(super) fn new(
        id: TopicPartition,
        topic: Arc<str>,
        log: Arc<Log>,
        shared: Arc<Shared>,
    ) -> Self {
        Self { id, topic, log: ArcSwap::new(log), shared }
    }

    pub(super) const fn id(&self) -> TopicPartition {
        self.id
    }

    pub(super) const fn topic(&self) -> &Arc<str> {
        &self.topic
    }

    pub(super) fn destination(&self) -> Destination<'_> {
        Destination { id: self.id, topic: &self.topic }
    }

    pub(super) fn log(&self) -> Arc<Log> {
        self.log.load_full()
    }

    /// [`Self::log`] without a change of the reference count, for a single call.
    pub(super) fn borrow_log(&self) -> Guard<Arc<Log>> {
        self.log.load()
    }

    pub(super) fn io(&self) -> &Arc<DirectoryIo> {
        let log = self.log.load();
        let io = self.shared.io.iter().find(|io| io.stores(&log));
        io.expect("the log is in a directory of this node")
    }

    /// Whether its log directory has failed.
    #[must_use]
    pub fn is_offline(&self) -> bool {
        self.log().is_offline()
    }

    /// Calls `read` on the log, and again if a move has replaced the log meanwhile.
    ///
    /// # Errors
    /// If `read` fails.
    pub fn with_log<T>(&self, read: impl Fn(&Log) -> Result<T, LogError>) -> Result<T, LogError> {
        loop {
            let log = self.log();
            match read(&log) {
                // A move closes the old log. If the closed log is still the current one, it was
                // deleted or the node is stopping.
                Err(LogError::Closed(_)) if !Arc::ptr_eq(&log, &self.log()) => {}
                outcome => return outcome,
            }
        }
    }

    /// Puts `log`, which holds what the one before held, in its place.
    pub(crate) fn replace_log(&self, log: &Arc<Log>) {
        self.log.store(Arc::clone(log));
    }

    /// The error for a write after the leadership has ended. If a disk failure ended it, that is the
    /// error, although the write's own append or flush has not failed yet.
    pub(super) fn not_leader_error(&self) -> AppendError {
        self.log()
            .check_online()
            .map_or_else(|e| AppendError::Log(e.into()), |()| AppendError::NotLeader)
    }

    /// Has retention applied to this replica within a second, rather than at the next periodic check.
    /// Records expire by time only with `by_time`.
    pub(crate) fn request_retention(&self, by_time: bool) {
        *self.io().retention_requests.lock().entry(self.id).or_default() |= by_time;
    }

    /// A replica that is in the ISR again has every committed record.
    pub(crate) fn forget_lost_tail(&self) {
        let log = self.log();
        if log.lost_tail().is_none() {
            return;
        }
        self.io().background.spawn(move || {
            // A failure takes the directory offline, which logs it.
            if log.lost_tail().is_some() && log.clear_lost_tail().is_ok() {
                info!(log = log.name(), "a replica that had lost its tail is in sync again");
            }
        });
    }

    /// Whether an open transaction has had no write for more than `timeout_ms`.
    pub fn has_late_transaction(&self, timeout_ms: i64) -> bool {
        let is_late = |write_ms| self.shared.clock.wall_ms().saturating_sub(write_ms) > timeout_ms;
        self.log().producers().oldest_open_write_ms().is_some_and(is_late)
    }

    /// Reads batches from the log, at most `max_bytes` or one. Also returns how many bytes follow
    /// them. Blocks.
    pub(super) fn read_batches(
        &self,
        from: Offset,
        end: Offset,
        max_bytes: u32,
    ) -> Result<(Bytes, u64), Refusal> {
        let found = self.with_log(|log| {
            let slice = log.read(from, end, max_bytes, true)?;
            Ok(slice.map(|slice| (log.segments().bytes_behind(&slice), slice)))
        });
        let Some((left_bytes, slice)) = found.map_err(|e| refusal(&e))? else {
            return Ok((Bytes::new(), 0));
        };
        let mut records = vec![0; slice.len_bytes as usize];
        // The log reports the cause.
        slice.read_at(0, &mut records).map_err(|_| Refusal::Storage)?;
        Ok((Bytes::from(records), left_bytes))
    }
}

fn refusal(error: &LogError) -> Refusal {
    match error {
        _ if error.evicted().is_some() => Refusal::OffsetOutOfRange,
        LogError::OffsetOutOfRange { .. } => Refusal::OffsetOutOfRange,
        _ => Refusal::Storage,
    }
}
