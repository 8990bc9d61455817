//! Servers that are misconfigured, lose their binlog, or are replaced.

use super::*;

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn validation_names_each_setting_and_privilege_with_a_statement_that_fixes_it() {
    for like in testing::servers() {
        let options = [
            "--binlog-format=MIXED",
            "--binlog-row-metadata=MINIMAL",
            "--binlog-row-image=MINIMAL",
        ];
        let server = OwnServer::start(&like, &options).await;
        let sql = format!("{TABLE}; CREATE USER u IDENTIFIED BY 'secret'; GRANT INSERT ON a TO u");
        let mut db =
            Fixture::new(&server.settings, &sql, "database.user=u database.password=secret").await;
        db.set("database.ssl.mode=required");
        assert_fatal(db.try_start().await, "binlog_row_metadata");
        let [errors, _] = db.review().await;
        assert_eq!(errors.lines().count(), if db.is_mariadb() { 6 } else { 7 }, "{errors}");
        for line in errors.lines() {
            db.sql(line.rsplit_once("run: ").unwrap().1).await;
        }
        assert_eq!(db.review().await, ["", ""]);
        db.client = db.session().await;
        if !db.is_mariadb() {
            // As on a managed server, only table locks remain.
            db.sql("REVOKE RELOAD ON *.* FROM u").await;
        }
        db.fill(1).await;
        assert_eq!(db.run().await.len(), 1);
        db.sql("DELETE FROM a").await;
        assert_eq!(db.run().await.len(), 2);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_binlog_that_lacks_changes_stops_the_task_with_the_cause() {
    for like in testing::servers() {
        let server = OwnServer::start(&like, &[]).await;
        let mut db = Fixture::new(&server.settings, TABLE, "").await;
        db.run().await;
        db.offset().insert("ottla_gap.t".to_owned(), "an earlier cause".into());
        db.sql(
            "INSERT INTO a VALUES (1, 1); SET binlog_format = STATEMENT; UPDATE a SET n = 2; \
             SET binlog_format = ROW; INSERT INTO a VALUES (2, 2)",
        )
        .await;
        let error = db.try_drain(&mut db.start().await).await.unwrap_err().to_string();
        assert!(error.contains("UPDATE on") && db.records.len() == 1, "{error}");
        let advised = &error[error.find('{').unwrap()..=error.rfind('}').unwrap()];
        *db.offset() = serde_json::from_str(advised).unwrap();
        assert_eq!(db.run().await, ["a c {id:2} {id:2,n:2}"]);
        assert!(!db.offset().contains_key("ottla_gap.t"));
        assert_eq!(problems(&db.start().await), ["gap.t"]);
        db.reports.next().dismiss_all();

        db.sql(
            "SET GLOBAL binlog_row_metadata = MINIMAL; INSERT INTO a VALUES (3, 3); \
             SET GLOBAL binlog_row_metadata = FULL",
        )
        .await;
        assert_fatal(db.try_drain(&mut db.start().await).await, "binlog_row_metadata=FULL");

        // A file stays while a dump reads it, or while crash recovery needs it.
        db.sql("FLUSH BINARY LOGS").await;
        while let [_, .., last] = &db.client.query("SHOW BINARY LOGS").await.unwrap()[..] {
            let _ = db.client.execute(&format!("PURGE BINARY LOGS TO '{}'", last.string(0))).await;
        }
        assert_fatal(db.try_start().await, "purged");
        db.set("gtid.ignore.on.recovery=true");
        assert_fatal(db.try_start().await, "no longer has");
        db.set("snapshot.mode=when_needed");
        assert_eq!(db.run().await.len(), 3);
        assert_eq!(problems(&db.start().await), ["gap.*"]);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_statement_stops_the_task_only_if_it_may_change_a_captured_table() {
    for like in testing::servers() {
        let server = OwnServer::start(&like, &[]).await;
        for stopping in
            ["UPDATE x, a SET a.n = 1", "UPDATE v SET n = 1", "INSERT INTO t VALUES (1)"]
        {
            let sql = format!(
                "{TABLE}; CREATE TABLE x (id int AUTO_INCREMENT PRIMARY KEY, crc text); \
                 CREATE VIEW v AS SELECT * FROM a; CREATE TABLE t (id int); \
                 CREATE TRIGGER g AFTER INSERT ON t FOR EACH ROW UPDATE a SET n = 1"
            );
            let mut db = Fixture::new(&server.settings, &sql, "table.include.list=$db.a").await;
            db.run().await;
            db.sql(
                "SET binlog_format = STATEMENT, @crc = 'c'; INSERT INTO x (crc) VALUES (@crc); \
                 REPLACE INTO x SELECT 9, COUNT(*) FROM a; UPDATE x SET crc = ''; DELETE FROM x; \
                 SET binlog_format = ROW; INSERT INTO a VALUES (1, 0)",
            )
            .await;
            let mut task = db.start().await;
            assert_eq!(db.drain(&mut task).await, ["a c {id:1} {id:1,n:0}"]);
            assert_eq!(task.report().skipped(), [("uncaptured_statement", 4)].into());
            assert_eq!(problems(&task), [format!("statement.{}.x", db.name)]);
            db.sql(&format!("SET binlog_format = STATEMENT; {stopping}")).await;
            assert_fatal(db.try_drain(&mut task).await, "in statement format");
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn the_stream_continues_inside_a_transaction_on_a_replica_that_has_caught_up() {
    for like in testing::servers() {
        let primary = OwnServer::start(&like, &[]).await;
        let replica = OwnServer::start(&like, &["--binlog-row-event-max-size=256"]).await;
        let mut db = Fixture::new(&primary.settings, TABLE, "max.batch.size=70").await;
        let mut admin = mysql::connect(&replica.settings, &Sandbox::default()).await.unwrap();
        let (port, password) = (db.server.port, &db.config["database.password"]);
        let (source, wait) = if db.is_mariadb() {
            ("CHANGE MASTER TO MASTER_USE_GTID = slave_pos".to_owned(), "MASTER_GTID_WAIT")
        } else {
            (
                "CHANGE REPLICATION SOURCE TO SOURCE_AUTO_POSITION = 1".to_owned(),
                "WAIT_FOR_EXECUTED_GTID_SET",
            )
        };
        let login = format!(
            ", $_HOST = '127.0.0.1', $_PORT = {port}, $_USER = 'root', \
             $_PASSWORD = '{password}', $_SSL = 1"
        );
        let login = login.replace('$', if db.is_mariadb() { "MASTER" } else { "SOURCE" });
        testing::run(&mut admin, &format!("FLUSH BINARY LOGS; {source}{login}")).await;
        let variable = if db.is_mariadb() { "gtid_binlog_pos" } else { "gtid_executed" };
        let mut replicate = async |db: &mut Fixture| {
            let gtids = testing::rows(&mut db.client, &format!("SELECT @@GLOBAL.{variable}")).await;
            testing::run(
                &mut admin,
                &format!("START REPLICA; DO {wait}('{}', 600); STOP REPLICA", gtids[0]),
            )
            .await;
        };
        replicate(&mut db).await;
        db.run().await;
        db.sql("INSERT INTO a VALUES (0, 0)").await;
        db.run().await;
        db.fill(200).await;
        db.next_records(&mut db.start().await).await;
        assert_eq!(db.records.len(), 71);

        db.use_server(&replica.settings).await;
        assert!(
            matches!(db.try_start().await, Err(Error::Retriable(text)) if text.contains("lacks"))
        );
        db.use_server(&primary.settings).await;
        replicate(&mut db).await;
        drop(primary);
        db.use_server(&replica.settings).await;
        db.set("gtid.ignore.on.recovery=true");
        assert_fatal(db.try_start().await, "another server");
        db.set("gtid.ignore.on.recovery=false");
        db.sql("INSERT INTO a VALUES (201, 0)").await;
        db.run().await;
        assert_eq!(db.records.len(), 202);
        db.assert_copy("a").await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_row_without_metadata_leads_to_a_snapshot_when_needed() {
    for like in testing::servers() {
        let server = OwnServer::start(&like, &[]).await;
        let mut db = Fixture::new(&server.settings, TABLE, "snapshot.mode=when_needed").await;
        let mut task = db.start().await;
        db.drain(&mut task).await;
        db.sql("SET GLOBAL binlog_row_metadata = MINIMAL; INSERT INTO a VALUES (1, 1)").await;
        assert_fatal(db.try_drain(&mut task).await, "parameter group");
        db.sql("SET GLOBAL binlog_row_metadata = FULL; INSERT INTO a VALUES (2, 2)").await;
        let mut task = db.start().await;
        assert_eq!(db.drain(&mut task).await, ["a r {id:1} {id:1,n:1}", "a r {id:2} {id:2,n:2}"]);
        db.sql("INSERT INTO a VALUES (3, 3)").await;
        assert_eq!(db.drain(&mut task).await, ["a c {id:3} {id:3,n:3}"]);
        assert_eq!(problems(&db.start().await), ["gap.*"]);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_compressed_binlog_without_gtids_is_read_from_its_start() {
    for like in testing::servers() {
        let is_mariadb = Fixture::new(&like, "", "").await.is_mariadb();
        let options = if is_mariadb {
            ["--log-bin-compress", "--log-bin-compress-min-len=10"]
        } else {
            ["--binlog-transaction-compression", "--gtid-mode=OFF"]
        };
        let server = OwnServer::start(&like, &options).await;
        let sql = format!("{TABLE}; CREATE TABLE s (id int PRIMARY KEY, type text, data text)");
        let keys = "snapshot.mode=never max.batch.size=30 table.include.list=$db.a \
                    signal.data.collection=$db.s";
        let mut db = Fixture::new(&server.settings, &sql, keys).await;
        db.fill(100).await;
        db.sql("FLUSH BINARY LOGS; UPDATE a SET n = 1").await;
        db.next_records(&mut db.start().await).await;
        db.sql(
            r#"INSERT INTO s VALUES (1, 'execute-snapshot', '{"data-collections": ["$db.a"]}')"#,
        )
        .await;
        db.run().await;
        assert_eq!((db.records.len(), db.offset().contains_key("gtids")), (300, is_mariadb));
        db.assert_copy("a").await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn the_rows_of_an_excluded_gtid_source_are_counted_instead_of_emitted() {
    const UUID: &str = "aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa";
    for like in testing::servers() {
        let server = OwnServer::start(&like, &[]).await;
        let keys = format!("gtid.source.excludes=7,{UUID}");
        let mut db = Fixture::new(&server.settings, TABLE, &keys).await;
        db.run().await;
        let source = if db.is_mariadb() {
            "gtid_domain_id = 7".into()
        } else {
            format!("gtid_next = '{UUID}:1'")
        };
        testing::run(
            &mut db.session().await,
            &format!("SET {source}; INSERT INTO a VALUES (1, 1)"),
        )
        .await;
        db.sql("INSERT INTO a VALUES (2, 2)").await;
        let mut task = db.start().await;
        assert_eq!(db.drain(&mut task).await, ["a c {id:2} {id:2,n:2}"]);
        assert_eq!(task.report().skipped(), [("gtid_source", 1)].into());
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_reset_binlog_is_detected_after_it_has_passed_the_offset() {
    for like in testing::servers() {
        let server = OwnServer::start(&like, &[]).await;
        let mut db = Fixture::new(&server.settings, TABLE, "snapshot.mode=no_data").await;
        db.run().await;
        let reset = if db.is_mariadb() { "RESET MASTER" } else { "RESET BINARY LOGS AND GTIDS" };
        // A file's time has only seconds.
        let second = testing::rows(&mut db.client, "SELECT NOW()").await;
        while testing::rows(&mut db.client, "SELECT NOW()").await == second {}
        while db.client.execute(reset).await.is_err() {}
        for id in 0..4 {
            db.sql(&format!("INSERT INTO a VALUES ({id}, 0)")).await;
            assert_fatal(db.try_start().await, "was reset");
            db.sql("FLUSH BINARY LOGS").await;
        }
        db.set("snapshot.mode=when_needed");
        assert_eq!(db.run().await.len(), 4);
        assert_eq!(problems(&db.start().await), ["gap.*"]);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_snapshot_that_cannot_get_its_lock_names_the_ways_out() {
    let server = OwnServer::start(&testing::servers()[0], &[]).await;
    let mut db = Fixture::new(&server.settings, TABLE, "snapshot.locking.mode=extended").await;
    db.sql("LOCK TABLES a WRITE").await;
    let failed = db.try_start().await;
    assert!(matches!(failed, Err(Error::Retriable(text)) if text.contains("lock.timeout.ms")));
    db.sql("INSERT INTO a VALUES (1, 1); UNLOCK TABLES").await;
    assert_eq!(db.run().await.len(), 1);
}
