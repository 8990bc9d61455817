//! The mappings of the three registry formats, with schemas that other producers wrote.

use ottla_schema::{
    format::{Format, Schema as Registered},
    wire,
};
use serde_json::{Value as Json, json};

use super::{mock::Server, *};
use crate::converter::avro;

/// A converter whose registry has `text` under the ID 1.
pub(super) async fn reader(
    format: Format,
    text: &str,
    settings: Settings<'_>,
) -> Box<dyn Converter> {
    let registry = Server::registry(vec![json!({"schemaType": format, "schema": text})]).await;
    let class = match format {
        Format::Avro => "Avro",
        Format::Json => "JsonSchema",
        Format::Protobuf => "Protobuf",
    };
    with_registry(class, &registry.url, settings)
}

pub(super) async fn read(converter: &mut Box<dyn Converter>, payload: &[u8]) -> Result<Data> {
    converter.deserialize("t", Some(wire::join(1, payload).into())).await
}

/// Reads what the registry's own encoder writes for `value`. The result must survive a round trip
/// through a derived schema, and must be written as it was read under the original schema.
async fn convert(format: Format, text: &str, message: Option<&str>, value: &Json) -> Data {
    let schema = Registered::parse(format, text, &[]).unwrap();
    let payload = schema.encode(value, message).unwrap();
    let mut converter = reader(format, text, &[]).await;
    let data = read(&mut converter, &payload).await.unwrap();
    let written = converter.serialize("t", &data).await.unwrap();
    assert_eq!(converter.deserialize("t", written).await.as_ref(), Ok(&data));

    let written = reader(format, text, &BY_ID).await.serialize("t", &data).await.unwrap().unwrap();
    if format != Format::Json {
        assert_eq!(schema.decode(&written[5..]), schema.decode(&payload));
    }
    assert_eq!(converter.deserialize("t", Some(written)).await.as_ref(), Ok(&data));
    data
}

fn field<'a>(data: &'a Data, name: &str) -> &'a Schema {
    data.schema.as_ref().unwrap().field(name).unwrap().1
}

#[tokio::test]
async fn a_debezium_envelope_keeps_its_logical_names_parameters_and_nulls() {
    let registry = Server::registry(Vec::new()).await;
    for class in REGISTRY_CONVERTERS {
        let mut writer = with_registry(class, &registry.url, &[]);
        let mut reader = with_registry(class, &registry.url, &[]);
        registry.requests.lock().clear();
        for _ in 0..3 {
            let written = writer.serialize("t", &envelope()).await.unwrap();
            assert_eq!(reader.deserialize("t", written).await, Ok(envelope()), "{class}");
        }
        // Protobuf also requests the latest version, for its layout.
        let expected = if class == "Protobuf" { 3 } else { 2 };
        assert_eq!(registry.requests.lock().len(), expected, "{class}");
        assert_eq!(writer.serialize("t", &Data::default()).await, Ok(None));
        assert_eq!(reader.deserialize("t", None).await, Ok(Data::default()));
    }
}

