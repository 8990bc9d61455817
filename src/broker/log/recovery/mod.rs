//! Opens a log.
//!
//! After a clean shutdown, segments that match the manifest are trusted. After a crash, the segments
//! from the recovery point on are validated and their indexes are rebuilt. A torn write is truncated.
//!
//! Invariants:
//! - Flushed records never disappear silently: they become a damaged range or a lost tail.
//! - The leader epochs are right for every offset of the log, including its damaged ranges. The
//!   exception is a sole replica, whose epochs no peer compares: it keeps the batches after a damaged
//!   range even if an epoch may have started within it.

mod files;
mod segments;
mod torn;
mod walk;

use std::sync::{Arc, atomic::AtomicBool};

use ottla_core::base::{Offset, TopicId};

use self::files::Files;
use super::{
    RwLock,
    arrivals::ArrivalTracker,
    cleanup::compact::CompactionFlag,
    config::LogConfig,
    epochs::{EpochCheckpoint, Epochs},
    error::{Damage, LogError},
    fs::{disk::Disk, page_cache::PageCache},
    integrity::{
        damage::LostTail,
        manifest::{MANIFEST, Manifest, ManifestFile},
        patch::PatchFlag,
    },
    invariants::StateLock,
    partition::{Log, State},
    producers::{
        Producers, producer_budget::ProducerCharges, replay::Replay, snapshots::Snapshots,
        undo::Undo,
    },
    segment::{Kind, Segment, path},
    write::{
        durable::{DirChanges, Durable},
        locks::WriteLocks,
    },
};

/// What is known of a log before it is opened.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Checkpointed {
    /// The directory was shut down cleanly.
    pub(crate) clean: bool,
    pub(crate) recovery_point: Offset,
    pub(crate) log_start_offset: Offset,
    /// Whether it is the partition's only replica.
    pub(crate) is_sole: bool,
    /// A high watermark below which this replica had flushed everything.
    pub(crate) committed: Offset,
}

/// Whether other replicas can make up for what a log has lost.
#[derive(Debug, Clone, Copy)]
pub enum Redundancy {
    Replicated,
    Sole { flushes_each_append: bool },
}

impl Checkpointed {
    /// Of a log that no checkpoint lists.
    pub(super) const NEW: Self = Self {
        clean: false,
        recovery_point: Offset::ZERO,
        log_start_offset: Offset::ZERO,
        is_sole: false,
        committed: Offset::ZERO,
    };
}

/// What recovery did to a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Bytes that were checked.
    pub checked_bytes: u64,
    /// Bytes that were truncated.
    pub cut_bytes: u64,
    /// The log's new end offset, and the cause of the truncation.
    pub cut: Option<(Offset, Damage)>,
    /// The file that keeps the truncated bytes, if they were more than a torn write.
    pub set_aside: Option<String>,
}

/// The state while a log's segments are loaded.
struct Opening<'a> {
    disk: &'a Disk,
    name: &'a Arc<str>,
    config: &'a LogConfig,
    files: &'a Files,
    checkpointed: Checkpointed,
    now_ms: i64,
    /// Records below it were deleted or evicted deliberately.
    start: Offset,
    /// Records below it were flushed.
    flushed: Offset,
    segments: Vec<Arc<Segment>>,
    /// The positions in `segments` of those whose indexes were rebuilt.
    validated: Vec<usize>,
    end: Offset,
    /// Those beyond `end` and the manifest's end are not confirmed yet.
    epochs: Epochs,
    /// Whether `leader-epoch-checkpoint` is readable and current, as far as anything shows.
    has_checkpointed_epochs: bool,
    /// Set if this start found the loss.
    lost_tail: Option<LostTail>,
    recovery: Recovery,
    /// Whether the truncated bytes look like the padding of release 0.4.0's direct writes.
    is_padding_cut: bool,
}

