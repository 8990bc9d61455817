//! Describes Streams groups (KIP-1071). Not a stable API.
//!
//! Their committed offsets are read, altered and deleted like those of a consumer group. A cluster
//! without Streams groups causes [`ClientError::FeatureDisabled`].

use std::collections::BTreeMap;

use kafka_protocol::{messages::TopicName, protocol::StrBytes};

use super::group_offsets::group_ids;
use crate::{
    Client, ClientError, GroupDescription, GroupMember, Lane, Partition, Target,
    admin::words,
    bulk::{Each, at_coordinator, match_results},
    network::codec::key_of,
    protocol::generated::{StreamsGroupDescribeRequest, streams_group_describe_response as wire},
};

/// The feature that enables Streams groups.
pub const FEATURE: &str = "streams.version";

/// A Streams group, with its topology and members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamsGroup {
    pub group: String,
    /// `Empty`, `NotReady`, `Assigning`, `Reconciling` or `Stable`.
    pub state: String,
    pub group_epoch: i32,
    /// The group epoch for which the target assignment was computed.
    pub assignment_epoch: i32,
    /// Empty if the broker does not report it.
    pub assignor: String,
    /// The coordinator's node id.
    pub coordinator: i32,
    /// `None` if no member has sent a topology.
    pub topology_epoch: Option<i32>,
    /// Empty if the coordinator reports none, as it may while source topics are missing.
    pub subtopologies: Vec<Subtopology>,
    pub members: Vec<StreamsMember>,
}

/// A part of a topology that has one task for each partition of its sources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subtopology {
    pub id: String,
    pub source_topics: Vec<String>,
    pub repartition_source_topics: Vec<InternalTopic>,
    pub repartition_sink_topics: Vec<String>,
    pub changelog_topics: Vec<InternalTopic>,
}

/// A topic that the broker creates for the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InternalTopic {
    pub name: String,
    /// 0 if the count is not decided yet.
    pub partitions: i32,
    /// Not positive for the broker's default.
    pub replication_factor: i16,
    pub configs: BTreeMap<String, String>,
}

/// A stream thread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamsMember {
    /// The member's identity. Its assignment has the input partitions of its active tasks.
    pub member: GroupMember,
    pub epoch: i32,
    pub topology_epoch: i32,
    /// The application instance that runs the thread.
    pub process_id: String,
    pub rack: Option<String>,
    /// `host:port` for interactive queries.
    pub endpoint: Option<String>,
    pub client_tags: BTreeMap<String, String>,
    pub tasks: Tasks,
    /// The tasks that the member converges to.
    pub target_tasks: Tasks,
}

/// Tasks by role, each list sorted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tasks {
    pub active: Vec<Task>,
    pub standby: Vec<Task>,
    pub warmup: Vec<Task>,
}

/// One partition of a subtopology. Displayed as Kafka Streams does, such as `0_3`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Task {
    pub subtopology: String,
    pub partition: i32,
}

impl std::fmt::Display for Task {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}_{}", self.subtopology, self.partition)
    }
}

impl StreamsGroup {
    /// What the group has in common with other types.
    #[must_use]
    pub fn summary(&self) -> GroupDescription {
        GroupDescription {
            group: self.group.clone(),
            state: self.state.clone(),
            protocol_type: "streams".to_owned(),
            assignor: self.assignor.clone(),
            coordinator: self.coordinator,
            members: self.members.iter().map(|it| it.member.clone()).collect(),
        }
    }
}

impl Subtopology {
    /// The topics that its tasks consume.
    pub fn inputs(&self) -> impl Iterator<Item = &str> {
        let repartitioned = self.repartition_source_topics.iter().map(|topic| &topic.name);
        self.source_topics.iter().chain(repartitioned).map(String::as_str)
    }
}

/// Describes a Streams group.
///
/// # Errors
/// `GroupIdNotFound` if the group does not exist or has another type, or the failure to reach its
/// coordinator.
pub async fn describe(client: &Client, group: &str) -> Result<StreamsGroup, ClientError> {
    let call = |node, groups: Vec<String>| async move { describe_at(client, node, &groups).await };
    at_coordinator(client, group, call).await
}

/// Describes the Streams groups of one coordinator, with one request and no retries.
pub async fn describe_at(
    client: &Client,
    coordinator: i32,
    groups: &[String],
) -> Each<StreamsGroup> {
    let api = key_of::<StreamsGroupDescribeRequest>();
    let disabled = |error: ClientError| error.or_disabled(FEATURE);
    let request = StreamsGroupDescribeRequest::default().with_group_ids(group_ids(groups));
    let response = client.call(Target::Node(coordinator), Lane::GENERAL, &request).await;
    let results = response.map_err(disabled).map(|response| {
        let results = response.groups.iter().map(|found| {
            let (id, message) = (found.group_id.to_string(), words(&found.error_message));
            let subject = || format!("Streams group {id}");
            let checked = ClientError::check(api, found.error_code, message, subject);
            (id, checked.map_err(disabled).map(|()| group(found, coordinator)))
        });
        results.collect()
    });
    match_results(api, groups, results)
}

