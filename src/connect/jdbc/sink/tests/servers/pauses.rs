//! A table that fails pauses only its topic, and a repair cures it.

use ottla_connect_api::{Phase, SinkOffsets};

use super::{
    repairs::{marker, of_partition, renamed_key},
    *,
};

const KEYS: &str = "topics=t,u | batch.size=2";

fn other() -> Partition {
    Partition { topic: "u".into(), partition: 0 }
}

/// Puts `records` of the topic `t` between inserts into `u`, all from the offset `first`.
async fn put_between(task: &mut Sink, first: i32, records: Vec<Record>) -> Result<Vec<i64>, Error> {
    let inserts = (first..).map(|id| Record { topic: "u".into(), ..change(id, "u", "c", id, &[]) });
    let inserts = of_partition(&other(), first.into(), inserts.take(records.len()));
    let records = numbered(first.into(), records).into_iter().zip(inserts);
    let rejected = task.put(records.flat_map(<[_; 2]>::from).collect(), false).await?;
    Ok(rejected.into_iter().map(|rejected| rejected.origin.offset).collect())
}

async fn open(db: &Fixture) -> Sink {
    let mut task = start(db, &DEBEZIUM, &format!("{REPLICA} | {KEYS}")).await;
    task.open(&[(partition(), None), (other(), None)]).await.unwrap();
    task
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_renamed_key_a_changed_type_or_a_dropped_table_waits_for_a_repair() {
    let valid = |id| change(id, "t", "c", id, &[("n", int(id))]);
    let retyped = change(2, "t", "c", 2, &[("n", types::bytes(&[1, 2, 3, 4, 5, 6, 7, 8, 9]))]);
    for (bad, is_dropped) in [(renamed_key(2), false), (retyped, false), (valid(2), true)] {
        for db in databases("").await {
            let mut task = open(&db).await;
            assert_eq!(put_between(&mut task, 0, vec![valid(0)]).await, Ok(vec![]));
            if is_dropped {
                db.sql("DROP TABLE t").await;
            }
            let rejected = put_between(&mut task, 1, vec![valid(1), bad.clone(), valid(3)]).await;
            assert_eq!(put_between(&mut task, 4, vec![valid(4)]).await, Ok(vec![]));
            let failed = task.take_failed_topics();
            if is_dropped {
                assert_eq!((rejected, &*failed[0].topic), (Ok(vec![]), "t"));
                assert_contains(&failed[0].error, "was dropped");
                assert_contains(&failed[0].error, "ottla connect resync CAPTURE t");
            } else {
                assert_eq!((rejected, failed), (Ok(vec![2]), vec![]));
                assert_eq!(db.sql("SELECT id FROM t ORDER BY id").await, ["0", "1"]);
            }
            assert_eq!(db.sql("SELECT count(*) FROM u").await, ["5"]);
            let offsets = |own| SinkOffsets::from([(partition(), own), (other(), 5)]);
            let stored = if is_dropped { 1 } else { 2 };
            assert_eq!(task.pre_commit(&offsets(5)).await, Ok(offsets(stored)));

            task.close(&[partition()]).await.unwrap();
            task.open(&[(partition(), Some(stored))]).await.unwrap();
            let repair = vec![marker(1, Phase::Begin, 1), bad.clone(), marker(1, Phase::End, 1)];
            assert_eq!(put_between(&mut task, 10, repair).await, Ok(vec![]));
            assert_eq!(put_between(&mut task, 13, vec![bad.clone()]).await, Ok(vec![]));
            assert_eq!((task.take_failed_topics(), problems(&task)), (vec![], String::new()));
            assert_eq!(db.sql("SELECT count(*) FROM t").await, ["1"]);
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_statement_that_fails_pauses_only_the_topic_of_its_table() {
    // An upsert needs a unique index.
    let db = Fixture::new("CREATE TABLE t (id int, n int)").await;
    let mut task = open(&db).await;
    let records = Vec::from_iter((0..3).map(|id| change(1, "t", "c", id, &[("n", int(1))])));
    assert_eq!(put_between(&mut task, 0, records).await, Ok(vec![]));
    assert_contains(&task.take_failed_topics()[0].error, "need a primary key");
    assert_eq!(db.sql("SELECT count(*) FROM u").await, ["3"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_row_that_refers_to_a_paused_table_waits_for_it() {
    let tables = "CREATE TABLE t (id int PRIMARY KEY); \
        CREATE TABLE u (id int PRIMARY KEY, t int, FOREIGN KEY (t) REFERENCES t (id))";
    for db in databases(tables).await {
        let mut task = open(&db).await;
        let parent = change(1, "t", "c", 1, &[("n", int(1))]);
        let paused = put_between(&mut task, 0, vec![renamed_key(1), parent.clone()]).await;
        assert_eq!(paused, Ok(vec![0]));
        assert_eq!(db.sql("SELECT count(*) FROM u").await, ["2"]);

        let child = Record { topic: "u".into(), ..change(2, "u", "c", 2, &[("t", int(1))]) };
        // The next source transaction shows that this one is complete.
        let next = Record { topic: "u".into(), ..change(3, "u", "c", 3, &[]) };
        let children = of_partition(&other(), 2, [child, next]);
        assert_eq!(task.put(children.clone(), false).await.map(|it| it.len()), Ok(1));
        task.close(&[partition(), other()]).await.unwrap();
        task.open(&[(partition(), Some(1)), (other(), Some(2))]).await.unwrap();
        assert_eq!(task.put([numbered(1, [parent]), children].concat(), false).await, Ok(vec![]));
        assert_eq!(db.sql("SELECT id FROM u WHERE t = 1").await, ["2"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_rejected_truncate_or_repair_fails_the_task_only_if_other_records_could_be_skipped() {
    let tables = "CREATE TABLE t (id int PRIMARY KEY CHECK (id < 5)); \
        CREATE TABLE u (id int PRIMARY KEY, t int REFERENCES t)";
    let (valid, invalid) = (change(1, "t", "c", 1, &[]), change(2, "t", "r", 5, &[]));
    let truncate = vec![valid.clone(), change(2, "t", "t", 0, &[]), valid.clone()];
    let repair = vec![valid, marker(1, Phase::Begin, 1), invalid, marker(1, Phase::End, 1)];
    for records in [truncate, repair] {
        let db = Fixture::new(tables).await;
        let mut task = open(&db).await;
        assert_eq!(put_between(&mut task, 0, records.clone()).await, Ok(vec![]));
        assert_eq!(&*task.take_failed_topics()[0].topic, "t");
        assert_eq!(db.sql("SELECT count(*) FROM u").await, [records.len().to_string()]);

        let db = Fixture::new(tables).await;
        let result = open(&db).await.put(numbered(0, records), true).await;
        assert_contains(result.unwrap_err(), "so the other topics stop too");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_second_source_table_with_the_same_copy_waits_for_an_acceptance() {
    let db = Fixture::new("").await;
    let mut task = open(&db).await;
    let row = |table: &str, n| change(1, table, "c", 1, &[("n", int(n))]);
    assert_eq!(task.put(numbered(0, [row("t", 1)]), false).await, Ok(vec![]));
    let second = of_partition(&other(), 0, [Record { topic: "u".into(), ..row("T", 2) }]);
    assert_eq!(task.put(second.clone(), false).await, Ok(vec![]));
    let failed = task.take_failed_topics();
    assert_eq!((&*failed[0].topic, db.sql("SELECT n FROM t").await), ("u", vec!["1".to_owned()]));
    assert_contains(&failed[0].error, "is the copy of t, and T would overwrite");

    task.report.dismiss_all();
    task.close(&[other()]).await.unwrap();
    task.open(&[(other(), None)]).await.unwrap();
    assert_eq!(task.put(second, false).await, Ok(vec![]));
    assert_eq!(db.sql("SELECT n FROM t").await, ["2"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn one_of_two_tasks_that_start_the_same_copy_concurrently_pauses() {
    for db in databases("CREATE TABLE t (id int PRIMARY KEY)").await {
        let begin = async |partition: Partition, schema: &str| {
            let mut task = start(&db, &DEBEZIUM, &format!("{REPLICA} | {KEYS}")).await;
            task.open(&[(partition.clone(), None)]).await.unwrap();
            let source = [("table", text("t")), ("schema", text(schema))];
            let mut envelope =
                row([("after", row([("id", int(1))])), ("source", row(source)), ("op", text("c"))]);
            Arc::make_mut(envelope.schema.as_mut().unwrap()).name = Some("shop.Envelope".into());
            let event = Record { topic: partition.topic.clone(), ..record(1, envelope) };
            (task, of_partition(&partition, 0, [event]))
        };
        let tasks = [begin(partition(), "first").await, begin(other(), "second").await];
        let failures = futures::future::join_all(tasks.map(async |(mut task, records)| {
            assert_eq!(task.put(records, false).await, Ok(vec![]));
            task.take_failed_topics().len()
        }));
        assert_eq!(failures.await.iter().sum::<usize>(), 1);
    }
}
