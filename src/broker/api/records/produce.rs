//! Produce.
//!
//! A request's batches are appended before the connection's next request starts. The response is sent
//! when the partitions have acknowledged them.

use std::{
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use futures::future::{self, Either};
use kafka_protocol::messages::{
    ApiKey, ProduceRequest, ProduceResponse, TopicName,
    produce_response::{
        BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
        TopicProduceResponse,
    },
};
use ottla_access::net::CloseReason;
use ottla_core::{
    base::{LeaderEpoch, NodeId, PartitionIndex, ProducerId, TopicPartition},
    config::schema_validation_rules,
    protocol::ResponseError,
    security::{Operation, Resource, tenant},
};
use ottla_handoff::batched;
use ottla_log::Origin;
use ottla_metadata::{ConfigResource, MetadataImage};
use ottla_replication::{Acks, AppendError, Appended, Destination, Partition, TopicRequest};
use tokio::{sync::oneshot, time};

use super::{
    mirrors,
    produce_transaction::Transaction,
    schema_validation,
    topics::TopicRef,
    validate::{ProduceError, RecordError, SchemaCopy, Validator},
};
use crate::{
    Context,
    admin::discovery::port,
    pipeline::{error::WireError, reply, request::RequestContext},
};

/// How long past its timeout a write waits if it needs only this node's disk. As in Kafka, a
/// request's timeout applies to the wait for followers.
const LOCAL_WRITE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) type Outcome = oneshot::Receiver<Result<Appended, AppendError>>;

/// One partition's part of a request, appended or refused.
struct Started {
    /// The position of its topic in the request.
    topic: usize,
    partition: PartitionIndex,
    outcome: Result<(ProducerId, Outcome), ProduceError>,
}

/// What a request names, in its order. Each topic and partition is looked up once.
struct Targets {
    topics: Vec<TopicRef>,
    /// For each partition, its replica if this node leads it.
    led: Vec<Option<Arc<Partition>>>,
    /// The partitions that this node only follows. Topics that the caller may not write to are
    /// skipped, because the wait for newer metadata would reveal that they exist.
    followed: Vec<TopicPartition>,
}

impl Targets {
    fn of(context: &RequestContext, request: &ProduceRequest) -> Self {
        let partitions = request.topic_data.iter().map(|topic| topic.partition_data.len()).sum();
        let mut topics = Vec::with_capacity(request.topic_data.len());
        let (mut led, mut followed) = (Vec::with_capacity(partitions), Vec::new());
        for data in &request.topic_data {
            let topic = context.topic_ref(context.version >= 13, data.topic_id, &data.name);
            let followed_before = followed.len();
            for data in &data.partition_data {
                let id = TopicPartition { topic: topic.id, partition: PartitionIndex(data.index) };
                let mut replica = context.partitions.lookup(id);
                if replica.take_if(|replica| replica.state().leader_epoch().is_none()).is_some() {
                    followed.push(id);
                }
                led.push(replica);
            }
            if followed.len() > followed_before
                && !context.may(Operation::Write, Resource::topic(&topic.name))
            {
                followed.truncate(followed_before);
            }
            topics.push(topic);
        }
        Self { topics, led, followed }
    }
}

/// Appends the request's records. If the client may know of a newer leader, it first waits for the
/// metadata to catch up. The returned future yields the response. With `acks=0` there is none, and a
/// failure closes the connection.
pub(crate) async fn start(
    context: &RequestContext,
    request: ProduceRequest,
) -> impl Future<Output = reply::Outcome> + Send + use<> {
    // An appender that started with the first partition would commit the request in several parts.
    batched(pin!(append(context, request))).await
}

