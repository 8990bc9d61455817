//! Whole statements against a cluster. `$` in a statement stands for the test's unique prefix.

mod envelopes;
mod gaps;
mod identity;
mod losses;
mod records;
mod removals;
mod resources;
mod semantics;
mod sink_schemas;
mod unsigned;

use std::{collections::BTreeMap, env, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt as _, future::BoxFuture};
use ottla_client::{Client, ClientConfig, Resource, TcpConnect};
use ottla_core::{base::SystemClock, security::CallerIdentity};
use ottla_service::security::Clients;
use tempfile::TempDir;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::engine::{
    Authority, Batch, Engine, Options, Outcome, QueryKind, Rows, Session, User, query::random_id,
};
use crate::{
    format::{self, Registry},
    model::{ErrorKind, Result},
    runtime::{self, Resources, Runtime},
};

/// Only a failing test waits this long.
const DEADLINE: Duration = Duration::from_secs(120);

/// Gives every user the same rights, until they are revoked.
#[derive(Clone)]
struct Everyone {
    is_revoked: watch::Sender<bool>,
}

fn client(id: &str) -> Client {
    let bootstrap = vec![env::var("OTTLA_TEST_BOOTSTRAP").unwrap()];
    let config = ClientConfig { bootstrap, client_id: id.to_owned(), ..ClientConfig::default() };
    Client::new(config, Arc::new(TcpConnect)).unwrap()
}

#[async_trait]
impl Authority for Everyone {
    async fn is_secured(&self) -> Result<bool> {
        Ok(true)
    }

    async fn user(&self, caller: &CallerIdentity) -> Result<User> {
        Ok(User::named(&caller.principal))
    }

    async fn clients(&self, _: &User) -> Result<Arc<dyn Clients>> {
        Ok(Arc::new(self.clone()))
    }

    fn server_client(&self, id: &str) -> Result<Client> {
        Ok(client(id))
    }
}

impl Clients for Everyone {
    fn client<'a>(&'a self, id: &'a str) -> BoxFuture<'a, ottla_service::Result<Client>> {
        Box::pin(async { Ok(client(id)) })
    }

    fn revoked(&self) -> BoxFuture<'_, ottla_service::Error> {
        Box::pin(async {
            drop(self.is_revoked.subscribe().wait_for(|is_revoked| *is_revoked).await);
            ottla_service::Error::fatal("the user was deleted")
        })
    }
}

pub(crate) struct Server {
    pub(crate) engine: Engine,
    pub(crate) prefix: String,
    runtime: Runtime,
    authority: Everyone,
    _directory: TempDir,
}

impl Server {
    /// The first server of a new service.
    pub(crate) async fn start() -> Self {
        Self::join(format!("sql{}_", random_id()), "key").await
    }

    async fn join(prefix: String, key: &str) -> Self {
        let url = env::var("OTTLA_TEST_REGISTRY").unwrap();
        let registry = Registry::new([("schema.registry.url".to_owned(), url)].into()).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let runtime = Runtime::open(runtime::Options {
            service_id: prefix.clone(),
            client: client("runtime"),
            registry: registry.clone(),
            clock: Arc::new(SystemClock),
            state_dir: directory.path().to_owned(),
            replication_factor: None,
            resources: Resources::default(),
        })
        .unwrap();
        let authority = Everyone { is_revoked: watch::Sender::new(false) };
        let properties = [
            ("auto.offset.reset", "earliest"),
            ("cache.max.bytes.buffering", "0"),
            ("ksql.output.topic.name.prefix", &prefix),
        ];
        let engine = Engine::start(Options {
            service_id: prefix.clone(),
            authority: Arc::new(authority.clone()),
            runtime: runtime.clone(),
            registry,
            clock: Arc::new(SystemClock),
            properties: BTreeMap::from(properties.map(|(key, value)| (key.into(), value.into()))),
            secret_keys: vec![key.into()],
            replication_factor: None,
            authorization_interval: Duration::from_secs(1),
            max_persistent_queries: 3,
            max_push_queries: 2,
            max_pull_queries: 2,
            max_ad_hoc_queries: 2,
            ad_hoc_limits: Default::default(),
        });
        Self { engine: engine.await.unwrap(), prefix, runtime, authority, _directory: directory }
    }

