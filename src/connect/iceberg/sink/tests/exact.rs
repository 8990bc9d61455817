//! A value is stored exactly, or its record is rejected.

use bigdecimal::{BigDecimal, num_bigint::BigInt};
use ottla_data::api::LOGICAL_TYPE;
use parquet::record::Field as Read;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng, seq::IndexedRandom as _};

use super::*;

const DAY_NANOS: i128 = 86_400_000_000_000;

fn named(kind: Type, name: &str) -> Schema {
    Schema::new(kind).with_name(format!("io.debezium.{name}"))
}

fn unsigned() -> Schema {
    Schema::new(Type::Int64).with_parameter("io.confluent.connect.protobuf.Type", "uint64")
}

#[test]
fn a_conversion_lists_what_it_loses() {
    use Literal::{Decimal, Double, Float, Int, Long};
    use Lossy::{DropZones, ReplaceWithNull, RoundNumbers, TruncateTimes};
    let cents = || Kind::Decimal { precision: 5, scale: 2 };
    let exact = |literal| Some((Some(literal), None));
    let lossy = |literal, loss| Some((Some(literal), Some(loss)));
    let (null, text) = (Some((None, Some(ReplaceWithNull))), |it: &str| Literal::String(it.into()));
    let nanos =
        |rest| Data::new(logical::timestamp(), Value::Int64(1).with_detail(Value::Int32(rest)));
    let digits = "0.1000000000000000000001";
    let precise =
        Data::new(Schema::new(Type::Float64), Value::Float64(0.1).with_detail(digits.into()));
    let list = |Data { schema, value }| {
        Data::new(Schema::new(Type::Array(schema.unwrap())), Value::Array(vec![value]))
    };
    let highest = Data::new(unsigned(), Value::Int64(-1));
    for (kind, value, expected) in [
        (Kind::Int, data("\"12\""), exact(Int(12))),
        (Kind::Int, data("2.0"), exact(Int(2))),
        (Kind::Int, data("2147483648"), None),
        (Kind::Long, data("1.5"), lossy(Long(2), RoundNumbers)),
        (Kind::Long, data("\"1e999999999\""), None),
        (Kind::Boolean, data("\"TRUE\""), exact(Literal::Boolean(true))),
        (Kind::Boolean, data("\"yes\""), None),
        (Kind::Float, data("0.1"), exact(Float(0.1))),
        (Kind::Float, data("0.500000001"), lossy(Float(0.5), RoundNumbers)),
        (Kind::Float, data("123456790"), lossy(Float(123_456_790.0), RoundNumbers)),
        (Kind::Float, data("1e300"), None),
        (Kind::Double, data("9007199254740993"), lossy(Double(2_f64.powi(53)), RoundNumbers)),
        (Kind::Double, data("\"0.1\""), exact(Double(0.1))),
        (Kind::Double, precise.clone(), lossy(Double(0.1), RoundNumbers)),
        (cents(), data("-19.9"), exact(Decimal(-1990))),
        (cents(), data("19.999"), lossy(Decimal(2000), RoundNumbers)),
        (cents(), data("1000"), None),
        (cents(), data("\"NaN\""), null.clone()),
        (Kind::Date, data("\"1969-12-31\""), exact(Int(-1))),
        (Kind::Date, data("\"1969-12-31T01:00:00\""), lossy(Int(-1), TruncateTimes)),
        (Kind::Date, Data::new(logical::date(), Value::Int32(-2_147_472_692)), null.clone()),
        (Kind::Time, data("\"00:00:01.5\""), exact(Long(1_500_000))),
        (Kind::Time, data("86400000"), None),
        (Kind::Timestamptz, data("\"1970-01-01 01:00:00+0100\""), exact(Long(0))),
        (Kind::Timestamptz, data("\"1970-01-01T01:00:00[Europe/Paris]\""), None),
        (Kind::Timestamptz, data("\"-infinity\""), null),
        (Kind::Timestamp, data("-1"), exact(Long(-1000))),
        (Kind::Timestamp, data("9223372036854775807"), None),
        (Kind::Timestamp, data("\"é\""), None),
        (Kind::Timestamp, nanos(2000), exact(Long(1002))),
        (Kind::Timestamp, nanos(2001), lossy(Long(1002), TruncateTimes)),
        (Kind::Timestamp, data("\"1970-01-01T00:00:60Z\""), lossy(Long(59_000_000), TruncateTimes)),
        (Kind::Timestamp, data("\"1970-01-01T00:00+02:00\""), lossy(Long(0), DropZones)),
        (Kind::Timestamp, data("\"1970-01-01T00:00[Asia/Tokyo]\""), lossy(Long(0), DropZones)),
        (Kind::String, data("{\"a\": [1]}"), exact(text("{\"a\":[1]}"))),
        (Kind::String, list(precise), exact(text(&format!("[{digits}]")))),
        (Kind::String, list(nanos(1)), lossy(text("[1]"), TruncateTimes)),
        (Kind::String, highest.clone(), exact(text("18446744073709551615"))),
        (Kind::String, list(highest), None),
        (Kind::Fixed(1), data("\"AQ==\""), exact(Literal::Bytes(vec![1]))),
        (Kind::Fixed(2), data("\"AQ==\""), None),
        (Kind::Binary, Data::new(Schema::new(Type::String), "abcd".into()), None),
        (Kind::Uuid, data("\"1\""), None),
    ] {
        let mut losses = Vec::new();
        let converted = values::convert(&kind, Typed::of(&value), Rules::default(), &mut losses);
        let found = converted.ok().map(|it| (it.map(|it| it.literal(&kind)), losses.pop()));
        assert_eq!(found, expected, "{value:?} as {kind}");
    }
}

