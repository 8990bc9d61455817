//! Statements that change a column's name or type, for which the stream has no rows.

use super::*;

const TABLE: &str =
    "CREATE TABLE t (id int PRIMARY KEY, a varchar(9), b varchar(9), at timestamp, hidden int);
    INSERT INTO t VALUES (1, 'a', 'b', NULL, 1)";
const EXACT: (&str, &str) = ("ottla.exact.copy", "true");
const SWAP: &str = "ALTER TABLE t RENAME a TO c; ALTER TABLE t RENAME b TO a;
    ALTER TABLE t RENAME c TO b";
const RETYPE: &str = "SET timezone = 'UTC'; ALTER TABLE t ALTER at TYPE timestamptz";

impl Fixture {
    /// Runs each step while the task is stopped, and returns the last task with all records.
    async fn migrate(&mut self, script: &str, problems: &[&str]) -> (Task, Vec<Record>) {
        let (mut records, mut task) = (Vec::new(), self.start().await);
        self.drain(&mut task).await;
        for sql in script.split('|') {
            task.stop().await;
            self.sql(sql).await;
            task = self.start().await;
            records.extend(self.drain(&mut task).await);
        }
        records.extend(self.settle(&mut task, problems).await);
        (task, records)
    }
}

fn count_reads(records: &[Record]) -> usize {
    records.iter().filter(|record| payload(&record.value)["op"] == "r").count()
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_exact_copy_reads_a_table_again_after_a_column_changes() {
    for script in [
        "ALTER TABLE t DROP a|ALTER TABLE t ADD a text",
        SWAP,
        RETYPE,
        "ALTER TABLE t RENAME a TO c",
        "ALTER TABLE t ADD c int; UPDATE t SET c = 7; ALTER TABLE t DROP a;
         ALTER TABLE t RENAME c TO a",
        // No check finds these columns under their first names.
        "ALTER TABLE t ADD c int, ADD e int; UPDATE t SET c = 7; ALTER TABLE t RENAME c TO d",
        "ALTER TABLE t ADD c int; UPDATE t SET c = 7; ALTER TABLE t DROP c, ADD c int",
        "ALTER TABLE t RENAME a TO c; UPDATE t SET c = 'c'; ALTER TABLE t RENAME c TO a",
    ] {
        let mut db = Fixture::new(TABLE, &[EXACT]).await;
        let (task, records) = db.migrate(script, &[]).await;
        assert_eq!(count_reads(&records), 1, "{script}");
        db.assert_copy(&records, "t").await;
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_exact_copy_reads_a_table_again_if_a_precision_changes_the_type_of_a_field() {
    let sql = "CREATE TABLE t (id int PRIMARY KEY, a time(3), b timestamp(2), c numeric(5, 2),
                               d numeric(5, 2)[], e varbit(1));
        INSERT INTO t VALUES (1)";
    for (keys, script, reads) in [
        (&[EXACT][..], "ALTER TABLE t ALTER a TYPE time(6)", 1),
        (&[EXACT], "ALTER TABLE t ALTER b TYPE timestamp", 1),
        (&[EXACT], "ALTER TABLE t ALTER c TYPE numeric(39, 2)", 1),
        (&[EXACT], "ALTER TABLE t ALTER d TYPE numeric[]", 1),
        (&[EXACT], "ALTER TABLE t ALTER e TYPE varbit(2)", 1),
        // No check finds this column with its first precision.
        (
            &[EXACT],
            "ALTER TABLE t ADD f time(0); UPDATE t SET f = '1:00'; ALTER TABLE t ALTER f TYPE time",
            1,
        ),
        (
            &[EXACT],
            "ALTER TABLE t ALTER b TYPE timestamp(3), ALTER c TYPE numeric(38, 2)|UPDATE t SET c = 1",
            0,
        ),
        // The earlier records are still right.
        (&[], "ALTER TABLE t ALTER a TYPE time(6)", 0),
    ] {
        let mut db = Fixture::new(sql, keys).await;
        let (task, records) = db.migrate(script, &[]).await;
        assert_eq!(count_reads(&records), reads, "{script}");
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_running_exact_copy_follows_the_columns_of_a_partitioned_table() {
    let sql = "CREATE TABLE t (id int PRIMARY KEY, a text, b text) PARTITION BY LIST (id);
        CREATE TABLE t1 (b text, a text, id int NOT NULL); ALTER TABLE t ATTACH PARTITION t1 DEFAULT;
        INSERT INTO t VALUES (1, 'a', 'b')";
    let keys = [EXACT, ("publish.via.partition.root", "true")];
    let (mut db, mut task) = Fixture::started(sql, &keys).await;
    db.drain(&mut task).await;
    db.sql(SWAP).await;
    let mut records = db.next_records(&mut task).await;
    db.sql("INSERT INTO t VALUES (2, 'c', 'd')").await;
    records.extend(db.settle(&mut task, &[]).await);
    assert_eq!(count_reads(&records), 1);
    db.assert_copy(&records, "t").await;

    db.sql("ALTER TABLE t RENAME id TO other").await;
    records.extend(db.next_records(&mut task).await);
    records.extend(db.settle(&mut task, &[]).await);
    db.assert_copy(&records, "t").await;
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_column_that_leaves_the_copy_right_causes_no_snapshot() {
    let keys = [EXACT, ("column.exclude.list", "public.t.hidden")];
    let mut db = Fixture::new(TABLE, &keys).await;
    let script = "UPDATE t SET a = 'x'; ALTER TABLE t ALTER a TYPE text, ALTER b TYPE varchar(20)|\
        ALTER TABLE t ADD c int; UPDATE t SET c = 1|\
        UPDATE t SET a = 'y'|\
        ALTER TABLE t ALTER hidden TYPE oid";
    let (task, records) = db.migrate(script, &[]).await;
    assert_eq!((records.len(), count_reads(&records)), (3, 0));
    db.stop(task).await;

    let mut db = Fixture::new(TABLE, &[EXACT]).await;
    let (task, records) = db.migrate("UPDATE t SET a = 'y'; ALTER TABLE t DROP b", &[]).await;
    assert_eq!((records.len(), count_reads(&records)), (1, 0));
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_exact_copy_reads_a_table_again_if_a_type_changes_the_text_of_its_values() {
    let sql = "CREATE TYPE mood AS ENUM ('sad', 'glad'); CREATE DOMAIN moods AS mood[];
        CREATE TYPE size AS ENUM ('s'); CREATE TYPE pair AS (x int, y size);
        CREATE TYPE weekday AS ENUM ('mo'); CREATE TYPE days AS RANGE (subtype = weekday);
        CREATE TYPE half AS ENUM ('am'); CREATE TYPE span AS RANGE (subtype = half);
        CREATE TABLE t (id int PRIMARY KEY, m moods, p pair, d days, s span_multirange);
        INSERT INTO t VALUES (1, '{sad}', '(1,s)')";
    for (script, reads) in [
        ("ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'", 1),
        ("ALTER TYPE size RENAME VALUE 's' TO 'small'", 1),
        ("ALTER TYPE weekday RENAME VALUE 'mo' TO 'monday'", 1),
        ("ALTER TYPE half RENAME VALUE 'am' TO 'morning'", 1),
        ("ALTER TYPE pair ADD ATTRIBUTE z int", 1),
        ("ALTER TYPE pair DROP ATTRIBUTE x", 1),
        ("ALTER TYPE mood ADD VALUE 'calm' BEFORE 'sad'|ALTER TYPE size ADD VALUE 'a'", 0),
        ("ALTER TYPE pair RENAME ATTRIBUTE x TO w; ALTER TYPE mood RENAME TO feeling", 0),
    ] {
        let mut db = Fixture::new(sql, &[EXACT]).await;
        let (task, records) = db.migrate(script, &[]).await;
        assert_eq!(count_reads(&records), reads, "{script}");
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_exact_copy_repairs_a_change_without_its_key() {
    let sql = "CREATE TABLE t (id int PRIMARY KEY, a int NOT NULL); CREATE UNIQUE INDEX a ON t (a);
        INSERT INTO t VALUES (1, 1)";
    let script = "ALTER TABLE t REPLICA IDENTITY USING INDEX a; UPDATE t SET id = 2|\
        ALTER TABLE t REPLICA IDENTITY FULL";
    let mut db = Fixture::new(sql, &[EXACT]).await;
    let (task, records) = db.migrate(script, &[]).await;
    assert_eq!(count_reads(&records), 1);
    db.assert_copy(&records, "t").await;
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_changed_column_without_a_snapshot_is_a_gap() {
    let no_snapshot = [EXACT, ("snapshot.mode", "no_data")];
    for (keys, script, problems) in [
        (&[][..], "ALTER TABLE t DROP a|ALTER TABLE t ADD a text", &["gap.public.t.a"][..]),
        (&[], SWAP, &["gap.public.t.a", "gap.public.t.b"]),
        (&[], RETYPE, &["gap.public.t.at"]),
        (&[], "ALTER TABLE t RENAME a TO c; ALTER TABLE t RENAME id TO other", &[]),
        (&no_snapshot, "ALTER TABLE t RENAME a TO c", &["gap.public.t.c"]),
    ] {
        let mut db = Fixture::new(TABLE, keys).await;
        let (task, records) = db.migrate(script, problems).await;
        assert!(records.is_empty(), "{script}");
        db.stop(task).await;
    }
}
