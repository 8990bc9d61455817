//! StreamsGroupHeartbeat, StreamsGroupDescribe and StreamsGroupTopologyDescriptionUpdate.

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    CreateTopicsRequest, CreateTopicsResponse, GroupId, create_topics_request::CreatableTopic,
};
use ottla_cluster::topic_defaults::with_broker_defaults;
use ottla_controller::illegal_topic_name;
use ottla_coordinators::group::{
    Client, Request, response_of,
    streams::{self, DescriptionUpdate, Heartbeat, HeartbeatResult},
};
use ottla_core::{
    protocol::{
        ResponseError, StrBytes,
        generated::{
            StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
            StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
            StreamsGroupTopologyDescriptionUpdateRequest as DescriptionRequest,
            StreamsGroupTopologyDescriptionUpdateResponse as DescriptionResponse,
            streams_group_describe_response::DescribedGroup,
        },
    },
    security::{Operation, Resource},
};

use crate::{
    admin, each_once,
    pipeline::{audit::PendingChange, error::WireError, reject::Reject, request::RequestContext},
    security::access::{Access, MayCreate, Rule},
};

/// How long a heartbeat waits for its internal topics. The next one tries again.
const CREATE_TIMEOUT_MS: i32 = 2_000;

fn check_feature(context: &RequestContext) -> Result<(), WireError> {
    if context.image().supports_streams_groups() {
        return Ok(());
    }
    let message = "The streams protocol needs streams.version 1. Run 'ottla feature upgrade', or \
                   use group.protocol=classic.";
    Err(WireError::new(ResponseError::UnsupportedVersion, message))
}

fn authorize_topics(context: &RequestContext, topics: &BTreeSet<&str>) -> Result<(), WireError> {
    topics.iter().try_for_each(|name| context.authorize(Operation::Describe, Resource::topic(name)))
}

/// Needs DESCRIBE on each topic of the topology, and CREATE for its missing internal topics.
pub(crate) async fn heartbeat(
    context: &RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> StreamsGroupHeartbeatResponse {
    let response = try_heartbeat(context, request).await;
    response.unwrap_or_else(|error| {
        StreamsGroupHeartbeatRequest::default().reject(context.version, &error)
    })
}

async fn try_heartbeat(
    context: &RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> Result<StreamsGroupHeartbeatResponse, WireError> {
    check_feature(context)?;
    if let Some(topology) = &request.topology {
        let topics = streams::requested_topics(topology);
        streams::check_topic_names(&topics, |name| illegal_topic_name(name).is_some())?;
        authorize_topics(context, &topics)?;
    }
    let host = format!("/{}", context.caller.address.ip());
    let client = Client { id: context.client_id.to_string(), host };
    let id = request.group_id.clone();
    let heartbeat = Box::new(Heartbeat::new(request, context.version, client)?);
    let groups = context.groups_of_caller();
    let response = groups.call(&id, Request::StreamsHeartbeat(heartbeat)).await;
    let HeartbeatResult { mut response, missing_topics } =
        response_of!(response, StreamsHeartbeat)??;
    if !missing_topics.is_empty() {
        let created = create_topics(context, missing_topics).await;
        streams::report_creation(&mut response, &created.topics);
    }
    Ok(response)
}

/// Creates topics as if the caller had sent a CreateTopics: with its rights, quotas and audit events.
/// If any topic is denied, it creates none, because the application could not run.
///
/// Differs from Kafka, which creates them in the background and reports failures a heartbeat later.
async fn create_topics(
    context: &RequestContext,
    topics: Vec<CreatableTopic>,
) -> CreateTopicsResponse {
    let topics =
        topics.into_iter().map(|topic| with_broker_defaults(topic, &context.node)).collect();
    let mut request =
        CreateTopicsRequest::default().with_topics(topics).with_timeout_ms(CREATE_TIMEOUT_MS);
    match MayCreate.check(context, &mut request) {
        Access::Denied(denied) | Access::Partial(denied, _) => denied,
        Access::Granted => {
            let change = PendingChange::start(context, &request).await;
            change.finish(admin::create_topics(context, request).await)
        }
    }
}

/// Needs DESCRIBE on each topic of a group's topology.
pub(crate) async fn describe(
    context: &RequestContext,
    request: StreamsGroupDescribeRequest,
) -> StreamsGroupDescribeResponse {
    if let Err(error) = check_feature(context) {
        return request.reject(context.version, &error);
    }
    let with_operations = request.include_authorized_operations;
    let with_description = request.include_topology_description;
    let groups = each_once(request.group_ids, Clone::clone).map(|id| async move {
        let group = match describe_group(context, &id, with_description).await {
            Ok(group) if with_operations => group
                .with_authorized_operations(context.authorized_operations(Resource::group(&id))),
            Ok(group) => group,
            Err(error) => DescribedGroup::default()
                .with_error_code(error.code.code())
                .with_error_message(error.message.map(StrBytes::from_string)),
        };
        group.with_group_id(id)
    });
    StreamsGroupDescribeResponse::default().with_groups(futures::future::join_all(groups).await)
}

async fn describe_group(
    context: &RequestContext,
    id: &GroupId,
    with_description: bool,
) -> Result<DescribedGroup, WireError> {
    if id.is_empty() {
        return Err(ResponseError::InvalidGroupId.into());
    }
    let request = Request::StreamsDescribe { group: id.clone(), with_description };
    let group = response_of!(context.groups.call(id, request).await, StreamsDescribe)??;
    let subtopologies = group.topology.iter().flat_map(|it| it.subtopologies.iter().flatten());
    let topics = subtopologies.flat_map(|it| {
        let internal = it.repartition_source_topics.iter().chain(&it.state_changelog_topics);
        let named = it.source_topics.iter().chain(&it.repartition_sink_topics);
        named.chain(internal.map(|topic| &topic.name))
    });
    authorize_topics(context, &topics.map(|name| name.as_str()).collect())?;
    Ok(group)
}

/// Differs from Kafka, which serves this API only with a plug-in.
pub(crate) async fn update_description(
    context: &RequestContext,
    request: DescriptionRequest,
) -> DescriptionResponse {
    let result: Result<(), WireError> = async {
        check_feature(context)?;
        let id = request.group_id.clone();
        let update = DescriptionUpdate::new(request)?;
        let groups = context.groups_of_caller();
        let response = groups.call(&id, Request::UpdateStreamsDescription(update)).await;
        Ok(response_of!(response, UpdateStreamsDescription)??)
    }
    .await;
    match result {
        Ok(()) => DescriptionResponse::default(),
        Err(error) => DescriptionRequest::default().reject(context.version, &error),
    }
}
