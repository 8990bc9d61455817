//! The state of one aggregate call for one group.

use std::fmt::Debug;

use datafusion::arrow::array::ArrayRef;

use crate::model::{Error, Result, Value};

/// The elements that ksqlDB keeps of a collection, and the greatest count that a call may request.
pub(super) const ELEMENTS: usize = 1000;

/// One call's arguments for a batch.
pub(super) struct Input {
    pub columns: Vec<Vec<Value>>,
    /// The same columns, only for DataFusion's accumulators.
    pub arrays: Vec<ArrayRef>,
    /// The sequence number of row 0. It increases with the order of processing.
    pub first_sequence: i64,
}

impl Input {
    /// The first argument.
    pub(super) fn value(&self, row: usize) -> &Value {
        &self.columns[0][row]
    }
}

/// An accumulator that takes one row at a time.
pub(super) trait State: Debug + Send + Sync {
    fn add(&mut self, input: &Input, row: usize) -> Result<()>;

    fn retract(&mut self, _input: &Input, _row: usize) -> Result<()> {
        Err(Error::fatal("this aggregate function cannot retract a row"))
    }

    /// Adds the rows behind a snapshot. Merging into a new state restores it.
    fn merge(&mut self, snapshot: &Value) -> Result<()>;

    fn result(&mut self) -> Result<Value>;

    fn snapshot(&mut self) -> Result<Value> {
        self.result()
    }

    /// It is called for every row, so it must not visit the elements. Results depend on it, so a
    /// restored state must have the same size.
    fn heap_size(&self) -> usize {
        0
    }
}

/// Replaces a state that exceeded the limit of its group. Its result is null permanently.
#[derive(Debug)]
pub(super) struct Oversized;

impl Oversized {
    /// No function has this snapshot.
    pub(super) const SNAPSHOT: Value = Value::Struct(Vec::new());
}

impl State for Oversized {
    fn add(&mut self, _: &Input, _: usize) -> Result<()> {
        Ok(())
    }

    fn retract(&mut self, _: &Input, _: usize) -> Result<()> {
        Ok(())
    }

    fn merge(&mut self, _: &Value) -> Result<()> {
        Ok(())
    }

    fn result(&mut self) -> Result<Value> {
        Ok(Value::Null)
    }

    fn snapshot(&mut self) -> Result<Value> {
        Ok(Self::SNAPSHOT)
    }
}

/// The elements of a snapshot that must be an array.
pub(super) fn elements(snapshot: &Value) -> Result<&[Value]> {
    if let Value::Array(elements) = snapshot { Ok(elements) } else { Err(corrupt()) }
}

/// The approximate memory use of a value that shares nothing.
pub(super) fn size(value: &Value) -> usize {
    size_of::<Value>()
        + match value {
            Value::String(text) => text.len(),
            Value::Bytes(bytes) => bytes.len(),
            Value::Array(items) | Value::Struct(items) => items.iter().map(size).sum(),
            Value::Map(entries) => entries.iter().map(|(key, value)| size(key) + size(value)).sum(),
            _ => 0,
        }
}

pub(super) fn corrupt() -> Error {
    Error::fatal(
        "a stored aggregate does not match the query or comes from a newer version; upgrade the \
         server, or drop the table and create it again",
    )
}
