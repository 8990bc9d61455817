//! Tests of the source against a real server.

mod exact;
mod mysql;

use ottla_connect_api::{Record, SourceBatch, Value, logical};
use serde_json::json;

use crate::source::*;
use crate::tests::support::{Fixture, Running, assert_contains};

type Source = Running<dyn SourceTask>;

async fn start(db: &Fixture, keys: &str, offsets: &SourceOffsets) -> Source {
    let config = db.config(&JdbcSource, &format!("poll.interval.ms=5 | {keys}"));
    let mut raw = config.raw().clone();
    raw.extend(JdbcSource.task_configs(&config, 1, &db.environment).await.unwrap().remove(0));
    let context = db.context(JdbcSource.definition().parse(raw).unwrap());
    let report = context.report.clone();
    Running {
        task: JdbcSource.start(String::new(), context, offsets.clone()).await.unwrap(),
        report,
    }
}

/// The next batch that has good or bad records, or the task's failure.
async fn next(task: &mut Source) -> Result<SourceBatch> {
    for _ in 0..2000 {
        let batch = task.poll().await?;
        if !batch.records.is_empty() || !batch.bad_records.is_empty() {
            return Ok(batch);
        }
    }
    panic!("no record arrived");
}

fn field<'a>(record: &'a Record, name: &str) -> &'a Value {
    record.value.value.field(record.value.schema.as_deref(), name).unwrap().1
}

fn ids(batch: &SourceBatch) -> Vec<i64> {
    batch.records.iter().map(|record| field(record, "id").as_i64().unwrap()).collect()
}

