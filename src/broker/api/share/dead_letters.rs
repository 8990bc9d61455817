//! Appends dead letters with the checks that a producer's batch gets, apart from ACLs, quotas and the
//! bounds on timestamps.

use bytes::Bytes;
use futures::FutureExt as _;
use ottla_channels::share_channel::ShareChannel;
use ottla_coordinators::share::StateError;
use ottla_core::{
    base::TopicPartition,
    config::{TopicConfig, schema_validation_rules},
    protocol::{
        ResponseError, StrBytes,
        batch::{Batch, RecordLimits},
    },
};
use ottla_log::Origin;
use ottla_metadata::ConfigResource;
use ottla_replication::{Acks, Carrier};

use crate::{
    Context,
    pipeline::error::WireError,
    records::{
        mirrors,
        produce::check_storage_limit,
        schema_validation,
        validate::{ProduceError, SchemaCopy, Validator},
    },
};

/// The Produce version whose rules apply.
const PRODUCE_VERSION: i16 = 13;

impl Context {
    /// Has this node append the dead letters that `channel` sends or receives.
    pub fn append_dead_letters_of(&self, channel: &ShareChannel) {
        // Weak, because the context holds the channel.
        let context = self.weakly();
        channel.set_append(Box::new(move |at, batch| {
            let context = context();
            async move {
                let context = context.ok_or(ResponseError::NotLeaderOrFollower)?;
                let appended = append(&context, at, batch).await;
                appended.map_err(|ProduceError { error, .. }| StateError {
                    code: error.code,
                    message: error.message,
                })
            }
            .boxed()
        }));
    }
}

async fn append(context: &Context, at: TopicPartition, batch: Bytes) -> Result<(), ProduceError> {
    let (image, topic) = (context.image(), context.topic_ref(true, at.topic.0, &StrBytes::new()));
    let replica = context.leader_partition(&topic, at.partition)?;
    mirrors::check_writable(&image, at.topic, at.partition, ResponseError::NotEnoughReplicas)?;
    check_storage_limit(context, &image, &topic.name)?;
    let overrides = image.config(&ConfigResource::topic(&topic.name));
    let (mut validator, mut copy) =
        (Validator::new(context, PRODUCE_VERSION), SchemaCopy::default());
    let produce_config = validator.produce_config(&image, overrides);
    // A node has just set the timestamps. A bound below the latency or the clock skew would fail every retry.
    let mut config = TopicConfig::clone(&replica.state().config());
    config.message_timestamp_before_max_ms = i64::MAX;
    config.message_timestamp_after_max_ms = i64::MAX;
    let batch = validator.validate(Some(batch), &config, &produce_config, &mut copy).await?;
    if let Some(rules) = overrides.and_then(|overrides| schema_validation_rules(overrides))
        && !has_only_headers(&batch)
    {
        schema_validation::check(context, &topic.name, &rules, &replica, &batch, copy).await?;
    }
    let bytes = batch.size_bytes();
    replica.traffic().count_produced(batch.count().unsigned_abs().into(), bytes as u64);
    let carrier = Carrier { bytes, memory: None };
    let outcome = replica.append(vec![batch.bytes().clone()], carrier, Acks::All, Origin::Client);
    let appended =
        outcome.await.map_err(|_| WireError::from(ResponseError::NotLeaderOrFollower))?;
    appended.map(drop).map_err(|error| WireError::from(&error).into())
}

/// Such letters satisfy every schema, so they need no Schema Registry.
fn has_only_headers(batch: &Batch) -> bool {
    batch.records(RecordLimits::default()).is_ok_and(|mut records| {
        records.all(|record| record.is_ok_and(|it| it.key.is_none() && it.value.is_none()))
    })
}
