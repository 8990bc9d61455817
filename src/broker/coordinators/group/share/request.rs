//! The requests to share groups.

use kafka_protocol::{
    error::ResponseError,
    messages::{GroupId, ShareGroupHeartbeatRequest},
};
use ottla_core::base::TopicId;

use crate::group::{
    Client, Rejection,
    classic::join::MAX_NAME_BYTES,
    managed::{LEAVE_EPOCH, MAX_SUBSCRIBED_TOPICS, is_blank},
};

/// The offset at which a share partition restarts.
#[derive(Debug, Clone, Copy)]
pub struct StartOffset {
    pub topic: TopicId,
    pub partition: i32,
    pub offset: i64,
}

/// A ShareGroupHeartbeat whose fields are consistent, with its sender.
#[derive(Debug, Clone)]
pub struct Heartbeat {
    pub(super) request: ShareGroupHeartbeatRequest,
    pub(super) client: Client,
}

impl Heartbeat {
    /// Fails with `InvalidRequest` if the request is invalid whatever the state of its group.
    pub fn new(request: ShareGroupHeartbeatRequest, client: Client) -> Result<Self, Rejection> {
        let topics = request.subscribed_topic_names.as_deref().unwrap_or_default();
        let ids = [&request.group_id.0, &request.member_id].into_iter().chain(&request.rack_id);
        let longest = ids.chain(topics.iter().map(|topic| &topic.0)).map(|name| name.len()).max();
        let rules = [
            (is_blank(&request.member_id), "MemberId can't be empty."),
            (is_blank(&request.group_id), "GroupId can't be empty."),
            (request.rack_id.as_deref().is_some_and(is_blank), "RackId can't be empty."),
            (
                request.member_epoch == 0 && topics.is_empty(),
                "SubscribedTopicNames must be set in first request.",
            ),
            (request.member_epoch < LEAVE_EPOCH, "MemberEpoch is invalid."),
            // Differs from Kafka, which limits only the size of the record.
            (longest > Some(MAX_NAME_BYTES), "An id or a topic name is longer than 32000 bytes."),
            (
                topics.len() > MAX_SUBSCRIBED_TOPICS,
                "A member can subscribe to at most 100000 topics.",
            ),
        ];
        match rules.into_iter().find(|(is_broken, _)| *is_broken) {
            Some((_, message)) => Err(Rejection::new(ResponseError::InvalidRequest, message)),
            None => Ok(Self { request, client }),
        }
    }

    pub(crate) const fn group_id(&self) -> &GroupId {
        &self.request.group_id
    }
}
