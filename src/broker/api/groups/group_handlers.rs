//! The handlers of the group APIs: they add the caller's identity and rights to [`groups`].

use kafka_protocol::messages::{
    offset_fetch_response::{
        OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
        OffsetFetchResponseTopic,
    },
    *,
};
use ottla_access::net::Origin;
use ottla_coordinators::group::{Client, set_from_link};
use ottla_core::{
    base::PartitionIndex,
    protocol::{ResponseError, StrBytes},
    security::{Operation, Resource},
    service::ServiceName,
};
use ottla_metadata::MetadataImage;

use super::topic_ids::FetchById;
use crate::{
    groups,
    pipeline::{reject::Reject, request::RequestContext},
    records::mirrors,
};

pub(crate) fn is_link(context: &RequestContext) -> bool {
    context.caller.origin == Origin::Service(ServiceName::Links)
}

/// The existing partitions, for the group coordinator.
struct ImageTopics<'a>(&'a MetadataImage);

impl groups::Topics for ImageTopics<'_> {
    fn has_partition(&self, topic: &str, partition: i32) -> bool {
        let topic = self.0.topic_by_name(topic);
        topic.is_some_and(|topic| topic.partition(PartitionIndex(partition)).is_some())
    }
}

pub(crate) async fn join_group(
    context: &RequestContext,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let host = format!("/{}", context.caller.address.ip());
    let client = Client { id: context.client_id.to_string(), host };
    groups::join_group(&context.groups_of_caller(), request, context.version, client).await
}

pub(crate) async fn sync_group(
    context: &RequestContext,
    request: SyncGroupRequest,
) -> SyncGroupResponse {
    groups::sync_group(&context.groups_of_caller(), request).await
}

pub(crate) async fn heartbeat(
    context: &RequestContext,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    groups::heartbeat(&context.groups_of_caller(), request).await
}

pub(crate) async fn leave_group(
    context: &RequestContext,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    groups::leave_group(&context.groups_of_caller(), request, context.version).await
}

pub(crate) async fn offset_commit(
    context: &RequestContext,
    mut request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let names = request.topics.iter().map(|topic| topic.name.as_str()).collect();
    if let Err(error) = context.await_recreated(Some(names)).await {
        return request.reject(context.version, &error);
    }
    let _in_flight = match context.throttle_commit(&request).await {
        Ok(in_flight) => in_flight,
        Err(error) => return request.reject(context.version, &error.into()),
    };
    let (image, version, is_link) = (context.image(), context.version, is_link(context));
    for topic in request.topics.iter_mut().filter(|topic| topic.topic_id.is_nil()) {
        topic.topic_id = image.topic_by_name(&topic.name).map(|it| it.id.0).unwrap_or_default();
    }
    context.caller.known_topics.handle_commit(&image, &mut request);
    set_from_link(&mut request.unknown_tagged_fields, is_link);
    let rejected = is_link.then(|| mirrors::keep_read_only(&image, &mut request, version));
    let mut response =
        groups::offset_commit(&context.groups_of_caller(), request, version, &ImageTopics(&image))
            .await;
    response.topics.extend(rejected.into_iter().flat_map(|rejected| rejected.topics));
    response
}

pub(crate) async fn offset_delete(
    context: &RequestContext,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let image = context.image();
    groups::offset_delete(&context.groups, request, &ImageTopics(&image)).await
}

pub(crate) async fn delete_groups(
    context: &RequestContext,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    groups::delete_groups(&context.groups, request).await
}

pub(crate) async fn describe_groups(
    context: &RequestContext,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let with_operations = context.version >= 3 && request.include_authorized_operations;
    let mut response = groups::describe_groups(&context.groups, request, context.version).await;
    for group in response.groups.iter_mut().filter(|group| with_operations && group.error_code == 0)
    {
        group.authorized_operations =
            context.authorized_operations(Resource::group(&group.group_id));
    }
    response
}

/// Lists the groups that the caller may describe: all, if it may describe the cluster.
pub(crate) async fn list_groups(
    context: &RequestContext,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    if context.are_all_brokers_fenced() {
        let code = ResponseError::CoordinatorLoadInProgress.code();
        return ListGroupsResponse::default().with_error_code(code);
    }
    let mut response = groups::list_groups(&context.groups, request).await;
    if !context.may(Operation::Describe, Resource::CLUSTER) {
        let listed = &mut response.groups;
        listed.retain(|group| context.may(Operation::Describe, Resource::group(&group.group_id)));
    }
    response
}

