//! In every format, a value is read back exactly, or its record is rejected.

use std::{collections::BTreeSet, str::FromStr as _};

use bigdecimal::BigDecimal;
use proptest::{
    collection::{btree_map, vec},
    prelude::*,
    sample::select,
    strategy::ValueTree as _,
    test_runner::{RngSeed, TestRunner},
};

use super::{MONEY, columns, consumed, source, with_value};
use crate::format::*;
use crate::model::{ErrorKind, Event, NullableRepresentation, SqlType};

const CASES: usize = 200;
const WIDEST: SqlType = SqlType::Decimal { precision: 38, scale: 10 };

pub(super) const REPRESENTATIONS: [Option<NullableRepresentation>; 3] =
    [None, Some(NullableRepresentation::Optional), Some(NullableRepresentation::Wrapper)];

fn samples<S: Strategy>(strategy: &S) -> Vec<S::Value> {
    let config = ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() };
    let mut runner = TestRunner::new(config);
    (0..CASES).map(|_| strategy.new_tree(&mut runner).unwrap().current()).collect()
}

/// Each scalar type, alone and in each kind of container.
fn types() -> Vec<SqlType> {
    use SqlType::*;
    let scalars =
        [Boolean, Integer, Bigint, Double, MONEY, WIDEST, String, Bytes, Date, Time, Timestamp];
    let forms = |it: SqlType| {
        let record = Struct(columns(&[("F", it.clone())]));
        [Array(it.clone().into()), Map(String.into(), it.clone().into()), record, it]
    };
    scalars.into_iter().flat_map(forms).collect()
}

/// Nulls, extremes and arbitrary values.
fn values(sql_type: &SqlType) -> BoxedStrategy<Value> {
    let int = || prop_oneof![select(vec![i32::MIN, -1, 0, i32::MAX]), any::<i32>()];
    let long = || prop_oneof![select(vec![i64::MIN, 0, (1 << 53) + 1, i64::MAX]), any::<i64>()];
    let present = match *sql_type {
        SqlType::Boolean => any::<bool>().prop_map(Value::Boolean).boxed(),
        SqlType::Integer => int().prop_map(Value::Integer).boxed(),
        SqlType::Bigint => long().prop_map(Value::Bigint).boxed(),
        SqlType::Double => {
            let extremes = vec![0.0, -0.0, 5e-324, f64::MAX, f64::NEG_INFINITY, f64::NAN];
            prop_oneof![select(extremes), any::<f64>()].prop_map(Value::Double).boxed()
        }
        SqlType::Decimal { precision, scale } => {
            let max = 10_i128.pow(precision.into()) - 1;
            let unscaled = prop_oneof![select(vec![-max, 0, 1, max]), -max..=max];
            unscaled.prop_map(move |unscaled| Value::Decimal { unscaled, scale }).boxed()
        }
        SqlType::String => {
            let text = prop_oneof!["|null|1|\\[1\\]| a ", "[ -~\0\r\né😀]{0,8}"];
            text.prop_map(|it| it.as_str().into()).boxed()
        }
        SqlType::Bytes => vec(any::<u8>(), 0..4).prop_map(|it| Value::Bytes(it.into())).boxed(),
        SqlType::Date => prop_oneof![int(), -9..9].prop_map(Value::Date).boxed(),
        SqlType::Time => {
            prop_oneof![select(vec![0, 86_399_999]), 0..86_400_000].prop_map(Value::Time).boxed()
        }
        SqlType::Timestamp => prop_oneof![long(), -9..9_i64].prop_map(Value::Timestamp).boxed(),
        SqlType::Array(ref item) => vec(values(item), 0..3).prop_map(Value::Array).boxed(),
        SqlType::Map(_, ref value) => btree_map("[a-c]?", values(value), 0..3)
            .prop_map(|it| {
                Value::Map(it.into_iter().map(|it| (it.0.as_str().into(), it.1)).collect())
            })
            .boxed(),
        SqlType::Struct(ref fields) => {
            let fields = Vec::from_iter(fields.iter().map(|it| values(&it.sql_type)));
            fields.prop_map(Value::Struct).boxed()
        }
    };
    prop_oneof![1 => Just(Value::Null), 4 => present].boxed()
}

