//! The REST Proxy's consumer instances.

use ottla_client::Partition;
use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt as _, net::TcpStream, time::timeout};

use super::{
    ENABLED, Reply, TestRegistry,
    records::{AVRO, JSON_SCHEMA, PROTOBUF, column, produce, produce_value, start},
    security::SECURED,
};
use crate::common::{LONG, TestNode, serve_with};

/// An instance in the group `g`.
pub(super) struct Instance {
    http: TestRegistry,
    path: String,
}

impl Instance {
    /// It reads JSON from the earliest offset, unless `settings` has other values.
    pub(super) async fn create(http: &TestRegistry, mut settings: Value) -> Self {
        for (name, value) in [("format", "json"), ("auto.offset.reset", "earliest")] {
            settings.as_object_mut().unwrap().entry(name).or_insert(value.into());
        }
        let created = http.call("POST /consumers/g/", settings).await.ok();
        let path = created["base_uri"].as_str().unwrap().strip_prefix(&http.url).unwrap();
        Self { http: http.clone(), path: path.to_owned() }
    }

    /// `route` is a method and a path below the instance. It is not retried.
    pub(super) async fn call(&self, route: &str, body: Value) -> Reply {
        let request = self.http.request(&route.replacen(' ', &format!(" {}", self.path), 1));
        Reply::to(if body.is_null() { request } else { request.body(body.to_string()) }).await
    }

    pub(super) async fn subscribe(&self, topic: &str) {
        self.call("POST /subscription", json!({ "topics": [topic] })).await.no_content();
    }

    async fn poll(&self, query: &str) -> Reply {
        self.call(&format!("GET /records?{query}"), Value::Null).await
    }

    /// The next response that has records.
    pub(super) async fn next(&self, query: &str) -> Value {
        let polled = async {
            loop {
                let records = self.poll(query).await.ok();
                if records != json!([]) {
                    return records;
                }
            }
        };
        timeout(LONG, polled).await.unwrap()
    }

    async fn assigned(&self) -> usize {
        let assignment = self.call("GET /assignments", Value::Null).await.ok();
        assignment["partitions"].as_array().unwrap().len()
    }

    async fn delete(&self) {
        self.call("DELETE ", Value::Null).await.no_content();
    }
}

fn first_partition() -> Value {
    json!({ "partitions": [{ "topic": "t", "partition": 0 }] })
}

fn at(offset: i64) -> Value {
    json!({ "offsets": [{ "topic": "t", "partition": 0, "offset": offset }] })
}

async fn committed(node: &TestNode) -> Option<i64> {
    let offsets = node.client().committed("g", None).await.unwrap();
    offsets.get(&Partition::new("t", 0)).map(|committed| committed.offset)
}

#[tokio::test]
async fn an_instance_assigns_seeks_and_commits() {
    let (node, http) = start().await;
    for number in 10..15 {
        produce_value(&http, 0, json!(number)).await;
    }
    let instance =
        Instance::create(&http, json!({ "name": "a b", "auto.commit.enable": "false" })).await;
    assert_eq!(instance.path, "/consumers/g/instances/a%20b");
    for (settings, code) in [
        (json!({ "name": "a b" }), 40902),
        (json!({ "format": "xml" }), 42204),
        (json!({ "auto.offset.rest": "latest" }), 42204),
    ] {
        assert_eq!(http.call("POST /consumers/g", settings).await.body["error_code"], code);
    }
    instance.poll("").await.assert_error(409, "no subscription");
    instance.call("POST /positions", at(1)).await.assert_error(409, "no current assignment");
    let unknown = json!({ "partitions": [{ "topic": "t", "partition": 3 }] });
    assert_eq!(instance.call("POST /assignments", unknown).await.body["error_code"], 40402);
    instance.call("POST /assignments", first_partition()).await.no_content();
    assert_eq!(instance.call("GET /assignments", Value::Null).await.ok(), first_partition());
    let subscribed = instance.call("POST /subscription", json!({ "topics": ["t"] })).await;
    assert_eq!(subscribed.body["error_code"], 40903);
    let records = || http.request(&format!("GET {}/records", instance.path));
    let avro = records().header("accept", "application/vnd.kafka.avro.v2+json");
    assert_eq!(Reply::to(avro).await.body["error_code"], 40601);
    Reply::to(records().header("sec-fetch-site", "cross-site")).await.assert_error(403, "origin");
    instance.poll("maxbytes=1").await.assert_error(400, "maxbytes");

    let first = json!([{ "topic": "t", "key": null, "value": 10, "partition": 0, "offset": 0 }]);
    assert_eq!(instance.next("max_bytes=1").await, first);
    assert_eq!(column(&instance.next("max_bytes=5").await, "value"), json!([11, 12]));
    instance.call("POST /offsets", Value::Null).await.ok();
    assert_eq!(committed(&node).await, Some(3));
    instance.call("POST /offsets?async=true", at(0)).await.ok();
    let offsets = instance.call("GET /offsets", first_partition()).await.ok();
    assert_eq!(column(&offsets["offsets"], "offset"), json!([1]));

    instance.call("POST /positions", at(4)).await.no_content();
    instance.poll("timeout=-2").await.assert_error(400, "-1 for its default");
    assert_eq!(column(&instance.next("timeout=-1&max_bytes=-1").await, "value"), json!([14]));
    instance.call("POST /positions/beginning", first_partition()).await.no_content();
    assert_eq!(instance.next("max_bytes=1").await, first);
    instance.call("POST /positions/end", first_partition()).await.no_content();
    produce_value(&http, 0, json!(15)).await;
    assert_eq!(column(&instance.next("timeout=0").await, "value"), json!([15]));
    instance.delete().await;
    assert_eq!(committed(&node).await, Some(1));
    assert_eq!(instance.poll("").await.body["error_code"], 40403);
    node.stop().await;
}

