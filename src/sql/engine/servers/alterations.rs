//! What queries report about the records that they change.

use bytes::Bytes;
use kafka_protocol::messages::{
    MetadataRequest, ProduceRequest, TopicName,
    metadata_request::MetadataRequestTopic,
    produce_request::{PartitionProduceData, TopicProduceData},
};
use ottla_client::{Lane, Record, Target};
use ottla_core::protocol::batch::{BatchBuilder, BatchOptions, NewRecord};
use ottla_schema::{format::Format as SchemaType, wire};

use super::*;

fn record(key: &[u8], value: &[u8]) -> (i32, Record) {
    let [key, value] = [key, value].map(|it| Some(Bytes::copy_from_slice(it)));
    (0, Record { key, value, timestamp_ms: 1, ..Record::default() })
}

impl Server {
    /// The rows of a query that ends, and the warning that its client receives.
    async fn rows_and_warning(&self, text: &str) -> [String; 2] {
        let mut session = self.session().await;
        let rows = session.query(text, true).await.map_err(|failed| failed.error).unwrap();
        let rows = timeout(DEADLINE, read(rows)).await.unwrap().unwrap();
        let warning = session.take_skipped().summary(true).unwrap_or_default();
        [rows, warning.replace(&self.prefix, "$")]
    }

    /// Waits until the only query has read `records`, and returns its counts of errors.
    async fn counts_after(&self, records: u64) -> runtime::Errors {
        self.errors_after(records).await;
        let id = self.session().await.queries().await.unwrap().remove(0).id;
        self.runtime.statistics(&id).unwrap().errors
    }

