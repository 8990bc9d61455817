//! Clients that say in which epoch they believe a partition to be led (KIP-320).

use kafka_protocol::{
    ResponseError,
    messages::{
        FetchRequest,
        fetch_request::{FetchPartition, FetchTopic},
    },
};
use ottla_client::{Lane, Target};

use crate::{
    common::{TestCluster, eventually},
    quorum::suspicion::replicated,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_believes_in_another_leader_epoch_is_told_so() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(&[]).await;
    let first = replicated(&nodes).await;
    let before = nodes[0].client().topic("t").await.unwrap().partitions[0].leader_epoch;
    nodes.remove(first as usize - 1).stop().await;

    let context = nodes[0].node.context().clone();
    let leads = || {
        let image = context.image();
        let topic = image.topic_by_name("t")?;
        let partition = topic.partitions.values().next()?;
        let leader = partition.leader.filter(|leader| leader.0 != first)?;
        Some((topic.id, leader.wire(), partition.leader_epoch.0))
    };
    let (topic, leader, epoch) = eventually("another leader", leads).await;
    assert!(epoch > before);
    let client = nodes[0].client();
    for (believed, answer) in [
        (before, ResponseError::FencedLeaderEpoch.code()),
        (epoch + 1, ResponseError::UnknownLeaderEpoch.code()),
        (epoch, 0),
        (-1, 0),
    ] {
        let partition = FetchPartition::default().with_current_leader_epoch(believed);
        let of = FetchTopic::default().with_topic_id(topic.0).with_partitions(vec![partition]);
        let request = FetchRequest::default().with_topics(vec![of]).with_max_bytes(1_000);
        let fetched = client.call(Target::Node(leader), Lane::GENERAL, &request).await.unwrap();
        let partition = &fetched.responses[0].partitions[0];
        assert_eq!(partition.error_code, answer, "epoch {believed} instead of {epoch}");
        if believed == before {
            // KIP-951
            let named = &partition.current_leader;
            assert_eq!((named.leader_id.0, named.leader_epoch), (leader, epoch));
            let reached: Vec<_> = fetched.node_endpoints.iter().map(|at| at.node_id.0).collect();
            assert_eq!(reached, [leader]);
        }
    }
}
