//! A table on a change topic loses the rows that a `TRUNCATE` or a capture's repair removes.

use ottla_client::{ConfigChange, Record};
use ottla_data::capture::{
    MERGED_HEADER, Marker,
    Phase::{self, Begin, End},
};
use serde_json::{Value as Json, json};

use super::{
    envelopes::{envelope, with_header},
    identity::record,
    *,
};
use crate::runtime::QueryState;

fn value(op: &str, n: Option<i32>) -> Vec<u8> {
    let of = |field: &str, fields: Json| json!({"field": field, "type": "struct", "optional": true, "fields": fields});
    let fields = json!([
        of("after", json!([{"field": "n", "type": "int32"}])),
        of("source", json!([{"field": "connector", "type": "string"}])),
        {"field": "op", "type": "string"},
    ]);
    let after = n.map(|n| json!({"n": n}));
    let payload = json!({"after": after, "source": {"connector": "postgresql"}, "op": op});
    envelope(&json!({"type": "struct", "fields": fields}), &payload)
}

fn row(id: i32, n: i32) -> Record {
    let schema = json!({"type": "struct", "fields": [{"field": "id", "type": "int32"}]});
    record(&envelope(&schema, &json!({"id": id})), &value("c", Some(n)))
}

fn truncate() -> Record {
    Record { key: None, ..record(b"", &value("t", None)) }
}

fn marker(phase: Phase, id: i64) -> Record {
    Marker { id, phase, table: "t".into(), partitions: 1 }.to_produced(1)
}

/// It declares neither `op` nor `source`. A stream creates the topic, because that of a table is
/// compacted, and would reject the records without a key.
fn table(name: &str, topic: &str, partitions: i32) -> String {
    let with =
        format!("WITH (KAFKA_TOPIC='${topic}', FORMAT='CONNECT_JSON', PARTITIONS={partitions})");
    format!(
        "CREATE STREAM raw_{name} (id INT KEY, after STRUCT<n INT>) {with}; \
         CREATE TABLE {name} (id INT PRIMARY KEY, after STRUCT<n INT>) {with};"
    )
}

impl Server {
    async fn with_changes(partitions: i32) -> Self {
        let server = Self::start().await;
        server.check(&table("changes", "s", partitions)).await;
        server
    }

    /// Waits for the pull query and the ad-hoc query on `changes`, and for its `copy`.
    async fn expect_rows(&self, rows: &str) {
        let script = format!(
            "SELECT id, after->n FROM changes;
             ~ {rows}
             SELECT id, after->n FROM changes ORDER BY id;
             = {rows}
             SELECT * FROM copy ORDER BY id;
             ~ {rows}"
        );
        self.check(&script).await;
    }

    /// Waits until the stream `name` has `records`, and checks that its table then fails.
    async fn expect_notice(&self, name: &str, records: usize) {
        let script = format!(
            "SELECT COUNT(*) FROM {name};
             ~ [{records}]
             SELECT COUNT(*) FROM {name}_rows;
             ! {NOT_PASSED_ON}"
        );
        self.check(&script).await;
    }

