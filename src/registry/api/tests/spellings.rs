//! Schemas in the spellings that Java's serializers send.

use super::*;
use crate::catalog::Catalog;

const SHORT: &str = "message Order { map<string, string> tags = 1;
    message Paid { int64 cents = 1; } message Refunded { int64 refund_cents = 1; } }";
const SPELLED_OUT: &str = "message Order { repeated TagsEntry tags = 1;
    message TagsEntry { option map_entry = true; string key = 1; string value = 2; }
    message Paid { int64 cents = 1; } message Refunded { int64 refund_cents = 1; } }";
/// What release 0.2.0 stored for both.
const STORED: &str = "syntax = \"proto3\";\n\nmessage Order {\n  map<string, string> tags = 1;\n\n  \
    message Paid {\n    int64 cents = 1;\n  }\n\n  \
    message Refunded {\n    int64 refund_cents = 1;\n  }\n}\n";

fn proto(declarations: &str) -> Value {
    json!({ "schemaType": "PROTOBUF", "schema": format!("syntax = \"proto3\"; {declarations}") })
}

impl Api {
    /// A registry with [`STORED`] as ID 1 of the subject `s`.
    async fn upgraded(counts_map_entries: bool) -> Self {
        let Fixture { host, store, .. } = Fixture::new();
        let key = r#"{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}"#.into();
        let value = json!({ "id": 1, "schemaType": "PROTOBUF", "schema": STORED, "ottlaForm": "canonical" });
        store.load(&[crate::store::Entry { key, value: Some(value.to_string().into()) }]);
        let catalog = Catalog::new(host.clone(), store.clone(), counts_map_entries);
        let fixture = Fixture { catalog, host, store };
        let routes = crate::api::routes(fixture.guard(), (), fixture.catalog.clone());
        Self { server: serve(routes).await, fixture }
    }

    /// The type of a record with the message indexes [0, 1].
    async fn second_nested(&self, id: i32) -> String {
        let catalog = &self.fixture.catalog;
        let state = catalog.latest().await.unwrap();
        let schema = catalog.parsed(&state, state.schema("", id).unwrap()).await.unwrap();
        schema.record_name(&[4, 0, 2]).unwrap()
    }
}

#[tokio::test]
async fn the_two_spellings_of_a_map_have_their_own_ids_and_indexes() {
    let api = Api::upgraded(false).await;
    assert_eq!(api.register("s", proto(SHORT)).await, 1);
    api.rejects("POST /subjects/s", proto(SPELLED_OUT), 40403).await;
    assert_eq!(api.register("s", proto(SPELLED_OUT)).await, 2);
    assert_eq!(api.get("/schemas/ids/1").await["schema"], STORED);
    assert_eq!(api.second_nested(1).await, "Order.Refunded");
    assert_eq!(api.second_nested(2).await, "Order.Paid");

    // Only a client that normalizes leaves the entry out of its indexes.
    assert_eq!(api.ok("POST /subjects/s?normalize=true", proto(SPELLED_OUT)).await["id"], 1);
    api.ok("PUT /config/s", json!({ "normalize": true })).await;
    assert_eq!(api.ok("POST /subjects/s", proto(SPELLED_OUT)).await["id"], 2);
}

#[tokio::test]
async fn a_setting_restores_the_released_indexes_for_every_client() {
    let api = Api::upgraded(true).await;
    assert_eq!(api.second_nested(1).await, "Order.Paid");
    let served = api.get("/schemas/ids/1").await["schema"].take();
    let parsed = ottla_schema::format::Schema::parse(
        ottla_schema::format::Format::Protobuf,
        served.as_str().unwrap(),
        &[],
    );
    assert_eq!(parsed.unwrap().record_name(&[4, 0, 2]).unwrap(), "Order.Paid");
    assert_eq!(api.get("/schemas").await[0]["schema"], served);
    assert_eq!(api.get("/subjects/s/versions/1").await["schema"], served);
    let serialized = api.get("/schemas/ids/1?format=serialized").await["schema"].take();
    let as_served = [&served, &serialized].map(|text| with(proto(""), "schema", text.clone()));
    for request in [proto(SHORT), proto(SPELLED_OUT)].into_iter().chain(as_served) {
        let registered = api.extended("POST", "/subjects/s/versions", &request).await;
        // A client that sends a descriptor may be unable to parse a text.
        let expected = if request["schema"] == serialized { &serialized } else { &served };
        assert_eq!((&registered["id"], &registered["schema"]), (&json!(1), expected));
    }
    // Its messages have other indexes than those of ID 1.
    let map_last = "message Order { message Paid { int64 cents = 1; }
        message Refunded { int64 refund_cents = 1; } map<string, string> tags = 1; }";
    assert_eq!(api.register("s", proto(map_last)).await, 2);
}

#[tokio::test]
async fn a_protobuf_schema_is_found_after_java_has_reprinted_it() {
    let api = Api::start().await;
    let cases = [
        [
            "message Cart { message Line { int32 n = 1; } map<string, Line> lines = 1; }",
            "message Cart { map<string, Line> lines = 1; message Line { int32 n = 1; } }",
        ],
        [
            "message Cart { message Line { int32 n = 1; } map<string, Line> lines = 1; }",
            "message Cart { repeated .Cart.LinesEntry lines = 1; message Line { int32 n = 1; }
                message LinesEntry { option map_entry = true; string key = 1; .Cart.Line value = 2; } }",
        ],
        [
            "message One { oneof k { int32 a = 1; int32 b = 2; } string s = 3; }",
            "message One { string s = 3; oneof k { int32 a = 1; int32 b = 2; } }",
        ],
    ];
    for (number, [written, reprinted]) in cases.into_iter().enumerate() {
        for normalize in [false, true] {
            let subject = format!("/subjects/s{number}{normalize}");
            let register = format!("POST {subject}/versions?normalize={normalize}");
            let id = api.ok(&register, proto(written)).await["id"].take();
            let look_up = format!("POST {subject}?normalize={normalize}");
            assert_eq!(api.ok(&look_up, proto(reprinted)).await["id"], id);
            assert_eq!(api.ok(&register, proto(reprinted)).await["id"], id);
            assert_eq!(api.get(&format!("{subject}/versions")).await, json!([1]));
        }
    }
    let reordered = "message One { string s = 3; oneof k { int32 b = 2; int32 a = 1; } }";
    api.rejects("POST /subjects/s2false", proto(reordered), 40403).await;
}

#[tokio::test]
async fn an_avro_schema_is_found_with_its_references_defined_in_place() {
    let api = Api::start().await;
    let outer = |inner: Value| {
        let fields = json!([{ "name": "a", "type": inner }]);
        json!({ "schema": json!({ "type": "record", "name": "W", "fields": fields }).to_string() })
    };
    let inner = |fields| serde_json::from_str::<Value>(&text(fields)).unwrap();
    api.register("a", schema(&["x"])).await;
    let references = json!([{ "name": "R", "subject": "a", "version": 1 }]);
    let id = api.register("w", with(outer(json!("R")), "references", references)).await;
    for query in ["", "?normalize=true"] {
        let found = api.ok(&format!("POST /subjects/w{query}"), outer(inner(&["x"]))).await;
        assert_eq!((&found["id"], &found["version"]), (&id, &json!(1)));
    }
    assert_eq!(api.register("w", outer(inner(&["x"]))).await, id);
    assert_eq!(api.get("/subjects/w/versions").await, json!([1]));
    api.rejects("POST /subjects/w", outer(inner(&["y"])), 40403).await;
    api.delete("/subjects/w").await;
    assert_ne!(api.register("w", outer(inner(&["x"]))).await, id);
}
