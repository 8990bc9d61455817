//! Empties a follower's log if the leader has compacted records that the follower lacks.
//!
//! Invariant: only a replica that lacks committed offsets is emptied, so a complete one never is.

use ottla_core::protocol::batch::Header;

use super::{Action, Follower, State};
use crate::subscription::{Progress, Session};

impl Follower {
    /// Whether the pending [`Action::StartAt`] comes from [`Self::rebuild_on_gap`].
    pub(crate) const fn is_rebuilding(&self) -> bool {
        self.is_rebuilding
    }

    /// Starts again from an empty log if a push skips committed offsets. Call this before
    /// [`Self::handle_push`], which then ignores the push.
    pub(crate) fn rebuild_on_gap(
        &mut self,
        session: Session,
        progress: Progress,
        mut records: &[u8],
        now_ms: u64,
    ) {
        // An empty log has no key whose tombstone it could miss. This also keeps a rebuild from
        // repeating at its first push.
        if self.state != State::Following(session) || self.log_start_offset == self.log_end_offset {
            return;
        }
        let mut next = self.log_end_offset;
        while next < progress.high_watermark
            && let Ok(header) = Header::parse(records)
        {
            // Compaction leaves a gap between batches, or fewer records than offsets within one.
            if header.base_offset > next || header.count <= header.last_offset_delta {
                self.leave(now_ms);
                self.is_rebuilding = true;
                return self.cut(Action::StartAt(self.log_start_offset));
            }
            next = next.plus(header.count.into());
            records = records.get(header.size_bytes()..).unwrap_or_default();
        }
    }
}
