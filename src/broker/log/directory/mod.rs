//! A log directory: the logs in it, its identity, its checkpoints and its lock.
//!
//! Opening reads only the directory's own files; the logs are then loaded one by one, so that a
//! caller can load many at once. Invariant: the marker of a clean shutdown is removed, durably,
//! before the first log is opened for writing, and written again only after all are closed.
#![cfg_attr(doc, doc = include_str!("log-directory.md"))]

pub mod ballast;
pub mod checkpoint;
mod conversion;
pub(super) mod directory_state;
pub(super) mod incarnations;
pub(super) mod inventory;
pub(super) mod log_start;
pub(super) mod moves;
pub(super) mod opening;
pub mod ownership;
pub(super) mod relocation;
pub(super) mod reserve;
pub mod root_files;
pub(super) mod space;
pub(super) mod trusted_time;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ottla_core::base::{
    BrokerEpoch, Offset, PartitionIndex, TopicId, error_text::DIRECTORY_IN_USE,
};
use parking_lot::{Mutex, RwLock};

use self::{
    checkpoint::{
        CLEAN_SHUTDOWN, Offsets, PARTITION_METADATA, decode_offsets, encode_clean_shutdown,
        encode_partition_metadata,
    },
    inventory::Inventory,
    moves::MovedLogs,
    ownership::Ownership,
    space::Volume,
};
use super::{
    config::LogConfig,
    error::LogError,
    fs::{
        dir::{Dir, Lock, Space},
        disk::{Disk, DiskId},
    },
    partition::Log,
    recovery::{Checkpointed, Recovery, Redundancy},
    write::{
        buffering::Buffering,
        journal::{ALL_SEGMENTS, Journal},
    },
};

/// The longest name of a file, in bytes.
pub(super) const NAME_MAX: usize = 255;
pub(super) const DELETED: &str = "-delete";

/// Why a directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process uses it.
    #[error("log directory {location} is {DIRECTORY_IN_USE}")]
    Locked {
        /// The directory.
        location: String,
    },
    /// The disk or a file failed.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Why a log was not created.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// A log of another topic has the name.
    #[error("the directory of {name} contains a log with a different topic id, {found}")]
    Inconsistent {
        /// The log.
        name: String,
        /// The topic id of the one that is there.
        found: TopicId,
    },
    /// The disk failed.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Open logs by name.
pub(super) type Logs = RwLock<BTreeMap<Arc<str>, Arc<Log>>>;

/// A directory of logs.
#[derive(Debug)]
pub struct LogDirectory {
    pub(super) disk: Arc<Disk>,
    lock: Mutex<Option<Box<dyn Lock>>>,
    pub(super) logs: Logs,
    /// Copies that are to take the place of a log in another directory, by that log's name.
    pub(super) futures: Logs,
    pub(super) moved: MovedLogs,
    pub(super) found: Found,
    pub(super) inventory: Inventory,
    pub(super) ownership: Ownership,
    /// For the clean shutdown marker.
    broker_epoch: Mutex<Option<BrokerEpoch>>,
    /// Set when the directory closes. No log is created or deleted afterwards.
    closed: RwLock<bool>,
}

/// The directory's contents when it was opened.
#[derive(Debug, Default)]
pub(super) struct Found {
    clean_epoch: Option<BrokerEpoch>,
    /// False for the old layout (`conversion`), and if no copy of the state is intact.
    pub(super) has_state: bool,
    /// Whether the root files are older than the broker's last registration.
    pub(super) is_outdated: AtomicBool,
    /// The directories of logs, in order.
    pub(super) names: Vec<String>,
    /// Directories of futures, by the name of the log.
    pub(super) futures: BTreeMap<String, String>,
    pub(super) recovery_points: Offsets,
    pub(super) log_starts: Offsets,
}

impl Found {
    /// Whether the directory had a log called `name`.
    pub(super) fn has(&self, name: &str) -> bool {
        self.names.binary_search_by(|found| found.as_str().cmp(name)).is_ok()
    }
}

/// The name of a partition's log.
pub(super) fn log_name(topic: &str, partition: PartitionIndex) -> String {
    format!("{topic}-{partition}")
}

