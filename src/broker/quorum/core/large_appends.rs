//! Keeps the leader from resending a large append that is probably still in flight.
//!
//! While raft-rs probes a follower, it repeats its append after every heartbeat response, because it
//! assumes that the heartbeat followed the append. Here heartbeats overtake appends, so the copies
//! would fill a slow link.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

use super::CoreConfig;
use crate::log_sizes::size_bytes;

/// An append is large if it exceeds `message_max_bytes` divided by this.
const LARGE_DIVISOR: u64 = 8;

/// For each peer, the term and index of its latest large append, and the tick at which that expires.
#[derive(Debug, Default)]
pub(super) struct LargeAppends(BTreeMap<u64, ((u64, u64), u64)>);

impl LargeAppends {
    /// Whether to send `message`. A large append is repeated at most once per election timeout.
    pub(super) fn admit(&mut self, message: &Message, tick: u64, config: &CoreConfig) -> bool {
        let bytes: u64 = message.entries.iter().map(size_bytes).sum();
        if message.msg_type != MessageType::MsgAppend
            || bytes <= config.message_max_bytes / LARGE_DIVISOR
        {
            return true;
        }
        self.0.retain(|_, (_, expiry)| *expiry > tick);
        let position = (message.term, message.index);
        let is_new = self.0.get(&message.to).is_none_or(|(latest, _)| *latest != position);
        if is_new {
            self.0.insert(message.to, (position, tick + config.election_ticks as u64));
        }
        is_new
    }

    /// The peer has rejected an append or was unreachable, so it needs the entries again.
    pub(super) fn handle_loss(&mut self, peer_id: u64) {
        self.0.remove(&peer_id);
    }
}
