//! Decides whether topics can be promoted without losing a record. No I/O.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_core::{
    base::TopicId,
    link::{
        MirrorTopic,
        admin::{PartitionState, PartitionStatus, Problem, TopicStatus},
    },
};
use tokio::time::Instant;

use super::{
    ends::{End, SourceEnds},
    topic_problem,
};

/// Tracks since when each source partition has had its end offset.
#[derive(Debug)]
pub(super) struct Readiness {
    quiet_period: Duration,
    partitions: BTreeMap<(TopicId, i32), Observed>,
}

#[derive(Debug, Clone, Copy)]
struct Observed {
    high_watermark: i64,
    /// At the first reading with this high watermark. Retention may raise it continually, which must
    /// not block a promotion.
    log_start_offset: i64,
    /// The end of the first reading with this offset.
    since: Instant,
    /// The start of the latest one.
    until: Instant,
    has_changed: bool,
}

impl Readiness {
    pub(super) const fn new(quiet_period: Duration) -> Self {
        Self { quiet_period, partitions: BTreeMap::new() }
    }

    /// Records a reading that lasted from `started` to `finished`.
    pub(super) fn observe(&mut self, source: &SourceEnds, started: Instant, finished: Instant) {
        for (&key, &End { log_start_offset, high_watermark, .. }) in &source.ends {
            let first = Observed {
                high_watermark,
                log_start_offset,
                since: finished,
                until: finished,
                has_changed: false,
            };
            let observed = self.partitions.entry(key).or_insert(first);
            if observed.high_watermark == high_watermark {
                observed.until = observed.until.max(started);
            } else {
                *observed = Observed { has_changed: true, ..first };
            }
        }
    }

    /// At most one blocker for each topic, after `source` was observed. `statuses` has the order of
    /// `topics`.
    pub(super) fn blockers(
        &self,
        topics: &[Arc<MirrorTopic>],
        statuses: &[TopicStatus],
        source: &SourceEnds,
    ) -> Vec<Problem> {
        let mut blockers = source.problems.clone();
        for (topic, status) in topics.iter().zip(statuses) {
            let ends = source.ends.range((topic.id, 0)..=(topic.id, i32::MAX));
            let mut causes = ends.filter_map(|(key, end)| {
                let local = status.partitions.get(key.1 as usize);
                Some((key.1, self.cause(local, *end, self.partitions.get(key))?))
            });
            let Some((index, cause)) = causes.next() else { continue };
            let message = match causes.count() {
                0 => format!("partition {index} {cause}"),
                more => {
                    format!("partition {index} {cause} ({more} more partition(s) are not ready)")
                }
            };
            blockers.push(topic_problem(&topic.name, message));
        }
        blockers
    }

