//! SASL/OAUTHBEARER against a node and a JWKS server on loopback.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use kafka_protocol::messages::MetadataRequest;
use ottla_client::Stream;
use ottla_core::{
    base::{Clock, SystemClock},
    security::Properties,
    tls,
};
use ottla_metadata::Release;
use parking_lot::Mutex;
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
    task::JoinSet,
};
use tokio_rustls::TlsAcceptor;

use crate::common::{
    Machine, TestCluster, TestNode, call, eventually, frame, receive,
    secure::{TestCa, authenticate, handshake},
};

const JWKS_URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";
const SASL_AUTHENTICATION_FAILED: i16 = 58;

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn now_s() -> i64 {
    SystemClock.wall_ms() / 1000
}

/// Valid claims for `alice`, with some replaced.
fn claims(changes: &Value) -> Value {
    let mut claims = json!({
        "iss": "issuer", "aud": "kafka", "sub": "alice", "iat": now_s(), "exp": now_s() + 600,
    });
    claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    claims
}

/// An ES256 signing key.
pub(super) struct Key {
    id: Option<&'static str>,
    pair: EcdsaKeyPair,
}

impl Key {
    pub(super) fn new(id: &'static str) -> Self {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap();
        Self { id: Some(id), pair }
    }

    fn token(&self) -> String {
        self.token_with(&json!({}))
    }

    pub(super) fn token_with(&self, changes: &Value) -> String {
        self.sign("ES256", changes)
    }

    fn sign(&self, algorithm: &str, changes: &Value) -> String {
        let header = json!({"alg": algorithm, "kid": self.id});
        let text = [header, claims(changes)].map(|part| encode(part.to_string())).join(".");
        let signature = self.pair.sign(&SystemRandom::new(), text.as_bytes()).unwrap();
        format!("{text}.{}", encode(signature))
    }
}

pub(super) fn jwks(keys: &[&Key]) -> String {
    let jwk = |key: &&Key| {
        let (x, y) = key.pair.public_key().as_ref()[1..].split_at(32);
        json!({"kty": "EC", "crv": "P-256", "kid": key.id, "x": encode(x), "y": encode(y)})
    };
    json!({"keys": keys.iter().map(jwk).collect::<Vec<_>>()}).to_string()
}

/// An HTTP server that gives the same response to every request.
struct Issuer {
    url: String,
    response: Arc<Mutex<String>>,
    requests: Arc<AtomicUsize>,
    _server: JoinSet<()>,
}

impl Issuer {
    async fn new(keys: &[&Key]) -> Self {
        Self::start(keys, None).await
    }

    async fn start(keys: &[&Key], tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}/jwks", listener.local_addr().unwrap());
        let (response, requests) = (Arc::<Mutex<String>>::default(), Arc::new(AtomicUsize::new(0)));
        let (served, counted) = (Arc::clone(&response), Arc::clone(&requests));
        let mut server = JoinSet::new();
        server.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let response = served.lock().clone();
                counted.fetch_add(1, Relaxed);
                match &tls {
                    None => respond(stream, &response).await,
                    Some(tls) => {
                        if let Ok(stream) = tls.accept(stream).await {
                            respond(stream, &response).await;
                        }
                    }
                }
            }
        });
        let issuer = Self { url, response, requests, _server: server };
        issuer.publish(keys);
        issuer
    }

    fn publish(&self, keys: &[&Key]) {
        self.respond_with("200 OK", &jwks(keys));
    }

    /// `head` is the status, and any header lines.
    fn respond_with(&self, head: &str, body: &str) {
        *self.response.lock() = format!("HTTP/1.1 {head}\r\nconnection: close\r\n\r\n{body}");
    }
}

async fn respond(stream: impl Stream, response: &str) {
    let mut lines = BufReader::new(stream).lines();
    while lines.next_line().await.is_ok_and(|line| line.is_some_and(|line| !line.is_empty())) {}
    // The node closes the connection early if the response is too large.
    let _ = lines.get_mut().write_all(response.as_bytes()).await;
    let _ = lines.get_mut().shutdown().await;
}

