//! The header of an unchanged TOAST value follows its field.

use ottla_connect_api::{
    Field, LossyModes,
    headers::{unavailable_field, unchanged},
};

use super::*;

const UNWRAP: (&str, &str) = ("ExtractNewRecordState", "{}");

/// An update that leaves `big` and `a_big` unchanged. Only the former has a header.
fn event() -> Record {
    let text = |name| Field::new(name, Schema::new(Type::String));
    let row = Schema::new(Type::Struct(vec![text("a_big"), text("big")])).with_optional(true);
    let fields = vec![Field::new("before", row.clone()), Field::new("after", row), text("op")];
    let row = Value::Struct(vec!["1".into(), "1".into()]);
    let value = Value::Struct(vec![Value::Null, row, "u".into()]);
    let value = Data::new(Schema::new(Type::Struct(fields)).with_name("t.Envelope"), value);
    Record { headers: vec![unchanged("big")], ..record(plain(&json!({"id": 1})), value) }
}

#[tokio::test]
async fn a_header_marks_its_field_wherever_that_goes() {
    let after = |step| vec![UNWRAP, step];
    for (steps, expected) in [
        (vec![("InsertField$Value", r#"{"topic.field": "t"}"#)], Ok("__ottla.unchanged.big")),
        (vec![UNWRAP], Ok("__ottla.missing.big")),
        (vec![("ExtractField$Value", r#"{"field": "after"}"#)], Ok("__ottla.missing.big")),
        (vec![("Flatten$Value", "{}")], Ok("__ottla.missing.after.big")),
        (vec![("Flatten$Value", r#"{"delimiter": "_"}"#)], Ok("__ottla.missing.after_big")),
        (after(("ReplaceField$Value", r#"{"renames": "big:b"}"#)), Ok("__ottla.missing.b")),
        (after(("Cast$Value", r#"{"spec": "big:int32"}"#)), Ok("__ottla.missing.big")),
        (after(("ReplaceField$Value", r#"{"exclude": "big"}"#)), Ok("")),
        (after(("MaskField$Value", r#"{"fields": "big"}"#)), Ok("")),
        (after(("HoistField$Value", r#"{"field": "row"}"#)), Err(true)),
    ] {
        let result = steps.iter().try_fold(event(), |record, (class, config)| {
            let mut step = transform(class, &serde_json::from_str(config).unwrap()).unwrap();
            crate::unchanged::apply(&mut *step, record, LossyModes::default()).map(Option::unwrap)
        });
        let names = result.map(|record| {
            let own = record.headers.iter().filter(|header| unavailable_field(header).is_some());
            String::from_iter(own.map(|header| &*header.name))
        });
        let actual = names.as_deref().map_err(|it| it.to_string().contains("IDENTITY FULL"));
        assert_eq!(actual, expected, "{steps:?}");
    }
}
