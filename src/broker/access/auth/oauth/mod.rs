//! SASL/OAUTHBEARER (RFC 7628, KIP-255, KIP-768): verifies JWTs with an issuer's published keys.
//!
//! Invariants: a token is accepted only with an asymmetric signature by a key of the configured
//! JWKS, and its session always ends. No token is logged or stored. Clients cannot make a node
//! exceed the rate limit for requests to the issuer.

mod cache;
mod config;
mod groups;
mod keys;
mod provider;
mod source;
mod token;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use futures::future::select_ok;
use ottla_core::{
    base::error_text::GROUPS_CLAIM,
    security::{CallerIdentity, Properties, jaas::JaasEntry, oauth::parse_client_first},
};
use tokio::time::Instant;
use tracing::warn;

use super::{AuthError, Login, Step};
pub(super) use cache::JwksMetrics;
use cache::{KeyCache, Snapshot};
pub(super) use config::OAuthConfigError;
use groups::GroupsClaim;
use source::Source;
use token::{Identity, Policy, Token, TokenError};

/// The token rules and the keys of one listener.
#[derive(Debug)]
pub struct OAuthBearer {
    policy: Policy,
    groups: Option<GroupsClaim>,
    /// Whether the log says that ACLs name the groups that it ignores.
    has_warned: AtomicBool,
    keys: KeyCache,
}

impl OAuthBearer {
    /// Checks the settings and starts to load the keys in the background. Reads files.
    pub(super) fn new(
        listener: &str,
        properties: &Properties,
        jaas: Option<&JaasEntry>,
        metrics: &JwksMetrics,
    ) -> Result<Self, OAuthConfigError> {
        config::check_classes(properties)?;
        let url = properties.get(config::JWKS_URL).ok_or(OAuthConfigError::NoJwks)?;
        let (policy, schedule) = (config::policy(properties)?, config::schedule(properties)?);
        let groups = config::groups_claim(properties)?;
        let ssl: Properties = jaas.into_iter().flat_map(JaasEntry::options).collect();
        let source = Arc::new(Source::new(url, &ssl)?);

        if policy.issuer.is_none() {
            warn!(listener, "OAUTHBEARER accepts tokens with any issuer claim");
        }
        if policy.audiences.is_empty() {
            warn!(listener, "OAUTHBEARER accepts tokens that were issued for other services");
        }
        let location = source.to_string();
        let fetch = move || {
            let source = Arc::clone(&source);
            async move { source.fetch().await }
        };
        Ok(Self {
            policy,
            groups,
            has_warned: AtomicBool::new(false),
            keys: KeyCache::new(listener, location, schedule, metrics, fetch),
        })
    }

    /// Warns once each time that groups start to matter, if it ignores them.
    pub(super) fn warn_of_ignored_groups(&self, listener: &str, do_matter: bool) {
        let is_wrong = do_matter && self.groups.is_none();
        if !self.has_warned.swap(is_wrong, Ordering::Relaxed) && is_wrong {
            warn!(
                listener,
                "ACLs or roles name groups, but OAUTHBEARER ignores the groups of tokens, so a \
                 group's DENY does not apply; set {GROUPS_CLAIM} and restart the node"
            );
        }
    }

    /// Handles the client's first message, which is the only one of a successful exchange.
    pub(super) async fn step(&self, message: &[u8], now_ms: i64) -> Result<Step, AuthError> {
        let first = parse_client_first(message).map_err(AuthError::new)?;
        let login = self.verify(first.token, now_ms).await.map_err(invalid_token)?;
        if first.authorization_id.is_some_and(|name| name != login.identity.principal.name()) {
            let error = AuthError::new("the authorization id differs from the token's subject");
            return Err(AuthError { claimed: Some(login.identity.principal), ..error });
        }
        Ok(Step::Done(Vec::new(), login))
    }

