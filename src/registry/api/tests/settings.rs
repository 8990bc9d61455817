//! Configs, modes and contexts.

use super::*;

#[tokio::test]
async fn configs_are_merged_and_inherited() {
    let api = Api::start().await;
    let level = |name: &str| json!({ "compatibilityLevel": name });
    assert_eq!(api.get("/config").await, level("BACKWARD"));
    let echo = api.ok("PUT /config", json!({ "compatibility": "full" })).await;
    assert_eq!(echo, json!({ "compatibility": "FULL" }));
    api.rejects("PUT /config", json!({ "compatibility": "SOME" }), 42203).await;
    api.fails("GET /config/s", 40408).await;
    api.fails("DELETE /config/s", 40401).await;
    assert_eq!(api.get("/config/:.c:s?defaultToGlobal=true").await, level("FULL"));
    api.ok("PUT /contexts/.c/config", json!({ "compatibility": "FORWARD" })).await;
    assert_eq!(api.get("/config/:.c:s?defaultToGlobal=true").await, level("FORWARD"));

    api.ok("PUT /config/s", json!({ "compatibility": "NONE" })).await;
    api.ok("PUT /config/s", json!({ "normalize": true })).await;
    let merged = with(level("NONE"), "normalize", json!(true));
    assert_eq!(api.get("/config/s").await, merged);
    assert_eq!(api.delete("/config/s").await, merged);
    assert_eq!(api.delete("/config").await, level("FULL"));
    assert_eq!(api.get("/config/s?defaultToGlobal=true").await, level("BACKWARD"));
}

#[tokio::test]
async fn a_config_supplies_default_and_overriding_contracts() {
    let api = Api::start().await;
    let rule = |name: &str, expr: &str| json!({ "name": name, "expr": expr, "disabled": false });
    let config = json!({
        "defaultMetadata": { "properties": { "a": "default", "b": "default" } },
        "overrideMetadata": { "properties": { "c": "override" } },
        "defaultRuleSet": { "domainRules": [rule("x", "default")] },
        "overrideRuleSet": { "domainRules": [rule("y", "override")] },
    });
    assert_eq!(api.ok("PUT /config", config.clone()).await, config);
    let own = json!({
        "schema": text(&[]),
        "metadata": { "properties": { "b": "own", "c": "own" } },
        "ruleSet": { "domainRules": [rule("y", "own")], "migrationRules": null },
    });
    api.register("s", own.clone()).await;
    let stored = api.ok("POST /subjects/s", own).await;
    let properties = json!({ "a": "default", "b": "own", "c": "override" });
    assert_eq!(stored["metadata"]["properties"], properties);
    let rules = json!({ "domainRules": [rule("x", "default"), rule("y", "override")] });
    assert_eq!(stored["ruleSet"], rules);
}

#[tokio::test]
async fn an_alias_stands_for_its_target() {
    let api = Api::start().await;
    api.ok("PUT /config/old", json!({ "alias": "new" })).await;
    api.register("old", schema(&[])).await;
    assert_eq!(api.get("/subjects").await, json!(["new"]));
    assert_eq!(api.get("/subjects/old/versions/1").await["subject"], "new");
    api.fixture.host.deny(Operation::Read, "new");
    api.fails("GET /subjects/old/versions/1", 40301).await;
    api.ok("PUT /config/old", json!({ "alias": "" })).await;
    api.fails("GET /subjects/old/versions/1", 40401).await;
}

#[tokio::test]
async fn read_only_modes_reject_changes_but_return_known_schemas() {
    let api = Api::start().await;
    let mode = |name: &str| json!({ "mode": name });
    api.register("s", schema(&[])).await;
    assert_eq!(api.get("/mode").await, mode("READWRITE"));
    api.fails("GET /mode/s", 40409).await;
    api.fails("DELETE /mode/s", 40401).await;
    api.rejects("PUT /mode", mode("WRITEONLY"), 42204).await;
    assert_eq!(api.ok("PUT /mode", mode("READONLY")).await, mode("READONLY"));
    assert_eq!(api.get("/mode/s?defaultToGlobal=true").await, mode("READONLY"));
    assert_eq!(api.register("s", schema(&[])).await, 1);
    api.rejects("POST /subjects/s/versions", schema(&["x"]), 42205).await;
    api.rejects("PUT /config/s", json!({ "compatibility": "NONE" }), 42205).await;
    api.fails("DELETE /subjects/s", 42205).await;
    api.fails("DELETE /subjects/s/versions/1", 42205).await;

    api.ok("PUT /mode/s", mode("READWRITE")).await;
    api.register("s", schema(&["x"])).await;
    api.ok("PUT /mode", mode("READONLY_OVERRIDE")).await;
    api.rejects("POST /subjects/s/versions", schema(&["y"]), 42205).await;
    assert_eq!(api.delete("/mode/s").await, mode("READWRITE"));
    assert_eq!(api.delete("/mode").await, mode("READONLY_OVERRIDE"));
    api.register("s", schema(&["y"])).await;
}

