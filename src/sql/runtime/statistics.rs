//! Counts a query's records and errors on this server.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use super::{tasks::active::Sealed, transient::causes::Causes};

/// The weight of a record in a rate falls to 1/e in this time.
const RATE_SECONDS: f64 = 30.0;

/// Counts records, and estimates their recent rate.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Meter {
    pub records: u64,
    /// Of keys and values.
    pub bytes: u64,
    pub last_ms: Option<i64>,
    /// At `last_ms`.
    per_second: f64,
}

impl Meter {
    pub(super) fn add(&mut self, Traffic { records, bytes }: Traffic, now_ms: i64) {
        self.bytes += bytes;
        if records > 0 {
            self.per_second = self.per_second(now_ms) + records as f64 / RATE_SECONDS;
            (self.records, self.last_ms) = (self.records + records, Some(now_ms));
        }
    }

    pub(crate) fn per_second(&self, now_ms: i64) -> f64 {
        let age_ms = self.last_ms.map_or(0, |last_ms| now_ms.saturating_sub(last_ms).max(0));
        self.per_second * (-(age_ms as f64) / 1000.0 / RATE_SECONDS).exp()
    }
}

/// Records that no meter has counted yet.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Traffic {
    pub(super) records: u64,
    pub(super) bytes: u64,
}

/// What a query has reported to the processing log, including entries above its rate limit.
#[derive(Debug, Clone, Default)]
pub(crate) struct Errors {
    /// The other fields are parts of it.
    pub all: Meter,
    /// The errors in reading each source's topic.
    pub by_topic: BTreeMap<String, u64>,
    /// The records that came too late for a window or a join.
    pub late: u64,
    /// The offsets that were deleted before the query read them.
    pub deleted: u64,
    /// The records whose keys a join expected in another partition.
    pub misplaced: u64,
    /// The rows of a repartitioned table that a join read after a stream's later records, and the
    /// stream's records that it matched with a later row.
    pub overtaken: u64,
    pub causes: Causes,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Statistics {
    /// A persistent query's committed input from each source's topic.
    pub inputs: BTreeMap<String, Meter>,
    /// Its committed results.
    pub output: Meter,
    pub errors: Errors,
}

/// The statistics of a running query. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedStatistics(pub(super) Arc<Mutex<Statistics>>);

impl SharedStatistics {
    pub(crate) fn errors(&self) -> u64 {
        self.0.lock().errors.all.records
    }

    pub(super) fn committed(&self, sealed: &Sealed) {
        let mut statistics = self.0.lock();
        for (topic, traffic) in &sealed.consumed {
            statistics.inputs.entry(topic.to_string()).or_default().add(*traffic, sealed.at_ms);
        }
        statistics.output.add(sealed.produced, sealed.at_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_follows_the_traffic() {
        let mut meter = Meter::default();
        (0..3000).for_each(|tick| meter.add(Traffic { records: 5, bytes: 7 }, tick * 100));
        meter.add(Traffic::default(), 400_000);
        assert_eq!((meter.records, meter.bytes, meter.last_ms), (15_000, 21_000, Some(299_900)));
        assert_eq!(
            [300_000, 330_000, 600_000].map(|ms| meter.per_second(ms).round()),
            [50.0, 18.0, 0.0]
        );
    }
}
