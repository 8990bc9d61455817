//! One socket's connections: dials and accepts them, and routes datagrams to them.

use std::{collections::VecDeque, io, net::SocketAddr, sync::Arc};

use bytes::{Bytes, BytesMut};
use ottla_core::base::{HashMap, Runtimes, Workload};
use parking_lot::Mutex;
use quinn::udp::RecvMeta;
use quinn_proto::{
    self as proto, ClientConfig, ConnectError, ConnectionError, ConnectionEvent, ConnectionHandle,
    DatagramEvent, EndpointConfig, EndpointEvent, ServerConfig, VarInt,
};
use tokio::{runtime::Handle, sync::Notify};

use super::{
    Connection, Meter,
    buffers::{Buffers, Filled},
    now, reader,
    state::Core,
};
use crate::Socket;

/// A QUIC endpoint. Its socket closes once it has no clone and no connection.
#[derive(Clone)]
pub(crate) struct Endpoint(Arc<Owner>);

struct Owner(Arc<Router>);

/// What an endpoint's handles, readers and connections share.
pub(super) struct Router {
    pub(super) socket: Socket,
    pub(super) meter: Meter,
    pub(super) runtimes: Runtimes,
    /// Held while a read is routed, which keeps each connection's packets in order.
    pub(super) buffers: Mutex<Buffers>,
    is_ipv6: bool,
    routes: Mutex<Routes>,
    /// Signals any change of `routes` that a task may wait for.
    changed: Notify,
}

struct Routes {
    proto: proto::Endpoint,
    connections: HashMap<ConnectionHandle, Arc<Core>>,
    /// Bounded by the server config's `max_incoming`.
    incoming: VecDeque<proto::Incoming>,
    /// The packets of one connection that are not in its inbox yet.
    run: Vec<ConnectionEvent>,
    is_closed: bool,
    has_owner: bool,
}

impl Endpoint {
    /// Starts reading `socket` on the current runtime. With a `server` config, it accepts connections
    /// of both runtimes.
    pub(crate) fn start(
        config: EndpointConfig,
        server: Option<ServerConfig>,
        socket: Socket,
        runtimes: Runtimes,
        meter: Meter,
    ) -> io::Result<Self> {
        let is_listener = server.is_some();
        let proto =
            proto::Endpoint::new(config.into(), server.map(Arc::new), !socket.may_fragment(), None);
        let routes = Routes {
            proto,
            connections: HashMap::default(),
            incoming: VecDeque::new(),
            run: Vec::new(),
            is_closed: false,
            has_owner: true,
        };
        let router = Arc::new(Router {
            is_ipv6: socket.local_addr()?.is_ipv6(),
            buffers: Mutex::new(Buffers::new(socket.message_max_bytes())),
            socket,
            meter,
            runtimes,
            routes: Mutex::new(routes),
            changed: Notify::new(),
        });
        reader::start(&router, is_listener)?;
        Ok(Self(Arc::new(Owner(router))))
    }

    fn router(&self) -> &Arc<Router> {
        &self.0.0
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.router().socket.local_addr()
    }

    /// Includes the connections that are closing.
    pub(crate) fn open_connections(&self) -> usize {
        self.router().routes.lock().connections.len()
    }

    /// Starts a handshake. The connection's driver runs on the current runtime.
    pub(crate) fn connect(
        &self,
        config: ClientConfig,
        mut remote: SocketAddr,
        server_name: &str,
    ) -> Result<Connection, ConnectError> {
        let router = self.router();
        match remote {
            SocketAddr::V6(_) if !router.is_ipv6 => {
                return Err(ConnectError::InvalidRemoteAddress(remote));
            }
            SocketAddr::V4(v4) if router.is_ipv6 => remote.set_ip(v4.ip().to_ipv6_mapped().into()),
            _ => {}
        }
        let mut routes = router.routes.lock();
        if routes.is_closed {
            return Err(ConnectError::EndpointStopping);
        }
        let (handle, proto) = routes.proto.connect(now(), config, remote, server_name)?;
        let core = routes.insert(router, handle, proto);
        drop(routes);
        Ok(Connection::start(core))
    }

