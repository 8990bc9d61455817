//! Version 3's administration routes. This file has their JSON envelope, clusters and brokers.
//!
//! Every request is sent as the caller, so the brokers authorize and audit it. A handler that serves
//! both a list and its elements filters the list by the path's parameters.

pub(super) mod configs;
pub(super) mod groups;
pub(super) mod topics;

use std::sync::Arc;

use ottla_client::{BrokerView, Client, ClientError, ClusterView, Partition, WireError, retrying};
use ottla_core::security::Principal;
use ottla_service::rest::escape;
use serde_json::{Value, json};

use super::{
    call::{Call, JSON, Reply, reply},
    failure::{TOO_LARGE, TOO_MANY_REQUESTS, TOPIC_NOT_FOUND, from_kafka},
};
use crate::error::{ApiError, code};

const NOT_FOUND: u32 = 404;
/// Version 3's code for an unknown topic or partition.
const UNKNOWN_TOPIC: u32 = 40403;
/// A request that Kafka rejects as invalid.
const REJECTED: u32 = 40002;
/// The JSON of a list.
const LIST_BYTES: usize = 64 << 20;

/// A request, with the caller's client.
struct Api {
    call: Call,
    client: Client,
    cluster_id: String,
    /// The URL of the cluster.
    url: String,
}

/// A resource below the cluster.
#[derive(Clone, Default)]
struct Place {
    path: String,
    /// The end of its Confluent Resource Name.
    name: String,
}

impl Place {
    fn child(&self, collection: &str, kind: &str, id: impl ToString) -> Self {
        let id = escape(id.to_string());
        let path = format!("{}/{collection}/{id}", self.path);
        Self { path, name: format!("{}/{kind}={id}", self.name) }
    }

    /// The one resource of its kind below this one.
    fn only(&self, kind: &str) -> Self {
        Self { path: format!("{}/{kind}", self.path), name: format!("{}/{kind}", self.name) }
    }

    fn broker(id: i32) -> Self {
        Self::default().child("brokers", "broker", id)
    }

    fn topic(name: &str) -> Self {
        Self::default().child("topics", "topic", name)
    }

    fn partition(topic: &str, partition: i32) -> Self {
        Self::topic(topic).child("partitions", "partition", partition)
    }
}

/// The elements of a list, as text, which is several times smaller than their values.
#[derive(Default)]
struct List(String);

impl List {
    fn extend(&mut self, items: impl IntoIterator<Item = Value>) -> Result<(), ApiError> {
        for item in items {
            self.0.extend([if self.0.is_empty() { "" } else { "," }, &item.to_string()]);
            if self.0.len() > LIST_BYTES {
                let limit = LIST_BYTES >> 20;
                let message = format!("The list exceeds {limit} MiB; request its parts");
                return Err(ApiError::new(TOO_LARGE, message));
            }
        }
        Ok(())
    }
}

impl Api {
    /// Rejects query parameters.
    fn new(call: Call) -> Result<Self, ApiError> {
        call.no_query()?;
        Self::with_query(call)
    }

    fn with_query(call: Call) -> Result<Self, ApiError> {
        let cluster_id = call.catalog().host().cluster_id().to_string();
        let prefix = if call.uri_path().starts_with("/kafka/") { "/kafka" } else { "" };
        let url = format!("{}{prefix}/v3/clusters/{cluster_id}", call.origin()?);
        Ok(Self { client: call.session()?.client.clone(), call, cluster_id, url })
    }

    fn error(&self, error: &ClientError) -> ApiError {
        use WireError as E;
        let code = match error.wire() {
            Some(
                E::TopicAlreadyExists
                | E::InvalidTopicException
                | E::InvalidPartitions
                | E::InvalidReplicationFactor
                | E::InvalidReplicaAssignment
                | E::InvalidConfig
                | E::InvalidRequest
                | E::InvalidGroupId
                | E::PolicyViolation
                | E::ReassignmentInProgress
                | E::TopicDeletionDisabled,
            ) => REJECTED,
            Some(E::GroupIdNotFound) => NOT_FOUND,
            Some(E::ThrottlingQuotaExceeded) => TOO_MANY_REQUESTS,
            _ => match from_kafka(error).code {
                TOPIC_NOT_FOUND => UNKNOWN_TOPIC,
                // Many clients send their credentials only after a 401.
                code::FORBIDDEN if self.call.caller.principal == Principal::anonymous() => {
                    code::UNAUTHENTICATED
                }
                code => code,
            },
        };
        ApiError::new(code, error)
    }

