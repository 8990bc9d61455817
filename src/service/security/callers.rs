//! Authenticates and authorizes the callers of the REST API against the cluster.
//!
//! A password or a bearer token is verified by logging in with it. Only a keyed digest of it is
//! cached.

use std::{collections::BTreeMap, time::Duration};

use ottla_client::{AuthenticationError, ClientError, Target};
use ottla_core::{
    base::LogLimit,
    http::{Caller, Credentials, Event, Guard, HttpError, LoginError, Outcome, Policy},
    security::{
        CallerIdentity, LoginFactors, Mechanism, Principal, random_bytes, scram::ScramHash,
    },
};
use ottla_logging::{AUDIT_CHANGE, AUDIT_EVENT};
use parking_lot::Mutex;
use ring::hmac;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};
use tracing::{info, warn};

use super::{
    ClusterAccess, Service,
    cluster::{Right, groups_of, principal_of, right_of},
    join,
};
use crate::Error;

const CACHE_CAPACITY: usize = 4096;
const CONCURRENT_LOGINS: usize = 16;
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a right stays usable after the check that preceded the request.
const GRACE: Duration = Duration::from_secs(5);
const WRONG: &str = "the cluster rejected the credentials";

/// What is known about recent callers.
pub(super) struct Callers {
    digest_key: hmac::Key,
    logins: Mutex<Cache<Vec<u8>, CallerIdentity>>,
    rights: Mutex<Cache<CallerIdentity, Right>>,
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

/// Why credentials give no principal.
enum Failure {
    Rejected(LoginError),
    Unavailable(String),
}

fn rejected(message: &str, cause: impl ToString) -> Failure {
    Failure::Rejected(LoginError { message: message.to_owned(), cause: cause.to_string() })
}

impl ClusterAccess {
    /// Records a right that another instance of the service has verified.
    pub fn accept_right(&self, caller: &CallerIdentity, right: Right) {
        let mut rights = self.callers.rights.lock();
        // A request for which Describe sufficed does not lower a higher right.
        if rights.get(caller, self.interval).is_none_or(|known| known < right) {
            rights.insert(caller.clone(), right);
        }
    }

    /// Looks up the right of a caller with a client certificate, for [`Guard::authorize`].
    pub async fn load_right(&self, principal: &Principal) -> Result<(), HttpError> {
        let caller = CallerIdentity::without_groups(principal.clone());
        if self.callers.rights.lock().get(&caller, self.interval).is_some() {
            return Ok(());
        }
        let lookup = async {
            let _permit = self.callers.permits.acquire().await;
            match self.owners.right_of(principal).await {
                // The cluster issues no token for this principal.
                Err(Error::Fatal(_)) => {
                    self.cluster.right_in_acls(&caller).await.map_err(Error::retriable)
                }
                right => right,
            }
        };
        let right = timeout(LOGIN_TIMEOUT, lookup).await;
        let right =
            right.unwrap_or_else(|_| Err(Error::retriable("timed out"))).map_err(|error| {
                HttpError::unavailable(format!("cannot look up the rights of {principal}: {error}"))
            })?;
        self.callers.rights.lock().insert(caller, right);
        Ok(())
    }