#[tokio::test]
async fn import_mode_takes_explicit_ids_and_versions() {
    let api = Api::start().await;
    let import = json!({ "mode": "IMPORT" });
    let exact =
        |text: &str, id: i32, version: i32| json!({ "schema": text, "id": id, "version": version });
    api.register("s", schema(&[])).await;
    api.ok("PUT /mode/empty", import.clone()).await;
    api.rejects("PUT /mode", import.clone(), 42205).await;
    api.rejects("PUT /mode/s", import.clone(), 42205).await;
    api.ok("PUT /mode?force=true", import).await;

    assert_eq!(api.register("s", exact("\"int\"", 100, 7)).await, 100);
    assert_eq!(api.register("s", exact("\"long\"", 50, 3)).await, 50);
    assert_eq!(api.register("t", exact("\"int\"", 100, -1)).await, 100);
    assert_eq!(api.get("/subjects/s/versions").await, json!([1, 3, 7]));
    for body in [schema(&["x"]), exact("\"float\"", 100, 8), exact("\"float\"", 101, 7)] {
        api.rejects("POST /subjects/s/versions", body, 42205).await;
    }
    api.ok("PUT /mode", json!({ "mode": "READWRITE" })).await;
    assert_eq!(api.register("s", json!({ "schema": "\"double\"" })).await, 101);
    assert_eq!(api.get("/subjects/s/versions/latest").await["version"], 8);
}

#[tokio::test]
async fn contexts_have_their_own_subjects_and_ids() {
    let api = Api::start().await;
    api.register("base", schema(&["default"])).await;
    assert_eq!(api.ok("POST /contexts/.c/subjects/base/versions", schema(&["c"])).await["id"], 1);
    assert_eq!(api.register(":.c:user", referring("base", 1)).await, 2);
    assert_eq!(api.get("/contexts").await, json!([".", ".c"]));
    assert_eq!(api.get("/contexts/.c/subjects").await, json!([":.c:base", ":.c:user"]));
    assert_eq!(api.get("/subjects/:.:base/versions/1").await["subject"], "base");
    assert_eq!(api.get("/schemas/ids/1?subject=base").await, schema(&["default"]));
    for path in ["/contexts/c/schemas/ids/1", "/schemas/ids/1?subject=:.c:"] {
        assert_eq!(api.get(path).await, schema(&["c"]));
    }
    api.fails("GET /schemas/ids/2", 40403).await;
    let resolved = api.get("/schemas/ids/2/schema?subject=user&format=resolved").await;
    assert_eq!(resolved["items"]["fields"][0]["name"], "c");

    api.fails("DELETE /contexts/.c", 42211).await;
    api.fails("DELETE /contexts/:.:", 42205).await;
    for path in ["user", "user?permanent=true", "base", "base?permanent=true"] {
        api.delete(&format!("/contexts/.c/subjects/{path}")).await;
    }
    assert_eq!(api.call("DELETE /contexts/.c", Value::Null).await.0, 204);
    assert_eq!(api.get("/contexts").await, json!(["."]));
    assert_eq!(api.register(":.c:base", schema(&[])).await, 3);
}

#[tokio::test]
async fn a_setting_is_stored_cleared_or_rejected() {
    let api = Api::start().await;
    let all = json!({
        "alias": "t", "normalize": true, "validateFields": true, "validateRules": true,
        "validateNewSchemas": false, "compatibilityPolicy": "LENIENT", "compatibilityGroup": "g",
        "defaultMetadata": {}, "overrideMetadata": {}, "defaultRuleSet": {}, "overrideRuleSet": {},
    });
    assert_eq!(api.ok("PUT /config/s", all.clone()).await, all);
    let mut expected = with(all.clone(), "compatibilityLevel", json!("BACKWARD"));
    api.ok("PUT /config/s", json!({ "compatibility": "FULL" })).await;
    api.fixture
        .catalog
        .set_level(&crate::tests::support::caller(), "s".into(), None)
        .await
        .unwrap();
    assert_eq!(api.get("/config/s").await, expected);
    api.ok("PUT /config/s", json!({ "compatibility": "FULL" })).await;
    for name in
        ["compatibility"].into_iter().chain(all.as_object().unwrap().keys().map(|name| &**name))
    {
        api.ok("PUT /config/s", json!({ name: null })).await;
        expected.as_object_mut().unwrap().remove(name);
        assert_eq!(api.get("/config/s").await, expected, "{name}");
    }

    let length = api.fixture.store.log().len();
    for (path, body, code) in [
        ("/s", json!({ "normalise": true }), 422),
        ("/s", json!({ "normalize": "yes" }), 422),
        ("/s", json!({ "defaultMetadata": { "owner": "a" } }), 422),
        ("/s", json!({ "overrideRuleSet": { "domainRule": [{ "name": "a" }] } }), 422),
        ("/s", json!({ "defaultRuleSet": { "domainRules": [{ "name": "a", "exp": "b" }] } }), 422),
        ("/s", json!({ "compatibilityPolicy": "LOGICAL" }), 42203),
        ("/s", json!({ "ottlaMatchConfluent": true }), 422),
        ("", json!({ "alias": "s" }), 422),
    ] {
        api.rejects(&format!("PUT /config{path}"), body, code).await;
    }
    api.rejects("PUT /mode/s", json!({ "mode": "IMPORT", "force": true }), 422).await;
    assert_eq!(api.fixture.store.log().len(), length);
    let metadata = json!({ "tags": {}, "properties": { "a": null }, "sensitive": null });
    let rules = json!({ "domainRules": [{ "name": "a", "tags": [], "disabled": false }] });
    api.ok("PUT /config/s", json!({ "defaultMetadata": metadata, "defaultRuleSet": rules })).await;
}

