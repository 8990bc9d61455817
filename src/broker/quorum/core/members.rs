//! Changes of who takes part: what may be proposed, and what a committed one does.
//!
//! - One at a time: the next is refused until the one before is applied, a joint configuration is
//!   left, and a majority of the voters has on disk that it is so ([`Core::is_settled`]).
//! - A leader does not remove or demote itself: it hands over first.
//! - A voter was a learner first, and is promoted only when it has caught up.
//! - A peer id is never assigned twice. A node that returns with another directory or store joins as
//!   another peer. Its former peer leaves in the same step, except that a readmitted voter's former
//!   peer leaves when the new one is promoted.
//! - A change is refused if the voters that it leaves do not answer in their majority.
//! - A leader that votes no more, as an earlier one has proposed, steps down, after it has told the
//!   best of the voters to campaign.
//!
//! References: Ongaro's thesis 4.2.1 (catching up), 4.2.2 (removing the leader), 4.3; KIP-853.

use std::collections::BTreeSet;

use prost::Message as _;
use protobuf::Message as _;
use raft::{
    INVALID_ID,
    eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry},
};

use super::{Bug, Core, Proposed};
use crate::identity::{Member, stored};

/// A change of who takes part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// A member becomes a learner under a peer id of its own. Peers that the same node had under
    /// other directories leave.
    Join(Member),
    /// A learner becomes a voter.
    Promote(u64),
    /// A voter becomes a learner.
    Demote(u64),
    /// A learner becomes a voter and a voter leaves, in one step.
    Replace {
        /// The learner.
        promote: u64,
        /// The voter.
        remove: u64,
    },
    /// A peer leaves.
    Remove(u64),
}

/// Any change that the core can propose.
#[derive(Debug)]
pub(crate) enum Proposal {
    Change(Change),
    /// See [`Core::readmit`].
    Readmit(Member),
    /// See [`Core::reconfigure`].
    Reconfigure {
        promote: Vec<u64>,
        demote: Vec<u64>,
    },
}

/// Why a change is refused. Nothing was proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Another node leads, or this one is handing over.
    #[error("this node is not the metadata quorum leader")]
    NotLeader,
    /// Another change is under way, or too much else is.
    #[error("another quorum membership change is in progress; try again when it completes")]
    Busy,
    /// The member takes part already.
    #[error("node {node_id} is already a member, as peer {0}", node_id = .1.node_id)]
    AlreadyMember(u64, Member),
    /// The configuration has no such peer.
    #[error("the metadata quorum has no peer {0}")]
    UnknownPeer(u64),
    /// It votes already.
    #[error("peer {0} is already a voter")]
    AlreadyVoter(u64),
    /// It does not vote.
    #[error("peer {0} is not a voter")]
    NotAVoter(u64),
    /// It has not caught up.
    #[error(
        "peer {peer_id} is still {behind_entries} entries behind; try again when it has caught up"
    )]
    NotCaughtUp {
        /// The learner.
        peer_id: u64,
        /// Entries of the log that it is not known to have.
        behind_entries: u64,
    },
    /// Too many of those that would vote were not heard of lately: no majority could be had.
    #[error(
        "only {heard} of the {voters} resulting voters have responded recently; restart or remove \
         the others first"
    )]
    NoMajority {
        /// Voters after the change.
        voters: usize,
        /// Of these, who answers.
        heard: usize,
    },
    /// The leader does not remove or demote itself.
    #[error("peer {0} is the metadata quorum leader; transfer leadership to another voter first")]
    Leads(u64),
    /// Nobody would vote.
    #[error("peer {0} is the last voter")]
    LastVoter(u64),
}

impl Core {
    /// Proposes a change of who takes part. For [`Change::Join`] the new peer id is in
    /// [`super::Committed::configuration`] of the entry.
    ///
    /// # Errors
    /// Where it is refused; nothing was proposed then.
    pub fn change(&mut self, change: Change) -> Result<Proposed, ChangeError> {
        self.propose_change(Proposal::Change(change))
    }

    /// Like [`Change::Join`], for a node that replaces its store or its disk. If it is a voter, its
    /// former peer id stays one until the new learner is promoted.
    ///
    /// # Errors
    /// As for [`Core::change`].
    pub fn readmit(&mut self, member: Member) -> Result<Proposed, ChangeError> {
        self.propose_change(Proposal::Readmit(member))
    }

    /// Promotes and demotes several peers in one joint change, so that no set of voters in between
    /// can remain in force.
    ///
    /// # Errors
    /// As for [`Core::change`].
    ///
    /// # Panics
    /// If both lists are empty.
    pub fn reconfigure(
        &mut self,
        promote: Vec<u64>,
        demote: Vec<u64>,
    ) -> Result<Proposed, ChangeError> {
        self.propose_change(Proposal::Reconfigure { promote, demote })
    }

