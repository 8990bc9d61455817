//! Writes the buffered batches of a follower's log to its segment, past the page cache.
//!
//! A direct write waits for the disk, so appenders never do one. They leave a follower's batches in
//! the write buffer, and the segment's next sync writes them. If a direct write is not possible, or
//! the buffers' budget runs out first, the batches go through the page cache.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;

use super::{
    flush::Flusher,
    journal::{Bug, is_planted},
};
use crate::log::{
    directory::{LogDirectory, space::is_no_space},
    error::{LogError, Operation},
    fs::dir::{BLOCK_BYTES, File},
    integrity::{damage::unless_corrupt, fresh::RecentAppends},
    partition::Log,
    segment::{Kind, Segment},
};

/// A smaller write is cheaper in the page cache.
const WRITE_MIN_BYTES: u64 = 32 << 10;
/// That limit is at most this fraction of the journal's size, which also bounds the buffers.
const WRITE_MIN_DIVISOR: u64 = 4_096;
/// The largest write.
const WRITE_MAX_BYTES: usize = 1 << 20;
/// That limit is at most this fraction of the buffers' budget, because each thread needs a copy.
const WRITE_MAX_DIVISOR: usize = 32;
/// The buffers take at most this fraction of the journal's size.
const JOURNAL_DIVISOR: u64 = 4;

/// The direct writes of one log directory.
#[derive(Debug, Default)]
pub(in crate::log) struct DirectWrites {
    /// The smallest write, or 0 while they are off.
    min_bytes: AtomicU64,
    count: AtomicU64,
    /// Memory for aligned copies: at most one for each thread that writes.
    pub(super) spare: Mutex<Vec<Vec<u8>>>,
}

impl LogDirectory {
    /// Allows direct writes if the journal is enabled, and limits the write buffers to
    /// `memory_bytes`. Does no I/O.
    pub(crate) fn enable_direct_writes(&self, memory_bytes: u64) {
        let buffering = &self.disk.buffering;
        let journal_bytes = buffering.journal_bytes.load(Ordering::SeqCst);
        let max_bytes = memory_bytes.min(journal_bytes / JOURNAL_DIVISOR);
        buffering.budget.max_bytes.store(max_bytes as usize, Ordering::SeqCst);
        let min_bytes = WRITE_MIN_BYTES.min(journal_bytes / WRITE_MIN_DIVISOR);
        buffering.direct.min_bytes.store(min_bytes, Ordering::Relaxed);
    }

    pub(crate) fn direct_writes(&self) -> u64 {
        self.disk.buffering.direct.count.load(Ordering::Relaxed)
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.disk.buffering.budget.used_bytes()
    }
}

impl Log {
    /// The size from which this log's buffer is written directly, if it is.
    pub(super) fn direct_min_bytes(&self) -> Option<u64> {
        let min_bytes = self.disk.buffering.direct.min_bytes.load(Ordering::Relaxed);
        (min_bytes > 0 && self.avoids_page_cache()).then_some(min_bytes)
    }
}

impl Flusher<'_> {
    fn direct_max_bytes(&self) -> usize {
        let budget_bytes = self.disk.buffering.budget.max_bytes.load(Ordering::SeqCst);
        (budget_bytes / WRITE_MAX_DIVISOR).clamp(1, WRITE_MAX_BYTES).next_multiple_of(BLOCK_BYTES)
    }

    /// Syncs the batches that the active segment has now.
    pub(super) fn sync_active(&self, active: &Segment) -> Result<(), LogError> {
        match self.write_direct(active)? {
            // Batches that have arrived meanwhile stay in the buffer, for the next flush. A direct
            // write can stay in the disk's cache (open(2)), which the sync flushes (`xfs_file_fsync`).
            Some(file) => active.sync_with(&self.disk, Kind::Log, || file.sync_data()),
            None => active.sync_batches(&self.disk),
        }
    }

    /// Returns the segment's file if the write took place.
    fn write_direct(&self, segment: &Segment) -> Result<Option<Arc<dyn File>>, LogError> {
        let (disk, buffered) = (&*self.disk, segment.buffer.bytes());
        if self.direct_min_bytes().is_none_or(|min| buffered.end - buffered.start < min)
            || is_planted(Bug::SyncWithoutBuffer)
        {
            return Ok(None);
        }
        let Some(file) = unless_corrupt(disk, segment.unbuffered_file(disk, Kind::Log))? else {
            return Ok(None);
        };
        // Opened for each write, because a cached handle could outlive a replacement of the file.
        let path = segment.path(Kind::Log);
        let direct = disk.run(Operation::Open, &path, |dir| Ok(dir.open_direct(&path).ok()))?;
        let Some(direct) = direct.filter(|it| it.id().is_some_and(|id| file.id() == Some(id)))
        else {
            return Ok(None);
        };
        let (spare, max_bytes) = (&disk.buffering.direct.spare, self.direct_max_bytes());
        let mut memory = spare.lock().pop().unwrap_or_default();
        memory.resize(max_bytes + BLOCK_BYTES, 0);
        let aligned = memory.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
        let blocks = &mut memory[aligned..aligned + max_bytes];
        let written = segment.buffer.write_direct((&*file, &*direct), blocks);
        spare.lock().push(memory);
        // A read now gets these batches from the disk, so it must verify them.
        segment.state.lock().recent = RecentAppends::default();
        match written {
            Ok(is_written) => {
                disk.buffering.direct.count.fetch_add(is_written.into(), Ordering::Relaxed);
                Ok(is_written.then_some(file))
            }
            // The padding does not fit, or the disk has larger blocks.
            Err(error) if is_no_space(&error) || error.kind() == io::ErrorKind::InvalidInput => {
                Ok(None)
            }
            Err(error) => Err(disk.failed(Operation::Write, &path, error)),
        }
    }
}
