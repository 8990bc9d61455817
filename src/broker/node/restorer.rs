//! A running node's part in backups and restores: it uploads the metadata while it is the active
//! controller, and installs the history of the partitions that the controller assigns to it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use ottla_api::{ContextParts, Tiering};
use ottla_cluster::{Controllers, view::Published};
use ottla_controller::{Request, RestoreStep};
use ottla_core::{
    base::{Clock, LogLimit, NodeId, Offset, TopicId, TopicPartition},
    config::{NodeConfig, RemoteConfig, RemoteStoreConfig},
};
use ottla_log::{AppendError, Log};
use ottla_metadata::{ConfigResource, MetadataImage, restore::OnDamage};
use ottla_quorum::Handle;
use ottla_replication::{Partition, Partitions};
use ottla_tiering::{
    backup::{Error, Installation, Keys, LatestEnds, Leadership, Replica, Uploader},
    bucket::{Remote, Status},
    tier::{Key, Statuses, Tails},
};
use parking_lot::Mutex;
use tokio::{
    sync::OnceCell,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval},
};
use tracing::{debug, error, warn};

use super::Seams;

const CONCURRENT_INSTALLS: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const REPORTED_MAX: usize = 5_000;

/// Fails if `ottla.remote.encryption.key` is unusable.
pub(super) fn keys(config: &NodeConfig) -> Result<Keys, Error> {
    Keys::of(RemoteStoreConfig::resolve(config.layers(&(), &())).encryption_key.as_ref())
}

/// Starts both tasks, and returns what requests need of the object store.
pub(super) fn spawn(
    context: &ContextParts,
    remote: &Remote,
    statuses: Arc<Statuses>,
    seams: &Seams,
    tasks: &mut JoinSet<()>,
) -> Tiering {
    let keys = keys(&context.node).expect("the node has checked its config");
    let key_ids = keys.for_copies().iter().map(Key::id).collect();
    let (clock, blocking) = (Arc::clone(&seams.clock), seams.log_io.clone());
    let (uploader, restorer) = metrics::with_local_recorder(&seams.registry, || {
        (
            Uploader::new(remote.clone(), keys.clone(), clock, blocking),
            Restorer::new(context, remote.clone(), keys),
        )
    });
    let backups = uploader.progress();
    let (config, quorum) = (Arc::clone(&context.node), context.quorum.clone());
    tasks.spawn(uploader.run(move || leadership(&config, &quorum)));
    tasks.spawn(restorer.run());
    Tiering { remote: remote.clone(), statuses, backups, key_ids }
}

fn leadership(config: &NodeConfig, quorum: &Handle) -> Option<Leadership> {
    let status = Some(quorum.status()).filter(|status| status.is_leader())?;
    let image = quorum.image();
    let own = image.config(&ConfigResource::broker(config.node_id));
    let all = image.config(&ConfigResource::all_brokers());
    let remote = RemoteConfig::resolve(config.layers(&own, &all));
    Some(Leadership {
        image: Arc::clone(&image),
        term: status.raft.term,
        last_peer_id: status.configuration.last_peer_id,
        voters: status.configuration.conf_state.voters.len() as u32,
        interval: Duration::from_millis(remote.backup_interval_ms.unsigned_abs()),
        upload_interval: Duration::from_millis(remote.upload_interval_ms.unsigned_abs()),
    })
}

/// A replica whose history is being installed.
struct Restored(Arc<Partition>);

impl Replica for Restored {
    fn current_log(&self) -> Arc<Log> {
        self.0.log()
    }

    fn change<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Arc<Log>) -> T + Send + 'static,
    ) -> impl Future<Output = Option<T>> + Send {
        self.0.change_restored_log(job)
    }
}

/// How far this node has come with a partition.
enum Progress {
    /// Queued or running.
    Started,
    /// To be tried again at this time.
    Failed(Instant),
    /// This log is complete, and the controller has not elected it yet.
    Installed(Arc<Log>),
}

