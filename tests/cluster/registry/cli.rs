//! `ottla schema`, and `produce` and `consume` with schemas.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{ENABLED, TestRegistry, avro_record, security::SECURED};
use crate::common::{TestNode, serve_with};

const MONEY: &str = "syntax = \"proto3\";\nmessage Money { int32 cents = 1; }\n";
const ORDER: &str =
    "syntax = \"proto3\";\nimport \"money.proto\";\nmessage Order { Money total = 1; }\n";

struct Setup {
    node: TestNode,
    http: TestRegistry,
    directory: TempDir,
}

impl Setup {
    async fn new(settings: &[(&str, &str)]) -> Self {
        let node = serve_with(&[&ENABLED[..], settings].concat()).await;
        let http = TestRegistry::start(&node).await;
        Self { node, http, directory: TempDir::new().unwrap() }
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.directory.path().join(name), bytes).unwrap();
    }

    /// Runs a command in which `~` is the directory of the files, and returns its output.
    async fn run(&self, line: &str, code: i32, expected: &str) -> String {
        let line = line.replace('~', self.directory.path().to_str().unwrap());
        let output = self.node.command(&format!("{line} --registry {}", self.http.url)).await;
        output.assert(code, expected);
        output.text
    }

    async fn json(&self, line: &str) -> Value {
        self.run(&format!("{line} -o json"), 0, "").await.parse().unwrap()
    }

    async fn register_order(&self) {
        self.write("money.proto", MONEY);
        self.write("order.proto", ORDER);
        self.run("schema register money ~/money.proto", 0, "PROTOBUF").await;
        self.run("schema register a-value ~/order.proto -r money.proto=money", 0, "").await;
    }
}

