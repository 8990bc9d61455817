//! The Connect workers that the connector statements call.
//!
//! Invariants:
//! - A request has its caller's login or none, as [`ForwardedLogin`] describes.
//! - Credentials go only to the configured URLs, and never unencrypted to another machine.

use std::time::Duration;

use ottla_client::{
    AuthenticationError, ClientSecurity, SettingsError,
    http::{RequestError, ServiceClient, read_body},
};
use ottla_service::{
    ForwardedLogin,
    rest::{self, Failure, Resend, Servers},
};
use reqwest::{
    Method, StatusCode, Url,
    header::{AUTHORIZATION, HeaderValue, WARNING},
};
use serde_json::Value;
use url::Host;

use crate::model::{Error, Result};

pub(crate) const CONNECT_URL: &str = "ksql.connect.url";
/// A worker validates a new connector for up to 30 s.
const TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES: usize = 8 << 20;
/// The most characters of a worker's error that are repeated.
const MESSAGE_LENGTH: usize = 4096;
const NEEDS_CERTIFICATE: &str = "if it requires a client certificate, send yours to this server, \
    which needs one of its own in ksql.connect.ssl.keystore.*";

pub(crate) struct Workers {
    servers: Servers<ServiceClient>,
    /// The same workers, for callers with a certificate.
    with_certificate: Servers<ServiceClient>,
    /// A URL to which credentials would travel in plain text.
    unencrypted: Option<String>,
}

pub(super) struct Response {
    pub body: Value,
    pub warnings: Vec<String>,
}

impl Workers {
    /// `urls` must not be empty, and `trust` must have no login and no client certificate.
    /// `with_certificate` is the same with the server's certificate.
    pub(crate) fn new(
        urls: &[Url],
        trust: &ClientSecurity,
        with_certificate: &ClientSecurity,
    ) -> Result<Self, SettingsError> {
        let is_protected = |url: &&Url| match url.host() {
            _ if url.scheme() == "https" => true,
            Some(Host::Domain(name)) => name == "localhost",
            Some(Host::Ipv4(address)) => address.is_loopback(),
            Some(Host::Ipv6(address)) => address.is_loopback(),
            None => false,
        };
        Ok(Self {
            servers: Servers::new(rest::clients(urls, trust, TIMEOUT)?, TIMEOUT),
            with_certificate: Servers::new(
                rest::clients(urls, with_certificate, TIMEOUT)?,
                TIMEOUT,
            ),
            unencrypted: urls.iter().find(|url| !is_protected(url)).map(Url::to_string),
        })
    }

    /// Fails if the workers must not receive a caller's credentials.
    pub(super) fn require_encryption(&self) -> Result<()> {
        self.unencrypted.as_ref().map_or(Ok(()), |url| {
            Err(Error::statement(format!(
                "the cluster is secured, so the server sends nothing unencrypted to {url}; use \
                 https:// in its {CONNECT_URL}"
            )))
        })
    }

