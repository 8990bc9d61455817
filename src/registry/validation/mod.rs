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

#[cfg(test)]
mod tests {
    use ottla_core::protocol::batch::{BatchBuilder, BatchOptions, NewRecord};
    use ottla_schema::{format::Format, wire};

    use super::{
        check::{PAYLOAD_MAX_BYTES, REJECTIONS_MAX},
        survey::SCHEMAS_PER_BATCH,
        *,
    };
    use crate::{
        state::SchemaRequest,
        tests::support::{Fixture, caller},
    };

    const USER: &str = r#"{"type":"record","name":"User","namespace":"shop","fields":[{"name":"age","type":"int"}]}"#;
    const MESSAGES: &str =
        "syntax = 'proto3'; package shop; message A { int32 a = 1; } message B {}";

    async fn register(fixture: &Fixture, subject: &str, format: Format, text: &str) -> i32 {
        let request = SchemaRequest::new(format, text);
        fixture.catalog.register(&caller(), subject, request, false).await.unwrap().id
    }

    fn values(level: ValidationLevel, strategy: SubjectStrategy) -> ValidationRules {
        let value = Some(ValidationRule { level, strategy });
        ValidationRules { key: None, value, context: String::new() }
    }

    fn by_id() -> ValidationRules {
        values(ValidationLevel::Id, SubjectStrategy::TopicName)
    }

    /// Validates one batch for topic `t`, with and without compression. Each entry of `contents` is both
    /// the key and the value of a record.
    async fn validate(
        fixture: &Fixture,
        rules: &ValidationRules,
        contents: &[Option<Vec<u8>>],
    ) -> Result<(), ValidationError> {
        validate_with(fixture, rules, &[], contents).await
    }

    /// Gives each record a `__value_schema_id` header for each of `ids`.
    async fn validate_with(
        fixture: &Fixture,
        rules: &ValidationRules,
        ids: &[&[u8]],
        contents: &[Option<Vec<u8>>],
    ) -> Result<(), ValidationError> {
        let ids = ids.iter().map(|id| (&b"__value_schema_id"[..], Some(*id)));
        let headers: &[_] = &Vec::from_iter([(&b"trace"[..], None)].into_iter().chain(ids));
        let (validator, mut outcomes) = (Validator::new(fixture.catalog.clone()), Vec::new());
        for compression in [Compression::None, Compression::Zstd] {
            let mut builder = BatchBuilder::new(BatchOptions {
                codec: compression.into(),
                ..BatchOptions::default()
            });
            for bytes in contents.iter().map(Option::as_deref) {
                builder.push(&NewRecord {
                    key: bytes,
                    value: bytes,
                    headers,
                    ..NewRecord::default()
                });
            }
            let batch = builder.build().unwrap();
            outcomes.push(validator.validate(Candidate { topic: "t", rules, batch: &batch }).await);
        }
        assert_eq!(outcomes[0], outcomes[1]);
        outcomes.remove(0)
    }

    #[track_caller]
    fn assert_rejected(outcome: Result<(), ValidationError>, expected: &[(i32, &str)]) {
        let Err(ValidationError::Rejected(rejections)) = outcome else { panic!("{outcome:?}") };
        assert_eq!(rejections.len(), expected.len(), "{rejections:?}");
        for (rejection, (index, reason)) in rejections.iter().zip(expected) {
            assert!(
                rejection.index == *index && rejection.reason.contains(reason),
                "{rejection:?}"
            );
        }
    }

