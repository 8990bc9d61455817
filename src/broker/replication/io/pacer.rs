//! Spaces the journal commits of a log directory while its disk is out of operations. No I/O.
//!
//! A volume that limits its operations per second serves a burst of commits quickly and then stalls.
//! When such stalls repeat, the pacer spreads the commits evenly, a little below the rate that the disk
//! has served. It shortens the interval again while there are none. Any other disk gets no pause:
//! writes that arrive during a commit share the next one anyway.
//!
//! A pause helps only if writes arrive during it. The pacer therefore also waits for a write to arrive
//! during a commit, which a lone writer never causes, and stops when its pauses gather nothing.

use std::time::Duration;

use tokio::time::Instant;

/// The disk is judged after each period of at least this length.
const PERIOD: Duration = Duration::from_millis(100);
/// A small commit that takes this long has stalled.
const STALL: Duration = Duration::from_millis(15);
/// Pacing starts after this many periods in a row with a stall.
const STALLED_PERIODS: u32 = 3;
/// Each [`PERIOD`] without a stall shortens the interval by this much.
const INTERVAL_STEP: Duration = Duration::from_micros(50);
/// The longest interval between the starts of two commits.
const INTERVAL_MAX: Duration = Duration::from_millis(4);
/// A commit of this size is worth its sync, so no pause follows it.
const LARGE_COMMIT_BYTES: u64 = 128 << 10;
/// The most useless pauses in a row.
const CREDIT_MAX: u32 = 8;
/// After useless pauses, this many commits with concurrent writes pass before the next attempt.
const BACKOFF_COMMITS: u32 = 64;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    period: Option<Period>,
    stalled_periods: u32,
    /// Zero while the disk has operations to spare.
    interval: Duration,
    /// The earliest start of the next commit.
    not_before: Option<Instant>,
    /// Commits are paced while this is positive.
    credit: u32,
    backoff: u32,
}

/// The commits since the disk was last judged.
#[derive(Debug, Clone, Copy)]
struct Period {
    started: Instant,
    commits: u32,
    has_stall: bool,
}

impl Pacer {
    /// How long the next commit waits.
    pub(super) fn pause(&self, now: Instant) -> Duration {
        self.not_before.map_or(Duration::ZERO, |at| at.saturating_duration_since(now))
    }

    /// A commit of about `bytes` starts.
    pub(super) fn handle_started(&mut self, now: Instant, bytes: u64) {
        let new = Period { started: now, commits: 0, has_stall: false };
        if let Some(ended) = self.period.take_if(|period| now - period.started >= PERIOD) {
            self.adapt(ended, now - ended.started);
        }
        self.period.get_or_insert(new).commits += 1;
        let is_paced = self.credit > 0 && bytes < LARGE_COMMIT_BYTES;
        self.not_before = is_paced.then(|| now + self.interval);
    }

    fn adapt(&mut self, period: Period, length: Duration) {
        if !period.has_stall {
            let steps = INTERVAL_STEP.mul_f64(length.div_duration_f64(PERIOD));
            (self.interval, self.stalled_periods) = (self.interval.saturating_sub(steps), 0);
            return;
        }
        self.stalled_periods = self.stalled_periods.saturating_add(1);
        if self.stalled_periods >= STALLED_PERIODS || !self.interval.is_zero() {
            self.interval = (length * 5 / 4 / period.commits).min(INTERVAL_MAX);
        }
    }

    /// That commit took `duration`. `was_concurrent` if a write arrived meanwhile.
    pub(super) fn handle_committed(
        &mut self,
        duration: Duration,
        bytes: u64,
        was_concurrent: bool,
    ) {
        if let Some(period) = &mut self.period {
            period.has_stall |= bytes < LARGE_COMMIT_BYTES && duration >= STALL;
        }
        if was_concurrent && self.credit == 0 {
            self.backoff = self.backoff.saturating_sub(1);
            self.credit = u32::from(self.backoff == 0);
        }
    }

    /// A pause has ended. `was_useful` if a write arrived in its second half. Writers that each wait
    /// for their acknowledgement arrive early, and a pause only slows them down.
    pub(super) fn handle_paused(&mut self, was_useful: bool) {
        if was_useful {
            self.credit = (self.credit + 1).min(CREDIT_MAX);
        } else if self.credit > 0 {
            self.credit -= 1;
            self.backoff = if self.credit == 0 { BACKOFF_COMMITS } else { 0 };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT: Duration = Duration::from_micros(200);
    const COMMITS: u32 = 5_000;

    /// A steady load of small writes on a disk that serves `limit` commits in each 100 ms.
    struct Load {
        pacer: Pacer,
        now: Instant,
        limit: u32,
        bytes: u64,
        is_concurrent: bool,
        is_useful: bool,
    }

    impl Load {
        fn new(limit: u32) -> Self {
            let (pacer, now) = (Pacer::default(), Instant::now());
            Self { pacer, now, limit, bytes: 1_000, is_concurrent: true, is_useful: true }
        }

        /// Runs [`COMMITS`] commits. Returns how many paused, and the share of the time in stalls.
        fn run(&mut self) -> (u32, f64) {
            let (started, mut refill, mut left) = (self.now, self.now, 0);
            let (mut paused, mut stalled) = (0, Duration::ZERO);
            for _ in 0..COMMITS {
                let pause = self.pacer.pause(self.now);
                if !pause.is_zero() {
                    (paused, self.now) = (paused + 1, self.now + pause);
                    self.pacer.handle_paused(self.is_useful);
                }
                let mut wait = Duration::ZERO;
                if left == 0 || self.now >= refill {
                    wait = refill.saturating_duration_since(self.now);
                    (refill, left) = (self.now + wait + Duration::from_millis(100), self.limit);
                }
                (left, stalled) = (left - 1, stalled + wait);
                self.commit(wait + COMMIT);
            }
            (paused, stalled.div_duration_f64(self.now - started))
        }

        fn commit(&mut self, duration: Duration) {
            self.pacer.handle_started(self.now, self.bytes);
            self.now += duration;
            self.pacer.handle_committed(duration, self.bytes, self.is_concurrent);
        }
    }

    #[test]
    fn a_disk_with_operations_to_spare_gets_no_pause_even_after_a_stall() {
        let mut load = Load::new(u32::MAX);
        for _ in 0..5 {
            load.commit(Duration::from_secs(2));
            assert_eq!(load.run().0, 0);
        }
    }

    #[test]
    fn commits_are_spread_evenly_for_as_long_as_the_disk_is_limited() {
        let mut load = Load::new(40);
        let (paused, stalled) = load.run();
        assert!(paused > COMMITS * 9 / 10 && stalled < 0.1, "{paused} pauses, {stalled} stalled");
        load.limit = u32::MAX;
        load.run();
        load.run();
        assert_eq!(load.run().0, 0);
    }

    #[test]
    fn a_lone_writer_and_large_commits_never_wait() {
        assert_eq!(Load { is_concurrent: false, ..Load::new(40) }.run().0, 0);
        assert_eq!(Load { bytes: LARGE_COMMIT_BYTES, ..Load::new(40) }.run().0, 0);
    }

    #[test]
    fn pauses_that_gather_nothing_become_rare() {
        let paused = Load { is_useful: false, ..Load::new(40) }.run().0;
        assert!((1..=COMMITS / BACKOFF_COMMITS + 1).contains(&paused), "{paused} pauses");
    }
}
