//! Pins, as an operator uses them through the CLI.

use serde_json::{Value, json};

use crate::{
    common::{TestCluster, TestNode},
    topics::moving,
};

async fn run_json(node: &TestNode, command: &str) -> Value {
    let output = node.command(&format!("{command} --output json")).await;
    output.assert(0, "");
    serde_json::from_str(&output.text).unwrap()
}

fn pin(topic: &str, partition: i32, replicas: &[i32]) -> Value {
    json!({ "topic": topic, "partition": partition, "replicas": replicas, "reassigning": false })
}

#[tokio::test(flavor = "multi_thread")]
async fn plans_skip_pinned_partitions_and_a_drain_moves_them() {
    let nodes = TestCluster::new(3).three(&[("ottla.balancer.enable", "false")]).await;
    let (node, client) = (&nodes[0], nodes[0].client());
    run_json(node, "topic create t --partitions 3 --replication-factor 2").await;
    node.command("topic pins").await.assert(0, "No pinned partitions");
    node.command("topic pin t --replicas 2,1").await.assert(0, "pinned");
    moving(&client, 0).await;
    assert_eq!(run_json(node, "topic pins").await, json!([0, 1, 2].map(|p| pin("t", p, &[2, 1]))));
    assert_eq!(run_json(node, "topic reassign --plan").await, json!([]));
    node.command("topic reassign --plan").await.assert(0, "3 pinned partition(s) are excluded");

    // Neither the plan nor the drain pins or unpins a partition that it moves.
    node.command("topic unpin t:1,2").await.assert(0, "unpinned");
    node.command("topic reassign --execute").await.assert(0, "started");
    moving(&client, 0).await;
    assert_eq!(run_json(node, "topic pins t").await, json!([pin("t", 0, &[2, 1])]));
    node.command("node decommission 2").await.assert(0, "Node 2 is drained");
    assert_eq!(run_json(node, "topic pins").await, json!([pin("t", 0, &[3, 1])]));

    node.command("topic pin --all").await.assert(0, "t-2");
    assert_eq!(client.list_pins().await.unwrap().unwrap().len(), 3);
    node.command("topic unpin --all").await.assert(0, "t-2");
    assert_eq!(run_json(node, "topic pins").await, json!([]));

    node.command("topic pin t:0,3").await.assert(1, "partition t-3 does not exist");
    node.command("topic pin t:0 --replicas 1,9").await.assert(1, "broker 9");
    node.command("topic unpin").await.assert(2, "--all");
    assert_eq!(run_json(node, "topic pins").await, json!([]));
}
