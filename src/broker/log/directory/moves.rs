//! Moving a log to another directory of its node (KIP-113).
//!
//! The log stays in use while its batches are copied unchanged into a *future* log, in a directory
//! named `topic-partition.<id>-future`. The copy follows the log's truncations by leader epoch,
//! like a follower. The log is not compacted meanwhile, so the copy never misses the tombstone of a
//! record that it has. Once the copy is complete, it replaces the log ([`swap`]) and takes over its
//! start offset, leader epochs and producers.
//!
//! Invariants: after any crash, exactly one directory has the current log. It is the old one until
//! the copy has the log's name, and the new one from then on, because the old one has recorded the
//! move before. Records appended after the rename are only in the new one.

use std::{ops::Deref, sync::Arc};

use bytes::Bytes;
use ottla_core::base::{LeaderEpoch, Offset, PartitionIndex};

use super::{
    LogDirectory,
    checkpoint::{MOVED, Offsets, encode_offsets},
    ownership::future_name,
    read_offsets,
};
use crate::{
    cleanup::compact::Turn,
    config::LogConfig,
    error::{AppendError, Damage, LogError, Operation},
    fs::disk::Disk,
    partition::{Append, Log},
    producers::{Origin, undo::Undo},
    recovery::Checkpointed,
    remote::eviction::StoredCopy,
    segment::header,
    write::{append::Appender, journal::ALL_SEGMENTS},
};

pub(crate) const FUTURE: &str = "-future";
pub(crate) const STRAY: &str = "-stray";

/// Why a copy cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// One of the two logs, or its disk, failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The copy rejected the log's batches.
    #[error("cannot append to the future replica during a log directory move")]
    Append(#[from] AppendError),
    /// It would fill the directory.
    #[error("{left_bytes} bytes are left to copy, but {location} has only {room_bytes} available")]
    NoRoom {
        /// What is missing.
        left_bytes: u64,
        /// The directory.
        location: String,
        /// What may be moved there.
        room_bytes: u64,
    },
}

/// Why a copy does not take the log's place.
#[derive(Debug, thiserror::Error)]
pub enum SwapError {
    /// The files of an earlier move are not removed yet.
    #[error("{location} still contains files from an earlier move")]
    Occupied {
        /// The directory.
        location: String,
    },
    /// The log cannot be read to its end.
    #[error("the future replica ends at offset {copied}, but the current log ends at {end}")]
    Incomplete {
        /// Where the copy ends.
        copied: Offset,
        /// Where the log ends.
        end: Offset,
    },
    /// It failed.
    #[error(transparent)]
    Copy(#[from] CopyError),
}

impl From<LogError> for SwapError {
    fn from(error: LogError) -> Self {
        Self::Copy(error.into())
    }
}

/// What one step of a copy did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Copied {
    /// Bytes that were copied.
    pub bytes: u64,
    /// About how many are left. 0 if the copy is complete.
    pub left_bytes: u64,
}

/// The right to copy a log, which is not compacted as long as this lives.
#[derive(Debug)]
pub struct CopyTurn(#[expect(dead_code, reason = "held for its drop")] Turn);

impl CopyTurn {
    /// Keeps the log from being compacted while it is copied. `None` while a compaction runs.
    #[must_use]
    pub fn begin(log: &Arc<Log>) -> Option<Self> {
        Turn::take(log).map(Self)
    }
}

/// The name of the log that a directory holds the future of.
pub(crate) fn key_of(name: &str) -> Option<&str> {
    Some(name.strip_suffix(FUTURE)?.rsplit_once('.')?.0)
}

/// The logs that have moved to another directory. What is left of them here is not used.
#[derive(Debug)]
pub struct MovedLogs {
    disk: Arc<Disk>,
    /// Async tasks read it, so it is never write-locked during I/O.
    ends: parking_lot::RwLock<Offsets>,
}

impl MovedLogs {
    pub(super) fn new(disk: &Arc<Disk>, ends: Offsets) -> Self {
        Self { disk: Arc::clone(disk), ends: ends.into() }
    }

    /// The end offset that each log had when it moved.
    pub(super) fn read(&self) -> impl Deref<Target = Offsets> {
        self.ends.read()
    }

    /// The logs that have moved away, and are still there.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.ends.read().keys().cloned().collect()
    }

    /// Whether this log has moved away, and is still there.
    #[must_use]
    pub fn has(&self, topic: &str, partition: PartitionIndex) -> bool {
        self.ends.read().contains_key(&format!("{topic}-{partition}"))
    }

    /// Notes that a log is used here after all, as its copy never took its place. Before the logs
    /// are loaded.
    ///
    /// # Errors
    /// If the disk fails.
    pub(crate) fn remove(&self, name: &str) -> Result<(), LogError> {
        self.change(|moved| moved.remove(name).is_some())
    }

    pub fn insert(&self, name: &str, end: Offset) -> Result<(), LogError> {
        self.change(|moved| {
            moved.insert(name.to_owned(), end);
            true
        })
    }

    /// Applies `change`, which returns whether to write the result. Readers see the old entries
    /// during the write, and the new ones afterwards even if it failed.
    fn change(&self, change: impl FnOnce(&mut Offsets) -> bool) -> Result<(), LogError> {
        let current = self.ends.upgradable_read();
        let mut moved = current.clone();
        if !change(&mut moved) {
            return Ok(());
        }
        let _critical = self.disk.critical()?;
        let written = write_moved(&self.disk, &moved);
        *parking_lot::RwLockUpgradableReadGuard::upgrade(current) = moved;
        written
    }
}

