//! Writes responses: large cached slices of records with `sendfile`, and everything else with
//! vectored writes, through a pooled buffer if it has to be copied.
//!
//! `sendfile` takes half the CPU of reading and writing, but it would wait for a disk on the
//! connection's task. Records that are not in memory are therefore read on their log directory's
//! threads. Small slices are gathered in the buffer with the headers between them, so that one write
//! sends many partitions. A client that does not read its response holds at most [`PROBE_BYTES`] of
//! it in memory once buffers are scarce.

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    ops::Range,
    pin::Pin,
    sync::Arc,
    task::{Poll, ready},
};

use bytes::{Buf, Bytes};
use ottla_core::base::{Blocking, BlockingStopped};
use ottla_limits::stall::RecordReader;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    time::{Instant, timeout_at},
};

use super::{
    budget::{BUFFER_BYTES, Buffer, Pool},
    frame::{PREFIX_BYTES, Pace},
    handler::{Part, RecordSource, Response},
    stream::Outgoing,
};

/// How much of a response is kept for a slow client when buffers are scarce.
const PROBE_BYTES: usize = 4 << 10;
/// From this size on records are sent from their file.
const SEND_FILE_MIN_BYTES: u64 = 16 << 10;
/// How much of a file is looked up in the page cache, and sent, at a time.
const SEND_FILE_MAX_BYTES: u64 = 128 << 10;
/// How many pieces one write takes.
const PIECES: usize = 64;
/// Encoded bytes up to this size are copied into the buffer after records, to save a piece.
const GATHER_MAX_BYTES: usize = 4 << 10;

/// Why a response could not be sent.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error("the client is not reading its response")]
    TooSlow,
    #[error("a response of {0} bytes exceeds the Kafka protocol's size limit")]
    TooLarge(u64),
    #[error("records could not be read: {0}")]
    Records(#[source] io::Error),
    /// A response that has started cannot omit its records, so only closing releases the client.
    #[error("a log directory's disk does not respond, and the client must find another replica")]
    DiskHangs,
    #[error(transparent)]
    Stopped(#[from] BlockingStopped),
    #[error(transparent)]
    Io(io::Error),
}

/// What writing needs besides the stream.
#[derive(Debug, Clone)]
pub(super) struct Means {
    pub(super) pool: Pool,
    pub(super) blocking: Blocking,
    pub(super) pace: Pace,
}

/// Sends `response` with its length prefix, and returns how many bytes that were. Calls
/// `progressed` whenever the stream has taken some.
pub(super) async fn write_response<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut Outgoing<S>,
    response: Response,
    means: &Means,
    progressed: impl Fn(),
) -> Result<u64, WriteError> {
    let length = response.len();
    let prefix = i32::try_from(length).map_err(|_| WriteError::TooLarge(length))?.to_be_bytes();
    let started = Instant::now();
    let mut cursor = Cursor::new(prefix, response, stream.sends_files());
    let total = length + PREFIX_BYTES as u64;
    let mut written = 0;
    while written < total {
        if let Some((records, position, length)) = cursor.cached_file() {
            let deadline = means.pace.deadline(started, written);
            let sent = timeout_at(deadline, send(stream, &*records, position, length)).await;
            let sent = sent.map_err(|_| WriteError::TooSlow)??;
            written += sent;
            cursor.position += sent;
            progressed();
            continue;
        }
        let mut step = cursor.fill(means).await?;
        while !step.is_done() {
            let deadline = means.pace.deadline(started, written);
            let moved = timeout_at(deadline, step.write(stream, &means.pool)).await;
            match moved.map_err(|_| WriteError::TooSlow)?.map_err(WriteError::Io)? {
                Moved::Bytes(moved) => {
                    written += moved as u64;
                    progressed();
                }
                Moved::Nothing => {
                    let probe = step.shrink();
                    let left = total - written;
                    debug_assert!(probe as u64 <= left, "the probe is part of the response");
                    cursor.seek(written + probe as u64);
                }
            }
        }
    }
    // A TLS stream may still hold the last records.
    let flushed = timeout_at(means.pace.deadline(started, written), stream.flush()).await;
    flushed.map_err(|_| WriteError::TooSlow)?.map_err(WriteError::Io)?;
    Ok(total)
}

