//! Describes topics, and creates those of new streams and tables.

use std::{collections::BTreeMap, time::Duration};

use kafka_protocol::{
    messages::{MetadataRequest, TopicName, metadata_request::MetadataRequestTopic},
    protocol::StrBytes,
};
use ottla_client::{
    Client, Lane, NewTopic, OffsetSpec, Partition, Resource, Target, WireError, retrying,
};
use tokio::time::sleep;

use super::{access::Access, client_error, with::With, within};
use crate::model::{Error, Result, Source, SourceKind};

/// How long the brokers may take to learn of a new topic.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(15);
const PROPAGATION_POLL: Duration = Duration::from_millis(20);
const RETENTION: &str = "retention.ms";

const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
const LEADER_NOT_AVAILABLE: i16 = 5;
const INVALID_TOPIC: i16 = 17;
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

pub(super) enum Topic {
    Found(Layout),
    Missing,
    /// The client may not describe it, so it is unknown whether it exists.
    Denied,
}

#[derive(Debug, Clone)]
pub(super) struct Layout {
    /// The replica count of each partition.
    pub(super) replicas: Vec<usize>,
    pub(super) is_internal: bool,
    /// The client's authorized operations, with one bit for each.
    pub(super) operations: i32,
}

impl Layout {
    pub(super) fn partitions(&self) -> i32 {
        i32::try_from(self.replicas.len()).unwrap_or(i32::MAX)
    }

    /// The smallest count, because a reassignment adds replicas for a while.
    pub(super) fn replication_factor(&self) -> Option<i16> {
        self.replicas.iter().min().and_then(|count| i16::try_from(*count).ok())
    }
}

/// Describes the topics with these names, or all. It bypasses the client's cache and creates nothing.
pub(super) async fn describe(
    client: &Client,
    names: Option<&[&str]>,
) -> Result<BTreeMap<String, Topic>> {
    if names.is_some_and(<[_]>::is_empty) {
        return Ok(BTreeMap::new());
    }
    let named = |name: &&str| {
        let name = TopicName(StrBytes::from_string((*name).to_owned()));
        MetadataRequestTopic::default().with_name(Some(name))
    };
    let request = MetadataRequest::default()
        .with_topics(names.map(|names| names.iter().map(named).collect()))
        .with_allow_auto_topic_creation(false)
        .with_include_topic_authorized_operations(true);
    let response =
        retrying!(client, client.deadline(), client.call(Target::Any, Lane::GENERAL, &request))
            .map_err(|error| client_error(&error).context("cannot describe topics"))?;
    let mut topics = BTreeMap::new();
    for topic in response.topics {
        let name = topic.name.map(|name| name.to_string()).unwrap_or_default();
        let described = match topic.error_code {
            0 if !topic.partitions.is_empty() => Topic::Found(Layout {
                replicas: topic.partitions.iter().map(|it| it.replica_nodes.len()).collect(),
                is_internal: topic.is_internal,
                operations: topic.topic_authorized_operations,
            }),
            0 | UNKNOWN_TOPIC_OR_PARTITION | LEADER_NOT_AVAILABLE | INVALID_TOPIC => Topic::Missing,
            TOPIC_AUTHORIZATION_FAILED => Topic::Denied,
            code => {
                let cause = format!("cannot describe topic '{name}': error code {code}; try again");
                return Err(Error::retriable(cause));
            }
        };
        topics.insert(name, described);
    }
    Ok(topics)
}

/// Checks Kafka's rules for a topic's name.
pub(super) fn check_name(name: &str) -> Result<()> {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if matches!(name, "" | "." | "..") || name.len() > 249 || !name.chars().all(is_legal) {
        return Err(Error::statement(format!(
            "'{name}' is not a valid topic name; use up to 249 ASCII letters, digits, '.', '_' and '-'"
        )));
    }
    Ok(())
}

/// Checks that an existing topic is what the `WITH` clause states.
pub(super) async fn check_existing(
    access: &Access,
    name: &str,
    layout: &Layout,
    with: &With<'_>,
) -> Result<()> {
    let retention = match with.retention_ms()? {
        Some(_) => retention_ms(access, name).await.map(|(value, _)| value),
        None => None,
    };
    let stated = [
        ("PARTITIONS", with.partitions()?.map(i64::from), Some(layout.partitions().into())),
        ("REPLICAS", with.replicas()?.map(i64::from), layout.replication_factor().map(i64::from)),
        ("RETENTION_MS", with.retention_ms()?, retention),
    ];
    for (key, stated, actual) in stated {
        if let (Some(stated), Some(actual)) = (stated, actual)
            && stated != actual
        {
            let message = format!(
                "topic '{name}' exists with {key}={actual}, not {stated}; correct or remove {key}"
            );
            return Err(Error::statement(message).at(with.position(key)));
        }
    }
    Ok(())
}

