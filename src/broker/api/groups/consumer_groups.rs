//! ConsumerGroupHeartbeat and ConsumerGroupDescribe (KIP-848).

use std::sync::Arc;

use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, GroupId, consumer_group_describe_response::DescribedGroup,
};
use ottla_coordinators::group::{Client, ConsumerHeartbeat, Request, TopicFilter, response_of};
use ottla_core::{
    protocol::{ResponseError, StrBytes},
    security::{Operation, Resource},
};

use crate::{
    each_once,
    pipeline::{error::WireError, reject::Reject, request::RequestContext},
};

fn check_feature(context: &RequestContext) -> Result<(), WireError> {
    if context.image().supports_consumer_groups() {
        return Ok(());
    }
    let message = "The consumer protocol needs group.version 1. Run 'ottla feature upgrade', or \
                   use group.protocol=classic.";
    Err(WireError::new(ResponseError::UnsupportedVersion, message))
}

/// Needs DESCRIBE on each subscribed topic. A regular expression matches only such topics.
pub(crate) async fn heartbeat(
    context: &RequestContext,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let mut topics = request.subscribed_topic_names.iter().flatten();
    let allowed = check_feature(context).and_then(|()| {
        topics.try_for_each(|topic| context.authorize(Operation::Describe, Resource::topic(topic)))
    });
    if let Err(error) = allowed {
        return request.reject(context.version, &error);
    }
    let host = format!("/{}", context.caller.address.ip());
    let client = Client { id: context.client_id.to_string(), host };
    let may_describe = context.authorizer().is_some().then(|| -> TopicFilter {
        let context = context.clone().without_carrier();
        Arc::new(move |topic: &str| context.may(Operation::Describe, Resource::topic(topic)))
    });
    let group = request.group_id.clone();
    let heartbeat = match ConsumerHeartbeat::new(request, context.version, client, may_describe) {
        Ok(heartbeat) => heartbeat,
        Err(rejection) => return rejection.into_response(),
    };
    let groups = context.groups_of_caller();
    let response = groups.call(&group, Request::ConsumerHeartbeat(heartbeat)).await;
    response_of!(response, ConsumerHeartbeat).unwrap_or_else(|failure| {
        ConsumerGroupHeartbeatResponse::default().with_error_code(failure.code())
    })
}

/// Needs DESCRIBE on each topic in a group's assignments.
pub(crate) async fn describe(
    context: &RequestContext,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    if let Err(error) = check_feature(context) {
        return request.reject(context.version, &error);
    }
    let with_operations = request.include_authorized_operations;
    let groups = each_once(request.group_ids, Clone::clone).map(|id| async move {
        match describe_group(context, &id).await {
            Ok(group) if with_operations && group.error_code == 0 => group
                .with_authorized_operations(context.authorized_operations(Resource::group(&id))),
            Ok(group) => group,
            Err(error) => DescribedGroup::default()
                .with_group_id(id)
                .with_error_code(error.code.code())
                .with_error_message(error.message.map(StrBytes::from_string)),
        }
    });
    ConsumerGroupDescribeResponse::default().with_groups(futures::future::join_all(groups).await)
}

async fn describe_group(
    context: &RequestContext,
    id: &GroupId,
) -> Result<DescribedGroup, WireError> {
    if id.is_empty() {
        return Err(ResponseError::InvalidGroupId.into());
    }
    let response = context.groups.call(id, Request::ConsumerDescribe(id.clone())).await;
    let group = response_of!(response, ConsumerDescribe)?;
    for member in &group.members {
        let assigned = member.assignment.topic_partitions.iter();
        for topic in assigned.chain(&member.target_assignment.topic_partitions) {
            context.authorize(Operation::Describe, Resource::topic(&topic.topic_name))?;
        }
    }
    Ok(group)
}
