//! Each value arrives exactly, or its row is a bad record.

use bigdecimal::{BigDecimal, num_bigint::BigInt};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::{
    tests::{
        converted::rejected_columns,
        support::{after, rows_by_id},
    },
    values::to_hex,
};

const RANDOM_ROWS: usize = 8;
const INSTANT: &str = "'5000-01-01' + INTERVAL $n * 1e11 SECOND";

/// A type, its extreme values that arrive, those that are bad, and an expression for random ones,
/// in which `$n` is a number from -1 to 1, and `$s` a text.
#[rustfmt::skip]
const TYPES: &[(&str, &[&str], &[&str], &str)] = &[
    ("tinyint", &["-128", "127"], &[], "$n * 127"),
    ("boolean", &["2"], &[], "$n"),
    ("tinyint unsigned", &["255"], &[], "abs($n) * 255"),
    ("smallint", &["-32768", "32767"], &[], "$n * 32767"),
    ("smallint unsigned", &["65535"], &[], "abs($n) * 65535"),
    ("mediumint", &["-8388608", "8388607"], &[], "$n * 8e6"),
    ("mediumint unsigned", &["16777215"], &[], "abs($n) * 16e6"),
    ("int", &["-2147483648", "2147483647"], &[], "$n * 2e9"),
    ("int unsigned", &["4294967295"], &[], "abs($n) * 4e9"),
    ("bigint", &["-9223372036854775808", "9223372036854775807"], &[], "$n * 9e18"),
    ("bigint unsigned", &["0", "9223372036854775808", "18446744073709551615"], &[], "abs($n) * 18e18"),
    ("float", &["3.4e38", "1e-37", "1.2345678"], &[], "$n * pow(10, $n * 30)"),
    ("float(7, 3)", &["-9999.999"], &[], "$n * 999"),
    ("double", &["-1.7976931348623157e308", "5e-324"], &[], "$n * pow(10, $n * 290)"),
    ("decimal(9, 2)", &["-9999999.99", "0"], &[], "$n * 999999"),
    ("decimal(65, 30)", &["-99999999999999999999999999999999999.999999999999999999999999999999"], &[], "$n * $n"),
    ("bit(1)", &["0", "1"], &[], "$n > 0"),
    ("bit(64)", &["0", "18446744073709551615"], &[], "CAST($n * 9e18 AS SIGNED) | 0"),
    ("year", &["0", "1901", "2155"], &[], "2000 + round($n * 99)"),
    ("date", &["'0001-01-01'", "'0069-12-31'", "'9999-12-31'"], &["'0000-00-00'", "'2020-00-01'", "'2021-02-30'"], INSTANT),
    ("datetime", &["'0099-01-01'", "'9999-12-31 23:59:59'"], &["'0000-00-00'", "'2020-01-00'"], INSTANT),
    ("datetime(6)", &["'0001-01-01 00:00:00.000001'"], &["'0000-00-00'"], INSTANT),
    ("timestamp(6) NULL", &["'1970-01-01 00:00:01'", "'2038-01-19 03:14:07.999999'"], &["0"], "from_unixtime(1e9 + $n * 9e8)"),
    ("time(6)", &["'-838:59:59'", "'838:59:59'", "'-00:00:00.000001'"], &[], "sec_to_time($n * 3000000)"),
    ("char(4)", &["''"], &[], "$s"),
    ("varchar(9)", &["''", "'a  '", "'😀\\0'"], &[], "$s"),
    ("text CHARSET utf16", &["'😀'"], &[], "$s"),
    ("text CHARSET latin1", &["'é€'"], &[], "$s"),
    ("text CHARSET cp1250", &["'ž?'"], &["X'81'"], "$s"),
    ("text CHARSET ucs2", &["'€'"], &["X'D800'"], "$s"),
    ("binary(4)", &["''", "X'FF00'"], &[], "$s"),
    ("blob", &["''", "X'00FF00'"], &[], "$s"),
    ("enum('a', 'b,c', 'é')", &["3", "'unknown'"], &[], "1 + ($n > 0)"),
    ("set('a', 'b', 'é')", &["0", "7"], &[], "round(abs($n) * 7)"),
    ("json", &["'null'", "'[18446744073709551615, 1e308, \"\\\\u0000\"]'"], &[], "json_array($n * 1e0, $s)"),
    ("point", &["point(0, 1e308)"], &[], "point($n, $n)"),
    ("geometry", &["linestring(point(0, 0), point(1, 1))"], &[], "point($n, $n)"),
];

