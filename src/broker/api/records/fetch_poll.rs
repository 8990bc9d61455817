//! One fetch in progress: reads the pending partitions of its table, fits their records into the
//! response, and long-polls until there are enough.
//!
//! A read uses cached positions on the calling task. Only reads that miss run on the `read` threads
//! of their log directories, in one job per directory. A wake-up reads only the partitions that
//! changed. Reads of evicted records are in `fetch_remote`.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::future::{OptionFuture, join_all};
use ottla_core::{
    base::{HashMap, LeaderEpoch, NodeId, Offset},
    protocol::ResponseError,
};
use ottla_replication::{
    DirectoryIo, FetchError, Isolation, Partition, PartitionRead, ReadRequest, Source, TopicRequest,
};
use tokio::time;

use super::{
    fetch_remote::RemoteReads,
    fetch_table::{Entry, Served, Slot, Table},
};
use crate::pipeline::{error::WireError, meter::Meter};

/// How often a fetch reads partitions whose records did not fit behind those of other directories.
const ROUNDS_MAX: usize = 3;

/// The limits of a request.
pub(crate) struct Plan {
    pub(crate) min_bytes: usize,
    pub(crate) max_bytes: usize,
    pub(crate) isolation: Isolation,
    pub(crate) source: Source,
    pub(crate) meter: Option<Arc<Meter>>,
}

/// A replica that the client may read.
pub(crate) struct Target {
    pub(crate) replica: Arc<Partition>,
    /// The preferred read replica, if that is another node.
    pub(crate) nearer: Option<NodeId>,
    /// The epoch and offset to which the client must truncate, if its log diverges from this one.
    pub(crate) diverging: Option<(LeaderEpoch, Offset)>,
    /// Whether the next request must check it again even if the partition does not change.
    pub(crate) needs_check: bool,
}

impl Target {
    /// Whether the response directs the client to another replica or offset instead of records.
    const fn is_redirected(&self) -> bool {
        self.nearer.is_some() || self.diverging.is_some()
    }
}

/// A pending partition and its result so far.
pub(crate) struct Visit {
    pub(crate) slot: Slot,
    pub(crate) target: Result<Target, ResponseError>,
    /// `None` before the first read, and if `target` is an error.
    pub(crate) read: Option<PartitionRead>,
    /// Whether an incremental response must include it; set by [`Poll::finish`].
    pub(crate) is_news: bool,
}

impl Visit {
    fn len_bytes(&self) -> usize {
        self.read.as_ref().map_or(0, PartitionRead::len_bytes)
    }

    /// Adds the read and its records to the traffic of their topic.
    pub(crate) fn count_traffic(&self) {
        if let Ok(target) = &self.target {
            target.replica.traffic().count_request(TopicRequest::Fetch);
            target.replica.traffic().count_fetched(self.len_bytes() as u64);
        }
    }

    fn set(&mut self, read: Result<PartitionRead, FetchError>) {
        match read {
            Ok(read) => self.read = Some(read),
            Err(error) => self.fail(WireError::from(&error).code),
        }
    }

    fn fail(&mut self, error: ResponseError) {
        self.read = None;
        let Ok(target) = std::mem::replace(&mut self.target, Err(error)) else { return };
        target.replica.traffic().count_request(TopicRequest::Fetch);
        if !matches!(error, ResponseError::NotLeaderOrFollower | ResponseError::OffsetOutOfRange) {
            target.replica.traffic().count_request(TopicRequest::FailedFetch);
        }
    }

    /// Whether the client should get its response without waiting for more records.
    fn is_urgent(&self) -> bool {
        self.target.as_ref().map_or(true, Target::is_redirected)
            || self.read.as_ref().is_some_and(|read| read.is_cut || read.needs_disk)
    }
}

/// How much of the response is taken.
#[derive(Clone, Copy)]
struct Space {
    max_bytes: usize,
    used_bytes: usize,
}

impl Space {
    fn after(self, bytes: usize) -> Self {
        Self { used_bytes: self.used_bytes + bytes, ..self }
    }

