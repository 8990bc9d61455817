//! What surrounds every request of the listener: the bound on body memory, the cross-site check,
//! Confluent's error format and the request metrics.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use axum::{
    body::{Body, Bytes, HttpBody as _, to_bytes},
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use futures::StreamExt as _;
use metrics::{Counter, Histogram, counter, describe_counter, describe_histogram, histogram};
use ottla_core::http::{HttpError, is_cross_site};
use serde_json::json;
use tokio::time::Instant;

/// The largest request body.
pub(crate) const BODY_BYTES: usize = 16 << 20;
/// The largest part of a response that is not charged. The limit on connections bounds these.
const UNCHARGED_BYTES: usize = 96 << 10;
/// The most of a plain-text error that becomes a message.
const MESSAGE_MAX_BYTES: usize = 4 << 10;
const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";
/// Confluent's code for a denied operation.
const FORBIDDEN: u16 = 40301;
const BUSY: &str = "the node holds too many requests and responses in memory; retry shortly";
const CROSS_SITE: &str =
    "a page of another origin may not change anything; send the request directly";

#[derive(Debug)]
pub(super) struct Middleware {
    is_encrypted: bool,
    /// The part of the bound on all bodies that is unused.
    free_bytes: Arc<AtomicUsize>,
    successes: Counter,
    client_errors: Counter,
    server_errors: Counter,
    seconds: Histogram,
}

impl Middleware {
    /// Its metrics use the current recorder.
    pub(super) fn new(is_encrypted: bool, bodies_max_bytes: usize) -> Self {
        describe_counter!(
            "ottla_registry_requests_total",
            "HTTP requests to the Schema Registry, by the class of the response status."
        );
        describe_histogram!(
            "ottla_registry_request_seconds",
            "Time from a request to the Schema Registry until its response starts."
        );
        let requests =
            |class: &'static str| counter!("ottla_registry_requests_total", "status" => class);
        Self {
            is_encrypted,
            free_bytes: Arc::new(AtomicUsize::new(bodies_max_bytes)),
            successes: requests("2xx"),
            client_errors: requests("4xx"),
            server_errors: requests("5xx"),
            seconds: histogram!("ottla_registry_request_seconds"),
        }
    }

    pub(super) async fn handle(self: Arc<Self>, request: Request, next: Next) -> Response {
        let started = Instant::now();
        let response = self.run(request, next).await;
        self.seconds.record(started.elapsed());
        let (counter, is_error) = match response.status().as_u16() {
            ..400 => (&self.successes, false),
            400..500 => (&self.client_errors, true),
            _ => (&self.server_errors, true),
        };
        counter.increment(1);
        if is_error { in_confluent_format(response).await } else { response }
    }

    async fn run(&self, mut request: Request, next: Next) -> Response {
        // The shared layer checks this only if the listener requires credentials.
        if !request.method().is_safe() && is_cross_site(request.headers(), self.is_encrypted) {
            return HttpError::forbidden(CROSS_SITE).into_response();
        }
        let (share, is_safe) = (Arc::new(Share::new(&self.free_bytes)), request.method().is_safe());
        request.extensions_mut().insert(Arc::clone(&share));
        let response = next.run(request.map(|body| Arc::clone(&share).charge(body))).await;
        // A streamed produce reports the rejection itself, after the records that it has written.
        if share.was_rejected() && !response.status().is_success() {
            return HttpError::unavailable(BUSY).into_response();
        }
        if is_safe { charge_response(response, &self.free_bytes).await } else { response }
    }
}

/// Charges a response until its client has read it, because a small request can have a large one.
async fn charge_response(response: Response, free_bytes: &Arc<AtomicUsize>) -> Response {
    let size = response.body().size_hint().exact();
    if size.is_some_and(|bytes| bytes <= UNCHARGED_BYTES as u64) {
        return response;
    }
    let (head, body) = response.into_parts();
    let free_bytes = Arc::clone(free_bytes);
    let charge = move |chunk: Result<Bytes, axum::Error>| {
        let bytes = chunk?;
        if bytes.len() <= UNCHARGED_BYTES {
            return Ok(bytes);
        }
        let share = Share::new(&free_bytes);
        share.take(bytes.len())?;
        Ok(Bytes::from_owner(Charged { bytes, _share: share }))
    };
    if size.is_none() {
        return Response::from_parts(head, Body::from_stream(body.into_data_stream().map(charge)));
    }
    match charge(to_bytes(body, usize::MAX).await) {
        Ok::<_, axum::Error>(bytes) => Response::from_parts(head, bytes.into()),
        Err(_) => HttpError::unavailable(BUSY).into_response(),
    }
}

