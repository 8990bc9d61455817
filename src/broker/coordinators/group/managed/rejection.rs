//! The error of a request to a group.

use kafka_protocol::error::ResponseError;
use ottla_limits::budget::Exceeded;

/// An error code with its message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    pub code: ResponseError,
    pub message: String,
}

impl Rejection {
    pub(crate) fn new(code: ResponseError, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    pub(crate) fn no_group(message: impl Into<String>) -> Self {
        Self::new(ResponseError::GroupIdNotFound, message)
    }
}

impl From<Exceeded> for Rejection {
    fn from(error: Exceeded) -> Self {
        Self::new(Exceeded::CODE, error.to_string())
    }
}
