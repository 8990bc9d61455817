//! Detects stores that went back in time, such as restored backups, and keeps them out of Raft.
//!
//! Such a store is consistent in itself, so only peers can notice. Every message carries the sender's
//! [`History`] and a [`Floor`] for each voter, and is screened before the Raft library sees it.
//!
//! # Invariants
//! - A message whose history contradicts this node's has no effect on the log, the term or the vote.
//! - A node below its floor does not campaign, vote or acknowledge. It needs a new peer ID.
//! - The one exception applies if the other voters are no majority, so that no leader could assign
//!   that ID. The node then follows a candidate that has compared the logs of all voters and has the
//!   most up-to-date one.
//!
//! References: "Damaged and restored stores" in src/broker/quorum/README.md.

use std::collections::{BTreeMap, BTreeSet};

use raft::{
    INVALID_ID,
    eraftpb::{HardState, Message, MessageType},
};

use super::{
    Core,
    evidence::{Evidence, Floor},
    history::History,
};
use crate::Configuration;

/// How many floors a node accepts from its peers. Far above any practical number of voters.
const FLOORS_MAX: usize = 64;
/// For how many election timeouts a peer's last message counts. Covers two rounds of pre-votes.
const RECENT_ELECTIONS: u64 = 5;

/// The result of comparing this node's store with what its peers report.
#[derive(Debug, Clone)]
pub struct Integrity {
    pub is_rolled_back: bool,
    /// A peer that has recently sent a history that contradicts this node's.
    pub diverged_from: Option<u64>,
    /// The peer that this node has followed under the module's exception.
    pub followed: Option<u64>,
    pub history: History,
}

/// A voter's response to a pre-vote.
#[derive(Debug)]
struct Report {
    tick: u64,
    /// Term and index of its last entry.
    last: (u64, u64),
    is_rolled_back: bool,
}

/// The core's state for this module.
#[derive(Debug, Default)]
pub(super) struct Rollback {
    /// What is stored with the hard state.
    known: Evidence,
    /// The commit index up to which the history is recorded.
    recorded: u64,
    /// The floor that this node was found to be below.
    missed: Option<Floor>,
    followed: Option<u64>,
    /// The last peer with another history, and the tick of its message.
    diverged: Option<(u64, u64)>,
    reports: BTreeMap<u64, Report>,
    /// The rolled-back voters that may follow this node.
    followers: BTreeSet<u64>,
}

impl Rollback {
    pub(super) fn load(hard_state: &HardState) -> Self {
        Self { known: Evidence::read(hard_state).unwrap_or_default(), ..Self::default() }
    }

    pub(super) fn store(&self, hard_state: &mut HardState) {
        self.known.attach_to(hard_state);
    }
}

impl Core {
    /// Whether this node's store lacks a term or an entry that the node once acknowledged.
    #[must_use]
    pub const fn is_rolled_back(&self) -> bool {
        self.rollback.missed.is_some()
    }

    /// A peer that has recently sent a history that contradicts this node's.
    #[must_use]
    pub fn diverged_from(&self) -> Option<u64> {
        self.rollback.diverged.filter(|(_, tick)| self.is_recent(*tick)).map(|(peer, _)| peer)
    }

    pub(crate) fn integrity(&self) -> Integrity {
        Integrity {
            is_rolled_back: self.is_rolled_back(),
            diverged_from: self.diverged_from(),
            followed: self.rollback.followed,
            history: self.rollback.known.history.clone(),
        }
    }

    const fn is_recent(&self, tick: u64) -> bool {
        self.ticks - tick <= RECENT_ELECTIONS * self.config.election_ticks as u64
    }