    /// The next peer that dials, or `None` once the endpoint is closed.
    pub(crate) async fn accept(&self) -> Option<Incoming> {
        let next = self.router().until(|routes| match routes.is_closed {
            true => Some(None),
            false => routes.incoming.pop_front().map(Some),
        });
        let request = next.await?;
        Some(Incoming { request: Some(request), router: Arc::clone(self.router()) })
    }

    /// Closes all connections, and rejects new ones.
    pub(crate) fn close(&self, code: VarInt, reason: &'static [u8]) {
        self.router().close(code, reason);
    }

    /// Waits until all connections have finished closing.
    pub(crate) async fn wait_idle(&self) {
        self.router().until(|routes| routes.connections.is_empty().then_some(())).await;
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.routes.lock().has_owner = false;
        self.0.changed.notify_waiters();
    }
}

impl Router {
    async fn until<T>(&self, mut check: impl FnMut(&mut Routes) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = check(&mut self.routes.lock()) {
                return found;
            }
            changed.await;
        }
    }

    /// Waits until the endpoint has neither a handle nor a connection.
    pub(super) async fn until_unused(&self) {
        self.until(|routes| (!routes.has_owner && routes.connections.is_empty()).then_some(()))
            .await;
    }

    /// The runtime of the calling thread. A node with one runtime has only data.
    pub(super) fn current_workload(&self) -> Workload {
        match self.runtimes.handle(Workload::Control) {
            Some(control) if control.id() == Handle::current().id() => Workload::Control,
            _ => Workload::Data,
        }
    }

    pub(super) fn close(&self, code: VarInt, reason: &'static [u8]) {
        let mut connections: Vec<_> = {
            let mut routes = self.routes.lock();
            routes.is_closed = true;
            routes.connections.iter().map(|(handle, core)| (handle.0, Arc::clone(core))).collect()
        };
        connections.sort_by_key(|(handle, _)| *handle);
        for (_, core) in connections {
            core.close(code, Bytes::from_static(reason));
        }
        self.changed.notify_waiters();
    }

    /// Moves the packets of a read to their connections' inboxes, and adds those to `receivers`.
    pub(super) fn route(
        &self,
        buffers: &mut Buffers,
        filled: Filled,
        receivers: &mut Vec<Arc<Core>>,
    ) {
        let (routes, now) = (&mut *self.routes.lock(), now());
        let mut run_handle = None;
        for index in 0..filled.messages {
            let (meta, mut message) = buffers.take(index);
            while !message.is_empty() {
                let datagram = message.split_to(meta.stride.clamp(1, message.len()));
                let Some((handle, event)) = self.identify(routes, &meta, datagram, now) else {
                    continue;
                };
                if let Some(ended) = run_handle.replace(handle).filter(|last| *last != handle) {
                    routes.deliver_run(ended, receivers);
                }
                routes.run.push(event);
            }
        }
        if let Some(handle) = run_handle {
            routes.deliver_run(handle, receivers);
        }
    }

    /// The connection that a datagram is for. Handles the datagrams of no connection.
    fn identify(
        &self,
        routes: &mut Routes,
        meta: &RecvMeta,
        datagram: BytesMut,
        now: std::time::Instant,
    ) -> Option<(ConnectionHandle, ConnectionEvent)> {
        let ecn = meta.ecn.and_then(|ecn| proto::EcnCodepoint::from_bits(ecn as u8));
        let mut response = Vec::new();
        match routes.proto.handle(now, meta.addr, meta.dst_ip, ecn, datagram, &mut response)? {
            DatagramEvent::ConnectionEvent(handle, event) => return Some((handle, event)),
            DatagramEvent::NewConnection(request) if routes.is_closed => {
                self.respond(&routes.proto.refuse(request, &mut response), &response);
            }
            DatagramEvent::NewConnection(request) => {
                routes.incoming.push_back(request);
                self.changed.notify_waiters();
            }
            DatagramEvent::Response(transmit) => self.respond(&transmit, &response),
        }
        None
    }

    /// Sends a response of no connection, unless the send buffer is full. The peer then repeats its
    /// packet.
    fn respond(&self, transmit: &proto::Transmit, contents: &[u8]) {
        drop(self.socket.send(transmit, contents));
    }

    /// Handles what a connection reports to its endpoint, and returns the reply. The handle is free
    /// for another connection once the event is `Drained`.
    pub(super) fn handle_event(
        &self,
        handle: ConnectionHandle,
        event: EndpointEvent,
    ) -> Option<ConnectionEvent> {
        let mut routes = self.routes.lock();
        if event.is_drained() {
            routes.connections.remove(&handle);
            if routes.connections.is_empty() {
                self.changed.notify_waiters();
            }
        }
        routes.proto.handle_event(handle, event)
    }
}

