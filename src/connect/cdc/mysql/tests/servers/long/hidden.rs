//! Schema changes that move the values of a masked or excluded column to another name.

use std::collections::BTreeSet;

use super::*;
use crate::pins::tests::{Model, REVIEW, SCHEMA, SECRET, Step, review};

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
async fn a_new_name_for_hidden_values_stops_the_task_until_it_is_approved() {
    const SWAP: &str = "RENAME TABLE a TO old, c TO a";
    for server in testing::servers() {
        let changes = [
            ("ALTER TABLE a CHANGE card w text".to_owned(), "a"),
            ("ALTER TABLE a CHANGE card note text, CHANGE note card text".to_owned(), "a"),
            ("ALTER TABLE a RENAME TO x, CHANGE card w text; RENAME TABLE x TO d".to_owned(), "d"),
            (
                "ALTER TABLE a DROP note, CHANGE card note text AFTER id, ADD card text AFTER note"
                    .to_owned(),
                "a",
            ),
            ("RENAME TABLE a TO d".to_owned(), "d"),
            ("CREATE TABLE __a_new LIKE a".to_owned(), "__a_new"),
            (format!("CREATE TABLE c LIKE a; ALTER TABLE c CHANGE card w text; {SWAP}"), "a"),
            (format!("CREATE TABLE c (id int, note text, w text, card text); {SWAP}"), "a"),
        ];
        for (index, (change, table)) in changes.into_iter().enumerate() {
            let keys = format!("{}=$db.a.card table.exclude.list=$db.[cx]", KEYS[index % 2]);
            let mut db = Fixture::new(&server, SCHEMA, &keys).await;
            db.run().await;
            println!("{change}");
            db.sql(&format!("{change}; INSERT INTO {table} VALUES (1, 'n', '{SECRET}', 'p')"))
                .await;
            db.sql(&format!("RENAME TABLE {table} TO later")).await;
            assert_fatal(db.try_run().await, REVIEW);
            db.set(&format!("{}=$db.*.(card|w|note)", KEYS[index % 2]));
            assert_fatal(db.try_run().await, REVIEW);
            db.reports.approve();
            assert_eq!(db.try_run().await.unwrap().len(), 1, "{change}");
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_rename_in_rare_syntax_or_outside_the_binlog_stops_the_task() {
    let unlogged =
        |change| format!("SET sql_log_bin = 0; ALTER TABLE a {change}; SET sql_log_bin = 1");
    for server in testing::servers() {
        for (change, needs_mariadb) in [
            (&*unlogged("CHANGE card w text"), false),
            // The pin remains a prefix of the columns.
            (&unlogged("CHANGE card w text AFTER p, ADD card text AFTER note"), false),
            (&unlogged("DROP note, CHANGE card note text"), false),
            ("ALTER TABLE a /*/ x */ RENAME COLUMN card TO w", false),
            ("ALTER TABLE a CHANGE a.card a.w text", true),
            ("ALTER TABLE a CHANGE card a.w text", true),
            ("SET sql_mode = MSSQL; ALTER TABLE a CHANGE [card] [w] text", true),
        ] {
            let mut db = Fixture::new(&server, SCHEMA, &format!("{}=$db.a.card", KEYS[0])).await;
            if needs_mariadb && !db.is_mariadb() {
                continue;
            }
            db.run().await;
            db.sql(&format!("{change}; UPDATE a SET p = ''")).await;
            assert_fatal(db.try_run().await, REVIEW);
            db.offsets.clear();
            assert_fatal(db.try_run().await, REVIEW);
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn an_appended_column_joins_the_pin_and_a_logged_drop_needs_a_review() {
    for server in testing::servers() {
        let keys = "column.exclude.list=$db.a.card include.query=true";
        let mut db = Fixture::new(&server, SCHEMA, keys).await;
        assert!(db.review().await[1].contains("include.query has no effect"));
        db.run().await;
        db.sql("CREATE TABLE IF NOT EXISTS a (id int); ALTER TABLE a ADD n int").await;
        db.try_run().await.unwrap();
        db.sql(&format!("INSERT INTO a (id, card, n) VALUES (1, '{SECRET}', 1)")).await;
        assert_eq!(db.try_run().await.unwrap(), ["a c {id:1} {id:1,n:1,note:null,p:null}"]);
        db.sql("ALTER TABLE a DROP n; ALTER TABLE a ADD n int; INSERT INTO a (id) VALUES (2)")
            .await;
        assert_fatal(db.try_run().await, "has lost its column n");
        db.reports.approve();
        assert_eq!(db.try_run().await.unwrap().len(), 1);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_mask_without_effect_and_a_hidden_key_are_errors() {
    let schema = "CREATE TABLE a (id varchar(30) PRIMARY KEY, n int, code varchar(4), card text); \
                  INSERT INTO a VALUES ('s3cret', 1, '', '')";
    for server in testing::servers() {
        for (keys, expected) in [
            ("column.mask.with.2.chars=$db.a.cart", "hides no column"),
            (
                "column.mask.with.2.chars=$db.a.card column.truncate.to.9.chars=$db.a.card",
                "hides no column",
            ),
            ("column.truncate.to.1.chars=$db.a.n", "neither text nor binary"),
            ("column.truncate.to.4.chars=$db.a.code", "hides nothing"),
            ("column.mask.hash.SHA-256.with.salt.s=$db.a.id", "message.key.columns"),
            ("column.exclude.list=$db.a.id", "message.key.columns"),
        ] {
            let mut db = Fixture::new(&server, schema, keys).await;
            assert!(db.review().await[0].contains(expected), "{keys}");
            assert_fatal(db.try_run().await, expected);
        }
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
        db.set("table.include.list=$db.[ac]");
        for _ in 0..2 {
            let mut task = db.start().await;
            // The stored offset is at the end, so a slow first poll would end the drain.
            db.offsets.clear();
            assert_eq!(db.drain(&mut task).await, [""; 0]);
            assert!(task.report().problems()["signal_failed"].contains(".c is new"));
            // The stored form, which later releases must read.
            assert!(db.offset()["ottla_signals"].as_str().unwrap().contains(r#""retries":[{"#));
        }
        db.reports.approve();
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
            ("ALTER TABLE a CHANGE card w text", r#""type": "incremental""#, "card renamed to w"),
            ("", r#""type": "blocking""#, "card renamed to w"),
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
        db.set("column.exclude.list=$db.[ad].(card|w|note)");
        assert_fatal(db.try_run().await, ".d is new");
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
            let schema = format!("{SCHEMA}; CREATE TABLE x0 (kept text)");
            let mut db = Fixture::new(&server, &schema, &keys).await;
            db.set("include.query=true include.schema.changes=true");
            db.set("schema.history.internal.store.only.captured.databases.ddl=true");
            db.run().await;
            let (mut model, mut secrets) = (Model::new(seed as u64, true), BTreeSet::new());
            let mut hidden = BTreeSet::from(["a.card", "x0.kept"].map(str::to_owned));
            for number in 1..=40 {
                let (step, sql) = model.step();
                println!("seed {seed}: {step:?}");
                db.sql(&sql).await;
                secrets.extend(model.secrets());
                if !matches!(step, Step::Restart) && number < 40 {
                    continue;
                }
                loop {
                    let names = Vec::from_iter(hidden.iter().map(String::as_str)).join("|");
                    db.set(&format!("{key}=$db.({names})"));
                    let Err(error) = db.try_run().await else { break };
                    assert_fatal::<()>(Err(error), REVIEW);
                    review(&db.reports, &secrets, &mut hidden);
                    stops += 1;
                    assert!(stops < 400, "an approval does not let the task continue");
                }
            }
            records += db.records.len();
        }
        assert!(stops > 0 && records > 100, "{stops} stops, {records} records");
    }
}
