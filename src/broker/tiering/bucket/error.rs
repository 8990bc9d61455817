//! The errors of requests to the object store.

use std::fmt::Display;

/// What a failed request means to its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ErrorKind {
    /// The store reports that the object does not exist.
    Missing,
    /// The object lacks the requested range, or is too large to read whole.
    WrongSize,
    /// The condition of a write did not hold, or the write lost a race. It wrote nothing.
    Conflict,
    /// A write or a deletion may have taken effect, or may still do so.
    Unknown,
    /// The request had no effect, and fails until an operator acts: the credentials are wrong, the
    /// bucket does not exist, or the cluster is fenced.
    Denied,
    /// The request had no effect, and may succeed later.
    Unavailable,
}

impl ErrorKind {
    /// The value of the `kind` label in metrics.
    #[must_use]
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::WrongSize => "wrong_size",
            Self::Conflict => "conflict",
            Self::Unknown => "unknown",
            Self::Denied => "denied",
            Self::Unavailable => "unavailable",
        }
    }
}

/// A failed request. The message names the object, and never contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct BucketError {
    pub kind: ErrorKind,
    pub message: String,
    /// The code in the response of the store or of its token service, or else the HTTP status.
    pub(crate) code: Option<String>,
}

impl BucketError {
    #[must_use]
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), code: None }
    }

    pub(super) fn of(kind: ErrorKind, action: &str, key: &str, reason: impl Display) -> Self {
        Self::new(kind, format!("cannot {action} '{key}' in the object store: {reason}"))
    }
}
