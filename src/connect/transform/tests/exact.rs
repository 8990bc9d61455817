//! The headers of `ottla.exact.copy` never outlive their fields.

use ottla_connect_api::{
    Field, LossyModes,
    headers::{exact_value, with_exact_value},
};

use super::*;

const UNWRAP: (&str, &str) = ("ExtractNewRecordState", "{}");

/// An event whose `grid` is null in place of its value, and whose `span` is approximate.
fn event() -> Record {
    let optional = |kind| Schema::new(kind).with_optional(true);
    let row = optional(Type::Struct(vec![
        Field::new("grid", optional(Type::Int32).with_default(Value::Int32(0))),
        Field::new("span", optional(Type::Int64)),
    ]));
    let schema = Schema::new(Type::Struct(vec![
        Field::new("before", row.clone()),
        Field::new("after", row),
        Field::new("op", Schema::new(Type::String)),
    ]));
    let row = Value::Struct(vec![Value::Null, Value::Int64(0)]);
    let value = Value::Struct(vec![Value::Null, row, "c".into()]);
    let headers = vec![with_exact_value("grid", "G"), with_exact_value("span", "S")];
    let value = Data::new(schema.with_name("t.Envelope"), value);
    Record { headers, ..record(plain(&json!({"span": 1})), value) }
}

/// The headers that remain as `field=text`, and `!` if the record fails without a lossy mode.
fn remaining(record: Record, steps: &[(&str, &str)]) -> String {
    let run = |modes: &str| {
        let modes = LossyModes::new(&[(LossyModes::KEY.into(), modes.into())].into());
        steps.iter().try_fold(record.clone(), |record, (class, config)| {
            let mut step = transform(class, &serde_json::from_str(config).unwrap()).unwrap();
            crate::exact::apply(&mut *step, record, modes).map(Option::unwrap)
        })
    };
    let record = run("drop_fields").unwrap();
    let headers = record.headers.iter().filter_map(exact_value);
    let headers = headers.map(|(field, text)| format!("{field}={text}"));
    headers.chain(run("").err().map(|_| "!".to_owned())).collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn a_header_follows_its_field() {
    for (step, expected) in [
        // The masks equal the fields' values.
        (("MaskField$Value", r#"{"fields": "grid"}"#), "span=S"),
        (("MaskField$Value", r#"{"fields": "span"}"#), "grid=G"),
        (("MaskField$Key", r#"{"fields": "span"}"#), "grid=G span=S"),
        (("ReplaceField$Value", r#"{"exclude": "grid"}"#), "span=S"),
        (("ReplaceField$Value", r#"{"include": "grid"}"#), "grid=G"),
        (("ReplaceField$Value", r#"{"renames": "grid:span,span:grid"}"#), "span=G grid=S"),
        (("ReplaceField$Key", r#"{"exclude": "grid"}"#), "grid=G span=S"),
        (("Cast$Value", r#"{"spec": "span:int8"}"#), "grid=G !"),
        (("ExtractField$Value", r#"{"field": "span"}"#), "!"),
        (
            ("HeaderFrom$Value", r#"{"fields": "grid", "headers": "h", "operation": "move"}"#),
            "span=S !",
        ),
        (("InsertField$Value", r#"{"topic.field": "t"}"#), "grid=G span=S"),
        (("Flatten$Value", "{}"), "grid=G span=S"),
    ] {
        assert_eq!(remaining(event(), &[UNWRAP, step]), expected, "{step:?}");
    }
}

#[tokio::test]
async fn a_header_follows_its_column_inside_an_event() {
    let mask = ("MaskField$Value", r#"{"fields": "after.grid"}"#);
    for (steps, expected) in [
        (&[("ReplaceField$Value", r#"{"include": "after"}"#)][..], "grid=G span=S"),
        (&[("ReplaceField$Value", r#"{"exclude": "after"}"#)], "!"),
        (&[("ExtractField$Value", r#"{"field": "after"}"#)], "grid=G span=S"),
        (&[("Flatten$Value", "{}"), mask], "!"),
    ] {
        assert_eq!(remaining(event(), steps), expected, "{steps:?}");
    }
}

#[tokio::test]
async fn a_sink_without_schemas_masks_headers_too() {
    let with = |value| Record { value, ..event() };
    let mask = ("MaskField$Value", r#"{"fields": "grid"}"#);
    assert_eq!(remaining(with(plain(&json!({"grid": null, "span": 0}))), &[mask]), "span=S");
    let route = ("RegexRouter", r#"{"regex": ".*", "replacement": "t"}"#);
    assert_eq!(remaining(with(plain(&json!("unparsed"))), &[route]), "grid=G span=S");
}
