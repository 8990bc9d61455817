//! What a client asks first: ApiVersions and Metadata, which creates topics that are missing,
//! through the controller.
//!
//! The endpoint of a broker is that of the listener which the client came in by.
//!
//! References: KIP-35, KIP-511, KIP-584 (features), KIP-516 (topic ids).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::messages::{
    BrokerId, MetadataRequest, MetadataResponse, TopicName,
    api_versions_response::{FinalizedFeatureKey, SupportedFeatureKey},
    metadata_request::MetadataRequestTopic,
    metadata_response::{MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic},
};
use ottla_controller::illegal_topic_name;
use ottla_core::{
    base::{NodeId, PartitionIndex, TopicId},
    protocol::{
        ResponseError, StrBytes,
        generated::{ApiVersionsRequest, ApiVersionsResponse},
    },
    security::{Operation, Resource},
};
use ottla_metadata::{
    Broker, MetadataImage, Partition, Topic,
    features::{self, SupportedFeature},
    is_internal,
    records::BrokerEndpoint,
};

use super::{
    auto_create::{create, missing},
    liveness::leaders_of,
};
use crate::{
    Context,
    pipeline::{request::RequestContext, table},
};

/// Stands for "none" where a node id is expected.
pub(crate) const NO_NODE: BrokerId = BrokerId(-1);

/// ApiVersions 0–5.
pub(crate) async fn api_versions(
    context: &RequestContext,
    request: ApiVersionsRequest,
) -> ApiVersionsResponse {
    let response =
        api_versions_of(&context.image(), context.node.node_id, &request, context.version);
    if context.version >= 3 && response.error_code == 0 {
        let software = &context.caller.software;
        software.set(&request.client_software_name, &request.client_software_version);
    }
    response
}

fn api_versions_of(
    image: &MetadataImage,
    node: NodeId,
    request: &ApiVersionsRequest,
    version: i16,
) -> ApiVersionsResponse {
    let names = [&request.client_software_name, &request.client_software_version];
    let has_only_one_id = request.cluster_id.is_some() != (request.node_id != NO_NODE.0);
    if has_only_one_id || (version >= 3 && !names.iter().all(|name| is_software_name(name))) {
        let code = ResponseError::InvalidRequest.code();
        return ApiVersionsResponse::default().with_error_code(code);
    }
    // The client's metadata is stale if it expected another node at this address (KIP-1242).
    if let Some(expected) = request.cluster_id.as_deref() {
        let is_cluster = image.cluster_id().is_some_and(|id| id.to_string() == expected);
        if !is_cluster || request.node_id != node.wire() {
            let code = ResponseError::RebootstrapRequired.code();
            return ApiVersionsResponse::default().with_error_code(code);
        }
    }
    let response = ApiVersionsResponse::default().with_api_keys(table::advertised());
    if version < 3 {
        return response;
    }
    // Clients of version 3 fail on a feature that may be off (KAFKA-17011).
    let supported = features::SUPPORTED.iter().filter(|one| version >= 4 || one.min >= 1);
    let finalized = image.features().map(|(name, level)| {
        FinalizedFeatureKey::default()
            .with_name(name.to_owned().into())
            .with_max_version_level(feature_level(level))
            .with_min_version_level(feature_level(level))
    });
    response
        .with_supported_features(supported.map(supported_feature).collect())
        .with_finalized_features(finalized.collect())
        .with_finalized_features_epoch(i64::try_from(image.applied_index()).unwrap_or(i64::MAX))
}

fn supported_feature(feature: &SupportedFeature) -> SupportedFeatureKey {
    SupportedFeatureKey::default()
        .with_name(StrBytes::from_static_str(feature.name))
        .with_min_version(feature_level(feature.min))
        .with_max_version(feature_level(feature.max))
}

fn feature_level(level: i32) -> i16 {
    i16::try_from(level).unwrap_or(i16::MAX)
}

/// Letters, digits, dots and dashes, with a letter or digit at either end (KIP-511).
fn is_software_name(name: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.');
    let outer = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    name.chars().all(inner) && outer(name.chars().next()) && outer(name.chars().next_back())
}

