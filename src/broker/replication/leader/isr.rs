//! Who is in sync, and the question to the controller about it.
//!
//! A question whose answer is lost is asked again as it was, since the controller may have acted on
//! it. While that is open, the maximal ISR is what limits the high watermark: the ISR that is
//! known, and everybody whom a question that may yet be acted on has named. It ends with a newer
//! partition epoch, by which the controller refuses everything older.
//!
//! A refusal says that a question was not acted on, but nothing of an earlier copy of it that may
//! be on its way still. So after a refusal with a copy at large, the leader asks for the ISR that
//! is known, which the controller grants with a new partition epoch.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::base::{BrokerEpoch, NodeId};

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

/// A change of the ISR under way.
#[derive(Debug)]
pub(super) struct Pending {
    /// Who shall be in sync, and in which registration whoever joins has caught up (KIP-903): a later
    /// one may have lost what this one held.
    pub(super) isr: BTreeMap<NodeId, Option<BrokerEpoch>>,
    /// Who may be, by all that was asked.
    pub(super) maximal: BTreeSet<NodeId>,
    state: State,
    /// An answer was lost, so that a copy of the question may be on its way.
    at_large: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// To be asked from this time on.
    Ask(u64),
    /// Asked, under this number.
    Asked(u64),
    /// Answered: the metadata is to say what the partition is like now.
    Answered { is_granted: bool },
}

impl Leader {
    /// What to ask the controller, if anything, and if it is time.
    pub fn poll_alter_partition(&mut self, now_ms: u64) -> Option<AlterPartition> {
        self.now_ms = now_ms;
        let is_free = self.pending.is_none() && now_ms >= self.ask_ms;
        if is_free && let Some(isr) = self.take_successors().or_else(|| self.changed_isr()) {
            let maximal = &isr | &self.registration.isr;
            let isr = isr.into_iter().map(|node| (node, self.joins_as(node))).collect();
            let (state, at_large) = (State::Ask(now_ms), false);
            self.pending = Some(Pending { isr, maximal, state, at_large });
            self.check_invariants();
        }
        let pending = self.pending.as_mut()?;
        if !matches!(pending.state, State::Ask(at_ms) if at_ms <= now_ms) {
            return None;
        }
        self.asked += 1;
        pending.state = State::Asked(self.asked);
        Some(AlterPartition {
            number: self.asked,
            leader_epoch: self.registration.leader_epoch,
            partition_epoch: self.registration.partition_epoch,
            isr: pending.isr.iter().map(|(node, epoch)| (*node, *epoch)).collect(),
        })
    }

    /// The controller has answered a question. Returns whether the high watermark rose.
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
            Ok(()) | Err(AlterError::Outdated) => {
                pending.state = State::Answered { is_granted: answer.is_ok() };
            }
            Err(AlterError::Unanswered) => {
                pending.at_large = true;
                pending.state = State::Ask(again_ms);
            }
            Err(AlterError::IneligibleReplica) if pending.at_large => {
                pending.isr = self.registration.isr.iter().map(|node| (*node, None)).collect();
                pending.state = State::Ask(again_ms);
            }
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
            pending.state == (State::Answered { is_granted: true })
                && !pending.isr.contains_key(&self.config.node)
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

    /// Whether this leader is slow, and has requested an ISR without itself.
    pub(crate) fn resigns_as_slow(&self) -> bool {
        self.pace.is_slow(self.now_ms)
            && self.pending.as_ref().is_some_and(|it| !it.isr.contains_key(&self.config.node))
    }

    pub(super) fn next_question_ms(&self) -> Option<u64> {
        match &self.pending {
            None => Some(self.ask_ms),
            Some(Pending { state: State::Ask(at_ms), .. }) => Some(*at_ms),
            Some(_) => None,
        }
    }

    /// The registration in which a node would join the ISR; none for one that stays, which is in sync
    /// by the controller's own word.
    fn joins_as(&self, node: NodeId) -> Option<BrokerEpoch> {
        let joining = self.followers.get(&node).filter(|_| !self.registration.isr.contains(&node));
        joining?.broker_epoch
    }

    /// The ISR without the followers that lag or are slow, and with those that have caught up. `None`
    /// if there is nothing to request, which is checked after every append.
    fn changed_isr(&self) -> Option<BTreeSet<NodeId>> {
        let mut followers = self.followers.iter();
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
        let has_all = end >= self.high_watermark
            && end >= self.epoch_start
            && self.has_required_log_start(follower);
        has_all || self.config.bug.is(Bug::GrowIsrEarly)
    }

    /// Whether the controller would take the follower into the ISR.
    pub(super) fn may_join(&self, node: NodeId, follower: &Follower) -> bool {
        let registered = self.registration.active.get(&node).copied();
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
