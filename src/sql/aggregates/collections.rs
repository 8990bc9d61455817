//! `ATTR`, `COLLECT_LIST`, `COLLECT_SET`, `HISTOGRAM`, `TOPK` and `TOPKDISTINCT`.

use std::{collections::BTreeMap, sync::Arc};

use super::state::{Input, State, corrupt, elements, size};
use crate::{
    expression::order::compare,
    model::{Result, Value},
};

/// The first values in the order of arrival, nulls included.
#[derive(Debug, Default)]
pub(super) struct Collect {
    values: Vec<Value>,
    /// For a set, the indexes of `values` in the order of the values.
    sorted: Option<Vec<u32>>,
    limit: usize,
    bytes: usize,
}

impl Collect {
    pub(super) fn new(limit: usize, is_distinct: bool) -> Self {
        Self { sorted: is_distinct.then(Vec::new), limit, ..Self::default() }
    }

    fn push(&mut self, value: &Value) {
        if self.values.len() >= self.limit {
            return;
        }
        if let Some(sorted) = &mut self.sorted {
            match sorted.binary_search_by(|index| compare(&self.values[*index as usize], value)) {
                Ok(_) => return,
                Err(at) => sorted.insert(at, self.values.len() as u32),
            }
        }
        self.bytes += size(value);
        self.values.push(value.clone());
    }
}

impl State for Collect {
    fn add(&mut self, input: &Input, row: usize) -> Result<()> {
        self.push(input.value(row));
        Ok(())
    }

    /// Removes the last occurrence. Only a list receives retractions.
    fn retract(&mut self, input: &Input, row: usize) -> Result<()> {
        let value = input.value(row);
        if let Some(at) = self.values.iter().rposition(|own| compare(own, value).is_eq()) {
            self.bytes -= size(&self.values.remove(at));
        }
        Ok(())
    }

    fn merge(&mut self, snapshot: &Value) -> Result<()> {
        elements(snapshot)?.iter().for_each(|value| self.push(value));
        Ok(())
    }

    fn result(&mut self) -> Result<Value> {
        Ok(Value::Array(self.values.clone()))
    }

    fn heap_size(&self) -> usize {
        self.bytes
    }
}

/// A group's only value. It is null if there are several.
#[derive(Debug)]
pub(super) struct Only {
    /// Sorted by value.
    counts: Vec<(Value, i64)>,
    /// Without retractions, a second value decides the result permanently.
    retracts: bool,
    /// Whether null is a value, as in ksqlDB. A snapshot of release 0.3.0 has no count for it.
    counts_nulls: bool,
    bytes: usize,
}

impl Only {
    pub(super) const fn new(retracts: bool, counts_nulls: bool) -> Self {
        Self { counts: Vec::new(), retracts, counts_nulls, bytes: 0 }
    }

    fn change(&mut self, value: &Value, difference: i64) {
        match self.counts.binary_search_by(|(own, _)| compare(own, value)) {
            Ok(at) => {
                self.counts[at].1 = self.counts[at].1.saturating_add(difference);
                if self.counts[at].1 <= 0 {
                    self.bytes -= size(&self.counts.remove(at).0);
                }
            }
            Err(_) if difference <= 0 || value.is_null() && !self.counts_nulls => {}
            Err(_) if !self.retracts && self.counts.len() > 1 => {}
            Err(at) => {
                self.bytes += size(value);
                self.counts.insert(at, (value.clone(), difference));
            }
        }
    }
}

impl State for Only {
    fn add(&mut self, input: &Input, row: usize) -> Result<()> {
        self.change(input.value(row), 1);
        Ok(())
    }

    fn retract(&mut self, input: &Input, row: usize) -> Result<()> {
        self.change(input.value(row), -1);
        Ok(())
    }

    fn merge(&mut self, snapshot: &Value) -> Result<()> {
        for entry in elements(snapshot)? {
            let Value::Struct(members) = entry else { return Err(corrupt()) };
            let [value, Value::Bigint(count)] = &members[..] else { return Err(corrupt()) };
            self.change(value, *count);
        }
        Ok(())
    }

