//! Passes produced batches to the Schema Registry's validator, if their topic demands it.
//!
//! It fails closed: a node that cannot validate a batch does not append it.

use ottla_core::{
    protocol::{ResponseError, batch::Batch},
    service::{Candidate, Rejection, ValidationError, ValidationRules},
};
use ottla_replication::Partition;

use super::validate::{ProduceError, RecordError, SchemaCopy};
use crate::{Context, pipeline::error::WireError};

/// Checks a batch that is otherwise valid for `partition`.
pub(crate) async fn check(
    context: &Context,
    topic: &str,
    rules: &ValidationRules,
    partition: &Partition,
    batch: &Batch,
    copy: SchemaCopy<'_>,
) -> Result<(), ProduceError> {
    let result = match context.record_validator.get() {
        Some(validator) => {
            let batch = copy.batch().unwrap_or(batch);
            validator.validate(Candidate { topic, rules, batch }).await
        }
        None if context.node.registry_listener().is_some() => {
            Err(ValidationError::Unavailable { cause: "it is starting".to_owned() })
        }
        None => {
            let message = format!(
                "topic {topic} requires schema validation, but node {} does not run the Schema \
                 Registry; set ottla.registry.enabled=true on every node",
                context.node_id()
            );
            return Err(WireError::new(ResponseError::InvalidRecord, message).into());
        }
    };
    result.map_err(|error| match error {
        ValidationError::Rejected(rejections) => rejected(rejections),
        ValidationError::Unavailable { .. } => {
            partition.note_rejected(std::slice::from_ref(batch.bytes()));
            // Every producer retries after this code, and it means that nothing was appended.
            WireError::new(ResponseError::NotEnoughReplicas, error.to_string()).into()
        }
    })
}

fn rejected(rejections: Vec<Rejection>) -> ProduceError {
    let first =
        rejections.first().map(|first| format!("; record {}: {}", first.index, first.reason));
    let message = format!("the batch failed schema validation{}", first.unwrap_or_default());
    let records =
        rejections.into_iter().map(|Rejection { index, reason }| RecordError { index, reason });
    ProduceError {
        error: WireError::new(ResponseError::InvalidRecord, message),
        records: records.collect(),
    }
}
