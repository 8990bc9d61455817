//! Spaces the journal commits of a log directory, so that each serves more writes. No I/O.
//!
//! Without a pause, a steady stream of small writes keeps the disk syncing all the time. That uses up
//! a volume's operations per second, and costs a round of wake-ups and packets per sync.
//!
//! A pause helps only if writes arrive during it. The pacer therefore starts when a write arrives
//! during a commit, which a lone writer never causes, and stops when its pauses gather nothing.

use std::time::Duration;

use tokio::time::Instant;

/// Commits start at most once in this many times their own duration,
const INTERVAL_COMMITS: u32 = 8;
/// or in this time.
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
    /// A moving average of the small commits.
    commit_time: Duration,
    /// The earliest start of the next commit.
    not_before: Option<Instant>,
    /// Commits are paced while this is positive.
    credit: u32,
    backoff: u32,
}

impl Pacer {
    /// How long the next appends and their commit wait.
    pub(super) fn pause(&self, now: Instant) -> Duration {
        self.not_before.map_or(Duration::ZERO, |at| at.saturating_duration_since(now))
    }

    /// A commit of about `bytes` starts.
    pub(super) fn handle_started(&mut self, now: Instant, bytes: u64) {
        let interval = (self.commit_time * INTERVAL_COMMITS).min(INTERVAL_MAX);
        self.not_before = (self.credit > 0 && bytes < LARGE_COMMIT_BYTES).then(|| now + interval);
    }

    /// That commit took `duration`. `was_concurrent` if a write arrived meanwhile.
    pub(super) fn handle_committed(
        &mut self,
        duration: Duration,
        bytes: u64,
        was_concurrent: bool,
    ) {
        if bytes < LARGE_COMMIT_BYTES {
            // One stall must not lengthen many pauses.
            self.commit_time = (self.commit_time * 7 + duration.min(INTERVAL_MAX)) / 8;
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

    /// Runs 1,000 commits, and returns how many were delayed and the last pause.
    fn run(commit: Duration, bytes: u64, is_concurrent: bool, is_useful: bool) -> (u32, Duration) {
        let (mut pacer, mut now) = (Pacer::default(), Instant::now());
        let (mut delayed, mut pause) = (0, Duration::ZERO);
        for _ in 0..1_000 {
            pause = pacer.pause(now);
            if !pause.is_zero() {
                (delayed, now) = (delayed + 1, now + pause);
                pacer.handle_paused(is_useful);
            }
            pacer.handle_started(now, bytes);
            now += commit;
            pacer.handle_committed(commit, bytes, is_concurrent);
        }
        (delayed, pause)
    }

    #[test]
    fn a_lone_writer_and_large_commits_never_wait() {
        assert_eq!(run(COMMIT, 1_000, false, true).0, 0);
        assert_eq!(run(COMMIT, LARGE_COMMIT_BYTES, true, true).0, 0);
    }

    #[test]
    fn the_pause_follows_the_speed_of_the_disk_up_to_a_limit() {
        let pause = |commit| run(commit, 1_000, true, true).1;
        assert!(pause(COMMIT).abs_diff(COMMIT * (INTERVAL_COMMITS - 1)) < COMMIT / 100);
        assert!(pause(COMMIT / 10) < COMMIT);
        assert_eq!(pause(INTERVAL_MAX / 2), INTERVAL_MAX / 2);
        assert_eq!(pause(INTERVAL_MAX * 2), Duration::ZERO);
    }

    #[test]
    fn pauses_that_gather_nothing_become_rare() {
        assert!((1..=1_000 / BACKOFF_COMMITS + 1).contains(&run(COMMIT, 1_000, true, false).0));
    }
}
