//! Replication throttles limit reassignment traffic, but not in-sync replicas.

use std::time::Duration;

use ottla_client::{Client, ConfigChange, Resource};
use tokio::time::Instant;

use crate::{
    common::{TestCluster, TestNode, eventually},
    topics::{begin_to_move, create, moving, replicas, write},
};

const RECORD_BYTES: usize = 16 << 10;
const RECORDS: usize = 192;
/// What moves: 3 MiB.
const MOVED_BYTES: u64 = (RECORDS * RECORD_BYTES) as u64;

async fn start() -> Vec<TestNode> {
    TestCluster::new(3).three(&[("ottla.balancer.enable", "false")]).await
}

async fn set(client: &Client, resource: Resource, pairs: &[(&str, &str)]) {
    let change =
        |(key, value): &(&str, &str)| ConfigChange::Set((*key).to_owned(), (*value).to_owned());
    let changes: Vec<_> = pairs.iter().map(change).collect();
    client.alter_configs(&resource, &changes, false).await.unwrap();
}

async fn set_rates(client: &Client, key: &str, rate: u64) {
    for node in 1..=3 {
        set(client, Resource::Broker(node), &[(key, &rate.to_string())]).await;
    }
}

/// Waits until all nodes have heard of all that was done.
async fn heard(nodes: &[TestNode]) {
    let image = |node: &TestNode| node.node.context().image().applied_index();
    let newest = nodes.iter().map(image).max().unwrap();
    let all = || nodes.iter().all(|node| image(node) >= newest).then_some(());
    eventually("all have heard", all).await;
}

/// The metrics of all nodes: how much was throttled on that side.
fn throttled_bytes(nodes: &[TestNode], side: &str, by: &str) -> f64 {
    let label = format!("{{side=\"{side}\",by=\"{by}\"}} ");
    let lines = |node: &TestNode| {
        let text = node.registry.render();
        let found = text
            .lines()
            .filter_map(|line| line.strip_prefix("ottla_replication_throttled_bytes_total"))
            .find_map(|line| line.strip_prefix(&*label).map(str::to_owned));
        found.expect("it is counted").parse::<f64>().unwrap()
    };
    nodes.iter().map(lines).sum()
}

/// Moves a replica with a throttle on `side`, checks that the throttle counted its bytes, and returns
/// how long the move took.
async fn throttled_move(side: &str) -> Duration {
    let rate = MOVED_BYTES / 2;
    let nodes = start().await;
    let client = nodes[0].client();
    create(&client, "t", 1, 1).await;
    write(&client, "t", RECORDS, RECORD_BYTES).await;
    let from = replicas(&client, "t").await;
    let to: Vec<i32> = (1..=3).filter(|id| !from.contains(id)).collect();
    let list = format!("{side}.replication.throttled.replicas");
    set(&client, Resource::Topic("t".to_owned()), &[(&list, "*")]).await;
    set_rates(&client, &format!("{side}.replication.throttled.rate"), rate).await;
    heard(&nodes).await;
    let began = Instant::now();
    begin_to_move(&client, "t", &to[..1]).await;
    moving(&client, 0).await;
    let took = began.elapsed();
    let counted = throttled_bytes(&nodes, side, "operator");
    let bytes = MOVED_BYTES as f64;
    assert!((bytes * 0.9..bytes * 1.7).contains(&counted), "{counted} of {bytes}");
    assert!(throttled_bytes(&nodes, side, "balancer") == 0.0);
    for node in nodes {
        node.stop().await;
    }
    took
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_counts_against_the_leader_throttle() {
    throttled_move("leader").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_counts_against_the_follower_throttle() {
    throttled_move("follower").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_in_sync_is_not_slowed_and_another_rate_counts_at_once() {
    let nodes = start().await;
    let client = nodes[0].client();
    create(&client, "t", 2, 2).await;
    write(&client, "t", RECORDS, RECORD_BYTES).await;
    let from = replicas(&client, "t").await;
    let third: Vec<i32> = (1..=3).filter(|id| !from.contains(id)).collect();
    let to = [from[0], from[1], third[0]];
    let lists = ["leader", "follower"].map(|side| format!("{side}.replication.throttled.replicas"));
    let lists = lists.each_ref().map(|list| (&**list, "*"));
    set(&client, Resource::Topic("t".to_owned()), &lists).await;
    // What is to be copied would take half an hour.
    let slow = MOVED_BYTES / 1_800;
    for side in ["leader", "follower"] {
        set_rates(&client, &format!("{side}.replication.throttled.rate"), slow).await;
    }
    heard(&nodes).await;
    begin_to_move(&client, "t", &to).await;
    // Of the same partition, to both that are in sync and are throttled as well by their names: at
    // the throttle's rate this would take another half an hour.
    write(&client, "t", RECORDS, RECORD_BYTES).await;
    assert_eq!(client.list_reassignments().await.unwrap().len(), 1, "the third waits yet");
    for side in ["leader", "follower"] {
        set_rates(&client, &format!("{side}.replication.throttled.rate"), 1 << 40).await;
    }
    moving(&client, 0).await;
    assert_eq!(replicas(&client, "t").await, to);
    for node in nodes {
        node.stop().await;
    }
}

mod timed {
    use super::*;

    /// Two seconds at the configured rate, less the initial burst and one frame or grant.
    const MINIMUM: Duration = Duration::from_millis(1_500);

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn a_leader_sends_throttled_replicas_no_more_than_its_rate() {
        let took = throttled_move("leader").await;
        assert!(took > MINIMUM, "{took:?}");
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "asserts a duration"]
    async fn a_follower_has_no_more_sent_to_it_than_its_rate() {
        let took = throttled_move("follower").await;
        assert!(took > MINIMUM, "{took:?}");
    }
}