/// Bytes that return their share when they are dropped.
struct Charged {
    bytes: Bytes,
    _share: Share,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The memory that one body has taken. Every request carries its share as an extension, and returns
/// the memory when its handler has finished.
pub(crate) struct Share {
    free_bytes: Arc<AtomicUsize>,
    taken_bytes: AtomicUsize,
    was_rejected: AtomicBool,
}

impl Share {
    pub(crate) fn new(free_bytes: &Arc<AtomicUsize>) -> Self {
        let (taken_bytes, was_rejected) = Default::default();
        Self { free_bytes: Arc::clone(free_bytes), taken_bytes, was_rejected }
    }

    fn take(&self, bytes: usize) -> Result<(), axum::Error> {
        if self.free_bytes.try_update(Relaxed, Relaxed, |free| free.checked_sub(bytes)).is_err() {
            self.was_rejected.store(true, Relaxed);
            return Err(axum::Error::new(io::Error::other(BUSY)));
        }
        self.taken_bytes.fetch_add(bytes, Relaxed);
        Ok(())
    }

    /// Whether a part of the body did not fit.
    pub(crate) fn was_rejected(&self) -> bool {
        self.was_rejected.load(Relaxed)
    }

    /// Returns all but `bytes` of the memory, when a handler has consumed a part of its body.
    pub(crate) fn shrink_to(&self, bytes: usize) {
        let taken = self.taken_bytes.fetch_min(bytes, Relaxed);
        self.free_bytes.fetch_add(taken.saturating_sub(bytes), Relaxed);
    }

    /// Charges `bytes` until they are dropped, or returns `None` if the node has no memory for them.
    pub(crate) fn hold(&self, bytes: Bytes) -> Option<Bytes> {
        let share = self.reserve(bytes.len())?;
        Some(Bytes::from_owner(Charged { bytes, _share: share }))
    }

    /// A further share of this size, or `None` if the node has no memory for it.
    pub(crate) fn reserve(&self, bytes: usize) -> Option<Self> {
        let share = Self::new(&self.free_bytes);
        share.take(bytes).ok()?;
        Some(share)
    }

    /// Charges bytes as they arrive, so a declared length reserves nothing. A request fails rather
    /// than wait, because requests that each hold a part could wait for each other.
    fn charge(self: Arc<Self>, body: Body) -> Body {
        Body::from_stream(body.into_data_stream().map(move |chunk| {
            let chunk = chunk?;
            self.take(chunk.len()).map(|()| chunk)
        }))
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.free_bytes.fetch_add(self.taken_bytes.load(Relaxed), Relaxed);
    }
}

/// Converts the errors of the shared HTTP layer and of the router. A handler's JSON is unchanged.
async fn in_confluent_format(response: Response) -> Response {
    let (mut head, body) = response.into_parts();
    let is_json = |kind: &HeaderValue| kind.to_str().is_ok_and(|kind| kind.contains("json"));
    let message = match head.extensions.remove::<HttpError>() {
        Some(error) => error.to_string(),
        None if head.headers.get(header::CONTENT_TYPE).is_some_and(is_json) => {
            return Response::from_parts(head, body);
        }
        None if head.status == StatusCode::PAYLOAD_TOO_LARGE => {
            format!("the request body exceeds {} MiB; send less at a time", BODY_BYTES >> 20)
        }
        None => match to_bytes(body, MESSAGE_MAX_BYTES).await {
            Ok(text) if !text.is_empty() => String::from_utf8_lossy(&text).into_owned(),
            _ => format!("HTTP {}", head.status),
        },
    };
    let code = if head.status == StatusCode::FORBIDDEN { FORBIDDEN } else { head.status.as_u16() };
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    Response::from_parts(head, json!({ "error_code": code, "message": message }).to_string().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bodies_share_one_bound_and_return_their_memory() {
        let free_bytes = Arc::new(AtomicUsize::new(10));
        let share = || Arc::new(Share::new(&free_bytes));
        let read = async |share: &Arc<Share>| {
            to_bytes(Arc::clone(share).charge("sixsix".into()), usize::MAX).await.is_ok()
        };
        let (first, second) = (share(), share());
        assert!(read(&first).await && !first.was_rejected.load(Relaxed));
        assert!(!read(&second).await && second.was_rejected.load(Relaxed));
        first.shrink_to(4);
        let held = second.hold("sixsix".into());
        assert!(held.is_some() && second.hold("1".into()).is_none());
        drop((first, second, held));
        assert_eq!(free_bytes.load(Relaxed), 10);
    }

    #[tokio::test]
    async fn a_large_response_is_charged_until_it_is_dropped() {
        let free_bytes = Arc::new(AtomicUsize::new(UNCHARGED_BYTES * 3));
        let respond = |bytes| charge_response(Response::new(vec![0; bytes].into()), &free_bytes);
        let unread = respond(UNCHARGED_BYTES * 2).await;
        assert_eq!(respond(UNCHARGED_BYTES * 2).await.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(respond(UNCHARGED_BYTES).await.status(), StatusCode::OK);
        drop(unread);
        assert_eq!(respond(UNCHARGED_BYTES * 3).await.status(), StatusCode::OK);
    }
}
