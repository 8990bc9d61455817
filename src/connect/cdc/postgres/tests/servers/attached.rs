//! Copies that become partitions, and partitions that leave their root, while columns are excluded.

use super::{
    hidden::{CARD, EXCLUDED, assert_stops},
    *,
};
use crate::{
    pins::tests::{REVIEW, SECRET},
    postgres::{
        catalog,
        connection::{Connection, Mode},
        settings::Settings,
        snapshot,
    },
};

const VIA_ROOT: &str = "publish.via.partition.root";
const PARTITIONED: &str = "CREATE TABLE a (id int PRIMARY KEY, note text, card text) \
    PARTITION BY LIST (id); CREATE TABLE a1 PARTITION OF a FOR VALUES IN (0); \
    INSERT INTO a VALUES (0, 'n', 's3cret')";
const FAMILY: &str = "CREATE TABLE a (id int PRIMARY KEY, note text, card text) PARTITION BY LIST (id); \
    CREATE TABLE a1 PARTITION OF a FOR VALUES IN (0, 1) PARTITION BY LIST (id); \
    CREATE TABLE a11 PARTITION OF a1 DEFAULT; INSERT INTO a VALUES (0, 'n', 's3cret'); \
    CREATE TABLE b (LIKE a INCLUDING ALL); CREATE TABLE kid (PRIMARY KEY (id)) INHERITS (b); \
    INSERT INTO kid SELECT * FROM a";
const INSERT: &str = "INSERT INTO a VALUES (1, 'n', $)";
const COPY: &str =
    "CREATE TABLE x (LIKE a INCLUDING ALL); INSERT INTO x SELECT 1, note, card FROM a";
const SWAP: &str = "ALTER TABLE x RENAME card TO w; ALTER TABLE x RENAME note TO card; \
    ALTER TABLE x RENAME w TO note";
