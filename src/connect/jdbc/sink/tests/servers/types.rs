//! The column type and the stored value of each schema.

use ottla_connect_api::logical;

use super::*;
use crate::time;

pub(super) fn debezium(name: &str, kind: Type, value: Value) -> Data {
    Data::new(optional(kind).with_name(format!("io.debezium.{name}")), value)
}

pub(super) fn long(name: &str, number: i64) -> Data {
    debezium(name, Type::Int64, Value::Int64(number))
}

pub(super) fn string(name: &str, text: &str) -> Data {
    debezium(name, Type::String, text.into())
}

pub(super) fn structure(name: &str, data: Data) -> Data {
    debezium(name, data.schema.unwrap().kind.clone(), data.value)
}

pub(super) fn bytes(bytes: &[u8]) -> Data {
    Data::new(optional(Type::Bytes), Value::Bytes(bytes.to_vec().into()))
}

pub(super) fn double(number: f64) -> Data {
    Data::new(optional(Type::Float64), Value::Float64(number))
}

/// An array of the element and a null.
pub(super) fn array(element: Data) -> Data {
    let values = Value::Array(vec![element.value, Value::Null]);
    Data::new(optional(Type::Array(element.schema.unwrap())), values)
}

pub(super) fn bits(length: &str, value: &[u8]) -> Data {
    let schema = optional(Type::Bytes).with_name("io.debezium.data.Bits");
    Data::new(schema.with_parameter("length", length), bytes(value).value)
}

