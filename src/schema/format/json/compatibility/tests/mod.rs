mod properties;

use serde_json::{Map, Value, json};

use crate::format::{
    Schema,
    json::tests::{DRAFT_4, DRAFT_2019, DRAFT_2020, chain, parse, parse_with},
    limits,
};

/// The rules and paths of the incompatibilities, or `ok`.
fn verdict(reader: &Schema, writer: &Schema) -> String {
    let found = reader.incompatibilities(writer);
    let found: Vec<_> =
        found.iter().map(|found| format!("{} {}", found.rule, found.path)).collect();
    if found.is_empty() { "ok".to_owned() } else { found.join(", ") }
}

fn table_schema(text: &str) -> Value {
    let drafts = [("@4", DRAFT_4), ("@2019", DRAFT_2019), ("@2020", DRAFT_2020)];
    let expand =
        |text: String, (short, uri)| text.replace(short, &format!("\"$schema\":\"{uri}\""));
    let expanded = drafts.into_iter().fold(text.to_owned(), expand);
    serde_json::from_str(&expanded).unwrap_or_else(|error| panic!("{text}: {error}"))
}

#[test]
fn each_rule_holds_in_both_directions() {
    let lines = include_str!("rules.txt").lines();
    let lines: Vec<_> = lines.filter(|line| !line.is_empty() && !line.starts_with("//")).collect();
    let mut failures = Vec::new();
    for case in lines.chunks(2) {
        let sides = [case[0], case[1]].map(|line| line.split_once(" => ").unwrap());
        let schemas = sides.map(|(text, _)| parse(&table_schema(text)));
        for (reader, writer) in [(0, 1), (1, 0)] {
            let found = verdict(&schemas[reader], &schemas[writer]);
            if found != sides[reader].1 {
                failures.push(format!(
                    "{}\n  reading {}\n  gave {found}",
                    case[reader], sides[writer].0
                ));
            }
        }
        // The wrapper avoids the shortcut for equal schemas.
        for (text, _) in sides {
            let wrapped = parse_with(&json!({ "$ref": "same" }), &[("same", table_schema(text))]);
            assert_eq!(verdict(&wrapped.unwrap(), &parse(&table_schema(text))), "ok", "{text}");
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_change_in_a_reference_is_found() {
    let schema = json!({ "properties": { "id": { "$ref": "id.json" } } });
    let with = |name| parse_with(&schema, &[("id.json", json!({ "type": name }))]).unwrap();
    assert_eq!(verdict(&with("number"), &with("integer")), "ok");
    let found = with("integer").incompatibilities(&with("number"));
    assert_eq!((found[0].rule, &*found[0].path), ("TYPE_NARROWED", "#/properties/id"));
    assert_eq!(found[0].description, "the reader accepts integer, but the writer allows number");
}

#[test]
fn shared_subschemas_are_compared_once() {
    let links: [fn(Value) -> Value; 2] = [
        |next| json!({ "properties": { "a": next, "b": next } }),
        |next| json!({ "allOf": [next, next] }),
    ];
    for link in links {
        let [wide, narrow] =
            ["number", "integer"].map(|name| parse(&chain(40, link, json!({ "type": name }))));
        assert_eq!(verdict(&wide, &narrow), "ok");
        let found = narrow.incompatibilities(&wide);
        assert_eq!((found.len(), found[0].rule), (limits::INCOMPATIBILITIES, "TYPE_NARROWED"));
    }
}

#[test]
fn a_union_of_many_events_can_grow() {
    let event = |n: usize| {
        let mut properties: Map<_, _> =
            (0..10).map(|field| (format!("f{field}"), json!({ "type": "string" }))).collect();
        properties.insert("kind".to_owned(), json!({ "const": n }));
        json!({ "type": "object", "properties": properties, "required": ["kind"] })
    };
    let [old, new] = [200, 201]
        .map(|count| parse(&json!({ "oneOf": (0..count).map(event).collect::<Value>() })));
    assert_eq!(verdict(&new, &old), "ok");
    assert_eq!(verdict(&old, &new), "COMBINED_TYPE_SUBSCHEMAS_CHANGED #/oneOf");
}

#[test]
fn a_check_that_is_too_deep_is_incompatible() {
    let deep = |name| {
        parse(&chain(1_500, |next| json!({ "properties": { "a": next } }), json!({ "type": name })))
    };
    assert_eq!(verdict(&deep("number"), &deep("integer")), "SCHEMA_TOO_COMPLEX #/");
}

mod long {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_check_that_takes_too_many_steps_is_incompatible() {
        let unions =
            chain(60, |next| json!({ "anyOf": [next, next] }), json!({ "type": "integer" }));
        assert_eq!(
            verdict(&parse(&json!({ "type": "number" })), &parse(&unions)),
            "SCHEMA_TOO_COMPLEX #/"
        );
    }
}