/// The condition that a column has what its field's value means according to the schema.
fn equals(column: &str, value: &Value, schema: &Schema) -> String {
    let since_epoch = |count: i64, unit| format!("'1970-01-01' + INTERVAL {count} {unit}");
    let name = schema.name.as_deref().and_then(|name| name.rsplit('.').next()).unwrap_or_default();
    let (stored, meaning) = match (name, value) {
        (_, Value::Null) => return format!("{column} IS NULL"),
        ("Decimal", Value::Bytes(bytes)) => {
            let scale = schema.parameters["scale"].parse().unwrap();
            ("$", BigDecimal::new(BigInt::from_signed_bytes_be(bytes), scale).to_plain_string())
        }
        ("Bits", Value::Bytes(bytes)) => {
            ("$ | 0", bytes.iter().rfold(0, |sum, byte| sum << 8 | u64::from(*byte)).to_string())
        }
        ("Date", Value::Int32(days)) => ("$", since_epoch((*days).into(), "DAY")),
        ("Timestamp", Value::Int64(time_ms)) => ("$", since_epoch(time_ms * 1000, "MICROSECOND")),
        ("MicroTimestamp", Value::Int64(time_us)) => ("$", since_epoch(*time_us, "MICROSECOND")),
        ("MicroTime", Value::Int64(time_us)) => ("$", format!("sec_to_time({time_us} * 0.000001)")),
        ("ZonedTimestamp", Value::String(text)) => ("$", format!("'{}'", text.replace('Z', ""))),
        (_, Value::Struct(fields)) => {
            let wkb = fields.iter().find_map(|field| match field {
                Value::Bytes(wkb) => Some(to_hex(wkb)),
                _ => None,
            });
            ("ST_AsBinary($)", format!("X'{}'", wkb.unwrap()))
        }
        (_, Value::String(text)) => {
            ("CAST(CONVERT($ USING utf8mb4) AS BINARY)", format!("X'{}'", to_hex(text.as_bytes())))
        }
        (_, Value::Bytes(bytes)) => ("$", format!("X'{}'", to_hex(bytes))),
        (_, Value::Float32(number)) => ("$ * 1e0", format!("{:e}", f64::from(*number))),
        (_, Value::Float64(number)) => ("$ * 1e0", format!("{number:e}")),
        (_, Value::Boolean(flag)) => ("$ + 0", flag.to_string()),
        (_, Value::Int8(number)) => ("$", number.to_string()),
        (_, Value::Int16(number)) => ("$", number.to_string()),
        (_, Value::Int32(number)) => ("$ + 0", number.to_string()),
        (_, Value::Int64(number)) => ("$", number.to_string()),
        other => panic!("{other:?}"),
    };
    format!("{} = {meaning}", stored.replace('$', column))
}

