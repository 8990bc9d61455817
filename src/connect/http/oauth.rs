//! Requests, caches and renews OAuth 2.0 access tokens.

use std::time::Duration;

use ottla_connect_api::{Error, Result};
use ottla_core::security::Secret;
use reqwest::{
    Url,
    header::{HeaderMap, HeaderValue},
};
use serde_json::Value as Json;
use tokio::time::Instant;

use super::{exchange, is_transient, origin, sensitive};

const MAX_RESPONSE_BYTES: usize = 64 << 10;
const MAX_TOKEN_SECONDS: u64 = 86_400;

/// The client credentials grant of RFC 6749.
pub struct OAuth2 {
    url: Url,
    headers: HeaderMap,
    form: Vec<(&'static str, Secret)>,
    property: String,
    advice: &'static str,
    /// The header with the current token, and when to replace it.
    token: Option<(HeaderValue, Instant)>,
}

impl OAuth2 {
    /// `property` is the token's field in the response. `advice` ends the error about a denial.
    pub fn new(
        url: Url,
        headers: HeaderMap,
        form: Vec<(&'static str, Secret)>,
        property: &str,
        advice: &'static str,
    ) -> Self {
        Self { url, headers, form, property: property.into(), advice, token: None }
    }

    /// Discards the current token, so that the next request gets a new one.
    pub fn forget(&mut self) {
        self.token = None;
    }

    /// The `Authorization` header, for which it may request a token.
    pub async fn header(&mut self, http: &reqwest::Client) -> Result<HeaderValue> {
        let now = Instant::now();
        if let Some((header, _)) = self.token.as_ref().filter(|(_, expiry)| now < *expiry) {
            return Ok(header.clone());
        }
        let form = Vec::from_iter(self.form.iter().map(|(name, value)| (name, value.expose())));
        let request = http.post(self.url.clone()).form(&form).headers(self.headers.clone());
        let (status, body) = exchange(request, &self.url, MAX_RESPONSE_BYTES).await?;
        let message = format!("the token endpoint {} returned {status}", origin(&self.url));
        if is_transient(status) {
            return Err(Error::retriable(message));
        }
        let json: Json = serde_json::from_slice(&body).unwrap_or_default();
        let token = json[&self.property].as_str().filter(|_| status.is_success());
        let header = token
            .and_then(|token| sensitive(&format!("Bearer {token}")))
            .ok_or_else(|| Error::fatal(format!("{message} without a token; {}", self.advice)))?;
        let seconds = json["expires_in"].as_u64().unwrap_or(u64::MAX).min(MAX_TOKEN_SECONDS);
        self.token = Some((header.clone(), now + Duration::from_secs(seconds) * 4 / 5));
        Ok(header)
    }
}
