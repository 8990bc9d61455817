//! `kafka-topics`: creates, lists, grows and deletes topics.

use std::{sync::Arc, time::Duration};

use clap::{Args, value_parser};
use futures::future::join_all;
use ottla_client::{Client, Lane, NewTopic, Target, TopicView, WireError, retrying};
use ottla_core::{
    base::Pattern,
    config::Scope,
    protocol::{
        StrBytes,
        messages::{MetadataRequest, TopicName, metadata_request::MetadataRequestTopic},
    },
};
use tokio::time::{sleep, timeout};

use super::{
    Script,
    connection::{Connection, METADATA_POLL},
    text,
    topic_details::{self, Filters},
};
use crate::{
    cluster::config::warn_of_unused,
    common::{
        failure::Failure,
        output::{Out, warn},
    },
    topic::key_value,
};

/// How long a change waits for the brokers to apply it.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);
const COLLISION_WARNING: &str = "WARNING: Due to limitations in metric names, topics with a period \
    ('.') or underscore ('_') could collide. To avoid issues it is best to use either, but not both.";

#[derive(Debug, Args)]
pub(super) struct Topics {
    #[command(flatten)]
    connection: Connection,
    /// List topics
    #[arg(long)]
    list: bool,
    /// Create a topic
    #[arg(long, requires = "topic")]
    create: bool,
    /// Show the configs and partitions of topics
    #[arg(long)]
    describe: bool,
    /// Add partitions to topics
    #[arg(long, requires_all = ["topic", "partitions"])]
    alter: bool,
    /// Delete topics
    #[arg(long, requires = "topic")]
    delete: bool,
    /// Topic name; except with --create, regular expressions separated by commas
    #[arg(long)]
    topic: Option<String>,
    /// Number of partitions
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Replicas per partition
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Brokers of each partition, such as 1:2,2:3
    #[arg(long, value_name = "LIST", conflicts_with_all = ["partitions", "replication_factor"])]
    replica_assignment: Option<String>,
    /// Config of the new topic (repeatable)
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// Succeed if the topic already exists
    #[arg(long)]
    if_not_exists: bool,
    /// Succeed if no topic matches
    #[arg(long)]
    if_exists: bool,
    /// Leave out internal topics
    #[arg(long)]
    exclude_internal: bool,
    #[command(flatten)]
    filters: Filters,
}

impl Script for Topics {
    const ACTIONS: &'static [(&'static str, &'static str)] = &[
        ("list", "exclude_internal if_exists"),
        ("create", "partitions replication_factor replica_assignment config if_not_exists"),
        (
            "describe",
            "exclude_internal if_exists under_replicated_partitions unavailable_partitions \
             under_min_isr_partitions at_min_isr_partitions topics_with_overrides",
        ),
        ("alter", "partitions if_exists"),
        ("delete", "if_exists"),
    ];

    async fn run(self, out: &mut Out) -> Result<(), Failure> {
        let result = self.act(out).await;
        if let Err(failure) = &result {
            let message = match failure {
                // The address could match the topic name in `--list | grep NAME`.
                Failure::Client(error) if error.is_unreachable() => {
                    "Timed out waiting for a node assignment.".to_owned()
                }
                _ => text::message(failure),
            };
            out.note(&format!("Error while executing topic command : {message}"))?;
        }
        result
    }
}

impl Topics {
    async fn act(&self, out: &mut Out) -> Result<(), Failure> {
        if let Some(name) = self.topic.as_deref().filter(|_| self.create) {
            return self.create_topic(name, out).await;
        }
        let wanted = pattern(self.topic.as_deref().unwrap_or(".*"))?;
        let client = &self.connection.open().await?;
        let topics = all(client, self.exclude_internal).await?;
        let names = topics.iter().map(|topic| topic.name.to_string());
        let names: Vec<_> = names.filter(|name| wanted.matches(name)).collect();
        if self.list {
            return out.text(&names.join("\n"));
        }
        if names.is_empty() {
            let Some(name) = self.topic.as_ref().filter(|_| !self.if_exists) else { return Ok(()) };
            return Err(Failure::Script(format!("Topic '{name}' does not exist as expected")));
        }
        if self.describe {
            return topic_details::print(&names, &self.filters, client, out).await;
        }
        if let Some(count) = self.partitions.filter(|_| self.alter) {
            // As in Kafka, one topic's error does not stop the others.
            let mut result = Ok(());
            for name in &names {
                result = result.and(client.create_partitions(name, count).await);
            }
            result?;
            await_brokers(client, &names, count).await;
        } else if self.delete {
            client.delete_topics(&names).await?.into_iter().try_for_each(|(_, result)| result)?;
            await_brokers(client, &names, 0).await;
        }
        Ok(())
    }

