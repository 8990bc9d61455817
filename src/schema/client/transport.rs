//! Sends the client's requests, with retries and failover between the nodes of a registry.
//!
//! Every request of the API may be repeated.

use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use ottla_client::{
    AuthenticationError, ClientSecurity, SettingsError,
    http::{RequestError, ServiceClient},
};
use reqwest::{Method, StatusCode, Url};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{error::ApiError, format::SchemaError};

const RESPONSE_BYTES: usize = 1 << 30;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF: Duration = Duration::from_millis(200);

/// Why an operation on a registry failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RegistryError {
    #[error("cannot reach the Schema Registry at {url}: {reason}")]
    Unreachable { url: String, reason: Box<str> },
    #[error("cannot connect to the Schema Registry at {url}: {source}")]
    Tls { url: String, source: AuthenticationError },
    /// No OAuth token is available.
    #[error(transparent)]
    Token(io::Error),
    #[error("the Schema Registry returned error {}: {}", .0.code, .0.message)]
    Rejected(ApiError),
    #[error(
        "unexpected response from {url}: it is not a Schema Registry, or its version is too old"
    )]
    UnexpectedResponse { url: String },
    #[error("cannot parse the registry's schema: {0}")]
    Schema(#[from] SchemaError),
    #[error("cannot export subject {0:?}: it does not exist, or you may not read it")]
    NotExported(String),
    #[error(
        "version {version} of subject {subject:?} has ID {actual} in the registry, but ID \
         {expected} in the file"
    )]
    Conflict { subject: String, version: i32, expected: i32, actual: i32 },
    #[error("cannot import version {version} of subject {subject:?}: {source}")]
    Import { subject: String, version: i32, source: Box<Self> },
}

impl RegistryError {
    /// The `error_code` of the registry's response.
    #[must_use]
    pub const fn code(&self) -> Option<u32> {
        match self {
            Self::Rejected(error) => Some(error.code),
            _ => None,
        }
    }

    /// Whether the same operation may succeed later.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Unreachable { .. } => true,
            Self::Token(error) => error.kind() != io::ErrorKind::PermissionDenied,
            Self::Rejected(error) => {
                error.status().is_server_error() || error.status() == StatusCode::TOO_MANY_REQUESTS
            }
            Self::Import { source, .. } => source.is_temporary(),
            _ => false,
        }
    }
}

/// Percent-encodes a path segment or a query value.
pub(super) fn escape(text: &str) -> String {
    let escape = |byte: u8| match byte {
        b'-' | b'.' | b'_' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' => char::from(byte).into(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(escape).collect::<Vec<String>>().concat()
}

/// Sends authenticated HTTP requests to one node of a registry.
pub trait Http: fmt::Debug + Send + Sync {
    /// Returns the response's status and body. `path` is absolute and may have a query.
    fn send<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        json: Vec<u8>,
    ) -> BoxFuture<'a, Result<(StatusCode, Vec<u8>), RequestError>>;
}

impl Http for ServiceClient {
    fn send<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        json: Vec<u8>,
    ) -> BoxFuture<'a, Result<(StatusCode, Vec<u8>), RequestError>> {
        Box::pin(self.request(method, path, json, RESPONSE_BYTES))
    }
}

#[derive(Debug)]
struct Node {
    url: Url,
    client: Arc<dyn Http>,
}

#[derive(Debug)]
pub(super) struct Transport {
    nodes: Vec<Node>,
    /// The index of the node in use.
    current: AtomicUsize,
    timeout: Duration,
}

impl Transport {
    pub(super) fn new(
        urls: &[Url],
        security: &ClientSecurity,
        timeout: Duration,
    ) -> Result<Self, SettingsError> {
        let node = |url: &Url| {
            let client = ServiceClient::new(url.clone(), security, CONNECT_TIMEOUT.min(timeout))?;
            Ok((url.clone(), Arc::new(client) as Arc<dyn Http>))
        };
        Ok(Self::with_http(urls.iter().map(node).collect::<Result<_, SettingsError>>()?, timeout))
    }

    pub(super) fn with_http(nodes: Vec<(Url, Arc<dyn Http>)>, timeout: Duration) -> Self {
        assert!(!nodes.is_empty(), "a registry has at least one URL");
        let nodes = nodes.into_iter().map(|(url, client)| Node { url, client }).collect();
        Self { nodes, current: AtomicUsize::new(0), timeout }
    }

    fn node(&self) -> &Node {
        &self.nodes[self.current.load(Relaxed) % self.nodes.len()]
    }

    pub(super) fn unexpected(&self) -> RegistryError {
        RegistryError::UnexpectedResponse { url: self.node().url.to_string() }
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, RegistryError> {
        self.send(Method::GET, path, None).await
    }

    /// Sends a request whose response does not matter.
    pub(super) async fn change(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<(), RegistryError> {
        self.send::<Value>(method, path, body).await.map(drop)
    }

    /// Retries temporary failures until the timeout. Fails sooner if no node accepts a connection.
    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<T, RegistryError> {
        let body = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
        let (deadline, mut failed_connections) = (Instant::now() + self.timeout, 0);
        loop {
            let Node { url, client } = self.node();
            let path = format!("{}{path}", url.path().trim_end_matches('/'));
            let request = client.send(method.clone(), &path, body.clone());
            let response = timeout_at(deadline, request).await;
            let url = url.to_string();
            let error = match response.unwrap_or(Err(RequestError::TimedOut)) {
                Ok((status, body)) if status.is_success() => {
                    return serde_json::from_slice(&body).map_err(|_| self.unexpected());
                }
                Ok((status, body)) => self.rejection(status, &body),
                Err(RequestError::Tls(source)) => RegistryError::Tls { url, source },
                Err(RequestError::Token(error)) => RegistryError::Token(error),
                Err(RequestError::TooLarge(_)) => self.unexpected(),
                Err(error) => {
                    failed_connections += 1;
                    RegistryError::Unreachable { url, reason: error.to_string().into() }
                }
            };
            let is_hopeless = failed_connections > 2 * self.nodes.len();
            if !error.is_temporary() || is_hopeless || Instant::now() + BACKOFF >= deadline {
                return Err(error);
            }
            self.current.fetch_add(1, Relaxed);
            sleep(BACKOFF).await;
        }
    }

    fn rejection(&self, status: StatusCode, body: &[u8]) -> RegistryError {
        match (serde_json::from_slice(body), status.as_u16()) {
            (Ok(error), _) => RegistryError::Rejected(error),
            // A reverse proxy may respond with a page of its own.
            (Err(_), code @ (401 | 403 | 429 | 502..=504)) => {
                RegistryError::Rejected(ApiError::new(code.into(), format!("HTTP {status}")))
            }
            (Err(_), _) => self.unexpected(),
        }
    }
}
