//! The client of the REST APIs of Connect workers and SQL servers.
//!
//! Invariants:
//! - Requests go only to the configured URLs, and carry only the caller's own login, as
//!   [`ForwardedLogin`] describes.
//! - On a secured cluster, nothing is sent over plain HTTP except to a loopback address.
//! - A change goes to the next server only if it cannot have reached the previous one.

use std::time::Duration;

use axum::{
    extract::FromRequestParts,
    http::{Method, StatusCode, header, request::Parts},
};
use ottla_client::{AuthenticationError, http::read_body};
use ottla_core::{base::Blocking, http::Policy, service::UpstreamSettings};
use ottla_service::ForwardedLogin;
use reqwest::{Client, RequestBuilder, Response, Url};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{OnceCell, Semaphore};

use crate::{
    ApiError,
    auth::Visit,
    call::Slot,
    outbound::{self, TlsError, is_private, root_cause},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(6);
/// Less than the time that a handler may take.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(27);
pub(crate) const RESPONSE_BYTES: usize = 8 << 20;
/// In-flight requests, which bounds the memory of their responses. A further request waits.
const REQUESTS: usize = 16;
/// The longest error message of a server that is returned.
const MESSAGE_CHARS: usize = 4_000;
const KEY_STORE: &str = "ottla.console.client.keystore.file";

/// The names of a service in errors.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Kind {
    /// One of its processes.
    name: &'static str,
    /// Of the keys `urls` and `ca.file`.
    prefix: &'static str,
}

pub(crate) const CONNECT: Kind = Kind { name: "Connect worker", prefix: "ottla.console.connect." };
pub(crate) const SQL: Kind = Kind { name: "SQL server", prefix: "ottla.console.sql." };

/// On whose behalf a request is sent.
#[derive(Debug)]
pub(crate) struct Sender {
    /// False if the cluster needs no login, and the caller has not logged in.
    is_user: bool,
    login: ForwardedLogin,
}

impl Sender {
    /// What to do if a server lacks the client certificate that it requires.
    fn certificate_step(&self) -> String {
        match self.login.has_certificate {
            true => format!("set {KEY_STORE} to a client certificate that it trusts"),
            false => "use the console with your own client certificate".to_owned(),
        }
    }
}

impl FromRequestParts<Slot> for Sender {
    type Rejection = ApiError;

    async fn from_request_parts(head: &mut Parts, slot: &Slot) -> Result<Self, ApiError> {
        let visit = Visit::from_request_parts(head, slot).await?;
        let (is_user, authorization) = match (visit.shared.host.policy()?, visit.authorization()) {
            (Policy::Open, _) | (Policy::Authorized, None) => (false, None),
            (_, authorization) => (true, authorization),
        };
        let login = ForwardedLogin { authorization, has_certificate: visit.has_certificate() };
        Ok(Self { is_user, login })
    }
}

/// It has no `Debug`, because a body may hold secrets.
pub(crate) struct Request<'a> {
    pub(crate) method: Method,
    /// With its query. Names in it come from [`segment`].
    pub(crate) path: &'a str,
    pub(crate) body: Option<&'a Value>,
    /// Whether it changes nothing, and so may be repeated.
    pub(crate) is_read: bool,
    pub(crate) accept: &'static str,
}

impl<'a> Request<'a> {
    pub(crate) fn new(method: Method, path: &'a str, body: Option<&'a Value>) -> Self {
        Self { is_read: method == Method::GET, method, path, body, accept: "application/json" }
    }
}

/// The workers of one Connect cluster, or the servers of one SQL service.
#[derive(Debug)]
pub(crate) struct Upstream {
    kind: Kind,
    settings: UpstreamSettings,
    client: OnceCell<Client>,
    /// Only for senders with a certificate.
    client_with_certificate: OnceCell<Client>,
    requests: Semaphore,
}

/// Why a server gave no usable response.
enum Failure {
    /// The next server may be tried.
    Skipped(String),
    Final(ApiError),
}

impl Upstream {
    pub(crate) fn new(kind: Kind, settings: UpstreamSettings) -> Self {
        let (client, client_with_certificate) = Default::default();
        Self { kind, settings, client, client_with_certificate, requests: Semaphore::new(REQUESTS) }
    }

    pub(crate) const fn is_configured(&self) -> bool {
        !self.settings.urls.is_empty()
    }

