//! Converts between a topic's records and events, with ksqlDB's formats.
//!
//! These are the module's signatures. The implementation follows.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use ottla_client::{ConsumedRecord, Record};

use crate::model::{Column, Error, Event, Format, FormatKind, Rejected, Result, Row, Source};

/// A record's key or its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Key,
    Value,
}

/// Checks that `format` can hold `columns`: their number, their types and the wrapping.
pub fn check_columns(_format: &Format, _part: Part, _columns: &[Column]) -> Result<()> {
    Err(pending())
}

/// Checks both formats, the header columns and the timestamp column of a source.
pub fn check_source(_source: &Source) -> Result<()> {
    Err(pending())
}

/// The value of [`Format::is_unwrapped`]. `wraps` is the `WRAP_SINGLE_VALUE` property.
pub fn is_unwrapped(_kind: FormatKind, _part: Part, _columns: usize, _wraps: Option<bool>) -> Result<bool> {
    Err(pending())
}

/// The columns of a registered schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inferred {
    pub schema_id: i32,
    pub columns: Vec<Column>,
    /// The value of [`Format::is_unwrapped`].
    pub is_unwrapped: bool,
}

/// The Schema Registry. The default has none, and rejects the formats that need one.
#[derive(Debug, Clone, Default)]
pub struct Registry {}

impl Registry {
    /// `settings` has a converter's keys, such as `schema.registry.url`. Connects to nothing yet.
    pub fn new(_settings: BTreeMap<String, String>) -> Result<Self> {
        Err(pending())
    }

    #[must_use]
    pub fn is_configured(&self) -> bool {
        false
    }

    /// The columns of `format.schema_id`, or else of the latest version of the topic's subject.
    /// `None` if the subject does not exist. `format.is_unwrapped` asks for one column, `ROWKEY` or
    /// `ROWVAL`, even if the schema is a record. A schema that is no record always gives that.
    pub async fn infer(&self, _topic: &str, _part: Part, _format: &Format) -> Result<Option<Inferred>> {
        Err(pending())
    }

    /// The format of the latest version of the topic's subject, if there is a registry and a subject.
    pub async fn format_of(&self, _topic: &str, _part: Part) -> Result<Option<FormatKind>> {
        Err(pending())
    }

    /// Registers the schemas that a source's records are written with, and fails if one is
    /// incompatible. Without `replaces`, as for `CREATE STREAM`, a subject that exists is left alone.
    /// It does nothing for a format without a registry.
    pub async fn register(&self, _source: &Source, _replaces: bool) -> Result<()> {
        Err(pending())
    }

    /// Soft-deletes the subjects of a source's registry formats, for `DROP … DELETE TOPIC`.
    pub async fn delete_subjects(&self, _source: &Source) -> Result<()> {
        Err(pending())
    }
}

/// Reads a source's records.
pub struct Decoder {}

impl Decoder {
    pub fn new(_source: Arc<Source>, _registry: &Registry) -> Result<Self> {
        Err(pending())
    }

    /// Lets the decoder leave a column of [`Source::row_columns`] null if `needed` is false for it.
    #[must_use]
    pub fn with_mask(self, _needed: &[bool]) -> Self {
        self
    }

    /// Appends one entry for each record, in order. Rows have the layout of [`Source::row_columns`],
    /// and a record without a value has `row: None`.
    ///
    /// Fails only if the registry does (`Retriable` or `Fatal`). `out` then has the earlier records.
    pub async fn decode(
        &mut self,
        _partition: i32,
        _records: &[ConsumedRecord],
        _out: &mut Vec<Result<Event, Rejected>>,
    ) -> Result<()> {
        Err(pending())
    }
}

/// Writes a source's records.
pub struct Encoder {}

impl Encoder {
    pub fn new(_source: Arc<Source>, _registry: &Registry) -> Result<Self> {
        Err(pending())
    }

    /// Appends one entry for each event, in order. `Event::key` has the source's key columns and
    /// `Event::row` its value columns. A timestamp column replaces `Event::timestamp_ms`.
    ///
    /// Fails only if the registry does (`Retriable` or `Fatal`). `out` then has the earlier events.
    pub async fn encode(&mut self, _events: &[Event], _out: &mut Vec<Result<Record, Rejected>>) -> Result<()> {
        Err(pending())
    }

    /// The bytes of a key without a window, or `None` for a null key. It registers no schema.
    pub async fn encode_key(&mut self, _key: &Row) -> Result<Option<Bytes>> {
        Err(pending())
    }

    /// The partition of an encoded record: murmur2 of its key without the window. `None` without a key.
    #[must_use]
    pub fn partition(&self, _record: &Record, _partitions: i32) -> Option<i32> {
        None
    }
}

/// Formats the keys or the values of a topic whose format is unknown, for `PRINT`.
pub struct Printer {}

impl Printer {
    #[must_use]
    pub fn new(_topic: &str, _part: Part, _registry: &Registry) -> Self {
        Self {}
    }

    /// The text of one key or value, such as `<null>`.
    pub async fn print(&mut self, _bytes: Option<&Bytes>) -> String {
        String::new()
    }

    /// The formats that fit all data so far, such as `JSON or KAFKA_STRING`.
    #[must_use]
    pub fn formats(&self) -> String {
        String::new()
    }
}

/// Values as the REST API's JSON, in which dates and times are ISO 8601 strings.
pub mod json {
    use crate::model::{Column, Result, Row, SqlType, Value};

    /// Appends one value. A decimal keeps all its digits.
    pub fn write(_out: &mut Vec<u8>, _sql_type: &SqlType, _value: &Value) {}

    /// Appends a row as an array.
    pub fn write_row(_out: &mut Vec<u8>, _columns: &[Column], _row: &[Value]) {}

    /// Reads an object of `/inserts-stream`, and returns one value for each column. Names match
    /// exactly, in backticks, or else in upper case. An unknown name is an error.
    pub fn read_row(_text: &[u8], _columns: &[Column]) -> Result<Row> {
        Err(super::pending())
    }

    /// The columns of sampled JSON objects, under their exact names, for ad-hoc queries. `None` if
    /// most samples are not objects. A field with conflicting types is a `STRING`.
    pub fn infer<'a>(_samples: impl IntoIterator<Item = &'a [u8]>) -> Option<Vec<Column>> {
        None
    }
}

fn pending() -> Error {
    Error::fatal("formats are not implemented yet")
}
