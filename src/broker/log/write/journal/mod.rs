//! The group-commit journal of a log directory: one sync makes the appends of many logs durable.
//!
//! Appends go to their segments or write buffers. A commit copies each log's unflushed bytes into one frame
//! and syncs only that. After a crash, `replay` writes them back before any log is opened.
//!
//! Two files take turns. When the active one is full it is retired, its logs' segments are synced in
//! the background, and it becomes free. If both are in use, logs sync their own segments.
//!
//! Invariants:
//! - Everything of a log before its journaled bytes is durable, including its directory entries.
//! - A frame is synced before the next is written, so only the last one can be torn.
//! - A file is freed only after its logs are synced, and before any newer file.
//! - Before a segment's bytes are replaced or its name is reused, a durable discard entry cancels
//!   the journal's entries for it.
//! - A generation or a discard entry takes effect only once the file's [`Anchor`] records it.
//! - No commit writes to a file that has lost its name or its end (`guard`).
#![cfg_attr(doc, doc = include_str!("journal.md"))]

mod format;
mod guard;
mod invariants;
mod receipts;
mod replay;
mod survey;
mod targets;
mod writer;

use std::sync::{
    Arc, Weak,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use ottla_core::base::{Offset, Planted};
use parking_lot::Mutex;
use rand::{SeedableRng as _, rngs::SmallRng};
use serde::{Deserialize, Serialize};

use self::{
    format::{BLOCK_BYTES, ENTRIES_MAX_BYTES, ENTRY_OVERHEAD_MAX_BYTES, FrameBuilder},
    writer::{Generation, JournaledLog, Writer, sync, write},
};
pub(crate) use self::{
    receipts::FILES as RECEIPT_FILES,
    survey::{Survey, inspect},
};
use super::durable::Unflushed;
use crate::{
    directory::LogDirectory,
    error::{LogError, Operation},
    fs::disk::Disk,
    invariants::StateLock,
    partition::Log,
};

/// The journal's files, in the root of the log directory.
const FILES: [&str; 2] = ["ottla-journal.0", "ottla-journal.1"];
/// The bound for [`Disk::discard_journaled`] that covers a whole log.
pub(crate) const ALL_SEGMENTS: Offset = Offset(i64::MAX);
/// A log with more unflushed bytes syncs its segment, until the directory gets another limit.
const APPEND_DEFAULT_MAX_BYTES: u64 = 256 << 10;
/// The highest value of that limit; see [`Journal::set_append_max`].
const APPEND_MAX_BYTES: u64 = 1 << 20;
/// The journal takes at most this fraction of its volume.
const VOLUME_DIVISOR: u64 = 50;

/// A planted bug; see [`Planted`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    AcknowledgeBeforeSync,
    /// A segment's sync leaves out its write buffer.
    SyncWithoutBuffer,
}

pub(crate) fn is_planted(bug: Bug) -> bool {
    let names = [
        (Bug::AcknowledgeBeforeSync, "acknowledge-before-journal-sync"),
        (Bug::SyncWithoutBuffer, "sync-without-write-buffer"),
    ];
    Planted::of_process(&names).is(bug)
}

/// See the module.
#[derive(Debug, Default)]
pub struct Journal {
    /// Held over each write and its sync, so async tasks must not take it.
    writer: Mutex<Writer>,
    /// Held while a retired file is reclaimed. Taken before `writer`.
    reclaiming: Mutex<()>,
    is_enabled: AtomicBool,
    /// Where `guard` continues its check of the journaled logs.
    checked_logs: AtomicU64,
    has_active: AtomicBool,
    has_retired: AtomicBool,
    /// How full the active file is.
    fill_percent: AtomicU64,
    append_max_bytes: AtomicU64,
    /// The size of all appends that were committed.
    committed_bytes: AtomicU64,
}