/// Starts a node, or returns its error. `settings` override the defaults.
async fn try_start(url: &str, settings: &[(&str, &str)]) -> Result<TestNode, String> {
    let defaults = [
        ("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT"),
        ("sasl.enabled.mechanisms", "OAUTHBEARER"),
        ("connection.failed.authentication.delay.ms", "0"),
        ("sasl.oauthbearer.expected.issuer", "issuer"),
        ("sasl.oauthbearer.expected.audience", "kafka"),
        ("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", "20"),
        (JWKS_URL, url),
    ];
    let settings = [&defaults, settings].concat();
    let started = TestCluster::try_standalone(Release::THIS, &Machine::default(), &settings).await;
    started.map_err(|error| error.to_string())
}

async fn start(url: &str, settings: &[(&str, &str)]) -> TestNode {
    try_start(url, settings).await.unwrap()
}

/// Runs an exchange. Returns the session lifetime, or the error message.
async fn exchange(stream: &mut impl Stream, first: &str) -> Result<i64, String> {
    assert_eq!(handshake(stream, "OAUTHBEARER").await.error_code, 0);
    let response = authenticate(stream, first).await;
    if response.error_code == 0 {
        assert!(response.auth_bytes.is_empty());
        return Ok(response.session_lifetime_ms);
    }
    assert_eq!(response.error_code, SASL_AUTHENTICATION_FAILED);
    let error = response.error_message.unwrap().to_string();
    assert_eq!(receive(stream).await, None, "the connection stayed open after: {error}");
    Err(error)
}

fn first_message(token: &str) -> String {
    format!("n,,\x01auth=Bearer {token}\x01\x01")
}

async fn log_in(node: &TestNode, token: &str) -> Result<i64, String> {
    exchange(&mut node.connect().await, &first_message(token)).await
}

#[track_caller]
fn assert_fails<T>(outcome: Result<T, String>, cause: &str) {
    let Err(error) = outcome else { panic!("succeeded, but expected: {cause}") };
    assert!(error.contains(cause), "expected {cause:?} in: {error}");
}

/// Whether the node serves a request, rather than closing the connection.
async fn is_served(stream: &mut impl Stream) -> bool {
    stream.write_all(&frame(&MetadataRequest::default(), 12)).await.is_ok()
        && receive(stream).await.is_some()
}

fn refreshes(node: &TestNode, result: &str) -> f64 {
    node.metric(&format!("ottla_jwks_refreshes_total{{result=\"{result}\"}}")).unwrap()
}

#[tokio::test]
async fn only_a_valid_token_logs_in() {
    let key = Key::new("one");
    let issuer = Issuer::new(&[&key]).await;
    let narrowed = [("ottla.sasl.oauthbearer.allowed.algorithms", "ES256,RS256")];
    let node = start(&issuer.url, &narrowed).await;

    let lifetime_ms = log_in(&node, &key.token()).await.unwrap();
    assert!((1..=600_000).contains(&lifetime_ms), "{lifetime_ms}");
    let with_id = |id| format!("n,a={id},\x01auth=Bearer {}\x01traceId=7\x01\x01", key.token());
    exchange(&mut node.connect().await, &with_id("alice")).await.unwrap();
    assert_fails(exchange(&mut node.connect().await, &with_id("bob")).await, "authorization id");
    assert_fails(exchange(&mut node.connect().await, "Bearer token").await, "must start with");

    let unsigned = [json!({"alg": "none"}), claims(&json!({}))];
    for (token, cause) in [
        (key.token_with(&json!({"exp": now_s() - 60})), "has expired"),
        (key.token_with(&json!({"exp": null})), "`exp` claim"),
        (key.token_with(&json!({"nbf": now_s() + 600})), "not valid yet"),
        (key.token_with(&json!({"iss": "other"})), "expected.issuer"),
        (key.token_with(&json!({"aud": "other"})), "expected.audience"),
        (unsigned.map(|part| encode(part.to_string()) + ".").concat(), "unsigned"),
        (key.sign("HS256", &json!({})), "allowed.algorithms"),
        (key.sign("ES384", &json!({})), "allowed.algorithms"),
        (Key::new("one").token(), "signature is invalid"),
        (Key::new("two").token(), "no usable key"),
        ("opaque".to_owned(), "not a signed JWT"),
    ] {
        assert_fails(log_in(&node, &token).await, cause);
    }
}

