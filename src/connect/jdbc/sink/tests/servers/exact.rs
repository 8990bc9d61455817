//! Random, null and extreme values of each type reach a table that the sink creates exactly, or their
//! records are rejected. The database converts each stored value back to its number or text.

use bigdecimal::BigDecimal;
use ottla_connect_api::logical;
use ottla_connect_database::mysql::testing;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::{
    types::{bytes, debezium, double, long, string, structure},
    *,
};
use crate::session::Dialect;

struct Case {
    /// The value for a random number, and the text that the expressions return for it.
    value: fn(i64) -> (Data, String),
    /// Of PostgreSQL and of MySQL, over the column `c`.
    expressions: [&'static str; 2],
    /// Whether each database holds every value.
    holds_all: [bool; 2],
}

fn plain(kind: Type, value: Value) -> (Data, String) {
    let text = value.as_i64().unwrap().to_string();
    (Data::new(optional(kind), value), text)
}

fn scaled(number: i64, scale: i32, precision: u32) -> (Data, String) {
    let number =
        BigDecimal::new((i128::from(number) * i128::from(number / 3)).into(), scale.into());
    let schema = logical::decimal(scale).with_parameter(logical::PRECISION, precision.to_string());
    let value = logical::from_decimal(&number, scale).unwrap();
    (Data::new(schema.with_optional(true), value), number.to_plain_string())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn characters(number: i64) -> String {
    const ALL: [char; 16] = [
        'a', ' ', '\'', '"', '\\', '\n', '\0', 'é', '😀', '\u{fffd}', '%', '{', ',', '\t', '0', 'A',
    ];
    format!("{number:x}").chars().map(|digit| ALL[digit.to_digit(16).unwrap() as usize]).collect()
}

fn cases() -> Vec<Case> {
    const SAME: [&str; 2] = ["c", "c"];
    const TEXT: [&str; 2] = ["encode(convert_to(c::text, 'UTF8'), 'hex')", "lower(hex(c))"];
    const MICROS: [&str; 2] = [
        "(c::date - '1970-01-01') * 86400e6 + extract(epoch FROM c::time) * 1e6",
        "timestampdiff(microsecond, '1970-01-01', c)",
    ];
    let case = |value, expressions, holds_all| Case { value, expressions, holds_all };
    vec![
        case(|n| plain(Type::Int8, Value::Int8((n >> 56) as i8)), SAME, [true; 2]),
        case(|n| plain(Type::Int16, Value::Int16((n >> 48) as i16)), SAME, [true; 2]),
        case(|n| plain(Type::Int32, Value::Int32((n >> 32) as i32)), SAME, [true; 2]),
        case(|n| plain(Type::Int64, Value::Int64(n)), SAME, [true; 2]),
        case(
            |n| {
                (
                    Data::new(optional(Type::Boolean), Value::Boolean(n < 0)),
                    u8::from(n < 0).to_string(),
                )
            },
            ["c::int", "c"],
            [true; 2],
        ),
        case(
            |n| {
                (
                    double(f64::from_bits(n.cast_unsigned())),
                    f64::from_bits(n.cast_unsigned()).to_string(),
                )
            },
            SAME,
            [true, false],
        ),
        case(
            |n| {
                let float = f32::from_bits(n as u32);
                (
                    Data::new(optional(Type::Float32), Value::Float32(float)),
                    f64::from(float).to_string(),
                )
            },
            ["c::float8", "c + 0e0"],
            [true, false],
        ),
        case(|n| scaled(n, 0, 40), SAME, [true; 2]),
        case(|n| scaled(n, 30, 65), SAME, [true; 2]),
        case(|n| scaled(n, 45, 50), SAME, [true; 2]),
        case(|n| scaled(n, -40, 40), SAME, [true; 2]),
        case(
            |n| {
                let scale = (n % 80) as i32;
                let (Data { value, .. }, text) = scaled(n, scale, 0);
                let fields =
                    [("scale", int(scale)), ("value", Data::new(optional(Type::Bytes), value))];
                (structure("data.VariableScaleDecimal", row(fields)), text)
            },
            SAME,
            [true; 2],
        ),
        case(
            |n| (text(&characters(n)), format!("x{}", hex(characters(n).as_bytes()))),
            TEXT,
            [false, true],
        ),
        case(
            |n| (bytes(&n.to_le_bytes()), format!("x{}", hex(&n.to_le_bytes()))),
            ["encode(c, 'hex')", TEXT[1]],
            [true; 2],
        ),
        case(
            |n| {
                let json = format!(r#"{{"b": {n}.{}1, "a": 1,"a": "\u0000"}}"#, n.unsigned_abs());
                (string("data.Json", &json), format!("x{}", hex(json.as_bytes())))
            },
            TEXT,
            [true; 2],
        ),
        case(
            |n| {
                let days = (n >> 33) as i32;
                (debezium("time.Date", Type::Int32, Value::Int32(days)), days.to_string())
            },
            ["c - '1970-01-01'", "datediff(c, '1970-01-01')"],
            [false; 2],
        ),
        case(|n| (long("time.MicroTimestamp", n / 2), (n / 2).to_string()), MICROS, [false; 2]),
        case(
            |n| {
                (
                    Data::new(logical::timestamp().with_optional(true), Value::Int64(n / 2000)),
                    (n / 2000 * 1000).to_string(),
                )
            },
            MICROS,
            [false; 2],
        ),
        case(
            |n| {
                (
                    string("time.ZonedTimestamp", &crate::time::format_iso(n / 2)),
                    (n / 2).to_string(),
                )
            },
            MICROS,
            [false; 2],
        ),
        case(|n| (long("time.NanoTimestamp", n), n.to_string()), SAME, [true; 2]),
        case(|n| (long("time.NanoTime", n), n.to_string()), SAME, [true; 2]),
        case(
            |n| (long("time.MicroTime", n >> 21), (n >> 21).to_string()),
            [
                "extract(epoch FROM c) * 1e6",
                "timestampdiff(microsecond, '2000-01-01', timestamp('2000-01-01', c))",
            ],
            [true, false],
        ),
        case(
            |n| (long("time.MicroDuration", n / 2), (n / 2).to_string()),
            ["extract(epoch FROM c) * 1e6", "c"],
            [true; 2],
        ),
        case(
            |n| {
                let text = format!(
                    "P{}Y{}M{}DT1H2M3.000004S",
                    (n >> 40).abs() + 1,
                    (n % 11).abs() + 1,
                    (n >> 33) | 1
                );
                (string("time.Interval", &text), format!("x{}", hex(text.as_bytes())))
            },
            TEXT,
            [true; 2],
        ),
    ]
}

/// An `x` precedes an expected text that is no number.
fn is_equal(stored: &str, expected: &str, is_float: bool) -> bool {
    match expected.strip_prefix('x') {
        Some(expected) => stored == expected,
        // MariaDB has no negative zero.
        None if is_float => {
            stored.parse::<f64>().unwrap().to_string() == expected
                || (stored, expected) == ("0", "-0")
        }
        None => stored.parse::<BigDecimal>().unwrap() == expected.parse::<BigDecimal>().unwrap(),
    }
}

async fn check(db: &Fixture, dialect: Dialect) {
    let mut random = SmallRng::seed_from_u64(127);
    let mut task = start(db, &DEBEZIUM, REPLICA).await;
    for (index, Case { value, expressions, holds_all }) in cases().into_iter().enumerate() {
        let random = (0..30).map(|_| random.random::<i64>() >> random.random_range(0..40));
        let numbers = [0, 1, -1, i64::MAX, i64::MIN].into_iter().chain(random);
        let mut values = Vec::from_iter(numbers.map(value));
        values.push((Data { value: Value::Null, ..value(0).0 }, "null".into()));
        let table = format!("t{index}");
        let event = |(id, (data, _)): (i32, &(Data, String))| {
            change(id, &table, "c", id, &[("c", data.clone())])
        };
        let rejected = try_put(&mut task, (0..).zip(&values).map(event), true).await.unwrap();
        let most_rejected = if dialect.choose(holds_all[0], holds_all[1]) { 0 } else { 20 };
        assert!(rejected.len() <= most_rejected, "{table}: {rejected:?}");
        let expression = dialect.choose(expressions[0], expressions[1]);
        let stored = db.sql(&format!("SELECT {expression} FROM {table} ORDER BY id")).await;
        let accepted = (0..).zip(&values).filter(|(id, _)| rejected.iter().all(|it| it.0 != *id));
        assert_eq!(stored.len(), accepted.clone().count(), "{table}");
        for (stored, (_, (data, expected))) in stored.iter().zip(accepted) {
            let is_float = matches!(data.value, Value::Float32(_) | Value::Float64(_));
            let is_exact = match data.value.is_null() || stored.eq_ignore_ascii_case("null") {
                true => stored.eq_ignore_ascii_case(expected),
                false => is_equal(stored, expected, is_float),
            };
            assert!(is_exact, "{table}: {expected} became {stored}");
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn values_are_exact_or_rejected_on_postgres() {
    check(&Fixture::new("").await, Dialect::Postgres).await;
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn values_are_exact_or_rejected_on_mysql() {
    for server in testing::servers() {
        check(&Fixture::mysql(&server, "").await, Dialect::MySql).await;
    }
}
