//! Login through an OpenID Connect provider: the authorization code flow with PKCE.
//!
//! The node stores nothing for a login in progress. The browser holds it in a cookie, and the state,
//! the nonce and the code verifier are HMACs of that cookie under a key that exists only in memory.
//! A callback therefore succeeds only in the browser that started the login.
//!
//! The node verifies the resulting token as it verifies one from a Kafka client, so the principal
//! is the same.
//!
//! References: OpenID Connect Core 1.0 section 3.1, OpenID Connect Discovery 1.0, RFC 7636 (PKCE).

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    http::{HeaderValue, header},
    response::{AppendHeaders, IntoResponse, Redirect, Response},
    routing::get,
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ottla_core::{
    base::{LogLimit, error_text::GROUPS_CLAIM},
    http::Credentials,
    security::{constant_time_eq, random_bytes},
    service::{Host, OidcSettings},
};
use ring::{
    digest::{SHA256, digest},
    hmac,
};
use serde::Deserialize;
use serde_json::Value;
use tokio::{
    sync::{Mutex, Semaphore},
    time::{Instant, timeout},
};
use tracing::warn;

use super::{
    Visit, cookies, origin,
    provider::{Provider, ProviderError, Tokens, quote},
};
use crate::{
    ApiError,
    assets::HOME,
    call::{Params, Slot},
};

const CALLBACK: &str = "/console/oidc/callback";
/// The time that a user has at the provider.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(600);
/// For each of the two routes, including the waits for other logins.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
const DISCOVERY_LIFETIME: Duration = Duration::from_secs(300);
/// The concurrent requests to the token endpoint.
const EXCHANGES: usize = 4;
/// A longer target would not fit in a cookie.
const NEXT_BYTES: usize = 2_048;

/// Why a login failed. The node logs it, and the login page receives only its [`Self::code`].
#[derive(Debug, thiserror::Error)]
enum LoginFailure {
    #[error(transparent)]
    Provider(#[from] ProviderError),
    #[error("the provider did not respond in time")]
    TimedOut,
    #[error("the login has expired, or this browser did not start it")]
    State,
    #[error("the provider returned the error {0:?} instead of a code")]
    Denied(String),
    #[error("the ID token has a missing or wrong {0}")]
    IdToken(&'static str),
    #[error("the node rejected the token; the audit log has the cause")]
    Rejected,
}

impl LoginFailure {
    const fn code(&self) -> &'static str {
        match self {
            Self::Provider(_) | Self::TimedOut => "provider",
            Self::State => "state",
            Self::Denied(_) => "denied",
            Self::IdToken(_) | Self::Rejected => "token",
        }
    }
}

#[derive(Debug)]
pub(super) struct Oidc {
    settings: OidcSettings,
    key: hmac::Key,
    /// The origin of the times in cookies.
    epoch: Instant,
    discovered: Mutex<Option<(Instant, Arc<Provider>)>>,
    exchanges: Semaphore,
    failures: LogLimit,
}

/// A login in progress.
struct Attempt {
    /// `RANDOM.SECONDS.NEXT`: a unique value, the start time and the target page.
    cookie: String,
    next: String,
    state: String,
    nonce: String,
    verifier: String,
}

impl Oidc {
    pub(super) fn new(settings: OidcSettings) -> Self {
        Self {
            settings,
            key: hmac::Key::new(hmac::HMAC_SHA256, &random_bytes::<32>()),
            epoch: Instant::now(),
            discovered: Mutex::default(),
            exchanges: Semaphore::new(EXCHANGES),
            failures: LogLimit::default(),
        }
    }

    fn of(visit: &Visit) -> Result<&Self, ApiError> {
        visit.auth.oidc.as_ref().ok_or_else(|| {
            ApiError::not_found("this node has no OIDC provider: set ottla.console.oidc.issuer")
        })
    }

