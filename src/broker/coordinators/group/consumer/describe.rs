//! ConsumerGroupDescribe.

use kafka_protocol::messages::{
    GroupId,
    consumer_group_describe_response::{self as described, DescribedGroup},
};
use ottla_metadata::MetadataImage;

use super::{
    environment::Environment,
    state::{Consumer, ConsumerGroup, by_topic},
};
use crate::{
    coordinator::{Effects, Token},
    group::{GroupShard, Response, assignor::Assignment, wire, wire_opt},
};

impl GroupShard {
    /// Describes the committed state of a group.
    pub(crate) fn describe_consumer_group(
        &self,
        token: Token,
        id: GroupId,
        out: &mut Effects<Self>,
    ) {
        let group = self.check_enabled().and_then(|()| {
            self.committed.consumers.get(&id).ok_or_else(|| self.no_such_group::<Consumer>(&id))
        });
        let described = match group {
            Ok(group) => group.describe(&self.environment),
            Err(rejection) => DescribedGroup::default()
                .with_error_code(rejection.code.code())
                .with_error_message(Some(wire(&rejection.message))),
        };
        out.reply_now(token, Response::ConsumerDescribe(described.with_group_id(id)));
    }
}

impl ConsumerGroup {
    fn describe(&self, environment: &Environment) -> DescribedGroup {
        let image = &environment.image;
        let members = self.members.iter().map(|(id, member)| {
            let current = self.current(id);
            // The member owns a partition until it has revoked it.
            let mut held = current.assigned.clone();
            held.extend(&current.revoking);
            let topics = member.topics.iter().map(|topic| wire(topic).into());
            described::Member::default()
                .with_member_id(wire(id))
                .with_instance_id(wire_opt(member.instance.as_ref()))
                .with_rack_id(wire_opt(member.rack.as_ref()))
                .with_member_epoch(current.epoch)
                .with_client_id(wire(&member.client_id))
                .with_client_host(wire(&member.client_host))
                .with_subscribed_topic_names(topics.collect())
                .with_subscribed_topic_regex(Some(wire(member.regex.as_deref().unwrap_or(""))))
                .with_assignment(named(&by_topic(&held), image))
                .with_target_assignment(named(self.target(id), image))
                .with_member_type(i8::from(member.classic.is_none()))
        });
        DescribedGroup::default()
            .with_group_state(wire(self.state()))
            .with_group_epoch(self.epoch())
            .with_assignment_epoch(self.assignment_epoch())
            .with_assignor_name(wire(self.assignor(&environment.settings).name()))
            .with_members(members.collect())
    }
}

/// Adds the topic names, and omits deleted topics.
fn named(assignment: &Assignment, image: &MetadataImage) -> described::Assignment {
    let topics = assignment.iter().filter_map(|(id, partitions)| {
        let topic = described::TopicPartitions::default()
            .with_topic_id(id.0)
            .with_topic_name(wire(&image.topic(*id)?.name).into())
            .with_partitions(partitions.iter().copied().collect());
        Some(topic)
    });
    described::Assignment::default().with_topic_partitions(topics.collect())
}
