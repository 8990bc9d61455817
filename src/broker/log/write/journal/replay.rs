//! Replays the journal after a crash, before any log is opened.
//!
//! The valid append entries (`survey`) are written to their segments (`targets`), in whichever log
//! directory those are now. Each log's recovery point is then raised to the end of its entries, so
//! that its recovery notices whatever is still missing.
//!
//! Replay is idempotent, and records every loss before it removes the journal, so it may crash at any
//! point.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::base::{Offset, TopicId};
use tracing::{error, info, warn};

use super::{
    FILES,
    format::Entry,
    receipts::Summary,
    remove_files,
    survey::{Survey, Surveyed},
    targets::Targets,
};
use crate::{
    directory::{LogDirectory, inventory::ExpectedLog, is_log_name, relocation::Relocations},
    error::{Damage, LogError, Operation},
    segment::header,
};

/// A log that has valid entries.
struct Journaled<'a> {
    topic_id: TopicId,
    /// `None` if the log is gone, or another has taken its name.
    targets: Option<Targets<'a>>,
    /// The offset after its last entry.
    reached: Offset,
    /// The frame of its last entry.
    last_frame: usize,
    /// Whether a receipt names it for a frame that is lost.
    has_lost_entry: bool,
}

/// The replay of one directory's journal.
struct Replay<'a> {
    directory: &'a LogDirectory,
    survey: &'a Survey,
    relocations: &'a Relocations<'a>,
    logs: BTreeMap<String, Journaled<'a>>,
}

impl LogDirectory {
    /// Reads the journal while the directory opens, and changes nothing.
    pub(crate) fn survey_journal(&self) -> Result<Survey, LogError> {
        let disk = &*self.disk;
        // A clean shutdown removes the journal, so any file is stale then.
        let anchors = (self.found.has_state || self.was_clean()).then(|| disk.state().journal);
        let survey =
            disk.run(Operation::Read, "ottla-journal.*", |dir| Survey::read(dir, anchors))?;
        for (&slot, &(position, cause)) in &survey.damage {
            // The old layout cannot record a lost tail, so the journal must stay as evidence.
            if disk.has_old_layout() {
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
        Ok(survey)
    }

    /// Restores the journaled appends to their segments, syncs those, and removes the journal.
    pub(crate) fn replay_journal(
        &self,
        survey: &Survey,
        relocations: &Relocations<'_>,
    ) -> Result<(), LogError> {
        let disk = &*self.disk;
        let mut replay = Replay { directory: self, survey, relocations, logs: BTreeMap::new() };
        let bytes = replay.restore()?;
        let mut segments = 0;
        // This directory comes last, because logs are often moved off a disk that is failing.
        for home in relocations.homes(self).into_iter().rev() {
            segments += replay.sync(home)?;
        }
        if segments > 0 {
            info!(directory = disk.location(), segments, bytes, "replayed the journal");
        }
        let has_unused_entries = replay.record_missing_logs();
        if let Some(gap) = survey.last_gap {
            replay.record_gap(gap)?;
        }
        // The write that drops the anchors also stores the missing logs. A crash before it only
        // repeats the replay.
        disk.update_state(|state| (state.journal, state.may_buffer) = ([None; 2], false))?;
        for &slot in &survey.existing {
            if has_unused_entries || survey.damage.contains_key(&slot) {
                disk.quarantine(FILES[slot])?;
            }
        }
        remove_files(disk, survey.existing.iter().copied())
    }
}

impl<'a> Replay<'a> {
    /// Writes the valid entries to their segments, and returns their size.
    fn restore(&mut self) -> Result<usize, LogError> {
        let disk = &*self.directory.disk;
        let survey = self.survey;
        let mut buffer = Vec::new();
        let mut bytes = 0;
        for (at, frame) in survey.frames.iter().enumerate() {
            let frame = match frame {
                Surveyed::Intact(frame) => frame,
                Surveyed::Lost(summaries) => {
                    self.note_lost(at, summaries)?;
                    continue;
                }
            };
            let file = FILES[frame.slot];
            // The survey kept only the frames' positions, so that one frame at a time is in memory.
            let entries = frame
                .read(&mut buffer)
                .map_err(|error| disk.failed(Operation::Read, file, error))?
                .ok_or_else(|| disk.corrupt(file, frame.position, Damage::Journal))?;
            for (index, entry) in entries.into_iter().enumerate() {
                let Entry::Append(place, data) = entry else { continue };
                if !survey.is_valid((at, index), place.log, place.base) {
                    continue;
                }
                let end = end_offset(data);
                let log = self.advance(place.log, place.topic_id, end, at)?;
                let follows_loss = log.has_lost_entry || survey.last_gap.is_some();
                if let Some(targets) = &mut log.targets {
                    bytes += targets.write(&place, data, end, follows_loss)?;
                }
            }
        }
        Ok(bytes)
    }

    fn note_lost(&mut self, frame: usize, summaries: &[Summary]) -> Result<(), LogError> {
        for (index, summary) in summaries.iter().enumerate() {
            if let Summary::Append { log, topic_id, end } = summary
                // A receipt names no segment, so its last offset stands in for the base offset.
                && self.survey.is_valid((frame, index), log, end.plus(-1))
            {
                self.advance(log, *topic_id, *end, frame)?.has_lost_entry = true;
            }
        }
        Ok(())
    }

    /// Records that a frame made a log durable up to `end`.
    fn advance(
        &mut self,
        name: &str,
        topic_id: TopicId,
        end: Offset,
        frame: usize,
    ) -> Result<&mut Journaled<'a>, LogError> {
        if self.logs.get(name).is_none_or(|log| log.topic_id != topic_id) {
            // A log can get its topic ID late, and the files that were written still need a sync.
            let written = self.logs.remove(name).and_then(|log| log.targets);
            let home = self.find(name, topic_id)?;
            let targets = home.map(|home| written.unwrap_or_else(|| Targets::new(home)));
            let log =
                Journaled { topic_id, targets, reached: end, last_frame: 0, has_lost_entry: false };
            self.logs.insert(name.to_owned(), log);
        }
        let log = self.logs.get_mut(name).expect("it was inserted");
        log.reached = log.reached.max(end);
        log.last_frame = frame;
        Ok(log)
    }

    /// The directory with the log to which this journal's entries belong.
    fn find(&self, name: &str, topic_id: TopicId) -> Result<Option<&'a LogDirectory>, LogError> {
        let home = self.relocations.home(self.directory, name);
        // The name comes from the disk and becomes part of a path.
        let Some(home) = home.filter(|_| is_log_name(name) && !name.contains('/')) else {
            return Ok(None);
        };
        Ok(home.ownership.is_same_log(name, topic_id)?.then_some(home))
    }

