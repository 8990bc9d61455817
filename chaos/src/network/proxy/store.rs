//! An HTTP proxy on loopback between the nodes and an object store. It injects the faults that the
//! simulated store has. Each connection carries one request, so closing it loses one response.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::store::Conditions;

/// The limits for one request, including its delays.
const REQUEST_MAX_BYTES: usize = 128 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const UNAVAILABLE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
const STORED: &[u8] =
    b"HTTP/1.1 200 OK\r\netag: \"0\"\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

/// Stops when it is dropped.
pub(crate) struct StoreProxy {
    pub(crate) address: SocketAddr,
    conditions: Arc<Mutex<Conditions>>,
    _task: JoinSet<()>,
}

impl StoreProxy {
    pub(crate) async fn start(store: SocketAddr, seed: u64) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (address, conditions) = (listener.local_addr()?, Arc::default());
        let mut task = JoinSet::new();
        task.spawn(serve(listener, store, Arc::clone(&conditions), seed));
        Ok(Self { address, conditions, _task: task })
    }

    /// Applies to the requests that arrive from now on.
    pub(crate) fn set(&self, conditions: Conditions) {
        *self.conditions.lock() = conditions;
    }
}

async fn serve(
    listener: TcpListener,
    store: SocketAddr,
    conditions: Arc<Mutex<Conditions>>,
    seed: u64,
) {
    let (mut rng, mut requests) = (SmallRng::seed_from_u64(seed), JoinSet::new());
    loop {
        while requests.try_join_next().is_some() {}
        let Ok((node, _)) = listener.accept().await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let (conditions, rng) = (*conditions.lock(), SmallRng::seed_from_u64(rng.random()));
        requests.spawn(timeout(REQUEST_TIMEOUT, relay(node, store, conditions, rng)));
    }
}

async fn relay(
    mut node: TcpStream,
    store: SocketAddr,
    Conditions { faults, is_down }: Conditions,
    mut rng: SmallRng,
) -> io::Result<()> {
    let request = read_request(&mut node).await?;
    let line = request.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let line = String::from_utf8_lossy(line);
    let is_change = !line.starts_with("GET ") && !line.starts_with("HEAD ");
    sleep(rng.random_range(Duration::ZERO..=faults.latency)).await;
    if is_down || rng.random_bool(faults.failures) {
        return if rng.random() { node.write_all(UNAVAILABLE).await } else { Ok(()) };
    }
    // The store would reject a changed body, so the chunk is dropped.
    if line.starts_with("PUT ")
        && line.contains("/chunks/")
        && rng.random_bool(faults.damaged_chunks)
    {
        return node.write_all(STORED).await;
    }
    if is_change && rng.random_bool(faults.late_writes) {
        drop(node);
        sleep(rng.random_range(Duration::ZERO..=faults.late_by)).await;
        return send(store, &request).await.map(drop);
    }
    let mut response = send(store, &request).await?;
    if is_change && rng.random_bool(faults.lost_responses) {
        return Ok(());
    }
    // Only objects have checksums. A listing has a query, and an error has another status.
    let is_object = !is_change && !line.contains('?') && response.starts_with(b"HTTP/1.1 20");
    let body = head_bytes(&response).unwrap_or(response.len())..response.len();
    if is_object && !body.is_empty() && rng.random_bool(faults.damaged_reads) {
        response[rng.random_range(body)] ^= 1 << rng.random_range(0..8);
    }
    node.write_all(&response).await
}

/// Reads one request, and adds a header that makes both sides close the connection after it.
async fn read_request(node: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut request = Vec::new();
    loop {
        if node.read_buf(&mut request).await? == 0 || request.len() > REQUEST_MAX_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let Some(head_bytes) = head_bytes(&request) else { continue };
        if request.len() - head_bytes >= content_length(&request[..head_bytes]).unwrap_or(0) {
            let (headers, rest) = request.split_at(head_bytes - 2);
            return Ok([headers, b"connection: close\r\n", rest].concat());
        }
    }
}

