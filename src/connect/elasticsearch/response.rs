//! Reads the server's responses, and decides what each failure means. No I/O.
//!
//! Only an error that concerns one document rejects a record. Any other would send a whole topic to
//! the dead-letter topic, so it fails the task or is retried. The server's text about a document
//! quotes its values, so only the error's type and the field's name are passed on.

use std::{collections::BTreeMap, sync::LazyLock};

use ottla_connect_api::{Error, Result};
use ottla_connect_http as http;
use regex::Regex;
use reqwest::StatusCode;
use serde::Deserialize;
use serde_json::Value as Json;

use super::action::Operation;

const MAX_REASON_CHARS: usize = 300;
/// The server checks a request against its own settings and limits.
const VALIDATION: &str = "validation_exception";
/// The reasons of a status 400 that concerns every record, although the error names no index. Only
/// their text shows that. A document's values come in brackets, so the phrase must precede those.
static WRONG_TARGET: LazyLock<Regex> = LazyLock::new(|| {
    let phrases = "op_type of create|no write index|pipeline with id|index template|\
                   cannot create index|this action would add";
    Regex::new(&format!(r"^[^\[]*(?:{phrases})")).expect("a valid pattern")
});
/// The reasons with which a time series rejects any ID. They quote the ID.
static TIME_SERIES: LazyLock<Regex> = LazyLock::new(|| {
    let position = r"(?:\[\d+:\d+\] )?(?:failed to parse: )?";
    let phrases = "_id must be unset|update is not supported because the destination index";
    Regex::new(&format!("^{position}(?:{phrases})")).expect("a valid pattern")
});

pub(super) struct Response {
    /// The origin of the node's URL.
    pub(super) node: String,
    pub(super) status: StatusCode,
    pub(super) body: Vec<u8>,
}

/// What became of one action.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Outcome {
    Stored,
    /// The server has this ID, with a version that the action may not replace.
    Conflict,
    /// A later record of the key overwrites all that it would write.
    Superseded,
    /// An ingest pipeline dropped the document.
    Dropped,
    /// An upsert replaced a document that another writer had just created.
    Replaced,
    Failed(Error),
}

/// The response to one item of a request. An update of a missing document is a conflict.
#[derive(Clone)]
pub(super) struct Reply {
    pub(super) outcome: Outcome,
    pub(super) status: StatusCode,
    /// The document's sequence number and primary term.
    pub(super) revision: Option<(i64, i64)>,
    /// The version of the document or its tombstone, also after a conflict with an external one.
    pub(super) version: Option<i64>,
}