impl LogDirectory {
    /// A directory that could not be opened, kept as one that is offline.
    #[must_use]
    pub fn failed(dir: Arc<dyn Dir>, error: LogError) -> Self {
        let disk = Arc::new(Disk::offline(dir, error));
        Self {
            lock: Mutex::default(),
            logs: RwLock::default(),
            futures: RwLock::default(),
            moved: MovedLogs::new(&disk, Offsets::new()),
            broker_epoch: Mutex::default(),
            found: Found::default(),
            inventory: Inventory::new(&disk),
            ownership: Ownership::new(&disk, None, false, 0),
            closed: RwLock::default(),
            disk,
        }
    }

    pub fn volume(&self) -> &Volume {
        &self.disk.volume
    }

    pub fn journal(&self) -> &Journal {
        &self.disk.journal
    }

    pub fn buffering(&self) -> &Buffering {
        &self.disk.buffering
    }

    pub const fn ownership(&self) -> &Ownership {
        &self.ownership
    }

    pub const fn inventory(&self) -> &Inventory {
        &self.inventory
    }

    pub const fn moved(&self) -> &MovedLogs {
        &self.moved
    }

    /// Calls `then` once: when the directory goes offline, or immediately if it is offline.
    pub fn on_offline(&self, then: impl Fn(&LogError) + Send + Sync + 'static) {
        self.disk.on_offline(Box::new(then));
    }

    /// Why the directory is offline, if it is.
    #[must_use]
    pub fn failure(&self) -> Option<Arc<LogError>> {
        self.disk.failure().cloned()
    }

    /// The absolute path.
    #[must_use]
    pub fn location(&self) -> String {
        self.disk.location()
    }

    /// The volume's size and free space.
    ///
    /// # Errors
    /// If the disk fails, or the volume reports no size. The latter leaves the directory online.
    pub fn space(&self) -> Result<Space, LogError> {
        self.disk.reported_space()?.map_err(LogError::from)
    }

    /// Like [`Self::space`], but a volume that reports no size is unlimited, or full during a
    /// shortage.
    pub fn space_limit(&self) -> Result<Space, LogError> {
        let space = self.disk.space_limit()?;
        let is_full = !space.is_measured() && self.volume().shortage().is_some();
        Ok(if is_full { Space { usable_bytes: 0, ..space } } else { space })
    }

    /// Files that are open now.
    #[must_use]
    pub fn open_handles(&self) -> usize {
        self.disk.open_handles()
    }

    /// Whether the directory was shut down cleanly.
    #[must_use]
    pub fn was_clean(&self) -> bool {
        self.clean_broker_epoch().is_some()
    }

    /// The broker epoch of the last shutdown, if that was clean. Earlier releases wrote -1.
    pub fn clean_broker_epoch(&self) -> Option<BrokerEpoch> {
        self.found.clean_epoch.filter(|_| !self.found.is_outdated.load(Ordering::Acquire))
    }

    /// Sets the epoch that [`Self::close`] writes to the clean shutdown marker. Does no I/O.
    pub fn set_broker_epoch(&self, epoch: BrokerEpoch) {
        *self.broker_epoch.lock() = Some(epoch);
    }

    /// Calls `notify` with a log's name whenever its damage changes. It runs on the thread that
    /// found the damage, so it must neither block nor call the log.
    pub fn on_damage(&self, notify: impl Fn(&str) + Send + Sync + 'static) {
        self.disk.on_damage.lock().push(Arc::new(notify));
    }

    /// The number of files that were rebuilt since the directory was opened.
    pub fn rebuilt_files(&self) -> u64 {
        self.disk.rebuilt_files.load(Ordering::Relaxed)
    }

    /// The logs that were found, each to be loaded with [`Self::load`].
    #[must_use]
    pub fn found(&self) -> Vec<String> {
        let moved = self.moved.read();
        self.found.names.iter().filter(|name| !moved.contains_key(*name)).cloned().collect()
    }

    /// The high watermark that was last checkpointed for a log.
    #[must_use]
    pub fn high_watermark(&self, name: &str) -> Option<Offset> {
        self.disk.high_watermarks.offsets.lock().get(name).copied()
    }

