//! Keeps topics, configs, group offsets and ACLs in step with each link's source.
//!
//! The active controller runs one [`worker`] for each link, and each worker runs [`round`]s. A round
//! reads both clusters, decides without I/O ([`selection`], [`configs`], [`offset_rules`],
//! [`acl_rules`]) and writes only the differences. A new controller needs no state from the old one.

mod acl_rules;
mod acls;
mod configs;
mod groups;
mod offset_rules;
mod offsets;
mod problems;
mod reflections;
mod retention;
mod roles;
mod round;
mod selection;
mod skipped;
mod stores;
mod survey;
#[cfg(test)]
mod tests;
mod topics;
mod truncations;
mod worker;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use futures::future::BoxFuture;
use metrics::Gauge;
use ottla_core::{
    base::{TopicId, TopicPartition},
    link::{
        Link, LinkId,
        admin::{AdminError, ErrorKind, Problem},
    },
};
use parking_lot::Mutex;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use self::worker::Worker;
pub(crate) use self::{acls::take_exposed, survey::survey};
use crate::environment::Environment;

const PROBLEMS_GAUGE: &str = "ottla_link_sync_problems";
/// An isolated controller steps down without a change of its metadata.
const CONTROLLER_POLL: Duration = Duration::from_secs(1);

/// Runs the periodic rounds while this node is the controller.
#[derive(Debug)]
pub(crate) struct Synchronizer {
    environment: Environment,
    states: SharedStates,
    /// `None` once stopped.
    links: Mutex<Option<BTreeMap<LinkId, Entry>>>,
    supervisor: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Debug)]
struct Entry {
    /// Every node reports the gauge for as long as it holds this handle.
    problems: Gauge,
    running: Option<(Arc<Worker>, JoinHandle<()>)>,
}

/// Reports the state of mirror partitions from all nodes.
pub(crate) trait PartitionStates: fmt::Debug + Send + Sync + 'static {
    /// The partitions of `link` whose leaders have verified them against the source.
    fn copying(&self, link: LinkId, deadline: Instant) -> BoxFuture<'_, BTreeSet<TopicPartition>>;
}

type SharedStates = Arc<OnceLock<Weak<dyn PartitionStates>>>;

/// The outcome of the latest round.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct SyncStatus {
    /// The end of the latest round that reached the source.
    pub(crate) synced_ms: Option<i64>,
    pub(crate) offsets_synced_ms: Option<i64>,
    /// A failure to use the source at all has the subject `source`.
    pub(crate) problems: Vec<Problem>,
}

/// The outcome of the last round before a promotion.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct FinalRound {
    /// Such as a group that has members at the source, or whose offsets could not be copied exactly.
    pub(crate) blockers: Vec<Problem>,
    pub(crate) warnings: Vec<Problem>,
}

impl Synchronizer {
    pub(crate) fn start(environment: Environment) -> Arc<Self> {
        let synchronizer = Arc::new(Self {
            environment,
            states: Arc::default(),
            links: Mutex::new(Some(BTreeMap::new())),
            supervisor: Mutex::default(),
        });
        *synchronizer.supervisor.lock() = Some(tokio::spawn(Arc::clone(&synchronizer).supervise()));
        synchronizer
    }

    /// Until this is called, no group offset is copied. Only the first call has an effect.
    pub(crate) fn set_partition_states(&self, states: Weak<dyn PartitionStates>) {
        self.states.get_or_init(|| states);
    }

    /// `None` unless this node runs the link's rounds.
    pub(crate) fn status(&self, link: LinkId) -> Option<SyncStatus> {
        self.worker(link).map(|worker| worker.status())
    }

    /// Runs one round now, after any round in progress on this node. `topics` are about to be
    /// promoted: the result reports whether everything that belongs to them equals the source.
    ///
    /// Call it on the controller, whose periodic rounds it excludes: a round on another node could
    /// overwrite the final offsets with older ones. Elsewhere it fails with `Unavailable`, also if
    /// the controller changes meanwhile. Later rounds read the source later, so they cannot undo it.
    /// It fails with `Source` if the source cannot be used. It does not wait for blockers to clear.
    pub(crate) async fn final_round(
        &self,
        link: &Link,
        topics: &[TopicId],
        deadline: Instant,
    ) -> Result<FinalRound, AdminError> {
        let moved = || {
            let message = "the controller changed during the last synchronization; try again";
            AdminError::new(ErrorKind::Unavailable, message)
        };
        self.reconcile();
        let worker = self.worker(link.id).ok_or_else(moved)?;
        let outcome = worker.final_round(topics, deadline).await?;
        self.reconcile();
        let is_same = self.worker(link.id).is_some_and(|now| Arc::ptr_eq(&now, &worker));
        if is_same { Ok(outcome) } else { Err(moved()) }
    }

    pub(crate) async fn stop(&self) {
        let entries = self.links.lock().take().into_iter().flat_map(BTreeMap::into_values);
        let mut tasks: Vec<_> = entries.filter_map(|mut entry| entry.stop()).collect();
        tasks.extend(self.supervisor.lock().take().inspect(JoinHandle::abort));
        futures::future::join_all(tasks).await;
    }

    fn worker(&self, link: LinkId) -> Option<Arc<Worker>> {
        let links = self.links.lock();
        let (worker, _) = links.as_ref()?.get(&link)?.running.as_ref()?;
        Some(Arc::clone(worker))
    }

    async fn supervise(self: Arc<Self>) {
        let mut links = self.environment.node.links();
        loop {
            let has_links = !links.borrow_and_update().links.is_empty();
            self.reconcile();
            tokio::select! {
                biased;
                changed = links.changed() => if changed.is_err() { return },
                () = sleep(CONTROLLER_POLL), if has_links => {}
            }
        }
    }

    /// Starts and stops workers to match the links and this node's role.
    fn reconcile(&self) {
        let node = &self.environment.node;
        let mut entries = self.links.lock();
        let Some(entries) = entries.as_mut() else { return };
        let (links, is_controller) = (node.links().borrow().links.clone(), node.is_controller());
        entries.retain(|id, _| links.contains_key(id));
        for link in links.values() {
            let entry = entries.entry(link.id).or_insert_with(|| {
                let problems = metrics::with_local_recorder(&*node.recorder(), || {
                    metrics::describe_gauge!(
                        PROBLEMS_GAUGE,
                        "Topics, groups and ACLs that the link cannot synchronize with its source"
                    );
                    metrics::gauge!(PROBLEMS_GAUGE, "link" => link.spec.name.clone())
                });
                problems.set(0.0);
                Entry { problems, running: None }
            });
            if !is_controller {
                entry.stop();
            } else if entry.running.is_none() {
                let (states, gauge) = (Arc::clone(&self.states), entry.problems.clone());
                let worker = Worker::new(self.environment.clone(), link.id, states, gauge);
                entry.running = Some((Arc::clone(&worker), tokio::spawn(worker.run())));
            }
        }
    }
}

impl Entry {
    fn stop(&mut self) -> Option<JoinHandle<()>> {
        let (worker, task) = self.running.take()?;
        task.abort();
        worker.retire();
        Some(task)
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.stop();
    }
}
