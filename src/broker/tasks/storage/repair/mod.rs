//! Repairs this node's damaged replicas from their peers or the bucket, and serves the peers' calls.
//!
//! This task drives `replication::repair::Schedule`. A round (`round`) tries each damaged range of one
//! replica once. Accepting a loss is a round that may skip the offsets that no replica has.

mod live;
mod round;
mod serve;
mod stored;
mod tails;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use ottla_cluster::{ReplicaCalls, view::Published};
use ottla_core::base::{BrokerEpoch, Clock, NodeId, Offset, TopicPartition};
use ottla_log::Surveys;
use ottla_replication::{
    Partitions,
    repair::{Effect, Schedule},
    split_log_name,
};
use ottla_tiering::{
    bucket::Remote,
    tier::{Key, Statuses},
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, mpsc, oneshot, watch},
    task::JoinSet,
    time::{self, Instant},
};
use tracing::{debug, error};

use self::round::{RepairError, Round};
use super::tombstones::Tombstones;

/// How often the task checks for returned peers and removed replicas.
const TICK: Duration = Duration::from_secs(1);
/// A reported log that has no replica after this long was deleted.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The limit on requests to accept a loss that are queued, and again on those that wait for a round.
const ACCEPTS_MAX: usize = 16;
/// The limit on concurrent reads for peers, which share the read threads with consumers.
const READS_MAX: usize = 4;

pub struct Metrics {
    damaged_ranges: Counter,
    repairs: Counter,
    copied_bytes: Counter,
    lost_offsets: Counter,
    unrepairable: Gauge,
}

