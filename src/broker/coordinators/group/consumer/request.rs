//! A validated ConsumerGroupHeartbeat.

use std::{fmt, sync::Arc};

use kafka_protocol::{
    error::ResponseError,
    messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, GroupId},
};

use crate::group::{
    Client, Rejection,
    classic::join::MAX_NAME_BYTES,
    managed::{LEAVE_EPOCH, MAX_SUBSCRIBED_TOPICS, STATIC_LEAVE_EPOCH, is_blank},
    wire,
};

/// The most partitions that a member can report to own.
const MAX_OWNED_PARTITIONS: usize = 1_000_000;

/// Tests whether the sender may describe a topic.
pub type TopicFilter = Arc<dyn Fn(&str) -> bool + Send + Sync>;

impl Rejection {
    pub fn into_response(self) -> ConsumerGroupHeartbeatResponse {
        ConsumerGroupHeartbeatResponse::default()
            .with_error_code(self.code.code())
            .with_error_message(Some(wire(&self.message)))
    }
}

/// A ConsumerGroupHeartbeat whose fields are consistent, with its sender.
#[derive(Clone)]
pub struct Heartbeat {
    pub(super) request: ConsumerGroupHeartbeatRequest,
    pub(super) client: Client,
    /// Limits what the member's regular expression matches. `None` allows every topic.
    pub(super) may_describe: Option<TopicFilter>,
}

impl fmt::Debug for Heartbeat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Heartbeat")
            .field("request", &self.request)
            .field("client", &self.client)
            .finish_non_exhaustive()
    }
}

impl Heartbeat {
    /// # Errors
    /// `InvalidRequest` if the request is invalid whatever the state of its group.
    pub fn new(
        request: ConsumerGroupHeartbeatRequest,
        version: i16,
        client: Client,
        may_describe: Option<TopicFilter>,
    ) -> Result<Self, Rejection> {
        match defect(&request, version) {
            Some(message) => Err(Rejection::new(ResponseError::InvalidRequest, message)),
            None => Ok(Self { request, client, may_describe }),
        }
    }

    pub(crate) const fn group_id(&self) -> &GroupId {
        &self.request.group_id
    }
}

/// The first rule that the request breaks, in Kafka's order.
fn defect(request: &ConsumerGroupHeartbeatRequest, version: i16) -> Option<&'static str> {
    let epoch = request.member_epoch;
    let is_joining = epoch == 0;
    let needs_member_id = version >= 1 || epoch > 0 || epoch == LEAVE_EPOCH;
    let topics = request.subscribed_topic_names.as_deref();
    let ids = [&request.group_id.0, &request.member_id];
    let mut names = ids
        .into_iter()
        .chain(&request.instance_id)
        .chain(&request.rack_id)
        .chain(topics.into_iter().flatten().map(|topic| &topic.0));
    let owned = request.topic_partitions.iter().flatten().map(|topic| topic.partitions.len());
    let rules = [
        (needs_member_id && is_blank(&request.member_id), "MemberId can't be empty."),
        (is_blank(&request.group_id), "GroupId can't be empty."),
        (request.instance_id.as_deref().is_some_and(is_blank), "InstanceId can't be empty."),
        (request.rack_id.as_deref().is_some_and(is_blank), "RackId can't be empty."),
        (
            is_joining && request.rebalance_timeout_ms == -1,
            "RebalanceTimeoutMs must be provided in first request.",
        ),
        (
            is_joining && request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()),
            "TopicPartitions must be empty when (re-)joining.",
        ),
        (
            is_joining && topics.is_none() && request.subscribed_topic_regex.is_none(),
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when \
             (re-)joining.",
        ),
        (epoch == STATIC_LEAVE_EPOCH && request.instance_id.is_none(), "InstanceId can't be null."),
        (epoch < STATIC_LEAVE_EPOCH, "MemberEpoch is invalid."),
        // Differs from Kafka, which limits only the size of the record.
        (
            names.any(|name| name.len() > MAX_NAME_BYTES),
            "An id or a topic name is longer than 32000 bytes.",
        ),
        (
            topics.is_some_and(|topics| topics.len() > MAX_SUBSCRIBED_TOPICS),
            "A member can subscribe to at most 100000 topics.",
        ),
        (
            owned.sum::<usize>() > MAX_OWNED_PARTITIONS,
            "A member can own at most 1000000 partitions.",
        ),
    ];
    rules.into_iter().find_map(|(is_broken, message)| is_broken.then_some(message))
}
