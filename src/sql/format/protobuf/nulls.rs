//! Learns which fields of a schema that is not derived from the columns turn a null into a zero.
//!
//! A Connect schema does not show whether a Protobuf field has presence. So the first record with a
//! null in a field is read back, and the outcome applies to all later records.

use super::primitive;
use crate::model::{Column, SqlType, Value};

/// Ordered by precedence among the nulls of one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::format) enum Outcome {
    Kept,
    Unknown,
    Zeroed,
}

/// What happens to a null in a value and in its members.
pub(in crate::format) struct Nulls {
    outcome: Outcome,
    /// The fields of a struct, or the one type of an array's items or a map's values.
    members: Vec<Self>,
}

impl Nulls {
    pub(in crate::format) fn new(columns: &[Column]) -> Self {
        let members = columns.iter().map(|column| Self::of_type(&column.sql_type)).collect();
        Self { outcome: Outcome::Kept, members }
    }

    fn of_type(sql_type: &SqlType) -> Self {
        match sql_type {
            SqlType::Struct(fields) => Self::new(fields),
            SqlType::Array(item) | SqlType::Map(_, item) => {
                Self { outcome: Outcome::Kept, members: vec![Self::of_type(item)] }
            }
            _ => {
                let outcome = primitive(sql_type).map_or(Outcome::Kept, |_| Outcome::Unknown);
                Self { outcome, members: Vec::new() }
            }
        }
    }

    pub(in crate::format) fn of_row(&self, values: &[Value]) -> Outcome {
        let outcomes = self.members.iter().zip(values).map(|(member, it)| member.of_value(it));
        outcomes.max().unwrap_or(Outcome::Kept)
    }

    fn of_value(&self, value: &Value) -> Outcome {
        let outcome = match (value, self.members.first()) {
            (Value::Null, _) => Some(self.outcome),
            (Value::Struct(values), _) => Some(self.of_row(values)),
            (Value::Array(items), Some(item)) => items.iter().map(|it| item.of_value(it)).max(),
            (Value::Map(entries), Some(item)) => {
                entries.iter().map(|it| item.of_value(&it.1)).max()
            }
            _ => None,
        };
        outcome.unwrap_or(Outcome::Kept)
    }

    /// Compares a row with the one that was read back from its record.
    pub(in crate::format) fn learn(&mut self, written: &[Value], read: &[Value]) {
        for (index, (member, written)) in self.members.iter_mut().zip(written).enumerate() {
            member.learn_value(written, read.get(index).unwrap_or(&Value::Null));
        }
    }

    fn learn_value(&mut self, written: &Value, read: &Value) {
        match (written, read) {
            (Value::Null, _) if self.outcome == Outcome::Unknown => {
                self.outcome = if read.is_null() { Outcome::Kept } else { Outcome::Zeroed };
            }
            (Value::Struct(written), Value::Struct(read)) => self.learn(written, read),
            // A `oneof` without a member is read as null.
            (Value::Struct(written), _) => self.learn(written, &[]),
            (Value::Array(written), Value::Array(read)) => {
                for (written, read) in written.iter().zip(read) {
                    self.members[0].learn_value(written, read);
                }
            }
            (Value::Map(written), Value::Map(read)) => {
                for (written, read) in written.iter().zip(read) {
                    self.members[0].learn_value(&written.1, &read.1);
                }
            }
            _ => {}
        }
    }
}
