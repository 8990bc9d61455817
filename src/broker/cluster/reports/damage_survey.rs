//! Builds a damage [`Report`] from the metadata and the replica states of all nodes.
//!
//! Invariant: a node that does not respond is named in the report, and is requested only once.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use futures::future::join_all;
use ottla_core::base::{NodeId, Offset, TopicPartition};
use ottla_metadata::{MetadataImage, Topic};
use tokio::time::Instant;

use super::damage::{
    DamageReport, LogReport, PARTITIONS_MAX, PartitionReport, ReplicaReport, Report, UncheckedNode,
};
use crate::{REPLICA_STATES_MAX, ReplicaCalls, ReplicaState};

/// The partitions to request from each node. `None` selects all replicas with a problem.
type Queries = BTreeMap<NodeId, Option<Vec<TopicPartition>>>;

pub struct DamageSurvey<'a> {
    replicas: &'a Arc<ReplicaCalls>,
    image: &'a MetadataImage,
    deadline: Instant,
    states: BTreeMap<(TopicPartition, NodeId), ReplicaState>,
    report: Report,
}

impl<'a> DamageSurvey<'a> {
    pub fn new(
        replicas: &'a Arc<ReplicaCalls>,
        image: &'a MetadataImage,
        deadline: Instant,
    ) -> Self {
        let report =
            Report { repair_enabled: true, elections_compare_logs: true, ..Report::default() };
        Self { replicas, image, deadline, states: BTreeMap::new(), report }
    }

    /// Reports the partitions with a problem, of one topic or of all that are visible.
    pub async fn problems(
        mut self,
        topic: Option<&Topic>,
        is_visible: impl Fn(&str) -> bool,
    ) -> Report {
        let image = self.image;
        // Naming a topic's partitions saves each node a scan of all its replicas.
        let queries = match topic.filter(|topic| topic.partitions.len() < REPLICA_STATES_MAX) {
            Some(topic) => self.queries(partition_ids(topic)),
            None => {
                let nodes = image.brokers().map(|broker| broker.id);
                nodes.filter(|id| image.replica_count(*id) > 0).map(|id| (id, None)).collect()
            }
        };
        // The other half of the time is for the intact replicas of the partitions that are found.
        let now = Instant::now();
        self.collect(queries, now + self.deadline.saturating_duration_since(now) / 2).await;

        let impaired = self.states.values().filter(|state| is_impaired(state));
        let mut found: BTreeSet<_> = impaired.map(|state| state.id).collect();
        found.retain(|id| topic.is_none_or(|topic| topic.id == id.topic));
        let mut leaderless = Vec::new();
        for topic in topic.map_or_else(|| image.topics().collect(), |topic| vec![topic]) {
            let ids = partition_ids(topic).zip(topic.partitions.values());
            let ids = ids.filter(|(id, one)| one.leader.is_none() && !found.contains(id));
            leaderless.extend(ids.map(|(id, _)| id));
        }
        // Damage comes first, because other commands list the leaderless partitions too.
        let mut selected = Vec::new();
        for id in found.into_iter().chain(leaderless) {
            let Some(topic) = image.topic(id.topic) else { continue };
            if !is_visible(&topic.name) {
                self.report.hidden_partitions += 1;
            } else if selected.len() < PARTITIONS_MAX {
                selected.push(id);
            } else {
                self.report.truncated = true;
            }
        }
        self.describe(&selected).await
    }

    /// Reports every replica of these partitions.
    pub async fn describe(mut self, ids: &[TopicPartition]) -> Report {
        let queries = self.queries(ids.iter().copied());
        self.collect(queries, self.deadline).await;
        let mut partitions: Vec<_> = ids.iter().filter_map(|id| self.partition(*id)).collect();
        partitions.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        Report { partitions, ..self.report }
    }

    /// The queries for those replicas of the partitions that are still unknown.
    fn queries(&self, ids: impl Iterator<Item = TopicPartition>) -> Queries {
        let mut queries = Queries::new();
        for id in ids {
            let Some(partition) = self.image.partition(id) else { continue };
            for &node in &partition.replicas {
                if !self.states.contains_key(&(id, node)) {
                    queries.entry(node).or_default().get_or_insert_default().push(id);
                }
            }
        }
        for unchecked in &self.report.unchecked_nodes {
            queries.remove(&NodeId(unchecked.node));
        }
        queries
    }

    async fn collect(&mut self, queries: Queries, deadline: Instant) {
        let replicas = self.replicas;
        let calls = queries.into_iter().map(|(node, ids)| async move {
            (node, replicas.replica_states(node, ids, deadline).await)
        });
        for (node, result) in join_all(calls).await {
            match result {
                Ok(states) => {
                    self.report.truncated |= states.len() >= REPLICA_STATES_MAX;
                    self.states.extend(states.into_iter().map(|state| ((state.id, node), state)));
                }
                Err(error) => {
                    let unchecked = UncheckedNode { node: node.0, reason: error.to_string() };
                    self.report.unchecked_nodes.push(unchecked);
                }
            }
        }
    }

    fn partition(&self, id: TopicPartition) -> Option<PartitionReport> {
        let (topic, partition) = (self.image.topic(id.topic)?, self.image.partition(id)?);
        let replica = |&node: &NodeId| {
            let broker = self.image.broker(node);
            let disk = broker.zip(partition.directory(node));
            ReplicaReport {
                node: node.0,
                was_in_sync: partition.complete_replicas().contains(&node),
                fenced: !broker.is_some_and(|broker| broker.is_active()),
                disk_offline: disk.is_some_and(|(broker, directory)| !broker.has_online(directory)),
                log: self.states.get(&(id, node)).map(log_report),
            }
        };
        let replicas: Vec<_> = partition.replicas.iter().map(replica).collect();
        let is_awaited = |replica: &&ReplicaReport| {
            let is_unavailable = replica.fenced || replica.disk_offline || replica.log.is_none();
            partition.leader.is_none() && replica.was_in_sync && is_unavailable
        };
        Some(PartitionReport {
            topic: topic.name.to_string(),
            partition: id.partition.0,
            leader: partition.leader.map(|leader| leader.0),
            waiting_for: replicas.iter().filter(is_awaited).map(|replica| replica.node).collect(),
            restoring: self.image.awaits_installer(id),
            restored_by: self.image.installer(id).map(|node| node.0),
            replicas,
        })
    }
}

fn partition_ids(topic: &Topic) -> impl Iterator<Item = TopicPartition> {
    topic.partitions.keys().map(|&partition| TopicPartition { topic: topic.id, partition })
}

const fn is_impaired(state: &ReplicaState) -> bool {
    !state.damaged.is_empty() || state.lost_tail.is_some() || state.conflict.is_some()
}

fn log_report(state: &ReplicaState) -> LogReport {
    let numbers = |range: &Range<Offset>| range.start.0..range.end.0;
    let damaged = state.damaged.iter();
    LogReport {
        start_offset: state.log_start_offset.0,
        end_offset: state.log_end_offset.0,
        high_watermark: state.high_watermark.0,
        leader_epoch: state.last_epoch.map(|epoch| epoch.0),
        damaged: damaged
            .map(|(range, cause)| DamageReport { offsets: numbers(range), cause: cause.clone() })
            .collect(),
        repairing: state.is_repairing,
        lost_tail: state.lost_tail.map(|reached| reached.0),
        conflict: state.conflict.as_ref().map(numbers),
    }
}
