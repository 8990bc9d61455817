//! Each value arrives exactly, or its row is a bad record.

use bigdecimal::{BigDecimal, num_bigint::BigInt};
use ottla_connect_api::calendar::{INFINITY, MICROS_PER_DAY, NEGATIVE_INFINITY};

use super::*;
use crate::{
    tests::{
        converted::{rejected_columns, schemas_after_conversion},
        support::{after, rows_by_id},
    },
    values::to_hex,
};

const SEED: f64 = 0.127;
const RANDOM_ROWS: usize = 8;
/// In the expression for random values, `$n` is a number from -1 to 1, and `$s` a text.
const NUMBER: &str = "(random() * 2 - 1)";
const TEXT: &str = "(chr(1 + (random() * 126)::int) || chr(1 + (random() * 50000)::int))";
const INSTANT: &str = "timestamp '3000-01-01' + $n * interval '7000 years'";

/// A type, its extreme values that arrive, those that are bad, and an expression for random ones.
#[rustfmt::skip]
const TYPES: &[(&str, &[&str], &[&str], &str)] = &[
    ("bool", &["t", "f"], &[], "$n > 0"),
    ("int2", &["-32768", "32767"], &[], "$n * 32767"),
    ("int4", &["-2147483648", "2147483647"], &[], "$n * 2e9"),
    ("int8", &["-9223372036854775808", "9223372036854775807"], &[], "$n * 9e18"),
    ("oid", &["0", "4294967295"], &[], "(abs($n) * 4e9)::int8"),
    ("float4", &["NaN", "-Infinity", "-0", "1e-45", "3.4028235e38"], &[], "$n * 10 ^ ($n * 30)"),
    ("float8", &["NaN", "Infinity", "-0", "5e-324", "1.7976931348623157e308"], &[], "$n * 10 ^ ($n * 290)"),
    ("numeric", &["0", "1e1000", "-1e-1000"], &["NaN", "Infinity", "-Infinity"], "trim_scale($n::numeric ^ 3)"),
    ("numeric(40, 9)", &["-9999999999999999999999999999999.999999999"], &["NaN"], "$n * 1e12"),
    ("price", &["999999.99"], &["NaN"], "$n * 1000"),
    ("money", &["-92233720368547758.08", "92233720368547758.07"], &[], "$n::numeric * 1e9"),
    ("text", &["", "NULL", "\\N\n'\"😀"], &[], "$s"),
    ("varchar(4)", &["a  "], &[], "$s"),
    ("char(3)", &["", "é"], &[], "$s"),
    ("\"char\"", &["a"], &[], "'b'"),
    ("name", &[""], &[], "$s"),
    ("mood", &["", "ok"], &[], "'ok'"),
    ("bytea", &["", "\\x00ff"], &[], "convert_to($s, 'UTF8')"),
    ("uuid", &["00000000-0000-0000-0000-000000000000"], &[], "md5($s)"),
    ("json", &["null", " {\"a\":1e999, \"a\": 2}"], &[], "to_json($s)"),
    ("jsonb", &["null", "[1.10, 1e30]"], &[], "to_jsonb($s)"),
    ("hstore", &["", "a=>NULL, \"\"=>\"NULL\""], &[], "hstore($s, $s)"),
    ("bit(1)", &["0", "1"], &[], "($n > 0)::int"),
    ("bit(10)", &["0000000000", "1111111111"], &[], "($n * 500)::int"),
    ("varbit(3)", &["001", "111"], &["", "10"], "($n * 3)::int::bit(3)"),
    ("varbit", &["", "100000000"], &["0", "01"], "B'1' || ($n * 500)::int::bit(9)"),
    ("date", &["4713-01-01 BC", "5874897-12-31", "0001-01-01", "infinity", "-infinity"], &[], INSTANT),
    ("time", &["00:00", "24:00", "23:59:59.999999"], &[], INSTANT),
    ("time(3)", &["24:00", "23:59:59.999"], &[], INSTANT),
    ("timetz", &["00:00+15:59", "24:00-15:59:59", "24:00+00"], &[], "timetz '12:00+02' + $n * interval '9 h'"),
    ("timestamp", &["4713-01-01 BC", "294247-01-01", "infinity", "-infinity"], &["294276-12-31", "294247-01-10 04:00:54.775807"], INSTANT),
    ("timestamp(3)", &["0001-01-01 00:00:00.001 BC", "infinity", "-infinity"], &["294276-12-31"], INSTANT),
    ("timestamptz", &["4713-01-01 BC", "0099-01-01 00:00-03:30", "infinity", "-infinity"], &["294276-12-31"], INSTANT),
    ("interval", &["178000000 years", "-1 mon 1 day -0.000001 s", "2562047788 hours"], &[], "$n * interval '9 years 99 days'"),
    ("point", &["(NaN,-Infinity)", "(-0,1e308)"], &[], "point($n, $n)"),
    ("circle", &["<(0,0),0>"], &[], "circle(point($n, $n), abs($n))"),
    ("inet", &["::/0", "255.255.255.255"], &[], "inet '10.0.0.0' + ($n * 1e6)::int8"),
    ("macaddr", &["ff:ff:ff:ff:ff:ff"], &[], "left(md5($s), 12)"),
    ("tsvector", &["", "a:1A"], &[], "to_tsvector('simple', md5($s))"),
    ("int8range", &["empty", "(,)"], &[], "int8range(NULL, ($n * 1e18)::int8)"),
    ("tstzrange", &["[-infinity,infinity]"], &[], "tstzrange(to_timestamp($n * 1e9), NULL)"),
    ("pg_lsn", &["FFFFFFFF/FFFFFFFF"], &[], "'0/' || left(md5($s), 8)"),
    ("pair", &["(,)", "(1,\"\")"], &[], "ROW(($n * 9)::int, $s)"),
    ("int4[]", &["{}", "{NULL,-2147483648}"], &["{{1},{2}}", "[0:0]={1}"], "ARRAY[$n * 2e9]"),
    ("text[]", &["{\"\",NULL,\"NULL\",\"{\\\\\\\",\"}"], &["{{a}}"], "ARRAY[$s, $s]"),
    ("numeric[]", &["{1e100,NULL}"], &["{1,NaN}"], "ARRAY[trim_scale($n::numeric)]"),
    ("interval[]", &["{1 mon,NULL}"], &[], "ARRAY[$n * interval '9 years']"),
    ("timetz[]", &["{01:00+02}"], &[], "ARRAY[timetz '12:00-05' + $n * interval '9 h']"),
    ("varbit[]", &["{1,NULL}"], &["{1,01}"], "ARRAY[B'1']"),
];

