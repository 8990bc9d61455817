//! The interface through which a service authenticates, authorizes and audits its requests.

use std::{net::SocketAddr, ops::Deref, time::Duration};

use super::{Credentials, HttpError};
use crate::security::{CallerIdentity, LoginFactors, Principal};

/// The access rule of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access<R> {
    /// Anyone may use the route, and the guard is not consulted. For health checks.
    Public,
    /// The guard decides whether the caller has this right.
    Needs(R),
}

/// What a service currently requires of a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// Nothing. Credentials are ignored, and the caller is `User:ANONYMOUS`.
    Open,
    /// The right. A caller without credentials is `User:ANONYMOUS`.
    Authorized,
    /// Credentials and the right.
    Authenticated,
}

/// The sender of a request. Handlers of guarded routes can extract it as an `Extension`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    pub identity: CallerIdentity,
    pub address: SocketAddr,
}

impl Deref for Caller {
    type Target = CallerIdentity;

    fn deref(&self) -> &CallerIdentity {
        &self.identity
    }
}

/// Why credentials were not accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginError {
    /// For the client. It must not reveal whether a user exists.
    pub message: String,
    /// For the audit event.
    pub cause: String,
}

/// The kind of an [`Event`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The credentials were malformed or wrong.
    LoginFailed,
    /// The caller lacked credentials or a right, or the request was cross-site.
    Denied,
    /// A request with an unsafe method, such as POST, succeeded.
    Changed,
    /// Such a request was rejected.
    ChangeFailed,
    /// Such a request timed out or lost its connection, so it may have been applied.
    ChangeUnknown,
}

/// A request that belongs in an audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub outcome: Outcome,
    /// After a failed login, the user that the client claimed to be, if it named one.
    pub principal: Option<Principal>,
    pub address: SocketAddr,
    /// The method and the route, such as `PUT /loglevel`.
    pub action: String,
    /// The cause of a rejection, or the description of a change.
    pub detail: String,
}

/// A service's users and rights. The methods are called in order, for each request.
pub trait Guard: Send + Sync + 'static {
    /// What a route can require.
    type Right: Copy + Send + Sync + 'static;

    /// Returns what `right` currently requires, or an error if that is not known yet.
    fn policy(&self, right: Self::Right) -> impl Future<Output = Result<Policy, HttpError>> + Send;

    /// Whether a caller without credentials may address the service by this host name. Only asked
    /// without TLS, and not for an IP address.
    fn serves_host(&self, _name: &str) -> bool {
        true
    }

    /// Which logins count only together with another.
    fn login_factors(&self) -> LoginFactors {
        LoginFactors::default()
    }

    /// Verifies an `Authorization` header. Without one, a client certificate identifies the caller.
    fn authenticate(
        &self,
        credentials: &Credentials,
    ) -> impl Future<Output = Result<CallerIdentity, LoginError>> + Send;

    /// Checks a right. The error for a missing one is [`HttpError::forbidden`] and names it.
    fn authorize(&self, caller: &Caller, right: Self::Right) -> Result<(), HttpError>;

    /// Records an event, and logs failed logins at a limited rate. Must not block.
    fn audit(&self, event: Event);

    /// How long the response to a failed login is delayed.
    fn failure_delay(&self) -> Duration {
        Duration::from_millis(100)
    }
}
