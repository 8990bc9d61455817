//! The routes of Kafka's metric names and of detailed series, on a secured process.

use std::fs;

use tempfile::TempDir;

use super::{AUTHORIZER, JAAS, Server, WITH_SASL, assert_error};
use crate::common::secure::PLAIN_USERS;

const ROUTES: [&str; 2] = ["GET /metrics/kafka", "GET /metrics/detail"];

#[tokio::test]
async fn a_user_who_may_describe_the_cluster_reads_kafkas_names() {
    let directory = TempDir::new().unwrap();
    let superusers = ("super.users", "User:ANONYMOUS;User:admin");
    let settings = [WITH_SASL, (JAAS, PLAIN_USERS), AUTHORIZER, superusers];
    let mut server = Server::start(directory.path(), 1, &settings).await;
    server.bootstrap(Some("admin")).await;
    for route in ROUTES {
        assert_error(server.call(None, route, "").await, 401, "needs authentication");
        assert_error(server.call(Some("alice"), route, "").await, 403, "DESCRIBE");
    }
    server.admin("acl add User:alice --cluster --operation describe", &[]).await;
    server.admin("topic create orders --partitions 1", &[]).await;
    fs::write(directory.path().join("records"), "record\n".repeat(137)).unwrap();
    server.admin("produce orders --file records", &[]).await;

    let lines = [
        "kafka_controller_kafkacontroller_activecontrollercount 1",
        "kafka_controller_kafkacontroller_offlinepartitionscount 0",
        "kafka_server_replicamanager_underreplicatedpartitions 0",
        r#"kafka_server_brokertopicmetrics_messagesin_total{topic="orders"} 137"#,
        r#"kafka_server_brokertopicmetrics_messagesinpersec{topic="orders"} 137"#,
        r#"kafka_topic_partition_current_offset{topic="orders",partition="0"} 137"#,
        r#"ottla_partition_log_end_offset{topic="orders",partition="0"} 137"#,
    ];
    for (route, expected) in [
        ("GET /metrics/kafka", [1, 1, 1, 1, 1, 1, 0]),
        ("GET /metrics/kafka?names=confluent", [1, 1, 1, 0, 1, 0, 0]),
        ("GET /metrics/kafka?names=strimzi&names=exporter", [1, 1, 1, 1, 0, 1, 0]),
        ("GET /metrics/detail", [0, 0, 0, 0, 0, 0, 1]),
        ("GET /metrics", [0; 7]),
    ] {
        let (status, text) = server.call(Some("alice"), route, "").await;
        let found = lines.map(|wanted| text.lines().filter(|line| *line == wanted).count());
        assert_eq!((status, found), (200, expected), "{route}: {text}");
    }
    for (query, advice) in [("names=jmx", "use strimzi"), ("name=strimzi", "the only one is names")]
    {
        let route = format!("GET /metrics/kafka?{query}");
        let (status, text) = server.call(Some("alice"), &route, "").await;
        assert!(status == 400 && text.contains(advice), "{query}: {status} {text}");
    }
}

#[tokio::test]
async fn anonymous_metrics_include_kafkas_names() {
    let directory = TempDir::new().unwrap();
    let settings = [WITH_SASL, (JAAS, PLAIN_USERS), ("ottla.http.metrics.anonymous", "true")];
    let server = Server::start(directory.path(), 1, &settings).await;
    for route in ROUTES {
        assert_eq!(server.call(None, route, "").await.0, 200, "{route}");
    }
    assert_eq!(server.call(None, "GET /loglevel", "").await.0, 401);
}
