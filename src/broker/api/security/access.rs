//! Access rules: the authorization that the pipeline performs before it calls a handler.
//!
//! A rule either rejects the whole request or removes the denied elements from it. The handler then
//! sees only what the caller may do, and the pipeline adds the denials to its response. A denial
//! never depends on whether the resource exists.

use kafka_protocol::{messages::*, protocol::Request};
use ottla_core::{
    protocol::generated::{self, DescribeShareGroupOffsetsRequest, StreamsGroupDescribeRequest},
    security::{Operation, Resource},
};
use ottla_metadata::ConfigResourceType;

use crate::{
    groups::topic_ids::TopicNames,
    pipeline::{error::WireError, reject::Reject, request::RequestContext},
};

/// The outcome of a rule.
pub(crate) enum Access<Q: Request> {
    /// The handler runs.
    Granted,
    /// The handler runs on the rest of the request, and the function merges the responses.
    Partial(Q::Response, fn(&mut Q::Response, Q::Response)),
    /// The handler does not run.
    Denied(Q::Response),
}

impl<Q: Request> Access<Q> {
    /// Adds the denied elements to the handler's response.
    pub(crate) fn complete(self, mut response: Q::Response) -> Q::Response {
        if let Self::Partial(denied, merge) = self {
            merge(&mut response, denied);
        }
        response
    }
}

/// An access rule for requests of type `Q`.
pub(crate) trait Rule<Q: Request> {
    fn check(&self, context: &RequestContext, request: &mut Q) -> Access<Q>;
}

fn all_or_nothing<Q: Reject>(
    context: &RequestContext,
    request: &Q,
    checked: Result<(), WireError>,
) -> Access<Q> {
    match checked {
        Ok(()) => Access::Granted,
        Err(error) => Access::Denied(request.reject(context.version, &error)),
    }
}

/// Needs no ACL.
pub(crate) struct Anyone;

impl<Q: Request> Rule<Q> for Anyone {
    fn check(&self, _: &RequestContext, _: &mut Q) -> Access<Q> {
        Access::Granted
    }
}

/// The handler authorizes each resource itself, because it first has to resolve topic ids, consult
/// a session or filter a listing.
pub(crate) struct InHandler;

impl<Q: Request> Rule<Q> for InHandler {
    fn check(&self, _: &RequestContext, _: &mut Q) -> Access<Q> {
        Access::Granted
    }
}

/// Needs an operation on the cluster.
pub(crate) struct Cluster(pub(crate) Operation);

impl<Q: Reject> Rule<Q> for Cluster {
    fn check(&self, context: &RequestContext, request: &mut Q) -> Access<Q> {
        all_or_nothing(context, request, context.authorize(self.0, Resource::CLUSTER))
    }
}

/// Needs an operation on the request's group.
pub(crate) struct Group(pub(crate) Operation);

macro_rules! group_rules {
    ($($request:ty),*) => {$(
        impl Rule<$request> for Group {
            fn check(&self, context: &RequestContext, request: &mut $request) -> Access<$request> {
                let checked = context.authorize(self.0, Resource::group(&request.group_id));
                all_or_nothing(context, request, checked)
            }
        }
    )*};
}

group_rules!(
    ConsumerGroupHeartbeatRequest,
    JoinGroupRequest,
    SyncGroupRequest,
    HeartbeatRequest,
    LeaveGroupRequest,
    OffsetCommitRequest,
    OffsetDeleteRequest,
    ShareGroupHeartbeatRequest,
    AlterShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsRequest,
    generated::StreamsGroupHeartbeatRequest,
    generated::StreamsGroupTopologyDescriptionUpdateRequest
);

/// Needs an operation on the resource of each element. Other elements are still served.
pub(crate) struct Each(pub(crate) Operation);

/// Implements [`Each`]: the request's list, the response's list and an element's resource.
macro_rules! element_rules {
    ($($request:ident . $list:ident => $results:ident, |$element:ident| $resource:expr;)*) => {$(
        impl Rule<$request> for Each {
            fn check(&self, context: &RequestContext, request: &mut $request) -> Access<$request> {
                let mut denials = Vec::new();
                request.$list.retain(|$element| {
                    let Err(error) = context.authorize(self.0, $resource) else { return true };
                    let mut alone = $request::default();
                    alone.$list.push($element.clone());
                    denials.extend(alone.reject(context.version, &error).$results);
                    false
                });
                if denials.is_empty() {
                    return Access::Granted;
                }
                let mut denied = <$request as Request>::Response::default();
                denied.$results = denials;
                Access::<$request>::Partial(denied, |response, denied| response.$results.extend(denied.$results))
            }
        }
    )*};
}

