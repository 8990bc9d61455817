//! One segment: a `.log` file with its `.index`, `.timeindex` and `.txnindex`.
//!
//! Owns the in-memory state of the files. Only the log's single writer changes them. Published batches
//! (within `size_bytes`) never change, but a truncation may remove them.
//!
//! Invariant: `state` is never held during file I/O. Async tasks lock it, so a blocked disk would
//! otherwise block the runtime's workers.

mod files;
pub(super) mod header;
pub(super) mod index;
pub(super) mod list;
pub(super) mod lookup;
pub(super) mod positions;
mod reattach;
pub(super) mod response_slice;
pub(super) mod scan;
pub(super) mod txn_index;

use std::{collections::BTreeMap, io, io::IoSlice, sync::Arc};

use ottla_core::{
    base::{LeaderEpoch, Offset, ProducerId},
    protocol::batch::Header,
};
use parking_lot::{Mutex, ReentrantMutex};

pub(crate) use self::files::{Kind, path};
use self::{
    index::{OffsetEntry, SparseIndex, TimeEntry, Unwritten},
    positions::Positions,
    scan::Scan,
    txn_index::TxnIndex,
};
use super::{
    RwLock,
    directory::space::Critical,
    error::{LogError, Operation},
    fs::{
        dir::{File, Open, read_exact_at},
        disk::Disk,
        uncached::Uncached,
    },
    integrity::{
        fault::SegmentDamage,
        fresh::RecentAppends,
        intact::Mark,
        summary::{Digest, batch_hash},
    },
    write::write_buffer::{BufferedFile, WriteBuffer},
};

/// The highest relative offset in an index. Only a batch after a gap of 2^31 offsets exceeds it. That
/// batch has its own segment, whose base offset is still the end of the previous one, because recovery
/// takes a gap between segments for lost data.
pub(super) const RELATIVE_MAX: u32 = i32::MAX.unsigned_abs();

/// A transaction whose data readers must skip, as the transaction index has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedTxn {
    /// Whose it was.
    pub producer_id: ProducerId,
    /// Its first record.
    pub first_offset: Offset,
    /// Its abort marker.
    pub last_offset: Offset,
    /// Up to where everything was decided once it had ended.
    pub last_stable_offset: Offset,
}

/// Sizes after which indexes get entries and count as full.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IndexLimits {
    pub(crate) interval_bytes: u32,
    pub(crate) max_bytes: u32,
}

#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) id: u64,
    pub(crate) log: Arc<str>,
    pub(crate) base: Offset,
    pub(super) state: Mutex<State>,
    /// The newest batches, until they are written to the `.log` file.
    pub(super) buffer: Arc<WriteBuffer>,
    access: RwLock<Access>,
    /// Syncs take turns, because the system reports a write error to only one of several concurrent ones.
    pub(super) syncing: ReentrantMutex<()>,
    /// Held by a reader that may walk the whole file, so that others reuse its result.
    pub(super) walking: Mutex<()>,
}

