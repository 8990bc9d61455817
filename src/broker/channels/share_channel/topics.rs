//! Creates the state topic and dead-letter topics.

use kafka_protocol::messages::{
    CreateTopicsRequest, TopicName,
    create_topics_request::{CreatableTopic, CreatableTopicConfig},
};
use ottla_cluster::topic_defaults::with_broker_defaults;
use ottla_controller::ControllerRequest;
use ottla_coordinators::share::StateError;
use ottla_core::{
    config::{DEAD_LETTER_TOPIC_ENABLE, NodeConfig, ShareCoordinatorConfig},
    protocol::{ResponseError, StrBytes},
};
use ottla_metadata::{MetadataImage, SHARE_STATE_TOPIC};
use tokio::time::{Instant, timeout_at};

use super::ShareChannel;

/// `__share_group_state`. The controller adds the configs that keep its records.
pub fn state_topic(image: &MetadataImage, config: &ShareCoordinatorConfig) -> CreatableTopic {
    // Differs from Kafka: it starts with at most one replica per broker, like the other internal topics.
    let brokers = image.brokers().filter(|broker| !ottla_controller::is_drained(image, broker.id));
    let brokers = i16::try_from(brokers.count()).unwrap_or(i16::MAX).max(1);
    let configs = [
        ("compression.type", "producer".to_owned()),
        ("min.insync.replicas", config.topic_min_isr.to_string()),
        ("segment.bytes", config.topic_segment_bytes.to_string()),
        ("unclean.leader.election.enable", "false".to_owned()),
    ];
    creatable(SHARE_STATE_TOPIC, configs)
        .with_num_partitions(config.topic_partitions)
        .with_replication_factor(config.topic_replication_factor.min(brokers))
}

/// A dead-letter topic, with the default size.
pub(super) fn dead_letter_topic(name: &str, node: &NodeConfig) -> CreatableTopic {
    let configs = [(DEAD_LETTER_TOPIC_ENABLE, "true"), ("message.timestamp.type", "CreateTime")];
    let topic = creatable(name, configs.map(|(key, value)| (key, value.to_owned())));
    with_broker_defaults(topic.with_num_partitions(-1).with_replication_factor(-1), node)
}

fn creatable<const N: usize>(name: &str, configs: [(&'static str, String); N]) -> CreatableTopic {
    let configs = configs.map(|(key, value)| {
        CreatableTopicConfig::default()
            .with_name(StrBytes::from_static_str(key))
            .with_value(Some(value.into()))
    });
    CreatableTopic::default()
        .with_name(TopicName(name.to_owned().into()))
        .with_configs(configs.into())
}

impl ShareChannel {
    /// Creates `topic` unless it exists, and waits until this node's metadata has it.
    pub(super) async fn create_topic(
        &self,
        topic: CreatableTopic,
        deadline: Instant,
    ) -> Result<(), StateError> {
        let name = topic.name.to_string();
        let created = timeout_at(deadline, self.request_topic(&name, topic, deadline)).await;
        created.unwrap_or_else(|_| Err(ResponseError::RequestTimedOut.into())).map_err(|error| {
            let cause = error.message.unwrap_or_else(|| error.code.to_string());
            StateError::new(error.code, format!("Cannot create the topic {name}: {cause}"))
        })
    }

    async fn request_topic(
        &self,
        name: &str,
        topic: CreatableTopic,
        deadline: Instant,
    ) -> Result<(), StateError> {
        let (routes, _creating) = (&self.0.routes, self.0.creating.lock().await);
        let exists = |image: &MetadataImage| image.topic_by_name(name).is_some();
        if exists(&routes.published.image()) {
            return Ok(());
        }
        if !routes.published.image().supports_share_groups() {
            let message = "share.version is 0. Run 'ottla feature upgrade'.";
            return Err(StateError::new(ResponseError::UnsupportedVersion, message));
        }
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).into_request();
        let response = routes.controllers.request(request, None, deadline).await;
        let (response, _) = response
            .map_err(|error| StateError::new(ResponseError::NotController, error.to_string()))?;
        let result =
            CreateTopicsRequest::from_response(response).and_then(|mut it| it.topics.pop());
        let result = result.ok_or(ResponseError::UnknownServerError)?;
        match ResponseError::try_from_code(result.error_code) {
            None | Some(ResponseError::TopicAlreadyExists) => {
                routes.published.wait_until(exists).await;
                Ok(())
            }
            Some(code) => {
                Err(StateError { code, message: result.error_message.map(|it| it.to_string()) })
            }
        }
    }
}