/// Sends up to `length` bytes of records from their file.
async fn send<S>(
    stream: &Outgoing<S>,
    records: &dyn RecordSource,
    position: u64,
    length: usize,
) -> Result<u64, WriteError> {
    let (file, begin) = records.file().expect("Cursor::cached_file looked");
    match stream.send_file(file, begin + position, length).await.map_err(WriteError::Io)? {
        0 => Err(WriteError::Records(io::ErrorKind::UnexpectedEof.into())),
        sent => Ok(sent as u64),
    }
}

/// A place within a response.
struct Cursor {
    parts: Vec<Part>,
    readers: Vec<Arc<RecordReader>>,
    sends_files: bool,
    part: usize,
    /// Within that part.
    position: u64,
}

impl Cursor {
    fn new(prefix: [u8; PREFIX_BYTES], response: Response, sends_files: bool) -> Self {
        let (mut parts, readers) = response.into_parts();
        parts.insert(0, Part::Bytes(Bytes::copy_from_slice(&prefix)));
        Self { parts, readers, sends_files, part: 0, position: 0 }
    }

    /// Moves to `position` within the response and its prefix.
    fn seek(&mut self, position: u64) {
        self.part = 0;
        self.position = position;
        self.skip_done();
    }

    /// The records at this place, where they can be sent from their file: which bytes of them.
    fn cached_file(&mut self) -> Option<(Arc<dyn RecordSource>, u64, usize)> {
        self.skip_done();
        if !self.is_file_next() {
            return None;
        }
        let Part::Records(records) = self.parts.get(self.part)? else { return None };
        let left = records.len() - self.position;
        let length = usize::try_from(left.min(SEND_FILE_MAX_BYTES)).ok()?;
        let cached = records.is_cached(self.position, length);
        cached.then(|| (Arc::clone(records), self.position, length))
    }

    /// Whether enough records are at this place to be sent from their file.
    fn is_file_next(&self) -> bool {
        let Some(Part::Records(records)) = self.parts.get(self.part) else { return false };
        let left = records.len() - self.position;
        self.sends_files && left >= SEND_FILE_MIN_BYTES && records.file().is_some()
    }

    fn skip_done(&mut self) {
        while let Some(part) = self.parts.get(self.part).filter(|part| part.len() <= self.position)
        {
            self.position -= part.len();
            self.part += 1;
        }
    }

    /// Prepares the next step: as much as one buffer and one vectored write take.
    async fn fill(&mut self, means: &Means) -> Result<Step, WriteError> {
        let mut step = Step::default();
        let mut cold = Vec::new();
        let mut used = 0;
        while step.pieces.len() < PIECES {
            self.skip_done();
            let Some(part) = self.parts.get(self.part) else { break };
            let left = usize::try_from(part.len() - self.position).expect("within a response");
            let range = used..BUFFER_BYTES.min(used + left);
            match part {
                // Sent from its file next, if it can be.
                Part::Records(_) if !step.pieces.is_empty() && self.is_file_next() => break,
                Part::Records(_) if range.is_empty() => break,
                Part::Records(records) => {
                    let buffer = step.buffer.get_or_insert_with(|| means.pool.take());
                    if !records.read_cached_at(self.position, &mut buffer[range.clone()]) {
                        let (records, range) = (Arc::clone(records), range.clone());
                        cold.push(ColdRead { records, position: self.position, range });
                    }
                }
                Part::Bytes(bytes) => {
                    let at = bytes.len() - left;
                    let is_gathered = left <= GATHER_MAX_BYTES && range.len() == left;
                    let Some(buffer) = step.buffer.as_mut().filter(|_| is_gathered) else {
                        step.pieces.push_back(Piece::Memory(bytes.slice(at..)));
                        self.position += left as u64;
                        continue;
                    };
                    buffer[range.clone()].copy_from_slice(&bytes[at..]);
                }
            }
            used = range.end;
            self.position += range.len() as u64;
            match step.pieces.back_mut() {
                Some(Piece::Pooled(last)) => last.end = range.end,
                _ => step.pieces.push_back(Piece::Pooled(range)),
            }
        }
        if let Some(buffer) = step.buffer.take() {
            step.buffer = Some(read_cold(cold, buffer, &self.readers, &means.blocking).await?);
        }
        Ok(step)
    }
}