/// Writes and reads values of each type that the format allows. `place` chooses the topic.
/// Returns the faults.
pub(super) async fn round_trips(
    codec: Codec,
    registry: &Registry,
    place: fn(Source) -> Source,
) -> BTreeSet<String> {
    let mut changed = BTreeSet::new();
    for sql_type in types() {
        let mut values_of = columns(&[("V", sql_type.clone()), ("N", SqlType::Integer)]);
        values_of.truncate(if codec == Codec::Kafka { 1 } else { 2 });
        let (kind, width) = (Format::of(codec).kind(), values_of.len());
        let mut source = place(source((FormatKind::Kafka, Vec::new()), (kind, values_of)));
        source.value_format.codec = codec;
        if check_source(&source).is_err() {
            assert!(matches!(codec, Codec::Kafka | Codec::Delimited(_)), "{codec:?} {sql_type}");
            continue;
        }
        let mut encoder = Encoder::new(source.clone().into(), registry).unwrap();
        let mut decoder = Decoder::new(source.into(), registry).unwrap();
        let mut exact = 0;
        for value in samples(&values(&sql_type)) {
            let row = [value.clone(), Value::Integer(1)][..width].to_vec();
            let (mut records, mut events) = (Vec::new(), Vec::new());
            let event = Event { row: Some(row), ..Event::default() };
            encoder.encode(&[event], &mut records).await.unwrap();
            let record = match records.remove(0) {
                Ok(record) => consumed(record),
                Err(rejected) => {
                    assert_eq!(rejected.error.kind, ErrorKind::Data, "{codec:?} {value:?}");
                    continue;
                }
            };
            decoder.decode(0, &[record], &[], &mut events).await.unwrap();
            let read = events.remove(0).map_err(|rejected| rejected.error.message);
            let read = read.map(|it| it.row.map_or(Value::Null, |mut row| row.swap_remove(0)));
            // The debug form distinguishes the two zeros, and equates NaN with itself.
            if read.as_ref().is_ok_and(|read| format!("{read:?}") == format!("{value:?}")) {
                exact += 1;
            } else {
                changed.insert(format!("{codec:?} {sql_type}: {value:?} became {read:?}"));
            }
        }
        if exact <= CASES / 10 {
            changed.insert(format!("{codec:?} keeps only {exact} values of {sql_type}"));
        }
    }
    changed
}

#[tokio::test]
async fn a_written_value_is_read_back_or_rejected() {
    let plain = [Codec::Kafka, Codec::Json, Codec::Delimited(None)];
    let mut faults = BTreeSet::new();
    for codec in plain.into_iter().chain(REPRESENTATIONS.map(Codec::ProtobufNosr)) {
        faults.extend(round_trips(codec, &Registry::default(), |source| source).await);
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[tokio::test]
async fn a_number_is_read_with_all_its_digits_or_rejected() {
    let limits =
        "-?(214748364[789]|9007199254740993|922337203685477580[789]|1844674407370955161[56])";
    let numbers = samples(&prop_oneof![
        limits,
        r"-?(0|[1-9][0-9]?)(\.[0-9]{1,3})?(e-?[0-9])?",
        r"-?[1-9][0-9]{0,30}(\.[0-9]{1,30})?(e-?[0-9]{1,3})?",
    ]);
    for kind in [FormatKind::Json, FormatKind::Delimited] {
        for sql_type in [SqlType::Integer, SqlType::Bigint, SqlType::Double, MONEY, WIDEST] {
            let values = columns(&[("V", sql_type.clone())]);
            let mut source = source((FormatKind::Kafka, Vec::new()), (kind, values));
            source.value_format.is_unwrapped = true;
            let mut decoder = Decoder::new(source.into(), &Registry::default()).unwrap();
            let records = Vec::from_iter(numbers.iter().map(|it| consumed(with_value(it))));
            let mut events = Vec::new();
            decoder.decode(0, &records, &[], &mut events).await.unwrap();
            assert!(events.iter().any(Result::is_ok), "{kind:?} {sql_type}");
            for (text, event) in numbers.iter().zip(events) {
                let Ok(event) = event else { continue };
                let number = BigDecimal::from_str(text).unwrap();
                let read = match event.row.unwrap()[0] {
                    Value::Integer(read) => read.into(),
                    Value::Bigint(read) => read.into(),
                    Value::Decimal { unscaled, scale } => {
                        BigDecimal::new(unscaled.into(), scale.into())
                    }
                    // A double has the digits of the text when it is printed with as many.
                    Value::Double(read) => {
                        let places = number.normalized().digits() as usize - 1;
                        let forms = [format!("{read:e}"), format!("{read:.places$e}")];
                        let mut forms = forms.iter().map(|it| BigDecimal::from_str(it).unwrap());
                        forms.find(|it| *it == number).unwrap_or_default()
                    }
                    ref other => panic!("{other:?}"),
                };
                assert_eq!(read, number, "{kind:?} {sql_type} {text}");
            }
        }
    }
}