/// Metadata 0–13.
pub(crate) async fn metadata(
    context: &RequestContext,
    request: MetadataRequest,
) -> MetadataResponse {
    let version = context.version;
    let listener = context.listener();
    let mut topics = request.topics.filter(|topics| version > 0 || !topics.is_empty());
    let mut image = image_for(context, topics.as_deref()).await;
    let mut denied = Vec::new();
    if let Some(topics) = topics.as_mut().filter(|topics| is_well_formed(topics, version)) {
        denied = remove_denied(context, &image, topics);
    }
    let config = context.broker_config();
    let mut refused = BTreeMap::new();
    if let Some(topics) = &topics
        && request.allow_auto_topic_creation
        && config.auto_create_topics_enable
        && is_well_formed(topics, version)
    {
        let mut missing = missing(&image, topics);
        if !missing.is_empty() && !context.may(Operation::Create, Resource::CLUSTER) {
            missing.retain(|name| {
                let access = context.authorize(Operation::Create, Resource::topic(name));
                access.map_err(|error| refused.insert(topic_name(name), error.code)).is_ok()
            });
        }
        if !missing.is_empty() {
            refused.extend(create(context, &image, &config, missing).await);
            image = context.image();
        }
    }
    let view = View { image: &image, listener, version };
    let mut described = match topics {
        None => image
            .topics()
            .filter(|topic| context.may(Operation::Describe, Resource::topic(&topic.name)))
            .map(|topic| view.topic(topic))
            .collect(),
        Some(topics) => view.topics(topics, &refused),
    };
    let controller = controller_id(context, &image);
    if active_controller(context).is_none() {
        for topic in &mut described {
            topic.error_code = unsure(topic.error_code);
            for partition in &mut topic.partitions {
                if context.is_silent(partition.leader_id) {
                    partition.leader_id = NO_NODE;
                    partition.error_code = ResponseError::LeaderNotAvailable.code();
                }
            }
        }
    }
    if version >= 8 && request.include_topic_authorized_operations {
        // Permissions belong to a name, whether or not the topic exists.
        let invalid = ResponseError::InvalidRequest.code();
        for topic in described.iter_mut().filter(|topic| topic.error_code != invalid) {
            let Some(name) = &topic.name else { continue };
            topic.topic_authorized_operations =
                context.authorized_operations(Resource::topic(name));
        }
    }
    described.extend(denied);
    let with_operations =
        (8..=10).contains(&version) && request.include_cluster_authorized_operations;
    MetadataResponse::default()
        .with_brokers(view.brokers(|node| context.recently_fenced.contains(node)))
        .with_cluster_id(image.cluster_id().map(|id| id.to_string().into()))
        .with_controller_id(controller)
        .with_topics(described)
        .with_cluster_authorized_operations(if with_operations {
            context.cluster_operations()
        } else {
            i32::MIN
        })
}

/// The image from which to describe `topics`, or all topics.
async fn image_for(
    context: &RequestContext,
    topics: Option<&[MetadataRequestTopic]>,
) -> Arc<MetadataImage> {
    let requested = topics.unwrap_or_default();
    context
        .catch_up_for(|image| requested.iter().all(|one| find_topic(image, one).is_some()))
        .await;
    let named = |image: &MetadataImage| {
        let mut nodes = match topics {
            Some(topics) => leaders_of(topics.iter().filter_map(|one| find_topic(image, one))),
            None => leaders_of(image.topics()),
        };
        if requested.is_empty() {
            // An admin client sends its next request there.
            nodes.extend(u32::try_from(controller_id(context, image).0).ok().map(NodeId));
        }
        nodes
    };
    context.settled_image(named).await
}

fn find_topic<'a>(image: &'a MetadataImage, topic: &MetadataRequestTopic) -> Option<&'a Topic> {
    let id = TopicId(topic.topic_id);
    if id == TopicId::NONE { image.topic_by_name(topic.name.as_ref()?) } else { image.topic(id) }
}

