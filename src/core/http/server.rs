//! Accepts connections and serves HTTP/1.1 on them, optionally with TLS and HTTP/2.

use std::{convert::Infallible, io, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::DefaultBodyLimit,
    http::{Extensions, Request, StatusCode},
};
use hyper::{
    body::Incoming,
    server::conn::http1,
    service::{Service as _, service_fn},
};
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_rustls::server::TlsStream;
use tracing::{debug, warn};

use super::{
    Guard, HttpError, Routes, Streaming, Tls,
    deadlines::{Activity, Phase, TimedBody, Watched},
    unread::Unread,
};
use crate::{base::LogLimit, security::Principal};

/// The pause after a failed accept, which usually means that no file descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);
/// The time that a new connection has for its first request, even if others wait for its slot.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(1);
/// The first byte of every TLS connection: the record type of a handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// A source of connections.
pub trait Accept: Send {
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    /// Waits for the next connection. The listener must stay usable after an error.
    fn accept(&mut self) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;
}

/// The bounds of a server.
#[derive(Debug, Clone)]
pub struct Limits {
    /// While a further connection waits for a slot, the others close after their current request.
    pub connections: usize,
    /// The size of a request line with its headers; at least 8 KiB.
    pub head_bytes: usize,
    /// A route can set its own with [`DefaultBodyLimit`].
    pub body_bytes: usize,
    pub handshake_timeout: Duration,
    /// From the start of a connection, or from the first byte of a later request.
    pub head_timeout: Duration,
    pub body_timeout: Duration,
    /// Between requests, and for a client that does not read its response.
    pub idle_timeout: Duration,
    /// How long a shutdown waits for in-flight requests.
    pub drain_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 64,
            head_bytes: 32 << 10,
            body_bytes: 4 << 10,
            handshake_timeout: Duration::from_secs(10),
            head_timeout: Duration::from_secs(10),
            body_timeout: Duration::from_secs(10),
            // Longer than the usual scrape intervals.
            idle_timeout: Duration::from_secs(90),
            drain_timeout: Duration::from_secs(5),
        }
    }
}

/// The client's end of a connection. Every request carries it as an extension.
#[derive(Debug)]
pub struct Peer {
    pub(super) address: SocketAddr,
    pub(super) is_encrypted: bool,
    /// The principal of its verified certificate, or why the mapping rules give none.
    pub(super) certificate: Option<Result<Principal, String>>,
    stopping: watch::Receiver<bool>,
}

impl Peer {
    /// The peer of the request with these extensions.
    ///
    /// # Errors
    /// If the request did not come through a [`Server`].
    pub fn of(extensions: &Extensions) -> Result<Arc<Self>, HttpError> {
        extensions.get().cloned().ok_or_else(|| {
            HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, "the request has no connection")
        })
    }

    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether it has presented a client certificate, which the server has verified.
    #[must_use]
    pub const fn has_certificate(&self) -> bool {
        self.certificate.is_some()
    }

    /// Returns when the server stops. A response without an end must end then, or it delays the
    /// shutdown by [`Limits::drain_timeout`].
    pub async fn server_stopped(&self) {
        // An error means that the server is gone.
        let _ = self.stopping.clone().wait_for(|stopping| *stopping).await;
    }
}

/// An HTTP server.
#[derive(Debug, Clone, Default)]
pub struct Server {
    pub limits: Limits,
    /// If set, the server speaks only HTTPS.
    pub tls: Option<Tls>,
}

impl Server {
    /// Serves `routes` until `stop` completes, and then waits for in-flight requests.
    pub async fn serve<G: Guard>(
        self,
        listener: impl Accept,
        routes: Routes<G>,
        stop: impl Future<Output = ()>,
    ) {
        self.run(listener, routes, None, stop).await;
    }

    /// Like [`serve`](Self::serve), but a response may pause for any time, and clients may use
    /// HTTP/2: with prior knowledge, or through ALPN. Only the first request of an HTTP/1.1 connection
    /// has [`Limits::head_timeout`]; other heads have [`Limits::idle_timeout`].
    pub async fn serve_streaming<G: Guard>(
        self,
        listener: impl Accept,
        routes: Routes<G>,
        streaming: Streaming,
        stop: impl Future<Output = ()>,
    ) {
        self.run(listener, routes, Some(streaming), stop).await;
    }

    async fn run<G: Guard>(
        self,
        mut listener: impl Accept,
        routes: Routes<G>,
        streaming: Option<Streaming>,
        stop: impl Future<Output = ()>,
    ) {
        let shared = Arc::new(Shared {
            router: routes.into_router().layer(DefaultBodyLimit::max(self.limits.body_bytes)),
            server: self,
            streaming,
            crowded: watch::Sender::new(false),
            stopping: watch::Sender::new(false),
            failed_handshakes: LogLimit::default(),
        });
        let mut connections = JoinSet::new();
        tokio::select! {
            never = accept_all(&shared, &mut listener, &mut connections) => match never {},
            () = stop => drop(listener),
        }
        shared.stopping.send_replace(true);
        let drained = async { while connections.join_next().await.is_some() {} };
        if timeout(shared.server.limits.drain_timeout, drained).await.is_err() {
            warn!("timed out waiting for HTTP requests to finish");
        }
    }
}

/// The state that the connections of a server share.
struct Shared {
    server: Server,
    streaming: Option<Streaming>,
    router: Router,
    /// Whether a connection waits for a slot.
    crowded: watch::Sender<bool>,
    stopping: watch::Sender<bool>,
    failed_handshakes: LogLimit,
}

