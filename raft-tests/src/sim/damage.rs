//! Stores that are damaged or go back in time, and the readmission of their nodes.
//!
//! One store is bad at a time, so every committed entry keeps an intact copy. A store is rolled back
//! only if src/broker/quorum/README.md promises detection: the configuration is unchanged, and
//! every other voter has stored an entry that was proposed after the node acknowledged more than
//! its backup.

use std::collections::BTreeMap;

use ottla_quorum::{
    Identity, MemStore, Store as _,
    core::Bug,
    raftpb::{Message, MessageType},
};

use rand::RngExt as _;

use super::{
    Event, Sim,
    node::{Node, cluster_id},
};
use crate::{
    Options, Outcome,
    check::{Checked, Violation, promise},
};

/// How long a restore takes. No message from before it is still in flight afterwards.
const RESTORE_MS: u64 = 3_000;

crate::outcome::counts! {
    /// Stores that were damaged.
    damaged,
    /// Stores that were restored from a backup.
    rolled_back,
    /// Of both, those that coincided with a crash of all nodes.
    outages,
    /// Stores that were replaced under a new peer id.
    repaired,
}

/// Like [`super::run`], with damaged and rolled-back stores.
///
/// # Errors
/// If the simulation itself fails. A violated invariant is part of the outcome.
pub fn run(options: Options<Bug>) -> anyhow::Result<Outcome<Counts>> {
    let nodes = options.nodes.or(Some(if options.seed.is_multiple_of(4) { 5 } else { 3 }));
    let mut sim = Sim::random(Options { nodes, ..options }, 8_000..20_000)?;
    sim.at(500, Event::Damage);
    sim.finish(|sim| sim.damage.counts)
}

struct Backup {
    store: MemStore,
    /// Term and index of the first entry that was proposed after the backup was known to be stale.
    witness: Option<(u64, u64)>,
}

/// The simulation's state for this module.
#[derive(Default)]
pub(super) struct Damage {
    /// The host whose store is bad.
    pub(super) host: Option<usize>,
    /// When it can start again.
    down_until_ms: u64,
    backups: BTreeMap<usize, Backup>,
    counts: Counts,
}

/// The term and index of the last durable entry.
fn last_entry(store: &MemStore) -> (u64, u64) {
    let (_, log, (index, term)) = store.durable();
    log.get_max().map_or((term, index), |(index, entry)| (entry.term, *index))
}

impl Sim {
    /// Backs up, damages or rolls back the store of a random host, or continues a repair.
    pub(super) fn damage_step(&mut self) -> anyhow::Result<()> {
        let pause_ms = self.rng.random_range(20..200);
        self.at(pause_ms, Event::Damage);
        if let Some(host) = self.damage.host {
            return self.repair(host);
        }
        let host = self.rng.random_range(0..self.nodes.len());
        let Some((_, newest)) = self.checker.newest_configuration() else { return Ok(()) };
        let peer_id = self.nodes[host].peer_id.filter(|id| newest.members.contains_key(id));
        let Some(peer_id) = peer_id.filter(|_| self.faults) else { return Ok(()) };
        self.damage.backups.retain(|_, backup| backup.store.applied().configuration == *newest);
        let can_roll_back = self.is_rollback_detectable(host, peer_id);
        let odds = if can_roll_back { 2 } else { 40 };
        if self.may_wipe(peer_id) && self.rng.random_range(0..odds) == 0 {
            self.spoil(host, can_roll_back);
        }
        Ok(())
    }

    /// Also takes the host's backup if it has none.
    fn is_rollback_detectable(&mut self, host: usize, peer_id: u64) -> bool {
        let nodes = &self.nodes;
        let take = || Backup { store: nodes[host].store.backup(), witness: None };
        let backup = self.damage.backups.entry(host).or_insert_with(take);
        let configuration = backup.store.applied().configuration;
        let Some((term, index)) = backup.witness else {
            let cores = nodes.iter().filter_map(|node| Some(&node.life.as_ref()?.core));
            let mut leaders =
                cores.filter(|core| core.is_leader() && *core.configuration() == configuration);
            backup.witness = leaders.find_map(|core| {
                let status = core.status();
                let follower = status.peers.iter().find(|peer| peer.peer_id == peer_id);
                let held = follower.map_or(status.applied, |peer| peer.matched.min(status.commit));
                (held > last_entry(&backup.store).1).then_some((status.term, status.last_index + 1))
            });
            return false;
        };
        let votes = |node: &&Node| node.peer_id.is_some_and(|id| configuration.is_voter(id));
        let ends: Vec<_> = nodes.iter().filter(votes).map(|node| last_entry(&node.store)).collect();
        if ends.iter().any(|end| end.0 > term) {
            backup.witness = None;
        }
        configuration.is_voter(peer_id) && ends.iter().all(|end| end.0 == term && end.1 >= index)
    }

