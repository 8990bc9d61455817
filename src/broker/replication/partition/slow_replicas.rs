//! Connects a leader's handling of slow replicas with what the node knows of its disks and links.

use std::{collections::BTreeSet, sync::Arc};

use ottla_core::base::NodeId;
use ottla_metadata::ResignationCause;

use super::{Partition, role::Role};
use crate::{
    health::LinkSample,
    leader::{Leader, SlowPolicy},
};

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

    /// `None` unless this replica leads.
    pub fn sample_links(&self) -> Option<LinkSample> {
        self.state.lock().role.leader().map(Leader::sample_links)
    }

    /// See [`Leader::resign`]. It has no effect unless this replica leads.
    pub fn resign(self: &Arc<Self>, cause: ResignationCause, successors: BTreeSet<NodeId>) {
        self.tell_leader(|leader| leader.resign(cause, successors));
    }

    /// See [`Leader::handle_unreachable`].
    pub fn handle_unreachable(self: &Arc<Self>, nodes: &BTreeSet<NodeId>) {
        self.tell_leader(|leader| leader.handle_unreachable(nodes));
    }

    pub(crate) fn set_slow_policy(self: &Arc<Self>, policy: SlowPolicy) {
        self.tell_leader(|leader| leader.set_slow_policy(policy));
    }

    fn tell_leader(self: &Arc<Self>, tell: impl FnOnce(&mut Leader)) {
        let mut inner = self.state.lock();
        let Role::Leading(leading) = &mut inner.role else { return };
        tell(&mut leading.core);
        // These inputs carry no time, so the verdicts and the high watermark are updated here.
        leading.core.handle_time(self.shared.now_ms());
        self.lead_on(&mut inner);
    }
}
