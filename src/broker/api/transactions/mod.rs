//! The transaction coordinator's APIs. InitProducerId starts in `producers`.

pub(super) mod markers;
pub(super) mod producers;
pub(super) mod txn_offsets;

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    add_partitions_to_txn_request::{AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction},
    add_partitions_to_txn_response::{
        AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
    },
    describe_transactions_response::{TopicData, TransactionState as Described},
    list_transactions_response::TransactionState as Listed,
    *,
};
use ottla_channels::txn_channel::{Registration, TxnChannel, by_topic};
use ottla_coordinators::transaction::{Entry, Operation, Producer, Protocol, State};
use ottla_core::{
    base::{PartitionIndex, Pattern},
    protocol::{ResponseError, StrBytes},
    security::{Operation as Right, Resource},
};
use ottla_metadata::OFFSETS_TOPIC;

use super::{
    Context,
    groups::coordinators,
    pipeline::{error::WireError, request::RequestContext},
    records::mirrors,
};

impl Context {
    /// The transaction coordinator, unless `transaction.version` is 0.
    pub(super) fn transactions(&self) -> Result<&TxnChannel, WireError> {
        if self.image().transaction_version() > 0 {
            return Ok(&self.transactions);
        }
        // The only code that both librdkafka and the Java client treat as final in FindCoordinator.
        Err(WireError::new(
            ResponseError::TransactionalIdAuthorizationFailed,
            "Transactions are disabled because transaction.version is 0; run \
             'ottla feature upgrade'",
        ))
    }
}

/// Applies `operation` on this node's coordinator, which gets a new producer id if it needs one.
pub(super) async fn change(
    context: &RequestContext,
    id: &str,
    operation: Operation,
) -> Result<Producer, ResponseError> {
    let channel = context.transactions().map_err(|error| error.code)?;
    if let Operation::Add { producer, partitions, .. } = &operation {
        for (topic, indexes) in partitions {
            indexes
                .iter()
                .try_for_each(|index| context.admit_marker((id, producer.id), topic, *index))?;
        }
    }
    let sender = Some(&context.caller.principal);
    if let Some(producer) = channel.change(sender, id, operation.clone(), None).await? {
        return Ok(producer);
    }
    let unused_id = context.producer_ids.next(context).await.map_err(|error| error.code)?;
    channel
        .change(sender, id, operation, Some(unused_id))
        .await?
        .ok_or(ResponseError::UnknownServerError)
}

/// The error for a client that may not know PRODUCER_FENCED (KIP-588).
pub(super) fn for_client(error: ResponseError, knows_fenced: bool) -> ResponseError {
    if error == ResponseError::ProducerFenced && !knows_fenced {
        return ResponseError::InvalidProducerEpoch;
    }
    error
}

fn code<T>(result: &Result<T, ResponseError>, version: i16) -> i16 {
    result.as_ref().err().map_or(0, |error| for_client(*error, version >= 2).code())
}

fn authorize(context: &RequestContext, right: Right, id: &str) -> Result<(), ResponseError> {
    context.authorize(right, Resource::transactional_id(id)).map_err(|error| error.code)
}

/// AddPartitionsToTxn 0–5. Clients send up to version 3; later ones are meant for brokers.
pub(super) async fn add_partitions(
    context: &RequestContext,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let response = AddPartitionsToTxnResponse::default();
    if context.version < 4 {
        let transaction = AddPartitionsToTxnTransaction::default()
            .with_transactional_id(request.v3_and_below_transactional_id)
            .with_producer_id(request.v3_and_below_producer_id)
            .with_producer_epoch(request.v3_and_below_producer_epoch)
            .with_topics(request.v3_and_below_topics);
        return response.with_results_by_topic_v3_and_below(add(context, &transaction).await);
    }
    if let Err(error) = context.authorize(Right::ClusterAction, Resource::CLUSTER) {
        return response.with_error_code(error.code.code());
    }
    let mut results = Vec::with_capacity(request.transactions.len());
    for transaction in request.transactions {
        let result = AddPartitionsToTxnResult::default()
            .with_topic_results(add(context, &transaction).await);
        results.push(result.with_transactional_id(transaction.transactional_id));
    }
    response.with_results_by_transaction(results)
}