    /// Returns the body of the first response, if it reports success.
    pub(crate) async fn send(
        &self,
        blocking: &Blocking,
        sender: &Sender,
        request: Request<'_>,
    ) -> Result<Vec<u8>, ApiError> {
        let client = self.client(blocking, sender).await?;
        // The semaphore is never closed.
        let _permit = self.requests.acquire().await;
        self.first(|url| self.kind.attempt(client, url, sender, &request)).await
    }

    /// Returns the first response with status 2xx, 400 or 403, and does not read its body. The
    /// caller sets the deadline.
    pub(crate) async fn open(
        &self,
        blocking: &Blocking,
        sender: &Sender,
        request: Request<'_>,
    ) -> Result<Response, ApiError> {
        let client = self.client(blocking, sender).await?;
        self.first(|url| self.kind.open(client, url, sender, &request)).await
    }

    async fn first<'a, T, F: Future<Output = Result<T, Failure>>>(
        &'a self,
        attempt: impl Fn(&'a str) -> F,
    ) -> Result<T, ApiError> {
        let mut causes = Vec::new();
        for url in &self.settings.urls {
            match attempt(url).await {
                Ok(response) => return Ok(response),
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::Skipped(cause)) => causes.push(format!("{url}: {cause}")),
            }
        }
        let (Kind { name, prefix }, causes) = (self.kind, causes.join("; "));
        Err(bad_gateway(format!(
            "no {name} is available ({causes}): start one, or correct {prefix}urls"
        )))
    }

    async fn client(&self, blocking: &Blocking, sender: &Sender) -> Result<&Client, ApiError> {
        let Kind { name, prefix } = self.kind;
        if !self.is_configured() {
            return Err(ApiError::conflict(format!("this node knows no {name}: set {prefix}urls")));
        }
        let has_certificate = sender.login.has_certificate;
        let cell = if has_certificate { &self.client_with_certificate } else { &self.client };
        let client = cell.get_or_try_init(|| self.create_client(blocking, has_certificate)).await;
        client.map_err(|error| {
            bad_gateway(format!(
                "cannot set up TLS for the {name}s: {error}; check {prefix}ca.file and {KEY_STORE}"
            ))
        })
    }

    async fn create_client(
        &self,
        blocking: &Blocking,
        has_certificate: bool,
    ) -> Result<Client, TlsError> {
        let is_https = |url: &String| Url::parse(url).is_ok_and(|url| url.scheme() == "https");
        let tls = if self.settings.urls.iter().any(is_https) {
            let UpstreamSettings { ca_file, key_store, key_store_files, .. } =
                self.settings.clone();
            let load = move || match has_certificate {
                true => outbound::trust_with_key_store(ca_file, key_store, &key_store_files),
                false => outbound::trust(ca_file),
            };
            blocking.run(load).await??
        } else {
            outbound::trust_nothing()?
        };
        // After a failure on a stale connection, a change could not be repeated.
        Ok(outbound::client(tls)
            .pool_max_idle_per_host(0)
            .connect_timeout(CONNECT_TIMEOUT)
            .build()?)
    }
}

impl Kind {
    async fn attempt(
        self,
        client: &Client,
        server: &str,
        sender: &Sender,
        request: &Request<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let timeout = if request.is_read { READ_TIMEOUT } else { CHANGE_TIMEOUT };
        let sent = build(client, server, sender, request)?.timeout(timeout).send().await;
        let response = sent.map_err(|error| self.failed(server, sender, request, &error))?;
        self.read(response, server, sender, request).await
    }

    async fn open(
        self,
        client: &Client,
        server: &str,
        sender: &Sender,
        request: &Request<'_>,
    ) -> Result<Response, Failure> {
        let sent = build(client, server, sender, request)?.send().await;
        let response = sent.map_err(|error| self.failed(server, sender, request, &error))?;
        let status = response.status();
        if status.is_success() || matches!(status.as_u16(), 400 | 403) {
            return Ok(response);
        }
        let body = self.read(response, server, sender, request).await?;
        Err(Failure::Final(self.rejection(server, sender, status, &body)))
    }

    async fn read(
        self,
        mut response: Response,
        server: &str,
        sender: &Sender,
        request: &Request<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let body = read_body(&mut response, RESPONSE_BYTES).await;
        let body = body.map_err(|error| self.failed(server, sender, request, &error))?.ok_or_else(
            || {
                Failure::Final(bad_gateway(format!(
                    "the response of the {} {server} exceeds {} MiB: use its REST API directly",
                    self.name,
                    RESPONSE_BYTES >> 20
                )))
            },
        )?;
        match response.status() {
            status if status.is_success() => Ok(body),
            status @ StatusCode::SERVICE_UNAVAILABLE if request.is_read => {
                Err(Failure::Skipped(message(&body).unwrap_or_else(|| status.to_string())))
            }
            status => Err(Failure::Final(self.rejection(server, sender, status, &body))),
        }
    }

