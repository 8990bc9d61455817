//! Keeps the headers of `ottla.exact.copy` consistent with their fields. No I/O.
//!
//! Such a header has a column's whole value, and the JDBC sink prefers it to the field.
//!
//! Invariant: a header outlives a transform only if its field does, with its type and its value.

use std::sync::Arc;

use ottla_connect_api::{
    Data, Header, Lossy, LossyModes, Record, Result, Transform, Value,
    headers::{exact_field, exact_name},
};

/// What a header belongs to before a transform.
struct Original {
    header: Arc<str>,
    /// The field's name afterwards, or `None` if the config masks or removes it.
    name: Option<String>,
    /// `None` if the value has no such field, as when a converter has not parsed it.
    field: Option<Data>,
}

/// Applies a transform. A record that loses a header fails, unless the config requests or allows it.
pub(super) fn apply(
    transform: &mut dyn Transform,
    record: Record,
    modes: LossyModes,
) -> Result<Option<Record>> {
    if !record.headers.iter().any(|header| exact_field(header).is_some()) {
        return transform.apply(record);
    }
    let original = |header: &Header| {
        let name = exact_field(header)?;
        let (field, name) = match column(&record.value, name) {
            Some(column) => (Some(column), Some(name)),
            None => (child(&record.value, name), transform.field_after(name)),
        };
        Some(Original { header: header.name.clone(), name: name.map(str::to_owned), field })
    };
    let originals: Vec<_> = record.headers.iter().filter_map(original).collect();
    let whole = originals.iter().any(|it| it.field.is_none()).then(|| record.value.clone());
    let Some(mut record) = transform.apply(record)? else { return Ok(None) };

    let (value, mut lost) = (&record.value, None);
    record.headers.retain_mut(|header| {
        let Some(original) = originals.iter().find(|it| it.header == header.name) else {
            return true;
        };
        let Some(name) = &original.name else { return false };
        let is_kept = match &original.field {
            Some(before) => (column(value, name).or_else(|| child(value, name)))
                .is_some_and(|after| is_same(before, &after)),
            None => whole.as_ref().is_some_and(|before| is_same(before, value)),
        };
        header.name = exact_name(name).into();
        lost = lost.or((!is_kept).then_some(name));
        is_kept
    });
    if let Some(name) = lost {
        let cause = format_args!(
            "field '{name:.100}' is changed or moved, so the header with its exact value would be lost"
        );
        modes.require(Lossy::DropFields, cause)?;
    }
    Ok(Some(record))
}

pub(super) fn child(data: &Data, name: &str) -> Option<Data> {
    let (schema, value) = data.value.field(data.schema.as_deref(), name)?;
    Some(Data { schema: schema.cloned(), value: value.clone() })
}

/// A column in the new row of a change event.
pub(super) fn column(event: &Data, name: &str) -> Option<Data> {
    let (schema, row) = event.value.field(event.schema.as_deref(), "after")?;
    let (schema, value) = row.field(schema.map(|schema| &**schema), name)?;
    Some(Data { schema: schema.cloned(), value: value.clone() })
}

pub(super) fn is_same(before: &Data, after: &Data) -> bool {
    let [old, new] = [before, after].map(|it| it.schema.as_ref().map(|it| (&it.kind, &it.name)));
    let default = before.schema.as_ref().and_then(|schema| schema.default.as_ref());
    let has_value = match (&before.value, &after.value) {
        (Value::Null, value) => value.is_null() || Some(value) == default,
        // A NaN is not equal to itself.
        (old, new) => old == new || format!("{old:?}") == format!("{new:?}"),
    };
    old == new && has_value
}
