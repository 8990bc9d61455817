//! Protobuf's unsigned integers, which a `BIGINT` holds as negative numbers from 2^63.

use futures::future::join_all;
use ottla_client::Record;
use ottla_schema::{client::VersionName, format::Format as SchemaType, wire};

use super::{
    identity::{MAX, record},
    records::registry,
    sink_schemas::protobuf,
    *,
};

/// The source's fields and message. Then the sink's message and field, without and with wrappers.
type Case<'a> = (&'a str, &'a [u8], [(&'a [u8], &'a str); 2]);

/// A length-delimited field.
fn nested(number: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&[number << 3 | 2, body.len() as u8], &body[..]].concat()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster with a registry"]
async fn an_identity_query_keeps_every_unsigned_integer() {
    let (varint, fixed) = (&*[b"\x08", MAX].concat(), &*[b"\x09", &MAX[..8]].concat());
    let (wrapper, small) = (&*nested(1, &[varint]), &b"\x08\xff\xff\xff\xff\x0f"[..]);
    let entry = &*nested(1, &[varint, b"\x10", MAX]);
    let wrapped_entry = &*nested(1, &[varint, &nested(2, &[varint])]);
    let (packed, inner) = (&*nested(1, &[MAX]), &*nested(1, &[entry]));
    let cases: [Case<'_>; 8] = [
        ("uint64 a = 1;", varint, [(varint, "uint64 A"), (wrapper, "UInt64Value A")]),
        ("fixed64 a = 1;", fixed, [(varint, "uint64 A"), (wrapper, "UInt64Value A")]),
        (
            "fixed32 a = 1;",
            b"\x0d\xff\xff\xff\xff",
            [(small, " int64 A"), (&nested(1, &[small]), ".Int64Value A")],
        ),
        ("repeated uint64 a = 1;", packed, [(packed, "repeated uint64 A"); 2]),
        (
            "google.protobuf.UInt64Value a = 1;",
            wrapper,
            [(wrapper, "uint64 VALUE"), (&nested(1, &[wrapper]), "UInt64Value VALUE")],
        ),
        (
            "map<uint64, uint64> a = 1;",
            entry,
            [(entry, "uint64 key"), (wrapped_entry, "UInt64Value value")],
        ),
        (
            "map<fixed64, int64> a = 1;",
            &nested(1, &[fixed, b"\x10", MAX]),
            [(entry, " int64 value"), (wrapped_entry, "uint64 key")],
        ),
        (
            "message N { map<uint64, uint64> m = 1; } repeated N a = 1;",
            inner,
            [(inner, "uint64 key"), (&nested(1, &[wrapped_entry]), "uint64 key")],
        ),
    ];
    let check = async |(fields, message, sinks): Case<'_>| {
        let (server, (schema_type, schema)) = (Server::start().await, protobuf(fields));
        let id = server.register("s", schema_type, &schema).await;
        let bytes = wire::join(id, &[b"\0", message].concat());
        server.send(&[record(&bytes, &bytes)]).await;
        // A key cannot contain a map.
        let mut parts = vec!["value"];
        let mut source = "WITH (KAFKA_TOPIC='$s', KEY_FORMAT='NONE', VALUE_FORMAT='PROTOBUF')";
        if !fields.contains("map") {
            let key = fields.replace(" a = ", " k = ");
            let key_id = server.register_in("k-key", schema_type, &protobuf(&key).1).await;
            server.register("k", schema_type, &schema).await;
            let key = wire::join(key_id, &[b"\0", message].concat());
            server.produce("k", [(0, record(&key, &bytes))]).await;
            parts.push("key");
            source = "WITH (KAFKA_TOPIC='$k', FORMAT='PROTOBUF')";
        }
        server.check(&format!("CREATE STREAM s {source};")).await;
        for (sink, (message, field)) in ["O", "W"].into_iter().zip(sinks) {
            let options = parts.iter().filter(|_| sink == "W");
            let options =
                options.map(|it| format!(", {it}_PROTOBUF_NULLABLE_REPRESENTATION='WRAPPER'"));
            let options = Vec::from_iter(options).concat();
            let query = format!("STREAM {sink} WITH (PARTITIONS=1{options}) AS SELECT * FROM s;");
            server.check(&format!("CREATE {query}")).await;
            let written = server.consume(sink, 1).await.remove(0);
            assert_eq!(server.errors_of(&format!("CSAS_{sink}"), 1).await, 0, "{sink}: {fields}");
            // A replacement registers no other schema.
            server.check(&format!("CREATE OR REPLACE {query}")).await;
            for (part, bytes) in parts.iter().zip([written.value, written.key]) {
                let subject = format!("{}{sink}-{part}", server.prefix);
                let latest =
                    registry().version(&subject, VersionName::Latest, false).await.unwrap();
                let expected = wire::join(latest.id, &[b"\0", message].concat());
                assert_eq!(bytes.unwrap(), expected, "{subject}: {fields}");
                let schema = latest.definition.schema.replace(" K = ", " A = ");
                assert!(schema.contains(field), "{field} is not in {schema}");
            }
        }
        server.stop().await;
    };
    join_all(cases.map(check)).await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn inserting_a_negative_number_into_an_unsigned_field_fails() {
    let server = Server::start().await;
    let fields = "uint64 a = 1; fixed64 b = 2; uint32 c = 3; fixed32 d = 4; uint64 i = 5;
                  repeated uint64 r = 6; map<uint64, uint64> m = 7; google.protobuf.UInt64Value w = 8;";
    let (schema_type, schema) = protobuf(fields);
    server.register("s", schema_type, &schema).await;
    server.register_in("s-key", schema_type, &protobuf("uint64 k = 1;").1).await;
    let script = "
        CREATE STREAM s (k BIGINT KEY, a BIGINT, b BIGINT, c BIGINT, d BIGINT, i INT, \
            r ARRAY<BIGINT>, m MAP<BIGINT, BIGINT>, w STRUCT<value BIGINT>) \
            WITH (KAFKA_TOPIC='$s', FORMAT='PROTOBUF');
        CREATE STREAM o WITH (VALUE_PROTOBUF_NULLABLE_REPRESENTATION='WRAPPER') AS SELECT * FROM s;
        INSERT INTO s (k) VALUES (-1);
        ! field k: it is negative
        INSERT INTO s (c) VALUES (-1);
        ! uint32
        INSERT INTO s (d) VALUES (-1);
        ! uint32
        INSERT INTO s (i) VALUES (-1);
        ! field i: it is negative";
    server.check(script).await;
    let values =
        ["-1", "-1", "ARRAY[1, -1]", "MAP(-1 := 1)", "MAP(1 := -1)", "STRUCT(value := -1)"];
    for stream in ["s", "o"] {
        for (column, value) in ["a", "b", "r", "m", "m", "w"].into_iter().zip(values) {
            let insert = format!("INSERT INTO {stream} ({column}) VALUES ({value});");
            server.check(&format!("{insert}\n! it is negative\n{}", insert.replace('-', ""))).await;
        }
    }
    // Only this key's derived schema has a signed version.
    server.check("INSERT INTO o (k) VALUES (-1);").await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster with a registry"]
async fn a_query_skips_a_negative_number_and_copies_a_large_one() {
    let released = "SET 'ottla.sql.match.ksqldb'='true'; ";
    // What precedes the statement, its query, whether the first record arrives, and the errors.
    let cases = [
        ("", "SELECT k, u FROM s", true, 0),
        ("", "SELECT k, n AS u FROM s", false, 1),
        ("", "SELECT k, n * n * n AS u FROM s", false, 1),
        (released, "SELECT k, u FROM s", true, 0),
        // These copy nothing, so they cannot read the large number.
        ("", "SELECT UCASE(k) AS k, u FROM s PARTITION BY UCASE(k)", false, 1),
        ("", "SELECT s.k AS k, u FROM s LEFT JOIN t ON s.k = t.k", false, 1),
        ("", "SELECT s.k AS k, n AS u FROM s LEFT JOIN t ON s.k = t.k", false, 1),
    ];
    let check = async |(before, query, arrives, errors): (&str, &str, bool, u64)| {
        let server = Server::start().await;
        let (large, small) = ([b"\x08", MAX, b"\x10", MAX].concat(), b"\x08\x01\x10\x01");
        server.fill(&protobuf("uint64 u = 1; int64 n = 2;"), &[&large, small]).await;
        let (schema_type, schema) = protobuf("uint64 u = 1;");
        server.register("O", schema_type, &schema).await;
        let script = format!(
            "CREATE STREAM o (k STRING KEY) WITH (KAFKA_TOPIC='$O', VALUE_FORMAT='PROTOBUF');
             CREATE TABLE t (k STRING PRIMARY KEY, v INT) \
                 WITH (KAFKA_TOPIC='$t', PARTITIONS=1, VALUE_FORMAT='JSON');
             {before}INSERT INTO o {query};"
        );
        server.check(&script).await;
        let expected = [[b"\0\x08", MAX].concat(), b"\0\x08\x01".to_vec()];
        let expected = &expected[usize::from(!arrives)..];
        assert_eq!(server.payloads("O", expected.len()).await, expected, "{before}{query}");
        assert_eq!(server.errors_after(2).await, errors, "{before}{query}");
        server.stop().await;
    };
    join_all(cases.map(check)).await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_join_that_matches_ksqldb_keeps_a_large_key() {
    let server = Server::start().await;
    let (schema_type, schema) = protobuf("uint64 k = 1;");
    for (topic, value) in [("t", br#"{"b":2}"#), ("s", br#"{"a":1}"#)] {
        server.register_in(&format!("{topic}-key"), schema_type, &schema).await;
        let (kind, column) = if topic == "t" { ("TABLE", "b") } else { ("STREAM", "a") };
        let script = format!(
            "CREATE {kind} {topic} ({column} INT) WITH (KAFKA_TOPIC='${topic}', PARTITIONS=2, \
                 KEY_FORMAT='PROTOBUF', VALUE_FORMAT='JSON');"
        );
        server.check(&script).await;
        let id = server.register_in("O-key", schema_type, &schema).await;
        let key = wire::join(id, &[b"\0\x08", MAX].concat());
        let timestamp_ms = if topic == "t" { 1 } else { 2 };
        server.produce(topic, [(0, Record { timestamp_ms, ..record(&key, value) })]).await;
    }
    let script = "
        CREATE STREAM o (a INT, b INT) WITH (KAFKA_TOPIC='$O', PARTITIONS=1, KEY_FORMAT='PROTOBUF', VALUE_FORMAT='JSON');
        SET 'ottla.sql.match.ksqldb'='true'; INSERT INTO o SELECT s.k AS k, a, b FROM s JOIN t ON s.k = t.k;
        SET 'ottla.sql.match.ksqldb'='true'; SELECT * FROM o;
        ~ [-1,1,2]";
    server.check(script).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn print_shows_every_digit_and_member() {
    let server = Server::start().await;
    let registry = [("schema.registry.url".to_owned(), env::var("OTTLA_TEST_REGISTRY").unwrap())];
    let registry = Registry::new(registry.into()).unwrap();
    let json = r#"{"type":"object","properties":{"n":{"type":"number"}}}"#;
    let message = "syntax = 'proto3'; import 'google/protobuf/timestamp.proto'; \
                   message M { uint64 a = 1; google.protobuf.Timestamp at = 2; }";
    // One nanosecond after the last second of 1969.
    let fields = [b"\0\x08", MAX, &nested(2, &[b"\x08", MAX, b"\x10\x01"])].concat();
    for (index, (kind, schema, payload, expected)) in [
        (SchemaType::Json, json, &br#"{"n": 9007199254740993}"#[..], r#"{"n":9007199254740993}"#),
        (SchemaType::Json, json, br#"{"n": 1, "other": 2}"#, r#"{"n":1,"other":2}"#),
        (SchemaType::Json, json, br#"{"n": 1, "n": 2}"#, r#"{"n":1,"n":2}"#),
        (SchemaType::Json, "{}", b"[18446744073709551615]", "[18446744073709551615]"),
        (SchemaType::Protobuf, message, &fields, r#"{"a":18446744073709551615,"at":-999.999999}"#),
    ]
    .into_iter()
    .enumerate()
    {
        let id = server.register_in(&format!("p{index}-value"), kind, schema).await;
        let topic = format!("{}p{index}", server.prefix);
        let mut printer = format::Printer::new(&topic, format::Part::Value, &registry);
        assert_eq!(printer.print(Some(&wire::join(id, payload).into()), None).await, expected);
    }
    server.stop().await;
}
