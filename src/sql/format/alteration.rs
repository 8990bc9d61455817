//! The ways in which reading changes a key or a value.

use crate::model::SqlType;

/// A record with several reports the last in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Alteration {
    /// A `DELIMITED` empty string or a `PROTOBUF_NOSR` zero is explicit, but is read like an absent one.
    LostPresence,
    /// A `DOUBLE` holds only some digits of a number.
    RoundedNumber,
    /// A JSON value other than a string is in a `STRING` column that a query writes to JSON.
    QuotedJson,
    /// A value without a JSON Schema type has the same text as a value of another type.
    LostJsonType,
    TruncatedTime,
    /// The text for a `DATE` also has a time of day, or that for a `TIME` has a date or an offset.
    PartialTimestamp,
    DroppedFraction,
    ReplacedUtf8,
    WrappedUnsigned,
}

impl Alteration {
    /// The change, and how to avoid it.
    pub(super) const fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::LostPresence => (
                "read an explicit zero or empty value like an absent one",
                "use another key format, or a nullable representation for Protobuf",
            ),
            Self::RoundedNumber => {
                ("rounded a number to a DOUBLE", "declare the column as DECIMAL or STRING")
            }
            Self::QuotedJson => (
                "turned a JSON value of another type into a string",
                "declare the column with that type",
            ),
            Self::LostJsonType => (
                "lost the JSON type of an untyped property",
                "give the property a type in its schema, or declare the column with that type",
            ),
            Self::TruncatedTime => (
                "dropped the digits of a time below a millisecond",
                "have the producer write them to an integer field",
            ),
            Self::PartialTimestamp => (
                "kept only the date or the local time of a timestamp",
                "declare the column as TIMESTAMP or STRING",
            ),
            Self::DroppedFraction => {
                ("dropped the fraction of a number", "declare the column as DECIMAL or DOUBLE")
            }
            Self::ReplacedUtf8 => ("replaced invalid UTF-8", "declare the column as BYTES"),
            Self::WrappedUnsigned => (
                "read an unsigned integer as a negative one",
                "declare the column as DECIMAL(20, 0)",
            ),
        }
    }

    /// Whether it can change the result of an expression that reads a column of this type.
    pub(super) fn can_affect(self, sql_type: &SqlType) -> bool {
        use SqlType::{Array, Bigint, Date, Double, Integer, Map, Struct, Time, Timestamp};
        match (self, sql_type) {
            (_, Array(item)) => self.can_affect(item),
            (_, Map(key, value)) => self.can_affect(key) || self.can_affect(value),
            (_, Struct(fields)) => fields.iter().any(|field| self.can_affect(&field.sql_type)),
            (Self::RoundedNumber, Double)
            | (Self::TruncatedTime, Time | Timestamp)
            | (Self::PartialTimestamp, Date | Time)
            | (Self::DroppedFraction, Integer | Bigint | Date | Time | Timestamp)
            | (Self::ReplacedUtf8, SqlType::String)
            | (Self::WrappedUnsigned, Bigint) => true,
            _ => false,
        }
    }
}
