//! Restarts, offsets and the slot's position.

use super::*;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, n int NOT NULL DEFAULT 0);";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn resumes_after_every_batch_inside_a_copy() {
    let keys = [("max.batch.size", "3"), ("provide.transaction.metadata", "true")];
    let mut db = Fixture::new(TABLE, &keys).await;
    db.run().await;
    db.sql("COPY t (id) FROM PROGRAM 'seq 7'").await;
    db.sql("SELECT pg_logical_emit_message(false, 'outside', 'x')").await;
    db.sql("DELETE FROM t WHERE id = 1; SELECT pg_logical_emit_message(true, 'inside', 'y')").await;
    let mut records = Vec::new();
    for _ in 0..MAX_POLLS {
        let mut task = db.start().await;
        records.extend(db.next_records(&mut task).await);
        // This batch is lost in a crash.
        task.poll().await.unwrap();
        task.stop().await;
        if records.len() >= 11 {
            break;
        }
    }
    records.extend(db.run().await);
    let values: Vec<_> = records.iter().map(|record| payload(&record.value)).collect();
    let kind = |value: &Json| value["op"].as_str().or(value["status"].as_str()).map(str::to_owned);
    let kinds: Vec<_> = values.iter().map(|value| kind(value).unwrap_or("-".into())).collect();
    assert_eq!(kinds.join(" "), "BEGIN c c c c c c c END m BEGIN d - m END");
    assert_eq!(values[1]["source"]["lsn"], values[7]["source"]["lsn"]);
    for (id, value) in values.iter().enumerate().take(8).skip(1) {
        assert_eq!([&value["after"]["id"], &value["transaction"]["total_order"]], [id, id]);
    }
    let counts = json!([{"data_collection": "public.t", "event_count": 7}]);
    assert_eq!(values[8]["data_collections"], counts);
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_interrupted_snapshot_emits_the_deletes_that_it_missed() {
    let sql = format!("{TABLE} INSERT INTO t SELECT generate_series(1, 4)");
    let (mut db, mut task) = Fixture::started(&sql, &[("max.batch.size", "2")]).await;
    let mut records = db.poll(&mut task).await.unwrap();
    drop(task);
    db.sql("DELETE FROM t WHERE id = 1").await;
    db.sql("UPDATE t SET n = 1 WHERE id = 4").await;
    let mut task = db.start().await;
    db.sql("INSERT INTO t VALUES (5)").await;
    records.extend(db.drain(&mut task).await);
    let expected = [
        "t r {id:1} {id:1,n:0}",
        "t r {id:2} {id:2,n:0}",
        "t d {id:1} null",
        "t - {id:1} null",
        "t u {id:4} {id:4,n:1}",
        "t r {id:2} {id:2,n:0}",
        "t r {id:3} {id:3,n:0}",
        "t r {id:4} {id:4,n:1}",
        "t c {id:5} {id:5,n:0}",
    ];
    assert_eq!(summary(&records), expected);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn concurrent_updates_have_no_gap_or_overlap_across_kills() {
    let sql = format!("{TABLE} INSERT INTO t SELECT generate_series(0, 19)");
    let mut db = Fixture::new(&sql, &[("max.batch.size", "8")]).await;
    let client = db.session().await;
    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let writer = tokio::spawn(async move {
        for round in (0..7).cycle().take_while(|_| stopped.try_recv().is_err()) {
            let sql = format!("UPDATE t SET n = n + 1 WHERE id % 7 = {round}");
            client.batch_execute(&sql).await.unwrap();
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
    });
    let mut records = Vec::new();
    for polls in [1, 2, 40, 3, 2] {
        let mut task = db.start().await;
        for _ in 0..polls {
            records.extend(db.poll(&mut task).await.unwrap());
        }
    }
    stop.send(()).unwrap();
    writer.await.unwrap();
    records.extend(db.run().await);
    let mut table = BTreeMap::new();
    for value in records.iter().map(|record| payload(&record.value)) {
        let [id, n] = ["id", "n"].map(|name| value["after"][name].as_i64().unwrap());
        if let Some(previous) = table.insert(id, n) {
            assert_eq!(n, previous + i64::from(value["op"] == "u"), "{value}");
        }
    }
    let copy: Vec<_> = table.values().map(i64::to_string).collect();
    assert_eq!(copy, db.sql("SELECT n FROM t ORDER BY id").await);
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_slot_follows_commits_and_advances_while_idle() {
    let (mut db, mut task) = Fixture::started(TABLE, &[("table.include.list", "public.t")]).await;
    db.drain(&mut task).await;
    db.sql("INSERT INTO t VALUES (1)").await;
    let committed = db.offsets.values().next().unwrap()["lsn_commit"].clone();
    let mut count = 0;
    for _ in 0..6 {
        count += task.poll().await.unwrap().records.len();
    }
    assert_eq!(db.slot(&format!("confirmed_flush_lsn - '0/0' <= {committed}")).await, ["t"]);

    db.sql("CREATE TABLE other AS SELECT 1 AS id").await;
    testing::new_schema().await;
    let end = db.sql("SELECT pg_current_wal_lsn()").await.remove(0);
    assert_eq!(count + db.drain(&mut task).await.len(), 1);
    db.await_slot(&format!("confirmed_flush_lsn >= '{end}'")).await;

    db.slot("pg_terminate_backend(active_pid)").await;
    db.await_slot("NOT active").await;
    db.sql("INSERT INTO t VALUES (2)").await;
    assert!(matches!(db.try_drain(&mut task).await, Err(Error::Retriable(_))));
    assert_eq!(summary(&db.run().await), ["t c {id:2} {id:2,n:0}"]);
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_silent_server_is_a_retriable_error() {
    use tokio::net::{TcpListener, TcpStream};

    let mut db = Fixture::new(TABLE, &[("snapshot.mode", "no_data")]).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    db.set(&[("database.port", &listener.local_addr().unwrap().port().to_string())]);
    db.set(&[("database.hostname", "127.0.0.1"), ("status.update.interval.ms", "10000")]);
    let (partition, partitioned) = tokio::sync::watch::channel(false);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut partitioned = partitioned.clone();
            tokio::spawn(async move {
                let postgres::Settings { host, port, .. } = testing::server();
                let mut server = TcpStream::connect((host, port)).await.unwrap();
                tokio::select! {
                    _ = tokio::io::copy_bidirectional(&mut client, &mut server) => return,
                    _ = partitioned.changed() => drop(server),
                }
                let _ = tokio::io::copy(&mut client, &mut tokio::io::sink()).await;
            });
        }
    });
    let mut task = db.start().await;
    partition.send(true).unwrap();
    tokio::time::pause();
    let mut result = Ok(SourceBatch::default());
    for _ in 0..MAX_POLLS {
        if result.is_ok() {
            result = task.poll().await;
        }
    }
    tokio::time::resume();
    assert!(
        matches!(&result, Err(Error::Retriable(e)) if e.contains("not responded")),
        "{result:?}"
    );
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_gap_is_an_error_unless_a_snapshot_is_requested() {
    let mut db = Fixture::new(TABLE, &[]).await;
    db.run().await;
    let offsets = db.offsets.clone();
    db.offsets.values_mut().for_each(|offset| offset["lsn_commit"] = json!(1_u64 << 60));
    assert_fatal(db.try_start().await, "the server's WAL ends at");
    db.offsets = offsets;
    db.sql("INSERT INTO t VALUES (1)").await;
    db.await_slot("NOT active").await;
    db.slot("pg_replication_slot_advance(slot_name, pg_current_wal_lsn())").await;
    assert_fatal(db.try_start().await, "the slot has advanced to");
    db.slot("pg_drop_replication_slot(slot_name)").await;
    assert_fatal(db.try_start().await, "the slot does not exist");
    assert!(db.slot("1").await.is_empty());
    db.set(&[("snapshot.mode", "when_needed")]);
    assert_eq!(summary(&db.run().await), ["t r {id:1} {id:1,n:0}"]);
    assert!(db.run().await.is_empty());
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn snapshot_modes() {
    let sql = format!("{TABLE} INSERT INTO t VALUES (1)");
    let (mut db, mut task) = Fixture::started(&sql, &[("snapshot.mode", "initial_only")]).await;
    assert_eq!(summary(&db.poll(&mut task).await.unwrap()), ["t r {id:1} {id:1,n:0}"]);
    assert!(db.slot("1").await.is_empty() && db.sql("TABLE pg_publication").await.is_empty());

    db.offsets.clear();
    db.set(&[("snapshot.mode", "no_data")]);
    assert!(db.run().await.is_empty());
    db.sql("UPDATE t SET n = 1").await;
    db.set(&[("snapshot.mode", "always")]);
    let mut task = db.start().await;
    db.sql("INSERT INTO t VALUES (2)").await;
    let expected = ["t u {id:1} {id:1,n:1}", "t r {id:1} {id:1,n:1}", "t c {id:2} {id:2,n:0}"];
    assert_eq!(summary(&db.drain(&mut task).await), expected);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn large_rows_end_a_batch() {
    let insert = "INSERT INTO t SELECT repeat('x', 1500000) FROM generate_series(1, 6)";
    let (mut db, mut task) =
        Fixture::started(&format!("CREATE TABLE t (v text); {insert}"), &[]).await;
    db.sql(insert).await;
    let mut sizes = Vec::new();
    while sizes.iter().sum::<usize>() < 12 && sizes.len() < MAX_POLLS {
        sizes.push(db.poll(&mut task).await.unwrap().len());
    }
    assert!(sizes.iter().sum::<usize>() == 12 && sizes.iter().all(|size| *size <= 4), "{sizes:?}");
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_backlog_has_batches_that_end_between_transactions() {
    let keys = [("max.batch.size", "2"), ("status.update.interval.ms", "10000")];
    let mut db = Fixture::new(TABLE, &[]).await;
    db.run().await;
    db.set(&keys);
    for first in (0..30).step_by(3) {
        db.sql(&format!("INSERT INTO t SELECT generate_series({first}, {first} + 2)")).await;
    }
    let mut task = db.start().await;
    let (mut rows, mut boundaries) = (0, Vec::new());
    for _ in 0..MAX_POLLS {
        let batch = task.poll().await.unwrap();
        rows += batch.records.len();
        if rows > 0 && !batch.is_inside_transaction {
            boundaries.push(rows);
        }
        if boundaries.last() == Some(&30) {
            break;
        }
    }
    boundaries.dedup();
    assert_eq!(boundaries, Vec::from_iter((3..=30).step_by(3)));
    db.stop(task).await;
}
