//! With tiering off, a node does no extra work.

use std::collections::BTreeMap;

use ottla_client::{Committed, Partition};

use super::{
    count_files, log,
    reads::{eager, new_store},
};
use crate::common::{TestNode, eventually, record, serve_with};

/// A metric of the store's checks, the writer, the reader and the backups. Each part registers its
/// metrics when it starts.
const PARTS: [&str; 4] = [
    "ottla_remote_store_state",
    "ottla_remote_uploaded_bytes_total",
    "ottla_remote_read_bytes_total",
    "ottla_remote_backups_total",
];

/// Writes to an ordinary topic `t`, a compacted one and the offsets topic, and deletes a topic.
async fn use_without_tiering(node: &TestNode) {
    for (name, policy) in [("t", "delete"), ("table", "compact"), ("deleted", "delete")] {
        node.create_topic_with(name, &[("cleanup.policy", policy), ("retention.ms", "-1")]).await;
        node.produce(name, [record("k", Some(vec![7; 2_000]), 1)]).await.remove(0).unwrap();
    }
    let offsets = BTreeMap::from([(Partition::new("t", 0), Committed::at(1))]);
    node.shared_client.commit("group", &offsets).await.unwrap();
    node.client().delete_topics(&["deleted".to_owned()]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_store_starts_no_part_of_tiering() {
    let node = serve_with(&[]).await;
    use_without_tiering(&node).await;
    let metrics = node.registry.render();
    assert!(node.node.remote().is_none() && !metrics.contains("ottla_remote_"), "{metrics}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_store_starts_them_but_uploads_nothing_of_an_ordinary_topic() {
    let (store, url) = new_store();
    let node = serve_with(&eager(&url, &[("ottla.remote.backup.interval.ms", "100")])).await;
    use_without_tiering(&node).await;
    let table = node.node.context().image().topic_by_name("table").unwrap().id;
    let files = |topic| count_files(&store.path().join(format!("topics/{topic}")));
    eventually("the compacted topic is copied", || (files(table) >= 2).then_some(())).await;
    assert_eq!(files(log(&node).topic_id()), 0);
    let metrics = node.registry.render();
    assert!(PARTS.iter().all(|name| metrics.contains(name)), "{metrics}");
    node.stop().await;
}
