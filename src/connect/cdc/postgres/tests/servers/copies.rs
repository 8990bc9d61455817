//! Changes whose plain records would leave a copy wrong.

use super::*;

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rows_can_pass_each_other_under_a_deferrable_key() {
    let sql = "CREATE TABLE t (id int PRIMARY KEY DEFERRABLE INITIALLY DEFERRED, v text);
        ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')";
    let mut db = Fixture::new(sql, &[("max.batch.size", "1")]).await;
    let mut records = db.run().await;
    db.sql("UPDATE t SET id = id + 1").await;
    // A restart inside the transaction must not forget the keys that it has written.
    let mut task = db.start().await;
    records.extend(db.next_records(&mut task).await);
    task.stop().await;
    records.extend(db.run().await);
    let expected = [
        "t d {id:1} null",
        "t - {id:1} null",
        "t c {id:2} {id:2,v:a}",
        "t c {id:3} {id:3,v:b}",
        "t c {id:4} {id:4,v:c}",
    ];
    assert_eq!(summary(&records[3..]), expected);

    let mut task = db.start().await;
    for sql in [
        "UPDATE t SET id = 6 - id",
        "INSERT INTO t VALUES (2, 'x'); DELETE FROM t WHERE v = 'x'",
        "UPDATE t SET v = 'same'; UPDATE t SET id = id + 1",
        "INSERT INTO t SELECT n, n FROM generate_series(10, 99) n; UPDATE t SET id = id + 1",
    ] {
        db.sql(sql).await;
        records.extend(db.settle(&mut task, &[]).await);
        db.assert_copy(&records, "t").await;
    }
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn large_values_survive_without_a_usable_placeholder() {
    let sql = "CREATE TABLE t (id int PRIMARY KEY, n int, flags bool[] NOT NULL);
        CREATE TABLE u (id int PRIMARY KEY, big text);
        ALTER TABLE t ALTER flags SET STORAGE EXTERNAL; ALTER TABLE u ALTER big SET STORAGE EXTERNAL;
        INSERT INTO t VALUES (1, 0, array_fill(true, '{3000}'));
        INSERT INTO u VALUES (1, repeat('x', 3000))";
    let (mut db, mut task) = Fixture::started(sql, &[]).await;
    db.sql("UPDATE t SET n = 1; UPDATE u SET id = 2").await;
    db.sql("UPDATE u SET id = 3").await;
    let mut records = db.settle(&mut task, &[]).await;
    db.assert_copy(&records, "t").await;
    db.assert_copy(&records, "u").await;

    // The first update's row is gone when it is read. A null would violate the copy's constraint.
    db.sql("UPDATE t SET n = 3; UPDATE t SET id = 2").await;
    let moved = db.settle(&mut task, &[]).await;
    assert_eq!(summary(&moved[..1]), ["t u {id:1} {flags:[],id:1,n:3}"]);
    assert_eq!(unavailable_headers(&moved), ["0 __ottla.missing.flags"]);
    db.assert_copy(&moved, "t").await;

    db.sql("UPDATE t SET n = 2; ALTER TABLE t RENAME flags TO other").await;
    records.extend(db.settle(&mut task, &["gap.public.t"]).await);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn headers_have_the_values_that_fields_cannot_represent() {
    let sql = "CREATE TABLE t (id int PRIMARY KEY, a int[], d numeric(5, 2),
                                 secret numeric DEFAULT 'NaN');
        INSERT INTO t VALUES (1, '{{1},{2}}', 1)";
    let keys = [("ottla.exact.copy", "true"), ("column.exclude.list", "public.t.secret")];
    let (mut db, mut task) = Fixture::started(sql, &keys).await;
    let mut records = db.drain(&mut task).await;
    db.sql("UPDATE t SET a = '[0:0]={1}', d = 'NaN'").await;
    records.extend(db.settle(&mut task, &[]).await);
    let headers = records.iter().flat_map(|record| &record.headers);
    let exact: Vec<_> = headers.filter_map(headers::exact_value).collect();
    assert_eq!(exact, [("a", "{{1},{2}}"), ("a", "[0:0]={1}"), ("d", "NaN")]);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_values_that_a_new_column_gives_to_old_rows_are_read_or_reported() {
    let sql = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)";
    let alter = "ALTER TABLE t ADD empty int, ADD literal bigint DEFAULT 5,
            ADD sum int DEFAULT 1 + 2, ADD dropped int DEFAULT 4, ADD later int;
        ALTER TABLE t ALTER dropped DROP DEFAULT, ALTER later SET DEFAULT 6";
    let gaps = ["gap.public.t.dropped", "gap.public.t.later", "gap.public.t.sum"];
    for (is_exact, problems) in [("false", &gaps[..]), ("true", &[])] {
        let mut db = Fixture::new(sql, &[("ottla.exact.copy", is_exact)]).await;
        let mut records = db.run().await;
        db.sql(alter).await;
        let mut task = db.start().await;
        records.extend(db.settle(&mut task, problems).await);
        if problems.is_empty() {
            db.assert_copy(&records, "t").await;
        }
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_generated_column_is_streamed_or_reported_or_left_out_of_an_exact_copy() {
    let sql =
        "CREATE TABLE t (id int PRIMARY KEY, n int, twice int GENERATED ALWAYS AS (2 * n) STORED);
        ALTER TABLE t REPLICA IDENTITY FULL; INSERT INTO t VALUES (1, 1)";
    let mut db = Fixture::new(sql, &[]).await;
    let is_streamed = db.sql("SHOW server_version_num").await[0].as_str() >= "180000";
    let [errors, warnings] = db.review().await;
    assert_eq!(errors, "");
    assert_eq!(warnings.contains("public.t.twice"), !is_streamed, "{warnings}");
    let mut task = db.start().await;
    db.sql("UPDATE t SET n = 5").await;
    let records = db.settle(&mut task, if is_streamed { &[] } else { &["generated_column"] }).await;
    let after = if is_streamed { "{id:1,n:5,twice:10}" } else { "{id:1,n:5}" };
    assert_eq!(summary(&records)[1], format!("t u {{id:1}} {after}"));
    task.stop().await;

    db.set(&[("ottla.exact.copy", "true"), ("snapshot.mode", "always")]);
    assert_eq!(db.review().await, ["", ""]);
    let mut task = db.start().await;
    let (lines, row) = (summary(&db.settle(&mut task, &[]).await), format!("t r {{id:1}} {after}"));
    // A repair removes the column from the copies.
    let expected = [row.as_str(), "t begin", row.as_str(), "t end"];
    assert_eq!(lines, expected[..if is_streamed { 1 } else { 4 }]);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn omitted_changes_are_counted_and_omitted_columns_reported() {
    let sql =
        "CREATE TABLE t (id int PRIMARY KEY, d numeric, i interval); CREATE TABLE odd (l pg_lsn);
        CREATE TABLE k (id int PRIMARY KEY, other int NOT NULL UNIQUE);
        ALTER TABLE t REPLICA IDENTITY FULL; ALTER TABLE odd REPLICA IDENTITY FULL;
        ALTER TABLE k REPLICA IDENTITY USING INDEX k_other_key; INSERT INTO odd VALUES ('0/1')";
    let keys = [
        ("event.converting.failure.handling.mode", "warn"),
        ("skip.messages.without.change", "true"),
        ("skipped.operations", "t"),
        ("include.unknown.datatypes", "false"),
    ];
    let mut db = Fixture::new(sql, &keys).await;
    let mut task = db.start().await;
    db.drain(&mut task).await;
    db.sql(
        "INSERT INTO t VALUES (1, 'NaN', '1 day'), (2, 1, '1 month'), (3, 1, '1 month');
         UPDATE t SET d = d WHERE id = 2; TRUNCATE t; INSERT INTO k VALUES (1, 1); DELETE FROM k",
    )
    .await;
    let problems = ["key_outside_identity.public.k", "unknown_type.public.odd"];
    db.settle(&mut task, &problems).await;
    let report = task.report();
    assert_eq!(report.skipped(), [("skipped_operation", 1), ("unchanged", 1)].into());

    db.follow_advice(&task, "key_outside_identity.public.k").await;
    db.sql("INSERT INTO k VALUES (1, 1)").await;
    db.settle(&mut task, &["unknown_type.public.odd"]).await;
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn only_an_exact_copy_has_the_length_of_a_short_bit_string() {
    let sql =
        "CREATE TABLE t (id int PRIMARY KEY, short varbit(8)); INSERT INTO t VALUES (1, '101')";
    let mut db = Fixture::new(sql, &[]).await;
    db.assert_bad_record("the length of a varbit").await;
    db.set(&[("ottla.exact.copy", "true")]);
    let records = db.run().await;
    let mut exact = records[0].headers.iter().filter_map(headers::exact_value);
    assert_eq!(exact.next(), Some(("short", "101")));
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rows_that_share_a_null_key_are_reported() {
    let sql = "CREATE TABLE t (u int UNIQUE); CREATE TABLE chosen (u int UNIQUE, n int);
        CREATE TABLE single (u int UNIQUE NULLS NOT DISTINCT);
        ALTER TABLE t REPLICA IDENTITY FULL; ALTER TABLE chosen REPLICA IDENTITY FULL;
        ALTER TABLE single REPLICA IDENTITY FULL; INSERT INTO t VALUES (1), (NULL);
        INSERT INTO chosen VALUES (NULL, NULL); INSERT INTO single VALUES (NULL)";
    let keys = [("message.key.columns", "public.chosen:n")];
    let (mut db, mut task) = Fixture::started(sql, &keys).await;
    let [_, warnings] = db.review().await;
    assert!(warnings.contains("NULL in public.t.u can share"), "{warnings}");
    db.sql("INSERT INTO t VALUES (2), (NULL)").await;
    db.settle(&mut task, &["nullable_key"]).await;
    db.sql("DELETE FROM t WHERE u IS NULL").await;
    db.follow_advice(&task, "nullable_key").await;
    db.settle(&mut task, &[]).await;
    db.stop(task).await;
}
