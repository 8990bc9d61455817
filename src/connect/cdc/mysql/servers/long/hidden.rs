//! Schema changes that move the values of a masked or excluded column to another name.

use std::collections::BTreeSet;

use super::*;
use crate::cdc::hidden::tests::{Model, SCHEMA, SECRET, Step, review};

const KEYS: [&str; 2] = ["column.mask.with.2.chars", "column.exclude.list"];

impl Fixture {
    async fn try_run(&mut self) -> Result<Vec<String>> {
        let mut task = self.try_start().await?;
        let result = self.try_drain(&mut task).await;
        assert!(!format!("{:?}", (&result, task.report(), &self.records)).contains(SECRET));
        result
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_new_name_for_hidden_values_stops_the_task_until_the_config_covers_it() {
    const SWAP: &str = "RENAME TABLE a TO old, c TO a";
    for server in testing::servers() {
        let changes = [
            ("ALTER TABLE a CHANGE card w text".to_owned(), "a"),
            ("ALTER TABLE a CHANGE card note text, CHANGE note card text".to_owned(), "a"),
            ("ALTER TABLE a RENAME TO x, CHANGE card w text; RENAME TABLE x TO d".to_owned(), "d"),
            ("RENAME TABLE a TO d".to_owned(), "d"),
            ("CREATE TABLE __a_new LIKE a".to_owned(), "__a_new"),
            (format!("CREATE TABLE c LIKE a; ALTER TABLE c CHANGE card w text; {SWAP}"), "a"),
            (format!("CREATE TABLE c (id int, note text, w text, card text); {SWAP}"), "a"),
        ];
        for (index, (change, table)) in changes.into_iter().enumerate() {
            // The last change has no trace in a catalog or in DDL that an older offset could use.
            for is_upgrade in [false, true].into_iter().filter(|it| !it || index < 6) {
                let keys = format!("{}=$db.a.card table.exclude.list=$db.[cx]", KEYS[index % 2]);
                let mut db = Fixture::new(&server, SCHEMA, &keys).await;
                db.run().await;
                db.offset().retain(|field, _| !is_upgrade || field != "ottla_columns");
                println!("{change}, upgrade: {is_upgrade}");
                db.sql(&format!("{change}; INSERT INTO {table} VALUES (1, 'n', '{SECRET}', 'p')"))
                    .await;
                if !is_upgrade || index < 5 {
                    db.sql(&format!("RENAME TABLE {table} TO later")).await;
                }
                for _ in 0..2 {
                    assert_fatal(db.try_run().await, "ottla.reviewed.columns");
                }
                db.set(&format!("{}=$db.*.(card|w|note)", KEYS[index % 2]));
                assert_eq!(db.try_run().await.unwrap().len(), 1, "{change}");
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_rename_in_rare_syntax_or_outside_the_binlog_stops_the_task() {
    const UNLOGGED: &str = "SET sql_log_bin = 0; ALTER TABLE a CHANGE card w text; \
                            SET sql_log_bin = 1; CREATE INDEX i ON a (id)";
    for server in testing::servers() {
        for (change, needs_mariadb, is_upgrade) in [
            (UNLOGGED, false, false),
            (UNLOGGED, false, true),
            ("ALTER TABLE a /*/ x */ RENAME COLUMN card TO w", false, false),
            ("ALTER TABLE a CHANGE a.card a.w text", true, false),
            ("ALTER TABLE a CHANGE card a.w text", true, false),
            ("SET sql_mode = MSSQL; ALTER TABLE a CHANGE [card] [w] text", true, false),
        ] {
            let mut db = Fixture::new(&server, SCHEMA, &format!("{}=$db.a.card", KEYS[0])).await;
            if needs_mariadb && !db.is_mariadb() {
                continue;
            }
            db.run().await;
            db.offset().retain(|field, _| !is_upgrade || field != "ottla_columns");
            db.run().await;
            db.sql(&format!("{change}; UPDATE a SET p = ''")).await;
            assert_fatal(db.try_run().await, "a.w");
            assert!(db.review().await[1].contains("a reset of the offsets can publish"));
            db.offsets.clear();
            assert_fatal(db.try_run().await, "lacks the column");
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn harmless_schema_changes_do_not_stop_the_task() {
    for server in testing::servers() {
        let sql = format!("{SCHEMA}; CREATE TABLE open (id int PRIMARY KEY, card text)");
        let keys = "column.exclude.list=$db.a.card table.exclude.list=$db._.* include.query=true";
        let mut db = Fixture::new(&server, &sql, keys).await;
        assert!(db.review().await[1].contains("include.query has no effect"));
        db.run().await;
        if !db.is_mariadb() {
            db.sql("SET binlog_rows_query_log_events = ON").await;
        }
        db.sql(&format!(
            "CREATE TABLE c (id int, note text, price text, p text); INSERT INTO c (id) VALUES (1); \
             CREATE TABLE IF NOT EXISTS open (id int); ALTER TABLE open ADD n int FIRST; \
             INSERT INTO open (id) VALUES (1); \
             ALTER TABLE a ADD n int AFTER id, RENAME COLUMN note TO text, DROP p; \
             INSERT INTO a (id, card) VALUES (1, '{SECRET}'); \
             CREATE TABLE _a_new LIKE a; ALTER TABLE _a_new ADD m int; \
             RENAME TABLE a TO _a_old, _a_new TO a; INSERT INTO a (id) VALUES (2); \
             ALTER TABLE a DROP card, ADD k int; INSERT INTO a (id) VALUES (3)"
        ))
        .await;
        assert_eq!(db.try_run().await.unwrap().len(), 5);
        db.sql("ALTER TABLE b ADD card text; INSERT INTO b (id) VALUES (1)").await;
        assert_fatal(db.try_run().await, "b.card");
        db.set("ottla.reviewed.columns=$db.b.card");
        assert_eq!(db.try_run().await.unwrap().len(), 1);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn the_failed_snapshot_of_an_added_table_is_a_problem_until_a_later_task_takes_it() {
    for server in testing::servers() {
        let sql = format!("{SCHEMA}; CREATE TABLE c (id int KEY, card text) SELECT 1 id, 'x' card");
        let keys = "table.include.list=$db.a column.exclude.list=$db.a.card";
        let mut db = Fixture::new(&server, &sql, keys).await;
        db.run().await;
        db.set("table.include.list=$db.[ac] ottla.reviewed.columns=$db.c");
        for _ in 0..2 {
            let mut task = db.start().await;
            // The stored offset is at the end, so a slow first poll would end the drain.
            db.offsets.clear();
            assert_eq!(db.drain(&mut task).await, [""; 0]);
            assert!(task.report().problems()["signal_failed"].contains("c.card"));
            // The stored form, which later releases must read.
            assert!(db.offset()["ottla_signals"].as_str().unwrap().contains(r#""retries":[{"#));
        }
        db.set("ottla.reviewed.columns=$db.c,$db.c.card");
        let mut task = db.start().await;
        db.offsets.clear();
        assert_eq!(db.drain(&mut task).await.len(), 1);
        assert_eq!(problems(&task), [""; 0]);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_snapshot_does_not_publish_a_renamed_column() {
    for like in testing::servers() {
        let server = OwnServer::start(&like, &[]).await;
        let sql = format!("{SCHEMA}; CREATE TABLE s (id int PRIMARY KEY, type text, data text)");
        let keys = "column.exclude.list=$db.a.card signal.data.collection=$db.s \
                    snapshot.mode=when_needed";
        let mut db = Fixture::new(&server.settings, &sql, keys).await;
        let mut task = db.start().await;
        db.drain(&mut task).await;
        for (id, (change, option, expected)) in [
            ("", r#""surrogate-key": "card""#, "the offset would have"),
            ("ALTER TABLE a CHANGE card w text", r#""type": "incremental""#, "a.w"),
            ("", r#""type": "blocking""#, "a.w"),
        ]
        .into_iter()
        .enumerate()
        {
            db.sql(change).await;
            let data = format!(r#"{{"data-collections": ["$db.a"], {option}}}"#);
            db.sql(&format!("INSERT INTO s VALUES ({id}, 'execute-snapshot', '{data}')")).await;
            db.drain(&mut task).await;
            let problem = &task.report().problems()["signal_failed"];
            assert!(problem.contains(expected), "{option}: {problem}");
        }
        drop(task);
        // The stream skips from the row without metadata to a snapshot, and misses the DDL.
        db.sql(
            "SET GLOBAL binlog_row_metadata = MINIMAL; INSERT INTO b VALUES (1, ''); \
             SET GLOBAL binlog_row_metadata = FULL; ALTER TABLE a RENAME TO d, CHANGE w v text",
        )
        .await;
        db.set("column.exclude.list=$db.a.card,$db.a.w,$db.a.note");
        assert_fatal(db.try_run().await, "d.v");
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn generated_schema_changes_never_publish_a_hidden_value() {
    for server in testing::servers() {
        let (mut stops, mut records) = (0, 0);
        for seed in 0..8 {
            let key = KEYS[seed % 2];
            let keys = format!("{key}=$db.a.card table.exclude.list=$db.x.");
            let mut db = Fixture::new(&server, SCHEMA, &keys).await;
            db.set("include.query=true include.schema.changes=true");
            db.set("schema.history.internal.store.only.captured.databases.ddl=true");
            db.run().await;
            let (mut model, mut secrets) = (Model::new(seed as u64, true), BTreeSet::new());
            let mut lists = [BTreeSet::from(["a.card".to_owned()]), BTreeSet::new()];
            for number in 1..=40 {
                let (step, sql) = model.step();
                println!("seed {seed}: {step:?}");
                db.sql(&sql).await;
                secrets.extend(model.secrets());
                if !matches!(step, Step::Restart) && number < 40 {
                    continue;
                }
                loop {
                    for (key, list) in [key, "ottla.reviewed.columns"].iter().zip(&lists) {
                        let list = Vec::from_iter(list.iter().map(|it| format!("$db.{it}")));
                        db.set(&format!("{key}={}", list.join(",")));
                    }
                    let Err(error) = db.try_run().await else { break };
                    review(&error, &format!("{}.", db.name), &secrets, &mut lists);
                    stops += 1;
                }
                lists[1].clear();
            }
            records += db.records.len();
        }
        assert!(stops > 0 && records > 100, "{stops} stops, {records} records");
    }
}
