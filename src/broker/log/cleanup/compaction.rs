//! Compaction: rewrites closed segments so that only the newest record of each key is left.
//!
//! A compaction maps the keys of the dirty section as far as memory allows, rewrites all segments
//! up to there in groups of up to `segment.bytes`, and swaps each group in as `swap` describes. It
//! goes in steps that read and write about a megabyte, so that whoever drives it can pause or stop
//! in between. Readers that hold slices of old files go on reading them.
//!
//! A group that lacks disk space is skipped. It keeps records that later tombstones and markers
//! cancel, so that compaction then removes none of those and leaves the checkpoint where it is.
//!
//! Invariants: a log has one compaction at a time; the cleaner's checkpoint is raised after
//! everything below it is clean on disk; neither the writer nor readers wait for it. Dropping a
//! compaction leaves at most `.cleaned` files, which the next one overwrites and the next opening
//! of the log removes.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::{ControlFlow, Range},
    sync::Arc,
};

use bytes::Bytes;
use ottla_core::{
    base::Offset,
    protocol::batch::{Batch, Header},
};

use super::{
    clean::{AbortedRanges, Filter, LastOfProducers, NewestOffsets},
    compact::{Compact, Plan, Turn, groups},
    output::{Output, remove_cleaned, remove_cleaned_held},
    swap,
};
use crate::{
    config::LogConfig,
    directory::reserve::Writer,
    error::{Damage, LogError},
    fs::dir::File,
    integrity::verify::VerifiedScan,
    partition::Log,
    segment::{AbortedTxn, Kind, Segment, header},
};

/// What one step reads and writes, but for the last batch.
const STEP_BYTES: u64 = 1 << 20;

/// Why a log was not compacted. It stays as it was, and can be read and written.
#[derive(Debug, thiserror::Error)]
pub enum CompactError {
    /// The disk failed, or the records of a batch do not decode (`Corrupt`, which leaves the
    /// directory online).
    #[error(transparent)]
    Log(#[from] LogError),
    /// The volume lacks the space for the new segment beside the old ones.
    #[error("compacting {log} needs {needed_bytes} bytes, but only {usable_bytes} are free")]
    NoRoom {
        /// The log.
        log: Arc<str>,
        /// What the new segment may take.
        needed_bytes: u64,
        /// What the volume has left.
        usable_bytes: u64,
    },
}

impl CompactError {
    pub fn is_no_space(&self) -> bool {
        match self {
            Self::Log(error) => error.is_no_space(),
            Self::NoRoom { .. } => true,
        }
    }
}

/// What a compaction did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Compacted {
    /// Everything below is clean.
    pub clean_to: Offset,
    /// The rewritten segments' size before.
    pub read_bytes: u64,
    /// Their size now.
    pub written_bytes: u64,
    /// Segments before less segments now.
    pub merged_segments: usize,
}

/// What a step did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// Bytes read and written.
    pub bytes: u64,
    /// What the whole compaction did, after its last step.
    pub done: Option<Compacted>,
}

/// A compaction in progress. Only [`Self::step`] and [`Self::abandon`] block.
pub struct Compaction {
    turn: Turn,
    config: Arc<LogConfig>,
    how: Compact,
    /// The offset up to which the other replicas have compacted, if that limits removals.
    floor: Option<Offset>,
    target: Offset,
    rewrites_clean_log: bool,
    is_clock_trusted: bool,
    is_held: bool,
    /// Why the first skipped group was skipped.
    skipped: Option<CompactError>,
    has_freed_space: bool,
    stage: Stage,
    done: Compacted,
    /// The log's, as far as this compaction has changed it.
    generation: u64,
}

enum Stage {
    Begin,
    Map(Box<Mapping>),
    Rewrite(Box<Rewriting>),
    Done,
}

/// The walk that finds the newest offset of each key.
struct Mapping {
    plan: Plan,
    filter: Filter,
    at: usize,
    source: Option<Source>,
}

struct Rewriting {
    segments: Vec<(Arc<Segment>, Offset)>,
    /// Those that remain, starting with `group` if that is in progress.
    groups: VecDeque<Range<usize>>,
    filter: Filter,
    group: Option<Group>,
}

/// Segments that become one.
struct Group {
    segments: Range<usize>,
    at: usize,
    source: Option<Source>,
    output: Output,
    /// The batch before, which is decided once it is known not to be the last.
    waiting: Option<Located>,
    aborted: BTreeMap<Offset, AbortedTxn>,
}

