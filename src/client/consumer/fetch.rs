//! Builds and sends a Fetch request.

use kafka_protocol::{
    messages::{
        BrokerId, FetchRequest, FetchResponse, TopicName,
        fetch_request::{FetchPartition, FetchTopic},
    },
    protocol::{Message, VersionRange},
};

use super::ConsumerConfig;
use crate::{
    base::TopicId,
    cluster::{Client, Lane, Target},
    error::ClientError,
    network::codec::text,
    offsets::Partition,
};

/// Fetches each partition, given with its topic id, leader epoch and position, from `node`.
pub async fn fetch(
    client: &Client,
    node: i32,
    lane: Lane,
    config: &ConsumerConfig,
    asked: &[(Partition, TopicId, i32, i64)],
) -> Result<FetchResponse, ClientError> {
    let all_ids_known = asked.iter().all(|(_, id, ..)| *id != TopicId::NONE);
    let ours = FetchRequest::VERSIONS;
    let max = if all_ids_known { ours.max } else { ours.max.min(12) };
    let build = |version| Ok(request(config, asked, version));
    let within = config.max_wait + client.config().request_timeout;
    let versions = VersionRange { max, ..ours };
    client
        .call_within::<FetchRequest, FetchRequest>(
            Target::Node(node),
            lane,
            versions,
            within,
            build,
        )
        .await
}

fn request(
    config: &ConsumerConfig,
    asked: &[(Partition, TopicId, i32, i64)],
    version: i16,
) -> FetchRequest {
    let mut topics: Vec<FetchTopic> = Vec::new();
    for of_topic in asked.chunk_by(|a, b| a.0.topic == b.0.topic) {
        let partitions = of_topic.iter().map(|(partition, _, leader_epoch, position)| {
            FetchPartition::default()
                .with_partition(partition.partition)
                .with_current_leader_epoch(if version >= 9 { *leader_epoch } else { -1 })
                .with_fetch_offset(*position)
                .with_partition_max_bytes(config.partition_max_bytes)
        });
        let topic = FetchTopic::default().with_partitions(partitions.collect());
        topics.push(if version >= 13 {
            topic.with_topic_id(of_topic[0].1.0)
        } else {
            topic.with_topic(TopicName(text(&of_topic[0].0.topic)))
        });
    }
    FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_wait_ms(i32::try_from(config.max_wait.as_millis()).unwrap_or(i32::MAX))
        .with_min_bytes(config.min_bytes)
        .with_max_bytes(config.max_bytes)
        .with_isolation_level(i8::from(config.read_committed))
        .with_session_id(0)
        .with_session_epoch(-1)
        .with_topics(topics)
}
