//! Builds the response to a member's heartbeat from its group's new state.

use ottla_core::protocol::generated::streams_group_heartbeat_response::{
    Endpoint, EndpointToPartitions, StreamsGroupHeartbeatResponse as Response, TaskIds,
    TopicPartition,
};
use ottla_metadata::MetadataImage;

use super::{
    request::Heartbeat,
    state::{Role, StreamsGroup, by_subtopology, task_ids},
    status::{Code, Status},
    topology::inputs,
    transient::View,
};
use crate::group::{Str, wire};

// Kafka 4.4 hides the settings for these two, because it has no warm-up tasks yet.
const TASK_OFFSET_INTERVAL_MS: i32 = 60_000;
const ACCEPTABLE_RECOVERY_LAG: i64 = 10_000;

/// The first version with `MISSING_CLIENT_TAGS` and with topology descriptions.
const VERSION_1: i16 = 1;

/// See the module.
pub(super) struct Responder<'a> {
    pub(super) heartbeat: &'a Heartbeat,
    pub(super) group: &'a StreamsGroup,
    /// A member of `group`.
    pub(super) id: &'a str,
    pub(super) view: &'a View,
    pub(super) image: &'a MetadataImage,
}

pub(super) fn leave_response(member: &str, epoch: i32) -> Response {
    Response::default()
        .with_member_id(wire(member))
        .with_member_epoch(epoch)
        .with_status(Some(vec![]))
}

impl Responder<'_> {
    pub(super) fn respond(&self, with_tasks: bool, statuses: &[Status]) -> Response {
        let current = self.group.current(self.id);
        let tasks = |role| with_tasks.then(|| task_ids!(TaskIds, current.assigned.keys(), role));
        let endpoint_epoch = self.group.endpoint_epoch();
        let has_old_endpoints = self.heartbeat.request.endpoint_information_epoch != endpoint_epoch;
        Response::default()
            .with_member_id(wire(self.id))
            .with_member_epoch(current.epoch)
            .with_heartbeat_interval_ms(self.view.config.heartbeat_interval_ms)
            .with_task_offset_interval_ms(TASK_OFFSET_INTERVAL_MS)
            .with_acceptable_recovery_lag(ACCEPTABLE_RECOVERY_LAG)
            // Never null: a client would keep its last statuses (KAFKA-19945).
            .with_status(Some(statuses.iter().map(Status::to_wire).collect()))
            .with_active_tasks(tasks(Role::Active))
            .with_standby_tasks(tasks(Role::Standby))
            .with_warmup_tasks(with_tasks.then(Vec::new))
            .with_endpoint_information_epoch(endpoint_epoch)
            .with_partitions_by_user_endpoint(has_old_endpoints.then(|| self.endpoints()))
    }

    /// The statuses, in Kafka's order.
    pub(super) fn statuses(&self, delay: Option<Status>, shutdown_by: Option<&Str>) -> Vec<Status> {
        let member = &self.group.members[self.id];
        let (own_epoch, epoch) = (member.topology_epoch, self.view.topology.epoch());
        let stale = (own_epoch < epoch).then(|| {
            let detail = format!(
                "The member's topology epoch {own_epoch} is behind the group's topology epoch \
                 {epoch}."
            );
            Status::new(Code::StaleTopology, detail)
        });
        let shutdown = shutdown_by.map(|member| {
            let detail = format!(
                "Streams group member {member} encountered a fatal error and requested a shutdown \
                 for the entire application."
            );
            Status::new(Code::ShutdownApplication, detail)
        });
        let tags = self.view.config.rack_aware_tags.iter().map(String::as_str);
        let tags: Vec<_> = tags.filter(|tag| !member.tags.contains_key(*tag)).collect();
        let tags = (!tags.is_empty() && self.heartbeat.version >= VERSION_1).then(|| {
            let detail = format!(
                "Missing required client tags for rack-aware standby assignment: [{}]. Configure \
                 them via 'client.tag.<tagKey>' in your Streams config.",
                tags.join(", ")
            );
            Status::new(Code::MissingClientTags, detail)
        });
        let topics = self.view.configured.problem.clone();
        [stale, delay, topics, shutdown, tags].into_iter().flatten().collect()
    }

    /// Whether the member could send the description of the group's topology.
    pub(super) fn can_describe_topology(&self) -> bool {
        self.heartbeat.version >= VERSION_1
            && self.group.members[self.id].topology_epoch == self.view.topology.epoch()
    }

    /// One entry per member that has an endpoint.
    fn endpoints(&self) -> Vec<EndpointToPartitions> {
        let endpoints = self.group.members.iter().filter_map(|(id, member)| {
            let (host, port) = member.endpoint.as_ref()?;
            let entry = EndpointToPartitions::default()
                .with_user_endpoint(Endpoint::default().with_host(wire(host)).with_port(*port))
                .with_active_partitions(self.partitions(id, Role::Active))
                .with_standby_partitions(self.partitions(id, Role::Standby));
            Some(entry)
        });
        endpoints.collect()
    }

    /// The existing partitions that a member's tasks read.
    fn partitions(&self, member: &str, role: Role) -> Vec<TopicPartition> {
        let (topology, mut all) = (&self.view.topology, vec![]);
        for (id, tasks) in by_subtopology(self.group.current(member).assigned.keys(), role) {
            let subtopology = topology.position(id).map(|at| &topology.subtopologies()[at]);
            for name in subtopology.into_iter().flat_map(inputs) {
                let count = self.image.topic_by_name(name).map_or(0, |it| it.next_partition().0);
                let partitions = &tasks[..tasks.partition_point(|task| *task < count)];
                if !partitions.is_empty() {
                    let topic = TopicPartition::default().with_topic(name.clone().into());
                    all.push(topic.with_partitions(partitions.to_vec()));
                }
            }
        }
        all
    }
}
