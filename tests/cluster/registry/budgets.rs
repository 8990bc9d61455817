//! The memory budgets for schemas and for consumers over HTTP.

use serde_json::{Value, json};

use super::{
    ENABLED, Reply, TestRegistry,
    consumers::Instance,
    records::{column, produce_value},
};
use crate::common::{TestNode, eventually, serve_with};

const CONSUMERS: &str = "ottla.budget.http.consumers.bytes";
const SCHEMAS: &str = "ottla.budget.schemas.bytes";

async fn start(key: &str, bytes: usize) -> (TestNode, TestRegistry) {
    let node = serve_with(&[&ENABLED[..], &[(key, bytes.to_string().as_str())]].concat()).await;
    let http = TestRegistry::start(&node).await;
    node.create_topic("t").await;
    (node, http)
}

fn used(node: &TestNode, budget: &str) -> usize {
    node.metric(&format!("ottla_budget_used_bytes{{budget=\"{budget}\"}}")).unwrap() as usize
}

#[tokio::test]
async fn large_patterns_are_rejected_before_they_exhaust_512_mib() {
    let (node, http) = start("ottla.memory.limit.bytes", 512 << 20).await;
    let subscribe = async |instance: &Instance, pattern: &str| {
        instance.call("POST /subscription", json!({ "topic_pattern": pattern })).await
    };
    let first = Instance::create(&http, json!({})).await;
    let second = Instance::create(&http, json!({})).await;
    subscribe(&first, "(.{70}){100}").await.no_content();
    assert!(used(&node, "http_consumers") > 10 << 20);
    subscribe(&second, "(.{70}){100}").await.assert_error(429, CONSUMERS);

    subscribe(&second, "t.*").await.no_content();
    produce_value(&http, 0, json!(7)).await;
    assert_eq!(column(&second.next("").await, "value"), json!([7]));
    first.call("DELETE /subscription", Value::Null).await.no_content();
    assert!(used(&node, "http_consumers") < 3 << 20);
}

#[tokio::test]
async fn instances_tails_and_reads_share_a_budget_and_release_it() {
    const READ: &str = "/topics/t/partitions/0/records";
    let (node, http) = start(CONSUMERS, 4 << 20).await;
    produce_value(&http, 0, json!(7)).await;
    let instance = Instance::create(&http, json!({})).await;
    let tail = http.request("GET /topics/t/tail").send().await.unwrap();
    assert_eq!(tail.status(), 200);
    http.call("POST /consumers/g", json!({})).await.assert_error(429, CONSUMERS);
    http.get("/topics/t/tail").await.assert_error(429, CONSUMERS);
    http.get(READ).await.assert_error(429, CONSUMERS);
    instance.subscribe("t").await;
    assert_eq!(column(&instance.next("").await, "value"), json!([7]));
    drop(tail);
    instance.call("DELETE ", Value::Null).await.no_content();
    eventually("the budget is free", || (used(&node, "http_consumers") == 0).then_some(())).await;
    assert_eq!(http.get(READ).await.ok()["next_offset"], 1);
}

#[tokio::test]
async fn a_rejected_request_for_records_skips_none() {
    let (_node, http) = start(CONSUMERS, 4 << 20).await;
    let value = json!("x".repeat(800_000));
    produce_value(&http, 0, value.clone()).await;
    let instance = Instance::create(&http, json!({})).await;
    let other = Instance::create(&http, json!({})).await;
    instance.subscribe("t").await;
    instance.call("GET /records?timeout=60000", Value::Null).await.assert_error(429, CONSUMERS);
    other.call("DELETE ", Value::Null).await.no_content();
    assert!(column(&instance.next("").await, "value") == json!([value]));
}

/// Registers a schema of 10 kB.
async fn register(http: &TestRegistry, subject: &str, number: usize) -> Reply {
    let doc = format!("{number:010000}");
    let schema = json!({ "type": "record", "name": "R", "fields": [], "doc": doc });
    http.register(subject, &schema.to_string()).await
}

#[tokio::test]
async fn a_full_registry_rejects_subjects_then_versions_until_one_is_deleted() {
    let (node, http) = start(SCHEMAS, 100_000).await;
    for number in 0..6 {
        register(&http, &format!("s{number}"), number).await.ok();
    }
    register(&http, "new", 6).await.assert_error(422, SCHEMAS);
    register(&http, "s0", 6).await.ok();
    register(&http, "s0", 7).await.assert_error(422, SCHEMAS);
    assert!((70_000..87_500).contains(&used(&node, "schemas")));
    assert_eq!(register(&http, "s1", 1).await.ok()["id"], 2);

    let config = json!({ "defaultMetadata": { "properties": { "p": "x".repeat(15_000) } } });
    http.call("PUT /config/new", config.clone()).await.assert_error(422, SCHEMAS);
    for route in ["DELETE /subjects/s0", "DELETE /subjects/s0?permanent=true"] {
        http.call(route, Value::Null).await.ok();
    }
    http.call("PUT /config/s1", config).await.ok();
    // The schema is small, but it would inherit the metadata.
    http.register("s1", &super::avro_record("R")).await.assert_error(422, SCHEMAS);
    http.call("DELETE /config/s1", Value::Null).await.ok();
    register(&http, "new", 7).await.ok();
}
