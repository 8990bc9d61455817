//! What an operator is shown of replicas that fall behind.

use serde_json::Value;
use tokio::time::Instant;

use crate::{
    common::{LONG, Machine, TestCluster, TestNode, eventually},
    topics::{create, replicas, write},
};

const RECORDS: usize = 40;
const RECORD_BYTES: usize = 1_000;

async fn shows(node: &TestNode, name: &str, value: f64) {
    eventually(name, || (node.metric(name) == Some(value)).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_and_commands_agree_on_how_far_a_replica_is_behind() {
    let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
    let mut nodes = cluster.all(&machines, &[]).await;
    let client = nodes[0].client();
    create(&client, "t", 3, 2).await;
    write(&client, "t", 1, 1).await;
    let holders = replicas(&client, "t").await;
    let (leads, away) = (holders[0] as u32, holders[1] as u32);
    nodes.remove(away as usize - 1).stop().await;
    let leader = &nodes[leads as usize - 1 - usize::from(away < leads)];
    write(&leader.client(), "t", RECORDS, RECORD_BYTES).await;

    let lag = |unit: &str| format!("ottla_replica_lag_{unit}{{follower=\"{away}\"}}");
    shows(leader, "ottla_under_replicated_partitions", 1.0).await;
    shows(leader, "ottla_under_min_isr_partitions", 0.0).await;
    shows(leader, "ottla_isr_shrinks_total", 1.0).await;
    shows(leader, &lag("records"), RECORDS as f64).await;
    let (bytes, written) = (leader.metric(&lag("bytes")).unwrap(), (RECORDS * RECORD_BYTES) as f64);
    assert!((written * 0.9..written * 1.1).contains(&bytes), "{bytes}");
    assert!(leader.metric(&lag("seconds")).unwrap() > 0.0);

    let described = leader.command("--output json topic describe t").await;
    let described: Value = serde_json::from_str(&described.text).unwrap();
    let partition = &described[0]["partitions"][0];
    assert_eq!(partition["under_replicated"], true, "{described}");
    let followers = partition["followers"].as_array().unwrap();
    let follower = followers.iter().find(|one| one["node"] == away).unwrap();
    assert_eq!(follower["lag_records"], RECORDS);
    assert_eq!(follower["lag_bytes"].as_f64(), Some(bytes));

    let status = leader.cluster().metrics.cluster_summary(Instant::now() + LONG).await;
    let of = |id: u32| status.nodes.iter().find(|one| one.node == id).unwrap();
    assert_eq!((of(away).lag.records, of(away).lag.bytes), (RECORDS as u64, bytes as u64));
    assert!(of(leads).figures.as_ref().unwrap().sent_bytes as f64 > written);

    let _back = cluster.start(away, &machines[away as usize - 1], &[1, 2, 3]).serves().await;
    shows(leader, "ottla_isr_expands_total", 1.0).await;
    shows(leader, "ottla_under_replicated_partitions", 0.0).await;
    shows(leader, &lag("records"), 0.0).await;
}
