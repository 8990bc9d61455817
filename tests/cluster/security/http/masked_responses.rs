//! The property of masked browsing: hidden values change no response of any route.
//!
//! A *world* is the topic `t` with records whose visible parts come from one seed, and whose hidden
//! parts come from another. The routes come from the node's OpenAPI document.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use kafka_protocol::messages::{
    ProduceRequest, TopicName,
    produce_request::{PartitionProduceData, TopicProduceData},
};
use ottla_core::protocol::{
    batch::{BatchBuilder, BatchOptions, NewRecord},
    compression::Compression,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::net::TcpStream;

use super::{
    masked_right::{FIELDS, REGISTRY, SECURED},
    *,
};
use crate::common::call;

const LIST: &str = "value.id,value.to.city,value.items[*].sku,header.trace";
const PARTITIONS: i32 = 3;
/// Every hidden text contains it.
const SECRET: &str = "ZQ";
/// They get the IDs 1 to 3.
const SCHEMAS: [(&str, &str); 3] = [
    (
        "AVRO",
        r#"{"type":"record","name":"A","fields":[{"name":"mail","type":["null","string","int"]},
           {"name":"id","type":"int"},{"name":"tags","type":{"type":"map","values":"int"}}]}"#,
    ),
    (
        "PROTOBUF",
        r#"syntax = "proto3"; import "google/protobuf/any.proto";
           import "google/protobuf/timestamp.proto";
           message P {
             int32 id = 1; string mail = 2; google.protobuf.Any any = 3;
             google.protobuf.Timestamp at = 4;
           }"#,
    ),
    ("JSON", r#"{"type":"object","properties":{"age":{"type":"integer","maximum":50}}}"#),
];

type Header = (String, Option<String>);

struct World {
    visible: StdRng,
    hidden: StdRng,
}

impl World {
    fn new(visible: u64, hidden: u64) -> Self {
        Self { visible: StdRng::seed_from_u64(visible), hidden: StdRng::seed_from_u64(!hidden) }
    }

    fn pick<T, const N: usize>(&mut self, hidden: [T; N]) -> T {
        hidden.into_iter().nth(self.hidden.random_range(0..N)).unwrap()
    }

    fn text(&mut self) -> String {
        format!("{SECRET}{}", self.hidden.random_range(0..12))
    }

