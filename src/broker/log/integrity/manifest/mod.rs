//! A log's manifest: the durable record of what the log must hold, which tells a missing segment from
//! a deleted one.
//!
//! Invariants:
//! - The manifest lists records only after they are synced, and stops listing them before they are
//!   removed. No crash leaves less than it lists.
//! - A log without a usable manifest opens from its other files, and writes a new one.

mod format;

use std::{
    collections::BTreeMap,
    io::{self, IoSlice},
    sync::atomic::{AtomicBool, Ordering},
};

use ottla_core::base::Offset;
use parking_lot::Mutex;

pub(crate) use self::format::{Listed, Manifest, Stamp};
use super::summary::SegmentSummary;
use crate::{
    error::{LogError, Operation},
    fs::{
        dir::{Dir, Entry, Open, read_all},
        disk::Disk,
    },
    partition::Log,
    segment::Kind,
    write::flush::Flusher,
};

pub(crate) const MANIFEST: &str = "ottla-manifest";

/// The manifest as it was found in a log's directory.
#[derive(Debug, Default)]
pub(crate) struct Loaded {
    pub(crate) manifest: Option<Manifest>,
    /// Why the log has no manifest although it once had one.
    pub(crate) problem: Option<String>,
    /// Of the latest write.
    pub(crate) stamp: Option<Stamp>,
    /// The end offset in the manifest, if that is an older copy.
    pub(crate) restored_end: Option<Offset>,
}

impl Loaded {
    /// Changes nothing. `entries` are those of the log's directory.
    pub(crate) fn read(dir: &dyn Dir, log: &str, entries: &[Entry]) -> Self {
        // Stamps are ordered by their generation first.
        let stamp = stamps(entries).max();
        let unusable = |problem: String| Self { problem: Some(problem), stamp, ..Self::default() };
        if !entries.iter().any(|entry| entry.name == MANIFEST) {
            // Only a stamp shows that the log ever had a manifest.
            return stamp.map_or_else(Self::default, |_| unusable("it is missing".into()));
        }
        match read_all(dir, &format!("{log}/{MANIFEST}")).map(|bytes| Manifest::decode(&bytes)) {
            Err(error) => unusable(format!("it cannot be read: {error}")),
            Ok(None) => unusable("its checksum is wrong".into()),
            Ok(Some((older, generation))) if stamp.is_some_and(|it| it.generation > generation) => {
                Self { restored_end: Some(older.end), ..unusable("it is an older copy".into()) }
            }
            Ok(Some((manifest, generation))) => {
                // The stamp on disk is behind if a crash followed the manifest's write.
                let stamp = Some(manifest.stamp(generation));
                Self { manifest: Some(manifest), stamp, ..Self::default() }
            }
        }
    }
}

fn stamps(entries: &[Entry]) -> impl Iterator<Item = Stamp> {
    entries.iter().filter_map(|entry| Stamp::parse(&entry.name))
}

/// Writes a log's manifest.
#[derive(Debug, Default)]
pub(crate) struct ManifestFile {
    /// Held over each write.
    stamps: Mutex<Stamps>,
    exists: AtomicBool,
    /// Whether the next flush must write it.
    is_stale: AtomicBool,
}

#[derive(Debug, Default)]
struct Stamps {
    written: Option<Stamp>,
    /// Of a temporary file that waits for a sync of the volume.
    staged: Option<Stamp>,
}

impl Stamps {
    fn next(&self, manifest: &Manifest) -> Stamp {
        manifest.stamp(self.written.map_or(1, |stamp| stamp.generation.saturating_add(1)))
    }

    /// Needs no sync: a stamp that is older than the manifest is ignored.
    fn advance(&mut self, disk: &Disk, log: &str, stamp: Stamp) -> Result<(), LogError> {
        let former = self.written.replace(stamp);
        let path = stamp.path(log);
        disk.run(Operation::Create, &path, |dir| {
            let missing = Err(io::ErrorKind::NotFound.into());
            match former.map_or(missing, |former| dir.rename(&former.path(log), &path)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    dir.open(&path, Open::OrCreate).map(drop)
                }
                renamed => renamed,
            }
        })
    }
}