impl From<Error> for Reply {
    fn from(error: Error) -> Self {
        let (outcome, status) = (Outcome::Failed(error), StatusCode::INTERNAL_SERVER_ERROR);
        Self { outcome, status, revision: None, version: None }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Cause {
    #[serde(rename = "type")]
    pub(super) kind: String,
    reason: Option<String>,
    /// The server sets it in an error about an index or a shard, such as one that is closed.
    index: Option<String>,
}

#[derive(Deserialize)]
struct Item {
    status: u16,
    error: Option<Cause>,
    result: Option<String>,
    #[serde(rename = "_seq_no")]
    sequence: Option<i64>,
    #[serde(rename = "_primary_term")]
    term: Option<i64>,
    #[serde(rename = "_version")]
    version: Option<i64>,
}

impl Response {
    /// The body of a successful response.
    pub(super) fn json(&self) -> Result<Json> {
        if !self.status.is_success() {
            return Err(self.error());
        }
        serde_json::from_slice(&self.body).map_err(|_| self.foreign())
    }

    pub(super) fn cause(&self) -> Cause {
        let json: Json = serde_json::from_slice(&self.body).unwrap_or_default();
        Cause::deserialize(&json["error"]).unwrap_or_default()
    }

    /// The error of a request that failed as a whole.
    pub(super) fn error(&self) -> Error {
        self.cause().error(&self.node, self.status)
    }

    /// The error of a bulk request that failed because of one of its documents, or of its size.
    pub(super) fn document_error(&self) -> Option<Error> {
        match self.status {
            StatusCode::PAYLOAD_TOO_LARGE => Some(Error::data(
                "the document is larger than the server's http.max_content_length",
            )),
            StatusCode::BAD_REQUEST => Some(self.cause())
                .filter(|it| it.kind.ends_with("parse_exception"))
                .map(|it| it.rejection()),
            _ => None,
        }
    }

    /// The reply to each item of a successful bulk request.
    pub(super) fn replies(&self, operations: &[Operation]) -> Result<Vec<Reply>> {
        #[derive(Deserialize)]
        struct Body {
            items: Vec<BTreeMap<String, Item>>,
        }
        let body = serde_json::from_slice::<Body>(&self.body).ok();
        let body = body
            .filter(|body| body.items.len() == operations.len())
            .ok_or_else(|| self.foreign())?;
        let reply = |(mut item, operation): (BTreeMap<String, Item>, &Operation)| {
            let Item { status, error, result, sequence, term, version } =
                item.remove(operation.name())?;
            let (cause, status) = (error.unwrap_or_default(), StatusCode::from_u16(status).ok()?);
            // An update that changes nothing has the same result, with the document's revision.
            let is_dropped = result.as_deref() == Some("noop") && sequence.is_none_or(|it| it < 0);
            Some(Reply {
                outcome: match cause.outcome(&self.node, status, *operation) {
                    Outcome::Stored if is_dropped => Outcome::Dropped,
                    outcome => outcome,
                },
                status,
                revision: sequence.zip(term),
                version: version.or_else(|| cause.current_version()),
            })
        };
        body.items
            .into_iter()
            .zip(operations)
            .map(reply)
            .collect::<Option<_>>()
            .ok_or_else(|| self.foreign())
    }

    pub(super) fn foreign(&self) -> Error {
        Error::fatal(format!(
            "{} does not respond like Elasticsearch or OpenSearch; check connection.url",
            self.node
        ))
    }
}

impl Cause {
    /// The reason starts with the ID, which may be any text.
    fn current_version(&self) -> Option<i64> {
        self.reason.as_ref()?.rsplit_once("current version [")?.1.split_once(']')?.0.parse().ok()
    }

    fn outcome(&self, node: &str, status: StatusCode, operation: Operation) -> Outcome {
        let reason = self.reason.as_deref().unwrap_or_default();
        match (status, operation) {
            _ if status.is_success() => Outcome::Stored,
            (StatusCode::NOT_FOUND, Operation::Delete) if self.kind.is_empty() => Outcome::Stored,
            (StatusCode::NOT_FOUND, _) if self.kind == "document_missing_exception" => {
                Outcome::Conflict
            }
            (StatusCode::CONFLICT, _) => Outcome::Conflict,
            (StatusCode::BAD_REQUEST, _) if TIME_SERIES.is_match(reason) => {
                Outcome::Failed(Error::fatal(
                    "it is a time series, which derives each ID from the document; set \
                     use.autogenerated.ids=true and write.method=insert",
                ))
            }
            // The reasons of these two quote the ID.
            _ if self.kind == VALIDATION && reason.contains("index.append_only.enabled") => {
                Outcome::Failed(Error::fatal(
                    "it is append-only, and so rejects IDs, updates and deletes; set \
                     use.autogenerated.ids=true and write.method=insert",
                ))
            }
            _ if self.kind == "routing_missing_exception" => Outcome::Failed(Error::fatal(
                "its mapping requires a routing value, which the sink does not send; use an index \
                 without _routing.required",
            )),
            _ if self.concerns_document(status) => Outcome::Failed(self.rejection()),
            // The task's next start creates the index again, or reports that it must exist.
            (StatusCode::NOT_FOUND, _) if self.kind == "index_not_found_exception" => {
                Outcome::Failed(Error::retriable(self.error(node, status)))
            }
            _ => Outcome::Failed(self.error(node, status)),
        }
    }

    /// Status 400 for one item blames its document, unless the error points to the index. An ingest
    /// processor that rejects a document may cause status 500.
    fn concerns_document(&self, status: StatusCode) -> bool {
        let is_wrong_target = WRONG_TARGET.is_match(self.reason.as_deref().unwrap_or_default());
        match status {
            StatusCode::BAD_REQUEST => {
                !["", VALIDATION].contains(&&*self.kind) && self.index.is_none() && !is_wrong_target
            }
            StatusCode::INTERNAL_SERVER_ERROR => self.is_from_processor(),
            _ => false,
        }
    }

    /// `find_match` is from `dissect`, and a failed cast from a value of an unexpected type.
    fn is_from_processor(&self) -> bool {
        self.kind.ends_with("processor_exception")
            || ["find_match", "class_cast_exception"].contains(&&*self.kind)
    }

    fn rejection(&self) -> Error {
        static FIELD: LazyLock<Regex> = LazyLock::new(|| {
            let start = r"^[^']*?(?:field|mapper|mapping for|introduction of)[= ]";
            Regex::new(&format!(r#"{start}[\["]([^\]"]{{1,200}})[\]"](?: of type \[(\w+)\])?"#))
                .expect("a valid pattern")
        });
        // A processor's reason is the pipeline's own text, in which any part may be a value.
        let reason =
            self.reason.as_deref().filter(|_| !self.is_from_processor()).unwrap_or_default();
        let detail = match FIELD.captures(reason) {
            Some(found) => match found.get(2) {
                Some(kind) => format!(" in field '{}' of type {}", &found[1], kind.as_str()),
                None => format!(" in field '{}'", &found[1]),
            },
            None if reason.starts_with("Limit of ") => format!(": {}", shortened(reason)),
            None => String::new(),
        };
        Error::data(format!(
            "the server rejected the document with {}{detail}; compare the record with the index's mapping and ingest pipeline",
            shortened(&self.kind)
        ))
    }

    fn error(&self, node: &str, status: StatusCode) -> Error {
        let mut message = format!("{node} returned {status}");
        if !self.kind.is_empty() {
            message += &format!(", {}", shortened(&self.kind));
        }
        // An unexpected failure inside the server may quote the document.
        if let Some(reason) =
            self.reason.as_ref().filter(|_| status != StatusCode::INTERNAL_SERVER_ERROR)
        {
            message += &format!(": {}", shortened(reason));
        }
        let advice = match status {
            _ if http::is_transient(status) => return Error::retriable(message),
            _ if message.contains("op_type of create")
                || message.contains("creates data streams") =>
            {
                "set data.stream.type and data.stream.dataset, or external.resource.usage"
            }
            _ if message.contains("no matching index template") => {
                "create an index template with \"data_stream\": {} whose index_patterns match it"
            }
            _ if self.kind == "cluster_block_exception" => "remove the block, and restart the task",
            StatusCode::UNAUTHORIZED => {
                "check connection.username and connection.password, or api.key.value"
            }
            StatusCode::FORBIDDEN => "grant the user that right",
            _ if status.is_redirection() => "set connection.url to the final location",
            _ if self.kind.is_empty() => "check connection.url",
            _ => "correct this on the server, and restart the task",
        };
        Error::fatal(format!("{message}; {advice}"))
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_REASON_CHARS).collect()
}
