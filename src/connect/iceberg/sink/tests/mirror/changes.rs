//! Upserts, deletes and truncates, and what a commit reads and buffers.

use super::*;

#[tokio::test]
async fn each_key_keeps_its_current_row_in_both_modes() {
    for (mode, delete_files) in [("merge-on-read", 4), ("copy-on-write", 0)] {
        let it = Fixture::new();
        let keys = format!(
            "{MIRROR}|.default-partition-by=zone|.auto-create-props.write.delete.mode={mode}"
        );
        let mut run = it.run(&keys).await;
        let zone = |id, zone: &str| event("c", id, &format!("'zone': '{zone}'"));
        run.commit([
            event("d", 9, ""),
            zone(1, "a"),
            zone(2, "a"),
            zone(3, "b"),
            zone(4, "a"),
            zone(4, "b"),
        ])
        .await;
        assert_eq!(it.live().await, ["1 a", "2 a", "3 b", "4 b"]);
        assert_eq!(it.table("db.t").await.metadata.schema().identifier_field_ids, [1]);

        run.commit([zone(1, "b"), event("u", 3, "'zone': 'b', 'new': 7"), zone(5, "c")]).await;
        assert_eq!(it.live().await, ["1 b -", "2 a -", "3 b 7", "4 b -", "5 c -"]);
        // Only the key of a delete is converted.
        assert_eq!(
            run.commit([event("d", 5, "'zone': []"), record("{'id': 3}", "null")]).await,
            11
        );
        assert_eq!(it.live().await, ["1 b -", "2 a -", "4 b -"]);
        assert_eq!(it.total("delete-files").await, delete_files);
        assert_eq!(run.commit([event("d", 77, "")]).await, 12);
        assert_eq!(it.run(&keys).await.next, 12);

        it.edit_metadata(|metadata| {
            metadata["partition-specs"]
                .as_array_mut()
                .unwrap()
                .push(serde_json::json!({"spec-id": 1, "fields": []}));
            metadata["default-spec-id"] = 1.into();
        });
        let mut run = it.run(&keys).await;
        run.commit([zone(2, "z")]).await;
        assert_eq!(it.live().await, ["1 b -", "2 z -", "4 b -"]);
        it.upkeep(true).await;
        assert_eq!((it.total("delete-files").await, it.total("records").await), (0, 3));

        let mut run = it.run(&keys).await;
        run.commit([zone(6, "a"), truncate(), zone(7, "a")]).await;
        assert_eq!((it.live().await, run.problems()), (vec!["7 a -".into()], vec![]));
    }
}

