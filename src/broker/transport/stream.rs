//! Streams, which carry bytes or frames (`frames`).

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Poll, ready},
};

use bytes::Bytes;

use super::{
    MessageClass, PeerInfo, StreamClass,
    error::{StreamCode, StreamError},
    frames::{self, FrameBatch, FrameDecoder},
    handshake::Session,
    hello::Lane,
    quic::{Flush, RecvStream, SendStream},
    spread::Lease,
};

/// The first byte of every stream but a connection's first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    Messages(MessageClass),
    Request,
    Stream(StreamClass),
}

impl Class {
    pub(super) const fn byte(self) -> u8 {
        match self {
            Self::Messages(MessageClass::Urgent) => 1,
            Self::Messages(MessageClass::Log) => 2,
            Self::Request => 3,
            Self::Stream(StreamClass::Snapshot) => 4,
            Self::Stream(StreamClass::Replica) => 5,
            Self::Stream(StreamClass::CatchUp) => 6,
            Self::Stream(StreamClass::Transactions) => 7,
            Self::Stream(StreamClass::ServiceConnection) => 8,
            Self::Stream(StreamClass::ServiceCall) => 9,
        }
    }

    /// The class of a stream on `lane`, if that lane has such streams.
    pub(super) const fn of(byte: u8, lane: Lane) -> Option<Self> {
        match (lane, byte) {
            (Lane::Control, 1) => Some(Self::Messages(MessageClass::Urgent)),
            (Lane::Control, 2) => Some(Self::Messages(MessageClass::Log)),
            (Lane::Control, 3) => Some(Self::Request),
            (Lane::Bulk, 4) => Some(Self::Stream(StreamClass::Snapshot)),
            (Lane::Bulk, 5) => Some(Self::Stream(StreamClass::Replica)),
            (Lane::Bulk, 6) => Some(Self::Stream(StreamClass::CatchUp)),
            (Lane::Bulk, 7) => Some(Self::Stream(StreamClass::Transactions)),
            (Lane::Service, 8) => Some(Self::Stream(StreamClass::ServiceConnection)),
            (Lane::Service, 9) => Some(Self::Stream(StreamClass::ServiceCall)),
            _ => None,
        }
    }

    /// Which stream of a connection goes first: the one with the higher number.
    pub(super) const fn priority(self) -> i32 {
        match self {
            Self::Stream(StreamClass::Transactions) => 3,
            Self::Messages(MessageClass::Urgent) | Self::Stream(StreamClass::Replica) => 2,
            Self::Messages(MessageClass::Log) | Self::Stream(StreamClass::CatchUp) => 1,
            Self::Request
            | Self::Stream(
                StreamClass::Snapshot | StreamClass::ServiceConnection | StreamClass::ServiceCall,
            ) => 0,
        }
    }
}

/// Both directions of a stream with a peer.
#[derive(Debug)]
pub struct Stream {
    /// Who is at the other end.
    pub peer: Arc<PeerInfo>,
    /// What this side writes.
    pub sender: StreamSender,
    /// What the other side writes.
    pub receiver: StreamReceiver,
}

/// The writing side. Dropped without [`StreamSender::finish`], the peer sees it cancelled, not
/// ended.
#[derive(Debug)]
pub struct StreamSender {
    pub(super) stream: SendStream,
    finished: bool,
    /// Keeps a connection that this node dialed from being closed as unused.
    pub(super) _session: Option<Arc<Session>>,
}

impl StreamSender {
    pub(super) const fn new(stream: SendStream) -> Self {
        Self { stream, finished: false, _session: None }
    }

    /// Writes all of `parts`, without copying them; they are empty afterwards. Waits while the peer
    /// reads slower.
    ///
    /// # Errors
    /// Where the peer or the connection ended it.
    pub async fn write(&mut self, parts: &mut [Bytes]) -> Result<(), StreamError> {
        self.stream.write_all(parts, Flush::Later).await
    }

