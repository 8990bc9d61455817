//! TxnOffsetCommit: authorization, registration with the transaction coordinator, and the error
//! codes of each version.

use std::sync::Arc;

use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse,
    offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
};
use ottla_channels::txn_channel::Registration;
use ottla_coordinators::group::{OFFSETS_TOPIC, Request, Response, TransactionalCommit};
use ottla_core::{
    base::{PartitionIndex, ProducerEpoch, ProducerId},
    protocol::{
        ResponseError,
        generated::{
            TxnOffsetCommitRequest, TxnOffsetCommitResponse,
            txn_offset_commit_request::TxnOffsetCommitRequestPartition,
            txn_offset_commit_response::{
                TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
            },
        },
    },
    security::{Operation, Resource},
};

use crate::{
    groups::topic_ids::TopicNames,
    pipeline::{reject::Reject, request::RequestContext},
    records::produce_transaction::verifies_partitions,
};

/// The first version that adds the offsets partition to the transaction, without AddOffsetsToTxn.
const ADDS_PARTITION: i16 = 5;
/// The first version that identifies topics by id (KIP-1319).
const HAS_TOPIC_IDS: i16 = 6;

/// Needs WRITE on the transactional id, READ on the group and READ on each topic.
pub(crate) async fn txn_offset_commit(
    context: &RequestContext,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let allowed = context
        .authorize(Operation::Write, Resource::transactional_id(&request.transactional_id))
        .and_then(|()| context.authorize(Operation::Read, Resource::group(&request.group_id)));
    if let Err(error) = allowed {
        return request.reject(context.version, &error);
    }
    let names = request.topics.iter().map(|topic| topic.name.as_str()).collect();
    if let Err(error) = context.await_recreated(Some(names)).await {
        return request.reject(context.version, &error);
    }
    let (topics, mut response) = check_partitions(context, &request);
    if topics.is_empty() {
        return response;
    }
    let result = commit(context, &request, topics).await;
    let failure = result.as_ref().err().copied();
    let committed = result.iter().flat_map(|of| &of.topics).flat_map(|topic| &topic.partitions);
    let mut errors = committed.map(|partition| ResponseError::try_from_code(partition.error_code));
    let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    for partition in partitions.filter(|partition| partition.error_code == 0) {
        if let Some(error) = errors.next().unwrap_or(failure) {
            // As in Kafka, every version learns that the group is a share group.
            let is_share_group = failure == Some(ResponseError::GroupIdNotFound);
            let error =
                if is_share_group { error } else { error_for_version(error, context.version) };
            partition.error_code = error.code();
        }
    }
    response
}

/// Returns the offsets to commit, and a response with an error for each other partition.
fn check_partitions(
    context: &RequestContext,
    request: &TxnOffsetCommitRequest,
) -> (Vec<OffsetCommitRequestTopic>, TxnOffsetCommitResponse) {
    let image = context.image();
    let (mut topics, mut response) = (vec![], TxnOffsetCommitResponse::default());
    let mut names = TopicNames::new(Arc::clone(&image));
    for topic in &request.topics {
        let mut name = topic.name.clone();
        let allowed = names
            .fill_in(context.version >= HAS_TOPIC_IDS, topic.topic_id, &mut name)
            .and_then(|()| context.authorize(Operation::Read, Resource::topic(&name)));
        let known = image.topic_by_name(&name);
        let (mut offsets, mut results) = (vec![], vec![]);
        for partition in &topic.partitions {
            let index = partition.partition_index;
            let code = if let Err(error) = &allowed {
                error.code.code()
            } else if known.is_none_or(|topic| topic.partition(PartitionIndex(index)).is_none()) {
                ResponseError::UnknownTopicOrPartition.code()
            } else {
                offsets.push(offset(partition));
                0
            };
            let result = TxnOffsetCommitResponsePartition::default().with_partition_index(index);
            results.push(result.with_error_code(code));
        }
        if let Some(known) = known.filter(|_| !offsets.is_empty()) {
            let named = OffsetCommitRequestTopic::default().with_name(name.clone());
            topics.push(named.with_topic_id(known.id.0).with_partitions(offsets));
        }
        let named =
            TxnOffsetCommitResponseTopic::default().with_name(name).with_topic_id(topic.topic_id);
        response.topics.push(named.with_partitions(results));
    }
    (topics, response)
}

fn offset(partition: &TxnOffsetCommitRequestPartition) -> OffsetCommitRequestPartition {
    OffsetCommitRequestPartition::default()
        .with_partition_index(partition.partition_index)
        .with_committed_offset(partition.committed_offset)
        .with_committed_leader_epoch(partition.committed_leader_epoch)
        .with_committed_metadata(partition.committed_metadata.clone())
}

async fn commit(
    context: &RequestContext,
    request: &TxnOffsetCommitRequest,
    topics: Vec<OffsetCommitRequestTopic>,
) -> Result<OffsetCommitResponse, ResponseError> {
    let transactions = context.transactions().map_err(|error| error.code)?;
    if request.group_id.is_empty() {
        return Err(ResponseError::InvalidGroupId);
    }
    let offsets = OffsetCommitRequest::default()
        .with_group_id(request.group_id.clone())
        .with_member_id(request.member_id.clone())
        .with_group_instance_id(request.group_instance_id.clone())
        .with_generation_id_or_member_epoch(request.generation_id)
        .with_topics(topics);
    let _in_flight = context.throttle_commit(&offsets).await?;
    let offsets = Arc::new(offsets);
    let (producer_id, producer_epoch) =
        (ProducerId(request.producer_id.0), ProducerEpoch(request.producer_epoch));
    let shard = context.groups.partition_for(&request.group_id)?;
    let groups = context.groups_of_caller();
    let call = |ticket| {
        let request = Arc::clone(&offsets);
        let commit = TransactionalCommit { request, producer_id, producer_epoch, ticket };
        groups.call_partition(shard, Request::CommitInTransaction(commit))
    };
    let mut response = call(None).await?;
    if let Response::VerifyTransaction(ticket) = response {
        context.admit_marker((&request.transactional_id, producer_id), OFFSETS_TOPIC, shard.0)?;
        let registration = Registration {
            principal: context.caller.principal.as_str(),
            transactional_id: &request.transactional_id,
            producer_id,
            producer_epoch,
            partitions: &[(OFFSETS_TOPIC, shard.0)],
            verify_only: context.version < ADDS_PARTITION,
        };
        // The coordinator must reject a negative id or epoch even if verification is off.
        let is_valid = producer_id.0 >= 0 && producer_epoch.0 >= 0;
        if !registration.verify_only || !is_valid || verifies_partitions(context) {
            transactions.register(registration).await.into_iter().try_for_each(|result| result)?;
        }
        response = call(Some(ticket)).await?;
    }
    match response {
        Response::CommitOffsets(response) => Ok(response),
        other => unreachable!("a commit with a ticket returned {other:?}"),
    }
}

/// Maps the errors of both coordinators to those that a client of `version` handles, as Kafka does.
fn error_for_version(error: ResponseError, version: i16) -> ResponseError {
    use ResponseError::*;
    match error {
        ProducerFenced => InvalidProducerEpoch,
        TransactionAbortable if version < 4 => InvalidTxnState,
        GroupIdNotFound | StaleMemberEpoch if version < 6 => IllegalGeneration,
        NetworkException | CoordinatorLoadInProgress if version < 2 => CoordinatorNotAvailable,
        NetworkException => CoordinatorLoadInProgress,
        UnknownTopicOrPartition | NotEnoughReplicas | RequestTimedOut => CoordinatorNotAvailable,
        other => other,
    }
}
