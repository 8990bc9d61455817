//! Users from whom the catalog hides a part of what the binlog has.

use super::*;

impl Fixture {
    /// Lets the connector log in as a new user, who has `grant` and the privileges for the binlog.
    async fn restrict(&mut self, grant: &str) {
        self.sql(&format!(
            "CREATE USER $db IDENTIFIED BY 'secret'; GRANT {grant} TO $db; \
             GRANT RELOAD, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO $db"
        ))
        .await;
        self.set("database.user=$db database.password=secret");
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_user_who_can_only_read_learns_of_cascading_foreign_keys() {
    for server in testing::servers() {
        let sql = format!(
            "{TABLE}; \
             CREATE TABLE c (a int, FOREIGN KEY (a) REFERENCES a (id) ON DELETE CASCADE); \
             CREATE TABLE n (a int, FOREIGN KEY (a) REFERENCES a (id) ON UPDATE SET NULL); \
             CREATE TABLE r (a int COMMENT ') ON DELETE CASCADE', \
               CONSTRAINT `CASCADE` FOREIGN KEY (a) REFERENCES a (id) ON DELETE NO ACTION)"
        );
        let mut db = Fixture::new(&server, &sql, "").await;
        db.restrict("SELECT ON $db.*").await;
        let [errors, _] = db.review().await;
        let is_rejected = |table| errors.contains(&format!("rows of {}.{table} ", db.name));
        assert_eq!(["c", "n", "r"].map(is_rejected), [true, true, false], "{errors}");
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn an_exact_copy_cannot_repair_a_cascade_from_a_hidden_parent() {
    for server in testing::servers() {
        let sql = format!(
            "{TABLE}; CREATE TABLE c (a int, CONSTRAINT k FOREIGN KEY (a) REFERENCES a (id) ON DELETE CASCADE)"
        );
        let mut db = Fixture::new(&server, &sql, "ottla.exact.copy=true").await;
        db.restrict("SELECT ON $db.c").await;
        assert_fatal(db.try_start().await, "all its ancestors");

        db.set(&format!("ottla.lossy.modes=drop_cascades {RETAINED_KEYS}=ottla.lossy.modes"));
        let report = db.start().await.report().clone();
        let lasting = Vec::from_iter(report.take_loss_changes().raised.into_keys());
        assert_eq!(lasting, [format!("cascaded.{}.c", db.name)]);
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn an_exact_copy_repairs_each_table_after_a_change_in_statement_format() {
    for like in testing::servers() {
        let server = OwnServer::start(&like, &[]).await;
        let sql = format!(
            "{TABLE}; CREATE TABLE b LIKE a; INSERT INTO a VALUES (1, 1); \
             CREATE TRIGGER g AFTER UPDATE ON a FOR EACH ROW INSERT INTO b VALUES (3, 3)"
        );
        let mut db = Fixture::new(&server.settings, &sql, "ottla.exact.copy=true").await;
        db.restrict("SELECT, LOCK TABLES ON $db.*").await;
        db.run().await;
        db.sql("SET binlog_format = STATEMENT; UPDATE a SET n = 2").await;
        db.run().await;
        db.assert_copy("a").await;
        db.assert_copy("b").await;
        let mut task = db.start().await;
        assert_eq!(problems(&task), [""; 0]);

        db.sql("SET GLOBAL binlog_format = STATEMENT; UPDATE a SET n = 3 WHERE id = 0").await;
        assert_fatal(db.try_drain(&mut task).await, "binlog_format");
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_statement_that_changes_captured_rows_unseen_is_a_problem() {
    for like in testing::servers() {
        let server = OwnServer::start(&like, &[]).await;
        let sql = format!(
            "{TABLE}; CREATE TABLE t (id int); CREATE TABLE x (id int); \
             CREATE TRIGGER g AFTER INSERT ON t FOR EACH ROW UPDATE a SET n = 1"
        );
        let mut db = Fixture::new(&server.settings, &sql, "table.include.list=$db.a").await;
        let function = "CREATE FUNCTION f() RETURNS int DETERMINISTIC \
                        BEGIN UPDATE a SET n = 2; RETURN 1; END";
        db.client.execute(function).await.unwrap();
        db.restrict("SELECT ON *.*").await;
        let mut task = db.start().await;
        db.drain(&mut task).await;
        db.sql("SET binlog_format = STATEMENT; INSERT INTO t VALUES (1); INSERT INTO x SELECT f()")
            .await;
        db.drain(&mut task).await;
        assert_eq!(problems(&task), ["t", "x"].map(|it| format!("statement.{}.{it}", db.name)));
    }
}

#[tokio::test]
#[ignore = "needs MySQL or MariaDB"]
async fn a_table_or_column_that_the_snapshot_could_not_see_is_a_gap() {
    for server in testing::servers() {
        let sql = format!("{TABLE}; CREATE TABLE b LIKE a; CREATE TABLE c LIKE a");
        let mut db = Fixture::new(&server, &sql, "column.exclude.list=$db.c.n").await;
        db.restrict("SELECT (id) ON a").await;
        db.sql("GRANT SELECT (id) ON c TO $db").await;
        let mut task = db.start().await;
        db.drain(&mut task).await;
        for table in ["a", "b", "c"] {
            db.sql(&format!("INSERT INTO {table} VALUES (1, 1)")).await;
        }
        // The first start could not pin a table that the catalog does not show.
        assert_fatal(db.try_drain(&mut task).await, ".b is new");
        db.reports.approve();
        let mut task = db.start().await;
        db.drain(&mut task).await;
        assert_eq!(db.records.len(), 3);
        let gaps = task.report().problems();
        assert!(gaps.values().all(|it| it.contains("GRANT SELECT")));
        assert!(gaps.into_keys().eq(["a", "b"].map(|table| format!("gap.{}.{table}.*", db.name))));
        assert_eq!(db.review().await[1].contains("foreign keys"), db.is_mariadb());
    }
}
