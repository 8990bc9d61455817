//! A stream behind tokio's I/O traits, for a protocol that otherwise runs on TCP.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Stream, StreamError, StreamReceiver, StreamSender};

/// Like a socket, it delivers what was written even after it is dropped.
#[derive(Debug)]
pub struct ByteStream<G> {
    sender: StreamSender,
    receiver: StreamReceiver,
    _guard: G,
}

impl Stream {
    /// The bytes after the last frame that was read. `guard` is dropped with the stream.
    pub fn into_byte_stream<G>(self, guard: G) -> ByteStream<G> {
        ByteStream { sender: self.sender, receiver: self.receiver, _guard: guard }
    }
}

fn io_error(error: StreamError) -> io::Error {
    let kind = match error {
        StreamError::Connection(_) | StreamError::Closed => io::ErrorKind::NotConnected,
        _ => io::ErrorKind::ConnectionReset,
    };
    io::Error::new(kind, error)
}

impl<G: Unpin> AsyncRead for ByteStream<G> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut outcome = Poll::Ready(Ok(()));
        let filled_before = buffer.filled().len();
        while buffer.remaining() > 0 {
            match self.receiver.stream.poll_chunk(cx, buffer.remaining()) {
                Poll::Ready(Ok(Some(chunk))) => {
                    buffer.put_slice(&chunk.split_to(chunk.len().min(buffer.remaining())));
                }
                ended => {
                    outcome = ended.map(|ended| ended.map(drop).map_err(io_error));
                    break;
                }
            }
        }
        // The next read returns an error again.
        if buffer.filled().len() > filled_before { Poll::Ready(Ok(())) } else { outcome }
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
        self.sender.stream.poll_write(cx, bytes).map_err(io_error)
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
