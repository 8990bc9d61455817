//! Holds a segment's newest bytes in memory, so that many small appends share one write to its file.
//!
//! The journal makes the buffered bytes durable. [`BufferedFile`] presents the file and its buffer as
//! one file, so readers need not know where the bytes are.
//!
//! Invariants:
//! - A buffer continues its file without a gap, and bytes leave it only after they were written.
//! - Every sync, truncation and other write of the file first writes the bytes buffered before it.
//! - The buffers of a directory stay within its [`BufferBudget`].

use std::{
    collections::VecDeque,
    io::{self, IoSlice},
    ops::Range,
    os::fd::BorrowedFd,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::journal::{Bug, is_planted};
use crate::fs::dir::File;

/// The memory that an append takes in addition to its bytes.
const CHUNK_OVERHEAD_BYTES: usize = 64;

/// The memory for the write buffers of one log directory.
#[derive(Debug, Default)]
pub(crate) struct BufferBudget {
    pub(crate) max_bytes: AtomicUsize,
    /// Whether buffers accept appends.
    pub(crate) is_open: AtomicBool,
    used_bytes: AtomicUsize,
}

impl BufferBudget {
    /// After `is_open` was cleared, a result of 0 stays valid until it is set again.
    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.load(SeqCst)
    }

    fn try_reserve(&self, bytes: usize) -> bool {
        // Counted before the check of `is_open`, for the guarantee of `used_bytes`.
        let used = self.used_bytes.fetch_add(bytes, SeqCst) + bytes;
        let fits = used <= self.max_bytes.load(SeqCst) && self.is_open.load(SeqCst);
        if !fits {
            self.release(bytes);
        }
        fits
    }

    fn release(&self, bytes: usize) {
        self.used_bytes.fetch_sub(bytes, SeqCst);
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct WriteBuffer {
    /// Never held over I/O.
    chunks: Mutex<VecDeque<Chunk>>,
    /// Held while the file is changed.
    writing: Mutex<()>,
    budget: Arc<BufferBudget>,
}

/// The bytes of one append.
#[derive(Debug, Clone)]
struct Chunk {
    position: u64,
    bytes: Bytes,
}

impl Chunk {
    const fn end(&self) -> u64 {
        self.position + self.bytes.len() as u64
    }

    const fn memory_bytes(&self) -> usize {
        self.bytes.len() + CHUNK_OVERHEAD_BYTES
    }
}

impl WriteBuffer {
    pub(crate) fn new(budget: &Arc<BufferBudget>) -> Arc<Self> {
        Arc::new(Self {
            chunks: Mutex::default(),
            writing: Mutex::default(),
            budget: Arc::clone(budget),
        })
    }

    /// The position of the first byte that is not in the file yet, if there is one.
    pub(crate) fn start(&self) -> Option<u64> {
        self.chunks.lock().front().map(|first| first.position)
    }

    /// The positions of the buffered bytes.
    fn bytes(&self) -> Range<u64> {
        let chunks = self.chunks.lock();
        chunks.front().zip(chunks.back()).map_or(0..0, |(first, last)| first.position..last.end())
    }

    /// Adds the bytes that belong at `position`, the end of the segment. Returns false if the budget
    /// does not allow that.
    pub(crate) fn push(&self, position: u64, parts: &[IoSlice<'_>]) -> bool {
        let len_bytes = parts.iter().map(|part| part.len()).sum();
        if !self.budget.try_reserve(len_bytes + CHUNK_OVERHEAD_BYTES) {
            return false;
        }
        let mut bytes = Vec::with_capacity(len_bytes);
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        let mut chunks = self.chunks.lock();
        assert!(chunks.back().is_none_or(|last| last.end() == position), "a buffer has no gaps");
        chunks.push_back(Chunk { position, bytes: bytes.into() });
        true
    }

    /// Copies the buffered part of a read. Returns how many bytes before it must come from the file,
    /// and how many were copied.
    pub(crate) fn read_at(&self, position: u64, into: &mut [u8]) -> (usize, usize) {
        let chunks = self.chunks.lock();
        let start = chunks.front().map_or(u64::MAX, |first| first.position);
        let in_file = start.saturating_sub(position).min(into.len() as u64) as usize;
        let mut filled = in_file;
        // Commits and consumers at the tail read the newest chunks.
        let first = chunks.iter().rposition(|chunk| chunk.position <= position).unwrap_or(0);
        for chunk in chunks.range(first..).filter(|chunk| chunk.end() > position) {
            if filled == into.len() {
                break;
            }
            let bytes = &chunk.bytes[(position + filled as u64 - chunk.position) as usize..];
            let length = bytes.len().min(into.len() - filled);
            into[filled..filled + length].copy_from_slice(&bytes[..length]);
            filled += length;
        }
        (in_file, filled - in_file)
    }

    /// Writes the buffered bytes to their file. After an error they stay in the buffer.
    pub(crate) fn write_to(&self, file: &dyn File) -> io::Result<()> {
        if self.start().is_none() {
            return Ok(());
        }
        let _writing = self.writing.lock();
        // The chunks stay in the buffer during the write, so readers find each byte in at least one
        // place. Appends continue meanwhile, and only the chunks that were written are removed.
        let chunks: Vec<_> = self.chunks.lock().iter().cloned().collect();
        let Some((first, last)) = chunks.first().zip(chunks.last()) else { return Ok(()) };
        let mut parts: Vec<_> = chunks.iter().map(|chunk| IoSlice::new(&chunk.bytes)).collect();
        file.write_at(first.position, &mut parts)?;
        self.remove_before(last.end());
        Ok(())
    }

    /// Writes an append that the empty buffer does not take.
    pub(crate) fn write_past(
        &self,
        file: &dyn File,
        position: u64,
        parts: &mut [IoSlice<'_>],
    ) -> io::Result<()> {
        let _writing = self.writing.lock();
        file.write_at(position, parts)
    }

    /// Drops the buffered bytes, whose file is gone.
    pub(crate) fn clear(&self) {
        let _writing = self.writing.lock();
        self.remove_before(u64::MAX);
    }

    /// `position` is the end of a chunk, or beyond all.
    fn remove_before(&self, position: u64) {
        let mut chunks = self.chunks.lock();
        let count = chunks.partition_point(|chunk| chunk.end() <= position);
        self.budget.release(chunks.drain(..count).map(|chunk| chunk.memory_bytes()).sum());
        if count > 0 && chunks.is_empty() {
            chunks.shrink_to_fit();
        }
    }
}

impl Drop for WriteBuffer {
    fn drop(&mut self) {
        self.clear();
    }
}

/// A segment's `.log` file, followed by its write buffer.
#[derive(Debug)]
pub(crate) struct BufferedFile {
    pub(crate) file: Arc<dyn File>,
    pub(crate) buffer: Arc<WriteBuffer>,
}

impl File for BufferedFile {
    fn write_at(&self, position: u64, parts: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.buffer.write_to(&*self.file)?;
        self.buffer.write_past(&*self.file, position, parts)
    }

    fn read_at(&self, position: u64, into: &mut [u8]) -> io::Result<usize> {
        // The buffer comes first, because bytes may move from it to the file at any time.
        let (in_file, copied) = self.buffer.read_at(position, into);
        let read =
            if in_file > 0 { self.file.read_at(position, &mut into[..in_file])? } else { 0 };
        Ok(if read < in_file { read } else { in_file + copied })
    }

    fn len_bytes(&self) -> io::Result<u64> {
        let buffered = self.buffer.bytes();
        let len_bytes = self.file.len_bytes()?;
        // A file that has lost its end must not look complete.
        Ok(if buffered.start <= len_bytes { buffered.end.max(len_bytes) } else { len_bytes })
    }

    fn set_len(&self, len_bytes: u64) -> io::Result<()> {
        self.buffer.write_to(&*self.file)?;
        let _writing = self.buffer.writing.lock();
        self.file.set_len(len_bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        if !is_planted(Bug::SyncWithoutBuffer) {
            self.buffer.write_to(&*self.file)?;
        }
        self.file.sync_data()
    }

    fn is_cached(&self, position: u64, length: usize) -> bool {
        let in_file = self.buffer.start().unwrap_or(u64::MAX).saturating_sub(position);
        in_file == 0 || self.file.is_cached(position, in_file.min(length as u64) as usize)
    }

    fn read_cached_at(&self, position: u64, into: &mut [u8]) -> bool {
        let (in_file, copied) = self.buffer.read_at(position, into);
        in_file + copied == into.len()
            && (in_file == 0 || self.file.read_cached_at(position, &mut into[..in_file]))
    }

    fn release_cache(&self, len_bytes: u64) {
        self.file.release_cache(len_bytes);
    }

    fn modified_ms(&self) -> Option<i64> {
        self.buffer.start().map_or_else(|| self.file.modified_ms(), |_| None)
    }

    /// It has only the bytes before [`WriteBuffer::start`].
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.file.descriptor()
    }
}
