//! Creates the topics of `ottla.create.topics` that do not exist when the node starts.
//!
//! Each node with the setting sends an ordinary `CreateTopics`, and the controller applies the first.
//! An existing topic is never changed. The first attempt precedes the first client, which could
//! otherwise auto-create a topic with the defaults. Later attempts run in the background, because
//! the brokers that a topic needs may start only once this one is ready.

mod list;

use std::{sync::Arc, time::Duration};

use kafka_protocol::messages::{
    CreateTopicsRequest, TopicName,
    create_topics_request::{CreatableTopic, CreatableTopicConfig},
    create_topics_response::CreatableTopicResult,
};
use ottla_cluster::{Controllers, topic_defaults::with_broker_defaults, view::Published};
use ottla_controller::ControllerRequest;
use ottla_core::{
    config::{Loaded, NodeConfig, Origin},
    protocol::{ResponseError, StrBytes},
};
use ottla_metadata::MetadataImage;
use tokio::{
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};
use tracing::{error, info, warn};

use list::{Entry, InvalidEntry};

const KEY: &str = "ottla.create.topics";
/// How long the first broker of a new cluster waits for the others, which should get partitions too.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A change in the number of brokers ends this pause early.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

fn parse(config: &NodeConfig) -> (Vec<Entry>, Vec<InvalidEntry>) {
    list::parse(config.settings.get(KEY).map_or("", String::as_str), config.layers(&(), &()))
}

/// Describes each entry that cannot be created.
pub(super) fn problems(loaded: &Loaded) -> Vec<String> {
    let (entries, invalid) = parse(&loaded.config);
    let replicated = entries.iter().filter(|it| loaded.is_standalone && it.replicas > Some(1));
    let replicated = replicated.map(|Entry { name, .. }| {
        format!(
            "{KEY}: topic {name} needs several brokers, but this is the only one; use 1 replica"
        )
    });
    invalid.iter().map(|error| format!("{KEY}: {error}")).chain(replicated).collect()
}

/// Whether [`problems`] stop the start. Most Kafka images and earlier releases ignore
/// `KAFKA_CREATE_TOPICS`, so a working setup may have any text in it.
pub(super) fn is_strict(loaded: &Loaded) -> bool {
    !matches!(loaded.origins.get(KEY), Some(Origin::Variable(name)) if name == "KAFKA_CREATE_TOPICS")
}

/// Makes one attempt, and leaves the topics that remain to a task.
pub(super) async fn create(
    config: &Arc<NodeConfig>,
    published: Published,
    controllers: Controllers,
    tasks: &mut JoinSet<()>,
) {
    let (pending, invalid) = parse(config);
    for error in invalid {
        error!("{KEY}: skipping an {error}");
    }
    if pending.is_empty() {
        return;
    }
    let mut creator = Creator { config: Arc::clone(config), pending, published, controllers };
    creator.await_peers().await;
    let brokers = creator.attempt().await;
    if !creator.pending.is_empty() {
        tasks.spawn(creator.retry(brokers));
    }
}

struct Creator {
    config: Arc<NodeConfig>,
    pending: Vec<Entry>,
    published: Published,
    controllers: Controllers,
}

impl Creator {
    /// In a new cluster, waits briefly for as many brokers as the settings suggest.
    async fn await_peers(&self) {
        let config = &self.config;
        if config.seeds.is_empty() {
            return;
        }
        let replicas = self.pending.iter().filter_map(|it| usize::try_from(it.replicas?).ok());
        let expected =
            replicas.fold(config.seeds.len().max(config.bootstrap_voters().len()), usize::max);
        let is_complete = |image: &MetadataImage| {
            active_brokers(image) >= expected
                || image.topics().any(|topic| !image.is_reserved(&topic.name))
        };
        let _ = timeout(PEER_TIMEOUT, self.published.wait_until(is_complete)).await;
    }

    async fn retry(mut self, mut brokers: usize) {
        while !self.pending.is_empty() {
            let change = self.published.wait_until(move |image| active_brokers(image) != brokers);
            let _ = timeout(RETRY_PAUSE, change).await;
            brokers = self.attempt().await;
        }
    }

    /// Requests the missing topics, and keeps those that need another attempt. Returns the number
    /// of active brokers before the request.
    async fn attempt(&mut self) -> usize {
        let image = self.published.image();
        let brokers = active_brokers(&image);
        self.pending.retain(|entry| is_missing(&image, entry));
        if self.pending.is_empty() {
            return brokers;
        }
        let topics = self.pending.iter().map(|entry| creatable(entry, &self.config)).collect();
        let request = CreateTopicsRequest::default().with_topics(topics).into_request();
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let response = match self.controllers.request(request, None, deadline).await {
            Ok((response, _)) => CreateTopicsRequest::from_response(response),
            Err(error) => {
                warn!(%error, "{KEY}: cannot reach the controller; retrying");
                None
            }
        };
        for result in response.map(|response| response.topics).unwrap_or_default() {
            self.handle_result(&result, deadline).await;
        }
        brokers
    }

    async fn handle_result(&mut self, result: &CreatableTopicResult, deadline: Instant) {
        let topic = result.name.as_str();
        let cause = result.error_message.as_deref().unwrap_or_default();
        match ResponseError::try_from_code(result.error_code) {
            outcome @ (None | Some(ResponseError::TopicAlreadyExists)) => {
                if outcome.is_none() {
                    info!(topic, partitions = result.num_partitions, "{KEY}: created the topic");
                }
                let exists = |image: &MetadataImage| image.topic_by_name(topic).is_some();
                let _ = timeout_at(deadline, self.published.wait_until(exists)).await;
            }
            Some(code)
                if code == ResponseError::InvalidReplicationFactor || code.is_retriable() =>
            {
                warn!(topic, %code, cause, "{KEY}: cannot create the topic yet; retrying");
                return;
            }
            Some(code) => {
                error!(topic, %code, cause, "{KEY}: cannot create the topic; correct its entry");
            }
        }
        self.pending.retain(|entry| entry.name != topic);
    }
}

fn active_brokers(image: &MetadataImage) -> usize {
    image.brokers().filter(|broker| broker.is_active()).count()
}

/// Also reports an existing topic whose counts differ from its entry.
fn is_missing(image: &MetadataImage, entry: &Entry) -> bool {
    let Some(topic) = image.topic_by_name(&entry.name) else { return true };
    let partitions = topic.partitions.len();
    let replicas = topic.partitions.values().next().map_or(0, |first| first.replicas.len());
    if entry.partitions.is_some_and(|listed| usize::try_from(listed) != Ok(partitions))
        || entry.replicas.is_some_and(|listed| usize::try_from(listed) != Ok(replicas))
    {
        let topic = entry.name.as_str();
        warn!(topic, partitions, replicas, "{KEY}: the topic differs; use 'ottla topic alter'");
    }
    false
}

fn creatable(entry: &Entry, node: &NodeConfig) -> CreatableTopic {
    let text = |text: &str| StrBytes::from_string(text.to_owned());
    let configs = entry.configs.iter().map(|(key, value)| {
        CreatableTopicConfig::default().with_name(text(key)).with_value(Some(text(value)))
    });
    let topic = CreatableTopic::default()
        .with_name(TopicName(text(&entry.name)))
        .with_num_partitions(entry.partitions.unwrap_or(-1))
        .with_replication_factor(entry.replicas.unwrap_or(-1))
        .with_configs(configs.collect());
    with_broker_defaults(topic, node)
}
