//! Thread pools for blocking I/O: appends, flushes, recovery, compaction, the quorum store.
//!
//! A production pool is a bounded number of threads behind a bounded queue. The simulated pools run
//! each job on the simulation's single thread: inline, or with a delay before and after it, so that
//! a crash can come between a write and its sync.

use std::{
    any::Any,
    collections::VecDeque,
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    task::{JoinHandle, block_in_place},
    time,
};

/// Maps the name of a simulated pool to the extra delay of a job that starts now.
pub type PoolStall = Arc<dyn Fn(&str) -> Duration + Send + Sync>;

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

/// The jobs that may wait in a pool created by [`Blocking::sibling`].
const SIBLING_QUEUE: usize = 1_024;

// Jobs and results are boxed before they reach `tokio::spawn`, which compiles its task machinery
// again for each type.
type Job = Box<dyn FnOnce() + Send>;
type AnyResult = Box<dyn Any + Send>;

/// The pool has stopped, or the job's result can no longer be had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the blocking I/O thread pool has stopped")]
pub struct BlockingStopped;

/// The load of a thread pool.
#[derive(Debug, Default)]
pub struct PoolUsage {
    /// The pool's name.
    pub name: String,
    /// The most threads that it uses.
    pub threads: usize,
    /// The jobs that wait for a thread.
    pub queued: usize,
    /// The time that its threads have spent on jobs, including unfinished ones.
    pub busy: Duration,
}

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

/// A job wakes at most one thread.
struct Queue {
    name: String,
    threads_max: usize,
    jobs: Mutex<Jobs>,
    arrived: Condvar,
    capacity: Arc<Semaphore>,
}

#[derive(Default)]
struct Jobs {
    waiting: VecDeque<(Job, Option<OwnedSemaphorePermit>)>,
    /// The number of jobs that threads have taken.
    started: u64,
    threads: usize,
    is_stopped: bool,
    /// The threads that are running a job.
    running: u32,
    /// The time spent on jobs up to `counted_until`.
    busy: Duration,
    counted_until: Option<Instant>,
}

impl Jobs {
    /// Brings `busy` up to date. It must precede each change of `running`.
    #[expect(clippy::disallowed_methods, reason = "the simulation has no threads")]
    fn count_busy_time(&mut self) {
        let now = Instant::now();
        if let Some(since) = self.counted_until.replace(now) {
            self.busy += now.saturating_duration_since(since) * self.running;
        }
    }
}

impl Queue {
    /// A pool with `started` threads, which grows to `threads_max` on demand.
    fn start(name: &str, started: usize, threads_max: usize, capacity: usize) -> io::Result<Pool> {
        let pool = Pool(Arc::new(Self {
            name: name.to_owned(),
            threads_max,
            jobs: Mutex::default(),
            arrived: Condvar::new(),
            capacity: Arc::new(Semaphore::new(capacity)),
        }));
        (0..started).try_for_each(|_| pool.0.add_thread())?;
        Ok(pool)
    }

    fn add_thread(self: &Arc<Self>) -> io::Result<()> {
        let number = {
            let mut jobs = self.jobs.lock();
            if jobs.threads == self.threads_max {
                return Ok(());
            }
            jobs.threads += 1;
            jobs.threads - 1
        };
        let queue = Arc::clone(self);
        let started =
            thread::Builder::new().name(format!("{}-{number}", self.name)).spawn(move || {
                let mut is_running = false;
                while let Some(job) = queue.pop(&mut is_running) {
                    // The caller sees a panic as a closed channel.
                    let _ = catch_unwind(AssertUnwindSafe(job));
                }
            });
        started.map(drop).inspect_err(|_| self.jobs.lock().threads -= 1)
    }

    async fn push(self: &Arc<Self>, job: Job) {
        let permit = Arc::clone(&self.capacity).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        self.jobs.lock().waiting.push_back((job, Some(permit)));
        self.wake();
    }

