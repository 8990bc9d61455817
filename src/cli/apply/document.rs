//! The tree that `export` writes, as YAML or JSON. Maps keep their order.

use serde::{Serialize, Serializer};
use serde_json::Value;

/// YAML limits a key without the `?` indicator to 1,024 characters.
const IMPLICIT_KEY_MAX_BYTES: usize = 1_000;

pub(super) type Entries = Vec<(String, Item)>;

pub(super) enum Item {
    /// A scalar or a list of scalars, on one line.
    Inline(Value),
    List(Vec<Self>),
    Map(Entries),
}

pub(super) fn entry(key: &str, value: impl Into<Value>) -> (String, Item) {
    (key.to_owned(), Item::Inline(value.into()))
}

impl Item {
    pub(super) fn yaml_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        match self {
            Self::Inline(value) => lines.push(inline(value)),
            Self::List(items) if items.is_empty() => lines.push("[]".to_owned()),
            Self::Map(entries) if entries.is_empty() => lines.push("{}".to_owned()),
            Self::List(items) => {
                for (index, line) in
                    items.iter().flat_map(|item| item.yaml_lines().into_iter().enumerate())
                {
                    lines.push(format!("{} {line}", if index == 0 { '-' } else { ' ' }));
                }
            }
            Self::Map(entries) => {
                for (key, item) in entries {
                    let mut key = scalar(key);
                    if key.len() > IMPLICIT_KEY_MAX_BYTES {
                        lines.push(format!("? {key}"));
                        key.clear();
                    }
                    if item.is_inline() {
                        lines.push(format!("{key}: {}", item.yaml_lines().concat()));
                    } else {
                        lines.push(format!("{key}:"));
                        lines.extend(item.yaml_lines().iter().map(|line| format!("  {line}")));
                    }
                }
            }
        }
        lines
    }

    fn is_inline(&self) -> bool {
        match self {
            Self::Inline(_) => true,
            Self::List(items) => items.is_empty(),
            Self::Map(entries) => entries.is_empty(),
        }
    }
}

impl Serialize for Item {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Inline(value) => value.serialize(serializer),
            Self::List(items) => serializer.collect_seq(items),
            Self::Map(entries) => {
                serializer.collect_map(entries.iter().map(|one| (&one.0, &one.1)))
            }
        }
    }
}

fn inline(value: &Value) -> String {
    match value {
        Value::String(text) => scalar(text),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(inline).collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}

/// Quotes any text whose spelling a YAML tool could change.
fn scalar(text: &str) -> String {
    const KEYWORDS: [&str; 9] = ["null", "true", "false", "yes", "no", "on", "off", "y", "n"];
    let is_word = text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
        && text.chars().all(|one| one.is_ascii_alphanumeric() || "._-/:".contains(one))
        && !text.ends_with(':')
        && !KEYWORDS.iter().any(|word| word.eq_ignore_ascii_case(text));
    let is_integer = text.parse::<i64>().map(|number| number.to_string()).as_deref() == Ok(text);
    if is_word || is_integer || matches!(text, "true" | "false") {
        return text.to_owned();
    }
    let escape = |one: char| match one {
        '"' | '\\' => format!("\\{one}"),
        _ if one.is_control() || matches!(one, '\u{2028}' | '\u{2029}' | '\u{feff}') => {
            format!("\\u{:04x}", u32::from(one))
        }
        _ => one.to_string(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}
