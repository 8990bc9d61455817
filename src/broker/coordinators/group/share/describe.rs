//! ShareGroupDescribe.

use kafka_protocol::messages::{
    GroupId,
    share_group_describe_response::{Assignment, DescribedGroup, Member, TopicPartitions},
};

use super::{assignor, state::Share};
use crate::group::{self, GroupShard, Rejection, wire, wire_opt};

impl GroupShard {
    /// The initialized partitions of group `id`, as far as they are committed.
    pub(crate) fn share_partitions(&self, id: &str) -> group::assignor::Assignment {
        let found = self.committed.shares.get(id);
        found.map(|group| group.partitions().initialized()).unwrap_or_default()
    }

    /// Describes the committed state of a group, without deleted topics.
    pub(crate) fn describe_share_group(&self, id: GroupId) -> Result<DescribedGroup, Rejection> {
        let group =
            self.committed.shares.get(&id).ok_or_else(|| self.no_such_group::<Share>(&id))?;
        let members = group.members.iter().map(|(id, member)| {
            let current = group.current(id);
            let assigned = current.assigned.iter().filter_map(|(id, partitions)| {
                let topic = TopicPartitions::default()
                    .with_topic_id(id.0)
                    .with_topic_name(wire(&self.topics.image.topic(*id)?.name).into())
                    .with_partitions(partitions.iter().copied().collect());
                Some(topic)
            });
            let topics = member.topics.iter().map(|topic| wire(topic).into());
            Member::default()
                .with_member_id(wire(id))
                .with_rack_id(wire_opt(member.rack.as_ref()))
                .with_member_epoch(current.epoch)
                .with_client_id(wire(&member.client_id))
                .with_client_host(wire(&member.client_host))
                .with_subscribed_topic_names(topics.collect())
                .with_assignment(Assignment::default().with_topic_partitions(assigned.collect()))
        });
        Ok(DescribedGroup::default()
            .with_group_id(id)
            .with_group_state(wire(group.state()))
            .with_group_epoch(group.epoch())
            .with_assignment_epoch(group.assignment_epoch())
            .with_assignor_name(wire(assignor::NAME))
            .with_members(members.collect()))
    }
}
