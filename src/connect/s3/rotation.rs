//! Decides when the open files of a Kafka partition are committed. No I/O.
//!
//! The decisions need not be repeatable, because a commit covers all files of the partition.

use jiff::tz::TimeZone;
use ottla_connect_api::Config;

use super::partitioner::{DAY_MS, local_ms};

/// The records of a partition since its last commit.
#[derive(Debug, Clone, Copy)]
pub(super) struct Batch {
    pub(super) first_offset: i64,
    pub(super) next_offset: i64,
    records: usize,
    first_timestamp_ms: Option<i64>,
    scheduled_ms: Option<i64>,
}

impl Batch {
    pub(super) fn add(&mut self, next_offset: i64, timestamp_ms: Option<i64>) {
        self.records += 1;
        self.next_offset = next_offset;
        self.first_timestamp_ms = self.first_timestamp_ms.or(timestamp_ms);
    }
}

pub(super) struct Rotation {
    flush_size: usize,
    interval_ms: Option<i64>,
    schedule_ms: Option<i64>,
    zone: TimeZone,
}

impl Rotation {
    pub(super) fn new(config: &Config, zone: TimeZone) -> Self {
        let positive = |key| Some(config.number(key)).filter(|millis| *millis > 0);
        Self {
            flush_size: config.count("flush.size"),
            interval_ms: positive("rotate.interval.ms"),
            schedule_ms: positive("rotate.schedule.interval.ms"),
            zone,
        }
    }

    pub(super) const fn needs_timestamp(&self) -> bool {
        self.interval_ms.is_some()
    }

    /// An empty batch whose first record will have this offset.
    pub(super) fn start(&self, offset: i64, now_ms: i64) -> Batch {
        let scheduled_ms = self.schedule_ms.map(|interval| {
            let of_day = local_ms(now_ms, &self.zone).unwrap_or(now_ms).rem_euclid(DAY_MS);
            // The schedule starts again at each midnight.
            now_ms.saturating_add((interval - of_day % interval).min(DAY_MS - of_day))
        });
        Batch {
            first_offset: offset,
            next_offset: offset,
            records: 0,
            first_timestamp_ms: None,
            scheduled_ms,
        }
    }

    /// Whether a record with this timestamp belongs in the next batch.
    pub(super) fn excludes(&self, batch: &Batch, timestamp_ms: Option<i64>) -> bool {
        let span =
            timestamp_ms.zip(batch.first_timestamp_ms).map(|(it, first)| it.saturating_sub(first));
        span.zip(self.interval_ms).is_some_and(|(span, interval)| span >= interval)
    }

    pub(super) fn is_due(&self, batch: &Batch, now_ms: i64) -> bool {
        batch.records >= self.flush_size || batch.scheduled_ms.is_some_and(|due| now_ms >= due)
    }
}
