//! A request with its caller, parameters and body.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    extract::{FromRequest as _, FromRequestParts as _, Path, Query, Request},
    http::{HeaderMap, StatusCode, header},
};
use bytes::Bytes;
use ottla_core::{
    http::{AuditNote, Caller},
    security::Operation,
};
use serde::de::DeserializeOwned;

use super::response::{MEDIA_TYPES, essence};
use crate::{
    catalog::Catalog,
    error::{ApiError, code},
    state::{DEFAULT_CONTEXT, LATEST, State, context_of, name_of, qualify},
    warnings::Warnings,
};

/// With this header, a client declares that it ignores unknown members of a response.
const ACCEPTS_UNKNOWN: &str = "confluent-accept-unknown-properties";
/// A `subjectPrefix` that starts with this matches in every context.
const ANY_CONTEXT: &str = ":*:";
/// The longest description in an audit event.
const NOTE_BYTES: usize = 2 << 10;
/// The JSON values in a body. Parsed, a value can need a hundred times the bytes of its text.
const BODY_VALUES: usize = 16_384;

pub(super) struct Call {
    pub(super) catalog: Catalog,
    pub(super) caller: Caller,
    /// Whether the response may have the members that Confluent added in its version 8.
    pub(super) is_extended: bool,
    pub(super) warnings: Warnings,
    path: BTreeMap<String, String>,
    query: Vec<(String, String)>,
    body: Bytes,
    note: Option<AuditNote>,
}

fn rejected(status: StatusCode, message: String) -> ApiError {
    ApiError::new(status.as_u16().into(), message)
}

fn check_content_type(headers: &HeaderMap) -> Result<(), ApiError> {
    let Some(value) = headers.get(header::CONTENT_TYPE) else { return Ok(()) };
    let given = essence(value.to_str().unwrap_or_default());
    let mut known = MEDIA_TYPES.into_iter().chain(["application/octet-stream"]);
    if known.any(|known| known.eq_ignore_ascii_case(given)) {
        return Ok(());
    }
    let message = format!("Unsupported Content-Type {given:?}; send {}", MEDIA_TYPES[0]);
    Err(ApiError::new(code::UNSUPPORTED_MEDIA_TYPE, message))
}

/// An upper bound on the members and elements of a JSON text.
fn count_values(json: &[u8]) -> usize {
    let (mut count, mut in_string, mut is_escaped) = (0, false, false);
    for &byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' if in_string => is_escaped = true,
            b'"' => in_string = !in_string,
            b'{' | b'[' | b',' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}

fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    if count_values(body) > BODY_VALUES {
        let message = format!(
            "The request body has more than {BODY_VALUES} JSON values; send fewer references, \
             tags, properties or rules"
        );
        return Err(ApiError::new(code::SCHEMA_TOO_LARGE, message));
    }
    serde_json::from_slice(body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body)).map_err(|error| {
        let code = if error.is_data() { code::UNPROCESSABLE } else { code::BAD_REQUEST };
        ApiError::new(code, format!("Invalid request body: {error}"))
    })
}

impl Call {
    pub(super) async fn read(
        catalog: Catalog,
        request: Request,
        warnings: Warnings,
    ) -> Result<Self, ApiError> {
        let (mut head, body) = request.into_parts();
        let caller = head.extensions.remove::<Caller>();
        let caller = caller.ok_or_else(|| ApiError::new(code::UNAUTHENTICATED, "Unauthorized"))?;
        let note = head.extensions.remove::<AuditNote>();
        let path = Path::<BTreeMap<String, String>>::from_request_parts(&mut head, &()).await;
        let Path(path) = path.map_err(|error| rejected(error.status(), error.body_text()))?;
        let Query(query) = Query::try_from_uri(&head.uri)
            .map_err(|error| rejected(error.status(), error.body_text()))?;
        let is_extended = head.headers.contains_key(ACCEPTS_UNKNOWN)
            || catalog.store().local().is_ok_and(|state| state.matches_confluent());
        let content_type = check_content_type(&head.headers);
        let body = if head.method.is_safe() {
            Bytes::new()
        } else {
            let body = Bytes::from_request(Request::from_parts(head, body), &()).await;
            body.map_err(|error| rejected(error.status(), error.body_text()))?
        };
        if !body.is_empty() {
            content_type?;
        }
        let call = Self { catalog, caller, is_extended, warnings, path, query, body, note };
        let format = call.parameter("format").unwrap_or_default();
        for (name, is_set) in [
            ("referenceFormat", call.parameter("referenceFormat").is_some()),
            ("aliases", call.flag("aliases")),
            ("format=ignore_extensions", format.eq_ignore_ascii_case("ignore_extensions")),
        ] {
            if is_set {
                call.warnings
                    .add(&format!("The parameter {name} is not supported, and is ignored"));
            }
        }
        Ok(call)
    }

    pub(super) fn segment(&self, name: &str) -> Option<&str> {
        self.path.get(name).map(String::as_str)
    }

    /// The context in the path, or the default one.
    pub(super) fn context(&self) -> &str {
        self.segment("context").map_or(DEFAULT_CONTEXT, |context| context.trim_matches(':'))
    }

