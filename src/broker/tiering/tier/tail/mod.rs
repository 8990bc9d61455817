//! The tails of quiet copies, which a node stores together in one object, a *batch*.
//!
//! A tail is a chunk with the records after a manifest's end. It names the manifest's last object, so
//! it continues only the history that it was read from. No manifest lists it until a restore does.
//!
//! Invariants:
//! - A tail is dropped only for a later one, or once a committed manifest shows that it is obsolete.
//! - A batch is deleted only after a batch with a new name has all its remaining tails. Two nodes that
//!   adopt each other's batches therefore lose none.

mod load;
#[cfg(test)]
mod tests;
mod writers;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_core::{base::Offset, config::RemoteConfig};

pub(crate) use self::writers::LOST_SUFFIX;
pub use self::{
    load::{list_batches, load_batch, load_tails},
    writers::{is_last_batch, retire_batch, writer_of},
};
use super::{
    chunk::{self, Chunk, Footer, Sealed},
    cipher::Key,
    codec::{self, Field, FormatError, fields, require},
    keys::{Fence, ObjectId, Place},
    manifest::{Manifest, Part},
};

/// The directory of the batches.
pub const TAILS: &str = "tails";
const MAGIC: [u8; 4] = *b"OTTB";
/// A copy with more records after its manifest uploads them itself.
pub(super) const TAIL_BYTES_MAX: u64 = 256 << 10;
/// A node adds no tail to a batch of this size. Adopted tails may fill as much again.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// How many failed writes are remembered for deletion. A sweep finds the others.
const FAILED_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tail {
    pub(crate) place: Place,
    /// The last chunk or page of the manifest that it continues.
    base: ObjectId,
    /// Never before that manifest's, even if its writer had another clock.
    recovery_point_ms: i64,
    pub chunk: Chunk,
    /// The chunk's whole object.
    pub(crate) object: Bytes,
}

fields!(Tail { place, base, recovery_point_ms, chunk, object });

/// What an archiver learns of its stored tail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SavedTail {
    pub(super) writer: Fence,
    pub(super) base: ObjectId,
    pub(super) end: Offset,
    /// The wall time at which the high watermark was at most `end`.
    pub(super) taken_ms: i64,
}

impl Manifest {
    /// No name is used twice, so this identifies the listed records.
    pub(super) fn last_object(&self) -> Option<ObjectId> {
        self.parts().next_back().map(|part| match part {
            Part::Page(page) => page.object,
            Part::Chunk(chunk) => chunk.object,
        })
    }
}

impl Tail {
    /// `None` unless `sealed` has a record for every offset from the manifest's end to `end`, in at
    /// most `max_bytes`. The manifest's writer must have read it, after it noted the time.
    pub fn new(manifest: &Manifest, sealed: &Sealed, end: Offset, max_bytes: u64) -> Option<Self> {
        let (chunk, base) = (sealed.chunk, manifest.last_object()?);
        let is_whole = sealed.is_dense && chunk.offsets() == (manifest.end_offset..end);
        (is_whole && chunk.bytes <= max_bytes).then(|| Self {
            place: manifest.place,
            base,
            recovery_point_ms: chunk.uploaded_ms.max(manifest.recovery_point_ms),
            chunk,
            object: sealed.body.concat().into(),
        })
    }

    fn saved(&self) -> SavedTail {
        let (writer, end) = self.rank();
        SavedTail { writer, base: self.base, end, taken_ms: self.chunk.uploaded_ms }
    }

    /// A later leader's history wins, even if an unclean election has made it shorter.
    fn rank(&self) -> (Fence, Offset) {
        (self.chunk.object.writer, self.chunk.end_offset)
    }

    fn continues(&self, manifest: &Manifest) -> bool {
        // A later leader has found nothing after the manifest's end, so its log lacks these records.
        let is_lost = manifest.writer > self.chunk.object.writer
            && manifest.recovery_point_ms > self.recovery_point_ms;
        manifest.is_copy
            && manifest.last_object() == Some(self.base)
            && manifest.end_offset == self.chunk.start_offset
            && !is_lost
    }

    /// The next revision of a manifest that it continues, which lists its chunk.
    pub fn extend(&self, manifest: &Manifest) -> Result<Manifest, FormatError> {
        let mut next = manifest.successor(manifest.writer, self.chunk.object.random);
        next.append(self.chunk, Offset::ZERO);
        let known = next.epochs.last().map(|last| last.epoch);
        next.epochs.extend(self.footer()?.epochs.iter().filter(|it| Some(it.epoch) > known));
        next.recovery_point_ms = self.recovery_point_ms;
        next.written_ms = next.written_ms.max(self.chunk.uploaded_ms);
        next.check().map(|()| next)
    }

    /// Its verified record batches. `key` is that of the manifest.
    pub fn batches(&self, key: Option<&Key>) -> Result<Bytes, FormatError> {
        let (blocks, footer) = (self.object.slice(..self.chunk.bytes as usize), self.footer()?);
        for block in &footer.blocks {
            block.verify(&blocks[block.position as usize..][..block.bytes as usize])?;
        }
        match key {
            Some(key) => footer.decrypt(key, &footer.blocks, blocks),
            None => Ok(blocks),
        }
    }

    fn footer(&self) -> Result<Footer, FormatError> {
        chunk::check_entries(&[self.chunk])?;
        require(self.object.len() as u64 == self.chunk.object_bytes(), "size")?;
        let footer = &self.object[self.chunk.bytes as usize..];
        self.chunk.decode_footer(&footer[..self.chunk.footer_bytes as usize])
    }
}

/// The latest tail for each state of a copy.
#[derive(Debug, Default)]
pub struct Tails {
    /// No list is empty. Its tails have different bases.
    by_place: BTreeMap<Place, Vec<Tail>>,
    bytes: usize,
    is_changed: bool,
}

