//! The error of a statement or a query.

use std::fmt;

use ottla_core::base::error_text::position_prefix;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// A place in a request's SQL text. Both numbers start at 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub line: u64,
    pub column: u64,
}

/// Decides the HTTP status, or what a running query does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The statement is malformed, has a type error or needs an unsupported feature.
    Statement,
    /// The user lacks a right.
    Forbidden,
    /// One record or value cannot be processed. The query logs it and continues.
    Data,
    /// The operation may succeed later. A query restarts from its last commit.
    Retriable,
    /// A query cannot continue without a change by the user or the operator.
    Fatal,
}

/// The message states what failed, on which object, and the next step. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct Error {
    pub kind: ErrorKind,
    pub message: String,
    pub position: Option<Position>,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl fmt::Display) -> Self {
        Self { kind, message: message.to_string(), position: None }
    }

    pub(crate) fn statement(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Statement, message)
    }

    pub(crate) fn forbidden(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Forbidden, message)
    }

    pub(crate) fn data(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Data, message)
    }

    pub(crate) fn retriable(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Retriable, message)
    }

    pub(crate) fn fatal(message: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Fatal, message)
    }

    /// Sets the position, unless the error already has a more exact one.
    #[must_use]
    pub(crate) fn at(mut self, position: impl Into<Option<Position>>) -> Self {
        self.position = self.position.or_else(|| position.into());
        self
    }

    /// Prepends `context` to the message.
    #[must_use]
    pub(crate) fn context(mut self, context: impl fmt::Display) -> Self {
        self.message = format!("{context}: {}", self.message);
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Position { line, column }) = self.position {
            f.write_str(&position_prefix(line, column))?;
        }
        f.write_str(&self.message)
    }
}
