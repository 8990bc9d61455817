//! Estimates the processor time of encryption, packets and timers.
//!
//! Reading a thread's clock is a system call, so only some steps are measured, and count for the others.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use rustix::time::{ClockId, clock_gettime};

/// One step in this many is measured. It is prime, because steps of different kinds alternate.
const SAMPLING: u32 = 13;

/// The total of all endpoints of a node, in nanoseconds.
#[derive(Debug, Clone, Default)]
pub(crate) struct Meter(Arc<AtomicU64>);

impl Meter {
    pub(crate) fn seconds(&self) -> f64 {
        self.0.load(Relaxed) as f64 / 1e9
    }

    /// Measures until the result is dropped, if this step is sampled. `steps` is the caller's count.
    pub(super) fn start(&self, steps: &mut u32) -> Option<Sample<'_>> {
        *steps = (*steps + 1) % SAMPLING;
        (*steps == 0).then(|| Sample { meter: self, started_ns: thread_ns() })
    }
}

pub(super) struct Sample<'a> {
    meter: &'a Meter,
    started_ns: u64,
}

impl Drop for Sample<'_> {
    fn drop(&mut self) {
        let took_ns = thread_ns().saturating_sub(self.started_ns);
        self.meter.0.fetch_add(took_ns * u64::from(SAMPLING), Relaxed);
    }
}

/// The processor time of this thread.
fn thread_ns() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let (seconds, rest) = (u64::try_from(time.tv_sec), u64::try_from(time.tv_nsec));
    seconds.unwrap_or(0) * 1_000_000_000 + rest.unwrap_or(0)
}
