//! Version 2's consumer instances: the routes under `/consumers`.
//!
//! An instance's Kafka client acts as its creator. Each request is also checked against the current
//! rights of its caller, who may have another address.

mod fetch;
mod instance;
mod instances;
mod member;
mod progress;
mod settings;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ottla_client::{Committed, OffsetSpec, Partition};
use ottla_core::{
    base::java_regex,
    security::{Operation, Resource},
};
use ottla_schema::quoted;
use ottla_service::rest::escape;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    call::{Call, Reply, TOPIC_NAME_BYTES, fresh_topic, no_content},
    failure::{INVALID_CONSUMER_CONFIG, check_partition, from_kafka},
};
use crate::error::{ApiError, code};
pub(super) use fetch::records;
use instance::{Instance, Pattern, TOPICS, mutually_exclusive};
pub(super) use instances::Instances;
use instances::{Key, Lease};
use member::to_commit;
use settings::Settings;

/// The partitions of one request.
const PARTITIONS: usize = 10_000;
const PATTERN_BYTES: usize = 8 << 10;

fn invalid(message: impl std::fmt::Display) -> ApiError {
    ApiError::new(code::UNPROCESSABLE, message)
}

fn key(call: &Call, name: Option<&str>) -> Key {
    Key {
        caller: call.caller.identity.clone(),
        group: call.param("group").unwrap_or_default().to_owned(),
        name: name.unwrap_or_default().to_owned(),
    }
}

fn authorize_group(call: &Call) -> Result<(), ApiError> {
    let group = Resource::group(call.param("group").unwrap_or_default());
    call.catalog().authorize_resource(&call.caller, Operation::Read, group)
}

async fn lease_instance(call: &Call) -> Result<Lease, ApiError> {
    authorize_group(call)?;
    call.gateway.instances.lease(&key(call, call.param("instance"))).await
}

/// The instance of a request that has no query.
async fn open(call: &Call) -> Result<Lease, ApiError> {
    call.no_query()?;
    lease_instance(call).await
}

pub(super) async fn create(call: Call) -> Reply {
    call.no_query()?;
    authorize_group(&call)?;
    let settings: Settings = call.json(INVALID_CONSUMER_CONFIG).await?;
    settings.check()?;
    let host = call.catalog().host();
    let generated = || format!("rest-consumer-{:016x}{:016x}", host.random(), host.random());
    let key = key(&call, Some(&settings.name.clone().unwrap_or_else(generated)));
    let (group, name) = (escape(&key.group), escape(&key.name));
    let base_uri = format!("{}/consumers/{group}/instances/{name}", call.origin()?);
    let body = json!({ "instance_id": key.name, "base_uri": base_uri });
    let instance = Instance::new(key.group.clone(), settings, call.memory(&key.group))?;
    call.gateway.instances.insert(key, instance)?;
    call.reply_v2(body.to_string())
}

/// Needs no right, so that a creator can always free its instances.
pub(super) async fn delete(call: Call) -> Reply {
    call.no_query()?;
    let (instances, key) = (&call.gateway.instances, key(&call, call.param("instance")));
    instances.close(&key, instances.lease(&key).await?).await?;
    no_content()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Subscription {
    topics: Option<BTreeSet<String>>,
    topic_pattern: Option<String>,
}

fn authorize_topic(call: &Call, operation: Operation, name: &str) -> Result<(), ApiError> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !(1..=TOPIC_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_legal) {
        return Err(invalid(format!(
            "A topic's name has 1 to {TOPIC_NAME_BYTES} letters, digits, dots, underscores and \
             hyphens, unlike {name:?}"
        )));
    }
    call.authorize(operation, name)
}

