//! A node that belongs to no cluster yet: what it has promised, and how it comes into one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use ottla_core::{base::NodeId, config::Address};
use ottla_quorum::{Bootstrap, Configuration, Member, Origin};
use ottla_transport::{ConnectError, PeerInfo, RefuseError, Transport};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};
use tracing::{info, warn};

use super::{
    leaderless::RECOVERY_ADVICE,
    rejoin::{RESTORE_ADVICE, damaged_store},
    self_bootstrap::check_proposal,
    stage::Stage,
};
use crate::{
    Cluster,
    leader::AskError,
    reports::diagnosis::{Cause, Diagnosis, Unreachable},
    wire::{
        Answer, Ask, Found, Inquire, Join, Joined, Leader, MigrationStage, Participant, Promise,
        Standing, UnusedNode,
    },
};

/// The pause between two looks around.
const ROUND: Duration = Duration::from_millis(500);
/// How long one node may take to respond.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long after a node began whoever keeps a connection to it has dialed it again: the longest
/// pause between two attempts, one that fails, and some more.
const DIALED: Duration = Duration::from_millis(2500);
/// How long a leader may take to admit a node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an election and the admission of many nodes may take before the wait is a warning.
const TRANSIENT_MAX: Duration = Duration::from_secs(30);

/// The node's [`Stage`], shared between the tasks that advance it.
#[derive(Debug)]
pub(crate) struct Formation(watch::Sender<Stage>);

impl Default for Formation {
    fn default() -> Self {
        Self(watch::Sender::new(Stage::Waiting(None)))
    }
}

impl Formation {
    pub(crate) fn belongs(&self) {
        self.0.send_replace(Stage::Member);
    }

    pub(crate) fn is_member(&self) -> bool {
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

    pub(crate) fn name(&self, id: &[u8], bootstrap: Bootstrap) -> Result<(), &'static str> {
        self.update(|stage| stage.name(id, bootstrap, Instant::now()))
    }

