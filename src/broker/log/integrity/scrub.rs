//! Reads all logs of a directory from the disk in small steps, to find damage that no read finds.
//!
//! Files are opened by name, which also finds those that were removed or replaced while the log had
//! them open. The file `ottla-scrub` stores the progress. It is never synced: losing it only repeats
//! work.

use std::{
    collections::VecDeque,
    io::IoSlice,
    sync::{Arc, Weak},
};

use ottla_core::base::Offset;
use tracing::debug;

use super::{audit::Audit, verify::VerifiedScan};
use crate::{
    directory::{LogDirectory, space::unless_no_space},
    error::{LogError, Operation},
    fs::dir::{Open, read_all},
    partition::Log,
    segment::{Kind, Segment},
};

const PROGRESS: &str = "ottla-scrub";
/// What opening the files of a segment or log counts for in the rate limit.
const OPEN_COST_BYTES: u64 = 16 << 10;

/// One pass over a log directory.
#[derive(Debug)]
pub struct Scrub {
    /// The logs that are left. The first one is in progress.
    logs: VecDeque<Weak<Log>>,
    /// Where the first log continues.
    next: Offset,
    /// Its end offset when its turn came. Without this limit, fast appends would stall the pass.
    until: Option<Offset>,
    walk: Option<Walk>,
    /// Whether an earlier process started this pass.
    pub is_resumed: bool,
    /// When the last pass was completed, or 0.
    pub completed_ms: i64,
}

#[derive(Debug)]
enum Walk {
    Whole(Box<Audit>),
    /// The rest of a segment after a restart.
    Rest(Box<VerifiedScan>),
}

/// The result of [`Scrub::step`].
#[derive(Debug, Clone, Copy, Default)]
pub struct Scrubbed {
    /// The size of the batches that were verified.
    pub bytes: u64,
    /// What the step counts for in the rate limit.
    pub cost_bytes: u64,
    pub is_done: bool,
}

impl Scrub {
    /// Continues the stored pass, or starts a new one.
    pub fn begin(directory: &LogDirectory) -> Self {
        let (completed_ms, next, name) = read_progress(directory).unwrap_or_default();
        let mut logs = directory.logs();
        // In the order of names, one name is enough to store the progress.
        logs.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        logs.retain(|log| *log.name >= *name);
        let is_same_log = logs.first().is_some_and(|log| *log.name == *name);
        Self {
            logs: logs.iter().map(Arc::downgrade).collect(),
            next: if is_same_log { next } else { Offset::ZERO },
            until: None,
            walk: None,
            is_resumed: !name.is_empty(),
            completed_ms,
        }
    }

    /// Continues until it has cost `max_bytes`. Damage is marked in its log and is not an error.
    ///
    /// # Errors
    /// If the directory is offline.
    pub fn step(
        &mut self,
        directory: &LogDirectory,
        max_bytes: u64,
        now_ms: i64,
    ) -> Result<Scrubbed, LogError> {
        let mut done = Scrubbed::default();
        // After the last log, the pass completes in the same step, whatever it has cost.
        while done.cost_bytes < max_bytes || self.logs.is_empty() {
            // The errors of `advance` are only logged, so an offline directory is detected here.
            directory.disk.check()?;
            let Some(log) = self.logs.front() else {
                unless_no_space(directory.scrub_files())?;
                self.completed_ms = now_ms;
                done.is_done = true;
                break;
            };
            let Some(log) = log.upgrade() else {
                self.next_log();
                continue;
            };
            let bytes = self.advance(&log).unwrap_or_else(|error| {
                debug!(log = log.name(), %error, "the scrub skips a damaged or changed segment");
                None
            });
            done.bytes += bytes.unwrap_or(0) as u64;
            done.cost_bytes += bytes.map_or(OPEN_COST_BYTES, |bytes| bytes as u64);
        }
        Ok(done)
    }

