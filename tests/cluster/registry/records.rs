//! Records over HTTP.

use ottla_client::{Header, Record, TransactionConfig, TransactionalProducer, partition_for_key};
use serde_json::{Value, json};

use super::{ENABLED, Reply, TestRegistry, security::SECURED};
use crate::common::{TestNode, serve_with};

pub(super) const AVRO: &str =
    r#"{"type":"record","name":"A","fields":[{"name":"n","type":"int"}]}"#;
pub(super) const JSON_SCHEMA: &str = r#"{"type":"object","properties":{"n":{"type":"integer"}}}"#;
pub(super) const PROTOBUF: &str = r#"syntax = "proto3"; message A { int32 n = 1; }"#;

/// A node with the topic `t` of three partitions, whose registry is ready.
pub(super) async fn start() -> (TestNode, TestRegistry) {
    let node = serve_with(&ENABLED).await;
    let http = TestRegistry::start(&node).await;
    node.command("topic create t --partitions 3").await.assert(0, "");
    assert_eq!(http.get("/subjects").await.ok(), json!([]));
    (node, http)
}

pub(super) async fn produce(http: &TestRegistry, path: &str, format: &str, body: Value) -> Reply {
    let media_type = format!("application/vnd.kafka.{format}.v2+json");
    let request = http.request(&format!("POST /topics/{path}")).header("content-type", media_type);
    Reply::to(request.body(body.to_string())).await
}

pub(super) async fn produce_value(http: &TestRegistry, partition: i32, value: Value) {
    let body = json!({ "records": [{ "value": value, "partition": partition }] });
    assert!(produce(http, "t", "json", body).await.ok()["offsets"][0]["offset"].is_i64());
}

async fn read(http: &TestRegistry, partition: i32, query: &str) -> Reply {
    http.get(&format!("/topics/t/partitions/{partition}/records?{query}")).await
}

pub(super) fn column(list: &Value, name: &str) -> Value {
    list.as_array().unwrap().iter().map(|item| item[name].clone()).collect()
}

#[tokio::test]
async fn version_2_produces_each_format_and_reads_return_it() {
    let (node, http) = start().await;
    for (format, schema) in [("avro", AVRO), ("jsonschema", JSON_SCHEMA), ("protobuf", PROTOBUF)] {
        node.create_topic(format).await;
        let body = json!({ "value_schema": schema, "records": [{ "value": { "n": 1 } }] });
        let id = produce(&http, format, format, body).await.ok()["value_schema_id"].clone();
        let with = |second| json!({ "value_schema_id": id, "records": [{ "value": { "n": 2 } }, { "value": second }] });
        let invalid = produce(&http, format, format, with(json!({ "n": "x" }))).await;
        invalid.assert_error(422, "No record was written: records[1].value");
        let written = produce(&http, format, format, with(Value::Null)).await.ok();
        assert_eq!(column(&written["offsets"], "offset"), json!([1, 2]));
        produce(&http, format, "binary", json!({ "records": [{ "value": "YQ==" }] })).await.ok();

        let path = format!("/topics/{format}/partitions/0/records?format=schema");
        let records = http.get(&path).await.ok()["records"].take();
        assert_eq!(column(&records, "value"), json!([{ "n": 1 }, { "n": 2 }, null, null]));
        assert_eq!(column(&records, "value_schema_id"), json!([id, id, null, null]));
        assert_eq!(column(&records, "value_base64"), json!([null, null, null, "YQ=="]));
    }
    let keyed = json!({ "records": [{ "key": "Zm9vYmFy" }, { "key": "MjE=" }] });
    let written = produce(&http, "t", "binary", keyed.clone()).await.ok();
    let expected = [&b"foobar"[..], b"21"].map(|key| partition_for_key(key, 3));
    assert_eq!(column(&written["offsets"], "partition"), json!(expected));

    let many = json!({ "records": vec![json!({}); 10_001] });
    let unknown_id = json!({ "key_schema_id": 99, "records": [{ "key": 1 }] });
    let wrong_type = json!({ "key_schema_id": 1, "records": [{ "key": 1 }] });
    for (path, format, body, code) in [
        ("missing", "binary", &keyed, 40401),
        ("t/partitions/3", "binary", &keyed, 40402),
        ("t", "xml", &keyed, 415),
        ("t", "avro", &keyed, 42201),
        ("t", "avro", &unknown_id, 42205),
        ("t", "protobuf", &wrong_type, 42205),
        ("t", "binary", &json!({ "records": [{ "value": "?" }] }), 42203),
        ("t", "json", &json!({ "records": [{ "valeu": 1 }] }), 422),
        ("t", "json", &many, 413),
    ] {
        let reply = produce(&http, path, format, body.clone()).await;
        assert_eq!(reply.body["error_code"], code, "{reply:?}");
    }
    node.create_topic_with("compacted", &[("cleanup.policy", "compact")]).await;
    let rejected =
        produce(&http, "compacted", "json", json!({ "records": [{ "value": 1 }] })).await;
    let report = rejected.ok()["offsets"][0].take();
    assert!(report["error_code"] == 1 && report.to_string().contains("not written"), "{report}");
    node.stop().await;
}

