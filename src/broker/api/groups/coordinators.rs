//! FindCoordinator: the node that coordinates a group, a transactional id or a share partition. The
//! first request creates the coordinator's topic.
//!
//! References: KIP-699 (several keys at once).

use std::{collections::BTreeSet, time::Duration};

use kafka_protocol::messages::{
    FindCoordinatorRequest, FindCoordinatorResponse, find_coordinator_response::Coordinator,
};
use ottla_coordinators::{coordinator::partition_for, share::ShareKey};
use ottla_core::{
    base::{NodeId, PartitionIndex, TopicPartition},
    protocol::{ResponseError, StrBytes},
    security::{Operation, Resource},
};
use ottla_metadata::{
    MetadataImage, OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_TOPIC, records::BrokerEndpoint,
};
use tokio::time::timeout;

use crate::{
    Context,
    admin::{
        auto_create::create,
        discovery::{NO_NODE, endpoint, port},
    },
    pipeline::{error::WireError, request::RequestContext},
};

/// The kinds of coordinators, as FindCoordinator numbers them.
const KEY_TYPE_GROUP: i8 = 0;
const KEY_TYPE_TRANSACTION: i8 = 1;
const KEY_TYPE_SHARE: i8 = 2;

/// How long a node checks whether transactions have just been enabled.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// FindCoordinator 0–6.
pub(crate) async fn find_coordinator(
    context: &RequestContext,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let version = context.version;
    let listener = context.listener();
    let keys = if version >= 4 { request.coordinator_keys } else { vec![request.key] };
    let authorize = |key: &StrBytes| match request.key_type {
        KEY_TYPE_GROUP => context.authorize(Operation::Describe, Resource::group(key)),
        KEY_TYPE_TRANSACTION => {
            context.authorize(Operation::Describe, Resource::transactional_id(key))
        }
        KEY_TYPE_SHARE if version < 6 => {
            let message = "A share coordinator needs version 6 of FindCoordinator";
            Err(WireError::new(ResponseError::InvalidRequest, message))
        }
        KEY_TYPE_SHARE => {
            context.authorize(Operation::ClusterAction, Resource::CLUSTER)?;
            share_key(key).map(drop)
        }
        _ => context.authorize(Operation::ClusterAction, Resource::CLUSTER),
    };
    let access: Vec<_> = keys.iter().map(authorize).collect();
    if request.key_type == KEY_TYPE_TRANSACTION && context.transactions().is_err() {
        // The error is fatal for clients, so it must not come from stale metadata.
        let catch_up = async {
            context.follows(context.quorum.read_index().await.ok()?).await;
            Some(())
        };
        let _ = timeout(CATCH_UP_TIMEOUT, catch_up).await;
    }
    let topic = match request.key_type {
        KEY_TYPE_GROUP => Ok(OFFSETS_TOPIC),
        KEY_TYPE_TRANSACTION => context.transactions().map(|_| TRANSACTION_TOPIC),
        KEY_TYPE_SHARE => context.shares().map(|_| SHARE_STATE_TOPIC),
        other => Err(WireError::new(
            ResponseError::InvalidRequest,
            format!("Unknown coordinator type {other}"),
        )),
    };
    if let Ok(topic) = topic
        && access.iter().any(Result::is_ok)
    {
        // If the topic is missing, its creation catches up with the controller.
        context.catch_up_for(|_| true).await;
        create_if_missing(context, topic).await;
        let coordinators = |image: &MetadataImage| {
            let found = keys.iter().filter_map(|key| find_leader(image, topic, key, listener).ok());
            found.map(|found| found.node).collect::<BTreeSet<_>>()
        };
        context.settled_image(coordinators).await;
    }
    let image = context.image();
    let find = |key: &str| match find_leader(&image, topic.clone()?, key, listener) {
        Ok(found) if found.is_cut_off(context) => {
            context.caller.dismiss();
            Err(unavailable(
                "This node is isolated from the cluster, and the coordinator may have changed",
            ))
        }
        found => found,
    };
    let found = keys
        .iter()
        .zip(access)
        .map(|(key, access)| coordinator(key, access.and_then(|()| find(key))));
    respond(found.collect(), version)
}

/// Creates a coordinator's topic. If that fails, the caller finds no coordinator and the client retries.
pub(crate) async fn create_if_missing(context: &RequestContext, topic: &str) {
    let image = context.image();
    if image.topic_by_name(topic).is_none() {
        let names = BTreeSet::from([topic.to_owned()]);
        create(context, &image, &context.broker_config(), names).await;
    }
}

