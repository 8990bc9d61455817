//! The repairs and the held tables of an exact copy.

use super::*;
use crate::tests::support::markers;

const EXACT: &str = "ottla.exact.copy=true";
const TABLES: &str = "CREATE TABLE a (id int PRIMARY KEY, n int NOT NULL) PARTITION BY RANGE (id) \
    (PARTITION p VALUES LESS THAN (10), PARTITION q VALUES LESS THAN MAXVALUE); \
    CREATE TABLE b (id int PRIMARY KEY, n int NOT NULL); \
    INSERT INTO a VALUES (1, 1), (11, 1); INSERT INTO b VALUES (1, 1)";

impl Fixture {
    /// The problems without the database's name, as a new task has them.
    async fn problems(&self) -> Vec<String> {
        let keys = self.start().await.report().problems().into_keys();
        keys.map(|key| key.replace(&format!("{}.", self.name), "")).collect()
    }

    /// Commits batches until the task has written another `Begin` marker.
    async fn await_begin(&mut self, task: &mut Task) {
        let start = self.records.len();
        for _ in 0..MAX_POLLS {
            self.poll(task).await.unwrap();
            if !markers(&self.records[start..]).is_empty() {
                return;
            }
        }
        panic!("there is no marker: {:?}", task.report());
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_gap_in_the_same_table_is_repaired_and_leaves_no_problem() {
    for server in testing::servers() {
        for script in [
            "ALTER TABLE a DROP PARTITION p",
            "ALTER TABLE a TRUNCATE PARTITION p, q",
            "ALTER TABLE a MODIFY id bigint; UPDATE a SET n = 2",
            "CREATE TABLE _a_gho LIKE a; INSERT INTO _a_gho VALUES (11, 1); \
             RENAME TABLE a TO _a_del, _a_gho TO a; DROP TABLE _a_del",
        ] {
            let mut db = Fixture::new(&server, TABLES, EXACT).await;
            db.run().await;
            db.sql(script).await;
            db.run().await;
            assert_eq!(markers(&db.records), ["a begin", "a end"], "{script}");
            db.assert_copy("a").await;
            assert_eq!(db.problems().await, [""; 0], "{script}");
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_rejected_row_of_a_snapshot_is_followed_only_by_a_repair() {
    for server in testing::servers() {
        let sql = format!("{TABLES}; INSERT INTO a VALUES (2, 1), (3, 1), (4, 1)");
        let mut db = Fixture::new(&server, &sql, &format!("{EXACT} max.batch.size=1")).await;
        let outputs = OutputTopics::default();
        let mut task = db.start_with(&outputs).await;
        while !db.poll(&mut task).await.unwrap() {}
        let topic = db.records.pop().unwrap().topic;
        assert!(topic.ends_with(".a") && db.records.is_empty());
        outputs.reject(topic.clone(), Error::data("incompatible"));
        let batch = task.poll().await.unwrap();
        assert_eq!((batch.withheld, batch.records), (vec![topic], Vec::new()));
        assert!(batch.offsets.values().any(|offset| offset.contains_key("ottla_repairs")));
        task.committed(&batch.offsets).await.unwrap();

        db.sql("DELETE FROM a WHERE id = 11; UPDATE b SET n = 2").await;
        db.await_begin(&mut task).await;
        db.drain(&mut task).await;
        let mut before_repair = db.records.iter().take_while(|record| record.marker().is_none());
        assert!(before_repair.all(|record| record.topic.ends_with(".b")));
        db.assert_copy("a").await;
        db.assert_copy("b").await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_repair_waits_for_no_lock_on_another_table() {
    for server in testing::servers() {
        let mut db = Fixture::new(&server, TABLES, EXACT).await;
        db.run().await;
        db.sql("ALTER TABLE a DROP PARTITION p").await;
        let mut task = db.start().await;
        let mut writer = db.session().await;
        writer.execute("LOCK TABLES b WRITE").await.unwrap();
        db.await_begin(&mut task).await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn other_tables_stream_during_a_repair_and_an_interrupted_one_starts_again() {
    for server in testing::servers() {
        let rows = Vec::from_iter((20..2000).map(|id| format!("({id}, 0)"))).join(",");
        let sql = format!("{TABLES}; INSERT INTO a VALUES {rows}");
        let mut db = Fixture::new(&server, &sql, EXACT).await;
        db.run().await;
        db.set("max.batch.size=2");
        db.sql("ALTER TABLE a DROP PARTITION p").await;
        let mut task = db.start().await;
        db.await_begin(&mut task).await;
        db.sql("DELETE FROM a WHERE id = 11; UPDATE b SET n = 2").await;
        while db.records.last().is_some_and(|record| record.topic.ends_with(".a")) {
            db.poll(&mut task).await.unwrap();
            assert_eq!(markers(&db.records), ["a begin"]);
        }
        assert!(db.offset().contains_key("ottla_gap.*"));
        drop(task);

        db.set("max.batch.size=100");
        let mut task = db.start().await;
        db.await_begin(&mut task).await;
        // These changes exceed the spool.
        db.sql("UPDATE a SET n = 3 WHERE id < 500").await;
        let lines = db.drain(&mut task).await;
        assert!(lines.iter().take_while(|it| *it != "a end").all(|it| it.starts_with("a r")));
        assert_eq!(markers(&db.records), ["a begin", "a begin", "a end"]);
        db.assert_copy("a").await;
        assert_eq!(db.problems().await, [""; 0]);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_replaced_table_is_held_until_a_resync() {
    for server in testing::servers() {
        for script in [
            "DROP TABLE b; CREATE TABLE b (id int PRIMARY KEY, n int)",
            "CREATE TABLE c LIKE b; RENAME TABLE b TO d, c TO b; DROP TABLE d",
        ] {
            let mut db = Fixture::new(&server, TABLES, EXACT).await;
            db.run().await;
            db.sql(&format!("{script}; INSERT INTO b VALUES (2, 2); INSERT INTO a VALUES (2, 2)"))
                .await;
            assert_eq!(db.run().await, ["a c {id:2} {id:2,n:2}"], "{script}");
            assert_eq!(db.problems().await, ["held.b"]);
            db.set("ottla.resync.$db.b=1");
            assert_eq!(db.run().await, ["b begin", "b r {id:2} {id:2,n:2}", "b end"]);
            db.sql("INSERT INTO b VALUES (3, 3)").await;
            assert_eq!(db.run().await, ["b c {id:3} {id:3,n:3}"]);
            assert_eq!(db.problems().await, [""; 0]);
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_lost_binlog_is_repaired_on_the_same_server_and_held_on_another() {
    for server in testing::servers() {
        for is_same in [true, false] {
            let mut db = Fixture::new(&server, TABLES, EXACT).await;
            db.set("gtid.ignore.on.recovery=true");
            db.run().await;
            db.sql("DELETE FROM a WHERE id = 1").await;
            db.offset().insert("file".to_owned(), "purged.000001".into());
            if !is_same {
                db.offset().insert("ottla_server".to_owned(), "other".into());
            }
            let lines = db.run().await;
            if is_same {
                db.assert_copy("a").await;
                assert_eq!(db.problems().await, [""; 0]);
            } else {
                assert_eq!(lines, [""; 0]);
                assert_eq!(db.problems().await, ["held.a", "held.b"]);
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_missing_key_a_bad_row_or_a_review_stops_only_its_table() {
    for server in testing::servers() {
        for (keys, script, remedy) in [
            ("", "CREATE TABLE c (id int, n int)", "ALTER TABLE c ADD PRIMARY KEY (id)"),
            (
                "",
                "SET sql_mode = ''; CREATE TABLE c (id int PRIMARY KEY, n int, d date); \
                 INSERT INTO c VALUES (9, 9, '0000-00-00')",
                "DELETE FROM c WHERE id = 9",
            ),
            ("column.exclude.list=$db.b.n", "CREATE TABLE c (id int PRIMARY KEY, n int)", ""),
        ] {
            let mut db = Fixture::new(&server, TABLES, &format!("{EXACT} {keys}")).await;
            db.run().await;
            db.sql(script).await;
            db.sql("INSERT INTO c (id, n) VALUES (1, 1); INSERT INTO a VALUES (2, 2)").await;
            assert_eq!(db.run().await, ["a c {id:2} {id:2,n:2}"], "{script}");
            assert_eq!(db.problems().await, ["repair.c"]);
            db.sql(remedy).await;
            db.reports.approve();
            db.run().await;
            db.assert_copy("c").await;
            assert_eq!(db.problems().await, [""; 0], "{script}");
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_row_without_all_columns_is_a_gap_of_only_its_table() {
    for server in testing::servers() {
        let mut db = Fixture::new(&server, TABLES, EXACT).await;
        db.run().await;
        db.sql(
            "SET binlog_row_image = MINIMAL; UPDATE b SET n = 2; SET binlog_row_image = FULL; \
             INSERT INTO b VALUES (2, 2); INSERT INTO a VALUES (2, 2)",
        )
        .await;
        let mut task = db.start().await;
        db.await_begin(&mut task).await;
        db.drain(&mut task).await;
        drop(task);
        db.assert_copy("a").await;
        assert_eq!(markers(&db.records), ["b begin", "b end"]);
        db.assert_copy("b").await;
        assert_eq!(db.problems().await, [""; 0]);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn an_online_swap_with_an_empty_table_is_held_only_if_the_copy_has_rows() {
    for server in testing::servers() {
        let sql = format!("{TABLES}; CREATE TABLE e LIKE b");
        let mut db = Fixture::new(&server, &sql, EXACT).await;
        db.run().await;
        for t in ["b", "e"] {
            let swap =
                format!("RENAME TABLE {t} TO _{t}_old, _{t}_new TO {t}; DROP TABLE _{t}_old");
            db.sql(&format!("CREATE TABLE _{t}_new LIKE {t}; {swap}")).await;
        }
        assert_eq!(db.run().await, ["e begin", "e end"]);
        assert_eq!(db.problems().await, ["held.b"]);
    }
}

/// Only `c` and `s` are captured.
const FAMILY: &str = "CREATE TABLE g (id int PRIMARY KEY, n int); \
    CREATE TABLE p (id int PRIMARY KEY, n int, g int, \
      FOREIGN KEY (g) REFERENCES g (id) ON DELETE CASCADE ON UPDATE CASCADE); \
    CREATE TABLE c (id int PRIMARY KEY, n int COMMENT 'FOREIGN KEY (', \
      CONSTRAINT k FOREIGN KEY (n) REFERENCES p (id) ON DELETE CASCADE ON UPDATE CASCADE); \
    CREATE TABLE s (id int PRIMARY KEY, n int, up int, \
      FOREIGN KEY (up) REFERENCES s (id) ON DELETE CASCADE); \
    INSERT INTO g VALUES (1, 0), (2, 0); INSERT INTO p VALUES (1, 0, 1), (2, 0, 2); \
    INSERT INTO c VALUES (1, 1), (2, 2); INSERT INTO s VALUES (1, 0, NULL), (2, 0, 1), (3, 0, NULL)";
const CHILDREN: &str = "ottla.exact.copy=true table.include.list=$db.c,$db.s";

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_table_is_repaired_only_if_a_foreign_key_may_have_changed_it() {
    for server in testing::servers() {
        for (script, repaired) in [
            ("UPDATE p SET n = 1; UPDATE g SET id = 3 WHERE id = 1; UPDATE s SET n = 1", None),
            ("INSERT INTO p VALUES (3, 0, 1); DELETE FROM c WHERE id = 1", None),
            ("DELETE FROM p WHERE id = 1", Some("c")),
            ("REPLACE INTO p VALUES (1, 1, 1)", Some("c")),
            ("UPDATE p SET id = 3 WHERE id = 1", Some("c")),
            ("SET binlog_row_image = MINIMAL; UPDATE p SET id = 3 WHERE id = 1", Some("c")),
            ("DELETE FROM g WHERE id = 1", Some("c")),
            ("DELETE FROM s WHERE id = 1", Some("s")),
            ("DELETE FROM p WHERE id = 1; ALTER TABLE c DROP FOREIGN KEY k", Some("c")),
            ("DELETE FROM g WHERE id = 1; RENAME TABLE g TO h", Some("c")),
            (
                "UPDATE s SET n = 2; INSERT INTO g VALUES (3, 0); UPDATE s SET n = 3 WHERE id = 3; \
                 ALTER TABLE s ADD CONSTRAINT j FOREIGN KEY (n) REFERENCES g (id) ON UPDATE SET NULL; \
                 UPDATE g SET id = 4 WHERE id = 3; ALTER TABLE s DROP FOREIGN KEY j; \
                 UPDATE s SET n = 0 WHERE id = 1",
                Some("s"),
            ),
        ] {
            let mut db = Fixture::new(&server, FAMILY, CHILDREN).await;
            db.run().await;
            db.sql(script).await;
            db.run().await;
            let expected =
                repaired.iter().flat_map(|it| [format!("{it} begin"), format!("{it} end")]);
            assert_eq!(markers(&db.records), Vec::from_iter(expected), "{script}");
            db.assert_copy("c").await;
            db.assert_copy("s").await;
            assert_eq!(db.problems().await, [""; 0], "{script}");
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_running_task_follows_a_new_foreign_key_between_uncaptured_tables() {
    for server in testing::servers() {
        let sql =
            format!("{FAMILY}; CREATE TABLE top (id int PRIMARY KEY); INSERT INTO top VALUES (0)");
        let mut db = Fixture::new(&server, &sql, CHILDREN).await;
        let mut task = db.start().await;
        db.drain(&mut task).await;
        let stored = db.offset()["ottla_cascades"].clone();
        db.sql("ALTER TABLE g ADD FOREIGN KEY (n) REFERENCES top (id) ON DELETE CASCADE").await;
        for _ in 0..MAX_POLLS {
            if db.offset()["ottla_cascades"] == stored {
                db.poll(&mut task).await.unwrap();
            }
        }
        db.drain(&mut task).await;
        db.sql("DELETE FROM top").await;
        db.drain(&mut task).await;
        db.assert_copy("c").await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_repair_corrects_the_cascades_that_an_earlier_release_has_missed() {
    for server in testing::servers() {
        let mut db =
            Fixture::new(&server, FAMILY, "ottla.exact.copy=true table.include.list=$db.c").await;
        db.run().await;
        db.offset().remove("ottla_cascades");
        db.run().await;
        db.run().await;
        assert_eq!(markers(&db.records), ["c begin", "c end"]);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_withheld_table_is_repaired_under_its_new_name() {
    for server in testing::servers() {
        let mut db = Fixture::new(&server, TABLES, EXACT).await;
        let mut task = db.start().await;
        db.drain(&mut task).await;
        db.sql("CREATE TABLE c (id int, n int); INSERT INTO c VALUES (1, 1)").await;
        db.drain(&mut task).await;
        db.sql("RENAME TABLE c TO d; ALTER TABLE d ADD PRIMARY KEY (id)").await;
        db.drain(&mut task).await;
        db.assert_copy("d").await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_new_table_with_the_topic_of_another_is_held_alone() {
    for server in testing::servers() {
        let sql = format!("{TABLES}; CREATE TABLE `ö` LIKE b");
        let mut db = Fixture::new(&server, &sql, EXACT).await;
        db.run().await;
        db.sql(
            "CREATE TABLE `ä` LIKE b; INSERT INTO `ä` VALUES (1, 1); INSERT INTO `ö` VALUES (2, 2)",
        )
        .await;
        assert_eq!(db.run().await, ["_ c {id:2} {id:2,n:2}"]);
        assert_eq!(db.problems().await, ["held.ä"]);

        db.set("ottla.resync.$db.ä=1 ottla.resync.$db.ö=1");
        assert_eq!(db.run().await, ["_ begin", "_ r {id:2} {id:2,n:2}", "_ end"]);
        db.sql("RENAME TABLE `ä` TO c").await;
        db.run().await;
        db.assert_copy("c").await;
        assert_eq!(db.problems().await, [""; 0]);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_lost_binlog_holds_each_table_that_may_be_newer_than_the_offset() {
    for server in testing::servers() {
        let mut db = Fixture::new(&server, TABLES, EXACT).await;
        db.set("gtid.ignore.on.recovery=true");
        let mut task = db.start().await;
        while db.offsets.is_empty() {
            db.poll(&mut task).await.unwrap();
        }
        // No transaction was streamed yet.
        assert!(db.offset().contains_key("ts_sec"));
        db.drain(&mut task).await;
        drop(task);

        db.offset().remove("ts_sec");
        db.offset().insert("file".to_owned(), "purged.000001".into());
        assert_eq!(db.run().await, [""; 0]);
        assert_eq!(db.problems().await, ["held.a", "held.b"]);
    }
}
