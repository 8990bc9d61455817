//! Raft's messages over the transport.
//!
//! [`RaftPeers`] maps peer ids to nodes. If the configuration has a peer id, its messages and
//! snapshots are accepted only from the node and directory that it names.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use ottla_core::base::NodeId;
use ottla_quorum::{
    Configuration, Peers, SnapshotSource, life_of,
    raftpb::{Message, MessageType},
};
use ottla_transport::{MessageClass, PeerInfo};
use parking_lot::Mutex;
use protobuf::Message as _;

use super::{LocalNode, Migration, snapshots};

/// Peer ids that are remembered beside those of the configuration.
const SENDERS_MAX: usize = 1024;

/// Sends Raft's messages, and checks who sends them to this node.
pub struct RaftPeers {
    local: Arc<LocalNode>,
    migration: Arc<Migration>,
    /// The senders of messages, for the peer ids that the configuration does not name yet.
    senders: Mutex<BTreeMap<u64, NodeId>>,
}

impl RaftPeers {
    pub(crate) fn new(local: Arc<LocalNode>, migration: Arc<Migration>) -> Arc<Self> {
        Arc::new(Self { local, migration, senders: Mutex::default() })
    }

    /// The node behind a peer id.
    fn node_of(&self, configuration: &Configuration, peer_id: u64) -> Option<NodeId> {
        match configuration.members.get(&peer_id) {
            Some(member) => Some(member.node_id),
            None => self.senders.lock().get(&peer_id).copied(),
        }
    }

    /// Whether to accept a message or a snapshot's header. Rejects another node's peer id, such as
    /// the former id of a node whose disk was replaced, and an id from before a quorum recovery.
    pub(super) fn accept(&self, from: &PeerInfo, message: &Message) -> bool {
        let Some(quorum) = self.local.quorum() else { return false };
        let status = quorum.status();
        if life_of(message.from) != life_of(status.identity.peer_id)
            || self.migration.excludes(from)
        {
            return false;
        }
        match status.configuration.members.get(&message.from) {
            Some(member) => {
                member.node_id == from.node_id && member.directory_id == from.directory_id
            }
            None => {
                let mut senders = self.senders.lock();
                senders.insert(message.from, from.node_id);
                while senders.len() > SENDERS_MAX {
                    senders.pop_first();
                }
                true
            }
        }
    }
}

impl Peers for RaftPeers {
    fn send(&self, messages: Vec<Message>) {
        let (Some(transport), Some(quorum)) = (self.local.transport(), self.local.quorum()) else {
            return;
        };
        let status = quorum.status();
        for message in messages {
            let to = message.to;
            let bytes = message.write_to_bytes().map(Bytes::from);
            let sent = match (self.node_of(&status.configuration, to), bytes) {
                (Some(node), Ok(bytes)) => transport.send(node, class(&message), bytes),
                _ => false,
            };
            if !sent {
                quorum.unreachable(to);
            }
        }
    }

    fn send_snapshot(&self, snapshot: SnapshotSource) {
        let (Some(transport), Some(quorum)) = (self.local.transport(), self.local.quorum()) else {
            return;
        };
        if let Some(node) = self.node_of(&quorum.status().configuration, snapshot.to()) {
            tokio::spawn(snapshots::carry(transport.clone(), node, snapshot));
        }
    }
}

/// Heartbeats and votes never wait for entries. An empty append must follow the entries before it, or
/// the follower rejects it and receives them again. `MsgTimeoutNow` must follow the commit index that
/// makes its receiver a voter.
const fn class(message: &Message) -> MessageClass {
    match message.msg_type {
        MessageType::MsgAppend | MessageType::MsgTimeoutNow => MessageClass::Log,
        _ => MessageClass::Urgent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_that_must_follow_entries_share_their_stream() {
        let of = |msg_type| class(&Message { msg_type, ..Message::default() });
        assert_eq!(of(MessageType::MsgAppend), MessageClass::Log);
        assert_eq!(of(MessageType::MsgTimeoutNow), MessageClass::Log);
        assert_eq!(of(MessageType::MsgHeartbeat), MessageClass::Urgent);
    }
}
