//! Elects partition leaders, and turns a wanted ISR into a change record.
//!
//! The leader is the first of these that is available:
//! 1. The current leader, or else the first ISR member in assignment order. A leader that is shutting
//!    down stays if no other member can take over.
//! 2. If the ISR is empty, an eligible leader replica (ELR).
//! 3. The replica that a comparison of the logs chose (`evidence`). If it may lack committed records,
//!    the election is unclean: it is the only ISR member, and starts in the recovering state.
//!
//! Within steps 1 and 2, a new leader comes from the topic's `zones` if possible.
//!
//! Nothing is committed while the ISR is below `min.insync.replicas`, so a replica that leaves it then
//! joins the ELR (KIP-966). After an unclean shutdown it moves on to the last known ELR.
//!
//! Every change also ends the reassignment that is under way, if all replicas that stay are in sync
//! with it. Where a replica leaves, the leader epoch rises, so that the leader of before stops
//! counting on it.

use std::{collections::BTreeMap, sync::Arc};

use kafka_protocol::{
    ResponseError,
    messages::{
        ElectLeadersRequest, ElectLeadersResponse, TopicName,
        elect_leaders_response::{PartitionResult, ReplicaElectionResult},
    },
};
use ottla_core::base::{NodeId, PartitionIndex, TopicPartition};
use ottla_metadata::{
    Broker, MetadataImage, MinIsr, Partition, Topic, directory,
    records::{LeaderChange, NodeList, PartitionChangeRecord},
};

use crate::{
    Decision, View,
    brokers::{RulesByTopic, may_lead},
    draft::{Draft, Refusal, wire},
    leadership::{evidence::Choice, log_reports::Reports, zones::LeaderZones},
    placement::{directories::without_awaited_disk, reassign::Assignment},
};

/// What is known and wanted of a partition.
pub(crate) struct Change<'a> {
    pub(crate) at: TopicPartition,
    pub(crate) partition: &'a Partition,
    /// Who shall be in sync.
    pub(crate) isr: Vec<NodeId>,
    /// Who shall hold the partition, unless that stays as it is.
    pub(crate) assignment: Option<Assignment>,
    /// A replica that may have lost its tail: out of the ISR and of the eligible leader replicas.
    pub(crate) unclean_shutdown: Option<NodeId>,
    /// What is known of the brokers.
    pub(crate) image: &'a MetadataImage,
    /// A replica that may not lead, whatever is known of its broker.
    pub(crate) barred: Option<NodeId>,
    /// A replica that replaces the leader if it may lead.
    pub(crate) preferred: Option<NodeId>,
    /// What the topic is set to.
    pub(crate) rules: Rules,
    /// The leader says that it has recovered.
    pub(crate) recovered: bool,
    /// The leader if the ISR and the ELR have none.
    pub(crate) chosen: Option<Choice>,
}

/// What elections of a topic go by.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rules {
    /// Whether any replica may lead while none is in sync.
    pub(crate) unclean: bool,
    /// `min.insync.replicas`.
    pub(crate) min_isr: MinIsr,
    /// The zones that are preferred for leaders.
    pub(crate) zones: LeaderZones,
}

impl Rules {
    /// Whether a leader may commit with these in sync, as [`MinIsr::of`] has it.
    fn suffices(&self, isr: &[NodeId], target: &Assignment) -> bool {
        isr.len()
            >= self.min_isr.of_replicas(target.replicas.len().saturating_sub(target.adding.len()))
    }
}

/// The state of a partition after a change.
struct Outcome {
    target: Assignment,
    leader: Option<NodeId>,
    unclean: bool,
    isr: Vec<NodeId>,
    elr: Vec<NodeId>,
    last_known: Vec<NodeId>,
}

impl<'a> Change<'a> {
    /// A look at who should lead, with nothing else wanted.
    pub(crate) fn of(
        at: TopicPartition,
        partition: &'a Partition,
        image: &'a MetadataImage,
        rules: Rules,
    ) -> Self {
        Self {
            at,
            partition,
            isr: partition.isr.to_vec(),
            assignment: None,
            unclean_shutdown: None,
            image,
            barred: None,
            preferred: None,
            rules,
            recovered: false,
            chosen: None,
        }
    }

    /// The record, or `None` if nothing changes.
    pub(crate) fn build(self) -> Option<PartitionChangeRecord> {
        let mut target = self.assignment.clone().unwrap_or_else(|| Assignment::of(self.partition));
        let mut isr = self.isr.clone();
        target.complete(&mut isr);
        let mut outcome = self.elect(target, isr);
        self.keep_candidates(&mut outcome);
        self.record(outcome)
    }