/// How a segment comes by its files.
#[derive(Debug)]
enum Access {
    ByName,
    /// Its files do not have their names yet.
    Pinned([Arc<dyn File>; 4]),
    /// Its files are gone or belong to a segment that took its place: none may be opened again.
    Retired,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) size_bytes: u32,
    /// The size of its batches below the log start offset, as of the last retention pass.
    pub(super) deleted_bytes: u32,
    /// The end offset of its last batch, if that is known.
    pub(super) end: Option<Offset>,
    /// Whether the log has rolled to a later segment.
    pub(super) is_finished: bool,
    pub(super) positions: Positions,
    pub(super) offsets: SparseIndex<OffsetEntry>,
    pub(super) times: SparseIndex<TimeEntry>,
    since_index_bytes: u32,
    /// The highest timestamp and the last offset of the first batch that has it.
    pub(super) max_timestamp: Option<(i64, Offset)>,
    /// The largest timestamp in the records themselves, once retention has read them.
    confirmed_timestamp_ms: Option<i64>,
    /// When retention first met records without a time, as none has been written since.
    untimed_since_ms: Option<i64>,
    /// When a timestamp in the future was first seen since the last append.
    ahead_since_ms: Option<i64>,
    /// Timestamp of the first batch: `segment.ms` counts from it.
    first_timestamp_ms: Option<i64>,
    pub(super) txns: TxnIndex,
    /// The digest of the batches, if [`Self::has_digest`].
    pub(super) digest: Digest,
    pub(super) lacks_digest: bool,
    /// The digest of the batches before some positions.
    pub(super) marks: BTreeMap<u32, Digest>,
    pub(super) recent: RecentAppends,
    /// Whether a batch may start after the end of the previous one.
    pub(super) has_gaps: bool,
    /// Whether `max_timestamp` comes from a time index that was not compared with the log.
    pub(super) is_max_unconfirmed: bool,
    /// Whether a read has confirmed that the file belongs to this segment.
    pub(super) is_identified: bool,
    /// An index that contradicts the log. Lookups use neither index until both are rebuilt.
    pub(super) bad_index: Option<Kind>,
    pub(super) damage: Option<Arc<SegmentDamage>>,
    /// The parts that stay readable despite `damage`. Each starts and ends with a mark.
    pub(super) intact_parts: Vec<Arc<[Mark]>>,
    /// The size before the truncation that is in progress.
    shrunk_from: Option<u32>,
}

impl State {
    pub(super) const fn has_digest(&self) -> bool {
        !self.lacks_digest && self.shrunk_from.is_none()
    }

    /// See [`Segment::version`].
    pub(super) fn version(&self) -> Option<u32> {
        self.shrunk_from.is_none().then(|| self.positions.truncations())
    }
}

impl Segment {
    pub(crate) fn empty(disk: &Disk, log: &Arc<str>, base: Offset) -> Self {
        Self::with(disk, log, base, State::default())
    }

    fn with(disk: &Disk, log: &Arc<str>, base: Offset, state: State) -> Self {
        Self {
            id: disk.next_id(),
            log: Arc::clone(log),
            base,
            state: Mutex::new(state),
            buffer: WriteBuffer::new(&disk.buffering.budget),
            access: RwLock::new(Access::ByName),
            syncing: ReentrantMutex::new(()),
            walking: Mutex::new(()),
        }
    }

    /// Opens a cleanly closed segment without validating its files.
    ///
    /// `None` if an index cannot be right. The segment must then be scanned.
    pub(crate) fn open(
        disk: &Disk,
        log: &Arc<str>,
        base: Offset,
        lengths: [Option<u64>; 4],
    ) -> Result<Option<Self>, LogError> {
        let [size, index, times, aborted] = lengths.map(Option::unwrap_or_default);
        let segment = Self::empty(disk, log, base);
        let Ok(size_bytes) = u32::try_from(size) else { return Ok(None) };
        let mut state = State { size_bytes, lacks_digest: true, ..State::default() };
        state.is_max_unconfirmed = size > 0;
        if index > 0 {
            let file = segment.file(disk, Kind::Index)?;
            match segment.read_derived(disk, Kind::Index, SparseIndex::load(&*file, index))? {
                Some(Ok(loaded)) => state.offsets = loaded,
                _ => return Ok(None),
            }
        }
        if times > 0 {
            let file = segment.file(disk, Kind::TimeIndex)?;
            match segment.read_derived(disk, Kind::TimeIndex, SparseIndex::load(&*file, times))? {
                Some(Ok(loaded)) => state.times = loaded,
                _ => return Ok(None),
            }
        }
        let misplaced = state.offsets.last().is_some_and(|last| last.position >= size_bytes);
        if misplaced || (size > 0 && state.times.len() == 0) {
            return Ok(None);
        }
        state.max_timestamp =
            state.times.last().map(|last| (last.timestamp_ms, segment.absolute(last.relative)));
        state.txns = TxnIndex::unchecked((aborted / txn_index::ENTRY_BYTES as u64) as u32);
        // A clamped entry has lost its offset, so the batch itself must supply it.
        let is_clamped = state.times.last().is_some_and(|last| last.relative == RELATIVE_MAX);
        state.max_timestamp.take_if(|_| is_clamped);
        *segment.state.lock() = state;
        if is_clamped {
            segment.rescan_tail(disk)?;
        }
        Ok(Some(segment))
    }