    /// Waits until the query whose ID starts with `id` has stopped with an error that has `part`.
    async fn expect_failure(&self, id: &str, part: &str) {
        let find = async {
            loop {
                let queries = self.session().await.queries().await.unwrap();
                let query = queries.iter().find(|it| it.id.starts_with(id)).unwrap();
                if query.status.failures.iter().any(|it| it.error.message.contains(part)) {
                    return;
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(DEADLINE, find).await.expect(part);
    }

    /// The state and the restarts of the only query.
    async fn health(&self) -> (QueryState, u64) {
        let status = &self.session().await.queries().await.unwrap()[0].status;
        (status.state, status.counters.restarts)
    }

    /// The source table is truncated, and dropped during the snapshot of its repair.
    async fn with_abandoned_repair() -> Self {
        let server = Self::with_changes(2).await;
        server.produce("s", [(1, row(2, 2)), (1, marker(Begin, 1))]).await;
        server.send(&[row(1, 1), truncate(), row(3, 3), marker(Begin, 1), row(3, 3)]).await;
        server.check(COPY).await;
        server
    }
}

const COPY: &str = "CREATE TABLE copy AS SELECT id, after->n FROM changes;";

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_repair_and_a_truncate_remove_rows_from_every_kind_of_query() {
    let server = Server::with_changes(1).await;
    let sums =
        "CREATE TABLE sums AS SELECT after->n AS n, COUNT(*) FROM changes GROUP BY after->n;";
    server.check(&format!("{COPY} {sums}")).await;
    // The table fills several pages of a sweep.
    server.send(&Vec::from_iter((1..=300).map(|id| row(id, 7)))).await;
    server.send(&[marker(Begin, 1), row(1, 8), marker(Begin, 2), row(2, 8)]).await;
    assert_eq!(server.errors_of("CTAS_COPY", 304).await, 0);
    let script = "
        SELECT * FROM sums ORDER BY n;
        ~ [7,298] [8,2]
        SELECT COUNT(*) FROM copy;
        = [300]
        SELECT after->n FROM changes WHERE id = 1;
        = [8]
        PAUSE ALL;";
    server.check(script).await;
    server.send(&[row(3, 7), marker(End, 2), row(4, 9)]).await;
    server.check("RESUME ALL;").await;
    server.expect_rows("[2,8] [3,7] [4,9]").await;
    server.check("SELECT * FROM sums ORDER BY n;\n~ [7,1] [8,1] [9,1]").await;

    server.send(&[truncate(), row(5, 9)]).await;
    server.expect_rows("[5,9]").await;
    let script = "
        SELECT * FROM sums ORDER BY n;
        ~ [7,0] [8,0] [9,1]
        SELECT after->n FROM changes WHERE id = 4;
        =
        SELECT id FROM changes WHERE id IN (1, 5) EMIT CHANGES LIMIT 6;
        = [1] [5] [1] -[1] -[5] [5]
        SELECT id FROM changes EMIT CHANGES;
        ! the record at offset 300 of $s-0
        SELECT COUNT(*) FROM `$s`;
        = [306]";
    server.check(script).await;
    assert_eq!(server.errors_of("CTAS_COPY", 309).await, 0);
    for query in ["SELECT id FROM changes;", "SELECT COUNT(*) FROM changes;"] {
        assert_eq!(server.warning(query).await, "");
    }
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn joins_lose_the_removed_rows_of_either_side() {
    let server = Server::with_changes(1).await;
    let script = format!(
        "{}
         CREATE STREAM visits (id INT KEY, n INT) WITH (KAFKA_TOPIC='$v', FORMAT='JSON', PARTITIONS=1);
         CREATE TABLE by_key AS SELECT c.id, o.after->n FROM changes c JOIN others o ON c.id = o.id;
         CREATE TABLE by_value AS SELECT c.id, o.after->n FROM changes c JOIN others o ON c.after->n = o.id;",
        table("others", "o", 1)
    );
    server.check(&script).await;
    let send_others = async |records: Vec<Record>| {
        server.produce("o", records.into_iter().map(|record| (0, record))).await;
    };
    let expect = async |by_key: &str, by_value: &str| {
        server.check(&format!("SELECT * FROM by_key ORDER BY 1;\n~ {by_key}")).await;
        server.check(&format!("SELECT * FROM by_value ORDER BY 1;\n~ {by_value}")).await;
    };
    server.send(&[row(1, 2), row(2, 3), row(3, 1)]).await;
    send_others(vec![row(1, 10), row(2, 20), row(3, 30)]).await;
    expect("[1,10] [2,20] [3,30]", "[1,20] [2,30] [3,10]").await;
    send_others(vec![marker(Begin, 1), row(1, 10), row(2, 21), marker(End, 1)]).await;
    expect("[1,10] [2,21]", "[1,21] [3,10]").await;
    server.send(&[truncate(), row(2, 1)]).await;
    expect("[2,21]", "[2,10]").await;

    let script = "
        INSERT INTO visits (id, n) VALUES (1, 0), (2, 0);
        SELECT v.id, c.after->n FROM visits v LEFT JOIN changes c ON v.id = c.id EMIT CHANGES LIMIT 2;
        = [1,null] [2,1]";
    server.check(script).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn with_several_partitions_a_truncate_stops_queries_until_a_repair() {
    let server = Server::with_changes(2).await;
    server.check(COPY).await;
    server.produce("s", [(0, row(1, 1)), (1, row(2, 2)), (1, row(3, 3))]).await;
    server.expect_rows("[1,1] [2,2] [3,3]").await;
    server.send(&[truncate(), row(4, 4)]).await;
    server.expect_failure("CTAS_COPY", "the TRUNCATE at offset 1 of").await;
    for query in ["SELECT * FROM changes WHERE id = 2;", "SELECT COUNT(*) FROM changes;"] {
        let fail = async {
            while !server.run(query).await.contains("the TRUNCATE at offset 1 of $s-0") {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(DEADLINE, fail).await.expect(query);
    }
    // These need not scan the record of the TRUNCATE.
    for rest in ["WHERE ROWPARTITION = 1", "WHERE ROWOFFSET > 1", "WHERE ROWPARTITION = 1 LIMIT 1"]
    {
        let query = format!("SELECT id FROM changes {rest}");
        server.check(&format!("SELECT * FROM ({query}) q;\n! the TRUNCATE at offset 1 of")).await;
    }

    let repair = |partition, row| [marker(Begin, 1), row, marker(End, 1)].map(|it| (partition, it));
    server.produce("s", repair(0, row(4, 4)).into_iter().chain(repair(1, row(3, 5)))).await;
    server.expect_rows("[3,5] [4,4]").await;
    server.check("SELECT id FROM changes WHERE ROWPARTITION = 1 ORDER BY id;\n= [3]").await;

    // After a repartition, a join cannot tell which partition's marker precedes a row.
    let join = "CREATE TABLE joined AS SELECT c.id, n FROM changes c JOIN copy ON c.id = copy.id;";
    server.check(join).await;
    server.expect_failure("CTAS_JOINED", "does not store them").await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_task_waits_at_a_truncate_until_a_repair_is_complete() {
    let first = Server::with_abandoned_repair().await;
    first.expect_failure("CTAS_COPY", "the TRUNCATE at offset 1 of").await;
    // The other partition continues.
    first.produce("s", [(1, row(4, 4))]).await;
    first.check("SELECT * FROM copy ORDER BY id;\n~ [1,1] [2,2] [4,4]").await;
    assert_eq!(first.health().await, (QueryState::Error, 0));
    first.check("PAUSE ALL; RESUME ALL;").await;
    let prefix = first.prefix.clone();
    first.stop().await;

    let server = Server::join(prefix, "key").await;
    server.expect_failure("CTAS_COPY", "the TRUNCATE at offset 1 of").await;
    // The snapshot takes several fetches.
    let snapshot = (5..5005).map(|id| row(id, 0));
    server.send(&Vec::from_iter([marker(Begin, 2)].into_iter().chain(snapshot))).await;
    server.produce("s", [(1, marker(Begin, 2)), (1, marker(End, 2))]).await;
    server.check("SELECT * FROM copy ORDER BY id;\n~ [1,1]").await;
    assert_eq!(server.health().await.0, QueryState::Error);
    server.send(&[marker(End, 2), row(5005, 0)]).await;
    server.check("SELECT COUNT(*), MIN(id), MAX(id) FROM copy;\n~ [5001,5,5005]").await;
    assert_eq!(server.health().await.0, QueryState::Running);
    // A new query passes the `TRUNCATE` too.
    let script = "
        SELECT id FROM changes WHERE id IN (1, 3, 5, 5005) EMIT CHANGES LIMIT 4;
        = [1] [5] -[1] [5005]";
    server.check(script).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_truncate_without_a_complete_repair_names_a_step_that_needs_no_capture() {
    let server = Server::with_abandoned_repair().await;
    let script = "
        SELECT id FROM changes WHERE id = 3 EMIT CHANGES LIMIT 1;
        ! the TRUNCATE at offset 1 of $s-0
        SELECT COUNT(*) FROM changes;
        ! the TRUNCATE at offset 1 of $s-0
        SELECT * FROM changes WHERE id = 2;
        ! keep the truncated rows by creating it again with ottla.sql.match.ksqldb
        DROP TABLE copy; DROP TABLE changes;
        SET 'ottla.sql.match.ksqldb'='true'; CREATE TABLE changes (id INT PRIMARY KEY, after STRUCT<n INT>) WITH (KAFKA_TOPIC='$s', FORMAT='CONNECT_JSON');
        CREATE TABLE kept AS SELECT id, after->n FROM changes;
        SELECT * FROM kept ORDER BY id;
        ~ [1,1] [2,2] [3,3]";
    server.check(script).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_limit_does_not_end_a_query_before_the_truncate_of_another_partition() {
    let server = Server::with_changes(2).await;
    // The second partition takes longer to read.
    let records = (2..5000).map(|id| row(id, 0)).chain([truncate()]).map(|record| (1, record));
    server.produce("s", records.chain([(0, row(1, 1))])).await;
    let script = "
        SELECT * FROM (SELECT id FROM changes) q LIMIT 1;
        ! the TRUNCATE at offset 4998 of $s-1";
    server.check(script).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_truncate_in_a_merged_topic_stops_queries_and_deletes_no_row() {
    let server = Server::with_changes(1).await;
    server.check(COPY).await;
    server.send(&[row(1, 1)]).await;
    server.expect_rows("[1,1]").await;
    server.send(&[with_header(MERGED_HEADER, "true", truncate())]).await;
    server.expect_failure("CTAS_COPY", "only one of the tables").await;
    let script = "
        SELECT COUNT(*) FROM changes;
        ! only one of the tables
        SELECT * FROM copy ORDER BY id;
        = [1,1]";
    server.check(script).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn only_a_change_event_truncates_and_never_a_table_that_matches_ksqldb() {
    for format in ["JSON", "AVRO", "PROTOBUF", "JSON_SR"] {
        let server = Server::start().await;
        let with = format!("WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='{format}', PARTITIONS=1)");
        let script = format!(
            "CREATE STREAM s (id INT KEY, n INT, op STRING, `source` STRUCT<db STRING>) {with};
             CREATE TABLE t (id INT PRIMARY KEY, n INT) {with};
             SET 'ottla.sql.match.ksqldb'='true'; CREATE TABLE lossy (id INT PRIMARY KEY, n INT) {with};
             INSERT INTO s (id, n, op) VALUES (1, 1, 'c'), (NULL, 2, 't');
             SELECT * FROM t ORDER BY id;
             = [1,1]
             INSERT INTO s VALUES (NULL, 0, 't', STRUCT(db := 'shop')), (3, 3, 'c', NULL);
             SELECT * FROM t ORDER BY id;
             = [3,3]
             SELECT * FROM lossy;
             = [1,1] [3,3]"
        );
        server.check(&script).await;
        server.send(&[marker(Begin, 1), marker(End, 1)]).await;
        let script = "
            SELECT COUNT(*) FROM t;
            = [0]
            SELECT COUNT(*) FROM lossy;
            = [2]
            SET 'ottla.sql.match.ksqldb'='true'; SELECT COUNT(*) FROM t;
            = [2]";
        server.check(script).await;
        assert_eq!(server.warning("SELECT id FROM s;").await, "");
        server.stop().await;
    }
}

/// Copies `raw_changes` to the stream `name`, and declares the table `name_rows` on that.
fn stream_copy(name: &str, select: &str) -> String {
    format!(
        "CREATE STREAM {name} WITH (KAFKA_TOPIC='${name}') AS SELECT {select}; \
         CREATE TABLE {name}_rows (id INT PRIMARY KEY, n INT) WITH (KAFKA_TOPIC='${name}', FORMAT='JSON');"
    )
}

const ALL_CHANGES: &str = "id, after->n AS n FROM raw_changes";
const NOT_PASSED_ON: &str = "could not pass on a TRUNCATE or a repair";

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_table_on_a_copy_of_a_stream_loses_the_removed_rows() {
    let server = Server::with_changes(1).await;
    server.check(&stream_copy("flat", ALL_CHANGES)).await;
    server.check(&stream_copy("again", "* FROM flat")).await;
    server.send(&[row(1, 1), row(2, 2), marker(Begin, 1), row(2, 3), marker(End, 1)]).await;
    server.check("SELECT * FROM again_rows ORDER BY id;\n~ [2,3]").await;
    server.send(&[truncate(), row(4, 4)]).await;
    let script = "
        SELECT * FROM again_rows ORDER BY id;
        ~ [4,4]
        SELECT * FROM flat_rows ORDER BY id;
        = [4,4]
        SELECT * FROM again;
        = [1,1] [2,2] [2,3] [null,null] [4,4]";
    server.check(script).await;
    assert_eq!(server.warning("SELECT * FROM again_rows ORDER BY id;").await, "");
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_table_on_any_other_result_of_a_stream_fails_at_a_removal() {
    let insert = format!("INSERT INTO flat SELECT {ALL_CHANGES} WHERE id < 0;");
    let cases = [
        (1, format!("{ALL_CHANGES} WHERE after->n > 0"), ""),
        (1, "after->n AS id, id AS n FROM raw_changes PARTITION BY after->n".to_owned(), ""),
        (2, ALL_CHANGES.to_owned(), ""),
        // The other query has ended, but its rows could remain.
        (1, ALL_CHANGES.to_owned(), &*insert),
    ];
    for (partitions, select, insert) in cases {
        for removal in [vec![truncate()], vec![marker(Begin, 2), marker(End, 2)]] {
            let server = Server::with_changes(partitions).await;
            server.check(&stream_copy("flat", &select)).await;
            if !insert.is_empty() {
                server.check(&insert.replace("flat", "flat WITH (QUERY_ID='q')")).await;
                server.check("TERMINATE q;").await;
            }
            server.check(&stream_copy("again", "* FROM flat WHERE id > 0")).await;
            // A repair of an empty topic removes nothing.
            server.send(&[marker(Begin, 1), row(1, 1), marker(End, 1), row(2, 2)]).await;
            server.check("SELECT COUNT(*) FROM again_rows;\n~ [2]").await;
            server.send(&[removal, vec![row(3, 3)]].concat()).await;
            let script = format!(
                "SELECT COUNT(*) FROM again;
                 ~ [3]
                 SELECT COUNT(*) FROM flat_rows;
                 ! {NOT_PASSED_ON}
                 SELECT COUNT(*) FROM again_rows;
                 ! {NOT_PASSED_ON}"
            );
            server.check(&script).await;
            server.stop().await;
        }
    }
}

/// Declares the table `name`, which compacts its topic if that is new.
fn compacted(name: &str, topic: &str) -> String {
    format!(
        "CREATE TABLE {name} (id INT PRIMARY KEY, n INT) WITH (KAFKA_TOPIC='${topic}', \
         FORMAT='JSON', PARTITIONS=1);"
    )
}

const KEEPS_DELETED_ROWS: &str = "would keep deleted rows";

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_removal_that_a_compacted_copy_rejects_is_a_failed_record() {
    let server = Server::with_changes(1).await;
    let [flat, early, late] = ["flat", "early", "late"].map(|it| compacted(&format!("t_{it}"), it));
    let script = format!(
        "{flat} DROP TABLE t_flat;
         CREATE STREAM flat WITH (KAFKA_TOPIC='$flat') AS SELECT {ALL_CHANGES};"
    );
    server.check(&script).await;
    server.send(&[row(1, 1), marker(Begin, 1), marker(End, 1), row(2, 2)]).await;
    assert_eq!(server.errors_of("CSAS_FLAT", 2).await, 1);

    // The command topic has the note, so no server admits a table on these rows.
    let other = Server::join(server.prefix.clone(), "key").await;
    let script = format!(
        "{flat}
         ! table T_FLAT {KEEPS_DELETED_ROWS}
         {early}
         CREATE STREAM further WITH (KAFKA_TOPIC='$early') AS SELECT * FROM flat;
         ! table T_EARLY {KEEPS_DELETED_ROWS}
         CREATE STREAM further WITH (KAFKA_TOPIC='$late') AS SELECT * FROM flat;
         {late}
         ! table T_LATE {KEEPS_DELETED_ROWS}
         SET 'ottla.sql.match.ksqldb'='true'; {flat}
         SELECT COUNT(*) FROM t_flat;
         ~ [2]
         DROP TABLE t_flat; DROP STREAM further; DROP STREAM flat DELETE TOPIC; {flat}"
    );
    other.check(&script).await;
    other.stop().await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_query_stops_at_a_removal_while_a_table_depends_on_its_compacted_result() {
    for removal in [vec![truncate()], vec![marker(Begin, 2), marker(End, 2)]] {
        let server = Server::with_changes(1).await;
        let script = format!(
            "{}
             CREATE STREAM flat WITH (KAFKA_TOPIC='$flat') AS SELECT {ALL_CHANGES};
             {}",
            compacted("t", "flat"),
            stream_copy("again", "* FROM flat")
        );
        server.check(&script).await;
        // A repair of an empty topic removes nothing.
        server.send(&[marker(Begin, 1), row(1, 1), marker(End, 1), row(2, 2)]).await;
        server.check("SELECT COUNT(*) FROM again_rows;\n~ [2]").await;
        server.send(&[removal, vec![row(3, 3)]].concat()).await;
        server.expect_failure("CSAS_FLAT", &format!("AGAIN_ROWS {KEEPS_DELETED_ROWS}")).await;
        server.check("SELECT COUNT(*) FROM flat;\n= [2]").await;

        let topic = Resource::Topic(format!("{}flat", server.prefix));
        let change = ConfigChange::Set("cleanup.policy".into(), "delete".into());
        client("test").alter_configs(&topic, &[change], false).await.unwrap();
        server.check("SELECT * FROM again_rows ORDER BY id;\n~ [3,3]").await;
        server.check("SELECT * FROM t ORDER BY id;\n= [3,3]").await;
        server.stop().await;
    }
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_truncate_that_the_result_cannot_hold_becomes_a_notice() {
    let server = Server::with_changes(1).await;
    // The row of a TRUNCATE has a NULL, which this array cannot hold.
    let script = "
        CREATE STREAM flat WITH (KAFKA_TOPIC='$flat', VALUE_FORMAT='PROTOBUF') AS SELECT id, ARRAY[after->n] AS n FROM raw_changes;
        CREATE TABLE flat_rows (id INT PRIMARY KEY, n ARRAY<INT>) WITH (KAFKA_TOPIC='$flat', KEY_FORMAT='JSON', VALUE_FORMAT='PROTOBUF');";
    server.check(script).await;
    server.send(&[row(1, 1), truncate(), row(2, 2)]).await;
    server.expect_notice("flat", 2).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_notice_passes_through_a_stream_without_a_key() {
    let server = Server::with_changes(1).await;
    let script = format!(
        "CREATE STREAM bare (after STRUCT<n INT>) WITH (KAFKA_TOPIC='$s', FORMAT='CONNECT_JSON');
         CREATE STREAM numbers AS SELECT after->n AS id, after->n AS n FROM bare;
         {}",
        stream_copy("keyed", "id, n FROM numbers PARTITION BY id")
    );
    server.check(&script).await;
    server.send(&[row(1, 1), marker(Begin, 1), marker(End, 1), row(2, 2)]).await;
    server.expect_notice("keyed", 2).await;
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_query_that_is_replaced_during_a_repair_finishes_it() {
    let server = Server::with_changes(1).await;
    server.check(&stream_copy("flat", ALL_CHANGES)).await;
    server.send(&[row(1, 1), row(2, 2), marker(Begin, 1), row(3, 3)]).await;
    let script = format!(
        "SELECT COUNT(*) FROM flat_rows;
         ~ [3]
         PAUSE ALL;
         CREATE OR REPLACE STREAM flat AS SELECT {ALL_CHANGES} WHERE id < 9;"
    );
    server.check(&script).await;
    server.send(&[row(2, 4), row(9, 9), marker(End, 1)]).await;
    server.check("RESUME ALL;\nSELECT * FROM flat_rows ORDER BY id;\n~ [2,4] [3,3]").await;
    // The last marker follows the snapshot, so no reader sees the table without one of its rows.
    let has_keys = server.consume("flat", 6).await.into_iter().map(|record| record.key.is_some());
    assert_eq!(Vec::from_iter(has_keys), [true, true, false, true, true, false]);
    server.stop().await;
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_removal_deletes_no_row_that_the_query_has_not_written() {
    let (flat, values) = (stream_copy("flat", ALL_CHANGES), "(id, n) VALUES (7, 7);");
    let own = "CREATE STREAM own (id INT KEY, n INT) WITH (KAFKA_TOPIC='$flat', FORMAT='JSON', \
               PARTITIONS=1);";
    for script in [
        format!("{flat} INSERT INTO flat {values}"),
        format!("{flat} INSERT INTO flat_rows {values}"),
        format!("{own} INSERT INTO own {values} DROP STREAM own; {flat}"),
    ] {
        let server = Server::with_changes(1).await;
        server.check(&script).await;
        server.send(&[row(1, 1), marker(Begin, 1), marker(End, 1), row(2, 2)]).await;
        server.expect_notice("flat", 3).await;
        server.stop().await;
    }
}
