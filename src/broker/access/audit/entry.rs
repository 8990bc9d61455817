//! The stored form of an audit event, and its encodings as JSON and as a log line.
//!
//! Clients choose most of the text. It is truncated here, and both encodings escape it, so it cannot
//! forge a field or a line. `docs/security/audit.md` documents the JSON schema.

use std::{borrow::Cow, net::IpAddr, sync::Arc};

use ottla_core::{
    base::{NodeId, calendar, log_targets::AUDIT_TARGET},
    security::acl::{Decision, Operation},
};
use ottla_logging::{AUDIT_CHANGE, AUDIT_EVENT};
use serde::Serialize;
use tracing::{Level, event};

use super::Kind;

/// Raised only if a field is removed or changes its meaning.
const SCHEMA_VERSION: u32 = 1;
/// The longest text in any field but `detail`.
const TEXT_MAX_BYTES: usize = 512;
/// The longest `detail`.
pub const DETAIL_MAX_BYTES: usize = 4096;
/// Ends a truncated text.
const ELLIPSIS: &str = "…";
/// The action of an event that counts suppressed events.
pub(super) const SUPPRESSED: &str = "EventsSuppressed";

/// How an action ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Success,
    Failure,
    /// The change may have been applied: it timed out, or its connection closed first.
    Unknown,
}

impl Outcome {
    const fn name(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Failure => "failure",
            Self::Unknown => "unknown",
        }
    }
}

/// What happened. Equal entries are repeats. An empty text means that the field does not apply.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub kind: Kind,
    pub outcome: Outcome,
    pub principal: String,
    pub address: Option<IpAddr>,
    pub listener: String,
    pub client_id: String,
    pub action: String,
    pub resource: String,
    pub detail: String,
    /// The name of a Kafka error code.
    pub error: String,
}

impl Entry {
    /// An entry whose other fields are empty.
    pub fn new(kind: Kind, outcome: Outcome, action: impl Into<String>) -> Self {
        Self {
            kind,
            outcome,
            principal: String::new(),
            address: None,
            listener: String::new(),
            client_id: String::new(),
            action: action.into(),
            resource: String::new(),
            detail: String::new(),
            error: String::new(),
        }
    }

    /// Applies the length limits.
    pub(super) fn truncated(mut self) -> Self {
        for (text, max_bytes) in [
            (&mut self.principal, TEXT_MAX_BYTES),
            (&mut self.listener, TEXT_MAX_BYTES),
            (&mut self.client_id, TEXT_MAX_BYTES),
            (&mut self.action, TEXT_MAX_BYTES),
            (&mut self.resource, TEXT_MAX_BYTES),
            (&mut self.detail, DETAIL_MAX_BYTES),
        ] {
            if text.len() > max_bytes {
                *text = truncate_to(text, max_bytes).into_owned();
            }
        }
        self
    }

    pub fn is_failed_login(&self) -> bool {
        self.kind == Kind::Login && self.outcome == Outcome::Failure
    }

    /// Whether it is a change that was or may have been applied. These have priority.
    pub fn is_applied_change(&self) -> bool {
        self.kind == Kind::Change && self.outcome != Outcome::Failure
    }

    /// Whether it is an applied change to what protects the cluster or its audit log. Only an
    /// administrator can make such a change.
    pub(super) fn is_privileged_change(&self) -> bool {
        let (kind, name) = self.resource.split_once(':').unwrap_or_default();
        self.is_applied_change()
            && (matches!(&*self.action, "CreateAcls" | "DeleteAcls" | "AlterUserScramCredentials")
                || matches!(kind, "broker" | "cluster" | "link")
                || (kind, name) == ("topic", ottla_metadata::AUDIT_TOPIC))
    }

    /// The approximate memory that it takes in a queue.
    pub fn size_bytes(&self) -> usize {
        let Self { principal, listener, client_id, action, resource, detail, error, .. } = self;
        let texts = [principal, listener, client_id, action, resource, detail, error];
        size_of::<Self>() + size_of::<Record>() + texts.map(String::capacity).iter().sum::<usize>()
    }
}

/// Limits a client's text to the length of a field.
pub fn truncate(text: &str) -> Cow<'_, str> {
    truncate_to(text, TEXT_MAX_BYTES)
}

/// The `resource` field, such as `topic:orders`.
pub fn resource_name(kind: &str, name: &str) -> String {
    format!("{}:{}", kind.to_ascii_lowercase(), truncate(name))
}

