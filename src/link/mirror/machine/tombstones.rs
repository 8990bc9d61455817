//! Detects gaps that may have held a tombstone for a key that the mirror has.
//!
//! The source's cleaner removes a tombstone `delete.retention.ms` after it has removed the key's earlier
//! records. A gap is therefore harmless if, less than that long ago, the mirror was empty or had
//! everything that the source had. The present `cleanup.policy` does not matter: a gap shows that the
//! topic was compacted at some time.
//!
//! A gap must be harmless under two sets of configs. The source's, read after the gap, show a change
//! that the mirror topic has not followed yet. The mirror topic's show a shorter retention that the
//! source had before, also to a new leader (`sync::retention`).

use ottla_core::{base::Offset, protocol::batch::Batch};

use super::{Cleaning, transactions::gap_at};

#[derive(Debug, Default)]
pub(super) struct Tombstones {
    /// When this leader last copied into an empty log.
    empty_ms: Option<i64>,
    /// Kept until that copy has caught up.
    raise: Option<Raise>,
    /// This stop precedes most of those for a lost marker, which the simulation must also reach.
    #[cfg(test)]
    pub(super) is_ignored: bool,
}

/// A longer retention that the source already had when the log was empty. The mirror topic's shorter
/// one applied to no tombstone that this copy needs.
#[derive(Debug, Clone, Copy)]
struct Raise {
    from_ms: i64,
    to_ms: i64,
}

impl Tombstones {
    pub(super) fn handle_empty_log(
        &mut self,
        mirror: Cleaning,
        source: Option<Cleaning>,
        now_ms: i64,
    ) {
        let from_ms = mirror.delete_retention_ms;
        let to_ms = source.unwrap_or(mirror).delete_retention_ms;
        self.empty_ms = Some(now_ms);
        self.raise = (to_ms > from_ms).then_some(Raise { from_ms, to_ms });
    }

    pub(super) const fn handle_caught_up(&mut self) {
        self.raise = None;
    }

    /// Whether the source may have removed a tombstone that the mirror needs. An unknown lag may be
    /// of any length.
    pub(super) fn may_have_expired(
        &self,
        behind_since_ms: Option<i64>,
        mut mirror: Cleaning,
        source: Option<Cleaning>,
        now_ms: i64,
    ) -> bool {
        #[cfg(test)]
        if self.is_ignored {
            return false;
        }
        if let Some(raise) = self.raise.filter(|raise| raise.from_ms == mirror.delete_retention_ms)
        {
            mirror.delete_retention_ms = raise.to_ms;
        }
        let since_ms = self.empty_ms.max(behind_since_ms);
        let lag_ms = since_ms.map_or(i64::MAX, |since_ms| now_ms - since_ms);
        let has_expired = |cleaning: Cleaning| lag_ms > cleaning.delete_retention_ms;
        has_expired(mirror) || source.is_some_and(has_expired)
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
