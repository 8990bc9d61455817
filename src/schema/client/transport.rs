//! Sends the client's requests, with retries and failover between the nodes of a registry.
//!
//! Every request of the API may be repeated.

use std::{fmt, io, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use ottla_client::{
    AuthenticationError, ClientSecurity, SettingsError,
    http::{RequestError, ServiceClient},
};
use ottla_service::rest::{self, Failure, Resend, Servers};
use reqwest::{Method, StatusCode, Url};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{error::ApiError, format::SchemaError};

const RESPONSE_BYTES: usize = 1 << 30;

/// Why an operation on a registry failed.
#[derive(Debug, thiserror::Error)]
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
    #[error(
        "the Schema Registry reports no GUID for schema {id}; upgrade it, or put schema IDs in the \
         prefix"
    )]
    NoGuid { id: i32 },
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
pub(super) struct Transport(Servers<Arc<dyn Http>>);

impl Transport {
    pub(super) fn new(
        urls: &[Url],
        security: &ClientSecurity,
        timeout: Duration,
    ) -> Result<Self, SettingsError> {
        let nodes = rest::clients(urls, security, timeout)?.into_iter();
        Ok(Self::with_http(nodes.map(|(url, it)| (url, Arc::new(it) as _)).collect(), timeout))
    }

    pub(super) fn with_http(nodes: Vec<(Url, Arc<dyn Http>)>, timeout: Duration) -> Self {
        Self(Servers::new(nodes, timeout))
    }

    /// The context, without its dot, that a URL such as `/contexts/.name` makes the default.
    pub(super) fn context(&self) -> String {
        let url = self.0.url();
        let name = url.rsplit_once("/contexts/").map_or("", |(_, name)| name);
        crate::subject::bare(name.trim_matches(['/', ':'])).to_owned()
    }

    pub(super) fn unexpected(&self) -> RegistryError {
        RegistryError::UnexpectedResponse { url: self.0.url() }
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

    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<T, RegistryError> {
        let body = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
        let (method, body) = (&method, &body);
        let attempt = |node: Arc<dyn Http>, path: String| async move {
            node.send(method.clone(), &path, body.clone()).await.map(rest::reply)
        };
        let body = self.0.send(path, true, attempt, explain).await?;
        serde_json::from_slice(&body).map_err(|_| self.unexpected())
    }
}

fn explain(url: String, failure: Failure) -> (RegistryError, Resend) {
    let error = match failure {
        Failure::Unreachable(error) | Failure::OutcomeUnknown(error) => {
            RegistryError::Unreachable { url, reason: error.to_string().into() }
        }
        Failure::Tls(source) => RegistryError::Tls { url, source },
        Failure::Token(error) => RegistryError::Token(error),
        Failure::TooLarge => RegistryError::UnexpectedResponse { url },
        Failure::Status(status, body) => match serde_json::from_slice(&body) {
            Ok(error) => RegistryError::Rejected(error),
            Err(_) if rest::may_be_from_proxy(status) => RegistryError::Rejected(ApiError::new(
                status.as_u16().into(),
                format!("HTTP {status}"),
            )),
            Err(_) => RegistryError::UnexpectedResponse { url },
        },
    };
    let resend = if error.is_temporary() { Resend::IfIdempotent } else { Resend::Never };
    (error, resend)
}
