//! Pins and feature levels, as an operator uses them through the CLI.

use ottla_broker::control::metadata::Release;
use serde_json::{Value, json};

use crate::{
    common::{Machine, TestCluster, TestNode},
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

#[tokio::test(flavor = "multi_thread")]
async fn pins_need_a_feature_upgrade_in_a_cluster_of_the_previous_release() {
    let machine = Machine::default();
    TestCluster::try_standalone(Release(2), &machine, &[]).await.unwrap().stop().await;
    let node = TestCluster::standalone(&machine, &[]).await;
    node.create_topic("t").await;
    let level = async || {
        let features = run_json(&node, "feature list").await;
        let mut features = features.as_array().unwrap().iter();
        let row = features.find(|row| row["feature"] == "ottla.metadata.version").unwrap();
        [row["level"].clone(), row["max_supported"].clone()]
    };
    let (upgrade, newest) = ("feature upgrade ottla.metadata.version", Release::THIS.0);
    node.command("topic pin t --replicas 1").await.assert(1, &format!("'ottla {upgrade}=3'"));
    node.command(&format!("{upgrade}=99"))
        .await
        .assert(1, &format!("supports levels 1 to {newest}"));
    node.command(&format!("{upgrade}=3 --dry-run")).await.assert(0, "valid");
    assert_eq!(level().await, [2, newest]);

    node.command(&format!("{upgrade}=3")).await.assert(0, "upgraded");
    node.command(&format!("{upgrade}=2")).await.assert(1, "Cannot downgrade");
    assert_eq!(level().await, [3, newest]);
    node.command("topic pin t").await.assert(0, "pinned");
    node.stop().await;
    let node = TestCluster::standalone(&machine, &[]).await;
    assert_eq!(run_json(&node, "topic pins").await, json!([pin("t", 0, &[1])]));
}
