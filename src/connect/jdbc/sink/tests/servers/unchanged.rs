//! Nothing stands in for a TOAST value that an update has left out as unchanged.

use ottla_connect_api::headers;

use super::*;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, n int, big text)";

fn update(id: i32, big: Data) -> Record {
    change(1, "t", "u", id, &[("n", int(2)), ("big", big)])
}

fn create(id: i32) -> Record {
    change(1, "t", "c", id, &[("n", int(1)), ("big", text("kept"))])
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_header_marks_a_value_as_unchanged_whatever_stands_in_for_it() {
    for db in databases(TABLE).await {
        let marked = |header, record| Record { headers: vec![header], ..record };
        let null = Data::new(optional(Type::String), Value::Null);
        let updates = [
            marked(headers::unchanged("big"), update(1, text("another placeholder"))),
            marked(headers::missing("big"), update(2, null)),
        ];
        let records = [create(1), create(2)].into_iter().chain(updates);
        put(&mut start(&db, &DEBEZIUM, REPLICA).await, records).await;
        assert_eq!(db.sql("SELECT * FROM t ORDER BY id").await, ["1|2|kept", "2|2|kept"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_new_row_without_its_value_is_a_bad_record() {
    for db in databases(TABLE).await {
        let unchanged = |id| update(id, text(UNCHANGED));
        let mut task = start(&db, &DEBEZIUM, REPLICA).await;
        let moved = key_change("t", 7, 8, &[("big", text(UNCHANGED))]);
        let records = [create(1), unchanged(2), unchanged(1)].into_iter().chain(moved);
        let rejected = try_put(&mut task, records, true).await.unwrap();
        assert_eq!(Vec::from_iter(rejected.iter().map(|(offset, _)| *offset)), [1, 3, 5]);
        assert_contains(&rejected[0].1, "REPLICA IDENTITY FULL");

        let inserts = "collection.name.format=t";
        let error = rejection(&mut start(&db, &DEBEZIUM, inserts).await, unchanged(3)).await;
        assert_contains(error, "REPLICA IDENTITY FULL");

        // A later record makes these rows unnecessary.
        let pending = Record { headers: vec![headers::snapshot_pending()], ..unchanged(4) };
        put(&mut task, [pending, unchanged(5), change(1, "t", "d", 5, &[])]).await;
        assert_eq!(counts(&task), ["superseded=2", "tombstone=1"]);
        assert_eq!(db.sql("SELECT * FROM t").await, ["1|2|kept"]);

        for (id, keys) in [(2, REPLICA), (3, inserts)] {
            let keys = format!("{keys} | ottla.lossy.modes=drop_fields");
            put(&mut start(&db, &DEBEZIUM, &keys).await, [unchanged(id)]).await;
        }
        assert_eq!(db.sql("SELECT id FROM t WHERE big IS NULL ORDER BY id").await, ["2", "3"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_moved_row_that_the_capture_no_longer_found_needs_no_delete_in_its_batch() {
    for db in databases(TABLE).await {
        let mut task = start(&db, &DEBEZIUM, REPLICA).await;
        let old_key = Header { name: "__debezium.oldkey".into(), data: text("") };
        let moved = change(1, "t", "c", 2, &[("n", int(1)), ("big", text(UNCHANGED))]);

        // Debezium does not read the table, so its row may still exist.
        let of_debezium = Record { headers: vec![old_key.clone()], ..moved.clone() };
        assert_eq!(try_put(&mut task, [of_debezium], true).await.unwrap().len(), 1);

        let gone = Record { headers: vec![old_key, headers::unchanged("big")], ..moved };
        put(&mut task, [create(1), gone]).await;
        assert_eq!(counts(&task), ["superseded=1"]);
        assert_eq!(db.sql("SELECT * FROM t").await, ["1|1|kept"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_row_keeps_its_value_under_a_new_key_that_no_update_can_set() {
    for on_delete in ["CASCADE", "SET NULL", "NO ACTION"] {
        let db = Fixture::new(&format!(
            "CREATE TABLE t (id int PRIMARY KEY GENERATED ALWAYS AS IDENTITY, n int UNIQUE,
                             big text NOT NULL, own text);
             CREATE TABLE c (id int PRIMARY KEY, note text,
                             parent int REFERENCES t ON UPDATE CASCADE ON DELETE {on_delete});
             INSERT INTO t (n, big, own) VALUES (1, 'kept', 'mine');
             INSERT INTO c VALUES (7, 'own', 1)"
        ))
        .await;
        // The capture has found the row under neither of its new keys.
        let moved = |old, new| {
            let [delete, tombstone, mut create] =
                key_change("t", old, new, &[("n", int(1)), ("big", text(UNCHANGED))]);
            let old_key = Header { name: "__debezium.oldkey".into(), data: text("") };
            create.headers = vec![old_key, headers::unchanged("big")];
            [delete, tombstone, create, change(old, "c", "u", 7, &[("parent", int(new))])]
        };
        let mut task = start(&db, &DEBEZIUM, REPLICA).await;
        // The sink may hold a source transaction until the next one starts.
        let next = change(9, "c", "d", 9, &[]);
        for record in numbered(0, moved(1, 2).into_iter().chain(moved(2, 3)).chain([next])) {
            assert_eq!(task.put(vec![record], false).await, Ok(Vec::new()), "{on_delete}");
        }
        assert_eq!(db.sql("TABLE t; TABLE c").await, ["3|1|kept|mine", "7|own|3"], "{on_delete}");
        assert_eq!(problems(&task), "");

        // A snapshot has already delivered the row under its new key.
        put(&mut task, moved(2, 3)).await;
        assert_eq!(db.sql("TABLE t; TABLE c").await, ["3|1|kept|mine", "7|own|3"], "{on_delete}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn an_update_is_not_replayed_after_the_delete_of_its_row() {
    for db in databases(TABLE).await {
        let committed = [(partition(), Some(1))];
        let mut task = start(&db, &DEBEZIUM, REPLICA).await;
        task.open(&committed).await.unwrap();
        for record in
            numbered(0, [create(1), update(1, text(UNCHANGED)), change(1, "t", "d", 1, &[])])
        {
            assert_eq!(task.put(vec![record], false).await, Ok(Vec::new()));
        }
        drop(task);
        let resumed = start(&db, &DEBEZIUM, REPLICA).await.open(&committed).await;
        assert_eq!(resumed, Ok([(partition(), 2)].into()));
    }
}
