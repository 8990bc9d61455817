//! What a mirror stores in a column, and what it reports about it.

use super::*;
use crate::sink::Converted;

#[tokio::test]
async fn debeziums_decimals_and_infinities_are_converted_only_on_request() {
    let parts = [("scale", Type::Int32), ("value", Type::Bytes)];
    let parts = parts.into_iter().map(|(name, kind)| Field::new(name, Schema::new(kind)));
    let schema = named(Type::Struct(parts.collect()), "io.debezium.data.VariableScaleDecimal");
    let value =
        Value::Struct([Value::Int32(1), Value::Bytes(vec![15].into())].into_iter().collect());
    let variable = typed(vec![("n", schema, value)]);
    let enabled = "ottla.debezium.types.enabled=true";
    for (keys, stored) in [("", r#"{"scale":1,"value":"Dw=="}"#), (enabled, "1.5")] {
        let it = Fixture::new();
        it.run(keys).await.commit([record("null", "{'n': 'a'}"), variable.clone()]).await;
        assert!(it.live().await.contains(&stored.to_owned()), "{:?}", it.live().await);
    }

    let it = Fixture::new();
    let time = |name, kind, value| (name, named(kind, &format!("io.debezium.time.{name}")), value);
    let row = |days, micros, text: &str| {
        typed(vec![
            time("Date", Type::Int32, Value::Int32(days)),
            time("MicroTimestamp", Type::Int64, Value::Int64(micros)),
            time("ZonedTimestamp", Type::String, text.into()),
            decimal(39, 1),
        ])
    };
    let rows =
        [row(-2_147_472_692, i64::MAX, "infinity"), row(-2_147_472_691, i64::MIN, "-infinity")];
    let mut run = it.run(enabled).await;
    let rejected = run.put(rows.clone()).await;
    assert!(rejected.len() == 2 && rejected[1].contains(keys::INFINITE_TIMES), "{rejected:?}");
    it.run(&format!("{enabled}|{}=true", keys::INFINITE_TIMES)).await.commit(rows).await;
    let expected = ["-", ""].map(|it| format!("{it}{} {it}{1} {it}{1} 12.3", i32::MAX, i64::MAX));
    assert_eq!(it.live().await, expected);
}

#[tokio::test]
async fn a_field_with_a_new_type_gets_a_new_column() {
    let it = Fixture::new();
    let keys = format!("{MIRROR}|.default-id-columns=id|ottla.mirror.replace.columns.enabled=true");
    let mut run = it.run(&keys).await;
    run.commit([typed(vec![id(1), decimal(6, 2)]), typed(vec![id(2), decimal(9, 2)])]).await;
    assert!(run.problems().is_empty());
    let text = ("n", Schema::new(Type::String), "abc".into());
    run.commit([typed(vec![id(2), decimal(10, 4)]), typed(vec![id(3), text])]).await;
    let columns = describe(&it.table("db.t").await.metadata.schema().fields);
    assert_eq!(columns, "id:!int n_old_2:decimal(38, 2) n_old_3:decimal(38, 4) n:string");
    assert_eq!(it.live().await, ["1 Decimal(123) - -", "2 - Decimal(123) -", "3 - - abc"]);
    assert_eq!(run.problems(), ["new_column.n.db.t"]);
}

#[tokio::test]
async fn a_replaced_column_takes_no_name_of_a_field() {
    let it = Fixture::new();
    let keys = format!("{MIRROR}|.default-id-columns=id|ottla.mirror.replace.columns.enabled=true");
    let mut run = it.run(&keys).await;
    run.commit([typed(vec![id(1), decimal(6, 2)])]).await;
    let text = |name| (name, Schema::new(Type::String), "abc".into());
    run.commit([typed(vec![id(1), text("n"), text("n_old_2")])]).await;
    let columns = describe(&it.table("db.t").await.metadata.schema().fields);
    assert!(
        columns.contains("n__old_2:decimal(38, 2)") && columns.contains(" n_old_2:string"),
        "{columns}"
    );
}

#[tokio::test]
async fn a_value_that_the_capture_could_not_represent_is_restored_or_rejected() {
    let bits = |length: i32| {
        named(Type::Bytes, "io.debezium.data.Bits").with_parameter("length", length.to_string())
    };
    let (cents, wide, one) = (decimal(9, 2).1, decimal(50, 2).1, Value::Bytes(vec![1].into()));
    let zoned = named(Type::String, "io.debezium.time.ZonedTime");
    for (schema, value, text, modes, expected) in [
        (zoned, "10:00:00Z".into(), "12:00:00+02", "", Ok("12:00:00+02")),
        (wide, Value::Null, "NaN", "", Ok("NaN")),
        (cents.clone(), Value::Null, "NaN", "", Err("add replace_with_null")),
        (cents, Value::Null, "NaN", "replace_with_null", Ok("-")),
        (bits(3), one.clone(), "001", "", Ok("Bytes([1])")),
        (bits(i32::MAX), one.clone(), "1", "", Ok("Bytes([1])")),
        (bits(i32::MAX), one, "001", "", Err("add drop_fields")),
        (logical::time(), Value::Int32(1), "00:00:00.0011", "", Err("add truncate_times")),
    ] {
        let row = typed(vec![id(1), ("n", schema.with_optional(true), value)]).value;
        let after = ("after", (*row.schema.unwrap()).clone(), row.value);
        let mut event = typed(vec![after, ("op", Schema::new(Type::String), "c".into())]);
        Arc::make_mut(event.value.schema.as_mut().unwrap()).name = Some("t.Envelope".into());
        event.headers.push(headers::with_exact_value("n", text));
        for (mode, suffix) in [(MIRROR, ""), ("", " c")] {
            let it = Fixture::new();
            let keys = format!("{mode}|.default-id-columns=id|ottla.lossy.modes={modes}");
            let mut run = it.run(&keys).await;
            match expected {
                Ok(stored) => {
                    run.commit([event.clone()]).await;
                    assert_eq!(it.live().await, [format!("1 {stored}{suffix}")]);
                }
                Err(advice) => assert!(run.put([event.clone()]).await[0].contains(advice)),
            }
            assert!(run.problems().is_empty());
        }
    }
}

#[tokio::test]
async fn a_column_that_returns_after_another_engine_dropped_it_is_reported_with_the_steps() {
    let it = Fixture::new();
    it.run(MIRROR).await.commit([event("c", 1, "'n': 1")]).await;
    it.edit_metadata(|metadata| {
        let mut schema = metadata["schemas"][0].clone();
        schema["fields"].as_array_mut().unwrap().retain(|field| field["name"] != "n");
        (schema["schema-id"], metadata["current-schema-id"]) = (1.into(), 1.into());
        metadata["schemas"].as_array_mut().unwrap().push(schema);
    });
    // The capture cannot know of this, even if it is exact.
    let mut run = it.run(&format!("{MIRROR}|ottla.exact.copy=true")).await;
    run.commit([event("c", 2, "'n': 2, 'other': 3")]).await;
    assert_eq!(run.problems(), ["new_column.n.db.t"]);
    let problem = &run.task.report.problems()["new_column.n.db.t"];
    assert!(problem.contains("run: ottla connect compare c --table db.t."), "{problem}");
    assert!(problem.ends_with("up to 1 row(s), whose last change precedes offset 1 of t-0"));
}

#[tokio::test]
async fn new_columns_are_no_problem_if_the_capture_is_exact() {
    for (is_exact, count) in [(false, 3), (true, 0)] {
        let it = Fixture::new();
        let keys = "ottla.mirror.replace.columns.enabled=true|.default-id-columns=id";
        let mut run = it.run(&format!("{MIRROR}|{keys}|ottla.exact.copy={is_exact}")).await;
        let text = |name| (name, Schema::new(Type::String), "a".into());
        let rows = [
            vec![id(1), decimal(6, 2)],
            vec![id(2), text("n")],
            vec![id(3), text("n"), text("added")],
            vec![id(4), text("n"), text("renamed")],
        ];
        run.commit(rows.map(typed)).await;
        assert_eq!(run.problems().len(), count);
    }
}

#[tokio::test]
async fn only_the_field_of_the_operation_needs_no_column() {
    for (path, field) in [
        ("op", "'op': 'U'"),
        ("_cdc.op", "'_cdc': {'op': 'U', 'ts': 1}"),
        ("meta.op", "'meta': {'op': 'U'}"),
    ] {
        let it = Fixture::new();
        it.run(MIRROR).await.commit([record("{'id': 1}", "{'id': 1, 'n': 1}")]).await;
        let mut run = it.run(&format!(".cdc-field={path}|.evolve-schema-enabled=false")).await;
        let row = |more| record("{'id': 1}", &format!("{{'id': 1, {more}: 2, {field}}}"));
        run.commit([row("'n'")]).await;
        assert_eq!(it.live().await, ["1 2"]);
        let with_data = record("{'id': 1}", "{'id': 1, 'meta': {'op': 'U', 'data': 1}}");
        assert!(run.put([with_data]).await[0].contains("'meta' has no column"));
        assert!(run.put([row("'other'")]).await[0].contains("'other' has no column"));
    }
}

#[tokio::test]
async fn a_confirmed_column_is_dropped_and_only_a_later_record_adds_it_again() {
    let it = Fixture::new();
    it.run(OWN).await.commit([event("c", 1, "'secret': 'x', 'n': 1")]).await;
    let tables = Tables::open(&it.config(OWN), &it.environment).unwrap();
    let table = tables.describe("c").await.unwrap()[0].take();
    assert_eq!(table["topics"], serde_json::json!(["t"]));
    assert_eq!(table["columns"][0], serde_json::json!({"name": "id", "drop": null}));
    let token = table["columns"][1]["drop"].as_str().unwrap();
    let dropping = |tokens: &str| format!("{OWN}|iceberg.table.db.t.ottla.drop.columns={tokens}");
    let key = it.config(&dropping(&token.replace("/2", "/1")));
    let errors = IcebergSink.validate(&key, &it.environment).await.errors;
    assert!(errors[0].message.contains("'id' cannot be dropped"), "{errors:?}");

    let keys = dropping(&format!("another-table/3, {token}"));
    let columns = async || describe(&it.table("db.t").await.metadata.schema().fields);
    let at = |timestamp_ms, id| Record {
        timestamp_ms: Some(timestamp_ms),
        ..event("c", id, "'secret': 'y', 'n': 2")
    };
    for id in [2, 3] {
        it.run(&keys).await.commit([at(1, id)]).await;
        assert_eq!(columns().await, "id:!long n:long");
    }
    let lagging = "{'before': null, 'after': {'id': 2, 'secret': 'y', 'n': 2}, \
        'source': {'ts_ms': 1}, 'op': 'u'}";
    let lagging = Record { timestamp_ms: Some(i64::MAX), ..record("{'id': 2}", lagging) };
    it.run(&keys).await.commit([lagging]).await;
    assert_eq!(columns().await, "id:!long n:long");
    it.run(&keys).await.commit([begin(1, 1), at(1, 1), end(1, 1)]).await;
    let table = it.table("db.t").await;
    let listing = Listing::read(&table, table.metadata.head(MAIN), 0, |_| true).await.unwrap();
    let files = listing.files.iter().flat_map(|file| read(fs::read(&file.path).unwrap()));
    assert_eq!(Vec::from_iter(files), ["{id: 1, n: 2}"]);

    it.run(&keys).await.commit([at(i64::MAX, 4)]).await;
    it.run(&keys).await;
    assert_eq!(columns().await, "id:!long n:long secret:string");
}

#[tokio::test]
async fn a_repair_after_a_drop_restores_a_column_that_has_returned_immediately() {
    let it = Fixture::new();
    it.run(OWN).await.commit([event("c", 1, "'old': 'x', 'n': 1")]).await;
    let token = format!("{}/2", it.table("db.t").await.metadata.table_uuid);
    let keys = format!("{OWN}|iceberg.table.db.t.ottla.drop.columns={token}");
    it.run(&keys).await.commit([event("c", 2, "'n': 2")]).await;
    let columns = async || describe(&it.table("db.t").await.metadata.schema().fields);
    assert_eq!(columns().await, "id:!long n:long");

    let later_ms = it.environment.clock.wall_ms() + 1;
    let row = Record { timestamp_ms: Some(later_ms), ..event("r", 1, "'n': 1, 'old': 'y'") };
    it.run(&keys).await.commit([begin(later_ms, 1), row, end(later_ms, 1)]).await;
    assert_eq!(columns().await, "id:!long n:long old:string");
}

#[tokio::test]
async fn a_comparison_ignores_a_dropped_column_in_the_topic_but_not_in_the_source() {
    let it = Fixture::new();
    it.run(OWN).await.commit([event("c", 1, "'old': 'x', 'n': 1")]).await;
    let token = format!("{}/2", it.table("db.t").await.metadata.table_uuid);
    let keys = format!("{OWN}|iceberg.table.db.t.ottla.drop.columns={token}");
    it.run(&keys).await.commit([event("c", 2, "'n': 2")]).await;

    let tables = Tables::open(&it.config(&keys), &it.environment).unwrap();
    for is_from_topic in [true, false] {
        let mut table = tables.load("db.t").await.unwrap().unwrap();
        let record = event("r", 1, "'n': 1, 'old': 'y'");
        let record = SinkRecord { origin: Origin { partition: partition(), offset: 0 }, record };
        let converted = table.convert(&tables, record, is_from_topic).unwrap();
        assert_eq!(matches!(converted, Converted::Unfit(_)), !is_from_topic);
    }
}

#[tokio::test]
async fn times_of_another_unit_never_share_a_column() {
    let time = |kind, name: &str, value| (named(kind, &format!("io.debezium.time.{name}")), value);
    let list = |(schema, value): (Schema, Value)| {
        (Schema::new(Type::Array(schema.into())), Value::Array(vec![value]))
    };
    let millis = time(Type::Int32, "Time", Value::Int32(1));
    let micros = time(Type::Int64, "MicroTime", Value::Int64(2));
    let stamp = |name, value| time(Type::Int64, name, Value::Int64(value));
    for (old, new) in [
        (millis.clone(), micros.clone()),
        (
            time(Type::Int64, "MicroTime", Value::Int64(1)),
            time(Type::Int32, "Time", Value::Int32(2)),
        ),
        (stamp("Timestamp", 1), stamp("MicroTimestamp", 2)),
        (list(millis), list(micros.clone())),
        // As in a column of release 0.5.0, which states no unit.
        ((Schema::new(Type::Int32), Value::Int32(1)), micros),
    ] {
        let row = |key, (schema, value): &(Schema, Value)| {
            typed(vec![id(key), ("t", schema.clone(), value.clone())])
        };
        let (it, keys) = (Fixture::new(), format!("{MIRROR}|.default-id-columns=id"));
        let mut run = it.run(&keys).await;
        run.commit([row(1, &old)]).await;
        assert!(run.put([row(2, &new)]).await[0].contains("another unit than"));
        let keys =
            format!("{keys}|ottla.mirror.replace.columns.enabled=true|ottla.exact.copy=true");
        let mut run = it.run(&keys).await;
        run.commit([row(2, &new), row(3, &new)]).await;
        // Only a coarser unit rewrites the source's table, for which the capture sends a snapshot.
        assert_eq!(run.problems().is_empty(), new.0.kind == Type::Int32);
        assert_eq!(it.live().await, ["1 1 -", "2 - 2", "3 - 2"]);
    }
}
