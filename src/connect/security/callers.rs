//! Authenticates and authorizes the callers of the REST API against the cluster.
//!
//! A password or a bearer token is verified by logging in with it. Only a keyed digest of it is
//! cached. A worker that forwards a request signs its caller's principal and right instead of
//! passing the credentials on, which also works for a caller with a client certificate.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use ottla_client::{AuthenticationError, ClientError, Target};
use ottla_core::{
    base::LogLimit,
    http::{Caller, Credentials, Event, Guard, HttpError, LoginError, Outcome, Policy},
    security::{Mechanism, Principal, random_bytes, scram::ScramHash},
};
use parking_lot::Mutex;
use ring::hmac;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};
use tracing::{info, warn};

use super::{
    ClusterAccess, Security, Service,
    cluster::{Right, principal_of, right_in, right_of},
    keyring::join,
};
use crate::api::Error;

const CACHE_CAPACITY: usize = 4096;
const CONCURRENT_LOGINS: usize = 16;
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a right stays usable after the check that preceded the request.
const GRACE: Duration = Duration::from_secs(5);
/// How far the time of a forwarded request may be from the receiver's clock.
const FORWARD_WINDOW_MS: u64 = 60_000;
const WRONG: &str = "the cluster rejected the credentials";

/// What is known about recent callers.
pub(super) struct Callers {
    digest_key: hmac::Key,
    logins: Mutex<Cache<Vec<u8>, Principal>>,
    rights: Mutex<Cache<Principal, Right>>,
    /// Whether a principal has SCRAM credentials.
    pub(super) users: Mutex<Cache<Principal, bool>>,
    permits: Semaphore,
    rejections: LogLimit,
}

impl Callers {
    pub(super) fn new() -> Self {
        Self {
            digest_key: hmac::Key::new(hmac::HMAC_SHA256, &random_bytes::<32>()),
            logins: Mutex::new(Cache(BTreeMap::new())),
            rights: Mutex::new(Cache(BTreeMap::new())),
            users: Mutex::new(Cache(BTreeMap::new())),
            permits: Semaphore::new(CONCURRENT_LOGINS),
            rejections: LogLimit::default(),
        }
    }
}

/// A bounded map that evicts its oldest entry.
pub(super) struct Cache<K, V>(BTreeMap<K, (Instant, V)>);

impl<K: Ord + Clone, V: Clone> Cache<K, V> {
    pub(super) fn get(&self, key: &K, max_age: Duration) -> Option<V> {
        self.0.get(key).filter(|(at, _)| at.elapsed() <= max_age).map(|(_, value)| value.clone())
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        if self.0.len() >= CACHE_CAPACITY
            && let Some((oldest, _)) = self.0.iter().min_by_key(|(_, (at, _))| *at)
        {
            self.0.remove(&oldest.clone());
        }
        self.0.insert(key, (Instant::now(), value));
    }
}

/// The part of a request that a forwarding worker signs.
#[derive(Clone, Copy)]
pub(crate) struct Forwarded<'a> {
    pub(crate) method: &'a str,
    /// With the query.
    pub(crate) path: &'a str,
    pub(crate) body: &'a [u8],
}

impl<'a> Forwarded<'a> {
    fn message(self, group: &'a str, claim: &'a str) -> [&'a [u8]; 6] {
        let [a, b, c, d] = [group, claim, self.method, self.path].map(str::as_bytes);
        [b"forward", a, b, c, d, self.body]
    }
}

/// Why credentials give no principal.
enum Failure {
    Rejected(LoginError),
    Unavailable(String),
}

fn rejected(message: &str, cause: impl ToString) -> Failure {
    Failure::Rejected(LoginError { message: message.to_owned(), cause: cause.to_string() })
}

impl Security {
    /// Vouches for the caller of a request that this worker has authorized with `right`.
    pub(crate) fn sign_caller(
        &self,
        caller: &Principal,
        right: Right,
        request: Forwarded<'_>,
    ) -> Option<String> {
        let (now, principal) = (self.environment.clock.wall_ms(), BASE64.encode(caller.as_str()));
        let claim = format!("{now} {right:?} {principal}");
        let signature = self.keyring.sign(&request.message(&self.group, &claim))?;
        Some(format!("{claim} {signature}"))
    }

    /// Returns the caller that another worker vouches for, if it has at least `right`.
    pub(crate) fn verify_caller(&self, header: &str, request: Forwarded<'_>) -> Option<Principal> {
        let (claim, signature) = header.rsplit_once(' ')?;
        if !self.keyring.verify(&request.message(&self.group, claim), signature) {
            return None;
        }
        let [time, right, principal] = claim.split(' ').collect::<Vec<_>>().try_into().ok()?;
        if self.environment.clock.wall_ms().abs_diff(time.parse().ok()?) > FORWARD_WINDOW_MS {
            return None;
        }
        let principal: Principal =
            String::from_utf8(BASE64.decode(principal).ok()?).ok()?.parse().ok()?;
        let right =
            [Right::Describe, Right::Alter].into_iter().find(|it| format!("{it:?}") == right)?;
        let mut rights = self.access.callers.rights.lock();
        // A request for which Describe sufficed does not lower a higher right.
        if rights.get(&principal, self.access.interval).is_none_or(|known| known < right) {
            rights.insert(principal.clone(), right);
        }
        Some(principal)
    }
}

