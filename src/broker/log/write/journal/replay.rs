//! Replays the journal after a crash, before any log is opened.
//!
//! The valid append entries (`survey`) are written to their segments. Each log's recovery point is
//! then raised to the end of its entries, so that its recovery notices whatever is still missing.
//! Replay is idempotent, and records every loss before it removes the journal, so it may crash at any
//! point.

use std::{collections::BTreeMap, io::IoSlice, sync::Arc};

use tracing::{error, info, warn};

use super::{
    FILES,
    format::{Entry, Place},
    remove_files,
    survey::Survey,
};
use crate::{
    base::{Offset, TopicId},
    log::{
        directory::{LogDirectory, inventory::ExpectedLog, is_log_name},
        error::{Damage, LogError, Operation},
        fs::{
            dir::{File, Open},
            disk::Disk,
        },
        segment::{Kind, header, path},
    },
};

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

/// A log that has valid entries.
struct Journaled {
    topic_id: TopicId,
    /// False if the log is gone, or another has taken its name.
    exists: bool,
    /// The offset after its last entry.
    reached: Offset,
    /// The frame of its last entry.
    last_frame: usize,
    /// By base offset. `None` if the file is gone.
    segments: BTreeMap<Offset, Option<Target>>,
}

type JournaledLogs = BTreeMap<String, Journaled>;

impl LogDirectory {
    /// Restores the journaled appends to their segments, syncs those, and removes the journal.
    pub(in crate::log) fn replay_journal(&mut self, has_state: bool) -> Result<(), LogError> {
        let disk = Arc::clone(&self.disk);
        // A clean shutdown removes the journal, so any file is stale then.
        let anchors = (has_state || self.was_clean()).then(|| disk.state().journal);
        let survey =
            disk.run(Operation::Read, "ottla-journal.*", |dir| Survey::read(dir, anchors))?;
        for (&slot, &(position, cause)) in &survey.damage {
            // Below metadata level 4, a log cannot record a lost tail.
            if !disk.repairs() {
                return Err(disk.corrupt(FILES[slot], position, Damage::Journal));
            }
            warn!(file = disk.absolute(FILES[slot]), position, cause, "the journal is damaged");
        }
        if let Some((slot, position)) = survey.incomplete {
            warn!(
                file = disk.absolute(FILES[slot]),
                position,
                "skipped the journal's incomplete last frame. A crash during its write is \
                 harmless; if the disk damaged it, the newest records may be missing"
            );
        }
        let logs = self.restore(&survey)?;
        self.record_ends(&logs, has_state)?;
        if let Some(gap) = survey.last_gap {
            self.record_gap(&logs, gap)?;
        }
        disk.update_state(|state| (state.journal, state.may_buffer) = ([None; 2], false))?;
        survey.damage.keys().try_for_each(|slot| disk.quarantine(FILES[*slot]))?;
        remove_files(&disk, survey.existing)
    }

    fn restore(&self, survey: &Survey) -> Result<JournaledLogs, LogError> {
        let disk = &*self.disk;
        let (mut logs, mut buffer, mut bytes) = (JournaledLogs::new(), Vec::new(), 0);
        for (frame_index, frame) in survey.frames.iter().enumerate() {
            let file = FILES[frame.slot];
            let entries = frame
                .read(&mut buffer)
                .map_err(|error| disk.failed(Operation::Read, file, error))?
                .ok_or_else(|| disk.corrupt(file, frame.position, Damage::Journal))?;
            for (index, entry) in entries.into_iter().enumerate() {
                let Entry::Append(place, data) = entry else { continue };
                if !survey.is_valid((frame_index, index), &place) {
                    continue;
                }
                let log = self.journaled(&mut logs, &place)?;
                (log.reached, log.last_frame) = (log.reached.max(end_offset(data)), frame_index);
                if let Some(Some(target)) = log.segments.get_mut(&place.base)
                    && target.write(disk, u64::from(place.position), data)?
                {
                    bytes += data.len();
                }
            }
        }
        let targets: Vec<_> =
            logs.values().flat_map(|log| log.segments.values()).flatten().collect();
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
        Ok(logs)
    }

