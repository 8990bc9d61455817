//! Decides registrations and imports: the version number, the ID and the records.

use std::sync::Arc;

use ottla_schema::format::limits;
use uuid::Uuid;

use super::{
    DEFAULT_CONTEXT, Digest, Mode, SchemaRequest, State, StoredSchema, Version,
    candidate::Candidate,
    command::{Change, Outcome},
    context_of,
    names::check_subject,
    origin::Skip,
    record::{SchemaValue, context_entry},
};
use crate::error::{ApiError, code};

/// The value of a SCHEMA record, which must fit the topic's limit of 8 MiB for a batch.
const RECORD_BYTES: usize = 7 << 20;
/// Confluent's code in place of [`code::INCOMPATIBLE_SCHEMA`].
const CONFLUENT_INCOMPATIBLE_SCHEMA: u32 = 40901;

/// Where a new version goes.
struct Placement<'a> {
    version: i32,
    id: i32,
    /// A version that already has the ID.
    twin: Option<&'a Version>,
    /// The skip that led to the ID.
    skip: Option<Skip>,
}

impl State {
    pub(super) fn register(
        &self,
        subject: &str,
        request: &SchemaRequest,
        normalize: bool,
        now_ms: i64,
    ) -> Result<Change, ApiError> {
        let candidate = self.candidate(subject, request, normalize)?;
        if let Some(existing) = self.registered(&candidate) {
            let outcome = Outcome::Registered(SchemaValue::of(existing).into());
            return Ok(Change { entries: Vec::new(), outcome });
        }
        check_subject(subject)?;
        self.check_writable(subject)?;
        candidate.schema.contract.check_size()?;
        let Placement { version, id, twin, skip } = match (self.mode(subject), candidate.id) {
            (Mode::Import, Some(id)) => self.place_import(&candidate, id)?,
            (Mode::Import, None) => {
                return Err(ApiError::not_permitted(format!(
                    "Subject '{subject}' is in IMPORT mode; give an \"id\" or change the mode"
                )));
            }
            (_, Some(_)) => {
                return Err(ApiError::not_permitted(format!(
                    "Subject '{subject}' is not in IMPORT mode; omit the \"id\" or change the mode"
                )));
            }
            (_, None) => self.place_next(&candidate)?,
        };
        let schema = Arc::clone(twin.map_or(&candidate.schema, |twin| &twin.schema));
        let guid = twin.map_or_else(|| self.new_guid(&candidate), |twin| twin.guid);
        let (subject, timestamp_ms) = (subject.into(), Some(now_ms));
        let mut change = self.add(&Version {
            subject,
            version,
            id,
            guid,
            deleted: false,
            timestamp_ms,
            schema,
        })?;
        change.entries.extend(skip.as_ref().map(Skip::entry));
        Ok(change)
    }

    fn add(&self, version: &Version) -> Result<Change, ApiError> {
        let value = SchemaValue::of(version);
        let entry = value.entry();
        // A stored text must parse again, and its canonical form may be longer than the request's.
        if version.schema.text.len() > limits::SCHEMA_BYTES
            || self.resolved_bytes(version) > limits::RESOLVED_BYTES
            || entry.value.as_ref().is_some_and(|value| value.len() > RECORD_BYTES)
        {
            let message = "The schema is too large to store; split it and use references";
            return Err(ApiError::new(code::SCHEMA_TOO_LARGE, message));
        }
        let context = context_of(&version.subject);
        let is_listed = context == DEFAULT_CONTEXT
            || self.context(context).is_some_and(|context| context.is_declared);
        let entries = (!is_listed).then(|| context_entry(context)).into_iter().chain([entry]);
        Ok(Change { entries: entries.collect(), outcome: Outcome::Registered(value.into()) })
    }

