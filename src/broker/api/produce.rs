//! Produce.
//!
//! A request's batches are appended before the connection's next request starts. The response is sent
//! when the partitions have acknowledged them.

use std::{sync::Arc, time::Duration};

use futures::future::{self, Either};
use kafka_protocol::messages::{
    ProduceRequest, ProduceResponse, TopicName,
    produce_response::{
        BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
        TopicProduceResponse,
    },
};
use tokio::{sync::oneshot, time};

use super::{
    Context,
    discovery::port,
    error::WireError,
    produce_transaction::Transaction,
    reply,
    request::RequestContext,
    topics::TopicRef,
    validate::{ProduceError, Validator},
};
use crate::{
    base::{LeaderEpoch, NodeId, PartitionIndex, ProducerId, TopicPartition},
    log::Origin,
    net::CloseReason,
    protocol::{ResponseError, validate::InvalidRecord},
    replication::{Acks, AppendError, Appended, Destination, Partition},
    security::{Operation, Resource},
};

pub(super) type Outcome = oneshot::Receiver<Result<Appended, AppendError>>;

/// One partition's part of a request, appended or refused.
struct Started {
    topic: TopicRef,
    partition: PartitionIndex,
    outcome: Result<(ProducerId, Outcome), ProduceError>,
}

/// The request's partitions that this node only follows. Topics that the caller may not write to are
/// skipped, because the wait for newer metadata would reveal that they exist.
fn early(context: &RequestContext, request: &ProduceRequest, version: i16) -> Vec<TopicPartition> {
    let mut early = Vec::new();
    for topic in &request.topic_data {
        let found = context.topic_ref(version >= 13, topic.topic_id, &topic.name);
        if context.may(Operation::Write, Resource::topic(&found.name)) {
            early.extend(
                context.followed(found.id, topic.partition_data.iter().map(|data| data.index)),
            );
        }
    }
    early
}

/// Appends the request's records. If the client may know of a newer leader, it first waits for the
/// metadata to catch up. The returned future yields the response. With `acks=0` there is none, and a
/// failure closes the connection.
pub(super) async fn start(
    context: &RequestContext,
    request: ProduceRequest,
) -> impl Future<Output = reply::Outcome> + Send + use<> {
    let (carrier, version) = (&context.carrier, context.version);
    context.catch_up_with_client(&early(context, &request, version)).await;
    let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let acks = match request.acks {
        0 => Ok(Acks::None),
        1 => Ok(Acks::Leader),
        -1 => Ok(Acks::All),
        _ => Err(WireError::from(ResponseError::InvalidRequiredAcks)),
    };
    let silent = request.acks == 0;
    let (mut started, mut validator) = (Vec::new(), Validator::new(context, version));
    let (mut transaction, admitted) = match Transaction::of(context, &request) {
        Ok(transaction) => (transaction, Ok(())),
        Err(error) => (None, Err(error)),
    };
    for topic in request.topic_data {
        let reference = context.topic_ref(version >= 13, topic.topic_id, &topic.name);
        let produce_config = validator.produce_config(&reference.name);
        let acks = admitted
            .clone()
            .and_then(|()| context.authorize_topic(Operation::Write, &reference))
            .and_then(|()| acks.clone());
        for data in topic.partition_data {
            let (partition, slot) = (PartitionIndex(data.index), started.len());
            let append = async {
                let acks = acks.clone()?;
                let records = data.records.as_deref().unwrap_or_default();
                let replica = writable(context, &reference, partition, records)?;
                let config = replica.config();
                let batch = validator.validate(data.records, &config, &produce_config).await?;
                let producer = batch.producer_id();
                if let Some(transaction) = transaction.as_mut().filter(|_| batch.is_transactional())
                {
                    return Ok((producer, transaction.append(slot, replica, batch, acks)?));
                }
                let batches = vec![batch.bytes().clone()];
                Ok((producer, replica.append(batches, carrier.clone(), acks, Origin::Client)))
            };
            let outcome = append.await;
            started.push(Started { topic: reference.clone(), partition, outcome });
        }
    }
    if let Some(transaction) = transaction {
        // Boxed, to keep the future of a non-transactional request small.
        for (slot, outcome) in Box::pin(transaction.register()).await {
            started[slot].outcome = outcome.map_err(ProduceError::from);
        }
    }
    let (context, listener) = (context.shared.clone(), Arc::clone(&context.caller.listener));
    async move {
        let deadline = time::sleep(timeout);
        tokio::pin!(deadline);
        let (mut outcomes, mut moved) = (Vec::with_capacity(started.len()), Vec::new());
        for Started { topic, partition, outcome } in started {
            let outcome = match outcome {
                Err(error) => Err(error),
                Ok((producer, outcome)) => match future::select(outcome, deadline.as_mut()).await {
                    Either::Left((Ok(Ok(appended)), _)) => Ok((producer, appended)),
                    Either::Left((Ok(Err(error)), _)) => Err(WireError::from(&error)),
                    Either::Left((Err(_), _)) => Err(ResponseError::NotLeaderOrFollower.into()),
                    Either::Right(_) => Err(WireError::new(
                        ResponseError::RequestTimedOut,
                        "timed out waiting for the replicas to acknowledge; the records may still \
                         be committed",
                    )),
                }
                .map_err(ProduceError::from),
            };
            if is_moved(&outcome) {
                moved.push((topic.clone(), partition));
            }
            outcomes.push((topic, partition, outcome));
        }
        if !moved.is_empty() {
            context.hear_of_resignations(&moved).await;
        }
        let answers: Vec<_> = outcomes
            .into_iter()
            .map(|(topic, partition, outcome)| {
                (answer(&context, &topic, partition, outcome), topic)
            })
            .collect();
        let failed = answers.iter().any(|(answer, _)| answer.error_code != 0);
        let topics = by_topic(answers);
        match (silent, failed) {
            (false, _) => {
                let answers = topics.iter().flat_map(|topic| &topic.partition_responses);
                let leaders = answers.map(|answer| answer.current_leader.leader_id);
                let endpoints = context.endpoints(leaders, &listener, |node, endpoint| {
                    NodeEndpoint::default()
                        .with_node_id(node.wire().into())
                        .with_host(endpoint.host.clone().into())
                        .with_port(port(endpoint))
                });
                let response = ProduceResponse::default().with_responses(topics);
                reply::Outcome::Response(response.with_node_endpoints(endpoints).into())
            }
            (true, false) => reply::Outcome::Silent,
            (true, true) => reply::Outcome::Close(CloseReason::UnacknowledgedFailure),
        }
    }
}

