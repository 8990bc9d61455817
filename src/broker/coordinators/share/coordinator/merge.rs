//! Merges ranges of offsets. The order of the inputs does not affect the result.

use std::borrow::Cow;

use crate::share::{DeliveryState, StateBatch};

/// Of two batches that contain an offset, the one with the greater progress applies to it.
// Differs from Kafka, which compares the delivery counts first. A delayed release could then make an
// acknowledged record available again.
const fn progress(batch: &StateBatch) -> (u8, i16) {
    let rank = match batch.state {
        DeliveryState::Available => 0,
        DeliveryState::Archiving => 1,
        DeliveryState::Archived => 2,
        DeliveryState::Acknowledged => 3,
    };
    (rank, batch.delivery_count)
}

/// Whether the batch is a range of valid offsets, as the other functions require.
pub(super) const fn is_valid(batch: &StateBatch) -> bool {
    0 <= batch.first_offset
        && batch.first_offset <= batch.last_offset
        && batch.last_offset < i64::MAX
        && batch.delivery_count >= 0
}

/// The same state as sorted batches without overlap.
pub(super) fn normalize(batches: &[StateBatch]) -> Cow<'_, [StateBatch]> {
    if batches.is_sorted_by(|left, right| left.last_offset < right.first_offset) {
        return Cow::Borrowed(batches);
    }
    let (left, right) = batches.split_at(batches.len() / 2);
    Cow::Owned(merge(&normalize(left), &normalize(right), 0))
}

/// Merges two normalized lists from `start_offset` on, and joins adjacent batches that are equal.
pub(super) fn merge<'a>(
    mut left: &'a [StateBatch],
    mut right: &'a [StateBatch],
    start_offset: i64,
) -> Vec<StateBatch> {
    let mut merged: Vec<StateBatch> = Vec::new();
    let mut next = start_offset;
    loop {
        for list in [&mut left, &mut right] {
            while list.first().is_some_and(|batch| batch.last_offset < next) {
                *list = &list[1..];
            }
        }
        let heads = || left.first().into_iter().chain(right.first());
        let Some(first) = heads().map(|batch| batch.first_offset.max(next)).min() else {
            return merged;
        };
        // The piece ends where either head starts or ends.
        let last = heads().fold(i64::MAX, |last, batch| {
            let is_ahead = batch.first_offset > first;
            last.min(if is_ahead { batch.first_offset - 1 } else { batch.last_offset })
        });
        let covering = heads().filter(|batch| batch.first_offset <= first);
        let winner = covering.max_by_key(|batch| progress(batch)).expect("a head starts the piece");
        match merged.last_mut() {
            Some(tail) if tail.last_offset + 1 == first && progress(tail) == progress(winner) => {
                tail.last_offset = last;
            }
            _ => merged.push(StateBatch { first_offset: first, last_offset: last, ..*winner }),
        }
        next = last + 1;
    }
}
