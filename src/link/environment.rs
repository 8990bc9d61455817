//! The handles that the parts of the service share.

use std::sync::Arc;

use ottla_client::Connect;
use ottla_core::{
    link::{LinkHost, LocalTopic},
    service::Host,
};

#[derive(Debug, Clone)]
pub(crate) struct Environment {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) node: Arc<dyn LinkHost>,
    /// Opens connections to source clusters.
    pub(crate) connect: Arc<dyn Connect>,
}

impl Environment {
    /// The topic's own value, or this cluster's default.
    pub(crate) fn topic_config(&self, topic: &LocalTopic, key: &str) -> Option<String> {
        topic.configs.get(key).cloned().or_else(|| self.node.default_topic_config(key))
    }

    pub(crate) fn is_compacted(&self, topic: &LocalTopic) -> bool {
        self.topic_config(topic, "cleanup.policy").is_some_and(|policy| policy.contains("compact"))
    }
}
