//! The formats with a real Schema Registry.

use std::{env, time::Duration};

use bytes::Bytes;
use ottla_client::{ClientSecurity, Record};
use ottla_core::security::random_bytes;
use ottla_registry::client::{Definition, RegistryClient};

use super::{
    tests::{MONEY, columns, consumed, every_type, source, text},
    *,
};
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
    decoder.decode(0, &[consumed(record.clone())], &mut out).await?;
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
        assert_eq!(registry.infer(topic, Part::Value, format).await, Ok(None));
        registry.register(&source, false).await.unwrap();
        assert_eq!(registry.format_of(topic, Part::Key).await, Ok(Some(kind)));
        assert_eq!(registry.infer(topic, Part::Value, format).await.unwrap().unwrap().columns, all);

        let record = encode(&registry, &source, key, &row).await.unwrap();
        assert_eq!(encoder.encode_key(&key.to_vec()).await.unwrap(), record.key);
        let expected = text(&[&source.keys[..], &all].concat(), &[key, &row].concat());
        assert_eq!(decode(&registry, &source, &record).await, Ok(expected));
        let mut printer = Printer::new(topic, Part::Value, &registry);
        assert!(printer.print(record.value.as_ref()).await.contains(r#""M":-0.50"#));
        assert_eq!(printer.formats(), name_of(kind));

        let record =
            encode(&registry, &source, &[Value::Null], &vec![Value::Null; all.len()]).await;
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
        let inferred = registry.infer(&source.topic, Part::Value, format).await?.unwrap();
        Result::<_>::Ok(SqlType::Struct(inferred.columns).to_string())
    };
    assert_eq!(
        infer(&source.value_format).await.unwrap(),
        "STRUCT<`ID` INTEGER, `PRICE` DOUBLE, `CODE` STRUCT<`INT` INTEGER, `STRING` STRING>, `STATE` STRING>"
    );
    let by_id = Format { schema_id: Some(id), ..source.value_format.clone() };
    assert!(infer(&by_id).await.unwrap().starts_with("STRUCT<`id` INTEGER"));
    let other = Format { kind: FormatKind::Protobuf, ..source.value_format.clone() };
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