    /// Stores the progress.
    pub fn save(&self, directory: &LogDirectory) {
        let reached = self.walk.as_ref().and_then(|walk| match walk {
            Walk::Whole(audit) => audit.scan.sequence.end,
            Walk::Rest(scan) => scan.sequence.end,
        });
        let log = self.logs.iter().find_map(Weak::upgrade);
        let name = log.as_ref().map_or("", |log| log.name());
        let line = format!("{} {} {name}", self.completed_ms, reached.unwrap_or(self.next));
        let text = format!("{:08x} {line}\n", crc32c::crc32c(line.as_bytes()));
        let written = directory.disk.run(Operation::Write, PROGRESS, |dir| {
            let file = dir.open(PROGRESS, Open::OrCreate);
            Ok(file.and_then(|file| {
                file.write_at(0, &mut [IoSlice::new(text.as_bytes())])?;
                file.set_len(text.len() as u64)
            }))
        });
        if let Ok(Err(error)) = written {
            debug!(directory = directory.location(), %error, "cannot store the scrub's progress");
        }
    }

    /// Verifies one batch and returns its size, or moves to the next segment or log.
    fn advance(&mut self, log: &Log) -> Result<Option<usize>, LogError> {
        // Taken out, so that an error drops the walk and the scrub continues with the next segment.
        let Some(mut walk) = self.walk.take() else { return self.next_segment(log).map(|()| None) };
        let bytes = match &mut walk {
            Walk::Whole(audit) => audit.step(log)?,
            Walk::Rest(scan) => scan.next_batch(log)?.map(|(_, batch)| batch.len()),
        };
        match (bytes, walk) {
            (Some(_), walk) => self.walk = Some(walk),
            (None, Walk::Whole(audit)) => audit.finish(log)?,
            (None, Walk::Rest(_)) => {}
        }
        Ok(bytes)
    }

    fn next_segment(&mut self, log: &Log) -> Result<(), LogError> {
        let state = log.state.read();
        let resumed_at = self.until.is_none().then_some(self.next);
        let until = *self.until.get_or_insert(state.log_end_offset);
        let from = self.next.max(state.local_start());
        if from >= until.min(state.log_end_offset) || state.closed {
            drop(state);
            self.next_log();
            return log.lock_files().scrub();
        }
        let at = state.segment_at(from);
        let segment = Arc::clone(&state.segments[at]);
        // Advanced before anything can fail, so that a damaged segment cannot stall the pass.
        self.next = state.segments.get(at + 1).map_or(until, |next| next.base);
        drop(state);
        // The walk opens the file by name, and would report damage that an open handle can undo.
        if segment.is_detached(&log.disk) {
            log.reattach(segment.base)?;
        }
        segment.check_intact()?;
        self.walk = Some(match resumed_at.filter(|offset| *offset > segment.base) {
            Some(offset) => Walk::Rest(Box::new(open(log, &segment, Some(offset))?)),
            None => {
                Walk::Whole(Box::new(Audit::begin(log, &segment, || open(log, &segment, None))?))
            }
        });
        Ok(())
    }

    fn next_log(&mut self) {
        self.logs.pop_front();
        self.next = Offset::ZERO;
        self.until = None;
        self.walk = None;
    }
}

fn open(log: &Log, segment: &Arc<Segment>, from: Option<Offset>) -> Result<VerifiedScan, LogError> {
    let expected = log.verifier().expected(segment);
    let located = from.map(|offset| segment.locate(&log.disk, offset));
    // If the lookup fails, the walk from the start finds the cause.
    let position = located.and_then(Result::ok).flatten().map_or(0, |found| found.position);
    let file = segment.open_uncached(&log.disk, Kind::Log)?;
    // Before the open's result: the file of a segment that was removed meanwhile is not damaged.
    log.verifier().check_unchanged(segment, expected.version)?;
    let file = file.map_err(|error| segment.unreadable(&log.disk, error))?;
    Ok(VerifiedScan::new(segment, expected, file, position))
}

/// The time of the last completed pass, and the offset and log at which the current one continues.
fn read_progress(directory: &LogDirectory) -> Option<(i64, Offset, String)> {
    let read = directory.disk.run(Operation::Read, PROGRESS, |dir| Ok(read_all(dir, PROGRESS)));
    let text = String::from_utf8(read.ok()?.ok()?).ok()?;
    let (crc, line) = text.lines().next()?.split_once(' ')?;
    let (completed_ms, rest) = line.split_once(' ')?;
    let (next, name) = rest.split_once(' ')?;
    let is_intact = u32::from_str_radix(crc, 16) == Ok(crc32c::crc32c(line.as_bytes()));
    is_intact.then_some((completed_ms.parse().ok()?, Offset(next.parse().ok()?), name.to_owned()))
}
