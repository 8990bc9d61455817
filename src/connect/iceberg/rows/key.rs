//! A row's key as bytes that are equal, and ordered, as its values are.
//!
//! The bytes stay the same when a column is widened. As in SQL databases, both zeros of a
//! floating-point number are one key, and so are all NaNs.

use std::sync::Arc;

use super::cells::{Leaf, array, cells};
use crate::spec::{DataFile, Literal, Type};

/// The key columns in one schema.
#[derive(Clone)]
pub(crate) struct Key {
    pub(crate) leaves: Arc<[Leaf]>,
    /// The numbers of the key's leaves, most significant first.
    pub(crate) numbers: Vec<usize>,
}

impl Key {
    /// `None` unless each ID is that of a leaf outside lists and maps.
    pub(crate) fn new(leaves: &Arc<[Leaf]>, ids: &[i32]) -> Option<Self> {
        let number = |id: &i32| leaves.iter().position(|it| it.id == *id && !it.is_repeated);
        Some(Self {
            leaves: leaves.clone(),
            numbers: ids.iter().map(number).collect::<Option<_>>()?,
        })
    }

    pub(crate) fn columns(&self) -> impl Iterator<Item = &Leaf> {
        self.numbers.iter().map(|number| &self.leaves[*number])
    }

    pub(crate) fn ids(&self) -> Vec<i32> {
        self.columns().map(|leaf| leaf.id).collect()
    }

    /// Replaces `key` with that of a row. Returns false if a part is null or absent.
    pub(crate) fn encode(&self, row: &[u8], key: &mut Vec<u8>) -> bool {
        key.clear();
        self.numbers.iter().all(|number| {
            let cell = cells(&self.leaves, row).find(|cell| cell.leaf == *number);
            cell.and_then(|it| it.value).map(|it| push(&self.leaves[*number], it, key)).is_some()
        })
    }

    /// Given the bounds of each column, returns a prefix that no key is below, and one that no key's
    /// start is above.
    pub(crate) fn range(
        &self,
        bounds: impl IntoIterator<Item = Option<[Literal; 2]>>,
    ) -> [Vec<u8>; 2] {
        let mut range = [Vec::new(), Vec::new()];
        for (leaf, bounds) in self.columns().zip(bounds) {
            // Bounds omit NaN.
            let bounds = bounds.filter(|_| !matches!(leaf.kind, Type::Float | Type::Double));
            let Some([Some(lower), Some(upper)]) = bounds.map(|it| it.map(|it| leaf.value(it)))
            else {
                break;
            };
            push(leaf, &lower, &mut range[0]);
            push(leaf, &upper, &mut range[1]);
        }
        range
    }

    /// The [range](Self::range) that a manifest states for a file.
    pub(crate) fn range_of(&self, file: &DataFile) -> [Vec<u8>; 2] {
        self.range(self.columns().map(|leaf| {
            // Iceberg's Java library has compared UUIDs as signed numbers, unlike Parquet.
            let kind = Some(&leaf.kind).filter(|it| **it != Type::Uuid)?;
            let lower = Literal::from_bytes(file.lower_bounds.get(&leaf.id)?, kind)?;
            Some([lower, Literal::from_bytes(file.upper_bounds.get(&leaf.id)?, kind)?])
        }))
    }
}

fn push(leaf: &Leaf, value: &[u8], key: &mut Vec<u8>) {
    let integer = |number: i64| (number ^ i64::MIN).to_be_bytes();
    let float = |number: f64| {
        let bits = if number.is_nan() { i64::MAX } else { (number + 0.0).to_bits().cast_signed() };
        integer(if bits < 0 { bits ^ i64::MAX } else { bits })
    };
    match (&leaf.kind, leaf.width()) {
        (Type::Float, _) => key.extend(float(f32::from_le_bytes(array(value)).into())),
        (Type::Double, _) => key.extend(float(f64::from_le_bytes(array(value)))),
        (_, Some(4)) => key.extend(integer(i32::from_le_bytes(array(value)).into())),
        (_, Some(8)) => key.extend(integer(i64::from_le_bytes(array(value)))),
        (_, Some(16)) => key.extend((i128::from_le_bytes(array(value)) ^ i128::MIN).to_be_bytes()),
        (_, Some(_)) => key.extend_from_slice(value),
        (_, None) => {
            // Two zeros end the value, and sort before every continuation.
            for part in value.split_inclusive(|byte| *byte == 0) {
                key.extend_from_slice(part);
                key.extend(part.ends_with(&[0]).then_some(u8::MAX));
            }
            key.extend([0, 0]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{Field, Schema};

    fn encode(kind: &Type, value: Literal) -> Vec<u8> {
        let leaves = Leaf::all(&Schema::new(vec![Field::new(1, "k", true, kind.clone())])).unwrap();
        let mut key = Vec::new();
        push(&leaves[0], &leaves[0].value(value).unwrap(), &mut key);
        key
    }

    #[test]
    fn keys_are_ordered_like_their_values_and_survive_a_promotion() {
        let texts = ["", "\0", "\0\0", "\0a", "a", "a\0", "ab", "é"];
        for (kind, values) in [
            (Type::Int, [i32::MIN, -1, 0, 256].map(Literal::Int).to_vec()),
            (Type::Double, [f64::MIN, -1.0, 0.0, 0.5, f64::NAN].map(Literal::Double).to_vec()),
            (
                Type::Decimal { precision: 9, scale: 0 },
                [-300, 2, 256].map(Literal::Decimal).to_vec(),
            ),
            (Type::String, texts.map(|it| Literal::String(it.into())).to_vec()),
        ] {
            let keys = Vec::from_iter(values.into_iter().map(|it| encode(&kind, it)));
            assert!(keys.is_sorted_by(|a, b| a < b && !b.starts_with(a)), "{kind}");
        }
        assert_eq!(encode(&Type::Int, Literal::Int(-7)), encode(&Type::Long, Literal::Long(-7)));
        for (float, double) in [(1.5, 1.5), (-0.0, 0.0), (-f32::NAN, f64::NAN)] {
            let widened = encode(&Type::Double, Literal::Double(double));
            assert_eq!(encode(&Type::Float, Literal::Float(float)), widened);
        }
    }
}