    /// Opens a log that was found. May run concurrently for several logs.
    ///
    /// # Errors
    /// If the disk fails or flushed records are damaged. The directory is then offline.
    pub fn load(
        &self,
        name: &str,
        config: Arc<LogConfig>,
        now_ms: i64,
    ) -> Result<(Arc<Log>, Recovery), LogError> {
        self.load_without_expiry(name, config, Redundancy::Replicated, now_ms)
            .inspect(|(log, _)| log.producers().expire(now_ms))
    }

    /// Like [`Self::load`], but expires no producers, because a node that starts has not checked its
    /// clock yet.
    pub fn load_without_expiry(
        &self,
        name: &str,
        config: Arc<LogConfig>,
        redundancy: Redundancy,
        now_ms: i64,
    ) -> Result<(Arc<Log>, Recovery), LogError> {
        let _critical = self.disk.critical()?;
        let mut checkpointed = self.checkpointed(name);
        if let Redundancy::Sole { flushes_each_append } = redundancy {
            // Unless each append is flushed, the high watermark can be ahead of the flushed
            // records.
            let committed = self.high_watermark(name).filter(|_| flushes_each_append);
            checkpointed.is_sole = true;
            checkpointed.committed = committed.unwrap_or_default();
        }
        if self.found.is_outdated.load(Ordering::Acquire)
            && let Some(expected) = self.inventory.expected_topic(name)
            && !self.ownership.is_same_log(name, expected)?
        {
            // The checkpoints are those of an earlier topic with this name.
            self.forget(name)?;
            checkpointed = Checkpointed::NEW;
        }
        let (log, recovery) = Log::open(&self.disk, name, config, checkpointed, now_ms)
            .map_err(|error| self.disk.fail(error))?;
        self.inventory.handle_opened(&log)?;
        let end = log.log_end_offset();
        if let Some(high_watermark) = self.high_watermark(name).filter(|offset| *offset > end) {
            tracing::warn!(
                log = name, %end, %high_watermark,
                "the log ends below its last high watermark; the committed records in between are \
                 lost unless another replica has them"
            );
        }
        // Neither may cover the records that replace a lost tail. `create` writes them.
        self.disk.high_watermarks.lower_in_memory(name, end);
        self.disk.cleaner_points.lower_in_memory(name, end);
        let log = Arc::new(log);
        self.insert_log(&log);
        Ok((log, recovery))
    }

    /// What was known of a log when the directory was opened.
    pub(super) fn checkpointed(&self, name: &str) -> Checkpointed {
        let offset = |offsets: &Offsets| offsets.get(name).copied().unwrap_or_default();
        Checkpointed {
            clean: self.was_clean(),
            recovery_point: offset(&self.found.recovery_points),
            log_start_offset: offset(&self.found.log_starts),
            ..Checkpointed::NEW
        }
    }

    pub(super) fn insert_log(&self, log: &Arc<Log>) {
        self.disk.keep_log_directory(&log.name, log.topic_id());
        self.logs.write().insert(Arc::clone(&log.name), Arc::clone(log));
    }

    /// A log that is open.
    #[must_use]
    pub fn log(&self, topic: &str, partition: PartitionIndex) -> Option<Arc<Log>> {
        self.logs.read().get(&*log_name(topic, partition)).cloned()
    }

    pub fn disk_id(&self) -> DiskId {
        self.disk.id()
    }

    /// Whether `log` is or was stored in this directory.
    pub fn stores(&self, log: &Log) -> bool {
        Arc::ptr_eq(&self.disk, &log.disk)
    }

    /// All logs that are open, by name.
    #[must_use]
    pub fn logs(&self) -> Vec<Arc<Log>> {
        self.logs.read().values().cloned().collect()
    }

    /// The number of open logs and futures.
    pub fn log_count(&self) -> usize {
        let logs = self.logs.read().len();
        logs + self.futures.read().len()
    }

