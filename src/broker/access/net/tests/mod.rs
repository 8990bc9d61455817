//! Connections over real sockets and in-memory streams.

use std::{
    io,
    net::SocketAddr,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::fs::FileExt,
    },
    sync::Arc,
    time::Duration,
};

use bytes::{BufMut, Bytes, BytesMut};
use futures::FutureExt as _;
use ottla_core::{base::Blocking, config::SecurityProtocol};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    net::TcpStream,
    sync::{Notify, mpsc},
    task::JoinHandle,
};

use super::*;

/// What the first byte after a request's header asks the test handler to do.
const ECHO: u8 = 0;
const WAIT: u8 = 1;
const SILENT: u8 = 2;
const CLOSE: u8 = 3;
const RECORDS: u8 = 4;
const STALL_START: u8 = 5;
const FILE: u8 = 6;
const GROW: u8 = 7;
/// Responds with a MiB.
const LARGE: u8 = 8;
/// The same as a listing.
const LIST: u8 = 9;
/// A listing that waits.
const SLOW_LIST: u8 = 10;
/// Keeps its thread for ten turns of the paused clock.
const WORK: u8 = 11;
/// What a `GROW` takes beyond its own bytes.
const GROWN_BYTES: usize = 10_000;

#[derive(Default)]
struct Echo {
    started: Mutex<Vec<Bytes>>,
    progress: Notify,
    release: Arc<Notify>,
}

/// Records of a recognizable pattern; the first read finds them on disk only.
struct Pattern(u64);

impl RecordSource for Pattern {
    fn len(&self) -> u64 {
        self.0
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()> {
        for (byte, position) in buffer.iter_mut().zip(position..) {
            *byte = pattern(position);
        }
        Ok(())
    }

    fn is_cached(&self, position: u64, _: usize) -> bool {
        position > 0
    }
}

/// The same pattern in a file, from `begin` on.
struct FilePattern {
    file: std::fs::File,
    begin: u64,
    length: u64,
}

impl RecordSource for FilePattern {
    fn len(&self) -> u64 {
        self.length
    }

    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, self.begin + position)
    }

    fn is_cached(&self, _: u64, _: usize) -> bool {
        true
    }

    fn file(&self) -> Option<(BorrowedFd<'_>, u64)> {
        Some((self.file.as_fd(), self.begin))
    }
}

fn pattern_file() -> std::fs::File {
    let mut file = tempfile::tempfile().unwrap();
    let bytes: Vec<u8> = (0..(2 << 20) + 3).map(pattern).collect();
    io::Write::write_all(&mut file, &bytes).unwrap();
    file
}

fn pattern(position: u64) -> u8 {
    (position % 251) as u8
}

impl Handler for Echo {
    type Session = ();

    fn open(&self, _: Connection, _: ConnectionSecurity) {}

    fn classify(&self, request: &Frame) -> RequestClass {
        match request.payload.get(8).copied() {
            Some(LIST | SLOW_LIST) => RequestClass::Listing,
            _ => RequestClass::Ordinary,
        }
    }

