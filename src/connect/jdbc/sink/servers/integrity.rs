//! Change events that active foreign keys would reject or cascade one by one.

use ottla_connect_api::headers;

use super::*;

const FAMILY: &str = "
    CREATE TABLE c (id int PRIMARY KEY, big text, n int UNIQUE DEFERRABLE,
                    parent int REFERENCES t ON UPDATE CASCADE ON DELETE CASCADE);
    CREATE TABLE g (id int PRIMARY KEY REFERENCES c ON DELETE CASCADE);
    INSERT INTO t OVERRIDING SYSTEM VALUE VALUES (1); INSERT INTO c VALUES (2, 'kept', 0, 1);
    INSERT INTO g VALUES (2)";
const PLAIN: &str = "CREATE TABLE t (id int PRIMARY KEY);";

fn child(transaction: i32, id: i32, parent: i32) -> Record {
    let fields = [("parent", number(Some(parent))), ("big", text(UNCHANGED))];
    change(transaction, "c", "u", id, &fields)
}

/// A whole row whose parent does not exist.
fn orphan() -> Record {
    change(1, "c", "u", 3, &[("parent", number(Some(7))), ("big", text("new"))])
}

fn before_snapshot(record: Record) -> Record {
    Record { headers: vec![headers::snapshot_pending()], ..record }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_key_change_that_is_no_update_keeps_the_rows_below_it() {
    let [delete, tombstone, mut create] = key_change("t", 1, 5, &[]);
    create.headers.push(Header { name: "__debezium.oldkey".into(), data: text("") });
    for (table, records) in [
        (
            "CREATE TABLE t (id int PRIMARY KEY GENERATED ALWAYS AS IDENTITY);",
            vec![delete, tombstone, create],
        ),
        (
            "CREATE TABLE t (id int PRIMARY KEY) PARTITION BY LIST (id);
             CREATE TABLE one PARTITION OF t FOR VALUES IN (1);
             CREATE TABLE rest PARTITION OF t DEFAULT;",
            vec![change(1, "t", "d", 1, &[]), change(1, "t", "c", 5, &[])],
        ),
    ] {
        let db = Fixture::new(&format!("{table} {FAMILY}")).await;
        let mut task = start(&db, &DEBEZIUM, REPLICA).await;
        for record in numbered(0, records.into_iter().chain([child(1, 2, 5)])) {
            assert_eq!(task.put(vec![record], false).await, Ok(Vec::new()));
        }
        assert_eq!(db.sql("TABLE t; TABLE c; TABLE g").await, ["5", "2|kept|0|5", "2"]);
        assert_eq!(problems(&task), "");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rows_that_refer_to_each_other_are_deleted_together() {
    let db = Fixture::new(
        "CREATE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1';
         CREATE TABLE t (id int PRIMARY KEY, parent int DEFAULT one() REFERENCES t ON DELETE RESTRICT);
         INSERT INTO t VALUES (1, NULL), (2, 1)",
    )
    .await;
    let deletes = [1, 2].map(|id| change(1, "t", "d", id, &[]));
    let next = change(2, "t", "c", 3, &[("parent", number(None))]);
    put(&mut start(&db, &DEBEZIUM, REPLICA).await, deletes.into_iter().chain([next])).await;
    assert_eq!(db.sql("TABLE t").await, ["3|null"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn changes_may_precede_the_snapshot_of_their_parents() {
    let db = Fixture::new(&format!("{PLAIN} {FAMILY}")).await;
    let mut task = start(&db, &DEBEZIUM, REPLICA).await;
    put(&mut task, [before_snapshot(orphan())]).await;
    assert_contains(problems(&task), "table \"c\" may violate a foreign key");
    task.report.follow(&task.report);

    let source = row([("table", text("t")), ("txId", int(2)), ("snapshot", text("last"))]);
    let mut last = row([("after", row([("id", int(7))])), ("source", source), ("op", text("r"))]);
    Arc::make_mut(last.schema.as_mut().unwrap()).name = Some("shop.Envelope".into());
    assert_eq!(task.put(numbered(1, [record(7, last)]), false).await, Ok(Vec::new()));
    assert_eq!(db.sql("SELECT parent FROM c ORDER BY id").await, ["1", "7"]);
    let resolved = task.report.take_loss_changes().resolved;
    assert!(resolved.contains(&ottla_connect_api::loss_id(r#"unchecked "c""#)));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn suspended_constraints_still_reject_invalid_rows() {
    let db = Fixture::new(&format!("{PLAIN} {FAMILY}")).await;
    let duplicate = change(1, "c", "c", 3, &[("parent", number(Some(7))), ("n", number(Some(0)))]);
    let unprivileged = format!("{REPLICA} | ottla.progress.table=none | {}", db.new_user().await);
    for (keys, record, expected) in [
        (REPLICA, orphan(), "violates foreign key"),
        (REPLICA, before_snapshot(duplicate), "violates foreign key"),
        (&unprivileged, before_snapshot(orphan()), "GRANT SET ON PARAMETER"),
    ] {
        let mut task = start(&db, &DEBEZIUM, keys).await;
        let rejected = try_put(&mut task, [record, child(2, 2, 1)], false).await.unwrap();
        assert_contains(&rejected[0].1, expected);
        assert_eq!(db.sql("SELECT id FROM c").await, ["2"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_header_replaces_a_value_that_its_field_cannot_represent() {
    let db = Fixture::new("CREATE TABLE t (id int PRIMARY KEY, grid int[], d numeric)").await;
    let mut record = change(1, "t", "c", 1, &[("grid", number(None)), ("d", number(None))]);
    let exact = [("grid", "{{1},{2}}"), ("d", "NaN"), ("id", "9")];
    record.headers = exact.map(|(field, text)| headers::with_exact_value(field, text)).into();
    put(&mut start(&db, &DEBEZIUM, REPLICA).await, [record]).await;
    assert_eq!(db.sql("TABLE t").await, ["1|{{1},{2}}|NaN"]);
}
