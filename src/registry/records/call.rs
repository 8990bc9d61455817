//! A request with its caller and parameters.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    body::Body,
    extract::{FromRequest as _, FromRequestParts as _, Path, Query, Request},
    http::{HeaderMap, StatusCode, Uri, header, uri::Authority},
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use ottla_client::{Client, TopicView, retrying};
use ottla_core::{
    http::{Caller, is_cross_site},
    security::{Operation, Resource},
};
use parking_lot::Mutex;
use serde::{Deserialize, de::DeserializeOwned};

use super::{
    Gateway,
    failure::{CLUSTER_NOT_FOUND, TOPIC_NOT_FOUND, bad_request, from_kafka, unknown_partition},
    memory::Memory,
    sessions::Session,
};
use crate::{
    catalog::Catalog,
    error::{ApiError, code},
    service::Share,
    warnings::Warnings,
};

pub(super) const JSON: &str = "application/json";
pub(super) const JSON_V2: &str = "application/vnd.kafka.v2+json";
/// Kafka's limit for a topic's name.
pub(super) const TOPIC_NAME_BYTES: usize = 249;
/// The body of a request that has no records.
const COMMAND_BYTES: usize = 1 << 20;

pub(super) type Reply = Result<Response, ApiError>;

pub(super) struct Call {
    pub(super) gateway: Arc<Gateway>,
    pub(super) caller: Caller,
    /// The request's part of the node's memory for bodies.
    pub(super) share: Arc<Share>,
    pub(super) warnings: Warnings,
    headers: HeaderMap,
    uri: Uri,
    path: BTreeMap<String, String>,
    /// The request, until its body is read. That happens after the caller's rights are checked.
    unread: Mutex<Option<Request>>,
}

fn rejected(status: StatusCode, message: String) -> ApiError {
    ApiError::new(status.as_u16().into(), message)
}

pub(super) fn reply(media_type: &'static str, body: impl Into<Body>) -> Reply {
    Ok(([(header::CONTENT_TYPE, media_type)], body.into()).into_response())
}

