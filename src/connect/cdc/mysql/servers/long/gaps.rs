//! Changes to tables and configs after which the records would differ from the database.

use super::*;

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn replacing_a_column_a_key_or_a_table_is_a_gap() {
    for server in testing::servers() {
        for (steps, gap) in [
            (["ALTER TABLE a DROP n, ADD n int", ""], "a.*"),
            (["ALTER TABLE a DROP n", "ALTER TABLE a ADD N int"], "a.*"),
            (["DROP INDEX `PRIMARY` ON a", ""], "a"),
            (["CREATE TABLE b LIKE a", "RENAME TABLE a TO c, b TO a"], "a"),
            (["CREATE TABLE _a_gho LIKE a", "RENAME TABLE a TO _a_del, _a_gho TO a"], "a.*"),
        ] {
            let mut db = Fixture::new(&server, TABLE, "table.include.list=$db.a").await;
            db.run().await;
            for sql in steps {
                db.sql(sql).await;
                db.run().await;
            }
            assert_eq!(
                problems(&db.start().await)[0],
                format!("gap.{}.{gap}", db.name),
                "{steps:?}"
            );
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_table_that_was_excluded_for_a_while_has_a_gap() {
    for server in testing::servers() {
        let mut db = Fixture::new(&server, TABLE, "").await;
        for excluded in ["b", "a", "b"] {
            db.set(&format!("table.exclude.list=$db.{excluded}"));
            db.run().await;
        }
        assert_eq!(problems(&db.start().await), [format!("gap.{}.a", db.name)]);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn renaming_a_masked_or_excluded_column_stops_the_task_before_its_values() {
    for server in testing::servers() {
        for key in ["column.mask.with.2.chars", "column.exclude.list"] {
            let sql = "CREATE TABLE a (id int PRIMARY KEY, v text)";
            let mut db = Fixture::new(&server, sql, &format!("{key}=$db.a.v")).await;
            db.run().await;
            db.sql("ALTER TABLE a RENAME COLUMN v TO w; INSERT INTO a VALUES (1, 'secret')").await;
            for _ in 0..2 {
                assert_fatal(db.try_drain(&mut db.start().await).await, "was renamed");
            }
            db.set(&format!("{key}=$db.a.[vw]"));
            assert!(matches!(&db.run().await[..], [record] if !record.contains("secret")));
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn validation_warns_of_patterns_that_leave_changes_out() {
    for server in testing::servers() {
        let keys = "table.include.list=$db.a,$db.typo gtid.source.includes=1-1-1";
        let [_, warnings] = Fixture::new(&server, TABLE, keys).await.review().await;
        assert!(
            warnings.contains("typo' captures no") && warnings.contains("skipped"),
            "{warnings}"
        );
    }
}
