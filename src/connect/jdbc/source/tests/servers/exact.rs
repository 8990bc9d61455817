//! A poll returns random, null and extreme values of each type exactly, or reports their rows as bad.

use bigdecimal::BigDecimal;
use ottla_connect_database::mysql::testing;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::*;
use crate::time;

/// A column's type, and for a random number a SQL expression with its value, or `None` for a bad record.
type Case = (&'static str, fn(i64) -> (String, Option<Value>));

const YEARS_8000: i64 = 250_000_000_000_000_000;

fn same(text: impl ToString, value: Value) -> (String, Option<Value>) {
    (format!("'{}'", text.to_string()), Some(value))
}

/// An instant within MySQL's years, by jiff's calendar.
fn instant(number: i64) -> (i64, String) {
    let micros = number.rem_euclid(YEARS_8000) - YEARS_8000 / 10;
    (micros, format!("{:.6}", jiff::Timestamp::from_microsecond(micros).unwrap()))
}

fn local(number: i64, unit: i64) -> (String, Option<Value>) {
    let (micros, text) = instant(number / unit * unit);
    same(text.trim_end_matches('Z'), Value::Int64(micros / unit))
}

fn decimal(number: i128, scale: i32) -> (String, Option<Value>) {
    let number = BigDecimal::new(number.into(), scale.into());
    same(number.to_plain_string(), logical::from_decimal(&number, scale).unwrap())
}

const COMMON: [Case; 6] = [
    ("smallint", |n| same(n >> 48, Value::Int16((n >> 48) as i16))),
    ("integer", |n| same(n >> 32, Value::Int32((n >> 32) as i32))),
    ("bigint", |n| same(n, Value::Int64(n))),
    ("decimal(40,20)", |n| decimal(i128::from(n) * i128::from(n / 3), 20)),
    ("double precision", |n| {
        let float = f64::from_bits(n.cast_unsigned() & !(1 << 52));
        same(format!("{float:e}"), Value::Float64(float))
    }),
    ("text", |n| same(format!(" é😀{n} "), format!(" é😀{n} ").as_str().into())),
];

const POSTGRES: [Case; 8] = [
    ("timestamp", |n| local(n, 1)),
    ("timestamp(3)", |n| local(n, 1000)),
    ("timestamptz", |n| match n {
        i64::MAX => same("infinity", "infinity".into()),
        i64::MIN => same("4713-01-01 00:00Z BC", "-4712-01-01T00:00:00.000000Z".into()),
        0 => same("20000-01-01 01:00+01", "+20000-01-01T00:00:00.000000Z".into()),
        // It exceeds 64 bits of microseconds.
        1 => ("'294276-12-31'".into(), None),
        _ => same(instant(n).1, instant(n).1.as_str().into()),
    }),
    ("time", |n| {
        let micros =
            if n == i64::MAX { time::MICROS_PER_DAY } else { n.rem_euclid(time::MICROS_PER_DAY) };
        same(time::format_time(micros), Value::Int64(micros))
    }),
    ("date", |n| (format!("date 'epoch' + {}", n >> 42), Some(Value::Int32((n >> 42) as i32)))),
    ("numeric", |n| {
        same(
            format!("{n}.{0}{0}0", n.unsigned_abs()),
            format!("{n}.{0}{0}0", n.unsigned_abs()).as_str().into(),
        )
    }),
    ("numeric(30,2)", |n| if n % 3 == 0 { ("'NaN'".into(), None) } else { decimal(n.into(), 2) }),
    ("bytea", |n| {
        (format!("int8send('{n}')"), Some(Value::Bytes(n.to_be_bytes().to_vec().into())))
    }),
];

const MYSQL: [Case; 7] = [
    ("datetime(6)", |n| local(n, 1)),
    ("datetime(3)", |n| if n == 0 { ("'0000-00-00'".into(), None) } else { local(n, 1000) }),
    ("time(6)", |n| {
        let micros = n % 3_020_399_000_000;
        same(time::format_duration(micros), Value::Int64(micros))
    }),
    ("bigint unsigned", |n| decimal(n.cast_unsigned().into(), 0)),
    ("tinyint(1)", |n| {
        ((n % 3).to_string(), matches!(n % 3, 0 | 1).then_some(Value::Boolean(n % 3 == 1)))
    }),
    ("float", |n| {
        let float = f32::from_bits(n as u32 & !(1 << 23));
        (format!("{:e}", f64::from(float)), Some(Value::Float32(float)))
    }),
    ("blob", |n| (format!("X'{n:016x}'"), Some(Value::Bytes(n.to_be_bytes().to_vec().into())))),
];

async fn check(db: &Fixture, cases: &[Case]) {
    let mut random = SmallRng::seed_from_u64(127);
    for (index, (kind, value)) in COMMON.iter().chain(cases).enumerate() {
        let random = (0..40).map(|_| random.random::<i64>() >> random.random_range(0..40));
        let mut values =
            Vec::from_iter([0, 1, -1, i64::MAX, i64::MIN].into_iter().chain(random).map(value));
        values.push(("NULL".into(), Some(Value::Null)));
        let rows =
            Vec::from_iter(values.iter().zip(0..).map(|((sql, _), id)| format!("({id}, {sql})")));
        db.sql(&format!(
            "CREATE TABLE t{index} (id int PRIMARY KEY, c {kind}); INSERT INTO t{index} VALUES {}",
            rows.join(", ")
        ))
        .await;
        let keys = format!("mode=bulk | table.whitelist=t{index}");
        let batch = next(&mut start(db, &keys, &SourceOffsets::new()).await).await.unwrap();
        let read = Vec::from_iter(batch.records.iter().map(|record| field(record, "c")));
        assert_eq!(read, Vec::from_iter(values.iter().flat_map(|it| &it.1)), "{kind}");
        assert_eq!(read.len() + batch.bad_records.len(), values.len(), "{kind}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn values_are_exact_or_bad_on_postgres() {
    check(&Fixture::new("").await, &POSTGRES).await;
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn values_are_exact_or_bad_on_mysql() {
    for server in testing::servers() {
        check(&Fixture::mysql(&server, "").await, &MYSQL).await;
    }
}
