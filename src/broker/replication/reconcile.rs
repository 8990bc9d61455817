//! Applies the metadata image to this node's replicas: loads, creates and deletes logs, and assigns
//! roles.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use futures::{StreamExt, stream};
use tracing::{error, warn};

use super::{
    OpenError, Partition, Partitions, directories::PendingLogs, leader::Registration,
    partition::Assignment, topic_configs::TopicConfigs,
};
use crate::{
    base::{NodeId, Offset, PartitionIndex, TopicPartition},
    config::TopicConfig,
    log::{self, LogConfig, LogDirectory, LogError, ownership::KnownTopic},
    metadata::{self, ConfigResource, ConfigResourceType, MetadataDelta, MetadataImage},
};

/// Logs that are opened or created at a time, per step.
const OPEN_BATCH: usize = 64;

impl Partitions {
    /// Opens the logs that are there, deletes those whose topic is gone, and takes up what the image
    /// gives to this node. `progress` hears how many of how many logs are open.
    ///
    /// # Errors
    /// Where the node stops. A directory that fails goes offline, and its replicas with it.
    pub async fn open(
        &self,
        image: &MetadataImage,
        progress: impl Fn(usize, usize),
    ) -> Result<(), OpenError> {
        let configs = TopicConfigs::new(&self.config.node, image);
        let directories = self.config.directories.clone();
        // A directory that fails at it is offline, and says so.
        let _ = self.config.blocking.run(move || log::settle(&directories)).await?;
        for directory in self.working_directories() {
            self.load(directory, image, &configs, &progress).await?;
            self.delete_strays(directory, image).await?;
        }
        self.set_doubles_aside(image).await?;
        self.delete_stray_moved(image).await?;
        self.reconcile(image).await?;
        self.resume_moves(image, |topic| configs.log(topic)).await?;
        self.opened.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Brings the replicas in line with an image, whatever was there before.
    ///
    /// # Errors
    /// Where the node stops.
    pub async fn reconcile(&self, image: &MetadataImage) -> Result<(), OpenError> {
        let configs = TopicConfigs::new(&self.config.node, image);
        let mine: BTreeSet<_> = image.partitions_of(self.config.node.node_id).collect();
        self.know_oneself(image);
        self.shared.throttles.set(configs.rates());
        self.delete(|id| !mine.contains(id)).await?;
        self.take_up(image, &configs, mine.into_iter().collect()).await
    }

    /// Brings the replicas in line with a change.
    ///
    /// # Errors
    /// Where the node stops.
    pub async fn apply(
        &self,
        image: &MetadataImage,
        delta: &MetadataDelta,
    ) -> Result<(), OpenError> {
        let configs = TopicConfigs::new(&self.config.node, image);
        let node = self.config.node.node_id;
        let mut changed = BTreeSet::new();
        for (topic, change) in delta.topics() {
            if change.deleted {
                self.delete(|id| id.topic == *topic).await?;
                continue;
            }
            let id = |partition: &PartitionIndex| TopicPartition {
                topic: *topic,
                partition: *partition,
            };
            changed.extend(change.partitions.iter().map(id));
        }
        let leaves = |id: &TopicPartition| {
            changed.contains(id) && image.partition(*id).is_none_or(|p| !p.replicas.contains(&node))
        };
        // It looks at every replica of this node.
        if changed.iter().any(leaves) {
            self.delete(leaves).await?;
        }
        // Which replicas may be in sync, and what this node may do, depends on registrations.
        for broker in delta.brokers() {
            let online = self.online.read();
            changed.extend(image.partitions_of(*broker).filter(|id| online.contains_key(id)));
        }
        self.know_oneself(image);
        self.take_up(image, &configs, changed.into_iter().collect()).await?;
        self.apply_configs(image, delta, &configs);
        Ok(())
    }

    fn know_oneself(&self, image: &MetadataImage) {
        let own = image.broker(self.config.node.node_id);
        let own = own.filter(|broker| broker.incarnation_id == self.config.incarnation);
        *self.broker_epoch.lock() = own.map(|broker| broker.epoch);
    }

    async fn load(
        &self,
        directory: &Arc<LogDirectory>,
        image: &MetadataImage,
        configs: &TopicConfigs<'_>,
        progress: &impl Fn(usize, usize),
    ) -> Result<(), OpenError> {
        let names = directory.found();
        let now_ms = self.config.clock.wall_ms();
        let chunks: Vec<Vec<_>> = names
            .chunks(OPEN_BATCH)
            .map(|names| {
                let config = |name: &String| {
                    let topic = name.rsplit_once('-').map_or(name.as_str(), |(topic, _)| topic);
                    (name.clone(), self.known_topic(image, name), configs.log(topic))
                };
                names.iter().map(config).collect()
            })
            .collect();
        let load = |chunk: Vec<(String, Option<KnownTopic>, Arc<LogConfig>)>| {
            let directory = Arc::clone(directory);
            self.config.blocking.run(move || {
                let opened = chunk.len();
                for (name, known, config) in chunk {
                    load_one(&directory, &name, known, config, now_ms);
                }
                opened
            })
        };
        let threads = configs.broker().num_recovery_threads_per_data_dir;
        let threads = usize::try_from(threads).unwrap_or(1).max(1);
        let mut loading = stream::iter(chunks.into_iter().map(load)).buffer_unordered(threads);
        let mut opened = 0;
        while let Some(count) = loading.next().await {
            opened += count?;
            progress(opened, names.len());
        }
        Ok(())
    }

    async fn take_up(
        &self,
        image: &MetadataImage,
        configs: &TopicConfigs<'_>,
        ids: Vec<TopicPartition>,
    ) -> Result<(), OpenError> {
        self.make_way(image, &ids);
        let missing: Vec<_> = ids.iter().copied().filter(|id| self.lookup(*id).is_none()).collect();
        for chunk in missing.chunks(OPEN_BATCH) {
            self.create(image, configs, chunk).await?;
        }
        for id in &ids {
            self.assign(image, configs, *id);
        }
        self.compare_places(image, &ids);
        Ok(self.delete_moved(image, &ids).await?)
    }

    async fn create(
        &self,
        image: &MetadataImage,
        configs: &TopicConfigs<'_>,
        ids: &[TopicPartition],
    ) -> Result<(), OpenError> {
        let node = self.config.node.node_id;
        let now_ms = self.config.clock.wall_ms();
        let mut pending = PendingLogs::default();
        let mut jobs = Vec::with_capacity(ids.len());
        for id in ids {
            let Some(topic) = image.topic(id.topic) else { continue };
            let Some(registered) = topic.partition(id.partition) else { continue };
            let Some(directory) = registered.directory(node) else { continue };
            let is_only = *registered.replicas == [node] && self.has_lost(image, directory);
            let directory = self.place(*id, &topic.name, directory, &mut pending);
            let config = configs.log(&topic.name);
            jobs.push((*id, Arc::clone(&topic.name), config, directory, is_only));
        }
        if jobs.is_empty() {
            return Ok(());
        }
        let metrics = self.config.metrics.clone();
        let create = move || {
            let mut created = Vec::with_capacity(jobs.len());
            for (id, topic, config, directory, is_only) in jobs {
                let log = directory.and_then(|directory| {
                    let is_lost = is_only && directory.log(&topic, id.partition).is_none();
                    let log = directory.create(&topic, id.partition, id.topic, config, now_ms)?;
                    if is_lost {
                        metrics.unclean_leaderships.increment(1);
                        error!(
                            log = log.name(),
                            "re-creating a partition's only replica empty because its disk is \
                             missing: acknowledged records are lost. If the disk is just \
                             unmounted, stop this node and mount it before more is written"
                        );
                    } else if is_only {
                        warn!(
                            log = log.name(),
                            "the disk with a partition's only replica is back. Any records \
                             produced while it was missing are only on the disk that replaced it"
                        );
                    }
                    let high_watermark = directory.high_watermark(log.name());
                    Ok((log, high_watermark.unwrap_or(Offset::ZERO)))
                });
                created.push((id, topic, log));
            }
            created
        };
        for (id, topic, log) in self.config.blocking.run(create).await? {
            match log {
                Ok((log, high_watermark)) => {
                    let config = configs.topic(&topic);
                    let shared = Arc::clone(&self.shared);
                    let partition = Partition::new(id, topic, log, high_watermark, config, shared);
                    self.offline.write().remove(&id);
                    self.online.write().insert(id, partition);
                }
                Err(error) => {
                    if self.offline.write().insert(id) {
                        error!(%topic, partition = %id.partition, %error, "a replica is offline");
                    }
                }
            }
        }
        Ok(())
    }

    /// Has a replica do what the image says, as the image has it set.
    fn assign(&self, image: &MetadataImage, configs: &TopicConfigs<'_>, id: TopicPartition) {
        let (Some(partition), Some(registered)) = (self.lookup(id), image.partition(id)) else {
            return;
        };
        let (config, log_config) = configs.both(partition.topic());
        partition.log().set_config(log_config);
        let node = self.config.node.node_id;
        // What an image says that does not know this process speaks of another one.
        let assignment = match (registered.leader, self.broker_epoch()) {
            (Some(leader), Some(_)) if leader == node => {
                let balanced = match registered.is_balancing {
                    true => registered.adding_replicas.to_vec(),
                    false => Vec::new(),
                };
                Assignment::Lead(registration(image, registered, &config), balanced)
            }
            (Some(leader), Some(broker_epoch)) => {
                let leader_epoch = registered.leader_epoch;
                Assignment::Follow { leader, leader_epoch, broker_epoch }
            }
            _ => Assignment::Rest,
        };
        partition.assign(assignment, config);
    }

    /// Deletes the replicas that are not this node's any more.
    async fn delete(&self, is_gone: impl Fn(&TopicPartition) -> bool) -> Result<(), OpenError> {
        let gone: Vec<_> = {
            let mut online = self.online.write();
            online.extract_if(|id, _| is_gone(id)).map(|(_, partition)| partition).collect()
        };
        self.offline.write().retain(|id| !is_gone(id));
        self.misplaced.send_if_modified(|misplaced| {
            misplaced.retain(|id, _| !is_gone(id));
            false
        });
        if gone.is_empty() {
            return Ok(());
        }
        self.give_up_moves(&is_gone).await?;
        for partition in &gone {
            partition.rest();
        }
        // A directory that has none of their files is not waited for.
        let mut deletions = Vec::new();
        for directory in self.directories() {
            let has_files = |partition: &&Arc<Partition>| {
                directory.stores(&partition.log())
                    || directory.has_moved(partition.topic(), partition.id().partition)
            };
            let gone: Vec<_> = gone.iter().filter(has_files).cloned().collect();
            if !gone.is_empty() {
                let (pool, directory) = (&self.io_of(directory).background, Arc::clone(directory));
                deletions.push(pool.run(move || delete_logs(&directory, &gone)));
            }
        }
        Ok(futures::future::join_all(deletions).await.into_iter().collect::<Result<(), _>>()?)
    }

    fn apply_configs(
        &self,
        image: &MetadataImage,
        delta: &MetadataDelta,
        configs: &TopicConfigs<'_>,
    ) {
        let has = |kind| delta.configs().keys().any(|resource| resource.kind == kind);
        let brokers = has(ConfigResourceType::Broker);
        if !brokers && !has(ConfigResourceType::Topic) {
            return;
        }
        let changed = |partition: &Arc<Partition>| {
            brokers || delta.configs().contains_key(&ConfigResource::topic(partition.topic()))
        };
        if brokers {
            self.shared.throttles.set(configs.rates());
        }
        for partition in self.all().iter().filter(|partition| changed(partition)) {
            for one in self.moves().iter().filter(|one| one.partition().id() == partition.id()) {
                one.future().set_config(configs.log(partition.topic()));
            }
            self.assign(image, configs, partition.id());
        }
    }
}

/// A partition's registration as its leader acts on it.
fn registration(
    image: &MetadataImage,
    registered: &metadata::Partition,
    config: &TopicConfig,
) -> Registration {
    let active = |node: &NodeId| {
        let broker = image.broker(*node).filter(|broker| registered.is_active_on(broker))?;
        Some((*node, broker.epoch))
    };
    Registration {
        leader_epoch: registered.leader_epoch,
        partition_epoch: registered.partition_epoch,
        replicas: registered.replicas.iter().copied().collect(),
        isr: registered.isr.iter().copied().collect(),
        recovering: registered.recovering,
        min_insync_replicas: registered
            .min_isr(usize::try_from(config.min_insync_replicas).unwrap_or(1)),
        active: registered.replicas.iter().filter_map(active).collect(),
    }
}

/// Deletes what `directory` has of the logs of `gone`. Blocks.
fn delete_logs(directory: &LogDirectory, gone: &[Arc<Partition>]) {
    let mut held = Vec::new();
    let mut errors = Vec::new();
    for partition in gone {
        let (topic, index) = (partition.topic(), partition.id().partition);
        errors.extend(directory.delete_moved(&format!("{topic}-{index}")).err());
        let log = directory.log(topic, index);
        if log.is_some_and(|log| Arc::ptr_eq(&log, &partition.log())) {
            held.push((&**topic, index));
        }
    }
    errors.extend(directory.delete_all(&held).err());
    for error in errors {
        warn!(directory = directory.location(), %error, "logs could not be deleted");
    }
}

fn load_one(
    directory: &LogDirectory,
    name: &str,
    known: Option<KnownTopic>,
    config: Arc<LogConfig>,
    now_ms: i64,
) {
    let load = |is_own: bool| is_own.then(|| directory.load(name, config, now_ms)).transpose();
    match directory.claim(name, known).and_then(load) {
        // Recovery has logged any truncation, and the directory has logged its failure.
        Ok(_) | Err(LogError::Offline { .. }) => {}
        Err(error) => error!(log = name, %error, "a log could not be opened"),
    }
}
