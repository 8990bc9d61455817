//! A connector beside the application, other connectors and its own former release.

use super::*;

const TABLES: &str = "CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE b (id int PRIMARY KEY);";
const FILTERED: (&str, &str) = ("publication.autocreate.mode", "filtered");

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn two_filtered_connectors_share_a_publication() {
    let mut first = Fixture::new(TABLES, &[FILTERED, ("table.include.list", "public.a")]).await;
    let mut second = first.neighbour(&[("table.include.list", "public.b")]).await;
    first.run().await;
    assert_eq!(second.review().await, ["", ""]);
    second.run().await;
    for id in [1, 2] {
        first.sql(&format!("INSERT INTO a VALUES ({id}); INSERT INTO b VALUES ({id})")).await;
        for (db, table) in [(&mut first, "a"), (&mut second, "b")] {
            let mut task = db.start().await;
            let expected = format!("{table} c {{id:{id}}} {{id:{id}}}");
            assert_eq!(summary(&db.settle(&mut task, &[]).await), [expected]);
            task.stop().await;
        }
    }
    second.finish().await;
    first.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_second_connector_cannot_take_a_slot() {
    let mut first = Fixture::new(TABLES, &[]).await;
    let second = first.neighbour(&[("slot.name", &first.name)]).await;
    let resource = |db: &Fixture| PostgresConnector.exclusive_resource(&db.config).unwrap();
    assert_eq!(resource(&first), resource(&second));
    let port = format!("0{}", first.config["database.port"]);
    let local =
        [("slot.name", &*first.name), ("database.hostname", "LocalHost"), ("database.port", &port)];
    assert_eq!(resource(&first), resource(&first.neighbour(&local).await));
    assert_ne!(resource(&first), resource(&first.neighbour(&[]).await));

    let mut task = first.start().await;
    first.sql("INSERT INTO a VALUES (1)").await;
    assert_fatal(second.try_start().await, "set slot.name to another name");
    assert_eq!(summary(&first.drain(&mut task).await), ["a c {id:1} {id:1}"]);
    first.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_paused_connector_keeps_its_slot() {
    let sql = format!(
        "{TABLES} CREATE PUBLICATION dbz_publication FOR TABLE a;
         COMMENT ON PUBLICATION dbz_publication IS 'it''s mine'"
    );
    let mut first = Fixture::new(&sql, &[("table.include.list", "public.a")]).await;
    first.run().await;
    let name = first.name.clone();
    let slot = ("slot.name", &*name);
    let mut twin = first.neighbour(&[slot, ("name", &name)]).await;
    twin.cluster = "second";
    let mut alias = first.neighbour(&[slot, ("database.hostname", "127.1")]).await;
    // TLS accepts no such name.
    alias.set(&[("publication.name", "other"), ("database.sslmode", "disable")]);
    let mut moved = first.neighbour(&[]).await;
    moved.cluster = "second";
    moved.run().await;
    moved.set(&[slot]);
    first.sql("INSERT INTO a VALUES (1)").await;
    let expected = format!("belongs to the connector '{name}' of the Connect cluster first");
    let [errors, warnings] = alias.review().await;
    assert!(warnings.contains(&expected), "{errors}{warnings}");
    for other in [&twin, &alias, &moved] {
        assert_fatal(other.try_start().await, &expected);
    }
    assert_eq!(first.review().await, ["", ""]);
    assert_eq!(summary(&first.run().await), ["a c {id:1} {id:1}"]);

    // The connector's offsets are reset, it is replaced, and it moves to another cluster.
    first.offsets.clear();
    first.run().await;
    let mut successor = first.neighbour(&[slot]).await;
    successor.run().await;
    twin.offsets = successor.offsets;
    twin.run().await;

    let error = alias.try_start().await.err().unwrap().to_string();
    assert!(error.contains("of the Connect cluster second"), "{error}");
    first.sql(error.rsplit_once("run: ").unwrap().1).await;
    first.await_slot("NOT active").await;
    assert!(alias.review().await[1].contains("no publication records its connector"));
    moved.finish().await;
    alias.run().await;
    let sql = "SELECT obj_description(oid) FROM pg_publication WHERE pubname = 'dbz_publication'";
    assert_eq!(first.sql(sql).await, ["it's mine"]);
    first.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_application_can_write_tables_without_a_replica_identity() {
    let sql = format!(
        "{TABLES} CREATE TABLE other (n int); CREATE TABLE log (n int);
         CREATE TABLE late (id int PRIMARY KEY DEFERRABLE); INSERT INTO other VALUES (1)"
    );
    for mode in ["all_tables", "filtered"] {
        let keys = [("publication.autocreate.mode", mode), ("table.exclude.list", ".*other.*")];
        let mut db = Fixture::new(&sql, &keys).await;
        let [errors, warnings] = db.review().await;
        assert!(errors.is_empty() && warnings.contains("public.log, public.late"), "{warnings}");
        let mut task = db.start().await;
        db.sql(
            "UPDATE other SET n = 2; INSERT INTO log VALUES (1); UPDATE log SET n = 2;
             DELETE FROM late; CREATE TABLE other_2 AS SELECT 1 n; UPDATE other_2 SET n = 2",
        )
        .await;
        assert_eq!(summary(&db.settle(&mut task, &["no_identity"]).await), ["log c null {n:1}"]);

        db.follow_advice(&task, "no_identity").await;
        assert!(db.settle(&mut task, &["gap.public.late", "gap.public.log"]).await.is_empty());
        db.sql("UPDATE log SET n = 3").await;
        assert_eq!(summary(&db.drain(&mut task).await), ["log u null {n:3}"]);

        db.sql("ALTER TABLE a DROP CONSTRAINT a_pkey").await;
        db.settle(&mut task, &["gap.public.late", "gap.public.log", "no_identity"]).await;
        db.sql("DELETE FROM a").await;
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_later_partition_without_an_identity_stays_writable() {
    let sql = "CREATE TABLE t (id int) PARTITION BY LIST (id);
        CREATE TABLE t1 PARTITION OF t FOR VALUES IN (1); ALTER TABLE t1 REPLICA IDENTITY FULL;
        ALTER TABLE t REPLICA IDENTITY FULL";
    let keys =
        [FILTERED, ("table.include.list", "public.t"), ("publish.via.partition.root", "true")];
    let (mut db, mut task) = Fixture::started(sql, &keys).await;
    db.drain(&mut task).await;
    db.sql("CREATE TABLE t2 PARTITION OF t FOR VALUES IN (2); DELETE FROM t").await;
    db.settle(&mut task, &["no_identity"]).await;
    db.follow_advice(&task, "no_identity").await;
    db.settle(&mut task, &[]).await;
    db.sql("INSERT INTO t VALUES (1), (2); DELETE FROM t").await;
    let mut records = summary(&db.drain(&mut task).await);
    records.retain(|line| !line.contains('-'));
    assert_eq!(records, ["t c null {id:1}", "t c null {id:2}", "t d null null", "t d null null"]);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn tables_cannot_share_a_topic() {
    let (mut db, mut task) =
        Fixture::started(r#"CREATE TABLE "订单" (id int PRIMARY KEY)"#, &[]).await;
    db.sql(r#"CREATE TABLE "用户" (id int PRIMARY KEY); INSERT INTO "用户" VALUES (1)"#).await;
    let expected = "would share the topic 'p.public.__'";
    assert_fatal(db.try_drain(&mut task).await, expected);
    task.stop().await;
    for mode in ["initial", "initial_only"] {
        db.set(&[("snapshot.mode", mode)]);
        db.offsets.clear();
        assert!(db.review().await[0].contains(expected));
        assert_fatal(db.try_start().await, expected);
    }
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn validation_warns_of_topics_that_the_broker_cannot_both_create() {
    let sql = r#"CREATE TABLE a_b (id int PRIMARY KEY); CREATE TABLE "a.b" (id int PRIMARY KEY)"#;
    let [errors, warnings] = Fixture::new(sql, &[]).await.review().await;
    assert!(errors.is_empty() && warnings.contains("'p.public.a_b' and 'p.public.a.b'"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_advice_for_partitions_names_its_effect_on_other_readers() {
    let sql = "CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE t (id int) PARTITION BY LIST (id);
        CREATE TABLE t1 PARTITION OF t DEFAULT";
    let mut first = Fixture::new(sql, &[("table.include.list", "public.a")]).await;
    let second = first.neighbour(&[("table.include.list", "public.t")]).await;
    let [errors, _] = second.review().await;
    assert!(errors.ends_with("or set publish.via.partition.root=true\n"), "{errors}");

    first.run().await;
    let [errors, _] = second.review().await;
    assert!(errors.contains("only if nothing else reads the publication"), "{errors}");
    first.sql(errors.rsplit_once("run: ").unwrap().1).await;
    assert_eq!(second.review().await[0], "");
    first.finish().await;
}

/// Creates the slot, and stores an offset as the release 01075c9 does.
async fn start_as_released(db: &mut Fixture) {
    let name = &db.name;
    let sql =
        format!("SELECT lsn - '0/0' FROM pg_create_logical_replication_slot('{name}', 'pgoutput')");
    let lsn: u64 = db.sql(&sql).await[0].parse().unwrap();
    let offset = json!({"lsn": lsn, "lsn_proc": lsn, "lsn_commit": lsn});
    let partition = SourcePartition::new(&json!({"server": "p"}));
    db.offsets.insert(partition, offset.as_object().unwrap().clone());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn released_connectors_resume_from_a_publication_of_all_tables() {
    let sql = format!("{TABLES} CREATE PUBLICATION dbz_publication FOR ALL TABLES");
    let mut first = Fixture::new(&sql, &[("table.include.list", "public.a")]).await;
    let mut second = first.neighbour(&[("table.include.list", "public.[bc]")]).await;
    start_as_released(&mut first).await;
    start_as_released(&mut second).await;
    first.sql("INSERT INTO a VALUES (1); INSERT INTO b VALUES (2)").await;
    assert_eq!(summary(&first.run().await), ["a c {id:1} {id:1}"]);
    let mut task = second.start().await;
    first.sql("CREATE TABLE c (id int PRIMARY KEY); INSERT INTO c VALUES (3); DELETE FROM c").await;
    let expected = ["b c {id:2} {id:2}", "c c {id:3} {id:3}", "c d {id:3} null", "c - {id:3} null"];
    assert_eq!(summary(&second.settle(&mut task, &[]).await), expected);
    assert_eq!(first.sql("SELECT pubname FROM pg_publication").await, ["dbz_publication"]);

    first.sql("CREATE TABLE other (n int)").await;
    second.settle(&mut task, &["writes_rejected"]).await;
    second.follow_advice(&task, "writes_rejected").await;
    first.sql("DELETE FROM other").await;
    second.stop(task).await;
    first.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn released_connectors_resume_from_a_shared_filtered_publication() {
    // The second connector has dropped the first one's table.
    let sql = format!("{TABLES} CREATE PUBLICATION dbz_publication FOR TABLE ONLY b");
    let mut first = Fixture::new(&sql, &[FILTERED, ("table.include.list", "public.a")]).await;
    let mut second = first.neighbour(&[("table.include.list", "public.b")]).await;
    start_as_released(&mut first).await;
    start_as_released(&mut second).await;
    first.sql("INSERT INTO a VALUES (1); INSERT INTO b VALUES (1)").await;
    let mut task = first.start().await;
    assert_eq!(summary(&first.settle(&mut task, &["gap.public.a"]).await), ["a r {id:1} {id:1}"]);
    first.sql("INSERT INTO a VALUES (2); INSERT INTO b VALUES (2)").await;
    assert_eq!(summary(&second.run().await), ["b c {id:1} {id:1}", "b c {id:2} {id:2}"]);
    assert_eq!(summary(&first.drain(&mut task).await), ["a c {id:2} {id:2}"]);
    second.stop(task).await;
    first.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_slot_ahead_of_debeziums_offset_can_be_trusted() {
    let sql = format!("{TABLES} CREATE PUBLICATION dbz_publication FOR ALL TABLES");
    let mut db = Fixture::new(&sql, &[("lsn.flush.mode", "connector_and_driver")]).await;
    start_as_released(&mut db).await;
    let advance = "pg_replication_slot_advance(slot_name, pg_current_wal_lsn())";
    db.sql("CREATE SCHEMA idle").await;
    db.slot(advance).await;
    db.sql("INSERT INTO a VALUES (1)").await;
    assert_fatal(db.try_start().await, "offset.mismatch.strategy=trust_slot");
    db.set(&[("offset.mismatch.strategy", "trust_slot")]);
    let mut task = db.start().await;
    assert_eq!(summary(&db.settle(&mut task, &[]).await), ["a c {id:1} {id:1}"]);
    task.stop().await;

    db.sql("INSERT INTO a VALUES (2)").await;
    db.await_slot("NOT active").await;
    db.slot(advance).await;
    let mut task = db.start().await;
    assert!(db.settle(&mut task, &["gap.*"]).await.is_empty());
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_slot_at_risk_is_reported_and_an_invalidated_one_replaced() {
    let mut db = Fixture::new(TABLES, &[]).await;
    db.await_alone().await;
    let mut task = db.start().await;
    db.drain(&mut task).await;
    db.sql("ALTER SYSTEM SET max_slot_wal_keep_size = '1MB'").await;
    db.sql("SELECT pg_reload_conf()").await;
    for id in 1..=3 {
        db.sql(&format!("INSERT INTO a VALUES ({id}); SELECT pg_switch_wal()")).await;
    }
    // Nothing is committed, so the slot stays behind.
    for _ in 0..MAX_POLLS {
        if task.report().problems().is_empty() {
            task.poll().await.unwrap();
        }
    }
    let problems = task.report().problems();
    task.stop().await;
    db.sql("CHECKPOINT").await;
    db.sql("ALTER SYSTEM RESET max_slot_wal_keep_size").await;
    db.sql("SELECT pg_reload_conf()").await;
    assert!(problems["slot"].contains("max_slot_wal_keep_size"), "{problems:?}");
    assert_eq!(db.slot("wal_status").await, ["lost"]);

    assert!(db.review().await[0].contains("invalidated"));
    assert_fatal(db.try_start().await, "invalidated");
    db.set(&[("snapshot.mode", "when_needed")]);
    assert_eq!(db.review().await, ["", ""]);
    let mut task = db.start().await;
    db.sql("INSERT INTO a VALUES (4)").await;
    let records = db.settle(&mut task, &["gap.*"]).await;
    db.assert_copy(&records, "a").await;
    db.stop(task).await;
}
