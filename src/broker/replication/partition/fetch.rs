//! Serves consumers: the offsets that they may see, their reads, and the fetches that wait.

use std::{io, os::fd::BorrowedFd, sync::Arc};

use ottla_core::{
    base::{LeaderEpoch, NodeId, Offset},
    protocol::fetch_response,
};
use ottla_limits::stall::RecordReader;
use ottla_log::{
    AbortedTxn, CachedRead, CachedSlice, FileSlice, LogError, ReadLimits, ResponseSlice,
};
use ottla_tiering::tier_reader::{ReadError, RemoteBatches, RemoteRead};

use super::{Inner, Partition, ReplicaStorage, role::Role};
use crate::{
    io::DirectoryIo,
    leader::FollowerStatus,
    tail_cache::CachedBatches,
    waiting::{FetchState, FetchWait, Watch},
};

/// Which records a consumer may see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// All that are committed.
    ReadUncommitted,
    /// Those before the first open transaction.
    ReadCommitted,
}

/// Why a fetch has no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum FetchError {
    /// Another node leads, or none.
    #[error("this node is not the partition's leader")]
    NotLeader,
    /// The client knows a newer leader epoch than this node.
    #[error("the client's leader epoch is newer than this node's")]
    UnknownLeaderEpoch,
    /// The client's leader epoch has passed.
    #[error("the client's leader epoch is stale")]
    FencedLeaderEpoch,
    /// A new leader does not know yet how much of what earlier ones have shown is committed (KIP-207).
    #[error("the new leader's high watermark has not caught up yet")]
    OffsetNotAvailable,
    /// DeleteRecords only: a mirror's log start offset follows its source's.
    #[error("the topic is a read-only mirror; delete records from its source, or promote it first")]
    ReadOnlyMirror,
    /// The log refused or failed.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Who may serve a fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The leader.
    Leader,
    /// The leader, or a follower that hears it (KIP-392).
    AnyReplica,
}

/// What a fetch found.
#[derive(Debug, Clone)]
pub struct Fetched {
    /// Whole batches, in order.
    pub records: Option<FileSlice>,
    /// The end of what is committed.
    pub high_watermark: Offset,
    /// The end of what is decided of transactions.
    pub last_stable_offset: Offset,
    /// The first offset.
    pub log_start_offset: Offset,
    /// Transactions to leave out; only for [`Isolation::ReadCommitted`].
    pub aborted: Vec<AbortedTxn>,
    /// Whether there are more that did not fit, or are of another segment.
    pub is_cut: bool,
}

/// A consumer's read of one partition.
#[derive(Debug, Clone, Copy)]
pub struct ReadRequest {
    pub from: Offset,
    pub max_bytes: u32,
    /// Whether the first batch is read even if it exceeds `max_bytes`.
    pub at_least_one: bool,
    pub isolation: Isolation,
    pub source: Source,
}

/// The offsets that a Fetch response reports for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offsets {
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub log_start_offset: Offset,
}

impl Offsets {
    const fn visible_end(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::ReadUncommitted => self.high_watermark,
            Isolation::ReadCommitted => self.last_stable_offset,
        }
    }
}

/// Like [`Fetched`], for a response: its records keep a file open only within a budget.
#[derive(Debug)]
pub struct PartitionRead {
    pub offsets: Offsets,
    pub records: Option<Records>,
    pub aborted: Vec<AbortedTxn>,
    /// See [`Fetched::is_cut`].
    pub is_cut: bool,
    /// Whether the consumer had already read everything that it may see.
    pub is_at_end: bool,
    /// Whether records may exist that only [`Partition::fetch_blocking`] can locate or verify.
    pub needs_disk: bool,
    /// Whether the offset is evicted, so that only [`Partition::fetch_remote`] can read it.
    pub is_remote: bool,
}

impl PartitionRead {
    fn without_records(offsets: Offsets, request: ReadRequest) -> Self {
        let is_at_end = request.from >= offsets.visible_end(request.isolation);
        // Without `at_least_one`, a batch may have been too large.
        let is_cut = !is_at_end && !request.at_least_one;
        Self {
            offsets,
            records: None,
            aborted: Vec::new(),
            is_cut,
            is_at_end,
            needs_disk: false,
            is_remote: false,
        }
    }