    #[tokio::test]
    async fn an_id_must_be_registered_under_the_subject_and_nulls_pass() {
        let fixture = Fixture::new();
        let own = register(&fixture, "t-value", Format::Avro, USER).await;
        let other = register(&fixture, "t-key", Format::Avro, r#""string""#).await;
        // The payload is not read. It is too large for an async worker to decompress.
        let valid = Some(wire::join(own, &vec![0xff; 300 << 10]));
        validate(&fixture, &by_id(), &[valid.clone(), None]).await.unwrap();

        let records = [
            valid.clone(),
            Some(wire::join(other, b"")),
            Some(b"text".to_vec()),
            valid.clone(),
            Some(vec![]),
        ];
        let expected =
            [(1, "not registered under subject t-value"), (2, "schema ID"), (4, "schema ID")];
        assert_rejected(validate(&fixture, &by_id(), &records).await, &expected);
        let keys = ValidationRules { key: by_id().value, value: None, context: String::new() };
        assert_rejected(validate(&fixture, &keys, &records[..2]).await, &[(0, "invalid key")]);
        let staging = ValidationRules { context: ".staging".to_owned(), ..by_id() };
        assert_rejected(validate(&fixture, &staging, &[valid]).await, &[(0, ":.staging:t-value")]);
    }

    #[tokio::test]
    async fn payloads_are_checked_in_every_format() {
        let cases: [(_, _, &[u8], &[u8]); 3] = [
            (Format::Avro, USER, &[2], &[2, 2]),
            (Format::Json, r#"{"type":"integer"}"#, b"1", b"\"one\""),
            (Format::Protobuf, MESSAGES, &[0, 8, 1], &[0, 8]),
        ];
        for (format, text, valid, invalid) in cases {
            let fixture = Fixture::new();
            let id = register(&fixture, "t-value", format, text).await;
            let rules = values(ValidationLevel::Payload, SubjectStrategy::TopicName);
            let records =
                [wire::join(id, valid), wire::join(id, invalid), wire::join(id + 1, valid)]
                    .map(Some);
            let expected = [(1, "does not match schema"), (2, "not registered")];
            assert_rejected(validate(&fixture, &rules, &records).await, &expected);
        }
    }

    #[tokio::test]
    async fn the_record_name_strategies_use_the_message_that_the_payload_selects() {
        for (strategy, subject) in [
            (SubjectStrategy::RecordName, "shop.A"),
            (SubjectStrategy::TopicRecordName, "t-shop.A"),
        ] {
            let fixture = Fixture::new();
            let id = register(&fixture, subject, Format::Protobuf, MESSAGES).await;
            let records =
                [wire::join(id, &[0]), wire::join(id, &[2, 2]), wire::join(id + 1, &[0])].map(Some);
            let outcome =
                validate(&fixture, &values(ValidationLevel::Id, strategy), &records).await;
            assert_rejected(outcome, &[(1, "shop.B"), (2, "does not exist")]);
        }
    }

    #[tokio::test]
    async fn in_an_outage_known_ids_pass_and_unknown_ones_are_retried() {
        let fixture = Fixture::new();
        let id = register(&fixture, "t-value", Format::Avro, USER).await;
        fixture.store.set_outage(true);
        validate(&fixture, &by_id(), &[Some(wire::join(id, b""))]).await.unwrap();
        let outcome = validate(&fixture, &by_id(), &[Some(wire::join(id + 1, b""))]).await;
        assert!(matches!(outcome, Err(ValidationError::Unavailable { .. })), "{outcome:?}");
        assert_rejected(validate(&fixture, &by_id(), &[Some(vec![1])]).await, &[(0, "schema ID")]);
    }

    #[tokio::test]
    async fn a_payload_that_is_too_large_to_check_is_rejected() {
        let fixture = Fixture::new();
        let id = register(&fixture, "t-value", Format::Avro, r#""bytes""#).await;
        let rules = values(ValidationLevel::Payload, SubjectStrategy::TopicName);
        let record = Some(wire::join(id, &vec![0; PAYLOAD_MAX_BYTES + 1]));
        assert_rejected(
            validate(&fixture, &rules, &[record]).await,
            &[(0, "validate only the ID")],
        );
    }

    #[tokio::test]
    async fn the_schemas_and_the_rejections_of_a_batch_are_bounded() {
        let ids = 0..=i32::try_from(SCHEMAS_PER_BATCH).unwrap();
        let records: Vec<_> = ids.map(|id| Some(wire::join(id, b""))).collect();
        let outcome = validate(&Fixture::new(), &by_id(), &records).await;
        let expected: Vec<_> =
            (0..).take(REJECTIONS_MAX).map(|index| (index, "not registered")).collect();
        assert_rejected(outcome, &expected);
    }

    #[tokio::test]
    async fn a_header_names_the_schema_instead_of_the_prefix() {
        let fixture = Fixture::new();
        let mut guids = Vec::new();
        for (subject, text) in [("t-value", MESSAGES), ("shop.A", MESSAGES), ("u", "message C {}")]
        {
            let request = SchemaRequest::new(Format::Protobuf, text);
            guids.push(
                fixture.catalog.register(&caller(), subject, request, false).await.unwrap().guid,
            );
        }
        let header = |guid, indexes| wire::join_in_header(guid, Format::Protobuf, indexes).0;
        let (a, b, other) =
            (header(guids[0], &[0]), header(guids[0], &[2, 2]), header(guids[2], &[0]));
        let payloads = values(ValidationLevel::Payload, SubjectStrategy::TopicName);
        let by_record = values(ValidationLevel::Id, SubjectStrategy::RecordName);
        let valid = [Some(vec![8, 1]), Some(Vec::new()), None];
        for rules in [&by_id(), &payloads, &by_record] {
            validate_with(&fixture, rules, &[&a, &a], &valid).await.unwrap();
        }
        let staging = ValidationRules { context: ".staging".to_owned(), ..by_record.clone() };
        let prefixed = wire::join(1, &[0]);
        let cases: [(_, &[&[u8]], &[u8], _); 8] = [
            (&by_id(), &[&other], &prefixed, "not registered under subject t-value"),
            (&by_id(), &[b"1"], &prefixed, "remove the header"),
            (&by_id(), &[&other, &a], &[], "different __value_schema_id headers"),
            (&payloads, &[&a], &[8], "does not match schema"),
            (&payloads, &[&a[..17]], &[], "message indexes"),
            (&payloads, &[&[&a[..], b"x"].concat()], &[], "1 bytes too many"),
            (&by_record, &[&b], &[], "shop.B"),
            (&staging, &[&a], &[], "does not exist"),
        ];
        for (rules, ids, value, reason) in cases {
            let outcome = validate_with(&fixture, rules, ids, &[Some(value.to_vec())]).await;
            assert_rejected(outcome, &[(0, reason)]);
        }
    }
}
