//! Compares the files of a stopped node with each other, for `ottla log verify`. Changes nothing.
//!
//! After a crash, the next start rebuilds whatever follows a log's recovery point, so derived files
//! and leader epochs are checked only before it.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use ottla_core::{base::Offset, protocol::batch::HEADER_BYTES};

use super::{
    derived::{AbortReplay, IndexCheck},
    inspect::inspect_directory,
    manifest::{self, MANIFEST, Stamp},
    summary::SegmentSummary,
    verify::Sequence,
};
use crate::{
    checkpoint::{
        CLEAN_SHUTDOWN, LEADER_EPOCHS, LOG_STARTS, META_PROPERTIES, MIRROR, Offsets,
        PARTITION_METADATA, RECOVERY_POINTS, decode_offsets, decode_partition_metadata,
    },
    config::LogConfig,
    directory::{is_log_name, ownership::MARKED},
    epochs::Epochs,
    error::Damage,
    fs::{
        dir::{Dir, File, Open, read_all},
        disk::Disk,
        std_dir::StdDir,
    },
    mirror::MirrorEpochs,
    producers::Producers,
    segment::{
        Kind, Segment,
        index::{IndexEntry, OffsetEntry, TimeEntry},
        path,
        scan::{Scan, ScanFailure},
        txn_index,
    },
};

const SECTOR_BYTES: u64 = 512;

/// What [`inspect_files`] found. Batches that are invalid in themselves are left to the caller.
#[derive(Debug, Default)]
pub struct Inspection {
    /// The problems of each file or directory.
    pub problems: BTreeMap<PathBuf, Vec<String>>,
    /// Segments with a write that a crash may have interrupted, and the position of that write.
    pub interrupted: BTreeMap<PathBuf, u64>,
}

/// Checks the log directories and logs at or below `path`.
///
/// # Errors
/// If a directory cannot be listed.
pub fn inspect_files(path: &Path) -> io::Result<Inspection> {
    let mut all = Inspection::default();
    let absolute = path.canonicalize()?;
    let log = if absolute.is_file() { absolute.parent() } else { Some(&*absolute) };
    let log = log.and_then(|log| log.parent().zip(log.file_name()?.to_str()));
    let mut found = Vec::new();
    match log.filter(|(root, name)| is_log_name(name) && is_log_directory(root)) {
        Some((root, name)) => {
            found.push((root.to_owned(), inspect(Arc::new(StdDir::read_only(root)), Some(name))?));
        }
        None if absolute.is_dir() => search(&absolute, &mut found)?,
        None => {}
    }
    for (root, Inspection { problems, interrupted }) in found {
        // Named as the caller names them.
        let rename = |file: PathBuf| -> Option<PathBuf> {
            Some(path.iter().chain(root.join(file).strip_prefix(&absolute).ok()?).collect())
        };
        all.problems
            .extend(problems.into_iter().filter_map(|(file, it)| Some((rename(file)?, it))));
        all.interrupted
            .extend(interrupted.into_iter().filter_map(|(file, it)| Some((rename(file)?, it))));
    }
    Ok(all)
}

fn is_log_directory(path: &Path) -> bool {
    [META_PROPERTIES, RECOVERY_POINTS, MARKED].iter().any(|file| path.join(file).exists())
}

fn search(path: &Path, found: &mut Vec<(PathBuf, Inspection)>) -> io::Result<()> {
    let dir = StdDir::read_only(path);
    if is_log_directory(path) {
        found.push((path.to_owned(), inspect(Arc::new(dir), None)?));
        return Ok(());
    }
    let children = dir.list("")?.into_iter().map(|entry| path.join(entry.name));
    children.filter(|child| child.is_dir()).try_for_each(|child| search(&child, found))
}

