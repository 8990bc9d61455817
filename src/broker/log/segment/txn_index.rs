//! A segment's `.txnindex`: its aborted transactions, in the order of their markers.
//!
//! Kafka's format has no checksum. The first read compares the whole file with the digest from the
//! segment's summary and keeps one digest per chunk, against which every later read is checked.

use std::{io::IoSlice, ops::Range};

use bytes::{Buf, BufMut};
use ottla_core::base::{Offset, ProducerId};

use super::{AbortedTxn, Kind, Segment};
use crate::{
    error::{Damage, LogError, Operation},
    fs::{dir::read_exact_at, disk::Disk},
    integrity::summary::{Digest, abort_hash},
};

pub(crate) const ENTRY_BYTES: usize = 34;
/// The entries in one read, which is about a page.
pub(crate) const CHUNK_ENTRIES: usize = 120;

/// What is known about the file's content.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Its digest is known.
    #[default]
    Verified,
    /// It must be compared with the log before it is used.
    Unchecked,
    /// It must be rebuilt before it is used.
    Wrong,
}

/// The in-memory state of the file.
#[derive(Debug, Default)]
pub(crate) struct TxnIndex {
    pub(crate) count: u32,
    pub(crate) digest: Digest,
    pub(crate) trust: Trust,
    /// An offset above all abort markers, if one is known.
    pub(crate) end: Option<Offset>,
    /// The entries at the start of the file that `chunks` does not include yet.
    unloaded: usize,
    chunks: Vec<Digest>,
}

impl TxnIndex {
    pub(crate) fn expected(count: u32, digest: Digest) -> Self {
        let unloaded = count as usize;
        let chunks = vec![Digest::default(); unloaded.div_ceil(CHUNK_ENTRIES)];
        Self { count, digest, unloaded, chunks, ..Self::default() }
    }

    pub(crate) fn unchecked(count: u32) -> Self {
        Self { trust: Trust::Unchecked, ..Self::expected(count, Digest::default()) }
    }

    pub(crate) fn of(entries: &[AbortedTxn]) -> Self {
        let mut index = Self::default();
        entries.iter().for_each(|txn| index.push(txn));
        index
    }

    fn push(&mut self, txn: &AbortedTxn) {
        let number = self.count as usize;
        let hash = abort_hash(number, txn);
        self.chunks.resize(number / CHUNK_ENTRIES + 1, Digest::default());
        self.chunks[number / CHUNK_ENTRIES] += hash;
        self.digest += hash;
        self.count += 1;
        // An index that may lack entries cannot tell where the last marker is.
        if self.trust == Trust::Verified || self.end.is_some() {
            self.end = self.end.max(Some(Offset(txn.last_offset.0.saturating_add(1))));
        }
    }
}

pub(crate) fn encode(entries: &[AbortedTxn]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(entries.len() * ENTRY_BYTES);
    for txn in entries {
        bytes.put_i16(0); // Version.
        bytes.put_i64(txn.producer_id.0);
        bytes.put_i64(txn.first_offset.0);
        bytes.put_i64(txn.last_offset.0);
        bytes.put_i64(txn.last_stable_offset.0);
    }
    bytes
}

/// `None` if an entry is incomplete or has an unknown version.
pub(crate) fn decode(bytes: &[u8]) -> Option<Vec<AbortedTxn>> {
    let entries = bytes.chunks(ENTRY_BYTES).map(|mut entry| {
        (entry.len() == ENTRY_BYTES && entry.get_i16() == 0).then(|| AbortedTxn {
            producer_id: ProducerId(entry.get_i64()),
            first_offset: Offset(entry.get_i64()),
            last_offset: Offset(entry.get_i64()),
            last_stable_offset: Offset(entry.get_i64()),
        })
    });
    entries.collect()
}

impl Segment {
    /// Appends to the transaction index. Only the log's writer calls it.
    pub(crate) fn add_aborted(&self, disk: &Disk, txn: AbortedTxn) -> Result<(), LogError> {
        let file = self.file(disk, Kind::TxnIndex)?;
        let position = (self.aborted_count() * ENTRY_BYTES) as u64;
        file.write_at(position, &mut [IoSlice::new(&encode(&[txn]))])
            .map_err(|e| disk.failed(Operation::Write, &self.path(Kind::TxnIndex), e))?;
        // After the write, because readers expect every counted entry in the file.
        self.state.lock().txns.push(&txn);
        Ok(())
    }

    /// Has the transaction index compared with the log, and rebuilt if needed, before its next use.
    pub(crate) fn forget_aborts(&self) {
        let mut state = self.state.lock();
        (state.txns.trust, state.txns.end) = (Trust::Unchecked, None);
        // Changes the version, because an audit in progress may have used an outdated snapshot.
        state.positions.handle_truncation();
    }

    pub(crate) fn aborted_count(&self) -> usize {
        self.state.lock().txns.count as usize
    }

    pub(crate) fn has_aborted(&self) -> bool {
        self.aborted_count() > 0
    }

    pub(crate) fn has_verified_aborts(&self) -> bool {
        self.state.lock().txns.trust == Trust::Verified
    }

