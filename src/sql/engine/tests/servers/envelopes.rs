//! CONNECT_JSON, with the change events of a database.

use ottla_client::{Header, Record};
use serde_json::{Value as Json, json};

use super::{identity::record, *};

pub(super) fn envelope(schema: &Json, payload: &Json) -> Vec<u8> {
    format!(r#"{{"schema":{schema},"payload":{payload}}}"#).into_bytes()
}

/// `amount` is in Base64. A deletion has none.
fn change(id_type: &str, id: i32, amount: Option<&str>) -> Record {
    let id_field = json!({"field": "id", "type": id_type});
    let rate = json!([{"field": "scale", "type": "int32"}, {"field": "value", "type": "bytes"}]);
    let row = json!([
        id_field,
        {"field": "amount", "type": "bytes", "name": "org.apache.kafka.connect.data.Decimal",
         "version": 1, "parameters": {"scale": "2", "connect.decimal.precision": "5"}},
        {"field": "day", "type": "int32", "name": "io.debezium.time.Date"},
        {"field": "paid", "type": "int64", "name": "io.debezium.time.MicroTimestamp"},
        {"field": "rate", "type": "struct", "name": "io.debezium.data.VariableScaleDecimal", "fields": rate},
        {"field": "note", "type": "string", "optional": true, "default": "none"},
    ]);
    let after = json!({"field": "after", "type": "struct", "optional": true, "fields": row});
    let value = json!({"type": "struct", "fields": [after, {"field": "op", "type": "string"}]});
    let after = amount.map(|amount| {
        json!({"id": id, "amount": amount, "day": 1, "paid": 1000 + id / 3,
               "rate": {"scale": 3, "value": "Yw=="}, "note": null})
    });
    let payload = json!({"after": after, "op": if amount.is_some() { "u" } else { "d" }});
    let key = envelope(&json!({"type": "struct", "fields": [id_field]}), &json!({"id": id}));
    record(&key, &envelope(&value, &payload))
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn change_events_are_read_by_their_schemas() {
    let server = Server::start().await;
    let script = "
        CREATE STREAM s (id INT KEY, after STRUCT<paid TIMESTAMP, rate DECIMAL(4, 3)>) \
            WITH (KAFKA_TOPIC='$s', FORMAT='CONNECT_JSON', PARTITIONS=1);
        CREATE TABLE changes WITH (KAFKA_TOPIC='$s', FORMAT='CONNECT_JSON');
        ! there is none; list the columns";
    server.check(script).await;
    // The key's type changes, and with it the key's bytes.
    let changes = [
        change("int32", 1, Some("AQ==")),
        change("int32", 2, Some("Ag==")),
        change("int64", 1, Some("Yw==")),
        change("int64", 2, None),
        change("int64", 3, Some("/w==")),
    ];
    server.send(&changes).await;
    let script = r#"
        CREATE TABLE changes WITH (KAFKA_TOPIC='$s', FORMAT='CONNECT_JSON');
        SELECT * FROM changes WHERE id = 1;
        = [1,{"ID":1,"AMOUNT":0.99,"DAY":"1970-01-02","PAID":1000,"RATE":"0.099","NOTE":null},"u"]
        CREATE TABLE payments AS SELECT id, after->amount, after->day FROM changes WHERE op <> 'd';
        SELECT * FROM payments ORDER BY id;
        ~ [1,0.99,"1970-01-02"] [3,-0.01,"1970-01-02"]
        DESCRIBE payments;
        = ID BIGINT, AMOUNT DECIMAL(5, 2), DAY DATE in $PAYMENTS as [Json, Json]
        SELECT SUM(after->amount) FROM changes WHERE op <> 'd';
        = [0.98]
        SELECT ROWKEY->id, SUM(after->amount) FROM `$s` GROUP BY ROWKEY->id ORDER BY 1;
        = [1,1.00] [2,0.02] [3,-0.01]
        SELECT id, after->paid, after->rate FROM s WHERE id <> 2;
        = [1,"1970-01-01T00:00:00.001",0.099] [1,"1970-01-01T00:00:00.001",0.099]
        CREATE TABLE joined AS SELECT c.id, op FROM changes c JOIN payments p ON c.id = p.id;
        SELECT * FROM joined ORDER BY 1;
        ~ [1,"u"] [3,"u"]
        INSERT INTO s (id) VALUES (1);
        ! CONNECT_JSON can only be read
        CREATE STREAM o WITH (VALUE_FORMAT='CONNECT_JSON') AS SELECT * FROM s;
        ! CONNECT_JSON can only be read"#;
    server.check(script).await;

    server.send(&[record(b"plain", br#"{"op":"u"}"#)]).await;
    let script = "CREATE STREAM o WITH (KAFKA_TOPIC='$s', VALUE_FORMAT='CONNECT_JSON');
                  ! it is not an object with a schema and a payload";
    server.check(script).await;
    server.stop().await;
}

const STREAM: &str = "CREATE STREAM s (id INT KEY, op STRING) \
                      WITH (KAFKA_TOPIC='$s', FORMAT='CONNECT_JSON', PARTITIONS=1);";

fn row(id: i32, amount: &str) -> Record {
    change("int32", id, Some(amount))
}

pub(super) fn with_header(name: &str, value: &str, record: Record) -> Record {
    let header = Header { name: name.into(), value: Some(value.to_owned().into()) };
    Record { headers: vec![header], ..record }
}

impl Server {
    /// The warning that a query has once it has returned its rows.
    pub(super) async fn warning(&self, text: &str) -> String {
        let mut session = self.session().await;
        let rows = session.query(text, true).await.map_err(|failed| failed.error);
        read(rows.unwrap()).await.unwrap();
        let summary = session.errors.lock().summary(true);
        summary.unwrap_or_default().replace(&self.prefix, "$")
    }
}

#[tokio::test]
#[ignore = "needs a cluster with a registry"]
async fn a_failed_record_hides_its_earlier_row_from_lookups_and_deletes_none() {
    let server = Server::start().await;
    server.check(STREAM).await;
    let changes = [
        row(1, "AQ=="),
        row(2, "AQ=="),
        row(3, "AQ=="),
        with_header("__ottla.unchanged.note", "true", row(1, "Ag==")),
        with_header("__ottla.exact.amount", "NaN", row(2, "AA==")),
        Record { value: Some("{".into()), ..row(3, "") },
        row(4, "BA=="),
    ];
    server.send(&changes).await;
    let script = r#"
        CREATE TABLE changes WITH (KAFKA_TOPIC='$s', FORMAT='CONNECT_JSON');
        SELECT after->amount, ROWOFFSET FROM changes WHERE id = 1;
        = [0.02,3]
        SELECT * FROM changes WHERE id = 1;
        ! the record at offset 3 of $s-0
        SELECT after->amount FROM changes WHERE id IN (1, 2);
        ! as the header __ottla.exact.amount shows
        SET 'ottla.sql.match.ksqldb'='true'; SELECT after->amount FROM changes WHERE id = 2;
        = [0.00]
        SELECT op FROM changes WHERE id = 3;
        ! the record at offset 5 of $s-0
        SELECT id, after->amount FROM changes;
        = [1,0.02] [4,0.04]
        SELECT id, after->amount FROM changes ORDER BY id;
        = [4,0.04]
        CREATE TABLE payments AS SELECT id, after->amount FROM changes;
        SELECT * FROM payments;
        ~ [1,0.02] [2,0.01] [3,0.01] [4,0.04]
        SET 'ottla.sql.match.ksqldb'='true'; CREATE TABLE lossy (id INT PRIMARY KEY, op STRING) WITH (KAFKA_TOPIC='$s', FORMAT='CONNECT_JSON');
        SELECT ROWOFFSET FROM lossy WHERE id = 3;
        = [2]"#;
    server.check(script).await;
    assert_eq!(server.errors_of("CTAS_PAYMENTS", changes.len()).await, 2);
    assert_eq!(server.warning("SELECT after->amount FROM changes WHERE id = 1;").await, "");
    let warning = server.warning("SELECT after->amount FROM changes;").await;
    assert!(warning.starts_with("skipped 2 records: 1 at offset 4 of $s-0"), "{warning}");

    server.send(&[row(3, "Aw==")]).await;
    server.check("SELECT after->amount FROM changes WHERE id = 3;\n~ [0.03]").await;
    server.stop().await;
}
