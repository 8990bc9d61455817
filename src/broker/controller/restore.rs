//! Restores from the object store: creates a restored topic, finds a replica to install each
//! partition's history, and elects that replica afterwards.
//!
//! A restored cluster keeps its former assignments, although none of those brokers is registered. A
//! broker that joins without replicas takes the place of one that is absent. The balancer replaces
//! the other absent replicas once their partitions have a leader.

use std::collections::BTreeMap;

use kafka_protocol::{
    ResponseError,
    messages::{
        TopicName,
        create_topics_request::{CreatableTopic, CreatableTopicConfig},
    },
};
use ottla_core::base::{BrokerEpoch, LeaderEpoch, NodeId, TopicId, TopicPartition};
use ottla_limits::quota::MutationQuota;
use ottla_metadata::{
    MetadataImage, Record, directory, is_internal,
    records::{LeaderChange, NodeList, PartitionChangeRecord, PartitionRecord},
    remote,
    restore::{OnDamage, Restore, RestoredTopic},
};
use rand::Rng;
use tracing::info;

use super::{
    Decision, Refusal, View,
    brokers::{may_lead, registered},
    draft::Draft,
    leadership::upkeep::is_drained,
    principals::tenants::{Author, PartitionUsage},
    topics::plan_topic,
};

const CHECK_INTERVAL_MS: u64 = 500;
/// How long after the last broker joined a partition waits for one of its own replicas.
pub(super) const JOIN_GRACE_MS: u64 = 30_000;

/// A step of a restore from the object store.
#[derive(Debug, Clone, PartialEq)]
pub enum RestoreStep {
    /// Creates a topic whose partitions wait for their history.
    Create {
        /// The topic.
        topic: RestoredTopic,
        /// Whether only to check the step.
        validate_only: bool,
    },
    /// Lets the restore of a topic skip damaged objects.
    AcceptLoss {
        /// The topic.
        topic: TopicId,
        /// Whether only to check the step.
        validate_only: bool,
    },
    /// Elects a broker for the partitions whose history it has installed durably.
    Installed {
        /// The broker.
        node: NodeId,
        /// The epoch of its registration.
        epoch: BrokerEpoch,
        /// The partitions.
        partitions: Vec<TopicPartition>,
    },
}

pub(super) fn decide(
    view: &View<'_>,
    step: &RestoreStep,
    rng: &mut dyn Rng,
) -> Decision<Result<(), Refusal>> {
    let mut draft = Draft::within_budgets(view);
    let (result, validate_only) = match step {
        RestoreStep::Create { topic, validate_only } => {
            (plan(view, topic, rng).and_then(|records| draft.add(records)), *validate_only)
        }
        RestoreStep::AcceptLoss { topic, validate_only } => {
            accept_loss(&mut draft, *topic);
            (Ok(()), *validate_only)
        }
        RestoreStep::Installed { node, epoch, partitions } => {
            if let Err(error) = registered(view.image, node.wire(), epoch.0) {
                return Decision::answer(Err(error.into()));
            }
            partitions.iter().for_each(|at| elect(&mut draft, *at, *node));
            (Ok(()), false)
        }
    };
    if validate_only || result.is_err() { Decision::answer(result) } else { draft.decide(result) }
}

/// Does nothing if the report is late or its broker is fenced. The broker repeats it.
fn elect(draft: &mut Draft, at: TopicPartition, node: NodeId) {
    let image = draft.image();
    let can_lead = image.partition(at).is_some_and(|it| may_lead(image, it, node));
    if can_lead && image.may_install(at, node) {
        let mut record = PartitionChangeRecord::new(at);
        record.isr = Some([node].into_iter().collect());
        record.leader = Some(LeaderChange { leader: Some(node.0) });
        if image.is_comparing(at) {
            // The others have not been compared with the object store.
            record.eligible_leader_replicas = Some(NodeList::default());
            record.last_known_elr = Some(NodeList::default());
        }
        draft.add_alone(record);
    }
}

fn accept_loss(draft: &mut Draft, topic: TopicId) {
    let image = draft.image().clone();
    let is_waiting = |at: &TopicPartition| image.on_damage(*at) == Some(OnDamage::Wait);
    for at in image.restores().filter(|at| at.topic == topic).filter(is_waiting) {
        let mut record = PartitionChangeRecord::new(at);
        let restore = Restore { on_damage: OnDamage::Skip, compares: image.is_comparing(at) };
        record.leader_recovery_state = Some(restore.leader_recovery_state());
        // Replicas that installed different records must not add their markers in the same epoch.
        record.leader = Some(LeaderChange { leader: None });
        draft.add_alone(record);
    }
}

