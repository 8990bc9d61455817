//! Test doubles: an in-memory store, a host without a cluster, and a server on loopback.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::future::{BoxFuture, pending, ready};
use ottla_core::{
    base::{Blocking, Clock, ClusterId, NodeId, SystemClock},
    http::{
        Accept, Caller, Credentials, Event, Guard, HttpError, Limits, LoginError, Policy, Routes,
        Server,
    },
    security::{CallerIdentity, Operation, Resource},
    service::{Actor, Duplex, Host, HostError},
};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
    time::Instant,
};

use crate::{
    catalog::Catalog,
    service::BODY_BYTES,
    state::State,
    store::{Entry, Machine as _, Store, StoreError},
};

/// A store without a topic. It decides every command twice, as a real one may.
#[derive(Debug, Default)]
pub(crate) struct MemoryStore {
    state: Mutex<Arc<State>>,
    /// What `local` returns while this node lags.
    stale: Mutex<Option<Arc<State>>>,
    log: Mutex<Vec<Entry>>,
    has_outage: AtomicBool,
}

impl MemoryStore {
    /// During an outage, only `local` succeeds.
    pub(crate) fn set_outage(&self, has_outage: bool) {
        self.has_outage.store(has_outage, Ordering::Relaxed);
    }

    /// Keeps `local` at the current state.
    pub(crate) fn lag(&self) {
        *self.stale.lock() = Some(self.state.lock().clone());
    }

    pub(crate) fn load(&self, entries: &[Entry]) {
        self.append(&mut self.state.lock(), entries);
    }

    pub(crate) fn log(&self) -> Vec<Entry> {
        self.log.lock().clone()
    }

    fn append(&self, state: &mut Arc<State>, entries: &[Entry]) {
        entries.iter().for_each(|entry| Arc::make_mut(state).apply(entry, None));
        self.log.lock().extend_from_slice(entries);
    }

    fn check_available(&self) -> Result<(), StoreError> {
        if self.has_outage.load(Ordering::Relaxed) {
            return Err(StoreError::Unavailable { cause: "an outage".into() });
        }
        Ok(())
    }
}

impl Store<State> for MemoryStore {
    fn local(&self) -> Result<Arc<State>, StoreError> {
        Ok(self.stale.lock().clone().unwrap_or_else(|| self.state.lock().clone()))
    }

    fn latest(&self) -> BoxFuture<'_, Result<Arc<State>, StoreError>> {
        Box::pin(ready(self.check_available().map(|()| self.state.lock().clone())))
    }

    fn submit(&self, command: Bytes) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        Box::pin(ready(self.check_available().map(|()| {
            let mut state = self.state.lock();
            let first = state.decide(&command, 1_000);
            self.append(&mut state, &first.entries);
            let second = state.decide(&command, 2_000);
            assert_eq!(second.entries, [], "a repeated command changed the state");
            second.response
        })))
    }
}

/// A host that allows everything that is not denied, and has no brokers.
#[derive(Debug)]
pub(crate) struct FakeHost {
    blocking: Blocking,
    random: AtomicU64,
    denied: Mutex<Vec<(Operation, String)>>,
    events: Mutex<Vec<Event>>,
}

impl Default for FakeHost {
    fn default() -> Self {
        Self {
            blocking: Blocking::inline(),
            random: AtomicU64::new(1),
            denied: Mutex::default(),
            events: Mutex::default(),
        }
    }
}

impl FakeHost {
    /// Denies an operation on every resource with this name.
    pub(crate) fn deny(&self, operation: Operation, name: &str) {
        self.denied.lock().push((operation, name.to_owned()));
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        self.events.lock().clone()
    }
}

impl Host for FakeHost {
    fn node_id(&self) -> NodeId {
        NodeId(1)
    }

    fn cluster_id(&self) -> ClusterId {
        ClusterId::default()
    }

    fn clock(&self) -> &dyn Clock {
        &SystemClock
    }

    fn blocking(&self) -> &Blocking {
        &self.blocking
    }

    fn random(&self) -> u64 {
        self.random.fetch_add(1, Ordering::Relaxed)
    }

    fn bootstrap_servers(&self) -> Vec<String> {
        Vec::new()
    }

