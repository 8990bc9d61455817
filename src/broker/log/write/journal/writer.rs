//! Writes frames to the journal's two files, and tracks which logs have entries in each.

use std::{
    collections::BTreeMap,
    io::{self, IoSlice},
    sync::{Arc, Weak},
};

use ottla_core::base::Offset;
use rand::{RngExt as _, rngs::SmallRng};

use super::{
    Anchor, Bug, FILES,
    format::{BLOCK_BYTES, FrameBuilder, Header, Place},
    is_planted,
    receipts::{self, ReceiptWriter, Summary},
};
use crate::{
    directory::space::{is_no_space, unless_no_space},
    error::{LogError, Operation},
    fs::{
        dir::{Dir, File, is_attached},
        disk::Disk,
    },
    partition::Log,
    segment::Kind,
    write::durable::Unflushed,
};

/// A file is extended with zeros by up to this much, so that most syncs change no file metadata.
const PREALLOCATE_MAX_BYTES: u64 = 1 << 20;

/// The open files and their generations.
#[derive(Debug, Default)]
pub(super) struct Writer {
    /// The size at which a file is retired.
    pub(super) file_bytes: u64,
    pub(super) salts: Option<SmallRng>,
    pub(super) next_generation: u64,
    /// The open files and their lengths.
    pub(super) files: [Option<(Arc<dyn File>, u64)>; 2],
    pub(super) active: Option<Generation>,
    pub(super) retired: Option<Generation>,
    pub(super) frame: FrameBuilder,
    /// The entries of `frame`, for its receipt.
    pub(super) summaries: Vec<Summary>,
}

/// One use of a file.
#[derive(Debug)]
pub(super) struct Generation {
    pub(super) slot: usize,
    pub(super) salt: u64,
    pub(super) end: u64,
    /// The position of the newest frame, and of the one that was the newest at the last check.
    pub(super) newest_frame: Option<u64>,
    pub(super) checked_frame: Option<u64>,
    pub(super) logs: BTreeMap<Arc<str>, JournaledLog>,
    /// Whether its [`Anchor`] is durable.
    pub(super) is_anchored: bool,
    /// `None` after a receipt has lacked space.
    pub(super) receipts: Option<ReceiptWriter>,
}

/// A log that has entries in a generation.
#[derive(Debug)]
pub(super) struct JournaledLog {
    pub(super) log: Weak<Log>,
    /// The base offset of its oldest segment that has an entry.
    pub(super) oldest: Offset,
    /// The offset after its last entry.
    pub(super) reached: Offset,
}

impl Generation {
    /// The logs that have not synced all of their entries' bytes.
    pub(super) fn unsynced_logs(&self) -> impl Iterator<Item = Arc<Log>> {
        self.logs.values().filter_map(|entries| {
            entries.log.upgrade().filter(|log| log.recovery_point() < entries.reached)
        })
    }
}

impl Writer {
    pub(super) fn retire(&mut self) {
        if self.retired.is_none() {
            self.retired = self.active.take();
        }
    }

    /// Retires a full file. Returns false if both files are full.
    pub(super) fn make_space(&mut self) -> bool {
        let is_full = |this: &Self| this.active.as_ref().is_some_and(|a| a.end >= this.file_bytes);
        if is_full(self) {
            self.retire();
        }
        !is_full(self)
    }

    /// Starts a generation unless one is active. Its header is synced with its first frame.
    fn activate(&mut self, disk: &Disk) -> Result<(), LogError> {
        if self.active.is_some() {
            return Ok(());
        }
        let generation = self.next_generation;
        let slot = usize::from(generation % 2 == 1);
        let path = FILES[slot];
        // The file may have been removed or replaced since its last use.
        let open = |dir: &dyn Dir| {
            let file = dir.open_direct(path)?;
            file.len_bytes().map(|len_bytes| (file, len_bytes))
        };
        if self.files[slot].take().is_some() {
            self.files[slot] = disk.run_optional(Operation::Open, path, open)?;
        }
        if self.files[slot].is_none() {
            // A zeroed header marks a free file. `replace` also syncs the name, which a commit does
            // not.
            disk.replace(path, &[0; BLOCK_BYTES])?;
            self.files[slot] = Some(disk.run(Operation::Open, path, open)?);
        }
        // The file is overwritten in place. A new salt keeps its old bytes from passing as frames.
        let salt = self.salts.as_mut().expect("the journal is enabled").random();
        let previous_bytes = self.retired.as_ref().map_or(0, |retired| retired.end);
        let header = Header { generation, salt, previous_bytes }.encode();
        let (file, _) = self.files[slot].as_ref().expect("the file is open");
        write(disk, slot, &**file, 0, FrameBuilder::default().padded(&header, BLOCK_BYTES))?;
        let end = BLOCK_BYTES as u64;
        let logs = BTreeMap::new();
        let receipts = write_receipts(disk, slot, |dir| ReceiptWriter::create(dir, slot))?;
        self.active = Some(Generation {
            slot,
            salt,
            end,
            newest_frame: None,
            checked_frame: None,
            logs,
            is_anchored: false,
            receipts,
        });
        self.next_generation += 1;
        Ok(())
    }

