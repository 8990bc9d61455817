//! Validates messages from peers.
//!
//! The library trusts its peers: a message that violates the protocol can make it panic or store
//! entries at the wrong index. But any holder of a node's certificate can send anything. So every
//! message is checked against this node's state before the library sees it.
//!
//! The contents of a leader's entries and snapshots are trusted, because the leader decides them.

use raft::eraftpb::{Entry, Message, MessageType};

use super::{Core, CoreError, point::point_of};

/// No real index or term reaches this, and incrementing it does not overflow.
const NUMBER_MAX: u64 = u64::MAX >> 1;
/// Elections that a node may have missed: one a second for more than a century. Otherwise a single
/// message could use up all terms.
const MISSED_TERMS_MAX: u64 = 1 << 32;
/// The context of a read, which the leader sends on to everybody.
const READ_CONTEXT_MAX_BYTES: usize = 64;

impl Core {
    /// Rejects a message whose addresses, term or numbers no peer can have sent.
    pub(super) fn check_header(&self, message: &Message) -> Result<(), CoreError> {
        let kind = message.get_msg_type();
        let to = message.to;
        let peer_id = self.config.peer_id;
        if to != peer_id {
            return Err(CoreError::Misdirected { kind, to, peer_id });
        }
        let is_other = message.from != 0 && message.from != peer_id;
        if is_other && is_in_range(message) && self.is_of_a_term(message) {
            Ok(())
        } else {
            Err(CoreError::BadMessage(kind, message.from))
        }
    }

    /// Rejects a message that contradicts itself or this node's log.
    pub(super) fn check_content(&self, message: &Message) -> Result<(), CoreError> {
        let invalid = CoreError::BadMessage(message.get_msg_type(), message.from);
        if self.fits(message) { Ok(()) } else { Err(invalid) }
    }

    /// The library treats a message with term 0 as local. Only read requests are sent without a
    /// term.
    fn is_of_a_term(&self, message: &Message) -> bool {
        let (term, own) = (message.term, self.term());
        if message.get_msg_type() == MessageType::MsgReadIndex {
            return term == 0;
        }
        // A node that has just joined knows of no term yet.
        term != 0 && (own == 0 || term <= own + MISSED_TERMS_MAX)
    }

    /// Whether the message agrees with itself and with this node's log.
    fn fits(&self, message: &Message) -> bool {
        let last_index = self.raw.raft.raft_log.last_index();
        match message.get_msg_type() {
            MessageType::MsgAppend => is_part_of_a_log(message),
            // The library panics on a commit index beyond the log, unless the term is stale.
            MessageType::MsgHeartbeat => message.term < self.term() || message.commit <= last_index,
            MessageType::MsgSnapshot => self.is_snapshot(message),
            // In its own term, the leader has every entry that a follower can report.
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
                let known = message.index.max(message.commit).max(message.reject_hint);
                !self.is_leader() || message.term != self.term() || known <= last_index
            }
            // The library indexes the first entry unchecked, and never confirms an empty context.
            MessageType::MsgReadIndex => match message.get_entries() {
                [context] => (1..=READ_CONTEXT_MAX_BYTES).contains(&context.data.len()),
                _ => false,
            },
            MessageType::MsgRequestVote
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgTimeoutNow
            | MessageType::MsgReadIndexResp => true,
            // These stay within a node.
            MessageType::MsgHup
            | MessageType::MsgBeat
            | MessageType::MsgPropose
            | MessageType::MsgUnreachable
            | MessageType::MsgSnapStatus
            | MessageType::MsgCheckQuorum
            | MessageType::MsgTransferLeader => false,
        }
    }

    fn is_snapshot(&self, message: &Message) -> bool {
        let point = point_of(message.get_snapshot());
        let log = &self.raw.raft.raft_log;
        // What is committed is the same everywhere.
        let agrees = point.index != log.committed || log.match_term(point.index, point.term);
        let is_one = (1..=NUMBER_MAX).contains(&point.index)
            && (1..=message.term).contains(&point.term)
            && point.configuration.is_sound();
        is_one && agrees
    }
}

/// Nor does this cluster use the library's priorities, or snapshots that a follower asks for.
fn is_in_range(message: &Message) -> bool {
    let Message { term, index, commit, reject_hint, .. } = message;
    let is_unused =
        message.request_snapshot == 0 && message.priority == 0 && message.deprecated_priority == 0;
    is_unused && [term, index, commit, reject_hint].iter().all(|number| **number <= NUMBER_MAX)
}

/// Whether the entries directly follow the message's index, with ascending terms. The library would
/// otherwise acknowledge entries that it does not have. It reports term 0 for every index outside
/// its log, so a `log_term` of 0 would match any of them.
fn is_part_of_a_log(message: &Message) -> bool {
    let Message { term, index, log_term, ref entries, .. } = *message;
    let follows = |(at, entry): (u64, &Entry)| entry.index == at;
    let mut terms = entries.iter().map(|entry| entry.term);
    (log_term != 0 || index == 0)
        && (index + 1..).zip(entries.iter()).all(follows)
        && std::iter::once(log_term).chain(terms.clone()).is_sorted()
        && terms.all(|one| (1..=term).contains(&one))
}
