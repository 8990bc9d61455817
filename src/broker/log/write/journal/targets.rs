//! Writes the journal's entries for one log back to its segment files.
//!
//! Every entry is written, even if the bytes before it or its whole file are gone. The log's recovery
//! then finds a damaged range, and keeps the batches after it.

use std::{collections::BTreeMap, io::IoSlice, sync::Arc};

use ottla_core::base::Offset;
use tracing::error;

use super::format::Place;
use crate::{
    directory::{LogDirectory, ownership::list_log_files},
    error::{LogError, Operation},
    fs::{
        dir::{File, Open},
        disk::Disk,
    },
    integrity::manifest::Loaded,
    segment::{Kind, path},
};

/// The segments of one log that have entries.
pub(super) struct Targets<'a> {
    /// The directory that has the log.
    pub(super) home: &'a LogDirectory,
    /// By base offset. `None` if the file is missing.
    segments: BTreeMap<Offset, Option<Target>>,
    /// Records below it were deleted or evicted. Read when it is first needed.
    local_start: Option<Offset>,
}

/// A segment's `.log` file.
struct Target {
    /// The key in the directory's handle cache.
    id: u64,
    path: String,
    len_bytes: u64,
}

impl Target {
    fn open(disk: &Disk, place: &Place<'_>, open: Open) -> Result<Option<Self>, LogError> {
        let path = path(place.log, place.base, Kind::Log.suffix());
        let len_bytes =
            disk.run_optional(Operation::Open, &path, |dir| dir.open(&path, open)?.len_bytes())?;
        Ok(len_bytes.map(|len_bytes| Self { id: disk.next_id(), path, len_bytes }))
    }

    fn file(&self, disk: &Disk) -> Result<Arc<dyn File>, LogError> {
        disk.handle((self.id, Kind::Log as u8), || self.path.clone(), Open::Existing)
    }
}

impl<'a> Targets<'a> {
    pub(super) const fn new(home: &'a LogDirectory) -> Self {
        Self { home, segments: BTreeMap::new(), local_start: None }
    }

    /// The number of files that were opened.
    pub(super) fn count(&self) -> usize {
        self.segments.values().flatten().count()
    }

    /// Writes an entry whose batches end at the offset `end`, and returns the bytes written.
    /// `follows_loss` is whether the journal may have lost an earlier entry of the log.
    pub(super) fn write(
        &mut self,
        place: &Place<'_>,
        data: &[u8],
        end: Offset,
        follows_loss: bool,
    ) -> Result<usize, LogError> {
        let home = self.home;
        let position = u64::from(place.position);
        let disk = &*home.disk;
        let Some(target) = self.target(place, end)? else { return Ok(0) };
        // The bytes before an entry were durable, so the file has lost some. If a lost frame can
        // explain that, its receipt or `record_gap` accounts for the loss.
        if position > target.len_bytes {
            // The old layout cannot record the loss. The log's recovery finds that it ends early.
            if disk.has_old_layout() {
                return Ok(0);
            }
            if !follows_loss {
                suspect(home, place)?;
            }
        }
        let file = target.file(disk)?;
        let write = |_: &_| file.write_at(position, &mut [IoSlice::new(data)]);
        disk.run(Operation::Write, &target.path, write)?;
        target.len_bytes = target.len_bytes.max(position + data.len() as u64);
        Ok(data.len())
    }

    /// Syncs the files unless the whole volume `is_synced`, and closes them.
    pub(super) fn close(&self, is_synced: bool) -> Result<(), LogError> {
        let disk = &*self.home.disk;
        for target in self.segments.values().flatten() {
            if !is_synced {
                let file = target.file(disk)?;
                disk.run(Operation::Sync, &target.path, |_| file.sync_data())?;
            }
            disk.forget(target.id);
        }
        Ok(())
    }

    /// The file of an entry. `None` if its segment was deliberately removed.
    fn target(&mut self, place: &Place<'_>, end: Offset) -> Result<Option<&mut Target>, LogError> {
        let disk = &*self.home.disk;
        let mut target = match self.segments.remove(&place.base) {
            Some(known) => known,
            None => Target::open(disk, place, Open::Existing)?,
        };
        // Retention writes no discard entry, so a missing segment is a loss only above the log's
        // start.
        let records_deletions = disk.state().has_all_copies;
        if target.is_none() && records_deletions && end > self.local_start(place.log)? {
            suspect(self.home, place)?;
            target = Target::open(disk, place, Open::OrCreate)?;
            disk.run(Operation::Sync, place.log, |dir| dir.sync_dir(place.log))?;
        }
        Ok(self.segments.entry(place.base).or_insert(target).as_mut())
    }

    fn local_start(&mut self, log: &str) -> Result<Offset, LogError> {
        if let Some(start) = self.local_start {
            return Ok(start);
        }
        let disk = &*self.home.disk;
        let entries = list_log_files(disk, log)?;
        let loaded = disk.run(Operation::Read, log, |dir| Ok(Loaded::read(dir, log, &entries)))?;
        let listed = loaded.manifest.map(|manifest| manifest.start.max(manifest.evicted_below));
        let checkpointed = disk.log_starts.offsets.lock().get(log).copied();
        let start = listed.max(checkpointed).max(loaded.stamp.map(|stamp| stamp.first));
        Ok(*self.local_start.insert(start.unwrap_or_default()))
    }
}

/// Records that a segment has lost synced bytes, before the entries hide that. Large appends bypass
/// the journal, so the log may have reached beyond its last entry. A closed segment ends where the
/// next one starts, so recovery finds exactly what it lacks.
fn suspect(home: &LogDirectory, place: &Place<'_>) -> Result<(), LogError> {
    let files = list_log_files(&home.disk, place.log)?;
    let mut bases = files
        .iter()
        .filter_map(|file| file.name.strip_suffix(Kind::Log.suffix())?.parse::<i64>().ok());
    if bases.any(|base| Offset(base) > place.base) {
        return Ok(());
    }
    error!(
        file = home.disk.absolute(&path(place.log, place.base, Kind::Log.suffix())),
        "a segment is missing or truncated; restoring the records that the journal has. The \
         replica counts as incomplete, and `ottla topic damage` shows what it lacks"
    );
    home.inventory.suspect_lost_tail(place.log, place.topic_id)
}