    async fn log_in(&self, credentials: &Credentials) -> Result<CallerIdentity, Failure> {
        let parts = match credentials {
            Credentials::Basic { user, password } => vec![user.as_str(), password.expose()],
            Credentials::Bearer(token) => vec![token.expose()],
        };
        let digest = hmac::sign(&self.callers.digest_key, &join(&parts)).as_ref().to_vec();
        if let Some(caller) = self.callers.logins.lock().get(&digest, self.interval) {
            return Ok(caller);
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
        let (caller, right) = self.try_mechanisms(credentials).await?;
        self.callers.rights.lock().insert(caller.clone(), right);
        self.callers.logins.lock().insert(digest, caller.clone());
        Ok(caller)
    }

    async fn try_mechanisms(
        &self,
        credentials: &Credentials,
    ) -> Result<(CallerIdentity, Right), Failure> {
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
            let caller = match credentials {
                Credentials::Basic { user, .. } => Some(CallerIdentity::user(user)),
                Credentials::Bearer(_) => {
                    let user = principal_of(&client).await.map_err(unavailable)?;
                    let groups = groups_of(&client).await.map_err(unavailable)?;
                    user.zip(groups).map(|(user, groups)| CallerIdentity::new(user, groups))
                }
            };
            let unnamed = || rejected(WRONG, "the cluster did not name the token's principal");
            return Ok((caller.ok_or_else(unnamed)?, right));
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

impl Guard for ClusterAccess {
    type Right = Right;

    async fn policy(&self, _: Right) -> Result<Policy, HttpError> {
        let is_secured = self.is_secured().await.map_err(HttpError::unavailable)?;
        self.factors.check_known(self.cluster.service)?;
        Ok(if is_secured { Policy::Authenticated } else { Policy::Open })
    }

    fn login_factors(&self) -> LoginFactors {
        self.factors.current()
    }

    async fn authenticate(&self, credentials: &Credentials) -> Result<CallerIdentity, LoginError> {
        let cause = match timeout(LOGIN_TIMEOUT, self.log_in(credentials)).await {
            Ok(Ok(caller)) => return Ok(caller),
            Ok(Err(Failure::Rejected(error))) => return Err(error),
            Ok(Err(Failure::Unavailable(cause))) => cause,
            Err(_) => "timed out".to_owned(),
        };
        if let Some(suppressed) = self.callers.rejections.permits() {
            warn!(cause, suppressed, "cannot verify the credentials of a REST request");
        }
        // An error here would be a 401. `authorize` responds with 503 instead.
        Ok(CallerIdentity::without_groups(unverified()))
    }

    fn authorize(&self, caller: &Caller, right: Right) -> Result<(), HttpError> {
        let principal = &caller.principal;
        let known = self.callers.rights.lock().get(&caller.identity, self.interval + GRACE);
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
            info!(
                name: AUDIT_CHANGE,
                ?outcome, principal, %address, action, detail, "handled a REST request"
            );
        } else if let Some(suppressed) = self.callers.rejections.permits() {
            warn!(
                name: AUDIT_EVENT,
                ?outcome, principal, %address, action, detail, suppressed, "rejected a REST request"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_client::ClientSecurity;
    use ottla_core::security::acl::Groups;

    use super::*;
    use crate::security::AccessSettings;

    const SERVICE: Service = Service {
        owner_right: Right::Alter,
        process: "worker",
        job: "connector",
        sasl_key: "",
        health_path: "",
        change_owner: "",
        without_tokens: "",
    };

    /// Connects to nothing. `own` is the worker's mechanism.
    fn access(own: &str) -> ClusterAccess {
        let login = [
            ("security.protocol", "SASL_PLAINTEXT"),
            ("sasl.username", "a"),
            ("sasl.password", "b"),
            ("sasl.mechanism", own),
        ];
        let settings = AccessSettings {
            service: &SERVICE,
            bootstrap: vec!["localhost:9092".to_owned()],
            sasl_bootstrap: None,
            client_id: "test".to_owned(),
            security: ClientSecurity::from_settings(login).unwrap(),
            authenticates: true,
            client_auth: None,
            interval: GRACE,
            token_lifetime: GRACE,
        };
        ClusterAccess::new(settings).unwrap()
    }

    #[test]
    fn a_password_is_sent_in_the_clear_only_if_the_workers_own_is() {
        let mechanisms = |own| access(own).password_mechanisms();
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

    #[test]
    fn a_right_does_not_pass_to_a_caller_with_other_groups() {
        let (access, plain) = (access("PLAIN"), CallerIdentity::user("a"));
        let member = CallerIdentity { groups: Groups::new(["g"]).unwrap(), ..plain.clone() };
        access.accept_right(&plain, Right::Alter);
        let may_alter = |identity| {
            let caller = Caller { identity, address: ([127, 0, 0, 1], 1).into() };
            access.authorize(&caller, Right::Alter).is_ok()
        };
        assert_eq!([plain, member].map(may_alter), [true, false]);
    }
}
