//! The records that fail because a column or a sink cannot hold one of their values.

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

const MATCH: &str = "SET 'ottla.sql.match.ksqldb'='true';";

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
    let latest = "skipped 1 record: 1 at offset 3 of $s-0 (cannot read the value";
    // The second query on the table reads the copy that the first has loaded.
    for (query, expected, skipped) in [
        ("SELECT n FROM s;", "[1] [0] [2]", skipped),
        ("SELECT n FROM s EMIT CHANGES LIMIT 3;", "[1] [0] [2]", skipped),
        ("SELECT n FROM t;", "[0] [2]", latest),
        ("SELECT n FROM t WHERE n > 0;", "[2]", latest),
    ] {
        let [rows, warning] = server.rows_and_warning(query).await;
        assert!(rows == expected && warning.starts_with(skipped), "{query}: {rows}; {warning}");
    }
    let [rows, warning] = server.rows_and_warning("SELECT k FROM t WHERE 2 / n = 1;").await;
    assert_eq!(rows, r#"["c"]"#);
    assert!(warning.starts_with("skipped or failed to process 2 records: 1 at"), "{warning}");
    assert!(warning.ends_with("division by zero)"), "{warning}");
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn invalid_utf8_in_a_key_a_value_or_a_header_name_fails_its_record() {
    let server = Server::start().await;
    let script = "
        CREATE STREAM s (k STRING KEY, v STRING, h ARRAY<STRUCT<key STRING, value BYTES>> HEADERS) \
            WITH (KAFKA_TOPIC='$s', FORMAT='KAFKA', PARTITIONS=1);
        CREATE STREAM o AS SELECT k, LEN(k + v) FROM s;";
    server.check(script).await;
    let valid = "\u{fffd}".as_bytes();
    server.produce("s", [record(valid, valid), record(b"\x80", b"v"), record(b"k", b"\xff")]).await;
    server.produce_header_names("s", &[valid, b"a\xff"]).await;
    assert_eq!(server.errors_after(5).await, 3);
    assert_eq!(server.consume("O", 2).await.len(), 2);
    let [_, warning] = server.rows_and_warning("SELECT * FROM s;").await;
    assert!(warning.starts_with("skipped 3 records"), "{warning}");
    for (offset, cause) in
        [(1, "cannot read the key"), (2, "cannot read the value"), (4, "the name of a header")]
    {
        assert!(warning.contains(&format!("at offset {offset} of $s-0 ({cause}")), "{warning}");
    }
    // A query checks only what it uses, and the topic's own columns become `BYTES`.
    for (query, expected) in [
        ("SELECT * FROM s ORDER BY k;", "skipped 3 records"),
        ("SELECT k FROM s;", "skipped 1 record"),
        (&format!("{MATCH} SELECT * FROM s;"), ""),
        ("SELECT a.v FROM s a CROSS JOIN s b ORDER BY b.v;", "skipped 1 record"),
        ("SELECT ROWHEADERS FROM `$s`;", "skipped 1 record"),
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
async fn a_large_unsigned_integer_is_exact_or_fails() {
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
    assert_eq!(rows, "[0,0,-1]");
    assert!(warning.contains(" 2 records: ") && warning.contains("DECIMAL(20, 0)"), "{warning}");
    assert_eq!(server.rows_and_warning("SELECT * FROM exact;").await[1], "");
    let lossy = server.rows_and_warning(&format!("{MATCH} SELECT * FROM s;")).await;
    assert_eq!(lossy, ["[-1,0,0] [0,-1,0] [0,0,-1]", ""]);
    for table in ["s".to_owned(), format!("`{}s`", server.prefix)] {
        let [_, warning] = server.rows_and_warning(&format!("SELECT MIN(u) FROM {table};")).await;
        assert!(warning.contains(" 1 record: ") && warning.contains("too large"), "{warning}");
    }
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_protobuf_time_that_would_lose_digits_fails() {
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
        let is_counted = warning.starts_with(&format!("skipped {count} record"));
        assert!(is_counted && warning.contains("below a millisecond"), "{query}: {warning}");
    }
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn every_kind_of_query_reports_a_value_that_it_cannot_hold() {
    let server = Server::start().await;
    let script = "CREATE STREAM s (k STRING KEY, n INT) \
                      WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='JSON', PARTITIONS=1);";
    server.check(script).await;
    let values = [&br#"{"n":12.9}"#[..], br#"{"n":2147483647}"#, br#"{"n":1}"#];
    server.produce("s", values.map(|value| record(b"k", value))).await;
    for query in ["SELECT n + 1 FROM s;", "SELECT n + 1 FROM s EMIT CHANGES LIMIT 2;"] {
        let [rows, warning] = server.rows_and_warning(query).await;
        assert_eq!(rows, "[null] [2]");
        assert!(warning.contains("has a fraction") && warning.contains("overflows"), "{warning}");
    }
    let [rows, warning] = server.rows_and_warning("SELECT SUM(n) FROM s;").await;
    assert!(rows == "[2147483648]" && warning.contains("has a fraction"), "{rows} {warning}");
    let script = format!(
        "CREATE TABLE exact AS SELECT k, SUM(n) AS n FROM s GROUP BY k;
         {MATCH} CREATE TABLE lossy AS SELECT k, SUM(n) AS n FROM s GROUP BY k;
         SELECT n FROM exact;
         ~ [null]
         SELECT n FROM lossy;
         ~ [-2147483636]
         INSERT INTO s VALUES ('k', -2);
         SELECT n FROM exact;
         ~ [2147483646]"
    );
    server.check(&script).await;
    assert_eq!(server.errors_of("CTAS_EXACT", 4).await, 2);
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_null_that_a_foreign_protobuf_schema_cannot_hold_fails() {
    let server = Server::start().await;
    let schema = r#"syntax = "proto3"; message M { int32 A = 1; optional int32 B = 2; N R = 3;
        message N { string C = 1; } }"#;
    let id = server.register("o", SchemaType::Protobuf, schema).await;
    // The last three rows have a null that would be lost.
    let script = format!(
        "CREATE STREAM s (a INT, b INT, r STRUCT<c STRING>) \
             WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='JSON', PARTITIONS=1);
         INSERT INTO s (a, b, r) VALUES (0, NULL, NULL), (1, NULL, STRUCT(c := '')), \
             (NULL, 1, NULL), (NULL, NULL, NULL), (1, 1, STRUCT(c := CAST(NULL AS STRING)));
         CREATE STREAM p WITH (VALUE_FORMAT='PROTOBUF', VALUE_SCHEMA_ID={id}) AS SELECT * FROM s;"
    );
    server.check(&script).await;
    assert_eq!(server.errors_after(5).await, 3);
    server.check("SELECT `A` FROM p;\n= [0] [1]").await;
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
async fn a_protobuf_sink_keeps_a_null_or_fails_its_record() {
    let check = async |(before, format, rows, errors): (&str, &str, &str, u64)| {
        let server = Server::start().await;
        // No message can hold a null array.
        let script = format!(
            "CREATE STREAM s (n INT, r ARRAY<INT>) \
                 WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='JSON', PARTITIONS=1);
             INSERT INTO s (n, r) VALUES (0, ARRAY[1]), (NULL, ARRAY[2]), (0, NULL);
             {before}CREATE STREAM o WITH (VALUE_FORMAT='{format}') AS SELECT * FROM s;
             SELECT * FROM o;
             ~ {rows}"
        );
        server.check(&script).await;
        assert_eq!(server.errors_after(3).await, errors, "{before}{format}");
        server.stop().await;
    };
    let cases = ["PROTOBUF", "PROTOBUF_NOSR"].into_iter().flat_map(|format| {
        [("", format, "[0,[1]] [null,[2]]", 1), (MATCH, format, "[0,[1]] [0,[2]] [0,[]]", 0)]
    });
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
    server.errors_after(6).await;
    let id = server.session().await.queries().await.unwrap().remove(0).id;
    let errors = server.runtime.statistics(&id).unwrap().errors;
    assert_eq!((errors.overtaken, errors.all.records), (1, 1));
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_join_counts_a_later_row_that_it_applied_before_a_restart() {
    let server = Server::start().await;
    let script = r#"
        CREATE TABLE t (k STRING PRIMARY KEY, v STRING) WITH (KAFKA_TOPIC='$t', FORMAT='AVRO', PARTITIONS=1);
        CREATE STREAM s (k STRING KEY, n INT) WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='JSON', PARTITIONS=1);
        INSERT INTO t (ROWTIME, k, v) VALUES (10, 'a', 'later'), (1, 'b', 'earlier');
        INSERT INTO s (ROWTIME, k, n) VALUES (5, 'b', 1);
        CREATE STREAM j AS SELECT s.k, v FROM s JOIN t ON s.k = t.k;
        SELECT * FROM j;
        ~ ["b","earlier"]"#;
    server.check(script).await;
    assert_eq!(server.errors_after(3).await, 0);
    // The new server has no local state.
    let prefix = server.prefix.clone();
    server.stop().await;
    let server = Server::join(prefix, "key").await;
    server.check("INSERT INTO s (ROWTIME, k, n) VALUES (6, 'a', 2);").await;
    assert_eq!(server.errors_after(1).await, 1);
    server.stop().await;
}
