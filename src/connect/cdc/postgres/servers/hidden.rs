//! Schema changes that move the values of an excluded column to another name.

use super::*;
use crate::cdc::{
    hidden::tests::{SCHEMA, SECRET},
    postgres::{
        catalog,
        connection::{Connection, Mode},
        settings::Settings,
        snapshot,
    },
};

pub(super) const EXCLUDED: &str = "column.exclude.list";
pub(super) const REVIEWED: &str = "ottla.reviewed.columns";

impl Fixture {
    pub(super) async fn try_run(&mut self) -> Result<Vec<Record>> {
        let mut task = self.try_start().await?;
        let result = self.try_drain(&mut task).await;
        assert!(!format!("{:?}", (&result, task.report())).contains(SECRET), "{result:?}");
        task.stop().await;
        result
    }

    /// Runs until the columns of the table `a` are older than the slot's horizon.
    async fn age_columns(&mut self) {
        // The tests that run meanwhile can hold back the slot's first catalog_xmin.
        let is_settled = "age(catalog_xmin) < \
        (SELECT min(age(xmin)) FROM pg_attribute WHERE attrelid = 'a'::regclass)";
        for _ in 0..MAX_POLLS {
            self.try_run().await.unwrap();
            if self.slot(is_settled).await == ["t"] {
                break;
            }
            self.sql("CHECKPOINT").await;
        }
    }