    /// Syncs the logs in `home` and raises their recovery points. Returns the number of segments.
    fn sync(&self, home: &LogDirectory) -> Result<usize, LogError> {
        let disk = &*home.disk;
        let logs = self.logs.iter().filter_map(|(name, log)| {
            let targets =
                log.targets.as_ref().filter(|targets| Arc::ptr_eq(&targets.home.disk, &home.disk));
            Some((name, log.reached, targets?))
        });
        let segments = logs.clone().map(|(.., targets)| targets.count()).sum();
        let is_synced = disk.sync_together(segments)?;
        logs.clone().try_for_each(|(.., targets)| targets.close(is_synced))?;
        if !self.survey.damage.is_empty() {
            // The page cache may have the only copy of what the journal has lost.
            let logs = self.relocations.logs_of(self.directory).into_iter();
            let logs = logs.filter(|(_, other)| Arc::ptr_eq(&other.disk, &home.disk));
            disk.sync_logs(&logs.map(|(name, _)| name).collect::<Vec<_>>())?;
        }
        // If this start is interrupted, the next one hands the former directory's points over again.
        for disk in [disk, &*self.directory.disk] {
            let ends = logs.clone().map(|(name, end, _)| (name.clone(), end));
            disk.raise(&disk.recovery_points, ends.collect())?;
        }
        Ok(segments)
    }

    /// Records the logs that have entries but are gone, and returns whether there are any. Only a
    /// directory with a state knows which of them were deleted.
    fn record_missing_logs(&self) -> bool {
        let directory = self.directory;
        let mut has_any = false;
        for (name, log) in self.logs.iter().filter(|(_, log)| log.targets.is_none()) {
            let mut state = directory.disk.state();
            if directory.found.has_state && !state.released.contains(name) {
                state.lost.insert(name.clone(), ExpectedLog::new(log.topic_id, log.reached));
                has_any = true;
                error!(
                    log = name, directory = directory.location(), end = %log.reached,
                    "cannot replay records whose log was replaced or is in use elsewhere; keeping \
                     the journal in the quarantine. Check the partition with `ottla topic damage`"
                );
            }
        }
        has_any
    }

    /// Records which logs may have lost records with the unknown frames before `gap`.
    fn record_gap(&self, gap: usize) -> Result<(), LogError> {
        let (directory, disk) = (self.directory, &*self.directory.disk);
        let cache_id = disk.run(Operation::Read, "", |dir| Ok(dir.cache_id()))?;
        let anchor = disk.state().journal.into_iter().flatten().next();
        // Unbuffered appends reach their segments before the journal, and `sync` has synced those.
        if anchor.is_some_and(|anchor| anchor.is_cached(cache_id)) && !disk.state().may_buffer {
            info!(
                directory = disk.location(),
                "the volume stayed mounted, so the segments have the records that the journal lost"
            );
            return Ok(());
        }
        // An entry after the gap gives the log's end, and recovery validates everything below that.
        let mut logs = self.relocations.logs_of(directory);
        logs.retain(|(name, _)| self.logs.get(name).is_none_or(|log| log.last_frame < gap));
        error!(
            directory = disk.location(),
            logs = logs.len(),
            "the damaged journal may have held acknowledged records; the affected replicas count as \
             incomplete until they have caught up with a leader"
        );
        for (name, home) in logs {
            let unknown = ExpectedLog::new(TopicId::NONE, Offset::ZERO);
            home.disk.state().lost.entry(name).or_insert(unknown);
        }
        self.relocations.homes(directory).iter().try_for_each(|home| home.disk.write_state())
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
