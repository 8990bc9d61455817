//! Authenticates the callers of a service that runs in the node.

use std::{sync::Arc, time::Duration};

use ottla_core::{
    http::{Caller, Credentials, Event, Guard, HttpError, LoginError, Outcome, Policy},
    security::{CallerIdentity, LoginFactors},
    service::Host,
};

/// It checks no right: the brokers and the handlers do that, because only they know the resource.
pub struct HostGuard {
    pub host: Arc<dyn Host>,
    /// Whether a request with an unsafe method, given as `METHOD PATH`, is audited as a change.
    pub is_administrative: fn(&str) -> bool,
}

impl Guard for HostGuard {
    type Right = ();

    async fn policy(&self, (): ()) -> Result<Policy, HttpError> {
        self.host.policy()
    }

    fn serves_host(&self, name: &str) -> bool {
        self.host.serves_host(name)
    }

    fn login_factors(&self) -> LoginFactors {
        self.host.login_factors()
    }

    async fn authenticate(&self, credentials: &Credentials) -> Result<CallerIdentity, LoginError> {
        self.host.authenticate(credentials).await
    }

    fn authorize(&self, _: &Caller, (): ()) -> Result<(), HttpError> {
        Ok(())
    }

    fn audit(&self, event: Event) {
        let is_rejection = matches!(event.outcome, Outcome::LoginFailed | Outcome::Denied);
        if is_rejection || (self.is_administrative)(&event.action) {
            self.host.audit(event);
        }
    }

    fn failure_delay(&self) -> Duration {
        self.host.failure_delay()
    }
}
