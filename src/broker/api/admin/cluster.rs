//! What an operator asks of the cluster as a whole: brokers that are gone, levels of features,
//! elections and reassignments.
//!
//! References: KIP-183, KIP-455, KIP-460, KIP-584, KIP-631.

use std::time::Duration;

use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ElectLeadersRequest,
    ElectLeadersResponse, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    TopicName, UnregisterBrokerRequest, UnregisterBrokerResponse, UpdateFeaturesRequest,
    UpdateFeaturesResponse,
    list_partition_reassignments_response::{
        OngoingPartitionReassignment, OngoingTopicReassignment,
    },
};
use ottla_core::{
    base::{NodeId, PartitionIndex, TopicPartition},
    protocol::{ResponseError, pins},
};
use ottla_metadata::{MetadataImage, Partition, Topic};
use tokio::time::{Instant, sleep};

use crate::pipeline::request::RequestContext;

/// UnregisterBroker carries no timeout.
const UNREGISTER_TIMEOUT_MS: i32 = 30_000;
/// Kafka's `FeatureUpdate.UpgradeType`.
const SAFE_DOWNGRADE: i8 = 2;

/// The pause before an election that waits for log reports is repeated.
const ELECTION_RETRY: Duration = Duration::from_millis(100);

/// UnregisterBroker 0.
pub(crate) async fn unregister_broker(
    context: &RequestContext,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    context.forward(request, UNREGISTER_TIMEOUT_MS).await
}

/// UpdateFeatures 0–2.
pub(crate) async fn update_features(
    context: &RequestContext,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let timeout_ms = request.timeout_ms;
    context.forward(in_newest_version(request, context.version), timeout_ms).await
}

/// Version 0 has no upgrade types, but says whether the level may be lowered.
fn in_newest_version(mut request: UpdateFeaturesRequest, version: i16) -> UpdateFeaturesRequest {
    for update in &mut request.feature_updates {
        if version == 0 && std::mem::take(&mut update.allow_downgrade) {
            update.upgrade_type = SAFE_DOWNGRADE;
        }
    }
    request
}

/// ElectLeaders 0–2.
pub(crate) async fn elect_leaders(
    context: &RequestContext,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let mut timeout_ms = request.timeout_ms;
    let deadline = Instant::now() + Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
    loop {
        let response = context.forward(request.clone(), timeout_ms).await;
        // The controller holds no unclean election until the replicas have reported their logs.
        let is_early = response.error_code == ResponseError::RequestTimedOut.code();
        if !is_early || Instant::now() + ELECTION_RETRY >= deadline {
            return response;
        }
        let remaining = deadline.saturating_duration_since(Instant::now());
        timeout_ms = i32::try_from(remaining.as_millis()).unwrap_or(timeout_ms);
        sleep(ELECTION_RETRY).await;
    }
}

/// AlterPartitionReassignments 0–1.
pub(crate) async fn alter_partition_reassignments(
    context: &RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let timeout_ms = request.timeout_ms;
    context.forward(request, timeout_ms).await
}

/// ListPartitionReassignments 0: the running reassignments of the requested partitions, or of all.
///
/// Differs from Kafka: with the private tagged field of [`pins`], lists pinned partitions instead.
pub(crate) async fn list_partition_reassignments(
    context: &RequestContext,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    reassignments(&context.image(), &request)
}

fn reassignments(
    image: &MetadataImage,
    request: &ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let lists_pins = request.unknown_tagged_fields.contains_key(&pins::TAG);
    let is_listed = |at, partition: &Partition| {
        if lists_pins { image.is_pinned(at) } else { partition.is_reassigning() }
    };
    let topics: Vec<OngoingTopicReassignment> = match &request.topics {
        None => image
            .topics()
            .filter_map(|topic| listed(topic, topic.partitions.keys().copied(), is_listed))
            .collect(),
        Some(named) => named
            .iter()
            .filter_map(|named| {
                let indexes = named.partition_indexes.iter().copied().map(PartitionIndex);
                listed(image.topic_by_name(named.name.as_str())?, indexes, is_listed)
            })
            .collect(),
    };
    let mut response =
        ListPartitionReassignmentsResponse::default().with_error_message(None).with_topics(topics);
    if lists_pins {
        response.unknown_tagged_fields.insert(pins::TAG, bytes::Bytes::new());
    }
    response
}

fn listed(
    topic: &Topic,
    indexes: impl Iterator<Item = PartitionIndex>,
    is_listed: impl Fn(TopicPartition, &Partition) -> bool,
) -> Option<OngoingTopicReassignment> {
    let nodes = |nodes: &[NodeId]| nodes.iter().map(|node| node.wire().into()).collect();
    let partitions: Vec<OngoingPartitionReassignment> = indexes
        .filter_map(|index| {
            let at = TopicPartition { topic: topic.id, partition: index };
            let partition = topic.partition(index).filter(|partition| is_listed(at, partition))?;
            let one = OngoingPartitionReassignment::default()
                .with_partition_index(index.0)
                .with_replicas(nodes(&partition.replicas))
                .with_adding_replicas(nodes(&partition.adding_replicas))
                .with_removing_replicas(nodes(&partition.removing_replicas));
            Some(one)
        })
        .collect();
    let name = TopicName(topic.name.to_string().into());
    (!partitions.is_empty())
        .then(|| OngoingTopicReassignment::default().with_name(name).with_partitions(partitions))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{
        list_partition_reassignments_request::ListPartitionReassignmentsTopics,
        update_features_request::FeatureUpdateKey,
    };
    use ottla_metadata::{
        Batch,
        records::{NodeList, PartitionChangeRecord},
    };

    use super::{super::discovery::tests::image, *};

    #[test]
    fn only_reassignments_under_way_are_listed() {
        let image = image();
        let all = ListPartitionReassignmentsRequest::default().with_topics(None);
        assert_eq!(reassignments(&image, &all).topics, []);

        let topic = image.topic_by_name("orders").unwrap();
        let (index, partition) = topic.partitions.get_min().unwrap();
        let at = TopicPartition { topic: topic.id, partition: *index };
        let mut record = PartitionChangeRecord::new(at);
        record.removing_replicas = Some(partition.replicas.iter().copied().collect::<NodeList>());
        let next = image.applied_index() + 1;
        let moving = image.apply(next, &Batch::new(vec![record.into()])).0;
        let of = |name: &str, indexes: &[i32]| {
            let topic = ListPartitionReassignmentsTopics::default()
                .with_name(TopicName(name.to_owned().into()))
                .with_partition_indexes(indexes.to_vec());
            let request =
                ListPartitionReassignmentsRequest::default().with_topics(Some(vec![topic]));
            reassignments(&moving, &request).topics.len()
        };
        assert_eq!(reassignments(&moving, &all).topics.len(), 1);
        assert_eq!([of("orders", &[0, 1, 99]), of("orders", &[1]), of("none", &[0])], [1, 0, 0]);
    }

    #[test]
    fn the_oldest_version_may_lower_a_level_too() {
        let update = FeatureUpdateKey::default().with_allow_downgrade(true).with_upgrade_type(1);
        let request = UpdateFeaturesRequest::default().with_feature_updates(vec![update]);
        let newest = in_newest_version(request, 0);
        assert_eq!(newest.feature_updates[0].upgrade_type, SAFE_DOWNGRADE);
        assert!(!newest.feature_updates[0].allow_downgrade, "the newest version cannot say it");
    }
}
