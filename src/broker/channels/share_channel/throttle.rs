//! Slows down changes of share state as a disk fills, like offset commits.

use std::time::Duration;

use metrics::{Counter, counter, describe_counter};
use ottla_coordinators::{
    coordinator::{InFlight, WriteThrottle},
    share::{ShareKey, StateOperation},
};
use ottla_core::{
    base::{LogLimit, PartitionIndex, TopicPartition},
    protocol::ResponseError,
};
use ottla_metadata::SHARE_STATE_TOPIC;
use tracing::warn;

use super::Routes;

/// The size of a record without its group id and its ranges.
const RECORD_BYTES: usize = 96;
const RANGE_BYTES: usize = 20;

pub(super) struct Throttle {
    writes: WriteThrottle,
    throttled: Counter,
}

impl Throttle {
    pub(super) fn new() -> Self {
        describe_counter!(
            "ottla_share_state_throttled_total",
            "Changes of share state that had to wait 100 ms or more for lack of disk space"
        );
        Self {
            writes: WriteThrottle::default(),
            throttled: counter!("ottla_share_state_throttled_total"),
        }
    }

    /// Waits until the disk of `shard` has capacity for `operation`. The error is retriable.
    pub(super) async fn admit(
        &self,
        routes: &Routes,
        shard: PartitionIndex,
        (key, operation): (&ShareKey, &StateOperation),
        delay_max: Duration,
    ) -> Result<Option<InFlight>, ResponseError> {
        let ranges = match operation {
            StateOperation::Write(update) => update.batches.len(),
            StateOperation::Initialize { .. } => 0,
            // These write at most one record for each leader epoch or initialization.
            _ => return Ok(None),
        };
        let Some(rate) = rate(routes, shard) else { return Ok(None) };
        let report = |warnings: &LogLimit| {
            self.throttled.increment(1);
            let Some(suppressed) = warnings.permits() else { return };
            let group = &key.group[..key.group.floor_char_boundary(255)];
            warn!(
                group,
                rate, suppressed, "share groups are throttled for lack of disk space; free space"
            );
        };
        let bytes = RECORD_BYTES + key.group.len() + ranges * RANGE_BYTES;
        self.writes.admit(bytes, rate, delay_max, report).await.map(Some)
    }
}

/// In bytes per second. `None` if this node does not store the shard.
fn rate(routes: &Routes, partition: PartitionIndex) -> Option<u64> {
    let topic = routes.published.image().topic_by_name(SHARE_STATE_TOPIC)?.id;
    Some(
        routes.partitions.lookup(TopicPartition { topic, partition })?.log().volume().commit_rate(),
    )
}