    pub(crate) async fn stop(self) {
        self.engine.shutdown().await;
        self.runtime.shutdown().await;
    }

    async fn session(&self) -> Session {
        self.engine.session(&CallerIdentity::user("alice")).await.unwrap()
    }

    async fn start_query(&self, text: &str) -> Result<Rows> {
        let text = text.replace('$', &self.prefix);
        self.session().await.query(&text, true).await.map_err(|failed| failed.error)
    }

    /// The last result of statements, the rows of a query, or the error, as one line.
    async fn run(&self, text: &str) -> String {
        let result = async {
            let last = text.rsplit("; ").next().unwrap_or(text);
            if ["SELECT", "PRINT"].iter().any(|keyword| last.starts_with(keyword)) {
                return read(self.start_query(text).await?).await;
            }
            let text = text.replace('$', &self.prefix).replace('@', "$");
            let executed = self.session().await.execute(&text).await.map_err(|it| it.error)?;
            Ok(executed.last().map(|it| summary(&it.outcome)).unwrap_or_default())
        };
        let result = timeout(DEADLINE, result).await.expect(text);
        result.unwrap_or_else(|error| format!("error: {error}")).replace(&self.prefix, "$")
    }

    /// Runs the statements of a script. A line that starts with `=` is the exact result of the one
    /// before, `!` is a part of its error, and `~` is a result that it reaches eventually.
    async fn check(&self, script: &str) {
        let mut lines = script.lines().map(str::trim).filter(|line| !line.is_empty()).peekable();
        while let Some(text) = lines.next() {
            let expectation = lines.next_if(|line| line.starts_with(['=', '!', '~']));
            let mut actual = self.run(text).await;
            match expectation.map(|line| (&line[..1], line[1..].trim())) {
                None => assert!(!actual.starts_with("error: "), "{text}\n{actual}"),
                Some(("=", expected)) => assert_eq!(actual, expected, "{text}"),
                Some(("!", part)) => {
                    assert!(
                        actual.starts_with("error: ") && actual.contains(part),
                        "{text}\n{actual}"
                    );
                }
                Some((_, expected)) => {
                    let reach = async {
                        while actual != expected {
                            sleep(Duration::from_millis(50)).await;
                            actual = self.run(text).await;
                        }
                    };
                    assert!(timeout(DEADLINE, reach).await.is_ok(), "{text}\n{actual}");
                }
            }
        }
    }
}

async fn read(mut rows: Rows) -> Result<String> {
    let mut texts = Vec::new();
    while let Some(Batch::Rows(batch)) = rows.batches.next().await.transpose()? {
        for row in batch {
            let mut text = if row.is_tombstone { b"-".to_vec() } else { Vec::new() };
            format::json::write_row(&mut text, &rows.columns, &row.values);
            texts.push(String::from_utf8(text).unwrap());
        }
    }
    Ok(texts.join(" "))
}

fn summary(outcome: &Outcome) -> String {
    let join = |parts: Vec<String>| parts.join(", ");
    match outcome {
        Outcome::Command(status) => status.message.clone(),
        Outcome::Sources(_, sources) => join(sources.iter().map(|it| it.name.clone()).collect()),
        Outcome::Description(described) => {
            let source = &described.source;
            let columns = source.columns().map(|it| format!("{} {}", it.name, it.sql_type));
            let formats = [&source.key_format, &source.value_format].map(|it| it.kind());
            format!("{} in {} as {formats:?}", join(columns.collect()), source.topic)
        }
        Outcome::Queries(queries) => {
            join(queries.iter().map(|it| format!("{} {:?}", it.id, it.status.state)).collect())
        }
        Outcome::Explanation(it) => {
            format!("{:?} {:?} {}", it.kind, it.sources, !it.plan.is_empty())
        }
        Outcome::Types(types) => join(types.keys().cloned().collect()),
        other => format!("{other:?}"),
    }
}

