//! The bucket as one more copy for a repair.
//!
//! Invariant: it supplies only verified batches, and only below the offset up to which its leader
//! epochs are those of the replica.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use ottla_core::{
    base::{LeaderEpoch, Offset},
    protocol::batch::{Batch, Header},
};
use ottla_metadata::TRANSACTION_TOPIC;
use ottla_replication::{Partition, repair::shared_end};
use ottla_tiering::{
    bucket::{Bucket, BucketError, ErrorKind, Remote},
    tier::{self, Chunk, Footer, FormatError, Key, LoadError, Manifest, Part, Place, Tail},
};
use tokio::time;
use tracing::warn;

use super::Repair;

/// The size of one download, rounded up to whole blocks.
const RANGE_BYTES: u64 = 4 << 20;

/// What the bucket has of the first offsets of a range, up to `end`.
pub(super) enum Found {
    Batches { batches: Vec<Bytes>, end: Offset, is_copy: bool },
    Nothing { end: Offset },
}

/// Reads one partition's objects, and keeps the indexes that it used last.
pub(super) struct Stored<'a> {
    remote: &'a Remote,
    keys: &'a [Key],
    partition: &'a Partition,
    place: Place,
    may_have_tail: bool,
    /// It lists `tail` as its last chunk, although that is stored in a batch.
    manifest: Option<Manifest>,
    tail: Option<Tail>,
    /// Without a footer if that is damaged.
    chunk: Option<(Chunk, Option<Footer>)>,
}

impl<'a> Stored<'a> {
    /// `None` if the node has no store, or the topic is not uploaded.
    pub(super) fn of(repair: &'a Repair, partition: &'a Partition) -> Option<Self> {
        let ((remote, keys), image) = (repair.remote.as_ref()?, repair.published.image());
        let (id, topic) = (partition.id(), &**partition.topic());
        let is_copy = image.is_always_copied(topic) || partition.log().config().compact;
        let (is_uploaded, may_have_tail) = (is_copy || image.is_tiered(topic), is_copy);
        let place = Place { id, incarnation: image.remote_incarnation(id.topic) };
        let (manifest, tail, chunk) = (None, None, None);
        let stored = Self { remote, keys, partition, place, may_have_tail, manifest, tail, chunk };
        (is_uploaded && topic != TRANSACTION_TOPIC).then_some(stored)
    }

    /// The end of the manifest that was read.
    pub(super) fn end(&self) -> Offset {
        self.manifest.as_ref().map_or(Offset::ZERO, |manifest| manifest.end_offset)
    }

    /// Reads from the start of `wanted`, which is not empty. An error means that the bucket may have
    /// the records.
    pub(super) async fn read(
        &mut self,
        wanted: Range<Offset>,
        timeout: Duration,
    ) -> Result<Found, BucketError> {
        let bucket = self.remote.readable()?;
        let read = async {
            let shared = self.shared_end(&*bucket, wanted.start).await?;
            self.read_below(&*bucket, wanted, shared).await
        };
        within(timeout, read).await
    }

    /// Reads on from the log's end, if the bucket continues its history by at most `max_bytes`.
    /// Also returns the epoch of the leader that wrote the manifest.
    pub(super) async fn read_after(
        &mut self,
        log_end: Offset,
        max_bytes: u64,
        timeout: Duration,
    ) -> Result<Option<(Found, LeaderEpoch)>, BucketError> {
        let bucket = self.remote.readable()?;
        let read = async {
            let shared = self.shared_end(&*bucket, log_end.plus(-1)).await?;
            let is_prefix = shared >= log_end || self.partition.log().log_start_offset() == log_end;
            let manifest = self.manifest.as_ref().filter(|it| is_prefix && it.end_offset > log_end);
            let Some(manifest) = manifest else { return Ok(None) };
            let (end, writer, bytes) =
                (manifest.end_offset, manifest.writer, bytes_from(manifest, log_end));
            if bytes > max_bytes {
                warn!(
                    log = self.partition.log().name(),
                    bytes,
                    max_bytes,
                    "the object store has a lost tail that is too large to copy back; start another \
                     replica, or free disk space, because an unclean election drops those records"
                );
                return Ok(None);
            }
            Ok(Some((self.read_below(&*bucket, log_end..end, end).await?, writer.leader_epoch)))
        };
        within(timeout, read).await
    }

