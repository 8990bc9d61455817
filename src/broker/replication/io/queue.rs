//! Schedules the appends and flushes of one log directory on its threads.
//!
//! An appender takes many partitions at once. The flushes that they request start when it has
//! finished them all, so that they share one journal commit. An appender with nothing left to do runs
//! that commit itself, which saves a thread hand-off. `policy` may delay a commit. Appends and
//! pushes never wait for that, so the pauses of a leader and of its followers overlap.
//!
//! These threads also send what their work has made due, if it is small: an appender the leader's pushes,
//! and a flush the follower's acknowledgements.
//!
//! Each partition has at most one append and one flush per role queued, which bounds the queues.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use ottla_handoff::{Batch, Wakeup, wake_after_batch};
use ottla_log::{LogDirectory, LogError};
use tokio::time::{Instant, sleep};

use super::{
    DirectoryIo, FLUSH_THREADS,
    policy::{Flush, Plan, Policy},
};
use crate::partition::{FlushRequest, Partition};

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
    pub(crate) fn schedule_append(self: &Arc<Self>, partition: Arc<Partition>) {
        self.queues.lock().appends.push_back((partition, Instant::now()));
        wake_after_batch(self);
    }

    /// Queues a flush, which ends with [`FlushRequest::complete`].
    pub(crate) fn schedule_flush(self: &Arc<Self>, request: FlushRequest) {
        let fits_journal = request.log().fits_journal();
        self.update(None, |queues| {
            if fits_journal {
                queues.commits.push(request);
            } else {
                queues.syncs.push_back(request);
            }
            // Otherwise an appender starts the flushes when it ends its batch, so that they share
            // one commit.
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
            // A job is timed from here and not from its start, so a pool whose threads all hang
            // counts as hung too.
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
            let io = Arc::clone(self);
            let pool = if is_sync(job) { &self.flush } else { &self.write };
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
            // An equal share, so that the other appenders have work too.
            let share = queues.appends.len().div_ceil(queues.appenders).min(APPEND_BATCH_MAX);
            queues.appends.drain(..share).collect()
        };
        if let Some((_, queued)) = partitions.first() {
            self.stages.append_queue.record(started - *queued);
            self.policy.lock().handle_append_waited(started - *queued);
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
                // A new job instead of a loop, so that each batch has its own entry in `in_flight`,
                // and a busy appender does not look hung.
                queues.due.push(Job::Append);
            }
        });
    }

    fn commit(self: &Arc<Self>, number: u64) {
        let started = Instant::now();
        let requests = std::mem::take(&mut self.queues.lock().commits);
        self.note_flush_started(&requests);
        let logs: Vec<_> = requests.iter().map(FlushRequest::log).collect();
        let committed = self.directory.upgrade().map_or(Ok(Vec::new()), |directory| {
            let journaled_bytes = directory.journal().committed_bytes();
            let committed = directory.commit(&logs);
            let flush =
                flush_of(&requests, directory.journal().committed_bytes() - journaled_bytes);
            self.tell_policy(|policy| policy.handle_committed(flush, started, Instant::now()));
            self.write_back(&directory, &logs);
            committed
        });
        self.stages.journal.record(started.elapsed());
        let mut rejected = Vec::new();
        let batch = Batch::start();
        for (index, request) in requests.into_iter().enumerate() {
            match &committed {
                Ok(is_durable) if is_durable.get(index) == Some(&true) => request.complete(Ok(())),
                // The journal did not take this log, so its own files must be synced.
                Ok(_) => rejected.push(request),
                Err(error) => request.complete(Err(error.clone())),
            }
        }
        batch.continue_here();
        let pause = self.policy.lock().pause(Instant::now());
        self.update(Some((Job::Commit, number)), |queues| {
            assert!(queues.is_committing, "no other commit may start before this one ends");
            if !rejected.is_empty() {
                queues.syncs.extend(rejected);
                queues.start_syncers();
            }
            // If no flush has queued meanwhile, the writers wait for this one, and a pause gathers nothing.
            if pause.is_zero() || queues.commits.is_empty() {
                queues.is_committing = false;
                queues.start_commit();
            } else {
                // `is_committing` stays set, so no other commit starts during the pause.
                tokio::spawn(Arc::clone(self).commit_after(pause));
            }
        });
    }

    async fn commit_after(self: Arc<Self>, pause: Duration) {
        let started = Instant::now();
        sleep(pause).await;
        self.stages.pacing.record(started.elapsed());
        self.update(None, |queues| queues.due.push(Job::Commit));
    }

    fn note_flush_started(&self, requests: &[FlushRequest]) {
        if let Some(oldest) = requests.first() {
            self.stages.flush_queue.record(oldest.age());
        }
    }

    /// Passes an event to the policy, and any new plan to the directory.
    fn tell_policy(&self, tell: impl FnOnce(&mut Policy)) {
        let mut policy = self.policy.lock();
        let former = policy.plan();
        tell(&mut policy);
        let plan = policy.plan();
        if let Some(directory) = self.directory.upgrade().filter(|_| plan != former) {
            plan.apply_to(&directory);
        }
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
        let bytes = logs.iter().map(|log| log.segments().unflushed_bytes()).sum();
        let outcomes = match together {
            Some(directory) => directory.flush_all(&logs),
            None => logs.iter().map(|log| log.flush().map(drop)).collect(),
        };
        // The first sync of a new or rolled log also creates files, and so is no measure of the disk.
        if bytes > 0 {
            let flush = flush_of(&requests, bytes);
            self.tell_policy(|policy| policy.handle_flushed(flush, Instant::now()));
        }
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

impl Plan {
    pub(super) fn apply_to(self, directory: &LogDirectory) {
        directory.journal().set_append_max(self.journal_max_bytes);
        directory.set_synced_each_max(self.synced_each_max);
    }
}

fn flush_of(requests: &[FlushRequest], bytes: u64) -> Flush {
    Flush { bytes, delay: requests.iter().map(FlushRequest::age).max().unwrap_or_default() }
}
