//! Decides which replicas are in sync, and requests ISR changes from the controller.
//!
//! A request whose response is lost is retried unchanged, because the controller may have applied
//! it. Until that is settled, the maximal ISR limits the high watermark: the known ISR, plus every
//! replica in a request that may still take effect. A newer partition epoch settles it, because the
//! controller then rejects all older requests.
//!
//! A rejection proves that one request was not applied, but an earlier copy may still be in flight.
//! In that case the leader requests the unchanged ISR, which the controller grants with a new
//! partition epoch.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::base::{BrokerEpoch, NodeId};
use ottla_metadata::ResignationCause;

use super::{
    AlterError, AlterPartition, Bug, Follower, Leader, Registration, slow_replicas::SlowBug,
};

/// Why a replica left the ISR, or that it joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IsrChange {
    /// Its node stops or is fenced, or the replica is offline or reassigned.
    Inactive,
    Disconnected,
    Lagging,
    Slow,
    Joined,
}

/// An ISR change in flight.
#[derive(Debug)]
pub(super) struct Pending {
    /// The requested ISR, with the broker epoch in which each joining replica caught up (KIP-903).
    /// A later incarnation may have lost records.
    pub(super) isr: BTreeMap<NodeId, Option<BrokerEpoch>>,
    /// Every replica that is in the ISR if any of the requests takes effect, or none does.
    pub(super) maximal: BTreeSet<NodeId>,
    /// Why the leader resigns in favor of `isr`, if it does.
    resignation: Option<ResignationCause>,
    state: State,
    /// A response was lost, so a copy of the request may still be in flight.
    at_large: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// To be sent at this time.
    Ask(u64),
    /// Sent with this number.
    Asked(u64),
    /// The controller has responded, and the leader waits for the metadata.
    Answered { is_granted: bool },
}

impl Leader {
    /// The request to send to the controller, if one is due.
    pub fn poll_alter_partition(&mut self, now_ms: u64) -> Option<AlterPartition> {
        self.now_ms = now_ms;
        let is_free = self.pending.is_none() && now_ms >= self.ask_ms;
        if is_free && let Some((isr, resignation)) = self.next_request() {
            // Commits wait for a joining replica from now on, because the controller may add and
            // elect it before this node learns of that. They wait for a leaving one until the
            // metadata has removed it.
            let maximal = &isr | &self.registration.isr;
            let isr = isr.into_iter().map(|node| (node, self.joins_as(node))).collect();
            let state = State::Ask(now_ms);
            self.pending = Some(Pending { isr, maximal, resignation, state, at_large: false });
            self.check_invariants();
        }
        let pending = self.pending.as_mut()?;
        if !matches!(pending.state, State::Ask(at_ms) if at_ms <= now_ms) {
            return None;
        }
        // Each attempt has its own number, so only the response to the latest one counts.
        self.asked += 1;
        pending.state = State::Asked(self.asked);
        Some(AlterPartition {
            number: self.asked,
            leader_epoch: self.registration.leader_epoch,
            partition_epoch: self.registration.partition_epoch,
            isr: pending.isr.iter().map(|(node, epoch)| (*node, *epoch)).collect(),
            resignation: pending.resignation,
        })
    }

    /// Handles the controller's response. Returns whether the high watermark rose.
    pub fn handle_altered(
        &mut self,
        number: u64,
        answer: Result<(), AlterError>,
        now_ms: u64,
    ) -> bool {
        self.now_ms = now_ms;
        let again_ms = now_ms + self.config.retry_backoff_ms;
        let Some(pending) = self.pending.as_mut().filter(|p| p.state == State::Asked(number))
        else {
            return false;
        };
        match answer {
            // The ISR changes only with the metadata, even after a success. The controller chose
            // the eligible replicas by `min.insync.replicas` at that point of the metadata log, and
            // this node may not have applied that value yet.
            Ok(()) | Err(AlterError::Outdated) => {
                pending.state = State::Answered { is_granted: answer.is_ok() };
            }
            Err(AlterError::Unanswered) => {
                pending.at_large = true;
                pending.state = State::Ask(again_ms);
            }
            // An earlier copy may still succeed, so `maximal` stays. Requesting the unchanged ISR
            // bumps the partition epoch, which invalidates that copy.
            Err(AlterError::IneligibleReplica) if pending.at_large => {
                pending.isr = self.registration.isr.iter().map(|node| (*node, None)).collect();
                pending.resignation = None;
                pending.state = State::Ask(again_ms);
            }
            // The only copy was rejected, so commits need not wait for the joining replicas.
            Err(AlterError::IneligibleReplica) => {
                self.pending = None;
                self.ask_ms = again_ms;
            }
        }
        self.advance()
    }

