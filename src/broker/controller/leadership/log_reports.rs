//! Handles the brokers' reports about their logs: elects leaders on that [`Evidence`], and lets a
//! follower with the last copy of records take over.
//!
//! State: the reports for each leaderless partition. It is soft, because brokers repeat their reports
//! until a leader is elected. A report counts only in its leader epoch and broker epoch.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use ottla_core::{
    base::{BrokerEpoch, LeaderEpoch, NodeId, TopicPartition},
    config::RepairConfig,
};
use ottla_metadata::{
    Broker, LogReport, LogReports, MetadataImage, Partition, Takeover,
    records::{LeaderChange, PartitionChangeRecord},
};
use tracing::warn;

use super::{
    election::{Change, Rules},
    evidence::{Evidence, Replica},
    resignation::resign,
};
use crate::{
    Decision, View,
    brokers::{RulesByTopic, may_lead, registered},
    draft::Draft,
    wire::former_resignations,
};

/// How long an election waits for replicas that it can do without.
pub(crate) const GRACE_MS: u64 = 3_000;
/// How long a partition may wait for evidence before the controller warns.
const WARN_AFTER_MS: u64 = 10_000;

/// A broker's reports about its logs.
#[derive(Debug, Clone, PartialEq)]
pub struct LogReportsRequest {
    /// The broker.
    pub node: NodeId,
    /// The epoch of its registration.
    pub epoch: BrokerEpoch,
    /// What it reports.
    pub reports: LogReports,
}

/// The reports for leaderless partitions.
#[derive(Debug, Default)]
pub(crate) struct Reports(BTreeMap<TopicPartition, Round>);

/// The reports of one leader epoch.
#[derive(Debug)]
struct Round {
    leader_epoch: LeaderEpoch,
    since_ms: u64,
    /// When the first witness reported, which starts the candidate timeout.
    witnessed_ms: Option<u64>,
    has_warned: bool,
    logs: Vec<(NodeId, BrokerEpoch, LogReport)>,
}

impl Reports {
    pub(crate) fn handle(
        &mut self,
        view: &View<'_>,
        request: LogReportsRequest,
        now_ms: u64,
    ) -> Decision<Result<(), ResponseError>> {
        let LogReportsRequest { node, epoch, reports } = request;
        let broker = match registered(view.image, node.wire(), epoch.0) {
            Ok(broker) => broker,
            Err(error) => return Decision::answer(Err(error)),
        };
        let (mut draft, mut rules) = (Draft::new(view.image), RulesByTopic::default());
        for resignation in former_resignations::in_log_reports(&reports) {
            // The response has no place for the rejection of one resignation.
            let _ = resign(view, &mut draft, &mut rules, broker.id, &resignation);
        }
        for takeover in reports.takeovers {
            if let Some(record) = take_over(draft.image(), takeover, broker.id) {
                draft.add_alone(record);
            }
        }
        let config = view.with_broker_layers(RepairConfig::resolve);
        let timeout_ms = u64::try_from(config.candidate_timeout_ms).ok();
        let mut waiting = Vec::new();
        for log in reports.logs {
            let at = TopicPartition::from(log.partition);
            let rules = rules.of(view, at.topic);
            match self.elect(draft.image(), broker, log, rules, timeout_ms, now_ms) {
                Some(record) => draft.add_alone(record),
                None if self.take_warning(at, now_ms) => waiting.push(at),
                None => {}
            }
        }
        if let Some(at) = waiting.first()
            && let Some(topic) = view.image.topic(at.topic)
        {
            warn!(
                topic = %topic.name, partition = %at.partition, more = waiting.len() - 1,
                "a partition stays leaderless because no available replica is known to have all \
                 committed records. Start its other replicas; `ottla topic damage` shows their logs"
            );
        }
        draft.decide(Ok(()))
    }

