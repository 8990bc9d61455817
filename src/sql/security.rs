//! Authenticates the server's callers, and creates the clients that act with their rights.
//!
//! The cluster is *secured* if the server authenticates to it, or if it has an authorizer.
//!
//! Invariants:
//! - The REST API is open only while the cluster is known to be unsecured.
//! - An open API is not served under a foreign host name, which stops DNS rebinding.
//! - On a secured cluster, no client of a user has the server's rights, unless the user is the
//!   server's own principal.
//! - A caller's credentials are never written anywhere. Only its connector statements forward them,
//!   to the configured Connect workers. A token with groups stays in memory, to log in to the brokers.

use std::sync::Arc;

use async_trait::async_trait;
use axum::http::HeaderMap;
use ottla_client::{Client, ClientError};
use ottla_core::{
    http::{
        Caller, Credentials, Event, Guard, HttpError, LoginError, Outcome, Policy, unlisted_host,
    },
    security::{CallerIdentity, LoginFactors, Principal},
};
use ottla_service::security::{Clients, ClusterAccess, Owner, Right, Service};
use tracing::debug;

use crate::{
    engine::{Authority, Bearers, User},
    model::{Error, Result},
    settings::{ALLOWED_HOSTS, SASL_BOOTSTRAP, Settings},
};

const SQL: Service = Service {
    owner_right: Right::None,
    process: "server",
    job: "query",
    sasl_key: SASL_BOOTSTRAP,
    health_path: "/healthcheck",
    change_owner: "create the query again as another user",
    without_tokens: "",
};
const NEEDS_KEY: &str = "the cluster has an authorizer, so the server needs credentials for it and \
                         ottla.sql.secret.key; set them and restart the server";
const NO_OWNER: &str = "the query has no owner, because it was created before the cluster was \
                        secured; create it again as the user that it should run as";

/// The REST API's [`Guard`] and the engine's [`Authority`].
pub(crate) struct Security {
    pub(crate) access: ClusterAccess,
    pub(crate) bearers: Arc<Bearers>,
    /// Without a secret key, commands are not signed, so their users cannot be trusted.
    has_key: bool,
    /// The host names under which an open API is served.
    hosts: Vec<String>,
}

impl Security {
    /// Connects to nothing yet. Fails if a bootstrap address is malformed.
    pub(crate) fn new(settings: &Settings) -> Result<Self, ClientError> {
        let access = settings.access(&SQL);
        Ok(Self {
            bearers: Arc::new(Bearers::new(&access)),
            access: ClusterAccess::new(access)?,
            has_key: !settings.secret_keys.is_empty(),
            hosts: settings.hosts(),
        })
    }

    /// A secured API needs no such check, because a browser holds no credentials for a foreign name.
    pub(crate) async fn check_host(&self, headers: &HeaderMap) -> Result<(), HttpError> {
        if self.access.is_secured().await.map_err(HttpError::unavailable)? {
            return Ok(());
        }
        match unlisted_host(headers, &self.hosts)? {
            None => Ok(()),
            Some(name) => Err(HttpError::forbidden(format!(
                "the REST API is not served under the host name {name}; add that name to the \
                 server's {ALLOWED_HOSTS}"
            ))),
        }
    }
}

/// Any authenticated user may call the API. The brokers then authorize what a statement does.
impl Guard for Security {
    type Right = ();

    async fn policy(&self, (): ()) -> Result<Policy, HttpError> {
        match self.access.policy(Right::None).await? {
            Policy::Authenticated if !self.has_key => Err(HttpError::unavailable(NEEDS_KEY)),
            policy => Ok(policy),
        }
    }

    fn login_factors(&self) -> LoginFactors {
        self.access.login_factors()
    }

    async fn authenticate(&self, credentials: &Credentials) -> Result<CallerIdentity, LoginError> {
        let caller = self.access.authenticate(credentials).await?;
        if let Credentials::Bearer(token) = credentials {
            self.bearers.insert(&caller, token);
        }
        Ok(caller)
    }

    fn authorize(&self, caller: &Caller, (): ()) -> Result<(), HttpError> {
        self.access.authorize(caller, Right::None)
    }

    fn audit(&self, event: Event) {
        // Queries also use POST, and may come at thousands per second.
        let is_routine = match event.outcome {
            Outcome::LoginFailed | Outcome::Denied => false,
            Outcome::Changed => event.detail.is_empty(),
            Outcome::ChangeFailed | Outcome::ChangeUnknown => event.action.contains("query"),
        };
        if is_routine { debug!(?event, "handled a REST request") } else { self.access.audit(event) }
    }
}

#[async_trait]
impl Authority for Security {
    async fn is_secured(&self) -> Result<bool> {
        self.access.is_secured().await.map_err(converted)
    }

    async fn user(&self, caller: &CallerIdentity) -> Result<User> {
        if caller.principal == Principal::anonymous() {
            return Ok(User::anonymous());
        }
        let Owner { principal, is_user, groups } =
            self.access.owner(caller).await.map_err(converted)?;
        Ok(User { principal: principal.to_string(), has_credentials: is_user, groups })
    }

    async fn clients(&self, user: &User) -> Result<Arc<dyn Clients>> {
        if !self.is_secured().await? {
            return Ok(self.access.own_clients(Some(ottla_service::Error::fatal(NO_OWNER))));
        }
        if !self.has_key {
            return Err(Error::fatal(NEEDS_KEY));
        }
        let principal = user.principal.parse().ok().filter(|it| *it != Principal::anonymous());
        let principal = principal.ok_or_else(|| Error::forbidden(NO_OWNER))?;
        let owner = Owner { principal, is_user: user.has_credentials, groups: user.groups.clone() };
        self.access.owner_clients(&owner).await.map_err(converted)
    }

    fn server_client(&self, client_id: &str) -> Result<Client> {
        self.access.own_client(client_id).map_err(Error::fatal)
    }
}

fn converted(error: ottla_service::Error) -> Error {
    match error {
        ottla_service::Error::Retriable(message) => Error::retriable(message),
        other => Error::fatal(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        model::ErrorKind,
        settings::tests::{KEY, LOGIN, settings},
    };

    /// Nothing here contacts a cluster.
    #[tokio::test(start_paused = true)]
    async fn the_api_is_closed_unless_the_cluster_is_known_to_be_unsecured() {
        let unknown = Security::new(&settings(&[]).unwrap()).unwrap();
        assert_eq!(unknown.policy(()).await.unwrap_err().status(), 503);
        let error = unknown.clients(&User::anonymous()).await.err().unwrap();
        assert_eq!(error.kind, ErrorKind::Retriable);

        let mut secured =
            Security::new(&settings(&[&LOGIN[..], &[KEY]].concat()).unwrap()).unwrap();
        assert_eq!(secured.policy(()).await, Ok(Policy::Authenticated));
        assert_eq!(
            secured.clients(&User::anonymous()).await.err(),
            Some(Error::forbidden(NO_OWNER))
        );
        let caller = |principal| Caller {
            identity: CallerIdentity::without_groups(principal),
            address: ([127, 0, 0, 1], 1).into(),
        };
        assert_eq!(secured.authorize(&caller(Principal::user("a")), ()), Ok(()));
        assert!(secured.authorize(&caller(Principal::service("unverified")), ()).is_err());

        secured.has_key = false;
        let user = User { principal: "User:a".into(), has_credentials: true, groups: Vec::new() };
        assert_eq!(secured.policy(()).await, Err(HttpError::unavailable(NEEDS_KEY)));
        assert_eq!(secured.clients(&user).await.err(), Some(Error::fatal(NEEDS_KEY)));
    }
}
