//! Slows a node's handshakes down while many of its dials are unanswered.
//!
//! On saturated hosts or links, responses arrive after the connect timeout. If every node then redials
//! all its peers, the handshakes and their retransmissions keep the queues full, and none of them ever
//! completes. So timeouts and pauses grow with the number of unanswered peers, which bounds a node's
//! rate of handshakes. No dial waits for another one.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use ottla_core::base::Planted;
use tokio::time::sleep;

/// This many unanswered peers slow nothing down. Each further group adds one to the factor.
const GROUP: u32 = 4;
const FACTOR_MAX: u32 = 16;
/// Raises a handshake's assumed round-trip time to a second.
const RETRANSMISSION_FACTOR_MAX: u32 = 50;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The links that are dialing, or pausing after a failed dial.
    unanswered: AtomicU32,
    /// Those of them that have failed before.
    failed: AtomicU32,
}

/// Counts one link until it is dropped.
#[derive(Debug)]
pub(super) struct Entry<'a> {
    backlog: &'a Backlog,
    has_failed: bool,
}

impl Entry<'_> {
    pub(super) fn record_failure(&mut self) {
        if !std::mem::replace(&mut self.has_failed, true) {
            self.backlog.failed.fetch_add(1, Relaxed);
        }
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.backlog.unanswered.fetch_sub(1, Relaxed);
        self.backlog.failed.fetch_sub(self.has_failed.into(), Relaxed);
    }
}

fn factor_of(links: &AtomicU32) -> u32 {
    if Planted::of_process(&[((), "dials-without-backoff")]).is(()) {
        return 1;
    }
    links.load(Relaxed).div_ceil(GROUP).clamp(1, FACTOR_MAX)
}

impl Backlog {
    pub(super) fn enter(&self) -> Entry<'_> {
        self.unanswered.fetch_add(1, Relaxed);
        Entry { backlog: self, has_failed: false }
    }

    /// How many times longer than usual timeouts and pauses are.
    pub(super) fn factor(&self) -> u32 {
        factor_of(&self.unanswered)
    }

    /// How many times later than usual a handshake's packets are retransmitted. That also extends its
    /// idle timeout (RFC 9000, 10.1). Only failures count, because a new quorum leader's many first
    /// dials must recover quickly from a lost packet.
    pub(super) fn retransmission_factor(&self) -> u32 {
        factor_of(&self.failed).pow(2).min(RETRANSMISSION_FACTOR_MAX)
    }

    /// Sleeps for `duration` times the factor, which may change meanwhile.
    pub(super) async fn sleep(&self, duration: Duration) {
        for slept in 1.. {
            sleep(duration).await;
            if slept >= self.factor() {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn timeouts_grow_with_unanswered_dials_and_retransmissions_only_with_failed_ones() {
        let backlog = Backlog::default();
        let factors = [200, 20, 5, 4, 0].map(|peers| {
            let mut entries: Vec<_> = (0..peers).map(|_| backlog.enter()).collect();
            assert_eq!(backlog.retransmission_factor(), 1);
            entries.iter_mut().for_each(Entry::record_failure);
            entries.iter_mut().for_each(Entry::record_failure);
            (backlog.factor(), backlog.retransmission_factor())
        });
        assert_eq!(factors, [(16, 50), (5, 25), (2, 4), (1, 1), (1, 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_early_when_the_other_peers_respond() {
        let (backlog, started) = (Backlog::default(), Instant::now());
        let entries: Vec<_> = (0..40).map(|_| backlog.enter()).collect();
        tokio::join!(backlog.sleep(SECOND), async {
            sleep(SECOND * 5 / 2).await;
            drop(entries);
        });
        assert_eq!(started.elapsed(), 3 * SECOND);
    }
}