const ATTACH: &str = "ALTER TABLE a ATTACH PARTITION x FOR VALUES IN (1)";
const DETACH: &str = "ALTER TABLE a DETACH PARTITION x";
const CREATE: &str = "CREATE TABLE x PARTITION OF a FOR VALUES IN (1)";
const UPDATE: &str = "UPDATE x SET id = id";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn partitions_and_children_have_the_exclusions_of_their_ancestors() {
    for via_root in ["false", "true"] {
        let keys = [(EXCLUDED, "public.[ab].card"), (VIA_ROOT, via_root)];
        let mut db = Fixture::new(FAMILY, &keys).await;
        assert_eq!(db.try_run().await.unwrap().len(), 2);
        db.script(
            "CREATE TABLE a2 PARTITION OF a DEFAULT; INSERT INTO a VALUES (1, 'n', $), (2, 'n', $)",
        )
        .await;
        assert!(db.try_run().await.unwrap().len() >= 2);
        db.sql("UPDATE a2 SET note = 'm'; DROP TABLE a2").await;
        assert_fatal(db.try_run().await, REVIEW);
        db.set(&[(EXCLUDED, "public.(a|b|a2).card")]);
        assert_fatal(db.try_run().await, REVIEW);
        db.reports.approve();
        assert!(!db.try_run().await.unwrap().is_empty());
        db.sql("ALTER TABLE a1 DETACH PARTITION a11; UPDATE a11 SET note = 'm'").await;
        assert_fatal(db.run_until_error().await, "public.a11 has the column card, which");
        db.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rows_under_the_name_of_the_root_have_the_exclusions_of_its_partitions() {
    let keys = [(EXCLUDED, "public.(a11.card|b.card|a2.note)"), (VIA_ROOT, "true")];
    let mut db = Fixture::new(FAMILY, &keys).await;
    assert!(summary(&db.try_run().await.unwrap()).contains(&"a r {id:0} {id:0,note:n}".into()));
    db.script(INSERT).await;
    assert_eq!(summary(&db.try_run().await.unwrap()), ["a c {id:1} {id:1,note:n}"]);
    db.script("CREATE TABLE a2 PARTITION OF a DEFAULT; INSERT INTO a VALUES (2, $); DROP TABLE a2")
        .await;
    assert_fatal(db.try_run().await, "public.a2, which is no longer its partition");
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_partition_passes_unless_its_root_or_its_own_past_differs() {
    let keys = [CARD, ("table.include.list", "public.(a1|x)")];
    let mut db = Fixture::new(PARTITIONED, &keys).await;
    db.try_run().await.unwrap();
    db.script(&format!("ALTER TABLE a ADD z int; {CREATE}; {INSERT}")).await;
    assert!(
        summary(&db.try_run().await.unwrap()).contains(&"x c {id:1} {id:1,note:n,z:null}".into())
    );
    db.finish().await;

    let (swap, rename) = (SWAP.replace(" x ", " a "), "ALTER TABLE a RENAME card TO w");
    let to_note = "INSERT INTO a (id, note) VALUES (1, $)";
    for script in [
        format!("ALTER TABLE a DROP note; ALTER TABLE a RENAME card TO note; {CREATE}; {to_note}"),
        format!("{swap}; {CREATE}; {to_note}"),
        format!("{swap}; {CREATE}; {to_note}; {swap}"),
        format!("{rename}; {CREATE}; {INSERT}"),
        format!("{CREATE}|{rename}|{INSERT}|{DETACH}"),
        format!("{CREATE}|{rename}|{INSERT}|DROP TABLE x"),
    ] {
        assert_stops(PARTITIONED, &keys, &script).await.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_attached_copy_needs_a_review() {
    let nested = "CREATE TABLE x (LIKE a INCLUDING ALL) PARTITION BY LIST (id); \
        CREATE TABLE l PARTITION OF x DEFAULT; INSERT INTO x SELECT 1, note, card FROM a; \
        ALTER TABLE l RENAME TO a3";
    // The copy is not captured until then.
    let (rename, update) = ("ALTER TABLE x RENAME TO a2", "UPDATE a2 SET id = id");
    for via_root in ["false", "true"] {
        for script in [
            format!("{nested}; {SWAP}; {ATTACH}; {rename}|{update}"),
            format!("{COPY}; {SWAP}; {ATTACH}; {rename}; {update}"),
            // Only the snapshot of the new partition has its row.
            format!("{COPY}|{SWAP}|{ATTACH}; {rename}"),
        ] {
            let keys = [CARD, (VIA_ROOT, via_root), ("table.include.list", "public.a.?")];
            let mut db = assert_stops(PARTITIONED, &keys, &script).await;
            db.set(&[(EXCLUDED, "public.a.card,public.a2.note")]);
            db.reports.approve();
            let mut task = db.start().await;
            assert!(summary(&db.next_records(&mut task).await)[0].ends_with("{id:1} {id:1}"));
            db.stop(task).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_copy_that_one_transaction_creates_and_attaches_needs_a_review() {
    let schema = "CREATE TABLE a (id int, note int, card int) PARTITION BY LIST (id)";
    let failed = "BEGIN; ALTER TABLE x ALTER id SET STATISTICS 1; ROLLBACK";
    let copy = format!("CREATE TABLE x (LIKE a); INSERT INTO x VALUES (1, 0, 7); {SWAP}; {ATTACH}");
    for via_root in ["false", "true"] {
        let script = format!("{copy}|{failed}|VACUUM FREEZE pg_attribute|INSERT INTO a VALUES (1)");
        assert_stops(schema, &[CARD, (VIA_ROOT, via_root)], &script).await.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_partition_that_was_away_from_its_root_needs_a_review() {
    let schema = format!(
        "{PARTITIONED}; {CREATE}; INSERT INTO a VALUES (1, 'n', '{SECRET}'); \
         CREATE TABLE m0 (LIKE a INCLUDING ALL); CREATE TABLE u (id int PRIMARY KEY, note text, pin text)"
    );
    let away = format!("{DETACH}|{SWAP}|{ATTACH}|{UPDATE}");
    let middle = "CREATE TABLE m1 PARTITION OF a DEFAULT PARTITION BY LIST (id); \
        CREATE TABLE l PARTITION OF m1 DEFAULT; INSERT INTO a VALUES (2, $)";
    let attached = "ALTER TABLE u DROP note; ALTER TABLE u RENAME pin TO note; \
        ALTER TABLE u ADD card text; ALTER TABLE a ATTACH PARTITION u DEFAULT; \
        INSERT INTO a VALUES (2, $)";
    let keys = [(EXCLUDED, "public.a.card,public.m[0-9].note,public.u.pin"), (VIA_ROOT, "true")];
    for script in [
        format!("{away}|{DETACH}|{SWAP}|{ATTACH}"),
        format!("{away}|{DETACH}"),
        format!("{away}|DROP TABLE x"),
        format!("{middle}|DROP TABLE m1"),
        format!("{middle}|ALTER TABLE a DETACH PARTITION m1"),
        attached.to_owned(),
        format!("{attached}; DROP TABLE u"),
    ] {
        assert_stops(&schema, &keys, &script).await.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_partition_that_had_an_excluded_name_needs_a_review() {
    let schema = "CREATE TABLE r (id int PRIMARY KEY, card text) PARTITION BY LIST (id); \
        CREATE TABLE h (id int PRIMARY KEY, card text)";
    let (insert, rename) = ("INSERT INTO r VALUES (1, $)", "ALTER TABLE h1 RENAME TO x");
    let create = "CREATE TABLE h1 PARTITION OF r DEFAULT";
    for script in [
        format!("{create}|{rename}|{insert}"),
        format!("{create}; {rename}|{insert}"),
        format!(
            "{create} PARTITION BY LIST (id); CREATE TABLE l PARTITION OF h1 DEFAULT|{insert}|{rename}"
        ),
    ] {
        assert_stops(schema, &[(EXCLUDED, r"public\.h.*\.card")], &script).await.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_pinned_table_that_was_below_a_root_meanwhile_needs_a_review() {
    let plain = "CREATE TABLE x (LIKE a INCLUDING ALL)";
    let nested = format!("{plain} PARTITION BY LIST (id); CREATE TABLE l PARTITION OF x DEFAULT");
    let child = "CREATE TABLE p (LIKE a); CREATE TABLE x (LIKE a INCLUDING ALL, own int)";
    for (table, start, end) in [
        (plain, ATTACH, DETACH),
        (plain, ATTACH, "DROP TABLE x"),
        (&nested, ATTACH, DETACH),
        (child, "ALTER TABLE x INHERIT p", "ALTER TABLE x NO INHERIT p"),
    ] {
        let script = format!("{start}|INSERT INTO x VALUES (1, 'n', $)|{end}");
        let keys = [(EXCLUDED, "public.[ap].card")];
        assert_stops(&format!("{PARTITIONED}; {table}"), &keys, &script).await.finish().await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_table_that_takes_another_name_needs_a_review() {
    let plain =
        "CREATE TABLE a (id int PRIMARY KEY, card text); INSERT INTO a VALUES (1, 's3cret')";
    let script = "ALTER TABLE a RENAME TO x; CREATE TABLE a (LIKE x INCLUDING ALL)|\
        INSERT INTO a VALUES (2)|ALTER TABLE x RENAME card TO w|UPDATE x SET id = id";
    assert_stops(plain, &[(EXCLUDED, "public.[ax].card")], script).await.finish().await;
    // Only an uncaptured table has a hidden column.
    let schema = format!("{PARTITIONED}; CREATE TABLE b (id int PRIMARY KEY)");
    let keys = [CARD, ("table.include.list", "public.[bx]")];
    assert_stops(&schema, &keys, &format!("{COPY}|{UPDATE}")).await.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_snapshot_starts_again_if_a_table_with_rows_is_attached_before_its_root_is_read() {
    let first = "CREATE TABLE first AS SELECT generate_series(1, 9) id";
    let files = "CREATE EXTENSION file_fdw; CREATE SERVER files FOREIGN DATA WRAPPER file_fdw";
    // A table with a primary key cannot have a foreign partition.
    let keyless = "ALTER TABLE a DROP CONSTRAINT a_pkey";
    let sql = format!("{PARTITIONED}; {COPY}; {SWAP}; {first}; {files}; {keyless}");
    let tables = ("table.include.list", "public.first,public.a");
    let keys = [CARD, (VIA_ROOT, "true"), tables, ("max.batch.size", "1")];
    let newer = "CREATE TABLE y (LIKE a); ALTER TABLE a ATTACH PARTITION y DEFAULT";
    let frozen = "CREATE TABLE y (LIKE a); COPY y FROM PROGRAM 'echo 7,s3cret,n' (FORMAT csv, FREEZE); \
        ALTER TABLE a ATTACH PARTITION y DEFAULT";
    let foreign = "CREATE FOREIGN TABLE y (id int NOT NULL, note text, card text) SERVER files \
        OPTIONS (program 'echo 7,s3cret,n', format 'csv'); ALTER TABLE a ATTACH PARTITION y DEFAULT";
    for (change, is_harmless) in [(ATTACH, false), (newer, true), (frozen, false), (foreign, false)]
    {
        let (mut db, mut task) = Fixture::started(&sql, &keys).await;
        db.next_records(&mut task).await;
        db.sql(change).await;
        match db.try_drain(&mut task).await {
            Ok(_) if is_harmless => {}
            // The new partition gets a snapshot of its own, which may start before the drain ends.
            error @ Err(Error::Fatal(_)) if is_harmless => assert_fatal(error, REVIEW),
            Err(Error::Retriable(text)) if !is_harmless => assert!(text.contains("was attached")),
            result => panic!("{change}: {result:?}"),
        }
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_snapshot_starts_again_after_a_rename_in_a_partition_that_precedes_its_lock() {
    let sql = format!("{PARTITIONED}; {CREATE}");
    let db = Fixture::new(&sql, &[("table.include.list", "public.a")]).await;
    let settings = Settings::new(&db.parsed()).unwrap();
    let sandbox = &db.environment.sandbox;
    let mut connection = Connection::open(&settings, sandbox, Mode::Sql).await.unwrap();
    connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await.unwrap();
    let tables = catalog::captured(&mut connection, &settings).await.unwrap();
    db.sql(&format!("{DETACH}; {SWAP}; {ATTACH}")).await;
    let result = snapshot::lock(&mut connection, &tables).await;
    assert!(matches!(&result, Err(Error::Retriable(text)) if text.contains("'x'")), "{result:?}");
    db.finish().await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_running_task_applies_the_exclusions_of_a_parents_new_name() {
    let sql = "CREATE TABLE r (id int PRIMARY KEY, card text) PARTITION BY LIST (id); \
        CREATE TABLE m PARTITION OF r DEFAULT PARTITION BY LIST (id); \
        CREATE TABLE l PARTITION OF m DEFAULT; CREATE TABLE u (id int, card text); \
        CREATE TABLE p (id int, card text); CREATE TABLE c (PRIMARY KEY (id)) INHERITS (p); \
        CREATE TABLE d (PRIMARY KEY (id), pin text) INHERITS (u)";
    for (via_root, table, change) in [
        ("false", "l", "ALTER TABLE r RENAME TO a"),
        ("false", "l", "ALTER TABLE m RENAME TO a"),
        ("true", "l", "ALTER TABLE m RENAME TO a"),
        ("true", "l", "ALTER TABLE r RENAME TO a"),
        ("true", "l", "CREATE SCHEMA s; ALTER TABLE r SET SCHEMA s"),
        ("false", "c", "ALTER TABLE p INHERIT u"),
        // The task knows this parent already.
        ("false", "c", "INSERT INTO d VALUES (1); ALTER TABLE p INHERIT u"),
    ] {
        let keys = [(EXCLUDED, "(public.[au]|s.r).card"), (VIA_ROOT, via_root)];
        let roots = if change.contains("TABLE r") { "public.[ra],s.r" } else { "public.r" };
        let tables =
            ("table.include.list", if via_root == "true" { roots } else { "public.[lcd]" });
        let (mut db, mut task) = Fixture::started(sql, &[&keys[..], &[tables]].concat()).await;
        db.drain(&mut task).await;
        db.sql(&format!("INSERT INTO {table} VALUES (1, 'plain')")).await;
        assert!(format!("{:?}", db.drain(&mut task).await).contains("plain"));
        db.sql(&format!("{change}; INSERT INTO {table} VALUES (2, '{SECRET}')")).await;
        match db.try_drain(&mut task).await.map(|records| summary(&records)) {
            Ok(rows) => assert!(rows.iter().any(|it| it.ends_with("{id:2} {id:2}")), "{rows:?}"),
            error => assert_fatal(error, REVIEW),
        }
        db.stop(task).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_rows_of_a_new_partitioned_table_arrive_after_it_is_attached() {
    let keys = [(VIA_ROOT, "true"), ("table.include.list", "public.a")];
    let mut db = Fixture::new(PARTITIONED, &keys).await;
    db.set(&[("publication.autocreate.mode", "filtered")]);
    let mut records = db.run().await;
    db.script(&format!(
        "CREATE TABLE x (LIKE a INCLUDING ALL) PARTITION BY LIST (id)|\
         CREATE TABLE l PARTITION OF x DEFAULT|INSERT INTO x VALUES (1)|{ATTACH}"
    ))
    .await;
    let mut task = db.start().await;
    records.extend(db.settle(&mut task, &[]).await);
    db.assert_copy(&records, "a").await;
    db.stop(task).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_grant_of_the_roots_columns_suffices_for_the_snapshot_of_a_new_partition() {
    let sql = format!(
        "{PARTITIONED}; CREATE TABLE x (LIKE a INCLUDING ALL); INSERT INTO x VALUES (1, 'n', '{SECRET}'); \
         CREATE PUBLICATION dbz_publication FOR TABLE a WITH (publish_via_partition_root)"
    );
    let keys = [CARD, (VIA_ROOT, "true"), ("table.include.list", "public.a1?")];
    let mut db = Fixture::new(&sql, &keys).await;
    let user = db.name.clone();
    db.sql(&format!(
        "CREATE ROLE {user} LOGIN REPLICATION PASSWORD 'pw'; GRANT SELECT (id, note) ON a TO {user}"
    ))
    .await;
    db.set(&[("database.user", &user), ("database.password", "pw")]);
    assert_eq!(db.review().await[0], "");
    let mut task = db.start().await;
    db.drain(&mut task).await;
    task.stop().await;
    db.sql(ATTACH).await;
    assert_fatal(db.run_until_error().await, "the new partition public.x");
    db.reports.approve();
    let mut task = db.start().await;
    assert_eq!(summary(&db.next_records(&mut task).await), ["a r {id:1} {id:1,note:n}"]);
    db.stop(task).await;
}
