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
        let id = directory.ownership().meta().map(|meta| meta.directory_id);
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
            drop(directory.ownership().finish_claims());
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
                let is_assigned = |one: &LogDirectory| {
                    one.ownership().meta().map(|meta| meta.directory_id) == assigned
                };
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
            let obsolete =
                directory.inventory().unopened_logs().into_iter().filter(|(name, id)| {
                    let known = self.known_topic(image, name).filter(|known| known.is_replica);
                    is_loaded(name)
                        || known.is_none_or(|known| ![known.id, TopicId::NONE].contains(id))
                });
            let names: Vec<_> = obsolete.map(|(name, _)| name).collect();
            if !names.is_empty() {
                let pool = &self.io_of(directory).background;
                let directory = Arc::clone(directory);
                // A failure takes the directory offline and is logged there.
                pool.run(move || drop(directory.inventory().release(names))).await?;
            }
        }
        Ok(())
    }
}

/// Whether `log` was re-created for a missing `original`, and has accepted no records of its own since.
fn is_stand_in(log: &Log, original: &Log) -> bool {
    let start = log.log_start_offset();
    let lacks_start =
        log.segments().damaged_ranges().first().is_some_and(|range| range.offsets.start == start);
    let is_unused = log.lost_tail().is_some() || log.log_end_offset() == original.log_end_offset();
    log.log_end_offset().0 == 0 || (lacks_start && is_unused && !original.segments().is_damaged())
}

#[cfg(test)]
mod tests {
    //! A start deletes the node's own obsolete logs, and no file that the node did not create.

    use std::io::IoSlice;

    use ottla_core::base::{ClusterId, DirectoryId, NodeId, Offset};
    use ottla_log::{Dir as _, MetaProperties, Open, SimDir, directory::ownership::MARKED};
    use ottla_metadata::{Batch, records::RegisterBrokerRecord};
    use uuid::Uuid;

    use super::*;
    use crate::tests::{DIRECTORY, INCARNATION, NODE, NOW_MS, append, image, opened};

    const TOPIC: TopicId = TopicId(Uuid::from_u128(7));
    const OTHER_TOPIC: TopicId = TopicId(Uuid::from_u128(8));
    const SEGMENT: &str = "00000000000000000000.log";
    /// Recovery would truncate this, so finding it unchanged shows that the log was never opened.
    const FOREIGN: &[u8] = b"foreign records";

    fn write(dir: &SimDir, path: &str, content: &[u8]) {
        if let Some((parent, _)) = path.rsplit_once('/') {
            dir.create_dir(parent).unwrap();
        }
        dir.open(path, Open::Truncated).unwrap().write_at(0, &mut [IoSlice::new(content)]).unwrap();
    }

    /// Copies a log of another system to `name`, over any files that are there.
    fn copy_in(dir: &SimDir, name: &str, topic_id: Option<TopicId>) {
        write(dir, &format!("{name}/{SEGMENT}"), FOREIGN);
        if let Some(id) = topic_id {
            let metadata = format!("version: 0\ntopic_id: {id}");
            write(dir, &format!("{name}/partition.metadata"), metadata.as_bytes());
        }
    }

    fn names(dir: &SimDir, path: &str) -> Vec<String> {
        dir.list(path).unwrap().into_iter().map(|entry| entry.name).collect()
    }

    fn directories(dir: &SimDir) -> Vec<String> {
        let entries = dir.list("").unwrap().into_iter();
        entries.filter(|entry| entry.is_dir).map(|entry| entry.name).collect()
    }

    /// The paths of the files whose content is [`FOREIGN`].
    fn foreign_files(dir: &SimDir) -> Vec<String> {
        let paths = directories(dir)
            .into_iter()
            .flat_map(|log| names(dir, &log).into_iter().map(move |file| format!("{log}/{file}")));
        let is_foreign = |path: &String| {
            let mut content = [0; 64];
            let read = dir.open(path, Open::Existing).unwrap().read_at(0, &mut content).unwrap();
            content[..read] == *FOREIGN
        };
        paths.filter(is_foreign).collect()
    }