impl Log {
    /// Opens the log in the directory `name`, or starts it there.
    pub(crate) fn open(
        disk: &Arc<Disk>,
        name: &str,
        config: Arc<LogConfig>,
        checkpointed: Checkpointed,
        now_ms: i64,
    ) -> Result<(Self, Recovery), LogError> {
        disk.begin()?;
        let files = Files::read(disk, name, checkpointed)?;
        Self::recover(disk, name.into(), config, files, now_ms)
    }

    /// Opens a log that was just closed. Any damage takes the directory offline, so that a bad copy
    /// never replaces the intact source of a move.
    pub(super) fn open_copy(
        disk: &Arc<Disk>,
        source: &Self,
        config: Arc<LogConfig>,
        now_ms: i64,
    ) -> Result<Self, LogError> {
        let name = &source.key;
        let end = source.log_end_offset();
        let checkpointed = Checkpointed {
            clean: true,
            recovery_point: end,
            log_start_offset: source.log_start_offset(),
            ..Checkpointed::NEW
        };
        let files = Files { tolerates_damage: false, ..Files::read(disk, name, checkpointed)? };
        if files.manifest_problem.is_some() {
            return Err(disk.corrupt(&format!("{name}/{MANIFEST}"), 0, Damage::Format));
        }
        let (log, _) = Self::recover(disk, Arc::clone(name), config, files, now_ms)?;
        log.segments().check_undamaged().map_err(|error| disk.fail(error))?;
        Ok(log)
    }

    /// Starts a log in a directory that has only its metadata and owner marker. Reads nothing.
    pub(super) fn create(
        disk: &Arc<Disk>,
        name: &str,
        config: Arc<LogConfig>,
        topic_id: TopicId,
        now_ms: i64,
    ) -> Result<Self, LogError> {
        let files = Files::of_new_log(topic_id);
        Ok(Self::recover(disk, name.into(), config, files, now_ms)?.0)
    }

    fn recover(
        disk: &Arc<Disk>,
        name: Arc<str>,
        config: Arc<LogConfig>,
        mut files: Files,
        now_ms: i64,
    ) -> Result<(Self, Recovery), LogError> {
        let mut opening = Opening::new(disk, &name, &config, &files, now_ms);
        opening.load_segments()?;
        opening.report();
        let state = opening.state();
        let Opening { validated, recovery, start, end, lost_tail, .. } = opening;
        let manifest = std::mem::take(&mut files.manifest_file);
        let log = Self::new(disk, name, config, files.manifest.topic_id, state, manifest);
        let was_clean = files.checkpointed.clean && lost_tail.is_none();
        let recovering = Recovering { log: &log, files: &files, validated: &validated };
        recovering.rebuild_producers(was_clean, now_ms)?;
        log.epochs().recover_checkpoint(disk, &log.name, &files.epochs, was_clean)?;
        if files.segments.is_empty() {
            log.dir_changes.add();
        } else {
            // The state counts everything up to the end as flushed. After a kill, recovery may have
            // read those bytes from the page cache only.
            recovering.sync(recovery.cut.is_some())?;
        }
        if lost_tail.is_some() {
            // The manifest has the lost tail by now (`check_end`), so this destroys no evidence.
            disk.lower_checkpoints(&log.key, end)?;
        }
        if lost_tail.is_some()
            || files.manifest_problem.is_some()
            || recovering.has_outdated_manifest()
        {
            log.write_manifest()?;
        }
        if let Some(problem) = files.manifest_problem {
            disk.note_rebuilt(&format!("{}/{MANIFEST}", log.name), problem);
        }
        if start > end {
            // The lost records were already deleted, and their offsets are not assigned again.
            log.truncate_fully_and_start_at(start)?;
        }
        if log.lost_tail().is_some() {
            disk.report_damage(&log.name);
        }
        Ok((log, recovery))
    }

