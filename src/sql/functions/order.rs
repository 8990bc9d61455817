//! A total order of the values of one type, for sorting and for set operations.

use std::cmp::Ordering;

use crate::model::Value;

/// Null equals null and sorts first. As in Java, NaN equals NaN and is the greatest number.
#[derive(Clone, Copy)]
pub(super) struct Ordered<'a>(pub(super) &'a Value);

impl Ord for Ordered<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self.0, other.0) {
            (Value::Boolean(left), Value::Boolean(right)) => left.cmp(right),
            (Value::Integer(left), Value::Integer(right))
            | (Value::Date(left), Value::Date(right))
            | (Value::Time(left), Value::Time(right)) => left.cmp(right),
            (Value::Bigint(left), Value::Bigint(right))
            | (Value::Timestamp(left), Value::Timestamp(right)) => left.cmp(right),
            (Value::Double(left), Value::Double(right)) if left.is_nan() || right.is_nan() => {
                left.is_nan().cmp(&right.is_nan())
            }
            (Value::Double(left), Value::Double(right)) => left.total_cmp(right),
            (Value::Decimal { unscaled: left, .. }, Value::Decimal { unscaled: right, .. }) => {
                left.cmp(right)
            }
            (Value::String(left), Value::String(right)) => left.cmp(right),
            (Value::Bytes(left), Value::Bytes(right)) => left.cmp(right),
            (Value::Array(left), Value::Array(right))
            | (Value::Struct(left), Value::Struct(right)) => {
                left.iter().map(Ordered).cmp(right.iter().map(Ordered))
            }
            (Value::Map(left), Value::Map(right)) => sorted(left).cmp(&sorted(right)),
            (left, right) => right.is_null().cmp(&left.is_null()),
        }
    }
}

fn sorted(entries: &[(Value, Value)]) -> Vec<(Ordered<'_>, Ordered<'_>)> {
    let mut entries: Vec<_> = entries.iter().map(|it| (Ordered(&it.0), Ordered(&it.1))).collect();
    entries.sort_by_key(|entry| entry.0);
    entries
}

impl PartialOrd for Ordered<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Ordered<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Ordered<'_> {}

/// The least or the greatest of the values that are not null.
pub(super) fn extreme(values: &[Value], which: Ordering) -> Value {
    let values = values.iter().filter(|value| !value.is_null()).map(Ordered);
    let extreme = if which.is_lt() { values.min() } else { values.max() };
    extreme.map_or(Value::Null, |value| value.0.clone())
}
