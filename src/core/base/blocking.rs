//! Where blocking I/O runs: flushes, recovery, compaction, the quorum store.
//!
//! The production pool is a fixed number of threads behind a bounded queue. The simulated ones run
//! each job on the simulation's single thread: inline, or with a delay before and after it, so that
//! a crash can come between what was written and what was synced.

use std::{
    collections::VecDeque,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    task::block_in_place,
    time,
};

/// Runs blocking work on the calling task's thread, after moving that thread's other tasks to
/// another worker. Other futures in the caller's own task wait.
#[expect(
    clippy::disallowed_methods,
    reason = "not where there is one thread, as in the simulation"
)]
pub fn run_blocking_inline<T>(long: impl FnOnce() -> T) -> T {
    let flavor = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    if matches!(flavor, Ok(RuntimeFlavor::MultiThread)) { block_in_place(long) } else { long() }
}

/// How nice a thread is that gives way.
const ASIDE: i32 = 5;

type Job = Box<dyn FnOnce() + Send>;

/// The pool has stopped, or the job's result can no longer be had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the blocking I/O thread pool has stopped")]
pub struct BlockingStopped;

/// Runs blocking jobs. Cheap to clone; the threads end with the last clone.
#[derive(Clone)]
pub struct Blocking(Kind);

#[derive(Clone)]
enum Kind {
    Threads(Arc<Pool>),
    Inline,
    Simulated(Arc<Simulated>),
}

/// Ends the threads when it is dropped, once they have done what waits.
struct Pool(Arc<Queue>);

/// A job wakes one thread and no more, since every flush is one.
struct Queue {
    jobs: Mutex<Jobs>,
    came: Condvar,
    room: Arc<Semaphore>,
}

#[derive(Default)]
struct Jobs {
    waiting: VecDeque<(Job, OwnedSemaphorePermit)>,
    is_over: bool,
}

impl Queue {
    async fn push(&self, job: Job) {
        let place = Arc::clone(&self.room).acquire_owned().await;
        let place = place.expect("the semaphore is never closed");
        self.jobs.lock().waiting.push_back((job, place));
        self.came.notify_one();
    }

    fn pop(&self) -> Option<Job> {
        let mut jobs = self.jobs.lock();
        loop {
            if let Some((job, _)) = jobs.waiting.pop_front() {
                return Some(job);
            }
            if jobs.is_over {
                return None;
            }
            self.came.wait(&mut jobs);
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.0.jobs.lock().is_over = true;
        self.0.came.notify_all();
    }
}

struct Simulated {
    rng: Mutex<SmallRng>,
    slowest: Duration,
    further: FurtherDelay,
}

/// By how much a simulated disk takes longer than usual. Clones share it, so that it may change
/// while jobs come.
#[derive(Debug, Clone, Default)]
pub struct FurtherDelay(Arc<Mutex<Duration>>);

impl FurtherDelay {
    /// By how much each job from now on takes longer.
    pub fn set(&self, delay: Duration) {
        *self.0.lock() = delay;
    }
}

impl Simulated {
    fn delay(&self) -> Duration {
        self.rng.lock().random_range(Duration::ZERO..=self.slowest)
    }
}

impl Blocking {
    /// A pool of `threads` threads named `name`, with at most `queue` jobs waiting.
    ///
    /// # Errors
    /// Where the system starts no more threads.
    pub fn threads(name: &str, threads: usize, queue: usize) -> std::io::Result<Self> {
        let queue = Arc::new(Queue {
            jobs: Mutex::default(),
            came: Condvar::new(),
            room: Arc::new(Semaphore::new(queue)),
        });
        let pool = Pool(Arc::clone(&queue));
        for n in 0..threads {
            let queue = Arc::clone(&queue);
            thread::Builder::new().name(format!("{name}-{n}")).spawn(move || {
                while let Some(job) = queue.pop() {
                    // Whoever asked hears of a panic by the end of its channel.
                    let _ = catch_unwind(AssertUnwindSafe(job));
                }
            })?;
        }
        Ok(Self(Kind::Threads(Arc::new(pool))))
    }

