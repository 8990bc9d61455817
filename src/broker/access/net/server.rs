//! Accepts connections, and ends them in order.

use std::{
    convert::Infallible,
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use futures::FutureExt as _;
use ottla_core::{
    base::{Blocking, LogLimit, descriptors},
    config::SecurityProtocol,
    security::CallerIdentity,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    sync::{oneshot, watch},
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};
use tracing::{debug, info, warn};

use super::{
    Limits, Listener,
    admission::Admission,
    budget::{Budget, Pool},
    connection::{self, End},
    frame::{Pace, ReadError},
    handler::{Connection, ConnectionSecurity, Handler},
    listener_counts::{ListenerCounts, ListenerTable},
    metrics::Metrics,
    pipelining::Pipelining,
    responses::ResponseBudget,
    tls::{Secured, TlsAcceptor},
    turns::Turns,
    write::Means,
};

/// The pause after the system refused to accept, which it does when file handles run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long the connections of a removed listener may take to finish their requests.
const CLOSE_DRAIN: Duration = Duration::from_secs(5);

/// Closes one listener while the server keeps running.
pub struct Closing {
    close: oneshot::Receiver<()>,
    released: oneshot::Sender<Infallible>,
}

impl Closing {
    /// Also returns the sender that closes the listener, and a receiver that completes when the
    /// listener's port is free. Dropping the sender leaves the listener open.
    pub fn new() -> (Self, oneshot::Sender<()>, oneshot::Receiver<Infallible>) {
        let ((closer, close), (released, is_released)) = (oneshot::channel(), oneshot::channel());
        (Self { close, released }, closer, is_released)
    }
}

/// Counts a connection in a gauge until it is dropped, also if its task is aborted.
struct Gauged<'a>(&'a ::metrics::Gauge);

impl<'a> Gauged<'a> {
    fn new(gauge: &'a ::metrics::Gauge) -> Self {
        gauge.increment(1.0);
        Self(gauge)
    }
}

impl Drop for Gauged<'_> {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

/// What the connections of a node share.
pub(super) struct Shared<H> {
    pub(super) handler: Arc<H>,
    pub(super) limits: ArcSwap<Limits>,
    pub(super) budget: Budget,
    /// Unbounded, so that clients that have not logged in cannot take memory from those that have.
    /// Each of them has a small limit instead.
    pub(super) login_budget: Budget,
    pub(super) responses: ResponseBudget,
    pub(super) pipelining: Pipelining,
    pub(super) turns: Turns,
    pub(super) means: Means,
    pub(super) metrics: Metrics,
    admission: Arc<Admission>,
    ids: AtomicU64,
    refused: LogLimit,
    misfits: LogLimit,
}

/// Serves the client plane of one node, over any number of listeners.
///
/// Metrics go to the recorder that is current where it is made.
pub struct Server<H> {
    shared: Arc<Shared<H>>,
    stop: watch::Sender<Option<Instant>>,
    is_suspended: watch::Sender<bool>,
}

impl<H: Handler> Server<H> {
    /// A server whose requests `handler` answers. Records are read on `blocking` where they are
    /// not in memory.
    pub fn new(handler: Arc<H>, limits: Limits, blocking: Blocking) -> Self {
        let pace =
            Pace { grace: limits.progress_timeout, bytes_per_second: limits.min_bytes_per_second };
        let metrics = Metrics::new();
        let shared = Shared {
            handler,
            budget: Budget::new(limits.request_memory_bytes),
            login_budget: Budget::new(usize::MAX),
            responses: ResponseBudget::new(
                limits.response_memory_bytes,
                metrics.response_memory.clone(),
            ),
            pipelining: Pipelining::new(blocking.parallelism()),
            turns: Turns::new(blocking.parallelism()),
            means: Means { pool: Pool::new(limits.record_buffers), blocking, pace },
            limits: ArcSwap::from_pointee(limits),
            metrics,
            admission: Arc::default(),
            ids: AtomicU64::new(0),
            refused: LogLimit::default(),
            misfits: LogLimit::default(),
        };
        Self {
            shared: Arc::new(shared),
            stop: watch::channel(None).0,
            is_suspended: watch::Sender::new(false),
        }
    }