/// Removes the topics that the caller may not describe from a request, and returns their entries.
/// An entry has only the name or id that the request gave.
fn remove_denied(
    context: &RequestContext,
    image: &MetadataImage,
    topics: &mut Vec<MetadataRequestTopic>,
) -> Vec<MetadataResponseTopic> {
    let mut denied = BTreeMap::new();
    topics.retain(|topic| {
        let id = TopicId(topic.topic_id);
        let given = topic.name.clone().filter(|_| id == TopicId::NONE);
        let name = given.as_deref().map(StrBytes::as_str).or_else(|| Some(&*image.topic(id)?.name));
        // An unknown id is answered here too, because a later image may know it.
        let access = name.map_or(Err(ResponseError::UnknownTopicId), |name| {
            context
                .authorize(Operation::Describe, Resource::topic(name))
                .map_err(|error| error.code)
        });
        access.map_err(|code| denied.insert((id.0, given), code)).is_ok()
    });
    let entries =
        denied.into_iter().map(|((id, name), code)| failed(code).with_name(name).with_topic_id(id));
    entries.collect()
}

/// `None` while no controller responds to this node, whose metadata may then be stale.
pub(crate) fn active_controller(context: &Context) -> Option<NodeId> {
    if context.partitions.is_out_of_touch() {
        return None;
    }
    context.quorum.status().leader().map(|leader| leader.node_id)
}

/// The broker to which the caller sends admin requests: the active controller if a response from
/// `image` lists it. Every other broker forwards them, and the client is known to reach this one.
pub(crate) fn controller_id(context: &RequestContext, image: &MetadataImage) -> BrokerId {
    let Some(controller) = active_controller(context) else { return NO_NODE };
    let listed = image
        .brokers()
        .filter(|broker| !broker.fenced && broker.endpoint(context.listener()).is_some());
    let best = listed.min_by_key(|broker| {
        (broker.id != controller, !broker.is_active(), broker.id != context.node_id())
    });
    best.map_or(NO_NODE, |broker| broker.id.wire().into())
}

/// Where `node` is reached through the listener, if it is registered there.
pub(crate) fn endpoint<'a>(
    image: &'a MetadataImage,
    node: NodeId,
    listener: &str,
) -> Option<&'a BrokerEndpoint> {
    image.broker(node)?.endpoint(listener)
}

pub(crate) fn port(endpoint: &BrokerEndpoint) -> i32 {
    i32::try_from(endpoint.port).unwrap_or(0)
}

pub(crate) fn broker_ids(nodes: &[NodeId]) -> Vec<BrokerId> {
    nodes.iter().map(|node| node.wire().into()).collect()
}

pub(crate) fn topic_name(name: &str) -> TopicName {
    StrBytes::from_string(name.to_owned()).into()
}

/// Which code a topic that does not exist is answered with.
pub(crate) fn unknown_topic(name: &str) -> ResponseError {
    if illegal_topic_name(name).is_some() {
        ResponseError::InvalidTopicException
    } else {
        ResponseError::UnknownTopicOrPartition
    }
}

/// The replicas whose brokers are away, or cannot reach their disk.
pub(crate) fn offline_replicas(image: &MetadataImage, partition: &Partition) -> Vec<NodeId> {
    let is_online = |node: NodeId, broker: &Broker| {
        !broker.fenced && partition.directory(node).is_some_and(|dir| broker.has_online(dir))
    };
    let replicas = partition.replicas.iter().copied();
    replicas.filter(|node| !image.broker(*node).is_some_and(|b| is_online(*node, b))).collect()
}

/// What a topic is answered with by a node that knows of no controller. Others may have made it since
/// this node was cut off: a client is to ask again, and so another node.
pub(crate) fn unsure(error_code: i16) -> i16 {
    if error_code == ResponseError::UnknownTopicOrPartition.code() {
        ResponseError::LeaderNotAvailable.code()
    } else {
        error_code
    }
}

/// From version 12 on a topic is named by name or id; before, only by name.
fn is_well_formed(topics: &[MetadataRequestTopic], version: i16) -> bool {
    version >= 12 || topics.iter().all(|t| t.name.is_some() && TopicId(t.topic_id) == TopicId::NONE)
}

/// The cluster as Metadata shows it to one client.
#[derive(Debug, Clone, Copy)]
struct View<'a> {
    image: &'a MetadataImage,
    listener: &'a str,
    version: i16,
}

