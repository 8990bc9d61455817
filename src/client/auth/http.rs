//! HTTP requests with a client's identity, for token endpoints and Ottla's HTTP services.
//!
//! No proxy is used and no redirect is followed, so credentials reach only the address in the URL.

use std::{error::Error, io, net::IpAddr, sync::Arc, time::Duration};

use reqwest::{RequestBuilder, Response, StatusCode, Url, redirect::Policy};
use rustls::{ClientConfig, RootCertStore};

pub use super::oauth::TokenEndpointUnavailable;
use super::{
    credentials::{Credentials, JAAS, Password},
    error::{AuthenticationError, SettingsError},
    settings::ClientSecurity,
};
use crate::network::connect::{CachedDns, Connect as _, TcpConnect};

/// Why an HTTP request has no response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The TLS handshake failed.
    #[error(transparent)]
    Tls(AuthenticationError),
    /// No token is available.
    #[error(transparent)]
    Token(io::Error),
    /// A timeout expired, and the request may have been sent.
    #[error("the request timed out")]
    TimedOut,
    /// The body exceeds this many bytes.
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
    /// No connection was established.
    #[error("{0}")]
    Connect(Box<str>),
    /// The connection was lost, or the response is not HTTP.
    #[error("{0}")]
    Broken(Box<str>),
}

impl From<reqwest::Error> for RequestError {
    fn from(error: reqwest::Error) -> Self {
        // The outer errors name only the URL and the phase.
        let causes = std::iter::successors(error.source(), |&cause| cause.source());
        let cause = causes.last().map_or("the request failed".into(), |it| it.to_string().into());
        match AuthenticationError::from_tls(&error) {
            Some(error) => Self::Tls(error),
            // Nothing was sent, so another server may be tried.
            None if error.is_connect() && error.is_timeout() => {
                Self::Connect("the connection timed out".into())
            }
            None if error.is_connect() => Self::Connect(cause),
            None if error.is_timeout() => Self::TimedOut,
            None => Self::Broken(cause),
        }
    }
}

/// A client of one HTTP service that presents the same identity as the Kafka client.
#[derive(Debug, Clone)]
pub struct ServiceClient {
    http: reqwest::Client,
    url: Url,
    credentials: Option<Arc<Credentials>>,
}

impl ServiceClient {
    /// A client for the service at `url`.
    ///
    /// # Errors
    /// If the `ssl.*` settings are unusable, if the credentials are a delegation token, or if
    /// credentials that the settings protect with TLS would leave this machine unencrypted.
    pub fn new(
        url: Url,
        security: &ClientSecurity,
        connect_timeout: Duration,
    ) -> Result<Self, SettingsError> {
        Self::at(url, None, security, connect_timeout)
    }

    /// The same, but `address` replaces the lookup of the URL's host name.
    ///
    /// # Errors
    /// See [`Self::new`].
    pub fn at(
        url: Url,
        address: Option<std::net::SocketAddr>,
        security: &ClientSecurity,
        connect_timeout: Duration,
    ) -> Result<Self, SettingsError> {
        let is_https = url.scheme() == "https";
        if security.uses_sasl() && security.uses_tls() && !is_https && !is_loopback(&url) {
            let reason = format!(
                "is SASL_SSL, so the credentials are not sent unencrypted to {}; use an https:// \
                 address",
                url.origin().ascii_serialization()
            );
            return Err(SettingsError::invalid("security.protocol", reason));
        }
        let credentials = security.credentials().cloned();
        if let Some(Credentials::Scram { is_token: true, .. } | Credentials::Token(..)) =
            credentials.as_deref()
        {
            let reason = "has a delegation token, which HTTP endpoints do not accept; use a \
                          password, an OAuth token or a client certificate";
            return Err(SettingsError::invalid(JAAS, reason));
        }
        #[cfg(feature = "gssapi")]
        if let Some(Credentials::Gssapi(_)) = credentials.as_deref() {
            let reason = "is GSSAPI, which HTTP endpoints do not accept; use a password, an OAuth \
                          token or a client certificate";
            return Err(SettingsError::invalid("sasl.mechanism", reason));
        }
        let tls = is_https.then(|| security.https()).transpose()?;
        let mut http = builder(tls, connect_timeout)?;
        if let Some((host, address)) = url.domain().zip(address) {
            http = http.resolve(host, address);
        }
        let http = http.build().map_err(|error| SettingsError::Tls(error.into()))?;
        Ok(Self { http, url, credentials })
    }

    /// Resolves the host name, so that slow DNS does not count against the request's timeout.
    pub async fn resolve_ahead(&self) {
        if let Some(host) = self.url.domain() {
            TcpConnect.resolve_ahead(host, 0).await;
        }
    }