    /// Verifies a token. If no cached key fits, refreshes the keys and tries again.
    async fn verify(&self, token: &str, now_ms: i64) -> Result<Login, AuthError> {
        let (started, mut snapshot) = (Instant::now(), self.keys.snapshot());
        let mut outcome = self.verify_with(&snapshot, token, now_ms);
        if outcome.as_ref().is_err_and(needs_other_keys) {
            let stale = snapshot;
            snapshot = self.keys.refreshed(&stale).await;
            if !Arc::ptr_eq(&snapshot.keys, &stale.keys) {
                let now_ms = now_ms.saturating_add(started.elapsed().as_millis() as i64);
                outcome = self.verify_with(&snapshot, token, now_ms);
            }
        }
        outcome.map_err(|error| match (error, &snapshot.failure) {
            (TokenError::UnknownKey, Some(failure)) => keys_unavailable(failure),
            (TokenError::UnknownKey, None) if !snapshot.is_initialized() => {
                keys_unavailable("the issuer has not responded yet")
            }
            _ => AuthError::new(error),
        })?
    }

    /// The inner error rejects a token that is valid for this listener.
    fn verify_with(
        &self,
        snapshot: &Snapshot,
        token: &str,
        now_ms: i64,
    ) -> Result<Result<Login, AuthError>, TokenError> {
        let claims = Token::parse(token, &self.policy)?.signed_claims(&snapshot.keys)?;
        let Identity { principal, expires_at_ms } = self.policy.check(&claims, now_ms)?;
        Ok(match self.groups.as_ref().map(|groups| groups.read(&claims)).transpose() {
            Ok(groups) => Ok(Login {
                identity: CallerIdentity::new(principal, groups.unwrap_or_default()),
                expires_at_ms: Some(expires_at_ms),
                token_requester: None,
                credential: None,
            }),
            Err(error) => Err(AuthError { claimed: Some(principal), ..AuthError::new(error) }),
        })
    }
}

/// Verifies a token with the rules of each listener. One that accepts it is enough.
pub(super) async fn verify_with_any(
    listeners: &[Arc<OAuthBearer>],
    token: &str,
    now_ms: i64,
) -> Result<Login, AuthError> {
    if listeners.is_empty() {
        return Err(AuthError::new("no listener has OAUTHBEARER in sasl.enabled.mechanisms"));
    }
    // Cached keys first, so that a valid token does not cause requests to the other issuers.
    let mut specific = None;
    // A listener that ignores groups must not hide them, or their overage.
    let mut listeners = listeners.to_vec();
    listeners.sort_by_key(|listener| listener.groups.is_none());
    for listener in &listeners {
        match listener.verify_with(&listener.keys.snapshot(), token, now_ms) {
            Ok(login) => return login,
            Err(error) if needs_other_keys(&error) => {}
            Err(error) => specific = specific.or(Some(error)),
        }
    }
    let attempts = listeners.iter().map(|listener| Box::pin(listener.verify(token, now_ms)));
    let outcome = select_ok(attempts).await.map(|(login, _)| login);
    outcome.map_err(|last| specific.map_or(last, AuthError::new))
}

/// An issuer can also replace a key and keep its id, so a bad signature counts too.
const fn needs_other_keys(error: &TokenError) -> bool {
    matches!(error, TokenError::UnknownKey | TokenError::Signature)
}

/// The details concern the node's network, so only the operator learns them.
fn keys_unavailable(cause: impl std::fmt::Display) -> AuthError {
    let message = "the broker cannot load the issuer's keys (JWKS); try again later";
    AuthError {
        hidden_cause: Some(format!("cannot load the JWKS: {cause}")),
        ..AuthError::new(message)
    }
}

