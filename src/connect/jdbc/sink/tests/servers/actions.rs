//! The copy's referential actions, which run earlier than the source's. The events are in the order
//! of PostgreSQL's WAL.

use ottla_connect_api::headers;

use super::*;
use crate::sink::foreign_keys::held::{MAX_RECORDS, MAX_TRIAL_ROWS};

/// Two customers, each with an order that has a line.
pub(super) const ORDERS: &str = "CREATE TABLE pc (id int PRIMARY KEY); \
    CREATE TABLE po (id int PRIMARY KEY, cid int, \
        FOREIGN KEY (cid) REFERENCES pc (id) ON DELETE CASCADE ON UPDATE CASCADE); \
    CREATE TABLE pl (id int PRIMARY KEY, oid_ int, \
        FOREIGN KEY (oid_) REFERENCES po (id) ON DELETE CASCADE); \
    INSERT INTO pc VALUES (1), (2); INSERT INTO po VALUES (1, 1), (2, 2); \
    INSERT INTO pl VALUES (1, 1), (2, 2)";
pub(super) const ORDER_ROWS: &str =
    "SELECT * FROM pc ORDER BY id; SELECT * FROM po ORDER BY id; SELECT * FROM pl ORDER BY id";
pub(super) const UNTOUCHED: [&str; 6] = ["1", "2", "1|1", "2|2", "1|1", "2|2"];
const REPARENTED: [&str; 5] = ["2", "1|2", "2|2", "1|1", "2|2"];

/// Three documents with one row on each level. The key of a section contains its document.
const DOCUMENTS: &str = "CREATE TABLE doc (id int PRIMARY KEY); \
    CREATE TABLE sec (doc int, id int, PRIMARY KEY (doc, id), \
        FOREIGN KEY (doc) REFERENCES doc (id) ON DELETE CASCADE ON UPDATE CASCADE); \
    CREATE TABLE par (id int PRIMARY KEY, doc int, sec int, \
        FOREIGN KEY (doc, sec) REFERENCES sec (doc, id) ON DELETE CASCADE ON UPDATE CASCADE); \
    CREATE TABLE word (id int PRIMARY KEY, par int, \
        FOREIGN KEY (par) REFERENCES par (id) ON DELETE CASCADE ON UPDATE CASCADE); \
    INSERT INTO doc VALUES (3), (2), (1); INSERT INTO sec VALUES (3, 1), (2, 1), (1, 1); \
    INSERT INTO par VALUES (3, 3, 1), (2, 2, 1), (1, 1, 1); \
    INSERT INTO word VALUES (3, 3), (2, 2), (1, 1)";

pub(super) fn delete(table: &str, id: i32) -> Record {
    change(1, table, "d", id, &[])
}

/// With a delete before it: `WITH moved AS (UPDATE po SET cid = 2 WHERE cid = 1) DELETE FROM pc …`.
fn reparented() -> Record {
    change(1, "po", "u", 1, &[("cid", int(2))])
}

pub(super) fn next_transaction() -> Record {
    change(2, "pc", "d", -1, &[])
}

/// More events than the sink holds, which change nothing.
fn filler() -> Vec<Record> {
    let mut records = vec![tombstone(0); MAX_RECORDS];
    records.push(delete("pl", -1));
    records
}

fn section(op: &str, doc: i32) -> Record {
    let key = row([("doc", int(doc)), ("id", int(1))]);
    Record { key, ..change(1, "sec", op, 1, &[("doc", int(doc))]) }
}

pub(super) fn moved(delete: Record, create: Record) -> [Record; 2] {
    let headers = vec![Header { name: "__debezium.newkey".into(), data: text("") }];
    [Record { headers, ..delete }, create]
}

fn document_key(old: i32, new: i32) -> [Record; 2] {
    moved(delete("doc", old), change(1, "doc", "c", new, &[]))
}

pub(super) async fn tasks(setup: &str) -> Vec<(Fixture, Sink)> {
    tasks_with(setup, REPLICA).await
}

/// A task for each database, of which the first has a user who cannot suspend foreign keys.
pub(super) async fn tasks_with(setup: &str, keys: &str) -> Vec<(Fixture, Sink)> {
    let mut tasks = Vec::new();
    for db in databases(setup).await {
        let mut keys = keys.to_owned();
        if tasks.is_empty() {
            keys += &format!(" | ottla.progress.table=none | {}", db.new_user().await);
        }
        let task = start(&db, &DEBEZIUM, &keys).await;
        tasks.push((db, task));
    }
    tasks
}

async fn put_in_parts(task: &mut Sink, records: Vec<Record>, size: usize, tolerates_errors: bool) {
    for part in numbered(0, records).chunks(size) {
        assert_eq!(task.put(part.to_vec(), tolerates_errors).await, Ok(Vec::new()));
    }
}