impl Metrics {
    pub fn new() -> Self {
        let count = |name: &'static str, help: &'static str| {
            describe_counter!(name, help);
            counter!(name)
        };
        describe_gauge!(
            "ottla_unrepairable_replicas",
            "Replicas with a damaged range that cannot be copied from any reachable replica."
        );
        Self {
            damaged_ranges: count(
                "ottla_log_damaged_ranges_total",
                "Damaged offset ranges found in logs.",
            ),
            repairs: count("ottla_log_repairs_total", "Damaged ranges repaired without loss."),
            copied_bytes: count(
                "ottla_log_repair_bytes_total",
                "Bytes copied from other replicas or the object store to repair logs.",
            ),
            lost_offsets: count(
                "ottla_log_lost_offsets_total",
                "Offsets whose loss an operator accepted.",
            ),
            unrepairable: gauge!("ottla_unrepairable_replicas"),
        }
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

/// The handles that repair uses.
pub struct Repair {
    pub node: NodeId,
    pub partitions: Arc<Partitions>,
    pub published: Published,
    pub replica_calls: Arc<ReplicaCalls>,
    /// The object store, and the keys of its copies.
    pub remote: Option<(Remote, Vec<Key>)>,
    pub statuses: Arc<Statuses>,
    pub tombstones: Arc<Tombstones>,
    pub clock: Arc<dyn Clock>,
    pub metrics: Metrics,
}

/// The state that the task shares with its rounds and with the handlers of calls.
struct Shared {
    repair: Repair,
    accepts: mpsc::Sender<Accept>,
    /// The replicas that are accepting a loss.
    accepting: Mutex<BTreeSet<TopicPartition>>,
    reads: Arc<Semaphore>,
    surveys: Arc<Surveys>,
}

/// The offsets that a round gave up.
type Outcome = Result<Vec<Range<Offset>>, RepairError>;

/// An operator's request to accept a loss.
struct Accept {
    id: TopicPartition,
    confirmed: Vec<Range<Offset>>,
    reply: oneshot::Sender<Outcome>,
}

/// The names of the logs whose damage has changed.
#[derive(Default)]
struct Reports {
    logs: Mutex<BTreeSet<String>>,
    changed: Notify,
}

struct Task {
    shared: Arc<Shared>,
    reports: Arc<Reports>,
    origin: Instant,
    schedule: Schedule,
    rounds: JoinSet<(TopicPartition, Outcome, Option<oneshot::Sender<Outcome>>)>,
    waiting: Vec<Accept>,
    /// Reported logs that have no replica yet, each with the time of its report.
    unresolved: BTreeMap<String, Instant>,
    /// The brokers that could serve a repair at the last tick.
    peers: BTreeMap<NodeId, BrokerEpoch>,
}

impl Repair {
    /// Takes the replicas that opened with damage out of service, and returns the task.
    pub fn start(self, stop: watch::Receiver<bool>) -> impl Future<Output = ()> {
        let reports = Arc::<Reports>::default();
        for directory in self.partitions.directories() {
            let reports = Arc::clone(&reports);
            directory.on_damage(move |log| {
                reports.logs.lock().insert(log.to_owned());
                reports.changed.notify_one();
            });
        }
        let (accepts, requests) = mpsc::channel(ACCEPTS_MAX);
        let (accepting, reads) = (Mutex::default(), Arc::new(Semaphore::new(READS_MAX)));
        let shared =
            Arc::new(Shared { repair: self, accepts, accepting, reads, surveys: Arc::default() });
        serve::register(&shared);
        let mut task = Task {
            shared,
            reports,
            origin: Instant::now(),
            schedule: Schedule::default(),
            rounds: JoinSet::new(),
            waiting: Vec::new(),
            unresolved: BTreeMap::new(),
            peers: BTreeMap::new(),
        };
        task.tick();
        for partition in task.shared.repair.partitions.all() {
            task.refresh(partition.id());
        }
        task.apply_effects();
        task.run(requests, stop)
    }
}

impl Task {
    async fn run(mut self, mut requests: mpsc::Receiver<Accept>, mut stop: watch::Receiver<bool>) {
        let mut tails = JoinSet::new();
        if self.shared.repair.remote.is_some() {
            tails.spawn(tails::run(Arc::clone(&self.shared)));
        }
        let mut ticks = time::interval(TICK);
        ticks.set_missed_tick_behavior(time::MissedTickBehavior::Delay);
        loop {
            let due_ms = self.schedule.next_deadline_ms();
            let due = self.origin + Duration::from_millis(due_ms.unwrap_or(0));
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => break,
                () = self.reports.changed.notified() => self.resolve_reports(),
                Some(Ok((id, outcome, reply))) = self.rounds.join_next() => {
                    self.end_round(id, &outcome);
                    if let Some(reply) = reply {
                        drop(reply.send(outcome));
                    }
                }
                Some(accept) = requests.recv(), if self.waiting.len() < ACCEPTS_MAX => {
                    self.waiting.push(accept);
                }
                _ = ticks.tick() => self.tick(),
                () = time::sleep_until(due), if due_ms.is_some() => {}
            }
            self.start_accepts();
            self.apply_effects();
        }
        self.rounds.shutdown().await;
        tails.shutdown().await;
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn resolve_reports(&mut self) {
        let shared = Arc::clone(&self.shared);
        let (partitions, image) = (&shared.repair.partitions, shared.repair.published.image());
        let reported = std::mem::take(&mut *self.reports.logs.lock());
        self.unresolved.extend(reported.into_iter().map(|name| (name, Instant::now())));
        self.unresolved.retain(|_, reported| reported.elapsed() < OPEN_TIMEOUT);
        for (name, reported) in std::mem::take(&mut self.unresolved) {
            let Some((topic, partition)) = split_log_name(&name) else { continue };
            let id =
                image.topic_by_name(topic).map(|it| TopicPartition { topic: it.id, partition });
            if let Some(id) = id.filter(|id| partitions.lookup(*id).is_some()) {
                self.refresh(id);
            } else {
                self.unresolved.insert(name, reported);
            }
        }
    }

    /// Passes a replica's current damage to the schedule.
    fn refresh(&mut self, id: TopicPartition) {
        let Repair { partitions, metrics, .. } = &self.shared.repair;
        let partition = partitions.lookup(id).filter(|partition| !partition.storage().is_offline());
        let damaged =
            partition.iter().flat_map(|partition| partition.log().segments().damaged_ranges());
        let damaged = damaged.map(|range| range.offsets).collect();
        let found = self.schedule.handle_damage(id, damaged, self.now_ms());
        metrics.damaged_ranges.increment(found as u64);
    }

    fn tick(&mut self) {
        self.resolve_reports();
        let image = self.shared.repair.published.image();
        let peers = image.brokers().filter(|broker| !broker.fenced);
        let peers = peers.map(|broker| (broker.id, broker.epoch)).collect();
        let former = std::mem::replace(&mut self.peers, peers);
        for id in self.schedule.damaged() {
            self.refresh(id);
            let has_returned = |node| self.peers.get(node) > former.get(node);
            if image.partition(id).is_some_and(|state| state.replicas.iter().any(has_returned)) {
                self.schedule.retry_now(id, self.now_ms());
            }
        }
    }

    fn start_accepts(&mut self) {
        self.waiting.retain(|accept| !accept.reply.is_closed());
        let ready = self.waiting.extract_if(.., |accept| self.schedule.try_start(accept.id));
        for Accept { id, confirmed, reply } in ready {
            self.shared.accepting.lock().insert(id);
            let round = Round::run(Arc::clone(&self.shared), id, Duration::ZERO, Some(confirmed));
            self.rounds.spawn(async move { (id, round.await, Some(reply)) });
        }
    }

    fn apply_effects(&mut self) {
        let Repair { partitions, metrics, .. } = &self.shared.repair;
        while let Some(effect) = self.schedule.poll(self.now_ms()) {
            match effect {
                Effect::SetRepairing(id, is_repairing) => {
                    partitions.set_repairing(id, is_repairing);
                }
                Effect::StartRound { id, grace_ms } => {
                    let grace = Duration::from_millis(grace_ms);
                    let round = Round::run(Arc::clone(&self.shared), id, grace, None);
                    self.rounds.spawn(async move { (id, round.await, None) });
                }
            }
        }
        metrics.unrepairable.set(self.schedule.unrepairable() as f64);
    }

    fn end_round(&mut self, id: TopicPartition, outcome: &Outcome) {
        self.shared.accepting.lock().remove(&id);
        self.refresh(id);
        let reports = self.schedule.handle_round_end(id, self.now_ms());
        let (Err(error), Some(replica)) = (outcome, self.shared.repair.partitions.lookup(id))
        else {
            return;
        };
        let (topic, partition) = (replica.topic(), id.partition);
        match error {
            _ if !reports => debug!(%topic, %partition, %error, "a round of log repair failed"),
            RepairError::NoCopy { .. } | RepairError::PeerUnavailable { .. } => error!(
                %topic, %partition, %error,
                "cannot repair a damaged log; reads of the range fail, and the node keeps retrying. \
                 If no replica or backup has the records, give them up with \
                 `ottla topic accept-loss {topic} --partition {partition}`"
            ),
            _ => error!(
                %topic, %partition, %error,
                "cannot repair a damaged log; reads of the range fail, and the node keeps retrying"
            ),
        }
    }
}