async fn append(
    context: &RequestContext,
    request: ProduceRequest,
) -> impl Future<Output = reply::Outcome> + Send + use<> {
    let (carrier, version, arrived) = (&context.carrier, context.version, time::Instant::now());
    let mut targets = Targets::of(context, &request);
    if !targets.followed.is_empty() {
        context.catch_up_with_client(&targets.followed).await;
        targets = Targets::of(context, &request);
    }
    let Targets { topics, led, .. } = targets;
    let timeout = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let acks = match request.acks {
        0 => Ok(Acks::None),
        1 => Ok(Acks::Leader),
        -1 => Ok(Acks::All),
        _ => Err(WireError::from(ResponseError::InvalidRequiredAcks)),
    };
    let (silent, needs_isr) = (request.acks == 0, request.acks == -1);
    let (mut started, mut validator) =
        (Vec::with_capacity(led.len()), Validator::new(context, version));
    let (mut transaction, admitted) = match Transaction::of(context, &request) {
        Ok(transaction) => (transaction, Ok(())),
        Err(error) => (None, Err(error)),
    };
    let (mut record_count, mut byte_count) = (0, 0);
    let (image, mut led) = (context.image(), led.into_iter());
    for ((position, topic), data) in topics.iter().enumerate().zip(request.topic_data) {
        let overrides = image.config(&ConfigResource::topic(&topic.name));
        let produce_config = validator.produce_config(&image, overrides);
        let schema_rules = overrides.and_then(|overrides| schema_validation_rules(overrides));
        let acks = admitted
            .clone()
            .and_then(|()| context.authorize_topic(Operation::Write, topic))
            .and_then(|()| acks.clone());
        let mut config = None;
        for data in data.partition_data {
            let (partition, slot) = (PartitionIndex(data.index), started.len());
            let replica = led.next().flatten();
            let append = async {
                let acks = acks.clone()?;
                let records = data.records.as_deref().unwrap_or_default();
                let replica = writable(context, topic, partition, replica, records)?;
                replica.traffic().count_request(TopicRequest::Produce);
                // Producers retry this code without a metadata request.
                let retriable = ResponseError::NotEnoughReplicas;
                mirrors::check_writable(&image, topic.id, partition, retriable)?;
                check_storage_limit(context, &image, &topic.name)?;
                let config = config.get_or_insert_with(|| replica.state().config());
                let mut copy = match schema_rules {
                    Some(_) => SchemaCopy::reserve(context),
                    None => SchemaCopy::default(),
                };
                let batch =
                    validator.validate(data.records, config, &produce_config, &mut copy).await?;
                if let Some(rules) = &schema_rules {
                    let check = schema_validation::check(
                        context,
                        &topic.name,
                        rules,
                        &replica,
                        &batch,
                        copy,
                    );
                    Box::pin(check).await.map_err(|error| validator.limit_record_errors(error))?;
                }
                context.admit_batch(&replica, batch.header()).map_err(WireError::from)?;
                let records = u64::from(batch.count().unsigned_abs());
                let bytes = batch.bytes().len() as u64;
                replica.traffic().count_produced(records, bytes);
                record_count += records;
                byte_count += bytes;
                let producer = batch.producer_id();
                if let Some(transaction) = transaction.as_mut().filter(|_| batch.is_transactional())
                {
                    return Ok((producer, transaction.append(slot, replica, batch, acks)?));
                }
                let batches = vec![batch.bytes().clone()];
                Ok((producer, replica.append(batches, carrier.clone(), acks, Origin::Client)))
            };
            let outcome = append.await;
            started.push(Started { topic: position, partition, outcome });
        }
    }
    context.traffic.produced_records.increment(record_count);
    context.traffic.produced_bytes.increment(byte_count);
    if let Some(transaction) = transaction {
        // Boxed, to keep the future of a non-transactional request small.
        for (slot, outcome) in Box::pin(transaction.register()).await {
            started[slot].outcome = outcome.map_err(ProduceError::from);
        }
    }
    context.partitions.stages().validate.record(arrived.elapsed());
    let (context, caller) = (context.shared.clone(), Arc::clone(&context.caller));
    // A quota may delay the first poll of the future, and that counts against the timeout.
    let deadline = time::Instant::now() + timeout;
    async move {
        let deadline = time::sleep_until(deadline);
        tokio::pin!(deadline);
        let (mut outcomes, mut moved) = (Vec::with_capacity(started.len()), Vec::new());
        // The last append usually completes last, so waiting for it first wakes the task once.
        for Started { topic, partition, outcome } in started.into_iter().rev() {
            let outcome = match outcome {
                Err(error) => Err(error),
                Ok((producer, outcome)) => {
                    let id = TopicPartition { topic: topics[topic].id, partition };
                    let is_replicated =
                        || context.image().partition(id).is_some_and(|one| one.replicas.len() > 1);
                    completed(outcome, deadline.as_mut(), || needs_isr && is_replicated())
                        .await
                        .map(|appended| (producer, appended))
                        .map_err(ProduceError::from)
                }
            };
            if let Err(failed) = &outcome {
                let id = TopicPartition { topic: topics[topic].id, partition };
                count_failure(&context, id, failed.error.code);
            }
            if is_moved(&outcome) {
                moved.push((topics[topic].clone(), partition));
            }
            outcomes.push((topic, partition, outcome));
        }
        if !moved.is_empty() {
            context.dismiss_if_cut_off(&caller, &moved);
            context.hear_of_resignations(&moved).await;
        }
        let (is_leaving, mut failed) = (context.is_leaving(), false);
        let answers = outcomes.into_iter().rev().map(|(topic, partition, outcome)| {
            failed |= outcome.is_err();
            (answer(&context, &topics[topic], partition, outcome, is_leaving), topic)
        });
        let topics = by_topic(&topics, answers);
        match (silent, failed) {
            (false, _) => {
                let answers = topics.iter().flat_map(|topic| &topic.partition_responses);
                let leaders = answers.map(|answer| answer.current_leader.leader_id);
                let endpoints = context.endpoints(leaders, &caller.listener, |node, endpoint| {
                    NodeEndpoint::default()
                        .with_node_id(node.wire().into())
                        .with_host(endpoint.host.clone().into())
                        .with_port(port(endpoint))
                });
                let response = ProduceResponse::default().with_responses(topics);
                reply::Outcome::Response(response.with_node_endpoints(endpoints).into())
            }
            (true, false) => reply::Outcome::Silent,
            (true, true) => {
                // There is no response whose codes would be counted.
                for failed in topics.iter().flat_map(|topic| &topic.partition_responses) {
                    context.error_counts.count(Some(ApiKey::Produce.into()), failed.error_code);
                }
                reply::Outcome::Close(CloseReason::UnacknowledgedFailure)
            }
        }
    }
}

