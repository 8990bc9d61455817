//! Raft's messages over the transport.

use bytes::Bytes;
use ottla_core::base::NodeId;
use ottla_quorum::{
    Configuration, Peers, SnapshotSource, life_of,
    raftpb::{Message, MessageType},
};
use ottla_transport::{MessageClass, PeerInfo};
use protobuf::Message as _;

use super::{Cluster, snapshots};

/// Peer ids that are remembered beside those of the configuration.
const HEARD_MAX: usize = 1024;

impl Peers for Cluster {
    fn send(&self, messages: Vec<Message>) {
        let (Some(transport), Some(quorum)) = (self.transport(), self.quorum()) else { return };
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
        let (Some(transport), Some(quorum)) = (self.transport(), self.quorum()) else { return };
        if let Some(node) = self.node_of(&quorum.status().configuration, snapshot.to()) {
            tokio::spawn(snapshots::carry(transport.clone(), node, snapshot));
        }
    }
}

impl Cluster {
    /// The node behind a peer id.
    fn node_of(&self, configuration: &Configuration, peer_id: u64) -> Option<NodeId> {
        match configuration.members.get(&peer_id) {
            Some(member) => Some(member.node_id),
            None => self.0.heard.lock().get(&peer_id).copied(),
        }
    }

    /// A message or a snapshot's header came. False where its peer id is somebody else's: a node
    /// whose disk was replaced counts no more as what it was. Nor does a peer from before the
    /// quorum was recovered.
    pub(super) fn hear(&self, from: &PeerInfo, message: &Message) -> bool {
        let Some(quorum) = self.quorum() else { return false };
        let status = quorum.status();
        if life_of(message.from) != life_of(status.identity.peer_id)
            || self.is_excluded_by_migration(from)
        {
            return false;
        }
        match status.configuration.members.get(&message.from) {
            Some(member) => {
                member.node_id == from.node_id && member.directory_id == from.directory_id
            }
            None => {
                let mut heard = self.0.heard.lock();
                heard.insert(message.from, from.node_id);
                while heard.len() > HEARD_MAX {
                    heard.pop_first();
                }
                true
            }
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