    /// A producer cannot write a header whose name is not text.
    async fn produce_header_names(&self, topic: &str, names: &[&[u8]]) {
        let (client, name) = (client("test"), TopicName(format!("{}{topic}", self.prefix).into()));
        let topic = MetadataRequestTopic::default().with_name(Some(name.clone()));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        let metadata = client.call(Target::Any, Lane::GENERAL, &request).await.unwrap();
        let topic = &metadata.topics[0];
        let mut batch = BatchBuilder::new(BatchOptions::default());
        for name in names {
            let headers = &[(*name, None), (*name, None)];
            batch.push(&NewRecord { value: Some(b"v"), headers, ..NewRecord::default() });
        }
        let records = Some(batch.build().unwrap().bytes().clone());
        let data = TopicProduceData::default()
            .with_name(name)
            .with_topic_id(topic.topic_id)
            .with_partition_data(vec![PartitionProduceData::default().with_records(records)]);
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(60_000)
            .with_topic_data(vec![data]);
        let leader = Target::Node(topic.partitions[0].leader_id.0);
        let response = client.call(leader, Lane::GENERAL, &request).await.unwrap();
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    }
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn push_and_pull_queries_tell_their_client_what_they_skip() {
    let server = Server::start().await;
    let script = "
        CREATE STREAM s (k STRING KEY, n INT) WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='DELIMITED', PARTITIONS=1);
        CREATE TABLE t (k STRING PRIMARY KEY, n INT) WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='DELIMITED');";
    server.check(script).await;
    server.produce("s", [record(b"a", b"1"), record(b"b", b"0")]).await;
    assert_eq!(server.rows_and_warning("SELECT n FROM s;").await, ["[1] [0]", ""]);
    server.produce("s", [record(b"a", b"x"), record(b"a", b"y"), record(b"c", b"2")]).await;
    let skipped = "skipped 2 records: 2 like the one at offset 2 of $s-0 (cannot read the value";
    // The second query on the table reads the copy that the first has loaded.
    for (query, expected) in [
        ("SELECT n FROM s;", "[1] [0] [2]"),
        ("SELECT n FROM s EMIT CHANGES LIMIT 3;", "[1] [0] [2]"),
        ("SELECT n FROM t;", "[1] [0] [2]"),
        ("SELECT n FROM t WHERE k = 'a';", "[1]"),
    ] {
        let [rows, warning] = server.rows_and_warning(query).await;
        assert!(rows == expected && warning.starts_with(skipped), "{query}: {rows}; {warning}");
    }
    let [rows, warning] = server.rows_and_warning("SELECT k FROM t WHERE 1 / n = 1;").await;
    assert_eq!(rows, r#"["a"]"#);
    assert!(warning.starts_with("skipped or altered 3 records: 2 like"), "{warning}");
    assert!(warning.ends_with("division by zero)"), "{warning}");
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn invalid_utf8_in_a_key_a_value_or_a_header_name_is_counted() {
    let server = Server::start().await;
    let script = "
        CREATE STREAM s (k STRING KEY, v STRING, h ARRAY<STRUCT<key STRING, value BYTES>> HEADERS) \
            WITH (KAFKA_TOPIC='$s', FORMAT='KAFKA', PARTITIONS=1);
        CREATE STREAM o AS SELECT k, LEN(k + v) FROM s;";
    server.check(script).await;
    let valid = "\u{fffd}".as_bytes();
    server.produce("s", [record(valid, valid), record(b"\x80", b"v"), record(b"k", b"\xff")]).await;
    server.produce_header_names("s", &[valid, b"a\xff"]).await;
    let errors = server.counts_after(5).await;
    assert_eq!((errors.altered, errors.all.records), (3, 3));
    let [_, warning] = server.rows_and_warning("SELECT * FROM s;").await;
    assert!(warning.starts_with("skipped or altered 3 records"), "{warning}");
    for (offset, place) in [(1, "key"), (2, "value"), (4, "name of a header")] {
        let cause = format!("at offset {offset} of $s-0 (replaced invalid UTF-8 in the {place}");
        assert!(warning.contains(&cause), "{warning}");
    }
    // An ad-hoc query counts only what it uses, and the topic's own columns become `BYTES`.
    for (query, expected) in [
        ("SELECT * FROM s ORDER BY k;", "skipped or altered 3 records"),
        ("SELECT a.v FROM s a CROSS JOIN s b ORDER BY b.v;", "skipped or altered 1 record"),
        ("SELECT ROWHEADERS FROM `$s`;", "skipped or altered 1 record"),
        ("SELECT ROWKEY, ROWVAL FROM `$s`;", ""),
        ("SELECT COUNT(*) FROM s;", ""),
    ] {
        let [_, warning] = server.rows_and_warning(&query.replace('$', &server.prefix)).await;
        assert_eq!(warning.split(':').next(), Some(expected), "{query}: {warning}");
    }
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_large_unsigned_integer_is_exact_or_counted() {
    let server = Server::start().await;
    let schema = r#"syntax = "proto3"; message M { uint64 u = 1; fixed64 f = 2; int64 n = 3; }"#;
    let id = server.register("s", SchemaType::Protobuf, schema).await;
    let varint = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
    let fields = [(0x08, &varint[..]), (0x11, &varint[..8]), (0x18, varint)];
    let payloads = fields.map(|(tag, bytes)| wire::join(id, &[&[0, tag][..], bytes].concat()));
    server.produce("s", payloads.iter().map(|value| record(b"k", value))).await;
    let script = r#"
        CREATE STREAM s WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='PROTOBUF');
        CREATE STREAM exact (u DECIMAL(20, 0), f STRING) WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='PROTOBUF');
        SELECT * FROM exact;
        = [18446744073709551615,"0"] [0,"18446744073709551615"] [0,"0"]"#;
    server.check(script).await;
    let [rows, warning] = server.rows_and_warning("SELECT * FROM s;").await;
    assert_eq!(rows, "[-1,0,0] [0,-1,0] [0,0,-1]");
    assert!(warning.contains(" 2 records: ") && warning.contains("DECIMAL(20, 0)"), "{warning}");
    assert_eq!(server.rows_and_warning("SELECT * FROM exact;").await[1], "");
    for table in ["s".to_owned(), format!("`{}s`", server.prefix)] {
        let [_, warning] = server.rows_and_warning(&format!("SELECT MIN(u) FROM {table};")).await;
        assert!(warning.contains(" 1 record: ") && warning.contains("unsigned"), "{warning}");
    }
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_protobuf_time_that_loses_digits_is_counted() {
    let server = Server::start().await;
    let schema = r#"syntax = "proto3";
        import "google/protobuf/timestamp.proto"; import "google/type/timeofday.proto";
        message M { google.protobuf.Timestamp t = 1; repeated google.type.TimeOfDay d = 2;
          map<string, google.protobuf.Timestamp> m = 3; oneof o { google.protobuf.Timestamp x = 9; } }"#;
    let id = server.register("s", SchemaType::Protobuf, schema).await;
    // The first has exactly one millisecond, and each other one a nanosecond.
    let messages: [&[u8]; 5] = [
        b"\x0a\x04\x10\xc0\x84\x3d",
        b"\x0a\x02\x10\x01",
        b"\x12\x00\x12\x02\x20\x01",
        b"\x1a\x04\x12\x02\x10\x01",
        b"\x4a\x02\x10\x01",
    ];
    let script = "CREATE STREAM s WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='PROTOBUF');
        CREATE STREAM n (t TIMESTAMP, d ARRAY<TIME>, m MAP<STRING, TIMESTAMP>) \
            WITH (KAFKA_TOPIC='$n', VALUE_FORMAT='PROTOBUF_NOSR', PARTITIONS=1);";
    let framed = messages.map(|message| wire::join(id, &[&[0][..], message].concat()));
    server.produce("s", framed.iter().map(|value| record(b"k", value))).await;
    server.check(script).await;
    server.produce("n", messages.map(|value| record(b"k", value))).await;
    for (query, count) in
        [("* FROM s", 4), ("* FROM n", 3), ("MAX(t) FROM s", 1), ("MAX(t) FROM n", 1)]
    {
        let [_, warning] = server.rows_and_warning(&format!("SELECT {query};")).await;
        let is_counted = warning.starts_with(&format!("skipped or altered {count} record"));
        assert!(is_counted && warning.contains("below a millisecond"), "{query}: {warning}");
    }
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn an_untyped_json_value_that_loses_its_type_is_counted() {
    let server = Server::start().await;
    let schema = r#"{"type":"object","properties":{"x":{}}}"#;
    let id = server.register("s", SchemaType::Json, schema).await;
    let values = [r#""1""#, "[1]", "null", "-1.5", "true", r#""[1]""#];
    let values = values.map(|value| wire::join(id, format!(r#"{{"x":{value}}}"#).as_bytes()));
    server.produce("s", values.iter().map(|value| record(b"k", value))).await;
    let script = "CREATE STREAM s WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='JSON_SR');
        CREATE STREAM o WITH (VALUE_FORMAT='JSON') AS SELECT x FROM s;";
    server.check(script).await;
    // The other format also turns the array into a string.
    let errors = server.counts_after(6).await;
    assert_eq!((errors.altered, errors.all.records), (4, 4));
    let [_, warning] = server.rows_and_warning("SELECT MAX(x) FROM s;").await;
    assert!(
        warning.contains("3 like the one at offset 3 of $s-0 (lost the JSON type"),
        "{warning}"
    );
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_null_that_a_foreign_protobuf_schema_cannot_hold_is_counted() {
    let server = Server::start().await;
    let schema = r#"syntax = "proto3"; message M { int32 A = 1; optional int32 B = 2; N R = 3;
        message N { string C = 1; } }"#;
    let id = server.register("o", SchemaType::Protobuf, schema).await;
    // Only the last three rows lose a null.
    let script = format!(
        "CREATE STREAM s (a INT, b INT, r STRUCT<c STRING>) \
             WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='JSON', PARTITIONS=1);
         INSERT INTO s (a, b, r) VALUES (0, NULL, NULL), (1, NULL, STRUCT(c := '')), \
             (NULL, 1, NULL), (NULL, NULL, NULL), (1, 1, STRUCT(c := CAST(NULL AS STRING)));
         CREATE STREAM p WITH (VALUE_FORMAT='PROTOBUF', VALUE_SCHEMA_ID={id}) AS SELECT * FROM s;"
    );
    server.check(&script).await;
    let errors = server.counts_after(5).await;
    assert_eq!((errors.altered, errors.all.records), (3, 3));
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn skipped_records_are_an_error_only_on_request() {
    let server = Server::start().await;
    for (set, expected) in [("", false), ("SET 'ottla.sql.adhoc.skipped.as.error'='true';", true)] {
        let mut session = server.session().await;
        let text = format!("{set} SELECT 1;");
        session.query(&text, true).await.map_err(|failed| failed.error).unwrap();
        assert_eq!(session.reports_skipped_as_error(), expected);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster with a registry"]
async fn a_null_that_protobuf_writes_as_zero_is_counted() {
    let check = async |(format, options, altered)| {
        let server = Server::start().await;
        // Only the last three rows lose a null.
        let script = format!(
            "CREATE STREAM s (n INT, r ARRAY<STRUCT<a STRING>>, m MAP<STRING, INT>, t DATE) \
                 WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='JSON', PARTITIONS=1);
             INSERT INTO s (n, r, m) VALUES (0, NULL, NULL), (NULL, NULL, NULL), \
                 (0, ARRAY[STRUCT(a := CAST(NULL AS STRING))], NULL), \
                 (0, NULL, MAP('a' := CAST(NULL AS INT)));
             CREATE STREAM o WITH (VALUE_FORMAT='{format}'{options}) AS SELECT * FROM s;"
        );
        server.check(&script).await;
        let errors = server.counts_after(4).await;
        assert_eq!((errors.altered, errors.all.records), (altered, altered), "{format}{options}");
        server.stop().await;
    };
    let optional = ", VALUE_PROTOBUF_NULLABLE_REPRESENTATION='OPTIONAL'";
    let cases = [("PROTOBUF", "", 3), ("PROTOBUF_NOSR", "", 3), ("PROTOBUF", optional, 0)];
    futures::future::join_all(cases.map(check)).await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn free_form_json_is_written_back_as_json() {
    let fields = r#"{"type":"object","properties":{"x":{},"y":{"type":"object"}}}"#;
    let in_fields = [r#"{"x":[1,"a"],"y":{"n":1.50}}"#, r#"{"x":"{\"a","y":{}}"#];
    for (schema, values) in [(fields, in_fields), (r#"{"type":"object"}"#, [r#"{"n":1}"#, "{}"])] {
        let server = Server::start().await;
        let id = server.register("s", SchemaType::Json, schema).await;
        let values = values.map(|value| Bytes::from(wire::join(id, value.as_bytes())));
        server.produce("s", values.iter().map(|value| record(b"k", value))).await;
        let script = format!(
            "CREATE STREAM s WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='JSON_SR', VALUE_SCHEMA_ID={id});
             CREATE STREAM o WITH (VALUE_SCHEMA_ID={id}) AS SELECT * FROM s;"
        );
        server.check(&script).await;
        let written = server.consume("O", 2).await.into_iter().map(|it| it.value.unwrap());
        assert_eq!(Vec::from_iter(written), values);
        server.stop().await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_join_counts_the_records_that_meet_a_later_row() {
    let server = Server::start().await;
    // The table is repartitioned. To reach row b, the join applies the later rows a and c.
    let script = r#"
        CREATE TABLE t (k STRING PRIMARY KEY, v STRING) WITH (KAFKA_TOPIC='$t', FORMAT='AVRO', PARTITIONS=1);
        CREATE STREAM s (k STRING KEY, n INT) WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='JSON', PARTITIONS=1);
        INSERT INTO t (ROWTIME, k, v) VALUES (10, 'a', 'later'), (10, 'c', 'later'), (1, 'b', 'earlier');
        INSERT INTO s (ROWTIME, k, n) VALUES (5, 'a', 1), (5, 'b', 2), (10, 'c', 3);
        CREATE STREAM j AS SELECT s.k, v FROM s JOIN t ON s.k = t.k;
        SELECT * FROM j;
        ~ ["a","later"] ["b","earlier"] ["c","later"]"#;
    server.check(script).await;
    let errors = server.counts_after(6).await;
    assert_eq!((errors.overtaken, errors.all.records), (1, 1));
    server.stop().await;
}
