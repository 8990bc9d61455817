//! Round trips of random schemas and values, and reads of corrupted payloads.

use proptest::{collection::vec, prelude::*, strategy::ValueTree as _, test_runner::TestRunner};

use super::{mock::Server, *};
use crate::converter::{avro, json, text};

/// With `is_protobuf`, only what that format can express.
fn schemas(is_protobuf: bool) -> BoxedStrategy<Schema> {
    let kinds = [Type::Boolean, Type::Int8, Type::Int16, Type::Int32, Type::Int64, Type::Float32];
    let kinds = kinds.into_iter().chain([Type::Float64, Type::String, Type::Bytes]).map(required);
    let logical = [logical::decimal(3), logical::date(), logical::time(), logical::timestamp()];
    let leaf = prop::sample::select(kinds.chain(logical).collect::<Vec<_>>());
    let decorated = move |schemas: BoxedStrategy<Schema>| {
        let extras = (any::<bool>(), prop::option::weighted(0.3, ("[ab]\\.[A-C]", "(?s).{0,4}")));
        (schemas, extras).prop_map(move |(mut schema, (optional, named))| {
            let is_repeated = matches!(schema.kind, Type::Array(_) | Type::Map { .. });
            if let Some((name, text)) = named.filter(|_| schema.name.is_none()) {
                schema = schema.with_name(name).with_version(2).with_parameter("p", &*text);
                schema.doc = Some(text);
            }
            schema.with_optional(optional && !(is_protobuf && is_repeated))
        })
    };
    let fields = |inner| {
        vec(inner, 0..5).prop_map(|schemas: Vec<Schema>| {
            let fields = ["z", "y", "x", "w"].into_iter().zip(schemas);
            required(Type::Struct(fields.map(|(name, schema)| Field::new(name, schema)).collect()))
        })
    };
    let key = decorated(leaf.clone().boxed()).boxed();
    let nested = decorated(leaf.boxed()).prop_recursive(3, 16, 4, move |inner| {
        let array = inner.clone().prop_map(move |item| match item.kind {
            Type::Array(_) | Type::Map { .. } if is_protobuf => item,
            _ => {
                let optional = item.optional && !is_protobuf;
                required(Type::Array(item.with_optional(optional).into()))
            }
        });
        let keys = prop_oneof![Just(required(Type::String)), key.clone()];
        let map = (keys, inner.clone()).prop_map(|(key, value)| {
            required(Type::Map { key: key.with_optional(false).into(), value: value.into() })
        });
        decorated(prop_oneof![array, map, fields(inner)].boxed())
    });
    fields(nested.boxed()).boxed()
}

fn values(schema: &Schema) -> BoxedStrategy<Value> {
    use prop::num::{f32, f64};
    let present = match &schema.kind {
        Type::Boolean => any::<bool>().prop_map(Value::Boolean).boxed(),
        Type::Int8 => any::<i8>().prop_map(Value::Int8).boxed(),
        Type::Int16 => any::<i16>().prop_map(Value::Int16).boxed(),
        Type::Int32 if schema.is_named(logical::DATE) => {
            (-700_000..2_000_000).prop_map(Value::Int32).boxed()
        }
        Type::Int32 => prop_oneof![Just(0), any::<i32>()].prop_map(Value::Int32).boxed(),
        Type::Int64 => any::<i64>().prop_map(Value::Int64).boxed(),
        Type::Float32 => (f32::NORMAL
            | f32::SUBNORMAL
            | f32::ZERO
            | f32::INFINITE
            | f32::NEGATIVE
            | f32::POSITIVE)
            .prop_map(Value::Float32)
            .boxed(),
        Type::Float64 => (f64::NORMAL
            | f64::SUBNORMAL
            | f64::ZERO
            | f64::INFINITE
            | f64::NEGATIVE
            | f64::POSITIVE)
            .prop_map(Value::Float64)
            .boxed(),
        Type::String => any_text().prop_map(|text| Value::from(&*text)).boxed(),
        Type::Bytes => vec(any::<u8>(), 1..200).prop_map(|all| bytes(&all)).boxed(),
        Type::Array(item) => vec(values(item), 0..3).prop_map(Value::Array).boxed(),
        Type::Map { key, value } => vec((values(key), values(value)), 0..3)
            .prop_map(|mut entries| {
                entries.dedup_by(|one, other| one.0 == other.0);
                Value::Map(entries)
            })
            .boxed(),
        Type::Struct(fields) => {
            let fields: Vec<_> = fields.iter().map(|field| values(&field.schema)).collect();
            fields.prop_map(Value::Struct).boxed()
        }
    };
    if schema.optional {
        prop_oneof![1 => Just(Value::Null), 3 => present].boxed()
    } else {
        present
    }
}

