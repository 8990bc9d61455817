//! Slows down offset commits as a disk fills, because no storage limit applies to them.
//!
//! The commits in flight share the rate that the disk allows equally. Each waits in proportion to its
//! size, so a heavy committer gains nothing from more connections or groups, and small commits pass.
//! Commits are handled in order, so a delayed one is not overtaken on its connection.

use std::{sync::Arc, time::Duration};

use kafka_protocol::messages::OffsetCommitRequest;
use tracing::warn;

use crate::{
    api::pipeline::request::RequestContext,
    base::{LogLimit, TopicPartition},
    metadata::OFFSETS_TOPIC,
    protocol::ResponseError,
};

/// The size of an offset's record without its group, topic and metadata.
const RECORD_BYTES: usize = 64;
/// Shorter delays are below the resolution of timers.
const DELAY_MIN: Duration = Duration::from_millis(1);
const DELAY_LOGGED: Duration = Duration::from_millis(100);
/// A commit that would wait longer is rejected. One that is alone waits at most this long.
const DELAY_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(in crate::api) struct CommitThrottle {
    /// Each commit in flight holds a clone.
    in_flight: Arc<()>,
    warnings: LogLimit,
}

/// Counts a commit as in flight until it is dropped.
#[must_use]
pub(in crate::api) struct InFlight {
    _share: Arc<()>,
}

impl CommitThrottle {
    /// Adds a commit of `bytes`, and returns its delay at `rate` bytes per second.
    fn enter(&self, bytes: usize, rate: u64) -> (InFlight, Duration) {
        let commit = InFlight { _share: Arc::clone(&self.in_flight) };
        let count = u32::try_from(Arc::strong_count(&self.in_flight) - 1).unwrap_or(u32::MAX);
        let alone = Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64).min(DELAY_MAX);
        (commit, alone.saturating_mul(count))
    }
}

impl RequestContext {
    /// Waits until the disk has capacity for `request`. The error is retriable.
    pub(in crate::api) async fn throttle_commit(
        &self,
        request: &OffsetCommitRequest,
    ) -> Result<InFlight, ResponseError> {
        let rate = self.commit_rate(&request.group_id).unwrap_or(u64::MAX);
        let (commit, delay) = self.commit_throttle.enter(stored_bytes(request), rate);
        if delay >= DELAY_LOGGED
            && let Some(suppressed) = self.commit_throttle.warnings.permits()
        {
            let group = &request.group_id[..request.group_id.floor_char_boundary(255)];
            warn!(
                group,
                principal = self.caller.principal.as_str(),
                rate,
                suppressed,
                "offset commits are throttled for lack of disk space; commit less, or free space"
            );
        }
        if delay > DELAY_MAX {
            return Err(ResponseError::CoordinatorNotAvailable);
        }
        if delay >= DELAY_MIN {
            tokio::time::sleep(delay).await;
        }
        Ok(commit)
    }

    /// `None` if this node does not store the group.
    fn commit_rate(&self, group_id: &str) -> Option<u64> {
        let topic = self.image().topic_by_name(OFFSETS_TOPIC)?.id;
        let partition = self.groups.partition_for(group_id).ok()?;
        Some(self.partitions.lookup(TopicPartition { topic, partition })?.log().commit_rate())
    }
}

fn stored_bytes(request: &OffsetCommitRequest) -> usize {
    let records = request.topics.iter().flat_map(|topic| {
        let fixed_bytes = RECORD_BYTES + request.group_id.len() + topic.name.len();
        let metadata = topic.partitions.iter().map(|it| it.committed_metadata.as_deref());
        metadata.map(move |metadata| fixed_bytes + metadata.map_or(0, str::len))
    });
    records.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_in_flight_share_the_rate_and_a_lone_one_is_never_rejected() {
        let throttle = CommitThrottle::default();
        let (heavy, delays): (Vec<_>, Vec<_>) =
            (0..3).map(|_| throttle.enter(2_048, 1_024)).unzip();
        assert_eq!(delays, [2, 4, 6].map(Duration::from_secs));
        assert_eq!(throttle.enter(64, 1_024).1, Duration::from_millis(250));
        drop(heavy);
        assert_eq!(throttle.enter(1 << 20, 1_024).1, DELAY_MAX);
    }
}
