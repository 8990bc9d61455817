//! What a decision knows of the local log, and which of its segments may be evicted.

use ottla_core::base::{LeaderEpoch, Offset};
use ottla_log::EpochStart;

use super::{
    keys::Fence,
    manifest::Manifest,
    policy::{Now, Policy, Retention},
};

/// A local segment that has records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub start: Offset,
    pub end: Offset,
    pub bytes: u64,
    /// Its newest timestamp, from which the copy lag counts.
    pub newest_ms: i64,
    /// The same for the local retention, which a timestamp in the future does not extend.
    pub written_ms: i64,
    /// The time from which `retention.ms` counts: `newest_ms`, or its arrival if that is later.
    pub retention_start_ms: i64,
    pub is_active: bool,
    pub is_damaged: bool,
}

/// A snapshot of one replica.
#[derive(Debug, Clone)]
pub struct Replica {
    pub start: Offset,
    pub local_start: Offset,
    /// The last stable offset.
    pub stable: Offset,
    pub high_watermark: Offset,
    pub end: Offset,
    pub epochs: Vec<EpochStart>,
    pub segments: Vec<Span>,
    pub mirrored_below: LeaderEpoch,
    pub truncated_in: LeaderEpoch,
    /// Whether its directory rejects produce requests, or soon will.
    pub lacks_space: bool,
    /// The segments below this offset are to be evicted early, to keep its volume's share free.
    pub surplus_end: Offset,
    /// No evicted record is newer than this, if the log knows.
    pub evicted_newest_ms: Option<i64>,
}

impl Replica {
    pub(crate) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.damaged_end().is_some()
    }

    /// About how many bytes are between two offsets, if a segment's records are of one size.
    pub(super) fn bytes_between(&self, from: Offset, to: Offset) -> u64 {
        let share = |segment: &Span| {
            let records = to.min(segment.end).since(from.max(segment.start)).max(0);
            let all = segment.end.since(segment.start).max(1);
            (u128::from(segment.bytes) * records as u128).div_ceil(all as u128) as u64
        };
        self.segments.iter().map(share).sum()
    }

    /// The start of the first leader epoch above `epoch`.
    pub(super) fn start_after(&self, epoch: LeaderEpoch) -> Option<Offset> {
        self.epochs.iter().find(|entry| entry.epoch > epoch).map(|entry| entry.start_offset)
    }

    /// The oldest segments, as far as they exceed `limit`.
    pub(super) fn exceeding(&self, limit: Retention, time: fn(&Span) -> i64, now: Now) -> &[Span] {
        let mut remaining = self.bytes();
        let exceeds = |segment: &&Span| {
            remaining -= segment.bytes;
            limit.allows(time(segment), remaining, now)
        };
        &self.segments[..self.segments.iter().take_while(exceeds).count()]
    }

    /// The end of the segments that should be evicted once they are uploaded, if there are any.
    pub(crate) fn eviction_due(&self, policy: &Policy, now: Now) -> Option<Offset> {
        let by_retention = self.exceeding(policy.local?, |it| it.written_ms, now).last();
        let surplus = self.segments.iter().take_while(|it| it.end <= self.surplus_end).last();
        // Half at a time, so that the newest records stay local if that suffices.
        let half = Retention { ms: None, bytes: Some(self.bytes() / 2) };
        let for_space =
            self.exceeding(half, |it| it.written_ms, now).last().or(self.segments.first());
        let ends = [by_retention, surplus, for_space.filter(|_| self.lacks_space)];
        ends.into_iter().flatten().map(|segment| segment.end).max()
    }

    fn damaged_end(&self) -> Option<Offset> {
        self.segments.iter().rfind(|segment| segment.is_damaged).map(|segment| segment.end)
    }

    /// The offset below which to evict now, if the bucket has the records below `covered`.
    pub fn eviction(&self, covered: Offset, policy: &Policy, now: Now) -> Option<Offset> {
        // Damage can hide a marker, and so hold back the last stable offset.
        let decided =
            self.stable.max(self.damaged_end().unwrap_or_default()).min(self.high_watermark);
        let bound = self.eviction_due(policy, now)?.min(covered).min(decided);
        self.segments.iter().map(|segment| segment.end).take_while(|end| *end <= bound).last()
    }

    /// When the next segment becomes due for eviction by its age.
    pub fn eviction_deadline(&self, policy: &Policy, now: Now) -> Option<u64> {
        let at_ms = policy.local?.expires_ms(self.segments.first()?.written_ms)?;
        Some(now.deadline_for(at_ms, policy))
    }

    /// The offset below which `manifest` has this replica's records. `leader` is the leadership that
    /// has confirmed this log.
    pub(crate) fn covered_by(&self, manifest: &Manifest, leader: Fence) -> Offset {
        // Until the leader has written it, a late write of a deposed leader can still truncate it.
        if manifest.writer != leader || manifest.is_copy {
            return Offset::ZERO;
        }
        let diverges = manifest.diverges_at(&self.epochs, self.end);
        diverges.map_or(manifest.stable_offset, |at| at.min(manifest.stable_offset))
    }

    /// The first offset after the manifest's end, if `leader` has evicted it and so cannot upload it.
    pub(crate) fn lost_by(&self, manifest: &Manifest, leader: Fence) -> Option<Offset> {
        let next = manifest.end_offset.max(self.start);
        (manifest.writer == leader && next < manifest.verified_offset).then_some(next)
    }
}
