//! Which members of a Streams group may commit and fetch offsets.

use kafka_protocol::{
    error::ResponseError,
    messages::{OffsetCommitRequest, offset_fetch_request::OffsetFetchRequestGroup},
};

use super::state::{Current, Role, StreamsGroup};
use crate::group::{GroupShard, offsets::Committer};

impl StreamsGroup {
    /// Whether the member has run the partition's task without a break since `epoch`.
    fn has_run_since(&self, current: &Current, topic: &str, partition: i32, epoch: i32) -> bool {
        let Some(topology) = self.topology() else { return false };
        topology.readers.get(topic).into_iter().flatten().any(|reader| {
            let key = (Role::Active, (topology.ids[*reader].clone(), partition));
            let since = current.assigned.get(&key).or_else(|| current.revoking.get(&key));
            since.is_some_and(|since| *since <= epoch)
        })
    }
}

impl GroupShard {
    /// Validates the sender of a commit. Returns `None` if the group is not a Streams group.
    ///
    /// An older epoch is valid if the member has run every task since that epoch (KAFKA-19779). A
    /// heartbeat can raise the epoch at any time, and a rejected commit aborts a transaction.
    pub(crate) fn validate_streams_commit(
        &self,
        request: &OffsetCommitRequest,
        committer: Committer,
    ) -> Option<Result<(), ResponseError>> {
        let group = self.decided.streams.get(&request.group_id)?;
        let (id, epoch) = (request.member_id.as_str(), request.generation_id_or_member_epoch);
        if committer.is_anonymous(request) || (epoch < 0 && group.is_empty()) {
            return Some(Ok(()));
        }
        if !group.members.contains_key(id) {
            return Some(Err(ResponseError::UnknownMemberId));
        }
        if committer.lacks_member_epoch() {
            return Some(Err(ResponseError::UnsupportedVersion));
        }
        let current = group.current(id);
        let has_run_all = || {
            request.topics.iter().all(|topic| {
                let mut partitions = topic.partitions.iter().map(|one| one.partition_index);
                partitions.all(|index| group.has_run_since(current, &topic.name, index, epoch))
            })
        };
        let is_valid = epoch == current.epoch || (epoch < current.epoch && has_run_all());
        Some(if is_valid { Ok(()) } else { Err(ResponseError::StaleMemberEpoch) })
    }

    /// Validates an OffsetFetch that names a member of a Streams group. Any other is valid.
    pub(crate) fn validate_streams_fetch(
        &self,
        request: &OffsetFetchRequestGroup,
    ) -> Result<(), ResponseError> {
        let Some(group) = self.committed.streams.get(&request.group_id) else { return Ok(()) };
        let id = request.member_id.as_deref().unwrap_or_default();
        if request.member_id.is_none() && request.member_epoch < 0 {
            Ok(())
        } else if !group.members.contains_key(id) {
            Err(ResponseError::UnknownMemberId)
        } else if group.current(id).epoch == request.member_epoch {
            Ok(())
        } else {
            Err(ResponseError::StaleMemberEpoch)
        }
    }
}