/// A client's text within a detail. It is quoted if it could be mistaken for further items.
pub fn quoted(text: &str) -> String {
    let text = truncate(text);
    let is_plain = |c: char| c.is_ascii_graphic() && !matches!(c, '"' | ',' | '=' | '<' | '\\');
    if !text.is_empty() && text.chars().all(is_plain) { text.into() } else { format!("{text:?}") }
}

/// The item of a detail that names the group or role through which a decision came.
pub fn via_item(decision: &Decision<'_>) -> Option<String> {
    decision.via_text().map(|via| format!("via={}", quoted(&via)))
}

/// The detail of a denial.
pub fn denial_detail(operation: Operation, decision: Option<&Decision<'_>>) -> String {
    let via = decision.and_then(via_item).map(|via| format!(", {via}"));
    format!("operation={operation}{}", via.unwrap_or_default())
}

fn truncate_to(text: &str, max_bytes: usize) -> Cow<'_, str> {
    if text.len() <= max_bytes {
        return text.into();
    }
    let end = (0..=max_bytes - ELLIPSIS.len()).rfind(|end| text.is_char_boundary(*end));
    [&text[..end.unwrap_or(0)], ELLIPSIS].concat().into()
}

/// An entry that is ready to be written.
#[derive(Debug, Clone)]
pub struct Record {
    pub entry: Arc<Entry>,
    /// The client's port. A record of repeats has none.
    pub(crate) port: Option<u16>,
    pub time_ms: i64,
    /// The number of events that it stands for.
    pub(crate) count: u64,
}

#[derive(Serialize)]
struct Json<'a> {
    version: u32,
    id: &'a str,
    time: String,
    node: u32,
    kind: &'static str,
    outcome: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    principal: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    port: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    listener: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    client_id: Option<&'a str>,
    action: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'a str>,
    count: u64,
}

fn present(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

impl Record {
    /// The value of the record in the audit topic.
    pub fn to_json(&self, node: NodeId, id: &str) -> Vec<u8> {
        let entry = &*self.entry;
        let json = Json {
            version: SCHEMA_VERSION,
            id,
            time: rfc3339(self.time_ms),
            node: node.0,
            kind: entry.kind.name(),
            outcome: entry.outcome.name(),
            principal: present(&entry.principal),
            address: entry.address,
            port: self.port,
            listener: present(&entry.listener),
            client_id: present(&entry.client_id),
            action: &entry.action,
            resource: present(&entry.resource),
            detail: present(&entry.detail),
            error: present(&entry.error),
            count: self.count,
        };
        serde_json::to_vec(&json).expect("texts and numbers serialize")
    }

    /// Writes one line to the node's log. The line has the event's own time, because it may be late.
    pub fn log(&self) {
        let entry = &*self.entry;
        let message = match (entry.kind, entry.outcome) {
            _ if entry.action == SUPPRESSED => "audit events were suppressed",
            (Kind::Login, Outcome::Success) => "a login succeeded",
            (Kind::Login, _) => "a login failed",
            (Kind::Denial, _) => "an operation was denied",
            (Kind::Change, Outcome::Success) => "a change was applied",
            (Kind::Change, Outcome::Failure) => "a change failed",
            (Kind::Change, Outcome::Unknown) => "a change may have been applied",
            (Kind::Masked, _) => "records were read for a masked view",
        };
        // Texts are passed as strings, which the formatters quote and escape.
        macro_rules! log_at {
            ($name:expr, $level:expr) => {
                event!(
                    name: $name,
                    target: AUDIT_TARGET,
                    $level,
                    kind = entry.kind.name(),
                    outcome = entry.outcome.name(),
                    principal = present(&entry.principal),
                    address = entry.address.map(tracing::field::display),
                    port = self.port,
                    listener = present(&entry.listener),
                    client_id = present(&entry.client_id),
                    action = entry.action.as_str(),
                    resource = present(&entry.resource),
                    detail = present(&entry.detail),
                    error = present(&entry.error),
                    count = self.count,
                    time = rfc3339(self.time_ms).as_str(),
                    "{message}"
                )
            };
        }
        // The name selects the line's queue, so a flood of logins or denials displaces no change.
        if entry.is_failed_login() || entry.kind == Kind::Denial || entry.action == SUPPRESSED {
            log_at!(AUDIT_EVENT, Level::WARN);
        } else if entry.is_applied_change() {
            log_at!(AUDIT_CHANGE, Level::INFO);
        } else {
            log_at!(AUDIT_EVENT, Level::INFO);
        }
    }
}

fn rfc3339(time_ms: i64) -> String {
    calendar::rfc3339(time_ms).unwrap_or_else(|| "1970-01-01T00:00:00.000Z".to_owned())
}