/// What all installations use, until none is left.
struct Shared {
    remote: Remote,
    keys: Keys,
    ends: LatestEnds,
    tails: OnceCell<Tails>,
    /// The partitions whose log from before a quorum recovery is in `*.discarded` files by now.
    discarded: Mutex<BTreeSet<TopicPartition>>,
}

impl Shared {
    fn new(remote: Remote, keys: Keys) -> Arc<Self> {
        let (ends, tails, discarded) = Default::default();
        Arc::new(Self { remote, keys, ends, tails, discarded })
    }
}

struct Restorer {
    node: NodeId,
    shared: Arc<Shared>,
    clock: Arc<dyn Clock>,
    published: Published,
    partitions: Arc<Partitions>,
    controllers: Controllers,
    progress: BTreeMap<TopicPartition, Progress>,
    queue: VecDeque<TopicPartition>,
    running: JoinSet<(TopicPartition, Result<Arc<Log>, Error>)>,
    /// By topic, because each may need another remedy.
    errors: BTreeMap<TopicId, LogLimit>,
    pending: Gauge,
    failures: Counter,
}

impl Restorer {
    fn new(context: &ContextParts, remote: Remote, keys: Keys) -> Self {
        const PENDING: &str = "ottla_restore_pending_partitions";
        const FAILURES: &str = "ottla_restore_failures_total";
        describe_gauge!(
            PENDING,
            "Partitions that this node has yet to restore from the object store"
        );
        describe_counter!(FAILURES, "Failed attempts to restore a partition from the object store");
        Self {
            node: context.node.node_id,
            shared: Shared::new(remote, keys),
            clock: Arc::clone(&context.clock),
            published: context.published.clone(),
            partitions: Arc::clone(&context.partitions),
            controllers: context.controllers.clone(),
            progress: BTreeMap::new(),
            queue: VecDeque::new(),
            running: JoinSet::new(),
            errors: BTreeMap::new(),
            pending: gauge!(PENDING),
            failures: counter!(FAILURES),
        }
    }

    async fn run(mut self) {
        let mut poll = interval(POLL_INTERVAL);
        poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if self.progress.is_empty() {
                self.errors.clear();
                self.shared = Shared::new(self.shared.remote.clone(), self.shared.keys.clone());
                self.published.wait_until(MetadataImage::has_restores).await;
            }
            tokio::select! {
                _ = poll.tick() => {
                    self.scan(&self.published.image());
                    self.report().await;
                }
                Some(Ok((at, outcome))) = self.running.join_next() => self.finish(at, outcome),
            }
            self.start();
        }
    }

    /// Queues the partitions that this node is to install, and forgets those that have a leader.
    fn scan(&mut self, image: &MetadataImage) {
        let now = Instant::now();
        self.progress.retain(|at, progress| match progress {
            Progress::Started => true,
            Progress::Failed(until) => now < *until,
            // A log directory may have failed, or the topic been deleted and restored again.
            Progress::Installed(log) => {
                let is_same =
                    |it: Arc<Partition>| Arc::ptr_eq(&it.log(), log) && !it.storage().is_offline();
                image.is_restoring(*at) && self.partitions.lookup(*at).is_some_and(is_same)
            }
        });
        for at in image.restores() {
            if self.progress.contains_key(&at) || image.installer(at) != Some(self.node) {
                continue;
            }
            self.progress.insert(at, Progress::Started);
            // Groups and services wait for these.
            if image.topic(at.topic).is_some_and(|topic| topic.name.starts_with('_')) {
                self.queue.push_front(at);
            } else {
                self.queue.push_back(at);
            }
        }
        self.pending.set(self.progress.len() as f64);
    }

    fn start(&mut self) {
        while self.running.len() < CONCURRENT_INSTALLS
            && let Some(at) = self.queue.pop_front()
        {
            let (image, shared) = (self.published.image(), Arc::clone(&self.shared));
            let (replica, now_ms) = (self.partitions.lookup(at), self.clock.wall_ms());
            let replica = replica.filter(|_| image.installer(at) == Some(self.node));
            self.running.spawn(async move { (at, install(&shared, replica, image, now_ms).await) });
        }
    }

    fn finish(&mut self, at: TopicPartition, outcome: Result<Arc<Log>, Error>) {
        let progress = match outcome {
            Ok(log) => Progress::Installed(log),
            Err(Error::Interrupted) => Progress::Failed(Instant::now() + POLL_INTERVAL),
            Err(error) => {
                self.failures.increment(1);
                let image = self.published.image();
                if let Some(topic) = image.topic(at.topic)
                    && let Some(more) = self.errors.entry(at.topic).or_default().permits()
                {
                    let (topic, partition) = (&topic.name, at.partition);
                    let remedy = match error {
                        Error::Damaged(_) => Some("put the object back"),
                        _ => image.is_comparing(at).then_some("make the object store available"),
                    };
                    let remedy = remedy.map(|first| {
                        format!("{first}, or run `ottla topic restore {topic} --accept-loss`")
                    });
                    error!(%topic, %partition, %error, more, remedy, "cannot restore a partition; will retry");
                }
                Progress::Failed(Instant::now() + RETRY_PAUSE)
            }
        };
        self.progress.insert(at, progress);
    }

    /// Requests the election of the installed replicas. The next poll repeats what had no effect.
    async fn report(&self) {
        let installed = self.progress.iter().filter(|(_, it)| matches!(it, Progress::Installed(_)));
        let partitions: Vec<_> = installed.map(|(at, _)| *at).take(REPORTED_MAX).collect();
        let Some(epoch) = self.partitions.broker_epoch().filter(|_| !partitions.is_empty()) else {
            return;
        };
        let request =
            Request::Restore(RestoreStep::Installed { node: self.node, epoch, partitions });
        let deadline = Instant::now() + REPORT_TIMEOUT;
        if let Err(error) = self.controllers.request(request, None, deadline).await {
            debug!(%error, "cannot report restored partitions to the controller");
        }
    }
}

