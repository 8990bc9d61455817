//! A partition's manifest: the one object that is replaced, and so the commit point of every change.
//!
//! It lists the newest chunks itself and the others through pages. A lookup by offset needs at most
//! one page, and the total size needs none.
//!
//! Invariants: chunks ascend without overlapping, and the last one ends at `end_offset`. There is a
//! gap between them only if unclean elections have lost those records.

use std::ops::Range;

use bytes::Bytes;
use ottla_core::base::{LeaderEpoch, Offset};
use ottla_log::{AbortedTxn, EpochStart};

use super::{
    branch::Branch,
    chunk::{self, Chunk, Footer},
    codec::{self, Field, FormatError, Trailing, fields, require},
    keys::{Fence, ObjectId, Place},
    page::PageRef,
};

const MAGIC: [u8; 4] = *b"OTMF";
/// How many writes a manifest remembers.
const LINEAGE_MAX: usize = 8;

/// What the bucket holds of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    pub place: Place,
    pub(crate) topic: TopicInfo,
    pub writer: Fence,
    /// Counts the writes.
    pub revision: u64,
    /// A random number for each of the latest writes, newest first. A writer whose response was
    /// lost learns from it whether its write took effect.
    pub(crate) lineage: Vec<u64>,
    /// Whether this is a copy of a log that stays local. It can reach beyond the last stable offset,
    /// so a restore must replay its batches.
    pub is_copy: bool,
    /// The log start offset. The first chunk may start earlier.
    pub start_offset: Offset,
    pub end_offset: Offset,
    /// The aborted transactions are complete below here. It is below `end_offset` only while a
    /// transaction whose marker a truncation removed is open.
    pub(crate) stable_offset: Offset,
    /// The lists of aborted transactions depend on the log up to here; at least `end_offset`.
    pub(crate) decided_offset: Offset,
    /// When this revision was written.
    pub(crate) written_ms: i64,
    /// Every record that was stable before this time is listed; -1 if that is unknown.
    pub(crate) recovery_point_ms: i64,
    /// The leader epochs of `start_offset..decided_offset`.
    pub(crate) epochs: Vec<EpochStart>,
    /// The log's `ottla-mirror` file: batches of earlier epochs have another cluster's producer IDs.
    pub mirrored_below: LeaderEpoch,
    /// The log's `ottla-mirror` file: the epoch of the last truncation.
    pub truncated_in: LeaderEpoch,
    pub(crate) pages: Vec<PageRef>,
    /// The chunks after those of the pages.
    pub(crate) chunks: Vec<Chunk>,
    /// The truncations that still affect a chunk, oldest first.
    pub cuts: Vec<Cut>,
    /// Transactions that were open at a truncation and aborted afterwards.
    pub(crate) late_aborts: Vec<AbortedTxn>,
    /// Objects to delete once their grace period has passed, oldest first.
    pub(crate) dropped: Vec<Dropped>,
    /// The latest objects that a truncation removed. Only an operator deletes them.
    pub(crate) superseded: Vec<Dropped>,
    /// A replica has read the records below this offset back, before it evicted them.
    pub(crate) verified_offset: Offset,
    /// The latest histories that a truncation ended, oldest first.
    pub branches: Vec<Branch>,
    /// The start and the end of each range that unclean elections have lost, in order. A marker may
    /// be lost too, so the outcomes of earlier transactions are unknown, even if a leader fills the gap.
    pub(crate) gaps: Vec<(Offset, Offset)>,
    /// The [`super::Key::id`] with which a copy's blocks are encrypted, or 0.
    pub key_id: u64,
    /// From level 5, an evicted offset whose object was found lost. A new leader reads it first.
    pub(crate) lost: Trailing<Offset>,
}

fields!(Manifest {
    place,
    topic,
    writer,
    revision,
    lineage,
    is_copy,
    start_offset,
    end_offset,
    stable_offset,
    decided_offset,
    written_ms,
    recovery_point_ms,
    epochs,
    mirrored_below,
    truncated_in,
    pages,
    chunks,
    cuts,
    late_aborts,
    dropped,
    superseded,
    verified_offset,
    branches,
    gaps,
    key_id,
    lost,
});

/// The topic as of the last write, from which a restore creates one that no backup has yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicInfo {
    pub name: String,
    pub partitions: u32,
    pub replication_factor: u32,
    /// The overrides, ordered by key.
    pub configs: Vec<(String, String)>,
}

fields!(TopicInfo { name, partitions, replication_factor, configs });

/// A truncation of the log. Chunks of earlier revisions are wrong about markers from `offset` on.
/// One of revision 0 affects no markers: it follows a damaged chunk, which a replacement may have
/// shortened, or the chunks that were verified before the manifest was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cut {
    pub revision: u64,
    pub offset: Offset,
    /// The size of the chunk that it shortened, which size retention must not count.
    pub(crate) bytes: u64,
}

