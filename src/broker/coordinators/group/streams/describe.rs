//! StreamsGroupDescribe.

use kafka_protocol::{
    messages::{GroupId, TopicName},
    protocol::StrBytes,
};
use ottla_core::protocol::generated::{
    records::streams_group_topology_value::TopicInfo,
    streams_group_describe_response::{self as described, DescribedGroup},
};
use ottla_metadata::MetadataImage;

use super::{
    Rejection,
    configure::Configured,
    description,
    state::{Member, Role, Streams, StreamsGroup, TaskOffsets, Tasks, task_ids},
    topology::Topology,
    transient::ReportedOffsets,
};
use crate::group::{GroupShard, wire, wire_opt};

// The values of `TopologyDescriptionStatus`.
const NOT_STORED: i8 = 1;
const UNREADABLE: i8 = 2;
const AVAILABLE: i8 = 3;

impl GroupShard {
    /// Describes the committed state of a group.
    pub(crate) fn describe_streams_group(
        &self,
        id: &GroupId,
        with_description: bool,
    ) -> Result<DescribedGroup, Rejection> {
        self.check_streams_enabled()?;
        let group =
            self.committed.streams.get(id).ok_or_else(|| self.no_such_group::<Streams>(id))?;
        let members = group.members.iter().map(|(member_id, member)| {
            let offsets = self.streams.get(id).and_then(|it| it.offsets(member_id));
            group.describe_member(member_id, member, offsets)
        });
        let mut described = DescribedGroup::default()
            .with_group_state(wire(group.state()))
            .with_group_epoch(group.epoch())
            .with_assignment_epoch(group.assignment_epoch())
            .with_assignor_name(Some(wire("sticky")))
            .with_topology(group.topology().map(|it| topology(it, &self.topics.image)))
            .with_members(members.collect());
        if with_description {
            let decoded = group.description().map(description::decode);
            described.topology_description_status = match &decoded {
                None => NOT_STORED,
                Some(None) => UNREADABLE,
                Some(Some(_)) => AVAILABLE,
            };
            described.topology_description = decoded.flatten();
        }
        Ok(described)
    }
}

impl StreamsGroup {
    fn describe_member(
        &self,
        id: &str,
        member: &Member,
        reported: Option<&ReportedOffsets>,
    ) -> described::Member {
        let current = self.current(id);
        let endpoint = member.endpoint.as_ref().map(|(host, port)| {
            described::Endpoint::default().with_host(wire(host)).with_port(*port)
        });
        let tags = member.tags.iter().map(|(key, value)| key_value(wire(key), wire(value)));
        described::Member::default()
            .with_member_id(wire(id))
            .with_member_epoch(current.epoch)
            .with_instance_id(wire_opt(member.instance.as_ref()))
            .with_rack_id(wire_opt(member.rack.as_ref()))
            .with_client_id(wire(&member.client_id))
            .with_client_host(wire(&member.client_host))
            .with_topology_epoch(member.topology_epoch)
            .with_process_id(wire(&member.process))
            .with_user_endpoint(endpoint)
            .with_client_tags(tags.collect())
            .with_task_offsets(reported.map(|it| offsets(&it.current)).unwrap_or_default())
            .with_task_end_offsets(reported.map(|it| offsets(&it.end)).unwrap_or_default())
            .with_assignment(assignment(&current.assigned.keys().cloned().collect()))
            .with_target_assignment(assignment(self.target(id)))
    }
}

fn key_value(key: StrBytes, value: StrBytes) -> described::KeyValue {
    described::KeyValue::default().with_key(key).with_value(value)
}

fn offsets(offsets: &TaskOffsets) -> Vec<described::TaskOffset> {
    let offsets = offsets.iter().map(|((subtopology, partition), offset)| {
        described::TaskOffset::default()
            .with_subtopology_id(wire(subtopology))
            .with_partition(*partition)
            .with_offset(*offset)
    });
    offsets.collect()
}

fn assignment(tasks: &Tasks) -> described::Assignment {
    described::Assignment::default()
        .with_active_tasks(task_ids!(described::TaskIds, tasks, Role::Active))
        .with_standby_tasks(task_ids!(described::TaskIds, tasks, Role::Standby))
}

/// Internal topics have their derived partition counts once the topology is ready.
fn topology(topology: &Topology, image: &MetadataImage) -> described::Topology {
    let configured = Some(Configured::new(topology, image)).filter(Configured::is_ready);
    let names = |names: &[StrBytes]| {
        let mut names: Vec<TopicName> = names.iter().cloned().map(Into::into).collect();
        names.sort();
        names
    };
    let topic = |topic: &TopicInfo| {
        let derived = configured.as_ref().and_then(|it| it.internal.get(topic.name.as_str()));
        let configs = topic.topic_configs.iter();
        let configs = configs.map(|it| key_value(it.key.clone(), it.value.clone()));
        described::TopicInfo::default()
            .with_name(topic.name.clone().into())
            .with_partitions(derived.copied().unwrap_or(topic.partitions))
            .with_replication_factor(topic.replication_factor)
            .with_topic_configs(configs.collect())
    };
    let topics = |topics: &[TopicInfo]| {
        let mut topics: Vec<_> = topics.iter().map(topic).collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        topics
    };
    let subtopologies = topology.subtopologies().iter().map(|it| {
        described::Subtopology::default()
            .with_subtopology_id(it.subtopology_id.clone())
            .with_source_topics(names(&it.source_topics))
            .with_repartition_sink_topics(names(&it.repartition_sink_topics))
            .with_state_changelog_topics(topics(&it.state_changelog_topics))
            .with_repartition_source_topics(topics(&it.repartition_source_topics))
    });
    described::Topology::default()
        .with_epoch(topology.epoch())
        .with_subtopologies(Some(subtopologies.collect()))
}
