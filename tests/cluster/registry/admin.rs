//! The REST Proxy's administration routes.

use std::collections::BTreeSet;

use ottla_metadata::AUDIT_TOPIC;

use ottla_client::{Consumer, ConsumerConfig, Partition};
use serde_json::{Value, json};

use super::{
    ENABLED, TestRegistry,
    consumers::Instance,
    records::{column, produce_value, start},
    security::SECURED,
};
use crate::common::{LONG, serve_with};

fn links(json: &Value, found: &mut Vec<String>) {
    match json {
        Value::Array(items) => items.iter().take(3).for_each(|item| links(item, found)),
        Value::Object(members) => {
            for (name, value) in members {
                match value.as_str() {
                    Some(url) if name == "related" || name == "self" => found.push(url.to_owned()),
                    _ => links(value, found),
                }
            }
        }
        _ => {}
    }
}

#[tokio::test]
async fn topics_are_created_changed_and_deleted() {
    let (node, http) = start().await;
    assert_eq!(http.get("/brokers").await.ok(), json!({ "brokers": [1] }));
    let topics = format!("{}/topics", http.cluster_path().await);
    let call = async |method: &str, path: &str, body: Value| {
        http.call(&format!("{method} {topics}{path}"), body).await
    };
    let configs = json!([{ "name": "retention.ms", "value": 5000 }]);
    let mut topic = json!({ "topic_name": "a", "partitions_count": 2, "configs": configs });
    topic["validate_only"] = true.into();
    assert_eq!(call("POST", "", topic.clone()).await.ok()["partitions_count"], 2);
    assert_eq!(call("GET", "/a", Value::Null).await.body["error_code"], 40403);
    topic["validate_only"] = false.into();
    assert_eq!(call("POST", "", topic.clone()).await.status, 201);
    let on = |broker: i32| json!([{ "partition_id": 0, "broker_ids": [broker] }]);
    for (body, code) in [
        (topic, 40002),
        (json!({ "topic_name": "b", "partitions": 2 }), 400),
        (json!({ "topic_name": "b", "configs": [{ "name": "retention.ms" }] }), 400),
        (json!({ "topic_name": "b", "replicas_assignments": on(7) }), 40002),
        (json!({ "topic_name": "b", "replicas_assignments": on(1), "partitions_count": 1 }), 400),
    ] {
        assert_eq!(call("POST", "", body.clone()).await.body["error_code"], code, "{body}");
    }
    let placed = json!({ "topic_name": "b", "replicas_assignments": on(1) });
    assert_eq!(call("POST", "", placed).await.body["replication_factor"], 1);
    call("PATCH", "/a", json!({ "partitions_count": 1 })).await.assert_error(400, "");
    call("PATCH", "/a", json!({ "partitions_count": 4 })).await.ok();
    let listed = call("GET", "?include_authorized_operations=true", Value::Null).await.ok();
    assert_eq!(column(&listed["data"], "partitions_count"), json!([4, 1, 3]));
    assert_eq!(listed["data"][0]["authorized_operations"][0], "READ");
    call("GET", "?limit=1", Value::Null).await.assert_error(400, "limit");

    let retention = async || call("GET", "/a/configs/retention.ms", Value::Null).await.ok();
    assert_eq!(retention().await["synonyms"][0]["value"], "5000");
    call("PUT", "/a/configs/retention.ms", json!({ "value": "6000" })).await.no_content();
    call("PUT", "/a/configs/retention.ms", json!({ "value": "soon" })).await.assert_error(400, "");
    let unset = json!([{ "name": "retention.ms", "operation": "DELETE" }]);
    let checked = json!({ "data": unset, "validate_only": true });
    call("POST", "/a/configs:alter", checked).await.no_content();
    assert_eq!(retention().await["value"], "6000");
    call("POST", "/a/configs:alter", json!({ "data": unset })).await.no_content();
    assert_ne!(retention().await["source"], "DYNAMIC_TOPIC_CONFIG");
    call("DELETE", "/a/configs/retention.sm", Value::Null).await.assert_error(404, "retention.sm");
    call("DELETE", "/a", Value::Null).await.no_content();
    assert_eq!(call("DELETE", "/a", Value::Null).await.body["error_code"], 40403);
    node.stop().await;
}

