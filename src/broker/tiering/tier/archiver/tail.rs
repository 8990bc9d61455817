//! Postpones the upload of a copy while the node's batch has its newest records.
//!
//! Invariant: every commit after a tail was counted either keeps the manifest's last object, or
//! reaches at least the tail's end. A tail is therefore never larger than one upload.

use ottla_core::base::Offset;

use super::{Archiver, Inputs};
use crate::tier::{
    keys::ObjectId,
    tail::{SavedTail, TAIL_BYTES_MAX},
};

/// The stored tail that counts for the recovery point.
#[derive(Debug, Clone, Copy)]
pub(super) struct Counted {
    base: ObjectId,
    pub(super) end: Offset,
    /// When a later record was first seen, by the monotonic clock.
    pub(super) unsaved_since_ms: Option<u64>,
}

impl<V: Clone> Archiver<V> {
    /// Call it before each decision, because a tail may count only later.
    pub fn handle_tail(&mut self, saved: SavedTail, Inputs { log, now, .. }: Inputs<'_>) {
        // An upload that started before the tail was read may end inside it.
        let is_uploading = self.in_flight.is_some()
            || !self.staged.is_empty()
            || self.commit.is_some()
            || self.replacement.is_some();
        let SavedTail { writer, base, end, taken_ms } = saved;
        let is_own = writer == self.fence && self.manifest.last_object() == Some(base);
        if is_own && !is_uploading && end > self.saved_end() {
            let age_ms = u64::try_from(now.wall_ms.saturating_sub(taken_ms)).unwrap_or(0);
            let since_ms = now.monotonic_ms.saturating_sub(age_ms);
            let unsaved_since_ms = (log.high_watermark > end).then_some(since_ms);
            self.tail = Some(Counted { base, end, unsaved_since_ms });
        }
    }

    pub(super) fn observe_tail(&mut self, Inputs { log, now, .. }: Inputs<'_>) {
        if let Some(tail) = self.tail.as_mut().filter(|tail| log.high_watermark > tail.end) {
            tail.unsaved_since_ms.get_or_insert(now.monotonic_ms);
        }
    }

    pub(super) fn counted_tail(&self) -> Option<Counted> {
        self.tail.filter(|tail| self.manifest.last_object() == Some(tail.base))
    }

    /// Where a restore would end.
    pub(super) fn saved_end(&self) -> Offset {
        self.counted_tail().map_or(self.manifest.end_offset, |tail| tail.end)
    }

    /// The size up to which the records after the manifest may be a tail.
    pub(super) fn tail_bytes_max(&self, Inputs { log, policy, .. }: Inputs<'_>) -> Option<u64> {
        let manifest = &self.manifest;
        // A tail has only records, so any other change needs a commit.
        let is_current = manifest.key_id == policy.key_id
            && log.start <= manifest.start_offset
            && (log.mirrored_below, log.truncated_in)
                == (manifest.mirrored_below, manifest.truncated_in);
        // Once compaction has touched the records, the whole log must be uploaded.
        let has_rolled =
            log.segments.iter().any(|it| !it.is_active && it.end > manifest.end_offset);
        let is_copied = policy.uploads && policy.is_copy && manifest.is_copy && self.is_reconciled;
        // A new leader's high watermark can be below the end of its predecessor's tail.
        let is_ready = self.has_caught_up(log) && !manifest.is_empty();
        let applies = is_copied && is_current && is_ready && !has_rolled;
        policy.tail_interval_ms.filter(|_| applies).map(|_| TAIL_BYTES_MAX.min(policy.upload_bytes))
    }

    /// When to upload records that have waited since `since_ms`, if a tail has the first of them.
    pub(super) fn postponed_ms(&self, since_ms: u64, inputs: Inputs<'_>) -> Option<u64> {
        let tail = self.tail_bytes_max(inputs).and(self.counted_tail())?;
        let unsaved_ms = tail.unsaved_since_ms.unwrap_or(u64::MAX);
        let due_ms = since_ms.saturating_add(inputs.policy.tail_interval_ms?);
        Some(due_ms.min(unsaved_ms.saturating_add(inputs.policy.upload_interval_ms)))
    }
}
