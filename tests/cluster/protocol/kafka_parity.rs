//! Regression tests for the differences from Kafka that tests/differential found. The expected values
//! are the responses of Apache Kafka 4.4.0.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::{
    messages::{
        AddRaftVoterRequest, CreateTopicsRequest, DeleteGroupsRequest, DescribeGroupsRequest,
        DescribeProducersRequest, DescribeTopicPartitionsRequest, FetchRequest,
        FindCoordinatorRequest, IncrementalAlterConfigsRequest, JoinGroupRequest, MetadataRequest,
        OffsetCommitRequest, ProduceRequest, SyncGroupRequest,
        create_topics_request::{CreatableTopic, CreatableTopicConfig},
        describe_groups_response::DescribedGroup,
        describe_producers_request, describe_topic_partitions_request,
        fetch_request::{FetchPartition, FetchTopic},
        fetch_response::PartitionData,
        incremental_alter_configs_request::AlterConfigsResource,
        join_group_request::JoinGroupRequestProtocol,
        metadata_request::MetadataRequestTopic,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
        sync_group_request::SyncGroupRequestAssignment,
    },
    protocol::StrBytes,
};
use ottla_core::protocol::{
    ResponseError,
    batch::{BatchBuilder, BatchOptions, NewRecord},
    compression::Compression,
};
use tokio::{
    io::AsyncWriteExt,
    net::TcpStream,
    time::{sleep, timeout},
};
use uuid::Uuid;

use crate::common::{LONG, TestNode, call, frame, serve, serve_with};

const GROUP: &str = "group";
const TOPIC: &str = "topic";

fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.to_owned()).into()
}

/// A node with [`TOPIC`], whose group coordinator has loaded.
async fn coordinator() -> (TestNode, TcpStream) {
    let settings =
        [("offsets.topic.num.partitions", "1"), ("group.initial.rebalance.delay.ms", "0")];
    let node = serve_with(&settings).await;
    node.create_topic(TOPIC).await;
    let mut stream = node.connect().await;
    let find = FindCoordinatorRequest::default().with_key(text(GROUP));
    let loaded = async {
        while call(&mut stream, &find, 3).await.error_code != 0
            || describe(&mut stream, false).await.error_code != 0
        {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(LONG, loaded).await.expect("the group has no coordinator");
    (node, stream)
}

async fn describe(stream: &mut TcpStream, with_operations: bool) -> DescribedGroup {
    let request = DescribeGroupsRequest::default()
        .with_groups(vec![text(GROUP)])
        .with_include_authorized_operations(with_operations);
    call(stream, &request, 5).await.groups.remove(0)
}

async fn commit(stream: &mut TcpStream, metadata: &str) -> i16 {
    let partition =
        OffsetCommitRequestPartition::default().with_committed_metadata(Some(text(metadata)));
    let topic =
        OffsetCommitRequestTopic::default().with_name(text(TOPIC)).with_partitions(vec![partition]);
    let request =
        OffsetCommitRequest::default().with_group_id(text(GROUP)).with_topics(vec![topic]);
    call(stream, &request, 8).await.topics[0].partitions[0].error_code
}

fn join() -> JoinGroupRequest {
    JoinGroupRequest::default()
        .with_group_id(text(GROUP))
        .with_session_timeout_ms(300_000)
        .with_rebalance_timeout_ms(300_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("range"))])
}

#[tokio::test]
async fn authorized_operations_cover_groups_and_unknown_topics() {
    let (node, mut stream) = coordinator().await;
    assert_eq!(commit(&mut stream, "").await, 0);
    assert_eq!(describe(&mut stream, true).await.authorized_operations, 3400);
    assert_eq!(describe(&mut stream, false).await.authorized_operations, i32::MIN);

    let topic = MetadataRequestTopic::default().with_name(Some(text("unknown")));
    let request = MetadataRequest::default()
        .with_topics(Some(vec![topic]))
        .with_allow_auto_topic_creation(false)
        .with_include_topic_authorized_operations(true);
    assert_eq!(call(&mut stream, &request, 12).await.topics[0].topic_authorized_operations, 3576);
    let topic =
        describe_topic_partitions_request::TopicRequest::default().with_name(text("unknown"));
    let request = DescribeTopicPartitionsRequest::default().with_topics(vec![topic]);
    assert_eq!(call(&mut stream, &request, 0).await.topics[0].topic_authorized_operations, 3576);
    node.stop().await;
}