    async fn start(&self, (): &(), request: Frame, memory: &mut RequestMemory) -> Started {
        self.started.lock().push(request.payload.clone());
        self.progress.notify_one();
        let response = Response::from(request.payload.clone());
        match request.payload.get(8).copied().unwrap_or(ECHO) {
            LARGE | LIST => Response::from(Bytes::from(vec![0; 1 << 20])).into(),
            WAIT | SLOW_LIST => {
                let release = Arc::clone(&self.release);
                Started::later(async move {
                    release.notified().await;
                    response.into()
                })
            }
            WORK => {
                // The first poll moves the clock.
                let _ = tokio::time::advance(turns::TURN * 10).now_or_never();
                response.into()
            }
            SILENT => Reply::Silent.into(),
            CLOSE => Reply::Close(CloseReason::MalformedRequest).into(),
            RECORDS => {
                let records = Part::Records(Arc::new(Pattern(1 << 20)));
                let tail = Part::Bytes(Bytes::from_static(b"tail"));
                Response::new(vec![Part::Bytes(request.payload), records, tail]).into()
            }
            FILE => {
                let part = |begin, length| {
                    Part::Records(Arc::new(FilePattern { file: pattern_file(), begin, length }))
                };
                // Large and small, with bytes between and without.
                let mut parts = vec![Part::Bytes(request.payload), part(3, 2 << 20)];
                parts.extend([
                    part(0, 1 << 20),
                    part(7, 100),
                    Part::Bytes(Bytes::from_static(b"!")),
                ]);
                parts.extend([part(11, 16 << 10), part(1, 10)]);
                Response::new(parts).into()
            }
            GROW => {
                memory.grow(GROWN_BYTES).await;
                let release = Arc::clone(&self.release);
                Started::later(async move {
                    release.notified().await;
                    response.into()
                })
            }
            STALL_START => {
                self.release.notified().await;
                response.into()
            }
            _ => response.into(),
        }
    }
}

/// A listener whose connections a test makes by hand.
struct Streams(mpsc::Receiver<DuplexStream>);

impl Listener for Streams {
    type Stream = DuplexStream;

    async fn accept(&mut self) -> io::Result<(DuplexStream, SocketAddr)> {
        match self.0.recv().await {
            Some(stream) => Ok((stream, ([127, 0, 0, 1], 9).into())),
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1], 9092).into())
    }
}

struct Fixture {
    handler: Arc<Echo>,
    server: Arc<Server<Echo>>,
    connect: mpsc::Sender<DuplexStream>,
    serving: JoinHandle<io::Result<()>>,
}

impl Fixture {
    fn start(limits: Limits) -> Self {
        let handler = Arc::new(Echo::default());
        let server = Arc::new(Server::new(Arc::clone(&handler), limits, Blocking::inline()));
        let (connect, streams) = mpsc::channel(64);
        let serving = {
            let server = Arc::clone(&server);
            tokio::spawn(async move { server.serve(Streams(streams), "test").await })
        };
        Self { handler, server, connect, serving }
    }

    async fn connect(&self) -> DuplexStream {
        let (client, server) = duplex(16 << 10);
        self.connect.send(server).await.unwrap();
        client
    }

    async fn started(&self, count: usize) {
        while self.handler.started.lock().len() < count {
            self.handler.progress.notified().await;
        }
    }
}

fn request(number: i32, action: u8, extra: usize) -> BytesMut {
    let mut frame = BytesMut::new();
    frame.put_i32(9 + extra as i32);
    frame.put_i16(3);
    frame.put_i16(0);
    frame.put_i32(number);
    frame.put_u8(action);
    frame.put_bytes(7, extra);
    frame
}

async fn response(stream: &mut (impl tokio::io::AsyncRead + Unpin)) -> BytesMut {
    let length = stream.read_i32().await.unwrap();
    let mut body = BytesMut::zeroed(length as usize);
    stream.read_exact(&mut body).await.unwrap();
    body
}

