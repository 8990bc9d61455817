//! Restores segment files that another program removed, moved or replaced while they were open.
//!
//! The open file still has every record, but the next start would not find it. It is therefore copied
//! back to its name: before a flush relies on it, at the journal's periodic check, at the scrub, and at
//! a clean shutdown.

use std::{
    io::{self, IoSlice},
    sync::Arc,
    time::Duration,
};

use ottla_core::base::Offset;

use super::{Access, Kind, Segment};
use crate::{
    error::{LogError, Operation},
    fs::{
        dir::{Dir, File, Open, is_attached},
        disk::Disk,
    },
    integrity::damage::unless_corrupt,
    partition::Log,
};

const COPY_BYTES: usize = 1 << 20;
/// Some callers of a flush hold the log's locks, so the wait needs a limit. The next flush retries.
const LOCK_WAIT: Duration = Duration::from_secs(2);

impl Log {
    /// Checks the segments from the one with `offset` on. If one is detached, restores all that are.
    /// Blocks.
    pub(crate) fn reattach(&self, offset: Offset) -> Result<(), LogError> {
        let disk = &*self.disk;
        let segments_from = |offset| {
            let state = self.state.read();
            state.segments[state.segment_at(offset)..].to_vec()
        };
        // Checked without the writer's locks, because this rarely finds anything.
        if !segments_from(offset).iter().any(|segment| segment.is_detached(disk)) {
            return Ok(());
        }
        let Some(_files) = self.try_lock_files(LOCK_WAIT) else { return Ok(()) };
        let Some(_appender) = self.try_appender(LOCK_WAIT) else { return Ok(()) };
        // These also write buffers, and must not do so through a replaced handle.
        let _buffers = (self.flusher(), disk.buffering.switching.lock());
        self.check_open()?;
        // The whole directory may be an older copy, so the next flush rewrites its small files.
        self.manifest.mark_stale();
        self.epoch_checkpoint.mark_dirty();
        segments_from(Offset::ZERO).iter().try_for_each(|segment| segment.reattach(disk))
    }
}

impl Segment {
    /// Whether [`Log::reattach`] has to restore the `.log` file. Blocks.
    pub(crate) fn is_detached(&self, disk: &Disk) -> bool {
        self.detached(disk, Kind::Log).is_some()
    }

    /// The open file, if its name no longer leads to it. A damaged segment is left to its repair.
    fn detached(&self, disk: &Disk, kind: Kind) -> Option<Arc<dyn File>> {
        let file = disk.open_handle((self.id, kind as u8))?;
        let path = self.path(kind);
        let is_attached = |dir: &dyn Dir| Ok(is_attached(dir, &path, &*file, 0));
        let is_detached = !disk.run(Operation::Read, &path, is_attached).ok()?;
        (is_detached && self.damage().is_none()).then_some(file)
    }

    fn reattach(&self, disk: &Disk) -> Result<(), LogError> {
        // The copy reads the raw file, which lacks the buffered batches.
        self.write_buffer(disk)?;
        // Exclusive, so that no reader caches a handle of a replaced file.
        let access = self.access.write();
        for kind in Kind::ALL.into_iter().filter(|_| matches!(*access, Access::ByName)) {
            let Some(open) = self.detached(disk, kind) else { continue };
            let path = self.path(kind);
            let temporary = format!("{path}.tmp");
            let copied =
                disk.run(Operation::Write, &path, |dir| Ok(copy(dir, &*open, &temporary)))?;
            if let Err(error) = copied {
                disk.run(Operation::Remove, &temporary, |dir| dir.remove_file(&temporary))?;
                if kind == Kind::Log {
                    unless_corrupt::<()>(disk, Err(self.unreadable(disk, error)))?;
                }
                continue;
            }
            // Another program's file may have the name now. It is kept instead of overwritten.
            disk.quarantine(&path)?;
            let restored = disk.run(Operation::Rename, &path, |dir| {
                dir.rename(&temporary, &path)?;
                dir.sync_dir(&self.log)?;
                dir.open(&path, Open::Existing)
            })?;
            disk.keep_open((self.id, kind as u8), restored);
            disk.note_rebuilt(&path, "another program removed or replaced it while it was open");
        }
        Ok(())
    }
}

/// Writes a synced copy of `source` to `path`.
fn copy(dir: &dyn Dir, source: &dyn File, path: &str) -> io::Result<()> {
    let target = dir.open(path, Open::Truncated)?;
    let mut buffer = vec![0; COPY_BYTES];
    for position in (0..source.len_bytes()?).step_by(COPY_BYTES) {
        let read = source.read_at(position, &mut buffer)?;
        target.write_at(position, &mut [IoSlice::new(&buffer[..read])])?;
    }
    target.sync_data()
}
