//! A dropped table stops its topic, and a new one does not.

use ottla_connect_database::mysql::testing;

use super::*;

async fn resume(db: &Fixture, report: &Report, committed: Option<i64>) -> Sink {
    let mut task = start_in(db, &DEBEZIUM, REPLICA, report.clone(), History::default()).await;
    task.open(&[(partition(), committed)]).await.unwrap();
    task
}

async fn stops(task: &mut Sink, table: &str) -> bool {
    match try_put(task, [change(1, table, "c", 1, &[])], true).await {
        Ok(rejected) => assert_eq!(rejected, []),
        Err(error) => {
            assert!(matches!(error, Error::Fatal(_)), "{error:?}");
            assert_contains(problems(task), " the rows before offset");
            return true;
        }
    }
    false
}

/// The table `t` has its topic's name, and `u` shares that topic.
async fn check_drops(db: &Fixture) {
    let report = Report::default();
    // A partition has offsets before its first row, as after the snapshot of an empty table.
    put(&mut resume(db, &report, None).await, [change(1, "t", "t", 0, &[])]).await;
    for table in ["t", "u"] {
        let mut task = resume(db, &report, Some(1)).await;
        assert!(!stops(&mut task, table).await);
        db.sql(&format!("DROP TABLE {table}")).await;
        assert!(stops(&mut task, table).await);
        assert!(stops(&mut resume(db, &report, Some(2)).await, table).await);
        report.dismiss_all();
        assert!(!stops(&mut resume(db, &report, Some(2)).await, table).await);
        assert!(!report.take_loss_changes().resolved.is_empty());
        report.offer_losses(&[].into());
    }
    db.sql("DROP TABLE u").await;
    assert!(stops(&mut resume(db, &report, Some(2)).await, "u").await);
    // The offsets were reset.
    assert!(!stops(&mut resume(db, &report, None).await, "u").await);
    assert_eq!(report.problems(), [].into());

    // So it is in a new database, and for a table that the previous release has written.
    db.sql("DROP TABLE t, ottla_sink_progress").await;
    assert!(!stops(&mut resume(db, &report, Some(2)).await, "v").await);
    assert!(stops(&mut resume(db, &report, Some(2)).await, "t").await);
}

/// MySQL has only the second in which a table was created.
const AGE_NOTES: &str = "UPDATE ottla_sink_progress SET group_offset = group_offset - 1 \
    WHERE topic_id LIKE 'table:%' OR topic_id LIKE 'row:%'";

fn changes(op: &str, ids: impl IntoIterator<Item = i32>) -> Vec<Record> {
    ids.into_iter().map(|id| change(1, "t", op, id, &[])).collect()
}

