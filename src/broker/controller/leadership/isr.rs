//! AlterPartition: a leader says who is in sync, guarded by the partition epoch (KIP-497), and never
//! names a broker that is fenced, shutting down or of another epoch (KIP-841, KIP-903), or whose log
//! directory with the replica is offline (KIP-858).
//!
//! Differs from Kafka: an ISR without the leader is its `resignation`, as brokers send it below
//! metadata level 7.

use kafka_protocol::{
    ResponseError,
    messages::{
        AlterPartitionRequest, AlterPartitionResponse, BrokerId,
        alter_partition_request::PartitionData as Wanted,
        alter_partition_response::{PartitionData, TopicData},
    },
};
use ottla_core::base::{BrokerEpoch, NodeId, PartitionIndex, TopicId, TopicPartition};
use ottla_metadata::{
    Epochs, MetadataImage, Partition, Resignation, ResignationCause, records::PartitionChangeRecord,
};

use crate::{
    Decision, View,
    brokers::{RulesByTopic, registered},
    draft::Draft,
    leadership::{election::Change, resignation::resign},
};

pub(crate) fn alter(
    view: &View<'_>,
    request: &AlterPartitionRequest,
) -> Decision<AlterPartitionResponse> {
    let response = AlterPartitionResponse::default();
    if let Err(error) = registered(view.image, request.broker_id.0, request.broker_epoch) {
        return Decision::answer(response.with_error_code(error.code()));
    }
    let leader = NodeId(request.broker_id.0 as u32);
    let (mut draft, mut rules) = (Draft::new(view.image), RulesByTopic::default());
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let id = TopicId(topic.topic_id);
        let partitions = topic.partitions.iter().map(|wanted| {
            let at =
                TopicPartition { topic: id, partition: PartitionIndex(wanted.partition_index) };
            let answer = PartitionData::default().with_partition_index(wanted.partition_index);
            match alter_one(view, &mut draft, &mut rules, at, leader, wanted) {
                Ok(has_resigned) => match draft.image().partition(at) {
                    // The change ended a reassignment, and with it this leadership.
                    Some(partition) if partition.leader != Some(leader) && !has_resigned => {
                        answer.with_error_code(ResponseError::NewLeaderElected.code())
                    }
                    Some(partition) => state(answer, partition),
                    None => answer,
                },
                Err(error) => answer.with_error_code(error.code()),
            }
        });
        topics.push(
            TopicData::default()
                .with_topic_id(topic.topic_id)
                .with_partitions(partitions.collect()),
        );
    }
    draft.decide(response.with_topics(topics))
}

/// Returns whether the leader has resigned.
fn alter_one(
    view: &View<'_>,
    draft: &mut Draft,
    rules: &mut RulesByTopic,
    at: TopicPartition,
    leader: NodeId,
    wanted: &Wanted,
) -> Result<bool, ResponseError> {
    let image = draft.image();
    let topic = image.topic(at.topic).ok_or(ResponseError::UnknownTopicId)?;
    let partition = topic.partition(at.partition).ok_or(ResponseError::UnknownTopicOrPartition)?;
    let epochs =
        Epochs { leader_epoch: wanted.leader_epoch, partition_epoch: wanted.partition_epoch };
    check_leader(partition, leader, epochs)?;
    let isr = validate(image, partition, wanted)?;
    if !isr.contains(&leader) {
        let resignation = Resignation::of_leader(at, ResignationCause::Unspecified, isr, epochs);
        resign(view, draft, rules, leader, &resignation)?;
        return Ok(true);
    }
    let rules = rules.of(view, at.topic);
    let recovered = wanted.leader_recovery_state == 0;
    let change = Change { isr, recovered, ..Change::of(at, partition, image, rules) };
    let record = change.build().unwrap_or_else(|| {
        // Differs from Kafka: asking for what is so already raises the partition epoch. A leader asks
        // for that to make sure that no earlier question of its own is acted on any more.
        let mut record = PartitionChangeRecord::new(at);
        record.isr = Some(partition.isr.iter().copied().collect());
        record
    });
    draft.add_alone(record);
    Ok(false)
}

/// Checks that `leader` leads the partition, and that its request is based on the current state.
pub(super) fn check_leader(
    partition: &Partition,
    leader: NodeId,
    epochs: Epochs,
) -> Result<(), ResponseError> {
    // Epochs from the future are those of another controller's decisions, not yet seen here.
    if epochs.leader_epoch > partition.leader_epoch.0
        || epochs.partition_epoch > partition.partition_epoch.0
    {
        return Err(ResponseError::NotController);
    }
    if epochs.leader_epoch < partition.leader_epoch.0 {
        return Err(ResponseError::FencedLeaderEpoch);
    }
    if partition.leader != Some(leader) {
        return Err(ResponseError::InvalidRequest);
    }
    if epochs.partition_epoch < partition.partition_epoch.0 {
        return Err(ResponseError::InvalidUpdateVersion);
    }
    Ok(())
}

/// The requested ISR, if it is valid.
fn validate(
    image: &MetadataImage,
    partition: &Partition,
    wanted: &Wanted,
) -> Result<Vec<NodeId>, ResponseError> {
    // Version 2 names brokers without their epochs.
    let members: Vec<(NodeId, Option<BrokerEpoch>)> = if wanted.new_isr.is_empty() {
        let with_epochs = wanted.new_isr_with_epochs.iter();
        let epoch = |epoch: i64| (epoch >= 0).then_some(BrokerEpoch(epoch));
        with_epochs.map(|b| (NodeId(b.broker_id.0 as u32), epoch(b.broker_epoch))).collect()
    } else {
        wanted.new_isr.iter().map(|id| (NodeId(id.0 as u32), None)).collect()
    };
    let isr: Vec<NodeId> = members.iter().map(|(node, _)| *node).collect();
    let twice = (1..isr.len()).any(|i| isr[..i].contains(&isr[i]));
    if twice || isr.is_empty() || isr.iter().any(|node| !partition.replicas.contains(node)) {
        return Err(ResponseError::InvalidRequest);
    }
    let recovering = wanted.leader_recovery_state != 0;
    if recovering && (isr.len() > 1 || !partition.recovering) {
        return Err(ResponseError::InvalidRequest);
    }
    let eligible = |(node, epoch): &(NodeId, Option<BrokerEpoch>)| {
        image
            .broker(*node)
            .filter(|broker| partition.is_active_on(broker))
            .is_some_and(|broker| epoch.is_none_or(|epoch| epoch == broker.epoch))
    };
    if members.iter().all(eligible) { Ok(isr) } else { Err(ResponseError::IneligibleReplica) }
}

fn state(answer: PartitionData, partition: &Partition) -> PartitionData {
    answer
        .with_leader_id(BrokerId(partition.leader.map_or(-1, NodeId::wire)))
        .with_leader_epoch(partition.leader_epoch.0)
        .with_isr(partition.isr.iter().map(|node| BrokerId(node.wire())).collect())
        .with_leader_recovery_state(i8::from(partition.recovering))
        .with_partition_epoch(partition.partition_epoch.0)
}
