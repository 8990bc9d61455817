//! Registration, lookup, compatibility, references and deletion.

use super::*;

#[tokio::test]
async fn versions_are_registered_once_and_read_back() {
    let api = Api::start().await;
    assert_eq!(api.ok("POST /subjects/a%2Fb/versions", schema(&[])).await, json!({ "id": 1 }));
    assert_eq!(api.register("a%2Fb", schema(&["x"])).await, 2);
    let respelled = format!("\u{feff}{}\r\n", text(&[]).replace(',', " ,\r\n\t"));
    assert_eq!(api.register("a%2Fb", json!({ "schema": respelled })).await, 1);
    assert_eq!(api.fixture.store.log().len(), 2);

    assert_eq!(api.get("/subjects/a%2Fb/versions").await, json!([1, 2]));
    assert_eq!(api.get("/subjects/a%2Fb/versions?offset=1").await, json!([2]));
    let latest = json!({ "subject": "a/b", "version": 2, "id": 2, "schema": text(&["x"]) });
    let guid = api.extended("GET", "/schemas/ids/2", &Value::Null).await["guid"].take();
    let latest = with(latest, "guid", guid);
    for version in ["2", "latest", "-1"] {
        assert_eq!(api.get(&format!("/subjects/a%2Fb/versions/{version}")).await, latest);
    }
    assert_eq!(api.get("/subjects/a%2Fb/versions/1/schema").await["name"], "R");
    assert_eq!(api.ok("POST /subjects/a%2Fb", schema(&["x"])).await, latest);

    api.rejects("POST /subjects/a%2Fb", schema(&["y"]), 40403).await;
    api.rejects("POST /subjects/none", schema(&[]), 40401).await;
    api.fails("GET /subjects/none/versions", 40401).await;
    api.fails("GET /subjects/none/versions/1", 40401).await;
    api.fails("GET /subjects/a%2Fb/versions/3", 40402).await;
    for version in ["0", "-2", "x", "2147483648"] {
        api.fails(&format!("GET /subjects/a%2Fb/versions/{version}"), 42202).await;
    }
}

#[tokio::test]
async fn invalid_registrations_write_nothing() {
    let api = Api::start().await;
    let post = "POST /subjects/s/versions";
    let message = api.rejects(post, json!({ "schema": "{\n  \"type\": }" }), 42201).await;
    assert!(message.contains("line 2, column"), "{message}");
    let large = json!({ "properties": { "p": "x".repeat(300_000) } });
    let twice = json!({ "domainRules": [{ "name": "r" }, { "name": "r" }] });
    let cases = [
        (json!({}), 42201),
        (with(schema(&[]), "schemaType", json!("THRIFT")), 42201),
        (with(schema(&[]), "version", json!(2)), 42201),
        (referring("missing", 1), 42201),
        (with(schema(&[]), "id", json!(5)), 42205),
        (json!({ "schema": " ".repeat(3 << 20) }), 42209),
        (with(schema(&[]), "metadata", large), 42209),
        (with(schema(&[]), "ruleSet", twice), 42210),
    ];
    for (body, code) in cases {
        api.rejects(post, body, code).await;
    }
    for subject in ["a%0Ab", ":.c:", ":.a%20b:c", ":*:a", "__GLOBAL", &"x".repeat(1_025)] {
        api.rejects(&format!("POST /subjects/{subject}/versions"), schema(&[]), 42208).await;
    }
    assert_eq!(api.fixture.store.log(), []);
}

