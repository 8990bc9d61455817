//! Creates the topics that a source writes to, as its `topic.creation.*` keys specify (KIP-158).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_client::{Client, NewTopic, Resource, WireError, retrying};
use ottla_connect_api::{Config, Error, RawConfig, Result, with_prefix};
use ottla_service::topic_log::{self, client_error};
use regex::Regex;
use tokio::time::{Instant, sleep};

use super::outputs::Outputs;
use crate::task::keys;

/// How long the broker may take to create a topic automatically.
const AUTO_CREATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two checks that the topics still exist.
const DELETION_CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Group {
    include: Vec<Regex>,
    exclude: Vec<Regex>,
    /// The topic's configs, `partitions` and `replication.factor`, over those of the default group.
    settings: RawConfig,
}

/// The groups in order of precedence, with the default group last.
#[derive(Debug)]
struct Groups(Vec<Group>);

impl Groups {
    fn new(config: &Config) -> Result<Self> {
        let section = |group| with_prefix(config.raw(), &format!("topic.creation.{group}."));
        let mut names = config.list("topic.creation.groups");
        names.retain(|name| *name != "default");
        let mut groups = Vec::new();
        for name in names.into_iter().chain(["default"]) {
            let own = keys::topic_group_definition().parse(section(name))?;
            let patterns = |key: &str| -> Result<Vec<_>> {
                let full_key = format!("topic.creation.{name}.{key}");
                own.list(key)
                    .into_iter()
                    .map(|it| keys::topic_pattern(&full_key, it).map_err(Error::Fatal))
                    .collect()
            };
            let mut settings = section("default");
            settings.extend(section(name));
            settings.retain(|key, _| key != "include" && key != "exclude");
            groups.push(Group {
                include: patterns("include")?,
                exclude: patterns("exclude")?,
                settings,
            });
        }
        Ok(Self(groups))
    }

    /// `None` if no key applies to the topic, so that its creation is left to the broker.
    fn new_topic(&self, name: &str) -> Option<NewTopic> {
        let matches = |patterns: &[Regex]| patterns.iter().any(|pattern| pattern.is_match(name));
        let group = self.0.iter().find(|group| matches(&group.include) && !matches(&group.exclude));
        let mut settings = group.or(self.0.last())?.settings.clone();
        if settings.is_empty() {
            return None;
        }
        let mut count = |key| settings.remove(key)?.trim().parse::<i32>().ok().filter(|it| *it > 0);
        Some(NewTopic {
            name: name.to_owned(),
            partitions: count("partitions"),
            replication_factor: count("replication.factor").and_then(|it| it.try_into().ok()),
            configs: settings.into_iter().collect(),
        })
    }
}

pub(super) struct Topics {
    client: Client,
    groups: Groups,
    pub(super) outputs: Outputs,
    partition_counts: BTreeMap<Arc<str>, usize>,
    checked_at: Instant,
}

impl Topics {
    pub(super) fn new(client: Client, config: &Config, outputs: Outputs) -> Result<Self> {
        let (groups, partition_counts) = (Groups::new(config)?, BTreeMap::new());
        Ok(Self { client, groups, outputs, partition_counts, checked_at: Instant::now() })
    }

    /// Whether the topic and the partition are known to exist.
    pub(super) fn has(&self, topic: &str, partition: Option<i32>) -> bool {
        let index = usize::try_from(partition.unwrap_or(0)).unwrap_or(usize::MAX);
        self.partition_counts.get(topic).is_some_and(|count| index < *count)
    }

    /// Creates the topic if it is new, and checks that it has the partition.
    pub(super) async fn prepare(&mut self, topic: &Arc<str>, partition: Option<i32>) -> Result<()> {
        if self.outputs.is_known(topic) {
            // Refreshes the metadata that the check reads.
            topic_log::exists(&self.client, topic).await?;
            self.outputs.check(topic)?;
        }
        let count = match self.groups.new_topic(topic) {
            Some(new) => topic_log::create_if_missing(&self.client, &new).await?,
            None => self.create_automatically(topic).await?,
        };
        self.outputs.remember(topic).await?;
        self.outputs.share_partitions([&**topic]);
        self.partition_counts.insert(Arc::clone(topic), count);
        if self.has(topic, partition) {
            return Ok(());
        }
        Err(Error::fatal(format!(
            "a record is for partition {} of topic '{topic}', which has {count} partitions; add \
             partitions and restart the task",
            partition.unwrap_or(0)
        )))
    }

    /// The topic's current partition count, or `None` if it is compacted and so rejects records without
    /// a key. It creates a missing topic.
    pub(super) async fn keyless_partitions(&mut self, topic: &Arc<str>) -> Result<Option<i32>> {
        self.prepare(topic, None).await?;
        let is_compacted = is_compacted(&self.client, topic).await?;
        Ok(i32::try_from(self.partition_counts[topic]).ok().filter(|_| !is_compacted))
    }