    /// Adds the replicas that left the ISR or the ELR to the last known ELR, while nothing can be
    /// committed without them.
    // Differs from Kafka, which stores only the last leader there. This list is that of KIP-966.
    fn keep_candidates(&self, outcome: &mut Outcome) {
        let Outcome { target, isr, elr, last_known, unclean, .. } = outcome;
        let last_leader = std::mem::take(last_known);
        if !*unclean && !self.rules.suffices(isr, target) {
            *last_known = target.keeping(&self.partition.complete_replicas());
            last_known.retain(|node| {
                !isr.contains(node) && (!elr.contains(node) || last_leader.contains(node))
            });
            last_known.sort_unstable();
        }
    }

    /// Elects a member of the ISR or the ELR, or else the chosen replica, and updates both lists.
    fn elect(&self, mut target: Assignment, mut isr: Vec<NodeId>) -> Outcome {
        let mut elr = self.eligible(&target, &isr);
        let chosen = self.chosen.filter(|choice| self.is_acceptable(choice.leader));
        let choice = self.complete_replica(&target, &isr, &elr).or(chosen);
        // Its logs are incomplete, and a leader would remove the rest from the object store.
        let compares = self.image.is_comparing(self.at);
        let choice = choice.filter(|_| compares || !self.image.is_restoring(self.at));
        let Some(Choice { leader, is_unclean: unclean }) = choice else {
            let known = target.keeping(&self.partition.last_known_elr);
            let last_known = if isr.is_empty() { self.last_known(&target, known) } else { known };
            return Outcome { target, leader: None, unclean: false, isr, elr, last_known };
        };
        if unclean {
            (isr, elr) = (vec![leader], Vec::new());
        } else if isr.is_empty() {
            isr = vec![leader];
            elr.retain(|node| *node != leader);
        }
        target.complete(&mut isr);
        elr = target.keeping(&elr);
        if self.rules.suffices(&isr, &target) {
            // The minimum was lowered meanwhile: this one commits without the others.
            elr.clear();
        }
        // After a quorum recovery it leads once it reports that it has the object store's records.
        let leader = (!compares).then_some(leader);
        Outcome { target, leader, unclean, isr, elr, last_known: Vec::new() }
    }

    fn record(&self, outcome: Outcome) -> Option<PartitionChangeRecord> {
        let Outcome { target, leader, unclean, isr, elr, last_known } = outcome;
        let before = self.partition;
        let mut record = PartitionChangeRecord::new(self.at);
        let list = |nodes: &[NodeId]| nodes.iter().copied().collect::<NodeList>();
        record.isr = (*isr != *before.isr).then(|| list(&isr));
        record.eligible_leader_replicas =
            (*elr != *before.eligible_leader_replicas).then(|| list(&elr));
        record.last_known_elr = (*last_known != *before.last_known_elr).then(|| list(&last_known));
        let someone_leaves = before.replicas.iter().any(|node| !target.replicas.contains(node));
        if leader != before.leader || someone_leaves {
            record.leader = Some(LeaderChange { leader: leader.map(|leader| leader.0) });
        }
        if unclean {
            record.leader_recovery_state = Some(1);
        } else if self.recovered && before.recovering {
            record.leader_recovery_state = Some(0);
        }
        reassigned(&mut record, before, &target);
        (record != PartitionChangeRecord::new(self.at)).then_some(record)
    }

    /// Who is to lead once nobody is known to hold all that is committed: the leader that is lost.
    /// Where it was lost earlier, as it was shutting down, or its replica was taken away since, that
    /// is the last one that was known to.
    fn last_known(&self, target: &Assignment, known: Vec<NodeId>) -> Vec<NodeId> {
        let Partition { leader, isr, eligible_leader_replicas: elr, .. } = self.partition;
        match (leader, &**isr, &**elr) {
            (Some(leader), ..) => target.keeping(&[*leader]),
            (None, [last], []) | (None, [], [last]) if known.is_empty() => target.keeping(&[*last]),
            _ => known,
        }
    }

    fn eligible(&self, target: &Assignment, isr: &[NodeId]) -> Vec<NodeId> {
        if self.rules.suffices(isr, target) {
            return Vec::new();
        }
        let Partition { isr: was, eligible_leader_replicas: elr, .. } = self.partition;
        let had = |node: &&NodeId| was.contains(node) || elr.contains(node);
        let keeps = |node: &&NodeId| !isr.contains(node) && self.unclean_shutdown != Some(**node);
        target.replicas.iter().filter(had).filter(keeps).copied().collect()
    }

