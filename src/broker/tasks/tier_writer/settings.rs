//! Decides from the metadata which topics are tiered or copied, and with which policy.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::{
    base::TopicId,
    config::{
        BrokerLayers, BudgetConfig, DeletionSettings, NodeConfig, RemoteConfig, RemoteTopicConfig,
        RepairConfig, TopicConfig, TopicLayers,
    },
    service::ServiceName,
};
use ottla_limits::budget::memory_limit;
use ottla_metadata::{
    ConfigResource, MetadataImage, Overrides, SHARE_STATE_TOPIC, TRANSACTION_TOPIC, Topic,
};
use ottla_tiering::tier::{Policy, ScrubPolicy, TopicInfo};

/// Uploads may use this part of `ottla.memory.limit.bytes`.
const MEMORY_DIVISOR: u64 = 8;

#[derive(Debug)]
pub(super) struct NodeSettings {
    pub(super) remote: RemoteConfig,
    pub(super) upload_memory_bytes: u64,
    pub(super) task_interval_ms: u64,
    pub(super) evict_disk_percent: u64,
    /// Whether a checksum that the store reports can replace a download.
    pub(super) trusts_checksums: bool,
    scrub_interval_ms: u64,
    pub(super) scrub_requests_per_second: u64,
}

impl NodeSettings {
    pub(super) fn resolve(broker: BrokerLayers<'_>) -> Self {
        let value = |key: &str| broker.find(key).value;
        let number =
            |key: &str| value(key).and_then(|it| it.as_integer()).map_or(0, i64::unsigned_abs);
        let verification = value("ottla.remote.verification");
        Self {
            remote: RemoteConfig::resolve(broker),
            upload_memory_bytes: memory_limit(&BudgetConfig::resolve(broker)) / MEMORY_DIVISOR,
            task_interval_ms: number("remote.log.manager.task.interval.ms").max(1),
            evict_disk_percent: number("ottla.remote.evict.disk.percent"),
            trusts_checksums: verification.is_some_and(|it| it.as_text() == Some("checksum")),
            scrub_interval_ms: number("ottla.remote.scrub.interval.ms").max(1),
            scrub_requests_per_second: number("ottla.remote.scrub.requests.per.second"),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct TopicSettings {
    pub(super) incarnation: u64,
    pub(super) policy: Policy,
    /// Whether it holds the state of the cluster or of a service, whose uploads do not queue behind others.
    pub(super) is_urgent: bool,
}

/// The parts of an image that a topic's settings depend on.
#[derive(Debug, PartialEq, Eq)]
struct Source {
    overrides: Option<Overrides>,
    incarnation: u64,
    partitions: usize,
    replication_factor: usize,
    /// It can change with a feature level.
    is_always_copied: bool,
}

/// Resolves a topic's settings again only if its source has changed.
pub(super) struct Resolver {
    config: Arc<NodeConfig>,
    key_id: u64,
    /// This broker's dynamic overrides, and the cluster's defaults.
    layers: [BTreeMap<String, String>; 2],
    /// What the other nodes' files contribute.
    deletion: Option<DeletionSettings>,
    node: Arc<NodeSettings>,
    topics: BTreeMap<TopicId, (Source, Option<Arc<TopicSettings>>)>,
}

fn layers(config: &NodeConfig, image: &MetadataImage) -> [BTreeMap<String, String>; 2] {
    [ConfigResource::broker(config.node_id), ConfigResource::all_brokers()]
        .map(|resource| image.config_map(&resource))
}

impl Resolver {
    pub(super) fn new(config: Arc<NodeConfig>, key_id: u64, image: &MetadataImage) -> Self {
        let layers = layers(&config, image);
        let file = image.effective_file(config.node_id, &config.settings);
        let broker = BrokerLayers { file: &file, ..config.layers(&layers[0], &layers[1]) };
        let node = Arc::new(NodeSettings::resolve(broker));
        let deletion = image.deletion_settings().cloned();
        Self { config, key_id, layers, deletion, node, topics: BTreeMap::new() }
    }

    pub(super) fn update(&mut self, image: &MetadataImage) {
        if layers(&self.config, image) != self.layers
            || image.deletion_settings() != self.deletion.as_ref()
        {
            *self = Self::new(Arc::clone(&self.config), self.key_id, image);
        }
        self.topics.retain(|id, _| image.topic(*id).is_some());
    }

    pub(super) fn node(&self) -> Arc<NodeSettings> {
        Arc::clone(&self.node)
    }

    /// `None` if the bucket gets nothing of the topic.
    pub(super) fn topic(
        &mut self,
        image: &MetadataImage,
        id: TopicId,
    ) -> Option<Arc<TopicSettings>> {
        let topic = image.topic(id)?;
        let first = topic.partitions.values().next();
        let source = Source {
            overrides: image.config(&ConfigResource::topic(&topic.name)).cloned(),
            incarnation: image.remote_incarnation(id),
            partitions: topic.partitions.len(),
            replication_factor: first.map_or(1, |first| first.target_replicas().count()),
            is_always_copied: image.is_always_copied(&topic.name),
        };
        if let Some((_, settings)) = self.topics.get(&id).filter(|(known, _)| *known == source) {
            return settings.clone();
        }
        let settings = self.resolve(image, topic, &source).map(Arc::new);
        self.topics.insert(id, (source, settings.clone()));
        settings
    }

    fn resolve(
        &self,
        image: &MetadataImage,
        topic: &Topic,
        source: &Source,
    ) -> Option<TopicSettings> {
        let own = image.config_map(&ConfigResource::topic(&topic.name));
        let file = image.effective_file(self.config.node_id, &self.config.settings);
        let broker =
            BrokerLayers { file: &file, ..self.config.layers(&self.layers[0], &self.layers[1]) };
        let config = TopicConfig::resolve(TopicLayers { topic: &own, broker });
        let remote = RemoteTopicConfig::resolve(TopicLayers { topic: &own, broker });
        let NodeSettings { remote: node, task_interval_ms, .. } = &*self.node;
        let is_registry = *topic.name == *ServiceName::Registry.state_topic();
        let is_urgent = source.is_always_copied;
        // The share coordinator reads only the local log.
        let stays_local = config.cleanup_policy.compact || &*topic.name == SHARE_STATE_TOPIC;

        let mut policy = if remote.is_enabled && !stays_local {
            let total = (config.retention_ms, config.retention_bytes);
            let mut policy = Policy::tiered(node, &remote, total, *task_interval_ms);
            if !config.cleanup_policy.delete {
                // Differs from Kafka, which expires the remote records. The local retention applies.
                policy.total = Default::default();
            }
            policy
        } else if &*topic.name == TRANSACTION_TOPIC {
            // A restore aborts all transactions, and discards their state.
            return None;
        } else if is_urgent || stays_local {
            // Connect's state topics can have any name, so all compacted ones count.
            Policy::copy(node, *task_interval_ms)
        } else {
            return None;
        };
        let repair = RepairConfig::resolve(broker);
        policy.scrub = Some(ScrubPolicy {
            interval_ms: repair.scrub_interval_ms.unsigned_abs(),
            bytes_per_second: repair.scrub_bytes_per_second.unsigned_abs(),
        });
        policy.evicted_scrub_ms =
            (self.node.scrub_requests_per_second > 0).then_some(self.node.scrub_interval_ms);
        (policy.uploads, policy.key_id) = (!remote.is_copy_disabled, self.key_id);
        if is_registry {
            // A restored record must not name a schema that the bucket lacks.
            policy.upload_interval_ms = 0;
        } else if node.upload_interval_ms > node.backup_interval_ms {
            policy.tail_interval_ms = Some(node.upload_interval_ms.unsigned_abs());
        }
        policy.topic = TopicInfo {
            name: topic.name.to_string(),
            partitions: source.partitions as u32,
            replication_factor: source.replication_factor as u32,
            configs: own.into_iter().collect(),
        };
        Some(TopicSettings { incarnation: source.incarnation, policy, is_urgent })
    }
}