    fn failed(
        self,
        server: &str,
        sender: &Sender,
        request: &Request<'_>,
        error: &reqwest::Error,
    ) -> Failure {
        // With TLS 1.3 this follows the handshake, but the server has read no request.
        if let Some(AuthenticationError::ClientCertificate(_)) =
            AuthenticationError::from_tls(error)
        {
            let step = sender.certificate_step();
            return Failure::Skipped(format!("it requires a client certificate, so {step}"));
        }
        if request.is_read || error.is_connect() {
            return Failure::Skipped(root_cause(error));
        }
        Failure::Final(bad_gateway(format!(
            "the request to the {} {server} failed ({}): a change may have been applied, so \
             check the current state",
            self.name,
            root_cause(error)
        )))
    }

    fn rejection(self, server: &str, sender: &Sender, status: StatusCode, body: &[u8]) -> ApiError {
        let name = self.name;
        // The console's own 401 means that the session has ended.
        if status == StatusCode::UNAUTHORIZED {
            let step = match (&sender.login.authorization, sender.is_user) {
                (Some(_), _) => &format!(
                    "check that it authenticates users against this cluster, and if it requires a \
                     client certificate, {}",
                    sender.certificate_step()
                ),
                (None, true) => "log in with a password or a token instead of a certificate",
                (None, false) => {
                    "this console has no login to forward, so use the REST API directly"
                }
            };
            let message = format!("the {name} {server} did not authenticate you: {step}");
            return ApiError::new(StatusCode::FORBIDDEN, message);
        }
        match message(body) {
            Some(message) if status.is_client_error() => ApiError::new(status, message),
            Some(message) => bad_gateway(format!("the {name} {server} failed: {message}")),
            None => bad_gateway(format!(
                "{server} returned {status}: check that it is the URL of a {name}"
            )),
        }
    }
}

fn build(
    client: &Client,
    server: &str,
    sender: &Sender,
    request: &Request<'_>,
) -> Result<RequestBuilder, Failure> {
    let url = Url::parse(&format!("{server}{}", request.path));
    let url = url.map_err(|error| Failure::Skipped(error.to_string()))?;
    if sender.is_user && !is_private(&url) {
        let cause = "a secured cluster needs an https URL, because requests carry passwords";
        return Err(Failure::Skipped(cause.to_owned()));
    }
    let mut builder = (client.request(request.method.clone(), url))
        .header(header::ACCEPT, request.accept)
        .header(header::CONTENT_TYPE, "application/json");
    if let Some(authorization) = sender.login.header() {
        builder = builder.header(header::AUTHORIZATION, authorization);
    }
    if let Some(body) = request.body {
        builder = builder.body(body.to_string());
    }
    Ok(builder)
}

/// The message in Kafka Connect's or ksqlDB's error body. No other body is returned to the caller.
fn message(body: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Body {
        message: String,
    }
    let Body { message } = serde_json::from_slice(body).ok()?;
    Some(message.chars().take(MESSAGE_CHARS).collect())
}

pub(crate) fn bad_gateway(message: String) -> ApiError {
    ApiError::new(StatusCode::BAD_GATEWAY, message)
}