/// Hides the offsets of topics that the caller may not describe: with an error if the request named
/// the topic, and otherwise by omitting it.
macro_rules! hide_topics {
    ($context:ident, $topics:expr, $named:expr, $partition:ty) => {
        $topics.retain_mut(|topic| {
            let resource = Resource::topic(&topic.name);
            if !$named {
                return $context.may(Operation::Describe, resource);
            }
            if let Err(error) = $context.authorize(Operation::Describe, resource) {
                for partition in &mut topic.partitions {
                    *partition = <$partition>::default()
                        .with_partition_index(partition.partition_index)
                        .with_committed_offset(-1)
                        .with_metadata(Some(StrBytes::default()))
                        .with_error_code(error.code.code());
                }
            }
            true
        })
    };
}

/// Needs DESCRIBE on each group, and on each topic.
pub(crate) async fn offset_fetch(
    context: &RequestContext,
    mut request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    let version = context.version;
    let is_denied =
        |group: &str| context.authorize(Operation::Describe, Resource::group(group)).is_err();
    if version < 8 {
        if is_denied(&request.group_id) {
            return group_failed(request, version, ResponseError::GroupAuthorizationFailed);
        }
        if let Err(error) = context.await_fetched_topics(&request, version).await {
            return group_failed(request, version, error.code);
        }
        context.caller.known_topics.handle_fetch(&context.image());
        let named = request.topics.is_some();
        let mut response = groups::offset_fetch(&context.groups, request, version).await;
        hide_topics!(context, response.topics, named, OffsetFetchResponsePartition);
        return response;
    }
    let requested =
        crate::each_once(std::mem::take(&mut request.groups), |group| group.group_id.clone());
    let (denied, allowed): (Vec<_>, Vec<_>) =
        requested.partition(|group| is_denied(&group.group_id));
    let named: std::collections::BTreeSet<GroupId> = allowed
        .iter()
        .filter(|group| group.topics.is_some())
        .map(|group| group.group_id.clone())
        .collect();
    request.groups = allowed;
    let mut failed: Vec<_> =
        denied.into_iter().map(|group| (group, ResponseError::GroupAuthorizationFailed)).collect();
    if let Err(error) = context.await_fetched_topics(&request, version).await {
        failed.extend(request.groups.drain(..).map(|group| (group, error.code)));
    }
    context.caller.known_topics.handle_fetch(&context.image());
    for group in &mut request.groups {
        set_from_link(&mut group.unknown_tagged_fields, is_link(context));
    }
    let mut by_id = (version >= 10).then(|| FetchById::resolve(context.image(), &mut request));
    let mut response = groups::offset_fetch(&context.groups, request, version).await;
    for group in &mut response.groups {
        let named = named.contains(&group.group_id);
        hide_topics!(context, group.topics, named, OffsetFetchResponsePartitions);
        if let Some(by_id) = &mut by_id {
            by_id.complete(group);
        }
    }
    response.groups.extend(failed.into_iter().map(|(group, error)| {
        OffsetFetchResponseGroup::default()
            .with_group_id(group.group_id)
            .with_error_code(error.code())
    }));
    response
}

/// A failed fetch in versions 1 to 7. Version 1 has an error code only in each partition.
fn group_failed(
    request: OffsetFetchRequest,
    version: i16,
    error: ResponseError,
) -> OffsetFetchResponse {
    let code = error.code();
    if version >= 2 {
        return OffsetFetchResponse::default().with_error_code(code);
    }
    let topics = request.topics.into_iter().flatten().map(|topic| {
        let partitions = topic.partition_indexes.into_iter().map(|index| {
            OffsetFetchResponsePartition::default()
                .with_partition_index(index)
                .with_committed_offset(-1)
                .with_metadata(Some(StrBytes::default()))
                .with_error_code(code)
        });
        OffsetFetchResponseTopic::default()
            .with_name(topic.name)
            .with_partitions(partitions.collect())
    });
    OffsetFetchResponse::default().with_topics(topics.collect())
}