/// Records that must be read from a disk into `range` of the buffer.
struct ColdRead {
    records: Arc<dyn RecordSource>,
    position: u64,
    range: Range<usize>,
}

/// Performs `reads` in one job per thread pool.
async fn read_cold(
    mut reads: Vec<ColdRead>,
    mut buffer: Buffer,
    readers: &[Arc<RecordReader>],
    default: &Blocking,
) -> Result<Buffer, WriteError> {
    while let Some(first) = reads.first().map(|read| Arc::clone(&read.records)) {
        let threads = first.read_threads().unwrap_or(default);
        let shares_threads = |read: &mut ColdRead| {
            std::ptr::eq(read.records.read_threads().unwrap_or(default), threads)
        };
        let mut job = vec![reads.remove(0)];
        job.extend(reads.extract_if(.., shares_threads));
        let read = move || -> io::Result<Buffer> {
            for ColdRead { records, position, range } in job {
                records.read_at(position, &mut buffer[range])?;
            }
            Ok(buffer)
        };
        let read = match readers.iter().find(|reader| std::ptr::eq(&reader.threads, threads)) {
            Some(reader) => reader.run_in_time(read).await.ok_or(WriteError::DiskHangs)?,
            None => threads.run(read).await,
        };
        buffer = read?.map_err(WriteError::Records)?;
    }
    Ok(buffer)
}

enum Piece {
    Memory(Bytes),
    Pooled(Range<usize>),
}

/// What the next writes send.
#[derive(Default)]
struct Step {
    pieces: VecDeque<Piece>,
    buffer: Option<Buffer>,
}

enum Moved {
    Bytes(usize),
    /// The client takes nothing at the moment, and the buffer is needed elsewhere.
    Nothing,
}

impl Step {
    fn is_done(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Writes what the stream takes. Gives up instead of waiting where buffers are scarce.
    async fn write<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        pool: &Pool,
    ) -> io::Result<Moved> {
        let moved = std::future::poll_fn(|cx| {
            let mut slices = [IoSlice::new(&[]); PIECES];
            let mut count = 0;
            for (slice, piece) in slices.iter_mut().zip(&self.pieces) {
                *slice = IoSlice::new(piece.bytes(self.buffer.as_deref()));
                count += 1;
            }
            match Pin::new(&mut *stream).poll_write_vectored(cx, &slices[..count]) {
                Poll::Pending if self.buffer.is_some() && pool.is_scarce() => {
                    Poll::Ready(io::Result::Ok(Moved::Nothing))
                }
                other => Poll::Ready(Ok(Moved::Bytes(ready!(other)?))),
            }
        });
        let moved = moved.await?;
        match moved {
            Moved::Bytes(0) => Err(io::ErrorKind::WriteZero.into()),
            Moved::Bytes(bytes) => {
                self.advance(bytes);
                Ok(moved)
            }
            Moved::Nothing => Ok(moved),
        }
    }

    fn advance(&mut self, mut bytes: usize) {
        while bytes > 0 {
            let piece = self.pieces.front_mut().expect("no more was written than there was");
            let moved = piece.advance(bytes);
            bytes -= moved;
            if piece.is_empty() {
                self.pieces.pop_front();
            }
        }
        if !self.pieces.iter().any(|piece| matches!(piece, Piece::Pooled(_))) {
            self.buffer = None;
        }
    }

    /// Gives the buffer back and keeps a few bytes to try the stream with; returns how many.
    fn shrink(&mut self) -> usize {
        let Some(piece) = self.pieces.front() else { return 0 };
        let bytes = piece.bytes(self.buffer.as_deref());
        let probe = Bytes::copy_from_slice(&bytes[..bytes.len().min(PROBE_BYTES)]);
        let length = probe.len();
        self.pieces.clear();
        self.pieces.push_back(Piece::Memory(probe));
        self.buffer = None;
        length
    }
}

impl Piece {
    fn bytes<'a>(&'a self, buffer: Option<&'a [u8]>) -> &'a [u8] {
        match self {
            Self::Memory(bytes) => bytes,
            Self::Pooled(range) => &buffer.expect("kept while a piece needs it")[range.clone()],
        }
    }