/// The logs that have moved away, as far as anything is left of them.
pub(crate) fn read_moved(disk: &Disk, names: &[String]) -> Result<Offsets, LogError> {
    let mut moved = read_offsets(disk, MOVED)?;
    let noted = moved.len();
    moved.retain(|name, _| names.contains(name));
    if moved.len() != noted {
        // A later log of that name must not be taken for what has moved.
        write_moved(disk, &moved)?;
    }
    Ok(moved)
}

fn write_moved(disk: &Disk, moved: &Offsets) -> Result<(), LogError> {
    let moved = moved.iter().map(|(name, offset)| (name.as_str(), *offset));
    disk.write_root(MOVED, encode_offsets(moved).into_bytes())
}

impl Appender<'_> {
    /// Takes over the state that copying the records does not transfer.
    fn adopt(&self, from: &Log) {
        let mut state = self.state.write();
        let source = from.state.read();
        state.adopt_log_start(source.log_start_offset);
        state.producers = source.producers.clone();
        state.undo = Undo::new(source.log_end_offset);
        state.epochs = source.epochs.clone();
        state.arrivals = source.arrivals.for_copy(source.log_end_offset);
        state.lost_tail = source.lost_tail;
        self.epoch_checkpoint.mark_dirty();
    }
}

impl LogDirectory {
    /// Futures that are open.
    #[must_use]
    pub fn futures(&self) -> Vec<Arc<Log>> {
        self.futures.read().values().cloned().collect()
    }

    /// The logs whose futures were here when the directory was opened.
    pub fn found_futures(&self) -> impl Iterator<Item = &str> {
        self.found.futures.keys().map(String::as_str)
    }

