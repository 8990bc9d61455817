//! Sends requests to a group of Connect workers, with retries and failover.
//!
//! A change is repeated only if it certainly had no effect.

use std::{fmt, str::FromStr, time::Duration};

use ottla_client::{ClientSecurity, SettingsError, http::ServiceClient};
use ottla_core::base::error_text::BEFORE_HTTP_STATUS;
use ottla_service::rest::{self, Failure, Resend, Servers, escape};
use reqwest::{Method, StatusCode, Url};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use super::{ConnectError, input::Config, printable};
use crate::common::unreachable::report_slow;

const RESPONSE_BYTES: usize = 64 << 20;

/// The name of a connector, a plugin or a problem, which can be a segment of a path.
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
        format!("/connectors/{}{rest}", escape(&self.0))
    }

    /// The plugin's path, followed by `rest`.
    pub(super) fn plugin_path(&self, rest: &str) -> String {
        format!("/connector-plugins/{}{rest}", escape(&self.0))
    }
}

pub(super) struct ConnectClient(Servers<ServiceClient>);

impl ConnectClient {
    pub(super) fn new(
        urls: &[Url],
        security: &ClientSecurity,
        timeout: Duration,
    ) -> Result<Self, SettingsError> {
        Ok(Self(Servers::new(rest::clients(urls, security, timeout)?, timeout)))
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ConnectError> {
        self.send(Method::GET, path, None).await
    }

    /// A connector's config, with its secrets masked. `None` if there is no such connector.
    pub(super) async fn config(&self, name: &Name) -> Result<Option<Config>, ConnectError> {
        match self.get(&name.path("/config")).await {
            Err(error) if error.is_not_found() => Ok(None),
            found => found.map(Some),
        }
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

    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<T, ConnectError> {
        let body = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
        let is_read = method == Method::GET
            || ["/config/validate", "/config/tables"].iter().any(|end| path.ends_with(end))
            || path.contains("/comparisons/");
        let (method, body) = (&method, &body);
        let attempt = |worker: ServiceClient, path: String| async move {
            let response = worker.request(method.clone(), &path, body.clone(), RESPONSE_BYTES);
            response.await.map(rest::reply)
        };
        let request = Box::pin(self.0.send(path, is_read, attempt, explain));
        let body = report_slow("Connect worker", request).await?;
        serde_json::from_slice(if body.is_empty() { b"null" } else { &body })
            .map_err(|_| ConnectError::UnexpectedResponse { url: self.0.url() })
    }
}

fn explain(url: String, failure: Failure) -> (ConnectError, Resend) {
    let error = match failure {
        Failure::Unreachable(error) => {
            ConnectError::Unreachable { url, reason: error.to_string().into() }
        }
        Failure::OutcomeUnknown(error) => {
            ConnectError::OutcomeUnknown { url, reason: error.to_string().into() }
        }
        Failure::Tls(source) => ConnectError::Tls { url, source },
        Failure::Token(error) => ConnectError::Token(error),
        Failure::TooLarge => ConnectError::UnexpectedResponse { url },
        Failure::Status(status, body) => rejection(url, status, &body),
    };
    let resend = match &error {
        _ if !error.is_temporary() => Resend::Never,
        ConnectError::Rejected { status: StatusCode::CONFLICT, .. } => Resend::Always,
        ConnectError::Rejected { .. } => Resend::IfIdempotent,
        _ => Resend::Never,
    };
    (error, resend)
}

fn rejection(url: String, status: StatusCode, body: &[u8]) -> ConnectError {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    // A Schema Registry has the same error body, but longer codes.
    let message = body["message"].as_str().filter(|_| body["error_code"] == status.as_u16());
    let message = match (message, status.as_u16()) {
        // The server does not know the route, which differs from an unknown connector.
        (Some(message), 404 | 405) if message.starts_with(&format!("{BEFORE_HTTP_STATUS}40")) => {
            None
        }
        (Some(message), _) => Some(message.into()),
        (None, _) if rest::may_be_from_proxy(status) => status.canonical_reason().map(Into::into),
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
