//! The schemas and values of the sinks of queries that pass columns on.

use futures::future::join_all;
use ottla_client::Record;
use ottla_schema::{
    client::VersionName,
    format::{self as schemas, Format as SchemaType},
    wire,
};

use super::{
    identity::{MAX, record},
    records::registry,
    *,
};

/// A query that copies nothing, and so writes what release 0.2.0 does.
const RELEASED: &str = "SET 'ottla.sql.match.ksqldb'='true'; CREATE STREAM r AS SELECT * FROM s;";

const LARGE: &str = "1180591620717411303425";

pub(super) fn protobuf(fields: &str) -> (SchemaType, String) {
    let files = ["protobuf/timestamp", "protobuf/wrappers", "type/timeofday"];
    let imports = files.map(|it| format!("import \"google/{it}.proto\";")).concat();
    (SchemaType::Protobuf, format!("syntax = \"proto3\"; {imports} message M {{ {fields} }}"))
}

fn json(property: &str) -> (SchemaType, String) {
    (SchemaType::Json, format!(r#"{{"type":"object","properties":{{"a":{property}}}}}"#))
}

fn avro(field: &str) -> (SchemaType, String) {
    let fields = format!(r#"[{{"name":"a","type":{field}}}]"#);
    (SchemaType::Avro, format!(r#"{{"type":"record","name":"R","fields":{fields}}}"#))
}

/// Of a stream over the topic `s`, without the last parenthesis.
fn declaration(schema_type: SchemaType) -> String {
    let suffix = if schema_type == SchemaType::Json { "_SR" } else { "" };
    format!("(k STRING KEY) WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='{schema_type}{suffix}'")
}

/// What follows the schema ID. A Protobuf message is its schema's first.
fn payload(schema_type: SchemaType, bytes: &[u8]) -> Vec<u8> {
    [if schema_type == SchemaType::Protobuf { b"\0" } else { &b""[..] }, bytes].concat()
}

impl Server {
    /// Creates the stream `s` with these values.
    pub(super) async fn fill(
        &self,
        (schema_type, schema): &(SchemaType, String),
        values: &[&[u8]],
    ) -> i32 {
        let id = self.register("s", *schema_type, schema).await;
        let value = |it: &&[u8]| record(b"k", &wire::join(id, &payload(*schema_type, it)));
        self.send(&Vec::from_iter(values.iter().map(value))).await;
        self.check(&format!("CREATE STREAM s {});", declaration(*schema_type))).await;
        id
    }

    /// The values of a topic, without their schema IDs.
    pub(super) async fn payloads(&self, topic: &str, count: usize) -> Vec<Vec<u8>> {
        let records = self.consume(topic, count).await;
        records.into_iter().map(|it| it.value.unwrap()[5..].to_vec()).collect()
    }

    async fn latest(&self, topic: &str) -> (i32, schemas::Schema) {
        let subject = format!("{}{topic}-value", self.prefix);
        let latest = registry().version(&subject, VersionName::Latest, false).await.unwrap();
        (latest.id, registry().parse("", &latest.definition).await.unwrap())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster with a registry"]
async fn a_sink_is_as_in_the_release_if_that_loses_nothing() {
    let decimal = r#"{"type":"bytes","logicalType":"decimal","precision":60,"scale":50}"#;
    let cases: [(_, &[&[u8]]); 7] = [
        (protobuf("google.protobuf.Int32Value a = 2;"), &[b"", b"\x12\x00", b"\x12\x02\x08\x01"]),
        (protobuf("enum E { Z = 0; } E a = 1;"), &[b"", b"\x08\x07", b"\x08\x08"]),
        (avro(r#"{"type":"long","logicalType":"timestamp-micros"}"#), &[b"\x02"]),
        (avro(r#"{"type":"string","logicalType":"uuid"}"#), &[b"\x02a"]),
        (avro(decimal), &[b"\x02\x01"]),
        (avro(r#"["null","int","string"]"#), &[b"\0", b"\x02\x02", b"\x04\x021"]),
        (json(r#"{"type":["integer","string"]}"#), &[br#"{"a":1}"#, br#"{"a":"1"}"#]),
    ];
    let check = async |(schema, values): ((SchemaType, String), &[&[u8]])| {
        let (server, count) = (Server::start().await, values.len());
        server.fill(&schema, values).await;
        server.check(&format!("CREATE STREAM o AS SELECT * FROM s;\n{RELEASED}")).await;
        assert_eq!(
            server.consume("O", count).await,
            server.consume("R", count).await,
            "{schema:?}"
        );
        assert_eq!(server.run("SELECT * FROM o;").await, server.run("SELECT * FROM s;").await);
        assert_eq!(server.errors_of("CSAS_O", count).await, 0, "{schema:?}");
        server.stop().await;
    };
    join_all(cases.map(check)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster with a registry"]
async fn a_sink_holds_every_value_in_the_released_fields() {
    let pairs = |all: &[[&[u8]; 2]]| Vec::from_iter(all.iter().map(|it| it.map(<[u8]>::to_vec)));
    let members = |all: &[&str]| {
        let pair = |it: &&str| ["a", "A"].map(|name| format!(r#"{{"{name}":{it}}}"#).into_bytes());
        Vec::from_iter(all.iter().map(pair))
    };
    let wrapped = |it: &str| [it.into(), format!(r#"{{"ROWVAL":{it}}}"#).into_bytes()];
    let times =
        "repeated google.type.TimeOfDay a = 1; map<string, google.protobuf.Timestamp> m = 2;
                 oneof o { google.protobuf.Timestamp x = 9; }";
    let unsigned = |second: &[u8]| [b"\x08", MAX, second, b"\x1a\x0a", MAX].concat();
    let cases = [
        (
            protobuf(times),
            // The map has one key twice.
            pairs(&[[
                b"\x0a\0\x0a\x02\x20\x01\x12\x04\x12\x02\x10\x01\x12\x04\x12\x02\x10\x02\x4a\x02\x10\x03",
                b"\x0a\0\x0a\x02\x20\x01\x12\x04\x12\x02\x10\x02\x1a\x04\x0a\x02\x10\x03",
            ]]),
        ),
        (
            protobuf("optional int32 a = 4; int32 b = 5;"),
            pairs(&[[b"", b""], [b"\x20\0\x28\0", b"\x08\0"]]),
        ),
        (
            protobuf("oneof o { int32 a = 1; string b = 2; }"),
            pairs(&[[b"", b""], [b"\x08\0", b"\x0a\x02\x08\0"], [b"\x12\0", b"\x0a\x02\x12\0"]]),
        ),
        (
            protobuf("uint64 a = 1; fixed64 b = 2; repeated uint64 c = 3;"),
            vec![[[b"\x11", &MAX[..8]].concat(), [b"\x10", MAX].concat()].map(|it| unsigned(&it))],
        ),
        (json("{}"), members(&["1", r#""1""#, "true", r#""[1]""#, "[1]", "null", LARGE])),
        (json(r#"{"type":"array"}"#), members(&[r#"[1.50,{"b":"c"}]"#])),
        (json(r#"{"type":"object","additionalProperties":{}}"#), members(&[r#"{"b":"1","c":1}"#])),
        (
            (SchemaType::Json, "{}".to_owned()),
            ["1", r#""1""#, LARGE].map(wrapped).into(),
        ),
    ];
    let check = async |(schema, pairs): ((SchemaType, String), Vec<[Vec<u8>; 2]>)| {
        let (server, count) = (Server::start().await, pairs.len());
        server.fill(&schema, &Vec::from_iter(pairs.iter().map(|it| &it[0][..]))).await;
        let script = "CREATE STREAM o AS SELECT * FROM s; INSERT INTO o SELECT * FROM s;";
        server.check(&format!("{script}\n{RELEASED}")).await;
        let expected = pairs.iter().chain(&pairs).map(|it| payload(schema.0, &it[1]));
        let (mut expected, mut written) =
            (Vec::from_iter(expected), server.payloads("O", 2 * count).await);
        expected.sort();
        written.sort();
        assert_eq!(written, expected, "{schema:?}");
        for id in ["CSAS_O", "INSERT"] {
            assert_eq!(server.errors_of(id, count).await, 0, "{id}: {schema:?}");
        }
        let [(_, own), (_, released)] = [server.latest("O").await, server.latest("R").await];
        assert!(own.incompatibilities(&released).is_empty(), "{schema:?}");
        assert!(written.iter().all(|it| own.validate(it).is_ok()), "{schema:?}");
        if schema.0 == SchemaType::Protobuf {
            assert!(released.incompatibilities(&own).is_empty(), "{schema:?}");
            assert_eq!(own.canonical().contains("uint64 B = 2"), schema.1.contains("uint64"));
        }
        server.stop().await;
    };
    join_all(cases.map(check)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster with a registry"]
async fn such_a_sink_takes_new_columns_and_inserted_rows() {
    // The source's value. Then the sink's: at first, for an inserted row, and with a new column.
    let cases: [(_, &str, [&[u8]; 4]); 2] = [
        (
            protobuf("optional int32 a = 7; optional int32 b = 8;"),
            "0",
            [b"\x40\0", b"\x10\0", b"\x08\0", b"\x10\0\x18\x05"],
        ),
        (
            json("{}"),
            "'[1]'",
            [br#"{"a":1}"#, br#"{"A":1}"#, br#"{"A":"[1]"}"#, br#"{"A":1,"N":5}"#],
        ),
    ];
    let check = async |(schema, inserted, values): ((SchemaType, String), &str, [&[u8]; 4])| {
        let server = Server::start().await;
        server.fill(&schema, &values[..1]).await;
        server.check("CREATE STREAM o AS SELECT * FROM s;").await;
        server.consume("O", 1).await;
        if schema.0 == SchemaType::Json {
            // No derived JSON Schema can gain a property under the default, BACKWARD.
            let config = serde_json::from_str(r#"{"compatibility":"FORWARD"}"#).unwrap();
            registry()
                .set_config(&format!("{}O-value", server.prefix), Some(config))
                .await
                .unwrap();
        }
        let script = format!(
            "INSERT INTO o (a) VALUES ({inserted});
             CREATE OR REPLACE STREAM o AS SELECT *, 5 AS n FROM s;"
        );
        server.check(&script).await;
        // The old query may still run.
        let (id, expected) = (server.latest("O").await.0, payload(schema.0, values[3]));
        let again = server.consume("s", 1).await[..1].to_vec();
        for count in 3.. {
            server.send(&again).await;
            let last = server.consume("O", count).await.pop().unwrap().value.unwrap();
            if last[..] == wire::join(id, &expected) {
                break;
            }
            assert!(count < 50 && last[5..] == payload(schema.0, values[1]), "{last:?}");
        }
        let first = [values[1], values[2]].map(|it| payload(schema.0, it));
        assert_eq!(server.payloads("O", 2).await[..2], first);
        assert_eq!(server.errors_of("CSAS", 1).await, 0, "{schema:?}");
        server.stop().await;
    };
    join_all(cases.map(check)).await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_key_has_the_released_bytes_unless_they_would_change_it() {
    let server = Server::start().await;
    let (schema_type, schema) = protobuf("optional int32 a = 1; optional int32 b = 2;");
    let id = server.register_in("s-key", schema_type, &schema).await;
    server.check("CREATE STREAM s (v STRING) WITH (KAFKA_TOPIC='$s', PARTITIONS=1, KEY_FORMAT='PROTOBUF', VALUE_FORMAT='KAFKA');").await;
    let keys: [&[u8]; 3] = [b"\0\x08\x01", b"\0\x08\x01\x10\x00", b"\0"];
    server.send(&keys.map(|key| record(&wire::join(id, key), b"V"))).await;
    let script = "CREATE STREAM o AS SELECT a, b, UCASE(v) AS v FROM s;
                  CREATE STREAM p WITH (KEY_FORMAT='PROTOBUF_NOSR') AS SELECT * FROM s;";
    server.check(&format!("{script}\n{RELEASED}")).await;
    let [own, released] = [server.consume("O", 3).await, server.consume("R", 3).await];
    assert_eq!(own[1], released[1]);
    assert!(own[2].key.is_some() && released[2].key.is_none());
    server.check("INSERT INTO o (a, v) VALUES (1, 'V');\nSELECT a, b FROM o;\n= [1,null] [1,0] [null,null] [1,null]").await;
    assert_eq!(server.consume("O", 4).await[3].key, own[0].key);
    assert_eq!([server.errors_of("CSAS_O", 3).await, server.errors_of("CSAS_P", 3).await], [0, 1]);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster with a registry"]
async fn a_row_and_its_tombstone_keep_their_untyped_key() {
    let keys = ["1", r#""2""#, "true", r#""false""#, "[1,2]", r#""[3]""#, r#"{"b":1}"#, r#""{""#];
    let check = async |(is_nested, is_stated): (bool, bool)| {
        let server = Server::start().await;
        let schema = if is_nested { json("{}").1 } else { "{}".to_owned() };
        let id = server.register_in("s-key", SchemaType::Json, &schema).await;
        let stated = if is_stated { format!(", KEY_SCHEMA_ID={id}") } else { String::new() };
        let script = format!(
            "CREATE TABLE s (v STRING) WITH (KAFKA_TOPIC='$s', PARTITIONS=1, \
                 KEY_FORMAT='JSON_SR', VALUE_FORMAT='KAFKA'{stated});
             CREATE TABLE o WITH (PARTITIONS=1{stated}) AS SELECT * FROM s;"
        );
        server.check(&script).await;
        let text = |name: &str, key: &str| match is_nested {
            true => format!(r#"{{"{name}":{key}}}"#),
            false => key.to_owned(),
        };
        let row = |key| record(&wire::join(id, text("a", key).as_bytes()), b"V");
        server.send(&keys.map(row)).await;
        server.consume("O", keys.len()).await;
        server.send(&keys.map(|it| Record { value: None, ..row(it) })).await;
        let written = server.consume("O", 2 * keys.len()).await;
        let written = Vec::from_iter(written.into_iter().map(|it| it.key.unwrap()));
        let (rows, tombstones) = written.split_at(keys.len());
        assert_eq!(rows, tombstones, "{script}");
        let expected = keys.map(|it| text(if is_stated { "a" } else { "A" }, it));
        assert_eq!(Vec::from_iter(rows.iter().map(|it| it.slice(5..))), expected, "{script}");
        assert_eq!(server.errors_after(2 * keys.len() as u64).await, 0, "{script}");
        server.stop().await;
    };
    join_all([(false, false), (false, true), (true, false), (true, true)].map(check)).await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_later_version_keeps_its_nanoseconds_and_reveals_no_other_field() {
    let server = Server::start().await;
    let (schema_type, first) = protobuf("int32 a = 1;");
    server.register("s", schema_type, &first).await;
    let script = "CREATE TABLE s (k STRING PRIMARY KEY, a INT, t TIMESTAMP) \
                      WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='PROTOBUF');
                  CREATE TABLE o AS SELECT k, t, a FROM s;";
    server.check(script).await;
    let later = protobuf("optional int32 a = 1; google.protobuf.Timestamp t = 2; int32 c = 3;");
    let id = server.register_in("s-value", schema_type, &later.1).await;
    // The sink cannot hold the unset field.
    let values = [&b"\0"[..], b"\0\x08\x01\x12\x02\x10\x01\x18\x03"];
    server.send(&values.map(|value| record(b"k", &wire::join(id, value)))).await;
    assert_eq!(server.payloads("O", 1).await, [b"\0\x0a\x02\x10\x01\x10\x01"]);
    assert_eq!(server.errors_of("CTAS", 2).await, 1);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster with a registry"]
async fn a_sink_with_the_schema_id_of_a_record_gets_its_payload() {
    let union = r#"["string",{"type":"enum","name":"E","symbols":["x"]}]"#;
    let cases: [(_, &[&[u8]]); 3] = [
        (avro(union), &[b"\0\x02x", b"\x02\0"]),
        (json("{}"), &[b"{}", br#"{"a":null}"#, br#"{"a":1}"#]),
        (protobuf("fixed64 a = 1;"), &[b"\x09\xff\xff\xff\xff\xff\xff\xff\xff"]),
    ];
    let check = async |(schema, values): ((SchemaType, String), &[&[u8]])| {
        let (server, count) = (Server::start().await, values.len());
        let id = server.fill(&schema, values).await;
        let declaration = declaration(schema.0);
        let script = format!(
            "CREATE STREAM t {declaration}, VALUE_SCHEMA_ID={id});
             CREATE STREAM o WITH (VALUE_SCHEMA_ID={id}) AS SELECT * FROM t;"
        );
        server.check(&script).await;
        assert_eq!(server.consume("O", count).await, server.consume("s", count).await);
        assert_eq!(server.errors_of("CSAS", count).await, 0, "{schema:?}");
        server.stop().await;
    };
    join_all(cases.map(check)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster with a registry"]
async fn what_a_query_uses_without_copying_it_fails() {
    let schema = protobuf("google.protobuf.Timestamp t = 1; uint64 u = 2;");
    let time = b"\x0a\x02\x10\x01";
    let with = "PARTITIONS=1, VALUE_FORMAT='PROTOBUF')";
    let existing = format!(
        "CREATE STREAM o (k STRING KEY, t TIMESTAMP, u BIGINT) WITH (KAFKA_TOPIC='$O', {with};
         INSERT INTO o SELECT * FROM s;"
    );
    let coerced = format!(
        "CREATE STREAM c (t BIGINT) WITH (KAFKA_TOPIC='$s', {with}; CREATE STREAM o AS SELECT * FROM c;"
    );
    let reordered = format!(
        "CREATE STREAM c (u BIGINT, t TIMESTAMP) WITH (KAFKA_TOPIC='$s', {with};
         CREATE STREAM o WITH (VALUE_SCHEMA_ID=#) AS SELECT t AS `t`, u AS `u` FROM c;"
    );
    // The statements, and whether the time is copied. `None` if the record fails.
    let cases = [
        ("CREATE STREAM o AS SELECT k, t, 1 FROM s;", Some(true)),
        ("CREATE STREAM o WITH (VALUE_SCHEMA_FULL_NAME='N') AS SELECT * FROM s;", Some(true)),
        ("CREATE STREAM o AS SELECT * FROM s WHERE t IS NOT NULL;", None),
        ("CREATE STREAM o AS SELECT k, t, u + 1 FROM s;", None),
        ("CREATE STREAM o AS SELECT k, COALESCE(t, t) FROM s;", None),
        ("CREATE STREAM o WITH (VALUE_FORMAT='AVRO') AS SELECT * FROM s;", None),
        ("SET 'ottla.sql.match.ksqldb'='true'; CREATE STREAM o AS SELECT * FROM s;", Some(false)),
        (&*existing, None),
        (&*coerced, None),
        (&*reordered, Some(true)),
    ];
    let check = async |(script, is_copied): (&str, Option<bool>)| {
        let server = Server::start().await;
        let id = server.fill(&schema, &[&[&time[..], b"\x10", MAX].concat()]).await;
        server.check(&script.replace('#', &id.to_string())).await;
        assert_eq!(server.errors_after(1).await, u64::from(is_copied.is_none()), "{script}");
        match is_copied {
            Some(is_copied) => {
                let has_copied = server.payloads("O", 1).await[0][1..].starts_with(time);
                assert_eq!(has_copied, is_copied, "{script}");
            }
            None => server.check("SELECT * FROM o;\n=").await,
        }
        server.stop().await;
    };
    join_all(cases.map(check)).await;
}