#[tokio::test]
async fn version_3_reports_each_record_of_a_body() {
    let (node, http) = start().await;
    let cluster = http.get("/v3/clusters").await.ok()["data"][0]["cluster_id"].take();
    let route = format!("POST /v3/clusters/{}/topics/t/records", cluster.as_str().unwrap());
    let post =
        |body: String| http.request(&route).header("content-type", "application/json").body(body);
    http.register("t-value", AVRO).await.ok();
    let mut items = [
        json!({
            "key": { "type": "STRING", "data": "k" },
            "value": { "data": { "n": 1 } },
            "headers": [{ "name": "h", "value": "YQ==" }],
            "timestamp": "2020-01-01T00:00:00.5Z",
        }),
        json!({ "value": { "schema_id": 1, "data": { "n": "x" } } }),
        json!({ "value": { "subject": "missing", "data": 1 } }),
        json!({ "value": { "subject": "t-value", "schema_version": 1, "data": { "n": 2 } } }),
        json!({ "value": {
            "type": "PROTOBUF",
            "schema": PROTOBUF,
            "subject_name_strategy": "TOPIC_RECORD_NAME",
            "data": { "n": 3 },
        } }),
    ];
    items.iter_mut().for_each(|item| item["partition_id"] = 1.into());
    let body: String = items.iter().map(Value::to_string).collect();
    Reply::to(post(format!("{body}{{"))).await.assert_error(400, "No record was written");
    let text = post(body).send().await.unwrap().text().await.unwrap();
    let reports: Value = text.lines().map(|line| line.parse::<Value>().unwrap()).collect();
    assert_eq!(column(&reports, "error_code"), json!([200, 400, 42205, 200, 200]), "{text}");
    assert_eq!(column(&reports, "offset"), json!([0, null, null, 1, 2]));
    assert_eq!(reports[0]["timestamp"], "2020-01-01T00:00:00.500Z");
    assert_eq!(reports[4]["value"]["subject"], "t-A");

    let records =
        read(&http, 1, "key_format=text&value_format=schema").await.ok()["records"].take();
    let expected = json!({
        "topic": "t", "partition": 1, "offset": 0, "timestamp": 1_577_836_800_500_i64,
        "key": "k", "value": { "n": 1 }, "value_schema_id": 1,
        "headers": [{ "name": "h", "value": "YQ==" }],
    });
    assert_eq!((&records[0], &records[2]["value"]), (&expected, &json!({ "n": 3 })));
    let later = read(&http, 1, "timestamp=2021-01-01T00:00:00Z").await.ok();
    assert_eq!(column(&later["records"], "offset"), json!([1, 2]));
    http.get("/v3/clusters/other").await.assert_error(404, "another cluster");
    node.stop().await;
}

