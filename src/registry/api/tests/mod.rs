//! The API over HTTP on loopback, with an in-memory store.

mod contracts;
mod members;
mod migration;
mod rights;
mod settings;
mod spellings;
mod subjects;

use ottla_core::security::Operation;
use serde_json::{Value, json};

use crate::tests::support::{Fixture, TestServer, serve};

const EXTENDED: &str = "confluent-accept-unknown-properties: true";

struct Api {
    fixture: Fixture,
    server: TestServer,
}

/// The canonical text of a record with an optional field for each name.
fn text(fields: &[&str]) -> String {
    let field = |name| format!(r#"{{"name":"{name}","type":"int","default":0}}"#);
    let fields: Vec<_> = fields.iter().map(field).collect();
    format!(r#"{{"type":"record","name":"R","fields":[{}]}}"#, fields.join(","))
}

fn schema(fields: &[&str]) -> Value {
    json!({ "schema": text(fields) })
}

/// A schema that uses the record in `subject`.
fn referring(subject: &str, version: i32) -> Value {
    let references = json!([{ "name": "R", "subject": subject, "version": version }]);
    json!({ "schema": r#"{"type":"array","items":"R"}"#, "references": references })
}

fn with(mut body: Value, name: &str, value: Value) -> Value {
    body[name] = value;
    body
}

impl Api {
    async fn start() -> Self {
        let fixture = Fixture::new();
        let server = serve(super::routes(fixture.guard(), (), fixture.catalog.clone())).await;
        Self { fixture, server }
    }

    /// `request` is a method and a path.
    async fn call(&self, request: &str, body: Value) -> (u16, Value) {
        let (method, path) = request.split_once(' ').unwrap();
        self.server.call(method, path, body).await
    }

    async fn ok(&self, request: &str, body: Value) -> Value {
        let (status, body) = self.call(request, body).await;
        assert_eq!(status, 200, "{request}: {body}");
        body
    }

    async fn get(&self, path: &str) -> Value {
        self.ok(&format!("GET {path}"), Value::Null).await
    }

    async fn delete(&self, path: &str) -> Value {
        self.ok(&format!("DELETE {path}"), Value::Null).await
    }

    /// Returns the ID.
    async fn register(&self, subject: &str, body: Value) -> Value {
        self.ok(&format!("POST /subjects/{subject}/versions"), body).await["id"].take()
    }

    /// Checks the error code and its status, and returns the message.
    async fn rejects(&self, request: &str, body: Value, code: u32) -> String {
        let (status, body) = self.call(request, body).await;
        assert_eq!(body["error_code"], code, "{request}: {body}");
        assert_eq!(status.to_string(), code.to_string()[..3]);
        body["message"].as_str().unwrap().to_owned()
    }

    async fn fails(&self, request: &str, code: u32) -> String {
        self.rejects(request, Value::Null, code).await
    }

    async fn extended(&self, method: &str, path: &str, body: &Value) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        serde_json::from_str(&self.server.send(method, path, &[EXTENDED], &body).await.body)
            .unwrap()
    }
}

#[tokio::test]
async fn the_fixed_routes_describe_the_registry() {
    let api = Api::start().await;
    assert_eq!(api.get("/").await, json!({}));
    assert_eq!(api.ok("POST /", json!({})).await, json!({}));
    assert_eq!(api.get("/schemas/types").await, json!(["JSON", "PROTOBUF", "AVRO"]));
    assert_eq!(api.get("/subjects/").await, json!([]));
    let id = api.get("/v1/metadata/id").await;
    assert_eq!(id["scope"]["clusters"]["kafka-cluster"], "AAAAAAAAAAAAAAAAAAAAAA");
    assert_eq!(api.get("/v1/metadata/version").await["version"], env!("CARGO_PKG_VERSION"));
    api.fails("GET /associations/resources/-/orders", 404).await;
}

#[tokio::test]
async fn media_types_are_negotiated_and_bad_requests_are_explained() {
    let api = Api::start().await;
    let accepted = [
        ("x: y", "application/vnd.schemaregistry.v1+json"),
        ("accept: text/html, */*; q=.2", "application/vnd.schemaregistry.v1+json"),
        ("accept: application/json", "application/json"),
        ("accept: application/vnd.schemaregistry+json", "application/vnd.schemaregistry+json"),
    ];
    for (accept, media_type) in accepted {
        let response = api.server.send("GET", "/subjects", &[accept], "").await;
        assert!(response.head.contains(&format!("content-type: {media_type}")), "{accept}");
    }
    let body = schema(&[]).to_string();
    let cases = [
        ("accept: text/html", body.as_str(), 406),
        ("content-type: text/plain", &body, 415),
        ("content-type: application/vnd.schemaregistry.v1+json; charset=utf-8", &body, 200),
        ("content-type: application/octet-stream", &body, 200),
        ("x: y", "{", 400),
        ("x: y", "", 400),
        ("x: y", r#"{"schema":{}}"#, 422),
    ];
    for (header, body, status) in cases {
        let response = api.server.send("POST", "/subjects/s/versions", &[header], body).await;
        assert_eq!(response.status, status, "{header} {body}: {}", response.body);
    }
    api.fails("GET /subjects?limit=many", 400).await;
    api.fails("GET /subjects/%ff/versions", 400).await;
}

#[tokio::test]
async fn schemas_are_found_by_id_and_guid() {
    let api = Api::start().await;
    let registered = api.extended("POST", "/subjects/a/versions", &schema(&["x"])).await;
    assert_eq!((&registered["id"], &registered["version"]), (&json!(1), &json!(1)));
    assert_eq!(api.register("b", schema(&["x"])).await, 1);
    assert_eq!(api.register("b", schema(&["y"])).await, 2);
    assert_eq!(api.register(":.c:a", schema(&["x"])).await, 1);
    api.delete("/subjects/a").await;

    assert_eq!(api.get("/schemas/ids/1").await, schema(&["x"]));
    assert_eq!(api.get("/schemas/ids/1?fetchMaxId=true").await["maxId"], 2);
    assert_eq!(api.get("/schemas/ids/2/schema").await["fields"][0]["name"], "y");
    assert_eq!(api.get("/schemas/ids/1/subjects").await, json!(["b"]));
    assert_eq!(api.get("/schemas/ids/1/subjects?deleted=True").await, json!(["a", "b"]));
    assert_eq!(api.get("/schemas/ids/1/versions").await, json!([{ "subject": "b", "version": 1 }]));

    let guid = format!("/schemas/guids/{}", registered["guid"].as_str().unwrap());
    assert_eq!(api.extended("GET", &guid, &Value::Null).await["guid"], registered["guid"]);
    let ids = json!([{ "context": ".", "id": 1 }, { "context": ".c", "id": 1 }]);
    assert_eq!(api.get(&format!("{guid}/ids")).await, ids);
    for path in ["ids/3", "ids/x", "ids/3/schema", "ids/3/subjects", "ids/3/versions", "guids/1"] {
        api.fails(&format!("GET /schemas/{path}"), 40403).await;
    }
}

#[tokio::test]
async fn lists_are_filtered_and_paged() {
    let api = Api::start().await;
    let rules = json!({ "domainRules": [{ "name": "r", "type": "CEL" }] });
    api.register("ab", schema(&[])).await;
    api.register("ab", with(schema(&["x"]), "ruleSet", rules)).await;
    for subject in ["ac", "b", ":.c:ad"] {
        api.register(subject, schema(&[])).await;
    }
    api.delete("/subjects/ac").await;
    let subjects = [
        ("", json!([":.c:ad", "ab", "b"])),
        ("subjectPrefix=", json!(["ab", "b"])),
        ("subjectPrefix=a&deleted=true", json!(["ab", "ac"])),
        ("subjectPrefix=:*:a", json!([":.c:ad", "ab"])),
        ("subjectPrefix=:.c:", json!([":.c:ad"])),
        ("deletedOnly=true", json!(["ac"])),
        ("offset=1&limit=1", json!(["ab"])),
        ("offset=2&limit=-1", json!(["b"])),
        ("limit=0", json!([":.c:ad", "ab", "b"])),
    ];
    for (query, expected) in subjects {
        assert_eq!(api.get(&format!("/subjects?{query}")).await, expected, "{query}");
    }
    let schemas = [
        ("subjectPrefix=a", "ab1 ab2"),
        ("subjectPrefix=a&deleted=true&latestOnly=true", "ab2 ac1"),
        ("ruleType=CEL", "ab2"),
        ("offset=2&limit=5", "ab2 b1"),
    ];
    for (query, expected) in schemas {
        let found = api.get(&format!("/schemas?{query}")).await;
        let name =
            |item: &Value| format!("{}{}", item["subject"].as_str().unwrap(), item["version"]);
        let names: Vec<_> = found.as_array().unwrap().iter().map(name).collect();
        assert_eq!(names.join(" "), expected, "{query}");
    }
}

#[tokio::test]
async fn a_list_of_several_chunks_is_one_array() {
    let api = Api::start().await;
    let large = json!({ "type": "fixed", "name": "F", "size": 1, "doc": "x".repeat(70_000) });
    for subject in ["a", "b", "c"] {
        api.register(subject, json!({ "schema": large.to_string() })).await;
    }
    assert_eq!(api.get("/schemas").await.as_array().unwrap().len(), 3);
}

#[tokio::test]
async fn only_live_ids_are_served_from_a_stale_state() {
    let api = Api::start().await;
    api.register("a", schema(&[])).await;
    api.register("deleted", schema(&["x"])).await;
    api.delete("/subjects/deleted").await;
    api.fixture.store.lag();
    api.register("b", schema(&[])).await;
    assert_eq!(api.register("b", schema(&["y"])).await, 3);
    assert_eq!(api.get("/schemas/ids/3").await, schema(&["y"]));
    assert_eq!(api.get("/schemas/ids/1/subjects").await, json!(["a", "b"]));

    api.fixture.store.set_outage(true);
    assert_eq!(api.get("/schemas/ids/1").await, schema(&[]));
    assert!(api.fixture.catalog.state_with_id("", 1).await.is_ok());
    assert!(api.fixture.catalog.state_with_id("", 2).await.is_err());
    for path in ["/schemas/ids/2", "/schemas/ids/3", "/subjects", "/config"] {
        api.fails(&format!("GET {path}"), 50001).await;
    }
    api.rejects("POST /subjects/a/versions", schema(&[]), 50001).await;

    // This node does not know yet that the ID has a second subject.
    api.fixture.store.set_outage(false);
    api.fixture.host.deny(Operation::Read, "a");
    assert_eq!(api.get("/schemas/ids/1").await, schema(&[]));
}

#[tokio::test]
async fn a_mirrored_schema_is_served_as_it_is_stored() {
    let api = Api::start().await;
    let key = r#"{"keytype":"SCHEMA","subject":"s","version":3,"magic":1}"#.into();
    let value = Some(r#"{"id":9,"schema":"{ \"type\": \"int\" }"}"#.into());
    api.fixture.store.load(&[crate::store::Entry { key, value }]);
    let stored = json!({ "subject": "s", "version": 3, "id": 9, "schema": r#"{ "type": "int" }"# });
    let found = api.ok("POST /subjects/s", json!({ "schema": "\"int\"" })).await;
    assert_eq!(found, with(stored, "guid", found["guid"].clone()));
}
