//! Reads `min.insync.replicas`, whose default follows a topic's replication factor.

use std::collections::BTreeMap;

use ottla_client::{Client, ClientError, ConfigEntry, ConfigSource, Resource, bulk};
use ottla_core::config::default_min_isr;

use super::replication_factor::MIN_ISR;

/// The minimum of each topic, and where it is set.
pub(crate) async fn of_topics(
    client: &Client,
    topics: &[&str],
) -> Result<BTreeMap<String, (usize, ConfigSource)>, ClientError> {
    let mut found = BTreeMap::new();
    for (name, entries) in bulk::topic_configs(client, topics, client.deadline()).await? {
        if let Some(minimum) = find(&entries?) {
            found.insert(name, minimum);
        }
    }
    Ok(found)
}

/// The cluster-wide minimum, if one is stored.
pub(crate) async fn of_cluster(client: &Client) -> Result<Option<usize>, ClientError> {
    let entries = client.describe_configs(&Resource::BrokerDefaults, None, false).await?;
    Ok(find(&entries).map(|(value, _)| value))
}

/// The minimum that `topic` would have with this many replicas, and without one of its own.
pub(crate) async fn inherited(
    client: &Client,
    topic: &str,
    replicas: usize,
) -> Result<Option<usize>, ClientError> {
    let configs = client.describe_configs_with_synonyms(&Resource::Topic(topic.to_owned())).await?;
    let mut layers: Vec<_> = configs.into_iter().flat_map(|(_, synonyms)| synonyms).collect();
    layers.retain(|layer| layer.source != ConfigSource::Topic);
    Ok(match find(&layers) {
        Some((_, ConfigSource::Default)) => Some(default_min_isr(replicas)),
        stated => stated.map(|(value, _)| value),
    })
}

fn find(entries: &[ConfigEntry]) -> Option<(usize, ConfigSource)> {
    let entry = entries.iter().find(|entry| entry.name == MIN_ISR)?;
    Some((entry.value.as_deref()?.trim().parse().ok()?, entry.source))
}
