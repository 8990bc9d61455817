//! The records and problems that the config and DDL lead to.

use super::*;

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn ddl_has_records_in_the_schema_change_topic() {
    for server in testing::servers() {
        let keys = "include.schema.changes=true heartbeat.interval.ms=100000 \
                    schema.history.internal.store.only.captured.databases.ddl=true";
        let mut db = Fixture::new(&server, TABLE, keys).await;
        db.run().await;
        db.sql(
            "CREATE TABLE b (k enum('x','y') PRIMARY KEY, d decimal(5,2) unsigned); DROP TABLE a",
        )
        .await;
        db.run().await;
        let changes = db.records.iter().filter(|it| &*it.topic == "p");
        let changes: Vec<_> = changes.map(|it| payload(&it.value)).collect();
        let verbs = changes.iter().map(|it| it["ddl"].as_str().unwrap().split(' ').next().unwrap());
        let expected = ["SET", "DROP", "DROP", "CREATE", "USE", "CREATE", "CREATE", "DROP"];
        assert_eq!(verbs.collect::<Vec<_>>(), expected);
        let table = &changes[6]["tableChanges"][0]["table"];
        assert_eq!(table["primaryKeyColumnNames"], json!(["k"]));
        assert_eq!(table["columns"][0]["enumValues"], json!(["'x'", "'y'"]));
        let decimal = &table["columns"][1];
        assert_eq!(
            json!([decimal["typeName"], decimal["length"], decimal["scale"]]),
            json!(["DECIMAL UNSIGNED", 5, 2])
        );
        assert!(db.records.iter().any(|it| &*it.topic == "__debezium-heartbeat.p"));
    }
}

