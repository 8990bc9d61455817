//! What needs PostgreSQL 18 or pgvector.

use super::*;

#[tokio::test]
#[ignore = "needs PostgreSQL 18"]
async fn an_unchanged_vector_is_a_placeholder_instead_of_null() {
    let sql = "CREATE EXTENSION vector;
        CREATE TABLE t (id int PRIMARY KEY, title text, v vector(1536), h halfvec(1536));
        INSERT INTO t SELECT 1, 'a', a, a FROM array_fill(0.5::real, '{1536}') a";
    let (mut db, mut task) =
        Fixture::started(sql, &[("unavailable.value.placeholder", "ab")]).await;
    db.sql("UPDATE t SET title = 'b'").await;
    let records = db.drain(&mut task).await;
    assert_eq!(payload(&records[0].value)["after"]["v"], json!(vec![0.5; 1536]));
    assert_eq!(summary(&records[1..]), ["t u {id:1} {h:[97.0,98.0],id:1,title:b,v:[97.0,98.0]}"]);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL 18"]
async fn generated_columns_never_break_updates() {
    let sql =
        "CREATE TABLE s (id int PRIMARY KEY, n int, twice int GENERATED ALWAYS AS (2 * n) STORED);
        CREATE TABLE v (id int PRIMARY KEY, n int, twice int GENERATED ALWAYS AS (2 * n) VIRTUAL);
        ALTER TABLE s REPLICA IDENTITY FULL; ALTER TABLE v REPLICA IDENTITY FULL;
        INSERT INTO s VALUES (1, 1); INSERT INTO v VALUES (1, 1);";
    // The second publication is that of a former release.
    for publication in ["", "CREATE PUBLICATION dbz_publication FOR TABLE ONLY s"] {
        let keys = [("publication.autocreate.mode", "filtered")];
        let (mut db, mut task) = Fixture::started(&format!("{sql} {publication}"), &keys).await;
        db.sql("UPDATE s SET n = 5; UPDATE v SET n = 5").await;
        let records = db.settle(&mut task, &["no_identity"]).await;
        db.assert_copy(&records, "s").await;
        db.follow_advice(&task, "no_identity").await;
        let records = db.settle(&mut task, &["gap.public.v", "generated_column"]).await;
        db.assert_copy(&records, "v").await;
        task.stop().await;
        db.set(&[("ottla.exact.copy", "true")]);
        let mut task = db.start().await;
        let records = db.settle(&mut task, &[]).await;
        assert_eq!(summary(&records), ["v begin", "v r {id:1} {id:1,n:5}", "v end"]);
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL 18"]
async fn a_snapshot_outlasts_the_timeouts_of_its_role() {
    let sql = "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (LIKE t INCLUDING ALL);
        INSERT INTO t VALUES (1), (2), (3); INSERT INTO u VALUES (1)";
    let mut db = Fixture::new(sql, &[("max.batch.size", "1")]).await;
    for name in ["transaction_timeout", "idle_session_timeout"] {
        db.sql(&format!("ALTER ROLE CURRENT_USER IN DATABASE {} SET {name} = 1000", db.name)).await;
    }
    let mut task = db.start().await;
    db.sql("SELECT pg_sleep(1.1)").await;
    assert_eq!(db.settle(&mut task, &[]).await.len(), 4);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL 18"]
async fn infinite_intervals_are_the_extreme_values_or_words() {
    let sql = "CREATE TABLE t AS SELECT 'infinity'::interval a, '-infinity'::interval b";
    let mut db =
        Fixture::new(sql, &[("snapshot.mode", "always"), ("interval.handling.mode", "numeric")])
            .await;
    assert_eq!(payload(&db.run().await[0].value)["after"], json!({"a": i64::MAX, "b": i64::MIN}));
    db.set(&[("interval.handling.mode", "string")]);
    assert_eq!(summary(&db.run().await), ["t r null {a:infinity,b:-infinity}"]);
    db.finish().await;
}
