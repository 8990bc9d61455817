//! How much of RocksDB's write-ahead log and manifest was synced, in a file beside them.
//!
//! RocksDB treats a damaged or missing end of either file as a torn write and drops it, although it
//! may hold a vote, acknowledged entries or the reference to a table. This file records what must be
//! there. It is not synced itself: after a power cut or damage it claims less, or nothing.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;

pub(super) const FILE: &str = "synced";
/// The size of the file in a store from before 0.3.0. It grows with the first write of Raft's state, so
/// that a node which waits for its migration changes no format.
const SEQUENCE_BYTES: usize = 16;

/// Whether the file in `directory` has all four numbers.
fn is_extended(directory: &Path) -> bool {
    let file = fs::metadata(directory.join(FILE));
    file.is_ok_and(|file| file.is_file() && file.len() > SEQUENCE_BYTES as u64)
}

/// A durable prefix of a manifest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Manifest {
    number: u64,
    size_bytes: u64,
    crc: u32,
}

impl Manifest {
    /// Opens the manifest that `CURRENT` names, and returns its number too.
    fn open(directory: &Path) -> io::Result<(u64, File)> {
        let current = fs::read_to_string(directory.join("CURRENT"))?;
        let name = current.trim_end();
        let number = name.strip_prefix("MANIFEST-").and_then(|number| number.parse().ok());
        Ok((number.ok_or(io::ErrorKind::InvalidData)?, File::open(directory.join(name))?))
    }

    /// Extends the prefix by up to `max_bytes` of `file`.
    fn extended(mut self, mut file: &File, max_bytes: u64) -> io::Result<Self> {
        file.seek(SeekFrom::Start(self.size_bytes))?;
        let mut rest = file.take(max_bytes);
        let mut buffer = [0; 4096];
        while let count @ 1.. = rest.read(&mut buffer)? {
            self.crc = crc32c::crc32c_append(self.crc, &buffer[..count]);
            self.size_bytes += count as u64;
        }
        Ok(self)
    }

    /// The prefix that is durable now. Syncs only after a flush or a compaction has extended it.
    fn advanced(self, directory: &Path) -> io::Result<Self> {
        let (number, file) = Self::open(directory)?;
        let start = if number > self.number { Self { number, ..Self::default() } } else { self };
        let now = start.extended(&file, u64::MAX)?;
        if now != self {
            // RocksDB may not have synced what was just read.
            file.sync_data()?;
        }
        // `CURRENT` must durably name the new manifest before this file claims it.
        if now.number != self.number {
            File::open(directory)?.sync_all()?;
        }
        Ok(now)
    }
}

/// The content of the file: four numbers, each followed by its complement. An older file has only the
/// first.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Position {
    /// RocksDB's sequence number of the last synced write.
    pub(super) sequence: u64,
    manifest: Manifest,
}

impl Position {
    /// Reads the file in `directory`. A part that is missing or invalid claims nothing.
    pub(super) fn read(directory: &Path) -> Self {
        let Ok(file) = File::open(directory.join(FILE)) else { return Self::default() };
        let field = |at: u64| {
            let mut bytes = [0; 16];
            file.read_exact_at(&mut bytes, at * 16).ok()?;
            let bits = u128::from_be_bytes(bytes);
            // The complement keeps a damaged number from claiming more than was synced.
            Some((bits >> 64) as u64).filter(|number| !number == bits as u64)
        };
        let manifest =
            || Some(Manifest { number: field(1)?, size_bytes: field(2)?, crc: field(3)? as u32 });
        Self { sequence: field(0).unwrap_or(0), manifest: manifest().unwrap_or_default() }
    }

    /// Whether the current manifest starts with the synced prefix, or has replaced that manifest.
    pub(super) fn matches_manifest(&self, directory: &Path) -> io::Result<bool> {
        let (number, file) = Manifest::open(directory)?;
        let synced = self.manifest;
        let start = Manifest { number, ..Manifest::default() };
        Ok(number > synced.number || start.extended(&file, synced.size_bytes)? == synced)
    }

    fn encode(self) -> Vec<u8> {
        let Manifest { number, size_bytes, crc } = self.manifest;
        let fields = [self.sequence, number, size_bytes, crc.into()];
        fields.into_iter().flat_map(|field| [field, !field]).flat_map(u64::to_be_bytes).collect()
    }
}

/// The writer of the file.
#[derive(Debug)]
pub(super) struct Synced {
    directory: PathBuf,
    position: Mutex<Position>,
    is_extended: AtomicBool,
}

impl Synced {
    pub(super) fn new(directory: &Path) -> Self {
        let is_extended = AtomicBool::new(is_extended(directory));
        Self { directory: directory.to_owned(), position: Mutex::default(), is_extended }
    }

    /// Stores the manifest's prefix too from now on.
    pub(super) fn extend_format(&self) {
        self.is_extended.store(true, Ordering::Relaxed);
    }

    pub(super) fn position(&self) -> Position {
        *self.position.lock()
    }

    /// Records that everything up to `sequence` is synced. Also repairs the file.
    pub(super) fn note(&self, sequence: u64) {
        let mut position = self.position.lock();
        // Concurrent syncs can finish in any order.
        position.sequence = position.sequence.max(sequence);
        let advanced = position.manifest.advanced(&self.directory);
        let advanced = advanced.map(|manifest| position.manifest = manifest);
        let mut bytes = position.encode();
        if !self.is_extended.load(Ordering::Relaxed) {
            bytes.truncate(SEQUENCE_BYTES);
        }
        let path = self.directory.join(FILE);
        // Overwritten in place, because a crash after a truncation would lose the earlier claim.
        let file = File::options().write(true).create(true).truncate(false).open(path);
        let written = file.and_then(|file| file.write_all_at(&bytes, 0));
        // The file then claims less, and peers detect what it would have revealed.
        if let Err(error) = advanced.and(written) {
            tracing::debug!(%error, "cannot record the synced position of the metadata store");
        }
    }
}
