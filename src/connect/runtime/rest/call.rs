//! A request as a handler receives it, which can also be forwarded to another worker.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    body::Bytes,
    extract::{FromRequest, FromRequestParts as _, Path, Query, Request},
    http::{Method, StatusCode, header, request::Parts},
    response::{IntoResponse as _, Response},
};
use ottla_core::{
    http::{AuditNote, Caller, Guard as _, HttpError, Peer, identify_sender},
    security::{CallerIdentity, Principal},
};
use serde_json::{Map, Value as Json};

use super::{ApiError, App, peers};
use crate::security::Right;

pub(super) struct Call {
    pub(super) app: Arc<App>,
    pub(super) caller: CallerIdentity,
    pub(super) method: Method,
    /// The path and the query, as they were sent.
    pub(super) target: String,
    pub(super) body: Bytes,
    /// Whether another worker sent it. Such a request is never forwarded again.
    pub(super) is_forwarded: bool,
    is_json: bool,
    segments: BTreeMap<String, String>,
    query: Vec<(String, String)>,
}

impl FromRequest<Arc<App>> for Call {
    type Rejection = Response;

    async fn from_request(request: Request, app: &Arc<App>) -> Result<Self, Response> {
        let malformed = || ApiError::bad_request("the URL is malformed").into_response();
        let (mut head, body) = request.into_parts();
        let Path(segments) =
            Path::from_request_parts(&mut head, app).await.map_err(|_| malformed())?;
        let Query(query) = Query::try_from_uri(&head.uri).map_err(|_| malformed())?;
        let kind = head.headers.get(header::CONTENT_TYPE).map(|it| it.to_str().unwrap_or_default());
        let kind = kind.and_then(|kind| kind.split(';').next());
        let caller = current_caller(app, &head).await?;
        let mut call = Self {
            app: Arc::clone(app),
            caller,
            method: head.method.clone(),
            target: head.uri.path_and_query().map(ToString::to_string).unwrap_or_default(),
            body: Bytes::new(),
            is_forwarded: head.headers.contains_key(peers::FORWARDED),
            is_json: kind.is_none_or(|it| it.trim().eq_ignore_ascii_case("application/json")),
            segments,
            query,
        };
        if let Some(note) = head.extensions.get::<AuditNote>() {
            note.set(head.uri.path().to_owned());
        }
        let body = Bytes::from_request(Request::from_parts(head, body), app).await;
        call.body = body.map_err(|rejection| match rejection.status() {
            status @ StatusCode::PAYLOAD_TOO_LARGE => {
                ApiError::new(status, "the request's body is larger than 1 MiB").into_response()
            }
            _ => rejection.into_response(),
        })?;
        Ok(call)
    }
}

/// The admitted caller. For a change, its OAuth token logs in again, because a connector's tokens can
/// lack the groups. A forwarded request has no token, but the groups of that login.
async fn current_caller(app: &App, head: &Parts) -> Result<CallerIdentity, Response> {
    let Some(mut caller) = head.extensions.get::<Caller>().cloned() else {
        return Ok(CallerIdentity::anonymous());
    };
    let credentials = head.headers.get(header::AUTHORIZATION).and_then(|it| it.to_str().ok());
    let scheme = credentials.and_then(|text| text.split_whitespace().next());
    let has_token = scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case("Bearer"));
    if has_token && !head.method.is_safe() && caller.principal != Principal::anonymous() {
        let guard = &app.security.uncached;
        let peer = Peer::of(&head.extensions).map_err(HttpError::into_response)?;
        let identity = identify_sender(guard, head, &peer, head.method.to_string()).await?;
        caller.identity = identity.unwrap_or_else(CallerIdentity::anonymous);
        guard.authorize(&caller, Right::Alter).map_err(HttpError::into_response)?;
    }
    Ok(caller.identity)
}

impl Call {
    /// Rejects the start or the rewind of a connector if the caller could not create one.
    pub(super) fn check_groups(&self) -> Result<(), ApiError> {
        let Some(holder) = self.app.security.escaped_denial(&self.caller) else { return Ok(()) };
        let message = format!(
            "a connector that lacks your groups would escape a DENY that applies through \
             {holder}; have another user send this request"
        );
        Err(ApiError::new(StatusCode::FORBIDDEN, message))
    }

    /// The decoded part of the path that the route calls `name`.
    pub(super) fn segment(&self, name: &str) -> &str {
        self.segments.get(name).map_or("", String::as_str)
    }

    /// The connector in the path.
    pub(super) fn name(&self) -> &str {
        self.segment("name")
    }

    /// The values of a query parameter.
    pub(super) fn parameters<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// A boolean query parameter. As in Java, any value but `true` is false.
    pub(super) fn flag(&self, name: &str) -> Option<bool> {
        self.parameters(name).next().map(|value| value.eq_ignore_ascii_case("true"))
    }

    /// The body. An error never quotes it, because it may contain secrets.
    pub(super) fn object(&self) -> Result<Map<String, Json>, ApiError> {
        if !self.is_json {
            return Err(ApiError::plain(StatusCode::UNSUPPORTED_MEDIA_TYPE));
        }
        let text = self.body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.body);
        match serde_json::from_slice(text) {
            Ok(Json::Object(object)) => Ok(object),
            Ok(_) => Err(ApiError::bad_request("the request's body must be a JSON object")),
            Err(error) => Err(ApiError::bad_request(format!("the body is not JSON: {error}"))),
        }
    }
}
