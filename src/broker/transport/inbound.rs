//! Connections that peers dialed.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use ottla_core::base::{HashMap, Workload};
use parking_lot::Mutex;
use quinn::{ConnectionError, TransportErrorCode};
use tokio::{task::JoinSet, time::timeout};
use tracing::{debug, info, warn};

use super::{
    MessageClass, PeerInfo, congestion,
    endpoint::Shared,
    error::{CloseCode, RefuseError, StreamCode, is_rejection},
    handshake::{self, Welcomed},
    hello::Lane,
    quic::{Connection, Incoming, RecvStream, SendStream},
    request,
    stream::{Class, Stream, StreamReceiver, StreamSender},
};

/// Handshakes under way at a time.
const HANDSHAKES_MAX: usize = 128;
/// Those of one address, at which several nodes may be. Where there are as many of all, a sender must
/// first show that it receives at the address it sends from.
const HANDSHAKES_PER_ADDRESS_MAX: usize = 32;
/// How long a stream may take to say what it is for.
const CLASS_TIMEOUT: Duration = Duration::from_secs(10);

/// The handshakes under way, by where they come from.
#[derive(Debug, Default)]
struct Handshakes(Mutex<HashMap<IpAddr, usize>>);

/// A handshake's place. Given back when dropped.
#[derive(Debug)]
struct Place(Arc<Handshakes>, IpAddr);

impl Handshakes {
    fn count(&self) -> usize {
        self.0.lock().values().sum()
    }

    fn enter(self: &Arc<Self>, address: IpAddr) -> Option<Place> {
        if self.count() >= HANDSHAKES_MAX {
            return None;
        }
        let mut by_address = self.0.lock();
        let here = by_address.entry(address).or_default();
        if *here >= HANDSHAKES_PER_ADDRESS_MAX {
            return None;
        }
        *here += 1;
        Some(Place(Arc::clone(self), address))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut by_address = self.0.0.lock();
        if let Some(here) = by_address.get_mut(&self.1) {
            *here -= 1;
            if *here == 0 {
                by_address.remove(&self.1);
            }
        }
    }
}

/// Accepts connections until the endpoint is closed.
pub(super) async fn accept(shared: Arc<Shared>) {
    let handshakes = Arc::<Handshakes>::default();
    let mut connections = JoinSet::new();
    loop {
        let incoming = tokio::select! {
            biased;
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            incoming = shared.endpoint.accept() => incoming,
        };
        let Some(incoming) = incoming else { return };
        let is_busy = handshakes.count() >= HANDSHAKES_PER_ADDRESS_MAX;
        if is_busy && incoming.may_retry() {
            incoming.retry();
            continue;
        }
        let Some(place) = handshakes.enter(incoming.remote_address().ip().to_canonical()) else {
            shared.metrics.overload.increment(1);
            incoming.refuse();
            continue;
        };
        let shared = Arc::clone(&shared);
        connections.spawn(async move { serve(shared, incoming, place).await });
    }
}

async fn serve(shared: Arc<Shared>, incoming: Incoming, place: Place) {
    let remote = incoming.remote_address();
    let step_timeout = shared.config.handshake_step_timeout();
    let config = Arc::new(shared.tls.load().server(remote, shared.backlog.retransmission_factor()));
    let connecting = async { incoming.accept(config)?.established().await };
    let connection = match timeout(step_timeout, connecting).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return failed(&shared, remote, &RefuseError::Ended(error)),
        Err(_) => return failed(&shared, remote, &RefuseError::TooSlow),
    };
    let welcomed = timeout(step_timeout, handshake::welcome(&shared, &connection)).await;
    let Welcomed { peer, index, is_from_listener } =
        match welcomed.unwrap_or(Err(RefuseError::TooSlow)) {
            Ok(welcomed) => welcomed,
            Err(error) => {
                handshake::refuse(&connection, &error);
                return failed(&shared, remote, &error);
            }
        };
    drop(place);
    if peer.lane == Lane::Probe {
        // It was answered, and has nothing more to say.
        if timeout(step_timeout, connection.closed()).await.is_err() {
            connection.close(CloseCode::NotNeeded.code(), b"nothing more was expected");
        }
        return;
    }
    let (node, lane, remote) = (peer.node_id, peer.lane.name(), peer.remote);
    info!(%node, lane, index, %remote, software = peer.software, "a peer has connected");
    let _counted = shared.traffic.count(node, peer.lane, &connection);
    if is_from_listener {
        shared.address_book(|book| book.record_connection(node, remote));
    }
    shared.enter(&peer, index, &connection);
    if peer.lane == Lane::Control {
        streams(&shared, &peer, &connection).await;
    } else {
        let _window = (peer.lane == Lane::Bulk).then(|| {
            let window = shared.spread.send_windows.reserve(shared.peer_count());
            connection.configure(|proto| proto.set_send_window(window.bytes.into()));
            window
        });
        connection.move_to_data_runtime();
        let bulk = (Arc::clone(&shared), Arc::clone(&peer), connection.clone());
        let serve = async move { streams(&bulk.0, &bulk.1, &bulk.2).await };
        shared.runtimes.run(Workload::Data, serve).await;
    }
    shared.leave(&peer, index, &connection);
    shared.incarnations.forget_closed(&peer);
    debug!(%node, lane, %remote, reason = ?connection.close_reason(), "a peer's connection closed");
}