#[tokio::test]
async fn a_value_without_a_type_is_kept_unless_fields_may_be_dropped() {
    let values = [r#"{"n": 1, "l": [], "o": {"a": null}}"#, r#"{"l": [1], "o": {"a": 2}}"#];
    for (modes, expected) in [
        ("", ["{n: 1, l: [], o: '{'a':null}'}", "{n: null, l: ['1'], o: '{'a':2}'}"]),
        ("drop_fields", ["{n: 1}", "{n: null, l: [1], o: {a: 2}}"]),
    ] {
        let it = Fixture::new();
        let (mut task, _) = it.open(&format!("ottla.lossy.modes={modes}"), None).await;
        assert_eq!(task.put(records(0, &values), false).await, Ok(Vec::new()));
        commit(&mut task, 2).await.unwrap();
        assert_eq!(it.rows("db.t"), expected);
    }
}

/// What a value means, in any representation.
#[derive(Debug, Clone, PartialEq)]
enum Meaning {
    Null,
    Number(BigDecimal),
    /// Nanoseconds since 1970.
    Instant(i128),
    /// Nanoseconds since midnight.
    Clock(i128),
    Text(String),
    Bytes(Vec<u8>),
}

fn number(digits: impl Into<BigInt>, scale: i32) -> Meaning {
    Meaning::Number(BigDecimal::new(digits.into(), scale.into()))
}

/// A floating-point number stands for its binary value, and for its shortest digits.
fn float(value: impl Into<f64> + ToString + Copy) -> Vec<Meaning> {
    match BigDecimal::try_from(value.into()) {
        Ok(binary) => [binary, value.to_string().parse().unwrap()].map(Meaning::Number).into(),
        Err(_) => vec![Meaning::Text(value.to_string().replace("inf", "Infinity"))],
    }
}

/// The meanings of what the Parquet library's reader has returned.
fn meanings(read: &Read) -> Vec<Meaning> {
    vec![match read {
        Read::Null => Meaning::Null,
        Read::Bool(flag) => Meaning::Text(flag.to_string()),
        Read::Int(it) => number(*it, 0),
        Read::Long(it) => number(*it, 0),
        Read::Float(it) => return float(*it),
        Read::Double(it) => return float(*it),
        Read::Decimal(it) => number(BigInt::from_signed_bytes_be(it.data()), it.scale()),
        Read::Date(days) => Meaning::Instant(i128::from(*days) * DAY_NANOS),
        Read::TimestampMicros(micros) => Meaning::Instant(i128::from(*micros) * 1000),
        Read::TimeMicros(micros) => Meaning::Clock(i128::from(*micros) * 1000),
        Read::Str(text) => {
            let json = serde_json::from_str(text).unwrap_or_else(|_| text.clone());
            let mut numbers = Vec::from_iter(text.parse().ok().map(Meaning::Number));
            // Java's notation has at least two digits, even if one identifies the number.
            let double = text.parse::<f64>().ok().filter(|_| text.contains('E'));
            numbers.extend(double.into_iter().flat_map(float));
            return [text.clone(), json].map(Meaning::Text).into_iter().chain(numbers).collect();
        }
        Read::Bytes(bytes) => Meaning::Bytes(bytes.data().into()),
        other => panic!("no column has {other:?}"),
    }]
}

struct Sample {
    value: Value,
    meanings: Vec<Meaning>,
    /// Whether a column that the sink creates must hold it.
    must_fit: bool,
}

fn sample(value: Value, meanings: impl Into<Vec<Meaning>>) -> Sample {
    Sample { value, meanings: meanings.into(), must_fit: true }
}

/// The extremes of an integer of this width, and random ones of all sizes.
fn integers(bits: u32, random: &mut SmallRng) -> Vec<i64> {
    let extremes = [i64::MIN, i64::MAX, -1, 0].map(|it| it >> (64 - bits));
    let others = (0..12).map(|_| random.random::<i64>() >> random.random_range(64 - bits..64));
    extremes.into_iter().chain(others).collect()
}

fn plain_types(random: &mut SmallRng) -> Vec<(Schema, Vec<Sample>)> {
    type Wrap = fn(i64) -> Value;
    let widths: [(Type, u32, Wrap); 4] = [
        (Type::Int8, 8, |it| Value::Int8(it as i8)),
        (Type::Int16, 16, |it| Value::Int16(it as i16)),
        (Type::Int32, 32, |it| Value::Int32(it as i32)),
        (Type::Int64, 64, Value::Int64),
    ];
    let mut types = Vec::from_iter(widths.map(|(kind, bits, value)| {
        let samples =
            integers(bits, random).into_iter().map(|it| sample(value(it), [number(it, 0)]));
        (Schema::new(kind), samples.collect())
    }));
    let high = |it: i64| sample(Value::Int64(it), [number(it.cast_unsigned(), 0)]);
    types.push((unsigned(), integers(64, random).into_iter().map(high).collect()));

    let special = [f64::NAN, f64::INFINITY, f64::NEG_INFINITY, f64::MAX, 5e-324, -0.0, 0.1, 7.0];
    let bits = integers(64, random).into_iter().map(|it| f64::from_bits(it.cast_unsigned()));
    let doubles = Vec::from_iter(bits.chain(special).chain([f32::MAX.into(), random.random()]));
    let singles = doubles.iter().map(|it| sample(Value::Float32(*it as f32), float(*it as f32)));
    types.push((Schema::new(Type::Float32), singles.collect()));
    let doubles = doubles.iter().map(|it| sample(Value::Float64(*it), float(*it)));
    types.push((Schema::new(Type::Float64), doubles.collect()));

    let flags = [true, false].map(|it| sample(Value::Boolean(it), [Meaning::Text(it.to_string())]));
    types.push((Schema::new(Type::Boolean), flags.into()));
    for schema in [Schema::new(Type::String), named(Type::String, "time.Interval")] {
        let texts = ["", "\0", "é\u{10ffff}", "P1Y2M3DT4H5M6.789S", "infinity", &"x".repeat(9999)];
        types.push((schema, texts.map(|it| sample(it.into(), [Meaning::Text(it.into())])).into()));
    }
    let bytes = [vec![], vec![0], vec![255; 17], random.random::<[u8; 9]>().into()]
        .map(|it| sample(Value::Bytes(it.clone().into()), [Meaning::Bytes(it)]));
    types.push((Schema::new(Type::Bytes), bytes.into()));
    types
}

fn decimal_types(random: &mut SmallRng) -> Vec<(Schema, Vec<Sample>)> {
    let mut unscaled = |precision: u32| {
        let limit = BigInt::from(10).pow(precision);
        let others = integers(64, random).into_iter().map(|it| BigInt::from(it).pow(3) % &limit);
        Vec::from_iter(others.chain([&limit - 1, 1 - &limit]))
    };
    let bytes = |digits: &BigInt| Value::Bytes(digits.to_signed_bytes_be().into());
    let fixed =
        [(20, 0), (17, 17), (38, 38), (38, -2), (65, 30), (50, 45)].map(|(digits, scale)| {
            let schema =
                logical::decimal(scale).with_parameter(logical::PRECISION, digits.to_string());
            let samples =
                unscaled(digits).into_iter().map(|it| sample(bytes(&it), [number(it, scale)]));
            (schema, samples.collect())
        });
    let parts = [("scale", Type::Int32), ("value", Type::Bytes)];
    let parts = parts.map(|(name, kind)| Field::new(name, Schema::new(kind)));
    let samples = unscaled(500).into_iter().map(|digits| {
        let scale = *[-3, 0, 2, 600].choose(random).unwrap();
        sample(Value::Struct(vec![Value::Int32(scale), bytes(&digits)]), [number(digits, scale)])
    });
    let variable =
        (named(Type::Struct(parts.into()), "data.VariableScaleDecimal"), samples.collect());
    fixed.into_iter().chain([variable]).collect()
}

fn time_types(random: &mut SmallRng) -> Vec<(Schema, Vec<Sample>)> {
    let avro = |name: &str| Schema::new(Type::Int64).with_parameter(LOGICAL_TYPE, name);
    let (instant, clock): (fn(_) -> _, fn(_) -> _) = (Meaning::Instant, Meaning::Clock);
    let counts = [
        (logical::date(), DAY_NANOS, instant),
        (named(Type::Int32, "time.Date"), DAY_NANOS, instant),
        (logical::timestamp(), 1_000_000, instant),
        (named(Type::Int64, "time.Timestamp"), 1_000_000, instant),
        (named(Type::Int64, "time.MicroTimestamp"), 1000, instant),
        (named(Type::Int64, "time.NanoTimestamp"), 1, instant),
        (avro("timestamp-micros"), 1000, instant),
        (avro("local-timestamp-nanos"), 1, instant),
        (logical::time(), 1_000_000, clock),
        (avro("time-micros"), 1000, clock),
        (named(Type::Int64, "time.MicroTime"), 1000, clock),
    ];
    let mut types = Vec::from_iter(counts.map(|(schema, unit, meaning)| {
        let is_short = schema.kind == Type::Int32;
        let samples = integers(if is_short { 32 } else { 64 }, random).into_iter().map(|count| {
            let value = if is_short { Value::Int32(count as i32) } else { Value::Int64(count) };
            let nanos = i128::from(count) * unit;
            // The rest is no time of day, or is infinite or beyond Iceberg's 292,000 years.
            let must_fit = match meaning(nanos) {
                Meaning::Clock(_) => (0..DAY_NANOS).contains(&nanos),
                _ => is_short || nanos.abs() / 1000 < i64::MAX.into(),
            };
            Sample { must_fit, ..sample(value, [meaning(nanos), number(count, 0)]) }
        });
        let samples = samples.collect();
        (schema, samples)
    }));
    let zoned = [
        ("+10000-01-01T00:00:00Z", 253_402_300_800_000_000_000),
        ("-0001-12-31T23:59:59.999999Z", -62_167_219_200_000_001_000),
        ("+294247-01-10T04:00:54Z", 9_223_372_036_854_000_000_000),
        ("1970-01-01T02:00:00.000000001+02:00", 1),
    ];
    let zoned = zoned.map(|(text, nanos)| Sample {
        must_fit: nanos % 1000 == 0,
        ..sample(text.into(), [Meaning::Instant(nanos), Meaning::Text(text.into())])
    });
    types.push((named(Type::String, "time.ZonedTimestamp"), zoned.into()));
    types
}

/// Splits each sample for a column, and returns what a reader finds for those that fit.
fn store(column: spec::Schema, names: &Names, rows: &[Input<'_>]) -> Vec<Option<Read>> {
    let layout = Layout::new(column.clone(), PartitionSpec::default(), names.clone()).unwrap();
    let options = WriteOptions::new(RawConfig::new()).unwrap();
    let format = Format::new(column, PartitionSpec::default(), options).unwrap();
    let (mut cells, mut row) = (Vec::new(), Row::default());
    let fits = Vec::from_iter(rows.iter().map(|input| match layout.split(input, &mut row) {
        Ok(()) => {
            cells.extend_from_slice(&row.cells);
            true
        }
        Err(Error::Data(_)) => false,
        Err(other) => panic!("{other}"),
    }));
    let mut encoder = Encoder::new(&format, &[]).unwrap();
    encoder.write(&format, &[cells]).unwrap();
    encoder.finish(&format).unwrap();
    let reader = SerializedFileReader::new(bytes::Bytes::from(encoder.take_output())).unwrap();
    let read = reader.get_row_iter(None).unwrap();
    let mut read = read.map(|row| row.unwrap().get_column_iter().next().unwrap().1.clone());
    fits.into_iter().map(|fits| fits.then(|| read.next().unwrap())).collect()
}

/// Each type goes to the column that the sink creates for it, and to every other one.
#[test]
fn every_type_is_stored_exactly_or_rejected() {
    let decimals = [(9, 2), (38, 0)].map(|(precision, scale)| Kind::Decimal { precision, scale });
    let numbers = [Kind::Int, Kind::Long, Kind::Float, Kind::Double].into_iter().chain(decimals);
    let others = Vec::from_iter(numbers.chain([Kind::Boolean, Kind::String, Kind::Binary]));
    let times = [Kind::Date, Kind::Time, Kind::Timestamp, Kind::Timestamptz];
    let names = Names::new(Rules { reads_debezium_types: true, ..Rules::default() }, None);
    for seed in 0..3 {
        let random = &mut SmallRng::seed_from_u64(seed);
        // A time column takes a plain number as milliseconds or days, which is no meaning of it.
        let plain = plain_types(random).into_iter().chain(decimal_types(random));
        let timed = time_types(random).into_iter().map(|it| (it, &times[..]));
        for ((schema, mut samples), times) in plain.map(|it| (it, &[][..])).chain(timed) {
            samples.push(sample(Value::Null, [Meaning::Null]));
            let row = Schema::new(Type::Struct(vec![Field::new("v", schema.with_optional(true))]));
            let as_row =
                |it: &Sample| Data::new(row.clone(), Value::Struct(vec![it.value.clone()]));
            let rows = Vec::from_iter(samples.iter().map(as_row).map(input));
            let own = evolve::create(&rows[0], &names).fields.remove(0).kind;
            for kind in others.iter().chain(times).chain([&own]) {
                let column = spec::Schema::new(vec![spec::Field::new(1, "v", false, kind.clone())]);
                for (sample, read) in samples.iter().zip(store(column, &names, &rows)) {
                    let is_right = match &read {
                        Some(read) => meanings(read).iter().any(|it| sample.meanings.contains(it)),
                        None => *kind != own || !sample.must_fit,
                    };
                    let value = &sample.value;
                    assert!(is_right, "seed {seed}: {value:?} of {row:?} is {read:?} as {kind}");
                }
            }
        }
    }
}
