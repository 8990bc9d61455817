//! Keeps one link's partitions and tasks on this node in step with the metadata.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use ottla_core::{
    base::{LeaderEpoch, PartitionIndex, TopicPartition},
    link::{Link, LinkId, Links, LocalTopic, MirrorPartition, MirrorState, MirrorTopic, Phase},
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use super::{
    Shared, Task,
    limits::Throttle,
    metrics::{Counters, Gauges},
    partition::Partition,
    release, router,
};
use crate::mirror::machine::{Event, Route};

/// How long the source's last offsets are reported for a partition that became writable.
const PROMOTED_STATUS_FOR: Duration = Duration::from_secs(15 * 60);
const DELETE_RETENTION: &str = "delete.retention.ms";

/// What the tasks of one link share.
#[derive(Debug)]
pub(super) struct LinkContext {
    pub(super) shared: Arc<Shared>,
    pub(super) id: LinkId,
    pub(super) name: String,
    pub(super) source_cluster_id: String,
    pub(super) counters: Counters,
    pub(super) throttle: Throttle,
    /// Makes the router read the source's metadata soon.
    pub(super) refresh: Notify,
    /// Set if a source broker has a lower leader epoch than the client's metadata.
    pub(super) is_metadata_ahead: AtomicBool,
}

/// The partitions of a link that this node copies.
pub(super) type Copying = Arc<Mutex<Arc<[Arc<Partition>]>>>;

#[derive(Debug)]
pub(super) struct LinkMirrors {
    context: Arc<LinkContext>,
    gauges: Gauges,
    /// The link as of the last reconciliation.
    link: Arc<Link>,
    router: Option<Task>,
    copying: Copying,
    led: BTreeMap<TopicPartition, Led>,
}

/// A partition that this node leads.
#[derive(Debug)]
struct Led {
    partition: Arc<Partition>,
    leader_epoch: LeaderEpoch,
    mirror: MirrorPartition,
    /// Runs while the partition is stopping.
    finisher: Option<Task>,
    writable_since: Option<Instant>,
}

impl Drop for Led {
    fn drop(&mut self) {
        self.partition.halt();
    }
}

impl Led {
    fn update(&mut self, leader_epoch: LeaderEpoch, mirror: MirrorPartition) {
        let partition = &self.partition;
        match mirror.phase {
            Phase::Copying if mirror.truncation != self.mirror.truncation => {
                partition.handle(Event::NewEpoch);
                partition.handle(Event::Retry);
            }
            Phase::Copying if leader_epoch != self.leader_epoch => {
                partition.handle(Event::NewEpoch);
            }
            Phase::Stopping { .. } if self.finisher.is_none() => {
                partition.halt();
                self.finisher = Some(Task::spawn(release::finish(Arc::clone(partition))));
            }
            Phase::Writable { .. } if self.writable_since.is_none() => {
                partition.set_promoted();
                (self.finisher, self.writable_since) = (None, Some(Instant::now()));
            }
            _ => {}
        }
        (self.leader_epoch, self.mirror) = (leader_epoch, mirror);
    }
}

impl LinkMirrors {
    pub(super) fn new(shared: &Arc<Shared>, link: &Arc<Link>) -> Self {
        let name = link.spec.name.clone();
        let recorder = shared.environment.node.recorder();
        let (counters, gauges) =
            metrics::with_local_recorder(&*recorder, || (Counters::new(&name), Gauges::new(&name)));
        let context = Arc::new(LinkContext {
            shared: Arc::clone(shared),
            id: link.id,
            name,
            source_cluster_id: link.source_cluster_id.clone(),
            counters,
            throttle: Throttle::new(),
            refresh: Notify::new(),
            is_metadata_ahead: AtomicBool::new(false),
        });
        let (copying, led) = (Copying::default(), BTreeMap::new());
        Self { context, gauges, link: Arc::clone(link), router: None, copying, led }
    }

    pub(super) fn partitions(&self) -> Vec<Arc<Partition>> {
        self.led.values().map(|led| Arc::clone(&led.partition)).collect()
    }

