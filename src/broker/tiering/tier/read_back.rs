//! The queue of everything that a replica reads back from the bucket, as a leader or a follower.
//!
//! It has one entry for each [`Purpose`], with the offsets that are left and a backoff, so a read that
//! keeps failing delays no other. The owner decides which entry goes next, and what damage means.
//!
//! Invariant: once a read has found damage, no stored checksum vouches for the offsets below its end.

use std::ops::{Index, IndexMut, Range};

use ottla_core::base::Offset;
use rand::rngs::SmallRng;

use super::{
    action::{Depth, Outcome},
    chunk::Chunk,
    edit::{NeedsPage, Pages},
    keys::ObjectId,
    manifest::{Manifest, Part},
    policy::Now,
    retry::Retry,
};

pub(super) const ALL: Range<Offset> = Offset::ZERO..Offset(i64::MAX);

/// Why offsets are read back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A read of these evicted records has failed, and this replica cannot upload them again.
    Lost,
    /// A read of these records has failed, and the log has them.
    Damaged,
    /// They are due for eviction.
    Eviction,
    /// They are in a copy, and were just uploaded or are due for the scrub.
    Copy,
    /// The periodic check of tiered records that are still local.
    Scrub,
    /// The periodic check of evicted records.
    EvictedScrub,
}

#[derive(Debug, Default)]
pub(super) struct Entry {
    pub(super) offsets: Range<Offset>,
    pub(super) retry: Retry,
    /// The reads that have found damage since the entry was last empty.
    pub(super) damaged_reads: u32,
}

/// What the manifest has for an entry's first offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Chunk(Chunk),
    DamagedPage(ObjectId),
    Gap,
}

/// The next step of an entry.
#[derive(Debug, Clone)]
pub(super) struct Read {
    pub(super) purpose: Purpose,
    pub(super) source: Source,
    /// The offsets that leave the entry if the source is intact.
    pub(super) offsets: Range<Offset>,
    /// All offsets of the source that the manifest retains.
    pub(super) whole: Range<Offset>,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    entries: [Entry; 6],
    download_below: Offset,
}

impl Index<Purpose> for Queue {
    type Output = Entry;

    fn index(&self, purpose: Purpose) -> &Entry {
        &self.entries[purpose as usize]
    }
}

impl IndexMut<Purpose> for Queue {
    fn index_mut(&mut self, purpose: Purpose) -> &mut Entry {
        &mut self.entries[purpose as usize]
    }
}

impl Queue {
    /// The end of the first pause of an entry that has work.
    pub(super) fn deadline(&self, now: Now) -> Option<u64> {
        let busy = self.entries.iter().filter(|entry| !entry.offsets.is_empty());
        busy.filter_map(|entry| entry.retry.deadline(now)).min()
    }

    /// Whether a failed read waits for its next attempt. A lost object is a problem instead.
    pub(super) fn is_retrying(&self, now: Now) -> bool {
        let mut others = self.entries.iter().skip(Purpose::Lost as usize + 1);
        others.any(|entry| entry.retry.failures > 0 && entry.retry.deadline(now).is_some())
    }

    /// `wanted`, unless the records from `from` on must be downloaded.
    pub(super) fn depth(&self, from: Offset, wanted: Depth) -> Depth {
        if from < self.download_below { Depth::Download } else { wanted }
    }

    pub(super) fn require_download(&mut self, below: Offset) {
        self.download_below = self.download_below.max(below);
    }

    /// Limits an entry to `offsets`, and resets it if nothing is left. Returns whether anything is.
    pub(super) fn retain(&mut self, purpose: Purpose, offsets: Range<Offset>) -> bool {
        let entry = &mut self[purpose];
        if entry.offsets.is_empty() {
            return false;
        }
        entry.offsets = entry.offsets.start.max(offsets.start)..entry.offsets.end.min(offsets.end);
        if entry.offsets.is_empty() {
            *entry = Entry::default();
        }
        !entry.offsets.is_empty()
    }

    /// The next read of an entry `within` these offsets, unless it has none or pauses.
    pub(super) fn next(
        &self,
        purpose: Purpose,
        within: Range<Offset>,
        manifest: &Manifest,
        pages: &Pages,
        now: Now,
    ) -> Result<Option<Read>, NeedsPage> {
        let Entry { offsets, retry, .. } = &self[purpose];
        let from = offsets.start.max(within.start).max(manifest.start_offset);
        let end = offsets.end.min(within.end);
        let part = manifest.parts_from(from).next();
        let Some(part) = part.filter(|_| from < end && retry.deadline(now).is_none()) else {
            return Ok(None);
        };
        let of_chunk = |chunk: Chunk| (Source::Chunk(chunk), chunk.offsets());
        let (source, whole) = match part {
            Part::Chunk(chunk) => of_chunk(*chunk),
            Part::Page(page) => match pages.chunks(page)? {
                Some(chunks) => {
                    of_chunk(chunks[chunks.partition_point(|it| it.end_offset <= from)])
                }
                None => (Source::DamagedPage(page.object), page.offsets()),
            },
        };
        let (source, whole) = match whole.start {
            start if start > from => (Source::Gap, from..start),
            start => (source, start.max(manifest.start_offset)..whole.end),
        };
        Ok(Some(Read { purpose, source, offsets: from..end.min(whole.end), whole }))
    }

    /// Moves an entry past a read. A failed read pauses it instead.
    pub(super) fn handle<V>(
        &mut self,
        read: &Read,
        outcome: &Outcome<V>,
        random: &mut SmallRng,
        now: Now,
    ) {
        let entry = &mut self[read.purpose];
        match outcome {
            Outcome::Done => {
                // The intact start of a damaged range does not end the backoff.
                if entry.damaged_reads == 0 {
                    entry.retry = Retry::default();
                }
                self.retain(read.purpose, read.offsets.end..ALL.end);
            }
            Outcome::Throttled(until_ms) => entry.retry = Retry::until(*until_ms),
            _ => entry.retry.fail(random, now),
        }
    }

    /// Puts `offsets` into the entry [`Purpose::Damaged`], and before the next eviction.
    pub(super) fn suspect(&mut self, offsets: Range<Offset>) {
        self.require_download(offsets.end);
        let verified = &mut self[Purpose::Eviction].offsets.start;
        *verified = offsets.start.min(*verified);
        self[Purpose::Damaged].offsets = offsets;
    }
}