/// Whether the topic exists and has a record, committed or not.
pub(super) async fn has_records(access: &Access, topic: &str) -> Result<bool> {
    let Some(layout) = access.topic(topic).await? else { return Ok(false) };
    let mut offsets = Vec::new();
    for spec in [OffsetSpec::Earliest, OffsetSpec::Latest] {
        let specs =
            Vec::from_iter((0..layout.partitions()).map(|at| (Partition::new(topic, at), spec)));
        offsets.push(access.client.list_offsets(&specs).await.map_err(|error| {
            client_error(&error).context(format!("cannot list the offsets of topic '{topic}'"))
        })?);
    }
    Ok(offsets[0] != offsets[1])
}

/// A topic's retention, and whether it is set on the topic. `None` if the user cannot read it.
pub(super) async fn retention_ms(access: &Access, topic: &str) -> Option<(i64, bool)> {
    let (resource, keys) = (Resource::Topic(topic.to_owned()), [RETENTION.to_owned()]);
    let entries = access.client.describe_configs(&resource, Some(&keys), false).await.ok()?;
    let entry = entries.into_iter().find(|entry| entry.name == RETENTION)?;
    Some((entry.value?.parse().ok()?, entry.source == ottla_client::ConfigSource::Topic))
}

/// The topic of a new source. A table's is compacted, and a windowed table's also has a retention.
pub(super) fn new_topic(
    source: &Source,
    replication_factor: Option<i16>,
    retention_ms: Option<i64>,
) -> NewTopic {
    let policy = match (source.kind, source.window) {
        (SourceKind::Stream, _) => "delete",
        (SourceKind::Table, None) => "compact",
        (SourceKind::Table, Some(_)) => "compact,delete",
    };
    let mut configs = vec![("cleanup.policy".to_owned(), policy.to_owned())];
    configs.extend(retention_ms.map(|ms| (RETENTION.to_owned(), ms.to_string())));
    let partitions = Some(source.partitions);
    NewTopic { name: source.topic.clone(), partitions, replication_factor, configs }
}

/// The replication factor that `topic` takes from its input. `None` if the broker's default is the
/// same, so that the topic grows with the cluster as its input does.
pub(super) async fn inherited_factor(
    access: &Access,
    topic: &NewTopic,
    of_input: Option<i16>,
) -> Option<i16> {
    let factor = of_input?;
    let is_default = factor < ottla_service::state_topic::REPLICAS
        && (access.client.create_topic(topic, true).await)
            .is_ok_and(|planned| planned.replication_factor == factor);
    (!is_default).then_some(factor)
}

async fn request_creation(access: &Access, topic: &NewTopic, validates_only: bool) -> Result<()> {
    match access.client.create_topic(topic, validates_only).await {
        Err(error) if error.wire() != Some(WireError::TopicAlreadyExists) => {
            Err(client_error(&error).context(format!("cannot create topic '{}'", topic.name)))
        }
        _ => Ok(()),
    }
}

/// Fails if [`create`] would, and creates nothing.
pub(super) async fn validate(access: &Access, topic: &NewTopic) -> Result<()> {
    request_creation(access, topic, true).await
}

/// Creates a topic with the user's rights, and waits until the cluster reports it.
pub(super) async fn create(access: &Access, topic: &NewTopic) -> Result<()> {
    let name = &topic.name;
    request_creation(access, topic, false).await?;
    let visible = async {
        loop {
            match access.topic(name).await? {
                Some(layout) => return Ok(layout),
                None => sleep(PROPAGATION_POLL).await,
            }
        }
    };
    let layout = within(PROPAGATION_TIMEOUT, "waiting for the new topic", visible).await?;
    if topic.partitions != Some(layout.partitions()) {
        let message = format!("another client created topic '{name}' concurrently; try again");
        return Err(Error::retriable(message));
    }
    Ok(())
}

/// Deletes a topic with the user's rights, unless it does not exist.
pub(super) async fn delete(access: &Access, name: &str) -> Result<()> {
    let failed = |error| client_error(&error).context(format!("cannot delete topic '{name}'"));
    for (_, outcome) in access.client.delete_topics(&[name.to_owned()]).await.map_err(failed)? {
        match outcome {
            Ok(()) => {}
            Err(error) if error.wire() == Some(WireError::UnknownTopicOrPartition) => {
                return Ok(());
            }
            Err(error) => return Err(failed(error)),
        }
    }
    // The next statement may create it again, and must not find the old one.
    let gone = async {
        while access.topic(name).await?.is_some() {
            sleep(PROPAGATION_POLL).await;
        }
        Ok(())
    };
    drop(within(PROPAGATION_TIMEOUT / 3, "waiting for the deletion", gone).await);
    Ok(())
}
