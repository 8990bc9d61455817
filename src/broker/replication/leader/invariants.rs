//! Checks of the leader's invariants. Those that visit every replica need debug assertions, and the
//! others run in every build.
//!
//! They cover only what the leader itself maintains, so no message from another node can fail one.

use ottla_core::base::{NodeId, Offset, PartitionEpoch};

use super::{Bug, Follower, Leader};

/// The values that never decrease while the leader leads, as of the last check.
#[derive(Debug, Clone, Copy)]
pub(super) struct Checked {
    partition_epoch: PartitionEpoch,
    log_end_offset: Offset,
    acknowledged: Offset,
    high_watermark: Offset,
    required_log_start: Offset,
}

impl Leader {
    /// Panics if an invariant is broken. Call this after each change, and before any other change
    /// once the high watermark has risen.
    pub(super) fn check_invariants(&mut self) {
        let now = Checked {
            partition_epoch: self.registration.partition_epoch,
            log_end_offset: self.log_end_offset,
            acknowledged: self.acknowledged,
            high_watermark: self.high_watermark,
            required_log_start: self.required_log_start,
        };
        let before = self.checked.replace(now).unwrap_or(now);
        assert!(
            now.partition_epoch >= before.partition_epoch
                && now.log_end_offset >= before.log_end_offset
                && now.acknowledged >= before.acknowledged
                && now.high_watermark >= before.high_watermark
                && now.required_log_start >= before.required_log_start,
            "a leader's offsets and partition epoch never decrease: {before:?} became {now:?}"
        );
        if now.high_watermark > before.high_watermark {
            self.check_commit();
        }
        if now.partition_epoch > before.partition_epoch {
            assert!(
                self.pending.is_none(),
                "an ISR change is based on the newest partition epoch: {:?} outlived {before:?}",
                self.pending
            );
        }
        if !cfg!(debug_assertions) {
            return;
        }
        self.check_pending();
        let replicas = &self.registration.replicas;
        assert!(
            self.followers.keys().eq(replicas.iter().filter(|node| **node != self.config.node)),
            "the followers are the other replicas: {:?} of {replicas:?}",
            self.followers.keys()
        );
        for (node, follower) in &self.followers {
            follower.check_invariants(*node);
        }
    }

    /// The high watermark has just risen.
    fn check_commit(&self) {
        let Self { high_watermark, acknowledged, registration, config, .. } = self;
        assert!(
            // The simulations must find this planted bug by its effect on clients.
            registration.has_min_isr() || config.bug.is(Bug::CommitBelowMinIsr),
            "nothing commits below min.insync.replicas: {high_watermark} with {registration:?}"
        );
        assert!(
            high_watermark <= acknowledged,
            "the leader holds what it commits: committed {high_watermark}, holds {acknowledged}"
        );
        if !cfg!(debug_assertions) {
            return;
        }
        for (node, follower) in &self.followers {
            assert!(
                !self.is_in_maximal_isr(*node) || follower.acknowledged >= Some(*high_watermark),
                "the maximal ISR holds what is committed: committed {high_watermark}, but node \
                 {node} acknowledged {:?}",
                follower.acknowledged
            );
        }
    }

    fn check_pending(&self) {
        let Some(pending) = &self.pending else { return };
        let isr = &self.registration.isr;
        assert!(
            isr.iter().chain(pending.isr.keys()).all(|node| pending.maximal.contains(node)),
            "the maximal ISR covers the current and the requested ISR: {isr:?}, {pending:?}"
        );
        assert!(
            pending.isr.iter().all(|(node, epoch)| isr.contains(node) || epoch.is_some()),
            "a replica joins the ISR with its broker epoch: {isr:?}, {pending:?}"
        );
    }
}

impl Follower {
    fn check_invariants(&self, node: NodeId) {
        assert!(
            self.acknowledged <= Some(self.next),
            "a follower counts only for what it was sent: node {node}, {self:?}"
        );
        assert!(
            self.session.is_none() || (self.session == self.newest && self.broker_epoch.is_some()),
            "only a follower's newest subscription is served: node {node}, {self:?}"
        );
    }
}