impl Tails {
    /// Verifies and decodes a batch.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut tails = Self::default();
        for tail in codec::open(MAGIC, bytes, Vec::<Tail>::take)? {
            require(tail.footer()?.id == tail.place.id, "topic ID or partition")?;
            tails.insert(tail);
        }
        Ok(tails)
    }

    fn encode(&self) -> Bytes {
        codec::seal(MAGIC, |out| Vec::from_iter(self.by_place.values().flatten().cloned()).put(out))
    }

    pub fn places(&self) -> Vec<Place> {
        self.by_place.keys().copied().collect()
    }

    /// The tail that a restore adds to `manifest`.
    pub fn after(&self, manifest: &Manifest) -> Option<&Tail> {
        self.by_place.get(&manifest.place)?.iter().find(|tail| tail.continues(manifest))
    }

    /// Whether a tail has the records of the manifest's writer up to `end`.
    pub fn reaches(&self, manifest: &Manifest, end: Offset) -> bool {
        self.after(manifest).is_some_and(|tail| tail.rank() >= (manifest.writer, end))
    }

    fn insert(&mut self, tail: Tail) {
        let tails = self.by_place.entry(tail.place).or_default();
        match tails.iter().position(|held| held.base == tail.base) {
            Some(at) if tails[at].rank() >= tail.rank() => return,
            Some(at) => self.bytes -= tails.remove(at).object.len(),
            None => {}
        }
        (self.bytes, self.is_changed) = (self.bytes + tail.object.len(), true);
        tails.push(tail);
    }

    pub(crate) fn merge(&mut self, other: Self, is_wanted: impl Fn(Place) -> bool) {
        let tails = other.by_place.into_values().flatten();
        tails.filter(|tail| is_wanted(tail.place)).for_each(|tail| self.insert(tail));
    }

    /// Drops the tails that `manifest` makes obsolete. It must be committed, and its writer's latest
    /// when those were added. `None` is for a purged directory.
    pub fn settle(&mut self, place: Place, manifest: Option<&Manifest>) {
        let is_obsolete = |tail: &mut Tail| {
            manifest.is_none_or(|it| tail.chunk.object.writer <= it.writer && !tail.continues(it))
        };
        let Some(tails) = self.by_place.get_mut(&place) else { return };
        for tail in tails.extract_if(.., is_obsolete) {
            self.bytes -= tail.object.len();
            self.is_changed = true;
        }
        if tails.is_empty() {
            self.by_place.remove(&place);
        }
    }
}

/// Decides what one node's batch contains, and which batches it deletes.
#[derive(Debug, Default)]
pub struct Batcher {
    pub tails: Tails,
    /// The key of the last batch that was stored.
    current: Option<String>,
    /// This node's last batch, if that was emptied instead of deleted.
    emptied: Option<String>,
    /// The batches that the next stored one replaces, or that `current` has replaced.
    replaced: BTreeSet<String>,
    /// The batches of others in the last listing.
    listed: BTreeSet<String>,
}

impl Batcher {
    /// The time between two batches. An archiver uploads a fifth of the interval later.
    pub const fn round_ms(config: &RemoteConfig) -> u64 {
        config.backup_interval_ms.unsigned_abs() / 5 * 3
    }

    /// A tail that does not fit is left to its archiver.
    pub fn add(&mut self, tail: Tail) {
        if self.tails.bytes + tail.object.len() <= BATCH_BYTES_MAX {
            self.tails.insert(tail);
        }
    }

    /// Returns the batches that were also in the last listing, so that their nodes may be gone.
    pub fn handle_listing(&mut self, mut keys: BTreeSet<String>) -> Vec<String> {
        keys.retain(|key| self.current.as_ref() != Some(key) && !self.replaced.contains(key));
        let former = std::mem::replace(&mut self.listed, keys);
        former.intersection(&self.listed).cloned().collect()
    }

    /// Takes over the remaining tails of another batch, if they fit.
    pub fn adopt(&mut self, key: String, tails: Tails) {
        if tails.bytes == 0 || self.tails.bytes + tails.bytes <= 2 * BATCH_BYTES_MAX {
            self.tails.is_changed |= tails.bytes > 0;
            self.tails.merge(tails, |_| true);
            self.replaced.insert(key);
        }
    }

    /// The batch to store under a new name. Nothing may change until [`Self::handle_write`].
    pub fn next_write(&mut self) -> Option<Bytes> {
        if self.tails.by_place.is_empty() {
            self.replaced.extend(self.current.take());
            self.tails.is_changed = false;
        }
        self.tails.is_changed.then(|| self.tails.encode())
    }

    pub fn handle_write(&mut self, key: String, is_stored: bool) {
        if is_stored {
            self.replaced.extend(self.current.replace(key));
            self.replaced.extend(self.emptied.take());
            self.tails.is_changed = false;
        } else if self.replaced.len() < FAILED_MAX {
            self.replaced.insert(key);
        }
    }

    /// The tail after `manifest`, if the bucket is known to have it.
    pub fn saved(&self, manifest: &Manifest) -> Option<SavedTail> {
        self.tails.after(manifest).filter(|_| !self.tails.is_changed).map(Tail::saved)
    }

    pub fn next_deletion(&self) -> Option<String> {
        self.replaced.first().filter(|_| !self.tails.is_changed).cloned()
    }

    pub fn handle_deleted(&mut self, key: &str) {
        self.replaced.remove(key);
    }

    /// The next stored batch replaces this one, which could otherwise hide its loss.
    pub fn handle_own_emptied(&mut self, key: String) {
        self.emptied = Some(key);
    }
}
