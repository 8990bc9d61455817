//! Prints options and constants.
//!
//! A repeated field repeats its name instead of using a list, which protobufjs parses only in part.

use std::collections::BTreeSet;

use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, Value};

use super::field::Field;
use crate::format::limits::SCHEMA_BYTES;

/// Prints the options of declarations.
pub(super) struct OptionPrinter {
    /// The names declared in any inner scope. Each can shadow the start of an option's name.
    inner_names: BTreeSet<String>,
}

impl OptionPrinter {
    pub(super) fn new(pool: &DescriptorPool) -> Self {
        let mut inner_names = BTreeSet::new();
        let mut add = |full_name: &str| {
            inner_names.extend(full_name.split('.').skip(1).map(str::to_owned));
        };
        if pool.all_extensions().len() > 0 {
            pool.files().for_each(|file| add(file.package_name()));
            pool.all_messages().for_each(|message| add(message.full_name()));
            pool.all_enums().for_each(|enumeration| add(enumeration.full_name()));
            pool.all_extensions().for_each(|extension| add(extension.full_name()));
            pool.services().for_each(|service| add(service.full_name()));
        }
        Self { inner_names }
    }

    /// Each option as `name = value`, in order of field number. Stops when the output is larger
    /// than any schema may be.
    pub(super) fn assignments(&self, options: &DynamicMessage) -> Vec<String> {
        let mut assignments = Vec::new();
        let mut bytes = 0;
        for (field, value) in set_fields(options) {
            let name = self.name(&field);
            for item in items(&field, value) {
                let mut text = format!("{name} = ");
                match item.as_f64().or(item.as_f32().map(f64::from)) {
                    // The parser accepts `inf` only in defaults and in message values.
                    Some(f64::INFINITY) => text.push_str("1e999"),
                    Some(f64::NEG_INFINITY) => text.push_str("-1e999"),
                    _ => write_value(&mut text, &item, &field.kind()),
                }
                bytes += text.len();
                assignments.push(text);
                if bytes > SCHEMA_BYTES {
                    return assignments;
                }
            }
        }
        assignments
    }

    fn name(&self, field: &Field) -> String {
        let Field::Extension(extension) = field else { return field.name().to_owned() };
        let name = extension.full_name();
        let shadowed = name.split('.').next().is_some_and(|first| self.inner_names.contains(first));
        format!("({}{name})", if shadowed { "." } else { "" })
    }
}

fn set_fields(message: &DynamicMessage) -> impl Iterator<Item = (Field, &Value)> {
    let own = message.fields().map(|(field, value)| (Field::Own(field), value));
    own.chain(message.extensions().map(|(field, value)| (Field::Extension(field), value)))
}

/// The single values of a field. A map becomes its entries, sorted by key.
fn items(field: &Field, value: &Value) -> Vec<Value> {
    match (value, field.kind()) {
        (Value::List(items), _) => items.clone(),
        (Value::Map(map), Kind::Message(entry)) => {
            let mut pairs: Vec<_> = map.iter().collect();
            pairs.sort_by_key(|(key, _)| *key);
            let pairs = pairs.into_iter();
            pairs.map(|(key, value)| map_entry(&entry, key.clone().into(), value.clone())).collect()
        }
        _ => vec![value.clone()],
    }
}

fn map_entry(descriptor: &MessageDescriptor, key: Value, value: Value) -> Value {
    let mut entry = DynamicMessage::new(descriptor.clone());
    entry.set_field_by_number(1, key);
    entry.set_field_by_number(2, value);
    Value::Message(entry)
}

pub(super) fn write_value(out: &mut String, value: &Value, kind: &Kind) {
    let text = match value {
        Value::Bool(value) => value.to_string(),
        Value::I32(value) => value.to_string(),
        Value::I64(value) => value.to_string(),
        Value::U32(value) => value.to_string(),
        Value::U64(value) => value.to_string(),
        Value::F32(value) => format!("{value:?}").to_lowercase(),
        Value::F64(value) => format!("{value:?}").to_lowercase(),
        Value::String(value) => quote(value.as_bytes()),
        Value::Bytes(value) => quote(value),
        Value::EnumNumber(number) => {
            let named = kind.as_enum().and_then(|enumeration| enumeration.get_value(*number));
            named.map_or_else(|| number.to_string(), |value| value.name().to_owned())
        }
        Value::Message(message) => return write_message(out, message),
        // `items` has split these.
        Value::List(_) | Value::Map(_) => return,
    };
    out.push_str(&text);
}

fn write_message(out: &mut String, message: &DynamicMessage) {
    out.push('{');
    for (field, value) in set_fields(message) {
        let kind = field.kind();
        let name = match (&field, &kind) {
            (Field::Extension(extension), _) => format!("[{}]", extension.full_name()),
            (_, Kind::Message(group)) if field.is_group() => group.name().to_owned(),
            _ => field.name().to_owned(),
        };
        for item in items(&field, value) {
            if out.len() > SCHEMA_BYTES {
                return;
            }
            out.extend([" ", &name, ": "]);
            write_value(out, &item, &kind);
        }
    }
    out.push_str(" }");
}

/// A string literal. Control characters and bytes that are not UTF-8 are escaped.
pub(super) fn quote(bytes: &[u8]) -> String {
    let mut out = String::from('"');
    let octal = |out: &mut String, bytes: &[u8]| {
        out.extend(bytes.iter().map(|byte| format!("\\{byte:03o}")));
    };
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => out.extend(['\\', c]),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                '\t' => out.push_str("\\t"),
                _ if c.is_control() => octal(&mut out, c.encode_utf8(&mut [0; 4]).as_bytes()),
                _ => out.push(c),
            }
        }
        octal(&mut out, chunk.invalid());
    }
    out.push('"');
    out
}