#[tokio::test(start_paused = true)]
async fn responses_keep_the_order_of_their_requests() {
    let fixture = Fixture::start(Limits::default());
    let mut client = fixture.connect().await;
    for (number, action) in [(1, WAIT), (2, ECHO), (3, SILENT), (4, WAIT), (5, ECHO)] {
        client.write_all(&request(number, action, 0)).await.unwrap();
    }
    fixture.started(5).await;
    fixture.handler.release.notify_waiters();
    for number in [1, 2, 4, 5] {
        assert_eq!(response(&mut client).await[4..8], i32::to_be_bytes(number));
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_not_read_beyond_its_pipeline() {
    let limits = Limits { max_in_flight_requests: 2, ..Limits::default() };
    let fixture = Fixture::start(limits);
    let mut client = fixture.connect().await;
    for number in 0..5 {
        client.write_all(&request(number, WAIT, 0)).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(fixture.handler.started.lock().len(), 2);
    for _ in 0..2 {
        fixture.handler.release.notify_waiters();
        response(&mut client).await;
        response(&mut client).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(fixture.handler.started.lock().len(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_busy_node_takes_one_large_request_per_connection() {
    let fixture = Fixture::start(Limits::default());
    let send = async |count: i32, extra: usize| {
        let (mut reader, mut writer) = tokio::io::split(fixture.connect().await);
        tokio::spawn(async move {
            for number in 0..count {
                writer.write_all(&request(number, WAIT, extra)).await.unwrap();
            }
        });
        let responses = tokio::spawn(async move {
            for number in 0..count {
                assert_eq!(response(&mut reader).await[4..8], number.to_be_bytes());
            }
        });
        tokio::time::sleep(Duration::from_secs(1)).await;
        (std::mem::take(&mut *fixture.handler.started.lock()).len(), responses)
    };
    let first = send(10, pipelining::MIN_BYTES / 8).await;
    let second = send(3, pipelining::LARGE_BYTES).await;
    let small = send(5, 100).await;
    assert_eq!([first.0, second.0, small.0], [8, 1, 5]);
    for _ in 0..3 {
        fixture.handler.release.notify_waiters();
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    for (_, responses) in [first, second, small] {
        responses.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_nothing_gets_one_large_response_and_holds_no_request_memory() {
    for action in [LARGE, LIST] {
        let fixture = Fixture::start(Limits::default());
        let mut client = fixture.connect().await;
        client.write_all(&request(1, action, 0).repeat(10)).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(fixture.handler.started.lock().len(), 1);
        assert_eq!(fixture.server.request_memory_bytes(), 0);
        for _ in 0..10 {
            assert_eq!(response(&mut client).await.len(), 1 << 20);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_listing_waits_for_the_previous_one_and_other_requests_do_not() {
    let fixture = Fixture::start(Limits::default());
    let mut client = fixture.connect().await;
    for (number, action) in [(1, SLOW_LIST), (2, ECHO), (3, SLOW_LIST)] {
        client.write_all(&request(number, action, 0)).await.unwrap();
    }
    for started in [2, 3] {
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(fixture.handler.started.lock().len(), started);
        fixture.handler.release.notify_waiters();
    }
    for number in 1..=3 {
        assert_eq!(response(&mut client).await[4..8], i32::to_be_bytes(number));
    }
}

#[tokio::test(start_paused = true)]
async fn clients_that_read_nothing_are_closed_when_others_need_the_memory() {
    // In the last case the large response waits behind a long poll.
    for actions in [&[LARGE][..], &[LIST], &[WAIT, LARGE]] {
        let limits = Limits { response_memory_bytes: 4 << 20, ..Limits::default() };
        let fixture = Fixture::start(limits);
        let mut paused = Vec::new();
        for _ in 0..20 {
            let mut client = fixture.connect().await;
            for action in actions {
                client.write_all(&request(1, *action, 0)).await.unwrap();
            }
            paused.push(client);
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
        let mut reader = fixture.connect().await;
        reader.write_all(&request(1, LIST, 0)).await.unwrap();
        assert_eq!(response(&mut reader).await.len(), 1 << 20);
        let mut open = 0;
        for client in &mut paused {
            open += usize::from(client.write_all(&[0]).await.is_ok());
        }
        assert_eq!(open, 3, "{actions:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn clients_that_read_slowly_wait_for_memory_and_are_not_closed() {
    let fixture = Fixture::start(Limits { response_memory_bytes: 4 << 20, ..Limits::default() });
    let read = async |mut client: DuplexStream| {
        client.write_all(&request(1, LIST, 0)).await.unwrap();
        assert_eq!(client.read_i32().await.unwrap(), 1 << 20);
        for _ in 0..32 {
            client.read_exact(&mut vec![0; 32 << 10]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    let mut readers = Vec::new();
    for _ in 0..20 {
        readers.push(read(fixture.connect().await));
    }
    futures::future::join_all(readers).await;
}

#[tokio::test(start_paused = true)]
async fn a_small_request_waits_for_at_most_one_turn_of_each_costly_client() {
    const COSTLY: usize = 20;
    let fixture = Fixture::start(Limits::default());
    let mut small = fixture.connect().await;
    let mut costly = Vec::new();
    for number in 0..COSTLY {
        let mut client = fixture.connect().await;
        client.write_all(&request(number as i32, WORK, 0).repeat(50)).await.unwrap();
        costly.push(client);
    }
    let started = || fixture.handler.started.lock().len();
    fixture.started(2 * COSTLY).await;
    for _ in 0..10 {
        let before = started();
        small.write_all(&request(-1, ECHO, 0)).await.unwrap();
        response(&mut small).await;
        let waited = started() - before;
        assert!(waited <= COSTLY, "it waited for {waited} requests");
    }
    assert!(started() < 25 * COSTLY, "the costly clients did not yield");
    for client in &mut costly {
        for _ in 0..50 {
            response(client).await;
        }
    }
    // None of them ran far ahead of another.
    let order = fixture.handler.started.lock();
    for number in 0..COSTLY as i32 {
        let own = order[..25 * COSTLY].iter().filter(|it| it[4..8] == number.to_be_bytes());
        let count = own.count();
        assert!((20..30).contains(&count), "client {number} had {count} turns");
    }
}

#[tokio::test(start_paused = true)]
async fn deep_pipelines_share_a_limit_and_leave_every_connection_a_few_requests() {
    use pipelining::{OWN_WAITING, SHARED_WAITING_MAX};
    let fixture = Fixture::start(Limits::default());
    // The second round shows that closed connections no longer count.
    for _ in 0..2 {
        let mut clients = Vec::new();
        for _ in 0..100 {
            let mut client = fixture.connect().await;
            client.write_all(&request(1, WAIT, 0).repeat(64)).await.unwrap();
            clients.push(client);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let started = std::mem::take(&mut *fixture.handler.started.lock()).len();
        assert_eq!(started, 100 * OWN_WAITING + SHARED_WAITING_MAX);
        drop(clients);
        fixture.handler.release.notify_waiters();
        tokio::time::sleep(Duration::from_secs(1)).await;
        fixture.handler.started.lock().clear();
    }
}

#[tokio::test(start_paused = true)]
async fn records_arrive_whole_and_between_the_bytes_around_them() {
    // Without spare buffers every stall makes the writer give its buffer back and read again.
    for record_buffers in [0, 64] {
        let fixture = Fixture::start(Limits { record_buffers, ..Limits::default() });
        let mut client = fixture.connect().await;
        client.write_all(&request(1, RECORDS, 0)).await.unwrap();
        let body = response(&mut client).await;
        assert_eq!(body.len(), 9 + (1 << 20) + 4);
        assert!(body[9..body.len() - 4].iter().copied().eq((0..1 << 20).map(pattern)));
        assert!(body.ends_with(b"tail"));
    }
}

#[tokio::test(start_paused = true)]
async fn requests_of_any_size_arrive_whole_however_they_are_cut() {
    let fixture = Fixture::start(Limits::default());
    for (extra, step) in [(0, 1), (100, 3), (9_000, 1_000), (300_000, 4_099), (8_183, 8_191)] {
        let mut client = fixture.connect().await;
        let sent = [request(1, ECHO, extra), request(2, ECHO, extra)].concat();
        let (mut reading, mut writing) = tokio::io::split(&mut client);
        let write = async {
            for piece in sent.chunks(step) {
                writing.write_all(piece).await.unwrap();
                tokio::task::yield_now().await;
            }
        };
        let read = async { [response(&mut reading).await, response(&mut reading).await] };
        let ((), got) = tokio::join!(write, read);
        assert_eq!([&got[0][..], &got[1][..]].concat(), {
            let half = sent.len() / 2;
            [&sent[4..half], &sent[half + 4..]].concat()
        });
    }
    assert_eq!(fixture.server.request_memory_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn foreign_protocols_and_absurd_lengths_are_cut_off_at_once() {
    let fixture = Fixture::start(Limits::default());
    let tls: &[u8] = &[0x16, 3, 1, 2, 0, 1];
    for bytes in [tls, b"GET / HTTP/1.1\r\n\r\n", &[0xff; 8], &[0x7f, 0xff, 0xff, 0xff]] {
        let mut client = fixture.connect().await;
        client.write_all(bytes).await.unwrap();
        assert_eq!(client.read(&mut [0; 1]).await.unwrap(), 0);
    }
    assert!(fixture.handler.started.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_claimed_length_reserves_nothing() {
    let limits = Limits { request_memory_bytes: 1 << 20, ..Limits::default() };
    let fixture = Fixture::start(limits);
    let mut half_open = Vec::new();
    for _ in 0..2_000 {
        let mut client = fixture.connect().await;
        client.write_all(&(90_i32 << 20).to_be_bytes()).await.unwrap();
        half_open.push(client);
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(fixture.server.request_memory_bytes(), 0);
    let began = tokio::time::Instant::now();
    let mut honest = fixture.connect().await;
    honest.write_all(&request(1, ECHO, 900_000)).await.unwrap();
    assert_eq!(response(&mut honest).await.len(), 900_009);
    assert!(began.elapsed() < Duration::from_secs(1), "it waited for the half-open ones");
    for mut client in half_open {
        assert_eq!(client.read(&mut [0; 1]).await.unwrap(), 0);
    }
    assert!(began.elapsed() <= Duration::from_secs(30));
}

#[tokio::test(start_paused = true)]
async fn what_a_handler_takes_beyond_its_request_counts_until_it_has_answered() {
    let fixture = Fixture::start(Limits { request_memory_bytes: 25_000, ..Limits::default() });
    let mut clients = Vec::new();
    for number in 0..4 {
        let mut client = fixture.connect().await;
        client.write_all(&request(number, GROW, 0)).await.unwrap();
        clients.push(client);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    // Two have room, the third goes beyond, the fourth waits.
    assert_eq!(fixture.handler.started.lock().len(), 4);
    assert!((2 * GROWN_BYTES..=25_000).contains(&fixture.server.request_memory_bytes()));
    fixture.handler.release.notify_waiters();
    for client in &mut clients[..3] {
        response(client).await;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(fixture.server.request_memory_bytes(), GROWN_BYTES + 9);
    fixture.handler.release.notify_waiters();
    response(&mut clients[3]).await;
    assert_eq!(fixture.server.request_memory_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn silent_and_slow_clients_are_closed() {
    let fixture = Fixture::start(Limits::default());
    let began = tokio::time::Instant::now();
    let mut partial = fixture.connect().await;
    partial.write_all(&[0, 0, 0, 9, 1]).await.unwrap();
    assert_eq!(partial.read(&mut [0; 1]).await.unwrap(), 0);
    assert_eq!(began.elapsed().as_secs(), 30);

    // A request that does not arrive is no reason to stay longer than an idle connection may.
    let max_idle = Duration::from_secs(7);
    let strict = Fixture::start(Limits { max_idle, ..Limits::default() });
    let began = tokio::time::Instant::now();
    let mut partial = strict.connect().await;
    for byte in [0, 0, 0] {
        partial.write_all(&[byte]).await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    assert_eq!(partial.read(&mut [0; 1]).await.unwrap(), 0);
    assert_eq!(began.elapsed().as_secs(), 10 + 7);

    let mut idle = fixture.connect().await;
    idle.write_all(&request(1, ECHO, 0)).await.unwrap();
    response(&mut idle).await;
    let began = tokio::time::Instant::now();
    assert_eq!(idle.read(&mut [0; 1]).await.unwrap(), 0);
    assert_eq!(began.elapsed().as_secs(), 600);

    // Takes nothing of a megabyte: the node gives up, though the client never closes.
    let mut deaf = fixture.connect().await;
    deaf.write_all(&request(1, RECORDS, 0)).await.unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    let mut got = Vec::new();
    deaf.read_to_end(&mut got).await.unwrap();
    assert!(got.len() < 1 << 20);
}

#[tokio::test(start_paused = true)]
async fn a_large_request_may_take_as_long_as_it_keeps_the_pace() {
    let fixture = Fixture::start(Limits::default());
    let mut client = fixture.connect().await;
    let request = request(1, ECHO, 1 << 20);
    for chunk in request.chunks(64 << 10) {
        client.write_all(chunk).await.unwrap();
        tokio::time::sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(response(&mut client).await.len(), 9 + (1 << 20));
}

#[tokio::test(start_paused = true)]
async fn one_address_gets_its_share_of_connections_and_all_together_theirs() {
    let limits = Limits { max_connections_per_ip: 1, ..Limits::default() };
    let fixture = Fixture::start(limits);
    let mut first = fixture.connect().await;
    first.write_all(&request(1, ECHO, 0)).await.unwrap();
    response(&mut first).await;
    let mut second = fixture.connect().await;
    assert_eq!(second.read(&mut [0; 1]).await.unwrap(), 0);

    let one = Acceptance { max_connections: 1, ..Acceptance::default() };
    let fixture = Fixture::start(Limits { acceptance: one, ..Limits::default() });
    let mut first = fixture.connect().await;
    let mut second = fixture.connect().await;
    second.write_all(&request(1, ECHO, 0)).await.unwrap();
    first.write_all(&request(2, ECHO, 0)).await.unwrap();
    response(&mut first).await;
    assert_eq!(fixture.handler.started.lock().len(), 1, "the second waits in the backlog");
    drop(first);
    response(&mut second).await;
}

#[tokio::test(start_paused = true)]
async fn connections_come_in_at_the_rate_of_the_node_or_of_their_listener() {
    let ten = Acceptance { creation_rate: 10, ..Acceptance::default() };
    let by_listener = |limit| [("test".to_owned(), limit)].into_iter().collect();
    for limits in [
        Limits { acceptance: ten, ..Limits::default() },
        Limits { by_listener: by_listener(ten), ..Limits::default() },
    ] {
        let fixture = Fixture::start(limits);
        let began = tokio::time::Instant::now();
        // Ten at once, then one each tenth of a second.
        for (number, after_ms) in [(9, 0), (10, 100), (19, 1_000)] {
            while fixture.handler.started.lock().len() <= number {
                let mut client = fixture.connect().await;
                client.write_all(&request(1, ECHO, 0)).await.unwrap();
                response(&mut client).await;
            }
            let elapsed = began.elapsed().as_millis();
            assert!((after_ms..after_ms + 20).contains(&elapsed), "{number}: {elapsed} ms");
        }
        // A limit that is lifted is lifted for those who wait already.
        let mut waits = fixture.connect().await;
        waits.write_all(&request(1, ECHO, 0)).await.unwrap();
        tokio::task::yield_now().await;
        fixture.server.set_limits(Limits::default());
        let lifted = tokio::time::Instant::now();
        response(&mut waits).await;
        assert!(lifted.elapsed().as_millis() < 20);
    }
    let none = Acceptance { max_connections: 0, ..Acceptance::default() };
    let other = [("other".to_owned(), none)].into_iter().collect();
    let fixture = Fixture::start(Limits { by_listener: other, ..Limits::default() });
    let mut client = fixture.connect().await;
    client.write_all(&request(1, ECHO, 0)).await.unwrap();
    response(&mut client).await;
}

#[tokio::test(start_paused = true)]
async fn a_handler_closes_after_what_came_before_was_answered() {
    let fixture = Fixture::start(Limits::default());
    let mut client = fixture.connect().await;
    for (number, action) in [(1, WAIT), (2, CLOSE), (3, ECHO)] {
        client.write_all(&request(number, action, 0)).await.unwrap();
    }
    fixture.started(2).await;
    fixture.handler.release.notify_waiters();
    assert_eq!(response(&mut client).await[4..8], 1_i32.to_be_bytes());
    assert_eq!(client.read(&mut [0; 1]).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_stop_answers_what_is_in_flight_and_cuts_what_does_not_end() {
    for (action, answered) in [(WAIT, true), (STALL_START, true), (WAIT, false)] {
        let fixture = Fixture::start(Limits::default());
        let mut client = fixture.connect().await;
        let mut idle = fixture.connect().await;
        client.write_all(&request(1, action, 0)).await.unwrap();
        fixture.started(1).await;
        fixture.server.stop(Duration::from_secs(5));
        assert_eq!(idle.read(&mut [0; 1]).await.unwrap(), 0, "idle connections end at once");
        if answered {
            fixture.handler.release.notify_waiters();
            assert_eq!(response(&mut client).await[4..8], 1_i32.to_be_bytes());
        }
        assert_eq!(client.read(&mut [0; 1]).await.unwrap(), 0);
        fixture.serving.await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn real_sockets_are_served() {
    let handler = Arc::new(Echo::default());
    let server = Server::new(Arc::clone(&handler), Limits::default(), Blocking::inline());
    let listener = TcpListener::bind(([127, 0, 0, 1], 0).into(), SocketBuffers::default()).unwrap();
    let address = listener.local_addr().unwrap();
    let client = async {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(&request(1, ECHO, 2_000_000)).await.unwrap();
        assert_eq!(response(&mut client).await.len(), 2_000_009);
        client.write_all(&request(2, RECORDS, 0)).await.unwrap();
        assert_eq!(response(&mut client).await.len(), 9 + (1 << 20) + 4);
        client.write_all(&request(3, FILE, 0)).await.unwrap();
        let ranges = [3..(2 << 20) + 3, 0..1 << 20, 7..107].map(|range| range.map(pattern));
        let more = [11..(16 << 10) + 11, 1..11].map(|range| range.map(pattern));
        let records = ranges.into_iter().flatten().chain(*b"!").chain(more.into_iter().flatten());
        assert!(response(&mut client).await[9..].iter().copied().eq(records));
        server.stop(Duration::from_secs(5));
        assert_eq!(client.read(&mut [0; 1]).await.unwrap(), 0);
    };
    let ((), served) = tokio::join!(client, server.serve(listener, "test"));
    served.unwrap();
}

/// Responds with the name and the security protocol of the connection's listener.
struct NamesListener;

impl Handler for NamesListener {
    type Session = String;

    fn open(&self, connection: Connection, security: ConnectionSecurity) -> String {
        format!("{} {:?}", connection.listener, security.protocol)
    }

    async fn start(&self, session: &String, _: Frame, _: &mut RequestMemory) -> Started {
        Response::from(Bytes::from(session.clone())).into()
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_knows_its_listener_and_ends_when_that_is_closed() {
    let server = Server::new(Arc::new(NamesListener), Limits::default(), Blocking::inline());
    let (connect, streams) = mpsc::channel(1);
    let (closing, close, released) = Closing::new();
    let serving = server.serve_until(
        Streams(streams),
        "OUTSIDE",
        SecurityProtocol::SaslPlaintext,
        None,
        closing,
    );
    let client = async {
        let (mut client, accepted) = duplex(1 << 10);
        connect.send(accepted).await.unwrap();
        client.write_all(&request(1, ECHO, 0)).await.unwrap();
        assert_eq!(response(&mut client).await, "OUTSIDE SaslPlaintext");
        close.send(()).unwrap();
        released.await.unwrap_err();
        assert!(connect.is_closed());
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    };
    tokio::join!(serving, client).0.unwrap();
}
