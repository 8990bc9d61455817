//! The requests that create each kind of state.

use std::ops::Range;

use kafka_protocol::{
    messages::{
        create_acls_request::AclCreation,
        create_delegation_token_request::CreatableRenewers,
        create_topics_request::{CreatableReplicaAssignment, CreatableTopic},
        incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
        join_group_request::JoinGroupRequestProtocol,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
        txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
        *,
    },
    protocol::StrBytes,
};
use ottla_core::{
    base::{self, Clock as _, SystemClock},
    protocol::{
        ResponseError,
        batch::{BatchBuilder, BatchOptions, NewRecord, Producer},
    },
};
use tokio::net::TcpStream;

use crate::common::call;

pub(super) const TOPIC: &str = "t";
const TIMEOUT_MS: i32 = 900_000;

pub(super) type Outcome = Result<(), ResponseError>;

/// The first error among `codes`.
fn outcome(codes: impl IntoIterator<Item = i16>) -> Outcome {
    codes.into_iter().find_map(ResponseError::try_from_code).map_or(Ok(()), Err)
}

/// A name that is unique for `id`, and has at least `length` bytes.
fn name(id: usize, length: usize) -> StrBytes {
    format!("n{id}-{}", "x".repeat(length)).into()
}

fn topic() -> TopicName {
    TopicName(TOPIC.into())
}

pub(super) async fn create_topic(stream: &mut TcpStream, name: &str, partitions: usize) -> Outcome {
    let topic = CreatableTopic::default()
        .with_name(TopicName(name.to_owned().into()))
        .with_num_partitions(partitions as i32)
        .with_replication_factor(1);
    create(stream, topic).await
}

/// Creates [`TOPIC`] with these replicas for each partition.
pub(super) async fn create_topic_on(stream: &mut TcpStream, replicas: &[&[i32]]) -> Outcome {
    let assignments = (0..).zip(replicas).map(|(index, nodes)| {
        CreatableReplicaAssignment::default()
            .with_partition_index(index)
            .with_broker_ids(nodes.iter().copied().map(BrokerId).collect())
    });
    let topic = CreatableTopic::default()
        .with_name(topic())
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(assignments.collect());
    create(stream, topic).await
}

async fn create(stream: &mut TcpStream, topic: CreatableTopic) -> Outcome {
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
    outcome([call(stream, &request, 5).await.topics[0].error_code])
}

/// Creates the topic of the group coordinator (0) or the transaction coordinator (1).
pub(super) async fn find_coordinator(stream: &mut TcpStream, key_type: i8) -> Outcome {
    let request = FindCoordinatorRequest::default().with_key_type(key_type).with_key(name(0, 0));
    outcome([call(stream, &request, 3).await.error_code])
}

/// Sets a config of a resource, whose type has Kafka's number.
pub(super) async fn configure(
    stream: &mut TcpStream,
    (kind, resource): (i8, &str),
    key: &str,
    value: &str,
) -> Outcome {
    let config = AlterableConfig::default()
        .with_name(key.to_owned().into())
        .with_value(Some(value.to_owned().into()));
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(resource.to_owned().into())
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    outcome([call(stream, &request, 1).await.responses[0].error_code])
}

pub(super) async fn produce(stream: &mut TcpStream, id: usize, partitions: Range<i32>) -> Outcome {
    let (id, epoch) = (base::ProducerId(id as i64), base::ProducerEpoch(0));
    let producer = Producer { id, epoch, base_sequence: 0 };
    let mut batch = BatchBuilder::new(BatchOptions { producer, ..BatchOptions::default() });
    batch.push(&NewRecord { timestamp_ms: SystemClock.wall_ms(), ..NewRecord::default() });
    let records = batch.build().unwrap().bytes().clone();
    let partitions = partitions.map(|index| {
        PartitionProduceData::default().with_index(index).with_records(Some(records.clone()))
    });
    let data =
        TopicProduceData::default().with_name(topic()).with_partition_data(partitions.collect());
    let request =
        ProduceRequest::default().with_acks(-1).with_timeout_ms(60_000).with_topic_data(vec![data]);
    let response = call(stream, &request, 9).await;
    outcome(response.responses[0].partition_responses.iter().map(|it| it.error_code))
}

pub(super) async fn init_transactions(
    stream: &mut TcpStream,
    id: usize,
    length: usize,
) -> Result<(TransactionalId, InitProducerIdResponse), ResponseError> {
    let id = TransactionalId(name(id, length));
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(id.clone()))
        .with_transaction_timeout_ms(TIMEOUT_MS);
    let response = call(stream, &request, 4).await;
    outcome([response.error_code]).map(|()| (id, response))
}

/// Leaves a transaction open that has added partitions and written nothing.
pub(super) async fn add_partitions(stream: &mut TcpStream, id: usize, count: usize) -> Outcome {
    let (id, producer) = init_transactions(stream, id, 0).await?;
    let topic = add_partitions_to_txn_request::AddPartitionsToTxnTopic::default()
        .with_name(topic())
        .with_partitions((0..count as i32).collect());
    let request = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id)
        .with_v3_and_below_producer_id(producer.producer_id)
        .with_v3_and_below_producer_epoch(producer.producer_epoch)
        .with_v3_and_below_topics(vec![topic]);
    let response = call(stream, &request, 3).await;
    let results = &response.results_by_topic_v3_and_below[0].results_by_partition;
    outcome(results.iter().map(|it| it.partition_error_code))
}

