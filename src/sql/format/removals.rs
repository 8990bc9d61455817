//! The records with which a capture removes rows without their keys: a `TRUNCATE`, and a repair.
//!
//! A table's state has no offsets, so it cannot find those rows. Each is a failed record instead, whose
//! offset separates the rows that may be stale from the current ones. For a repair, that is its first marker.

use ottla_client::{ConsumedRecord, Header};

use super::approximate::NEW_ROW;
use crate::model::{Error, Source, SourceKind};

/// The header of a record without a key and a value, with which a capture marks a table's snapshot.
const REPAIR_HEADER: &str = "__ottla.repair";

/// False for the markers that mean nothing to a source of this kind.
pub(super) fn is_read(record: &ConsumedRecord, kind: SourceKind) -> bool {
    let is_last = |marker: &Header| {
        let text = marker.value.as_deref().unwrap_or_default();
        serde_json::from_slice::<serde_json::Value>(text).is_ok_and(|it| it["phase"] == "end")
    };
    // No row precedes a partition's first record.
    marker(record).is_none_or(|it| kind == SourceKind::Table && record.offset > 0 && !is_last(it))
}

/// Rejects a table's record that has no key.
pub(super) fn keyless(table: &Source, record: &ConsumedRecord) -> Error {
    let name = &table.name;
    let has_changes = table.values.iter().any(|it| it.name.eq_ignore_ascii_case(NEW_ROW));
    let event = match marker(record) {
        Some(_) => "a capture's repair starts here",
        None if has_changes => "the record has no key, like a TRUNCATE",
        None => {
            return Error::data(format!(
                "a record of table {name} has no key; produce it with one, or declare a stream"
            ));
        }
    };
    Error::data(format!(
        "{event}, and table {name} keeps the rows that it removes, so a row without a later record \
         may be stale; create the query again with a condition that ROWOFFSET exceeds this \
         record's offset in its partition"
    ))
}

fn marker(record: &ConsumedRecord) -> Option<&Header> {
    if record.key.is_some() || record.value.is_some() {
        return None;
    }
    record.headers.iter().find(|header| &*header.name == REPAIR_HEADER)
}
