//! Signals, incremental and blocking snapshots, and failover slots.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

const SIGNALS: &str = "CREATE TABLE signals (id text PRIMARY KEY, type text NOT NULL, data text);";
const ROWS: &str = "CREATE TABLE t (id int PRIMARY KEY, n int);
                    INSERT INTO t SELECT i, 0 FROM generate_series(1, 6) i;";

impl Fixture {
    /// Starts a task that has not read the existing rows.
    async fn with_signals(sql: &str, keys: &[(&str, &str)]) -> (Self, Task) {
        let own = [
            ("signal.data.collection", "public.signals"),
            ("table.exclude.list", "public.signals"),
            ("snapshot.mode", "no_data"),
            ("incremental.snapshot.chunk.size", "2"),
        ];
        let mut fixture = Self::new(&format!("{SIGNALS}{sql}"), &[&own, keys].concat()).await;
        let mut task = fixture.start().await;
        assert_eq!(fixture.drain(&mut task).await, []);
        (fixture, task)
    }

    async fn signal(&self, id: &str, kind: &str, data: Json) {
        let sql = "INSERT INTO signals VALUES ($1, $2, $3)";
        self.client.execute(sql, &[&id, &kind, &data.to_string()]).await.unwrap();
    }

    async fn request(&self, id: &str, table: &str) {
        self.signal(id, "execute-snapshot", json!({"data-collections": [table]})).await;
    }

    /// The offset's field about signals.
    fn requested(&self) -> Json {
        let field = self.offsets.values().find_map(|offset| offset.get("ottla_signals"));
        field.map_or(Json::Null, |text| serde_json::from_str(text.as_str().unwrap()).unwrap())
    }

    /// Commits batches until every signal so far is followed to its end.
    async fn complete(&mut self, task: &mut Task) -> Vec<Record> {
        let mut records = self.drain(task).await;
        for _ in 0..10 * MAX_POLLS {
            let requested = self.requested();
            if requested["incremental"][0].is_null() && requested["blocking"][0].is_null() {
                records.extend(self.drain(task).await);
                return records;
            }
            records.extend(self.poll(task).await.unwrap());
        }
        panic!("the snapshots never end: {}", self.requested());
    }
}

/// The column `id` of each record's new row.
fn ids(records: &[Record]) -> Vec<i64> {
    records.iter().map(|it| payload(&it.value)["after"]["id"].as_i64().unwrap()).collect()
}

