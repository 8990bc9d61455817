//! Nodes whose files disagree about a key that deletes data.

use kafka_protocol::messages::{
    DescribeConfigsRequest, describe_configs_request::DescribeConfigsResource,
};
use ottla_client::{NewTopic, Resource};
use ottla_core::{
    base::{NodeId, PartitionIndex},
    protocol::StrBytes,
};
use tokio::time::timeout;

use crate::common::{LONG, Machine, TestCluster, TestNode, call, eventually};

const HOUR_MS: i64 = 3_600_000;
const SHORT: &[(&str, &str)] = &[("log.retention.hours", "1")];

/// Waits until the node's log of `t` and its DescribeConfigs both have this retention.
async fn applies(node: &TestNode, retention_ms: i64) {
    let context = node.node.context();
    let has_changed = || {
        let log = context.partitions.directories()[0].log("t", PartitionIndex(0))?;
        (log.config().retention_ms == retention_ms).then_some(())
    };
    eventually("the log's retention", has_changed).await;
    let resource = DescribeConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(StrBytes::from_static_str("t"))
        .with_configuration_keys(Some(vec![StrBytes::from_static_str("retention.ms")]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let (mut stream, expected) = (node.connect().await, retention_ms.to_string());
    // The logs follow an image before clients are served from it.
    let described = async {
        loop {
            let response = call(&mut stream, &request, 4).await;
            let entry = response.results[0].configs.first();
            if entry.and_then(|entry| entry.value.as_deref()) == Some(expected.as_str()) {
                return;
            }
        }
    };
    timeout(LONG, described).await.expect("DescribeConfigs has another retention");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_longest_retention_applies_until_its_node_has_another_file() {
    let (cluster, machine) = (TestCluster::new(2), Machine::default());
    let first = cluster.all(&[Machine::default()], SHORT).await.remove(0);
    let second = cluster.start(2, &machine, &[1]).serves().await;
    let topic =
        NewTopic { name: "t".to_owned(), replication_factor: Some(2), ..NewTopic::default() };
    second.shared_client.create_topic(&topic, false).await.unwrap();
    applies(&first, 168 * HOUR_MS).await;
    applies(&second, 168 * HOUR_MS).await;
    let finding = "log.retention.ms is 3600000 on node 1; 604800000 on node 2";
    first.command("doctor --only settings").await.assert(4, finding);

    second.stop().await;
    let is_fenced = || first.node.context().image().broker(NodeId(2))?.fenced.then_some(());
    eventually("node 2 is fenced", is_fenced).await;
    applies(&first, 168 * HOUR_MS).await;

    let second = cluster.start_with(2, &machine, &[1], SHORT).serves().await;
    applies(&first, HOUR_MS).await;
    applies(&second, HOUR_MS).await;

    first.set(Resource::Topic("t".to_owned()), "retention.ms", "5").await;
    applies(&second, 5).await;
}