    /// Returns whether Raft may process the message.
    pub(super) fn screen(&mut self, message: &Message, evidence: Option<&Evidence>) -> bool {
        let peer = message.from;
        let kind = message.get_msg_type();
        if let Some(evidence) = evidence {
            if self.rollback.known.history.contradicts(&evidence.history) {
                // Logged once per episode, because every heartbeat repeats the contradiction.
                if self.diverged_from().is_none() {
                    tracing::error!(
                        peer,
                        "ignoring a quorum peer whose committed metadata differs from this node's, \
                         because voters were restored from backups. The node that has no leader \
                         reports the next step on /readyz"
                    );
                }
                self.rollback.diverged = Some((peer, self.ticks));
                return false;
            }
            if let Some(floor) = evidence.floors.get(&self.config.peer_id) {
                self.require(*floor, peer);
            }
        }
        // A heartbeat commits no more than its receiver has acknowledged.
        if kind == MessageType::MsgHeartbeat && message.term >= self.term() {
            self.require(Floor { term: 0, index: message.commit }, peer);
        }
        let Some(missed) = self.rollback.missed else { return true };
        // The module's exception. The sender has decided it in `indispensable_voters`.
        if evidence.is_some_and(|evidence| evidence.has_best_log) {
            self.rollback.followed = Some(peer);
            return true;
        }
        if kind == MessageType::MsgRequestPreVote {
            // A rejection commits this node to nothing, and reports its log to the candidate.
            let mut rejection = Message {
                msg_type: MessageType::MsgRequestPreVoteResponse,
                from: self.config.peer_id,
                to: peer,
                // The candidate adopts a higher term, and so campaigns above the last one that this
                // node is known to have reached. `check_header` rejects term 0.
                term: self.term().max(missed.term).max(1),
                reject: true,
                ..Message::default()
            };
            self.attach_evidence(std::slice::from_mut(&mut rejection));
            self.effects.messages.push(rejection);
        }
        false
    }

    /// Withdraws from Raft if this node is below `floor`, which `peer` has reported.
    fn require(&mut self, floor: Floor, peer: u64) {
        let term = self.term();
        let last_index = self.raw.raft.raft_log.last_index();
        if floor.term <= term && floor.index <= last_index {
            return;
        }
        if !self.is_rolled_back() {
            tracing::warn!(
                peer,
                term,
                last_index,
                acknowledged_term = floor.term,
                acknowledged_index = floor.index,
                "the metadata store went back in time: a peer knows that this node had more"
            );
            // Ends any campaign or leadership. The term stays, so the vote does too.
            self.raw.raft.become_follower(term, INVALID_ID);
        }
        self.rollback.missed.get_or_insert_default().raise(floor);
        self.after_input();
    }

    /// Records the evidence of a message that Raft has processed.
    pub(super) fn learn(&mut self, from: u64, kind: MessageType, term: u64, evidence: &Evidence) {
        let Evidence { last_term, last_index, is_rolled_back, .. } = *evidence;
        let floors = &mut self.rollback.known.floors;
        // Peer IDs only grow, so the bound keeps the floors of the newest peers.
        for (peer, floor) in evidence.floors.iter().rev().take(FLOORS_MAX) {
            floors.entry(*peer).or_default().raise(*floor);
        }
        while floors.len() > FLOORS_MAX {
            floors.pop_first();
        }
        if self.raw.raft.leader_id == from {
            let commit = self.commit();
            self.rollback.known.history.adopt(&evidence.history, commit);
        }
        if !is_rolled_back {
            self.rollback.followers.remove(&from);
        }
        match kind {
            _ if !self.configuration.is_voter(from) => {}
            // The term of a pre-vote is not durable.
            MessageType::MsgRequestPreVote => {}
            MessageType::MsgRequestPreVoteResponse => {
                let tick = self.ticks;
                let last = (last_term, last_index);
                self.rollback.reports.insert(from, Report { tick, last, is_rolled_back });
            }
            _ => {
                self.rollback.known.floors.entry(from).or_default().raise(Floor { term, index: 0 });
            }
        }
    }

