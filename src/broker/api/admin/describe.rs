//! DescribeCluster and DescribeTopicPartitions: the image as it is.
//!
//! References: KIP-700, KIP-919 (endpoint types), KIP-966 (partitions in pages).

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    DescribeClusterRequest, DescribeClusterResponse, DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    describe_cluster_response::DescribeClusterBroker,
    describe_topic_partitions_request,
    describe_topic_partitions_response::{
        Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
    },
};
use ottla_core::{
    base::PartitionIndex,
    protocol::{ResponseError, nodes, tags::CALLER_GROUPS},
    security::{Operation, Resource},
};
use ottla_metadata::{Broker, CLUSTER_LISTENER, MetadataImage, Partition, Topic};

use super::discovery::{
    NO_NODE, active_controller, broker_ids, controller_id, offline_replicas, port, topic_name,
    unknown_topic, unsure,
};
use super::liveness::leaders_of;
use crate::pipeline::request::RequestContext;

/// DescribeCluster asks for the brokers; 2 would be the controllers.
const ENDPOINT_TYPE_BROKERS: i8 = 1;
const ENDPOINT_TYPE_CONTROLLERS: i8 = 2;

/// DescribeCluster 0–2.
pub(crate) async fn describe_cluster(
    context: &RequestContext,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let version = context.version;
    let listener = context.listener();
    let image = context.image();
    let controller = controller_id(context, &image).0;
    let mut response = describe_cluster_of(&image, controller, &request, version, listener);
    // Differs from Kafka: a private tagged field for Ottla's commands.
    if request.unknown_tagged_fields.contains_key(&nodes::TAG)
        && response.error_code == 0
        && context.may(Operation::Describe, Resource::CLUSTER)
    {
        let listed = image.nodes().filter(|node| request.include_fenced_brokers || !node.fenced);
        response.brokers = listed.map(|node| detailed_entry(node, listener)).collect();
    }
    // Also before roles are enabled, so that no login that a service has cached lacks its groups.
    if request.unknown_tagged_fields.contains_key(&CALLER_GROUPS) {
        let groups = context.caller.groups.encode(context.group_denial().as_deref());
        response.unknown_tagged_fields.insert(CALLER_GROUPS, groups.into());
    }
    if request.include_cluster_authorized_operations && response.error_code == 0 {
        response.cluster_authorized_operations = context.cluster_operations();
    }
    response
}

fn describe_cluster_of(
    image: &MetadataImage,
    controller_id: i32,
    request: &DescribeClusterRequest,
    version: i16,
    listener: &str,
) -> DescribeClusterResponse {
    let response = DescribeClusterResponse::default();
    let code = match request.endpoint_type {
        ENDPOINT_TYPE_BROKERS => None,
        ENDPOINT_TYPE_CONTROLLERS => Some(ResponseError::MismatchedEndpointType),
        _ => Some(ResponseError::UnsupportedEndpointType),
    };
    if let Some(code) = code {
        let message = format!("Unsupported endpoint type {}", request.endpoint_type);
        return response.with_error_code(code.code()).with_error_message(Some(message.into()));
    }
    let with_fenced = version >= 2 && request.include_fenced_brokers;
    let brokers: Vec<DescribeClusterBroker> = image
        .brokers()
        .filter(|broker| with_fenced || !broker.fenced)
        .filter(|broker| broker.endpoint(listener).is_some())
        .map(|broker| cluster_entry(broker, listener))
        .collect();
    response
        .with_cluster_id(image.cluster_id().map(|id| id.to_string()).unwrap_or_default().into())
        .with_controller_id(controller_id.into())
        .with_brokers(brokers)
}

/// The host is empty if the node lacks the listener.
fn cluster_entry(node: &Broker, listener: &str) -> DescribeClusterBroker {
    let endpoint = node.endpoint(listener);
    DescribeClusterBroker::default()
        .with_broker_id(node.id.wire().into())
        .with_host(endpoint.map(|endpoint| endpoint.host.clone()).unwrap_or_default().into())
        .with_port(endpoint.map_or(-1, port))
        .with_rack(node.rack.clone().map(Into::into))
        .with_is_fenced(node.fenced)
}

/// The entry for an operator, as [`nodes`] defines it.
fn detailed_entry(node: &Broker, listener: &str) -> DescribeClusterBroker {
    let mut details = nodes::Details::default();
    node.roles().as_str().clone_into(&mut details.roles);
    for feature in &node.features {
        let level = i16::try_from(feature.max_supported_version).unwrap_or(i16::MAX);
        if ottla_metadata::features::SUPPORTED.iter().any(|known| known.name == feature.name) {
            details.max_levels.insert(feature.name.clone(), level);
        }
    }
    let listener = if node.is_controller_only() { CLUSTER_LISTENER } else { listener };
    cluster_entry(node, listener).with_unknown_tagged_field(nodes::TAG, details.encode())
}

