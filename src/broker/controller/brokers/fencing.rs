//! Fences brokers, several in one decision if they failed together.
//!
//! Every election of such a decision treats all of them as fenced, so none becomes a leader. They
//! leave an ISR one after another, by the same rules as a single broker. An ISR that has no other
//! unfenced member is emptied in one step, which makes them all eligible.

use ottla_core::base::{BrokerEpoch, NodeId};
use ottla_metadata::MetadataImage;

use super::{LastHeard, change_of, newest, registered};
use crate::{Controller, Decision, Request, draft::Draft};

/// The failure detector's request to fence brokers in one decision.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct FenceSilentRequest {
    #[prost(message, repeated, tag = "1")]
    brokers: Vec<SilentBroker>,
}

/// The response to a [`FenceSilentRequest`], which cannot fail.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct FenceSilentResponse {}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct SilentBroker {
    #[prost(int32, tag = "1")]
    id: i32,
    #[prost(int64, tag = "2")]
    epoch: i64,
}

impl Request {
    pub fn fence_silent(brokers: &[(NodeId, BrokerEpoch)]) -> Self {
        let brokers =
            brokers.iter().map(|(node, epoch)| SilentBroker { id: node.wire(), epoch: epoch.0 });
        Self::FenceSilent(FenceSilentRequest { brokers: brokers.collect() })
    }
}

impl Controller {
    /// Skips brokers that are fenced or have registered again.
    pub(crate) fn fence_silent(
        &mut self,
        image: &MetadataImage,
        request: &FenceSilentRequest,
        now_ms: u64,
    ) -> Decision<FenceSilentResponse> {
        let brokers =
            request.brokers.iter().filter_map(|one| registered(image, one.id, one.epoch).ok());
        let silent: Vec<_> =
            brokers.filter(|broker| !broker.fenced).map(|broker| broker.id).collect();
        let mut draft = Draft::new(image);
        self.fence_failed(&mut draft, &silent, now_ms);
        draft.decide(FenceSilentResponse {})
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
