//! Walks over the batches of a segment by their headers.

use std::{cell::Cell, io, sync::Arc};

use ottla_core::protocol::batch::{HEADER_BYTES, Header};

use super::header;
use crate::{
    error::{Damage, LogError},
    fs::{dir::File, disk::Disk},
};

/// Enough for the headers of several small batches, or of one large one.
pub(crate) const HEADERS_BYTES: usize = 4096;
/// Whole batches are read in at least this much.
const BATCHES_BYTES: usize = 128 << 10;

/// A larger batch gets a buffer only after its CRC has shown that its length is right.
const UNCHECKED_MAX_BYTES: usize = 4 << 20;
/// The position within a batch of the first byte that its CRC covers.
const CRC_START: usize = 21;

thread_local! {
    /// The buffer of an earlier walk, so that a fetch neither allocates nor zeroes one.
    static SPARE: Cell<Option<Vec<u8>>> = const { Cell::new(None) };
}

/// At least `len` bytes of any content.
fn take_buffer(len: usize) -> Vec<u8> {
    if len <= HEADERS_BYTES || len > BATCHES_BYTES {
        return vec![0; len];
    }
    SPARE.take().filter(|spare| spare.len() >= len).unwrap_or_else(|| vec![0; len])
}

/// A batch and where it begins.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Found {
    pub(crate) position: u64,
    pub(crate) header: Header,
}

impl Found {
    /// The position after its last byte.
    pub(crate) fn end(&self) -> u32 {
        self.position as u32 + self.header.size_bytes() as u32
    }
}

/// Why a walk ended early.
#[derive(Debug)]
pub(crate) enum ScanFailure {
    Io(io::Error),
    Damaged { position: u64, damage: Damage },
}

impl ScanFailure {
    pub(crate) fn into_error(self, disk: &Disk, path: &str) -> LogError {
        match self {
            Self::Io(error) => disk.read_failed(path, error),
            // The caller knows whether a truncation explains it.
            Self::Damaged { position, damage } => {
                LogError::Corrupt { path: disk.absolute(path), position, damage }
            }
        }
    }
}

/// Yields headers until the end or the first failure.
#[derive(Debug)]
pub(crate) struct Scan {
    file: Arc<dyn File>,
    position: u64,
    end: u64,
    buffer: Vec<u8>,
    buffered_at: u64,
    /// How much of `buffer` comes from the file.
    buffered_bytes: usize,
    read_ahead_end: u64,
    failed: bool,
}

impl Scan {
    pub(crate) fn new(file: Arc<dyn File>, position: u64, end: u64) -> Self {
        Self {
            file,
            position,
            end,
            buffer: Vec::new(),
            buffered_at: 0,
            buffered_bytes: 0,
            read_ahead_end: end,
            failed: false,
        }
    }

    /// The position of the next batch.
    pub(crate) const fn position(&self) -> u64 {
        self.position
    }

    /// Reads ahead no further than the header at `position`.
    pub(crate) fn limit_read_ahead(&mut self, position: u64) {
        self.read_ahead_end = self.end.min(position + HEADER_BYTES as u64);
    }

    /// The next header, without moving past it.
    pub(crate) fn peek(&mut self) -> Result<Found, ScanFailure> {
        self.header(HEADERS_BYTES)
    }

    /// `len` bytes at `position`, read ahead by up to `ahead`.
    fn bytes(&mut self, position: u64, len: usize, ahead: usize) -> Result<&[u8], ScanFailure> {
        let torn = ScanFailure::Damaged { position: self.position, damage: Damage::Torn };
        if position + len as u64 > self.end {
            return Err(torn);
        }
        let buffered = self.buffered_at..self.buffered_at + self.buffered_bytes as u64;
        if position < buffered.start || position + len as u64 > buffered.end {
            let wanted =
                len.max(self.read_ahead_end.saturating_sub(position).min(ahead as u64) as usize);
            // The buffered start of the range moves to the front, so that it is not read twice.
            let kept = if buffered.contains(&position) { buffered.end - position } else { 0 };
            let (from, kept) = (position + kept, kept as usize);
            let tail = self.buffered_bytes - kept..self.buffered_bytes;
            if wanted > self.buffer.len() {
                let former = std::mem::replace(&mut self.buffer, take_buffer(wanted));
                self.buffer[..kept].copy_from_slice(&former[tail]);
            } else {
                self.buffer.copy_within(tail, 0);
            }
            // The buffer counts as empty until the read succeeds, because its bytes have moved.
            (self.buffered_at, self.buffered_bytes) = (position, 0);
            let read = self.file.read_at(from, &mut self.buffer[kept..wanted]);
            let read = kept + read.map_err(ScanFailure::Io)?;
            self.buffered_bytes = read;
            if read < len {
                return Err(torn);
            }
        }
        let start = (position - self.buffered_at) as usize;
        Ok(&self.buffer[start..start + len])
    }

