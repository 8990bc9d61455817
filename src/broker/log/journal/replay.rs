//! Replays the journal after a crash, before any log is opened.
//!
//! The first pass validates the files and collects the discard entries. The second writes the
//! remaining append entries to their segments. Replay is idempotent, so it may crash at any point.

use std::{collections::BTreeMap, io::IoSlice, sync::Arc};

use tracing::{info, warn};

use super::{
    FILES,
    format::{
        BLOCK_BYTES, Entry, FRAME_HEADER_BYTES, Header, Place, decode_entry, decode_frame_header,
        frame_bytes,
    },
    remove_files,
};
use crate::{
    base::{Offset, TopicId},
    log::{
        dir::{File, Open},
        directory::{LogDirectory, is_log_name},
        disk::Disk,
        error::{Damage, LogError, Operation},
        segment::{Kind, path},
    },
};

/// Decides which append entries are still valid. No I/O.
#[derive(Debug, Default)]
struct Discards(BTreeMap<String, Vec<(u64, Offset)>>);

impl Discards {
    fn add(&mut self, sequence: u64, log: &str, below: Offset) {
        let discards = self.0.entry(log.to_owned()).or_default();
        discards.retain(|(_, earlier)| *earlier > below);
        discards.push((sequence, below));
    }

    /// Whether a later entry cancels the append entry with this sequence number.
    fn cancels(&self, sequence: u64, place: &Place<'_>) -> bool {
        let mut discards = self.0.get(place.log).into_iter().flatten();
        discards.any(|(later, below)| *later > sequence && place.base < *below)
    }
}

/// A journal file that is in use.
struct Source {
    slot: usize,
    file: Arc<dyn File>,
    len_bytes: u64,
    header: Header,
}

impl Source {
    /// Reads the entries of the intact frame at `position`, if there is one.
    fn read_frame(&self, disk: &Disk, position: u64, into: &mut Vec<u8>) -> Result<bool, LogError> {
        let read = |position, buffer: &mut [u8]| {
            let read = |_: &_| Ok(self.file.read_at(position, buffer)? == buffer.len());
            disk.run(Operation::Read, FILES[self.slot], read)
        };
        let mut header = [0; FRAME_HEADER_BYTES];
        let is_whole = read(position, &mut header)?;
        let decoded = decode_frame_header(&header, self.header.salt).filter(|_| is_whole);
        let Some((len_bytes, crc)) = decoded else { return Ok(false) };
        into.resize(len_bytes, 0);
        Ok(read(position + FRAME_HEADER_BYTES as u64, into)? && crc_fast::crc32_iscsi(into) == crc)
    }

    /// Visits the entries up to the first frame that is not intact, and returns its position.
    fn scan(
        &self,
        disk: &Disk,
        mut visit: impl FnMut(Entry<'_>) -> Result<(), LogError>,
    ) -> Result<u64, LogError> {
        let (mut position, mut frame) = (BLOCK_BYTES as u64, Vec::new());
        while self.read_frame(disk, position, &mut frame)? {
            let mut entries = &frame[..];
            while !entries.is_empty() {
                visit(decode_entry(&mut entries).ok_or_else(|| self.corrupt(disk, position))?)?;
            }
            position += frame_bytes(frame.len()) as u64;
        }
        Ok(position)
    }

    /// Fails if synced frames are missing from `end` on. Only the last frame can be torn.
    fn check_end(&self, disk: &Disk, end: u64, next: Option<&Self>) -> Result<(), LogError> {
        if let Some(next) = next {
            let is_complete = next.header.previous_bytes == end;
            return if is_complete { Ok(()) } else { Err(self.corrupt(disk, end)) };
        }
        let mut frame = Vec::new();
        for position in (end..self.len_bytes).step_by(BLOCK_BYTES) {
            if self.read_frame(disk, position, &mut frame)? {
                return Err(self.corrupt(disk, end));
            }
        }
        Ok(())
    }

    fn corrupt(&self, disk: &Disk, position: u64) -> LogError {
        disk.corrupt(FILES[self.slot], position, Damage::Journal)
    }
}

/// A segment's `.log` file that replay writes to.
struct Target {
    /// The key in the directory's handle cache.
    id: u64,
    path: String,
    len_bytes: u64,
}

impl Target {
    fn file(&self, disk: &Disk) -> Result<Arc<dyn File>, LogError> {
        disk.handle((self.id, Kind::Log as u8), || self.path.clone(), Open::Existing)
    }

