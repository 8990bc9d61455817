//! The codec of the files that src/broker/log/write/journal/journal.md specifies. No I/O.

use bytes::Buf as _;
use ottla_core::base::{Offset, TopicId};
use uuid::Uuid;

use crate::error::Damage;

/// The unit of all writes, which suits direct I/O on any disk.
pub(super) const BLOCK_BYTES: usize = 4096;
pub(super) const FRAME_HEADER_BYTES: usize = 16;
/// No frame has more bytes of entries. This bounds the memory for writing and for replay.
pub(super) const ENTRIES_MAX_BYTES: usize = 4 << 20;
/// The size of an append entry without its data, for the longest log name.
pub(super) const ENTRY_OVERHEAD_MAX_BYTES: usize = 2 + 255 + 16 + 16;

const MAGIC: &[u8; 8] = b"OTTLAJNL";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 40;
const APPEND: u8 = 1;
const DISCARD: u8 = 2;

/// The start of a file that is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) generation: u64,
    pub(super) salt: u64,
    /// The length of the previous generation if it was still in use, or else 0.
    pub(super) previous_bytes: u64,
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend(VERSION.to_be_bytes());
        for field in [self.generation, self.salt, self.previous_bytes] {
            bytes.extend(field.to_be_bytes());
        }
        bytes.extend(crc_fast::crc32_iscsi(&bytes).to_be_bytes());
        bytes
    }

    /// `None` for a free file.
    pub(super) fn decode(block: &[u8]) -> Result<Option<Self>, Damage> {
        let mut bytes = block.get(..HEADER_BYTES).ok_or(Damage::Journal)?;
        if bytes.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let crc = crc_fast::crc32_iscsi(&bytes[..HEADER_BYTES - 4]);
        let is_known = bytes.get_u64().to_be_bytes() == *MAGIC && bytes.get_u32() == VERSION;
        let (generation, salt, previous_bytes) =
            (bytes.get_u64(), bytes.get_u64(), bytes.get_u64());
        if !is_known || bytes.get_u32() != crc {
            return Err(Damage::Journal);
        }
        Ok(Some(Self { generation, salt, previous_bytes }))
    }
}

/// The place in a segment's `.log` file where bytes were appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Place<'a> {
    pub(super) log: &'a str,
    pub(super) topic_id: TopicId,
    pub(super) base: Offset,
    pub(super) position: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry<'a> {
    Append(Place<'a>, &'a [u8]),
    /// Cancels the log's earlier entries for segments whose base offset is below `below`.
    Discard {
        log: &'a str,
        below: Offset,
    },
}

/// Builds frames in one reused buffer, aligned for direct I/O.
#[derive(Debug, Default)]
pub(super) struct FrameBuilder {
    buffer: Vec<u8>,
    /// The aligned position in `buffer` at which the frame starts.
    start: usize,
    entries_bytes: usize,
}

impl FrameBuilder {
    pub(super) const fn entries_bytes(&self) -> usize {
        self.entries_bytes
    }

    /// Drops all entries after the first `entries_bytes`.
    pub(super) const fn truncate(&mut self, entries_bytes: usize) {
        assert!(entries_bytes <= self.entries_bytes, "truncation does not extend a frame");
        self.entries_bytes = entries_bytes;
    }

    /// Adds an append entry, and returns its data for the caller to fill.
    pub(super) fn append(&mut self, place: Place<'_>, len_bytes: u32) -> &mut [u8] {
        self.put_kind(APPEND, place.log);
        self.put(place.topic_id.0.as_bytes());
        self.put(&place.base.0.to_be_bytes());
        self.put(&place.position.to_be_bytes());
        self.put(&len_bytes.to_be_bytes());
        self.extend(len_bytes as usize)
    }

    pub(super) fn discard(&mut self, log: &str, below: Offset) {
        self.put_kind(DISCARD, log);
        self.put(&below.0.to_be_bytes());
    }

    /// Returns the frame, padded to whole blocks, and starts the next one.
    pub(super) fn finish(&mut self, salt: u64) -> &[u8] {
        let entries_bytes = std::mem::take(&mut self.entries_bytes);
        assert!(entries_bytes <= ENTRIES_MAX_BYTES, "replay rejects a larger frame");
        let frame = self.blocks(frame_bytes(entries_bytes));
        let (header, rest) = frame.split_at_mut(FRAME_HEADER_BYTES);
        let (entries, padding) = rest.split_at_mut(entries_bytes);
        // The buffer is reused, so it still has bytes of earlier frames.
        padding.fill(0);
        header.copy_from_slice(&frame_header(salt, entries));
        frame
    }

