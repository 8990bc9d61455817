//! The properties of the target topic that can change or reject a copied record.

use ottla_client::{Client, ClientError, Resource, TopicView};

#[derive(Debug)]
pub(super) struct Target {
    pub(super) partitions: usize,
    pub(super) uses_append_time: bool,
    pub(super) max_message_bytes: Option<usize>,
    /// Why the configs are unknown. A producer need not have the right to describe them.
    pub(super) config_error: Option<ClientError>,
}

impl Target {
    pub(super) async fn describe(client: &Client, topic: &TopicView) -> Self {
        let resource = Resource::Topic(topic.name.to_string());
        let (configs, config_error) = match client.describe_configs(&resource, None, false).await {
            Ok(configs) => (configs, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let value = |name: &str| {
            let entry = configs.iter().find(|entry| entry.name == name);
            entry.and_then(|entry| entry.value.clone()).unwrap_or_default()
        };
        Self {
            partitions: topic.partitions.len(),
            uses_append_time: value("message.timestamp.type") == "LogAppendTime",
            max_message_bytes: value("max.message.bytes").parse().ok(),
            config_error,
        }
    }
}
