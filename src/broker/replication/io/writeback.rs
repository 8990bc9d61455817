//! Syncs the segments of journaled logs in the background, a little at a time.
//!
//! A journal file is freed once its logs are synced. One sync of them all would write up to half of
//! the journal's size in a burst, and commits would wait behind it. So logs are synced one by one,
//! with pauses: each whenever it has gathered enough, and the rest when their file is retired. They are
//! synced together only if the other file fills up faster than that.
//!
//! This also leaves few dirty pages for a burst of the kernel's own writeback. A disk that is short of
//! operations cannot afford it (`policy`).

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Arc, Weak},
    time::Duration,
};

use ottla_log::{Log, LogDirectory};
use tokio::time::{Instant, sleep};

use super::DirectoryIo;

/// A pause takes this many times as long as the sync before it. Under a high load, each log therefore
/// gathers more before its turn.
const PAUSE_SYNCS: u32 = 3;
/// A sync that took longer was stalled, and does not lengthen the pause any further.
const SYNC_COUNTED_MAX: Duration = Duration::from_millis(20);
/// A retired file is to be free when the active one is filled to this percentage.
const DEADLINE_PERCENT: u64 = 50;
/// How far the active file may run ahead of that schedule.
const SLACK_PERCENT: u64 = 3;

/// The pending work of one directory.
#[derive(Debug, Default)]
pub(super) struct Writeback {
    is_running: bool,
    /// The logs to sync.
    due: Turns,
    /// Whether the recovery points are written once the retired file is free.
    checkpoints: bool,
}

/// Logs that take turns in the order of their names.
#[derive(Debug, Default)]
struct Turns {
    logs: BTreeMap<String, Weak<Log>>,
    /// The name of the log that had the last turn.
    cursor: String,
}

impl Turns {
    fn add(&mut self, log: &Arc<Log>) {
        if !self.logs.contains_key(log.name()) {
            self.logs.insert(log.name().to_owned(), Arc::downgrade(log));
        }
    }

    fn pop(&mut self) -> Option<Weak<Log>> {
        let later = self.logs.range::<str, _>((Bound::Excluded(&*self.cursor), Bound::Unbounded));
        self.cursor = later.chain(&self.logs).next()?.0.clone();
        self.logs.remove(&self.cursor)
    }
}

impl DirectoryIo {
    /// Starts the work that is due after `logs` were committed.
    pub(super) fn write_back(self: &Arc<Self>, directory: &LogDirectory, logs: &[Arc<Log>]) {
        let due_bytes = self.policy.lock().plan().writeback_bytes;
        let is_due =
            |log: &&Arc<Log>| due_bytes.is_some_and(|due| log.segments().unsynced_bytes() >= due);
        let due: Vec<_> = logs.iter().filter(is_due).collect();
        if due.is_empty() && !directory.journal().has_retired() {
            return;
        }
        let mut state = self.writeback.lock();
        due.into_iter().for_each(|log| state.due.add(log));
        if !std::mem::replace(&mut state.is_running, true) {
            tokio::spawn(Arc::clone(self).run_writeback());
        }
    }

    /// Retires the active journal file, frees it gradually, and then writes the raised recovery points.
    /// Blocks until a commit in flight has ended.
    pub(crate) fn checkpoint_gradually(&self, directory: &LogDirectory) {
        self.writeback.lock().checkpoints = true;
        // The next commit starts the work. If none follows, the next checkpoint finds the directory
        // quiet and frees the file itself.
        directory.journal().retire();
    }

    async fn run_writeback(self: Arc<Self>) {
        while let Some(directory) = self.directory.upgrade() {
            let has_retired = directory.journal().has_retired();
            // Not held over the waits below, so that this task does not keep the directory locked.
            drop(directory);
            let next = if has_retired { None } else { self.writeback.lock().due.pop() };
            if let Some(log) = next {
                let duration = self.sync_in_background(log).await;
                sleep(duration * PAUSE_SYNCS).await;
            } else if !has_retired || !self.free_retired().await {
                // The next commit starts it again.
                break;
            }
        }
        self.writeback.lock().is_running = false;
    }

    /// Syncs the logs of the retired journal file and frees it. Returns whether that succeeded.
    async fn free_retired(self: &Arc<Self>) -> bool {
        let Some(directory) = self.directory.upgrade() else { return false };
        let Ok(logs) = self.flush.run(move || directory.journal().retired_logs()).await else {
            return false;
        };
        let fill =
            || self.directory.upgrade().map_or(100, |directory| directory.journal().fill_percent());
        let count = logs.len() as u64;
        let is_gradual = self.policy.lock().plan().writeback_bytes.is_some();
        for (done, log) in (0..).zip(logs).filter(|_| is_gradual) {
            let scheduled = DEADLINE_PERCENT * done / count;
            // The active file fills faster than the logs are synced, so `reclaim` syncs the rest
            // together.
            if fill() > scheduled + SLACK_PERCENT {
                break;
            }
            let duration = self.sync_in_background(log).await;
            if fill() <= scheduled {
                sleep(duration * PAUSE_SYNCS).await;
            }
        }
        let is_freed = self.reclaim().await;
        // Most of them were just synced, and the others become due again with their next commit.
        self.writeback.lock().due.logs.clear();
        is_freed
    }

    /// Returns how long the sync took.
    async fn sync_in_background(&self, log: Weak<Log>) -> Duration {
        let sync = move || {
            let started = Instant::now();
            // A failure takes the directory offline, which logs it, or fails `reclaim` too.
            drop(log.upgrade().map(|log| log.flush()));
            started.elapsed()
        };
        let duration = self.flush.run(sync).await.unwrap_or_default();
        self.stages.writeback.record(duration);
        duration.min(SYNC_COUNTED_MAX)
    }

    /// Syncs the remaining logs of the retired file and frees it. Returns whether that succeeded.
    async fn reclaim(self: &Arc<Self>) -> bool {
        let io = Arc::clone(self);
        let reclaim = move || {
            let started = Instant::now();
            let directory = io.directory.upgrade()?;
            // A failure takes the directory offline, which logs it, unless it only lacks space.
            directory.reclaim_retired_journal().ok()?;
            io.stages.writeback.record(started.elapsed());
            let checkpoints = std::mem::take(&mut io.writeback.lock().checkpoints);
            if checkpoints { directory.checkpoint_if_open().ok() } else { Some(()) }
        };
        self.flush.run(reclaim).await.is_ok_and(|outcome| outcome.is_some())
    }
}
