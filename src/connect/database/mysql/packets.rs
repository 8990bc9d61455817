//! Splits a byte stream into packets, and joins those that exceed 16 MiB.
//!
//! Reads are cancel-safe, because all their state is in [`Packets`]. A payload shares the receive
//! buffer, which grows only as bytes arrive.

use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use ottla_connect_api::Error;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{Instant, timeout_at},
};

use super::Failure;
use crate::postgres::Io;

/// The highest `max_allowed_packet` of a server.
pub(super) const MAX_PACKET_BYTES: usize = 1 << 30;
const MAX_PART_BYTES: usize = 0xff_ffff;
const HEADER_BYTES: usize = 4;
const READ_BYTES: usize = 128 << 10;

pub(super) struct Packets<Stream> {
    stream: Stream,
    buffer: BytesMut,
    /// The leading parts of a long packet.
    parts: BytesMut,
    pub(super) sequence: u8,
    pub(super) max_bytes: usize,
    pub(super) read_timeout: Option<Duration>,
    silent_since: Option<Instant>,
}

impl<Stream: Io> Packets<Stream> {
    pub(super) fn new(stream: Stream, sequence: u8, max_bytes: usize) -> Self {
        let (buffer, parts) = Default::default();
        Self { stream, buffer, parts, sequence, max_bytes, read_timeout: None, silent_since: None }
    }

    /// Fails if bytes are buffered, so that injected plaintext cannot enter a TLS session. They can
    /// also be the error with which the server gives up on a slow client, so a retry may succeed.
    pub(super) fn into_stream(self) -> Result<Stream, Failure> {
        if self.buffer.is_empty() {
            return Ok(self.stream);
        }
        let cause = "the server sent data after its greeting, as it does after its connect_timeout";
        Err(Failure::Other(Error::retriable(cause)))
    }

    pub(super) async fn write(&mut self, payload: &[u8]) -> Result<(), Failure> {
        self.silent_since = None;
        // A packet ends with a part that is not full.
        let last = payload.len().is_multiple_of(MAX_PART_BYTES).then_some(&[][..]);
        for part in payload.chunks(MAX_PART_BYTES).chain(last) {
            let [a, b, c, ..] = part.len().to_le_bytes();
            let header = [a, b, c, self.sequence];
            self.sequence = self.sequence.wrapping_add(1);
            self.stream.write_all_buf(&mut bytes::Buf::chain(&header[..], part)).await?;
        }
        Ok(self.stream.flush().await?)
    }

    /// Returns the next payload. An error packet becomes [`Failure::Server`].
    pub(super) async fn read(&mut self) -> Result<Bytes, Failure> {
        loop {
            if let Some(payload) = self.buffered()? {
                return Ok(payload);
            }
            self.fill().await?;
        }
    }

    /// Like [`Self::read`], but returns `None` instead of waiting.
    pub(super) fn buffered(&mut self) -> Result<Option<Bytes>, Failure> {
        while let [a, b, c, sequence, ref rest @ ..] = *self.buffer {
            let length = usize::from(a) | usize::from(b) << 8 | usize::from(c) << 16;
            if self.parts.len() + length > self.max_bytes {
                return Err(Failure::Other(Error::fatal(format!(
                    "the server sent a packet of more than {} bytes; check that it is MySQL or MariaDB",
                    self.max_bytes
                ))));
            }
            if rest.len() < length {
                break;
            }
            self.sequence = sequence.wrapping_add(1);
            self.buffer.advance(HEADER_BYTES);
            let mut payload = self.buffer.split_to(length);
            if length == MAX_PART_BYTES || !self.parts.is_empty() {
                self.parts.extend_from_slice(&payload);
                if length == MAX_PART_BYTES {
                    continue;
                }
                // Releases the memory of the long packet.
                self.buffer = BytesMut::from(&self.buffer[..]);
                payload = std::mem::take(&mut self.parts);
            }
            return match payload.first() {
                Some(0xff) => Err(Failure::parse(&payload)),
                _ => Ok(Some(payload.freeze())),
            };
        }
        Ok(None)
    }

    async fn fill(&mut self) -> Result<(), Failure> {
        if self.buffer.capacity() - self.buffer.len() < READ_BYTES / 8 {
            self.buffer.reserve(READ_BYTES.max(self.buffer.len()));
        }
        let read = self.stream.read_buf(&mut self.buffer);
        let count = match self.read_timeout {
            None => read.await?,
            Some(limit) => {
                let deadline = *self.silent_since.get_or_insert_with(Instant::now) + limit;
                let silence =
                    |_| Error::retriable(format!("the server sent nothing for {limit:?}"));
                timeout_at(deadline, read).await.map_err(silence)??
            }
        };
        self.silent_since = None;
        if count == 0 {
            return Err(Error::retriable("the server closed the connection").into());
        }
        Ok(())
    }
}