#[tokio::test]
async fn a_listeners_settings_select_the_principal() {
    let key = Key::new("one");
    let issuer = Issuer::new(&[&key]).await;
    let handler = format!("{PACKAGE}.OAuthBearerValidatorCallbackHandler");
    let settings = [
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:orders"),
        ("sasl.oauthbearer.expected.issuer", ""),
        ("sasl.oauthbearer.allow.unverified.issuer", "true"),
        ("listener.name.plaintext.sasl.oauthbearer.expected.audience", "east,west"),
        ("listener.name.plaintext.oauthbearer.sasl.oauthbearer.sub.claim.name", "azp"),
        ("listener.name.plaintext.oauthbearer.sasl.server.callback.handler.class", &handler),
    ];
    let node = start(&issuer.url, &settings).await;
    assert_fails(log_in(&node, &key.token()).await, "expected.audience");
    for (client, is_superuser) in [("orders", true), ("billing", false)] {
        let token = key.token_with(&json!({"iss": "any", "aud": ["west"], "azp": client}));
        let mut stream = node.connect().await;
        exchange(&mut stream, &first_message(&token)).await.unwrap();
        let request = MetadataRequest::default().with_include_cluster_authorized_operations(true);
        let rights = call(&mut stream, &request, 10).await.cluster_authorized_operations;
        assert_eq!(rights > 0, is_superuser, "{client}");
    }
}

#[tokio::test]
async fn a_session_ends_with_its_token_unless_the_client_reauthenticates() {
    let key = Key::new("one");
    let issuer = Issuer::new(&[&key]).await;
    let node = start(&issuer.url, &[]).await;

    // This token is valid only because of the allowed skew.
    let lifetime_ms = log_in(&node, &key.token_with(&json!({"exp": now_s() - 1}))).await.unwrap();
    assert!((1..30_000).contains(&lifetime_ms), "{lifetime_ms}");

    // On a slow machine the token can expire during the login, which gives it the skew.
    let (mut renewed, mut expiring) = loop {
        let expiry = (SystemClock.wall_ms() + 500) as f64 / 1000.0;
        let short = first_message(&key.token_with(&json!({"exp": expiry})));
        let (mut renewed, mut expiring) = (node.connect().await, node.connect().await);
        let lifetimes =
            [exchange(&mut renewed, &short).await, exchange(&mut expiring, &short).await];
        if lifetimes.iter().all(|lifetime| matches!(lifetime, Ok(1..=500))) {
            break (renewed, expiring);
        }
        assert!(lifetimes.iter().all(|lifetime| matches!(lifetime, Ok(1..=30_000))));
    };
    exchange(&mut renewed, &first_message(&key.token())).await.unwrap();
    while is_served(&mut expiring).await {}
    assert!(is_served(&mut renewed).await);

    let other = first_message(&key.token_with(&json!({"sub": "bob"})));
    assert_fails(exchange(&mut renewed, &other).await, "cannot change the principal");
}

#[tokio::test]
async fn rotated_keys_work_on_the_first_login_and_outlast_an_outage() {
    let (old, new) = (Key::new("old"), Key::new("new"));
    let issuer = Issuer::new(&[&old]).await;
    let node = start(&issuer.url, &[]).await;
    log_in(&node, &old.token()).await.unwrap();

    issuer.publish(&[&new]);
    log_in(&node, &new.token()).await.unwrap();
    assert_fails(log_in(&node, &old.token()).await, "no usable key");

    let same_id = Key::new("new");
    issuer.publish(&[&old, &same_id]);
    log_in(&node, &same_id.token()).await.unwrap();
    let without_id = Key { id: None, ..same_id };
    log_in(&node, &without_id.token()).await.unwrap();

    let oversized = jwks(&[&new]) + &" ".repeat(1 << 20);
    for (head, body) in
        [("503 Down", jwks(&[&new])), ("200 OK", "<html>".into()), ("200 OK", oversized)]
    {
        issuer.respond_with(head, &body);
        assert_fails(
            log_in(&node, &Key::new("next").token()).await,
            "cannot load the issuer's keys",
        );
        log_in(&node, &old.token()).await.unwrap();
    }
    assert!(refreshes(&node, "failure") >= 3.0);
}