/// Checks a log directory, or `only` one of its logs. The paths in the result are relative.
pub(crate) fn inspect(dir: Arc<dyn Dir>, only: Option<&str>) -> io::Result<Inspection> {
    let entries = dir.list("")?;
    let offsets = |file| decode_offsets(&read_all(&*dir, file).ok()?).ok();
    let mut inspector = Inspector {
        is_clean: entries.iter().any(|entry| entry.name == CLEAN_SHUTDOWN),
        recovery_points: offsets(RECOVERY_POINTS).unwrap_or_default(),
        log_starts: offsets(LOG_STARTS).unwrap_or_default(),
        disk: Disk::new(Arc::clone(&dir)),
        dir,
        found: Inspection::default(),
    };
    if only.is_none() {
        for (file, problem) in inspect_directory(&*inspector.dir) {
            inspector.report(&file, problem);
        }
    }
    let logs = entries.iter().filter(|entry| entry.is_dir && is_log_name(&entry.name));
    for log in logs.filter(|log| only.is_none_or(|only| only == log.name)) {
        inspector.check_log(&log.name.as_str().into())?;
    }
    Ok(inspector.found)
}

struct Inspector {
    dir: Arc<dyn Dir>,
    disk: Disk,
    is_clean: bool,
    recovery_points: Offsets,
    log_starts: Offsets,
    found: Inspection,
}

/// A segment whose batches are all valid.
struct Walked {
    sequence: Sequence,
    indexes: IndexCheck,
    aborts: Option<AbortReplay>,
}

impl Inspector {
    fn report(&mut self, file: &str, problem: impl Into<String>) {
        self.found.problems.entry(file.into()).or_default().push(problem.into());
    }

