//! `EARLIEST_BY_OFFSET` and `LATEST_BY_OFFSET`.
//!
//! Each value keeps a sequence number, because sessions merge in the order of their timestamps,
//! which need not be that of their offsets.

use std::collections::VecDeque;

use super::state::{Input, State, corrupt, elements, size};
use crate::model::{Result, Value};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Selection {
    pub is_latest: bool,
    /// With a count, the result is an array.
    pub count: Option<usize>,
    pub ignores_nulls: bool,
}

#[derive(Debug)]
pub(super) struct ByOffset {
    selection: Selection,
    /// In the order of their sequence numbers.
    values: VecDeque<(i64, Value)>,
    bytes: usize,
}

impl ByOffset {
    pub(super) const fn new(selection: Selection) -> Self {
        Self { selection, values: VecDeque::new(), bytes: 0 }
    }

    fn limit(&self) -> usize {
        self.selection.count.unwrap_or(1)
    }

    fn insert(&mut self, sequence: i64, value: &Value) {
        let at = self.values.partition_point(|(own, _)| *own <= sequence);
        self.values.insert(at, (sequence, value.clone()));
        self.bytes += size(value);
        if self.values.len() > self.limit() {
            let dropped = match self.selection.is_latest {
                true => self.values.pop_front(),
                false => self.values.pop_back(),
            };
            self.bytes -= dropped.map_or(0, |(_, value)| size(&value));
        }
    }
}

impl State for ByOffset {
    fn add(&mut self, input: &Input, row: usize) -> Result<()> {
        let value = input.value(row);
        let is_complete = !self.selection.is_latest && self.values.len() == self.limit();
        if is_complete || (self.selection.ignores_nulls && value.is_null()) {
            return Ok(());
        }
        // A new row is the latest, even if the stored ones come from a server with a faster clock.
        let last = self.values.back().map_or(i64::MIN, |(sequence, _)| *sequence);
        self.insert(last.max(input.first_sequence + row as i64), value);
        Ok(())
    }

    fn merge(&mut self, snapshot: &Value) -> Result<()> {
        for element in elements(snapshot)? {
            let Value::Struct(members) = element else { return Err(corrupt()) };
            let [Value::Bigint(sequence), value] = &members[..] else { return Err(corrupt()) };
            self.insert(*sequence, value);
        }
        Ok(())
    }

    fn result(&mut self) -> Result<Value> {
        let mut values = self.values.iter().map(|(_, value)| value.clone());
        Ok(match self.selection.count {
            Some(_) => Value::Array(values.collect()),
            None => values.next().unwrap_or_default(),
        })
    }

    fn snapshot(&mut self) -> Result<Value> {
        let values = self.values.iter().cloned();
        let values = values.map(|(order, value)| Value::Struct(vec![Value::Bigint(order), value]));
        Ok(Value::Array(values.collect()))
    }

    fn heap_size(&self) -> usize {
        self.bytes
    }
}
