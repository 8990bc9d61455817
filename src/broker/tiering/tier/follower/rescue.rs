//! Decides when a follower requests the leadership, because the bucket has lost records that it has.
//!
//! Only a leader uploads, and it may have evicted those records or never had them. A follower cannot
//! see that, so it first leaves the leader time to replace the object.

use std::ops::Range;

use ottla_core::base::{Backoff, LeaderEpoch, Offset};

use crate::tier::{
    policy::{Now, Policy},
    replica::Replica,
};

/// How long the damage must persist under one leader.
const GRACE_MS: u64 = 10_000;
/// The pause after a request doubles, so that replicas which all fail to upload rarely take turns.
const BACKOFF: Backoff = Backoff::from_millis(5_000, 3_600_000);

#[derive(Debug, Default)]
pub(crate) struct Rescue {
    lost: Option<Lost>,
    /// The requests for this offset so far.
    requests: u32,
    paused_until_ms: u64,
}

/// The offset whose read-back has failed.
#[derive(Debug, Clone, Copy)]
struct Lost {
    offset: Offset,
    leader_epoch: LeaderEpoch,
    first_seen_ms: u64,
    last_seen_ms: u64,
    grace_ms: u64,
}

impl Rescue {
    pub(crate) fn handle_damage(&mut self, offset: Offset, leader_epoch: LeaderEpoch, now: Now) {
        self.record(offset, leader_epoch, GRACE_MS, now);
    }

    /// The partition has no object, although records from `offset` on are due for eviction. That is
    /// a loss once the leader must have uploaded them, which a copy lag can delay indefinitely.
    pub(crate) fn handle_empty_directory(
        &mut self,
        offset: Offset,
        leader_epoch: LeaderEpoch,
        policy: &Policy,
        now: Now,
    ) {
        if policy.lag.is_none() && policy.uploads {
            self.record(
                offset,
                leader_epoch,
                policy.upload_interval_ms.saturating_add(GRACE_MS),
                now,
            );
        }
    }

    fn record(&mut self, offset: Offset, leader_epoch: LeaderEpoch, grace_ms: u64, now: Now) {
        let known = self.lost.filter(|lost| lost.offset == offset);
        if known.is_none() {
            (self.requests, self.paused_until_ms) = (0, 0);
        }
        let known = known.filter(|lost| lost.leader_epoch == leader_epoch);
        let first_seen_ms = known.map_or(now.monotonic_ms, |lost| lost.first_seen_ms);
        self.lost = Some(Lost {
            offset,
            leader_epoch,
            first_seen_ms,
            last_seen_ms: now.monotonic_ms,
            grace_ms,
        });
    }

    /// The leader cannot upload either, so its time for the first upload starts again.
    pub(crate) fn handle_store_failure(&mut self) {
        self.lost.take_if(|lost| lost.grace_ms > GRACE_MS);
    }

    pub(crate) fn handle_intact(&mut self, offsets: Range<Offset>) {
        self.lost.take_if(|lost| offsets.contains(&lost.offset));
    }

    /// The next request needs another failed read-back, so an outage of the store causes none.
    pub(crate) fn handle_requested(&mut self, now: Now) {
        self.paused_until_ms = now.after(BACKOFF.pause_ms(self.requests));
        self.requests = self.requests.saturating_add(1);
    }

    /// Whether to replace the leader of `leader_epoch`. That helps only if this replica can upload.
    pub(crate) fn is_due(&self, leader_epoch: LeaderEpoch, log: &Replica, policy: &Policy) -> bool {
        self.lost.is_some_and(|lost| {
            lost.leader_epoch == leader_epoch
                && lost.last_seen_ms
                    >= lost.first_seen_ms.saturating_add(lost.grace_ms).max(self.paused_until_ms)
                && policy.uploads
                && lost.offset >= log.local_start
                && !log.is_damaged()
        })
    }
}
