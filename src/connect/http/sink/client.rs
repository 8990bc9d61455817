//! Sends requests with TLS, authentication and retries.

use std::{ops::RangeInclusive, time::Duration};

use bytes::Bytes;
use ottla_connect_api::{Config, Error, Problem, Result, Sandbox};
use ottla_core::security::Secret;
use reqwest::{
    Method, RequestBuilder, StatusCode, Url,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue},
};

use super::keys::{self, status_ranges, untrimmed};
use crate::{self as http, OAuth2, Retries, exchange, sensitive};

/// The rest of a longer response is not read.
const MAX_RESPONSE_BYTES: usize = 64 << 10;
const MAX_HEADERS: usize = 100;
/// Headers that the HTTP client derives from the request.
const RESERVED_HEADERS: [&str; 4] = ["host", "content-length", "transfer-encoding", "connection"];

enum Auth {
    None,
    Basic(HeaderValue),
    OAuth2(Box<OAuth2>),
}

pub(super) struct Client {
    http: reqwest::Client,
    headers: HeaderMap,
    auth: Auth,
    max_retries: usize,
    backoff: Duration,
    retried: Vec<RangeInclusive<u16>>,
}

impl Client {
    pub(super) fn new(config: &Config, sandbox: &Sandbox) -> Result<Self, Problem> {
        let verifies_host = config.flag("https.host.verifier.enabled");
        let tls = http::tls_config(config, sandbox, "https.", &keys::tls(), verifies_host)?;
        let http = (sandbox.http_client(tls))
            .connect_timeout(config.millis("http.connect.timeout.ms"))
            .timeout(config.millis("http.request.timeout.ms"))
            .build()
            .map_err(|error| Problem::new("http.api.url", error))?;
        let mut headers = parse_headers(config, "headers", "header.separator")?;
        headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static(
            match config.choice("request.body.format") {
                "json" => "application/json",
                _ => "text/plain; charset=utf-8",
            },
        ));
        let auth = match config.choice("auth.type") {
            "BASIC" => Auth::Basic(basic(config, "connection.user", "connection.password")?),
            "OAUTH2" => Auth::OAuth2(oauth2(config, sandbox)?.into()),
            _ => Auth::None,
        };
        Ok(Self {
            http,
            headers,
            auth,
            max_retries: config.count("max.retries"),
            backoff: config.millis("retry.backoff.ms"),
            retried: status_ranges(config.text("retry.on.status.codes")).unwrap_or_default(),
        })
    }

    /// The `Authorization` header, for which it may request a token.
    pub(super) async fn authorization(&mut self) -> Result<Option<HeaderValue>> {
        match &mut self.auth {
            Auth::None => Ok(None),
            Auth::Basic(header) => Ok(Some(header.clone())),
            Auth::OAuth2(oauth) => oauth.header(&self.http).await.map(Some),
        }
    }

    /// Returns the status of the last attempt.
    pub(super) async fn send(
        &mut self,
        method: &Method,
        url: &Url,
        body: Option<Bytes>,
    ) -> Result<StatusCode> {
        let mut retries = Retries::new(self.max_retries, self.backoff, self.backoff);
        loop {
            let mut result = self.attempt(method, url, body.clone()).await;
            if let (Ok(StatusCode::UNAUTHORIZED), Auth::OAuth2(oauth)) = (&result, &mut self.auth) {
                // The server may have revoked the token before it expired.
                oauth.forget();
                result = self.attempt(method, url, body.clone()).await;
            }
            let should_retry = match &result {
                Ok(status) if status.is_success() => false,
                Ok(status) => self.retried.iter().any(|range| range.contains(&status.as_u16())),
                Err(error) => matches!(error, Error::Retriable(_)),
            };
            if !should_retry || !retries.wait().await {
                return result;
            }
        }
    }

    async fn attempt(
        &mut self,
        method: &Method,
        url: &Url,
        body: Option<Bytes>,
    ) -> Result<StatusCode> {
        let mut headers = self.headers.clone();
        if let Some(header) = self.authorization().await? {
            headers.insert(AUTHORIZATION, header);
        }
        let request = self.http.request(method.clone(), url.clone()).headers(headers);
        let (status, _) =
            exchange(body.into_iter().fold(request, RequestBuilder::body), url, MAX_RESPONSE_BYTES)
                .await?;
        Ok(status)
    }
}

fn oauth2(config: &Config, sandbox: &Sandbox) -> Result<OAuth2, Problem> {
    let (url, id, secret) = ("oauth2.token.url", "oauth2.client.id", "oauth2.client.secret");
    let mut headers =
        parse_headers(config, "oauth2.client.headers", "oauth2.client.header.separator")?;
    let mut form = vec![("grant_type", Secret::new("client_credentials"))];
    let scope = Some(untrimmed(config, "oauth2.client.scope")).filter(|it| !it.is_empty());
    form.extend(scope.map(|scope| ("scope", Secret::new(scope))));
    if config.choice("oauth2.client.auth.mode") == "header" {
        headers.insert(AUTHORIZATION, basic(config, id, secret)?);
    } else {
        form.push(("client_id", required(config, id)?));
        form.push(("client_secret", required(config, secret)?));
    }
    let url = sandbox.url(required(config, url)?.expose()).map_err(|it| Problem::new(url, it))?;
    let property = config.text("oauth2.token.property");
    Ok(OAuth2::new(url, headers, form, property, "check the oauth2 keys"))
}

fn required(config: &Config, key: &str) -> Result<Secret, Problem> {
    config.secret(key).ok_or_else(|| Problem::new(key, format!("this auth.type needs {key}")))
}

fn basic(config: &Config, user: &str, password: &str) -> Result<HeaderValue, Problem> {
    Ok(http::basic(required(config, user)?.expose(), required(config, password)?.expose()))
}

fn parse_headers(config: &Config, key: &str, separator: &str) -> Result<HeaderMap, Problem> {
    let items = config.text(key).split(config.text(separator)).filter(|it| !it.trim().is_empty());
    let parse = |(index, item): (usize, &str)| {
        let header =
            item.split_once(':').filter(|_| index < MAX_HEADERS).and_then(|(name, value)| {
                let name: HeaderName = name.trim().parse().ok()?;
                (!RESERVED_HEADERS.contains(&name.as_str()))
                    .then_some((name, sensitive(value.trim())?))
            });
        header.ok_or_else(|| {
            let (number, reserved) = (index + 1, RESERVED_HEADERS.join(", "));
            let rule = format!("give up to {MAX_HEADERS} as name:value, other than {reserved}");
            Problem::new(key, format!("entry {number} of {key} is invalid; {rule}"))
        })
    };
    items.enumerate().map(parse).collect()
}
