//! The repairs and the held tables of an exact copy.

use super::*;
use crate::{pins::tests::SECRET, tests::support::markers};

const EXACT: [(&str, &str); 4] = [
    ("ottla.exact.copy", "true"),
    ("publish.via.partition.root", "true"),
    ("publication.autocreate.mode", "filtered"),
    ("table.include.list", r"public\..*"),
];
const TABLES: &str = "CREATE TABLE t (id int PRIMARY KEY, v text) PARTITION BY RANGE (id);
    CREATE TABLE t1 PARTITION OF t FOR VALUES FROM (0) TO (10);
    CREATE TABLE t2 PARTITION OF t FOR VALUES FROM (10) TO (10000);
    CREATE TABLE u (id int PRIMARY KEY, v text);
    INSERT INTO t VALUES (1, 'a'), (11, 'b'); INSERT INTO u VALUES (1, 'a')";

impl Fixture {
    /// Commits batches until the records have a marker.
    async fn await_marker(&mut self, task: &mut Task, records: &mut Vec<Record>, marker: &str) {
        let start = records.len();
        for _ in 0..MAX_POLLS * 10 {
            records.extend(self.poll(task).await.unwrap());
            if markers(&records[start..]).iter().any(|it| it == marker) {
                return;
            }
        }
        panic!("there is no '{marker}': {:?}", task.report());
    }

