//! Modes, ordering, rejected rows, names and change events.

use std::collections::BTreeMap;

use super::*;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, name varchar(5) UNIQUE)";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn mixed_changes_keep_each_keys_order_in_few_statements() {
    let db =
        Fixture::new("CREATE TABLE t (id int PRIMARY KEY, name text, UNIQUE (name, id))").await;
    let (mut records, mut expected, mut random) = (Vec::new(), BTreeMap::new(), 1_u32);
    for step in 0..1000 {
        random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let id = i32::try_from(random >> 24).unwrap();
        let name = match (random >> 16) % 4 {
            0 => {
                expected.remove(&id);
                records.push(tombstone(id));
                continue;
            }
            1 if expected.contains_key(&id) => UNCHANGED.to_owned(),
            _ => {
                expected.insert(id, format!("{id}|{step}"));
                step.to_string()
            }
        };
        records.push(named(id, &name));
    }
    put(&mut start(&db, &CONFLUENT, UPSERT).await, records).await;
    assert_eq!(db.sql("TABLE t ORDER BY id").await, expected.into_values().collect::<Vec<_>>());
    let last_statement = db.sql("SELECT max(cmin::text::int) FROM t").await;
    assert!(last_statement[0].parse::<u32>().unwrap() < 120, "{last_statement:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn keys_that_are_equal_with_different_text_keep_their_order() {
    let db = Fixture::new("CREATE TABLE t (id numeric PRIMARY KEY, name text)").await;
    let with_key = |key, record| Record { key: row([("id", text(key))]), ..record };
    let records = [
        with_key("1.0", named(0, "a")),
        with_key("1.0", tombstone(0)),
        with_key("1.00", named(0, "b")),
        with_key("2", named(0, "c")),
        with_key("2.0", named(0, "d")),
        with_key("2", named(0, "e")),
    ];
    put(&mut start(&db, &CONFLUENT, UPSERT).await, records).await;
    assert_eq!(db.sql("SELECT name FROM t ORDER BY id").await, ["b", "e"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn reordering_does_not_reject_valid_changes() {
    let db = Fixture::new(TABLE).await;
    let records = [named(1, "a"), tombstone(1), named(2, "a")];
    put(&mut start(&db, &CONFLUENT, UPSERT).await, records).await;
    assert_eq!(db.sql("TABLE t").await, ["2|a"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn bad_rows_are_isolated() {
    let db = Fixture::new(
        "CREATE DOMAIN short AS varchar(5);
         CREATE TABLE t (id int PRIMARY KEY, name short UNIQUE DEFERRABLE INITIALLY DEFERRED)",
    )
    .await;
    let records = [
        named(1, "a"),
        named(2, "secret-too-long"),
        named(3, "c"),
        named(4, "secret\0"),
        named(5, "a"),
        record(6, row([("other", int(1))])),
        record(7, Data::schemaless("secret".into())),
        Record { key: Data::default(), ..named(8, "h") },
        named(9, "i"),
    ];
    let mut task = start(&db, &CONFLUENT, UPSERT).await;
    let rejected = try_put(&mut task, records.clone(), false).await.unwrap();
    assert!(
        matches!(&rejected[..], [(1, message)] if message.contains("too long")),
        "{rejected:?}"
    );
    assert_eq!(db.sql("TABLE t").await, ["1|a"]);

    let rejected = try_put(&mut task, records, true).await.unwrap();
    assert_eq!(rejected.iter().map(|(offset, _)| *offset).collect::<Vec<_>>(), [1, 3, 4, 5, 6, 7]);
    assert!(rejected.iter().all(|(_, message)| !message.contains("secret")), "{rejected:?}");
    assert_eq!(db.sql("SELECT id FROM t ORDER BY id").await, ["1", "3", "9"]);

    let missing =
        try_put(&mut task, [Record { topic: "gone".into(), ..named(1, "a") }], true).await;
    assert!(matches!(missing, Err(Error::Fatal(_))), "{missing:?}");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn insert_and_update_modes_and_key_modes() {
    let db = Fixture::new(TABLE).await;
    let full = |id, name| record(0, row([("id", int(id)), ("name", text(name)), ("x", int(0))]));
    let mut task = start(&db, &CONFLUENT, "fields.whitelist=id,name").await;
    put(&mut task, [full(1, "a"), full(2, "b")]).await;
    assert!(task.wants_commit());
    assert_contains(rejection(&mut task, tombstone(1)).await, "delete.enabled");

    let keys = "insert.mode=update | pk.mode=record_value | pk.fields=id | fields.whitelist=name";
    put(&mut start(&db, &CONFLUENT, keys).await, [full(1, "c"), full(1, "d"), full(3, "e")]).await;
    let primitive = Record { key: int(4), ..named(0, "f") };
    put(&mut start(&db, &CONFLUENT, &format!("{UPSERT} | pk.fields=id")).await, [primitive]).await;
    assert_eq!(db.sql("TABLE t ORDER BY id").await, ["1|d", "2|b", "4|f"]);

    let keys =
        "insert.mode=upsert | pk.mode=kafka | auto.create=true | table.name.format=k_${topic}";
    let mut task = start(&db, &CONFLUENT, keys).await;
    for _ in 0..2 {
        put(&mut task, [named(1, "a"), named(1, "b")]).await;
    }
    assert_eq!(db.sql("TABLE k_t ORDER BY __connect_offset").await, ["t|0|0|a", "t|0|1|b"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn hostile_names_and_values_stay_data() {
    let db = Fixture::new("CREATE TABLE victim ()").await;
    let hostile = r#"x"'\); DROP TABLE victim; --$1"#;
    let keys = format!("{UPSERT} | auto.create=true | auto.evolve=true");
    let mut task = start(&db, &CONFLUENT, &keys).await;
    let to = |topic: &str, record| Record { topic: topic.into(), ..record };
    let defaulted = Data::new(optional(Type::String).with_default(hostile.into()), Value::Null);
    let records = [
        to(hostile, record(1, row([("c1", text(hostile))]))),
        to(hostile, record(2, row([("c1", text("NULL")), (hostile, defaulted)]))),
    ];
    put(&mut task, records).await;
    let table = ottla_connect_database::postgres::quote_identifier(hostile).unwrap();
    let rows = db.sql(&format!("TABLE victim; TABLE {table} ORDER BY id")).await;
    assert_eq!(rows, [format!("1|{hostile}|{hostile}"), "2|NULL|null".to_owned()]);

    // Tables may have the names of the statements' aliases.
    for topic in ["u", "excluded"] {
        put(&mut task, [to(topic, named(1, "a")), to(topic, named(1, UNCHANGED))]).await;
        put(&mut task, [to(topic, named(1, "b")), to(topic, tombstone(1))]).await;
    }
    for (name, expected) in [(&*"é".repeat(32), "63 bytes"), ("a\0b", "NUL"), ("", "empty")] {
        assert_contains(rejection(&mut task, to(name, named(1, "a"))).await, expected);
        assert_contains(rejection(&mut task, record(1, row([(name, int(1))]))).await, expected);
    }
    assert_contains(rejection(&mut task, record(1, row([("xmin", int(1))]))).await, "42701");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn concurrent_tasks_create_and_extend_one_table() {
    let db = Fixture::new("").await;
    let keys = format!("{UPSERT} | auto.create=true | auto.evolve=true");
    let starts = (0..4).map(|_| start(&db, &CONFLUENT, &keys));
    let mut tasks = futures::future::join_all(starts).await;
    let wide: Vec<_> = (0..120).map(|number| format!("c{number}")).collect();
    let writes = tasks.iter_mut().zip(0..).map(|(task, id)| {
        let own = row([(&*format!("own{id}"), text("x"))]);
        let shared = row(wide.iter().map(|name| (&**name, int(id))));
        put(task, [record(id, own), record(id, shared)])
    });
    futures::future::join_all(writes).await;
    let rows = db.sql("SELECT c119, concat(own0, own1, own2, own3) FROM t ORDER BY id").await;
    assert_eq!(rows, ["0|x", "1|x", "2|x", "3|x"]);
}

fn event(op: &str, id: i32, body: Option<&str>) -> Record {
    let mut after = row([("id", int(id)), ("Body", text(body.unwrap_or(""))), ("twice", int(0))]);
    if body.is_none() {
        after.value = Value::Null;
    }
    let source = row([("table", text("t"))]);
    let mut envelope = row([("after", after), ("source", source), ("op", text(op))]);
    Arc::make_mut(envelope.schema.as_mut().unwrap()).name = Some("shop.public.t.Envelope".into());
    Record { topic: "shop.public.t".into(), ..record(id, envelope) }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn change_events_are_unwrapped_and_unchanged_values_kept() {
    let db = Fixture::new(
        "CREATE TABLE t (id int PRIMARY KEY GENERATED ALWAYS AS IDENTITY, body jsonb NOT NULL,
                         twice int GENERATED ALWAYS AS (id * 2) STORED)",
    )
    .await;
    let keys = "insert.mode=upsert | primary.key.mode=record_key | delete.enabled=true \
                | truncate.enabled=true | collection.name.format=${source.table}";
    let mut task = start(&db, &DEBEZIUM, keys).await;
    let records = [event("r", 9, Some("9")), event("t", 0, None), event("c", 1, Some("1"))];
    put(&mut task, records).await;
    let last = [event("u", 2, Some(UNCHANGED)), event("d", 2, None), tombstone(2)];
    put(&mut task, [event("c", 2, Some("2")), event("u", 1, Some(UNCHANGED))]).await;
    // The second time is a replay, whose update finds no row.
    for _ in 0..2 {
        put(&mut task, last.clone()).await;
        assert_eq!(db.sql("TABLE t").await, ["1|1|2"]);
    }

    let keys = "insert.mode=upsert | primary.key.mode=record_key | schema.evolution=basic \
                | delete.enabled=false | field.exclude.list=shop.public.t:twice";
    let records =
        [event("c", 1, Some("a")), event("d", 1, None), event("t", 0, None), tombstone(1)];
    put(&mut start(&db, &DEBEZIUM, keys).await, records).await;
    assert_eq!(db.sql("SELECT to_json(t) FROM shop_public_t t").await, [r#"{"id":1,"body":"a"}"#]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_former_key_names_the_table() {
    let db = Fixture::new("CREATE TABLE old_t (name text); CREATE TABLE new_t (name text)").await;
    let former = "table.name.format=old_${topic}";
    put(&mut start(&db, &DEBEZIUM, former).await, [named(1, "a")]).await;
    let both = format!("{former} | collection.name.format=new_${{topic}}");
    put(&mut start(&db, &DEBEZIUM, &both).await, [named(1, "b")]).await;
    assert_eq!(db.sql("TABLE old_t; TABLE new_t").await, ["a", "b"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_identity_column_is_inserted_but_never_updated() {
    let db = Fixture::new(
        "CREATE TABLE t (id int PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY, name text)",
    )
    .await;
    let with = |id, n, name| record(id, row([("n", int(n)), ("name", text(name))]));
    let mut task = start(&db, &CONFLUENT, UPSERT).await;
    put(&mut task, [with(1, 7, "a"), with(1, 7, "b"), with(2, 8, "c"), with(2, 8, UNCHANGED)])
        .await;
    assert_eq!(db.sql("TABLE t ORDER BY id").await, ["1|7|b", "2|8|c"]);
    assert_eq!((counts(&task), problems(&task)), (vec![], String::new()));

    let rejected = try_put(&mut task, [with(1, 9, "d"), with(2, 8, "e")], true).await.unwrap();
    assert!(matches!(&rejected[..], [(0, it)] if it.contains("BY DEFAULT")), "{rejected:?}");
    assert_eq!(db.sql("TABLE t ORDER BY id").await, ["1|7|b", "2|8|e"]);

    let keys = format!("{UPSERT} | ottla.lossy.modes=drop_fields");
    put(&mut start(&db, &CONFLUENT, &keys).await, [with(1, 9, "d")]).await;
    assert_eq!(db.sql("TABLE t ORDER BY id").await, ["1|7|d", "2|8|e"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_truncate_follows_the_deletes_or_is_a_bad_record() {
    let deletes = "primary.key.mode=record_key | delete.enabled=true";
    let shared = format!("{deletes} | topics=a,b | collection.name.format=t");
    for (sink, keys, rows, error) in [
        (&DEBEZIUM, deletes, 0, None),
        (&DEBEZIUM, "truncate.enabled=true", 0, None),
        (&DEBEZIUM, "delete.enabled=false", 1, None),
        (&DEBEZIUM, &format!("{deletes} | truncate.enabled=false"), 1, None),
        (&DEBEZIUM, "", 1, Some("set truncate.enabled")),
        (&DEBEZIUM, &shared, 1, Some("set truncate.enabled")),
        (&CONFLUENT, UPSERT, 1, Some("was truncated")),
    ] {
        let db = Fixture::new("CREATE TABLE t AS SELECT 1 AS id").await;
        let truncate = Record { key: Data::default(), ..change(1, "t", "t", 0, &[]) };
        let rejected = try_put(&mut start(&db, sink, keys).await, [truncate], false).await.unwrap();
        assert_eq!(
            (db.sql("TABLE t").await.len(), rejected.len()),
            (rows, error.iter().len()),
            "{keys}"
        );
        error.into_iter().for_each(|expected| assert_contains(&rejected[0].1, expected));
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_truncate_in_a_merged_topic_empties_only_a_copy_of_its_own_table() {
    for (format, rows) in [("t", 1), ("${source.table}", 0)] {
        let db = Fixture::new("CREATE TABLE t AS SELECT 1 AS id").await;
        let keys = format!("truncate.enabled=true | collection.name.format={format}");
        let headers = vec![ottla_connect_api::headers::merged()];
        let truncate = Record { key: Data::default(), headers, ..change(1, "t", "t", 0, &[]) };
        let mut task = start(&db, &DEBEZIUM, &keys).await;
        let rejected = try_put(&mut task, [truncate], false).await.unwrap();
        assert_eq!((db.sql("TABLE t").await.len(), rejected.len()), (rows, rows), "{format}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn records_without_an_effect_are_counted() {
    let db = Fixture::new(
        "CREATE TABLE t (id int PRIMARY KEY, name text); INSERT INTO t VALUES (1, '')",
    )
    .await;
    let mut task = start(&db, &CONFLUENT, "insert.mode=update | pk.mode=record_key").await;
    put(&mut task, [named(1, "a"), named(2, "b"), named(1, "c"), named(2, "d")]).await;
    assert_eq!(counts(&task), ["missing_row=2"]);

    db.sql(
        "CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
         CREATE TRIGGER skip BEFORE INSERT ON t FOR EACH ROW WHEN (NEW.id = 3)
         EXECUTE FUNCTION skip()",
    )
    .await;
    let keys = "insert.mode=upsert | primary.key.mode=record_key | delete.enabled=false";
    let mut task = start(&db, &DEBEZIUM, keys).await;
    let (delete, truncate) = (change(1, "t", "d", 1, &[]), change(1, "t", "t", 0, &[]));
    put(&mut task, [delete, tombstone(1), truncate, named(3, "a")]).await;
    assert_eq!(counts(&task), ["delete_disabled=2", "discarded_by_table=1", "truncate_disabled=1"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_rows_of_inheritance_children_stay() {
    let db = Fixture::new(
        "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE child () INHERITS (t);
         INSERT INTO t VALUES (1), (2); INSERT INTO child VALUES (1), (2)",
    )
    .await;
    let records = [change(1, "t", "d", 1, &[]), change(2, "t", "t", 0, &[])];
    put(&mut start(&db, &DEBEZIUM, REPLICA).await, records).await;
    assert_eq!(db.sql("SELECT tableoid::regclass, id FROM t").await, ["child|1", "child|2"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_delete_that_a_policy_may_hide_is_reported() {
    let db = Fixture::new(
        "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2);
         ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (id = 1)",
    )
    .await;
    let mut task = start(&db, &CONFLUENT, &format!("{UPSERT} | {}", db.new_user().await)).await;
    put(&mut task, [tombstone(1), tombstone(1)]).await;
    assert!(counts(&task).is_empty());
    put(&mut task, [tombstone(2)]).await;
    assert_eq!(counts(&task), ["missing_row=1"]);
    assert_contains(problems(&task), "row-level security");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_flattened_truncate_empties_only_a_copy_that_has_its_topic_alone() {
    use ottla_connect_api::headers::{merged, truncate};

    let flat = |headers| Record { key: Data::default(), headers, ..named(0, "") };
    let by_topic = format!("{REPLICA} | collection.name.format=${{topic}}");
    for (sink, keys) in [(&CONFLUENT, UPSERT), (&DEBEZIUM, &*by_topic)] {
        let db = Fixture::new("CREATE TABLE t (id int PRIMARY KEY, name text)").await;
        let mut task = start(&db, sink, keys).await;
        put(&mut task, [named(1, "a"), flat(vec![truncate()]), named(2, "b")]).await;
        let error = rejection(&mut task, flat(vec![truncate(), merged()])).await;
        assert_contains(error, "the source table was truncated");
        assert_eq!(db.sql("TABLE t").await, ["2|b"]);
    }
}