    async fn load(&mut self, bucket: &dyn Bucket) -> Result<(), BucketError> {
        let place = self.place;
        let (tails, damage) = match self.may_have_tail {
            true => tier::load_tails(bucket, |it| it == place).await?,
            false => Default::default(),
        };
        for error in damage {
            warn!(%error, "a repair found a damaged batch of tails");
        }
        let loaded = intact(tier::load_manifest(bucket, place).await)?;
        let Some((manifest, _)) = loaded.flatten() else { return Ok(()) };
        self.tail = tails.after(&manifest).cloned();
        let extended = self.tail.as_ref().map(|tail| tail.extend(&manifest)).transpose();
        self.manifest = intact(extended.map_err(damaged(place.manifest_key())))?.flatten();
        self.manifest.get_or_insert(manifest);
        Ok(())
    }

    /// Loads the manifest, and compares the leader epochs that end after `from`.
    async fn shared_end(
        &mut self,
        bucket: &dyn Bucket,
        from: Offset,
    ) -> Result<Offset, BucketError> {
        if self.manifest.is_none() {
            self.load(bucket).await?;
        }
        let stored = self.manifest.as_ref().map(Manifest::history).unwrap_or_default();
        Ok(shared_end(&self.partition.history(from), &stored))
    }

    async fn read_below(
        &mut self,
        bucket: &dyn Bucket,
        wanted: Range<Offset>,
        shared: Offset,
    ) -> Result<Found, BucketError> {
        let (from, place) = (wanted.start, self.place);
        let nothing = |end: Offset| Ok(Found::Nothing { end: end.min(wanted.end) });
        let Some(manifest) = &self.manifest else { return nothing(wanted.end) };
        let Some(part) = manifest.parts_from(from).next().filter(|_| from < shared) else {
            return nothing(wanted.end);
        };
        let key = self.keys.iter().find(|key| key.id() == manifest.key_id);
        if manifest.key_id != 0 && key.is_none() {
            warn!(%place, "a repair cannot decrypt a copy; add its key to ottla.remote.encryption.key");
            return nothing(wanted.end);
        }
        if let Some(tail) = self.tail.as_ref().filter(|it| it.chunk.offsets().contains(&from)) {
            let end = wanted.end.min(shared).min(tail.chunk.end_offset);
            let loaded = tail.batches(key).map_err(damaged(tail.chunk.object.chunk_key(place)));
            let batches = intact(loaded)?.and_then(|bytes| select(bytes, &(from..end)));
            return batches.map_or(nothing(end), |batches| {
                Ok(Found::Batches { batches, end, is_copy: true })
            });
        }
        if !self.chunk.as_ref().is_some_and(|(chunk, _)| chunk.offsets().contains(&from)) {
            let chunk = match part {
                Part::Chunk(chunk) => *chunk,
                Part::Page(page) => match intact(tier::load_page(bucket, place, page).await)? {
                    Some(chunks) => chunks[chunks.partition_point(|it| it.end_offset <= from)],
                    None => return nothing(page.end_offset),
                },
            };
            let start = chunk.start_offset.max(manifest.start_offset);
            if from < start {
                return nothing(start);
            }
            self.chunk = Some((chunk, intact(tier::load_footer(bucket, place, &chunk).await)?));
        }
        let Some((chunk, footer)) = &self.chunk else { return nothing(wanted.end) };
        let offsets = from..wanted.end.min(shared).min(chunk.end_offset);
        let (batches, end) =
            read_chunk(bucket, (place, key), chunk, footer.as_ref(), offsets).await?;
        let is_copy = manifest.is_copy;
        Ok(batches.map_or(Found::Nothing { end }, |batches| Found::Batches {
            batches,
            end,
            is_copy,
        }))
    }
}

/// About the size of the records from `offset` on, if those of a part are of one size.
fn bytes_from(manifest: &Manifest, offset: Offset) -> u64 {
    let share = |part: Part<'_>| {
        let Range { start, end } = part.offsets();
        let (wanted, all) = (end.since(start.max(offset)), end.since(start).max(1));
        (u128::from(part.bytes()) * wanted as u128 / all as u128) as u64
    };
    manifest.parts_from(offset).map(share).sum()
}

