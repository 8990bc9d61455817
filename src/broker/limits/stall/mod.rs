//! Detects that a log directory has stopped completing jobs, so that a task which serves all
//! directories can skip it, and its leaders can resign.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use ottla_core::base::{Blocking, BlockingStopped};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// The longest that a read of records takes on a working disk, with its wait for a thread.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for a read. The extra second usually lets the disk's leaders resign, so
/// that the client's next request finds another replica.
// Differs from Kafka: there, a fetch waits for the disk without a limit.
pub const READ_WAIT_MAX: Duration = READ_TIMEOUT.saturating_add(Duration::from_secs(1));

/// The same once a read hangs, when the client may need the response to learn of the new leader.
const STALLED_WAIT_MAX: Duration = Duration::from_secs(1);

/// Each read that waits behind a hung one may hold a response buffer.
const STALLED_READS_MAX: usize = 16;

/// The threads that read a log directory's records for clients and followers.
#[derive(Debug)]
pub struct RecordReader {
    pub threads: Blocking,
    stalls: StallDetector,
}

impl RecordReader {
    pub fn new(threads: Blocking) -> Self {
        Self { threads, stalls: StallDetector::new(READ_TIMEOUT) }
    }

    /// Whether a read hangs. The leaders in this directory then resign.
    pub fn is_stalled(&self) -> bool {
        self.stalls.is_stalled()
    }

    /// Like [`Self::run`], for a response that has started. Returns `None` if the disk hangs.
    pub async fn run_in_time<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<Result<T, BlockingStopped>> {
        if self.is_stalled() && self.stalls.jobs.lock().unfinished.len() >= STALLED_READS_MAX {
            // The client would otherwise reconnect in a loop.
            sleep(STALLED_WAIT_MAX).await;
            return None;
        }
        timeout(READ_WAIT_MAX, self.run(job)).await.ok()
    }

    /// How long a fetch that can respond without its records waits for them.
    pub fn wait_max(&self) -> Duration {
        if self.is_stalled() { STALLED_WAIT_MAX } else { READ_WAIT_MAX }
    }

    /// Runs `job` and waits for it without a limit.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BlockingStopped> {
        self.stalls.run(&self.threads, job).await
    }
}

/// Tracks the jobs that run through it. Clones share them.
#[derive(Debug, Clone)]
pub struct StallDetector {
    limit: Duration,
    jobs: Arc<Mutex<Jobs>>,
}

#[derive(Debug, Default)]
struct Jobs {
    /// The submission time and id of each unfinished job.
    unfinished: BTreeSet<(Instant, u64)>,
    next_id: u64,
}

/// Removes a job from [`Jobs`] when dropped.
struct Unfinished(Arc<Mutex<Jobs>>, (Instant, u64));

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.0.lock().unfinished.remove(&self.1);
    }
}

impl StallDetector {
    /// The directory counts as stalled while a job has been unfinished for `limit`.
    pub fn new(limit: Duration) -> Self {
        Self { limit, jobs: Arc::default() }
    }

    pub fn is_stalled(&self) -> bool {
        self.jobs.lock().unfinished.first().is_some_and(|(since, _)| since.elapsed() >= self.limit)
    }

    /// Runs `job` on `pool` and waits for it without a limit.
    pub async fn run<T: Send + 'static>(
        &self,
        pool: &Blocking,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BlockingStopped> {
        let unfinished = {
            let mut jobs = self.jobs.lock();
            let key = (Instant::now(), jobs.next_id);
            jobs.next_id += 1;
            jobs.unfinished.insert(key);
            Unfinished(Arc::clone(&self.jobs), key)
        };
        let tracked = move || {
            let _unfinished = unfinished;
            job()
        };
        pool.run(tracked).await
    }

    /// Like [`Self::run`], but returns `None` once the limit has passed. If the directory is stalled
    /// already, it returns `None` immediately and queues nothing.
    pub async fn try_run<T: Send + 'static>(
        &self,
        pool: &Blocking,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        if self.is_stalled() {
            return None;
        }
        timeout(self.limit, self.run(pool, job)).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::base::FurtherDelay;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn responses_queue_few_reads_behind_one_that_hangs() {
        let delay = FurtherDelay::default();
        delay.set(Duration::from_secs(3_600));
        let reader = RecordReader::new(Blocking::slowed(1, Duration::ZERO, delay));
        for _ in 0..2 * STALLED_READS_MAX {
            assert_eq!(reader.run_in_time(|| ()).await, None);
        }
        assert_eq!(reader.stalls.jobs.lock().unfinished.len(), STALLED_READS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_directory_is_waited_for_once_and_used_again_when_it_recovers() {
        let (limit, delay) = (Duration::from_secs(5), FurtherDelay::default());
        let pool = Blocking::slowed(1, Duration::ZERO, delay.clone());
        let detector = StallDetector::new(limit);
        assert_eq!(detector.try_run(&pool, || 1).await, Some(1));

        delay.set(limit * 3);
        let started = Instant::now();
        assert_eq!(detector.try_run(&pool, || 2).await, None);
        assert!(detector.is_stalled());
        delay.set(Duration::ZERO);
        assert_eq!(detector.try_run(&pool, || 3).await, None);
        assert!(started.elapsed() < limit * 2);

        sleep(limit * 3).await;
        assert_eq!(detector.try_run(&pool, || 4).await, Some(4));
    }
}
