//! Snapshots of the metadata over a stream of their own.
//!
//! The sender writes the header and learns from where to go on; then it writes chunk after chunk,
//! as fast as the receiver takes them but no faster than [`BYTES_PER_SECOND`], and ends its side;
//! then the receiver says that it has all.
//! Where the stream breaks, both begin again behind what is staged.

use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use ottla_core::base::NodeId;
use ottla_quorum::{
    Position, SnapshotError, SnapshotSource,
    raftpb::{Message, MessageType},
};
use ottla_transport::{OpenError, Stream, StreamClass, StreamError, Transport};
use protobuf::Message as _;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{debug, error, info, warn};

use super::{LocalNode, RaftPeers};

/// How often a transfer is taken up again before Raft is to start over.
const ATTEMPTS: u32 = 10;
/// The pause before the first further attempt; each is longer by as much.
const PAUSE: Duration = Duration::from_millis(200);
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long either side may take for one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// What a snapshot may take of the processors and disks of both sides, which have changes to make
/// meanwhile that others wait for.
const BYTES_PER_SECOND: u32 = 14 << 20;
/// Chunks are far below this, single pairs too.
const FRAME_MAX_BYTES: usize = 8 << 20;

/// Receiver to sender, first byte of a frame.
const GO_ON: u8 = 0;
const BUSY: u8 = 1;
const NOT_WANTED: u8 = 2;

/// Why a transfer broke off.
#[derive(Debug, thiserror::Error)]
enum Broken {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("the receiver is busy with another snapshot")]
    Busy,
    #[error("the receiver no longer needs the snapshot")]
    NotWanted,
    #[error("the peer timed out")]
    TooSlow,
    #[error("the peer violated the protocol")]
    Malformed,
}

impl Broken {
    /// Whether it may work the next time.
    const fn may_go_on(&self) -> bool {
        matches!(self, Self::Open(_) | Self::Stream(_) | Self::Busy | Self::TooSlow)
    }
}

/// Carries a snapshot to `node`.
pub(super) async fn carry(transport: Transport, node: NodeId, source: SnapshotSource) {
    let started = Instant::now();
    for attempt in 1..=ATTEMPTS {
        match send(&transport, node, &source).await {
            Ok(bytes) => {
                let took = started.elapsed();
                info!(%node, bytes, ?took, "sent a metadata snapshot");
                return source.arrived();
            }
            Err(error) if error.may_go_on() => {
                debug!(%node, attempt, %error, "the metadata snapshot transfer was interrupted");
                sleep(PAUSE * attempt).await;
            }
            Err(Broken::Snapshot(SnapshotError::Store(error))) => {
                return error!(
                    %node, %error,
                    "cannot read the metadata store to send a snapshot: move the quorum leadership \
                     with `ottla quorum transfer-leader`. The periodic verification repairs a \
                     damaged store"
                );
            }
            Err(error) => return debug!(%node, %error, "skipped sending a metadata snapshot"),
        }
    }
    warn!(%node, "cannot send a metadata snapshot; will retry");
}

async fn in_time<T, E>(step: impl Future<Output = Result<T, E>>) -> Result<T, Broken>
where
    Broken: From<E>,
{
    Ok(timeout(STEP_TIMEOUT, step).await.map_err(|_| Broken::TooSlow)??)
}

async fn send(transport: &Transport, node: NodeId, source: &SnapshotSource) -> Result<u64, Broken> {
    let deadline = Instant::now() + OPEN_TIMEOUT;
    let Stream { mut sender, mut receiver, .. } =
        transport.open(node, StreamClass::Snapshot, deadline).await?;
    let header = source.header().write_to_bytes().map_err(|_| Broken::Malformed)?;
    in_time(sender.write_frame(&mut [header.into()])).await?;
    let reply = in_time(receiver.read_frame(FRAME_MAX_BYTES)).await?;
    let mut position = position(reply.ok_or(Broken::Malformed)?)?;
    let mut sent_bytes = 0;
    let mut due = Instant::now();
    while let Some((chunk, next)) = source.chunk(&position).await? {
        let length = chunk.len();
        sent_bytes += length as u64;
        in_time(sender.write_frame(&mut [chunk])).await?;
        position = next;
        due +=
            Duration::from_secs(1) * u32::try_from(length).unwrap_or(u32::MAX) / BYTES_PER_SECOND;
        sleep_until(due).await;
    }
    sender.finish();
    match in_time(receiver.read_frame(FRAME_MAX_BYTES)).await? {
        Some(reply) if reply[..] == [GO_ON] => Ok(sent_bytes),
        Some(_) => Err(Broken::NotWanted),
        None => Err(Broken::Malformed),
    }
}

fn position(mut reply: Bytes) -> Result<Position, Broken> {
    if reply.is_empty() {
        return Err(Broken::Malformed);
    }
    match reply.split_to(1)[0] {
        GO_ON => Ok(Position((!reply.is_empty()).then_some(reply))),
        BUSY => Err(Broken::Busy),
        NOT_WANTED => Err(Broken::NotWanted),
        _ => Err(Broken::Malformed),
    }
}

/// Receives a peer's snapshot. `header` is the stream's first frame.
pub(super) async fn receive(
    local: &LocalNode,
    peers: &RaftPeers,
    mut stream: Stream,
    header: Bytes,
) {
    let from = stream.peer.node_id;
    match take(local, peers, &mut stream, &header).await {
        Ok(()) => info!(%from, "received a metadata snapshot"),
        Err(error) => {
            debug!(%from, %error, "failed to receive a metadata snapshot");
            let code = match error {
                Broken::Snapshot(SnapshotError::Busy) => BUSY,
                _ => NOT_WANTED,
            };
            let farewell = Bytes::copy_from_slice(&[code]);
            // Where the stream itself broke, nobody listens.
            let _ = timeout(OPEN_TIMEOUT, stream.sender.write_frame(&mut [farewell])).await;
            stream.sender.finish();
        }
    }
}

async fn take(
    local: &LocalNode,
    peers: &RaftPeers,
    stream: &mut Stream,
    header: &[u8],
) -> Result<(), Broken> {
    let quorum = local.quorum().ok_or(Broken::NotWanted)?;
    let header = Message::parse_from_bytes(header).map_err(|_| Broken::Malformed)?;
    let is_snapshot = header.get_msg_type() == MessageType::MsgSnapshot;
    if !is_snapshot || !peers.accept(&stream.peer, &header) {
        return Err(Broken::NotWanted);
    }
    let mut sink = quorum.receive_snapshot(header).await?;
    let mut reply = BytesMut::new();
    reply.put_u8(GO_ON);
    reply.put_slice(sink.position().0.as_deref().unwrap_or_default());
    in_time(stream.sender.write_frame(&mut [reply.freeze()])).await?;
    let mut next = in_time(stream.receiver.read_frame(FRAME_MAX_BYTES)).await?;
    while let Some(chunk) = next {
        let read = in_time(stream.receiver.read_frame(FRAME_MAX_BYTES));
        let (put, read) = tokio::join!(sink.put(chunk), read);
        put?;
        next = read?;
    }
    sink.finish().await?;
    in_time(stream.sender.write_frame(&mut [Bytes::from_static(&[GO_ON])])).await?;
    stream.sender.finish();
    Ok(())
}
