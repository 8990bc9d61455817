//! What a mirror stores in a column, and what it reports about it.

use super::*;

#[tokio::test]
async fn a_new_row_keeps_a_value_that_equals_the_placeholder() {
    let it = Fixture::new();
    let mut run = it.run(MIRROR).await;
    run.commit([event("r", 1, "'text': 'old'")]).await;
    run.commit([event("r", 1, "'text': '~'"), event("c", 2, "'text': '~'")]).await;
    assert_eq!(it.live().await, [1, 2].map(|id| format!("{id} {UNCHANGED}")));
    assert!(run.problems().is_empty());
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
async fn a_problem_counts_its_records_until_it_is_dismissed() {
    let it = Fixture::new();
    let mut run = it.run(MIRROR).await;
    let marked = || record("{'id': 1}", "{'id': 1, '__deleted': true}");
    for (count, offsets) in [(2, "0 to 1"), (4, "0 to 3")] {
        run.commit([marked(), marked()]).await;
        let problem = it.store_problems(&run.task).concat();
        assert!(problem.contains(&format!("{count} record(s) since 20")), "{problem}");
        assert!(problem.ends_with(&format!("offsets {offsets} of t-0.")), "{problem}");
    }
    it.dismiss_problems();
    it.store_problems(&run.task);
    run.commit([marked()]).await;
    assert_eq!(it.store_problems(&run.task), [""; 0]);
}

#[tokio::test]
async fn no_lossy_mode_applies_to_a_key() {
    let it = Fixture::new();
    let mut run = it.run(&format!("{MIRROR}|ottla.lossy.modes=round_numbers")).await;
    let row = |id, n| record(&format!("{{'id': {id}}}"), &format!("{{'id': {id}, 'n': {n}}}"));
    run.commit([row("1", "1"), row("2", "2.5")]).await;
    assert!(run.put([row("1.25", "7")]).await[0].contains("different rows could get the same key"));
    run.commit([record("{'id': 1.75}", "null")]).await;
    assert_eq!(it.live().await, ["1 1", "2 3"]);
}

#[tokio::test]
async fn every_mode_handles_a_truncate() {
    let headers = vec![crate::postgres::headers::truncate()];
    let transformed = Record { headers, ..record("null", "{'_cdc': {'op': 'T'}}") };
    let row = record("{'id': 1}", "{'id': 1, '_cdc': {'op': 'I'}}");
    for keys in [MIRROR, ".cdc-field=_cdc.op", ".cdc-field=op", ".upsert-mode-enabled=true", ""] {
        for truncate in [truncate(), transformed.clone()] {
            let it = Fixture::new();
            let mut run = it.run(keys).await;
            // A truncate lacks the columns that a new table needs.
            run.commit([truncate.clone()]).await;
            assert!(it.metadata("db.t").await.is_none(), "{keys}");
            run.commit([row.clone()]).await;
            run.commit([truncate]).await;
            assert_eq!(it.live().await.len(), if keys.is_empty() { 2 } else { 0 }, "{keys}");
        }
    }

    let it = Fixture::new();
    it.run("").await.commit([typed(vec![id(1)])]).await;
    let keys = ".evolve-schema-enabled=false|ottla.unknown.fields=drop";
    assert!(it.run(keys).await.put([transformed]).await[0].contains("skipped.operations=t"));
    let keys = format!("{MIRROR}|iceberg.tables=|.dynamic-enabled=true|.route-field=after.to");
    assert!(it.run(&keys).await.put([truncate()]).await[0].contains("lacks the route field"));
}

#[tokio::test]
async fn a_transformed_delete_is_applied_or_reported() {
    let row = |op| record("{'id': 1}", &format!("{{'id': 1, '_cdc': {{'op': '{op}'}}}}"));
    let transform = "transforms.a.type=DebeziumTransform";
    for (keys, is_applied, is_warned) in [
        (MIRROR, true, false),
        (".cdc-field=_cdc.op", true, false),
        (".cdc-field=_cdc_op", false, false),
        (".upsert-mode-enabled=true", false, true),
    ] {
        let it = Fixture::new();
        let mut run = it.run(keys).await;
        run.commit([row("I")]).await;
        run.commit([row("D")]).await;
        assert_eq!(
            [it.live().await.is_empty(), run.problems().is_empty()],
            [is_applied; 2],
            "{keys}"
        );
        let config = it.config(&format!("{keys}|{transform}"));
        let warnings = IcebergSink.validate(&config, &it.environment).await.warnings;
        assert_eq!(
            format!("{warnings:?}").contains("each delete becomes a row"),
            is_warned,
            "{keys}"
        );
    }
}

#[tokio::test]
async fn tabulars_keys_need_key_columns_for_rows_that_no_mirror_has_written() {
    let it = Fixture::new();
    let errors = async |keys| IcebergSink.validate(&it.config(keys), &it.environment).await.errors;
    it.run("").await.commit([record("{'user': 1}", "{'id': 1, 'user': 1}")]).await;
    for keys in [".cdc-field=op", ".upsert-mode-enabled=true"] {
        assert!(errors(keys).await[0].message.contains("no identifier fields"), "{keys}");
    }
    let keys = ".upsert-mode-enabled=true|.default-id-columns=id";
    it.run(keys).await.commit([record("{'user': 1}", "{'id': 2, 'user': 1}")]).await;
    assert_eq!(it.live().await, ["1 1", "2 1"]);
}

#[tokio::test]
async fn a_plain_record_key_that_is_not_the_key_column_deletes_no_row() {
    let it = Fixture::new();
    let mut run = it.run(&format!("{MIRROR}|.default-id-columns=id")).await;
    run.commit([record("'3'", "{'id': 3}"), record("'3'", "null")]).await;
    assert!(run.problems().is_empty());
    run.commit([record("'7'", "{'id': 1}"), record("'1'", "{'id': 9}")]).await;
    assert_eq!(run.problems(), ["record_key.db.t"]);
    run.commit([record("'1'", "null")]).await;
    assert_eq!(it.live().await, ["1", "9"]);
    assert_eq!(run.problems(), ["record_key.db.t", "tombstone.db.t"]);

    it.store_problems(&run.task);
    let mut run = it.run(&format!("{MIRROR}|.default-id-columns=id")).await;
    run.commit([record("'1'", "null")]).await;
    assert_eq!(it.live().await, ["1", "9"]);
    assert_eq!(run.problems(), ["tombstone.db.t"]);
}

#[tokio::test]
async fn a_record_key_whose_field_differs_from_its_column_deletes_no_row() {
    let it = Fixture::new();
    let mut run = it.run(&format!("{MIRROR}|.default-id-columns=id")).await;
    run.commit([record("{'id': 1}", "{'id': 2}"), record("{'id': 2}", "{'id': 1}")]).await;
    run.commit([record("{'id': 1}", "null")]).await;
    assert_eq!(it.live().await, ["1", "2"]);
    assert_eq!(run.problems(), ["record_key.db.t", "tombstone.db.t"]);
}

fn keyed_event(key: &str, op: &str, id: i64) -> Record {
    Record { key: json(key), ..event(op, id, "") }
}

#[tokio::test]
async fn a_delete_event_removes_its_old_row_whatever_the_record_key_is() {
    for (first, second) in [("{'id': 1}", "{'id': 2}"), ("1", "2")] {
        let it = Fixture::new();
        let mut run = it.run(&format!("{MIRROR}|.default-id-columns=id")).await;
        run.commit([keyed_event(first, "c", 2), keyed_event(second, "c", 1)]).await;
        let mut run = it.run(&format!("{MIRROR}|.default-id-columns=id")).await;
        run.commit([keyed_event(first, "d", 2), record(first, "null")]).await;
        assert_eq!(it.live().await, ["1"], "{first}");
        assert_eq!(run.problems(), [""; 0]);
    }
}

#[tokio::test]
async fn a_later_run_skips_the_tombstone_of_an_event_with_another_key() {
    for (first, second) in [("{'id': 1}", "{'id': 2}"), ("1", "2")] {
        let it = Fixture::new();
        let mut run = it.run(&format!("{MIRROR}|.default-id-columns=id")).await;
        run.commit([keyed_event(first, "c", 2), keyed_event(second, "c", 1)]).await;
        assert_eq!(run.commit([keyed_event(first, "d", 2)]).await, 3);
        // The stored form, which later releases must read.
        assert_eq!(it.table("db.t").await.metadata.properties["ottla.other-keys.c"], "true");
        let mut run = it.run(&format!("{MIRROR}|.default-id-columns=id")).await;
        assert_eq!(run.commit([record(first, "null")]).await, 4);
        let bare = record(first, "{'op': 'd', 'before': null, 'after': null, 'source': {}}");
        assert!(run.put([bare]).await[0].contains("keys are not the column id"));
        assert_eq!(it.live().await, ["1"], "{first}");
    }
}

#[tokio::test]
async fn a_transformed_truncate_applies_whatever_fields_it_has_gained() {
    let it = Fixture::new();
    let mut run = it.run(".cdc-field=_cdc_op").await;
    run.commit([record("{'id': 1}", "{'id': 1, '_cdc_op': 'I', 'day': 1}")]).await;
    let headers = vec![crate::postgres::headers::truncate()];
    run.commit([Record { headers, ..record("null", "{'_cdc_op': 'T', 'day': 2}") }]).await;
    assert_eq!(it.live().await, [""; 0]);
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
async fn a_row_that_is_marked_as_deleted_is_reported() {
    let it = Fixture::new();
    let mut run = it.run(MIRROR).await;
    for (flag, count) in [("false", 0), ("true", 1)] {
        run.commit([record("{'id': 1}", &format!("{{'id': 1, '__deleted': '{flag}'}}"))]).await;
        assert_eq!(run.problems().len(), count);
    }
}

#[tokio::test]
async fn validation_warns_of_an_inferred_key_and_of_another_java_sink() {
    let it = Fixture::new();
    let warns = async |keys: &str, text: &str| {
        let warnings = IcebergSink.validate(&it.config(keys), &it.environment).await.warnings;
        warnings.iter().any(|it| it.message.contains(text))
    };
    assert!(warns(".cdc-field=op", "only appends").await);
    assert!(!warns(".cdc-field=op|iceberg.table.db.t.id-columns=id", "only appends").await);

    it.run("").await.commit([record("null", "{'id': 1}")]).await;
    it.edit_metadata(|metadata| {
        for snapshot in metadata["snapshots"].as_array_mut().unwrap() {
            snapshot["summary"]["kafka.connect.offsets.control.connect-java"] = "{}".into();
        }
    });
    for (name, expected) in [("new", true), ("java", false), ("c", false)] {
        assert_eq!(warns(&format!("name={name}"), "Java sink").await, expected, "{name}");
    }
}

#[tokio::test]
async fn a_type_of_format_3_is_not_called_invalid() {
    let it = Fixture::new();
    it.run("").await.commit([record("null", "{'n': 1}")]).await;
    it.edit_metadata(|it| it["schemas"][0]["fields"][0]["type"] = "timestamp_ns".into());
    let error = &IcebergSink.validate(&it.config(""), &it.environment).await.errors[0].message;
    assert!(
        error.contains("'timestamp_ns' is not supported; write") && !error.contains("invalid"),
        "{error}"
    );
}