    /// The leader from the ISR, or from the ELR if the ISR is empty.
    fn complete_replica(
        &self,
        target: &Assignment,
        isr: &[NodeId],
        elr: &[NodeId],
    ) -> Option<Choice> {
        let members = if isr.is_empty() { elr } else { isr };
        let valid = |node: &NodeId| members.contains(node) && self.is_acceptable(*node);
        let replicas = || target.replicas.iter().copied();
        let leader = self
            .preferred
            .filter(valid)
            .or(self.partition.leader.filter(valid))
            .or_else(|| self.rules.zones.first_of(self.image, self.at, replicas().filter(valid)))
            .or_else(|| replicas().find(valid))
            .or(self.partition.leader.filter(|node| isr.contains(node) && self.may_stay(*node)))?;
        Some(Choice { leader, is_unclean: false })
    }

    fn is_acceptable(&self, node: NodeId) -> bool {
        self.barred != Some(node) && may_lead(self.image, self.partition, node)
    }

    /// Whether a leader that is about to go may lead until it goes, as nobody else can.
    fn may_stay(&self, leader: NodeId) -> bool {
        let directory = self.partition.directory(leader);
        let serves = |broker: &Arc<Broker>| {
            !broker.fenced && directory.is_some_and(|directory| broker.has_online(directory))
        };
        self.barred != Some(leader) && self.image.broker(leader).is_some_and(serves)
    }
}

/// The replica that `record` makes the leader, at once or after a comparison with the object store.
fn elected(image: &MetadataImage, record: &PartitionChangeRecord) -> Option<NodeId> {
    let compares = record.isr.as_ref().filter(|_| image.is_comparing(record.partition()));
    let leader = record.leader.and_then(|change| change.leader);
    leader.or_else(|| compares?.nodes.first().copied()).map(NodeId)
}

/// What `record` must say where `target` is another assignment than that of before.
fn reassigned(record: &mut PartitionChangeRecord, before: &Partition, target: &Assignment) {
    let list = |nodes: &[NodeId]| nodes.iter().copied().collect::<NodeList>();
    if *target.replicas != *before.replicas {
        record.replicas = Some(list(&target.replicas));
        let directory = |node: &NodeId| before.directory(*node).unwrap_or(directory::UNASSIGNED);
        record.directories = Some(target.replicas.iter().map(directory).collect());
    }
    if *target.adding != *before.adding_replicas {
        record.adding_replicas = Some(list(&target.adding));
    }
    if *target.removing != *before.removing_replicas {
        record.removing_replicas = Some(list(&target.removing));
    }
    if target.is_balancing != before.is_balancing {
        record.balancing = Some(target.is_balancing);
    }
}

/// Which leader an operator asks for, with Kafka's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wanted {
    /// The preferred leader (`zones`), if it is in sync.
    Preferred,
    /// Any replica, where there is no leader.
    Unclean,
}

/// Elects leaders as an operator asks, each partition by itself. Where none are named, all of the
/// cluster, and those are left out of the answer that need no other leader.
pub(crate) fn elect(
    view: &View<'_>,
    request: ElectLeadersRequest,
    reports: &mut Reports,
    now_ms: u64,
) -> Decision<ElectLeadersResponse> {
    let wanted = match request.election_type {
        0 => Wanted::Preferred,
        1 => Wanted::Unclean,
        _ => {
            let code = ResponseError::InvalidRequest.code();
            return Decision::answer(ElectLeadersResponse::default().with_error_code(code));
        }
    };
    let mut draft = Draft::new(view.image);
    let rules = RulesByTopic::default();
    let mut election = Election { view, wanted, draft: &mut draft, rules, reports, now_ms };
    let mut results = BTreeMap::<TopicName, Vec<PartitionResult>>::new();
    match request.topic_partitions {
        None => {
            for topic in view.image.topics() {
                for index in topic.partitions.keys() {
                    let result = election_result(*index, &election.elect_one(Some(topic), *index));
                    if result.error_code != ResponseError::ElectionNotNeeded.code() {
                        let name = TopicName(topic.name.to_string().into());
                        results.entry(name).or_default().push(result);
                    }
                }
            }
        }
        Some(asked) => {
            for topic in asked {
                let found = view.image.topic_by_name(topic.topic.as_str());
                let results = results.entry(topic.topic.clone()).or_default();
                for index in topic.partitions.into_iter().map(PartitionIndex) {
                    results.push(election_result(index, &election.elect_one(found, index)));
                }
            }
        }
    }
    let mut response = ElectLeadersResponse::default();
    let early = ResponseError::RequestTimedOut.code();
    if results.values().flatten().any(|result| result.error_code == early) {
        // Nothing is elected, so that the broker can repeat the whole request.
        for result in results.values_mut().flatten().filter(|result| result.error_code == 0) {
            result.error_code = early;
        }
        (draft, response.error_code) = (Draft::new(view.image), early);
    }
    let results = results.into_iter().map(|(topic, partitions)| {
        ReplicaElectionResult::default().with_topic(topic).with_partition_result(partitions)
    });
    draft.decide(response.with_replica_election_results(results.collect()))
}

