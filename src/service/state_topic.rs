//! The policy for the topics in which services keep their state. Each service has its own writer.
//!
//! A new topic has one replica per broker up to [`REPLICAS`], acknowledges a write only with
//! [`MIN_ISR`] of three copies, and allows no unclean election. On a smaller Ottla cluster it states
//! no replication factor, so that it grows. A service never changes an existing topic, which is
//! unsuitable only if retention or a restore can lose its records; `ottla doctor` reports the rest.

use ottla_client::{Client, ClientError, NewTopic, Resource, WireError};
use ottla_core::config::{DEFAULT_REPLICAS, default_min_isr};
use tracing::warn;

use crate::{
    Error, Result,
    topic_log::{client_error, exists, partitions},
};

/// The replication factor, if the cluster has that many brokers.
pub const REPLICAS: i16 = DEFAULT_REPLICAS as i16;
/// `min.insync.replicas`.
pub const MIN_ISR: i16 = default_min_isr(DEFAULT_REPLICAS) as i16;
/// The replication factor that stands for the broker's default.
pub const BROKER_DEFAULT: i16 = -1;
/// The configs that [`can_delete`] reads.
pub const RETENTION_KEYS: [&str; 3] = ["cleanup.policy", "retention.ms", "retention.bytes"];

/// The records that a service needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// The latest record of each key.
    Compacted,
    /// Every record.
    Unlimited,
}

impl Retention {
    /// The topic configs that keep those records.
    #[must_use]
    pub const fn configs(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Compacted => &[("cleanup.policy", "compact")],
            Self::Unlimited => {
                &[("cleanup.policy", "delete"), ("retention.ms", "-1"), ("retention.bytes", "-1")]
            }
        }
    }
}

/// Whether retention can delete records. `None` if `config` lacks one of [`RETENTION_KEYS`].
pub fn can_delete<'a>(config: impl Fn(&str) -> Option<&'a str>) -> Option<bool> {
    let [policy, time, size] = RETENTION_KEYS.map(config);
    let deletes = policy?.split(',').any(|policy| policy.trim() == "delete");
    // A negative limit is no limit.
    Some(deletes && ![time?, size?].iter().all(|limit| limit.trim().starts_with('-')))
}

/// One attempt to create a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Layout {
    replicas: i16,
    sets_min_isr: bool,
}

/// The layouts to try in order, for a topic that keeps its replication factor.
fn layouts(explicit: Option<i16>, broker_default: i16) -> Vec<Layout> {
    if let Some(replicas) = explicit {
        // With fewer replicas, the minimum would stop writes whenever a broker restarts.
        let actual = if replicas == BROKER_DEFAULT { broker_default } else { replicas };
        return vec![Layout { replicas, sets_min_isr: actual > MIN_ISR }];
    }
    // Kafka's default is one replica, so more are tried first. The default is a lower bound, and is
    // left unstated, because Ottla then adds replicas as brokers join.
    let layout = |count: i16| Layout {
        replicas: if count == broker_default { BROKER_DEFAULT } else { count },
        sets_min_isr: count > MIN_ISR,
    };
    (broker_default..=broker_default.max(REPLICAS)).rev().map(layout).collect()
}

/// Adds the policy's configs, which replace those of `topic`.
fn with_policy(topic: &NewTopic, retention: Retention, layout: Layout) -> NewTopic {
    let (min_isr, mut policy) = (MIN_ISR.to_string(), retention.configs().to_vec());
    policy.push(("unclean.leader.election.enable", "false"));
    if layout.sets_min_isr {
        policy.push(("min.insync.replicas", &min_isr));
    }
    let mut topic = NewTopic { replication_factor: Some(layout.replicas), ..topic.clone() };
    topic.configs.retain(|(own, _)| policy.iter().all(|(key, _)| key != own));
    topic.configs.extend(policy.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())));
    topic
}

/// Creates the topic with the first layout that the controller can place. Returns its replication
/// factor, or `None` if the topic exists.
async fn create(
    client: &Client,
    topic: &NewTopic,
    retention: Retention,
    layouts: Vec<Layout>,
) -> Result<Option<i16>, ClientError> {
    let mut outcome = Ok(None);
    for layout in layouts {
        let Err(error) = client.create_topic(&with_policy(topic, retention, layout), false).await
        else {
            return Ok(Some(layout.replicas));
        };
        match error.wire() {
            Some(WireError::TopicAlreadyExists) => return Ok(None),
            Some(WireError::InvalidReplicationFactor) => outcome = Err(error),
            _ => return Err(error),
        }
    }
    outcome
}

/// Creates the topic of a service that runs in the node. The controller adds its missing replicas
/// when more brokers register, and leaders cap the minimum ISR until then.
///
/// Returns the replication factor, or `None` if the topic exists.
pub async fn create_growing(
    client: &Client,
    topic: &NewTopic,
    retention: Retention,
) -> Result<Option<i16>, ClientError> {
    let layouts = (1..=REPLICAS).rev().map(|replicas| Layout { replicas, sets_min_isr: true });
    create(client, topic, retention, layouts.collect()).await
}