    fn json(&mut self) -> String {
        let text = self.text();
        let nested = format!(r#"{{"{text}":1,"id":"{text}"}}"#);
        self.pick([
            format!("\"{text}\""),
            nested,
            format!("[\"{text}\",\"}}\"]"),
            "null".into(),
            "7".into(),
            // Serializers write these, although JSON does not allow them.
            "NaN".into(),
            format!("\"{text}\t\\x\""),
        ])
    }

    /// No member or some, each with a final comma.
    fn members(&mut self) -> String {
        let (name, first, second) = (self.text(), self.json(), self.json());
        let twice = format!(r#" "mail" : {first}, "mail":{second},"#);
        self.pick([String::new(), format!(r#""{name}":{first},"#), twice])
    }

    fn order(&mut self, id: u8) -> String {
        let to = match self.visible.random() {
            true => format!(r#"{{{}"city":"c{}"}}"#, self.members(), id % 3),
            false => self.json(),
        };
        let item = |index| match index {
            1 => self.json().replace('[', r#"[{"sku":0},"#),
            _ => format!(r#"{{{}"sku":"s{index}"}}"#, self.members()),
        };
        let items = Vec::from_iter((0..id % 4).map(item)).join(",");
        let age = self.pick([20, 70]);
        format!(r#"{{{}"id":{id},"age":{age},"to":{to},"items":[{items}]}}"#, self.members())
    }

    fn value(&mut self) -> Option<Vec<u8>> {
        let (id, text) = (self.visible.random_range(0..20), self.text().into_bytes());
        let framed = |schema: u8, payload: &[u8]| [&[0, 0, 0, 0, schema], payload].concat();
        let (avro_text, length) = ([&[2 * text.len() as u8], &*text].concat(), text.len() as u8);
        Some(match self.visible.random_range(0..7) {
            0 => return None,
            1 => {
                let latin_1 = vec![2, 2, 0xfc];
                let mail = self.pick([vec![0], [&[2], &*avro_text].concat(), vec![4, 14], latin_1]);
                let tags = self.pick([vec![0], [&[2], &*avro_text, &[2, 0]].concat()]);
                framed(1, &[mail, vec![2 * id], tags].concat())
            }
            2 => {
                // The field `mail`, an unknown one, none, or one that the JSON mapping rejects.
                let field = |tag: u8| [&[tag, length], &*text].concat();
                let unknown_any = [vec![26, length + 2], field(10)].concat();
                let far_future = vec![34, 8, 8, 255, 255, 255, 255, 255, 255, 127];
                let latin_1 = vec![18, 1, 0xfc];
                let hidden =
                    self.pick([field(18), field(74), vec![], unknown_any, far_future, latin_1]);
                framed(2, &[vec![0, 8, id], hidden].concat())
            }
            3 => framed(3, self.order(id).as_bytes()),
            4 => {
                let unlisted = [b"{\"a\":\"", &*text, b"\"}"].concat();
                let malformed = [b"{\"id\":1,", &*text].concat();
                let binary = [&[255], &*text].concat();
                self.pick([
                    framed(1, &text),
                    framed(99, &text),
                    // JSON, under the ID of an Avro schema.
                    framed(1, &[b" {\"id\":\"", &*text, b"\"}"].concat()),
                    unlisted,
                    malformed,
                    binary,
                    text,
                    vec![],
                ])
            }
            _ => self.order(id).into_bytes(),
        })
    }

    fn key(&mut self) -> Option<Vec<u8>> {
        let (text, json) = (self.text().into_bytes(), self.json().into_bytes());
        let number = self.hidden.random_range(0..1_i64 << 26).to_be_bytes().to_vec();
        self.pick([None, Some(text), Some(json), Some(number)])
    }

    fn headers(&mut self) -> Vec<Header> {
        let mut headers = Vec::new();
        for _ in 0..self.hidden.random_range(0..3) {
            let (name, value) = (self.text(), self.text());
            headers.push(self.pick([(name, None), ("ip".to_owned(), Some(value))]));
        }
        let trace = ("trace".to_owned(), Some(format!("t{}", self.visible.random_range(0..3))));
        headers.insert(self.hidden.random_range(0..=headers.len()), trace);
        headers
    }

    /// Creates the topic anew. Each partition gets `batches` of three records.
    async fn write(
        &mut self,
        server: &Server<'_>,
        batches: i64,
        value: impl Fn(&mut Self) -> Option<Vec<u8>>,
    ) {
        server.call(Some("admin"), "DELETE /api/v1/topics/t?confirm=t", "").await;
        let configs = format!("--config {FIELDS}={LIST} --config retention.ms=-1");
        server.admin(&format!("topic create t --partitions {PARTITIONS} {configs}"), &[]).await;
        let mut stream = TcpStream::connect(&server.kafka).await.unwrap();
        for (partition, batch) in (0..PARTITIONS).flat_map(|it| (0..batches).map(move |n| (it, n)))
        {
            let options =
                BatchOptions { codec: Compression::Zstd.into(), ..BatchOptions::default() };
            let mut builder = BatchBuilder::new(options);
            for _ in 0..3 {
                let (key, value, headers) = (self.key(), value(self), self.headers());
                let headers = headers
                    .iter()
                    .map(|(name, it)| (name.as_bytes(), it.as_deref().map(str::as_bytes)));
                builder.push(&NewRecord {
                    timestamp_ms: 1_000 + 10 * batch + self.visible.random_range(0..15),
                    key: key.as_deref(),
                    value: value.as_deref(),
                    headers: &Vec::from_iter(headers),
                });
            }
            let records = Some(builder.build().unwrap().bytes().clone());
            let data = PartitionProduceData::default().with_index(partition).with_records(records);
            let topic = TopicProduceData::default()
                .with_name(TopicName("t".into()))
                .with_partition_data(vec![data]);
            let request = ProduceRequest::default()
                .with_acks(-1)
                .with_timeout_ms(60_000)
                .with_topic_data(vec![topic]);
            let response = call(&mut stream, &request, 9).await;
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        }
    }
}

async fn start(directory: &Path) -> Server<'_> {
    let mut server = Server::start(directory, 1, &[SECURED, REGISTRY].concat()).await;
    server.bootstrap(Some("admin")).await;
    server.admin("acl add alice --masked-topic t --operation read", &[]).await;
    server
}

/// Requests, and their responses without the topic's ID and leader epoch, which differ after each
/// re-creation.
#[derive(Default)]
struct Transcript(Vec<(String, String)>);

impl Transcript {
    /// Follows the cursors of a search. It repeats a request that the clock has ended.
    async fn add(&mut self, server: &Server<'_>, route: &str, mut body: Value) {
        let deadline = tokio::time::Instant::now() + 4 * LONG;
        loop {
            let request = server.request(route, &body.to_string());
            let response = request.basic_auth("alice", Some("alice-secret")).send().await.unwrap();
            let (status, mut text) = (response.status(), response.text().await.unwrap());
            let mut json: Value = serde_json::from_str(&text).unwrap_or_default();
            assert!(tokio::time::Instant::now() < deadline, "{route} {body}: {text}");
            if json["stop_reason"] == "time_limit" {
                continue;
            }
            let cursor = json["cursor"].as_str().map(str::to_owned);
            if let Some(cursor) = &cursor {
                let decoded: Value =
                    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(cursor).unwrap()).unwrap();
                json["cursor"] = decoded["ranges"].clone();
                text = json.to_string();
            }
            let summaries = json["topics"].as_array().into_iter().flatten().chain([&json["topic"]]);
            for id in summaries.filter_map(|topic| topic["id"].as_str()) {
                text = text.replace(id, "ID");
            }
            let parts = text.split(r#""leader_epoch":"#);
            let text: String = parts.map(|it| it.trim_start_matches(char::is_numeric)).collect();
            self.0.push((format!("{route} {body}"), format!("{status} {text}")));
            let Some(cursor) = cursor.filter(|_| route.ends_with("/search")) else { return };
            body["cursor"] = cursor.into();
        }
    }

    fn assert_equals(&self, other: &Self) {
        for ((request, left), (_, right)) in self.0.iter().zip(&other.0) {
            assert_eq!(left, right, "{request}");
        }
        assert_eq!(self.0.len(), other.0.len());
    }

    fn has(&self, part: &str) -> bool {
        self.0.iter().any(|(_, response)| response.contains(part))
    }
}

/// The smallest value of a schema. Every name is that of the topic.
fn example(document: &Value, schema: &Value) -> Value {
    if let Some(target) = schema["$ref"].as_str() {
        return example(document, document.pointer(&target[1..]).unwrap());
    }
    let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    match schema["type"].as_str() {
        _ if schema["enum"].is_array() => schema["enum"][0].clone(),
        Some("object") => {
            required.map(|name| (name, example(document, &schema["properties"][name]))).collect()
        }
        Some("string") => json!("t"),
        Some("integer" | "number") => json!(0),
        Some("boolean") => json!(false),
        Some("array") => json!([]),
        _ => Value::Null,
    }
}

/// Sets of parameters. A route gets each set whose parameters it has.
fn probes() -> Vec<Value> {
    let mut probes = vec![
        json!({ "from": "oldest", "limit": 7 }),
        json!({ "from": "time", "timestamp_ms": 1_030, "isolation": "read_uncommitted" }),
        json!({ "columns": "value,value.to,value.items[*],value.*,header.trace" }),
        json!({ "header": "trace", "header_value": "t1" }),
        json!({ "field": "items[*].sku", "operand": "s2" }),
        json!({ "to_topic": "copy" }),
    ];
    for name in ["search", "key", "value", "header", "field"] {
        let texts = ["zq", "ZQ1", "mail", "null", "7", "c1", "00", "***", "ip", "\""];
        probes.extend(texts.map(|text| json!({ name: text, "limit": 9 })));
    }
    let conditions = "value.id < 9; not value.to exists; value.to = null; value.* > 30; \
        value matches Z.[0-5]; value.items[1] contains sku; not value exists; key exists; \
        value.age > 30; header.ip exists; value.id = 3 or header.trace = t0";
    probes.extend(
        conditions.split(';').map(|it| json!({ "where": it, "from": "oldest", "limit": 5 })),
    );
    for format in
        ["text", "json", "avro", "protobuf", "hex", "int64", "consumer_offsets", "standard"]
    {
        probes.extend([json!({ "key_format": format }), json!({ "value_format": format })]);
    }
    probes.extend((0..18).map(|offset| json!({ "offset": offset, "partition": offset % 3 })));
    probes
}

/// The method with the address, and the body, of each request to one operation.
fn requests(document: &Value, method: &str, path: &str, operation: &Value) -> Vec<(String, Value)> {
    let mut schema = &operation["requestBody"]["content"]["application/json"]["schema"];
    if let Some(target) = schema["$ref"].as_str() {
        schema = document.pointer(&target[1..]).unwrap();
    }
    let parameters =
        Vec::from_iter(operation["parameters"].as_array().into_iter().flatten().map(|it| {
            it["$ref"].as_str().map_or(it, |target| document.pointer(&target[1..]).unwrap())
        }));
    let is_known = |name: &String| {
        parameters.iter().any(|it| it["name"] == **name) || !schema["properties"][name].is_null()
    };
    let parts = ["key", "value"].map(|part| json!({ "part": part }));
    let probes = [json!({})].into_iter().chain(parts).chain(probes());
    let request = |probe: Value| {
        let (mut address, mut body) =
            (format!("http://node/api/v1{path}"), example(document, schema));
        let mut query = Vec::new();
        for parameter in &parameters {
            let name = parameter["name"].as_str().unwrap();
            let fallback =
                (parameter["required"] == true).then(|| example(document, &parameter["schema"]));
            let Some(value) = probe.get(name).cloned().or(fallback) else { continue };
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            match parameter["in"].as_str() {
                Some("path") => address = address.replace(&format!("{{{name}}}"), &value),
                _ => query.push((name, value)),
            }
        }
        if let Some(body) = body.as_object_mut() {
            body.extend(probe.as_object().unwrap().clone());
        }
        let url = reqwest::Url::parse_with_params(&address, query).unwrap();
        let target = url.as_str().trim_start_matches("http://node").trim_end_matches('?');
        (format!("{} {target}", method.to_uppercase()), body)
    };
    probes.filter(|it| it.as_object().unwrap().keys().all(is_known)).map(request).collect()
}

#[tokio::test]
async fn hidden_values_change_no_response_of_any_route() {
    let directory = TempDir::new().unwrap();
    let server = start(directory.path()).await;
    server.admin("topic create copy", &[]).await;
    server.admin("acl add alice --topic copy --operation write", &[]).await;
    let deadline = tokio::time::Instant::now() + LONG;
    let level = r#"{"subject":"t-value","compatibility":"NONE"}"#;
    loop {
        let response =
            server.call(Some("admin"), "PUT /api/v1/subjects/compatibility", level).await;
        if response.0 == 200 {
            break;
        }
        assert!(tokio::time::Instant::now() < deadline, "{response:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    for (format, schema) in SCHEMAS {
        let body = json!({ "subject": "t-value", "type": format, "schema": schema }).to_string();
        let response = server.call(Some("admin"), "POST /api/v1/subjects/version", &body).await;
        assert_eq!(response.0, 200, "{response:?}");
    }
    let document = server.call(None, "GET /api/v1/openapi.json", "").await.1;
    let document: Value = serde_json::from_str(&document).unwrap();
    let mut all = Vec::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            all.extend(requests(&document, method, path, operation));
        }
    }

    let mut compared = std::collections::BTreeSet::new();
    for visible in 0..2 {
        let mut first = None;
        for hidden in 0..3 {
            World::new(visible, hidden).write(&server, 6, World::value).await;
            let mut transcript = Transcript::default();
            for (route, body) in &all {
                transcript.add(&server, route, body.clone()).await;
            }
            let export = "GET /api/v1/topics/t/records/export.jsonl";
            let full = server.call(Some("admin"), export, "").await.1;
            let masked = server.call(Some("alice"), export, "").await.1;
            assert!(full.contains(SECRET) && !masked.contains(SECRET), "{full}\n{masked}");
            // Whatever an administrator can decode shows its ID.
            let decoded = |text: &str, formats: &[&str]| {
                let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
                let lines =
                    lines.filter(|it| formats.iter().any(|format| it["value_format"] == *format));
                Vec::from_iter(
                    lines.map(|it| json!([it["partition"], it["offset"], it["value"]["id"]])),
                )
            };
            let shown = decoded(&masked, &["masked-json"]);
            for format in ["avro", "protobuf", "json-schema"] {
                let expected = decoded(&full, &[format]);
                assert!(expected.iter().all(|it| shown.contains(it)), "{format}");
                compared.extend(expected.first().map(|_| format));
            }
            for part in
                [r#"\"city\":\"c1\""#, r#"\"sku\":\"s2\""#, "export_incomplete", "page_full"]
            {
                assert!(transcript.has(part), "no response has {part}");
            }
            match &first {
                Some(first) => transcript.assert_equals(first),
                None => first = Some(transcript),
            }
        }
    }
    assert_eq!(compared.len(), 3, "{compared:?}");
}

#[tokio::test]
async fn how_well_hidden_values_compress_changes_no_page() {
    let directory = TempDir::new().unwrap();
    let server = start(directory.path()).await;
    let mut transcripts = Vec::new();
    // With one letter, a fetch holds a whole partition. With all, it holds about half.
    for letters in [1, 90] {
        let value = |world: &mut World| {
            let letter = |_| char::from(b'#' + world.hidden.random_range(0..letters));
            let text = String::from_iter((0..40_000).map(letter)).replace('\\', "/");
            let id = world.visible.random_range(0..20);
            Some(format!(r#"{{"id":{id},"text":"{text}"}}"#).into_bytes())
        };
        World::new(0, 0).write(&server, 20, value).await;
        let mut transcript = Transcript::default();
        for from in ["newest", "oldest"] {
            for (condition, limit) in [("value.id = 3", 2), ("value.id < 12", 40)] {
                let body = json!({ "from": from, "where": condition, "limit": limit });
                transcript.add(&server, "POST /api/v1/topics/t/records/search", body).await;
            }
        }
        assert!(transcript.has("page_full"));
        transcripts.push(transcript);
    }
    transcripts[0].assert_equals(&transcripts[1]);
}
