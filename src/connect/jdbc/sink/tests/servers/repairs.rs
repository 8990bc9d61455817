//! A repair replaces a table's rows in one transaction.

use std::{collections::BTreeMap, time::Duration};

use ottla_connect_api::{
    Marker, ModelLog,
    Phase::{self, Begin, End},
    loss_id,
};
use ottla_connect_database::mysql::testing;
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::*;

const ROWS: &str = "SELECT id, name FROM t ORDER BY id";

fn marker_of(table: &str, id: i64, phase: Phase, partitions: i32) -> Record {
    Record::from_marker(&Marker { id, phase, table: table.into(), partitions }, "t".into())
}

pub(super) fn marker(id: i64, phase: Phase, partitions: i32) -> Record {
    marker_of("t", id, phase, partitions)
}

pub(super) fn of_partition(
    partition: &Partition,
    first: i64,
    records: impl IntoIterator<Item = Record>,
) -> Vec<SinkRecord> {
    let mut records = numbered(first, records);
    records.iter_mut().for_each(|it| it.origin.partition = partition.clone());
    records
}

/// An event of the table `t` whose key is `code`.
pub(super) fn renamed_key(code: i32) -> Record {
    let (after, source) = (row([("code", int(code)), ("n", int(7))]), row([("table", text("t"))]));
    let mut envelope = row([("after", after), ("source", source), ("op", text("r"))]);
    Arc::make_mut(envelope.schema.as_mut().unwrap()).name = Some("shop.Envelope".into());
    Record { key: row([("code", int(code))]), ..record(0, envelope) }
}

fn upsert(id: i32, name: &str) -> Record {
    change(id, "t", "r", id, &[("name", text(name))])
}

/// A whole repair of `table` in one partition.
fn repair_of(table: &str, id: i64, rows: impl IntoIterator<Item = Record>) -> Vec<Record> {
    let [begin, end] = [Begin, End].map(|phase| marker_of(table, id, phase, 1));
    [begin].into_iter().chain(rows).chain([end]).collect()
}

fn repair(id: i64, rows: impl IntoIterator<Item = Record>) -> Vec<Record> {
    repair_of("t", id, rows)
}

/// A task with one partition of the topic `t`.
struct Owner {
    task: Sink,
    partition: Partition,
    next: i64,
}

impl Owner {
    async fn with_keys(db: &Fixture, keys: &str, partition: i32, next: i64) -> Self {
        let mut task = start(db, &DEBEZIUM, &format!("{REPLICA} | {keys}")).await;
        let partition = Partition { topic: "t".into(), partition };
        let seeks = task.open(&[(partition.clone(), Some(next))]).await.unwrap();
        Self { task, next: seeks.get(&partition).copied().unwrap_or(next), partition }
    }

    async fn new(db: &Fixture, partition: i32) -> Self {
        Self::with_keys(db, "", partition, 0).await
    }

    /// After a failure, it opens the partition again at the record that has failed.
    async fn try_put(&mut self, records: impl IntoIterator<Item = Record>) -> Result<(), Error> {
        let records = of_partition(&self.partition, self.next, records);
        let consumed =
            [(self.partition.clone(), self.next + i64::try_from(records.len()).unwrap())];
        let rejected = self.task.put(records, false).await?.pop().map(|it| it.error);
        self.next = self.task.pre_commit(&consumed.into()).await?[&self.partition];
        let failed = self.task.take_failed_topics().pop().map(|it| it.error);
        let Some(error) = rejected.or(failed) else { return Ok(()) };
        self.task.close(std::slice::from_ref(&self.partition)).await?;
        self.task.open(&[(self.partition.clone(), Some(self.next))]).await?;
        Err(error)
    }

    async fn put(&mut self, records: impl IntoIterator<Item = Record>) {
        assert_eq!(self.try_put(records).await, Ok(()));
    }

    fn problems(&self) -> String {
        problems(&self.task)
    }
}

