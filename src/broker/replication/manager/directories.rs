//! In which log directory a replica is, or is to be (KIP-858).
//!
//! The image names a replica's directory once this node has reported it. Until then, and after a
//! disk was replaced, the logs in the directories decide. While a directory is offline, no log is
//! created for a replica that may have one there, because an empty log could then lead.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use ottla_core::base::{DirectoryId, TopicPartition};
use ottla_log::{CreateError, LogDirectory, LogError};
use ottla_metadata::{MetadataImage, directory};
use tokio::sync::watch;

use crate::{Partition, Partitions};

/// Why a replica is offline.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlaceError {
    /// Its log cannot be had.
    #[error(transparent)]
    Create(#[from] CreateError),
    /// Beginning an empty log would hide the one that may be there.
    #[error("its log was not found, and {location}, which may contain it, is offline")]
    Hidden { location: String },
}

/// The replicas of this node whose directory the image does not name as it is.
pub type Misplaced = BTreeMap<TopicPartition, DirectoryId>;

/// How many logs were placed in each directory but are not created yet.
#[derive(Default)]
pub(crate) struct PendingLogs(Vec<(Arc<LogDirectory>, usize)>);

impl PendingLogs {
    /// The number of logs that `directory` will have.
    fn total(&self, directory: &Arc<LogDirectory>) -> usize {
        let pending = self.0.iter().find(|(one, _)| Arc::ptr_eq(one, directory));
        directory.log_count() + pending.map_or(0, |(_, count)| *count)
    }

    fn add(&mut self, directory: &Arc<LogDirectory>) {
        match self.0.iter_mut().find(|(one, _)| Arc::ptr_eq(one, directory)) {
            Some((_, count)) => *count += 1,
            None => self.0.push((Arc::clone(directory), 1)),
        }
    }
}

impl Partitions {
    /// The log directories that have not failed.
    pub fn working_directories(&self) -> impl Iterator<Item = &Arc<LogDirectory>> {
        self.config.directories.iter().filter(|directory| directory.failure().is_none())
    }

    /// How many log directories have failed.
    #[must_use]
    pub fn failures(&self) -> watch::Receiver<usize> {
        self.failures.subscribe()
    }

    /// Why no log directory works any more, if none does: the first one's failure.
    #[must_use]
    pub fn failure(&self) -> Option<Arc<LogError>> {
        let directories = &self.config.directories;
        let failed = directories.iter().all(|directory| directory.failure().is_some());
        directories.first().filter(|_| failed)?.failure()
    }

    /// The replicas whose directory the controller is to be told of (KIP-858). On a node with one
    /// directory these are only the ones that were in another: it need not be told where else.
    #[must_use]
    pub fn misplaced(&self) -> watch::Receiver<Misplaced> {
        self.misplaced.subscribe()
    }

    /// The controller was told of these.
    pub fn told(&self, told: &Misplaced) {
        self.misplaced.send_if_modified(|misplaced| {
            misplaced.retain(|id, directory| told.get(id) != Some(directory));
            // A removal leaves nothing to report, so the watcher is not woken.
            false
        });
    }

    /// Whether the disk is gone that had a replica which the image has in `registered`. Where that names
    /// none, the node had one disk, by which it is known since it registered last.
    pub(crate) fn has_lost(&self, image: &MetadataImage, registered: DirectoryId) -> bool {
        let own: Vec<_> =
            self.config.directories.iter().filter_map(|one| one.ownership().meta()).collect();
        let is_own = |id: &DirectoryId| own.iter().any(|meta| meta.directory_id == *id);
        if registered != directory::UNASSIGNED {
            return !is_own(&registered);
        }
        let known = image.broker(self.config.node.node_id).map(|known| &known.directories[..]);
        known.is_some_and(|known| !known.is_empty() && !known.iter().any(is_own))
    }

    /// The directory that has a replica's log, or that gets it: the one that the image names, or else
    /// the responsive one with the fewest logs. A log that does not exist yet is added to `pending`.
    pub(crate) fn place(
        &self,
        id: TopicPartition,
        topic: &str,
        registered: DirectoryId,
        pending: &mut PendingLogs,
    ) -> Result<Arc<LogDirectory>, PlaceError> {
        let directory = self.choose_directory(id, topic, registered, pending)?;
        if directory.log(topic, id.partition).is_none() {
            pending.add(&directory);
        }
        Ok(directory)
    }

