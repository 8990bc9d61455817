//! `ottla node decommission` and `ottla topic reassign`, as an operator runs them.

use ottla_metadata::ConfigResource;

use ottla_client::{ConfigChange, Resource};
use ottla_core::base::NodeId;

use crate::{
    common::{Machine, TestCluster, TestNode, eventually},
    disks::returning_disk,
    topics::{begin_to_move, create, moving, replicas, write},
};

const RECORD_BYTES: usize = 64 << 10;
const RECORDS: usize = 32;
const RATE: &str = "follower.replication.throttled.rate";

/// A node on each of so many machines, and 2 MiB in the topic `t` on its `holders`.
async fn start(count: u32, holders: &[i32]) -> (Vec<Machine>, Vec<TestNode>) {
    let machines: Vec<_> = (0..count).map(|_| Machine::default()).collect();
    let settings = [("ottla.balancer.enable", "false")];
    let nodes = TestCluster::new(count).all(&machines, &settings).await;
    let client = nodes[0].client();
    create(&client, "t", 1, 1).await;
    begin_to_move(&client, "t", holders).await;
    moving(&client, 0).await;
    write(&client, "t", RECORDS, RECORD_BYTES).await;
    (machines, nodes)
}

/// Waits until the node knows the broker's own rate to be so.
async fn rate_is(node: &TestNode, broker: u32, rate: Option<&str>) {
    let broker = ConfigResource::broker(NodeId(broker));
    let is = || (node.node.context().image().config_value(&broker, RATE) == rate).then_some(());
    eventually("the rate is as before", is).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_replicas_fit_nowhere_is_not_begun_to_be_emptied() {
    let (machines, nodes) = start(2, &[1]).await;
    let client = nodes[0].client();
    machines[1].first().set_capacity(Some((RECORDS * RECORD_BYTES / 2) as u64));
    let refused = nodes[0].command("node decommission 1").await;
    refused.assert(1, "node 2 has insufficient disk space");
    assert!(client.list_reassignments().await.unwrap().is_empty(), "nothing has begun");

    machines[1].first().set_capacity(Some(1 << 30));
    let reserve = "ottla.log.reserve.bytes";
    nodes[1].set(Resource::Broker(2), reserve, &(1 << 30).to_string()).await;
    let planned = nodes[0].command("node decommission 1 --plan").await;
    planned.assert(1, "node 2 has insufficient disk space");
    nodes[1].set(Resource::Broker(2), reserve, "-1").await;

    machines[1].first().set_capacity(None);
    nodes[0].command("node decommission 1").await.assert(0, "Node 1 is drained");
    assert_eq!(replicas(&client, "t").await, [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_node_is_emptied_under_a_throttle_with_an_estimate() {
    let (_, mut nodes) = start(3, &[1, 3]).await;
    nodes.remove(2).stop().await;
    let emptied = nodes[0].command("node decommission 3 --throttle 2000000").await;
    emptied.assert(0, "about 2 s at 2000000 bytes per second");
    assert_eq!(replicas(&nodes[0].client(), "t").await, [1, 2]);
    rate_is(&nodes[0], 2, None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operators_own_rate_is_back_also_where_a_topic_is_deleted_on_its_way() {
    let (_, nodes) = start(2, &[1]).await;
    let client = nodes[0].client();
    let own = [ConfigChange::Set(RATE.to_owned(), "4711".to_owned())];
    client.alter_configs(&Resource::Broker(2), &own, false).await.unwrap();
    let delete = async {
        moving(&client, 1).await;
        client.delete_topics(&["t".to_owned()]).await.unwrap();
    };
    let (emptied, ()) =
        tokio::join!(nodes[0].command("node decommission 1 --throttle 100"), delete);
    emptied.assert(0, "Node 1 is drained");
    rate_is(&nodes[0], 2, Some("4711")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_that_waits_for_a_dead_node_says_so_and_ends_when_that_is_emptied_too() {
    let (_, mut nodes) = start(5, &[1, 2, 3]).await;
    nodes.remove(2).stop().await;
    let (asked, client) = (&nodes[0], nodes[0].client());
    let writes = async {
        loop {
            write(&client, "t", 1, 100).await;
        }
    };
    let held_up = tokio::select! {
        ran = asked.command("node decommission 1 --stall-timeout 2s") => ran,
        never = writes => never,
    };
    held_up.assert(3, "1 partition(s) waiting for node 3, which is offline");
    asked.command("topic reassign --verify").await.assert(3, "waiting for node 3");
    let waiting = nodes.iter().find_map(|node| node.metric("ottla_moves{state=\"waiting\"}"));
    assert_eq!(waiting, Some(1.0));

    asked.command("node decommission 3 --stall-timeout 20s").await.assert(0, "Node 3 is drained");
    let mut holders = replicas(&client, "t").await;
    holders.sort_unstable();
    assert_eq!(holders, [2, 4, 5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_move_is_planned_for_evenness_that_would_wait_for_a_dead_node() {
    let (_, mut nodes) = start(3, &[1, 3]).await;
    let client = nodes[0].client();
    create(&client, "u", 1, 1).await;
    begin_to_move(&client, "u", &[1, 3]).await;
    moving(&client, 0).await;
    nodes[0].command("topic unpin t u").await.assert(0, "unpinned");
    nodes[0].command("topic reassign --plan").await.assert(0, "would be copied");
    nodes.remove(2).stop().await;
    nodes[0].command("topic reassign --plan").await.assert(0, "nothing to move");
}

#[tokio::test(flavor = "multi_thread")]
async fn plans_and_advice_include_the_replicas_of_an_unregistered_node() {
    let cluster = TestCluster::new(3);
    let first = returning_disk::bootstrap(&cluster).await;
    let _second = returning_disk::start(&cluster, 2, &Machine::default()).await;
    let lost = returning_disk::start(&cluster, 3, &Machine::default()).await;
    returning_disk::create_on(&first, "t", &[1, 3]).await;
    returning_disk::create_on(&first, "wide", &[1, 2, 3]).await;
    lost.stop().await;
    let unregistered = first.command("node unregister 3 --execute").await;
    unregistered.assert(0, "1 partition(s) have a replica on every other node");

    let plan = first.command("topic reassign --plan").await;
    plan.assert(0, "1 partition(s) would be copied");
    plan.assert(0, "No other node can host 1 replica(s) of node 3, which is unregistered");
    first.command("node list").await.assert(0, "node 3 is unregistered, but 2 replica(s)");
    first.command("doctor --only partitions").await.assert(4, "ottla node decommission 3");
    first.command("node decommission 3").await.assert(1, "no other node can host 1 of");

    first.client().delete_topics(&["wide".to_owned()]).await.unwrap();
    let drained = first.command("node decommission 3").await;
    drained.assert(0, "Re-created 1 replica(s) of unregistered node 3");
    assert_eq!(replicas(&first.client(), "t").await, [1, 2]);
    assert!(first.node.context().image().config(&ConfigResource::broker(NodeId(3))).is_none());
    first.command("node decommission 3").await.assert(1, "node 3 is not registered");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_drain_is_listed_and_its_cancellation_reports_the_remaining_throttle() {
    let (_, nodes) = start(2, &[1]).await;
    let node = &nodes[0];
    let stalled = node.command("node decommission 1 --throttle 1 --stall-timeout 1s").await;
    stalled.assert(3, "made no progress");
    node.command("node list").await.assert(0, "draining");
    let remove = "topic reassign --verify --remove-throttles";
    node.command(remove).await.assert(0, "No throttles were removed");
    node.command("node decommission 1 --cancel").await.assert(0, remove);
    node.command(remove).await.assert(0, "Removed the replication throttles");
    rate_is(node, 2, None).await;

    node.command("node move-replica 1 t-0 --to /none").await.assert(1, "ottla node directories");
    for command in ["node move-replica 9 t-0 --to /none", "node directories 1 9"] {
        node.command(command).await.assert(1, "node 9 is not registered");
    }
}
