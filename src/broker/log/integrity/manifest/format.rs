//! The contents of `ottla-manifest`, and the name of its stamp. No I/O.

use std::ops::Range;

use bytes::{Buf, BufMut};
use ottla_core::base::{LeaderEpoch, Offset, TopicId};

use super::MANIFEST;
use crate::{
    arrivals::Arrivals,
    epochs::Epochs,
    integrity::{damage::LostTail, summary::SegmentSummary},
    mirror::MirrorEpochs,
};

const VERSION: u16 = 0;
/// Has arrival times, which a log tracks only from metadata level 7.
const VERSION_WITH_ARRIVALS: u16 = 1;
const LOST_TAIL: &str = ".lost-tail";
const EVICTED: &str = ".evicted-";

/// What a log must hold. It may hold more beyond `end`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) topic_id: TopicId,
    pub(crate) mirror: MirrorEpochs,
    /// Records below it were deleted deliberately.
    pub(crate) start: Offset,
    /// The records from `start` to this offset were evicted. Zero if none were.
    pub(crate) evicted_below: Offset,
    /// The incarnation of the stored copy that has them.
    pub(crate) evicted_to: u64,
    /// None of them is newer than this. Evictions below metadata level 5 did not store it.
    pub(crate) evicted_newest_ms: Option<i64>,
    /// Records below it are synced in their segments.
    pub(crate) end: Offset,
    pub(crate) lost_tail: Option<LostTail>,
    /// The leader epochs that start below `end`.
    pub(crate) epochs: Epochs,
    /// The segments that start below `end`.
    pub(crate) segments: Vec<Listed>,
    /// When the records below `end` arrived.
    pub(crate) arrivals: Arrivals,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Listed {
    pub(crate) base: Offset,
    /// The last segment may have grown since.
    pub(crate) summary: Option<SegmentSummary>,
    pub(crate) is_damaged: bool,
}

impl Manifest {
    /// A manifest that every set of segments satisfies.
    pub(crate) fn empty(topic_id: TopicId, mirror: MirrorEpochs) -> Self {
        Self {
            topic_id,
            mirror,
            start: Offset::ZERO,
            evicted_below: Offset::ZERO,
            evicted_to: 0,
            evicted_newest_ms: None,
            end: Offset::ZERO,
            lost_tail: None,
            epochs: Epochs::default(),
            segments: Vec::new(),
            arrivals: Arrivals::default(),
        }
    }

    pub(super) fn encode(&self, generation: u64) -> Vec<u8> {
        let mut out = Vec::new();
        // Without arrival times, the format stays the one that release 0.5.0 reads.
        out.put_u16(if self.arrivals.is_empty() { VERSION } else { VERSION_WITH_ARRIVALS });
        out.put_u64(generation);
        out.put_u128(self.topic_id.0.as_u128());
        out.put_i32(self.mirror.mirrored_below.0);
        out.put_i32(self.mirror.truncated_in.0);
        out.put_i64(self.start.0);
        out.put_i64(self.end.0);
        out.put_u8(self.lost_tail.is_some().into());
        if let Some(lost) = self.lost_tail {
            out.put_i64(lost.reached.0);
            out.put_u8(lost.is_exact.into());
        }
        out.put_u32(self.epochs.all().len() as u32);
        for entry in self.epochs.all() {
            out.put_i32(entry.epoch.0);
            out.put_i64(entry.start_offset.0);
        }
        out.put_u32(self.segments.len() as u32);
        for listed in &self.segments {
            out.put_i64(listed.base.0);
            out.put_u8(listed.is_damaged.into());
            out.put_u8(listed.summary.is_some().into());
            out.extend(listed.summary.iter().flat_map(SegmentSummary::encode));
        }
        if !self.arrivals.is_empty() {
            self.arrivals.encode(&mut out);
        }
        if self.start < self.evicted_below {
            out.put_i64(self.evicted_below.0);
            out.put_u64(self.evicted_to);
            out.extend(self.evicted_newest_ms.into_iter().flat_map(i64::to_be_bytes));
        }
        out.put_u32(crc32c::crc32c(&out));
        out
    }

