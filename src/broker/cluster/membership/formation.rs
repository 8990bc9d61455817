//! How a node without metadata comes into a cluster: as an initial voter, or by joining one.
//!
//! [`Formation`] owns the node's [`Stage`] and its evidence that a cluster already exists. It grants
//! no reservation for a bootstrap while it has such evidence, or while a seed does not respond.
//! `bootstrap` and `self_bootstrap` coordinate a bootstrap.

pub(crate) mod bootstrap;
pub(crate) mod self_bootstrap;
mod stage;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use ottla_core::{base::NodeId, config::Address};
use ottla_quorum::{Bootstrap, Handle, Member, Origin};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout_at},
};
use tracing::{info, warn};

use self::{self_bootstrap::check_proposal, stage::Stage};
use super::{
    rejoin::{RESTORE_ADVICE, damaged_store},
    seeds::{RESPONSE_TIMEOUT, Seed, Seeds, diagnose},
};
use crate::{
    LocalNode,
    reports::diagnosis::{Cause, Unreachable},
    wire::{Answer, Done, Found, Join, Joined, Participant, Promise},
};

/// The pause between two polls of the seeds.
const ROUND: Duration = Duration::from_millis(500);
/// How long after a node began whoever keeps a connection to it has dialed it again: the longest
/// pause between two attempts, one that fails, and some more.
const DIALED: Duration = Duration::from_millis(2500);
/// How long an election and the admission of many nodes may take before the wait is a warning.
const TRANSIENT_MAX: Duration = Duration::from_secs(30);

/// The node's [`Stage`], shared between the tasks that advance it.
#[derive(Debug)]
struct SharedStage(watch::Sender<Stage>);

impl SharedStage {
    fn is_member(&self) -> bool {
        *self.0.borrow() == Stage::Member
    }

    /// Applies a transition, and wakes the waiters.
    fn update<T>(&self, transition: impl FnOnce(&mut Stage) -> T) -> T {
        let mut outcome = None;
        self.0.send_modify(|stage| outcome = Some(transition(stage)));
        outcome.expect("send_modify runs the transition")
    }

    fn reserve(&self, id: Vec<u8>, proposal: Option<Bootstrap>) -> Result<(), &'static str> {
        self.update(|stage| stage.reserve(id, proposal, Instant::now()))
    }

    fn name(&self, id: &[u8], bootstrap: Bootstrap) -> Result<(), &'static str> {
        self.update(|stage| stage.name(id, bootstrap, Instant::now()))
    }

    /// Waits until the node takes part.
    async fn wait_member(&self) {
        // The sender lives in `self`, so this cannot fail.
        let _ = self.0.subscribe().wait_for(|stage| *stage == Stage::Member).await;
    }

    async fn wait_named(&self) -> Origin {
        let mut stage = self.0.subscribe();
        loop {
            if let Stage::Named(bootstrap) = &*stage.borrow_and_update() {
                return Origin::Bootstrap(bootstrap.clone());
            }
            // The sender lives in `self`, so this cannot fail.
            let _ = stage.changed().await;
        }
    }

    fn learn(&self, bootstrap: &Bootstrap) -> bool {
        self.update(|stage| stage.learn(bootstrap, Instant::now()))
    }

    fn begin_joining(&self) -> bool {
        self.update(Stage::begin_joining)
    }

    fn end_joining(&self) {
        self.update(Stage::end_joining);
    }
}

/// Bootstraps a cluster, or joins one.
pub struct Formation {
    local: Arc<LocalNode>,
    seeds: Arc<Seeds>,
    blocker: Arc<LastBlocker>,
    started: Instant,
    stage: SharedStage,
    /// A local directory that an existing cluster has used. It rules out a bootstrap.
    used_directory: OnceLock<String>,
    /// Why the metadata store could not be read when the node started.
    store_damage: OnceLock<String>,
    /// `ottla.bootstrap.voters`. Set once the node has found that it never had a metadata store.
    bootstrap_voters: OnceLock<BTreeSet<NodeId>>,
}

impl Formation {
    pub(crate) fn new(local: Arc<LocalNode>, seeds: Arc<Seeds>, blocker: Arc<LastBlocker>) -> Self {
        Self {
            local,
            seeds,
            blocker,
            started: Instant::now(),
            stage: SharedStage(watch::Sender::new(Stage::Waiting(None))),
            used_directory: OnceLock::new(),
            store_damage: OnceLock::new(),
            bootstrap_voters: OnceLock::new(),
        }
    }

    /// Records that an existing cluster has used the directory at `location`. Once.
    pub fn set_used_directory(&self, location: String) {
        drop(self.used_directory.set(location));
    }

    /// Records why the metadata store cannot be read. It rules out a bootstrap. Once.
    pub fn set_store_damage(&self, cause: String) {
        drop(self.store_damage.set(cause));
    }

