//! Connections to a Schema Registry: through the sandbox, with TLS and authentication.

use std::{io, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_client::http::RequestError;
use ottla_core::{
    security::{Properties, Secret},
    tls,
};
use ottla_schema::client::{Http, RegistryClient};
use reqwest::{
    Method, RequestBuilder, StatusCode, Url,
    header::{CONTENT_TYPE, HeaderMap, HeaderValue},
};
use serde_json::Value as Json;
use tokio::{sync::Mutex, time::Instant};

use crate::api::{Config, ConfigDef, Error, Key, KeyType, Result, Sandbox, with_prefix};

const URL: &str = "schema.registry.url";
const BASIC_SOURCE: &str = "basic.auth.credentials.source";
const USER_INFO: &str = "basic.auth.user.info";
const OLD_USER_INFO: &str = "schema.registry.basic.auth.user.info";
const BEARER_SOURCE: &str = "bearer.auth.credentials.source";
const TOKEN: &str = "bearer.auth.token";
const ISSUER: &str = "bearer.auth.issuer.endpoint.url";
const CLIENT_ID: &str = "bearer.auth.client.id";
const CLIENT_SECRET: &str = "bearer.auth.client.secret";
const SCOPE: &str = "bearer.auth.scope";
const CLUSTER: &str = "bearer.auth.logical.cluster";
const POOL: &str = "bearer.auth.identity.pool.id";
const READ_TIMEOUT: &str = "http.read.timeout.ms";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES: usize = 16 << 20;
/// The longest time for which a token is cached, and the time for one without `expires_in`.
const TOKEN_SECONDS_MAX: u64 = 3600;
const TOKEN_SECONDS_DEFAULT: u64 = 60;

/// The keys of a connection.
#[must_use]
pub fn definition() -> ConfigDef {
    let text = |name, doc| Key::new(name, KeyType::String, doc);
    let secret = |name, doc| Key::new(name, KeyType::Password, doc);
    let timeout = "The timeout of a request to the registry, with its immediate retries.";
    let connection = [
        Key::new(URL, KeyType::List, "The URLs of the Schema Registry's nodes.").required(),
        Key::new(READ_TIMEOUT, KeyType::Int, timeout).default("30000").range(1..=600_000),
    ];
    let authentication = [
        text(BASIC_SOURCE, "The source of the password.").choices(&["USER_INFO", "URL"]),
        secret(USER_INFO, "The user and the password, as USER:PASSWORD."),
        secret(OLD_USER_INFO, "The former name of basic.auth.user.info."),
        text(BEARER_SOURCE, "The source of the token.").choices(&["STATIC_TOKEN", "OAUTHBEARER"]),
        secret(TOKEN, "A fixed bearer token."),
        text(ISSUER, "The OAuth token endpoint."),
        text(CLIENT_ID, "The OAuth client's ID."),
        secret(CLIENT_SECRET, "The OAuth client's secret."),
        text(SCOPE, "The OAuth scope to request."),
        text(CLUSTER, "The value of the target-sr-cluster header."),
        text(POOL, "The value of the Confluent-Identity-Pool-Id header."),
    ];
    let tls = [
        text("schema.registry.ssl.truststore.location", "A PEM, PKCS#12 or JKS file of CAs."),
        secret("schema.registry.ssl.truststore.password", "The trust store's password."),
        secret("schema.registry.ssl.truststore.certificates", "The trusted CAs, as PEM."),
        text(
            "schema.registry.ssl.keystore.location",
            "A file with the client's certificate and key.",
        ),
        secret("schema.registry.ssl.keystore.password", "The key store's password."),
        secret("schema.registry.ssl.keystore.certificate.chain", "The client's chain, as PEM."),
        secret("schema.registry.ssl.keystore.key", "The client's private key, as PEM."),
        secret("schema.registry.ssl.key.password", "The private key's password."),
        text("schema.registry.ssl.enabled.protocols", "The allowed TLS versions."),
        text("schema.registry.ssl.cipher.suites", "The allowed cipher suites."),
        text(
            "schema.registry.ssl.endpoint.identification.algorithm",
            "An empty value skips the check of the host name.",
        ),
    ];
    (ConfigDef::default().group("Schema Registry", connection))
        .group("Authentication", authentication)
        .group("TLS", tls)
        .tuning(&["http.connect.timeout.ms", "max.retries", "retries.*", "bearer.auth.cache.*"])
        .tuning(&["schema.registry.ssl.protocol", "schema.registry.ssl.*manager.algorithm"])
        .unsupported("schema.registry.ssl.*store.type", &["JKS", "PEM", "PKCS12"], "remove it")
        .unsupported("schema.registry.ssl.*", &[], "remove it")
        .unsupported("ssl.*", &[], "prefix it with schema.registry.")
        .unsupported("schema.registry.basic.auth.*", &["USER_INFO"], "remove its first two words")
        .unsupported("schema.registry.bearer.auth.*", &[], "remove its first two words")
        .unsupported("bearer.auth.custom.*", &[], "use STATIC_TOKEN or OAUTHBEARER")
        .unsupported("*proxy.host", &[], "the worker connects directly")
        .unsupported("request.header.*", &[], "use basic.auth.* or bearer.auth.*")
}

/// Creates a client without I/O on the network.
pub fn client(config: &Config, sandbox: &Sandbox) -> Result<RegistryClient> {
    let urls = config.list(URL).into_iter().map(|url| checked_url(sandbox, URL, url));
    let urls = urls.collect::<Result<Vec<_>>>()?;
    if urls.is_empty() {
        return Err(Error::fatal(format!("{URL} has no URL")));
    }
    let mut headers = HeaderMap::new();
    for (key, name) in [(CLUSTER, "target-sr-cluster"), (POOL, "confluent-identity-pool-id")] {
        if let Some(value) = config.get(key) {
            headers.insert(name, header_value(key, value)?);
        }
    }
    let http = (sandbox.http_client(tls_config(config, sandbox)?))
        .connect_timeout(CONNECT_TIMEOUT)
        // Requests are rare, so an idle connection would only hold memory.
        .pool_max_idle_per_host(0)
        .build()
        .map_err(|error| Error::fatal(format!("cannot create an HTTP client: {error}")))?;
    let session = Arc::new(Session { http, headers, login: Login::new(config, sandbox)? });
    let nodes = urls.into_iter().map(|url| {
        let node = Node { origin: url.origin().ascii_serialization(), session: session.clone() };
        (url, Arc::new(node) as Arc<dyn Http>)
    });
    Ok(RegistryClient::with_http(nodes.collect(), config.millis(READ_TIMEOUT)))
}

fn checked_url(sandbox: &Sandbox, key: &str, url: &str) -> Result<Url> {
    let url = sandbox.url(url).map_err(|error| error.context(key))?;
    // Differs from Confluent: the REST API and error messages show URLs.
    if !url.username().is_empty() || url.password().is_some() {
        return Err(Error::fatal(format!("{key} may not contain credentials; use {USER_INFO}")));
    }
    Ok(url)
}

fn header_value(key: &str, value: &str) -> Result<HeaderValue> {
    HeaderValue::from_str(value)
        .map_err(|_| Error::fatal(format!("{key} has a character that HTTP headers do not allow")))
}

fn tls_config(config: &Config, sandbox: &Sandbox) -> Result<rustls::ClientConfig> {
    let mut settings = with_prefix(config.raw(), "schema.registry.");
    let mut files = tls::FileValues::default();
    for (key, path) in &mut settings {
        if key.starts_with("ssl.") && key.ends_with(".location") && !path.trim().is_empty() {
            let real = sandbox.tls_store(key, path.trim(), &mut files);
            *path = real.map_err(|error| error.context(format_args!("schema.registry.{key}")))?;
        }
    }
    let mut urls = config.list(URL).into_iter().chain(config.get(ISSUER));
    if urls.all(|url| url.starts_with("http://")) {
        // Loading the system's CAs would cost each task time and memory.
        let provider = tls::crypto_provider().into();
        let builder = rustls::ClientConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions().map_err(Error::fatal)?;
        return Ok(builder
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth());
    }
    let settings: Properties = settings.into_iter().collect();
    tls::reloading_client_config(&settings, &files)
        .map(Arc::unwrap_or_clone)
        .map_err(|error| Error::fatal(format!("cannot use schema.registry.ssl.*: {error}")))
}

#[derive(Debug)]
enum Login {
    None,
    Basic { user: String, password: Secret },
    Token(Secret),
    OAuth(Box<OAuth>),
}

impl Login {
    fn new(config: &Config, sandbox: &Sandbox) -> Result<Self> {
        let missing = |key: &str| Error::fatal(format!("the credentials source requires {key}"));
        let user_info = config.secret(USER_INFO).or_else(|| config.secret(OLD_USER_INFO));
        let bearer = match config.choice(BEARER_SOURCE) {
            "OAUTHBEARER" => {
                let required = |key| config.get(key).ok_or_else(|| missing(key));
                Some(Self::OAuth(Box::new(OAuth {
                    url: checked_url(sandbox, ISSUER, required(ISSUER)?)?,
                    client_id: required(CLIENT_ID)?.to_owned(),
                    secret: config.secret(CLIENT_SECRET).ok_or_else(|| missing(CLIENT_SECRET))?,
                    scope: config.get(SCOPE).map(str::to_owned),
                    cached: Mutex::new(None),
                })))
            }
            source => match config.get(TOKEN) {
                Some(token) => {
                    header_value(TOKEN, token).map(|_| Some(Self::Token(Secret::new(token))))?
                }
                None if source.is_empty() => None,
                None => return Err(missing(TOKEN)),
            },
        };
        match (user_info, bearer) {
            (Some(_), Some(_)) => Err(Error::fatal("set basic.auth.* or bearer.auth.*, not both")),
            (Some(user_info), None) => {
                let (user, password) = (user_info.expose().split_once(':'))
                    .ok_or_else(|| Error::fatal(format!("{USER_INFO} must be USER:PASSWORD")))?;
                Ok(Self::Basic { user: user.to_owned(), password: Secret::new(password) })
            }
            (None, None) if config.choice(BASIC_SOURCE) == "USER_INFO" => Err(missing(USER_INFO)),
            (None, bearer) => Ok(bearer.unwrap_or(Self::None)),
        }
    }
}

/// OAuth's client credentials grant.
#[derive(Debug)]
struct OAuth {
    url: Url,
    client_id: String,
    secret: Secret,
    scope: Option<String>,
    /// A token, and the time to replace it.
    cached: Mutex<Option<(Secret, Instant)>>,
}

impl OAuth {
    async fn token(&self, http: &reqwest::Client) -> io::Result<Secret> {
        let mut cached = self.cached.lock().await;
        if let Some((token, _)) = cached.as_ref().filter(|(_, expires)| Instant::now() < *expires) {
            return Ok(token.clone());
        }
        // The registry's client retries every kind but `PermissionDenied`.
        let failed = |kind, reason: &dyn std::fmt::Display| {
            let issuer = self.url.origin().ascii_serialization();
            io::Error::new(kind, format!("cannot get an OAuth token from {issuer}: {reason}"))
        };
        let scope = self.scope.as_deref().map(|scope| ("scope", scope));
        let form: Vec<_> =
            [("grant_type", "client_credentials")].into_iter().chain(scope).collect();
        let request = http.post(self.url.clone()).form(&form);
        let request = request.basic_auth(&self.client_id, Some(self.secret.expose()));
        let (status, body) = send(request).await.map_err(|error| match error {
            RequestError::Tls(_) => failed(io::ErrorKind::PermissionDenied, &error),
            _ => failed(io::ErrorKind::Other, &error),
        })?;
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return Err(failed(io::ErrorKind::Other, &status));
        }
        let body: Json = serde_json::from_slice(&body).unwrap_or_default();
        let token = body["access_token"].as_str().filter(|_| status.is_success());
        let token = token.map(Secret::new).ok_or_else(|| {
            let reason = format!("it returned {status} and no token; check the bearer.auth.* keys");
            failed(io::ErrorKind::PermissionDenied, &reason)
        })?;
        let seconds = body["expires_in"].as_u64().unwrap_or(TOKEN_SECONDS_DEFAULT);
        let lifetime = Duration::from_secs(seconds.min(TOKEN_SECONDS_MAX));
        *cached = Some((token.clone(), Instant::now() + lifetime * 4 / 5));
        Ok(token)
    }
}