/// DescribeTopicPartitions 0.
pub(crate) async fn describe_topic_partitions(
    context: &RequestContext,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let limit = context.broker_config().max_request_partition_size_limit;
    let is_listing = request.topics.is_empty();
    let may_describe = |name: &str| match is_listing {
        true => context.may(Operation::Describe, Resource::topic(name)),
        false => context.authorize(Operation::Describe, Resource::topic(name)).is_ok(),
    };
    let requested = &request.topics;
    context
        .catch_up_for(|image| requested.iter().all(|one| image.topic_by_name(&one.name).is_some()))
        .await;
    let leaders = |image: &MetadataImage| match is_listing {
        true => leaders_of(image.topics()),
        false => leaders_of(requested.iter().filter_map(|one| image.topic_by_name(&one.name))),
    };
    let image = context.settled_image(leaders).await;
    let mut response = topic_partitions(&image, request, limit, may_describe);
    let unanswered =
        [ResponseError::TopicAuthorizationFailed.code(), ResponseError::InvalidRequest.code()];
    for topic in response.topics.iter_mut().filter(|topic| !unanswered.contains(&topic.error_code))
    {
        let name = topic.name.as_deref().map_or("", |name| name);
        topic.topic_authorized_operations = context.authorized_operations(Resource::topic(name));
    }
    if active_controller(context).is_none() {
        for topic in &mut response.topics {
            topic.error_code = unsure(topic.error_code);
            for partition in &mut topic.partitions {
                if context.is_silent(partition.leader_id) {
                    partition.leader_id = NO_NODE;
                }
            }
        }
    }
    response
}

fn topic_partitions(
    image: &MetadataImage,
    request: DescribeTopicPartitionsRequest,
    limit: i32,
    may_describe: impl Fn(&str) -> bool,
) -> DescribeTopicPartitionsResponse {
    let room = usize::try_from(request.response_partition_limit.min(limit)).unwrap_or(0).max(1);
    let mut page = Page { room, ..Page::default() };
    let cursor = request.cursor.as_ref();
    if !cursor.is_none_or(|cursor| is_valid(cursor, &request.topics)) {
        let refused = request.topics.into_iter().map(|topic| {
            DescribeTopicPartitionsResponseTopic::default()
                .with_error_code(ResponseError::InvalidRequest.code())
                .with_name(Some(topic.name))
        });
        return DescribeTopicPartitionsResponse::default().with_topics(refused.collect());
    }
    let from = cursor.map_or("", |cursor| cursor.topic_name.as_str());
    let first = |name: &str| match cursor {
        Some(cursor) if cursor.topic_name.as_str() == name => cursor.partition_index,
        _ => 0,
    };
    if request.topics.is_empty() {
        for topic in image.topics_from(from).filter(|topic| may_describe(&topic.name)) {
            if !page.add(image, topic, first(&topic.name)) {
                break;
            }
        }
    } else {
        let names: BTreeSet<&str> = request.topics.iter().map(|t| t.name.as_str()).collect();
        let (names, denied): (Vec<&str>, Vec<&str>) =
            names.range(from..).partition(|name| may_describe(name));
        page.topics.extend(denied.into_iter().map(|name| {
            DescribeTopicPartitionsResponseTopic::default()
                .with_error_code(ResponseError::TopicAuthorizationFailed.code())
                .with_name(Some(topic_name(name)))
        }));
        for name in names {
            let more = match image.topic_by_name(name) {
                Some(topic) => page.add(image, topic, first(name)),
                None => page.add_unknown(name),
            };
            if !more {
                break;
            }
        }
    }
    DescribeTopicPartitionsResponse::default().with_topics(page.topics).with_next_cursor(page.next)
}

/// Whether a page can start here: within the topics asked for, at a partition.
fn is_valid(
    cursor: &describe_topic_partitions_request::Cursor,
    topics: &[describe_topic_partitions_request::TopicRequest],
) -> bool {
    let is_asked = topics.is_empty() || topics.iter().any(|t| t.name == cursor.topic_name);
    cursor.partition_index >= 0 && is_asked
}

/// As many partitions as one response holds, and where the next one goes on.
#[derive(Debug, Default)]
struct Page {
    room: usize,
    topics: Vec<DescribeTopicPartitionsResponseTopic>,
    next: Option<Cursor>,
}

impl Page {
    /// Adds the partitions of a topic from `first` on; says whether there may be room for more.
    fn add(&mut self, image: &MetadataImage, topic: &Topic, first: i32) -> bool {
        if self.room == 0 {
            self.next = Some(cursor(&topic.name, 0));
            return false;
        }
        let mut rest = topic.partitions.range(PartitionIndex(first)..);
        let partitions: Vec<_> =
            rest.by_ref().take(self.room).map(|(i, one)| described(image, *i, one)).collect();
        self.room -= partitions.len();
        self.next = rest.next().map(|(index, _)| cursor(&topic.name, index.0));
        self.topics.push(
            DescribeTopicPartitionsResponseTopic::default()
                .with_name(Some(topic_name(&topic.name)))
                .with_topic_id(topic.id.0)
                .with_is_internal(image.is_reserved(&topic.name))
                .with_partitions(partitions),
        );
        self.next.is_none()
    }

