//! The formats with a real Schema Registry.

use std::{env, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_client::{ClientSecurity, Record};
use ottla_core::security::{Operation, random_bytes};
use ottla_schema::client::{Definition, RegistryClient};
use serde_json::json;

use super::{MONEY, columns, consumed, every_type, exactness, source, text};
use crate::format::*;
use crate::model::{ErrorKind, Event, SqlType};

fn registry() -> (Registry, RegistryClient) {
    let url = env::var("OTTLA_TEST_REGISTRY").unwrap();
    let urls = [url.parse().unwrap()];
    let client = RegistryClient::new(&urls, &ClientSecurity::default(), Duration::from_secs(30));
    (Registry::new([("schema.registry.url".to_owned(), url)].into()).unwrap(), client.unwrap())
}

fn on_new_topic(source: Source) -> Source {
    Source { topic: format!("sql-format-{:x}", u64::from_le_bytes(random_bytes())), ..source }
}

async fn encode(
    registry: &Registry,
    source: &Source,
    key: &[Value],
    row: &[Value],
) -> Result<Record> {
    let (mut out, mut encoder) = (Vec::new(), Encoder::new(source.clone().into(), registry)?);
    let event = Event { key: key.to_vec(), row: Some(row.to_vec()), ..Event::default() };
    encoder.encode(&[event], &mut out).await?;
    out.remove(0).map_err(|rejected| rejected.error)
}

/// The key and value columns as the REST API shows them.
async fn decode(registry: &Registry, source: &Source, record: &Record) -> Result<String> {
    let (mut out, mut decoder) = (Vec::new(), Decoder::new(source.clone().into(), registry)?);
    decoder.decode(0, &[consumed(record.clone())], &[], &mut out).await?;
    let row = out.remove(0).map_err(|rejected| rejected.error)?.row.unwrap();
    Ok(text(&source.columns().cloned().collect::<Vec<_>>(), &row))
}

#[tokio::test]
#[ignore = "needs a Schema Registry"]
async fn every_type_survives_each_format_and_its_inference() {
    let ((registry, _), (all, row)) = (registry(), every_type());
    for (kind, keys) in [FormatKind::Avro, FormatKind::Protobuf, FormatKind::JsonSr]
        .into_iter()
        .flat_map(|it| [(it, 1), (it, 2)])
    {
        let (key_columns, key) = (all[4..][..keys].to_vec(), &row[4..][..keys]);
        let source = on_new_topic(source((kind, key_columns), (kind, all.clone())));
        let (topic, format) = (&source.topic, &source.value_format);
        let mut encoder = Encoder::new(source.clone().into(), &registry).unwrap();
        assert_eq!(encoder.encode_key(&key.to_vec()).await.unwrap_err().kind, ErrorKind::Data);
        assert_eq!(registry.infer(topic, Part::Value, format, false).await, Ok(None));
        registry.register(&source, false).await.unwrap();
        assert_eq!(registry.format_of(topic, Part::Key).await, Ok(Some(kind)));
        assert_eq!(
            registry.infer(topic, Part::Value, format, false).await.unwrap().unwrap().columns,
            all
        );

        let record = encode(&registry, &source, key, &row).await.unwrap();
        assert_eq!(encoder.encode_key(&key.to_vec()).await.unwrap(), record.key);
        let expected = text(&[&source.keys[..], &all].concat(), &[key, &row].concat());
        assert_eq!(decode(&registry, &source, &record).await, Ok(expected));
        let mut printer = Printer::new(topic, Part::Value, &registry);
        assert!(printer.print(record.value.as_ref(), None).await.contains(r#""M":-0.50"#));
        assert_eq!(printer.formats(), name_of(kind));

        let (mut lossy, nulls) = (source.clone(), vec![Value::Null; all.len()]);
        let record = encode(&registry, &source, &[Value::Null], &nulls).await;
        assert_eq!(record.is_err(), kind == FormatKind::Protobuf);
        lossy.set_lossy();
        let record = encode(&registry, &lossy, &[Value::Null], &nulls).await;
        let nulls =
            decode(&registry, &Source { keys: Vec::new(), ..source.clone() }, &record.unwrap())
                .await;
        let expected = match kind {
            FormatKind::Protobuf => {
                r#"[false,0,0,0.0,null,"","",null,null,null,[],{},null]"#.into()
            }
            _ => format!("[{}]", ["null"; 13].join(",")),
        };
        assert_eq!(nulls, Ok(expected));
        for value in [&b"{}"[..], b"\0\x7f\xff\xff\xff\0"] {
            let record = Record { value: Some(Bytes::from_static(value)), ..Record::default() };
            assert_eq!(
                decode(&registry, &source, &record).await.unwrap_err().kind,
                ErrorKind::Data
            );
        }
        registry.delete_subjects(&source).await.unwrap();
        assert_eq!(registry.format_of(topic, Part::Value).await, Ok(None));
    }
}

#[tokio::test]
#[ignore = "needs a Schema Registry"]
async fn a_written_value_is_read_back_or_rejected() {
    let protobuf = exactness::REPRESENTATIONS.map(Codec::Protobuf);
    let (codecs, registry) =
        ([Codec::Avro, Codec::JsonSr].into_iter().chain(protobuf), registry().0);
    let checks = codecs.map(|codec| exactness::round_trips(codec, &registry, on_new_topic));
    let faults = Vec::from_iter(futures::future::join_all(checks).await.into_iter().flatten());
    assert!(faults.is_empty(), "{faults:#?}");
}

#[tokio::test]
#[ignore = "needs a Schema Registry"]
async fn a_foreign_schema_is_matched_by_name_and_kept() {
    let (registry, client) = registry();
    let mut source =
        on_new_topic(source((FormatKind::Kafka, Vec::new()), (FormatKind::Avro, Vec::new())));
    let schema = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"int"},
        {"name":"price","type":"float"},{"name":"code","type":["null","int","string"],"default":null},
        {"name":"state","type":{"type":"enum","name":"State","symbols":["NEW","PAID"]}}]}"#;
    let (subject, definition) = (
        format!("{}-value", source.topic),
        Definition { schema: schema.into(), ..Definition::default() },
    );
    let id = client.register(&subject, &definition, false).await.unwrap();
    let infer = async |format: &Format| {
        let inferred = registry.infer(&source.topic, Part::Value, format, false).await?.unwrap();
        Result::<_>::Ok(SqlType::Struct(inferred.columns).to_string())
    };
    assert_eq!(
        infer(&source.value_format).await.unwrap(),
        "STRUCT<`ID` INTEGER, `PRICE` DOUBLE, `CODE` STRUCT<`INT` INTEGER, `STRING` STRING>, `STATE` STRING>"
    );
    let by_id = Format { schema_id: Some(id), ..source.value_format.clone() };
    assert!(infer(&by_id).await.unwrap().starts_with("STRUCT<`id` INTEGER"));
    let other = Format { codec: Codec::Protobuf(None), ..source.value_format.clone() };
    assert_eq!(infer(&other).await.unwrap_err().kind, ErrorKind::Statement);

    let (string, double) = (SqlType::String, SqlType::Double);
    source.values = columns(&[
        ("STATE", string.clone()),
        ("ID", SqlType::Bigint),
        ("PRICE", double),
        ("CODE", string.clone()),
    ]);
    let mut row = vec!["PAID".into(), Value::Bigint(1), Value::Double(2.5), "7".into()];
    registry.register(&source, true).await.unwrap();
    let record = encode(&registry, &source, &[], &row).await.unwrap();
    assert_eq!(
        record.value.as_ref().unwrap()[1..],
        [&id.to_be_bytes()[..], b"\x02\0\0\x20\x40\x04\x027\x02"].concat()
    );
    row[1] = Value::Null;
    assert_eq!(encode(&registry, &source, &[], &row).await.unwrap_err().kind, ErrorKind::Data);

    source.values = columns(&[
        ("ID", string.clone()),
        ("PRICE", MONEY),
        ("CODE", SqlType::Integer),
        ("NEW", string),
    ]);
    assert_eq!(decode(&registry, &source, &record).await.unwrap(), r#"["1",2.50,7,null]"#);
    assert_eq!(registry.register(&source, false).await, Ok(()));
    assert_eq!(registry.register(&source, true).await.unwrap_err().kind, ErrorKind::Statement);
    let nulls = vec![Value::Null; 4];
    assert_eq!(encode(&registry, &source, &[], &nulls).await.unwrap_err().kind, ErrorKind::Fatal);
    assert_eq!(client.versions(&subject, false).await.unwrap(), [1]);
}

/// Allows pairs of an operation and a subject.
struct Allowed(Vec<(Operation, String)>);

#[async_trait::async_trait]
impl SubjectRights for Allowed {
    async fn are_enforced(&self) -> Result<bool> {
        Ok(true)
    }

    async fn authorize(&self, need: &SubjectNeed) -> Result<()> {
        let allows = |subject: &String| self.0.contains(&(need.operation, subject.clone()));
        if need.subjects.iter().any(allows) {
            return Ok(());
        }
        Err(Error::forbidden(format!("needs {} on {}", need.operation, need.object)))
    }
}

fn assert_denied<T>(result: Result<T>, part: &str) {
    let error = result.err().expect(part);
    assert!(error.kind == ErrorKind::Forbidden && error.message.contains(part), "{error}");
}

#[tokio::test]
#[ignore = "needs a Schema Registry"]
async fn every_use_of_the_registry_needs_the_users_right() {
    use Operation::{Delete, Read, Write};
    let (server, client) = registry();
    // A column name of its own gives the schema an ID that no other subject has.
    let name = format!("N{:X}", u64::from_le_bytes(random_bytes()));
    let values = columns(&[(&name, SqlType::Integer)]);
    let source = on_new_topic(source((FormatKind::Kafka, Vec::new()), (FormatKind::Avro, values)));
    let (topic, format, row) = (&source.topic, &source.value_format, [Value::Integer(7)]);
    let own = format!("{topic}-value");
    let rights = |pairs: &[(Operation, &String)]| {
        Arc::new(Allowed(pairs.iter().map(|(it, subject)| (*it, (*subject).clone())).collect()))
    };
    let user = |pairs: &[(Operation, &String)]| server.with_rights(rights(pairs));
    let (nobody, reader) = (user(&[]), user(&[(Read, &own)]));

    assert_denied(reader.register(&source, true).await, "needs WRITE on subject");
    assert_denied(encode(&reader, &source, &[], &row).await, "needs WRITE on subject");
    let record = encode(&user(&[(Read, &own), (Write, &own)]), &source, &[], &row).await.unwrap();
    assert_denied(encode(&nobody, &source, &[], &row).await, "needs READ on subject");
    assert_denied(nobody.infer(topic, Part::Value, format, false).await, "needs READ on subject");
    assert_eq!(nobody.format_of(topic, Part::Value).await, Ok(None));
    assert_denied(reader.delete_subjects(&source).await, "needs DELETE on subject");

    let id = reader.infer(topic, Part::Value, format, false).await.unwrap().unwrap().schema_id;
    let mut by_id = on_new_topic(source.clone());
    by_id.value_format.schema_id = Some(id);
    let other = format!("{}-value", by_id.topic);
    let stranger = user(&[(Read, &other), (Write, &other)]);
    let of_schema = format!("needs READ on a subject of schema {id}");
    assert_denied(
        stranger.infer(&by_id.topic, Part::Value, &by_id.value_format, false).await,
        &of_schema,
    );
    assert_denied(stranger.has_schema(None, Some(id)).await, &of_schema);
    assert_denied(stranger.has_schema(Some(&own), None).await, "needs READ on subject");
    assert_eq!(reader.has_schema(Some(&own), Some(id)).await, Ok(true));
    assert_denied(stranger.register(&by_id, true).await, &of_schema);
    assert_denied(encode(&stranger, &by_id, &[], &row).await, &of_schema);
    assert_denied(decode(&stranger, &source, &record).await, &of_schema);
    assert_denied(decode(&nobody, &by_id, &record).await, &of_schema);
    // In the stranger's own topic, it is a bad record.
    let error = decode(&stranger, &by_id, &record).await.unwrap_err();
    assert!(error.kind == ErrorKind::Data && error.message.contains(&of_schema), "{error}");
    let guid = client.guid("", id).await.unwrap();
    let payload = wire::split(record.value.as_ref().unwrap()).unwrap().1;
    let (header, value) = wire::join_in_header(guid, ottla_schema::format::Format::Avro, payload);
    let header =
        Header { name: wire::Part::Value.header_name().into(), value: Some(header.into()) };
    let (value, headers) = (Some(Bytes::copy_from_slice(value)), vec![header]);
    let by_guid = Record { value, headers, ..Record::default() };
    assert_eq!(decode(&reader, &source, &by_guid).await.unwrap(), "[7]");
    assert_denied(decode(&stranger, &source, &by_guid).await, &of_schema);
    assert_eq!(decode(&stranger, &by_id, &by_guid).await, Err(error));
    for (registry, shows_schema) in [(&reader, true), (&stranger, false)] {
        let printed =
            Printer::new(topic, Part::Value, registry).print(record.value.as_ref(), None).await;
        assert_eq!(printed.contains(&name), shows_schema, "{printed}");
    }

    let shared = Arc::new(RecordedNeeds::new(rights(&[(Read, &own)])));
    let decoded = decode(&server.with_rights(Arc::clone(&shared) as _), &source, &record).await;
    assert_eq!(decoded.unwrap(), "[7]");
    assert_denied(shared.check(&*rights(&[])).await, &of_schema);
    assert_eq!(shared.check(&*rights(&[(Read, &own)])).await, Ok(()));

    let inner = client.parse("", &client.schema("", id).await.unwrap()).await.unwrap();
    let inner = inner.record_name(&[]).unwrap();
    let outer =
        json!({"type": "record", "name": "Outer", "fields": [{"name": "a", "type": inner}]});
    let references = json!([{"name": inner, "subject": own, "version": 1}]);
    let referring = json!({"schema": outer.to_string(), "references": references});
    client.register(&other, &serde_json::from_value(referring).unwrap(), false).await.unwrap();
    assert_denied(stranger.infer(&by_id.topic, Part::Value, format, false).await, "references");
    let both = user(&[(Read, &other), (Read, &own)]);
    assert!(both.infer(&by_id.topic, Part::Value, format, false).await.unwrap().is_some());

    let alias = on_new_topic(source.clone());
    let aliased = format!("{}-value", alias.topic);
    let config = [("alias".to_owned(), own.as_str().into())].into_iter().collect();
    client.set_config(&aliased, Some(config)).await.unwrap();
    assert_denied(user(&[(Delete, &aliased)]).delete_subjects(&alias).await, "the alias target");

    // A soft-deleted version still gives the right to its ID.
    client.delete(&other, None, false).await.unwrap();
    client.delete(&other, None, true).await.unwrap();
    user(&[(Delete, &own)]).delete_subjects(&source).await.unwrap();
    assert_eq!(decode(&reader, &source, &record).await.unwrap(), "[7]");
}

#[tokio::test]
#[ignore = "needs a Schema Registry"]
async fn narrower_types_are_written_back() {
    let (registry, client) = registry();
    let mut source =
        on_new_topic(source((FormatKind::Kafka, Vec::new()), (FormatKind::Avro, Vec::new())));
    let schema = r#"{"type":"record","name":"N","fields":[
        {"name":"f","type":{"type":"array","items":{"type":"map","values":["null","float"]}}},
        {"name":"u","type":["string","float"]},
        {"name":"b","type":{"type":"int","connect.type":"int8"}},
        {"name":"d","type":{"type":"bytes","logicalType":"decimal","precision":50,"scale":40}}]}"#;
    let definition = Definition { schema: schema.into(), ..Definition::default() };
    client.register(&format!("{}-value", source.topic), &definition, false).await.unwrap();
    let inferred = registry.infer(&source.topic, Part::Value, &source.value_format, false).await;
    source.values = inferred.unwrap().unwrap().columns;
    source.values[1].sql_type = SqlType::Double;
    let write = async |row: &str| {
        let row = json::read_row(row.as_bytes(), &source.values).unwrap();
        encode(&registry, &source, &[], &row).await
    };
    let record = write(r#"{"f":[{"k":0.1}],"u":10.01,"b":-128,"d":"1.5"}"#).await;
    let (record, mut out) = (record.unwrap(), Vec::new());
    let mut decoder = Decoder::new(source.clone().into(), &registry).unwrap();
    decoder.decode(0, &[consumed(record.clone())], &[], &mut out).await.unwrap();
    let row = out.remove(0).unwrap().row.unwrap();
    assert_eq!(row[1], Value::Double(10.01_f32.into()));
    assert_eq!(encode(&registry, &source, &[], &row[..4]).await, Ok(record));
    for row in [
        r#"{"f":[{"k":0.1234567890123}],"u":1,"b":0,"d":"1"}"#,
        r#"{"f":[],"u":1e39,"b":0,"d":"1"}"#,
        r#"{"f":[],"u":1e-46,"b":0,"d":"1"}"#,
        r#"{"f":[],"u":1,"b":128,"d":"1"}"#,
        r#"{"f":[],"u":1,"b":0,"d":"x"}"#,
        r#"{"f":[],"u":1,"b":0,"d":"1e-41"}"#,
    ] {
        assert_eq!(write(row).await.unwrap_err().kind, ErrorKind::Data, "{row}");
    }
}

