//! The compatibility levels: which versions a new schema is checked against, and in which direction.

use std::{fmt, str::FromStr, time::Duration};

use ottla_schema::{
    format::{Incompatibility, Schema, limits},
    has_field, lenient_incompatibilities,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{State, Version, candidate::Candidate};
use crate::error::{ApiError, code};

/// The text, with references, that one check may parse. It bounds how long the writer is busy.
const CHECKED_BYTES: usize = 64 << 20;
/// The least that a version counts against [`CHECKED_BYTES`].
const VERSION_BYTES_MIN: usize = 16 << 10;
/// A check starts no further comparison after this long. Small schemas can be slow to compare too.
const CHECK_TIME: Duration = Duration::from_secs(10);

/// A compatibility level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Level {
    None,
    /// The new schema reads data of the latest version.
    #[default]
    Backward,
    BackwardTransitive,
    /// The latest version reads data of the new schema.
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

impl Level {
    const fn is_backward(self) -> bool {
        !matches!(self, Self::None | Self::Forward | Self::ForwardTransitive)
    }

    const fn is_forward(self) -> bool {
        !matches!(self, Self::None | Self::Backward | Self::BackwardTransitive)
    }

    /// How many of the newest versions are checked.
    const fn depth(self) -> usize {
        match self {
            Self::None => 0,
            Self::Backward | Self::Forward | Self::Full => 1,
            Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive => usize::MAX,
        }
    }
}

impl FromStr for Level {
    type Err = ApiError;

    /// Reads a level's name, in any case.
    fn from_str(name: &str) -> Result<Self, ApiError> {
        serde_json::from_value(name.to_ascii_uppercase().into()).map_err(|_| {
            ApiError::new(
                code::INVALID_COMPATIBILITY,
                "Invalid compatibility level; use NONE, BACKWARD, BACKWARD_TRANSITIVE, FORWARD, \
                 FORWARD_TRANSITIVE, FULL or FULL_TRANSITIVE",
            )
        })
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

fn explain(reader: &Schema, writer: &Schema, is_lenient: bool, roles: &str) -> Vec<String> {
    let describe = |Incompatibility { rule, path, description }| {
        format!("{rule} at {path}: {description} ({roles})")
    };
    let check = if is_lenient { lenient_incompatibilities } else { Schema::incompatibilities };
    check(reader, writer).into_iter().map(describe).collect()
}

/// How the candidate violates `confluent:reserved`: its own, or that of the latest version.
fn reserved_fields(candidate: &Candidate<'_>, latest: Option<&Version>) -> Vec<String> {
    let reserved = candidate.schema.contract.reserved_fields();
    let before = latest.map(|old| old.schema.contract.reserved_fields()).unwrap_or_default();
    let removed = before.difference(&reserved).map(|name| {
        format!("RESERVED_FIELD_REMOVED at /: keep {name:?} in the property confluent:reserved")
    });
    let used = reserved
        .iter()
        .filter(|name| candidate.parsed.as_ref().is_ok_and(|schema| has_field(schema, name)));
    let used = used.map(|name| {
        format!("RESERVED_FIELD_USED at /: the field {name:?} is in confluent:reserved; rename it")
    });
    removed.chain(used).take(limits::INCOMPATIBILITIES).collect()
}

impl State {
    /// Why the subject's level rejects the candidate. Empty if it does not. With `only`, that
    /// version replaces those that the level selects.
    pub(crate) fn incompatibilities(
        &self,
        candidate: &Candidate<'_>,
        only: Option<&Version>,
    ) -> Vec<String> {
        let config = &candidate.config;
        if config.validate_fields == Some(true) {
            let messages =
                reserved_fields(candidate, only.or_else(|| self.latest(candidate.subject)));
            if !messages.is_empty() {
                return messages;
            }
        }
        let level = config.compatibility_level.unwrap_or_default();
        let is_in_group = |version: &&Version| {
            config.compatibility_group.as_deref().is_none_or(|group| {
                version.schema.contract.property(group) == candidate.schema.contract.property(group)
            })
        };
        let live = self.versions(candidate.subject).rev().filter(|version| !version.deleted);
        let live = live.map(|version| &**version).take(if only.is_some() { 0 } else { usize::MAX });
        let (mut checked_bytes, started) = (0, Instant::now());
        for old in only.into_iter().chain(live).filter(is_in_group).take(level.depth()) {
            checked_bytes += self.resolved_bytes(old).max(VERSION_BYTES_MIN);
            if checked_bytes > CHECKED_BYTES || started.elapsed() > CHECK_TIME {
                return vec![format!(
                    "CHECK_TOO_LARGE at /: the subject has too many versions for {level}; \
                     delete those up to {} or use a level that is not transitive",
                    old.version
                )];
            }
            let messages = self.compare(candidate, old, level);
            if !messages.is_empty() {
                return messages;
            }
        }
        Vec::new()
    }

    fn compare(&self, candidate: &Candidate<'_>, old: &Version, level: Level) -> Vec<String> {
        let (number, is_lenient) = (old.version, candidate.config.is_lenient());
        let new = match &candidate.parsed {
            Ok(new) => new,
            Err(_) if candidate.schema.content == old.schema.content => return Vec::new(),
            Err(error) => {
                return vec![format!(
                    "NEW_SCHEMA_INVALID at /: cannot compare it with version {number}; correct it \
                     or set the level to NONE. {error}"
                )];
            }
        };
        let old = match self.parse(old) {
            Ok(old) => old,
            Err(error) => {
                return vec![format!(
                    "OLD_SCHEMA_INVALID at /: cannot parse version {number}; delete it or set the \
                     level to NONE. {error}"
                )];
            }
        };
        let mut messages = Vec::new();
        if level.is_backward() {
            let roles = format!("{level}; reader: the new schema, writer: version {number}");
            messages.extend(explain(new, &old, is_lenient, &roles));
        }
        if level.is_forward() {
            let roles = format!("{level}; reader: version {number}, writer: the new schema");
            messages.extend(explain(&old, new, is_lenient, &roles));
        }
        messages.truncate(limits::INCOMPATIBILITIES);
        messages
    }
}
