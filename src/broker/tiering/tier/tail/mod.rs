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

#[cfg(test)]
mod tests {
    //! The format and the limits of a batch of tails, and how it is read.

    use ottla_core::base::{LeaderEpoch, Offset, PartitionIndex, TopicPartition};

    use crate::{
        bucket::{Bucket as _, Condition, SimulatedBucket},
        tier::{
            tests::format::{PLACE, batch},
            *,
        },
    };

    const GOLDEN: &str = "../../../tests/release/fixtures/metadata-version-5-tails.txt";
    const WRITER: Fence = Fence { generation: 1, leader_epoch: LeaderEpoch(5) };

    /// A copy with offset 0, and its tail with a batch at each of `offsets`.
    fn copy(
        partition: i32,
        offsets: &[i64],
        body: &[u8],
        key: Option<&Key>,
    ) -> (Manifest, Option<Tail>) {
        let id = TopicPartition { partition: PartitionIndex(partition), ..PLACE.id };
        let seal = |start: i64, offsets: &[i64]| {
            let mut builder = ChunkBuilder::new(id, Offset(start));
            offsets.iter().for_each(|at| builder.push(batch(*at, 5, 900, body)).unwrap());
            key.into_iter().for_each(|key| builder.encrypt(key));
            let trailer = Trailer { end_offset: builder.end_offset(), ..Trailer::default() };
            builder
                .finish(ObjectId { writer: WRITER, random: start as u64 }, trailer, 5_000)
                .unwrap()
        };
        let empty = Manifest::empty(Place { id, ..PLACE }, WRITER, Offset::ZERO);
        let mut manifest = Manifest { is_copy: true, ..empty };
        manifest.append(seal(0, &[0]).chunk, Offset::ZERO);
        let sealed = seal(1, offsets);
        let tail = Tail::new(&manifest, &sealed, sealed.chunk.end_offset, tail::TAIL_BYTES_MAX);
        (manifest, tail)
    }

    fn encode(tails: impl IntoIterator<Item = Option<Tail>>) -> bytes::Bytes {
        let mut batcher = Batcher::default();
        tails.into_iter().for_each(|tail| batcher.add(tail.unwrap()));
        batcher.next_write().unwrap()
    }

    #[test]
    fn a_batch_has_the_bytes_of_the_fixture_and_detects_any_change() {
        let key = Key::derive("copy", "key");
        let (clear, encrypted) =
            (copy(3, &[1, 2], b"one", None), copy(4, &[1], b"two", Some(&key)));
        let bytes = encode([clear.1, encrypted.1]);
        let text = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
        let stored = std::fs::read_to_string(format!("{}/{GOLDEN}", env!("CARGO_MANIFEST_DIR")));
        assert!(stored.is_ok_and(|stored| stored == text), "the format has changed to:\n{text}");

        let tails = Tails::decode(&bytes).unwrap();
        let extended = tails.after(&clear.0).unwrap().extend(&clear.0).unwrap();
        assert_eq!((extended.end_offset, extended.recovery_point_ms), (Offset(3), 5_000));
        assert_eq!(tails.after(&extended), None);
        assert_eq!(
            tails.after(&encrypted.0).unwrap().batches(Some(&key)),
            Ok(batch(1, 5, 900, b"two"))
        );
        for at in 0..bytes.len() {
            let mut changed = bytes.to_vec();
            changed[at] ^= 0x10;
            assert!(
                Tails::decode(&changed).is_err() && Tails::decode(&bytes[..at]).is_err(),
                "{at}"
            );
        }
    }

    #[test]
    fn a_tail_is_dense_and_small_and_a_batch_is_bounded() {
        assert_eq!(copy(0, &[1, 3], b"", None).1, None);
        assert_eq!(copy(0, &[1], &[0; 256 << 10], None).1, None);
        let bytes = encode((0..70).map(|partition| copy(partition, &[1], &[0; 255 << 10], None).1));
        assert_eq!(Tails::decode(&bytes).unwrap().places().len(), 64);
    }

    #[tokio::test]
    async fn a_damaged_batch_is_reported_and_the_latest_tail_is_read() {
        let bucket = SimulatedBucket::new(0);
        for (name, offsets) in [("a", &[1, 2][..]), ("b", &[1]), ("c", &[1, 2, 3])] {
            let body = vec![encode([copy(0, offsets, b"", None).1])];
            bucket.put(&format!("{TAILS}/{name}"), body, Condition::Always).await.unwrap();
        }
        bucket.damage("tails/c");
        let (tails, damage) = load_tails(&bucket, |_| true).await.unwrap();
        assert_eq!(tails.after(&copy(0, &[1], b"", None).0).unwrap().chunk.end_offset, Offset(3));
        assert!(matches!(&damage[..], [LoadError::Damaged { key, .. }] if key == "tails/c"));
    }

    #[tokio::test]
    async fn the_last_batch_of_a_writer_is_emptied_until_it_has_a_successor() {
        let (bucket, mut batcher) = (SimulatedBucket::new(0), Batcher::default());
        let keys = ["tails/1-2-a", "tails/1-2-b", "tails/1-3-a"];
        for key in keys {
            let body = vec![encode([copy(0, &[1], b"", None).1])];
            bucket.put(key, body, Condition::Always).await.unwrap();
        }
        for (key, is_emptied) in keys.into_iter().zip([false, true, true]) {
            assert_eq!(retire_batch(&bucket, key, Some("tails/2-2-a")).await.unwrap(), is_emptied);
        }
        assert_eq!(Vec::from_iter(list_batches(&bucket).await.unwrap()), keys[1..]);
        let (tails, damage) = load_tails(&bucket, |_| true).await.unwrap();
        assert!(tails.places().is_empty() && damage.is_empty());

        batcher.handle_own_emptied(keys[1].to_owned());
        assert_eq!(batcher.next_deletion(), None);
        batcher.handle_write("tails/1-2-c".to_owned(), true);
        assert_eq!(batcher.next_deletion().as_deref(), Some(keys[1]));
    }
}