impl Routes {
    fn insert(
        &mut self,
        router: &Arc<Router>,
        handle: ConnectionHandle,
        proto: proto::Connection,
    ) -> Arc<Core> {
        let core = Core::new(Arc::clone(router), handle, proto);
        self.connections.insert(handle, Arc::clone(&core));
        core
    }

    fn deliver_run(&mut self, handle: ConnectionHandle, receivers: &mut Vec<Arc<Core>>) {
        let core = self.connections.get(&handle).expect("both tables change under one lock");
        core.enqueue(&mut self.run);
        if !receivers.iter().any(|known| Arc::ptr_eq(known, core)) {
            receivers.push(Arc::clone(core));
        }
    }
}

impl Drop for Routes {
    fn drop(&mut self) {
        // quinn-proto warns about a request that is merely dropped.
        self.incoming.drain(..).for_each(|request| self.proto.ignore(request));
    }
}

/// A peer's first packet. If it is dropped, the peer gets no response.
pub(crate) struct Incoming {
    /// `None` once it is handled.
    request: Option<proto::Incoming>,
    router: Arc<Router>,
}

impl Incoming {
    fn request(&self) -> &proto::Incoming {
        self.request.as_ref().expect("handling a request consumes it")
    }

    fn take(&mut self) -> proto::Incoming {
        self.request.take().expect("handling a request consumes it")
    }

    pub(crate) fn remote_address(&self) -> SocketAddr {
        self.request().remote_address()
    }

    /// Whether the peer has yet to prove its address, and may be asked to.
    pub(crate) fn may_retry(&self) -> bool {
        !self.request().remote_address_validated() && self.request().may_retry()
    }

    /// Starts the handshake. The connection's driver runs on the current runtime.
    pub(crate) fn accept(
        mut self,
        config: Arc<ServerConfig>,
    ) -> Result<Connection, ConnectionError> {
        let (request, mut response) = (self.take(), Vec::new());
        let mut routes = self.router.routes.lock();
        if routes.is_closed {
            routes.proto.ignore(request);
            return Err(ConnectionError::LocallyClosed);
        }
        match routes.proto.accept(request, now(), &mut response, Some(config)) {
            Ok((handle, proto)) => {
                let core = routes.insert(&self.router, handle, proto);
                drop(routes);
                Ok(Connection::start(core))
            }
            Err(error) => {
                error.response.iter().for_each(|transmit| self.router.respond(transmit, &response));
                Err(error.cause)
            }
        }
    }

    /// Makes the peer prove that it receives at its address (RFC 9000, 8.1.2).
    pub(crate) fn retry(mut self) {
        let (request, mut response) = (self.take(), Vec::new());
        let proto = &mut self.router.routes.lock().proto;
        match proto.retry(request, &mut response) {
            Ok(transmit) => self.router.respond(&transmit, &response),
            Err(error) => proto.ignore(error.into_incoming()),
        }
    }

    pub(crate) fn refuse(mut self) {
        let (request, mut response) = (self.take(), Vec::new());
        let transmit = self.router.routes.lock().proto.refuse(request, &mut response);
        self.router.respond(&transmit, &response);
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        if let Some(request) = self.request.take() {
            self.router.routes.lock().proto.ignore(request);
        }
    }
}
