//! A replica on a hung disk leaves the ISR, long before it lags or its node is fenced.

use ottla_core::base::NodeId;
use tokio::process::Command;

use crate::{
    common::{LONG, Machine, TestCluster, TestNode, eventually, record},
    doctor::{assert_mentions, finds},
    metrics::sum,
    quorum::suspicion::replicated,
};

/// Only the rule for slow replicas can act.
const SETTINGS: [(&str, &str); 2] =
    [("replica.lag.time.max.ms", "3600000"), ("ottla.broker.stall.timeout.ms", "3600000")];

fn isr(node: &TestNode) -> Vec<NodeId> {
    let image = node.node.context().image();
    image.topic_by_name("t").unwrap().partitions.values().next().unwrap().isr.to_vec()
}

const METRIC: &str = "ottla_slow_follower_partitions";

/// The metric and the doctor name the node, and the doctor's advice to stop it is accepted.
async fn assert_diagnosed(nodes: &[TestNode], healthy: &TestNode, faulty: u32) {
    let series = format!(r#"{METRIC}{{follower="{faulty}",resource="disk_or_cpu"}}"#);
    eventually("the metric names the node", || (sum(nodes, &series) == 1).then_some(())).await;

    let finding = format!("node-slow node {faulty}");
    let report = finds(healthy.address, "--only nodes --timeout 5s", 4, &[&*finding]).await;
    assert_mentions(&report["findings"][0]["cause"], "its disk");
    assert_mentions(&report["findings"][0]["next"], &format!("ottla node can-stop {faulty}"));

    let mut command = Command::new(env!("CARGO_BIN_EXE_ottla"));
    command.env("OTTLA_PROFILE", "").args(["node", "can-stop", &faulty.to_string()]);
    command.args(["-b", &healthy.address.to_string(), "--wait", &format!("{}s", LONG.as_secs())]);
    let output = command.kill_on_drop(true).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
}

async fn assert_writes_continue(is_leader: bool) {
    let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
    let nodes = cluster.all(&machines, &SETTINGS).await;
    let leader = replicated(&nodes).await;
    let faulty = if is_leader { leader } else { leader % 3 + 1 };
    let healthy = &nodes[faulty as usize % 3];
    healthy.produce("t", [record("before", None, 1)]).await.remove(0).unwrap();

    let held = nodes[faulty as usize - 1].hold_logs();
    let written = healthy.produce("t", [record("during", None, 1)]);
    let has_left = eventually("the replica leaves the ISR", || {
        Some(isr(healthy)).filter(|isr| !isr.contains(&NodeId(faulty)))
    });
    let (mut written, rest) = tokio::join!(written, has_left);
    written.remove(0).unwrap();
    assert_eq!(rest.len(), 2);
    if !is_leader {
        assert_diagnosed(&nodes, healthy, faulty).await;
    }

    drop(held);
    eventually("the replica returns", || (isr(healthy).len() == 3).then_some(())).await;
    eventually("the series ends", || (sum(&nodes, METRIC) == 0).then_some(())).await;
    let keys: Vec<_> = healthy.consume("t").await.into_iter().filter_map(|one| one.key).collect();
    assert_eq!(keys, ["before", "during"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_while_a_followers_disk_hangs() {
    assert_writes_continue(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_while_the_leaders_disk_hangs() {
    assert_writes_continue(true).await;
}