#[tokio::test]
async fn a_rebalancing_group_is_described_with_its_previous_assignment() {
    let (node, mut stream) = coordinator().await;
    let joined = call(&mut stream, &join(), 3).await;
    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(joined.member_id.clone())
        .with_assignment(Bytes::from_static(b"assigned"));
    let sync = SyncGroupRequest::default()
        .with_group_id(text(GROUP))
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone())
        .with_assignments(vec![assignment]);
    assert_eq!(call(&mut stream, &sync, 3).await.error_code, 0);

    let mut second = node.connect().await;
    second.write_all(&frame(&join(), 3)).await.unwrap();
    let rebalancing = async {
        loop {
            let group = describe(&mut stream, false).await;
            if group.group_state.as_str() == "PreparingRebalance" {
                return group;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    let group = timeout(LONG, rebalancing).await.expect("no rebalance started");
    let first = group.members.iter().find(|member| member.member_id == joined.member_id).unwrap();
    assert_eq!(first.member_assignment, "assigned");
    drop(second);
    node.stop().await;
}

#[tokio::test]
async fn a_failed_join_has_a_null_protocol_name_from_version_7() {
    let (node, mut stream) = coordinator().await;
    for (version, name) in [(6, Some("")), (7, None)] {
        let response = call(&mut stream, &join(), version).await;
        assert_eq!(response.error_code, ResponseError::MemberIdRequired.code());
        assert_eq!(response.protocol_name.as_deref(), name);
    }
    node.stop().await;
}

#[tokio::test]
async fn the_offset_metadata_limit_counts_utf16_code_units() {
    let (node, mut stream) = coordinator().await;
    let too_large = ResponseError::OffsetMetadataTooLarge.code();
    assert_eq!(commit(&mut stream, &"é".repeat(4096)).await, 0);
    assert_eq!(commit(&mut stream, &"é".repeat(4097)).await, too_large);
    assert_eq!(commit(&mut stream, &"𝄞".repeat(2049)).await, too_large);
    node.stop().await;
}

#[tokio::test]
async fn a_group_that_is_named_twice_is_deleted_without_an_error() {
    let (node, mut stream) = coordinator().await;
    assert_eq!(commit(&mut stream, "").await, 0);
    let request = DeleteGroupsRequest::default().with_groups_names(vec![text(GROUP); 2]);
    let results = call(&mut stream, &request, 2).await.results;
    assert_eq!(results.iter().map(|result| result.error_code).collect::<Vec<_>>(), [0]);
    node.stop().await;
}

#[tokio::test]
async fn describe_producers_covers_a_repeated_topic_and_rejects_an_illegal_name() {
    let node = serve().await;
    node.create_topic(TOPIC).await;
    let topic = |name, index| {
        describe_producers_request::TopicRequest::default()
            .with_name(text(name))
            .with_partition_indexes(vec![index])
    };
    let topics = vec![topic(TOPIC, 99), topic(TOPIC, 0), topic(TOPIC, 0), topic("a b", 0)];
    let request = DescribeProducersRequest::default().with_topics(topics);
    let response = call(&mut node.connect().await, &request, 0).await;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    assert_eq!(
        partitions.map(|partition| partition.error_code).collect::<Vec<_>>(),
        [
            ResponseError::UnknownTopicOrPartition.code(),
            0,
            ResponseError::InvalidTopicException.code()
        ]
    );
    node.stop().await;
}

#[tokio::test]
async fn the_last_value_of_a_repeated_topic_config_applies() {
    let node = serve().await;
    let config = |value| {
        CreatableTopicConfig::default()
            .with_name(text("retention.ms"))
            .with_value(Some(text(value)))
    };
    let topic = CreatableTopic::default()
        .with_name(text(TOPIC))
        .with_num_partitions(1)
        .with_replication_factor(1)
        .with_configs(vec![config("1000"), config("2000")]);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]);
    let created = call(&mut node.connect().await, &request, 7).await.topics.remove(0);
    assert_eq!(created.error_code, 0);
    let mut configs = created.configs.into_iter().flatten();
    let retention = configs.find(|config| config.name.as_str() == "retention.ms").unwrap();
    assert_eq!(retention.value.as_deref(), Some("2000"));
    node.stop().await;
}

#[tokio::test]
async fn a_voters_id_with_another_directory_is_a_duplicate_voter() {
    let node = serve().await;
    let request = AddRaftVoterRequest::default()
        .with_cluster_id(None)
        .with_timeout_ms(60_000)
        .with_voter_id(1)
        .with_voter_directory_id(Uuid::from_u128(0x1234));
    let response = call(&mut node.connect().await, &request, 0).await;
    assert_eq!(response.error_code, ResponseError::DuplicateVoter.code());
    node.stop().await;
}

/// A batch of one record, which is 7 bytes longer than a value of 64 to 8,191 bytes.
fn batch(compression: Compression, value_bytes: usize) -> Bytes {
    let options = BatchOptions { codec: compression.into(), ..BatchOptions::default() };
    let (mut builder, value) = (BatchBuilder::new(options), vec![0; value_bytes]);
    builder.push(&NewRecord { timestamp_ms: 1, key: None, value: Some(&value), headers: &[] });
    builder.build().unwrap().bytes().clone()
}