fn quote(text: &str) -> String {
    postgres::quote_literal(text).unwrap()
}

/// The SQL for what a field's value means according to its schema.
fn meaning(value: &Value, schema: &Schema, kind: &str) -> String {
    let decimal = |bytes: &[u8], scale: i64| {
        format!("'{}'::numeric", BigDecimal::new(BigInt::from_signed_bytes_be(bytes), scale))
    };
    let since_epoch = |time: i64, unit_us: i64| match time {
        i64::MAX | INFINITY => quote("infinity"),
        i64::MIN | NEGATIVE_INFINITY => quote("-infinity"),
        _ => {
            let (days, rest) = (time * unit_us / MICROS_PER_DAY, time * unit_us % MICROS_PER_DAY);
            format!("timestamp 'epoch' + interval '{days} days {rest} us'")
        }
    };
    let clock = |time_us: i64| format!("to_char(interval '{time_us} us', 'HH24:MI:SS.US')");
    let name = schema.name.as_deref().and_then(|name| name.rsplit('.').next()).unwrap_or_default();
    match (name, value, &schema.kind) {
        (_, Value::Null, _) => "NULL".to_owned(),
        (_, Value::Array(values), Type::Array(element)) => {
            let kind = kind.trim_end_matches("[]");
            let cast = |value| format!("({})::{kind}", meaning(value, element, kind));
            format!("ARRAY[{}]", Vec::from_iter(values.iter().map(cast)).join(","))
        }
        ("Decimal", Value::Bytes(bytes), _) => {
            decimal(bytes, schema.parameters["scale"].parse().unwrap())
        }
        (_, Value::Struct(fields), _) => match &fields[..] {
            [Value::Int32(scale), Value::Bytes(bytes)] => decimal(bytes, (*scale).into()),
            [Value::Float64(x), Value::Float64(y), ..] => format!("point('{x:e}', '{y:e}')"),
            other => panic!("{other:?}"),
        },
        ("Bits", Value::Bytes(bytes), _) => {
            let bits = String::from_iter(bytes.iter().rev().map(|byte| format!("{byte:08b}")));
            let length = schema.parameters["length"].parse().ok().filter(|it| *it < 1000);
            format!("B'{:0>1$}'", bits.trim_start_matches('0'), length.unwrap_or(0))
        }
        // Debezium's markers are two consecutive days before PostgreSQL's range.
        ("Date", Value::Int32(-2_147_472_692), _) => quote("infinity"),
        ("Date", Value::Int32(-2_147_472_691), _) => quote("-infinity"),
        ("Date", Value::Int32(days), _) => format!("date 'epoch' + {days}"),
        ("Time", Value::Int32(time_ms), _) => clock(i64::from(*time_ms) * 1000),
        ("MicroTime", Value::Int64(time_us), _) => clock(*time_us),
        ("Timestamp", Value::Int64(time_ms), _) => since_epoch(*time_ms, 1000),
        ("MicroTimestamp", Value::Int64(time_us), _) => since_epoch(*time_us, 1),
        ("ZonedTimestamp", Value::String(text), _) if text.ends_with('Z') => {
            let (year, rest) = text.split_at(text[1..].find('-').unwrap() + 1);
            let year: i64 = year.parse().unwrap();
            let (year, era) = if year > 0 { (year, "") } else { (1 - year, " BC") };
            quote(&format!("{year:04}{}{era}", rest.replace('T', " ")))
        }
        (_, Value::String(text), _) if kind == "hstore" => format!(
            "SELECT coalesce(hstore(array_agg(key), array_agg(value)), '') FROM json_each_text({})",
            quote(text)
        ),
        (_, Value::Bytes(bytes), _) if kind == "bytea" => quote(&format!("\\x{}", to_hex(bytes))),
        (_, Value::Bytes(bytes), _) => quote(str::from_utf8(bytes).unwrap()),
        (_, Value::String(text), _) => quote(text),
        (_, Value::Boolean(flag), _) => format!("'{}'", u8::from(*flag)),
        (_, Value::Float32(number), _) => format!("'{number:e}'"),
        (_, Value::Float64(number), _) => format!("'{number:e}'"),
        (_, Value::Int16(number), _) => format!("'{number}'"),
        (_, Value::Int32(number), _) => format!("'{number}'"),
        (_, Value::Int64(number), _) => format!("'{number}'"),
        other => panic!("{other:?}"),
    }
}

