//! Finds the existing topics that `topics` or `topics.regex` selects.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_client::{Client, Partition, WireError, retrying};
use ottla_connect_api::{Config, Error, Result};
use ottla_core::base::TopicId;
use ottla_service::topic_log::client_error;
use regex::Regex;
use tokio::time::sleep;

use crate::task::keys;

/// How often a task checks whether a missing topic has been created, or an awaited one deleted.
const MISSING_TOPIC_INTERVAL: Duration = Duration::from_secs(1);

pub(super) type TopicIds = BTreeMap<Arc<str>, TopicId>;

pub(in crate::task) enum Inputs {
    Names(Vec<String>),
    Pattern(Regex),
}

impl Inputs {
    pub(in crate::task) fn new(config: &Config) -> Result<Self> {
        Ok(match config.get("topics.regex") {
            Some(pattern) => {
                Self::Pattern(keys::topic_pattern("topics.regex", pattern).map_err(Error::Fatal)?)
            }
            None => Self::Names(config.list("topics").into_iter().map(Into::into).collect()),
        })
    }

    pub(super) async fn find(&self, client: &Client) -> Result<TopicIds> {
        let failed = |error| client_error(&error).context("cannot find the connector's topics");
        match self {
            Self::Pattern(pattern) => {
                retrying!(client, client.deadline(), client.refresh_all()).map_err(failed)?;
                let view = client.view();
                let topics = view.topics.values();
                let topics = topics.filter(|it| !it.internal && pattern.is_match(&it.name));
                Ok(topics.map(|topic| (Arc::clone(&topic.name), topic.id)).collect())
            }
            Self::Names(names) => {
                let names: Vec<&str> = names.iter().map(String::as_str).collect();
                retrying!(client, client.deadline(), client.refresh(&names, false))
                    .map_err(failed)?;
                let view = client.view();
                let is_denied = |name: &&&str| {
                    view.errors.get(**name) == Some(&WireError::TopicAuthorizationFailed)
                };
                if let Some(name) = names.iter().find(is_denied) {
                    return Err(Error::fatal(format!(
                        "the connector may not read topic '{name}'; grant Read on it to the \
                         connector's principal"
                    )));
                }
                let topics = names.iter().filter_map(|name| view.topic(name));
                Ok(topics.map(|topic| (Arc::clone(&topic.name), topic.id)).collect())
            }
        }
    }

    pub(in crate::task) fn matches_pattern(&self, topic: &str) -> bool {
        matches!(self, Self::Pattern(pattern) if pattern.is_match(topic))
    }

    /// The listed topics that `found` lacks.
    pub(super) fn missing(&self, found: &TopicIds) -> impl Iterator<Item = &str> {
        let names = if let Self::Names(names) = self { &names[..] } else { &[] };
        names.iter().map(String::as_str).filter(|name| !found.contains_key(*name))
    }

    /// How long `found` is used before the next search.
    pub(super) fn interval(&self, found: &TopicIds, max_age: Duration) -> Duration {
        let is_missing = match self {
            Self::Names(_) => self.missing(found).next().is_some(),
            Self::Pattern(_) => found.is_empty(),
        };
        if is_missing { max_age.min(MISSING_TOPIC_INTERVAL) } else { max_age }
    }
}

/// Awaits `request`, unless a topic of `partitions` is deleted. The client would retry that topic
/// until its deadline.
pub(super) async fn unless_deleted<T>(
    client: &Client,
    partitions: &[&Partition],
    request: impl Future<Output = T>,
) -> Option<T> {
    let deleted = async {
        loop {
            sleep(MISSING_TOPIC_INTERVAL).await;
            // The request reports a cluster that cannot be reached.
            drop(refresh_topics(client, partitions.iter().copied()).await);
            if partitions.iter().any(|it| client.view().topic(&it.topic).is_none()) {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        output = request => Some(output),
        () = Box::pin(deleted) => None,
    }
}

/// Updates the client's metadata for the topics of `partitions`, which are sorted.
pub(super) async fn refresh_topics(
    client: &Client,
    partitions: impl Iterator<Item = &Partition>,
) -> Result<()> {
    let mut names: Vec<&str> = partitions.map(|partition| &*partition.topic).collect();
    names.dedup();
    if names.is_empty() {
        return Ok(());
    }
    retrying!(client, client.deadline(), client.refresh(&names, false))
        .map_err(|error| client_error(&error).context("cannot check the IDs of the sink's topics"))
}
