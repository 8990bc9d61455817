//! Decides when a node may start on metadata below the levels that this release runs at.
//!
//! An older release cannot read what the migration writes, and this one cannot serve an older level.
//! The node therefore starts its quorum only once every other node has responded with this release.
//! The first controller then raises the level (`controller::features`), and each node converts its
//! log directories when it opens them.
//!
//! # Invariants
//! - A waiting node takes no part in Raft and opens no log, so its previous release can still start.
//! - Until the level is raised, a node ignores Raft messages from older releases. One of those could
//!   otherwise lead the quorum at the old level.
//! - The stage is kept in memory. A node that restarts before the level is raised waits again.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use ottla_core::{base::NodeId, config::Address};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::formation::{RESPONSE_TIMEOUT, Seed, diagnose};
use crate::{
    control::{
        cluster::{
            Cluster,
            book::places_of,
            wire::{Answer, Ask, Inquire, MigrationStage},
        },
        metadata::features::{METADATA_VERSION, METADATA_VERSION_MIN},
        quorum::{Handle, OutdatedStore},
    },
    peers::transport::PeerInfo,
};

/// The feature bit with which a node announces that it runs a release that migrates.
pub(crate) const MIGRATES: u64 = 4;
/// The pause between two polls of the other nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const GUIDE: &str = "docs/upgrades/migration.md";

/// A new node has joined a cluster that an older release runs below the supported levels.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster is at {METADATA_VERSION} {level}, and its quorum leader, node {leader}, runs an \
     older release. This release needs level {METADATA_VERSION_MIN}: upgrade the existing nodes \
     before you add this one (see {GUIDE})"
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
    /// It has started the migration, or its metadata needs none.
    Started,
}

/// The nodes that keep the migration from starting.
#[derive(Debug, Default, PartialEq, Eq)]
struct Blockers {
    outdated: Vec<(NodeId, String)>,
    silent: Vec<NodeId>,
}

impl Blockers {
    /// `None` if the migration may start. A node that responds is not absent, whatever the operator
    /// has declared: it may belong to a quorum that still runs.
    fn find(
        expected: &BTreeSet<NodeId>,
        absent: &BTreeSet<NodeId>,
        found: &BTreeMap<NodeId, Peer>,
    ) -> Option<Self> {
        if found.values().any(|peer| *peer == Peer::Started) {
            return None;
        }
        let mut blockers = Self::default();
        for node in expected {
            match found.get(node) {
                Some(Peer::Outdated(version)) => blockers.outdated.push((*node, version.clone())),
                None if !absent.contains(node) => blockers.silent.push(*node),
                _ => {}
            }
        }
        (blockers != Self::default()).then_some(blockers)
    }

    /// `rejection` explains why a seed has rejected this node's connection, if one has.
    fn explain(&self, level: i32, rejection: Option<String>) -> String {
        let mut sentences = vec![format!(
            "the metadata is at {METADATA_VERSION} {level}, and its migration waits until every \
             node runs this release"
        )];
        if !self.outdated.is_empty() {
            let nodes = self.outdated.iter().map(|(node, version)| format!("{node} ({version})"));
            let nodes = nodes.collect::<Vec<_>>().join(", ");
            sentences.push(format!("Stop and upgrade the nodes with an older release: {nodes}"));
        }
        if !self.silent.is_empty() {
            let nodes = self.silent.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",");
            sentences.push(format!(
                "Start the nodes that do not respond: {nodes}. If they are down and cannot start, \
                 restart this node with ottla.migration.absent.nodes={nodes}"
            ));
        }
        sentences.extend(rejection.map(|rejection| format!("Also, {rejection}")));
        sentences
            .push(format!("Until then, the previous release can still start here (see {GUIDE})"));
        sentences.join(". ")
    }
}

/// The other nodes that must run this release. A quorum recovery has given up on those that have not
/// registered since, and they cannot take part in Raft until the new leader readmits them.
fn expected_nodes(store: &OutdatedStore, own: NodeId) -> BTreeSet<NodeId> {
    let registered = store.image.nodes().filter(|node| node.recovered_at().is_none());
    let members = store.configuration.members.iter();
    let voters = members.filter(|(peer, _)| store.configuration.is_voter(**peer));
    let nodes = registered.map(|node| node.id).chain(voters.map(|(_, member)| member.node_id));
    nodes.filter(|node| *node != own).collect()
}

/// The nodes that have responded among `seeds`.
#[expect(single_use_lifetimes, reason = "an `impl Trait` cannot elide it")]
fn classify<'a>(seeds: impl Iterator<Item = &'a Seed>) -> impl Iterator<Item = (NodeId, Peer)> {
    seeds.filter_map(|seed| {
        let Seed::Node(peer, standing) = seed else { return None };
        let state = match standing.migration() {
            _ if peer.features & MIGRATES == 0 => Peer::Outdated(peer.software.clone()),
            MigrationStage::Started => Peer::Started,
            MigrationStage::Unknown | MigrationStage::Waiting => Peer::Upgraded,
        };
        Some((peer.node_id, state))
    })
}