    /// Writes `parts` as one frame.
    ///
    /// # Errors
    /// Where the frame is too large for its length, or the peer or the connection ended it.
    pub async fn write_frame(&mut self, parts: &mut [Bytes]) -> Result<(), StreamError> {
        let prefix = frames::length_prefix(parts.iter().map(Bytes::len).sum())?;
        // One write, so that the prefix does not travel in a packet of its own.
        let mut chunks = vec![Bytes::copy_from_slice(&prefix)];
        chunks.extend(parts.iter_mut().map(std::mem::take));
        self.write(&mut chunks).await
    }

    /// Writes and clears `batch`, and sends its packets on this thread.
    pub async fn write_batch(&mut self, batch: &mut FrameBatch) -> Result<(), StreamError> {
        self.stream.write_all(batch.chunks(), Flush::Now).await?;
        batch.clear();
        Ok(())
    }

    /// Says that all is written. What was written is delivered all the same.
    pub fn finish(&mut self) {
        self.finished = true;
        self.stream.finish();
    }

    /// Waits until the peer has acknowledged everything, or does not want it.
    ///
    /// # Errors
    /// Where the peer stopped reading, or the connection was lost.
    pub async fn acknowledged(&mut self) -> Result<(), StreamError> {
        self.stream.acknowledged().await
    }

    pub(super) fn set_priority(&mut self, priority: i32) {
        self.stream.set_priority(priority);
    }

    pub(super) fn reset(&mut self, code: StreamCode) {
        self.finished = true;
        self.stream.reset(code.code());
    }
}

impl Drop for StreamSender {
    fn drop(&mut self) {
        if !self.finished {
            self.reset(StreamCode::Cancelled);
        }
    }
}

/// The reading side. Dropped, it tells the peer to stop.
#[derive(Debug)]
pub struct StreamReceiver {
    pub(super) stream: RecvStream,
    decoder: FrameDecoder,
    _lease: Option<Lease>,
    /// As in [`StreamSender`].
    pub(super) _session: Option<Arc<Session>>,
}

impl StreamReceiver {
    pub(super) fn new(stream: RecvStream) -> Self {
        Self::leased(stream, None)
    }

    pub(super) fn leased(stream: RecvStream, lease: Option<Lease>) -> Self {
        let decoder = FrameDecoder::default();
        Self { stream, decoder, _lease: lease, _session: None }
    }

    /// Some bytes, at most `max_bytes`; `None` at the end.
    ///
    /// # Errors
    /// Where the peer or the connection ended it.
    pub async fn read(&mut self, max_bytes: usize) -> Result<Option<Bytes>, StreamError> {
        poll_fn(|cx| {
            let chunk = ready!(self.stream.poll_chunk(cx, max_bytes))?;
            Poll::Ready(Ok(chunk.map(|chunk| chunk.split_to(chunk.len().min(max_bytes)))))
        })
        .await
    }

    /// The next frame, of at most `max_bytes`; `None` at the end. A small frame may share a receive
    /// buffer of up to 64 KiB with others.
    ///
    /// # Errors
    /// If the frame is too large or truncated, or the stream or its connection was closed.
    pub async fn read_frame(&mut self, max_bytes: usize) -> Result<Option<Bytes>, StreamError> {
        poll_fn(|cx| {
            while let Some(chunk) = ready!(self.stream.poll_chunk(cx, usize::MAX))? {
                if let Some(frame) = self.decoder.decode(chunk, max_bytes)? {
                    return Poll::Ready(Ok(Some(frame)));
                }
            }
            let is_truncated = self.decoder.is_within_frame();
            Poll::Ready(if is_truncated { Err(StreamError::Truncated) } else { Ok(None) })
        })
        .await
    }

    pub(super) fn stop(&mut self, code: StreamCode) {
        self.stream.stop(code.code());
    }
}
