//! Sends requests to the servers of a SQL service, with retries and failover.
//!
//! A change is repeated only if no connection was established.

use std::time::Duration;

use ottla_console::ksql::{ROWS_TYPE, Rejection, Results};
use reqwest::{Method, Response, Url, header};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::SqlError;
use crate::{
    cli::service_group::{BACKOFF, ServiceGroup},
    client::{ClientSecurity, SettingsError, http::RequestError},
};

const RESPONSE_BYTES: usize = 64 << 20;

pub(super) struct SqlClient {
    servers: ServiceGroup,
    /// Bounds each request with its retries, but not the rows of a query.
    timeout: Duration,
}

impl SqlClient {
    pub(super) fn new(
        urls: Vec<Url>,
        security: &ClientSecurity,
        timeout: Duration,
    ) -> Result<Self, SettingsError> {
        Ok(Self { servers: ServiceGroup::new(urls, security, timeout)?, timeout })
    }

    /// The URL of the server in use.
    pub(super) fn url(&self) -> String {
        self.servers.current("").0.to_string()
    }

    /// Runs statements that return no rows. `is_read` is whether they may be repeated.
    pub(super) async fn execute(
        &self,
        body: &Value,
        is_read: bool,
    ) -> Result<Vec<Value>, SqlError> {
        let deadline = Instant::now() + self.timeout;
        let response = self.open("/ksql", body, is_read, deadline).await?;
        let body = read(response, deadline).await.map_err(|error| self.failed(error, is_read))?;
        serde_json::from_slice(&body).map_err(|_| SqlError::UnexpectedResponse { url: self.url() })
    }

    pub(super) async fn query(&self, body: &Value) -> Result<Results, SqlError> {
        let deadline = Instant::now() + self.timeout;
        self.open("/query-stream", body, true, deadline).await.map(Results::new)
    }

    /// Returns a successful response.
    async fn open(
        &self,
        path: &str,
        body: &Value,
        is_read: bool,
        deadline: Instant,
    ) -> Result<Response, SqlError> {
        let mut failures = 0;
        loop {
            let (_, client, path) = self.servers.current(path);
            let sending = async {
                let request = client.prepare(Method::POST, &path, body.to_string().into()).await?;
                Ok(request.header(header::ACCEPT, ROWS_TYPE).send().await?)
            };
            let sent = timeout_at(deadline, sending).await.unwrap_or(Err(RequestError::TimedOut));
            let error = match sent {
                Ok(response) if response.status().is_success() => return Ok(response),
                Ok(response) => self.rejection(response, deadline).await,
                Err(error) => self.failed(error, is_read),
            };
            failures += 1;
            let may_repeat = match error {
                SqlError::Unreachable { .. } => self.servers.may_reconnect(failures),
                SqlError::Rejected { status: 503, .. } => is_read,
                _ => false,
            };
            if !may_repeat || Instant::now() + BACKOFF >= deadline {
                return Err(error);
            }
            self.servers.advance().await;
        }
    }

    async fn rejection(&self, response: Response, deadline: Instant) -> SqlError {
        let status = response.status();
        let body = read(response, deadline).await.unwrap_or_default();
        match (serde_json::from_slice::<Rejection>(&body), u32::from(status.as_u16())) {
            // Another service may have the same error body, and does not know the route.
            (_, 404 | 405) => SqlError::UnexpectedResponse { url: self.url() },
            (Ok(rejection), _) => rejection.into(),
            // A reverse proxy responds with its own page.
            (Err(_), code @ (401 | 403 | 429 | 502..=504)) => {
                let message = format!("{} returned status {status}", self.url());
                SqlError::Rejected { status: code, message, position: None }
            }
            (Err(_), _) => SqlError::UnexpectedResponse { url: self.url() },
        }
    }

    fn failed(&self, error: RequestError, is_read: bool) -> SqlError {
        let url = self.url();
        match error {
            RequestError::Tls(source) => SqlError::Tls { url, source },
            RequestError::Token(error) => SqlError::Token(error),
            RequestError::TooLarge(_) => SqlError::UnexpectedResponse { url },
            RequestError::TimedOut if is_read => SqlError::TimedOut { url },
            error if is_read || matches!(error, RequestError::Connect(_)) => {
                SqlError::Unreachable { url, reason: error.to_string().into() }
            }
            error => SqlError::OutcomeUnknown { url, reason: error.to_string().into() },
        }
    }
}

async fn read(mut response: Response, deadline: Instant) -> Result<Vec<u8>, RequestError> {
    let mut body = Vec::new();
    while let Some(chunk) =
        timeout_at(deadline, response.chunk()).await.map_err(|_| RequestError::TimedOut)??
    {
        if body.len() + chunk.len() > RESPONSE_BYTES {
            return Err(RequestError::TooLarge(RESPONSE_BYTES));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}
