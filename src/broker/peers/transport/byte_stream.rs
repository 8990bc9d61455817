//! A stream behind tokio's I/O traits, for a protocol that otherwise runs on TCP.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Stream, StreamReceiver, StreamSender};

/// Like a socket, it delivers what was written even after it is dropped.
#[derive(Debug)]
pub(crate) struct ByteStream<G> {
    sender: StreamSender,
    receiver: StreamReceiver,
    _guard: G,
}

impl Stream {
    /// The bytes after the last frame that was read. `guard` is dropped with the stream.
    pub(crate) fn into_byte_stream<G>(self, guard: G) -> ByteStream<G> {
        ByteStream { sender: self.sender, receiver: self.receiver, _guard: guard }
    }
}

impl<G: Unpin> AsyncRead for ByteStream<G> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(chunk) = self.receiver.buffered() {
            let bytes = chunk.len().min(buffer.remaining());
            buffer.put_slice(&chunk.split_to(bytes));
            return Poll::Ready(Ok(()));
        }
        AsyncRead::poll_read(Pin::new(&mut self.receiver.stream), cx, buffer)
    }
}

impl<G: Unpin> AsyncWrite for ByteStream<G> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        // quinn may wait for capacity even for an empty write.
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        AsyncWrite::poll_write(Pin::new(&mut self.sender.stream), cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.sender.finish();
        Poll::Ready(Ok(()))
    }
}

impl<G> Drop for ByteStream<G> {
    fn drop(&mut self) {
        self.sender.finish();
    }
}
