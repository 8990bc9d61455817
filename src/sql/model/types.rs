//! The dialect's types.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Every type is nullable. The serialized form is stored in the command topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SqlType {
    Boolean,
    Integer,
    Bigint,
    Double,
    Decimal { precision: u8, scale: u8 },
    String,
    Bytes,
    Date,
    Time,
    Timestamp,
    Array(Box<Self>),
    Map(Box<Self>, Box<Self>),
    Struct(Vec<Field>),
}

/// A field of a struct. Its name is exact: the parser has already folded unquoted names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Field {
    pub name: String,
    #[serde(rename = "type")]
    pub sql_type: SqlType,
}

impl Field {
    pub(crate) fn new(name: impl Into<String>, sql_type: SqlType) -> Self {
        Self { name: name.into(), sql_type }
    }
}

impl SqlType {
    /// The name without parameters, such as `ARRAY`.
    #[must_use]
    pub(crate) const fn base_name(&self) -> &'static str {
        match self {
            Self::Boolean => "BOOLEAN",
            Self::Integer => "INTEGER",
            Self::Bigint => "BIGINT",
            Self::Double => "DOUBLE",
            Self::Decimal { .. } => "DECIMAL",
            Self::String => "STRING",
            Self::Bytes => "BYTES",
            Self::Date => "DATE",
            Self::Time => "TIME",
            Self::Timestamp => "TIMESTAMP",
            Self::Array(_) => "ARRAY",
            Self::Map(..) => "MAP",
            Self::Struct(_) => "STRUCT",
        }
    }
}

/// The form that the REST API uses, which the parser accepts.
impl fmt::Display for SqlType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.base_name())?;
        match self {
            Self::Decimal { precision, scale } => write!(f, "({precision}, {scale})"),
            Self::Array(element) => write!(f, "<{element}>"),
            Self::Map(key, value) => write!(f, "<{key}, {value}>"),
            Self::Struct(fields) => {
                f.write_str("<")?;
                for (index, field) in fields.iter().enumerate() {
                    let separator = if index == 0 { "" } else { ", " };
                    write!(f, "{separator}`{}` {}", field.name.replace('`', "``"), field.sql_type)?;
                }
                f.write_str(">")
            }
            _ => Ok(()),
        }
    }
}