    pub(crate) fn has_damaged_store(&self) -> bool {
        self.store_damage.get().is_some()
    }

    /// Makes this node a member, which takes part in the cluster through `quorum`. Once.
    pub fn complete(&self, quorum: Handle) {
        self.local.set_quorum(quorum);
        self.stage.0.send_replace(Stage::Member);
    }

    /// Waits until this node is an initial voter or a leader has admitted it. `report` receives
    /// what it is waiting for.
    ///
    /// If `has_lost_store` is set, this node's directory was a member before, so the node requests
    /// a peer id that was never used. Unless `voters` is empty, they bootstrap a cluster once all of
    /// them are unused. The caller must have found the store empty.
    pub async fn find_cluster(
        &self,
        has_lost_store: bool,
        voters: BTreeSet<NodeId>,
        report: impl Fn(String) + Sync,
    ) -> Origin {
        if !has_lost_store {
            drop(self.bootstrap_voters.set(voters));
        }
        let search = async {
            let mut log = BlockerLog::default();
            loop {
                let blocker = match self.poll_for_cluster(has_lost_store).await {
                    Ok(origin) => return origin,
                    Err(blocker) => blocker,
                };
                log.record(&blocker);
                let text = blocker.text;
                if self.blocker.update(&text) {
                    report(text);
                }
                sleep(ROUND).await;
            }
        };
        let origin = tokio::select! {
            biased;
            named = self.stage.wait_named() => named,
            origin = search => origin,
        };
        self.blocker.set(None);
        origin
    }

    /// Reserves this node for one bootstrap, unless it has evidence that the cluster exists or
    /// cannot rule that out.
    pub(crate) async fn handle_reservation(&self, promise: Promise) -> Result<(), String> {
        if self.local.transport().is_some() {
            // Members need time to reconnect: all seeds may have lost their disks.
            sleep_until(self.started + DIALED).await;
        }
        let until = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            // Its seeds may differ from those of the node that runs the bootstrap.
            let (seeds, callers) =
                tokio::join!(self.seeds.poll_all(), self.seeds.poll_callers(until));
            let mut nodes = seeds.iter().map(|(_, seed)| seed).chain(&callers);
            if let Some((peer, _)) = nodes.find_map(Seed::member) {
                return Err(format!(
                    "node {} already belongs to a cluster; this node will join it automatically, \
                     or report the blocker on /readyz",
                    peer.node_id
                ));
            }
            if let Some(cause) = self.store_damage.get() {
                return Err(damaged_store(cause, None));
            }
            if let Some(location) = self.used_directory.get() {
                return Err(missing_metadata(location));
            }
            let mut diagnosis = diagnose(&seeds);
            for caller in callers {
                if let Seed::Silent(failure) = caller {
                    diagnosis.add("a node that connects to it".to_owned(), failure);
                }
            }
            match diagnosis.explain() {
                None => return self.reserve(promise).map_err(str::to_owned),
                // The other node may just have started.
                Some(_) if Instant::now() + ROUND < until => sleep(ROUND).await,
                Some(explanation) => return Err(explanation),
            }
        }
    }

    fn reserve(&self, promise: Promise) -> Result<(), &'static str> {
        let decode = |found: Found| found.bootstrap().ok_or("cannot decode the proposed voters");
        let proposal = promise.proposal.map(decode).transpose()?;
        if let Some(proposal) = &proposal {
            check_proposal(self.local.node_id(), self.unused().as_ref(), proposal)?;
        }
        self.stage.reserve(promise.founding, proposal)
    }

    /// Polls the seeds and the connected nodes once. Joins their cluster if they have one, and
    /// otherwise tries the automatic bootstrap.
    async fn poll_for_cluster(&self, has_lost_store: bool) -> Result<Origin, Blocker> {
        let until = Instant::now() + RESPONSE_TIMEOUT;
        let (found, callers) = tokio::join!(self.seeds.poll_all(), self.seeds.poll_callers(until));
        let nodes = || found.iter().map(|(_, seed)| seed).chain(&callers);
        let member = self.local.member();
        for seed in nodes().filter(|_| !has_lost_store) {
            let Seed::Node(_, standing) = seed else { continue };
            let named = standing.found.as_ref().and_then(Found::bootstrap);
            let named = named.filter(|one| one.voters.values().any(|voter| *voter == member));
            if let Some(bootstrap) = named.filter(|named| self.stage.learn(named)) {
                info!("learned from another node that this node is an initial voter");
                return Ok(Origin::Bootstrap(bootstrap));
            }
        }
        // A seed that also connects to this node is asked only once.
        let members = nodes().filter_map(Seed::member).map(|found| (found.0.node_id, found));
        let members: BTreeMap<_, _> = members.collect();
        let mut reason = None;
        for (peer, standing) in members.into_values() {
            if !self.stage.begin_joining() {
                break;
            }
            let who = Participant::new(0, member);
            let join = Join { who, wants_new_id: has_lost_store, ..Join::default() };
            reason = Some(match self.seeds.join_through(peer, standing, join).await {
                Ok(Joined { peer_id, is_new }) if is_new || !has_lost_store => {
                    return Ok(Origin::Join { cluster_id: peer.cluster_id, peer_id });
                }
                // Without its store, this node cannot tell that the cluster awaits its migration.
                Ok(_) => Blocker::fault(
                    "this node has lost its metadata store, and the quorum leader runs a release \
                     that cannot readmit it: upgrade all nodes"
                        .to_owned(),
                ),
                Err(why) => why,
            });
            self.stage.end_joining();
        }
        let mut reason = diagnose(&found).explain_rejection().map(Blocker::fault).or(reason);
        if let Some(cause) = self.store_damage.get() {
            reason = Some(Blocker::fault(damaged_store(cause, reason.map(|one| one.text))));
        }
        if let Some(blocker) = reason {
            return Err(blocker);
        }
        let attempted = self.try_self_bootstrap(&found, &callers).await;
        let used_directory = self.used_directory.get().map(String::as_str);
        attempted.unwrap_or_else(|| Err(waits_for(member, used_directory, &found)))
    }

    /// Makes this node an initial voter, and responds once that is durable.
    pub(crate) async fn become_voter(&self, found: &Found, deadline: Instant) -> Answer {
        let Some(bootstrap) = found.bootstrap() else {
            return Answer::refused("cannot decode the list of initial voters");
        };
        if !bootstrap.voters.values().any(|voter| *voter == self.local.member()) {
            return Answer::refused("it is not an initial voter, or its directory id has changed");
        }
        let own = self.local.config().cluster_id;
        if own.is_some_and(|cluster| cluster != bootstrap.cluster_id) {
            return Answer::refused("its certificate belongs to another cluster");
        }
        if let Err(why) = self.stage.name(&found.founding, bootstrap) {
            return Answer::refused(why);
        }
        match timeout_at(deadline, self.stage.wait_member()).await {
            Ok(()) => Answer::Done(Done {}),
            Err(_) => Answer::Unknown(Done {}),
        }
    }
}

