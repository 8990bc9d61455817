//! Restores an [`Archive`] through IMPORT mode.
//!
//! Only the subjects that need a change enter that mode, so others stay writable. Each step compares
//! the registry with the archive first, so an import can be repeated after any failure.

use std::collections::BTreeMap;

use reqwest::Method;
use serde::Serialize;
use serde_json::json;

use super::{Archive, Id, RegistryClient, RegistryError, SubjectVersion, subject_path};

const IMPORT: &str = "IMPORT";

/// The numbers of versions that an import affects.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct ImportSummary {
    pub imported: usize,
    pub soft_deleted: usize,
    pub unchanged: usize,
}

/// The changes that make a registry contain an archive.
#[derive(Debug)]
pub struct Import<'a> {
    client: &'a RegistryClient,
    archive: &'a Archive,
    /// Both in dependency order.
    to_register: Vec<&'a SubjectVersion>,
    to_delete: Vec<&'a SubjectVersion>,
    unchanged: usize,
    /// The subjects that may be in IMPORT mode, each with the mode that it had before.
    previous_modes: BTreeMap<&'a str, Option<String>>,
}

fn conflict(wanted: &SubjectVersion, actual: i32) -> RegistryError {
    let (subject, version, expected) = (wanted.subject.clone(), wanted.version, wanted.id);
    RegistryError::Conflict { subject, version, expected, actual }
}

fn failed(version: &SubjectVersion) -> impl FnOnce(RegistryError) -> RegistryError {
    let (subject, version) = (version.subject.clone(), version.version);
    move |source| RegistryError::Import { subject, version, source: source.into() }
}

impl<'a> Import<'a> {
    /// Changes nothing. Fails if a version exists with another ID.
    pub async fn plan(
        client: &'a RegistryClient,
        archive: &'a Archive,
    ) -> Result<Self, RegistryError> {
        let existing = client.all_versions(None).await?;
        let existing: BTreeMap<_, _> =
            existing.iter().map(|found| ((found.subject.as_str(), found.version), found)).collect();
        let (mut to_register, mut to_delete, mut unchanged) = (Vec::new(), Vec::new(), 0);
        for wanted in archive.in_dependency_order() {
            let found = existing.get(&(wanted.subject.as_str(), wanted.version));
            if let Some(found) = found.filter(|found| found.id != wanted.id) {
                return Err(conflict(wanted, found.id));
            }
            // If the texts differ, the server decides whether they are the same schema.
            let found = found.filter(|found| found.definition == wanted.definition);
            if found.is_some_and(|found| found.deleted == wanted.deleted) {
                unchanged += 1;
                continue;
            }
            to_register.extend(found.is_none_or(|found| found.deleted).then_some(wanted));
            to_delete.extend(wanted.deleted.then_some(wanted));
        }
        let previous_modes = BTreeMap::new();
        Ok(Self { client, archive, to_register, to_delete, unchanged, previous_modes })
    }

    #[must_use]
    pub const fn summary(&self) -> ImportSummary {
        let (imported, soft_deleted) = (self.to_register.len(), self.to_delete.len());
        ImportSummary { imported, soft_deleted, unchanged: self.unchanged }
    }

    /// Makes the changes, and calls `progress` after each registration. Call
    /// [`Self::restore_modes`] after an error or a cancellation.
    pub async fn run(&mut self, progress: impl Fn()) -> Result<(), RegistryError> {
        for version in self.to_register.clone() {
            self.start_import_mode(&version.subject).await.map_err(failed(version))?;
            self.register(version).await?;
            progress();
        }
        for version in self.to_delete.clone().into_iter().rev() {
            self.start_import_mode(&version.subject).await.map_err(failed(version))?;
            let deleted = self.client.delete(&version.subject, Some(version.version), false).await;
            deleted.map_err(failed(version))?;
        }
        // Configs come after the schemas, which an alias would redirect, and before the modes,
        // which may be read-only.
        for (scope, settings) in &self.archive.settings {
            if settings.config.is_some() && self.client.config(scope).await? != settings.config {
                self.client.set_config(scope, settings.config.clone()).await?;
            }
        }
        self.end_abandoned_import_modes().await?;
        self.restore_modes().await?;
        for (scope, settings) in self.archive.settings.iter().rev() {
            if settings.mode.is_some() && self.client.mode(scope).await? != settings.mode {
                self.client.set_mode(scope, settings.mode.as_deref()).await?;
            }
        }
        Ok(())
    }

    async fn start_import_mode(&mut self, subject: &'a str) -> Result<(), RegistryError> {
        if self.previous_modes.contains_key(subject) {
            return Ok(());
        }
        // IMPORT is left over from an import that was killed.
        let previous = self.client.mode(subject).await?.filter(|mode| mode != IMPORT);
        self.previous_modes.insert(subject, previous);
        self.client.set_mode(subject, Some(IMPORT)).await
    }

    /// An import that was killed may have completed a subject without restoring its mode.
    async fn end_abandoned_import_modes(&mut self) -> Result<(), RegistryError> {
        let mut subjects: Vec<_> = self.archive.schemas.iter().map(|v| &*v.subject).collect();
        subjects.dedup();
        for subject in subjects {
            if !self.previous_modes.contains_key(subject)
                && self.client.mode(subject).await?.as_deref() == Some(IMPORT)
            {
                self.previous_modes.insert(subject, None);
            }
        }
        Ok(())
    }

    async fn register(&self, version: &SubjectVersion) -> Result<(), RegistryError> {
        let mut body = json!(version.definition);
        (body["id"], body["version"]) = (version.id.into(), version.version.into());
        let path = subject_path(&version.subject, format_args!("/versions"));
        let response = self.client.0.send(Method::POST, &path, Some(body)).await;
        let Id { id } = response.map_err(failed(version))?;
        if id == version.id { Ok(()) } else { Err(conflict(version, id)) }
    }

    /// Takes the subjects out of IMPORT mode.
    pub async fn restore_modes(&mut self) -> Result<(), RegistryError> {
        while let Some(entry) = self.previous_modes.first_entry() {
            self.client.set_mode(entry.key(), entry.get().as_deref()).await?;
            entry.remove();
        }
        Ok(())
    }
}