    fn cause(
        &self,
        local: Option<&PartitionStatus>,
        end: End,
        observed: Option<&Observed>,
    ) -> Option<String> {
        let Some(local) = local else {
            return Some(
                "is new at the source and not mirrored yet; wait for the next sync".to_owned(),
            );
        };
        let reason = local.reason.as_deref().unwrap_or("see `ottla link describe`");
        let is_quiet = observed.is_some_and(|it| it.until - it.since >= self.quiet_period);
        let starts = local.log_start_offset.zip(observed.map(|it| it.log_start_offset));
        let has_deleted_records = starts.is_some_and(|(local, source)| local < source);
        let (source_end, local_end) = (end.high_watermark, local.end_offset);
        Some(match (local.state, local_end) {
            (PartitionState::Stopped, _) => format!("is stopped: {reason}"),
            (PartitionState::Waiting, _) => format!("is retrying: {reason}"),
            (PartitionState::Unknown, _) => {
                "has no local leader that responds; check the nodes with `ottla node list`"
                    .to_owned()
            }
            _ if !is_quiet && observed.is_some_and(|it| it.has_changed) => {
                "still receives records at the source; stop its producers".to_owned()
            }
            _ if end.has_open_transaction => {
                "has an open transaction at the source; commit or abort it".to_owned()
            }
            (PartitionState::Copying, Some(local_end)) if local_end < source_end => format!(
                "is {} offset(s) behind the source; wait, or raise the link's throttle",
                source_end.abs_diff(local_end)
            ),
            (PartitionState::Copying, Some(local_end)) if local_end > source_end => format!(
                "ends at offset {local_end}, beyond the source's end {source_end}; if this \
                 persists, the source has lost records"
            ),
            (PartitionState::Copying, Some(_)) if has_deleted_records => {
                "still has records that the source has deleted; wait".to_owned()
            }
            (PartitionState::Copying, Some(_)) if is_quiet => return None,
            (PartitionState::Copying, Some(_)) => {
                "has not been observed for the whole quiet period yet; wait".to_owned()
            }
            _ => "has not compared its log with the source yet; wait".to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::tests::fixtures::*;

    const QUIET: Duration = Duration::from_secs(5);

    fn reading(ends: &[i64], has_open_transaction: bool) -> SourceEnds {
        let end = |(index, end): (i32, &i64)| {
            (
                (topic_id(1), index),
                End { log_start_offset: 0, high_watermark: *end, has_open_transaction },
            )
        };
        SourceEnds { ends: (0..).zip(ends).map(end).collect(), ..SourceEnds::default() }
    }

    /// The blocker of a topic with one partition, after readings at the given seconds.
    fn blocker(
        state: PartitionState,
        local_end: i64,
        readings: &[(u64, SourceEnds)],
    ) -> Option<String> {
        let (mut readiness, start) = (Readiness::new(QUIET), Instant::now());
        for (second, reading) in readings {
            let at = start + Duration::from_secs(*second);
            readiness.observe(reading, at, at);
        }
        let topic = mirror(1, "orders", 1);
        let partition =
            PartitionStatus { state, end_offset: Some(local_end), ..Default::default() };
        let status = TopicStatus {
            name: "orders".to_owned(),
            source_name: "orders".to_owned(),
            state: topic.state,
            partitions: vec![partition],
        };
        let (_, last) = readings.last().unwrap();
        readiness.blockers(&[Arc::new(topic)], &[status], last).pop().map(|it| it.message)
    }

    #[test]
    fn the_quiet_period_restarts_with_every_new_record() {
        let after = |readings: &[(u64, i64)]| {
            let readings = readings.iter().map(|(at, end)| (*at, reading(&[*end], false)));
            blocker(PartitionState::Copying, 9, &readings.collect::<Vec<_>>())
        };
        assert!(after(&[(0, 9), (4, 9)]).unwrap().contains("quiet period"));
        assert_eq!(after(&[(0, 9), (5, 9)]), None);
        assert!(after(&[(0, 8), (5, 9), (9, 9)]).unwrap().contains("stop its producers"));
        assert_eq!(after(&[(0, 8), (5, 9), (10, 9)]), None);
    }

    #[test]
    fn a_slow_reading_does_not_count_as_quiet_time() {
        let (mut readiness, start) = (Readiness::new(QUIET), Instant::now());
        readiness.observe(&reading(&[9], false), start, start + QUIET);
        readiness.observe(&reading(&[9], false), start + QUIET, start + QUIET * 2);
        let observed = readiness.partitions[&(topic_id(1), 0)];
        assert_eq!(observed.until, observed.since);
    }

    #[test]
    fn a_quiet_source_is_not_enough() {
        use PartitionState::{Copying, Paused, Stopped, Unknown, Verifying, Waiting};
        for (state, local_end, source, expected) in [
            (Copying, 7, reading(&[9], false), "2 offset(s) behind"),
            (Copying, 10, reading(&[9], false), "beyond the source's end"),
            (Copying, 9, reading(&[9], true), "open transaction"),
            (Copying, 9, reading(&[9, 0], false), "partition 1 is new"),
            (Verifying, 9, reading(&[9], false), "has not compared"),
            (Paused, 9, reading(&[9], false), "has not compared"),
            (Waiting, 9, reading(&[9], false), "is retrying"),
            (Stopped, 9, reading(&[9], false), "is stopped"),
            (Unknown, 9, reading(&[9], false), "no local leader"),
        ] {
            let message = blocker(state, local_end, &[(0, source.clone()), (5, source)]).unwrap();
            assert!(message.contains(expected), "{message}");
        }
    }
}