    /// Waits until the node takes part.
    pub(crate) async fn wait_member(&self) {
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

/// What was found at a seed.
pub(crate) enum Seed {
    /// This node itself.
    Oneself,
    /// A node, and how it stands.
    Node(Arc<PeerInfo>, Standing),
    /// No node could be reached.
    Silent(Unreachable),
}

impl Seed {
    /// A node that belongs to a cluster.
    fn member(&self) -> Option<(&PeerInfo, &Standing)> {
        match self {
            Self::Node(peer, standing) if standing.is_member => Some((peer, standing)),
            _ => None,
        }
    }
}

impl Cluster {
    /// Waits until this node is an initial voter or a leader has admitted it. `say` receives what
    /// it is waiting for.
    ///
    /// If `has_lost_store` is set, this node's directory was a member before, so the node requests
    /// a peer id that was never used. Unless `voters` is empty, they bootstrap a cluster once all of
    /// them are unused. The caller must have found the store empty.
    pub async fn find_cluster(
        &self,
        has_lost_store: bool,
        voters: BTreeSet<NodeId>,
        say: impl Fn(String) + Sync,
    ) -> Origin {
        if !has_lost_store {
            drop(self.0.bootstrap_voters.set(voters));
        }
        let search = async {
            let mut log = BlockerLog::default();
            loop {
                let blocker = match self.look_around(has_lost_store).await {
                    Ok(origin) => return origin,
                    Err(blocker) => blocker,
                };
                log.record(&blocker);
                let text = blocker.text;
                if self.0.blocker.lock().replace(text.clone()).as_ref() != Some(&text) {
                    say(text);
                }
                sleep(ROUND).await;
            }
        };
        let origin = tokio::select! {
            biased;
            named = self.0.formation.wait_named() => named,
            origin = search => origin,
        };
        *self.0.blocker.lock() = None;
        origin
    }

    /// How this node stands, for others that look around.
    pub(crate) fn standing(&self) -> Standing {
        let is_starting = self.0.figures.get().is_none();
        let (clock, stage) = (self.clock_vote(), self.migration_stage());
        let migration = stage.into();
        let Some(quorum) = self.quorum() else {
            let unused = self.unused().as_ref().map(UnusedNode::new);
            let has_bad_store = self.0.store_damage.get().is_some();
            // A node that waits for its migration has a Raft log, although its quorum does not run.
            let is_member = stage != MigrationStage::Unknown;
            let (found, leader) = (None, None);
            return Standing {
                is_member,
                found,
                leader,
                is_starting,
                unused,
                has_bad_store,
                clock,
                migration,
            };
        };
        let status = quorum.status();
        let found = first_voters(&status.configuration).map(|voters| {
            let bootstrap = Bootstrap { cluster_id: status.identity.cluster_id, voters };
            Found::new(uuid::Uuid::nil(), &bootstrap)
        });
        Standing {
            is_member: true,
            found,
            leader: self.leader_hint(),
            is_starting,
            unused: None,
            has_bad_store: quorum.integrity().is_rolled_back,
            clock,
            migration,
        }
    }

    /// Asks every seed how it stands.
    pub(crate) async fn ask_seeds(&self) -> Vec<(Address, Seed)> {
        let seeds = self.0.config.seeds.iter();
        join_all(seeds.map(async |seed| (seed.clone(), self.ask_seed(seed).await))).await
    }

    pub(super) async fn ask_seed(&self, seed: &Address) -> Seed {
        let Some(transport) = self.transport() else {
            return Seed::Silent((&AskError::Alone).into());
        };
        transport.resolve_ahead(seed).await;
        let deadline = Instant::now() + transport.handshake_timeout();
        let peer = match transport.discover(seed, deadline).await {
            Ok(peer) => peer,
            Err(ConnectError::Refused { source, .. })
                if matches!(*source, RefuseError::Oneself(_)) =>
            {
                return Seed::Oneself;
            }
            Err(error) => return Seed::Silent((&error).into()),
        };
        self.ask_standing(peer, Instant::now() + RESPONSE_TIMEOUT).await
    }

    /// Asks whoever keeps a connection to this node how it stands. Members of a cluster do so where
    /// this node was one before its disk was replaced, whatever its seeds are.
    pub(crate) async fn ask_callers(&self, deadline: Instant) -> Vec<Seed> {
        let callers = self.transport().map(Transport::inbound_peers).unwrap_or_default();
        join_all(callers.into_iter().map(|peer| self.ask_standing(peer, deadline))).await
    }

    async fn ask_standing(&self, peer: Arc<PeerInfo>, deadline: Instant) -> Seed {
        match self.ask(peer.node_id, Ask::Inquire(Inquire {}), deadline).await {
            Ok(Answer::Standing(standing)) => Seed::Node(peer, standing),
            Ok(_) => Seed::Silent((&AskError::Malformed).into()),
            Err(error) => Seed::Silent((&error).into()),
        }
    }

    /// Reserves this node for one bootstrap, unless it has evidence that the cluster exists or
    /// cannot rule that out.
    pub(crate) async fn promise(&self, promise: Promise) -> Result<(), String> {
        if self.transport().is_some() {
            // Members need time to reconnect: all seeds may have lost their disks.
            sleep_until(self.0.began + DIALED).await;
        }
        let until = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            // Its seeds may differ from those of the node that runs the bootstrap.
            let (seeds, callers) = tokio::join!(self.ask_seeds(), self.ask_callers(until));
            let mut nodes = seeds.iter().map(|(_, seed)| seed).chain(&callers);
            if let Some((peer, _)) = nodes.find_map(Seed::member) {
                return Err(format!(
                    "node {} already belongs to a cluster; this node will join it automatically, \
                     or report the blocker on /readyz",
                    peer.node_id
                ));
            }
            if let Some(cause) = self.0.store_damage.get() {
                return Err(damaged_store(cause, None));
            }
            if let Some(location) = self.0.used_directory.get() {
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
            check_proposal(self.node_id(), self.unused().as_ref(), proposal)?;
        }
        self.0.formation.reserve(promise.founding, proposal)
    }

    /// Polls the seeds and the connected nodes once. Joins their cluster if they have one, and
    /// otherwise tries the automatic bootstrap.
    async fn look_around(&self, has_lost_store: bool) -> Result<Origin, Blocker> {
        let until = Instant::now() + RESPONSE_TIMEOUT;
        let (found, callers) = tokio::join!(self.ask_seeds(), self.ask_callers(until));
        let nodes = || found.iter().map(|(_, seed)| seed).chain(&callers);
        let member = self.member();
        for seed in nodes().filter(|_| !has_lost_store) {
            let Seed::Node(_, standing) = seed else { continue };
            let named = standing.found.as_ref().and_then(Found::bootstrap);
            let named = named.filter(|one| one.voters.values().any(|voter| *voter == member));
            if let Some(bootstrap) = named.filter(|named| self.0.formation.learn(named)) {
                info!("learned from another node that this node is an initial voter");
                return Ok(Origin::Bootstrap(bootstrap));
            }
        }
        // A seed that also connects to this node is asked only once.
        let members = nodes().filter_map(Seed::member).map(|found| (found.0.node_id, found));
        let members: BTreeMap<_, _> = members.collect();
        let mut reason = None;
        for (peer, standing) in members.into_values() {
            if !self.0.formation.begin_joining() {
                break;
            }
            let who = Participant::new(0, member);
            let join = Join { who, wants_new_id: has_lost_store, ..Join::default() };
            reason = Some(match self.join_through(peer, standing, join).await {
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
            self.0.formation.end_joining();
        }
        let mut reason = diagnose(&found).explain_rejection().map(Blocker::fault).or(reason);
        if let Some(cause) = self.0.store_damage.get() {
            reason = Some(Blocker::fault(damaged_store(cause, reason.map(|one| one.text))));
        }
        if let Some(blocker) = reason {
            return Err(blocker);
        }
        let attempted = self.try_self_bootstrap(&found, &callers).await;
        let used_directory = self.0.used_directory.get().map(String::as_str);
        attempted.unwrap_or_else(|| Err(waits_for(member, used_directory, &found)))
    }

    /// Sends a join request to the leader that `peer` knows.
    pub(crate) async fn join_through(
        &self,
        peer: &PeerInfo,
        standing: &Standing,
        join: Join,
    ) -> Result<Joined, Blocker> {
        if standing.migration() == MigrationStage::Waiting {
            return Err(Blocker::fault(format!(
                "node {} waits for the migration of its cluster's metadata; its log and /readyz \
                 name the cause. This node joins afterwards",
                peer.node_id
            )));
        }
        // A learner may still name this node's previous incarnation as the leader.
        let leader = standing.leader.as_ref().filter(|leader| leader.node_id != self.node_id().0);
        let Some(leader) = leader else {
            return Err(Blocker::transient(format!(
                "node {} belongs to a cluster whose quorum has no leader: start its voters, and \
                 check that their disks are mounted, including this node's. {RECOVERY_ADVICE}",
                peer.node_id
            )));
        };
        let deadline = Instant::now() + JOIN_TIMEOUT;
        let leader_id = self.find_leader(peer.node_id, leader, deadline).await;
        match self.ask(leader_id, Ask::Join(join), deadline).await {
            Ok(Answer::Joined(joined)) => Ok(joined),
            Ok(Answer::Refused(refused)) => Err(Blocker::fault(refused.text)),
            Ok(_) => Err(Blocker::transient("the metadata quorum leader is changing".to_owned())),
            Err(error) => {
                let mut diagnosis = Diagnosis::default();
                diagnosis.add(format!("quorum leader {leader_id}"), (&error).into());
                let is_rejection = diagnosis.cause().is_some_and(Cause::is_rejection);
                let text = diagnosis.explain().unwrap_or_default();
                Err(if is_rejection { Blocker::fault(text) } else { Blocker::transient(text) })
            }
        }
    }

    /// Learns where the leader is that `peer` knows. Where it is not there, a call says why.
    pub(crate) async fn find_leader(
        &self,
        peer: NodeId,
        leader: &Leader,
        deadline: Instant,
    ) -> NodeId {
        let leader_id = NodeId(leader.node_id);
        if let (Some(transport), Some(place)) = (self.transport(), leader.address.clone())
            && leader_id != peer
            && let Some(address) = place.address()
        {
            let _ =
                transport.discover(&address, deadline.min(Instant::now() + RESPONSE_TIMEOUT)).await;
        }
        leader_id
    }
}

/// The first voters, as long as nobody was ever added or removed.
fn first_voters(now: &Configuration) -> Option<BTreeMap<u64, Member>> {
    (*now == Configuration::of_voters(now.members.clone())).then(|| now.members.clone())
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

    const fn transient(text: String) -> Self {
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

/// The seeds that could not be reached.
pub(crate) fn diagnose(seeds: &[(Address, Seed)]) -> Diagnosis {
    let mut diagnosis = Diagnosis::default();
    for (address, seed) in seeds {
        if let Seed::Silent(failure) = seed {
            diagnosis.add(format!("seed {address}"), failure.clone());
        }
    }
    diagnosis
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

    use super::*;
    use crate::{ClusterConfig, membership::stage::RESERVATION};

    fn waiting() -> (Cluster, Bootstrap) {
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
        let formation = &cluster.0.formation;
        formation.reserve(b"first".to_vec(), None).unwrap();
        cluster.look_around(false).await.unwrap_err();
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
        let formation = &cluster.0.formation;
        formation.reserve(b"first".to_vec(), None).unwrap();
        sleep(RESERVATION).await;
        formation.name(b"first", bootstrap).unwrap_err();
        formation.reserve(b"second".to_vec(), None).unwrap();
    }
}
