//! The inputs of consumer groups other than requests: settings and cluster metadata.

use std::{collections::BTreeSet, ops::RangeInclusive, sync::Arc};

use ottla_core::{
    base::NodeId,
    config::{BrokerLayers, ConsumerGroupConfig},
};
use ottla_metadata::{ConfigResource, ConfigResourceType, MetadataImage};
use tracing::warn;

use super::topic_changes::TopicChanges;
use crate::group::{Str, assignor::Assignor};

/// The node's `group.consumer.*` settings.
#[derive(Debug, Clone)]
pub struct Settings {
    node: NodeId,
    pub(super) config: ConsumerGroupConfig,
    /// Not empty. The first is the default.
    pub(super) assignors: Vec<Assignor>,
    pub(super) is_enabled: bool,
    pub(super) allows_upgrade: bool,
    pub(super) allows_downgrade: bool,
}

impl Settings {
    pub fn new(node: NodeId, config: ConsumerGroupConfig) -> Self {
        let known = config.assignors.iter().filter_map(|name| {
            let assignor = Assignor::from_name(match name.as_str() {
                "org.apache.kafka.coordinator.group.assignor.UniformAssignor" => "uniform",
                "org.apache.kafka.coordinator.group.assignor.RangeAssignor" => "range",
                name => name,
            });
            if assignor.is_none() {
                // Differs from Kafka, which loads the class.
                warn!(name, "ignoring an entry of group.consumer.assignors; use uniform or range");
            }
            assignor
        });
        let mut assignors: Vec<_> = known.collect();
        if assignors.is_empty() {
            assignors = vec![Assignor::Uniform, Assignor::Range];
        }
        let policy = config.migration_policy.to_ascii_lowercase();
        Self {
            node,
            assignors,
            is_enabled: config.rebalance_protocols.iter().any(|name| name == "consumer"),
            allows_upgrade: matches!(&*policy, "upgrade" | "bidirectional"),
            allows_downgrade: matches!(&*policy, "downgrade" | "bidirectional"),
            config,
        }
    }

    pub(super) fn assignor(&self, name: &str) -> Option<Assignor> {
        self.assignors.iter().copied().find(|assignor| assignor.name() == name)
    }

    pub(super) fn max_size(&self) -> usize {
        usize::try_from(self.config.max_size).unwrap_or(0)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self::new(NodeId(0), ConsumerGroupConfig::resolve(BrokerLayers::DEFAULTS))
    }
}

/// A shard's view of the settings and the metadata.
#[derive(Debug, Default)]
pub(crate) struct Environment {
    pub(super) settings: Arc<Settings>,
    pub(super) image: Arc<MetadataImage>,
    /// The index of the last image in which topics were created or deleted. `None` before the first.
    pub(crate) topics_version: Option<u64>,
    pub(super) topic_changes: TopicChanges,
    /// The groups, of any type, whose metadata hash is known to match `image`.
    pub(crate) up_to_date: BTreeSet<Str>,
}

impl Environment {
    pub(crate) fn set_settings(&mut self, settings: Arc<Settings>) {
        self.settings = settings;
    }

    pub(super) fn set_image(&mut self, image: &Arc<MetadataImage>, now_ms: i64) {
        let has_new_topics = self.topics_version.is_none() || !image.has_same_topics(&self.image);
        if self.topics_version.is_none() {
            self.topic_changes = TopicChanges::starting_at(image.applied_index());
        } else if has_new_topics {
            self.topic_changes.record(&self.image, image, now_ms);
        }
        if has_new_topics {
            self.topics_version = Some(image.applied_index());
        }
        if has_new_topics || image.partition_count() != self.image.partition_count() {
            self.up_to_date.clear();
        }
        self.image = Arc::clone(image);
    }

    pub(super) fn session_timeout_ms(&self, group: &Str) -> i32 {
        let config = &self.settings.config;
        let limits = config.min_session_timeout_ms..=config.max_session_timeout_ms;
        self.group_config(group, "consumer.session.timeout.ms", limits)
            .unwrap_or(config.session_timeout_ms)
    }

    pub(super) fn heartbeat_interval_ms(&self, group: &Str) -> i32 {
        let config = &self.settings.config;
        let limits = config.min_heartbeat_interval_ms..=config.max_heartbeat_interval_ms;
        self.group_config(group, "consumer.heartbeat.interval.ms", limits)
            .unwrap_or(config.heartbeat_interval_ms)
    }

    pub(super) fn assignment_interval_ms(&self, group: &Str) -> i32 {
        let config = &self.settings.config;
        let limits = config.min_assignment_interval_ms..=config.max_assignment_interval_ms;
        let dynamic = |resource| self.number(&resource, "group.consumer.assignment.interval.ms");
        self.group_config(group, "consumer.assignment.interval.ms", limits)
            .or_else(|| dynamic(ConfigResource::broker(self.settings.node)))
            .or_else(|| dynamic(ConfigResource::all_brokers()))
            .unwrap_or(config.assignment_interval_ms)
    }

    /// A group's override, clamped because the limits may have changed since it was validated.
    fn group_config(&self, group: &Str, key: &str, limits: RangeInclusive<i32>) -> Option<i32> {
        let resource = ConfigResource { kind: ConfigResourceType::Group, name: group.clone() };
        Some(self.number(&resource, key)?.max(*limits.start()).min(*limits.end()))
    }

    fn number(&self, resource: &ConfigResource, key: &str) -> Option<i32> {
        self.image.config_value(resource, key)?.trim().parse().ok()
    }
}