    /// Whether the segment may have an abort marker at or after `offset`. Reads no file.
    pub(crate) fn may_abort_from(&self, offset: Offset) -> bool {
        let txns = &self.state.lock().txns;
        (txns.count > 0 || txns.trust != Trust::Verified) && txns.end.is_none_or(|end| offset < end)
    }

    /// All entries. Fails like [`Self::aborted_chunk`].
    pub(crate) fn aborted(&self, disk: &Disk) -> Result<Vec<AbortedTxn>, LogError> {
        let mut all = Vec::new();
        // At least one chunk, so that an unverified index fails even if it is empty.
        for chunk in 0..self.aborted_count().div_ceil(CHUNK_ENTRIES).max(1) {
            all.extend(self.aborted_chunk(disk, chunk)?);
        }
        Ok(all)
    }

    /// The entries of one chunk. Fails with `Corrupt` if the file is not verified, or is wrong.
    pub(crate) fn aborted_chunk(
        &self,
        disk: &Disk,
        chunk: usize,
    ) -> Result<Vec<AbortedTxn>, LogError> {
        let version = self.version();
        let first = chunk * CHUNK_ENTRIES;
        let wrong = || self.corrupt(disk, Kind::TxnIndex, first * ENTRY_BYTES, Damage::Format);
        if !self.has_verified_aborts() {
            return Err(wrong());
        }
        if self.load_chunk_digests(disk)? {
            let (count, expected) = {
                let txns = &self.state.lock().txns;
                (txns.count as usize, txns.chunks.get(chunk).copied().unwrap_or_default())
            };
            let read = self.read_aborted(disk, first..count.min(first + CHUNK_ENTRIES))?;
            if let Some(entries) = read.filter(|entries| digest(first, entries) == expected) {
                return Ok(entries);
            }
        }
        self.reject_derived(Kind::TxnIndex, version);
        Err(wrong())
    }

    /// Returns whether the file matches its digest.
    fn load_chunk_digests(&self, disk: &Disk) -> Result<bool, LogError> {
        let unloaded = self.state.lock().txns.unloaded;
        let mut loaded = Vec::new();
        for first in (0..unloaded).step_by(CHUNK_ENTRIES) {
            let read = self.read_aborted(disk, first..unloaded.min(first + CHUNK_ENTRIES))?;
            let Some(entries) = read else { return Ok(false) };
            loaded.push(digest(first, &entries));
        }
        let txns = &mut self.state.lock().txns;
        // `chunks` has the hashes of the entries that were appended since the segment was opened.
        // If a concurrent reader has added the loaded ones, `unloaded` is 0.
        if txns.unloaded > 0 && txns.chunks.iter().chain(&loaded).sum::<Digest>() == txns.digest {
            txns.chunks.iter_mut().zip(loaded).for_each(|(chunk, loaded)| *chunk += loaded);
            txns.unloaded = 0;
        }
        Ok(txns.unloaded == 0)
    }

    /// Reads entries without verifying them. `None` if they are missing or unreadable.
    pub(crate) fn read_aborted(
        &self,
        disk: &Disk,
        entries: Range<usize>,
    ) -> Result<Option<Vec<AbortedTxn>>, LogError> {
        if entries.is_empty() {
            return Ok(Some(Vec::new()));
        }
        let file = self.file(disk, Kind::TxnIndex)?;
        let mut bytes = vec![0; entries.len() * ENTRY_BYTES];
        let read = read_exact_at(&*file, (entries.start * ENTRY_BYTES) as u64, &mut bytes);
        Ok(self.read_derived(disk, Kind::TxnIndex, read)?.and_then(|()| decode(&bytes)))
    }

    /// Removes the entries whose marker is at or after `offset`.
    pub(crate) fn truncate_txns(&self, disk: &Disk, offset: Offset) -> Result<(), LogError> {
        let count = self.aborted_count();
        let all = self.read_aborted(disk, 0..count)?.unwrap_or_default();
        let kept = all.iter().take_while(|txn| txn.last_offset < offset).count();
        let found = digest(0, &all);
        let index = TxnIndex::of(&all[..kept]);
        {
            let txns = &mut self.state.lock().txns;
            // The new digest comes from the file, so it would hide damage that is not noted now.
            let is_wrong = txns.trust == Trust::Verified && found != txns.digest;
            let trust = if is_wrong { Trust::Wrong } else { txns.trust };
            *txns = TxnIndex { trust, end: Some(offset), ..index };
        }
        if kept < count {
            let file = self.file(disk, Kind::TxnIndex)?;
            file.set_len((kept * ENTRY_BYTES) as u64)
                .map_err(|e| disk.failed(Operation::Truncate, &self.path(Kind::TxnIndex), e))?;
            self.sync(disk, &[Kind::TxnIndex])?;
        }
        Ok(())
    }
}

/// The digest of `entries`, which start at entry number `first`.
pub(crate) fn digest(first: usize, entries: &[AbortedTxn]) -> Digest {
    entries.iter().zip(first..).map(|(txn, number)| abort_hash(number, txn)).sum()
}
