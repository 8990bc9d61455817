//! `List` and `Describe`: combines the metadata with the nodes' reports.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::BoxFuture;
use ottla_core::{
    base::{NodeId, TopicPartition},
    link::{
        Link, LinkId, MirrorState, MirrorTopic, Phase,
        admin::{
            AdminError, LinkState, LinkStatus, PartitionState, PartitionStatus, Problem,
            TopicStatus,
        },
    },
};
use tokio::time::Instant;

use super::{
    Admin, SOURCE, Selection,
    peers::{Gathered, Query, Totals},
    problem, some_of,
};
use crate::sync::PartitionStates;

impl Admin {
    pub(super) async fn list(&self, notes: &[Problem], deadline: Instant) -> Vec<LinkStatus> {
        if self.links().links.is_empty() {
            return Vec::new();
        }
        let gathered = self.gather(Query::Totals, deadline).await;
        let links = self.links();
        let selections = links.links.keys().filter_map(|id| Selection::new(&links, *id, &[]).ok());
        let summarize = |selection: Selection| {
            let totals = gathered.totals.get(&selection.link.id).copied().unwrap_or_default();
            let mut status = summary(&selection, totals, &gathered);
            status.problems.extend(self.leaderless(&selection.topics));
            status.problems.extend_from_slice(notes);
            status
        };
        let mut statuses: Vec<_> = selections.map(summarize).collect();
        statuses.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));
        statuses
    }

    pub(super) async fn describe(
        &self,
        link: LinkId,
        deadline: Instant,
    ) -> Result<LinkStatus, AdminError> {
        let gathered = self.gather(Query::Partitions(link), deadline).await;
        let selection = self.select(link, &[])?;
        let topics = self.topic_statuses(&selection, &gathered);
        let totals = Totals::of(topics.iter().flat_map(|topic| &topic.partitions));
        let mut status = LinkStatus { topics, ..summary(&selection, totals, &gathered) };
        status.problems.extend(self.leaderless(&selection.topics));
        Ok(status)
    }

    /// One status for each selected topic, in the same order.
    pub(super) fn topic_statuses(
        &self,
        selection: &Selection,
        gathered: &Gathered,
    ) -> Vec<TopicStatus> {
        let status = |topic: &Arc<MirrorTopic>| {
            topic_status(&selection.link, topic, &self.leaders(topic), gathered)
        };
        selection.topics.iter().map(status).collect()
    }

    fn leaders(&self, topic: &MirrorTopic) -> Vec<Option<NodeId>> {
        let local = self.environment.node.topic(&topic.name).filter(|local| local.id == topic.id);
        local.into_iter().flat_map(|local| local.leaders).map(|(leader, _)| leader).collect()
    }

    fn leaderless(&self, topics: &[Arc<MirrorTopic>]) -> Option<Problem> {
        let read_only = topics.iter().filter(|topic| topic.state != MirrorState::Promoted);
        let affected = read_only.filter(|topic| self.leaders(topic).contains(&None));
        let names: Vec<_> = affected.map(|topic| &*topic.name).collect();
        let message = format!(
            "partitions of {} have no local leader, so they are not copied and their lag is \
             unknown; start a node that has a replica",
            some_of(&names)
        );
        (!names.is_empty()).then(|| problem("cluster", message))
    }
}

impl PartitionStates for Admin {
    fn copying(&self, link: LinkId, deadline: Instant) -> BoxFuture<'_, BTreeSet<TopicPartition>> {
        Box::pin(async move {
            let gathered = self.gather(Query::Partitions(link), deadline).await;
            let Ok(selection) = self.select(link, &[]) else { return BTreeSet::new() };
            let statuses = self.topic_statuses(&selection, &gathered);
            let copying = selection.topics.iter().zip(statuses).flat_map(|(topic, status)| {
                let partitions = status.partitions.into_iter();
                partitions
                    .filter(|one| one.state == PartitionState::Copying)
                    .map(|one| TopicPartition { topic: topic.id, partition: one.partition.into() })
            });
            copying.collect()
        })
    }
}