impl View<'_> {
    /// The brokers with this listener that are unfenced or were fenced recently. While there are none,
    /// as after a stop of all nodes, every registered one: librdkafka forgets the brokers that a
    /// response omits, and does not bootstrap again after an empty list (its issue 5301).
    fn brokers(&self, departed_lately: impl Fn(NodeId) -> bool) -> Vec<MetadataResponseBroker> {
        let is_present = |broker: &Arc<Broker>| !broker.fenced || departed_lately(broker.id);
        let mut reachable = self.image.brokers().filter(|it| it.endpoint(self.listener).is_some());
        let none_present = !reachable.any(is_present);
        let is_listed = |broker: &&Arc<Broker>| none_present || is_present(broker);
        let described = self.image.brokers().filter(is_listed).filter_map(|broker| {
            let endpoint = broker.endpoint(self.listener)?;
            Some(
                MetadataResponseBroker::default()
                    .with_node_id(broker.id.wire().into())
                    .with_host(endpoint.host.clone().into())
                    .with_port(port(endpoint))
                    .with_rack(broker.rack.clone().map(Into::into)),
            )
        });
        described.collect()
    }

    /// The topics of a request, each once.
    fn topics(
        &self,
        topics: Vec<MetadataRequestTopic>,
        refused: &BTreeMap<TopicName, ResponseError>,
    ) -> Vec<MetadataResponseTopic> {
        if !is_well_formed(&topics, self.version) {
            let code = ResponseError::InvalidRequest;
            let refuse = |topic: MetadataRequestTopic| {
                // Before version 12 the name cannot be null.
                failed(code).with_name(Some(topic.name.unwrap_or_default()))
            };
            return topics.into_iter().map(refuse).collect();
        }
        let mut seen = BTreeSet::new();
        let first = |t: &MetadataRequestTopic| seen.insert((t.topic_id, t.name.clone()));
        topics.into_iter().filter(first).map(|topic| self.requested(topic, refused)).collect()
    }

    fn requested(
        &self,
        topic: MetadataRequestTopic,
        refused: &BTreeMap<TopicName, ResponseError>,
    ) -> MetadataResponseTopic {
        let id = TopicId(topic.topic_id);
        let Some(name) = topic.name.filter(|_| id == TopicId::NONE) else {
            return match self.image.topic(id) {
                Some(topic) => self.topic(topic),
                None => failed(ResponseError::UnknownTopicId).with_name(None).with_topic_id(id.0),
            };
        };
        if let Some(topic) = self.image.topic_by_name(&name) {
            return self.topic(topic);
        }
        let code = refused.get(&name).copied().unwrap_or_else(|| unknown_topic(&name));
        failed(code).with_is_internal(is_internal(&name)).with_name(Some(name))
    }

    fn topic(&self, topic: &Topic) -> MetadataResponseTopic {
        let partitions = topic.partitions.iter().map(|(index, one)| self.partition(*index, one));
        MetadataResponseTopic::default()
            .with_name(Some(topic_name(&topic.name)))
            .with_topic_id(topic.id.0)
            .with_is_internal(self.image.is_reserved(&topic.name))
            .with_partitions(partitions.collect())
    }

    fn partition(&self, index: PartitionIndex, partition: &Partition) -> MetadataResponsePartition {
        let leader = partition.leader;
        let reachable =
            leader.filter(|leader| endpoint(self.image, *leader, self.listener).is_some());
        // Version 0 names only brokers that are there, and says so where it left one out.
        let shown = |nodes: &[NodeId]| -> Vec<NodeId> {
            let is_shown = |node: &NodeId| self.version > 0 || self.is_alive(*node);
            nodes.iter().copied().filter(is_shown).collect()
        };
        let (replicas, isr) = (shown(&partition.replicas), shown(&partition.isr));
        let is_complete =
            replicas.len() == partition.replicas.len() && isr.len() == partition.isr.len();
        let error_code = match (reachable, leader) {
            (Some(_), _) if is_complete => 0,
            (Some(_), _) => ResponseError::ReplicaNotAvailable.code(),
            (None, Some(leader)) if self.version >= 6 && self.image.broker(leader).is_some() => {
                ResponseError::ListenerNotFound.code()
            }
            (None, _) => ResponseError::LeaderNotAvailable.code(),
        };
        MetadataResponsePartition::default()
            .with_error_code(error_code)
            .with_partition_index(index.0)
            .with_leader_id(reachable.map_or(NO_NODE, |leader| leader.wire().into()))
            .with_leader_epoch(partition.leader_epoch.0)
            .with_replica_nodes(broker_ids(&replicas))
            .with_isr_nodes(broker_ids(&isr))
            .with_offline_replicas(broker_ids(&offline_replicas(self.image, partition)))
    }

    fn is_alive(&self, node: NodeId) -> bool {
        let broker = self.image.broker(node);
        broker.is_some_and(|broker| !broker.fenced && broker.endpoint(self.listener).is_some())
    }
}