    /// Changes the limits of connections accepted from now on. The bounds on memory and the pace
    /// stay as they were.
    pub fn set_limits(&self, limits: Limits) {
        self.shared.limits.store(Arc::new(limits));
        self.shared.admission.limits_changed();
    }

    /// The bytes of requests that are in memory.
    #[cfg(test)]
    pub(crate) fn request_memory_bytes(&self) -> usize {
        self.shared.budget.used_bytes()
    }

    /// The connection counters of the listeners.
    pub fn listener_table(&self) -> ListenerTable {
        self.shared.metrics.listeners.clone()
    }

    /// Has every [`Server::serve`] stop accepting at once, finish what is in flight, and return
    /// within `deadline` from now. Connections that are not done by then are cut.
    pub fn stop(&self, deadline: Duration) {
        self.stop.send_if_modified(|stop| {
            let first = stop.is_none();
            stop.get_or_insert_with(|| Instant::now() + deadline);
            first
        });
    }

    /// While set, the listeners close all their connections without a response, and each new one
    /// immediately. They keep their ports, so resuming cannot fail.
    pub fn set_suspended(&self, is_suspended: bool) {
        self.is_suspended.send_replace(is_suspended);
    }

    /// Waits until [`Server::stop`] is called.
    pub async fn stopping(&self) {
        // The sender lives in `self`, so this cannot fail.
        let _ = self.stop.subscribe().wait_for(Option::is_some).await;
    }

    /// Serves the connections of the plaintext listener `name` until [`Server::stop`]. Returns once
    /// they have all closed.
    ///
    /// # Errors
    /// If the listener's address is unknown.
    pub async fn serve<L: Listener>(&self, listener: L, name: &str) -> io::Result<()> {
        self.serve_until(listener, name, SecurityProtocol::Plaintext, None, Closing::new().0).await
    }

    /// Serves a connection of a service until it closes. The service bounds their number, so the
    /// listeners' connection limits do not apply.
    pub fn serve_stream<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
        &self,
        stream: S,
        peer: SocketAddr,
        listener: &str,
        security: ConnectionSecurity,
    ) -> impl Future<Output = ()> + Send + use<H, S> {
        let (shared, stop) = (Arc::clone(&self.shared), self.stop.subscribe());
        let (id, local) = (shared.ids.fetch_add(1, Relaxed), (Ipv4Addr::UNSPECIFIED, 0).into());
        let connection = Connection { id, peer, local, listener: listener.into() };
        async move {
            let end = connection::serve(&shared, connection, security, stream, None, stop).await;
            shared.ended(peer, &end);
        }
    }

    /// Like [`Server::serve`], for any security protocol, and also ends on `closing`. `tls` must be
    /// set if the protocol uses TLS.
    pub async fn serve_until<L: Listener>(
        &self,
        mut listener: L,
        name: &str,
        protocol: SecurityProtocol,
        tls: Option<Arc<TlsAcceptor>>,
        closing: Closing,
    ) -> io::Result<()> {
        if protocol.has_tls() != tls.is_some() {
            return Err(io::Error::other("the TLS settings do not match the security protocol"));
        }
        let local = listener.local_addr()?;
        let name: Arc<str> = name.into();
        let Closing { close, released } = closing;
        let mut close = close.fuse();
        let mut stop = self.stop.subscribe();
        let mut is_suspended = self.is_suspended.subscribe();
        let drain = watch::Sender::new(None);
        let mut connections = JoinSet::new();
        let shared = &self.shared;
        let counts = shared.metrics.listeners.counts(&name);
        loop {
            let accepted = tokio::select! {
                biased;
                _ = stop.wait_for(Option::is_some) => break,
                Ok(()) = &mut close => break,
                Ok(()) = is_suspended.changed() => {
                    if *is_suspended.borrow_and_update() {
                        connections.abort_all();
                    }
                    continue;
                }
                Some(_) = connections.join_next(), if !connections.is_empty() => continue,
                accepted = accept(&mut listener, &name, shared, &counts) => accepted,
            };
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    if let Some(more) = shared.refused.permits() {
                        warn!(listener = &*name, %error, more, "could not accept a connection");
                    }
                    if descriptors::is_exhausted(&error) {
                        descriptors::clear_caches();
                    }
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            if *is_suspended.borrow() {
                continue;
            }
            let limits = shared.limits.load();
            let Some(place) = shared.admission.enter(&name, peer.ip(), &limits) else {
                shared.metrics.refused.increment(1);
                if let Some(more) = shared.refused.permits() {
                    warn!(%peer, more, "rejected a connection: max.connections.per.ip is reached");
                }
                continue;
            };
            shared.metrics.accepted.increment(1);
            let id = shared.ids.fetch_add(1, Relaxed);
            let connection = Connection { id, peer, local, listener: Arc::clone(&name) };
            let (shared, counts) = (Arc::clone(shared), Arc::clone(&counts));
            let (tls, stop) = (tls.clone(), drain.subscribe());
            let decision = shared.handler.admit(peer.ip());
            let socket = descriptors::ClientSocket::count();
            connections.spawn(async move {
                let _counted = (place, socket);
                if !shared.admission.apply(decision).await {
                    return;
                }
                let _open = counts.open();
                let _gauged = Gauged::new(&shared.metrics.connections);
                let end = if let Some(tls) = tls {
                    // Boxed, so that plaintext connections do not pay for its size.
                    Box::pin(serve_tls::<L, H>(&shared, connection, protocol, &tls, stream, stop))
                        .await
                } else {
                    let security = protocol.into();
                    Some(
                        connection::serve(
                            &shared,
                            connection,
                            security,
                            stream,
                            L::SEND_FILE,
                            stop,
                        )
                        .await,
                    )
                };
                if let Some(end) = end {
                    shared.ended(peer, &end);
                }
            });
        }
        drop(listener);
        drop(released);
        let deadline = stop.borrow().unwrap_or_else(|| Instant::now() + CLOSE_DRAIN);
        drain.send_replace(Some(deadline));
        tokio::select! {
            biased;
            () = async { while connections.join_next().await.is_some() {} } => {}
            () = sleep_until(deadline) => {
                info!(
                    listener = &*name, connections = connections.len(),
                    "aborting connections still open at the shutdown deadline"
                );
                connections.shutdown().await;
            }
        }
        Ok(())
    }
}

