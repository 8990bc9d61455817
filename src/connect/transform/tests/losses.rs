//! A transform loses only what its own keys or the connector's lossy modes name.

use ottla_connect_api::{Error, logical};

use super::*;

/// The result as JSON, or the cause of the bad record.
fn result(class: &str, config: &Json, value: Data) -> Result<Json, String> {
    match apply(class, config, value) {
        Ok(data) => Ok(write(&data).unwrap()["payload"].take()),
        Err(Error::Data(cause)) => Err(cause),
        Err(other) => panic!("{other}"),
    }
}

fn allowing(config: &Json, modes: &str) -> Json {
    let mut config = config.clone();
    config["ottla.lossy.modes"] = modes.into();
    config
}

fn named(kind: Type, name: &str, value: Value) -> Data {
    Data::new(Schema::new(kind).with_name(format!("io.debezium.time.{name}")), value)
}

#[tokio::test]
async fn a_cast_rounds_but_never_overflows() {
    let number = |value| plain(&value);
    let decimal = |text: &str| {
        Data::new(logical::decimal(1), logical::from_decimal(&text.parse().unwrap(), 1).unwrap())
    };
    let unsigned =
        Schema::new(Type::Int64).with_parameter("io.confluent.connect.protobuf.Type", "uint64");
    let unsigned = || Data::new(unsigned.clone(), Value::Int64(-1));
    for (value, target, expected) in [
        (number(json!(127)), "int8", Some(json!(127))),
        (number(json!(-2.5)), "int32", Some(json!(-2))),
        (number(json!(16_777_217)), "float32", Some(json!(16_777_216.0))),
        (number(json!("NaN")), "float32", Some(json!("NaN"))),
        (number(json!("FALSE")), "boolean", Some(json!(false))),
        (number(json!(2)), "boolean", Some(json!(true))),
        (decimal("-128.9"), "int8", Some(json!(-128))),
        (decimal("18446744073709551616"), "boolean", Some(json!(true))),
        (unsigned(), "string", Some(json!("18446744073709551615"))),
        (unsigned(), "int64", None),
        (number(json!(128)), "int8", None),
        (number(json!(3e9)), "int32", None),
        (number(json!(1e30)), "int64", None),
        (number(json!(1e300)), "float32", None),
        (number(json!("1e999")), "float64", None),
        (Data::schemaless(Value::Float64(f64::NAN)), "int64", None),
        (decimal("9223372036854775808"), "int64", None),
        (number(json!("yes")), "boolean", None),
        (number(json!(0.5)), "boolean", None),
    ] {
        let config = allowing(&json!({"spec": target}), "round_numbers");
        assert_eq!(
            result("Cast$Value", &config, value.clone()).ok(),
            expected,
            "{value:?} {target}"
        );
    }
}

#[tokio::test]
async fn a_cast_changes_only_the_listed_fields() {
    let config = json!({"spec": "id:int16,name:float64,n:string,o:int32"});
    for value in ["row", "map"] {
        let expected = json!({"id": 300, "name": 12.0, "n": null, "o": null});
        assert_eq!(result("Cast$Value", &config, data(value)), Ok(expected), "{value}");
    }
    let config = json!({"spec": "b:string,y:string,dec:float64,time:int64"});
    let mut expected = write(&data("all")).unwrap()["payload"].take();
    (expected["b"], expected["dec"]) = ("true".into(), 12.5.into());
    assert_eq!(result("Cast$Value", &config, data("all")), Ok(expected));
}

#[tokio::test]
async fn a_null_stays_unless_the_config_asks_for_its_default() {
    for (class, mut config, value) in [
        ("Cast$Value", json!({"spec": "id:int64"}), "row"),
        ("ExtractField$Value", json!({"field": "n"}), "row"),
        ("Flatten$Value", json!({}), "row"),
        ("HeaderFrom$Value", json!({"fields": "n", "headers": "n", "operation": "copy"}), "row"),
        ("InsertField$Value", json!({"topic.field": "t"}), "row"),
        ("MaskField$Value", json!({"fields": "name"}), "row"),
        ("ReplaceField$Value", json!({"exclude": "name"}), "row"),
        ("SetSchemaMetadata$Value", json!({"schema.name": "x"}), "row"),
        ("TimestampConverter$Value", json!({"field": "n", "target.type": "unix"}), "row"),
        ("ValueToKey", json!({"fields": "n"}), "row"),
        ("ExtractNewRecordState", json!({"delete.handling.mode": "rewrite"}), "create"),
    ] {
        for (setting, is_null) in [("", true), ("true", false)] {
            config["replace.null.with.default"] = setting.into();
            let mut transform = transform(class, &config).unwrap();
            let record = transform.apply(record(Data::default(), data(value))).unwrap().unwrap();
            let Data { schema, value } = match class {
                "ValueToKey" => &record.key,
                "HeaderFrom$Value" => &record.headers.last().unwrap().data,
                _ => &record.value,
            };
            let column = value.field(schema.as_deref(), "n").map_or(value, |(_, column)| column);
            assert_eq!(column.is_null(), is_null, "{class} {setting}");
        }
    }
}