    pub fn len_bytes(&self) -> usize {
        self.records.as_ref().map_or(0, |records| records.len_bytes() as usize)
    }

    /// Leaves the records for the next fetch.
    pub fn discard_records(&mut self) {
        self.is_cut |= self.records.take().is_some();
        self.aborted.clear();
    }
}

/// The record batches of one partition in a response.
#[derive(Debug)]
pub struct Records {
    batches: Batches,
    io: Arc<DirectoryIo>,
}

impl fetch_response::RecordSource for Records {
    fn size_bytes(&self) -> usize {
        self.len_bytes() as usize
    }
}

#[derive(Debug)]
enum Batches {
    Local {
        slice: ResponseSlice,
        /// The same bytes in memory, until they are evicted.
        copy: Option<CachedBatches>,
        /// Whether the batches in the file are verified or fresh.
        trusts_page_cache: bool,
    },
    Remote(RemoteBatches),
}

impl Records {
    fn local(
        storage: &ReplicaStorage,
        slice: ResponseSlice,
        copy: Option<CachedBatches>,
        trusts_page_cache: bool,
    ) -> Self {
        let batches = Batches::Local { slice, copy, trusts_page_cache };
        Self { batches, io: Arc::clone(storage.io()) }
    }

    const fn remote(batches: RemoteBatches, io: Arc<DirectoryIo>) -> Self {
        Self { batches: Batches::Remote(batches), io }
    }

    pub const fn len_bytes(&self) -> u32 {
        match &self.batches {
            Batches::Local { slice, .. } => slice.len_bytes(),
            Batches::Remote(batches) => batches.len_bytes(),
        }
    }

    /// Fills `buffer` from `position` on. Blocks, so it belongs on [`Self::reader`].
    pub fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()> {
        match &self.batches {
            Batches::Local { slice, .. } => slice.read_at(position, buffer),
            Batches::Remote(batches) if batches.read_at(position, buffer) => Ok(()),
            Batches::Remote(_) => Err(io::Error::other("the remote records have left the cache")),
        }
    }

    /// Fills `buffer` from a cache. Returns `false` if it is in none.
    pub fn read_cached_at(&self, position: u64, buffer: &mut [u8]) -> bool {
        match &self.batches {
            Batches::Local { slice, copy, trusts_page_cache } => {
                copy.as_ref().is_some_and(|copy| copy.read_at(position, buffer))
                    || *trusts_page_cache && slice.read_cached_at(position, buffer)
            }
            Batches::Remote(batches) => batches.read_at(position, buffer),
        }
    }

    /// Whether these bytes are probably in memory.
    pub fn is_cached(&self, position: u64, length: usize) -> bool {
        match &self.batches {
            Batches::Local { slice, .. } => slice.is_cached(position, length),
            Batches::Remote(_) => true,
        }
    }

    /// The file and the position in it, for `sendfile`. `None` for records that are only in memory.
    pub fn descriptor(&self) -> Option<(BorrowedFd<'_>, u64)> {
        match &self.batches {
            Batches::Local { slice, .. } => slice.descriptor(),
            Batches::Remote(_) => None,
        }
    }

    pub fn reader(&self) -> &Arc<RecordReader> {
        &self.io.reader
    }
}

impl Partition {
    /// The end of what this replica knows to be committed and decided, whether it leads or not.
    #[must_use]
    pub fn stable_end(&self) -> Offset {
        let inner = self.state.lock();
        inner.last_stable_offset(&self.storage, inner.high_watermark)
    }

    /// Waits until the role from the latest metadata has started. An append or a truncation may
    /// have to finish first.
    pub async fn role_taken_up(self: &Arc<Self>) {
        // No commit reaches that many bytes, so only a change of state wakes it. It is registered
        // before the check, so no change is missed.
        let wait = FetchWait::missing(i64::MAX);
        let _guard = self.wait(Arc::clone(&wait));
        while self.state.lock().next_role.is_some() {
            wait.ready().await;
        }
    }

    /// The end of what a consumer may see.
    ///
    /// # Errors
    /// Where this node does not lead, or not for long enough to know.
    pub fn visible_end(&self, isolation: Isolation) -> Result<Offset, FetchError> {
        let inner = self.state.lock();
        let leader = inner.role.leader().ok_or(FetchError::NotLeader)?;
        let high_watermark =
            leader.settled_high_watermark().ok_or(FetchError::OffsetNotAvailable)?;
        Ok(match isolation {
            Isolation::ReadUncommitted => high_watermark,
            Isolation::ReadCommitted => inner.last_stable_offset(&self.storage, high_watermark),
        })
    }

