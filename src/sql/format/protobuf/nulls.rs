//! Finds the nulls that a Protobuf message would turn into a zero or an empty collection.
//!
//! A Connect schema does not show whether a field has presence. So for a schema that is not derived
//! from the columns, the first record with a null in a field is read back, and the outcome applies
//! to all later records.

use super::primitive;
use crate::model::{Column, Error, Result, SqlType, Value};

/// What happens to a null.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::format) enum Outcome {
    Kept,
    Unknown,
    Zeroed,
    Emptied,
}

/// The outcomes for a value and its members.
pub(in crate::format) struct Nulls {
    outcome: Outcome,
    /// The fields of a struct, or the one type of an array's items or a map's values.
    members: Vec<Self>,
}

impl Nulls {
    /// `primitives` is the outcome for the types that are not messages.
    pub(in crate::format) fn new(columns: &[Column], primitives: Outcome) -> Self {
        let members = columns.iter().map(|column| Self::of_type(&column.sql_type, primitives));
        Self { outcome: Outcome::Kept, members: members.collect() }
    }

    fn of_type(sql_type: &SqlType, primitives: Outcome) -> Self {
        match sql_type {
            SqlType::Struct(fields) => Self::new(fields, primitives),
            SqlType::Array(item) | SqlType::Map(_, item) => {
                Self { outcome: Outcome::Emptied, members: vec![Self::of_type(item, primitives)] }
            }
            _ => {
                let outcome = primitive(sql_type).map_or(Outcome::Kept, |_| primitives);
                Self { outcome, members: Vec::new() }
            }
        }
    }

    /// Whether the row has a null that [`learn`](Self::learn) must see first.
    pub(in crate::format) fn has_unknown(&self, values: &[Value]) -> bool {
        self.members.iter().zip(values).any(|(member, value)| member.has(Outcome::Unknown, value))
    }

    /// Fails if the message loses a null of a column for which `is_checked` holds.
    pub(in crate::format) fn check(
        &self,
        columns: &[Column],
        values: &[Value],
        is_checked: impl Fn(usize) -> bool,
    ) -> Result<()> {
        for (index, (member, value)) in self.members.iter().zip(values).enumerate() {
            let cause = if member.has(Outcome::Emptied, value) {
                "Protobuf cannot tell a NULL array or map from an empty one; replace it with \
                 COALESCE, or use AVRO or JSON"
            } else if member.has(Outcome::Zeroed, value) || member.has(Outcome::Unknown, value) {
                "its field cannot tell NULL from zero; replace it with COALESCE, mark the field \
                 optional, or set KEY_ or VALUE_PROTOBUF_NULLABLE_REPRESENTATION='OPTIONAL'"
            } else {
                continue;
            };
            if is_checked(index) {
                return Err(Error::data(format!("field {}: {cause}", columns[index].name)));
            }
        }
        Ok(())
    }

    fn has(&self, outcome: Outcome, value: &Value) -> bool {
        match (value, self.members.first()) {
            (Value::Null, _) => self.outcome == outcome,
            (Value::Struct(values), _) => {
                self.members.iter().zip(values).any(|(member, value)| member.has(outcome, value))
            }
            (Value::Array(items), Some(item)) => items.iter().any(|value| item.has(outcome, value)),
            (Value::Map(entries), Some(item)) => {
                entries.iter().any(|(_, value)| item.has(outcome, value))
            }
            _ => false,
        }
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
