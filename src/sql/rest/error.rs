//! ksqlDB's error responses.

use std::fmt::Display;

use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde_json::{Value, json};

use super::entities;
use crate::{
    engine::{Activity, Failed},
    model::{Error, ErrorKind},
};

const BAD_STATEMENT: u32 = 40001;
/// A query was sent to `/ksql`.
const QUERY_ENDPOINT: u32 = 40002;
const FORBIDDEN_KAFKA_ACCESS: u32 = 40301;
pub(super) const COMMAND_QUEUE_TIMEOUT: u32 = 50301;

pub(super) type Reply = Result<Response, ApiError>;

/// A response with the body `{"@type": …, "error_code": …, "message": …}`.
#[derive(Debug)]
pub(super) struct ApiError {
    status: StatusCode,
    pub(super) body: Value,
}

impl ApiError {
    /// The error code is the status with two zeros.
    pub(super) fn new(status: StatusCode, message: impl Display) -> Self {
        let (code, message) = (u32::from(status.as_u16()) * 100, message.to_string());
        Self {
            status,
            body: json!({ "@type": "generic_error", "error_code": code, "message": message }),
        }
    }

    pub(super) fn bad_request(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(super) fn with_code(mut self, code: u32) -> Self {
        self.body["error_code"] = code.into();
        self
    }
}

impl From<Error> for ApiError {
    fn from(mut error: Error) -> Self {
        let position = error.position;
        // A position would suggest that the text is at fault.
        if matches!(error.kind, ErrorKind::Retriable | ErrorKind::Fatal) {
            error.position = None;
        }
        let mut converted = match error.kind {
            ErrorKind::Statement | ErrorKind::Data => {
                Self::bad_request(error).with_code(BAD_STATEMENT)
            }
            ErrorKind::Forbidden => {
                Self::new(StatusCode::FORBIDDEN, error).with_code(FORBIDDEN_KAFKA_ACCESS)
            }
            ErrorKind::Retriable => Self::new(StatusCode::SERVICE_UNAVAILABLE, error),
            ErrorKind::Fatal => Self::new(StatusCode::INTERNAL_SERVER_ERROR, error),
        };
        if let Some(position) = position {
            converted.body["line"] = position.line.into();
            converted.body["column"] = position.column.into();
        }
        converted
    }
}

impl From<Failed> for ApiError {
    fn from(failed: Failed) -> Self {
        let mut error = Self::from(failed.error);
        error.body["@type"] = "statement_error".into();
        error.body["statementText"] = failed.statement.into();
        let entity = |executed| entities::entity(executed, &Activity::default());
        error.body["entities"] = failed.executed.iter().filter_map(entity).collect();
        if failed.is_query { error.with_code(QUERY_ENDPOINT) } else { error }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(self.body)).into_response()
    }
}