/// What the nodes of one registry share.
#[derive(Debug)]
struct Session {
    http: reqwest::Client,
    headers: HeaderMap,
    login: Login,
}

#[derive(Debug)]
struct Node {
    origin: String,
    session: Arc<Session>,
}

impl Http for Node {
    fn send<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        json: Vec<u8>,
    ) -> BoxFuture<'a, Result<(StatusCode, Vec<u8>), RequestError>> {
        Box::pin(async move {
            let Session { http, headers, login } = &*self.session;
            let request = (http.request(method, format!("{}{path}", self.origin)))
                .headers(headers.clone())
                .header(CONTENT_TYPE, "application/vnd.schemaregistry.v1+json")
                .body(json);
            send(match login {
                Login::None => request,
                Login::Basic { user, password } => {
                    request.basic_auth(user, Some(password.expose()))
                }
                Login::Token(token) => request.bearer_auth(token.expose()),
                Login::OAuth(oauth) => request
                    .bearer_auth(oauth.token(http).await.map_err(RequestError::Token)?.expose()),
            })
            .await
        })
    }
}

/// The registry's client applies the deadline.
async fn send(request: RequestBuilder) -> Result<(StatusCode, Vec<u8>), RequestError> {
    ottla_client::http::send(request, RESPONSE_BYTES).await
}