/// The records of a new topic, with the former ID and with partitions that wait for their history.
fn plan(view: &View<'_>, topic: &RestoredTopic, rng: &mut dyn Rng) -> Result<Vec<Record>, Refusal> {
    let (image, id) = (view.image, TopicId::from(topic.id));
    if let Some(existing) = image.topic(id) {
        let message = format!("Topic ID {id} is in use by topic '{}'.", existing.name);
        return Err(Refusal::new(ResponseError::TopicAlreadyExists, message));
    }
    if is_internal(&topic.name) {
        let message = "Only `ottla cluster restore` restores an internal topic under its own name.";
        return Err(Refusal::new(ResponseError::InvalidTopicException, message));
    }
    if image.is_beyond_restore(id, topic.incarnation) {
        let message = format!("The objects of topic ID {id} are already being deleted.");
        return Err(Refusal::new(ResponseError::UnknownTopicId, message));
    }
    let config = |(name, value): (&String, &String)| {
        let config = CreatableTopicConfig::default().with_name(name.clone().into());
        config.with_value(Some(value.clone().into()))
    };
    let wanted = CreatableTopic::default()
        .with_name(TopicName(topic.name.clone().into()))
        .with_num_partitions(topic.partitions)
        .with_replication_factor(i16::try_from(topic.replication_factor).unwrap_or(i16::MAX))
        .with_configs(topic.configs.iter().map(config).collect());
    let (usage, quota) = (&mut PartitionUsage::default(), &mut MutationQuota::default());
    let mut records = plan_topic(view, &wanted, Author::NODE, usage, quota, rng)?.records;
    for record in &mut records {
        match record {
            Record::Topic(created) => created.topic_id = topic.id,
            Record::Partition(created) => {
                let at = TopicPartition { topic: id, ..created.partition() };
                let known = LeaderEpoch(topic.leader_epoch);
                *created = PartitionRecord::restoring(at, &created.replicas, known);
            }
            _ => {}
        }
    }
    records.push(remote::incarnation_record(id, topic.incarnation));
    Ok(records)
}

/// Replaces absent replicas of the partitions that are being restored. Its state is soft.
#[derive(Debug)]
pub(super) struct Substitutes {
    last_join_ms: u64,
    /// `None` while nothing is being restored.
    due_ms: Option<u64>,
}

impl Substitutes {
    pub(super) fn new(image: &MetadataImage, now_ms: u64) -> Self {
        Self { last_join_ms: now_ms, due_ms: image.has_restores().then_some(now_ms) }
    }

    pub(super) fn due_ms(&self) -> u64 {
        self.due_ms.unwrap_or(u64::MAX)
    }

    pub(super) fn handle_join(&mut self, now_ms: u64) {
        self.last_join_ms = now_ms;
    }

    pub(super) fn tick(&mut self, draft: &mut Draft, now_ms: u64) {
        if self.due_ms.is_some_and(|due_ms| now_ms < due_ms) {
            return;
        }
        let image = draft.image().clone();
        self.due_ms = image.has_restores().then(|| now_ms.saturating_add(CHECK_INTERVAL_MS));
        if self.due_ms.is_none() {
            return;
        }
        let active = image.brokers().filter(|broker| broker.is_active()).map(|broker| broker.id);
        let active: Vec<_> = active.filter(|node| !is_drained(&image, *node)).collect();
        for newcomer in active.iter().filter(|node| image.replica_count(**node) == 0) {
            take_place(draft, *newcomer);
        }
        if now_ms >= self.last_join_ms.saturating_add(JOIN_GRACE_MS) {
            distribute(draft, &active);
        }
    }
}

/// The first replica whose broker is not registered. After a quorum recovery, it may have records.
fn absent(image: &MetadataImage, at: TopicPartition) -> Option<NodeId> {
    let partition =
        image.partition(at).filter(|it| !it.is_reassigning() && !image.is_comparing(at))?;
    partition.replicas.iter().copied().find(|node| image.broker(*node).is_none())
}

/// Gives `newcomer` the replicas of one absent broker, preferably one without which a partition has
/// no replica to install it.
fn take_place(draft: &mut Draft, newcomer: NodeId) {
    let image = draft.image().clone();
    let ranked = |at| Some((image.installer(at).is_some(), absent(&image, at)?));
    let Some((_, former)) = image.restores().filter_map(ranked).min() else { return };
    info!(node = %newcomer, %former, "a new broker takes the place of one from before the restore");
    let is_empty = |at: &TopicPartition| image.is_restoring(*at) && !image.is_comparing(*at);
    for at in image.partitions_of(former).filter(is_empty) {
        replace(draft, at, former, newcomer);
    }
}

/// Spreads the partitions that no live replica can install over the `active` brokers.
fn distribute(draft: &mut Draft, active: &[NodeId]) {
    let image = draft.image().clone();
    let mut load: BTreeMap<_, _> =
        active.iter().map(|id| (*id, image.replica_count(*id))).collect();
    for at in image.restores().filter(|at| image.installer(*at).is_none()) {
        let is_new = |id: &NodeId| image.partition(at).is_some_and(|it| !it.replicas.contains(id));
        let least = load.iter_mut().filter(|(id, _)| is_new(id)).min_by_key(|(_, count)| **count);
        if let Some((former, (node, count))) = absent(&image, at).zip(least) {
            *count += 1;
            replace(draft, at, former, *node);
        }
    }
}

fn replace(draft: &mut Draft, at: TopicPartition, former: NodeId, node: NodeId) {
    let Some(partition) = draft.image().partition(at).filter(|it| !it.is_reassigning()) else {
        return;
    };
    let pairs = partition.replicas.iter().copied().zip(partition.directories.iter().copied());
    let pairs =
        pairs.map(|pair| if pair.0 == former { (node, directory::UNASSIGNED) } else { pair });
    let (replicas, directories): (Vec<_>, Vec<_>) = pairs.unzip();
    let mut record = PartitionChangeRecord::new(at);
    record.replicas = Some(replicas.into_iter().collect());
    record.directories = Some(directories.into_iter().collect());
    draft.add_alone(record);
}
