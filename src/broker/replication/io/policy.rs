//! Decides how the bytes of one log directory reach its disk. No I/O; the time is an argument.
//!
//! A disk is short of either bandwidth or operations, and each has its [`Plan`]. The default saves
//! bandwidth: only small flushes go through the journal, which writes them twice. Under saturation
//! flushes queue, and so grow until they bypass it.
//!
//! Durations do not show which resource a saturated disk lacks, because all operations wait in one
//! queue. So if small operations are slow, the policy tries the plan that saves operations, and keeps
//! it for as long as it is clearly better. Each trial with the same result doubles the time to the next.
//!
//! Invariants:
//! - The default plan delays no flush.
//! - No pause is longer than [`PAUSE_MAX`]. The caller's timer adds its tick.

use std::time::Duration;

use tokio::time::Instant;

/// The plan is reviewed after each window of at least this length.
const WINDOW: Duration = Duration::from_millis(500);
/// The disk is saturated if flushes take this long, in this many successive windows. One stall
/// spoils two: its own, and that of the flushes that have queued behind it.
const SLOW_FLUSH: Duration = Duration::from_millis(10);
const SLOW_WINDOWS: u32 = 3;
/// Operations of this size use most of any disk's bandwidth, so saving some cannot pay.
const LARGE_OPERATION_BYTES: f64 = 524_288.0;
/// A trial is judged by about this many of its latest windows, and not before it has had as many.
const TRIAL_WINDOWS: u32 = 3;
/// It succeeds with this multiple of the throughput, or this fraction of the delay.
const RATE_GAIN: f64 = 1.2;
const DELAY_GAIN: f64 = 1.0 / 3.0;
/// How long the result of a trial stands at first, and how often that doubles.
const RESULT_LIFETIME: Duration = Duration::from_secs(30);
const DOUBLINGS_MAX: u32 = 3;
/// The longest interval between the starts of two commits.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(4);
/// No pause follows a commit of this size, which was worth its sync.
const LARGE_COMMIT_BYTES: u64 = 128 << 10;

/// How a directory writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Plan {
    /// A larger flush syncs its segment instead of using the journal.
    pub(super) journal_max_bytes: u64,
    /// A segment is synced in the background once it has this many bytes that only the journal has
    /// synced. With `None`, all are synced together when a journal file is full.
    pub(super) writeback_bytes: Option<u64>,
    /// If more logs than this wait for a sync, one sync of the volume serves them.
    pub(super) synced_each_max: usize,
}

/// A segment's sync costs two or three operations, in which an SSD writes about 64 KiB.
const SAVE_BANDWIDTH: Plan =
    Plan { journal_max_bytes: 64 << 10, writeback_bytes: Some(256 << 10), synced_each_max: 100 };
const SAVE_OPERATIONS: Plan =
    Plan { journal_max_bytes: 1 << 20, writeback_bytes: None, synced_each_max: 16 };

