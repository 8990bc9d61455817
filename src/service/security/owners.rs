//! Runs connectors as their owners, through delegation tokens that the worker requests (KIP-373).
//!
//! A worker holds one lease per owner, which all of that owner's connectors share. A background
//! task checks the owner's right, replaces the token halfway through its life, and expires it when
//! the lease ends. A token that a crash leaves behind expires within its short lifetime.
//!
//! An unreachable cluster revokes nothing, because a connector cannot use it either.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::{BoxFuture, join_all};
use ottla_client::{
    AuthenticationError, Client, ClientError, ClientSecurity, DelegationToken, SharedToken, Target,
    WireError,
};
use ottla_core::security::{Mechanism, Principal, scram::ScramHash};
use parking_lot::Mutex;
use tokio::{
    sync::{OnceCell, watch},
    time::{Instant, sleep},
};
use tracing::{debug, warn};

use super::{
    Clients, Service,
    cluster::{Cluster, Right, right_of},
};
use crate::{Error, Result};

/// How long a lease outlives its last user, so that a task that restarts needs no new token.
const LINGER: Duration = Duration::from_secs(120);
/// How long a broker may take to learn of a new token.
const PROPAGATION: Duration = Duration::from_secs(5);
const PROPAGATION_POLL: Duration = Duration::from_millis(100);

/// The principal that a connector or a query runs as.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    pub principal: Principal,
    /// Whether it had SCRAM credentials when it submitted the config. Only then can its deletion
    /// be observed.
    pub is_user: bool,
    /// The groups of the login that created the job. Their DENY rules apply to the owner's tokens.
    pub groups: Vec<String>,
}

/// The leases of a worker.
pub(super) struct Owners {
    cluster: Arc<Cluster>,
    interval: Duration,
    lifetime: Duration,
    leases: Mutex<BTreeMap<Owner, Arc<OnceCell<Arc<Lease>>>>>,
}

/// One owner's access to the cluster.
pub(super) struct Lease {
    cluster: Arc<Cluster>,
    login: ClientSecurity,
    shared: SharedToken,
    /// The current token, and the one that it replaced.
    tokens: Mutex<Vec<DelegationToken>>,
    revocation: watch::Sender<Option<Error>>,
}

/// A token that the brokers accept.
struct Issued {
    token: DelegationToken,
    hash: ScramHash,
    right: Right,
    replace_at: Instant,
}

impl Owners {
    pub(super) fn new(cluster: Arc<Cluster>, interval: Duration, lifetime: Duration) -> Arc<Self> {
        Arc::new(Self { cluster, interval, lifetime, leases: Mutex::default() })
    }

    /// Returns the owner's lease. Fails if the owner may not run connectors.
    pub(super) async fn lease(self: &Arc<Self>, owner: &Owner) -> Result<Arc<Lease>> {
        let cell = Arc::clone(self.leases.lock().entry(owner.clone()).or_default());
        cell.get_or_try_init(|| self.start(owner)).await.cloned()
    }

    /// The right of a principal for which the worker has no credentials.
    pub(super) async fn right_of(&self, principal: &Principal) -> Result<Right> {
        let issued = self.issue(principal, &[]).await?;
        self.expire(&[issued.token]).await;
        Ok(issued.right)
    }

    /// Expires all tokens.
    pub(super) async fn shutdown(&self) {
        let cells = std::mem::take(&mut *self.leases.lock());
        let leases = cells.values().filter_map(|cell| cell.get());
        let tokens: Vec<_> = leases.flat_map(|lease| lease.tokens.lock().split_off(0)).collect();
        self.expire(&tokens).await;
    }

    async fn start(self: &Arc<Self>, owner: &Owner) -> Result<Arc<Lease>> {
        self.check_user(owner).await?;
        let Issued { token, hash, right, replace_at } =
            self.issue(&owner.principal, &owner.groups).await?;
        if let Err(error) = check_right(self.cluster.service, owner, right) {
            self.expire(&[token]).await;
            return Err(error);
        }
        let shared = SharedToken::new(&token);
        let lease = Arc::new(Lease {
            cluster: Arc::clone(&self.cluster),
            login: self.cluster.security.with_token(hash, &shared),
            shared,
            tokens: Mutex::new(vec![token]),
            revocation: watch::Sender::new(None),
        });
        tokio::spawn(Arc::clone(self).maintain(owner.clone(), Arc::clone(&lease), replace_at));
        Ok(lease)
    }

