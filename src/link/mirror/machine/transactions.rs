//! Tracks the transactions that are open in the mirror, and detects gaps that may hide a marker.
//!
//! The source's cleaner keeps a marker while any batch of its transaction exists, and for
//! `delete.retention.ms` afterwards. A gap therefore holds no marker of a transaction if
//! - one of its batches precedes the gap in the same response, or
//! - the source had one of its batches less than `delete.retention.ms` ago, or
//! - the source still had one of its batches after it returned the gap, which a [`Probe`] checks.

use std::{collections::BTreeMap, ops::Range};

use ottla_core::{
    base::{Offset, ProducerId},
    link::OpenTransaction,
    protocol::batch::{Batch, Header},
};

use super::Stop;
use crate::mirror::batches::is_filler;

/// The number of gaps that one probe clears.
const GAPS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct Transactions {
    open: BTreeMap<ProducerId, Open>,
    /// Gaps that hold no marker of an open transaction, in order.
    cleared: Vec<Range<Offset>>,
    /// Counts the responses.
    response: u64,
}

#[derive(Debug)]
struct Open {
    /// Its timestamp is not in the future.
    transaction: OpenTransaction,
    /// When the source's current leader last had one of its batches. Replicas compact separately.
    seen_ms: Option<i64>,
    /// The response that held its latest batch.
    response: u64,
    /// The source's current leader has none of its batches below this offset.
    retained_from: Offset,
}

/// Why not all batches of a response can be appended.
#[derive(Debug)]
pub(super) enum Doubt {
    Gap(Probe),
    Lost(Stop),
}

/// A scan of the source for copied batches of open transactions.
#[derive(Debug)]
pub(super) struct Probe {
    /// The transactions of which no batch was found yet, each with the offset to search from.
    suspects: BTreeMap<ProducerId, Offset>,
    scanned_to: Offset,
    gaps: Vec<Range<Offset>>,
}

impl Probe {
    /// The offset to fetch next. `None` if every transaction was found.
    pub(super) fn offset(&self) -> Option<Offset> {
        self.suspects.values().min().map(|from| self.scanned_to.max(*from))
    }
}

impl Transactions {
    /// Oldest first.
    pub(super) fn open(&self) -> Vec<OpenTransaction> {
        let mut open: Vec<_> = self.open.values().map(|open| open.transaction).collect();
        open.sort_unstable_by_key(|transaction| transaction.first_offset);
        open
    }

    /// Replaces the transactions by those of the local log.
    pub(super) fn load(&mut self, open: &[OpenTransaction], now_ms: i64) {
        let known = std::mem::take(&mut self.open);
        self.cleared = Vec::new();
        for mut transaction in open.iter().copied() {
            let (producer, retained_from) = (transaction.producer_id, transaction.first_offset);
            if transaction.last_timestamp_ms > now_ms {
                transaction.last_timestamp_ms = i64::MIN;
            }
            let same = known.get(&producer).filter(|o| o.transaction.first_offset == retained_from);
            let seen_ms = same.and_then(|open| open.seen_ms);
            self.open.insert(producer, Open { transaction, seen_ms, response: 0, retained_from });
        }
    }

    pub(super) fn handle_new_source_replica(&mut self) {
        self.open.values_mut().for_each(|open| open.seen_ms = None);
    }

    /// Applies the batches that can follow `end` safely, and returns their number. A marker still
    /// exists if the source had a batch of its transaction after `trusted_since_ms`.
    pub(super) fn admit(
        &mut self,
        mut end: Offset,
        batches: &[Batch],
        requested_ms: i64,
        trusted_since_ms: i64,
    ) -> (usize, Option<Doubt>) {
        self.response += 1;
        // The suspects only get fewer within a response.
        let mut may_have_suspects = true;
        for (index, header) in batches.iter().map(Batch::header).enumerate() {
            let gap = gap_at(end, header);
            if may_have_suspects && !gap.is_empty() && !self.is_cleared(&gap) {
                let suspects = self.suspects(trusted_since_ms);
                if !suspects.is_empty() {
                    let gaps = gaps(end, &batches[index..]).take(GAPS_MAX).collect();
                    let probe = Probe { suspects, scanned_to: Offset::ZERO, gaps };
                    return (index, Some(Doubt::Gap(probe)));
                }
                may_have_suspects = false;
            }
            // Kafka's cleaner may leave a marker's header, which does not tell the outcome.
            if header.is_control()
                && header.count == 0
                && let Some(lost) = self.oldest_lost([header.producer_id])
            {
                return (index, Some(Doubt::Lost(lost)));
            }
            self.apply(header, requested_ms);
            end = header.next_offset();
        }
        if self.cleared.last().is_some_and(|gap| gap.end <= end) {
            self.cleared = Vec::new();
        }
        (batches.len(), None)
    }

