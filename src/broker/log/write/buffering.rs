//! Decides when appends go to write buffers (`write_buffer`), and when those are written.
//!
//! Only a busy directory buffers, so the segment files of a quiet one are always complete.
//!
//! Invariant: while any buffer has bytes, the directory's state records that. Replay otherwise
//! relies on the page cache for the frames that a damaged journal has lost.

use std::{
    io::IoSlice,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::Mutex;

use super::{append::Appender, write_buffer::BufferBudget};
use crate::{
    directory::LogDirectory,
    error::{LogError, Operation},
    fs::disk::Disk,
    integrity::damage::unless_corrupt,
    partition::Log,
    segment::{Kind, Segment},
};

/// For a larger append, the copy costs more than the write that it saves.
const APPEND_MAX_BYTES: u64 = 16 << 10;
/// A buffer is written once it has this size.
const BUFFER_MAX_BYTES: u64 = 64 << 10;
/// The buffers take this fraction of the journal's size, up to [`BUDGET_MAX_BYTES`], until
/// [`Buffering::set_memory`] sets their budget.
const JOURNAL_DIVISOR: u64 = 16;
const BUDGET_MAX_BYTES: u64 = 16 << 20;
/// With that, they take at most this fraction of the journal's size.
const JOURNAL_DIVISOR_MIN: u64 = 4;
/// A directory is busy with this many appends between two calls of `adapt_buffering`.
const BUSY_APPENDS: u64 = 100;
/// A follower merges many of its leader's appends into one, so each part of this size counts as one.
/// A small journal lowers it to this fraction of its size.
const COUNTED_BYTES: u64 = 32 << 10;
const COUNTED_DIVISOR: u64 = 4_096;

/// The buffering of one log directory.
#[derive(Debug, Default)]
pub struct Buffering {
    pub(crate) budget: Arc<BufferBudget>,
    /// The appends since the last call of `adapt_buffering` that a buffer could have taken. A follower's
    /// large ones count too, because checkpoints treat a busy directory gently.
    appends: AtomicU64,
    pub(crate) switching: Mutex<()>,
    journal_bytes: AtomicU64,
}

impl Buffering {
    pub(crate) fn set_journal_bytes(&self, bytes: u64) {
        self.journal_bytes.store(bytes, Ordering::SeqCst);
        let max_bytes = (bytes / JOURNAL_DIVISOR).min(BUDGET_MAX_BYTES);
        self.budget.max_bytes.store(max_bytes as usize, Ordering::SeqCst);
    }

    /// Limits the write buffers to `memory_bytes`, once the journal is enabled. Does no I/O.
    pub fn set_memory(&self, memory_bytes: u64) {
        let Self { budget, journal_bytes, .. } = self;
        let journal_share = journal_bytes.load(Ordering::SeqCst) / JOURNAL_DIVISOR_MIN;
        budget.max_bytes.store(memory_bytes.min(journal_share) as usize, Ordering::SeqCst);
    }

    pub fn used_bytes(&self) -> usize {
        self.budget.used_bytes()
    }

    /// Whether appends are buffered, which also means that the directory is busy. Does no I/O.
    pub fn is_on(&self) -> bool {
        self.budget.is_open.load(Ordering::SeqCst)
    }
}

impl Segment {
    /// Writes the buffered bytes to the file, unless that is missing and the segment therefore damaged.
    pub(crate) fn write_buffer(&self, disk: &Disk) -> Result<(), LogError> {
        if self.buffer.start().is_none() {
            return Ok(());
        }
        let Some(file) = unless_corrupt(disk, self.unbuffered_file(disk, Kind::Log))? else {
            self.buffer.clear();
            return Ok(());
        };
        let written = self.buffer.write_to(&*file);
        written.map_err(|error| disk.failed(Operation::Write, &self.path(Kind::Log), error))
    }
}

impl Appender<'_> {
    /// Counts a follower's append of `size` bytes towards a busy directory.
    pub(super) fn count_replicated(&self, size: u64) {
        let Buffering { appends, journal_bytes, .. } = &self.disk.buffering;
        if self.flushes_each_append.load(Ordering::Relaxed) {
            let share_bytes = journal_bytes.load(Ordering::Relaxed) / COUNTED_DIVISOR;
            appends.fetch_add(size / share_bytes.clamp(1, COUNTED_BYTES), Ordering::Relaxed);
        }
    }

    /// Adds `size` bytes to the end of the active segment, in its buffer or its file.
    pub(super) fn write_active(
        &self,
        segment: &Segment,
        parts: &mut [IoSlice<'_>],
        size: u64,
    ) -> Result<(), LogError> {
        let buffer = &segment.buffer;
        let position = u64::from(segment.size_bytes());
        if size <= APPEND_MAX_BYTES && self.flushes_each_append.load(Ordering::Relaxed) {
            self.disk.buffering.appends.fetch_add(1, Ordering::Relaxed);
            let is_full = buffer.start().is_some_and(|start| position - start >= BUFFER_MAX_BYTES);
            if !is_full && buffer.push(position, parts) {
                return Ok(());
            }
            // The commit copies this append next, so it is the older bytes that leave the buffer.
            segment.write_buffer(&self.disk)?;
            if buffer.push(position, parts) {
                return Ok(());
            }
        }
        // The buffered bytes precede this append, and the file must not get a hole.
        segment.write_buffer(&self.disk)?;
        segment.write(&self.disk, parts)
    }
}

impl Log {
    /// Sets whether a flush follows every append and precedes its acknowledgement. Otherwise the
    /// append has to reach the page cache, so that it survives the process.
    pub fn set_flushes_each_append(&self, flushes: bool) {
        self.flushes_each_append.store(flushes, Ordering::Relaxed);
    }
}

impl LogDirectory {
    /// Called every second. Returns the value for [`Self::set_buffering`], if that is due. Does no I/O.
    pub fn adapt_buffering(&self) -> Option<bool> {
        let Buffering { budget, appends, .. } = &self.disk.buffering;
        let buffers = appends.swap(0, Ordering::Relaxed) >= BUSY_APPENDS
            && budget.max_bytes.load(Ordering::SeqCst) > 0
            // A buffered append is acknowledged before its segment has allocated the space.
            && !self.disk.volume.reserve.lock().is_nearly_full();
        let is_recorded = self.disk.state().may_buffer;
        (buffers != self.buffering().is_on() || buffers != is_recorded).then_some(buffers)
    }

    /// Starts to buffer appends, or stops that and writes all buffers.
    ///
    /// # Errors
    /// If the disk fails or the directory is closed.
    pub fn set_buffering(&self, buffers: bool) -> Result<(), LogError> {
        let Buffering { budget, switching, .. } = &self.disk.buffering;
        let (_open, _switching) = (self.stay_open("the directory")?, switching.lock());
        // The flag is durable before the first append is buffered, and is cleared only after the
        // last buffer is written. A crash in between makes replay distrust the page cache, which is
        // safe.
        if buffers {
            self.disk.update_state(|state| state.may_buffer = true)?;
        }
        budget.is_open.store(buffers, Ordering::SeqCst);
        if !buffers {
            self.logs().iter().try_for_each(|log| log.segments().write_buffer())?;
            // Otherwise an append was in flight, and the next call finishes this.
            if budget.used_bytes() == 0 {
                self.disk.update_state(|state| state.may_buffer = false)?;
            }
        }
        Ok(())
    }
}
