//! Rows that depend on each other: the result is that of applying the records in order.

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::*;

pub(super) const TREE: &str = "
    CREATE TABLE t (id int PRIMARY KEY,
                    parent int REFERENCES t ON DELETE CASCADE ON UPDATE CASCADE);
    INSERT INTO t VALUES (1, NULL), (2, 1), (3, 2), (9, NULL)";

pub(super) fn child(id: i32, parent: Option<i32>) -> Record {
    record(id, row([("parent", number(parent))]))
}

fn child_event(transaction: i32, op: &str, id: i32, parent: Option<i32>) -> Record {
    change(transaction, "t", op, id, &[("parent", number(parent))])
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_delete_does_not_overtake_an_update() {
    let db = Fixture::new(TREE).await;
    let records = [tombstone(9), child(2, None), tombstone(1)];
    put(&mut start(&db, &CONFLUENT, UPSERT).await, records).await;
    assert_eq!(db.sql("TABLE t ORDER BY id").await, ["2|null", "3|2"]);
}

/// Each applies to the tables `a` and `b`, which have the columns `id` and `n`.
const DEPENDENCIES: &[&str] = &[
    "",
    "ALTER TABLE a ADD FOREIGN KEY (n) REFERENCES a ON DELETE CASCADE",
    "ALTER TABLE a ADD FOREIGN KEY (n) REFERENCES b ON DELETE SET NULL",
    "ALTER TABLE a ADD UNIQUE (n);
     ALTER TABLE b ADD FOREIGN KEY (n) REFERENCES a (n) ON UPDATE CASCADE ON DELETE SET DEFAULT",
    "CREATE UNIQUE INDEX ON a ((n % 3))",
    "ALTER TABLE a ADD EXCLUDE USING gist (int4range(n, n + 2) WITH &&) WHERE (n IS NOT NULL)",
    "ALTER TABLE a ADD surrogate serial",
    "CREATE TRIGGER r AFTER INSERT OR UPDATE OR DELETE ON a FOR EACH ROW EXECUTE FUNCTION note()",
    "CREATE TRIGGER s AFTER INSERT OR DELETE ON a EXECUTE FUNCTION note()",
    "CREATE RULE r AS ON DELETE TO a DO ALSO DELETE FROM b WHERE n = OLD.id",
    "CREATE RULE r AS ON UPDATE TO a DO ALSO INSERT INTO log (entry) VALUES (NEW.n)",
    "CREATE FUNCTION size() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM b';
     ALTER TABLE a ADD seen bigint DEFAULT size()",
    "DROP TABLE a; CREATE TABLE a (id int PRIMARY KEY, n int) PARTITION BY LIST (id);
     CREATE TABLE rest PARTITION OF a DEFAULT;
     ALTER TABLE rest ADD FOREIGN KEY (n) REFERENCES b ON DELETE CASCADE",
    "ALTER TABLE a RENAME TO base; ALTER TABLE base ADD UNIQUE (n); CREATE VIEW a AS TABLE base",
];

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_batch_equals_its_records_one_by_one() {
    const TABLES: &str = "
        CREATE TABLE a (id int PRIMARY KEY, n int); CREATE TABLE b (id int PRIMARY KEY, n int);
        CREATE TABLE log (id serial, entry text);
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
            INSERT INTO log (entry) SELECT concat(TG_OP, NEW, OLD, sum(n)) FROM b; RETURN NULL;
        END$$;";
    const STATE: &str =
        "TABLE a ORDER BY id; TABLE b ORDER BY id; SELECT entry FROM log ORDER BY id";
    let check = async |(seed, dependency): (u64, &&str)| {
        let mut random = SmallRng::seed_from_u64(seed);
        let setup = format!("{TABLES} {dependency}");
        let (single, batched) = tokio::join!(Fixture::new(&setup), Fixture::new(&setup));
        let mut task = start(&single, &CONFLUENT, UPSERT).await;
        let mut valid = Vec::new();
        for _ in 0..40 {
            let (id, n) = (random.random_range(0..5), random.random_range(0..6));
            let record = match random.random_range(0..4) {
                0 => tombstone(id),
                _ => record(id, row([("n", number(Some(n).filter(|n| *n < 5)))])),
            };
            let record = Record { topic: if random.random() { "a" } else { "b" }.into(), ..record };
            if try_put(&mut task, [record.clone()], true).await.unwrap().is_empty() {
                valid.push(record);
            }
        }
        put(&mut start(&batched, &CONFLUENT, UPSERT).await, valid).await;
        assert_eq!(batched.sql(STATE).await, single.sql(STATE).await, "{dependency}");
    };
    futures::future::join_all((0..).zip(DEPENDENCIES).map(check)).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_constraint_that_is_added_during_a_batch_counts() {
    let db = Fixture::new(&format!("{TREE}; ALTER TABLE t DROP CONSTRAINT t_parent_fkey")).await;
    let mut task = start(&db, &CONFLUENT, UPSERT).await;
    db.sql("BEGIN; ALTER TABLE t ADD FOREIGN KEY (parent) REFERENCES t ON DELETE CASCADE").await;
    let commit = async {
        // The sink has described the table without the constraint once it waits for the lock.
        let waiting = "SELECT FROM pg_locks WHERE relation = 't'::regclass AND NOT granted";
        while db.sql(waiting).await.is_empty() {}
        db.sql("COMMIT").await;
    };
    tokio::join!(put(&mut task, [tombstone(9), child(2, None), tombstone(1)]), commit);
    assert_eq!(db.sql("TABLE t ORDER BY id").await, ["2|null", "3|2"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_merge_does_not_hide_a_rejection_that_depends_on_order() {
    let db = Fixture::new("CREATE TABLE t (id int PRIMARY KEY, name text UNIQUE)").await;
    let records = [named(1, "a"), named(2, "a"), named(1, "b")];
    let rejected = try_put(&mut start(&db, &CONFLUENT, UPSERT).await, records, true).await.unwrap();
    assert!(matches!(rejected[..], [(1, _)]), "{rejected:?}");
    assert_eq!(db.sql("TABLE t").await, ["1|b"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn other_spellings_of_an_integer_key_keep_their_order() {
    let db = Fixture::new("CREATE TABLE t (id int PRIMARY KEY, name text)").await;
    let padded = Record { key: row([("id", text("01"))]), ..named(0, "a") };
    put(&mut start(&db, &CONFLUENT, UPSERT).await, [tombstone(2), padded, tombstone(1)]).await;
    assert!(db.sql("TABLE t").await.is_empty());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_key_change_is_an_update_wherever_a_put_ends() {
    for end in 0..4 {
        let db = Fixture::new(&format!("{TREE}; ALTER TABLE t ADD big text DEFAULT 'kept'")).await;
        db.sql("ALTER TABLE t ALTER big DROP DEFAULT").await;
        let fields = [("parent", number(None)), ("big", text(UNCHANGED))];
        let changes = key_change("t", 1, 5, &fields).into_iter();
        let mut first = numbered(0, changes.chain([child_event(1, "u", 2, Some(5))]));
        let second = first.split_off(end);
        let mut task = start(&db, &DEBEZIUM, REPLICA).await;
        assert_eq!(task.put(first, false).await, Ok(Vec::new()));
        let consumed = [(partition(), i64::try_from(end).unwrap())].into();
        let durable = task.pre_commit(&consumed).await.unwrap();
        assert_eq!(durable[&partition()], 0);
        assert_eq!(task.put(second, false).await, Ok(Vec::new()));
        let rows = db.sql("TABLE t ORDER BY id").await;
        assert_eq!(rows, ["2|5|kept", "3|2|kept", "5|null|kept", "9|null|kept"]);
        assert_eq!(problems(&task), "");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_key_change_without_its_create_event_becomes_a_delete() {
    let db = Fixture::new(TREE).await;
    let mut task = start(&db, &DEBEZIUM, REPLICA).await;
    let [delete, tombstone, _] = key_change("t", 9, 5, &[]);
    put(&mut task, [delete, tombstone]).await;
    time_out(&mut task).await;
    assert_eq!(db.sql("SELECT id FROM t ORDER BY id").await, ["1", "2", "3"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_source_transaction_that_is_valid_only_as_a_whole_is_not_divided() {
    let db = Fixture::new(
        "CREATE TABLE t (id int PRIMARY KEY DEFERRABLE, parent int UNIQUE DEFERRABLE);
         CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE b (id int PRIMARY KEY REFERENCES a);
         INSERT INTO t VALUES (1, 1), (2, 2); INSERT INTO a VALUES (1); INSERT INTO b VALUES (1)",
    )
    .await;
    let records = [
        child_event(1, "c", 3, Some(3)),
        child_event(2, "u", 1, Some(2)),
        child_event(2, "u", 2, Some(1)),
        change(2, "a", "t", 0, &[]),
        change(2, "b", "t", 0, &[]),
    ];
    let mut task = start(&db, &DEBEZIUM, &format!("{REPLICA} | batch.size=1")).await;
    for record in numbered(0, records) {
        assert_eq!(task.put(vec![record], false).await, Ok(Vec::new()));
    }
    assert_eq!(db.sql("TABLE a; TABLE b; TABLE t ORDER BY id").await, ["1|2", "2|1", "3|3"]);

    // The next transaction shows that this one is complete, and invalid.
    let invalid = numbered(5, [child_event(3, "c", 4, Some(3))]);
    assert_eq!(task.put(invalid, false).await, Ok(Vec::new()));
    let next = numbered(6, [child_event(4, "c", 5, Some(3))]);
    assert_eq!(task.put(next, false).await, Ok(Vec::new()));
    let failed = task.take_failed_topics();
    assert_contains(&failed[0].error, "offset 5 of t-0: cannot write to table \"t\"");
    assert_eq!(task.pre_commit(&[(partition(), 7)].into()).await, Ok([(partition(), 5)].into()));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn cascades_across_partitions_are_reported() {
    let db = Fixture::new(TREE).await;
    let mut task = start(&db, &DEBEZIUM, &following("t")).await;
    put(&mut task, [change(1, "t", "d", 1, &[])]).await;
    time_out(&mut task).await;
    assert_eq!(problems(&task), "");
    let mut late = numbered(0, [child_event(1, "u", 2, None), change(2, "t", "t", 0, &[])]);
    late.iter_mut().for_each(|record| record.origin.partition.partition = 1);
    assert_eq!(task.put(late, false).await, Ok(Vec::new()));
    for expected in ["t_parent_fkey of t has an ON DELETE", "update found no row", "was truncated"]
    {
        assert_contains(problems(&task), expected);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_replica_role_needs_no_order_between_tables() {
    let db = Fixture::new(
        "CREATE TABLE a (id int PRIMARY KEY); INSERT INTO a VALUES (1);
         CREATE TABLE b (id int PRIMARY KEY REFERENCES a ON DELETE CASCADE)",
    )
    .await;
    let keys = format!("{REPLICA} | {}", db.new_user().await);
    db.sql(&format!("ALTER ROLE {} SET session_replication_role = replica", db.schema)).await;
    let mut task = start(&db, &DEBEZIUM, &keys).await;
    put(&mut task, [change(2, "b", "c", 2, &[]), change(1, "a", "t", 0, &[])]).await;
    assert_eq!((db.sql("TABLE a; TABLE b").await, problems(&task)), (vec!["2".into()], "".into()));
}