impl ClusterAccess {
    /// Looks up the right of a caller with a client certificate, for [`Guard::authorize`].
    pub(crate) async fn load_right(&self, principal: &Principal) -> Result<(), HttpError> {
        if self.callers.rights.lock().get(principal, self.interval).is_some() {
            return Ok(());
        }
        let lookup = async {
            let _permit = self.callers.permits.acquire().await;
            match self.owners.right_of(principal).await {
                // The cluster issues no token for this principal.
                Err(Error::Fatal(_)) => {
                    let acls = self.cluster.acls().await.map_err(Error::retriable)?;
                    Ok(acls.map_or(Right::Alter, |acls| right_in(&acls, principal)))
                }
                right => right,
            }
        };
        let right = timeout(LOGIN_TIMEOUT, lookup).await;
        let right =
            right.unwrap_or_else(|_| Err(Error::retriable("timed out"))).map_err(|error| {
                HttpError::unavailable(format!("cannot look up the rights of {principal}: {error}"))
            })?;
        self.callers.rights.lock().insert(principal.clone(), right);
        Ok(())
    }

    async fn log_in(&self, credentials: &Credentials) -> Result<Principal, Failure> {
        let parts = match credentials {
            Credentials::Basic { user, password } => vec![user.as_str(), password.expose()],
            Credentials::Bearer(token) => vec![token.expose()],
        };
        let digest = hmac::sign(&self.callers.digest_key, &join(&parts)).as_ref().to_vec();
        if let Some(principal) = self.callers.logins.lock().get(&digest, self.interval) {
            return Ok(principal);
        }
        let _permit = self.callers.permits.acquire().await;
        if self.cluster.sasl_bootstrap.is_none() {
            let Service { process, sasl_key, .. } = self.cluster.service;
            let message = format!(
                "the {process} knows no SASL listener on which to verify credentials; send a client \
                 certificate, or set {sasl_key}"
            );
            return Err(rejected(&message, &message));
        }
        let (principal, right) = self.try_mechanisms(credentials).await?;
        self.callers.rights.lock().insert(principal.clone(), right);
        self.callers.logins.lock().insert(digest, principal.clone());
        Ok(principal)
    }

    async fn try_mechanisms(
        &self,
        credentials: &Credentials,
    ) -> Result<(Principal, Right), Failure> {
        let unavailable = |error: ClientError| Failure::Unavailable(error.to_string());
        let security = &self.cluster.security;
        let logins = match credentials {
            Credentials::Bearer(token) => Vec::from_iter(security.with_bearer(token)),
            Credentials::Basic { user, password } => (self.password_mechanisms().into_iter())
                .filter_map(|hash| security.with_password(hash, user, password))
                .collect(),
        };
        let mut cause = "the credentials are malformed".to_owned();
        for login in logins {
            let client = self.cluster.login(login).map_err(unavailable)?;
            let right = match right_of(&client, Target::Any).await {
                Ok(right) => right,
                Err(error) => match error.authentication() {
                    Some(
                        AuthenticationError::Rejected { .. }
                        | AuthenticationError::MechanismNotEnabled { .. },
                    ) => {
                        cause = error.to_string();
                        continue;
                    }
                    _ => return Err(unavailable(error)),
                },
            };
            let principal = match credentials {
                Credentials::Basic { user, .. } => Some(Principal::user(user)),
                Credentials::Bearer(_) => principal_of(&client).await.map_err(unavailable)?,
            };
            let unnamed = || rejected(WRONG, "the cluster did not name the token's principal");
            return Ok((principal.ok_or_else(unnamed)?, right));
        }
        Err(rejected(WRONG, cause))
    }

    /// The mechanisms to try, the worker's own first. `None` is PLAIN, which sends the password.
    fn password_mechanisms(&self) -> Vec<Option<ScramHash>> {
        let (security, mut all) = (&self.cluster.security, ScramHash::ALL.map(Some).to_vec());
        let own = security.mechanism();
        if security.uses_tls() || own == Some(Mechanism::Plain) {
            all.push(None);
        }
        all.sort_by_key(|hash| own != Some(hash.map_or(Mechanism::Plain, Mechanism::Scram)));
        all
    }
}

/// Stands for a caller whose credentials could not be checked. No login gives this principal.
fn unverified() -> Principal {
    Principal::service("unverified")
}

impl Guard for Security {
    type Right = Right;

    async fn policy(&self, right: Right) -> Result<Policy, HttpError> {
        match self.access.policy(right).await? {
            Policy::Authenticated if !self.keyring.has_key() => {
                Err(HttpError::unavailable(super::NEEDS_KEY))
            }
            policy => Ok(policy),
        }
    }

    async fn authenticate(&self, credentials: &Credentials) -> Result<Principal, LoginError> {
        self.access.authenticate(credentials).await
    }

