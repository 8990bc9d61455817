//! Quotes names, strings and bytes for SQL. No result depends on `sql_mode`.

use ottla_connect_api::{Error, Result};

const MAX_IDENTIFIER_CHARS: usize = 64;

/// Quotes a name. One that MySQL does not allow is an [`Error::Data`].
pub fn quote_identifier(name: &str) -> Result<String> {
    let reason = if name.is_empty() || name.ends_with(' ') {
        "is empty or ends with a space".to_owned()
    } else if name.chars().any(|c| c == '\0' || c > '\u{ffff}') {
        "contains NUL or a supplementary character".to_owned()
    } else if name.chars().count() > MAX_IDENTIFIER_CHARS {
        format!("is longer than {MAX_IDENTIFIER_CHARS} characters")
    } else {
        return Ok(format!("`{}`", name.replace('`', "``")));
    };
    let shown: String = name.chars().take(2 * MAX_IDENTIFIER_CHARS).collect();
    Err(Error::data(format!("the name {shown:?} {reason}, which MySQL does not allow")))
}

/// Returns `` `database`.`table` ``.
pub fn quote_table(database: &str, table: &str) -> Result<String> {
    Ok(format!("{}.{}", quote_identifier(database)?, quote_identifier(table)?))
}

/// Quotes a string. One with a backslash, whose meaning depends on the mode, becomes hexadecimal.
pub fn quote_literal(text: &str) -> String {
    if text.contains(['\\', '\0']) {
        return format!("_utf8mb4 {}", quote_bytes(text.as_bytes()));
    }
    format!("'{}'", text.replace('\'', "''"))
}

/// Returns a hexadecimal literal.
pub fn quote_bytes(bytes: &[u8]) -> String {
    let digit = |nibble: u8| char::from(b"0123456789abcdef"[usize::from(nibble)]);
    let digits = bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]);
    "X'".chars().chain(digits).chain(['\'']).collect()
}