/// A walk over a segment; its file stays readable whatever becomes of the log.
struct Source {
    scan: VerifiedScan,
    path: Arc<str>,
}

/// A batch and its position.
struct Located {
    path: Arc<str>,
    position: u64,
    batch: Batch,
}

impl Compaction {
    /// Starts a compaction. `None` while another one runs, or compaction is paused.
    #[must_use]
    pub fn begin(log: &Arc<Log>, how: Compact) -> Option<Self> {
        let turn = Turn::take(log)?;
        let config = turn.0.config();
        let done = Compacted::default();
        Some(Self {
            turn,
            config,
            how,
            floor: None,
            target: Offset::ZERO,
            rewrites_clean_log: false,
            is_clock_trusted: true,
            is_held: false,
            skipped: None,
            has_freed_space: false,
            stage: Stage::Begin,
            done,
            generation: 0,
        })
    }

    /// Keeps the tombstones and markers that a replica which has compacted up to `floor` may need.
    /// Call this before the first step.
    // Differs from Kafka, which removes them after `delete.retention.ms` regardless of other replicas.
    pub const fn limit_removal(&mut self, floor: Offset) {
        self.floor = Some(floor);
    }

    /// Includes the active segment if it starts below `target`, and optionally runs without dirty
    /// records. Call this before the first step.
    pub const fn force(&mut self, target: Offset, rewrites_clean_log: bool) {
        self.target = target;
        self.rewrites_clean_log = rewrites_clean_log;
    }

    /// With a distrusted clock, all tombstones and markers stay, and none gets a delete horizon. Call
    /// this before the first step.
    pub const fn set_clock_trusted(&mut self, is_trusted: bool) {
        self.is_clock_trusted = is_trusted;
    }

    /// Whether [`Self::limit_removal`] has kept an expired tombstone or marker, or a skipped group may
    /// have.
    pub const fn is_held(&self) -> bool {
        self.is_held || self.skipped.is_some()
    }

    /// The log.
    #[must_use]
    pub const fn log(&self) -> &Arc<Log> {
        &self.turn.0
    }

    /// Continues for about a megabyte. An error or the last step ends the compaction. If the log
    /// was truncated, deleted or closed meanwhile, it ends without an error.
    ///
    /// # Errors
    /// See [`CompactError`].
    pub fn step(&mut self) -> Result<Step, CompactError> {
        // Each stage stores its successor only on success, so an error leaves `Done`.
        let step = match std::mem::replace(&mut self.stage, Stage::Done) {
            Stage::Begin => self.prepare(),
            Stage::Map(mapping) => self.map(mapping),
            Stage::Rewrite(rewriting) => self.rewrite(rewriting),
            Stage::Done => Ok(self.end(0)),
        };
        match step {
            Err(CompactError::Log(LogError::Closed(_))) => Ok(self.end(0)),
            // A file that is truncated during a scan looks corrupt.
            Err(CompactError::Log(LogError::Corrupt { .. })) if self.was_cut() => Ok(self.end(0)),
            step => step,
        }
    }

    /// Gives up and removes what was written so far. Blocks.
    pub fn abandon(mut self) {
        if let Stage::Rewrite(rewriting) = &self.stage
            && let Some(group) = &rewriting.group
        {
            // A failure takes the directory offline and is logged there.
            drop(remove_cleaned(self.log(), group.output.base()));
        }
        self.stage = Stage::Done;
    }

    fn was_cut(&self) -> bool {
        self.log().state.read().generation != self.generation
    }

    /// Nothing is left to do.
    fn end(&mut self, bytes: u64) -> Step {
        self.stage = Stage::Done;
        self.done.clean_to = self.log().clean_to();
        Step { bytes, done: Some(self.done) }
    }

