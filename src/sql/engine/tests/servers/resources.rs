//! The groups and topics of queries after conflicts, failures and late clean-ups.

use std::collections::BTreeSet;

use ottla_client::NewTopic;

use super::*;
use crate::engine::{reconciler, topics};
use crate::{model::Codec, runtime::Incarnation};

const COPY: &str = "CREATE STREAM copy (item STRING KEY, n INT) WITH (KAFKA_TOPIC='$copy', \
                    VALUE_FORMAT='JSON', PARTITIONS=1);";

/// A join of two new streams, whose changelog has as many partitions as they do.
async fn insert(server: &Server, name: &str, partitions: i32, with: &str) -> String {
    for side in ["l", "r"] {
        let create = ORDERS.replace("orders", &format!("{name}_{side}"));
        server.check(&create.replace("PARTITIONS=1", &format!("PARTITIONS={partitions}"))).await;
    }
    format!(
        "INSERT INTO copy {with} SELECT l.item, r.n FROM {name}_l l JOIN {name}_r r WITHIN 1 HOUR \
         ON l.item = r.item;"
    )
}

impl Server {
    /// The groups and internal topics that the cluster has.
    async fn resources(&self) -> BTreeSet<String> {
        let client = client("test");
        let groups = client.list_groups().await.unwrap().into_iter().map(|it| it.group);
        let topics = topics::describe(&client, None).await.unwrap().into_keys();
        groups.chain(topics).filter(|name| name.starts_with(&self.runtime.prefix())).collect()
    }

    /// Waits until the cluster has the groups and internal topics of the queries, and no others.
    async fn expect_no_leftovers(&self) -> BTreeSet<String> {
        let (shared, mut expected) = (&self.engine.shared, BTreeSet::new());
        for (id, query) in &shared.commands.latest().await.unwrap().queries {
            let (definition, start) = (&query.definition, &query.definition.start);
            let planned = reconciler::plan(shared, definition, &query.owner, true).unwrap();
            expected.insert(self.runtime.group(id, start.incarnation));
            expected.extend(self.runtime.internal_topics(&planned, start));
        }
        let reach = async {
            while self.resources().await != expected {
                sleep(Duration::from_millis(20)).await;
            }
        };
        if timeout(DEADLINE, reach).await.is_err() {
            assert_eq!(self.resources().await, expected);
        }
        expected
    }
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_failed_statement_leaves_no_topic_and_no_schema() {
    let server = Server::start().await;
    server.check(ORDERS).await;
    let script = r#"
        CREATE STREAM a WITH (KAFKA_TOPIC='$a', VALUE_FORMAT='AVRO', PARTITIONS=1);
        ! the registry has no subject '$a-value'
        PRINT '$a';
        ! does not exist
        SET 'replication.factor'='99'; CREATE TABLE b WITH (VALUE_FORMAT='AVRO') AS SELECT n, COUNT(*) FROM orders GROUP BY n;
        ! cannot create an internal topic
        PRINT '$B';
        ! does not exist
        CREATE STREAM b WITH (KAFKA_TOPIC='$B', VALUE_FORMAT='AVRO', PARTITIONS=1);
        ! the registry has no subject '$B-value'"#;
    server.check(script).await;

    // The subject exists before its topic, and the sink's value is incompatible with it.
    let state = server.engine.shared.commands.state();
    let mut other = crate::model::Source::clone(&state.catalog.sources["ORDERS"]);
    (other.topic, other.value_format.codec) = (format!("{}C", server.prefix), Codec::Avro);
    server.engine.shared.options.registry.register(&other, false).await.unwrap();
    let script = r#"
        CREATE STREAM c WITH (FORMAT='AVRO') AS SELECT item, ARRAY[n] AS n FROM orders;
        ! cannot register a schema in subject $C-value
        PRINT '$C';
        ! does not exist
        CREATE TABLE c WITH (KAFKA_TOPIC='$C', FORMAT='AVRO', PARTITIONS=1);
        ! the registry has no subject '$C-key'"#;
    server.check(script).await;
    server.expect_no_leftovers().await;
    server.stop().await;
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "needs a cluster with a registry"]
    async fn concurrent_statements_all_succeed_with_their_own_resources() {
        let first = Server::start().await;
        let second = Server::join(first.prefix.clone(), "key").await;
        first.check(COPY).await;
        let (a, b) = (insert(&first, "a", 1, "").await, insert(&first, "b", 2, "").await);
        tokio::join!(first.check(&a), second.check(&b));
        assert_eq!(first.expect_no_leftovers().await.len(), 4);
        let state = first.engine.shared.commands.state();
        for (id, query) in &state.queries {
            let group = first.runtime.group(id, query.definition.start.incarnation);
            let offsets = client("test").committed_stable(&group, None).await.unwrap();
            let committed = BTreeSet::from_iter(offsets.keys().map(|it| &*it.topic));
            let sources = query.definition.sources.iter().map(|source| source.topic.as_str());
            assert_eq!(committed, sources.collect(), "{id}");
        }
        let script = r#"
            INSERT INTO a_l VALUES ('a', 0); INSERT INTO a_r VALUES ('a', 1);
            INSERT INTO b_l VALUES ('b', 0); INSERT INTO b_r VALUES ('b', 2);
            SELECT * FROM copy ORDER BY n;
            ~ ["a",1] ["b",2]
            TERMINATE ALL;"#;
        first.check(script).await;

        let count = |name, from| {
            format!("CREATE TABLE {name} AS SELECT n, COUNT(*) FROM {from} GROUP BY n;")
        };
        let (x, y) = (count("x", "a_r"), count("y", "b_r"));
        tokio::join!(first.check(&x), second.check(&y));
        assert_eq!(first.expect_no_leftovers().await.len(), 6);
        let script = "SELECT * FROM x;\n~ [1,1]\nSELECT * FROM y;\n~ [2,1]\nTERMINATE ALL;";
        second.check(script).await;

        // Only one of two statements can have an ID, and the other leaves its resources alone.
        let [a, b] = [a, b].map(|text| text.replace("copy", "copy WITH (QUERY_ID='q')"));
        let results: [_; 2] = tokio::join!(first.run(&a), second.run(&b)).into();
        let rejected = results.iter().filter(|it| it.contains("query Q already exists"));
        assert_eq!(rejected.count(), 1, "{results:?}");
        assert_eq!(first.expect_no_leftovers().await.len(), 2);
        first.check("SELECT COUNT(*) FROM copy;\n~ [3]\nTERMINATE q;").await;
        first.expect_no_leftovers().await;
        tokio::join!(first.stop(), second.stop());
    }

