//! Checks produced records against their schemas, for the broker.
//!
//! A first pass collects the schema IDs of a batch. In the common case they are few and all
//! registered under the topic's subjects, and that is the whole check. Otherwise a second pass, on
//! threads of its own, checks each record and names those that fail.
//!
//! Invariants:
//! - A record is rejected as unregistered only by the latest state, so a producer can use a schema
//!   as soon as any node has acknowledged it.
//! - An async worker parses no payload and decompresses a bounded amount.

mod check;
mod survey;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock},
};

use futures::future::BoxFuture;
use ottla_core::{
    base::Blocking,
    protocol::{
        batch::{Batch, RecordError, RecordLimits},
        compression::Compression,
        validate::INLINE_LZ4_BYTES,
    },
    service::{
        Candidate, RecordValidator, Rejection, SubjectStrategy, ValidationError, ValidationLevel,
        ValidationRule, ValidationRules,
    },
};
use tokio::sync::Semaphore;

use crate::{catalog::Catalog, state::State};
use check::{RecordCheck, Subjects, Verdict};
use ottla_schema::wire::Part;
use survey::{SchemaUse, Survey};

/// The most that an async worker decompresses of one batch, unless it has the much faster LZ4.
const INLINE_BYTES: usize = 256 << 10;

/// The text, with references, after which a batch may load no further schema. The cache cannot
/// evict the schemas of a batch.
const SCHEMA_BYTES_PER_BATCH: usize = 32 << 20;

/// The batches that may be in the second pass, or wait for it with their schemas parsed.
const CONCURRENT_BATCHES: usize = 16;

const fn rule_of(rules: &ValidationRules, part: Part) -> Option<ValidationRule> {
    match part {
        Part::Key => rules.key,
        Part::Value => rules.value,
    }
}

/// Whether the rule can be checked without parsing the schema.
fn needs_only_id(rule: ValidationRule) -> bool {
    rule.level == ValidationLevel::Id && rule.strategy == SubjectStrategy::TopicName
}

/// The registry's [`RecordValidator`].
#[derive(Debug)]
pub(crate) struct Validator {
    catalog: Catalog,
    /// Apart from the registry's own, so that producers cannot delay its requests.
    threads: OnceLock<Blocking>,
    slots: Semaphore,
}

impl Validator {
    #[must_use]
    pub(crate) const fn new(catalog: Catalog) -> Self {
        Self { catalog, threads: OnceLock::new(), slots: Semaphore::const_new(CONCURRENT_BATCHES) }
    }

    async fn check(&self, candidate: Candidate<'_>) -> Result<(), ValidationError> {
        let survey = self.survey(candidate).await?;
        if let Ok(state) = self.catalog.store().local() {
            let verdict = self.judge(state, candidate, &survey).await?;
            if !verdict.may_be_stale {
                return verdict.into_result();
            }
        }
        let state = self.catalog.store().latest().await.map_err(unavailable)?;
        self.judge(state, candidate, &survey).await?.into_result()
    }

    async fn survey(&self, candidate: Candidate<'_>) -> Result<Survey, ValidationError> {
        let is_lz4 = candidate.batch.compression() == Compression::Lz4;
        let inline = RecordLimits {
            uncompressed_bytes: if is_lz4 { INLINE_LZ4_BYTES } else { INLINE_BYTES },
        };
        if let Ok(survey) = Survey::of(candidate.batch, candidate.rules, inline) {
            return Ok(survey);
        }
        let rules = candidate.rules.clone();
        self.run(candidate.batch, move |batch| Survey::of(batch, &rules, RecordLimits::default()))
            .await
    }

    async fn judge(
        &self,
        state: Arc<State>,
        candidate: Candidate<'_>,
        survey: &Survey,
    ) -> Result<Verdict, ValidationError> {
        let Candidate { topic, rules, batch } = candidate;
        let subjects = Subjects { state: &state, topic, context: &rules.context };
        let is_simple = |used: &SchemaUse| rule_of(rules, used.part).is_some_and(needs_only_id);
        let passes = |used: &SchemaUse| {
            is_simple(used) && subjects.check(&subjects.of_topic(used.part), used.id).is_ok()
        };
        if survey.is_complete && survey.schemas.iter().all(passes) {
            return Ok(Verdict::default());
        }
        let _slot = self.slots.acquire().await;
        let mut schemas = BTreeMap::new();
        let mut schema_bytes = 0;
        for used in survey.schemas.iter().filter(|used| !is_simple(used)) {
            let Some(version) = subjects.candidate(*used, rules) else { continue };
            if schema_bytes > SCHEMA_BYTES_PER_BATCH {
                let cause = format!(
                    "the batch's schemas exceed {} MiB with their references; send smaller batches",
                    SCHEMA_BYTES_PER_BATCH >> 20
                );
                schemas.insert(*used, Err(cause));
                continue;
            }
            let parsed = match self.catalog.parsed(&state, version).await {
                Err(error) if error.status().is_server_error() => {
                    return Err(unavailable(error.message));
                }
                parsed => parsed.map_err(|error| error.message),
            };
            schema_bytes += parsed.as_ref().map_or(0, |schema| schema.resolved_bytes());
            schemas.insert(*used, parsed);
        }
        let check = RecordCheck {
            state: Arc::clone(&state),
            topic: topic.to_owned(),
            rules: rules.clone(),
            surveyed: survey.schemas.clone(),
            schemas,
        };
        self.run(batch, move |batch| check.run(batch)).await
    }

    async fn run<T: Send + 'static>(
        &self,
        batch: &Batch,
        pass: impl FnOnce(&Batch) -> Result<T, RecordError> + Send + 'static,
    ) -> Result<T, ValidationError> {
        let threads = self.threads.get_or_init(|| {
            let pool = self.catalog.host().blocking();
            pool.sibling("ottla-validate", pool.parallelism())
        });
        let batch = batch.clone();
        let outcome = threads.run(move || pass(&batch)).await.map_err(unavailable)?;
        // Possible only if the topic trusts batch headers.
        outcome.map_err(|error| {
            ValidationError::Rejected(vec![Rejection { index: 0, reason: error.to_string() }])
        })
    }
}

impl RecordValidator for Validator {
    fn validate<'a>(
        &'a self,
        candidate: Candidate<'a>,
    ) -> BoxFuture<'a, Result<(), ValidationError>> {
        Box::pin(self.check(candidate))
    }
}

fn unavailable(cause: impl fmt::Display) -> ValidationError {
    ValidationError::Unavailable { cause: cause.to_string() }
}