    /// Takes the source's batches from the probe's offset on. `end` is the local log end.
    pub(super) fn handle_probed(
        &mut self,
        probe: &mut Probe,
        batches: &[Batch],
        end: Offset,
        requested_ms: i64,
    ) {
        for header in batches.iter().map(Batch::header) {
            probe.scanned_to = header.next_offset();
            if header.is_transactional()
                && !header.is_control()
                && let Some(open) = self.open.get_mut(&header.producer_id)
                && (open.transaction.first_offset..end).contains(&header.base_offset)
                && probe.suspects.remove(&header.producer_id).is_some()
            {
                (open.seen_ms, open.retained_from) = (Some(requested_ms), header.base_offset);
            }
        }
    }

    /// Ends a probe that has found every transaction or has reached the local log end.
    pub(super) fn finish(&mut self, probe: Probe) -> Result<(), Stop> {
        if let Some(lost) = self.oldest_lost(probe.suspects.into_keys()) {
            return Err(lost);
        }
        self.cleared = probe.gaps;
        Ok(())
    }

    fn oldest_lost(&self, producers: impl IntoIterator<Item = ProducerId>) -> Option<Stop> {
        let open = producers.into_iter().filter_map(|producer| self.open.get(&producer));
        let oldest = open.map(|open| open.transaction).min_by_key(|open| open.first_offset)?;
        Some(Stop::MarkerLost { producer: oldest.producer_id, first_offset: oldest.first_offset })
    }

    fn suspects(&self, trusted_since_ms: i64) -> BTreeMap<ProducerId, Offset> {
        let is_suspect = |open: &Open| {
            let existed_ms = open.seen_ms.unwrap_or(open.transaction.last_timestamp_ms);
            open.response != self.response && existed_ms < trusted_since_ms
        };
        let suspects = self.open.iter().filter(|(_, open)| is_suspect(open));
        suspects.map(|(producer, open)| (*producer, open.retained_from)).collect()
    }

    fn is_cleared(&self, gap: &Range<Offset>) -> bool {
        let index = self.cleared.partition_point(|cleared| cleared.end < gap.end);
        self.cleared.get(index).is_some_and(|cleared| cleared.start <= gap.start)
    }

    fn apply(&mut self, header: &Header, requested_ms: i64) {
        if header.is_control() {
            self.open.remove(&header.producer_id);
        } else if header.is_transactional() && header.has_producer() {
            let known = self.open.get(&header.producer_id);
            let first_offset = known.map_or(header.base_offset, |o| o.transaction.first_offset);
            let open = Open {
                transaction: OpenTransaction {
                    producer_id: header.producer_id,
                    producer_epoch: header.producer_epoch,
                    first_offset,
                    last_timestamp_ms: header.max_timestamp_ms.min(requested_ms),
                },
                seen_ms: Some(requested_ms),
                response: self.response,
                retained_from: known.map_or(first_offset, |open| open.retained_from),
            };
            self.open.insert(header.producer_id, open);
        }
    }
}

/// The offsets from `end` up to or including this batch whose batches compaction has removed.
pub(super) fn gap_at(end: Offset, header: &Header) -> Range<Offset> {
    end..if is_filler(header) { header.next_offset() } else { header.base_offset }
}

/// The gaps in `batches`, which follow `end`.
fn gaps(mut end: Offset, batches: &[Batch]) -> impl Iterator<Item = Range<Offset>> {
    batches.iter().map(Batch::header).filter_map(move |header| {
        let gap = gap_at(std::mem::replace(&mut end, header.next_offset()), header);
        (!gap.is_empty()).then_some(gap)
    })
}