    fn wake(self: &Arc<Self>) {
        if !self.arrived.notify_one() {
            // If no more threads can be started, the existing ones run the job later.
            let _ = self.add_thread();
        }
    }

    /// Waits for a job. A thread that finds one immediately stays running, and reads no clock.
    fn pop(&self, is_running: &mut bool) -> Option<Job> {
        let mut jobs = self.jobs.lock();
        loop {
            let next = jobs.waiting.pop_front();
            if next.is_some() != *is_running {
                *is_running = next.is_some();
                jobs.count_busy_time();
                jobs.running = if *is_running { jobs.running + 1 } else { jobs.running - 1 };
            }
            if let Some((job, _)) = next {
                jobs.started += 1;
                return Some(job);
            }
            if jobs.is_stopped {
                return None;
            }
            self.arrived.wait(&mut jobs);
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.0.jobs.lock().is_stopped = true;
        self.0.arrived.notify_all();
    }
}

#[derive(Clone)]
struct Simulated {
    /// Shared with the pool's siblings, so that their number does not affect a seed's draws.
    rng: Arc<Mutex<SmallRng>>,
    slowest: Duration,
    further: FurtherDelay,
    /// Empty, except in a sibling.
    name: String,
    stall: PoolStall,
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

    /// What the injected faults add to a job that starts now.
    fn injected_delay(&self) -> Duration {
        *self.further.0.lock() + (self.stall)(&self.name)
    }

    /// Runs `job` in its own task, which continues if the caller stops waiting.
    fn start(&self, job: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
        let (before, after) = (self.delay() + self.injected_delay(), self.delay());
        tokio::spawn(async move {
            time::sleep(before).await;
            let result = job();
            time::sleep(after).await;
            result
        })
    }
}

impl Blocking {
    /// A pool of `threads` threads named `name`, with at most `queue` jobs waiting.
    ///
    /// # Errors
    /// Where the system starts no more threads.
    pub fn threads(name: &str, threads: usize, queue: usize) -> io::Result<Self> {
        Ok(Self(Kind::Threads(Arc::new(Queue::start(name, threads, threads, queue)?))))
    }

    /// A separate pool of the same kind, which starts up to `threads` threads on demand. If no
    /// thread can be started, it is this pool. In a simulation, only its name differs.
    #[must_use]
    pub fn sibling(&self, name: &str, threads: usize) -> Self {
        if let Kind::Simulated(disk) = &self.0 {
            let sibling = Simulated { name: name.to_owned(), ..Simulated::clone(disk) };
            return Self(Kind::Simulated(Arc::new(sibling)));
        }
        let Kind::Threads(_) = self.0 else { return self.clone() };
        let pool = Queue::start(name, 1, threads.max(1), SIBLING_QUEUE);
        pool.map_or_else(|_| self.clone(), |pool| Self(Kind::Threads(Arc::new(pool))))
    }

    /// The number of cores that jobs can run on. It is 1 in a simulation.
    #[must_use]
    pub fn parallelism(&self) -> usize {
        let Kind::Threads(_) = self.0 else { return 1 };
        thread::available_parallelism().map_or(1, usize::from)
    }

    /// A number that changes whenever a job starts, or `None` if no job waits for a thread. It never
    /// blocks: a locked queue yields a constant, because a stuck thread may hold the lock.
    #[must_use]
    pub fn progress(&self) -> Option<u64> {
        let Kind::Threads(pool) = &self.0 else { return None };
        let Some(jobs) = pool.0.jobs.try_lock() else { return Some(u64::MAX) };
        (!jobs.waiting.is_empty()).then_some(jobs.started)
    }

    /// The pool's load. `None` in a simulation, and if a stuck thread holds the queue's lock.
    #[must_use]
    pub fn usage(&self) -> Option<PoolUsage> {
        let Kind::Threads(pool) = &self.0 else { return None };
        let (name, threads) = (pool.0.name.clone(), pool.0.threads_max);
        let mut jobs = pool.0.jobs.try_lock_for(Duration::from_millis(100))?;
        jobs.count_busy_time();
        Some(PoolUsage { name, threads, queued: jobs.waiting.len(), busy: jobs.busy })
    }