async fn install(
    Shared { remote, keys, ends, tails, discarded }: &Shared,
    replica: Option<Arc<Partition>>,
    image: Arc<MetadataImage>,
    now_ms: i64,
) -> Result<Arc<Log>, Error> {
    let replica = replica.ok_or(Error::Interrupted)?;
    let (at, log) = (replica.id(), replica.log());
    let replica = Restored(replica);
    let is_recovery = image.is_comparing(at);
    let claimed = match remote.claimed() {
        Ok(claimed) => claimed,
        // The node reports why it has no claim.
        Err(_) if !is_recovery || remote.status() == Status::Starting => {
            return Err(Error::Interrupted);
        }
        Err(error) if image.on_damage(at) == Some(OnDamage::Skip) => {
            warn!(
                log = log.name(), %error,
                "leading without the records that only the object store has, as an administrator \
                 accepted"
            );
            return Ok(log);
        }
        Err(error) => return Err(Error::Bucket(error)),
    };
    let bucket = &*claimed.bucket;
    let mut installation = Installation {
        bucket,
        keys,
        ends,
        replica: &replica,
        image: &image,
        at,
        now_ms,
        lost: Vec::new(),
    };
    if !is_recovery || !installation.may_keep_log(tails).await? {
        let end = log.log_end_offset();
        if is_recovery && end > Offset::ZERO && !discarded.lock().contains(&at) {
            // The bucket may have lost some of those records.
            let outcome = replica.change(|log| log.discard_and_start_at(Offset::ZERO)).await;
            outcome.ok_or(Error::Interrupted)?.map_err(AppendError::from)?;
            warn!(
                log = log.name(), %end,
                "the object store has records that this log lacks, so it is restored from there; \
                 its segments stay as *.discarded files until an operator deletes them"
            );
        }
        discarded.lock().insert(at);
        installation.run().await?;
    }
    for (offsets, reason) in installation.lost {
        warn!(
            log = log.name(), from = %offsets.start, to = %offsets.end, reason,
            "skipped damaged records in a restore, as an administrator accepted"
        );
    }
    Ok(log)
}
