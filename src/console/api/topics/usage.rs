//! The offsets and sizes of partitions, in three requests to each leader.
//!
//! `Client::ask_leaders` does not fit: it returns no offsets to a caller who may not read sizes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::messages::{
    BrokerId, DescribeLogDirsRequest, ListOffsetsRequest,
    describe_log_dirs_request::DescribableLogDirTopic,
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
};
use ottla_client::{Client, ClientError, Lane, PartitionView, Target};
use ottla_core::{
    protocol::tags,
    security::{Operation, Resource},
};
use serde::Serialize;
use tokio::time::timeout;

use super::{
    metadata::wire_name,
    remote::{self, PartitionRemote},
};
use crate::call::Call;

pub(super) const TIMEOUT: Duration = Duration::from_secs(2);
/// The special timestamps of ListOffsets.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

/// What the leader reports of a partition.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(super) struct Usage {
    start_offset: Option<i64>,
    end_offset: Option<i64>,
    pub(super) size_bytes: Option<u64>,
    /// `None` if the topic is not in the object store, or if `size_bytes` is unknown too.
    pub(super) remote: Option<PartitionRemote>,
}

impl Usage {
    /// An upper bound, because compaction and transaction markers leave gaps.
    pub(super) fn records(self) -> Option<u64> {
        u64::try_from(self.end_offset?.checked_sub(self.start_offset?)?).ok()
    }
}

/// The usage of each partition that one node leads, by topic.
type Led = BTreeMap<Arc<str>, BTreeMap<i32, Usage>>;

/// By leader.
#[derive(Debug, Default)]
pub(super) struct Usages(BTreeMap<i32, Led>);

impl Usages {
    pub(super) fn select(&mut self, topic: &Arc<str>, partitions: &[PartitionView]) {
        for partition in partitions.iter().filter(|partition| partition.leader >= 0) {
            let led = self.0.entry(partition.leader).or_default();
            led.entry(Arc::clone(topic)).or_default().insert(partition.partition, Usage::default());
        }
    }

    /// Queries the leaders of the selected partitions concurrently, and returns warnings.
    pub(super) async fn measure(&mut self, call: &Call, client: &Client) -> Vec<String> {
        // A denied request would add an audit event at each poll.
        let with_sizes = call.allows(Operation::Describe, Resource::CLUSTER);
        let queries = self.0.iter_mut().map(|(&node, led)| async move {
            let cause = match timeout(TIMEOUT, query(client, node, led, with_sizes)).await {
                Ok(Ok(())) => return None,
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the request timed out".to_owned(),
            };
            Some(format!(
                "The offsets and sizes of partitions that node {node} leads are missing: {cause}."
            ))
        });
        join_all(queries).await.into_iter().flatten().collect()
    }

    pub(super) fn of(&self, topic: &str, partition: &PartitionView) -> Usage {
        let led = self.0.get(&partition.leader).and_then(|led| led.get(topic));
        led.and_then(|topic| topic.get(&partition.partition)).copied().unwrap_or_default()
    }
}

fn slot<'a>(led: &'a mut Led, topic: &str, partition: i32) -> Option<&'a mut Usage> {
    led.get_mut(topic)?.get_mut(&partition)
}

async fn query(
    client: &Client,
    node: i32,
    led: &mut Led,
    with_sizes: bool,
) -> Result<(), ClientError> {
    read_offsets(client, node, led, EARLIEST, |usage| &mut usage.start_offset).await?;
    read_offsets(client, node, led, LATEST, |usage| &mut usage.end_offset).await?;
    if with_sizes { read_sizes(client, node, led).await } else { Ok(()) }
}

async fn read_offsets(
    client: &Client,
    node: i32,
    led: &mut Led,
    timestamp: i64,
    field: fn(&mut Usage) -> &mut Option<i64>,
) -> Result<(), ClientError> {
    let topics = led.iter().map(|(topic, partitions)| {
        let partitions = partitions.keys().map(|&index| {
            ListOffsetsPartition::default().with_partition_index(index).with_timestamp(timestamp)
        });
        ListOffsetsTopic::default()
            .with_name(wire_name(topic))
            .with_partitions(partitions.collect())
    });
    let request =
        ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(topics.collect());
    for topic in client.call(Target::Node(node), Lane::GENERAL, &request).await?.topics {
        for found in topic.partitions.iter().filter(|it| it.error_code == 0 && it.offset >= 0) {
            if let Some(usage) = slot(led, &topic.name, found.partition_index) {
                *field(usage) = Some(found.offset);
            }
        }
    }
    Ok(())
}

async fn read_sizes(client: &Client, node: i32, led: &mut Led) -> Result<(), ClientError> {
    let topics = led.iter().map(|(topic, partitions)| {
        DescribableLogDirTopic::default()
            .with_topic(wire_name(topic))
            .with_partitions(partitions.keys().copied().collect())
    });
    let request = DescribeLogDirsRequest::default()
        .with_topics(Some(topics.collect()))
        .with_unknown_tagged_field(tags::TIERING_REPORT, Bytes::new());
    let response = client.call(Target::Node(node), Lane::GENERAL, &request).await?;
    for found in remote::decode(&response)? {
        if let Some(usage) = slot(led, &found.topic, found.partition) {
            usage.remote = Some(found.remote);
        }
    }
    for topic in response.results.iter().flat_map(|directory| &directory.topics) {
        for found in topic.partitions.iter().filter(|found| !found.is_future_key) {
            if let Some(usage) = slot(led, &topic.name, found.partition_index) {
                usage.size_bytes = u64::try_from(found.partition_size).ok();
            }
        }
    }
    Ok(())
}