/// The length of a message up to its body.
fn head_bytes(message: &[u8]) -> Option<usize> {
    message.windows(4).position(|bytes| bytes == b"\r\n\r\n").map(|at| at + 4)
}

fn content_length(head: &[u8]) -> Option<usize> {
    let head = String::from_utf8_lossy(head).to_ascii_lowercase();
    head.lines().find_map(|line| line.strip_prefix("content-length:"))?.trim().parse().ok()
}

/// Whether all of a response has arrived, going by its length or its last chunk.
fn is_complete(response: &[u8], request: &[u8]) -> bool {
    let Some(head_bytes) = head_bytes(response) else { return false };
    let (head, body) = response.split_at(head_bytes);
    request.starts_with(b"HEAD ")
        || head.starts_with(b"HTTP/1.1 204 ")
        || content_length(head).is_some_and(|length| body.len() >= length)
        || content_length(head).is_none() && body.ends_with(b"\r\n0\r\n\r\n")
}

/// SeaweedFS can keep a connection open long after its last response.
async fn send(store: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let (mut stream, mut response) = (TcpStream::connect(store).await?, Vec::new());
    stream.write_all(request).await?;
    while stream.read_buf(&mut response).await? > 0 && !is_complete(&response, request) {}
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUT: &[u8] = b"PUT /a HTTP/1.1\r\ncontent-length: 2\r\n\r\nhi";
    const GET: &[u8] = b"GET /a HTTP/1.1\r\n\r\n";
    const OK: &[u8] = b"HTTP/1.1 200 OK\r\n\r\nhi";

    /// Sends a request that must reach the store, and returns the response that the node receives.
    async fn exchange(request: &[u8], change: impl FnOnce(&mut Conditions)) -> Vec<u8> {
        let store = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let proxy = StoreProxy::start(store.local_addr().unwrap(), 1).await.unwrap();
        let mut conditions = Conditions::default();
        change(&mut conditions);
        proxy.set(conditions);
        let respond = async {
            let (mut stream, _) = store.accept().await.unwrap();
            let received = read_request(&mut stream).await.unwrap();
            assert_eq!(received.ends_with(b"\r\n\r\nhi"), request == PUT);
            stream.write_all(OK).await.unwrap();
        };
        tokio::join!(send(proxy.address, request), respond).0.unwrap()
    }

    #[tokio::test]
    async fn a_lost_response_and_a_late_write_still_reach_the_store() {
        assert_eq!(exchange(PUT, |_| {}).await, OK);
        assert_eq!(exchange(PUT, |it| it.faults.lost_responses = 1.0).await, b"");
        assert_eq!(exchange(PUT, |it| it.faults.late_writes = 1.0).await, b"");
        assert_eq!(exchange(GET, |it| it.faults.late_writes = 1.0).await, OK);
    }

    #[tokio::test]
    async fn a_response_is_relayed_although_the_store_keeps_the_connection_open() {
        let sized = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi".as_slice();
        let chunked = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n";
        for response in [sized, chunked, b"HTTP/1.1 204 No Content\r\n\r\n"] {
            assert!(!is_complete(&response[..response.len() - 1], GET));
            let store = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
            let proxy = StoreProxy::start(store.local_addr().unwrap(), 1).await.unwrap();
            let respond = async {
                let (mut stream, _) = store.accept().await.unwrap();
                stream.write_all(response).await.unwrap();
                stream
            };
            let (received, _open) = tokio::join!(send(proxy.address, GET), respond);
            assert_eq!(received.unwrap(), response);
        }
    }

    #[tokio::test]
    async fn a_damaged_read_changes_only_the_body() {
        let response = exchange(GET, |it| it.faults.damaged_reads = 1.0).await;
        assert!(response != OK && response.starts_with(&OK[..OK.len() - 2]), "{response:?}");
    }
}
