//! Reads a log for the repair of another replica, including the intact parts of a damaged
//! segment. Replicas that are damaged in different batches of the same offsets thus lose nothing.

use std::{
    collections::VecDeque,
    ops::Range,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use ottla_core::base::Offset;
use parking_lot::Mutex;

use super::{patch::survey::Survey, suspect::SuspectFile};
use crate::{
    error::LogError,
    partition::Log,
    segment::{
        Kind, Segment,
        scan::{Scan, ScanFailure},
    },
};

const SURVEYS_MAX: usize = 64;
/// A damaged file may decay further, so its survey expires.
const SURVEY_TTL_MS: u64 = 60_000;

/// The recent surveys of a node's damaged segments. Each has cost a read of the whole file.
#[derive(Debug, Default)]
pub struct Surveys(Mutex<VecDeque<Arc<Surveyed>>>);

#[derive(Debug)]
struct Surveyed {
    segment: Weak<Segment>,
    end: Offset,
    at_ms: i64,
    /// The offsets and the bytes of each intact part, in order.
    parts: Vec<(Range<Offset>, Range<u64>)>,
    /// The offset and the position at which the last read ended.
    cursor: Mutex<(Offset, u64)>,
}

/// A log as the source of a repair. All calls block.
pub struct RepairSource<'a> {
    pub log: &'a Log,
    pub surveys: &'a Surveys,
    pub now_ms: i64,
}

impl RepairSource<'_> {
    /// The evicted offsets, and what cannot be read of the segments that overlap `range`.
    pub fn missing(&self, range: &Range<Offset>) -> Result<Vec<Range<Offset>>, LogError> {
        let spans = self.spans(range)?;
        let damaged = spans.iter().filter(|(segment, _)| segment.damage().is_some());
        // After the spans, so that an eviction in between leaves no offset unaccounted for.
        let mut missing: Vec<Range<Offset>> = self.log.evicted().offsets().into_iter().collect();
        for (segment, end) in damaged {
            let mut from = segment.base;
            for (offsets, _) in &self.survey(segment, *end)?.parts {
                missing.push(from..offsets.start);
                from = offsets.end;
            }
            missing.push(from..*end);
        }
        missing.retain(|hole| !hole.is_empty());
        Ok(missing)
    }

    /// About `max_bytes` of verified batches from the start of `range`, and the offset up to which
    /// they are complete. That is the start of `range` if the log lacks it.
    pub fn read(&self, range: Range<Offset>, max_bytes: u32) -> Result<(Bytes, Offset), LogError> {
        let disk = &self.log.disk;
        let nothing = (Bytes::new(), range.start);
        let first = self.spans(&range)?.into_iter().next();
        let Some((segment, end)) = first.filter(|(it, _)| it.base <= range.start) else {
            return Ok(nothing);
        };
        let mut range = range.start..range.end.min(end);
        if segment.damage().is_none() {
            let Some(slice) = self.log.read(range.start, range.end, max_bytes, true)? else {
                return Ok((Bytes::new(), range.end));
            };
            let end = slice.position + u64::from(slice.len_bytes);
            let read = collect(&mut Scan::new(slice.file, slice.position, end), &range, max_bytes);
            return read.map_err(|failure| slice.segment.scan_failed(disk, failure));
        }
        let surveyed = self.survey(&segment, end)?;
        let part = surveyed.parts.iter().find(|(offsets, _)| offsets.contains(&range.start));
        let Some((offsets, mut bytes)) = part.cloned() else { return Ok(nothing) };
        range.end = range.end.min(offsets.end);
        // The index is not used here, so without the cursor each read would scan the part from its
        // start.
        let (offset, position) = *surveyed.cursor.lock();
        if offset <= range.start && bytes.contains(&position) {
            bytes.start = position;
        }
        // The file is opened by name, which bypasses the write buffer.
        segment.write_buffer(disk)?;
        let file = SuspectFile::open(disk, segment.path(Kind::Log))?;
        // After a repair or a truncation, the name belongs to another file.
        if !self.spans(&range)?.first().is_some_and(|(it, _)| Arc::ptr_eq(it, &segment)) {
            return Ok(nothing);
        }
        let mut scan = file.scan(bytes);
        let (records, next) = collect(&mut scan, &range, max_bytes).map_err(|failure| {
            // The file has decayed since the survey, so the next call surveys it again.
            self.surveys.0.lock().retain(|other| !Arc::ptr_eq(other, &surveyed));
            segment.scan_failed(disk, failure)
        })?;
        if next < range.end {
            *surveyed.cursor.lock() = (next, scan.position());
        }
        Ok((records, next))
    }

    /// The segments that overlap `range`, with their end offsets.
    fn spans(&self, range: &Range<Offset>) -> Result<Vec<(Arc<Segment>, Offset)>, LogError> {
        self.log.check_open()?;
        let state = self.log.state.read();
        let spans = state
            .spans()
            .filter(|(segment, end)| segment.base.max(range.start) < range.end.min(*end));
        Ok(spans.map(|(segment, end)| (Arc::clone(segment), end)).collect())
    }

    fn survey(&self, segment: &Arc<Segment>, end: Offset) -> Result<Arc<Surveyed>, LogError> {
        let weak = Arc::downgrade(segment);
        let at_ms = self.now_ms;
        let is_current = |cached: &&Arc<Surveyed>| {
            cached.segment.ptr_eq(&weak)
                && cached.end == end
                && cached.at_ms.abs_diff(at_ms) < SURVEY_TTL_MS
        };
        if let Some(surveyed) = self.surveys.0.lock().iter().find(is_current) {
            return Ok(Arc::clone(surveyed));
        }
        // This reads the whole file, so the lock that all logs share is not held.
        let parts = Survey::read(self.log, segment, end)?.intact_parts.into_iter().map(|marks| {
            let (first, last) = (marks[0], marks[marks.len() - 1]);
            (first.offset..last.offset, first.position..last.position)
        });
        let cursor = Mutex::default();
        let surveyed =
            Arc::new(Surveyed { segment: weak, end, at_ms, parts: parts.collect(), cursor });
        let mut surveys = self.surveys.0.lock();
        surveys.push_front(Arc::clone(&surveyed));
        surveys.truncate(SURVEYS_MAX);
        Ok(surveyed)
    }
}

/// The next batches whose last offset is in `range`, and the offset up to which they are complete.
fn collect(
    scan: &mut Scan,
    range: &Range<Offset>,
    max_bytes: u32,
) -> Result<(Bytes, Offset), ScanFailure> {
    let mut records = Vec::new();
    let mut next = range.start;
    while records.len() < max_bytes as usize
        && next < range.end
        && let Some((found, bytes)) = scan.next_batch()?
    {
        if range.contains(&found.header.last_offset()) {
            records.extend_from_slice(bytes);
        }
        next = found.header.next_offset().clamp(next, range.end);
    }
    Ok((records.into(), next))
}