/// A commit or a sync that an acknowledgement has waited for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flush {
    pub(super) bytes: u64,
    /// From its oldest request to its end.
    pub(super) delay: Duration,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Policy {
    window: Window,
    /// Without a trial, the best of the successive windows of saturation. During one, their average.
    recent: Summary,
    trial: Option<Trial>,
    /// Whether the last trial has succeeded, and how many before it had the same result.
    last_result: Option<(bool, u32)>,
    /// The earliest start of the next trial, and of the next commit.
    next_trial: Option<Instant>,
    next_commit: Option<Instant>,
    /// A moving average of how long appends wait for their thread.
    append_wait: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Trial {
    /// What the default plan achieved before it.
    baseline: Performance,
    started: Instant,
}

#[derive(Debug, Default)]
struct Window {
    started: Option<Instant>,
    bytes: u64,
    operations: u32,
    delay_seconds: f64,
    delay_squares: f64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Performance {
    bytes_per_second: f64,
    operations_per_second: f64,
    /// Each flush is weighted by its own delay, because more writes arrive during a long one.
    delay_seconds: f64,
}

#[derive(Debug, Default)]
struct Summary {
    value: Performance,
    windows: u32,
}

impl Policy {
    pub(super) const fn plan(&self) -> Plan {
        if self.trial.is_some() { SAVE_OPERATIONS } else { SAVE_BANDWIDTH }
    }

    /// How long a commit waits whose requests have arrived during the previous one.
    pub(super) fn pause(&self, now: Instant) -> Duration {
        self.next_commit.map_or(Duration::ZERO, |at| at.saturating_duration_since(now))
    }

    pub(super) fn handle_append_waited(&mut self, wait: Duration) {
        self.append_wait = (self.append_wait * 63 + wait) / 64;
    }

    /// A volume that limits its operations serves a burst and then stalls. Commits therefore stay a
    /// fifth below the rate that it has served.
    pub(super) fn handle_committed(&mut self, flush: Flush, started: Instant, now: Instant) {
        self.next_commit = self.trial.filter(|_| flush.bytes < LARGE_COMMIT_BYTES).map(|trial| {
            let seconds = 1.25 / trial.baseline.operations_per_second;
            started + Duration::from_secs_f64(seconds.min(PAUSE_MAX.as_secs_f64()))
        });
        self.handle_flushed(flush, now);
    }

    pub(super) fn handle_flushed(&mut self, flush: Flush, now: Instant) {
        let Some(performance) = self.window.add(flush, now) else { return };
        if self.trial.is_none() && !self.may_lack_operations(performance) {
            self.recent = Summary::default();
            return;
        }
        if self.trial.is_some() {
            self.recent.add(performance);
        } else {
            self.recent.keep_best(performance);
        }
        let Summary { value: recent, windows } = self.recent;
        if let Some(Trial { baseline, started }) = self.trial {
            let is_better = recent.bytes_per_second >= RATE_GAIN * baseline.bytes_per_second
                || recent.delay_seconds <= DELAY_GAIN * baseline.delay_seconds;
            if windows >= TRIAL_WINDOWS && (!is_better || now >= started + self.lifetime(true)) {
                self.end_trial(is_better, now);
            }
        } else if windows >= SLOW_WINDOWS {
            if self.next_trial.is_none_or(|at| now >= at) {
                self.trial = Some(Trial { baseline: recent, started: now });
            }
            self.recent = Summary::default();
        }
    }

    fn may_lack_operations(&self, performance: Performance) -> bool {
        let Performance { bytes_per_second, operations_per_second, delay_seconds } = performance;
        delay_seconds >= SLOW_FLUSH.as_secs_f64()
            && bytes_per_second < LARGE_OPERATION_BYTES * operations_per_second
            // If a thread waits as long for a core, the operations may not be what is slow.
            && 1.5 * self.append_wait.as_secs_f64() * operations_per_second < 1.0
    }

    fn end_trial(&mut self, is_better: bool, now: Instant) {
        self.next_trial = (!is_better).then(|| now + self.lifetime(false));
        self.last_result = Some((is_better, self.repetitions(is_better)));
        self.trial = None;
        self.next_commit = None;
        self.recent = Summary::default();
    }

    fn lifetime(&self, is_better: bool) -> Duration {
        RESULT_LIFETIME * (1 << self.repetitions(is_better))
    }

    fn repetitions(&self, is_better: bool) -> u32 {
        let same = self.last_result.filter(|(was_better, _)| *was_better == is_better);
        same.map_or(0, |(_, repetitions)| DOUBLINGS_MAX.min(repetitions + 1))
    }
}

impl Window {
    /// Once the window is complete, returns its performance and starts the next.
    fn add(&mut self, flush: Flush, now: Instant) -> Option<Performance> {
        let length = now - *self.started.get_or_insert(now);
        let delay = flush.delay.as_secs_f64();
        self.bytes += flush.bytes;
        self.operations += 1;
        self.delay_seconds += delay;
        self.delay_squares += delay * delay;
        (length >= WINDOW).then(|| {
            let ended = std::mem::replace(self, Self { started: Some(now), ..Self::default() });
            Performance {
                bytes_per_second: ended.bytes as f64 / length.as_secs_f64(),
                operations_per_second: f64::from(ended.operations) / length.as_secs_f64(),
                delay_seconds: ended.delay_squares / ended.delay_seconds.max(f64::MIN_POSITIVE),
            }
        })
    }
}

impl Summary {
    /// A window may include a stall or an idle time, and the trial must not win against those.
    fn keep_best(&mut self, new: Performance) {
        let old = if self.windows == 0 { new } else { self.value };
        self.windows = self.windows.saturating_add(1);
        self.value = Performance {
            bytes_per_second: old.bytes_per_second.max(new.bytes_per_second),
            operations_per_second: old.operations_per_second.max(new.operations_per_second),
            delay_seconds: old.delay_seconds.min(new.delay_seconds),
        };
    }

    fn add(&mut self, new: Performance) {
        self.windows = self.windows.saturating_add(1);
        let weight = f64::from(self.windows.min(TRIAL_WINDOWS)).recip();
        let mix = |old: &mut f64, new: f64| *old += (new - *old) * weight;
        mix(&mut self.value.bytes_per_second, new.bytes_per_second);
        mix(&mut self.value.operations_per_second, new.operations_per_second);
        mix(&mut self.value.delay_seconds, new.delay_seconds);
    }
}

#[cfg(test)]
mod tests {
    //! The policy against modelled disks and loads.
    //!
    //! A round flushes all logs that have bytes, one after the other. The journal's second write is charged
    //! with the first, and takes one operation per MiB.

    use super::*;

    const MIB: f64 = 1_048_576.0;
    const RUN: Duration = Duration::from_secs(300);
    /// The time that a round takes apart from the disk.
    const OVERHEAD: Duration = Duration::from_micros(300);

    #[derive(Debug, Clone, Copy)]
    struct Disk {
        mib_per_second: f64,
        /// The time of one operation.
        latency: Duration,
        /// The operations that it serves in each 100 ms before it stalls.
        burst: f64,
    }

    const NVME: Disk =
        Disk { mib_per_second: 2_000.0, latency: Duration::from_micros(15), burst: f64::INFINITY };
    /// 3,000 operations per second.
    const CLOUD: Disk =
        Disk { mib_per_second: 1_000.0, latency: Duration::from_micros(40), burst: 300.0 };
    /// The same, but its bandwidth runs out first.
    const NARROW_CLOUD: Disk = Disk { mib_per_second: 125.0, ..CLOUD };
    const HARD_DISK: Disk =
        Disk { mib_per_second: 150.0, latency: Duration::from_millis(4), burst: f64::INFINITY };

    #[derive(Debug, Clone, Copy)]
    enum Load {
        /// Bytes per second in records of 1 KiB, whatever the latency.
        Steady(f64),
        /// Producers that keep this many bytes in each round.
        Saturating(f64),
        /// One record after each acknowledgement.
        Lone,
    }

    #[derive(Debug, Default)]
    struct Outcome {
        mib_per_second: f64,
        disk_bytes_per_byte: f64,
        /// The share of the time in rounds of over [`SLOW_FLUSH`].
        stalled_share: f64,
        pause_max: Duration,
        trials: u32,
    }

    struct Model {
        disk: Disk,
        policy: Policy,
        /// Replaces the policy's plan.
        fixed: Option<Plan>,
        now: Instant,
        /// The operations that are left until `refill`.
        allowance: f64,
        refill: Instant,
    }

    impl Model {
        fn new(disk: Disk, fixed: Option<Plan>) -> Self {
            let now = Instant::now();
            Self { disk, policy: Policy::default(), fixed, now, allowance: 0.0, refill: now }
        }

        fn write(&mut self, bytes: f64, operations: f64) {
            if self.allowance <= 0.0 || self.now >= self.refill {
                self.now = self.now.max(self.refill);
                (self.allowance, self.refill) =
                    (self.disk.burst, self.now + Duration::from_millis(100));
            }
            self.allowance -= operations;
            self.now += Duration::from_secs_f64(bytes / MIB / self.disk.mib_per_second)
                .max(self.disk.latency.mul_f64(operations));
        }

        fn run(&mut self, logs: u32, load: Load) -> Outcome {
            let (start, mut outcome) = (self.now, Outcome::default());
            let (mut taken_at, mut total, mut written) = (start, 0.0, 0.0);
            while self.now < start + RUN {
                let (requested, had_trial) = (self.now, self.policy.trial.is_some());
                if self.fixed.is_none() && !matches!(load, Load::Lone) {
                    let pause = self.policy.pause(self.now);
                    outcome.pause_max = outcome.pause_max.max(pause);
                    self.now += pause;
                }
                let bytes = match load {
                    Load::Steady(rate) => {
                        self.now = self.now.max(taken_at + Duration::from_secs_f64(1_024.0 / rate));
                        // The producers' buffers are bounded.
                        (rate * (self.now - taken_at).as_secs_f64()).min(64.0 * MIB)
                    }
                    Load::Saturating(bytes) => bytes,
                    Load::Lone => 1_024.0,
                };
                taken_at = self.now;
                self.now += OVERHEAD;
                written += self.flush(bytes, logs.min((bytes / 1_024.0).ceil() as u32));
                total += bytes;
                outcome.trials += u32::from(self.policy.trial.is_some() && !had_trial);
                if self.now - taken_at > SLOW_FLUSH {
                    outcome.stalled_share += (self.now - requested).div_duration_f64(RUN);
                }
            }
            let mib_per_second = total / MIB / RUN.as_secs_f64();
            Outcome { mib_per_second, disk_bytes_per_byte: written / total, ..outcome }
        }

        /// Returns the bytes that the disk has written.
        fn flush(&mut self, bytes: f64, logs: u32) -> f64 {
            let (started, each) = (self.now, bytes / f64::from(logs));
            if each <= self.fixed.unwrap_or(self.policy.plan()).journal_max_bytes as f64 {
                self.write(2.0 * bytes, 2.0 + 2.0 * bytes / MIB);
                let flush = Flush { bytes: bytes as u64, delay: self.now - started };
                self.policy.handle_committed(flush, started, self.now);
                return 2.0 * bytes;
            }
            for _ in 0..logs {
                self.write(each, 3.0 + each / MIB);
                let flush = Flush { bytes: each as u64, delay: self.now - started };
                self.policy.handle_flushed(flush, self.now);
            }
            bytes
        }
    }

    fn run(disk: Disk, logs: u32, load: Load) -> Outcome {
        Model::new(disk, None).run(logs, load)
    }

    #[test]
    fn a_saturated_disk_gets_nearly_the_throughput_of_the_better_plan() {
        for disk in [NVME, CLOUD, NARROW_CLOUD, HARD_DISK] {
            for (logs, mib) in
                [(6, 1.0), (6, 16.0), (100, 8.0), (100, 16.0), (100, 48.0), (1_000, 16.0)]
            {
                let load = Load::Saturating(mib * MIB);
                let fixed = |plan| Model::new(disk, Some(plan)).run(logs, load).mib_per_second;
                let best = fixed(SAVE_BANDWIDTH).max(fixed(SAVE_OPERATIONS));
                let outcome = run(disk, logs, load);
                assert!(
                    outcome.mib_per_second >= 0.8 * best,
                    "{disk:?} {logs} {mib} {best} {outcome:?}"
                );
            }
        }
    }

    #[test]
    fn a_disk_that_lacks_bandwidth_writes_each_byte_about_once_and_trials_become_rare() {
        for disk in [NVME, NARROW_CLOUD] {
            let outcome = run(disk, 100, Load::Saturating(32.0 * MIB));
            assert!(
                outcome.disk_bytes_per_byte < 1.05 && outcome.trials <= 5,
                "{disk:?} {outcome:?}"
            );
        }
    }

    #[test]
    fn a_light_load_and_a_lone_writer_never_wait() {
        for disk in [NVME, CLOUD, HARD_DISK] {
            for load in [Load::Steady(100.0 * 1_024.0), Load::Lone] {
                assert_eq!(run(disk, 100, load).pause_max, Duration::ZERO, "{disk:?} {load:?}");
            }
        }
        assert_eq!(run(NVME, 100, Load::Steady(20.0 * MIB)).trials, 0);
    }

    #[test]
    fn short_pauses_replace_the_stalls_of_a_volume_that_limits_its_operations() {
        let load = Load::Steady(5.0 * MIB);
        assert!(Model::new(CLOUD, Some(SAVE_BANDWIDTH)).run(100, load).stalled_share > 0.2);
        let mut model = Model::new(CLOUD, None);
        let outcome = model.run(100, load);
        assert!(outcome.stalled_share < 0.02, "{outcome:?}");
        assert!((Duration::from_nanos(1)..=PAUSE_MAX).contains(&outcome.pause_max));

        model.disk = NVME;
        model.run(100, load);
        assert_eq!(model.run(100, load).pause_max, Duration::ZERO);
    }

    #[test]
    fn neither_one_stall_nor_a_lack_of_cores_starts_a_trial() {
        let mut model = Model::new(NVME, None);
        model.flush(1_024.0, 1);
        model.write(4_000.0 * MIB, 1.0);
        let flush = Flush { bytes: 1_024, delay: Duration::from_secs(2) };
        model.policy.handle_flushed(flush, model.now);
        // The next commit's oldest request has waited for all of it.
        model.policy.handle_flushed(flush, model.now);
        assert_eq!(model.run(100, Load::Steady(MIB)).trials, 0);

        let mut model = Model::new(CLOUD, None);
        (0..200).for_each(|_| model.policy.handle_append_waited(Duration::from_millis(5)));
        assert_eq!(model.run(100, Load::Saturating(16.0 * MIB)).trials, 0);
    }
}
