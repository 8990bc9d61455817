//! The keys and values that a query copies from its source, because their columns cannot hold them.
//!
//! The choice is made when the query is created, and stored as flags of the query's own copy of its
//! source. A query without these flags encodes every record from its columns.

use bytes::Bytes;
use ottla_schema::wire::SchemaId;

use super::{Row, Source, row_size};

/// How a query writes a key or a value that it passes on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Copying {
    /// From its columns.
    #[default]
    None,
    /// As the record has it, with the names and the schema of the sink's columns.
    Values,
    /// As the record has it, with the record's own schema.
    Schemas,
}

/// The flags for the key and for the value.
const FLAGS: [(Copying, [&str; 2]); 2] = [
    (Copying::Values, ["copy.key", "copy.value"]),
    (Copying::Schemas, ["copy.key.schema", "copy.value.schema"]),
];

fn read_flag(column: usize) -> String {
    format!("read.column.{column}")
}

impl Source {
    /// For its key and for its value.
    pub(crate) fn copying(&self) -> [Copying; 2] {
        [0, 1].map(|part| {
            let found = FLAGS.iter().find(|(_, flags)| self.has_flag(flags[part]));
            found.map_or(Copying::None, |(copying, _)| *copying)
        })
    }

    /// `read` has the positions of the columns that the query's expressions read.
    pub(crate) fn set_copying(&mut self, copying: [Copying; 2], read: &[usize]) {
        for (mode, flags) in FLAGS {
            for (_, flag) in copying.iter().zip(flags).filter(|(it, _)| **it == mode) {
                self.set_flag(flag);
            }
        }
        if copying != [Copying::None; 2] {
            read.iter().for_each(|column| self.set_flag(&read_flag(*column)));
        }
    }

    /// Whether an expression of a query that copies reads the column at this position.
    pub(crate) fn is_read(&self, column: usize) -> bool {
        self.has_flag(&read_flag(column))
    }
}

/// A key without its window, or a value, as its record has it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Original {
    Bytes(Bytes),
    /// What follows a schema ID.
    Payload {
        id: SchemaId,
        bytes: Bytes,
        /// Whether its columns have changed it.
        is_altered: bool,
    },
    /// Its columns, in which each scalar is a string with its JSON text.
    Json(Row),
}

impl Original {
    pub(super) fn size(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Bytes(bytes) | Self::Payload { bytes, .. } => bytes.len(),
                Self::Json(row) => row_size(row),
            }
    }

    /// Whether writing its columns instead would change it.
    pub(crate) const fn is_altered(&self) -> bool {
        !matches!(self, Self::Payload { is_altered: false, .. })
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
        let old: Source = serde_json::from_str(&stored).unwrap();
        assert_eq!(old.copying(), [Copying::None; 2]);
        for (copying, flags) in [
            ([Copying::Values, Copying::Schemas], ["copy.value.schema", "copy.key"]),
            ([Copying::Schemas, Copying::Values], ["copy.key.schema", "copy.value"]),
        ] {
            let mut source = old.clone();
            source.set_copying(copying, &[2]);
            let lines =
                ["read.column.2", flags[0], flags[1]].map(|it| format!("SET '{it}'='true';\n"));
            assert_eq!(source.statement, lines.concat());
            assert_eq!(
                (source.copying(), source.is_read(2), source.is_read(1)),
                (copying, true, false)
            );
        }
    }
}