    /// Sends a request with a JSON body, and returns the status and at most `max_bytes` of body.
    /// `path` may have a query.
    ///
    /// # Errors
    /// If there is no complete response.
    pub async fn request(
        &self,
        method: reqwest::Method,
        path: &str,
        body: Vec<u8>,
        max_bytes: usize,
    ) -> Result<(StatusCode, Vec<u8>), RequestError> {
        send(self.prepare(method, path, body).await?, max_bytes).await
    }

    /// The same request with its credentials, for a caller that streams the response.
    ///
    /// # Errors
    /// If no OAuth token is available.
    pub async fn prepare(
        &self,
        method: reqwest::Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<RequestBuilder, RequestError> {
        let url = format!("{}{path}", self.url.origin().ascii_serialization());
        let request = self.http.request(method, url).body(body);
        let request = request.header(reqwest::header::CONTENT_TYPE, "application/json");
        Ok(match self.credentials.as_deref() {
            None => request,
            // The constructor rejects these.
            Some(Credentials::Token(..)) => request,
            #[cfg(feature = "gssapi")]
            Some(Credentials::Gssapi(_)) => request,
            Some(Credentials::Plain(password) | Credentials::Scram { password, .. }) => {
                let Password { user, secret } = password;
                request.basic_auth(user, Some(secret.expose()))
            }
            Some(Credentials::OAuthBearer(oauth)) => {
                request.bearer_auth(oauth.token().await.map_err(RequestError::Token)?.expose())
            }
        })
    }
}

/// Whether every lookup of the URL's host name has failed so far, so that no [`ServiceClient`] has
/// sent anything there. The name may still appear, as that of a new Kubernetes Service does.
#[must_use]
pub fn is_unresolved(url: &Url) -> bool {
    url.domain().is_some_and(CachedDns::is_unresolvable)
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    host == "localhost"
        || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// An HTTP client. Without `tls` it trusts no server, so it serves only for plain HTTP.
pub(super) fn client(
    tls: Option<Arc<ClientConfig>>,
    connect_timeout: Duration,
    timeout: Option<Duration>,
) -> Result<reqwest::Client, SettingsError> {
    let mut builder = builder(tls, connect_timeout)?;
    if let Some(timeout) = timeout {
        builder = builder.timeout(timeout);
    }
    builder.build().map_err(|error| SettingsError::Tls(error.into()))
}

fn builder(
    tls: Option<Arc<ClientConfig>>,
    connect_timeout: Duration,
) -> Result<reqwest::ClientBuilder, SettingsError> {
    let tls = match tls {
        Some(tls) => Arc::unwrap_or_clone(tls),
        None => ClientConfig::builder_with_provider(crate::tls::crypto_provider().into())
            .with_safe_default_protocol_versions()
            .map_err(|error| SettingsError::Tls(error.into()))?
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth(),
    };
    Ok(reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .dns_resolver(Arc::new(CachedDns))
        .no_proxy()
        .redirect(Policy::none())
        // Requests are rare, and one on a stale connection could not safely be repeated.
        .pool_max_idle_per_host(0)
        .connect_timeout(connect_timeout))
}

/// Returns the status and the body, which may have at most `max_bytes`.
pub async fn send(
    request: RequestBuilder,
    max_bytes: usize,
) -> Result<(StatusCode, Vec<u8>), RequestError> {
    let mut response = request.send().await?;
    let body = read_body(&mut response, max_bytes).await?;
    Ok((response.status(), body.ok_or(RequestError::TooLarge(max_bytes))?))
}

/// Returns the body, or `None` if it exceeds `max_bytes`.
pub async fn read_body(
    response: &mut Response,
    max_bytes: usize,
) -> reqwest::Result<Option<Vec<u8>>> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > max_bytes {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The listener never starts the TLS handshake.
    #[tokio::test]
    async fn a_connection_that_times_out_has_sent_nothing() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let client = client(None, Duration::from_millis(20), None).unwrap();
        let error = send(client.post(url), 0).await.unwrap_err();
        assert!(matches!(error, RequestError::Connect(_)), "{error:?}");
    }

    /// Builds clients and sends nothing.
    #[test]
    fn a_password_leaves_the_machine_unencrypted_only_with_plaintext_settings() {
        let is_allowed = |protocol, url: &str| {
            let security = ClientSecurity::from_settings([
                ("security.protocol", protocol),
                ("sasl.mechanism", "PLAIN"),
                ("sasl.username", "alice"),
                ("sasl.password", "secret"),
            ]);
            ServiceClient::new(url.parse().unwrap(), &security.unwrap(), Duration::MAX).is_ok()
        };
        for url in ["http://node.invalid:1", "http://localhost.invalid:1", "http://192.0.2.1:1"] {
            assert!(!is_allowed("SASL_SSL", url), "{url}");
            assert!(is_allowed("SASL_PLAINTEXT", url), "{url}");
        }
        for url in ["https://node.invalid:1", "http://localhost:1", "http://[::1]:1"] {
            assert!(is_allowed("SASL_SSL", url), "{url}");
        }
    }
}
