//! Finds the stream records that a join matches with a later version of a table's row.
//!
//! To reach a row of a repartitioned table, a task applies the rows before it in the repartition topic,
//! even those that are later than the stream's next record.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hasher as _},
};

use crate::{encoding, model::Event};

/// The rows that one input remembers. They take about 4 MiB.
const MAX_ROWS: usize = 1 << 16;

/// The rows of one table that were applied before the stream reached their timestamps.
#[derive(Default)]
pub(in crate::runtime) struct EarlyRows {
    /// By the hash of their key.
    timestamps_ms: BTreeMap<u64, i64>,
    by_time: BTreeSet<(i64, u64)>,
    key: Vec<u8>,
}

impl EarlyRows {
    /// Notes a row that is applied while the stream's next record has the timestamp `stream_ms`.
    /// Returns true if the row is early but cannot be remembered.
    pub(in crate::runtime) fn apply(&mut self, row: &Event, stream_ms: Option<i64>) -> bool {
        let is_early = stream_ms.is_some_and(|stream_ms| row.timestamp_ms > stream_ms);
        if !is_early && self.by_time.is_empty() {
            return false;
        }
        let hash = self.hash(row);
        if let Some(replaced_ms) = self.timestamps_ms.remove(&hash) {
            self.by_time.remove(&(replaced_ms, hash));
        }
        let is_full = self.by_time.len() >= MAX_ROWS;
        if is_early && !is_full {
            self.timestamps_ms.insert(hash, row.timestamp_ms);
            self.by_time.insert((row.timestamp_ms, hash));
        }
        is_early && is_full
    }

    /// Whether a stream's record meets an early row.
    pub(in crate::runtime) fn meets(&mut self, record: &Event) -> bool {
        while let Some(&(timestamp_ms, hash)) = self.by_time.first()
            && timestamp_ms <= record.timestamp_ms
        {
            self.by_time.pop_first();
            self.timestamps_ms.remove(&hash);
        }
        if self.by_time.is_empty() || record.row.is_none() {
            return false;
        }
        let hash = self.hash(record);
        self.timestamps_ms.contains_key(&hash)
    }

    fn hash(&mut self, event: &Event) -> u64 {
        self.key.clear();
        encoding::write_key(&event.key, &mut self.key);
        let mut hasher = DefaultHasher::new();
        hasher.write(&self.key);
        hasher.write_i64(event.window.map_or(0, |window| window.start_ms));
        hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Value;

    fn event(key: i64, timestamp_ms: i64) -> Event {
        let (key, row) = (vec![Value::Bigint(key)], Some(Vec::new()));
        Event { key, row, timestamp_ms, ..Event::default() }
    }

    #[test]
    fn a_row_is_early_until_the_stream_reaches_it_or_it_is_replaced() {
        let mut rows = EarlyRows::default();
        let applied = [(1, 9, Some(5)), (2, 5, Some(5)), (3, 9, None), (4, 9, Some(5))];
        for (key, timestamp_ms, stream_ms) in applied.into_iter().chain([(4, 2, Some(5))]) {
            assert!(!rows.apply(&event(key, timestamp_ms), stream_ms));
        }
        assert_eq!([1, 2, 3, 4].map(|key| rows.meets(&event(key, 5))), [true, false, false, false]);
        assert!(!rows.meets(&Event { row: None, ..event(1, 5) }));
        assert_eq!([8, 9, 8].map(|ms| rows.meets(&event(1, ms))), [true, false, false]);
    }

    #[test]
    fn the_rows_beyond_the_limit_are_reported_immediately() {
        let mut rows = EarlyRows::default();
        let keys = (0..).take(MAX_ROWS + 2);
        assert_eq!(keys.filter(|key| rows.apply(&event(*key, 9), Some(1))).count(), 2);
        assert!(rows.meets(&event(0, 1)));
    }
}
