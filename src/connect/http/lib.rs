//! What the connectors that send HTTP requests share: TLS, credentials, bounded responses and retries.
//!
//! Errors name only a URL's origin, because its path and query may hold secrets.

mod oauth;
pub mod sink;
mod tls;

use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use ottla_connect_api::{Error, Result};
use ottla_core::base::Backoff;
use reqwest::{RequestBuilder, StatusCode, Url, header::HeaderValue};

pub use self::{oauth::OAuth2, tls::tls_config};

/// A budget of retries, whose pauses double up to a limit.
pub struct Retries {
    left: usize,
    backoff: Backoff,
}

impl Retries {
    pub fn new(count: usize, first: Duration, longest: Duration) -> Self {
        Self { left: count, backoff: Backoff::new(first, longest.max(first)) }
    }

    /// Pauses before a retry, or returns false if none is left. A pause is random between the first
    /// and the current length, so that tasks that failed together do not retry together.
    pub async fn wait(&mut self) -> bool {
        let Some(left) = self.left.checked_sub(1) else { return false };
        let pauses = self.backoff.pause(0)..=self.backoff.next_pause();
        tokio::time::sleep(rand::random_range(pauses)).await;
        self.left = left;
        true
    }
}

/// The part of a URL that is safe to show.
pub fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

pub fn is_transient(status: StatusCode) -> bool {
    status.is_server_error()
        || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
}

/// Whether the server rejects the credentials, or the user lacks a right.
pub fn is_denial(status: StatusCode) -> bool {
    matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
}

/// Sends a request, and stops reading its response once it has `max_bytes`.
pub async fn exchange(
    request: RequestBuilder,
    url: &Url,
    max_bytes: usize,
) -> Result<(StatusCode, Vec<u8>)> {
    let failed = |error: reqwest::Error| {
        let error = error.without_url();
        let causes =
            std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
        let cause = causes.last().unwrap_or(&error);
        Error::retriable(format!("the request to {} failed: {cause}", origin(url)))
    };
    let (mut response, mut body) = (request.send().await.map_err(failed)?, Vec::new());
    while body.len() < max_bytes
        && let Some(chunk) = response.chunk().await.map_err(failed)?
    {
        body.extend(chunk);
    }
    Ok((response.status(), body))
}

/// The `Authorization` header of basic authentication.
pub fn basic(user: &str, password: &str) -> HeaderValue {
    let pair = BASE64_STANDARD.encode([user, password].join(":"));
    sensitive(&format!("Basic {pair}")).expect("Base64 is valid in a header")
}

/// A header value that no log shows.
pub fn sensitive(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}
