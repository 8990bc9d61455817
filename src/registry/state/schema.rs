//! Stored schemas, their versions, and the digests that identify them.

use std::sync::{Arc, OnceLock};

use ottla_schema::format::Format;
pub(crate) use ottla_schema::subject::Reference;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Contract, context_of, qualify, record::to_json};

/// The version number that stands for a subject's latest version.
pub(crate) const LATEST: i32 = -1;

/// A SHA-256 hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Digest([u8; 32]);

impl Digest {
    fn of(parts: &[&[u8]]) -> Self {
        let mut hash = Context::new(&SHA256);
        for part in parts {
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        let mut bytes = [0; 32];
        bytes.copy_from_slice(hash.finish().as_ref());
        Self(bytes)
    }

    /// Identifies a text with its references, as a schema of `subject`'s context.
    pub(super) fn of_content(
        subject: &str,
        format: Format,
        text: &str,
        references: &[Reference],
    ) -> Self {
        let qualified = references.iter().map(|reference| {
            (&reference.name, qualify(context_of(subject), &reference.subject), reference.version)
        });
        let references = to_json(&qualified.collect::<Vec<_>>());
        Self::of(&[format.name().as_bytes(), text.as_bytes(), &references])
    }

    /// Extends a content digest to a contract and the IDs of the direct references. Retired IDs
    /// and the GUIDs of release 0.2.0 are the result, so its input must never change.
    pub(super) fn identity(self, contract: &Contract, reference_ids: &[i32]) -> Uuid {
        let Self(hash) = Self::of(&[&self.0, &to_json(&(contract, reference_ids))]);
        Uuid::from_bytes(std::array::from_fn(|index| hash[index]))
    }
}

/// What is known about the spelling of a stored text. A higher number is a stronger form.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Form {
    Canonical = 1,
    Normalized = 2,
    /// Another registry wrote it, or it does not parse.
    #[default]
    #[serde(other)]
    Foreign = 0,
}

/// The content digests that a schema would have if it were registered again.
#[derive(Debug, Clone, Copy)]
pub(super) struct Respelled {
    pub(super) canonical: Digest,
    pub(super) normalized: Digest,
}

/// What an ID names.
#[derive(Debug)]
pub struct StoredSchema {
    pub format: Format,
    pub text: Arc<str>,
    pub references: Vec<Reference>,
    pub(crate) contract: Contract,
    /// Covers the format, the text and the references.
    pub(crate) content: Digest,
    pub(super) form: Form,
    /// The GUID that release 0.2.0 computes, unless that release stored it.
    pub(crate) former_guid: Option<Uuid>,
    /// Computed on first use, because that needs a parse.
    pub(super) respelled: OnceLock<Respelled>,
    /// Computed on first use too.
    pub(super) lookup: OnceLock<Box<super::equivalent::LookupDigests>>,
}

impl PartialEq for StoredSchema {
    fn eq(&self, other: &Self) -> bool {
        self.content == other.content
            && self.form == other.form
            && self.former_guid == other.former_guid
            && self.references == other.references
            && self.contract == other.contract
    }
}

/// A version of a subject.
#[derive(Debug, Clone, PartialEq)]
pub struct Version {
    /// The qualified name.
    pub subject: Arc<str>,
    pub version: i32,
    /// Unique within the subject's context.
    pub id: i32,
    /// Identifies the schema across contexts.
    pub guid: Uuid,
    /// Whether the version is soft-deleted.
    pub deleted: bool,
    /// The time of registration, if the record has it.
    pub timestamp_ms: Option<i64>,
    pub schema: Arc<StoredSchema>,
}