element_rules! {
    ListOffsetsRequest.topics => topics, |topic| Resource::topic(&topic.name);
    OffsetForLeaderEpochRequest.topics => topics, |topic| Resource::topic(&topic.topic);
    DeleteRecordsRequest.topics => topics, |topic| Resource::topic(&topic.name);
    DescribeProducersRequest.topics => topics, |topic| Resource::topic(&topic.name);
    CreateTopicsRequest.topics => topics, |topic| Resource::topic(&topic.name);
    CreatePartitionsRequest.topics => results, |topic| Resource::topic(&topic.name);
    OffsetDeleteRequest.topics => topics, |topic| Resource::topic(&topic.name);
    DescribeGroupsRequest.groups => groups, |group| Resource::group(group);
    ConsumerGroupDescribeRequest.group_ids => groups, |group| Resource::group(group);
    ShareGroupDescribeRequest.group_ids => groups, |group| Resource::group(group);
    StreamsGroupDescribeRequest.group_ids => groups, |group| Resource::group(group);
    DescribeShareGroupOffsetsRequest.groups => groups, |one| Resource::group(&one.group_id);
    DeleteGroupsRequest.groups_names => results, |group| Resource::group(group);
    DescribeConfigsRequest.resources => results, |one| configured(one.resource_type, &one.resource_name);
    AlterConfigsRequest.resources => responses, |one| configured(one.resource_type, &one.resource_name);
    IncrementalAlterConfigsRequest.resources => responses, |one| configured(one.resource_type, &one.resource_name);
}

/// From version 10, topics have only ids. The rule fills in their names, so the handler uses the names
/// that were authorized.
impl Rule<OffsetCommitRequest> for Each {
    fn check(
        &self,
        context: &RequestContext,
        request: &mut OffsetCommitRequest,
    ) -> Access<OffsetCommitRequest> {
        let mut names = TopicNames::new(context.image());
        let mut denied = OffsetCommitResponse::default();
        request.topics.retain_mut(|topic| {
            let checked = names
                .fill_in(context.version >= 10, topic.topic_id, &mut topic.name)
                .and_then(|()| context.authorize(self.0, Resource::topic(&topic.name)));
            let Err(error) = checked else { return true };
            let alone = OffsetCommitRequest::default().with_topics(vec![std::mem::take(topic)]);
            denied.topics.extend(alone.reject(context.version, &error).topics);
            false
        });
        Access::<OffsetCommitRequest>::Partial(denied, |response, denied| {
            response.topics.extend(denied.topics);
        })
    }
}

/// The resource that protects a configuration.
pub(crate) fn configured(resource_type: i8, name: &str) -> Resource<'_> {
    match ConfigResourceType::from_wire(resource_type) {
        Some(ConfigResourceType::Topic) => Resource::topic(name),
        Some(ConfigResourceType::Group) => Resource::group(name),
        _ => Resource::CLUSTER,
    }
}

/// Needs an operation on the cluster, or else the second rule.
pub(crate) struct ClusterOr<R>(pub(crate) Operation, pub(crate) R);

impl<Q: Reject, R: Rule<Q>> Rule<Q> for ClusterOr<R> {
    fn check(&self, context: &RequestContext, request: &mut Q) -> Access<Q> {
        if context.may(self.0, Resource::CLUSTER) {
            Access::Granted
        } else {
            self.1.check(context, request)
        }
    }
}

/// Needs `Create` on the cluster or on each topic. The former does not cover a service's state topic.
pub(crate) struct MayCreate;

impl Rule<CreateTopicsRequest> for MayCreate {
    fn check(
        &self,
        context: &RequestContext,
        request: &mut CreateTopicsRequest,
    ) -> Access<CreateTopicsRequest> {
        let (image, each) = (context.image(), Each(Operation::Create));
        if request.topics.iter().any(|topic| image.belongs_to_service(Resource::topic(&topic.name)))
        {
            return each.check(context, request);
        }
        ClusterOr(Operation::Create, each).check(context, request)
    }
}

/// Needs the right on the group, and then the right on each topic.
impl<Q: Reject> Rule<Q> for (Group, Each)
where
    Group: Rule<Q>,
    Each: Rule<Q>,
{
    fn check(&self, context: &RequestContext, request: &mut Q) -> Access<Q> {
        match self.0.check(context, request) {
            Access::Granted => self.1.check(context, request),
            denied => denied,
        }
    }
}