    /// Polls beyond the end of the WAL, because the snapshot of a new table may start later.
    pub(super) async fn run_until_error(&mut self) -> Result<()> {
        let mut task = self.try_start().await?;
        let mut result = Ok(());
        for _ in 0..MAX_POLLS {
            result = self.poll(&mut task).await.map(drop);
            if result.is_err() {
                break;
            }
        }
        task.stop().await;
        result
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_name_for_excluded_values_stops_the_task_until_the_config_covers_it() {
    for (change, table, values) in [
        ("ALTER TABLE a RENAME card TO w; ALTER TABLE a ADD card text", "a", "'n', $"),
        ("ALTER TABLE a DROP note; ALTER TABLE a RENAME card TO note", "a", "$"),
        ("ALTER TABLE a RENAME card TO w; ALTER TABLE a RENAME TO d", "d", "'n', $"),
        ("CREATE TABLE d (LIKE a INCLUDING ALL); ALTER TABLE d RENAME card TO w", "d", "'n', $"),
    ] {
        let mut db = Fixture::new(SCHEMA, &[(EXCLUDED, "public.a.card")]).await;
        db.try_run().await.unwrap();
        let values = values.replace('$', &format!("'{SECRET}'"));
        db.sql(&format!("{change}; INSERT INTO {table} VALUES (1, {values})")).await;
        assert_fatal(db.try_run().await, "ottla.reviewed.columns");
        db.set(&[(EXCLUDED, "public.a.card,.*[.](w|note)"), (REVIEWED, "public.d,.*[.]p")]);
        assert!(!db.try_run().await.unwrap().is_empty(), "{change}");
        db.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_copy_that_is_captured_later_needs_a_review() {
    for (copy, tables) in [
        ("CREATE TABLE x (LIKE a INCLUDING ALL); INSERT INTO x TABLE a", "public.[ax]"),
        (
            "CREATE TABLE x AS SELECT card, id FROM a; ALTER TABLE x ADD PRIMARY KEY (id)",
            "public.x",
        ),
    ] {
        let keys = [(EXCLUDED, "public.a.card"), ("table.include.list", "public.a")];
        let mut db = Fixture::new(SCHEMA, &keys).await;
        db.try_run().await.unwrap();
        db.sql(&format!("{copy}; ALTER TABLE x RENAME card TO w; ALTER TABLE x ADD n int")).await;
        db.try_run().await.unwrap();
        db.set(&[("table.include.list", tables)]);
        db.try_run().await.unwrap();
        db.sql("UPDATE x SET n = 1").await;
        assert_fatal(db.try_run().await, "public.x is new");
        db.set(&[(EXCLUDED, "public.a.card,public.x.w"), (REVIEWED, "public.x")]);
        let mut task = db.start().await;
        assert_eq!(&*db.next_records(&mut task).await[0].topic, "p.public.x");
        db.stop(task).await;
    }
}

const SWAP: &str = "ALTER TABLE a RENAME card TO w; ALTER TABLE a RENAME note TO card; \
    ALTER TABLE a RENAME w TO note";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_rename_after_a_row_in_the_backlog_reveals_nothing() {
    for change in [
        format!("{SWAP}; UPDATE a SET p = ''; {SWAP}"),
        // The row has the former names in their order, and so has the catalog.
        "ALTER TABLE a DROP note, DROP p; ALTER TABLE a RENAME card TO note; \
         ALTER TABLE a ADD card text, ADD p text; UPDATE a SET p = ''; \
         ALTER TABLE a DROP card, DROP p; ALTER TABLE a RENAME note TO card"
            .to_owned(),
        // The new key makes the task read the unchanged value of note from the table.
        format!("UPDATE a SET id = 1; {SWAP}"),
    ] {
        let sql = format!(
            "{SCHEMA}; ALTER TABLE a ALTER note SET STORAGE EXTERNAL; \
             UPDATE a SET note = repeat('n', 9000)"
        );
        let mut db = Fixture::new(&sql, &[(EXCLUDED, "public.a.card")]).await;
        db.try_run().await.unwrap();
        db.sql(&change).await;
        assert_fatal(db.try_run().await, "public.a.note");
        db.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_snapshot_starts_again_after_a_rename_that_precedes_its_lock() {
    let db = Fixture::new(SCHEMA, &[]).await;
    let settings = Settings::new(&db.parsed()).unwrap();
    let sandbox = &db.environment.sandbox;
    let mut connection = Connection::open(&settings, sandbox, Mode::Sql).await.unwrap();
    for change in
        [SWAP, "ALTER TABLE a RENAME TO x; ALTER TABLE b RENAME TO a; ALTER TABLE x RENAME TO b"]
    {
        connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await.unwrap();
        let tables = catalog::captured(&mut connection, &settings).await.unwrap();
        db.sql(change).await;
        let result = snapshot::lock(&mut connection, &tables).await;
        assert!(
            matches!(&result, Err(Error::Retriable(text)) if text.contains("altered")),
            "{result:?}"
        );
        connection.execute("ROLLBACK").await.unwrap();
    }
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_column_that_is_older_than_the_backlog_is_identified_by_its_name() {
    let mut db = Fixture::new(SCHEMA, &[(EXCLUDED, "public.a.card")]).await;
    db.age_columns().await;
    db.sql("UPDATE a SET p = '1'; ALTER TABLE a DROP note, ADD n int; UPDATE a SET p = '2'").await;
    assert_eq!(db.try_run().await.unwrap().len(), 2);
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_publication_may_omit_columns() {
    for list in ["id, card, p", "id, note, p"] {
        let sql = format!("{SCHEMA}; CREATE PUBLICATION own FOR TABLE a ({list})");
        let keys = [(EXCLUDED, "public.a.(card|note)"), ("publication.name", "own")];
        let mut db = Fixture::new(&sql, &keys).await;
        db.set(&[("publication.autocreate.mode", "disabled")]);
        db.age_columns().await;
        db.sql("ALTER TABLE a RENAME p TO q; UPDATE a SET q = ''; ALTER TABLE a RENAME q TO p")
            .await;
        assert_eq!(summary(&db.try_run().await.unwrap()), ["a u {id:0} {id:0,q:}"]);
        db.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_first_start_notices_a_pattern_that_hides_nothing() {
    let sql = format!("{SCHEMA}; ALTER TABLE a RENAME card TO w");
    let mut db = Fixture::new(&sql, &[(EXCLUDED, "public.a.card")]).await;
    assert_fatal(db.try_run().await, "lacks the column public.a.card");
    db.set(&[(EXCLUDED, "public.a.card,public.a.w,.*[.]pin"), (REVIEWED, "public.a.card")]);
    let task = db.start().await;
    assert!(task.report().problems()["hidden_columns"].starts_with("'.*[.]pin' hid"));
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_first_start_finds_the_hidden_column_of_a_foreign_partition() {
    let sql = "CREATE TABLE a (id int, card text) PARTITION BY LIST (id); \
        CREATE TABLE a1 PARTITION OF a FOR VALUES IN (1); ALTER TABLE a1 REPLICA IDENTITY FULL; \
        CREATE EXTENSION file_fdw; CREATE SERVER files FOREIGN DATA WRAPPER file_fdw; \
        CREATE FOREIGN TABLE f PARTITION OF a DEFAULT SERVER files OPTIONS (filename '/dev/null')";
    let keys = [(EXCLUDED, "public.f.card"), ("publish.via.partition.root", "true")];
    let db = Fixture::new(sql, &keys).await;
    let task = db.start().await;
    assert!(!task.report().problems().contains_key("hidden_columns"));
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn harmless_schema_changes_do_not_stop_the_task() {
    let sql = format!("{SCHEMA}; ALTER TABLE a ADD copy text GENERATED ALWAYS AS (card) STORED");
    let keys = [(EXCLUDED, "public.a.(card|copy)"), (REVIEWED, "public.c")];
    let mut db = Fixture::new(&sql, &keys).await;
    db.age_columns().await;
    db.sql(
        "INSERT INTO a VALUES (1); ALTER TABLE a ADD n int; CREATE TABLE c (id int, note text); \
         INSERT INTO a VALUES (2); INSERT INTO c VALUES (1)",
    )
    .await;
    assert!(db.try_run().await.unwrap().len() >= 3);
    db.sql("UPDATE a SET n = 1; ALTER TABLE a DROP n").await;
    assert!(!db.try_run().await.unwrap().is_empty());
    db.sql("ALTER TABLE a RENAME note TO text; INSERT INTO a VALUES (3)").await;
    assert!(!db.try_run().await.unwrap().is_empty());
    db.sql("ALTER TABLE a DROP copy; INSERT INTO a VALUES (4)").await;
    assert_fatal(db.try_run().await, "lacks the column public.a.copy");
    db.set(&[(REVIEWED, "public.a.copy")]);
    assert!(!db.try_run().await.unwrap().is_empty());
    db.finish().await;
}

const FAMILY: &str = "CREATE TABLE a (id int PRIMARY KEY, note text, card text) PARTITION BY LIST (id); \
    CREATE TABLE a1 PARTITION OF a FOR VALUES IN (0, 1) PARTITION BY LIST (id); \
    CREATE TABLE a11 PARTITION OF a1 DEFAULT; INSERT INTO a VALUES (0, 'n', 's3cret'); \
    CREATE TABLE b (LIKE a INCLUDING ALL); CREATE TABLE kid (PRIMARY KEY (id)) INHERITS (b); \
    INSERT INTO kid SELECT * FROM a";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn partitions_and_children_have_the_exclusions_of_their_ancestors() {
    for via_root in ["false", "true"] {
        let keys = [(EXCLUDED, "public.[ab].card"), ("publish.via.partition.root", via_root)];
        let mut db = Fixture::new(FAMILY, &keys).await;
        assert_eq!(db.try_run().await.unwrap().len(), 2);
        db.sql(&format!(
            "CREATE TABLE a2 PARTITION OF a DEFAULT; \
             INSERT INTO a VALUES (1, 'n', '{SECRET}'), (2, 'n', '{SECRET}')"
        ))
        .await;
        assert!(db.try_run().await.unwrap().len() >= 2);
        db.sql("UPDATE a2 SET note = 'm'; DROP TABLE a2").await;
        assert_fatal(db.try_run().await, "public.a2.id, public.a2.note");
        db.set(&[(REVIEWED, "public.a2.(id|note)")]);
        assert!(!db.try_run().await.unwrap().is_empty());
        db.sql("ALTER TABLE a1 DETACH PARTITION a11; UPDATE a11 SET note = 'm'").await;
        assert_fatal(db.run_until_error().await, "public.a11.card");
        db.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rows_under_the_name_of_the_root_have_the_exclusions_of_its_partitions() {
    let keys =
        [(EXCLUDED, "public.(a11|b).card,public.a2.note"), ("publish.via.partition.root", "true")];
    let mut db = Fixture::new(FAMILY, &keys).await;
    assert!(summary(&db.try_run().await.unwrap()).contains(&"a r {id:0} {id:0,note:n}".into()));
    db.sql(&format!("INSERT INTO a VALUES (1, 'n', '{SECRET}')")).await;
    assert_eq!(summary(&db.try_run().await.unwrap()), ["a c {id:1} {id:1,note:n}"]);
    db.sql(&format!(
        "CREATE TABLE a2 PARTITION OF a DEFAULT; INSERT INTO a VALUES (2, '{SECRET}'); \
         DROP TABLE a2"
    ))
    .await;
    assert_fatal(db.try_run().await, "hides public.a2.note");
    db.finish().await;
}

/// The WAL has the same names in the same order as before, and the catalog has no numbers.
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_last_rows_of_a_dropped_table_need_a_review() {
    let mut db = Fixture::new(SCHEMA, &[(EXCLUDED, "public.a.card")]).await;
    db.try_run().await.unwrap();
    db.sql(
        "ALTER TABLE a DROP note, DROP p; ALTER TABLE a RENAME card TO note; \
         ALTER TABLE a ADD card text, ADD p text; UPDATE a SET p = ''; DROP TABLE a",
    )
    .await;
    assert_fatal(db.try_run().await, "was dropped before");
    db.finish().await;
}

pub(super) const PARTITIONED: &str = "CREATE TABLE a (id int PRIMARY KEY, note text, card text) \
    PARTITION BY LIST (id); CREATE TABLE a1 PARTITION OF a FOR VALUES IN (0); \
    INSERT INTO a VALUES (0, 'n', 's3cret')";
pub(super) const ALL_TABLES: (&str, &str) = (REVIEWED, r"public\.[^.]+");

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_partition_does_not_pass_a_rename_in_its_root() {
    for (change, column) in [
        ("ALTER TABLE a DROP note; ALTER TABLE a RENAME card TO note", "note"),
        (SWAP, "note"),
        ("ALTER TABLE a RENAME card TO w", "w"),
    ] {
        let keys = [(EXCLUDED, "public.a.card"), ("table.include.list", "public.a.+"), ALL_TABLES];
        let mut db = Fixture::new(PARTITIONED, &keys).await;
        db.try_run().await.unwrap();
        db.sql(&format!(
            "{change}; CREATE TABLE a2 PARTITION OF a DEFAULT; \
             INSERT INTO a (id, {column}) VALUES (2, '{SECRET}')"
        ))
        .await;
        assert_fatal(db.run_until_error().await, &format!("may be in public.a2.{column} "));
        db.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_partition_may_have_a_new_column_and_a_name_that_another_table_hides() {
    let sql = format!(
        "{}; CREATE TABLE u (id int PRIMARY KEY, card text)",
        PARTITIONED.replace(SECRET, "")
    );
    let mut db = Fixture::new(&sql, &[(EXCLUDED, "public.u.card")]).await;
    db.try_run().await.unwrap();
    db.sql(
        "ALTER TABLE a ADD z int; CREATE TABLE a2 PARTITION OF a DEFAULT; INSERT INTO a VALUES (2)",
    )
    .await;
    assert!(!db.try_run().await.unwrap().is_empty());
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_review_of_a_table_covers_no_rename() {
    let mut db = Fixture::new(SCHEMA, &[(EXCLUDED, "public.a.card"), ALL_TABLES]).await;
    db.try_run().await.unwrap();
    db.sql(
        "ALTER TABLE a DROP note, DROP p; ALTER TABLE a RENAME card TO note; \
         ALTER TABLE a ADD card text, ADD p text; UPDATE a SET p = ''",
    )
    .await;
    assert_fatal(db.try_run().await, "public.a.note");
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_later_column_list_says_nothing_of_an_earlier_row() {
    for (before, after) in [("", "(id, note, p)"), ("(id, card, p)", "")] {
        let sql = format!("{SCHEMA}; CREATE PUBLICATION own FOR TABLE a {before}");
        let mut db =
            Fixture::new(&sql, &[(EXCLUDED, "public.a.card"), ("publication.name", "own")]).await;
        db.set(&[("publication.autocreate.mode", "disabled")]);
        db.try_run().await.unwrap();
        db.sql(&format!("{SWAP}; UPDATE a SET p = ''; {SWAP}")).await;
        db.sql(&format!("ALTER PUBLICATION own SET TABLE a {after}")).await;
        assert_fatal(db.try_run().await, "public.a.note");
        db.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_first_start_notices_a_missing_column_of_an_uncaptured_relative() {
    for (tables, column, via_root) in
        [("public.a1", "public.a.card", "false"), ("public.a", "public.a1.card", "true")]
    {
        let sql = format!("{PARTITIONED}; ALTER TABLE a RENAME card TO w");
        let keys = [
            (EXCLUDED, column),
            ("table.include.list", tables),
            ("publish.via.partition.root", via_root),
        ];
        let mut db = Fixture::new(&sql, &keys).await;
        assert_fatal(db.try_run().await, &format!("lacks the column {column}"));
        db.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_row_under_the_name_of_the_root_keeps_the_exclusions_of_its_former_place() {
    let middle = format!(
        "CREATE TABLE m PARTITION OF a DEFAULT PARTITION BY LIST (id); \
         CREATE TABLE leaf PARTITION OF m DEFAULT; INSERT INTO a VALUES (2, 'n', '{SECRET}')"
    );
    let attached = format!(
        "ALTER TABLE u RENAME pin TO card; ALTER TABLE a ATTACH PARTITION u DEFAULT; \
         INSERT INTO a VALUES (2, 'n', '{SECRET}')"
    );
    for (change, origin) in [
        (format!("{middle}; ALTER TABLE a DETACH PARTITION m"), "hides public.m.card"),
        (format!("{middle}; DROP TABLE m"), "public.leaf.card"),
        (format!("{attached}; DROP TABLE u"), "public.u.pin"),
        (attached, "public.u.pin"),
    ] {
        let sql = format!(
            "{}; CREATE TABLE u (id int PRIMARY KEY, note text, pin text)",
            PARTITIONED.replace(SECRET, "")
        );
        let keys =
            [(EXCLUDED, "public.m.card,public.u.pin"), ("publish.via.partition.root", "true")];
        let mut db = Fixture::new(&sql, &keys).await;
        db.try_run().await.unwrap();
        db.sql(&change).await;
        assert_fatal(db.run_until_error().await, origin);
        db.finish().await;
    }
}

mod long {
    use std::collections::BTreeSet;

    use super::*;
    use crate::cdc::hidden::tests::{Model, Step, review};

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn generated_schema_changes_never_publish_a_hidden_value() {
        let (mut stops, mut records) = (0, 0);
        for seed in 0..6 {
            let keys = [(EXCLUDED, "public.a.card"), ("table.exclude.list", "public.x.")];
            let mut db = Fixture::new(SCHEMA, &keys).await;
            db.try_run().await.unwrap();
            let (mut model, mut secrets) = (Model::new(seed, false), BTreeSet::new());
            let mut lists = [BTreeSet::from(["a.card".to_owned()]), BTreeSet::new()];
            for number in 1..=40 {
                let (step, sql) = model.step();
                println!("seed {seed}: {step:?}");
                db.sql(&sql).await;
                secrets.extend(model.secrets());
                let keeps_up = seed % 2 == 0 && matches!(step, Step::Write(_) | Step::Copy(..));
                if !keeps_up && !matches!(step, Step::Restart) && number < 40 {
                    continue;
                }
                records += loop {
                    for (key, list) in [EXCLUDED, REVIEWED].into_iter().zip(&lists) {
                        let list = Vec::from_iter(list.iter().map(|name| format!("public.{name}")));
                        db.set(&[(key, &list.join(","))]);
                    }
                    match db.try_run().await {
                        Ok(records) => break records.len(),
                        Err(error) => review(&error, "public.", &secrets, &mut lists),
                    }
                    stops += 1;
                };
                lists[1].clear();
            }
            db.finish().await;
        }
        assert!(stops > 0 && records > 30, "{stops} stops, {records} records");
    }
}
