//! Servers that crash, or are restored from files together with their slots.

use std::{
    io::{BufRead, BufReader, Lines, Write},
    process::{Child, ChildStdout, Command, Stdio},
};

use super::*;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'a')";
const EXACT: (&str, &str) = ("ottla.exact.copy", "true");
const UPDATE: &str = "UPDATE t SET v = 'old'";
/// The task stops inside this transaction.
const LONG: &str = "INSERT INTO t SELECT n, 'old' FROM generate_series(2, 9) n";

/// Starts a server. Each line of input stops it with a signal, changes its files, and starts it again.
const SCRIPT: &str = r#". scripts/lib.sh; . scripts/lib/secure.sh; . scripts/lib/connect.sh
    trap stop_postgres EXIT
    start_postgres "$1" >&2 && echo "$OTTLA_TEST_POSTGRES" || exit
    while read -r signal files; do
      stop_children "$signal" "$POSTGRES_PID"
      case $files in
        save) cp -a "$1/data" "$1/backup" ;;
        restore) rm -r "$1/data" && cp -a "$1/backup" "$1/data" ;;
      esac || exit
      $POSTGRES_COMMAND >>"$1/log" 2>&1 &
      POSTGRES_PID=$!
      await_server "$POSTGRES_PID" "$1/log" "$POSTGRES_BIN/pg_isready" -d "$OTTLA_TEST_POSTGRES" && echo || exit
    done"#;
const BACK_UP: &str = "INT save";
const RESTORE: &str = "INT restore";
/// An immediate shutdown writes neither a checkpoint nor the slots.
const CRASH: &str = "QUIT";

/// A server that stops when it is dropped.
struct OwnServer {
    settings: postgres::Settings,
    script: Child,
    output: Lines<BufReader<ChildStdout>>,
    _directory: tempfile::TempDir,
}

impl OwnServer {
    fn start() -> Self {
        let (directory, here) = (tempfile::tempdir().unwrap(), std::env::current_dir().unwrap());
        let root = here.ancestors().find(|it| it.join("scripts/lib/connect.sh").exists()).unwrap();
        let mut script = Command::new("bash")
            .args(["-c", SCRIPT, "scripts/lib/connect.sh"])
            .arg(directory.path().join("postgres"))
            .current_dir(root)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = BufReader::new(script.stdout.take().unwrap()).lines();
        let settings = testing::parse(&output.next().unwrap().unwrap());
        Self { settings, script, output, _directory: directory }
    }

    async fn restart(&mut self, how: &str, fixtures: &mut [Fixture]) {
        writeln!(self.script.stdin.as_ref().unwrap(), "{how}").unwrap();
        self.output.next().unwrap().unwrap();
        for db in fixtures {
            db.client = db.session().await;
        }
    }

    /// Writes WAL that no capture receives.
    async fn pad_wal(&self, rows: u32) {
        let client = postgres::connect(&self.settings, &Sandbox::default()).await.unwrap();
        let sql = format!("CREATE TABLE pad AS SELECT generate_series(1, {rows}); DROP TABLE pad");
        client.batch_execute(&sql).await.unwrap();
    }
}

impl Drop for OwnServer {
    fn drop(&mut self) {
        // Waiting closes the script's input.
        let _ = self.script.wait();
    }
}

impl Fixture {
    /// Runs `sql`, and a task until it has caught up or is inside [`LONG`].
    async fn capture(&mut self, sql: &str) -> Vec<Record> {
        self.sql(sql).await;
        if sql != LONG {
            return self.run().await;
        }
        self.set(&[("max.batch.size", "2")]);
        let mut task = self.start().await;
        let records = self.next_records(&mut task).await;
        task.stop().await;
        assert!(self.offsets.values().any(|offset| offset.contains_key("txId")));
        records
    }

