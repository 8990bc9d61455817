//! Estimates the memory of the state's parts with their index entries, for the `schemas` budget.

use serde::Serialize;

use super::{Candidate, Command, Contract, Reference, StoredSchema, Version, record::to_json};

const VERSION_BYTES: usize = 1_536;
const REFERENCE_BYTES: usize = 320;
const SETTING_BYTES: usize = 256;
pub(super) const CONTEXT_BYTES: usize = 2 << 10;
pub(super) const RETIRED_ID_BYTES: usize = 64;

/// Maps and lists of short strings take many times the size of their JSON.
fn structure_bytes(value: &impl Serialize) -> usize {
    let weight = |byte| match byte {
        b'{' | b'[' => 384,
        b'"' => 32,
        _ => 1,
    };
    to_json(value).into_iter().map(weight).sum()
}

/// The config or the mode of a scope.
pub(super) fn setting_bytes(scope: &str, setting: &impl Serialize) -> usize {
    SETTING_BYTES + scope.len() + structure_bytes(setting)
}

/// The part that all versions with one ID share.
pub(super) fn schema_bytes(schema: &StoredSchema) -> usize {
    let has_contract = schema.contract != Contract::default();
    schema.text.len() + if has_contract { structure_bytes(&schema.contract) } else { 0 }
}

pub(super) fn version_bytes(version: &Version) -> usize {
    entry_bytes(&version.subject, &version.schema)
}

fn entry_bytes(subject: &str, schema: &StoredSchema) -> usize {
    // The index qualifies the reference's subject with the context of `subject`.
    let reference =
        |it: &Reference| REFERENCE_BYTES + it.name.len() + 2 * it.subject.len() + subject.len();
    VERSION_BYTES + subject.len() + schema.references.iter().map(reference).sum::<usize>()
}

impl Candidate<'_> {
    /// What its registration adds, with the metadata and rules that it inherits.
    pub(crate) fn memory_bytes(&self) -> usize {
        entry_bytes(self.subject, &self.schema) + schema_bytes(&self.schema)
    }
}

impl Command {
    /// The scope and the size of the config or mode that it sets.
    pub(crate) fn added_setting(&self) -> Option<(&str, usize)> {
        match self {
            Self::PatchConfig { scope, patch } => {
                Some((scope.as_str(), setting_bytes(scope, patch)))
            }
            Self::SetMode { scope, mode, .. } => Some((scope.as_str(), setting_bytes(scope, mode))),
            _ => None,
        }
    }
}