    /// What is known about the replicas of a leaderless partition.
    pub(crate) fn evidence(
        &mut self,
        image: &MetadataImage,
        at: TopicPartition,
        partition: &Partition,
        now_ms: u64,
    ) -> Evidence<'_> {
        let round = &*self.round(at, partition, now_ms);
        let candidates = partition.complete_replicas();
        let replica = |(&node, &directory)| {
            // A log on a replacement disk is not the replica that the metadata means.
            let broker = image.broker(node).filter(|broker| broker.has_online(directory));
            let is_current = |epoch| broker.is_some_and(|broker| broker.epoch == epoch);
            let log = round.logs.iter().find(|(of, epoch, _)| *of == node && is_current(*epoch));
            Replica {
                node,
                is_candidate: candidates.contains(&node),
                is_adding: partition.adding_replicas.contains(&node),
                is_gone: broker.is_none(),
                may_lead: may_lead(image, partition, node),
                log: log.map(|(.., log)| log),
            }
        };
        Evidence::new(
            partition.replicas.iter().zip(&partition.directories).map(replica).collect(),
            image.unclean_epoch(at).0,
            now_ms >= round.since_ms + GRACE_MS,
        )
    }

    /// Drops the reports for partitions that have a leader again or were deleted.
    pub(crate) fn retain_leaderless(&mut self, image: &MetadataImage) {
        self.0.retain(|at, _| image.partition(*at).is_some_and(|one| one.leader.is_none()));
    }

    /// Adds a report, and returns the election that it allows.
    fn elect(
        &mut self,
        image: &MetadataImage,
        broker: &Broker,
        log: LogReport,
        rules: Rules,
        candidate_timeout_ms: Option<u64>,
        now_ms: u64,
    ) -> Option<PartitionChangeRecord> {
        let at = log.partition.into();
        let partition = image.partition(at).filter(|partition| {
            partition.leader.is_none()
                && image.installer(at).is_none()
                && partition.leader_epoch.0 == log.leader_epoch
        })?;
        let round = self.round(at, partition, now_ms);
        if !log.has_lost_tail && partition.complete_replicas().contains(&broker.id) {
            round.witnessed_ms.get_or_insert(now_ms);
        }
        let wait = round.witnessed_ms.zip(candidate_timeout_ms);
        let has_timed_out =
            wait.is_some_and(|(since_ms, ms)| now_ms.saturating_sub(since_ms) >= ms);
        round.logs.retain(|(node, ..)| *node != broker.id);
        round.logs.push((broker.id, broker.epoch, log));

        let evidence = self.evidence(image, at, partition, now_ms);
        let complete = evidence.complete();
        let presumed =
            (complete.is_none() && has_timed_out).then(|| evidence.presumed_complete()).flatten();
        let allows_unclean = rules.unclean && !evidence.is_collecting();
        let unclean = || evidence.most_complete().filter(|_| allows_unclean);
        let chosen = Some(complete.or(presumed).or_else(unclean)?);
        if let Some((choice, topic)) = presumed.zip(image.topic(at.topic)) {
            warn!(
                topic = %topic.name, partition = %at.partition, leader = %choice.leader,
                "electing a leader without the other in-sync replicas, because \
                 ottla.election.candidate.timeout.ms has passed. If it lost records without \
                 noticing, they are now missing; check `ottla topic damage` when the others return"
            );
        }
        self.0.remove(&at);
        Change { isr: Vec::new(), chosen, ..Change::of(at, partition, image, rules) }.build()
    }

    fn round(&mut self, at: TopicPartition, partition: &Partition, now_ms: u64) -> &mut Round {
        let leader_epoch = partition.leader_epoch;
        let new = || Round {
            leader_epoch,
            since_ms: now_ms,
            witnessed_ms: None,
            has_warned: false,
            logs: Vec::new(),
        };
        let round = self.0.entry(at).or_insert_with(new);
        if round.leader_epoch != leader_epoch {
            *round = new();
        }
        round
    }

    /// True once for each partition that has waited too long.
    fn take_warning(&mut self, at: TopicPartition, now_ms: u64) -> bool {
        let overdue = self.0.get_mut(&at).filter(|round| now_ms >= round.since_ms + WARN_AFTER_MS);
        overdue.is_some_and(|round| !std::mem::replace(&mut round.has_warned, true))
    }
}

/// Elects an in-sync follower. Of several requests in one leader epoch, only the first succeeds.
fn take_over(
    image: &MetadataImage,
    takeover: Takeover,
    node: NodeId,
) -> Option<PartitionChangeRecord> {
    let at = takeover.partition.into();
    let partition = image.partition(at)?;
    let is_allowed = partition.leader_epoch.0 == takeover.leader_epoch
        && partition.leader.is_some_and(|leader| leader != node)
        && partition.isr.contains(&node)
        && may_lead(image, partition, node);
    let leader = Some(LeaderChange { leader: Some(node.0) });
    is_allowed.then(|| PartitionChangeRecord { leader, ..PartitionChangeRecord::new(at) })
}
