//! Rebuilds a replica that may have missed a tombstone or a transaction marker.
//!
//! Compaction removes those once every replica has reported them. A replica that is then restored
//! from an older copy would keep the deleted keys and the open transactions. A snapshot of a running
//! node looks like a crash, so the log's age decides as well as known loss.

use ottla_log::{Log, LogError};
use tracing::warn;

/// Whether a gap in the leader's next batches may hide a tombstone or marker for this log.
pub(super) fn may_miss_tombstones(log: &Log, now_ms: i64) -> bool {
    let config = log.config();
    // Whatever follows a recent record cannot have expired yet.
    let is_old = || {
        let age_ms =
            log.segments().max_timestamp().map(|newest| newest.timestamp_ms.abs_diff(now_ms));
        age_ms.is_none_or(|age_ms| age_ms >= config.delete_retention_ms.unsigned_abs())
    };
    // The cleanup policy may have changed since, and only the leader's batches show that.
    log.lost_tail().is_some() || is_old()
}

/// Empties the log, and optionally keeps its segments as `*.discarded` files. Blocks.
pub(super) fn empty(log: &Log, keeps_files: bool) -> Result<(), LogError> {
    let start = log.log_start_offset();
    warn!(
        log = log.name(), end = %log.log_end_offset(), keeps_discarded_files = keeps_files,
        "the leader may have removed tombstones that this replica lacks; copying the whole log again"
    );
    if keeps_files {
        log.discard_and_start_at(start)
    } else {
        log.truncate_fully_and_start_at(start)
    }
}