/// Each row has a value in one column, and null in the others. Bad rows have negative IDs.
fn inserts() -> String {
    let mut random = StdRng::seed_from_u64(127);
    let mut sql = "INSERT INTO t (id) VALUES (1)".to_owned();
    let mut id = 1;
    for (index, (_, exact, bad, expression)) in TYPES.iter().enumerate() {
        let mut generate = |_| {
            let number = format!("({:.15})", random.random_range(-1.0..1.0));
            let text = format!("'{}é'", random.random_range('a'..='z'));
            (1, expression.replace("$n", &number).replace("$s", &text))
        };
        let exact = exact.iter().map(|value| (1, (*value).to_owned()));
        let bad = bad.iter().map(|value| (-1, (*value).to_owned()));
        for (sign, value) in exact.chain(bad).chain((0..RANDOM_ROWS).map(&mut generate)) {
            id += 1;
            sql += &format!("; INSERT INTO t (id, c{index}) VALUES ({}, {value})", sign * id);
        }
    }
    sql
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn every_type_arrives_exactly_or_as_a_bad_record() {
    let columns = TYPES.iter().enumerate().map(|(index, (kind, ..))| format!(", c{index} {kind}"));
    let sql = format!(
        "SET sql_mode = 'ALLOW_INVALID_DATES', time_zone = '+00:00'; \
         CREATE TABLE signals (id varchar(9) PRIMARY KEY, type text, data text); \
         CREATE TABLE t (id int PRIMARY KEY {}) CHARSET utf8mb4",
        String::from_iter(columns)
    );
    let keys = "errors.tolerance=all table.include.list=$db.t signal.data.collection=$db.signals";
    for server in testing::servers() {
        let mut db = Fixture::new(&server, "", keys).await;
        db.sql(&format!("{sql}; {}", inserts())).await;
        let ids = testing::rows(&mut db.client, "SELECT id FROM t WHERE id > 0 ORDER BY id").await;
        let bad_rows = testing::rows(&mut db.client, "SELECT id FROM t WHERE id < 0").await.len();
        let mut task = db.start().await;
        db.drain(&mut task).await;
        let expected = rows_by_id(&db.records);
        assert_eq!(Vec::from_iter(expected.keys().map(i32::to_string)), ids);
        assert_eq!(db.bad_records.len(), bad_rows);
        let kinds = Vec::from_iter(TYPES.iter().map(|(kind, ..)| *kind));
        assert_eq!(rejected_columns(&db.records, &kinds).await, [""; 0]);
        for record in std::mem::take(&mut db.records) {
            let (id, columns) = after(&record);
            let check = |(index, (value, schema))| equals(&format!("c{index}"), value, schema);
            let mut checks = Vec::from_iter(columns.into_iter().enumerate().map(check));
            let sql = format!("SELECT {} FROM t WHERE id = {id}", checks.join(" AND "));
            checks.retain(|check| !check.ends_with("IS NULL"));
            assert_eq!(testing::rows(&mut db.client, &sql).await, ["1"], "row {id}: {checks:?}");
        }

        let signal = r#"INSERT INTO signals
                        VALUES ('1', 'execute-snapshot', '{"data-collections": ["$db.t"]}')"#;
        for script in [&format!("TRUNCATE t; {}", inserts()), signal] {
            (db.records, db.bad_records) = Default::default();
            db.sql(script).await;
            db.drain(&mut task).await;
            db.records.retain(|record| !record.key.value.is_null());
            assert_eq!(
                (rows_by_id(&db.records), db.bad_records.len()),
                (expected.clone(), bad_rows)
            );
        }
    }
}

const DATES: &str = "SET sql_mode = ''; CREATE TABLE a (id int PRIMARY KEY, d date NOT NULL); \
                     INSERT INTO a VALUES (1, 0), (2, '1970-01-03'), (3, 0)";

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_bad_row_stops_each_run_until_it_is_corrected_or_its_loss_is_allowed() {
    for server in testing::servers() {
        let mut db = Fixture::new(&server, "", "tombstones.on.delete=false").await;
        db.sql(DATES).await;
        for _ in 0..2 {
            let error = db.try_drain(&mut db.start().await).await.unwrap_err();
            assert!(matches!(&error, Error::Data(text) if text.contains("a.d: it is a zero date")));
        }
        // As if an earlier batch of the snapshot had been committed.
        let end = Facts::read(&mut db.client).await.unwrap().end(&mut db.client).await.unwrap();
        let mut position = Position::at(end);
        position.is_snapshot_pending = true;
        *db.offset() = position.to_offset();
        db.sql("UPDATE a SET d = '1970-01-02' WHERE id = 1; DELETE FROM a WHERE id = 3").await;
        let expected = [
            "a u {id:1} {d:1,id:1}",
            "a d {id:3} null",
            "a r {id:1} {d:1,id:1}",
            "a r {id:2} {d:2,id:2}",
        ];
        assert_eq!(db.run().await, expected);

        for (id, keys, date) in [
            (4, "ottla.lossy.modes=replace_with_null", "null"),
            (5, "event.converting.failure.handling.mode=warn", "0"),
        ] {
            db.set("ottla.lossy.modes=");
            db.sql(&format!("INSERT INTO a VALUES ({id}, 0)")).await;
            assert!(matches!(db.try_drain(&mut db.start().await).await, Err(Error::Data(_))));
            db.set(keys);
            assert_eq!(db.run().await, [format!("a c {{id:{id}}} {{d:{date},id:{id}}}")]);
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_tolerated_row_is_reported_once_and_its_neighbours_arrive() {
    for server in testing::servers() {
        let keys = "errors.tolerance=all max.batch.size=1 tombstones.on.delete=false";
        let mut db = Fixture::new(&server, "", keys).await;
        db.sql(DATES).await;
        assert_eq!(db.run().await, ["a r {id:2} {d:2,id:2}"]);
        db.sql(
            "BEGIN; UPDATE a SET id = 4, d = 0 WHERE id = 2; INSERT INTO a VALUES (5, '1970-01-06'); \
             COMMIT",
        )
        .await;
        let mut task = db.start().await;
        while db.bad_records.len() < 3 {
            db.poll(&mut task).await.unwrap();
        }
        drop(task);
        assert_eq!(payload(&db.records[1].value)["op"], "d");
        assert_eq!(db.run().await, ["a c {id:5} {d:5,id:5}"]);
        assert_eq!(db.bad_records.len(), 3);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_retained_default_keeps_its_type_but_loses_nothing_silently() {
    for server in testing::servers() {
        let insert = "INSERT INTO a VALUES (1), (18446744073709551615)";
        let keys = "errors.tolerance=all bigint.unsigned.handling.mode=long skipped.operations=t \
                    ottla.retained.defaults=bigint.unsigned.handling.mode,skipped.operations";
        let mut db = Fixture::new(&server, "CREATE TABLE a (n bigint unsigned)", keys).await;
        db.run().await;
        db.sql(&format!("{insert}; TRUNCATE a")).await;
        assert_eq!(db.run().await, ["a c null {n:1}"]);
        assert_eq!(db.bad_records.len(), 1);
        let task = db.start().await;
        assert!(task.report().problems()[&format!("gap.{}.a", db.name)].contains("TRUNCATE"));
        task.report().dismiss_all();
        drop(task);

        db.set("ottla.retained.defaults=");
        db.sql(&format!("{insert}; TRUNCATE a")).await;
        assert_eq!(db.run().await, ["a c null {n:1}", "a c null {n:-1}"]);
        assert!(db.start().await.report().problems().is_empty());
    }
}