/// The delay holds each commit back after the binlog has its statement.
#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_schema_change_has_the_structure_that_its_commit_has_not_made_visible_yet() {
    for like in testing::servers() {
        let server = OwnServer::start(&like, &[]).await;
        let mut db = Fixture::new(&server.settings, TABLE, "include.schema.changes=true").await;
        let mut task = db.start().await;
        db.drain(&mut task).await;
        if !db.is_mariadb() {
            db.sql("SET GLOBAL binlog_group_commit_sync_delay = 1000000").await;
        }
        let mut session = db.session().await;
        for (ddl, columns) in [("CREATE TABLE b (id int)", 1), ("ALTER TABLE b ADD n int", 2)] {
            tokio::join!(testing::run(&mut session, ddl), db.next_records(&mut task));
            let change = &payload(&db.records.last().unwrap().value)["tableChanges"][0];
            assert_eq!(change["table"]["columns"].as_array().map(Vec::len), Some(columns), "{ddl}");
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn filters_masks_and_custom_keys_apply_to_the_snapshot_and_the_stream() {
    for server in testing::servers() {
        let sql = "CREATE TABLE a (id int PRIMARY KEY, n int, h varchar(8), m text, t text, \
                   x int); INSERT INTO a VALUES (1, 5, 'bc', 'secret', 'abcdef', 0), \
                   (2, 6, '', '', '', 0)";
        let keys = "column.exclude.list=$db.a.x message.key.columns=$db.a:n include.query=true \
                    column.mask.hash.v2.SHA-256.with.salt.a=$db.a.h \
                    column.mask.with.2.chars=$db.a.m \
                    column.truncate.to.3.chars=$db.a.t skip.messages.without.change=true \
                    skipped.operations=t \
                    snapshot.select.statement.overrides=$db.a";
        let mut db = Fixture::new(&server, sql, keys).await;
        let select = format!("SELECT * FROM {}.a WHERE id = 1;", db.name);
        db.config.insert(format!("snapshot.select.statement.overrides.{}.a", db.name), select);
        let mut task = db.start().await;
        // The hash is that of "abc".
        assert_eq!(db.drain(&mut task).await, ["a r {n:5} {h:ba7816bf,id:1,m:**,n:5,t:abc}"]);
        if !db.is_mariadb() {
            db.sql("SET binlog_rows_query_log_events = ON").await;
        }
        db.sql("UPDATE a SET x = 1; UPDATE a SET id = 3 WHERE id = 1; TRUNCATE a").await;
        assert_eq!(db.drain(&mut task).await, ["a u {n:5} {h:ba7816bf,id:3,m:**,n:5,t:abc}"]);
        assert_eq!(payload(&db.records[1].value)["source"]["query"], Json::Null);
        assert!(task.report().problems().contains_key("include_query"));
        assert_eq!(task.report().skipped(), [("skipped_operation", 1), ("unchanged", 2)].into());

        let mut db = Fixture::new(&server, TABLE, "include.query=true").await;
        db.run().await;
        if !db.is_mariadb() {
            db.sql("SET binlog_rows_query_log_events = ON").await;
        }
        db.sql("INSERT INTO a VALUES (1, 1)").await;
        db.run().await;
        assert_eq!(payload(&db.records[0].value)["source"]["query"], "INSERT INTO a VALUES (1, 1)");
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn changes_without_row_events_are_problems_that_outlast_a_restart() {
    for server in testing::servers() {
        let sql = format!(
            "{TABLE}; CREATE TABLE p (id int PRIMARY KEY) PARTITION BY HASH (id); \
             CREATE TABLE r (n int)"
        );
        let mut db = Fixture::new(&server, &sql, "").await;
        let mut task = db.start().await;
        db.drain(&mut task).await;
        db.sql(
            "ALTER TABLE a ADD d int DEFAULT 1; ALTER TABLE p TRUNCATE PARTITION p0; DROP TABLE r; \
             CREATE TABLE r (n int); CREATE TABLE e (n int); ALTER TABLE e ADD d int DEFAULT 1",
        )
        .await;
        db.drain(&mut task).await;
        let expected = ["gap.$.a.*", "gap.$.p", "gap.$.r"].map(|it| it.replace('$', &db.name));
        assert_eq!(problems(&task), expected);
        drop(task);
        assert!(db.offset().keys().all(|field| !field.contains("gap")));
        assert_eq!(problems(&db.start().await), expected);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_sequence_has_no_records_and_no_gap() {
    for server in testing::servers() {
        let mut db = Fixture::new(&server, TABLE, "").await;
        if db.is_mariadb() {
            db.sql("CREATE SEQUENCE s").await;
            db.run().await;
            db.sql("INSERT INTO a VALUES (NEXTVAL(s), 0); DROP SEQUENCE s").await;
            assert_eq!(db.run().await, ["a c {id:1} {id:1,n:0}"]);
            assert_eq!(problems(&db.start().await), [""; 0]);
        }
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn ddl_is_read_in_the_character_set_of_its_session() {
    for server in testing::servers() {
        // The second name ends with the byte of a backslash, and the third is also valid UTF-8.
        for (charset, name, encoded) in
            [("cp1251", "я", &b"\xff"[..]), ("sjis", "表", b"\x95\x5c"), ("gbk", "茅", b"\xc3\xa9")]
        {
            let sql = format!("CREATE TABLE `{name}` (id int)");
            let mut db = Fixture::new(&server, &sql, "").await;
            let mut task = db.start().await;
            db.drain(&mut task).await;
            let mut session = db.session().await;
            testing::run(&mut session, &format!("SET NAMES {charset}")).await;
            for (verb, rest) in [("TRUNCATE", ""), ("DROP", ""), ("CREATE", "(id int)")] {
                let (head, tail) = (format!("\x03{verb} TABLE `"), format!("` {rest}"));
                let command = [head.as_bytes(), encoded, tail.as_bytes()].concat();
                session.send_command(&command).await.unwrap();
                session.read_packet().await.unwrap();
            }
            db.drain(&mut task).await;
            assert_eq!(payload(&db.records[0].value)["source"]["table"], name);
            assert_eq!(problems(&task), [format!("gap.{}.{name}", db.name)]);
        }
    }
}

#[test]
#[ignore = "slow"]
fn former_keys_apply_and_others_are_noted_or_rejected() {
    let definition = || MySqlConnector { is_mariadb: false }.definition();
    let raw = |pairs: &str| -> RawConfig {
        let pairs = format!("database.hostname=h database.user=u database.server.name=p {pairs}");
        pairs
            .split_whitespace()
            .map(|it| it.split_once('=').unwrap())
            .map(|(k, v)| (k.into(), v.into()))
            .collect()
    };
    let settings = |pairs| {
        let config = definition().parse(raw(pairs))?;
        crate::mysql::settings::Settings::new(&config, false)
    };
    let former =
        settings("database.whitelist=d table.whitelist=.*a database.history.kafka.topic=t")
            .unwrap();
    assert_eq!(
        [("d", "a"), ("d", "b"), ("e", "a")].map(|(d, t)| former.emits(d, t)),
        [true, false, false]
    );
    for pair in ["schema.history.internal.kafka.topic=t", "gtid.new.channel.position=earliest"] {
        assert_eq!(definition().validate(&raw(pair)).warnings.len(), 2, "{pair}");
    }
    let errors = definition().validate(&raw("database.include=d")).errors;
    assert!(
        matches!(&errors[..], [it] if it.message.contains("database.include.list")),
        "{errors:?}"
    );
    for pair in [
        "column.mask.hash.MD5.with.salt.x=a",
        "snapshot.select.statement.overrides=d.a",
        "database.useSSL=true",
        "snapshot.mode=custom",
        "signal.kafka.topic=t",
    ] {
        assert!(settings(pair).is_err(), "{pair}");
    }
}
