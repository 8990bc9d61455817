//! ShareGroupHeartbeat and ShareGroupDescribe.

use kafka_protocol::messages::{
    GroupId, ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, share_group_describe_response::DescribedGroup,
};
use ottla_coordinators::group::{Client, Request, ShareHeartbeat, response_of};
use ottla_core::{
    protocol::{ResponseError, StrBytes},
    security::{Operation, Resource},
};

use crate::{
    each_once,
    pipeline::{error::WireError, reject::Reject, request::RequestContext},
};

/// Kafka's limit on a member ID, in UTF-16 code units: the length of a UUID with hyphens.
const MAX_MEMBER_ID_LENGTH: usize = 36;

/// Needs DESCRIBE on each subscribed topic.
pub(crate) async fn heartbeat(
    context: &RequestContext,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    let response = try_heartbeat(context, request).await;
    response.unwrap_or_else(|error| {
        ShareGroupHeartbeatRequest::default().reject(context.version, &error)
    })
}

async fn try_heartbeat(
    context: &RequestContext,
    request: ShareGroupHeartbeatRequest,
) -> Result<ShareGroupHeartbeatResponse, WireError> {
    context.shares()?;
    if !(1..=MAX_MEMBER_ID_LENGTH).contains(&request.member_id.encode_utf16().count()) {
        let message = "Invalid member id in the request.";
        return Err(WireError::new(ResponseError::InvalidRequest, message));
    }
    for topic in request.subscribed_topic_names.iter().flatten() {
        context.authorize(Operation::Describe, Resource::topic(topic))?;
    }
    let host = format!("/{}", context.caller.address.ip());
    let client = Client { id: context.client_id.to_string(), host };
    let id = request.group_id.clone();
    let heartbeat = ShareHeartbeat::new(request, client)?;
    let groups = context.groups_of_caller();
    Ok(response_of!(groups.call(&id, Request::ShareHeartbeat(heartbeat)).await, ShareHeartbeat)??)
}

/// Needs DESCRIBE on each topic in a group's assignments.
pub(crate) async fn describe(
    context: &RequestContext,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    if let Err(error) = context.shares() {
        return request.reject(context.version, &error);
    }
    let with_operations = request.include_authorized_operations;
    let groups = each_once(request.group_ids, Clone::clone).map(|id| async move {
        match describe_group(context, &id).await {
            Ok(group) if with_operations => group
                .with_authorized_operations(context.authorized_operations(Resource::group(&id))),
            Ok(group) => group,
            Err(error) => DescribedGroup::default()
                .with_group_id(id)
                .with_error_code(error.code.code())
                .with_error_message(error.message.map(StrBytes::from_string)),
        }
    });
    ShareGroupDescribeResponse::default().with_groups(futures::future::join_all(groups).await)
}

async fn describe_group(
    context: &RequestContext,
    id: &GroupId,
) -> Result<DescribedGroup, WireError> {
    if id.is_empty() {
        return Err(ResponseError::InvalidGroupId.into());
    }
    let response = context.groups.call(id, Request::ShareDescribe(id.clone())).await;
    let group = response_of!(response, ShareDescribe)??;
    for topic in group.members.iter().flat_map(|member| &member.assignment.topic_partitions) {
        context.authorize(Operation::Describe, Resource::topic(&topic.topic_name))?;
    }
    Ok(group)
}
