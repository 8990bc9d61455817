//! Keeps `__share_group_state` from losing state.
//!
//! Its records are snapshots and the updates after them, and only the coordinator knows which are
//! redundant. Compaction or retention would remove others, and more partitions would hide them.
// Differs from Kafka, which allows all three.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;

use super::Refusal;
use crate::control::metadata::{ConfigResource, MetadataImage, SHARE_STATE_TOPIC};

/// The topic sets all of them, so that no broker default applies.
const REQUIRED: [(&str, &str); 3] =
    [("cleanup.policy", "delete"), ("retention.bytes", "-1"), ("retention.ms", "-1")];

/// Adds the required configs to those of a new topic, whether a node or a client creates it.
pub(super) fn complete_configs(
    topic: &str,
    values: &mut BTreeMap<&str, Option<&str>>,
) -> Result<(), Refusal> {
    if topic == SHARE_STATE_TOPIC {
        for (key, required) in REQUIRED {
            check_config(topic, key, *values.entry(key).or_insert(Some(required)))?;
        }
    }
    Ok(())
}

/// Checks the change of a topic config, or its removal.
pub(super) fn check_config(topic: &str, key: &str, value: Option<&str>) -> Result<(), Refusal> {
    match REQUIRED.iter().find(|(name, _)| *name == key) {
        Some((_, required))
            if topic == SHARE_STATE_TOPIC && value.map(str::trim) != Some(required) =>
        {
            let message = format!(
                "{topic} needs {key}={required}, or share groups would lose their state. The share \
                 coordinator deletes the records that it no longer needs."
            );
            Err(Refusal::new(ResponseError::InvalidConfig, message))
        }
        _ => Ok(()),
    }
}

pub(super) fn check_new_partitions(topic: &str) -> Result<(), Refusal> {
    if topic != SHARE_STATE_TOPIC {
        return Ok(());
    }
    let message =
        format!("{topic} cannot get more partitions: share groups would lose their state.");
    Err(Refusal::new(ResponseError::InvalidPartitions, message))
}

/// Whether a user created the topic without the required configs, as releases before 0.3 allowed.
pub(super) fn is_hand_made(image: &MetadataImage) -> bool {
    let resource = ConfigResource::topic(SHARE_STATE_TOPIC);
    let value = |key| image.config_value(&resource, key).map(str::trim);
    image.topic_by_name(SHARE_STATE_TOPIC).is_some()
        && REQUIRED.iter().any(|(key, required)| value(key) != Some(required))
}
