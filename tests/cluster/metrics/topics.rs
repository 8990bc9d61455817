//! Traffic and size per topic.

use ottla_client::Resource;

use super::{series, sum};
use crate::{
    common::{Machine, TestCluster, eventually},
    topics::{create, write},
};

fn of_topic(name: &str, topic: &str) -> String {
    format!("ottla_topic_{name}{{topic=\"{topic}\"}}")
}

#[tokio::test(flavor = "multi_thread")]
async fn traffic_is_counted_once_and_size_on_every_replica() {
    let nodes = TestCluster::new(3).three(&[]).await;
    let client = nodes[0].client();
    for (topic, records) in [("read", 30), ("unread", 5)] {
        create(&client, topic, 3, 3).await;
        write(&client, topic, records, 1_000).await;
    }
    assert_eq!(nodes[0].consume("read").await.len(), 30);

    let total = |name, topic| sum(&nodes, &of_topic(name, topic));
    // A batch that the producer sent twice counts twice.
    assert!(total("produced_records_total", "read") >= 30);
    assert!((5..30).contains(&total("produced_records_total", "unread")));
    for name in ["produced_records_total", "produced_bytes_total", "fetched_bytes_total"] {
        let of_nodes = sum(&nodes, &format!("ottla_{name}"));
        assert_eq!(total(name, "read") + total(name, "unread"), of_nodes, "{name}");
    }
    let fetched = total("fetched_bytes_total", "read");
    assert!(fetched > 30_000, "{fetched}");
    assert_eq!(total("fetched_bytes_total", "unread"), 0);
    assert_eq!(total("size_bytes", "read"), 3 * fetched);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_keeps_the_sums_and_deleted_topics_disappear() {
    let limit = "ottla.metrics.max.topics";
    let node = TestCluster::standalone(&Machine::default(), &[(limit, "1")]).await;
    let client = node.client();
    for (topic, records) in [("a", 2), ("b", 9), ("c", 3)] {
        node.create_topic(topic).await;
        write(&client, topic, records, 100).await;
    }
    let records = "ottla_topic_produced_records_total";
    assert_eq!(series(&node, records), [9.0, 5.0]);
    assert_eq!(node.metric(&of_topic("produced_records_total", "(other)")), Some(5.0));
    assert_eq!(node.metric("ottla_topics_aggregated"), Some(2.0));
    let sizes = series(&node, "ottla_topic_size_bytes");
    assert_eq!(series(&node, "ottla_log_size_bytes"), [sizes.iter().sum::<f64>()]);

    client.delete_topics(&["b".to_owned(), "c".to_owned()]).await.unwrap();
    let names = |topic| node.registry.render().contains(&format!("topic=\"{topic}\""));
    eventually("only a is left", || (names("a") && !names("b") && !names("c")).then_some(())).await;
    write(&client, "a", 1, 100).await;
    assert_eq!(series(&node, records), [1.0, 5.0]);

    node.set(Resource::BrokerDefaults, limit, "0").await;
    eventually("no topic is named", || (!names("a")).then_some(())).await;
}