/// The broker's default replication factor, or 1 if it is not reported. Fails if too few brokers
/// are registered for it.
async fn broker_default(client: &Client, topic: &NewTopic) -> Result<i16, ClientError> {
    match client.create_topic(topic, true).await {
        Ok(planned) => Ok(planned.replication_factor.max(1)),
        Err(error) if error.wire() == Some(WireError::InvalidReplicationFactor) => Err(error),
        // The creation reports the error, if it also applies there.
        Err(_) => Ok(1),
    }
}

/// Creates a state topic unless it exists, and returns its partition count. A replication factor in
/// `topic` overrides the policy's.
pub async fn create_if_missing(
    client: &Client,
    topic: &NewTopic,
    retention: Retention,
) -> Result<usize> {
    let name = &*topic.name;
    if !exists(client, name).await? {
        let failed = |error| client_error(&error).context(format!("cannot create topic '{name}'"));
        let default = match topic.replication_factor {
            None | Some(BROKER_DEFAULT) => broker_default(client, topic).await.map_err(failed)?,
            Some(replicas) => replicas,
        };
        let layouts = layouts(topic.replication_factor, default);
        create(client, topic, retention, layouts).await.map_err(failed)?;
    }
    Ok(partitions(client, name).await?.len())
}

/// Fails with a fatal error if retention can delete the topic's records, or if the topic should be
/// compacted and is not. A node copies a topic of any name to the object store only if it is compacted.
pub async fn check_retention(client: &Client, topic: &str, retention: Retention) -> Result<()> {
    let (resource, keys) = (Resource::Topic(topic.to_owned()), RETENTION_KEYS.map(str::to_owned));
    let entries = match client.describe_configs(&resource, Some(&keys), false).await {
        Ok(entries) => entries,
        // Kafka Connect does not require DescribeConfigs either.
        Err(error) if error.wire() == Some(WireError::TopicAuthorizationFailed) => {
            warn!(topic, %error, "cannot verify that retention keeps the topic's records");
            return Ok(());
        }
        Err(error) => {
            return Err(client_error(&error).context(format!("cannot describe topic '{topic}'")));
        }
    };
    let config = |key: &str| entries.iter().find(|entry| entry.name == key)?.value.as_deref();
    // If the limits are not reported, only the cleanup policy can rule out a deletion.
    let or_limited =
        |key: &str| config(key).or_else(|| key.starts_with("retention.").then_some("0"));
    let Some(policy) = config("cleanup.policy") else { return Ok(()) };
    let risk = if can_delete(or_limited) == Some(true) {
        "retention could delete"
    } else if retention == Retention::Compacted && !policy.contains("compact") {
        "a restore from the object store would lack"
    } else {
        return Ok(());
    };
    let wanted: Vec<_> =
        retention.configs().iter().map(|(key, value)| format!("{key}={value}")).collect();
    Err(Error::fatal(format!(
        "topic '{topic}' has cleanup.policy={policy}, so {risk} the state in it; set {} on it, \
         or configure another topic",
        wanted.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_lie_between_the_brokers_default_and_three_unless_they_are_explicit() {
        let tried = |explicit, default| -> Vec<_> {
            layouts(explicit, default).iter().map(|it| (it.replicas, it.sets_min_isr)).collect()
        };
        assert_eq!(tried(None, 1), [(3, true), (2, false), (-1, false)]);
        assert_eq!(tried(None, 3), [(-1, true)]);
        assert_eq!(tried(None, 5), [(-1, true)]);
        assert_eq!(tried(Some(2), 3), [(2, false)]);
        assert_eq!(tried(Some(4), 1), [(4, true)]);
        assert_eq!(tried(Some(BROKER_DEFAULT), 1), [(-1, false)]);
        assert_eq!(tried(Some(BROKER_DEFAULT), 3), [(-1, true)]);
    }

    #[test]
    fn the_policy_replaces_only_its_own_configs() {
        let own = [("cleanup.policy", "delete"), ("segment.bytes", "9")];
        let configs = own.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec();
        let layout = Layout { replicas: 3, sets_min_isr: true };
        let topic = NewTopic { configs, ..NewTopic::default() };
        let topic = with_policy(&topic, Retention::Compacted, layout);
        let configs: Vec<_> = topic.configs.iter().map(|(a, b)| format!("{a}={b}")).collect();
        let expected = "segment.bytes=9 cleanup.policy=compact \
                        unclean.leader.election.enable=false min.insync.replicas=2";
        assert_eq!((configs.join(" "), topic.replication_factor), (expected.to_owned(), Some(3)));
    }

    #[test]
    fn retention_can_delete_only_with_the_delete_policy_and_a_limit() {
        let check = |values: &[&str]| {
            can_delete(|key| values.get(RETENTION_KEYS.iter().position(|it| *it == key)?).copied())
        };
        assert_eq!(check(&["compact", "1000", "1000"]), Some(false));
        assert_eq!(check(&["delete", "-1", "-1"]), Some(false));
        assert_eq!(check(&["delete", "-1", "1000"]), Some(true));
        assert_eq!(check(&["compact, delete", "0", "-1"]), Some(true));
        assert_eq!(check(&["delete", "-1"]), None);
    }
}
