//! Decides soft and permanent deletions of versions and subjects.
//!
//! A deletion names the versions that its sender saw. If they are already gone, it succeeds without
//! a record, so that a repeated command neither fails nor deletes a newer version.

use serde::{Deserialize, Serialize};

use super::{
    Slot, State, Version,
    command::{Change, Outcome},
    context_of,
    record::{DeletedThrough, Key, RetiredId, SchemaValue, Scoped},
    schema::Form,
};
use crate::{
    error::{ApiError, code},
    store::Entry,
};

/// The highest version number and the highest ID among the versions to delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seen {
    pub(crate) version: i32,
    pub(crate) id: i32,
}

impl Seen {
    pub(crate) fn of(versions: &[&Version]) -> Self {
        Self {
            version: versions.iter().map(|found| found.version).max().unwrap_or_default(),
            id: versions.iter().map(|found| found.id).max().unwrap_or_default(),
        }
    }
}

impl State {
    /// The version that a deletion names, or the error for a version in the wrong state.
    pub(crate) fn deletable_version(
        &self,
        subject: &str,
        version: i32,
        permanent: bool,
    ) -> Result<&Version, ApiError> {
        let found = self.select(subject, version, permanent || version != super::LATEST)?;
        let name = format!("Version {} of subject '{subject}'", found.version);
        match (found.deleted, permanent) {
            (true, false) => Err(ApiError::new(
                code::VERSION_SOFT_DELETED,
                format!("{name} was soft deleted; add permanent=true to delete it permanently"),
            )),
            (false, true) => Err(ApiError::new(
                code::VERSION_NOT_SOFT_DELETED,
                format!("{name} is live; delete it without permanent=true first"),
            )),
            _ => Ok(found),
        }
    }

    /// The versions that deleting a subject affects, or the error for a subject in the wrong state.
    pub(crate) fn deletable_versions(
        &self,
        subject: &str,
        permanent: bool,
    ) -> Result<Vec<&Version>, ApiError> {
        self.check_exists(subject, true)?;
        match (self.is_live(subject), permanent) {
            (false, false) => Err(ApiError::new(
                code::SUBJECT_SOFT_DELETED,
                format!(
                    "Subject '{subject}' was soft deleted; add permanent=true to delete it \
                     permanently"
                ),
            )),
            (true, true) => Err(ApiError::new(
                code::SUBJECT_NOT_SOFT_DELETED,
                format!("Subject '{subject}' is live; delete it without permanent=true first"),
            )),
            _ => {
                let versions = self.versions(subject).map(|version| &**version);
                Ok(versions.filter(|version| version.deleted == permanent).collect())
            }
        }
    }

    pub(super) fn delete_version(
        &self,
        subject: &str,
        seen: Seen,
        permanent: bool,
    ) -> Result<Vec<Entry>, ApiError> {
        let found = self.version(subject, seen.version);
        if !found.is_some_and(|found| found.id == seen.id && (permanent || !found.deleted)) {
            return Ok(Vec::new());
        }
        self.check_writable(subject)?;
        let version = self.deletable_version(subject, seen.version, permanent)?;
        self.check_unreferenced(version, |referrer| permanent || !referrer.deleted)?;
        Ok(if permanent {
            self.erase(version).into()
        } else {
            vec![SchemaValue::of(&Version { deleted: true, ..version.clone() }).entry()]
        })
    }

    pub(super) fn delete_subject(
        &self,
        subject: &str,
        seen: Seen,
        permanent: bool,
    ) -> Result<Change, ApiError> {
        let mut remaining = self.versions(subject).filter(|found| permanent || !found.deleted);
        if !remaining.any(|found| found.version <= seen.version && found.id <= seen.id) {
            return Ok(Vec::new().into());
        }
        self.check_writable(subject)?;
        let versions = self.deletable_versions(subject, permanent)?;
        for version in &versions {
            self.check_unreferenced(version, |referrer| {
                *referrer.subject != *subject && (permanent || !referrer.deleted)
            })?;
        }
        let mut entries = self.bury_cleared(subject);
        let marker = Key::delete_subject(subject);
        if permanent {
            entries.extend(versions.iter().flat_map(|version| self.erase(version)));
            entries.push(marker.tombstone());
        } else {
            // Compaction drops the previous marker, so this one covers soft-deleted versions too.
            let version = self.versions(subject).next_back().map(|last| last.version);
            entries.push(marker.entry(&Scoped::new(subject, DeletedThrough { version })));
        }
        // Confluent keeps a subject's settings until its permanent deletion.
        if permanent == self.matches_confluent() {
            entries.extend(self.delete_config(subject)?);
            entries.extend(self.delete_mode(subject));
        }
        let outcome = Outcome::Deleted(versions.iter().map(|found| found.version).collect());
        Ok(Change { entries, outcome })
    }

    /// Tombstones for versions that stay removed only while the previous DELETE_SUBJECT record
    /// precedes a CLEAR_SUBJECT record.
    fn bury_cleared(&self, subject: &str) -> Vec<Entry> {
        let slot = |version| Slot { subject: subject.into(), version };
        let cleared = self.cleared.range(slot(i32::MIN)..=slot(i32::MAX));
        cleared.map(|slot| Key::schema(subject, slot.version).tombstone()).collect()
    }

    fn check_unreferenced(
        &self,
        version: &Version,
        counts: impl Fn(&Version) -> bool,
    ) -> Result<(), ApiError> {
        let Some(referrer) = self.referrers(version).find(|referrer| counts(referrer)) else {
            return Ok(());
        };
        // The caller may have no right to see the referrer's subject.
        let how = if referrer.deleted { " permanently" } else { "" };
        Err(ApiError::new(
            code::REFERENCE_EXISTS,
            format!(
                "Schema {} refers to version {} of subject '{}'; delete that schema{how} first",
                referrer.id, version.version, version.subject
            ),
        ))
    }

    /// Retires a version's ID and removes its record.
    fn erase(&self, version: &Version) -> [Entry; 2] {
        let Version { subject, schema, id, .. } = version;
        let content = self.content_in(version, Form::Canonical).unwrap_or(schema.content);
        let identity = self.identity(subject, schema, content).to_string();
        let retired = RetiredId { context: context_of(subject).to_owned(), id: *id, identity };
        [retired.entry(), Key::schema(subject, version.version).tombstone()]
    }
}