impl Cut {
    /// Whether a damaged chunk has caused it, rather than a truncation.
    pub(super) const fn is_replacement(&self) -> bool {
        self.revision == 0
    }

    /// Whether its only effect is that followers read the earlier records back.
    pub(super) const fn is_withdrawal(&self) -> bool {
        self.is_replacement() && self.bytes == 0
    }
}

/// Objects that the manifest no longer lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Dropped {
    pub(crate) at_ms: i64,
    pub(crate) garbage: Garbage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Garbage {
    Chunk(ObjectId),
    /// A page, but not its chunks.
    Page(ObjectId),
    PageAndChunks(PageRef),
}

fields!(Cut { revision, offset, bytes });
fields!(Dropped { at_ms, garbage });

impl Field for Garbage {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Chunk(object) | Self::Page(object) => {
                out.push(matches!(self, Self::Page(_)).into());
                object.put(out);
            }
            Self::PageAndChunks(page) => {
                out.push(2);
                page.put(out);
            }
        }
    }

    fn take(from: &mut &[u8]) -> Result<Self, FormatError> {
        match u8::take(from)? {
            0 => Field::take(from).map(Self::Chunk),
            1 => Field::take(from).map(Self::Page),
            2 => Field::take(from).map(Self::PageAndChunks),
            _ => Err(FormatError::Invalid("kind of object")),
        }
    }
}

/// An entry of a manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part<'a> {
    Page(&'a PageRef),
    Chunk(&'a Chunk),
}

impl Part<'_> {
    pub fn offsets(self) -> Range<Offset> {
        match self {
            Self::Page(page) => page.offsets(),
            Self::Chunk(chunk) => chunk.offsets(),
        }
    }

    pub(crate) fn max_timestamp_ms(self) -> i64 {
        match self {
            Self::Page(page) => page.max_timestamp_ms,
            Self::Chunk(chunk) => chunk.max_timestamp_ms,
        }
    }

    pub fn bytes(self) -> u64 {
        match self {
            Self::Page(page) => page.bytes,
            Self::Chunk(chunk) => chunk.bytes,
        }
    }
}

impl Manifest {
    /// The state before the first write.
    pub(crate) fn empty(place: Place, writer: Fence, start_offset: Offset) -> Self {
        Self {
            place,
            topic: TopicInfo::default(),
            writer,
            revision: 0,
            lineage: Vec::new(),
            is_copy: false,
            start_offset,
            end_offset: start_offset,
            stable_offset: start_offset,
            decided_offset: start_offset,
            written_ms: -1,
            recovery_point_ms: -1,
            epochs: Vec::new(),
            mirrored_below: LeaderEpoch::NONE,
            truncated_in: LeaderEpoch::NONE,
            pages: Vec::new(),
            chunks: Vec::new(),
            cuts: Vec::new(),
            late_aborts: Vec::new(),
            dropped: Vec::new(),
            superseded: Vec::new(),
            verified_offset: start_offset,
            branches: Vec::new(),
            gaps: Vec::new(),
            key_id: 0,
            lost: Trailing(None),
        }
    }

    /// No listed record below `end` is newer than this.
    pub fn newest_ms_below(&self, end: Offset) -> Option<i64> {
        let newest_ms = |part| match part {
            Part::Page(page) => page.newest_ms,
            Part::Chunk(chunk) => chunk.newest_ms,
        };
        self.parts().take_while(|part| part.offsets().start < end).map(newest_ms).max()
    }

    /// The next revision, with the same content. Once it is stored, earlier writers are fenced.
    pub(crate) fn successor(&self, writer: Fence, random: u64) -> Self {
        let earlier = self.lineage.iter().copied().take(LINEAGE_MAX - 1);
        let lineage = [random].into_iter().chain(earlier).collect();
        Self { writer, revision: self.revision + 1, lineage, ..self.clone() }
    }

    /// The next revision for a restored log, which ends at `end_offset` and continues in a higher
    /// leader epoch. Its new markers must agree with the aborted transactions that are listed.
    pub(crate) fn restored(&self, generation: u64, random: u64) -> Self {
        let mut next = self.successor(Fence { generation, ..self.writer }, random);
        // Chunks may have been lost since, and the restored log can have some of their offsets.
        (next.decided_offset, next.verified_offset) = (next.end_offset, Offset::ZERO);
        next.epochs.retain(|entry| entry.start_offset < self.end_offset);
        next
    }

    pub(crate) fn encode(&self) -> Bytes {
        codec::seal(MAGIC, |out| self.put(out))
    }

    /// Verifies and decodes the manifest at `place`.
    pub(crate) fn decode(place: Place, bytes: &[u8]) -> Result<Self, FormatError> {
        let manifest: Self = codec::open(MAGIC, bytes, Field::take)?;
        require(manifest.place == place, "topic ID, incarnation or partition")?;
        manifest.check()?;
        Ok(manifest)
    }

