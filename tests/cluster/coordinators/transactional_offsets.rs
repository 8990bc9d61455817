//! Offsets that are committed in transactions, through raw requests.

use std::time::Duration;

use kafka_protocol::{messages::*, protocol::StrBytes};
use ottla_client::{Partition, share_groups};
use ottla_core::protocol::ResponseError;
use tokio::time::{sleep, timeout};

use crate::common::{LONG, TestCluster, TestNode, call, serve_with};

const SETTINGS: &[(&str, &str)] =
    &[("transaction.state.log.num.partitions", "1"), ("offsets.topic.replication.factor", "3")];
const ID: StrBytes = StrBytes::from_static_str("payments");
const GROUP: StrBytes = StrBytes::from_static_str("billing");
const TOPIC: StrBytes = StrBytes::from_static_str("orders");

/// Tries each node until one returns a result. Returns that node's index too.
async fn on_any<T>(
    nodes: &[TestNode],
    attempt: impl AsyncFn(&TestNode) -> Option<T>,
) -> (usize, T) {
    let attempts = async {
        loop {
            for (index, node) in nodes.iter().enumerate() {
                if let Some(found) = attempt(node).await {
                    return (index, found);
                }
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, attempts).await.expect("the request never succeeded")
}

/// Starts both coordinators and a producer.
async fn init(nodes: &[TestNode]) -> InitProducerIdResponse {
    for key_type in [0, 1] {
        let request = FindCoordinatorRequest::default().with_key_type(key_type).with_key(ID);
        on_any(nodes, async |node| {
            (call(&mut node.connect().await, &request, 3).await.error_code == 0).then_some(())
        })
        .await;
    }
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(ID.into()))
        .with_transaction_timeout_ms(900_000);
    let attempt = async |node: &TestNode| {
        Some(call(&mut node.connect().await, &request, 5).await).filter(|of| of.error_code == 0)
    };
    on_any(nodes, attempt).await.1
}

/// Returns the first result that a client would not retry.
async fn commit(
    nodes: &[TestNode],
    producer: &InitProducerIdResponse,
    version: i16,
    offset: i64,
) -> Option<ResponseError> {
    use txn_offset_commit_request::*;
    let topic =
        TxnOffsetCommitRequestTopic::default().with_name(TOPIC.into()).with_partitions(vec![
            TxnOffsetCommitRequestPartition::default().with_committed_offset(offset),
        ]);
    let request = TxnOffsetCommitRequest::default()
        .with_transactional_id(ID.into())
        .with_group_id(GROUP.into())
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_topics(vec![topic]);
    let attempt = async |node: &TestNode| {
        let response = call(&mut node.connect().await, &request, version).await;
        let error = ResponseError::try_from_code(response.topics[0].partitions[0].error_code);
        error.is_none_or(|error| !error.is_retriable()).then_some(error)
    };
    on_any(nodes, attempt).await.1
}

async fn end(
    nodes: &[TestNode],
    producer: &mut InitProducerIdResponse,
    version: i16,
    commit: bool,
) {
    let request = EndTxnRequest::default()
        .with_transactional_id(ID.into())
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch)
        .with_committed(commit);
    let attempt = async |node: &TestNode| {
        let response = call(&mut node.connect().await, &request, version).await;
        (response.error_code == 0).then_some(response.producer_epoch)
    };
    producer.producer_epoch = producer.producer_epoch.max(on_any(nodes, attempt).await.1);
}

/// Waits until a stable fetch returns `error`. Returns the coordinator's index and the offset.
async fn fetch(nodes: &[TestNode], error: Option<ResponseError>) -> (usize, i64) {
    let topic = offset_fetch_request::OffsetFetchRequestTopic::default()
        .with_name(TOPIC.into())
        .with_partition_indexes(vec![0]);
    let request = OffsetFetchRequest::default()
        .with_group_id(GROUP.into())
        .with_topics(Some(vec![topic]))
        .with_require_stable(true);
    on_any(nodes, async |node| {
        let response = call(&mut node.connect().await, &request, 7).await;
        let partition = &response.topics.first()?.partitions[0];
        (ResponseError::try_from_code(partition.error_code) == error)
            .then_some(partition.committed_offset)
    })
    .await
}

#[tokio::test]
async fn pending_offsets_survive_a_failover_of_the_group_coordinator() {
    let mut nodes = TestCluster::new(3).three(SETTINGS).await;
    nodes[0].create_topic("orders").await;
    let mut producer = init(&nodes).await;
    // Each transaction starts while the previous one's marker may still be in flight.
    for (offset, committed) in [(10, true), (20, true), (30, false)] {
        assert_eq!(commit(&nodes, &producer, 5, offset).await, None);
        end(&nodes, &mut producer, 5, committed).await;
    }
    assert_eq!(fetch(&nodes, None).await.1, 20);

    assert_eq!(commit(&nodes, &producer, 5, 40).await, None);
    let unstable = Some(ResponseError::UnstableOffsetCommit);
    let (coordinator, _) = fetch(&nodes, unstable).await;
    nodes.remove(coordinator).stop().await;
    fetch(&nodes, unstable).await;
    let delayed = producer.clone();
    end(&nodes, &mut producer, 5, true).await;
    assert_eq!(fetch(&nodes, None).await.1, 40);

    assert_eq!(commit(&nodes, &delayed, 5, 50).await, Some(ResponseError::InvalidProducerEpoch));
    assert_eq!(fetch(&nodes, None).await.1, 40);
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test]
async fn an_older_client_learns_that_a_share_group_has_no_offsets() {
    let settings = [SETTINGS, &[("share.coordinator.state.topic.num.partitions", "1")]].concat();
    let nodes = [serve_with(&settings).await];
    nodes[0].create_topic("orders").await;
    let offsets = [(Partition::new("orders", 0), 0)].into();
    share_groups::alter_offsets(&nodes[0].shared_client, "billing", &offsets).await.unwrap();
    let producer = init(&nodes).await;
    assert_eq!(commit(&nodes, &producer, 5, 10).await, Some(ResponseError::GroupIdNotFound));
}

#[tokio::test]
async fn an_older_client_must_add_the_offsets_partition_first() {
    let nodes = [serve_with(SETTINGS).await];
    nodes[0].create_topic("orders").await;
    let mut producer = init(&nodes).await;
    assert_eq!(commit(&nodes, &producer, 3, 10).await, Some(ResponseError::InvalidTxnState));
    assert_eq!(commit(&nodes, &producer, 4, 10).await, Some(ResponseError::TransactionAbortable));

    let add = AddOffsetsToTxnRequest::default()
        .with_transactional_id(ID.into())
        .with_group_id(GROUP.into())
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(producer.producer_epoch);
    assert_eq!(call(&mut nodes[0].connect().await, &add, 3).await.error_code, 0);
    assert_eq!(commit(&nodes, &producer, 0, 20).await, None);
    end(&nodes, &mut producer, 3, true).await;
    assert_eq!(fetch(&nodes, None).await.1, 20);

    // Accepting a delayed commit would leave the partition unstable.
    assert_eq!(commit(&nodes, &producer, 3, 30).await, Some(ResponseError::InvalidTxnState));
    assert_eq!(fetch(&nodes, None).await.1, 20);
    let [node] = nodes;
    node.stop().await;
}