    fn authorize(&self, caller: &Caller, right: Right) -> Result<(), HttpError> {
        self.access.authorize(caller, right)
    }

    fn audit(&self, event: Event) {
        self.access.audit(event);
    }
}

impl Guard for ClusterAccess {
    type Right = Right;

    async fn policy(&self, _: Right) -> Result<Policy, HttpError> {
        let is_secured = self.is_secured().await.map_err(HttpError::unavailable)?;
        Ok(if is_secured { Policy::Authenticated } else { Policy::Open })
    }

    async fn authenticate(&self, credentials: &Credentials) -> Result<Principal, LoginError> {
        let cause = match timeout(LOGIN_TIMEOUT, self.log_in(credentials)).await {
            Ok(Ok(principal)) => return Ok(principal),
            Ok(Err(Failure::Rejected(error))) => return Err(error),
            Ok(Err(Failure::Unavailable(cause))) => cause,
            Err(_) => "timed out".to_owned(),
        };
        if let Some(suppressed) = self.callers.rejections.permits() {
            warn!(cause, suppressed, "cannot verify the credentials of a REST request");
        }
        // An error here would be a 401. `authorize` responds with 503 instead.
        Ok(unverified())
    }

    fn authorize(&self, caller: &Caller, right: Right) -> Result<(), HttpError> {
        let principal = &caller.principal;
        let known = self.callers.rights.lock().get(principal, self.interval + GRACE);
        // Every verified caller has the lowest right, so that one needs no lookup.
        let known = known.or_else(|| (right == Right::None).then_some(right));
        match known.filter(|_| *principal != unverified()) {
            Some(known) if known >= right => Ok(()),
            Some(_) => {
                let operation = right.name();
                Err(HttpError::forbidden(format!("{principal} needs {operation} on the cluster")))
            }
            None => Err(HttpError::unavailable(format!(
                "the {} cannot reach the cluster to verify the credentials; try again",
                self.cluster.service.process
            ))),
        }
    }

    fn audit(&self, event: Event) {
        let Event { outcome, principal, address, action, detail } = event;
        let principal = principal.as_ref().map(Principal::as_str);
        if !matches!(outcome, Outcome::LoginFailed | Outcome::Denied) {
            info!(?outcome, principal, %address, action, detail, "handled a REST request");
        } else if let Some(suppressed) = self.callers.rejections.permits() {
            warn!(?outcome, principal, %address, action, detail, suppressed, "rejected a REST request");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::tests::{KEY, security};

    const REQUEST: Forwarded<'_> = Forwarded { method: "PUT", path: "/a?b", body: b"{}" };

    #[tokio::test(start_paused = true)]
    async fn a_signed_caller_is_valid_for_one_request_key_group_and_minute() {
        let (worker, alice) = (security(&[KEY]), Principal::user("CN=a b"));
        let header = worker.sign_caller(&alice, Right::Describe, REQUEST).unwrap();
        let caller = Caller { principal: alice.clone(), address: ([127, 0, 0, 1], 1).into() };
        let status = |right| worker.authorize(&caller, right).err().map(|it| it.status().as_u16());
        for other in [
            Forwarded { method: "DELETE", ..REQUEST },
            Forwarded { path: "/a", ..REQUEST },
            Forwarded { body: b"", ..REQUEST },
        ] {
            assert_eq!(worker.verify_caller(&header, other), None);
        }
        assert_eq!(worker.verify_caller(&header.replace("Describe", "Alter"), REQUEST), None);
        for stranger in
            [security(&[]), security(&[&format!("{KEY}2")]), security(&[KEY, "group.id=b"])]
        {
            assert_eq!(stranger.verify_caller(&header, REQUEST), None);
        }
        assert_eq!(status(Right::Describe), Some(503));

        assert_eq!(worker.verify_caller(&header, REQUEST), Some(alice));
        assert_eq!((status(Right::Describe), status(Right::Alter)), (None, Some(403)));
        tokio::time::advance(Duration::from_secs(61)).await;
        assert_eq!(worker.verify_caller(&header, REQUEST), None);
        assert_eq!(status(Right::Describe), Some(503));
    }

    #[test]
    fn a_password_is_sent_in_the_clear_only_if_the_workers_own_is() {
        let mechanisms = |own: &str| {
            let login = ["security.protocol=SASL_PLAINTEXT", "sasl.username=a", "sasl.password=b"];
            security(&[&login[..], &[KEY, &format!("sasl.mechanism={own}")]].concat())
                .access
                .password_mechanisms()
        };
        assert_eq!(mechanisms("SCRAM-SHA-512"), [Some(ScramHash::Sha512), Some(ScramHash::Sha256)]);
        assert_eq!(mechanisms("PLAIN")[0], None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_cache_evicts_its_oldest_entry() {
        let mut cache = Cache(BTreeMap::new());
        cache.insert(usize::MAX, ());
        tokio::time::advance(Duration::from_secs(1)).await;
        (0..CACHE_CAPACITY).for_each(|key| cache.insert(key, ()));
        assert_eq!((cache.0.len(), cache.get(&usize::MAX, Duration::MAX)), (CACHE_CAPACITY, None));
    }
}