/// Before version 4 a response holds one coordinator, in fields of its own.
fn respond(mut found: Vec<Coordinator>, version: i16) -> FindCoordinatorResponse {
    let response = FindCoordinatorResponse::default().with_error_message(None);
    if version >= 4 {
        return response.with_coordinators(found);
    }
    let found = found.pop().unwrap_or_default();
    response
        .with_error_code(found.error_code)
        .with_error_message(found.error_message)
        .with_node_id(found.node_id)
        .with_host(found.host)
        .with_port(found.port)
}

/// The canonical form of a share partition's key, which is the one that is hashed.
fn share_key(key: &str) -> Result<String, WireError> {
    let message = "The key of a share partition has the form GROUP:TOPIC_ID:PARTITION";
    let key = ShareKey::parse(key).map(|key| key.coordinator_key());
    key.ok_or_else(|| WireError::new(ResponseError::InvalidRequest, message))
}

fn unavailable(message: &'static str) -> WireError {
    WireError::new(ResponseError::CoordinatorNotAvailable, message)
}

/// A coordinator, and the partition that it leads.
struct Found<'a> {
    partition: TopicPartition,
    node: NodeId,
    endpoint: &'a BrokerEndpoint,
}

impl Found<'_> {
    /// Whether this node has lost contact with the controller, and so may not know of a new coordinator.
    fn is_cut_off(&self, context: &Context) -> bool {
        if self.node != context.node_id() {
            return context.may_be_dead(self.node);
        }
        context.partitions.lookup(self.partition).is_some_and(|replica| replica.is_cut_off())
    }
}

fn find_leader<'a>(
    image: &'a MetadataImage,
    topic: &str,
    key: &str,
    listener: &str,
) -> Result<Found<'a>, WireError> {
    let canonical = (topic == SHARE_STATE_TOPIC).then(|| share_key(key)).transpose()?;
    let key = canonical.as_deref().unwrap_or(key);
    let topic = image
        .topic_by_name(topic)
        .ok_or_else(|| unavailable("The coordinator's topic does not exist yet"))?;
    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX).max(1);
    let partition = PartitionIndex(partition_for(key, count));
    let node = topic
        .partition(partition)
        .and_then(|partition| partition.leader)
        .ok_or_else(|| unavailable("The coordinator's partition has no leader"))?;
    let endpoint = endpoint(image, node, listener)
        .ok_or_else(|| unavailable("The coordinator does not have this listener"))?;
    Ok(Found { partition: TopicPartition { topic: topic.id, partition }, node, endpoint })
}

fn coordinator(key: &StrBytes, found: Result<Found<'_>, WireError>) -> Coordinator {
    let coordinator = Coordinator::default().with_key(key.clone()).with_error_message(None);
    match found {
        Ok(Found { node, endpoint, .. }) => coordinator
            .with_node_id(node.wire().into())
            .with_host(endpoint.host.clone().into())
            .with_port(port(endpoint)),
        Err(error) => coordinator
            .with_error_code(error.code.code())
            .with_error_message(error.message.map(Into::into))
            .with_node_id(NO_NODE)
            .with_port(-1),
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{ApiKey, ResponseKind};
    use ottla_core::protocol::api;

    use super::*;
    use crate::admin::discovery::tests::image;

    #[test]
    fn the_leader_of_its_partition_coordinates_a_group() {
        let image = image();
        let key = StrBytes::from_static_str("group");
        let found = coordinator(&key, find_leader(&image, OFFSETS_TOPIC, &key, "PLAINTEXT"));
        assert_eq!((found.error_code, found.node_id.0, found.port), (0, 1, 9092));
        assert_eq!(found.host.as_str(), "host-1");
        let none = MetadataImage::default();
        let found = coordinator(&key, find_leader(&none, OFFSETS_TOPIC, &key, "PLAINTEXT"));
        assert_eq!(found.error_code, ResponseError::CoordinatorNotAvailable.code());
        assert_eq!(found.node_id, NO_NODE);
    }

    #[test]
    fn every_version_encodes_with_and_without_a_coordinator() {
        let image = image();
        let key = StrBytes::from_static_str("group");
        for image in [&image, &MetadataImage::default()] {
            for version in 0..=6 {
                let found = coordinator(&key, find_leader(image, OFFSETS_TOPIC, &key, "PLAINTEXT"));
                let response = ResponseKind::FindCoordinator(respond(vec![found], version));
                api::encode_response(ApiKey::FindCoordinator, version, 1, &response).unwrap();
            }
        }
    }
}
