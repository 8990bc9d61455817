//! Chooses between the journal and a segment's own sync by what each costs on this disk. No I/O.
//!
//! The journal writes a flush's bytes twice, and a segment's sync spends several disk operations on one
//! log. A flush goes to the journal if its bytes take less time there than those operations do.
//!
//! On a saturated disk every operation waits in the same queue, so durations do not show whether it is
//! short of operations or of bandwidth. The journal then gets all flushes on trial, and keeps them
//! while it is faster than the syncs were.

use std::time::Duration;

use tokio::time::Instant;

use super::FLUSH_THREADS;

/// The limit until both costs are known.
const INITIAL_BYTES: f64 = 262_144.0;
/// Below this, hundreds of logs would wait for their syncs while the journal is idle.
const MIN_BYTES: f64 = 65_536.0;
/// A smaller commit shows the disk's latency rather than its bandwidth.
const COMMIT_MIN_BYTES: u64 = 256 << 10;
/// A larger sync shows the disk's bandwidth rather than the cost of its operations.
const SYNC_MAX_BYTES: u64 = 1 << 20;
/// Rates are measured over this much time of the disk.
const WINDOW_SECONDS: f64 = 0.25;
/// A disk is saturated if all threads together take longer than this per sync,
const SLOW_SYNC_SECONDS: f64 = 0.002;
/// and longer than this many waits of an append. Otherwise the threads may only lack a core.
const SLOW_SYNC_WAITS: f64 = 1.5;
/// A trial fails if the journal is not this much faster than the syncs were,
const TRIAL_GAIN: f64 = 1.2;
/// in this many consecutive windows.
const TRIAL_SLOW_WINDOWS: u32 = 3;
/// The time from the start of a trial to its end, and to the earliest start of the next.
const TRIAL_PERIOD: Duration = Duration::from_secs(60);

/// Moving averages of the recent commits and syncs.
#[derive(Debug, Default)]
pub(super) struct Costs {
    commit: Option<Cost>,
    sync: Option<Cost>,
    /// The commits during a trial, and otherwise the syncs since a thread was last idle.
    window: Window,
    trial: Option<Trial>,
    /// How long appends wait for their thread.
    append_wait: Duration,
}

#[derive(Debug, Default)]
struct Window {
    bytes: u64,
    seconds: f64,
    count: u32,
}

impl Window {
    /// Once it is complete, returns the bytes per second and the mean duration, and starts again.
    fn add(&mut self, bytes: u64, duration: Duration) -> Option<(f64, f64)> {
        self.bytes += bytes;
        self.seconds += duration.as_secs_f64();
        self.count += 1;
        (self.seconds >= WINDOW_SECONDS).then(|| {
            let Self { bytes, seconds, count } = std::mem::take(self);
            (bytes as f64 / seconds, seconds / f64::from(count))
        })
    }
}

#[derive(Debug, Clone, Copy)]
struct Trial {
    /// The bytes per second of the syncs before it.
    sync_rate: f64,
    slow_windows: u32,
    ends: Instant,
}

#[derive(Debug, Clone, Copy)]
struct Cost {
    bytes: f64,
    seconds: f64,
}

impl Cost {
    fn add(average: &mut Option<Self>, bytes: u64, duration: Duration) {
        let new = Self { bytes: bytes as f64, seconds: duration.as_secs_f64() };
        let old = average.unwrap_or(new);
        let mix = |old: f64, new: f64| old + (new - old) / 16.0;
        *average =
            Some(Self { bytes: mix(old.bytes, new.bytes), seconds: mix(old.seconds, new.seconds) });
    }
}

impl Costs {
    pub(super) fn handle_committed(&mut self, bytes: u64, duration: Duration, now: Instant) {
        self.expire_trial(now);
        if bytes < COMMIT_MIN_BYTES || duration.is_zero() {
            return;
        }
        Cost::add(&mut self.commit, bytes, duration);
        if self.saves_operations()
            && let Some(trial) = &mut self.trial
            && let Some((rate, _)) = self.window.add(bytes, duration)
        {
            let is_slow = rate < trial.sync_rate * TRIAL_GAIN;
            trial.slow_windows = if is_slow { trial.slow_windows + 1 } else { 0 };
        }
    }