    /// The manifest and its generation. `None` if the bytes are damaged.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Self, u64)> {
        let (mut body, crc) = bytes.split_last_chunk()?;
        let rest = &mut body;
        if crc32c::crc32c(rest) != u32::from_be_bytes(*crc) {
            return None;
        }
        let version = rest.try_get_u16().ok().filter(|it| *it <= VERSION_WITH_ARRIVALS)?;
        let offset = |rest: &mut &[u8]| rest.try_get_i64().ok().map(Offset);
        let epoch = |rest: &mut &[u8]| rest.try_get_i32().ok().map(LeaderEpoch);
        let flag = |rest: &mut &[u8]| rest.try_get_u8().ok().map(|byte| byte != 0);
        let generation = rest.try_get_u64().ok()?;
        let topic_id = TopicId(uuid::Uuid::from_u128(rest.try_get_u128().ok()?));
        let mirror = MirrorEpochs { mirrored_below: epoch(rest)?, truncated_in: epoch(rest)? };
        let mut manifest = Self::empty(topic_id, mirror);
        (manifest.start, manifest.end) = (offset(rest)?, offset(rest)?);
        if flag(rest)? {
            manifest.lost_tail = Some(LostTail { reached: offset(rest)?, is_exact: flag(rest)? });
        }
        for _ in 0..rest.try_get_u32().ok()? {
            manifest.epochs.push(epoch(rest)?, offset(rest)?).then_some(())?;
        }
        for _ in 0..rest.try_get_u32().ok()? {
            let mut listed = Listed { base: offset(rest)?, is_damaged: flag(rest)?, summary: None };
            if flag(rest)? {
                listed.summary = Some(SegmentSummary::decode(rest.first_chunk()?));
                rest.advance(SegmentSummary::BYTES);
            }
            manifest.segments.push(listed);
        }
        if version == VERSION_WITH_ARRIVALS {
            manifest.arrivals = Arrivals::decode(rest)?;
        }
        // The evicted range has no flag: it is present if bytes remain.
        if rest.has_remaining() {
            (manifest.evicted_below, manifest.evicted_to) =
                (offset(rest)?, rest.try_get_u64().ok()?);
            manifest.evicted_newest_ms = rest.try_get_i64().ok();
        }
        Some((manifest, generation))
    }

    pub(super) fn stamp(&self, generation: u64) -> Stamp {
        let first = self.segments.first().map_or(self.end, |first| first.base);
        let evicted = (self.start < self.evicted_below).then_some((
            self.start,
            self.evicted_below,
            self.evicted_to,
        ));
        Stamp { generation, first, end: self.end, has_lost_tail: self.lost_tail.is_some(), evicted }
    }
}

/// The name of an empty file that is renamed after each write of the manifest. It exposes an older
/// copy of the manifest, and preserves the log's offset range, its evicted range and a lost tail
/// if the manifest is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp {
    pub(super) generation: u64,
    /// The base offset of the first segment, or `end` if the manifest lists none.
    pub(crate) first: Offset,
    pub(crate) end: Offset,
    pub(crate) has_lost_tail: bool,
    evicted: Option<(Offset, Offset, u64)>,
}

impl Stamp {
    /// The evicted offsets, and the incarnation of the stored copy that has them.
    pub(crate) fn evicted(self) -> Option<(Range<Offset>, u64)> {
        self.evicted.map(|(start, end, to)| (start..end, to))
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (name, evicted) = match name.split_once(EVICTED) {
            Some((name, range)) => {
                let (start, rest) = range.split_once('-')?;
                let (end, to) = rest.split_once('-')?;
                let (start, end) = (Offset(start.parse().ok()?), Offset(end.parse().ok()?));
                (name, Some((start, end, to.parse().ok()?)))
            }
            None => (name, None),
        };
        let (generation, range) =
            name.strip_prefix(MANIFEST)?.strip_prefix('.')?.split_once('.')?;
        let (first, end) = range.split_once('.')?;
        let (has_lost_tail, end) =
            end.strip_suffix(LOST_TAIL).map_or((false, end), |end| (true, end));
        let (first, end) = (Offset(first.parse().ok()?), Offset(end.parse().ok()?));
        Some(Self { generation: generation.parse().ok()?, first, end, has_lost_tail, evicted })
    }

    pub(super) fn path(self, log: &str) -> String {
        let suffix = if self.has_lost_tail { LOST_TAIL } else { "" };
        let evicted = self.evicted.map(|(start, end, to)| format!("{EVICTED}{start}-{end}-{to}"));
        let evicted = evicted.unwrap_or_default();
        let Self { generation, first, end, .. } = self;
        format!("{log}/{MANIFEST}.{generation}.{first}.{end}{suffix}{evicted}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIXTURE: &str = "../../../tests/release/fixtures/metadata-version-5-evicted-log.txt";

    #[test]
    fn the_age_of_evicted_records_is_written_and_read_in_the_format_of_level_5() {
        let mirror =
            MirrorEpochs { mirrored_below: LeaderEpoch(-1), truncated_in: LeaderEpoch(-1) };
        let manifest = Manifest {
            end: Offset(20),
            evicted_below: Offset(12),
            evicted_to: 3,
            evicted_newest_ms: Some(1_000_000),
            ..Manifest::empty(TopicId(uuid::Uuid::from_u128(7)), mirror)
        };
        let bytes = manifest.encode(9);
        let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(digits, std::fs::read_to_string(FIXTURE).unwrap().trim());
        assert_eq!(Manifest::decode(&bytes), Some((manifest, 9)));
    }

    #[test]
    fn arrival_times_are_written_and_read_in_the_format_of_level_7() {
        const ARRIVALS: &str = "../../../tests/release/fixtures/metadata-version-7-arrivals.txt";
        let mirror =
            MirrorEpochs { mirrored_below: LeaderEpoch(-1), truncated_in: LeaderEpoch(-1) };
        let manifest = Manifest {
            end: Offset(20),
            evicted_below: Offset(12),
            evicted_to: 3,
            arrivals: Arrivals::at(Offset(4)..Offset(20), 2_000_000),
            ..Manifest::empty(TopicId(uuid::Uuid::from_u128(7)), mirror)
        };
        let bytes = manifest.encode(9);
        let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(digits, std::fs::read_to_string(ARRIVALS).unwrap().trim());
        assert_eq!(Manifest::decode(&bytes), Some((manifest, 9)));
    }
}