#[tokio::test]
async fn a_node_starts_while_the_issuer_is_down() {
    let key = Key::new("one");
    let issuer = Issuer::new(&[]).await;
    issuer.respond_with("503 Down", "");
    let node = start(&issuer.url, &[]).await;
    assert_fails(log_in(&node, &key.token()).await, "cannot load the issuer's keys");

    issuer.publish(&[&key]);
    eventually("the keys are loaded", || (refreshes(&node, "success") > 0.0).then_some(())).await;
    log_in(&node, &key.token()).await.unwrap();
}

#[tokio::test]
async fn the_periodic_refresh_removes_a_key_of_a_file() {
    let key = Key::new("one");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, jwks(&[&key])).unwrap();
    let url = format!("file://{}", file.path().display());
    let node = start(&url, &[("sasl.oauthbearer.jwks.endpoint.refresh.ms", "20")]).await;
    log_in(&node, &key.token()).await.unwrap();

    std::fs::write(&file, jwks(&[])).unwrap();
    // One refresh may be in progress, and a result is counted before it is published.
    let later = refreshes(&node, "success") + 3.0;
    eventually("a refresh", || (refreshes(&node, "success") >= later).then_some(())).await;
    assert_fails(log_in(&node, &key.token()).await, "no usable key");
}

#[tokio::test]
async fn https_needs_a_trusted_certificate_and_is_never_downgraded() {
    let (key, ca) = (Key::new("one"), TestCa::new());
    let store =
        [("ssl.keystore.type", "PEM".into()), ("ssl.keystore.location", ca.key_store("issuer"))];
    let server = tls::server_config(&Properties::from_iter(store)).unwrap();
    let issuer = Issuer::start(&[&key], Some(server.config.into())).await;
    let trusting = async |ca: &TestCa| {
        let jaas = format!(
            "{PACKAGE}.OAuthBearerLoginModule required ssl.truststore.type=\"PEM\" \
             ssl.truststore.location=\"{}\";",
            ca.trust_store()
        );
        start(&issuer.url, &[("listener.name.plaintext.oauthbearer.sasl.jaas.config", &jaas)]).await
    };
    let foreign = trusting(&TestCa::new()).await;
    assert_fails(log_in(&foreign, &key.token()).await, "cannot load the issuer's keys");
    let node = trusting(&ca).await;
    log_in(&node, &key.token()).await.unwrap();

    let other = Key::new("two");
    let plain = Issuer::new(&[&other]).await;
    issuer.respond_with(&format!("302 Found\r\nlocation: {}", plain.url), "");
    assert_fails(log_in(&node, &other.token()).await, "cannot load the issuer's keys");
    assert_eq!(plain.requests.load(Relaxed), 0);
}

#[tokio::test]
async fn settings_that_weaken_validation_stop_the_start() {
    let issuer = Issuer::new(&[]).await;
    let directory = tempfile::TempDir::new().unwrap();
    let missing = format!("file://{}/jwks.json", directory.path().display());
    let unsecured =
        format!("{PACKAGE}.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler");
    let client_validator = format!("{PACKAGE}.ClientJwtValidator");
    for (key, value, cause) in [
        (JWKS_URL, "", "does not accept unsigned tokens"),
        (JWKS_URL, "jwks.json", "must be an https:"),
        (JWKS_URL, &missing, "jwks.json"),
        ("sasl.oauthbearer.expected.issuer", "", "allow.unverified.issuer"),
        ("sasl.oauthbearer.expected.audience", "", "allow.unverified.audience"),
        ("sasl.oauthbearer.clock.skew.seconds", "-1", "clock.skew.seconds"),
        ("ottla.sasl.oauthbearer.allowed.algorithms", "RS256,HS256", "HS256"),
        ("sasl.server.callback.handler.class", &unsecured, "does not verify signatures"),
        ("sasl.oauthbearer.jwt.validator.class", &client_validator, "does not verify signatures"),
        ("sasl.server.callback.handler.class", "com.example.Handler", "cannot load Java classes"),
    ] {
        assert_fails(try_start(&issuer.url, &[(key, value)]).await, cause);
    }
    let cause = if cfg!(feature = "gssapi") { "keyTab and principal" } else { "--features gssapi" };
    assert_fails(try_start(&issuer.url, &[("sasl.enabled.mechanisms", "GSSAPI")]).await, cause);
}