/// What the directory's state records of a file in use, so that replay notices a missing, truncated
/// or older file. Ordinary commits do not update it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Anchor {
    generation: u64,
    salt: u64,
    /// The synced frames reach at least this far.
    end: u64,
    /// The number of discard entries before `end`.
    discards: u64,
    /// The page cache that holds the segments' copies of the entries.
    cache_id: Option<u128>,
}

impl Anchor {
    const fn new(generation: u64, salt: u64) -> Self {
        Self { generation, salt, end: 0, discards: 0, cache_id: None }
    }

    /// Whether the writes that were not synced have survived, given the current page cache.
    fn is_cached(&self, cache_id: Option<u128>) -> bool {
        cache_id.is_some() && self.cache_id == cache_id
    }
}

impl Journal {
    /// Updates what async tasks may read of the writer.
    fn publish(&self, writer: &Writer) {
        writer.check_invariants();
        let active_bytes = writer.active.as_ref().map_or(0, |active| active.end);
        self.fill_percent.store(active_bytes * 100 / writer.file_bytes.max(1), Ordering::Relaxed);
        self.has_active.store(writer.active.is_some(), Ordering::Release);
        self.has_retired.store(writer.retired.is_some(), Ordering::Release);
    }

    fn entry(&self, state: &StateLock) -> Option<Unflushed> {
        let max_bytes = self.append_max_bytes.load(Ordering::Relaxed);
        state.read().unflushed().filter(|unflushed| unflushed.bytes.len() as u64 <= max_bytes)
    }

    /// Sets the most unflushed bytes of one log that a commit takes. Does no I/O.
    pub fn set_append_max(&self, bytes: u64) {
        self.append_max_bytes.store(bytes.min(APPEND_MAX_BYTES), Ordering::Relaxed);
    }

    /// The size of all appends that the journal has made durable. Does no I/O.
    pub fn committed_bytes(&self) -> u64 {
        self.committed_bytes.load(Ordering::Relaxed)
    }

    /// Whether a full journal file waits for [`LogDirectory::reclaim_journal`]. Does no I/O.
    #[must_use]
    pub fn has_retired(&self) -> bool {
        self.has_retired.load(Ordering::Acquire)
    }

    /// How full the active journal file is. Does no I/O.
    pub fn fill_percent(&self) -> u64 {
        self.fill_percent.load(Ordering::Relaxed)
    }

    /// Retires the active journal file, unless the other one is still in use.
    pub fn retire(&self) {
        let mut writer = self.writer.lock();
        writer.retire();
        self.publish(&writer);
    }

    /// The logs that must be synced before the retired file is freed.
    pub fn retired_logs(&self) -> Vec<Weak<Log>> {
        let writer = self.writer.lock();
        let logs = writer.retired.iter().flat_map(Generation::unsynced_logs);
        logs.map(|log| Arc::downgrade(&log)).collect()
    }

    /// Removes the journal at a clean shutdown, after every log is closed and synced.
    pub(crate) fn remove(&self, disk: &Disk) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        self.is_enabled.store(false, Ordering::Release);
        // The next generation would have reused the older file.
        let older = usize::from(writer.next_generation % 2 == 1);
        let Writer { files, .. } = std::mem::take(&mut *writer);
        // Before the removal, because an anchor without its file counts as damage.
        disk.update_state(|state| (state.journal, state.may_buffer) = ([None; 2], false))?;
        remove_files(disk, [older, 1 - older].into_iter().filter(|at| files[*at].is_some()))
    }
}

/// Removes the files in this order, each durably, and all receipts.
fn remove_files(disk: &Disk, slots: impl IntoIterator<Item = usize>) -> Result<(), LogError> {
    for path in receipts::FILES {
        disk.run(Operation::Remove, path, |dir| dir.remove_file(path))?;
    }
    // Callers pass the older file first. If it outlived the newer one, it would lack the discard
    // entries that cancel its appends.
    slots.into_iter().try_for_each(|slot| {
        disk.run(Operation::Remove, FILES[slot], |dir| {
            dir.remove_file(FILES[slot])?;
            dir.sync_dir("")
        })
    })
}

