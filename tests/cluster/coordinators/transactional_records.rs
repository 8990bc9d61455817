//! The partition side of transactions: Produce, `read_committed` and WriteTxnMarkers.

use std::time::Duration;

use kafka_protocol::messages::{
    fetch_request::{FetchPartition, FetchTopic},
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    produce_request::{PartitionProduceData, TopicProduceData},
    write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic},
    *,
};
use ottla_client::NewTopic;
use ottla_core::{
    base::{self, PartitionIndex, ProducerEpoch, TopicPartition},
    protocol::{
        ResponseError::{self, *},
        batch::{Attributes, BatchBuilder, BatchOptions, NewRecord, Producer},
    },
};

use crate::{
    common::{TestCluster, TestNode, call, serve, serve_with},
    protocol::delete_records::delete_before,
};

const LAG: &str = "ottla_last_stable_offset_lag_records";

/// A producer id and epoch.
type Ids = (i64, i16);

fn topic() -> TopicName {
    TopicName("t".into())
}

fn id() -> TransactionalId {
    TransactionalId("id".into())
}

pub(crate) async fn retry<T>(condition: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    for _ in 0..3_000 {
        if let Some(result) = attempt().await {
            return result;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("gave up waiting until {condition}");
}

pub(crate) async fn init(nodes: &[TestNode]) -> Ids {
    let find = FindCoordinatorRequest::default().with_key_type(1).with_key(id().0);
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(id()))
        .with_transaction_timeout_ms(600_000);
    retry("a coordinator assigns a producer id", async || {
        call(&mut nodes[0].connect().await, &find, 3).await;
        for node in nodes {
            let response = call(&mut node.connect().await, &request, 5).await;
            if response.error_code == 0 {
                return Some((response.producer_id.0, response.producer_epoch));
            }
        }
        None
    })
    .await
}

/// Ends a version 2 transaction, and returns the ids for the next one.
pub(crate) async fn end(nodes: &[TestNode], (producer, epoch): Ids, committed: bool) -> Ids {
    let request = EndTxnRequest::default()
        .with_transactional_id(id())
        .with_producer_id(producer.into())
        .with_producer_epoch(epoch)
        .with_committed(committed);
    retry("the transaction ends", async || {
        for node in nodes {
            let response = call(&mut node.connect().await, &request, 5).await;
            if response.error_code == 0 {
                return Some((response.producer_id.0, response.producer_epoch));
            }
        }
        None
    })
    .await
}

/// Sends one record whose timestamp is 1000 plus its sequence, until the result is not retriable.
pub(crate) async fn produce(
    node: &TestNode,
    (producer, epoch): Ids,
    base_sequence: i32,
    version: i16,
) -> Result<i64, ResponseError> {
    let producer =
        Producer { id: base::ProducerId(producer), epoch: ProducerEpoch(epoch), base_sequence };
    let attributes = Attributes::default().with_transactional(true);
    let mut batch = BatchBuilder::new(BatchOptions { producer, attributes, ..Default::default() });
    batch.push(&NewRecord { timestamp_ms: 1_000 + i64::from(base_sequence), ..Default::default() });
    let records = Some(batch.build().unwrap().bytes().clone());
    let data = TopicProduceData::default()
        .with_name(topic())
        .with_partition_data(vec![PartitionProduceData::default().with_records(records)]);
    let request = ProduceRequest::default()
        .with_transactional_id(Some(id()))
        .with_acks(-1)
        .with_timeout_ms(60_000)
        .with_topic_data(vec![data]);
    retry("the batch is accepted or rejected", async || {
        let response = call(&mut node.connect().await, &request, version).await;
        let result = &response.responses[0].partition_responses[0];
        match ResponseError::try_from_code(result.error_code) {
            Some(NotEnoughReplicas | NotLeaderOrFollower | ConcurrentTransactions) => None,
            error => Some(error.map_or(Ok(result.base_offset), Err)),
        }
    })
    .await
}

/// Waits for this last stable offset, and returns the first offsets of the aborted transactions.
pub(crate) async fn aborted_before(node: &TestNode, from: i64, stable: i64) -> Vec<i64> {
    let partition =
        FetchPartition::default().with_fetch_offset(from).with_partition_max_bytes(1 << 20);
    let data = FetchTopic::default().with_topic(topic()).with_partitions(vec![partition]);
    let request = FetchRequest::default().with_isolation_level(1).with_topics(vec![data]);
    retry("the last stable offset is the expected one", async || {
        let response = call(&mut node.connect().await, &request, 12).await;
        let result = &response.responses[0].partitions[0];
        (result.last_stable_offset == stable).then(|| {
            let has_records = result.records.as_ref().is_some_and(|records| !records.is_empty());
            assert_eq!(has_records, from < stable);
            result.aborted_transactions.iter().flatten().map(|txn| txn.first_offset).collect()
        })
    })
    .await
}

async fn committed_offset_at(node: &TestNode, timestamp: i64) -> i64 {
    let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
    let data = ListOffsetsTopic::default().with_name(topic()).with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default().with_isolation_level(1).with_topics(vec![data]);
    call(&mut node.connect().await, &request, 7).await.topics[0].partitions[0].offset
}

async fn abort(node: &TestNode, (producer, epoch): Ids, partition: i32) -> Option<ResponseError> {
    let data = WritableTxnMarkerTopic::default().with_name(topic());
    let marker = WritableTxnMarker::default()
        .with_producer_id(producer.into())
        .with_producer_epoch(epoch)
        .with_topics(vec![data.with_partition_indexes(vec![partition])]);
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let response = call(&mut node.connect().await, &request, 1).await;
    ResponseError::try_from_code(response.markers[0].topics[0].partitions[0].error_code)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_appended_only_within_its_transaction() {
    let nodes = [serve().await];
    let node = &nodes[0];
    node.create_topic("t").await;
    let first = init(&nodes).await;
    assert_eq!(produce(node, first, 0, 10).await, Err(InvalidTxnState));
    assert_eq!(produce(node, first, 0, 11).await, Err(TransactionAbortable));
    assert_eq!(produce(node, (first.0 + 1, 0), 0, 12).await, Err(InvalidProducerIdMapping));
    assert_eq!(produce(node, first, 1, 12).await, Err(OutOfOrderSequenceNumber));
    // Version 12 has added the partition, so an older version passes the verification.
    for (sequence, version) in [(0, 9), (0, 12), (1, 12)] {
        assert_eq!(produce(node, first, sequence, version).await, Ok(sequence.into()));
    }
    for (timestamp, offset) in [(-1, 0), (-3, -1), (1_001, -1)] {
        assert_eq!(committed_offset_at(node, timestamp).await, offset);
    }
    assert_eq!(node.metric(LAG), Some(2.0));

    let second = end(&nodes, first, false).await;
    assert_eq!(produce(node, second, 0, 12).await, Ok(3));
    assert_eq!(produce(node, first, 2, 12).await, Err(InvalidProducerEpoch));
    assert_eq!(aborted_before(node, 0, 3).await, [0]);
    for (timestamp, offset) in [(-1, 3), (-3, 2), (1_001, 1)] {
        assert_eq!(committed_offset_at(node, timestamp).await, offset);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_aborts_a_hanging_transaction() {
    let node = serve_with(&[("transaction.partition.verification.enable", "false")]).await;
    node.create_topic("t").await;
    for sequence in 0..3 {
        assert_eq!(produce(&node, (7, 1), sequence, 9).await, Ok(sequence.into()));
    }
    assert_eq!(delete_before(&node, "t", 1, 60_000).await, (0, 1));
    assert_eq!(committed_offset_at(&node, -1).await, 1);
    assert_eq!(node.metric("ottla_partitions_with_late_transactions"), Some(0.0));

    assert_eq!(abort(&node, (7, 0), 0).await, Some(InvalidProducerEpoch));
    assert_eq!(abort(&node, (-1, 1), 0).await, Some(InvalidRequest));
    assert_eq!(abort(&node, (7, 1), 99).await, Some(UnknownTopicOrPartition));
    assert_eq!(node.metric(LAG), Some(2.0));
    assert_eq!(abort(&node, (7, 1), 0).await, None);
    assert_eq!(aborted_before(&node, 1, 4).await, [0]);
    assert_eq!(node.metric(LAG), Some(0.0));
    node.stop().await;
}

fn leads(node: &TestNode) -> bool {
    let context = node.node.context();
    let topic = context.image().topic_by_name("t").map(|topic| topic.id);
    let id = topic.map(|topic| TopicPartition { topic, partition: PartitionIndex(0) });
    id.and_then(|id| context.partitions.lookup(id)?.state().leader_epoch()).is_some()
}

async fn leader(nodes: &[TestNode]) -> usize {
    retry("the partition has a leader", async || nodes.iter().position(leads)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_and_a_new_leader_know_the_open_and_aborted_transactions() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(&[("transaction.state.log.num.partitions", "1")]).await;
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(1),
        replication_factor: Some(3),
        configs: Vec::new(),
    };
    nodes[0].client().create_topic(&topic, false).await.unwrap();
    let (first, at) = (init(&nodes).await, leader(&nodes).await);
    assert_eq!(produce(&nodes[at], first, 0, 12).await, Ok(0));
    let second = end(&nodes, first, false).await;
    assert_eq!(produce(&nodes[at], second, 0, 12).await, Ok(2));
    for node in &nodes {
        assert_eq!(aborted_before(node, 0, 2).await, [0]);
    }

    nodes.remove(at).stop().await;
    let at = leader(&nodes).await;
    for sequence in [0, 1] {
        assert_eq!(produce(&nodes[at], second, sequence, 12).await, Ok(2 + i64::from(sequence)));
    }
    assert_eq!(aborted_before(&nodes[at], 0, 2).await, [0]);
    end(&nodes, second, true).await;
    for node in &nodes {
        assert_eq!(aborted_before(node, 0, 5).await, [0]);
    }
}
