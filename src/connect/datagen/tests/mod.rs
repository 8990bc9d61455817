//! Tests of the data generator.

use ottla_connect_api::{TaskId, Value};
use ottla_core::base::TokioClock;

use super::{pattern::Pattern, *};

fn config(keys: &[(&str, &str)]) -> Config {
    let keys = keys.iter().chain(&[("kafka.topic", "t")]);
    Datagen.definition().parse(keys.map(|&(k, v)| (k.into(), v.into())).collect()).unwrap()
}

fn context(config: &Config, task: u32) -> TaskContext {
    let environment = Environment { sandbox: Arc::default(), clock: TokioClock::starting_at(0) };
    TaskContext::unstored(TaskId { connector: "c".into(), task }, config.clone(), environment)
}

async fn start(config: &Config, task: u32, offsets: SourceOffsets) -> Box<dyn SourceTask> {
    Datagen.start(String::new(), context(config, task), offsets).await.unwrap()
}

async fn report(config: &Config) -> Report {
    let context = context(config, 0);
    let report = context.report.clone();
    Datagen.start(String::new(), context, SourceOffsets::new()).await.unwrap();
    report
}

fn values(schema: &Json, count: u64) -> Vec<Value> {
    let generator = parse::parse(schema).unwrap().0.generator;
    (0..count).map(|i| generator.generate(&mut Random::new(i), i)).collect()
}