impl Disk {
    /// Whether the journal has valid entries for `log`.
    pub(crate) fn has_journaled(&self, log: &str) -> bool {
        self.journal.writer.lock().generations().any(|generation| generation.logs.contains_key(log))
    }

    /// Durably cancels the journal's entries for the segments of `log` whose base offset is below
    /// `below`. If there are any, `sync` first makes durable what must outlive them.
    ///
    /// The caller ensures that no new entry is written for these segments.
    pub(crate) fn discard_journaled(
        &self,
        log: &str,
        below: Offset,
        sync: impl FnOnce() -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        let has_entries = |generation: &mut Generation| {
            generation.logs.get(log).is_some_and(|entries| entries.oldest < below)
        };
        if !self.journal.writer.lock().generations().any(has_entries) {
            return Ok(());
        }
        // Without the writer's lock, so that commits continue. A reclaim may free the entries
        // meanwhile, hence the second check.
        sync()?;
        let mut writer = self.journal.writer.lock();
        if !writer.generations().any(has_entries) {
            return Ok(());
        }
        self.check()?;
        let _critical = self.critical()?;
        writer.discard(log, below);
        let (slot, end) = writer.write_frame(self).map(|active| (active.slot, active.end))?;
        writer.anchor(self)?;
        // With this count, replay notices a lost discard entry and skips what it may have
        // cancelled.
        if let Some(anchor) = &mut self.state().journal[slot] {
            anchor.end = end;
            anchor.discards += 1;
        }
        for generation in writer.generations() {
            if below == ALL_SEGMENTS {
                generation.logs.remove(log);
            } else if let Some(entries) = generation.logs.get_mut(log) {
                entries.oldest = below.max(entries.oldest);
            }
        }
        // Commits continue meanwhile, and concurrent truncations share the write.
        drop(writer);
        self.write_state()
    }
}

impl Log {
    /// Whether the journal can currently flush this log. Does no I/O.
    pub fn fits_journal(&self) -> bool {
        self.disk.journal.is_enabled.load(Ordering::Acquire)
            && self.disk.journal.entry(&self.state).is_some()
    }
}