    pub(super) fn check(&self) -> Result<(), FormatError> {
        self.branches.iter().try_for_each(|branch| branch.manifest(self).check())?;
        codec::check_ranges(self.gaps.iter().map(|(start, end)| *start..*end))?;
        let offsets = [self.start_offset, self.stable_offset, self.end_offset, self.decided_offset];
        require(offsets.is_sorted(), "order of offsets")?;
        require(self.revision < u64::MAX && self.lineage.len() <= LINEAGE_MAX, "revision")?;
        chunk::check_entries(&self.chunks)?;
        self.pages.iter().try_for_each(|page| chunk::check_entries(&[page.first]))?;
        codec::check_ranges(self.parts().map(Part::offsets))?;
        codec::check_sizes(self.parts().map(Part::bytes))?;
        codec::check_epochs(&self.epochs)?;
        let end = self.parts().next_back().map_or(self.start_offset, |last| last.offsets().end);
        require(end == self.end_offset, "end offset")
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pages.is_empty() && self.chunks.is_empty()
    }

    /// The offset below which the outcomes of transactions are unknown.
    pub(crate) fn gap_end(&self) -> Offset {
        self.gaps.last().map_or(Offset::ZERO, |(_, end)| *end)
    }

    /// The size of all listed batches.
    pub fn bytes(&self) -> u64 {
        self.parts().map(Part::bytes).sum()
    }

    pub(crate) fn chunk_count(&self) -> u64 {
        self.pages.iter().map(|page| u64::from(page.count)).sum::<u64>() + self.chunks.len() as u64
    }

    /// The pages and chunks in offset order.
    pub(crate) fn parts(&self) -> impl DoubleEndedIterator<Item = Part<'_>> {
        self.parts_from(Offset(i64::MIN))
    }

    /// The parts that end after `offset`. A search by time skips those with a lower maximum.
    pub fn parts_from(&self, offset: Offset) -> impl DoubleEndedIterator<Item = Part<'_>> {
        let pages = &self.pages[self.pages.partition_point(|it| it.end_offset <= offset)..];
        let chunks = &self.chunks[self.chunks.partition_point(|it| it.end_offset <= offset)..];
        pages.iter().map(Part::Page).chain(chunks.iter().map(Part::Chunk))
    }

    /// The part that has `offset`. A page may still have a gap there.
    pub(crate) fn find(&self, offset: Offset) -> Option<Part<'_>> {
        let part = self.parts_from(offset).next()?;
        (offset >= self.start_offset && part.offsets().start <= offset).then_some(part)
    }

    /// The aborted transactions of a chunk that overlap `offsets`. The list is complete only from
    /// [`Self::gap_end`] to `stable_offset`.
    pub(crate) fn aborted(
        &self,
        chunk: &Chunk,
        footer: &Footer,
        offsets: Range<Offset>,
    ) -> Vec<AbortedTxn> {
        let cuts = self.cuts.iter().filter(|cut| cut.revision > chunk.revision);
        let cut = cuts.map(|cut| cut.offset).min().unwrap_or(Offset(i64::MAX));
        let own = footer.aborted.iter().filter(|txn| txn.last_offset < cut);
        let late = self.late_aborts.iter().filter(|txn| txn.last_offset >= cut);
        let overlaps =
            |txn: &&AbortedTxn| txn.first_offset < offsets.end && txn.last_offset >= offsets.start;
        own.chain(late).filter(overlaps).copied().collect()
    }

    /// Each leader epoch with the offset at which it ends.
    pub fn history(&self) -> Vec<(LeaderEpoch, Offset)> {
        let ends = self.epochs.iter().skip(1).map(|next| next.start_offset);
        self.epochs.iter().map(|entry| entry.epoch).zip(ends.chain([self.decided_offset])).collect()
    }

    /// The first offset below `decided_offset` at which a log with these epochs and this end has
    /// another history, or none. Until the leader has reconciled the two, nothing from there on may
    /// be served, and no aborted transactions.
    pub(crate) fn diverges_at(&self, epochs: &[EpochStart], log_end: Offset) -> Option<Offset> {
        let epoch_at = |epochs: &[EpochStart], offset| {
            let after = epochs.partition_point(|entry| entry.start_offset <= offset);
            after.checked_sub(1).map(|at| epochs[at].epoch)
        };
        // Equal epochs at the end imply equal histories, even if compaction has moved their starts.
        let last = self.decided_offset.plus(-1);
        let stored = epoch_at(&self.epochs, last);
        if log_end > last && stored.is_some() && stored == epoch_at(epochs, last) {
            return None;
        }
        // Either side forgets the epochs below its start.
        let differs = |offset: &Offset| {
            let pair = epoch_at(&self.epochs, *offset).zip(epoch_at(epochs, *offset));
            pair.is_some_and(|(stored, local)| stored != local)
        };
        let starts = self.epochs.iter().chain(epochs).map(|entry| entry.start_offset);
        let first = starts.filter(differs).fold(log_end, Offset::min);
        (first < self.decided_offset).then_some(first)
    }
}