    fn new(
        disk: &Arc<Disk>,
        name: Arc<str>,
        config: Arc<LogConfig>,
        topic_id: TopicId,
        state: State,
        manifest: ManifestFile,
    ) -> Self {
        Self {
            key: super::directory::moves::key_of(&name)
                .map_or_else(|| Arc::clone(&name), Arc::from),
            producer_charges: ProducerCharges::new(disk, &name),
            snapshots: Snapshots::new(disk, &name),
            name,
            topic_id: RwLock::new(topic_id),
            disk: Arc::clone(disk),
            config: RwLock::new(config),
            end_at_open: state.log_end_offset,
            locks: WriteLocks::default(),
            compacting: CompactionFlag::default(),
            patching: PatchFlag::default(),
            state: StateLock::new(state),
            manifest,
            dir_changes: DirChanges::default(),
            page_cache: PageCache::default(),
            flushes_each_append: AtomicBool::new(false),
            epoch_checkpoint: EpochCheckpoint::default(),
        }
    }
}

/// A log whose segments are loaded, while the rest of its state is rebuilt from them.
struct Recovering<'a> {
    log: &'a Log,
    files: &'a Files,
    /// The positions of the segments whose indexes were rebuilt.
    validated: &'a [usize],
}

impl Recovering<'_> {
    /// Rebuilds the producer state, and the transaction indexes of the validated segments.
    fn rebuild_producers(&self, was_clean: bool, now_ms: i64) -> Result<(), LogError> {
        let Self { log, files, validated } = *self;
        let segments = log.state.read().segments.clone();
        let end = log.end_at_open;
        if files.has_producer_owners {
            log.producer_charges.load_owners(&log.state)?;
        }
        let mut replay = Replay::new(log, files.snapshots.clone());
        replay.now_ms = now_ms;
        let rewrite = |at: Offset, producers: &Producers| match producers.snapshot() {
            Some(bytes) => log.disk.replace(&path(&log.name, at, ".snapshot"), &bytes),
            None => Ok(()),
        };
        for segment in validated.iter().map(|at| &segments[*at]) {
            replay.advance_to(segment.base)?;
            // A roll does not sync its snapshot, so a power cut may have torn it.
            if segment.base > segments[0].base && log.snapshots.read(segment.base).is_none() {
                rewrite(segment.base, &replay.producers)?;
            }
            // Validation has reset the transaction index, and only the producer state can refill
            // it.
            for txn in replay.scan_next()? {
                segment.add_aborted(&log.disk, txn)?;
            }
            if !replay.producers.is_known() {
                segment.forget_aborts();
            }
        }
        replay.advance_to(end)?;
        if was_clean && files.snapshots.contains(&end) && !replay.snapshots.contains(&end) {
            rewrite(end, &replay.producers)?;
            log.disk.note_rebuilt(&path(&log.name, end, ".snapshot"), "it is damaged");
        }
        // A clean shutdown's snapshot is kept until there is a newer one.
        let newest = replay.snapshots.iter().rfind(|at| **at <= end);
        let newest = newest.filter(|at| was_clean || log.snapshots.read(**at).is_some());
        let is_base = |at: &Offset| segments.binary_search_by_key(at, |it| it.base).is_ok();
        for at in replay.snapshots.iter().filter(|at| Some(*at) != newest && !is_base(at)) {
            files::remove(&log.disk, &path(&log.name, *at, ".snapshot"))?;
        }
        let mut state = log.state.write();
        state.opened_clean_at.take_if(|_| newest != Some(&end));
        state.producers = replay.producers;
        log.producer_charges.charge_unowned(&state.producers);
        Ok(())
    }

    /// Makes the recovered log durable. If the next crash undid a truncation, the removed bytes would
    /// reappear before later appends.
    fn sync(&self, was_cut: bool) -> Result<(), LogError> {
        let Self { log, validated, .. } = *self;
        let segments = log.state.read().segments.clone();
        for at in validated {
            match segments.get(at + 1) {
                Some(next) => segments[*at].sync_closed(&log.disk, &log.snapshots, next.base)?,
                None => segments[*at].sync(&log.disk, &[Kind::Log])?,
            }
        }
        if was_cut || !validated.is_empty() || log.segments().is_damaged() {
            log.disk.sync_log_entries(&log.name)?;
        }
        let mut state = log.state.write();
        let end = state.end();
        state.durable.advance(&end);
        Ok(())
    }

    /// Whether the stored manifest is outdated by more than appends to the active segment.
    fn has_outdated_manifest(&self) -> bool {
        let stored = &self.files.manifest;
        let mut current = self.log.describe(false);
        let active = self.log.state.read().active().base;
        current.segments.retain(|listed| listed.base < active);
        !stored.segments.starts_with(&current.segments) || stored.end > current.end
    }
}