    fn new_attempt(&self, next: &str) -> Attempt {
        let random = URL_SAFE_NO_PAD.encode(random_bytes::<32>());
        let seconds = self.epoch.elapsed().as_secs();
        self.attempt(format!("{random}.{seconds}.{}", URL_SAFE_NO_PAD.encode(next)), next)
    }

    /// The attempt in `cookie`, if this node started it, it is recent and `state` belongs to it.
    fn resume_attempt(&self, cookie: &str, state: &str) -> Option<Attempt> {
        let (seconds, next) = cookie.split_once('.')?.1.split_once('.')?;
        let age = self.epoch.elapsed().checked_sub(Duration::from_secs(seconds.parse().ok()?))?;
        let next = String::from_utf8(URL_SAFE_NO_PAD.decode(next).ok()?).ok()?;
        let attempt = self.attempt(cookie.to_owned(), &next);
        let is_genuine = constant_time_eq(attempt.state.as_bytes(), state.as_bytes());
        (is_genuine && age < LOGIN_TIMEOUT).then_some(attempt)
    }

    fn attempt(&self, cookie: String, next: &str) -> Attempt {
        let [state, nonce, verifier] = ["state", "nonce", "verifier"].map(|purpose| {
            URL_SAFE_NO_PAD.encode(hmac::sign(&self.key, format!("{purpose}:{cookie}").as_bytes()))
        });
        Attempt { cookie, next: next.to_owned(), state, nonce, verifier }
    }

    async fn provider(&self, host: &dyn Host) -> Result<Arc<Provider>, ProviderError> {
        let mut discovered = self.discovered.lock().await;
        if let Some((time, provider)) = &*discovered
            && time.elapsed() < DISCOVERY_LIFETIME
        {
            return Ok(Arc::clone(provider));
        }
        let provider = Arc::new(Provider::discover(&self.settings, host.blocking()).await?);
        *discovered = Some((Instant::now(), Arc::clone(&provider)));
        Ok(provider)
    }

    async fn authorization_url(
        &self,
        visit: &Visit,
        attempt: &Attempt,
    ) -> Result<String, LoginFailure> {
        let mut url = self.provider(visit.host()).await?.authorization_endpoint.clone();
        let others = self.settings.scope.split_whitespace().filter(|scope| *scope != "openid");
        let scope = std::iter::once("openid").chain(others).collect::<Vec<_>>().join(" ");
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, attempt.verifier.as_bytes()));
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.settings.client_id)
            .append_pair("redirect_uri", &redirect_uri(visit))
            .append_pair("scope", &scope)
            .append_pair("state", &attempt.state)
            .append_pair("nonce", &attempt.nonce)
            .append_pair("code_challenge", &challenge)
            .append_pair("code_challenge_method", "S256");
        Ok(url.into())
    }

    /// Returns the `Set-Cookie` header of the new session.
    async fn finish(
        &self,
        visit: &Visit,
        attempt: &Attempt,
        reply: Reply,
    ) -> Result<HeaderValue, LoginFailure> {
        let denied = || LoginFailure::Denied(quote(reply.error.as_deref().unwrap_or_default()));
        let code = reply.code.as_deref().ok_or_else(denied)?;
        let provider = self.provider(visit.host()).await?;
        let Tokens { access, id } = {
            let _permit = self.exchanges.acquire().await;
            provider.redeem(&self.settings, code, &attempt.verifier, &redirect_uri(visit)).await?
        };
        self.check_id_token(id.expose(), &attempt.nonce, visit.host().clock().wall_ms())?;
        // Some providers issue opaque access tokens. The node accepts their ID token only if its
        // expected audience includes the console's client ID.
        let (access, id) = (Credentials::Bearer(access), Credentials::Bearer(id));
        // An access token with unusable groups is valid otherwise, and the ID token may lack them.
        let rejection = visit.host().authenticate(&access).await.err();
        let needs_id_token = rejection.is_some_and(|error| !error.message.contains(GROUPS_CLAIM))
            && visit.host().authenticate(&id).await.is_ok();
        let started = visit.start_session(if needs_id_token { id } else { access }).await;
        started.map(|(_, cookie)| cookie).map_err(|_| LoginFailure::Rejected)
    }

    /// Checks that the token response belongs to this login. The token came directly from the token
    /// endpoint, so its signature adds nothing here (OpenID Connect Core 1.0, section 3.1.3.7).
    fn check_id_token(&self, token: &str, nonce: &str, now_ms: i64) -> Result<(), LoginFailure> {
        let payload = token.split('.').nth(1).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
        let claims = payload.and_then(|json| serde_json::from_slice::<Value>(&json).ok());
        let claims = claims.ok_or(LoginFailure::IdToken("payload"))?;
        let is_client = |value: &Value| *value == self.settings.client_id;
        let audience = &claims["aud"];
        let audience = audience.as_array().map_or(std::slice::from_ref(audience), Vec::as_slice);
        let checks = [
            ("iss", claims["iss"] == self.settings.issuer),
            ("aud", audience.iter().any(is_client)),
            ("azp", claims.get("azp").is_none_or(is_client)),
            ("exp", claims["exp"].as_f64().is_some_and(|exp| exp * 1e3 > now_ms as f64)),
            ("nonce", claims["nonce"] == nonce),
        ];
        let failed = checks.into_iter().find(|(_, holds)| !holds);
        failed.map_or(Ok(()), |(claim, _)| Err(LoginFailure::IdToken(claim)))
    }

    /// Logs `failure`, and returns the browser to the login page in front of `next`.
    fn fail(&self, failure: &LoginFailure, next: &str) -> Redirect {
        if let Some(suppressed) = self.failures.permits() {
            warn!(error = %failure, suppressed, "an OIDC login to the console failed");
        }
        let separator = if next.contains('?') { '&' } else { '?' };
        Redirect::to(&format!("{next}{separator}login_error={}", failure.code()))
    }
}