    /// The end of what a consumer may see, unless this node does not lead in `epoch`.
    pub fn end_in_epoch(&self, epoch: LeaderEpoch, isolation: Isolation) -> Option<Offset> {
        let inner = self.state.lock();
        let leader = inner.role.leader().filter(|leader| leader.leader_epoch() == epoch)?;
        Some(match isolation {
            Isolation::ReadUncommitted => leader.high_watermark(),
            Isolation::ReadCommitted => {
                inner.last_stable_offset(&self.storage, leader.high_watermark())
            }
        })
    }

    /// The follower in `rack` that a consumer there had better fetch from (KIP-392): one in sync that
    /// holds everything before `from`.
    #[must_use]
    pub fn nearest(&self, is_near: impl Fn(NodeId) -> bool, from: Offset) -> Option<NodeId> {
        if is_near(self.shared.node) {
            return None;
        }
        let inner = self.state.lock();
        let leader = inner.role.leader()?;
        let isr = &leader.registration().isr;
        let serves = |follower: &FollowerStatus| {
            isr.contains(&follower.node) && follower.acknowledged.is_some_and(|end| end >= from)
        };
        let mut near = leader.followers().filter(|follower| is_near(follower.node));
        near.find(serves).map(|follower| follower.node)
    }

    /// Finds committed records from `from` on: at most `max_bytes` of them, or with `at_least_one`
    /// a larger first batch. Blocks to locate and verify them.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub fn fetch(
        &self,
        from: Offset,
        max_bytes: u32,
        at_least_one: bool,
        isolation: Isolation,
        source: Source,
    ) -> Result<Fetched, FetchError> {
        // The lock covers only the offsets, because the read below may wait for the disk.
        let (high_watermark, last_stable_offset) = {
            let inner = self.state.lock();
            let (_, high_watermark) = inner.readable(source)?;
            (high_watermark, inner.last_stable_offset(&self.storage, high_watermark))
        };
        let upper = match isolation {
            Isolation::ReadUncommitted => high_watermark,
            Isolation::ReadCommitted => last_stable_offset,
        };
        let log_start_offset = self.log().log_start_offset();
        let (records, aborted) = self.storage.with_log(|log| match isolation {
            Isolation::ReadUncommitted => {
                Ok((log.read_records(from, upper, max_bytes, at_least_one)?, Vec::new()))
            }
            Isolation::ReadCommitted => log.read_committed(from, upper, max_bytes, at_least_one),
        })?;
        // Without `at_least_one`, an empty result may mean that the first batch was too large.
        let left_out = from < upper && !at_least_one;
        let is_cut = records.as_ref().map_or(left_out, |records| records.is_cut);
        Ok(Fetched {
            records,
            high_watermark,
            last_stable_offset,
            log_start_offset,
            aborted,
            is_cut,
        })
    }

    /// [`Self::fetch`] for a response. Blocks. Like that, it fails for an evicted offset.
    pub fn fetch_blocking(&self, request: ReadRequest) -> Result<PartitionRead, FetchError> {
        let ReadRequest { from, max_bytes, at_least_one, isolation, source } = request;
        let Fetched {
            records,
            high_watermark,
            last_stable_offset,
            log_start_offset,
            aborted,
            is_cut,
        } = self.fetch(from, max_bytes, at_least_one, isolation, source)?;
        let offsets = Offsets { high_watermark, last_stable_offset, log_start_offset };
        let records = records.map(|slice| Records::local(&self.storage, slice.into(), None, true));
        let read = PartitionRead::without_records(offsets, request);
        Ok(PartitionRead { records, aborted, is_cut, ..read })
    }

    /// Like [`Self::fetch_blocking`], but sets `needs_disk` instead of using a file. Registers
    /// `watch` atomically with the read, also if that fails, so no later change is missed.
    pub fn fetch_cached(
        &self,
        request: ReadRequest,
        watch: Option<Watch<'_>>,
    ) -> Result<PartitionRead, FetchError> {
        let ReadRequest { from, max_bytes, at_least_one, isolation, source } = request;
        let mut inner = self.state.lock();
        let state = inner.fetch_state(&self.storage);
        // The recorded state is not updated while no fetch waits. It is refreshed before the watch
        // is added, so that an old change does not end the new watch.
        inner.fetches.handle_state(state);
        if let Some(Watch { wait, slot }) = watch {
            inner.fetches.add(Arc::clone(wait), Some(slot));
        }
        let (_, high_watermark) = inner.readable(source)?;
        // Another leader may have more records, so neither waiting nor OFFSET_OUT_OF_RANGE is right.
        if inner.is_cut_off(&self.shared) && from >= high_watermark {
            return Err(FetchError::NotLeader);
        }
        let offsets = Offsets {
            high_watermark,
            last_stable_offset: inner.last_stable_offset(&self.storage, high_watermark),
            log_start_offset: state.log_start_offset,
        };
        // If damage holds the LSO back, an empty response would pass for the end of the partition.
        if (offsets.visible_end(isolation)..high_watermark).contains(&from) {
            self.storage.borrow_log().producers().check_known()?;
        }
        let mut read = PartitionRead::without_records(offsets, request);
        let limits =
            ReadLimits { upper_bound: offsets.visible_end(isolation), max_bytes, at_least_one };
        let needs_aborted = isolation == Isolation::ReadCommitted;
        let found = match self.storage.with_log(|log| log.read_cached(from, limits, needs_aborted))
        {
            Err(error) if error.evicted().is_some() => {
                return Ok(PartitionRead { is_remote: !read.is_at_end, ..read });
            }
            found => found?,
        };
        let cache = match &mut inner.role {
            Role::Leading(leading) => Some(&mut leading.tail.cache),
            Role::Idle | Role::Following(_) => None,
        };
        match found {
            CachedRead::Miss => read.needs_disk = true,
            CachedRead::Nothing => {
                if let Some(cache) = cache.filter(|_| read.is_at_end) {
                    cache.handle_caught_up();
                }
            }
            CachedRead::Batches(CachedSlice { slice, base_offset, is_cut, is_active, age }) => {
                let cache = cache.filter(|_| is_active);
                let copy = cache.and_then(|cache| cache.read(base_offset, slice.len_bytes()));
                drop(inner);
                let is_fresh = age.is_fresh(self.shared.clock.wall_ms());
                let copy = copy.filter(|copy| is_fresh || copy.is_present());
                // Without a copy in memory, only fresh batches in an open file are served here.
                // Others need the blocking path, which verifies them.
                let slice = match copy {
                    Some(_) => Some(slice),
                    None if is_fresh => slice.pin_if_open(),
                    None => None,
                };
                read.records =
                    slice.map(|slice| Records::local(&self.storage, slice, copy, is_fresh));
                read.is_cut = is_cut;
                read.needs_disk = read.records.is_none();
            }
        }
        Ok(read)
    }

    /// Notifies `wait` of every commit and change until the guard is dropped.
    pub fn wait(self: &Arc<Self>, wait: Arc<FetchWait>) -> WaitGuard {
        let mut inner = self.state.lock();
        let state = inner.fetch_state(&self.storage);
        inner.fetches.handle_state(state);
        inner.fetches.add(Arc::clone(&wait), None);
        WaitGuard { partition: Arc::clone(self), wait }
    }

    /// [`Self::fetch_blocking`] for an evicted offset. It does not wait if the records are cached.
    /// Without `may_download`, it returns none unless they are.
    pub async fn fetch_remote(
        self: Arc<Self>,
        request: ReadRequest,
        may_download: bool,
    ) -> Result<PartitionRead, FetchError> {
        let ReadRequest { from, max_bytes, at_least_one, isolation, source } = request;
        let (epoch, offsets) = self.state.lock().readable_offsets(&self.storage, source)?;
        let Some(replica) =
            self.storage.evicted().filter(|replica| replica.evicted.contains(&from))
        else {
            return self.fetch_local(request).await;
        };
        let upper_bound = offsets.visible_end(isolation);
        let limits = ReadLimits { upper_bound, max_bytes, at_least_one };
        let needs_aborted = isolation == Isolation::ReadCommitted;
        let read = RemoteRead { from, limits, needs_aborted, may_download };
        let outcome = self.storage.required_reader()?.read(&replica, read).await;

        // A new role may have truncated the log, and retention may have deleted the records.
        let (current_epoch, offsets) = self.state.lock().readable_offsets(&self.storage, source)?;
        if current_epoch != epoch {
            return Err(FetchError::NotLeader);
        }
        if from < offsets.log_start_offset {
            let (start, end) = (offsets.log_start_offset, self.log().log_end_offset());
            return Err(LogError::OffsetOutOfRange { offset: from, start, end }.into());
        }
        let read =
            PartitionRead { is_remote: true, ..PartitionRead::without_records(offsets, request) };
        let mut batches = match outcome {
            Ok(batches) => batches,
            Err(ReadError::NotCached) => return Ok(read),
            Err(error) => return Err(self.storage.remote_error(error)),
        };
        if batches.len_bytes() > 0 {
            let is_cut = batches.end_offset < offsets.visible_end(isolation);
            let aborted = std::mem::take(&mut batches.aborted);
            let records = Some(Records::remote(batches, Arc::clone(self.io())));
            return Ok(PartitionRead { records, aborted, is_cut, ..read });
        }
        if batches.end_offset < replica.evicted.end {
            return Ok(read);
        }
        // Compaction had left no record in the rest of the evicted range.
        let local = self.fetch_local(ReadRequest { from: replica.evicted.end, ..request }).await?;
        Ok(PartitionRead { is_at_end: read.is_at_end, is_remote: true, ..local })
    }

    async fn fetch_local(
        self: Arc<Self>,
        request: ReadRequest,
    ) -> Result<PartitionRead, FetchError> {
        let io = Arc::clone(self.io());
        let read = io.read.run(move || self.fetch_blocking(request)).await;
        read.map_err(|_| FetchError::NotLeader)?
    }
}