impl LogDirectory {
    /// Allows a journal of about `max_bytes`; 0 keeps it off. `seed` must be unknown to clients.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn enable_journal(&self, max_bytes: u64, seed: u64) -> Result<(), LogError> {
        let journal = &self.disk.journal;
        if max_bytes == 0 || journal.is_enabled.load(Ordering::Acquire) {
            return Ok(());
        }
        let max_bytes = max_bytes.min(self.space_limit()?.total_bytes / VOLUME_DIVISOR);
        let mut writer = journal.writer.lock();
        writer.file_bytes = max_bytes / 2;
        self.disk.buffering.set_journal_bytes(max_bytes);
        // Salts identify generations, so they must differ even if a restart repeats the seed.
        let seed = seed.wrapping_add(self.disk.state().journal_generations << 32);
        writer.salts.get_or_insert_with(|| SmallRng::seed_from_u64(seed));
        journal.set_append_max(APPEND_DEFAULT_MAX_BYTES);
        journal.is_enabled.store(true, Ordering::Release);
        Ok(())
    }

    /// Makes the appends of `logs` durable through the journal, with one sync per 4 MiB. Returns for
    /// each log whether that succeeded. The others need [`Log::flush`].
    ///
    /// # Errors
    /// If the disk fails.
    pub fn commit(&self, logs: &[Arc<Log>]) -> Result<Vec<bool>, LogError> {
        let (disk, journal) = (&*self.disk, &self.disk.journal);
        let mut is_durable = vec![false; logs.len()];
        match self.replace_detached_journal() {
            Err(error) if error.is_no_space() => return Ok(is_durable),
            checked => checked?,
        }
        let mut writer = journal.writer.lock();
        let mut remaining = logs.iter().enumerate().filter(|(_, log)| self.stores(log)).peekable();
        // Up to this size, a frame still has space for the largest entry.
        let full_bytes = ENTRIES_MAX_BYTES - APPEND_MAX_BYTES as usize - ENTRY_OVERHEAD_MAX_BYTES;
        while remaining.peek().is_some()
            && journal.is_enabled.load(Ordering::Acquire)
            // Each frame takes a block, which the reserve does not count.
            && self.volume().shortage().is_none()
            && writer.make_space()
        {
            disk.check()?;
            let mut added = Vec::new();
            while writer.frame.entries_bytes() <= full_bytes
                && let Some((index, log)) = remaining.next()
            {
                // Read under the writer's lock. A truncation changes the state before it takes that
                // lock, so either it finds this entry and cancels it, or the log yields none here.
                let Some(unflushed) = journal.entry(&log.state) else { continue };
                if unflushed.bytes.is_empty() {
                    is_durable[index] = true;
                } else if writer.add(log, &unflushed) {
                    added.push((index, log, unflushed));
                }
            }
            if added.is_empty() {
                break;
            }
            let written = writer.write_frame(disk).map(|active| {
                // Even if the anchor fails now, a later one makes replay use these entries.
                for (_, log, unflushed) in &added {
                    let (oldest, reached) = (unflushed.segment.base, unflushed.to.offset);
                    if let Some(entries) = active.logs.get_mut(&log.name) {
                        entries.reached = reached;
                    } else {
                        let entries = JournaledLog { log: Arc::downgrade(log), oldest, reached };
                        active.logs.insert(Arc::clone(&log.name), entries);
                    }
                }
            });
            match written.and_then(|()| writer.anchor(disk)) {
                // The logs sync their own segments, which needs no space.
                Err(error) if error.is_no_space() => break,
                written => written?,
            }
            // Only now, with the frame synced and its generation anchored, would replay find the
            // entries.
            for (index, log, unflushed) in added {
                writer.check_durable(&log.name);
                log.state.write().durable.advance(&unflushed.to);
                journal.committed_bytes.fetch_add(unflushed.bytes.len() as u64, Ordering::Relaxed);
                is_durable[index] = true;
            }
        }
        journal.publish(&writer);
        Ok(is_durable)
    }

    /// Frees the journal's older file, after syncing the logs that have entries in it. Commits continue
    /// meanwhile.
    ///
    /// # Errors
    /// If the disk fails or the directory is closed.
    pub fn reclaim_journal(&self) -> Result<(), LogError> {
        self.journal().retire();
        self.reclaim_retired_journal()
    }

    /// Like [`Self::reclaim_journal`], but leaves an active file alone.
    pub fn reclaim_retired_journal(&self) -> Result<(), LogError> {
        let (disk, journal) = (&*self.disk, &self.disk.journal);
        // A clean shutdown closes logs before it syncs them, and they must not count as deleted.
        let _open = self.stay_open("the journal")?;
        let _reclaiming = journal.reclaiming.lock();
        let (slot, file, logs) = {
            let writer = journal.writer.lock();
            let Some(retired) = &writer.retired else { return Ok(()) };
            let logs: Vec<_> = retired.unsynced_logs().collect();
            let (file, _) = writer.files[retired.slot].as_ref().expect("the file is open");
            (retired.slot, Arc::clone(file), logs)
        };
        for flushed in self.flush_all(&logs) {
            match flushed {
                // Deleted, or moved to another directory.
                Ok(()) | Err(LogError::Closed(_)) => {}
                Err(error) => return Err(error),
            }
        }
        // The deletions must be durable too, or those logs could return without their records.
        self.disk.sync_names()?;
        // The anchor is removed before the header is zeroed. Replay ignores a file without an
        // anchor, but takes an anchor without a matching header for damage.
        disk.update_state(|state| state.journal[slot] = None)?;
        write(disk, slot, &*file, 0, FrameBuilder::default().padded(&[], BLOCK_BYTES))?;
        sync(disk, slot, &*file)?;
        // Last, because the next generation may then overwrite the file.
        let mut writer = journal.writer.lock();
        writer.retired = None;
        journal.publish(&writer);
        Ok(())
    }
}
