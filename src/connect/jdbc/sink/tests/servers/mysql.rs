//! The sink on MySQL and MariaDB, and their change events on PostgreSQL.

use ottla_connect_api::logical;
use ottla_connect_database::mysql::{Settings, testing};

use super::{
    types::{array, bits, bytes, debezium, double, long, string, structure},
    *,
};

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, name varchar(5))";

pub(super) fn decimal(text: &str, scale: i32) -> Data {
    let value = logical::from_decimal(&text.parse().unwrap(), scale).unwrap();
    Data::new(logical::decimal(scale).with_optional(true), value)
}

/// A change event of the table `t`, as MySQL's connector writes it.
fn captured(id: i32, after: Data) -> Record {
    let source = row([("connector", text("mysql")), ("table", text("t")), ("pos", int(4))]);
    let mut envelope = row([("after", after), ("source", source), ("op", text("c"))]);
    Arc::make_mut(envelope.schema.as_mut().unwrap()).name = Some("shop.Envelope".into());
    record(id, envelope)
}

/// Each value, with a MySQL expression over its column, its result, and PostgreSQL's text.
fn semantic_types() -> Vec<(Data, &'static str, &'static str, &'static str)> {
    let wkb = [&[1, 1, 0, 0, 0][..], &1_f64.to_le_bytes(), &2_f64.to_le_bytes()].concat();
    let shape =
        structure("data.geometry.Geometry", row([("wkb", bytes(&wkb)), ("srid", int(3857))]));
    let float = Data::new(optional(Type::Float32), Value::Float32(f32::MAX));
    let (unsigned, instant) = ("18446744073709551615", "9999-12-31 23:59:59.500000");
    vec![
        (decimal(unsigned, 0), "#", unsigned, unsigned),
        (decimal("-1.5", 2), "#", "-1.50", "-1.50"),
        (Data::new(optional(Type::Boolean), Value::Boolean(true)), "#", "1", "t"),
        (float, "# + 0e0", "3.4028234663852886e38", "3.4028235e+38"),
        (double(5e-324), "#", "5e-324", "5e-324"),
        (text("it's \\ é😀 "), "#", "it's \\ é😀 ", "it's \\ é😀 "),
        (bytes(&[0, 255]), "hex(#)", "00FF", r"\x00ff"),
        (string("data.Json", r#"{"a": "\\"}"#), "#", r#"{"a": "\\"}"#, r#"{"a": "\\"}"#),
        (string("data.EnumSet", "a,b"), "#", "a,b", "a,b"),
        (bits("10", &[1, 1]), "bin(#)", "100000001", "0100000001"),
        (debezium("time.Year", Type::Int32, Value::Int32(2155)), "#", "2155", "2155"),
        (debezium("time.Date", Type::Int32, Value::Int32(-1)), "#", "1969-12-31", "1969-12-31"),
        (long("time.MicroTime", -90_000_000_001), "#", "-25:00:00.000001", "PT-25H-0.000001S"),
        (long("time.Timestamp", -1), "#", "1969-12-31 23:59:59.999000", "1969-12-31 23:59:59.999"),
        (
            string("time.ZonedTimestamp", "9999-12-31T23:59:59.5Z"),
            "#",
            instant,
            "9999-12-31 23:59:59.5+00",
        ),
        (
            shape,
            "concat(st_srid(#), st_astext(#))",
            "3857POINT(1 2)",
            r"\x0101000020110f0000000000000000f03f0000000000000040",
        ),
        (array(int(1)), "json_extract(#, '$[0]')", "1", "{1,NULL}"),
    ]
}

async fn write_semantic_types(db: &Fixture) {
    let fields =
        semantic_types().into_iter().enumerate().map(|(at, case)| (format!("c{at}"), case.0));
    let mut task = start(db, &DEBEZIUM, REPLICA).await;
    put(&mut task, [captured(1, row(fields))]).await;
    assert_eq!(counts(&task), [""; 0]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn events_of_mysql_fit_postgres() {
    let db = Fixture::new("").await;
    write_semantic_types(&db).await;
    for (at, (.., stored)) in semantic_types().into_iter().enumerate() {
        assert_eq!(db.sql(&format!("SELECT c{at} FROM t")).await, [stored]);
    }
}

async fn check_copy(server: &Settings) {
    let db = Fixture::mysql(server, "").await;
    write_semantic_types(&db).await;
    for (at, (_, expression, stored, _)) in semantic_types().into_iter().enumerate() {
        let sql = format!("SELECT {} FROM t", expression.replace('#', &format!("c{at}")));
        assert_eq!(db.sql(&sql).await, [stored]);
    }
    let mut task = start(&db, &DEBEZIUM, REPLICA).await;
    let name = |name| [("Name", text(name))];
    let extra = Data::new(Schema::new(Type::String).with_default("é\\'".into()), "x".into());
    let first =
        [(1, "a"), (2, "b"), (1, "c"), (3, "d")].map(|(id, it)| change(1, "U", "c", id, &name(it)));
    put(&mut task, first.into_iter().chain([change(1, "U", "d", 2, &[])])).await;
    put(&mut task, key_change("U", 3, 4, &name(UNCHANGED))).await;
    put(&mut task, [change(2, "U", "c", 5, &[("NAME", text("e")), ("extra", extra)])]).await;
    assert_eq!(db.sql("SELECT * FROM U ORDER BY id").await, ["1|c|é\\'", "4|d|é\\'", "5|e|x"]);
    put(&mut task, [change(3, "U", "t", 0, &[]), change(3, "U", "c", 6, &name("f"))]).await;
    assert_eq!(db.sql("SELECT id FROM U").await, ["6"]);
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn change_events_create_extend_and_change_tables() {
    check_copy(&testing::server()).await;
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn every_server_takes_change_events() {
        for server in testing::servers() {
            check_copy(&server).await;
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn keys_match_exactly_and_never_through_another_index() {
        let tables = "CREATE TABLE t (id int AUTO_INCREMENT PRIMARY KEY, name varchar(5) UNIQUE);
            CREATE TABLE bare (id int, name text); CREATE TABLE codes (id varchar(5) PRIMARY KEY)";
        for server in testing::servers() {
            let db = Fixture::mysql(&server, tables).await;
            let mut task = start(&db, &CONFLUENT, UPSERT).await;
            let records = [named(0, "a"), named(2, "a"), named(3, "b"), named(3, "c")];
            let rejected = try_put(&mut task, records, true).await.unwrap();
            assert!(
                matches!(&rejected[..], [(1, it)] if it.contains("unique index")),
                "{rejected:?}"
            );
            assert_eq!(db.sql("SELECT * FROM t ORDER BY id").await, ["0|a", "3|c"]);

            let mut task =
                start(&db, &CONFLUENT, &format!("{UPSERT} | table.name.format=bare")).await;
            put(&mut task, [named(1, "a")]).await;
            put(&mut task, [named(1, "a"), named(2, "b")]).await;
            let keys = "insert.mode=update | pk.mode=record_key | table.name.format=bare";
            let mut task = start(&db, &CONFLUENT, keys).await;
            put(&mut task, [named(2, "x"), named(2, "c"), named(3, "d")]).await;
            assert_eq!(db.sql("SELECT * FROM bare ORDER BY id").await, ["1|a", "2|c"]);
            assert_eq!(counts(&task), ["missing_row=1"]);

            db.sql("INSERT INTO codes VALUES ('0'), ('abc')").await;
            let mut task =
                start(&db, &CONFLUENT, &format!("{UPSERT} | table.name.format=codes")).await;
            put(&mut task, [tombstone(0)]).await;
            assert_eq!(db.sql("SELECT * FROM codes").await, ["abc"]);

            let keys = "insert.mode=upsert | pk.mode=record_value | auto.create=true | table.name.format=new";
            put(
                &mut start(&db, &CONFLUENT, keys).await,
                ["a", "A", "a ", "a"].map(|it| named(1, it)),
            )
            .await;
            assert_eq!(db.sql("SELECT count(*) FROM new").await, ["3"]);
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn keys_that_a_collation_merges_are_reported() {
        let table = "CREATE TABLE t (id int, name varchar(5) CHARSET latin1 PRIMARY KEY)";
        for server in testing::servers() {
            for merged in [&["É"][..], &["b", "B"]] {
                let db = Fixture::mysql(&server, table).await;
                let mut task = start(
                    &db,
                    &CONFLUENT,
                    "insert.mode=upsert | pk.mode=record_value | pk.fields=name",
                )
                .await;
                put(&mut task, ["é", "x", "é"].map(|it| named(1, it))).await;
                rejection(&mut task, named(1, "😀")).await;
                assert_eq!(problems(&task), "");
                put(&mut task, merged.iter().map(|it| named(2, it))).await;
                assert_contains(problems(&task), "differ in case");
            }
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn a_required_column_without_a_field_is_named() {
        for server in testing::servers() {
            let db =
                Fixture::mysql(&server, "CREATE TABLE t (id int, name text, x int NOT NULL)").await;
            let message = rejection(&mut start(&db, &CONFLUENT, UPSERT).await, named(1, "a")).await;
            assert!(message.contains("'x'") && message.contains("make it nullable"), "{message}");
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn a_value_is_exact_or_rejected_unless_the_config_names_the_loss() {
        let table = "CREATE TABLE t (i tinyint unsigned, d decimal(5,1), f float, at datetime, \
            ts timestamp NULL, day date, y year, v varchar(3) CHARSET latin1, e enum('a', 'b'), \
            b binary(2), tt tinytext, g int AS (i + 1))";
        let one = |name: &str, value: Data| record(1, row([(name, value)]));
        for server in testing::servers() {
            let db = Fixture::mysql(&server, table).await;
            let mut task = start(&db, &CONFLUENT, "db.timezone=Asia/Tokyo").await;
            for (name, value) in [
                ("i", int(-1)),
                ("i", text("4111x")),
                ("d", decimal("41111", 0)),
                ("f", double(f64::NAN)),
                ("f", double(1e300)),
                ("at", int(20_240_101)),
                ("day", text("4111-02-30")),
                ("y", int(24)),
                ("v", text("4111")),
                ("v", text("😀")),
                ("e", text("2")),
                ("tt", text(&" ".repeat(300))),
                ("absent", int(1)),
            ] {
                let message = rejection(&mut task, one(name, value)).await;
                assert!(
                    message.contains(name) && !message.replace(&db.schema, "").contains("4111"),
                    "{message}"
                );
            }
            let instant = Data::new(logical::timestamp(), Value::Int64(1000));
            let exact =
                [("i", decimal("3", 2)), ("g", int(9)), ("at", instant.clone()), ("ts", instant)];
            put(&mut task, [record(1, row(exact))]).await;
            assert_eq!(
                db.sql("SELECT i, g, at, ts FROM t").await,
                ["3|4|1970-01-01 09:00:01|1970-01-01 00:00:01"]
            );
            assert_eq!(counts(&task), [""; 0]);
            let rounded = [
                ("i", double(1.5)),
                ("d", decimal("0.25", 2)),
                ("f", double(0.123_456_789_012)),
                ("at", long("time.Timestamp", 1)),
                ("day", long("time.Timestamp", 1)),
                ("v", text("abc ")),
                ("b", bytes(&[1])),
            ];
            let rounded = rounded.map(|(name, value)| one(name, value));
            assert_eq!(try_put(&mut task, rounded.clone(), true).await.unwrap().len(), 7);
            let modes = "ottla.lossy.modes=round_numbers,truncate_times,replace_text";
            put(&mut start(&db, &CONFLUENT, modes).await, rounded).await;
            assert_eq!(db.sql("SELECT count(*) FROM t").await, ["8"]);
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn a_large_batch_is_split_into_statements() {
        for server in testing::servers() {
            let db =
                Fixture::mysql(&server, "CREATE TABLE t (id int PRIMARY KEY, name text)").await;
            let (mut task, name) = (start(&db, &CONFLUENT, UPSERT).await, "x".repeat(2000));
            put(&mut task, (0..2500).map(|id| named(id, &name))).await;
            put(&mut task, (1..2499).map(tombstone)).await;
            assert_eq!(db.sql("SELECT id, length(name) FROM t").await, ["0|2000", "2499|2000"]);
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn a_trigger_sees_each_record_and_a_missing_privilege_is_reported() {
        let setup = format!(
            "{TABLE}; CREATE TABLE seen (name text); CREATE TRIGGER log BEFORE INSERT ON t \
             FOR EACH ROW INSERT INTO seen VALUES (NEW.name)"
        );
        for server in testing::servers() {
            let db = Fixture::mysql(&server, &setup).await;
            let user = db.new_mysql_user("SELECT, INSERT, UPDATE, DELETE, TRIGGER").await;
            let keys = format!("{UPSERT} | {user}");
            let mut task = start(&db, &CONFLUENT, &keys).await;
            task.open(&[(partition(), None)]).await.unwrap();
            put(&mut task, [named(1, "a"), named(1, "b")]).await;
            assert_eq!(db.sql("SELECT * FROM seen").await, ["a", "b"]);
            db.sql(problems(&task).rsplit_once("run: ").unwrap().1).await;
            put(&mut task, [named(1, "c")]).await;
            assert_eq!(problems(&task), "");
            let mut next = start(&db, &CONFLUENT, &keys).await;
            assert_eq!(next.open(&[(partition(), None)]).await.unwrap()[&partition()], 1);
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn a_user_gets_a_warning_exactly_if_triggers_are_hidden() {
        let setup =
            format!("{TABLE}; CREATE TRIGGER log BEFORE INSERT ON t FOR EACH ROW SET @n = 1");
        for server in testing::servers() {
            for privileges in ["SELECT, INSERT, UPDATE", "SELECT, INSERT, UPDATE, TRIGGER", "ALL"] {
                let db = Fixture::mysql(&server, &setup).await;
                let keys = format!("{UPSERT} | {}", db.new_mysql_user(privileges).await);
                db.sql(&format!("GRANT TRIGGER ON other.* TO {}", db.schema)).await;
                let config = db.config(&CONFLUENT, &keys);
                let options = crate::sink::Options::new(&config, CONFLUENT.0).unwrap();
                let session = options.database.connect(&db.environment.sandbox, &[]).await.unwrap();
                let seen = session.number("SELECT count(*) FROM information_schema.triggers WHERE trigger_schema = DATABASE()");
                let is_hidden = seen.await.ok() == Some(Some(0));
                let warnings = db.warnings(&CONFLUENT, &keys).await;
                assert_eq!(warnings.contains("TRIGGER"), is_hidden, "{privileges}: {warnings}");
            }
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn a_task_that_lost_its_partition_is_fenced() {
        for server in testing::servers() {
            let db = Fixture::mysql(&server, TABLE).await;
            let mut tasks = Vec::new();
            for name in ["old", "new", "next"] {
                let mut task = start(&db, &CONFLUENT, UPSERT).await;
                task.open(&[(partition(), None)]).await.unwrap();
                put(&mut task, [named(1, name)]).await;
                if name == "new" {
                    task.close(&[partition()]).await.unwrap();
                }
                tasks.push(task);
            }
            let result = try_put(&mut tasks[0], [named(1, "old")], true).await;
            assert!(matches!(result, Err(Error::Retriable(_))), "{result:?}");
            put(&mut tasks[1], [named(2, "other")]).await;
            assert_eq!(db.sql("SELECT * FROM t").await, ["1|next", "2|other"]);
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn a_task_resumes_where_the_log_was_rewritten() {
        let table = "CREATE TABLE t (id int PRIMARY KEY, parent int, \
            FOREIGN KEY (parent) REFERENCES t (id) ON DELETE CASCADE)";
        for server in testing::servers() {
            replay::check_rewritten_log(&Fixture::mysql(&server, table).await).await;
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn foreign_keys_hold_and_their_rows_are_not_replayed() {
        let table = "CREATE TABLE t (id int PRIMARY KEY, parent int, \
            FOREIGN KEY (parent) REFERENCES t (id) ON DELETE CASCADE ON UPDATE CASCADE)";
        let child = |transaction, id, parent| {
            change(transaction, "t", "c", id, &[("parent", number(parent))])
        };
        for server in testing::servers() {
            let db = Fixture::mysql(&server, table).await;
            let user = db.new_mysql_user("SELECT, INSERT, UPDATE, DELETE, CREATE").await;
            let mut task = start(&db, &DEBEZIUM, &format!("{REPLICA} | {user}")).await;
            task.open(&[(partition(), Some(0))]).await.unwrap();
            // The first transaction is valid only as a whole.
            put(&mut task, [child(1, 1, Some(2)), child(1, 2, Some(1)), child(2, 3, None)]).await;
            let rejected = try_put(&mut task, [child(3, 4, Some(9)), child(4, 5, Some(3))], false)
                .await
                .unwrap();
            assert!(
                matches!(&rejected[..], [(0, it)] if it.contains("foreign key")),
                "{rejected:?}"
            );
            assert_eq!(db.sql("SELECT * FROM t ORDER BY id").await, ["1|2", "2|1", "3|NULL"]);

            task.close(&[partition()]).await.unwrap();
            let open = async || {
                start(&db, &DEBEZIUM, REPLICA).await.open(&[(partition(), Some(0))]).await.unwrap()
            };
            assert_eq!(open().await.get(&partition()), Some(&3));
            let (config, changes) =
                (db.config(&DEBEZIUM, REPLICA), Some([(partition(), None)].into()));
            DEBEZIUM
                .alter_offsets([].into(), &db.schema, &config, &db.environment, changes)
                .await
                .unwrap();
            assert!(open().await.is_empty());

            let keys = format!("{REPLICA} | connection.sessionVariables=foreign_key_checks=0");
            put(&mut start(&db, &DEBEZIUM, &keys).await, [child(5, 4, Some(9))]).await;
        }
    }

    #[tokio::test]
    #[ignore = "needs MySQL"]
    async fn validation_names_the_key_at_fault() {
        for server in testing::servers() {
            let db = Fixture::mysql(&server, "CREATE TABLE old (id int) ENGINE = MyISAM").await;
            for (keys, expected) in [
                ("connection.password=wrong", "connection.password: "),
                ("topics=gone", "`gone` does not exist"),
                ("topics=a.b.c", "RegexRouter"),
                ("topics=mysql.user", "system table"),
                ("topics=old", "ENGINE = InnoDB"),
                ("connection.sslrootcert=ca.pem", "sslrootcert is not supported"),
            ] {
                assert_contains(db.problems(&CONFLUENT, keys).await, expected);
            }
            let Settings { host, port, .. } = &server;
            let keys = format!(
                "connection.url=jdbc:mariadb://root@{host}:{port}/{}x?createDatabaseIfNotExist=true\
                 &useUnicode=true&enabledTLSProtocols=TLSv1.2 | auto.create=true",
                db.schema
            );
            let review = ottla_connect_api::Connector::validate(
                &CONFLUENT,
                &db.config(&CONFLUENT, &keys),
                &db.environment,
            )
            .await;
            assert_eq!((review.errors, review.warnings.len()), (Vec::new(), 2));
            put(&mut start(&db, &CONFLUENT, &keys).await, [named(1, "a")]).await;
            assert_eq!(db.sql(&format!("SELECT name FROM {}x.t", db.schema)).await, ["a"]);
        }
    }
}