pub(super) async fn durable(task: &mut Sink, consumed: i64) -> i64 {
    task.pre_commit(&[(partition(), consumed)].into()).await.unwrap()[&partition()]
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_child_that_leaves_its_deleted_parent_keeps_its_own_children() {
    let partitioned = Record { headers: vec![headers::partitioned()], ..delete("pc", 1) };
    let set_null = ORDERS.replace("(id) ON DELETE CASCADE)", "(id) ON DELETE SET NULL)");
    for (setup, first) in [(ORDERS, delete("pc", 1)), (&set_null, partitioned)] {
        for (size, tolerates_errors) in [(1, false), (1, true), (9, false)] {
            for (db, mut task) in tasks(setup).await {
                // A repair's rows do not end the transaction.
                let repaired = change(7, "pl", "r", 2, &[("oid_", int(2))]);
                let records = vec![first.clone(), tombstone(1), repaired, reparented()];
                put_in_parts(&mut task, records, size, tolerates_errors).await;
                assert_eq!(db.sql(ORDER_ROWS).await, REPARENTED);
                assert_eq!(problems(&task), "");
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn shifted_keys_cascade_through_several_levels() {
    let documents = [3, 2, 1].map(|id| document_key(id, id + 1)).concat();
    let sections = [3, 2, 1].map(|id| moved(section("d", id), section("c", id + 1))).concat();
    let paragraph = |id| change(1, "par", "u", id, &[("doc", int(id + 1)), ("sec", int(1))]);
    let records = [documents, sections, [3, 2, 1].map(paragraph).into()].concat();
    for size in [1, records.len()] {
        for (db, mut task) in tasks(DOCUMENTS).await {
            put_in_parts(&mut task, records.clone(), size, false).await;
            time_out(&mut task).await;
            let rows = "SELECT doc FROM sec ORDER BY 1; \
                SELECT word.id, doc FROM word JOIN par ON par.id = word.par ORDER BY 1";
            assert_eq!(db.sql(rows).await, ["2", "3", "4", "1|2", "2|3", "3|4"]);
            assert_eq!(problems(&task), "");
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_delete_that_misses_a_row_with_a_cascaded_key_needs_the_privilege() {
    let children = [section("d", 1), delete("par", 1), delete("word", 1)];
    let records = [&document_key(1, 5)[..], &children, &[change(2, "doc", "d", 9, &[])]].concat();
    for (index, (db, mut task)) in tasks(DOCUMENTS).await.into_iter().enumerate() {
        let result = try_put(&mut task, records.clone(), true).await;
        let rows = db.sql("SELECT doc FROM sec ORDER BY 1").await;
        if index == 0 {
            assert_contains(result.unwrap_err(), "GRANT SET ON PARAMETER");
            assert_eq!(rows, ["1", "2", "3"]);
        } else {
            assert_eq!((result, rows), (Ok(Vec::new()), vec!["2".into(), "3".into()]));
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_cascade_waits_only_if_it_reaches_rows_without_events() {
    let cascade = [delete("pc", 1), delete("po", 1), delete("pl", 1)];
    for length in 1..=3 {
        for (db, mut task) in tasks_with(ORDERS, &following("po,pl")).await {
            put(&mut task, cascade[..length].to_vec()).await;
            assert_eq!(db.sql(ORDER_ROWS).await == UNTOUCHED, length < 3);
            time_out(&mut task).await;
            assert_eq!(db.sql(ORDER_ROWS).await, ["2", "2|2", "2|2"]);
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_long_transaction_commits_at_its_end() {
    let partitioned = Record { headers: vec![headers::partitioned()], ..delete("pc", 1) };
    // The cascade shows that the insert completes no move.
    let rest = vec![delete("po", 1), delete("pl", 1), change(1, "pc", "c", 3, &[])];
    let records = [vec![partitioned], filler(), rest].concat();
    let end = i64::try_from(records.len()).unwrap();
    for is_last in [false, true] {
        for (db, mut task) in tasks(ORDERS).await {
            put_in_parts(&mut task, records.clone(), MAX_RECORDS / 2 + 1, false).await;
            assert_eq!(db.sql(ORDER_ROWS).await, UNTOUCHED);
            assert_eq!(durable(&mut task, end).await, 0);
            if is_last {
                time_out(&mut task).await;
            } else {
                let next = numbered(end, [next_transaction()]);
                assert_eq!(task.put(next, false).await, Ok(Vec::new()));
            }
            assert_eq!(db.sql(ORDER_ROWS).await, ["2", "3", "2|2", "2|2"]);
            assert_eq!((durable(&mut task, end).await, problems(&task)), (end, String::new()));
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_long_transaction_whose_cascade_was_wrong_is_rolled_back() {
    let records = [vec![change(0, "pc", "d", -1, &[]), delete("pc", 1)], filler()].concat();
    let end = i64::try_from(records.len()).unwrap();
    for tolerates_errors in [false, true] {
        for (index, (db, mut task)) in tasks(ORDERS).await.into_iter().enumerate() {
            put_in_parts(&mut task, records.clone(), records.len(), tolerates_errors).await;
            let rest = numbered(end, [reparented(), next_transaction()]);
            assert_eq!(task.put(rest, tolerates_errors).await, Ok(Vec::new()));
            // In MySQL, the sink has suspended the foreign keys instead of running the cascade.
            if index > 0 {
                assert_eq!(db.sql(ORDER_ROWS).await, REPARENTED);
                continue;
            }
            assert_contains(&task.take_failed_topics()[0].error, "turn off the foreign keys");
            assert_eq!(durable(&mut task, end + 2).await, 1);
            task.close(&[partition()]).await.unwrap();
            put(&mut task, [next_transaction()]).await;
            assert_eq!(db.sql(ORDER_ROWS).await, UNTOUCHED);
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_new_column_does_not_commit_an_unverified_cascade() {
    let wider = change(1, "po", "u", 1, &[("cid", int(2)), ("note", text("new"))]);
    let records = [delete("pc", 1), wider, next_transaction()];
    for db in databases(ORDERS).await {
        let mut task = start(&db, &DEBEZIUM, REPLICA).await;
        let result = try_put(&mut task, records.clone(), false).await;
        assert!(matches!(result, Err(Error::Retriable(_))), "{result:?}");
        assert_eq!(durable(&mut task, 3).await, 0);
        put(&mut start(&db, &DEBEZIUM, REPLICA).await, records.clone()).await;
        let rows = "SELECT * FROM po WHERE id = 1; SELECT id FROM pl ORDER BY id";
        assert_eq!(db.sql(rows).await, ["1|2|new", "1", "2"]);
    }
}

/// The customer 1 has commented on its own order.
const COMMENTS: &str = "CREATE TABLE cust (id int PRIMARY KEY, email int UNIQUE); \
    CREATE TABLE ord (id int PRIMARY KEY, cust int, \
        FOREIGN KEY (cust) REFERENCES cust (id) ON DELETE CASCADE); \
    CREATE TABLE cmt (id int PRIMARY KEY, ord int, author int, \
        FOREIGN KEY (ord) REFERENCES ord (id) ON DELETE CASCADE, \
        FOREIGN KEY (author) REFERENCES cust (id) ON DELETE SET NULL); \
    INSERT INTO cust VALUES (1, 1); INSERT INTO ord VALUES (1, 1); INSERT INTO cmt VALUES (1, 1, 1)";
const COMMENT_ROWS: &str = "SELECT id FROM cust; SELECT id FROM ord; SELECT id FROM cmt";

/// Deletes the customer 1, up to the `SET NULL` of its comment.
fn anonymized() -> Vec<Record> {
    let update = change(1, "cmt", "u", 1, &[("ord", int(1)), ("author", number(None))]);
    vec![delete("cust", 1), delete("ord", 1), update]
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_delete_may_reach_a_row_by_both_set_null_and_cascade() {
    // The unique value keeps the delete of the customer from being postponed.
    let reuse = change(1, "cust", "c", 9, &[("email", int(1))]);
    let rest = vec![delete("cmt", 1), reuse, change(2, "cust", "d", -1, &[])];
    let long = MAX_RECORDS + 3;
    for (padding, size, tolerates_errors) in
        [(0, 9, false), (0, 1, false), (0, 1, true), (MAX_RECORDS, long, false)]
    {
        let records = [anonymized(), vec![tombstone(0); padding], rest.clone()].concat();
        for (db, mut task) in tasks(COMMENTS).await {
            put_in_parts(&mut task, records.clone(), size, tolerates_errors).await;
            assert_eq!(db.sql(COMMENT_ROWS).await, ["9"]);
            assert_eq!(problems(&task), "");
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn an_update_that_misses_its_row_is_not_dropped_without_its_delete() {
    let records = [anonymized(), vec![tombstone(0); MAX_RECORDS]].concat();
    let end = i64::try_from(records.len()).unwrap();
    for (index, (db, mut task)) in tasks(COMMENTS).await.into_iter().enumerate() {
        put(&mut task, records.clone()).await;
        let rest = numbered(end, [delete("cmt", 2), change(2, "cust", "d", -1, &[])]);
        assert_eq!(task.put(rest, false).await, Ok(Vec::new()));
        let cause = if index == 0 { "before the source updated it" } else { "that have no event" };
        assert_contains(&task.take_failed_topics()[0].error, cause);
        assert_eq!(db.sql(COMMENT_ROWS).await, ["1", "1", "1"]);
    }
}

fn reordered(value: &str, record: Record) -> Record {
    let header = Header { name: "__ottla.reordered".into(), data: text(value) };
    Record { headers: [record.headers.clone(), vec![header]].concat(), ..record }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_child_may_precede_the_parent_that_a_repair_withholds() {
    let child = |id| reordered("early", change(id, "pl", "c", id, &[("oid_", int(id))]));
    let parent = |value, id| reordered(value, change(id, "po", "c", id, &[("cid", int(1))]));
    let closed = ottla_connect_api::loss_id(r#"unchecked "pl""#);
    for tolerates_errors in [false, true] {
        for (index, (db, mut task)) in tasks(ORDERS).await.into_iter().enumerate() {
            let records = [child(3), child(4), parent("late", 3)];
            let result = try_put(&mut task, records, tolerates_errors).await;
            if index == 0 {
                // Even if errors are tolerated, the topic pauses.
                assert_eq!(result.is_err(), tolerates_errors);
                let message = result.map_or_else(|it| it.to_string(), |it| it[0].1.clone());
                assert_contains(message, "GRANT SET ON PARAMETER");
                assert_eq!(db.sql(ORDER_ROWS).await, UNTOUCHED);
                continue;
            }
            assert_eq!(result, Ok(Vec::new()));
            assert_contains(problems(&task), "may violate a foreign key");
            assert_eq!(db.sql("SELECT id FROM pl ORDER BY id").await, ["1", "2", "3", "4"]);
        }
        let db = Fixture::new(ORDERS).await;
        let mut task = start(&db, &DEBEZIUM, REPLICA).await;
        put(&mut task, [child(3), child(4)]).await;
        task.report.follow(&task.report);
        for (offset, record) in [(2, parent("late", 3)), (3, parent("last", 4))] {
            let result = task.put(numbered(offset, [record]), tolerates_errors).await;
            assert_eq!(result, Ok(Vec::new()));
            assert_eq!(task.report.take_loss_changes().resolved.contains(&closed), offset == 3);
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn no_action_reaches_a_row_while_a_repair_reorders_the_events() {
    let late = |record| reordered("late", record);
    let renumbered = moved(delete("pc", 1), change(1, "pc", "c", 5, &[])).map(late);
    // The order 1 is newer than the withheld events of its customer's key.
    let reused = || late(change(2, "pc", "c", 1, &[]));
    let cases: [(Vec<_>, &[&str]); 3] = [
        (
            vec![reordered("early", delete("pc", 1)), next_transaction(), late(reparented())],
            &REPARENTED,
        ),
        (vec![late(delete("pc", 1)), reused()], &UNTOUCHED),
        ([&renumbered[..], &[reused()]].concat(), &["1", "2", "5", "1|1", "2|2", "1|1", "2|2"]),
    ];
    for (records, expected) in cases {
        for (index, (db, mut task)) in tasks(ORDERS).await.into_iter().enumerate() {
            let result = try_put(&mut task, records.clone(), true).await;
            if index == 0 {
                assert_contains(result.unwrap_err(), "GRANT SET ON PARAMETER");
                assert_eq!(db.sql(ORDER_ROWS).await, UNTOUCHED);
            } else {
                assert_eq!(result, Ok(Vec::new()));
                assert_eq!(db.sql(ORDER_ROWS).await, expected);
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_held_cascade_is_written_once_if_errors_are_tolerated() {
    // A rollback does not reset the sequence.
    let counter = "CREATE SEQUENCE writes;
        CREATE FUNCTION count_write() RETURNS trigger LANGUAGE plpgsql
            AS $$BEGIN PERFORM nextval('writes'); RETURN OLD; END$$;
        CREATE TRIGGER counted BEFORE DELETE ON pc FOR EACH ROW EXECUTE FUNCTION count_write()";
    let db = Fixture::new(&format!("{ORDERS}; {counter}")).await;
    let mut task = start(&db, &DEBEZIUM, REPLICA).await;
    let size = MAX_TRIAL_ROWS + 1;
    let lines = vec![delete("pl", 1); 3 * size];
    let records = [vec![delete("pc", 1), delete("po", 1)], lines, vec![next_transaction()]];
    put_in_parts(&mut task, records.concat(), size, true).await;
    time_out(&mut task).await;
    assert_eq!(db.sql(ORDER_ROWS).await, ["2", "2|2", "2|2"]);
    assert_eq!(db.sql("SELECT last_value FROM writes").await, ["1"]);
}