pub(super) fn map(key: &str, value: Data) -> Data {
    let kind = Type::Map { key: optional(Type::String).into(), value: value.schema.unwrap() };
    Data::new(optional(kind), Value::Map(vec![(key.into(), value.value)]))
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn logical_types_are_created_and_stored() {
    const LOCAL: &str = "timestamp without time zone";
    const ZONED: &str = "timestamp with time zone";
    let decimal = Data::new(logical::decimal(2), bytes(&[0xff, 0x6a]).value);
    let variable = row([("scale", int(-2)), ("value", bytes(&[7]))]);
    let point = row([("x", double(1.5)), ("y", double(-2.0))]);
    let uuid = "00000000-0000-0000-0000-000000000001";
    let cases = [
        (Data::new(optional(Type::Int8), Value::Int8(-1)), "smallint", "-1"),
        (Data::new(optional(Type::Boolean), Value::Boolean(true)), "boolean", "t"),
        (Data::new(optional(Type::Float32), Value::Float32(0.1)), "real", "0.1"),
        (double(f64::NEG_INFINITY), "double precision", "-Infinity"),
        (double(5e-324), "double precision", "5e-324"),
        (bytes(&[0, 255]), "bytea", r"\x00ff"),
        (decimal.clone(), "numeric", "-1.50"),
        (structure("data.VariableScaleDecimal", variable), "numeric", "700"),
        (Data::new(logical::date(), Value::Int32(-719_163)), "date", "0001-12-31 BC"),
        (debezium("time.Date", Type::Int32, Value::Int32(-2_147_472_692)), "date", "infinity"),
        (Data::new(logical::time(), Value::Int32(1500)), "time without time zone", "00:00:01.5"),
        (long("time.MicroTime", time::MICROS_PER_DAY), "time without time zone", "24:00:00"),
        (Data::new(logical::timestamp(), Value::Int64(1)), LOCAL, "1970-01-01 01:00:00.001"),
        (long("time.MicroTimestamp", -1), LOCAL, "1969-12-31 23:59:59.999999"),
        (long("time.NanoTimestamp", 1999), "bigint", "1999"),
        (long("time.Timestamp", time::INFINITY / 1000), LOCAL, "infinity"),
        (long("time.MicroTimestamp", time::NEGATIVE_INFINITY), LOCAL, "-infinity"),
        (string("time.IsoDate", "-5877611-06-22Z"), "date", "-infinity"),
        (string("time.IsoTimestamp", "+292278994-08-16T23:00:00Z"), LOCAL, "infinity"),
        (string("time.IsoDate", "2024-02-29Z"), "date", "2024-02-29"),
        (
            string("time.ZonedTimestamp", "2024-01-01T01:00:00+01:00"),
            ZONED,
            "2024-01-01 00:00:00+00",
        ),
        (
            string("time.ZonedTimestamp", "-0043-03-15T12:00:00Z"),
            ZONED,
            "0044-03-15 12:00:00+00 BC",
        ),
        (string("time.ZonedTimestamp", "+10000-01-01T00:00:00Z"), ZONED, "10000-01-01 00:00:00+00"),
        (string("time.ZonedTimestamp", "-infinity"), ZONED, "-infinity"),
        (string("time.ZonedTime", "10:15:30Z"), "time with time zone", "10:15:30+00"),
        (long("time.MicroDuration", -90_000_000_001), "interval", "P-1DT-1H-0.000001S"),
        (string("time.Interval", "P1Y2M3DT4H5M6.78S"), "interval", "P1Y2M3DT4H5M6.78S"),
        (string("data.Json", r#"{"a":1,"a":2}"#), "json", r#"{"a":1,"a":2}"#),
        (array(array(int(1))), "jsonb", "[[1, null], null]"),
        (long("time.MicroTime", -1), "interval", "PT-0.000001S"),
        (string("data.Uuid", uuid), "uuid", uuid),
        (string("data.Enum", "red"), "text", "red"),
        (bits("10", &[1, 1]), "bit varying", "0100000001"),
        (structure("data.geometry.Point", point), "point", "(1.5,-2)"),
        (array(text("a\"\\,{")), "text[]", r#"{"a\"\\,{",NULL}"#),
        (array(bytes(&[1])), "bytea[]", r#"{"\\x01",NULL}"#),
        (array(decimal), "numeric[]", "{-1.50,NULL}"),
        (map("k", array(int(1))), "jsonb", r#"{"k": [1, null]}"#),
        (
            Data::new(optional(Type::Int32).with_default(Value::Int32(7)), Value::Null),
            "integer",
            "null",
        ),
    ];
    let db = Fixture::new("").await;
    let names: Vec<_> = (0..cases.len()).map(|number| format!("c{number}")).collect();
    let value = row(names.iter().zip(&cases).map(|(name, case)| (&**name, case.0.clone())));
    let mut task = start(&db, &CONFLUENT, "auto.create=true | db.timezone=Europe/Paris").await;
    put(&mut task, [record(0, value)]).await;
    for (name, (_, kind, stored)) in names.iter().zip(cases) {
        let rows = db.sql(&format!("SELECT pg_typeof({name}), {name} FROM t")).await;
        assert_eq!(rows, [format!("{kind}|{stored}")]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn values_take_the_types_of_existing_columns() {
    let db = Fixture::new(
        "CREATE TYPE color AS ENUM ('red');
         CREATE TABLE t (a color, b char(3), c bit(3), d bit, e timestamptz, f json, g inet)",
    )
    .await;
    let value = row([
        ("a", text("red")),
        ("b", text("abc")),
        ("c", bits("3", &[2])),
        ("d", Data::new(optional(Type::Boolean), Value::Boolean(true))),
        ("e", Data::new(logical::timestamp(), Value::Int64(0))),
        ("f", array(text("x"))),
        ("g", text("192.0.2.1")),
    ]);
    let mut task = start(&db, &CONFLUENT, "db.timezone=Asia/Kolkata").await;
    put(&mut task, [record(0, value)]).await;
    let expected = r#"red|abc|010|1|1970-01-01 00:00:00+00|["x",null]|192.0.2.1"#;
    assert_eq!(db.sql("TABLE t").await, [expected]);

    let huge_scale = row([("scale", int(i32::MIN)), ("value", bytes(&[1]))]);
    let digits = Type::Array(logical::decimal(16_000).into());
    let digits = Data::new(optional(digits), Value::Array(vec![bytes(&[1]).value; 100]));
    for (value, expected) in [
        (digits, "text exceeds"),
        (structure("data.VariableScaleDecimal", huge_scale), "out of range"),
        (long("time.Timestamp", i64::MAX / 2), "out of range"),
        (long("time.MicroTime", -1), "out of range"),
        (string("time.Date", "today"), "does not match"),
        (row([("x", int(1))]), "Flatten"),
    ] {
        assert_contains(rejection(&mut task, record(0, row([("e", value)]))).await, expected);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_column_alters_a_value_only_if_the_config_names_the_loss() {
    let decimal = |scale, unscaled: i16| {
        Data::new(logical::decimal(scale), bytes(&unscaled.to_be_bytes()).value)
    };
    let micros = |number| long("time.MicroTimestamp", number);
    let point = row([("x", double(1.0)), ("y", double(2.0)), ("srid", int(4326))]);
    let point = structure("data.geometry.Point", point);
    let entries = [1, 2].map(|number| ("k".into(), Value::Int32(number)));
    let repeated = Data { value: Value::Map(entries.into()), ..map("k", int(0)) };
    let cases = [
        ("bigint", micros(1_700_000_000_000_001), "1700000000000001", ""),
        ("int", debezium("time.Date", Type::Int32, Value::Int32(19_000)), "19000", ""),
        ("bigint[]", array(long("time.MicroTime", 5)), "{5,NULL}", ""),
        ("bytea", bits("10", &[1, 1]), r"\x0101", ""),
        ("varbit(10)", bits("10", &[5]), "101", ""),
        ("int", decimal(2, 300), "3", ""),
        ("int[]", array(decimal(2, -300)), "{-3,NULL}", ""),
        ("int", decimal(2, -350), "-4", "round_numbers"),
        ("smallint", decimal(2, 49), "0", "round_numbers"),
        ("numeric(5,1)", decimal(2, 310), "3.1", ""),
        ("numeric(5,1)", decimal(2, 315), "3.2", "round_numbers"),
        ("tenths", decimal(2, 315), "3.2", "round_numbers"),
        ("numeric(5,1)[]", array(decimal(2, 315)), "{3.2,NULL}", "round_numbers"),
        ("money", decimal(2, 315), "$3.15", ""),
        ("money", text("$1,000.50"), "$1,000.50", ""),
        ("money[]", array(decimal(3, 3151)), "{$3.15,NULL}", "round_numbers"),
        ("real", double(0.125), "0.125", ""),
        ("real", double(0.123_456_789), "0.12345679", "round_numbers"),
        ("float8", long("other", (1 << 53) + 1), "9.007199254740992e+15", "round_numbers"),
        ("timestamp(3)", micros(1000), "1970-01-01 00:00:00.001", ""),
        ("timestamp(3)", micros(1001), "1970-01-01 00:00:00.001", "truncate_times"),
        (
            "timestamp",
            long("time.NanoTimestamp", 1001),
            "1970-01-01 00:00:00.000001",
            "truncate_times",
        ),
        ("date", micros(0), "1970-01-01", ""),
        ("date", micros(1), "1970-01-01", "truncate_times"),
        ("time", micros(0), "00:00:00", "truncate_times"),
        ("interval(0)", long("time.MicroDuration", 1_200_000), "PT1S", "truncate_times"),
        ("varchar(2)", text("ab "), "ab", "replace_text"),
        ("\"char\"", text("ab"), "a", "replace_text"),
        (
            "timestamp",
            string("time.ZonedTimestamp", "2024-01-01T01:00:00Z"),
            "2024-01-01 01:00:00",
            "",
        ),
        ("timestamp", text("2024-01-01 01:00:00 PM"), "2024-01-01 13:00:00", ""),
        ("timestamp", text("2024-01-01T01:00:00-01:00"), "2024-01-01 01:00:00", "drop_zones"),
        ("timestamp", text("2024-01-01 01:00 Asia/Tokyo"), "2024-01-01 01:00:00", "drop_zones"),
        ("time", string("time.ZonedTime", "01:00:00+02"), "01:00:00", "drop_zones"),
        ("point", point, "(1,2)", "drop_fields"),
        ("jsonb", repeated, r#"{"k": 2}"#, "drop_fields"),
    ];
    let db = Fixture::new("CREATE DOMAIN tenths AS numeric(5,1)").await;
    let mut task = start(&db, &CONFLUENT, "").await;
    for (kind, value, stored, mode) in cases {
        db.sql(&format!("DROP TABLE IF EXISTS t; CREATE TABLE t (c {kind})")).await;
        let record = record(0, row([("c", value)]));
        if mode.is_empty() {
            put(&mut task, [record]).await;
        } else {
            assert_contains(rejection(&mut task, record.clone()).await, &format!("add {mode} to"));
            put(&mut start(&db, &CONFLUENT, &format!("ottla.lossy.modes={mode}")).await, [record])
                .await;
        }
        assert_eq!(db.sql("TABLE t").await, [stored], "{kind}");
    }

    db.sql("DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, name text)").await;
    let record = Record { key: row([("id", decimal(1, 15))]), ..named(0, "a") };
    let mut task =
        start(&db, &CONFLUENT, &format!("{UPSERT} | ottla.lossy.modes=round_numbers")).await;
    assert_contains(rejection(&mut task, record).await, "the key does not fit");
}

/// The server shows which values each column truncates.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_interval_that_its_column_would_truncate_is_a_bad_record() {
    let fields = "year,month,year to month,day,hour,day to hour,minute,day to minute,\
                  hour to minute,second,minute to second(0),day[]";
    let texts = "P0Y0M0DT0H0M0S,P-2Y0M0DT0H0M0S,P1Y2M0DT0H0M0S,P24M,P0Y0M3DT0H0M0S,P1W,PT24H,PT120M,\
                 PT-1H-5M,PT60S,PT1M1S,P0Y0M0DT0H0M0.5S,1 year -2 mons,3 days 04:00:00,-00:05,\
                 1 hour -60 minutes,00:00:00.25";
    let durations = [0, 86_400_000_000, -3_600_000_000, 60_000_000, 1];
    let texts = texts.split(',').map(|text| (string("time.Interval", text), text.to_owned()));
    let durations = durations.map(|micros| {
        let sql = format!("{} days {} us", micros / 86_400_000_000, micros % 86_400_000_000);
        (long("time.MicroDuration", micros), sql)
    });
    let values = Vec::from_iter(texts.chain(durations));
    let db = Fixture::new("").await;
    let mut task = start(&db, &CONFLUENT, "").await;
    for fields in fields.split(',') {
        db.sql(&format!("DROP TABLE IF EXISTS t; CREATE TABLE t (c interval {fields})")).await;
        for (value, sql) in &values {
            let (element, is_array) = (fields.trim_end_matches("[]"), fields.ends_with("[]"));
            let whole = format!("'{sql}'::interval");
            let is_kept = format!("SELECT {whole}::text = {whole}::interval {element}::text");
            let value = if is_array { array(value.clone()) } else { value.clone() };
            let rejected =
                try_put(&mut task, [record(0, row([("c", value)]))], true).await.unwrap();
            assert_eq!(rejected.is_empty(), db.sql(&is_kept).await == ["t"], "{fields}: {sql}");
            rejected.iter().for_each(|(_, error)| assert_contains(error, "add truncate_times"));
        }
    }
}

/// A value of a type that the capture does not know.
pub(super) fn marked(text: &str) -> Data {
    let schema = optional(Type::Bytes).with_parameter("__ottla.text", "true");
    Data::new(schema, bytes(text.as_bytes()).value)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn marked_bytes_are_text_except_in_a_binary_column() {
    let db = Fixture::new(
        "CREATE TYPE pair AS (a int, b text);
         CREATE TABLE t (p pair, s text, n int, a pair[], j jsonb, b bytea)",
    )
    .await;
    let pair = || marked("(1,é)");
    let values = row([
        ("p", pair()),
        ("s", pair()),
        ("n", marked("7")),
        ("a", array(pair())),
        ("j", array(pair())),
        ("b", marked(r"\\")),
        ("added", pair()),
        ("list", array(pair())),
    ]);
    put(&mut start(&db, &CONFLUENT, "auto.evolve=true").await, [record(0, values)]).await;
    let expected = r#"(1,é)|(1,é)|7|{"(1,é)",NULL}|["(1,é)", null]|\x5c5c|(1,é)|{"(1,é)",NULL}"#;
    assert_eq!(db.sql("TABLE t").await, [expected]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn unmarked_bytes_need_a_binary_column() {
    let db = Fixture::new("CREATE TABLE t (s text, l pg_lsn, a text[], b bytea)").await;
    let one = |name: &str, value| record(0, row([(name, value)]));
    let mut task = start(&db, &CONFLUENT, "").await;
    for (name, value) in [("s", bytes(b"0/1")), ("l", bytes(b"0/1")), ("a", array(bytes(b"0/1")))] {
        assert_contains(rejection(&mut task, one(name, value)).await, "use a binary column");
    }
    put(&mut task, [one("b", bytes(b"0/1"))]).await;
    let mut task = start(&db, &CONFLUENT, "ottla.lossy.modes=replace_text").await;
    put(&mut task, [one("s", bytes(b"0/1"))]).await;
    assert_eq!(db.sql("SELECT concat(s, b) FROM t").await, [r"\x302f31"; 2]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_key_has_the_mark_of_its_field_in_the_value() {
    let key = |id: &str| row([("k", bytes(id.as_bytes()))]);
    let event = |op: &str, id: &str| {
        let event = change(1, "t", op, 0, &[("k", marked(id))]);
        Record { key: key(id), ..event }
    };
    let keys = format!("{REPLICA} | collection.name.format=t");
    for setup in ["", "CREATE TABLE t (k int PRIMARY KEY)"] {
        for db in databases(setup).await {
            let inserts = ["1", "2", "3"].map(|id| event("c", id));
            let deletes = [event("d", "1"), Record { key: key("2"), ..tombstone(0) }];
            put(&mut start(&db, &DEBEZIUM, &keys).await, inserts.into_iter().chain(deletes)).await;
            assert_eq!(db.sql("SELECT k FROM t").await, ["3"]);
        }
    }
}
