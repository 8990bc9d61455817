//! What a query copies from its source's records, because their columns cannot hold it.
//!
//! The choice is made when the query is created, and stored as flags of the query's own copy of its
//! source. A query without these flags encodes every record from its columns.

use std::sync::Arc;

use bytes::Bytes;

use super::{Row, Source, row_size};

/// What a query does with the columns of its only source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Copying {
    /// Whether it copies from the key, and from the value.
    pub parts: [bool; 2],
    /// For each value column of the sink, the source's value column that it passes on.
    pub values: Vec<Option<usize>>,
    /// The positions among all of the source's columns that its expressions read.
    pub read: Vec<usize>,
}

const PARTS: [&str; 2] = ["copy.key", "copy.value"];
const VALUES: &str = "copy.columns.";
const READ: &str = "read.columns.";

impl Source {
    pub(crate) fn copying(&self) -> Copying {
        let list = |prefix: &str| -> Vec<Option<usize>> {
            let items = self.flags_after(prefix).into_iter().flat_map(|it| it.split('.'));
            items.map(|it| it.parse().ok()).collect()
        };
        Copying {
            parts: PARTS.map(|flag| self.has_flag(flag)),
            values: list(VALUES),
            read: list(READ).into_iter().flatten().collect(),
        }
    }

    pub(crate) fn set_copying(&mut self, copying: &Copying) {
        for (flag, _) in PARTS.into_iter().zip(copying.parts).filter(|(_, is_set)| *is_set) {
            self.set_flag(flag);
        }
        let read = Vec::from_iter(copying.read.iter().copied().map(Some));
        for (prefix, list) in [(VALUES, &copying.values), (READ, &read)] {
            if copying.parts.contains(&true) && !list.is_empty() {
                let items = list.iter().map(|it| it.map_or("_".to_owned(), |it| it.to_string()));
                self.set_flag(&format!("{prefix}{}", Vec::from_iter(items).join(".")));
            }
        }
    }
}

/// A key without its window, or a value, as its record has it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Original {
    Bytes(Bytes),
    /// Its columns, in which each string is JSON text. A scalar that its type would change is one.
    Json(Row),
    /// What the sink's columns lack. It has a member for each.
    Details(Detail),
}

impl Original {
    pub(super) fn size(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Bytes(bytes) => bytes.len(),
                Self::Json(row) => row_size(row),
                Self::Details(detail) => detail.size(),
            }
    }
}

/// What a value of a format with a registry has lost in its column.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Detail {
    None,
    /// Those of a time below a millisecond.
    Nanos(i32),
    /// A negative `BIGINT` has the bits of an unsigned number.
    Unsigned,
    /// The JSON text of a `DOUBLE`.
    Digits(Arc<str>),
    /// The JSON text of a `STRING` whose schema has no type.
    Json(Arc<str>),
    /// A conversion to the column's type has changed it, so no sink can restore it.
    Lost,
    /// For a struct's fields, an array's items or a map's entries. An entry has a key and a value.
    Members(Vec<Self>),
}

impl Detail {
    pub(crate) fn of(members: impl IntoIterator<Item = Self>) -> Self {
        let members = Vec::from_iter(members);
        if members.iter().all(|it| *it == Self::None) { Self::None } else { Self::Members(members) }
    }

    pub(crate) fn member(&self, index: usize) -> &Self {
        match self {
            Self::Members(members) => members.get(index).unwrap_or(&Self::None),
            Self::Lost => self,
            _ => &Self::None,
        }
    }

    /// Whether a sink can restore the value at every depth.
    pub(crate) fn is_restorable(&self) -> bool {
        match self {
            Self::Members(members) => members.iter().all(Self::is_restorable),
            other => *other != Self::Lost,
        }
    }

    fn size(&self) -> usize {
        match self {
            Self::Digits(text) | Self::Json(text) => text.len(),
            Self::Members(all) => size_of_val(&all[..]) + all.iter().map(Self::size).sum::<usize>(),
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_flags_are_pinned() {
        let format = r#"{"kind":"JSON","is_unwrapped":false}"#;
        let stored = format!(
            r#"{{"name":"S","kind":"stream","topic":"s","partitions":1,"keys":[],"values":[],"headers":[],
                "key_format":{format},"value_format":{format},"is_read_only":false,"statement":""}}"#
        );
        let mut source: Source = serde_json::from_str(&stored).unwrap();
        assert_eq!(source.copying(), Copying::default());
        let copying =
            Copying { parts: [true; 2], values: vec![Some(1), None, Some(0)], read: vec![0, 2] };
        source.set_copying(&copying);
        let flags = ["read.columns.0.2", "copy.columns.1._.0", "copy.value", "copy.key"];
        assert_eq!(source.statement, flags.map(|it| format!("SET '{it}'='true';\n")).concat());
        assert_eq!(source.copying(), copying);
    }
}
