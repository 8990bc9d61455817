//! Quotes names and strings for SQL.

use ottla_connect_api::{Error, Result};

/// PostgreSQL truncates a longer name, so two different ones could denote the same object.
pub const MAX_IDENTIFIER_BYTES: usize = 63;

/// Quotes a name. An empty or overlong one, or one with a NUL byte, is an [`Error::Data`].
pub fn quote_identifier(name: &str) -> Result<String> {
    let reason = if name.is_empty() {
        "is empty".to_owned()
    } else if name.contains('\0') {
        "contains a NUL byte".to_owned()
    } else if name.len() > MAX_IDENTIFIER_BYTES {
        format!("is longer than {MAX_IDENTIFIER_BYTES} bytes")
    } else {
        return Ok(format!("\"{}\"", name.replace('"', "\"\"")));
    };
    let shown: String = name.chars().take(2 * MAX_IDENTIFIER_BYTES).collect();
    Err(Error::data(format!("the name {shown:?} {reason}, which PostgreSQL does not allow")))
}

/// Returns `"schema"."table"`.
pub fn quote_table(schema: &str, table: &str) -> Result<String> {
    Ok(format!("{}.{}", quote_identifier(schema)?, quote_identifier(table)?))
}

/// Quotes a string for a statement that takes no parameters. A NUL byte is an [`Error::Data`].
///
/// The result does not depend on `standard_conforming_strings`. It is not for replication
/// commands, whose grammar lacks the `E'…'` form that a backslash needs.
pub fn quote_literal(text: &str) -> Result<String> {
    if text.contains('\0') {
        return Err(Error::data("a string contains a NUL byte, which PostgreSQL does not allow"));
    }
    let prefix = if text.contains('\\') { "E" } else { "" };
    Ok(format!("{prefix}'{}'", text.replace('\\', "\\\\").replace('\'', "''")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_are_doubled() {
        assert_eq!(quote_table("a.b", "c\"; --").unwrap(), r#""a.b"."c""; --""#);
        assert_eq!(quote_literal("it's").unwrap(), "'it''s'");
        assert_eq!(quote_literal(r"\'").unwrap(), r"E'\\'''");
    }

    #[test]
    fn names_that_postgres_would_change_are_rejected() {
        assert!(quote_identifier(&"a".repeat(63)).is_ok());
        for name in ["", "a\0b", &"a".repeat(64), &"é".repeat(32)] {
            assert!(matches!(quote_identifier(name), Err(Error::Data(_))), "{name:?}");
        }
        assert!(quote_literal("a\0").is_err());
    }
}
