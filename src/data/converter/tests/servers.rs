//! The registry converters against a real Schema Registry.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Write},
    process::{Command, Stdio},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use ottla_client::ClientSecurity;
use ottla_schema::{
    client::{Definition, RegistryClient},
    format::Format,
    subject::Reference,
    wire,
};

use super::*;

/// The registry's URL, a client, and a unique topic.
pub(super) fn registry() -> (String, RegistryClient, String) {
    let url = std::env::var("OTTLA_TEST_REGISTRY").unwrap();
    let security = ClientSecurity::default();
    let client = RegistryClient::new(&[url.parse().unwrap()], &security, Duration::from_secs(30));
    (url, client.unwrap(), format!("t{}", uuid::Uuid::new_v4().simple()))
}

#[tokio::test]
#[ignore = "needs a Schema Registry"]
async fn a_debezium_envelope_round_trips() {
    for (class, normalizes) in
        REGISTRY_CONVERTERS.into_iter().flat_map(|c| [(c, "false"), (c, "true")])
    {
        let (url, _, topic) = registry();
        let settings = [("normalize.schemas", normalizes), ("auto.register.schemas", "false")];
        let mut looking_up = with_registry(class, &url, &settings);
        assert_data_error(looking_up.serialize(&topic, &envelope()).await, "40401");
        let written =
            with_registry(class, &url, &settings[..1]).serialize(&topic, &envelope()).await;
        assert_eq!(looking_up.serialize(&topic, &envelope()).await, written);
        let read = with_registry(class, &url, &[]).deserialize(&topic, written.unwrap()).await;
        assert_eq!(read, Ok(envelope()), "{class}");
    }
}

#[tokio::test]
#[ignore = "needs a Schema Registry"]
async fn schemas_evolve_and_the_latest_version_is_matched_by_name() {
    let row =
        |schema: Schema, values| Data::new(schema.with_name("shop.Row"), Value::Struct(values));
    let id = || ("id", required(Type::Int32));
    let old = row(structure([id()]), vec![Value::Int32(1)]);
    let new = |note| {
        row(structure([id(), ("note", optional(Type::String))]), vec![Value::Int32(1), note])
    };
    let broken = row(structure([("id", required(Type::String))]), vec!["x".into()]);
    for class in REGISTRY_CONVERTERS {
        let (url, _, topic) = registry();
        let closed = ("object.additional.properties", "false");
        let mut converter = with_registry(class, &url, &[closed]);
        converter.serialize(&topic, &old).await.unwrap();
        converter.serialize(&topic, &new("n".into())).await.unwrap();
        assert_data_error(converter.serialize(&topic, &broken).await, "error 409");

        let settings = [closed, ("auto.register.schemas", "false"), ("use.latest.version", "true")];
        let mut latest = with_registry(class, &url, &settings);
        let written = latest.serialize(&topic, &old).await.unwrap();
        assert_eq!(converter.deserialize(&topic, written).await, Ok(new(Value::Null)));
        assert_data_error(latest.serialize(&topic, &broken).await, "not backward compatible");
        let schemaless = Data::schemaless(Value::Map(vec![("id".into(), Value::Int64(1))]));
        let written = latest.serialize(&topic, &schemaless).await.unwrap();
        assert_eq!(converter.deserialize(&topic, written).await, Ok(new(Value::Null)));
    }
}

#[tokio::test]
#[ignore = "needs a Schema Registry"]
async fn subjects_follow_the_name_strategy() {
    for class in REGISTRY_CONVERTERS {
        let (url, client, topic) = registry();
        let name = format!("{topic}.Key");
        let data = Data::new(structure([]).with_name(&name), Value::Struct(Vec::new()));
        for strategy in ["TopicNameStrategy", "RecordNameStrategy", "TopicRecordNameStrategy"] {
            let settings =
                [("schema.registry.url", &*url), ("key.subject.name.strategy", strategy)];
            let mut converter =
                try_create(class, &settings, Part::Key, Sandbox::default()).unwrap();
            converter.serialize(&topic, &data).await.unwrap();
        }
        let expected = [format!("{topic}-key"), format!("{topic}-{name}"), name];
        assert_eq!(client.subjects(Some(&topic), false).await.unwrap(), expected);
    }
}