#[tokio::test]
async fn a_number_that_is_stored_as_the_bytes_of_a_decimal_gets_a_warning() {
    let (node, http) = start().await;
    let decimal = r#"{"type":"bytes","logicalType":"decimal","precision":10,"scale":2}"#;
    http.register("t-value", decimal).await.ok();
    let v3 = format!("{}/topics/t/records", http.cluster_path().await);
    let record = json!({ "partition_id": 0, "value": { "data": "9.99" } });
    let values = ["\u{7}\u{cf}", "9.99", "8.88"].map(|it| json!({ "value": it, "partition": 0 }));
    let mut entry = record.clone();
    entry["id"] = "a".into();
    let send = async |path: &str, body: &Value| {
        let media_type = match path.starts_with("/v3") {
            true => "application/json",
            false => "application/vnd.kafka.avro.v2+json",
        };
        let request = http.request(&format!("POST {path}")).header("content-type", media_type);
        let response = request.body(body.to_string()).send().await.unwrap();
        assert!(response.status().is_success(), "{path}: {response:?}");
        let warnings = response.headers().get_all("warning").iter();
        let warnings: Vec<_> = warnings.map(|it| it.to_str().unwrap().to_owned()).collect();
        (warnings, response.text().await.unwrap())
    };
    for (path, body, place) in [
        ("/topics/t", json!({ "value_schema_id": 1, "records": values }), "records[1].value"),
        (&v3, record.clone(), "the value"),
        (&format!("{v3}:batch"), json!({ "entries": [entry] }), "the value"),
    ] {
        let (warnings, report) = send(path, &body).await;
        let start = format!(r#"299 - "In {place}, the decimal \"9.99\" is not read as a number"#);
        let is_expected = |it: &str| it.starts_with(&start) && it.contains("?plain_json=true");
        assert!(matches!(&warnings[..], [only] if is_expected(only)), "{path}: {warnings:?}");
        assert_eq!(report.contains("?plain_json=true"), path.starts_with("/v3"), "{report}");
        if path.starts_with("/v3") {
            let (warnings, report) = send(&format!("{path}?plain_json=true"), &body).await;
            assert!(warnings.is_empty() && !report.contains("message"), "{report}");
        }
    }
    let stored = read(&http, 0, "format=plain").await.ok()["records"].take();
    let (typed, other) = (9_593_306.17, 9_425_531.44);
    assert_eq!(column(&stored, "value"), json!([19.99, typed, other, typed, 9.99, typed, 9.99]));
    node.stop().await;
}

#[tokio::test]
async fn reads_are_bounded_and_skip_aborted_records() {
    let (node, http) = start().await;
    let records: Vec<_> = (0..1_200).map(|number| json!({ "value": number })).collect();
    produce(&http, "t/partitions/0", "json", json!({ "records": records })).await.ok();
    let mut producer =
        TransactionalProducer::init(node.client(), TransactionConfig::new("x")).await.unwrap();
    producer.begin().await.unwrap();
    let record = Record { timestamp_ms: 1, ..Record::default() };
    producer.send("t", Some(0), record).await.unwrap();
    producer.flush().await.unwrap();

    let range = async |query: &str| {
        let page = read(&http, 0, query).await.ok();
        (page["records"].as_array().unwrap().len(), page["next_offset"].as_i64().unwrap())
    };
    assert_eq!(range("").await, (100, 100));
    assert_eq!(range("offset=7&max_bytes=1").await, (1, 8));
    assert_eq!(range("offset=50&count=10000").await, (1_150, 1_200));
    assert_eq!(range("offset=1200&isolation_level=read_uncommitted").await, (1, 1_201));
    assert_eq!(range("offset=1201").await, (0, 1_201));
    producer.abort().await.unwrap();
    // The next transaction can start only after the abort marker is written.
    producer.begin().await.unwrap();
    producer.send("t", Some(1), Record::default()).await.unwrap();
    producer.commit().await.unwrap();
    assert_eq!(range("offset=1199").await, (1, 1_202));
    read(&http, 0, "offset=1203").await.assert_error(416, "use 0 to 1202");
    read(&http, 0, "count=0").await.assert_error(400, "count");
    read(&http, 0, "ofset=1").await.assert_error(400, "ofset");

    let offsets = http.get("/topics/t/partitions/0/offsets").await.ok();
    assert_eq!(offsets, json!({ "beginning_offset": 0, "end_offset": 1_202 }));
    assert!(http.get("/topics").await.ok().as_array().unwrap().contains(&json!("t")));
    let topic = http.get("/topics/t").await.ok();
    assert_eq!(topic["configs"]["cleanup.policy"], "delete");
    assert_eq!(topic["partitions"], http.get("/topics/t/partitions").await.ok());
    assert_eq!(topic["partitions"][2]["replicas"][0]["in_sync"], true);
    node.stop().await;
}

struct Tail {
    response: reqwest::Response,
    buffer: String,
    last_id: String,
}

impl Tail {
    async fn open(http: &TestRegistry, query: &str, last_id: &str) -> Self {
        let request = http.request(&format!("GET /topics/t/tail?format=json&{query}"));
        let response = request.header("last-event-id", last_id).send().await.unwrap();
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        Self { response, buffer: String::new(), last_id: last_id.to_owned() }
    }

    /// The data of the next event, which must have this name. Skips positions.
    async fn expect(&mut self, name: &str) -> Value {
        loop {
            let Some((event, rest)) = self.buffer.split_once("\n\n") else {
                let chunk = self.response.chunk().await.unwrap().expect("the tail ended");
                self.buffer += str::from_utf8(&chunk).unwrap();
                continue;
            };
            let field = |prefix: &str| event.lines().find_map(|line| line.strip_prefix(prefix));
            let found = field("event: ").unwrap_or("message").to_owned();
            let data: Value = field("data: ").unwrap().parse().unwrap();
            self.last_id = field("id: ").unwrap_or(&self.last_id).to_owned();
            self.buffer = rest.to_owned();
            if found == name {
                return data;
            }
            assert_eq!(found, "position", "{data}");
        }
    }
}

#[tokio::test]
async fn a_tail_resumes_exactly_and_ends_at_shutdown() {
    let (node, http) = start().await;
    produce_value(&http, 0, json!("old")).await;
    let mut tail = Tail::open(&http, "", "").await;
    assert_eq!(tail.expect("position").await["next_offsets"], json!({ "0": 1, "1": 0, "2": 0 }));
    produce_value(&http, 1, json!("first")).await;
    assert_eq!(tail.expect("message").await["value"], "first");
    produce_value(&http, 2, json!("missed")).await;

    let mut resumed = Tail::open(&http, "offset=earliest", &tail.last_id).await;
    assert_eq!(resumed.expect("message").await["value"], "missed");
    let mut single = Tail::open(&http, "offset=earliest&partitions=0", "").await;
    assert_eq!(single.expect("message").await["value"], "old");
    for (id, status) in [("nonsense", 400), ("other/0:0", 409)] {
        let request = http.request("GET /topics/t/tail").header("last-event-id", id);
        Reply::to(request).await.assert_error(status, "Last-Event-ID");
    }
    node.stop().await;
    for mut tail in [resumed, single] {
        assert!(tail.expect("end").await.to_string().contains("stopping"));
    }
}

#[tokio::test]
async fn records_need_the_rights_of_the_caller() {
    let node = serve_with(&[&ENABLED[..], &SECURED].concat()).await;
    let anonymous = TestRegistry::start(&node).await;
    let [admin, alice] =
        ["admin", "alice"].map(|user| anonymous.with_login(user, &format!("{user}-secret")));
    node.create_topic("t").await;
    admin.register("t-value", AVRO).await.ok();
    let body = || json!({ "value_schema_id": 1, "records": [{ "value": { "n": 1 } }] });
    produce(&admin, "t", "avro", body()).await.ok();
    read(&anonymous, 0, "").await.assert_error(401, "");
    read(&alice, 0, "").await.assert_error(403, "READ");
    produce(&alice, "t", "avro", body()).await.assert_error(403, "WRITE");
    assert_eq!(alice.get("/topics").await.ok(), json!([]));

    node.command("acl add alice --topic * --operation read,write").await.assert(0, "");
    alice.get("/topics/_schemas/partitions/0/records").await.assert_error(403, "");
    produce(&alice, "t", "avro", body()).await.assert_error(403, "schema 1");
    let guid = admin.get("/subjects/t-value/versions/1").await.ok()["guid"].take();
    let guid: uuid::Uuid = guid.as_str().unwrap().parse().unwrap();
    let id = [&[1][..], guid.as_bytes()].concat();
    let headers = vec![Header { name: "__value_schema_id".into(), value: Some(id.into()) }];
    let by_guid = Record { value: Some(vec![4].into()), headers, ..Record::default() };
    node.produce("t", [by_guid]).await.remove(0).unwrap();
    let records = read(&admin, 0, "format=schema").await.ok()["records"].take();
    assert_eq!(column(&records, "value"), json!([{ "n": 1 }, { "n": 2 }]));
    for record in read(&alice, 0, "format=schema").await.ok()["records"].as_array().unwrap() {
        assert!(record["value"].is_null() && record.to_string().contains("needs Read"), "{record}");
    }
    let mut tail = Tail::open(&alice, "", "").await;
    produce_value(&alice, 0, json!("allowed")).await;
    assert_eq!(tail.expect("message").await["value"], "allowed");

    node.command("acl remove alice --all").await.assert(0, "");
    produce_value(&admin, 0, json!("secret")).await;
    assert_eq!(tail.expect("failure").await["error_code"], 40301);
    assert_eq!(tail.response.chunk().await.unwrap(), None);
    node.stop().await;
}
