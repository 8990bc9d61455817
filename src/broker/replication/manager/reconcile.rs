//! Applies the metadata image to this node's replicas: loads, creates and deletes logs, and assigns
//! roles.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, future::join_all, stream};
use ottla_core::{
    base::{HashSet, NodeId, Offset, PartitionIndex, TopicPartition},
    config::TopicConfig,
};
use ottla_log::{CreateError, Log, LogConfig, LogDirectory, LogError, Writer};
use ottla_metadata::{ConfigResource, ConfigResourceType, MetadataDelta, MetadataImage};
use tokio::task::coop::consume_budget;
use tracing::{error, warn};

use super::{
    Obstacle,
    directories::{PendingLogs, PlaceError},
    found::FoundLog,
    moves::remove_left,
    overdue::{LogName, WAIT_MAX, delete_named, name_of},
    topic_configs::TopicConfigs,
};
use crate::{
    OpenError, Partition, Partitions,
    leader::{Registration, SlowPolicy},
    partition::{Assignment, Standing},
    with_space,
};

/// The logs that one job opens or creates.
const OPEN_BATCH: usize = 64;
/// The logs that are placed before any of them is created. Their jobs run concurrently, and leave
/// some of a directory's background threads free.
const CREATE_ROUND: usize = 2 * OPEN_BATCH;
/// The bound on `num.recovery.threads.per.data.dir`.
const RECOVERY_THREADS_MAX: usize = 64;
/// About the disk space of an empty log.
const NEW_LOG_BYTES: u64 = 16 << 10;

/// A replica whose log is to be created, or taken from those that were loaded.
pub(super) struct NewReplica {
    pub(super) id: TopicPartition,
    topic: Arc<str>,
    config: Arc<LogConfig>,
    /// It is the partition's only replica, and its registered directory is missing.
    is_only: bool,
}

/// A new replica's log and its checkpointed high watermark.
pub(super) type Creation = (Result<(Arc<Log>, Offset), CreateError>, NewReplica);

