//! A page: an immutable object that lists consecutive chunks, so that the manifest stays small.

use std::ops::Range;

use bytes::Bytes;
use ottla_core::base::Offset;

use super::{
    chunk::{self, Chunk},
    codec::{self, Field, FormatError, fields, require},
    keys::ObjectId,
};

const MAGIC: [u8; 4] = *b"OTPG";

/// A manifest's entry for a page. It summarizes the chunks that retention has not dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageRef {
    pub(crate) object: ObjectId,
    pub(crate) crc: u32,
    /// How many chunks at the start of the object are dropped.
    pub(crate) skipped: u32,
    /// How many chunks follow those; at least one.
    pub(crate) count: u32,
    /// The first of them, which is the next to expire.
    pub(crate) first: Chunk,
    pub end_offset: Offset,
    /// The size of their batches.
    pub(crate) bytes: u64,
    pub(crate) max_timestamp_ms: i64,
    /// The maximum of [`Chunk::newest_ms`].
    pub(crate) newest_ms: i64,
}

fields!(PageRef {
    object,
    crc,
    skipped,
    count,
    first,
    end_offset,
    bytes,
    max_timestamp_ms,
    newest_ms,
});

impl PageRef {
    /// Encodes a page. `chunks` must not be empty.
    pub(crate) fn encode(object: ObjectId, chunks: &[Chunk]) -> (Self, Bytes) {
        let bytes = codec::seal(MAGIC, |out| chunks.to_vec().put(out));
        (Self::summarize(object, codec::stored_checksum(&bytes), 0, chunks), bytes)
    }

    pub(super) fn summarize(object: ObjectId, crc: u32, skipped: u32, chunks: &[Chunk]) -> Self {
        let max = |of: fn(&Chunk) -> i64| chunks.iter().map(of).max().unwrap_or(-1);
        Self {
            object,
            crc,
            skipped,
            count: chunks.len() as u32,
            first: chunks[0],
            end_offset: chunks[chunks.len() - 1].end_offset,
            bytes: chunks.iter().map(|chunk| chunk.bytes).sum(),
            max_timestamp_ms: max(|chunk| chunk.max_timestamp_ms),
            newest_ms: max(|chunk| chunk.newest_ms),
        }
    }

    pub(crate) fn offsets(&self) -> Range<Offset> {
        self.first.start_offset..self.end_offset
    }

    /// Verifies the page's object, and returns the chunks that are not dropped.
    pub(crate) fn decode(&self, bytes: &[u8]) -> Result<Vec<Chunk>, FormatError> {
        if codec::stored_checksum(bytes) != self.crc {
            return Err(FormatError::Checksum);
        }
        let mut chunks: Vec<Chunk> = codec::open(MAGIC, bytes, Field::take)?;
        chunk::check_entries(&chunks)?;
        require((self.skipped as usize) < chunks.len(), "number of chunks")?;
        chunks.drain(..self.skipped as usize);
        require(*self == Self::summarize(self.object, self.crc, self.skipped, &chunks), "summary")?;
        Ok(chunks)
    }
}
