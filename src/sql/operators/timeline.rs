//! A cursor over a key space that is ordered by time, for closing windows and expiring state.
//!
//! RocksDB scans slowly over deleted keys, and every scan needs a seek. So the cursor remembers
//! where the remaining entries start, and scans only when one of them is due.

use super::state::{PAGE, Prefix, read_key, successor};
use crate::{
    encoding,
    model::{Direction, Entry, Result, Store},
};

/// The entries that one call may expire even if nothing was written.
const MIN_EXPIRY_QUOTA: usize = 8 * PAGE;

/// Each key is the prefix, a time, and any other bytes.
pub(super) struct Timeline {
    prefix: Prefix,
    /// No remaining entry is earlier.
    earliest_ms: i64,
    /// No remaining entry has a smaller key.
    cursor: Vec<u8>,
    /// The entries that were written since the last expiry.
    written: usize,
}

impl Timeline {
    pub(super) fn new(prefix: Prefix) -> Self {
        let mut timeline = Self { prefix, earliest_ms: 0, cursor: Vec::new(), written: 0 };
        timeline.seek(i64::MIN);
        timeline
    }

    pub(super) fn time_of(key: &[u8]) -> Result<i64> {
        read_key(key).ordered()
    }

    /// Replaces the contents of `key` with the prefix and the time.
    pub(super) fn start_key(&self, time_ms: i64, key: &mut Vec<u8>) {
        self.prefix.start(key);
        encoding::write_ordered(time_ms, key);
    }

    pub(super) fn seek(&mut self, time_ms: i64) {
        self.earliest_ms = time_ms;
        self.prefix.start(&mut self.cursor);
        encoding::write_ordered(time_ms, &mut self.cursor);
    }

    /// Records that an entry was written.
    pub(super) fn note(&mut self, time_ms: i64) {
        self.written += 1;
        if time_ms <= self.earliest_ms {
            self.seek(time_ms);
        }
    }

    /// Returns the next page of entries that are earlier than `bound_ms`, and moves past them.
    pub(super) fn next_before(
        &mut self,
        bound_ms: i64,
        store: &mut dyn Store,
    ) -> Result<Option<Vec<Entry>>> {
        if self.earliest_ms >= bound_ms {
            return Ok(None);
        }
        let page =
            store.scan(&self.cursor[..]..&self.key(bound_ms)[..], Direction::Forward, PAGE)?;
        if let Some((last, _)) = page.get(PAGE - 1) {
            self.earliest_ms = Self::time_of(last)?;
            self.cursor = successor(last);
        } else {
            let next = self.times(bound_ms, Direction::Forward, 1, store)?;
            self.seek(next.first().copied().unwrap_or(i64::MAX));
        }
        Ok((!page.is_empty()).then_some(page))
    }

    /// The times of the first or last entries that are not earlier than `from_ms`.
    pub(super) fn times(
        &self,
        from_ms: i64,
        direction: Direction,
        limit: usize,
        store: &mut dyn Store,
    ) -> Result<Vec<i64>> {
        let from = self.key(from_ms.max(self.earliest_ms));
        let entries = store.scan(&from[..]..&self.prefix.end()[..], direction, limit)?;
        entries.iter().map(|(key, _)| Self::time_of(key)).collect()
    }

    /// Passes some of the keys that are earlier than `bound_ms` to `delete`.
    ///
    /// The quota outpaces the writes, but a jump in stream time does not put the deletion of all
    /// state into one transaction. So readers must ignore entries that are due but still stored.
    pub(super) fn expire(
        &mut self,
        bound_ms: i64,
        store: &mut dyn Store,
        mut delete: impl FnMut(&[u8], &mut dyn Store) -> Result<()>,
    ) -> Result<()> {
        let quota = MIN_EXPIRY_QUOTA + 2 * std::mem::take(&mut self.written);
        for _ in 0..quota.div_ceil(PAGE) {
            let Some(page) = self.next_before(bound_ms, store)? else { break };
            page.iter().try_for_each(|(key, _)| delete(key, store))?;
        }
        Ok(())
    }

    fn key(&self, time_ms: i64) -> Vec<u8> {
        let mut key = Vec::new();
        self.start_key(time_ms, &mut key);
        key
    }
}
