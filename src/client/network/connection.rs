//! One connection to one broker, with any number of requests in flight.
//!
//! A single task owns the stream and both directions of it, so both end together. Callers hand it
//! whole requests through a bounded queue; it numbers them in the order in which it writes them and
//! answers them in that order, which is the order in which a broker answers.
//!
//! Before it writes, the task waits out a throttle and renews a SASL session that is about to expire.
//! The login is pipelined behind the in-flight requests, and later requests wait for it.
//!
//! Invariant: the queue `waiting` holds exactly the requests that were written, expect a response
//! and have not been answered, oldest first.

use std::{
    io::{self, IoSlice},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::messages::ApiKey;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, WriteHalf},
    sync::{mpsc, oneshot},
    task::AbortHandle,
    time::Instant,
};

use super::{
    connect::{FetchMemory, Stream},
    delay::{Delay, DelayObserver, SLOW, report_after},
    throttle::Throttle,
    versions::Versions,
};
use crate::{
    auth::{Channel, Login},
    error::{ClientError, Malformed},
    protocol::Key,
};

/// How many requests may wait to be written.
const QUEUE: usize = 128;
/// How many buffers go into one vectored write.
const SLICES: usize = 64;
/// The step in which a response's buffer grows while its bytes arrive.
const READ_STEP_BYTES: usize = 256 * 1024;
/// The least size of the read buffer. A response that fits is not charged.
const READ_MIN_BYTES: usize = 4096;

pub(crate) struct ResponseLimits {
    /// For one response.
    pub(crate) max_bytes: usize,
    pub(crate) fetch_memory: Option<Arc<dyn FetchMemory>>,
}

/// A response with its guard from [`FetchMemory::reserve`].
struct Charged {
    bytes: BytesMut,
    _guard: Box<dyn Send>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// An encoded request.
#[derive(Debug)]
pub struct Frame {
    pub(crate) api: Key,
    /// The length, the header with a blank correlation id at bytes 8..12, and the body up to
    /// `parts`.
    pub(crate) head: BytesMut,
    /// What follows `head`: records are sent from where they lie.
    pub(crate) parts: Vec<Bytes>,
    /// False for a produce request with `acks=0`.
    pub(crate) answered: bool,
}

impl Frame {
    pub(crate) fn set_correlation_id(&mut self, correlation_id: i32) {
        self.head[8..12].copy_from_slice(&correlation_id.to_be_bytes());
    }
}

/// The state that the task shares with the handle.
#[derive(Debug, Default)]
struct Shared {
    throttle: Throttle,
    closed_at_first_request: AtomicBool,
}

struct Outgoing {
    frame: Frame,
    reply: oneshot::Sender<Result<Bytes, ClientError>>,
}

struct Waiting {
    correlation_id: i32,
    api: Key,
    reply: oneshot::Sender<Result<Bytes, ClientError>>,
}

/// A handle to a connection. The connection ends with the last of them.
#[derive(Debug)]
pub struct Connection {
    outgoing: mpsc::Sender<Outgoing>,
    address: Arc<str>,
    versions: Versions,
    shared: Arc<Shared>,
    task: AbortHandle,
    observer: Option<Arc<dyn DelayObserver>>,
}

/// A request that has been handed to the connection.
#[derive(Debug)]
pub struct Pending {
    reply: oneshot::Receiver<Result<Bytes, ClientError>>,
    outgoing: mpsc::Sender<Outgoing>,
    address: Arc<str>,
    api: Key,
}

impl Connection {
    /// Takes over `stream` after its handshake.
    pub(crate) fn start(
        stream: Box<dyn Stream>,
        address: Arc<str>,
        limits: ResponseLimits,
        versions: Versions,
        login: Option<Login>,
    ) -> Self {
        let (outgoing, requests) = mpsc::channel(QUEUE);
        let shared = Arc::<Shared>::default();
        let (own_address, own_shared) = (Arc::clone(&address), Arc::clone(&shared));
        let task = run(stream, own_address, requests, limits, own_shared, login);
        Self {
            outgoing,
            address,
            versions,
            shared,
            task: tokio::spawn(task).abort_handle(),
            observer: None,
        }
    }

    pub(crate) fn observed_by(mut self, observer: Option<Arc<dyn DelayObserver>>) -> Self {
        self.observer = observer;
        self
    }