    /// Returns `None` if the worker responds that the path does not exist.
    pub(super) async fn call(
        &self,
        login: &ForwardedLogin,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Option<Response>> {
        let body = body.map(Value::to_string).unwrap_or_default();
        let attempt = |client: ServiceClient, path: String| {
            let (method, body, credentials) = (method.clone(), body.clone(), login.header());
            async move {
                let mut request = client.prepare(method, &path, body.into_bytes()).await?;
                if let Some(credentials) = credentials {
                    request = request.header(AUTHORIZATION, credentials);
                }
                receive(request.send().await?).await
            }
        };
        let servers = if login.has_certificate { &self.with_certificate } else { &self.servers };
        let received = servers.send(path, method == Method::GET, attempt, explain).await?;
        let Some((bytes, warnings)) = received else { return Ok(None) };
        let body = if bytes.is_empty() { Ok(Value::Null) } else { serde_json::from_slice(&bytes) };
        let body = body.map_err(|_| not_a_worker())?;
        Ok(Some(Response { body, warnings }))
    }
}

pub(super) fn not_a_worker() -> Error {
    Error::fatal(format!("the response is not that of a Connect worker; check {CONNECT_URL}"))
}

/// The body and the warnings, unless the path does not exist.
type Received = Option<(Vec<u8>, Vec<String>)>;

async fn receive(mut response: reqwest::Response) -> Result<rest::Reply<Received>, RequestError> {
    let bytes = read_body(&mut response, RESPONSE_BYTES).await?;
    let bytes = bytes.ok_or(RequestError::TooLarge(RESPONSE_BYTES))?;
    if response.status() == StatusCode::NOT_FOUND {
        return Ok(Ok(None));
    }
    // A warning is a code, an agent and a quoted text.
    let text = |header: &HeaderValue| {
        let (_, quoted) = header.to_str().ok()?.split_once('"')?;
        Some(quoted.strip_suffix('"')?.replace("\\\"", "\"").replace("\\\\", "\\"))
    };
    let warnings = response.headers().get_all(WARNING).iter().filter_map(text).collect();
    Ok(rest::reply((response.status(), bytes)).map(|bytes| Some((bytes, warnings))))
}

fn explain(url: String, failure: Failure) -> (Error, Resend) {
    let (error, resend) = match failure {
        Failure::Unreachable(error) => {
            (Error::retriable(format!("{error}; start it, or check {CONNECT_URL}")), Resend::Never)
        }
        Failure::OutcomeUnknown(error) => {
            let message = format!("{error}; the change may have been made, so run SHOW CONNECTORS");
            (Error::fatal(message), Resend::Never)
        }
        Failure::Tls(AuthenticationError::ClientCertificate(_)) => (
            Error::forbidden(format!("it rejected the connection; {NEEDS_CERTIFICATE}")),
            Resend::Never,
        ),
        Failure::Tls(error) => {
            (Error::fatal(format!("{error}; check ksql.connect.ssl.truststore.*")), Resend::Never)
        }
        Failure::Token(error) => (Error::fatal(error), Resend::Never),
        Failure::TooLarge => {
            let message = format!("the response exceeds {RESPONSE_BYTES} bytes; use its REST API");
            (Error::statement(message), Resend::Never)
        }
        Failure::Status(status, body) => {
            let body: Value = serde_json::from_slice(&body).unwrap_or_default();
            let message = body["message"].as_str().unwrap_or("no details");
            let message =
                format!("{} ({status})", String::from_iter(message.chars().take(MESSAGE_LENGTH)));
            match status.as_u16() {
                401 => {
                    let advice = "a worker accepts the password or token of a login to this server";
                    (
                        Error::forbidden(format!("{message}; {advice}, and {NEEDS_CERTIFICATE}")),
                        Resend::Never,
                    )
                }
                403 => (Error::forbidden(message), Resend::Never),
                // A name that is taken and a rebalance have the same status.
                409 => (Error::statement(message), Resend::IfIdempotent),
                502..=504 => (Error::retriable(message), Resend::IfIdempotent),
                500.. => (Error::fatal(message), Resend::Never),
                _ => (Error::statement(message), Resend::Never),
            }
        }
    };
    (error.context(format!("the request to the Connect worker {url} failed")), resend)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nothing here opens a connection.
    #[test]
    fn credentials_need_https_or_a_loopback_address() {
        let is_allowed = |urls: &[&str]| {
            let urls = Vec::from_iter(urls.iter().map(|url| url.parse().unwrap()));
            let security = ClientSecurity::default();
            Workers::new(&urls, &security, &security).unwrap().require_encryption().is_ok()
        };
        assert!(is_allowed(&["http://localhost:1", "http://127.0.0.1:1", "http://[::1]:1"]));
        assert!(!is_allowed(&["http://127.0.0.1:1", "http://worker.invalid"]));
    }
}
