//! Reads a `.log` file that may be missing, partly unreadable or corrupt.

use std::{
    io::{self, IoSlice},
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use ottla_core::{
    base::Offset,
    protocol::batch::{HEADER_BYTES, LENGTH_PREFIX_BYTES},
};
use parking_lot::Mutex;

use super::damage::unless_corrupt;
use crate::{
    error::{LogError, Operation},
    fs::{
        dir::{File, Open, parent},
        disk::Disk,
        read_only::{ReadAt, ReadOnly},
    },
    segment::{
        header,
        scan::{Found, Scan},
    },
};

const CHUNK_BYTES: usize = 1 << 20;
const BLOCK_BYTES: u64 = 4096;
/// A failing read can take seconds. After this many, failed reads are not retried block by block.
const FAILURES_MAX: u32 = 256;
const MAGIC_POSITION: usize = 16;

/// A file whose unreadable blocks read as zeros, so that the batches around them stay reachable.
#[derive(Debug)]
pub(crate) struct SuspectFile {
    file: Option<Arc<dyn File>>,
    pub(crate) path: String,
    pub(crate) len: u64,
    failures: AtomicU32,
    error: Mutex<Option<io::Error>>,
}

impl SuspectFile {
    /// A missing file is empty.
    pub(crate) fn open(disk: &Disk, path: String) -> Result<Arc<Self>, LogError> {
        let opened = disk.run(Operation::Open, &path, |dir| {
            Ok(dir.open(&path, Open::Existing).and_then(|file| Ok((file.len_bytes()?, file))))
        })?;
        let (len, file, error) = match opened {
            Ok((len, file)) => (len, Some(file), None),
            Err(error) => (0, None, (error.kind() != io::ErrorKind::NotFound).then_some(error)),
        };
        let failures = AtomicU32::new(error.is_some().into());
        Ok(Arc::new(Self { file, path, len, failures, error: Mutex::new(error) }))
    }

    /// Whether a read has failed so far. Fails if that takes the directory offline.
    pub(crate) fn is_unreadable(&self, disk: &Disk) -> Result<bool, LogError> {
        let error = self.error.lock().take();
        unless_corrupt(disk, error.map_or(Ok(()), |it| Err(disk.read_failed(&self.path, it))))?;
        Ok(self.failures.load(Relaxed) > 0)
    }

    pub(crate) fn scan(self: &Arc<Self>, bytes: Range<u64>) -> Scan {
        Scan::new(Arc::new(ReadOnly(Arc::clone(self))), bytes.start, bytes.end)
    }

    /// The part of `bytes` that is within the file.
    pub(crate) fn read(&self, bytes: Range<u64>) -> Vec<u8> {
        let mut buffer = vec![0; bytes.end.min(self.len).saturating_sub(bytes.start) as usize];
        self.fill(bytes.start, &mut buffer);
        buffer
    }

    /// `bytes` in parts of bounded size, each with its position.
    pub(crate) fn chunks(&self, bytes: Range<u64>) -> impl Iterator<Item = (u64, Vec<u8>)> {
        let end = bytes.end;
        bytes
            .step_by(CHUNK_BYTES)
            .map(move |at| (at, self.read(at..end.min(at + CHUNK_BYTES as u64))))
    }

    fn fill(&self, mut position: u64, mut buffer: &mut [u8]) {
        if self.try_fill(position, buffer) {
            return;
        }
        // One bad block fails the whole read, so the others are read one by one.
        while !buffer.is_empty() && self.failures.load(Relaxed) < FAILURES_MAX {
            let length = buffer.len().min((BLOCK_BYTES - position % BLOCK_BYTES) as usize);
            let (block, rest) = buffer.split_at_mut(length);
            self.try_fill(position, block);
            (position, buffer) = (position + length as u64, rest);
        }
    }

    fn try_fill(&self, position: u64, buffer: &mut [u8]) -> bool {
        let read = self.file.as_ref().map_or(Ok(0), |file| file.read_at(position, buffer));
        buffer[*read.as_ref().unwrap_or(&0)..].fill(0);
        let Err(error) = read else { return true };
        self.failures.fetch_add(1, Relaxed);
        *self.error.lock() = Some(error);
        false
    }

    /// Where the batch at `position` ends by its length field, if that is within the file.
    pub(crate) fn stated_end(&self, position: u64) -> Option<u64> {
        let body = position + LENGTH_PREFIX_BYTES as u64;
        let end = body + u64::from(u32::from_be_bytes(self.read(body - 4..body).try_into().ok()?));
        (position + HEADER_BYTES as u64..=self.len).contains(&end).then_some(end)
    }

    /// The next batch with a valid CRC within `offsets`, after the bad one at `position`.
    pub(crate) fn next_intact(
        self: &Arc<Self>,
        position: u64,
        offsets: &Range<Offset>,
    ) -> Option<Found> {
        // Records can imitate headers, so the bytes that are checksummed in vain are bounded.
        let mut budget = 2 * self.len;
        let mut intact_at = |at: u64, fixed: &[u8]| {
            let header = header::parse(fixed).ok()?;
            let end = at + header.size_bytes() as u64;
            let fits = offsets.start <= header.base_offset && header.next_offset() <= offsets.end;
            budget = budget.checked_sub(end - at).filter(|_| fits && end <= self.len)?;
            Some(self.scan(at..end).next_batch().ok()??.0)
        };
        // The length field is tried first, because records can contain whole batches.
        let stated = self.stated_end(position);
        let next = stated.and_then(|at| intact_at(at, &self.read(at..at + HEADER_BYTES as u64)));
        next.or_else(|| {
            (position + 1..self.len).step_by(CHUNK_BYTES).find_map(|from| {
                // The chunks overlap, so that a header across their boundary is found too.
                let chunk = self.read(from..from + (CHUNK_BYTES + HEADER_BYTES - 1) as u64);
                (from..)
                    .zip(chunk.windows(HEADER_BYTES))
                    .filter(|(_, fixed)| fixed[MAGIC_POSITION] == 2)
                    .find_map(|(at, fixed)| intact_at(at, fixed))
            })
        })
    }

    /// Copies everything from `position` on to the file `to`, and syncs it.
    pub(crate) fn save_tail(&self, disk: &Disk, position: u64, to: &str) -> Result<(), LogError> {
        disk.run(Operation::Write, to, |dir| {
            let copy = dir.open(to, Open::Truncated)?;
            for (at, chunk) in self.chunks(position..self.len) {
                copy.write_at(at - position, &mut [IoSlice::new(&chunk)])?;
            }
            copy.sync_data()?;
            // The original is truncated next, and a file's sync does not cover its name (fsync(2)).
            dir.sync_dir(parent(to))
        })
    }

    /// Writes `bytes` again, so that the next sync stores them. After a failed sync, Linux keeps the
    /// unwritten pages in its cache and marks them clean.
    pub(crate) fn rewrite(&self, disk: &Disk, bytes: Range<u64>) -> Result<(), LogError> {
        let Some(file) = &self.file else { return Ok(()) };
        let mut failures = self.failures.load(Relaxed);
        for (at, chunk) in self.chunks(bytes) {
            // Zeros must not replace a block that may become readable again.
            if std::mem::replace(&mut failures, self.failures.load(Relaxed)) == failures {
                let write = |_: &_| file.write_at(at, &mut [IoSlice::new(&chunk)]);
                disk.run(Operation::Write, &self.path, write)?;
            }
        }
        Ok(())
    }
}

impl ReadAt for SuspectFile {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.len.saturating_sub(position).min(buffer.len() as u64) as usize;
        self.fill(position, &mut buffer[..length]);
        Ok(length)
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        SimDir,
        fs::dir::{read_all, replace},
    };

    #[test]
    fn a_saved_tail_survives_a_power_cut() {
        for seed in 0..16 {
            let dir = SimDir::new();
            replace(&dir, "0.log", b"kept, cut").unwrap();
            let disk = Disk::new(Arc::new(dir.clone()));
            let file = SuspectFile::open(&disk, "0.log".to_owned()).unwrap();
            file.save_tail(&disk, 6, "0.log.6.torn").unwrap();
            dir.crash(seed);
            assert_eq!(read_all(&dir, "0.log.6.torn").unwrap(), b"cut");
        }
    }
}