pub(super) async fn subscribe(call: Call) -> Reply {
    let mut instance = open(&call).await?;
    let Subscription { topics, topic_pattern } = call.json(code::UNPROCESSABLE).await?;
    match (topics, topic_pattern) {
        (Some(topics), None) if topics.is_empty() => instance.unsubscribe().await?,
        (Some(topics), None) if topics.len() <= TOPICS => {
            topics.iter().try_for_each(|name| authorize_topic(&call, Operation::Read, name))?;
            instance.subscribe(&call, topics).await?;
        }
        (Some(_), None) => return Err(invalid(format!("Subscribe to at most {TOPICS} topics"))),
        (None, Some(pattern)) if pattern.len() <= PATTERN_BYTES => {
            let pattern = call.catalog().run(move || java_regex::whole_with_size(&pattern)).await?;
            let (regex, bytes) =
                pattern.map_err(|error| invalid(format!("Invalid pattern: {error}")))?;
            let mut charge = instance.memory.empty_charge();
            instance.memory.resize(&mut charge, bytes)?;
            instance.subscribe_pattern(&call, Arc::new(Pattern { regex, _charge: charge })).await?;
        }
        (None, Some(_)) => {
            return Err(invalid(format!("A pattern has at most {PATTERN_BYTES} bytes")));
        }
        (Some(_), Some(_)) => return Err(mutually_exclusive()),
        (None, None) => return Err(invalid("Give \"topics\" or \"topic_pattern\"")),
    }
    no_content()
}

pub(super) async fn subscription(call: Call) -> Reply {
    let topics = open(&call).await?.topics().cloned().unwrap_or_default();
    call.reply_v2(json!({ "topics": topics }).to_string())
}