async fn add(
    context: &RequestContext,
    transaction: &AddPartitionsToTxnTransaction,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let mut partitions: Vec<(&str, i32)> = Vec::new();
    for topic in &transaction.topics {
        partitions.extend(topic.partitions.iter().map(|index| (topic.name.as_str(), *index)));
    }
    let results = match check_partitions(context, transaction) {
        Ok(()) => register(context, transaction, &partitions).await,
        Err(errors) => errors.into_iter().map(Err).collect(),
    };
    let mut results = results.iter();
    let topic_result = |topic: &AddPartitionsToTxnTopic| {
        let partitions = topic.partitions.iter().zip(&mut results).map(|(index, result)| {
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*index)
                .with_partition_error_code(code(result, context.version))
        });
        AddPartitionsToTxnTopicResult::default()
            .with_name(topic.name.clone())
            .with_results_by_partition(partitions.collect())
    };
    transaction.topics.iter().map(topic_result).collect()
}

/// All or nothing: if one partition fails, returns an error for each.
fn check_partitions(
    context: &RequestContext,
    transaction: &AddPartitionsToTxnTransaction,
) -> Result<(), Vec<ResponseError>> {
    let (image, is_client) = (context.image(), context.version < 4);
    let id_access = if is_client {
        authorize(context, Right::Write, &transaction.transactional_id)
    } else {
        Ok(())
    };
    let mut errors = Vec::new();
    for topic in &transaction.topics {
        let access = id_access.and_then(|()| match &*topic.name.0 {
            _ if !is_client => Ok(()),
            name if image.is_reserved(name) => Err(ResponseError::TopicAuthorizationFailed),
            name => context.authorize(Right::Write, Resource::topic(name)).map_err(|it| it.code),
        });
        let found = image.topic_by_name(&topic.name);
        errors.extend(topic.partitions.iter().map(|index| {
            let (index, retriable) =
                (PartitionIndex(*index), ResponseError::ConcurrentTransactions);
            let writable = match found.filter(|topic| topic.partition(index).is_some()) {
                Some(topic) => mirrors::check_writable(&image, topic.id, index, retriable),
                None => Err(ResponseError::UnknownTopicOrPartition.into()),
            };
            access.and(writable.map_err(|error| error.code)).err()
        }));
    }
    if id_access.is_ok() && errors.iter().all(Option::is_none) {
        return Ok(());
    }
    Err(errors.into_iter().map(|it| it.unwrap_or(ResponseError::OperationNotAttempted)).collect())
}

async fn register(
    context: &RequestContext,
    transaction: &AddPartitionsToTxnTransaction,
    partitions: &[(&str, i32)],
) -> Vec<Result<(), ResponseError>> {
    let id = transaction.transactional_id.as_str();
    let producer = Producer::new(transaction.producer_id.0, transaction.producer_epoch);
    if transaction.verify_only
        && let Ok(channel) = context.transactions()
    {
        let registration = Registration {
            principal: context.caller.principal.as_str(),
            transactional_id: id,
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            partitions,
            verify_only: true,
        };
        return channel.register_here(registration).await;
    }
    let protocol = if context.version < 4 { Protocol::Classic } else { Protocol::V2 };
    let operation = Operation::Add { producer, partitions: by_topic(partitions), protocol };
    vec![change(context, id, operation).await.map(drop); partitions.len()]
}

/// AddOffsetsToTxn 0–4.
pub(super) async fn add_offsets(
    context: &RequestContext,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let added = async {
        authorize(context, Right::Write, &request.transactional_id)?;
        let group = Resource::group(&request.group_id);
        context.authorize(Right::Read, group).map_err(|error| error.code)?;
        // The producer looks up the group's coordinator only after this request.
        coordinators::create_if_missing(context, OFFSETS_TOPIC).await;
        let shard = context.groups.partition_for(&request.group_id)?;
        let operation = Operation::Add {
            producer: Producer::new(request.producer_id.0, request.producer_epoch),
            partitions: by_topic(&[(OFFSETS_TOPIC, shard.0)]),
            protocol: Protocol::Classic,
        };
        change(context, &request.transactional_id, operation).await
    };
    AddOffsetsToTxnResponse::default().with_error_code(code(&added.await, context.version))
}