    /// A segment's sync took `duration`, while `concurrent` syncs shared the disk.
    pub(super) fn handle_synced(
        &mut self,
        bytes: u64,
        duration: Duration,
        concurrent: usize,
        now: Instant,
    ) {
        self.expire_trial(now);
        if bytes > SYNC_MAX_BYTES {
            return;
        }
        let duration = duration / concurrent.max(1) as u32;
        Cost::add(&mut self.sync, bytes, duration);
        if self.trial.is_some() {
            return;
        }
        if concurrent < FLUSH_THREADS {
            self.window = Window::default();
        } else if let Some((sync_rate, seconds)) = self.window.add(bytes, duration)
            && seconds > SLOW_SYNC_SECONDS.max(SLOW_SYNC_WAITS * self.append_wait.as_secs_f64())
        {
            self.trial = Some(Trial { sync_rate, slow_windows: 0, ends: now + TRIAL_PERIOD });
        }
    }

    pub(super) fn handle_append_waited(&mut self, wait: Duration) {
        self.append_wait = (self.append_wait * 63 + wait) / 64;
    }

    fn expire_trial(&mut self, now: Instant) {
        if self.trial.take_if(|trial| now >= trial.ends).is_some() {
            self.window = Window::default();
        }
    }

    /// Whether the disk appears to be short of operations rather than of bandwidth.
    pub(super) fn saves_operations(&self) -> bool {
        self.trial.is_some_and(|trial| trial.slow_windows < TRIAL_SLOW_WINDOWS)
    }

    /// The largest flush for which the journal is cheaper.
    pub(super) fn journal_max_bytes(&self) -> u64 {
        if self.saves_operations() {
            return SYNC_MAX_BYTES;
        }
        let break_even = |(commit, sync): (Cost, Cost)| {
            sync.seconds * commit.bytes / commit.seconds - sync.bytes
        };
        self.commit.zip(self.sync).map_or(INITIAL_BYTES, break_even).max(MIN_BYTES) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit on a disk with this bandwidth, whose syncs take `operations` more than their bytes.
    fn limit_kib(mib_per_second: u64, operations: Duration) -> u64 {
        let transfer = |bytes: u64| Duration::from_secs(bytes) / (mib_per_second << 20) as u32;
        let (mut costs, now) = (Costs::default(), Instant::now());
        for _ in 0..100 {
            costs.handle_committed(2 << 20, transfer(2 << 20), now);
            costs.handle_synced(300 << 10, (transfer(300 << 10) + operations) * 4, 4, now);
            // Neither says anything about the break-even point.
            costs.handle_committed(4_096, Duration::from_secs(1), now);
            costs.handle_synced(100 << 20, Duration::from_secs(9), 1, now);
        }
        (costs.journal_max_bytes() + 512) >> 10
    }

    #[test]
    fn the_limit_rises_with_the_cost_of_a_sync_and_with_the_bandwidth() {
        assert_eq!(Costs::default().journal_max_bytes(), 256 << 10);
        assert_eq!(limit_kib(500, Duration::from_millis(1)), 512);
        assert_eq!(limit_kib(125, Duration::from_millis(1)), 128);
        assert_eq!(limit_kib(500, Duration::from_micros(20)), 64);
    }

    /// All threads sync 128 KiB at a time, `per_second` times in all.
    fn sync_for_a_second(costs: &mut Costs, per_second: u32, now: Instant) {
        let duration = Duration::from_secs(FLUSH_THREADS as u64) / per_second;
        (0..per_second).for_each(|_| costs.handle_synced(128 << 10, duration, FLUSH_THREADS, now));
    }

    #[test]
    fn syncs_that_are_slow_for_lack_of_a_core_start_no_trial() {
        let mut costs = Costs::default();
        (0..500).for_each(|_| costs.handle_append_waited(Duration::from_millis(4)));
        sync_for_a_second(&mut costs, 256, Instant::now());
        assert!(!costs.saves_operations());
    }

    #[test]
    fn a_saturated_disk_journals_everything_only_while_that_is_faster() {
        for (journal_mib_per_second, is_kept) in [(200, true), (32, false)] {
            let (mut costs, now) = (Costs::default(), Instant::now());
            sync_for_a_second(&mut costs, 5_000, now);
            assert!(!costs.saves_operations());
            sync_for_a_second(&mut costs, 256, now);
            assert_eq!(costs.journal_max_bytes(), SYNC_MAX_BYTES);
            let commit = Duration::from_secs(1) / journal_mib_per_second;
            (0..1_000).for_each(|_| costs.handle_committed(1 << 20, commit, now));
            sync_for_a_second(&mut costs, 256, now);
            assert_eq!(costs.saves_operations(), is_kept);
            costs.handle_committed(0, commit, now + TRIAL_PERIOD);
            assert!(!costs.saves_operations());
            sync_for_a_second(&mut costs, 256, now + TRIAL_PERIOD);
            assert!(costs.saves_operations());
        }
    }
}