fn election_result(index: PartitionIndex, result: &Result<(), Refusal>) -> PartitionResult {
    let (code, message) = wire(result);
    PartitionResult::default()
        .with_partition_id(index.0)
        .with_error_code(code)
        .with_error_message(message)
}

/// Elects leaders for those of `partitions` that have none and may have one, and up to `max`. Returns
/// how many.
pub(crate) fn lead_again(
    view: &View<'_>,
    draft: &mut Draft,
    partitions: impl Iterator<Item = TopicPartition>,
    max: usize,
) -> usize {
    let image = draft.image().clone();
    let view = view.at(&image);
    let mut rules = RulesByTopic::default();
    let records = partitions.filter_map(|at| {
        let partition = image.partition(at).filter(|partition| partition.leader.is_none())?;
        let record = Change::of(at, partition, &image, rules.of(&view, at.topic)).build()?;
        elected(&image, &record).map(|_| record)
    });
    records.take(max).map(|record| draft.add_alone(record)).count()
}

struct Election<'a> {
    view: &'a View<'a>,
    wanted: Wanted,
    draft: &'a mut Draft,
    rules: RulesByTopic,
    /// The reported logs, for unclean elections.
    reports: &'a mut Reports,
    now_ms: u64,
}

impl Election<'_> {
    fn elect_one(&mut self, topic: Option<&Topic>, index: PartitionIndex) -> Result<(), Refusal> {
        let unknown = ResponseError::UnknownTopicOrPartition;
        let topic = topic.ok_or(unknown)?;
        let at = TopicPartition { topic: topic.id, partition: index };
        // As it is after the elections before it: a partition may be named twice.
        let image = self.draft.image();
        let partition = image.partition(at).ok_or(unknown)?;
        let rules = self.rules.of(self.view, at.topic);
        let preferred = rules.zones.preferred_leader(image, at, partition);
        let (needless, unavailable) = match self.wanted {
            Wanted::Preferred => {
                (partition.leader == preferred, ResponseError::PreferredLeaderNotAvailable)
            }
            Wanted::Unclean => {
                (partition.leader.is_some(), ResponseError::EligibleLeadersNotAvailable)
            }
        };
        if needless {
            return Err(ResponseError::ElectionNotNeeded.into());
        }
        if image.awaits_installer(at) {
            let message = "The partition is being restored from the object store, and no election \
                           can override that.";
            return Err(Refusal::new(unavailable, message));
        }
        let is_unclean = self.wanted == Wanted::Unclean;
        let (reports, now_ms) = (&mut *self.reports, self.now_ms);
        if is_unclean && reports.evidence(image, at, partition, now_ms).is_collecting() {
            return Err(ResponseError::RequestTimedOut.into());
        }
        let mut elect = |partition: &Partition| {
            let chosen = if is_unclean {
                reports.evidence(image, at, partition, now_ms).most_complete()
            } else {
                None
            };
            let change =
                Change { preferred, chosen, ..Change::of(at, partition, image, rules.clone()) };
            change.build().filter(|record| {
                let leader = elected(image, record);
                leader.is_some() && (is_unclean || leader == preferred)
            })
        };
        // If no other replica is online, an unclean election stops waiting for a missing disk.
        let record = elect(partition).or_else(|| {
            let released = without_awaited_disk(partition).filter(|_| is_unclean)?;
            let mut record = elect(&released)?;
            record
                .directories
                .get_or_insert_with(|| released.directories.iter().copied().collect());
            Some(record)
        });
        self.draft.add_alone(record.ok_or(unavailable)?);
        Ok(())
    }
}