    /// Returns false if the bytes before `position` are gone, although they were synced.
    fn write(&mut self, disk: &Disk, position: u64, data: &[u8]) -> Result<bool, LogError> {
        if position > self.len_bytes {
            return Ok(false);
        }
        let file = self.file(disk)?;
        let write = |_: &_| file.write_at(position, &mut [IoSlice::new(data)]);
        disk.run(Operation::Write, &self.path, write)?;
        self.len_bytes = self.len_bytes.max(position + data.len() as u64);
        Ok(true)
    }
}

/// By log name, then by topic ID and base offset. `None` if the segment is not replayed.
type Targets = BTreeMap<String, BTreeMap<(TopicId, Offset), Option<Target>>>;

impl LogDirectory {
    /// Restores the journaled appends to their segments, syncs those, and removes the journal.
    pub(in crate::log) fn replay_journal(&self) -> Result<(), LogError> {
        let disk = &*self.disk;
        let (mut free, mut sources) = (Vec::new(), Vec::new());
        for (slot, name) in FILES.into_iter().enumerate() {
            let opened = disk.run_optional(Operation::Read, name, |dir| {
                let (file, mut block) = (dir.open(name, Open::Existing)?, vec![0; BLOCK_BYTES]);
                let read = file.read_at(0, &mut block)?;
                block.truncate(read);
                Ok((file.len_bytes()?, file, block))
            })?;
            let Some((len_bytes, file, block)) = opened else { continue };
            // A clean shutdown removes the journal, so other software has used the logs since.
            let header = if self.found.clean { Ok(None) } else { Header::decode(&block) };
            match header.map_err(|damage| disk.corrupt(name, 0, damage))? {
                Some(header) => sources.push(Source { slot, file, len_bytes, header }),
                None => free.push(slot),
            }
        }
        sources.sort_by_key(|source| source.header.generation);
        let discards = validate(disk, &sources)?;
        self.restore(&sources, &discards)?;
        remove_files(disk, free.into_iter().chain(sources.iter().map(|source| source.slot)))
    }

    fn restore(&self, sources: &[Source], discards: &Discards) -> Result<(), LogError> {
        let disk = &*self.disk;
        let (mut targets, mut sequence, mut bytes) = (Targets::new(), 0, 0);
        for source in sources {
            source.scan(disk, |entry| {
                sequence += 1;
                let Entry::Append(place, data) = entry else { return Ok(()) };
                if !discards.cancels(sequence, &place)
                    && let Some(target) = self.target(&mut targets, &place)?
                {
                    if target.write(disk, u64::from(place.position), data)? {
                        bytes += data.len();
                    } else {
                        // Recovery of the log reports this if its recovery point shows a loss.
                        warn!(
                            file = target.path,
                            "skipping a journal entry past the segment's end"
                        );
                    }
                }
                Ok(())
            })?;
        }
        let targets: Vec<_> =
            targets.into_values().flat_map(BTreeMap::into_values).flatten().collect();
        let is_synced = disk.sync_together(targets.len())?;
        for target in &targets {
            if !is_synced {
                let file = target.file(disk)?;
                disk.run(Operation::Sync, &target.path, |_| file.sync_data())?;
            }
            disk.forget(target.id);
        }
        if !targets.is_empty() {
            let segments = targets.len();
            info!(directory = disk.location(), segments, bytes, "replayed the journal");
        }
        Ok(())
    }

    /// The file of an entry. `None` if it was deleted, or another log has taken the name.
    fn target<'a>(
        &self,
        targets: &'a mut Targets,
        place: &Place<'_>,
    ) -> Result<Option<&'a mut Target>, LogError> {
        let key = (place.topic_id, place.base);
        if !targets.get(place.log).is_some_and(|segments| segments.contains_key(&key)) {
            let target = self.find_target(place)?;
            targets.entry(place.log.to_owned()).or_default().insert(key, target);
        }
        Ok(targets.get_mut(place.log).and_then(|segments| segments.get_mut(&key)?.as_mut()))
    }

    fn find_target(&self, place: &Place<'_>) -> Result<Option<Target>, LogError> {
        let is_log = is_log_name(place.log) && !place.log.contains('/');
        if !is_log || !self.is_same_log(place.log, place.topic_id)? {
            return Ok(None);
        }
        let path = path(place.log, place.base, Kind::Log.suffix());
        let len_bytes = self.disk.run_optional(Operation::Open, &path, |dir| {
            dir.open(&path, Open::Existing)?.len_bytes()
        })?;
        Ok(len_bytes.map(|len_bytes| Target { id: self.disk.next_id(), path, len_bytes }))
    }
}

/// Checks that no synced frame is damaged, and collects the discard entries.
fn validate(disk: &Disk, sources: &[Source]) -> Result<Discards, LogError> {
    let (mut discards, mut sequence) = (Discards::default(), 0);
    for (index, source) in sources.iter().enumerate() {
        let end = source.scan(disk, |entry| {
            sequence += 1;
            if let Entry::Discard { log, below } = entry {
                discards.add(sequence, log, below);
            }
            Ok(())
        })?;
        source.check_end(disk, end, sources.get(index + 1))?;
    }
    Ok(discards)
}
