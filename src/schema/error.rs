//! Errors in the shape of Confluent's REST API: a numeric code and a message.

use std::fmt;

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use ottla_core::http::HttpError;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The media type of version 1 of the API.
pub const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
/// Messages quote user input, so they are truncated.
pub const MESSAGE_BYTES: usize = 32 << 10;

/// The values of `error_code`. The first three digits are the HTTP status.
pub mod code {
    pub const BAD_REQUEST: u32 = 400;
    pub const UNAUTHENTICATED: u32 = 401;
    pub const FORBIDDEN: u32 = 40301;
    pub const NO_ROUTE: u32 = 404;
    pub const SUBJECT_NOT_FOUND: u32 = 40401;
    pub const VERSION_NOT_FOUND: u32 = 40402;
    pub const SCHEMA_NOT_FOUND: u32 = 40403;
    pub const SUBJECT_SOFT_DELETED: u32 = 40404;
    pub const SUBJECT_NOT_SOFT_DELETED: u32 = 40405;
    pub const VERSION_SOFT_DELETED: u32 = 40406;
    pub const VERSION_NOT_SOFT_DELETED: u32 = 40407;
    pub const CONFIG_NOT_FOUND: u32 = 40408;
    pub const MODE_NOT_FOUND: u32 = 40409;
    pub const NOT_ACCEPTABLE: u32 = 406;
    pub const INCOMPATIBLE_SCHEMA: u32 = 409;
    pub const UNSUPPORTED_MEDIA_TYPE: u32 = 415;
    pub const UNPROCESSABLE: u32 = 422;
    pub const INVALID_SCHEMA: u32 = 42201;
    pub const INVALID_VERSION: u32 = 42202;
    pub const INVALID_COMPATIBILITY: u32 = 42203;
    pub const INVALID_MODE: u32 = 42204;
    pub const NOT_PERMITTED: u32 = 42205;
    pub const REFERENCE_EXISTS: u32 = 42206;
    pub const INVALID_SUBJECT: u32 = 42208;
    pub const SCHEMA_TOO_LARGE: u32 = 42209;
    pub const INVALID_RULE_SET: u32 = 42210;
    pub const CONTEXT_NOT_EMPTY: u32 = 42211;
    pub const STORE_FAILED: u32 = 50001;
    pub const TIMED_OUT: u32 = 50002;
    pub const UNAVAILABLE: u32 = 50301;
}

/// Why a request failed. With a status of 5xx, the same request may succeed later.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct ApiError {
    #[serde(rename = "error_code")]
    pub code: u32,
    pub message: String,
}

impl ApiError {
    #[must_use]
    pub fn new(code: u32, message: impl fmt::Display) -> Self {
        let mut message = message.to_string();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES));
        Self { code, message }
    }

    #[must_use]
    pub fn schema_not_found(id: impl fmt::Display) -> Self {
        Self::new(code::SCHEMA_NOT_FOUND, format!("Schema {id} not found"))
    }

    #[must_use]
    pub fn subject_not_found(subject: &str) -> Self {
        Self::new(code::SUBJECT_NOT_FOUND, format!("Subject '{subject}' not found."))
    }

    #[must_use]
    pub fn version_not_found(subject: &str, version: i32) -> Self {
        let message = format!("Version {version} not found. Subject '{subject}' has others.");
        Self::new(code::VERSION_NOT_FOUND, message)
    }

    #[must_use]
    pub fn invalid_schema(cause: impl fmt::Display) -> Self {
        Self::new(code::INVALID_SCHEMA, format!("Invalid schema: {cause}"))
    }

    #[must_use]
    pub fn not_permitted(message: impl fmt::Display) -> Self {
        Self::new(code::NOT_PERMITTED, message)
    }

    #[must_use]
    pub fn status(&self) -> StatusCode {
        let digits = if self.code < 1_000 { self.code } else { self.code / 100 };
        let status = u16::try_from(digits).ok().and_then(|code| StatusCode::from_u16(code).ok());
        status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }
}

impl From<HttpError> for ApiError {
    fn from(error: HttpError) -> Self {
        let code = match error.status() {
            StatusCode::FORBIDDEN => code::FORBIDDEN,
            StatusCode::SERVICE_UNAVAILABLE => code::UNAVAILABLE,
            status => status.as_u16().into(),
        };
        Self::new(code, error)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        // `HttpError` supplies the challenges of a 401.
        let mut response = HttpError::new(self.status(), "").into_response();
        response.extensions_mut().remove::<HttpError>();
        let body = json!({ "error_code": self.code, "message": self.message });
        *response.body_mut() = body.to_string().into();
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
        response
    }
}