    async fn create_topic(&self, name: &str, out: &mut Out) -> Result<(), Failure> {
        let mut replicas = Vec::new();
        let lists = self.replica_assignment.iter().flat_map(|text| text.split(','));
        for (partition, list) in (0..).zip(lists) {
            let brokers = list.split(':').map(|id| id.trim().parse::<i32>());
            let brokers = brokers.collect::<Result<Vec<_>, _>>().map_err(|_| {
                Failure::usage("invalid --replica-assignment: expected a form such as 1:2,2:3")
            })?;
            replicas.push((partition, brokers));
        }
        let configs = self.config.iter().map(|it| (it.0.trim().to_owned(), it.1.trim().to_owned()));
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            configs: configs.collect(),
        };
        if name.contains(['.', '_']) {
            out.note(COLLISION_WARNING)?;
        }
        let client = &self.connection.open().await?;
        let exists = Some(WireError::TopicAlreadyExists);
        let created = match client.create_topic_on(&topic, &replicas, false).await {
            Err(error) if self.if_not_exists && error.wire() == exists => return Ok(()),
            created => created?,
        };
        warn_of_unused(Scope::Topic, &topic.configs);
        // A user who may not describe the topic's configs does not receive the count.
        if created.partitions > 0 {
            await_brokers(client, &[topic.name], created.partitions).await;
        }
        out.note(&format!("Created topic {name}."))
    }
}

/// Compiles regular expressions that are separated by commas. Kafka drops spaces and outer quotes.
pub(super) fn pattern(text: &str) -> Result<Pattern, Failure> {
    let alternatives = text.trim().replace(',', "|").replace(' ', "");
    Pattern::new(alternatives.trim_matches(['"', '\'']))
        .map_err(|error| Failure::usage(format!("invalid topic pattern '{text}': {error}")))
}

/// The topics that the user may describe, sorted by name.
pub(super) async fn all(
    client: &Client,
    exclude_internal: bool,
) -> Result<Vec<Arc<TopicView>>, Failure> {
    retrying!(client, client.deadline(), client.refresh_all())?;
    let view = client.view();
    for (topic, error) in &view.errors {
        warn(&format!("topic {topic} is left out: its metadata request failed with {error:?}"));
    }
    Ok(view.topics.values().filter(|it| !(exclude_internal && it.internal)).cloned().collect())
}

/// Waits until every reachable broker reports `count` partitions for each topic. Callers expect
/// their next command to see the change, because with Kafka a JVM starts in between.
async fn await_brokers(client: &Client, names: &[String], count: i32) {
    let topics = names.iter().map(|name| {
        let name = TopicName(StrBytes::from_string(name.clone()));
        MetadataRequestTopic::default().with_name(Some(name))
    });
    let request = &MetadataRequest::default()
        .with_topics(Some(topics.collect()))
        .with_allow_auto_topic_creation(false);
    let view = client.view();
    let waits = view.brokers.keys().copied().map(|node| async move {
        while let Ok(response) = client.call(Target::Node(node), Lane::GENERAL, request).await
            && response.topics.iter().any(|it| i32::try_from(it.partitions.len()) != Ok(count))
        {
            sleep(METADATA_POLL).await;
        }
    });
    // The change is committed even if a broker lags.
    drop(timeout(PROPAGATION_TIMEOUT, join_all(waits)).await);
}
