//! Requests what the object store has of partitions, as [`ottla_cluster::tiering`]
//! describes it.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use ottla_client::{Client, ClientError, Lane, Partition, Target};
use ottla_cluster::tiering::{Remote, Report, TAG};
use ottla_core::protocol::{
    StrBytes,
    messages::{
        ApiKey, DescribeLogDirsRequest, DescribeLogDirsResponse, TopicName,
        describe_log_dirs_request::DescribableLogDirTopic,
    },
};
use tokio::time::timeout;

/// A partition is absent if its leader did not report it, and `None` if its topic is not in the store.
pub(crate) type Remotes = BTreeMap<Partition, Option<Remote>>;

/// The report in a response. It has none if the cluster has no object store.
pub(crate) fn decode(response: &DescribeLogDirsResponse) -> Result<Option<Report>, ClientError> {
    let field = response.unknown_tagged_fields.get(&TAG);
    field.map(|json| serde_json::from_slice(json)).transpose().map_err(|_| ClientError::Missing {
        api: ApiKey::DescribeLogDirs.into(),
        subject: "the report of tiered storage".into(),
    })
}

/// Sends one request to each leader in `led`, and waits for at most `within`.
pub(crate) async fn of_leaders(
    client: &Client,
    led: &BTreeMap<i32, Vec<Partition>>,
    within: Duration,
) -> Remotes {
    let requests =
        led.iter().map(|(node, partitions)| timeout(within, of_leader(client, *node, partitions)));
    join_all(requests).await.into_iter().flatten().flatten().flatten().collect()
}

async fn of_leader(
    client: &Client,
    node: i32,
    partitions: &[Partition],
) -> Result<Remotes, ClientError> {
    let topics = partitions.chunk_by(|a, b| a.topic == b.topic).map(|same| {
        DescribableLogDirTopic::default()
            .with_topic(TopicName(StrBytes::from_string(same[0].topic.to_string())))
            .with_partitions(same.iter().map(|at| at.partition).collect())
    });
    let request = DescribeLogDirsRequest::default()
        .with_topics(Some(topics.collect()))
        .with_unknown_tagged_field(TAG, Bytes::new());
    let response = client.call(Target::Node(node), Lane::GENERAL, &request).await?;
    let mut remotes = Remotes::new();
    // A rejected request lists no replica.
    for topic in response.results.iter().flat_map(|directory| &directory.topics) {
        for one in &topic.partitions {
            remotes.insert(Partition::new(topic.name.as_str(), one.partition_index), None);
        }
    }
    for one in decode(&response)?.unwrap_or_default().partitions {
        remotes.insert(Partition::new(one.topic.as_str(), one.partition), Some(one.remote));
    }
    Ok(remotes)
}
