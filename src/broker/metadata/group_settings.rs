//! Resolves the settings of share groups and Streams groups from an image and the node's file.

use std::sync::Arc;

use ottla_core::config::{
    BrokerLayers, GroupLayers, NodeConfig, ShareConfig, ShareGroupConfig, StreamsConfig,
    StreamsGroupConfig,
};

use super::{ConfigResource, ConfigResourceType, MetadataImage};

/// The default has no file. Resolving parses every key, so a hot path keeps the result per image.
#[derive(Debug, Clone, Default)]
pub struct GroupSettings(Option<Arc<NodeConfig>>);

impl GroupSettings {
    pub const fn new(node: Arc<NodeConfig>) -> Self {
        Self(Some(node))
    }

    pub fn share(&self, image: &MetadataImage) -> ShareConfig {
        self.of_broker(image, ShareConfig::resolve)
    }

    pub fn share_group(&self, image: &MetadataImage, group: &Arc<str>) -> ShareGroupConfig {
        self.of_group(image, group, ShareGroupConfig::resolve)
    }

    pub fn streams(&self, image: &MetadataImage) -> StreamsConfig {
        self.of_broker(image, StreamsConfig::resolve)
    }

    pub fn streams_group(&self, image: &MetadataImage, group: &Arc<str>) -> StreamsGroupConfig {
        self.of_group(image, group, StreamsGroupConfig::resolve)
    }

    fn of_group<T>(
        &self,
        image: &MetadataImage,
        group: &Arc<str>,
        resolve: fn(GroupLayers<'_>) -> T,
    ) -> T {
        let resource = ConfigResource { kind: ConfigResourceType::Group, name: Arc::clone(group) };
        let own = image.config(&resource);
        self.of_broker(image, |broker| resolve(GroupLayers::new(&own, broker)))
    }

    fn of_broker<T>(
        &self,
        image: &MetadataImage,
        resolve: impl FnOnce(BrokerLayers<'_>) -> T,
    ) -> T {
        let cluster_default = &image.config(&ConfigResource::all_brokers());
        match &self.0 {
            Some(node) => {
                let own = image.config(&ConfigResource::broker(node.node_id));
                resolve(node.layers(&own, cluster_default))
            }
            None => resolve(BrokerLayers { cluster_default, ..BrokerLayers::DEFAULTS }),
        }
    }
}