    /// Brings the history and the floors up to date after an input.
    pub(super) fn update_evidence(&mut self) {
        let commit = self.commit();
        let term = self.term();
        let is_leader = self.is_leader();
        let raft = &self.raw.raft;
        let state = &mut self.rollback;
        for index in (state.recorded + 1).max(raft.raft_log.first_index() - 1)..=commit {
            // The library returns term 0 for an index that it does not have.
            if let Ok(term @ 1..) = raft.raft_log.term(index) {
                state.known.history.record_commit(term, index);
            }
        }
        state.recorded = commit;
        // A lagging node also keeps the floors of voters that it does not know as such yet.
        let Configuration { members, last_peer_id, .. } = &self.configuration;
        state.known.floors.retain(|peer, _| members.contains_key(peer) || peer > last_peer_id);
        if raft.leader_id != INVALID_ID {
            state.reports.clear();
            // The node is intact again once it has reached the term and committed the index that it
            // had lost.
            state.missed.take_if(|missed| missed.term <= term && missed.index <= commit);
        }
        if !is_leader {
            return self.choose_followers();
        }
        let incarnation = u128::from_be_bytes(self.read_prefix) as u32;
        // The low bits of the read prefix are random per incarnation. 0 means an unknown leader.
        state.known.history.record_leader(term, incarnation.max(1));
        for peer in self.configuration.voter_ids() {
            // Only committed entries count, because a later leader may truncate the others.
            let index = raft.prs().get(peer).map_or(0, |progress| progress.matched.min(commit));
            state.known.floors.entry(peer).or_default().raise(Floor { term: 0, index });
        }
    }

    /// Lets the rolled-back voters follow this node, if the module's exception applies.
    fn choose_followers(&mut self) {
        let followers = self.indispensable_voters().unwrap_or_default();
        if self.rollback.followers.is_empty() && !followers.is_empty() {
            tracing::warn!(
                peers = ?followers,
                "the metadata stores of half of the voters or more went back in time. This node has \
                 the newest metadata of all voters, and the quorum continues from it. Run `ottla \
                 doctor` to check the partitions"
            );
        }
        self.rollback.followers = followers;
    }

    /// The rolled-back voters, if there is no majority without them and no voter has a better log.
    fn indispensable_voters(&self) -> Option<BTreeSet<u64>> {
        let log = &self.raw.raft.raft_log;
        let mut rolled_back = BTreeSet::new();
        for peer in self.configuration.voter_ids().filter(|peer| *peer != self.config.peer_id) {
            // A majority is not enough: a voter that has not responded may hold a newer log, or
            // count a vote that a rolled-back node has forgotten.
            let report = self.rollback.reports.get(&peer)?;
            if !self.is_recent(report.tick) || report.last > (log.last_term(), log.last_index()) {
                return None;
            }
            rolled_back.extend(report.is_rolled_back.then_some(peer));
        }
        let lacks_majority = |voters: &[u64]| {
            let intact = voters.iter().filter(|peer| !rolled_back.contains(peer)).count();
            !voters.is_empty() && intact <= voters.len() / 2
        };
        let roles = &self.configuration.conf_state;
        // A joint configuration elects a leader only with a majority of both sets.
        let are_needed = lacks_majority(&roles.voters) || lacks_majority(&roles.voters_outgoing);
        (are_needed && !self.is_rolled_back()).then_some(rolled_back)
    }

    pub(super) fn attach_evidence(&self, messages: &mut [Message]) {
        if messages.is_empty() {
            return;
        }
        let log = &self.raw.raft.raft_log;
        let mut evidence = Evidence {
            last_term: log.last_term(),
            last_index: log.last_index(),
            is_rolled_back: self.is_rolled_back(),
            ..self.rollback.known.clone()
        };
        // A read request is forwarded under the ID of its first sender.
        for message in messages.iter_mut().filter(|m| m.msg_type != MessageType::MsgReadIndex) {
            evidence.has_best_log = self.rollback.followers.contains(&message.to);
            evidence.attach_to(message);
        }
    }
}
