//! Replays `kafka.txt`, and tests what it does not cover.

mod change_row;
mod debezium;
mod exact;
mod losses;
mod unchanged;

use std::{collections::BTreeMap, sync::Arc};

use futures::FutureExt as _;
use ottla_client::Partition;
use ottla_connect_api::java_regex::JavaRegex;
use ottla_connect_api::{
    Catalog, Converter, Data, Environment, Header, Origin, Part, Plugin, Record, Result, Schema,
    Transform, Type, Value,
};
use ottla_core::base::TokioClock;
use serde_json::{Value as Json, json};

use super::date_format::DateFormat;

const NOW_MS: i64 = 1_700_000_000_123;
const FIXTURE: &str = include_str!("kafka.txt");

fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    super::register(&mut catalog);
    catalog.converters.extend(ottla_data::converter::plugins());
    catalog
}

fn create<T: ?Sized>(plugin: Option<&Plugin<T>>, config: &Json) -> Result<Box<T>> {
    let plugin = plugin.unwrap();
    let config = (plugin.definition)().parse(serde_json::from_value(config.clone()).unwrap())?;
    let clock = TokioClock::starting_at(NOW_MS);
    (plugin.create)(&config, Part::Value, &Environment { sandbox: Arc::default(), clock })
}

fn transform(class: &str, config: &Json) -> Result<Box<dyn Transform>> {
    create(catalog().transform(class), config)
}

fn converter() -> Box<dyn Converter> {
    let config = json!({"replace.null.with.default": "false"});
    create(catalog().converter("JsonConverter"), &config).unwrap()
}

fn read(envelope: &str) -> Data {
    let bytes = Some(envelope.to_owned().into());
    converter().deserialize("t", bytes).now_or_never().unwrap().unwrap()
}

fn write(data: &Data) -> Result<Json> {
    let bytes = converter().serialize("t", data).now_or_never().unwrap()?;
    Ok(bytes.map_or(Json::Null, |bytes| serde_json::from_slice(&bytes).unwrap()))
}

/// The fixture's data of this name.
fn data(name: &str) -> Data {
    let prefix = format!("data {name} ");
    let envelope = FIXTURE.lines().find_map(|line| line.strip_prefix(&prefix));
    if name == "null" { Data::default() } else { read(envelope.unwrap()) }
}

fn plain(payload: &Json) -> Data {
    read(&json!({"schema": null, "payload": payload}).to_string())
}

/// The record that `RecordTransforms.java` builds.
fn record(key: Data, value: Data) -> Record {
    let header = |(name, text): (&str, &str)| Header {
        name: name.into(),
        data: Data::new(Schema::new(Type::String), text.into()),
    };
    Record {
        topic: "shop.public.orders".into(),
        partition: Some(3),
        key,
        value,
        timestamp_ms: Some(NOW_MS),
        headers: [("h1", "a"), ("h2", "b"), ("h1", "c")].map(header).into(),
        origin: Some(Origin { partition: Partition::new("shop.public.orders", 3), offset: 42 }),
    }
}

fn describe(record: &Record) -> Result<BTreeMap<&'static str, Json>> {
    let headers = record.headers.iter().map(|it| Ok(json!([*it.name, write(&it.data)?])));
    Ok(BTreeMap::from([
        ("topic", json!(*record.topic)),
        ("key", write(&record.key)?),
        ("value", write(&record.value)?),
        ("headers", headers.collect::<Result<_>>()?),
    ]))
}

fn changes(transform: &mut dyn Transform, record: Record) -> Result<Json> {
    let (before, origin) = (describe(&record)?, record.origin.clone());
    let Some(record) = transform.apply(record)? else { return Ok(json!("dropped")) };
    assert_eq!(record.origin, origin);
    let mut after = describe(&record)?;
    after.retain(|part, json| before[part] != *json);
    Ok(json!(after))
}

fn apply(class: &str, config: &Json, value: Data) -> Result<Data> {
    Ok(transform(class, config)?.apply(record(Data::default(), value))?.unwrap().value)
}

/// `config` with the keys under which Ottla's results are those of the original transforms.
fn with_their_defaults(mut config: Json) -> Json {
    for (key, value) in [
        ("replace.null.with.default", "true"),
        ("table.json.payload.null.behavior", "ignore"),
        ("table.json.payload.empty.array.behavior", "ignore"),
        ("ottla.lossy.modes", "truncate_times,drop_zones,drop_fields"),
    ] {
        config.as_object_mut().unwrap().entry(key).or_insert(value.into());
    }
    config
}

