//! Replaces segments by a compacted or repaired one. A crash leaves the old ones or the new one.
//!
//! The new files are written as `.cleaned` or `.patch`, synced, and renamed to `.swap`. The durable
//! rename of the `.log` file is the commit point. Then the manifest is written, the old segments are
//! removed, and `.swap` is dropped from the names. The new segment always has a batch at its end, if
//! necessary an empty one, so that the file shows which range it replaces.

use std::{ops::Range, sync::Arc};

use ottla_core::base::Offset;

use crate::{
    directory::ownership::list_log_files,
    error::{LogError, Operation},
    fs::{
        dir::{Entry, File},
        disk::Disk,
    },
    integrity::suspect::SuspectFile,
    segment::{Kind, Segment, path},
    write::locks::LockedFiles,
};

/// The suffix of a compacted segment's files while they are written.
pub(crate) const CLEANED: &str = ".cleaned";
/// The suffix of a repaired segment's files while they are written.
pub(crate) const PATCH: &str = ".patch";

impl LockedFiles<'_> {
    /// Puts `fresh`, whose synced files end in `suffix`, in the place of the closed segments at `old`.
    /// Raises the generation by one.
    pub(crate) fn swap_segments(
        &self,
        old: Range<usize>,
        (fresh, files): (Segment, [Arc<dyn File>; 4]),
        suffix: &str,
    ) -> Result<(), LogError> {
        // A swap cannot stop halfway, so from here on it waits if the volume fills up.
        let _critical = self.disk.critical()?;
        // After this, the next start completes the swap if a crash interrupts it.
        decide(&self.disk, &self.name, fresh.base, suffix)?;
        // Readers use the open files until these have their final names.
        fresh.pin(files);
        let fresh = Arc::new(fresh);
        let old: Vec<_> = {
            let _appender = self.appender();
            let mut state = self.state.write();
            state.generation += 1;
            state.segments.splice(old, [Arc::clone(&fresh)]).collect()
        };
        // The manifest must stop listing the old segments before their files are removed.
        self.write_manifest()?;
        for segment in &old {
            // Outside the locks, because it waits for any reader that is opening a file.
            segment.retire(&self.disk);
            if segment.damage().is_some() {
                self.disk.quarantine(&segment.path(Kind::Log))?;
            }
        }
        let bases: Vec<Offset> = old.iter().map(|segment| segment.base).collect();
        replace(&self.disk, &self.name, fresh.base, &bases)?;
        fresh.unpin();
        Ok(())
    }
}

fn is_uncommitted(entry: &Entry) -> bool {
    entry.name.ends_with(CLEANED) || entry.name.ends_with(PATCH)
}

/// Whether the entries of a log's directory show a swap that a crash interrupted.
pub(crate) fn was_interrupted(entries: &[Entry]) -> bool {
    entries.iter().any(|entry| is_uncommitted(entry) || entry.name.ends_with(".swap"))
}

/// Completes or undoes an interrupted swap. Calls `before_replace` with the offsets that it replaces.
pub(crate) fn complete(
    disk: &Disk,
    name: &str,
    entries: &[Entry],
    mut before_replace: impl FnMut(Range<Offset>) -> Result<(), LogError>,
) -> Result<(), LogError> {
    for entry in entries.iter().filter(|entry| is_uncommitted(entry)) {
        remove(disk, &format!("{name}/{}", entry.name))?;
    }
    for entry in entries.iter().filter(|entry| entry.name.ends_with(".log.swap")) {
        let Some(base) = entry.name.get(..20).and_then(|stem| stem.parse().ok()) else {
            continue;
        };
        let base = Offset(base);
        let swap = format!("{name}/{}", entry.name);
        let file = SuspectFile::open(disk, swap)?;
        let logs = entries.iter().filter_map(|entry| entry.name.strip_suffix(".log"));
        let mut bases: Vec<Offset> =
            logs.filter_map(|stem| stem.parse().ok().map(Offset)).collect();
        let end = file
            .scan(0..file.len)
            .try_fold(base, |_, found| found.map(|found| found.header.next_offset()));
        file.is_unreadable(disk)?;
        // A damaged file must not remove further segments. It becomes a damaged range itself.
        let end = end.ok().filter(|end| bases.contains(end)).unwrap_or(base);
        bases.retain(|old| (base..end).contains(old));
        // After a kill, the commit point may not be durable yet.
        disk.run(Operation::Sync, name, |dir| dir.sync_dir(name))?;
        before_replace(base..end)?;
        replace(disk, name, base, &bases)?;
    }
    // Indexes whose log was never renamed belong to a swap that was not decided.
    for entry in list_log_files(disk, name)? {
        if entry.name.ends_with(".swap") {
            remove(disk, &format!("{name}/{}", entry.name))?;
        }
    }
    Ok(())
}

/// Removes the segments at `old` and gives the `.swap` files at `base` their final names.
///
/// May be run again after a crash at any point of it: the new `.log` takes its name last, and only
/// after everything before is durable.
fn replace(disk: &Disk, name: &str, base: Offset, old: &[Offset]) -> Result<(), LogError> {
    // The renames replace the segment at `base`, whose snapshot stays.
    for old in old.iter().filter(|old| **old != base) {
        for kind in Kind::ALL.into_iter().rev() {
            remove(disk, &path(name, *old, kind.suffix()))?;
        }
        remove(disk, &path(name, *old, ".snapshot"))?;
    }
    for kind in Kind::ALL.into_iter().rev() {
        if kind == Kind::Log {
            disk.run(Operation::Sync, name, |dir| dir.sync_dir(name))?;
        }
        // A compacted segment has files of all kinds, so each takes the place of an old one.
        let to = path(name, base, kind.suffix());
        let from = format!("{to}.swap");
        // Optional, because a run before a crash may have renamed the file already.
        disk.run_optional(Operation::Rename, &from, |dir| dir.rename(&from, &to))?;
    }
    disk.run(Operation::Sync, name, |dir| dir.sync_dir(name))
}

/// Commits the swap by renaming the synced files at `base` from `suffix` to `.swap`.
fn decide(disk: &Disk, name: &str, base: Offset, suffix: &str) -> Result<(), LogError> {
    for kind in Kind::ALL.into_iter().rev() {
        if kind == Kind::Log {
            disk.run(Operation::Sync, name, |dir| dir.sync_dir(name))?;
        }
        // The `.log` file is last and follows a sync, so a committed swap has all its indexes.
        let to = path(name, base, kind.suffix());
        let (from, to) = (format!("{to}{suffix}"), format!("{to}.swap"));
        disk.run(Operation::Rename, &from, |dir| dir.rename(&from, &to))?;
    }
    disk.run(Operation::Sync, name, |dir| dir.sync_dir(name))
}

fn remove(disk: &Disk, path: &str) -> Result<(), LogError> {
    disk.run(Operation::Remove, path, |dir| dir.remove_file(path))
}
