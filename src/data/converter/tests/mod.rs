//! Tests of the converters, through the plugin API.

mod connection;
mod exact;
mod formats;
mod kafka;
mod layouts;
mod mock;
mod properties;
mod servers;

use std::sync::Arc;

use bytes::Bytes;
use ottla_core::base::SystemClock;

use super::json::{DecimalFormat, Style, write_value};
use crate::api::{
    Converter, Data, Environment, Error, Field, Part, Result, Sandbox, Schema, Type, Value, logical,
};

const REGISTRY_CONVERTERS: [&str; 3] = ["Avro", "Protobuf", "JsonSchema"];

type Settings<'a> = &'a [(&'a str, &'a str)];

fn try_create(
    class: &str,
    settings: Settings<'_>,
    part: Part,
    sandbox: Sandbox,
) -> Result<Box<dyn Converter>> {
    let plugin = super::find(class).unwrap();
    let raw = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    let environment = Environment { sandbox: Arc::new(sandbox), clock: Arc::new(SystemClock) };
    (plugin.create)(&(plugin.definition)().parse(raw.collect())?, part, &environment)
}

fn create(class: &str, settings: Settings<'_>) -> Box<dyn Converter> {
    try_create(class, settings, Part::Value, Sandbox::default()).unwrap()
}

fn with_registry(class: &str, url: &str, settings: Settings<'_>) -> Box<dyn Converter> {
    create(class, &[&[("schema.registry.url", url)], settings].concat())
}

fn required(kind: Type) -> Schema {
    Schema::new(kind)
}

fn optional(kind: Type) -> Schema {
    Schema::new(kind).with_optional(true)
}

fn structure<const N: usize>(fields: [(&str, Schema); N]) -> Schema {
    Schema::new(Type::Struct(fields.map(|(name, schema)| Field::new(name, schema)).into()))
}

fn bytes(bytes: &[u8]) -> Value {
    Value::Bytes(Bytes::copy_from_slice(bytes))
}

/// The value as plain JSON with numeric decimals.
fn plain(data: &Data) -> String {
    plain_with(data, DecimalFormat::Numeric)
}

fn plain_with(data: &Data, decimals: DecimalFormat) -> String {
    let mut out = Vec::new();
    let style = Style { decimals, replace_null_with_default: false };
    write_value(&mut out, data, style).unwrap();
    String::from_utf8(out).unwrap()
}

#[track_caller]
fn assert_data_error<T: std::fmt::Debug>(result: Result<T>, part: &str) {
    assert!(matches!(&result, Err(Error::Data(text)) if text.contains(part)), "{result:?}");
}

/// An update as Debezium reports it.
fn envelope() -> Data {
    let named = |kind, name: &str| optional(kind).with_name(name).with_version(1);
    let variable = structure([("scale", required(Type::Int32)), ("value", required(Type::Bytes))]);
    let hstore =
        Type::Map { key: required(Type::String).into(), value: optional(Type::String).into() };
    let row = structure([
        ("id", required(Type::Int32).with_default(Value::Int32(0))),
        ("small", optional(Type::Int16)),
        ("name", optional(Type::String)),
        ("price", logical::decimal(2).with_optional(true).with_parameter(logical::PRECISION, "9")),
        ("any", named(variable.kind, "io.debezium.data.VariableScaleDecimal")),
        ("at", named(Type::Int64, "io.debezium.time.MicroTimestamp")),
        ("mood", named(Type::String, "io.debezium.data.Enum").with_parameter("allowed", "a,\"é\\")),
        ("day", logical::date()),
        ("ids", optional(Type::Array(named(Type::String, "io.debezium.data.Uuid").into()))),
        ("tags", optional(hstore)),
    ]);
    let row = row.with_name("shop.public.orders.Value").with_optional(true);
    let snapshot = named(Type::String, "io.debezium.data.Enum").with_default("false".into());
    let source = structure([("snapshot", snapshot), ("lsn", optional(Type::Int64))]);
    let schema = structure([
        ("before", row.clone()),
        ("after", row),
        ("source", source.with_name("io.debezium.connector.postgresql.Source").with_version(1)),
        (
            "transaction",
            structure([("id", required(Type::String))])
                .with_name("event.block")
                .with_optional(true),
        ),
        ("op", required(Type::String)),
    ]);
    let row = |small, name| {
        Value::Struct(vec![
            Value::Int32(7),
            small,
            name,
            bytes(&[0xfb, 0x1e]),
            Value::Struct(vec![Value::Int32(3), bytes(&[1, 2])]),
            Value::Int64(1_700_000_000_123_456),
            "a".into(),
            Value::Int32(-1),
            Value::Array(vec!["x".into(), "".into()]),
            Value::Map(vec![("k".into(), Value::Null), ("".into(), "v".into())]),
        ])
    };
    let source = Value::Struct(vec!["false".into(), Value::Int64(0)]);
    let (before, after) = (row(Value::Null, Value::Null), row(Value::Int16(0), "".into()));
    let value = Value::Struct(vec![before, after, source, Value::Null, "u".into()]);
    Data::new(schema.with_name("shop.public.orders.Envelope").with_version(2), value)
}
