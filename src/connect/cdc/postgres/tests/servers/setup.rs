//! Validation, privileges and publications.

use super::*;

const TABLES: &str = "CREATE TABLE a (id int PRIMARY KEY, secret text); CREATE TABLE b (id int)";

async fn problems(db: &Fixture) -> String {
    let [errors, _] = db.review().await;
    errors
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn validation_finds_problems_and_changes_nothing() {
    let mut db = Fixture::new(TABLES, &[]).await;
    assert_eq!(problems(&db).await, "");
    assert!(db.slot("1").await.is_empty() && db.sql("TABLE pg_publication").await.is_empty());
    let valid = db.config.clone();
    for (key, value, expected) in [
        ("database.password", "wrong", "password authentication failed"),
        ("table.include.list", "a", "table.include.list matches no table"),
        ("publication.autocreate.mode", "disabled", "publication.name: the publication"),
    ] {
        db.set(&[(key, value)]);
        let found = problems(&db).await;
        assert!(found.contains(expected), "{found}");
        db.config = valid.clone();
    }

    let user = db.name.clone();
    db.sql(&format!("CREATE ROLE {user} LOGIN PASSWORD 'pw'")).await;
    db.set(&[("database.user", &user), ("database.password", "pw")]);
    let found = problems(&db).await;
    for expected in ["cannot read public.a, public.b", "for replication", "needs a superuser"] {
        assert!(found.contains(expected), "{found}");
    }

    db.sql(&format!(
        "ALTER ROLE {user} REPLICATION; GRANT SELECT (id) ON a TO {user}; INSERT INTO a VALUES (1);
         CREATE PUBLICATION dbz_publication FOR TABLE a; ALTER TABLE a ENABLE ROW LEVEL SECURITY"
    ))
    .await;
    db.set(&[("table.include.list", "public.b")]);
    assert!(problems(&db).await.contains("contains no captured table"));
    db.set(&[("table.include.list", "public.a"), ("column.exclude.list", "public.a.secret")]);
    assert_eq!(problems(&db).await, "");
    assert_fatal(db.try_start().await, "row-level security");
    db.sql("ALTER TABLE a DISABLE ROW LEVEL SECURITY").await;
    assert_eq!(summary(&db.run().await), ["a r {id:1} {id:1}"]);
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn only_the_filtered_mode_alters_a_publication() {
    let mut db = Fixture::new(TABLES, &[("snapshot.mode", "no_data")]).await;
    for (mode, tables, expected) in [
        ("filtered", "public.a", "a"),
        ("all_tables", "public.b", "a"),
        ("filtered", "public.b", "b"),
    ] {
        db.set(&[("publication.autocreate.mode", mode), ("table.include.list", tables)]);
        db.run().await;
        assert_eq!(db.sql("SELECT tablename FROM pg_publication_tables").await, [expected]);
    }
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_key_outside_the_identity_is_reported_before_the_first_change() {
    let sql = "CREATE TABLE a (id int PRIMARY KEY, k int NOT NULL);
        CREATE TABLE b (LIKE a INCLUDING ALL); CREATE TABLE c (LIKE a INCLUDING ALL);
        CREATE UNIQUE INDEX b_k ON b (k) INCLUDE (id); CREATE UNIQUE INDEX c_k ON c (k);
        ALTER TABLE b REPLICA IDENTITY USING INDEX b_k;
        ALTER TABLE c REPLICA IDENTITY USING INDEX c_k";
    let mut db = Fixture::new(sql, &[("message.key.columns", "public.[ac]:k")]).await;
    assert_eq!(db.review().await[1].matches("lacks a column of the record key").count(), 2);
    let mut task = db.start().await;
    let keys = ["key_outside_identity.public.a", "key_outside_identity.public.b"];
    db.settle(&mut task, &keys).await;
    for key in keys {
        db.follow_advice(&task, key).await;
    }
    db.settle(&mut task, &[]).await;
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_advice_for_a_dropped_publication_restores_the_stream() {
    let mut db = Fixture::new("CREATE TABLE t (id int PRIMARY KEY)", &[]).await;
    db.run().await;
    db.sql("DROP PUBLICATION dbz_publication").await;
    db.sql("INSERT INTO t VALUES (1)").await;
    let mut task = db.start().await;
    // Version 18 skips the change, and the task takes a snapshot of the gap.
    if db.sql("SELECT current_setting('server_version_num')::int < 180000").await == ["t"] {
        let error = db.try_drain(&mut task).await.err().unwrap().to_string();
        task.stop().await;
        db.await_slot("NOT active").await;
        db.sql(error.rsplit_once("run: ").unwrap().1).await;
        db.offsets.clear();
        task = db.start().await;
    }
    let records = db.next_records(&mut task).await;
    db.assert_copy(&records, "t").await;
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_config_for_decoderbufs_runs_with_pgoutput() {
    let sql = "CREATE TABLE t (id int PRIMARY KEY)";
    let mut db = Fixture::new(sql, &[("plugin.name", "decoderbufs")]).await;
    let [errors, warnings] = db.review().await;
    assert!(errors.is_empty() && warnings.starts_with("plugin.name: "), "{errors}{warnings}");
    db.run().await;
    db.sql("INSERT INTO t VALUES (1)").await;
    assert_eq!(summary(&db.run().await), ["t c {id:1} {id:1}"]);
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_connection_creates_a_slot_after_a_failed_attempt() {
    use crate::postgres::{
        connection::{Connection, Mode},
        settings::Settings,
        setup::create_slot,
    };

    const BEGIN: &str = "BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ";
    const OPTIONS: &str = "LOGICAL pgoutput USE_SNAPSHOT";
    let db = Fixture::new(TABLES, &[]).await;
    let settings = Settings::new(&db.parsed()).unwrap();
    let open = Connection::open(&settings, &db.environment.sandbox, Mode::Replication);
    let mut connection = open.await.unwrap();
    connection.execute(&format!("{BEGIN}; SELECT 1")).await.unwrap();
    assert_fatal(create_slot(&mut connection, &db.name, OPTIONS).await, "before any query");
    connection.roll_back().await.unwrap();
    connection.execute(BEGIN).await.unwrap();
    create_slot(&mut connection, &db.name, OPTIONS).await.unwrap();
    connection.close().await;
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn validation_warns_of_keys_that_do_not_apply_to_the_database() {
    let sql = "CREATE TABLE a (id int PRIMARY KEY, secret text);
        CREATE PUBLICATION dbz_publication FOR TABLE a";
    let mut db = Fixture::new(sql, &[]).await;
    for (key, unused, used) in [
        ("message.key.columns", "public.a:key", "public.a:id"),
        ("snapshot.include.collection.list", "a", "public.a"),
        ("publish.via.partition.root", "true", "false"),
        ("skip.messages.without.change", "true", "true"),
    ] {
        db.set(&[(key, unused)]);
        let [errors, warnings] = db.review().await;
        assert!(errors.is_empty() && warnings.starts_with(key), "{errors}{warnings}");
        assert!(warnings.contains("has no effect"), "{warnings}");
        if let Some((_, sql)) = warnings.rsplit_once("run: ") {
            db.sql(sql).await;
        }
        db.set(&[(key, used)]);
        assert_eq!(db.review().await, ["", ""]);
    }
}