    #[tokio::test]
    #[ignore = "needs a cluster with a registry"]
    async fn a_late_clean_up_spares_a_query_with_the_same_id() {
        let server = Server::start().await;
        server.check(COPY).await;
        let insert = insert(&server, "a", 1, "WITH (QUERY_ID='q')").await;
        server.check(&insert).await;
        let first = server.expect_no_leftovers().await;
        // The slow server has missed the TERMINATE, and the first query's resources still exist.
        let slow = Server::join(server.prefix.clone(), "key").await;
        slow.engine.shutdown().await;
        let is_running = || slow.runtime.status("Q").is_some_and(|it| !it.tasks.is_empty());
        server.runtime.shutdown().await;
        let running = async {
            while !is_running() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(DEADLINE, running).await.unwrap();
        server.check(&format!("TERMINATE q; {insert}")).await;
        // Now nothing keeps the second query's group from being deleted.
        server.runtime.shutdown().await;
        assert!(server.resources().await.is_superset(&first));
        slow.runtime.terminate("Q").await;
        assert!(server.expect_no_leftovers().await.is_disjoint(&first));

        // A start deletes the topics of an interrupted statement, once it can no longer be written.
        let state = server.engine.shared.commands.state();
        let query = &state.queries["Q"];
        let planned =
            reconciler::plan(&server.engine.shared, &query.definition, &query.owner, true);
        let interrupted = Incarnation::new(state.next_sequence - 1, true);
        server.runtime.prepare(&planned.unwrap(), interrupted).await.unwrap();
        let pending = format!("{}Q-{}-00000001-0-changelog", server.runtime.prefix(), u32::MAX);
        let topic = NewTopic { name: pending.clone(), ..NewTopic::default() };
        client("test").create_topic(&topic, false).await.unwrap();
        let before = server.resources().await.len();
        let restarted = Server::join(server.prefix.clone(), "key").await;
        let swept = async {
            while server.resources().await.len() == before {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(DEADLINE, swept).await.unwrap();
        assert!(
            client("test")
                .delete_topics(&[pending])
                .await
                .unwrap()
                .into_iter()
                .all(|(_, it)| it.is_ok())
        );
        restarted.expect_no_leftovers().await;
        let script = r#"
            INSERT INTO a_l VALUES ('a', 0); INSERT INTO a_r VALUES ('a', 1);
            SELECT * FROM copy;
            ~ ["a",1]"#;
        restarted.check(script).await;
        tokio::join!(server.stop(), slow.stop(), restarted.stop());
    }
}
