//! Kafka Connect's error responses.

use std::fmt::Display;

use axum::{
    Json,
    http::{HeaderValue, StatusCode},
    response::{IntoResponse, Response},
};
use ottla_connect_api as api;
use ottla_core::base::error_text::BEFORE_HTTP_STATUS;
use serde_json::json;

use crate::distributed::HerderError;

/// Marks the response of a worker that is not the leader. Nothing changed, so it can be repeated.
pub(super) const NOT_LEADER: &str = "ottla-connect-not-leader";

pub(super) type Reply = Result<Response, ApiError>;

/// A response with the body `{"error_code": STATUS, "message": MESSAGE}`.
#[derive(Debug)]
pub(super) struct ApiError {
    pub(super) status: StatusCode,
    pub(super) message: String,
    is_not_leader: bool,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, message: impl Display) -> Self {
        Self { status, message: message.to_string(), is_not_leader: false }
    }

    /// With the message that Kafka Connect's HTTP server gives to a status.
    pub(super) fn plain(status: StatusCode) -> Self {
        Self::new(status, format!("{BEFORE_HTTP_STATUS}{status}"))
    }

    pub(super) fn bad_request(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(super) fn not_found(message: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(super) fn unavailable(message: impl Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    pub(super) const fn is_not_leader(&self) -> bool {
        self.is_not_leader
    }

    pub(super) fn body(&self) -> serde_json::Value {
        json!({ "error_code": self.status.as_u16(), "message": self.message })
    }
}

impl From<HerderError> for ApiError {
    fn from(error: HerderError) -> Self {
        use HerderError as E;
        let status = match &error {
            E::NotLeader { .. } | E::Rebalancing => {
                let message = "Cannot complete request because of a conflicting operation (e.g. \
                               worker rebalance)";
                return Self { is_not_leader: true, ..Self::new(StatusCode::CONFLICT, message) };
            }
            E::UnknownConnector(_) | E::UnknownTask(_) => StatusCode::NOT_FOUND,
            E::AlreadyExists(_) | E::Conflict(_) => StatusCode::CONFLICT,
            E::OutdatedReview(_) => StatusCode::PRECONDITION_FAILED,
            E::NotStopped(_) | E::TooLarge(_) | E::Connector(api::Error::Data(_)) => {
                StatusCode::BAD_REQUEST
            }
            E::Connector(_) | E::Storage(_) | E::Timeout(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = (self.status, Json(self.body())).into_response();
        if self.is_not_leader {
            response.headers_mut().insert(NOT_LEADER, HeaderValue::from_static("true"));
        }
        response
    }
}

/// Rewords the error for an unknown connector, which differs between Kafka Connect's endpoints.
pub(super) fn if_unknown(message: String) -> impl FnOnce(HerderError) -> ApiError {
    move |error| match error {
        HerderError::UnknownConnector(_) => ApiError::not_found(message),
        error => error.into(),
    }
}