#[tokio::test]
async fn groups_and_brokers_are_described_and_every_link_leads_to_a_resource() {
    let (node, http) = start().await;
    let cluster = http.cluster_path().await;
    for number in 0..3 {
        produce_value(&http, 1, json!(number)).await;
    }
    let instance = Instance::create(&http, json!({})).await;
    instance.subscribe("t").await;
    instance.next("max_bytes=1").await;
    instance.call("POST /offsets", Value::Null).await.ok();
    let get = async |path: &str| http.get(&format!("{cluster}{path}")).await;
    assert_eq!(get("/consumer-groups").await.ok()["data"][0]["state"], "STABLE");
    assert_eq!(column(&get("/consumer-groups/g/lags").await.ok()["data"], "lag"), json!([0, 2, 0]));
    let summary = get("/consumer-groups/g/lag-summary").await.ok();
    assert_eq!((&summary["total_lag"], &summary["max_lag_partition_id"]), (&json!(2), &json!(1)));
    for path in
        ["/consumer-groups/other", "/brokers/7", "/brokers/7/configs", "/topics/t/partitions/3"]
    {
        get(path).await.assert_error(404, "");
    }
    for (owner, value, source) in [
        ("/broker-configs", "7000000", "DYNAMIC_DEFAULT_BROKER_CONFIG"),
        ("/brokers/1/configs", "8000000", "DYNAMIC_BROKER_CONFIG"),
    ] {
        let route = format!("PUT {cluster}{owner}/log.retention.ms");
        http.call(&route, json!({ "value": value })).await.no_content();
        let config = get("/brokers/1/configs/log.retention.ms").await.ok();
        assert_eq!((&config["value"], &config["source"]), (&json!(value), &json!(source)));
    }

    let mut open =
        ["", "/topics/-/configs", "/brokers/-/configs"].map(|it| format!("{cluster}{it}")).to_vec();
    let (mut seen, mut kinds) = (BTreeSet::new(), BTreeSet::new());
    while let Some(url) = open.pop() {
        let path = url.trim_start_matches(http.url.as_str());
        // Only a partition that is being reassigned has that resource.
        let is_absent = path.ends_with("/reassignment") && !path.contains("/-/");
        if !is_absent && !path.contains("/topics/_") && seen.insert(path.to_owned()) {
            let resource = http.get(path).await.ok();
            kinds.insert(resource["kind"].as_str().unwrap().to_owned());
            links(&resource, &mut open);
        }
    }
    assert_eq!(kinds.len(), 24, "{kinds:?}");
    node.stop().await;
}

#[tokio::test]
async fn administration_has_the_callers_rights_and_is_audited_once() {
    let audit = [("ottla.audit.destination", "topic")];
    let node = serve_with(&[&ENABLED[..], &SECURED, &audit].concat()).await;
    let alice = TestRegistry::start(&node).await.with_login("alice", "alice-secret");
    let cluster = alice.cluster_path().await;
    node.create_topic("secret").await;
    assert_eq!(alice.get(&format!("{cluster}/topics")).await.ok()["data"], json!([]));
    for (method, path, body) in [
        ("POST", "/topics", json!({ "topic_name": "a" })),
        ("GET", "/topics/secret", Value::Null),
        ("DELETE", "/topics/secret", Value::Null),
        ("PUT", "/topics/secret/configs/retention.ms", json!({ "value": "1" })),
        ("GET", "/brokers/1/configs", Value::Null),
        ("PUT", "/broker-configs/log.retention.ms", json!({ "value": "1" })),
        ("GET", "/consumer-groups/g/lags", Value::Null),
    ] {
        alice.call(&format!("{method} {cluster}{path}"), body).await.assert_error(403, "");
    }
    node.command("acl add alice --topic a --operation create,delete").await.assert(0, "");
    let created = alice.call(&format!("POST {cluster}/topics"), json!({ "topic_name": "a" })).await;
    assert_eq!(created.status, 201);
    alice.call(&format!("DELETE {cluster}/topics/a"), Value::Null).await.no_content();

    node.create_topic("marker").await;
    node.hears_of(AUDIT_TOPIC).await;
    let mut consumer = Consumer::new(node.client(), ConsumerConfig::default());
    consumer.assign([(Partition::new(AUDIT_TOPIC, 0), 0)]);
    let mut events = Vec::<Value>::new();
    while !events.iter().any(|event| event["resource"] == "topic:marker") {
        let records = consumer.poll(LONG).await.unwrap().unwrap().records().unwrap();
        for record in records {
            events.push(serde_json::from_slice(&record.value.unwrap()).unwrap());
        }
    }
    events.retain(|event| event["principal"] == "User:alice");
    assert!(events.iter().any(|it| it["kind"] == "denial" && it["resource"] == "topic:secret"));
    events.retain(|event| event["kind"] == "change" && event["outcome"] == "success");
    assert_eq!(column(&events.into(), "action"), json!(["CreateTopics", "DeleteTopics"]));
    node.stop().await;
}
