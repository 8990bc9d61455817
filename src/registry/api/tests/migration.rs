//! Schemas that another registry, or release 0.2.0, stored.

use std::time::Duration;

use ottla_client::ClientSecurity;
use ottla_schema::{
    client::{Archive, Import, RegistryClient},
    format::{Format, Schema},
    protobuf::is_descriptor,
};

use super::*;
use crate::store::Entry;

/// The GUIDs of `"int"`, as Confluent 8.2.0 and Ottla 0.2.0 returned them.
const INT: &str = "ef524ea1-b91e-7317-3d93-8ade36c1db32";
const RELEASED_INT: &str = "b1a3a6a9-9835-ef02-db31-d12415c1248f";

impl Api {
    fn mirror(&self, subject: &str, value: &Value) {
        let key = json!({ "keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1 });
        let entry = Entry { key: key.to_string().into(), value: Some(value.to_string().into()) };
        self.fixture.store.load(&[entry]);
    }

    async fn guid(&self, subject: &str) -> Value {
        self.get(&format!("/subjects/{subject}/versions/1?deleted=true")).await["guid"].take()
    }

    async fn by_guid(&self, guid: &Value) -> Value {
        self.get(&format!("/schemas/guids/{}", guid.as_str().unwrap())).await
    }

    /// Imports an export of `source`.
    async fn import(&self, source: &Self) {
        let [source, target] = [source, self].map(|api| {
            let url: reqwest::Url = api.server.url.parse().unwrap();
            RegistryClient::new(&[url], &ClientSecurity::default(), Duration::from_secs(60))
                .unwrap()
        });
        let archive = Archive::export(&source, &[]).await.unwrap();
        Import::plan(&target, &archive).await.unwrap().run(|| ()).await.unwrap();
    }
}

/// Apart from [`INT`], the values are Python's MD5 of the bytes that Confluent's client hashes.
#[tokio::test]
async fn mirrored_registered_and_imported_schemas_have_confluents_guids() {
    let int = json!({ "schema": "\"int\"" });
    let metadata =
        json!({ "tags": { "f": ["B", "A"] }, "properties": { "k": "v" }, "sensitive": ["k"] });
    let rules = json!({
        "migrationRules": [{ "name": "m", "mode": "UPGRADE", "type": "JSONATA", "expr": "e" }],
        "domainRules": [{
            "name": "d", "doc": "o", "kind": "CONDITION", "type": "CEL", "tags": ["T"],
            "params": { "p": "q" }, "onSuccess": "NONE", "onFailure": "DLQ", "disabled": true,
        }],
        "enableOnlyAt": "CLIENT",
    });
    let cases = [
        ("a", int.clone(), INT, true),
        ("base", schema(&[]), "74eac7ad-f8e9-b2da-013c-1887a2f89163", true),
        ("c", referring("base", 1), "660ab969-c22a-68d7-8344-cc1dcbf18bf7", true),
        (
            "d",
            with(with(int.clone(), "metadata", metadata), "ruleSet", rules),
            "fe11e907-074b-60fa-0d32-2a199e29c9cb",
            true,
        ),
        (
            "e",
            with(json!({ "schema": "\"long\"" }), "metadata", json!({})),
            "90f5c5c3-46c9-70d2-4be1-6af76ee17773",
            false,
        ),
        (
            "f",
            json!({ "schema": r#"{"type": "float"}"# }),
            "01b5c0f8-3bec-2fdd-a76a-4df486714e56",
            false,
        ),
    ];
    let (mirror, fresh, copy) = (Api::start().await, Api::start().await, Api::start().await);
    copy.ok("PUT /mode", json!({ "mode": "IMPORT" })).await;
    for (id, (subject, body, guid, is_canonical)) in (1..).zip(cases) {
        let numbered = with(body.clone(), "id", json!(id));
        mirror.mirror(subject, &numbered);
        copy.register(subject, numbered).await;
        assert_eq!([mirror.guid(subject).await, copy.guid(subject).await], [guid; 2], "{subject}");
        assert_eq!(mirror.by_guid(&json!(guid)).await["schema"], body["schema"]);
        if is_canonical {
            fresh.register(subject, body).await;
            assert_eq!(fresh.guid(subject).await, guid, "{subject}");
        }
    }
}

#[tokio::test]
async fn the_guids_of_the_release_still_resolve() {
    let int = json!({ "schema": "\"int\"" });
    let mirrored = with(int.clone(), "id", json!(1));
    let written = |form: &str| {
        with(with(mirrored.clone(), "guid", json!(RELEASED_INT)), "ottlaForm", json!(form))
    };
    for (record, guid) in
        [(written("canonical"), RELEASED_INT), (written("foreign"), INT), (mirrored, INT)]
    {
        let (api, copy) = (Api::start().await, Api::start().await);
        api.mirror("s", &record);
        assert_eq!(api.register("t", int.clone()).await, 1);
        api.delete("/subjects/s/versions/1").await;
        assert_eq!([api.guid("s").await, api.guid("t").await], [guid; 2]);
        api.delete("/subjects/s?permanent=true").await;
        copy.import(&api).await;
        let path = format!("/schemas/guids/{RELEASED_INT}");
        for api in [api, copy] {
            assert_eq!(api.get(&path).await, int);
            assert_eq!(api.extended("GET", &path, &Value::Null).await["guid"], RELEASED_INT);
            assert_eq!(api.get(&format!("{path}/ids")).await, json!([{ "context": ".", "id": 1 }]));
        }
    }
}

#[tokio::test]
async fn a_later_mirrored_record_does_not_take_over_an_id() {
    let api = Api::start().await;
    for (subject, text) in [("zfirst", "\"float\""), ("asecond", "\"double\"")] {
        api.mirror(subject, &json!({ "id": 9000, "schema": text }));
    }
    for query in ["", "?subject=zfirst", "?subject=asecond"] {
        assert_eq!(api.get(&format!("/schemas/ids/9000{query}")).await["schema"], "\"float\"");
    }
}

#[tokio::test]
async fn a_guid_never_names_two_schemas() {
    let api = Api::start().await;
    for (context, field) in [("a", "x"), ("b", "y"), ("c", "x")] {
        api.register(&format!(":.{context}:base"), schema(&[field])).await;
        api.register(&format!(":.{context}:user"), referring("base", 1)).await;
    }
    assert_ne!(api.guid(":.a:user").await, api.guid(":.b:user").await);
    assert_eq!(api.guid(":.a:user").await, api.guid(":.c:user").await);

    let both = json!({ "schema": r#"{"type":"string","title":"t"}"# });
    api.register("avro", both.clone()).await;
    let json = with(both.clone(), "schemaType", json!("JSON"));
    api.register("json", json.clone()).await;
    assert_eq!(api.by_guid(&api.guid("avro").await).await, both);
    assert_eq!(api.by_guid(&api.guid("json").await).await, json);
}

#[tokio::test]
async fn a_mirrored_schema_that_does_not_parse_keeps_its_id() {
    let (api, copy) = (Api::start().await, Api::start().await);
    let cases = [
        ("AVRO", r#"{"type": "unknown"}"#),
        ("JSON", r#"{"$ref": "https://example.invalid/other"}"#),
        ("PROTOBUF", "syntax = \"proto3\"; message M { Unknown n = 1; }"),
    ];
    for (id, (format, text)) in (1..).zip(cases) {
        let body = json!({ "schemaType": format, "schema": text });
        let post = format!("POST /subjects/{format}/versions");
        api.rejects(&post, body.clone(), 42201).await;
        api.mirror(format, &with(body.clone(), "id", json!(id)));
        for request in [
            format!("{post}?normalize=true"),
            format!("POST /subjects/{format}"),
            format!("POST /subjects/new-{format}/versions"),
        ] {
            assert_eq!(api.ok(&request, body.clone()).await["id"], id, "{request}");
        }
        let check = format!("POST /compatibility/subjects/{format}/versions/latest");
        assert_eq!(api.ok(&check, body).await["is_compatible"], true);
        let ignored = if format == "AVRO" { "serialized" } else { "resolved" };
        assert_eq!(api.get(&format!("/schemas/ids/{id}?format={ignored}")).await["schema"], text);
    }
    api.register("other", schema(&[])).await;
    let unknown = json!({ "schema": cases[0].1 });
    let message = api.rejects("POST /subjects/other/versions", unknown, 409).await;
    assert!(message.contains("NEW_SCHEMA_INVALID"), "{message}");

    copy.import(&api).await;
    assert_eq!(copy.get("/schemas").await, api.get("/schemas").await);
    copy.ok("PUT /mode/damaged", json!({ "mode": "IMPORT" })).await;
    for (format, text) in cases {
        let damaged = json!({ "id": 9, "schemaType": format, "schema": text[..text.len() - 5] });
        copy.rejects("POST /subjects/damaged/versions", damaged, 42201).await;
    }
}

#[tokio::test]
async fn schemas_that_only_confluent_accepted_are_found_evolved_and_imported() {
    let (api, copy, fresh) = (Api::start().await, Api::start().await, Api::start().await);
    let row = |import: &str, kind: &str, option: &str| {
        let text =
            format!("syntax = \"proto3\"; {import} message Row {{ {kind} n = 1 {option}; }}");
        json!({ "schemaType": "PROTOBUF", "schema": text })
    };
    let json = |text: &str| json!({ "schemaType": "JSON", "schema": text });
    let (row_edits, json_edits) =
        ([row("", "int64", ""), row("", "string", "")], [json("{}"), json(r#"{"type":"null"}"#)]);
    let draft_4 = r#"{"$schema":"http://json-schema.org/draft-04/schema#","required":[]}"#;
    let cases = [
        (row("", "int32", r#"[(confluent.field_meta) = {doc: "x"}]"#), &row_edits),
        (row("", "int32", "[(my.opt) = true]"), &row_edits),
        (row("import \"unused.proto\";", "int32", ""), &row_edits),
        (json(r#"{"pattern":"^[\\w-.]+$"}"#), &json_edits),
        (json(draft_4), &json_edits),
        (json(r#"{"required":["a","a"]}"#), &json_edits),
        (json(r#"{"examples":"a"}"#), &json_edits),
    ];
    for (id, (body, [compatible, incompatible])) in (1..).zip(cases) {
        let (subject, id) = (format!("s{id}"), id * 100);
        api.mirror(&subject, &with(body.clone(), "id", json!(id)));
        assert_eq!(api.register(&subject, body.clone()).await, id, "{body}");
        let serialized = api.get(&format!("/schemas/ids/{id}?format=serialized")).await;
        if body["schemaType"] == "JSON" {
            assert_eq!(serialized, body);
        } else {
            let descriptor = serialized["schema"].as_str().unwrap();
            assert!(is_descriptor(descriptor), "{body}");
            let parsed = Schema::parse(Format::Protobuf, descriptor, &[]).unwrap();
            assert_eq!(parsed.decode(&[0, 8, 7]), Ok(json!({ "n": 7 })), "{body}");
        }
        fresh.register(&subject, body.clone()).await;
        let post = format!("POST /subjects/{subject}/versions");
        let message = api.rejects(&post, incompatible.clone(), 409).await;
        assert!(!message.contains("OLD_SCHEMA_INVALID"), "{body}: {message}");
        api.register(&subject, compatible.clone()).await;
    }
    copy.import(&api).await;
    for id in 1..=7 {
        assert_eq!(copy.guid(&format!("s{id}")).await, api.guid(&format!("s{id}")).await);
    }
}