    /// Creates a log, or returns the open one. It survives a power cut once it was flushed. A log that
    /// this directory should hold already is created with a lost tail.
    ///
    /// # Errors
    /// If a log of another topic has the name, or the disk fails.
    pub fn create(
        &self,
        topic: &str,
        partition: PartitionIndex,
        topic_id: TopicId,
        config: Arc<LogConfig>,
        now_ms: i64,
    ) -> Result<Arc<Log>, CreateError> {
        let name = log_name(topic, partition);
        if let Some(log) = self.log(topic, partition) {
            if log.topic_id() == TopicId::NONE {
                let _critical = self.disk.critical()?;
                // The log may hold flushed records already, so this cannot wait for a flush.
                let text = encode_partition_metadata(topic_id);
                self.disk.replace(&format!("{name}/{PARTITION_METADATA}"), text.as_bytes())?;
                self.ownership.write_marker(&name, &name, topic_id)?;
                *log.topic_id.write() = topic_id;
            }
            if log.topic_id() == topic_id {
                self.disk.lower(&self.disk.high_watermarks, &name, log.log_end_offset())?;
                self.disk.lower(&self.disk.cleaner_points, &name, log.log_end_offset())?;
                return Ok(log);
            }
            return Err(CreateError::Inconsistent { name, found: log.topic_id() });
        }
        let _open = self.stay_open(&name)?;
        let _critical = self.disk.critical()?;
        self.disk.begin()?;
        self.ownership.finish_deletions()?;
        // The files of a log that has moved away would be taken for this one's.
        self.delete_moved(&name)?;
        // The loss is recorded before `forget` erases its evidence. The release ends after
        // `forget`, because the earlier log's journal entries must be cancelled by then.
        self.inventory.record_if_lost(&name, topic_id, &self.found)?;
        self.forget(&name)?;
        self.inventory.end_release(&name, &self.logs)?;
        let is_empty = self.ownership.create_log_directory(&name, &name, topic_id)?;
        self.ownership.write_metadata(&name, topic_id)?;
        let log = Arc::new(if is_empty {
            Log::create(&self.disk, &name, config, topic_id, now_ms)?
        } else {
            Log::open(&self.disk, &name, config, Checkpointed::NEW, now_ms)?.0
        });
        self.inventory.handle_opened(&log)?;
        self.insert_log(&log);
        Ok(log)
    }

    /// Keeps the directory from closing while a log is created or deleted. The clean shutdown
    /// marker would not cover that change.
    pub(super) fn stay_open(&self, name: &str) -> Result<impl Drop, LogError> {
        let closed = self.closed.read();
        if *closed { Err(LogError::Closed(name.into())) } else { Ok(closed) }
    }

    /// Cancels the journal entries and checkpoints of an earlier log called `name`, so that a new
    /// one does not inherit them.
    pub(super) fn forget(&self, name: &str) -> Result<(), LogError> {
        let disk = &*self.disk;
        disk.discard_journaled(name, ALL_SEGMENTS, || Ok(()))?;
        disk.checkpoints().iter().try_for_each(|one| disk.lower(one, name, Offset::ZERO))
    }

