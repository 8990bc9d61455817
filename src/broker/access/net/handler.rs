//! The seam between connections and what answers their requests.
//!
//! A request is handled in two stages. [`Handler::start`] does what must happen in the order in
//! which the client sent its requests; what may take longer and need not hold up the next request
//! is handed back as a [`Started::Later`]. Responses leave in the order of their requests all the
//! same.

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    os::fd::BorrowedFd,
    sync::Arc,
};

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use ottla_core::{
    base::Blocking, config::SecurityProtocol, security::CallerIdentity, service::ServiceName,
};
use ottla_limits::stall::RecordReader;
use tokio::time::Instant;

use super::{activity::Activity, admission::Admit, budget::RequestMemory};

/// Answers the requests of client connections.
pub trait Handler: Send + Sync + 'static {
    /// What the handler remembers about one connection. Dropped when the connection ends.
    type Session: Send + Sync + 'static;

    /// Whether and when to serve a new connection from this address, before any TLS handshake.
    fn admit(&self, _: IpAddr) -> Admit {
        Admit::Now
    }

    /// A connection has been accepted.
    fn open(&self, connection: Connection, security: ConnectionSecurity) -> Self::Session;

    /// A client's TLS handshake has failed, so the connection will not be opened.
    fn handshake_failed(&self, _: &Connection, _cause: &dyn std::error::Error) {}

    /// The current restrictions on a connection. The server reads them after every event on it.
    fn gate(&self, _: &Self::Session) -> Gate {
        Gate::default()
    }

    /// What `request` must wait for before it starts.
    fn classify(&self, _request: &Frame) -> RequestClass {
        RequestClass::Ordinary
    }

    /// Starts to handle `request`.
    ///
    /// The next request of the same connection is started only after this returns: what a client
    /// may rely on to happen in order (an append, a commit, the creation of a topic) belongs here.
    /// Waiting for something that later requests need not wait for (a flush, the high watermark,
    /// a long poll, a rebalance) belongs into the future of a [`Started::Later`]. At most
    /// [`Limits::max_in_flight_requests`](super::Limits) of those wait per connection; then the
    /// connection is not read.
    ///
    /// `memory` is what the request has taken of the memory that all requests share. Whatever
    /// takes more in proportion to what the client sent asks there first.
    ///
    /// May be dropped at any `await`, and so may the future of a `Later`: when the connection
    /// fails, when the client closes it, or at the end of a shutdown.
    fn start(
        &self,
        session: &Self::Session,
        request: Frame,
        memory: &mut RequestMemory,
    ) -> impl Future<Output = Started> + Send;
}

/// What a listener has established about a connection before its first request.
#[derive(Debug, Clone)]
pub struct ConnectionSecurity {
    /// The listener's security protocol.
    pub protocol: SecurityProtocol,
    /// The identity of the client's certificate, or the one that a service connects as.
    pub identity: Option<CallerIdentity>,
    pub origin: Origin,
    /// The connection's counters, which the server adds before it opens the session.
    pub activity: Option<Arc<Activity>>,
}

/// Who opened a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// A client, through a listener.
    Client,
    /// A service, for a caller that it authenticated.
    Delegated,
    /// A service, for its own state.
    Service(ServiceName),
}

impl From<SecurityProtocol> for ConnectionSecurity {
    fn from(protocol: SecurityProtocol) -> Self {
        Self { protocol, identity: None, origin: Origin::Client, activity: None }
    }
}

/// Restrictions on reading a connection.
#[derive(Debug, Clone, Copy, Default)]
pub struct Gate {
    /// Set until the client has logged in. Meanwhile its requests must be small and are served one
    /// at a time, and the connection is closed at this time.
    pub login_deadline: Option<Instant>,
    /// No request is read before this time (KIP-219).
    pub muted_until: Option<Instant>,
    /// No further request is read, and the connection is closed after the responses that are due.
    pub is_dismissed: bool,
}

/// What a request waits for before it starts, apart from its connection's turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestClass {
    /// Only for the start of the previous request.
    Ordinary,
    /// Its response grows with the cluster's state. It waits for the connection's previous listing,
    /// and for capacity in the response budget.
    Listing,
    /// It waits until the responses to all earlier requests have been sent.
    Barrier,
}

