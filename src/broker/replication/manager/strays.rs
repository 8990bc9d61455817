//! Logs in this node's directories that are not its replicas.
//!
//! A log that this node created is deleted if its topic was deleted or its replica was reassigned. If
//! it could be the last copy of some records, it is set aside (`-stray`), and only an operator removes
//! it. Logs that the node did not create are set aside before they are opened (`log::directory::ownership`).

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::base::{BlockingStopped, PartitionIndex, TopicId, TopicPartition};
use ottla_log::{Log, LogDirectory, directory::ownership::KnownTopic};
use ottla_metadata::MetadataImage;
use tracing::{info, warn};

use super::moves::split;
use crate::{Partitions, with_space};

const NOT_OURS: &str = "this node did not create the log";
const WAS_OFFLINE: &str = "its directory was offline, so the other replicas may have \
                           continued without some of its records";
const UNREGISTERED: &str = "the cluster's metadata has neither its topic nor this node, so the \
                            metadata may have been lost or replaced";
const OLD_METADATA: &str = "the cluster's metadata is older than the log directory, so it may have \
                            been restored from a backup";

impl Partitions {
    /// What the image has under the name of a log.
    pub(crate) fn known_topic(&self, image: &MetadataImage, log: &str) -> Option<KnownTopic> {
        let (topic, index) = split(log)?;
        let topic = image.topic_by_name(topic)?;
        let node = self.config.node.node_id;
        let is_replica = topic.partition(index).is_some_and(|one| one.replicas.contains(&node));
        Some(KnownTopic { id: topic.id, is_replica })
    }

    /// Deletes the loaded logs whose topic was deleted, or whose replica was reassigned, while the node
    /// was down. A log is set aside instead if the image does not prove that its records are obsolete.
    pub(crate) async fn delete_strays(
        &self,
        directory: &Arc<LogDirectory>,
        image: &MetadataImage,
    ) -> Result<(), BlockingStopped> {
        let node = self.config.node.node_id;
        let id = directory.meta().map(|meta| meta.directory_id);
        // After a quorum recovery, the metadata may lack topics and assignments that this node had.
        let known = image.broker(node).filter(|known| known.recovered_at().is_none());
        let was_there = id.zip(known).is_some_and(|(id, known)| known.has_online(id));
        let is_newer = known.is_some_and(|known| directory.is_newer_than(known.epoch));
        let mut strays = Vec::new();
        for log in directory.logs() {
            let Some((topic, partition)) = log.name().rsplit_once('-') else { continue };
            let Ok(partition) = partition.parse().map(PartitionIndex) else { continue };
            let id = TopicPartition { topic: log.topic_id(), partition };
            if image.partition(id).is_some_and(|known| known.replicas.contains(&node)) {
                continue;
            }
            // Absence from the image proves a deletion only if the image is at least as new as the
            // directory, and this node's registration has the directory online.
            let kept = match image.topic(id.topic) {
                Some(known) if &*known.name != topic => Some(NOT_OURS),
                _ if is_newer => Some(OLD_METADATA),
                Some(_) => (!was_there).then_some(WAS_OFFLINE),
                None if id.topic == TopicId::NONE && image.topic_by_name(topic).is_none() => {
                    Some(NOT_OURS)
                }
                None if image.broker(node).is_none() => Some(UNREGISTERED),
                None => (!was_there).then_some(WAS_OFFLINE),
            };
            strays.push((
                topic.to_owned(),
                partition,
                kept.map(|reason| (Arc::clone(&log), reason)),
            ));
        }
        let pool = &self.io_of(directory).background;
        let directories = [Arc::clone(directory)];
        let directory = Arc::clone(directory);
        let put_away = move || {
            // A failure takes the directory offline and is logged there.
            drop(directory.finish_claims());
            let mut deleted = Vec::new();
            let mut errors = Vec::new();
            for (topic, partition, kept) in &strays {
                if let Some((log, reason)) = kept {
                    warn!(
                        log = log.name(),
                        reason,
                        "set aside a stray log: remove it once you are sure its records are \
                             not needed"
                    );
                    errors.extend(directory.set_aside(log).err());
                } else {
                    info!(
                        %topic, %partition,
                        "deleting a log that belongs to no topic on this node"
                    );
                    deleted.push((topic.as_str(), *partition));
                }
            }
            errors.extend(directory.delete_all(&deleted).err());
            for error in errors {
                warn!(%error, "cannot delete or set aside a stray log");
            }
        };
        with_space(pool, &directories, put_away).await
    }

