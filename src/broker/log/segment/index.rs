//! Sparse indexes in Kafka's format: entries of fixed size in the order of offsets.
//!
//! An index is not held in memory: a lookup searches the file by positional reads, a block at a
//! time. Only the newest entries wait in memory until enough have gathered to be worth a write.
//! That is safe, as recovery rebuilds the indexes of every segment that may have lost any.

use std::io::IoSlice;

use crate::{
    error::Damage,
    fs::dir::{File, read_exact_at},
};

/// Entries that wait in memory before they are written.
const MAX_PENDING: usize = 128;
/// Entries read at once while searching.
const BLOCK_ENTRIES: u32 = 512;

/// An entry of an index.
pub(crate) trait IndexEntry: Copy {
    const BYTES: usize;
    fn encode(self, into: &mut Vec<u8>);
    fn decode(bytes: &[u8]) -> Self;
}

/// `.index`: a batch's last offset, relative to the segment, and where the batch starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OffsetEntry {
    pub(crate) relative: u32,
    pub(crate) position: u32,
}

/// `.timeindex`: the highest timestamp so far and the last offset of the batch that has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeEntry {
    pub(crate) timestamp_ms: i64,
    pub(crate) relative: u32,
}

fn number<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut part = [0; N];
    part.copy_from_slice(&bytes[at..at + N]);
    part
}

impl IndexEntry for OffsetEntry {
    const BYTES: usize = 8;

    fn encode(self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.relative.to_be_bytes());
        into.extend_from_slice(&self.position.to_be_bytes());
    }

    fn decode(bytes: &[u8]) -> Self {
        Self {
            relative: u32::from_be_bytes(number(bytes, 0)),
            position: u32::from_be_bytes(number(bytes, 4)),
        }
    }
}

impl IndexEntry for TimeEntry {
    const BYTES: usize = 12;

    fn encode(self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.timestamp_ms.to_be_bytes());
        into.extend_from_slice(&self.relative.to_be_bytes());
    }

    fn decode(bytes: &[u8]) -> Self {
        Self {
            timestamp_ms: i64::from_be_bytes(number(bytes, 0)),
            relative: u32::from_be_bytes(number(bytes, 8)),
        }
    }
}

/// What is known in memory of one index file.
#[derive(Debug, Clone)]
pub(crate) struct SparseIndex<E> {
    /// Entries in the file.
    written: u32,
    /// Entries after those.
    pending: Vec<E>,
    last: Option<E>,
}

impl<E> Default for SparseIndex<E> {
    fn default() -> Self {
        Self { written: 0, pending: Vec::new(), last: None }
    }
}

impl<E: IndexEntry> SparseIndex<E> {
    /// An index whose file holds `len_bytes`; its last entry is read.
    pub(crate) fn load(file: &dyn File, len_bytes: u64) -> std::io::Result<Result<Self, Damage>> {
        let size = E::BYTES as u64;
        if !len_bytes.is_multiple_of(size) || len_bytes / size > u64::from(u32::MAX) {
            return Ok(Err(Damage::Format));
        }
        let written = (len_bytes / size) as u32;
        let mut index = Self { written, pending: Vec::new(), last: None };
        if written > 0 {
            index.last = read_entries(file, written - 1, 1)?.pop();
        }
        Ok(Ok(index))
    }

    pub(crate) fn len(&self) -> u32 {
        self.written + self.pending.len() as u32
    }

    /// The number of entries in the file.
    pub(crate) const fn written(&self) -> u32 {
        self.written
    }

    pub(crate) fn len_bytes(&self) -> u64 {
        u64::from(self.len()) * E::BYTES as u64
    }

    pub(crate) fn last(&self) -> Option<E> {
        self.last
    }

    /// Adds an entry. Returns whether enough are pending to be worth a write.
    pub(crate) fn push(&mut self, entry: E) -> bool {
        self.pending.push(entry);
        self.last = Some(entry);
        self.pending.len() >= MAX_PENDING
    }

    /// The entries that are not in the file yet, to be written without holding the segment's lock.
    pub(crate) fn unwritten(&self) -> Option<Unwritten> {
        if self.pending.is_empty() {
            return None;
        }
        let mut bytes = Vec::with_capacity(self.pending.len() * E::BYTES);
        for entry in &self.pending {
            entry.encode(&mut bytes);
        }
        let position = u64::from(self.written) * E::BYTES as u64;
        Some(Unwritten { position, bytes, entries_after: self.len() })
    }

