//! The two directions of a QUIC stream.

use std::{
    collections::VecDeque,
    future::poll_fn,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, Bytes};
use quinn_proto::{FinishError, ReadError, StreamId, VarInt, WriteError};

use super::{Connection, state::TRANSMIT_BYTES};
use crate::StreamError;

/// Who sends the packets of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flush {
    /// The writing thread, which saves a wake-up.
    Now,
    /// The connection's driver, so that what follows immediately can share them.
    Later,
}

/// The sending side. Dropping it finishes the stream.
#[derive(Debug)]
pub(crate) struct SendStream {
    connection: Connection,
    id: StreamId,
}

impl SendStream {
    pub(super) const fn new(connection: Connection, id: StreamId) -> Self {
        Self { connection, id }
    }

    fn poll_write_with<T>(
        &mut self,
        cx: &Context<'_>,
        flush: Flush,
        write: impl FnOnce(&mut quinn_proto::SendStream<'_>) -> Result<T, WriteError>,
    ) -> Poll<Result<T, StreamError>> {
        let core = self.connection.core();
        let state = &mut *core.state.lock();
        if let Some(error) = &state.error {
            return Poll::Ready(Err(error.clone().into()));
        }
        let written = match write(&mut state.proto.send_stream(self.id)) {
            Ok(written) => written,
            Err(WriteError::Stopped(code)) => return Poll::Ready(Err(StreamError::of_code(code))),
            Err(WriteError::ClosedStream) => return Poll::Ready(Err(StreamError::Closed)),
            Err(WriteError::Blocked) => {
                state.writers.insert(self.id, cx.waker().clone());
                return Poll::Pending;
            }
        };
        match flush {
            Flush::Now => core.transmit_now(state, TRANSMIT_BYTES),
            Flush::Later => core.transmit_later(state),
        }
        Poll::Ready(Ok(written))
    }

    /// Copies as much of `bytes` as flow control allows.
    pub(crate) fn poll_write(
        &mut self,
        cx: &Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize, StreamError>> {
        self.poll_write_with(cx, Flush::Later, |stream| stream.write(bytes))
    }

    /// Writes `chunks` without copying them, and leaves them empty.
    pub(crate) async fn write_all(
        &mut self,
        mut chunks: &mut [Bytes],
        flush: Flush,
    ) -> Result<(), StreamError> {
        // quinn-proto waits for flow control credit even if there is nothing to write.
        while let Some(first) = chunks.iter().position(|chunk| !chunk.is_empty()) {
            chunks = &mut chunks[first..];
            poll_fn(|cx| self.poll_write_with(cx, flush, |stream| stream.write_chunks(chunks)))
                .await?;
        }
        Ok(())
    }

    /// Applies a change that only fails if the stream has ended.
    fn change(&self, change: impl FnOnce(&mut quinn_proto::SendStream<'_>) -> bool) {
        let core = self.connection.core();
        let state = &mut *core.state.lock();
        state.writers.remove(&self.id);
        if change(&mut state.proto.send_stream(self.id)) {
            core.transmit_later(state);
        }
    }

    pub(crate) fn set_priority(&mut self, priority: i32) {
        // Fails only if the stream has ended.
        let _ =
            self.connection.core().state.lock().proto.send_stream(self.id).set_priority(priority);
    }

    pub(crate) fn finish(&mut self) {
        self.change(|stream| stream.finish().is_ok());
    }

    pub(crate) fn reset(&mut self, code: VarInt) {
        self.change(|stream| stream.reset(code).is_ok());
    }

    /// Waits until the peer has acknowledged the finished stream. Fails if it has stopped reading.
    pub(crate) async fn acknowledged(&mut self) -> Result<(), StreamError> {
        poll_fn(|cx| {
            let state = &mut *self.connection.core().state.lock();
            Poll::Ready(match (state.proto.send_stream(self.id).stopped(), &state.error) {
                (Err(_freed), _) => Ok(()),
                (Ok(Some(code)), _) => Err(StreamError::of_code(code)),
                (Ok(None), Some(error)) => Err(error.clone().into()),
                (Ok(None), None) => {
                    state.writers.insert(self.id, cx.waker().clone());
                    return Poll::Pending;
                }
            })
        })
        .await
    }
}

impl Drop for SendStream {
    fn drop(&mut self) {
        self.change(|stream| match stream.finish() {
            Ok(()) => true,
            // Only a reset frees a stream that the peer has stopped (RFC 9000, 3.5).
            Err(FinishError::Stopped(code)) => stream.reset(code).is_ok(),
            Err(FinishError::ClosedStream) => false,
        });
    }
}

/// The most packets' data that one read takes under the connection's lock.
const READ_CHUNKS: usize = 64;

/// The receiving side. Dropping it tells the peer to stop.
#[derive(Debug)]
pub(crate) struct RecvStream {
    connection: Connection,
    id: StreamId,
    /// Data that is taken from the connection and not consumed yet. No chunk but the first is empty.
    chunks: VecDeque<Bytes>,
    /// What follows `chunks`, if the stream has ended.
    end: Option<Result<(), StreamError>>,
}

impl RecvStream {
    pub(super) const fn new(connection: Connection, id: StreamId) -> Self {
        Self { connection, id, chunks: VecDeque::new(), end: None }
    }

    /// The next bytes, from which the caller removes what it consumes, or `None` at the end. If none
    /// are buffered, it takes up to `ahead_bytes` from the connection, which returns them to the peer's
    /// flow control window.
    pub(crate) fn poll_chunk(
        &mut self,
        cx: &Context<'_>,
        ahead_bytes: usize,
    ) -> Poll<Result<Option<&mut Bytes>, StreamError>> {
        self.chunks.pop_front_if(|chunk| chunk.is_empty());
        if self.chunks.is_empty() && self.end.is_none() {
            self.take_chunks(cx, ahead_bytes.max(1));
        }
        match (self.chunks.front_mut(), &self.end) {
            (Some(chunk), _) => Poll::Ready(Ok(Some(chunk))),
            (None, Some(end)) => Poll::Ready(end.clone().map(|()| None)),
            (None, None) => Poll::Pending,
        }
    }

    /// Fills `buffer`.
    pub(crate) async fn read_exact(&mut self, mut buffer: &mut [u8]) -> Result<(), StreamError> {
        poll_fn(|cx| {
            while !buffer.is_empty() {
                let chunk =
                    ready!(self.poll_chunk(cx, buffer.len()))?.ok_or(StreamError::Truncated)?;
                let (filled, rest) = {
                    let bytes = chunk.len().min(buffer.len());
                    std::mem::take(&mut buffer).split_at_mut(bytes)
                };
                chunk.copy_to_slice(filled);
                buffer = rest;
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Sets `chunks` or `end`, or registers the waker.
    fn take_chunks(&mut self, cx: &Context<'_>, mut max_bytes: usize) {
        let core = self.connection.core();
        let state = &mut *core.state.lock();
        let mut stream = state.proto.recv_stream(self.id);
        let Ok(mut available) = stream.read(true) else {
            self.end = Some(Err(StreamError::Closed));
            return;
        };
        while max_bytes > 0 && self.chunks.len() < READ_CHUNKS && self.end.is_none() {
            match available.next(max_bytes) {
                Ok(Some(chunk)) => {
                    max_bytes -= chunk.bytes.len();
                    self.chunks.push_back(chunk.bytes);
                }
                Ok(None) => self.end = Some(Ok(())),
                Err(ReadError::Reset(code)) => self.end = Some(Err(StreamError::of_code(code))),
                Err(ReadError::Blocked) => break,
            }
        }
        if available.finalize().should_transmit() {
            core.transmit_later(state);
        }
        if self.chunks.is_empty() && self.end.is_none() {
            match &state.error {
                Some(error) => self.end = Some(Err(error.clone().into())),
                None => drop(state.readers.insert(self.id, cx.waker().clone())),
            }
        }
    }

    /// Discards the rest of the stream, and tells the peer to stop sending.
    pub(crate) fn stop(&mut self, code: VarInt) {
        self.chunks.clear();
        if self.end.is_some() {
            return;
        }
        self.end = Some(Ok(()));
        let core = self.connection.core();
        let state = &mut *core.state.lock();
        state.readers.remove(&self.id);
        if state.proto.recv_stream(self.id).stop(code).is_ok() {
            core.transmit_later(state);
        }
    }
}

impl Drop for RecvStream {
    fn drop(&mut self) {
        self.stop(VarInt::from_u32(0));
    }
}