    /// A missing file reads as empty. `None` if it is unreadable.
    fn read(&self, file: &str) -> Option<Vec<u8>> {
        match read_all(&*self.dir, file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Vec::new()),
            read => read.ok(),
        }
    }

    /// Reports a file that is missing, unreadable or invalid, if it `must_be_valid`.
    fn decode<T>(
        &mut self,
        file: &str,
        decode: fn(&[u8]) -> Result<T, Damage>,
        must_be_valid: bool,
    ) -> Option<T> {
        let read = read_all(&*self.dir, file).map_err(|error| format!("cannot read it: {error}"));
        let decoded = read.and_then(|bytes| decode(&bytes).map_err(|damage| damage.to_string()));
        decoded.map_err(|problem| must_be_valid.then(|| self.report(file, problem))).ok()
    }

    fn check_log(&mut self, log: &Arc<str>) -> io::Result<()> {
        let (summaries, problems) = manifest::inspect(&*self.dir, log, self.is_clean);
        problems.into_iter().for_each(|problem| self.report(log, problem));
        let entries = self.dir.list(log)?;
        let has = |suffix: &str| entries.iter().any(|entry| entry.name.ends_with(suffix));
        let bases_of = |suffix| -> Vec<Offset> {
            let stems = entries.iter().filter_map(|entry| entry.name.strip_suffix(suffix));
            stems
                .filter(|stem| stem.len() == 20)
                .filter_map(|it| it.parse().ok().map(Offset))
                .collect()
        };
        let (bases, snapshots) = (bases_of(".log"), bases_of(".snapshot"));
        let [synced, start] = [&self.recovery_points, &self.log_starts]
            .map(|offsets| offsets.get(&**log).copied().unwrap_or_default());
        let stamp = entries.iter().filter_map(|entry| Stamp::parse(&entry.name)).max();
        // Evicted offsets have no local files, and are not missing.
        let start =
            stamp.and_then(Stamp::evicted).map_or(start, |(evicted, _)| evicted.end.max(start));
        let is_clean = self.is_clean;
        let is_swapping = has(".log.swap");
        let is_final =
            |end: Option<Offset>| !is_swapping && (is_clean || end.is_some_and(|end| end < synced));
        self.decode(
            &format!("{log}/{PARTITION_METADATA}"),
            decode_partition_metadata,
            synced > start,
        );
        self.decode(&format!("{log}/{MIRROR}"), MirrorEpochs::decode, has(MIRROR));
        let needs_epochs = has(LEADER_EPOCHS) || synced > start && is_final(bases.get(1).copied());
        let epochs = self.decode(&format!("{log}/{LEADER_EPOCHS}"), Epochs::decode, needs_epochs);
        if let Some(first) = bases.first().filter(|it| is_clean && !has(MANIFEST) && **it > start) {
            self.report(log, missing(start, *first));
        }
        let mut end = Some(start);
        let mut producers = Some(Producers::default());
        for (at, &base) in bases.iter().enumerate() {
            let next = bases.get(at + 1).copied();
            // All its records are deleted or evicted, so its state does not matter.
            if next.is_some_and(|next| next <= start) {
                continue;
            }
            let has_snapshot = snapshots.binary_search(&base).is_ok() && is_final(Some(base));
            let snapshot =
                self.decode(&path(log, base, ".snapshot"), Producers::decode, has_snapshot);
            let snapshot = snapshot.or_else(|| (base == Offset::ZERO).then(Producers::default));
            let aborts = snapshot.map(|producers| AbortReplay::from_snapshot(producers, base));
            // Always taken, so that the state never skips a segment that fails its checks.
            let aborts = aborts.or(producers.take().map(AbortReplay::after));
            let summary = summaries.get(&base);
            let unsynced_from = (!is_clean && summary.is_none()).then_some(synced);
            let walked = self.walk(Segment::empty(&self.disk, log, base), aborts, unsynced_from);
            end = walked.as_ref().and_then(|walked| walked.sequence.end);
            let Some(walked) = walked else { continue };
            let synced_end = next.filter(|next| !is_swapping && (is_clean || *next <= synced));
            if self.check_batches(&walked, summary, synced_end) && is_final(next) {
                self.check_epochs(&walked, summary.is_some(), epochs.as_ref());
                self.check_derived(&walked, summary);
                producers = walked.aborts.map(|aborts| aborts.producers);
            }
        }
        if let Some(end) = end.filter(|end| *end < synced) {
            self.report(log, missing(end, synced));
        }
        for &at in snapshots.iter().filter(|at| is_clean && bases.last().is_some_and(|it| it < at))
        {
            self.decode(&path(log, at, ".snapshot"), Producers::decode, true);
        }
        Ok(())
    }

    fn walk(
        &mut self,
        segment: Segment,
        aborts: Option<AbortReplay>,
        unsynced_from: Option<Offset>,
    ) -> Option<Walked> {
        let name = segment.path(Kind::Log);
        let file = self.dir.open(&name, Open::Existing).ok()?;
        let len_bytes = file.len_bytes().ok()?.min(u32::MAX.into());
        let mut scan = Scan::new(Arc::clone(&file), 0, len_bytes);
        let stored = [Kind::Index, Kind::TimeIndex].map(|kind| self.read(&segment.path(kind)));
        let sequence = Sequence::new(segment.base, 0);
        let indexes = IndexCheck::new(segment, LogConfig::default().index_limits(), stored);
        let mut walked = Walked { sequence, indexes, aborts };
        let failure = loop {
            let (found, batch) = match scan.next_batch() {
                Ok(Some(next)) => next,
                Ok(None) => return Some(walked),
                Err(failure) => break failure,
            };
            if let Err(failure) = walked.sequence.push(&found) {
                break failure;
            }
            walked.indexes.push(&found);
            if let Some(aborts) = &mut walked.aborts {
                aborts.push(&found.header, batch);
            }
        };
        let ScanFailure::Damaged { position, damage } = failure else { return None };
        if unsynced_from.is_some_and(|from| walked.sequence.end >= Some(from)) {
            let size = Scan::new(Arc::clone(&file), position, len_bytes).peek();
            let size = size.map_or(HEADER_BYTES, |found| found.header.size_bytes());
            if damage == Damage::Torn || has_unwritten_sector(&*file, position, size as u64) {
                self.found.interrupted.insert(name.into(), position);
            }
        }
        None
    }

    /// Returns whether the segment has the batches that it should have.
    fn check_batches(
        &mut self,
        walked: &Walked,
        summary: Option<&SegmentSummary>,
        next_base: Option<Offset>,
    ) -> bool {
        let segment = &walked.indexes.rebuilt;
        let Some(found) = segment.summary() else { return false };
        let problem = match summary.map(|summary| summary.end).or(next_base) {
            Some(end) if found.end < end => missing(found.end, end),
            Some(end) if found.end > end => format!("it ends at offset {}, not {end}", found.end),
            _ if summary.is_none_or(|summary| summary.has_same_batches(&found)) => return true,
            _ => "its offsets, leader epochs or CRCs do not match the manifest".to_owned(),
        };
        self.report(&segment.path(Kind::Log), problem);
        false
    }

    fn check_epochs(&mut self, walked: &Walked, is_verified: bool, epochs: Option<&Epochs>) {
        let checked = walked.sequence.check_epochs(|offset| epochs?.of(offset));
        let Err(ScanFailure::Damaged { position, .. }) = checked else { return };
        let segment = &walked.indexes.rebuilt;
        let file = segment.path(Kind::Log);
        // If the batches match the manifest's digest, the checkpoint is the wrong side.
        if is_verified {
            let problem = format!("it contradicts the batch at position {position} of {file}");
            self.report(&format!("{}/{LEADER_EPOCHS}", segment.log), problem);
        } else {
            self.report(
                &file,
                format!("position {position}: the epoch contradicts {LEADER_EPOCHS}"),
            );
        }
    }

    fn check_derived(&mut self, walked: &Walked, summary: Option<&SegmentSummary>) {
        let segment = &walked.indexes.rebuilt;
        let [times, txns] =
            [Kind::TimeIndex, Kind::TxnIndex].map(|it| self.read(&segment.path(it)));
        let offsets = read_all(&*self.dir, &segment.path(Kind::Index));
        let lacks_offsets = match summary {
            Some(summary) => {
                offsets.map_or(0, |bytes| bytes.len()) / OffsetEntry::BYTES
                    < summary.offset_entries as usize
            }
            None => offsets.is_err() && walked.indexes.needs_offset_index(),
        };
        let newest = times.and_then(|bytes| {
            bytes.as_chunks::<{ TimeEntry::BYTES }>().0.last().map(|last| TimeEntry::decode(last))
        });
        let lacks_times =
            newest.map(|it| it.timestamp_ms) != segment.max_timestamp().map(|it| it.0);
        // A crash can follow a rebuild before the manifest has the new digest.
        let are_aborts_right =
            txns.and_then(|bytes| txn_index::decode(&bytes)).is_some_and(|txns| {
                let digest = summary
                    .and_then(|it| it.aborts)
                    .map(|(_, it)| it == txn_index::digest(0, &txns));
                let agrees =
                    || walked.aborts.as_ref().is_none_or(|replay| replay.agrees_with(&txns));
                digest.filter(|matches| *matches || self.is_clean).unwrap_or_else(agrees)
            });
        let wrong = [
            (Kind::Index, lacks_offsets),
            (Kind::TimeIndex, lacks_times),
            (Kind::TxnIndex, !are_aborts_right),
        ];
        for (kind, is_wrong) in wrong {
            if is_wrong || walked.indexes.wrong_index() == Some(kind) {
                let problem = "it is missing or does not match its segment; the node rebuilds it";
                self.report(&segment.path(kind), problem);
            }
        }
    }
}

fn missing(from: Offset, end: Offset) -> String {
    format!("offsets {from} to {} are missing", end.plus(-1))
}

/// Whether a batch's part of some sector is all zeros, as after a power cut.
fn has_unwritten_sector(file: &dyn File, position: u64, size_bytes: u64) -> bool {
    let mut buffer = [0; SECTOR_BYTES as usize];
    (position / SECTOR_BYTES..(position + size_bytes).div_ceil(SECTOR_BYTES)).any(|sector| {
        let start = position.max(sector * SECTOR_BYTES);
        let part = &mut buffer[(start % SECTOR_BYTES) as usize..];
        // A valid batch can start and end with a few zeros.
        file.read_at(start, part)
            .is_ok_and(|read| read >= 8 && part[..read].iter().all(|it| *it == 0))
    })
}
