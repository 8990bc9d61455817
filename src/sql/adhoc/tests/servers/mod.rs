//! Queries topics of the cluster at `OTTLA_TEST_BOOTSTRAP`.

mod inference;

use std::{env, fmt::Write as _};

use bytes::Bytes;
use futures::TryStreamExt as _;
use ottla_client::{
    Header, NewTopic, Producer, ProducerConfig, Record, TransactionConfig, TransactionalProducer,
};
use ottla_core::security::random_bytes;

use super::Fixture;
use crate::adhoc::*;
use crate::{
    format::Encoder,
    model::{Event, Format, FormatKind, Source, SourceKind, Value},
};

fn fixture() -> Fixture {
    let mut fixture = Fixture::new(env::var("OTTLA_TEST_BOOTSTRAP").unwrap());
    let url = env::var("OTTLA_TEST_REGISTRY").unwrap();
    fixture.registry = Registry::new([("schema.registry.url".to_owned(), url)].into()).unwrap();
    fixture
}

/// An empty key or value is null.
fn record(key: &str, value: &str, timestamp_ms: i64) -> Record {
    let bytes = |text: &str| (!text.is_empty()).then(|| Bytes::from(text.to_owned()));
    Record { key: bytes(key), value: bytes(value), headers: Vec::new(), timestamp_ms }
}

impl Fixture {
    /// Creates a topic with three partitions.
    async fn topic(&self, records: impl IntoIterator<Item = (i32, Record)>) -> String {
        let name = format!("adhoc_{:x}", u64::from_le_bytes(random_bytes()));
        let configs = vec![("retention.ms".to_owned(), "-1".to_owned())];
        let topic = NewTopic { name, partitions: Some(3), replication_factor: None, configs };
        self.client.create_topic(&topic, false).await.unwrap();
        self.produce(&topic.name, records).await;
        topic.name
    }

    async fn produce(&self, topic: &str, records: impl IntoIterator<Item = (i32, Record)>) {
        let producer = Producer::new(self.client.clone(), ProducerConfig::default());
        let mut receipts = Vec::new();
        for (partition, record) in records {
            receipts.push(producer.send(topic, Some(partition), record).await.unwrap());
        }
        for receipt in receipts {
            receipt.delivered().await.unwrap();
        }
    }

    fn declare(
        &mut self,
        name: &str,
        kind: SourceKind,
        topic: &str,
        format: FormatKind,
    ) -> Arc<Source> {
        let of = |kind, is_unwrapped| Format { is_unwrapped, ..Format::of(kind) };
        let source = Arc::new(Source {
            name: name.to_owned(),
            kind,
            topic: topic.to_owned(),
            partitions: 3,
            keys: vec![Column::new("ID", SqlType::String)],
            values: vec![Column::new("N", SqlType::Integer)],
            headers: Vec::new(),
            key_format: of(FormatKind::Kafka, true),
            value_format: of(format, false),
            window: None,
            timestamp: None,
            is_read_only: false,
            statement: String::new(),
        });
        self.catalog.sources.insert(name.to_owned(), Arc::clone(&source));
        source
    }