fn failures(task: &Task) -> String {
    task.report().problems().remove("signal_failed").unwrap_or_default()
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_incremental_snapshot_resumes_after_a_kill_at_every_chunk() {
    let (mut fixture, mut task) = Fixture::with_signals(ROWS, &[]).await;
    fixture.request("a", "public.t").await;
    let mut records = Vec::new();
    for _ in 0..3 {
        records.extend(fixture.next_records(&mut task).await);
        // This batch is never committed.
        drop((task.poll().await.unwrap(), task));
        fixture.await_slot("NOT active").await;
        task = fixture.start().await;
    }
    records.extend(fixture.complete(&mut task).await);
    assert_eq!(ids(&records), [1, 2, 3, 4, 5, 6]);
    let event = payload(&records[0].value);
    assert_eq!((&event["op"], &event["source"]["snapshot"]), (&json!("r"), &json!("incremental")));
    assert_eq!(fixture.requested(), Json::Null);
    assert_eq!(fixture.sql("SELECT id FROM signals").await, ["a"]);
    fixture.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn signals_pause_resume_and_stop_a_snapshot() {
    let sql = format!(
        "{ROWS} INSERT INTO t SELECT generate_series(7, 400); CREATE TABLE u (LIKE t INCLUDING ALL); INSERT INTO u VALUES (0)"
    );
    let (mut fixture, mut task) = Fixture::with_signals(&sql, &[]).await;
    fixture.request("a", "public.[tu]").await;
    let mut records = fixture.next_records(&mut task).await;
    fixture.signal("b", "pause-snapshot", Json::Null).await;
    records.extend(fixture.drain(&mut task).await);
    task.stop().await;

    let mut task = fixture.start().await;
    fixture.sql("UPDATE t SET n = 1 WHERE id = 1").await;
    assert_eq!(summary(&fixture.drain(&mut task).await), ["t u {id:1} {id:1,n:1}"]);
    fixture.signal("c", "resume-snapshot", Json::Null).await;
    records.extend(fixture.next_records(&mut task).await);
    let stop = json!({"type": "incremental", "data-collections": ["public.t"]});
    fixture.signal("d", "stop-snapshot", stop).await;
    records.extend(fixture.complete(&mut task).await);
    let read = i64::try_from(records.len()).unwrap() - 1;
    assert!((4..400).contains(&read), "{read}");
    assert_eq!(ids(&records), (1..=read).chain([0]).collect::<Vec<_>>());
    assert_eq!(failures(&task), "");
    fixture.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn chunks_cover_every_row_whatever_orders_them() {
    let sql = r#"CREATE EXTENSION citext;
        CREATE TABLE pair (id int, a text, b float4, PRIMARY KEY (a, b));
        INSERT INTO pair SELECT i, E'\\''' || i % 2, i / 10.0 FROM generate_series(1, 6) i;
        CREATE TABLE cased (id int, k citext PRIMARY KEY);
        INSERT INTO cased SELECT i, chr(64 + i + i % 2 * 32) FROM generate_series(1, 6) i;
        CREATE TYPE spot AS (x int, y int); CREATE TYPE size AS ENUM ('s'); CREATE DOMAIN fit AS size;
        CREATE TABLE typed (id int, a regclass, b spot, c fit);
        ALTER TABLE typed REPLICA IDENTITY FULL;
        INSERT INTO typed SELECT i, 'cased', (i, 1)::spot, 's' FROM generate_series(1, 6) i;
        CREATE TABLE "No.Key" (id int, k numeric);
        ALTER TABLE "No.Key" REPLICA IDENTITY FULL;
        INSERT INTO "No.Key" VALUES (1, 1), (2, 1.0), (3, 1.00), (4, NULL), (5, 2), (6, NULL);
        CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY HASH (id);
        CREATE TABLE part0 PARTITION OF parts FOR VALUES WITH (MODULUS 2, REMAINDER 0);
        CREATE TABLE part1 PARTITION OF parts FOR VALUES WITH (MODULUS 2, REMAINDER 1);
        INSERT INTO parts SELECT generate_series(1, 6);
        CREATE TABLE wide (id int PRIMARY KEY, body text);
        INSERT INTO wide SELECT i, repeat('x', 3 << 20) FROM generate_series(1, 6) i;
        CREATE TABLE colors (id int PRIMARY KEY, color text);
        INSERT INTO colors SELECT i, CASE WHEN i > 0 THEN 'blue' END FROM generate_series(-6, 6) i;"#;
    let (mut fixture, mut task) = Fixture::with_signals(sql, &[]).await;
    let blue = json!([{"data-collection": "public.colors", "filter": "color = 'blue' -- only"}]);
    for (table, mut data) in [
        ("public.pair", json!({})),
        ("public.cased", json!({})),
        ("public.typed", json!({"surrogate-key": "a"})),
        ("public.typed", json!({"surrogate-key": "b"})),
        ("public.typed", json!({"surrogate-key": "c"})),
        (r#""public"."No.Key""#, json!({"surrogate-key": "k"})),
        ("public.parts", json!({})),
        ("public.wide", json!({})),
        ("public.colors", json!({"additional-conditions": blue})),
    ] {
        data["data-collections"] = json!([table]);
        let id = format!("{table} {}", data["surrogate-key"]);
        fixture.signal(&id, "execute-snapshot", data).await;
        let mut read = ids(&fixture.complete(&mut task).await);
        read.sort_unstable();
        assert_eq!((read, failures(&task)), (vec![1, 2, 3, 4, 5, 6], String::new()), "{table}");
    }
    fixture.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_signal_that_cannot_be_followed_is_reported_until_its_row_is_deleted() {
    let sql = format!(
        "{ROWS} CREATE TABLE keyless (id int); ALTER TABLE keyless REPLICA IDENTITY FULL; CREATE SEQUENCE s"
    );
    let (mut fixture, mut task) = Fixture::with_signals(&sql, &[]).await;
    let on_t = |kind, filter| json!({"type": kind, "data-collections": ["public.t"], "additional-condition": filter});
    let cases = [
        ("snapshot", json!({}), "'snapshot' is unknown"),
        ("pause-snapshot", json!({}), "no incremental snapshot"),
        ("execute-snapshot", json!({"data-collections": ["t"]}), "'t' matches no table"),
        ("execute-snapshot", json!({"data-collections": ["public.keyless"]}), "no primary key"),
        ("execute-snapshot", on_t("incremental", "absent = 1"), "\"absent\" does not exist"),
        ("execute-snapshot", on_t("blocking", "missing = 1"), "\"missing\" does not exist"),
        ("execute-snapshot", on_t("incremental", "nextval('s') > 0"), "read-only transaction"),
        ("execute-snapshot", on_t("blocking", "setval('s', 1) > 0"), "setval() in a read-only"),
    ];
    for (id, (kind, data, _)) in cases.iter().enumerate() {
        fixture.signal(&id.to_string(), kind, data.clone()).await;
    }
    fixture.request("good", "public.t").await;
    assert_eq!(ids(&fixture.complete(&mut task).await), [1, 2, 3, 4, 5, 6]);
    assert_eq!(task.report().skipped()["signal"], 8);
    task.stop().await;

    let mut task = fixture.start().await;
    for (_, _, reason) in &cases {
        assert!(failures(&task).contains(reason), "{reason}: {}", failures(&task));
    }
    fixture.sql("DELETE FROM signals WHERE id <> '2'").await;
    fixture.drain(&mut task).await;
    assert_eq!(failures(&task).matches("The signal '").count(), 1);
    fixture.sql("TRUNCATE signals").await;
    fixture.drain(&mut task).await;
    assert_eq!((failures(&task), fixture.requested()), (String::new(), Json::Null));

    fixture.set(&[("signal.data.collection", "public.t")]);
    let problems = PostgresConnector.validate(&fixture.parsed(), &fixture.environment).await.errors;
    assert!(problems.iter().any(|it| it.message.contains("lacks one of the columns")));
    fixture.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_blocking_snapshot_meets_the_stream_and_starts_again_after_a_kill() {
    let (mut fixture, mut task) = Fixture::with_signals(ROWS, &[("max.batch.size", "1")]).await;
    let filter = json!([{"data-collection": "public.t", "filter": "SELECT * FROM t WHERE id < 5 ORDER BY id"}]);
    let data = json!({"type": "BLOCKING", "data-collections": ["public.t"], "additional-conditions": filter});
    fixture.signal("a", "execute-snapshot", data).await;
    assert_eq!(ids(&fixture.next_records(&mut task).await), [1]);
    drop(task);
    fixture.sql("DELETE FROM t WHERE id = 1; UPDATE t SET n = 1 WHERE id = 2").await;
    fixture.await_slot("NOT active").await;

    let mut task = fixture.start().await;
    let mut records = fixture.complete(&mut task).await;
    fixture.sql("UPDATE t SET n = 2 WHERE id = 3").await;
    records.extend(fixture.drain(&mut task).await);
    let expected = [
        "t d {id:1} null",
        "t - {id:1} null",
        "t u {id:2} {id:2,n:1}",
        "t r {id:2} {id:2,n:1}",
        "t r {id:3} {id:3,n:0}",
        "t r {id:4} {id:4,n:0}",
        "t u {id:3} {id:3,n:2}",
    ];
    assert_eq!(summary(&records), expected);
    fixture.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_table_that_is_added_later_is_published_and_read_on_a_signal() {
    let sql = format!("{ROWS} CREATE TABLE first (id int PRIMARY KEY)");
    let keys = [
        ("publication.autocreate.mode", "filtered"),
        ("table.exclude.list", ""),
        ("table.include.list", "public.first"),
    ];
    let (mut fixture, mut task) = Fixture::with_signals(&sql, &keys).await;
    task.stop().await;
    // This transaction writes before the table is published, and commits after the signal.
    let writer = fixture.session().await;
    writer.batch_execute("BEGIN; UPDATE t SET n = 1 WHERE id = 1").await.unwrap();
    fixture.set(&[("table.include.list", "public.first,public.t,public.new")]);
    let mut task = fixture.start().await;
    fixture.request("a", "public.t").await;
    let mut records = fixture.drain(&mut task).await;
    for _ in 0..5 {
        records.extend(fixture.poll(&mut task).await.unwrap());
    }
    writer.batch_execute("COMMIT").await.unwrap();
    records.extend(fixture.complete(&mut task).await);
    let rows = summary(&records);
    assert!(rows.contains(&"t r {id:1} {id:1,n:1}".into()), "{rows:?}");
    assert!(rows.contains(&"t r {id:6} {id:6,n:0}".into()), "{rows:?}");

    fixture.sql("CREATE TABLE new (id int PRIMARY KEY); INSERT INTO new VALUES (1)").await;
    fixture.request("b", "public.new").await;
    let mut records = fixture.complete(&mut task).await;
    fixture.sql("INSERT INTO new VALUES (2); UPDATE t SET n = 2 WHERE id = 6").await;
    records.extend(fixture.drain(&mut task).await);
    let rows = summary(&records);
    for expected in ["new r {id:1} {id:1}", "t u {id:6} {id:6,n:2}"] {
        assert!(rows.contains(&expected.into()), "{rows:?} {}", failures(&task));
    }
    assert!(rows.iter().any(|row| row.ends_with("{id:2} {id:2}")), "{rows:?}");
    fixture.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_commit_that_is_streamed_but_not_visible_is_not_overwritten() {
    let (mut fixture, mut task) = Fixture::with_signals(ROWS, &[]).await;
    // Only the writer below waits for the standby, which does not exist.
    let writer = fixture.session().await;
    let configure = async |admin: &Client, change: &str| {
        admin.batch_execute(&format!("ALTER SYSTEM {change}")).await.unwrap();
        admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    };
    configure(&fixture.client, "SET synchronous_commit = local").await;
    configure(&fixture.client, "SET synchronous_standby_names = absent").await;
    let commits = tokio::spawn(async move {
        // The first commits may precede the reload.
        let sql = "SET synchronous_commit = on; UPDATE t SET n = n + 1 WHERE id = 1";
        while writer.batch_execute(sql).await.is_ok() {}
    });
    let waiting =
        "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND datname = current_database()";
    while fixture.sql(&format!("SELECT 1 {waiting}")).await.is_empty() {
        assert!(!commits.is_finished());
    }
    fixture.request("a", "public.t").await;
    let mut records = fixture.drain(&mut task).await;
    for _ in 0..5 {
        records.extend(fixture.poll(&mut task).await.unwrap());
    }
    fixture.sql(&format!("SELECT pg_terminate_backend(pid) {waiting}")).await;
    commits.await.unwrap();
    configure(&fixture.client, "RESET synchronous_standby_names").await;
    configure(&fixture.client, "RESET synchronous_commit").await;
    records.extend(fixture.complete(&mut task).await);
    let last = summary(&records).into_iter().rfind(|row| row.contains("{id:1}"));
    let expected =
        fixture.sql("SELECT 't r {id:1} {id:1,n:' || n || '}' FROM t WHERE id = 1").await;
    assert_eq!(last.as_ref(), expected.first());
    fixture.stop(task).await;
}

/// Updates, deletes and inserts rows. `n` grows with each change of a key.
async fn write(client: Client, seed: u64, is_done: Arc<std::sync::atomic::AtomicBool>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mode = if seed.is_multiple_of(2) { "local" } else { "off" };
    client.batch_execute(&format!("SET synchronous_commit = {mode}")).await.unwrap();
    while !is_done.load(std::sync::atomic::Ordering::Relaxed) {
        let id = rng.random_range(1..=60);
        let change = match rng.random_range(0..6) {
            0 => format!("DELETE FROM t WHERE id = {id}"),
            1 => {
                format!("INSERT INTO t VALUES ({id}, nextval('s'), large()) ON CONFLICT DO NOTHING")
            }
            _ => format!("UPDATE t SET n = nextval('s') WHERE id = {id}"),
        };
        let sql = format!("SELECT pg_advisory_xact_lock({id}); {change}; SELECT pg_sleep(0.002)");
        client.batch_execute(&sql).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn with_concurrent_writes_and_kills_the_copy_ends_equal_and_never_goes_back() {
    for identity in ["DEFAULT", "FULL"] {
        let sql = format!(
            "CREATE SEQUENCE s; CREATE TABLE t (id int PRIMARY KEY, n int, body text);
             ALTER TABLE t ALTER body SET STORAGE EXTERNAL, REPLICA IDENTITY {identity};
             CREATE FUNCTION large() RETURNS text LANGUAGE sql AS 'SELECT repeat(md5(random()::text), 99)';
             INSERT INTO t SELECT i, 0, large() FROM generate_series(1, 60) i"
        );
        let keys = [("incremental.snapshot.chunk.size", "5")];
        let (mut fixture, mut task) = Fixture::with_signals(&sql, &keys).await;
        let (is_done, mut writers) = (Arc::default(), Vec::new());
        for seed in 0..3 {
            writers.push(tokio::spawn(write(fixture.session().await, seed, Arc::clone(&is_done))));
        }
        fixture.request("a", "public.t").await;
        let mut records = fixture.drain(&mut task).await;
        for _ in 0..3 {
            for _ in 0..5 {
                records.extend(fixture.poll(&mut task).await.unwrap());
            }
            drop((task.poll().await.unwrap(), task));
            fixture.await_slot("NOT active").await;
            task = fixture.start().await;
        }
        records.extend(fixture.complete(&mut task).await);
        is_done.store(true, std::sync::atomic::Ordering::Relaxed);
        futures::future::try_join_all(writers).await.unwrap();
        // This commit flushes the asynchronous ones.
        fixture.sql("SELECT setval('s', 1)").await;
        records.extend(fixture.drain(&mut task).await);

        let (mut copy, mut versions) = (BTreeMap::<i64, (i64, String)>::new(), BTreeMap::new());
        for record in &records {
            let (id, event) =
                (payload(&record.key)["id"].as_i64().unwrap(), payload(&record.value));
            let old = copy.remove(&id);
            let Some(n) = event["after"]["n"].as_i64() else { continue };
            assert!(versions.insert(id, n) <= Some(n), "the row {id} went back to {n}");
            let body = event["after"]["body"].as_str().unwrap();
            let kept = old.filter(|_| body == "__debezium_unavailable_value").map(|old| old.1);
            copy.insert(id, (n, kept.unwrap_or_else(|| body[..9].to_owned())));
        }
        let copy: Vec<_> = copy.iter().map(|(id, (n, body))| format!("{id} {n} {body}")).collect();
        let sql = "SELECT concat_ws(' ', id, n, left(body, 9)) FROM t ORDER BY id";
        assert_eq!(copy, fixture.sql(sql).await, "{identity}");
        fixture.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_failover_slot_is_created_or_converted_if_the_server_has_them() {
    let mut fixture = Fixture::new(ROWS, &[("slot.failover", "true")]).await;
    if fixture.sql("SELECT current_setting('server_version_num')::int < 170000").await == ["t"] {
        let problems =
            PostgresConnector.validate(&fixture.parsed(), &fixture.environment).await.errors;
        assert!(problems.iter().any(|it| it.key == "slot.failover"), "{problems:?}");
        return assert_fatal(fixture.try_start().await, "needs PostgreSQL 17");
    }
    for (mode, first) in [("initial", "true"), ("no_data", "true"), ("initial", "false")] {
        fixture.set(&[("snapshot.mode", mode), ("slot.failover", first)]);
        assert_eq!(fixture.run().await.is_empty(), mode == "no_data");
        assert_eq!(fixture.slot("failover::text").await, [first]);
        fixture.set(&[("slot.failover", "true")]);
        fixture.sql("UPDATE t SET n = n + 1 WHERE id = 1").await;
        assert_eq!(ids(&fixture.run().await), [1]);
        assert_eq!(fixture.slot("failover").await, ["t"]);
        fixture.await_slot("NOT active").await;
        fixture.slot("pg_drop_replication_slot(slot_name)").await;
        fixture.offsets.clear();
    }
}
