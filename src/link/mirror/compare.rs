//! Compares local batches with the source's.
//!
//! Either side may have compacted its copy. Compaction keeps a batch's offsets and producer, but may
//! remove records or the whole batch, so only a record that both sides retain proves equality.

use std::cmp::Ordering;

use ottla_core::{
    base::Offset,
    protocol::batch::{Batch, Header, Record, RecordError, RecordLimits},
};

use super::batches::is_filler;

/// The result of comparing two runs of batches, up to their first difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Comparison {
    /// Without a difference, nothing below this offset is left to compare.
    pub(super) until: Offset,
    /// The end of the last batch that is proven equal.
    pub(super) equal_end: Option<Offset>,
    /// The lower base offset of the first two batches that differ.
    pub(super) different_at: Option<Offset>,
}

/// Compares runs that were read from the same offset. An empty run is at its log's end.
/// Decompresses batches whose CRCs differ, so it must not run on an async worker.
pub(super) fn compare(local: &[Batch], source: &[Batch]) -> Comparison {
    let end = |run: &[Batch]| run.last().map_or(Offset(i64::MAX), |b| b.header().next_offset());
    let start = |run: &[Batch]| run.first().map_or(Offset::ZERO, Batch::base_offset);
    let until = end(local).min(end(source)).max(start(local)).max(start(source));
    let mut result = Comparison { until, equal_end: None, different_at: None };
    let mut local = local.iter().filter(|batch| !is_filler(batch.header())).peekable();
    let mut source = source.iter().filter(|batch| !is_filler(batch.header())).peekable();
    while let (Some(&ours), Some(&theirs)) = (local.peek(), source.peek()) {
        if ours.last_offset() < theirs.base_offset() {
            local.next();
        } else if theirs.last_offset() < ours.base_offset() {
            source.next();
        } else {
            // Records that cannot be decoded count as different, which stops the partition.
            match are_equal(ours, theirs).unwrap_or(Some(false)) {
                Some(true) => result.equal_end = Some(ours.header().next_offset()),
                Some(false) => {
                    result.different_at = Some(ours.base_offset().min(theirs.base_offset()));
                    break;
                }
                None => {}
            }
            local.next();
            source.next();
        }
    }
    result
}

/// `None` if the headers agree, but no record is retained by both.
fn are_equal(ours: &Batch, theirs: &Batch) -> Result<Option<bool>, RecordError> {
    let identity = |header: &Header| {
        let producer = (header.producer_id, header.producer_epoch, header.base_sequence);
        let kind = (header.is_transactional(), header.is_control());
        (header.base_offset, header.last_offset_delta, producer, kind)
    };
    if identity(ours.header()) != identity(theirs.header()) {
        return Ok(Some(false));
    }
    if ours.count() == 0 || theirs.count() == 0 {
        return Ok(None);
    }
    if ours.header().crc == theirs.header().crc && ours.size_bytes() == theirs.size_bytes() {
        return Ok(Some(true));
    }
    let limits = RecordLimits::default();
    let (mut ours, mut theirs) = (ours.records(limits)?, theirs.records(limits)?);
    let (mut our, mut their) = (ours.next().transpose()?, theirs.next().transpose()?);
    let mut verdict = None;
    while let (Some(left), Some(right)) = (&our, &their) {
        let order = left.offset.cmp(&right.offset);
        if order == Ordering::Equal {
            if !have_same_contents(left, right) {
                return Ok(Some(false));
            }
            verdict = Some(true);
        }
        if order != Ordering::Greater {
            our = ours.next().transpose()?;
        }
        if order != Ordering::Less {
            their = theirs.next().transpose()?;
        }
    }
    Ok(verdict)
}

fn have_same_contents(left: &Record, right: &Record) -> bool {
    (left.timestamp_ms, &left.key, &left.value) == (right.timestamp_ms, &right.key, &right.value)
        && left.headers.iter().eq(right.headers.iter())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mirror::{
        batches::filler,
        tests::sim::{data, rewritten},
    };

    fn outcome(local: &[Batch], source: &[Batch]) -> (Option<i64>, Option<i64>) {
        let Comparison { equal_end, different_at, .. } = compare(local, source);
        (equal_end.map(|end| end.0), different_at.map(|at| at.0))
    }

    #[test]
    fn compacted_copies_are_equal_if_they_share_a_record() {
        let keeping = |offsets: &[i64]| {
            [rewritten(&data(10, 4, 1), Some(99), |offset| offsets.contains(&offset))]
        };
        assert_eq!(outcome(&keeping(&[10, 12]), &keeping(&[12, 13])), (Some(14), None));
        assert_eq!(outcome(&[data(10, 4, 1)], &keeping(&[11])), (Some(14), None));
        assert_eq!(outcome(&keeping(&[10]), &keeping(&[11])), (None, None));
        assert_eq!(outcome(&[data(10, 4, 2)], &keeping(&[11])), (None, Some(10)));
    }

    #[test]
    fn other_batch_boundaries_are_a_difference_unless_one_batch_is_a_filler() {
        let local = [data(0, 2, 1), data(3, 3, 2)];
        assert_eq!(outcome(&local, &[data(0, 2, 1), data(2, 4, 2)]), (Some(2), Some(2)));
        assert_eq!(outcome(&local, &[data(0, 2, 1), filler(Offset(5))]), (Some(2), None));
    }
}
