//! A validated StreamsGroupHeartbeat.

use std::sync::Arc;

use kafka_protocol::{error::ResponseError, messages::GroupId};
use ottla_core::protocol::generated::{
    StreamsGroupHeartbeatRequest as Request, streams_group_heartbeat_request::TaskOffset,
};

use super::{
    Rejection, STATIC_LEAVE_EPOCH,
    state::{Role, TaskOffsets, Tasks},
    topology::{MAX_ID_BYTES, Topology},
};
use crate::group::{Client, classic::join::MAX_NAME_BYTES, managed::is_blank, own};

const MAX_TAGS: usize = 100;
const MAX_TAG_BYTES: usize = 255;
/// The most tasks, and the most task offsets, in one request.
const MAX_REPORTED_TASKS: usize = 100_000;

/// A StreamsGroupHeartbeat whose fields are consistent, with its sender.
#[derive(Debug, Clone)]
pub struct Heartbeat {
    pub(super) request: Request,
    pub(super) version: i16,
    pub(super) client: Client,
    /// Set exactly if the member is joining.
    pub(super) topology: Option<Arc<Topology>>,
}

impl Heartbeat {
    /// # Errors
    /// If the request is invalid whatever the state of its group.
    pub fn new(mut request: Request, version: i16, client: Client) -> Result<Self, Rejection> {
        if let Some(message) = defect(&request) {
            return Err(Rejection::new(ResponseError::InvalidRequest, message));
        }
        let topology = request.topology.take().as_ref().map(Topology::from_request).transpose()?;
        Ok(Self { request, version, client, topology: topology.map(Arc::new) })
    }

    pub(crate) const fn group_id(&self) -> &GroupId {
        &self.request.group_id
    }

    /// The tasks that the member runs. `None` means no change. A warm-up task counts as a standby.
    pub(super) fn owned(&self) -> Option<Tasks> {
        let Request { active_tasks, standby_tasks, warmup_tasks, .. } = &self.request;
        let active = active_tasks.as_ref()?.iter().map(|ids| (Role::Active, ids));
        let standby = standby_tasks.iter().chain(warmup_tasks).flatten();
        let tasks =
            active.chain(standby.map(|ids| (Role::Standby, ids))).flat_map(|(role, ids)| {
                let id = own(&ids.subtopology_id);
                ids.partitions.iter().map(move |partition| (role, (id.clone(), *partition)))
            });
        Some(tasks.collect())
    }
}

pub(super) fn task_offsets(offsets: &[TaskOffset]) -> TaskOffsets {
    offsets.iter().map(|it| ((own(&it.subtopology_id), it.partition), it.offset)).collect()
}

/// The first rule that the request breaks, in Kafka's order.
fn defect(request: &Request) -> Option<String> {
    let epoch = request.member_epoch;
    let is_joining = epoch == 0;
    let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    let [active, standby, warmup] =
        lists.map(|list| is_joining && list.as_ref().is_none_or(|list| !list.is_empty()));
    let mut subtopologies = request.topology.iter().flat_map(|topology| &topology.subtopologies);
    let rules = [
        (
            subtopologies.any(|it| !it.source_topic_regex.is_empty()),
            "Regular expressions for source topics are not supported yet.",
        ),
        (is_blank(&request.member_id), "MemberId can't be empty."),
        (is_blank(&request.group_id), "GroupId can't be empty."),
        (request.instance_id.as_deref().is_some_and(is_blank), "InstanceId can't be empty."),
        (request.rack_id.as_deref().is_some_and(is_blank), "RackId can't be empty."),
        (
            is_joining && request.rebalance_timeout_ms == -1,
            "RebalanceTimeoutMs must be provided in first request.",
        ),
        (active, "ActiveTasks must be empty when (re-)joining."),
        (standby, "StandbyTasks must be empty when (re-)joining."),
        (warmup, "WarmupTasks must be empty when (re-)joining."),
        (is_joining && request.topology.is_none(), "Topology must be non-null when (re-)joining."),
        (epoch == STATIC_LEAVE_EPOCH && request.instance_id.is_none(), "InstanceId can't be null."),
        (
            epoch < STATIC_LEAVE_EPOCH,
            &format!("MemberEpoch is {epoch}, but must be greater than or equal to -2."),
        ),
        (
            lists.iter().any(|list| list.is_some()) && lists.iter().any(|list| list.is_none()),
            "If one task-type is non-null, all must be non-null.",
        ),
        (
            !is_joining && request.topology.is_some(),
            "Topology can only be provided when (re-)joining.",
        ),
    ];
    let broken = rules.into_iter().find_map(|(is_broken, message)| is_broken.then_some(message));
    broken.map(str::to_owned).or_else(|| exceeded_limit(request))
}

/// Differs from Kafka, which limits only the size of a batch of records.
fn exceeded_limit(request: &Request) -> Option<String> {
    let names = [&request.group_id.0, &request.member_id].into_iter();
    let names = names.chain(&request.instance_id).chain(&request.rack_id);
    let mut names =
        names.chain(&request.process_id).chain(request.user_endpoint.iter().map(|it| &it.host));
    let tags = request.client_tags.as_deref().unwrap_or_default();
    let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    let tasks = lists.into_iter().flatten().flatten();
    let mut offsets = request.task_offsets.iter().chain(&request.task_end_offsets);
    let ids = offsets.clone().flatten().map(|it| &it.subtopology_id);
    let mut ids = ids.chain(tasks.clone().map(|it| &it.subtopology_id));
    if names.any(|name| name.len() > MAX_NAME_BYTES) {
        Some(format!("An id or a host name is longer than {MAX_NAME_BYTES} bytes."))
    } else if ids.any(|id| id.len() > MAX_ID_BYTES) {
        Some(format!("A subtopology id can have at most {MAX_ID_BYTES} bytes."))
    } else if tags.len() > MAX_TAGS
        || tags.iter().any(|tag| tag.key.len().max(tag.value.len()) > MAX_TAG_BYTES)
    {
        Some(format!(
            "A member can have at most {MAX_TAGS} client tags, with keys and values of at most \
             {MAX_TAG_BYTES} bytes."
        ))
    } else if tasks.map(|ids| ids.partitions.len()).sum::<usize>() > MAX_REPORTED_TASKS
        || offsets.any(|list| list.len() > MAX_REPORTED_TASKS)
    {
        Some(format!("A member can report at most {MAX_REPORTED_TASKS} tasks."))
    } else {
        None
    }
}
