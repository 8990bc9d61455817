//! Connects a leader's handling of slow replicas with what the node knows of its disks and links.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use ottla_core::base::NodeId;

use super::{Partition, role::Role};
use crate::leader::{Leader, SlowPolicy};

impl Partition {
    /// See [`Leader::overdue_followers`]. Empty unless this replica leads.
    pub fn overdue_followers(&self) -> Vec<NodeId> {
        let inner = self.state.lock();
        let now_ms = self.shared.now_ms();
        inner
            .role
            .leader()
            .into_iter()
            .flat_map(|leader| leader.overdue_followers(now_ms))
            .collect()
    }

    /// Whether it leads on a disk whose appends or reads hang, and the other ISR members are a quorum.
    pub fn hangs_beside_quorum(&self, timeout: Duration) -> bool {
        let is_judged = self.shared.slow_policy.lock().threshold_ms.is_some();
        let can_leave = |leader: &Leader| leader.registration().isr.len() > leader.quorum();
        is_judged
            && self.io().holds_clients(timeout)
            && self.state.lock().role.leader().is_some_and(can_leave)
    }

    /// Whether its disk's reads hang. Any other ISR member is then a better leader.
    pub fn reads_hang(&self) -> bool {
        self.shared.slow_policy.lock().threshold_ms.is_some() && self.io().reader.is_stalled()
    }

    /// See [`Leader::resign`]. Returns `false` unless this replica leads.
    pub fn resign(self: &Arc<Self>, successors: BTreeSet<NodeId>) -> bool {
        self.tell_leader(|leader| leader.resign(successors)).is_some()
    }

    /// This node cannot connect to `nodes`. Returns whether the leader resigns because of that.
    pub fn handle_unreachable(
        self: &Arc<Self>,
        nodes: &BTreeSet<NodeId>,
        may_resign: bool,
    ) -> bool {
        let tell = |leader: &mut Leader| {
            leader.handle_unreachable(nodes);
            let lost: Vec<_> = leader.absent_followers().filter(|id| nodes.contains(id)).collect();
            let registration = leader.registration();
            if !may_resign || !leader.is_cut_from_quorum(lost.len()) {
                return false;
            }
            // A single successor is no quorum, so the ISR keeps this replica, which leads again if
            // the others have died. The index spreads the partitions over the successors.
            let in_sync: Vec<_> = lost.iter().filter(|id| registration.isr.contains(id)).collect();
            let index = (self.id().partition.0.unsigned_abs() as usize).checked_rem(in_sync.len());
            let Some(index) = index else { return false };
            leader.resign([*in_sync[index]].into());
            true
        };
        self.tell_leader(tell).unwrap_or(false)
    }

    pub(crate) fn set_slow_policy(self: &Arc<Self>, policy: SlowPolicy) {
        self.tell_leader(|leader| leader.set_slow_policy(policy));
    }

    fn tell_leader<T>(self: &Arc<Self>, tell: impl FnOnce(&mut Leader) -> T) -> Option<T> {
        let mut inner = self.state.lock();
        let Role::Leading(leading) = &mut inner.role else { return None };
        let result = tell(&mut leading.core);
        // These inputs carry no time, so the verdicts and the high watermark are updated here.
        leading.core.handle_time(self.shared.now_ms());
        self.lead_on(&mut inner);
        Some(result)
    }
}
