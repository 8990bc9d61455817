//! Slows down offset commits as a disk fills, because no storage limit applies to them.
//!
//! Commits are handled in order, so a delayed one is not overtaken on its connection.

use std::time::Duration;

use kafka_protocol::messages::OffsetCommitRequest;
use ottla_coordinators::coordinator::InFlight;
use ottla_core::{
    base::{LogLimit, TopicPartition},
    protocol::ResponseError,
};
use ottla_metadata::OFFSETS_TOPIC;
use tracing::warn;

use crate::pipeline::request::RequestContext;

/// The size of an offset's record without its group, topic and metadata.
const RECORD_BYTES: usize = 64;
/// A commit that would wait longer is rejected. One that is alone waits at most this long.
const DELAY_MAX: Duration = Duration::from_secs(5);

impl RequestContext {
    /// Waits until the disk has capacity for `request`. The error is retriable.
    pub(crate) async fn throttle_commit(
        &self,
        request: &OffsetCommitRequest,
    ) -> Result<InFlight, ResponseError> {
        let rate = self.commit_rate(&request.group_id).unwrap_or(u64::MAX);
        let report = |warnings: &LogLimit| {
            let Some(suppressed) = warnings.permits() else { return };
            let group = &request.group_id[..request.group_id.floor_char_boundary(255)];
            warn!(
                group,
                principal = self.caller.principal.as_str(),
                rate,
                suppressed,
                "offset commits are throttled for lack of disk space; commit less, or free space"
            );
        };
        self.commit_throttle.admit(stored_bytes(request), rate, DELAY_MAX, report).await
    }

    /// `None` if this node does not store the group.
    fn commit_rate(&self, group_id: &str) -> Option<u64> {
        let topic = self.image().topic_by_name(OFFSETS_TOPIC)?.id;
        let partition = self.groups.partition_for(group_id).ok()?;
        Some(
            self.partitions
                .lookup(TopicPartition { topic, partition })?
                .log()
                .volume()
                .commit_rate(),
        )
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