#[tokio::test]
async fn a_loss_that_the_transform_does_not_name_needs_its_mode() {
    let pair = || plain(&json!({"a": 1, "b": 2}));
    let micros = || named(Type::Int64, "MicroTimestamp", Value::Int64(1_001));
    let parsing = json!({"target.type": "unix", "format": "yyyy-MM-dd HH:mm"});
    for (class, config, value, mode, expected) in [
        (
            "Flatten$Value",
            json!({}),
            plain(&json!({"a": {"b": 1}, "a.b": 2})),
            "drop_fields",
            json!({"a.b": 2}),
        ),
        ("ReplaceField$Value", json!({"renames": "a:b"}), pair(), "drop_fields", json!({"b": 1})),
        (
            "InsertField$Value",
            json!({"offset.field": "a"}),
            pair(),
            "drop_fields",
            json!({"a": 42, "b": 2}),
        ),
        (
            "TimestampConverter$Value",
            json!({"target.type": "Timestamp"}),
            micros(),
            "truncate_times",
            json!(1),
        ),
        (
            "TimestampConverter$Value",
            parsing,
            plain(&json!("1970-01-01 00:00:00+02:00")),
            "drop_zones",
            json!(0),
        ),
    ] {
        let cause = result(class, &config, value.clone()).unwrap_err();
        assert!(cause.contains(mode), "{cause}");
        assert_eq!(result(class, &allowing(&config, mode), value), Ok(expected), "{class}");
    }
    let swapped = result("ReplaceField$Value", &json!({"renames": "a:b,b:a"}), pair());
    assert_eq!(swapped, Ok(json!({"b": 1, "a": 2})));
}

#[tokio::test]
async fn flattening_keeps_an_empty_map() {
    let nested = plain(&json!({"a": {"b": {}}}));
    assert_eq!(result("Flatten$Value", &json!({}), nested.clone()), Ok(json!({"a.b": {}})));
    let mut of_key = transform("Flatten$Key", &json!({})).unwrap();
    assert!(matches!(of_key.apply(record(nested, Data::default())), Err(Error::Data(_))));
}

#[tokio::test]
async fn events_that_pass_unchanged_are_reported() {
    let bare = plain(&write(&data("create")).unwrap()["payload"]);
    for (class, config, value, expected) in [
        ("ExtractNewRecordState", json!({}), bare.clone(), "event_without_schema"),
        ("ExtractNewRecordState", json!({}), data("map"), ""),
        ("ExtractNewRecordState", json!({"add.fields": "tabel"}), data("create"), "unknown_field"),
        ("EventRouter", json!({}), bare, "event_without_schema"),
        ("EventRouter", json!({}), data("eventupdate"), "outbox_update"),
    ] {
        let mut transform = transform(class, &config).unwrap();
        transform.apply(record(Data::default(), value)).unwrap();
        let problems = String::from_iter(transform.report().unwrap().problems().into_keys());
        assert_eq!(problems, expected, "{class} {config}");
    }
}

#[tokio::test]
async fn a_time_keeps_the_precision_of_its_target_and_is_never_misread() {
    let text = |text: &str| plain(&json!(text));
    let zoned = |text: &str| named(Type::String, "ZonedTimestamp", text.into());
    for (format, value, expected) in [
        ("", named(Type::Int64, "NanoTimestamp", Value::Int64(1_001_999)), Some(1_001_i64)),
        ("", zoned("9999-12-31T23:59:59.999999Z"), Some(253_402_300_799_999_999)),
        ("yyyy-MM-dd'T'HH:mm:ss.SSSX", zoned("1970-01-01T01:00:00.5+01:00"), Some(500_000)),
        ("HH:mm:ss", text("00:00:01.123456Z"), Some(1_000_000)),
        ("yyyy-MM-dd", text("1970-01-01T12:00:00"), Some(0)),
        ("ss.SSS", text("01.005"), Some(1_005_000)),
        ("ss.SSS", text("01.5"), None),
        ("ss.SSS", text("01.000456"), None),
        ("ss.SSS", text("01.123456"), None),
        ("yyyy-MM-dd", text("2023-02-29"), None),
    ] {
        let config =
            json!({"target.type": "unix", "unix.precision": "microseconds", "format": format});
        let actual = result("TimestampConverter$Value", &config, value.clone());
        assert_eq!(actual.ok(), expected.map(Json::from), "{format} {value:?}");
    }
}

#[tokio::test]
async fn debeziums_timestamps_are_read_in_their_own_unit() {
    let config = json!({"target.type": "string", "format": "yyyy-MM-dd HH:mm:ss.SSS"});
    for (name, factor) in [("Timestamp", 1), ("MicroTimestamp", 1000), ("NanoTimestamp", 1_000_000)]
    {
        let schema = Schema::new(Type::Int64).with_name(format!("io.debezium.time.{name}"));
        let value = Data::new(schema, Value::Int64(NOW_MS * factor));
        let converted = apply("TimestampConverter$Value", &config, value).unwrap();
        assert_eq!(converted.value, "2023-11-14 22:13:20.123".into(), "{name}");
    }
}
