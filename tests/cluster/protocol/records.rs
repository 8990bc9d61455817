//! Record validation, timestamp lookups and producer sequences, through the Kafka protocol.

use bytes::Bytes;
use kafka_protocol::messages::{
    ListOffsetsRequest, ProduceRequest, TopicName,
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    produce_request::{PartitionProduceData, TopicProduceData},
    produce_response::PartitionProduceResponse,
};
use ottla_client::Resource;
use ottla_core::{
    base::{
        Clock as _, Offset, PartitionIndex, ProducerEpoch, ProducerId, SystemClock, TopicPartition,
    },
    protocol::{
        ResponseError,
        batch::{BatchBuilder, BatchOptions, HEADER_BYTES, Header, NewRecord, Producer},
        compression::Compression,
    },
};

use crate::{
    common::{TestNode, call, serve},
    protocol::delete_records::delete_before,
};

const HOUR_MS: i64 = 3_600_000;
const MAX_TIMESTAMP: i64 = -3;
const VALIDATION: &str = "ottla.record.validation.enable";
const INVALID_RECORD: i16 = ResponseError::InvalidRecord.code();

fn name(topic: &str) -> TopicName {
    TopicName(topic.to_owned().into())
}

fn build(options: BatchOptions, records: impl IntoIterator<Item = NewRecord<'static>>) -> Bytes {
    let mut builder = BatchBuilder::new(options);
    records.into_iter().for_each(|record| builder.push(&record));
    builder.build().unwrap().bytes().clone()
}

fn at(timestamp_ms: i64) -> NewRecord<'static> {
    NewRecord { timestamp_ms, value: Some(b"v"), ..NewRecord::default() }
}

fn timed(timestamps_ms: &[i64]) -> Bytes {
    build(BatchOptions::default(), timestamps_ms.iter().copied().map(at))
}

fn sequenced(base_sequence: i32) -> Bytes {
    let producer = Producer { id: ProducerId(5), epoch: ProducerEpoch(0), base_sequence };
    build(BatchOptions { producer, ..BatchOptions::default() }, [at(SystemClock.wall_ms())])
}

/// The batch with a changed header and a valid CRC.
fn forged(batch: &Bytes, change: impl FnOnce(&mut Header)) -> Bytes {
    let (mut header, body) = (Header::parse(batch).unwrap(), &batch[HEADER_BYTES..]);
    change(&mut header);
    header.crc = header.crc_with(body);
    [&header.encode()[..], body].concat().into()
}

fn not_gzip(timestamp_ms: i64) -> Bytes {
    forged(&timed(&[timestamp_ms]), |header| {
        header.attributes = header.attributes.with_compression(Compression::Gzip);
    })
}

pub(crate) async fn produce(
    node: &TestNode,
    topic: &str,
    batch: Bytes,
) -> PartitionProduceResponse {
    produce_as(node, topic, batch, 9).await
}

async fn produce_as(
    node: &TestNode,
    topic: &str,
    batch: Bytes,
    version: i16,
) -> PartitionProduceResponse {
    let data = PartitionProduceData::default().with_records(Some(batch));
    let topic = TopicProduceData::default().with_name(name(topic)).with_partition_data(vec![data]);
    let request = ProduceRequest::default()
        .with_transactional_id(None)
        .with_acks(-1)
        .with_timeout_ms(60_000)
        .with_topic_data(vec![topic]);
    let mut response = call(&mut node.connect().await, &request, version).await;
    response.responses.remove(0).partition_responses.remove(0)
}

/// The offset and timestamp that ListOffsets returns.
async fn lookup(node: &TestNode, topic: &str, timestamp: i64) -> (i64, i64) {
    let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default().with_name(name(topic)).with_partitions(vec![partition]);
    let request =
        ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
    let response = call(&mut node.connect().await, &request, 9).await;
    let found = &response.topics[0].partitions[0];
    assert_eq!(found.error_code, 0);
    (found.offset, found.timestamp)
}