    fn add_unknown(&mut self, name: &str) -> bool {
        if self.room == 0 {
            self.next = Some(cursor(name, 0));
            return false;
        }
        self.topics.push(
            DescribeTopicPartitionsResponseTopic::default()
                .with_error_code(unknown_topic(name).code())
                .with_name(Some(topic_name(name)))
                .with_is_internal(ottla_metadata::is_internal(name)),
        );
        true
    }
}

fn cursor(topic: &str, partition: i32) -> Cursor {
    Cursor::default().with_topic_name(topic_name(topic)).with_partition_index(partition)
}

fn described(
    image: &MetadataImage,
    index: PartitionIndex,
    partition: &Partition,
) -> DescribeTopicPartitionsResponsePartition {
    DescribeTopicPartitionsResponsePartition::default()
        .with_partition_index(index.0)
        .with_leader_id(partition.leader.map_or(NO_NODE, |leader| leader.wire().into()))
        .with_leader_epoch(partition.leader_epoch.0)
        .with_replica_nodes(broker_ids(&partition.replicas))
        .with_isr_nodes(broker_ids(&partition.isr))
        .with_eligible_leader_replicas(Some(broker_ids(&partition.eligible_leader_replicas)))
        .with_last_known_elr(Some(broker_ids(&partition.last_known_elr)))
        .with_offline_replicas(broker_ids(&offline_replicas(image, partition)))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{
        ApiKey, ResponseKind,
        describe_topic_partitions_request::{Cursor as FromCursor, TopicRequest},
    };
    use ottla_core::protocol::api;

    use super::{super::discovery::tests::image, *};

    fn page(limit: i32, cursor: Option<(&str, i32)>, names: &[&str]) -> Vec<(String, Vec<i32>)> {
        let response = topic_partitions(&image(), request(limit, cursor, names), 2_000, |_| true);
        let next =
            response.next_cursor.map(|c| (c.topic_name.to_string(), vec![c.partition_index]));
        let topics = response.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|one| one.partition_index);
            (topic.name.unwrap().to_string(), partitions.collect())
        });
        topics.chain(next).collect()
    }

    fn request(
        limit: i32,
        cursor: Option<(&str, i32)>,
        names: &[&str],
    ) -> DescribeTopicPartitionsRequest {
        let from = |(name, partition): (&str, i32)| {
            FromCursor::default().with_topic_name(topic_name(name)).with_partition_index(partition)
        };
        let topics = names.iter().map(|name| TopicRequest::default().with_name(topic_name(name)));
        DescribeTopicPartitionsRequest::default()
            .with_response_partition_limit(limit)
            .with_cursor(cursor.map(from))
            .with_topics(topics.collect())
    }

    #[test]
    fn pages_go_on_where_the_last_one_ended() {
        let entry = |name: &str, partitions: &[i32]| (name.to_owned(), partitions.to_vec());
        let offsets = "__consumer_offsets";
        assert_eq!(page(2, None, &[]), [entry(offsets, &[0, 1]), entry(offsets, &[2])]);
        assert_eq!(
            page(2, Some((offsets, 2)), &[]),
            [entry(offsets, &[2]), entry("orders", &[0]), entry("orders", &[1])]
        );
        assert_eq!(page(9, Some(("orders", 1)), &[]), [entry("orders", &[1])]);
        assert_eq!(page(3, None, &[]), [entry(offsets, &[0, 1, 2]), entry("orders", &[0])]);
        assert_eq!(page(9, None, &["zz", "orders"])[1], entry("zz", &[]));
    }

    #[test]
    fn a_cursor_outside_of_the_topics_asked_for_is_refused() {
        for cursor in [("other", 0), ("orders", -1)] {
            let response =
                topic_partitions(&image(), request(9, Some(cursor), &["orders"]), 2_000, |_| true);
            assert_eq!(response.topics[0].error_code, ResponseError::InvalidRequest.code());
        }
    }

    #[test]
    fn fenced_brokers_are_listed_only_on_request() {
        let image = image();
        for version in 0..=2 {
            let request = DescribeClusterRequest::default()
                .with_endpoint_type(1)
                .with_include_fenced_brokers(version >= 2);
            let response = describe_cluster_of(&image, 1, &request, version, "PLAINTEXT");
            assert_eq!(response.brokers.len(), if version >= 2 { 2 } else { 1 });
            assert_eq!(response.controller_id.0, 1);
            let response = ResponseKind::DescribeCluster(response);
            api::encode_response(ApiKey::DescribeCluster, version, 1, &response).unwrap();
        }
        let request = DescribeClusterRequest::default().with_endpoint_type(2);
        let response = describe_cluster_of(&image, 1, &request, 2, "PLAINTEXT");
        assert_eq!(response.error_code, ResponseError::MismatchedEndpointType.code());
    }
}