    fn result(&mut self) -> Result<Value> {
        Ok(if let [(only, _)] = &self.counts[..] { only.clone() } else { Value::Null })
    }

    fn snapshot(&mut self) -> Result<Value> {
        let entry = |(value, count): &(Value, i64)| {
            Value::Struct(vec![value.clone(), Value::Bigint(*count)])
        };
        Ok(Value::Array(self.counts.iter().map(entry).collect()))
    }

    fn heap_size(&self) -> usize {
        self.bytes
    }
}

/// The counts of the first distinct strings.
#[derive(Debug)]
pub(super) struct Histogram {
    counts: BTreeMap<Arc<str>, i64>,
    limit: usize,
    bytes: usize,
}

impl Histogram {
    pub(super) const fn new(limit: usize) -> Self {
        Self { counts: BTreeMap::new(), limit, bytes: 0 }
    }

    fn change(&mut self, key: &Value, difference: i64) {
        let Value::String(text) = key else { return };
        if let Some(count) = self.counts.get_mut(text) {
            *count = count.saturating_add(difference);
            if *count <= 0 {
                self.counts.remove(text);
                self.bytes -= size(key);
            }
        } else if difference > 0 && self.counts.len() < self.limit {
            self.counts.insert(Arc::clone(text), difference);
            self.bytes += size(key);
        }
    }
}

impl State for Histogram {
    fn add(&mut self, input: &Input, row: usize) -> Result<()> {
        self.change(input.value(row), 1);
        Ok(())
    }

    fn retract(&mut self, input: &Input, row: usize) -> Result<()> {
        self.change(input.value(row), -1);
        Ok(())
    }

    fn merge(&mut self, snapshot: &Value) -> Result<()> {
        let Value::Map(entries) = snapshot else { return Err(corrupt()) };
        for (key, count) in entries {
            let Value::Bigint(count) = count else { return Err(corrupt()) };
            self.change(key, *count);
        }
        Ok(())
    }

    fn result(&mut self) -> Result<Value> {
        let entries = self.counts.iter();
        let entries = entries.map(|(key, n)| (Value::String(Arc::clone(key)), Value::Bigint(*n)));
        Ok(Value::Map(entries.collect()))
    }

    fn heap_size(&self) -> usize {
        self.bytes
    }
}

/// The greatest values, greatest first. Of equal values, the earlier one ranks higher.
#[derive(Debug)]
pub(super) struct Top {
    /// With other columns, each is a struct whose first member is the sort column.
    values: Vec<Value>,
    limit: usize,
    is_distinct: bool,
    bytes: usize,
}

impl Top {
    pub(super) const fn new(limit: usize, is_distinct: bool) -> Self {
        Self { values: Vec::new(), limit, is_distinct, bytes: 0 }
    }

    fn offer(&mut self, key: &Value, value: impl FnOnce() -> Value) {
        let at = self.values.partition_point(|own| compare(sort_key(own), key).is_ge());
        let is_repeated = || at > 0 && compare(sort_key(&self.values[at - 1]), key).is_eq();
        if key.is_null() || at >= self.limit || (self.is_distinct && is_repeated()) {
            return;
        }
        if self.values.len() == self.limit {
            self.bytes -= self.values.pop().as_ref().map_or(0, size);
        }
        self.values.insert(at, value());
        self.bytes += size(&self.values[at]);
    }
}

fn sort_key(value: &Value) -> &Value {
    if let Value::Struct(members) = value { members.first().unwrap_or(value) } else { value }
}

impl State for Top {
    fn add(&mut self, input: &Input, row: usize) -> Result<()> {
        self.offer(input.value(row), || match &input.columns[..] {
            [only] => only[row].clone(),
            columns => Value::Struct(columns.iter().map(|column| column[row].clone()).collect()),
        });
        Ok(())
    }

    fn merge(&mut self, snapshot: &Value) -> Result<()> {
        elements(snapshot)?.iter().for_each(|value| self.offer(sort_key(value), || value.clone()));
        Ok(())
    }

    fn result(&mut self) -> Result<Value> {
        Ok(Value::Array(self.values.clone()))
    }

    fn heap_size(&self) -> usize {
        self.bytes
    }
}