    async fn maintain(self: Arc<Self>, owner: Owner, lease: Arc<Lease>, mut replace_at: Instant) {
        let (mut used_at, job) = (Instant::now(), self.cluster.service.job);
        let revocation = loop {
            let until_due = replace_at.saturating_duration_since(Instant::now());
            sleep(if until_due.is_zero() { self.interval } else { until_due.min(self.interval) })
                .await;
            // The table and this task hold the other two references.
            if Arc::strong_count(&lease) > 2 {
                used_at = Instant::now();
            } else if used_at.elapsed() >= LINGER {
                // A task that took the lease at this instant restarts with a new one.
                break Error::retriable(format!("the {job}'s delegation token was released"));
            }
            match self.refresh(&owner, &lease, &mut replace_at).await {
                Ok(()) => {}
                Err(error @ Error::Retriable(_)) => debug!(%error, "cannot check an owner's right"),
                Err(error) => {
                    warn!(owner = %owner.principal, %error, "stopping each {job} of an owner");
                    break error;
                }
            }
        };
        self.leases.lock().remove(&owner);
        lease.revocation.send_replace(Some(revocation));
        let tokens = lease.tokens.lock().split_off(0);
        self.expire(&tokens).await;
    }

    async fn refresh(&self, owner: &Owner, lease: &Lease, replace_at: &mut Instant) -> Result<()> {
        self.check_user(owner).await?;
        if Instant::now() < *replace_at {
            // A new login, because on Kafka a connection outlives a token that was expired early.
            let client = self.cluster.login(lease.login.clone()).map_err(Error::fatal)?;
            match right_of(&client, Target::Any).await {
                Ok(right) => return check_right(self.cluster.service, owner, right),
                Err(error) if error.authentication().is_some() => {}
                Err(error) => return Err(Error::retriable(error)),
            }
        }
        let issued = self.issue(&owner.principal, &owner.groups).await?;
        lease.shared.replace(&issued.token);
        *replace_at = issued.replace_at;
        let mut tokens = lease.tokens.lock();
        tokens.insert(0, issued.token);
        tokens.truncate(2);
        check_right(self.cluster.service, owner, issued.right)
    }

    async fn check_user(&self, owner: &Owner) -> Result<()> {
        if owner.is_user && !self.is_user(&owner.principal).await? {
            let Service { job, change_owner, .. } = self.cluster.service;
            return Err(Error::fatal(format!(
                "the {job}'s owner {} was deleted; {change_owner}",
                owner.principal
            )));
        }
        Ok(())
    }

    pub(super) async fn is_user(&self, principal: &Principal) -> Result<bool> {
        self.cluster.is_user(principal).await.map_err(|error| {
            let process = self.cluster.service.process;
            let message = format!("the {process} cannot check whether {principal} exists: {error}");
            if error.is_unreachable() { Error::retriable(message) } else { Error::fatal(message) }
        })
    }

    async fn issue(&self, owner: &Principal, groups: &[String]) -> Result<Issued> {
        let Service { process, sasl_key, without_tokens, .. } = self.cluster.service;
        let cannot = |advice: &str| {
            Error::fatal(format!(
                "the {process} cannot get a delegation token for {owner}: {advice}{without_tokens}"
            ))
        };
        let failed = |error: ClientError| match (error.wire(), error.authentication()) {
            (Some(WireError::DelegationTokenAuthDisabled), _) => {
                cannot("set delegation.token.secret.key on every broker")
            }
            (Some(WireError::DelegationTokenAuthorizationFailed), _) => cannot(&format!(
                "allow the {process}'s principal CREATE_TOKENS on the user {owner}"
            )),
            (Some(WireError::DelegationTokenRequestNotAllowed), _) => {
                cannot(&format!("the {process} must log in with a password or a certificate"))
            }
            (_, Some(AuthenticationError::MechanismNotEnabled { .. })) => {
                cannot("enable SCRAM-SHA-256 or SCRAM-SHA-512 on the brokers' listener")
            }
            _ => Error::retriable(format!("cannot get a delegation token for {owner}: {error}")),
        };
        if self.cluster.sasl_bootstrap.is_none() {
            return Err(cannot(&format!("name a listener with SCRAM in {sasl_key}")));
        }
        // A requester that is no renewer cannot expire the token.
        let renewers = Vec::from_iter(self.cluster.principal().await.map_err(failed)?.cloned());
        let requested_at = Instant::now();
        let (worker, lifetime) = (&self.cluster.worker, Some(self.lifetime));
        let token = worker.create_token_with_groups(Some(owner), groups, &renewers, lifetime);
        let token = token.await.map_err(failed)?;
        let valid_ms = token.expiry_timestamp_ms.saturating_sub(token.issue_timestamp_ms);
        let valid = Duration::from_millis(valid_ms.try_into().unwrap_or(0)).min(self.lifetime);
        match self.await_token(&token).await {
            Ok((hash, right)) => {
                Ok(Issued { token, hash, right, replace_at: requested_at + valid / 2 })
            }
            Err(error) => {
                self.expire(&[token]).await;
                Err(failed(error))
            }
        }
    }