fn any_text() -> impl Strategy<Value = String> {
    vec(any::<char>(), 0..6).prop_map(String::from_iter)
}

fn sample<T>(strategy: &impl Strategy<Value = T>, runner: &mut TestRunner) -> T {
    strategy.new_tree(runner).unwrap().current()
}

async fn round_trips_and_survives_corruption(class: &str, cases: usize) {
    let registry = Server::registry(Vec::new()).await;
    let [mut writer, mut reader] = [(); 2].map(|()| with_registry(class, &registry.url, &[]));
    let (strategy, mut runner) = (schemas(class == "Protobuf"), TestRunner::deterministic());
    let edits = vec((any::<prop::sample::Index>(), any::<u8>(), 0..4), 1..4);
    for _ in 0..cases {
        let schema = sample(&strategy, &mut runner);
        let data = Data::new(schema.clone(), sample(&values(&schema), &mut runner));
        let written =
            writer.serialize("t", &data).await.unwrap_or_else(|e| panic!("{e}: {data:?}"));
        assert_eq!(reader.deserialize("t", written.clone()).await.as_ref(), Ok(&data));
        for _ in 0..20 {
            let mut corrupt = written.clone().unwrap().to_vec();
            for (index, byte, kind) in sample(&edits, &mut runner) {
                let index = 5 + index.index(corrupt.len() - 4);
                match kind {
                    0 => corrupt.truncate(index),
                    1 => corrupt.insert(index, byte),
                    _ => corrupt.get_mut(index).into_iter().for_each(|old| *old = byte),
                }
            }
            let result = reader.deserialize("t", Some(corrupt.into())).await;
            assert!(matches!(result, Ok(_) | Err(Error::Data(_))), "{result:?}");
        }
    }
}

#[tokio::test]
async fn json_round_trips_and_survives_corruption() {
    round_trips_and_survives_corruption("Json", 40).await;
}

#[tokio::test]
async fn avro_round_trips_and_survives_corruption() {
    round_trips_and_survives_corruption("Avro", 40).await;
}

#[tokio::test]
async fn protobuf_round_trips_and_survives_corruption() {
    round_trips_and_survives_corruption("Protobuf", 20).await;
}

#[tokio::test]
async fn json_schema_round_trips_and_survives_corruption() {
    round_trips_and_survives_corruption("JsonSchema", 40).await;
}

#[test]
fn the_json_parser_agrees_with_serde_on_all_short_texts() {
    let tokens =
        ["", "[", "]", "{\"a\":", "}", ",", "\"", "\\", "\\u00e9", "-", "0", "1", ".", "e", " "];
    for number in 0..tokens.len().pow(4) {
        let token = |place| tokens[number / tokens.len().pow(place) % tokens.len()];
        let text: String = (0..4).map(token).collect();
        let expected = serde_json::from_str::<serde::de::IgnoredAny>(&text);
        assert_eq!(json::parse(text.as_bytes()).is_ok(), expected.is_ok(), "{text}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn another_avro_implementation_accepts_the_output(
        (schema, value) in schemas(false).prop_flat_map(|s| (Just(s.clone()), values(&s))),
    ) {
        use ottla_schema::format::{Format, Schema};
        let encoder = avro::Encoder::new(Some(&schema.into()), avro::Options::default()).unwrap();
        let mut payload = Vec::new();
        encoder.write(&mut payload, &value).unwrap();
        let parsed = Schema::parse(Format::Avro, encoder.schema_json(), &[]).unwrap();
        prop_assert_eq!(parsed.check_new(), Ok(()));
        prop_assert_eq!(parsed.validate(&payload), Ok(()));
    }

    #[test]
    fn the_text_of_a_float_parses_to_the_same_number(bits: u64) {
        let number = f64::from_bits(bits);
        let parsed: f64 = text::float64(number).to_string().parse().unwrap();
        prop_assert!(parsed.to_bits() == bits || number.is_nan());
    }
}

mod long {
    #[tokio::test]
    #[ignore = "slow"]
    async fn every_format_round_trips_and_survives_corruption() {
        for class in ["Json", "Avro", "Protobuf", "JsonSchema"] {
            super::round_trips_and_survives_corruption(class, 600).await;
        }
    }
}
