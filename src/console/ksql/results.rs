//! Reads the rows and the errors that a server returns.
//!
//! Values stay JSON text, because a `DECIMAL` or a `BIGINT` does not fit a floating-point number.

use ottla_core::base::error_text::{BEFORE_QUERY_WARNING, position_prefix};
use reqwest::{Response, header};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::statements::{Position, Tokens, unquote};
use crate::outbound::root_cause;

/// The `Accept` header for `/query-stream`. Only this form reports deleted rows.
pub const ROWS_TYPE: &str = "application/vnd.ksql.v1+json";
const LINE_BYTES: usize = 16 << 20;
/// The start of the warning about skipped records, which the final message brings up to date.
const SKIPPED: &str = "skipped ";

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Column {
    pub name: String,
    #[serde(rename = "type")]
    pub sql_type: String,
}

/// The body of an error response.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Rejection {
    /// The HTTP status, followed by two digits.
    pub error_code: u32,
    message: String,
    line: Option<usize>,
    column: Option<usize>,
    /// The results of the request's earlier statements.
    #[serde(default)]
    pub entities: Vec<serde_json::Value>,
}

impl Rejection {
    /// In the text of the request.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        Some(Position { line: self.line?, column: self.column? })
    }

    /// Without the position.
    #[must_use]
    pub fn message(&self) -> &str {
        let prefix = self.position().map(|it| position_prefix(it.line, it.column));
        self.message.strip_prefix(&prefix.unwrap_or_default()).unwrap_or(&self.message)
    }
}

#[derive(Debug)]
pub enum Item {
    Columns(Vec<Column>),
    Row {
        values: Vec<Box<RawValue>>,
        is_deleted: bool,
    },
    /// A line of `PRINT`.
    Line(String),
    /// The query failed, and nothing follows.
    Failed(Rejection),
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("the connection to the SQL server was lost ({0}); run the query again")]
    Broken(Box<str>),
    #[error("a row exceeds {} MiB; select fewer columns", LINE_BYTES >> 20)]
    TooLarge,
    #[error("the response is not in ksqlDB's format; check the SQL server's URL")]
    Malformed,
}

/// A successful response of `/query-stream`. Dropping it cancels the query.
#[derive(Debug)]
pub struct Results {
    response: Response,
    is_text: bool,
    /// The start of the next line.
    partial: Vec<u8>,
    skipped: Option<String>,
}

impl Results {
    #[must_use]
    pub fn new(response: Response) -> Self {
        let kind = response.headers().get(header::CONTENT_TYPE);
        let is_text = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
        let skipped = warnings(&response).find(|text| text.starts_with(SKIPPED));
        Self { response, is_text, partial: Vec::new(), skipped }
    }

    /// How many records the query has skipped, and why. It is final when the results have ended.
    #[must_use]
    pub fn skipped(&self) -> Option<&str> {
        self.skipped.as_deref()
    }

    /// The items that the next chunk completes, or `None` at the end. Cancel-safe.
    ///
    /// # Errors
    /// If the response is truncated or malformed.
    pub async fn read(&mut self) -> Result<Option<Vec<Item>>, ReadError> {
        let chunk = self.response.chunk().await;
        let chunk = match chunk.map_err(|error| ReadError::Broken(root_cause(&error).into()))? {
            Some(chunk) => chunk,
            None if self.partial.is_empty() => return Ok(None),
            None => "\n".into(),
        };
        let mut items = Vec::new();
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            if self.partial.len() + part.len() > LINE_BYTES {
                return Err(ReadError::TooLarge);
            }
            self.partial.extend_from_slice(part);
            if let Some(line) = self.partial.strip_suffix(b"\n") {
                let line = String::from_utf8_lossy(line);
                items.extend(parse(&line, self.is_text, &mut self.skipped)?);
                self.partial.clear();
            }
        }
        Ok(Some(items))
    }

    /// The texts of the response's `Warning` headers, except [`skipped`](Self::skipped).
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        warnings(&self.response).filter(|text| !text.starts_with(SKIPPED)).collect()
    }
}

fn warnings(response: &Response) -> impl Iterator<Item = String> {
    // A code and an agent precede the quoted text.
    let text = |value: &header::HeaderValue| {
        let value = String::from_utf8_lossy(value.as_bytes());
        let (mut quoted, mut text) = (value.split_once('"')?.1.chars(), String::new());
        while let Some(character) = quoted.next().filter(|it| *it != '"') {
            text.push(if character == '\\' { quoted.next()? } else { character });
        }
        Some(text)
    };
    response.headers().get_all(header::WARNING).iter().filter_map(text)
}

/// A value for display: a string without its quotes, or JSON. `None` is NULL.
#[must_use]
pub fn text(value: &RawValue) -> Option<String> {
    match value.get() {
        json if json.starts_with('"') => serde_json::from_str(json).ok(),
        "null" => None,
        json => Some(json.to_owned()),
    }
}

fn parse(
    line: &str,
    is_text: bool,
    skipped: &mut Option<String>,
) -> Result<Option<Item>, ReadError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    enum Line {
        Header {
            schema: String,
        },
        Row {
            columns: Vec<Box<RawValue>>,
            #[serde(default)]
            tombstone: bool,
        },
        ErrorMessage(Rejection),
        FinalMessage(serde_json::Value),
    }
    if is_text {
        let failure = line.starts_with('{').then(|| serde_json::from_str(line).ok()).flatten();
        return Ok(Some(failure.map_or_else(|| Item::Line(line.to_owned()), Item::Failed)));
    }
    let json = line.trim_matches(['[', ']', ',', ' ', '\r']);
    if json.is_empty() {
        return Ok(None);
    }
    Ok(match serde_json::from_str(json).map_err(|_| ReadError::Malformed)? {
        Line::Header { schema } => Some(Item::Columns(columns(&schema))),
        Line::Row { columns, tombstone } => {
            Some(Item::Row { values: columns, is_deleted: tombstone })
        }
        Line::ErrorMessage(rejection) => Some(Item::Failed(rejection)),
        Line::FinalMessage(message) => {
            let warning =
                message.as_str().and_then(|message| message.split_once(BEFORE_QUERY_WARNING));
            *skipped = warning.map(|(_, warning)| warning.to_owned());
            None
        }
    })
}

/// Splits a list of quoted names and their types at the commas outside brackets.
fn columns(schema: &str) -> Vec<Column> {
    let (mut columns, mut tokens) = (Vec::new(), Tokens::new(schema));
    while let Some(name) = tokens.next() {
        let mut depth = 0;
        let comma = tokens.find(|token| {
            let token = &schema[token.clone()];
            depth += i32::from(matches!(token, "<" | "(")) - i32::from(matches!(token, ">" | ")"));
            depth == 0 && token == ","
        });
        let sql_type = &schema[name.end..comma.map_or(schema.len(), |comma| comma.start)];
        let name = &schema[name];
        columns.push(Column {
            name: unquote(name, "`").unwrap_or_else(|| name.to_owned()),
            sql_type: sql_type.trim().trim_end_matches(" KEY").to_owned(),
        });
    }
    columns
}
