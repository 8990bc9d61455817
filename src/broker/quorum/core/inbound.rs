//! What a peer may say.
//!
//! The library believes its peers: where a message could not have been sent by one that follows
//! the protocol, it panics, or takes entries for others. But whoever holds the certificate of a
//! node can send anything. So every message is held to what this node knows before the library sees
//! it, and one that contradicts that is refused without any effect.
//!
//! What entries and snapshots of a leader contain is believed: it decides that.

use raft::eraftpb::{Entry, Message, MessageType};

use super::{Core, CoreError, point::point_of};

/// No index or term ever gets there, and counting on from there does not overflow.
const NUMBER_MAX: u64 = u64::MAX >> 1;
/// Elections that a node may have missed: one a second for more than a century. Otherwise a single
/// message could use up all terms.
const MISSED_TERMS_MAX: u64 = 1 << 32;
/// The context of a read, which the leader sends on to everybody.
const READ_CONTEXT_MAX_BYTES: usize = 64;

impl Core {
    /// Rejects a message whose addresses, term or numbers no peer can have sent.
    pub(super) fn check_header(&self, message: &Message) -> Result<(), CoreError> {
        let (kind, to, peer_id) = (message.get_msg_type(), message.to, self.config.peer_id);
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

    /// The library takes a message without a term for one of its own. Reads alone have none.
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
            MessageType::MsgHeartbeat => message.term < self.term() || message.commit <= last_index,
            MessageType::MsgSnapshot => self.is_snapshot(message),
            // The leader of a term has all that others have of it, and all that is committed.
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
                let known = message.index.max(message.commit).max(message.reject_hint);
                !self.is_leader() || message.term != self.term() || known <= last_index
            }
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

/// Whether entries are those right after the index that the message names. The library would take
/// them for others, and acknowledge some that it does not have. It takes a term of 0 for that of
/// every index that the log does not have.
fn is_part_of_a_log(message: &Message) -> bool {
    let Message { term, index, log_term, ref entries, .. } = *message;
    let follows = |(at, entry): (u64, &Entry)| entry.index == at;
    let mut terms = entries.iter().map(|entry| entry.term);
    (log_term != 0 || index == 0)
        && (index + 1..).zip(entries.iter()).all(follows)
        && std::iter::once(log_term).chain(terms.clone()).is_sorted()
        && terms.all(|one| (1..=term).contains(&one))
}
