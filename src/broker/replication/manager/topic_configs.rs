//! Resolves topic and log configs from a metadata image.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use ottla_core::{
    base::HashMap,
    config::{BrokerConfig, BrokerLayers, NodeConfig, RemoteTopicConfig, TopicConfig, TopicLayers},
};
use ottla_log::LogConfig;
use ottla_metadata::{ConfigResource, MetadataImage};
use parking_lot::Mutex;

use crate::throttle::Rates;

/// Resolves the settings of topics against one image, each once. Topics without settings of their own
/// share one resolved value.
pub(crate) struct TopicConfigs<'a> {
    node: &'a NodeConfig,
    image: &'a MetadataImage,
    broker: BTreeMap<String, String>,
    cluster_default: BTreeMap<String, String>,
    /// Of topics without settings of their own.
    shared: OnceLock<Resolved>,
    by_topic: Mutex<HashMap<String, Resolved>>,
}

type Resolved = (Arc<TopicConfig>, Arc<LogConfig>);

impl<'a> TopicConfigs<'a> {
    pub(crate) fn new(node: &'a NodeConfig, image: &'a MetadataImage) -> Self {
        let broker = image.config_map(&ConfigResource::broker(node.node_id));
        let cluster_default = image.config_map(&ConfigResource::all_brokers());
        Self {
            node,
            image,
            broker,
            cluster_default,
            shared: OnceLock::new(),
            by_topic: Mutex::default(),
        }
    }

    pub(crate) fn rates(&self) -> Rates {
        Rates::of(&self.broker_config())
    }

    pub(crate) fn broker_config(&self) -> BrokerConfig {
        BrokerConfig::resolve(self.node.layers(&self.broker, &self.cluster_default))
    }

    pub(crate) fn both(&self, topic: &str) -> Resolved {
        if let Some(known) = self.by_topic.lock().get(topic) {
            return known.clone();
        }
        let own = self.image.config_map(&ConfigResource::topic(topic));
        let resolve = || {
            let file = self.image.effective_file(self.node.node_id, &self.node.settings);
            let (broker, cluster_default) = (&self.broker, &self.cluster_default);
            resolve(self.image, BrokerLayers { broker, cluster_default, file: &file }, &own)
        };
        let both =
            if own.is_empty() { self.shared.get_or_init(resolve).clone() } else { resolve() };
        self.by_topic.lock().insert(topic.to_owned(), both.clone());
        both
    }

    pub(crate) fn topic(&self, topic: &str) -> Arc<TopicConfig> {
        self.both(topic).0
    }

    pub(crate) fn log(&self, topic: &str) -> Arc<LogConfig> {
        self.both(topic).1
    }
}

fn resolve(
    image: &MetadataImage,
    broker: BrokerLayers<'_>,
    own: &BTreeMap<String, String>,
) -> Resolved {
    let producer_id_expiration_ms = BrokerConfig::resolve(broker).producer_id_expiration_ms;
    let topic = TopicConfig::resolve(TopicLayers { topic: own, broker });
    let remote = RemoteTopicConfig::resolve(TopicLayers { topic: own, broker });
    // The archiver applies retention to the remote and local records together.
    let is_tiered = remote.is_enabled && !topic.cleanup_policy.compact;
    let bytes = |value: i32| u32::try_from(value).unwrap_or(u32::MAX);
    let log = LogConfig {
        segment_bytes: bytes(topic.segment_bytes),
        segment_ms: topic.segment_ms,
        segment_jitter_ms: topic.segment_jitter_ms,
        segment_index_bytes: bytes(topic.segment_index_bytes),
        index_interval_bytes: bytes(topic.index_interval_bytes),
        retention_ms: topic.retention_ms,
        retention_bytes: topic.retention_bytes,
        delete: topic.cleanup_policy.delete && !is_tiered,
        compact: topic.cleanup_policy.compact,
        min_compaction_lag_ms: topic.min_compaction_lag_ms,
        max_compaction_lag_ms: topic.max_compaction_lag_ms,
        delete_retention_ms: topic.delete_retention_ms,
        min_cleanable_dirty_ratio: topic.min_cleanable_dirty_ratio,
        producer_id_expiration_ms: i64::from(producer_id_expiration_ms),
        tracks_arrivals: image.tracks_arrivals(),
    };
    (Arc::new(topic), Arc::new(log))
}
