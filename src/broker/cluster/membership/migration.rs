//! Decides when a node may start on metadata below the levels that this release runs at.
//!
//! An older release cannot read what the migration writes, and this one cannot serve an older level.
//! The node therefore starts its quorum only once every other node has responded with this release.
//! The first controller then raises the level (`controller::features`), and each node converts its
//! log directories when it opens them.
//!
//! # Invariants
//! - A waiting node takes no part in Raft and opens no log, so its previous release can still start.
//! - No node starts while an older release responds, or without a majority of the voters, unless the
//!   level is already raised. The others could otherwise serve at the old level meanwhile.
//! - Until it knows that the level is raised, a node ignores Raft messages from older releases. One of
//!   those could otherwise lead the quorum at the old level.
//! - The stage is kept in memory. A node that restarts before the level is raised waits again.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use ottla_core::{base::NodeId, config::Address};
use ottla_metadata::features::{METADATA_VERSION, METADATA_VERSION_MIN};
use ottla_quorum::{Handle, OutdatedStore};
use ottla_transport::PeerInfo;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::{
    formation::LastBlocker,
    seeds::{RESPONSE_TIMEOUT, Seed, Seeds, diagnose},
};
use crate::{
    LocalNode,
    address_book::places_of,
    wire::{Answer, Ask, Inquire, MigrationStage},
};

/// The feature bit with which a node announces that it runs a release that migrates.
pub const MIGRATES: u64 = 4;
/// The pause between two polls of the other nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const GUIDE: &str = "docs/upgrades/migration.md";

/// A new node has joined a cluster that an older release runs below the supported levels.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster is at {METADATA_VERSION} {level}, and its quorum leader, node {leader}, runs an \
     older release. This release needs level {METADATA_VERSION_MIN}: migrate the existing nodes \
     (see {GUIDE}), and then start this one again. Until then, the quorum lists it as inactive"
)]
pub struct OutdatedCluster {
    level: i32,
    leader: NodeId,
}

/// What a poll has found of another node.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Peer {
    /// It runs an older release, of this version.
    Outdated(String),
    /// It runs this release.
    Upgraded,
    /// It has found that the migration may start.
    Started,
    /// It knows that the quorum has committed a supported level.
    Finished,
}

/// The nodes that this node's metadata and settings name.
#[derive(Debug)]
struct Roster {
    own: NodeId,
    /// The other nodes that must run this release.
    expected: BTreeSet<NodeId>,
    voters: BTreeSet<NodeId>,
    /// The nodes in `ottla.migration.absent.nodes`.
    absent: BTreeSet<NodeId>,
}

impl Roster {
    /// A quorum recovery has given up on the nodes that have not registered since, and they cannot
    /// take part in Raft until the new leader readmits them.
    fn new(store: &OutdatedStore, own: NodeId, absent: &BTreeSet<NodeId>) -> Self {
        let registered = store.image.nodes().filter(|node| node.recovered_at().is_none());
        let members = store.configuration.members.iter();
        let voters = members.filter(|(peer, _)| store.configuration.is_voter(**peer));
        let voters: BTreeSet<NodeId> = voters.map(|(_, member)| member.node_id).collect();
        let nodes = registered.map(|node| node.id).chain(voters.iter().copied());
        let expected = nodes.filter(|node| *node != own).collect();
        Self { own, expected, voters, absent: absent.clone() }
    }

    /// `None` if the migration may start. A node that responds is not absent, whatever the operator
    /// has declared: it may belong to a quorum that still runs.
    fn blockers(&self, found: &BTreeMap<NodeId, Peer>) -> Option<Blockers> {
        let responding = self.voters.iter().filter(|id| **id == self.own || found.contains_key(id));
        let is_minority = responding.count() <= self.voters.len() / 2;
        // That node has already counted the voters, and may have another list of absent nodes.
        let is_released = found.values().any(|peer| *peer == Peer::Started);
        let mut blockers = Blockers::default();
        for node in &self.expected {
            let is_needed =
                !self.absent.contains(node) || is_minority && self.voters.contains(node);
            match found.get(node) {
                Some(Peer::Outdated(version)) => blockers.outdated.push((*node, version.clone())),
                None if is_needed && !is_released => blockers.silent.push(*node),
                _ => {}
            }
        }
        let unknown = self.absent.difference(&self.expected).copied().collect();
        (blockers != Blockers::default()).then_some(Blockers { is_minority, unknown, ..blockers })
    }
}

/// What keeps the migration from starting.
#[derive(Debug, Default, PartialEq, Eq)]
struct Blockers {
    outdated: Vec<(NodeId, String)>,
    silent: Vec<NodeId>,
    /// Whether too few voters respond to form a quorum.
    is_minority: bool,
    /// The nodes that are declared absent, but are not among the other nodes.
    unknown: Vec<NodeId>,
}

