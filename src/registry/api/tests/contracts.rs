//! Tags, reserved fields and the validation of rules.

use super::*;

const POST: &str = "POST /subjects/s/versions";

fn tags(kind: &str, path: &str, tags: &[&str]) -> Value {
    json!([{ "schemaEntity": { "entityPath": path, "entityType": kind }, "tags": tags }])
}

#[tokio::test]
async fn tags_are_added_propagated_and_removed() {
    let api = Api::start().await;
    let latest = "/subjects/s/versions/latest/schema";
    let tagged = with(schema(&["x"]), "schemaTagsToAdd", tags("sr_field", "R.x", &["PII", "B"]));
    for _ in 0..2 {
        assert_eq!(api.register("s", tagged.clone()).await, 1);
    }
    assert_eq!(api.get(latest).await["fields"][0]["confluent:tags"], json!(["PII", "B"]));
    assert_eq!(api.ok("POST /subjects/s", tagged).await["id"], 1);

    api.register("s", json!({ "schemaTagsToAdd": tags("sr_record", "R", &["A"]) })).await;
    let next = with(schema(&["y", "x"]), "propagateSchemaTags", json!(true));
    api.register("s", with(next, "schemaTagsToRemove", tags("sr_field", "R.x", &["B"]))).await;
    let stored = api.get(latest).await;
    assert_eq!(stored["confluent:tags"], json!(["A"]));
    assert_eq!(stored["fields"][0].get("confluent:tags"), None);
    assert_eq!(stored["fields"][1]["confluent:tags"], json!(["PII"]));
    api.register("s", json!({ "schemaTagsToRemove": tags("sr_record", "R", &["A"]) })).await;
    assert_eq!(api.get(latest).await.get("confluent:tags"), None);

    let inner = json!({ "schema": text(&["x"]).replace("\"R\"", "\"a.b.R\"") });
    for path in ["a.b.R.x", "R.x"] {
        let body = with(inner.clone(), "schemaTagsToAdd", tags("sr_field", path, &["PII"]));
        assert_eq!(api.register("t", body).await, 5);
    }
}

#[tokio::test]
async fn tags_that_cannot_be_applied_are_rejected() {
    let api = Api::start().await;
    let json = json!({ "schemaType": "JSON", "schema": r#"{"confluent:tags":["A"]}"# });
    for (body, edit, code) in [
        (schema(&["x"]), tags("sr_field", "R.y", &["A"]), 42201),
        (schema(&["x"]), tags("sr_record", "other.R", &["A"]), 42201),
        (schema(&["x"]), tags("sr_enum", "R", &["A"]), 422),
        (json.clone(), tags("sr_record", "object", &["A"]), 42201),
    ] {
        api.rejects(POST, with(body, "schemaTagsToAdd", edit), code).await;
    }
    let propagating = with(json, "propagateSchemaTags", json!(true));
    api.register("s", propagating.clone()).await;
    api.rejects(POST, with(propagating, "schema", json!("{}")), 42201).await;
}

#[tokio::test]
async fn validate_fields_enforces_reserved_names() {
    let api = Api::start().await;
    let reserving = |body, names: &str| {
        with(body, "metadata", json!({ "properties": { "confluent:reserved": names } }))
    };
    let json = json!({ "schemaType": "JSON", "schema": r#"{"properties":{"x":{}}}"# });
    let proto = "syntax = \"proto3\"; message M { int32 x = 1; }";
    let proto = json!({ "schemaType": "PROTOBUF", "schema": proto });
    api.ok("PUT /config/s", json!({ "validateFields": true })).await;
    api.register("unchecked", reserving(schema(&["x"]), "x")).await;
    for body in [schema(&["x"]), json, proto] {
        let message = api.rejects(POST, reserving(body, "w, x"), 409).await;
        assert!(message.contains("RESERVED_FIELD_USED"), "{message}");
    }
    api.register("s", reserving(schema(&["y"]), "w, x")).await;
    assert!(api.rejects(POST, schema(&["w"]), 409).await.contains("RESERVED_FIELD_USED"));
    let message = api.rejects(POST, reserving(schema(&["y"]), "w"), 409).await;
    assert!(message.contains("RESERVED_FIELD_REMOVED"), "{message}");
}

#[tokio::test]
async fn validate_rules_selects_the_checks() {
    let api = Api::start().await;
    let ruled = |rules: Value| with(schema(&[]), "ruleSet", json!({ "domainRules": rules }));
    let valid = json!({ "name": "r", "type": "CEL", "mode": "WRITE" });
    api.ok("PUT /config/s", json!({ "validateRules": true })).await;
    api.register("s", ruled(json!([valid]))).await;
    for (name, value) in [
        ("name", json!("a b")),
        ("type", Value::Null),
        ("kind", json!("CHECK")),
        ("mode", json!("UPGRADE")),
        ("onFailure", json!("ERROR,NONE")),
    ] {
        let body = ruled(json!([with(valid.clone(), name, value)]));
        api.rejects(POST, body.clone(), 42210).await;
        api.register("default", body).await;
    }
    api.ok("PUT /config/s", json!({ "validateRules": false })).await;
    api.register("s", ruled(json!([valid, valid]))).await;
}