    /// The offset's `lsn_commit`, in SQL.
    fn resume_sql(&self) -> String {
        format!("'0/0'::pg_lsn + {}", self.offsets.values().next().unwrap()["lsn_commit"])
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_restored_server_is_detected_after_its_wal_has_passed_the_offset() {
    // What is undone, and what is written after the restore.
    let histories = [
        (UPDATE, ""),
        (UPDATE, "UPDATE t SET v = 'new'"),
        ("", "UPDATE t SET v = 'new'"),
        (LONG, ""),
        ("", ""),
    ];
    let cases = Vec::from_iter(histories.iter().flat_map(|it| [(it, false), (it, true)]));
    let (mut server, mut fixtures) = (OwnServer::start(), Vec::new());
    for (_, is_exact) in &cases {
        let keys = Vec::from_iter(is_exact.then_some(EXACT));
        let mut db = Fixture::on(&server.settings, TABLE, &keys).await;
        db.run().await;
        fixtures.push(db);
    }
    server.restart(BACK_UP, &mut fixtures).await;
    server.pad_wal(10_000).await;
    for (db, ((undone, _), _)) in fixtures.iter_mut().zip(&cases) {
        db.capture(undone).await;
    }
    server.restart(RESTORE, &mut fixtures).await;
    for (db, ((_, written), _)) in fixtures.iter().zip(&cases) {
        db.sql(written).await;
    }
    server.pad_wal(100_000).await;

    for (db, &(history, is_exact)) in fixtures.iter_mut().zip(&cases) {
        let is_passed = format!("SELECT pg_current_wal_lsn() > {}", db.resume_sql());
        assert_eq!(db.sql(&is_passed).await, ["t"]);
        if *history == ("", "") {
            // The copy is still equal to the table.
            assert_eq!(summary(&db.capture("DELETE FROM t").await)[0], "t d {id:1} null");
        } else if is_exact {
            let mut task = db.start().await;
            assert_eq!(db.settle(&mut task, &["held.public.t"]).await, [], "{history:?}");
            task.stop().await;
            db.set(&[("ottla.resync.public.t", "1")]);
            let mut task = db.start().await;
            let records = db.settle(&mut task, &[]).await;
            db.assert_copy(&records, "t").await;
            task.stop().await;
        } else {
            // The first attempt must not move the slot past the evidence.
            for _ in 0..2 {
                assert_fatal(db.try_start().await, "as after a restore");
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_crash_that_moves_the_slot_back_is_no_restore() {
    type Change = fn(&mut Fixture);
    // What is captured before the crash, and what changes before the next start.
    let cases: [(&str, Change); 7] = [
        (UPDATE, |_| {}),
        ("", |_| {}),
        (LONG, |_| {}),
        ("UPDATE t SET v = 'old'; SELECT pg_logical_emit_message(false, 'p', 'm')", |_| {}),
        // As release 0.5.0 and Debezium write it.
        (UPDATE, |db| {
            db.offsets.values_mut().for_each(|offset| drop(offset.remove("ottla_last_commit")));
        }),
        // The stream then has transactions that it lacked before.
        ("INSERT INTO u VALUES (1)", |db| db.set(&[("publication.name", "everything")])),
        ("INSERT INTO u VALUES (1)", |db| db.set(&[("table.include.list", "public.[tu]")])),
    ];
    let sql = format!(
        "{TABLE}; CREATE TABLE u (id int PRIMARY KEY); CREATE PUBLICATION everything FOR ALL TABLES"
    );
    let keys = [("publication.autocreate.mode", "filtered"), ("table.include.list", "public.t")];
    let (mut server, mut fixtures, mut records) = (OwnServer::start(), Vec::new(), Vec::new());
    for _ in cases {
        let mut db = Fixture::on(&server.settings, &sql, &keys).await;
        records.push(db.run().await);
        fixtures.push(db);
    }
    // The server stores a slot once it has passed the creation of the others, and then not for a while.
    for db in &mut fixtures {
        db.run().await;
    }
    for ((db, records), (sql, _)) in fixtures.iter_mut().zip(&mut records).zip(cases) {
        server.pad_wal(100).await;
        records.extend(db.capture(sql).await);
    }
    server.restart(CRASH, &mut fixtures).await;

    for ((db, records), (sql, change)) in fixtures.iter_mut().zip(&mut records).zip(cases) {
        change(db);
        records.extend(db.capture("INSERT INTO t VALUES (10, 'new')").await);
        db.assert_copy(records, "t").await;
        let mut changes = summary(records);
        changes.sort();
        assert!(changes.is_sorted_by(|a, b| a < b), "{sql}: {changes:?}");
    }
}
