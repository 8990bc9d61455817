//! The low watermark (KIP-107): the lowest log start offset among the live replicas.
//!
//! Invariant: a follower joins the ISR only after it has stored the *required* log start offset.
//! That is the offset of the last DeleteRecords request, or this log's start when the leader took
//! over. Every ISR member therefore has every acknowledged deletion, and so does the next leader.

use ottla_core::base::{NodeId, Offset};

use super::{Follower, Leader};
use crate::subscription::{LogView, Session};

impl Leader {
    /// The log starts at `offset`. Call this when the leader takes over, and after DeleteRecords
    /// before [`Self::low_watermark`].
    pub fn handle_log_start(&mut self, offset: Offset) {
        self.required_log_start = self.required_log_start.max(offset);
        self.check_invariants();
    }

    /// A follower reports the log start offset that it has stored. It can be lower than the previous
    /// report, if the follower's empty log restarted at the beginning of a batch.
    pub fn handle_log_start_report(&mut self, node: NodeId, session: Session, offset: Offset) {
        if let Some(follower) = self.followers.get_mut(&node)
            && follower.session == Some(session)
        {
            follower.log_start_offset = offset;
        }
    }

    /// The lowest log start offset of this replica and of the followers that are active or may be in
    /// the ISR.
    #[must_use]
    pub fn low_watermark(&self, log: &dyn LogView) -> Offset {
        // A fenced follower counts until it has left the ISR, because it could still be elected
        // from there and would then serve the deleted records.
        let is_live = |node: &NodeId| {
            self.registration.active.contains_key(node) || self.is_in_maximal_isr(*node)
        };
        let live = self.followers.iter().filter(|(node, _)| is_live(node));
        live.map(|(_, follower)| follower.log_start_offset).fold(log.log_start_offset(), Ord::min)
    }

    /// Whether the required log start offset has not been sent to a follower yet. Such a push is
    /// neither delayed nor throttled.
    #[must_use]
    pub(crate) fn owes_log_start(&self, node: NodeId) -> bool {
        self.followers.get(&node).is_some_and(|follower| {
            follower.told.unwrap_or_default().log_start_offset < self.required_log_start
        })
    }

    /// Whether every follower that may be in the ISR has stored the required log start offset.
    pub(crate) fn isr_has_log_start(&self) -> bool {
        let mut isr = self.followers.iter().filter(|(node, _)| self.is_in_maximal_isr(**node));
        isr.all(|(_, follower)| self.has_required_log_start(follower))
    }

    pub(super) fn has_required_log_start(&self, follower: &Follower) -> bool {
        follower.log_start_offset >= self.required_log_start
    }
}
