//! Finds the live records of a damaged range, from the bucket's copy and the log after that.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_core::{base::Offset, protocol::batch::Batch};
use ottla_log::{LiveRecords, LiveScan, Log, PatchError, RepairSource, Surveys};
use ottla_replication::Partition;
use ottla_tiering::bucket::BucketError;

use super::{
    round::RepairError,
    stored::{Found, Stored},
};

/// The memory for the keys of one scan. A range with more keys takes several scans.
const KEY_BYTES: usize = 16 << 20;
const READ_BYTES: u32 = 1 << 20;

pub(super) enum Scanned {
    Live(LiveRecords),
    /// The log is not compacted, or may have lost a tombstone that the copy lacks.
    Unprovable,
    Failed(BucketError),
}

pub(super) struct Scanner<'a> {
    pub(super) partition: &'a Partition,
    pub(super) surveys: &'a Arc<Surveys>,
    pub(super) now_ms: i64,
    /// For each read of the bucket.
    pub(super) timeout: Duration,
}

impl Scanner<'_> {
    /// Downloads the copy from the start of `range` to `copy_end`.
    pub(super) async fn scan(
        &self,
        stored: &mut Stored<'_>,
        range: Range<Offset>,
        copy_end: Offset,
    ) -> Result<Scanned, RepairError> {
        let tail = || copy_end..self.partition.log().log_end_offset();
        // This costs no download, and each retry of an unrepairable range repeats it.
        if !self.partition.log().config().compact || self.scan_log(None, tail()).await?.is_none() {
            return Ok(Scanned::Unprovable);
        }
        let (mut from, pool) = (range.start, &self.partition.io().background);
        let active = self.partition.log().producers().active();
        let mut scan = LiveScan::new(range.start..range.end.min(copy_end), KEY_BYTES, &active);
        while from < copy_end {
            let (batches, end) = match stored.read(from..copy_end, self.timeout).await {
                Ok(Found::Batches { batches, end, .. }) => (batches, end),
                Ok(Found::Nothing { end }) => {
                    let scanned = self.scan_log(Some(scan), from..end).await?.flatten();
                    let Some(scanned) = scanned else { return Ok(Scanned::Unprovable) };
                    (scan, from) = (scanned, end);
                    continue;
                }
                Err(error) => return Ok(Scanned::Failed(error)),
            };
            let push = move || {
                for mut bytes in batches {
                    scan.push(&Batch::split_from(&mut bytes).ok()?).ok()?;
                }
                Some(scan)
            };
            let Some(pushed) = pool.run(push).await? else { return Ok(Scanned::Unprovable) };
            (scan, from) = (pushed, end);
        }
        // Before the log is read, so that the records below it cannot be truncated.
        let committed =
            self.partition.state().known_high_watermark().max(self.partition.log().clean_to());
        Ok(match self.scan_log(Some(scan), tail()).await?.flatten() {
            Some(scan) => Scanned::Live(scan.finish(committed.max(copy_end))),
            None => Scanned::Unprovable,
        })
    }

    /// Continues `scan` in the log. `None` unless every offset of the range has a record.
    async fn scan_log(
        &self,
        mut scan: Option<LiveScan>,
        Range { start: mut from, end }: Range<Offset>,
    ) -> Result<Option<Option<LiveScan>>, RepairError> {
        while from < end {
            let (log, surveys, now_ms) =
                (self.partition.log(), Arc::clone(self.surveys), self.now_ms);
            let step = move || {
                let next = read_dense(&log, &surveys, now_ms, from..end, scan.as_mut());
                (next, scan)
            };
            let (next, moved) = self.partition.io().background.run(step).await?;
            let Some(next) = next? else { return Ok(None) };
            (from, scan) = (next, moved);
        }
        Ok((from == end).then_some(scan))
    }
}

/// Scans the first batches of `range`, and returns their end. `None` at a gap or damage. Blocks.
fn read_dense(
    log: &Log,
    surveys: &Surveys,
    now_ms: i64,
    range: Range<Offset>,
    mut scan: Option<&mut LiveScan>,
) -> Result<Option<Offset>, PatchError> {
    let mut next = range.start;
    let (mut bytes, _): (Bytes, _) =
        RepairSource { log, surveys, now_ms }.read(range.clone(), READ_BYTES)?;
    while let Ok(batch) = Batch::split_from(&mut bytes) {
        let is_dense = batch.base_offset() == next
            && batch.header().next_offset().since(next) == i64::from(batch.count());
        if !is_dense || scan.as_mut().is_some_and(|scan| scan.push(&batch).is_err()) {
            return Ok(None);
        }
        next = batch.header().next_offset();
    }
    Ok((next > range.start).then_some(next))
}
