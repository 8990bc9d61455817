//! What needs PostgreSQL 18, or pgvector, which comes with the tests' installation of it.

use super::*;

#[tokio::test]
#[ignore = "needs PostgreSQL 18"]
async fn an_unchanged_vector_is_kept() {
    let db = Fixture::new(
        "CREATE EXTENSION vector; CREATE TABLE t (id int PRIMARY KEY, name text, v vector(2) NOT NULL)",
    )
    .await;
    let event = |op, name, numbers: &[u8]| {
        let schema = Schema::new(Type::Array(Schema::new(Type::Float64).into()));
        let numbers = numbers.iter().map(|number| Value::Float64((*number).into())).collect();
        let vector = Data::new(schema, Value::Array(numbers));
        change(1, "t", op, 1, &[("name", text(name)), ("v", vector)])
    };
    let mut task = start(&db, &DEBEZIUM, REPLICA).await;
    put(&mut task, [event("c", "a", &[1, 2]), event("u", "b", UNCHANGED.as_bytes())]).await;
    assert_eq!(db.sql("TABLE t").await, ["1|b|[1,2]"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL 18"]
async fn a_key_without_overlaps_takes_upserts() {
    let db = Fixture::new(
        "CREATE EXTENSION btree_gist;
         CREATE TABLE t (id int, during int4range, name text,
                         PRIMARY KEY (id, during WITHOUT OVERLAPS))",
    )
    .await;
    let event =
        |op, during, name| change(1, "t", op, 1, &[("during", text(during)), ("name", text(name))]);
    let keys = "insert.mode=upsert | primary.key.mode=record_value | primary.key.fields=id,during \
        | collection.name.format=t";
    let mut task = start(&db, &DEBEZIUM, keys).await;
    put(&mut task, [event("c", "[1,5)", "a"), event("c", "[5,9)", "b"), event("u", "[1,5)", "c")])
        .await;
    assert_eq!(db.sql("TABLE t ORDER BY during").await, ["1|[1,5)|c", "1|[5,9)|b"]);
}
