//! The ways in which reading changes a key or a value.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Alteration {
    ReplacedUtf8,
    WrappedUnsigned,
    TruncatedTime,
    /// A value without a JSON Schema type has the same text as a value of another type.
    LostJsonType,
}

impl Alteration {
    /// The change, and how to avoid it.
    pub(super) const fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::ReplacedUtf8 => ("replaced invalid UTF-8", "declare the column as BYTES"),
            Self::WrappedUnsigned => (
                "read an unsigned integer as a negative one",
                "declare the column as DECIMAL(20, 0)",
            ),
            Self::TruncatedTime => (
                "dropped the digits of a time below a millisecond",
                "have the producer write them to an integer field",
            ),
            Self::LostJsonType => (
                "lost the JSON type of an untyped property",
                "give the property a type in its schema, or declare the column with that type",
            ),
        }
    }
}