#[tokio::test]
async fn schemas_are_registered_checked_and_deleted() {
    let setup = Setup::new(&[]).await;
    let first = "{\"type\": \"record\",\r\n \"name\": \"A\", \"fields\": []}\r\n";
    setup.write("a.avsc", format!("\u{feff}{first}"));
    let utf16 =
        format!("\u{feff}{first}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    setup.write("a.json", utf16);
    setup.write("b.avsc", first.replace("[]", r#"[{"name":"n","type":"int"}]"#));
    setup.write("latin1.avsc", b"\"caf\xe9\"");
    setup.write("broken.txt", "{\n\"type\": }");
    // The subject needs escapes in a URL.
    let row = json!({ "subject": "s/?%", "version": 1, "id": 1, "type": "AVRO", "deleted": false });
    for file in ["a.avsc", "a.json"] {
        assert_eq!(setup.json(&format!("schema register s/?% ~/{file}")).await, row);
    }
    assert_eq!(setup.json("schema list").await, json!([row]));
    setup.run("schema register s ~/latin1.avsc", 1, "save the file as UTF-8").await;
    setup.run("schema register s ~/broken.txt", 2, "--type").await;
    setup.run("schema register s ~/broken.txt --type avro", 1, "line 2").await;

    setup.run("schema check s/?% ~/a.avsc", 0, "is compatible").await;
    setup.run("schema check s/?% ~/b.avsc", 1, "MISSING_DEFAULT_VALUE at /fields/0").await;
    setup.run("schema register s/?% ~/b.avsc --compatibility FULL", 1, "incompatible").await;
    setup.http.get("/config/s%2F%3F%25").await.assert_error(404, "");
    setup.run("schema register s/?% ~/b.avsc --compatibility forward", 0, "").await;
    setup.run("schema get s/?%", 0, r#""name":"n""#).await;
    assert_eq!(
        setup.json("schema get --id 1").await["schema"],
        setup.json("schema get s/?% 1").await["schema"]
    );

    assert_eq!(setup.json("schema delete s/?% latest").await[0]["versions"], json!([2]));
    setup.run("schema delete s/?% --permanent", 0, "Dry run").await;
    let listed = setup.json("schema list s/?% --deleted").await;
    assert_eq!((&listed[0], &listed[1]["deleted"]), (&row, &json!(true)));
    setup.run("schema delete s/?% --permanent --execute", 0, "1,2").await;
    setup.run("schema get s/?% --deleted", 1, "not found").await;
    setup.node.command("schema list").await.assert(2, "--registry");
    setup.node.stop().await;
}

#[tokio::test]
async fn an_export_is_restored_and_a_failed_import_can_be_repeated() {
    let (source, target) = tokio::join!(Setup::new(&[]), Setup::new(&[]));
    source.register_order().await;
    let described = json!({ "schema": "\"int\"", "metadata": { "properties": { "owner": "a" } } });
    for (route, body) in [
        ("POST /subjects/n/versions", described),
        ("POST /subjects/n/versions", json!({ "schema": "\"long\"" })),
        ("DELETE /subjects/n/versions/1", Value::Null),
        ("POST /subjects/:.shop:b/versions", json!({ "schema": avro_record("B") })),
        ("PUT /config/n", json!({ "compatibility": "NONE" })),
        ("PUT /config", json!({ "compatibility": "FULL" })),
        ("PUT /mode/money", json!({ "mode": "READONLY" })),
    ] {
        source.http.call(route, body).await.ok();
    }
    let some = source.json("schema export a-value").await;
    assert_eq!(some["schemas"][1]["subject"], "money", "{some}");
    source.run("schema export missing", 1, "cannot export").await;
    source.run("schema export --file ~/all.json", 0, "5 version(s)").await;
    let text = fs::read_to_string(source.directory.path().join("all.json")).unwrap();
    target.write("all.json", &text);
    target.write("damaged.json", text.replace(r#"\"long\""#, "{"));

    assert_eq!(target.json("schema import ~/all.json --dry-run").await["imported"], 5);
    target.run("schema import ~/damaged.json", 1, "version 2 of subject \"n\"").await;
    target.http.get("/mode/n").await.assert_error(404, "");
    // As a killed import leaves it.
    target.http.call("PUT /mode/a-value?force=true", json!({ "mode": "IMPORT" })).await.ok();
    let summary = json!({ "imported": 1, "soft_deleted": 1, "unchanged": 3 });
    assert_eq!(target.json("schema import ~/all.json").await, summary);
    assert_eq!(target.json("schema import ~/all.json").await["unchanged"], 5);
    assert_eq!(target.json("schema export").await, text.parse::<Value>().unwrap());
    target.write("conflict.json", text.replace("\"id\": 4", "\"id\": 9"));
    target.run("schema import ~/conflict.json", 1, "ID 9 in the file").await;
    tokio::join!(source.node.stop(), target.node.stop());
}

#[tokio::test]
async fn produce_warns_once_about_a_number_that_it_stores_as_bytes() {
    let setup = Setup::new(&[]).await;
    setup.node.create_topic("a").await;
    let decimal = r#"{"type":"bytes","logicalType":"decimal","precision":10,"scale":2}"#;
    setup.http.register("a-value", decimal).await.ok();
    setup.write("amounts", "\"\\u0007\\u00cf\"\n\"9.99\"\n\"8.88\"\n");
    let produce = "produce a -f ~/amounts --encode-value";
    let text = setup.run(produce, 0, "value of line 2, the decimal \"9.99\"").await;
    assert_eq!(text.matches("add --plain-json").count(), 1, "{text}");
    assert_eq!(setup.node.consume("a").await[1].value.as_deref(), Some(&b"\0\0\0\0\x019.99"[..]));
    setup.write("amounts", "\"9.99\"\n");
    assert!(!setup.run(&format!("{produce} --plain-json"), 0, "").await.contains("warning"));
    setup.write("amounts", "9.99\n");
    setup.run(produce, 2, "add --plain-json").await;
    setup.node.stop().await;
}

#[tokio::test]
async fn a_search_sees_plain_json_whatever_is_printed() {
    let setup = Setup::new(&[]).await;
    setup.node.create_topic("a").await;
    let amount = json!({ "type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2 });
    let fields = json!([{ "name": "amount", "type": ["null", amount] }]);
    let schema = json!({ "type": "record", "name": "Order", "fields": fields });
    setup.http.register("a-value", &schema.to_string()).await.ok();
    setup.write("orders", "{\"amount\":19.99}\n{\"amount\":5}\n");
    setup.run("produce a -f ~/orders --encode-value --plain-json", 0, "2 records").await;

    let search = "consume a --last 1 --where value.amount>19.989";
    let decoding = format!("{search} --decode-value");
    let text = setup.run(&format!("{decoding} -f %o=%v"), 0, "").await;
    assert!(text.starts_with(r#"0={"amount":{"bytes":"#), "{text}");
    let text = setup.run(&format!("{decoding} --records"), 0, r#""offset":0"#).await;
    assert!(text.lines().count() == 3 && !text.contains("amount"), "{text}");
    setup.node.command(search).await.assert(0, "add --decode-value");

    let plain = ottla_client::Record { value: Some("plain".into()), ..Default::default() };
    setup.node.produce("a", [plain]).await.remove(0).unwrap();
    let text = setup.run(&decoding, 1, "1 record(s) could not be decoded").await;
    assert!(text.starts_with("plain\n"), "{text}");
    assert_eq!(setup.run(&format!("{decoding} --where key=k"), 0, "").await, "");
    setup.node.stop().await;
}

#[tokio::test]
async fn produce_encodes_and_consume_decodes() {
    let setup = Setup::new(&[]).await;
    setup.register_order().await;
    setup.node.create_topic("a").await;
    setup.http.register("a-key", "\"string\"").await.ok();
    setup.write("good", "\"k\"|{\"total\": {\"cents\": 5}}\r\n\"gone\"|\r\n");
    let keyed = "produce a -f ~/good -k | --empty-is-null --key-schema-id 3 --encode-value";
    setup.run(keyed, 0, "2 records").await;
    setup.write("bad", "{}\n{\"totl\": 1}\n{}\n");
    setup.run("produce a -f ~/bad --value-version 1", 2, "line 2").await;
    setup.run("produce a -f ~/bad --encode-key", 2, "--key-separator").await;
    assert_eq!(setup.node.consume("a").await[0].key.as_deref(), Some(&b"\0\0\0\0\x03\x02k"[..]));

    let consume = "consume a --from-beginning --until-end --decode-key --decode-value";
    let text = setup.run(&format!("{consume} -f %k=%v;"), 0, "").await;
    assert_eq!(text, r#""k"={"total":{"cents":5}};"gone"=;={};"#);
    let first = setup.json(&format!("{consume} -n 1")).await;
    assert_eq!(
        (&first["value"]["total"]["cents"], &first["key_schema_id"]),
        (&json!(5), &json!(3))
    );

    let plain = ottla_client::Record { value: Some("plain".into()), ..Default::default() };
    setup.node.produce("a", [plain]).await.remove(0).unwrap();
    let text =
        setup.run(&format!("{consume} -o json"), 1, "1 record(s) could not be decoded").await;
    assert!(text.contains(r#""value":"plain""#) && text.contains("value_error"), "{text}");
    setup.node.stop().await;
}

#[tokio::test]
async fn credentials_come_from_the_client_settings() {
    let setup = Setup::new(&SECURED).await;
    setup.node.create_topic("a").await;
    setup.write("admin", "basic.auth.user.info=admin:admin-secret\n");
    setup.write("int.avsc", "\"int\"");
    setup.write("values", "7\n\n");
    setup.run("schema list", 1, "basic.auth.user.info").await;
    setup.run("schema register a-value ~/int.avsc --command-config ~/admin", 0, "AVRO").await;
    setup.run("produce a -f ~/values --encode-value --command-config ~/admin", 0, "1 record").await;

    // A group does not commit a record whose schema was denied.
    let consume = "consume a --from-beginning --group g -n 1 --decode-value";
    setup.run(consume, 1, "needs authentication").await;
    assert_eq!(setup.run(&format!("{consume} --command-config ~/admin"), 0, "").await, "7\n");
    setup.node.stop().await;
}

#[tokio::test]
async fn decoded_records_are_produced_only_if_they_are_encoded_again() {
    let setup = Setup::new(&[]).await;
    setup.node.create_topic("a").await;
    setup.http.register("a-value", "\"string\"").await.ok();
    setup.write("values", "\"x\"\n");
    setup.run("produce a -f ~/values --encode-value --schema-id-header", 0, "").await;
    setup.write("records", setup.run("consume a --last 1 --decode-value -o json", 0, "").await);
    let produce = format!("produce a --records -f {}/records", setup.directory.path().display());
    setup.node.command(&produce).await.assert(2, "line 1: the value was decoded with a schema");
    setup.run(&format!("{produce} --encode-value"), 0, "1 records").await;
    let copy = setup.node.consume("a").await.remove(1);
    assert_eq!((copy.value.as_deref(), copy.headers.len()), (Some(&b"\0\0\0\0\x01\x02x"[..]), 0));
    setup.node.stop().await;
}