    /// Makes the next record of a deleted topic pass [`prepare`](Self::prepare) again. A write does not
    /// fail if another client has created the topic in the meantime.
    pub(super) async fn forget_deleted(&mut self) {
        if self.checked_at.elapsed() >= DELETION_CHECK_INTERVAL {
            self.refresh().await;
            self.partition_counts.retain(|topic, _| !self.outputs.is_deleted(topic));
            self.outputs.share_partitions(self.partition_counts.keys().map(|topic| &**topic));
            self.checked_at = Instant::now();
        }
    }

    /// Awaits `write`, unless a topic is deleted. The producer would retry that topic until its
    /// delivery timeout.
    pub(super) async fn unless_deleted(
        &self,
        write: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        tokio::select! {
            biased;
            result = write => result,
            topic = async { Box::pin(self.find_deleted()).await } => {
                Err(Error::retriable(format!("topic '{topic}' was deleted")))
            }
        }
    }

    async fn find_deleted(&self) -> &str {
        loop {
            sleep(DELETION_CHECK_INTERVAL).await;
            self.refresh().await;
            let (view, unknown) = (self.client.view(), Some(&WireError::UnknownTopicOrPartition));
            let mut names = self.partition_counts.keys().map(|name| &**name);
            if let Some(name) = names.find(|name| view.errors.get(*name) == unknown) {
                return name;
            }
        }
    }

    async fn refresh(&self) {
        let names = Vec::from_iter(self.partition_counts.keys().map(|name| &**name));
        if !names.is_empty() {
            // A write reports a cluster that cannot be reached.
            drop(self.client.refresh(&names, false).await);
        }
    }

    async fn create_automatically(&self, topic: &str) -> Result<usize> {
        let (client, deadline) = (&self.client, Instant::now() + AUTO_CREATION_TIMEOUT);
        loop {
            retrying!(client, client.deadline(), client.refresh(&[topic], true))
                .map_err(|it| client_error(&it).context(format!("cannot find topic '{topic}'")))?;
            if topic_log::exists(client, topic).await?
                && let Some(view) =
                    client.view().topic(topic).filter(|it| !it.partitions.is_empty())
            {
                return Ok(view.partitions.len());
            }
            if Instant::now() >= deadline {
                return Err(Error::retriable(format!(
                    "topic '{topic}' does not exist, and the broker does not create it; create it, \
                     or set topic.creation.default.partitions and \
                     topic.creation.default.replication.factor; if another topic differs from it \
                     only in '.' and '_', rename it with the RegexRouter transform"
                )));
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
}

/// The topic must exist. False if the client may not describe it.
pub(super) async fn is_compacted(client: &Client, topic: &str) -> Result<bool> {
    let (resource, keys) = (Resource::Topic(topic.to_owned()), ["cleanup.policy".to_owned()]);
    let entries = match client.describe_configs(&resource, Some(&keys), false).await {
        // A source needs no DescribeConfigs. If the topic is compacted, the write reports that.
        Err(error) if error.wire() == Some(WireError::TopicAuthorizationFailed) => Vec::new(),
        entries => entries.map_err(|error| {
            client_error(&error).context(format!("cannot describe topic '{topic}'"))
        })?,
    };
    let mut policies = entries.iter().filter_map(|entry| entry.value.as_deref());
    Ok(policies.any(|policy| policy.contains("compact")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::tests::support::raw;

    fn groups(keys: &str) -> Groups {
        let config = raw(&format!("name=n connector.class=c {keys}"));
        Groups::new(&keys::source_definition().parse(config).unwrap()).unwrap()
    }

    #[test]
    fn the_first_matching_group_overrides_the_default_group() {
        let groups = groups(
            "topic.creation.groups=a,b topic.creation.default.partitions=2 \
             topic.creation.default.replication.factor=-1 topic.creation.a.include=shop.* \
             topic.creation.a.exclude=shop.log topic.creation.a.cleanup.policy=compact \
             topic.creation.b.include=shop.log,shop.users topic.creation.b.partitions=9",
        );
        let users = groups.new_topic("shop.users").unwrap();
        assert_eq!((users.partitions, users.replication_factor), (Some(2), None));
        assert_eq!(users.configs, [("cleanup.policy".to_owned(), "compact".to_owned())]);
        assert_eq!(groups.new_topic("shop.log").unwrap().partitions, Some(9));
        assert_eq!(groups.new_topic("myshop").unwrap().configs, []);
    }

    #[test]
    fn without_keys_the_broker_decides() {
        assert!(groups("").new_topic("orders").is_none());
    }
}