    fn prepare(&mut self) -> Result<Step, CompactError> {
        let log = Arc::clone(self.log());
        log.roll_below(self.target, self.how.now_ms)?;
        // What is stable may rest on markers that only now become durable: were one lost after its
        // transaction's data were dropped as aborted, the transaction would be open without them.
        log.flush()?;
        self.generation = log.state.read().generation;
        let plan = Plan::of(&log, &self.config, self.how.now_ms, self.how.stable_offset);
        let Some(plan) = plan.filter(|plan| plan.is_dirty() || self.rewrites_clean_log) else {
            return Ok(self.end(0));
        };
        // Only segments below the recovery point are compacted, so they need no sync.
        log.disk.discard_journaled(&log.name, plan.end, || Ok(()))?;
        // The remaining batches may no longer show where an epoch starts.
        log.checkpoint_epochs()?;
        let aborted = {
            let _files = log.lock_files();
            log.check_open()?;
            log.aborted_transactions(log.local_start_offset(), plan.end)?
        };
        let floor = self.floor.map_or(plan.end, |floor| floor.min(plan.first_dirty));
        let filter = Filter {
            end: plan.end,
            newest: NewestOffsets::new(self.how.max_map_bytes),
            last: LastOfProducers::default(),
            active: log.producers().active().iter().map(|producer| producer.producer_id).collect(),
            skipped: log.state.read().producers.skipped.clone(),
            aborted: AbortedRanges::new(&aborted),
            keeps_tombstones_from: floor,
            // Any record that this log has compacted may have replaced a transaction's data. A
            // replica that has compacted less may still have the data, however old the marker is.
            keeps_markers_from: if floor < plan.first_dirty { Offset::ZERO } else { floor },
            is_held: false,
            now_ms: self.is_clock_trusted.then_some(self.how.now_ms),
            delete_retention_ms: self.config.delete_retention_ms,
            with_data: BTreeSet::new(),
        };
        self.stage = Stage::Map(Box::new(Mapping { plan, filter, at: 0, source: None }));
        Ok(Step { bytes: 0, done: None })
    }