    /// Narrows a read to what is left. The first batch of a response is taken at any size, so that
    /// every fetch makes progress (KIP-74).
    fn limit(self, request: ReadRequest) -> ReadRequest {
        let left = u32::try_from(self.max_bytes.saturating_sub(self.used_bytes));
        ReadRequest {
            max_bytes: request.max_bytes.min(left.unwrap_or(u32::MAX)),
            at_least_one: request.at_least_one && self.used_bytes == 0,
            ..request
        }
    }
}

/// A read that missed the cached positions.
struct ColdRead {
    visit: usize,
    replica: Arc<Partition>,
    request: ReadRequest,
    /// The space after the earlier reads that did not miss.
    space: Space,
}

type ColdReads = Vec<(Arc<DirectoryIo>, Vec<ColdRead>)>;

/// See the module.
pub(crate) struct Poll<'a> {
    table: &'a mut Table,
    plan: Plan,
    visits: Vec<Visit>,
    /// The size of the records in `visits`.
    bytes: usize,
    is_urgent: bool,
    /// The directories that did not respond in time. The fetch does not wait for them again.
    stalled: Vec<Arc<DirectoryIo>>,
    remote: RemoteReads,
    /// How long the fetch has waited for new or remote records.
    pub(crate) waited: Duration,
    /// Counts reads of partitions.
    #[cfg(test)]
    pub(crate) reads: usize,
}

impl<'a> Poll<'a> {
    pub(crate) fn new(table: &'a mut Table, plan: Plan) -> Self {
        Self {
            table,
            plan,
            visits: Vec::new(),
            bytes: 0,
            is_urgent: false,
            stalled: Vec::new(),
            remote: RemoteReads::default(),
            waited: Duration::ZERO,
            #[cfg(test)]
            reads: 0,
        }
    }

    /// Resolves the pending partitions with `check`, replacing the results of an earlier call.
    pub(crate) fn check(&mut self, mut check: impl FnMut(&Entry) -> Result<Target, ResponseError>) {
        self.table.wait().reset(as_i64(self.plan.min_bytes));
        self.table.take_changed();
        let table = &*self.table;
        let mut pending = table.pending().to_vec();
        pending.sort_unstable_by_key(|slot| table.entry(*slot).rank);
        let visit =
            |slot| Visit { slot, target: check(table.entry(slot)), read: None, is_news: false };
        self.visits = pending.into_iter().map(visit).collect();
    }

    /// The partitions that have failed so far.
    pub(crate) fn errors(&self) -> impl Iterator<Item = (&Entry, ResponseError)> {
        self.visits
            .iter()
            .filter_map(|visit| Some((self.table.entry(visit.slot), *visit.target.as_ref().err()?)))
    }

    /// Reads the checked partitions. If that is not enough, waits for more until `timeout` completes.
    /// While it has no records, it also waits for the object store, up to that one's own limit.
    pub(crate) async fn run(&mut self, timeout: Option<impl Future<Output = ()>>) {
        self.read((0..self.visits.len()).collect()).await;
        if !self.is_done() && (timeout.is_some() || self.remote.is_waiting()) {
            self.wait(OptionFuture::from(timeout)).await;
        }
        for at in self.remote.failed() {
            self.visits[at].fail(ResponseError::KafkaStorageError);
        }
    }

    async fn wait(&mut self, timeout: impl Future) {
        let (mut timeout, mut is_expired) = (pin!(timeout), false);
        let wait = Arc::clone(self.table.wait());
        let mut by_slot: HashMap<Slot, usize> =
            self.visits.iter().map(|visit| visit.slot).zip(0..).collect();
        loop {
            // Bytes that arrived during the read count twice. The fetch then wakes early.
            wait.handle_bytes(as_i64(self.bytes));
            let since = time::Instant::now();
            let is_over = tokio::select! {
                biased;
                () = wait.ready() => wait.take_interrupt(),
                _ = &mut timeout, if !is_expired => {
                    is_expired = true;
                    false
                }
                is_late = self.remote.progress() => is_late,
            };
            self.waited += since.elapsed();
            wait.reset(if is_expired { 1 } else { as_i64(self.plan.min_bytes.max(1)) });
            let had_records = self.bytes > 0;
            let changed = self.table.take_changed().into_iter();
            let changed =
                changed.map(|slot| *by_slot.entry(slot).or_insert_with(|| self.visit_idle(slot)));
            let mut changed: Vec<_> = changed.collect();
            changed.extend(self.remote.due());
            self.read(changed).await;
            if is_over || self.is_done() || is_expired && !self.awaits_store() {
                if had_records {
                    // Compaction may have replaced the slices of earlier wake-ups, and they may have
                    // taken space from partitions that come first.
                    let reread = |visit: &Visit| {
                        visit.read.as_ref().is_some_and(|read| {
                            !(read.is_at_end || read.needs_disk || read.is_remote)
                        })
                    };
                    let visits = self.visits.iter().enumerate();
                    let again = visits.filter(|(_, visit)| reread(visit)).map(|(at, _)| at);
                    self.read(again.collect()).await;
                }
                return;
            }
        }
    }

