//! Sends requests to the nodes in turn, with TLS, authentication and compression.

use std::{
    io::Write as _,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use ottla_connect_api::{Config, Error, Problem, Result, Sandbox};
use ottla_connect_http::{self as http, Retries};
use ottla_core::base::run_blocking_inline;
use parking_lot::Mutex;
use reqwest::{
    Method, StatusCode, Url,
    header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderValue},
};
use serde_json::Value as Json;
use tokio::time::Instant;

use super::{
    keys::{self, PROTOCOL, URL},
    response::Response,
};

const MAX_RESPONSE_BYTES: usize = 64 << 20;
const LONGEST_BACKOFF: Duration = Duration::from_secs(30);
/// How long the other nodes are preferred after a node has failed.
const AVOIDED: Duration = Duration::from_secs(30);

pub(super) struct Node {
    pub(super) url: Url,
    failed_at: Mutex<Option<Instant>>,
}

pub(super) struct Client {
    http: reqwest::Client,
    pub(super) nodes: Vec<Node>,
    turn: AtomicUsize,
    compresses: bool,
    max_retries: usize,
    backoff: Duration,
}

impl Client {
    pub(super) fn new(config: &Config, sandbox: &Sandbox) -> Result<Self, Problem> {
        let nodes =
            urls(config, sandbox)?.into_iter().map(|url| Node { url, failed_at: Mutex::default() });
        let tls_keys = if config.choice(PROTOCOL) == "SSL" { keys::tls() } else { Vec::new() };
        let tls = run_blocking_inline(|| {
            http::tls_config(config, sandbox, "elastic.https.", &tls_keys, true)
        })?;
        let idle = "max.connection.idle.time.ms";
        let http = (sandbox.http_client(tls))
            .default_headers(HeaderMap::from_iter(
                authorization(config)?.map(|it| (AUTHORIZATION, it)),
            ))
            .connect_timeout(config.millis("connection.timeout.ms"))
            .timeout(config.millis("connection.timeout.ms") + config.millis("read.timeout.ms"))
            .pool_idle_timeout((config.number(idle) > 0).then(|| config.millis(idle)))
            .build()
            .map_err(|error| Problem::new(URL, error))?;
        Ok(Self {
            http,
            nodes: nodes.collect(),
            turn: AtomicUsize::new(0),
            compresses: config.flag("connection.compression"),
            max_retries: config.count("max.retries"),
            backoff: config.millis("retry.backoff.ms"),
        })
    }

    pub(super) fn retries(&self) -> Retries {
        Retries::new(self.max_retries, self.backoff, LONGEST_BACKOFF)
    }

    /// Sends an idempotent request with retries. The response's status is not a transient one.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Json>,
    ) -> Result<Response> {
        let (body, mut retries) = (body.map(|json| Bytes::from(json.to_string())), self.retries());
        loop {
            let error = match self.send(&method, path, body.clone()).await {
                Ok(response) if http::is_transient(response.status) => response.error(),
                Err(error @ Error::Retriable(_)) => error,
                result => return result,
            };
            if !retries.wait().await {
                return Err(error);
            }
        }
    }

    /// Sends a request to the next node, and to the others for as long as nodes are unavailable.
    pub(super) async fn send(
        &self,
        method: &Method,
        path: &str,
        body: Option<Bytes>,
    ) -> Result<Response> {
        let body = match body {
            Some(body) if self.compresses => Some(gzip(&body).map_err(Error::fatal)?),
            body => body,
        };
        let mut nodes = Vec::from_iter(&self.nodes);
        nodes.rotate_left(self.turn.fetch_add(1, Ordering::Relaxed) % self.nodes.len());
        nodes.sort_by_cached_key(|node| {
            node.failed_at.lock().is_some_and(|at| at.elapsed() < AVOIDED)
        });
        let mut result = Err(Error::fatal(format!("{URL} has no URL")));
        for node in nodes {
            result = self.send_to(node, method, path, body.clone()).await;
            let is_available = result.as_ref().is_ok_and(|it| !is_unavailable(it.status));
            *node.failed_at.lock() = (!is_available).then(Instant::now);
            if is_available {
                break;
            }
        }
        result
    }

    /// `path` is escaped, and has no leading slash. `body` is compressed if the config says so.
    pub(super) async fn send_to(
        &self,
        node: &Node,
        method: &Method,
        path: &str,
        body: Option<Bytes>,
    ) -> Result<Response> {
        let url = format!("{}/{path}", node.url.as_str().trim_end_matches('/'));
        let mut request = self.http.request(method.clone(), url);
        if let Some(body) = body {
            let is_bulk = path.starts_with("_bulk");
            let kind = if is_bulk { "application/x-ndjson" } else { "application/json" };
            request = request.header(CONTENT_TYPE, kind).body(body);
            if self.compresses {
                request = request.header(CONTENT_ENCODING, "gzip");
            }
        }
        let (status, body) = http::exchange(request, &node.url, MAX_RESPONSE_BYTES).await?;
        Ok(Response { node: http::origin(&node.url), status, body })
    }
}

fn is_unavailable(status: StatusCode) -> bool {
    matches!(status.as_u16(), 502..=504)
}

fn gzip(body: &[u8]) -> std::io::Result<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(body)?;
    encoder.finish().map(Bytes::from)
}

/// As documented, a URL without a scheme is HTTP, and one with HTTPS makes all of them HTTPS.
fn urls(config: &Config, sandbox: &Sandbox) -> Result<Vec<Url>, Problem> {
    let texts = config.list(URL);
    let is_secure = texts.iter().any(|text| text.to_ascii_lowercase().starts_with("https:"));
    let invalid = |rule: &str| Problem::new(URL, format!("{URL} {rule}"));
    if texts.is_empty() {
        return Err(invalid("has no URL; give one such as https://search-1:9200"));
    }
    if config.choice(PROTOCOL) == "SSL" && !is_secure {
        return Err(invalid("must start with https://, because elastic.security.protocol is SSL"));
    }
    let parse = |text: &str| {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let scheme =
            if is_secure && scheme.eq_ignore_ascii_case("http") { "https" } else { scheme };
        let url = sandbox.url(&format!("{scheme}://{rest}")).map_err(|it| Problem::new(URL, it))?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(invalid(
                "must not contain a user; use connection.username and connection.password",
            ));
        }
        if url.query().is_some() || url.fragment().is_some() {
            return Err(invalid("must not have a query or a fragment"));
        }
        Ok(url)
    };
    texts.into_iter().map(parse).collect()
}

fn authorization(config: &Config) -> Result<Option<HeaderValue>, Problem> {
    let required = |key: &str| {
        config.secret(key).ok_or_else(|| Problem::new(key, format!("this auth.type needs {key}")))
    };
    match keys::auth_type(config) {
        "BASIC" => {
            let (user, password) =
                (required("connection.username")?, required("connection.password")?);
            Ok(Some(http::basic(user.expose().trim(), password.expose())))
        }
        "API_KEY" => {
            let secret = required("api.key.value")?;
            let key = secret.expose().trim();
            let key = if key.contains(':') { BASE64_STANDARD.encode(key) } else { key.to_owned() };
            let invalid = || Problem::new("api.key.value", "api.key.value has a control character");
            http::sensitive(&format!("ApiKey {key}")).map(Some).ok_or_else(invalid)
        }
        _ => Ok(None),
    }
}
