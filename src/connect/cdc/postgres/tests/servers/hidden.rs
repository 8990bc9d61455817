//! Schema changes that move the values of an excluded column to another name.

use super::*;
use crate::{
    pins::tests::{REVIEW, SCHEMA, SECRET, add_former_field},
    postgres::{
        catalog,
        connection::{Connection, Mode},
        settings::Settings,
        snapshot,
    },
};

pub(super) const EXCLUDED: &str = "column.exclude.list";
pub(super) const CARD: (&str, &str) = (EXCLUDED, "public.a.card");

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

    /// Runs the transactions that `|` separates. `$` stands for the secret.
    pub(super) async fn script(&self, script: &str) {
        for sql in script.replace('$', &format!("'{SECRET}'")).split('|') {
            self.sql(sql).await;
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

/// Checks that a connector that has run stops after `script`, before it publishes the secret.
pub(super) async fn assert_stops(schema: &str, keys: &[(&str, &str)], script: &str) -> Fixture {
    println!("{keys:?}: {script}");
    let mut db = Fixture::new(schema, keys).await;
    db.try_run().await.unwrap();
    db.script(script).await;
    assert_fatal(db.run_until_error().await, REVIEW);
    db
}

const SWAP: &str = "ALTER TABLE a RENAME card TO w; ALTER TABLE a RENAME note TO card; \
    ALTER TABLE a RENAME w TO note";
/// Leaves the same names in the same order.
const SHIFT: &str = "ALTER TABLE a DROP note, DROP p; ALTER TABLE a RENAME card TO note; \
    ALTER TABLE a ADD card text, ADD p text";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_name_for_excluded_values_stops_the_task_until_it_is_hidden_and_approved() {
    for (change, table, values) in [
        ("ALTER TABLE a RENAME card TO w; ALTER TABLE a ADD card text", "a", "'n', $"),
        ("ALTER TABLE a DROP note; ALTER TABLE a RENAME card TO note", "a", "$"),
        ("ALTER TABLE a RENAME card TO w; ALTER TABLE a RENAME TO d", "d", "'n', $"),
        ("CREATE TABLE d (LIKE a INCLUDING ALL); ALTER TABLE d RENAME card TO w", "d", "'n', $"),
    ] {
        let script = format!("{change}; INSERT INTO {table} VALUES (1, {values})");
        let mut db = assert_stops(SCHEMA, &[CARD], &script).await;
        db.set(&[(EXCLUDED, ".*[.](card|w|note)")]);
        assert_fatal(db.try_run().await, REVIEW);
        db.reports.approve();
        assert!(!db.try_run().await.unwrap().is_empty(), "{change}");
        db.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_copy_that_is_captured_later_needs_a_review() {
    let mut db = Fixture::new(SCHEMA, &[CARD, ("table.include.list", "public.a")]).await;
    db.try_run().await.unwrap();
    db.sql("CREATE TABLE x AS SELECT card w, id FROM a; ALTER TABLE x ADD PRIMARY KEY (id)").await;
    db.set(&[("table.include.list", "public.x")]);
    db.try_run().await.ok();
    db.sql("UPDATE x SET id = 1").await;
    assert_fatal(db.run_until_error().await, "public.x is new");
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_rename_around_a_row_in_the_backlog_reveals_nothing() {
    let schema = format!(
        "{SCHEMA}; ALTER TABLE a ALTER note SET STORAGE EXTERNAL; \
         UPDATE a SET note = repeat('n', 9000)"
    );
    let undo = "ALTER TABLE a DROP card, DROP p; ALTER TABLE a RENAME note TO card";
    for script in [
        format!("{SWAP}; UPDATE a SET p = ''; {SWAP}"),
        format!("{SHIFT}; UPDATE a SET p = ''"),
        format!("{SHIFT}; UPDATE a SET p = ''; {undo}"),
        format!("{SHIFT}; UPDATE a SET p = ''; DROP TABLE a"),
        // The new key makes the task read the unchanged value of note from the table.
        format!("UPDATE a SET id = 1; {SWAP}"),
    ] {
        assert_stops(&schema, &[CARD], &script).await.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_later_column_list_says_nothing_of_an_earlier_row() {
    for (before, after) in [("", "(id, note, p)"), ("(id, card, p)", "")] {
        let schema = format!("{SCHEMA}; CREATE PUBLICATION own FOR TABLE a {before}");
        let keys = [CARD, ("publication.name", "own"), ("publication.autocreate.mode", "disabled")];
        let script = format!(
            "{SWAP}; UPDATE a SET p = ''; {SWAP}|ALTER PUBLICATION own SET TABLE a {after}"
        );
        assert_stops(&schema, &keys, &script).await.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_appended_column_joins_the_pin_and_a_publication_may_omit_columns() {
    let sql = format!("{SCHEMA}; CREATE PUBLICATION own FOR TABLE a (id, note, p)");
    let keys = [(EXCLUDED, "public.a.(card|pin)"), ("publication.name", "own")];
    let mut db = Fixture::new(&sql, &keys).await;
    db.set(&[("publication.autocreate.mode", "disabled")]);
    db.age_columns().await;
    db.sql("UPDATE a SET p = ''").await;
    assert_eq!(summary(&db.try_run().await.unwrap()), ["a u {id:0} {id:0,note:n,p:}"]);
    db.script(
        "ALTER PUBLICATION own SET TABLE a|ALTER TABLE a ADD n int, ADD pin text|\
         UPDATE a SET n = 1, pin = $",
    )
    .await;
    // The changed publication also starts a snapshot of the table, in this run or the next.
    let mut records = summary(&db.try_run().await.unwrap());
    records.retain(|record| record != "a r {id:0} {id:0,n:1,note:n,p:}");
    assert_eq!(records, ["a u {id:0} {id:0,n:1,note:n,p:}"]);
    db.script("ALTER TABLE a RENAME pin TO w|UPDATE a SET n = 2").await;
    assert_fatal(db.try_run().await, "column w in place of pin");
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn neither_a_reset_nor_an_earlier_approval_passes_a_swap() {
    let script = "ALTER TABLE a RENAME p TO q; UPDATE a SET q = ''";
    let mut db = assert_stops(SCHEMA, &[CARD], script).await;
    db.reports.approve();
    assert_eq!(db.try_run().await.unwrap().len(), 1);
    db.script(&format!("{SWAP}|UPDATE a SET q = ''")).await;
    assert_fatal(db.try_run().await, "column card in place of note");
    db.await_slot("NOT active").await;
    db.slot("pg_drop_replication_slot(slot_name)").await;
    db.offsets.clear();
    assert_fatal(db.try_run().await, "column card in place of note");
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_config_with_only_the_new_name_does_not_publish_the_backlog() {
    let mut db = Fixture::new(SCHEMA, &[CARD]).await;
    db.try_run().await.unwrap();
    db.script("UPDATE a SET p = ''|ALTER TABLE a RENAME card TO w").await;
    db.set(&[(EXCLUDED, "public.a.w")]);
    assert_fatal(db.try_run().await, "column card, which the config hides less");
    db.config.remove(EXCLUDED);
    assert_fatal(db.try_run().await, "the config now publishes");
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_pattern_that_hides_nothing_and_a_hidden_key_are_errors() {
    let mut db = Fixture::new(&format!("{SCHEMA}; ALTER TABLE a RENAME card TO w"), &[]).await;
    for (pattern, expected) in [
        ("public.a.card", "'public.a.card' hides no column"),
        // A table or a schema that gets this name later could publish rows under its former one.
        ("public.a.w,later.a.note", "'later.a.note' hides no column"),
        ("public.a.(w|id)", "hides public.a.id, and the record key"),
    ] {
        db.reports.pins().lock().clear();
        db.set(&[(EXCLUDED, pattern)]);
        let [errors, _] = db.review().await;
        assert!(errors.contains(expected), "{errors}");
        assert_fatal(db.try_run().await, expected);
    }
    db.set(&[("message.key.columns", "public.a:note")]);
    assert_eq!(summary(&db.try_run().await.unwrap()), ["a r {note:n} {note:n,p:p}"]);
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_offset_and_the_reviews_of_the_former_release_are_imported_once() {
    let copy =
        |name| format!("CREATE TABLE {name} (id int PRIMARY KEY); INSERT INTO {name} VALUES (1)");
    for (script, passes) in [
        (format!("ALTER TABLE a RENAME note TO n; UPDATE a SET p = ''; {}", copy("c")), true),
        (format!("{SWAP}; UPDATE a SET p = ''"), false),
    ] {
        let keys = [CARD, ("ottla.reviewed.columns", "public.[cd]")];
        let mut db = Fixture::new(SCHEMA, &keys).await;
        assert!(db.review().await[1].contains("ottla connect review"));
        db.try_run().await.unwrap();
        db.reports.pins().lock().clear();
        let oid: u32 = db.sql("SELECT 'a'::regclass::oid").await[0].parse().unwrap();
        let layout =
            json!({"oid": oid, "columns": [["id", 1], ["note", 2], ["card", 3], ["p", 4]]});
        let known = json!({"layout": layout, "history": "Unexplained", "sources": []});
        let memory = json!({"tables": {"public.a": known}, "names": {"card": "public.a.card"}});
        db.offsets.values_mut().for_each(|offset| add_former_field(offset, &memory));
        db.script(&script).await;
        if passes {
            assert!(db.try_run().await.unwrap().len() >= 2);
            db.script(&copy("d")).await;
        }
        assert_fatal(db.try_run().await, REVIEW);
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
    db.sql("UPDATE a SET p = '1'; ALTER TABLE a ADD n int; UPDATE a SET p = '2'").await;
    assert_eq!(db.try_run().await.unwrap().len(), 2);
    db.finish().await;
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
    assert!(db.reports.pins().lock()["public.a"].partitions.len() == 2);
    db.stop(task).await;
}

mod long {
    use std::collections::BTreeSet;

    use super::*;
    use crate::pins::tests::{Model, Step, review};

    #[tokio::test]
    #[ignore = "needs PostgreSQL"]
    async fn generated_schema_changes_never_publish_a_hidden_value() {
        let (mut stops, mut records) = (0, 0);
        for seed in 0..6 {
            let schema = format!("{SCHEMA}; CREATE TABLE x0 (kept int)");
            let mut db = Fixture::new(&schema, &[CARD, ("table.exclude.list", "public.x.")]).await;
            db.try_run().await.unwrap();
            let (mut model, mut secrets) = (Model::new(seed, false), BTreeSet::new());
            let mut hidden = BTreeSet::from(["a.card", "x0.kept"].map(str::to_owned));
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
                    let names = Vec::from_iter(hidden.iter().map(String::as_str)).join("|");
                    db.set(&[(EXCLUDED, &format!("public.({names})"))]);
                    match db.try_run().await {
                        Ok(records) => break records.len(),
                        error => assert_fatal(error, REVIEW),
                    }
                    review(&db.reports, &secrets, &mut hidden);
                    stops += 1;
                    assert!(stops < 400, "an approval does not let the task continue");
                };
            }
            db.finish().await;
        }
        assert!(stops > 0 && records > 10, "{stops} stops, {records} records");
    }
}
