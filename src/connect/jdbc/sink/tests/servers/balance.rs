//! The copy's referential actions, if the source has run none for its change.

use super::{
    actions::{
        ORDER_ROWS, ORDERS, UNTOUCHED, delete, durable, moved, next_transaction, tasks, tasks_with,
    },
    *,
};
use crate::sink::foreign_keys::held::MAX_RECORDS;

const ADVICE: &str = "add it to ottla.cascade.tables";

fn renumbered() -> Vec<Record> {
    moved(delete("pc", 1), change(1, "pc", "c", 5, &[])).into()
}

/// Puts the records of one transaction, and returns the error with which its topic pauses.
async fn pause(task: &mut Sink, records: &[Record], tolerates_errors: bool) -> String {
    let records = records.iter().cloned().chain([next_transaction()]);
    try_put(task, records, tolerates_errors).await.unwrap_err().to_string()
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn rows_without_events_stay_on_every_level() {
    let set_null = ORDERS.replace("(id) ON DELETE CASCADE)", "(id) ON DELETE SET NULL)");
    let both = vec![delete("pc", 1), delete("po", 1)];
    // An unrelated event of the child does not explain the action.
    let earlier = change(1, "po", "u", 2, &[("cid", int(2))]);
    for (setup, records) in [
        (ORDERS, vec![delete("pc", 1)]),
        (ORDERS, vec![delete("pc", 1), delete("po", 2), delete("pl", 2)]),
        (ORDERS, both.clone()),
        (&set_null, both.clone()),
        (ORDERS, renumbered()),
        (ORDERS, [vec![delete("pc", -1), earlier], renumbered()].concat()),
        (ORDERS, [both, vec![tombstone(0); MAX_RECORDS]].concat()),
    ] {
        for (db, mut task) in tasks(setup).await {
            for tolerates_errors in [false, true] {
                assert_contains(pause(&mut task, &records, tolerates_errors).await, ADVICE);
                assert_eq!(db.sql(ORDER_ROWS).await, UNTOUCHED);
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_parent_that_is_loaded_again_keeps_its_children() {
    let records = [delete("pc", 1), delete("pc", 2), change(1, "pc", "c", 1, &[])];
    let records = [&records[..], &[change(1, "pc", "c", 2, &[])]].concat();
    for (index, (db, mut task)) in tasks(ORDERS).await.into_iter().enumerate() {
        if index == 0 {
            assert_contains(pause(&mut task, &records, false).await, "GRANT SET ON PARAMETER");
        } else {
            put(&mut task, records.iter().cloned().chain([next_transaction()])).await;
        }
        assert_eq!(db.sql(ORDER_ROWS).await, UNTOUCHED);
        assert_eq!(problems(&task), "");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_listed_table_follows_without_events() {
    let records = [delete("pc", 1), delete("po", 1), next_transaction()];
    for (db, mut task) in tasks_with(ORDERS, &following("other, pl")).await {
        assert_contains(pause(&mut task, &records[..1], false).await, ADVICE);
        put(&mut task, records.clone()).await;
        assert_eq!(db.sql(ORDER_ROWS).await, ["2", "2|2", "2|2"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_stalled_transaction_commits_nothing_that_a_restart_would_have_to_verify() {
    let rest = [change(1, "po", "u", 1, &[("cid", int(2))]), next_transaction()];
    for padding in [0, MAX_RECORDS] {
        let first = [vec![delete("pc", 1)], vec![tombstone(0); padding]].concat();
        for (db, mut task) in tasks(ORDERS).await {
            put(&mut task, first.clone()).await;
            let stall = try_time_out(&mut task).await.unwrap_err();
            assert_contains(stall, "the rest of the transaction may be late");
            assert_eq!(db.sql(ORDER_ROWS).await, UNTOUCHED);
            put(&mut task, [&first[..1], &rest].concat()).await;
            assert_eq!(db.sql(ORDER_ROWS).await, ["2", "1|2", "2|2", "1|1", "2|2"]);
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_truncate_does_not_disturb_the_count() {
    let db = Fixture::new(ORDERS).await;
    let mut task = start(&db, &DEBEZIUM, REPLICA).await;
    let line = |id| change(1, "pl", "c", id, &[("oid_", int(2))]);
    let cascade = [delete("pc", 1), delete("po", 1), delete("pl", 1)];
    let reload = [line(3), line(4), change(1, "pl", "t", 0, &[]), line(5), next_transaction()];
    put(&mut task, cascade.into_iter().chain(reload)).await;
    assert_eq!(db.sql(ORDER_ROWS).await, ["2", "2|2", "5|2"]);
    assert_eq!(durable(&mut task, 8).await, 8);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_server_that_does_not_count_lets_no_action_reach_a_row() {
    let db = Fixture::new(ORDERS).await;
    let keys = format!("{REPLICA} | ottla.progress.table=none | {}", db.new_user().await);
    db.sql(&format!("ALTER ROLE {} SET track_counts = off", db.schema)).await;
    let mut task = start(&db, &DEBEZIUM, &keys).await;
    let records = [delete("pc", 1), delete("po", 1), delete("pl", 1)];
    assert_contains(pause(&mut task, &records[..2], false).await, ADVICE);
    put(&mut task, records).await;
    assert_eq!(db.sql(ORDER_ROWS).await, ["2", "2|2", "2|2"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn events_of_other_rows_do_not_explain_an_action() {
    const STAFF: &str = "CREATE TABLE pc (id int PRIMARY KEY, boss int, \
        FOREIGN KEY (boss) REFERENCES pc (id) ON DELETE SET NULL); \
        INSERT INTO pc VALUES (1, NULL), (2, 1), (3, NULL)";
    let unrelated = change(1, "pc", "u", 3, &[("boss", int(3))]);
    for rest in [vec![], vec![delete("pc", 3)], vec![unrelated]] {
        for (db, mut task) in tasks(STAFF).await {
            let records = [vec![delete("pc", 1)], rest.clone()].concat();
            assert_contains(pause(&mut task, &records, false).await, ADVICE);
            assert_eq!(db.sql("SELECT id FROM pc WHERE boss = 1").await, ["2"]);
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn suspended_foreign_keys_leave_no_listed_table_behind() {
    // The source keeps the order 1, which needs the suspension, and cascades to the line 2.
    let order = change(1, "po", "c", 2, &[("cid", int(2))]);
    let records = [delete("pc", 1), change(1, "pc", "c", 1, &[]), delete("po", 2), order];
    for db in databases(ORDERS).await {
        let mut task = start(&db, &DEBEZIUM, &following("PL")).await;
        assert_contains(pause(&mut task, &records, false).await, "would not follow their parent");
        assert_eq!(db.sql(ORDER_ROWS).await, UNTOUCHED);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_row_may_refer_twice_to_one_parent() {
    const AUTHORS: &str = "CREATE TABLE pc (id int PRIMARY KEY); \
        CREATE TABLE po (id int PRIMARY KEY, a int, b int, \
            FOREIGN KEY (a) REFERENCES pc (id) ON UPDATE CASCADE, \
            FOREIGN KEY (b) REFERENCES pc (id) ON UPDATE CASCADE); \
        INSERT INTO pc VALUES (1); INSERT INTO po VALUES (1, 1, 1)";
    let update = |b| change(1, "po", "u", 1, &[("a", int(5)), ("b", int(b))]);
    for (padding, tolerates_errors) in [(0, false), (0, true), (MAX_RECORDS, false)] {
        let first = [renumbered(), vec![update(1)], vec![tombstone(0); padding]].concat();
        let end = i64::try_from(first.len()).unwrap();
        for (index, db) in databases(AUTHORS).await.into_iter().enumerate() {
            let mut task = start(&db, &DEBEZIUM, REPLICA).await;
            assert_eq!(try_put(&mut task, first.clone(), tolerates_errors).await, Ok(Vec::new()));
            let rest = numbered(end, [update(5), next_transaction()]);
            assert_eq!(task.put(rest, tolerates_errors).await, Ok(Vec::new()));
            assert_eq!(db.sql("SELECT * FROM po").await, ["1|5|5"], "database {index}");
        }
        // Without the privilege, no part of the transaction commits.
        let (db, mut task) = tasks(AUTHORS).await.swap_remove(0);
        let records = [first, vec![update(5)]].concat();
        assert_contains(pause(&mut task, &records, tolerates_errors).await, "replication_role");
        assert_eq!(db.sql("SELECT * FROM po").await, ["1|1|1"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn an_insert_does_not_explain_a_changed_key() {
    const DETAILS: &str = "CREATE TABLE pc (id int PRIMARY KEY); \
        CREATE TABLE po (id int PRIMARY KEY, FOREIGN KEY (id) REFERENCES pc (id) ON UPDATE CASCADE); \
        INSERT INTO pc VALUES (1), (2); INSERT INTO po VALUES (1)";
    let records = [renumbered(), vec![change(1, "po", "c", 2, &[])]].concat();
    for (db, mut task) in tasks(DETAILS).await {
        assert_contains(pause(&mut task, &records, false).await, ADVICE);
        assert_eq!(db.sql("SELECT id FROM po").await, ["1"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_transaction_that_needs_suspended_keys_names_its_bad_record() {
    let reload = [delete("pc", 1), change(1, "pc", "c", 1, &[])];
    let line = |id| change(1, "pl", "c", id, &[("oid_", int(1))]);
    for db in
        databases(&format!("{ORDERS}; ALTER TABLE pl ADD CONSTRAINT not_seven CHECK (id <> 7)"))
            .await
    {
        let mut task = start(&db, &DEBEZIUM, REPLICA).await;
        let records = [&reload[..], &[line(8), delete("pl", 2), line(7)]].concat();
        assert_contains(pause(&mut task, &records, true).await, "not_seven");
        assert_eq!(db.sql(ORDER_ROWS).await, UNTOUCHED);
    }
}
