//! What persistent queries keep of their records, and what they report about those that they skip.

use bytes::Bytes;
use ottla_client::{
    ClientSecurity, Consumer, ConsumerConfig, Header, NewTopic, Partition, Producer,
    ProducerConfig, Record,
};
use ottla_schema::{
    client::{Definition, RegistryClient},
    format::Format as SchemaType,
    wire,
};

use super::*;

pub(super) fn header(name: &str, value: Option<&[u8]>) -> Header {
    Header { name: name.into(), value: value.map(Bytes::copy_from_slice) }
}

fn trace(id: &str) -> Vec<Header> {
    vec![header("traceparent", Some(id.as_bytes()))]
}

/// An empty key or value is null.
fn record(key: &str, value: &str, headers: Vec<Header>) -> Record {
    let bytes = |text: &str| (!text.is_empty()).then(|| Bytes::from(text.to_owned()));
    Record { key: bytes(key), value: bytes(value), headers, timestamp_ms: 1000 }
}

pub(super) fn registry() -> RegistryClient {
    let urls = [env::var("OTTLA_TEST_REGISTRY").unwrap().parse().unwrap()];
    RegistryClient::new(&urls, &ClientSecurity::default(), DEADLINE).unwrap()
}

impl Server {
    pub(super) async fn produce(
        &self,
        topic: &str,
        records: impl IntoIterator<Item = (i32, Record)>,
    ) {
        let producer = Producer::new(client("test"), ProducerConfig::default());
        let (topic, mut receipts) = (format!("{}{topic}", self.prefix), Vec::new());
        for (partition, record) in records {
            receipts.push(producer.send(&topic, Some(partition), record).await.unwrap());
        }
        for receipt in receipts {
            receipt.delivered().await.unwrap();
        }
    }

    /// At least `count` committed records of a topic with one partition.
    pub(super) async fn consume(&self, topic: &str, count: usize) -> Vec<Record> {
        let config = ConsumerConfig { read_committed: true, ..ConsumerConfig::default() };
        let mut consumer = Consumer::new(client("test"), config);
        consumer.assign([(Partition::new(format!("{}{topic}", self.prefix), 0), 0)]);
        let mut records = Vec::new();
        let read = async {
            while records.len() < count {
                let fetched = consumer.poll(Duration::from_millis(100)).await.unwrap();
                for it in fetched.iter().flat_map(|fetched| fetched.records().unwrap()) {
                    let (key, value, headers) = (it.key, it.value, it.headers);
                    records.push(Record { key, value, headers, timestamp_ms: it.timestamp_ms });
                }
            }
        };
        assert!(timeout(DEADLINE, read).await.is_ok(), "{topic} has only {records:?}");
        records
    }

