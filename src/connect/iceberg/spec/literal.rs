//! Single values: their order, their binary form, and bounds.

use std::{
    cmp::Ordering,
    hash::{Hash, Hasher},
};

use super::Type;

/// A value of a primitive type. Values of one type are ordered as Iceberg orders bounds.
#[derive(Debug, Clone)]
pub(crate) enum Literal {
    Boolean(bool),
    /// An `int`, or a `date` in days.
    Int(i32),
    /// A `long`, or a time or timestamp in microseconds.
    Long(i64),
    Float(f32),
    Double(f64),
    /// The unscaled value.
    Decimal(i128),
    String(String),
    /// A `uuid`, `fixed` or `binary`.
    Bytes(Vec<u8>),
}

impl Literal {
    pub(crate) fn is_nan(&self) -> bool {
        matches!(self, Self::Float(it) if it.is_nan())
            || matches!(self, Self::Double(it) if it.is_nan())
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.key().3.len()
    }

    /// The specification's binary single-value serialization.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        match self {
            Self::Boolean(value) => vec![u8::from(*value)],
            Self::Int(value) => value.to_le_bytes().into(),
            Self::Long(value) => value.to_le_bytes().into(),
            Self::Float(value) => value.to_le_bytes().into(),
            Self::Double(value) => value.to_le_bytes().into(),
            Self::Decimal(value) => {
                let sign_bits = if *value < 0 { !value } else { *value }.leading_zeros();
                value.to_be_bytes()[(sign_bits as usize - 1) / 8..].into()
            }
            Self::String(value) => value.as_bytes().into(),
            Self::Bytes(value) => value.clone(),
        }
    }

    /// Reads [`Self::to_bytes`], also of a value from before its column was widened to `kind`.
    pub(crate) fn from_bytes(bytes: &[u8], kind: &Type) -> Option<Self> {
        let value = match (kind, bytes.len()) {
            (Type::Boolean, 1) => Self::Boolean(bytes[0] != 0),
            (Type::Int | Type::Date, _) | (Type::Long, 4) => {
                Self::Int(i32::from_le_bytes(bytes.try_into().ok()?))
            }
            (Type::Long | Type::Time | Type::Timestamp | Type::Timestamptz, _) => {
                Self::Long(i64::from_le_bytes(bytes.try_into().ok()?))
            }
            (Type::Float | Type::Double, 4) => {
                Self::Float(f32::from_le_bytes(bytes.try_into().ok()?))
            }
            (Type::Double, _) => Self::Double(f64::from_le_bytes(bytes.try_into().ok()?)),
            (Type::Decimal { .. }, 1..=16) => {
                let sign = i128::from(bytes[0].cast_signed() >> 7);
                Self::Decimal(bytes.iter().fold(sign, |sum, byte| sum << 8 | i128::from(*byte)))
            }
            (Type::String, _) => Self::String(str::from_utf8(bytes).ok()?.into()),
            (Type::Uuid | Type::Fixed(_) | Type::Binary, _) => Self::Bytes(bytes.into()),
            _ => return None,
        };
        Some(value.widen(kind))
    }

    /// The value in a column that was widened to `kind`.
    pub(crate) fn widen(self, kind: &Type) -> Self {
        match (self, kind) {
            (Self::Int(value), Type::Long) => Self::Long(value.into()),
            (Self::Float(value), Type::Double) => Self::Double(value.into()),
            (same, _) => same,
        }
    }

    /// The first `length` characters or bytes. Numbers stay as they are.
    pub(super) fn prefix(&self, length: usize) -> Self {
        match self {
            Self::String(text) => Self::String(text.chars().take(length).collect()),
            Self::Bytes(bytes) => Self::Bytes(bytes[..length.min(bytes.len())].into()),
            number => number.clone(),
        }
    }

    /// A serialized value of at most `length` characters or bytes that is not above this one.
    pub(crate) fn lower_bound(&self, length: usize) -> Vec<u8> {
        self.prefix(length).to_bytes()
    }

    /// A serialized value of at most `length` characters or bytes that is not below this one.
    pub(crate) fn upper_bound(&self, length: usize) -> Option<Vec<u8>> {
        match self.prefix(length) {
            Self::String(mut text) if text.len() < self.key().3.len() => loop {
                if let Some(next) = (text.pop()?..=char::MAX).nth(1) {
                    text.push(next);
                    break Some(text.into_bytes());
                }
            },
            Self::Bytes(mut bytes) if bytes.len() < self.key().3.len() => loop {
                if let Some(next) = bytes.pop()?.checked_add(1) {
                    bytes.push(next);
                    break Some(bytes);
                }
            },
            whole => Some(whole.to_bytes()),
        }
    }

    /// What comparisons use. All NaNs are equal, and -0.0 is below 0.0.
    fn key(&self) -> (u8, bool, i128, &[u8]) {
        let ordered = |number: f64| {
            let bits = if number.is_nan() { 0 } else { number.to_bits().cast_signed() };
            i128::from(if bits < 0 { bits ^ i64::MAX } else { bits })
        };
        match self {
            Self::Boolean(value) => (0, false, (*value).into(), &[]),
            Self::Int(value) => (1, false, (*value).into(), &[]),
            Self::Long(value) => (1, false, (*value).into(), &[]),
            Self::Float(value) => (2, value.is_nan(), ordered((*value).into()), &[]),
            Self::Double(value) => (2, value.is_nan(), ordered(*value), &[]),
            Self::Decimal(value) => (3, false, *value, &[]),
            Self::String(value) => (4, false, 0, value.as_bytes()),
            Self::Bytes(value) => (5, false, 0, value),
        }
    }
}

impl Ord for Literal {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl PartialOrd for Literal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Literal {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Literal {}

impl Hash for Literal {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key().hash(state);
    }
}