#[tokio::test]
#[ignore = "needs a Schema Registry"]
async fn references_are_resolved() {
    let cases: [(_, _, _, _, _, &[u8]); 3] = [
        (
            "Avro",
            Format::Avro,
            "n.A",
            r#"{"type":"record","name":"n.A","fields":[{"name":"x","type":"int"}]}"#,
            r#"{"type":"record","name":"B","fields":[{"name":"a","type":"n.A"}]}"#,
            b"\x02",
        ),
        (
            "Protobuf",
            Format::Protobuf,
            "a.proto",
            "syntax = 'proto3'; message A { int32 x = 1; }",
            "syntax = 'proto3'; import 'a.proto'; message B { A a = 1; }",
            b"\x00\x0a\x02\x08\x01",
        ),
        (
            "JsonSchema",
            Format::Json,
            "a.json",
            r##"{"properties":{"x":{"$ref":"#/$defs/x"}},"$defs":{"x":{"type":"integer"}}}"##,
            r#"{"properties":{"a":{"$ref":"a.json"}}}"#,
            br#"{"a":{"x":1}}"#,
        ),
    ];
    for (class, schema_type, name, inner, outer, payload) in cases {
        let (url, client, topic) = registry();
        let define = |text: &str, references| Definition {
            schema_type,
            schema: text.to_owned(),
            references,
            ..Definition::default()
        };
        client.register(&topic, &define(inner, Vec::new()), false).await.unwrap();
        let reference = Reference { name: name.to_owned(), subject: topic.clone(), version: 1 };
        let outer = define(outer, vec![reference]);
        let id = client.register(&format!("{topic}-value"), &outer, false).await.unwrap();
        let record = Some(wire::join(id, payload).into());
        let data = with_registry(class, &url, &[]).deserialize(&topic, record).await.unwrap();
        assert_eq!(plain(&data), r#"{"a":{"x":1}}"#);
    }
}

#[tokio::test]
#[ignore = "needs a Schema Registry"]
async fn a_header_names_the_schema_within_the_context_of_the_url() {
    let in_header = [("value.schema.id.serializer", "HeaderSchemaIdSerializer")];
    let only_prefix = [("value.schema.id.deserializer", "PrefixSchemaIdDeserializer")];
    for class in REGISTRY_CONVERTERS {
        let (root, _, topic) = registry();
        let url = format!("{root}/contexts/.{topic}");
        let schema = structure([(&*topic, required(Type::String))]).with_name("shop.Row");
        let data = Data::new(schema, Value::Struct(vec!["text".into()]));
        let (mut writer, mut header) = (with_registry(class, &url, &in_header), None);
        assert!(matches!(writer.serialize(&topic, &data).await, Err(Error::Fatal(_))));
        let bytes = writer.serialize_with_header(&topic, &data, &mut header).await.unwrap();
        let read = async |url: &str, settings: Settings<'_>| {
            let mut reader = with_registry(class, url, settings);
            reader.deserialize_with_header(&topic, bytes.clone(), header.clone()).await
        };
        assert_eq!(read(&url, &[]).await, Ok(data), "{class}");
        assert_data_error(read(&url, &only_prefix).await, "Unknown magic byte");
        assert_data_error(read(&root, &[]).await, "not found in context");
    }
}

#[tokio::test]
#[ignore = "needs a Schema Registry"]
async fn a_decimal_must_fit_its_precision() {
    for class in ["Avro", "Protobuf"] {
        let (url, _, topic) = registry();
        let schema =
            structure([("n", logical::decimal(1).with_parameter(logical::PRECISION, "2"))]);
        let row = |unscaled| Data::new(schema.clone(), Value::Struct(vec![bytes(&[unscaled])]));
        let mut converter = with_registry(class, &url, &[]);
        converter.serialize(&topic, &row(99)).await.unwrap();
        assert_data_error(converter.serialize(&topic, &row(100)).await, "its precision");
    }
}

/// Runs `tests/interop/registry/converters.py` with the interpreter in `OTTLA_TEST_PYTHON`, and
/// converts the records that it sends. `SEEDS` overrides `seeds`.
async fn passes_generated(class: &str, seeds: &str) -> bool {
    let url = registry().0;
    let manifest = std::env::var("CARGO_MANIFEST_DIR").unwrap();
    let interop = std::path::Path::new(&manifest).join("../../tests/interop");
    let mut client = Command::new(std::env::var("OTTLA_TEST_PYTHON").unwrap())
        .arg("-B")
        .arg(interop.join("registry/converters.py"))
        .args([&url, class, seeds])
        .env("PYTHONPATH", interop)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut responses, mut requests) = (client.stdin.take().unwrap(), 0);
    for line in BufReader::new(client.stdout.take().unwrap()).lines() {
        let (settings, topic, records): (BTreeMap<String, String>, String, Vec<String>) =
            serde_json::from_str(&line.unwrap()).unwrap();
        let settings: Vec<_> = settings.iter().map(|(key, value)| (&**key, &**value)).collect();
        let mut converter = with_registry(class, &url, &settings);
        let convert = async {
            let mut results = Vec::new();
            for record in records {
                let record = BASE64.decode(record).unwrap().into();
                let data = converter.deserialize(&topic, Some(record)).await?;
                let written = converter.serialize(&topic, &data).await?.unwrap();
                results.push((plain_with(&data, DecimalFormat::Base64), BASE64.encode(written)));
            }
            Ok(results)
        };
        let response = convert.await.map_err(|error: Error| error.to_string());
        writeln!(responses, "{}", serde_json::to_string(&response).unwrap()).unwrap();
        requests += 1;
    }
    client.wait().unwrap().success() && requests > 0
}

async fn check_generated(seeds: &str) {
    let mut failed = Vec::new();
    for class in REGISTRY_CONVERTERS {
        failed.extend((!passes_generated(class, seeds).await).then_some(class));
    }
    assert!(failed.is_empty(), "{failed:?}");
}

#[tokio::test]
#[ignore = "needs a Schema Registry and confluent-kafka"]
async fn generated_records_match_the_stock_client() {
    check_generated("0..4").await;
}

mod long {
    #[tokio::test]
    #[ignore = "needs a Schema Registry and confluent-kafka"]
    async fn generated_records_match_the_stock_client() {
        super::check_generated("0..100").await;
    }
}
