//! Tells a metadata disk that is slow from one that hangs.
//!
//! A follower whose disk hangs falls silent, so that it is fenced. Fencing and unfencing are writes
//! too, so a disk that is merely slow would repeat that for as long as the fault lasts, and its sole
//! replicas would be leaderless each time. Writes that were slow but completed therefore extend the
//! time for which the follower responds to heartbeats. Safety rests on no timeout.

use ottla_core::base::Planted;

/// The extension is this multiple of the longest recent write, because a write can wait for another.
const FACTOR: u64 = 2;
/// Its limit, in election timeouts. With the default settings, the broker's lease lasts longer.
const EXTENSION_MAX_ELECTIONS: u64 = 9;
/// For how many election timeouts a write counts.
const MEMORY_ELECTIONS: u64 = 60;

/// The longest recent write. Times are in ticks.
#[derive(Debug)]
pub(super) struct SlowWrites {
    election_ticks: u64,
    extension_ticks: u64,
    expires: u64,
}

impl SlowWrites {
    pub(super) const fn new(election_ticks: usize) -> Self {
        Self { election_ticks: election_ticks as u64, extension_ticks: 0, expires: 0 }
    }

    /// A write that was requested at `since` is durable.
    pub(super) fn record(&mut self, since: u64, now: u64) {
        if Planted::of_process(&[((), "slow-metadata-disk-counts-as-hung")]).is(()) {
            return;
        }
        let ticks = (FACTOR * (now - since)).min(EXTENSION_MAX_ELECTIONS * self.election_ticks);
        // A write of similar length renews it, so that it does not expire during a steady fault.
        let current = self.extension_ticks(now);
        if FACTOR * ticks >= current {
            self.extension_ticks = ticks.max(current);
            self.expires = now + MEMORY_ELECTIONS * self.election_ticks;
        }
    }

    pub(super) const fn extension_ticks(&self, now: u64) -> u64 {
        if now < self.expires { self.extension_ticks } else { 0 }
    }
}