    /// Encodes an index that has no file yet, and counts its entries as written.
    pub(crate) fn take_file(&mut self) -> Vec<u8> {
        self.unwritten()
            .inspect(|all| self.handle_written(all))
            .map_or_else(Vec::new, |all| all.bytes)
    }

    pub(crate) fn handle_written(&mut self, written: &Unwritten) {
        let count = written.entries_after.saturating_sub(self.written);
        self.pending = self.pending.split_off(count as usize);
        self.written += count;
    }

    /// Keeps the first entries that satisfy `keep`, in memory and in the file. If the file is
    /// unreadable, keeps none and returns `false`.
    pub(crate) fn truncate(
        &mut self,
        file: &dyn File,
        keep: impl Fn(&E) -> bool,
    ) -> std::io::Result<bool> {
        let kept = self.pending.iter().take_while(|entry| keep(entry)).count();
        self.pending.truncate(kept);
        self.last = self.pending.last().copied();
        // Pending entries follow the file's, so if one of them stays, the whole file does.
        if kept > 0 || self.written == 0 {
            return Ok(true);
        }
        let found = last_in_file(file, self.written, None, &keep).ok();
        self.written = found.flatten().map_or(0, |(number, _)| number + 1);
        self.last = found.flatten().map(|(_, entry)| entry);
        file.set_len(u64::from(self.written) * E::BYTES as u64)?;
        Ok(found.is_some())
    }

    /// Searches memory for the last entry that satisfies `below`, which must hold for a prefix of
    /// the entries.
    pub(crate) fn search(&self, below: impl Fn(&E) -> bool) -> Search<E> {
        // `last` is known even if nothing is pending, so a search at the tail reads no file.
        if let Some(last) = self.last.filter(&below) {
            return Search::Done(Some((self.len() - 1, last)));
        }
        match self.pending.partition_point(below).checked_sub(1) {
            Some(at) => Search::Done(Some((self.written + at as u32, self.pending[at]))),
            None if self.written == 0 => Search::Done(None),
            None => Search::InFile { entries: self.written },
        }
    }
}

/// Encoded entries and their place in the index file.
#[derive(Debug)]
pub(crate) struct Unwritten {
    pub(crate) position: u64,
    bytes: Vec<u8>,
    /// How many entries the file has once they are written.
    entries_after: u32,
}

impl Unwritten {
    pub(crate) fn write(&self, file: &dyn File) -> std::io::Result<()> {
        file.write_at(self.position, &mut [IoSlice::new(&self.bytes)])
    }
}

/// The result of a search in memory.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Search<E> {
    /// The entry and its number, if any matches.
    Done(Option<(u32, E)>),
    /// [`last_in_file`] must search this many entries.
    InFile { entries: u32 },
}

/// The last of the file's first `count` entries that satisfies `below`, and its number. If that is
/// within a block after entry number `hint`, the search takes one read.
pub(crate) fn last_in_file<E: IndexEntry>(
    file: &dyn File,
    count: u32,
    hint: Option<u32>,
    below: impl Fn(&E) -> bool,
) -> std::io::Result<Option<(u32, E)>> {
    let (mut low, mut high) = (0, count);
    let mut last = None;
    let mut hint = hint.filter(|hint| *hint < count);
    while low < high {
        // A binary search by single entries, until one read covers the remaining range.
        let (first, wanted) = match hint.take() {
            Some(hint) => (hint, BLOCK_ENTRIES.min(high - hint)),
            None if high - low <= BLOCK_ENTRIES => (low, high - low),
            None => (low.midpoint(high), 1),
        };
        let block = read_entries::<E>(file, first, wanted)?;
        let matching = block.partition_point(&below) as u32;
        if matching > 0 {
            low = first + matching;
            last = Some((low - 1, block[matching as usize - 1]));
        }
        if matching < wanted {
            high = first + matching;
        }
    }
    Ok(last)
}

fn read_entries<E: IndexEntry>(file: &dyn File, first: u32, count: u32) -> std::io::Result<Vec<E>> {
    let mut buffer = vec![0; count as usize * E::BYTES];
    read_exact_at(file, u64::from(first) * E::BYTES as u64, &mut buffer)?;
    Ok(buffer.chunks_exact(E::BYTES).map(E::decode).collect())
}
