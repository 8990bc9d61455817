//! The values that pass between formats and keyed operators.

use std::sync::Arc;

pub(crate) type Row = Vec<Value>;

/// A value of the [`SqlType`](super::SqlType) with the same name.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) enum Value {
    #[default]
    Null,
    Boolean(bool),
    Integer(i32),
    Bigint(i64),
    Double(f64),
    /// The scale is always that of the column's type.
    Decimal {
        unscaled: i128,
        scale: u8,
    },
    String(Arc<str>),
    Bytes(Arc<[u8]>),
    /// Days since the Unix epoch.
    Date(i32),
    /// Milliseconds since midnight.
    Time(i32),
    /// Milliseconds since the Unix epoch.
    Timestamp(i64),
    Array(Vec<Self>),
    /// Entries in order, with distinct keys.
    Map(Vec<(Self, Self)>),
    /// One value for each field of the type, in order.
    Struct(Vec<Self>),
}

impl Value {
    #[must_use]
    pub(crate) const fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::String(text.into())
    }
}