    /// Opens a future that was found, and truncates it to the log, which may have lost a copied
    /// tail in a crash. This must precede any append to the log, because other records could then
    /// have the same offsets and epoch.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn load_future(
        &self,
        of: &str,
        source: &Log,
        config: Arc<LogConfig>,
        now_ms: i64,
    ) -> Result<Option<Arc<Log>>, LogError> {
        let Some(name) = self.found.futures.get(of) else { return Ok(None) };
        let _critical = self.disk.critical()?;
        if !self.ownership.claim_future(name, of, source.topic_id())? {
            return Ok(None);
        }
        // The clean shutdown marker does not cover it, because it may not have been open then.
        let checkpointed = Checkpointed { clean: false, ..self.checkpointed(of) };
        let (future, _) = Log::open(&self.disk, name, config, checkpointed, now_ms)
            .map_err(|error| self.disk.fail(error))?;
        future.clear_lost_tail()?;
        agree(source, &future)?;
        let future = Arc::new(future);
        self.futures.write().insert(Arc::clone(&future.key), Arc::clone(&future));
        Ok(Some(future))
    }

    /// Deletes a future that was found, without opening it. A log that was created here meanwhile
    /// has taken over the checkpoints under its name.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn delete_found_future(&self, of: &str) -> Result<(), LogError> {
        let Some(name) = self.found.futures.get(of) else { return Ok(()) };
        self.ownership.delete_unopened(name, of)
    }

    /// Starts the copy of a log of another directory, or returns the existing one.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn begin_future(
        &self,
        of: &Log,
        config: Arc<LogConfig>,
        now_ms: i64,
    ) -> Result<Arc<Log>, LogError> {
        if let Some(future) = self.futures.read().get(&of.key) {
            return Ok(Arc::clone(future));
        }
        let key = &of.key;
        let _open = self.stay_open(key)?;
        let _critical = self.disk.critical()?;
        self.ownership.finish_deletions()?;
        self.ownership.check_name(key)?;
        self.forget(key)?;
        let name = future_name(key, of.topic_id());
        self.ownership.create_log_directory(&name, key, of.topic_id())?;
        self.ownership.write_metadata(&name, of.topic_id())?;
        let (future, _) = Log::open(&self.disk, &name, config, Checkpointed::NEW, now_ms)?;
        let future = Arc::new(future);
        self.futures.write().insert(Arc::clone(&future.key), Arc::clone(&future));
        Ok(future)
    }

    /// Gives up a copy; [`super::Ownership::sweep`] removes its files.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn drop_future(&self, future: &Log) -> Result<(), LogError> {
        let _open = self.stay_open(&future.key)?;
        if self.futures.write().remove(&future.key).is_none() {
            return Ok(());
        }
        self.ownership.delete_log(future)?;
        self.disk.sync_names()
    }

    /// Deletes what is left of a log that has moved away. [`super::Ownership::sweep`] removes its files.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn delete_moved(&self, name: &str) -> Result<(), LogError> {
        if !self.moved.read().contains_key(name) {
            return Ok(());
        }
        let _critical = self.disk.critical()?;
        drop(self.inventory.release(vec![name.to_owned()])?);
        // The record of the move is removed last. Without it, the old files would pass for the log.
        self.ownership.delete_unopened(name, name)?;
        self.moved.remove(name)
    }

    /// Sets a log aside that belongs to another directory by now. Only an operator removes it.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn set_aside(&self, log: &Log) -> Result<(), LogError> {
        let _critical = self.disk.critical()?;
        self.disk.discard_journaled(&log.name, ALL_SEGMENTS, || log.flush().map(drop))?;
        log.segments().write_buffer()?;
        let _released = self.inventory.release(vec![log.name().to_owned()])?;
        self.logs.write().remove(&log.name);
        self.ownership.put_away(log, STRAY)?;
        self.disk.sync_names()
    }
}

/// Decides, before any log is loaded, which moves had finished when the node stopped. A move is
/// unfinished if its copy still has a future's name.
///
/// # Errors
/// Where a disk fails.
pub fn settle(directories: &[Arc<LogDirectory>]) -> Result<(), LogError> {
    let working = || directories.iter().filter(|one| one.failure().is_none());
    for directory in working() {
        for name in directory.moved.names() {
            let others = || working().filter(|other| !Arc::ptr_eq(other, directory));
            let arrived = others().any(|other| other.found().contains(&name));
            let copied = others().any(|other| other.found.futures.contains_key(&name));
            if copied && !arrived {
                directory.moved.remove(&name)?;
            }
        }
    }
    Ok(())
}

