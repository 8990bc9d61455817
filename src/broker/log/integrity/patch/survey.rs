//! Finds the intact batches in the file of a damaged segment.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use ottla_core::base::Offset;

use crate::{
    epochs::Epochs,
    error::LogError,
    integrity::{
        intact::Mark,
        summary::{Digest, SegmentSummary, batch_hash},
        suspect::SuspectFile,
    },
    partition::Log,
    segment::{Kind, Segment},
};

/// Bounds the work on a file that is damaged throughout. Batches after that count as damaged.
const BAD_STRETCHES_MAX: usize = 4096;
/// The least distance between two marks of a run.
const MARK_MIN_BYTES: u64 = 64 << 10;
/// About how many marks a large file gets.
const MARKS: u64 = 4096;

/// Adjacent batches with valid CRCs, ascending offsets and the log's leader epochs.
#[derive(Debug, Clone)]
pub(super) struct Run {
    pub(super) bytes: Range<u64>,
    pub(super) offsets: Range<Offset>,
    pub(super) has_gaps: bool,
    digest: Digest,
    /// From its start to its end. Empty while the run grows.
    marks: Vec<Mark>,
}

impl Run {
    const fn end_mark(&self) -> Mark {
        Mark { position: self.bytes.end, offset: self.offsets.end, digest: self.digest }
    }
}

#[derive(Debug)]
pub(crate) struct Survey {
    pub(crate) file: Arc<SuspectFile>,
    /// The marks of each run that is certainly complete and unchanged, in order.
    pub(crate) intact_parts: Vec<Arc<[Mark]>>,
    pub(super) runs: Vec<Run>,
    /// The segment's offsets, without a prefix and a suffix that are certainly complete and unchanged.
    pub(crate) missing: Range<Offset>,
}

impl Survey {
    /// Reads the whole file of a damaged segment that ends at `end`.
    pub(crate) fn read(log: &Log, segment: &Segment, end: Offset) -> Result<Self, LogError> {
        let summary = segment.summary().filter(|summary| summary.end == end);
        // The file is opened by name, which bypasses the write buffer.
        segment.write_buffer(&log.disk)?;
        let file = SuspectFile::open(&log.disk, segment.path(Kind::Log))?;
        // The name of a closed log may belong to another log.
        log.check_open()?;
        let epochs = log.state.read().epochs.clone();
        let survey = Self::of(&file, &(segment.base..end), &epochs, summary, log.config().compact);
        file.is_unreadable(&log.disk).map(|_| survey)
    }

    /// The base offset of the intact batch that contains `offset`, or else `offset`.
    pub(crate) fn batch_start(&self, offset: Offset) -> Offset {
        let runs = self.runs.iter().filter(|run| run.offsets.contains(&offset));
        let mut batches =
            runs.flat_map(|run| self.file.scan(run.bytes.clone()).map_while(Result::ok));
        let found = batches.find(|found| found.header.next_offset() > offset);
        found.map_or(offset, |found| found.header.base_offset.min(offset))
    }