    /// Takes a log out of use and renames its directory; [`Ownership::sweep`] removes the files.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn delete(&self, topic: &str, partition: PartitionIndex) -> Result<(), LogError> {
        self.delete_all(&[(topic, partition)])
    }

    /// [`Self::delete`] for several logs, which share the syncs.
    ///
    /// # Errors
    /// If the disk fails, or the directory closes. The next start finds the remaining logs.
    pub fn delete_all(&self, logs: &[(&str, PartitionIndex)]) -> Result<(), LogError> {
        let names = logs.iter().map(|(topic, partition)| log_name(topic, *partition));
        let names: Vec<_> = names.filter(|name| self.logs.read().contains_key(&**name)).collect();
        let Some(first) = names.first() else { return Ok(()) };
        // The release is durable before any directory is renamed, so a crash leaves no log that
        // seems lost.
        let _released = {
            let _open = self.stay_open(first)?;
            self.inventory.release(names.clone())?
        };
        for name in &names {
            let _open = self.stay_open(name)?;
            let Some(log) = self.logs.write().remove(&**name) else { continue };
            self.ownership.delete_log(&log)?;
        }
        self.disk.sync_names()?;
        for checkpoint in self.disk.checkpoints() {
            names.iter().for_each(|name| checkpoint.lower_in_memory(name, Offset::ZERO));
        }
        Ok(())
    }

    /// Writes recovery points and log start offsets, so that a restart has less to recover and
    /// deleted records stay deleted.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn checkpoint(&self) -> Result<(), LogError> {
        self.disk.measure_quarantine()?;
        self.finish_conversion()?;
        self.inventory.write(&self.logs)?;
        let of = |offset: fn(&Log) -> Offset| {
            let logs = self.logs().into_iter().chain(self.futures());
            logs.map(|log| (log.key.to_string(), offset(&log))).collect::<Offsets>()
        };
        self.disk.write_checkpoint(&self.disk.recovery_points, || {
            of(|log| log.state.read().recovery_point_of_start())
        })?;
        self.disk.write_checkpoint(&self.disk.log_starts, || {
            let mut starts = of(Log::log_start_offset);
            starts.retain(|_, start| *start > Offset::ZERO);
            starts
        })
    }

    /// [`Self::checkpoint`], unless the directory is closed.
    pub fn checkpoint_if_open(&self) -> Result<(), LogError> {
        let _open = self.stay_open("the directory")?;
        self.checkpoint()
    }

    /// Rebuilds the checkpoints and other root files that were damaged since they were written. Blocks.
    pub(crate) fn scrub_files(&self) -> Result<(), LogError> {
        let _open = self.stay_open("the directory")?;
        self.disk.scrub_root_files()
    }

    /// Writes the high watermarks that the caller keeps, by log name.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn checkpoint_high_watermarks(
        &self,
        now: impl FnOnce() -> BTreeMap<String, Offset>,
    ) -> Result<(), LogError> {
        self.disk.write_checkpoint(&self.disk.high_watermarks, now)
    }

    /// The offset up to which a log is compacted.
    #[must_use]
    pub fn cleaner_point(&self, name: &str) -> Option<Offset> {
        self.disk.cleaner_points.offsets.lock().get(name).copied()
    }

    /// Closes all logs cleanly, so that the next start has nothing to recover.
    ///
    /// # Errors
    /// If the disk fails. The next start then recovers the logs.
    pub fn close(&self) -> Result<(), LogError> {
        // This waits for the holders of `stay_open`, so the list of logs below is final.
        *self.closed.write() = true;
        let logs: Vec<_> = self.logs().into_iter().chain(self.futures()).collect();
        let closed = self.close_logs(&logs);
        if closed.as_ref().is_err_and(LogError::is_no_space) {
            // The directory is online, so only this keeps queued jobs from writing to it.
            for log in &logs {
                log.halt().discard();
            }
        } else {
            closed.clone()?;
        }
        // A queued job may keep the directory for a moment, which must not fail the next start.
        self.lock.lock().take();
        closed
    }

    fn close_logs(&self, logs: &[Arc<Log>]) -> Result<(), LogError> {
        let each = !self.disk.syncs_together(logs.iter().filter(|log| log.is_changed()).count());
        let mut written = false;
        for log in logs {
            written |= log.finish(each)?;
        }
        if written {
            if !each {
                self.disk.sync_volume()?;
            }
            logs.iter().for_each(|log| log.finished());
        }
        // Without any log, the previous marker is still there.
        self.disk.begin()?;
        // Every log is synced by now. The marker comes last, so a crash before it leads to
        // recovery.
        self.disk.journal.remove(&self.disk)?;
        self.checkpoint()?;
        // The marker must not vouch for a checkpoint that was replaced while the node ran.
        self.disk.scrub_root_files()?;
        let epoch = self.broker_epoch.lock().unwrap_or(BrokerEpoch(-1));
        self.disk.update_state(|state| state.clean_epoch = Some(epoch.0))?;
        self.disk.replace(CLEAN_SHUTDOWN, encode_clean_shutdown(epoch).as_bytes())
    }
}

pub(super) fn read_offsets(disk: &Disk, path: &'static str) -> Result<Offsets, LogError> {
    match disk.read_root(path)? {
        Some(bytes) => decode_offsets(&bytes).map_err(|damage| disk.corrupt(path, 0, damage)),
        None => Ok(Offsets::new()),
    }
}

/// The number of a directory that was taken out of use.
pub(super) fn number_of(name: &str) -> Option<u64> {
    let of = name.strip_suffix(DELETED).or_else(|| name.strip_suffix(moves::STRAY))?;
    of.rsplit_once('.')?.1.get(32..)?.parse().ok()
}

/// Whether a directory is named as a log that is kept.
pub fn is_log_name(name: &str) -> bool {
    !name.ends_with(DELETED)
        && name
            .rsplit_once('-')
            .is_some_and(|(topic, partition)| !topic.is_empty() && partition.parse::<u32>().is_ok())
}
