//! The number of requests that a command sends does not grow with the number of topics.

use std::collections::BTreeMap;

use ottla_client::{Committed, Partition};

use super::{Shell, node_with_topic};
use crate::common::TestNode;

const TOPICS: usize = 30;

fn requests(node: &TestNode) -> f64 {
    let count = |api| node.metric(&format!("ottla_requests_total{{api=\"{api}\"}}"));
    ["Metadata", "DescribeConfigs", "DescribeLogDirs", "ListOffsets"]
        .into_iter()
        .filter_map(count)
        .sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn describing_many_topics_or_their_group_takes_few_requests() {
    let node = node_with_topic().await;
    let mut offsets = BTreeMap::new();
    for number in 1..TOPICS {
        let topic = format!("t{number}");
        node.create_topic_with(&topic, &[("cleanup.policy", "compact")]).await;
        offsets.insert(Partition::new(topic, 0), Committed::at(0));
    }
    node.shared_client.commit("g", &offsets).await.unwrap();
    let shell = Shell::new(&node);
    for command in ["group describe g", "group list --lag", "topic describe"] {
        let before = requests(&node);
        let output = shell.run(&format!("ottla {command}")).await.ok();
        let sent = requests(&node) - before;
        assert!(sent > 0.0 && sent < 15.0, "{command}: {sent} requests\n{output}");
    }
    let described = shell.run("ottla topic describe t7 t t7 -o json").await.ok();
    assert_eq!(described.matches(r#""end_offset": 0"#).count(), 2, "{described}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_topic_is_requested_alone_unless_the_metadata_is_stale() {
    let node = node_with_topic().await;
    let client = node.client();
    client.topic("t").await.unwrap();
    node.shared_client.create_partitions("t", 2).await.unwrap();
    node.create_topic("u").await;
    client.topic("u").await.unwrap();
    assert_eq!(client.view().topics["t"].partitions.len(), 1);
    client.invalidate();
    client.topic("u").await.unwrap();
    assert_eq!(client.view().topics["t"].partitions.len(), 2);
    node.stop().await;
}