/// Copies the next batches of a log, of about `max_bytes`. Blocks.
///
/// # Errors
/// See [`CopyError`].
pub fn copy(source: &Log, future: &Log, max_bytes: u32, now_ms: i64) -> Result<Copied, CopyError> {
    source.segments().check_undamaged()?;
    if future.segments().is_damaged() {
        future.truncate_fully_and_start_at(source.log_start_offset())?;
    }
    let generation = source.state.read().generation;
    agree(source, future)?;
    let (start, is_evicted) = match source.evicted().offsets() {
        Some(evicted) => (evicted.end, true),
        None => (source.log_start_offset(), false),
    };
    if is_evicted {
        copy_history(source, future)?;
    } else if future.segments().first_base() > start {
        // A crash has brought back what had been deleted.
        future.truncate_fully_and_start_at(start)?;
    }
    let from = future.log_end_offset().max(start);
    let slice = match source.read(from, source.log_end_offset(), max_bytes, true) {
        Ok(Some(slice)) => slice,
        Ok(None) => return Ok(Copied { bytes: 0, left_bytes: 0 }),
        // Records were deleted or truncated meanwhile.
        Err(LogError::OffsetOutOfRange { .. }) => return again(source, from),
        Err(error) if error.evicted().is_some() => return again(source, from),
        Err(error) => return Err(error.into()),
    };
    let mut bytes = vec![0; slice.len_bytes as usize];
    let read = slice.read_at(0, &mut bytes);
    // Checked after the read and before its error: a truncation may have shortened the file, or put
    // other records at these positions.
    if source.state.read().generation != generation {
        return again(source, from);
    }
    // The read's own error does not show the cause, but the log's state does.
    let cause = || source.disk.check().and_then(|()| source.segments().check_undamaged()).err();
    read.map_err(|_| cause().unwrap_or_else(|| closed(source)))?;
    let left_bytes = source.segments().bytes_behind(&slice);
    let batches = split(bytes.into())?;
    let first = batches.first().map_or(from, |(base, _)| *base);
    if is_evicted && future.log_end_offset() != from {
        return again(source, from);
    }
    if !is_evicted && (future.log_end_offset() < from || future.log_end_offset() == start) {
        future.truncate_fully_and_start_at(first.min(start))?;
    }
    // After the read, so that it covers the leader epochs of these batches.
    future.set_mirror_epochs(source.mirror_epochs())?;
    let bytes = batches.iter().map(|(_, batch)| batch.len() as u64).sum();
    let origin = Origin::Replication;
    let leader_epoch = LeaderEpoch::NONE;
    let how = Append { origin, leader_epoch, log_append_time_ms: None, now_ms };
    for (_, batch) in batches {
        future.append_stamped(&[batch], how)?;
    }
    // The copy has no high watermark of its own, and takes over the source's producers in the end.
    future.state.write().producers.high_watermark_moved(Offset(i64::MAX));
    follow_start(source, future, now_ms)?;
    Ok(Copied { bytes, left_bytes })
}

/// Starts the copy at the log's local start offset, unless it already continues from there.
fn copy_history(source: &Log, future: &Log) -> Result<(), LogError> {
    let local_start = source.local_start_offset();
    let fits = future.segments().first_base() <= local_start
        && future.log_start_offset() <= source.log_start_offset();
    if fits && future.log_end_offset() > local_start {
        return Ok(());
    }
    match source.history()? {
        Some(history) if future.history()?.as_ref() != Some(&history) => {
            future.install_history(&history)
        }
        _ => Ok(()),
    }
}

fn again(source: &Log, from: Offset) -> Result<Copied, CopyError> {
    source.check_open()?;
    Ok(Copied { bytes: 0, left_bytes: source.segments().bytes_from(from).max(1) })
}

fn closed(log: &Log) -> LogError {
    LogError::Closed(Arc::clone(&log.name))
}

fn split(mut bytes: Bytes) -> Result<Vec<(Offset, Bytes)>, AppendError> {
    let mut batches = Vec::new();
    while !bytes.is_empty() {
        let header = header::parse(&bytes).map_err(AppendError::Damaged)?;
        if header.size_bytes() > bytes.len() {
            return Err(AppendError::Damaged(Damage::Torn));
        }
        batches.push((header.base_offset, bytes.split_to(header.size_bytes())));
    }
    Ok(batches)
}

/// Truncates the copy to the records that the log still has (KIP-101).
fn agree(source: &Log, future: &Log) -> Result<(), LogError> {
    loop {
        let (latest, held) = {
            let state = future.state.read();
            (state.epochs.latest(), state.log_end_offset)
        };
        let Some(latest) = latest else {
            let end = source.log_end_offset();
            return if held > end { future.truncate_to(end) } else { Ok(()) };
        };
        let to = match source.epochs().end_offset(latest.epoch) {
            Some((epoch, end)) if epoch == latest.epoch && end >= held => return Ok(()),
            Some((epoch, end)) if epoch == latest.epoch => end,
            Some((_, end)) => end.min(latest.start_offset),
            None => latest.start_offset,
        };
        // The epoch that this uncovers may have diverged too, hence the loop.
        future.truncate_to(future.evicted().truncation_point(to))?;
    }
}

