//! Finds the parts of a schema that have no effect on the generated values.
//!
//! Such a schema is not rejected, because connectors of release 0.2.0 may have it.

use serde_json::{Map, Value as Json};

use super::parse::ARGUMENTS;

/// The most notes of each kind.
const MAX_NOTES: usize = 10;
/// The attributes of types and fields in Avro's specification.
const AVRO: &[&str] = &[
    "type",
    "name",
    "namespace",
    "doc",
    "aliases",
    "fields",
    "symbols",
    "items",
    "values",
    "size",
    "default",
    "order",
    "logicalType",
    "precision",
    "scale",
];
/// Of the arguments that generate a value, the first one that is present applies.
const PRECEDENCE: &[&str] = &["options", "iteration", "regex", "range", "length", "odds", "keys"];

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Ignored {
    /// How the values differ from what the schema requests.
    pub(super) requests: Vec<String>,
    /// About attributes that may be meant for another program.
    pub(super) attributes: Vec<String>,
}

fn note(notes: &mut Vec<String>, text: String) {
    if notes.len() < MAX_NOTES && !notes.contains(&text) {
        notes.push(text);
    }
}

fn keys(json: &Json) -> impl Iterator<Item = &str> {
    json.as_object().into_iter().flat_map(Map::keys).map(String::as_str)
}

impl Ignored {
    pub(super) fn add(&mut self, text: String) {
        note(&mut self.requests, text);
    }

    /// Checks the attributes of a type or a field.
    pub(super) fn check_attributes(&mut self, json: &Json) {
        for name in keys(json).filter(|name| *name != ARGUMENTS && !AVRO.contains(name)) {
            if name == "format_as_time" {
                self.add(format!(
                    "'{name}' is ignored. For times, use a long with the logicalType \
                     timestamp-millis, and TimestampConverter to format it"
                ));
            } else if name == "session" || name.starts_with("session-") {
                self.add(format!("'{name}' is ignored. Use 'options' to repeat values"));
            } else {
                note(&mut self.attributes, format!("the attribute '{name}' is ignored"));
            }
        }
    }

    /// Checks the arguments of a type, after the parser has accepted their names.
    pub(super) fn check_arguments(&mut self, kind: &str, json: &Json) {
        let arguments = &json[ARGUMENTS];
        if !arguments.is_object() && !arguments.is_null() {
            self.add(format!("the {ARGUMENTS} of a {kind} are ignored. Make them an object"));
        }
        let mut present = PRECEDENCE.iter().filter(|name| arguments.get(**name).is_some());
        if let Some(first) = present.next().filter(|first| kind != "map" || **first == "options") {
            for other in present {
                self.add(format!("'{other}' is ignored beside '{first}'. Remove one of them"));
            }
        }
        for (name, known) in [
            ("range", &["min", "max"][..]),
            ("length", &["min", "max"]),
            ("iteration", &["start", "restart", "step", "initial"]),
        ] {
            for entry in keys(&arguments[name]).filter(|entry| !known.contains(entry)) {
                self.add(format!("'{entry}' in '{name}' is ignored. Use {}", known.join(", ")));
            }
        }
        for name in ["prefix", "suffix"] {
            if arguments.get(name).is_some_and(|affix| !affix.is_string()) {
                self.add(format!("a '{name}' that is not a string is ignored. Put it in quotes"));
            }
        }
        if json["logicalType"] == "decimal" {
            let digits = |name: &str| json[name].as_f64().unwrap_or(0.0);
            let limit = 10_f64.powf(digits("precision").min(18.0) - digits("scale"));
            let exceeds = |name| arguments["range"][name].as_f64().is_some_and(|n| n.abs() > limit);
            if ["min", "max"].into_iter().any(exceeds) {
                self.add(format!("the 'range' of a decimal ends at ±{limit}. Narrow it"));
            }
        }
    }
}
