//! `topic elect-leaders`: preferred and unclean leader elections (KIP-460).

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use clap::Args;
use ottla_client::{Client, ClientError, Partition, PartitionDescription};
use ottla_cluster::damage::{ReplicaReport, Report};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::{
    damage::{evidence, problem, request},
    per_element,
};
use crate::{
    common::{
        failure::Failure,
        kafka_json,
        output::{Out, join, or_dash, warn},
        partitions,
    },
    placement::leader_zones::LeaderZones,
};

/// How long, and how often, the metadata is polled for the result of an election.
const RESULT_TIMEOUT: Duration = Duration::from_secs(5);
const RESULT_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(crate) struct Elect {
    #[command(flatten)]
    scope: ElectionScope,
    /// For leaderless partitions, compare the replicas, elect one that may be incomplete and lose the
    /// records that it lacks; takes effect only with --execute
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
pub(crate) struct Row {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) leader: Option<i32>,
    pub(crate) replicas: Vec<i32>,
    /// The replicas that the election can choose from.
    pub(crate) candidates: Vec<i32>,
    /// The state of each replica, for an unclean election on a cluster that reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) evidence: Option<Vec<ReplicaReport>>,
}

impl Row {
    fn name(&self) -> Partition {
        Partition::new(self.topic.as_str(), self.partition)
    }
}

pub(crate) async fn run(args: &Elect, client: &Client, out: &mut Out) -> Result<(), Failure> {
    let mut rows = plan(args, client).await?;
    if rows.is_empty() {
        if out.is_json() {
            return out.json(&rows);
        }
        let leader = if args.unclean { "a leader" } else { "its preferred leader" };
        return out.note(&format!("No election is needed: every selected partition has {leader}."));
    }
    if args.unclean {
        match compare_replicas(&mut rows, client).await {
            Ok(report) => {
                for omission in problem::omissions(&report) {
                    warn(&omission);
                }
                evidence::print(&report.partitions, out)?;
                out.note(evidence::ELECTION_RULE)?;
            }
            Err(warning) => warn(&warning),
        }
    }
    if args.execute || !(args.unclean || args.dry_run) {
        let partitions: Vec<_> = rows.iter().map(Row::name).collect();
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
         records that it lacks are permanently lost, even acknowledged ones. If they include a \
         transaction's marker, 'ottla txn list --hanging' shows it afterwards."
    } else {
        "Dry run: nothing changed. Run the command without --dry-run to elect the candidates."
    })
}

/// Adds the state of each replica to the rows of an unclean election, and returns the report. The
/// election does not depend on it, so the error is only a warning.
pub(crate) async fn compare_replicas(rows: &mut [Row], client: &Client) -> Result<Report, String> {
    let warning = |cause: &str| format!("cannot compare the end offsets of the replicas: {cause}");
    let partitions: Vec<_> = rows.iter().map(Row::name).collect();
    let report = request::describe(client, &partitions).await;
    let report = report
        .map_err(|error| warning(&error.to_string()))?
        .ok_or_else(|| warning("the broker does not report them, and may elect any candidate"))?;
    let reported = report.partitions.iter();
    let replicas: BTreeMap<_, _> = reported
        .map(|it| (Partition::new(it.topic.as_str(), it.partition), &it.replicas))
        .collect();
    for (row, partition) in rows.iter_mut().zip(&partitions) {
        row.evidence = replicas.get(partition).map(|&replicas| replicas.clone());
        // A node whose disk is missing can lead with the empty log that replaces it.
        for replica in row.evidence.iter().flatten() {
            let node = replica.node.cast_signed();
            if !replica.fenced && replica.log.is_some() && !row.candidates.contains(&node) {
                row.candidates.push(node);
            }
        }
    }
    Ok(report)
}

/// The leader of a partition that was leaderless, once the metadata shows it.
pub(crate) async fn new_leader(partition: &Partition, client: &Client) -> Option<i32> {
    let poll = async {
        loop {
            let topic = client.describe_topics(&[partition.topic.to_string()]).await.ok()?.pop()?;
            let found = topic.partitions.iter().find(|it| it.partition == partition.partition)?;
            if found.leader >= 0 {
                return Some(found.leader);
            }
            sleep(RESULT_INTERVAL).await;
        }
    };
    timeout(RESULT_TIMEOUT, poll).await.ok()?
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
    let mut rows = needed(&topics, args.unclean, client).await?;
    rows.retain(|row| args.scope.all || selected.contains(&row.name()));
    Ok(rows)
}

/// The partitions that need an election, of these topics or, if there are none, of all.
pub(crate) async fn needed(
    topics: &[String],
    unclean: bool,
    client: &Client,
) -> Result<Vec<Row>, ClientError> {
    let brokers = client.describe_all_brokers().await?;
    let online: Vec<_> = brokers.iter().filter(|it| !it.fenced).map(|it| it.node).collect();
    let topics = client.describe_topics(topics).await?;
    let (mut zones, mut pinned) = (LeaderZones::default(), BTreeSet::<Partition>::new());
    if !unclean {
        let names: Vec<String> = topics.iter().map(|topic| topic.name.to_string()).collect();
        zones = LeaderZones::read(client, &brokers, names).await?;
    }
    if !zones.by_topic.is_empty() {
        let pins = client.list_pins().await?.unwrap_or_default();
        pinned.extend(pins.into_iter().map(|pin| pin.partition));
    }
    let mut rows = Vec::new();
    for (number, topic) in topics.into_iter().enumerate() {
        let in_zones = zones.nodes(number, &brokers);
        for partition in topic.partitions {
            let is_pinned =
                pinned.contains(&Partition::new(topic.name.clone(), partition.partition));
            let in_zones: &[i32] = if is_pinned { &[] } else { &in_zones };
            if let Some(candidates) = candidates(&partition, &online, in_zones, unclean) {
                rows.push(Row {
                    topic: topic.name.to_string(),
                    partition: partition.partition,
                    leader: Some(partition.leader).filter(|leader| *leader >= 0),
                    replicas: partition.replicas,
                    candidates,
                    evidence: None,
                });
            }
        }
    }
    Ok(rows)
}

/// The replicas that could become the leader, or `None` if the partition needs no election.
/// `in_zones` are the nodes in its leader zones.
fn candidates(
    partition: &PartitionDescription,
    online: &[i32],
    in_zones: &[i32],
    unclean: bool,
) -> Option<Vec<i32>> {
    let is_online = |node: &i32| online.contains(node) && !partition.offline.contains(node);
    let replicas = partition.replicas.iter().copied();
    if unclean {
        return (partition.leader < 0).then(|| replicas.filter(is_online).collect());
    }
    let in_zone = partition.replicas.iter().find(|node| in_zones.contains(node));
    let preferred = in_zone.or(partition.replicas.first()).copied();
    let ready = preferred.filter(|node| is_online(node) && partition.isr.contains(node));
    (preferred != Some(partition.leader)).then(|| ready.into_iter().collect())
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
            candidates(&partition, &[1, 2, 3], &[], unclean)
        };
        assert_eq!(of(1, &[1, 2], false), None);
        assert_eq!(of(2, &[1, 2], false), Some(vec![1]));
        assert_eq!(of(2, &[2], false), Some(vec![]));
        assert_eq!(of(2, &[2], true), None);
        assert_eq!(of(-1, &[], true), Some(vec![1, 2]));
    }
}