    fn spoil(&mut self, host: usize, rolls_back: bool) {
        if self.rng.random() {
            self.damage.counts.outages += 1;
            for host in 0..self.nodes.len() {
                self.crash(host);
                let down_ms = self.rng.random_range(RESTORE_MS / 2..2 * RESTORE_MS);
                self.at(down_ms, Event::Restart(host));
            }
        }
        self.crash(host);
        let Node { member, peer_id, ref store, .. } = self.nodes[host];
        self.graveyard.push(Node { peer_id, store: store.backup(), ..Node::new(member) });
        if rolls_back {
            store.restore(&self.damage.backups[&host].store);
            self.damage.counts.rolled_back += 1;
        } else {
            store.rot();
            self.damage.counts.damaged += 1;
        }
        (self.damage.host, self.damage.down_until_ms) = (Some(host), self.now_ms + RESTORE_MS);
        self.wiped_ms = self.now_ms;
        self.at(RESTORE_MS, Event::Restart(host));
        let fault = if rolls_back { "is rolled back" } else { "is damaged" };
        self.say(|| format!("the store of node {} {fault}", host + 1));
    }

    /// Whether the host's store cannot be opened.
    pub(super) fn is_store_unusable(&self, host: usize) -> bool {
        self.damage.host == Some(host)
            && (self.now_ms < self.damage.down_until_ms || self.nodes[host].store.verify().is_err())
    }

    /// What a starting node does once it has detected the fault itself.
    fn repair(&mut self, host: usize) -> anyhow::Result<()> {
        let Node { member, peer_id: former, ref store, ref life, .. } = self.nodes[host];
        if store.verify().is_ok() && !life.as_ref().is_some_and(|life| life.core.is_rolled_back()) {
            return Ok(());
        }
        let Some(leader) = self.some_leader() else { return Ok(()) };
        let Some(life) = &mut self.nodes[leader].life else { return Ok(()) };
        let mut members = life.core.configuration().members.iter();
        let successor = members.find(|(id, known)| **known == member && Some(**id) > former);
        let Some((&peer_id, _)) = successor else {
            // A rejected request is repeated in the next step.
            let _ = life.core.readmit(member);
            self.touched.push(leader);
            return Ok(());
        };
        self.crash(host);
        self.nodes[host].store.replace(Identity { cluster_id: cluster_id(), member, peer_id })?;
        self.nodes[host].peer_id = Some(peer_id);
        self.hosts.insert(peer_id, host);
        self.damage.host = None;
        self.damage.backups.clear();
        self.damage.counts.repaired += 1;
        self.at(1, Event::Restart(host));
        self.say(|| format!("node {} replaces its store and is peer {peer_id} now", host + 1));
        Ok(())
    }

    /// Crashes and network faults never look like a rollback.
    pub(super) fn check_integrity(&self, host: usize) -> Checked {
        let Some(life) = &self.nodes[host].life else { return Ok(()) };
        let is_flagged = life.core.is_rolled_back() && self.damage.host != Some(host);
        promise!(
            !is_flagged && life.core.diverged_from().is_none(),
            "an intact store is never reported as rolled back or diverged",
            "node {}",
            host + 1
        );
        Ok(())
    }

    pub(super) fn check_abstains(&self, host: usize, message: &Message) -> Checked {
        let kind = message.get_msg_type();
        let is_binding = matches!(
            kind,
            MessageType::MsgRequestVote
                | MessageType::MsgRequestVoteResponse
                | MessageType::MsgAppendResponse
                | MessageType::MsgHeartbeatResponse
        );
        promise!(
            self.damage.host != Some(host) || !is_binding || message.reject,
            "a rolled-back node neither votes nor acknowledges",
            "{kind:?} from node {}",
            host + 1
        );
        Ok(())
    }
}