#[tokio::test]
async fn each_format_is_decoded_and_a_record_that_does_not_fit_is_not_skipped() {
    let (node, http) = start().await;
    for (format, schema) in [("avro", AVRO), ("jsonschema", JSON_SCHEMA), ("protobuf", PROTOBUF)] {
        node.create_topic(format).await;
        let valid = json!({ "value_schema": schema, "records": [{ "value": { "n": 1 } }] });
        produce(&http, format, format, valid.clone()).await.ok();
        produce(&http, format, "binary", json!({ "records": [{ "value": "YQ==" }] })).await.ok();
        produce(&http, format, format, valid).await.ok();
        let instance = Instance::create(&http, json!({ "format": format })).await;
        instance.subscribe(format).await;
        assert_eq!(column(&instance.next("").await, "value"), json!([{ "n": 1 }]));
        for _ in 0..2 {
            instance.poll("timeout=50000").await.assert_error(500, "at offset 1 of");
        }
        instance.delete().await;

        let binary = Instance::create(&http, json!({ "format": "binary" })).await;
        let pattern = json!({ "topic_pattern": format!("{}.*", &format[..3]) });
        binary.call("POST /subscription", pattern).await.no_content();
        assert_eq!(
            binary.call("GET /subscription", Value::Null).await.ok()["topics"],
            json!([format])
        );
        let records = binary.next("").await;
        assert_eq!((&records[0]["offset"], &records[0]["value"]), (&json!(1), &json!("YQ==")));
        binary.delete().await;
    }
    node.stop().await;
}

#[tokio::test]
async fn records_count_only_when_their_response_is_sent() {
    let (node, http) = start().await;
    let settings = json!({ "fetch.min.bytes": 1000, "consumer.request.timeout.ms": "50" });
    let instance = Instance::create(&http, settings).await;
    instance.call("POST /assignments", first_partition()).await.no_content();
    produce_value(&http, 0, json!("a")).await;
    // The first request waits for more bytes until its client leaves, and a HEAD has no body.
    let mut socket = TcpStream::connect(&http.url["http://".len()..]).await.unwrap();
    let request = format!("GET {}/records?timeout=50000 HTTP/1.1\r\n\r\n", instance.path);
    socket.write_all(request.as_bytes()).await.unwrap();
    produce_value(&http, 0, json!("b")).await;
    drop(socket);
    let head = http.request(&format!("HEAD {}/records?timeout=700", instance.path));
    assert_eq!(head.send().await.unwrap().status(), 200);
    instance.call("POST /offsets", Value::Null).await.ok();
    assert_eq!(committed(&node).await, Some(0));
    assert_eq!(column(&instance.next("max_bytes=3").await, "value"), json!(["a"]));
    instance.delete().await;
    assert_eq!(committed(&node).await, Some(1));
    node.stop().await;
}

/// The new topic has more records than the old one, so the old position is valid in it.
#[tokio::test]
async fn without_a_minimum_size_a_request_waits_until_it_is_full() {
    let (node, http) = start().await;
    produce_value(&http, 0, json!(10)).await;
    let instance = Instance::create(&http, json!({ "fetch.min.bytes": "-1" })).await;
    instance.call("POST /assignments", first_partition()).await.no_content();
    let mut polled = std::pin::pin!(instance.poll("timeout=60000&max_bytes=4"));
    assert!(timeout(std::time::Duration::from_millis(300), &mut polled).await.is_err());
    produce_value(&http, 0, json!(11)).await;
    assert_eq!(column(&polled.await.ok(), "value"), json!([10, 11]));
    node.stop().await;
}

