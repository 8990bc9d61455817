//! The registry across nodes, and the limits of its listener.

use serde_json::json;

use super::{ENABLED, Reply, TestRegistry, avro_record};
use crate::common::{TestCluster, serve_with};

#[tokio::test]
async fn a_schema_that_one_node_registers_is_read_on_all_and_survives_a_stop() {
    let cluster = TestCluster::new(3);
    let settings = [&ENABLED[..], &[("offsets.topic.replication.factor", "3")]].concat();
    let mut nodes = cluster.three(&settings).await;
    let mut registries = Vec::new();
    for node in &nodes {
        registries.push(TestRegistry::start(node).await);
    }
    // At most one of them is the writer, so the others forward.
    for (id, writer) in (1..).zip(&registries) {
        let (subject, schema) = (format!("s{id}"), avro_record(&format!("R{id}")));
        assert_eq!(writer.register(&subject, &schema).await.ok()["id"], id);
        for reader in &registries {
            assert_eq!(reader.get(&format!("/subjects/{subject}/versions/1")).await.ok()["id"], id);
        }
    }

    nodes.remove(0).stop().await;
    assert!(registries[0].request("GET /subjects").send().await.is_err());
    assert_eq!(registries[1].register("s4", &avro_record("R4")).await.ok()["id"], 4);
    assert_eq!(registries[2].get("/subjects").await.ok(), json!(["s1", "s2", "s3", "s4"]));
}

#[tokio::test]
async fn the_listener_reports_its_own_errors_in_confluents_format() {
    let node = serve_with(&ENABLED).await;
    let registry = TestRegistry::start(&node).await;
    registry.get("/no/such/route").await.assert_error(404, "");
    Reply::to(registry.request("PATCH /subjects")).await.assert_error(405, "");
    let post =
        || registry.request("POST /subjects/a/versions").header("content-type", "application/json");
    Reply::to(post().body(vec![b' '; (16 << 20) + 1])).await.assert_error(413, "");
    let cross_site = post().header("origin", "https://page.test").body("{}");
    Reply::to(cross_site).await.assert_error(403, "another origin");
    assert_eq!(node.metric(r#"ottla_registry_requests_total{status="4xx"}"#), Some(4.0));

    // Only a write creates the topic.
    assert_eq!(registry.get("/subjects").await.ok(), json!([]));
    assert!(node.node.context().image().topic_by_name("_schemas").is_none());
    let unknown =
        r#"ottla_request_errors_total{api="Metadata",error="UNKNOWN_TOPIC_OR_PARTITION"}"#;
    assert!(node.metric(unknown).is_none_or(|count| count == 0.0));
    node.stop().await;
}