fn group(found: &wire::DescribedGroup, coordinator: i32) -> StreamsGroup {
    let described = found.topology.iter().flat_map(|it| it.subtopologies.iter().flatten());
    let subtopologies: Vec<_> = described.map(subtopology).collect();
    StreamsGroup {
        group: found.group_id.to_string(),
        state: found.group_state.to_string(),
        group_epoch: found.group_epoch,
        assignment_epoch: found.assignment_epoch,
        assignor: words(&found.assignor_name).unwrap_or_default().to_owned(),
        coordinator,
        topology_epoch: found.topology.as_ref().map(|topology| topology.epoch),
        members: found.members.iter().map(|it| member(it, &subtopologies)).collect(),
        subtopologies,
    }
}

fn subtopology(found: &wire::Subtopology) -> Subtopology {
    let names = |topics: &[TopicName]| topics.iter().map(|name| name.to_string()).collect();
    let internal = |topic: &wire::TopicInfo| InternalTopic {
        name: topic.name.to_string(),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        configs: pairs(&topic.topic_configs),
    };
    Subtopology {
        id: found.subtopology_id.to_string(),
        source_topics: names(&found.source_topics),
        repartition_source_topics: found.repartition_source_topics.iter().map(internal).collect(),
        repartition_sink_topics: names(&found.repartition_sink_topics),
        changelog_topics: found.state_changelog_topics.iter().map(internal).collect(),
    }
}

fn member(found: &wire::Member, subtopologies: &[Subtopology]) -> StreamsMember {
    let non_empty =
        |text: &Option<StrBytes>| words(text).filter(|text| !text.is_empty()).map(str::to_owned);
    let current = tasks(&found.assignment);
    StreamsMember {
        member: GroupMember {
            member: found.member_id.to_string(),
            instance: non_empty(&found.instance_id),
            client_id: found.client_id.to_string(),
            host: found.client_host.to_string(),
            assignment: inputs(&current.active, subtopologies),
        },
        epoch: found.member_epoch,
        topology_epoch: found.topology_epoch,
        process_id: found.process_id.to_string(),
        rack: non_empty(&found.rack_id),
        endpoint: found.user_endpoint.as_ref().map(|it| format!("{}:{}", it.host, it.port)),
        client_tags: pairs(&found.client_tags),
        tasks: current,
        target_tasks: tasks(&found.target_assignment),
    }
}

/// The partitions that `tasks` consume, or `None` if a subtopology is unknown.
fn inputs(tasks: &[Task], subtopologies: &[Subtopology]) -> Option<Vec<Partition>> {
    let mut partitions = Vec::new();
    for task in tasks {
        let subtopology = subtopologies.iter().find(|it| it.id == task.subtopology)?;
        partitions.extend(subtopology.inputs().map(|topic| Partition::new(topic, task.partition)));
    }
    partitions.sort_unstable();
    Some(partitions)
}

fn tasks(found: &wire::Assignment) -> Tasks {
    let sorted = |ids: &[wire::TaskIds]| {
        let all = ids.iter().flat_map(|it| {
            let task = |&partition| Task { subtopology: it.subtopology_id.to_string(), partition };
            it.partitions.iter().map(task)
        });
        let mut all: Vec<_> = all.collect();
        all.sort_unstable();
        all
    };
    Tasks {
        active: sorted(&found.active_tasks),
        standby: sorted(&found.standby_tasks),
        warmup: sorted(&found.warmup_tasks),
    }
}

fn pairs(found: &[wire::KeyValue]) -> BTreeMap<String, String> {
    found.iter().map(|pair| (pair.key.to_string(), pair.value.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::codec::text;

    #[test]
    fn a_member_consumes_the_sources_of_its_active_tasks() {
        let ids = |partition| {
            let ids = wire::TaskIds::default().with_subtopology_id(text("1"));
            vec![ids.with_partitions(vec![partition])]
        };
        let assignment =
            wire::Assignment::default().with_active_tasks(ids(2)).with_standby_tasks(ids(0));
        let found = wire::Member::default().with_assignment(assignment);
        let repartition = wire::TopicInfo::default().with_name(TopicName(text("by-key")));
        let described = wire::Subtopology::default()
            .with_subtopology_id(text("1"))
            .with_source_topics(vec![TopicName(text("orders"))])
            .with_repartition_source_topics(vec![repartition]);

        let known = member(&found, &[subtopology(&described)]);
        let expected = vec![Partition::new("by-key", 2), Partition::new("orders", 2)];
        assert_eq!(known.member.assignment, Some(expected));
        assert_eq!(known.tasks.standby[0].to_string(), "1_0");
        assert_eq!(member(&found, &[]).member.assignment, None);
    }
}