    /// Fails the partitions that `check` now rejects, and drops their records.
    pub(crate) fn recheck(&mut self, mut check: impl FnMut(&Entry) -> Result<(), ResponseError>) {
        for visit in self.visits.iter_mut().filter(|visit| visit.target.is_ok()) {
            if let Err(error) = check(self.table.entry(visit.slot)) {
                self.bytes -= visit.len_bytes();
                visit.fail(error);
            }
        }
    }

    /// Records the results in the table, and returns them in the order of the response.
    pub(crate) fn finish(mut self) -> Vec<Visit> {
        let mut visits = std::mem::take(&mut self.visits);
        visits.sort_unstable_by_key(|visit| self.table.entry(visit.slot).rank);
        for visit in &mut visits {
            let offsets = visit.read.as_ref().map(|read| read.offsets);
            visit.is_news = visit.len_bytes() > 0
                || visit.target.as_ref().map_or(true, Target::is_redirected)
                || offsets != self.table.entry(visit.slot).reported;
        }
        self.table.settle(visits.iter().map(|visit| {
            let is_settled = |target: &Target| !target.is_redirected() && !target.needs_check;
            let served = Served {
                offsets: visit.read.as_ref().map(|read| read.offsets),
                has_records: visit.len_bytes() > 0,
                is_idle: visit.target.as_ref().is_ok_and(is_settled)
                    && visit.read.as_ref().is_some_and(|read| read.is_at_end),
            };
            (visit.slot, served)
        }));
        visits
    }

    /// The size of the records that were read.
    pub(crate) const fn len_bytes(&self) -> usize {
        self.bytes
    }

    fn is_done(&self) -> bool {
        let has_enough = self.bytes >= self.plan.min_bytes && !self.awaits_store();
        self.is_urgent || has_enough || self.table.len() == 0
    }

    fn awaits_store(&self) -> bool {
        self.bytes == 0 && self.remote.is_waiting()
    }

    /// Adds a partition that was idle, and so had passed its checks, when the request started.
    fn visit_idle(&mut self, slot: Slot) -> usize {
        let target = |replica| Target { replica, nearer: None, diverging: None, needs_check: true };
        let replica = self.table.entry(slot).replica.upgrade();
        let target = replica.map(target).ok_or(ResponseError::NotLeaderOrFollower);
        self.visits.push(Visit { slot, target, read: None, is_news: false });
        self.visits.len() - 1
    }

    /// Reads these visits again, in the order of their ranks, into the space that the others leave.
    async fn read(&mut self, mut chosen: Vec<usize>) {
        if chosen.is_empty() {
            return;
        }
        chosen.sort_unstable_by_key(|at| self.table.entry(self.visits[*at].slot).rank);
        chosen.dedup();
        self.bytes -= chosen.iter().map(|at| self.visits[*at].len_bytes()).sum::<usize>();
        // A quota shrinks the response instead of discarding it, so the session stays consistent.
        let allowance = self.plan.meter.as_deref().map_or(usize::MAX, Meter::fetch_allowance);
        let max_bytes = self.plan.max_bytes.min(allowance);
        let mut rest = &chosen[..];
        for _ in 0..ROUNDS_MAX {
            let space = Space { max_bytes, used_bytes: self.bytes };
            let cold = self.read_cached(rest, space);
            if cold.is_empty() {
                self.bytes += rest.iter().map(|at| self.visits[*at].len_bytes()).sum::<usize>();
                rest = &[];
                break;
            }
            self.read_cold(cold).await;
            rest = &rest[self.accept(rest, max_bytes)..];
        }
        for at in rest {
            if let Some(read) = &mut self.visits[*at].read {
                read.discard_records();
            }
        }
        self.is_urgent |= chosen.iter().any(|at| self.visits[*at].is_urgent());
    }