    /// Aligned blocks that hold `prefix` and then zeros. Overwrites any unfinished frame.
    pub(super) fn padded(&mut self, prefix: &[u8], len_bytes: usize) -> &[u8] {
        let blocks = self.blocks(len_bytes);
        blocks.fill(0);
        blocks[..prefix.len()].copy_from_slice(prefix);
        blocks
    }

    fn put_kind(&mut self, kind: u8, log: &str) {
        self.put(&[kind, u8::try_from(log.len()).expect("a log's name is a file name")]);
        self.put(log.as_bytes());
    }

    fn put(&mut self, bytes: &[u8]) {
        self.extend(bytes.len()).copy_from_slice(bytes);
    }

    fn extend(&mut self, len_bytes: usize) -> &mut [u8] {
        let from = FRAME_HEADER_BYTES + self.entries_bytes;
        self.entries_bytes += len_bytes;
        &mut self.blocks(from + len_bytes)[from..]
    }

    /// The first `len_bytes` of the aligned buffer, which keeps its content when it grows.
    fn blocks(&mut self, len_bytes: usize) -> &mut [u8] {
        if self.start + len_bytes > self.buffer.len() {
            // A `Vec<u8>` is not aligned to a block, so it gets spare bytes and the frame starts
            // within it.
            let mut grown = vec![0; len_bytes.next_power_of_two() + 2 * BLOCK_BYTES];
            let start = grown.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
            let kept = &self.buffer[self.start..];
            grown[start..start + kept.len()].copy_from_slice(kept);
            (self.buffer, self.start) = (grown, start);
        }
        &mut self.buffer[self.start..self.start + len_bytes]
    }
}

/// The size of a frame on disk.
pub(super) const fn frame_bytes(entries_bytes: usize) -> usize {
    (FRAME_HEADER_BYTES + entries_bytes).next_multiple_of(BLOCK_BYTES)
}

/// The header of a frame with these entries.
pub(super) fn frame_header(salt: u64, entries: &[u8]) -> [u8; FRAME_HEADER_BYTES] {
    let mut header = [0; FRAME_HEADER_BYTES];
    header[..8].copy_from_slice(&salt.to_be_bytes());
    header[8..12].copy_from_slice(&(entries.len() as u32).to_be_bytes());
    header[12..].copy_from_slice(&crc_fast::crc32_iscsi(entries).to_be_bytes());
    header
}

/// The length and CRC of a frame's entries, if `header` starts a frame with this salt.
pub(super) fn decode_frame_header(
    header: &[u8; FRAME_HEADER_BYTES],
    salt: u64,
) -> Option<(usize, u32)> {
    let mut bytes = &header[..];
    let (found, len_bytes, crc) = (bytes.get_u64(), bytes.get_u32() as usize, bytes.get_u32());
    (found == salt && (1..=ENTRIES_MAX_BYTES).contains(&len_bytes)).then_some((len_bytes, crc))
}

/// Decodes the first entry and advances `bytes` past it.
pub(super) fn decode_entry<'a>(bytes: &mut &'a [u8]) -> Option<Entry<'a>> {
    let (kind, name_bytes) = (bytes.try_get_u8().ok()?, bytes.try_get_u8().ok()?);
    let log = std::str::from_utf8(bytes.split_off(..usize::from(name_bytes))?).ok()?;
    match kind {
        APPEND => {
            let topic_id = TopicId(Uuid::from_u128(bytes.try_get_u128().ok()?));
            let base = Offset(bytes.try_get_i64().ok()?);
            let (position, len_bytes) = (bytes.try_get_u32().ok()?, bytes.try_get_u32().ok()?);
            let data = bytes.split_off(..len_bytes as usize)?;
            Some(Entry::Append(Place { log, topic_id, base, position }, data))
        }
        DISCARD => Some(Entry::Discard { log, below: Offset(bytes.try_get_i64().ok()?) }),
        _ => None,
    }
}