impl ManifestFile {
    /// Leaves exactly the stamp of the latest write in the directory.
    pub(crate) fn open(
        disk: &Disk,
        log: &str,
        entries: &[Entry],
        loaded: &Loaded,
    ) -> Result<Self, LogError> {
        if let Some(stamp) = loaded.stamp.filter(|it| stamps(entries).all(|found| found != *it)) {
            // After a kill, the manifest's rename may not be durable yet.
            disk.run(Operation::Sync, log, |dir| dir.sync_dir(log))?;
            Stamps::default().advance(disk, log, stamp)?;
        }
        for older in stamps(entries).filter(|found| Some(*found) != loaded.stamp) {
            let path = older.path(log);
            disk.run(Operation::Remove, &path, |dir| dir.remove_file(&path))?;
        }
        Ok(Self {
            stamps: Mutex::new(Stamps { written: loaded.stamp, staged: None }),
            exists: AtomicBool::new(loaded.stamp.is_some() || loaded.problem.is_some()),
            is_stale: AtomicBool::new(false),
        })
    }

    pub(crate) fn exists(&self) -> bool {
        self.exists.load(Ordering::Acquire)
    }

    /// Durably replaces the manifest. `build` runs under the lock, so no older state overwrites it.
    pub(crate) fn write(
        &self,
        disk: &Disk,
        log: &str,
        build: impl FnOnce() -> Manifest,
    ) -> Result<(), LogError> {
        let mut stamps = self.stamps.lock();
        // Cleared before `build`, so that a concurrent change marks the manifest stale again.
        self.is_stale.store(false, Ordering::Release);
        let manifest = build();
        let stamp = stamps.next(&manifest);
        let written =
            disk.replace(&format!("{log}/{MANIFEST}"), &manifest.encode(stamp.generation));
        let written = written.and_then(|()| {
            self.exists.store(true, Ordering::Release);
            // Only now: a stamp that is ahead would make the manifest look like an older copy.
            stamps.advance(disk, log, stamp)
        });
        written.inspect_err(|_| self.is_stale.store(true, Ordering::Release))
    }

    /// Makes the next flush or clean shutdown write the manifest. Does no I/O.
    pub(crate) fn mark_stale(&self) {
        self.is_stale.store(true, Ordering::Release);
    }

    /// A log with a single segment needs no manifest before its first clean shutdown.
    pub(crate) fn is_stale(&self, segments: usize) -> bool {
        if self.exists() { self.is_stale.load(Ordering::Acquire) } else { segments > 1 }
    }

    /// Writes the manifest of a closed log to a temporary file, without a sync.
    pub(crate) fn stage(
        &self,
        disk: &Disk,
        log: &str,
        manifest: &Manifest,
    ) -> Result<(), LogError> {
        let mut stamps = self.stamps.lock();
        let stamp = stamps.next(manifest);
        let path = format!("{log}/{MANIFEST}.tmp");
        let bytes = manifest.encode(stamp.generation);
        stamps.staged = Some(stamp);
        disk.run(Operation::Write, &path, |dir| {
            dir.open(&path, Open::Truncated)?.write_at(0, &mut [IoSlice::new(&bytes)])
        })
    }

    /// Renames the staged manifest once the volume is synced. If a power cut undoes the rename, the
    /// previous manifest is still true. The stamp's rename must not survive without it: the journals of
    /// ext4 and XFS keep that order, although POSIX does not require it.
    pub(crate) fn commit(&self, disk: &Disk, log: &str) -> Result<(), LogError> {
        let mut stamps = self.stamps.lock();
        let Some(stamp) = stamps.staged.take() else { return Ok(()) };
        let path = format!("{log}/{MANIFEST}");
        disk.run(Operation::Rename, &path, |dir| dir.rename(&format!("{path}.tmp"), &path))?;
        stamps.advance(disk, log, stamp)
    }

    /// Whether the written manifest lists offsets from `end` on.
    pub(crate) fn reaches_beyond(&self, end: Offset) -> bool {
        self.stamps.lock().written.is_some_and(|stamp| stamp.end > end)
    }
}