    fn connect<'a>(
        &'a self,
        _: &'a Actor,
        _: &'a str,
        _: u16,
    ) -> BoxFuture<'a, io::Result<Box<dyn Duplex>>> {
        Box::pin(ready(Err(io::ErrorKind::ConnectionRefused.into())))
    }

    fn state_topic_leader(&self, _: Instant) -> BoxFuture<'_, Result<Option<NodeId>, HostError>> {
        Box::pin(ready(Ok(None)))
    }

    fn call(&self, node: NodeId, _: Bytes, _: Instant) -> BoxFuture<'_, Result<Bytes, HostError>> {
        Box::pin(ready(Err(HostError::NotServed(node))))
    }

    fn policy(&self) -> Result<Policy, HttpError> {
        Ok(Policy::Authorized)
    }

    /// Accepts every password.
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
    ) -> BoxFuture<'a, Result<CallerIdentity, LoginError>> {
        Box::pin(ready(Ok(match credentials {
            Credentials::Basic { user, .. } => CallerIdentity::user(user),
            Credentials::Bearer(_) => caller().identity,
        })))
    }

    fn authorize(
        &self,
        caller: &Caller,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), HttpError> {
        if self.is_allowed(caller, operation, resource) {
            return Ok(());
        }
        Err(HttpError::forbidden(format!("the caller needs {operation} on {resource}")))
    }

    fn is_allowed(&self, _: &Caller, operation: Operation, resource: Resource<'_>) -> bool {
        !self.denied.lock().iter().any(|denied| denied.0 == operation && denied.1 == resource.name)
    }

    fn audit(&self, event: Event) {
        self.events.lock().push(event);
    }

    fn failure_delay(&self) -> Duration {
        Duration::ZERO
    }
}

/// Authenticates through a [`FakeHost`], and leaves the rights to the handlers.
pub(crate) struct FakeGuard(Arc<FakeHost>);

impl Guard for FakeGuard {
    type Right = ();

    async fn policy(&self, (): ()) -> Result<Policy, HttpError> {
        self.0.policy()
    }

    async fn authenticate(&self, credentials: &Credentials) -> Result<CallerIdentity, LoginError> {
        self.0.authenticate(credentials).await
    }

    fn authorize(&self, _: &Caller, (): ()) -> Result<(), HttpError> {
        Ok(())
    }

    fn audit(&self, event: Event) {
        self.0.audit(event);
    }
}

/// The caller of [`TestServer::call`].
pub(crate) fn caller() -> Caller {
    Caller { identity: CallerIdentity::user("alice"), address: (Ipv4Addr::LOCALHOST, 1).into() }
}

/// An empty registry.
pub(crate) struct Fixture {
    pub(crate) catalog: Catalog,
    pub(crate) host: Arc<FakeHost>,
    pub(crate) store: Arc<MemoryStore>,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let (host, store) = (Arc::new(FakeHost::default()), Arc::new(MemoryStore::default()));
        Self { catalog: Catalog::new(host.clone(), store.clone(), false), host, store }
    }

    pub(crate) fn guard(&self) -> Arc<FakeGuard> {
        Arc::new(FakeGuard(Arc::clone(&self.host)))
    }
}

struct Listener(TcpListener);

impl Accept for Listener {
    type Stream = TcpStream;

    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        self.0.accept().await
    }
}

/// A server that stops when it is dropped.
pub(crate) struct TestServer {
    pub(crate) url: String,
    task: JoinHandle<()>,
}

/// A response as it was received.
pub(crate) struct RawResponse {
    pub(crate) status: u16,
    /// The status line and the headers.
    pub(crate) head: String,
    pub(crate) body: String,
}

pub(crate) async fn serve<G: Guard>(routes: Routes<G>) -> TestServer {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let limits = Limits { body_bytes: BODY_BYTES, ..Limits::default() };
    let server = Server { limits, tls: None };
    TestServer { url, task: tokio::spawn(server.serve(Listener(listener), routes, pending())) }
}

impl TestServer {
    /// Sends JSON as [`caller`]; `null` is no body. A response that is not JSON becomes a string.
    pub(crate) async fn call(&self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let headers = ["authorization: Bearer alice", "content-type: application/json"];
        let RawResponse { status, body, .. } = self.send(method, path, &headers, &body).await;
        (status, serde_json::from_str(&body).unwrap_or(Value::String(body)))
    }

    /// Uses HTTP/1.0, so that the response has no chunks and ends with the connection.
    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[&str],
        body: &str,
    ) -> RawResponse {
        let mut stream = TcpStream::connect(self.url.trim_start_matches("http://")).await.unwrap();
        let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
        let length = body.len();
        let request =
            format!("{method} {path} HTTP/1.0\r\n{headers}content-length: {length}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        RawResponse { status, head: head.to_owned(), body: body.to_owned() }
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}
