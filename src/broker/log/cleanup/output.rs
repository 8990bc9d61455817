//! A compacted segment while it is written, in `.cleaned` files beside the log's own.

use std::{collections::BTreeSet, io, io::IoSlice, sync::Arc};

use ottla_core::{base::Offset, protocol::batch::Batch};

use super::{clean::Outcome, compaction::header_of, swap::CLEANED};
use crate::{
    config::LogConfig,
    directory::reserve::Writer,
    error::{LogError, Operation},
    fs::dir::{Dir, File, Open},
    partition::Log,
    segment::{AbortedTxn, Kind, Segment, path},
};

/// Output that is gathered before it is written.
const WRITE_BYTES: usize = 1 << 20;

/// The segment that is being written.
pub(crate) struct Output {
    log: Arc<Log>,
    config: Arc<LogConfig>,
    segment: Segment,
    files: [Arc<dyn File>; 4],
    buffer: Vec<u8>,
    writer: Writer,
    written_bytes: u64,
    changed: bool,
    /// The offsets of the markers that were kept.
    markers: BTreeSet<Offset>,
    last_removed_marker: Option<Offset>,
}

impl Output {
    /// `None` if the log's directory no longer exists.
    pub(crate) fn begin(
        log: &Arc<Log>,
        base: Offset,
        config: &Arc<LogConfig>,
    ) -> Result<Option<Self>, LogError> {
        Self::begin_as(log, base, config, CLEANED)
    }

    /// Like [`Self::begin`], with files that end in `suffix`.
    pub(crate) fn begin_as(
        log: &Arc<Log>,
        base: Offset,
        config: &Arc<LogConfig>,
        suffix: &str,
    ) -> Result<Option<Self>, LogError> {
        // Its names may be those of a successor's output by now.
        let _files = log.lock_files();
        log.check_open()?;
        let mut files = Vec::with_capacity(4);
        for cleaned in paths(log, base, suffix) {
            let open = |dir: &dyn Dir| dir.open(&cleaned, Open::Truncated);
            files.extend(log.disk.run_optional(Operation::Open, &cleaned, open)?);
        }
        let Ok(files) = <[Arc<dyn File>; 4]>::try_from(files) else { return Ok(None) };
        // On a full volume, compaction may use more of the reserve, because it frees space.
        let reclaims = suffix == CLEANED && log.volume().is_full();
        Ok(Some(Self {
            log: Arc::clone(log),
            config: Arc::clone(config),
            segment: Segment::empty(&log.disk, &log.name, base),
            files,
            buffer: Vec::new(),
            writer: if reclaims { Writer::Reclaim } else { Writer::Replica },
            written_bytes: 0,
            changed: false,
            markers: BTreeSet::new(),
            last_removed_marker: None,
        }))
    }

    pub(crate) const fn base(&self) -> Offset {
        self.segment.base
    }

    /// What has been written so far.
    pub(crate) const fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Whether it differs from what was read.
    pub(crate) const fn changed(&self) -> bool {
        self.changed
    }

    pub(crate) fn keeps_marker(&self, at: Offset) -> bool {
        self.markers.contains(&at)
    }

    pub(crate) const fn last_removed_marker(&self) -> Option<Offset> {
        self.last_removed_marker
    }

    pub(crate) fn take(&mut self, batch: &Batch, outcome: Outcome) -> Result<(), LogError> {
        self.changed |= outcome != Outcome::Kept;
        let bytes = match outcome {
            Outcome::Kept => Some(batch.bytes().clone()),
            Outcome::Replaced(bytes) => Some(bytes),
            Outcome::Dropped => None,
        };
        let header = bytes.as_deref().map(header_of);
        if header.is_some_and(|header| header.is_control()) {
            self.markers.insert(batch.base_offset());
        } else if batch.is_control() {
            self.last_removed_marker = Some(batch.base_offset());
        }
        let Some((bytes, header)) = bytes.zip(header) else { return Ok(()) };
        // No reader has this segment yet, so a batch can be published before it is written.
        self.segment.publish(&header, self.config.index_limits());
        self.buffer.extend_from_slice(&bytes);
        if self.buffer.len() >= WRITE_BYTES { self.write() } else { Ok(()) }
    }

    fn failed(&self, operation: Operation, error: io::Error) -> LogError {
        self.log.disk.failed(operation, &self.segment.path(Kind::Log), error)
    }

    fn write(&mut self) -> Result<(), LogError> {
        self.log.admit(self.writer, self.buffer.len())?;
        self.files[0]
            .write_at(self.written_bytes, &mut [IoSlice::new(&self.buffer)])
            .map_err(|error| self.failed(Operation::Write, error))?;
        self.written_bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Writes what is left and makes all of it durable.
    pub(crate) fn finish(
        mut self,
        aborted: &[AbortedTxn],
    ) -> Result<(Segment, [Arc<dyn File>; 4]), LogError> {
        self.write()?;
        let [_, index, times, txns] = &self.files;
        self.segment
            .write_indexes_to(&**index, &**times, (&**txns, aborted))
            .map_err(|error| self.failed(Operation::Write, error))?;
        // Recovery trusts a committed swap, so all four files are durable before it starts.
        for file in &self.files {
            file.sync_data().map_err(|error| self.failed(Operation::Sync, error))?;
        }
        Ok((self.segment, self.files))
    }
}

fn paths(log: &Log, base: Offset, suffix: &str) -> [String; 4] {
    Kind::ALL.map(|kind| path(&log.name, base, kind.suffix()) + suffix)
}

/// Removes the files of an output that nobody needs.
pub(crate) fn remove_cleaned(log: &Log, base: Offset) -> Result<(), LogError> {
    let _files = log.lock_files();
    log.check_open()?;
    remove_cleaned_held(log, base)
}

/// [`remove_cleaned`] for a caller that holds the files' lock. The log must be open.
pub(crate) fn remove_cleaned_held(log: &Log, base: Offset) -> Result<(), LogError> {
    for cleaned in paths(log, base, CLEANED) {
        log.disk.run(Operation::Remove, &cleaned, |dir| dir.remove_file(&cleaned))?;
    }
    Ok(())
}