pub(crate) fn routes() -> Router<Slot> {
    Router::new().route("/console/oidc/start", get(start)).route(CALLBACK, get(callback))
}

#[derive(Deserialize)]
struct Start {
    next: Option<String>,
}

async fn start(visit: Visit, Params(Start { next }): Params<Start>) -> Result<Response, ApiError> {
    let oidc = Oidc::of(&visit)?;
    let attempt = oidc.new_attempt(next.as_deref().and_then(console_page).unwrap_or(HOME));
    let url = timeout(STEP_TIMEOUT, oidc.authorization_url(&visit, &attempt)).await;
    Ok(match url.unwrap_or(Err(LoginFailure::TimedOut)) {
        Ok(url) => {
            let cookie = visit.cookie(&cookies::LOGIN).set(&attempt.cookie);
            ([(header::SET_COOKIE, cookie)], Redirect::to(&url)).into_response()
        }
        Err(failure) => oidc.fail(&failure, &attempt.next).into_response(),
    })
}

/// The query of the provider's redirect.
#[derive(Deserialize)]
struct Reply {
    state: Option<String>,
    code: Option<String>,
    error: Option<String>,
}

async fn callback(visit: Visit, Params(reply): Params<Reply>) -> Result<Response, ApiError> {
    let oidc = Oidc::of(&visit)?;
    let cookie = visit.cookie(&cookies::LOGIN);
    let sent = cookie.read(&visit.headers).zip(reply.state.as_deref());
    let Some(attempt) = sent.and_then(|(cookie, state)| oidc.resume_attempt(cookie, state)) else {
        return Ok(oidc.fail(&LoginFailure::State, HOME).into_response());
    };
    let finished = timeout(STEP_TIMEOUT, oidc.finish(&visit, &attempt, reply)).await;
    let (session, redirect) = match finished.unwrap_or(Err(LoginFailure::TimedOut)) {
        Ok(session) => (Some(session), Redirect::to(&attempt.next)),
        Err(failure) => (None, oidc.fail(&failure, &attempt.next)),
    };
    let cookies = session.into_iter().chain([cookie.clear()]);
    Ok((AppendHeaders(cookies.map(|it| (header::SET_COOKIE, it))), redirect).into_response())
}

