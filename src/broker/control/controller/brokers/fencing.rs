//! Fences brokers, several in one decision if they failed together.
//!
//! Every election of such a decision treats all of them as fenced, so none becomes a leader. They
//! leave an ISR one after another, by the same rules as a single broker. An ISR that has no other
//! unfenced member is emptied in one step, which makes them all eligible.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kafka_protocol::messages::BrokerHeartbeatRequest;
use ottla_core::{
    base::{BrokerEpoch, NodeId},
    protocol::tags,
};

use super::{LastHeard, change_of, newest, registered};
use crate::control::{
    controller::{Controller, Decision, Request, draft::Draft},
    metadata::MetadataImage,
};

impl Request {
    /// The failure detector's request. It goes only to the controller in the same process, so no
    /// earlier release receives it.
    pub(crate) fn fence_silent(brokers: &[(NodeId, BrokerEpoch)]) -> Self {
        let mut list = BytesMut::new();
        for (node, epoch) in brokers {
            list.put_i32(node.wire());
            list.put_i64(epoch.0);
        }
        let request = BrokerHeartbeatRequest::default();
        Self::BrokerHeartbeat(
            request.with_unknown_tagged_field(tags::SILENT_BROKERS, list.freeze()),
        )
    }
}

impl Controller {
    /// Decides [`Request::fence_silent`]. Skips brokers that are fenced or have registered again.
    pub(super) fn fence_silent(
        &mut self,
        image: &MetadataImage,
        mut list: Bytes,
        now_ms: u64,
    ) -> Decision<()> {
        let mut silent = Vec::new();
        while let (Ok(id), Ok(epoch)) = (list.try_get_i32(), list.try_get_i64()) {
            let broker = registered(image, id, epoch).ok().filter(|broker| !broker.fenced);
            silent.extend(broker.map(|broker| broker.id));
        }
        let mut draft = Draft::new(image);
        self.fence_failed(&mut draft, &silent, now_ms);
        draft.decide(())
    }

    /// Fences unfenced brokers that are silent or whose leases have expired.
    pub(super) fn fence_failed(&mut self, draft: &mut Draft, ids: &[NodeId], now_ms: u64) {
        for id in ids {
            if let Some(broker) = draft.image().broker(*id) {
                self.damping.handle_fence(broker, now_ms);
            }
            if let Some(lease) = self.leases.get_mut(id) {
                // Its earlier heartbeats no longer show that it is alive.
                lease.applied = 0;
            }
        }
        self.fence(draft, ids);
    }

    pub(super) fn fence(&mut self, draft: &mut Draft, ids: &[NodeId]) {
        let mut outcome = Draft::new(draft.image());
        mark_fenced(&mut outcome, ids);
        for id in ids {
            self.relieve_among(draft, outcome.image(), *id, None, &|_| true, LastHeard::Leaves);
        }
        mark_fenced(draft, ids);
        for id in ids {
            if let Some(lease) = self.leases.get_mut(id) {
                // A broker whose disk hangs sends heartbeats, but never applies this entry.
                lease.catch_up_to = newest(draft);
            }
        }
    }
}

fn mark_fenced(draft: &mut Draft, ids: &[NodeId]) {
    for id in ids {
        if let Some(mut change) = change_of(draft, *id) {
            change.fenced = Some(true);
            draft.add_alone(change);
        }
    }
}
