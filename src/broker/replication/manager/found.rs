//! Loads a log that a start has found, with what the metadata knows of it.

use std::sync::Arc;

use ottla_log::{LogConfig, LogDirectory, LogError, Redundancy, directory::ownership::KnownTopic};
use ottla_metadata::MetadataImage;
use tracing::error;

use super::{moves::split, topic_configs::TopicConfigs};
use crate::Partitions;

/// A log that is about to be loaded.
pub(super) struct FoundLog {
    pub(super) name: String,
    known: Option<KnownTopic>,
    config: Arc<LogConfig>,
    redundancy: Redundancy,
    /// It was moved here from a directory that is now unavailable, and whose journal may have its
    /// newest records.
    lacks_journal: bool,
}

impl Partitions {
    pub(super) fn found_log(
        &self,
        directory: &LogDirectory,
        image: &MetadataImage,
        configs: &TopicConfigs<'_>,
        name: &str,
    ) -> FoundLog {
        let node = self.config.node.node_id;
        let (topic, config) = configs.both(name.rsplit_once('-').map_or(name, |(topic, _)| topic));
        let partition =
            split(name).and_then(|(topic, index)| image.topic_by_name(topic)?.partition(index));
        let redundancy = if partition.is_some_and(|partition| *partition.replicas == [node]) {
            Redundancy::Sole { flushes_each_append: topic.flush_messages <= 1 }
        } else {
            Redundancy::Replicated
        };
        let assigned = partition.and_then(|partition| partition.directory(node));
        let lacks_journal = assigned.is_some_and(|former| {
            let was_online = image.broker(node).is_some_and(|broker| broker.has_online(former));
            directory.is_unexpected(name)
                && self.has_lost(image, former)
                && !(was_online && directory.was_clean())
        });
        let known = self.known_topic(image, name);
        FoundLog { name: name.to_owned(), known, config, redundancy, lacks_journal }
    }
}

impl FoundLog {
    /// Loads the log, unless it is not this node's. Blocks.
    pub(super) fn load(&self, directory: &LogDirectory, now_ms: i64) -> Result<(), LogError> {
        let name = &self.name;
        if !directory.claim(name, self.known)? {
            return Ok(());
        }
        if let Some(known) = self.known.filter(|_| self.lacks_journal) {
            error!(
                log = name,
                directory = directory.location(),
                "a log was moved here without a clean shutdown, and the journal of its former \
                 directory is unavailable; the replica counts as incomplete. See `ottla topic damage`"
            );
            directory.inventory().suspect_lost_tail(name, known.id)?;
        }
        let config = Arc::clone(&self.config);
        directory.load_without_expiry(name, config, self.redundancy, now_ms).map(drop)
    }
}