/// Each row has a value in one column, and null in the others. Bad rows have negative IDs.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn every_type_arrives_exactly_or_as_a_bad_record() {
    let mut sql = format!(
        "CREATE EXTENSION hstore; CREATE DOMAIN price AS numeric(8, 2); SELECT setseed({SEED});
         CREATE TYPE mood AS ENUM ('', 'ok'); CREATE TYPE pair AS (n int, s text);
         CREATE TABLE signals (id text PRIMARY KEY, type text, data text);
         CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t DEFAULT VALUES;"
    );
    for (index, (kind, exact, bad, random)) in TYPES.iter().enumerate() {
        sql += &format!("ALTER TABLE t ADD c{index} {kind};");
        let random = random.replace("$n", NUMBER).replace("$s", TEXT);
        let exact = exact.iter().map(|text| ("", quote(text)));
        let bad = bad.iter().map(|text| ("-", quote(text)));
        for (sign, value) in exact.chain(bad).chain(vec![("", random); RANDOM_ROWS]) {
            sql += &format!(
                "INSERT INTO t (id, c{index}) VALUES ({sign}nextval('t_id_seq'), ({value})::{kind});"
            );
        }
    }
    let keys = [
        ("errors.tolerance", "all"),
        ("table.include.list", "public.t"),
        ("signal.data.collection", "public.signals"),
    ];
    let (mut db, mut task) = Fixture::started(&sql, &keys).await;
    let ids = db.sql("SELECT id FROM t WHERE id > 0 ORDER BY id").await;
    let bad_rows = db.sql("SELECT id FROM t WHERE id < 0").await.len();

    let snapshot = db.drain(&mut task).await;
    let expected = rows_by_id(&snapshot);
    assert_eq!(Vec::from_iter(expected.keys().map(i32::to_string)), ids);
    assert_eq!(db.bad_records.len(), bad_rows);
    for record in &snapshot {
        let (id, columns) = after(record);
        let mut checks = vec!["true".to_owned()];
        for (index, ((value, schema), (kind, ..))) in columns.into_iter().zip(TYPES).enumerate() {
            checks.push(match meaning(value, schema, kind) {
                _ if value.is_null() => format!("c{index}::text IS NULL"),
                sql => format!("c{index}::text = ({sql})::{kind}::text"),
            });
        }
        let sql = format!("SELECT {} FROM t WHERE id = {id}", checks.join(" AND "));
        checks.retain(|check| !check.ends_with("IS NULL"));
        assert_eq!(db.sql(&sql).await, ["t"], "row {id}: {checks:?}");
    }

    let kinds = Vec::from_iter(TYPES.iter().map(|(kind, ..)| *kind));
    let mut rejected = rejected_columns(&snapshot, &kinds).await;
    // Protobuf has neither a null array nor a null element.
    rejected.retain(|case| !(case.starts_with("ProtobufConverter") && case.contains("[]")));
    assert_eq!(rejected, [""; 0]);

    db.sql("UPDATE t SET id = id").await;
    assert_eq!(rows_by_id(&db.drain(&mut task).await), expected);
    assert_eq!(db.bad_records.len(), 2 * bad_rows);

    let request = r#"{"data-collections": ["public.t"]}"#;
    db.sql(&format!("INSERT INTO signals VALUES ('1', 'execute-snapshot', '{request}')")).await;
    let mut incremental = Vec::new();
    while incremental.len() < ids.len() {
        incremental.extend(db.next_records(&mut task).await);
    }
    assert_eq!(rows_by_id(&incremental), expected);
    assert_eq!(db.bad_records.len(), 3 * bad_rows);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_text_of_an_unknown_type_is_marked_except_in_the_key() {
    let sql = "CREATE TYPE pair AS (n int, s text); CREATE DOMAIN place AS pg_lsn;
        CREATE TABLE t (k pg_lsn PRIMARY KEY, p pair, a pair[], d place, b bytea);
        INSERT INTO t VALUES ('0/1', (1, 'x'), '{}', NULL, 'x')";
    let (mut db, mut task) = Fixture::started(sql, &[]).await;
    let record = db.drain(&mut task).await.remove(0);
    let marked = |row: &Schema| {
        let is_marked = |schema: &Schema| schema.parameters.contains_key("__ottla.text");
        let fields = row.fields().iter().filter(|field| match &field.schema.kind {
            Type::Array(element) => is_marked(element),
            _ => is_marked(&field.schema),
        });
        String::from_iter(fields.map(|field| &*field.name))
    };
    assert_eq!(marked(record.key.schema.as_ref().unwrap()), "");
    for (class, schema) in schemas_after_conversion(&record.value).await {
        assert_eq!(marked(schema.field("after").unwrap().1), "kpad", "{class}");
    }
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_required_field_has_its_literal_default_except_in_the_key() {
    let sql =
        "CREATE TABLE t (k bytea PRIMARY KEY DEFAULT '\\x00ff', l pg_lsn NOT NULL DEFAULT '0/7',
            a int[] NOT NULL DEFAULT '{1,2}', e text[] NOT NULL DEFAULT '{}',
            n numeric NOT NULL DEFAULT 1.5, z timetz NOT NULL DEFAULT '12:00+02',
            o int[] DEFAULT '{1}', f int[] NOT NULL DEFAULT array_fill(1, '{2}'));
        INSERT INTO t DEFAULT VALUES";
    let mut db = Fixture::new(sql, &[]).await;
    let record = db.run().await.remove(0);
    assert_eq!(record.key.schema.as_ref().unwrap().field("k").unwrap().1.default, None);
    let (row, values) = record.value.value.field(record.value.schema.as_deref(), "after").unwrap();
    for (name, has_default) in "klaezonf".chars().map(|name| (name, !"onf".contains(name))) {
        let (schema, value) = values.field(row.map(|row| &**row), &name.to_string()).unwrap();
        assert_eq!(schema.unwrap().default.as_ref(), has_default.then_some(value), "{name}");
    }
    for (class, schema) in schemas_after_conversion(&record.value).await {
        let fields = schema.field("after").unwrap().1.fields();
        let defaults = fields.iter().filter(|field| field.schema.default.is_some()).count();
        assert!(class != "AvroConverter" || defaults == 5, "{fields:?}");
    }
    db.finish().await;
}

