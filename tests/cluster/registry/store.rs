//! The registry's topic: its creation, its replacement, and its writer.

use std::collections::BTreeMap;

use ottla_client::{NewTopic, Partition, Resource, WireError};
use serde_json::json;

use super::{ENABLED, Reply, TestRegistry, avro_record};
use crate::common::{Machine, TestCluster, TestNode, eventually, record, serve_with};

const TOPIC: &str = "_schemas";

fn replicas(node: &TestNode) -> Option<usize> {
    let image = node.node.context().image();
    Some(image.topic_by_name(TOPIC)?.partitions.values().next()?.isr.len())
}

async fn delete_topic(node: &TestNode) {
    let mut deleted = node.client().delete_topics(&[TOPIC.to_owned()]).await.unwrap();
    deleted.remove(0).1.unwrap();
}

/// Deletes all records of the topic, and returns the error.
async fn delete_records(node: &TestNode) -> Option<WireError> {
    let partition = Partition::new(TOPIC, 0);
    let results = node.client().delete_records(&BTreeMap::from([(partition.clone(), -1)])).await;
    results[&partition].as_ref().err().map(|error| error.wire().unwrap())
}

/// Registers a new schema, and returns its ID.
async fn new_id(registry: &TestRegistry, name: &str) -> i64 {
    registry.register(name, &avro_record(name)).await.ok()["id"].as_i64().unwrap()
}

/// Starts a node with the registry enabled. Its topic is older, and has the default configs.
async fn enable_on_topic_with(partitions: i32) -> TestNode {
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, &[]).await;
    let (name, partitions) = (TOPIC.to_owned(), Some(partitions));
    let topic = NewTopic { name, partitions, ..NewTopic::default() };
    node.client().create_topic(&topic, false).await.unwrap();
    node.stop().await;
    TestCluster::standalone(&machine, &ENABLED).await
}

/// Registers once, without retrying a 5xx status.
async fn try_register(registry: &TestRegistry, subject: &str, schema: &str) -> Reply {
    let request = registry.request(&format!("POST /subjects/{subject}/versions"));
    let body = json!({ "schema": schema }).to_string();
    Reply::to(request.header("content-type", "application/json").body(body)).await
}

#[tokio::test]
async fn only_a_change_creates_topics_and_a_deleted_topic_keeps_only_its_ids() {
    let node = serve_with(&ENABLED).await;
    let registry = TestRegistry::start(&node).await;
    registry.call("DELETE /subjects/a", json!(null)).await.assert_error(404, "");
    assert_eq!(registry.get("/subjects").await.ok(), json!([]));
    assert_eq!(node.node.context().image().topics().count(), 0);

    for (id, name) in [(1, "A"), (2, "B")] {
        assert_eq!(registry.register(name, &avro_record(name)).await.ok()["id"], id);
    }
    delete_topic(&node).await;
    assert_eq!(registry.get("/subjects").await.ok(), json!([]));
    let id = new_id(&registry, "C").await;
    assert!(id > 10_000_000, "{id}");
    assert_eq!(new_id(&registry, "D").await, id + 1);
    assert_eq!(registry.get("/subjects").await.ok(), json!(["C", "D"]));
    registry.get("/schemas/ids/1").await.assert_error(404, "");

    delete_topic(&node).await;
    assert!(new_id(&registry, "E").await > 20_000_000);
    node.stop().await;
}

#[tokio::test]
async fn ids_are_not_reused_after_deletions_while_the_registry_is_off() {
    let machine = Machine::default();
    let register = async |name| {
        let node = TestCluster::standalone(&machine, &ENABLED).await;
        let id = new_id(&TestRegistry::start(&node).await, name).await;
        assert_eq!(delete_records(&node).await, Some(WireError::PolicyViolation));
        node.stop().await;
        id
    };
    let unlimited = [("retention.ms", "-1")];
    let node = TestCluster::standalone(&machine, &ENABLED[1..]).await;
    node.create_topic_with(TOPIC, &unlimited).await;
    node.stop().await;
    assert_eq!(register("A").await, 1);

    let node = TestCluster::standalone(&machine, &ENABLED[1..]).await;
    assert_eq!(delete_records(&node).await, None);
    node.stop().await;
    let id = register("B").await;
    assert!(id > 100_000, "{id}");
    assert_eq!(register("C").await, id + 1, "a restart skips nothing");

    let node = TestCluster::standalone(&machine, &ENABLED[1..]).await;
    delete_topic(&node).await;
    node.create_topic_with(TOPIC, &unlimited).await;
    node.stop().await;
    assert!(register("D").await > 10_000_000);
}

