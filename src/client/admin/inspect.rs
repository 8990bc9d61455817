//! Read-only requests for `ottla doctor`. Not a stable API.
//!
//! Each goes to [`Target::Any`] once, without retries, and leaves the client's metadata alone. A new
//! client therefore contacts only its bootstrap servers, which lets a caller inspect one address.

use std::{collections::BTreeMap, sync::Arc};

use kafka_protocol::messages::{
    ApiKey, DescribeClusterRequest, DescribeConfigsRequest, DescribeQuorumRequest,
    ListPartitionReassignmentsRequest, TopicName,
    describe_configs_request::DescribeConfigsResource,
    describe_quorum_request::{PartitionData, TopicData},
};

use super::words;
use crate::{
    Client, ClientError, Feature, Lane, Partition, Resource, Target, network::codec::text,
};

/// The most resources in one DescribeConfigs request.
const RESOURCES_MAX: usize = 1_000;

/// Config values by key. Keys without a value are left out.
pub type Settings = BTreeMap<String, String>;

/// A voter of the metadata quorum, as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Voter {
    /// Its node id.
    pub node: i32,
    /// Whether it has responded to the leader recently.
    pub is_active: bool,
    /// The number of committed entries that it lacks.
    pub lag: i64,
}

/// The cluster id. This needs no right.
///
/// # Errors
/// If the broker is unreachable or rejects the request.
pub async fn cluster_id(client: &Client) -> Result<String, ClientError> {
    let request = DescribeClusterRequest::default();
    let response = client.call(Target::Any, Lane::GENERAL, &request).await?;
    let message = words(&response.error_message);
    ClientError::check(ApiKey::DescribeCluster, response.error_code, message, the_cluster)?;
    Ok(response.cluster_id.to_string())
}

/// The features that the broker supports, with their finalized levels. Retries until the client's
/// operation timeout.
///
/// # Errors
/// If the broker is unreachable or rejects the request.
pub async fn features(client: &Client) -> Result<Vec<Feature>, ClientError> {
    client.features_at(Target::Any).await
}

/// The voters of the metadata quorum. Waits while the quorum has no leader.
///
/// # Errors
/// If the broker is unreachable, rejects the request or finds no leader.
pub async fn voters(client: &Client) -> Result<Vec<Voter>, ClientError> {
    let api = ApiKey::DescribeQuorum;
    let topic = TopicData::default()
        .with_topic_name(TopicName(text("__cluster_metadata")))
        .with_partitions(vec![PartitionData::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![topic]);
    // Its own connection, because the wait would block the requests behind it.
    let response = client.call(Target::Any, client.lane(), &request).await?;
    ClientError::check(api, response.error_code, words(&response.error_message), the_cluster)?;
    let quorum = response.topics.first().and_then(|topic| topic.partitions.first());
    let quorum = quorum
        .ok_or_else(|| ClientError::Missing { api: api.into(), subject: "the quorum".into() })?;
    ClientError::check(api, quorum.error_code, words(&quorum.error_message), the_cluster)?;
    let voters = quorum.current_voters.iter().map(|voter| Voter {
        node: voter.replica_id.0,
        is_active: voter.last_fetch_timestamp >= 0,
        lag: quorum.high_watermark.saturating_sub(voter.log_end_offset).max(0),
    });
    Ok(voters.collect())
}

/// The replicas that running reassignments are adding, by partition.
///
/// # Errors
/// If the broker is unreachable or rejects the request.
pub async fn adding_replicas(
    client: &Client,
) -> Result<BTreeMap<Partition, Vec<i32>>, ClientError> {
    let request = ListPartitionReassignmentsRequest::default()
        .with_topics(None)
        .with_timeout_ms(client.broker_timeout_ms());
    let response = client.call(Target::Any, Lane::GENERAL, &request).await?;
    let (api, message) = (ApiKey::ListPartitionReassignments, words(&response.error_message));
    ClientError::check(api, response.error_code, message, the_cluster)?;
    let mut adding = BTreeMap::new();
    for topic in response.topics {
        let name: Arc<str> = topic.name.as_str().into();
        for one in topic.partitions {
            let nodes = one.adding_replicas.iter().map(|node| node.0).collect();
            adding.insert(Partition::new(Arc::clone(&name), one.partition_index), nodes);
        }
    }
    Ok(adding)
}

/// The values of `keys` for each of `resources`, which must be of one type, in the same order.
///
/// # Errors
/// If the broker is unreachable. Each resource has its own result.
pub async fn settings(
    client: &Client,
    resources: &[Resource],
    keys: &[&str],
) -> Result<Vec<Result<Settings, ClientError>>, ClientError> {
    let api = ApiKey::DescribeConfigs;
    let wanted = |resource: &Resource| {
        DescribeConfigsResource::default()
            .with_resource_type(resource.kind())
            .with_resource_name(text(&resource.name()))
            .with_configuration_keys(Some(keys.iter().map(|key| text(key)).collect()))
    };
    let mut all = Vec::with_capacity(resources.len());
    for chunk in resources.chunks(RESOURCES_MAX) {
        let request =
            DescribeConfigsRequest::default().with_resources(chunk.iter().map(wanted).collect());
        let response = client.call(Target::Any, Lane::GENERAL, &request).await?;
        let results: BTreeMap<_, _> =
            response.results.iter().map(|result| (result.resource_name.as_str(), result)).collect();
        for resource in chunk {
            let Some(result) = results.get(resource.name().as_str()).copied() else {
                all.push(Err(ClientError::Missing {
                    api: api.into(),
                    subject: resource.subject().into(),
                }));
                continue;
            };
            let values = result.configs.iter().filter_map(|entry| {
                Some((entry.name.to_string(), entry.value.as_ref()?.to_string()))
            });
            let message = words(&result.error_message);
            let checked =
                ClientError::check(api, result.error_code, message, || resource.subject());
            all.push(checked.map(|()| values.collect()));
        }
    }
    Ok(all)
}

fn the_cluster() -> String {
    "the cluster".to_owned()
}