/// Why a node has not joined a cluster yet.
#[derive(Debug)]
pub(crate) struct Blocker {
    pub(crate) text: String,
    severity: Severity,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Severity {
    /// A normal step of setting up a cluster.
    Setup,
    /// It ends automatically in a healthy cluster, and is a fault if it lasts.
    Transient,
    /// It needs an operator.
    Fault,
}

impl Blocker {
    pub(super) const fn of_setup(text: String, needs_repair: bool) -> Self {
        Self { text, severity: if needs_repair { Severity::Fault } else { Severity::Setup } }
    }

    pub(super) const fn transient(text: String) -> Self {
        Self { text, severity: Severity::Transient }
    }

    pub(super) const fn fault(text: String) -> Self {
        Self { text, severity: Severity::Fault }
    }

    /// Whether an operator should look at it, after the node has waited for so long.
    pub(super) fn is_warning(&self, waited: Duration) -> bool {
        match self.severity {
            Severity::Setup => false,
            Severity::Transient => waited >= TRANSIENT_MAX,
            Severity::Fault => true,
        }
    }
}

/// Why this node has no cluster or no quorum leader, if that is known. The status report shows it.
#[derive(Debug, Default)]
pub(crate) struct LastBlocker(Mutex<Option<String>>);

impl LastBlocker {
    pub(crate) fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }

    pub(super) fn set(&self, text: Option<String>) {
        *self.0.lock() = text;
    }

    /// Sets the blocker, and returns whether it has changed.
    pub(super) fn update(&self, text: &str) -> bool {
        self.0.lock().replace(text.to_owned()).as_deref() != Some(text)
    }
}

/// Logs each change of the blocker.
#[derive(Debug, Default)]
struct BlockerLog {
    last: String,
    /// When the node first found a cluster that could not admit it yet.
    waiting_since: Option<Instant>,
}

impl BlockerLog {
    fn record(&mut self, blocker: &Blocker) {
        let is_transient = blocker.severity == Severity::Transient;
        self.waiting_since = self.waiting_since.or_else(|| is_transient.then(Instant::now));
        let waited = self.waiting_since.map_or(Duration::ZERO, |since| since.elapsed());
        let is_warning = blocker.is_warning(waited);
        let text = if is_transient && !is_warning {
            "found the cluster; waiting for its quorum leader to admit this node"
        } else {
            blocker.text.as_str()
        };
        if self.last == text {
            return;
        }
        text.clone_into(&mut self.last);
        if is_warning {
            warn!("{text}");
        } else {
            info!("{text}");
        }
    }
}