    fn of(
        file: &Arc<SuspectFile>,
        offsets: &Range<Offset>,
        epochs: &Epochs,
        summary: Option<SegmentSummary>,
        is_compacted: bool,
    ) -> Self {
        let runs = find_runs(file, offsets.clone(), epochs);
        // Records can contain whole batches, so a run may start within one.
        let mut unaligned: BTreeSet<u64> = runs.iter().map(|run| run.bytes.start).collect();
        let has_same_headers = summary.is_some_and(|summary| {
            let headers = file.scan(0..summary.size_bytes.into());
            let hashes = headers.map(|found| {
                let found = found.ok()?;
                unaligned.remove(&found.position);
                Some(batch_hash(found.position, &found.header))
            });
            hashes.sum::<Option<Digest>>() == Some(summary.digest)
        });
        // A copy from before a compaction would bring deleted keys back.
        let is_whole = runs.first().is_some_and(|run| run.offsets == *offsets);
        let may_be_older = summary.map_or(is_compacted && is_whole, |summary| {
            is_whole || (is_compacted && file.len != u64::from(summary.size_bytes))
        });
        // Without the digest, only consecutive offsets from a known boundary are certain.
        let is_certain = |run: &&Run| has_same_headers || !(may_be_older || run.has_gaps);
        let prefix = runs.first().filter(is_certain).filter(|run| run.bytes.start == 0);
        let suffix = runs.last().filter(is_certain).filter(|run| {
            run.offsets.end == offsets.end
                && summary.is_none_or(|summary| run.bytes.end == u64::from(summary.size_bytes))
        });
        let start = prefix.map_or(offsets.start, |run| run.offsets.end);
        let end = suffix.map_or(offsets.end, |run| run.offsets.start);
        let is_intact = |run: &&Run| {
            [prefix, suffix].into_iter().flatten().any(|kept| kept.bytes == run.bytes)
                || has_same_headers && !unaligned.contains(&run.bytes.start)
        };
        let intact_parts: Vec<Arc<[Mark]>> =
            runs.iter().filter(is_intact).map(|run| Arc::from(run.marks.as_slice())).collect();
        Self { file: Arc::clone(file), intact_parts, runs, missing: start..end.max(start) }
    }
}

fn find_runs(file: &Arc<SuspectFile>, mut offsets: Range<Offset>, epochs: &Epochs) -> Vec<Run> {
    let mut runs = Vec::new();
    let mut next = Some((0, offsets.start));
    for _ in 0..BAD_STRETCHES_MAX {
        let Some((position, base)) = next else { break };
        let mut run = Run {
            bytes: position..position,
            offsets: base..base,
            has_gaps: false,
            digest: Digest::default(),
            marks: Vec::new(),
        };
        let mut marks = vec![run.end_mark()];
        let bad = extend(&mut run, &mut marks, file, offsets.end, epochs);
        if !run.bytes.is_empty() {
            // Later runs must not overlap this one.
            offsets.start = run.offsets.end;
            // `extend` may have taken its last batch back, after it added a mark for it.
            marks.retain(|mark| mark.position < run.bytes.end);
            marks.push(run.end_mark());
            run.marks = marks;
            runs.push(run);
        }
        next =
            file.next_intact(bad, &offsets).map(|found| (found.position, found.header.base_offset));
    }
    runs
}

/// Adds batches to `run` while they are valid. Returns the position of the last one that is rejected.
fn extend(
    run: &mut Run,
    marks: &mut Vec<Mark>,
    file: &Arc<SuspectFile>,
    end: Offset,
    epochs: &Epochs,
) -> u64 {
    let mut scan = file.scan(run.bytes.end..file.len);
    let spacing = MARK_MIN_BYTES.max(file.len / MARKS);
    // If the last batch follows a gap: the run without it, and its end offset without the gap.
    let mut before_gap: Option<(Run, Offset)> = None;
    while let Ok(Some((found, _))) = scan.next_batch() {
        let header = found.header;
        let gap = header.base_offset.since(run.offsets.end);
        if gap < 0
            && let Some((before, expected)) = before_gap
        {
            // One of the two base offsets is wrong. Both are rejected unless this one fits exactly.
            *run = before;
            return if header.base_offset == expected { run.bytes.end } else { found.position };
        }
        if gap < 0 || header.next_offset() > end || epochs.check(&header).is_err() {
            break;
        }
        before_gap = (gap > 0).then(|| (run.clone(), header.next_offset().plus(-gap)));
        run.has_gaps |= gap > 0;
        run.bytes.end += header.size_bytes() as u64;
        run.offsets.end = header.next_offset();
        run.digest += batch_hash(found.position, &header);
        if marks.last().is_some_and(|last| run.bytes.end - last.position >= spacing) {
            marks.push(run.end_mark());
        }
    }
    run.bytes.end
}