/// Waits for an append. `needs_followers` is called only once the request's deadline has passed.
async fn completed(
    outcome: Outcome,
    deadline: Pin<&mut time::Sleep>,
    needs_followers: impl FnOnce() -> bool,
) -> Result<Appended, WireError> {
    let local_deadline = deadline.deadline() + LOCAL_WRITE_TIMEOUT;
    let timed_out = |awaited| {
        let message =
            format!("timed out waiting for {awaited}; the records may still be committed");
        WireError::new(ResponseError::RequestTimedOut, message)
    };
    let received = match future::select(outcome, deadline).await {
        Either::Left((received, _)) => received,
        Either::Right(((), outcome)) => {
            if needs_followers() {
                return Err(timed_out("the replicas to acknowledge"));
            }
            // Boxed, to keep the future of an ordinary request small.
            let local = Box::pin(time::timeout_at(local_deadline, outcome));
            local.await.map_err(|_| timed_out("the leader's disk"))?
        }
    };
    let result = received.map_err(|_| ResponseError::NotLeaderOrFollower)?;
    result.map_err(|error| WireError::from(&error))
}

fn by_topic(
    requested: &[TopicRef],
    answers: impl Iterator<Item = (PartitionProduceResponse, usize)>,
) -> Vec<TopicProduceResponse> {
    let mut topics: Vec<TopicProduceResponse> = Vec::new();
    for (answer, position) in answers {
        let topic = &requested[position];
        match topics.last_mut() {
            Some(last) if topic.names(&last.name, last.topic_id) => {
                last.partition_responses.push(answer);
            }
            _ => topics.push(
                TopicProduceResponse::default()
                    .with_name(TopicName(topic.name.clone()))
                    .with_topic_id(topic.id.0)
                    .with_partition_responses(vec![answer]),
            ),
        }
    }
    topics
}

