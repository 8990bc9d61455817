//! A partition's previous owner cannot write after the next one has opened it.

use std::time::Duration;

use super::*;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, name text)";

async fn owner(db: &Fixture) -> Sink {
    let mut task = start(db, &CONFLUENT, UPSERT).await;
    task.open(&[(partition(), None)]).await.unwrap();
    task
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_task_that_lost_its_partition_is_fenced() {
    let db = Fixture::new(TABLE).await;
    let mut zombie = owner(&db).await;
    put(&mut owner(&db).await, [named(1, "new")]).await;
    let result = try_put(&mut zombie, [named(1, "old")], true).await;
    assert!(matches!(result, Err(Error::Retriable(_))), "{result:?}");
    assert_eq!(db.sql("TABLE t").await, ["1|new"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_statement_in_flight_cannot_commit_later() {
    let db = Fixture::new(TABLE).await;
    let mut zombie = owner(&db).await;
    db.sql("BEGIN; INSERT INTO t VALUES (1, 'blocker')").await;
    let takeover = async {
        let blocked = "SELECT 1 FROM pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))";
        while db.sql(blocked).await.is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        put(&mut owner(&db).await, [named(2, "new")]).await;
        db.sql("ROLLBACK").await;
    };
    let old = try_put(&mut zombie, [named(1, "old"), named(2, "old")], true);
    let (result, ()) = tokio::join!(old, takeover);
    assert!(matches!(result, Err(Error::Retriable(_))), "{result:?}");
    assert_eq!(db.sql("TABLE t").await, ["2|new"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_orderly_handover_keeps_the_previous_session() {
    let db = Fixture::new(TABLE).await;
    let mut previous = owner(&db).await;
    previous.open(&[(partition(), None)]).await.unwrap();
    previous.close(&[partition()]).await.unwrap();
    let _next = owner(&db).await;
    put(&mut previous, [named(1, "other partition")]).await;
}