#[tokio::test]
async fn an_unsuitable_topic_is_rejected_until_it_is_fixed() {
    let node = enable_on_topic_with(2).await;
    let registry = TestRegistry::start(&node).await;
    let rejected = try_register(&registry, "a", &avro_record("A")).await;
    assert!(rejected.body.to_string().contains("has 2 partitions"), "{rejected:?}");

    delete_topic(&node).await;
    node.create_topic_with(TOPIC, &[("cleanup.policy", "compact"), ("max.message.bytes", "2000")])
        .await;
    let id = new_id(&registry, "A").await;
    let set = |key, value| node.set(Resource::Topic(TOPIC.to_owned()), key, value);
    let large = json!({ "type": "record", "name": "B", "doc": "x".repeat(3000), "fields": [] });
    let large = large.to_string();
    let rejected = try_register(&registry, "b", &large).await;
    assert!(rejected.body.to_string().contains("max.message.bytes=2000"), "{rejected:?}");
    set("max.message.bytes", "20000").await;
    assert_eq!(registry.register("b", &large).await.ok()["id"], id + 1);
    node.stop().await;
}

#[tokio::test]
async fn a_topic_with_retention_is_rejected_and_cannot_get_it_back() {
    let node = enable_on_topic_with(1).await;
    let registry = TestRegistry::start(&node).await;
    let rejected = try_register(&registry, "a", &avro_record("A")).await;
    assert!(rejected.body.to_string().contains("cleanup.policy=compact"), "{rejected:?}");
    node.set(Resource::Topic(TOPIC.to_owned()), "cleanup.policy", "compact").await;
    assert_eq!(registry.register("a", &avro_record("A")).await.ok()["id"], 1);

    let expire = node.command("config unset --topic _schemas cleanup.policy").await;
    expire.assert(1, "needs cleanup.policy=compact");
    node.command("topic alter _schemas -p 2").await.assert(1, "cannot get more partitions");
    node.stop().await;
}

#[tokio::test]
async fn records_of_another_producer_are_loaded_before_the_first_decision() {
    let node = serve_with(&ENABLED).await;
    node.create_topic_with(TOPIC, &[("cleanup.policy", "compact")]).await;
    // Together they exceed what the reader applies on the async workers.
    let records = (1..=1000).map(|id| {
        let subject = format!("s{id}");
        let key = json!({ "keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1 });
        let schema = avro_record(&format!("R{id}"));
        let value = json!({ "subject": subject, "version": 1, "id": id, "schema": schema });
        record(&key.to_string(), Some(value.to_string().into_bytes()), 0)
    });
    assert!(node.produce(TOPIC, records).await.iter().all(Result::is_ok));
    let registry = TestRegistry::start(&node).await;
    assert_eq!(registry.register("new", &avro_record("New")).await.ok()["id"], 1001);
    assert_eq!(registry.get("/subjects/s1000/versions/1").await.ok()["id"], 1000);
    node.stop().await;
}

#[tokio::test]
async fn the_topic_of_a_small_cluster_grows_and_concurrent_writes_get_distinct_ids() {
    let cluster = TestCluster::new(3);
    let settings = [&ENABLED[..], &[("ottla.balancer.check.interval.seconds", "1")]].concat();
    let machines = [(); 3].map(|()| Machine::default());
    let mut nodes = cluster.all(&machines[..2], &settings).await;
    let registries = [TestRegistry::start(&nodes[0]).await, TestRegistry::start(&nodes[1]).await];
    let writes = (0..20).map(async |n| {
        let reply =
            registries[n % 2].register(&format!("s{n}"), &avro_record(&format!("R{n}"))).await;
        reply.ok()["id"].as_i64().unwrap()
    });
    let mut ids = futures::future::join_all(writes).await;
    ids.sort_unstable();
    assert_eq!(ids, Vec::from_iter(1..=20));
    let writers = nodes.iter().filter(|node| node.metric("ottla_registry_writer") == Some(1.0));
    assert_eq!(writers.count(), 1);

    nodes.push(cluster.start_with(3, &machines[2], &[1, 2], &settings).serves().await);
    eventually("three replicas", || (replicas(&nodes[0]) == Some(3)).then_some(())).await;
    let joined = TestRegistry::start(&nodes[2]).await;
    assert_eq!(joined.register("last", &avro_record("Last")).await.ok()["id"], 21);
}
