//! Authenticates the console's callers through the node.

use std::{sync::Arc, time::Duration};

use ottla_core::{
    http::{Caller, Credentials, Event, Guard, HttpError, LoginError, Outcome, Policy},
    security::Principal,
    service::Host,
};

/// It checks no right: the brokers and the handlers do that, because only they know the resource.
pub(super) struct HostGuard(pub(super) Arc<dyn Host>);

impl Guard for HostGuard {
    type Right = ();

    async fn policy(&self, (): ()) -> Result<Policy, HttpError> {
        self.0.policy()
    }

    async fn authenticate(&self, credentials: &Credentials) -> Result<Principal, LoginError> {
        self.0.authenticate(credentials).await
    }

    fn authorize(&self, _: &Caller, (): ()) -> Result<(), HttpError> {
        Ok(())
    }

    fn audit(&self, event: Event) {
        let is_rejection = matches!(event.outcome, Outcome::LoginFailed | Outcome::Denied);
        if is_rejection || is_administrative(&event.action) {
            self.0.audit(event);
        }
    }

    fn failure_delay(&self) -> Duration {
        self.0.failure_delay()
    }
}

/// The ends of POST routes that are not audited as changes. Previews, checks and reads change
/// nothing, and produced records are not audited on any listener.
const UNAUDITED: [&str; 8] = [
    "/config/validate",
    "/preview",
    "/plan",
    "/subjects/compatibility",
    "/records",
    "/records/resend",
    "/records/search",
    "/records/tail",
];

fn is_administrative(action: &str) -> bool {
    !(action.starts_with("POST ") && UNAUDITED.iter().any(|end| action.ends_with(end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_name_cannot_hide_a_change_from_the_audit_log() {
        assert!(is_administrative("DELETE /api/v1/topics/preview"));
        assert!(is_administrative("POST /api/v1/topics/preview/partitions"));
        assert!(!is_administrative("POST /api/v1/topics/orders/records"));
        assert!(!is_administrative("POST /api/v1/topics/orders/record-deletion/preview"));
        assert!(is_administrative("POST /api/v1/topics/orders/record-deletion"));
    }

    #[test]
    fn a_compatibility_check_is_not_a_change() {
        assert!(!is_administrative("POST /api/v1/subjects/compatibility"));
        assert!(is_administrative("PUT /api/v1/subjects/compatibility"));
    }
}