    /// Writes and syncs the frame that was built. If that lacks space, the next frame takes its place.
    pub(super) fn write_frame(&mut self, disk: &Disk) -> Result<&mut Generation, LogError> {
        // Taken first, so that a failure leaves no entries behind for the next frame's receipt.
        let summaries = std::mem::take(&mut self.summaries);
        self.activate(disk).inspect_err(|_| self.frame.truncate(0))?;
        let active = self.active.as_mut().expect("a generation is active");
        let (file, len_bytes) = self.files[active.slot].as_mut().expect("the file is open");
        let skips_sync = is_planted(Bug::AcknowledgeBeforeSync);
        if skips_sync {
            sync(disk, active.slot, &**file)?;
        }
        let frame = self.frame.finish(active.salt);
        let frame_bytes = frame.len() as u64;
        write(disk, active.slot, &**file, active.end, frame)?;
        active.newest_frame = Some(active.end);
        active.end += frame_bytes;
        if active.end > *len_bytes {
            let step = active.end.min(PREALLOCATE_MAX_BYTES);
            // Zeros would only double the writes of frames that are about as large as a step.
            let step = if frame_bytes * 4 <= step { step } else { 0 };
            let zeros = self.frame.padded(&[], step as usize);
            let extended = write(disk, active.slot, &**file, active.end, zeros);
            *len_bytes = active.end + if extended.is_ok() { step } else { 0 };
            // The zeros only make later syncs cheaper, so the frame does not depend on them.
            unless_no_space(extended)?;
        }
        if !skips_sync {
            sync(disk, active.slot, &**file)?;
        }
        // After the sync, so that a receipt never names a frame that a crash could lose. The
        // `ReceiptWriter` is put back only if it succeeds, because its position is wrong after an
        // error.
        if let Some(mut receipts) = active.receipts.take() {
            let salt = active.salt;
            let lengths = (active.end, *len_bytes);
            let write = |_: &dyn Dir| receipts.write(salt, lengths, summaries).map(|()| receipts);
            active.receipts = write_receipts(disk, active.slot, write)?;
        }
        Ok(active)
    }

    /// Makes replay use the active generation. Its frames count as durable only after this.
    pub(super) fn anchor(&mut self, disk: &Disk) -> Result<(), LogError> {
        let Some(active) = self.active.as_mut().filter(|active| !active.is_anchored) else {
            return Ok(());
        };
        let cache_id = disk.run(Operation::Read, "", |dir| Ok(dir.cache_id()))?;
        disk.update_state(|state| {
            let anchor = Anchor::new(state.journal_generations, active.salt);
            state.journal_generations += 1;
            state.journal[active.slot] = Some(Anchor { end: active.end, cache_id, ..anchor });
            // The retired file gets no more frames, so its anchor can now have its final length.
            if let Some(retired) = &self.retired
                && let Some(anchor) = &mut state.journal[retired.slot]
            {
                anchor.end = retired.end;
            }
        })?;
        active.is_anchored = true;
        Ok(())
    }

    /// Adds a log's unflushed bytes to the frame. Returns false if they cannot be read.
    pub(super) fn add(&mut self, log: &Log, unflushed: &Unflushed) -> bool {
        let Unflushed { segment, bytes, .. } = unflushed;
        let place = Place {
            log: &log.name,
            topic_id: log.topic_id(),
            base: segment.base,
            position: bytes.start,
        };
        let before = self.frame.entries_bytes();
        let data = self.frame.append(place, bytes.end - bytes.start);
        // If the write buffer has all of the bytes, the file need not be opened.
        let is_read = segment.buffer.read_at(bytes.start.into(), data) == (0, data.len())
            || segment.file(&log.disk, Kind::Log).is_ok_and(|file| {
                segment.read_batches(&log.disk, &*file, u64::from(bytes.start), data).is_ok()
            });
        if is_read {
            let (topic_id, end) = (place.topic_id, unflushed.to.offset);
            self.summaries.push(Summary::Append { log: Arc::clone(&log.name), topic_id, end });
        } else {
            self.frame.truncate(before);
        }
        is_read
    }

    /// Adds a discard entry to the frame.
    pub(super) fn discard(&mut self, log: &str, below: Offset) {
        self.frame.discard(log, below);
        self.summaries.push(Summary::Discard { log: log.into(), below });
    }

    /// The name of a file in use that another program has removed, replaced or truncated.
    pub(super) fn detached_file(&self, dir: &dyn Dir) -> Option<&'static str> {
        self.active.iter().chain(&self.retired).find_map(|&Generation { slot, .. }| {
            let (file, len_bytes) = self.files[slot].as_ref()?;
            (!is_attached(dir, FILES[slot], &**file, *len_bytes)).then_some(FILES[slot])
        })
    }

    pub(super) fn generations(&mut self) -> impl Iterator<Item = &mut Generation> {
        self.active.iter_mut().chain(&mut self.retired)
    }
}

/// Without space, a generation continues without receipts. The earlier ones are removed, because
/// they would pass for complete.
fn write_receipts(
    disk: &Disk,
    slot: usize,
    write: impl FnOnce(&dyn Dir) -> io::Result<ReceiptWriter>,
) -> Result<Option<ReceiptWriter>, LogError> {
    let path = receipts::FILES[slot];
    disk.run(Operation::Write, path, |dir| match write(dir) {
        Err(error) if is_no_space(&error) => dir.remove_file(path).map(|()| None),
        written => written.map(Some),
    })
}

pub(super) fn write(
    disk: &Disk,
    slot: usize,
    file: &dyn File,
    at: u64,
    data: &[u8],
) -> Result<(), LogError> {
    if data.is_empty() {
        return Ok(());
    }
    disk.run(Operation::Write, FILES[slot], |_| file.write_at(at, &mut [IoSlice::new(data)]))
}

pub(super) fn sync(disk: &Disk, slot: usize, file: &dyn File) -> Result<(), LogError> {
    disk.run(Operation::Sync, FILES[slot], |_| file.sync_data())
}