/// Whether the peer only lost interest: it is stopping, was looking for another node, or connected
/// through another address first.
fn is_abandoned(error: &RefuseError) -> bool {
    match error {
        RefuseError::Ended(ConnectionError::ApplicationClosed(closed)) => {
            [CloseCode::NotNeeded.code(), CloseCode::Stopped.code()].contains(&closed.error_code)
        }
        // During the TLS handshake, QUIC hides the application's code (RFC 9000, 10.2.3).
        RefuseError::Ended(ConnectionError::ConnectionClosed(closed)) => {
            closed.error_code == TransportErrorCode::APPLICATION_ERROR
        }
        _ => false,
    }
}

fn failed(shared: &Shared, remote: SocketAddr, error: &RefuseError) {
    if is_abandoned(error) {
        return;
    }
    shared.metrics.accepted_failure(error.label());
    // The dialing node retries after a transient failure, and warns if it lasts.
    let is_ours = match error {
        RefuseError::Ended(ended) if is_rejection(ended) => {
            matches!(ended, ConnectionError::TransportError(_))
        }
        RefuseError::Ended(ConnectionError::TransportError(error)) => {
            return debug!(%remote, code = ?error.code, "dropped an invalid or late QUIC packet");
        }
        RefuseError::Ended(_) | RefuseError::TooSlow => {
            return debug!(%remote, %error, "an incoming peer connection failed");
        }
        _ => true,
    };
    let Some(more) = shared.refusals.permits() else {
        debug!(%remote, %error, "an incoming peer connection failed");
        return;
    };
    match is_ours {
        true => warn!(%remote, %error, more, "rejected a connection from a peer"),
        false => warn!(%remote, %error, more, "a connecting peer rejected this node"),
    }
}

/// Serves the streams of a connection until it ends.
async fn streams(shared: &Arc<Shared>, peer: &Arc<PeerInfo>, connection: &Connection) {
    // As many at a time as the connection's limits on streams allow.
    let mut tasks = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(_) = tasks.join_next(), if !tasks.is_empty() => {}
            stream = connection.accept_uni() => {
                let Ok(stream) = stream else { return };
                let (shared, peer) = (Arc::clone(shared), Arc::clone(peer));
                tasks.spawn(async move { messages(&shared, &peer, stream).await });
            }
            stream = connection.accept_bi() => {
                let Ok((send, recv)) = stream else { return };
                let (shared, peer) = (Arc::clone(shared), Arc::clone(peer));
                tasks.spawn(async move { exchange(&shared, peer, send, recv).await });
            }
            Ok(report) = connection.read_datagram(), if peer.lane == Lane::Bulk => {
                congestion::handle_report(connection, &report);
            }
        }
    }
}

/// What a stream is for; `None` where this node does not know, and has said so.
async fn class(shared: &Shared, peer: &PeerInfo, receiver: &mut StreamReceiver) -> Option<Class> {
    let first = timeout(CLASS_TIMEOUT, receiver.read(1)).await;
    let byte = *first.ok()?.ok()??.first()?;
    let class = Class::of(byte, peer.lane);
    if class.is_none() {
        shared.metrics.streams_refused.increment(1);
        let (node, lane) = (peer.node_id, peer.lane.name());
        debug!(%node, lane, byte, "rejected a stream of an unknown class");
        receiver.stop(StreamCode::UnknownClass);
    }
    class
}

async fn messages(shared: &Shared, peer: &Arc<PeerInfo>, stream: RecvStream) {
    let mut receiver = StreamReceiver::new(stream);
    let Some(class) = class(shared, peer, &mut receiver).await else { return };
    let Class::Messages(MessageClass::Urgent | MessageClass::Log) = class else {
        shared.metrics.streams_refused.increment(1);
        return receiver.stop(StreamCode::UnknownClass);
    };
    loop {
        match receiver.read_frame(shared.config.message_max_bytes).await {
            Ok(Some(message)) => {
                shared.incarnations.handle_raft_message();
                shared.service.message(peer, message);
            }
            Ok(None) => return,
            Err(error) => {
                debug!(node = %peer.node_id, %error, "a message stream closed");
                return receiver.stop(StreamCode::Malformed);
            }
        }
    }
}

async fn exchange(shared: &Arc<Shared>, peer: Arc<PeerInfo>, send: SendStream, recv: RecvStream) {
    let (mut sender, mut receiver) = (StreamSender::new(send), StreamReceiver::new(recv));
    match class(shared, &peer, &mut receiver).await {
        Some(class @ Class::Request) => {
            sender.set_priority(class.priority());
            request::serve(shared, peer, sender, receiver).await;
        }
        Some(Class::Stream(class)) => {
            sender.set_priority(Class::Stream(class).priority());
            let stream = Stream { peer: Arc::clone(&peer), sender, receiver };
            shared.service.stream(peer, class, stream);
        }
        Some(Class::Messages(_)) | None => sender.reset(StreamCode::UnknownClass),
    }
}
