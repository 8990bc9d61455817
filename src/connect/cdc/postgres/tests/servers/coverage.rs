//! Tables and publications that change while the connector runs or is stopped.

use super::*;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0);";
const PARTITIONED: &str = "CREATE TABLE r (id int PRIMARY KEY) PARTITION BY LIST (id);
    CREATE TABLE r1 PARTITION OF r FOR VALUES IN (1);";
const DISABLED: (&str, &str) = ("publication.autocreate.mode", "disabled");

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_partitioned_table_gets_its_changes_or_an_error() {
    for mode in ["all_tables", "filtered"] {
        let keys = [("publication.autocreate.mode", mode), ("table.include.list", "public.[tr]")];
        let mut db = Fixture::new(&format!("{TABLE} {PARTITIONED}"), &keys).await;
        let [errors, _] = db.review().await;
        assert!(errors.contains("public.r are not captured"), "{errors}");
        db.set(&[("publish.via.partition.root", "true")]);
        assert_eq!(db.review().await, ["", ""]);
        db.run().await;
        db.sql("CREATE TABLE r2 PARTITION OF r FOR VALUES IN (2); INSERT INTO r VALUES (1), (2)")
            .await;
        db.sql("DELETE FROM r WHERE id = 2").await;
        let mut task = db.start().await;
        let expected =
            ["r c {id:1} {id:1}", "r c {id:2} {id:2}", "r d {id:2} null", "r - {id:2} null"];
        assert_eq!(summary(&db.settle(&mut task, &[]).await), expected);

        db.sql(
            "CREATE TABLE r3 (LIKE r); INSERT INTO r3 VALUES (3);
             ALTER TABLE r ATTACH PARTITION r3 FOR VALUES IN (3); DROP TABLE r1",
        )
        .await;
        assert_eq!(summary(&db.settle(&mut task, &["gap.public.r"]).await), ["r r {id:3} {id:3}"]);
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn each_problem_names_the_sql_that_fixes_it() {
    let alter = "ALTER PUBLICATION dbz_publication";
    for (statement, key) in [
        (format!("{alter} DROP TABLE t"), "unpublished"),
        (format!("{alter} SET TABLE t WHERE (id < 2)"), "row_filter"),
        (format!("{alter} SET TABLE t (id)"), "column_list"),
        (format!("{alter} SET (publish = 'insert')"), "operations"),
    ] {
        let sql = format!("{TABLE} CREATE PUBLICATION dbz_publication FOR TABLE t");
        let (mut db, mut task) = Fixture::started(&sql, &[DISABLED]).await;
        let mut records = db.settle(&mut task, &[]).await;
        db.sql(&statement).await;
        db.sql("INSERT INTO t VALUES (2, 0); UPDATE t SET n = 1").await;
        // Setting a column list adds the table again.
        let during = if key == "column_list" { vec![key, "gap.public.t"] } else { vec![key] };
        records.extend(db.settle(&mut task, &during).await);
        db.follow_advice(&task, key).await;
        records.extend(db.settle(&mut task, &["gap.public.t"]).await);
        db.assert_copy(&records, "t").await;
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_gap_that_closes_unseen_is_remembered_until_the_user_dismisses_it() {
    let sql = format!("{TABLE} CREATE PUBLICATION dbz_publication FOR TABLE t");
    let mut db = Fixture::new(&sql, &[DISABLED, ("snapshot.mode", "no_data")]).await;
    db.run().await;
    let alter = "ALTER PUBLICATION dbz_publication";
    for (open, close, gap) in [
        ("DROP TABLE t", "ADD TABLE t", "gap.public.t"),
        ("SET (publish = 'insert')", "SET (publish = 'insert, update, delete, truncate')", "gap.*"),
    ] {
        for sql in
            [&format!("{alter} {open}"), "UPDATE t SET n = n + 1", &format!("{alter} {close}")]
        {
            db.sql(sql).await;
        }
        for _ in 0..2 {
            let mut task = db.start().await;
            assert!(db.settle(&mut task, &[gap]).await.is_empty());
            task.stop().await;
        }
        assert!(db.offsets.values().all(|offset| !offset.contains_key(gap)));
        db.reports.next().dismiss_all();
        let mut task = db.start().await;
        db.settle(&mut task, &[]).await;
        task.stop().await;
    }

    // Release 0.5.0 kept a gap in its offset.
    let (field, reason) = ("gap.public.t".to_owned(), json!("an earlier cause"));
    db.offsets.values_mut().for_each(|offset| drop(offset.insert(field.clone(), reason.clone())));
    let mut task = db.start().await;
    db.settle(&mut task, &[&field]).await;
    assert!(task.report().problems()[&field].contains("because an earlier cause"));
    assert!(db.offsets.values().all(|offset| !offset.contains_key(&field)));
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_table_is_complete_although_it_is_published_late() {
    for (mode, snapshot) in
        [("all_tables", "initial"), ("all_tables", "no_data"), ("filtered", "no_data")]
    {
        let keys = [("publication.autocreate.mode", mode), ("snapshot.mode", snapshot)];
        let mut db = Fixture::new(TABLE, &keys).await;
        db.set(&[("max.batch.size", "500")]);
        db.run().await;
        db.sql(
            "CREATE TABLE small (LIKE t INCLUDING ALL); CREATE TABLE large (LIKE t INCLUDING ALL);
             INSERT INTO small SELECT generate_series(1, 4), 0; DELETE FROM small WHERE id = 2;
             UPDATE small SET n = 1 WHERE id = 3; UPDATE small SET id = 5 WHERE id = 4;
             INSERT INTO large SELECT generate_series(1, 1500), 0; DELETE FROM large WHERE id % 7 = 0",
        )
        .await;
        let mut task = db.start().await;
        let mut records = db.settle(&mut task, &[]).await;
        let first = summary(&records).into_iter().filter(|line| line.contains("{id:1} "));
        assert_eq!(first.count(), 2, "an unchanged row has one record in each topic");
        let is_bounded = task.report().skipped().contains_key("left_to_snapshot");
        assert_eq!(is_bounded, mode == "all_tables");
        db.sql("DELETE FROM small WHERE id = 1; UPDATE large SET n = 2 WHERE id = 1").await;
        records.extend(db.settle(&mut task, &[]).await);
        db.assert_copy(&records, "small").await;
        db.assert_copy(&records, "large").await;
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_restart_before_a_new_tables_snapshot_is_a_gap() {
    let (mut db, mut task) = Fixture::started(TABLE, &[]).await;
    db.drain(&mut task).await;
    db.sql("CREATE TABLE u (id int NOT NULL); INSERT INTO u VALUES (1), (2)").await;
    db.settle(&mut task, &["no_identity"]).await;
    task.stop().await;
    db.sql("DELETE FROM u WHERE id = 1; ALTER TABLE u ADD PRIMARY KEY (id)").await;
    let mut task = db.start().await;
    assert_eq!(summary(&db.settle(&mut task, &["gap.public.u"]).await), ["u r {id:2} {id:2}"]);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn dropped_renamed_and_unlogged_tables_are_noticed() {
    let sql = format!("{TABLE} CREATE PUBLICATION dbz_publication FOR ALL TABLES");
    let create = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1)";
    let swap = format!("{}; DROP TABLE t; ALTER TABLE u RENAME TO t", create.replace(" t ", " u "));
    let hidden = "ALTER TABLE t RENAME TO u; UPDATE u SET n = 1; ALTER TABLE u RENAME TO t";
    for (open, problems, close) in [
        ("DROP TABLE t", &["missing_table"][..], create),
        (
            "ALTER TABLE t RENAME TO u; UPDATE u SET n = 1",
            &["missing_table"],
            "ALTER TABLE u RENAME TO t",
        ),
        (
            "ALTER TABLE t SET UNLOGGED; UPDATE t SET n = 1",
            &["unlogged"],
            "ALTER TABLE t SET LOGGED",
        ),
        ("", &[], &swap),
        ("", &[], hidden),
    ] {
        let (mut db, mut task) =
            Fixture::started(&sql, &[("table.include.list", "public.t")]).await;
        let mut records = db.settle(&mut task, &[]).await;
        db.sql(open).await;
        records.extend(db.settle(&mut task, problems).await);
        db.sql(close).await;
        records.extend(db.settle(&mut task, &["gap.public.t"]).await);
        db.assert_copy(&records, "t").await;
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_table_that_the_user_cannot_read_waits_for_its_snapshot() {
    let sql = format!("{TABLE} CREATE PUBLICATION dbz_publication FOR TABLE t");
    let mut db = Fixture::new(&sql, &[DISABLED]).await;
    let user = db.name.clone();
    db.sql(&format!(
        "CREATE ROLE {user} LOGIN REPLICATION PASSWORD 'pw'; GRANT SELECT ON t TO {user}"
    ))
    .await;
    db.set(&[("database.user", &user), ("database.password", "pw")]);
    let mut task = db.start().await;
    db.settle(&mut task, &[]).await;
    db.sql("ALTER TABLE t ENABLE ROW LEVEL SECURITY").await;
    db.settle(&mut task, &["row_security"]).await;
    db.follow_advice(&task, "row_security").await;
    db.sql(
        "CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (1);
         ALTER PUBLICATION dbz_publication ADD TABLE u",
    )
    .await;
    for _ in 0..MAX_POLLS * 4 {
        if !task.report().problems().contains_key("unreadable") {
            assert!(db.poll(&mut task).await.unwrap().is_empty());
        }
    }
    db.follow_advice(&task, "unreadable").await;
    assert_eq!(summary(&db.settle(&mut task, &[]).await), ["u r {id:1} {id:1}"]);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_table_that_joins_the_include_list_gets_no_snapshot() {
    let sql = format!("{TABLE} CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (1)");
    let mut db = Fixture::new(&sql, &[("table.include.list", "public.t")]).await;
    db.run().await;
    db.set(&[("table.include.list", "public.t,public.u")]);
    let mut task = db.start().await;
    db.sql("UPDATE u SET id = id").await;
    assert_eq!(summary(&db.settle(&mut task, &[]).await), ["u u {id:1} {id:1}"]);
    db.stop(task).await;
}
