//! Guards the journal of a running node against other programs.
//!
//! A file that was removed, moved, replaced or truncated would not be replayed. The logs still have its
//! records, so they are synced, and the next commit starts a new generation.

use std::sync::{Arc, atomic::Ordering};

use super::{FILES, Journal, receipts, survey::starts_frame, writer::Generation};
use crate::{
    directory::LogDirectory,
    error::{LogError, Operation},
    fs::{
        dir::{Dir, File, is_attached},
        uncached::Uncached,
    },
};

/// Bounds the system calls of one periodic check. More logs take turns.
const CHECKED_LOGS_MAX: usize = 256;

/// What a periodic check needs of a generation, so that it can run beside the commits.
struct Check {
    slot: usize,
    salt: u64,
    /// Recent frames. An older copy that was written over the file lacks one of them.
    frames: [Option<u64>; 2],
    /// The file of the receipts, its length, and whether it needs a sync.
    receipts: Option<(Arc<dyn File>, u64, bool)>,
}

impl Check {
    fn begin(generation: &mut Generation) -> Self {
        let Generation { slot, salt, newest_frame, checked_frame, .. } = *generation;
        generation.checked_frame = newest_frame;
        let receipts = generation.receipts.as_mut().map(|receipts| {
            let needs_sync = std::mem::replace(&mut receipts.synced, receipts.end) < receipts.end;
            (Arc::clone(&receipts.file), receipts.end, needs_sync)
        });
        Self { slot, salt, frames: [checked_frame, newest_frame], receipts }
    }

    /// The name of a file that no longer has what was written to it.
    fn changed_file(&self, dir: &dyn Dir) -> Option<&'static str> {
        let (journal, receipts) = (FILES[self.slot], receipts::FILES[self.slot]);
        let has_frames = Uncached::open(dir, journal).is_ok_and(|file| {
            self.frames.iter().flatten().all(|position| starts_frame(&file, *position, self.salt))
        });
        if !has_frames {
            return Some(journal);
        }
        let (file, len_bytes, _) = self.receipts.as_ref()?;
        (!is_attached(dir, receipts, &**file, *len_bytes)).then_some(receipts)
    }
}

impl Journal {
    /// Whether [`LogDirectory::check_journal`] has files to check. Does no I/O.
    pub fn is_in_use(&self) -> bool {
        self.has_active.load(Ordering::Acquire) || self.has_retired()
    }

    /// A journaled log is rarely flushed, so it could append to a detached segment for a long time.
    fn reattach_logs(&self) -> Result<(), LogError> {
        let turn = self.checked_logs.fetch_add(CHECKED_LOGS_MAX as u64, Ordering::Relaxed);
        let mut logs = Vec::new();
        if let Some(active) = &self.writer.lock().active {
            let count = active.logs.len();
            let next = active.logs.values().cycle().skip(turn as usize % count.max(1));
            logs.extend(next.take(count.min(CHECKED_LOGS_MAX)).filter_map(|it| it.log.upgrade()));
        }
        // After the writer's lock is released, because a log's own locks precede it (`locks`).
        logs.iter().try_for_each(|log| match log.reattach(log.log_end_offset()) {
            Err(LogError::Closed(_)) => Ok(()),
            result => result,
        })
    }
}

impl LogDirectory {
    /// Called every second. Replaces detached files, even if no commit follows, and syncs the new
    /// receipts. Commits do not wait for that sync. Blocks.
    pub fn check_journal(&self) -> Result<(), LogError> {
        self.replace_detached_journal()?;
        let (disk, writer) = (&*self.disk, &self.disk.journal.writer);
        // The checks are copies, so that the writer's lock is not held over their reads and syncs.
        let checks: Vec<_> = writer.lock().generations().map(Check::begin).collect();
        for check in checks {
            if let Some((file, _, true)) = &check.receipts {
                disk.run(Operation::Sync, receipts::FILES[check.slot], |_| file.sync_data())?;
            }
            let changed = disk.run(Operation::Read, "", |dir| Ok(check.changed_file(dir)))?;
            // The node itself may have reused the files meanwhile.
            let is_in_use = writer.lock().generations().any(|it| it.salt == check.salt);
            if let Some(path) = changed.filter(|_| is_in_use) {
                return self.replace_journal(path);
            }
        }
        disk.journal.reattach_logs()
    }

    /// The check before each commit. It reads no file. Blocks.
    pub(super) fn replace_detached_journal(&self) -> Result<(), LogError> {
        let find = |dir: &dyn Dir| Ok(self.disk.journal.writer.lock().detached_file(dir));
        self.disk.run(Operation::Read, "", find)?.map_or(Ok(()), |path| self.replace_journal(path))
    }

    /// Frees both files, because `path` cannot be relied on.
    fn replace_journal(&self, path: &str) -> Result<(), LogError> {
        // Each call frees only the older file.
        FILES.iter().try_for_each(|_| self.reclaim_journal())?;
        let cause = "it was removed, replaced or changed while it was in use; the journaled \
                     records are now synced in their segments";
        self.disk.note_rebuilt(path, cause);
        // The recovery points replace the journal as the evidence of how far each log has reached.
        self.checkpoint_if_open()
    }
}
