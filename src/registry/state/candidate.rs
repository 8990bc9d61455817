//! A schema from a request, and the search for stored versions that equal it.
//!
//! Equal texts are found through their digests. A stored text with a weaker [`Form`] than the
//! request's, such as a mirrored one, is parsed once and compared in the request's form.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
};

use ottla_schema::{
    format::{Format, Schema, limits},
    quoted,
};
use serde::{Deserialize, Serialize, de::IgnoredAny};
use uuid::Uuid;

use super::{
    Config, Contract, Digest, LATEST, Matching, Metadata, Reference, RuleSet, State, StoredSchema,
    Version, context_of,
    guid::confluent_guid,
    record::or_default,
    references::too_many_references,
    schema::{Form, Respelled},
};
use crate::error::{ApiError, code};

/// The name or the subject of a reference.
const REFERENCE_NAME_BYTES: usize = 1_024;

/// The body of a request that registers, looks up or checks a schema.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SchemaRequest {
    /// Without it, the request gives the latest version's schema new metadata or rules.
    pub schema: Option<String>,
    /// `AVRO` if absent.
    pub schema_type: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub references: Vec<Reference>,
    pub metadata: Option<Box<Metadata>>,
    pub rule_set: Option<Box<RuleSet>>,
    /// For IMPORT mode. A negative ID counts as absent.
    #[serde(deserialize_with = "quoted::deserialize")]
    pub id: Option<i32>,
    /// Without an ID, -1 requires the schema to be the latest version. Any other number below 1
    /// counts as absent.
    #[serde(deserialize_with = "quoted::deserialize")]
    pub version: Option<i32>,
}

impl SchemaRequest {
    #[must_use]
    pub fn new(format: Format, text: &str) -> Self {
        let (schema, schema_type) = (Some(text.to_owned()), Some(format.name().to_owned()));
        Self { schema, schema_type, ..Self::default() }
    }

    fn contract(&self) -> Contract {
        Contract { metadata: self.metadata.clone(), rule_set: self.rule_set.clone() }
    }

    /// Checks the sizes, before anything is resolved or parsed.
    pub(crate) fn check(&self) -> Result<(), ApiError> {
        let (bytes, limit) = (self.schema.as_ref().map_or(0, String::len), limits::SCHEMA_BYTES);
        if bytes > limit {
            return Err(ApiError::new(
                code::SCHEMA_TOO_LARGE,
                format!("The schema has {bytes} bytes; the limit is {limit}. Use references."),
            ));
        }
        if self.references.len() > limits::REFERENCES {
            return Err(too_many_references());
        }
        let mut names = BTreeSet::new();
        for Reference { name, subject, .. } in &self.references {
            if name.len().max(subject.len()) > REFERENCE_NAME_BYTES {
                return Err(ApiError::invalid_schema(format!(
                    "a reference's name and subject may have at most {REFERENCE_NAME_BYTES} bytes"
                )));
            }
            if !names.insert(name) {
                return Err(ApiError::invalid_schema(format!(
                    "reference {name:?} is listed twice"
                )));
            }
        }
        self.contract().check_size()
    }
}

/// A parsed request.
#[derive(Debug)]
pub(crate) struct Candidate<'a> {
    pub(super) subject: &'a str,
    pub(super) id: Option<i32>,
    pub(super) version: Option<i32>,
    /// Whether an equal version counts only if it is the latest.
    must_be_latest: bool,
    /// Only a text that is already stored, or being imported, may fail to parse.
    pub(super) parsed: Result<Schema, ApiError>,
    /// The config that applies to the subject.
    pub(super) config: Config,
    /// The GUID that Confluent would give it.
    pub(super) guid: Uuid,
    /// What a registration would store. Its contract includes inherited and configured parts.
    pub(super) schema: Arc<StoredSchema>,
    /// The contract as the request has it.
    pub(super) requested: Contract,
    /// The digest of the text as the request has it, unless the request normalizes.
    verbatim: Option<Digest>,
    pub(crate) matching: Matching,
}

impl Candidate<'_> {
    /// Applies the rules from which existing and imported schemas are exempt.
    pub(crate) fn check_new(&self) -> Result<(), ApiError> {
        self.schema.contract.check_rules(self.config.validate_rules)?;
        match &self.parsed {
            Ok(parsed) if self.config.validate_new_schemas != Some(false) => {
                parsed.check_new().map_err(|error| {
                    let remedy = "the config validateNewSchemas=false accepts such a schema";
                    ApiError::invalid_schema(format!("{error} ({remedy})"))
                })
            }
            _ => Ok(()),
        }
    }
}

