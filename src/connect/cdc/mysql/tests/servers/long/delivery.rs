//! Each committed change is emitted once, and no other.

use super::*;

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_restart_after_any_batch_neither_repeats_nor_loses_a_record() {
    for (server, by_file) in testing::servers().iter().flat_map(|it| [(it, false), (it, true)]) {
        let keys = format!(
            "max.batch.size=1 provide.transaction.metadata=true gtid.ignore.on.recovery={by_file}"
        );
        let mut db = Fixture::new(server, TABLE, &keys).await;
        db.run().await;
        let start = db.offsets.clone();
        db.sql(
            "BEGIN; INSERT INTO a VALUES (1, 1), (2, 2), (3, 3); \
             DELETE FROM a WHERE id = 2; COMMIT",
        )
        .await;
        // Other tests' transactions have BEGIN and END records too.
        let own = |db: &mut Fixture| {
            let all: Vec<_> = db.records.drain(..).map(|it| payload(&it.value)).collect();
            let id =
                all.iter().map(|it| &it["transaction"]["id"]).find(|it| it.is_string()).unwrap();
            let own = all.iter().filter(|it| it["id"] == *id || it["transaction"]["id"] == *id);
            own.map(|it| json!([it["status"], it["event_count"], it["transaction"], it["after"]]))
                .collect::<Vec<_>>()
        };
        db.run().await;
        let expected = own(&mut db);
        assert_eq!((expected.len(), &expected[5][1]), (6, &json!(4)), "{expected:?}");
        db.offsets = start;
        while !db.records.last().is_some_and(|it| it.value.value.is_null()) {
            let (mut task, count) = (db.start().await, db.records.len());
            while db.records[count..].iter().all(|it| &*it.topic == "p.transaction") {
                db.next_records(&mut task).await;
            }
        }
        db.run().await;
        assert_eq!(own(&mut db), expected);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn debeziums_offset_inside_an_event_continues_at_its_row_and_gains_gtids() {
    for server in testing::servers() {
        let mut db = Fixture::new(&server, TABLE, "").await;
        db.run().await;
        db.sql("INSERT INTO a VALUES (1, 1), (2, 2), (3, 3)").await;
        db.run().await;
        let source = payload(&db.records[0].value)["source"].clone();
        let (file, rows) = (source["file"].as_str().unwrap(), source["pos"].as_u64().unwrap());
        let events = db.client.query(&format!("SHOW BINLOG EVENTS IN '{file}'")).await.unwrap();
        let begins = events.iter().filter(|it| it.string(5).starts_with("BEGIN"));
        let begin = begins.filter_map(|it| it.parse::<u64>(1)).rfind(|it| *it < rows);
        let offset =
            json!({"file": file, "pos": begin, "event": 2, "row": 1, "server_id": 1, "ts_sec": 1});
        *db.offset() = offset.as_object().unwrap().clone();
        assert_eq!(db.run().await, ["a c {id:2} {id:2,n:2}", "a c {id:3} {id:3,n:3}"]);
        let mut task = db.start().await;
        while !db.offset().contains_key("gtids") {
            db.poll(&mut task).await.unwrap();
        }
        db.sql("INSERT INTO a VALUES (4, 4)").await;
        assert_eq!(db.run().await, ["a c {id:4} {id:4,n:4}"]);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn an_xa_transaction_is_emitted_at_its_commit_even_if_it_was_prepared_before_the_snapshot() {
    for server in testing::servers() {
        let mut db = Fixture::new(&server, TABLE, "snapshot.locking.mode=none").await;
        let mut sessions = Vec::new();
        let mut prepare = async |db: &Fixture, id: usize| {
            let (mut session, xid) = (db.session().await, format!("'{}{id}'", db.name));
            let sql = format!(
                "XA START {xid}; INSERT INTO a VALUES ({id}, 0); XA END {xid}; XA PREPARE {xid}"
            );
            testing::run(&mut session, &sql).await;
            sessions.push((session, xid));
        };
        prepare(&db, 0).await;
        db.sql("FLUSH BINARY LOGS").await;
        let mut task = db.start().await;
        for id in 1..4 {
            prepare(&db, id).await;
        }
        db.sql(
            "XA START '$db'; INSERT INTO a VALUES (9, 0); XA END '$db'; XA COMMIT '$db' ONE PHASE",
        )
        .await;
        assert_eq!(db.drain(&mut task).await, ["a c {id:9} {id:9,n:0}"]);
        let mut end = async |id: usize, verb: &str| {
            let (session, xid) = &mut sessions[id];
            testing::run(session, &format!("XA {verb} {xid}")).await;
        };
        end(1, "ROLLBACK").await;
        end(2, "COMMIT").await;
        assert_eq!(db.drain(&mut task).await, ["a c {id:2} {id:2,n:0}"]);
        drop(task);
        end(3, "COMMIT").await;
        end(0, "COMMIT").await;
        assert_eq!(db.run().await, ["a c {id:3} {id:3,n:0}", "a c {id:0} {id:0,n:0}"]);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn logged_rows_that_were_rolled_back_are_not_emitted_whatever_the_transactions_size() {
    for (server, bytes) in testing::servers().iter().flat_map(|it| [(it, 1), (it, 9 << 20)]) {
        let sql = format!("{TABLE}; CREATE TABLE big (b longblob)");
        let mut db = Fixture::new(server, &sql, "table.include.list=$db.a").await;
        db.run().await;
        // A temporary table makes MariaDB log the rows and their rollback.
        db.sql(&format!(
            "BEGIN; INSERT INTO a VALUES (1, 1); SAVEPOINT s; INSERT INTO a VALUES (2, 2); \
             CREATE TEMPORARY TABLE t (n int); ROLLBACK TO s; \
             INSERT INTO big VALUES (REPEAT('x', {bytes})), (REPEAT('y', {bytes})); \
             INSERT INTO a VALUES (3, 3); COMMIT; \
             BEGIN; INSERT INTO a VALUES (4, 4); CREATE TEMPORARY TABLE u (n int); ROLLBACK"
        ))
        .await;
        assert_eq!(db.run().await, ["a c {id:1} {id:1,n:1}", "a c {id:3} {id:3,n:3}"]);
    }
}