/// Counts an error for its topic, except those that Kafka's `FailedProduceRequestsPerSec` omits.
fn count_failure(context: &Context, id: TopicPartition, error: ResponseError) {
    let is_omitted = matches!(
        error,
        ResponseError::TopicAuthorizationFailed
            | ResponseError::TransactionalIdAuthorizationFailed
            | ResponseError::InvalidRequiredAcks
            | ResponseError::InvalidTopicException
            | ResponseError::UnknownTopicOrPartition
            | ResponseError::NotLeaderOrFollower
            | ResponseError::MessageTooLarge
            | ResponseError::RecordListTooLarge
            | ResponseError::CorruptMessage
            | ResponseError::KafkaStorageError
            | ResponseError::RequestTimedOut
            | ResponseError::NotEnoughReplicasAfterAppend
    );
    if !is_omitted && let Some(replica) = context.partitions.lookup(id) {
        replica.traffic().count_request(TopicRequest::FailedProduce);
    }
}

fn is_moved<T>(outcome: &Result<T, ProduceError>) -> bool {
    outcome.as_ref().is_err_and(|failed| failed.error.code == ResponseError::NotLeaderOrFollower)
}

/// The partition, if clients may append to it on this node. `led` is from [`Targets`].
fn writable(
    context: &Context,
    topic: &TopicRef,
    index: PartitionIndex,
    led: Option<Arc<Partition>>,
    records: &[u8],
) -> Result<Arc<Partition>, WireError> {
    let partition =
        led.map_or_else(|| context.leader_partition(topic, index), Ok).inspect_err(|_| {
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

/// Applies to every client that writes under a tenant's prefix.
pub(crate) fn check_storage_limit(
    context: &Context,
    image: &MetadataImage,
    topic: &str,
) -> Result<(), WireError> {
    let limited = |name| Some((name, image.quotas().storage_limit(name)?));
    let Some((name, limit)) = tenant::owner(topic).and_then(limited) else { return Ok(()) };
    context.partitions.admit_for_tenant(name, limit).map_err(|used| {
        let message = format!(
            "Tenant '{name}' stores {used} bytes in all replicas and has a limit of {limit}. Delete \
             topics or records, lower retention, or have an administrator run 'ottla tenant alter \
             {name} --storage-limit SIZE'."
        );
        WireError::new(ResponseError::PolicyViolation, message)
    })
}

fn answer(
    context: &Context,
    topic: &TopicRef,
    partition: PartitionIndex,
    outcome: Result<(ProducerId, Appended), ProduceError>,
    is_leaving: bool,
) -> PartitionProduceResponse {
    let response = PartitionProduceResponse::default().with_index(partition.0);
    let id = TopicPartition { topic: topic.id, partition };
    match outcome {
        Ok((producer, appended)) => response
            .with_base_offset(appended.base_offset.0)
            .with_log_append_time_ms(appended.log_append_time_ms.unwrap_or(-1))
            .with_log_start_offset(appended.log_start_offset.0)
            .with_current_leader(leader_hint(
                is_leaving.then(|| context.successor(topic, partition, producer)).flatten(),
            )),
        Err(ProduceError { error, records }) => {
            let moved = error.code == ResponseError::NotLeaderOrFollower;
            let replica = context.partitions.lookup(id);
            let replica = replica.filter(|_| !records.is_empty() || has_log_start(error.code));
            response
                .with_error_code(error.code.code())
                .with_base_offset(-1)
                .with_log_append_time_ms(-1)
                .with_log_start_offset(replica.map_or(-1, |it| it.log().log_start_offset().0))
                .with_record_errors(records.into_iter().map(record_error).collect())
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

fn record_error(record: RecordError) -> BatchIndexAndErrorMessage {
    BatchIndexAndErrorMessage::default()
        .with_batch_index(record.index)
        .with_batch_index_error_message(Some(record.reason.into()))
}

/// The `CurrentLeader` field of a response (KIP-951). `None` leaves it unset.
fn leader_hint(leader: Option<(NodeId, LeaderEpoch)>) -> LeaderIdAndEpoch {
    leader.map_or_else(LeaderIdAndEpoch::default, |(leader, epoch)| {
        LeaderIdAndEpoch::default().with_leader_id(leader.wire().into()).with_leader_epoch(epoch.0)
    })
}
