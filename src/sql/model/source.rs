//! Streams and tables: what a topic's records mean. The serialized forms are stored in the command topic.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{Codec, Field, SqlType, codec::StoredFormat};

pub(crate) type Column = Field;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SourceKind {
    Stream,
    Table,
}

/// A [`Codec`] without its options.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum FormatKind {
    /// For a key only: it is ignored, and written as null.
    None,
    Kafka,
    Json,
    JsonSr,
    Delimited,
    Avro,
    /// Also `PROTOBUF_NOSR`, although that uses no registry.
    Protobuf,
}

/// The encoding of a key or a value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredFormat", into = "StoredFormat")]
pub(crate) struct Format {
    pub(crate) codec: Codec,
    /// Whether a single column is written as a bare value instead of a record with one field.
    pub is_unwrapped: bool,
    /// The registered schema to write with, instead of one derived from the columns.
    pub schema_id: Option<i32>,
    pub schema_name: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WindowKind {
    Tumbling {
        size_ms: i64,
    },
    /// A declared source does not state its advance, which is then the size.
    Hopping {
        size_ms: i64,
        advance_ms: i64,
    },
    /// A declared source does not state its gap, which is then 0.
    Session {
        gap_ms: i64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Windowing {
    pub kind: WindowKind,
    pub grace_ms: Option<i64>,
    pub retention_ms: Option<i64>,
}

/// A column with all headers, or with the last value of one header.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeaderColumn {
    pub column: Column,
    pub header: Option<String>,
}

/// The column that replaces the record's timestamp as `ROWTIME`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TimestampColumn {
    pub name: String,
    /// A `java.time` pattern, for a `STRING` column.
    pub pattern: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    pub name: String,
    pub kind: SourceKind,
    pub topic: String,
    /// The topic's partition count when a query over it was planned.
    pub partitions: i32,
    pub keys: Vec<Column>,
    pub values: Vec<Column>,
    pub headers: Vec<HeaderColumn>,
    pub key_format: Format,
    pub value_format: Format,
    pub window: Option<Windowing>,
    pub timestamp: Option<TimestampColumn>,
    /// Declared with `CREATE SOURCE`.
    pub is_read_only: bool,
    /// The statement that created it, after a `SET` for each property that it depends on.
    pub statement: String,
}

impl Source {
    /// The columns that a user declared: keys, values, then headers.
    pub(crate) fn columns(&self) -> impl Iterator<Item = &Column> {
        let headers = self.headers.iter().map(|header| &header.column);
        self.keys.iter().chain(&self.values).chain(headers)
    }

    /// The layout of a decoded row: [`columns`](Self::columns), then the pseudo-columns.
    #[must_use]
    pub(crate) fn row_columns(&self) -> Vec<Column> {
        let mut columns: Vec<Column> = self.columns().cloned().collect();
        columns.push(Column::new("ROWTIME", SqlType::Bigint));
        columns.push(Column::new("ROWPARTITION", SqlType::Integer));
        columns.push(Column::new("ROWOFFSET", SqlType::Bigint));
        if self.window.is_some() {
            columns.push(Column::new("WINDOWSTART", SqlType::Bigint));
            columns.push(Column::new("WINDOWEND", SqlType::Bigint));
        }
        columns
    }
}

/// The names that a statement can refer to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Catalog {
    pub sources: BTreeMap<String, Arc<Source>>,
    pub types: BTreeMap<String, SqlType>,
}
