//! Schedules the appends and flushes of one log directory on its threads.
//!
//! An appender takes many partitions at once. The flushes that they request start when it has
//! finished them all, so that they share one journal commit. An appender with nothing left to do runs
//! that commit itself, which saves a thread hand-off. Only commits are paced (`pacer`). Appends and
//! pushes never wait for that, so the pauses of a leader and of its followers overlap.
//!
//! These threads also send what their work has made due, if it is small: an appender the leader's pushes,
//! and a flush the follower's acknowledgements.
//!
//! Each partition has at most one append and one flush per role queued, which bounds the queues.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use tokio::time::Instant;

use super::{DirectoryIo, FLUSH_THREADS, costs::Costs, pacer::Pacer};
use crate::{
    handoff::{Batch, Wakeup, wake_after_batch},
    log::{Log, LogDirectory, LogError},
    replication::partition::{FlushRequest, Partition},
};

/// An appender starts the requested flushes after at most this many partitions.
const APPEND_BATCH_MAX: usize = 1_024;
/// After appending up to this much, an appender makes one write to each follower's stream itself.
const INLINE_PUSH_MAX_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct Queues {
    /// Each with the time at which it was queued.
    appends: VecDeque<(Arc<Partition>, Instant)>,
    appenders: usize,
    /// Flushes through the journal.
    commits: Vec<FlushRequest>,
    is_committing: bool,
    pacer: Pacer,
    /// Flushes of a log's own files.
    syncs: VecDeque<FlushRequest>,
    syncers: usize,
    /// When each unfinished job that a write waits for was scheduled, oldest first.
    in_flight: BTreeMap<u64, (Job, Instant)>,
    job_count: u64,
    /// The jobs to start once the lock is released.
    due: Vec<Job>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Job {
    Append,
    Commit,
    Sync,
}

/// The records that reach a directory's replicas, from producers and from leaders.
#[derive(Debug)]
pub(in crate::replication) struct Arrivals {
    origin: Instant,
    /// The time of the latest, in nanoseconds after `origin`.
    latest_ns: AtomicU64,
    /// Their size since the last commit started.
    bytes: AtomicU64,
}

impl Arrivals {
    pub(super) fn new() -> Self {
        Self { origin: Instant::now(), latest_ns: AtomicU64::new(0), bytes: AtomicU64::new(0) }
    }

    pub(in crate::replication) fn add(&self, bytes: usize) {
        self.latest_ns.store(self.origin.elapsed().as_nanos() as u64, Relaxed);
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    fn any_after(&self, time: Instant) -> bool {
        self.origin + Duration::from_nanos(self.latest_ns.load(Relaxed)) > time
    }
}

impl Queues {
    pub(super) fn oldest_job(&self) -> Option<Instant> {
        self.in_flight.values().next().map(|(_, scheduled)| *scheduled)
    }

    pub(super) fn oldest_append(&self) -> Option<Instant> {
        let append = self.in_flight.values().find(|(job, _)| *job == Job::Append);
        append.map(|(_, scheduled)| *scheduled)
    }

    pub(super) fn oldest_job_number(&self) -> Option<u64> {
        self.in_flight.keys().next().copied()
    }

    fn start_commit(&mut self) {
        if !self.commits.is_empty() && !std::mem::replace(&mut self.is_committing, true) {
            self.due.push(Job::Commit);
        }
    }

    fn start_syncers(&mut self) {
        let count = self.syncs.len().min(FLUSH_THREADS - self.syncers);
        self.syncers += count;
        self.due.extend(std::iter::repeat_n(Job::Sync, count));
    }
}

impl Wakeup for DirectoryIo {
    /// Starts appenders. A second one starts only if more than one partition waits.
    fn wake(self: Arc<Self>) {
        self.update(None, |queues| {
            while queues.appenders < self.appenders_max.min(queues.appends.len()) {
                queues.appenders += 1;
                queues.due.push(Job::Append);
            }
        });
    }
}

impl DirectoryIo {
    /// Queues a call of [`Partition::write_pending`].
    pub(in crate::replication) fn schedule_append(self: &Arc<Self>, partition: Arc<Partition>) {
        self.queues.lock().appends.push_back((partition, Instant::now()));
        wake_after_batch(self);
    }

    /// Queues a flush, which ends with [`FlushRequest::complete`].
    pub(in crate::replication) fn schedule_flush(self: &Arc<Self>, request: FlushRequest) {
        let fits_journal = request.log().fits_journal();
        self.update(None, |queues| {
            if fits_journal {
                queues.commits.push(request);
            } else {
                queues.syncs.push_back(request);
            }
            if queues.appenders == 0 {
                queues.start_syncers();
                queues.start_commit();
            }
        });
    }

    /// Changes the queues and starts the jobs that are then due. If a job calls this as it ends, its
    /// thread continues with the last of them that belongs to its pool.
    fn update(self: &Arc<Self>, ended: Option<(Job, u64)>, change: impl FnOnce(&mut Queues)) {
        let (due, first_number) = {
            let queues = &mut *self.queues.lock();
            change(queues);
            if let Some((_, number)) = ended {
                queues.in_flight.remove(&number);
            }
            let first_number = queues.job_count;
            for job in &queues.due {
                queues.in_flight.insert(queues.job_count, (*job, Instant::now()));
                queues.job_count += 1;
            }
            (std::mem::take(&mut queues.due), first_number)
        };
        let is_sync = |job: Job| job == Job::Sync;
        let next =
            ended.and_then(|(own, _)| due.iter().rposition(|job| is_sync(*job) == is_sync(own)));
        for ((index, job), number) in due.into_iter().enumerate().zip(first_number..) {
            let (io, pool) =
                (Arc::clone(self), if is_sync(job) { &self.flush } else { &self.write });
            let run = move || match job {
                Job::Append => io.append(number),
                Job::Commit => io.commit(number),
                Job::Sync => io.sync(number),
            };
            if next == Some(index) { pool.spawn_next(run) } else { pool.spawn(run) }
        }
    }

    fn append(self: &Arc<Self>, number: u64) {
        let started = Instant::now();
        let partitions: Vec<_> = {
            let mut queues = self.queues.lock();
            let share = queues.appends.len().div_ceil(queues.appenders).min(APPEND_BATCH_MAX);
            queues.appends.drain(..share).collect()
        };
        if let Some((_, queued)) = partitions.first() {
            self.stages.append_queue.record(started - *queued);
            self.costs.lock().handle_append_waited(started - *queued);
            let batch = Batch::start();
            let led_bytes: usize =
                partitions.iter().map(|(partition, _)| partition.write_pending()).sum();
            self.stages.append.record(started.elapsed());
            if led_bytes <= INLINE_PUSH_MAX_BYTES {
                batch.continue_here();
            }
        }
        self.update(Some((Job::Append, number)), |queues| {
            queues.start_syncers();
            queues.start_commit();
            if queues.appends.is_empty() {
                queues.appenders -= 1;
            } else {
                queues.due.push(Job::Append);
            }
        });
    }

    fn commit(self: &Arc<Self>, number: u64) {
        let pause = self.queues.lock().pacer.pause(Instant::now());
        if !pause.is_zero() {
            // Commits take no time in a simulation, so it never pauses.
            thread::sleep(pause);
            self.stages.pacing.record(pause);
        }
        let (started, bytes) = (Instant::now(), self.arrivals.bytes.swap(0, Relaxed));
        let requests = {
            let mut queues = self.queues.lock();
            if !pause.is_zero() {
                queues.pacer.handle_paused(self.arrivals.any_after(started - pause / 2));
            }
            queues.pacer.handle_started(started, bytes);
            std::mem::take(&mut queues.commits)
        };
        self.note_flush_started(&requests);
        let logs: Vec<_> = requests.iter().map(FlushRequest::log).collect();
        let committed = self.directory.upgrade().map_or(Ok(Vec::new()), |directory| {
            let journaled_bytes = directory.journaled_bytes();
            let committed = directory.commit(&logs);
            let bytes = directory.journaled_bytes() - journaled_bytes;
            self.adapt(&directory, |costs| {
                costs.handle_committed(bytes, started.elapsed(), started);
            });
            self.write_back(&directory, &logs);
            committed
        });
        let (duration, was_concurrent) = (started.elapsed(), self.arrivals.any_after(started));
        self.stages.journal.record(duration);
        let (mut rejected, batch) = (Vec::new(), Batch::start());
        for (index, request) in requests.into_iter().enumerate() {
            match &committed {
                Ok(is_durable) if is_durable.get(index) == Some(&true) => request.complete(Ok(())),
                Ok(_) => rejected.push(request),
                Err(error) => request.complete(Err(error.clone())),
            }
        }
        batch.continue_here();
        self.update(Some((Job::Commit, number)), |queues| {
            if !rejected.is_empty() {
                queues.syncs.extend(rejected);
                queues.start_syncers();
            }
            queues.is_committing = false;
            queues.pacer.handle_committed(duration, bytes, was_concurrent);
            queues.start_commit();
        });
    }

    fn note_flush_started(&self, requests: &[FlushRequest]) {
        if let Some(oldest) = requests.first() {
            self.stages.flush_queue.record(oldest.age());
        }
    }

    /// Syncs a log's own files, and adapts the choice of the journal to what that has cost. Blocks.
    pub(super) fn sync_log(&self, log: &Log) -> Result<(), LogError> {
        let (bytes, started) = (log.unsynced_bytes(), Instant::now());
        log.flush()?;
        if let Some(directory) = self.directory.upgrade().filter(|_| bytes > 0) {
            let (concurrent, now) = (self.queues.lock().syncers, Instant::now());
            self.adapt(&directory, |costs| {
                costs.handle_synced(bytes, now - started, concurrent, now);
            });
        }
        Ok(())
    }

    /// Updates the costs, and applies the result to the directory.
    fn adapt(&self, directory: &LogDirectory, update: impl FnOnce(&mut Costs)) {
        let mut costs = self.costs.lock();
        update(&mut costs);
        directory.set_journal_append_max(costs.journal_max_bytes());
        directory.set_saves_operations(costs.saves_operations());
    }

    fn sync(self: &Arc<Self>, number: u64) {
        let (requests, together): (Vec<_>, _) = {
            let syncs = &mut self.queues.lock().syncs;
            let together = self.directory.upgrade().filter(|one| one.flushes_together(syncs.len()));
            let count = if together.is_some() { syncs.len() } else { syncs.len().min(1) };
            (syncs.drain(..count).collect(), together)
        };
        let logs: Vec<_> = requests.iter().map(FlushRequest::log).collect();
        let started = Instant::now();
        self.note_flush_started(&requests);
        let outcomes = match together {
            Some(directory) => directory.flush_all(&logs),
            None => logs.iter().map(|log| self.sync_log(log)).collect(),
        };
        if !logs.is_empty() {
            self.stages.segment_sync.record(started.elapsed());
        }
        let batch = Batch::start();
        for ((request, log), outcome) in requests.into_iter().zip(logs).zip(outcomes) {
            match outcome {
                // The log has moved to another directory.
                Err(LogError::Closed(_)) if !Arc::ptr_eq(&log, &request.log()) => {
                    request.schedule();
                }
                outcome => request.complete(outcome),
            }
        }
        batch.continue_here();
        self.update(Some((Job::Sync, number)), |queues| {
            if queues.syncs.is_empty() {
                queues.syncers -= 1;
            } else {
                queues.due.push(Job::Sync);
            }
        });
    }
}