    /// Whether the path has no parameter `name`, or this value for it.
    fn selects(&self, name: &str, value: impl ToString) -> bool {
        self.call.param(name).is_none_or(|given| given == value.to_string())
    }

    fn selects_partition(&self, of: &Partition) -> bool {
        self.selects("topic", &of.topic) && self.selects("partition", of.partition)
    }

    fn link(&self, place: &Place, suffix: &str) -> Value {
        json!({ "related": format!("{}{}{suffix}", self.url, place.path) })
    }

    fn resource(&self, kind: &str, place: &Place, mut members: Value) -> Value {
        members["kind"] = kind.into();
        members["cluster_id"] = self.cluster_id.as_str().into();
        members["metadata"] = json!({
            "self": format!("{}{}", self.url, place.path),
            "resource_name": format!("crn:///kafka={}{}", self.cluster_id, place.name),
        });
        members
    }

    fn reply_list(&self, kind: &str, List(data): List) -> Reply {
        let url = format!("{}{}", self.call.origin()?, self.call.uri_path());
        let metadata = json!({ "self": url, "next": null });
        reply(JSON, format!(r#"{{"kind":"{kind}List","metadata":{metadata},"data":[{data}]}}"#))
    }

    /// Responds with the first item if the path has the parameter `id`, otherwise with all.
    fn reply(&self, kind: &str, id: &str, items: impl IntoIterator<Item = Value>) -> Reply {
        if self.call.param(id).is_none() {
            let mut list = List::default();
            list.extend(items)?;
            return self.reply_list(kind, list);
        }
        let item = items.into_iter().next().ok_or_else(|| {
            let message = format!("There is no {kind} at {}", self.call.uri_path());
            ApiError::new(NOT_FOUND, message)
        })?;
        reply(JSON, item.to_string())
    }

    /// The current brokers and controller.
    async fn cluster(&self) -> Result<Arc<ClusterView>, ApiError> {
        let client = &self.client;
        let refreshed = retrying!(client, client.deadline(), client.refresh(&[], false));
        refreshed.map(|()| client.view()).map_err(|error| self.error(&error))
    }

    /// The ID of the broker in the path, if it is online.
    async fn broker(&self) -> Result<i32, ApiError> {
        let cluster = self.cluster().await?;
        cluster.brokers.keys().copied().find(|id| self.selects("broker", id)).ok_or_else(|| {
            let id = self.call.param("broker").unwrap_or_default();
            ApiError::new(NOT_FOUND, format!("Broker {id} does not exist or is offline"))
        })
    }

    async fn cluster_json(&self) -> Result<Value, ApiError> {
        let (controller, root) = (self.cluster().await?.controller, Place::default());
        let members = json!({
            "controller": (controller >= 0).then(|| self.link(&Place::broker(controller), "")),
            "brokers": self.link(&root, "/brokers"),
            "broker_configs": self.link(&root, "/broker-configs"),
            "consumer_groups": self.link(&root, "/consumer-groups"),
            "topics": self.link(&root, "/topics"),
            "partition_reassignments": self.link(&root, "/topics/-/partitions/-/reassignment"),
        });
        let mut cluster = self.resource("KafkaCluster", &root, members);
        // Differs from Confluent: release 0.2.0 returned a path here, and in the list.
        cluster["metadata"]["self"] = format!("/v3/clusters/{}", self.cluster_id).into();
        Ok(cluster)
    }
}

pub(super) async fn clusters(call: Call) -> Reply {
    let data = [Api::with_query(call)?.cluster_json().await?];
    let metadata = json!({ "self": "/v3/clusters", "next": null });
    let body = json!({ "kind": "KafkaClusterList", "metadata": metadata, "data": data });
    reply(JSON, body.to_string())
}

pub(super) async fn cluster(call: Call) -> Reply {
    reply(JSON, Api::with_query(call)?.cluster_json().await?.to_string())
}

pub(super) async fn brokers(call: Call) -> Reply {
    let api = Api::new(call)?;
    let cluster = api.cluster().await?;
    let item = |broker: &BrokerView| {
        let place = Place::broker(broker.node);
        let members = json!({
            "broker_id": broker.node,
            "host": &*broker.host,
            "port": broker.port,
            "rack": broker.rack.as_deref(),
            "configs": api.link(&place, "/configs"),
            "partition_replicas": api.link(&place, "/partition-replicas"),
        });
        api.resource("KafkaBroker", &place, members)
    };
    let brokers = cluster.brokers.values().filter(|broker| api.selects("broker", broker.node));
    api.reply("KafkaBroker", "broker", brokers.map(item))
}