/// Adds the status of RFC 7628 to the cause.
// Differs from Kafka, which sends it in a challenge first. Some clients take that for a success.
fn invalid_token(error: AuthError) -> AuthError {
    let hidden_cause = Some(error.cause().to_owned());
    AuthError { message: format!("invalid_token: {}", error.message), hidden_cause, ..error }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::Relaxed},
        },
        time::Duration,
    };

    use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
    use futures::future::join_all;
    use ottla_core::security::{Principal, Properties};
    use parking_lot::Mutex;
    use proptest::prelude::*;
    use serde_json::{Value, json};
    use tokio::time::{Instant, sleep};

    use super::{
        cache::{JwksMetrics, KeyCache},
        config,
        keys::{KeySet, NotAKeySet},
        provider::ALGORITHMS,
        source::{FetchError, Source},
        token::{Identity, Policy, Token, TokenError},
    };

    /// A JWKS with the keys `rsa`, `p256`, `p384` and `ed`, and under `tokens` a token for each
    /// algorithm with the claims of [`claims`]. Node.js signed them.
    const VECTORS: &str = include_str!("test-vectors.json");
    const NOW_MS: i64 = 1_500_000;

    fn vectors() -> Value {
        serde_json::from_str(VECTORS).unwrap()
    }

    fn token(algorithm: &str) -> String {
        vectors()["tokens"][algorithm].as_str().unwrap().to_owned()
    }

    fn key_set(document: &Value) -> KeySet {
        KeySet::parse(document.to_string().as_bytes()).unwrap()
    }

    fn claims() -> Value {
        json!({"iss": "issuer", "aud": "kafka", "sub": "alice", "iat": 1000, "exp": 2000})
    }

    fn policy() -> Policy {
        Policy::new(Some("issuer".into()), vec!["other".into(), "kafka".into()])
    }

    fn validate(text: &str, keys: &KeySet) -> Result<Identity, TokenError> {
        policy().check(&Token::parse(text, &policy())?.signed_claims(keys)?, NOW_MS)
    }

    fn with_part(token: &str, index: usize, value: &Value) -> String {
        let mut parts: Vec<_> = token.split('.').map(str::to_owned).collect();
        parts[index] = URL_SAFE_NO_PAD.encode(value.to_string());
        parts.join(".")
    }

    /// Checks [`claims`] with one claim replaced, or removed if `value` is null.
    fn check(name: &str, value: &Value) -> Result<Identity, TokenError> {
        let mut claims = claims().as_object().unwrap().clone();
        claims.insert(name.into(), value.clone());
        claims.retain(|_, value| !value.is_null());
        policy().check(&claims, NOW_MS)
    }

    #[test]
    fn every_algorithm_verifies_and_detects_changed_claims() {
        let keys = key_set(&vectors());
        let mut forged = claims();
        forged["sub"] = json!("admin");
        for algorithm in ALGORITHMS {
            let token = token(&format!("{algorithm:?}"));
            let expected =
                Identity { principal: Principal::user("alice"), expires_at_ms: 2_000_000 };
            assert_eq!(validate(&token, &keys), Ok(expected), "{algorithm:?}");
            assert_eq!(validate(&with_part(&token, 1, &forged), &keys), Err(TokenError::Signature));
        }
    }

    #[test]
    fn the_header_cannot_select_a_weaker_check() {
        let (keys, token) = (key_set(&vectors()), token("RS256"));
        for (header, expected) in [
            (json!({"alg": "none"}), TokenError::Unsigned),
            (json!({"alg": "NoNe", "kid": "rsa"}), TokenError::Unsigned),
            (json!({"alg": "HS256", "kid": "rsa"}), TokenError::Algorithm),
            (json!({"alg": "ES512", "kid": "rsa"}), TokenError::Algorithm),
            (json!({"alg": "ES256", "kid": "rsa"}), TokenError::UnknownKey),
            (json!({"alg": "ES384", "kid": "p256"}), TokenError::UnknownKey),
            (json!({"alg": "RS256", "kid": "rsa", "crit": ["x"], "x": 1}), TokenError::Malformed),
            (json!({"kid": "rsa"}), TokenError::Malformed),
        ] {
            assert_eq!(validate(&with_part(&token, 0, &header), &keys), Err(expected), "{header}");
        }
        let (signed_part, _) = token.rsplit_once('.').unwrap();
        assert_eq!(validate(&format!("{signed_part}."), &keys), Err(TokenError::Unsigned));
        assert_eq!(validate(signed_part, &keys), Err(TokenError::Malformed));
    }

    #[test]
    fn claims_are_checked() {
        for (name, value, expected) in [
            ("iss", json!("issuer/"), TokenError::Issuer),
            ("iss", json!(["issuer"]), TokenError::Issuer),
            ("iss", Value::Null, TokenError::Issuer),
            ("aud", json!(["billing"]), TokenError::Audience),
            ("aud", json!([]), TokenError::Audience),
            ("aud", Value::Null, TokenError::Audience),
            ("exp", Value::Null, TokenError::Time("exp")),
            ("exp", json!("2000"), TokenError::Time("exp")),
            ("exp", json!(1470), TokenError::Expired),
            ("exp", json!(-1e300), TokenError::Expired),
            ("nbf", json!(1531), TokenError::NotYetValid),
            ("nbf", json!(true), TokenError::Time("nbf")),
            ("iat", Value::Null, TokenError::Time("iat")),
            ("sub", json!(" "), TokenError::Subject),
            ("sub", json!(7), TokenError::Subject),
        ] {
            assert_eq!(check(name, &value), Err(expected), "{name}={value}");
        }
        for (name, value, expires_at_ms) in [
            ("aud", json!(["billing", "kafka"]), 2_000_000),
            ("nbf", json!(1530), 2_000_000),
            ("exp", json!(1500.5), 1_500_500),
            ("exp", json!(1471), 1_501_000),
            ("exp", json!(1e300), i64::MAX),
        ] {
            assert_eq!(check(name, &value).unwrap().expires_at_ms, expires_at_ms, "{name}={value}");
        }
    }

    #[test]
    fn a_null_nbf_counts_as_absent() {
        let mut claims = claims();
        claims["nbf"] = Value::Null;
        assert!(policy().check(claims.as_object().unwrap(), NOW_MS).is_ok());
    }

    #[test]
    fn keys_for_other_purposes_are_not_used() {
        for (member, value) in [
            ("use", json!("enc")),
            ("key_ops", json!(["encrypt"])),
            ("alg", json!("PS256")),
            ("alg", json!("RSA-OAEP")),
            ("kty", json!("oct")),
            ("n", json!(URL_SAFE_NO_PAD.encode([0xff; 128]))),
            ("kid", json!(1)),
        ] {
            let mut document = vectors();
            document["keys"][0][member] = value;
            let keys = key_set(&document);
            assert_eq!(validate(&token("RS256"), &keys), Err(TokenError::UnknownKey), "{member}");
            assert!(validate(&token("ES256"), &keys).is_ok());
        }
        for document in ["", "[]", "<html>", r#"{"keys": {}}"#, r#"{"error": "unavailable"}"#] {
            assert_eq!(KeySet::parse(document.as_bytes()).unwrap_err(), NotAKeySet);
        }
    }

    #[test]
    fn a_key_may_give_its_type_as_its_algorithm() {
        let mut document = vectors();
        document["keys"][0]["alg"] = json!("RSA");
        assert!(validate(&token("RS256"), &key_set(&document)).is_ok());
    }

    #[test]
    fn a_modulus_may_have_a_sign_byte_and_padding() {
        let mut document = vectors();
        let modulus = URL_SAFE_NO_PAD.decode(document["keys"][0]["n"].as_str().unwrap()).unwrap();
        let signed = [&[0], modulus.as_slice()].concat();
        document["keys"][0]["n"] = json!(base64::engine::general_purpose::STANDARD.encode(signed));
        assert!(validate(&token("RS256"), &key_set(&document)).is_ok());
    }

    #[test]
    fn the_location_in_logs_has_no_credentials() {
        let source =
            Source::new("http://user:secret@127.0.0.1:1/keys?key=secret", &Properties::default());
        assert_eq!(source.unwrap().to_string(), "http://127.0.0.1:1/keys");
    }

    /// A cache with Kafka's default schedule. Each request takes 50 ms.
    struct Issuer {
        cache: KeyCache,
        document: Arc<Mutex<Value>>,
        requests: Arc<AtomicUsize>,
    }

    impl Issuer {
        async fn start() -> Self {
            let (document, requests) =
                (Arc::new(Mutex::new(vectors())), Arc::new(AtomicUsize::new(0)));
            let (served, counted) = (Arc::clone(&document), Arc::clone(&requests));
            let fetch = move || {
                counted.fetch_add(1, Relaxed);
                let text = served.lock().to_string();
                async move {
                    sleep(Duration::from_millis(50)).await;
                    KeySet::parse(text.as_bytes()).map_err(FetchError::from)
                }
            };
            let schedule = config::schedule(&Properties::default()).unwrap();
            let cache = KeyCache::new("L", "test".into(), schedule, &JwksMetrics::default(), fetch);
            sleep(Duration::from_secs(1)).await;
            Self { cache, document, requests }
        }

        fn usable_keys(&self) -> usize {
            self.cache.snapshot().keys.counts().0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn logins_share_requests_and_are_rate_limited() {
        let issuer = Issuer::start().await;
        let stale = issuer.cache.snapshot();
        join_all((0..100).map(|_| issuer.cache.refreshed(&stale))).await;
        assert_eq!(issuer.requests.load(Relaxed), 2);

        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(100) {
            let login = Instant::now();
            issuer.cache.refreshed(&issuer.cache.snapshot()).await;
            assert!(login.elapsed() <= Duration::from_secs(5));
            sleep(Duration::from_millis(100)).await;
        }
        // Six pauses until the maximum of 10 s, and then one request per pause.
        assert!((15..=18).contains(&issuer.requests.load(Relaxed)), "{:?}", issuer.requests);
    }

    #[tokio::test(start_paused = true)]
    async fn keys_outlast_an_outage_but_not_their_removal() {
        let issuer = Issuer::start().await;
        *issuer.document.lock() = json!("unavailable");
        sleep(Duration::from_secs(3590)).await;
        assert_eq!(issuer.requests.load(Relaxed), 1);
        sleep(Duration::from_secs(100)).await;
        assert!(issuer.cache.snapshot().failure.is_some());
        assert_eq!(issuer.usable_keys(), 4);

        *issuer.document.lock() = json!({"keys": []});
        sleep(Duration::from_secs(11)).await;
        assert!(issuer.cache.snapshot().failure.is_none());
        assert_eq!(issuer.usable_keys(), 0);

        let Issuer { cache, requests, .. } = issuer;
        let before = requests.load(Relaxed);
        drop(cache);
        sleep(Duration::from_secs(7200)).await;
        assert_eq!(requests.load(Relaxed), before);
    }

    fn any_json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<i64>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            (1400..1600).prop_map(Value::from),
            "[-_a-zA-Z0-9=é]{0,48}|RSA|EC|OKP|P-256|P-384|Ed25519|ES256".prop_map(Value::from),
        ];
        leaf.prop_recursive(2, 6, 3, |item| prop::collection::vec(item, 0..3).prop_map(Value::from))
    }

    proptest! {
        #[test]
        fn a_changed_token_is_rejected(
            algorithm in prop::sample::select(vec!["RS256", "PS256", "ES256", "EdDSA"]),
            at in any::<prop::sample::Index>(),
            removed in 0..4_usize,
            inserted in "[-_.a-zA-Z0-9=é]{0,3}",
        ) {
            let original = token(algorithm);
            let mut changed = original.clone();
            let at = at.index(original.len());
            changed.replace_range(at..original.len().min(at + removed), &inserted);
            prop_assert_eq!(validate(&changed, &key_set(&vectors())).is_ok(), changed == original);
        }

        #[test]
        fn an_accepted_token_expires_in_the_future(
            name in "exp|exp|nbf|iat|aud|iss|sub",
            value in any_json(),
        ) {
            if let Ok(identity) = check(&name, &value) {
                prop_assert!(identity.expires_at_ms > NOW_MS);
            }
        }

        #[test]
        fn a_damaged_key_leaves_the_others_usable(
            (index, algorithm) in prop::sample::select(vec![(0, "RS256"), (1, "ES256"), (2, "ES384")]),
            member in "kty|kid|alg|use|key_ops|crv|n|e|x|y",
            value in any_json(),
        ) {
            let mut document = vectors();
            document["keys"][index][member] = value;
            let keys = key_set(&document);
            let outcome = validate(&token(algorithm), &keys);
            prop_assert!(matches!(outcome, Ok(_) | Err(TokenError::UnknownKey | TokenError::Signature)));
            prop_assert!(validate(&token("EdDSA"), &keys).is_ok());
        }
    }
}