fn missing_metadata(location: &str) -> String {
    format!(
        "directory {location} belongs to an existing cluster, but this node has no metadata. Check \
         that its metadata disk is mounted and that metadata.log.dir is correct. If the metadata \
         is lost, start the cluster's other nodes and list them in ottla.seeds: this node then \
         rejoins with its partition logs. {RESTORE_ADVICE}"
    )
}

/// The blocker of a node that found no cluster. Suggests a bootstrap only if one would be accepted.
fn waits_for(own: Member, used_directory: Option<&str>, found: &[(Address, Seed)]) -> Blocker {
    let mut diagnosis = diagnose(found);
    let mut nodes = BTreeMap::from([(own.node_id, own.directory_id)]);
    for (address, seed) in found {
        if let Seed::Node(peer, _) = seed
            && nodes.insert(peer.node_id, peer.directory_id).is_some_and(|d| d != peer.directory_id)
        {
            let detail = format!("another seed is also node {}", peer.node_id);
            let failure = Unreachable { cause: Cause::DuplicateNodeId, detail };
            diagnosis.add(format!("seed {address}"), failure);
        }
    }
    let names: Vec<String> = nodes.keys().map(ToString::to_string).collect();
    let waiting = names.join(", ");
    let text = match (used_directory.map(missing_metadata), diagnosis.explain()) {
        (Some(missing), Some(explanation)) => format!("{missing}. Also, {explanation}"),
        (Some(missing), None) => missing,
        (None, Some(explanation)) => format!(
            "{explanation}. This node belongs to no cluster yet, and those nodes may have one. \
             Waiting: {waiting}"
        ),
        (None, None) => {
            // An even number of voters tolerates no more failures than one fewer.
            let voters = names[..names.len().min(5).div_ceil(2) * 2 - 1].join(",");
            format!(
                "this node belongs to no cluster yet. Waiting: {waiting}. Run `ottla cluster \
                 bootstrap --voters {voters}` once, against any one of them, but only to create a \
                 new cluster. If the cluster exists, check instead that the data disks are mounted \
                 and that ottla.seeds lists its nodes"
            )
        }
    };
    let needs_repair =
        used_directory.is_some() || diagnosis.cause().is_some_and(Cause::is_rejection);
    Blocker::of_setup(text, needs_repair)
}

#[cfg(test)]
mod tests {
    use ottla_core::base::{ClusterId, DirectoryId};
    use ottla_logging::CapturedLogs;

    use super::{stage::RESERVATION, *};
    use crate::{Cluster, ClusterConfig};

    fn waiting() -> (Arc<Cluster>, Bootstrap) {
        let directory_id = DirectoryId(uuid::Uuid::from_u128(1));
        let member = Member { node_id: NodeId(1), directory_id };
        let config = ClusterConfig {
            member,
            cluster_id: None,
            seeds: Vec::new(),
            voters_target: 0,
            suspicion_timeout: Duration::ZERO,
            seed: 1,
        };
        let cluster_id = ClusterId(uuid::Uuid::from_u128(2));
        (
            Cluster::new(config, ottla_core::base::Runtimes::default()),
            Bootstrap::single(member, cluster_id),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_promise_outlives_looks_around_and_attempts_to_join() {
        let (cluster, bootstrap) = waiting();
        let formation = &cluster.formation.stage;
        formation.reserve(b"first".to_vec(), None).unwrap();
        cluster.formation.poll_for_cluster(false).await.unwrap_err();
        assert!(formation.begin_joining());
        formation.name(b"first", bootstrap.clone()).unwrap_err();
        formation.end_joining();
        formation.reserve(b"second".to_vec(), None).unwrap_err();
        formation.name(b"second", bootstrap.clone()).unwrap_err();
        formation.name(b"first", bootstrap).unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_for_the_leader_is_a_warning_only_if_it_lasts() {
        let logs = CapturedLogs::warnings_of("ottla_cluster");
        let mut log = BlockerLog::default();
        log.record(&Blocker::of_setup("no cluster".to_owned(), false));
        sleep(TRANSIENT_MAX).await;
        let no_leader = Blocker::transient("no leader".to_owned());
        log.record(&no_leader);
        assert_eq!(logs.text(), "");
        log.record(&Blocker::fault("wrong secret".to_owned()));
        assert!(logs.text().contains("wrong secret"));
        sleep(TRANSIENT_MAX).await;
        log.record(&no_leader);
        log.record(&no_leader);
        assert_eq!(logs.text().matches("no leader").count(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_promise_ends_by_itself() {
        let (cluster, bootstrap) = waiting();
        let formation = &cluster.formation.stage;
        formation.reserve(b"first".to_vec(), None).unwrap();
        sleep(RESERVATION).await;
        formation.name(b"first", bootstrap).unwrap_err();
        formation.reserve(b"second".to_vec(), None).unwrap();
    }
}