    fn header(&mut self, ahead: usize) -> Result<Found, ScanFailure> {
        let position = self.position;
        let header = header::parse(self.bytes(position, HEADER_BYTES, ahead)?)
            .map_err(|damage| ScanFailure::Damaged { position, damage })?;
        let next = position + header.size_bytes() as u64;
        if next > self.end {
            return Err(ScanFailure::Damaged { position, damage: Damage::Torn });
        }
        Ok(Found { position, header })
    }

    /// The next batch's header, after checking its CRC in a buffer of fixed size.
    pub(crate) fn next_checked(&mut self) -> Result<Option<Found>, ScanFailure> {
        if self.position >= self.end {
            return Ok(None);
        }
        let found = self.header(BATCHES_BYTES)?;
        self.check_crc(&found)?;
        self.position += found.header.size_bytes() as u64;
        Ok(Some(found))
    }

    /// The batch's header must be in the buffer.
    fn check_crc(&mut self, &Found { position, header }: &Found) -> Result<(), ScanFailure> {
        let damaged = |damage| ScanFailure::Damaged { position, damage };
        let buffered = &self.buffer[(position - self.buffered_at) as usize..self.buffered_bytes];
        if let Some(batch) = buffered.get(..header.size_bytes()) {
            return header.check_crc(batch).map_err(|error| damaged(error.into()));
        }
        // The length field may be damaged, so it must not decide the size of a buffer.
        let mut crc = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
        crc.update(&buffered[CRC_START..]);
        let end = position + header.size_bytes() as u64;
        for at in (position + buffered.len() as u64..end).step_by(BATCHES_BYTES) {
            crc.update(self.bytes(at, BATCHES_BYTES.min((end - at) as usize), BATCHES_BYTES)?);
        }
        let (stored, computed) = (header.crc, crc.finalize() as u32);
        if stored == computed { Ok(()) } else { Err(damaged(Damage::Crc { stored, computed })) }
    }

    /// The next whole batch, after checking its CRC. `None` at the end.
    pub(crate) fn next_batch(&mut self) -> Result<Option<(Found, &[u8])>, ScanFailure> {
        if self.position >= self.end || self.failed {
            return Ok(None);
        }
        let found = self.header(BATCHES_BYTES)?;
        let (position, len) = (found.position, found.header.size_bytes());
        if len > UNCHECKED_MAX_BYTES {
            self.check_crc(&found)?;
        }
        self.bytes(position, len, BATCHES_BYTES)?;
        let start = (position - self.buffered_at) as usize;
        let checked = found.header.check_crc(&self.buffer[start..start + len]);
        checked.map_err(|error| ScanFailure::Damaged { position, damage: error.into() })?;
        self.position += len as u64;
        Ok(Some((found, &self.buffer[start..start + len])))
    }
}

impl Drop for Scan {
    fn drop(&mut self) {
        if (HEADERS_BYTES + 1..=BATCHES_BYTES).contains(&self.buffer.len()) {
            // Fails only while the thread exits.
            let _ = SPARE.try_with(|spare| spare.set(Some(std::mem::take(&mut self.buffer))));
        }
    }
}

impl Iterator for Scan {
    type Item = Result<Found, ScanFailure>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.position >= self.end || self.failed {
            return None;
        }
        let found = self.header(HEADERS_BYTES);
        match &found {
            Ok(found) => self.position += found.header.size_bytes() as u64,
            Err(_) => self.failed = true,
        }
        Some(found)
    }
}