fn failed(code: ResponseError) -> MetadataResponseTopic {
    MetadataResponseTopic::default().with_error_code(code.code())
}

#[cfg(test)]
pub(crate) mod tests {
    use kafka_protocol::messages::{ApiKey, ResponseKind};
    use ottla_core::{base::ClusterId, protocol::api};
    use ottla_metadata::OFFSETS_TOPIC;
    use ottla_metadata::{
        Batch, Record, Release,
        records::{PartitionRecord, RegisterBrokerRecord, TopicRecord},
    };
    use uuid::Uuid;

    use super::*;

    fn broker(id: u32, fenced: bool) -> Record {
        let end_points = vec![BrokerEndpoint {
            name: "PLAINTEXT".to_owned(),
            host: format!("host-{id}"),
            port: 9092,
            security_protocol: 0,
        }];
        RegisterBrokerRecord {
            broker_id: id,
            broker_epoch: i64::from(id),
            end_points,
            fenced,
            ..RegisterBrokerRecord::default()
        }
        .into()
    }

    fn topic(name: &str, id: u128, leaders: &[Option<u32>]) -> Vec<Record> {
        let topic_id = TopicId(Uuid::from_u128(id)).into();
        let mut records = vec![TopicRecord { name: name.to_owned(), topic_id }.into()];
        for (index, leader) in (0..).zip(leaders) {
            let partition = PartitionRecord {
                partition_id: index,
                topic_id,
                replicas: vec![1, 2],
                isr: vec![1],
                leader: *leader,
                leader_epoch: 4,
                directories: vec![Uuid::nil().into(); 2],
                ..PartitionRecord::default()
            };
            records.push(partition.into());
        }
        records
    }

    /// Broker 1 is alive, 2 is fenced; `orders` has a partition without a leader.
    pub(crate) fn image() -> MetadataImage {
        let mut records = Release::THIS.bootstrap(ClusterId(Uuid::from_u128(9))).records;
        records.extend([broker(1, false), broker(2, true)]);
        records.extend(topic("orders", 7, &[Some(1), None]));
        records.extend(topic(OFFSETS_TOPIC, 8, &[Some(1), Some(1), Some(1)]));
        MetadataImage::default().apply(5, &Batch::new(records)).0
    }

    pub(crate) fn by_name(name: &str) -> MetadataRequestTopic {
        MetadataRequestTopic::default().with_name(Some(topic_name(name)))
    }

    pub(crate) fn by_id(id: u128) -> MetadataRequestTopic {
        MetadataRequestTopic::default().with_name(None).with_topic_id(Uuid::from_u128(id))
    }

    #[test]
    fn topics_are_found_by_name_and_by_id() {
        let image = image();
        let view = View { image: &image, listener: "PLAINTEXT", version: 13 };
        let asked = vec![by_name("orders"), by_id(7), by_id(99), by_name("no"), by_name("a b")];
        let found = view.topics(asked, &BTreeMap::new());
        for topic in &found[..2] {
            assert_eq!((topic.error_code, topic.topic_id), (0, Uuid::from_u128(7)));
            assert_eq!(topic.name, Some(topic_name("orders")));
            assert_eq!(topic.partitions[0].leader_id, BrokerId(1));
            assert_eq!(topic.partitions[0].offline_replicas, [BrokerId(2)]);
            let missing = &topic.partitions[1];
            assert_eq!(missing.error_code, ResponseError::LeaderNotAvailable.code());
            assert_eq!(missing.leader_id, NO_NODE);
        }
        let codes: Vec<_> =
            found[2..].iter().map(|topic| (topic.error_code, &topic.name)).collect();
        let codes_of = |code: ResponseError| code.code();
        assert_eq!(codes[0], (codes_of(ResponseError::UnknownTopicId), &None));
        assert_eq!(codes[1].0, codes_of(ResponseError::UnknownTopicOrPartition));
        assert_eq!(codes[2].0, codes_of(ResponseError::InvalidTopicException));
    }