#[tokio::test]
async fn each_table_receives_its_own_topic_with_its_own_key() {
    let it = Fixture::new();
    let keys = format!(
        "{MIRROR}|iceberg.tables=db.t,db.u|iceberg.table.db.t.ottla.topic=t|\
         iceberg.table.db.u.ottla.topic=u|iceberg.table.db.u.id-columns=name"
    );
    let (mut run, other) = (it.run(&keys).await, Partition::new("u", 0));
    run.task.identify_topic("u", TopicId(uuid::Uuid::from_u128(2)));
    run.task.open(&[(other.clone(), None)]).await.unwrap();
    let rows = [("'a'", "{'n': 1}"), ("'b'", "{'n': 2}"), ("'a'", "null"), ("'b'", "{'n': 3}")];
    assert_eq!(run.put_in(other, rows.map(|(key, value)| record(key, value))).await, [""; 0]);
    run.commit([event("c", 1, ""), truncate(), event("c", 2, "")]).await;
    assert_eq!([it.live().await, it.live_in("db.u").await], [["2"], ["3 b"]]);
    let properties = &it.table("db.u").await.metadata.properties;
    assert_eq!(properties.keys().filter(|it| it.starts_with("ottla.offsets.")).count(), 1);
    assert_eq!(properties["ottla.history.max-snapshots"], "100");
    // The stored form, which later releases must read.
    assert_eq!(properties["ottla.topics.c"], r#"{"u":1}"#);
    assert_eq!(it.run(&keys).await.next, 7);
}

#[tokio::test]
async fn tabulars_keys_leave_no_duplicate_and_no_stale_row() {
    let it = Fixture::new();
    let mut run = it.run(".cdc-field=_cdc.op|.default-partition-by=zone").await;
    let row = |id, op, zone| {
        record(
            &format!("{{'id': {id}}}"),
            &format!("{{'id': {id}, 'zone': '{zone}', '_cdc': {{'op': '{op}'}}}}"),
        )
    };
    run.commit([row(1, "I", "a"), row(2, "I", "a"), row(3, "I", "a")]).await;
    run.commit([
        row(1, "I", "a"),
        row(2, "U", "b"),
        row(3, " delete", ""),
        row(4, "T", "a"),
        record("{'id': 1}", "null"),
    ])
    .await;
    assert_eq!(it.live().await, ["1 a I", "2 b U", "4 a T"]);
    run.commit([record("null", "{'_cdc': {'op': 'T'}}")]).await;
    assert_eq!(it.live().await, [""; 0]);
}

#[tokio::test]
async fn an_appended_table_becomes_a_mirror_and_a_replay_converges() {
    let it = Fixture::new();
    let rows = ["{'id': 1, 'n': 1}", "{'id': 1, 'n': 2}", "{'id': 2, 'n': 3}", "{'n': 4}"];
    it.run("").await.commit(rows.map(|it| record("null", it))).await;
    let log = [event("u", 1, "'n': 5"), event("c", 3, "'n': 6"), event("d", 2, "")];
    for _ in 0..2 {
        let mut run = it.run(MIRROR).await;
        assert_eq!(run.next, 4);
        for record in log.clone() {
            run.commit([record]).await;
        }
        assert_eq!(it.live().await, ["- 4", "1 5", "3 6"]);
        let (config, topics) = (it.config(MIRROR), BTreeMap::from([("t".to_owned(), TOPIC_ID)]));
        let changes = Some([(partition(), Some(4))].into());
        IcebergSink.alter_offsets(topics, "c", &config, &it.environment, changes).await.unwrap();
    }
}

#[tokio::test]
async fn a_commit_reads_no_file_outside_the_bounds_of_its_keys() {
    let it = Fixture::new();
    let mut run = it.run(MIRROR).await;
    let rows =
        |ids: [i64; 2]| ids.map(|id| record(&format!("{{'tenant': 'a', 'id': {id}}}"), "{'n': 1}"));
    run.commit(rows([20, 10])).await;
    let table = it.table("db.t").await;
    let listing = Listing::read(&table, table.metadata.head(MAIN), 0, |_| true).await.unwrap();
    fs::write(&listing.files[0].path, vec![0; listing.files[0].size as usize]).unwrap();
    run.commit(rows([9, 21])).await;
    run.put(rows([15, 30])).await;
    let error = commit(&mut run.task, run.next).await.unwrap_err().to_string();
    assert!(error.contains("no Parquet footer"), "{error}");
}

#[tokio::test]
async fn a_full_buffer_asks_for_a_commit() {
    let it = Fixture::new();
    let mut run = it.run(&format!("{MIRROR}|ottla.buffer.bytes=1048576")).await;
    let large = |id| event("c", id, &format!("'text': '{}'", "x".repeat(300_000)));
    run.put([1, 1, 1, 1, 2, 3].map(large)).await;
    assert!(!run.task.wants_commit());
    run.put([large(4)]).await;
    assert!(run.task.wants_commit());
    assert_eq!((durable(&mut run.task, 7).await, run.task.open_memory()), (Ok(7), 0));
}

#[tokio::test]
async fn a_new_mirror_that_reads_from_the_earliest_offset_expects_offset_zero() {
    let (it, reset) = (Fixture::new(), "consumer.override.auto.offset.reset");
    for (keys, committed, start) in [
        (format!("{MIRROR}|{reset}=earliest"), None, Some(0)),
        (format!("{MIRROR}|{reset}=earliest"), Some(7), Some(7)),
        (format!("{MIRROR}|{reset}=latest"), None, None),
        (format!("{reset}=earliest"), None, None),
    ] {
        assert_eq!(it.open(&keys, committed).await.1, start, "{keys}");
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
async fn every_mode_handles_a_truncate() {
    let headers = vec![headers::truncate()];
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
async fn a_truncate_in_a_merged_topic_is_rejected() {
    let it = Fixture::new();
    let mut run = it.run(MIRROR).await;
    run.commit([event("c", 1, "")]).await;
    let merged = Record { headers: vec![headers::merged()], ..truncate() };
    assert!(run.put([merged]).await[0].contains("rows of other tables"));
    assert_eq!(it.live().await.len(), 1);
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
async fn a_transformed_truncate_applies_whatever_fields_it_has_gained() {
    let it = Fixture::new();
    let mut run = it.run(".cdc-field=_cdc_op").await;
    run.commit([record("{'id': 1}", "{'id': 1, '_cdc_op': 'I', 'day': 1}")]).await;
    let headers = vec![headers::truncate()];
    run.commit([Record { headers, ..record("null", "{'_cdc_op': 'T', 'day': 2}") }]).await;
    assert_eq!(it.live().await, [""; 0]);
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