    pub(crate) fn propose_change(&mut self, proposal: Proposal) -> Result<Proposed, ChangeError> {
        self.check_leads().map_err(|_| ChangeError::NotLeader)?;
        // The library would silently replace a second change with an empty entry. A new leader also
        // counts as having one pending until it has applied the log that it inherited.
        if self.raw.raft.has_pending_conf() || !self.is_settled() {
            return Err(ChangeError::Busy);
        }
        let mut entry = ConfChangeV2::default();
        let mut added = stored::Added::default();
        let mut add = |kind, peer_id| {
            entry.changes.push(ConfChangeSingle {
                change_type: kind,
                node_id: peer_id,
                ..ConfChangeSingle::default()
            });
        };
        let is_readmission = matches!(proposal, Proposal::Readmit(_));
        let (mut promoted, mut demoted) = (Vec::new(), Vec::new());
        match proposal {
            Proposal::Change(Change::Join(member)) | Proposal::Readmit(member) => {
                if !is_readmission {
                    self.check_new(member)?;
                }
                // No other change is pending, so no entry in the log has taken this ID.
                let peer_id = self.configuration.last_peer_id + 1;
                added.members.push(stored::Member::new(peer_id, member));
                add(ConfChangeType::AddLearnerNode, peer_id);
                for former in self.former_peers(member)? {
                    // A readmitted voter's former ID stays. It is the only record, across crashes
                    // and leader changes, that the new learner is to be promoted.
                    if !is_readmission || !self.is_voter(former) {
                        add(ConfChangeType::RemoveNode, former);
                    }
                }
            }
            Proposal::Change(Change::Promote(peer_id)) => promoted.push(peer_id),
            Proposal::Change(Change::Demote(peer_id)) => demoted.push(peer_id),
            Proposal::Reconfigure { promote, demote } => (promoted, demoted) = (promote, demote),
            Proposal::Change(Change::Replace { promote, remove }) => {
                self.check_promotable(promote)?;
                self.check_votes(remove)?;
                self.check_not_self(remove)?;
                add(ConfChangeType::AddNode, promote);
                add(ConfChangeType::RemoveNode, remove);
            }
            Proposal::Change(Change::Remove(peer_id)) => {
                if self.is_voter(peer_id) {
                    self.check_dispensable(peer_id)?;
                } else {
                    self.check_member(peer_id)?;
                }
                add(ConfChangeType::RemoveNode, peer_id);
            }
        }
        for peer_id in promoted {
            self.check_promotable(peer_id)?;
            add(ConfChangeType::AddNode, peer_id);
            // The former ID leaves in the same change, so that the node does not keep two votes.
            for (former, _) in self.configuration.successions().filter(|(_, id)| *id == peer_id) {
                self.check_not_self(former)?;
                add(ConfChangeType::RemoveNode, former);
            }
        }
        for peer_id in demoted {
            self.check_dispensable(peer_id)?;
            add(ConfChangeType::AddLearnerNode, peer_id);
        }
        assert!(!entry.changes.is_empty(), "an empty change means leaving a joint configuration");
        self.check_majority(&entry)?;
        // Raft knows only peer IDs. The context carries the node and directory of a new one.
        entry.context = added.encode_to_vec().into();
        let result = self.raw.propose_conf_change(Vec::new(), entry);
        self.proposed(result).map_err(|_| ChangeError::Busy)
    }

    /// Rejects a change that leaves no responsive majority, because undoing it would need one.
    fn check_majority(&self, change: &ConfChangeV2) -> Result<(), ChangeError> {
        let mut voters: BTreeSet<u64> =
            self.configuration.conf_state.voters.iter().copied().collect();
        for step in &change.changes {
            match step.change_type {
                ConfChangeType::AddNode => voters.insert(step.node_id),
                _ => voters.remove(&step.node_id),
            };
        }
        // A voter that has a successor will not respond again, however recent its last message is.
        let is_retired = |id: u64| self.configuration.successions().any(|(former, _)| former == id);
        let is_heard =
            |id: &&u64| **id == self.config.peer_id || (self.is_heard(**id) && !is_retired(**id));
        let (heard, voters) = (voters.iter().filter(is_heard).count(), voters.len());
        let has_majority = heard > voters / 2;
        if has_majority { Ok(()) } else { Err(ChangeError::NoMajority { voters, heard }) }
    }

