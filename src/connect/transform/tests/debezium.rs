//! What `kafka.txt` cannot show of Debezium's transforms, and the former names of keys.

use ottla_connect_api::Error;

use super::*;

/// The fixture's outbox event with other values in its row.
fn event(columns: &Json) -> Record {
    let mut envelope = write(&data("event")).unwrap();
    for (name, value) in columns.as_object().unwrap() {
        envelope["payload"]["after"][name] = value.clone();
    }
    Record { origin: None, ..record(Data::default(), read(&envelope.to_string())) }
}

/// The expanded payload, and the keys of the problems. `connector` has keys of the connector.
fn try_expand(payload: &str, own: &Json, connector: &Json) -> Result<(Json, Vec<String>)> {
    let connector = serde_json::from_value(connector.clone()).unwrap();
    let mut config = json!(crate::inherited_keys(&connector, "outbox"));
    config["table.expand.json.payload"] = "true".into();
    config.as_object_mut().unwrap().extend(own.as_object().unwrap().clone());
    let mut router = transform("EventRouter", &config)?;
    let message = router.apply(event(&json!({"payload": payload})))?.unwrap();
    let problems = router.report().unwrap().problems().into_keys().collect();
    Ok((write(&message.value).unwrap()["payload"].take(), problems))
}

fn expand(payload: &str) -> (Json, Vec<String>) {
    try_expand(payload, &json!({}), &json!({})).unwrap()
}

#[tokio::test]
async fn former_keys_have_their_former_meaning() {
    let (tombstones, deletes) = ("drop.tombstones", "delete.handling.mode");
    let mode = "delete.tombstone.handling.mode";
    for (config, expected) in [
        (json!({}), "null"),
        (json!({tombstones: "true"}), ""),
        (json!({tombstones: "false"}), "null"),
        (json!({deletes: "drop"}), ""),
        (json!({deletes: "none"}), "null"),
        (json!({deletes: "none", tombstones: "false"}), "null null"),
        (json!({deletes: "rewrite"}), "true"),
        (json!({deletes: "rewrite", tombstones: "false"}), "true null"),
        (json!({mode: "tombstone", tombstones: "false"}), "null"),
        (json!({mode: "rewrite", deletes: "rewrite", tombstones: "true"}), "true"),
        (json!({mode: "rewrite-with-tombstone", deletes: "rewrite"}), "true null"),
        (json!({mode: "tombstone", tombstones: "true"}), "conflict"),
        (json!({mode: "tombstone", deletes: "rewrite"}), "conflict"),
        (json!({mode: "rewrite", tombstones: "false"}), "conflict"),
        (json!({mode: "drop", deletes: "none"}), "conflict"),
    ] {
        let actual =
            transform("UnwrapFromEnvelope", &config).map_or("conflict".into(), |mut it| {
                let results = ["delete", "null"].into_iter().filter_map(|value| {
                    let value = it.apply(record(data("key"), data(value))).unwrap()?.value;
                    let deleted = value.value.field(value.schema.as_deref(), "__deleted");
                    Some(deleted.map_or("null", |(_, flag)| flag.as_str().unwrap()).to_owned())
                });
                results.collect::<Vec<_>>().join(" ")
            });
        assert_eq!(actual, expected, "{config}");
    }
    for (former, current) in [("blacklist", "exclude"), ("whitelist", "include")] {
        let [old, new] = [former, current]
            .map(|key| apply("ReplaceField$Value", &json!({key: "name"}), data("row")).unwrap());
        assert_eq!(old, new);
        assert_ne!(old.value, data("row").value);
    }
}

#[tokio::test]
async fn a_tombstone_whose_delete_event_was_compacted_away_still_deletes() {
    for (mode, is_kept) in [("tombstone", true), ("delete-to-tombstone", true), ("drop", false)] {
        let config = json!({"delete.tombstone.handling.mode": mode});
        let mut unwrap = transform("ExtractNewRecordState", &config).unwrap();
        unwrap.apply(record(data("int"), data("delete"))).unwrap();
        let result = unwrap.apply(record(data("key"), Data::default())).unwrap();
        assert_eq!(result.is_some(), is_kept, "{mode}");
    }
}

