//! The second pass over a batch: checks each record against a snapshot of the registry. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ottla_core::{
    protocol::batch::{Batch, HeaderSlices, RecordContents, RecordError, RecordLimits},
    service::{
        Rejection, SubjectStrategy, ValidationError, ValidationLevel, ValidationRule,
        ValidationRules,
    },
};
use ottla_schema::{
    format::{PayloadError, Schema, with_large_stack},
    wire::{Frame, FrameError, Part, SchemaId},
};
use tokio::time::Instant;

use super::{
    rule_of,
    survey::{SCHEMAS_PER_BATCH, SchemaUse},
};
use crate::state::{State, Version, context_of, qualify};

/// The records that one verdict names. The pass stops there.
pub(super) const REJECTIONS_MAX: usize = 100;
/// The length of a reason, which may quote a payload.
const REASON_MAX_BYTES: usize = 512;
/// The largest payload that is checked. The work for a payload is bounded by its size.
pub(super) const PAYLOAD_MAX_BYTES: usize = 16 << 20;
/// How long one batch may occupy a thread. Each payload has a bound of its own.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// The records of a batch that failed.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    rejections: Vec<Rejection>,
    /// Whether a newer state could change the verdict.
    pub(super) may_be_stale: bool,
}

impl Verdict {
    pub(super) fn into_result(self) -> Result<(), ValidationError> {
        if self.rejections.is_empty() {
            Ok(())
        } else {
            Err(ValidationError::Rejected(self.rejections))
        }
    }

    fn reject(&mut self, index: i32, part: Part, fault: &Fault) {
        self.may_be_stale |= matches!(fault, Fault::NotInSubject { .. } | Fault::UnknownId(_));
        let mut reason = format!("invalid {part}: {fault}");
        reason.truncate(reason.floor_char_boundary(REASON_MAX_BYTES));
        self.rejections.push(Rejection { index, reason });
    }
}

/// What is wrong with a key or a value.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error(transparent)]
    NoId(#[from] FrameError),
    #[error("it has different {} headers, and clients disagree on which counts; send one", .0.header_name())]
    Ambiguous(Part),
    #[error(
        "schema {id} is not registered under subject {subject}; register it there, or check the subject name strategy"
    )]
    NotInSubject { id: SchemaId, subject: String },
    #[error("schema {0} does not exist; register it in this cluster's Schema Registry")]
    UnknownId(SchemaId),
    #[error("schema {0} has no record name for this data; use TopicNameStrategy")]
    Unnamed(SchemaId),
    #[error("schema {id} cannot be used: {cause}")]
    Unusable { id: SchemaId, cause: String },
    #[error("it does not match schema {id}: {cause}")]
    Mismatch { id: SchemaId, cause: String },
    #[error("the batch uses more than {SCHEMAS_PER_BATCH} schemas; send smaller batches")]
    TooManySchemas,
    #[error("it exceeds the {PAYLOAD_MAX_BYTES} bytes that can be checked; validate only the ID")]
    TooLarge,
    #[error("validating the batch took more than {TIME_LIMIT:?}; send smaller batches")]
    TooSlow,
}

/// The schema that every client reads a key or value with.
#[inline]
pub(super) fn frame<'a>(
    part: Part,
    headers: &HeaderSlices<'a>,
    bytes: &'a [u8],
) -> Result<Frame<'a>, Fault> {
    if part.is_ambiguous(headers.clone()) {
        return Err(Fault::Ambiguous(part));
    }
    Ok(Frame::read(part.header(headers.clone()), bytes)?)
}

/// Names and looks up the subjects of one topic.
pub(super) struct Subjects<'a> {
    pub(super) state: &'a State,
    pub(super) topic: &'a str,
    pub(super) context: &'a str,
}

impl<'a> Subjects<'a> {
    /// The subject under `TopicNameStrategy`.
    pub(super) fn of_topic(&self, part: Part) -> String {
        self.resolve(&format!("{}-{part}", self.topic))
    }

    fn resolve(&self, name: &str) -> String {
        self.state.resolve_alias(&qualify(self.context, name)).into_owned()
    }

    pub(super) fn check(&self, subject: &str, id: SchemaId) -> Result<(), Fault> {
        if self.state.named_under(subject, id).is_some() {
            return Ok(());
        }
        Err(Fault::NotInSubject { id, subject: subject.to_owned() })
    }