    /// Whether the controller has accepted this leader's resignation. A slow disk can delay the
    /// metadata that says so.
    pub(crate) fn has_resigned(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| {
            pending.state == (State::Answered { is_granted: true }) && pending.resignation.is_some()
        })
    }

    /// How `next` changes the ISR. Call it before [`Self::handle_registration`].
    pub(crate) fn isr_changes(&self, next: &Registration) -> Vec<(NodeId, IsrChange)> {
        let change = |node: &NodeId| match self.followers.get(node) {
            _ if next.isr.contains(node) => IsrChange::Joined,
            _ if !next.active.contains_key(node) => IsrChange::Inactive,
            Some(follower) if follower.session.is_none() => IsrChange::Disconnected,
            Some(follower) if self.lags(follower) => IsrChange::Lagging,
            _ => IsrChange::Slow,
        };
        let changed = self.registration.isr.symmetric_difference(&next.isr);
        changed.map(|node| (*node, change(node))).collect()
    }

    /// Whether this leader is slow, and has requested to resign.
    pub(crate) fn resigns_as_slow(&self) -> bool {
        let resigns = self.pending.as_ref().is_some_and(|pending| pending.resignation.is_some());
        resigns && self.pace.is_slow(self.now_ms)
    }

    pub(super) fn next_question_ms(&self) -> Option<u64> {
        match &self.pending {
            None => Some(self.ask_ms),
            Some(Pending { state: State::Ask(at_ms), .. }) => Some(*at_ms),
            Some(_) => None,
        }
    }

    /// The ISR to request, or the successors and the cause of a resignation.
    fn next_request(&mut self) -> Option<(BTreeSet<NodeId>, Option<ResignationCause>)> {
        // A resignation goes first, because it makes any other change the successor's concern.
        match self.take_resignation() {
            Some((cause, successors)) => Some((successors, Some(cause))),
            None => Some((self.changed_isr()?, None)),
        }
    }

    /// The broker epoch with which a node would join the ISR. `None` for a member, which the
    /// controller already counts as in sync.
    fn joins_as(&self, node: NodeId) -> Option<BrokerEpoch> {
        let joining = self.followers.get(&node).filter(|_| !self.registration.isr.contains(&node));
        joining?.broker_epoch
    }

    /// The ISR without the followers that lag or are slow, and with those that have caught up. `None`
    /// if there is nothing to request, which is checked after every append.
    fn changed_isr(&self) -> Option<BTreeSet<NodeId>> {
        let mut followers = self.followers.iter();
        // After an unclean election, even a request for the unchanged ISR is needed: it reports
        // that this leader has taken over.
        if !self.registration.recovering && !followers.any(|(id, one)| self.wants_change(*id, one))
        {
            return None;
        }
        let mut isr = self.registration.isr.clone();
        for (node, follower) in &self.followers {
            if self.wants_change(*node, follower) && !isr.remove(node) {
                isr.insert(*node);
            }
        }
        Some(isr)
    }

    fn wants_change(&self, node: NodeId, follower: &Follower) -> bool {
        if self.registration.isr.contains(&node) {
            self.lags(follower) || self.should_remove(node, follower)
        } else {
            !self.lags(follower)
                && self.has_caught_up(node, follower)
                && self.may_return(node, follower)
        }
    }

    pub(super) fn lags(&self, follower: &Follower) -> bool {
        let is_late = |caught_up_ms: u64| {
            self.now_ms.saturating_sub(caught_up_ms) > self.config.replica_lag_time_max_ms
        };
        !follower.has_all(self.log_end_offset) && follower.caught_up_ms.is_none_or(is_late)
    }

    /// Whether the follower holds all that is committed and all that this leader took over, and has
    /// stored every deletion. Only then could it lead without losing or restoring records.
    fn has_caught_up(&self, node: NodeId, follower: &Follower) -> bool {
        let Some(end) = follower.acknowledged.filter(|_| self.may_join(node, follower)) else {
            return false;
        };
        // A new leader's high watermark can trail what its predecessor committed, so reaching it is
        // not enough.
        let has_all = end >= self.high_watermark
            && end >= self.epoch_start
            && self.has_required_log_start(follower);
        has_all || self.config.bug.is(Bug::GrowIsrEarly)
    }

    /// Whether the controller would take the follower into the ISR.
    pub(super) fn may_join(&self, node: NodeId, follower: &Follower) -> bool {
        let registered = self.registration.active.get(&node).copied();
        // The acknowledgements must come from the incarnation that is registered now. Another one
        // may have lost its disk or its unflushed records (KIP-903).
        follower.session.is_some() && registered.is_some() && registered == follower.broker_epoch
    }

    /// Whether a follower outside the ISR is at the tail. The high watermark waits for it while it
    /// [may return](Self::may_return), because one that is always a little behind could never join.
    pub(super) fn is_about_to_join(&self, node: NodeId, follower: &Follower) -> bool {
        follower.is_at_tail && self.may_join(node, follower) && !self.lags(follower)
    }

    pub(super) fn is_in_maximal_isr(&self, node: NodeId) -> bool {
        let is_slow = |follower: &Follower| follower.pace.is_slow(self.now_ms);
        if SlowBug::CommitBeforeRemoval.is_planted()
            && self.followers.get(&node).is_some_and(is_slow)
        {
            return false;
        }
        let pending = self.pending.as_ref().filter(|_| !self.config.bug.is(Bug::ForgetPendingIsr));
        self.registration.isr.contains(&node)
            || pending.is_some_and(|pending| pending.maximal.contains(&node))
    }
}