impl Log {
    /// Describes what is synced. If `is_closing`, that is the whole log.
    pub(crate) fn describe(&self, is_closing: bool) -> Manifest {
        let topic_id = self.topic_id();
        let state = self.state.read();
        let empty =
            Manifest { lost_tail: state.lost_tail, ..Manifest::empty(topic_id, state.mirror) };
        if state.is_starting_over {
            return empty;
        }
        let end = if is_closing { state.log_end_offset } else { state.recovery_point };
        // A summary must stay true, so only a segment that is closed and fully synced gets one.
        let final_end = if is_closing { end } else { end.min(state.active().base) };
        let segments = state.spans().take_while(|(segment, _)| segment.base < end);
        let segments = segments.map(|(segment, next)| Listed {
            base: segment.base,
            summary: segment.summary().filter(|summary| summary.end == next && next <= final_end),
            is_damaged: segment.damage().is_some(),
        });
        let mut epochs = state.epochs.clone();
        epochs.truncate_from_end(end);
        Manifest {
            start: state.log_start_offset,
            evicted_to: state.evicted_to,
            evicted_newest_ms: state.evicted().and(state.evicted_newest_ms),
            evicted_below: state.evicted().map_or(Offset::ZERO, |evicted| evicted.end),
            end,
            epochs,
            segments: segments.collect(),
            arrivals: state.arrivals.known.slice(Offset::ZERO..end),
            ..empty
        }
    }

    /// The caller holds one of the locks of [`Self::halt`].
    pub(crate) fn write_manifest(&self) -> Result<(), LogError> {
        // The next clean shutdown must add the active segment's summary again.
        self.state.write().opened_clean_at = None;
        self.manifest.write(&self.disk, &self.name, || self.describe(false))
    }
}

impl Flusher<'_> {
    /// Rewrites the manifest if it is stale or not the one that was last written. The caller holds
    /// the files' lock, and both locks while it lists `entries`: `readdir` can miss a stamp that is
    /// being renamed (POSIX).
    pub(crate) fn scrub_manifest(&self, entries: &[Entry]) -> Result<(), LogError> {
        let name = &*self.name;
        let written = self.manifest.stamps.lock().written;
        let loaded =
            self.disk.run(Operation::Read, name, |dir| Ok(Loaded::read(dir, name, entries)))?;
        let is_replaced = loaded.stamp != written || stamps(entries).max() != written;
        let problem = loaded.problem.or_else(|| is_replaced.then(|| "its stamp is wrong".into()));
        if problem.is_some() || self.manifest.is_stale(self.segments().count()) {
            self.write_manifest()?;
        }
        if let Some(problem) = problem {
            self.disk.note_rebuilt(&format!("{name}/{MANIFEST}"), problem);
        }
        Ok(())
    }
}

/// Checks the manifest of a log that is not open, and changes nothing. Returns the summaries that the
/// segments must match, by base offset, and a description of each problem.
pub(crate) fn inspect(
    dir: &dyn Dir,
    log: &str,
    is_clean: bool,
) -> (BTreeMap<Offset, SegmentSummary>, Vec<String>) {
    let mut summaries = BTreeMap::new();
    let mut problems = Vec::new();
    let entries = match dir.list(log) {
        Ok(entries) => entries,
        Err(error) => return (summaries, vec![format!("cannot list the directory: {error}")]),
    };
    let loaded = Loaded::read(dir, log, &entries);
    problems.extend(loaded.problem.map(|problem| format!("{MANIFEST} is unusable: {problem}")));
    let Some(manifest) = loaded.manifest else { return (summaries, problems) };
    if let Some(lost) = manifest.lost_tail {
        problems.push(format!("the log lost its tail, which reached offset {}", lost.reached));
    }
    let file = |base: Offset| format!("{:020}{}", base.0, Kind::Log.suffix());
    let exists = |name: &str| entries.binary_search_by(|entry| (*entry.name).cmp(name)).is_ok();
    for (at, listed) in manifest.segments.iter().enumerate() {
        let name = file(listed.base);
        let next = manifest.segments.get(at + 1);
        let end = next.map_or(manifest.end, |next| next.base);
        // The next start completes an interrupted swap.
        if end <= manifest.start || exists(&format!("{name}.swap")) {
            continue;
        }
        let offsets = format!("offsets {} to {}", listed.base, end.plus(-1));
        if !exists(&name) {
            problems.push(format!("{name} is missing, with {offsets}"));
        } else if listed.is_damaged {
            problems.push(format!("{name} is recorded as damaged, with {offsets}"));
        }
        // After a crash, the last listed segment may have grown beyond its summary.
        if is_clean || next.is_some() || exists(&file(end)) {
            summaries.extend(listed.summary.map(|summary| (listed.base, summary)));
        }
    }
    (summaries, problems)
}
