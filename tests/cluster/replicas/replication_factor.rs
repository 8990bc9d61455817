//! `--replication-factor` of `topic alter` and `topic reassign`, as an operator uses it.

use ottla_client::Resource;
use ottla_core::base::NodeId;

use crate::{
    common::{TestCluster, TestNode, eventually},
    topics::{moving, write},
};

const SETTINGS: &[(&str, &str)] =
    &[("ottla.balancer.enable", "false"), ("ottla.leader.rebalance.delay.ms", "0")];

/// Waits until every node sees `t` with this many replicas, all in sync, and led by the first.
/// Returns the leaders, sorted.
async fn settled(nodes: &[TestNode], partitions: usize, factor: usize) -> Vec<u32> {
    let leaders = |node: &TestNode| {
        let image = node.node.context().image();
        let mut leaders = Vec::new();
        for one in image.topic_by_name("t")?.partitions.values() {
            let is_settled = one.replicas.len() == factor && one.isr.len() == factor;
            leaders.push(one.leader.filter(|it| is_settled && *it == one.replicas[0])?.0);
        }
        leaders.sort_unstable();
        (leaders.len() == partitions).then_some(leaders)
    };
    let all = || nodes.iter().map(leaders).collect::<Option<Vec<_>>>();
    eventually(&format!("{partitions} partitions have {factor} replicas"), all).await.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_factor_goes_up_and_down_with_spread_leaders_and_no_pins() {
    let nodes = TestCluster::new(3).three(SETTINGS).await;
    let (node, client) = (&nodes[0], nodes[0].client());
    node.command("topic create t -p 6 -r 1").await.assert(0, "created");
    node.command("topic pin t --replicas 1").await.assert(0, "pinned");
    moving(&client, 0).await;
    node.command("topic unpin t").await.assert(0, "unpinned");
    write(&client, "t", 10, 100).await;

    node.command("topic alter t -r 4 -c retention.ms=12345").await.assert(1, "only 3 broker(s)");
    assert!(!node.command("config get --topic t").await.text.contains("12345"));
    node.command("topic alter t -r 0").await.assert(2, "--replication-factor");
    node.command("topic alter t -r 3 -p 6").await.assert(2, "--partitions must be greater");
    node.command("topic reassign -r 3 --plan").await.assert(2, "TOPICS");
    node.command("topic reassign t -r 3 --plan").await.assert(0, "with a single copy");
    assert_eq!(settled(&nodes, 6, 1).await, [1; 6]);

    let raise = "topic alter t --replication-factor 3 -c min.insync.replicas=2";
    node.command(raise).await.assert(0, "altered");
    assert_eq!(settled(&nodes, 6, 3).await, [1, 1, 2, 2, 3, 3]);
    node.command(raise).await.assert(0, "Every partition has this replication factor");
    node.command("topic pins").await.assert(0, "No pinned partitions");

    node.command("topic alter t -r 1").await.assert(1, "its min.insync.replicas is 2");
    node.command("topic reassign t -r 2 --execute").await.assert(0, "whenever one node restarts");
    assert_eq!(settled(&nodes, 6, 2).await, [1, 1, 2, 2, 3, 3]);
    node.command("topic alter t -r 1 -p 9 --unset min.insync.replicas").await.assert(0, "altered");
    settled(&nodes, 9, 1).await;
    node.command("topic pins").await.assert(0, "No pinned partitions");
    assert_eq!(node.consume("t").await.len(), 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn lowering_keeps_the_only_replica_that_is_in_sync() {
    let mut nodes = TestCluster::new(3).three(SETTINGS).await;
    let client = nodes[0].client();
    nodes[0].create_topic("t").await;
    nodes[0].command("topic pin t --replicas 3,1").await.assert(0, "pinned");
    moving(&client, 0).await;
    nodes.pop().unwrap().stop().await;
    for node in &nodes {
        let fenced = || node.node.context().image().broker(NodeId(3))?.fenced.then_some(());
        eventually("node 3 is fenced", fenced).await;
    }
    write(&client, "t", 10, 100).await;

    let node = &nodes[0];
    node.command("topic reassign t -r 3 --plan").await.assert(0, "only when node 3 is in sync");
    node.command("topic alter t -r 1").await.assert(0, "1 partition(s) stay pinned");
    assert_eq!(settled(&nodes, 1, 1).await, [1]);
    assert_eq!(client.list_pins().await.unwrap().unwrap().len(), 1);
    assert_eq!(node.consume("t").await.len(), 10);

    nodes[1].set(Resource::Broker(2), "ottla.broker.drain", "true").await;
    node.command("topic alter t -r 2").await.assert(1, "only 1 broker(s) are online");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_throttled_change_can_be_extended_and_undone() {
    let nodes = TestCluster::new(3).three(SETTINGS).await;
    let (node, client) = (&nodes[0], nodes[0].client());
    node.create_topic("t").await;
    write(&client, "t", 40, 100_000).await;
    let original = settled(&nodes, 1, 1).await;

    // At this rate, a copy takes an hour.
    let raise = "topic alter t -r 2 --throttle 1KiB -c min.insync.replicas=2";
    node.command(raise).await.assert(0, "--remove-throttles");
    write(&client, "t", 1, 100).await;
    node.command("topic alter t -r 2").await.assert(0, "is being reassigned to it");
    node.command("topic alter t -r 3 --throttle 1KiB").await.assert(0, "get a new target");
    assert_eq!(client.list_reassignments().await.unwrap()[0].adding.len(), 2);
    node.command("topic alter t -r 2").await.assert(1, "while t-0 is being reassigned");

    node.command("topic alter t -r 1 -c min.insync.replicas=1").await.assert(0, "altered");
    assert_eq!(settled(&nodes, 1, 1).await, original);
    node.command("topic reassign --verify --remove-throttles").await.assert(0, "Removed");
    assert_eq!(node.consume("t").await.len(), 41);
}