impl Partitions {
    /// Opens the existing logs, deletes those whose topic is gone, and starts the roles that the
    /// image assigns to this node. `progress` receives the number of open logs and their total.
    ///
    /// # Errors
    /// If the node is stopping. A directory that fails goes offline with its replicas.
    pub async fn open(
        &self,
        image: &MetadataImage,
        progress: impl Fn(usize, usize),
    ) -> Result<(), OpenError> {
        let configs = TopicConfigs::new(&self.config.node, image);
        self.configure_repair(image);
        let directories = self.config.directories.clone();
        // A crash may have interrupted a move between directories, so which copy counts is decided
        // before any log is loaded. A directory that fails here goes offline and logs why.
        let settle = move || ottla_log::settle(&directories);
        let _ = with_space(&self.config.blocking, self.directories(), settle).await?;
        let total = self.working_directories().map(|directory| directory.found().len()).sum();
        let opened = AtomicUsize::new(0);
        let progress = |more| progress(opened.fetch_add(more, Ordering::Relaxed) + more, total);
        let mut loads = Vec::new();
        for directory in self.working_directories() {
            loads.push(self.load(directory, image, &configs, &progress));
        }
        join_all(loads).await.into_iter().collect::<Result<(), _>>()?;
        // This needs the logs of all directories, and must leave one log per replica for
        // `reconcile`.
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
    /// If the node is stopping.
    pub async fn reconcile(&self, image: &MetadataImage) -> Result<(), OpenError> {
        let configs = TopicConfigs::new(&self.config.node, image);
        let mine: BTreeSet<_> = image.partitions_of(self.config.node.node_id).collect();
        self.know_oneself(image);
        self.enable_journals(image);
        self.apply_slow_policy(image);
        self.shared.throttles.set(configs.rates());
        // Deletions go first, because a re-created topic's logs have the same names.
        self.delete(|id| !mine.contains(id)).await?;
        self.take_up(image, &configs, mine.into_iter().collect()).await
    }

    /// Brings the replicas in line with a change.
    ///
    /// # Errors
    /// If the node is stopping.
    pub async fn apply(
        &self,
        image: &MetadataImage,
        delta: &MetadataDelta,
    ) -> Result<(), OpenError> {
        let configs = TopicConfigs::new(&self.config.node, image);
        let node = self.config.node.node_id;
        let mut changed = Vec::new();
        let mut deleted = HashSet::default();
        for (topic, change) in delta.topics() {
            if change.deleted {
                deleted.insert(*topic);
                continue;
            }
            let id = |partition: &PartitionIndex| TopicPartition {
                topic: *topic,
                partition: *partition,
            };
            changed.extend(change.partitions.iter().map(id));
        }
        let is_elsewhere =
            |id: &TopicPartition| image.partition(*id).is_none_or(|p| !p.replicas.contains(&node));
        let is_held = |id: &TopicPartition| {
            self.online.contains(*id) || self.is_offline(*id) || self.is_postponed(*id)
        };
        let left: HashSet<_> =
            changed.extract_if(.., |id| is_elsewhere(id)).filter(is_held).collect();
        // This scans every replica of this node.
        if !deleted.is_empty() || !left.is_empty() {
            self.delete(|id| deleted.contains(&id.topic) || left.contains(id)).await?;
        }
        // Which replicas may be in sync, and what this node may do, depends on registrations.
        for broker in delta.brokers() {
            changed.extend(image.partitions_of(*broker).filter(|id| self.online.contains(*id)));
        }
        // A stable sort merges the sorted runs in linear time.
        changed.sort();
        changed.dedup();
        self.know_oneself(image);
        self.enable_journals(image);
        self.apply_slow_policy(image);
        self.take_up(image, &configs, changed).await?;
        self.apply_configs(image, delta, &configs);
        Ok(())
    }

    /// Creates the logs that had to wait for their disks, as far as that is possible now.
    pub async fn create_postponed(&self, image: &MetadataImage) -> Result<(), OpenError> {
        let configs = TopicConfigs::new(&self.config.node, image);
        let ids: Vec<_> = self.postponed.lock().keys().copied().collect();
        let moving = std::mem::take(&mut *self.overdue.moving.lock());
        self.delete_replicas(moving, Duration::ZERO).await?;
        for creation in self.finish_overdue().await? {
            self.handle_created(&configs, creation);
        }
        self.take_up(image, &configs, ids).await
    }

    fn apply_slow_policy(&self, image: &MetadataImage) {
        let node = &self.config.node;
        let own = image.config_map(&ConfigResource::broker(node.node_id));
        let cluster_default = image.config_map(&ConfigResource::all_brokers());
        let found = node.layers(&own, &cluster_default).find("ottla.replica.slow.threshold.ms");
        let policy = SlowPolicy {
            threshold_ms: found.value.and_then(|value| u64::try_from(value.as_integer()?).ok()),
        };
        let former = std::mem::replace(&mut *self.shared.slow_policy.lock(), policy);
        if former != policy {
            self.all().iter().for_each(|partition| partition.set_slow_policy(policy));
        }
    }

    fn know_oneself(&self, image: &MetadataImage) {
        let own = image.broker(self.config.node.node_id);
        let own = own.filter(|broker| broker.incarnation_id == self.config.incarnation);
        let epoch = own.map(|broker| broker.epoch);
        let previous = std::mem::replace(&mut *self.broker_epoch.lock(), epoch);
        if let Some(epoch) = epoch.filter(|_| previous != epoch) {
            self.directories().iter().for_each(|directory| directory.set_broker_epoch(epoch));
        }
    }

    async fn load(
        &self,
        directory: &Arc<LogDirectory>,
        image: &MetadataImage,
        configs: &TopicConfigs<'_>,
        progress: &impl Fn(usize),
    ) -> Result<(), OpenError> {
        let names = directory.found();
        let now_ms = self.config.clock.wall_ms();
        let describe = |name: &String| self.found_log(directory, image, configs, name);
        let chunks: Vec<Vec<_>> =
            names.chunks(OPEN_BATCH).map(|names| names.iter().map(describe).collect()).collect();
        let threads = configs.broker_config().num_recovery_threads_per_data_dir;
        let threads = usize::try_from(threads).unwrap_or(1).clamp(1, RECOVERY_THREADS_MAX);
        // The setting may exceed the directory's background threads.
        let pool = self.io_of(directory).background.sibling("recovery", threads);
        let load = |chunk: Vec<FoundLog>| {
            let directories = std::slice::from_ref(directory);
            let directory = Arc::clone(directory);
            with_space(&pool, directories, move || {
                let opened = chunk.len();
                for found in chunk {
                    match found.load(&directory, now_ms) {
                        // Recovery has logged any truncation, and the directory has logged its failure.
                        Ok(()) | Err(LogError::Offline { .. }) => {}
                        Err(error) => error!(log = found.name, %error, "a log could not be opened"),
                    }
                }
                opened
            })
        };
        let mut loading = stream::iter(chunks.into_iter().map(load)).buffer_unordered(threads);
        while let Some(count) = loading.next().await {
            progress(count?);
        }
        Ok(self.delete_strays(directory, image).await?)
    }

    async fn take_up(
        &self,
        image: &MetadataImage,
        configs: &TopicConfigs<'_>,
        ids: Vec<TopicPartition>,
    ) -> Result<(), OpenError> {
        if self.working_directories().count() < self.directories().len() {
            self.make_way(image, &ids);
        }
        // All logs are created before any role is assigned, because `assign` skips a replica
        // without one.
        let missing: Vec<_> = ids.iter().copied().filter(|id| !self.online.contains(*id)).collect();
        for chunk in missing.chunks(CREATE_ROUND) {
            self.create(image, configs, chunk).await?;
        }
        for id in &ids {
            self.assign(image, configs, *id);
            // A failover changes thousands of roles, and this thread also serves clients.
            consume_budget().await;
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
        let mut placed: Vec<(Arc<LogDirectory>, Vec<NewReplica>)> = Vec::new();
        for &id in ids {
            let Some(topic) = image.topic(id.topic) else { continue };
            let Some(registered) = topic.partition(id.partition) else { continue };
            let Some(directory) = registered.directory(node) else { continue };
            let is_only = *registered.replicas == [node] && self.has_lost(image, directory);
            let config = configs.log(&topic.name);
            let topic = Arc::clone(&topic.name);
            // The overdue job may still create or delete a log of this name.
            if self.overdue.uses_name(&(Arc::clone(&topic), id.partition)) {
                self.postpone_for_slow_disk(id);
                continue;
            }
            let directory = match self.place(id, &topic, directory, &mut pending) {
                Ok(directory) if directory.failure().is_some() && self.is_postponed(id) => {
                    let location = directory.location();
                    self.mark_offline(id, &topic, &PlaceError::Hidden { location });
                    continue;
                }
                Ok(directory) if self.overdue.uses_directory(&directory) => {
                    self.postpone_for_slow_disk(id);
                    continue;
                }
                Ok(directory) => directory,
                Err(error) => {
                    self.mark_offline(id, &topic, &error);
                    continue;
                }
            };
            let replica = NewReplica { id, topic, config, is_only };
            let has_space = |(one, batch): &&mut (_, Vec<_>)| {
                Arc::ptr_eq(one, &directory) && batch.len() < OPEN_BATCH
            };
            match placed.iter_mut().find(has_space) {
                Some((_, batch)) => batch.push(replica),
                None => placed.push((directory, vec![replica])),
            }
        }
        let is_starting = self.is_starting();
        let mut jobs = Vec::new();
        for (directory, batch) in placed {
            let (ids, names): (Vec<_>, _) = batch.iter().map(|one| (one.id, one.name())).unzip();
            let target = Arc::clone(&directory);
            let job = move || {
                if is_starting {
                    directory.volume().measure();
                }
                let create = |one: NewReplica| (one.create(&directory, is_starting, now_ms), one);
                batch.into_iter().map(create).collect::<Vec<_>>()
            };
            jobs.push(async move {
                if is_starting {
                    let pool = &self.io_of(&target).background;
                    return with_space(pool, std::slice::from_ref(&target), job).await;
                }
                let created = self.change_logs(&target, names, job).await?;
                if created.is_none() {
                    ids.into_iter().for_each(|id| self.postpone_for_slow_disk(id));
                }
                Ok(created.unwrap_or_default())
            });
        }
        for created in join_all(jobs).await {
            created?.into_iter().for_each(|creation| self.handle_created(configs, creation));
        }
        Ok(())
    }

    /// A disk that was full at the last attempt still counts as full.
    fn postpone_for_slow_disk(&self, id: TopicPartition) {
        self.postponed.lock().entry(id).or_insert(Obstacle::SlowDisk);
    }

    fn handle_created(&self, configs: &TopicConfigs<'_>, (log, replica): Creation) {
        let NewReplica { id, topic, is_only, .. } = replica;
        match log {
            Err(CreateError::Log(error)) if error.is_no_space() => {
                let former = self.postponed.lock().insert(id, Obstacle::FullDisk);
                if former != Some(Obstacle::FullDisk)
                    && let Some(more) = self.shared.full_disks.permits()
                {
                    let partition = id.partition;
                    warn!(%topic, %partition, %error, more, "a new log waits for disk space");
                }
            }
            Ok((log, high_watermark)) => {
                let config = configs.topic(&topic);
                let shared = Arc::clone(&self.shared);
                self.offline.write().remove(&id);
                self.postponed.lock().remove(&id);
                let partition = Partition::new(id, topic, log, high_watermark, config, shared);
                if is_only {
                    partition.state().handle_missing_disk();
                }
                self.online.insert(partition);
            }
            Err(error) => self.mark_offline(id, &topic, &error.into()),
        }
    }

    fn mark_offline(&self, id: TopicPartition, topic: &str, error: &PlaceError) {
        self.postponed.lock().remove(&id);
        if self.offline.write().insert(id) {
            error!(%topic, partition = %id.partition, %error, "a replica is offline");
        }
    }

    /// Applies the image's role and configuration to a replica.
    fn assign(&self, image: &MetadataImage, configs: &TopicConfigs<'_>, id: TopicPartition) {
        let (Some(partition), Some(registered)) = (self.lookup(id), image.partition(id)) else {
            return;
        };
        let (config, log_config) = configs.both(partition.topic());
        if log_config.compact {
            self.compacted.lock().insert(id);
        } else {
            self.compacted.lock().remove(&id);
        }
        partition.handle_remote_incarnation(image.remote_incarnation(id.topic));
        let retains_less = log_config.retains_less_than(&partition.log().config());
        partition.log().set_config(log_config);
        if retains_less {
            partition.storage().request_retention(true);
        }
        let node = self.config.node.node_id;
        // An image without this process's registration describes an earlier incarnation, whose
        // leaderships this one must not assume.
        let assignment = match (registered.leader, self.broker_epoch()) {
            (Some(leader), Some(_)) if leader == node => {
                let balanced = match registered.is_balancing {
                    true => registered.adding_replicas.to_vec(),
                    false => Vec::new(),
                };
                Assignment::Lead(registration(image, id, registered, &config), balanced)
            }
            (Some(leader), Some(broker_epoch)) => {
                let leader_epoch = registered.leader_epoch;
                Assignment::Follow { leader, leader_epoch, broker_epoch }
            }
            _ => Assignment::Rest,
        };
        let mirror =
            image.links().mirrors.get(&id.topic).and_then(|topic| {
                topic.partitions.get(usize::try_from(id.partition.0).ok()?).copied()
            });
        let is_registered = self.is_registered();
        let is_in_sync = is_registered && registered.isr.contains(&node);
        let is_restoring = image.may_install(id, node);
        let is_leaderless = is_registered && registered.leader.is_none() && !is_restoring;
        // Before the role, which reads the standing when it starts.
        partition.set_standing(Standing {
            adding: registered.adding_replicas.to_vec(),
            is_in_sync,
            is_replicated: registered.isr.len() > 1,
            leaderless_in: is_leaderless.then_some(registered.leader_epoch),
            unclean_epoch: Some(image.unclean_epoch(id)),
            is_restoring,
        });
        if is_in_sync {
            partition.storage().forget_lost_tail();
        }
        partition.assign_with(assignment, mirror, config);
        self.reports.set_leaderless(id, is_leaderless);
    }

    /// Deletes the replicas that are not this node's any more.
    async fn delete(&self, is_gone: impl Fn(&TopicPartition) -> bool) -> Result<(), OpenError> {
        let gone = self.online.extract(&is_gone);
        self.compacted.lock().retain(|id| !is_gone(id));
        self.offline.write().retain(|id| !is_gone(id));
        self.postponed.lock().retain(|id, _| !is_gone(id));
        self.misplaced.send_if_modified(|misplaced| {
            misplaced.retain(|id, _| !is_gone(id));
            false
        });
        self.delete_replicas(gone, WAIT_MAX).await
    }

    /// Waits up to `move_wait` for the steps of their moves between directories.
    async fn delete_replicas(
        &self,
        mut gone: Vec<Arc<Partition>>,
        move_wait: Duration,
    ) -> Result<(), OpenError> {
        if gone.is_empty() {
            return Ok(());
        }
        let ids = gone.iter().map(|replica| replica.id()).collect();
        let moving = self.give_up_moves(&ids, move_wait).await?;
        // The roles end before the files go, so waiting requests fail with a retriable error.
        gone.iter().for_each(|replica| replica.rest());
        self.overdue.moving.lock().extend(gone.extract_if(.., |one| moving.contains(&one.id())));
        // A directory that has none of their files is not waited for.
        let mut deletions = Vec::new();
        for directory in self.directories() {
            let has_files = |partition: &&Arc<Partition>| {
                directory.stores(&partition.log())
                    || directory.moved().has(partition.topic(), partition.id().partition)
            };
            let gone: Vec<_> = gone.iter().filter(has_files).cloned().collect();
            if !gone.is_empty() {
                let names = gone.iter().map(|one| name_of(one));
                let own = Arc::clone(directory);
                let names = names.collect();
                deletions
                    .push(self.remove_logs(directory, names, move || delete_logs(&own, &gone)));
            }
        }
        Ok(join_all(deletions).await.into_iter().collect::<Result<(), _>>()?)
    }

    fn apply_configs(
        &self,
        image: &MetadataImage,
        delta: &MetadataDelta,
        configs: &TopicConfigs<'_>,
    ) {
        let has = |kind| delta.configs().keys().any(|resource| resource.kind == kind);
        let brokers = has(ConfigResourceType::Broker);
        let all = brokers
            || delta.before().deletion_settings() != image.deletion_settings()
            || delta.before().tracks_arrivals() != image.tracks_arrivals();
        if !all && !has(ConfigResourceType::Topic) {
            return;
        }
        let topics = delta.configs().keys().filter(|one| one.kind == ConfigResourceType::Topic);
        let topics: HashSet<_> =
            topics.filter_map(|one| Some(image.topic_by_name(&one.name)?.id)).collect();
        if brokers {
            self.shared.throttles.set(configs.rates());
        }
        let is_changed = |id: &TopicPartition| all || topics.contains(&id.topic);
        for one in self.moves().iter().filter(|one| is_changed(&one.partition().id())) {
            one.future().set_config(configs.log(one.partition().topic()));
        }
        for partition in self.online.select(is_changed) {
            self.assign(image, configs, partition.id());
        }
    }
}

impl NewReplica {
    pub(super) fn name(&self) -> LogName {
        (Arc::clone(&self.topic), self.id.partition)
    }

    /// Returns the log and its checkpointed high watermark. Blocks.
    fn create(
        &self,
        directory: &LogDirectory,
        is_starting: bool,
        now_ms: i64,
    ) -> Result<(Arc<Log>, Offset), CreateError> {
        let Self { id, topic, config, is_only } = self;
        // A loss must be recorded in its log before the node registers.
        let may_be_lost =
            *is_only || directory.is_outdated() || directory.inventory().misses(topic, *id);
        if !(is_starting && may_be_lost) && directory.log(topic, id.partition).is_none() {
            directory.admit(Writer::Replica, NEW_LOG_BYTES)?;
        }
        let log = directory.create(topic, id.partition, id.topic, Arc::clone(config), now_ms)?;
        if *is_only && log.log_end_offset() == Offset::ZERO {
            error!(
                log = log.name(),
                "the disk with a partition's only replica is missing, so the partition stays offline \
                 unless it allows unclean elections. Mount the disk and restart this node. If the \
                 disk is lost, run `ottla topic accept-loss {topic} --partition {}`",
                id.partition
            );
        } else if *is_only {
            warn!(
                log = log.name(),
                "a partition's only replica is not on the disk that last served it, and may lack \
                 records. Check it with `ottla topic damage {topic}`"
            );
        }
        let high_watermark = directory.high_watermark(log.name());
        Ok((log, high_watermark.unwrap_or(Offset::ZERO)))
    }
}

/// A partition's registration as its leader acts on it.
pub(super) fn registration(
    image: &MetadataImage,
    id: TopicPartition,
    registered: &ottla_metadata::Partition,
    config: &TopicConfig,
) -> Registration {
    let name = image.topic(id.topic).map_or("", |topic| &*topic.name);
    let min_isr = image.min_isr(name, usize::try_from(config.min_insync_replicas).unwrap_or(1));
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
        min_insync_replicas: min_isr.of(registered),
        active: registered.replicas.iter().filter_map(active).collect(),
    }
}

/// Deletes what `directory` has of the logs of `gone`. Blocks.
fn delete_logs(directory: &LogDirectory, gone: &[Arc<Partition>]) {
    let mut held = BTreeSet::new();
    for partition in gone {
        let (topic, index) = (partition.topic(), partition.id().partition);
        remove_left(directory, &format!("{topic}-{index}"));
        let log = directory.log(topic, index);
        // By identity, because a log of the same name may belong to another replica.
        if log.is_some_and(|log| Arc::ptr_eq(&log, &partition.log())) {
            held.insert(name_of(partition));
        }
    }
    delete_named(directory, &held);
}
