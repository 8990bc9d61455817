//! Requests to other workers: changes go to the leader, and some requests go to several workers.
//!
//! A request takes at most one hop. If the receiver is no longer the leader, the worker that the
//! caller reached waits for the rebalance and sends it again.

use std::time::Duration;

use axum::{
    body::Bytes,
    http::{HeaderMap, StatusCode, header},
    response::IntoResponse as _,
};
use ottla_client::http::{RequestError, read_body};
use reqwest::{Url, redirect};
use tokio::time::{Instant, sleep};

use super::{ApiError, Reply, call::Call, error::NOT_LEADER};
use crate::{
    distributed::{Herder, HerderError},
    security::{Forwarded, Right},
};

/// Marks a request from another worker.
pub(super) const FORWARDED: &str = "ottla-connect-forwarded";
/// The signed caller of such a request.
pub(super) const CALLER: &str = "ottla-connect-caller";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Kafka Connect's limit for a request.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a change waits for a leader. It covers the default session timeout of a lost one.
const LEADER_WAIT: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const RESPONSE_MAX_BYTES: usize = 16 << 20;

/// The HTTP client for other workers.
pub(crate) struct Peers(reqwest::Client);

/// Another worker's response.
pub(super) struct Received {
    pub(super) status: StatusCode,
    headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Peers {
    pub(crate) fn new(tls: &rustls::ClientConfig) -> Result<Self, reqwest::Error> {
        let builder = (reqwest::Client::builder().tls_backend_preconfigured(tls.clone()))
            .no_proxy()
            .redirect(redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            // Only a failure to connect proves that a change was not applied.
            .pool_max_idle_per_host(0);
        builder.build().map(Self)
    }
}

impl Call {
    /// Sends this request to the worker at `base`, on behalf of its caller.
    pub(super) async fn send(&self, base: &str, limit: Duration) -> Result<Received, RequestError> {
        let url = Url::parse(&format!("{base}{}", self.target));
        let url = url.map_err(|error| RequestError::Broken(error.to_string().into()))?;
        // Parsing may change the escapes, so the signature covers what is sent.
        let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
        let path = format!("{}{query}", url.path());
        let signed = Forwarded { method: self.method.as_str(), path: &path, body: &self.body };
        let right = if self.method.is_safe() { Right::Describe } else { Right::Alter };
        let mut request = (self.app.peers.0.request(self.method.clone(), url))
            .timeout(limit)
            .header(FORWARDED, "true")
            .header(header::CONTENT_TYPE, "application/json")
            .body(self.body.clone());
        // An anonymous caller passed an open API, which proves no right to a secured one.
        if self.caller.principal != ottla_core::security::Principal::anonymous()
            && let Some(caller) = self.app.security.sign_caller(&self.caller, right, signed)
        {
            request = request.header(CALLER, caller);
        }
        let mut response = request.send().await?;
        let body = read_body(&mut response, RESPONSE_MAX_BYTES).await?;
        let body = body.ok_or(RequestError::TooLarge(RESPONSE_MAX_BYTES))?;
        let headers = std::mem::take(response.headers_mut());
        Ok(Received { status: response.status(), headers, body: body.into() })
    }

    /// Runs `change` if this worker is the leader, and otherwise forwards the request.
    pub(super) async fn on_leader<F: Future<Output = Reply>>(
        &self,
        change: impl Fn(Herder) -> F,
    ) -> Reply {
        let herder = self.app.herder().await?;
        let may_forward = !self.is_forwarded && self.flag("forward") != Some(false);
        let deadline = Instant::now() + LEADER_WAIT;
        loop {
            let failure = match herder.require_leader().await {
                Ok(()) => match change(herder.clone()).await {
                    Err(error) if error.is_not_leader() => error,
                    done => return done,
                },
                Err(HerderError::NotLeader { leader_url }) if may_forward => {
                    match self.send(&leader_url, FORWARD_TIMEOUT).await {
                        Ok(received) if received.headers.contains_key(NOT_LEADER) => {
                            HerderError::Rebalancing.into()
                        }
                        Ok(received) => return Ok(relay(received)),
                        Err(error @ RequestError::Connect(_)) => unreachable(&leader_url, &error),
                        Err(error) => return Err(unreachable(&leader_url, &error)),
                    }
                }
                Err(error @ (HerderError::NotLeader { .. } | HerderError::Rebalancing)) => {
                    error.into()
                }
                Err(error) => return Err(error.into()),
            };
            if !may_forward || Instant::now() >= deadline {
                return Err(failure);
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

fn unreachable(leader: &str, error: &RequestError) -> ApiError {
    let advice = match error {
        RequestError::Connect(_) => "check that worker's listeners and rest.advertised.* keys",
        RequestError::Tls(_) => "check the listeners.https.ssl.* keys of both workers",
        _ => "the change may have been applied, so check the connector",
    };
    let message = format!("cannot forward the request to the leader {leader}: {error}; {advice}");
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
}

fn relay(Received { status, headers, body }: Received) -> axum::response::Response {
    let mut response = (status, axum::body::Body::from(body)).into_response();
    for name in [header::CONTENT_TYPE, header::LOCATION, header::WWW_AUTHENTICATE] {
        if let Some(value) = headers.get(&name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    for warning in headers.get_all(header::WARNING) {
        response.headers_mut().append(header::WARNING, warning.clone());
    }
    response
}