async fn produce(stream: &mut TcpStream, records: Bytes) -> i16 {
    let data = PartitionProduceData::default().with_records(Some(records));
    let topic = TopicProduceData::default().with_name(text(TOPIC)).with_partition_data(vec![data]);
    let request = ProduceRequest::default()
        .with_transactional_id(None)
        .with_acks(-1)
        .with_timeout_ms(60_000)
        .with_topic_data(vec![topic]);
    call(stream, &request, 9).await.responses[0].partition_responses[0].error_code
}

/// Waits for a byte for longer than a test waits for a response.
async fn fetch(stream: &mut TcpStream, partition: FetchPartition, isolation: i8) -> PartitionData {
    let partitions = vec![partition.with_partition_max_bytes(1 << 20)];
    let topic = FetchTopic::default().with_topic(text(TOPIC)).with_partitions(partitions);
    let request = FetchRequest::default()
        .with_max_wait_ms(i32::MAX)
        .with_min_bytes(1)
        .with_isolation_level(isolation)
        .with_topics(vec![topic]);
    call(stream, &request, 12).await.responses.remove(0).partitions.remove(0)
}

#[tokio::test]
async fn a_fetch_is_checked_against_its_last_fetched_epoch() {
    let node = serve().await;
    node.create_topic(TOPIC).await;
    let mut stream = node.connect().await;
    for _ in 0..2 {
        assert_eq!(produce(&mut stream, batch(Compression::None, 1)).await, 0);
    }
    let out_of_range = ResponseError::OffsetOutOfRange.code();
    for (offset, epoch, expected) in
        [(1, 0, (0, -1, -1, true)), (5, 0, (0, 0, 2, false)), (1, 3, (out_of_range, -1, -1, false))]
    {
        let partition =
            FetchPartition::default().with_fetch_offset(offset).with_last_fetched_epoch(epoch);
        let data = fetch(&mut stream, partition, 0).await;
        let (diverging, has_records) = (data.diverging_epoch, !data.records.unwrap().is_empty());
        assert_eq!((data.error_code, diverging.epoch, diverging.end_offset, has_records), expected);
    }
    let any_epoch = FetchPartition::default().with_current_leader_epoch(-2);
    assert_eq!(fetch(&mut stream, any_epoch, 0).await.error_code, 0);
    node.stop().await;
}

#[tokio::test]
async fn aborted_transactions_are_null_unless_the_fetch_reads_committed() {
    let node = serve().await;
    node.create_topic(TOPIC).await;
    let mut stream = node.connect().await;
    assert_eq!(produce(&mut stream, batch(Compression::None, 1)).await, 0);
    for (isolation, expected) in [(0, None), (1, Some(vec![]))] {
        let data = fetch(&mut stream, FetchPartition::default(), isolation).await;
        assert_eq!(data.aborted_transactions, expected);
    }
    node.stop().await;
}

/// Producers retry `CORRUPT_MESSAGE`, which cannot help here.
#[tokio::test]
async fn a_truncated_batch_is_an_invalid_record() {
    let node = serve().await;
    node.create_topic(TOPIC).await;
    let (mut stream, whole) = (node.connect().await, batch(Compression::None, 1));
    for length in [10, whole.len() - 1] {
        let code = produce(&mut stream, whole.slice(..length)).await;
        assert_eq!(code, ResponseError::InvalidRecord.code(), "{length} bytes");
    }
    node.stop().await;
}

#[tokio::test]
async fn max_decompressed_message_bytes_limits_the_records_of_compressed_batches() {
    let node = serve().await;
    // The other keys are new in Kafka 4.4 too, and a copy of a topic's settings can contain them.
    let configs = [
        ("max.decompressed.message.bytes", "200"),
        ("errors.deadletterqueue.group.enable", "false"),
        ("remote.copy.lag.bytes", "-1"),
        ("remote.copy.lag.ms", "0"),
    ];
    node.create_topic_with(TOPIC, &configs).await;
    let mut stream = node.connect().await;
    let invalid = ResponseError::InvalidRecord.code();
    assert_eq!(produce(&mut stream, batch(Compression::Gzip, 193)).await, 0);
    assert_eq!(produce(&mut stream, batch(Compression::Gzip, 194)).await, invalid);
    assert_eq!(produce(&mut stream, batch(Compression::None, 194)).await, 0);
    node.stop().await;
}

#[tokio::test]
async fn a_config_change_tells_an_illegal_topic_name_from_an_unknown_one() {
    let node = serve().await;
    let topic =
        |name| AlterConfigsResource::default().with_resource_type(2).with_resource_name(name);
    let resources = ["unknown", "a b", ""].map(text).map(topic).to_vec();
    let request = IncrementalAlterConfigsRequest::default().with_resources(resources);
    let responses = call(&mut node.connect().await, &request, 1).await.responses;
    let expected = [
        ResponseError::UnknownTopicOrPartition,
        ResponseError::InvalidTopicException,
        ResponseError::InvalidRequest,
    ];
    let codes: Vec<_> = responses.iter().map(|response| response.error_code).collect();
    assert_eq!(codes, expected.map(|error| error.code()));
    node.stop().await;
}
