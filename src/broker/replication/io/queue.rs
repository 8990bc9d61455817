//! Schedules the appends and flushes of one log directory on its threads.
//!
//! An appender takes many partitions at once. The flushes that they request start when it has
//! finished them all, so that they share one journal commit. An appender with nothing left to do runs
//! that commit itself, which saves a thread hand-off.
//!
//! Each partition has at most one append and one flush per role queued, which bounds the queues.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use tokio::time::Instant;

use super::{DirectoryIo, FLUSH_THREADS};
use crate::{
    log::LogError,
    replication::partition::{FlushRequest, Partition},
};

/// An appender starts the requested flushes after at most this many partitions.
const APPEND_BATCH_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Queues {
    appends: VecDeque<Arc<Partition>>,
    appenders: usize,
    /// Flushes through the journal.
    commits: Vec<FlushRequest>,
    is_committing: bool,
    /// Flushes of a log's own files.
    syncs: VecDeque<FlushRequest>,
    syncers: usize,
    is_reclaiming: bool,
    /// When each unfinished job that a write waits for was scheduled, oldest first.
    in_flight: BTreeMap<u64, Instant>,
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

impl Queues {
    pub(super) fn oldest_job(&self) -> Option<Instant> {
        self.in_flight.values().next().copied()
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

impl DirectoryIo {
    /// Queues a call of [`Partition::write_pending`].
    pub(in crate::replication) fn schedule_append(self: &Arc<Self>, partition: Arc<Partition>) {
        self.update(None, |queues| {
            queues.appends.push_back(partition);
            // Another appender starts only if the running ones have fallen behind.
            if queues.appenders < self.appenders_max.min(queues.appends.len()) {
                queues.appenders += 1;
                queues.due.push(Job::Append);
            }
        });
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
            for _ in &queues.due {
                queues.in_flight.insert(queues.job_count, Instant::now());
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
        let partitions: Vec<_> = {
            let mut queues = self.queues.lock();
            let share = queues.appends.len().div_ceil(queues.appenders).min(APPEND_BATCH_MAX);
            queues.appends.drain(..share).collect()
        };
        for partition in partitions {
            partition.write_pending();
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
        let requests = std::mem::take(&mut self.queues.lock().commits);
        let logs: Vec<_> = requests.iter().map(FlushRequest::log).collect();
        let committed = self.directory.upgrade().map_or(Ok(Vec::new()), |directory| {
            let committed = directory.commit(&logs);
            if directory.has_retired_journal() {
                self.start_reclaim();
            }
            committed
        });
        let mut rejected = Vec::new();
        for (index, request) in requests.into_iter().enumerate() {
            match &committed {
                Ok(is_durable) if is_durable.get(index) == Some(&true) => request.complete(Ok(())),
                Ok(_) => rejected.push(request),
                Err(error) => request.complete(Err(error.clone())),
            }
        }
        self.update(Some((Job::Commit, number)), |queues| {
            if !rejected.is_empty() {
                queues.syncs.extend(rejected);
                queues.start_syncers();
            }
            queues.is_committing = false;
            queues.start_commit();
        });
    }

    fn start_reclaim(self: &Arc<Self>) {
        if std::mem::replace(&mut self.queues.lock().is_reclaiming, true) {
            return;
        }
        let io = Arc::clone(self);
        self.flush.spawn(move || {
            // A failure takes the directory offline, which logs it.
            drop(io.directory.upgrade().map(|directory| directory.reclaim_journal()));
            io.queues.lock().is_reclaiming = false;
        });
    }

    fn sync(self: &Arc<Self>, number: u64) {
        let (requests, together): (Vec<_>, _) = {
            let syncs = &mut self.queues.lock().syncs;
            let together = self.directory.upgrade().filter(|one| one.flushes_together(syncs.len()));
            let count = if together.is_some() { syncs.len() } else { syncs.len().min(1) };
            (syncs.drain(..count).collect(), together)
        };
        let logs: Vec<_> = requests.iter().map(FlushRequest::log).collect();
        let outcomes = match together {
            Some(directory) => directory.flush_all(&logs),
            None => logs.iter().map(|log| log.flush().map(drop)).collect(),
        };
        for ((request, log), outcome) in requests.into_iter().zip(logs).zip(outcomes) {
            match outcome {
                // The log has moved to another directory.
                Err(LogError::Closed(_)) if !Arc::ptr_eq(&log, &request.log()) => {
                    request.schedule();
                }
                outcome => request.complete(outcome),
            }
        }
        self.update(Some((Job::Sync, number)), |queues| {
            if queues.syncs.is_empty() {
                queues.syncers -= 1;
            } else {
                queues.due.push(Job::Sync);
            }
        });
    }
}