impl<'a> Opening<'a> {
    fn new(
        disk: &'a Disk,
        name: &'a Arc<str>,
        config: &'a LogConfig,
        files: &'a Files,
        now_ms: i64,
    ) -> Self {
        let checkpointed = files.checkpointed;
        let manifest = &files.manifest;
        let mut epochs = files.manifest.epochs.clone();
        let stored = files.epochs.valid().into_iter().flat_map(Epochs::all);
        // The manifest has a checksum and the checkpoint has none, so that only adds later epochs.
        for entry in stored.filter(|entry| entry.start_offset >= manifest.end) {
            epochs.push(entry.epoch, entry.start_offset);
        }
        Self {
            disk,
            name,
            config,
            files,
            checkpointed,
            now_ms,
            start: checkpointed.log_start_offset.max(manifest.start).max(manifest.evicted_below),
            flushed: checkpointed
                .recovery_point
                .max(checkpointed.committed)
                .max(manifest.end)
                .max(files.stamped_end),
            segments: Vec::new(),
            validated: Vec::new(),
            end: Offset::ZERO,
            epochs,
            has_checkpointed_epochs: files.epochs.valid().is_some() && files.restored_end.is_none(),
            lost_tail: None,
            recovery: Recovery::default(),
            is_padding_cut: false,
        }
    }

    /// The state of the loaded log, without its producers.
    fn state(&mut self) -> State {
        let segments = std::mem::take(&mut self.segments);
        let end = self.end;
        self.epochs.truncate_from_end(end);
        // Otherwise the next clean shutdown must sync rebuilt indexes, or complete the manifest.
        let is_unchanged = self.checkpointed.clean
            && self.validated.is_empty()
            && (!self.files.tolerates_damage || self.files.manifest.end == end);
        let Manifest { start, evicted_below, evicted_to, .. } = self.files.manifest;
        let start = start.max(self.checkpointed.log_start_offset);
        // Evicted offsets belong to the log although no segment has them.
        let start = if start < evicted_below { start } else { start.max(segments[0].base) };
        State {
            active_bytes: segments.last().map_or(0, |active| active.size_bytes()),
            durable: Durable::default(),
            log_start_offset: start.min(end),
            evicted_below,
            evicted_to,
            evicted_newest_ms: self.files.manifest.evicted_newest_ms,
            newest_copy: 0,
            segments,
            log_end_offset: end,
            recovery_point: end,
            epochs: std::mem::take(&mut self.epochs),
            producers: Producers::default(),
            arrivals: ArrivalTracker::recover(&self.files.manifest, self.config, end, self.now_ms),
            undo: Undo::new(end),
            mirror: self.files.manifest.mirror,
            lost_tail: self.lost_tail.or(self.files.manifest.lost_tail),
            generation: 0,
            removals: 0,
            rolled_ms: self.now_ms,
            opened_clean_at: is_unchanged.then_some(end),
            is_starting_over: false,
            closed: false,
        }
    }

    fn report(&self) {
        let Some((end, damage)) = &self.recovery.cut else { return };
        let log = &**self.name;
        let cut_bytes = self.recovery.cut_bytes;
        match &self.recovery.set_aside {
            Some(file) => tracing::error!(
                log, %end, %damage, cut_bytes, file,
                "truncated the log although intact batches may follow; the removed data is saved in \
                 a file"
            ),
            None if self.is_padding_cut => {
                tracing::info!(log, %end, cut_bytes, "removed the zeros after the last batch");
            }
            None => {
                tracing::warn!(log, %end, %damage, cut_bytes, "truncated an incomplete write");
            }
        }
    }
}
