//! Slows a node's dials down while many of them are unanswered.
//!
//! On saturated hosts or links, responses arrive after the connect timeout. If every node then redials
//! all its peers at once, the handshakes keep the saturation up, and none of them ever completes. So
//! the timeout, the retransmissions and the pause between attempts all grow with the number of
//! unanswered peers, which bounds a node's rate of handshakes. No dial waits for another one.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use tokio::time::sleep;

use super::hello::Lane;

/// This many unanswered peers slow nothing down. Each further group adds one to the factor.
const GROUP: u32 = 4;
const FACTOR_MAX: u32 = 16;

/// The links that are dialing, or pausing after a failed dial. Bulk links are counted apart, so that
/// Raft's connections do not wait for theirs.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    bulk: AtomicU32,
    others: AtomicU32,
}

/// Counts one link until it is dropped.
#[derive(Debug)]
pub(super) struct Entry<'a>(&'a AtomicU32);

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Backlog {
    pub(super) fn enter(&self, lane: Lane) -> Entry<'_> {
        self.count(lane).fetch_add(1, Relaxed);
        Entry(self.count(lane))
    }

    /// How many times longer than usual the dials of `lane` wait.
    pub(super) fn factor(&self, lane: Lane) -> u32 {
        self.count(lane).load(Relaxed).div_ceil(GROUP).clamp(1, FACTOR_MAX)
    }

    /// Sleeps for `duration` times the factor, which may change meanwhile.
    pub(super) async fn sleep(&self, lane: Lane, duration: Duration) {
        for slept in 1.. {
            sleep(duration).await;
            if slept >= self.factor(lane) {
                break;
            }
        }
    }

    const fn count(&self, lane: Lane) -> &AtomicU32 {
        match lane {
            Lane::Bulk => &self.bulk,
            Lane::Control | Lane::Service | Lane::Probe => &self.others,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_factor_grows_with_the_unanswered_peers_of_one_lane() {
        let backlog = Backlog::default();
        let factors = [0, 4, 5, 20, 200].map(|peers| {
            let _entries: Vec<_> = (0..peers).map(|_| backlog.enter(Lane::Bulk)).collect();
            (backlog.factor(Lane::Bulk), backlog.factor(Lane::Control))
        });
        assert_eq!(factors, [(1, 1), (1, 1), (2, 1), (5, 1), (16, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_early_when_the_other_peers_respond() {
        let (backlog, started) = (Backlog::default(), Instant::now());
        let entries: Vec<_> = (0..40).map(|_| backlog.enter(Lane::Bulk)).collect();
        tokio::join!(backlog.sleep(Lane::Bulk, SECOND), async {
            sleep(SECOND * 5 / 2).await;
            drop(entries);
        });
        assert_eq!(started.elapsed(), 3 * SECOND);
    }
}
