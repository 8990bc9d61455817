//! Migrations of the source: added, dropped, renamed and widened columns.

use ottla_connect_api::loss_id;
use ottla_connect_database::mysql::testing;

use super::{
    mysql::decimal,
    types::{debezium, double, long},
    *,
};

fn with_default(schema: Schema, default: Value, value: Value) -> Data {
    Data::new(schema.with_default(default), value)
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn older_rows_get_the_default_or_the_status_names_the_column() {
    let date = || Schema::new(Type::Int32).with_name("io.debezium.time.Date");
    let zoned = Schema::new(Type::String).with_name("io.debezium.time.ZonedTimestamp");
    let integer = |default, value| {
        with_default(Schema::new(Type::Int32), Value::Int32(default), Value::Int32(value))
    };
    let list = Data::new(optional(Type::Array(optional(Type::Int32).into())), Value::Null);
    let epoch = "1970-01-01T00:00:00.000000Z";
    for (value, older, is_named) in [
        (with_default(date(), Value::Int32(0), Value::Int32(20_000)), "null", true),
        (with_default(zoned, epoch.into(), "2024-01-01T00:00:00Z".into()), "null", true),
        (with_default(date(), Value::Int32(1), Value::Int32(20_000)), "1970-01-02", false),
        (integer(5, 6), "5", false),
        (integer(0, 0), "0", false),
        // A serial column has this schema too.
        (integer(0, 6), "0", true),
        (int(6), "null", true),
        (list, "null", true),
        (text("a"), "null", false),
    ] {
        let db = Fixture::new("").await;
        let mut task = start(&db, &DEBEZIUM, REPLICA).await;
        let added = [("at", value)];
        put(&mut task, [change(1, "t", "c", 1, &[]), change(2, "t", "c", 2, &added)]).await;
        assert_eq!(db.sql("SELECT at FROM t WHERE id = 1").await, [older], "{added:?}");
        assert_eq!(problems(&task).contains("added \"at\""), is_named, "{added:?}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_renamed_column_is_reported_until_its_table_is_copied_again() {
    let db = Fixture::new("CREATE TABLE t (id int PRIMARY KEY, old text)").await;
    db.sql("INSERT INTO t VALUES (1, 'a')").await;
    let mut task = start(&db, &DEBEZIUM, REPLICA).await;
    put(&mut task, [change(1, "t", "c", 2, &[("new", text("b"))])]).await;
    assert_contains(problems(&task), "added \"new\"");
    task.report.follow(&task.report);
    put(&mut task, [change(2, "t", "t", 0, &[])]).await;
    assert_eq!(task.report.take_loss_changes().resolved, [loss_id(r#"backfill "t"."new""#)].into());
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_new_column_is_no_problem_if_the_capture_is_exact() {
    let blob = Data::new(optional(Type::Bytes), Value::Null);
    for is_exact in [false, true] {
        for db in databases("").await {
            let keys = format!("{REPLICA} | ottla.exact.copy={is_exact}");
            let mut task = start(&db, &DEBEZIUM, &keys).await;
            let wider = change(2, "t", "c", 2, &[("photo", blob.clone())]);
            put(&mut task, [change(1, "t", "c", 1, &[]), wider]).await;
            assert_eq!(problems(&task).is_empty(), is_exact, "{}", problems(&task));
        }
    }
}

async fn check_import(db: &Fixture, key: &str) {
    db.sql(&format!(
        "CREATE TABLE ottla_sink_progress_problems (connector text, {key} text, message text); \
         INSERT INTO ottla_sink_progress_problems VALUES ('{}', 'k', 'own'), ('other', 'k', 'foreign')",
        db.schema
    ))
    .await;
    assert_eq!(
        start(db, &DEBEZIUM, REPLICA).await.report.problems(),
        [("k".into(), "own".into())].into()
    );
    assert_eq!(problems(&start(db, &DEBEZIUM, REPLICA).await), "");
    assert_eq!(db.sql("SELECT message FROM ottla_sink_progress_problems").await, ["foreign"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn the_problems_of_the_previous_release_are_imported_once() {
    check_import(&Fixture::new("").await, "key").await;
    check_import(&Fixture::mysql(&testing::server(), "").await, "`key`").await;
}

/// Renames `old`, drops `gone`, makes `note` nullable, and widens the key and the other columns.
async fn check_migrations(db: &Fixture) {
    let required = |value: &str| Data::new(Schema::new(Type::String), value.into());
    let bigint = |number| Data::new(Schema::new(Type::Int64), Value::Int64(number));
    let event = |op, id: Data, fields: &[(&str, Data)]| Record {
        key: row([("id", id)]),
        ..change(1, "t", op, 0, fields)
    };
    let before = [
        ("old", required("a")),
        ("gone", int(1)),
        ("note", required("n")),
        ("n", int(1)),
        ("price", decimal("1.5", 1)),
        ("ratio", Data::new(optional(Type::Float32), Value::Float32(0.5))),
        ("at", debezium("time.Date", Type::Int32, Value::Int32(1))),
        ("code", int(7)),
    ];
    let after = [
        ("new", required("b")),
        ("note", Data::new(optional(Type::String), Value::Null)),
        ("n", decimal("18446744073709551615", 0)),
        ("price", decimal("1.255", 3)),
        ("ratio", double(0.123_456_789_012)),
        ("at", long("time.MicroTimestamp", 1)),
        ("code", text("007")),
    ];
    let records = [
        event("c", int(1), &before),
        event("d", bigint(1 << 41), &[]),
        event("c", bigint(1 << 40), &after),
    ];
    // The second time is a replay.
    for _ in 0..2 {
        put(&mut start(db, &DEBEZIUM, REPLICA).await, records.clone()).await;
        let rows = db
            .sql(
                "SELECT id, old, new, note, n, round(price, 3), ratio, at, code FROM t ORDER BY id",
            )
            .await;
        let rows =
            Vec::from_iter(rows.iter().map(|it| it.replace("NULL", "null").replace(".000000", "")));
        assert_eq!(
            rows,
            [
                "1|a|null|n|1|1.500|0.5|1970-01-02 00:00:00|7",
                "1099511627776|null|b|null|18446744073709551615|1.255|0.123456789012|1970-01-01 00:00:00.000001|007"
            ]
        );
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn migrations_pass_in_new_tables_and_in_those_of_the_previous_release() {
    let released = "CREATE TABLE t (id integer NOT NULL, old text NOT NULL, gone integer NOT NULL, \
        note text NOT NULL DEFAULT 'x', n integer NOT NULL, price numeric, ratio real, at date, \
        code integer NOT NULL DEFAULT 5, PRIMARY KEY (id))";
    for setup in ["", released] {
        check_migrations(&Fixture::new(setup).await).await;
    }
}

#[tokio::test]
#[ignore = "needs MySQL"]
async fn migrations_pass_on_mysql() {
    let released = "CREATE TABLE t (id int NOT NULL, old longtext CHARACTER SET utf8mb4 NOT NULL, \
        gone int NOT NULL, note longtext CHARACTER SET utf8mb4 NOT NULL DEFAULT ('x'), n int NOT NULL, \
        price decimal(65,1), ratio float, at date, code int NOT NULL DEFAULT 5, PRIMARY KEY (id))";
    for server in testing::servers() {
        for setup in ["", released] {
            check_migrations(&Fixture::mysql(&server, setup).await).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_table_that_a_user_designed_or_that_cannot_be_altered_keeps_its_limits() {
    for setup in [
        "CREATE TABLE t (id int PRIMARY KEY, n int NOT NULL, name varchar(5))",
        "CREATE DOMAIN own AS int; CREATE TABLE t (id int PRIMARY KEY, n own NOT NULL)",
        "CREATE TABLE t (id int PRIMARY KEY, n int NOT NULL); CREATE VIEW v AS TABLE t",
    ] {
        let db = Fixture::new(setup).await;
        let values = [Value::Int64(1), Value::Int64(1 << 40), Value::Null, Value::Int64(4)];
        let event =
            |(id, n)| change(1, "t", "c", id, &[("n", Data::new(optional(Type::Int64), n))]);
        let mut task = start(&db, &DEBEZIUM, REPLICA).await;
        let rejected = try_put(&mut task, (1..).zip(values).map(event), true).await.unwrap();
        assert_eq!(Vec::from_iter(rejected.iter().map(|it| it.0)), [1, 2], "{setup}");
        assert_eq!(db.sql("SELECT n FROM t ORDER BY id").await, ["1", "4"]);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn only_the_sinks_own_tables_are_widened() {
    let wide = Data::new(optional(Type::Int64), Value::Int64(1 << 40));
    let event = |table| change(1, table, "c", 2, &[("n", wide.clone())]);
    for db in databases("CREATE TABLE t (id int PRIMARY KEY, n int)").await {
        let mut task = start(&db, &DEBEZIUM, REPLICA).await;
        task.open(&[(partition(), None)]).await.unwrap();
        assert_contains(rejection(&mut task, event("t")).await, "of range");

        put(&mut task, [change(1, "own", "c", 1, &[("n", int(1))])]).await;
        db.sql("ALTER TABLE own ADD note varchar(5)").await;
        put(&mut task, [event("own")]).await;

        // Without auto.create, no table can be one of the previous release.
        let mut task = start(&db, &CONFLUENT, &format!("{UPSERT} | auto.evolve=true")).await;
        let flat = record(2, row([("n", wide.clone())]));
        assert_contains(rejection(&mut task, flat).await, "of range");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and MySQL"]
async fn a_finer_time_arrives_exactly_or_is_a_bad_record() {
    let coarse = [
        ("t", debezium("time.Time", Type::Int32, Value::Int32(1))),
        ("at", Data::new(ottla_connect_api::logical::timestamp(), Value::Int64(1))),
    ];
    let fine = [("t", long("time.MicroTime", 1001)), ("at", long("time.MicroTimestamp", 1001))];
    for db in
        databases("CREATE TABLE limited (id int PRIMARY KEY, t time(3), at timestamp(3) NULL)")
            .await
    {
        let mut task = start(&db, &DEBEZIUM, REPLICA).await;
        put(&mut task, [change(1, "own", "c", 1, &coarse), change(1, "own", "u", 1, &fine)]).await;
        assert_eq!(
            db.sql("SELECT t, at FROM own").await,
            ["00:00:00.001001|1970-01-01 00:00:00.001001"]
        );
        for field in &fine {
            let event = change(1, "limited", "c", 1, std::slice::from_ref(field));
            assert_contains(rejection(&mut task, event).await, "would be rounded");
        }
    }
}
