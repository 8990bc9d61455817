//! The records for each kind of change and type.

use super::*;

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn envelopes_keys_and_toast_values() {
    let sql = "CREATE TABLE a (id int PRIMARY KEY, n int NOT NULL, big text);
        CREATE TABLE b (LIKE a INCLUDING ALL); CREATE TABLE c ();
        ALTER TABLE a ALTER big SET STORAGE EXTERNAL;
        ALTER TABLE b ALTER big SET STORAGE EXTERNAL, REPLICA IDENTITY FULL;
        INSERT INTO a SELECT id, 7, repeat('x', 3000) FROM generate_series(1, 3) id;
        INSERT INTO b SELECT * FROM a WHERE id < 3";
    let keys = [("max.batch.size", "1")];
    let mut db = Fixture::new(sql, &keys).await;
    let snapshot = db.run().await;
    let mark = |record: &Record| payload(&record.value)["source"]["snapshot"].clone();
    let marks = ["first", "true", "last_in_data_collection", "first_in_data_collection", "last"];
    assert_eq!(snapshot.iter().map(mark).collect::<Vec<_>>(), marks);

    db.sql(
        "UPDATE a SET n = 8 WHERE id = 1; UPDATE b SET n = 8 WHERE id = 1;
         UPDATE a SET id = 4, big = NULL WHERE id = 2; TRUNCATE b",
    )
    .await;
    let records = db.run().await;
    let expected = [
        "a u {id:1} {big:__debezium_unavailable_value,id:1,n:8}",
        &format!("b u {{id:1}} {{big:{},id:1,n:8}}", "x".repeat(3000)),
        "a d {id:2} null",
        "a - {id:2} null",
        "a c {id:4} {big:null,id:4,n:7}",
        "b t null null",
    ];
    assert_eq!(summary(&records), expected);
    assert_eq!(unavailable_headers(&records), ["0 __ottla.unchanged.big"]);
    assert_eq!(records[0].value.schema, snapshot[0].value.schema);
    assert_eq!(payload(&records[2].value)["before"], json!({"id": 2, "n": 0, "big": null}));
    let header = &records[2].headers[0];
    assert_eq!((&*header.name, payload(&header.data)), ("__debezium.newkey", json!({"id": 4})));
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn changes_keep_the_columns_that_they_were_made_with() {
    let sql = "CREATE TYPE mood AS ENUM ('ok'); CREATE TABLE t (id int PRIMARY KEY, a int, m mood)";
    let (mut db, mut task) = Fixture::started(sql, &[]).await;
    db.sql("INSERT INTO t VALUES (1, 1, 'ok')").await;
    let mut records = db.drain(&mut task).await;
    for sql in [
        "ALTER TYPE mood ADD VALUE 'new'",
        "INSERT INTO t VALUES (2, 2, 'new')",
        "ALTER TABLE t ALTER a TYPE text, ADD b int; INSERT INTO t VALUES (3, 'x', 'ok', NULL)",
        "ALTER TABLE t DROP m, ALTER b TYPE int USING 5, ALTER b SET NOT NULL",
        "ALTER TABLE t ADD g int GENERATED ALWAYS AS (b * 2) STORED",
        "INSERT INTO t VALUES (4, 'y', 4)",
        "CREATE TABLE gone (k text PRIMARY KEY); INSERT INTO gone VALUES ('k'); DROP TABLE gone",
    ] {
        db.sql(sql).await;
    }
    records.extend(db.drain(&mut task).await);
    let has_generated = db.sql("SHOW server_version_num").await[0].as_str() >= "180000";
    let expected = [
        "t c {id:1} {a:1,id:1,m:ok}",
        "t c {id:2} {a:2,id:2,m:new}",
        "t c {id:3} {a:x,b:null,id:3,m:ok}",
        if has_generated { "t c {id:4} {a:y,b:4,g:8,id:4}" } else { "t c {id:4} {a:y,b:4,id:4}" },
        "gone c {k:k} {k:k}",
    ];
    assert_eq!(summary(&records), expected);
    let row = records[1].value.schema.as_ref().unwrap().field("after").unwrap().1;
    assert_eq!(row.field("m").unwrap().1.parameters["allowed"], "ok,new");
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn filters_custom_keys_names_and_heartbeats() {
    let sql = r#"CREATE TABLE "a ""b" (id int PRIMARY KEY, "1 x" text NOT NULL, secret text);
        CREATE UNIQUE INDEX i ON "a ""b" ("1 x"); CREATE TABLE skipped AS SELECT 1 AS id;
        INSERT INTO "a ""b" VALUES (1, 'k', 's')"#;
    let keys = [
        ("table.exclude.list", "public.skipped"),
        ("column.exclude.list", r".*\.secret"),
        ("message.key.columns", "public.a.*:1 x"),
        ("field.name.adjustment.mode", "avro"),
        ("publication.name", r#"it's a \ "name""#),
        ("tombstones.on.delete", "false"),
    ];
    let mut db = Fixture::new(sql, &keys).await;
    assert_eq!(summary(&db.run().await), ["a__b r {_1_x:k} {_1_x:k,id:1}"]);
    db.sql(r#"DELETE FROM "a ""b"; INSERT INTO "a ""b" VALUES (2, 'l')"#).await;
    db.sql(r#"ALTER TABLE "a ""b" REPLICA IDENTITY USING INDEX i; DELETE FROM "a ""b""#).await;
    let action = "INSERT INTO skipped VALUES (2) -- comment";
    db.set(&[("heartbeat.interval.ms", "600000"), ("heartbeat.action.query", action)]);
    let expected = [
        "__debezium-heartbeat.p - {serverName:p} null",
        "a__b d null null",
        "a__b c {_1_x:l} {_1_x:l,id:2}",
        "a__b d {_1_x:l} null",
    ];
    assert_eq!(summary(&db.run().await), expected);
    assert_eq!(db.sql("TABLE skipped").await, ["1", "2"]);
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn partitions_are_captured_once() {
    let sql = "CREATE TABLE t (id int PRIMARY KEY) PARTITION BY RANGE (id);
        CREATE TABLE part PARTITION OF t DEFAULT; INSERT INTO t VALUES (1)";
    for (via_root, topic) in [("false", "part"), ("true", "t")] {
        let mut db = Fixture::new(sql, &[("publish.via.partition.root", via_root)]).await;
        let mut records = db.run().await;
        db.sql("INSERT INTO t VALUES (2)").await;
        records.extend(db.run().await);
        let expected = ["r {id:1} {id:1}", "c {id:2} {id:2}"].map(|rest| format!("{topic} {rest}"));
        assert_eq!(summary(&records), expected);
        db.finish().await;
    }
}

/// Each column's type and literal, with its value in the default modes and in the other modes.
fn type_cases() -> Vec<(&'static str, &'static str, Json, Json)> {
    let same = |kind, literal, value: Json| (kind, literal, value.clone(), value);
    let wkb = [&[1, 1][..], &[0; 19]].concat();
    vec![
        same("bool", "t", json!(true)),
        same("int2", "-2", json!(-2)),
        same("oid", "4000000000", json!(4_000_000_000_u32)),
        same("float8", "1e100", json!(1e100)),
        same("char(3)", "é", json!("é  ")),
        same("bit(1)", "1", json!(true)),
        same("bit(10)", "1010000011", json!([131, 2])),
        same("jsonb", r#"{"a":1}"#, json!(r#"{"a": 1}"#)),
        same("int4range", "[1,3]", json!("[1,4)")),
        ("timetz", "00:30+02", json!("00:30:00+02:00"), json!("22:30:00Z")),
        same("timestamptz", "0001-02-03 04:05:06+01 BC", json!("0000-02-03T03:05:06.000000Z")),
        same("timestamptz", "-infinity", json!("-infinity")),
        same("text[]", r#"{"a,b",NULL}"#, json!(["a,b", null])),
        same("mood[]", "{ok,NULL}", json!(["ok", null])),
        same("point", "(0,0)", json!({"x": 0.0, "y": 0.0, "wkb": wkb, "srid": null})),
        ("timestamp", "infinity", json!(i64::MAX), json!("+292278994-08-16T23:00:00Z")),
        ("price[]", "{1.5}", json!([[0, 150]]), json!(["1.50"])),
        ("numeric", "-1.20", json!({"scale": 1, "value": [244]}), json!("-1.20")),
        ("money", "-0.05", json!([251]), json!("-0.05")),
        ("bytea", r"\x00ff", json!([0, 255]), json!("00ff")),
        ("date", "1969-12-31", json!(-1), json!("1969-12-31Z")),
        ("time(3)", "00:00:01.5", json!(1500), json!("00:00:01.5Z")),
        ("timestamp", "1970-01-01 00:00:01", json!(1_000_000), json!("1970-01-01T00:00:01Z")),
        ("interval", "-1 day 1 s", json!("P0Y0M-1DT0H0M1S"), json!(-86_399_000_000_i64)),
        ("hstore", "a=>NULL", json!(r#"{"a":null}"#), json!({"a": null})),
        ("pg_lsn", "0/1", json!(b"0/1"), Json::Null),
    ]
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_snapshot_and_the_stream_convert_types_alike() {
    let cases = type_cases();
    let column =
        |(index, case): (usize, &(_, _, _, _))| format!("'{}'::{} c{index}", case.1, case.0);
    let columns: Vec<_> = cases.iter().enumerate().map(column).collect();
    let sql = format!(
        "CREATE EXTENSION hstore; CREATE DOMAIN price AS numeric(8, 2);
         CREATE TYPE mood AS ENUM ('ok'); CREATE TABLE t AS SELECT {}",
        columns.join(", ")
    );
    let mut db = Fixture::new(&sql, &[]).await;
    for is_default in [true, false] {
        let mut task = db.start().await;
        db.sql("INSERT INTO t SELECT * FROM t LIMIT 1").await;
        let records = db.drain(&mut task).await;
        task.stop().await;
        assert_eq!(records.len(), if is_default { 2 } else { 3 });
        for record in &records {
            let row = &payload(&record.value)["after"];
            for (index, (kind, _, default, other)) in cases.iter().enumerate() {
                assert_eq!(
                    &row[format!("c{index}")],
                    if is_default { default } else { other },
                    "{kind}"
                );
            }
        }
        db.set(&[
            ("snapshot.mode", "always"),
            ("decimal.handling.mode", "string"),
            ("binary.handling.mode", "hex"),
            ("time.precision.mode", "isostring"),
            ("interval.handling.mode", "numeric"),
            ("ottla.lossy.modes", "drop_zones"),
            ("hstore.handling.mode", "map"),
            ("include.unknown.datatypes", "false"),
        ]);
    }
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_value_that_does_not_convert_is_not_lost() {
    let mut db = Fixture::new("CREATE TABLE t (v numeric(5, 2) NOT NULL)", &[]).await;
    db.run().await;
    db.sql("INSERT INTO t VALUES ('NaN')").await;
    db.assert_bad_record("public.t.v: for NaN").await;
    db.set(&[("decimal.handling.mode", "string")]);
    assert_eq!(summary(&db.run().await), ["t c null {v:NAN}"]);
    db.sql("INSERT INTO t VALUES ('NaN')").await;
    db.set(&[("decimal.handling.mode", ""), ("event.converting.failure.handling.mode", "warn")]);
    assert_eq!(summary(&db.run().await), ["t c null {v:null}"]);
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn only_a_delete_from_a_partitioned_table_is_marked_as_a_possible_move() {
    let sql = "CREATE TABLE t (id int PRIMARY KEY) PARTITION BY LIST (id);
        CREATE TABLE one PARTITION OF t FOR VALUES IN (1); CREATE TABLE rest PARTITION OF t DEFAULT;
        CREATE TABLE u (id int PRIMARY KEY); INSERT INTO t VALUES (1); INSERT INTO u VALUES (1)";
    for via_root in ["true", "false"] {
        let keys = [("publish.via.partition.root", via_root), ("tombstones.on.delete", "false")];
        let mut db = Fixture::new(sql, &keys).await;
        db.run().await;
        db.sql("UPDATE t SET id = 2; DELETE FROM u").await;
        let records = db.run().await;
        let marks = records.iter().map(|it| it.headers.iter().any(headers::is_partitioned));
        assert_eq!(Vec::from_iter(marks), [true, false, false], "{:?}", summary(&records));
    }
}