#[tokio::test]
#[ignore = "needs a Schema Registry"]
async fn protobuf_has_the_same_message_with_and_without_a_registry() {
    use crate::model::NullableRepresentation::{Optional, Wrapper};
    let ((registry, _), (mut all, mut row)) = (registry(), every_type());
    let map = SqlType::Map(SqlType::Integer.into(), SqlType::Double.into());
    all.extend(columns(&[("N", SqlType::Array(SqlType::Bigint.into())), ("Z", map)]));
    row.push(Value::Array(vec![Value::Bigint(0), Value::Bigint(-1)]));
    let entries = [(0, Value::Double(0.0)), (1, Value::Null), (-2, Value::Double(-0.0))];
    row.push(Value::Map(entries.map(|(key, value)| (Value::Integer(key), value)).into()));
    let zeros = r#"{"b":false,"i":0,"l":0,"f":0,"m":0,"s":"","y":"","d":0,"t":0,"ts":-1,"r":{}}"#;
    let rows = [row, json::read_row(zeros.as_bytes(), &all).unwrap(), vec![Value::Null; all.len()]];
    for nullable in [None, Some(Optional), Some(Wrapper)] {
        let mut with = on_new_topic(source(
            (FormatKind::Kafka, Vec::new()),
            (FormatKind::Protobuf, all.clone()),
        ));
        with.value_format.codec = Codec::Protobuf(nullable);
        with.set_lossy();
        let without = tests::without_registry(with.clone());
        let mut text = String::new();
        for row in &rows {
            let framed = encode(&registry, &with, &[], row).await.unwrap();
            let plain = encode(&registry, &without, &[], row).await.unwrap();
            assert_eq!(plain.value.as_ref().unwrap()[..], framed.value.as_ref().unwrap()[6..]);
            text = decode(&registry, &without, &plain).await.unwrap();
            assert_eq!(decode(&registry, &with, &framed).await.unwrap(), text, "{nullable:?}");
        }
        assert_eq!(text.starts_with("[null,null,null,null,null,null,null,"), nullable.is_some());
        let inferred = registry.infer(&with.topic, Part::Value, &with.value_format, false).await;
        assert_eq!(inferred.unwrap().unwrap().columns, all);
    }
}
