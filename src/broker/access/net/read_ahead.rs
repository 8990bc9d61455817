//! A read buffer between a socket and rustls, which requests only 4 KiB per system call.
//!
//! The buffer exists only while data keeps arriving, so an idle connection owns none.

use std::{
    io::{self, IoSlice},
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

const BUFFER_BYTES: usize = 64 << 10;
/// Enough for a usual `ClientHello`.
const PEEK_BYTES: usize = 2 << 10;

/// Buffers the reads of a stream. Writes pass through.
#[derive(Debug)]
pub(super) struct ReadAhead<S> {
    stream: S,
    buffer: Vec<u8>,
    consumed: usize,
    /// Whether the last read filled its buffer, so that more data is probably waiting.
    expects_more: bool,
}

impl<S: AsyncRead + Unpin> ReadAhead<S> {
    pub(super) const fn new(stream: S) -> Self {
        Self { stream, buffer: Vec::new(), consumed: 0, expects_more: false }
    }

    /// Waits for data and returns it without consuming it. Empty at the end of the stream.
    pub(super) async fn peek(&mut self) -> io::Result<&[u8]> {
        if self.consumed == self.buffer.len() {
            std::future::poll_fn(|cx| self.poll_fill(cx, PEEK_BYTES)).await?;
        }
        Ok(&self.buffer[self.consumed..])
    }

    /// Refills the buffer, which must be consumed.
    fn poll_fill(&mut self, cx: &mut Context<'_>, capacity: usize) -> Poll<io::Result<()>> {
        self.consumed = 0;
        self.buffer.clear();
        self.buffer.reserve_exact(capacity);
        // `read_buf` is cancel safe, and reads into spare capacity without zeroing it.
        let read = pin!(self.stream.read_buf(&mut self.buffer)).poll(cx);
        self.expects_more = self.buffer.len() == self.buffer.capacity();
        self.release_if_idle();
        read.map_ok(drop)
    }

    fn release_if_idle(&mut self) {
        if self.consumed == self.buffer.len() && !self.expects_more {
            (self.buffer, self.consumed) = (Vec::new(), 0);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.consumed == this.buffer.len() {
            if !this.expects_more {
                ready!(Pin::new(&mut this.stream).poll_read(cx, out))?;
                this.expects_more = out.remaining() == 0;
                return Poll::Ready(Ok(()));
            }
            ready!(this.poll_fill(cx, BUFFER_BYTES))?;
        }
        let buffered = &this.buffer[this.consumed..];
        let length = buffered.len().min(out.remaining());
        out.put_slice(&buffered[..length]);
        this.consumed += length;
        this.release_if_idle();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures::FutureExt as _;
    use proptest::prelude::*;

    use super::*;

    /// Delivers one burst at a time, is not ready between bursts, and counts successful reads.
    struct Bursts {
        bursts: VecDeque<Vec<u8>>,
        reads: usize,
    }

    impl AsyncRead for Bursts {
        fn poll_read(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            out: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            let Some(burst) = self.bursts.front_mut() else { return Poll::Ready(Ok(())) };
            if burst.is_empty() {
                self.bursts.pop_front();
                return Poll::Pending;
            }
            let length = burst.len().min(out.remaining());
            out.put_slice(burst.drain(..length).as_slice());
            self.reads += 1;
            Poll::Ready(Ok(()))
        }
    }

    /// Reads to the end, `step` bytes at a time. Returns the data and the number of inner reads.
    fn read_all(bursts: Vec<Vec<u8>>, step: usize, peeks: bool) -> (Vec<u8>, usize) {
        let mut stream = ReadAhead::new(Bursts { bursts: bursts.into(), reads: 0 });
        let (mut all, mut space) = (Vec::new(), vec![0; step]);
        if peeks {
            assert!(!stream.peek().now_or_never().unwrap().unwrap().is_empty());
        }
        loop {
            match stream.read(&mut space).now_or_never().map(Result::unwrap) {
                Some(0) => return (all, stream.stream.reads),
                Some(length) => all.extend_from_slice(&space[..length]),
                None => assert_eq!(stream.buffer.capacity(), 0, "an idle stream owns a buffer"),
            }
            assert!(stream.buffer.capacity() <= BUFFER_BYTES);
        }
    }

    #[test]
    fn a_large_request_takes_one_read_per_buffer() {
        let (_, reads) = read_all(vec![vec![7; 1 << 20]], 4096, false);
        assert_eq!(reads, 17);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn data_passes_unchanged(
            lengths in prop::collection::vec(
                prop_oneof![1..100_000_usize, Just(PEEK_BYTES), Just(4096), Just(4096 + BUFFER_BYTES)],
                1..4,
            ),
            step in prop_oneof![100..5000_usize, Just(4096)],
            peeks: bool,
        ) {
            let burst = |length| (0..=250).cycle().take(length).collect::<Vec<u8>>();
            let bursts: Vec<_> = lengths.into_iter().map(burst).collect();
            prop_assert!(read_all(bursts.clone(), step, peeks).0 == bursts.concat());
        }
    }
}