impl Blockers {
    /// `rejection` explains why a seed has rejected this node's connection, if one has.
    fn explain(&self, level: i32, rejection: Option<String>) -> String {
        let list = |nodes: &[NodeId]| Vec::from_iter(nodes.iter().map(NodeId::to_string)).join(",");
        let mut sentences = vec![format!(
            "this node's metadata is at {METADATA_VERSION} {level}, and its migration waits until \
             every node runs this release"
        )];
        if !self.outdated.is_empty() {
            let nodes = self.outdated.iter().map(|(node, version)| format!("{node} ({version})"));
            let nodes = nodes.collect::<Vec<_>>().join(", ");
            sentences.push(format!(
                "Stop and upgrade the nodes with an older release: {nodes}. If `ottla feature list` \
                 shows level {METADATA_VERSION_MIN} for them, start this node once with their \
                 release instead"
            ));
        }
        if !self.silent.is_empty() {
            let nodes = list(&self.silent);
            let otherwise = if self.is_minority {
                "The migration needs a majority of the voters; if that is lost, see `ottla quorum \
                 recover`"
                    .to_owned()
            } else {
                format!(
                    "If they cannot start, restart this node with \
                     ottla.migration.absent.nodes={nodes}"
                )
            };
            sentences.push(format!("Start the nodes that do not respond: {nodes}. {otherwise}"));
        }
        if !self.unknown.is_empty() {
            sentences.push(format!(
                "ottla.migration.absent.nodes names {}, which is not among the other nodes",
                list(&self.unknown)
            ));
        }
        sentences.extend(rejection.map(|rejection| format!("Also, {rejection}")));
        sentences
            .push(format!("Until then, the previous release can still start here (see {GUIDE})"));
        sentences.join(". ")
    }
}

/// The nodes that have responded among `seeds`.
fn classify<'a>(seeds: impl Iterator<Item = &'a Seed>) -> impl Iterator<Item = (NodeId, Peer)> {
    seeds.filter_map(|seed| {
        let Seed::Node(peer, standing) = seed else { return None };
        let state = match standing.migration() {
            _ if peer.features & MIGRATES == 0 => Peer::Outdated(peer.software.clone()),
            MigrationStage::Started => Peer::Started,
            MigrationStage::Finished => Peer::Finished,
            MigrationStage::Unknown | MigrationStage::Waiting => Peer::Upgraded,
        };
        Some((peer.node_id, state))
    })
}

/// This node's progress through the migration.
pub struct Migration {
    local: Arc<LocalNode>,
    seeds: Arc<Seeds>,
    blocker: Arc<LastBlocker>,
    stage: Mutex<MigrationStage>,
    /// The nodes that the migration ignores, each of which is logged once.
    outdated_peers: Mutex<BTreeSet<NodeId>>,
}

