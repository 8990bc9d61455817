//! A total order on the values of one type.

use std::cmp::Ordering;

use crate::model::Value;

/// Null is first and NaN is last. The order of a map's entries does not matter.
pub(crate) fn compare(left: &Value, right: &Value) -> Ordering {
    match (left, right) {
        (Value::Boolean(left), Value::Boolean(right)) => left.cmp(right),
        (Value::Integer(left), Value::Integer(right))
        | (Value::Date(left), Value::Date(right))
        | (Value::Time(left), Value::Time(right)) => left.cmp(right),
        (Value::Bigint(left), Value::Bigint(right))
        | (Value::Timestamp(left), Value::Timestamp(right)) => left.cmp(right),
        (Value::Double(left), Value::Double(right)) => {
            left.partial_cmp(right).unwrap_or_else(|| left.is_nan().cmp(&right.is_nan()))
        }
        (Value::Decimal { unscaled: left, .. }, Value::Decimal { unscaled: right, .. }) => {
            left.cmp(right)
        }
        (Value::String(left), Value::String(right)) => left.cmp(right),
        (Value::Bytes(left), Value::Bytes(right)) => left.cmp(right),
        (Value::Array(left), Value::Array(right)) | (Value::Struct(left), Value::Struct(right)) => {
            first_difference(left.iter().zip(right)).then(left.len().cmp(&right.len()))
        }
        (Value::Map(left), Value::Map(right)) => left.len().cmp(&right.len()).then_with(|| {
            let entries = sorted(left).into_iter().zip(sorted(right));
            first_difference(entries.flat_map(|(l, r)| [(&l.0, &r.0), (&l.1, &r.1)]))
        }),
        _ => right.is_null().cmp(&left.is_null()),
    }
}

fn first_difference<'a>(pairs: impl Iterator<Item = (&'a Value, &'a Value)>) -> Ordering {
    pairs.map(|(l, r)| compare(l, r)).find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

/// A map's entries in the order of their keys.
fn sorted(entries: &[(Value, Value)]) -> Vec<&(Value, Value)> {
    let mut entries: Vec<_> = entries.iter().collect();
    entries.sort_unstable_by(|left, right| compare(&left.0, &right.0));
    entries
}

pub(super) fn has_duplicates<'a, I: Iterator<Item = &'a Value>>(values: I) -> bool {
    let mut values: Vec<_> = values.collect();
    values.sort_unstable_by(|left, right| compare(left, right));
    values.windows(2).any(|pair| compare(pair[0], pair[1]).is_eq())
}