    /// Queues `job` without waiting for capacity, so the caller must bound the number of its jobs.
    /// The job never runs within this call, and it may use the caller's async runtime.
    pub fn spawn(&self, job: impl FnOnce() + Send + 'static) {
        self.spawn_next(job);
        if let Kind::Threads(pool) = &self.0 {
            pool.0.wake();
        }
    }

    /// Like [`Self::spawn`], but wakes no thread. Only for the last statement of a job of this pool,
    /// whose thread then takes the new job.
    pub fn spawn_next(&self, job: impl FnOnce() + Send + 'static) {
        match &self.0 {
            Kind::Inline => spawn_task(None, Box::new(job)),
            Kind::Simulated(disk) => {
                spawn_task(Some(disk.delay() + disk.injected_delay()), Box::new(job));
            }
            Kind::Threads(pool) => {
                let runtime = Handle::current();
                let job = move || {
                    let _entered = runtime.enter();
                    job();
                };
                pool.0.jobs.lock().waiting.push_back((Box::new(job), None));
            }
        }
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
        Self::stalled(seed, slowest, further, Arc::new(|_| Duration::ZERO))
    }

    /// As [`Self::slowed`]. `stall` also delays the jobs of this pool and of its siblings.
    #[must_use]
    pub fn stalled(seed: u64, slowest: Duration, further: FurtherDelay, stall: PoolStall) -> Self {
        let (rng, name) = (Arc::new(Mutex::new(SmallRng::seed_from_u64(seed))), String::new());
        Self(Kind::Simulated(Arc::new(Simulated { rng, slowest, further, name, stall })))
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
                let task = disk.start(Box::new(move || Box::new(job())));
                let result = task.await.map_err(|_| BlockingStopped)?;
                Ok(*result.downcast().expect("the task returns the result of this job"))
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

fn spawn_task(delay: Option<Duration>, job: Job) {
    tokio::spawn(async move {
        if let Some(delay) = delay {
            time::sleep(delay).await;
        }
        job();
    });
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
    async fn a_sibling_grows_on_demand_and_is_independent_of_its_parent() {
        let parent = Blocking::threads("parent", 1, 1).unwrap();
        let sibling = parent.sibling("sibling", 3);
        let barrier = Arc::new(std::sync::Barrier::new(4));
        let pools = [&parent, &sibling, &sibling, &sibling];
        let mut results = Vec::new();
        for pool in pools {
            let (barrier, (started, has_started)) = (Arc::clone(&barrier), oneshot::channel());
            let (done, result) = oneshot::channel();
            pool.spawn(move || {
                started.send(()).unwrap();
                barrier.wait();
                done.send(Handle::try_current().is_ok()).unwrap();
            });
            has_started.await.unwrap();
            results.push(result);
        }
        assert_eq!(futures::future::join_all(results).await, [const { Ok(true) }; 4]);
    }

    #[tokio::test]
    async fn usage_includes_a_job_that_has_not_finished() {
        let pool = Blocking::threads("test", 1, 1).unwrap();
        let usage = || std::iter::repeat_with(|| pool.usage()).flatten().next().unwrap();
        assert_eq!(usage().busy, Duration::ZERO);
        let (started, has_started) = oneshot::channel();
        let (release, released) = std::sync::mpsc::channel::<()>();
        pool.spawn(move || {
            started.send(()).unwrap();
            released.recv().unwrap_err();
        });
        has_started.await.unwrap();
        pool.spawn(|| {});
        time::sleep(Duration::from_millis(5)).await;
        let blocked = usage();
        assert_eq!((blocked.threads, blocked.queued), (1, 1));
        assert!(blocked.busy >= Duration::from_millis(5), "{blocked:?}");
        drop(release);
    }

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