    /// Keeps one of several logs of a replica, normally the one in the directory that the image names.
    /// They arise if an operator copies a log, or if one was re-created while its directory was offline.
    pub(crate) async fn set_doubles_aside(
        &self,
        image: &MetadataImage,
    ) -> Result<(), BlockingStopped> {
        let node = self.config.node.node_id;
        let mut seen = BTreeMap::<String, (Arc<LogDirectory>, Arc<Log>)>::new();
        let mut aside = Vec::new();
        for directory in self.working_directories() {
            for log in directory.logs() {
                let name = log.name().to_owned();
                let Some((other, of)) = seen.remove(&name) else {
                    seen.insert(name, (Arc::clone(directory), log));
                    continue;
                };
                let index = name.rsplit_once('-').and_then(|(_, index)| index.parse().ok());
                let partition = index.and_then(|index| {
                    let id =
                        TopicPartition { topic: log.topic_id(), partition: PartitionIndex(index) };
                    image.partition(id)
                });
                let assigned = partition.and_then(|partition| partition.directory(node));
                let is_assigned =
                    |one: &LogDirectory| one.meta().map(|meta| meta.directory_id) == assigned;
                let is_only = partition.is_some_and(|partition| *partition.replicas == [node]);
                let is_kept = if is_only && is_stand_in(&log, &of) != is_stand_in(&of, &log) {
                    is_stand_in(&of, &log)
                } else {
                    is_assigned(directory)
                        || (!is_assigned(&other) && log.log_end_offset() > of.log_end_offset())
                };
                let ((kept, log), stray) = if is_kept {
                    ((Arc::clone(directory), log), (other, of))
                } else {
                    ((other, of), (Arc::clone(directory), log))
                };
                // The log that the node last used knows how far the partition had reached.
                let lost = stray.1.lost_tail().filter(|lost| {
                    is_only && !is_assigned(&kept) && lost.reached > log.log_end_offset()
                });
                aside.push((stray, lost.map(|lost| (Arc::clone(&log), lost))));
                seen.insert(name, (kept, log));
            }
        }
        for ((directory, log), inherited) in aside {
            let pool = &self.io_of(&directory).background;
            let directories = [Arc::clone(&directory)];
            let set_aside = move || {
                let location = directory.location();
                warn!(
                    log = log.name(),
                    directory = location,
                    "set aside a stray log because the replica is now in another log directory: \
                     remove its directory (suffix -stray) once you are sure its records are not \
                     needed"
                );
                // The loss is recorded first. A crash between the steps then leaves both logs, and
                // not a shorter one that appears complete.
                let marked = inherited.map_or(Ok(()), |(kept, lost)| kept.mark_lost_tail(lost));
                if let Err(error) = marked.and_then(|()| directory.set_aside(&log)) {
                    warn!(
                        log = log.name(), directory = location, %error,
                        "cannot set aside a stray log"
                    );
                }
            };
            with_space(pool, &directories, set_aside).await?;
        }
        self.release_missing(image, |name| seen.contains_key(name)).await
    }

    /// Stops expecting the missing logs that are no longer this node's replicas, or that were loaded
    /// from another directory.
    async fn release_missing(
        &self,
        image: &MetadataImage,
        is_loaded: impl Fn(&str) -> bool,
    ) -> Result<(), BlockingStopped> {
        for directory in self.working_directories() {
            let obsolete = directory.unopened_logs().into_iter().filter(|(name, id)| {
                let known = self.known_topic(image, name).filter(|known| known.is_replica);
                is_loaded(name) || known.is_none_or(|known| ![known.id, TopicId::NONE].contains(id))
            });
            let names: Vec<_> = obsolete.map(|(name, _)| name).collect();
            if !names.is_empty() {
                let pool = &self.io_of(directory).background;
                let directory = Arc::clone(directory);
                // A failure takes the directory offline and is logged there.
                pool.run(move || drop(directory.release(names))).await?;
            }
        }
        Ok(())
    }
}

/// Whether `log` was re-created for a missing `original`, and has accepted no records of its own since.
fn is_stand_in(log: &Log, original: &Log) -> bool {
    let start = log.log_start_offset();
    let lacks_start =
        log.damaged_ranges().first().is_some_and(|range| range.offsets.start == start);
    let is_unused = log.lost_tail().is_some() || log.log_end_offset() == original.log_end_offset();
    log.log_end_offset().0 == 0 || (lacks_start && is_unused && !original.is_damaged())
}

#[cfg(test)]
mod tests;