impl Inner {
    /// The leader epoch in which this replica serves consumers, and its high watermark.
    pub(super) fn readable(&self, source: Source) -> Result<(LeaderEpoch, Offset), FetchError> {
        match (&self.role, source) {
            (Role::Leading(leading), _) => {
                Ok((leading.core.leader_epoch(), leading.core.high_watermark()))
            }
            // Only while the leader has confirmed this log. The offset is the partition's and not
            // the core's, which may cover appends that are still queued.
            (Role::Following(following), Source::AnyReplica) if following.core.is_following() => {
                Ok((following.core.leader_epoch(), self.high_watermark))
            }
            _ => Err(FetchError::NotLeader),
        }
    }

    /// Needs the lock, because the log forgets ended transactions when the high watermark rises.
    pub(super) fn last_stable_offset(
        &self,
        storage: &ReplicaStorage,
        high_watermark: Offset,
    ) -> Offset {
        let unstable = storage.borrow_log().producers().first_unstable_offset(high_watermark);
        unstable.map_or(high_watermark, |first| first.min(high_watermark))
    }

    /// The leader epoch in which this replica serves consumers, and its offsets.
    fn readable_offsets(
        &self,
        storage: &ReplicaStorage,
        source: Source,
    ) -> Result<(LeaderEpoch, Offsets), FetchError> {
        let (epoch, high_watermark) = self.readable(source)?;
        let last_stable_offset = self.last_stable_offset(storage, high_watermark);
        let log_start_offset = storage.borrow_log().log_start_offset();
        Ok((epoch, Offsets { high_watermark, last_stable_offset, log_start_offset }))
    }

    /// Wakes the fetches if the log start offset moved, or a follower gained or lost its leader.
    pub(super) fn notify_fetches(&mut self, storage: &ReplicaStorage) {
        if !self.fetches.is_empty() {
            let state = self.fetch_state(storage);
            self.fetches.handle_state(state);
        }
    }

    fn fetch_state(&self, storage: &ReplicaStorage) -> FetchState {
        FetchState {
            leader_epoch: self.readable(Source::AnyReplica).ok().map(|(epoch, _)| epoch),
            log_start_offset: storage.borrow_log().log_start_offset(),
        }
    }
}

/// Keeps a fetch registered with a partition.
#[derive(Debug)]
pub struct WaitGuard {
    partition: Arc<Partition>,
    wait: Arc<FetchWait>,
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.partition.state.lock().fetches.remove(&self.wait, None);
    }
}
