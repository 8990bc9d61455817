//! The commands that any node sends to the writer, and their outcomes. Both travel as JSON.
//!
//! The sender has checked the caller's rights. Deciding a command twice changes nothing further.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Mode, Patch, SchemaRequest, Seen, State,
    record::{SchemaValue, to_json},
};
use crate::{
    error::{ApiError, code},
    store::{Decision, Entry},
};

/// A change to the registry. Subjects and scopes are qualified.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Command {
    Register {
        subject: String,
        request: SchemaRequest,
        normalize: bool,
    },
    DeleteVersion {
        subject: String,
        seen: Seen,
        permanent: bool,
    },
    DeleteSubject {
        subject: String,
        seen: Seen,
        permanent: bool,
    },
    /// A node of release 0.5.0 sends most patches under the aliases.
    #[serde(alias = "UpdateConfig")]
    PatchConfig {
        scope: String,
        #[serde(alias = "update")]
        patch: Patch,
    },
    DeleteConfig {
        scope: String,
    },
    SetMode {
        scope: String,
        mode: Mode,
        force: bool,
    },
    DeleteMode {
        scope: String,
    },
    DeleteContext {
        context: String,
    },
}

/// The result of a command that succeeded.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Done,
    Registered(Box<SchemaValue>),
    /// The version numbers of a deleted subject.
    Deleted(Vec<i32>),
}

impl Outcome {
    /// Reads the response of a [`Decision`].
    pub(crate) fn decode(response: &[u8]) -> Result<Self, ApiError> {
        serde_json::from_slice(response).map_err(|_| unreadable("the writer's response"))?
    }
}

/// The records and the outcome of a command.
pub(super) struct Change {
    pub(super) entries: Vec<Entry>,
    pub(super) outcome: Outcome,
}

impl From<Vec<Entry>> for Change {
    fn from(entries: Vec<Entry>) -> Self {
        Self { entries, outcome: Outcome::Done }
    }
}

fn unreadable(what: &str) -> ApiError {
    let message = format!("Cannot read {what}; retry when all nodes run the same release");
    ApiError::new(code::STORE_FAILED, message)
}

impl State {
    pub(super) fn decide_encoded(&self, command: &[u8], now_ms: i64) -> Decision {
        let command = serde_json::from_slice(command).map_err(|_| unreadable("the command"));
        let (entries, result) = match command.and_then(|command| self.change(command, now_ms)) {
            Ok(Change { entries, outcome }) => {
                let settled = self.settle_conflicts(&entries);
                ([settled, self.with_foreign_tombstones(entries)].concat(), Ok(outcome))
            }
            Err(error) => (Vec::new(), Err(error)),
        };
        Decision { entries, response: to_json(&result).into() }
    }

    fn change(&self, command: Command, now_ms: i64) -> Result<Change, ApiError> {
        let entries = match command {
            Command::Register { subject, request, normalize } => {
                return self.register(&subject, &request, normalize, now_ms);
            }
            Command::DeleteSubject { subject, seen, permanent } => {
                return self.delete_subject(&subject, seen, permanent);
            }
            Command::DeleteVersion { subject, seen, permanent } => {
                self.delete_version(&subject, seen, permanent)?
            }
            Command::PatchConfig { scope, patch } => self.update_config(&scope, patch)?,
            Command::DeleteConfig { scope } => self.delete_config(&scope)?,
            Command::SetMode { scope, mode, force } => self.set_mode(&scope, mode, force)?,
            Command::DeleteMode { scope } => self.delete_mode(&scope),
            Command::DeleteContext { context } => self.delete_context(&context)?,
        };
        Ok(entries.into())
    }

    /// Precedes each tombstone with one for every other spelling of its key.
    fn with_foreign_tombstones(&self, entries: Vec<Entry>) -> Vec<Entry> {
        let mut all = Vec::with_capacity(entries.len());
        for entry in entries {
            if entry.value.is_none() {
                let pairs = self.foreign_keys.range((entry.key.clone(), Bytes::new())..);
                let spellings = pairs.take_while(|(own, _)| *own == entry.key);
                all.extend(spellings.map(|(_, key)| Entry { key: key.clone(), value: None }));
            }
            all.push(entry);
        }
        all
    }
}