    /// Registers this node with its directory, as a running node does.
    fn registered(image: &MetadataImage) -> MetadataImage {
        let broker = RegisterBrokerRecord {
            broker_id: NODE.0,
            incarnation_id: INCARNATION.into(),
            log_dirs: vec![Uuid::from_u128(DIRECTORY).into()],
            ..RegisterBrokerRecord::default()
        };
        let batch = Batch { metadata_version: 1, records: vec![broker.into()] };
        image.apply(image.applied_index() + 1, &batch).0
    }

    /// An image that knows this node, but no topic.
    fn without_topics() -> MetadataImage {
        registered(&MetadataImage::default())
    }

    /// Starts on `dir`, removes deleted logs and stops. Returns the end offset of `t-0`, if it is served.
    async fn restart(dir: &SimDir, image: &MetadataImage) -> Option<Offset> {
        let partitions = opened(std::slice::from_ref(dir), image).await;
        partitions.directories()[0].ownership().sweep().unwrap();
        assert!(partitions.failure().is_none(), "{:?}", partitions.failure());
        let end = partitions.all().first().map(|partition| partition.log().log_end_offset());
        partitions.close();
        dir.kill();
        end
    }

    /// The directory of a stopped node, with one record in `t-0`.
    async fn used_directory() -> SimDir {
        let dir = SimDir::named("-a");
        let partitions = opened(std::slice::from_ref(&dir), &image(TOPIC, 1)).await;
        append(&partitions.all()[0]).await;
        partitions.close();
        dir.kill();
        dir
    }