    /// Runs each job at once on the thread that asks for it.
    #[must_use]
    pub const fn inline() -> Self {
        Self(Kind::Inline)
    }

    /// Runs each job on the runtime's own thread, up to `slowest` after it was asked for, and
    /// answers up to `slowest` after it ran. For a simulation with virtual time.
    #[must_use]
    pub fn simulated(seed: u64, slowest: Duration) -> Self {
        Self::slowed(seed, slowest, FurtherDelay::default())
    }

    /// As [`Self::simulated`], each job `further` later than that.
    #[must_use]
    pub fn slowed(seed: u64, slowest: Duration, further: FurtherDelay) -> Self {
        let rng = Mutex::new(SmallRng::seed_from_u64(seed));
        Self(Kind::Simulated(Arc::new(Simulated { rng, slowest, further })))
    }

    /// Runs `job` and returns what it returned. Waits for room in the queue.
    ///
    /// Dropping the future does not stop a job that has been queued.
    ///
    /// # Errors
    /// Where the pool has stopped.
    pub async fn run<T, F>(&self, job: F) -> Result<T, BlockingStopped>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        match &self.0 {
            Kind::Inline => Ok(job()),
            Kind::Simulated(disk) => {
                let further = *disk.further.0.lock();
                let (before, after) = (disk.delay() + further, disk.delay());
                // A task of its own: who asked may stop waiting, the job runs all the same.
                let job = tokio::spawn(async move {
                    time::sleep(before).await;
                    let result = job();
                    time::sleep(after).await;
                    result
                });
                job.await.map_err(|_| BlockingStopped)
            }
            Kind::Threads(pool) => {
                let (done, result) = oneshot::channel();
                pool.0.push(Box::new(move || drop(done.send(job())))).await;
                result.await.map_err(|_| BlockingStopped)
            }
        }
    }

    /// As [`Self::run`], for a job that takes long and may take longer: on a thread of its own, which
    /// gives way to all others.
    ///
    /// # Errors
    /// Where the job has panicked, or the pool has stopped.
    pub async fn run_aside<T, F>(&self, job: F) -> Result<T, BlockingStopped>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let Kind::Threads(_) = self.0 else { return self.run(job).await };
        let (done, result) = oneshot::channel();
        let job = Arc::new(Mutex::new(Some(move || drop(done.send(job())))));
        let given = Arc::clone(&job);
        let thread = thread::Builder::new().name("aside".to_owned()).spawn(move || {
            lower_thread_priority();
            let job = given.lock().take();
            job.into_iter().for_each(|job| job());
        });
        let left = if thread.is_err() { job.lock().take() } else { None };
        if let Some(job) = left {
            self.run(job).await?;
        }
        result.await.map_err(|_| BlockingStopped)
    }
}

/// Lowers the scheduling priority of the calling thread permanently.
pub fn lower_thread_priority() {
    // A failure only leaves the thread at its normal priority.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), ASIDE);
}

impl fmt::Debug for Blocking {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            Kind::Threads(_) => "Blocking::Threads",
            Kind::Inline => "Blocking::Inline",
            Kind::Simulated(_) => "Blocking::Simulated",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_pool_answers_every_job() {
        let simulated = Blocking::simulated(1, Duration::from_millis(1));
        for pool in [Blocking::threads("test", 2, 1).unwrap(), Blocking::inline(), simulated] {
            let jobs = (0..32).map(|n| {
                let pool = pool.clone();
                async move { pool.run(move || n * 2).await }
            });
            let answers = futures::future::join_all(jobs).await;
            assert_eq!(answers, (0..32).map(|n| Ok(n * 2)).collect::<Vec<_>>());
        }
    }
}
