//! Changes to tables and configs after which the records would differ from the database.

use super::*;

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn replacing_a_column_a_key_or_a_table_is_a_gap() {
    for server in testing::servers() {
        for (steps, gap) in [
            (["ALTER TABLE a DROP n, ADD n int", ""], "a.*"),
            (["ALTER TABLE a ADD n int, DROP n", ""], "a.*"),
            (["ALTER TABLE a DROP n", "ALTER TABLE a ADD N int"], "a.*"),
            (["DROP INDEX `PRIMARY` ON a", ""], "a"),
            (["CREATE TABLE b LIKE a", "RENAME TABLE a TO c, b TO a"], "a"),
            (["CREATE TABLE _a_gho LIKE a", "RENAME TABLE a TO _a_del, _a_gho TO a"], "a"),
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

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn records_with_another_key_are_a_gap_that_no_snapshot_closes() {
    for server in testing::servers() {
        for (key, change, is_gap) in [
            ("int PRIMARY KEY", "RENAME COLUMN id TO other", true),
            ("varchar(9) PRIMARY KEY", "MODIFY id int", true),
            ("decimal(9,1) PRIMARY KEY", "MODIFY id decimal(10,2)", true),
            ("datetime(3) PRIMARY KEY", "MODIFY id datetime", true),
            ("int NOT NULL UNIQUE", "DROP INDEX id, ADD UNIQUE (n)", true),
            ("int NOT NULL", "ADD UNIQUE (id)", true),
            ("int PRIMARY KEY", "MODIFY id bigint, ADD UNIQUE (n)", false),
            ("varchar(9) PRIMARY KEY", "MODIFY id varchar(20)", false),
            ("datetime(3) PRIMARY KEY", "MODIFY n bigint", false),
        ] {
            let sql = format!(
                "CREATE TABLE a (id {key}, n int NOT NULL); INSERT INTO a VALUES (20240101, 1)"
            );
            let mut db = Fixture::new(&server, &sql, "").await;
            db.run().await;
            db.sql(&format!("ALTER TABLE a {change}; UPDATE a SET n = 2")).await;
            db.run().await;
            let found = problems(&db.start().await);
            assert_eq!(found.contains(&format!("gap.{}.a", db.name)), is_gap, "{key}: {change}");
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn the_snapshot_and_the_stream_use_the_first_unique_key_without_nulls() {
    for server in testing::servers() {
        for (columns, key) in [
            ("u varchar(9), UNIQUE (n, u)", "null"),
            ("u varchar(900) NOT NULL, UNIQUE (u(100))", "{u:x}"),
            ("u varchar(900) NOT NULL, UNIQUE (u(100)), UNIQUE (n)", "{n:1}"),
            ("u varchar(900) NOT NULL, m int, UNIQUE (m), UNIQUE (u(100))", "{u:x}"),
            ("u text NOT NULL, UNIQUE (u)", "{u:x}"),
            ("u text, v int AS (n) VIRTUAL NOT NULL, UNIQUE (v)", "{v:1}"),
        ] {
            let mut db = Fixture::new(&server, "", "").await;
            // Only MariaDB has a key on a whole text, and only MySQL a required virtual column.
            if columns.contains(if db.is_mariadb() { "VIRTUAL" } else { "text NOT NULL" }) {
                continue;
            }
            db.sql(&format!(
                "CREATE TABLE a (n int NOT NULL, {columns}); INSERT INTO a (n, u) VALUES (1, 'x')"
            ))
            .await;
            let mut records = db.run().await;
            db.sql("DELETE FROM a").await;
            records.extend(db.run().await);
            let keys = records.iter().map(|it| it.split(' ').nth(2).unwrap());
            assert_eq!(keys.take(2).collect::<Vec<_>>(), [key; 2], "{columns}");
            assert_eq!(problems(&db.start().await), [""; 0], "{columns}");
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_key_that_release_0_4_0_formed_otherwise_is_a_gap() {
    use base64::{Engine as _, prelude::BASE64_STANDARD};
    let hash = |text: &str| ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    for server in testing::servers() {
        for (column, kind, keys, is_gap) in [
            ("float PRIMARY KEY", Type::Float32, "", true),
            ("float PRIMARY KEY", Type::Float32, "ottla.exact.copy=true", false),
            ("int UNIQUE", Type::Int64, "", true),
            ("int PRIMARY KEY", Type::Int64, "", false),
        ] {
            let mut db = Fixture::new(&server, &format!("CREATE TABLE a (k {column})"), keys).await;
            db.run().await;
            let id = format!("{}.a", db.name);
            let form = hash(&format!("k {}  0", kind.name()));
            let roster = [&hash(&id).as_ref()[..6], &form.as_ref()[..3]].concat();
            db.offset().insert("ottla_tables".to_owned(), BASE64_STANDARD.encode(roster).into());
            db.sql("INSERT INTO a VALUES (12345.67)").await;
            db.run().await;
            let expected = Vec::from_iter(is_gap.then(|| format!("gap.{id}")));
            assert_eq!(problems(&db.start().await), expected, "{column} {keys}");
            db.reports.next().dismiss_all();
            db.set(&format!("ottla.exact.copy={}", keys.is_empty()));
            db.sql("INSERT INTO a VALUES (1)").await;
            db.run().await;
            assert_eq!(problems(&db.start().await), [""; 0], "{column} {keys}");
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_table_that_is_granted_late_is_a_gap_and_a_new_one_is_not() {
    for server in testing::servers() {
        let sql = format!("{TABLE}; CREATE TABLE late LIKE a; INSERT INTO late VALUES (1, 1)");
        let mut db = Fixture::new(&server, &sql, "database.user=$db database.password=p").await;
        db.sql(
            "CREATE USER $db IDENTIFIED BY 'p'; GRANT SELECT ON $db.a TO $db; \
             GRANT RELOAD, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO $db",
        )
        .await;
        db.run().await;
        db.sql("GRANT SELECT ON $db.* TO $db; CREATE TABLE added LIKE a").await;
        for table in ["a", "late", "added"] {
            db.sql(&format!("INSERT INTO {table} VALUES (2, 2)")).await;
        }
        db.run().await;
        assert_eq!(problems(&db.start().await), [format!("gap.{}.late.*", db.name)]);
    }
}