async fn scratch_tables(db: &Fixture) -> Vec<String> {
    db.sql(&format!(
        "SELECT table_name FROM information_schema.tables \
         WHERE table_schema = '{}' AND table_name LIKE 'ottla_sink_progress_%'",
        db.schema
    ))
    .await
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn the_copy_changes_at_the_last_end_and_keeps_what_a_user_has_added() {
    for db in databases("").await {
        let (mut first, mut second) = (Owner::new(&db, 0).await, Owner::new(&db, 1).await);
        let old = [upsert(0, "same"), upsert(2, "lost"), upsert(4, "deleted later")];
        first.put(old.clone()).await;
        second.put([upsert(1, "old")]).await;
        db.sql("ALTER TABLE t ADD note varchar(9) DEFAULT 'default'; UPDATE t SET note = 'own'")
            .await;
        let before = db.sql(ROWS).await;

        first.put([marker(5, Begin, 2), upsert(0, "superseded"), upsert(6, "superseded")]).await;
        second.put([marker(5, Begin, 2), marker(6, Begin, 2), upsert(1, "new")]).await;
        let rest = [
            upsert(8, "superseded"),
            marker(6, Begin, 2),
            upsert(0, "same"),
            upsert(4, "deleted later"),
            marker(6, End, 2),
            change(9, "t", "d", 4, &[]),
            tombstone(4),
        ];
        first.put(rest).await;
        assert_eq!(db.sql(ROWS).await, before);
        assert_contains(first.problems(), "from 1 more partitions");

        second
            .put([
                change(3, "t", "r", 3, &[("name", text("added")), ("n", int(1))]),
                marker(6, End, 2),
            ])
            .await;
        let after = ["0|same|own", "1|new|own", "3|added|default"];
        assert_eq!(db.sql("SELECT id, name, note FROM t ORDER BY id").await, after);
        assert_eq!(db.sql("SELECT id FROM t WHERE n = 1").await, ["3"]);
        first.put([upsert(0, "later")]).await;
        assert_eq!(first.problems() + &second.problems(), "");
        assert_eq!(scratch_tables(&db).await, [""; 0]);

        // A replay does not restore the lost row.
        Owner::new(&db, 0).await.put(old).await;
        assert_eq!(db.sql(ROWS).await, ["0|later", "1|new", "3|added"]);
    }
}

const STALLED: &str = "has recognized no row of its snapshot";

async fn pass_stall_timeout() {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(30)).await;
    tokio::time::resume();
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_busy_topic_hides_no_abandoned_repair_and_a_discard_leaves_a_problem() {
    let streamed = |id| change(id, "t", "u", id, &[("name", text("streamed"))]);
    let flattened = |id| record(id, row([("id", int(id)), ("name", text("flattened"))]));
    for db in databases("").await {
        let mut owner = Owner::with_keys(&db, "collection.name.format=t", 0, 0).await;
        owner.put([upsert(0, "old"), marker(1, Begin, 1)]).await;
        for id in 1..3 {
            pass_stall_timeout().await;
            owner.put([upsert(id, "snapshot")]).await;
            assert!(!owner.problems().contains(STALLED), "{}", owner.problems());
        }

        // A later capture's records neither delay the problem nor void its dismissal.
        pass_stall_timeout().await;
        owner.put([streamed(3), flattened(4), tombstone(1)]).await;
        assert_contains(owner.problems(), STALLED);
        owner.task.report.dismiss_all();
        owner.put([streamed(5)]).await;
        owner.put([streamed(6)]).await;
        assert_eq!(db.sql(ROWS).await, ["0|old", "6|streamed"]);
        assert!(!owner.problems().contains(STALLED), "{}", owner.problems());
        assert_contains(owner.problems(), "the copy of t may be wrong");
        assert_contains(owner.problems(), "ottla connect resync");

        owner.put(repair(2, [upsert(7, "new")])).await;
        assert_eq!((db.sql(ROWS).await, owner.problems()), (vec!["7|new".into()], String::new()));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_task_past_its_end_reports_a_stall_only_if_another_partition_lacks_its_begin() {
    for has_begin in [false, true] {
        for db in databases("").await {
            let (mut first, mut second) = (Owner::new(&db, 0).await, Owner::new(&db, 1).await);
            first.put([marker(1, Begin, 2), upsert(0, "staged"), marker(1, End, 2)]).await;
            second.put(has_begin.then(|| marker(1, Begin, 2))).await;
            pass_stall_timeout().await;
            first.put([]).await;
            assert_eq!(first.problems().contains(STALLED), !has_begin, "{}", first.problems());
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_user_can_discard_a_repair_only_while_it_has_stalled() {
    async fn stall(owner: &mut Owner) {
        owner.put([]).await;
        pass_stall_timeout().await;
        owner.put([]).await;
        assert_contains(owner.problems(), STALLED);
    }
    for db in databases("").await {
        let (mut first, mut second) = (Owner::new(&db, 0).await, Owner::new(&db, 1).await);
        first.put([upsert(0, "old"), marker(1, Begin, 2), upsert(0, "staged")]).await;
        second.put([marker(1, Begin, 2), marker(1, End, 2)]).await;
        assert!(!first.problems().contains("resync"), "{}", first.problems());

        // A further row of the snapshot voids the dismissal.
        stall(&mut first).await;
        first.task.report.dismiss_all();
        first.put([upsert(2, "staged")]).await;
        first.task.report.follow(&first.task.report);
        first.put([]).await;
        assert_eq!(scratch_tables(&db).await.len(), 1);

        let next = first.next;
        drop(first);
        let mut first = Owner::with_keys(&db, "", 0, next).await;
        stall(&mut first).await;
        first.task.report.dismiss_all();
        first.put([]).await;
        second.put([]).await;
        assert_contains(first.problems(), "may be wrong");
        first.task.report.dismiss_all();
        assert_eq!(first.problems() + &second.problems(), "");
        assert_eq!(scratch_tables(&db).await, [""; 0]);
        assert_eq!(db.sql(ROWS).await, ["0|old"]);

        first.put([upsert(4, "later"), marker(1, End, 2)]).await;
        assert_eq!(db.sql(ROWS).await, ["0|old", "4|later"]);
        assert_contains(first.problems(), "read only a part of the repair");

        // The next repair closes the problems of a stalled one.
        first.put([marker(2, Begin, 2)]).await;
        stall(&mut first).await;
        second.put([marker(3, Begin, 2), marker(3, End, 2)]).await;
        first.put([marker(3, Begin, 2), upsert(6, "new"), marker(3, End, 2)]).await;
        assert_eq!((db.sql(ROWS).await, first.problems()), (vec!["6|new".into()], String::new()));
    }
}

/// Returns the records of two partitions, and the source's final rows.
fn generate(random: &mut SmallRng) -> ([Vec<Record>; 2], Vec<String>) {
    let (mut logs, mut rows) = ([Vec::new(), Vec::new()], BTreeMap::new());
    let mut send = |id: i32, record| logs[usize::from(id % 2 == 1)].push(record);
    for step in 1..=24 {
        let (id, is_lost) = (random.random_range(0..8), step % 6 == 0);
        let record = if random.random_bool(0.6) {
            rows.insert(id, step.to_string());
            upsert(id, &step.to_string())
        } else {
            rows.remove(&id);
            change(step, "t", "d", id, &[])
        };
        if !is_lost {
            send(id, record);
            continue;
        }
        let repair = step.into();
        (0..2).for_each(|partition| send(partition, marker(repair, Begin, 2)));
        rows.iter().for_each(|(id, name)| send(*id, upsert(*id, name)));
        // The capture crashes in the second repair, and the third supersedes it.
        if step != 12 {
            (0..2).for_each(|partition| send(partition, marker(repair, End, 2)));
        }
    }
    (logs, rows.iter().map(|(id, name)| format!("{id}|{name}")).collect())
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn concurrent_tasks_converge_after_crashes_and_replays() {
    async fn consume(db: &Fixture, partition: i32, log: &[Record], seed: u64) {
        let random = &mut SmallRng::seed_from_u64(seed);
        let (mut owner, mut crashes) = (Owner::new(db, partition).await, 4);
        while let Some(rest) =
            log.get(usize::try_from(owner.next).unwrap()..).filter(|it| !it.is_empty())
        {
            let records = rest.iter().take(random.random_range(1..6)).cloned();
            let (committed, crash) =
                (owner.next, Duration::from_millis(random.random_range(0..20)));
            if crashes == 0 || random.random_bool(0.7) {
                owner.put(records).await;
                continue;
            }
            // It stops at any statement.
            drop(tokio::time::timeout(crash, owner.put(records)).await);
            drop(owner);
            crashes -= 1;
            owner = Owner::with_keys(db, "", partition, random.random_range(0..=committed)).await;
        }
    }
    for seed in 0..3 {
        let ([even, odd], rows) = generate(&mut SmallRng::seed_from_u64(seed));
        for db in databases("").await {
            tokio::join!(consume(&db, 0, &even, seed), consume(&db, 1, &odd, seed + 100));
            assert_eq!(db.sql(ROWS).await, rows, "seed {seed}");
            assert_eq!(scratch_tables(&db).await, [""; 0], "seed {seed}");
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_reader_sees_the_old_rows_while_a_repair_is_published_and_if_it_fails() {
    let table = "CREATE TABLE t (id int PRIMARY KEY, name varchar(3), CHECK (name <> 'bad'))";
    for db in databases(table).await {
        let mut owner = Owner::new(&db, 0).await;
        owner.put([upsert(1, "old"), upsert(2, "old")]).await;
        let error = owner.try_put(repair(1, [upsert(2, "new"), upsert(3, "bad")])).await;
        assert_contains(error.unwrap_err(), "cannot repair the copy of t");
        assert_eq!(db.sql(ROWS).await, ["1|old", "2|old"]);

        // The staging table has the user's types, and follows a correction.
        owner.next += 1;
        let error = owner.try_put([marker(2, Begin, 1), upsert(2, "new"), upsert(3, "long")]).await;
        assert_contains(error.unwrap_err(), "too long");
        let is_postgres = db.sql("SELECT version()").await[0].starts_with("PostgreSQL");
        let widen = if is_postgres { "ALTER name TYPE" } else { "MODIFY name" };
        db.sql(&format!("ALTER TABLE t {widen} varchar(9)")).await;
        db.sql(if is_postgres { "BEGIN ISOLATION LEVEL REPEATABLE READ" } else { "BEGIN" }).await;
        db.sql("SELECT count(*) FROM ottla_sink_progress").await;
        owner.put([upsert(3, "long"), marker(2, End, 1)]).await;
        assert_eq!(db.sql(&format!("{ROWS}; COMMIT")).await, ["1|old", "2|old"]);
        assert_eq!(db.sql(ROWS).await, ["2|new", "3|long"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_older_snapshot_sees_every_row_after_a_type_has_changed() {
    let long = |number| Data::new(Schema::new(Type::Int64), Value::Int64(number));
    let name = "\\N\t\n\\.\n".repeat(20);
    let event = |id, n| change(1, "t", "r", id, &[("name", text(&name)), ("n", n)]);
    let all = |n: Data| (0..50).map(move |id| event(id, n.clone()));
    // The last record widens the column without a repair.
    for (records, n) in [
        (repair(1, all(text("seven"))), "seven"),
        (repair(1, all(long(7))), "7"),
        (vec![event(0, long(1))], "1"),
    ] {
        let db = Fixture::new("").await;
        let mut owner = Owner::new(&db, 0).await;
        owner.put(all(int(1))).await;
        db.sql(
            "ALTER TABLE t ADD part int GENERATED ALWAYS AS IDENTITY UNIQUE DEFERRABLE,
                 ADD twice int GENERATED ALWAYS AS (id * 2) STORED, ADD own float8 DEFAULT pi()",
        )
        .await;
        let others = "SELECT id, name, part, twice, own = pi() FROM t ORDER BY id";
        let before = db.sql(others).await;
        db.sql("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1").await;
        owner.put(records).await;
        assert_eq!(db.sql("SELECT n, count(*) FROM t GROUP BY n").await, [format!("{n}|50")]);
        assert_eq!(db.sql(&format!("COMMIT; {others}")).await, before);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_type_waits_for_a_user_if_the_rows_cannot_be_loaded_again() {
    let db = Fixture::new("").await;
    let mut owner = Owner::new(&db, 0).await;
    owner.put([change(1, "t", "c", 1, &[("n", int(1))])]).await;
    db.sql("CREATE TABLE child (id int REFERENCES t)").await;
    let retyped = repair(1, [change(1, "t", "r", 1, &[("n", text("one"))])]);
    let error = owner.try_put(retyped).await.unwrap_err().to_string();
    assert_contains(&error, "needs another type");
    db.sql(error.split_once("run: ").unwrap().1).await;
    owner.put([marker(1, End, 1)]).await;
    assert_eq!(db.sql("SELECT n FROM t").await, ["one"]);
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn a_snapshot_from_while_mysql_fills_a_new_table_never_shows_a_part_of_it() {
    for server in testing::servers() {
        let db = Fixture::mysql(&server, "").await;
        let mut owner = Owner::new(&db, 0).await;
        owner.put([upsert(1, "old"), marker(1, Begin, 1), renamed_key(1)]).await;
        let (schema, staging) = (&db.schema, &scratch_tables(&db).await[0]);
        let (_, mut reader) = testing::new_database(&server).await;
        // The lock delays the new table's rows until the reader starts its transaction.
        testing::run(&mut reader, &format!("USE {schema}; LOCK TABLES {staging} WRITE")).await;
        let is_reshaped = format!(
            "SELECT 1 FROM information_schema.columns \
             WHERE table_schema = '{schema}' AND table_name = '{staging}_next' AND column_name = 'code'"
        );
        tokio::join!(owner.put([marker(1, End, 1)]), async {
            while db.sql(&is_reshaped).await.is_empty() {}
            testing::run(&mut reader, "START TRANSACTION WITH CONSISTENT SNAPSHOT").await;
        });
        match reader.query("SELECT code FROM t").await {
            Ok(rows) => assert_eq!(rows.len(), 1),
            // "Table definition has changed, please retry transaction"
            Err(failure) => assert_eq!(failure.code(), Some(1412)),
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn an_empty_snapshot_empties_the_copy_or_lets_the_next_row_create_it() {
    for db in databases("").await {
        let mut owner = Owner::new(&db, 0).await;
        owner.put([upsert(1, "a")].into_iter().chain(repair(1, []))).await;
        assert_eq!(db.sql(ROWS).await, [""; 0]);
        db.sql("DROP TABLE t").await;
        owner.put(repair(2, []).into_iter().chain([upsert(2, "b")])).await;
        assert_eq!(db.sql(ROWS).await, ["2|b"]);

        // A staging table that is missing is no empty snapshot.
        owner.put([marker(3, Begin, 1), upsert(3, "c")]).await;
        db.sql(&format!("DROP TABLE {}", scratch_tables(&db).await[0])).await;
        assert_contains(owner.try_put([marker(3, End, 1)]).await.unwrap_err(), "was dropped");
        assert_eq!(db.sql(ROWS).await, ["2|b"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_repair_fills_a_copy_that_a_user_has_emptied() {
    for db in databases("").await {
        let mut owner = Owner::new(&db, 0).await;
        owner.put([upsert(9, "a")].into_iter().chain(repair(1, [upsert(1, "a")]))).await;
        db.sql("TRUNCATE t").await;
        assert_contains(owner.try_put([upsert(2, "b")]).await.unwrap_err(), "was emptied");
        owner.put(repair(2, [upsert(1, "a")]).into_iter().chain([upsert(2, "b")])).await;
        assert_eq!(db.sql(ROWS).await, ["1|a", "2|b"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn the_sinks_own_table_gets_the_new_key_and_types() {
    let bigint = |number| Data::new(Schema::new(Type::Int64), Value::Int64(number));
    let keyed =
        |key: Data, fields: &[(&str, Data)]| Record { key, ..change(1, "t", "r", 0, fields) };
    for db in databases("").await {
        let mut owner = Owner::new(&db, 0).await;
        owner.put([change(1, "t", "c", 1, &[("n", text("one"))])]).await;
        db.sql("ALTER TABLE t ADD note varchar(9); UPDATE t SET note = 'own'").await;

        let wide = |id| keyed(row([("id", bigint(id))]), &[("n", int(5))]);
        owner.put(repair(1, [wide(1), wide(1 << 40)])).await;
        let rows = db.sql("SELECT id, n + 1, coalesce(note, '') FROM t ORDER BY id").await;
        assert_eq!(rows, ["1|6|own", "1099511627776|6|"]);

        let pair = |part| keyed(row([("id", int(1)), ("part", text(part))]), &[]);
        owner.put(repair(2, [pair("a"), pair("A")]).into_iter().chain([pair("b")])).await;
        assert_eq!(db.sql("SELECT count(*) FROM t WHERE id = 1").await, ["3"]);

        owner.put(repair(3, [renamed_key(1)]).into_iter().chain([1, 2].map(renamed_key))).await;
        assert_eq!(db.sql("SELECT code, n FROM t ORDER BY code").await, ["1|7", "2|7"]);
        assert_eq!((owner.problems(), scratch_tables(&db).await), (String::new(), vec![]));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn after_a_repair_without_rows_the_first_rows_give_the_copy_its_key() {
    for db in databases("").await {
        let mut owner = Owner::new(&db, 0).await;
        owner.put([change(1, "t", "c", 1, &[("n", text("one"))])]).await;
        owner.put(repair(1, [])).await;
        assert_eq!(db.sql("SELECT count(*) FROM t").await, ["0"]);
        assert_eq!(owner.problems(), "");

        let next = owner.next;
        drop(owner);
        let mut owner = Owner::with_keys(&db, "", 0, next).await;
        owner.put([renamed_key(1)]).await;
        owner.put([renamed_key(2)]).await;
        assert_eq!(db.sql("SELECT code, n FROM t ORDER BY code").await, ["1|7", "2|7"]);
        assert_eq!((owner.problems(), scratch_tables(&db).await), (String::new(), vec![]));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_users_table_keeps_its_key_and_its_unique_values_can_be_swapped() {
    for db in databases("CREATE TABLE t (id int PRIMARY KEY, name varchar(9) UNIQUE)").await {
        let mut owner = Owner::with_keys(&db, "schema.evolution=none", 0, 0).await;
        owner.put([upsert(1, "a"), upsert(2, "b")]).await;
        owner.put(repair(1, [upsert(1, "b"), upsert(2, "a")])).await;
        let error = owner.try_put(repair(2, [renamed_key(1)])).await.unwrap_err();
        assert_contains(error, "give it the key of the records");
        assert_eq!(db.sql(ROWS).await, ["1|b", "2|a"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn foreign_keys_cascade_nothing_and_are_verified_after_each_repair() {
    let tables = "CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int PRIMARY KEY, \
        parent int, FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE); \
        INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1, 1)";
    for db in databases(tables).await {
        let mut owner = Owner::new(&db, 0).await;
        owner.put(repair_of("parent", 1, [change(1, "parent", "r", 2, &[])])).await;
        assert_eq!(db.sql("SELECT * FROM child").await, ["1|1"]);
        let problems = owner.task.report.problems();
        assert_contains(owner.problems(), "may violate a foreign key");

        owner.task.report.follow(&owner.task.report);
        owner.put(repair_of("child", 2, [change(1, "child", "r", 1, &[("parent", int(2))])])).await;
        assert_eq!(db.sql("SELECT * FROM child").await, ["1|2"]);
        let changes = owner.task.report.take_loss_changes();
        assert!(
            changes.raised.is_empty()
                && problems.keys().all(|it| changes.resolved.contains(&loss_id(it)))
        );
        // The session checks them again.
        let orphan = change(2, "child", "c", 2, &[("parent", int(9))]);
        assert_eq!(owner.task.put(numbered(99, [orphan]), true).await.unwrap().len(), 1);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_repair_deletes_nothing_if_it_may_not_cover_every_row() {
    let other_topic = Partition { topic: "u".into(), partition: 0 };
    let new_partition = Partition { partition: 1, ..partition() };
    for (writer, cause) in [(other_topic, "from topic 'u'"), (new_partition, "gained partitions")] {
        for db in databases("").await {
            let mut task = start(&db, &DEBEZIUM, REPLICA).await;
            assert_eq!(
                task.put(of_partition(&writer, 0, [upsert(9, "other")]), false).await,
                Ok(vec![])
            );
            let mut owner = Owner::new(&db, 0).await;
            owner.put([upsert(1, "old")].into_iter().chain(repair(1, [upsert(1, "new")]))).await;
            assert_eq!(db.sql(ROWS).await, ["1|new", "9|other"]);
            let problem = owner.problems();
            assert_contains(&problem, cause);
            if let Some((_, advice)) = problem.split_once("obsolete, run ") {
                db.sql(advice.split_once(", and then").unwrap().0).await;
                owner.put(repair(2, [upsert(1, "new")])).await;
                assert_eq!(
                    (db.sql(ROWS).await, owner.problems()),
                    (vec!["1|new".into()], String::new())
                );
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_repair_resolves_the_problems_of_its_table() {
    let db = Fixture::new("").await;
    let mut owner = Owner::new(&db, 0).await;
    let renamed = change(2, "t", "c", 2, &[("title", text("b"))]);
    owner.put([upsert(1, "a"), renamed.clone(), marker(1, End, 1)]).await;
    assert_contains(owner.problems(), "added \"title\"");
    assert_contains(owner.problems(), "read only a part of the repair");
    assert_eq!(db.sql("SELECT count(*) FROM t").await, ["2"]);
    owner.put(repair(2, [renamed])).await;
    assert_eq!(owner.problems(), "");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn flat_records_are_repaired_again_after_a_reset_or_a_rewritten_log() {
    let db = Fixture::new("CREATE TABLE t (id int PRIMARY KEY, name text)").await;
    let log = ModelLog::new(20);
    let run = async |records: &[Record]| {
        let history = log.history();
        let mut task = start_in(&db, &CONFLUENT, UPSERT, Report::default(), history.clone()).await;
        task.open(&[(partition(), Some(10))]).await.unwrap();
        log.read(&history, &partition(), 10..14).await.unwrap();
        assert_eq!(task.put(numbered(10, records.to_vec()), false).await, Ok(vec![]));
        db.sql(ROWS).await
    };
    let records = [vec![named(1, "lost")], repair(1, [named(2, "b")])].concat();
    assert_eq!(run(&records).await, ["2|b"]);

    let config = db.config(&CONFLUENT, UPSERT);
    for changes in [None, Some([(partition(), Some(10))].into())] {
        db.sql("INSERT INTO t VALUES (3, 'stale')").await;
        let altered =
            CONFLUENT.alter_offsets([].into(), &db.schema, &config, &db.environment, changes);
        altered.await.unwrap();
        assert_eq!(run(&records).await, ["2|b"]);
    }
    log.rewrite(10);
    assert_eq!(run(&[named(4, "d")]).await, ["2|b", "4|d"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_topic_that_was_created_again_has_no_superseded_records() {
    let db = Fixture::new("").await;
    let mut owner = Owner::new(&db, 0).await;
    owner.put([upsert(1, "lost")].into_iter().chain(repair(1, []))).await;
    owner.task.close(&[partition()]).await.unwrap();
    owner.task.identify_topic("t", ottla_core::base::TopicId::NONE);
    owner.task.open(&[(partition(), None)]).await.unwrap();
    put(&mut owner.task, [upsert(2, "new")]).await;
    assert_eq!(db.sql(ROWS).await, ["2|new"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_user_who_may_not_create_the_staging_table_pauses_the_topic() {
    let table = "CREATE TABLE t (id int PRIMARY KEY, name text); INSERT INTO t VALUES (1, 'old')";
    let (postgres, mysql) =
        (Fixture::new(table).await, Fixture::mysql(&testing::server(), table).await);
    let users =
        [postgres.new_user().await, mysql.new_mysql_user("SELECT, INSERT, UPDATE, DELETE").await];
    for (db, user) in [postgres, mysql].iter().zip(users) {
        let mut owner = Owner::with_keys(db, &user, 0, 0).await;
        let error = owner.try_put(repair(1, [upsert(2, "new")])).await.unwrap_err().to_string();
        assert_contains(&error, "Let the user create tables");
        db.sql(error.split_once("run: ").unwrap().1).await;
        let error = owner.try_put(repair(1, [upsert(2, "new")])).await.unwrap_err();
        assert_contains(&error, "staging table");
        assert_contains(&error, "grant the privilege");
        assert_eq!(db.sql(ROWS).await, ["1|old"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_binary_column_keeps_its_type_when_its_field_is_marked_as_text() {
    for db in databases("").await {
        let mut owner = Owner::new(&db, 0).await;
        owner.put([change(1, "t", "r", 1, &[("v", types::bytes(b"0/1"))])]).await;
        owner.put(repair(5, [change(2, "t", "r", 2, &[("v", types::marked("0/2"))])])).await;
        assert_eq!(db.sql("SELECT id FROM t WHERE v = '0/2'").await, ["2"]);
        let kind = format!(
            "SELECT data_type FROM information_schema.columns \
             WHERE table_schema = '{}' AND table_name = 't' AND column_name = 'v'",
            db.schema
        );
        assert!(["bytea", "longblob"].contains(&&*db.sql(&kind).await[0]));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn flat_records_are_repaired_whatever_their_topic_is_called() {
    let db = Fixture::new("").await;
    let mut owner = Owner::with_keys(&db, "collection.name.format=${topic}", 0, 0).await;
    // The table's former name has an unfinished repair.
    owner.put([named(1, "lost"), named(2, "old"), marker_of("public.former", 1, Begin, 1)]).await;
    for id in [2, 3] {
        let rows = [named(2, "new"), named(3, "deleted"), tombstone(3)];
        owner.put(repair_of("public.orders", id, rows)).await;
        assert_eq!(db.sql(ROWS).await, ["2|new"]);
        assert!(!owner.problems().contains("public.orders"), "{}", owner.problems());
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_repair_keeps_the_rows_that_bypass_it_after_their_note_is_deleted() {
    let db = Fixture::new("").await;
    let mut owner = Owner::with_keys(&db, "collection.name.format=${topic}", 0, 0).await;
    for id in [1, 2] {
        owner.put(repair_of("other", id, [upsert(1, "kept")])).await;
        assert_eq!(db.sql(ROWS).await, ["1|kept"]);
        let problem = owner.problems();
        let (_, advice) = problem.split_once("obsolete, run ").unwrap();
        db.sql(advice.split_once(", and then").unwrap().0).await;
    }
}