    /// The schema to parse for an ID, unless the ID is already known to fail.
    pub(super) fn candidate(
        &self,
        used: SchemaUse,
        rules: &ValidationRules,
    ) -> Option<&'a Version> {
        if rule_of(rules, used.part)?.strategy != SubjectStrategy::TopicName {
            return self.state.versions_named(self.context, used.id).next();
        }
        // An alias may lead to another context, which has IDs of its own.
        self.state.named_under(&self.of_topic(used.part), used.id)
    }
}

/// Everything that the pass needs, owned so that it can move to another thread.
pub(super) struct RecordCheck {
    pub(super) state: Arc<State>,
    pub(super) topic: String,
    pub(super) rules: ValidationRules,
    pub(super) surveyed: BTreeSet<SchemaUse>,
    /// The schemas of [`Subjects::candidate`], or why they do not parse.
    pub(super) schemas: BTreeMap<SchemaUse, Result<Arc<Schema>, String>>,
}

/// The uses, each with its record name if the strategy has one, whose subject has been checked.
type Registered = BTreeSet<(SchemaUse, Option<String>)>;

impl RecordCheck {
    pub(super) fn run(&self, batch: &Batch) -> Result<Verdict, RecordError> {
        let (mut verdict, mut registered) = (Verdict::default(), Registered::new());
        let (deadline, mut is_stopped) = (Instant::now() + TIME_LIMIT, false);
        let visit = |record: RecordContents<'_>, headers: HeaderSlices<'_>| {
            if is_stopped {
                return;
            }
            for (part, bytes) in [(Part::Key, record.key), (Part::Value, record.value)] {
                let (Some(rule), Some(bytes)) = (rule_of(&self.rules, part), bytes) else {
                    continue;
                };
                is_stopped = Instant::now() > deadline;
                let outcome = if is_stopped {
                    Err(Fault::TooSlow)
                } else {
                    frame(part, &headers, bytes)
                        .and_then(|it| self.check(part, rule, it, &mut registered))
                };
                if let Err(fault) = outcome {
                    verdict.reject(record.index, part, &fault);
                    is_stopped |= verdict.rejections.len() == REJECTIONS_MAX;
                    break;
                }
            }
        };
        with_large_stack(|| batch.visit_contents(RecordLimits::default(), visit))?;
        Ok(verdict)
    }

    fn check(
        &self,
        part: Part,
        rule: ValidationRule,
        frame: Frame<'_>,
        registered: &mut Registered,
    ) -> Result<(), Fault> {
        let id = frame.id;
        let mismatch = |error: PayloadError| Fault::Mismatch { id, cause: error.message };
        let used = SchemaUse { part, id };
        if !self.surveyed.contains(&used) {
            return Err(Fault::TooManySchemas);
        }
        let record_name = match rule.strategy {
            SubjectStrategy::TopicName => None,
            _ => {
                let schema = self.schema(used)?;
                let payload = frame.payload(schema.format()).map_err(mismatch)?;
                Some(schema.record_name(&payload).ok_or(Fault::Unnamed(id))?)
            }
        };
        let entry = (used, record_name);
        if !registered.contains(&entry) {
            self.check_subject(used, rule.strategy, entry.1.as_deref())?;
            registered.insert(entry);
        }
        if rule.level == ValidationLevel::Payload {
            let schema = self.schema(used)?;
            let payload = frame.payload(schema.format()).map_err(mismatch)?;
            if payload.len() > PAYLOAD_MAX_BYTES {
                return Err(Fault::TooLarge);
            }
            schema.validate(&payload).map_err(mismatch)?;
        }
        Ok(())
    }

    fn check_subject(
        &self,
        used: SchemaUse,
        strategy: SubjectStrategy,
        record_name: Option<&str>,
    ) -> Result<(), Fault> {
        let subjects =
            Subjects { state: &self.state, topic: &self.topic, context: &self.rules.context };
        let subject = match (strategy, record_name) {
            (SubjectStrategy::RecordName, Some(name)) => subjects.resolve(name),
            (SubjectStrategy::TopicRecordName, Some(name)) => {
                subjects.resolve(&format!("{}-{name}", self.topic))
            }
            _ => return subjects.check(&subjects.of_topic(used.part), used.id),
        };
        // The record name came from this context's schema, so it must not select another context.
        if context_of(&subject) != context_of(&qualify(subjects.context, subjects.topic)) {
            return Err(Fault::NotInSubject { id: used.id, subject });
        }
        subjects.check(&subject, used.id)
    }

    fn schema(&self, used: SchemaUse) -> Result<&Schema, Fault> {
        let parsed = self.schemas.get(&used).ok_or(Fault::UnknownId(used.id))?;
        parsed.as_deref().map_err(|cause| Fault::Unusable { id: used.id, cause: cause.clone() })
    }
}
