//! The source on MySQL and MariaDB.

use ottla_connect_database::mysql::{Settings, testing};

use super::*;

async fn check_modes(server: &Settings) {
    let setup = "CREATE TABLE t (id int unsigned AUTO_INCREMENT PRIMARY KEY, at datetime(6) NOT NULL);
        INSERT INTO t (at) VALUES ('2024-07-01'), ('2024-07-02'), ('2024-07-02'), ('2024-07-02 00:00:00.000001')";
    let db = Fixture::mysql(server, setup).await;
    let query =
        "mode=incrementing | query=SELECT * FROM t | topic.prefix=q | incrementing.column.name=id";
    for keys in ["mode=incrementing", "mode=timestamp+incrementing", query] {
        let keys = format!(
            "{keys} | timestamp.column.name=at | batch.max.rows=2 | db.timezone=Asia/Kolkata"
        );
        let mut offsets = SourceOffsets::new();
        for expected in [[1, 2], [3, 4]] {
            let batch = next(&mut start(&db, &keys, &offsets).await).await.unwrap();
            assert_eq!(ids(&batch), expected, "{keys}");
            offsets.extend(batch.offsets);
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn a_restart_after_any_batch_resumes_exactly() {
    check_modes(&testing::server()).await;
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn every_server_resumes_exactly() {
        for server in testing::servers() {
            check_modes(&server).await;
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn columns_have_the_drivers_types() {
        let decimal =
            |text: &str, scale| logical::from_decimal(&text.parse().unwrap(), scale).unwrap();
        let cases = [
            ("tinyint(1)", "2", Value::Boolean(true)),
            ("bit(1)", "0", Value::Boolean(false)),
            ("bit(9)", "257", Value::Bytes(vec![1, 1].into())),
            ("tinyint", "-128", Value::Int8(-128)),
            ("tinyint unsigned", "255", Value::Int16(255)),
            ("mediumint", "-1", Value::Int32(-1)),
            ("int unsigned", "4294967295", Value::Int64(4_294_967_295)),
            ("bigint unsigned", "~0", decimal("18446744073709551615", 0)),
            ("decimal(5,2)", "-1.5", decimal("-1.5", 2)),
            ("float", "1.2345678", Value::Float32(1.234_567_8)),
            ("year", "1971", Value::Int32(365)),
            ("date", "'0000-00-00'", Value::Null),
            ("time(6)", "'-838:00:01.5'", Value::Int64(-3_016_801_500_000)),
            ("datetime", "'1970-01-01 09:00:01'", Value::Int64(1000)),
            ("timestamp", "'1970-01-01 00:00:01'", Value::Int64(1000)),
            ("varchar(3) CHARSET latin1", "'é'", "é".into()),
            ("enum('a')", "'a'", "a".into()),
            ("json", "'[1]'", "[1]".into()),
            ("blob", "X'00ff'", Value::Bytes(vec![0, 255].into())),
        ];
        let columns =
            cases.iter().enumerate().map(|(at, case)| format!("c{at} {} NOT NULL", case.0));
        let setup = format!(
            "CREATE TABLE t ({}); INSERT INTO t VALUES ({})",
            columns.collect::<Vec<_>>().join(", "),
            cases.each_ref().map(|case| case.1).join(", ")
        );
        for server in testing::servers() {
            let (db, offsets) = (Fixture::mysql(&server, &setup).await, SourceOffsets::new());
            let keys = "mode=bulk | db.timezone=Asia/Tokyo | poll.interval.ms=3600000";
            let mut keys = keys.to_owned();
            for (cause, remedy) in [
                ("neither 0 nor 1", "connection.tinyInt1isBit=true"),
                ("date is zero", "connection.zeroDateTimeBehavior=convertToNull"),
            ] {
                let batch = next(&mut start(&db, &keys, &offsets).await).await.unwrap();
                assert_contains(&batch.bad_records[0].error, cause);
                keys += &format!(" | {remedy}");
            }
            let mut task = start(&db, &keys, &offsets).await;
            let data = next(&mut task).await.unwrap().records.remove(0).value;
            assert_eq!(
                data.value,
                Value::Struct(cases.iter().map(|case| case.2.clone()).collect())
            );
            let schema = data.schema.unwrap();
            assert_eq!([8, 11].map(|at| schema.fields()[at].schema.optional), [false, true]);
            assert_eq!(schema.fields()[8].schema.parameters.get(logical::PRECISION).unwrap(), "5");
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn a_scan_waits_for_a_transaction_with_earlier_rows() {
        let table = "CREATE TABLE t (id int AUTO_INCREMENT PRIMARY KEY, at timestamp NOT NULL DEFAULT now(), KEY (at))";
        for server in testing::servers() {
            for mode in ["incrementing", "timestamp", "timestamp+incrementing"] {
                let db = Fixture::mysql(&server, table).await;
                let (_, mut slow) = testing::new_database(&server).await;
                let insert =
                    format!("INSERT INTO {}.t (at) VALUES (now() - INTERVAL 9 SECOND)", db.schema);
                testing::run(&mut slow, &format!("BEGIN; {insert}")).await;
                db.sql(&insert).await;
                let user = db.new_mysql_user("SELECT").await;
                let keys = format!("mode={mode} | timestamp.column.name=at | {user}");
                let mut task = start(&db, &keys, &SourceOffsets::new()).await;
                while task.report.problems().is_empty() {
                    assert!(task.poll().await.unwrap().records.is_empty(), "{mode}");
                }
                testing::run(&mut slow, "COMMIT").await;
                assert_eq!(ids(&next(&mut task).await.unwrap()), [1, 2], "{mode}");
                // These may share the second in which a scan runs.
                for id in [3, 4] {
                    db.sql("INSERT INTO t () VALUES ()").await;
                    assert_eq!(ids(&next(&mut task).await.unwrap()), [id], "{mode}");
                }
                assert!(task.report.problems().is_empty());
            }
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn a_user_who_cannot_see_statements_gets_a_warning() {
        for server in testing::servers() {
            let db =
                Fixture::mysql(&server, "CREATE TABLE t (id int AUTO_INCREMENT PRIMARY KEY)").await;
            let user = db.new_mysql_user("SELECT").await;
            assert_eq!(
                db.warnings(&JdbcSource, &format!("mode=bulk | {user}")).await.find("GRANT"),
                None
            );
            let keys = format!("mode=incrementing | {user}");
            db.sql(db.warnings(&JdbcSource, &keys).await.split_once("run: ").unwrap().1).await;
            assert_eq!(db.warnings(&JdbcSource, &keys).await.find("GRANT"), None);
        }
    }

    /// Polls until the task has checked its writers several times.
    async fn expect_wait(task: &mut Source) {
        let mut checks = 0;
        while checks < 50 {
            assert!(task.poll().await.unwrap().records.is_empty());
            checks += task.report.problems().values().filter(|it| it.contains("KILL")).count();
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn queries_and_views_wait_for_a_transaction_or_name_the_privilege() {
        let join = "SELECT id, max(at) at FROM t JOIN u USING (id) GROUP BY id";
        let setup = format!(
            "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int, at datetime); CREATE VIEW v AS {join};
             INSERT INTO t VALUES (2); INSERT INTO u VALUES (2, '2024-01-02')"
        );
        let inputs = [
            format!("mode=incrementing | query={join}"),
            format!("mode=timestamp | query={join}"),
            "mode=incrementing | table.types=VIEW | validate.non.null=false".into(),
        ];
        for server in testing::servers() {
            for input in &inputs {
                let db = Fixture::mysql(&server, &setup).await;
                let user = db.new_mysql_user("SELECT").await;
                let keys = format!(
                    "{input} | {user} | topic.prefix=q | incrementing.column.name=id | timestamp.column.name=at"
                );
                let delayed = db
                    .problems(&JdbcSource, &format!("{keys} | timestamp.delay.interval.ms=1"))
                    .await;
                assert_eq!(delayed.is_empty(), input.contains("timestamp"));
                db.sql(db.problems(&JdbcSource, &keys).await.split_once("run: ").unwrap().1).await;
                let (_, mut slow) = testing::new_database(&server).await;
                testing::run(
                    &mut slow,
                    &format!("USE {}; BEGIN; INSERT INTO t VALUES (1)", db.schema),
                )
                .await;
                let mut task = start(&db, &keys, &SourceOffsets::new()).await;
                expect_wait(&mut task).await;
                testing::run(&mut slow, "INSERT INTO u VALUES (1, '2024-01-01'); COMMIT").await;
                assert_eq!(ids(&next(&mut task).await.unwrap()), [1, 2], "{input}");
            }
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn a_scan_waits_for_a_statement_that_has_not_written_its_row() {
        let setup =
            "CREATE TABLE t (id int, at datetime NOT NULL); INSERT INTO t VALUES (2, '2024-01-02');
            DO GET_LOCK(DATABASE(), 0)";
        for server in testing::servers() {
            let db = Fixture::mysql(&server, setup).await;
            let (_, mut slow) = testing::new_database(&server).await;
            let insert =
                format!("INSERT INTO {0}.t VALUES (GET_LOCK('{0}', 600), '2024-01-01')", db.schema);
            let read = async {
                let blocked = format!(
                    "SELECT 1 FROM information_schema.processlist WHERE info LIKE 'INSERT INTO {}%'",
                    db.schema
                );
                while db.sql(&blocked).await.is_empty() {}
                let keys = "mode=timestamp | timestamp.column.name=at";
                let mut task = start(&db, keys, &SourceOffsets::new()).await;
                expect_wait(&mut task).await;
                // The wait must continue when the server's clock reaches the next second.
                while db.sql(&format!("{blocked} AND time >= 2")).await.is_empty() {
                    expect_wait(&mut task).await;
                }
                db.sql("DO RELEASE_LOCK(DATABASE())").await;
                assert_eq!(ids(&next(&mut task).await.unwrap()), [1, 2]);
            };
            tokio::join!(testing::run(&mut slow, &insert), read);
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn a_datetime_needs_a_zone_unless_the_server_has_utc() {
        for server in testing::servers() {
            let setup = "CREATE TABLE t (at datetime NOT NULL, ts timestamp NOT NULL)";
            let db = Fixture::mysql(&server, setup).await;
            let mut counts = Vec::new();
            // The sessions of other tests set their own zone.
            for zone in ["+05:30", "+00:00"] {
                db.sql(&format!("SET GLOBAL time_zone = '{zone}'")).await;
                for keys in ["at", "at | db.timezone=UTC", "ts"] {
                    let config = db.config(
                        &JdbcSource,
                        &format!("mode=timestamp | timestamp.column.name={keys}"),
                    );
                    counts.push(JdbcSource.validate(&config, &db.environment).await.warnings.len());
                }
            }
            assert_eq!(counts, [1, 0, 0, 0, 0, 0]);
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn validation_checks_tables_columns_and_queries() {
        for server in testing::servers() {
            let db =
                Fixture::mysql(&server, "CREATE TABLE t (id int); CREATE VIEW v AS SELECT 1").await;
            let other = Fixture::mysql(&server, "CREATE TABLE u (id int)").await;
            for (keys, expected) in [
                ("mode=bulk | table.whitelist=u", "the table u does not exist"),
                ("mode=bulk | table.whitelist=v", "the table v does not exist"),
                ("mode=incrementing | incrementing.column.name=id", "is nullable"),
                ("mode=bulk | topic.prefix=q | query=SELECT 1) a; DROP TABLE t", "syntax error"),
            ] {
                assert_contains(db.problems(&JdbcSource, keys).await, expected);
            }
            let keys = format!(
                "mode=bulk | table.types=TABLE,VIEW | table.whitelist=t,v,{}.u",
                other.schema
            );
            assert_eq!(db.problems(&JdbcSource, &keys).await, "");
        }
    }
}