#[tokio::test]
async fn a_recreated_topic_is_read_from_its_start() {
    let (node, http) = start().await;
    let mut count = 0;
    let mut recreate = async || {
        node.client().delete_topics(&["t".to_owned()]).await.unwrap();
        node.create_topic("t").await;
        count += 1;
        let records = Value::from_iter((0..count).map(|number| json!({ "value": number })));
        produce(&http, "t", "json", json!({ "records": records })).await.ok();
        Value::from_iter(0..count)
    };
    for is_subscribed in [false, true] {
        let values = recreate().await;
        let instance = Instance::create(&http, json!({})).await;
        if is_subscribed {
            instance.subscribe("t").await;
        } else {
            instance.call("POST /assignments", first_partition()).await.no_content();
        }
        assert_eq!(column(&instance.next("").await, "value"), values);
        let values = recreate().await;
        assert_eq!(column(&instance.next("").await, "value"), values);

        let values = recreate().await;
        instance.call("POST /offsets", Value::Null).await.ok();
        assert_eq!(committed(&node).await, Some(0));
        assert_eq!(column(&instance.next("").await, "value"), values);

        recreate().await;
        instance.delete().await;
        assert_eq!(committed(&node).await.unwrap_or(0), 0);
    }
    node.stop().await;
}

#[tokio::test]
async fn an_instance_returns_plain_json_on_request() {
    let (node, http) = start().await;
    let body = json!({ "value_schema": r#"["null","string"]"#, "records": [{ "value": "a" }] });
    produce(&http, "t", "avro", body).await.ok();
    let instance = Instance::create(&http, json!({ "format": "avro" })).await;
    instance.subscribe("t").await;
    assert_eq!(column(&instance.next("plain_json=true").await, "value"), json!(["a"]));
    let without_schemas = Instance::create(&http, json!({})).await;
    without_schemas.poll("plain_json=true").await.assert_error(400, "plain_json");
    node.stop().await;
}

#[tokio::test]
async fn a_rebalance_neither_skips_nor_repeats_records() {
    let (node, http) = start().await;
    let records = (0..30).map(|number| json!({ "value": number, "partition": number % 3 }));
    produce(&http, "t", "json", json!({ "records": Value::from_iter(records) })).await.ok();
    let first = Instance::create(&http, json!({})).await;
    let second = Instance::create(&http, json!({})).await;
    first.subscribe("t").await;
    second.subscribe("t").await;
    let mut received = Vec::new();
    let mut receive = |records: Value| {
        received.extend(records.as_array().unwrap().iter().map(|it| it["value"].as_i64().unwrap()));
        received.len()
    };
    let consume = async {
        receive(first.next("max_bytes=1").await);
        let mut count = 0;
        while count < 30 || second.assigned().await == 0 {
            receive(second.poll("timeout=300").await.ok());
            count = receive(first.poll("timeout=10&max_bytes=1").await.ok());
        }
    };
    timeout(LONG, consume).await.unwrap();
    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(0..30));

    let outsider = Instance::create(&http, json!({})).await;
    outsider.call("POST /offsets", at(0)).await.assert_error(409, "Nothing was committed");
    first.delete().await;
    second.call("DELETE /subscription", Value::Null).await.no_content();
    assert_eq!(committed(&node).await, Some(10));
    assert!(node.client().describe_group("g").await.unwrap().members.is_empty());
    node.stop().await;
}

#[tokio::test]
async fn an_instance_belongs_to_its_creator_and_has_its_current_rights() {
    let node = serve_with(&[&ENABLED[..], &SECURED].concat()).await;
    let anonymous = TestRegistry::start(&node).await;
    let [admin, alice] =
        ["admin", "alice"].map(|user| anonymous.with_login(user, &format!("{user}-secret")));
    node.create_topic("t").await;
    anonymous.call("POST /consumers/g", json!({})).await.assert_error(401, "");
    alice.call("POST /consumers/g", json!({})).await.assert_error(403, "GROUP");
    node.command("acl add alice --group g --operation read").await.assert(0, "");
    let instance = Instance::create(&alice, json!({ "name": "a" })).await;
    instance.call("POST /assignments", first_partition()).await.assert_error(403, "READ");
    admin.call(&format!("DELETE {}", instance.path), Value::Null).await.assert_error(404, "");

    node.command("acl add alice --topic t --operation read").await.assert(0, "");
    instance.subscribe("t").await;
    produce_value(&admin, 0, json!("allowed")).await;
    assert_eq!(instance.next("").await[0]["value"], "allowed");
    node.command("acl remove alice --topic t --operation read").await.assert(0, "");
    produce_value(&admin, 0, json!("secret")).await;
    instance.poll("timeout=50000").await.assert_error(403, "READ");
    instance.call("DELETE ", Value::Null).await.assert_error(403, "took effect");
    assert_eq!(instance.poll("").await.body["error_code"], 40403);
    node.stop().await;
}
