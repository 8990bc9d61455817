//! Sends requests to a group of Connect workers, with retries and failover.
//!
//! A change is repeated only if it certainly had no effect.

use std::{fmt, str::FromStr, time::Duration};

use reqwest::{Method, StatusCode, Url};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::{ConnectError, printable};
use crate::{
    cli::service_group::{BACKOFF, ServiceGroup},
    client::{ClientSecurity, SettingsError, http::RequestError},
};

const RESPONSE_BYTES: usize = 64 << 20;

/// The name of a connector or a plugin, which can be a segment of a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Name(String);

impl FromStr for Name {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim() {
            "" | "." | ".." => Err("a name cannot be empty, '.' or '..'"),
            name => Ok(Self(name.to_owned())),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&printable(&self.0))
    }
}

impl Name {
    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// The connector's path, followed by `rest`.
    pub(super) fn path(&self, rest: &str) -> String {
        format!("/connectors/{}{rest}", self.escaped())
    }

    /// The plugin's path, followed by `rest`.
    pub(super) fn plugin_path(&self, rest: &str) -> String {
        format!("/connector-plugins/{}{rest}", self.escaped())
    }

    fn escaped(&self) -> String {
        let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-._".contains(&byte) {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        };
        self.0.bytes().map(escape).collect()
    }
}

pub(super) struct ConnectClient {
    workers: ServiceGroup,
    /// Bounds each request with its retries.
    timeout: Duration,
}

impl ConnectClient {
    pub(super) fn new(
        urls: Vec<Url>,
        security: &ClientSecurity,
        timeout: Duration,
    ) -> Result<Self, SettingsError> {
        Ok(Self { workers: ServiceGroup::new(urls, security, timeout)?, timeout })
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ConnectError> {
        self.send(Method::GET, path, None).await
    }

    /// Sends a request whose response body does not matter.
    pub(super) async fn change(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<(), ConnectError> {
        self.send::<IgnoredAny>(method, path, body).await.map(drop)
    }

    /// Retries temporary failures until the timeout. Fails sooner if no worker accepts a connection.
    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<T, ConnectError> {
        let body = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
        let is_read = method == Method::GET || path.ends_with("/config/validate");
        let (deadline, mut failed_connections) = (Instant::now() + self.timeout, 0);
        loop {
            let (url, client, path) = self.workers.current(path);
            let request = client.request(method.clone(), &path, body.clone(), RESPONSE_BYTES);
            let response = timeout_at(deadline, request).await;
            let url = url.to_string();
            let error = match response.unwrap_or(Err(RequestError::TimedOut)) {
                Ok((status, body)) if status.is_success() => {
                    let body = if body.is_empty() { b"null" } else { &body[..] };
                    return serde_json::from_slice(body)
                        .map_err(|_| ConnectError::UnexpectedResponse { url });
                }
                Ok((status, body)) => rejection(url, status, &body),
                Err(RequestError::Tls(source)) => ConnectError::Tls { url, source },
                Err(RequestError::Token(error)) => ConnectError::Token(error),
                Err(RequestError::TooLarge(_)) => ConnectError::UnexpectedResponse { url },
                Err(error) if is_read || matches!(error, RequestError::Connect(_)) => {
                    failed_connections += 1;
                    ConnectError::Unreachable { url, reason: error.to_string().into() }
                }
                Err(error) => {
                    ConnectError::OutcomeUnknown { url, reason: error.to_string().into() }
                }
            };
            let may_repeat = match &error {
                ConnectError::Unreachable { .. } => self.workers.may_reconnect(failed_connections),
                ConnectError::Rejected { status, .. } => {
                    error.is_temporary() && (is_read || *status == StatusCode::CONFLICT)
                }
                _ => false,
            };
            if !may_repeat || Instant::now() + BACKOFF >= deadline {
                return Err(error);
            }
            self.workers.advance().await;
        }
    }
}

fn rejection(url: String, status: StatusCode, body: &[u8]) -> ConnectError {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    // A Schema Registry has the same error body, but longer codes.
    let message = body["message"].as_str().filter(|_| body["error_code"] == status.as_u16());
    let message = match (message, status.as_u16()) {
        // The server does not know the route, which differs from an unknown connector.
        (Some(message), 404 | 405) if message.starts_with("HTTP 40") => None,
        (Some(message), _) => Some(message.into()),
        // A reverse proxy or an authentication filter responds with its own page.
        (None, 401 | 403 | 429 | 502..=504) => status.canonical_reason().map(Into::into),
        (None, _) => None,
    };
    match message {
        Some(message) => ConnectError::Rejected { status, message },
        None => ConnectError::UnexpectedResponse { url },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_one_segment() {
        assert_eq!("a/b é?".parse::<Name>().unwrap().path("/x"), "/connectors/a%2Fb%20%C3%A9%3F/x");
        assert!(["", " ", ".", ".."].iter().all(|name| name.parse::<Name>().is_err()));
    }

    #[test]
    fn rejections_are_told_apart_by_status_and_message() {
        let error = |code: u16, message: &str| {
            let body = serde_json::json!({ "error_code": code, "message": message }).to_string();
            rejection(String::new(), StatusCode::from_u16(code).unwrap(), body.as_bytes())
        };
        assert!(error(404, "Connector a not found").is_not_found());
        assert!(!error(404, "HTTP 404 Not Found").is_not_found());
        assert!(
            error(409, "Cannot complete request momentarily due to stale configuration")
                .is_temporary()
        );
        assert!(!error(409, "Connector rebalance already exists").is_temporary());
        assert!(!error(500, "Failed to find any class").is_temporary());
        let page =
            rejection(String::new(), StatusCode::UNAUTHORIZED, b"User cannot access the resource.");
        assert!(page.next_step().unwrap().contains("credentials"));
    }
}
