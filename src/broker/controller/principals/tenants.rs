//! The limits of [tenants](ottla_core::security::tenant).
//!
//! The partition limit covers all topics under a tenant's prefix, regardless of their creator. The other
//! rules apply only to the tenant's own requests, so that an administrator can make exceptions.
//! ACLs cannot express them, because CREATE on a topic includes its configs and its placement.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use ottla_core::{
    base::error_text::PARTITION_LIMIT_FLAG,
    config::{Scope, Value, definition},
    security::{Principal, quota::Entity, tenant},
};
use ottla_limits::budget::Owner;
use ottla_metadata::{ConfigResource, MetadataImage, records::ClientQuotaRecord};

use crate::{Refusal, View};

/// The topic configs that a tenant may set to any valid value. Keys that are not listed here or in
/// [`check_config`] are rejected, which includes keys that are added later.
const UNRESTRICTED_CONFIGS: [&str; 18] = [
    "cleanup.policy",
    "confluent.key.schema.validation",
    "confluent.key.subject.name.strategy",
    "confluent.value.schema.validation",
    "confluent.value.subject.name.strategy",
    "delete.retention.ms",
    "flush.messages",
    "flush.ms",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "min.insync.replicas",
    "retention.bytes",
    "retention.ms",
    "segment.bytes",
    "unclean.leader.election.enable",
];

/// Limits how fast a tenant creates segment files, unless its record timestamps jump ahead.
const ROLL_INTERVAL_MIN_MS: i64 = 60_000;

/// Every node keeps a config value as it was sent, including any padding.
const VALUE_MAX_BYTES: usize = 256;

/// Who sent a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Author {
    is_tenant: bool,
    /// Whose memory budget its new topics and group configs are charged to.
    pub(crate) owner: Option<Owner>,
}

impl Author {
    pub(crate) const NODE: Self = Self { is_tenant: false, owner: None };

    pub(crate) fn of(image: &MetadataImage, principal: &Principal) -> Self {
        Self {
            is_tenant: image.quotas().partition_limit(principal.name()).is_some(),
            owner: Some(Owner::named(principal.as_str())),
        }
    }
}

fn violation(message: impl Into<String>) -> Result<(), Refusal> {
    Err(Refusal::new(ResponseError::PolicyViolation, message))
}

/// The partitions of the tenants that one request names.
///
/// A tenant's topics are counted once per request. The mutation quota does not charge rejected
/// topics, so a count for each of them would let a tenant at its limit stall the controller.
#[derive(Debug, Default)]
pub(crate) struct PartitionUsage(BTreeMap<String, usize>);

impl PartitionUsage {
    /// Checks that `topic` may get `additional` partitions.
    pub(crate) fn check(
        &mut self,
        image: &MetadataImage,
        topic: &str,
        additional: usize,
    ) -> Result<(), Refusal> {
        let limited = |name| Some((name, image.quotas().partition_limit(name)?));
        let Some((name, limit)) = tenant::owner(topic).and_then(limited) else { return Ok(()) };
        let used = *self.0.entry(name.to_owned()).or_insert_with(|| partition_count(image, name));
        if additional <= limit.saturating_sub(used) {
            return Ok(());
        }
        violation(format!(
            "Tenant '{name}' has {used} partition(s) and a limit of {limit}, so topic '{topic}' \
             cannot add {additional}. Delete topics, or have an administrator run 'ottla tenant \
             alter {name} {PARTITION_LIMIT_FLAG} COUNT'."
        ))
    }

    /// Records the partitions that the request added to `topic` after a successful check.
    pub(crate) fn record(&mut self, topic: &str, added: usize) {
        let Some(name) = tenant::owner(topic) else { return };
        if let Some(used) = self.0.get_mut(name) {
            *used += added;
        }
    }
}

fn partition_count(image: &MetadataImage, name: &str) -> usize {
    let prefix = tenant::prefix(name);
    let topics = image.topics_from(&prefix).take_while(|topic| topic.name.starts_with(&prefix));
    topics.map(|topic| topic.partitions.len()).sum()
}

/// The record that sets or removes a storage limit, unless that changes nothing. The brokers enforce
/// the limit (`tasks::storage_limits`).
pub(crate) fn change_storage_limit(
    image: &MetadataImage,
    entity: &Entity,
    value: Option<f64>,
) -> Result<Option<ClientQuotaRecord>, Refusal> {
    const KEY: &str = tenant::STORAGE_LIMIT;
    let invalid = |message: String| Err(Refusal::new(ResponseError::InvalidRequest, message));
    let Some(name) = tenant::name_of(entity) else {
        let rule = tenant::NAME_RULE;
        let message = format!("{KEY} needs the name of a tenant and no client id; {rule}");
        return value.map_or(Ok(None), |_| invalid(message));
    };
    if value.is_some_and(|it| !(1.0..=i64::MAX as f64).contains(&it) || it.fract() > 0.0) {
        return invalid(format!("{KEY} must be a whole number from 1 to {}", i64::MAX));
    }
    let bytes = value.map(|bytes| bytes as u64);
    let is_changed = image.quotas().storage_limit(name) != bytes;
    Ok(is_changed.then(|| ClientQuotaRecord::storage_limit(name, bytes)))
}

/// Checks a manual replica assignment. It pins the partitions, so a tenant could concentrate its
/// load on one broker and keep the balancer from spreading it.
pub(crate) fn check_assignment(author: Author) -> Result<(), Refusal> {
    if !author.is_tenant {
        return Ok(());
    }
    violation("A tenant cannot assign replicas to brokers. Give only the number of partitions.")
}

/// Checks the change of a topic config to a valid `value`, or its removal.
pub(crate) fn check_config(
    view: &View<'_>,
    author: Author,
    topic: &str,
    key: &str,
    value: Option<&str>,
) -> Result<(), Refusal> {
    if !author.is_tenant {
        return Ok(());
    }
    if value.is_some_and(|text| text.len() > VALUE_MAX_BYTES) {
        return violation(format!(
            "A tenant cannot set {key} to more than {VALUE_MAX_BYTES} bytes. Shorten the value."
        ));
    }
    if UNRESTRICTED_CONFIGS.contains(&key) {
        return Ok(());
    }
    let value = value.map(str::trim);
    let number = value.and_then(|text| text.parse::<i64>().ok());
    // No topic has the empty name. A key that is only removed may be unknown.
    let default = definition(Scope::Topic, key).and_then(|_| view.topic_config("", key));
    let default_text = default.as_ref().map(Value::to_property);
    let resource = ConfigResource::topic(topic);
    let current = view.image.config_value(&resource, key).map(str::trim);
    // Tools that copy topics also send defaults, and remove them later.
    if [current, value].into_iter().flatten().all(|text| Some(text) == default_text.as_deref()) {
        return Ok(());
    }
    let rule = match key {
        "segment.ms" | "max.compaction.lag.ms" => {
            if value.is_none() || number.is_some_and(|ms| ms >= ROLL_INTERVAL_MIN_MS) {
                return Ok(());
            }
            format!("set {key} below {ROLL_INTERVAL_MIN_MS}")
        }
        // One batch is served at any size, whatever the byte rate quota is.
        "max.message.bytes" => {
            let max = default.and_then(|one| one.as_integer()).unwrap_or(0);
            if value.is_none() || number.is_some_and(|bytes| bytes <= max) {
                return Ok(());
            }
            format!("set {key} above the cluster's default of {max}")
        }
        _ => format!("change {key}"),
    };
    violation(format!(
        "A tenant cannot {rule}. Have an administrator change this config of topic '{topic}'."
    ))
}
