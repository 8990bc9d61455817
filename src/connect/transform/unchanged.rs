//! Keeps the headers of unchanged TOAST values consistent with their fields. No I/O.
//!
//! Invariant: a field without its column's value keeps its header, whatever a transform makes of the
//! stand-in. The header is `unchanged` only while the placeholder is inside a change event.

use ottla_connect_api::{
    Data, Header, Lossy, LossyModes, Record, Result, Transform, field_values,
    headers::{self, unavailable_field},
};

use super::exact::{self, child, column, is_same};

/// Where the field of a header is before a transform.
enum Place {
    /// In the new row of a change event, with its stand-in.
    Event(Data),
    /// At the top level, with its name afterwards unless the config masks or removes it.
    Row(Option<String>),
    /// The value has no such field, as when a converter has not parsed it.
    Unknown,
}

/// Like [`exact::apply`], for the headers of unchanged values too.
pub fn apply(
    transform: &mut dyn Transform,
    record: Record,
    modes: LossyModes,
) -> Result<Option<Record>> {
    let locate = |header: &Header| {
        let name = unavailable_field(header)?;
        let place = match (column(&record.value, name), child(&record.value, name)) {
            (Some(stand_in), _) => Place::Event(stand_in),
            (None, Some(_)) => Place::Row(transform.field_after(name).map(str::to_owned)),
            (None, None) => Place::Unknown,
        };
        Some((header.clone(), place))
    };
    let originals: Vec<_> = record.headers.iter().filter_map(locate).collect();
    if originals.is_empty() {
        return exact::apply(transform, record, modes);
    }
    let Some(mut record) = exact::apply(transform, record, modes)? else { return Ok(None) };

    record.headers.retain(|header| unavailable_field(header).is_none());
    let value = &record.value;
    for (header, place) in originals {
        let name = unavailable_field(&header).unwrap_or_default();
        let in_row = |name: &str| child(value, name).map(|_| headers::missing(name));
        let followed = match place {
            Place::Row(None) => continue,
            Place::Row(Some(renamed)) => in_row(&renamed),
            Place::Event(_) if column(value, name).is_some() => Some(header.clone()),
            Place::Event(stand_in) => {
                flattened(value, name, &stand_in).map(headers::missing).or_else(|| in_row(name))
            }
            Place::Unknown => Some(header.clone()),
        };
        if followed.is_none() {
            let cause = format_args!(
                "field '{name:.100}' is moved, so no sink could tell that it lacks its unchanged \
                 (TOAST) value; {}",
                headers::SEND_UNCHANGED
            );
            modes.require(Lossy::DropFields, cause)?;
        }
        record.headers.extend(followed);
    }
    Ok(Some(record))
}

/// The name that `Flatten` has given to a column of an event's new row.
fn flattened<'a>(row: &'a Data, column: &str, stand_in: &Data) -> Option<&'a str> {
    let names = field_values(row).map(|(name, _)| name);
    let candidates = names.filter(|name| {
        let delimiter = name.strip_prefix("after").and_then(|rest| rest.strip_suffix(column));
        delimiter.is_some() && child(row, name).is_some_and(|field| is_same(stand_in, &field))
    });
    // The name of another column may end with this one's.
    candidates.min_by_key(|name| name.len())
}