    /// The qualified subject in the path. Without one, the scope of the context.
    pub(super) fn subject(&self) -> String {
        qualify(self.context(), self.segment("subject").unwrap_or_default())
    }

    /// Checks a right on the subject, and returns the latest state and the alias's target.
    pub(super) async fn open(
        &self,
        operation: Operation,
    ) -> Result<(Arc<State>, String), ApiError> {
        self.catalog.open_subject(&self.caller, operation, &self.subject()).await
    }

    pub(super) fn allows(&self, operation: Operation, subject: &str) -> bool {
        self.catalog.is_allowed(&self.caller, operation, subject)
    }

    /// The version in the path, with [`LATEST`] for `latest`.
    pub(super) fn version(&self) -> Result<i32, ApiError> {
        let text = self.segment("version").unwrap_or_default().trim();
        match text.parse() {
            Ok(version) if version > 0 || version == LATEST => Ok(version),
            _ if text.eq_ignore_ascii_case("latest") => Ok(LATEST),
            _ => Err(ApiError::new(
                code::INVALID_VERSION,
                format!("Invalid version {text:?}; use \"latest\" or 1 to {}", i32::MAX),
            )),
        }
    }

    /// The values of a query parameter.
    pub(super) fn parameters(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// A query parameter, unless it is blank.
    pub(super) fn parameter(&self, name: &'static str) -> Option<&str> {
        self.parameters(name).next().filter(|value| !value.trim().is_empty())
    }

    /// Whether a query parameter is `true`, which Python's client capitalizes.
    pub(super) fn flag(&self, name: &'static str) -> bool {
        self.parameter(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Whether a list includes an item, by `deleted` and `deletedOnly`.
    pub(super) fn lists(&self, is_deleted: bool) -> bool {
        // Python's client uses the second spelling.
        if self.flag("deletedOnly") || self.flag("deleted_only") {
            return is_deleted;
        }
        !is_deleted || self.flag("deleted")
    }

    /// The items that `offset` and `limit` select. A limit below 1 means no bound.
    pub(super) fn page<T>(&self, items: impl Iterator<Item = T>) -> Result<Vec<T>, ApiError> {
        let number = |name| match self.parameter(name).map(str::parse::<i64>).transpose() {
            Ok(number) => Ok(number.and_then(|number| usize::try_from(number).ok())),
            Err(_) => Err(ApiError::new(code::BAD_REQUEST, format!("{name} must be an integer"))),
        };
        let (offset, limit) = (number("offset")?, number("limit")?.filter(|limit| *limit > 0));
        Ok(items.skip(offset.unwrap_or(0)).take(limit.unwrap_or(usize::MAX)).collect())
    }

    /// The subjects that match `subjectPrefix` and on which the caller has a right.
    pub(super) fn matching_subjects(&self, state: &State, operation: Operation) -> Vec<Arc<str>> {
        let default = if self.segment("context").is_some() { "" } else { ANY_CONTEXT };
        let prefix = self.parameters("subjectPrefix").next().unwrap_or(default);
        let is_allowed = |subject: &&Arc<str>| self.allows(operation, subject);
        if let Some(prefix) = prefix.strip_prefix(ANY_CONTEXT) {
            let all = state.subjects_with_prefix("");
            let matching = all.filter(|subject| name_of(subject).starts_with(prefix));
            return matching.filter(is_allowed).cloned().collect();
        }
        let prefix = qualify(self.context(), prefix);
        let subjects = state.subjects_with_prefix(&prefix);
        let matching = subjects.filter(|subject| context_of(subject) == context_of(&prefix));
        matching.filter(is_allowed).cloned().collect()
    }

    /// Parses the body. A large one is parsed on the blocking pool.
    pub(super) async fn json<T: DeserializeOwned + Send + 'static>(&self) -> Result<T, ApiError> {
        const INLINE_BYTES: usize = 64 << 10;
        let body = self.body.clone();
        let parse = move || parse_body::<T>(&body);
        if self.body.len() <= INLINE_BYTES { parse() } else { self.catalog.run(parse).await? }
    }

    /// Describes the request in its audit event.
    pub(super) fn audit(&self, mut description: String) {
        if let Some(note) = &self.note {
            description.truncate(description.floor_char_boundary(NOTE_BYTES));
            note.set(description);
        }
    }

    /// Finishes the request on the blocking pool, because it parses schemas or scans the state.
    pub(super) async fn offload<T: Send + 'static>(
        self,
        job: impl FnOnce(&Self) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let catalog = self.catalog.clone();
        catalog.run(move || job(&self)).await?
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_body_has_a_bounded_number_of_values_outside_its_strings() {
        let parse = |body: &Value| parse_body::<Value>(body.to_string().as_bytes());
        let text = json!({ "schema": "\",{[\\".repeat(BODY_VALUES) });
        assert_eq!(parse(&text).unwrap(), text);
        let zeros = vec![0_u8; BODY_VALUES];
        let many = json!(["\\", zeros]);
        assert_eq!(parse(&many).unwrap_err().code, code::SCHEMA_TOO_LARGE);
    }
}