/// Serves a connection of a TLS listener. Returns `None` if it ends before its handshake does.
async fn serve_tls<L: Listener, H: Handler>(
    shared: &Shared<H>,
    connection: Connection,
    protocol: SecurityProtocol,
    tls: &TlsAcceptor,
    stream: L::Stream,
    mut stop: watch::Receiver<Option<Instant>>,
) -> Option<End> {
    let handshake = tls.accept(stream, |error| shared.handler.handshake_failed(&connection, error));
    let Secured { mut stream, principal } = tokio::select! {
        biased;
        _ = stop.wait_for(Option::is_some) => return None,
        // Boxed, so that an established connection does not keep the handshake's memory.
        secured = Box::pin(handshake) => secured?,
    };
    let identity = principal.map(CallerIdentity::without_groups);
    let security = ConnectionSecurity { identity, ..protocol.into() };
    let end = connection::serve(shared, connection, security, &mut stream, None, stop).await;
    // Sends close_notify if the socket has space. Without it, clients report a truncated stream.
    let _ = stream.shutdown().now_or_never();
    Some(end)
}

/// Waits until the connection limits allow another connection, and accepts it.
async fn accept<L: Listener, H>(
    listener: &mut L,
    name: &str,
    shared: &Shared<H>,
    counts: &ListenerCounts,
) -> io::Result<(L::Stream, SocketAddr)> {
    let mut capacity = pin!(shared.admission.room(name, || shared.limits.load_full()));
    if capacity.as_mut().now_or_never().is_none() {
        let _blocked = counts.block();
        capacity.await;
    }
    listener.accept().await
}

impl<H> Shared<H> {
    fn ended(&self, peer: SocketAddr, end: &End) {
        match end {
            End::Read(ReadError::Length { .. }) | End::LargeLogin | End::Evicted => {
                self.metrics.closed_by_limit.increment(1);
                if let Some(more) = self.misfits.permits() {
                    warn!(%peer, cause = %end, more, "closed a connection");
                }
            }
            End::Idle | End::SlowRequest | End::SlowLogin => {
                self.metrics.closed_by_limit.increment(1);
                debug!(%peer, cause = %end, "closed a connection");
            }
            _ => debug!(%peer, cause = %end, "connection closed"),
        }
        self.metrics.request_memory.set(self.budget.used_bytes() as f64);
    }
}
