//! Tracks which of a segment's bytes this process has just appended.
//!
//! Those batches were validated on arrival and are still in the page cache, so a fetch may send them
//! without reading them back.

/// Batches that may be older than this are verified.
const FRESH_MS: i64 = 1_000;

/// The position and time of the first append of the last two periods, newest first.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RecentAppends([Option<(u32, i64)>; 2]);

impl RecentAppends {
    pub(crate) fn push(&mut self, position: u32, now_ms: i64) {
        let [newest, _] = self.0;
        // A period lasts half the limit, so that the latest appends are always fresh although they
        // count from the start of their period.
        if newest.is_none_or(|(_, at_ms)| !is_within(at_ms, now_ms, FRESH_MS / 2)) {
            self.0 = [Some((position, now_ms)), newest];
        }
    }

    /// The age of the bytes from `position` on.
    pub(crate) fn age_from(&self, position: u32) -> Age {
        Age(self.0.iter().flatten().find(|(start, _)| *start <= position).map(|(_, at_ms)| *at_ms))
    }
}

/// The earliest time at which some batches may have been appended, if that is known.
#[derive(Debug, Clone, Copy)]
pub struct Age(Option<i64>);

impl Age {
    pub fn is_fresh(self, now_ms: i64) -> bool {
        self.0.is_some_and(|at_ms| is_within(at_ms, now_ms, FRESH_MS))
    }
}

fn is_within(at_ms: i64, now_ms: i64, limit_ms: i64) -> bool {
    // If the clock went back, the age is negative and the batches are verified.
    (0..limit_ms).contains(&now_ms.saturating_sub(at_ms))
}