/// EndTxn 0–5. The response follows the commit of the decision, before the markers are written.
pub(super) async fn end_txn(context: &RequestContext, request: EndTxnRequest) -> EndTxnResponse {
    let operation = Operation::End {
        producer: Producer::new(request.producer_id.0, request.producer_epoch),
        commit: request.committed,
        protocol: if context.version < 5 { Protocol::Classic } else { Protocol::V2 },
    };
    let ended = match authorize(context, Right::Write, &request.transactional_id) {
        Ok(()) => change(context, &request.transactional_id, operation).await,
        Err(error) => Err(error),
    };
    let response = EndTxnResponse::default().with_error_code(code(&ended, context.version));
    match ended {
        Ok(next) if context.version >= 5 => {
            response.with_producer_id(next.id.0.into()).with_producer_epoch(next.epoch.0)
        }
        _ => response,
    }
}

/// DescribeTransactions 0.
pub(super) async fn describe(
    context: &RequestContext,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    // Each id is described once, so that repetition cannot multiply the response.
    let mut seen = BTreeSet::new();
    let mut states = Vec::new();
    for id in request.transactional_ids {
        if !seen.insert(id.clone()) {
            continue;
        }
        let entry = async {
            authorize(context, Right::Describe, &id)?;
            let channel = context.transactions();
            channel.map_err(|_| ResponseError::TransactionalIdNotFound)?.describe(&id).await
        };
        let state = match entry.await {
            Ok(entry) => described(context, &entry),
            Err(error) => Described::default().with_error_code(error.code()),
        };
        states.push(state.with_transactional_id(id));
    }
    DescribeTransactionsResponse::default().with_transaction_states(states)
}

fn described(context: &RequestContext, entry: &Entry) -> Described {
    let topics = entry.partitions.iter();
    let topics = topics.filter(|(topic, _)| context.may(Right::Describe, Resource::topic(topic)));
    let topics = topics.map(|(topic, indexes)| {
        TopicData::default()
            .with_topic(TopicName(topic.to_string().into()))
            .with_partitions(indexes.iter().copied().collect())
    });
    Described::default()
        .with_transaction_state(entry.state.name().into())
        .with_transaction_timeout_ms(entry.timeout_ms)
        .with_transaction_start_time_ms(entry.started_ms)
        .with_producer_id(entry.producer.id.0.into())
        .with_producer_epoch(entry.producer.epoch.0)
        .with_topics(topics.collect())
}

/// ListTransactions 0–2, for the ids that this node coordinates and the caller may describe.
pub(super) async fn list(
    context: &RequestContext,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let fail =
        |error: ResponseError| ListTransactionsResponse::default().with_error_code(error.code());
    let pattern = request.transactional_id_pattern.as_deref().filter(|text| !text.is_empty());
    let Ok(pattern) = pattern.map(Pattern::new).transpose() else {
        return fail(ResponseError::InvalidRegularExpression);
    };
    if context.are_all_brokers_fenced() {
        return fail(ResponseError::CoordinatorLoadInProgress);
    }
    let shards = match context.transactions() {
        Ok(channel) => channel.list().await,
        Err(_) => Ok(Vec::new()),
    };
    let shards = match shards {
        Ok(shards) => shards,
        Err(error) => return fail(error),
    };
    let states: BTreeSet<&str> = request.state_filters.iter().map(StrBytes::as_str).collect();
    let producers: BTreeSet<i64> = request.producer_id_filters.iter().map(|id| id.0).collect();
    let now_ms = context.clock.wall_ms();
    let listed = shards.iter().flatten().filter(|(id, entry)| {
        (states.is_empty() || states.contains(entry.state.name()))
            && (producers.is_empty() || producers.contains(&entry.producer.id.0))
            && (request.duration_filter < 0
                || now_ms.saturating_sub(entry.started_ms) > request.duration_filter)
            && pattern.as_ref().is_none_or(|pattern| pattern.matches(id))
            && context.may(Right::Describe, Resource::transactional_id(id))
    });
    let listed = listed.map(|(id, entry)| {
        Listed::default()
            .with_transactional_id(TransactionalId(id.to_string().into()))
            .with_producer_id(entry.producer.id.0.into())
            .with_transaction_state(entry.state.name().into())
    });
    // The last two are states that Kafka passes through in memory.
    let known = State::ALL.map(State::name).into_iter().chain(["Dead", "PrepareEpochFence"]);
    let unknown = &states - &known.collect();
    ListTransactionsResponse::default()
        .with_unknown_state_filters(
            unknown.into_iter().map(|name| name.to_owned().into()).collect(),
        )
        .with_transaction_states(listed.collect())
}
