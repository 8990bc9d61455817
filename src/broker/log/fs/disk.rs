//! One directory's disk: the [`Dir`], the open handles and whether it still works.
//!
//! Every access of the log goes through here, so that the first failure takes the directory
//! offline with its cause. Running out of file descriptors (`retrying_dir`) or of disk space
//! (`space`) is not a failure.
//!
//! Invariant: once offline a directory stays so; a failed sync is never retried.

use std::{
    collections::BTreeSet,
    fmt, io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use ottla_core::base::{Offset, TopicId};
use parking_lot::Mutex;

use super::{
    dir::{Dir, File, Open, is_media_error, read_all, replace},
    handles::{HandleId, Handles, Pin},
    retrying_dir::RetryingDir,
};
use crate::{
    checkpoint::{
        CLEAN_SHUTDOWN, CLEANER, HIGH_WATERMARKS, LOG_STARTS, Offsets, PARTITION_METADATA,
        RECOVERY_POINTS, encode_offsets,
    },
    directory::{
        directory_state::StateFile,
        root_files::RootFiles,
        space::{Critical, Volume},
    },
    error::{Damage, LogError, Operation, StorageError},
    integrity::quarantine::Quarantine,
    segment::positions::PositionBudget,
    write::{buffering::Buffering, journal::Journal},
};

/// Up to this many files are synced one by one. For more, a sync of the whole volume is faster,
/// although it also writes unrelated data.
pub(crate) const SYNCED_EACH: usize = 100;

type OnOffline = Box<dyn Fn(&LogError) + Send + Sync>;
type OnDamage = Arc<dyn Fn(&str) + Send + Sync>;

/// A directory's disk. Shared by all its logs.
pub(crate) struct Disk {
    dir: RetryingDir,
    handles: Arc<Handles>,
    pub(crate) volume: Arc<Volume>,
    pub(crate) positions: PositionBudget,
    pub(crate) producer_budget: OnceLock<Arc<ottla_limits::budget::Budget>>,
    /// Whether a log has to update its file of `producer_owners`.
    pub(crate) has_unsaved_owners: AtomicBool,
    next_id: AtomicU64,
    failure: OnceLock<Arc<LogError>>,
    on_offline: Mutex<Vec<OnOffline>>,
    pub(crate) on_damage: Mutex<Vec<OnDamage>>,
    /// See `conversion`. Never set again once it is cleared.
    pub(crate) has_old_layout: AtomicBool,
    pub(crate) rebuilt_files: AtomicU64,
    pub(crate) quarantine: Quarantine,
    pub(crate) root_files: RootFiles,
    pub(crate) state_file: StateFile,
    /// Whether the marker or the state records a clean shutdown.
    pub(crate) marked_clean: Mutex<bool>,
    pub(crate) journal: Journal,
    pub(crate) buffering: Buffering,
    volume_sync: Mutex<()>,
    /// [`SYNCED_EACH`], or less while the disk is short of operations.
    pub(crate) synced_each_max: AtomicUsize,
    pub(crate) recovery_points: Checkpoint,
    pub(crate) cleaner_points: Checkpoint,
    pub(crate) log_starts: Checkpoint,
    pub(crate) high_watermarks: Checkpoint,
}

/// Identifies a log directory within this process, while it or one of its logs exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskId(usize);

/// A file with an offset for each log.
pub(crate) struct Checkpoint {
    file: &'static str,
    /// What is in it.
    pub(crate) offsets: Mutex<Offsets>,
    /// The logs whose offset in the file is higher than in `offsets`. Taken after `offsets`.
    unwritten: Mutex<BTreeSet<String>>,
}

impl Checkpoint {
    const fn new(file: &'static str) -> Self {
        Self { file, offsets: Mutex::new(Offsets::new()), unwritten: Mutex::new(BTreeSet::new()) }
    }

    /// Lowers a log's offset in memory, so that many logs share the write of one [`Disk::lower`].
    pub(crate) fn lower_in_memory(&self, log: &str, to: Offset) {
        let mut offsets = self.offsets.lock();
        if offsets.get(log).is_some_and(|offset| *offset > to) {
            Disk::set_offset(&mut offsets, log, to);
            self.unwritten.lock().insert(log.to_owned());
        }
    }
}

impl Disk {
    pub(crate) fn new(dir: Arc<dyn Dir>) -> Self {
        let handles = Handles::new(dir.open_files_max());
        let volume = Arc::new(Volume::new(Arc::clone(&dir)));
        Self {
            dir: RetryingDir {
                dir,
                handles: Arc::clone(&handles),
                volume: Arc::clone(&volume),
                logs: Mutex::default(),
            },
            handles,
            volume,
            positions: PositionBudget::default(),
            producer_budget: OnceLock::new(),
            has_unsaved_owners: AtomicBool::new(false),
            next_id: AtomicU64::new(0),
            failure: OnceLock::new(),
            on_offline: Mutex::default(),
            on_damage: Mutex::default(),
            has_old_layout: AtomicBool::new(true),
            rebuilt_files: AtomicU64::new(0),
            quarantine: Quarantine::default(),
            root_files: RootFiles::default(),
            state_file: StateFile::default(),
            marked_clean: Mutex::default(),
            journal: Journal::default(),
            buffering: Buffering::default(),
            volume_sync: Mutex::default(),
            synced_each_max: AtomicUsize::new(SYNCED_EACH),
            recovery_points: Checkpoint::new(RECOVERY_POINTS),
            cleaner_points: Checkpoint::new(CLEANER),
            log_starts: Checkpoint::new(LOG_STARTS),
            high_watermarks: Checkpoint::new(HIGH_WATERMARKS),
        }
    }

    /// A disk whose failure has been logged already.
    pub(crate) fn offline(dir: Arc<dyn Dir>, error: LogError) -> Self {
        let disk = Self::new(dir);
        Self { failure: Arc::new(error).into(), ..disk }
    }

    /// Calls `then` once: when the directory goes offline, or immediately if it is offline.
    pub(crate) fn on_offline(&self, then: OnOffline) {
        // `fail` sets the failure before it takes this lock, so no callback is missed.
        let mut waiting = self.on_offline.lock();
        match self.failure() {
            Some(error) => {
                drop(waiting);
                then(error);
            }
            None => waiting.push(then),
        }
    }

    /// Re-creates the directory of the log `name` whenever it is missing, until it is renamed.
    pub(crate) fn keep_log_directory(&self, name: &Arc<str>, topic_id: TopicId) {
        self.dir.logs.lock().insert(Arc::clone(name), topic_id);
    }

    /// Notifies the subscribers that the damage of the log `name` has changed.
    pub(crate) fn report_damage(&self, name: &str) {
        // Cloned, so that no callback runs under the lock.
        let subscribers = self.on_damage.lock().clone();
        subscribers.iter().for_each(|notify| notify(name));
    }

    /// Logs and counts a file that was rebuilt from other files of this directory.
    pub(crate) fn note_rebuilt(&self, path: &str, cause: impl fmt::Display) {
        self.rebuilt_files.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(file = self.absolute(path), %cause, "rebuilt a damaged or missing file");
    }

    pub(crate) fn id(&self) -> DiskId {
        DiskId(std::ptr::from_ref(self).addr())
    }

    pub(crate) fn location(&self) -> String {
        self.dir.location()
    }

    pub(crate) fn absolute(&self, path: &str) -> String {
        format!("{}/{path}", self.dir.location())
    }

    /// A number for a segment, never used again in this process.
    pub(crate) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn failure(&self) -> Option<&Arc<LogError>> {
        self.failure.get()
    }

    /// Fails if the directory is offline.
    pub(crate) fn check(&self) -> Result<(), LogError> {
        self.failure().map_or(Ok(()), |cause| {
            Err(LogError::Offline { location: self.location(), cause: Arc::clone(cause) })
        })
    }

    /// Takes the directory offline.
    pub(crate) fn fail(&self, error: LogError) -> LogError {
        if self.failure.set(Arc::new(error.clone())).is_ok() {
            tracing::error!(
                directory = self.location(), %error, remedy = error.remedy(),
                "taking a log directory offline: all reads and writes to it stop"
            );
            // The callbacks run outside the lock, because they may use the directory.
            let waiting = std::mem::take(&mut *self.on_offline.lock());
            waiting.iter().for_each(|then| then(&error));
        }
        error
    }

    pub(crate) fn corrupt(&self, path: &str, position: u64, damage: Damage) -> LogError {
        self.fail(LogError::Corrupt { path: self.absolute(path), position, damage })
    }

    /// Takes the directory offline, unless it only lacks space and the operation can be repeated.
    pub(crate) fn failed(&self, operation: Operation, path: &str, error: io::Error) -> LogError {
        let path = self.absolute(path);
        let error = LogError::from(StorageError { operation, path, source: Arc::new(error) });
        // A critical section cannot be repeated, because it may have stopped halfway.
        if error.is_no_space() && !Critical::is_active() { error } else { self.fail(error) }
    }

    /// Runs one operation on the directory; a failure takes it offline.
    pub(crate) fn run<T>(
        &self,
        operation: Operation,
        path: &str,
        run: impl FnOnce(&dyn Dir) -> io::Result<T>,
    ) -> Result<T, LogError> {
        self.check()?;
        run(&self.dir).map_err(|error| self.failed(operation, path, error))
    }

    /// Like [`Self::run`], but returns `None` for a missing file.
    pub(crate) fn run_optional<T>(
        &self,
        operation: Operation,
        path: &str,
        run: impl FnOnce(&dyn Dir) -> io::Result<T>,
    ) -> Result<Option<T>, LogError> {
        self.check()?;
        match run(&self.dir) {
            Ok(value) => Ok(Some(value)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.failed(operation, path, error)),
        }
    }

    /// The cached handle of a file. Opens the file on a miss.
    pub(crate) fn handle(
        &self,
        id: HandleId,
        path: impl Fn() -> String,
        open: Open,
    ) -> Result<Arc<dyn File>, LogError> {
        self.check()?;
        if let Some(file) = self.handles.cached(id) {
            return Ok(file);
        }
        let path = path();
        let file = self.run(Operation::Open, &path, |dir| dir.open(&path, open))?;
        Ok(self.keep_open(id, file))
    }

    /// Adds a file to the handle cache.
    pub(crate) fn keep_open(&self, id: HandleId, file: Arc<dyn File>) -> Arc<dyn File> {
        self.handles.insert(id, Arc::clone(&file));
        file
    }

    /// The handle of a file, if it is open. Does not block.
    pub(crate) fn open_handle(&self, id: HandleId) -> Option<Arc<dyn File>> {
        self.handles.cached(id).filter(|_| self.failure().is_none())
    }

    /// Closes the handles of a segment.
    pub(crate) fn forget(&self, segment: u64) {
        self.handles.remove_segment(segment);
    }

    /// Permission for a response to keep a file open, unless the budget is used up.
    pub(crate) fn try_pin(&self) -> Option<Pin> {
        self.handles.try_pin()
    }

    /// Must precede the first change of any log.
    pub(crate) fn begin(&self) -> Result<(), LogError> {
        self.end_old_layout();
        self.remove_clean_marker()
    }

    /// Durably removes the record of a clean shutdown.
    pub(crate) fn remove_clean_marker(&self) -> Result<(), LogError> {
        // Held over the I/O, so that a concurrent caller returns only once the removal is durable.
        let mut marked = self.marked_clean.lock();
        if *marked {
            let _critical = self.critical()?;
            self.run(Operation::Remove, CLEAN_SHUTDOWN, |dir| {
                dir.remove_file(CLEAN_SHUTDOWN)?;
                dir.sync_dir("")
            })?;
            self.update_state(|state| state.clean_epoch = None)?;
            *marked = false;
        }
        Ok(())
    }

    /// Whether [`Self::sync_together`] syncs this many files. Does no I/O.
    pub(crate) fn syncs_together(&self, files: usize) -> bool {
        files > self.synced_each_max.load(Ordering::Relaxed) && self.dir.has_reliable_sync_all()
    }

    /// Syncs the whole volume if that is safe, and faster than syncing `files` files. Returns whether
    /// it did.
    pub(crate) fn sync_together(&self, files: usize) -> Result<bool, LogError> {
        if !self.syncs_together(files) {
            return Ok(false);
        }
        self.sync_volume().map(|()| true)
    }

    /// Syncs every file of these logs, including what other processes wrote. Without a reliable sync
    /// of the volume, that takes a sync of each file.
    pub(crate) fn sync_logs(&self, names: &[impl AsRef<str>]) -> Result<(), LogError> {
        // Even an unreliable one leaves less for the files' syncs to write.
        self.sync_volume()?;
        if self.dir.has_reliable_sync_all() {
            return Ok(());
        }
        for name in names.iter().map(AsRef::as_ref) {
            let entries = self.run_optional(Operation::Sync, name, |dir| dir.list(name))?;
            for entry in entries.iter().flatten().filter(|entry| !entry.is_dir) {
                let path = format!("{name}/{}", entry.name);
                let sync = |dir: &dyn Dir| dir.open(&path, Open::Existing)?.sync_data();
                self.run_optional(Operation::Sync, &path, sync)?;
            }
            self.run_optional(Operation::Sync, name, |dir| dir.sync_dir(name))?;
        }
        self.run(Operation::Sync, "", |dir| dir.sync_dir(""))
    }

    /// Syncs the whole volume. The system reports a write error to only one of several concurrent
    /// syncs, so they take turns, and the later ones find the directory offline.
    pub(crate) fn sync_volume(&self) -> Result<(), LogError> {
        let _turn = self.volume_sync.lock();
        self.run(Operation::Sync, "", Dir::sync_all)
    }

    /// Replaces a small file atomically and durably.
    pub(crate) fn replace(&self, path: &str, content: &[u8]) -> Result<(), LogError> {
        self.run(Operation::Write, path, |dir| replace(dir, path, content))
    }

    /// Reads a small file that may be missing.
    pub(crate) fn read_optional(&self, path: &str) -> Result<Option<Vec<u8>>, LogError> {
        self.run_optional(Operation::Read, path, |dir| read_all(dir, path))
    }

    /// Reads a small file that can be rebuilt. `None` if it is missing or unreadable.
    pub(crate) fn read_if_readable(&self, path: &str) -> Result<Option<Vec<u8>>, LogError> {
        let read = self.run_optional(Operation::Read, path, |dir| match read_all(dir, path) {
            Err(error) if is_media_error(&error) => Ok(None),
            read => read.map(Some),
        });
        read.map(Option::flatten)
    }

    pub(crate) const fn checkpoints(&self) -> [&Checkpoint; 4] {
        [&self.recovery_points, &self.cleaner_points, &self.log_starts, &self.high_watermarks]
    }

    /// Writes the offsets that `now` returns, if they differ from the file's. `now` runs under the
    /// checkpoint's lock, so an outdated offset cannot overwrite one that was just lowered.
    pub(crate) fn write_checkpoint(
        &self,
        checkpoint: &Checkpoint,
        now: impl FnOnce() -> Offsets,
    ) -> Result<(), LogError> {
        let mut offsets = checkpoint.offsets.lock();
        let now = now();
        if *offsets != now || !checkpoint.unwritten.lock().is_empty() {
            self.write_offsets(checkpoint, &now)?;
            *offsets = now;
        }
        Ok(())
    }

    /// Durably lowers a log's offset in a checkpoint, before the log is truncated below it or
    /// recreated. Otherwise new records would count as flushed, clean, deleted or committed.
    pub(crate) fn lower(
        &self,
        checkpoint: &Checkpoint,
        log: &str,
        to: Offset,
    ) -> Result<(), LogError> {
        checkpoint.lower_in_memory(log, to);
        let offsets = checkpoint.offsets.lock();
        // The offset was low enough, or the write for another log has included it.
        if !checkpoint.unwritten.lock().contains(log) {
            return Ok(());
        }
        self.write_offsets(checkpoint, &offsets)
    }

    /// Durably raises offsets in a checkpoint, with at most one write.
    pub(crate) fn raise(&self, checkpoint: &Checkpoint, mut to: Offsets) -> Result<(), LogError> {
        let mut offsets = checkpoint.offsets.lock();
        to.retain(|log, offset| offsets.get(log) < Some(&*offset));
        if to.is_empty() {
            return Ok(());
        }
        offsets.extend(to);
        self.write_offsets(checkpoint, &offsets)
    }

    /// Durably records the offset up to which a log is compacted.
    pub(crate) fn raise_cleaner_point(&self, log: &str, to: Offset) -> Result<(), LogError> {
        let mut offsets = self.cleaner_points.offsets.lock();
        Self::set_offset(&mut offsets, log, to);
        self.write_offsets(&self.cleaner_points, &offsets)
    }

    fn set_offset(offsets: &mut Offsets, log: &str, to: Offset) {
        if to == Offset::ZERO {
            offsets.remove(log);
        } else {
            offsets.insert(log.to_owned(), to);
        }
    }

    /// The caller holds the lock of the checkpoint's offsets.
    pub(crate) fn write_offsets(
        &self,
        checkpoint: &Checkpoint,
        offsets: &Offsets,
    ) -> Result<(), LogError> {
        let offsets = offsets.iter().map(|(name, offset)| (name.as_str(), *offset));
        self.write_root(checkpoint.file, encode_offsets(offsets).into_bytes())?;
        checkpoint.unwritten.lock().clear();
        Ok(())
    }

    pub(crate) fn open_handles(&self) -> usize {
        self.handles.len()
    }

    /// Keeps a log's later records from `end` on from counting as flushed, compacted or committed.
    pub(crate) fn lower_checkpoints(&self, log: &str, end: Offset) -> Result<(), LogError> {
        let checkpoints = [&self.recovery_points, &self.cleaner_points, &self.high_watermarks];
        checkpoints.iter().try_for_each(|checkpoint| self.lower(checkpoint, log, end))
    }

    /// Syncs `partition.metadata` and the names of a log and its files.
    pub(crate) fn sync_log_entries(&self, name: &str) -> Result<(), LogError> {
        let metadata = format!("{name}/{PARTITION_METADATA}");
        self.run_optional(Operation::Sync, &metadata, |dir| {
            dir.open(&metadata, Open::Existing)?.sync_data()
        })?;
        self.run(Operation::Sync, name, |dir| {
            dir.sync_dir(name)?;
            dir.sync_dir("")
        })
    }

    /// Makes the names of the logs' directories survive a power cut.
    pub(crate) fn sync_names(&self) -> Result<(), LogError> {
        self.run(Operation::Sync, "", |dir| dir.sync_dir(""))
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Disk").field("dir", &self.dir).field("failure", &self.failure).finish()
    }
}