    /// Drops up to `bytes` from the front; returns how many.
    fn advance(&mut self, bytes: usize) -> usize {
        match self {
            Self::Memory(memory) => {
                let moved = bytes.min(memory.len());
                memory.advance(moved);
                moved
            }
            Self::Pooled(range) => {
                let moved = bytes.min(range.len());
                range.start += moved;
                moved
            }
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Self::Memory(bytes) => bytes.is_empty(),
            Self::Pooled(range) => range.is_empty(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ottla_core::base::FurtherDelay;
    use ottla_limits::stall::READ_WAIT_MAX;
    use tokio::io::{BufWriter, duplex};

    use super::*;
    use crate::net::stream::split;

    #[tokio::test(start_paused = true)]
    async fn a_response_that_stays_in_the_stream_buffer_times_out() {
        let (_client, socket) = duplex(1);
        let (_, mut stream) = split(BufWriter::new(socket), None);
        let pace = Pace { grace: Duration::from_secs(30), bytes_per_second: 4096 };
        let means = Means { pool: Pool::new(1), blocking: Blocking::inline(), pace };
        let sent =
            write_response(&mut stream, Bytes::from_static(b"response").into(), &means, || ())
                .await;
        assert!(matches!(sent, Err(WriteError::TooSlow)), "{sent:?}");
    }

    struct Cold(Arc<RecordReader>);

    impl RecordSource for Cold {
        fn len(&self) -> u64 {
            100
        }

        fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
            Ok(())
        }

        fn is_cached(&self, _: u64, _: usize) -> bool {
            false
        }

        fn read_threads(&self) -> Option<&Blocking> {
            Some(&self.0.threads)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_that_hangs_fails_the_response_and_marks_its_disk() {
        let delay = FurtherDelay::default();
        delay.set(READ_WAIT_MAX * 2);
        let reader = Arc::new(RecordReader::new(Blocking::slowed(1, Duration::ZERO, delay)));
        let parts = vec![Part::Records(Arc::new(Cold(Arc::clone(&reader))))];
        let response = Response::with_readers(parts, vec![Arc::clone(&reader)]);
        let (_client, socket) = duplex(1_000);
        let pace = Pace { grace: Duration::from_secs(30), bytes_per_second: 4096 };
        let means = Means { pool: Pool::new(1), blocking: Blocking::inline(), pace };
        let sent = write_response(&mut split(socket, None).1, response, &means, || ()).await;
        assert!(matches!(sent, Err(WriteError::DiskHangs)), "{sent:?}");
        assert!(reader.is_stalled());
    }

    /// 100 copies of a byte, which are in memory unless they have threads.
    struct Repeated(u8, Option<Arc<Blocking>>);

    impl RecordSource for Repeated {
        fn len(&self) -> u64 {
            100
        }

        fn read_at(&self, _: u64, buffer: &mut [u8]) -> io::Result<()> {
            let thread = std::thread::current();
            let pool = if self.0 % 3 == 1 { "first" } else { "second" };
            assert!(self.1.is_none() || thread.name().unwrap().starts_with(pool));
            buffer.fill(self.0);
            Ok(())
        }

        fn is_cached(&self, _: u64, _: usize) -> bool {
            self.1.is_none()
        }

        fn read_threads(&self) -> Option<&Blocking> {
            self.1.as_deref()
        }
    }

    #[tokio::test]
    async fn many_small_slices_take_one_write_and_cold_ones_use_their_own_threads() {
        let pool = |name| Some(Arc::new(Blocking::threads(name, 1, 1).unwrap()));
        let pools = [None, pool("first"), pool("second")];
        let (mut parts, mut expected) = (Vec::new(), vec![0; PREFIX_BYTES]);
        for n in 0..=255u8 {
            parts.push(Part::Records(Arc::new(Repeated(n, pools[usize::from(n % 3)].clone()))));
            parts.push(Part::Bytes(vec![!n; 40].into()));
            expected.extend([n; 100].into_iter().chain([!n; 40]));
        }
        let pace = Pace { grace: Duration::from_secs(30), bytes_per_second: 4096 };
        let means = Means { pool: Pool::new(1), blocking: Blocking::inline(), pace };
        let mut step =
            Cursor::new([0; PREFIX_BYTES], Response::new(parts), true).fill(&means).await.unwrap();
        let mut written = Vec::new();
        step.write(&mut written, &means.pool).await.unwrap();
        assert!(step.is_done());
        assert_eq!(written, expected);
    }
}
