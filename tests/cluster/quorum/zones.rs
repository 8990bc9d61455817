//! Voters across racks, and the warnings about the loss of one.

use ottla_cluster::{NodeSummary, VotersChange::Add};

use crate::common::{Machine, TestCluster, TestNode, eventually, record};

const SET_TARGET: &str = "config set --brokers ottla.quorum.voters.target";

/// One node for each of `racks`, with IDs from 1. Only node 1 votes.
async fn start(cluster: &TestCluster, racks: &[&str]) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for (id, rack) in (1..).zip(racks) {
        let settings = [
            ("broker.rack", *rack),
            ("min.insync.replicas", "2"),
            ("ottla.balancer.enable", "false"),
        ];
        let node = cluster.start_with(id, &Machine::default(), &[1], &settings);
        if id == 1 {
            node.bootstrap(&[1]).await.unwrap();
        }
        nodes.push(node.serves().await);
    }
    nodes[0].command("topic create t -p 1 -r 3").await.assert(0, "");
    for node in &nodes {
        node.hears_of("t").await;
    }
    nodes
}

/// Waits until the controller reports `value` for rack a.
async fn await_metric(nodes: &[TestNode], name: &str, value: f64) {
    let series = format!("{name}{{rack=\"a\"}}");
    let is_reported = || nodes.iter().any(|node| node.metric(&series) == Some(value));
    eventually(&series, || is_reported().then_some(())).await;
}

/// Waits until every node has applied what the first has, because a command may ask any of them.
async fn await_metadata(nodes: &[TestNode]) {
    let commit = nodes[0].describe().await.commit;
    let is_applied =
        || nodes.iter().all(|node| NodeSummary::of(&node.cluster().local).applied >= commit);
    eventually("the nodes apply the metadata", || is_applied().then_some(())).await;
}

async fn stop(nodes: Vec<TestNode>) {
    futures::future::join_all(nodes.into_iter().map(TestNode::stop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_promotes_one_voter_per_rack_and_writes_survive_the_loss_of_one() {
    let cluster = TestCluster::new(4);
    let mut nodes = start(&cluster, &["a", "a", "b", "c"]).await;
    nodes[0].command(&format!("{SET_TARGET}=3")).await.assert(0, "");
    nodes[0].wait_for_voters(&[1, 3, 4]).await;
    let survivors = nodes.split_off(2);
    stop(nodes).await;
    survivors[0].create_topic("later").await;
    survivors[0].produce("t", [record("key", None, 0)]).await.remove(0).unwrap();
    stop(survivors).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_in_one_rack_is_reported_and_a_target_corrects_it() {
    let cluster = TestCluster::new(4);
    let nodes = start(&cluster, &["a", "a", "b", "c"]).await;
    let (first, risk) = (&nodes[0], "the loss of rack a (2 of 3 voters) would cost the quorum");
    first.voters(Add, 2).await.unwrap();
    await_metadata(&nodes).await;
    // The warning precedes the request, so it also appears if the leader rejects that.
    first.command("quorum add-voter 3 --directory AQEBAQEBAQEBAQEBAQEBAQ").await.assert(1, risk);
    first.command("quorum add-voter 3").await.assert(0, risk);
    await_metadata(&nodes).await;
    first.command("doctor --only zones").await.assert(4, risk);
    first.command("cluster status").await.assert(0, risk);
    await_metric(&nodes, "ottla_zone_quorum_at_risk", 1.0).await;

    // Four voters would have two in rack a.
    first.command(&format!("{SET_TARGET}=5")).await.assert(0, "");
    await_metric(&nodes, "ottla_zone_quorum_at_risk", 0.0).await;
    await_metadata(&nodes).await;
    assert_eq!(first.describe().await.replicas.len(), 4, "the demoted voter remains a learner");
    first.command("doctor --only zones").await.assert(0, "");
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn plans_warn_if_they_put_two_of_three_replicas_in_one_rack() {
    let cluster = TestCluster::new(4);
    let mut nodes = start(&cluster, &["a", "a", "b", "c"]).await;
    let (first, risk) = (&nodes[0], "the loss of rack a (1 partition) would stop acks=all writes");
    first.command("node decommission 4 --plan").await.assert(0, risk);
    first.command("topic reassign t --replicas 1,2,3 --plan").await.assert(0, risk);
    for safe in ["node decommission 2", "topic reassign", "topic reassign t --replicas 2,3,4"] {
        let output = first.command(&format!("{safe} --plan")).await;
        output.assert(0, "");
        assert!(!output.text.contains("rack"), "{safe}: {}", output.text);
    }
    await_metric(&nodes, "ottla_zone_partitions_at_risk", 0.0).await;

    nodes.remove(3).stop().await;
    let (first, node) = (&nodes[0], ottla_core::base::NodeId(4));
    let is_fenced = |it: &TestNode| it.node.context().image().broker(node).unwrap().fenced;
    eventually("node 4 is fenced", || nodes.iter().all(is_fenced).then_some(())).await;
    first.command("node unregister 4").await.assert(0, risk);
    first.command("node decommission 4").await.assert(0, risk);
    await_metric(&nodes, "ottla_zone_partitions_at_risk", 1.0).await;
    await_metadata(&nodes).await;
    first.command("topic reassign --plan").await.assert(0, risk);
    first.command("doctor --only zones").await.assert(4, risk);
    for node in nodes.into_iter().rev() {
        node.stop().await;
    }
}
