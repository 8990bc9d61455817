//! Consumer lag, wherever a group's coordinator and its partitions are.

use std::collections::BTreeMap;

use ottla_client::{
    Client, Committed, NewTopic, Partition, Producer, ProducerConfig, Record, Resource,
};
use serde_json::Value;

use super::{series, sum};
use crate::{
    common::{Gate, Machine, TestCluster, TestNode, WORKERS, eventually},
    topics::{begin_to_move, create, moving, write},
};

pub(crate) const LAG: &str = "ottla_group_lag_records";
pub(crate) const TIMES_LEFT_OUT: &str = "ottla_group_lag_times_left_out";
const LEFT_OUT: &str = "ottla_group_lag_partitions_left_out";

fn of_group(group: &str) -> String {
    format!("{LAG}{{group=\"{group}\",")
}

/// Creates a topic with 20 records in each partition.
pub(crate) async fn fill(client: &Client, name: &str, partitions: i32, replicas: i16) {
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: Some(partitions),
        replication_factor: Some(replicas),
        configs: Vec::new(),
    };
    client.create_topic(&topic, false).await.unwrap();
    let producer = Producer::new(client.clone(), ProducerConfig::default());
    let mut receipts = Vec::new();
    for partition in (0..partitions).flat_map(|partition| [partition; 20]) {
        receipts.push(producer.send(name, Some(partition), Record::default()).await.unwrap());
    }
    for receipt in receipts {
        receipt.delivered().await.unwrap();
    }
}

pub(crate) async fn commit(
    client: &Client,
    group: &str,
    topic: &str,
    partitions: i32,
    offset: i64,
) {
    let commit = |index| (Partition::new(topic, index), Committed::at(offset));
    client.commit(group, &(0..partitions).map(commit).collect()).await.unwrap();
}

fn is_coordinator(node: &TestNode) -> bool {
    !node.node.context().groups.led().is_empty()
}

#[tokio::test(flavor = "multi_thread")]
async fn on_five_nodes_the_sum_equals_the_lag_that_the_command_shows() {
    let cluster = TestCluster::new(5);
    let machines = [(); 5].map(|()| Machine::default());
    let nodes = cluster.all(&machines, &[("offsets.topic.num.partitions", "5")]).await;
    let client = nodes[0].client();
    fill(&client, "t", 12, 2).await;
    let deleted = client.delete_records(&BTreeMap::from([(Partition::new("t", 0), 10)])).await;
    assert!(deleted.values().all(Result::is_ok), "{deleted:?}");
    for offset in 0..7 {
        commit(&client, &format!("g{offset}"), "t", 12, offset).await;
    }

    let listed = nodes[0].command("group list --lag -o json").await;
    let listed: Vec<Value> = serde_json::from_str(&listed.text).unwrap();
    assert_eq!(listed.len(), 7);
    for (offset, row) in (0..).zip(listed) {
        let expected = 11 * (20 - offset) + 10;
        assert_eq!(row["total_lag"], expected, "{row}");
        let group = of_group(row["group"].as_str().unwrap());
        eventually(&group, || (sum(&nodes, &group) == expected).then_some(())).await;
    }
    assert_eq!(nodes.iter().flat_map(|node| series(node, LAG)).count(), 7 * 12);
    assert_eq!(sum(&nodes, LEFT_OUT), 0);
    eventually("all timestamps are known", || (sum(&nodes, TIMES_LEFT_OUT) == 0).then_some(()))
        .await;
    // The records are from 1970.
    assert!(sum(&nodes, "ottla_group_max_lag_seconds") > 7 * 1_700_000_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_keeps_the_sum_and_deleted_groups_and_topics_disappear() {
    let limit = "ottla.metrics.max.group.lag.series";
    let node = TestCluster::standalone(&Machine::default(), &[(limit, "2")]).await;
    let client = node.client();
    fill(&client, "t", 3, 1).await;
    for (group, offset) in [("a", 10), ("b", 15), ("c", 19)] {
        commit(&client, group, "t", 3, offset).await;
    }
    eventually("the totals", || (series(&node, LAG) == [30.0, 15.0, 3.0]).then_some(())).await;
    assert_eq!(series(&node, &of_group("(other)")), [3.0]);
    assert_eq!(node.metric("ottla_group_lag_partitions_aggregated"), Some(9.0));

    node.set(Resource::BrokerDefaults, limit, "6").await;
    node.command("group delete a").await.assert(0, "a");
    let expected = [5.0, 5.0, 5.0, 1.0, 1.0, 1.0];
    eventually("the partitions", || (series(&node, LAG) == expected).then_some(())).await;
    assert_eq!(node.metric("ottla_group_lag_partitions_aggregated"), Some(0.0));

    client.delete_topics(&["t".to_owned()]).await.unwrap();
    eventually("no series", || series(&node, LAG).is_empty().then_some(())).await;
    assert_eq!(node.metric(LEFT_OUT), Some(0.0));
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_leader_that_hangs_is_replaced_by_its_follower_or_counted_as_left_out() {
        let cluster = TestCluster::new(3).with_separate_runtimes();
        let nodes = cluster.three(&[]).await;
        let client = nodes[0].client();
        create(&client, "pair", 2, 1).await;
        create(&client, "solo", 1, 1).await;
        for topic in ["pair", "solo"] {
            write(&client, topic, 10, 1).await;
            commit(&client, "g", topic, 1, 3).await;
        }
        let coordinator = nodes.iter().find(|node| is_coordinator(node)).unwrap();
        let own = coordinator.node.context().node_id().wire();
        let others: Vec<i32> = (1..=3).filter(|id| *id != own).collect();
        // A reassignment keeps a leader that remains a replica.
        for (topic, to) in [("solo", &others[..1]), ("pair", &others[..1]), ("pair", &others[..])] {
            begin_to_move(&client, topic, to).await;
            moving(&client, 0).await;
        }
        let state = || (series(coordinator, LAG), coordinator.metric(LEFT_OUT).unwrap() as u64);
        eventually("both are shown", || (state() == (vec![7.0, 7.0], 0)).then_some(())).await;

        let gate = Gate::default();
        let closed = gate.close();
        for blocked in 1..=WORKERS {
            let worker = gate.clone();
            cluster.data_runtime(others[0].unsigned_abs()).spawn(async move { worker.pass() });
            eventually("a worker is blocked", || (gate.blocked() == blocked).then_some(())).await;
        }
        eventually("one is left out", || (state().1 > 0).then_some(())).await;
        assert_eq!(state().0, [7.0]);
        drop(closed);
    }
}
