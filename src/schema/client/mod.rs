//! A client of the Schema Registry's REST API, for the command line and for converters.
//!
//! It uses only routes that Confluent documents, so it also works with Confluent's server.

mod archive;
mod guid;
mod import;
mod transport;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use ottla_client::{ClientSecurity, SettingsError};
use ottla_service::rest::escape;
use reqwest::{Method, Url};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

pub use archive::Archive;
pub use import::{Import, ImportSummary};
use transport::Transport;
pub use transport::{Http, RegistryError};

use crate::{
    error::code,
    format::{Dependency, Format, Schema, limits},
    subject::{Reference, context_of, qualify},
};

/// The `subjectPrefix` that matches the subjects of all contexts.
const ALL_SUBJECTS: &str = ":*:";
/// The versions in one page of a list. Confluent's server returns at most 1,000 by default.
const PAGE: usize = 500;

/// The settings of a subject, a context or the registry, as `GET /config` returns them.
pub type Config = Map<String, Value>;

/// A schema with its references and its data contract.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Definition {
    #[serde(default, deserialize_with = "null_as_default")]
    pub schema_type: Format,
    pub schema: String,
    #[serde(default, deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<Value>,
}

/// A registry may send null instead of omitting an optional field.
fn null_as_default<'de, D: serde::Deserializer<'de>, T: Default + Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Option::<T>::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// One version of a subject.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SubjectVersion {
    pub subject: String,
    pub version: i32,
    pub id: i32,
    #[serde(default)]
    pub deleted: bool,
    #[serde(flatten)]
    pub definition: Definition,
}

/// A version number, or the latest version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionName {
    Latest,
    Number(i32),
}

impl fmt::Display for VersionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("latest"),
            Self::Number(number) => number.fmt(f),
        }
    }
}

/// The result of a compatibility check.
#[derive(Debug, Serialize, Deserialize)]
pub struct Verdict {
    pub is_compatible: bool,
    #[serde(default)]
    pub messages: Vec<String>,
}

#[derive(Deserialize)]
struct Id {
    id: i32,
}

#[derive(Deserialize)]
struct Mode {
    mode: String,
}

/// A client of one registry.
#[derive(Debug)]
pub struct RegistryClient(Transport);

/// A subject or a scope as a segment of a path.
fn segment(subject: &str) -> String {
    match subject {
        // A URL would treat these as relative paths.
        "." | ".." => escape(format!(":.:{subject}")),
        _ => escape(subject),
    }
}

fn subject_path(subject: &str, rest: fmt::Arguments<'_>) -> String {
    format!("/subjects/{}{rest}", segment(subject))
}

/// The path of a setting. The empty scope is the whole registry.
fn setting_path(setting: &str, scope: &str) -> String {
    if scope.is_empty() { format!("/{setting}") } else { format!("/{setting}/{}", segment(scope)) }
}

/// Turns one of the given error codes into `None`.
fn unless<T>(result: Result<T, RegistryError>, codes: &[u32]) -> Result<Option<T>, RegistryError> {
    match result {
        Err(error) if error.code().is_some_and(|code| codes.contains(&code)) => Ok(None),
        other => other.map(Some),
    }
}

impl RegistryClient {
    /// `urls` are nodes of one registry. `timeout` bounds each request with its retries.
    pub fn new(
        urls: &[Url],
        security: &ClientSecurity,
        timeout: Duration,
    ) -> Result<Self, SettingsError> {
        Transport::new(urls, security, timeout).map(Self)
    }

    /// Like [`new`](Self::new), for a caller that opens and authenticates connections itself.
    #[must_use]
    pub fn with_http(nodes: Vec<(Url, Arc<dyn Http>)>, timeout: Duration) -> Self {
        Self(Transport::with_http(nodes, timeout))
    }

    /// The subjects that start with `prefix`, or those of all contexts.
    pub async fn subjects(
        &self,
        prefix: Option<&str>,
        deleted: bool,
    ) -> Result<Vec<String>, RegistryError> {
        let prefix = escape(prefix.unwrap_or(ALL_SUBJECTS));
        self.0.get(&format!("/subjects?subjectPrefix={prefix}&deleted={deleted}")).await
    }

    /// The latest version of each subject that starts with `prefix`.
    pub async fn latest_versions(
        &self,
        prefix: Option<&str>,
    ) -> Result<Vec<SubjectVersion>, RegistryError> {
        self.list(prefix, "latestOnly=true").await
    }