const NUMBERS: &str = "CREATE TABLE t (id int PRIMARY KEY, v numeric(2) NOT NULL);
    ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t VALUES (1, 'NaN'), (2, 2), (3, 'NaN');";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_bad_row_stops_each_run_until_it_is_corrected_or_its_loss_is_allowed() {
    let mut db = Fixture::new(NUMBERS, &[]).await;
    for _ in 0..2 {
        db.assert_bad_record("public.t.v: for NaN").await;
    }
    db.sql("UPDATE t SET v = 1 WHERE id = 1; DELETE FROM t WHERE id = 3").await;
    let expected = [
        "t u {id:1} {id:1,v:[1]}",
        "t d {id:3} null",
        "t - {id:3} null",
        "t r {id:2} {id:2,v:[2]}",
        "t r {id:1} {id:1,v:[1]}",
    ];
    assert_eq!(summary(&db.run().await), expected);

    db.sql("INSERT INTO t VALUES (4, 'NaN'), (5, 5)").await;
    for _ in 0..2 {
        db.assert_bad_record("replace_with_null").await;
    }
    db.set(&[("ottla.lossy.modes", "replace_with_null")]);
    assert_eq!(summary(&db.run().await), ["t c {id:4} {id:4,v:null}", "t c {id:5} {id:5,v:[5]}"]);
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_tolerated_row_is_reported_once_and_its_neighbours_arrive() {
    let keys = [
        ("errors.tolerance", "all"),
        ("max.batch.size", "1"),
        ("tombstones.on.delete", "false"),
        ("provide.transaction.metadata", "true"),
    ];
    let mut db = Fixture::new(NUMBERS, &keys).await;
    let snapshot = db.run().await;
    assert_eq!(summary(&snapshot), ["t r {id:2} {id:2,v:[2]}"]);
    assert_eq!(payload(&snapshot[0].value)["source"]["snapshot"], "last");
    assert_eq!(db.bad_records.len(), 2);

    db.sql("UPDATE t SET id = 4, v = 'NaN' WHERE id = 2; INSERT INTO t VALUES (5, 5)").await;
    let mut task = db.start().await;
    let mut records = db.next_records(&mut task).await;
    task.stop().await;
    records.extend(db.run().await);
    records.retain(|record| &*record.topic == "p.public.t");
    assert_eq!(summary(&records), ["t d {id:2} null", "t c {id:5} {id:5,v:[5]}"]);
    assert_eq!(db.bad_records.len(), 3);
    assert!(db.bad_records[2].description.starts_with("the change of public.t at "));
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_retained_default_keeps_its_type_but_loses_nothing_silently() {
    let sql = "CREATE TABLE t (i interval); INSERT INTO t VALUES ('1 s'), ('1 month')";
    let mut db = Fixture::new(sql, &[("errors.tolerance", "all")]).await;
    let mut retained = PostgresConnector.changed_defaults(&db.config);
    retained.retain(|default| default.changes_schema);
    retained.iter().for_each(|default| db.set(&[(default.key, default.former)]));
    let keys = Vec::from_iter(retained.iter().map(|default| default.key)).join(",");
    db.set(&[("ottla.retained.defaults", &keys)]);
    assert_eq!(summary(&db.run().await), ["t r null {i:1000000}"]);
    assert_eq!(db.bad_records.len(), 1);
    let mut task = db.start().await;
    db.sql("TRUNCATE t").await;
    assert!(db.settle(&mut task, &["gap.public.t", "no_identity"]).await.is_empty());
    task.stop().await;
    task.report().dismiss_all();

    db.set(&[("ottla.retained.defaults", "")]);
    db.sql("INSERT INTO t VALUES ('1 month'); TRUNCATE t").await;
    let mut task = db.start().await;
    let records = db.settle(&mut task, &["no_identity"]).await;
    assert_eq!(summary(&records), ["t c null {i:2629800000000}"]);
    db.stop(task).await;
}
