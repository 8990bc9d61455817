//! Clusters on imperfect networks: unresolvable names, slow links and flapping brokers.

use std::time::Duration;

use kafka_protocol::messages::{BrokerHeartbeatRequest, BrokerId};
use ottla_cluster::VotersChange::Lead;
use ottla_controller::Request;
use ottla_core::base::NodeId;
use tokio::time::{Instant, timeout};

use crate::{
    common::{LONG, Machine, TestCluster, TestNode, eventually},
    quorum::suspicion::replicated,
    topics::write,
};

async fn all_in_sync(node: &TestNode) {
    eventually("all three replicas are in sync", || {
        let image = node.node.context().image();
        let partition = image.topic_by_name("t")?.partitions.values().next()?;
        (partition.isr.len() == 3).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_whose_advertised_names_do_not_resolve_survives_restarts() {
    let settings = [("ottla.cluster.advertised.listener", "pod.invalid:9192")];
    let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
    let start = |id: u32| cluster.start_with(id, &machines[id as usize - 1], &[1, 2, 3], &settings);
    let mut nodes = cluster.all(&machines, &settings).await;
    replicated(&nodes).await;

    nodes.remove(2).stop().await;
    nodes.push(start(3).serves().await);
    all_in_sync(&nodes[2]).await;

    // After this, no node has seen another's address.
    futures::future::join_all(nodes.into_iter().map(TestNode::stop)).await;
    let nodes = futures::future::join_all([1, 2, 3].map(|id| start(id).serves())).await;
    all_in_sync(&nodes[0]).await;
    write(&nodes[0].client(), "t", 1, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_is_fenced_repeatedly_is_held_and_then_returns() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[("broker.heartbeat.interval.ms", "100")]).await;
    let image = || nodes[0].node.context().image();
    let fence = BrokerHeartbeatRequest::default()
        .with_broker_id(BrokerId(3))
        .with_broker_epoch(image().broker(NodeId(3)).unwrap().epoch.0)
        .with_want_fence(true);
    let holds = |node: &TestNode| node.metric("ottla_flapping_broker_holds_total").unwrap();
    let flapping = async {
        while nodes.iter().map(holds).sum::<f64>() == 0.0 {
            let (request, deadline) =
                (Request::BrokerHeartbeat(fence.clone()), Instant::now() + LONG);
            let controllers = nodes[0].cluster().controllers.clone();
            let (_, index) = controllers.request(request, None, deadline).await.unwrap();
            eventually("the broker is unfenced", || {
                let image = image();
                (image.applied_index() >= index && !image.broker(NodeId(3))?.fenced).then_some(())
            })
            .await;
        }
    };
    timeout(LONG, flapping).await.expect("the controller holds the broker");
}

/// Asserts only a lower bound, which a slow machine cannot break.
#[tokio::test(flavor = "multi_thread")]
async fn followers_wait_for_a_silent_leader_for_the_election_timeout() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[("ottla.quorum.election.timeout.ms", "1500")]).await;
    nodes[0].voters(Lead, 3).await.unwrap();
    let mut status = nodes[0].node.context().quorum.watch_status();
    let follows = status.wait_for(|now| now.leader().is_some_and(|one| one.node_id == NodeId(3)));
    timeout(LONG, follows).await.unwrap().unwrap();
    // The leader's last message to node 1 is sent after this instant.
    let silent_since = Instant::now();
    nodes[0].node.context().quorum.read_index().await.unwrap();
    nodes[2].cluster().local.transport().unwrap().stop().await;
    let replaced = status.wait_for(|now| now.leader().is_some_and(|one| one.node_id != NodeId(3)));
    timeout(LONG, replaced).await.unwrap().unwrap();
    // The default elects after at most a second.
    assert!(silent_since.elapsed() > Duration::from_millis(1_200), "{:?}", silent_since.elapsed());
}
