//! Detects gaps that may have held a tombstone for a key that the mirror has.
//!
//! The source's cleaner removes a tombstone `delete.retention.ms` after it has removed the key's earlier
//! records. A gap is therefore harmless if, less than that long ago, the mirror was empty or had
//! everything that the source had.

use ottla_core::{base::Offset, protocol::batch::Batch};

use super::{Cleaning, transactions::gap_at};

#[derive(Debug, Default)]
pub(super) struct Tombstones {
    /// When this leader last copied into an empty log.
    empty_ms: Option<i64>,
}

impl Tombstones {
    pub(super) const fn handle_empty_log(&mut self, now_ms: i64) {
        self.empty_ms = Some(now_ms);
    }

    /// Whether the source may have removed a tombstone that the mirror needs.
    pub(super) fn may_have_expired(
        &self,
        behind_since_ms: i64,
        cleaning: Cleaning,
        now_ms: i64,
    ) -> bool {
        let since_ms = self.empty_ms.map_or(behind_since_ms, |ms| ms.max(behind_since_ms));
        cleaning.is_compacted && now_ms - since_ms > cleaning.delete_retention_ms
    }
}

/// The number of `batches` that follow `end` before the first offset that compaction has removed.
pub(super) fn count_dense(mut end: Offset, batches: &[Batch]) -> usize {
    let dense = batches.iter().map(Batch::header).take_while(|header| {
        let gap = gap_at(std::mem::replace(&mut end, header.next_offset()), header);
        gap.is_empty() && header.count > header.last_offset_delta
    });
    dense.count()
}
