//! A service's access to the cluster, as itself and as its users.

use std::{convert::Infallible, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_client::{Client, ClientError, ClientSecurity, WireError};
use ottla_core::security::{CallerIdentity, Principal};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::info;

use super::{
    Clients,
    callers::Callers,
    cluster::{Cluster, Right},
    factors::Factors,
    owners::{Owner, Owners},
};
use crate::{Error, Result};

/// How long a request waits for the first contact with the cluster.
const FIRST_CONTACT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// What differs between services: the right of an owner, and the terms in messages.
#[derive(Debug)]
pub struct Service {
    /// The right on the cluster that an owner must keep.
    pub owner_right: Right,
    /// Such as `worker`.
    pub process: &'static str,
    /// What runs as an owner, such as `connector`.
    pub job: &'static str,
    /// The key that names a SASL listener.
    pub sasl_key: &'static str,
    pub health_path: &'static str,
    /// How a job receives another owner.
    pub change_owner: &'static str,
    /// Appended to the reason why no delegation token is available.
    pub without_tokens: &'static str,
}

/// How a service reaches the cluster.
#[derive(Clone)]
pub struct AccessSettings {
    pub service: &'static Service,
    pub bootstrap: Vec<String>,
    /// The listener on which callers and tokens log in.
    pub sasl_bootstrap: Option<Vec<String>>,
    pub client_id: String,
    pub security: ClientSecurity,
    /// Whether `security` has SASL credentials or a client certificate.
    pub authenticates: bool,
    /// The `ssl.client.auth` of the service's HTTPS listeners, if it is set.
    pub client_auth: Option<String>,
    /// How long a login and a right are cached.
    pub interval: Duration,
    pub token_lifetime: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Unknown,
    Unsecured,
    Secured,
}

/// Authenticates callers, as a `Guard`, and creates clients with their rights.
pub struct ClusterAccess {
    pub(super) cluster: Arc<Cluster>,
    mode: watch::Sender<Mode>,
    pub(super) callers: Callers,
    pub(super) factors: Factors,
    pub(super) owners: Arc<Owners>,
    pub(super) interval: Duration,
}

impl ClusterAccess {
    /// Connects to nothing yet. Fails if a bootstrap address is malformed.
    pub fn new(settings: AccessSettings) -> Result<Self, ClientError> {
        let AccessSettings { authenticates, interval, token_lifetime, .. } = settings;
        let factors = Factors::new(&settings);
        let cluster = Arc::new(Cluster::new(settings)?);
        Ok(Self {
            owners: Owners::new(Arc::clone(&cluster), interval, token_lifetime),
            cluster,
            mode: watch::Sender::new(if authenticates { Mode::Secured } else { Mode::Unknown }),
            callers: Callers::new(),
            factors,
            interval,
        })
    }

    /// A new client with the service's own rights.
    pub fn own_client(&self, client_id: &str) -> Result<Client, ClientError> {
        self.cluster.worker_client(client_id)
    }

    /// Creates clients with the service's own rights. With `if_secured`, that error revokes them
    /// when the cluster becomes secured.
    pub fn own_clients(&self, if_secured: Option<Error>) -> Arc<dyn Clients> {
        let revocation = if_secured.map(|error| (self.mode.subscribe(), error));
        Arc::new(OwnClients { cluster: Arc::clone(&self.cluster), revocation })
    }

    /// Checks that a job of `caller` would escape no DENY of its groups. Its tokens lack them before
    /// metadata level 7, and so do those that a service of release 0.5.0 requests.
    pub fn check_groups(&self, caller: &CallerIdentity) -> Result<()> {
        caller.groups.check_job(self.cluster.service.job).map_err(Error::fatal)
    }

    /// Creates clients with the owner's rights. Fails if the owner lacks the service's right. A
    /// caller may become an owner only if it passes [`Self::check_groups`].
    pub async fn owner_clients(&self, owner: &Owner) -> Result<Arc<dyn Clients>> {
        if self.is_own(&owner.principal).await? {
            return Ok(self.own_clients(None));
        }
        Ok(self.owners.lease(owner).await?)
    }

    /// The owner of what `caller` creates. The result is cached like a login.
    pub async fn owner(&self, caller: &CallerIdentity) -> Result<Owner> {
        let (groups, caller) = (caller.groups.names(), &caller.principal);
        let cached = self.callers.users.lock().get(caller, self.interval);
        let is_user = match cached {
            Some(is_user) => is_user,
            None => {
                let is_user = !self.is_own(caller).await? && self.owners.is_user(caller).await?;
                self.callers.users.lock().insert(caller.clone(), is_user);
                is_user
            }
        };
        Ok(Owner { principal: caller.clone(), is_user, groups })
    }

    /// Whether the principal has SCRAM credentials. The result is not cached.
    pub async fn is_user(&self, principal: &Principal) -> Result<bool> {
        self.owners.is_user(principal).await
    }

    /// Whether the principal is the service's own.
    pub async fn is_own(&self, principal: &Principal) -> Result<bool> {
        Ok(self.cluster.principal().await.map_err(Error::retriable)? == Some(principal))
    }

    /// Contacts the cluster with a short deadline, and returns its ID.
    pub async fn cluster_id(&self) -> Result<Option<Arc<str>>, ClientError> {
        self.cluster.worker.refresh(&[], false).await?;
        Ok(self.cluster.worker.view().cluster_id.clone())
    }

    /// Fails with a retriable error while that is unknown.
    pub async fn is_secured(&self) -> Result<bool> {
        let mut mode = self.mode.subscribe();
        let Service { process, health_path, .. } = self.cluster.service;
        match timeout(FIRST_CONTACT, mode.wait_for(|mode| *mode != Mode::Unknown)).await {
            Ok(Ok(mode)) => Ok(*mode == Mode::Secured),
            _ => Err(Error::retriable(format!(
                "the {process} has not reached the cluster yet; see {health_path}"
            ))),
        }
    }

    /// Fails if callers need a client certificate that the service does not request. It waits until
    /// [`Self::watch_cluster`] has reached the SASL listener.
    pub async fn check_client_auth(&self) -> Result<()> {
        self.factors.check_setting().await
    }

    /// Tracks what the cluster requires of the service's callers.
    pub async fn watch_cluster(&self) -> Infallible {
        tokio::select! {
            never = self.watch_authorizer() => never,
            never = self.factors.watch(&self.cluster, self.interval) => never,
        }
    }

    /// Tracks whether the cluster has an authorizer, which a rolling restart can add. Once one broker
    /// has reported one, the cluster counts as secured until the process restarts.
    async fn watch_authorizer(&self) -> Infallible {
        while *self.mode.borrow() != Mode::Secured {
            let has_authorizer = match self.cluster.has_authorizer().await {
                Ok(has_authorizer) => has_authorizer,
                Err(error) if error.wire() == Some(WireError::ClusterAuthorizationFailed) => true,
                Err(_) => {
                    let is_first = *self.mode.borrow() == Mode::Unknown;
                    sleep(if is_first { RETRY_PAUSE } else { self.interval }).await;
                    continue;
                }
            };
            if has_authorizer {
                info!("the cluster has an authorizer, so the REST API requires authentication");
                self.set_secured(true);
                break;
            }
            self.set_secured(false);
            sleep(self.interval).await;
        }
        std::future::pending().await
    }

    /// Records what [`watch_cluster`](Self::watch_cluster) found. Tests call it instead of that.
    pub fn set_secured(&self, is_secured: bool) {
        self.mode.send_replace(if is_secured { Mode::Secured } else { Mode::Unsecured });
    }

    /// Expires the owners' delegation tokens. Call it after their clients have stopped.
    pub async fn shutdown(&self) {
        self.owners.shutdown().await;
    }
}

struct OwnClients {
    cluster: Arc<Cluster>,
    revocation: Option<(watch::Receiver<Mode>, Error)>,
}

impl Clients for OwnClients {
    fn client<'a>(&'a self, client_id: &'a str) -> BoxFuture<'a, Result<Client>> {
        Box::pin(async { self.cluster.worker_client(client_id).map_err(Error::fatal) })
    }

    fn revoked(&self) -> BoxFuture<'_, Error> {
        Box::pin(async {
            if let Some((mut mode, error)) = self.revocation.clone()
                && mode.wait_for(|mode| *mode == Mode::Secured).await.is_ok()
            {
                return error;
            }
            std::future::pending().await
        })
    }
}
