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
        assert!(outcome.disk_bytes_per_byte < 1.05 && outcome.trials <= 5, "{disk:?} {outcome:?}");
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
