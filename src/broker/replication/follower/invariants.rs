//! Checks of the follower's invariants. Those on offsets and epochs need debug assertions, because
//! their starting values come from the disk.
//!
//! They cover only what the follower itself maintains, so no message from a leader can fail one.

use ottla_core::base::{LeaderEpoch, Offset};

use super::{Bug, Follower, Session};

/// The values whose changes are checked, as of the last check.
#[derive(Debug, Clone, Copy)]
pub(super) struct Checked {
    log_end_offset: Offset,
    last_epoch: LeaderEpoch,
    flushed: Offset,
    high_watermark: Offset,
    /// `None` unless the logs agree.
    acknowledged: Option<(Session, Offset)>,
    restarts: u64,
}

impl Follower {
    /// Panics if an invariant is broken. Call this directly after an append or an acknowledgement.
    pub(super) fn check_invariants(&mut self) {
        assert!(
            self.waiting_bytes == 0 || !self.actions.is_empty(),
            "only queued appends count as waiting: {} bytes without an action",
            self.waiting_bytes
        );
        if !cfg!(debug_assertions) {
            return;
        }
        let now = Checked {
            log_end_offset: self.log_end_offset,
            last_epoch: self.last_epoch,
            flushed: self.flushed,
            high_watermark: self.high_watermark,
            acknowledged: self.session().filter(|_| self.is_following()).zip(self.acknowledged),
            restarts: self.log_start.restarts,
        };
        let before = self.checked.replace(now).unwrap_or(now);
        if now.log_end_offset != before.log_end_offset {
            assert!(
                self.is_following()
                    && (before.last_epoch..=self.leader_epoch).contains(&now.last_epoch),
                "a follower appends only if the logs agree, in epochs up to the leader's: \
                 {before:?} became {now:?} in {:?} of epoch {}",
                self.state,
                self.leader_epoch
            );
        }
        assert!(
            now.flushed <= before.flushed.max(now.log_end_offset),
            "a follower flushes only what it has appended: {before:?} became {now:?}"
        );
        self.check_high_watermark(&before, &now);
        if let Some((_, end)) = now.acknowledged
            && now.acknowledged != before.acknowledged
        {
            self.check_acknowledgement(end);
        }
    }

    fn check_high_watermark(&self, before: &Checked, now: &Checked) {
        assert!(
            now.high_watermark <= now.log_end_offset,
            "a follower holds what it knows to be committed: {now:?}"
        );
        assert!(
            now.high_watermark >= before.high_watermark || now.restarts > before.restarts,
            "a follower's high watermark decreases only with its log: {before:?} became {now:?}"
        );
        // Deleted records were committed.
        let committed = self.leader.high_watermark.max(self.log_start_offset);
        assert!(
            now.high_watermark <= before.high_watermark.max(committed),
            "only the leader commits: {before:?} became {now:?}, but it reported {:?}",
            self.leader
        );
    }

    /// The follower has just acknowledged `end`.
    fn check_acknowledgement(&self, end: Offset) {
        let Self { config, flushed, log_end_offset, .. } = self;
        let is_held = end <= if config.flush_messages <= 1 { *flushed } else { *log_end_offset };
        assert!(
            // The simulations must find this planted bug by its effect on clients.
            is_held || config.bug.is(Bug::AcknowledgeBeforeFlush),
            "a follower acknowledges only what it holds as the flush policy requires: \
             acknowledged {end}, flushed {flushed}, appended {log_end_offset}, flush.messages {}",
            config.flush_messages
        );
    }
}