    async fn resync(&mut self, mut task: Task, table: &str) -> Task {
        task.stop().await;
        let now_ms = self.environment.clock.wall_ms().to_string();
        self.set(&[(&format!("ottla.resync.public.{table}"), &now_ms)]);
        self.start().await
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_gap_in_the_same_table_is_repaired_and_leaves_no_problem() {
    for script in [
        "ALTER TABLE t DETACH PARTITION t1; DROP TABLE t1",
        "TRUNCATE t1",
        "DROP TABLE t1, t2",
        "DROP TABLE t1, t2; CREATE TABLE t3 PARTITION OF t DEFAULT",
        "CREATE TABLE t3 PARTITION OF t DEFAULT; INSERT INTO t VALUES (-1, 'c'); DROP TABLE t3",
        "ALTER TABLE t DETACH PARTITION t1; DELETE FROM t1;
         ALTER TABLE t ATTACH PARTITION t1 FOR VALUES FROM (-10) TO (10)",
        "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id, v)",
        "ALTER PUBLICATION dbz_publication DROP TABLE t; DELETE FROM t WHERE id = 1",
    ] {
        let mut db = Fixture::new(TABLES, &EXACT).await;
        let mut records = db.run().await;
        assert_eq!(markers(&records), [""; 0]);
        db.sql(script).await;
        let mut task = db.start().await;
        records.extend(db.settle(&mut task, &[]).await);
        assert_eq!(markers(&records), ["t begin", "t end"], "{script}");
        db.assert_copy(&records, "t").await;
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_column_that_is_no_longer_generated_is_repaired() {
    let table = "CREATE TABLE t (id int PRIMARY KEY, g int GENERATED ALWAYS AS (id) STORED);
        INSERT INTO t VALUES (1)";
    let mut db = Fixture::new(table, &EXACT).await;
    let mut records = db.run().await;
    // PostgreSQL 18 publishes stored columns, so their values are not missing.
    let repairs = usize::from(!summary(&records)[0].contains("g:"));
    db.sql("ALTER TABLE t ALTER g DROP EXPRESSION").await;
    let mut task = db.start().await;
    records.extend(db.settle(&mut task, &[]).await);
    assert_eq!(markers(&records), ["t begin", "t end"].repeat(repairs));
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_label_that_is_added_and_renamed_between_two_checks_is_a_gap_inside_any_type() {
    const TYPES: &str = "CREATE TYPE e AS ENUM ('a'); CREATE DOMAIN list AS e[];
        CREATE TYPE span AS RANGE (subtype = e);
        CREATE TYPE pair AS (gone int, note text, label e, other e);
        ALTER TYPE pair DROP ATTRIBUTE gone; CREATE TYPE deep AS (pairs pair[], s span)";
    // Each of these types quotes it in its own way.
    const LABEL: &str = r#"'n "(,]} \'"#;
    let values = [
        ("e", "$"),
        ("list", "ARRAY[NULL, 'a', $]"),
        ("e[]", "array_fill($, '{1,2}', '{0,0}')"),
        ("pair", "ROW('{b,c', $, NULL)"),
        ("span", "span(NULL, $)"),
        ("span_multirange", "span_multirange(span(NULL, 'a'), span($, NULL))"),
        ("deep", "ROW(ARRAY[NULL, ROW('', 'a', $)::pair], 'empty')"),
    ];
    let names = Vec::from_iter((0..values.len()).map(|number| format!("t{number}")));
    let (mut tables, mut updates) = (TYPES.to_owned(), String::new());
    for (name, (kind, value)) in names.iter().zip(values) {
        tables += &format!("; CREATE TABLE {name} (id int PRIMARY KEY, v {kind})");
        tables += &format!("; INSERT INTO {name} VALUES (1)");
        updates +=
            &format!("UPDATE {name} SET v = {};", value.replace('$', &format!("{LABEL}::e")));
    }
    let gaps = Vec::from_iter(names.iter().map(|name| format!("gap.public.{name}")));
    let gaps = Vec::from_iter(gaps.iter().map(String::as_str));
    let plain = [("ottla.lossy.modes", "replace_with_null")];
    for (keys, is_renamed, repairs, problems) in [
        (&EXACT[..], false, 0, &[][..]),
        (&EXACT, true, names.len(), &[]),
        (&plain, true, 0, &gaps),
    ] {
        let mut db = Fixture::new(&tables, keys).await;
        let mut records = db.run().await;
        db.sql(&format!("ALTER TYPE e ADD VALUE {LABEL}")).await;
        db.sql(&updates).await;
        if is_renamed {
            db.sql(&format!("ALTER TYPE e RENAME VALUE {LABEL} TO 'm'")).await;
        }
        let mut task = db.start().await;
        records.extend(db.settle(&mut task, problems).await);
        assert_eq!(markers(&records).len(), 2 * repairs, "{keys:?}: {:?}", markers(&records));
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_label_whose_name_is_used_again_is_a_gap_but_later_labels_are_none() {
    const TABLE: &str = "CREATE TYPE e AS ENUM ('a'); CREATE TABLE t (id int PRIMARY KEY, v e)";
    const INSERT: &str = "INSERT INTO t VALUES (1, 'new')";
    const REUSE: &str = "ALTER TYPE e RENAME VALUE 'new' TO 'old'; ALTER TYPE e ADD VALUE 'new'";
    for (first, later, repairs) in [
        (INSERT, "ALTER TYPE e ADD VALUE 'x'; ALTER TYPE e ADD VALUE 'y'", 0),
        (INSERT, REUSE, 1),
        (INSERT, &*format!("{REUSE}; GRANT USAGE ON TYPE e TO public"), 1),
        ("", &*format!("{INSERT}; {REUSE}"), 1),
    ] {
        let mut db = Fixture::new(TABLE, &EXACT).await;
        let mut records = db.run().await;
        for sql in [
            "ALTER TYPE e ADD VALUE 'new'",
            first,
            later,
            "INSERT INTO t VALUES (2, enum_last(NULL::e))",
        ] {
            db.sql(sql).await;
        }
        let mut task = db.start().await;
        records.extend(db.settle(&mut task, &[]).await);
        assert_eq!(markers(&records).len(), 2 * repairs, "{later}: {:?}", markers(&records));
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn freezing_or_rewriting_the_catalog_is_no_gap() {
    let mut db = Fixture::new(TABLES, &EXACT).await;
    db.run().await;
    for sql in [
        "VACUUM FREEZE pg_inherits",
        "VACUUM (FULL, FREEZE) pg_inherits, pg_attribute",
        "CLUSTER pg_inherits USING pg_inherits_relid_seqno_index",
    ] {
        db.sql(sql).await;
    }
    let mut task = db.start().await;
    assert_eq!(db.settle(&mut task, &[]).await, []);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_truncated_partition_is_repaired_after_its_traces_are_gone() {
    for script in [
        "TRUNCATE t1|VACUUM FULL t1",
        "TRUNCATE t1|CLUSTER t1 USING t1_pkey",
        "TRUNCATE t|INSERT INTO t VALUES (2, 'c')|TRUNCATE t1, t2",
    ] {
        let mut db = Fixture::new(TABLES, &EXACT).await;
        let mut records = db.run().await;
        for sql in script.split('|') {
            db.sql(sql).await;
        }
        let mut task = db.start().await;
        records.extend(db.settle(&mut task, &[]).await);
        assert_eq!(markers(&records), ["t begin", "t end"], "{script}");
        db.assert_copy(&records, "t").await;
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn other_tables_stream_during_a_repair_and_an_interrupted_one_starts_again() {
    let sql = format!("{TABLES}; INSERT INTO t SELECT n, n FROM generate_series(20, 2000) n");
    let mut db = Fixture::new(&sql, &EXACT).await;
    let mut records = db.run().await;
    db.set(&[("max.batch.size", "2")]);
    db.sql("DROP TABLE t1").await;
    let mut task = db.start().await;
    db.await_marker(&mut task, &mut records, "t begin").await;
    db.sql("DELETE FROM t WHERE id = 11; UPDATE u SET v = 'during'").await;
    while !summary(&records[records.len() - 1..])[0].contains("during") {
        records.extend(db.next_records(&mut task).await);
    }
    assert_eq!(markers(&records), ["t begin"]);
    assert!(db.offsets.values().any(|offset| offset.contains_key("gap.*")));
    task.stop().await;

    db.set(&[("max.batch.size", "100")]);
    let mut task = db.start().await;
    db.await_marker(&mut task, &mut records, "t begin").await;
    // These changes exceed the spool.
    db.sql("UPDATE t SET v = 'later' WHERE id < 500").await;
    records.extend(db.settle(&mut task, &[]).await);
    assert_eq!(markers(&records), ["t begin", "t begin", "t end"]);
    let lines = summary(&records);
    let mut bracket =
        lines.iter().skip_while(|it| *it != "t begin").take_while(|it| *it != "t end");
    assert!(!bracket.any(|line| line.starts_with("t u") || line.starts_with("t d")));
    db.assert_copy(&records, "t").await;
    assert!(db.offsets.values().all(|offset| !offset.contains_key("gap.*")));
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn ddl_during_a_repair_does_not_deadlock_with_a_query_of_the_stream() {
    let sql =
        "CREATE TABLE t (id int PRIMARY KEY, v text); ALTER TABLE t ALTER v SET STORAGE EXTERNAL;
        INSERT INTO t VALUES (0, repeat('x', 9000));
        INSERT INTO t SELECT n, n FROM generate_series(1, 2000) n";
    let mut db = Fixture::new(sql, &EXACT).await;
    let mut records = db.run().await;
    db.set(&[("max.batch.size", "2")]);
    db.sql("ALTER TABLE t ADD a int DEFAULT 1").await;
    let mut task = db.start().await;
    db.await_marker(&mut task, &mut records, "t begin").await;

    // The stream reads the unchanged value of this row from the table.
    db.sql("UPDATE t SET id = -1 WHERE id = 0").await;
    let session = db.session().await;
    let ddl = tokio::spawn(async move { session.batch_execute("ALTER TABLE t ADD b int").await });
    let waiting = "SELECT 1 FROM pg_locks WHERE relation = 't'::regclass AND NOT granted";
    while db.sql(waiting).await.is_empty() {}
    let error = loop {
        match db.poll(&mut task).await {
            Ok(batch) => records.extend(batch),
            Err(error) => break error,
        }
        assert_eq!(markers(&records), ["t begin"]);
    };
    assert!(matches!(&error, Error::Retriable(text) if text.contains("lock timeout")), "{error}");
    task.stop().await;
    ddl.await.unwrap().unwrap();

    db.set(&[("max.batch.size", "500")]);
    let mut task = db.start().await;
    db.await_marker(&mut task, &mut records, "t end").await;
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_replaced_table_is_held_until_a_resync() {
    for script in [
        "DROP TABLE u; CREATE TABLE u (id int PRIMARY KEY, v text)",
        "CREATE SCHEMA s; CREATE TABLE s.u (LIKE u INCLUDING ALL); DROP TABLE u;
         ALTER TABLE s.u SET SCHEMA public",
    ] {
        for mode in ["filtered", "all_tables"] {
            let mut db = Fixture::new(TABLES, &EXACT).await;
            db.set(&[("publication.autocreate.mode", mode)]);
            let mut task = db.start().await;
            let mut records = db.drain(&mut task).await;
            db.sql("UPDATE u SET v = 'last'").await;
            db.sql(&format!("{script}; INSERT INTO u VALUES (2, 'new'); DELETE FROM t1")).await;
            let held = db.settle(&mut task, &["held.public.u"]).await;
            let expected = ["u u {id:1} {id:1,v:last}", "t d {id:1} null", "t - {id:1} null"];
            assert_eq!(summary(&held), expected, "{mode}: {script}");

            let mut task = db.resync(task, "u").await;
            records.extend(db.settle(&mut task, &[]).await);
            db.sql("INSERT INTO u VALUES (3, 'after')").await;
            records.extend(db.settle(&mut task, &[]).await);
            assert_eq!(markers(&records), ["u begin", "u end"]);
            db.assert_copy(&records, "u").await;
            db.stop(task).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_table_without_partitions_does_not_empty_the_copy_of_its_predecessor() {
    let mut db = Fixture::new(TABLES, &EXACT).await;
    let mut task = db.start().await;
    db.drain(&mut task).await;
    db.sql("DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY) PARTITION BY RANGE (id)").await;
    let mut task = db.resync(task, "t").await;
    assert_eq!(db.settle(&mut task, &[]).await, []);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_lost_slot_is_repaired_and_another_database_is_held() {
    let mut db = Fixture::new(TABLES, &EXACT).await;
    let mut records = db.run().await;
    db.await_slot("NOT active").await;
    db.slot("pg_drop_replication_slot(slot_name)").await;
    db.sql("DELETE FROM t1; DELETE FROM u").await;
    let mut task = db.start().await;
    records.extend(db.settle(&mut task, &[]).await);
    db.assert_copy(&records, "t").await;
    db.assert_copy(&records, "u").await;
    task.stop().await;

    // A copy of the database has the same OIDs.
    db.await_slot("NOT active").await;
    db.slot("pg_drop_replication_slot(slot_name)").await;
    let (name, server) = (db.name.clone(), testing::server());
    db.client = postgres::connect(&server, &Sandbox::default()).await.unwrap();
    db.sql(&format!("CREATE DATABASE {name}_copy TEMPLATE {name}")).await;
    db.set(&[("database.dbname", &format!("{name}_copy"))]);
    db.client = db.session().await;
    let mut task = db.start().await;
    db.sql("INSERT INTO u VALUES (2, 'new')").await;
    assert_eq!(db.settle(&mut task, &["held.public.t", "held.public.u"]).await, []);
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_slot_that_is_lost_with_a_restart_of_the_server_holds_each_table() {
    for is_restart_seen in [false, true] {
        let mut db = Fixture::new(TABLES, &EXACT).await;
        let mut records = db.run().await;
        // Other tests use the server, so the offset gets an earlier start instead.
        let started = db.sql("SELECT extract(epoch FROM pg_postmaster_start_time())").await;
        for value in db.offsets.values_mut().flat_map(|offset| offset.values_mut()) {
            if let Json::String(text) = value {
                *text = text.replace(&started[0], "1");
            }
        }
        if is_restart_seen {
            db.sql("UPDATE u SET v = 'after the restart'").await;
            records.extend(db.run().await);
            assert_eq!(markers(&records), [""; 0]);
        }
        db.await_slot("NOT active").await;
        db.slot("pg_drop_replication_slot(slot_name)").await;
        db.sql("DELETE FROM u").await;
        let mut task = db.start().await;
        if is_restart_seen {
            records.extend(db.settle(&mut task, &[]).await);
            db.assert_copy(&records, "u").await;
        } else {
            assert_eq!(db.settle(&mut task, &["held.public.t", "held.public.u"]).await, []);
        }
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_table_is_captured_and_one_without_a_key_waits_for_it() {
    let (mut db, mut task) = Fixture::started(TABLES, &EXACT).await;
    db.drain(&mut task).await;
    db.sql(
        "CREATE TABLE keyed (id int PRIMARY KEY); CREATE TABLE bare (id int);
         INSERT INTO keyed VALUES (1); INSERT INTO bare VALUES (1)",
    )
    .await;
    let mut records = db.settle(&mut task, &["no_identity", "repair.public.bare"]).await;
    db.sql(
        "INSERT INTO bare VALUES (2); UPDATE bare SET id = id + 1; INSERT INTO keyed VALUES (2)",
    )
    .await;
    records.extend(db.drain(&mut task).await);
    assert_eq!(summary(&records), ["keyed r {id:1} {id:1}", "keyed c {id:2} {id:2}"]);
    db.sql("ALTER TABLE bare ADD PRIMARY KEY (id)").await;
    records.extend(db.settle(&mut task, &[]).await);
    db.assert_copy(&records, "bare").await;
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_review_stops_only_its_table() {
    let sql = format!("{TABLES}; ALTER TABLE u ADD card text DEFAULT '{SECRET}'");
    let mut db = Fixture::new(&sql, &EXACT).await;
    db.set(&[("column.exclude.list", r"public\.u\.card")]);
    let mut task = db.start().await;
    db.drain(&mut task).await;
    db.sql("CREATE TABLE new (id int PRIMARY KEY); INSERT INTO new VALUES (1)").await;
    db.sql("ALTER TABLE u RENAME card TO other; UPDATE u SET v = 'b'; DELETE FROM t1").await;
    let records = db.settle(&mut task, &["repair.public.new", "repair.public.u"]).await;
    assert_eq!(summary(&records), ["t d {id:1} null", "t - {id:1} null"]);
    assert!(task.report().problems()["repair.public.new"].contains("ottla connect review"));
    task.stop().await;

    db.set(&[("column.exclude.list", r"public\.u\.(card|other)")]);
    db.reports.pins().lock().get_mut("public.new").unwrap().is_approved = true;
    let (mut task, mut records) = (db.start().await, Vec::new());
    db.await_marker(&mut task, &mut records, "new end").await;
    while !task.report().problems()["repair.public.u"].contains("once th") {
        records.extend(db.poll(&mut task).await.unwrap());
    }
    task.stop().await;
    db.reports.approve();
    let mut task = db.start().await;
    records.extend(db.settle(&mut task, &[]).await);
    db.assert_copy(&records, "new").await;
    assert!(summary(&records).contains(&"u r {id:1} {id:1,v:b}".to_owned()));
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_restore_that_drops_the_publication_holds_its_tables_and_repairs_the_others() {
    let mut db = Fixture::new(TABLES, &EXACT).await;
    let mut records = db.run().await;
    db.sql("UPDATE u SET v = 'last'").await;
    db.sql("DROP PUBLICATION dbz_publication").await;
    db.sql("DROP TABLE u; CREATE TABLE u (id int PRIMARY KEY, v text)").await;
    db.sql("INSERT INTO u VALUES (1, 'restored'); DELETE FROM t1").await;
    let mut task = db.start().await;
    // Version 18 skips the changes instead.
    if db.sql("SELECT current_setting('server_version_num')::int < 180000").await == ["t"] {
        let error = loop {
            match db.poll(&mut task).await {
                Ok(batch) => records.extend(batch),
                Err(error) => break error,
            }
        };
        assert!(matches!(error, Error::Retriable(_)), "{error}");
        task.stop().await;
        task = db.start().await;
    }
    records.extend(db.settle(&mut task, &["held.public.u"]).await);
    let last = summary(&records).into_iter().rfind(|line| line.starts_with("u "));
    assert_eq!(last.unwrap(), "u u {id:1} {id:1,v:last}");
    db.assert_copy(&records, "t").await;
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_partition_is_not_listed_even_before_its_root_is_published() {
    let mut db = Fixture::new(TABLES, &EXACT).await;
    let names = async |db: &Fixture| {
        let tables =
            PostgresConnector.capture().unwrap().tables(&db.parsed(), &db.environment).await;
        Vec::from_iter(tables.unwrap().into_iter().map(|table| table.name))
    };
    assert_eq!(names(&db).await, ["public.t", "public.u"]);
    db.run().await;
    db.sql("ALTER PUBLICATION dbz_publication DROP TABLE t").await;
    assert_eq!(names(&db).await, ["public.t", "public.u"]);
    let task = db.start().await;
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_table_with_a_nullable_key_waits_for_a_proper_one() {
    let (mut db, mut task) = Fixture::started(TABLES, &EXACT).await;
    db.drain(&mut task).await;
    db.sql(
        "CREATE TABLE loose (id int UNIQUE, v text); ALTER TABLE loose REPLICA IDENTITY FULL;
         INSERT INTO loose VALUES (1, 'a'), (NULL, 'b'), (NULL, 'c')",
    )
    .await;
    assert_eq!(db.settle(&mut task, &["nullable_key", "repair.public.loose"]).await, []);
    db.sql("INSERT INTO loose VALUES (4, 'later')").await;
    assert_eq!(db.drain(&mut task).await, []);
    db.sql("DELETE FROM loose WHERE id IS NULL; ALTER TABLE loose ALTER id SET NOT NULL").await;
    let records = db.settle(&mut task, &[]).await;
    db.assert_copy(&records, "loose").await;
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_table_with_the_topic_of_another_is_held_alone() {
    let sql = format!(r#"{TABLES}; CREATE TABLE "ö" (id int PRIMARY KEY)"#);
    let (mut db, mut task) = Fixture::started(&sql, &EXACT).await;
    db.drain(&mut task).await;
    db.sql(r#"CREATE TABLE "ä" (id int PRIMARY KEY); INSERT INTO "ä" VALUES (1)"#).await;
    assert_eq!(db.settle(&mut task, &["held.public.ä"]).await, []);

    let mut task = db.resync(task, "ä").await;
    db.sql(r#"INSERT INTO "ä" VALUES (2); INSERT INTO "ö" VALUES (3)"#).await;
    let records = db.settle(&mut task, &["repair.public.ä"]).await;
    assert_eq!(summary(&records), ["_ c {id:3} {id:3}"]);
    db.sql(r#"ALTER TABLE "ä" RENAME TO a"#).await;
    let records = db.settle(&mut task, &[]).await;
    db.assert_copy(&records, "a").await;
    db.stop(task).await;
}