#[tokio::test]
async fn primitives_schemaless_values_and_invalid_names() {
    let registry = Server::registry(Vec::new()).await;
    let nested = Value::Map(vec![("a".into(), Value::Array(vec![Value::Int64(1), Value::Null]))]);
    let invalid = structure([("1 é", required(Type::Int8))]).with_name("io.confluent.my-topic.V");
    let invalid = Data::new(invalid, Value::Struct(vec![Value::Int8(1)]));
    for class in REGISTRY_CONVERTERS {
        let mut converter = with_registry(class, &registry.url, &[("scrub.invalid.names", "true")]);
        let mut all = vec![
            Data::new(optional(Type::String), "key".into()),
            Data::new(required(Type::Int8), Value::Int8(0)),
            Data::new(logical::decimal(1), bytes(&[1, 2])),
        ];
        all.extend((class != "Protobuf").then(|| Data::schemaless(nested.clone())));
        for data in all {
            let written = converter.serialize("t", &data).await.unwrap();
            assert_eq!(converter.deserialize("t", written).await, Ok(data), "{class}");
        }
        if class != "JsonSchema" {
            let written = converter.serialize("t", &invalid).await.unwrap();
            let data = converter.deserialize("t", written).await.unwrap();
            assert_eq!(plain(&data), r#"{"x1__C3_A9":1}"#);
            let strict = with_registry(class, &registry.url, &[]).serialize("t", &invalid).await;
            assert_data_error(strict, "scrub.invalid.names=true");
        }
    }
}

#[test]
fn derived_avro_schemas_have_the_documented_properties() {
    let schema = structure([
        ("a", optional(Type::Int16)),
        ("b", optional(Type::String).with_default("x".into())),
        ("c", logical::decimal(2)),
    ]);
    let text = avro::schema_json(Some(&schema.with_name("n.R")), avro::Options::default()).unwrap();
    let expected = json!({"type": "record", "name": "R", "namespace": "n", "connect.name": "n.R", "fields": [
        {"name": "a", "type": ["null", {"type": "int", "connect.type": "int16"}], "default": null},
        {"name": "b", "type": [{"type": "string", "connect.default": "x"}, "null"], "default": "x"},
        {"name": "c", "type": {
            "type": "bytes", "logicalType": "decimal", "scale": 2, "precision": 64,
            "connect.version": 1, "connect.parameters": {"scale": "2"}, "connect.name": logical::DECIMAL,
        }},
    ]});
    assert_eq!(serde_json::from_str::<Json>(&text).unwrap(), expected);
}

#[tokio::test]
async fn avro_enums_unions_fixed_and_logical_types() {
    let schema = json!({"type": "record", "name": "R", "namespace": "n", "fields": [
        {"name": "e", "type": {"type": "enum", "name": "E", "symbols": ["A", "B"]}, "default": "A"},
        {"name": "u", "type": ["int", "null", "E", {"type": "array", "items": "long"}]},
        {"name": "f", "type": {"type": "fixed", "name": "F", "size": 2}},
        {"name": "d", "type": {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 1}},
        {"name": "t", "type": [{"type": "long", "logicalType": "timestamp-millis"}, "null"]},
    ]});
    let value = json!({"e": "B", "u": {"n.E": "A"}, "f": "ab", "d": "\u{f}", "t": {"long": 5}});
    let data = convert(Format::Avro, &schema.to_string(), None, &value).await;
    let expected = r#"{"e":"B","u":{"int":null,"E":"A","array":null},"f":"YWI=","d":1.5,"t":5}"#;
    assert_eq!(plain(&data), expected);
    assert_eq!(field(&data, "e").parameters["io.confluent.connect.avro.Enum.B"], "B");
    assert_eq!(field(&data, "e").default, Some("A".into()));
    assert_eq!(field(&data, "d").parameters[logical::PRECISION], "4");
    assert_eq!(*field(&data, "t"), logical::timestamp().with_optional(true));

    let enhanced = avro::Options { enhanced: true, ..Default::default() };
    let text = avro::schema_json(data.schema.as_deref(), enhanced).unwrap();
    assert!(text.contains(r#"{"type":"enum","name":"E","symbols":["A","B"]"#), "{text}");
    assert_eq!(Registered::parse(Format::Avro, &text, &[]).unwrap().check_new(), Ok(()));
}

const ORDER: &str = r#"syntax = "proto3"; package shop;
    import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
    import "google/type/date.proto";
    message Other { map<string, string> m = 1; message Inner { string s = 1; Pair p = 2; } }
    message Pair { int32 a = 1; int32 b = 2; }
    message Order {
        enum State { NEW = 0; PAID = 5; }
        sint64 id = 9; State state = 2;
        oneof payment { string card = 3; fixed32 account = 4; }
        repeated int32 counts = 5; map<int32, Pair> pairs = 6; optional bool gift = 7;
        google.protobuf.Timestamp at = 8; google.protobuf.StringValue note = 1;
        google.type.Date day = 10; uint32 zero = 11;
    }"#;

#[tokio::test]
async fn protobuf_oneofs_enums_maps_and_well_known_types() {
    let value = json!({
        "id": -3, "state": "PAID", "account": 4_000_000_000_u32, "counts": [1, -1],
        "pairs": {"7": {"a": 1}}, "at": "1969-12-31T23:59:59.250Z", "note": "n",
        "day": {"year": 1970, "month": 2, "day": 1},
    });
    let data = convert(Format::Protobuf, ORDER, Some("Order"), &value).await;
    let expected = concat!(
        r#"{"id":-3,"state":"PAID","payment_0":{"card":null,"account":4000000000},"counts":[1,-1],"#,
        r#""pairs":[[7,{"a":1,"b":0}]],"gift":null,"at":-750,"note":{"value":"n"},"day":31,"zero":0}"#,
    );
    assert_eq!(plain(&data), expected);
    assert_eq!(field(&data, "id").parameters["io.confluent.connect.protobuf.Tag"], "9");
    assert!(field(&data, "at").is_named(logical::TIMESTAMP));

    let settings = [("wrapper.for.nullables", "true"), ("int.for.enums", "true")];
    let mut converter = reader(Format::Protobuf, ORDER, &settings).await;
    // Order, with a note, and with counts that are not packed.
    let data = read(&mut converter, b"\x02\x04\x0a\x03\x0a\x01n\x28\x01\x28\x02").await.unwrap();
    for part in [r#""state":0"#, r#""counts":[1,2]"#, r#""note":"n""#] {
        assert!(plain(&data).contains(part), "{}", plain(&data));
    }
    let written = converter.serialize("t", &data).await.unwrap();
    assert_eq!(converter.deserialize("t", written).await, Ok(data));
    // Other.Inner, which follows a map, with an unknown field, and with a message in two parts.
    let data = read(&mut converter, b"\x04\x00\x00\x78\x01\x12\x02\x08\x01\x12\x02\x10\x02").await;
    assert_eq!(plain(&data.unwrap()), r#"{"s":"","p":{"a":1,"b":2}}"#);
    assert_data_error(read(&mut converter, b"\x04\x00\x02").await, "select no message");
    assert_data_error(read(&mut converter, b"\x02\x08").await, "select no message");
}

pub(super) const BY_ID: [(&str, &str); 3] = [
    ("auto.register.schemas", "false"),
    ("use.schema.id", "1"),
    ("id.compatibility.strict", "false"),
];

#[tokio::test]
async fn a_full_name_selects_a_nested_protobuf_message() {
    let mut converter = reader(Format::Protobuf, ORDER, &BY_ID).await;
    for (name, payload) in [
        ("shop.Other.Inner", &b"\x04\0\0\x0a\x01x"[..]),
        ("elsewhere.Pair", b"\x02\x02"),
        // Debezium's `Value`, for example, must not select a nested message of that name.
        ("Inner", b"\0"),
    ] {
        let schema = structure([("s", required(Type::String))]).with_name(name);
        let data = Data::new(schema, Value::Struct(vec!["x".into()]));
        assert_eq!(converter.serialize("t", &data).await.unwrap().unwrap()[5..], *payload);
    }
}

#[tokio::test]
async fn protobuf_rejects_what_it_cannot_express() {
    let registry = Server::registry(Vec::new()).await;
    let mut converter = with_registry("Protobuf", &registry.url, &[]);
    let list = |item: Schema| required(Type::Array(item.into()));
    for (item, message) in [
        (optional(Type::Int8), "cannot hold a null"),
        (list(required(Type::Int8)), "arrays of arrays"),
    ] {
        let value = Value::Struct(vec![Value::Array(vec![Value::Null])]);
        let data = Data::new(structure([("a", list(item))]), value);
        assert_data_error(converter.serialize("t", &data).await, message);
    }
}

#[tokio::test]
async fn json_schema_unions_references_and_untyped_values() {
    let schema = r##"{"title": "Order", "required": ["id"], "properties": {
        "id": {"type": "integer"},
        "state": {"enum": ["new", "paid"], "default": "new"},
        "code": {"type": ["string", "number", "null"]},
        "who": {"oneOf": [{"$ref": "#/definitions/a%20b"}, {"properties": {"firm": {"type": "string"}}}]},
        "both": {"allOf": [{"$ref": "#/definitions/a%20b"}, {"properties": {"n": {"type": "number"}}}]},
        "counts": {"type": "object", "additionalProperties": {"type": "integer"}},
        "extra": {}
    }, "definitions": {"a b": {"type": "object", "required": ["name"], "properties": {"name": {"type": "string"}}}}}"##;
    let value = json!({
        "id": 1, "code": 2.5, "who": {"firm": "f"}, "both": {"name": "x", "n": 1},
        "counts": {"a": 1}, "extra": [1, {"a": null}], "undeclared": 0,
    });
    let data = convert(Format::Json, schema, None, &value).await;
    let expected = concat!(
        r#"{"id":1,"state":"new","code":{".0":null,".1":2.5},"who":{".0":null,".1":{"firm":"f"}},"#,
        r#""both":{"name":"x","n":1.0},"counts":{"a":1},"extra":"[1,{\"a\":null}]"}"#,
    );
    assert_eq!(plain(&data).replace("io.confluent.connect.json.OneOf.field", ""), expected);
    assert!(!field(&data, "id").optional && field(&data, "counts").optional);

    let payload = br#"{"id": 1, "state": "lost"}"#;
    assert!(read(&mut reader(Format::Json, schema, &[]).await, payload).await.is_ok());
    let mut validating =
        reader(Format::Json, schema, &[("json.fail.invalid.schema", "true")]).await;
    assert_data_error(read(&mut validating, payload).await, "not valid");
}

#[tokio::test]
async fn constants_and_nested_properties_select_the_member_of_a_json_union() {
    let member = |tag: Json, inner: &str| json!({"properties": {"tag": tag, "body": {"properties": {inner: {"type": "integer"}}}}});
    let members = [
        member(json!({"const": "card"}), "a"),
        member(json!({"enum": ["cash", "gift"]}), "a"),
        member(json!({"const": 1}), "a"),
        member(json!({"const": 2}), "a"),
        member(json!({"const": 2}), "b"),
    ];
    let mut converter = reader(Format::Json, &json!({"anyOf": members}).to_string(), &BY_ID).await;
    for (payload, expected) in [
        (r#"{"tag":"card"}"#, 0),
        (r#"{"tag":"gift"}"#, 1),
        (r#"{"tag":"unknown"}"#, 0),
        (r#"{"tag":2.0,"body":{"a":1}}"#, 3),
        (r#"{"tag":2,"body":{"b":1}}"#, 4),
    ] {
        let data = read(&mut converter, payload.as_bytes()).await.unwrap();
        let Value::Struct(values) = &data.value else { panic!("{data:?}") };
        assert_eq!(values.iter().position(|value| !value.is_null()), Some(expected), "{payload}");
        assert!(!format!("{:?}", data.schema).contains("ottla."), "{data:?}");
        let written = converter.serialize("t", &data).await.unwrap();
        assert_eq!(converter.deserialize("t", written).await, Ok(data), "{payload}");
    }
}

#[tokio::test]
async fn a_null_is_an_absent_property_if_the_json_schema_forbids_null() {
    let schema = r#"{"properties": {
        "text": {"type": "string"}, "any": {"type": "object"}, "nullable": {"type": ["null", "string"]},
        "state": {"type": "string", "default": "new"}
    }, "anyOf": [{"properties": {"n": {"type": "integer"}}, "required": ["n"]}, {}]}"#;
    let fields =
        ["text", "any", "nullable", "state", "n"].map(|name| (name, optional(Type::Int64)));
    let nulls = Data::new(structure(fields), Value::Struct(vec![Value::Null; 5]));
    for (keeps_null, expected) in
        [("false", r#"{"nullable":null,"state":"new"}"#), ("true", r#"{"nullable":null}"#)]
    {
        let more =
            [("json.fail.invalid.schema", "true"), ("ignore.default.for.nullables", keeps_null)];
        let mut converter = reader(Format::Json, schema, &[&BY_ID[..], &more].concat()).await;
        let written = converter.serialize("t", &nulls).await.unwrap().unwrap();
        assert_eq!(str::from_utf8(&written[5..]), Ok(expected));
    }
}

#[tokio::test]
async fn protobuf_structs_are_read_as_json_text() {
    let text = "syntax = 'proto3'; import 'google/protobuf/struct.proto'; message M { \
        google.protobuf.Struct s = 1; google.protobuf.Value v = 2; google.protobuf.ListValue l = 3; \
        google.protobuf.Struct absent = 4; }";
    let value = json!({"s": {"a": {"b": [1, -0.5, null, true, {}]}}, "v": "é\"", "l": [[]]});
    let payload =
        Registered::parse(Format::Protobuf, text, &[]).unwrap().encode(&value, None).unwrap();
    let data = read(&mut reader(Format::Protobuf, text, &[]).await, &payload).await.unwrap();
    let texts = ["s", "v", "l"].map(|name| Value::String(value[name].to_string().into()));
    assert_eq!(data.value, Value::Struct([&texts[..], &[Value::Null]].concat()));
}

#[tokio::test]
async fn recursive_schemas_are_rejected() {
    for (format, text) in [
        (
            Format::Avro,
            r#"{"type":"record","name":"N","fields":[{"name":"n","type":["null","N"]}]}"#,
        ),
        (Format::Protobuf, "syntax = 'proto3'; message N { N n = 1; }"),
        (Format::Json, r##"{"properties":{"n":{"$ref":"#"}}}"##),
    ] {
        assert_data_error(read(&mut reader(format, text, &[]).await, &[0]).await, "recursive");
    }
}

#[tokio::test]
async fn declared_counts_and_shared_types_cannot_exhaust_memory() {
    let mut nulls = reader(Format::Avro, r#"{"type":"array","items":"null"}"#, &[]).await;
    let mut payload = Vec::new();
    avro::write_long(&mut payload, i64::MAX);
    assert_data_error(read(&mut nulls, &payload).await, "too many values");

    // Each level uses the next one twice.
    let doubling = (0..30).fold(json!("int"), |inner, level| {
        let again = inner.get("name").unwrap_or(&inner).clone();
        let fields = json!([{"name": "a", "type": inner}, {"name": "b", "type": again}]);
        json!({"type": "record", "name": format!("R{level}"), "fields": fields})
    });
    let mut converter = reader(Format::Avro, &doubling.to_string(), &[]).await;
    assert_data_error(read(&mut converter, &[0]).await, "exceeds 16 MiB");
}

#[tokio::test]
async fn converters_and_the_registry_reject_the_same_malformed_avro() {
    let text = r#"{"type":"array","items":"int"}"#;
    let mut converter = reader(Format::Avro, text, &[]).await;
    let registered = Registered::parse(Format::Avro, text, &[]).unwrap();
    let sized = b"\x03\x04\x02\x04\x02\x86\x80\x80\x80\0\0";
    assert_eq!(plain(&read(&mut converter, sized).await.unwrap()), "[1,2,3]");
    assert_eq!(registered.decode(sized), Ok(json!([1, 2, 3])));
    for (payload, message) in [
        // A reader that skips the block by its size would continue at another place.
        (&b"\x03\x06\x02\x04\0"[..], "a block's size"),
        (b"\x02\x82\x80\x80\x80\x80\0\0", "more than 32 bits"),
        (b"\x02\x80", "ends inside"),
        (b"\0\0", "ends 1 bytes before"),
    ] {
        assert_data_error(read(&mut converter, payload).await, message);
        assert!(registered.validate(payload).unwrap_err().message.contains(message));
    }
}

#[test]
fn avro_files_may_nest_deeper_than_registered_schemas() {
    let leaf = (optional(Type::Boolean), Value::Boolean(true));
    let (schema, value) = (1..crate::api::MAX_DEPTH).fold(leaf, |(schema, value), _| {
        (structure([("f", schema)]).with_optional(true), Value::Struct(vec![value]))
    });
    let encoder = avro::Encoder::new(Some(&schema.into()), avro::Options::default()).unwrap();
    let mut out = Vec::new();
    encoder.write(&mut out, &value).unwrap();
    assert_eq!(out, [&[2; crate::api::MAX_DEPTH][..], &[1]].concat());
    assert!(Registered::parse(Format::Avro, encoder.schema_json(), &[]).is_err());
}
