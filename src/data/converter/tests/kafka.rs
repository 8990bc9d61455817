//! Kafka's own converters, compared with the recorded output of the originals.

use super::*;
use crate::converter::json;

async fn written(class: &str, settings: Settings<'_>, data: &Data) -> Option<String> {
    // Only a key's text omits milliseconds, as Java's does.
    let mut converter = try_create(class, settings, Part::Key, Sandbox::default()).unwrap();
    let bytes = converter.serialize("t", data).await.unwrap()?;
    Some(String::from_utf8(bytes.into()).unwrap())
}

async fn read(class: &str, settings: Settings<'_>, input: impl AsRef<[u8]>) -> Result<Data> {
    create(class, settings).deserialize("t", Some(Bytes::copy_from_slice(input.as_ref()))).await
}

#[tokio::test]
async fn the_output_equals_that_of_kafka() {
    let keeping = ("replace.null.with.default", "false");
    let numeric = [("schemas.enable", "false"), ("decimal.format", "NUMERIC"), keeping];
    // Kafka infers a type from these, and then writes another text.
    let altered = ["null", "1.0", "1e3", "1e300", "+5", "007", "[1, 2.5]", " 1"];
    let (mut data, mut compared, mut differences) = (Data::default(), 0, Vec::new());
    let mut is_skipped = false;
    for (kind, text) in include_str!("kafka.txt").lines().filter_map(|line| line.split_once(' ')) {
        let (class, settings): (_, Settings<'_>) = match kind {
            "data" | "infer" => {
                let class = if kind == "data" { "Json" } else { "SimpleHeader" };
                data = read(class, &[keeping], text).await.unwrap();
                is_skipped = kind == "infer" && altered.contains(&text);
                continue;
            }
            _ if is_skipped => continue,
            "json" => ("Json", &[("replace.null.with.default", "true")]),
            "plain" => ("Json", &numeric),
            "header" => ("SimpleHeader", &[]),
            "string" => ("String", &[]),
            _ => continue,
        };
        let expected = (text != "(none)").then(|| {
            if class == "Json" { text.to_owned() } else { serde_json::from_str(text).unwrap() }
        });
        // Kafka writes a field's default in place of a null.
        let expected = match class {
            "SimpleHeader" => {
                expected.map(|it: String| it.replace(r#""note":"none""#, r#""note":null"#))
            }
            _ => expected,
        };
        let actual = written(class, settings, &data).await;
        differences
            .extend((actual != expected).then(|| format!("{kind}: {actual:?}\n != {expected:?}")));
        compared += 1;
    }
    assert!(differences.is_empty() && compared > 100, "{}", differences.join("\n"));
}

#[tokio::test]
async fn an_unchanged_embedded_schema_is_shared_in_every_layout() {
    let mut converter = create("Json", &[]);
    for layout in [
        r#"{"schema":{"type":"T"},"payload":N}"#,
        r#" { "schema": { "type": "T" }, "payload": N } "#,
        r#"{"payload":N,"schema":{"type":"T"}}"#,
        r#"{"schema":{"type":"string"},"payload":0,"payload":N,"schema":{"type":"T"}}"#,
    ] {
        let mut all = Vec::new();
        for (kind, number) in [("int8", "1"), ("int16", "2"), ("int8", "3")] {
            let record = layout.replace('T', kind).replace('N', number);
            all.push(converter.deserialize("t", Some(record.into())).await.unwrap());
        }
        let values: Vec<_> = all.iter().map(|data| data.value.clone()).collect();
        assert_eq!(values, [Value::Int8(1), Value::Int16(2), Value::Int8(3)]);
        assert!(Arc::ptr_eq(all[0].schema.as_ref().unwrap(), all[2].schema.as_ref().unwrap()));
    }
    let extra = r#"{"schema":{"type":"int8"},"payload":1,"more":2}"#;
    assert_data_error(converter.deserialize("t", Some(extra.into())).await, "schemas.enable=false");
}

#[tokio::test]
async fn json_that_does_not_match_its_schema_is_a_data_error() {
    let content = r#"{"type":"struct","fields":[{"field":"n","type":"int8"}]}"#;
    let settings = [("schema.content", content)];
    assert_eq!(plain(&read("Json", &settings, r#"{"x":0,"n":1.0}"#).await.unwrap()), r#"{"n":1}"#);
    for (json, message) in [
        (r#"{"n":"secret"}"#, "field 'n': expected int8, but found a JSON string"),
        (r#"{"n":128}"#, "does not fit"),
        (r#"{"n":1.5}"#, "not a 64-bit integer"),
        (r#"{"n":1e999999999}"#, "not a 64-bit integer"),
        ("{}", "required"),
        (r#"{"n":1} 2"#, "at byte 8"),
        (r#"{"n":1,}"#, "invalid JSON"),
    ] {
        assert_data_error(read("Json", &settings, json).await, message);
    }
    let invalid = try_create("Json", &[("schema.content", "{}")], Part::Value, Sandbox::default());
    assert!(matches!(invalid, Err(Error::Fatal(text)) if text.contains("schema.content")));
}

#[tokio::test]
async fn nesting_and_expansion_are_bounded() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    assert!(json::parse(nested(64).as_bytes()).is_ok());
    assert_data_error(json::parse(nested(65).as_bytes()), "nested");
    assert_data_error(json::parse(nested(100_000).as_bytes()), "nested");
    assert!(read("SimpleHeader", &[], nested(30_000)).await.unwrap().value.as_str().is_some());

    let fields = (0..1000).map(|index| Field::new(format!("f{index}"), optional(Type::Int8)));
    let wide = required(Type::Array(required(Type::Struct(fields.collect())).into()));
    let empty_rows = format!("[{}{{}}]", "{},".repeat(200));
    assert_data_error(json::parse_as(&wide, empty_rows.as_bytes()), "too many values");
    let large = optional(Type::Bytes).with_default(bytes(&[1; 1 << 16]));
    let nulls = format!("[{}null]", "null,".repeat(100));
    let defaults = json::parse_as(&required(Type::Array(large.into())), nulls.as_bytes());
    assert_data_error(defaults, "too many values");
}

#[tokio::test]
async fn header_inference_loses_nothing() {
    for text in ["12:30", "1,2", "[1] x", "12e4567", "2024-02-30", "true story", ""] {
        assert_eq!(read("SimpleHeader", &[], text).await.unwrap().value, text.into());
    }
    for text in [
        "3.141592653589793",
        "0.12345678901234567890123",
        "[16777217,0.5]",
        "1969-12-31",
        r#"["a\"b\\"]"#,
        r#"[1,"a"]"#,
        "[]",
        "007",
        "+5",
        " 1",
        "-0",
        "1.0",
        "1.50",
        "1e3",
        "null",
        "[1, 2.5]",
        "1970-01-01",
        "2024-02-29T00:00:00.000Z",
    ] {
        let data = read("SimpleHeader", &[], text).await.unwrap();
        assert_eq!(written("SimpleHeader", &[], &data).await.unwrap(), text);
    }
    assert_eq!(read("SimpleHeader", &[], [0xff]).await.unwrap().value, bytes(&[0xff]));
}

#[tokio::test]
async fn primitives_have_the_encodings_of_kafka_serializers() {
    let cases: [(_, _, _, &[u8]); 11] = [
        ("Boolean", "", Value::Boolean(true), &[1]),
        ("Short", "", Value::Int16(-2), &[0xff, 0xfe]),
        ("Integer", "", Value::Int32(1), &[0, 0, 0, 1]),
        ("Long", "", Value::Int64(256), &[0, 0, 0, 0, 0, 0, 1, 0]),
        ("Float", "", Value::Float32(1.0), &[0x3f, 0x80, 0, 0]),
        ("Double", "", Value::Float64(-2.0), &[0xc0, 0, 0, 0, 0, 0, 0, 0]),
        ("ByteArray", "", bytes(b"ab"), b"ab"),
        ("String", "", "é".into(), &[0xc3, 0xa9]),
        ("String", "iso-8859-1", "é".into(), &[0xe9]),
        ("String", "UTF-16", "é".into(), &[0xfe, 0xff, 0, 0xe9]),
        ("String", "UTF-16LE", "é".into(), &[0xe9, 0]),
    ];
    for (class, encoding, value, encoded) in cases {
        let mut converter = create(class, &[("converter.encoding", encoding)]);
        let data = converter.deserialize("t", Some(encoded.to_vec().into())).await.unwrap();
        assert_eq!(data.value, value);
        assert_eq!(converter.serialize("t", &data).await.unwrap().unwrap(), encoded);
        let null = converter.deserialize("t", None).await.unwrap();
        assert_eq!(null.schema, data.schema);
        assert_eq!(converter.serialize("t", &null).await, Ok(None));
    }
    assert_data_error(read("Integer", &[], [1]).await, "1 bytes are not a serialized int32");
    let text = Data::schemaless("x".into());
    assert_data_error(create("ByteArray", &[]).serialize("t", &text).await, "found string");
}