async fn accept_all(
    shared: &Arc<Shared>,
    listener: &mut impl Accept,
    connections: &mut JoinSet<()>,
) -> Infallible {
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "cannot accept an HTTP connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        if connections.len() >= shared.server.limits.connections {
            shared.crowded.send_replace(true);
            connections.join_next().await;
            shared.crowded.send_replace(false);
        }
        connections.spawn(Arc::clone(shared).connection(stream, address));
    }
}

#[derive(Debug, thiserror::Error)]
enum HandshakeError {
    #[error("the client sent plaintext; it must use https://")]
    Plaintext,
    #[error("the client did not complete it in time")]
    TimedOut,
    #[error("the client's certificate is invalid: {0}")]
    Certificate(String),
    #[error(transparent)]
    Failed(io::Error),
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(cause)) => {
                Self::Certificate(crate::tls::certificate_problem(cause))
            }
            _ => Self::Failed(error),
        }
    }
}

impl Shared {
    async fn connection<S>(self: Arc<Self>, stream: S, address: SocketAddr)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let stopping = self.stopping.subscribe();
        let Some(tls) = &self.server.tls else {
            let peer = Peer { address, is_encrypted: false, certificate: None, stopping };
            return self.exchange(stream, peer).await;
        };
        let handshake = handshake(tls, self.streaming.is_some(), stream);
        let handshake = timeout(self.server.limits.handshake_timeout, handshake);
        let handshake = tokio::select! {
            finished = handshake => finished.unwrap_or(Err(HandshakeError::TimedOut)),
            () = self.stopped() => return,
        };
        match handshake {
            Ok(Some(stream)) => {
                let chain = stream.get_ref().1.peer_certificates();
                let certificate = chain.and_then(<[_]>::first).map(|leaf| tls.principal(leaf));
                let peer = Peer { address, is_encrypted: true, certificate, stopping };
                self.exchange(stream, peer).await;
            }
            Ok(None) => {}
            Err(error) => {
                if let Some(suppressed) = self.failed_handshakes.permits() {
                    warn!(%address, %error, suppressed, "a TLS handshake for HTTP failed");
                }
            }
        }
    }

    /// Serves the requests of one connection.
    async fn exchange<S>(&self, stream: S, peer: Peer)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let limits = &self.server.limits;
        if let Some(streaming) = &self.streaming {
            let close = async {
                tokio::select! {
                    () = self.stopped() => {}
                    () = self.displaced() => {}
                }
            };
            // Boxed, so that the connections of other servers stay small.
            let router = self.router.clone();
            return Box::pin(streaming.exchange(stream, peer, router, limits, close)).await;
        }
        let (address, peer, activity) = (peer.address, Arc::new(peer), Activity::new());
        let (routes, reported) = (TowerToHyperService::new(self.router.clone()), activity.clone());
        let body_timeout = limits.body_timeout;
        let service = service_fn(move |mut request: Request<Incoming>| {
            let duplex = reported.start_request();
            request.extensions_mut().insert(duplex.clone());
            request.extensions_mut().insert(Arc::clone(&peer));
            let request = request.map(|body| TimedBody::with_duplex(body, body_timeout, duplex));
            let unread = Unread::default();
            let response = routes.call(unread.observe(request));
            let reported = reported.clone();
            async move {
                let response = response.await;
                reported.enter(Phase::Idle);
                response.map(|response| unread.announce(response))
            }
        });
        let stream = TokioIo::new(Watched { stream, activity: activity.clone() });
        let connection = http1::Builder::new()
            .header_read_timeout(None)
            .max_buf_size(limits.head_bytes)
            .serve_connection(stream, service)
            .with_upgrades();
        let served = async {
            let mut connection = pin!(connection);
            tokio::select! {
                served = connection.as_mut() => return served,
                () = self.stopped() => {}
                () = self.displaced() => {}
            }
            connection.as_mut().graceful_shutdown();
            connection.await
        };
        tokio::select! {
            served = served => {
                if let Err(error) = served {
                    debug!(%address, %error, "an HTTP connection failed");
                }
            }
            () = activity.expired(limits) => debug!(%address, "an HTTP connection timed out"),
        }
    }

    async fn stopped(&self) {
        // The sender lives in `self`, so this cannot fail.
        let _ = self.stopping.subscribe().wait_for(|stopping| *stopping).await;
    }

    /// Returns when another connection needs this one's slot.
    async fn displaced(&self) {
        sleep(FIRST_REQUEST_GRACE).await;
        let _ = self.crowded.subscribe().wait_for(|crowded| *crowded).await;
    }
}

/// Returns `None` if the client closed without sending anything, as TCP health checks do.
async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    tls: &Tls,
    offers_http2: bool,
    stream: S,
) -> Result<Option<TlsStream<BufReader<S>>>, HandshakeError> {
    let mut stream = BufReader::new(stream);
    match stream.fill_buf().await.ok().and_then(|bytes| bytes.first().copied()) {
        None => Ok(None),
        Some(TLS_HANDSHAKE) => Ok(Some(tls.acceptor(offers_http2).accept(stream).await?)),
        Some(_) => {
            let error =
                HttpError::new(StatusCode::BAD_REQUEST, "this port needs TLS: use https://");
            let body = error.body().to_string();
            let response = format!(
                "HTTP/1.1 {}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\
                 connection: close\r\n\r\n{body}",
                error.status(),
                body.len()
            );
            stream.write_all(response.as_bytes()).await?;
            stream.shutdown().await?;
            Err(HandshakeError::Plaintext)
        }
    }
}
