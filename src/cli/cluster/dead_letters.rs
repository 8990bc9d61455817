//! Warns if a share group's new dead-letter topic cannot take letters.
//!
//! The cluster accepts any name, as Kafka does, because the topic may be created later. Unlike in
//! Kafka, such a topic stops the queue. The broker's own check, at the first letter, is the complete one.

use ottla_client::{Client, Resource, WireError};
use ottla_core::{config::DEAD_LETTER_TOPIC_ENABLE, security::tenant};

use crate::common::output::warn;

const TOPIC_KEY: &str = "errors.deadletterqueue.topic.name";
const PREFIX_KEY: &str = "errors.deadletterqueue.topic.name.prefix";
const CREATE_KEY: &str = "errors.deadletterqueue.auto.create.topics.enable";

/// Checks the dead-letter topic in a group's new `settings`. Skips what the caller may not describe.
pub(crate) async fn warn_if_unusable(client: &Client, settings: &[(String, String)]) {
    let topic = settings.iter().find(|(key, _)| key == TOPIC_KEY).map(|(_, topic)| topic.trim());
    if let Some(topic) = topic.filter(|topic| !topic.is_empty())
        && let Some(problem) = problem(client, topic).await
    {
        warn(&format!(
            "the dead-letter topic {topic} {problem}; until then, rejected records stay pending, and \
             delivery pauses if too many accumulate"
        ));
    }
}

/// What is wrong with `topic`, and the next step.
async fn problem(client: &Client, topic: &str) -> Option<String> {
    let brokers = client.describe_brokers().await.unwrap_or_default();
    let broker = brokers.iter().find(|it| !it.fenced).map(|it| Resource::Broker(it.node));
    let of_broker = match broker {
        Some(broker) => {
            let keys = [PREFIX_KEY, CREATE_KEY].map(str::to_owned);
            client.describe_configs(&broker, Some(&keys), false).await.unwrap_or_default()
        }
        None => Vec::new(),
    };
    let value = |key: &str| of_broker.iter().find(|it| it.name == key)?.value.as_deref();
    // The prefix may follow a tenant's.
    let local_name = tenant::owner(topic).map_or(topic, |owner| &topic[owner.len() + 1..]);
    if let Some(prefix) = value(PREFIX_KEY)
        && !topic.starts_with(prefix)
        && !local_name.starts_with(prefix)
    {
        return Some(format!("does not start with '{prefix}': rename it, or change {PREFIX_KEY}"));
    }
    let (resource, keys) = (Resource::Topic(topic.to_owned()), [DEAD_LETTER_TOPIC_ENABLE.into()]);
    match client.describe_configs(&resource, Some(&keys), false).await {
        Ok(found) => (!is_true(found.first()?.value.as_deref()))
            .then(|| format!("accepts no dead letters: set its {DEAD_LETTER_TOPIC_ENABLE}=true")),
        Err(error) => match error.wire()? {
            WireError::InvalidTopicException => Some("has an invalid name: change it".to_owned()),
            WireError::UnknownTopicOrPartition if !is_true(value(CREATE_KEY)) => {
                Some(format!("does not exist: create it with {DEAD_LETTER_TOPIC_ENABLE}=true"))
            }
            _ => None,
        },
    }
}

fn is_true(value: Option<&str>) -> bool {
    value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}