    /// Every version of the subjects that start with `prefix`, with the soft-deleted ones.
    pub(crate) async fn all_versions(
        &self,
        prefix: Option<&str>,
    ) -> Result<Vec<SubjectVersion>, RegistryError> {
        // Older servers do not mark deleted versions, so the live ones are listed separately.
        let mut found = BTreeMap::new();
        for (query, deleted) in [("deleted=true", true), ("deleted=false", false)] {
            for version in self.list(prefix, query).await? {
                let key = (version.subject.clone(), version.version);
                found.insert(key, SubjectVersion { deleted, ..version });
            }
        }
        Ok(found.into_values().collect())
    }

    async fn list(
        &self,
        prefix: Option<&str>,
        query: &str,
    ) -> Result<Vec<SubjectVersion>, RegistryError> {
        let prefix = escape(prefix.unwrap_or(ALL_SUBJECTS));
        let mut all = Vec::new();
        loop {
            let page = format!("offset={}&limit={PAGE}", all.len());
            let path = format!("/schemas?subjectPrefix={prefix}&{query}&{page}");
            let mut page: Vec<SubjectVersion> = self.0.get(&path).await?;
            // A server that ignores the offset would repeat its first page.
            let is_repeated = !all.is_empty() && page.first() == all.first();
            if is_repeated {
                return Err(self.0.unexpected());
            }
            let is_last = page.len() != PAGE;
            all.append(&mut page);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// The version numbers of a subject.
    pub async fn versions(&self, subject: &str, deleted: bool) -> Result<Vec<i32>, RegistryError> {
        self.0.get(&subject_path(subject, format_args!("/versions?deleted={deleted}"))).await
    }

    /// With `deleted`, a soft-deleted version is found too.
    pub async fn version(
        &self,
        subject: &str,
        version: VersionName,
        deleted: bool,
    ) -> Result<SubjectVersion, RegistryError> {
        let path = subject_path(subject, format_args!("/versions/{version}?deleted={deleted}"));
        self.0.get(&path).await
    }

    pub async fn schema(&self, context: &str, id: i32) -> Result<Definition, RegistryError> {
        self.0.get(&format!("/schemas/ids/{id}?subject={}", escape(qualify(context, "")))).await
    }

    /// The subjects that have a schema, even as a soft-deleted version.
    pub async fn subjects_of(&self, id: i32) -> Result<Vec<String>, RegistryError> {
        self.0.get(&format!("/schemas/ids/{id}/subjects?deleted=true")).await
    }

    /// Returns the schema's ID.
    pub async fn register(
        &self,
        subject: &str,
        definition: &Definition,
        normalize: bool,
    ) -> Result<i32, RegistryError> {
        let path = subject_path(subject, format_args!("/versions?normalize={normalize}"));
        Ok(self.0.send::<Id>(Method::POST, &path, Some(json!(definition))).await?.id)
    }

    /// The version of `subject` that has the schema.
    pub async fn look_up(
        &self,
        subject: &str,
        definition: &Definition,
        normalize: bool,
    ) -> Result<SubjectVersion, RegistryError> {
        let path = subject_path(subject, format_args!("?normalize={normalize}"));
        self.0.send(Method::POST, &path, Some(json!(definition))).await
    }

    /// Checks a schema against one version, or against those that the subject's level selects.
    pub async fn check(
        &self,
        subject: &str,
        version: Option<VersionName>,
        definition: &Definition,
        normalize: bool,
    ) -> Result<Verdict, RegistryError> {
        let version = version.map(|version| format!("/{version}")).unwrap_or_default();
        let rest = format!("/versions{version}?verbose=true&normalize={normalize}");
        let path = format!("/compatibility/subjects/{}{rest}", segment(subject));
        self.0.send(Method::POST, &path, Some(json!(definition))).await
    }

    /// Deletes a version or a whole subject. It is no error if that is soft-deleted already.
    pub async fn delete(
        &self,
        subject: &str,
        version: Option<i32>,
        permanent: bool,
    ) -> Result<(), RegistryError> {
        let version = version.map(|version| format!("/versions/{version}")).unwrap_or_default();
        let path = subject_path(subject, format_args!("{version}"));
        let soft = self.0.change(Method::DELETE, &path, None).await;
        unless(soft, &[code::SUBJECT_SOFT_DELETED, code::VERSION_SOFT_DELETED])?;
        if permanent {
            let hard = self.0.change(Method::DELETE, &format!("{path}?permanent=true"), None).await;
            // An attempt whose response was lost may have deleted it.
            unless(hard, &[code::SUBJECT_NOT_FOUND, code::VERSION_NOT_FOUND])?;
        }
        Ok(())
    }

    /// The config that is set for exactly this scope.
    pub async fn config(&self, scope: &str) -> Result<Option<Config>, RegistryError> {
        let config = self.0.get(&setting_path("config", scope)).await;
        unless(config, &[code::CONFIG_NOT_FOUND, code::SUBJECT_NOT_FOUND])
    }

    /// Changes the settings that `config` has. `None` deletes the scope's config.
    pub async fn set_config(
        &self,
        scope: &str,
        config: Option<Config>,
    ) -> Result<(), RegistryError> {
        let body = config.map(|mut config| {
            let level = config.remove("compatibilityLevel");
            config.extend(level.map(|level| ("compatibility".to_owned(), level)));
            Value::Object(config)
        });
        self.set(&setting_path("config", scope), body).await
    }

    async fn mode(&self, scope: &str) -> Result<Option<String>, RegistryError> {
        let mode = self.0.get::<Mode>(&setting_path("mode", scope)).await;
        Ok(unless(mode, &[code::MODE_NOT_FOUND, code::SUBJECT_NOT_FOUND])?.map(|body| body.mode))
    }

    async fn set_mode(&self, scope: &str, mode: Option<&str>) -> Result<(), RegistryError> {
        let path = format!("{}?force=true", setting_path("mode", scope));
        self.set(&path, mode.map(|mode| json!({ "mode": mode }))).await
    }

    async fn set(&self, path: &str, body: Option<Value>) -> Result<(), RegistryError> {
        if body.is_some() {
            return self.0.change(Method::PUT, path, body).await;
        }
        let absent = [code::SUBJECT_NOT_FOUND, code::CONFIG_NOT_FOUND, code::MODE_NOT_FOUND];
        unless(self.0.change(Method::DELETE, path, None).await, &absent).map(drop)
    }

    /// Fetches the references of a schema in `context`, and parses it.
    pub async fn parse(
        &self,
        context: &str,
        definition: &Definition,
    ) -> Result<Schema, RegistryError> {
        let dependencies = self.dependencies(context, definition).await?;
        Ok(Schema::parse(definition.schema_type, &definition.schema, &dependencies)?)
    }

    /// Fetches the direct and indirect references of a schema in `context`.
    pub async fn dependencies(
        &self,
        context: &str,
        definition: &Definition,
    ) -> Result<Vec<Dependency>, RegistryError> {
        enum Step {
            Enter(Reference),
            Leave(Dependency),
        }
        let qualified = |context: &str, reference: &Reference| Reference {
            subject: qualify(context, &reference.subject),
            ..reference.clone()
        };
        let direct: Vec<_> = definition.references.iter().map(|r| qualified(context, r)).collect();
        let mut steps: Vec<_> = direct.iter().rev().cloned().map(Step::Enter).collect();
        let (mut entered, mut dependencies) = (BTreeSet::new(), Vec::new());
        // Beyond the limit, parsing reports the error.
        while let Some(step) = steps.pop() {
            match step {
                Step::Leave(dependency) => dependencies.push(dependency),
                Step::Enter(reference)
                    if entered.len() <= limits::REFERENCES
                        && entered.insert(reference.name.clone()) =>
                {
                    // As in the server, a direct reference wins over an indirect one of its name.
                    let Reference { name, subject, version } =
                        direct.iter().find(|own| own.name == reference.name).unwrap_or(&reference);
                    let found = self.version(subject, VersionName::Number(*version), true).await?;
                    let Definition { schema, references, .. } = found.definition;
                    let (name, text) = (name.as_str().into(), schema.into());
                    steps.push(Step::Leave(Dependency { name, text }));
                    let nested = references.iter().map(|r| qualified(context_of(subject), r));
                    steps.extend(nested.rev().map(Step::Enter));
                }
                Step::Enter(_) => {}
            }
        }
        Ok(dependencies)
    }
}

#[cfg(test)]
mod tests {
    use super::Definition;

    #[test]
    fn a_null_field_equals_an_absent_one() {
        let parse = |text: &str| serde_json::from_str::<Definition>(text).unwrap();
        let nulls = r#"{"schema":"{}","schemaType":null,"references":null,"metadata":null}"#;
        assert_eq!(parse(nulls), parse(r#"{"schema":"{}"}"#));
    }
}