#[tokio::test]
async fn an_outbox_message_takes_its_time_and_partition_from_the_row() {
    let route = |config: Json, columns: Json| {
        let message = transform("EventRouter", &config)?.apply(event(&columns))?.unwrap();
        Result::<_>::Ok((message.timestamp_ms, message.partition))
    };
    let time = |column| json!({"table.field.event.timestamp": column});
    let partition = json!({"table.fields.additional.placement": "v:partition"});
    assert_eq!(route(json!({}), json!({})), Ok((Some(6), None)));
    assert_eq!(route(time("at"), json!({})), Ok((Some(NOW_MS), None)));
    assert_eq!(route(time("at"), json!({"at": null})), Ok((Some(6), None)));
    let zoned = json!({"id": "2023-11-14T22:13:20.123456Z"});
    assert_eq!(route(time("id"), zoned), Ok((Some(NOW_MS), None)));
    assert_eq!(route(partition.clone(), json!({})), Ok((Some(6), Some(2))));
    assert!(route(partition, json!({"v": -1})).is_err());
    assert!(route(time("v"), json!({})).is_err());
    assert!(route(json!({"route.by.field": "payload"}), json!({"payload": null})).is_err());
}

#[tokio::test]
async fn expansion_keeps_every_value_or_the_whole_text() {
    for text in [
        r#"{"a":[1,5000000000],"b":[[],[1]],"c":[null],"d":"0.12345678901234567890\""}"#,
        r#"[{"a":{"b":1}},null]"#,
        r#"{"a":null,"b":[]}"#,
        r#"{"a":0.30000000000000004,"b":9223372036854775807,"c":{}}"#,
    ] {
        assert_eq!(expand(text), (serde_json::from_str(text).unwrap(), vec![]), "{text}");
    }
    let merged = json!([{"a": {"b": 1.0, "c": null}}, {"a": {"b": 2.5, "c": 3}}]);
    assert_eq!(expand(r#"[{"a":{"b":1}},{"a":{"b":2.5,"c":3}}]"#), (merged, vec![]));
    let sparse: Vec<_> = (0..2000).map(|index| json!({index.to_string(): 1})).collect();
    let (sparse, deep) = (json!(sparse).to_string(), "[".repeat(999) + &"]".repeat(999));
    for text in [r#"[1,"a"]"#, "[9007199254740993,0.5]", "{", "1e999", &sparse, &deep] {
        assert_eq!(expand(text), (json!(text), vec!["payload_not_expanded".into()]), "{text:.50}");
    }
}

#[tokio::test]
async fn expansion_loses_only_what_the_config_names() {
    let (none, key) = (json!({}), "table.json.payload.null.behavior");
    let ignoring = json!({key: "ignore"});
    assert_eq!(try_expand(r#"{"a":null}"#, &ignoring, &none).unwrap().0, json!({}));
    for (payload, mode) in [
        (r#"{"a":null}"#, "drop_fields"),
        (r#"{"a":12345678901234567890.12}"#, "round_numbers"),
        (r#"{"a":"\ud800"}"#, "replace_text"),
    ] {
        let mut connector =
            json!({"ottla.retained.defaults": format!("x, transforms.outbox.{key}")});
        let error = try_expand(payload, &ignoring, &connector).unwrap_err();
        assert!(matches!(&error, Error::Data(text) if text.contains(mode)), "{error}");
        connector["ottla.lossy.modes"] = mode.into();
        assert!(try_expand(payload, &ignoring, &connector).unwrap().0.is_object());
    }
}

#[tokio::test]
async fn tables_of_one_schema_get_the_names_of_their_own_logical_topics() {
    let config = json!({"topic.regex": "(.)_.", "topic.replacement": "$1"});
    let mut router = transform("ByLogicalTableRouter", &config).unwrap();
    for (topic, logical) in [("a_1", "a"), ("a_2", "a"), ("b_1", "b")] {
        let record = Record { topic: topic.into(), ..record(data("key"), data("create")) };
        let record = router.apply(record).unwrap().unwrap();
        let key = write(&record.key).unwrap();
        assert_eq!(key["schema"]["name"], format!("{logical}.Key"));
        assert_eq!(key["payload"], json!({"id": 1, "__dbz__physicalTableIdentifier": topic}));
        assert!(record.value.schema.unwrap().is_named(&format!("{logical}.Envelope")));
    }
}

#[test]
fn a_truncate_has_no_row_and_is_a_bad_record() {
    let mut envelope = write(&data("create")).unwrap();
    envelope["payload"]["op"] = "t".into();
    let mut unwrap = transform("ExtractNewRecordState", &json!({})).unwrap();
    let result = unwrap.apply(record(Data::default(), read(&envelope.to_string())));
    assert!(matches!(&result, Err(Error::Data(text)) if text.contains("truncate")), "{result:?}");
}