#[tokio::test]
async fn incompatibilities_name_the_rule_and_the_path() {
    let api = Api::start().await;
    let required = json!({ "schema": text(&["x"]).replace(r#","default":0"#, "") });
    let check = "POST /compatibility/subjects/s/versions";
    assert_eq!(api.ok(check, required.clone()).await, json!({ "is_compatible": true }));
    let latest = api.ok(&format!("{check}/latest"), required.clone()).await;
    assert_eq!(latest, json!({ "is_compatible": true }));
    api.rejects(&format!("{check}/1"), required.clone(), 40402).await;
    api.register("s", schema(&[])).await;

    let message = api.rejects("POST /subjects/s/versions", required.clone(), 409).await;
    assert!(message.contains("READER_FIELD_MISSING_DEFAULT_VALUE at /fields/0"), "{message}");
    assert!(message.contains("BACKWARD; reader: the new schema, writer: version 1"), "{message}");
    let verbose = api.ok(&format!("{check}?verbose=true"), required.clone()).await;
    assert_eq!(verbose["is_compatible"], false);
    assert!(message.ends_with(verbose["messages"][0].as_str().unwrap()));

    api.register("s", schema(&["x"])).await;
    for (version, verdict) in [("/1", false), ("/latest", true), ("", true)] {
        let response = api.ok(&format!("{check}{version}"), required.clone()).await;
        assert_eq!(response, json!({ "is_compatible": verdict }), "{version}");
    }
    api.rejects(&format!("{check}/3"), required, 40402).await;
    api.rejects(check, json!({ "schema": "?" }), 42201).await;
    for invalid in [json!({ "schema": "?" }), referring("missing", 1)] {
        let verdict = api.ok(&format!("{check}/latest?verbose=true"), invalid).await;
        assert_eq!(verdict["is_compatible"], false);
        assert!(verdict["messages"][0].as_str().unwrap().starts_with("Invalid schema: "));
    }
}

#[tokio::test]
async fn normalization_is_chosen_by_request_or_config() {
    let api = Api::start().await;
    let json = |text: &str| json!({ "schemaType": "JSON", "schema": text });
    let first = json(r#"{"type":"string","title":"t"}"#);
    let second = json(r#"{"title":"t","type":"string"}"#);
    assert_eq!(api.register("plain", first.clone()).await, 1);
    assert_eq!(api.get("/schemas/ids/1").await["schemaType"], "JSON");
    api.rejects("POST /subjects/plain", second.clone(), 40403).await;
    assert_eq!(api.ok("POST /subjects/plain?normalize=true", second.clone()).await["id"], 1);

    let id = api.ok("POST /subjects/a/versions?normalize=true", second).await["id"].take();
    api.ok("PUT /config/b", json!({ "normalize": true })).await;
    assert_eq!(api.register("b", first).await, id);
}

#[tokio::test]
async fn deletion_is_soft_first_and_then_permanent() {
    let api = Api::start().await;
    for field in ["a", "b", "c"] {
        api.register("s", schema(&[field])).await;
    }
    api.ok("PUT /config/s", json!({ "compatibility": "FULL" })).await;
    api.fails("DELETE /subjects/s/versions/3?permanent=true", 40407).await;
    assert_eq!(api.delete("/subjects/s/versions/latest").await, 3);
    api.fails("DELETE /subjects/s/versions/3", 40406).await;
    api.fails("GET /subjects/s/versions/3", 40402).await;
    assert_eq!(api.get("/subjects/s/versions").await, json!([1, 2]));
    assert_eq!(api.get("/subjects/s/versions?deletedOnly=true").await, json!([3]));
    let signed = api.get("/subjects/s/versions?deleted=true&deletedAsNegative=true").await;
    assert_eq!(signed, json!([1, 2, -3]));
    assert_eq!(api.get("/subjects/s/versions/3?deleted=true").await["deleted"], true);
    api.rejects("POST /subjects/s", schema(&["c"]), 40403).await;
    assert_eq!(api.ok("POST /subjects/s?deleted=true", schema(&["c"])).await["version"], 3);
    assert_eq!(api.get("/schemas/ids/3").await, schema(&["c"]));
    assert_eq!(api.delete("/subjects/s/versions/3?permanent=true").await, 3);
    api.fails("GET /schemas/ids/3", 40403).await;
    api.fails("DELETE /subjects/s/versions/3", 40402).await;

    api.fails("DELETE /subjects/s?permanent=true", 40405).await;
    assert_eq!(api.delete("/subjects/s").await, json!([1, 2]));
    api.fails("DELETE /subjects/s", 40404).await;
    api.fails("GET /subjects/s/versions", 40401).await;
    api.fails("GET /config/s", 40408).await;
    let check = api.ok("POST /compatibility/subjects/s/versions/latest", schema(&[])).await;
    assert_eq!(check["is_compatible"], true);
    assert_eq!(api.register("s", schema(&["a"])).await, 1);
    assert_eq!(api.delete("/subjects/s").await, json!([3]));
    assert_eq!(api.delete("/subjects/s?permanent=true").await, json!([1, 2, 3]));
    api.fails("DELETE /subjects/s", 40401).await;
    assert_eq!(api.register("s", schema(&["d"])).await, 4);
}

#[tokio::test]
async fn references_are_resolved_and_protect_their_targets() {
    let api = Api::start().await;
    api.register("base", schema(&["x"])).await;
    assert_eq!(api.register("user", referring("base", -1)).await, 2);
    assert_eq!(api.get("/schemas/ids/2").await, referring("base", 1));
    assert_eq!(api.get("/subjects/base/versions/1/referencedby").await, json!([2]));
    let resolved = api.get("/schemas/ids/2/schema?format=resolved").await;
    assert_eq!(resolved["items"]["fields"][0]["name"], "x");
    assert_eq!(api.get("/schemas/ids/2?format=serialized").await, referring("base", 1));
    let state = api.fixture.catalog.latest().await.unwrap();
    assert!(api.fixture.catalog.cached(state.latest("user").unwrap()).is_some());
    let foreign = with(referring("base", 1), "schemaType", json!("JSON"));
    assert!(api.rejects("POST /subjects/j/versions", foreign, 42201).await.contains("is AVRO"));

    api.fails("DELETE /subjects/base", 42206).await;
    api.fails("DELETE /subjects/base/versions/1", 42206).await;
    api.delete("/subjects/user").await;
    assert_eq!(api.get("/subjects/base/versions/1/referencedby").await, json!([]));
    api.delete("/subjects/base").await;
    api.rejects("POST /subjects/other/versions", referring("base", 1), 42201).await;
    api.fails("DELETE /subjects/base?permanent=true", 42206).await;
    api.delete("/subjects/user?permanent=true").await;
    api.delete("/subjects/base?permanent=true").await;
}

#[tokio::test]
async fn metadata_and_rules_are_stored_inherited_and_part_of_the_identity() {
    let api = Api::start().await;
    let owned = |owner: &str| json!({ "properties": { "owner": owner } });
    let rule = json!({ "name": "r", "kind": "CONDITION", "type": "CEL", "disabled": false });
    let rules = json!({ "domainRules": [rule] });
    let first = with(with(schema(&[]), "metadata", owned("a")), "ruleSet", rules.clone());
    assert_eq!(api.register("s", first.clone()).await, 1);
    assert_eq!(api.get("/schemas/ids/1").await, first);
    assert_eq!(api.register("plain", schema(&[])).await, 2);
    assert_eq!(api.register("s", schema(&[])).await, 1);

    assert_eq!(api.register("s", json!({ "metadata": owned("b") })).await, 3);
    assert_eq!(api.get("/schemas/ids/3").await, with(first, "metadata", owned("b")));
    assert_eq!(api.register("s", schema(&["x"])).await, 4);
    assert_eq!(api.get("/schemas/ids/4").await["ruleSet"], rules);
    assert_eq!(api.get("/subjects/s/metadata?key=owner&value=a").await["version"], 1);
    assert_eq!(api.get("/subjects/s/metadata?key=owner&value=b").await["version"], 3);
    api.fails("GET /subjects/s/metadata?key=owner&value=c", 40403).await;
    api.fails("GET /subjects/s/metadata?key=owner", 400).await;

    let pinned = |n: u8| json!({ "metadata": { "properties": { "confluent:version": n } } });
    api.rejects("POST /subjects/s/versions", pinned(9), 42201).await;
    api.register("s", pinned(4)).await;
    assert_eq!(api.register("s", schema(&["y"])).await, 6);
    assert_eq!(api.get("/schemas/ids/6").await["metadata"], Value::Null);
}

#[tokio::test]
async fn only_new_avro_schemas_need_valid_names_and_defaults() {
    let api = Api::start().await;
    let record = |namespace: &str, default: Value| {
        let fields = json!([{ "name": "f", "type": "string", "default": default }]);
        let text =
            json!({ "type": "record", "name": "R", "namespace": namespace, "fields": fields });
        json!({ "schema": text.to_string() })
    };
    let post = "POST /subjects/s/versions";
    for invalid in [record("my-service", json!("")), record("service", Value::Null)] {
        assert!(api.rejects(post, invalid.clone(), 42201).await.contains("line 1, column"));
        api.rejects("POST /compatibility/subjects/s/versions", invalid, 42201).await;
    }
    let legacy = record("my-service", Value::Null);
    api.ok("PUT /mode/s", json!({ "mode": "IMPORT" })).await;
    assert_eq!(api.register("s", with(legacy.clone(), "id", json!(7))).await, 7);
    api.delete("/mode/s").await;
    assert_eq!(api.ok("POST /subjects/s", legacy.clone()).await["id"], 7);
    assert_eq!(api.register("s", legacy).await, 7);
    assert_eq!(api.register("s", record("service", json!(""))).await, 8);

    api.ok("PUT /config", json!({ "validateNewSchemas": false })).await;
    assert_eq!(api.register("t", record("my-svc", json!(""))).await, 9);
    assert_eq!(api.register("u", record("service", Value::Null)).await, 10);
    api.ok("PUT /config/v", json!({ "validateNewSchemas": true })).await;
    let (_, error) = api.call("POST /subjects/v/versions", record("my-svc", json!(""))).await;
    assert_eq!(error["error_code"], 42201);
    assert!(error["message"].as_str().unwrap().contains("validateNewSchemas=false"), "{error}");
}

#[tokio::test]
async fn version_minus_one_makes_an_older_schema_the_latest() {
    let api = Api::start().await;
    api.register("s", schema(&["x"])).await;
    api.register("s", schema(&["y"])).await;
    for _ in 0..2 {
        assert_eq!(api.register("s", with(schema(&["x"]), "version", json!(-1))).await, 1);
        assert_eq!(api.get("/subjects/s/versions").await, json!([1, 2, 3]));
    }
    assert_eq!(api.ok("POST /subjects/s", schema(&["x"])).await["version"], 3);
}

#[tokio::test]
async fn numbers_and_booleans_may_be_quoted() {
    let api = Api::start().await;
    api.register("base", with(schema(&[]), "version", json!("1"))).await;
    let mut user = referring("base", 1);
    user["references"][0]["version"] = json!("1");
    assert_eq!(api.register("user", user.clone()).await, 2);
    assert_eq!(api.get("/schemas/ids/2").await, referring("base", 1));
    for invalid in [json!("one"), json!("true"), json!([1]), json!("2147483648")] {
        user["references"][0]["version"] = invalid;
        api.rejects("POST /subjects/user/versions", user.clone(), 422).await;
    }
    let echo = api.ok("PUT /config/s", json!({ "normalize": "true" })).await;
    assert_eq!(echo, json!({ "normalize": true }));
    assert_eq!(api.get("/config/s").await["normalize"], true);
}
