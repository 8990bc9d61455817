//! Topics that state no replication factor and no `min.insync.replicas`.

use ottla_client::{NewTopic, Resource};

use crate::{
    common::{DEFAULT_REPLICATION, Machine, TestCluster, TestNode, eventually},
    topics::write,
};

/// Creates `t` with one partition and 10 records.
pub(crate) async fn create_unstated(node: &TestNode) {
    let (name, configs) = ("t".to_owned(), Vec::new());
    let topic = NewTopic { name, partitions: Some(1), replication_factor: None, configs };
    node.shared_client.create_topic(&topic, false).await.unwrap();
    write(&node.shared_client, "t", 10, 100).await;
}

/// Waits until every node sees `t` with three replicas in sync, and returns the leader.
pub(crate) async fn three_in_sync(nodes: &[TestNode]) -> u32 {
    let leader = |node: &TestNode| {
        let image = node.node.context().image();
        let partition = image.topic_by_name("t")?.partitions.values().next()?;
        let is_settled = partition.isr.len() == 3 && !partition.is_reassigning();
        partition.leader.filter(|_| is_settled).map(|leader| leader.0)
    };
    let all = || nodes.iter().map(leader).collect::<Option<Vec<_>>>();
    eventually("three replicas are in sync", all).await[0]
}

/// The `min.insync.replicas` that DescribeConfigs reports for `t`.
pub(crate) async fn described_min_isr(node: &TestNode) -> String {
    let (topic, keys) = (Resource::Topic("t".to_owned()), ["min.insync.replicas".to_owned()]);
    let mut entries =
        node.shared_client.describe_configs(&topic, Some(&keys), false).await.unwrap();
    entries.remove(0).value.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_grows_with_the_cluster() {
    let cluster = TestCluster::new(3);
    let settings =
        [DEFAULT_REPLICATION, &[("ottla.balancer.check.interval.seconds", "1")]].concat();
    let mut nodes = cluster.all(&[Machine::default()], &settings).await;
    create_unstated(&nodes[0]).await;
    assert_eq!(described_min_isr(&nodes[0]).await, "1");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("topics.yaml").display().to_string();
    nodes[0].command(&format!("export --only topics -f {file}")).await.assert(0, "");

    for id in [2, 3] {
        nodes.push(cluster.start_with(id, &Machine::default(), &[1], &settings).serves().await);
        write(&nodes[0].shared_client, "t", 10, 100).await;
    }
    three_in_sync(&nodes).await;
    assert_eq!(described_min_isr(&nodes[0]).await, "2");
    assert_eq!(nodes[0].consume("t").await.len(), 30);
    // The file of the single node must not remove the new replicas.
    nodes[0].command(&format!("apply -f {file}")).await.assert(0, "No changes");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_raises_a_stated_factor_and_a_stored_minimum() {
    let stated = [("default.replication.factor", "1"), ("min.insync.replicas", "1")];
    let nodes = TestCluster::new(3).three(&stated).await;
    create_unstated(&nodes[0]).await;
    for node in &nodes {
        node.hears_of("t").await;
    }
    nodes[0].command("topic raise").await.assert(0, "t: 3 replicas");
    assert_eq!(described_min_isr(&nodes[0]).await, "1");

    nodes[0].command("topic raise --execute").await.assert(0, "min.insync.replicas=2");
    three_in_sync(&nodes).await;
    assert_eq!(described_min_isr(&nodes[0]).await, "2");
    nodes[0].command("topic raise").await.assert(0, "Nothing is below the defaults");
}
