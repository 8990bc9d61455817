//! The memory budgets for schemas and for consumers over HTTP.

use futures::future::join_all;
use ottla_client::Resource;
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
    let (node, http) = start(CONSUMERS, 256 << 10).await;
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

/// An instance that is assigned the only partition.
async fn reader(http: &TestRegistry) -> Instance {
    let instance = Instance::create(http, json!({ "auto.commit.enable": "false" })).await;
    let partitions = json!({ "partitions": [{ "topic": "t", "partition": 0 }] });
    instance.call("POST /assignments", partitions).await.no_content();
    instance
}

fn rejections(node: &TestNode) -> f64 {
    node.metric(r#"ottla_budget_rejected_total{budget="http_consumers"}"#).unwrap()
}

#[tokio::test]
async fn one_principal_can_use_all_its_instances_and_tails_with_512_mib() {
    let (node, http) = start("ottla.memory.limit.bytes", 512 << 20).await;
    produce_value(&http, 0, json!("x".repeat(5_000))).await;
    let mut tails = Vec::new();
    for _ in 0..32 {
        tails.push(http.request("GET /topics/t/tail").send().await.unwrap());
    }
    assert!(tails.iter().all(|tail| tail.status() == 200));
    for _ in 0..128 {
        assert_eq!(column(&reader(&http).await.next("").await, "offset"), json!([0]));
    }
    assert_eq!(rejections(&node), 0.0);
}

#[tokio::test]
async fn idle_instances_lose_their_prefetched_records_to_active_ones_and_skip_none() {
    let (node, http) = start(CONSUMERS, 3 << 20).await;
    let mut instances = Vec::new();
    for _ in 0..8 {
        instances.push(reader(&http).await);
    }
    for offset in 0..3 {
        // Each poll leaves a fetch in flight, and the budget cannot hold all their responses.
        let polls = instances.iter().map(|it| it.call("GET /records?timeout=100", Value::Null));
        for reply in join_all(polls).await {
            assert_eq!(reply.ok(), json!([]));
        }
        produce_value(&http, 0, json!("x".repeat(120_000))).await;
        for records in join_all(instances.iter().map(|it| it.next(""))).await {
            assert_eq!(column(&records, "offset"), json!([offset]));
        }
    }
    assert!(rejections(&node) > 0.0);
    let is_free = || (used(&node, "http_consumers") < 700 << 10).then_some(());
    eventually("no records are charged", is_free).await;
}

/// With 256 KiB, a plain fetch is too large. A compressed one is admitted, but its page is not.
#[tokio::test]
async fn records_that_exceed_the_budget_wait_until_it_is_raised() {
    for compression in ["uncompressed", "zstd"] {
        let (node, http) = start(CONSUMERS, 256 << 10).await;
        node.set(Resource::Topic("t".into()), "compression.type", compression).await;
        let value = json!("x".repeat(300_000));
        produce_value(&http, 0, value.clone()).await;
        let instance = reader(&http).await;
        let raise = async {
            eventually("both have retried", || (rejections(&node) >= 6.0).then_some(())).await;
            node.set(Resource::BrokerDefaults, CONSUMERS, "32000000").await;
        };
        let read = http.get("/topics/t/partitions/0/records");
        let (records, read, ()) = tokio::join!(instance.next(""), read, raise);
        assert!(column(&records, "value") == json!([value]));
        assert_eq!(column(&read.ok()["records"], "offset"), json!([0]));
    }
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

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn records_that_never_fit_the_budget_are_an_error_that_names_it() {
        let (_node, http) = start(CONSUMERS, 256 << 10).await;
        produce_value(&http, 0, json!("x".repeat(300_000))).await;
        let instance = reader(&http).await;
        instance.call("GET /records?timeout=60000", Value::Null).await.assert_error(429, CONSUMERS);
    }
}
