//! Lets the values of one type be sorted and kept in sets.

use std::cmp::Ordering;

use crate::{expression::order::compare, model::Value};

/// Null equals null and sorts first. As in Java, NaN equals NaN and is the greatest number.
#[derive(Clone, Copy)]
pub(super) struct Ordered<'a>(pub(super) &'a Value);

impl Ord for Ordered<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self.0, other.0)
    }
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
