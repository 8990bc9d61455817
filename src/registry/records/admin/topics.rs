//! Topics, partitions, replicas and reassignments.

use std::sync::Arc;

use axum::http::StatusCode;
use ottla_client::{NewTopic, PartitionView, Reassignment, TopicView, retrying};
use ottla_core::security::{Operation, Resource, ResourceType};
use ottla_schema::quoted;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Api, Place, UNKNOWN_TOPIC, configs::check_unique};
use crate::{
    error::{ApiError, code},
    records::{
        call::{Call, JSON, Reply, no_content, reply},
        failure::{PARTITION_NOT_FOUND, TOPIC_NOT_FOUND, bad_request},
    },
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    #[serde(default, alias = "includeAuthorizedOperations")]
    include_authorized_operations: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Creation {
    topic_name: String,
    #[serde(default, deserialize_with = "quoted::deserialize")]
    partitions_count: Option<i32>,
    #[serde(default, deserialize_with = "quoted::deserialize")]
    replication_factor: Option<i16>,
    replicas_assignments: Option<Vec<Assignment>>,
    configs: Option<Vec<Config>>,
    #[serde(default, deserialize_with = "quoted::deserialize")]
    validate_only: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Assignment {
    partition_id: i32,
    broker_ids: Vec<i32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Config {
    name: String,
    value: super::configs::Text,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Growth {
    #[serde(deserialize_with = "quoted::deserialize")]
    partitions_count: i32,
}

fn in_version_3(error: ApiError) -> ApiError {
    match error.code {
        TOPIC_NOT_FOUND | PARTITION_NOT_FOUND => ApiError { code: UNKNOWN_TOPIC, ..error },
        _ => error,
    }
}

impl Api {
    /// The topic in the path. It has the partition, if the path names one.
    pub(super) async fn topic(&self) -> Result<Arc<TopicView>, ApiError> {
        let topic = self.call.topic(&self.client, Operation::Describe).await;
        let topic = topic.map_err(in_version_3)?;
        if self.call.names_partition() {
            self.call.partition(&topic).map_err(in_version_3)?;
        }
        Ok(topic)
    }

    /// The topics that the caller may describe.
    pub(super) async fn topics(&self) -> Result<Vec<Arc<TopicView>>, ApiError> {
        let client = &self.client;
        retrying!(client, client.deadline(), client.refresh_all()).map_err(|e| self.error(&e))?;
        Ok(client.view().topics.values().cloned().collect())
    }

    fn topic_json(&self, name: &str, is_internal: bool, partitions: i64, replicas: i64) -> Value {
        let place = Place::topic(name);
        let members = json!({
            "topic_name": name,
            "is_internal": is_internal,
            "partitions_count": partitions,
            "replication_factor": replicas,
            "partitions": self.link(&place, "/partitions"),
            "configs": self.link(&place, "/configs"),
            "partition_reassignments": self.link(&place, "/partitions/-/reassignment"),
            "authorized_operations": [],
        });
        self.resource("KafkaTopic", &place, members)
    }

    fn describe_topic(&self, topic: &TopicView, with_operations: bool) -> Value {
        let count = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        let replicas = count(topic.partitions.first().map_or(0, |first| first.replicas.len()));
        let partitions = count(topic.partitions.len());
        let mut json = self.topic_json(&topic.name, topic.internal, partitions, replicas);
        if with_operations {
            let (host, resource) = (self.call.catalog().host(), Resource::topic(&topic.name));
            let operations = ResourceType::Topic.operations().iter();
            let allowed =
                operations.filter(|it| host.is_allowed(&self.call.caller, **it, resource));
            json["authorized_operations"] = allowed.map(ToString::to_string).collect();
        }
        json
    }

    fn replica_json(&self, topic: &str, partition: &PartitionView, broker: i32) -> Value {
        let place = Place::partition(topic, partition.partition);
        let members = json!({
            "topic_name": topic,
            "partition_id": partition.partition,
            "broker_id": broker,
            "is_leader": broker == partition.leader,
            "is_in_sync": partition.isr.contains(&broker),
            "broker": self.link(&Place::broker(broker), ""),
        });
        self.resource("KafkaReplica", &place.child("replicas", "replica", broker), members)
    }
}

pub(in crate::records) async fn list(call: Call) -> Reply {
    let (query, api): (Query, _) = (call.query()?, Api::with_query(call)?);
    let topics = api.topics().await?;
    let item = |it: &Arc<TopicView>| api.describe_topic(it, query.include_authorized_operations);
    api.reply("KafkaTopic", "topic", topics.iter().filter(|topic| !topic.internal).map(item))
}

pub(in crate::records) async fn get(call: Call) -> Reply {
    let (query, api): (Query, _) = (call.query()?, Api::with_query(call)?);
    let topic = api.topic().await?;
    reply(JSON, api.describe_topic(&topic, query.include_authorized_operations).to_string())
}

pub(in crate::records) async fn create(call: Call) -> Reply {
    let api = Api::new(call)?;
    let creation: Creation = api.call.json(code::BAD_REQUEST).await?;
    let assignments = creation.replicas_assignments.into_iter().flatten();
    let replicas: Vec<_> = assignments.map(|it| (it.partition_id, it.broker_ids)).collect();
    let configs = creation.configs.into_iter().flatten();
    let topic = NewTopic {
        name: creation.topic_name,
        partitions: creation.partitions_count,
        replication_factor: creation.replication_factor,
        configs: configs.map(|config| (config.name, config.value.0)).collect(),
    };
    check_unique(topic.configs.iter().map(|(name, _)| name).collect())?;
    if !replicas.is_empty() && (topic.partitions.is_some() || topic.replication_factor.is_some()) {
        return Err(bad_request(
            "Give either replicas_assignments, or partitions_count and replication_factor",
        ));
    }
    let validate_only = creation.validate_only.unwrap_or(false);
    let created = api.client.create_topic_on(&topic, &replicas, validate_only).await;
    let created = created.map_err(|error| api.error(&error))?;
    let (partitions, replicas) = (created.partitions.into(), created.replication_factor.into());
    let json = api.topic_json(&topic.name, false, partitions, replicas);
    let mut response = reply(JSON, json.to_string())?;
    *response.status_mut() = if validate_only { StatusCode::OK } else { StatusCode::CREATED };
    Ok(response)
}

pub(in crate::records) async fn add_partitions(call: Call) -> Reply {
    let api = Api::new(call)?;
    let topic = api.topic().await?;
    let Growth { partitions_count } = api.call.json(code::BAD_REQUEST).await?;
    let grown = api.client.create_partitions(&topic.name, partitions_count).await;
    grown.map_err(|error| api.error(&error))?;
    let mut json = api.describe_topic(&topic, false);
    json["partitions_count"] = partitions_count.into();
    reply(JSON, json.to_string())
}

pub(in crate::records) async fn delete(call: Call) -> Reply {
    let api = Api::new(call)?;
    let name = api.topic().await?.name.to_string();
    let outcomes = api.client.delete_topics(&[name]).await;
    let deleted = outcomes.and_then(|all| all.into_iter().try_for_each(|(_, outcome)| outcome));
    deleted.map_err(|error| api.error(&error))?;
    no_content()
}

pub(in crate::records) async fn partitions(call: Call) -> Reply {
    let api = Api::new(call)?;
    let topic = api.topic().await?;
    let item = |view: &PartitionView| {
        let place = Place::partition(&topic.name, view.partition);
        let leader = place.child("replicas", "replica", view.leader);
        let members = json!({
            "topic_name": &*topic.name,
            "partition_id": view.partition,
            "leader": (view.leader >= 0).then(|| api.link(&leader, "")),
            "replicas": api.link(&place, "/replicas"),
            "reassignment": api.link(&place, "/reassignment"),
        });
        api.resource("KafkaPartition", &place, members)
    };
    let selected = topic.partitions.iter().filter(|it| api.selects("partition", it.partition));
    api.reply("KafkaPartition", "partition", selected.map(item))
}

pub(in crate::records) async fn replicas(call: Call) -> Reply {
    let api = Api::new(call)?;
    let topic = api.topic().await?;
    let partition = topic.partition(api.call.partition(&topic)?).into_iter();
    let replicas = partition.flat_map(|view| view.replicas.iter().map(move |id| (view, *id)));
    let selected = replicas.filter(|(_, broker)| api.selects("broker", broker));
    let items = selected.map(|(view, broker)| api.replica_json(&topic.name, view, broker));
    api.reply("KafkaReplica", "broker", items)
}

pub(in crate::records) async fn broker_replicas(call: Call) -> Reply {
    let api = Api::new(call)?;
    let (broker, topics) = (api.broker().await?, api.topics().await?);
    let all = topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
    let held = all.filter(|(_, partition)| partition.replicas.contains(&broker));
    let items = held.map(|(topic, partition)| api.replica_json(&topic.name, partition, broker));
    api.reply("KafkaReplica", "partition", items)
}

pub(in crate::records) async fn reassignments(call: Call) -> Reply {
    let api = Api::new(call)?;
    if api.call.param("topic").is_some() {
        api.topic().await?;
    }
    let all = api.client.list_reassignments().await.map_err(|error| api.error(&error))?;
    let item = |Reassignment { partition, adding, removing, .. }: Reassignment| {
        let place = Place::partition(&partition.topic, partition.partition);
        let members = json!({
            "topic_name": &*partition.topic,
            "partition_id": partition.partition,
            "adding_replicas": adding,
            "removing_replicas": removing,
            "replicas": api.link(&place, "/replicas"),
        });
        api.resource("KafkaReassignment", &place.only("reassignment"), members)
    };
    let selected = all.into_iter().filter(|it| api.selects_partition(&it.partition));
    api.reply("KafkaReassignment", "partition", selected.map(item))
}