    /// The log of an entry, after looking for the entry's segment.
    fn journaled<'a>(
        &self,
        logs: &'a mut JournaledLogs,
        place: &Place<'_>,
    ) -> Result<&'a mut Journaled, LogError> {
        let Place { log: name, topic_id, base, .. } = *place;
        if logs.get(name).is_none_or(|log| log.topic_id != topic_id) {
            let is_log = is_log_name(name) && !name.contains('/');
            let exists = is_log && self.is_same_log(name, topic_id)?;
            // A log can get its topic ID late, and the files that were written still need a sync.
            let segments = logs.remove(name).filter(|_| exists).map(|log| log.segments);
            let (reached, segments) = (Offset::ZERO, segments.unwrap_or_default());
            let log = Journaled { topic_id, exists, reached, last_frame: 0, segments };
            logs.insert(name.to_owned(), log);
        }
        let log = logs.get_mut(name).expect("it was inserted");
        if log.exists && !log.segments.contains_key(&base) {
            let path = path(name, base, Kind::Log.suffix());
            let len_bytes = self.disk.run_optional(Operation::Open, &path, |dir| {
                dir.open(&path, Open::Existing)?.len_bytes()
            })?;
            let id = self.disk.next_id();
            log.segments.insert(base, len_bytes.map(|len_bytes| Target { id, path, len_bytes }));
        }
        Ok(log)
    }

    /// Records how far each log was flushed. Only a directory with a state knows which of the missing
    /// logs were deleted.
    fn record_ends(&mut self, logs: &JournaledLogs, has_state: bool) -> Result<(), LogError> {
        let points = &mut self.found.recovery_points;
        for (name, log) in logs {
            let mut state = self.disk.state();
            if log.exists {
                let point = points.entry(name.clone()).or_default();
                *point = log.reached.max(*point);
            } else if has_state && !state.released.contains(name) {
                state.lost.insert(name.clone(), ExpectedLog::new(log.topic_id, log.reached));
            }
        }
        self.disk.write_checkpoint(&self.disk.recovery_points, || points.clone())
    }

    /// Records which logs may have lost records with the frames that are missing before `gap`.
    fn record_gap(&self, logs: &JournaledLogs, gap: usize) -> Result<(), LogError> {
        let disk = &*self.disk;
        let cache_id = disk.run(Operation::Read, "", |dir| Ok(dir.cache_id()))?;
        let anchor = disk.state().journal.into_iter().flatten().next();
        let is_cached = cache_id.is_some() && anchor.is_some_and(|it| it.cache_id == cache_id);
        if is_cached && !disk.state().may_buffer {
            info!(
                directory = disk.location(),
                "the volume stayed mounted, so the segments have the records that the journal lost"
            );
            return disk.sync_volume();
        }
        // An entry after the gap gives the log's end, and recovery validates everything below that.
        let mut names = self.found();
        names.retain(|name| logs.get(name).is_none_or(|log| log.last_frame < gap));
        error!(
            directory = disk.location(),
            logs = names.len(),
            "the damaged journal may have held acknowledged records; the affected replicas count as \
             incomplete until they have caught up with a leader"
        );
        let mut state = disk.state();
        for name in names {
            state.lost.entry(name).or_insert(ExpectedLog::new(TopicId::NONE, Offset::ZERO));
        }
        Ok(())
    }
}

/// The offset after the last of `batches`.
fn end_offset(mut batches: &[u8]) -> Offset {
    let mut end = Offset::ZERO;
    while let Ok(header) = header::parse(batches) {
        end = header.next_offset();
        batches = batches.get(header.size_bytes()..).unwrap_or_default();
    }
    end
}