    pub(crate) fn path(&self, kind: Kind) -> String {
        path(&self.log, self.base, kind.suffix())
    }

    /// One of its files. The `.log` file includes the write buffer.
    pub(crate) fn file(&self, disk: &Disk, kind: Kind) -> Result<Arc<dyn File>, LogError> {
        self.unbuffered_file(disk, kind).map(|file| self.with_buffer(kind, file))
    }

    fn with_buffer(&self, kind: Kind, file: Arc<dyn File>) -> Arc<dyn File> {
        if kind != Kind::Log {
            return file;
        }
        Arc::new(BufferedFile { file, buffer: Arc::clone(&self.buffer) })
    }

    pub(super) fn unbuffered_file(
        &self,
        disk: &Disk,
        kind: Kind,
    ) -> Result<Arc<dyn File>, LogError> {
        // Held while the file is opened, so that none is opened under a name that was given away.
        let access = self.access.read();
        match &*access {
            Access::ByName => match disk.open_handle((self.id, kind as u8)) {
                Some(file) => Ok(file),
                None => self.open_file(disk, kind),
            },
            Access::Pinned(files) => Ok(Arc::clone(&files[kind as usize])),
            Access::Retired => Err(LogError::Closed(Arc::clone(&self.log))),
        }
    }

    /// Never creates a `.log` file that should have batches. A missing derived file is created, and
    /// rebuilt before it is used.
    fn open_file(&self, disk: &Disk, kind: Kind) -> Result<Arc<dyn File>, LogError> {
        let must_exist = {
            let state = self.state.lock();
            match kind {
                Kind::Log => state.size_bytes > 0 || state.damage.is_some(),
                Kind::Index => state.offsets.written() > 0,
                Kind::TimeIndex => state.times.written() > 0,
                Kind::TxnIndex => state.txns.count > 0,
            }
        };
        let id = (self.id, kind as u8);
        let path = self.path(kind);
        if must_exist {
            match disk.run(Operation::Open, &path, |dir| Ok(dir.open(&path, Open::Existing)))? {
                Ok(file) => return Ok(disk.keep_open(id, file)),
                Err(error) if kind == Kind::Log => {
                    self.check_intact()?;
                    return Err(self.unreadable(disk, error));
                }
                Err(_) => self.reject_derived(kind, self.version()),
            }
        }
        disk.handle(id, || path.clone(), Open::OrCreate)
    }

    /// Opens a file again by its name, for reads that bypass the page cache.
    pub(super) fn open_uncached(
        &self,
        disk: &Disk,
        kind: Kind,
    ) -> Result<io::Result<Arc<dyn File>>, LogError> {
        let path = self.path(kind);
        match &*self.access.read() {
            Access::ByName => disk.run(Operation::Open, &path, |dir| {
                Ok(Uncached::open(dir, &path).map(|file| self.with_buffer(kind, Arc::new(file))))
            }),
            Access::Pinned(files) => Ok(Ok(Arc::clone(&files[kind as usize]))),
            Access::Retired => Err(LogError::Closed(Arc::clone(&self.log))),
        }
    }

    /// Durably replaces derived files, together with their state. The caller holds the writer lock.
    pub(super) fn replace_derived(
        &self,
        disk: &Disk,
        files: &[(Kind, Vec<u8>)],
        update: impl FnOnce(&mut State),
    ) -> Result<(), LogError> {
        // Exclusive, so that no reader caches a handle of a replaced file.
        let access = self.access.write();
        if !matches!(*access, Access::ByName) {
            return Err(LogError::Closed(Arc::clone(&self.log)));
        }
        let _critical = disk.critical()?;
        files.iter().try_for_each(|(kind, content)| disk.replace(&self.path(*kind), content))?;
        disk.forget(self.id);
        let mut state = self.state.lock();
        update(&mut state);
        state.positions.handle_truncation();
        Ok(())
    }