fn by_topic(answers: Vec<(PartitionProduceResponse, TopicRef)>) -> Vec<TopicProduceResponse> {
    let mut topics: Vec<TopicProduceResponse> = Vec::new();
    for (answer, topic) in answers {
        match topics.last_mut() {
            Some(last) if topic.names(&last.name, last.topic_id) => {
                last.partition_responses.push(answer);
            }
            _ => topics.push(
                TopicProduceResponse::default()
                    .with_name(TopicName(topic.name))
                    .with_topic_id(topic.id.0)
                    .with_partition_responses(vec![answer]),
            ),
        }
    }
    topics
}

fn is_moved<T>(outcome: &Result<T, ProduceError>) -> bool {
    outcome.as_ref().is_err_and(|failed| failed.error.code == ResponseError::NotLeaderOrFollower)
}

/// The partition, if clients may append to it on this node.
fn writable(
    context: &Context,
    topic: &TopicRef,
    index: PartitionIndex,
    records: &[u8],
) -> Result<Arc<Partition>, WireError> {
    let partition = context.leader_partition(topic, index).inspect_err(|_| {
        let id = TopicPartition { topic: topic.id, partition: index };
        context.partitions.note_rejected(Destination { id, topic: &topic.name }, records);
    })?;
    if topic.is_reserved(context) {
        return Err(WireError::new(
            ResponseError::InvalidTopicException,
            format!("{} is an internal topic; clients cannot write to it", topic.name),
        ));
    }
    Ok(partition)
}

fn answer(
    context: &Context,
    topic: &TopicRef,
    partition: PartitionIndex,
    outcome: Result<(ProducerId, Appended), ProduceError>,
) -> PartitionProduceResponse {
    let response = PartitionProduceResponse::default().with_index(partition.0);
    let id = TopicPartition { topic: topic.id, partition };
    match outcome {
        Ok((producer, appended)) => response
            .with_base_offset(appended.base_offset.0)
            .with_log_append_time_ms(appended.log_append_time_ms.unwrap_or(-1))
            .with_log_start_offset(appended.log_start_offset.0)
            .with_current_leader(leader_hint(context.successor(topic, partition, producer))),
        Err(ProduceError { error, records }) => {
            let moved = error.code == ResponseError::NotLeaderOrFollower;
            let replica = context.partitions.lookup(id);
            let replica = replica.filter(|_| !records.is_empty() || has_log_start(error.code));
            response
                .with_error_code(error.code.code())
                .with_base_offset(-1)
                .with_log_append_time_ms(-1)
                .with_log_start_offset(replica.map_or(-1, |it| it.log().log_start_offset().0))
                .with_record_errors(records.iter().map(record_error).collect())
                .with_error_message(error.message.map(Into::into))
                .with_current_leader(leader_hint(context.current_leader(id).filter(|_| moved)))
        }
    }
}

/// Whether Kafka returns the log start offset with this error, as it does with record errors.
const fn has_log_start(code: ResponseError) -> bool {
    use ResponseError as E;
    matches!(code, E::OutOfOrderSequenceNumber | E::InvalidProducerEpoch | E::NotEnoughReplicas)
}

fn record_error(record: &InvalidRecord) -> BatchIndexAndErrorMessage {
    BatchIndexAndErrorMessage::default()
        .with_batch_index(record.index)
        .with_batch_index_error_message(Some(record.reason.to_string().into()))
}

/// The `CurrentLeader` field of a response (KIP-951). `None` leaves it unset.
fn leader_hint(leader: Option<(NodeId, LeaderEpoch)>) -> LeaderIdAndEpoch {
    leader.map_or_else(LeaderIdAndEpoch::default, |(leader, epoch)| {
        LeaderIdAndEpoch::default().with_leader_id(leader.wire().into()).with_leader_epoch(epoch.0)
    })
}