    /// Whether a majority of the voters has persisted that the configuration is committed. Only
    /// then may the peers that it removed be shut down and wiped.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let prs = self.raw.raft.prs();
        let knows = |id: &&u64| {
            // The library's own commit index may not be durable yet. A follower reports one that
            // covers a change only after it has persisted it (`write_of`, `send_before_write`).
            let known = if **id == self.config.peer_id {
                self.durable_commit
            } else {
                prs.get(**id).map_or(0, |progress| progress.committed_index)
            };
            known >= self.configuration_index
        };
        let roles = &self.configuration.conf_state;
        let knowing = roles.voters.iter().filter(knows).count();
        self.is_leader() && roles.voters_outgoing.is_empty() && knowing > roles.voters.len() / 2
    }

    /// The voter to transfer leadership to: the recently active one with the longest log.
    #[must_use]
    pub fn best_successor(&self) -> Option<u64> {
        let own = self.config.peer_id;
        let voters = self.raw.raft.prs().iter();
        let voters =
            voters.filter(|(id, _)| **id != own && self.is_voter(**id) && self.is_heard(**id));
        // A tie goes to the lower ID, so that the result does not depend on the map's order.
        voters.max_by_key(|(id, p)| (p.matched, std::cmp::Reverse(**id))).map(|(id, _)| *id)
    }

    fn is_voter(&self, peer_id: u64) -> bool {
        self.configuration.conf_state.voters.contains(&peer_id)
    }

    fn check_new(&self, member: Member) -> Result<(), ChangeError> {
        let mut members = self.configuration.members.iter();
        match members.find(|(_, known)| **known == member) {
            Some((peer_id, _)) => Err(ChangeError::AlreadyMember(*peer_id, member)),
            None => Ok(()),
        }
    }

    fn former_peers(&self, member: Member) -> Result<Vec<u64>, ChangeError> {
        let members = self.configuration.members.iter();
        let former = members.filter(|(_, known)| known.node_id == member.node_id);
        let former: Vec<u64> = former.map(|(peer_id, _)| *peer_id).collect();
        let voters = &self.configuration.conf_state.voters;
        match former.first() {
            Some(peer_id) if voters.iter().all(|id| former.contains(id)) => {
                Err(ChangeError::LastVoter(*peer_id))
            }
            _ => Ok(former),
        }
    }

    fn check_member(&self, peer_id: u64) -> Result<(), ChangeError> {
        let is_known = self.configuration.members.contains_key(&peer_id);
        if is_known { Ok(()) } else { Err(ChangeError::UnknownPeer(peer_id)) }
    }

    fn check_votes(&self, peer_id: u64) -> Result<(), ChangeError> {
        self.check_member(peer_id)?;
        if self.is_voter(peer_id) { Ok(()) } else { Err(ChangeError::NotAVoter(peer_id)) }
    }

    fn check_dispensable(&self, peer_id: u64) -> Result<(), ChangeError> {
        self.check_votes(peer_id)?;
        if self.configuration.conf_state.voters == [peer_id] {
            return Err(ChangeError::LastVoter(peer_id));
        }
        self.check_not_self(peer_id)
    }

    /// The next leader would have to wait for this node to learn that the change is committed.
    fn check_not_self(&self, peer_id: u64) -> Result<(), ChangeError> {
        let is_self = peer_id == self.config.peer_id;
        if is_self { Err(ChangeError::Leads(peer_id)) } else { Ok(()) }
    }

    fn check_promotable(&self, peer_id: u64) -> Result<(), ChangeError> {
        self.check_member(peer_id)?;
        if self.is_voter(peer_id) {
            return Err(ChangeError::AlreadyVoter(peer_id));
        }
        let raft = &self.raw.raft;
        let matched = raft.prs().get(peer_id).map_or(0, |progress| progress.matched);
        let behind_entries = raft.raft_log.last_index().saturating_sub(matched);
        if behind_entries > self.config.caught_up_max_entries {
            return Err(ChangeError::NotCaughtUp { peer_id, behind_entries });
        }
        Ok(())
    }

    /// Applies a committed membership change. Skipping an invalid one is safe, because every node
    /// has the same configuration at this index and skips it too.
    pub(super) fn change_configuration(&mut self, entry: &Entry) {
        if self.config.bug.is(Bug::DropConfChange) && !self.is_leader() {
            return;
        }
        let Ok(change) = ConfChangeV2::parse_from_bytes(&entry.data) else {
            tracing::error!(index = entry.index, "skipped an unreadable quorum membership change");
            return;
        };
        let roles = match self.raw.apply_conf_change(&change) {
            Ok(roles) => roles,
            Err(error) => {
                tracing::error!(index = entry.index, %error, "skipped a quorum membership change");
                return;
            }
        };
        let added = stored::Added::decode(&change.context[..]).unwrap_or_default();
        self.configuration_index = entry.index;
        self.configuration.adopt(roles, added.members.iter().filter_map(stored::Member::read));
        self.step_down_if_removed();
    }

    /// The library lets a leader continue after it has lost its vote. If it was removed, the
    /// library then panics when the leader's own appends become durable.
    fn step_down_if_removed(&mut self) {
        if !self.is_leader() || self.configuration.is_voter(self.config.peer_id) {
            return;
        }
        // This saves the others an election timeout.
        if let Some(successor) = self.best_successor() {
            self.raw.raft.send_timeout_now(successor);
        }
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, INVALID_ID);
    }
}