    fn choose_directory(
        &self,
        id: TopicPartition,
        topic: &str,
        registered: DirectoryId,
        pending: &PendingLogs,
    ) -> Result<Arc<LogDirectory>, PlaceError> {
        let directories = &self.config.directories;
        let is_named = |one: &&Arc<LogDirectory>| {
            one.ownership().meta().is_some_and(|meta| meta.directory_id == registered)
        };
        let holds = |one: &&Arc<LogDirectory>| {
            one.log(topic, id.partition).is_some_and(|log| log.topic_id() == id.topic)
        };
        let named = directories.iter().find(is_named);
        // A directory that has failed counts only as long as the image does not name another.
        let has =
            |one: &&Arc<LogDirectory>| holds(one) && (named.is_none() || one.failure().is_none());
        let held = named.filter(holds).or_else(|| directories.iter().find(has));
        let offline = directories.iter().find(|directory| directory.failure().is_some());
        if held.is_none() && named.is_some_and(|one| one.moved().has(topic, id.partition)) {
            let location = offline
                .map_or_else(|| "the directory it moved to".to_owned(), |one| one.location());
            return Err(PlaceError::Hidden { location });
        }
        if let Some(known) = held.or(named) {
            return Ok(Arc::clone(known));
        }
        // A replica that is assigned while the node runs has no earlier log. At startup, a missing
        // log may be in the offline directory.
        let is_new = self.opened.load(Ordering::Relaxed) && !self.is_offline(id);
        if let Some(offline) = offline.filter(|_| !is_new) {
            return Err(PlaceError::Hidden { location: offline.location() });
        }
        // Only the directory that lost a log can record that its successor is incomplete.
        if let Some(former) =
            self.working_directories().find(|one| one.inventory().misses(topic, id))
        {
            return Ok(Arc::clone(former));
        }
        let chosen = self.moves.choice(topic, id.partition);
        let chosen = self.working_directories().find(|one| Some(one.location()) == chosen);
        if let Some(chosen) = chosen {
            return Ok(Arc::clone(chosen));
        }
        let emptiest = self.working_directories().min_by_key(|directory| {
            (self.overdue.uses_directory(directory), pending.total(directory))
        });
        Ok(Arc::clone(emptiest.unwrap_or(&directories[0])))
    }

    /// Notes which of these replicas the image has in another directory than they are in.
    pub(crate) fn compare_places(&self, image: &MetadataImage, ids: &[TopicPartition]) {
        let is_only_one = self.config.directories.len() == 1;
        let node = self.config.node.node_id;
        self.misplaced.send_if_modified(|misplaced| {
            let mut changed = false;
            for id in ids {
                let said = image.partition(*id).and_then(|partition| partition.directory(node));
                if is_only_one && said == Some(directory::UNASSIGNED) {
                    misplaced.remove(id);
                    continue;
                }
                let is = match self.lookup(*id) {
                    Some(partition) => self.holder(&partition),
                    None if self.is_postponed(*id) => None,
                    None if self.is_gone_unnoticed(image, *id) => Some(directory::LOST),
                    // Where the image names a directory, that one is known to be offline.
                    None => (said == Some(directory::UNASSIGNED)).then_some(directory::LOST),
                };
                let is = is.filter(|is| said.is_some_and(|said| said != *is));
                changed |= is.is_some();
                match is {
                    Some(is) => drop(misplaced.insert(*id, is)),
                    None => drop(misplaced.remove(id)),
                }
            }
            changed
        });
    }

    /// Whether the image has a replica in the directory that it has left for one that is gone. Where no
    /// other is in sync, the partition had better wait for that one than take it for lost.
    fn is_gone_unnoticed(&self, image: &MetadataImage, id: TopicPartition) -> bool {
        let node = self.config.node.node_id;
        let (Some(topic), Some(known)) = (image.topic(id.topic), image.partition(id)) else {
            return false;
        };
        let named = self.working_directory(known.directory(node));
        named.is_some_and(|one| one.moved().has(&topic.name, id.partition))
            && known.isr.iter().any(|other| *other != node)
    }

    /// The directory of that id, unless it has failed.
    pub(crate) fn working_directory(&self, id: Option<DirectoryId>) -> Option<&Arc<LogDirectory>> {
        let id = id?;
        self.working_directories()
            .find(|one| one.ownership().meta().is_some_and(|meta| meta.directory_id == id))
    }

    /// The directory that holds the replica.
    pub(crate) fn holder(&self, partition: &Partition) -> Option<DirectoryId> {
        let (topic, index) = (partition.topic(), partition.id().partition);
        let mut directories = self.config.directories.iter();
        let holds = |directory: &&Arc<LogDirectory>| {
            directory.log(topic, index).is_some_and(|log| Arc::ptr_eq(&log, &partition.log()))
        };
        Some(directories.find(holds)?.ownership().meta()?.directory_id)
    }
}
