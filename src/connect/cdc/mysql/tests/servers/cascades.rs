//! Cascading foreign keys of tables that the capture cannot repair.

use super::*;
use crate::tests::support::{assert_fatal, markers};

const PARENT: &str = "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1), (2)";
const CHILD: &str =
    "CREATE TABLE c (id int PRIMARY KEY, n int); INSERT INTO c VALUES (1, 1), (2, 2)";
const ADD_KEY: &str =
    "ALTER TABLE c ADD CONSTRAINT k FOREIGN KEY (n) REFERENCES p (id) ON DELETE CASCADE";
const ACCEPT: &str = "add drop_cascades to ottla.lossy.modes";

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_cascade_without_a_repair_is_rejected_unless_the_config_accepts_the_loss() {
    for server in testing::servers() {
        for keys in [
            "",
            "ottla.exact.copy=true snapshot.mode=no_data",
            "ottla.exact.copy=true snapshot.include.collection.list=$db.p",
        ] {
            let mut db =
                Fixture::new(&server, &format!("{PARENT}; {CHILD}; {ADD_KEY}"), keys).await;
            let [errors, _] = db.review().await;
            for part in ["ON DELETE CASCADE", "ottla.exact.copy=true", ACCEPT] {
                assert!(errors.contains(part), "{keys}: {errors}");
            }
            assert_fatal(db.try_start().await, ACCEPT);

            db.set("ottla.lossy.modes=drop_cascades");
            assert!(!db.review().await.concat().contains("foreign key"));
            assert_eq!(db.start().await.report().problems(), [].into());

            db.set(&format!("{RETAINED_KEYS}=ottla.lossy.modes"));
            let [errors, warnings] = db.review().await;
            assert!(errors.is_empty() && warnings.contains("ON DELETE CASCADE"), "{errors}");
            let problems = db.start().await.report().problems();
            assert!(problems.contains_key(&format!("cascade.{}.c", db.name)));
        }
        let sql = format!("{PARENT}; {CHILD}; {ADD_KEY}");
        for keys in
            ["ottla.exact.copy=true", "table.include.list=$db.p", "snapshot.mode=initial_only"]
        {
            let db = Fixture::new(&server, &sql, keys).await;
            assert!(!db.review().await.concat().contains("foreign key"), "{keys}");
            assert_eq!(db.start().await.report().problems(), [].into());
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_task_stops_before_it_passes_the_cascades_of_a_new_key() {
    let swap = format!("DROP TABLE c; {CHILD}; {ADD_KEY}; RENAME TABLE c TO d");
    for server in testing::servers() {
        for (script, table) in [
            (format!("{ADD_KEY}; DELETE FROM p WHERE id = 1"), "c"),
            // The catalog no longer shows the key when the task continues.
            (
                format!("{ADD_KEY}; DELETE FROM p WHERE id = 1; ALTER TABLE c DROP FOREIGN KEY k"),
                "c",
            ),
            (format!("{swap}; DELETE FROM p WHERE id = 1"), "d"),
        ] {
            let keys = format!("table.include.list=$db.p,$db.{table}");
            let mut db = Fixture::new(&server, &format!("{PARENT}; {CHILD}"), &keys).await;
            let mut task = db.start().await;
            db.drain(&mut task).await;
            let count = db.records.len();
            db.sql(&script).await;
            assert_fatal(db.try_drain(&mut task).await, ACCEPT);
            drop(task);
            let again = async { db.try_drain(&mut db.try_start().await?).await };
            assert_fatal(again.await, ACCEPT);
            assert_eq!(db.records.len(), count, "{script}");

            db.set("ottla.exact.copy=true");
            db.run().await;
            assert!(markers(&db.records).contains(&format!("{table} end")), "{script}");
            db.assert_copy(table).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn an_exact_copy_accepts_a_key_whose_parent_does_not_exist_yet() {
    for server in testing::servers() {
        // A dump creates its tables in this way.
        let sql = format!("SET foreign_key_checks = 0; {CHILD}; {ADD_KEY}");
        let mut db = Fixture::new(&server, &sql, "ottla.exact.copy=true").await;
        let mut task = db.start().await;
        db.drain(&mut task).await;
        db.sql(&format!("{PARENT}; SET foreign_key_checks = 1; DELETE FROM p WHERE id = 1")).await;
        db.drain(&mut task).await;
        db.assert_copy("c").await;
    }
}
