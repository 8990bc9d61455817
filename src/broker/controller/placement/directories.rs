//! AssignReplicasToDirs: a broker says in which of its directories its replicas lie, so that a
//! directory that fails takes down these alone (KIP-858).
//!
//! A replica whose former directory is gone is a new one, without the acknowledged records.
//!
//! If the missing directory has the last complete replica of a partition, the assignment keeps
//! naming it. The partition stays leaderless until that disk returns or an unclean election is held.

use kafka_protocol::{
    ResponseError,
    messages::{
        AssignReplicasToDirsRequest, AssignReplicasToDirsResponse,
        assign_replicas_to_dirs_response::{DirectoryData, PartitionData, TopicData},
    },
};
use ottla_core::base::{DirectoryId, NodeId, PartitionIndex, TopicId, TopicPartition};
use ottla_metadata::{
    Broker, Partition, directory,
    records::{LeaderChange, PartitionChangeRecord},
};

use crate::{
    Decision, View,
    brokers::{RulesByTopic, registered},
    draft::Draft,
    leadership::election::Change,
};

pub(crate) fn assign(
    view: &View<'_>,
    request: &AssignReplicasToDirsRequest,
) -> Decision<AssignReplicasToDirsResponse> {
    let response = AssignReplicasToDirsResponse::default();
    let broker = match registered(view.image, request.broker_id.0, request.broker_epoch) {
        Ok(broker) => broker,
        Err(error) => return Decision::answer(response.with_error_code(error.code())),
    };
    let (mut draft, mut rules) = (Draft::new(view.image), RulesByTopic::default());
    let mut directories = Vec::with_capacity(request.directories.len());
    for wanted in &request.directories {
        let mut topics = Vec::with_capacity(wanted.topics.len());
        for topic in &wanted.topics {
            let partitions = topic.partitions.iter().map(|partition| {
                let index = partition.partition_index;
                let at = TopicPartition {
                    topic: TopicId(topic.topic_id),
                    partition: PartitionIndex(index),
                };
                let assigned =
                    assign_one(view, &mut draft, &mut rules, at, broker, DirectoryId(wanted.id));
                PartitionData::default()
                    .with_partition_index(index)
                    .with_error_code(assigned.err().map_or(0, |error| error.code()))
            });
            let topic = TopicData::default().with_topic_id(topic.topic_id);
            topics.push(topic.with_partitions(partitions.collect()));
        }
        directories.push(DirectoryData::default().with_id(wanted.id).with_topics(topics));
    }
    draft.decide(response.with_directories(directories))
}

fn assign_one(
    view: &View<'_>,
    draft: &mut Draft,
    rules: &mut RulesByTopic,
    at: TopicPartition,
    broker: &Broker,
    to: DirectoryId,
) -> Result<(), ResponseError> {
    let image = draft.image();
    let topic = image.topic(at.topic).ok_or(ResponseError::UnknownTopicId)?;
    let partition = topic.partition(at.partition).ok_or(ResponseError::UnknownTopicOrPartition)?;
    let node = broker.id;
    let from = partition.directory(node).ok_or(ResponseError::NotLeaderOrFollower)?;
    if from == to {
        return Ok(());
    }
    let moved = with_directory(partition, node, to);
    // An only replica that was reported in an unknown offline directory has been found again.
    let is_found = from == directory::LOST && partition.replicas.len() == 1;
    let is_lost = is_named(from) && !broker.has_online(from) && !is_found;
    let leaves = is_lost || !broker.has_online(to);
    let isr = partition.isr.iter().copied().filter(|id| !(leaves && *id == node)).collect();
    let rules = rules.of(view, at.topic);
    if is_lost && from != directory::LOST && !rules.unclean && awaited(partition) == Some(node) {
        // The broker reports the replica again after each change of the partition.
        return Ok(());
    }
    let may_lead_empty = rules.unclean && partition.replicas.len() == 1;
    let change = Change {
        isr,
        unclean_shutdown: leaves.then_some(node),
        barred: (is_lost && !may_lead_empty).then_some(node),
        ..Change::of(at, &moved, image, rules)
    };
    let mut record = change.build().unwrap_or_else(|| PartitionChangeRecord::new(at));
    if is_lost {
        // In a new epoch, so that the leader forgets what the former replica had acknowledged: the
        // new one is empty.
        let leader = partition.leader.map(|leader| leader.0);
        record.leader.get_or_insert(LeaderChange { leader });
    }
    record.directories.get_or_insert_with(|| moved.directories.iter().copied().collect());
    draft.add_alone(record);
    if is_lost {
        forget(draft, at, node);
    }
    Ok(())
}

fn with_directory(partition: &Partition, node: NodeId, to: DirectoryId) -> Partition {
    let mut changed = partition.clone();
    for (replica, directory) in changed.replicas.iter().zip(&mut changed.directories) {
        if *replica == node {
            *directory = to;
        }
    }
    changed
}

/// The one replica that a leaderless partition is waiting for.
fn awaited(partition: &Partition) -> Option<NodeId> {
    let [only] = *partition.complete_replicas() else { return None };
    partition.leader.is_none().then_some(only)
}

/// The partition as if the replica that it waits for were on its broker's current disks.
pub(crate) fn without_awaited_disk(partition: &Partition) -> Option<Partition> {
    Some(with_directory(partition, awaited(partition)?, directory::UNASSIGNED))
}

/// `broker` is registering again with none of its directories. Its replica may lead for what it
/// had only if the partition has no other candidate, and only from the disk that it was on.
pub(crate) fn handle_replaced_disks(draft: &mut Draft, at: TopicPartition, broker: &Broker) {
    if draft.image().partition(at).and_then(|partition| awaited(partition)) == Some(broker.id) {
        tie_to_disk(draft, at, broker);
    } else {
        forget(draft, at, broker.id);
    }
}

/// Whether replicas in it are lost with it.
fn is_named(directory: DirectoryId) -> bool {
    ![directory::UNASSIGNED, directory::MIGRATING].contains(&directory)
}

/// Names the directory of a replica whose broker is about to be forgotten: who registers under the
/// same id later may have other disks. Where it is not known, nor is the replica any more.
pub(crate) fn tie_to_disk(draft: &mut Draft, at: TopicPartition, broker: &Broker) {
    let Some(partition) = draft.image().partition(at).cloned() else { return };
    if partition.directory(broker.id).is_none_or(is_named) {
        return;
    }
    let [only] = *broker.directories else { return forget(draft, at, broker.id) };
    let each = partition.replicas.iter().zip(&partition.directories);
    let named = each.map(|(node, at)| if *node == broker.id { only } else { *at });
    let mut record = PartitionChangeRecord::new(at);
    record.directories = Some(named.collect());
    draft.add_alone(record);
}

/// The replica on `node` may have lost what it held: others are waited for, or chosen by whoever
/// allows unclean elections.
fn forget(draft: &mut Draft, at: TopicPartition, node: NodeId) {
    let Some(partition) = draft.image().partition(at) else { return };
    if !partition.last_known_elr.contains(&node) {
        return;
    }
    let kept = partition.last_known_elr.iter().copied().filter(|id| *id != node);
    let mut record = PartitionChangeRecord::new(at);
    record.last_known_elr = Some(kept.collect());
    draft.add_alone(record);
}
