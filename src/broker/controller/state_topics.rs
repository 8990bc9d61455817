//! Keeps topic changes from destroying the state that nodes store in topics.
//!
//! The partition count decides where a key's records are, so it never changes. Each topic sets the
//! configs that keep its records itself, so that no broker default applies.
// Differs from Kafka, which allows all of these changes.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use ottla_core::{config::Change, security::Resource, service::ServiceName};
use ottla_metadata::{
    ConfigResource, ConfigResourceType, MetadataImage, OFFSETS_TOPIC, Record, SHARE_STATE_TOPIC,
    TRANSACTION_TOPIC, records::ConfigRecord,
};

use super::Refusal;

const SCHEMAS_TOPIC: &str = ServiceName::Registry.state_topic();
const CLEANUP_POLICY: &str = "cleanup.policy";

/// Topic configs that together keep the state.
type Policy = &'static [(&'static str, &'static str)];

const COMPACTED: Policy = &[(CLEANUP_POLICY, "compact")];
const UNLIMITED: Policy =
    &[(CLEANUP_POLICY, "delete"), ("retention.bytes", "-1"), ("retention.ms", "-1")];

/// A topic in which nodes keep their state.
#[derive(Debug, Clone, Copy)]
pub(super) struct StateTopic {
    name: &'static str,
    /// What it holds, for errors.
    state: &'static str,
    /// It needs one of them. The first is the usual one.
    policies: &'static [Policy],
    is_deletable: bool,
}

impl StateTopic {
    /// `None` for an ordinary topic.
    pub(super) fn named(image: &MetadataImage, name: &str) -> Option<Self> {
        // A user's topic with a coordinator's name keeps the feature off until it is deleted.
        Some(match name {
            OFFSETS_TOPIC => Self {
                name: OFFSETS_TOPIC,
                state: "the groups and their offsets",
                policies: &[COMPACTED],
                is_deletable: false,
            },
            TRANSACTION_TOPIC => Self {
                name: TRANSACTION_TOPIC,
                state: "the state of transactions",
                policies: &[COMPACTED],
                is_deletable: image.transaction_version() == 0,
            },
            // It has snapshots and the updates after them. Only the coordinator knows which of them
            // are redundant.
            SHARE_STATE_TOPIC => Self {
                name: SHARE_STATE_TOPIC,
                state: "the state of share groups",
                policies: &[UNLIMITED],
                is_deletable: !image.supports_share_groups(),
            },
            // Deleting it is the way to replace it with a mirror or a restored topic.
            SCHEMAS_TOPIC if image.belongs_to_service(Resource::topic(name)) => Self {
                name: SCHEMAS_TOPIC,
                state: "the Schema Registry's schemas",
                policies: &[COMPACTED, UNLIMITED],
                is_deletable: true,
            },
            _ => return None,
        })
    }

    /// Adds the required configs to those of the new topic, whether a node or a client creates it.
    pub(super) fn complete_configs(
        self,
        values: &mut BTreeMap<&str, Option<&str>>,
    ) -> Result<(), Refusal> {
        let mut policies = self.policies.iter().copied();
        let compatible = policies.find(|policy| {
            policy.iter().all(|&(key, required)| {
                values.get(key).is_none_or(|value| value.map(str::trim) == Some(required))
            })
        });
        for &(key, required) in compatible.ok_or_else(|| self.config_refusal())? {
            values.entry(key).or_insert(Some(required));
        }
        Ok(())
    }

    /// Checks the partition count of the new topic.
    pub(super) fn check_partition_count(self, count: usize) -> Result<(), Refusal> {
        if self.name != SCHEMAS_TOPIC || count == 1 {
            return Ok(());
        }
        let message =
            format!("{SCHEMAS_TOPIC} holds {}: create it with one partition.", self.state);
        Err(Refusal::new(ResponseError::InvalidPartitions, message))
    }

    /// Checks changes of the topic's configs. If it has no policy yet, they may approach the usual one.
    pub(super) fn check_changes(
        self,
        image: &MetadataImage,
        changes: &[Change],
    ) -> Result<(), Refusal> {
        let resource = ConfigResource::topic(self.name);
        let is_kept = self.has_policy(|key| match changes.iter().find(|one| one.name == key) {
            Some(change) => change.value.as_deref(),
            None => image.config_value(&resource, key),
        });
        let is_harmful = |change: &Change| {
            let value = change.value.as_deref().map(str::trim);
            let is_usual =
                |&(key, usual): &(&str, &str)| change.name == key && value == Some(usual);
            UNLIMITED.iter().any(|&(key, _)| change.name == key)
                && !self.policies[0].iter().any(is_usual)
        };
        if !is_kept && changes.iter().any(is_harmful) {
            return Err(self.config_refusal());
        }
        Ok(())
    }

    /// Why the topic gets no more partitions.
    pub(super) fn growth_refusal(self) -> Refusal {
        let Self { name, state, .. } = self;
        let message = format!(
            "{name} cannot get more partitions, because {state} would be lost. Its partition count \
             is fixed when it is created."
        );
        Refusal::new(ResponseError::InvalidPartitions, message)
    }

    pub(super) fn check_deletion(self) -> Result<(), Refusal> {
        let Self { name, state, is_deletable, .. } = self;
        if is_deletable {
            return Ok(());
        }
        let message = format!(
            "{name} cannot be deleted, because {state} would be lost. Delete single groups or abort \
             single transactions instead."
        );
        Err(Refusal::new(ResponseError::InvalidRequest, message))
    }

    fn has_policy<'a>(self, value: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.policies.iter().any(|policy| {
            policy.iter().all(|&(key, required)| value(key).map(str::trim) == Some(required))
        })
    }

    fn config_refusal(self) -> Refusal {
        let Self { name, state, policies, .. } = self;
        let configs: Vec<_> =
            policies[0].iter().map(|(key, value)| format!("{key}={value}")).collect();
        let message = format!(
            "{name} needs {}, or {state} could be lost. Keep that in the topic's own configs; \
             AlterConfigs removes every config that it does not name.",
            configs.join(", ")
        );
        Refusal::new(ResponseError::InvalidConfig, message)
    }
}

/// The records that return compaction to a coordinator's topic that has no `cleanup.policy`. Stored
/// metadata can lack it, and the brokers' retention would then delete the state.
pub(super) fn restore_compaction(image: &MetadataImage) -> Vec<Record> {
    let mut records = Vec::new();
    for name in [OFFSETS_TOPIC, TRANSACTION_TOPIC] {
        let is_in_use = image.topic_by_name(name).is_some()
            && StateTopic::named(image, name).is_some_and(|topic| !topic.is_deletable);
        if is_in_use && image.config_value(&ConfigResource::topic(name), CLEANUP_POLICY).is_none() {
            tracing::warn!(topic = name, "setting {CLEANUP_POLICY}=compact, which the topic lacks");
            records.push(Record::from(ConfigRecord {
                resource_type: i32::from(ConfigResourceType::Topic.wire()),
                resource_name: name.to_owned(),
                name: CLEANUP_POLICY.to_owned(),
                value: Some("compact".to_owned()),
            }));
        }
    }
    records
}

/// Whether a user created `__share_group_state` without the required configs, as releases before 0.3
/// allowed.
pub(super) fn has_hand_made_share_state(image: &MetadataImage) -> bool {
    let resource = ConfigResource::topic(SHARE_STATE_TOPIC);
    image.topic_by_name(SHARE_STATE_TOPIC).is_some()
        && StateTopic::named(image, SHARE_STATE_TOPIC)
            .is_some_and(|topic| !topic.has_policy(|key| image.config_value(&resource, key)))
}