impl Cluster {
    /// Returns once this node may start its quorum on `store`. `report` receives what it waits for.
    pub(crate) async fn await_upgraded_nodes(
        &self,
        store: &OutdatedStore,
        absent: &BTreeSet<NodeId>,
        report: impl Fn(String),
    ) {
        *self.0.migration.lock() = MigrationStage::Waiting;
        let (level, addresses) = (store.image.metadata_version(), places_of(&store.image));
        let expected = expected_nodes(store, self.node_id());
        report(Blockers::default().explain(level, None));
        while !expected.is_empty() {
            let (found, rejection) = self.poll_nodes(&expected, &addresses).await;
            let Some(blockers) = Blockers::find(&expected, absent, &found) else { break };
            let text = blockers.explain(level, rejection);
            if self.0.blocker.lock().replace(text.clone()).as_ref() != Some(&text) {
                warn!("{text}");
                report(text);
            }
            sleep(POLL_INTERVAL).await;
        }
        info!(level, "starting the migration; the previous release cannot start here again");
        *self.0.blocker.lock() = None;
        *self.0.migration.lock() = MigrationStage::Started;
    }

    /// Polls the seeds and the connected nodes, and then the other `expected` nodes at their
    /// registered addresses. Also returns why a seed has rejected the connection, if one has.
    async fn poll_nodes(
        &self,
        expected: &BTreeSet<NodeId>,
        addresses: &BTreeMap<NodeId, Address>,
    ) -> (BTreeMap<NodeId, Peer>, Option<String>) {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let (seeds, callers) = tokio::join!(self.ask_seeds(), self.ask_callers(deadline));
        let mut found: BTreeMap<NodeId, Peer> =
            classify(seeds.iter().map(|(_, seed)| seed).chain(&callers)).collect();
        if !found.values().any(|peer| *peer == Peer::Started) {
            let missing = expected.iter().filter(|node| !found.contains_key(node));
            let untried = missing
                .filter_map(|node| addresses.get(node))
                .filter(|address| !self.0.config.seeds.contains(address));
            let others = join_all(untried.map(|address| self.ask_seed(address))).await;
            found.extend(classify(others.iter()));
        }
        (found, diagnose(&seeds).explain_rejection())
    }

    /// Returns once the metadata is at a supported level, or the quorum has stopped.
    ///
    /// # Errors
    /// If the quorum leader will never migrate it.
    pub(crate) async fn await_migration(&self, quorum: &Handle) -> Result<(), OutdatedCluster> {
        let mut status = quorum.watch_status();
        while quorum.image().needs_migration() {
            let leader = quorum.status().leader().map(|member| member.node_id);
            // A node that came with an empty store has not checked the other nodes.
            if let Some(leader) = leader
                && self.migration_stage() == MigrationStage::Unknown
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

    /// Whether a quorum leader responds that it has not started a migration.
    async fn is_outdated(&self, leader: NodeId) -> bool {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        match self.ask(leader, Ask::Inquire(Inquire {}), deadline).await {
            Ok(Answer::Standing(standing)) => standing.migration() != MigrationStage::Started,
            _ => false,
        }
    }

    /// What this node reports to the nodes that poll it.
    pub(super) fn migration_stage(&self) -> MigrationStage {
        let image = self.quorum().map(Handle::image);
        if image.is_some_and(|image| image.cluster_id().is_some() && !image.needs_migration()) {
            return MigrationStage::Started;
        }
        *self.0.migration.lock()
    }

    /// Whether Raft messages from `peer` must be ignored, because it could keep the old level.
    pub(in crate::control::cluster) fn is_excluded_by_migration(&self, peer: &PeerInfo) -> bool {
        peer.features & MIGRATES == 0
            && *self.0.migration.lock() == MigrationStage::Started
            && self.quorum().is_some_and(|quorum| quorum.image().needs_migration())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blockers(absent: &[u32], found: &[(u32, Peer)]) -> Option<Blockers> {
        let absent = absent.iter().copied().map(NodeId).collect();
        let found = found.iter().map(|(node, peer)| (NodeId(*node), peer.clone())).collect();
        Blockers::find(&[2, 3].map(NodeId).into(), &absent, &found)
    }

    fn outdated() -> Peer {
        Peer::Outdated("0.4.0-dev".to_owned())
    }

    #[test]
    fn the_migration_waits_for_every_node_that_is_not_declared_absent() {
        assert_eq!(blockers(&[], &[(2, Peer::Upgraded), (3, Peer::Upgraded)]), None);
        assert_eq!(blockers(&[], &[(2, Peer::Upgraded)]).unwrap().silent, [NodeId(3)]);
        assert_eq!(blockers(&[3], &[(2, Peer::Upgraded)]), None);
        assert_eq!(blockers(&[4], &[]).unwrap().silent, [2, 3].map(NodeId));
    }

    #[test]
    fn a_node_that_runs_an_older_release_cannot_be_declared_absent() {
        let text = blockers(&[3], &[(3, outdated())]).unwrap().explain(5, None);
        for expected in ["version 5", "older release: 3 (0.4.0-dev)", "absent.nodes=2."] {
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn a_node_that_has_started_releases_the_others() {
        assert_eq!(blockers(&[], &[(2, Peer::Started), (3, outdated())]), None);
        assert_eq!(blockers(&[], &[(4, Peer::Started)]), None);
    }
}
