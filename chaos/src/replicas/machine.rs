//! How long the machine that all nodes share keeps anybody waiting: its disk, and its cores, one of
//! which a host may take from a virtual machine while the others go on.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use parking_lot::Mutex;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::time::Instant;

/// How often a probe does its work.
const EVERY: Duration = Duration::from_millis(10);
/// By how much that is late at least where it counts as a stall.
const STALL: Duration = Duration::from_millis(20);

/// Probes beside the nodes: one flushes a page, and one on each core does nothing but wake.
pub(super) struct Machine {
    disk: Probe,
    cores: Vec<Probe>,
}

impl Machine {
    pub(super) fn watch(directory: &Path) -> io::Result<Self> {
        let file = File::create(directory.join("disk"))?;
        let flush = move || file.write_all_at(&[1; 4096], 0).and_then(|()| file.sync_data());
        let allowed = sched_getaffinity(None)?;
        let cores = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).map(|core| {
            let mut only = CpuSet::new();
            only.set(core);
            Probe::start(move || Ok(sched_setaffinity(None, &only)?))
        });
        Ok(Self { disk: Probe::start(flush), cores: cores.collect() })
    }

    /// For how much of the time from `from` to `to` a flush was kept waiting.
    pub(super) fn disk_stalled(&self, from: Instant, to: Instant) -> Duration {
        self.disk.stalled(from, to)
    }

    /// For how much of it the worst core was not to be had.
    pub(super) fn core_stalled(&self, from: Instant, to: Instant) -> Duration {
        self.cores.iter().map(|core| core.stalled(from, to)).max().unwrap_or_default()
    }
}

/// A thread that does the same over and over.
struct Probe {
    /// From when until when that was overdue.
    stalls: Arc<Mutex<Vec<(Instant, Instant)>>>,
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Probe {
    fn start(work: impl Fn() -> io::Result<()> + Send + 'static) -> Self {
        let (stalls, over) = (Arc::<Mutex<Vec<_>>>::default(), Arc::<AtomicBool>::default());
        let (noted, ended) = (Arc::clone(&stalls), Arc::clone(&over));
        let probe = move || {
            let mut due = Instant::now();
            // One that fails excuses nothing from then on.
            while !ended.load(Relaxed) && work().is_ok() {
                let done = Instant::now();
                if done - due >= STALL {
                    noted.lock().push((due, done));
                }
                due = done + EVERY;
                thread::sleep(EVERY);
            }
        };
        Self { stalls, over, thread: Some(thread::spawn(probe)) }
    }

    fn stalled(&self, from: Instant, to: Instant) -> Duration {
        let stalls = self.stalls.lock();
        stalls.iter().map(|(begun, ended)| to.min(*ended).duration_since(from.max(*begun))).sum()
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.over.store(true, Relaxed);
        // It has nothing to say.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
