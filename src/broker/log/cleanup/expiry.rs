//! Confirms from the records themselves that a segment has expired.
//!
//! Retention takes a segment's newest timestamp from its batch headers. Earlier releases stored headers
//! that understated it, so a segment that predates this process is read once before it expires. That
//! read is skipped in the usual case, in which the file was last written before the retention
//! period: its records cannot be newer than that.

use std::sync::Arc;

use bytes::Bytes;
use ottla_core::{
    base::Offset,
    protocol::batch::{Batch, RecordLimits},
};

use crate::{
    error::LogError,
    integrity::verify::VerifiedScan,
    partition::Log,
    segment::{Kind, Segment},
};

impl Log {
    /// Makes the times of [`crate::LocalSegment`] reliable for the segments that start below `until`
    /// and seem older than `retention_ms`. Each segment is read at most once. Blocks.
    pub fn confirm_timestamps(
        &self,
        now_ms: i64,
        retention_ms: i64,
        until: Offset,
    ) -> Result<(), LogError> {
        self.confirm_ages(now_ms, retention_ms, until, true)
    }

    /// Corrects the age of each segment that `retention_ms` is about to delete. Stops at the first one
    /// that has not expired, unless `checks_all` is set. Holds no lock while it reads, so appends
    /// continue.
    pub(crate) fn confirm_ages(
        &self,
        now_ms: i64,
        retention_ms: i64,
        until: Offset,
        checks_all: bool,
    ) -> Result<(), LogError> {
        if retention_ms < 0 {
            return Ok(());
        }
        let inherited: Vec<(Arc<Segment>, Offset)> = {
            let state = self.state.read();
            // Only batches from before this process can have a header that understates its records.
            let end = self.end_at_open.min(until);
            let spans = state.spans().take_while(|(segment, _)| segment.base < end);
            spans.map(|(segment, next)| (Arc::clone(segment), next)).collect()
        };
        let cutoff_ms = now_ms.saturating_sub(retention_ms);
        for (segment, end) in inherited {
            let retained_ms = || self.state.read().retained_ms(&segment, end, now_ms);
            let is_expired = || retained_ms().is_some_and(|ms| ms > retention_ms);
            if is_expired() && !segment.is_age_confirmed() {
                match self.newest_record_ms(&segment, cutoff_ms) {
                    // A timestamp in the future must not keep the segment indefinitely.
                    Ok(Some(newest_ms)) => segment.confirm_age(newest_ms.min(now_ms)),
                    // Neither the time index nor the records can be trusted, so the period restarts.
                    Err(LogError::Corrupt { .. }) if segment.state.lock().is_max_unconfirmed => {
                        segment.confirm_age(now_ms);
                    }
                    // Closed: the segment was removed meanwhile. Damaged data must remain deletable.
                    Ok(None) | Err(LogError::Closed(_) | LogError::Corrupt { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            if !is_expired() && !checks_all {
                break;
            }
        }
        Ok(())
    }

    /// The largest timestamp among the readable records, or -1. `None` if the file was last written
    /// before `cutoff_ms`.
    fn newest_record_ms(
        &self,
        segment: &Arc<Segment>,
        cutoff_ms: i64,
    ) -> Result<Option<i64>, LogError> {
        self.confirmed_max_ms(segment)?;
        let modified_ms = segment.file(&self.disk, Kind::Log)?.modified_ms();
        if modified_ms.is_some_and(|modified_ms| modified_ms < cutoff_ms) {
            return Ok(None);
        }
        let mut scan = VerifiedScan::open(self, segment)?;
        let mut newest_ms = -1;
        loop {
            let mut bytes = match scan.next_batch(self) {
                Ok(Some((_, bytes))) => Bytes::copy_from_slice(bytes),
                Ok(None) | Err(LogError::Corrupt { .. }) => return Ok(Some(newest_ms)),
                Err(error) => return Err(error),
            };
            if let Ok(batch) = Batch::split_from(&mut bytes) {
                let scanned = batch.scan(RecordLimits::default(), |record| {
                    newest_ms = newest_ms.max(record.timestamp_ms);
                });
                // Consumers cannot read the rest of a malformed batch either.
                drop(scanned);
            }
        }
    }
}
