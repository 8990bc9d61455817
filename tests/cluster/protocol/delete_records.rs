//! DeleteRecords responds once the live replicas have stored the log start offset (KIP-107).

use std::sync::Arc;

use kafka_protocol::messages::{
    DeleteRecordsRequest, TopicName,
    delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
};
use ottla_client::NewTopic;
use ottla_core::{
    base::{PartitionIndex, TopicPartition},
    protocol::ResponseError,
};
use ottla_log::Dir as _;
use ottla_replication::Partition;

use crate::common::{Machine, TestCluster, TestNode, call, record};

const TIMED_OUT: i16 = ResponseError::RequestTimedOut.code();

/// Deletes from partition 0 and returns the error code and the low watermark.
pub(crate) async fn delete_before(
    node: &TestNode,
    topic: &str,
    offset: i64,
    timeout_ms: i32,
) -> (i16, i64) {
    let topic = DeleteRecordsTopic::default()
        .with_name(TopicName(topic.to_owned().into()))
        .with_partitions(vec![DeleteRecordsPartition::default().with_offset(offset)]);
    let request =
        DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(timeout_ms);
    let response = call(&mut node.connect().await, &request, 2).await;
    let result = &response.topics[0].partitions[0];
    (result.error_code, result.low_watermark)
}

fn replica(node: &TestNode) -> Option<Arc<Partition>> {
    let context = node.node.context();
    let topic = context.image().topic_by_name("t")?.id;
    context.partitions.lookup(TopicPartition { topic, partition: PartitionIndex(0) })
}

/// Three nodes with ten committed records in topic `t`, the leader first.
async fn three(cluster: &TestCluster) -> Vec<(TestNode, Machine)> {
    let machines = [(); 3].map(|()| Machine::default());
    let mut nodes: Vec<_> = cluster.all(&machines, &[]).await.into_iter().zip(machines).collect();
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(1),
        replication_factor: Some(3),
        configs: vec![("min.insync.replicas".to_owned(), "3".to_owned())],
    };
    nodes[0].0.client().create_topic(&topic, false).await.unwrap();
    let records = (0..10).map(|_| record("k", Some(vec![0]), 1_000));
    assert!(nodes[0].0.produce("t", records).await.iter().all(Result::is_ok));
    nodes.sort_by_key(|(node, _)| replica(node).unwrap().state().leader_epoch().is_none());
    nodes
}

/// The line for `t` in the machine's checkpoint of log start offsets.
pub(crate) fn checkpointed(machine: &Machine) -> Option<String> {
    let file = machine.first().open("log-start-offset-checkpoint", ottla_log::Open::Existing);
    let mut bytes = vec![0; 1_000];
    let length = file.ok()?.read_at(0, &mut bytes).unwrap();
    let text = String::from_utf8(bytes[..length].to_vec()).unwrap();
    text.lines().find(|line| line.starts_with("t ")).map(str::to_owned)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_response_waits_until_every_live_replica_has_stored_the_offset() {
    let cluster = TestCluster::new(3);
    let mut nodes = three(&cluster).await;
    assert_eq!(delete_before(&nodes[0].0, "t", 4, 60_000).await, (0, 4));
    for (_, machine) in &nodes {
        assert_eq!(checkpointed(machine).as_deref(), Some("t 0 4"));
    }

    let held = nodes[2].0.hold_logs();
    assert_eq!(delete_before(&nodes[0].0, "t", 6, 200).await, (TIMED_OUT, 4));
    drop(held);
    assert_eq!(delete_before(&nodes[0].0, "t", 6, 60_000).await, (0, 6));

    // A replica that is offline does not delay the response.
    nodes.pop().unwrap().0.stop().await;
    assert_eq!(delete_before(&nodes[0].0, "t", -1, 60_000).await, (0, 10));
    assert_eq!(checkpointed(&nodes[1].1).as_deref(), Some("t 0 10"));
}
