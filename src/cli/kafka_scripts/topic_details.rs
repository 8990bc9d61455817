//! `kafka-topics --describe`.

use std::collections::BTreeMap;

use clap::Args;
use ottla_client::{
    Client, ClientError, ConfigEntry, ConfigSource, Lane, Partition, PartitionDescription,
    Reassignment, Target, TopicDescription, WireError, bulk, retrying,
};
use ottla_core::protocol::{
    StrBytes,
    messages::{
        DescribeTopicPartitionsRequest, TopicName,
        describe_topic_partitions_request::{Cursor, TopicRequest},
    },
};

use crate::common::{
    failure::Failure,
    output::{Out, join, printable},
};

#[derive(Debug, Args)]
pub(super) struct Filters {
    /// Describe only partitions with a replica that is out of sync
    #[arg(long, conflicts_with = "topics_with_overrides")]
    under_replicated_partitions: bool,
    /// Describe only leaderless partitions
    #[arg(long, conflicts_with = "topics_with_overrides")]
    unavailable_partitions: bool,
    /// Describe only partitions below min.insync.replicas
    #[arg(long, conflicts_with = "topics_with_overrides")]
    under_min_isr_partitions: bool,
    /// Describe only partitions at min.insync.replicas
    #[arg(long, conflicts_with = "topics_with_overrides")]
    at_min_isr_partitions: bool,
    /// Describe only topics with a config that is not the default, without their partitions
    #[arg(long)]
    topics_with_overrides: bool,
}

pub(super) async fn print(
    names: &[String],
    filters: &Filters,
    client: &Client,
    out: &mut Out,
) -> Result<(), Failure> {
    let topics = client.describe_topics(names).await?;
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let mut all_configs = bulk::topic_configs(client, &names, client.deadline()).await?;
    let moves = match client.list_reassignments().await {
        Err(error) if error.wire() == Some(WireError::ClusterAuthorizationFailed) => Vec::new(),
        moves => moves?,
    };
    let moves: BTreeMap<_, _> = moves.into_iter().map(|it| (it.partition.clone(), it)).collect();
    let shows_all = !(filters.under_replicated_partitions
        || filters.unavailable_partitions
        || filters.under_min_isr_partitions
        || filters.at_min_isr_partitions);
    for topic in &topics {
        let mut configs = all_configs.remove(&*topic.name).transpose()?.unwrap_or_default();
        let min_isr = configs.iter().find(|entry| entry.name == "min.insync.replicas");
        let min_isr = min_isr.and_then(|it| it.value.as_ref()?.parse::<usize>().ok()).unwrap_or(1);
        configs.retain(|entry| entry.source != ConfigSource::Default);
        if filters.topics_with_overrides && configs.is_empty() {
            continue;
        }
        for partition in &topic.partitions {
            let id = Partition::new(topic.name.clone(), partition.partition);
            let reassignment = moves.get(&id);
            let is_added = |node: &i32| reassignment.is_some_and(|it| it.adding.contains(node));
            let factor = partition.replicas.iter().filter(|node| !is_added(node)).count();
            if shows_all && partition.partition == 0 {
                out.text(&topic_line(topic, factor, &configs))?;
            }
            let (in_sync, is_leaderless) = (partition.isr.len(), partition.leader < 0);
            let is_under_min = is_leaderless || in_sync < min_isr;
            if (shows_all && !filters.topics_with_overrides)
                || (filters.under_replicated_partitions && in_sync < factor)
                || (filters.unavailable_partitions && is_leaderless)
                || (filters.under_min_isr_partitions && is_under_min)
                || (filters.at_min_isr_partitions && in_sync == min_isr)
            {
                let last =
                    if is_under_min { last_known_elr(&id, client).await? } else { Vec::new() };
                out.text(&partition_line(&topic.name, partition, reassignment, &last))?;
            }
        }
    }
    Ok(())
}

fn topic_line(topic: &TopicDescription, factor: usize, configs: &[ConfigEntry]) -> String {
    let mut configs: Vec<_> = configs.iter().map(super::configs::assignment).collect();
    configs.sort();
    format!(
        "Topic: {}\tTopicId: {}\tPartitionCount: {}\tReplicationFactor: {factor}\tConfigs: {}",
        topic.name,
        topic.id,
        topic.partitions.len(),
        printable(&configs.join(","))
    )
}

fn partition_line(
    topic: &str,
    partition: &PartitionDescription,
    reassignment: Option<&Reassignment>,
    last_known: &[i32],
) -> String {
    let leader =
        if partition.leader < 0 { "none".to_owned() } else { partition.leader.to_string() };
    let moving = reassignment.map_or_else(String::new, |it| {
        let (adding, removing) = (join(&it.adding), join(&it.removing));
        format!("\tAdding Replicas: {adding}\tRemoving Replicas: {removing}")
    });
    format!(
        "\tTopic: {topic}\tPartition: {}\tLeader: {leader}\tReplicas: {}\tIsr: {}{moving}\tElr: {}\
         \tLastKnownElr: {}",
        partition.partition,
        join(&partition.replicas),
        join(&partition.isr),
        join(&partition.eligible_leader_replicas),
        join(last_known)
    )
}

/// [`PartitionDescription`] lacks this list, which only a partition below its minimum ISR has.
async fn last_known_elr(id: &Partition, client: &Client) -> Result<Vec<i32>, ClientError> {
    let name = TopicName(StrBytes::from_string(id.topic.to_string()));
    let cursor = Cursor::default().with_topic_name(name.clone()).with_partition_index(id.partition);
    let request = DescribeTopicPartitionsRequest::default()
        .with_topics(vec![TopicRequest::default().with_name(name)])
        .with_response_partition_limit(1)
        .with_cursor(Some(cursor));
    let response =
        retrying!(client, client.deadline(), client.call(Target::Any, Lane::GENERAL, &request))?;
    let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
    Ok(partitions.flat_map(|it| it.last_known_elr.unwrap_or_default()).map(|it| it.0).collect())
}