impl Migration {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        seeds: Arc<Seeds>,
        blocker: Arc<LastBlocker>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local,
            seeds,
            blocker,
            stage: Mutex::default(),
            outdated_peers: Mutex::default(),
        })
    }

    /// Returns once this node may start its quorum on `store`. `report` receives what it waits for.
    pub async fn await_upgraded_nodes(
        &self,
        store: &OutdatedStore,
        absent: &BTreeSet<NodeId>,
        report: impl Fn(String),
    ) {
        *self.stage.lock() = MigrationStage::Waiting;
        let (level, addresses) = (store.image.metadata_version(), places_of(&store.image));
        let roster = Roster::new(store, self.local.node_id(), absent);
        report(Blockers::default().explain(level, None));
        let mut stage = MigrationStage::Started;
        while !roster.expected.is_empty() {
            let (found, rejection) = self.poll_nodes(&roster.expected, &addresses).await;
            if found.values().any(|peer| *peer == Peer::Finished) {
                stage = MigrationStage::Finished;
                break;
            }
            let Some(blockers) = roster.blockers(&found) else { break };
            let text = blockers.explain(level, rejection);
            if self.blocker.update(&text) {
                warn!("{text}");
                report(text);
            }
            sleep(POLL_INTERVAL).await;
        }
        info!(level, "starting the migration, which cannot be undone");
        self.blocker.set(None);
        *self.stage.lock() = stage;
    }

    /// Polls the seeds and the connected nodes, and then the other `expected` nodes at their
    /// registered addresses. Also returns why a seed has rejected the connection, if one has.
    async fn poll_nodes(
        &self,
        expected: &BTreeSet<NodeId>,
        addresses: &BTreeMap<NodeId, Address>,
    ) -> (BTreeMap<NodeId, Peer>, Option<String>) {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let (seeds, callers) =
            tokio::join!(self.seeds.poll_all(), self.seeds.poll_callers(deadline));
        let mut found: BTreeMap<NodeId, Peer> =
            classify(seeds.iter().map(|(_, seed)| seed).chain(&callers)).collect();
        if !found.values().any(|peer| *peer == Peer::Finished) {
            let missing = expected.iter().filter(|node| !found.contains_key(node));
            let untried = missing
                .filter_map(|node| addresses.get(node))
                .filter(|address| !self.local.config().seeds.contains(address));
            let others = join_all(untried.map(|address| self.seeds.poll(address))).await;
            found.extend(classify(others.iter()));
        }
        (found, diagnose(&seeds).explain_rejection())
    }

    /// Returns once the metadata is at a supported level, or the quorum has stopped.
    ///
    /// # Errors
    /// If the quorum leader will never migrate it.
    pub async fn await_finished(&self, quorum: &Handle) -> Result<(), OutdatedCluster> {
        let mut status = quorum.watch_status();
        while quorum.image().needs_migration() {
            let leader = quorum.status().leader().map(|member| member.node_id);
            // A node that came with an empty store has not checked the other nodes.
            if let Some(leader) = leader
                && self.stage() == MigrationStage::Unknown
                && self.is_outdated(leader).await
            {
                return Err(OutdatedCluster { level: quorum.image().metadata_version(), leader });
            }
            if let Ok(Err(_)) = timeout(POLL_INTERVAL, status.changed()).await {
                break;
            }
        }
        Ok(())
    }

    /// Whether a quorum leader responds as an older release.
    async fn is_outdated(&self, leader: NodeId) -> bool {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        match self.local.request(leader, Ask::Inquire(Inquire {}), deadline).await {
            Ok(Answer::Standing(standing)) => standing.migration() == MigrationStage::Unknown,
            _ => false,
        }
    }

    /// What this node reports to the nodes that poll it.
    pub(crate) fn stage(&self) -> MigrationStage {
        let image = self.local.quorum().map(Handle::image);
        if image.is_some_and(|image| image.cluster_id().is_some() && !image.needs_migration()) {
            return MigrationStage::Finished;
        }
        *self.stage.lock()
    }

    /// Whether Raft messages from `peer` must be ignored, because it could keep the old level.
    pub(crate) fn excludes(&self, peer: &PeerInfo) -> bool {
        let is_excluded = peer.features & MIGRATES == 0
            && *self.stage.lock() == MigrationStage::Started
            && self.local.quorum().is_some_and(|quorum| quorum.image().needs_migration());
        if is_excluded && self.outdated_peers.lock().insert(peer.node_id) {
            warn!(
                node = %peer.node_id,
                "ignoring a node that runs an older release, because the migration has started; \
                 stop and upgrade it (see {GUIDE})"
            );
        }
        is_excluded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What node 1 of three voters makes of a poll.
    fn blockers(absent: &[u32], found: &[(u32, Peer)]) -> Option<Blockers> {
        let ids = |nodes: &[u32]| nodes.iter().copied().map(NodeId).collect();
        let (expected, voters) = (ids(&[2, 3]), ids(&[1, 2, 3]));
        let found = found.iter().map(|(node, peer)| (NodeId(*node), peer.clone())).collect();
        Roster { own: NodeId(1), expected, voters, absent: ids(absent) }.blockers(&found)
    }

    fn outdated() -> Peer {
        Peer::Outdated("0.4.0-dev".to_owned())
    }

    #[test]
    fn the_migration_waits_for_every_node_that_is_not_declared_absent() {
        assert_eq!(blockers(&[], &[(2, Peer::Upgraded), (3, Peer::Upgraded)]), None);
        assert_eq!(blockers(&[3], &[(2, Peer::Upgraded)]), None);
        let text = blockers(&[1, 9], &[(2, Peer::Upgraded)]).unwrap().explain(5, None);
        for expected in ["version 5", "absent.nodes=3.", "names 1,9, which is not"] {
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn a_majority_of_the_voters_cannot_be_declared_absent() {
        for absent in [&[][..], &[2, 3]] {
            let text = blockers(absent, &[]).unwrap().explain(5, None);
            assert!(text.contains("respond: 2,3.") && text.contains("quorum recover"), "{text}");
            assert!(!text.contains("absent.nodes"), "{text}");
        }
    }

    #[test]
    fn a_node_that_runs_an_older_release_always_blocks() {
        for other in [Peer::Upgraded, Peer::Started] {
            let text = blockers(&[3], &[(2, other), (3, outdated())]).unwrap().explain(5, None);
            assert!(text.contains("older release: 3 (0.4.0-dev)"), "{text}");
        }
    }

    #[test]
    fn a_node_that_has_started_releases_those_that_wait_for_silent_nodes() {
        assert_eq!(blockers(&[], &[(2, Peer::Started)]), None);
        assert_eq!(blockers(&[], &[(4, Peer::Started)]), None);
    }
}
