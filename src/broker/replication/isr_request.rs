//! Encodes a leader's ISR changes as AlterPartition, version 3, and its resignations as Resign. Decodes
//! the responses.

use kafka_protocol::{
    ResponseError,
    messages::{
        AlterPartitionRequest, AlterPartitionResponse, BrokerId,
        alter_partition_request::{BrokerState, PartitionData, TopicData},
    },
};
use ottla_core::base::{BrokerEpoch, NodeId, TopicPartition};
use ottla_metadata::{Epochs, ResignResponse, Resignation};

use super::leader::{AlterError, AlterPartition};

/// The request of `node`, registered as `broker_epoch`, for some partitions. Those of a topic follow one
/// another.
#[must_use]
pub fn request(
    node: NodeId,
    broker_epoch: BrokerEpoch,
    questions: &[(TopicPartition, &AlterPartition)],
) -> AlterPartitionRequest {
    let mut topics: Vec<TopicData> = Vec::new();
    for (at, asked) in questions {
        let partition = partition(*at, asked);
        match topics.last_mut() {
            Some(last) if last.topic_id == at.topic.0 => last.partitions.push(partition),
            _ => topics.push(
                TopicData::default().with_topic_id(at.topic.0).with_partitions(vec![partition]),
            ),
        }
    }
    AlterPartitionRequest::default()
        .with_broker_id(BrokerId(node.wire()))
        .with_broker_epoch(broker_epoch.0)
        .with_topics(topics)
}

fn partition(at: TopicPartition, asked: &AlterPartition) -> PartitionData {
    let member = |(node, epoch): &(NodeId, Option<BrokerEpoch>)| {
        BrokerState::default()
            .with_broker_id(BrokerId(node.wire()))
            .with_broker_epoch(epoch.map_or(-1, |epoch| epoch.0))
    };
    PartitionData::default()
        .with_partition_index(at.partition.0)
        .with_leader_epoch(asked.leader_epoch.0)
        .with_partition_epoch(asked.partition_epoch.0)
        .with_new_isr_with_epochs(asked.isr.iter().map(member).collect())
}

/// What a response says of one partition.
///
/// # Errors
/// Where the controller did not do what it was asked for, or did not say so.
pub fn answer(response: &AlterPartitionResponse, at: TopicPartition) -> Result<(), AlterError> {
    check(response.error_code)?;
    let topic = response.topics.iter().find(|topic| topic.topic_id == at.topic.0);
    let mut partitions = topic.into_iter().flat_map(|topic| &topic.partitions);
    let partition = partitions.find(|p| p.partition_index == at.partition.0);
    let partition = partition.ok_or(AlterError::Unanswered)?;
    check(partition.error_code)
}

/// The resignation that `asked` is. `None` for an ISR change, which belongs in a [`request`].
pub fn resignation(at: TopicPartition, asked: &AlterPartition) -> Option<Resignation> {
    let successors = asked.isr.iter().map(|(node, _)| *node);
    let epochs = Epochs::new(asked.leader_epoch, asked.partition_epoch);
    Some(Resignation::of_leader(at, asked.resignation?, successors, epochs))
}

/// Like [`answer`], for the resignation at `index` in its request.
pub fn resignation_answer(response: &ResignResponse, index: usize) -> Result<(), AlterError> {
    let check = |code: i32| i16::try_from(code).map_or(Err(AlterError::Unanswered), check);
    check(response.error_code)?;
    check(*response.error_codes.get(index).ok_or(AlterError::Unanswered)?)
}

fn check(code: i16) -> Result<(), AlterError> {
    match ResponseError::try_from_code(code) {
        None => Ok(()),
        Some(ResponseError::IneligibleReplica) => Err(AlterError::IneligibleReplica),
        // The metadata will bring what has changed: the leader, the partition's state, this node's
        // registration, or the partition's deletion.
        Some(
            ResponseError::FencedLeaderEpoch
            | ResponseError::InvalidUpdateVersion
            | ResponseError::InvalidRequest
            | ResponseError::NewLeaderElected
            | ResponseError::UnknownTopicId
            | ResponseError::UnknownTopicOrPartition
            | ResponseError::StaleBrokerEpoch
            | ResponseError::BrokerIdNotRegistered,
        ) => Err(AlterError::Outdated),
        // Any other error may leave the outcome open. Assuming so is safe, because the leader then
        // retries and keeps the maximal ISR.
        Some(_) => Err(AlterError::Unanswered),
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::alter_partition_response;
    use ottla_core::base::{PartitionIndex, TopicId};

    use super::*;

    fn at() -> TopicPartition {
        TopicPartition { topic: TopicId(uuid::Uuid::from_u128(7)), partition: PartitionIndex(2) }
    }

    fn response(code: i16) -> AlterPartitionResponse {
        let partition = alter_partition_response::PartitionData::default()
            .with_partition_index(2)
            .with_error_code(code);
        let topic = alter_partition_response::TopicData::default()
            .with_topic_id(at().topic.0)
            .with_partitions(vec![partition]);
        AlterPartitionResponse::default().with_topics(vec![topic])
    }

    #[test]
    fn every_answer_means_one_of_four_things() {
        assert_eq!(answer(&response(0), at()), Ok(()));
        let meaning = |error: ResponseError| answer(&response(error.code()), at()).unwrap_err();
        assert_eq!(meaning(ResponseError::IneligibleReplica), AlterError::IneligibleReplica);
        assert_eq!(meaning(ResponseError::InvalidUpdateVersion), AlterError::Outdated);
        assert_eq!(meaning(ResponseError::FencedLeaderEpoch), AlterError::Outdated);
        assert_eq!(meaning(ResponseError::NotController), AlterError::Unanswered);
        assert_eq!(meaning(ResponseError::RequestTimedOut), AlterError::Unanswered);
        let elsewhere = TopicPartition { partition: PartitionIndex(9), ..at() };
        assert_eq!(answer(&response(0), elsewhere), Err(AlterError::Unanswered));
        let whole = response(0).with_error_code(ResponseError::NotController.code());
        assert_eq!(answer(&whole, at()), Err(AlterError::Unanswered));
    }

    #[test]
    fn each_resignation_has_the_result_at_its_index() {
        let fenced = ResponseError::FencedLeaderEpoch.code().into();
        let response = ResignResponse { error_code: 0, error_codes: vec![0, fenced] };
        let results = [0, 1, 2].map(|index| resignation_answer(&response, index));
        assert_eq!(results, [Ok(()), Err(AlterError::Outdated), Err(AlterError::Unanswered)]);
        let error_code = ResponseError::StaleBrokerEpoch.code().into();
        let stale = ResignResponse { error_code, error_codes: Vec::new() };
        assert_eq!(resignation_answer(&stale, 0), Err(AlterError::Outdated));
    }
}
