//! Snapshots meet the stream without a gap, while the tables are written.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

const SIGNALS: &str = "CREATE TABLE s (id varchar(42) PRIMARY KEY, type varchar(32), data text)";
const SIGNAL_KEYS: &str = "table.exclude.list=$db.s signal.data.collection=$db.s";

/// Increments random rows of `a` until `work` ends.
async fn while_writing(mut session: Client, rows: u64, work: impl Future<Output = ()>) {
    let is_done = AtomicBool::new(false);
    let write = async {
        while !is_done.load(Ordering::Relaxed) {
            let sql = format!("UPDATE a SET n = n + 1 WHERE id = {}", rand::random_range(1..=rows));
            testing::run(&mut session, &sql).await;
        }
    };
    tokio::join!(write, async {
        work.await;
        is_done.store(true, Ordering::Relaxed);
    });
}

impl Fixture {
    async fn signal(&mut self, id: &str, data: &Json) {
        self.sql(&format!("INSERT INTO s VALUES ('{id}', 'execute-snapshot', '{data}')")).await;
    }

    /// Checks that each row's `n` never decreases, and with `is_exact` that no update is missing or
    /// repeated.
    fn assert_order(&self, is_exact: bool) {
        let mut last = BTreeMap::new();
        for value in self.records.iter().map(|it| payload(&it.value)) {
            let n = value["after"]["n"].as_i64().unwrap();
            let before = last.insert(value["after"]["id"].as_i64(), n);
            let step = i64::from(value["op"] == "u");
            assert!(
                before.map_or(!is_exact || step == 0, |it| it + step == n),
                "{before:?} {value}"
            );
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn the_stream_starts_where_the_snapshot_ends_with_or_without_locks() {
    for server in testing::servers() {
        for locking in ["minimal", "extended", "none"] {
            let keys = format!("max.batch.size=10 snapshot.locking.mode={locking}");
            let mut db = Fixture::new(&server, TABLE, &keys).await;
            db.fill(50).await;
            while_writing(db.session().await, 50, async { drop(db.run().await) }).await;
            db.run().await;
            if locking != "none" || db.is_mariadb() {
                db.assert_order(true);
            }
            db.assert_copy("a").await;
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn an_interrupted_snapshot_delivers_the_deletes_of_its_rows() {
    for server in testing::servers() {
        let mut db = Fixture::new(&server, TABLE, "max.batch.size=2").await;
        db.fill(9).await;
        db.next_records(&mut db.start().await).await;
        assert_eq!(db.offset()["snapshot"], "INITIAL");
        db.sql("DELETE FROM a WHERE id < 9").await;
        assert_eq!(db.run().await.last().unwrap(), "a r {id:9} {id:9,n:0}");
        db.assert_copy("a").await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn each_mode_reads_what_it_names() {
    for server in testing::servers() {
        for (mode, expected) in [("no_data", "|c"), ("always", "r|crr"), ("when_needed", "r|c")] {
            let mut db = Fixture::new(&server, TABLE, &format!("snapshot.mode={mode}")).await;
            db.fill(1).await;
            let ops = |lines: Vec<String>| lines.iter().map(|it| &it[2..3]).collect::<String>();
            let first = ops(db.run().await);
            db.sql("INSERT INTO a VALUES (2, 0)").await;
            assert_eq!(format!("{first}|{}", ops(db.run().await)), expected);
        }
        let mut db = Fixture::new(&server, TABLE, "snapshot.mode=recovery").await;
        assert_fatal(db.try_start().await, "no offset");
        db.set("snapshot.mode=initial_only");
        db.fill(1).await;
        db.next_records(&mut db.start().await).await;
        db.sql("INSERT INTO a VALUES (2, 0)").await;
        assert!(!db.poll(&mut db.start().await).await.unwrap() && db.records.len() == 1);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn an_incremental_snapshot_keeps_the_order_of_each_row_across_a_restart() {
    for server in testing::servers() {
        let sql = format!(
            "CREATE TABLE a (k varchar(9) DEFAULT 'é', id int, n int, PRIMARY KEY (k, id)); \
             {SIGNALS}"
        );
        let keys =
            format!("{SIGNAL_KEYS} snapshot.mode=no_data incremental.snapshot.chunk.size=20");
        let mut db = Fixture::new(&server, &sql, &keys).await;
        db.fill(300).await;
        db.run().await;
        db.signal("1", &json!({"data-collections": ["$db.a"]})).await;
        let mut task = db.start().await;
        db.next_records(&mut task).await;
        drop(task);
        assert_eq!(payload(&db.records[0].value)["source"]["snapshot"], "incremental");
        while_writing(db.session().await, 300, async { drop(db.run().await) }).await;
        db.run().await;
        db.assert_order(false);
        db.assert_copy("a").await;
        assert!(db.records.iter().filter(|it| payload(&it.value)["op"] == "r").count() <= 300);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn signals_filter_rows_and_a_wrong_one_is_a_problem_until_its_row_is_deleted() {
    for server in testing::servers() {
        let sql = format!(
            "{TABLE}; {SIGNALS}; CREATE TABLE h (n int); INSERT INTO h VALUES (NULL), (1), (1)"
        );
        let mut db =
            Fixture::new(&server, &sql, &format!("{SIGNAL_KEYS} snapshot.mode=no_data")).await;
        db.fill(3).await;
        let mut task = db.start().await;
        for kind in ["blocking", "incremental"] {
            let data = json!({"data-collections": ["$db.a"], "type": kind,
                "additional-condition": "id = 2"});
            db.signal(kind, &data).await;
            assert_eq!(db.drain(&mut task).await, ["a r {id:2} {id:2,n:0}"]);
        }
        db.signal("keyed", &json!({"data-collections": ["$db.h"], "surrogate-key": "n"})).await;
        assert_eq!(db.drain(&mut task).await.len(), 3);
        db.signal("keyless", &json!({"data-collections": ["$db.h"]})).await;
        db.drain(&mut task).await;
        assert_eq!(problems(&task), ["signal_failed"]);
        db.sql("DELETE FROM s").await;
        db.drain(&mut task).await;
        assert_eq!(problems(&task), [""; 0]);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_newly_included_or_rewritten_table_gets_a_snapshot() {
    for server in testing::servers() {
        let sql = format!("{TABLE}; CREATE TABLE b LIKE a; INSERT INTO b VALUES (1, 1)");
        let mut db =
            Fixture::new(&server, &sql, "table.include.list=$db.a ottla.exact.copy=true").await;
        db.run().await;
        db.set("table.include.list=$db.[ab]");
        assert_eq!(db.run().await, ["b r {id:1} {id:1,n:1}"]);
        db.sql("ALTER TABLE b ADD d int DEFAULT 4").await;
        assert_eq!(db.run().await, ["b begin", "b r {id:1} {d:4,id:1,n:1}", "b end"]);
    }
}