    /// Maps the keys of the dirty section, until the map is full.
    fn map(&mut self, mut mapping: Box<Mapping>) -> Result<Step, CompactError> {
        let log = Arc::clone(self.log());
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            // A full map still reads its last segment to the end, which verifies the mapped offsets.
            let is_full = mapping.filter.end < mapping.plan.end;
            let segment = mapping.plan.segments.get(mapping.at);
            let Some((segment, next)) = segment.filter(|_| !is_full || mapping.source.is_some())
            else {
                return Ok(self.mapped(*mapping, bytes));
            };
            let source = match &mut mapping.source {
                Some(source) => source,
                none => none.insert(Source::open(&log, segment)?),
            };
            let filter = &mut mapping.filter;
            // Clean segments add no keys, but may have a producer's last batch or marker.
            if is_full || *next <= mapping.plan.first_dirty {
                if let Some(header) = source.next_header(&log)? {
                    bytes += header.size_bytes() as u64;
                    if !is_full {
                        filter.last.add(&header);
                    }
                    continue;
                }
            } else if let Some(found) = source.next_batch(&log)? {
                bytes += found.batch.bytes().len() as u64;
                filter.last.add(&header_of(found.batch.bytes()));
                // An aborted record must never replace a committed one.
                if found.batch.is_control() || filter.is_aborted(&found.batch) {
                    continue;
                }
                let full = filter.newest.add(&found.batch, mapping.plan.first_dirty);
                if let Some(offset) = full.map_err(|damage| found.undecodable(&log, damage))? {
                    filter.end = offset;
                }
                continue;
            }
            mapping.source = None;
            mapping.at += 1;
        }
        self.stage = Stage::Map(mapping);
        Ok(Step { bytes, done: None })
    }

    fn mapped(&mut self, mapping: Mapping, bytes: u64) -> Step {
        let Mapping { plan, filter, .. } = mapping;
        let mut segments = plan.segments;
        segments.truncate(segments.partition_point(|(segment, _)| segment.base < filter.end));
        let mut config = LogConfig::clone(&self.config);
        config.segment_bytes =
            self.log().disk.volume.reserve.lock().limit_segment(config.segment_bytes);
        let groups = groups(&segments, &config).into();
        let rewriting = Rewriting { segments, groups, filter, group: None };
        self.stage = Stage::Rewrite(Box::new(rewriting));
        Step { bytes, done: None }
    }

    fn rewrite(&mut self, mut rewriting: Box<Rewriting>) -> Result<Step, CompactError> {
        // The cleaner point rises only if no group was skipped.
        let Some(range) = rewriting.groups.front().cloned() else {
            if self.skipped.is_some() && self.has_freed_space {
                // The skipped groups may fit now, so the next compaction need not wait.
                return Ok(self.end(0));
            }
            return self.skipped.take().map_or_else(|| Ok(self.finish(rewriting.filter.end)?), Err);
        };
        let base = rewriting.segments[range.start].0.base;
        let bytes = match self.rewrite_group(&mut rewriting, range) {
            Ok(ControlFlow::Continue(bytes)) => bytes,
            Ok(ControlFlow::Break(bytes)) => return Ok(self.end(bytes)),
            Err(error) if error.is_no_space() => {
                remove_cleaned(self.log(), base)?;
                self.skipped.get_or_insert(error);
                // No later tombstone or marker gets a delete horizon, or is removed after one.
                rewriting.filter.now_ms = None;
                STEP_BYTES
            }
            Err(error) => return Err(error),
        };
        if rewriting.group.is_none() {
            rewriting.groups.pop_front();
        }
        self.stage = Stage::Rewrite(rewriting);
        Ok(Step { bytes, done: None })
    }

    /// Starts or continues the group of the segments at `range`, and returns the bytes read and
    /// written. Breaks if the log was truncated or deleted.
    fn rewrite_group(
        &mut self,
        rewriting: &mut Rewriting,
        range: Range<usize>,
    ) -> Result<ControlFlow<u64, u64>, CompactError> {
        let log = Arc::clone(self.log());
        let Rewriting { segments, filter, group: in_progress, .. } = rewriting;
        let old = &segments[range.clone()];
        let old_bytes = old.iter().map(|(old, _)| u64::from(old.size_bytes())).sum();
        let Some(mut group) = in_progress.take() else {
            check_space(&log, old_bytes)?;
            let Some(output) = Output::begin(&log, old[0].0.base, &self.config)? else {
                return Ok(ControlFlow::Break(0));
            };
            *in_progress = Some(Group::new(range, output));
            return Ok(ControlFlow::Continue(0));
        };
        let written = group.output.written_bytes();
        let read = match group.rewrite(&log, segments, filter) {
            Ok(read) => read,
            Err(error) => {
                // The partial output would only use up disk space.
                drop(remove_cleaned(&log, group.output.base()));
                return Err(error.into());
            }
        };
        let before = group.output.written_bytes();
        let bytes = read + before - written;
        self.done.read_bytes += read;
        self.is_held = filter.is_held;
        if group.at < group.segments.end {
            *in_progress = Some(group);
            return Ok(ControlFlow::Continue(bytes));
        }
        let Some(after) = self.replace(old, group)? else { return Ok(ControlFlow::Break(bytes)) };
        self.has_freed_space |= (1..old_bytes).contains(&after);
        Ok(ControlFlow::Continue(bytes + after - before))
    }

    /// Replaces the old segments by the new one, and returns its size. `None` if the log was
    /// truncated or deleted meanwhile.
    fn replace(
        &mut self,
        old: &[(Arc<Segment>, Offset)],
        group: Group,
    ) -> Result<Option<u64>, LogError> {
        let Group { output, aborted, .. } = group;
        let changed = output.changed() || old.len() > 1;
        if let Some(marker) = output.last_removed_marker() {
            // Before the swap: a replay from an earlier snapshot would miss the marker, and reopen
            // its transaction.
            self.log().lock_files().remove_snapshots_up_to(marker)?;
        }
        let aborted: Vec<AbortedTxn> =
            aborted.into_values().filter(|txn| output.keeps_marker(txn.last_offset)).collect();
        let (fresh, files) = output.finish(&aborted)?;
        let size = u64::from(fresh.size_bytes());
        if changed && size > 0 {
            if !self.swap_in(old, fresh, files)? {
                return Ok(None);
            }
            self.done.merged_segments += old.len() - 1;
        } else {
            drop(files);
            remove_cleaned(self.log(), fresh.base)?;
        }
        self.done.written_bytes += size;
        Ok(Some(size))
    }

    fn swap_in(
        &mut self,
        old: &[(Arc<Segment>, Offset)],
        fresh: Segment,
        files: [Arc<dyn File>; 4],
    ) -> Result<bool, LogError> {
        let log = Arc::clone(self.log());
        let locked = log.lock_files();
        log.check_open()?;
        let base = fresh.base;
        // A truncation may have removed the records that replaced those which the output lacks.
        let Some(at) = place_of(&log, old).filter(|_| !self.was_cut()) else {
            remove_cleaned_held(&log, base)?;
            return Ok(false);
        };
        locked.swap_segments(at..at + old.len(), (fresh, files), swap::CLEANED)?;
        // The swap raised the log's generation by one, which must not count as a truncation.
        self.generation += 1;
        Ok(true)
    }

    /// Everything below `end` is clean on disk.
    fn finish(&mut self, end: Offset) -> Result<Step, LogError> {
        let log = Arc::clone(self.log());
        let _files = log.lock_files();
        log.check_open()?;
        // After a truncation, the offsets below `end` may have records that were never compacted.
        if !self.was_cut() {
            log.disk.raise_cleaner_point(&log.name, end)?;
        }
        Ok(self.end(0))
    }
}

