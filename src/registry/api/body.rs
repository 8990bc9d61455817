//! Reads the body of a registration, a lookup or a check, and warns about members without effect.
//!
//! They are not rejected, because release 0.2.0 accepts them, and tools send a whole version that
//! they have read.

use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::call::Call;
use crate::{
    error::ApiError,
    state::{TaggedRequest, Version, dropped_members, qualify},
};

/// The members that identify a version instead of describing its schema.
const IDENTITY: [&str; 6] = ["subject", "id", "version", "guid", "ts", "deleted"];

/// The members of [`IDENTITY`] to which a request gives a value.
pub(super) struct Identity(Map<String, Value>);

pub(super) async fn read(call: &Call) -> Result<(TaggedRequest, Identity), ApiError> {
    let tagged: TaggedRequest = call.json().await?;
    let mut given: Map<String, Value> = call.json().await?;
    let mut identity: Map<_, _> =
        IDENTITY.into_iter().filter_map(|name| given.remove_entry(name)).collect();
    // The request's own reading of these also accepts numbers in quotes.
    for (name, number) in [("id", tagged.request.id), ("version", tagged.request.version)] {
        identity.insert(name.to_owned(), json!(number.filter(|number| *number > 0)));
    }
    identity.retain(|_, value| !value.is_null() && *value != false && *value != "" && *value != 0);
    let unknown = dropped_members(&given.into(), &tagged.known_members());
    if !unknown.is_empty() {
        call.warnings.add(&format!("Unknown members are ignored: {}", unknown.join(", ")));
    }
    Ok((tagged, Identity(identity)))
}

impl Identity {
    /// Warns about the members that do not describe `result`. A check has no result.
    pub(super) fn compare(&self, call: &Call, result: Option<&Version>) {
        let is_true = |name: &str, value: &Value| match (name, result) {
            ("subject", _) => value.as_str().is_some_and(|subject| {
                qualify(call.context(), subject) == call.subject()
                    || result.is_some_and(|found| *found.subject == *subject)
            }),
            ("id", Some(found)) => *value == found.id,
            ("version", Some(found)) => *value == found.version,
            ("guid", Some(found)) => {
                let guid = value.as_str().and_then(|text| text.parse::<Uuid>().ok());
                guid.is_some_and(|it| it == found.guid || Some(it) == found.schema.former_guid)
            }
            ("ts", Some(found)) => *value == json!(found.timestamp_ms),
            ("deleted", Some(found)) => *value == found.deleted,
            _ => false,
        };
        let ignored = self.0.iter().filter(|(name, value)| !is_true(name, value));
        let names: Vec<_> = ignored.map(|(name, _)| name.as_str()).collect();
        if !names.is_empty() {
            call.warnings.add(&format!(
                "Members that this request cannot set or select by are ignored: {}",
                names.join(", ")
            ));
        }
    }
}