#[tokio::test(start_paused = true)]
async fn every_quickstart_resumes_exactly_and_stops_at_its_limit() {
    let contents = |records: &[Record]| -> Vec<_> {
        records.iter().map(|record| (record.key.clone(), record.value.clone())).collect()
    };
    for name in quickstart::NAMES {
        let fast = config(&[("quickstart", name), ("iterations", "20"), ("max.interval", "0")]);
        let mut task = start(&fast, 0, SourceOffsets::new()).await;
        let expected = contents(&task.poll().await.unwrap().records);
        assert_eq!(expected.len(), 20);
        assert!(expected.iter().all(|(key, _)| key.schema.is_some() && !key.value.is_null()));
        assert_eq!(task.poll().await.unwrap(), SourceBatch::default());

        let slow = config(&[("quickstart", name), ("iterations", "20")]);
        let (mut records, mut offsets) = (Vec::new(), SourceOffsets::new());
        for _ in 0..25 {
            let batch = start(&slow, 0, offsets.clone()).await.poll().await.unwrap();
            records.extend(batch.records);
            offsets.extend(batch.offsets);
        }
        assert_eq!(contents(&records), expected);
        let other = start(&fast, 1, offsets).await.poll().await.unwrap();
        assert_ne!(contents(&other.records), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn records_are_half_the_maximum_interval_apart_on_average() {
    let config = config(&[("quickstart", "users"), ("max.interval", "1000")]);
    let (mut task, started, mut count) =
        (start(&config, 0, SourceOffsets::new()).await, Instant::now(), 0);
    while count < 400 {
        count += task.poll().await.unwrap().records.len();
    }
    assert!((180..220).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
}

#[test]
fn arguments_shape_the_values() {
    let of =
        |kind, arguments, count| values(&json!({"type": kind, "arg.properties": arguments}), count);
    let falling = json!({"iteration": {"start": 9, "restart": 3, "step": -2, "initial": 7}});
    assert_eq!(of("int", falling, 4), [7, 5, 9, 7].map(Value::Int32));
    let halves = json!({"iteration": {"start": 0, "restart": 1, "step": 0.5}});
    assert_eq!(of("double", halves, 3), [0.0, 0.5, 0.0].map(Value::Float64));
    let ids = json!({"iteration": {"start": 1}, "prefix": "<", "suffix": ">"});
    assert_eq!(of("string", ids, 2), ["<1>", "<2>"].map(Value::from));
    assert_eq!(of("boolean", json!({"odds": 1}), 9), vec![Value::Boolean(true); 9]);
    let numbers = of("long", json!({"range": {"min": -1, "max": 2}}), 99);
    let numbers: std::collections::BTreeSet<_> = numbers.iter().flat_map(Value::as_i64).collect();
    assert_eq!(numbers, [-1, 0, 1].into());

    let schema = json!({"type": "record", "name": "R", "namespace": "n", "fields": [
        {"name": "a", "type": {"type": "enum", "name": "E", "symbols": ["X"]}},
        {"name": "b", "type": {"type": "array", "items": "E", "arg.properties": {"length": 2}}},
        {"name": "c", "type": {"type": "map", "values": "n.E",
            "arg.properties": {"length": 3, "keys": {"options": ["k"]}}}},
        {"name": "d", "type": {"type": "bytes", "logicalType": "decimal", "precision": 4,
            "scale": 2, "arg.properties": {"range": {"min": 1.25, "max": 1.26}}}},
    ]});
    let expected = vec![
        "X".into(),
        Value::Array(vec!["X".into(); 2]),
        Value::Map(vec![("k".into(), "X".into())]),
        Value::Bytes(vec![125].into()),
    ];
    assert_eq!(values(&schema, 1), [Value::Struct(expected)]);
}

#[test]
fn generated_strings_match_their_regex() {
    for text in ["", "a|b|", r"^(?:x\d{2,}|[^a-z]+)\.\w*$", "[a-cé-]{3}.?", "((a|b){0,2}c)+"] {
        let pattern = Pattern::parse(text).unwrap();
        let regex = regex::Regex::new(&format!("^(?:{text})$")).unwrap();
        for seed in 0..50 {
            let mut generated = String::new();
            pattern.generate(&mut Random::new(seed), &mut generated);
            assert!(regex.is_match(&generated), "{text}: {generated}");
            assert!(generated.len() <= pattern.max_bytes());
        }
    }
    for text in ["(", ")", "[]", "[z-a]", "a{2,1}", "a{99999999999999999999}", "*", r"\1"] {
        assert!(Pattern::parse(text).is_err(), "{text}");
    }
}

/// Java accepts the first class, and released versions accept both.
#[test]
fn classes_that_the_regex_crate_rejects_are_accepted() {
    for text in [r"[\w-.]", "[[]"] {
        assert!(regex::Regex::new(text).is_err() && Pattern::parse(text).is_ok(), "{text}");
    }
}

#[test]
fn invalid_and_oversized_schemas_are_rejected() {
    let with = |kind, arguments| json!({"type": kind, "arg.properties": arguments});
    let cases = [
        (json!({"type": "record", "name": "R", "fields": [{"name": "r", "type": "R"}]}), "recurs"),
        (json!(["int", "string"]), "union"),
        (with("int", json!({"range": {"min": 1, "max": 1}})), "exclusive"),
        (with("int", json!({"range": {"max": 1_i64 << 40}})), "'max'"),
        (with("long", json!({"iteration": {"start": 1, "step": 0}})), "'step'"),
        (with("int", json!({"options": ["x"]})), "not a valid int32"),
        (with("int", json!({"options": {"file": "f"}})), "arrays"),
        (with("int", json!({"regex": "x"})), "does not support 'regex'"),
        (with("string", json!({"length": 1 << 30})), "larger"),
        (with("string", json!({"regex": "((){9999}){9999}"})), "larger"),
    ];
    for (schema, expected) in cases {
        let reason = parse::parse(&schema).unwrap_err();
        assert!(reason.contains(expected), "{schema}: {reason}");
    }
    let key = |keys| {
        DataSet::new(&config(keys), &Sandbox::default(), &Report::default()).err().unwrap().key
    };
    assert_eq!(key(&[]), "quickstart");
    assert_eq!(key(&[("schema.string", "{")]), "schema.string");
    assert_eq!(key(&[("quickstart", "USERS"), ("schema.keyfield", "no")]), "schema.keyfield");
}

fn record_of(field: &Json) -> Json {
    json!({"type": "record", "name": "R", "fields": [field]})
}

#[test]
fn the_arguments_of_a_field_apply_to_its_type() {
    let arguments = json!({"range": {"min": 7, "max": 8}});
    for kind in [json!("int"), json!({"type": "int"}), json!(["int"])] {
        let schema = record_of(&json!({"name": "a", "type": kind, "arg.properties": arguments}));
        assert_eq!(values(&schema, 1), [Value::Struct(vec![Value::Int32(7)])], "{kind}");
        assert_eq!(parse::parse(&schema).unwrap().1, ignored::Ignored::default());
    }
}

#[test]
fn logical_types_get_valid_values() {
    let of = |kind, name| values(&json!({"type": kind, "logicalType": name}), 20);
    let uuid = regex::Regex::new("^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$").unwrap();
    assert!(of("string", "uuid").iter().all(|it| uuid.is_match(it.as_str().unwrap())));
    let years = 1_577_836_800..1_893_456_000;
    for (name, per_second, seconds) in [
        ("time-micros", 1_000_000, &(0..86_400)),
        ("local-timestamp-millis", 1000, &years),
        ("timestamp-micros", 1_000_000, &years),
        ("timestamp-nanos", 1_000_000_000, &years),
    ] {
        let is_valid = |it: &Value| seconds.contains(&(it.as_i64().unwrap() / per_second));
        assert!(of("long", name).iter().all(is_valid), "{name}");
    }
}

#[tokio::test]
async fn an_annotation_without_effect_is_a_problem() {
    let typed = |kind: Json| json!({"name": "a", "type": kind});
    let with = |kind, arguments| typed(json!({"type": kind, "arg.properties": arguments}));
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2,
        "arg.properties": {"range": {"max": 500}}});
    for (field, expected) in [
        (json!({"name": "a", "type": "int", "arg.properties": {"faker": "age"}}), "'faker'"),
        (json!({"name": "a", "type": "int", "logicalType": "date"}), "into its type"),
        (json!({"name": "a", "type": {"type": "string", "logicalType": "iban"}}), "'iban'"),
        (typed(json!({"type": "long", "format_as_time": "unix_long"})), "'format_as_time'"),
        (json!({"name": "a", "type": "string", "format_as_time": "HH:mm"}), "'format_as_time'"),
        (typed(json!({"type": "string", "session": "true"})), "'session'"),
        (with("int", json!("range")), "an object"),
        (with("int", json!({"options": [1], "range": {"min": 5}})), "'range' is ignored"),
        (with("string", json!({"iteration": {"start": 1}, "regex": "a"})), "'regex' is ignored"),
        (with("int", json!({"range": {"min": 1, "maximum": 5}})), "'maximum' in 'range'"),
        (with("int", json!({"iteration": {"start": 1, "end": 5}})), "'end' in 'iteration'"),
        (with("string", json!({"prefix": 7})), "'prefix'"),
        (typed(decimal), "±100."),
    ] {
        let config = config(&[("schema.string", &record_of(&field).to_string())]);
        let report = report(&config).await;
        assert!(report.problems()["schema"].contains(expected), "{field}");
        assert!(warnings(&config).await.contains(expected), "{field}");
    }
}

async fn warnings(config: &Config) -> String {
    let environment = Environment { sandbox: Arc::default(), clock: TokioClock::starting_at(0) };
    let Validation { errors, warnings } = Datagen.validate(config, &environment).await;
    assert_eq!(errors, []);
    warnings.into_iter().map(|warning| warning.message).collect()
}

#[tokio::test]
async fn an_unknown_attribute_is_only_a_warning() {
    let kind = json!({"type": "map", "values": "int", "arg.property": {},
        "arg.properties": {"length": 2, "keys": {"length": 3}}});
    let schema = record_of(&json!({"name": "a", "doc": "", "type": kind})).to_string();
    let custom = config(&[("schema.string", &schema)]);
    assert_eq!(warnings(&custom).await, "schema.string: the attribute 'arg.property' is ignored");
    assert!(report(&custom).await.problems().is_empty());
    for name in quickstart::NAMES {
        assert_eq!(warnings(&config(&[("quickstart", name)])).await, "");
    }
}

#[test]
fn a_schema_file_must_be_in_an_allowed_directory() {
    let directory = tempfile::TempDir::new().unwrap();
    let path = |name: &str| directory.path().join(name);
    let schema = format!("\u{feff}{}\r\n", record_of(&json!({"name": "a", "type": "int"})));
    std::fs::create_dir(path("allowed")).unwrap();
    std::fs::write(path("allowed/schema"), &schema).unwrap();
    std::fs::write(path("allowed/large"), schema.clone() + &" ".repeat(1 << 20)).unwrap();
    std::fs::write(path("other"), &schema).unwrap();
    std::os::unix::fs::symlink(path("other"), path("allowed/link")).unwrap();
    let sandbox = Sandbox { directories: vec![path("allowed")], ..Sandbox::default() };
    let load = |name| {
        DataSet::new(
            &config(&[(SCHEMA_FILE, path(name).to_str().unwrap())]),
            &sandbox,
            &Report::default(),
        )
    };
    assert!(load("allowed/schema").unwrap().root.schema.field("a").is_some());
    for name in ["other", "allowed/../other", "allowed/link", "allowed/missing", "allowed/large"] {
        assert_eq!(load(name).err().unwrap().key, SCHEMA_FILE, "{name}");
    }
}
