//! Reads the headers with which an exact copy marks a field that cannot represent its value. No I/O.

use ottla_connect_api::{
    Data, Lossy, Record, Schema, Value,
    headers::{exact_field, exact_value},
};

use super::{
    envelope::Typed,
    evolve::{self, Rules},
};

const BITS: &str = "io.debezium.data.Bits";

/// Puts the exact text in each marked field that is stored as text. Returns the other marked fields,
/// each with what it has lost.
pub(super) fn restore(record: &mut Record, rules: Rules) -> Vec<(String, Lossy)> {
    let mut inexact = Vec::new();
    for header in &record.headers {
        let Some(name) = exact_field(header) else { continue };
        let Some((schema, value)) = locate(&mut record.value, name) else { continue };
        let loss = match (schema, exact_value(header)) {
            (Some(schema), Some((_, text))) if evolve::is_text(schema, rules) => {
                *value = text.into();
                continue;
            }
            _ if value.is_null() => Lossy::ReplaceWithNull,
            (Some(schema), Some((_, text))) if has_all_bits(schema, text) => continue,
            (Some(schema), _) if is_time(schema) => Lossy::TruncateTimes,
            _ => Lossy::DropFields,
        };
        inexact.push((name.to_owned(), loss));
    }
    inexact
}

/// A field of the row, which may still be inside its change event.
fn locate<'a>(data: &'a mut Data, name: &str) -> Option<(Option<&'a Schema>, &'a mut Value)> {
    let has_field = |image: &&str| {
        let row = Typed::of(data).field(image);
        row.is_some_and(|row| row.has_fields() && row.field(name).is_some())
    };
    let mut path = ["after", "before"].into_iter().find(has_field).into_iter().chain([name]);
    let root = (data.schema.as_deref(), &mut data.value);
    path.try_fold(root, |(schema, value), name| match value {
        Value::Struct(values) => {
            let (index, field) = schema?.field(name)?;
            Some((Some(&**field), values.get_mut(index)?))
        }
        Value::Map(entries) => {
            let entry = entries.iter_mut().find(|(key, _)| key.as_str() == Some(name));
            entry.map(|(_, value)| (None, value))
        }
        _ => None,
    })
}

/// Every `varbit` is marked. Its bytes lack only its length, which the schema or a leading 1 may show.
fn has_all_bits(schema: &Schema, text: &str) -> bool {
    let length = schema.parameters.get("length").and_then(|it| it.parse::<usize>().ok());
    let is_unlimited = length == Some(i32::MAX as usize);
    schema.is_named(BITS) && (length == Some(text.len()) || is_unlimited && !text.starts_with('0'))
}

fn is_time(schema: &Schema) -> bool {
    schema.name.as_deref().is_some_and(|name| name.ends_with("Time") || name.ends_with("Timestamp"))
}
