//! The audit log: logins, denials and administrative changes.

use std::{net::SocketAddr, sync::Arc};

use tracing::{debug, warn};

use crate::{base::LogLimit, security::Principal};

/// The category of an [`Event`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Login,
    Denial,
    Change,
}

/// Something that a client did or attempted. No field may contain a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Event {
    pub(crate) kind: Kind,
    pub(crate) succeeded: bool,
    /// For a failed login, the identity that the client claimed, if it is known.
    pub(crate) principal: Option<Principal>,
    pub(crate) address: SocketAddr,
    pub(crate) listener: Arc<str>,
    /// The mechanism of a login, or the API of a request.
    pub(crate) action: String,
    /// Empty for a login.
    pub(crate) resource: String,
    /// The cause of a failure, or what changed.
    pub(crate) detail: String,
}

/// Records events without blocking. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Audit {
    failed_logins: Arc<LogLimit>,
}

impl Audit {
    pub(crate) fn record(&self, event: Event) {
        if event.kind != Kind::Login || event.succeeded {
            debug!(?event, "audit event");
        } else if let Some(more) = self.failed_logins.permits() {
            let Event { principal, address, listener, action, detail, .. } = event;
            let principal = principal.as_ref().map(Principal::as_str);
            warn!(%address, listener = &*listener, action, principal, detail, more, "a login failed");
        }
    }
}