    fn place_next(&self, candidate: &Candidate<'_>) -> Result<Placement<'_>, ApiError> {
        candidate.check_new()?;
        let subject = candidate.subject;
        for reference in &candidate.schema.references {
            if self.target(subject, reference)?.deleted {
                let cause =
                    format!("reference {:?} is deleted; use a live version", reference.name);
                return Err(ApiError::invalid_schema(cause));
            }
        }
        let version = self.next_version(subject)?;
        let required = [candidate.version, candidate.requested.required_version()];
        if let Some(required) = required.into_iter().flatten().find(|other| *other != version) {
            return Err(ApiError::invalid_schema(format!(
                "it requires version {required}, but the next version of '{subject}' is {version}"
            )));
        }
        let messages = self.incompatibilities(candidate, None);
        if !messages.is_empty() {
            let details = messages.join("; ");
            let code = match self.matches_confluent() {
                true => CONFLUENT_INCOMPATIBLE_SCHEMA,
                false => code::INCOMPATIBLE_SCHEMA,
            };
            return Err(ApiError::new(
                code,
                format!(
                    "The schema is incompatible with an earlier schema of subject '{subject}': \
                     {details}"
                ),
            ));
        }
        let (twin, context) = (self.twin(candidate), context_of(subject));
        let (skip, skipped) = self.due_skip(context).filter(|_| twin.is_none()).unzip();
        let id = match twin {
            Some(twin) => twin.id,
            None => self.next_id(context, skipped.unwrap_or(0))?,
        };
        Ok(Placement { version, id, twin, skip })
    }

    fn place_import(&self, candidate: &Candidate<'_>, id: i32) -> Result<Placement<'_>, ApiError> {
        let Candidate { subject, schema, .. } = candidate;
        let context = context_of(subject);
        let twin = self.schema(context, id);
        // Differs from Confluent: a permanent deletion does not free an ID for another schema.
        let is_free = match twin {
            Some(twin) => twin.schema.contract == schema.contract && self.has_content(twin, schema),
            None => self
                .retired(context, id)
                .is_none_or(|retired| retired == self.identity(subject, schema, schema.content)),
        };
        if !is_free {
            return Err(ApiError::not_permitted(format!(
                "ID {id} names or has named another schema; import into another context"
            )));
        }
        let version = candidate.version.map_or_else(|| self.next_version(subject), Ok)?;
        if let Some(other) = self.version(subject, version).filter(|other| other.id != id) {
            return Err(ApiError::not_permitted(format!(
                "Version {version} of subject '{subject}' has ID {}; delete it permanently first",
                other.id
            )));
        }
        Ok(Placement { version, id, twin, skip: None })
    }

    /// Identifies a schema of `subject` together with what its references mean.
    pub(super) fn identity(&self, subject: &str, schema: &StoredSchema, content: Digest) -> Uuid {
        let targets = schema.references.iter().filter_map(|used| self.target(subject, used).ok());
        content.identity(&schema.contract, &targets.map(|target| target.id).collect::<Vec<_>>())
    }

    fn retired(&self, context: &str, id: i32) -> Option<Uuid> {
        self.context(context)?.retired.get(&id).copied()
    }

    fn next_version(&self, subject: &str) -> Result<i32, ApiError> {
        let last = self.versions(subject).next_back().map_or(0, |last| last.version.max(0));
        last.checked_add(1).ok_or_else(|| {
            ApiError::not_permitted(format!(
                "Subject '{subject}' has no version numbers left; delete {last} permanently"
            ))
        })
    }

    fn next_id(&self, context: &str, skipped: i32) -> Result<i32, ApiError> {
        // One import of the highest ID must not block all other subjects of the context.
        let is_unused =
            |id: &i32| self.schema(context, *id).is_none() && self.retired(context, *id).is_none();
        let next = self.max_id(context).checked_add(skipped + 1);
        next.or_else(|| (1..i32::MAX).rev().find(is_unused)).ok_or_else(|| {
            ApiError::not_permitted(format!("Context '{context}' has no IDs left; use another"))
        })
    }
}
