//! The clients of callers whose OAuth token has groups.
//!
//! Groups give a delegation token no rights, so the statements of such a caller log in with its own
//! token. It is kept only in memory, and its clients are revoked when it expires.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use futures::future::BoxFuture;
use ottla_client::{Client, ClientConfig, ClientSecurity, TcpConnect};
use ottla_core::{
    base::{Clock as _, SystemClock},
    security::{CallerIdentity, Secret, random_bytes},
};
use ottla_service::{
    Error, Result,
    security::{AccessSettings, Clients},
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

const LOGINS_MAX: usize = 1024;
/// Keeps a deadline from overflowing.
const LIFETIME_MAX_S: f64 = 365.0 * 24.0 * 3600.0;

/// The latest token of each recent caller.
pub(crate) struct Bearers {
    bootstrap: Vec<String>,
    security: ClientSecurity,
    logins: Mutex<BTreeMap<CallerIdentity, Arc<Bearer>>>,
}

struct Bearer {
    token: Secret,
    bootstrap: Vec<String>,
    login: ClientSecurity,
    expires_at: Instant,
}

impl Bearers {
    pub(crate) fn new(settings: &AccessSettings) -> Self {
        let bootstrap = settings.sasl_bootstrap.clone().unwrap_or_default();
        Self { bootstrap, security: settings.security.clone(), logins: Mutex::default() }
    }

    /// Records the token that the cluster has verified as `caller`.
    pub(crate) fn insert(&self, caller: &CallerIdentity, token: &Secret) {
        let mut logins = self.logins.lock();
        if caller.groups.is_empty() || logins.get(caller).is_some_and(|known| known.token == *token)
        {
            return;
        }
        let now = Instant::now();
        logins.retain(|_, known| known.expires_at > now);
        if logins.len() >= LOGINS_MAX
            && let Some((first, _)) = logins.iter().min_by_key(|(_, known)| known.expires_at)
        {
            let first = first.clone();
            logins.remove(&first);
        }
        if let Some(login) = self.security.with_bearer(token) {
            let expires_at = now + lifetime(token.expose()).unwrap_or_default();
            let (token, bootstrap) = (token.clone(), self.bootstrap.clone());
            logins.insert(caller.clone(), Arc::new(Bearer { token, bootstrap, login, expires_at }));
        }
    }

    /// Returns the same value until the caller sends another token.
    pub(super) fn clients(&self, caller: &CallerIdentity) -> Option<Arc<dyn Clients>> {
        Some(Arc::clone(self.logins.lock().get(caller)?) as _)
    }
}

/// The time until a JWT expires.
fn lifetime(token: &str) -> Option<Duration> {
    let payload = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let expiry_s = serde_json::from_slice::<serde_json::Value>(&payload).ok()?["exp"].as_f64()?;
    let seconds = expiry_s - SystemClock.wall_ms() as f64 / 1000.0;
    Duration::try_from_secs_f64(seconds.min(LIFETIME_MAX_S)).ok()
}

impl Clients for Bearer {
    fn client<'a>(&'a self, client_id: &'a str) -> BoxFuture<'a, Result<Client>> {
        let (bootstrap, client_id) = (self.bootstrap.clone(), client_id.to_owned());
        let seed = u64::from_le_bytes(random_bytes());
        let config = ClientConfig { bootstrap, client_id, seed, ..ClientConfig::default() };
        let client = Client::with_security(config, self.login.clone(), Arc::new(TcpConnect));
        Box::pin(async { client.map_err(Error::fatal) })
    }

    fn revoked(&self) -> BoxFuture<'_, Error> {
        Box::pin(async {
            sleep_until(self.expires_at).await;
            Error::fatal("the OAuth token has expired; send the statement again with a new one")
        })
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::security::acl::Groups;

    use super::*;

    #[test]
    fn a_token_serves_only_callers_with_its_groups() {
        let (bootstrap, security, logins) = Default::default();
        let bearers = Bearers { bootstrap, security, logins };
        let member = |group| CallerIdentity {
            groups: Groups::new([group]).unwrap(),
            ..CallerIdentity::user("a")
        };
        bearers.insert(&member("g"), &Secret::new("token"));
        let callers = [member("g"), member("h"), CallerIdentity::user("a")];
        assert_eq!(callers.map(|caller| bearers.clients(&caller).is_some()), [true, false, false]);
    }
}