/// The batches from the start of `offsets` up to the returned offset, or `None` if they are damaged.
async fn read_chunk(
    bucket: &dyn Bucket,
    (place, key): (Place, Option<&Key>),
    chunk: &Chunk,
    footer: Option<&Footer>,
    offsets: Range<Offset>,
) -> Result<(Option<Vec<Bytes>>, Offset), BucketError> {
    let (mut bytes, mut first, mut end) = (0..chunk.bytes, chunk.start_offset, offsets.end);
    if let Some(footer) = footer {
        let at = footer.block_at(offsets.start);
        // After a failure, the first block alone shows whether the damage is in it.
        for max_bytes in [RANGE_BYTES, 1] {
            let after = at + footer.blocks_within(at, offsets.end, max_bytes);
            end = footer.blocks.get(after).map_or(end, |next| next.start_offset.min(end));
            let blocks = &footer.blocks[at..after];
            let decrypt = |bytes| match key {
                Some(key) => footer
                    .decrypt(key, blocks, bytes)
                    .map_err(damaged(chunk.object.chunk_key(place))),
                None => Ok(bytes),
            };
            let loaded = tier::load_blocks(bucket, place, chunk, blocks).await.and_then(decrypt);
            if let Some(loaded) = intact(loaded)? {
                return Ok((select(loaded, &offsets), end));
            }
        }
        (bytes, first) = (footer.blocks[at].range(), footer.blocks[at].start_offset);
    }
    let key = chunk.object.chunk_key(place);
    let object = intact(bucket.get(&key, Some(bytes)).await.map_err(LoadError::from))?;
    Ok(salvage(object.map(|it| it.bytes).unwrap_or_default(), first, offsets.start..end))
}

/// The batches that end in `offsets`, or `None` if `bytes` are not whole batches.
fn select(mut bytes: Bytes, offsets: &Range<Offset>) -> Option<Vec<Bytes>> {
    let batches = std::iter::from_fn(|| Batch::split_from(&mut bytes).ok());
    let wanted = batches.filter(|batch| offsets.contains(&batch.last_offset()));
    let wanted = wanted.map(|batch| batch.bytes().clone()).collect();
    bytes.is_empty().then_some(wanted)
}

fn damaged(key: String) -> impl FnOnce(FormatError) -> LoadError {
    |source| LoadError::Damaged { key, source }
}

/// [`read_chunk`] for bytes that have no valid checksum as a whole. A batch's own CRC omits its
/// offset, so a batch counts only if all offsets from `first` to it are consecutive.
fn salvage(
    mut bytes: Bytes,
    first: Offset,
    offsets: Range<Offset>,
) -> (Option<Vec<Bytes>>, Offset) {
    let (mut batches, mut expected, mut end) = (Vec::new(), first, offsets.start);
    while expected < offsets.end
        && let Ok(header) = Header::parse(&bytes)
        && header.base_offset == expected
        && header.size_bytes() <= bytes.len()
    {
        let (batch, base) = (bytes.split_to(header.size_bytes()), expected);
        expected = header.next_offset();
        if expected <= offsets.start || header.check_crc(&batch).is_err() {
            continue;
        }
        if base > end {
            return if batches.is_empty() { (None, base) } else { (Some(batches), end) };
        }
        batches.push(batch);
        end = expected.min(offsets.end);
    }
    if batches.is_empty() { (None, offsets.end) } else { (Some(batches), end) }
}

async fn within<T>(
    timeout: Duration,
    read: impl Future<Output = Result<T, BucketError>>,
) -> Result<T, BucketError> {
    let late = || format!("the object store did not respond within {timeout:?}");
    let read = time::timeout(timeout, read).await;
    read.map_err(|_| BucketError::new(ErrorKind::Unavailable, late()))?
}

/// `None` if the object is damaged or missing.
fn intact<T>(loaded: Result<T, LoadError>) -> Result<Option<T>, BucketError> {
    match loaded {
        Ok(value) => Ok(Some(value)),
        Err(error) => match (error.is_damage(), error) {
            (false, LoadError::Bucket(error)) => Err(error),
            (_, error) => {
                warn!(%error, "a repair found a damaged or missing object");
                Ok(None)
            }
        },
    }
}