    #[test]
    fn ids_before_version_12_are_refused() {
        let image = image();
        let view = View { image: &image, listener: "PLAINTEXT", version: 11 };
        let found = view.topics(vec![by_id(7), by_name("orders")], &BTreeMap::new());
        assert!(found.iter().all(|t| t.error_code == ResponseError::InvalidRequest.code()));
        assert!(found.iter().all(|t| t.name.is_some()));
    }

    #[test]
    fn version_0_leaves_out_and_reports_replicas_that_are_away() {
        let image = image();
        let view = View { image: &image, listener: "PLAINTEXT", version: 0 };
        let found = view.topics(vec![by_name("orders")], &BTreeMap::new());
        let first = &found[0].partitions[0];
        assert_eq!(first.replica_nodes, [BrokerId(1)]);
        assert_eq!(first.error_code, ResponseError::ReplicaNotAvailable.code());
    }

    #[test]
    fn a_leader_without_the_listener_is_told_apart_from_version_6_on() {
        let image = image();
        for (version, code) in
            [(5, ResponseError::LeaderNotAvailable), (6, ResponseError::ListenerNotFound)]
        {
            let view = View { image: &image, listener: "OTHER", version };
            let found = view.topics(vec![by_name("orders")], &BTreeMap::new());
            assert_eq!(found[0].partitions[0].error_code, code.code());
            assert!(view.brokers(|_| false).is_empty());
        }
    }

    #[test]
    fn fenced_brokers_are_listed_while_all_are_fenced() {
        let mut records = Release::THIS.bootstrap(ClusterId(Uuid::from_u128(9))).records;
        records.extend([broker(1, true), broker(2, true)]);
        let image = MetadataImage::default().apply(5, &Batch::new(records)).0;
        let view = View { image: &image, listener: "PLAINTEXT", version: 13 };
        let listed: Vec<_> = view.brokers(|_| false).iter().map(|broker| broker.node_id).collect();
        assert_eq!(listed, [BrokerId(1), BrokerId(2)]);
    }

    #[test]
    fn every_version_of_metadata_encodes() {
        let image = image();
        for version in 0..=13 {
            let view = View { image: &image, listener: "PLAINTEXT", version };
            let asked = vec![by_name("orders"), by_name("no"), by_id(3)];
            let response = MetadataResponse::default()
                .with_brokers(view.brokers(|_| false))
                .with_topics(view.topics(asked, &BTreeMap::new()));
            assert_eq!(response.brokers.len(), 1);
            let response = ResponseKind::Metadata(response);
            api::encode_response(ApiKey::Metadata, version, 1, &response).unwrap();
        }
    }

    #[test]
    fn api_versions_names_features_as_far_as_the_version_bears_them() {
        let client = |name: &'static str| {
            ApiVersionsRequest::default()
                .with_client_software_name(StrBytes::from_static_str(name))
                .with_client_software_version(StrBytes::from_static_str("1.0"))
        };
        let image = image();
        for version in 0..=5 {
            let response = api_versions_of(&image, NodeId(1), &client("a-client"), version);
            assert_eq!(response.error_code, 0);
            assert_eq!(response.finalized_features.is_empty(), version < 3);
            let may_be_off = response.supported_features.iter().any(|f| f.min_version == 0);
            assert_eq!(may_be_off, version >= 4);
            let response = ResponseKind::ApiVersions(response.into());
            api::encode_response(ApiKey::ApiVersions, version, 1, &response).unwrap();
        }
        for name in ["", "-a", "a-", "a b"] {
            let response = api_versions_of(&image, NodeId(1), &client(name), 3);
            assert_eq!(response.error_code, ResponseError::InvalidRequest.code(), "{name}");
        }
    }
}
