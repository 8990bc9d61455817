//! Writes to the end of a segment's `.log` file, and tracks the padding that direct writes leave.
//!
//! A direct write covers whole blocks. It starts with the batches that the file's last block already
//! has, and ends with zeros. The kernel writes a cached page in the same way, so a power cut has the
//! same effects: each sector is old or new, and both versions have the earlier batches.
//!
//! Invariants:
//! - A rewrite of a block changes only zeros.
//! - Padding is shorter than a block, and recovery truncates it like any torn write.

use std::{
    io::{self, IoSlice},
    ops::Range,
};

use super::journal::{Bug, is_planted};
use crate::log::fs::dir::{BLOCK_BYTES, File, read_exact_at};

const BLOCK: u64 = BLOCK_BYTES as u64;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// See the module. Every write and truncation of the file goes through it.
#[derive(Debug, Default)]
pub(in crate::log) struct FileEnd {
    /// The end of the last write's batches, or their start if it failed.
    position: u64,
    /// The file may have padding up to here.
    padded_to: u64,
    /// Whether a power cut may bring back padding that was removed.
    is_trim_unsynced: bool,
    /// The bytes before `position` in a padded block. Empty if they are unknown.
    last_block: Vec<u8>,
}

impl FileEnd {
    /// Whether the file may have padding, now or after a power cut.
    pub(super) const fn needs_trim(&self) -> bool {
        self.padded_to > self.position || self.is_trim_unsynced
    }

    /// Removes the padding, without a sync.
    pub(super) fn trim(&mut self, file: &dyn File) -> io::Result<()> {
        if self.padded_to > self.position {
            // Extending a file that has lost its end would hide the loss behind zeros.
            file.set_len(file.len_bytes()?.min(self.position))?;
            *self = Self { is_trim_unsynced: true, ..Self::default() };
        }
        Ok(())
    }

    /// Removes the padding so that no power cut brings it back.
    pub(super) fn trim_durably(&mut self, file: &dyn File) -> io::Result<()> {
        self.trim(file)?;
        file.sync_data()?;
        self.is_trim_unsynced = false;
        Ok(())
    }

    /// Prepares a write at `position`, and returns the known bytes before it in its block.
    fn start_write(&mut self, position: u64) -> Vec<u8> {
        let known = std::mem::take(&mut self.last_block);
        if std::mem::replace(&mut self.position, position) == position { known } else { Vec::new() }
    }

    /// Writes through the page cache.
    pub(super) fn write_cached(
        &mut self,
        file: &dyn File,
        position: u64,
        parts: &mut [IoSlice<'_>],
    ) -> io::Result<()> {
        let len_bytes: usize = parts.iter().map(|part| part.len()).sum();
        let before = self.start_write(position);
        if before.is_empty() {
            file.write_at(position, parts)?;
        } else {
            // The block is not cached, and the kernel would read it to change only a part.
            let mut whole = vec![IoSlice::new(&before)];
            whole.extend(parts.iter().map(|part| IoSlice::new(part)));
            whole.push(IoSlice::new(&ZEROS[(before.len() + len_bytes).min(BLOCK_BYTES)..]));
            file.write_at(position - before.len() as u64, &mut whole)?;
        }
        self.position += len_bytes as u64;
        Ok(())
    }

    /// Writes `bytes` of the segment to `direct`, another handle of `file`. `read` copies them from a
    /// position into `blocks`, which is aligned. Returns false if the file's last block is unreadable.
    pub(super) fn write_direct(
        &mut self,
        (file, direct): (&dyn File, &dyn File),
        bytes: Range<u64>,
        blocks: &mut [u8],
        read: impl Fn(u64, &mut [u8]),
    ) -> io::Result<bool> {
        let mut kept = (bytes.start % BLOCK) as usize;
        let (before, start) = (self.start_write(bytes.start), bytes.start - kept as u64);
        if is_planted(Bug::RewriteWithoutRecords) {
            blocks[..kept].fill(0);
        } else if before.len() == kept {
            blocks[..kept].copy_from_slice(&before);
        } else if read_exact_at(file, start, &mut blocks[..kept]).is_err() {
            return Ok(false);
        }
        // Before the write, which may fail halfway.
        self.padded_to = self.padded_to.max(bytes.end.next_multiple_of(BLOCK));
        let mut filled = 0;
        for at in (start..bytes.end).step_by(blocks.len()) {
            filled = blocks.len().min((bytes.end - at) as usize);
            let padded = filled.next_multiple_of(BLOCK_BYTES);
            read(at + kept as u64, &mut blocks[kept..filled]);
            blocks[filled..padded].fill(0);
            direct.write_at(at, &mut [IoSlice::new(&blocks[..padded])])?;
            kept = 0;
        }
        self.last_block = blocks[filled - filled % BLOCK_BYTES..filled].to_vec();
        self.position = bytes.end;
        Ok(true)
    }
}
