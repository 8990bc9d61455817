//! What `kafka.txt` cannot show of `DebeziumTransform`.

use ottla_connect_api::Error;

use super::*;

const CLASSES: [&str; 2] = [
    "org.apache.iceberg.connect.transforms.DebeziumTransform",
    "io.tabular.iceberg.connect.transforms.DebeziumTransform",
];

/// An event whose column `n` has a default. `changes` replace parts of its payload.
fn event(has_schema: bool, op: &str, changes: &Json) -> Data {
    let optional = |kind: &str, name: &str| json!({"type": kind, "optional": true, "field": name});
    let row = |name: &str| {
        json!({"type": "struct", "name": "s.t.Value", "optional": true, "field": name, "fields": [
            {"type": "int32", "field": "id"},
            {"type": "int64", "optional": true, "default": 7, "field": "n"},
        ]})
    };
    let source = ["db", "schema", "table"].map(|name| optional("string", name));
    let schema = json!({"type": "struct", "name": "s.t.Envelope", "fields": [
        row("before"), row("after"), {"type": "struct", "fields": source, "field": "source"},
        optional("string", "op"), optional("int64", "ts_ms"),
    ]});
    let mut payload = json!({
        "before": {"id": 1, "n": 1}, "after": {"id": 2, "n": null}, "op": op, "ts_ms": 6,
        "source": {"db": "shop", "schema": "public", "table": "orders"},
    });
    payload.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    read(&json!({"schema": has_schema.then_some(schema), "payload": payload}).to_string())
}

fn key(has_schema: bool) -> Data {
    let schema = json!({"type": "struct", "fields": [{"type": "int32", "field": "id"}]});
    read(&json!({"schema": has_schema.then_some(schema), "payload": {"id": 2}}).to_string())
}

fn result(transform: &mut dyn Transform, key: Data, value: Data) -> Json {
    write(&transform.apply(record(key, value)).unwrap().unwrap().value).unwrap()
}

#[tokio::test]
async fn each_operation_becomes_its_row_and_nulls_stay() {
    for (class, has_schema) in CLASSES.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let config = json!({"cdc.target.pattern": "lake.{db}_{table}"});
        let mut transform = transform(class, &config).unwrap();
        let after = json!({"id": 2, "n": null});
        for (op, letter, mut expected) in [
            ("c", "I", after.clone()),
            ("r", "I", after.clone()),
            ("u", "U", after),
            ("d", "D", json!({"id": 1, "n": 1})),
            ("t", "T", json!({})),
        ] {
            expected["_cdc"] = json!({
                "op": letter, "ts": 6, "offset": 42, "source": "public.orders",
                "target": "lake.public_orders",
            });
            let event = event(has_schema, op, &json!({}));
            let unkeyed = result(&mut *transform, Data::default(), event.clone());
            assert_eq!(unkeyed["payload"], expected, "{op} {has_schema}");
            expected["_cdc"]["key"] = json!({"id": 2});
            let keyed = result(&mut *transform, key(has_schema), event);
            assert_eq!(keyed["payload"], expected, "{op} {has_schema}");
            assert_eq!(keyed["schema"].is_object(), has_schema);
        }
        let tombstone = record(key(has_schema), Data::default());
        assert_eq!(transform.apply(tombstone.clone()), Ok(Some(tombstone)));
    }
}

#[tokio::test]
async fn a_delete_without_its_row_becomes_its_key() {
    let mut transform = transform("DebeziumTransform", &json!({})).unwrap();
    for (key_has_schema, has_schema) in [(true, true), (true, false), (false, true), (false, false)]
    {
        let event = event(has_schema, "d", &json!({"before": null}));
        let row = &result(&mut *transform, key(key_has_schema), event.clone())["payload"];
        assert_eq!([&row["id"], &row["_cdc"]["op"]], [&json!(2), &json!("D")]);
        let error = transform.apply(record(plain(&json!("text")), event)).unwrap_err();
        assert!(error.to_string().contains("names no row"), "{error}");
    }
}

#[tokio::test]
async fn other_records_and_a_column_that_would_be_lost_fail() {
    let mut transform = transform("DebeziumTransform", &json!({})).unwrap();
    let mut apply = |value| transform.apply(record(Data::default(), value));
    for (value, field) in [
        (plain(&json!({"ts_ms": 1})), "'op'"),
        (plain(&json!("text")), "'op'"),
        (event(true, "d", &json!({"before": null})), "'before'"),
        (event(false, "d", &json!({"before": null})), "'before'"),
        (event(false, "u", &json!({"after": null})), "'after'"),
        (event(false, "m", &json!({"after": null})), "'after'"),
        (event(true, "c", &json!({"ts_ms": null})), "'ts_ms'"),
        (event(false, "c", &json!({"source": {"table": "t"}})), "'source.db'"),
        (event(true, "c", &json!({"source": {"db": "d"}})), "'source.table'"),
        (event(false, "c", &json!({"after": {"_cdc": 1}})), "drop_fields"),
    ] {
        let error = apply(value).unwrap_err();
        assert!(matches!(&error, Error::Data(text) if text.contains(field)), "{error}");
    }
}