/// The Host header has passed the allow list, and the provider accepts only registered URIs.
fn redirect_uri(visit: &Visit) -> String {
    let scheme = if visit.auth.is_https(&visit.headers) { "https" } else { "http" };
    format!("{scheme}://{}{CALLBACK}", origin::authority(&visit.headers).unwrap_or_default())
}

/// `target` without its fragment, if a browser resolves it to a page of this console.
fn console_page(target: &str) -> Option<&str> {
    let target = target.split('#').next()?;
    let path = target.split('?').next()?.to_ascii_lowercase().replace("%2e", ".");
    let is_page = target.starts_with(HOME)
        && !path.starts_with("/console/oidc/")
        && !path.contains('\\')
        && path.split('/').all(|segment| segment != "." && segment != "..")
        && target.len() <= NEXT_BYTES
        && target.bytes().all(|byte| byte.is_ascii_graphic());
    is_page.then_some(target)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn oidc() -> Oidc {
        Oidc::new(OidcSettings {
            issuer: "https://login.test".to_owned(),
            client_id: "console".to_owned(),
            client_secret: None,
            scope: "openid".to_owned(),
            ca_file: None,
        })
    }

    #[test]
    fn a_login_returns_only_to_a_page_of_the_console() {
        let page = "/console/topics/a..b?search=../x";
        assert_eq!(console_page(&format!("{page}#top")), Some(page));
        let too_long = format!("{HOME}{}", "a".repeat(NEXT_BYTES));
        for target in [
            "https://a.test/console/",
            "//a.test/console/",
            "/metrics",
            "/console/../metrics",
            "/console/%2E%2e/metrics",
            "/console/..\\metrics",
            "/console/.\t./metrics",
            "/console/oidc/start",
            "/console/\r\nset-cookie: a",
            &too_long,
        ] {
            assert_eq!(console_page(target), None, "{target}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_callback_needs_the_recent_unchanged_cookie_of_its_own_login() {
        let (oidc, restarted) = (oidc(), oidc());
        let (own, other) = (oidc.new_attempt("/console/a"), oidc.new_attempt("/console/a"));
        let resumed = oidc.resume_attempt(&own.cookie, &own.state).unwrap();
        assert_eq!((&resumed.next, &resumed.verifier), (&own.next, &own.verifier));
        assert!(own.verifier != own.state && own.verifier != own.nonce);
        let retargeted = format!("{}.Ly9h", own.cookie.rsplit_once('.').unwrap().0);
        for cookie in [other.cookie.as_str(), &retargeted, "", "a.99999999999999999999.b"] {
            assert!(oidc.resume_attempt(cookie, &own.state).is_none(), "{cookie}");
        }
        assert!(restarted.resume_attempt(&own.cookie, &own.state).is_none());
        tokio::time::advance(LOGIN_TIMEOUT).await;
        assert!(oidc.resume_attempt(&own.cookie, &own.state).is_none());
    }

    #[tokio::test]
    async fn an_id_token_must_be_for_this_client_and_this_login() {
        let check = |claim: &str, value: Value| {
            let mut claims =
                json!({ "iss": "https://login.test", "aud": "console", "exp": 2, "nonce": "n" });
            claims[claim] = value;
            let token = format!("h.{}.s", URL_SAFE_NO_PAD.encode(claims.to_string()));
            oidc().check_id_token(&token, "n", 1_000).is_ok()
        };
        assert!(check("aud", json!(["kafka", "console"])) && check("azp", json!("console")));
        for claim in ["iss", "aud", "azp", "exp", "nonce"] {
            for value in [json!("other"), json!(1), json!([]), Value::Null] {
                assert!(!check(claim, value), "{claim}");
            }
        }
        assert!(oidc().check_id_token("opaque", "n", 0).is_err());
    }
}