    pub(super) fn retry(&self) {
        self.led.values().for_each(|led| led.partition.handle(Event::Retry));
        self.context.refresh.notify_one();
    }

    pub(super) fn set_gauges(&self) {
        self.gauges.set(self.led.values().map(|led| led.partition.status()), self.link.is_paused);
    }

    pub(super) fn reconcile(&mut self, link: &Arc<Link>, links: &Links) {
        let before = std::mem::replace(&mut self.link, Arc::clone(link));
        let mut previous = std::mem::take(&mut self.led);
        let mut total = 0;
        for mirror in links.mirrors_of(link.id) {
            total += mirror.partitions.iter().filter(|one| one.phase == Phase::Copying).count();
            let first = TopicPartition { topic: mirror.id, partition: PartitionIndex(0) };
            let is_led =
                previous.range(first..).next().is_some_and(|(id, _)| id.topic == mirror.id);
            if (is_led || mirror.state != MirrorState::Promoted)
                && let Some(topic) = self.context.shared.environment.node.topic(&mirror.name)
                && topic.id == mirror.id
            {
                self.reconcile_topic(mirror, &topic, &mut previous);
            }
        }
        drop(previous);

        let copying = self.led.values().filter(|led| led.mirror.phase == Phase::Copying);
        let copying: Arc<[_]> = copying.map(|led| Arc::clone(&led.partition)).collect();
        let share = copying.len() as f64 / total.max(1) as f64;
        let rate = link.spec.throttle_bytes_per_second.map(|rate| rate as f64 * share);
        self.context.throttle.set_rate(rate);
        let known = std::mem::replace(&mut *self.copying.lock(), Arc::clone(&copying));
        let is_same = known.iter().map(Arc::as_ptr).eq(copying.iter().map(Arc::as_ptr));

        let has_new_client = before.spec.bootstrap_servers != link.spec.bootstrap_servers
            || before.spec.properties != link.spec.properties
            || before.secrets != link.secrets;
        if has_new_client || link.is_paused || copying.is_empty() {
            self.router = None;
        }
        if self.router.is_some() {
            if !is_same {
                self.context.refresh.notify_one();
            }
            return;
        }
        let route = if link.is_paused { Route::Paused } else { Route::Pending };
        copying.iter().for_each(|partition| partition.route(route.clone(), |_| None));
        if !link.is_paused && !copying.is_empty() {
            let (context, copying) = (Arc::clone(&self.context), Arc::clone(&self.copying));
            self.router = Some(Task::spawn(router::run(context, Arc::clone(link), copying)));
        }
    }

    /// Moves the topic's partitions that this node still leads from `previous`, and adds new ones.
    fn reconcile_topic(
        &mut self,
        mirror: &Arc<MirrorTopic>,
        topic: &LocalTopic,
        previous: &mut BTreeMap<TopicPartition, Led>,
    ) {
        let environment = &self.context.shared.environment;
        let is_compacted = environment.is_compacted(topic);
        let delete_retention = environment.topic_config(topic, DELETE_RETENTION);
        let delete_retention_ms = delete_retention.and_then(|ms| ms.parse().ok()).unwrap_or(0);
        let partitions = mirror.partitions.iter().zip(&topic.leaders);
        for ((&state, &(leader, leader_epoch)), index) in partitions.zip(0..) {
            if leader != Some(environment.host.node_id()) {
                continue;
            }
            let id = TopicPartition { topic: mirror.id, partition: PartitionIndex(index) };
            let known =
                previous.remove(&id).filter(|led| led.mirror.since_epoch == state.since_epoch);
            let mut led = match known {
                Some(led) => led,
                None if matches!(state.phase, Phase::Writable { .. }) => continue,
                None => Led {
                    partition: Partition::new(&self.context, id, mirror),
                    leader_epoch: LeaderEpoch::NONE,
                    mirror: state,
                    finisher: None,
                    writable_since: None,
                },
            };
            led.partition.set_cleanup(is_compacted, delete_retention_ms);
            led.update(leader_epoch, state);
            if led.writable_since.is_none_or(|since| since.elapsed() < PROMOTED_STATUS_FOR) {
                self.led.insert(id, led);
            }
        }
    }
}