pub(super) async fn unsubscribe(call: Call) -> Reply {
    open(&call).await?.unsubscribe().await?;
    no_content()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PartitionList {
    partitions: Vec<PartitionItem>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PartitionItem {
    topic: String,
    #[serde(deserialize_with = "quoted::deserialize")]
    partition: i32,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OffsetList {
    offsets: Option<Vec<OffsetItem>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OffsetItem {
    topic: String,
    #[serde(deserialize_with = "quoted::deserialize")]
    partition: i32,
    #[serde(deserialize_with = "quoted::deserialize")]
    offset: i64,
    metadata: Option<String>,
}

async fn read_partitions(call: &Call) -> Result<BTreeSet<Partition>, ApiError> {
    let PartitionList { partitions } = call.json(code::UNPROCESSABLE).await?;
    Ok(partitions.into_iter().map(|item| Partition::new(item.topic, item.partition)).collect())
}

/// The offsets of the body, each increased by `increment`.
async fn read_offsets(
    call: &Call,
    increment: i64,
) -> Result<Option<BTreeMap<Partition, Committed>>, ApiError> {
    let OffsetList { offsets: Some(items) } = call.json(code::UNPROCESSABLE).await? else {
        return Ok(None);
    };
    let mut offsets = BTreeMap::<_, Committed>::new();
    for OffsetItem { topic, partition, offset, metadata } in items {
        let partition = Partition::new(topic, partition);
        let offset = offset.checked_add(increment).filter(|offset| *offset >= 0);
        let offset =
            offset.ok_or_else(|| invalid(format!("The offset of {partition} is out of range")))?;
        let entry = Committed { metadata: metadata.unwrap_or_default(), ..Committed::at(offset) };
        match offsets.get(&partition) {
            // Clients commit by listing the records that they have processed.
            Some(other) if increment > 0 && other.offset > offset => {}
            Some(other) if increment == 0 && other.offset != offset => {
                return Err(invalid(format!("{partition} has several offsets; give one")));
            }
            _ => drop(offsets.insert(partition, entry)),
        }
    }
    Ok(Some(offsets))
}

/// Fails unless the partitions exist and the caller has a right on their topics.
async fn check_partitions(
    call: &Call,
    operation: Operation,
    partitions: Vec<&Partition>,
) -> Result<(), ApiError> {
    let topics: Vec<_> = partitions.chunk_by(|a, b| a.topic == b.topic).collect();
    if partitions.len() > PARTITIONS || topics.len() > TOPICS {
        return Err(invalid(format!("Give at most {PARTITIONS} partitions of {TOPICS} topics")));
    }
    let client = call.session()?.client.clone();
    for of_topic in topics {
        authorize_topic(call, operation, &of_topic[0].topic)?;
        let topic = fresh_topic(&client, &of_topic[0].topic).await?;
        of_topic.iter().try_for_each(|it| check_partition(&topic, Some(it.partition)))?;
    }
    Ok(())
}

pub(super) async fn assign(call: Call) -> Reply {
    let mut instance = open(&call).await?;
    let partitions = read_partitions(&call).await?;
    check_partitions(&call, Operation::Read, partitions.iter().collect()).await?;
    instance.assign(&call, partitions).await?;
    no_content()
}

pub(super) async fn assignments(call: Call) -> Reply {
    let assignment = open(&call).await?.assignment().await?;
    let item = |it: &Partition| json!({ "topic": &*it.topic, "partition": it.partition });
    call.reply_v2(
        json!({ "partitions": Value::from_iter(assignment.iter().map(item)) }).to_string(),
    )
}

pub(super) async fn seek(call: Call) -> Reply {
    let mut instance = open(&call).await?;
    let offsets = read_offsets(&call, 0).await?.ok_or_else(|| invalid("Give \"offsets\""))?;
    if offsets.values().any(|it| !it.metadata.is_empty()) {
        return Err(invalid("A position has no metadata; commit it to offsets"));
    }
    instance.check_assigned(offsets.keys().collect()).await?;
    instance.seek(offsets.into_iter().map(|(partition, it)| (partition, it.offset)).collect());
    no_content()
}

pub(super) async fn seek_to_beginning(call: Call) -> Reply {
    seek_to(&call, OffsetSpec::Earliest).await
}

pub(super) async fn seek_to_end(call: Call) -> Reply {
    seek_to(&call, OffsetSpec::Latest).await
}

/// As in Kafka's consumer, an empty list means the whole assignment.
async fn seek_to(call: &Call, spec: OffsetSpec) -> Reply {
    let mut instance = open(call).await?;
    let mut partitions = read_partitions(call).await?;
    if partitions.is_empty() {
        partitions = instance.assignment().await?;
    }
    instance.check_assigned(partitions.iter().collect()).await?;
    let offsets = instance.list_offsets(partitions.iter().collect(), spec).await?;
    instance.seek(offsets);
    no_content()
}

fn offsets_json(offsets: BTreeMap<Partition, Committed>) -> Value {
    let item = |(of, Committed { offset, metadata, .. }): (Partition, Committed)| {
        let (topic, partition) = (&*of.topic, of.partition);
        json!({ "topic": topic, "partition": partition, "offset": offset, "metadata": metadata })
    };
    offsets.into_iter().map(item).collect()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CommitQuery {
    /// Allows a response before the commit. The node still waits, so that it can report a failure.
    #[serde(rename = "async")]
    _is_async: Option<bool>,
}

/// A given offset is that of the last processed record, so the group continues after it.
pub(super) async fn commit(call: Call) -> Reply {
    call.query::<CommitQuery>()?;
    let mut instance = lease_instance(&call).await?;
    let offsets = match read_offsets(&call, 1).await? {
        Some(offsets) => {
            check_partitions(&call, Operation::Read, offsets.keys().collect()).await?;
            offsets
        }
        None => {
            instance.check_topics().await?;
            to_commit(instance.progress.positions())
        }
    };
    instance.commit(&offsets).await?;
    call.reply_v2(offsets_json(offsets).to_string())
}

pub(super) async fn committed(call: Call) -> Reply {
    let group = open(&call).await?.group.clone();
    let partitions = Vec::from_iter(read_partitions(&call).await?);
    check_partitions(&call, Operation::Describe, partitions.iter().collect()).await?;
    let client = call.session()?.client.clone();
    let committed = client.committed(&group, Some(&partitions)).await;
    let offsets = offsets_json(committed.map_err(|error| from_kafka(&error))?);
    call.reply_v2(json!({ "offsets": offsets }).to_string())
}