    /// The same as a release without owner markers leaves it.
    async fn unmarked_directory() -> SimDir {
        let dir = used_directory().await;
        dir.revert_to_old_layout();
        dir.remove_file(MARKED).unwrap();
        let marker = names(&dir, "t-0").into_iter().find(|name| name.starts_with("ottla-owner."));
        dir.remove_file(&format!("t-0/{}", marker.unwrap())).unwrap();
        dir
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_of_a_topic_deleted_during_downtime_is_removed() {
        let upgraded = unmarked_directory().await;
        assert_eq!(restart(&upgraded, &image(TOPIC, 1)).await, Some(Offset(1)));
        for dir in [used_directory().await, unmarked_directory().await, upgraded] {
            restart(&dir, &without_topics()).await;
            assert_eq!(directories(&dir), [""; 0]);
        }
        let dir = used_directory().await;
        assert_eq!(restart(&dir, &registered(&image(OTHER_TOPIC, 1))).await, Some(Offset::ZERO));
        assert_eq!(directories(&dir), ["t-0"]);
    }

    #[tokio::test(start_paused = true)]
    async fn foreign_directories_survive_unchanged() {
        let id = "0123456789abcdef0123456789abcdef";
        for dir in [used_directory().await, unmarked_directory().await] {
            copy_in(&dir, "kraft-0", Some(OTHER_TOPIC));
            copy_in(&dir, "zookeeper-0", None);
            copy_in(&dir, "t-1", None);
            copy_in(&dir, "backup-0", Some(TOPIC));
            copy_in(&dir, &format!("kraft-1.{id}-delete"), Some(OTHER_TOPIC));
            copy_in(&dir, &format!("kraft-2.{id}-future"), Some(OTHER_TOPIC));
            copy_in(&dir, "do-not-delete", None);
            write(&dir, "notes-2026/notes.tmp", FOREIGN);
            for _ in 0..2 {
                assert_eq!(restart(&dir, &image(TOPIC, 1)).await, Some(Offset(1)));
                assert_eq!(foreign_files(&dir).len(), 8, "{:?}", foreign_files(&dir));
            }
            assert_eq!(names(&dir, "notes-2026"), ["notes.tmp"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_foreign_log_copied_over_a_replica_is_set_aside() {
        for dir in [used_directory().await, unmarked_directory().await] {
            copy_in(&dir, "t-0", Some(OTHER_TOPIC));
            assert_eq!(restart(&dir, &image(TOPIC, 1)).await, Some(Offset::ZERO));
            assert!(matches!(&foreign_files(&dir)[..], [path] if path.contains("-stray/")));
        }
        // The checkpoint still lists the name, but the directory has markers by now.
        let dir = used_directory().await;
        dir.remove_dir("t-0").unwrap();
        copy_in(&dir, "t-0", Some(OTHER_TOPIC));
        restart(&dir, &without_topics()).await;
        assert_eq!(foreign_files(&dir).len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn the_logs_of_another_ottla_cluster_are_set_aside() {
        let dir = SimDir::named("-a");
        let theirs = LogDirectory::open(Arc::new(dir.clone())).unwrap();
        let (cluster_id, directory_id) =
            (Some(ClusterId(Uuid::from_u128(3))), DirectoryId::default());
        theirs
            .ownership()
            .set_meta(MetaProperties { cluster_id, node_id: NodeId(1), directory_id })
            .unwrap();
        let create = |topic| theirs.create(topic, PartitionIndex(0), TOPIC, Arc::default(), NOW_MS);
        create("live").unwrap();
        let deleted = create("deleted").unwrap();
        theirs.begin_future(&deleted, Arc::default(), NOW_MS).unwrap();
        theirs.delete("deleted", PartitionIndex(0)).unwrap();
        theirs.close().unwrap();
        dir.kill();

        restart(&dir, &without_topics()).await;
        let left = directories(&dir);
        assert!(left.len() == 3 && left.iter().all(|name| name.ends_with("-stray")), "{left:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_log_copied_in_while_the_node_runs_is_not_adopted_by_a_new_topic() {
        let dir = SimDir::named("-a");
        let partitions = opened(std::slice::from_ref(&dir), &without_topics()).await;
        copy_in(&dir, "t-0", Some(OTHER_TOPIC));
        partitions.reconcile(&image(TOPIC, 1)).await.unwrap();
        append(&partitions.all()[0]).await;
        partitions.reconcile(&without_topics()).await.unwrap();
        assert_eq!(partitions.directories()[0].ownership().sweep().unwrap(), 1);
        assert_eq!(foreign_files(&dir).len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_files_in_a_log_survive_recovery_and_topic_deletion() {
        let dir = used_directory().await;
        let unknown = ["00000000000000000000.log.bak", "a.cleaned", "a.deleted", "a.swap", "a.tmp"];
        for name in unknown {
            write(&dir, &format!("t-0/{name}"), FOREIGN);
        }
        write(&dir, &format!("t-0/{SEGMENT}.cleaned"), b"left by a compaction");
        assert_eq!(restart(&dir, &image(TOPIC, 1)).await, Some(Offset(1)));
        assert!(!names(&dir, "t-0").contains(&format!("{SEGMENT}.cleaned")));

        restart(&dir, &without_topics()).await;
        let [kept] = &directories(&dir)[..] else { panic!("{:?}", directories(&dir)) };
        assert!(kept.ends_with("-stray"));
        assert_eq!(names(&dir, kept), unknown);
    }

    #[tokio::test(start_paused = true)]
    async fn logs_are_kept_if_the_cluster_does_not_know_the_node() {
        let dir = used_directory().await;
        restart(&dir, &MetadataImage::default()).await;
        assert!(matches!(&directories(&dir)[..], [kept] if kept.ends_with("-stray")));
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_that_lost_its_partition_metadata_keeps_its_records() {
        let dir = used_directory().await;
        dir.remove_file("t-0/partition.metadata").unwrap();
        assert_eq!(restart(&dir, &image(TOPIC, 1)).await, Some(Offset(1)));
    }
}
