//! Uploads records to the bucket, evicts their local copies, and purges deleted topics.
//!
//! One task follows the metadata, and starts a task for each replica that has work: every replica of a
//! tiered topic, and the leader of a copied one. Those sleep until their partition changes or a
//! deadline passes. Nothing else on the node waits for them. `tier` makes their decisions.

mod follower;
mod leader;
mod limits;
mod local;
mod metrics;
mod purge;
mod requests;
mod settings;
mod space;
mod tails;
mod verify;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use ottla_cluster::{Controllers, LogReportDelay, ReplicaCalls, view::Published};
use ottla_core::{
    base::{Clock, LogLimit, Offset, TopicPartition},
    config::NodeConfig,
};
use ottla_log::SpareBuffers;
use ottla_metadata::MetadataImage;
use ottla_observability::Registry;
use ottla_quorum::Handle;
use ottla_replication::{Partition, Partitions};
use ottla_tiering::{
    bucket::Remote,
    tier::{Archived, Key, Now, Policy, Statuses},
};
use parking_lot::Mutex;
use rand::{SeedableRng, rngs::StdRng};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{self, Instant},
};

use self::{
    limits::Limits,
    local::Local,
    metrics::Metrics,
    settings::{NodeSettings, Resolver, TopicSettings},
};
use crate::log_reports::LogReporter;

/// Images that arrive within this time are applied together.
const APPLY_PAUSE: Duration = Duration::from_millis(100);
/// How often the directories' free space is checked, which is how often it is measured.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);
/// An upload's buffer is freed after one to two such intervals without use.
const TRIM_INTERVAL: Duration = Duration::from_secs(5);

/// The handles that the writer uses.
pub struct TierWriter {
    pub node: Arc<NodeConfig>,
    pub remote: Remote,
    pub partitions: Arc<Partitions>,
    pub published: Published,
    pub quorum: Handle,
    pub controllers: Controllers,
    pub log_report_delay: Arc<LogReportDelay>,
    pub replica_calls: Arc<ReplicaCalls>,
    pub clock: Arc<dyn Clock>,
    pub statuses: Arc<Statuses>,
    pub registry: Registry,
    pub seed: u64,
    /// Encrypts the copies.
    pub key: Key,
}

/// What the writer's tasks share.
struct Shared {
    remote: Remote,
    quorum: Handle,
    replica_calls: Arc<ReplicaCalls>,
    clock: Arc<dyn Clock>,
    origin: Instant,
    statuses: Arc<Statuses>,
    settings: ArcSwap<NodeSettings>,
    limits: Limits,
    buffers: Arc<SpareBuffers>,
    metrics: Metrics,
    /// The offset below which each replica evicts early. Sent when it changes, and once a second while
    /// a directory lacks space.
    pressure: watch::Sender<BTreeMap<TopicPartition, Offset>>,
    random: Mutex<StdRng>,
    warnings: LogLimit,
    /// Separate, because the warning about a failed read precedes each loss.
    losses: LogLimit,
    key: Key,
    reporter: LogReporter,
}

impl Shared {
    fn now(&self) -> Now {
        let (wall_ms, is_trusted) = self.clock.now_with_trust();
        Now { monotonic_ms: self.origin.elapsed().as_millis() as u64, wall_ms, is_trusted }
    }
}

/// The task of one replica. It ends when `settings` is dropped.
struct Running {
    partition: Arc<Partition>,
    settings: watch::Sender<Arc<TopicSettings>>,
}

impl TierWriter {
    /// Runs until the node stops. An interrupted upload is repeated by the next leader.
    pub async fn run(self, mut stop: watch::Receiver<bool>) {
        let key_id = self.key.id();
        let mut resolver = Resolver::new(Arc::clone(&self.node), key_id, &self.published.image());
        let shared = Arc::new(Shared {
            remote: self.remote.clone(),
            quorum: self.quorum.clone(),
            replica_calls: Arc::clone(&self.replica_calls),
            clock: Arc::clone(&self.clock),
            origin: Instant::now(),
            statuses: Arc::clone(&self.statuses),
            settings: ArcSwap::new(resolver.node()),
            limits: Limits::new(),
            buffers: Arc::default(),
            metrics: Metrics::register(&self.registry, &self.statuses, &self.clock),
            pressure: watch::Sender::default(),
            random: Mutex::new(StdRng::seed_from_u64(self.seed ^ self.clock.wall_ms() as u64)),
            warnings: LogLimit::default(),
            losses: LogLimit::default(),
            key: self.key.clone(),
            reporter: LogReporter {
                node: self.node.node_id,
                partitions: Arc::clone(&self.partitions),
                controllers: self.controllers.clone(),
                delay: Arc::clone(&self.log_report_delay),
            },
        });
        let mut tasks = JoinSet::new();
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => {}
            () = self.supervise(&shared, &mut resolver, &mut tasks) => {}
            () = space::run(&self.partitions, &shared) => {}
            () = purge::run(&self, &shared) => {}
            () = tails::run(&self, &shared) => {}
            () = trim_buffers(&shared.buffers) => {}
        }
        tasks.shutdown().await;
    }

    async fn supervise(
        &self,
        shared: &Arc<Shared>,
        resolver: &mut Resolver,
        tasks: &mut JoinSet<()>,
    ) {
        let mut running = BTreeMap::new();
        loop {
            // A replica that lacked the space for its log is created later, without a new image.
            let (image, has_postponed) = (self.published.image(), self.partitions.has_postponed());
            resolver.update(&image);
            shared.settings.store(resolver.node());
            running = self.apply(&image, running, shared, resolver, tasks);
            while tasks.try_join_next().is_some() {}
            self.statuses.prune();
            time::sleep(APPLY_PAUSE).await;
            tokio::select! {
                () = self.published.wait_until(|newest| !std::ptr::eq(newest, &*image)) => {}
                () = time::sleep(SPACE_INTERVAL), if has_postponed => {}
            }
        }
    }

    /// Starts and updates the tasks that `image` calls for, and ends the others.
    fn apply(
        &self,
        image: &MetadataImage,
        mut former: BTreeMap<TopicPartition, Running>,
        shared: &Arc<Shared>,
        resolver: &mut Resolver,
        tasks: &mut JoinSet<()>,
    ) -> BTreeMap<TopicPartition, Running> {
        let (mut running, mut topics) = (BTreeMap::new(), BTreeMap::new());
        for partition in self.partitions.all() {
            let id = partition.id();
            let Some(settings) = resolver.topic(image, id.topic) else { continue };
            let Policy { is_copy, uploads, upload_interval_ms, .. } = settings.policy;
            topics.insert(id.topic, Archived { is_copy, uploads, upload_interval_ms });
            let leads = image.partition(id).is_some_and(|it| it.leader == Some(self.node.node_id));
            if settings.policy.is_copy && !leads {
                continue;
            }
            let task = match former.remove(&id).filter(|it| Arc::ptr_eq(&it.partition, &partition))
            {
                Some(task) => {
                    if **task.settings.borrow() != *settings {
                        task.settings.send_replace(settings);
                    }
                    task
                }
                None => {
                    let (settings, updates) = watch::channel(settings);
                    tasks.spawn(
                        Local::new(Arc::clone(shared), Arc::clone(&partition), updates).run(),
                    );
                    Running { partition, settings }
                }
            };
            running.insert(id, task);
        }
        *self.statuses.topics.write() = topics;
        running
    }
}

async fn trim_buffers(buffers: &SpareBuffers) {
    loop {
        time::sleep(TRIM_INTERVAL).await;
        buffers.trim();
    }
}