impl Group {
    fn new(segments: Range<usize>, output: Output) -> Self {
        let at = segments.start;
        Self { segments, at, source: None, output, waiting: None, aborted: BTreeMap::new() }
    }

    /// Filters the next batches into the output. Returns the bytes read.
    fn rewrite(
        &mut self,
        log: &Log,
        segments: &[(Arc<Segment>, Offset)],
        filter: &mut Filter,
    ) -> Result<u64, LogError> {
        let mut bytes = 0;
        while bytes < STEP_BYTES && self.at < self.segments.end {
            let source = match &mut self.source {
                Some(source) => source,
                none => {
                    let segment = &segments[self.at].0;
                    let source = none.insert(Source::open(log, segment)?);
                    let aborted = segment.aborted(&log.disk)?;
                    self.aborted.extend(aborted.into_iter().map(|txn| (txn.last_offset, txn)));
                    source
                }
            };
            let next = source.next_batch(log)?;
            let is_end = next.is_none();
            bytes += next.as_ref().map_or(0, |next| next.batch.bytes().len() as u64);
            if is_end {
                self.source = None;
                self.at += 1;
                // Only the last batch of the whole group must stay, so `waiting` carries over.
                if self.at < self.segments.end {
                    continue;
                }
            }
            let Some(found) = std::mem::replace(&mut self.waiting, next) else { continue };
            let outcome = filter.decide(&found.batch, is_end);
            let outcome = outcome.map_err(|damage| found.undecodable(log, damage))?;
            self.output.take(&found.batch, outcome)?;
        }
        Ok(bytes)
    }
}

impl Source {
    fn open(log: &Log, segment: &Arc<Segment>) -> Result<Self, LogError> {
        let _files = log.lock_files();
        log.check_open()?;
        Ok(Self {
            scan: VerifiedScan::open_with_aborts(log, segment)?,
            path: segment.path(Kind::Log).into(),
        })
    }

    fn next_header(&mut self, log: &Log) -> Result<Option<Header>, LogError> {
        Ok(self.scan.next_batch(log)?.map(|(found, _)| found.header))
    }

    fn next_batch(&mut self, log: &Log) -> Result<Option<Located>, LogError> {
        let path = &self.path;
        let Some((found, bytes)) = self.scan.next_batch(log)? else { return Ok(None) };
        let position = found.position;
        let batch = Batch::split_from(&mut Bytes::copy_from_slice(bytes));
        let batch = batch.map_err(|_| undecodable(log, path, position, Damage::Records))?;
        Ok(Some(Located { path: Arc::clone(path), position, batch }))
    }
}

impl Located {
    fn undecodable(&self, log: &Log, damage: Damage) -> LogError {
        undecodable(log, &self.path, self.position, damage)
    }
}

fn undecodable(log: &Log, path: &str, position: u64, damage: Damage) -> LogError {
    LogError::Corrupt { path: log.disk.absolute(path), position, damage }
}

pub(crate) fn header_of(batch: &[u8]) -> Header {
    header::parse(batch).expect("the bytes are a whole batch that was parsed or built")
}

/// The index of the first of `old`, if the log still has all of them with the same end offset.
fn place_of(log: &Log, old: &[(Arc<Segment>, Offset)]) -> Option<usize> {
    let state = log.state.read();
    let at = state.segments.iter().position(|held| Arc::ptr_eq(held, &old[0].0))?;
    let next = state.segments.get(at + old.len()).map(|next| next.base);
    let mut held = state.segments[at..].iter().zip(old);
    let same = next == old.last().map(|(_, next)| *next)
        && held.all(|(held, (old, _))| Arc::ptr_eq(held, old));
    same.then_some(at)
}

/// Keeps a compaction from filling the disk. If the disk is full already, the compaction proceeds,
/// because its output is usually far smaller than `needed_bytes` and each write is checked.
fn check_space(log: &Log, needed_bytes: u64) -> Result<(), CompactError> {
    // The estimate still includes the output of the previous group.
    log.disk.volume.measure();
    let space = log.disk.space_limit()?;
    let floor_bytes = log.disk.volume.reserve.lock().floor_bytes(Writer::Replica);
    let usable_bytes = space.usable_bytes.saturating_sub(floor_bytes);
    if usable_bytes >= needed_bytes || (log.volume().is_full() && space.usable_bytes > 0) {
        return Ok(());
    }
    Err(CompactError::NoRoom { log: Arc::clone(&log.name), needed_bytes, usable_bytes })
}