const TIES: &str = "
    CREATE TABLE t (id serial, at timestamp NOT NULL);
    INSERT INTO t (at) SELECT timestamp '2024-07-01' + n * interval '1 microsecond'
    FROM unnest('{1,2,2,2,3,3}'::int[]) n";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_restart_after_any_batch_resumes_exactly() {
    let db = Fixture::new(TIES).await;
    for mode in ["incrementing", "timestamp+incrementing"] {
        let keys = format!(
            "mode={mode} | timestamp.column.name=at | batch.max.rows=2 | db.timezone=Asia/Kolkata"
        );
        assert!(JdbcSource.supports_exactly_once(&db.config(&JdbcSource, &keys)));
        let mut offsets = SourceOffsets::new();
        for expected in [[1, 2], [3, 4], [5, 6]] {
            let batch = next(&mut start(&db, &keys, &offsets).await).await.unwrap();
            assert_eq!(ids(&batch), expected, "{mode}");
            offsets.extend(batch.offsets);
        }
        let (partition, offset) = offsets.first_key_value().unwrap();
        assert_eq!(
            partition.to_json(),
            json!({"protocol": "1", "table": db.schema.clone() + ".t"})
        );
        assert_eq!(offset["incrementing"], 6);
        JdbcSource.check_offset(partition, Some(offset)).unwrap();
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn no_row_is_lost_if_a_batch_ends_among_equal_timestamps() {
    let db = Fixture::new(TIES).await;
    let keys = "mode=timestamp | timestamp.column.name=at | batch.max.rows=2";
    assert!(!JdbcSource.supports_exactly_once(&db.config(&JdbcSource, keys)));
    let first = next(&mut start(&db, keys, &SourceOffsets::new()).await).await.unwrap();
    assert_eq!(first.offsets.values().next().unwrap()["timestamp_nanos"], 1000);

    let mut task = start(&db, keys, &first.offsets).await;
    let mut seen = Vec::new();
    for _ in 0..3 {
        seen.extend(ids(&next(&mut task).await.unwrap()));
    }
    seen.sort_unstable();
    assert_eq!(seen, [2, 3, 4, 5, 6]);

    db.sql("ALTER TABLE t ADD note text; UPDATE t SET at = now(), note = 'new' WHERE id = 1").await;
    let batch = next(&mut task).await.unwrap();
    assert_eq!((ids(&batch), field(&batch.records[0], "note")), (vec![1], &"new".into()));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_initial_timestamp_and_the_delay_bound_the_rows() {
    let db = Fixture::new(
        "CREATE TABLE t (id int, changed timestamptz, created timestamptz NOT NULL);
         INSERT INTO t VALUES (1, NULL, '2001-01-01'), (2, '2021-01-01', '2001-01-01'),
                              (3, NULL, '2020-01-01'), (4, now(), '2001-01-01')",
    )
    .await;
    let keys = "mode=timestamp | timestamp.column.name=changed,created";
    let bounded =
        format!("{keys} | timestamp.initial=1500000000000 | timestamp.delay.interval.ms=3600000");
    let mut task = start(&db, &bounded, &SourceOffsets::new()).await;
    assert_eq!(ids(&next(&mut task).await.unwrap()), [3, 2]);

    let from_now = format!("{keys} | timestamp.initial=-1");
    let stored = start(&db, &from_now, &SourceOffsets::new()).await.poll().await.unwrap().offsets;
    db.sql("INSERT INTO t VALUES (5, NULL, now())").await;
    assert_eq!(ids(&next(&mut start(&db, &from_now, &stored).await).await.unwrap()), [5]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn types_and_hostile_names_are_read() {
    let db = Fixture::new(
        r#"CREATE DOMAIN positive AS int;
        CREATE TABLE "a""; --" ("i""d" positive NOT NULL, b bool, f float8, n numeric(5,2),
            u numeric, d date, t time, ts timestamp, tz timestamptz, bin bytea, list int[],
            nothing text);
        INSERT INTO "a""; --" VALUES (1, true, 0.1, -1.5, 1.230, '1970-01-03', '00:00:01.5',
            '1970-01-01 01:00', '1970-01-01 00:00:02+00', '\x00ff', '{1,2}', NULL)"#,
    )
    .await;
    let keys = "mode=incrementing | incrementing.column.name=i\"d | topic.prefix=p- \
                | db.timezone=Europe/Paris";
    let record =
        next(&mut start(&db, keys, &SourceOffsets::new()).await).await.unwrap().records.remove(0);
    assert_eq!(&*record.topic, "p-a\"; --");
    let expected = vec![
        Value::Int32(1),
        Value::Boolean(true),
        Value::Float64(0.1),
        Value::Bytes(vec![0xff, 0x6a].into()),
        "1.230".into(),
        Value::Int32(2),
        Value::Int64(1_500_000),
        "1970-01-01T00:00:00.000000Z".into(),
        "1970-01-01T00:00:02.000000Z".into(),
        Value::Bytes(vec![0, 255].into()),
        "{1,2}".into(),
        Value::Null,
    ];
    assert_eq!(record.value.value, Value::Struct(expected));
    let schema = record.value.schema.unwrap();
    assert!(!schema.fields()[0].schema.optional && schema.fields()[1].schema.optional);
    assert_eq!(logical::scale(schema.field("n").unwrap().1), Ok(2));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn bulk_mode_repeats_in_bounded_batches() {
    let db = Fixture::new("").await;
    let keys = "mode=bulk | topic.prefix=q | batch.max.rows=4000";
    let query = "query=SELECT id FROM generate_series(1, 5000) id WHERE id > 0 -- all";
    let mut task = start(&db, &format!("{keys} | {query}"), &SourceOffsets::new()).await;
    for expected in [1..4001, 4001..5001, 1..4001] {
        let batch = next(&mut task).await.unwrap();
        assert_eq!((ids(&batch), batch.offsets.len()), (expected.collect(), 0));
    }
    let query = "query=SELECT repeat('x', 1 << 20) FROM generate_series(1, 6);";
    let mut task = start(&db, &format!("{keys} | {query}"), &SourceOffsets::new()).await;
    assert_eq!(next(&mut task).await.unwrap().records.len(), 4);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_query_cannot_write() {
    let db = Fixture::new(
        "CREATE TABLE t AS SELECT 1 AS id;
         CREATE FUNCTION wipe() RETURNS int LANGUAGE sql AS 'DELETE FROM t RETURNING id'",
    )
    .await;
    for query in [
        "SELECT wipe()",
        "SELECT set_config('transaction_read_only', 'off', true), wipe()",
        "SELECT 1) t; COMMIT; BEGIN READ WRITE; DELETE FROM t; COMMIT; SELECT (1",
        "WITH gone AS (DELETE FROM t RETURNING id) SELECT * FROM gone",
    ] {
        let keys = format!("mode=bulk | topic.prefix=q | query={query}");
        let result = next(&mut start(&db, &keys, &SourceOffsets::new()).await).await;
        assert!(matches!(result, Err(Error::Fatal(_))), "{query}: {result:?}");
    }
    assert_eq!(db.sql("TABLE t").await, ["1"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn tables_are_selected_and_divided() {
    let db = Fixture::new(
        "CREATE TABLE a (); CREATE TABLE b (); CREATE TABLE c (); CREATE VIEW v AS SELECT 1",
    )
    .await;
    for (keys, expected) in [
        ("", "ac b"),
        ("table.whitelist=b", "b"),
        ("table.blacklist=a | table.types=TABLE,VIEW", "bv c"),
        (r"table.include.list=.*\.[ab] | table.exclude.list=.*\.a", "b"),
    ] {
        let config = db.config(&JdbcSource, &format!("mode=bulk | {keys}"));
        let tasks = JdbcSource.task_configs(&config, 2, &db.environment).await.unwrap();
        let names = |task: &RawConfig| {
            let tables: Vec<Table> = serde_json::from_str(&task[TASK_TABLES]).unwrap();
            tables.into_iter().map(|table| table.name).collect::<String>()
        };
        assert_eq!(tasks.iter().map(names).collect::<Vec<_>>().join(" "), expected, "{keys}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn validation_names_the_key_at_fault() {
    let db = Fixture::new("CREATE TABLE t (id int, note text NOT NULL)").await;
    for (keys, expected) in [
        ("mode=bulk | connection.password=wrong", "connection.password: "),
        ("mode=bulk | table.whitelist=t,gone", "table.whitelist: the table gone does not exist"),
        ("mode=bulk | topic.prefix=q | query=TABLE gone", "query: cannot read the query"),
        ("mode=timestamp", "timestamp.column.name: "),
        ("mode=timestamp | timestamp.column.name=note", "has type text"),
        ("mode=incrementing", "set incrementing.column.name"),
        ("mode=incrementing | incrementing.column.name=id", "validate.non.null=false"),
    ] {
        assert_contains(db.problems(&JdbcSource, keys).await, expected);
    }
    let keys =
        r"mode=incrementing | incrementing.column.mapping=.*\.t:ID | validate.non.null=false";
    assert_eq!(db.problems(&JdbcSource, keys).await, "");
}

/// Polls until the status has a problem with this text. No record may arrive.
async fn await_problem(task: &mut Source, expected: &str) {
    let report = task.report.clone();
    for _ in 0..200 {
        if report.problems().values().any(|message| message.contains(expected)) {
            return;
        }
        assert!(task.poll().await.unwrap().records.is_empty());
    }
    panic!("{expected:?} is not in {:?}", report.problems());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_row_that_commits_late_is_read() {
    for keys in [
        "mode=incrementing",
        "mode=timestamp",
        "mode=timestamp+incrementing",
        "mode=incrementing | incrementing.column.name=id | query=TABLE t | topic.prefix=q",
    ] {
        let db =
            Fixture::new("CREATE TABLE t (id serial, at timestamp NOT NULL DEFAULT now())").await;
        let slow =
            Fixture::new(&format!("BEGIN; INSERT INTO {}.t DEFAULT VALUES", db.schema)).await;
        db.sql("INSERT INTO t DEFAULT VALUES").await;
        let keys = format!("{keys} | timestamp.column.name=at");
        let mut task = start(&db, &keys, &SourceOffsets::new()).await;
        await_problem(&mut task, "pg_terminate_backend").await;
        slow.sql("COMMIT").await;
        assert_eq!(ids(&next(&mut task).await.unwrap()), [1, 2], "{keys}");
        assert!(task.report.problems().is_empty());
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rows_that_are_never_read_are_reported() {
    let db = Fixture::new(
        "CREATE TABLE t (id int, at timestamp);
         INSERT INTO t VALUES (7, '2020-01-01'), (NULL, 'infinity'), (5, NULL)",
    )
    .await;
    let keys = "validate.non.null=false | timestamp.column.name=at | incrementing.column.name=id";
    let mut task = start(&db, &format!("mode=timestamp | {keys}"), &SourceOffsets::new()).await;
    assert_eq!(ids(&next(&mut task).await.unwrap()), [7]);
    await_problem(&mut task, "in 2 of its rows").await;
    assert_eq!(task.report.skipped(), [("no_position", 2)].into());

    db.sql("ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (id > 5)").await;
    let keys = format!("mode=incrementing | {keys} | {}", db.new_user().await);
    let mut task = start(&db, &keys, &SourceOffsets::new()).await;
    assert_eq!(ids(&next(&mut task).await.unwrap()), [7]);
    await_problem(&mut task, "row-level security").await;
    db.sql("UPDATE t SET id = 6 WHERE id = 7").await;
    await_problem(&mut task, "highest number is 6, but only rows above 7").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_row_that_would_lose_something_is_a_bad_record_unless_the_config_names_the_loss() {
    let db = Fixture::new(
        "CREATE TABLE t (id serial, at timestamp, n numeric(18, 9) NOT NULL, u numeric);
         INSERT INTO t (at, n, u) VALUES ('2020-01-01 00:00:00.123', 0.1234567, 1e30),
             ('2020-01-01 00:00:00.1234', 1, 1), (NULL, 123456789.123456789, 1), (NULL, 'NaN', 1),
             ('2024-03-31 02:30', 1, 1), (NULL, 1, 1e400)",
    )
    .await;
    let retained =
        "timestamp.granularity=connect_logical | ottla.retained.defaults=timestamp.granularity";
    for (keys, bad) in [
        ("", &[4][..]),
        ("ottla.lossy.modes=replace_with_null", &[]),
        ("timestamp.granularity=connect_logical", &[4]),
        (retained, &[2, 4]),
        (&format!("{retained} | ottla.lossy.modes=truncate_times"), &[4]),
        ("numeric.mapping=best_fit", &[3]),
        ("numeric.mapping=best_fit | ottla.lossy.modes=round_numbers", &[]),
        ("numeric.mapping=best_fit_eager_double", &[6]),
        ("db.timezone=Europe/Paris", &[4, 5]),
    ] {
        let mut task =
            start(&db, &format!("mode=incrementing | {keys}"), &SourceOffsets::new()).await;
        let batch = next(&mut task).await.unwrap();
        assert_eq!(ids(&batch), Vec::from_iter((1..=6).filter(|id| !bad.contains(id))), "{keys}");
        assert_eq!(batch.offsets.values().next().unwrap()["incrementing"], 6);
        assert_eq!(batch.bad_records.len(), bad.len());
        for (record, id) in batch.bad_records.iter().zip(bad) {
            assert_contains(&record.description, &format!(r#"{{"incrementing":{id}}}"#));
            assert!(matches!(&record.error, Error::Data(it) if it.starts_with("column ")));
        }
    }
}
