//! Statements that replace a table's file, and whose effects are not in the stream.

use super::*;

/// `t` has no TOAST table. Its columns `fast` and `bare` have missing values.
const TABLES: &str = "CREATE TABLE t (id int PRIMARY KEY, n int, hidden int);
    CREATE TABLE wide (id int PRIMARY KEY, n int, big text);
    INSERT INTO t VALUES (1, 1, 1), (2, 2, 2); ALTER TABLE wide ALTER big SET STORAGE EXTERNAL;
    INSERT INTO wide SELECT 1, 1, string_agg(md5(n::text), '') FROM generate_series(1, 400) n;
    ALTER TABLE t ADD fast int DEFAULT 3, ADD bare int DEFAULT 4;
    ALTER TABLE t ALTER bare DROP DEFAULT";
const HIDDEN: (&str, &str) = ("column.exclude.list", "public.t.hidden");
const PARTITIONED: &str = "CREATE TABLE r (id int PRIMARY KEY) PARTITION BY LIST (id);
    CREATE TABLE r1 PARTITION OF r FOR VALUES IN (1); CREATE TABLE r2 PARTITION OF r FOR VALUES IN (2);
    INSERT INTO r VALUES (1), (2)";
const VIA_ROOT: (&str, &str) = ("publish.via.partition.root", "true");

impl Fixture {
    /// Runs each statement in its own transaction, and waits until the offset has every new file.
    async fn rewrite(&mut self, task: &mut Task, script: &str) {
        for sql in script.split('|') {
            self.sql(sql).await;
        }
        let sql = "SELECT relfilenode FROM pg_class
                   WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace";
        let files = self.sql(sql).await;
        for _ in 0..MAX_POLLS * 4 {
            self.drain(task).await;
            let stored = json!(self.offsets.values().collect::<Vec<_>>()).to_string();
            if files.iter().all(|file| stored.contains(&format!("[{file},"))) {
                return;
            }
            self.poll(task).await.unwrap();
        }
        panic!("{:?} lacks one of {files:?}", self.offsets);
    }
}

fn problems(task: &Task) -> Vec<String> {
    task.report().problems().into_keys().collect()
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_values_of_a_rewrite_are_reported_with_the_update_that_sends_them() {
    for (table, column, script) in [
        ("t", "n", "ALTER TABLE t ALTER n TYPE int USING n * 100"),
        ("t", "n", "ALTER TABLE t ALTER n TYPE int8 USING -n|ALTER TABLE t ALTER n SET NOT NULL"),
        ("t", "fast", "ALTER TABLE t ALTER fast TYPE int USING id"),
        ("t", "bare", "ALTER TABLE t ALTER bare TYPE int USING id"),
        (
            "t",
            "v",
            "ALTER TABLE t ADD v int DEFAULT random() * 9; ALTER TABLE t ALTER v DROP DEFAULT",
        ),
        ("wide", "big", "ALTER TABLE wide ALTER big TYPE text USING upper(big)|VACUUM FULL wide"),
    ] {
        let mut db = Fixture::new(TABLES, &[]).await;
        db.run().await;
        for sql in script.split('|') {
            db.sql(sql).await;
        }
        let (mut task, key) = (db.start().await, format!("gap.public.{table}.*"));
        db.settle(&mut task, &[&key]).await;
        let message = task.report().problems().remove(&key).unwrap();
        assert!(message.contains(&format!("\"{column}\" = ")), "{message}");
        db.sql(message.split_once("run: ").unwrap().1.split_once(';').unwrap().0).await;
        let records = db.drain(&mut task).await;
        db.assert_copy(&records, table).await;
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_exact_copy_reads_a_rewritten_table_again() {
    let (mut db, mut task) = Fixture::started(TABLES, &[("ottla.exact.copy", "true")]).await;
    let mut records = db.drain(&mut task).await;
    db.sql("ALTER TABLE t ALTER n TYPE int USING n * 100").await;
    records.extend(db.next_records(&mut task).await);
    records.extend(db.settle(&mut task, &[]).await);
    db.assert_copy(&records, "t").await;

    db.sql("ALTER TABLE t ALTER id TYPE bigint USING id + 10").await;
    records.extend(db.next_records(&mut task).await);
    records.extend(db.settle(&mut task, &[]).await);
    db.assert_copy(&records, "t").await;
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_file_with_the_same_values_is_no_problem() {
    for script in [
        "VACUUM FULL t|CLUSTER wide USING wide_pkey|TRUNCATE t, wide",
        "CLUSTER t USING t_pkey|VACUUM FULL t|ALTER TABLE t ALTER hidden TYPE int8",
        "TRUNCATE t; ALTER TABLE t ALTER n SET NOT NULL|ALTER TABLE wide RENAME n TO m",
    ] {
        let (mut db, mut task) = Fixture::started(TABLES, &[HIDDEN]).await;
        db.drain(&mut task).await;
        for sql in script.split('|') {
            db.rewrite(&mut task, sql).await;
        }
        db.rewrite(&mut task, "ALTER TABLE wide ALTER big SET NOT NULL|VACUUM FULL wide").await;
        assert_eq!(problems(&task), [""; 0], "{script}");
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_file_of_a_partition_is_a_gap() {
    for script in [
        "TRUNCATE r1",
        "TRUNCATE r1|VACUUM FULL r1",
        "TRUNCATE r1|CLUSTER r1 USING r1_pkey",
        "TRUNCATE r|INSERT INTO r VALUES (1)|TRUNCATE r1, r2",
        "CREATE TABLE r3 PARTITION OF r DEFAULT; INSERT INTO r VALUES (3)|TRUNCATE r3",
    ] {
        let (mut db, mut task) = Fixture::started(PARTITIONED, &[VIA_ROOT]).await;
        db.drain(&mut task).await;
        db.rewrite(&mut task, script).await;
        assert_eq!(problems(&task), ["gap.public.r"], "{script}");
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_truncated_partition_is_no_gap_if_the_config_skips_truncates() {
    let (mut db, mut task) =
        Fixture::started(PARTITIONED, &[VIA_ROOT, ("skipped.operations", "t")]).await;
    db.drain(&mut task).await;
    db.rewrite(&mut task, "TRUNCATE r2").await;
    assert_eq!(problems(&task), [""; 0]);
    db.stop(task).await;
}