    /// `@` in a query stands for `topic`.
    async fn check_on(&self, topic: &str, cases: &[(&str, &str)]) {
        let texts: Vec<_> = cases.iter().map(|case| case.0.replace('@', topic)).collect();
        self.check(&texts.iter().zip(cases).map(|(it, case)| (&**it, case.1)).collect::<Vec<_>>())
            .await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster and a Schema Registry"]
async fn a_topic_is_a_table_with_an_inferred_schema() {
    let mut fixture = fixture();
    let mut first = record("a", r#"{"id":"x","Amount":1,"at":{"City":"Rome"}}"#, 1000);
    first.headers.push(Header { name: "h".into(), value: Some("v".into()) });
    let second = record("b", r#"{"id":"y","Amount":2.5}"#, 2000);
    let json = fixture.topic([(0, first), (1, second), (1, record("b", "", 3000))]).await;
    let table = fixture.topic([(0, record("x", "7", 0)), (2, record("y", "8", 0))]).await;
    fixture.declare("USERS", SourceKind::Table, &table, FormatKind::Delimited);
    fixture.check_on(&json, &[
        (
            "SELECT * FROM @ ORDER BY rowtime",
            r#"ROWKEY,id,Amount,at ["a","x",1.0,{"City":"Rome"}] ["b","y",2.5,null] ["b",null,null,null]"#,
        ),
        ("SELECT AMOUNT, AT->city, `id` FROM `@` WHERE rowkey = 'a'", r#"Amount,City,id [1.0,"Rome","x"]"#),
        ("SELECT `AMOUNT` FROM @", "! line 3:12: No field named"),
        ("SELECT COUNT(*) n, MAX(ROWOFFSET) o FROM @", "N,O [3,1]"),
        (
            "SELECT rowheaders, ROWPARTITION, * EXCLUDE (at, amount) FROM @ WHERE ROWTIME < '1970-01-01T00:00:02'",
            r#"ROWHEADERS,ROWPARTITION,ROWKEY,id [[{"KEY":"h","VALUE":"dg=="}],0,"a","x"]"#,
        ),
        ("SELECT id, n FROM @ JOIN users USING (id) ORDER BY n", r#"id,N ["x",7] ["y",8]"#),
        (
            "SELECT * FROM users u JOIN users v ON u.id < v.id AND u.ROWOFFSET = v.ROWOFFSET",
            r#"U_ID,U_N,V_ID,V_N ["x",7,"y",8]"#,
        ),
        ("WITH @ AS (SELECT id FROM @ WHERE amount > 2) SELECT * FROM @", r#"id ["y"]"#),
        ("SELECT * FROM @_missing", "! line 3:19: no stream, table or topic is named"),
    ]).await;
    let query = format!("SELECT COUNT(*) n FROM {}", json.to_uppercase());
    assert_eq!(fixture.run(&query).await.unwrap(), "N [3]");

    let text = fixture.topic([(0, record("", "plain text", 0))]).await;
    fixture.check_on(&text, &[("SELECT * FROM @", r#"ROWVAL ["plain text"]"#)]).await;
    let binary = fixture.topic([(0, record("\0\0\0\x07", "\x01", 0))]).await;
    let cases = [("SELECT INT_FROM_BYTES(rowkey) k, rowval FROM @", r#"K,ROWVAL [7,"AQ=="]"#)];
    fixture.check_on(&binary, &cases).await;

    let avro = fixture.topic([]).await;
    fixture.check_on(&avro, &[("SELECT * FROM @", "ROWVAL")]).await;
    let source = fixture.declare("UNUSED", SourceKind::Stream, &avro, FormatKind::Avro);
    fixture.registry.register(&source, false).await.unwrap();
    let event =
        Event { key: vec!["k".into()], row: Some(vec![Value::Integer(5)]), ..Event::default() };
    let mut encoded = Vec::new();
    Encoder::new(source, &fixture.registry).unwrap().encode(&[event], &mut encoded).await.unwrap();
    fixture.produce(&avro, [(0, encoded.remove(0).unwrap())]).await;
    fixture.check_on(&avro, &[("SELECT * FROM @", r#"ROWKEY,N ["k",5]"#)]).await;
    assert_eq!(*fixture.rejected.lock(), []);
}

#[tokio::test]
#[ignore = "needs a cluster and a Schema Registry"]
async fn a_scan_reads_the_committed_records_at_its_start() {
    let mut fixture = fixture();
    let changes = [("a", "1"), ("b", "2"), ("a", "3"), ("b", ""), ("", "4"), ("b", "bad")];
    let topic = fixture.topic(changes.map(|(key, value)| (0, record(key, value, 0)))).await;
    fixture.declare("S", SourceKind::Stream, &topic, FormatKind::Delimited);
    fixture.declare("T", SourceKind::Table, &topic, FormatKind::Delimited);
    let config = TransactionConfig::new(&*topic);
    let mut producer = TransactionalProducer::init(fixture.client.clone(), config).await.unwrap();
    for value in ["100", "200"] {
        producer.begin().await.unwrap();
        producer.send(&topic, Some(0), record("c", value, 0)).await.unwrap();
        producer.flush().await.unwrap();
        if value == "100" {
            producer.abort().await.unwrap();
        }
    }
    fixture.check(&[("SELECT n FROM s ORDER BY n", "N [1] [2] [3] [4]")]).await;
    let origins: Vec<_> = fixture.rejected.lock().drain(..).map(|it| it.origin.unwrap()).collect();
    assert_eq!(origins, [(topic.clone(), 0, 5)]);
    fixture
        .check(&[
            ("SELECT * FROM t", r#"ID,N ["a",3]"#),
            // The bound must not hide the records that replace the first two.
            ("SELECT * FROM t WHERE ROWOFFSET < 2", "ID,N"),
            ("SELECT n FROM t WHERE ROWOFFSET >= 2 LIMIT 1", "N [3]"),
        ])
        .await;

    let started = fixture.start("SELECT n FROM s WHERE n > 3").await.unwrap();
    producer.commit().await.unwrap();
    assert_eq!(started.rows.try_concat().await.unwrap(), [[Value::Integer(4)]]);
}

/// Each undecodable record that a scan reads is reported, which shows what it skipped.
#[tokio::test]
#[ignore = "needs a cluster and a Schema Registry"]
async fn filters_and_limits_are_pushed_down() {
    let mut fixture = fixture();
    // Offset 4 is out of order.
    let time = |offset: i64| if offset == 4 { 5 } else { offset * 10 };
    let records = (0..3).flat_map(|it| (0..6).map(move |at| (it, record("k", "bad", time(at)))));
    let topic = fixture.topic(records).await;
    fixture.declare("S", SourceKind::Stream, &topic, FormatKind::Delimited);
    for (filter, expected) in [
        ("ROWPARTITION = 1 AND ROWOFFSET BETWEEN 2 AND 3", "1:2 1:3 "),
        ("ROWPARTITION IN (0, 2, 7, 8, 9) AND 5 <= ROWOFFSET", "0:5 2:5 "),
        ("ROWPARTITION > 1 AND (ROWOFFSET = 0 OR ROWOFFSET > 4) AND n > 0", "2:0 2:5 "),
        ("ROWPARTITION < 1 AND ROWTIME >= 30", "0:3 0:5 "),
        ("ROWPARTITION = 0 AND ROWTIME < 10", "0:0 0:4 "),
        ("ROWPARTITION = 0 AND (ROWOFFSET = 0 OR n = 1) AND ROWOFFSET < 2", "0:0 0:1 "),
        ("ROWTIME > UNIX_TIMESTAMP() - 1000", ""),
        ("ROWOFFSET > 9223372036854775807 OR ROWOFFSET < -1", ""),
    ] {
        assert_eq!(fixture.run(&format!("SELECT n FROM s WHERE {filter}")).await.unwrap(), "N");
        let mut read: Vec<_> =
            fixture.rejected.lock().drain(..).filter_map(|it| it.origin).collect();
        read.sort();
        let mut actual = String::new();
        read.iter().for_each(|(_, partition, at)| write!(actual, "{partition}:{at} ").unwrap());
        assert_eq!(actual, expected, "{filter}");
    }
    let plan = fixture.run("EXPLAIN SELECT n FROM s WHERE ROWOFFSET > 1").await.unwrap();
    assert!(plan.starts_with("PLAN_TYPE,PLAN ") && plan.contains("partial_filters"), "{plan}");

    let topic = fixture.topic(["1", "2", "bad"].map(|value| (0, record("k", value, 0)))).await;
    fixture.declare("S", SourceKind::Stream, &topic, FormatKind::Delimited);
    assert_eq!(fixture.run("SELECT n FROM s LIMIT 2").await.unwrap(), "N [1] [2]");
    assert_eq!(*fixture.rejected.lock(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a cluster and a Schema Registry"]
async fn a_large_scan_is_exact_bounded_and_cancellable() {
    let mut fixture = fixture();
    let padding = "x".repeat(400);
    let value = |n| format!(r#"{{"n":{n},"padding":"{padding}"}}"#);
    let records = (0..9000).map(|n| (n % 3, record(&n.to_string(), &value(n), 0)));
    let topic = fixture.topic(records).await;
    fixture.declare("T", SourceKind::Table, &topic, FormatKind::Json);
    fixture
        .check_on(
            &topic,
            &[
                (
                    "SELECT n % 2 r, COUNT(*) c, SUM(n) s FROM @ GROUP BY 1 ORDER BY 1",
                    "R,C,S [0,4500,20245500] [1,4500,20250000]",
                ),
                ("SELECT COUNT(*) c FROM t", "C [9000]"),
            ],
        )
        .await;

    let endless = "SELECT n FROM t, range(9000000000000) WHERE value % 2 = 0";
    let mut rows = fixture.start(endless).await.unwrap().rows;
    rows.next().await.unwrap().unwrap();
    drop(rows);
    // Each scan holds the callback until its task ends.
    while Arc::strong_count(&fixture.rejected) > 1 {
        tokio::task::yield_now().await;
    }

    fixture.limits.memory_bytes = 100_000;
    fixture.check(&[("SELECT COUNT(*) FROM t", "! exceeds its memory limit")]).await;
}

/// More scans than the server keeps consumers for, each of which needs several fetches.
#[tokio::test]
#[ignore = "needs a cluster and a Schema Registry"]
async fn many_scans_share_the_servers_consumers() {
    let mut fixture = fixture();
    let padding = "x".repeat(100_000);
    let value = |n| format!(r#"{{"n":{n},"padding":"{padding}"}}"#);
    let topic = fixture.topic((0..75).map(|n| (n % 3, record("k", &value(n), 0)))).await;
    fixture.declare("S", SourceKind::Stream, &topic, FormatKind::Json);
    let scans = ["SELECT n FROM s"; 5].join(" UNION ALL ");
    let query = format!("SELECT COUNT(*) c, SUM(n) s FROM ({scans})");
    fixture.check(&[(&query, "C,S [375,13875]")]).await;
}
