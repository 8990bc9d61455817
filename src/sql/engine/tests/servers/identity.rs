//! What `SELECT *` keeps of a record, in every format.

use bytes::Bytes;
use futures::future::join_all;
use ottla_client::{Record, partition_for_key};
use ottla_schema::{format::Format as SchemaType, wire};

use super::{records::header, *};

async fn check_identity(format: &str, options: &str, has_schema_id: bool) {
    let server = Server::start().await;
    let script = format!(
        "CREATE STREAM s (k STRING KEY, v STRING) WITH (KAFKA_TOPIC='$s', PARTITIONS=1, \
             FORMAT='{format}'{options});
         INSERT INTO s (ROWTIME, k, v) VALUES (7, 'a', 'x'), (5, NULL, 'y');
         INSERT INTO s (ROWTIME, k) VALUES (6, 'b');"
    );
    server.check(&script).await;
    let first = server.consume("s", 3).await.remove(0);
    let headers = vec![header("h", Some(b"\xff")), header("é", None), header("h", Some(b""))];
    let with_headers = Record { headers, ..first.clone() };
    let more = [
        with_headers.clone(),
        Record { value: None, timestamp_ms: 8, ..with_headers },
        first,
        Record { timestamp_ms: 9, ..Record::default() },
    ];
    server.produce("s", more.map(|record| (0, record))).await;
    server.check("CREATE STREAM o AS SELECT * FROM s;").await;
    // The name of a key's schema, and so its ID, depends on the stream.
    let payload = |it: Option<Bytes>| it.map(|it| it.slice(if has_schema_id { 5.. } else { 0.. }));
    let payloads = async |topic| {
        let strip = |it: Record| Record { key: payload(it.key), value: payload(it.value), ..it };
        Vec::from_iter(server.consume(topic, 7).await.into_iter().map(strip))
    };
    assert_eq!(payloads("O").await, payloads("s").await, "{format}{options}");
    assert_eq!(server.errors_after(7).await, 0);
    if !options.is_empty() {
        server.check("SELECT k FROM o WHERE v IS NULL;\n= [\"b\"]").await;
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster with a registry"]
async fn an_identity_query_keeps_keys_values_nulls_headers_and_timestamps() {
    let optional = ", VALUE_PROTOBUF_NULLABLE_REPRESENTATION='OPTIONAL'";
    let wrappers = ", KEY_PROTOBUF_NULLABLE_REPRESENTATION='WRAPPER', \
                    VALUE_PROTOBUF_NULLABLE_REPRESENTATION='wrapper'";
    let mut cases = vec![("KAFKA", "", false), ("DELIMITED", "", false), ("JSON", "", false)];
    cases.extend([("JSON_SR", "", true), ("AVRO", "", true)]);
    for options in ["", optional, wrappers] {
        cases.extend([("PROTOBUF", options, true), ("PROTOBUF_NOSR", options, false)]);
    }
    let checks = cases.into_iter().map(|it| check_identity(it.0, it.1, it.2));
    join_all(checks).await;
}

pub(super) fn record(key: &[u8], value: &[u8]) -> Record {
    let [key, value] = [key, value].map(|it| Some(Bytes::copy_from_slice(it)));
    Record { key, value, headers: vec![header("h", Some(b"x"))], timestamp_ms: 1 }
}

impl Server {
    pub(super) async fn send(&self, records: &[Record]) {
        self.produce("s", records.iter().map(|record| (0, record.clone()))).await;
    }

    /// Waits until the query whose ID starts with `id` has read `records`, and returns its errors.
    pub(super) async fn errors_of(&self, id: &str, records: usize) -> u64 {
        let read = async {
            loop {
                let queries = self.session().await.queries().await.unwrap();
                let counters =
                    queries.iter().find(|it| it.id.starts_with(id)).unwrap().status.counters;
                if counters.consumed >= records as u64 {
                    return counters.rejected;
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(DEADLINE, read).await.unwrap()
    }

    /// Checks each kind of identity query over the topic `s`. `source` has the columns and the
    /// properties.
    async fn check_copies(self, source: &str, input: &[Record], expected: &[Record]) {
        let source = source.replace("WITH (", "WITH (KAFKA_TOPIC='$s', PARTITIONS=1, ");
        let table = source.replace(" KEY,", " PRIMARY KEY,").replace(" KEY)", " PRIMARY KEY)");
        self.check(&format!("CREATE STREAM s {source}; CREATE TABLE t {table};")).await;
        self.send(input).await;
        let script = "CREATE STREAM o AS SELECT * FROM s;
                      CREATE TABLE p AS SELECT * FROM t WHERE ROWTIME > 0;";
        self.check(script).await;
        assert_eq!(self.consume("O", input.len()).await, expected, "{source}");
        let keyless = |all: &[Record]| {
            Vec::from_iter(all.iter().map(|it| Record { key: None, ..it.clone() }))
        };
        assert_eq!(keyless(&self.consume("P", input.len()).await), keyless(expected), "{table}");
        assert_eq!(self.run("SELECT * FROM o;").await, self.run("SELECT * FROM s;").await);
        self.check("INSERT INTO o SELECT * FROM s WHERE ROWTIME > 0;").await;
        assert_eq!(self.consume("O", 2 * input.len()).await[input.len()..], *expected, "{source}");
        for id in ["CSAS", "INSERT"] {
            assert_eq!(self.errors_of(id, input.len()).await, 0, "{id}: {source}");
        }
        self.stop().await;
    }
}

pub(super) const MAX: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster with a registry"]
async fn an_identity_query_keeps_what_columns_cannot_hold() {
    let same = |key: &[u8], value: &[u8]| [record(key, value), record(key, value)];
    let json = concat!(
        r#"{"S":5,"N":12.9,"D":0.12345678901234567890123,"T":"2024-05-31T13:00:00.000001+02:00","#,
        r#""R":[{"X":{"a":[true]}},{"X":"[1]"}],"M":{"a":9007199254740993,"b":-0.0}}"#
    );
    let nulls = br#"{"S":true,"N":null,"D":null,"T":null,"R":[{"X":null}],"M":null}"#;
    let cases = [
        (
            "(k STRING KEY, v STRING) WITH (FORMAT='KAFKA')",
            vec![same(b"k", b"a\xff"), same(b"", b"")],
        ),
        (
            "(k INT KEY, v DOUBLE) WITH (FORMAT='KAFKA')",
            vec![same(&[0; 4], &[0xff; 8]), same(&[1; 4], &(-0.0_f64).to_be_bytes())],
        ),
        (
            "(k INT KEY, a STRING, b STRING, d DOUBLE, t TIME) WITH (FORMAT='DELIMITED')",
            vec![
                same(b"7", br#","",0.12345678901234567890123,13:00:00.000001"#),
                [record(b"008", b" a,b, 1.50 ,00:00:01"), record(b"8", br#"" a",b,1.5,1000"#)],
                [record(b" 9", br#""a","", 2 ,00:00:01"#), record(b"9", br#"a,"",2.0,1000"#)],
            ],
        ),
        (
            "(k INT KEY, v STRING) WITH (FORMAT='DELIMITED')",
            vec![same(b"1", br#""""#), same(b"2", b"")],
        ),
        (
            "(k STRING KEY, s STRING, n INT, d DOUBLE, t TIMESTAMP, r ARRAY<STRUCT<x STRING>>, \
             m MAP<STRING, DOUBLE>) WITH (FORMAT='JSON')",
            vec![
                same(b"7", json.as_bytes()),
                // The names and the missing members are those of the columns.
                [record(b"8", br#"{"secret":1,"s":true,"r":[{"secret":1}]}"#), record(b"8", nulls)],
            ],
        ),
        (
            "(k INT KEY, t TIMESTAMP, d DATE, n INT, b BOOLEAN, m DECIMAL(4, 2), s STRING) \
             WITH (FORMAT='JSON')",
            // Only a value that its column cannot hold keeps its spelling.
            Vec::from_iter([(1, r#""2""#, "2"), (2, "2.5", "2.5")].map(|(key, read, written)| {
                let input = format!(
                    r#"{{"t":"2024-05-31T13:00:00Z","d":"1970-01-03","n":{read},"b":"true","m":"1.5","s":"\u0041"}}"#
                );
                let output =
                    format!(r#"{{"T":1717160400000,"D":2,"N":{written},"B":true,"M":1.50,"S":"A"}}"#);
                [(format!("\"{key}\""), input), (key.to_string(), output)]
                    .map(|(key, value)| record(key.as_bytes(), value.as_bytes()))
            })),
        ),
        (
            "(k BIGINT KEY, m MAP<BIGINT, BIGINT>) WITH (FORMAT='PROTOBUF_NOSR', \
             KEY_PROTOBUF_NULLABLE_REPRESENTATION='WRAPPER', \
             VALUE_PROTOBUF_NULLABLE_REPRESENTATION='WRAPPER')",
            vec![same(
                &[b"\x0a\x0b\x08", MAX].concat(),
                &[b"\x0a\x18\x08", MAX, b"\x12\x0b\x08", MAX].concat(),
            )],
        ),
        (
            "(k BIGINT KEY, u BIGINT, t TIMESTAMP, f DOUBLE, r ARRAY<STRUCT<x INT>>, \
             m MAP<INT, STRUCT<x INT>>) WITH (FORMAT='PROTOBUF_NOSR')",
            vec![
                same(
                    &[b"\x08", MAX].concat(),
                    &[b"\x08", MAX, b"\x12\x02\x10\x01"].concat(),
                ),
                // A float becomes a double, also beside nanoseconds.
                [record(b"\x08\x02", b"\x1d\0\0\0\x40"), record(b"\x08\x02", b"\x19\0\0\0\0\0\0\0\x40")],
                [
                    record(b"\x08\x03", b"\x12\x02\x10\x01\x1d\0\0\0\x40"),
                    record(b"\x08\x03", b"\x12\x02\x10\x01\x19\0\0\0\0\0\0\0\x40"),
                ],
                same(b"\x08\x00", b"\x08\x00"),
                // Fields without a column are dropped at every level.
                [
                    record(
                        b"\x08\x01\x10\x07",
                        b"\x22\x04\x08\x00\x10\x07\x2a\x04\x12\x02\x10\x07\x30\x07",
                    ),
                    record(b"\x08\x01", b"\x22\x02\x08\x00\x2a\x02\x12\x00"),
                ],
            ],
        ),
    ];
    let check = async |(source, pairs): (&str, Vec<[Record; 2]>)| {
        let [input, expected] =
            [0, 1].map(|side| Vec::from_iter(pairs.iter().map(|it| it[side].clone())));
        Server::start().await.check_copies(source, &input, &expected).await;
    };
    join_all(cases.map(check)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a cluster with a registry"]
async fn a_row_and_its_tombstone_have_the_same_key() {
    // The tombstone's key is the encoding of the columns.
    let cases = [
        ("JSON", "k INT", r#""1""#, "1"),
        ("JSON", "k TIMESTAMP", r#""1970-01-01T00:00:01Z""#, "1000"),
        ("JSON", "k STRING", "1", r#""1""#),
        ("DELIMITED", "k INT", " 01", "1"),
        ("DELIMITED", "j INT PRIMARY KEY, k STRING", r#"1,"a""#, "1,a"),
        ("PROTOBUF_NOSR", "j INT PRIMARY KEY, k INT", "\x08\x01\x10\0", "\x08\x01"),
    ];
    let check = async |(format, keys, row, tombstone): (&str, &str, &str, &str)| {
        let server = Server::start().await;
        let script = format!(
            "CREATE TABLE s ({keys} PRIMARY KEY, v INT) \
                 WITH (KAFKA_TOPIC='$s', PARTITIONS=1, KEY_FORMAT='{format}', VALUE_FORMAT='JSON');
             CREATE TABLE o AS SELECT * FROM s WHERE v > 0;"
        );
        server.check(&script).await;
        let value = br#"{"V":1}"#;
        let kept = record(tombstone.as_bytes(), value);
        let expected = [kept.clone(), Record { value: None, ..kept }];
        server.send(&[record(row.as_bytes(), value)]).await;
        server.consume("O", 1).await;
        server.send(&expected[1..]).await;
        assert_eq!(server.consume("O", 2).await, expected, "{format} {row}");
        assert_eq!(server.errors_after(2).await, 0, "{format} {row}");
        server.stop().await;
    };
    join_all(cases.map(check)).await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_plain_schema_is_derived_and_keeps_its_digits() {
    let server = Server::start().await;
    let schema = r#"{"type":"object","properties":{"d":{"type":"number"}}}"#;
    let id = server.register("s", SchemaType::Json, schema).await;
    let numbers = ["1.5", "0.12345678901234567890123"];
    let value = |number| format!(r#"{{"d":{number},"secret":1}}"#);
    server.send(&numbers.map(|it| record(b"k", &wire::join(id, value(it).as_bytes())))).await;
    let script = "CREATE STREAM s WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='JSON_SR');
                  CREATE STREAM o AS SELECT * FROM s;
                  CREATE STREAM p AS SELECT d * 2 FROM s;";
    server.check(script).await;
    let written = server.consume("O", 2).await.into_iter().map(|it| it.value.unwrap().slice(5..));
    assert_eq!(Vec::from_iter(written), numbers.map(|it| format!(r#"{{"D":{it}}}"#)));
    assert_eq!([server.errors_of("CSAS_O", 2).await, server.errors_of("CSAS_P", 2).await], [0, 1]);
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn json_that_its_columns_cannot_hold_fails() {
    let server = Server::start().await;
    let script = "
        CREATE STREAM s (s STRING, x STRING, n INT, d DOUBLE, t TIME) \
            WITH (KAFKA_TOPIC='$s', PARTITIONS=1, VALUE_FORMAT='JSON');
        CREATE STREAM o AS SELECT s, LEN(x), n, d, t FROM s;";
    server.check(script).await;
    let kept = [
        r#"{"s":1,"x":{},"n":"12","t":"13:00:00.250000"}"#,
        r#"{"n":1.0e1,"d":0.30000000000000004}"#,
    ];
    let changed = [
        r#"{"n":12.9}"#,
        r#"{"d":9007199254740993}"#,
        r#"{"d":1e-999}"#,
        r#"{"t":"13:00:00.0001"}"#,
    ];
    for (values, records, errors) in [(&kept[..], 2, 0), (&changed, 6, 4)] {
        server.send(&Vec::from_iter(values.iter().map(|it| record(b"k", it.as_bytes())))).await;
        assert_eq!(server.errors_after(records).await, errors);
    }
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_copied_key_is_where_a_join_expects_it() {
    let server = Server::start().await;
    let script = "
        CREATE STREAM s (k STRING KEY, a INT) WITH (KAFKA_TOPIC='$s', FORMAT='JSON', PARTITIONS=4);
        CREATE TABLE t (k STRING PRIMARY KEY, b INT) WITH (KAFKA_TOPIC='$t', FORMAT='JSON', PARTITIONS=4);
        INSERT INTO t (ROWTIME, k, b) VALUES (0, '1', 1), (0, '2', 2), (0, '3', 3);
        CREATE STREAM o AS SELECT * FROM s;
        CREATE STREAM j WITH (PARTITIONS=1) AS SELECT o.k, b FROM o JOIN t ON o.k = t.k;";
    server.check(script).await;
    let keys = ["1", "2", "3"];
    let partition = |key: &str| partition_for_key(key.as_bytes(), 4);
    assert!(keys.iter().any(|key| partition(key) != partition(&format!("\"{key}\""))));
    server.send(&keys.map(|key| record(key.as_bytes(), b"{}"))).await;
    assert_eq!(server.consume("J", 3).await.len(), 3);
    assert_eq!(server.errors_of("CSAS_J", 6).await, 0);
    server.stop().await;
}