/// Leaves a transaction open that has committed offsets with 4,000 bytes of metadata each.
pub(super) async fn commit_pending(stream: &mut TcpStream, id: usize, count: usize) -> Outcome {
    let (transactional_id, producer) = init_transactions(stream, id, 0).await?;
    let partitions = (0..count as i32).map(|index| {
        TxnOffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_metadata(Some(name(0, 4_000)))
    });
    let topic = TxnOffsetCommitRequestTopic::default()
        .with_name(topic())
        .with_partitions(partitions.collect());
    let request = TxnOffsetCommitRequest::default()
        .with_transactional_id(transactional_id)
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_group_id(name(id, 0).into())
        .with_topics(vec![topic]);
    let response = call(stream, &request, 5).await;
    outcome(response.topics[0].partitions.iter().map(|it| it.error_code))
}

/// Commits offsets with 4,000 bytes of metadata each.
pub(super) async fn commit(stream: &mut TcpStream, id: usize, count: usize) -> Outcome {
    let partitions = (0..count as i32).map(|index| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_metadata(Some(name(0, 4_000)))
    });
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic())
        .with_partitions(partitions.collect());
    let request =
        OffsetCommitRequest::default().with_group_id(name(id, 0).into()).with_topics(vec![topic]);
    let response = call(stream, &request, 8).await;
    outcome(response.topics[0].partitions.iter().map(|it| it.error_code))
}

/// Creates a stable classic group with one member.
pub(super) async fn join(stream: &mut TcpStream, id: usize, metadata_bytes: usize) -> Outcome {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name("range".into())
        .with_metadata(vec![0; metadata_bytes].into());
    let request = JoinGroupRequest::default()
        .with_group_id(name(id, 0).into())
        .with_session_timeout_ms(TIMEOUT_MS)
        .with_rebalance_timeout_ms(TIMEOUT_MS)
        .with_protocol_type("consumer".into())
        .with_protocols(vec![protocol]);
    let joined = call(stream, &request, 3).await;
    outcome([joined.error_code])?;
    let request = SyncGroupRequest::default()
        .with_group_id(request.group_id)
        .with_member_id(joined.member_id)
        .with_generation_id(joined.generation_id);
    outcome([call(stream, &request, 3).await.error_code])
}

fn consumer(id: usize) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(name(id, 0).into())
        .with_member_id("member".into())
        .with_rebalance_timeout_ms(TIMEOUT_MS)
        .with_topic_partitions(Some(vec![]))
}

/// Creates a consumer group whose member subscribes to topics with long names.
pub(super) async fn subscribe(stream: &mut TcpStream, id: usize, topics: usize) -> Outcome {
    let topics = (0..topics).map(|index| TopicName(name(index, 200)));
    let request = consumer(id).with_subscribed_topic_names(Some(topics.collect()));
    outcome([call(stream, &request, 1).await.error_code])
}

/// Creates a consumer group whose member's pattern matches every partition of [`TOPIC`].
pub(super) async fn subscribe_by_pattern(stream: &mut TcpStream, id: usize) -> Outcome {
    let request = consumer(id).with_subscribed_topic_regex(Some(format!("t|n{id}").into()));
    outcome([call(stream, &request, 1).await.error_code])
}

/// Registers a client instance, and pushes gauges unless `series` is 0.
pub(super) async fn push(stream: &mut TcpStream, id: usize, series: usize) -> Outcome {
    let id = uuid::Uuid::from_u128(id as u128 + 2);
    let request = GetTelemetrySubscriptionsRequest::default().with_client_instance_id(id);
    let subscription = call(stream, &request, 0).await;
    if series == 0 {
        return outcome([subscription.error_code]);
    }
    let field = |tag: u32, bytes: &[u8]| {
        let mut encoded = Vec::new();
        prost::encoding::bytes::encode(tag, &bytes.to_vec(), &mut encoded);
        encoded
    };
    // OTLP: resources (1) have scopes (2) with metrics (2): a name (1), and a gauge (5) of points (1).
    let mut point = Vec::new();
    prost::encoding::double::encode(4, &1.0, &mut point);
    let metrics = (0..series).flat_map(|index| {
        field(2, &[field(1, name(index, 450).as_bytes()), field(5, &field(1, &point))].concat())
    });
    let request = PushTelemetryRequest::default()
        .with_client_instance_id(id)
        .with_subscription_id(subscription.subscription_id)
        .with_metrics(field(1, &field(2, &metrics.collect::<Vec<_>>())).into());
    outcome([call(stream, &request, 0).await.error_code])
}

/// Creates ACLs that allow reading topics with names of 4,000 bytes.
pub(super) async fn create_acls(stream: &mut TcpStream, id: usize, count: usize) -> Outcome {
    let acls = (0..count).map(|index| {
        AclCreation::default()
            .with_resource_type(2)
            .with_resource_pattern_type(3)
            .with_resource_name(name(index, 4_000))
            .with_principal(format!("User:{id}").into())
            .with_host("*".into())
            .with_operation(3)
            .with_permission_type(3)
    });
    let request = CreateAclsRequest::default().with_creations(acls.collect());
    outcome(call(stream, &request, 3).await.results.iter().map(|it| it.error_code))
}

pub(super) async fn create_token(stream: &mut TcpStream, renewers: usize) -> Outcome {
    let renewers = (0..renewers).map(|index| {
        CreatableRenewers::default()
            .with_principal_type("User".into())
            .with_principal_name(name(index, 100))
    });
    let request = CreateDelegationTokenRequest::default()
        .with_owner_principal_type(None)
        .with_owner_principal_name(None)
        .with_renewers(renewers.collect());
    outcome([call(stream, &request, 3).await.error_code])
}
