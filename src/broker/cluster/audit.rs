//! Carries audit events to the leader of the audit topic. The payload is opaque here.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use ottla_core::base::NodeId;
use tokio::time::Instant;

use super::{
    LocalNode,
    wire::{Answer, Ask, Done},
};

/// Appends a peer's events. It yields once they are committed, or yields the reason for the peer.
pub(crate) type ServeAudit =
    Box<dyn Fn(Bytes) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// A leader did not confirm that it committed the events.
#[derive(Debug, thiserror::Error)]
#[error("node {leader} did not commit the events: {reason}")]
pub struct AuditAppendError {
    leader: NodeId,
    reason: String,
}

/// Sends this node's audit events, and passes those of its peers to a handler.
pub struct AuditForwarder {
    local: Arc<LocalNode>,
    handler: OnceLock<ServeAudit>,
}

impl AuditForwarder {
    pub(crate) fn new(local: Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self { local, handler: OnceLock::new() })
    }

    /// Sets the handler for the audit events of peers. Only the first call has an effect.
    pub fn serve(&self, serve: ServeAudit) {
        drop(self.handler.set(serve));
    }

    /// Sends events to `leader` and waits until it has committed them.
    pub async fn append(
        &self,
        leader: NodeId,
        events: Bytes,
        deadline: Instant,
    ) -> Result<(), AuditAppendError> {
        let reason = match self.local.request(leader, Ask::Audit(events), deadline).await {
            Ok(Answer::Done(_)) => return Ok(()),
            Ok(Answer::Refused(refused)) => refused.text,
            Ok(_) => "it sent an unexpected response".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(AuditAppendError { leader, reason })
    }

    pub(super) async fn handle_events(&self, events: Bytes) -> Answer {
        let Some(serve) = self.handler.get() else { return Answer::refused("it is starting") };
        serve(events).await.map_or_else(Answer::refused, |()| Answer::Done(Done {}))
    }
}
