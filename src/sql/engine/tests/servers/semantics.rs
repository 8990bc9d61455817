//! The results that `ottla.sql.match.ksqldb` selects, and valid statements of ksqlDB's dialect.

use super::Server;

const MATCH: &str = "SET 'ottla.sql.match.ksqldb'='true';";
const S: &str = "CREATE STREAM s (k STRING KEY, a STRING, b STRING) WITH (KAFKA_TOPIC='$s', \
                 VALUE_FORMAT='JSON', PARTITIONS=1);";

impl Server {
    /// The keys of the first records of a topic, as text.
    async fn keys(&self, topic: &str, count: usize) -> String {
        self.check(&format!(
            "CREATE STREAM raw_{topic} (k STRING KEY, v STRING) WITH (KAFKA_TOPIC='${topic}', \
             FORMAT='KAFKA');"
        ))
        .await;
        self.run(&format!("SELECT k FROM raw_{topic} EMIT CHANGES LIMIT {count};")).await
    }
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_function_has_one_meaning_with_the_property() {
    let server = Server::start().await;
    let select = "SELECT REGEXP_REPLACE(a, '-', ''), SUBSTRING(a, -3), FROM_UNIXTIME(ms), ROUND(d) \
                  FROM t";
    let ksqldb = r#"["abc","b-c","2023-11-14T22:13:20.000",-2]"#;
    let script = format!(
        r#"CREATE STREAM t (a STRING, ms BIGINT, d DOUBLE) WITH (KAFKA_TOPIC='$t', VALUE_FORMAT='JSON', PARTITIONS=1);
        INSERT INTO t VALUES ('a-b-c', 1700000000000, -2.5);
        {select};
        = {ksqldb}
        {MATCH} {select} ORDER BY a;
        = {ksqldb}
        {MATCH} SELECT ROUND(ms, -3), TRIM(' a '), CEIL(ms), LOG(1), ARRAY_REMOVE([1, 1, 2], 1) FROM t ORDER BY a;
        = [1700000000000,"a",1700000000000,0.0,[2]]
        SELECT REGEXP_REPLACE(a, '-', ''), SUBSTRING(a, -3), ROUND(d) FROM t ORDER BY a;
        = ["ab-c","a-b-c",-3.0]"#
    );
    server.check(&script).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn the_property_selects_the_keys_in_a_pull_querys_header() {
    let server = Server::start().await;
    let windowed = "CREATE TABLE w (k STRING PRIMARY KEY, n INT) WITH (KAFKA_TOPIC='$w', \
                    VALUE_FORMAT='JSON', PARTITIONS=1, WINDOW_TYPE='SESSION');";
    server.check(&format!("{S} {windowed}")).await;
    for (setting, source, keys) in
        [("", "s", "K"), ("", "w", "K"), (MATCH, "s", ""), (MATCH, "w", "K WINDOWSTART WINDOWEND")]
    {
        let rows = server.start_query(&format!("{setting} SELECT * FROM {source};")).await;
        assert_eq!(rows.unwrap().keys.join(" "), keys);
    }
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn expressions_follow_the_property_and_a_query_keeps_its_choice() {
    let server = Server::start().await;
    let records = r#"JSON_RECORDS('{"c":"Oslo"}')['c']"#;
    let select = format!(
        r#"SELECT {records}, PARSE_DATE('2026-01-31 n/a', 'yyyy-MM-dd'), EXTRACTJSONFIELD('{{"x":1}} n/a', a), MAP(k := 1, b := 2), TRANSFORM(ARRAY[2, NULL], n => n * 2), FILTER(ARRAY[2, NULL], n => n + 1 > 0), TRANSFORM(ARRAY[2, NULL], n => IFNULL(n, 0) * 2) FROM s"#
    );
    let ksqldb = r#"["Oslo","2026-01-31","1",{"k":1,"null":2},null,null,[4,0]]"#;
    let script = format!(
        r#"{S}
        INSERT INTO s VALUES ('k', '@.x', NULL);
        {select};
        = ["\"Oslo\"",null,null,null,[4,null],[2],[4,0]]
        {MATCH} {select};
        = {ksqldb}
        {MATCH} {select} EMIT CHANGES LIMIT 1;
        = {ksqldb}
        {MATCH} CREATE STREAM o AS SELECT k, {records} AS c FROM s;
        CREATE STREAM released AS SELECT k, {records} AS c FROM s;
        SELECT c FROM o EMIT CHANGES LIMIT 1;
        = ["Oslo"]
        CREATE OR REPLACE STREAM o AS SELECT k, {records} AS c, b FROM s;
        {MATCH} CREATE OR REPLACE STREAM released AS SELECT k, {records} AS c, b FROM s;
        ! RELEASED was created with ottla.sql.match.ksqldb=false
        {MATCH} INSERT INTO s VALUES ({records}, 'a', 'b');
        SELECT k, c FROM o WHERE k = 'Oslo' EMIT CHANGES LIMIT 1;
        = ["Oslo","Oslo"]
        SELECT c FROM released EMIT CHANGES LIMIT 2;
        = ["\"Oslo\""] ["\"Oslo\""]"#
    );
    server.check(&script).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn keys_keep_the_encoding_that_their_stream_was_created_with() {
    let server = Server::start().await;
    let rekey = "WITH (KEY_FORMAT='JSON') AS SELECT a, b, k FROM s PARTITION BY a, b;";
    let delimited = "KEY_FORMAT='DELIMITED', VALUE_FORMAT='JSON', PARTITIONS=8);";
    let script = format!(
        r#"{S}
        INSERT INTO s (k) VALUES ('k');
        CREATE STREAM PLAIN {rekey}
        {MATCH} CREATE STREAM MATCHED {rekey}
        CREATE STREAM d (k INT KEY, v INT) WITH (KAFKA_TOPIC='$d', {delimited}
        {MATCH} CREATE TABLE q (k INT PRIMARY KEY, w INT) WITH (KAFKA_TOPIC='$q', {delimited}
        INSERT INTO q VALUES (-7, 1); {MATCH} INSERT INTO d VALUES (-7, 2);
        SELECT d.k, v, w FROM d JOIN q ON d.k = q.k EMIT CHANGES LIMIT 1;
        = [-7,2,1]"#
    );
    server.check(&script).await;
    assert_eq!(server.keys("PLAIN", 1).await, "[null]");
    assert_eq!(server.keys("MATCHED", 1).await, r#"["{\"A\":null,\"B\":null}"]"#);
    assert_eq!(server.keys("d", 1).await, r#"["-7"]"#);
    assert_eq!(server.keys("q", 1).await, r#"["\"-7\""]"#);
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn the_property_infers_a_protobuf_wrapper_as_its_primitive() {
    let server = Server::start().await;
    let schema = r#"syntax = "proto3"; import "google/protobuf/wrappers.proto";
                    message M { int32 n = 1; google.protobuf.StringValue name = 2; }"#;
    let url = std::env::var("OTTLA_TEST_REGISTRY").unwrap();
    let url = format!("{url}/subjects/{}p-value/versions", server.prefix);
    drop(ottla_core::tls::crypto_provider().install_default());
    let request = reqwest::Client::builder().no_proxy().build().unwrap().post(url);
    let body = serde_json::json!({ "schemaType": "PROTOBUF", "schema": schema }).to_string();
    let request = request.header("content-type", "application/json").body(body);
    assert!(request.send().await.unwrap().status().is_success());
    let with = "WITH (KAFKA_TOPIC='$p', VALUE_FORMAT='PROTOBUF', PARTITIONS=1);";
    let script = format!(
        r#"CREATE STREAM wrapped {with} {MATCH} CREATE STREAM plain {with}
        DESCRIBE wrapped;
        = N INTEGER, NAME STRUCT<`VALUE` STRING> in $p as [Kafka, Protobuf]
        DESCRIBE plain;
        = N INTEGER, NAME STRING in $p as [Kafka, Protobuf]
        INSERT INTO wrapped VALUES (1, STRUCT(value := 'a')); INSERT INTO plain VALUES (2, ''), (3, NULL);
        SELECT * FROM plain;
        = [1,"a"] [2,""] [3,null]
        SELECT * FROM wrapped;
        = [1,{{"VALUE":"a"}}] [2,{{"VALUE":""}}] [3,null]"#
    );
    server.check(&script).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn valid_queries_are_accepted() {
    let server = Server::start().await;
    let script = format!(
        r#"{S}
        INSERT INTO s VALUES ('k', 'n/a', 'b');
        SELECT k FROM s WHERE PARSE_DATE(a, 'dd.MM.yyyy') IS NULL EMIT CHANGES LIMIT 1;
        = ["k"]
        SELECT k, CUONT(a) FROM s GROUP BY k EMIT CHANGES;
        ! unknown function CUONT; did you mean COUNT?
        SELECT AS_VALUE(k), ATTR(b), SUM_LIST(ARRAY[1, 2]) FROM s GROUP BY AS_VALUE(k) EMIT CHANGES LIMIT 1;
        = ["k","b",3]
        CREATE STREAM digits AS SELECT k, a AS 7d, STRUCT(1st := b) AS 2Long FROM s;
        SELECT 7d, digits.7d AS x, 2long->1st, 8d, 1 + 2e FROM digits WHERE 7d = 'n/a' EMIT CHANGES LIMIT 1;
        = ["n/a","n/a","b",8,3]
        SELECT 2long->1st 2nd FROM digits EMIT CHANGES LIMIT 1;
        = ["b"]
        SELECT 7d FROM digits ORDER BY 7d;
        = ["n/a"]
        CREATE STREAM w (k STRING KEY, n DECIMAL(9, 2), m BIGINT) WITH (KAFKA_TOPIC='$w', VALUE_FORMAT='JSON', PARTITIONS=1);
        INSERT INTO w SELECT k, 0.125 AS n, 1 AS m FROM s;
        ! its value columns are
        INSERT INTO w SELECT k, 0 AS n, LEN(a) AS m FROM s;
        SELECT * FROM w EMIT CHANGES LIMIT 1;
        = ["k",0.00,3]
        EXPLAIN CREATE STREAM e AS SELECT *, ROWOFFSET AS o FROM s PARTITION BY ROWOFFSET;
        EXPLAIN CREATE STREAM e AS SELECT * FROM s PARTITION BY ROWTIME;
        CREATE STREAM p AS SELECT * FROM s PARTITION BY ROWPARTITION;
        DESCRIBE p;
        = KSQL_COL_0 INTEGER, A STRING, B STRING, K STRING in $P as [Kafka, Json]"#
    );
    server.check(&script).await;
    for format in ["JSON", "KAFKA", "DELIMITED"] {
        let script = format!(
            "CREATE STREAM only_{format} (k INT KEY) WITH (KAFKA_TOPIC='${format}', \
             VALUE_FORMAT='{format}', PARTITIONS=1);
             INSERT INTO only_{format} VALUES (7);
             SELECT * FROM only_{format};
             = [7]"
        );
        server.check(&script).await;
    }
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn ksqldbs_properties_take_effect() {
    let server = Server::start().await;
    let no_scans = "SET 'ksql.query.pull.table.scan.enabled'='false';";
    let limits = "SET 'ksql.functions.collect_list.limit'='2'; \
                  SET 'ksql.functions.collect_set.limit'='1';";
    let script = format!(
        r#"{S}
        INSERT INTO s VALUES ('z', '2024', 'x'), ('z', 'n/a', 'y'), ('z', '2025', 'z'), ('a', '2026', 'a');
        {limits} CREATE TABLE t AS SELECT k, COLLECT_LIST(b) l, COLLECT_SET(b) d, COUNT(*) n FROM s GROUP BY k;
        {no_scans} SELECT * FROM t WHERE k > 'm';
        ~ ["z",["x","y"],["x"],3]
        {no_scans} SELECT k FROM t WHERE n = 1 AND (k BETWEEN 'a' AND 'b' OR 'y' <= k);
        ~ ["a"]
        {no_scans} SELECT k FROM t WHERE k > 'm' OR n = 1;
        ! the query scans table T
        CREATE STREAM timed (a STRING) WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='JSON', TIMESTAMP='a', TIMESTAMP_FORMAT='yyyy');
        SELECT a FROM timed EMIT CHANGES LIMIT 2;
        = ["2024"] ["2025"]
        SET 'ksql.timestamp.throw.on.invalid'='true'; SELECT a FROM timed EMIT CHANGES LIMIT 2;
        ! offset 1 of $s-0"#
    );
    server.check(&script).await;
    server.stop().await;
}