#[tokio::test]
async fn results_match_kafka_and_debezium() {
    let (catalog, mut failures, mut used) = (catalog(), Vec::new(), Vec::new());
    for block in FIXTURE.split("\nuse ").skip(1) {
        let mut lines = block.lines().peekable();
        let (class, config) = lines.next().unwrap().split_once(' ').unwrap();
        let config = with_their_defaults(serde_json::from_str(config).unwrap());
        let predicate = class.strip_prefix("predicates.");
        let plugin: Result<Box<dyn FnMut(Record) -> Json>> = match predicate {
            Some(name) => create(catalog.predicate(name), &config)
                .map(|it| Box::new(move |record| json!(it.test(&record))) as _),
            None => create(catalog.transform(class), &config).map(|mut it| {
                Box::new(move |record| changes(&mut *it, record).unwrap_or(json!("error"))) as _
            }),
        };
        used.push(class.split('$').next().unwrap());
        assert_eq!(plugin.is_err(), lines.peek() == Some(&"invalid"), "{class} {config}");
        let Ok(mut plugin) = plugin else { continue };
        while let Some(line) = lines.next() {
            let Some(case) = line.strip_prefix("on ") else { continue };
            let (input, kafka) = case.split_once(' ').unwrap();
            let own = lines.peek().and_then(|line| line.strip_prefix("ottla "));
            let expected: Json = serde_json::from_str(own.unwrap_or(kafka)).unwrap();
            let (key, value) = input.split_once('/').unwrap_or(("null", input));
            // The second run uses the cached schema.
            let actual = [(); 2].map(|()| plugin(record(data(key), data(value))));
            if actual.iter().any(|actual| *actual != expected) {
                failures.push(format!("{class} {config} {input}\n  {expected}\n  {}", actual[1]));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    for plugin in &catalog.transforms {
        let class = plugin.classes[0].split('$').next().unwrap();
        assert!(used.iter().any(|used| class.ends_with(used)), "{class} has no case");
    }
}

#[tokio::test]
async fn masking_fails_if_the_config_misses_the_field_that_it_means() {
    for (fields, value, reason) in [
        ("NAME", data("row"), "another case"),
        ("ssn", plain(&json!({"SSN": "secret"})), "another case"),
        ("a.b.c", data("nest"), "nested"),
        ("a.b", data("nestmap"), "nested"),
        ("to", data("create"), "change event"),
        ("to", data("delete"), "change event"),
        ("y", data("all"), "cannot mask this bytes value"),
    ] {
        let error = apply("MaskField$Value", &json!({"fields": fields}), value).unwrap_err();
        assert!(error.to_string().contains(reason), "{fields}: {error}");
    }
}

#[tokio::test]
async fn masking_covers_repeated_keys_and_every_listed_spelling() {
    let entries = |text: &str| {
        let entries = ["ssn", "ssn", "Pin"].map(|key| (key.into(), text.into()));
        Vec::<(Value, Value)>::from(entries)
    };
    let value = Data::schemaless(Value::Map(entries("secret")));
    let masked = apply("MaskField$Value", &json!({"fields": "ssn,pin,Pin"}), value).unwrap();
    assert_eq!(masked.value, Value::Map([entries(""), vec![("pin".into(), Value::Null)]].concat()));
}

#[tokio::test]
async fn keys_that_would_be_ignored_at_the_cost_of_data_are_rejected() {
    for (class, config) in [
        ("MaskField$Value", json!({"fields": "a.b", "field.syntax.version": "V2"})),
        ("MaskField$Value", json!({"fields": ","})),
        ("ReplaceField$Value", json!({"blacklist": "ssn", "exclude": "pin"})),
        ("ExtractNewRecordState", json!({"drop.fields.header.name": "h"})),
        ("ExtractNewRecordState", json!({"add.fields": "a.b.c"})),
        ("EventRouter", json!({"table.fields.additional.placement": "id:nowhere"})),
        ("RegexRouter", json!({"regex": "(.*)", "replacement": "$2"})),
        ("RegexRouter", json!({"regex": "(.*)", "replacement": "${x}"})),
        ("TimestampConverter$Key", json!({"target.type": "unix", "format": "YYYY-MM-dd"})),
    ] {
        assert!(transform(class, &config).is_err(), "{class} {config}");
    }
}

#[tokio::test]
async fn errors_do_not_quote_records() {
    for (class, config) in [
        ("Cast$Value", json!({"spec": "a:int8"})),
        ("Cast$Value", json!({"spec": "string"})),
        ("MaskField$Value", json!({"fields": "secrets", "replacement": "1"})),
        ("ExtractField$Value", json!({"field": "a.b", "field.syntax.version": "V2"})),
        ("TimestampConverter$Value", json!({"field": "a", "target.type": "unix", "format": "y"})),
        ("TimestampConverter$Value", json!({"field": "a", "target.type": "unix"})),
    ] {
        let value = plain(&json!({"a": "hunter2", "secrets": {"hunter2": 1}}));
        let error = apply(class, &config, value).unwrap_err().to_string();
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[tokio::test]
async fn records_of_one_schema_share_the_derived_schema() {
    let mut transform = transform("Flatten$Value", &json!({})).unwrap();
    let [first, second] = [(); 2].map(|()| {
        let record = transform.apply(record(Data::default(), data("nest")));
        record.unwrap().unwrap().value.schema.unwrap()
    });
    assert!(Arc::ptr_eq(&first, &second));
}

#[tokio::test]
async fn flattening_limits_the_names_that_it_builds() {
    let inner = (0..20).map(|index| (Value::from(&*index.to_string()), Value::Null)).collect();
    let value = Value::Map(vec![(Value::from(&*"k".repeat(1 << 20)), Value::Map(inner))]);
    let error = apply("Flatten$Value", &json!({}), Data::schemaless(value)).unwrap_err();
    assert!(error.to_string().contains("16 MiB"));
}

#[tokio::test]
async fn a_source_record_may_lack_what_a_transform_inserts() {
    let run = |class, config| {
        transform(class, &config)?.apply(Record { value: data("row"), ..Record::default() })
    };
    assert!(run("InsertField$Value", json!({"offset.field": "x"})).is_err());
    assert!(run("InsertField$Value", json!({"timestamp.field": "x!"})).is_err());
    assert!(run("InsertField$Value", json!({"partition.field": "x"})).is_ok());
    assert!(run("TimestampRouter", json!({})).is_err());
}

#[tokio::test]
async fn a_key_takes_nested_fields_under_their_paths() {
    let config = json!({"fields": "a.b.c", "field.syntax.version": "V2"});
    for name in ["nest", "nestmap"] {
        let record = record(Data::default(), data(name));
        let record = transform("ValueToKey", &config).unwrap().apply(record).unwrap().unwrap();
        assert_eq!(write(&record.key).unwrap()["payload"], json!({"a.b.c": 1}));
    }
}

#[tokio::test]
async fn the_router_follows_a_change_of_topic() {
    let config = json!({"regex": "a(.)", "replacement": "x$1"});
    let mut router = transform("RegexRouter", &config).unwrap();
    let routed = ["a1", "a1", "b", "a2"].map(|topic| {
        let record = Record { topic: topic.into(), ..Record::default() };
        router.apply(record).unwrap().unwrap().topic.to_string()
    });
    assert_eq!(routed, ["x1", "x1", "b", "x2"]);
}

#[test]
fn regex_syntax_has_javas_meaning_or_is_rejected() {
    let matches = |pattern, text| JavaRegex::new(pattern).unwrap().matches(text);
    assert!(matches("[[:alpha:]]", ":") && !matches("[[:alpha:]]", "b"));
    assert!(matches(r"\<a\>", "<a>") && matches("[]+]+", "]+") && matches(r"\++", "++"));
    assert!(matches(r"[\w-.]+", "a-1.b") && matches(r"(?U)\wé", "éé"));
    for pattern in ["a++", "a{2}+", "(?!a).*", r"(a)\1", "a)|(b", "a\\"] {
        assert!(JavaRegex::new(pattern).is_err(), "{pattern}");
    }
}

#[test]
fn dates_follow_javas_weeks_centuries_and_leniency() {
    let convert = |from: &str, text, to: &str| {
        let millis = DateFormat::new(from).unwrap().parse(text, NOW_MS)?.millis;
        DateFormat::new(to).unwrap().format(millis).ok()
    };
    for (from, text, to, expected) in [
        ("y-M-d", "2023-12-30", "YYYY-ww W", "2023-52 5"),
        ("y-M-d", "2023-12-31", "YYYY-ww W", "2024-01 6"),
        ("y-M-d", "43-11-13", "yyyy", "2043"),
        ("y-M-d", "43-11-15", "yyyy", "1943"),
        ("y-M-d", "2023-14-30", "yyyy-MM-dd", "2024-03-01"),
        ("y D k", "2024 366 24", "MM-dd k h", "12-31 24 12"),
        ("y-M-d H:m:s.S", "9999-12-31 23:59:59.999", "yyyyMMddHHmmssS", "99991231235959999"),
    ] {
        assert_eq!(convert(from, text, to).as_deref(), Some(expected), "{text}");
    }
    assert_eq!(convert("H z", "1 PST", "H"), None);
}

proptest::proptest! {
    #[test]
    fn no_date_text_or_time_panics(text in "[-0-9 :+é]{0,40}", millis: i64) {
        for pattern in ["yyMMdd", "y-M-d H:m:s S X", "d MMM G"] {
            let format = DateFormat::new(pattern).unwrap();
            let _ = format.format(format.parse(&text, NOW_MS).map_or(millis, |it| it.millis));
        }
    }

    #[test]
    fn formatted_times_parse_back(millis in -62_135_596_800_000_i64..253_402_300_800_000) {
        let format = DateFormat::new("EEE yyyyMMdd hh:mm:ss.SSS a Z").unwrap();
        let reading = format.parse(&format.format(millis).unwrap(), NOW_MS).unwrap();
        assert_eq!((reading.millis, reading.is_out_of_range, reading.has_rest), (millis, false, false));
    }
}