fn topic_status(
    link: &Link,
    topic: &MirrorTopic,
    leaders: &[Option<NodeId>],
    gathered: &Gathered,
) -> TopicStatus {
    let partitions = (0..).zip(&topic.partitions).map(|(index, partition)| {
        let leader = leaders.get(index as usize).copied().flatten();
        let reported = leader.and_then(|node| gathered.partitions.get(&(topic.id, index, node)));
        let reported = reported.cloned().unwrap_or_default();
        // A leader's report may predate the partition's phase.
        let status = match partition.phase {
            Phase::Writable { .. } => {
                PartitionStatus { state: PartitionState::Promoted, ..PartitionStatus::default() }
            }
            Phase::Stopping { .. } => {
                PartitionStatus { state: PartitionState::Promoting, ..reported }
            }
            Phase::Copying if link.is_paused && reported.state != PartitionState::Stopped => {
                PartitionStatus { state: PartitionState::Paused, ..reported }
            }
            Phase::Copying => reported,
        };
        PartitionStatus { partition: index, leader: leader.map(|node| node.0), ..status }
    });
    TopicStatus {
        name: topic.name.to_string(),
        source_name: topic.source_name.to_string(),
        state: topic.state,
        partitions: partitions.collect(),
    }
}

/// The link's status without its topics.
fn summary(
    Selection { link, topics }: &Selection,
    totals: Totals,
    gathered: &Gathered,
) -> LinkStatus {
    let round = gathered.rounds.get(&link.id).cloned().unwrap_or_default();
    let mut problems = [round.problems, gathered.problems.clone()].concat();
    if link.spec.topics.include.is_empty() && link.spec.schemas_topic.is_none() && !link.is_cut_over
    {
        let message = "selects no topic; if a failback was interrupted, run the same `ottla link \
                       create --failback` again";
        problems.push(problem("link", message));
    }
    let is_promoted = topics.iter().all(|topic| topic.state == MirrorState::Promoted);
    let is_degraded = totals.stopped > 0 || problems.iter().any(|one| one.subject == SOURCE);
    let state = match (link.is_cut_over, link.is_paused) {
        (true, _) if is_promoted => LinkState::Promoted,
        (true, _) => LinkState::Promoting,
        (false, true) => LinkState::Paused,
        (false, false) if is_degraded => LinkState::Degraded,
        (false, false) => LinkState::Active,
    };
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    LinkStatus {
        spec: link.spec.clone(),
        secret_keys: link.secret_keys.clone(),
        source_cluster_id: link.source_cluster_id.clone(),
        created_ms: link.created_ms,
        state,
        topic_count: count(topics.len()),
        partition_count: count(topics.iter().map(|topic| topic.partitions.len()).sum()),
        stopped_partitions: totals.stopped,
        lag_records: totals.lag_records,
        lag_ms: totals.lag_ms,
        synced_ms: round.synced_ms,
        problems,
        topics: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::tests::fixtures::*;

    #[test]
    fn only_the_current_leader_reports_a_partition() {
        let topic = mirror(1, "orders", 3);
        let mut gathered = Gathered::default();
        for partition in 0..3 {
            let (state, lag_records) = (PartitionState::Copying, Some(5));
            let status = PartitionStatus { partition, state, lag_records, ..Default::default() };
            gathered.partitions.insert((topic.id, partition, NodeId(1)), status);
        }
        let leaders = [Some(NodeId(1)), Some(NodeId(2)), None];
        let status = topic_status(&link(), &topic, &leaders, &gathered);
        let states: Vec<_> = status.partitions.iter().map(|one| one.state).collect();
        assert_eq!(
            states,
            [PartitionState::Copying, PartitionState::Unknown, PartitionState::Unknown]
        );
        assert_eq!(Totals::of(&status.partitions).lag_records, 5);

        let status = topic_status(&link(), &promoted(topic, 9), &leaders, &gathered);
        assert!(status.partitions.iter().all(|one| one.state == PartitionState::Promoted));
        assert_eq!(Totals::of(&status.partitions), Totals::default());
    }

    #[test]
    fn a_cutover_and_a_pause_take_precedence_over_problems() {
        let state = |is_cut_over, is_paused, stopped, topic| {
            let link = Arc::new(Link { is_cut_over, is_paused, ..link() });
            let selection = Selection { link, topics: vec![Arc::new(topic)] };
            summary(&selection, Totals { stopped, ..Totals::default() }, &Gathered::default()).state
        };
        let topic = || mirror(1, "orders", 1);
        assert_eq!(state(false, false, 0, topic()), LinkState::Active);
        assert_eq!(state(false, false, 1, topic()), LinkState::Degraded);
        assert_eq!(state(false, true, 1, topic()), LinkState::Paused);
        assert_eq!(state(true, true, 1, topic()), LinkState::Promoting);
        assert_eq!(state(true, true, 0, promoted(topic(), 0)), LinkState::Promoted);
        assert_eq!(state(false, false, 0, promoted(topic(), 0)), LinkState::Active);
    }
}