#[tokio::test]
async fn retention_and_lookups_use_the_records_timestamps_not_the_headers() {
    let node = serve().await;
    node.create_topic_with("t", &[("retention.ms", "3600000")]).await;
    let now_ms = SystemClock.wall_ms();
    // Later than the batch's arrival, which would otherwise keep it too.
    let newest_ms = now_ms + HOUR_MS / 2;
    let times = [now_ms - 2 * HOUR_MS, newest_ms, now_ms - 2 * HOUR_MS + 1_000];
    let batch = forged(&timed(&times), |header| header.max_timestamp_ms = times[2]);
    assert_eq!(produce(&node, "t", batch).await.error_code, 0);

    let context = node.node.context();
    let topic = context.image().topic_by_name("t").unwrap().id;
    let id = TopicPartition { topic, partition: PartitionIndex(0) };
    let replica = context.partitions.lookup(id).unwrap();
    assert_eq!(replica.apply_retention(newest_ms + HOUR_MS, true).unwrap(), 0);
    assert_eq!(node.consume("t").await.len(), 3);
    assert_eq!(lookup(&node, "t", now_ms - 60_000).await, (1, newest_ms));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_batch_is_rejected_and_later_records_are_readable() {
    static LARGE: [u8; 1 << 20] = [0; 1 << 20];
    let node = serve().await;
    node.create_topic("t").await;
    let now_ms = SystemClock.wall_ms();
    let zstd = BatchOptions { codec: Compression::Zstd.into(), ..BatchOptions::default() };
    let large = build(zstd, [NewRecord { value: Some(&LARGE), ..at(now_ms) }]);
    let claim_two = |header: &mut Header| (header.count, header.last_offset_delta) = (2, 1);
    for (batch, cause) in [
        (forged(&timed(&[now_ms]), claim_two), "record 1"),
        (forged(&large, claim_two), "record 1"),
        (not_gzip(now_ms), "the compressed data is corrupt"),
        (forged(&timed(&[now_ms]), |header| header.base_offset = Offset(7)), "base offset"),
    ] {
        let response = produce(&node, "t", batch).await;
        assert_eq!(response.error_code, INVALID_RECORD, "{cause}");
        assert!(response.error_message.as_ref().unwrap().contains(cause), "{response:?}");
    }
    assert_eq!(produce(&node, "t", large).await.base_offset, 0);
    assert_eq!(node.consume("t").await.len(), 1);
    node.stop().await;
}

#[tokio::test]
async fn record_errors_name_the_invalid_records() {
    let node = serve().await;
    node.create_topic_with("t", &[("cleanup.policy", "compact")]).await;
    let now_ms = SystemClock.wall_ms();
    let keyed = |timestamp_ms| NewRecord { key: Some(b"k"), ..at(timestamp_ms) };
    let named = |response: &PartitionProduceResponse| -> Vec<i32> {
        response.record_errors.iter().map(|error| error.batch_index).collect()
    };

    let keyless = build(BatchOptions::default(), [keyed(now_ms), at(now_ms), keyed(now_ms)]);
    let response = produce(&node, "t", keyless.clone()).await;
    assert_eq!((response.error_code, named(&response)), (INVALID_RECORD, vec![1]));
    assert_eq!(response.log_start_offset, 0);
    let message = response.record_errors[0].batch_index_error_message.as_ref().unwrap();
    assert!(message.contains("without a key"), "{message}");
    // Version 7 has no field for them.
    assert_eq!(produce_as(&node, "t", keyless, 7).await.error_code, INVALID_RECORD);

    let records = [at(now_ms), keyed(now_ms), keyed(now_ms + 2 * HOUR_MS)];
    let response = produce(&node, "t", build(BatchOptions::default(), records)).await;
    let invalid_timestamp = ResponseError::InvalidTimestamp.code();
    assert_eq!((response.error_code, named(&response)), (invalid_timestamp, vec![0, 2]));
    node.stop().await;
}

#[tokio::test]
async fn a_topic_or_the_cluster_can_opt_out_of_record_validation() {
    let node = serve().await;
    node.create_topic_with("trusted", &[(VALIDATION, "false")]).await;
    node.create_topic_with("checked", &[(VALIDATION, "true")]).await;
    node.create_topic("default").await;
    let codes = async || {
        let mut codes = Vec::new();
        for topic in ["trusted", "checked", "default"] {
            codes.push(produce(&node, topic, not_gzip(1_000)).await.error_code);
        }
        codes
    };
    assert_eq!(codes().await, [0, INVALID_RECORD, INVALID_RECORD]);
    node.set(Resource::BrokerDefaults, VALIDATION, "false").await;
    assert_eq!(codes().await, [0, INVALID_RECORD, 0]);

    // Lookups work on a log with batches that do not decode.
    produce(&node, "trusted", timed(&[2_000])).await;
    assert_eq!(lookup(&node, "trusted", 500).await, (0, 1_000));
    assert_eq!(lookup(&node, "trusted", 1_500).await, (2, 2_000));
    node.stop().await;
}

#[tokio::test]
async fn each_partition_of_a_request_gets_its_own_result_in_order() {
    let node = serve().await;
    node.create_topic("a").await;
    node.create_topic_with("b", &[("cleanup.policy", "compact")]).await;
    let topic = |topic, indexes: &[i32]| {
        let data = PartitionProduceData::default().with_records(Some(timed(&[1_000])));
        let data = indexes.iter().map(|index| data.clone().with_index(*index));
        TopicProduceData::default().with_name(name(topic)).with_partition_data(data.collect())
    };
    let topics =
        vec![topic("a", &[999, 0]), topic("none", &[0]), topic("b", &[0]), topic("a", &[0])];
    let request = ProduceRequest::default()
        .with_transactional_id(None)
        .with_acks(-1)
        .with_timeout_ms(60_000)
        .with_topic_data(topics);
    let response = call(&mut node.connect().await, &request, 9).await;
    let results = response.responses.iter().flat_map(|topic| {
        let partitions = topic.partition_responses.iter();
        partitions.map(|one| (topic.name.as_str(), one.index, one.error_code, one.base_offset))
    });
    let unknown = ResponseError::UnknownTopicOrPartition.code();
    let expected = [
        ("a", 999, unknown, -1),
        ("a", 0, 0, 0),
        ("none", 0, unknown, -1),
        ("b", 0, INVALID_RECORD, -1),
        ("a", 0, 0, 1),
    ];
    assert_eq!(results.collect::<Vec<_>>(), expected);
    node.stop().await;
}

#[tokio::test]
async fn lookups_ignore_deleted_records() {
    let node = serve().await;
    node.create_topic("t").await;
    for times in [&[9_000][..], &[1_000, 8_000, 3_000], &[2_000, 3_000], &[1_500]] {
        produce(&node, "t", timed(times)).await;
    }
    for (start, newest, first) in [
        (0, (0, 9_000), (0, 9_000)),
        (1, (2, 8_000), (2, 8_000)),
        (3, (3, 3_000), (3, 3_000)),
        (4, (5, 3_000), (5, 3_000)),
        (6, (6, 1_500), (-1, -1)),
        (7, (-1, -1), (-1, -1)),
    ] {
        assert_eq!(delete_before(&node, "t", start, 60_000).await, (0, start));
        assert_eq!(lookup(&node, "t", MAX_TIMESTAMP).await, newest, "from {start}");
        assert_eq!(lookup(&node, "t", 2_500).await, first, "from {start}");
    }
    node.stop().await;
}

#[tokio::test]
async fn an_idempotent_producer_continues_in_order_in_a_recreated_topic() {
    let node = serve().await;
    let send = async |sequence| {
        let response = produce(&node, "t", sequenced(sequence)).await;
        ResponseError::try_from_code(response.error_code).map_or(Ok(response.base_offset), Err)
    };
    node.create_topic("t").await;
    assert_eq!(send(0).await, Ok(0));
    assert_eq!(send(5).await, Err(ResponseError::OutOfOrderSequenceNumber));
    node.client().delete_topics(&["t".to_owned()]).await.unwrap();
    node.create_topic("t").await;
    assert_eq!(send(1).await, Ok(0));

    // A batch must not overtake one that was rejected while the topic did not exist.
    node.client().delete_topics(&["t".to_owned()]).await.unwrap();
    assert_eq!(send(2).await, Err(ResponseError::UnknownTopicOrPartition));
    node.create_topic("t").await;
    assert_eq!(send(3).await, Err(ResponseError::NotEnoughReplicas));
    assert_eq!([send(2).await, send(3).await], [Ok(0), Ok(1)]);
    node.stop().await;
}