    fn report_delay(&self, api: Key) {
        let Some(observer) = &self.observer else { return };
        // Brokers hold these on purpose. DescribeQuorum carries the operator's and links' commands.
        let is_long_poll = matches!(
            api,
            Key::Codec(
                ApiKey::Fetch
                    | ApiKey::ShareFetch
                    | ApiKey::JoinGroup
                    | ApiKey::SyncGroup
                    | ApiKey::DescribeQuorum
            )
        );
        if self.throttle().is_active() {
            observer.delayed(&self.address, Delay::Throttle);
        } else if !is_long_poll {
            observer.delayed(&self.address, Delay::Response);
        }
    }

    pub(crate) const fn versions(&self) -> &Versions {
        &self.versions
    }

    pub(crate) fn throttle(&self) -> &Throttle {
        &self.shared.throttle
    }

    /// Whether the broker closed the connection instead of responding to its first request.
    pub(crate) fn closed_at_first_request(&self) -> bool {
        self.shared.closed_at_first_request.load(Ordering::Relaxed)
    }

    pub(crate) const fn address(&self) -> &Arc<str> {
        &self.address
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.outgoing.is_closed()
    }

    /// Ends the connection; whatever waits on it fails.
    pub(crate) fn close(&self) {
        self.task.abort();
    }

    /// Queues `frame`, waiting for room. Requests are written in the order of these calls.
    pub async fn send(&self, frame: Frame) -> Result<Pending, ClientError> {
        let place = self.outgoing.reserve().await;
        let gone = |_| ClientError::Disconnected { address: Arc::clone(&self.address) };
        Ok(self.hand_over(place.map_err(gone)?, frame))
    }

