//! Reads one open file from a position, and detects that it was truncated or rewritten.

use std::{
    fs::{File, Metadata},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    time::{SystemTime, UNIX_EPOCH},
};

use flate2::Crc;

use super::offset::{Fingerprint, Offset};

const READ_BYTES: usize = 256 << 10;
/// How many bytes at the start of a file, and before a position, identify its contents. Stored
/// checksums depend on it.
const SAMPLE_BYTES: usize = 1024;

pub(super) fn nanos(time: io::Result<SystemTime>) -> Option<u64> {
    time.ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos().try_into().ok()
}

pub(super) fn is_same_file(a: &Metadata, b: &Metadata) -> bool {
    (a.dev(), a.ino()) == (b.dev(), b.ino())
}

/// Returns fewer than `length` bytes only at the end of the file.
fn read_at(file: &File, position: u64, length: usize) -> io::Result<Vec<u8>> {
    let (mut bytes, mut count) = (vec![0; length], 0);
    while count < length {
        match file.read_at(&mut bytes[count..], position + count as u64)? {
            0 => break,
            more => count += more,
        }
    }
    bytes.truncate(count);
    Ok(bytes)
}

/// The number of lines in `prefix`, if `whole` starts with all of its bytes.
pub(super) fn lines_in_prefix(prefix: &File, whole: &File) -> io::Result<Option<u64>> {
    let (mut position, mut lines) = (0, 0);
    loop {
        let bytes = read_at(prefix, position, READ_BYTES)?;
        if bytes.is_empty() {
            return Ok(Some(lines.max(u64::from(position > 0))));
        }
        if bytes != read_at(whole, position, bytes.len())? {
            return Ok(None);
        }
        lines += bytes.iter().map(|byte| u64::from(*byte == b'\n')).sum::<u64>();
        position += bytes.len() as u64;
    }
}

pub(super) struct Reader {
    pub(super) file: File,
    /// As of the last read.
    pub(super) metadata: Metadata,
    /// The first bytes of the file.
    head: Vec<u8>,
    /// At least a sample of the consumed bytes, and then the unread ones.
    buffer: Vec<u8>,
    /// The start of the unread bytes in `buffer`.
    start: usize,
    position: u64,
}

impl Reader {
    pub(super) fn new(file: File) -> io::Result<Self> {
        let (metadata, head) = (file.metadata()?, read_at(&file, 0, SAMPLE_BYTES)?);
        Ok(Self { file, metadata, head, buffer: Vec::new(), start: 0, position: 0 })
    }

    /// Moves to `position`, unless the file is shorter.
    pub(super) fn seek(&mut self, position: u64) -> io::Result<bool> {
        let length = position.min(SAMPLE_BYTES as u64) as usize;
        let sample = read_at(&self.file, position - length as u64, length)?;
        let exists = sample.len() == length && self.head.len() >= length;
        if exists {
            (self.buffer, self.start, self.position) = (sample, length, position);
        }
        Ok(exists)
    }

    pub(super) const fn position(&self) -> u64 {
        self.position
    }

    pub(super) fn head(&self) -> &[u8] {
        &self.head
    }

    /// The last bytes before the position.
    pub(super) fn consumed(&self) -> &[u8] {
        &self.buffer[self.start.saturating_sub(SAMPLE_BYTES)..self.start]
    }

    pub(super) fn unread(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    pub(super) const fn consume(&mut self, bytes: usize) {
        self.start += bytes;
        self.position += bytes as u64;
    }

    pub(super) fn checksum(&self) -> u32 {
        let mut crc = Crc::new();
        crc.update(&self.head[..self.consumed().len()]);
        crc.update(self.consumed());
        crc.sum()
    }

    pub(super) fn offset(&self) -> Offset {
        let fingerprint = Fingerprint {
            inode: self.metadata.ino(),
            checksum: self.checksum(),
            modified_ns: nanos(self.metadata.modified()).unwrap_or(0),
        };
        Offset { position: self.position, fingerprint: Some(fingerprint) }
    }

    /// Reads more bytes and returns their number, or `None` if the earlier ones may have changed.
    pub(super) fn fill(&mut self) -> io::Result<Option<usize>> {
        let metadata = self.file.metadata()?;
        let end = self.position + self.unread().len() as u64;
        let tail = &self.buffer[self.buffer.len().saturating_sub(SAMPLE_BYTES)..];
        // One read returns the old tail and the new bytes, so no truncation can come between them.
        let mut bytes = vec![0; tail.len() + READ_BYTES];
        let count = self.file.read_at(&mut bytes, end - tail.len() as u64)?;
        let Some(new) = bytes[..count].strip_prefix(tail) else { return Ok(None) };
        let head = read_at(&self.file, 0, SAMPLE_BYTES)?;
        let read = (end + new.len() as u64).min(SAMPLE_BYTES as u64) as usize;
        // An empty file has no bytes to compare, but may have been filled, copied and truncated.
        let was_used =
            self.head.is_empty() && nanos(metadata.modified()) != nanos(self.metadata.modified());
        if head.len() < read || !head.starts_with(&self.head) || was_used {
            return Ok(None);
        }
        let obsolete = self.start.saturating_sub(SAMPLE_BYTES);
        self.buffer.drain(..obsolete);
        self.buffer.extend_from_slice(new);
        (self.start, self.head) = (self.start - obsolete, head);
        // An empty read keeps the time, so that it never passes the creation of an unread copy.
        if !new.is_empty() {
            self.metadata = metadata;
        }
        Ok(Some(new.len()))
    }
}
