//! Keeps a follower from dropping committed records for a leader that lacks them.
//!
//! A leader may demand that for one harmless reason: it copied a compacted log, so its epochs start
//! earlier than the follower's. Its log then has a gap over the records in question. The follower
//! therefore first subscribes at the leader's offset, only to see where the next batch starts.

use std::ops::Range;

use ottla_core::{
    base::{LeaderEpoch, Offset},
    protocol::batch::Header,
};

use super::{Action, Follower, State};
use crate::subscription::Progress;

/// The pause before a follower in conflict compares the logs again.
const RETRY_MS: u64 = 5_000;

/// A truncation of committed records that waits for the leader's next batch.
#[derive(Debug)]
pub(super) struct Probe {
    /// Where the shared history ends in the leader's log.
    pub(super) from: Offset,
    dropped: Range<Offset>,
    truncation: Action,
}

impl Follower {
    /// Protects the committed records if the log has a record of `unclean_epoch` or a later one.
    /// `None` protects nothing.
    pub const fn protect_commits(&mut self, unclean_epoch: Option<LeaderEpoch>) {
        self.unclean_epoch = unclean_epoch;
    }

    /// The committed offsets that the leader lacks. The replica does not follow while there are any.
    #[must_use]
    pub fn conflict(&self) -> Option<Range<Offset>> {
        self.conflict.clone()
    }

    /// Compares the logs again without waiting for the pause to end.
    pub(crate) fn retry_conflict(&mut self, now_ms: u64) {
        self.conflict = None;
        self.leave(now_ms);
    }

    /// Starts a truncation to `to`, unless it drops protected records. `leader_end` is where the shared
    /// history ends in the leader's log, if that is known.
    pub(super) fn truncate(
        &mut self,
        truncation: fn(Offset) -> Action,
        to: Offset,
        leader_end: Option<Offset>,
        now_ms: u64,
    ) {
        let truncation = truncation(to);
        let dropped = to..self.high_watermark;
        // A log from before the last unclean election must yield, because that election accepted
        // the loss of its committed records.
        if dropped.is_empty() || self.unclean_epoch.is_none_or(|epoch| self.last_epoch < epoch) {
            return self.cut(truncation);
        }
        // A gap can explain the truncation only if the leader's shared history ends below the high
        // watermark.
        if let Some(from) = leader_end.filter(|end| *end < dropped.end) {
            self.probe = Some(Box::new(Probe { from, dropped, truncation }));
            self.state = State::Idle(now_ms);
        } else {
            self.conflict = Some(dropped);
            self.state = State::Idle(now_ms + RETRY_MS);
        }
    }

    /// Ends a probe that has shown no gap.
    pub(super) fn confirm_conflict(&mut self, now_ms: u64) {
        self.conflict = self.probe.take().map(|probe| probe.dropped);
        self.state = State::Idle(now_ms + RETRY_MS);
    }

    /// Handles a push for the probing subscription.
    pub(super) fn handle_probed(&mut self, progress: Progress, records: &[u8], now_ms: u64) {
        // A throttled follower receives the progress before any batch.
        let is_decided = |probe: &mut Box<Probe>| {
            !records.is_empty() || progress.high_watermark < probe.dropped.end
        };
        let Some(probe) = self.probe.take_if(is_decided) else { return };
        self.leave(now_ms + RETRY_MS);
        // If the leader's next batch starts after all dropped offsets, it has compacted them away
        // and has no other records in their place.
        if Header::parse(records).is_ok_and(|next| next.base_offset >= probe.dropped.end) {
            self.cut(probe.truncation);
        } else {
            self.conflict = Some(probe.dropped);
        }
    }
}
