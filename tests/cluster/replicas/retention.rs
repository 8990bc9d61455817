//! `retention.ms` counts from a record's arrival on every replica.

use ottla_client::{NewTopic, Partition};
use ottla_core::base::{Clock as _, NodeId, Offset, PartitionIndex, SystemClock, TopicPartition};

use crate::{
    common::{TestCluster, TestNode, eventually, record},
    disks::returning_disk::partition,
};

const DAY_MS: i64 = 86_400_000;

/// The log start offset of `t` after its leader `node` has applied retention at `now_ms`.
async fn start_at(node: &TestNode, now_ms: i64) -> Offset {
    let context = node.node.context();
    let topic = context.image().topic_by_name("t").unwrap().id;
    let id = TopicPartition { topic, partition: PartitionIndex(0) };
    let has_committed = || {
        context.partitions.lookup(id).filter(|it| it.state().high_watermark() == Some(Offset(1)))
    };
    let replica = eventually("the leader has committed the record", has_committed).await;
    replica.apply_retention(now_ms, true).unwrap();
    replica.log().log_start_offset()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backfilled_record_expires_on_time_after_its_only_replica_has_moved() {
    let nodes = TestCluster::new(3).three(&[("ottla.balancer.enable", "false")]).await;
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(1),
        replication_factor: Some(1),
        configs: vec![("retention.ms".to_owned(), DAY_MS.to_string())],
    };
    nodes[0].client().create_topic(&topic, false).await.unwrap();
    for node in &nodes {
        node.hears_of("t").await;
    }
    let before_ms = SystemClock.wall_ms();
    let backfilled = record("key", Some(vec![1]), before_ms - 8 * DAY_MS);
    nodes[0].produce("t", [backfilled]).await.remove(0).unwrap();
    // A node's clock can be ahead by a rounding error.
    let after_ms = SystemClock.wall_ms() + 10;
    let NodeId(first) = partition(&nodes[0], "t").leader.unwrap();
    assert_eq!(start_at(&nodes[first as usize - 1], before_ms + DAY_MS).await, Offset(0));

    // The copy must be later than the arrival, or the two times could not be told apart.
    eventually("the clock advances", || (SystemClock.wall_ms() > after_ms).then_some(())).await;
    let second = first % 3 + 1;
    let target = [(Partition::new("t", 0), Some(vec![second as i32]))];
    nodes[0].client().reassign(&target).await.unwrap();
    let leader = &nodes[second as usize - 1];
    assert_eq!(start_at(leader, before_ms + DAY_MS).await, Offset(0));
    assert_eq!(start_at(leader, after_ms + DAY_MS + 1).await, Offset(1));
}