    /// A number that changes with every truncation and rebuild. `None` during a truncation.
    pub(super) fn version(&self) -> Option<u32> {
        self.state.lock().version()
    }

    /// The `.log` file, if it is open. Does not block.
    pub(super) fn open_log(&self, disk: &Disk) -> Option<Arc<dyn File>> {
        // `retire` can be queued for the lock behind a thread that is opening a file.
        let file = match &*self.access.try_read()? {
            Access::ByName => disk.open_handle((self.id, Kind::Log as u8))?,
            Access::Pinned(files) => Arc::clone(&files[Kind::Log as usize]),
            Access::Retired => return None,
        };
        Some(self.with_buffer(Kind::Log, file))
    }

    /// Opens no more files. A reader that has one open can continue.
    pub(crate) fn retire(&self, disk: &Disk) {
        *self.access.write() = Access::Retired;
        disk.forget(self.id);
    }

    /// Uses these files until [`Self::unpin`], whatever their names.
    pub(crate) fn pin(&self, files: [Arc<dyn File>; 4]) {
        *self.access.write() = Access::Pinned(files);
    }

    pub(crate) fn unpin(&self) {
        *self.access.write() = Access::ByName;
    }

    /// Fills `buffer` from the segment's `.log` file. `UnexpectedEof` means that the file is shorter,
    /// usually after a truncation. Any other error marks the segment or its directory as failed.
    pub(crate) fn read_batches(
        &self,
        disk: &Disk,
        file: &dyn File,
        position: u64,
        buffer: &mut [u8],
    ) -> io::Result<()> {
        read_exact_at(file, position, buffer).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => error,
            kind => io::Error::new(kind, self.unreadable(disk, error)),
        })
    }

    pub(super) fn absolute(&self, relative: u32) -> Offset {
        self.base.plus(i64::from(relative))
    }

    pub(super) fn relative(&self, offset: Offset) -> u32 {
        offset.since(self.base).clamp(0, RELATIVE_MAX.into()) as u32
    }

    pub(crate) fn size_bytes(&self) -> u32 {
        self.state.lock().size_bytes
    }

    pub(crate) fn max_timestamp(&self) -> Option<(i64, Offset)> {
        self.state.lock().max_timestamp
    }

    /// The age of the newest record. If none has a timestamp, it counts from the first call since
    /// the last append or restart.
    pub(crate) fn age_ms(&self, now_ms: i64) -> Option<i64> {
        let mut state = self.state.lock();
        let (newest_ms, _) = state.max_timestamp?;
        let newest_ms = newest_ms.max(state.confirmed_timestamp_ms.unwrap_or(newest_ms));
        let since_ms = match newest_ms {
            0.. => newest_ms,
            _ => *state.untimed_since_ms.get_or_insert(now_ms),
        };
        Some(now_ms.saturating_sub(since_ms))
    }

    /// `newest_ms`, unless that was in the future after the last append (KAFKA-20609). The result is
    /// then the time of the first call since that append or a restart.
    pub(crate) fn written_ms(&self, newest_ms: i64, now_ms: i64) -> i64 {
        let mut state = self.state.lock();
        state.ahead_since_ms = state.ahead_since_ms.or((newest_ms > now_ms).then_some(now_ms));
        state.ahead_since_ms.map_or(newest_ms, |since_ms| since_ms.min(newest_ms))
    }

    pub(crate) fn is_age_confirmed(&self) -> bool {
        self.state.lock().confirmed_timestamp_ms.is_some()
    }

    /// Makes [`Self::age_ms`] count from `newest_ms`, if that is later than the headers state.
    pub(crate) fn confirm_age(&self, newest_ms: i64) {
        self.state.lock().confirmed_timestamp_ms = Some(newest_ms);
    }

    pub(crate) fn first_timestamp_ms(&self, disk: &Disk) -> Result<Option<i64>, LogError> {
        let state = self.state.lock();
        if state.first_timestamp_ms.is_some() || state.size_bytes == 0 {
            return Ok(state.first_timestamp_ms);
        }
        drop(state);
        let first = self.scan(disk, 0)?.next().transpose();
        let first = first.map_err(|failed| failed.into_error(disk, &self.path(Kind::Log)))?;
        let timestamp = first.map(|found| found.header.max_timestamp_ms);
        self.state.lock().first_timestamp_ms = timestamp;
        Ok(timestamp)
    }

    /// Whether the indexes lack the capacity for another batch.
    pub(crate) fn indexes_full(&self, limits: IndexLimits) -> bool {
        let state = self.state.lock();
        let max = u64::from(limits.max_bytes);
        state.offsets.len_bytes() + 8 > max || state.times.len_bytes() + 12 > max
    }

    /// Records the time of the append that follows.
    pub(super) fn note_append(&self, now_ms: i64) {
        let state = &mut *self.state.lock();
        state.recent.push(state.size_bytes, now_ms);
    }

    /// Writes batches to the end of the file, whose buffer is empty. [`Self::publish`] makes them
    /// visible.
    pub(crate) fn write(&self, disk: &Disk, parts: &mut [IoSlice<'_>]) -> Result<(), LogError> {
        let position = u64::from(self.size_bytes());
        let file = self.unbuffered_file(disk, Kind::Log)?;
        let written = self.buffer.write_past(&*file, position, parts);
        written.map_err(|error| self.write_failed(disk, Kind::Log, position, error))
    }

    /// Handles a failed write at the end of a file. If it lacked space, its partial data is removed.
    fn write_failed(&self, disk: &Disk, kind: Kind, position: u64, error: io::Error) -> LogError {
        let path = self.path(kind);
        let error = disk.failed(Operation::Write, &path, error);
        let roll_back = || {
            let _critical = Critical::enter();
            let file = self.file(disk, kind)?;
            if disk.run(Operation::Read, &path, |_| file.len_bytes())? > position {
                disk.run(Operation::Truncate, &path, |_| file.set_len(position))?;
                // Otherwise a power cut could leave rejected batches behind later ones.
                self.sync(disk, &[kind])?;
            }
            Ok(())
        };
        if error.is_no_space() { roll_back().err().unwrap_or(error) } else { error }
    }

    /// Makes the batch that was written at the end visible. Returns whether enough index entries
    /// are pending for [`Self::write_indexes`].
    pub(crate) fn publish(&self, header: &Header, limits: IndexLimits) -> bool {
        let mut state = self.state.lock();
        let state = &mut *state;
        let mut write = false;
        if state.size_bytes == 0 {
            state.first_timestamp_ms = Some(header.max_timestamp_ms);
            (state.digest, state.lacks_digest) = (Digest::default(), false);
        }
        (state.untimed_since_ms, state.ahead_since_ms) = (None, None);
        state.digest += batch_hash(state.size_bytes.into(), header);
        state.has_gaps |= header.base_offset != state.end.unwrap_or(self.base);
        state.end = Some(header.next_offset());
        state.is_finished = false;
        state.positions.push(header, state.size_bytes);
        if state.max_timestamp.is_none_or(|(max, _)| header.max_timestamp_ms > max) {
            state.max_timestamp = Some((header.max_timestamp_ms, header.last_offset()));
        }
        if state.since_index_bytes > limits.interval_bytes
            && header.last_offset().since(self.base) <= RELATIVE_MAX.into()
        {
            write |= state.offsets.push(OffsetEntry {
                relative: self.relative(header.last_offset()),
                position: state.size_bytes,
            });
            write |= self.push_time(state);
            state.since_index_bytes = 0;
        }
        state.since_index_bytes =
            state.since_index_bytes.saturating_add(header.size_bytes() as u32);
        state.size_bytes += header.size_bytes() as u32;
        write
    }

    pub(super) fn push_time(&self, state: &mut State) -> bool {
        let Some((timestamp_ms, offset)) = state.max_timestamp else { return false };
        if state.times.last().is_some_and(|last| last.timestamp_ms >= timestamp_ms) {
            return false;
        }
        state.times.push(TimeEntry { timestamp_ms, relative: self.relative(offset) })
    }

    /// Completes the files, because no more batches follow.
    pub(crate) fn finish(&self, disk: &Disk) -> Result<(), LogError> {
        self.write_buffer(disk)?;
        {
            let mut state = self.state.lock();
            self.push_time(&mut state);
            state.is_finished = true;
            state.positions.narrow();
        }
        self.write_indexes(disk)
    }

    /// Writes the pending index entries. Only the log's writer calls it.
    pub(crate) fn write_indexes(&self, disk: &Disk) -> Result<(), LogError> {
        self.write_pending(|kind, entries| {
            let written = entries.write(&*self.file(disk, kind)?);
            written.map_err(|error| self.write_failed(disk, kind, entries.position, error))
        })
    }

    /// Writes the indexes of a segment that is not part of the log yet to the given files.
    pub(crate) fn write_indexes_to(
        &self,
        index: &dyn File,
        times: &dyn File,
        aborted: (&dyn File, &[AbortedTxn]),
    ) -> io::Result<()> {
        let (entries, txns) = (txn_index::encode(aborted.1), TxnIndex::of(aborted.1));
        {
            let mut state = self.state.lock();
            self.push_time(&mut state);
            state.is_finished = true;
            state.txns = txns;
        }
        self.write_pending(|kind, new| new.write(if kind == Kind::Index { index } else { times }))?;
        aborted.0.write_at(0, &mut [IoSlice::new(&entries)])
    }

    /// Readers find the entries in memory until `write` has returned.
    fn write_pending<E>(&self, write: impl Fn(Kind, &Unwritten) -> Result<(), E>) -> Result<(), E> {
        let (offsets, times) = {
            let state = self.state.lock();
            (state.offsets.unwritten(), state.times.unwritten())
        };
        if let Some(offsets) = offsets {
            write(Kind::Index, &offsets)?;
            self.state.lock().offsets.handle_written(&offsets);
        }
        if let Some(times) = times {
            write(Kind::TimeIndex, &times)?;
            self.state.lock().times.handle_written(&times);
        }
        Ok(())
    }

    pub(crate) fn index_bytes(&self) -> u64 {
        let state = self.state.lock();
        state.offsets.len_bytes().max(state.times.len_bytes())
    }

    /// Headers from `position` on, up to what is published.
    pub(crate) fn scan(&self, disk: &Disk, position: u32) -> Result<Scan, LogError> {
        let end = u64::from(self.size_bytes());
        Ok(Scan::new(self.file(disk, Kind::Log)?, u64::from(position), end))
    }

    /// Limits new reads to `position`. [`Self::truncate`] must follow.
    pub(crate) fn shrink(&self, position: u32) {
        let mut state = self.state.lock();
        if position < state.size_bytes {
            state.shrunk_from = state.shrunk_from.or(Some(state.size_bytes));
            (state.size_bytes, state.end) = (position, None);
            state.marks.retain(|at, _| *at <= position);
            state.recent = RecentAppends::default();
        }
        state.positions.handle_truncation();
    }

    /// Removes the batches from `position` on. `offset` is the first removed offset.
    pub(crate) fn truncate(
        &self,
        disk: &Disk,
        position: u32,
        offset: Offset,
    ) -> Result<(), LogError> {
        let failed = |kind: Kind| move |e| disk.failed(Operation::Truncate, &self.path(kind), e);
        let log = self.file(disk, Kind::Log)?;
        let index = self.file(disk, Kind::Index)?;
        let times = self.file(disk, Kind::TimeIndex)?;
        self.shrink(position);
        // Truncating an index does I/O, so it works on copies, outside the lock.
        let (mut offsets, mut time_entries, former_bytes) = {
            let state = self.state.lock();
            (state.offsets.clone(), state.times.clone(), state.shrunk_from.unwrap_or(position))
        };
        // The digest needs the removed headers, so they are read before the file shrinks.
        let removed: Option<Digest> =
            Scan::new(Arc::clone(&log), position.into(), former_bytes.into())
                .map(|found| found.ok().map(|found| batch_hash(found.position, &found.header)))
                .sum();
        let keep = self.relative(offset);
        let offsets_read =
            offsets.truncate(&*index, |e| e.position < position).map_err(failed(Kind::Index))?;
        let times_read = time_entries
            .truncate(&*times, |e| e.relative < keep)
            .map_err(failed(Kind::TimeIndex))?;
        // Extending a file that has lost its end would hide the loss behind zeros.
        let len_bytes = log.len_bytes().map_err(failed(Kind::Log))?;
        log.set_len(len_bytes.min(position.into())).map_err(failed(Kind::Log))?;
        self.truncate_txns(disk, offset)?;
        let newest = time_entries.last();
        let are_times_right = times_read && newest.is_none_or(|it| self.has_time_entry(disk, it));
        let mut state = self.state.lock();
        (state.offsets, state.times) = (offsets, time_entries);
        state.bad_index = (state.bad_index)
            .or((!offsets_read).then_some(Kind::Index))
            .or((!are_times_right).then_some(Kind::TimeIndex));
        state.first_timestamp_ms = state.first_timestamp_ms.filter(|_| position > 0);
        if state.max_timestamp.is_some_and(|(_, at)| at >= offset) {
            let newest = newest.filter(|_| state.bad_index.is_none());
            state.max_timestamp = newest.map(|it| (it.timestamp_ms, self.absolute(it.relative)));
        }
        drop(state);
        let rescanned = self.rescan_tail(disk);
        let mut state = self.state.lock();
        state.digest -= removed.unwrap_or_default();
        state.lacks_digest |= removed.is_none() || rescanned.is_err() || state.damage.is_some();
        // Last, because this makes the digest and the version valid again.
        state.shrunk_from = None;
        rescanned.map(drop)
    }

    /// Reads the headers from the last indexed batch on, and returns their end offset. Updates the
    /// index distance, and the end and the largest timestamp unless a summary has set them.
    pub(crate) fn rescan_tail(&self, disk: &Disk) -> Result<Option<Offset>, LogError> {
        let mut next_offset = None;
        let mut since = 0u32;
        for found in self.seek(disk, |_| true)? {
            let header = found.map_err(|e| e.into_error(disk, &self.path(Kind::Log)))?.header;
            let mut state = self.state.lock();
            let is_newest =
                state.max_timestamp.is_none_or(|(max, _)| header.max_timestamp_ms > max);
            if is_newest && state.end.is_none() {
                state.max_timestamp = Some((header.max_timestamp_ms, header.last_offset()));
            }
            since = since.saturating_add(header.size_bytes() as u32);
            next_offset = Some(header.next_offset());
        }
        let mut state = self.state.lock();
        let end = state.end.or(next_offset);
        state.since_index_bytes = since;
        state.end = end;
        state.txns.end = end.or(Some(self.base));
        Ok(next_offset)
    }

    /// Empties the in-memory view and the index files, to be filled again by a scan.
    pub(crate) fn reset(&self, disk: &Disk) -> Result<(), LogError> {
        *self.state.lock() = State::default();
        for kind in [Kind::Index, Kind::TimeIndex, Kind::TxnIndex] {
            let path = self.path(kind);
            disk.run(Operation::Remove, &path, |dir| dir.remove_file(&path))?;
        }
        disk.forget(self.id);
        Ok(())
    }

    /// Removes the files, but not the producer snapshot. Open files stay readable.
    pub(super) fn remove_files(&self, disk: &Disk) -> Result<(), LogError> {
        self.retire(disk);
        let mut paths = Kind::ALL.into_iter().rev().map(|kind| self.path(kind));
        paths.try_for_each(|path| disk.run(Operation::Remove, &path, |dir| dir.remove_file(&path)))
    }

    /// Removes the files and the producer snapshot.
    pub(crate) fn remove(&self, disk: &Disk) -> Result<(), LogError> {
        self.remove_files(disk)?;
        let snapshot = path(&self.log, self.base, ".snapshot");
        disk.run(Operation::Remove, &snapshot, |dir| dir.remove_file(&snapshot))
    }
}

/// Where a record is, with its batch's leader epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampOffset {
    /// The record's timestamp.
    pub timestamp_ms: i64,
    /// The record's offset.
    pub offset: Offset,
    /// The epoch it was written in.
    pub leader_epoch: LeaderEpoch,
}
