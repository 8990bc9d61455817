//! The file that `ottla schema export` writes, and the export itself.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Config, RegistryClient, RegistryError, SubjectVersion};
use crate::subject::{DEFAULT_CONTEXT, context_of, qualify};

/// The contents of a registry, or of some of its subjects.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Archive {
    format: ArchiveFormat,
    /// By subject, by `:.context:`, or under the empty name for the whole registry.
    pub(super) settings: BTreeMap<String, Settings>,
    pub schemas: Vec<SubjectVersion>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum ArchiveFormat {
    #[serde(rename = "ottla-schemas/1")]
    First,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Settings {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) config: Option<Config>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) mode: Option<String>,
}

/// The subject and the number of each version that `version` refers to.
fn targets(version: &SubjectVersion) -> impl Iterator<Item = (String, i32)> {
    let references = version.definition.references.iter();
    references.map(|to| (qualify(context_of(&version.subject), &to.subject), to.version))
}

impl Archive {
    /// Exports the named subjects and those that they refer to, or the whole registry if none is
    /// named.
    pub async fn export(
        client: &RegistryClient,
        subjects: &[String],
    ) -> Result<Self, RegistryError> {
        let (subjects, schemas, mut scopes) = if subjects.is_empty() {
            let subjects = BTreeSet::from_iter(client.subjects(None, true).await?);
            let contexts: Vec<String> = client.0.get("/contexts").await?;
            let scopes = contexts.iter().map(|context| qualify(context, "")).collect();
            (subjects, client.all_versions(None).await?, scopes)
        } else {
            let (subjects, schemas) = with_references(client, subjects).await?;
            (subjects, schemas, BTreeSet::new())
        };
        let exported: BTreeSet<_> = schemas.iter().map(|found| found.subject.clone()).collect();
        scopes.extend(subjects.union(&exported).cloned());
        let mut settings = BTreeMap::new();
        for scope in scopes {
            let (config, mode) = (client.config(&scope).await?, client.mode(&scope).await?);
            // Lists omit what the caller may not read, which must not pass for a complete export.
            let is_alias = config.as_ref().is_some_and(|config| config.contains_key("alias"));
            if subjects.contains(&scope) && !exported.contains(&scope) && !is_alias {
                return Err(RegistryError::NotExported(scope));
            }
            if config.is_some() || mode.is_some() {
                settings.insert(scope, Settings { config, mode });
            }
        }
        Ok(Self { format: ArchiveFormat::First, settings, schemas })
    }

    /// The versions, each after those that it refers to. A cycle is broken at an arbitrary place.
    pub(super) fn in_dependency_order(&self) -> Vec<&SubjectVersion> {
        let slot = |version: &SubjectVersion| (version.subject.clone(), version.version);
        let mut unvisited: BTreeMap<_, _> = self.schemas.iter().map(|v| (slot(v), v)).collect();
        let mut order = Vec::with_capacity(unvisited.len());
        while let Some((_, root)) = unvisited.pop_first() {
            let mut path = vec![root];
            while let Some(&version) = path.last() {
                match targets(version).find_map(|target| unvisited.remove(&target)) {
                    Some(target) => path.push(target),
                    None => order.extend(path.pop()),
                }
            }
        }
        order
    }
}

/// The named subjects and all that they refer to, and the versions of those subjects.
async fn with_references(
    client: &RegistryClient,
    named: &[String],
) -> Result<(BTreeSet<String>, Vec<SubjectVersion>), RegistryError> {
    let mut pending: Vec<_> = named.iter().map(|name| qualify(DEFAULT_CONTEXT, name)).collect();
    let (mut subjects, mut schemas) = (BTreeSet::new(), Vec::new());
    while let Some(subject) = pending.pop() {
        if subjects.insert(subject.clone()) {
            let mut versions = client.all_versions(Some(&subject)).await?;
            versions.retain(|version| version.subject == subject);
            pending.extend(versions.iter().flat_map(targets).map(|(subject, _)| subject));
            schemas.append(&mut versions);
        }
    }
    schemas.sort_by(|a, b| (&a.subject, a.version).cmp(&(&b.subject, b.version)));
    Ok((subjects, schemas))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn references_come_first_and_cycles_end() {
        let version = |subject: &str, targets: &[&str]| {
            let reference = |to: &&str| json!({ "name": to, "subject": to, "version": 1 });
            let references = Value::from_iter(targets.iter().map(reference));
            json!({ "subject": subject, "version": 1, "id": 1, "schema": "", "references": references })
        };
        let schemas = [
            version(":.x:a", &["b"]),
            version(":.x:b", &[]),
            version("a", &["c", "b", "elsewhere"]),
            version("b", &["a"]),
            version("c", &["b"]),
        ];
        let archive = json!({ "format": "ottla-schemas/1", "settings": {}, "schemas": schemas });
        let archive: Archive = serde_json::from_value(archive).unwrap();
        let order: Vec<_> = archive.in_dependency_order().iter().map(|v| &*v.subject).collect();
        assert_eq!(order, [":.x:b", ":.x:a", "b", "c", "a"]);
    }
}