/// How a request was started.
pub enum Started {
    /// It is done.
    Now(Reply),
    /// It waits for something. All such futures of a connection are polled side by side.
    Later(BoxFuture<'static, Reply>),
}

impl Started {
    /// Completed later, by `future`.
    pub fn later(future: impl Future<Output = Reply> + Send + 'static) -> Self {
        Self::Later(Box::pin(future))
    }
}

impl From<Reply> for Started {
    fn from(reply: Reply) -> Self {
        Self::Now(reply)
    }
}

impl From<Response> for Started {
    fn from(response: Response) -> Self {
        Self::Now(Reply::Send(response))
    }
}

/// What happens to the connection once a request is done.
#[derive(Debug)]
pub enum Reply {
    /// The client gets a response.
    Send(Response),
    /// The client gets none: Produce with `acks=0`.
    Silent,
    /// The connection is closed, after the responses to earlier requests have been sent.
    Close(CloseReason),
    /// The client gets a response, and then the connection is closed.
    SendThenClose(Response, CloseReason),
}

impl Reply {
    /// The memory that it holds. Records stay in their files, or in caches with their own bounds.
    pub(super) fn memory_bytes(&self) -> usize {
        /// A part's entry in the list and, for records, their description.
        const PART_BYTES: usize = 128;
        let (Self::Send(response) | Self::SendThenClose(response, _)) = self else { return 0 };
        let bytes = |part: &Part| match part {
            Part::Bytes(bytes) => PART_BYTES + bytes.len(),
            Part::Records(_) => PART_BYTES,
        };
        response.parts.iter().map(bytes).sum()
    }
}

impl From<Response> for Reply {
    fn from(response: Response) -> Self {
        Self::Send(response)
    }
}

/// Why a handler closes a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// The request does not follow the protocol.
    #[error("the request is malformed")]
    MalformedRequest,
    /// The API or version is one that cannot be answered.
    #[error("the request's API or version is not supported")]
    UnsupportedRequest,
    /// A Produce with `acks=0` failed, which the client can learn in no other way.
    #[error("a produce request with acks=0 failed")]
    UnacknowledgedFailure,
    /// The client failed to authenticate, or did not.
    #[error("authentication failed")]
    NotAuthenticated,
    /// The node is going down.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The handler could not encode its own answer.
    #[error("the response could not be encoded")]
    UnencodableResponse,
}

/// A connection as its handler sees it.
#[derive(Debug, Clone)]
pub struct Connection {
    /// Unique within the process.
    pub id: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that the client reached.
    pub local: SocketAddr,
    /// The name of the listener, as in `listeners`.
    pub listener: Arc<str>,
}

/// One request as it arrived, without its length prefix.
#[derive(Debug)]
pub struct Frame {
    /// The request's header and body.
    pub payload: Bytes,
    /// When its last byte arrived.
    pub received_at: Instant,
}

impl Frame {
    /// The API key that the header starts with.
    #[must_use]
    pub fn api_key(&self) -> Option<i16> {
        self.payload.get(..2).map(|mut key| key.get_i16())
    }

    /// The number that the response must repeat.
    #[must_use]
    pub fn correlation_id(&self) -> Option<i32> {
        self.payload.get(4..8).map(|mut id| id.get_i32())
    }
}

/// Records that are somewhere else, usually in a file, and go to the socket unread.
pub trait RecordSource: Send + Sync + 'static {
    /// How many bytes they are.
    fn len(&self) -> u64;

    /// Whether there are none.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Fills `buffer` from `position` on, which may block.
    ///
    /// # Errors
    /// Where the bytes cannot be read, `UnexpectedEof` where they are no longer there.
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()>;

    /// Whether `length` bytes from `position` on are in memory, so that reading or sending them
    /// does not wait for a disk. A guess: pages may be evicted at any time.
    fn is_cached(&self, position: u64, length: usize) -> bool;

    /// Like [`Self::read_at`], but returns `false` instead of waiting for a disk or failing.
    fn read_cached_at(&self, position: u64, buffer: &mut [u8]) -> bool {
        self.is_cached(position, buffer.len()) && self.read_at(position, buffer).is_ok()
    }

    /// The threads for reads that wait for a disk. With `None`, the server's own pool is used.
    fn read_threads(&self) -> Option<&Blocking> {
        None
    }

    /// The file that they lie in one after the other, and where they begin, if they do.
    fn file(&self) -> Option<(BorrowedFd<'_>, u64)> {
        None
    }
}

/// A piece of a response.
#[derive(Clone)]
pub enum Part {
    /// Encoded bytes.
    Bytes(Bytes),
    /// Records, read while they are sent.
    Records(Arc<dyn RecordSource>),
}

impl Part {
    /// How many bytes it puts on the wire.
    #[must_use]
    pub fn len(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::Records(records) => records.len(),
        }
    }

    /// Whether it puts nothing on the wire.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl fmt::Debug for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if matches!(self, Self::Bytes(_)) { "Bytes" } else { "Records" };
        write!(f, "{kind}({})", self.len())
    }
}

/// A response: its header and body, without the length prefix, which the connection adds.
#[derive(Debug, Clone, Default)]
pub struct Response {
    parts: Vec<Part>,
    /// The owners of its records' [`RecordSource::read_threads`], which notice a read that hangs.
    readers: Vec<Arc<RecordReader>>,
}

impl Response {
    /// A response that consists of `parts`, in order.
    #[must_use]
    pub fn new(parts: Vec<Part>) -> Self {
        Self::with_readers(parts, Vec::new())
    }

    pub const fn with_readers(parts: Vec<Part>, readers: Vec<Arc<RecordReader>>) -> Self {
        Self { parts, readers }
    }

    /// Adds a piece at the end.
    pub fn push(&mut self, part: Part) {
        self.parts.push(part);
    }

    /// How many bytes follow the length prefix.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.parts.iter().map(Part::len).sum()
    }

    /// Whether there is nothing in it.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn into_parts(self) -> (Vec<Part>, Vec<Arc<RecordReader>>) {
        (self.parts, self.readers)
    }
}

impl From<Bytes> for Response {
    fn from(bytes: Bytes) -> Self {
        Self::new(vec![Part::Bytes(bytes)])
    }
}