async fn check_replacements(db: &Fixture) {
    let report = Report::default();
    let alter_and_write = async |sql: &str| {
        db.sql(&format!("{sql}; {AGE_NOTES}")).await;
        stops(&mut resume(db, &report, Some(1)).await, "t").await
    };
    put(&mut resume(db, &report, None).await, changes("c", 1..4)).await;
    let swap =
        "CREATE TABLE n LIKE t; INSERT INTO n SELECT * FROM t; DROP TABLE t; RENAME TABLE n TO t";
    for rebuild in
        ["OPTIMIZE TABLE t", "ALTER TABLE t FORCE", "ALTER TABLE t MODIFY id bigint", swap]
    {
        assert!(!alter_and_write(rebuild).await, "{rebuild}");
    }
    for recreate in [
        "CREATE TABLE n LIKE t; INSERT INTO n VALUES (1), (9); DROP TABLE t; RENAME TABLE n TO t",
        "DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY)",
    ] {
        assert!(alter_and_write(recreate).await, "{recreate}");
        assert!(alter_and_write("DO 1").await, "{recreate}");
        report.dismiss_all();
        assert!(!alter_and_write("DO 1").await, "{recreate}");
        report.take_loss_changes();
        report.offer_losses(&[].into());
    }
    put(&mut resume(db, &report, Some(1)).await, changes("d", [1])).await;
    assert!(!alter_and_write("ALTER TABLE t FORCE").await);
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn a_mysql_table_that_was_created_again_stops_its_topic_if_it_lacks_rows() {
    for server in testing::servers() {
        check_replacements(&Fixture::mysql(&server, "").await).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_copy_that_a_user_has_emptied_stops_its_topic() {
    for db in databases("").await {
        let report = Report::default();
        let mut task = resume(&db, &report, None).await;
        for empty in ["TRUNCATE t", "DELETE FROM t"] {
            put(&mut task, changes("c", 1..4)).await;
            // The sink deletes the row that it has noted.
            put(&mut task, changes("d", [3])).await;
            db.sql(empty).await;
            assert!(stops(&mut task, "t").await, "{empty}");
            assert!(stops(&mut resume(&db, &report, Some(1)).await, "t").await, "{empty}");
            report.dismiss_all();
            task = resume(&db, &report, Some(1)).await;
            assert!(!stops(&mut task, "t").await, "{empty}");
            assert!(!report.take_loss_changes().resolved.is_empty());
            report.offer_losses(&[].into());
        }
        // A sink that keeps no copy may fill a table that its reader empties.
        let keys = REPLICA.replace("delete.enabled=true", "delete.enabled=false");
        let mut task = start(&db, &DEBEZIUM, &keys).await;
        assert!(!stops(&mut task, "u").await);
        db.sql("TRUNCATE u").await;
        assert!(!stops(&mut task, "u").await);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn an_emptied_copy_stops_its_topic_without_a_primary_key_and_with_a_trigger() {
    let keyless = databases("CREATE TABLE t (id int NOT NULL, UNIQUE (id))").await;
    let table = "CREATE TABLE t (id int PRIMARY KEY)";
    let mut triggered = databases(table).await;
    for db in &triggered[1..] {
        db.sql("CREATE TRIGGER own AFTER INSERT ON t FOR EACH ROW SET @id = NEW.id").await;
    }
    // A trigger that empties the table in the sink's own transaction causes no alarm.
    triggered[0] = Fixture::new(&format!(
        "{table};
         CREATE FUNCTION clear() RETURNS trigger LANGUAGE plpgsql
             AS 'BEGIN DELETE FROM t; RETURN NULL; END';
         CREATE TRIGGER own AFTER INSERT ON t FOR EACH ROW WHEN (NEW.id = 9)
             EXECUTE FUNCTION clear()"
    ))
    .await;
    for db in keyless.iter().chain(&triggered) {
        let report = Report::default();
        let mut task = resume(db, &report, None).await;
        for (op, ids) in [("c", 1..3), ("c", 9..10), ("d", 1..10), ("c", 1..3)] {
            put(&mut task, changes(op, ids)).await;
        }
        db.sql("TRUNCATE t").await;
        assert!(stops(&mut task, "t").await);
        assert!(stops(&mut resume(db, &report, Some(1)).await, "t").await);
    }
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn a_rebuild_is_no_loss_whatever_the_type_of_the_key() {
    for server in testing::servers() {
        for (kind, value) in [
            ("float", "0.1"),
            ("binary(3)", "x'ff00'"),
            ("bit(9)", "300"),
            ("enum('b', 'a')", "'a'"),
            ("varchar(9) CHARSET latin1", "x'e95c27'"),
            ("timestamp(3)", "'2030-01-01 00:00:00.5'"),
        ] {
            let setup = format!(
                "CREATE TABLE t (id int UNIQUE, k {kind} NOT NULL DEFAULT {value}, PRIMARY KEY (k, id))"
            );
            let (db, report) = (Fixture::mysql(&server, &setup).await, Report::default());
            assert!(!stops(&mut resume(&db, &report, None).await, "t").await, "{kind}");
            db.sql(&format!("ALTER TABLE t FORCE; {AGE_NOTES}")).await;
            assert!(!stops(&mut resume(&db, &report, Some(1)).await, "t").await, "{kind}");
            db.sql("TRUNCATE t").await;
            assert!(stops(&mut resume(&db, &report, Some(1)).await, "t").await, "{kind}");
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn a_user_who_may_not_read_a_table_still_inserts() {
    for server in testing::servers() {
        let db = Fixture::mysql(&server, "").await;
        // It creates the progress table.
        drop(resume(&db, &Report::default(), None).await);
        let user = db.new_mysql_user("CREATE, INSERT, UPDATE, DELETE").await;
        db.sql(&format!("GRANT SELECT ON ottla_sink_progress TO {}", db.schema)).await;
        let keys = format!("primary.key.mode=record_key | schema.evolution=basic | {user}");
        // The first task creates the table, and the second finds it.
        for ids in [[1, 2], [3, 4]] {
            let mut task = start(&db, &DEBEZIUM, &keys).await;
            for id in ids {
                put(&mut task, changes("c", [id])).await;
            }
        }
        assert_eq!(db.sql("SELECT count(*) FROM t").await, ["4"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_copy_that_the_sink_has_emptied_continues() {
    for db in databases("").await {
        let keys = format!("{REPLICA} | tasks.max=2");
        let (mut one, mut other) =
            (start(&db, &DEBEZIUM, &keys).await, start(&db, &DEBEZIUM, &keys).await);
        put(&mut one, changes("c", 1..3)).await;
        put(&mut other, changes("t", [0])).await;
        for _ in 0..20 {
            tokio::join!(put(&mut one, changes("c", [1])), put(&mut other, changes("c", [2])));
            tokio::join!(put(&mut one, changes("d", [1])), put(&mut other, changes("d", [2])));
        }
        put(&mut one, changes("c", 1..4)).await;
        db.sql("DELETE FROM t WHERE id = 3").await;
        put(&mut one, changes("d", 1..3)).await;
        assert!(!stops(&mut other, "t").await);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_postgres_table_that_was_created_again_stops_its_topic_whatever_it_has() {
    let (db, report) = (Fixture::new("").await, Report::default());
    assert!(!stops(&mut resume(&db, &report, None).await, "t").await);
    for rewrite in ["VACUUM FULL t", "CLUSTER t USING t_pkey", "ALTER TABLE t ALTER id TYPE int8"] {
        db.sql(rewrite).await;
        assert!(!stops(&mut resume(&db, &report, Some(1)).await, "t").await, "{rewrite}");
    }
    let replace = "ALTER TABLE t RENAME TO old; CREATE TABLE t (LIKE old INCLUDING ALL)";
    db.sql(&format!("{replace}; INSERT INTO t VALUES (2)")).await;
    assert!(stops(&mut resume(&db, &report, Some(1)).await, "t").await);
    db.sql("DROP TABLE t; ALTER TABLE old RENAME TO t").await;
    let mut task = resume(&db, &report, Some(1)).await;
    assert!(!stops(&mut task, "t").await);
    db.sql(replace).await;
    assert!(stops(&mut task, "t").await);
    report.dismiss_all();
    assert!(!stops(&mut resume(&db, &report, Some(1)).await, "t").await);

    for _ in 0..2 {
        db.sql("DROP VIEW IF EXISTS v; CREATE VIEW v AS TABLE t").await;
        assert!(!stops(&mut resume(&db, &report, Some(1)).await, "v").await);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_dropped_table_stops_its_topic_until_a_user_accepts_the_loss_or_resets_the_offsets() {
    check_drops(&Fixture::new("").await).await;
    check_drops(&Fixture::mysql(&testing::server(), "").await).await;
}
