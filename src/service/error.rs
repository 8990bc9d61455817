//! The error of a plugin or a task.

use std::fmt;

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failure, classified by what the runtime does about it.
///
/// The message appears in a task's status. It states what failed, on which object, and the next
/// step, and contains neither a secret nor a record's contents.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// One record cannot be processed. `errors.tolerance` decides whether the task continues.
    #[error("{0}")]
    Data(String),
    /// The operation may succeed later, as after a lost connection. It never drops a record.
    #[error("{0}")]
    Retriable(String),
    /// The task fails until it is restarted or reconfigured.
    #[error("{0}")]
    Fatal(String),
}

impl Error {
    pub fn data(message: impl fmt::Display) -> Self {
        Self::Data(message.to_string())
    }

    pub fn retriable(message: impl fmt::Display) -> Self {
        Self::Retriable(message.to_string())
    }

    pub fn fatal(message: impl fmt::Display) -> Self {
        Self::Fatal(message.to_string())
    }

    /// Prepends `context` to the message.
    #[must_use]
    pub fn context(self, context: impl fmt::Display) -> Self {
        match self {
            Self::Data(message) => Self::Data(format!("{context}: {message}")),
            Self::Retriable(message) => Self::Retriable(format!("{context}: {message}")),
            Self::Fatal(message) => Self::Fatal(format!("{context}: {message}")),
        }
    }
}