    /// Reads what needs no disk. Returns the other reads, by log directory.
    fn read_cached(&mut self, chosen: &[usize], mut space: Space) -> ColdReads {
        let mut cold = ColdReads::new();
        for &at in chosen {
            let visit = &mut self.visits[at];
            let Ok(target) = &visit.target else { continue };
            let position = self.table.entry(visit.slot).position;
            let wants_records = !target.is_redirected();
            let request = ReadRequest {
                // A diverging client's offset can be beyond the log's end.
                from: match target.diverging {
                    Some(_) => target.replica.state().known_high_watermark(),
                    None => Offset(position.fetch_offset),
                },
                max_bytes: if wants_records { position.max_bytes.max(0).unsigned_abs() } else { 0 },
                at_least_one: wants_records,
                isolation: self.plan.isolation,
                source: self.plan.source,
            };
            #[cfg(test)]
            {
                self.reads += 1;
            }
            let watch = self.table.watch(visit.slot, &target.replica);
            let read = match target.replica.fetch_cached(space.limit(request), watch) {
                Ok(read) if read.is_remote && wants_records => {
                    self.remote.read(at, &target.replica, space.limit(request), read)
                }
                read => {
                    self.remote.remove(at);
                    read
                }
            };
            if read.as_ref().is_ok_and(|read| read.needs_disk) {
                let io = target.replica.io();
                let read =
                    ColdRead { visit: at, replica: Arc::clone(&target.replica), request, space };
                match cold.iter_mut().find(|(known, _)| Arc::ptr_eq(known, io)) {
                    Some((_, reads)) => reads.push(read),
                    None => cold.push((Arc::clone(io), vec![read])),
                }
            }
            visit.set(read);
            space = space.after(visit.len_bytes());
        }
        cold
    }

    /// Reads all directories concurrently. None knows how much space the others take. The
    /// response omits the records of one that takes too long.
    async fn read_cold(&mut self, mut cold: ColdReads) {
        cold.retain(|(io, _)| !self.stalled.iter().any(|stalled| Arc::ptr_eq(stalled, io)));
        let jobs = cold.into_iter().map(|(io, reads)| async move {
            let job = io.reader.run(move || {
                let mut bytes = 0;
                let read = |ColdRead { visit, replica, request, space }| {
                    let read = replica.fetch_blocking(space.after(bytes).limit(request));
                    bytes += read.as_ref().map_or(0, PartitionRead::len_bytes);
                    // The segment was evicted since the cached read. The next fetch reads the store.
                    let is_evicted =
                        matches!(&read, Err(FetchError::Log(error)) if error.evicted().is_some());
                    (!is_evicted).then_some((visit, read))
                };
                reads.into_iter().filter_map(read).collect::<Vec<_>>()
            });
            let reads = time::timeout(io.reader.wait_max(), job).await.ok().and_then(Result::ok);
            (io, reads)
        });
        for (io, reads) in join_all(jobs).await {
            match reads {
                Some(reads) => reads.into_iter().for_each(|(at, read)| self.visits[at].set(read)),
                None => self.stalled.push(io),
            }
        }
    }

    /// Accepts results in order until one does not fit, and returns how many it accepted.
    fn accept(&mut self, chosen: &[usize], max_bytes: usize) -> usize {
        for (count, at) in chosen.iter().enumerate() {
            let visit = &self.visits[*at];
            let bytes = visit.len_bytes();
            let partition_max = self.table.entry(visit.slot).position.max_bytes.max(0);
            let left = max_bytes.saturating_sub(self.bytes);
            if self.bytes > 0 && bytes > left.min(partition_max.unsigned_abs() as usize) {
                return count;
            }
            self.bytes += bytes;
        }
        chosen.len()
    }
}

impl Drop for Poll<'_> {
    /// With no bytes missing, the next change of a partition ends its watch. An abandoned table
    /// then costs the partition nothing.
    fn drop(&mut self) {
        self.table.wait().reset(0);
    }
}

fn as_i64(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