    /// Waits until the brokers accept a new token, because a client does not retry a failed login.
    async fn await_token(
        &self,
        token: &DelegationToken,
    ) -> Result<(ScramHash, Right), ClientError> {
        let shared = SharedToken::new(token);
        let mut hash = match self.cluster.security.mechanism() {
            Some(Mechanism::Scram(hash)) => hash,
            _ => ScramHash::Sha256,
        };
        let client = |hash| self.cluster.login(self.cluster.security.with_token(hash, &shared));
        let mut right = accepted(&client(hash)?, Target::Any).await;
        if let Err(error) = &right
            && let Some(AuthenticationError::MechanismNotEnabled { .. }) = error.authentication()
        {
            hash = ScramHash::ALL.into_iter().find(|other| *other != hash).unwrap_or(hash);
            right = accepted(&client(hash)?, Target::Any).await;
        }
        let (right, client) = (right?, client(hash)?);
        // Best effort, because a broker may be offline.
        let everywhere = async {
            if client.refresh(&[], false).await.is_ok() {
                let view = client.view();
                join_all(view.brokers.keys().map(|id| accepted(&client, Target::Node(*id)))).await;
            }
        };
        let _ = tokio::time::timeout(PROPAGATION, everywhere).await;
        Ok((hash, right))
    }

    async fn expire(&self, tokens: &[DelegationToken]) {
        let expired = tokens.iter().map(|token| self.cluster.worker.expire_token(token, None));
        for error in join_all(expired).await.into_iter().filter_map(Result::err) {
            debug!(%error, "cannot expire a delegation token early");
        }
    }
}

/// Like [`right_of`], but repeats a rejected login.
async fn accepted(client: &Client, target: Target) -> Result<Right, ClientError> {
    let deadline = Instant::now() + PROPAGATION;
    loop {
        let right = right_of(client, target).await;
        let failure = right.as_ref().err().and_then(ClientError::authentication);
        if !matches!(failure, Some(AuthenticationError::Rejected { .. }))
            || Instant::now() > deadline
        {
            return right;
        }
        sleep(PROPAGATION_POLL).await;
    }
}

fn check_right(service: &Service, owner: &Owner, right: Right) -> Result<()> {
    if right < service.owner_right {
        let (Service { job, change_owner, .. }, operation) = (service, service.owner_right.name());
        return Err(Error::fatal(format!(
            "the {job}'s owner {} does not have {operation} on the cluster; grant it and restart \
             the {job} with its tasks, or {change_owner}. A {job} has its owner's roles, and the groups \
             of a token only deny",
            owner.principal
        )));
    }
    Ok(())
}

impl Clients for Lease {
    fn client<'a>(&'a self, client_id: &'a str) -> BoxFuture<'a, Result<Client>> {
        let client = match self.revocation.borrow().clone() {
            Some(error) => Err(error),
            None => self.cluster.task_client(client_id, self.login.clone()).map_err(Error::fatal),
        };
        Box::pin(async { client })
    }

    fn revoked(&self) -> BoxFuture<'_, Error> {
        let mut revocation = self.revocation.subscribe();
        Box::pin(async move {
            let error = revocation.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
            let process = self.cluster.service.process;
            error.unwrap_or_else(|| Error::retriable(format!("the {process} is stopping")))
        })
    }
}