/// Deletes and evicts from the copy what the log has deleted and evicted.
fn follow_start(source: &Log, future: &Log, now_ms: i64) -> Result<(), LogError> {
    let start = source.log_start_offset().min(future.log_end_offset());
    if start > future.log_start_offset() {
        future.delete_records(start, start)?;
    }
    if let Some(evicted) = source.evicted().offsets()
        && let Some(last_epoch) = source.epochs().at(evicted.end.plus(-1))
        && let Some(incarnation) = source.evicted().incarnation()
    {
        future.evict(
            StoredCopy { end: evicted.end, last_epoch, incarnation },
            // Read after the offsets, so that it covers them.
            source.evicted().newest_ms(),
            evicted.end,
            now_ms,
        )?;
    }
    Ok(())
}

/// Replaces the log with its copy. The caller must not append to the log or truncate it meanwhile,
/// but reads continue. `publish` receives the new log while the old one is still halted. Blocks.
///
/// # Errors
/// See [`SwapError`]. The log is still the one to be used then, unless its own directory failed.
pub fn swap(
    (source, from): (&Log, &LogDirectory),
    (future, to): (&Log, &LogDirectory),
    now_ms: i64,
    publish: impl FnOnce(&Arc<Log>),
) -> Result<Arc<Log>, SwapError> {
    let halted = source.halt();
    source.check_open()?;
    if to.moved.read().contains_key(&*source.key) {
        return Err(SwapError::Occupied { location: to.location() });
    }
    while copy(source, future, 1 << 20, now_ms)?.left_bytes > 0 {}
    to.disk.check_space()?;
    let _critical = from.disk.critical()?;
    let (end, copied) = (source.log_end_offset(), future.log_end_offset());
    if source.log_start_offset() == end && copied != end {
        future.truncate_fully_and_start_at(end)?;
    } else if copied != end {
        return Err(SwapError::Incomplete { copied, end });
    }
    future.set_mirror_epochs(source.mirror_epochs())?;
    source.lost_tail().map_or(Ok(()), |lost| future.mark_lost_tail(lost))?;
    future.appender().adopt(source);
    future.dir_changes.add();
    future.flush()?;
    // With the start and the recovery point of the copy, under the name that it is about to get.
    to.checkpoint()?;
    future.finish(true)?;
    if let Some(clean_to) = from.cleaner_point(&source.key) {
        to.disk.raise_cleaner_point(&source.key, clean_to)?;
    }
    // The move is recorded before the rename, so that a crash never leaves two current logs. If the
    // rename has not happened by then, `settle` withdraws the record.
    from.moved.insert(&source.key, end)?;
    let log = match take_name(source, future, to, now_ms) {
        Ok(log) => log,
        Err(error) => {
            // The source is still complete even if the rename succeeded, because nothing was
            // appended.
            from.moved.remove(&source.key)?;
            return Err(error.into());
        }
    };
    to.futures.write().remove(&source.key);
    to.insert_log(&log);
    from.logs.write().remove(&source.name);
    publish(&log);
    halted.discard();
    Ok(log)
}

/// The copy under the log's name. It was finished; its last files may not be synced.
fn take_name(
    source: &Log,
    future: &Log,
    to: &LogDirectory,
    now_ms: i64,
) -> Result<Arc<Log>, LogError> {
    // Entries of an earlier log with this name would be replayed over the copy.
    to.disk.discard_journaled(&source.key, ALL_SEGMENTS, || Ok(()))?;
    to.disk.run(Operation::Rename, &future.name, |dir| {
        dir.rename(&future.name, &source.key)?;
        dir.sync_dir("")
    })?;
    let log = Log::open_copy(&to.disk, source, future.config(), now_ms)?;
    {
        let mut state = log.state.write();
        state.adopt_log_start(source.log_start_offset());
        let of = source.state.read();
        state.producers = of.producers.clone();
        // They include an epoch without records, which the copy's files do not store.
        state.epochs = of.epochs.clone();
        // Makes the next clean shutdown write and sync the log's files.
        state.opened_clean_at = None;
        let end = state.log_end_offset;
        state.durable.truncate(end);
    }
    log.epoch_checkpoint.mark_dirty();
    log.producer_charges.inherit_owners(&source.producer_charges, &log.state);
    log.dir_changes.add();
    log.snapshots.sync(source.log_end_offset())?;
    Ok(Arc::new(log))
}
