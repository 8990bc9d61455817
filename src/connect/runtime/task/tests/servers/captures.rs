//! What the runtime and an exact capture of PostgreSQL do together.

use ottla_connect_api::{Marker, Phase, Sandbox};
use ottla_connect_database::postgres;
use ottla_data::capture::MERGED_HEADER;

use super::*;

/// A running capture of the tables `t` and `u`, whose topics have two partitions, after its snapshot.
async fn capture() -> (Fixture, postgres::Client, TaskHandle) {
    let (it, db, task) = start_capture("").await;
    it.until(|state| state.known_topics.len() == 2).await;
    it.until_counts("u", [0, 1, 0]).await;
    (it, db, task)
}

async fn start_capture(keys: &str) -> (Fixture, postgres::Client, TaskHandle) {
    let server = postgres::testing::server();
    let it = Fixture::new(&format!(
        "connector.class=PostgresConnector ottla.exact.copy=true topic.prefix=@ slot.name=@ \
         database.dbname=@ database.hostname={} database.port={} database.user={} \
         database.password={} skipped.operations=none topic.creation.default.partitions=2 {keys}",
        server.host,
        server.port,
        server.user,
        server.password.as_ref().unwrap().expose()
    ));
    let admin = postgres::connect(&server, &Sandbox::default()).await.unwrap();
    admin.batch_execute(&format!("CREATE DATABASE {}", it.name)).await.unwrap();
    let own = postgres::Settings { database: it.name.clone(), ..server };
    let db = postgres::connect(&own, &Sandbox::default()).await.unwrap();
    let tables = "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int PRIMARY KEY); \
                  INSERT INTO t VALUES (1), (2); INSERT INTO u VALUES (1)";
    db.batch_execute(tables).await.unwrap();
    let task = it.start_stored();
    (it, db, task)
}

async fn drop_slot(it: &Fixture, db: &postgres::Client) {
    let sql = format!("SELECT pg_drop_replication_slot('{}')", it.name);
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = db.batch_execute(&sql).await {
        assert!(Instant::now() < deadline, "{error}");
        sleep(Duration::from_millis(20)).await;
    }
}

impl Fixture {
    /// Waits until a table's topic has so many `Begin` markers, other records and `End` markers.
    async fn until_counts(&self, table: &str, expected: [usize; 3]) {
        let (suffix, deadline) = (format!(".public.{table}"), Instant::now() + TIMEOUT);
        let mut counts = [0; 3];
        while counts != expected {
            assert!(
                Instant::now() < deadline,
                "{counts:?}: {:?}",
                self.probe.state.lock().statuses
            );
            sleep(Duration::from_millis(50)).await;
            if topic_log::exists(&self.client, &format!("{}{suffix}", self.name)).await.unwrap() {
                let records = self.records(&suffix).await;
                let phase =
                    |record: &ConsumedRecord| Marker::from_consumed(record).map(|it| it.phase);
                counts = [Some(Phase::Begin), None, Some(Phase::End)]
                    .map(|kind| records.iter().filter(|it| phase(it) == kind).count());
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs a cluster and PostgreSQL"]
async fn a_deleted_topic_and_a_truncate_in_several_partitions_are_repaired() {
    let (it, db, task) = capture().await;
    let topic = format!("{}.public.t", it.name);
    let former = it.probe.state.lock().known_topics[&topic].clone();
    it.client.delete_topics(std::slice::from_ref(&topic)).await.unwrap();
    db.batch_execute("INSERT INTO t VALUES (3)").await.unwrap();
    it.until(|state| state.known_topics[&topic] != former).await;
    it.until_counts("t", [2, 3, 2]).await;

    db.batch_execute("TRUNCATE u").await.unwrap();
    it.until_counts("u", [2, 2, 2]).await;
    it.until(|state| state.statuses.last() == Some(&(RunState::Running, None))).await;
    assert!(it.probe.state.lock().statuses.iter().all(|(state, _)| *state != RunState::Failed));
    task.stop(TIMEOUT).await;
    drop_slot(&it, &db).await;
}

#[tokio::test]
#[ignore = "needs a cluster and PostgreSQL"]
async fn the_offsets_of_a_held_table_are_reset_only_after_a_resync() {
    let (mut it, db, task) = capture().await;
    db.batch_execute("DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (9)")
        .await
        .unwrap();
    let is_held = |trace: &str| trace.contains("last good ones");
    it.until(|state| state.statuses.iter().any(|it| it.1.as_deref().is_some_and(is_held))).await;
    task.stop(TIMEOUT).await;
    let error = it.runtime.reset_offsets(&it.name, &it.stored).await.unwrap_err();
    assert!(error.to_string().ends_with(&format!("resync {} public.t", it.name)), "{error}");
    it.set("ottla.resync.public.t=1");
    it.runtime.reset_offsets(&it.name, &it.stored).await.unwrap();
    drop_slot(&it, &db).await;
}

#[tokio::test]
#[ignore = "needs a cluster and PostgreSQL"]
async fn a_truncate_is_marked_only_if_its_topic_merges_tables() {
    for (target, rows, marked) in [("all", 3, 1), ("$2.copy", 1, 0)] {
        let (it, db, task) = start_capture(&format!(
            "transforms=r transforms.r.type=RegexRouter transforms.r.regex=(.*)[.]([tu]) \
             transforms.r.replacement=$1.{target} topic.creation.default.partitions=1"
        ))
        .await;
        let table = target.replace("$2", "u");
        it.until_counts(&table, [0, rows, 0]).await;
        db.batch_execute("TRUNCATE u").await.unwrap();
        it.until_counts(&table, [0, rows + 1, 0]).await;
        let records = it.records(&format!(".public.{table}")).await;
        let headers = records.iter().flat_map(|record| &record.headers);
        assert_eq!(headers.filter(|it| &*it.name == MERGED_HEADER).count(), marked);
        task.stop(TIMEOUT).await;
        drop_slot(&it, &db).await;
    }
}
