//! Requests that reach a node before it serves the topic that they name.

use futures::future::join_all;
use kafka_protocol::messages::{
    create_topics_request::{CreatableReplicaAssignment, CreatableTopic},
    produce_request::{PartitionProduceData, TopicProduceData},
    *,
};
use ottla_core::protocol::{
    ResponseError,
    batch::{BatchBuilder, BatchOptions, NewRecord},
};
use tokio::io::AsyncWriteExt as _;
use uuid::Uuid;

use crate::{
    common::{TestCluster, TestNode, call, eventually, frame},
    security::requests::{errors, sample, send},
};

/// Creates a topic whose only replica is on node 3. The request goes to `node` itself.
async fn create_on_third(node: &TestNode, name: &'static str) -> Uuid {
    let assignment = CreatableReplicaAssignment::default().with_broker_ids(vec![BrokerId(3)]);
    let topic = CreatableTopic::default()
        .with_name(TopicName(name.into()))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(vec![assignment]);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
    let created = call(&mut node.connect().await, &request, 7).await.topics.remove(0);
    assert_eq!(created.error_code, 0);
    created.topic_id
}

fn unacknowledged_write(topic: &'static str) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(&NewRecord { timestamp_ms: 1, value: Some(&[7]), ..NewRecord::default() });
    let batch = builder.build().unwrap().bytes().clone();
    let data = TopicProduceData::default()
        .with_name(TopicName(topic.into()))
        .with_partition_data(vec![PartitionProduceData::default().with_records(Some(batch))]);
    frame(&ProduceRequest::default().with_acks(0).with_topic_data(vec![data]), 9)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_metadata_lags_waits_for_the_topic_instead_of_rejecting_it() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[]).await;
    let (other, leader) = (&nodes[0], &nodes[2]);
    create_on_third(other, "old").await;
    leader.hears_of("old").await;

    // The node publishes no metadata while it cannot remove its replica.
    let held = leader.hold_logs();
    let delete = DeleteTopicsRequest::default()
        .with_topic_names(vec![TopicName("old".into())])
        .with_timeout_ms(60_000);
    assert_eq!(call(&mut other.connect().await, &delete, 5).await.responses[0].error_code, 0);
    create_on_third(other, "written").await;
    let id = create_on_third(other, "new").await;
    assert!(leader.node.context().image().topic_by_name("written").is_none());

    let mut producer = leader.connect().await;
    producer.write_all(&unacknowledged_write("written")).await.unwrap();
    let apis = [
        (ApiKey::Produce, 9),
        (ApiKey::Produce, 13),
        (ApiKey::Fetch, 12),
        (ApiKey::Fetch, 13),
        (ApiKey::ListOffsets, 7),
        (ApiKey::OffsetForLeaderEpoch, 4),
        (ApiKey::DeleteRecords, 2),
        (ApiKey::DescribeProducers, 0),
        (ApiKey::DescribeConfigs, 4),
        (ApiKey::AddPartitionsToTxn, 3),
        (ApiKey::OffsetCommit, 8),
        (ApiKey::OffsetCommit, 10),
        (ApiKey::TxnOffsetCommit, 3),
    ];
    let mut streams = join_all(apis.map(|_| leader.connect())).await;
    let requests = apis.into_iter().zip(&mut streams).map(|((key, version), stream)| async move {
        let response = send(stream, key, version, &sample(key, version, "new", id).0).await;
        (key, version, errors(&response.unwrap()))
    });
    let release = async {
        // The node reads the other connections meanwhile.
        leader.assert_serves().await;
        drop(held);
    };
    let (responses, ()) = tokio::join!(biased; join_all(requests), release);
    let unknown = [ResponseError::UnknownTopicOrPartition, ResponseError::UnknownTopicId];
    for (key, version, codes) in responses {
        assert!(!codes.iter().any(|code| unknown.contains(code)), "{key:?} v{version}: {codes:?}");
    }
    let context = leader.node.context();
    let is_stored = || context.partitions.all().iter().any(|one| one.log().log_end_offset().0 == 1);
    eventually("the record is stored", || is_stored().then_some(())).await;
}
