//! Measures how far a mirror partition is behind its source, in offsets and in time.

use std::collections::VecDeque;

use ottla_core::base::Offset;

/// A source that responded this recently has a long poll in progress, which new records would end.
const FRESH_MS: i64 = 1_000;
/// After this long without any response, the lag counts from the last local record.
const FIRST_RESPONSE_TIMEOUT_MS: i64 = 10_000;
const SAMPLES_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Lag {
    started_ms: i64,
    /// The source's high watermark, and when it last responded.
    source: Option<(Offset, i64)>,
    /// Ascending high watermarks that the mirror has not reached, each with the last time that the
    /// source had no more than that.
    samples: VecDeque<(Offset, i64)>,
    /// The last time at which the source had nothing that the mirror lacks now.
    complete_ms: Option<i64>,
    /// The timestamps of the last batch that this leader found in its log, and that it copied.
    inherited_ms: Option<i64>,
    copied_ms: Option<i64>,
}

impl Lag {
    pub(super) const fn new(now_ms: i64) -> Self {
        Self {
            started_ms: now_ms,
            source: None,
            samples: VecDeque::new(),
            complete_ms: None,
            inherited_ms: None,
            copied_ms: None,
        }
    }

    pub(super) const fn source(&self) -> Option<(Offset, i64)> {
        self.source
    }

    pub(super) fn records(&self, committed: Offset) -> Option<u64> {
        self.source.map(|(end, _)| end.since(committed).try_into().unwrap_or(0))
    }

    /// For how long the mirror may have lacked a record that the source had committed.
    pub(super) fn millis(&self, committed: Offset, now_ms: i64) -> u64 {
        let estimate = |timestamp_ms| self.before_start(timestamp_ms).unwrap_or(self.started_ms);
        let since_ms = match self.source {
            Some((end, seen_ms)) if end <= committed && now_ms - seen_ms <= FRESH_MS => now_ms,
            None if now_ms - self.started_ms >= FIRST_RESPONSE_TIMEOUT_MS => {
                estimate(self.inherited_ms)
            }
            _ => self.complete_ms.unwrap_or_else(|| estimate(self.copied_ms)),
        };
        (now_ms - since_ms).try_into().unwrap_or(0)
    }

    /// The earliest time from which the source may have been ahead of records that were copied.
    /// A new leader does not know it if its last record has no timestamp, or is dated ahead.
    pub(super) fn behind_since_ms(&self) -> Option<i64> {
        self.complete_ms.or_else(|| self.before_start(self.inherited_ms))
    }

    fn before_start(&self, timestamp_ms: Option<i64>) -> Option<i64> {
        timestamp_ms.filter(|ms| (0..=self.started_ms).contains(ms))
    }

    pub(super) fn handle_loaded(&mut self, last_timestamp_ms: Option<i64>) {
        if self.source.is_none() {
            self.inherited_ms = last_timestamp_ms;
        }
    }

    pub(super) const fn handle_copied(&mut self, timestamp_ms: i64) {
        self.copied_ms = Some(timestamp_ms);
    }

    /// Takes a high watermark that may be stale, or of a log that differs from the mirror.
    pub(super) fn handle_unverified(&mut self, high_watermark: Offset, now_ms: i64) {
        let highest = self.source.map_or(high_watermark, |(end, _)| end.max(high_watermark));
        self.source = Some((highest, now_ms));
    }

    /// Takes the high watermark of a source that the mirror is a prefix of.
    pub(super) fn handle_verified(&mut self, high_watermark: Offset, now_ms: i64) {
        self.source = Some((high_watermark, now_ms));
        while self.samples.back().is_some_and(|(end, _)| *end >= high_watermark) {
            self.samples.pop_back();
        }
        if self.samples.len() >= SAMPLES_MAX {
            // Removing the sample between the closest neighbours overstates the lag the least.
            let distance = |at: &usize| self.samples[at + 1].1 - self.samples[at - 1].1;
            let densest = (1..SAMPLES_MAX - 1).min_by_key(distance);
            self.samples.remove(densest.unwrap_or(1));
        }
        self.samples.push_back((high_watermark, now_ms));
    }

    pub(super) fn handle_committed(&mut self, committed: Offset) {
        while let Some((_, at_ms)) = self.samples.front().filter(|(end, _)| *end <= committed) {
            self.complete_ms = Some(*at_ms);
            self.samples.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_is_zero_when_caught_up_and_grows_without_responses() {
        let mut lag = Lag::new(0);
        lag.handle_verified(Offset(10), 5_000);
        lag.handle_committed(Offset(10));
        assert_eq!(lag.millis(Offset(10), 5_300), 0);
        assert_eq!(lag.millis(Offset(10), 65_000), 60_000);
        assert_eq!(lag.records(Offset(10)), Some(0));
    }

    #[test]
    fn a_backlog_is_measured_closely_with_few_samples() {
        let mut lag = Lag::new(0);
        for second in 1..=10_000 {
            lag.handle_verified(Offset(second), second * 1_000);
            lag.handle_committed(Offset(second / 2));
        }
        assert!(lag.samples.len() <= SAMPLES_MAX);
        assert_eq!(lag.records(Offset(5_000)), Some(5_000));
        let lag_ms = lag.millis(Offset(5_000), 10_000_000);
        assert!((5_000_000..5_250_000).contains(&lag_ms), "{lag_ms}");
    }

    #[test]
    fn a_new_leader_that_cannot_reach_the_source_counts_from_its_last_record() {
        let mut lag = Lag::new(100_000);
        lag.handle_loaded(Some(40_000));
        assert_eq!(lag.millis(Offset(1), 100_200), 200);
        assert_eq!(lag.millis(Offset(1), 110_000), 70_000);
        assert_eq!(lag.records(Offset(1)), None);
    }
}
