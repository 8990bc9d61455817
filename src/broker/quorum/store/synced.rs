//! Up to where the store's write-ahead log was synced, in a file beside it.
//!
//! RocksDB takes a damaged record for the torn end of its log, and drops it with all that follows: it
//! may be a vote, or entries that were acknowledged. What was synced must be there, though. The file
//! itself is not synced: after a power cut it may say less, or nothing.

use std::{fs::File, io, os::unix::fs::FileExt as _, path::Path};

pub(super) const FILE: &str = "synced";

#[derive(Debug)]
pub(super) struct Synced(File);

impl Synced {
    /// The file in `directory`, and the sequence number that it says.
    pub(super) fn open(directory: &Path) -> io::Result<(Self, u64)> {
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).truncate(false);
        let file = file.open(directory.join(FILE))?;
        let mut bytes = [0; 16];
        let said = match file.read_exact_at(&mut bytes, 0) {
            Ok(()) => u128::from_be_bytes(bytes),
            Err(_) => 0,
        };
        let (number, check) = ((said >> 64) as u64, said as u64);
        Ok((Self(file), if check == !number { number } else { 0 }))
    }

    /// Everything up to `number` was synced.
    pub(super) fn note(&self, number: u64) {
        let said = u128::from(number) << 64 | u128::from(!number);
        // Without it, damage is not noticed, and nothing else is amiss.
        let _ = self.0.write_all_at(&said.to_be_bytes(), 0);
    }
}