    /// Waits until the only query has read `records`, and returns its count of errors.
    pub(super) async fn errors_after(&self, records: u64) -> u64 {
        let read = async {
            loop {
                let counters = self.session().await.queries().await.unwrap()[0].status.counters;
                if counters.consumed >= records {
                    return counters.rejected;
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(DEADLINE, read).await.unwrap()
    }

    pub(super) async fn register_in(
        &self,
        subject: &str,
        schema_type: SchemaType,
        schema: &str,
    ) -> i32 {
        let definition = Definition { schema_type, schema: schema.into(), ..Definition::default() };
        registry().register(&format!("{}{subject}", self.prefix), &definition, false).await.unwrap()
    }

    /// Creates a topic with a schema for its values.
    pub(super) async fn register(&self, topic: &str, schema_type: SchemaType, schema: &str) -> i32 {
        let id = self.register_in(&format!("{topic}-value"), schema_type, schema).await;
        let topic = format!("{}{topic}", self.prefix);
        let topic = NewTopic { name: topic, partitions: Some(1), ..NewTopic::default() };
        client("test").create_topic(&topic, false).await.unwrap();
        id
    }
}

const S: &str = "CREATE STREAM s (k STRING KEY, a STRING, b STRING) WITH (KAFKA_TOPIC='$s', \
                 VALUE_FORMAT='JSON', PARTITIONS=1);";

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_deletion_passes_through_a_stream_into_a_table() {
    let server = Server::start().await;
    server.check(S).await;
    let records = [("u1", r#"{"a":"x"}"#), ("u1", ""), ("u2", r#"{"a":"y"}"#)];
    server.produce("s", records.map(|(key, value)| (0, record(key, value, trace(key))))).await;
    let script = r#"
        CREATE STREAM o AS SELECT * FROM s;
        CREATE STREAM p AS SELECT UCASE(k), a FROM s PARTITION BY UCASE(k);
        CREATE TABLE t (k STRING PRIMARY KEY, a STRING) WITH (KAFKA_TOPIC='$O', VALUE_FORMAT='JSON');
        SELECT * FROM t;
        ~ ["u2","y"]"#;
    server.check(script).await;
    assert_eq!(server.consume("P", 3).await[1], record("U1", "", trace("u1")));
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn headers_pass_through_repartitioning_aggregations_and_joins() {
    let server = Server::start().await;
    server.check(S).await;
    server
        .check(&S.replace("STREAM s", "TABLE t").replace("KEY", "PRIMARY KEY").replace("$s", "$t"))
        .await;
    server.produce("t", [(0, record("x", r#"{"b":"z"}"#, trace("table")))]).await;
    let stale = header("__value_schema_id", Some(b"\0\0\0\0\x01"));
    let records = [trace("1"), Vec::new(), [trace("3"), vec![stale]].concat()];
    server.produce("s", records.map(|headers| (0, record("k", r#"{"a":"x"}"#, headers)))).await;
    let script = "
        CREATE TABLE counts AS SELECT a, COUNT(*) FROM s GROUP BY a;
        CREATE STREAM joined AS SELECT s.a, t.b FROM s JOIN t ON s.a = t.k;";
    server.check(script).await;
    for topic in ["COUNTS", "JOINED"] {
        let headers = server.consume(topic, 3).await.into_iter().map(|record| record.headers);
        assert_eq!(Vec::from_iter(headers), [trace("1"), Vec::new(), trace("3")], "{topic}");
    }
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_schema_id_header_stays_only_with_the_bytes_that_it_describes() {
    let server = Server::start().await;
    let script = "CREATE STREAM s (k BYTES KEY, v STRING) WITH (KAFKA_TOPIC='$s', FORMAT='KAFKA', \
                      PARTITIONS=1);
                  CREATE STREAM o AS SELECT k, UCASE(v) FROM s;";
    server.check(script).await;
    let headers = ["__key_schema_id", "__value_schema_id"].map(|name| header(name, Some(b"id")));
    server.produce("s", ["x", "Y"].map(|value| (0, record("k", value, headers.to_vec())))).await;
    let expected = [record("k", "X", headers[..1].to_vec()), record("k", "Y", headers.to_vec())];
    assert_eq!(server.consume("O", 2).await, expected);
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn large_records_with_headers_are_written_or_reported() {
    let server = Server::start().await;
    server.check(&S.replace("JSON", "DELIMITED")).await;
    let script = "CREATE STREAM o (k STRING KEY, a STRING, b STRING, c STRING) WITH \
                      (KAFKA_TOPIC='$o', VALUE_FORMAT='DELIMITED', PARTITIONS=1);";
    server.check(script).await;
    let change = ottla_client::ConfigChange::Set("max.message.bytes".into(), "1500000".into());
    let topic = Resource::Topic(format!("{}o", server.prefix));
    client("test").alter_configs(&topic, &[change], false).await.unwrap();
    server.check("INSERT INTO o SELECT k, a, a AS b, a AS c FROM s;").await;
    let (value, large) = ("x".repeat(400_000) + ",", "y".repeat(400_000));
    server.produce("s", [&*large, "small"].map(|id| (0, record("k", &value, trace(id))))).await;
    assert_eq!(server.consume("o", 1).await[0].headers, trace("small"));
    assert_eq!(server.errors_after(2).await, 1);
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_thousand_prices_are_written_back_to_a_float_field() {
    let avro = r#"{"type":"record","name":"P","fields":[{"name":"PRICE","type":"float"}]}"#;
    let protobuf = r#"syntax = "proto3"; message P { float PRICE = 1; }"#;
    for (format, schema_type, schema, start) in [
        ("AVRO", SchemaType::Avro, avro, &b""[..]),
        ("PROTOBUF", SchemaType::Protobuf, protobuf, b"\0\x0d"),
    ] {
        let server = Server::start().await;
        let id = server.register("p", schema_type, schema).await;
        server.register("Q", schema_type, schema).await;
        let records = Vec::from_iter((1000..2000_i16).map(|cents| {
            let price = (f32::from(cents) / 100.0).to_le_bytes();
            let value = Some(wire::join(id, &[start, &price].concat()).into());
            Record { value, timestamp_ms: 1, ..Record::default() }
        }));
        server.produce("p", records.iter().map(|record| (0, record.clone()))).await;
        let script = format!(
            "CREATE STREAM p WITH (KAFKA_TOPIC='$p', VALUE_FORMAT='{format}');
             CREATE STREAM q AS SELECT * FROM p;"
        );
        server.check(&script).await;
        assert_eq!(server.errors_after(1000).await, 0, "{format}");
        server
            .check(&format!("CREATE STREAM r WITH (VALUE_SCHEMA_ID={id}) AS SELECT * FROM p;"))
            .await;
        for topic in ["Q", "R"] {
            assert!(server.consume(topic, 1000).await == records, "{format} in {topic}");
        }
        server.stop().await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_query_skips_a_double_that_a_float_would_round() {
    let server = Server::start().await;
    let schema = r#"{"type":"record","name":"P","fields":[{"name":"D","type":"float"}]}"#;
    server.register("Q", SchemaType::Avro, schema).await;
    let script = "
        CREATE STREAM p (d DOUBLE) WITH (KAFKA_TOPIC='$p', VALUE_FORMAT='JSON', PARTITIONS=1);
        INSERT INTO p VALUES (0.1), (0.1234567890123), (0.5);
        CREATE STREAM q WITH (VALUE_FORMAT='AVRO') AS SELECT * FROM p;
        INSERT INTO q VALUES (0.1234567890123);
        ! more digits than a float holds";
    server.check(script).await;
    assert_eq!(server.errors_after(3).await, 1);
    let values = server.consume("Q", 2).await.into_iter().map(|it| it.value.unwrap().slice(5..));
    assert_eq!(Vec::from_iter(values), [0.1, 0.5].map(|it: f32| it.to_le_bytes().to_vec()));
    let entry = server.consume("ksql_processing_log", 1).await.remove(0).value.unwrap();
    assert!(
        String::from_utf8_lossy(&entry).contains("more digits than a float holds"),
        "{entry:?}"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster with a registry"]
async fn an_order_meets_the_customer_that_was_inserted_before_it() {
    for partitions in [1, 4] {
        let server = Server::start().await;
        let script = format!(
            "CREATE STREAM o (k STRING KEY, n INT) WITH (KAFKA_TOPIC='$o', VALUE_FORMAT='JSON', \
                 PARTITIONS={partitions});
             CREATE TABLE c (id STRING PRIMARY KEY, name STRING) WITH (KAFKA_TOPIC='$c', \
                 FORMAT='AVRO', PARTITIONS={partitions});
             CREATE STREAM j WITH (PARTITIONS=1) AS SELECT o.k, name FROM o LEFT JOIN c \
                 ON o.k = c.id;"
        );
        server.check(&script).await;
        for n in 0..=50 {
            let script = format!(
                "INSERT INTO c VALUES ('k{n}', 'name'); INSERT INTO o VALUES ('k{n}', {n});"
            );
            server.check(&script).await;
            // The others arrive while the query runs.
            if n == 0 {
                server.consume("J", 1).await;
            }
        }
        let results = server.consume("J", 51).await;
        let is_joined = |it: &&Record| it.value.as_ref().unwrap() == r#"{"NAME":"name"}"#;
        assert_eq!(results.iter().filter(is_joined).count(), 51, "{partitions} partitions");
        assert_eq!(server.errors_after(102).await, 0, "the join stopped waiting");
        server.stop().await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_table_reports_records_without_a_key() {
    let server = Server::start().await;
    // A table's own topic would be compacted, and so reject the records.
    server.check(&S.replace("STREAM s", "STREAM raw")).await;
    server.check(&S.replace("STREAM", "TABLE").replace("KEY", "PRIMARY KEY")).await;
    server.produce("s", (0..3).map(|_| (0, record("", r#"{"a":"x"}"#, Vec::new())))).await;
    server.check("CREATE TABLE o AS SELECT * FROM s;").await;
    assert_eq!(server.errors_after(3).await, 3);
    let entries = server.consume("ksql_processing_log", 3).await;
    let entry = String::from_utf8_lossy(entries[2].value.as_ref().unwrap());
    assert!(entry.contains("has no key") && entry.contains("partition 0, offset 2"), "{entry}");
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_join_reports_keys_in_unexpected_partitions() {
    let java = |key: &str| ottla_client::partition_for_key(key.as_bytes(), 4);
    // zlib's CRC-32 of k0 to k39, modulo 4.
    let partitions = b"3131202013131302023120203131023131202013";
    let librdkafka = |key: &str| i32::from(partitions[key[1..].parse::<usize>().unwrap()] - b'0');
    let keys = Vec::from_iter((0..40).map(|n| format!("k{n}")));
    let misplaced = keys.iter().filter(|key| java(key) != librdkafka(key)).count() as u64;
    assert!(misplaced > 20);
    // The column that the stream joins on, whether Java partitions the stream, and the errors.
    for (column, is_java, errors) in
        [("a", false, misplaced), ("k", true, misplaced), ("k", false, 0)]
    {
        let server = Server::start().await;
        let stream = S.replace("PARTITIONS=1", "PARTITIONS=4");
        let table = stream.replace("STREAM s", "TABLE t").replace("KEY", "PRIMARY KEY");
        server.check(&format!("{stream} {}", table.replace("$s", "$t"))).await;
        let row = |key: &str| record(key, &format!(r#"{{"a":"{key}"}}"#), Vec::new());
        server.produce("t", keys.iter().map(|key| (librdkafka(key), row(key)))).await;
        let join = format!("CREATE STREAM j AS SELECT t.k, s.b FROM s JOIN t ON s.{column} = t.k;");
        server.check(&join).await;
        server.errors_after(40).await;
        let partition = |key: &str| if is_java { java(key) } else { librdkafka(key) };
        server.produce("s", keys.iter().map(|key| (partition(key), row(key)))).await;
        assert_eq!(server.errors_after(80).await, errors, "{column}, {is_java}");
        if errors > 0 {
            let entry = server.consume("ksql_processing_log", 1).await.remove(0).value.unwrap();
            assert!(String::from_utf8_lossy(&entry).contains("murmur2"), "{entry:?}");
        }
        server.stop().await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn late_records_and_those_of_push_queries_are_counted_and_logged() {
    let server = Server::start().await;
    server.check(S).await;
    server.check("INSERT INTO s (ROWTIME, k) VALUES (5000, 'a'), (1, 'a'), (6000, 'a');").await;
    let query = "SELECT k, COUNT(*) FROM s WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS) \
                 GROUP BY k EMIT CHANGES;";
    let mut rows = server.start_query(query).await.unwrap();
    rows.batches.next().await.unwrap().unwrap();
    let entry = server.consume("ksql_processing_log", 1).await.remove(0).value.unwrap();
    assert!(String::from_utf8_lossy(&entry).contains("GRACE PERIOD"), "{entry:?}");
    assert_eq!(server.errors_after(0).await, 1);
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn protobufs_options_are_checked() {
    let server = Server::start().await;
    let create = "CREATE STREAM s (v INT) WITH (KAFKA_TOPIC='$s', PARTITIONS=1, VALUE_FORMAT";
    let script = format!(
        "{create}='JSON', VALUE_PROTOBUF_NULLABLE_REPRESENTATION='OPTIONAL');
         ! does not apply to the format JSON
         {create}='PROTOBUF', VALUE_PROTOBUF_NULLABLE_REPRESENTATION='NULL');
         ! must be OPTIONAL or WRAPPER
         {create}='PROTOBUF_NOSR', VALUE_SCHEMA_ID=1);
         ! does not apply to the format PROTOBUF_NOSR
         {create}='PROTOBUF_NOSR', WRAP_SINGLE_VALUE=FALSE);
         ! cannot be false for format PROTOBUF
         {create}='PROTOBUF_NOSR');
         ASSERT NOT EXISTS SCHEMA SUBJECT '$s-value';
         CREATE OR REPLACE STREAM s (v INT) WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='PROTOBUF');
         ! its value format and wrapping cannot change
         CREATE STREAM o WITH (VALUE_FORMAT='PROTOBUF') AS SELECT * FROM s;
         ASSERT SCHEMA SUBJECT '$O-value';"
    );
    server.check(&script).await;
    server.stop().await;
}