#[tokio::test]
async fn the_lenient_policy_lets_an_open_json_schema_gain_optional_properties() {
    let api = Api::start().await;
    let object = |properties: &Value, required: &[&str]| {
        let text = json!({ "type": "object", "properties": properties, "required": required });
        json!({ "schemaType": "JSON", "schema": text.to_string() })
    };
    let first = json!({ "a": { "type": ["object", "null"] } });
    let added = with(first.clone(), "b", json!({ "type": "string" }));
    let nested = json!({ "a": { "anyOf": [{ "type": "null" }, { "type": "object", "properties": added }] } });
    api.register("s", object(&first, &["a"])).await;
    let post = "POST /subjects/s/versions";
    api.rejects(post, object(&added, &["a"]), 409).await;
    api.ok("PUT /config", json!({ "compatibilityPolicy": "lenient", "compatibility": "FULL" }))
        .await;
    api.rejects(post, object(&added, &["a", "b"]), 409).await;
    api.rejects(post, object(&json!({ "a": { "type": "string" } }), &["a"]), 409).await;
    for properties in [added, nested, first] {
        api.register("s", object(&properties, &["a"])).await;
    }
    api.ok("PUT /config/s", json!({ "compatibilityPolicy": "STRICT" })).await;
    api.rejects(post, object(&json!({ "c": { "type": "null" } }), &["a"]), 409).await;
}

#[tokio::test]
async fn contexts_can_inherit_as_in_confluent() {
    let api = Api::start().await;
    let (int, string) = (json!({ "schema": "\"int\"" }), json!({ "schema": "\"string\"" }));
    api.ok("PUT /config", json!({ "compatibility": "NONE" })).await;
    api.register(":.c:released", int.clone()).await;
    api.register(":.c:released", string.clone()).await;

    api.ok("PUT /config", json!({ "ottlaMatchConfluent": true })).await;
    assert_eq!(api.get("/config").await["ottlaMatchConfluent"], true);
    let inherited = api.get("/config/s?defaultToGlobal=true").await;
    assert_eq!(inherited, json!({ "compatibilityLevel": "NONE" }));
    api.ok("PUT /mode", json!({ "mode": "IMPORT" })).await;
    api.register(":.c:s", int).await;
    api.rejects("POST /subjects/:.c:s/versions", string.clone(), 40901).await;
    api.ok("PUT /config/:.__GLOBAL:", json!({ "compatibility": "NONE" })).await;
    api.register(":.c:s", string).await;
    api.ok("PUT /mode/:.__GLOBAL:", json!({ "mode": "READONLY" })).await;
    api.rejects("POST /subjects/:.c:s/versions", schema(&[]), 42205).await;
}

#[tokio::test]
async fn deletions_and_lookups_can_be_as_in_confluent() {
    let api = Api::start().await;
    api.ok("PUT /config", json!({ "ottlaMatchConfluent": true })).await;
    for subject in ["s", "t"] {
        api.register(subject, json!({ "schema": "\"int\"" })).await;
    }
    let expected = json!({
        "subject": "s", "version": 1, "guid": "ef524ea1-b91e-7317-3d93-8ade36c1db32",
        "schemaType": "AVRO", "schema": "\"int\"", "ts": 1_000,
    });
    assert_eq!(api.get("/schemas/ids/1").await, expected);
    assert_eq!(api.get("/schemas/ids/1?subject=t").await["subject"], "t");
    api.fixture.host.deny(Operation::Read, "t");
    assert_eq!(api.get("/schemas/ids/1?subject=t").await["subject"], "s");

    api.ok("PUT /config/s", json!({ "compatibility": "FULL" })).await;
    api.delete("/subjects/s").await;
    assert_eq!(api.get("/config/s").await["compatibilityLevel"], "FULL");
    api.delete("/subjects/s?permanent=true").await;
    api.fails("GET /config/s", 40408).await;
}