pub(super) fn no_content() -> Reply {
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// The current metadata of a topic.
pub(super) async fn fresh_topic(client: &Client, name: &str) -> Result<Arc<TopicView>, ApiError> {
    let found = retrying!(client, client.deadline(), async {
        client.refresh(&[name], false).await?;
        client.topic(name).await
    });
    found.map_err(|error| from_kafka(&error))
}

impl Call {
    pub(super) async fn new(
        gateway: Arc<Gateway>,
        request: Request,
        warnings: Warnings,
    ) -> Result<Self, ApiError> {
        let (mut head, body) = request.into_parts();
        let caller = head.extensions.remove::<Caller>();
        let caller = caller.ok_or_else(|| ApiError::new(code::UNAUTHENTICATED, "Unauthorized"))?;
        let path = Path::<BTreeMap<String, String>>::from_request_parts(&mut head, &()).await;
        let Path(path) = path.map_err(|error| rejected(error.status(), error.body_text()))?;
        let cluster_id = gateway.catalog.host().cluster_id();
        if path.get("cluster").is_some_and(|named| *named != cluster_id.to_string()) {
            let message = "This node belongs to another cluster; GET /v3/clusters returns its ID";
            return Err(ApiError::new(CLUSTER_NOT_FOUND, message));
        }
        let share = head.extensions.remove::<Arc<Share>>();
        let share = share.ok_or_else(|| ApiError::new(500, "The request has no memory share"))?;
        let (headers, uri) = (head.headers.clone(), head.uri.clone());
        let unread = Mutex::new(Some(Request::from_parts(head, body)));
        Ok(Self { gateway, caller, share, warnings, headers, uri, path, unread })
    }

    pub(super) fn catalog(&self) -> &Catalog {
        &self.gateway.catalog
    }

    pub(super) fn session(&self) -> Result<Arc<Session>, ApiError> {
        self.gateway.sessions.of(&self.caller)
    }

    /// The caller's share of the `http.consumers` budget, for a new consumer of a group or topic.
    pub(super) fn memory(&self, object: &str) -> Arc<Memory> {
        let host = Arc::clone(self.catalog().host());
        Memory::new(host, self.caller.clone(), object, &self.gateway.instances)
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    /// The request's media type in lower case, without its parameters.
    pub(super) fn media_type(&self) -> String {
        let value = self.header("content-type").unwrap_or_default();
        value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
    }

    /// The response to a request of version 2 of the API.
    pub(super) fn reply_v2(&self, body: impl Into<Body>) -> Reply {
        let accepted = self.header("accept").unwrap_or_default();
        let is_plain = accepted.contains(JSON) && !accepted.contains(JSON_V2);
        reply(if is_plain { JSON } else { JSON_V2 }, body)
    }

    pub(super) fn query<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        let query = Query::try_from_uri(&self.uri);
        query.map(|Query(query)| query).map_err(|error| bad_request(error.body_text()))
    }

    /// Rejects every query parameter.
    pub(super) fn no_query(&self) -> Result<(), ApiError> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Empty {}
        self.query::<Empty>().map(drop)
    }

    /// A parameter of the route's path.
    pub(super) fn param(&self, name: &str) -> Option<&str> {
        self.path.get(name).map(String::as_str)
    }

    pub(super) fn uri_path(&self) -> &str {
        self.uri.path()
    }

    /// The scheme and the authority with which the client reached this node. Without a Host header
    /// it is empty, so that links are paths.
    pub(super) fn origin(&self) -> Result<String, ApiError> {
        let Some(host) = self.header("host") else { return Ok(String::new()) };
        let host: Authority =
            host.parse().map_err(|_| bad_request("The Host header is invalid"))?;
        let is_https =
            self.gateway.is_encrypted || self.header("x-forwarded-proto") == Some("https");
        Ok(format!("{}://{host}", if is_https { "https" } else { "http" }))
    }

    pub(super) fn is_cross_site(&self) -> bool {
        is_cross_site(&self.headers, self.gateway.is_encrypted)
    }

    /// The request with its unread body.
    pub(super) fn take_request(&self) -> Request {
        self.unread.lock().take().unwrap_or_default()
    }

    /// The JSON body of a request without records. An empty one counts as `{}`. JSON with wrong
    /// members gets `invalid_code`.
    pub(super) async fn json<T: DeserializeOwned + Send + 'static>(
        &self,
        invalid_code: u32,
    ) -> Result<T, ApiError> {
        let body = self.body().await?;
        if body.len() > COMMAND_BYTES {
            let message = format!("The body exceeds {} MiB; send less", COMMAND_BYTES >> 20);
            return Err(rejected(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        let body = if body.trim_ascii().is_empty() { Bytes::from_static(b"{}") } else { body };
        self.catalog().run(move || serde_json::from_slice(&body)).await?.map_err(|error| {
            let code = if error.is_data() { invalid_code } else { code::BAD_REQUEST };
            ApiError::new(code, format!("Invalid request body: {error}"))
        })
    }

    /// The body without a byte order mark.
    pub(super) async fn body(&self) -> Result<Bytes, ApiError> {
        let body = Bytes::from_request(self.take_request(), &()).await;
        let body = body.map_err(|error| rejected(error.status(), error.body_text()))?;
        Ok(if body.starts_with(b"\xef\xbb\xbf") { body.slice(3..) } else { body })
    }

    /// The topic in the path, if the caller has a right on it.
    pub(super) async fn topic(
        &self,
        client: &Client,
        operation: Operation,
    ) -> Result<Arc<TopicView>, ApiError> {
        let name = self.path.get("topic").map_or("", String::as_str);
        if name.len() > TOPIC_NAME_BYTES {
            let message = format!("A topic's name has at most {TOPIC_NAME_BYTES} characters");
            return Err(ApiError::new(TOPIC_NOT_FOUND, message));
        }
        self.authorize(operation, name)?;
        fresh_topic(client, name).await
    }

    /// The broker checks the right as well. This check rejects a request before it costs anything.
    pub(super) fn authorize(&self, operation: Operation, topic: &str) -> Result<(), ApiError> {
        self.catalog().authorize_resource(&self.caller, operation, Resource::topic(topic))
    }

    pub(super) fn names_partition(&self) -> bool {
        self.path.contains_key("partition")
    }

    /// The partition in the path, if `topic` has it.
    pub(super) fn partition(&self, topic: &TopicView) -> Result<i32, ApiError> {
        let text = self.path.get("partition").map_or("", String::as_str);
        let number = text.parse().ok().filter(|number| topic.partition(*number).is_some());
        number.ok_or_else(|| unknown_partition(topic, text))
    }
}
