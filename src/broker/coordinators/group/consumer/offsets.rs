//! Which members of a consumer group may commit and fetch offsets.

use kafka_protocol::{
    error::ResponseError,
    messages::{OffsetCommitRequest, offset_fetch_request::OffsetFetchRequestGroup},
};
use ottla_core::base::TopicId;

use super::state::Member;
use crate::group::{GroupShard, offsets::Committer};

impl Member {
    const fn stale_epoch_error(&self) -> ResponseError {
        match self.classic {
            Some(_) => ResponseError::IllegalGeneration,
            None => ResponseError::StaleMemberEpoch,
        }
    }
}

impl GroupShard {
    /// Validates the sender of a commit. Returns `None` if the group is not a consumer group.
    ///
    /// An older epoch is valid if the member has held every partition since that epoch (KIP-1251).
    pub(crate) fn validate_consumer_commit(
        &self,
        request: &OffsetCommitRequest,
        committer: Committer,
    ) -> Option<Result<(), ResponseError>> {
        let group = self.decided.consumers.get(&request.group_id)?;
        let (id, epoch) = (request.member_id.as_str(), request.generation_id_or_member_epoch);
        if committer.is_anonymous(request) || (epoch < 0 && group.is_empty()) {
            return Some(Ok(()));
        }
        let Some(member) = group.members.get(id) else {
            return Some(Err(ResponseError::UnknownMemberId));
        };
        if committer.lacks_member_epoch() && member.classic.is_none() {
            return Some(Err(ResponseError::UnsupportedVersion));
        }
        let current = group.current(id);
        let was_held = |(topic, index): (&str, i32)| {
            self.environment.image.topic_by_name(topic).is_some_and(|topic| {
                let key = (topic.id, index);
                let since = current.assigned.get(&key).or_else(|| current.revoking.get(&key));
                since.is_some_and(|since| *since <= epoch)
            })
        };
        let mut partitions = request.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|one| (topic.name.as_str(), one.partition_index))
        });
        let is_valid =
            epoch == current.epoch || (epoch < current.epoch && partitions.all(was_held));
        Some(if is_valid { Ok(()) } else { Err(member.stale_epoch_error()) })
    }

    /// Whether a commit is for a consumer group, and its sender does not hold the partition.
    pub(crate) fn consumer_lacks_partition(
        &self,
        request: &OffsetCommitRequest,
        key: (TopicId, i32),
    ) -> bool {
        self.decided.consumers.get(&request.group_id).is_some_and(|group| {
            let current = group.current(request.member_id.as_str());
            !current.assigned.contains_key(&key) && !current.revoking.contains_key(&key)
        })
    }

    /// Whether a commit is from a member of a consumer group that uses the classic protocol.
    pub(crate) fn is_classic_member(&self, request: &OffsetCommitRequest) -> bool {
        let group = self.decided.consumers.get(&request.group_id);
        let member = group.and_then(|group| group.members.get(request.member_id.as_str()));
        member.is_some_and(|member| member.classic.is_some())
    }

    /// Validates an OffsetFetch that names a member of a consumer group. Any other is valid.
    pub(crate) fn validate_consumer_fetch(
        &self,
        request: &OffsetFetchRequestGroup,
    ) -> Result<(), ResponseError> {
        let Some(group) = self.committed.consumers.get(&request.group_id) else { return Ok(()) };
        if request.member_id.is_none() && request.member_epoch < 0 {
            return Ok(());
        }
        let id = request.member_id.as_deref().unwrap_or_default();
        let member = group.members.get(id).ok_or(ResponseError::UnknownMemberId)?;
        if group.current(id).epoch == request.member_epoch {
            Ok(())
        } else {
            Err(member.stale_epoch_error())
        }
    }
}