/// The format, the text and the references of a request.
pub(super) struct Source<'a> {
    pub(super) format: Format,
    pub(super) text: &'a str,
    pub(super) references: Vec<Reference>,
}

/// Whether another registry may have accepted a text that Ottla cannot parse. It keeps a damaged
/// file from being imported.
fn looks_whole(format: Format, text: &str) -> bool {
    match format {
        Format::Avro | Format::Json => serde_json::from_str::<IgnoredAny>(text).is_ok(),
        Format::Protobuf => text.trim_end().ends_with(['}', ';']),
    }
}

impl State {
    pub(super) fn source<'a>(
        &'a self,
        subject: &str,
        request: &'a SchemaRequest,
    ) -> Result<Source<'a>, ApiError> {
        let Some(text) = request.schema.as_deref().filter(|text| !text.is_empty()) else {
            let latest = self.latest(subject).filter(|_| !request.contract().is_absent());
            let latest = latest.ok_or_else(|| ApiError::invalid_schema("\"schema\" is empty"))?;
            let StoredSchema { format, text, references, .. } = &*latest.schema;
            return Ok(Source { format: *format, text, references: references.clone() });
        };
        let format = match request.schema_type.as_deref() {
            None | Some("") => Format::Avro,
            Some(name) => name.parse().map_err(ApiError::invalid_schema)?,
        };
        let mut references = request.references.clone();
        for reference in &mut references {
            reference.version = self.target(subject, reference)?.version;
        }
        Ok(Source { format, text, references })
    }

    /// Parses a request, which may take long.
    pub(crate) fn candidate<'a>(
        &self,
        subject: &'a str,
        request: &SchemaRequest,
        normalize: bool,
    ) -> Result<Candidate<'a>, ApiError> {
        request.check()?;
        let is_importing = self.mode(subject) == super::Mode::Import;
        // Some clients send 0 for "none".
        let id = request.id.filter(|id| *id > 0 || (*id == 0 && is_importing));
        let (config, requested) = (self.config(subject), request.contract());
        let Source { format, text: sent, mut references } = self.source(subject, request)?;
        let mut parsed = self.parse_text(subject, format, sent, &references);
        // A Java serializer that asks for normalization does not count map entries in its indexes.
        if normalize
            && id.is_none()
            && let Ok(schema) = &parsed
            && let Some(text) = schema.with_map_shorthand().map_err(ApiError::invalid_schema)?
        {
            parsed = self.parse_text(subject, format, &text, &references);
        }
        let as_sent = Digest::of_content(subject, format, sent, &references);
        // An imported text is the one from which its registry computed the GUID.
        let imported_guid = id.map(|_| confluent_guid(sent, &references, &requested));

        // An import keeps its text and contract, whatever the config is.
        let normalize = normalize || (id.is_none() && config.normalize == Some(true));
        let verbatim = (!normalize).then_some(as_sent);
        let (form, text): (_, Arc<str>) = match &parsed {
            Ok(parsed) if normalize => {
                references.sort();
                (Form::Normalized, parsed.normalized().map_err(ApiError::invalid_schema)?.into())
            }
            Ok(parsed) => (Form::Canonical, parsed.canonical().into()),
            Err(error) => {
                let is_imported = is_importing && id.is_some() && looks_whole(format, sent);
                if !is_imported && self.ids_with_content(subject, as_sent).is_empty() {
                    return Err(error.clone());
                }
                (Form::Foreign, sent.into())
            }
        };
        let contract = if id.is_some() {
            Contract::merge(&[&requested])
        } else {
            let latest = self.latest(subject).map(|latest| &latest.schema.contract);
            let own = requested.inheriting(latest.unwrap_or(&Contract::default()));
            Contract::merge(&[&config.defaults(), &own, &config.overrides()])
        };
        let content = Digest::of_content(subject, format, &text, &references);
        let guid = imported_guid.unwrap_or_else(|| confluent_guid(&text, &references, &contract));
        let (respelled, lookup, former_guid) = (OnceLock::new(), OnceLock::new(), None);
        let mut schema = StoredSchema {
            format,
            text,
            references,
            contract,
            content,
            form,
            former_guid,
            respelled,
            lookup,
        };
        schema.former_guid =
            Some(self.identity(subject, &schema, if id.is_some() { as_sent } else { content }));
        Ok(Candidate {
            subject,
            id,
            version: request.version.filter(|version| *version > 0),
            must_be_latest: id.is_none() && request.version == Some(LATEST),
            parsed,
            config,
            guid,
            schema: schema.into(),
            requested,
            verbatim,
            matching: Matching::Exact,
        })
    }

    /// The content digest of a version in at least this form. `None` if it does not parse.
    pub(super) fn content_in(&self, version: &Version, form: Form) -> Option<Digest> {
        let schema = &version.schema;
        if schema.form as u8 >= form as u8 {
            return Some(schema.content);
        }
        if schema.respelled.get().is_none() {
            let parsed = self.parse(version).ok()?;
            let digest = |text: &str, references: &[Reference]| {
                Digest::of_content(&version.subject, schema.format, text, references)
            };
            let mut sorted = schema.references.clone();
            sorted.sort();
            let canonical = digest(parsed.canonical(), &schema.references);
            let normalized = parsed.normalized().map_or(canonical, |text| digest(&text, &sorted));
            schema.respelled.get_or_init(|| Respelled { canonical, normalized });
        }
        let Respelled { canonical, normalized } = *schema.respelled.get()?;
        Some(if form == Form::Normalized { normalized } else { canonical })
    }

    pub(super) fn has_content(&self, version: &Version, wanted: &StoredSchema) -> bool {
        version.schema.format == wanted.format
            && version.schema.references.len() == wanted.references.len()
            && self.content_in(version, wanted.form) == Some(wanted.content)
    }

    fn ids_with_content(&self, subject: &str, content: Digest) -> Vec<i32> {
        let Some(context) = self.context(context_of(subject)) else { return Vec::new() };
        let ids = context.contents.range((content, i32::MIN)..=(content, i32::MAX));
        ids.map(|((_, id), _)| *id).collect()
    }

    /// The subject's versions with the candidate's text and references, newest first.
    fn same_content(&self, candidate: &Candidate<'_>) -> Vec<&Version> {
        let Candidate { subject, schema, .. } = candidate;
        let mut found = Vec::new();
        for id in self.ids_with_content(subject, schema.content) {
            found.extend(self.uses_under(subject, id, false));
            found.extend(self.uses_under(subject, id, true));
        }
        let counts = self.subjects.get(*subject).map(|subject| subject.forms).unwrap_or_default();
        if counts[..schema.form as usize].iter().any(|count| *count > 0) {
            let versions = self.versions(subject).map(|version| &**version);
            found.extend(versions.filter(|version| self.has_content(version, schema)));
        }
        found.sort_by_key(|version| std::cmp::Reverse(version.version));
        found
    }

    /// The subject's version that equals the candidate. A request without metadata and rules also
    /// matches a version that has them, because serializers know only the text.
    fn best_match(
        &self,
        candidate: &Candidate<'_>,
        is_eligible: impl Fn(&Version) -> bool,
    ) -> Option<&Version> {
        let requested = Contract::merge(&[&candidate.requested]);
        let rank = |version: &Version| match &version.schema.contract {
            contract if *contract == candidate.schema.contract => Some(0),
            contract if *contract == requested => Some(1),
            _ => (candidate.requested.is_absent() && candidate.id.is_none()).then_some(2),
        };
        [Self::same_content, Self::equivalents].into_iter().find_map(|search| {
            let eligible = search(self, candidate).into_iter().filter(|found| is_eligible(found));
            let ranked = eligible.filter_map(|found| Some(((found.deleted, rank(found)?), found)));
            ranked.min_by_key(|(rank, _)| *rank).map(|(_, found)| found)
        })
    }

    /// The result of a lookup. Soft-deleted versions count with `deleted`.
    pub(crate) fn look_up(&self, candidate: &Candidate<'_>, deleted: bool) -> Option<&Version> {
        self.best_match(candidate, |version| deleted || !version.deleted)
    }

    /// The live version that makes a registration unnecessary.
    pub(crate) fn registered(&self, candidate: &Candidate<'_>) -> Option<&Version> {
        self.best_match(candidate, |found| {
            !found.deleted
                && (!candidate.must_be_latest || self.latest(candidate.subject) == Some(found))
                && candidate.id.is_none_or(|id| id == found.id)
                && candidate.version.is_none_or(|version| version == found.version)
        })
    }

    /// A version in the candidate's context whose ID the candidate shares.
    pub(super) fn twin(&self, candidate: &Candidate<'_>) -> Option<&Version> {
        let Candidate { subject, schema, verbatim, .. } = candidate;
        let contents = [Some(schema.content), *verbatim].into_iter().flatten();
        let ids = contents.flat_map(|content| self.ids_with_content(subject, content));
        let elsewhere = ids.filter_map(|id| self.schema(context_of(subject), id));
        let mut twins = self.same_content(candidate).into_iter().chain(elsewhere);
        twins.find(|twin| twin.schema.contract == schema.contract)
    }
}