    fn hand_over(&self, place: mpsc::Permit<'_, Outgoing>, frame: Frame) -> Pending {
        let (reply, receiver) = oneshot::channel();
        let api = frame.api;
        place.send(Outgoing { frame, reply });
        let (outgoing, address) = (self.outgoing.clone(), Arc::clone(&self.address));
        Pending { reply: receiver, outgoing, address, api }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Pending {
    /// Waits for the response, which includes its header and is empty if none is expected.
    /// Cancel-safe: it may be dropped and called again until it returns.
    pub async fn answer(&mut self) -> Result<Bytes, ClientError> {
        let reply = tokio::select! {
            biased;
            reply = &mut self.reply => reply.ok(),
            // What was handed over just as the connection ended lies in the queue, unanswered, for as
            // long as anybody could add to that.
            () = self.outgoing.closed() => self.reply.try_recv().ok(),
        };
        let gone = || Err(ClientError::Disconnected { address: Arc::clone(&self.address) });
        reply.unwrap_or_else(gone)
    }
}

/// Waits for `pending` for `within`, plus the time for which the connection is throttled. A timeout
/// closes the connection, because later responses cannot overtake the missing one.
pub(crate) async fn wait_for(
    connection: &Connection,
    pending: &mut Pending,
    within: Duration,
) -> Result<Bytes, ClientError> {
    let (started, api) = (Instant::now(), pending.api);
    let reply = if connection.observer.is_some() {
        let reply = Box::pin(connection.throttle().timeout(within, pending.answer()));
        report_after(SLOW.min(within), reply, || connection.report_delay(api)).await
    } else {
        connection.throttle().timeout(within, pending.answer()).await
    };
    if let Some(reply) = reply {
        return reply;
    }
    connection.close();
    let timeout_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    Err(ClientError::Timeout { address: Arc::clone(&pending.address), api, timeout_ms })
}

async fn run(
    stream: Box<dyn Stream>,
    address: Arc<str>,
    requests: mpsc::Receiver<Outgoing>,
    limits: ResponseLimits,
    shared: Arc<Shared>,
    login: Option<Login>,
) {
    let (reader, stream) = tokio::io::split(stream);
    // Unbounded, but it holds no more than what the broker accepted without answering; the
    // producer and consumer bound that.
    let (waiting, answers) = mpsc::unbounded_channel();
    let writer = Writer {
        stream,
        address: Arc::clone(&address),
        waiting,
        next_correlation_id: 0,
        buffers: Vec::with_capacity(2 * SLICES),
    };
    tokio::select! {
        biased;
        () = writer.run(requests, &shared.throttle, login) => {}
        () = read(reader, answers, &address, limits, &shared) => {}
    }
}

/// The sending half of a connection.
struct Writer {
    stream: WriteHalf<Box<dyn Stream>>,
    address: Arc<str>,
    waiting: mpsc::UnboundedSender<Waiting>,
    next_correlation_id: i32,
    buffers: Vec<Bytes>,
}

impl Writer {
    async fn run(
        mut self,
        mut requests: mpsc::Receiver<Outgoing>,
        throttle: &Throttle,
        mut login: Option<Login>,
    ) {
        let mut taken = Vec::with_capacity(SLICES);
        while requests.recv_many(&mut taken, SLICES).await > 0 {
            throttle.wait().await;
            if let Some(login) = login.as_mut().filter(|login| login.is_due())
                && let Err(error) = login.run(&mut self).await
            {
                let queued = std::iter::from_fn(|| requests.try_recv().ok());
                for unsent in taken.drain(..).chain(queued) {
                    drop(unsent.reply.send(Err(error.clone())));
                }
                return;
            }
            if self.write(&mut taken).await.is_err() {
                return;
            }
        }
    }

    /// Writes all of `requests`, which it leaves empty.
    async fn write(&mut self, requests: &mut Vec<Outgoing>) -> io::Result<()> {
        let mut unanswered = Vec::new();
        for Outgoing { mut frame, reply } in requests.drain(..) {
            let correlation_id = self.next_correlation_id;
            self.next_correlation_id = correlation_id.wrapping_add(1);
            frame.set_correlation_id(correlation_id);
            self.buffers.push(frame.head.freeze());
            self.buffers.append(&mut frame.parts);
            if frame.answered {
                let waiting = Waiting { correlation_id, api: frame.api, reply };
                self.waiting.send(waiting).map_err(|_| io::ErrorKind::BrokenPipe)?;
            } else {
                unanswered.push(reply);
            }
        }
        write_all(&mut self.stream, &mut self.buffers).await?;
        self.stream.flush().await?;
        for reply in unanswered {
            // The caller may have stopped waiting.
            drop(reply.send(Ok(Bytes::new())));
        }
        Ok(())
    }
}

/// Has no timeout of its own: the request that waits behind the login closes the connection.
impl Channel for Writer {
    fn address(&self) -> &Arc<str> {
        &self.address
    }

    async fn round_trip(&mut self, frame: Frame) -> Result<Bytes, ClientError> {
        let (reply, response) = oneshot::channel();
        if self.write(&mut vec![Outgoing { frame, reply }]).await.is_ok()
            && let Ok(response) = response.await
        {
            return response;
        }
        Err(ClientError::Disconnected { address: Arc::clone(&self.address) })
    }
}

/// Writes all of `buffers`, which it leaves empty.
async fn write_all(
    writer: &mut (impl AsyncWrite + Unpin),
    buffers: &mut Vec<Bytes>,
) -> io::Result<()> {
    let mut first = 0;
    while first < buffers.len() {
        let mut written = {
            let mut slices = [IoSlice::new(&[]); SLICES];
            let count = slices.len().min(buffers.len() - first);
            for (slice, buffer) in slices.iter_mut().zip(&buffers[first..]) {
                *slice = IoSlice::new(buffer);
            }
            writer.write_vectored(&slices[..count]).await?
        };
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        while first < buffers.len() && written >= buffers[first].len() {
            written -= buffers[first].len();
            first += 1;
        }
        if written > 0 {
            buffers[first].advance(written);
        }
    }
    buffers.clear();
    Ok(())
}

async fn read(
    mut reader: impl AsyncRead + Unpin,
    mut answers: mpsc::UnboundedReceiver<Waiting>,
    address: &Arc<str>,
    limits: ResponseLimits,
    shared: &Shared,
) {
    let mut buffer = BytesMut::new();
    if fill(&mut reader, &mut buffer, 4).await.is_err() {
        shared.closed_at_first_request.store(!answers.is_empty(), Ordering::Relaxed);
        return;
    }
    let mut largest_bytes = 0;
    loop {
        if fill(&mut reader, &mut buffer, 4).await.is_err() {
            return;
        }
        let claimed = buffer.get_i32();
        let length = usize::try_from(claimed).unwrap_or(usize::MAX);
        if !(4..=limits.max_bytes).contains(&length) {
            refuse(answers.recv().await, address, Malformed::FrameLength(claimed));
            return;
        }
        // An unsolicited response closes the connection.
        let Ok(waiting) = answers.try_recv() else { return };
        let is_large_fetch = waiting.api == ApiKey::Fetch && length > READ_MIN_BYTES;
        let response = if is_large_fetch && let Some(memory) = &limits.fetch_memory {
            let Some(guard) = memory.reserve(length) else { return };
            // The connection's buffer would keep its size after the charge has ended.
            let (mut bytes, buffered) = (BytesMut::zeroed(length), buffer.len().min(length));
            buffer.copy_to_slice(&mut bytes[..buffered]);
            if reader.read_exact(&mut bytes[buffered..]).await.is_err() {
                return;
            }
            Bytes::from_owner(Charged { bytes, _guard: guard })
        } else {
            // Growing the buffer copies it. A length is trusted if the broker has delivered a similar one.
            if length / 4 <= largest_bytes {
                buffer.reserve(length.saturating_sub(buffer.len()));
            }
            if fill(&mut reader, &mut buffer, length).await.is_err() {
                return;
            }
            largest_bytes = largest_bytes.max(length);
            buffer.split_to(length).freeze()
        };
        let found = i32::from_be_bytes([response[0], response[1], response[2], response[3]]);
        if found != waiting.correlation_id {
            let expected = waiting.correlation_id;
            refuse(Some(waiting), address, Malformed::Correlation { found, expected });
            return;
        }
        // The caller may have stopped waiting.
        drop(waiting.reply.send(Ok(response)));
    }
}

/// Reads until `buffer` holds `length` bytes. Memory is taken as bytes arrive, not as promised.
async fn fill(
    reader: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
    length: usize,
) -> io::Result<()> {
    while buffer.len() < length {
        if buffer.capacity() < length {
            buffer.reserve(
                (length - buffer.len()).clamp(READ_MIN_BYTES, READ_STEP_BYTES.max(buffer.len())),
            );
        }
        if reader.read_buf(buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

fn refuse(waiting: Option<Waiting>, address: &Arc<str>, source: Malformed) {
    if let Some(waiting) = waiting {
        let address = Arc::clone(address);
        let error = ClientError::Malformed { address, api: waiting.api, source };
        drop(waiting.reply.send(Err(error)));
    }
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;
    use tokio::io::DuplexStream;

    use super::*;

    fn frame(body: &[u8]) -> Frame {
        let mut head = BytesMut::new();
        head.put_i32(8 + i32::try_from(body.len()).unwrap());
        head.put_i16(18);
        head.put_i16(0);
        head.put_i32(0);
        let parts = vec![Bytes::copy_from_slice(body)];
        Frame { api: ApiKey::ApiVersions.into(), head, parts, answered: true }
    }

    fn pair() -> (Connection, DuplexStream) {
        let (near, far) = tokio::io::duplex(64);
        let limits = ResponseLimits { max_bytes: 1024, fetch_memory: None };
        (Connection::start(Box::new(near), "test:1".into(), limits, Versions::default(), None), far)
    }

    impl Pending {
        async fn wait(mut self) -> Result<Bytes, ClientError> {
            self.answer().await
        }
    }

    async fn request(far: &mut DuplexStream) -> (i32, Vec<u8>) {
        let length = far.read_i32().await.unwrap();
        let mut request = vec![0; usize::try_from(length).unwrap()];
        far.read_exact(&mut request).await.unwrap();
        (i32::from_be_bytes(request[4..8].try_into().unwrap()), request.split_off(8))
    }

    async fn answer(far: &mut DuplexStream, correlation_id: i32, body: &[u8]) {
        far.write_i32(4 + i32::try_from(body.len()).unwrap()).await.unwrap();
        far.write_i32(correlation_id).await.unwrap();
        far.write_all(body).await.unwrap();
    }

    #[tokio::test]
    async fn answers_reach_whoever_asked_though_all_are_in_flight() {
        let (connection, mut far) = pair();
        let mut pending = Vec::new();
        for n in 0..20u8 {
            pending.push(connection.send(frame(&[n; 10])).await.unwrap());
        }
        let server = async {
            for n in 0..20 {
                let (correlation_id, body) = request(&mut far).await;
                assert_eq!((correlation_id, body[0]), (i32::from(n), n));
                answer(&mut far, correlation_id, &body).await;
            }
        };
        let client = async {
            for (n, pending) in (0..20u8).zip(pending) {
                assert_eq!(pending.wait().await.unwrap()[4..], [n; 10]);
            }
        };
        tokio::join!(server, client);
    }

    #[tokio::test]
    async fn an_answer_to_another_request_ends_the_connection() {
        let (connection, mut far) = pair();
        let first = connection.send(frame(b"a")).await.unwrap();
        let second = connection.send(frame(b"b")).await.unwrap();
        request(&mut far).await;
        request(&mut far).await;
        answer(&mut far, 1, b"").await;
        let wrong = Malformed::Correlation { found: 1, expected: 0 };
        assert!(matches!(first.wait().await,
            Err(ClientError::Malformed { source, .. }) if source == wrong));
        assert!(matches!(second.wait().await, Err(ClientError::Disconnected { .. })));
        assert!(connection.send(frame(b"c")).await.is_err());
    }

    #[tokio::test]
    async fn a_length_beyond_the_limit_is_refused_before_its_bytes_arrive() {
        for length in [-1, 3, 1025, i32::MAX] {
            let (connection, mut far) = pair();
            let pending = connection.send(frame(b"a")).await.unwrap();
            far.write_i32(length).await.unwrap();
            assert!(matches!(pending.wait().await,
                Err(ClientError::Malformed { source: Malformed::FrameLength(claimed), .. })
                    if claimed == length));
        }
    }

    #[tokio::test]
    async fn a_request_that_is_handed_over_as_the_connection_ends_is_not_waited_for() {
        let (connection, far) = pair();
        let place = connection.outgoing.reserve().await.unwrap();
        drop(far);
        connection.outgoing.closed().await;
        let pending = connection.hand_over(place, frame(b"a"));
        assert!(matches!(pending.wait().await, Err(ClientError::Disconnected { .. })));
    }

    #[tokio::test(start_paused = true)]
    async fn a_missed_deadline_closes_the_connection() {
        let (connection, _far) = pair();
        let mut pending = connection.send(frame(b"a")).await.unwrap();
        let late = wait_for(&connection, &mut pending, Duration::from_secs(3)).await;
        assert!(matches!(late, Err(ClientError::Timeout { timeout_ms: 3000, .. })));
        connection.outgoing.closed().await;
        assert!(connection.is_closed());
    }

    #[derive(Debug, Default)]
    struct Delays(parking_lot::Mutex<Vec<Delay>>);

    impl DelayObserver for Delays {
        fn delayed(&self, _: &str, delay: Delay) {
            self.0.lock().push(delay);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_wait_is_reported_with_its_cause() {
        for (api, throttle_ms, timeout_seconds, expected) in [
            (ApiKey::Metadata, 0, 30, Some(Delay::Response)),
            (ApiKey::Metadata, 2_000, 1, Some(Delay::Throttle)),
            (ApiKey::Fetch, 10_000, 30, Some(Delay::Throttle)),
            (ApiKey::Fetch, 0, 30, None),
        ] {
            let ((connection, _far), delays) = (pair(), Arc::new(Delays::default()));
            let connection = connection.observed_by(Some(Arc::<Delays>::clone(&delays)));
            connection.throttle().extend(throttle_ms);
            let mut pending =
                connection.send(Frame { api: api.into(), ..frame(b"a") }).await.unwrap();
            let within = Duration::from_secs(timeout_seconds);
            wait_for(&connection, &mut pending, within).await.unwrap_err();
            assert_eq!(delays.0.lock().as_slice(), expected.as_slice());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_throttle_delays_requests_and_extends_their_timeout() {
        let (connection, mut far) = pair();
        let started = Instant::now();
        connection.throttle().extend(10_000);
        let mut pending = connection.send(frame(b"a")).await.unwrap();
        let server = async {
            let (correlation_id, _) = request(&mut far).await;
            assert_eq!(started.elapsed().as_secs(), 10);
            tokio::time::sleep(Duration::from_secs(2)).await;
            answer(&mut far, correlation_id, b"").await;
        };
        let client = wait_for(&connection, &mut pending, Duration::from_secs(3));
        tokio::join!(server, client).1.unwrap();

        connection.throttle().extend(i32::MAX);
        let mut pending = connection.send(frame(b"b")).await.unwrap();
        let late = wait_for(&connection, &mut pending, Duration::from_secs(3)).await;
        assert!(matches!(late, Err(ClientError::Timeout { timeout_ms: 303_000, .. })));
    }
}
