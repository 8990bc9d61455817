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
        let expected = Identity { principal: Principal::user("alice"), expires_at_ms: 2_000_000 };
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
        let (document, requests) = (Arc::new(Mutex::new(vectors())), Arc::new(AtomicUsize::new(0)));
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
