//! A persistent query stops at records that it has lost, until a statement accepts the loss.

use ottla_client::{ConfigChange, NewTopic, OffsetSpec, Partition, Producer, ProducerConfig};

use super::*;

const QUERY: &str = "CTAS_T_2";

impl Server {
    /// Starts a query that has summed two orders.
    async fn with_sum(key: &str) -> Self {
        let server = Self::start().await;
        let script = format!(
            "{ORDERS}
             CREATE TABLE t AS SELECT {key} AS k, SUM(n) AS n FROM orders GROUP BY {key};
             INSERT INTO orders VALUES ('A', 1), ('A', 2);
             SELECT n FROM t;
             ~ [3]"
        );
        server.check(&script).await;
        server
    }

    /// Waits for the error that names a statement, and returns its causes and that statement.
    async fn gap(&self) -> [String; 2] {
        let find = async {
            loop {
                let status = self.session().await.queries().await.unwrap().remove(0).status;
                let last = status.failures.iter().max_by_key(|it| it.timestamp_ms);
                let message = last.map(|it| it.error.message.replace(&self.prefix, "$"));
                let parts = message.as_ref().and_then(|it| it.split_once(", run: "));
                if let Some(parts) = parts.filter(|_| status.state == runtime::QueryState::Error) {
                    return [parts.0, parts.1].map(str::to_owned);
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(DEADLINE, find).await.unwrap()
    }

    async fn internal_topic(&self, suffix: &str) -> String {
        let client = client("test");
        client.refresh_all().await.unwrap();
        let is_wanted = |it: &&Arc<str>| it.contains(&self.prefix) && it.ends_with(suffix);
        client.view().topics.keys().find(is_wanted).unwrap().to_string()
    }
}

async fn delete_below(topic: &str, offset: i64) {
    let deleted = client("test").delete_records(&[(Partition::new(topic, 0), offset)].into()).await;
    assert!(deleted.values().all(|it| it.is_ok()), "{deleted:?}");
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_query_stops_at_deleted_offsets_until_the_loss_is_accepted() {
    let server = Server::with_sum("item").await;
    let topic = format!("{}orders", server.prefix);
    let insert = "INSERT INTO orders VALUES ('A', 10), ('A', 20), ('A', 30), ('A', 400);";
    server.check(&format!("PAUSE {QUERY}; {insert}")).await;
    delete_below(&topic, 4).await;
    server.check("RESUME ALL;").await;
    let [causes, statement] = server.gap().await;
    assert!(causes.contains("offsets 2 to 3 of $orders-0 were deleted (2 in all)"), "{causes}");
    assert_eq!(statement, format!("RESUME `{QUERY}` ACCEPT LOSS OF 2 OFFSETS;"));

    // The statement does not accept a loss that has grown since.
    delete_below(&topic, 5).await;
    let script = format!(
        "{statement}
         ! ACCEPT LOSS OF 3 OFFSETS;
         SELECT n FROM t;
         = [3]
         RESUME {QUERY} ACCEPT LOSS OF 3 OFFSETS;
         = Query resumed.
         SELECT n FROM t;
         ~ [403]
         PAUSE {QUERY}; {insert}"
    );
    server.check(&script).await;

    // Nor does it accept a later one, also after a restart.
    let prefix = server.prefix.clone();
    server.stop().await;
    delete_below(&topic, 7).await;
    let server = Server::join(prefix, "key").await;
    server.check("RESUME ALL;").await;
    let [causes, statement] = server.gap().await;
    assert!(causes.contains("offsets 6 to 6 of"), "{causes}");
    server.check(&format!("{statement}\nSELECT n FROM t;\n~ [853]")).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_query_continues_in_a_recreated_source_once_that_is_accepted() {
    let server = Server::with_sum("item").await;
    let (client, name) = (client("test"), format!("{}orders", server.prefix));
    client.delete_topics(std::slice::from_ref(&name)).await.unwrap();
    let topic = NewTopic { name, partitions: Some(1), replication_factor: None, configs: vec![] };
    client.create_topic(&topic, false).await.unwrap();
    let [causes, statement] = server.gap().await;
    assert!(causes.contains("topic $orders was deleted and created again"), "{causes}");
    let script = format!(
        "INSERT INTO orders VALUES ('A', 10), ('A', 20), ('A', 30);
         RESUME {QUERY} ACCEPT LOSS OF 100 OFFSETS;
         ! ACCEPT LOSS OF TOPIC '$orders';
         {statement}
         SELECT n FROM t;
         ~ [63]"
    );
    server.check(&script).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_query_stops_at_gaps_in_its_internal_topics() {
    let server = Server::with_sum("UCASE(item)").await;
    server.check(&format!("PAUSE {QUERY};")).await;
    let changelog = server.internal_topic("-changelog").await;
    let repartition = server.internal_topic("-repartition").await;
    let policy = [ConfigChange::Set("cleanup.policy".into(), "compact,delete".into())];
    client("test")
        .alter_configs(&Resource::Topic(changelog.clone()), &policy, false)
        .await
        .unwrap();
    let producer = Producer::new(client("test"), ProducerConfig::default());
    let unread = producer.send(&repartition, Some(0), identity::record(b"key", b"value")).await;
    unread.unwrap().delivered().await.unwrap();
    for topic in [&changelog, &repartition] {
        let partition = Partition::new(&**topic, 0);
        let ends = client("test").list_offsets(&[(partition.clone(), OffsetSpec::Latest)]).await;
        delete_below(topic, ends.unwrap()[&partition].unwrap()).await;
    }
    // The new server has no local state.
    let prefix = server.prefix.clone();
    server.stop().await;
    let server = Server::join(prefix, "key").await;
    server.check("RESUME ALL;").await;
    let [causes, statement] = server.gap().await;
    assert!(
        causes.contains("-changelog-0 were") && causes.contains("-repartition-0 were"),
        "{causes}"
    );
    let script =
        format!("{statement} INSERT INTO orders VALUES ('A', 10);\nSELECT n FROM t;\n~ [10]");
    server.check(&script).await;
    server.stop().await;
}