/// Percent-encodes a name as one segment of a path.
pub(crate) fn segment(name: &str) -> Result<String, ApiError> {
    // A URL parser resolves these, encoded or not.
    if ["", ".", ".."].contains(&name) {
        return Err(ApiError::bad_request(format!("{name:?} is not a valid name")));
    }
    Ok(ottla_service::rest::escape(name))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tokio::{
        io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
        net::TcpListener,
    };

    use super::*;

    /// A server on loopback that gives every request the same response.
    struct Mock {
        url: String,
        heads: Arc<Mutex<Vec<String>>>,
    }

    /// `status` may be followed by headers. Without one, the server closes each connection.
    async fn mock(status: &str, body: &str) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let response = match status {
            "" => String::new(),
            _ => format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len()),
        };
        let heads = Arc::<Mutex<Vec<String>>>::default();
        let received = Arc::clone(&heads);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (mut stream, mut head) = (BufReader::new(stream), String::new());
                while stream.read_line(&mut head).await.unwrap() > 2 {}
                received.lock().push(head);
                drop(stream.write_all(response.as_bytes()).await);
            }
        });
        Mock { url, heads }
    }

    async fn send(urls: &[&str], sender: Sender, method: Method) -> Result<Vec<u8>, ApiError> {
        let urls = urls.iter().map(ToString::to_string).collect();
        let settings = UpstreamSettings { urls, ..UpstreamSettings::default() };
        let path = format!("/connectors/{}", segment("../a b?\t%\u{e9}").unwrap());
        let request = Request::new(method, &path, None);
        Upstream::new(CONNECT, settings).send(&Blocking::inline(), &sender, request).await
    }

    fn user() -> Sender {
        let authorization = Some(header::HeaderValue::from_static("Bearer token"));
        Sender { is_user: true, login: ForwardedLogin { authorization, has_certificate: false } }
    }

    fn anonymous() -> Sender {
        Sender { is_user: false, login: ForwardedLogin::default() }
    }

    #[tokio::test]
    async fn a_name_stays_one_segment_and_the_callers_credentials_are_forwarded() {
        let worker = mock("200 OK", "{}").await;
        assert_eq!(send(&[&worker.url], user(), Method::GET).await.unwrap(), b"{}");
        send(&[&worker.url], anonymous(), Method::GET).await.unwrap();
        let heads = worker.heads.lock();
        assert!(heads[0].starts_with("GET /connectors/..%2Fa%20b%3F%09%25%C3%A9 "), "{heads:?}");
        assert!(heads[0].contains("authorization: Bearer token"));
        assert!(!heads[1].contains("authorization"));
        assert!(["", ".", ".."].iter().all(|name| segment(name).is_err()));
    }

    /// The name is not a loopback name, but this client resolves it to the mock.
    #[tokio::test]
    async fn a_user_sends_nothing_over_plain_http_to_another_host() {
        let worker = mock("200 OK", "{}").await;
        let address = worker.url.trim_start_matches("http://").parse().unwrap();
        let client = outbound::client(outbound::trust_nothing().unwrap());
        let client = client.resolve("worker.test", address).build().unwrap();
        let url = worker.url.replace("127.0.0.1", "worker.test");
        let request = Request::new(Method::GET, "/", None);
        for sender in [user(), Sender { is_user: true, ..anonymous() }] {
            let result = CONNECT.attempt(&client, &url, &sender, &request).await;
            assert!(matches!(result, Err(Failure::Skipped(cause)) if cause.contains("https")));
        }
        assert!(worker.heads.lock().is_empty());
        assert!(CONNECT.attempt(&client, &url, &anonymous(), &request).await.is_ok());
    }

    #[tokio::test]
    async fn a_read_tries_the_next_worker_and_a_sent_change_does_not() {
        let (broken, healthy) = (mock("", "").await, mock("200 OK", "{}").await);
        let starting = mock("503 Service Unavailable", r#"{"message":"starting"}"#).await;
        let urls = [&*broken.url, &starting.url, &healthy.url];
        send(&urls, user(), Method::GET).await.unwrap();
        let error = send(&urls, user(), Method::PUT).await.unwrap_err();
        assert!(error.to_string().contains("may have been applied"), "{error}");
        assert_eq!(healthy.heads.lock().len(), 1);
        let error = send(&urls[..2], user(), Method::GET).await.unwrap_err().to_string();
        assert!(error.contains(&broken.url) && error.contains("starting"), "{error}");
    }

    #[tokio::test]
    async fn redirects_and_foreign_or_oversized_bodies_are_rejected() {
        let target = mock("200 OK", "{}").await;
        let redirect = format!("307 Temporary Redirect\r\nlocation: {}", target.url);
        let large = " ".repeat(RESPONSE_BYTES + 1);
        for (status, body, expected, text) in [
            (&*redirect, "", 502, "returned 307"),
            ("200 OK", &large, 502, "exceeds 8 MiB"),
            ("404 Not Found", "<p>private</p>", 502, "URL of a Connect worker"),
            ("404 Not Found", r#"{"message":"no such connector"}"#, 404, "no such connector"),
            ("401 Unauthorized", "", 403, "did not authenticate you"),
        ] {
            let worker = mock(status, body).await;
            let error = send(&[&worker.url], user(), Method::GET).await.unwrap_err();
            assert_eq!(error.status(), expected, "{error}");
            assert!(error.to_string().contains(text) && !error.to_string().contains("private"));
        }
        assert!(target.heads.lock().is_empty());
    }
}