const ORDERS: &str = "CREATE STREAM orders (item STRING KEY, n INT) WITH (KAFKA_TOPIC='$orders', \
                      VALUE_FORMAT='JSON', PARTITIONS=1);";

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn assertions_wait_for_topics_and_schemas() {
    let server = Server::start().await;
    let create = ORDERS.replace("JSON", "AVRO");
    let waiting = "ASSERT TOPIC $orders WITH (PARTITIONS=1) TIMEOUT 2 MINUTES;
                   ASSERT SCHEMA SUBJECT '$orders-value' TIMEOUT 2 MINUTES;";
    tokio::join!(server.check(waiting), server.check(&create));
    let session = server.session().await;
    let (topic, avro) =
        (format!("{}orders", server.prefix), crate::model::Format::of(crate::model::Codec::Avro));
    let id = session
        .registry()
        .infer(&topic, format::Part::Value, &avro, false)
        .await
        .unwrap()
        .unwrap()
        .schema_id;
    let script = format!(
        "ASSERT NOT EXISTS TOPIC $other;
         ASSERT NOT EXISTS TOPIC $orders WITH (PARTITIONS=2) TIMEOUT 0 SECONDS;
         ! topic '$orders' exists
         ASSERT TOPIC $orders WITH (PARTITIONS=2) TIMEOUT 1 MILLISECOND;
         ! failed after 1 ms: topic '$orders' has PARTITIONS=1 and
         ASSERT TOPIC $orders WITH (FORMAT='AVRO');
         ! does not support the property FORMAT
         ASSERT SCHEMA ID {id}; ASSERT SCHEMA SUBJECT '$orders-value' ID {id};
         ASSERT NOT EXISTS SCHEMA ID 2147483647; ASSERT NOT EXISTS SCHEMA SUBJECT '$orders-key';
         ASSERT SCHEMA SUBJECT '$orders-key' ID {id} TIMEOUT 0 SECONDS;
         ! schema {id} of subject '$orders-key' does not exist"
    );
    server.check(&script).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn sources_are_declared_written_read_and_dropped() {
    let server = Server::start().await;
    assert_eq!(server.run(ORDERS).await, "Stream created");
    server
        .check(
            r#"
        CREATE STREAM orders (n INT) WITH (KAFKA_TOPIC='$orders', FORMAT='JSON');
        ! line 1:15: a stream named ORDERS already exists
        CREATE STREAM IF NOT EXISTS orders (n INT) WITH (KAFKA_TOPIC='$orders', FORMAT='JSON');
        = A stream named ORDERS already exists.
        CREATE STREAM a (n INT) WITH (KAFKA_TOPIC='$missing', FORMAT='JSON');
        ! add PARTITIONS
        CREATE STREAM a (`a b` INT) WITH (KAFKA_TOPIC='$orders', FORMAT='AVRO');
        ! may not start with a digit; rename the column or field
        CREATE STREAM a (n INT) WITH (KAFKA_TOPIC='$orders', FORMAT='JSON', PARTITIONS=2);
        ! exists with PARTITIONS=1, not 2
        DROP STREAM orders; SHOW STREAM;
        ! line 1:26
        INSERT INTO orders (item, n, ROWTIME) VALUES ('a', 1, 1000), ('b', 1 + 1, 2000);
        INSERT INTO orders VALUES ('c', 3), ('d', 'x');
        ! invalid value for N
        INSERT INTO orders (ROWOFFSET) VALUES (1);
        ! column ROWOFFSET is read-only
        ALTER STREAM orders ADD COLUMN note STRING;
        DEFINE note = 'new'; INSERT INTO orders (item, note) VALUES ('a', '@{note}');
        SELECT * FROM orders;
        = ["a",1,null] ["b",2,null] ["a",null,"new"]
        SELECT n, ROWTIME FROM orders EMIT CHANGES LIMIT 2;
        = [1,1000] [2,2000]
        SELECT item, COUNT(*) FROM orders GROUP BY item ORDER BY item;
        = ["a",2] ["b",1]
        PRINT '$orders' FROM BEGINNING LIMIT 1;
        = ["Key format: KAFKA_STRING"] ["Value format: JSON or KAFKA_STRING"] ["rowtime: 1970/01/01 00:00:01.000 Z, key: a, value: {\"N\":1}, partition: 0"]
        EXPLAIN SELECT * FROM orders;
        = Pull ["ORDERS"] true
        EXPLAIN SELECT COUNT(*) FROM orders;
        = AdHoc [] true

        CREATE SOURCE STREAM copy (n INT) WITH (KAFKA_TOPIC='$orders', VALUE_FORMAT='JSON');
        INSERT INTO copy VALUES (1);
        ! read-only SOURCE
        DROP STREAM orders DELETE TOPIC;
        ! COPY also uses it
        DROP TABLE copy;
        ! COPY is a stream, not a table
        DROP STREAM copy; DROP STREAM orders DELETE TOPIC; DROP STREAM IF EXISTS orders;
        = Source `ORDERS` does not exist.
        PRINT '$orders';
        ! does not exist

        CREATE TYPE place AS STRUCT<city STRING>; CREATE TABLE users (id INT PRIMARY KEY, home place) WITH (KAFKA_TOPIC='$users', FORMAT='AVRO', PARTITIONS=2);
        DROP TYPE place; SHOW TYPES;
        =
        INSERT INTO users (home) VALUES (STRUCT(city := 'Oslo'));
        ! the primary key ID of table USERS needs a value
        INSERT INTO users VALUES (7, STRUCT(city := 'Oslo'));
        CREATE TABLE inferred WITH (KAFKA_TOPIC='$users', FORMAT='AVRO'); DESCRIBE inferred;
        = ROWKEY INTEGER, HOME STRUCT<`CITY` STRING> in $users as [Avro, Avro]
        SELECT home->city FROM inferred WHERE rowkey = 7;
        = ["Oslo"]
        DROP TABLE inferred; DROP TABLE users DELETE TOPIC;
        CREATE STREAM inferred WITH (KAFKA_TOPIC='$users', VALUE_FORMAT='AVRO', PARTITIONS=1);
        ! the registry has no subject '$users-value'
        CREATE STREAM c (n INT) WITH (KAFKA_TOPIC='_ottla-sql-$-commands', FORMAT='JSON'); INSERT INTO c VALUES (1);
        ! belongs to the SQL service
        SHOW STREAMS;
        = C, KSQL_PROCESSING_LOG
        "#,
        )
        .await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn joins_wait_for_the_backlog_of_repartitioned_tables() {
    let server = Server::start().await;
    let rows = |count, row: fn(i32) -> String| Vec::from_iter((0..count).map(row)).join(",");
    let items = rows(600, |id| format!("(1, {id}, {})", id % 3));
    let makers = rows(3, |id| format!("(1, {id}, 'm{id}')"));
    let sales = rows(30, |id| format!("(2, {id}, {})", 599 - id));
    // A table with an Avro key is always repartitioned. The first join reads the stream directly.
    let script = format!(
        r#"
        CREATE TABLE items (id INT PRIMARY KEY, maker INT) WITH (KAFKA_TOPIC='$items', PARTITIONS=3, FORMAT='AVRO');
        CREATE TABLE makers (id INT PRIMARY KEY, name STRING) WITH (KAFKA_TOPIC='$makers', PARTITIONS=3, FORMAT='AVRO');
        CREATE STREAM sales (id INT KEY, item INT) WITH (KAFKA_TOPIC='$sales', PARTITIONS=3, FORMAT='JSON');
        INSERT INTO items (ROWTIME, id, maker) VALUES {items};
        INSERT INTO makers (ROWTIME, id, name) VALUES {makers};
        INSERT INTO sales (ROWTIME, id, item) VALUES {sales};
        CREATE TABLE sold AS SELECT name, COUNT(*) AS n FROM sales s JOIN items i ON s.id = i.id JOIN makers m ON i.maker = m.id GROUP BY name;
        SELECT * FROM sold WHERE name IN ('m0', 'm1', 'm2');
        ~ ["m0",10] ["m1",10] ["m2",10]
        "#
    );
    server.check(&script).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn persistent_queries_are_started_replaced_paused_and_terminated() {
    let server = Server::start().await;
    server.check(ORDERS).await;
    server
        .check(
            r#"
        INSERT INTO orders VALUES ('a', 1), ('b', 20), ('a', 30);
        CREATE STREAM totals AS SELECT item, SUM(n) FROM orders GROUP BY item;
        ! use CREATE TABLE
        CREATE TABLE totals AS SELECT item, SUM(n) AS total FROM orders GROUP BY item;
        = Created query with ID CTAS_TOTALS_2
        CREATE STREAM large WITH (VALUE_FORMAT='PROTOBUF') AS SELECT * FROM orders WHERE n > 10;
        = Created query with ID CSAS_LARGE_3
        INSERT INTO large SELECT item, CAST(n AS STRING) AS n FROM orders;
        ! its value columns are (N INTEGER), but the query's are (N STRING)
        INSERT INTO large WITH (QUERY_ID='negated') SELECT item, -n AS n FROM orders WHERE n = 1;
        = Created query with ID NEGATED
        CREATE STREAM more AS SELECT * FROM orders;
        ! already has 3 persistent queries
        DESCRIBE large;
        = ITEM STRING, N INTEGER in $LARGE as [Kafka, Protobuf]
        SELECT total FROM totals WHERE item = 'a';
        ~ [31]
        SELECT n FROM large ORDER BY n;
        ~ [-1] [20] [30]
        SELECT * FROM totals WHERE total < 10 EMIT CHANGES LIMIT 2;
        = ["a",1] -["a",null]
        EXPLAIN CTAS_TOTALS_2;
        = Persistent ["ORDERS"] true
        DROP STREAM orders;
        ! CSAS_LARGE_3, CTAS_TOTALS_2, NEGATED
        TERMINATE negated; PAUSE CTAS_TOTALS_2;
        CREATE OR REPLACE STREAM large WITH (VALUE_FORMAT='JSON') AS SELECT * FROM orders;
        ! its value format and wrapping cannot change
        CREATE OR REPLACE STREAM large WITH (VALUE_FORMAT='PROTOBUF') AS SELECT *, n * 2 AS twice FROM orders;
        = Created query with ID CSAS_LARGE_3
        INSERT INTO orders VALUES ('a', 2);
        SELECT n, twice FROM large WHERE twice IS NOT NULL;
        ~ [2,4]
        SHOW QUERIES;
        ~ CSAS_LARGE_3 Running, CTAS_TOTALS_2 Paused
        SELECT total FROM totals WHERE item = 'a';
        = [31]
        RESUME ALL;
        SELECT total FROM totals WHERE item = 'a';
        ~ [33]
        INSERT INTO large WITH (QUERY_ID='negated') SELECT item, -n AS n, 0 AS twice FROM orders WHERE n = 1;
        SELECT n FROM large WHERE twice = 0;
        ~ [-1]
        "#,
        )
        .await;
    let (topic, key) = (Resource::Topic(format!("{}TOTALS", server.prefix)), "cleanup.policy");
    let entries = client("test").describe_configs(&topic, Some(&[key.into()]), false).await;
    assert_eq!(entries.unwrap()[0].value.as_deref(), Some("compact"));
    server.check("DROP TABLE totals DELETE TOPIC; TERMINATE ALL;\n= 2 queries terminated.").await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn servers_agree_on_the_catalog_and_a_restart_replays_it() {
    let first = Server::start().await;
    let prefix = first.prefix.clone();
    let second = Server::join(prefix.clone(), "key").await;
    // Exactly one of two concurrent statements wins.
    let create = "CREATE TYPE t AS INT;";
    let results: [_; 2] = tokio::join!(first.run(create), second.run(create)).into();
    assert_eq!(results.iter().filter(|it| it.contains("already exists")).count(), 1, "{results:?}");
    second.check(ORDERS).await;
    first.check("CREATE STREAM typed AS SELECT item, CAST(n AS t) AS n FROM orders;").await;
    second.check("DROP TYPE t; DROP STREAM KSQL_PROCESSING_LOG;").await;
    tokio::join!(first.stop(), second.stop());

    let stranger = Server::join(prefix.clone(), "another key").await;
    stranger.check("SHOW QUERIES;\n~ CSAS_TYPED_3 Error").await;
    let queries = stranger.session().await.queries().await.unwrap();
    assert!(queries[0].status.failures[0].error.message.contains("is not signed"));
    stranger.stop().await;

    let restarted = Server::join(prefix, "key").await;
    let script = r#"
        SHOW STREAMS;
        = ORDERS, TYPED
        INSERT INTO orders VALUES ('a', 1);
        SELECT * FROM typed EMIT CHANGES LIMIT 1;
        = ["a",1]"#;
    restarted.check(script).await;
    restarted.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn transient_queries_are_limited_closed_and_revoked() {
    const PUSH: &str = "SELECT * FROM orders EMIT CHANGES;";
    let server = Server::start().await;
    server.check(ORDERS).await;
    let closed = server.start_query(PUSH).await.unwrap();
    let dropped = server.start_query("PRINT '$orders';").await.unwrap();
    assert_eq!((closed.kind, dropped.kind), (QueryKind::Push, QueryKind::Print));
    let rejected = server.start_query(PUSH).await.err().unwrap();
    assert_eq!(rejected.kind, ErrorKind::Retriable, "{rejected}");
    drop(dropped);
    assert_eq!(server.run("SHOW QUERIES;").await, format!("{} Running", closed.id));
    assert_eq!(server.run(&format!("TERMINATE {};", closed.id)).await, "Query terminated.");
    assert_eq!(read(closed).await, Ok(String::new()));

    let revoked = server.start_query(PUSH).await.unwrap();
    server.authority.is_revoked.send_replace(true);
    assert!(read(revoked).await.unwrap_err().message.contains("the user was deleted"));
    assert_eq!(server.run("SHOW QUERIES;").await, "");
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_query_id_is_used_again_after_another_server_terminated_it() {
    const INSERT: &str = "INSERT INTO copy WITH (QUERY_ID='q') SELECT UCASE(item), n FROM orders \
                          PARTITION BY UCASE(item);";
    let first = Server::start().await;
    let second = Server::join(first.prefix.clone(), "key").await;
    first.check(ORDERS).await;
    first.check(&ORDERS.replace("orders", "copy")).await;
    first.check(INSERT).await;
    second.check("TERMINATE q;").await;
    first.check(INSERT).await;
    first.check("INSERT INTO orders VALUES ('a', 1);\nSELECT * FROM copy;\n~ [\"A\",1]").await;
    first.check("TERMINATE q;").await;
    tokio::join!(first.stop(), second.stop());
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_small_request_cannot_expand_without_limit() {
    let server = Server::start().await;
    let padding = "x".repeat(400_000);
    let defines = format!("DEFINE a = '{padding}'; {}", "DEFINE b = '${a}';".repeat(3));
    let failed = server.session().await.execute(&defines).await.unwrap_err();
    assert!(failed.error.message.contains("with its variables substituted"));
    let query = format!("{defines} SELECT 1;");
    let failed = server.session().await.query(&query, true).await.err().unwrap();
    assert!(failed.error.message.contains("with its variables substituted"));

    let script = format!(
        "CREATE STREAM s (/* {padding} */ s BYTES) WITH (KAFKA_TOPIC='$s', FORMAT='KAFKA', \
             PARTITIONS=1);
         {}
         ! the results of the earlier statements exceed
         INSERT INTO s VALUES {};
         ! the rows take more than
         INSERT INTO s VALUES (TO_BYTES('a', 'utf8')); INSERT INTO s VALUES (TO_BYTES('b', 'utf8'));",
        "DESCRIBE s;".repeat(100),
        ["(TO_BYTES(LPAD('x', 500000, 'x'), 'utf8'))"; 40].join(", "),
    );
    server.check(&script).await;
    // PRINT decompresses one batch at a time.
    let mut printed = server.start_query("PRINT '$s' FROM BEGINNING;").await.unwrap();
    let Batch::Rows(lines) = printed.batches.next().await.unwrap().unwrap() else { panic!() };
    let text = format!("{lines:?}");
    assert!(text.contains("value: a,") && !text.contains("value: b,"), "{text}");
    server.stop().await;
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "needs a cluster with a registry"]
    async fn one_row_or_listing_cannot_expand_without_limit() {
        let server = Server::start().await;
        let columns = Vec::from_iter((0..17).map(|n| format!("c{n} STRING"))).join(", ");
        let padding = "x".repeat(1_000_000);
        for n in 0..34 {
            let with = "KAFKA_TOPIC='$s', VALUE_FORMAT='JSON', PARTITIONS=1";
            server
                .check(&format!("CREATE STREAM s{n} (/* {padding} */ {columns}) WITH ({with});"))
                .await;
        }
        let script = format!(
            "INSERT INTO s0 VALUES ({});
             ! the row takes more than
             DESCRIBE STREAMS;
             ! the listing exceeds
             DESCRIBE s0;
             SHOW STREAMS;",
            ["LPAD('x', 1000000, 'x')"; 17].join(", ")
        );
        server.check(&script).await;
        server.stop().await;
    }
}
