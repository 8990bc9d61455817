//! Creates the missing topics that Metadata and FindCoordinator need, through the controller.

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    CreateTopicsRequest, TopicName,
    create_topics_request::{CreatableTopic, CreatableTopicConfig},
    metadata_request::MetadataRequestTopic,
};
use ottla_channels::share_channel;
use ottla_cluster::topic_defaults::with_broker_defaults;
use ottla_controller::illegal_topic_name;
use ottla_core::{
    base::TopicId,
    config::{BrokerConfig, ShareCoordinatorConfig, TransactionConfig},
    protocol::{ResponseError, StrBytes},
    security::tenant,
};
use ottla_metadata::{
    MetadataImage, OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_TOPIC, is_internal,
};

use super::discovery::topic_name;
use crate::pipeline::{audit::PendingChange, request::RequestContext};

/// How long a client waits for a topic that its request creates. It asks again on its own, so this
/// only spares it a round.
const CREATE_TIMEOUT_MS: i32 = 5_000;

/// The requested topics that do not exist and could be created.
pub(super) fn missing(image: &MetadataImage, topics: &[MetadataRequestTopic]) -> BTreeSet<String> {
    let by_name = topics.iter().filter(|topic| TopicId(topic.topic_id) == TopicId::NONE);
    by_name
        .filter_map(|topic| topic.name.as_deref())
        .filter(|name| image.topic_by_name(name).is_none() && illegal_topic_name(name).is_none())
        .filter(|name| match name.as_str() {
            OFFSETS_TOPIC => true,
            TRANSACTION_TOPIC => image.transaction_version() > 0,
            SHARE_STATE_TOPIC => image.supports_share_groups(),
            name => !is_internal(name),
        })
        .map(ToString::to_string)
        .collect()
}

/// A topic that could not be created, and the code that its entry gets.
type Refused = (TopicName, ResponseError);

/// Creates topics; returns those that it could not.
pub(crate) async fn create(
    context: &RequestContext,
    image: &MetadataImage,
    config: &BrokerConfig,
    names: BTreeSet<String>,
) -> Vec<Refused> {
    let transactions = TransactionConfig::resolve(context.node.layers(&(), &()));
    let topics = names.iter().map(|name| match name.as_str() {
        SHARE_STATE_TOPIC => {
            let shares = ShareCoordinatorConfig::resolve(context.node.layers(&(), &()));
            share_channel::state_topic(image, &shares)
        }
        name => with_broker_defaults(creatable(image, config, &transactions, name), &context.node),
    });
    let topics = topics.collect();
    let request =
        CreateTopicsRequest::default().with_topics(topics).with_timeout_ms(CREATE_TIMEOUT_MS);
    let change = PendingChange::start(context, &request).await;
    let response = change.finish(context.forward(request, CREATE_TIMEOUT_MS).await);
    response
        .topics
        .into_iter()
        .filter_map(|topic| Some((topic.name, ResponseError::try_from_code(topic.error_code)?)))
        .map(|(name, code)| {
            let owner = tenant::owner(name.as_str());
            let has_limit = owner.and_then(|user| image.quotas().partition_limit(user)).is_some();
            (name, creation_code(code, has_limit))
        })
        .collect()
}

/// The Metadata error for a topic that was not created. A temporary cause gets a retriable code.
const fn creation_code(code: ResponseError, has_partition_limit: bool) -> ResponseError {
    match code {
        ResponseError::TopicAlreadyExists | ResponseError::RequestTimedOut => {
            ResponseError::LeaderNotAvailable
        }
        ResponseError::InvalidTopicException | ResponseError::InvalidReplicationFactor => code,
        // For other topics it means that the request was too large, so a retry can succeed.
        ResponseError::PolicyViolation if has_partition_limit => code,
        _ => ResponseError::UnknownTopicOrPartition,
    }
}

/// The settings of a topic that is created automatically.
fn creatable(
    image: &MetadataImage,
    config: &BrokerConfig,
    transactions: &TransactionConfig,
    name: &str,
) -> CreatableTopic {
    let set = |name, value: &dyn ToString| {
        CreatableTopicConfig::default()
            .with_name(StrBytes::from_static_str(name))
            .with_value(Some(value.to_string().into()))
    };
    let topic = CreatableTopic::default().with_name(topic_name(name));
    let (partitions, replication_factor, configs) = match name {
        OFFSETS_TOPIC => (
            config.offsets_topic_num_partitions,
            config.offsets_topic_replication_factor,
            vec![
                set("cleanup.policy", &"compact"),
                set("compression.type", &"producer"),
                set("segment.bytes", &config.offsets_topic_segment_bytes),
            ],
        ),
        TRANSACTION_TOPIC => (
            transactions.topic_partitions,
            transactions.topic_replication_factor,
            vec![
                set("cleanup.policy", &"compact"),
                set("compression.type", &"uncompressed"),
                set("min.insync.replicas", &transactions.topic_min_isr),
                set("segment.bytes", &transactions.topic_segment_bytes),
                set("unclean.leader.election.enable", &false),
            ],
        ),
        _ => return topic.with_num_partitions(-1).with_replication_factor(-1),
    };
    // Differs from Kafka: the replication factor is limited to the number of brokers, so that groups
    // and transactions work in a small cluster. An offline broker counts.
    let brokers =
        image.brokers().filter(|broker| !ottla_controller::is_drained(image, broker.id)).count();
    let brokers = i16::try_from(brokers).unwrap_or(i16::MAX).max(1);
    topic
        .with_num_partitions(partitions)
        .with_replication_factor(replication_factor.min(brokers))
        .with_configs(configs)
}

#[cfg(test)]
mod tests {
    use super::{
        super::discovery::tests::{by_id, by_name, image},
        *,
    };

    #[test]
    fn only_what_can_be_created_is_created() {
        let names = missing(
            &image(),
            &[
                by_name("orders"),
                by_name("new"),
                by_name("new"),
                by_name("a b"),
                by_name("__ottla_audit"),
                by_id(3),
            ],
        );
        assert_eq!(names, BTreeSet::from(["new".to_owned()]));
    }

    #[test]
    fn the_offsets_topic_has_no_more_replicas_than_there_are_brokers() {
        // One of the two is fenced.
        let transactions = TransactionConfig::resolve(ottla_core::config::BrokerLayers::DEFAULTS);
        let topic = creatable(&image(), &BrokerConfig::default(), &transactions, OFFSETS_TOPIC);
        assert_eq!((topic.num_partitions, topic.replication_factor), (50, 2));
        assert!(topic.configs.iter().any(|c| c.value.as_deref() == Some("compact")));
        let topic = creatable(&image(), &BrokerConfig::default(), &transactions, "new");
        assert_eq!((topic.num_partitions, topic.replication_factor), (-1, -1));
    }
}
