//! `topic elect-leaders`: preferred and unclean leader elections (KIP-460).

use std::{collections::BTreeSet, path::PathBuf};

use clap::Args;
use serde::Serialize;

use super::{
    failure::Failure,
    kafka_json,
    output::{Out, join, or_dash},
    partitions,
    topic::per_element,
};
use crate::client::{Client, Partition, PartitionDescription};

#[derive(Debug, Args)]
pub(super) struct Elect {
    #[command(flatten)]
    scope: ElectionScope,
    /// For leaderless partitions, elect an out-of-sync replica and lose the records that it lacks;
    /// takes effect only with --execute
    #[arg(long)]
    unclean: bool,
    /// Show the elections without running them (the default with --unclean)
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    /// Run the elections (the default without --unclean)
    #[arg(long)]
    execute: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct ElectionScope {
    /// Topics, each optionally with partitions, such as orders:0,1
    #[arg(value_name = "TOPIC[:PARTITIONS]")]
    topics: Vec<String>,
    /// Select all topics, including internal ones
    #[arg(long)]
    all: bool,
    /// Read the partitions from a JSON file of kafka-leader-election
    #[arg(long, alias = "path-to-json-file", value_name = "FILE")]
    file: Option<PathBuf>,
}

/// A partition that needs an election.
#[derive(Debug, Serialize)]
struct Row {
    topic: String,
    partition: i32,
    leader: Option<i32>,
    replicas: Vec<i32>,
    /// The replicas that the election can choose from.
    candidates: Vec<i32>,
}

pub(super) async fn run(args: &Elect, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let rows = plan(args, client).await?;
    if rows.is_empty() {
        if out.is_json() {
            return out.json(&rows);
        }
        let leader = if args.unclean { "a leader" } else { "its preferred leader" };
        return out.note(&format!("No election is needed: every selected partition has {leader}."));
    }
    if args.execute || !(args.unclean || args.dry_run) {
        let partitions: Vec<_> =
            rows.iter().map(|row| Partition::new(row.topic.as_str(), row.partition)).collect();
        let outcomes = client.elect_leaders(&partitions, args.unclean).await?;
        return per_element(outcomes, "partition", "elected", |_| false, out);
    }
    out.rows(&rows, &["topic", "partition", "leader", "replicas", "candidates"], |row| {
        vec![
            row.topic.clone(),
            row.partition.to_string(),
            or_dash(row.leader),
            join(&row.replicas),
            or_dash(Some(join(&row.candidates)).filter(|nodes| !nodes.is_empty())),
        ]
    })?;
    out.note(if args.unclean {
        "Dry run: nothing changed. Pass --execute to elect a candidate for each partition. The \
         records that it lacks are permanently lost, even acknowledged ones."
    } else {
        "Dry run: nothing changed. Run the command without --dry-run to elect the candidates."
    })
}

async fn plan(args: &Elect, client: &Client) -> Result<Vec<Row>, Failure> {
    let selected: BTreeSet<Partition> = match &args.scope.file {
        Some(path) => {
            let listed = kafka_json::read(path, &kafka_json::ELECTION)?;
            partitions::check_exist(listed.keys(), client).await?;
            listed.into_keys().collect()
        }
        None => partitions::named(&args.scope.topics, client).await?.into_iter().collect(),
    };
    let mut topics: Vec<_> = selected.iter().map(|it| it.topic.to_string()).collect();
    topics.dedup();
    let brokers = client.describe_brokers().await?;
    let online: Vec<_> = brokers.iter().filter(|it| !it.fenced).map(|it| it.node).collect();
    let mut rows = Vec::new();
    for topic in client.describe_topics(&topics).await? {
        for partition in topic.partitions {
            let name = Partition::new(topic.name.clone(), partition.partition);
            if (args.scope.all || selected.contains(&name))
                && let Some(candidates) = candidates(&partition, &online, args.unclean)
            {
                rows.push(Row {
                    topic: topic.name.to_string(),
                    partition: partition.partition,
                    leader: Some(partition.leader).filter(|leader| *leader >= 0),
                    replicas: partition.replicas,
                    candidates,
                });
            }
        }
    }
    Ok(rows)
}

/// The replicas that could become the leader, or `None` if the partition needs no election.
fn candidates(partition: &PartitionDescription, online: &[i32], unclean: bool) -> Option<Vec<i32>> {
    let is_online = |node: &i32| online.contains(node) && !partition.offline.contains(node);
    let replicas = partition.replicas.iter().copied();
    if unclean {
        return (partition.leader < 0).then(|| replicas.filter(is_online).collect());
    }
    let preferred = replicas.take(1).filter(|node| is_online(node) && partition.isr.contains(node));
    (partition.replicas.first() != Some(&partition.leader)).then(|| preferred.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_are_online_and_in_sync_unless_the_election_is_unclean() {
        let of = |leader, isr: &[i32], unclean| {
            let partition = PartitionDescription {
                partition: 0,
                leader,
                leader_epoch: 0,
                replicas: vec![1, 2, 3, 4],
                isr: isr.to_vec(),
                eligible_leader_replicas: Vec::new(),
                offline: vec![3],
            };
            candidates(&partition, &[1, 2, 3], unclean)
        };
        assert_eq!(of(1, &[1, 2], false), None);
        assert_eq!(of(2, &[1, 2], false), Some(vec![1]));
        assert_eq!(of(2, &[2], false), Some(vec![]));
        assert_eq!(of(2, &[2], true), None);
        assert_eq!(of(-1, &[], true), Some(vec![1, 2]));
    }
}
