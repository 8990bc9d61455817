//! How the quorum stands, as its leader knows it.

use ottla_core::base::{DirectoryId, NodeId};
use ottla_quorum::{Member, Status};
use uuid::Uuid;

/// The quorum, as its leader sees it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Description {
    /// Who leads.
    #[prost(uint32, tag = "1")]
    pub leader: u32,
    /// Its term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Last committed entry.
    #[prost(uint64, tag = "3")]
    pub commit: u64,
    /// Every voter, then every learner, by peer id.
    #[prost(message, repeated, tag = "4")]
    pub replicas: Vec<Replica>,
    /// Whether a change of the voters is under way.
    #[prost(bool, tag = "5")]
    pub is_changing: bool,
}

/// A voter or learner.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Replica {
    /// Its peer id.
    #[prost(uint64, tag = "1")]
    pub peer_id: u64,
    /// The node.
    #[prost(uint32, tag = "2")]
    pub node: u32,
    #[prost(bytes = "vec", tag = "3")]
    directory: Vec<u8>,
    /// Whether it votes.
    #[prost(bool, tag = "4")]
    pub is_voter: bool,
    /// Last entry that it is known to have on disk.
    #[prost(uint64, tag = "5")]
    pub matched: u64,
    /// Whether it was heard of lately.
    #[prost(bool, tag = "6")]
    pub is_active: bool,
}

impl Replica {
    /// A replica under `peer_id`.
    #[must_use]
    pub fn new(peer_id: u64, member: Member, is_voter: bool) -> Self {
        let directory = member.directory_id.0.as_bytes().to_vec();
        Self { peer_id, node: member.node_id.0, directory, is_voter, ..Self::default() }
    }

    /// The node.
    #[must_use]
    pub const fn node_id(&self) -> NodeId {
        NodeId(self.node)
    }

    /// The data directory that holds its log.
    #[must_use]
    pub fn directory_id(&self) -> DirectoryId {
        DirectoryId(Uuid::from_slice(&self.directory).unwrap_or_default())
    }
}

impl Description {
    pub(crate) fn of(status: &Status) -> Self {
        let (raft, configuration) = (&status.raft, &status.configuration);
        let replica = |(peer_id, member): (&u64, &Member)| {
            let progress = raft.peers.iter().find(|peer| peer.peer_id == *peer_id);
            let is_self = *peer_id == raft.peer_id;
            Replica {
                matched: if is_self { raft.last_index } else { progress.map_or(0, |p| p.matched) },
                is_active: is_self || progress.is_some_and(|progress| progress.active),
                ..Replica::new(*peer_id, *member, configuration.is_voter(*peer_id))
            }
        };
        // A voter that is being readmitted has two peer ids, and is listed under the new one.
        let members = configuration.members.iter();
        let members =
            members.filter(|(id, member)| configuration.newest_peer(member.node_id) == Some(**id));
        let mut replicas: Vec<Replica> = members.map(replica).collect();
        replicas.sort_by_key(|replica| (!replica.is_voter, replica.peer_id));
        let roles = &configuration.conf_state;
        Self {
            leader: status.leader().map_or(0, |member| member.node_id.0),
            term: raft.term,
            commit: raft.commit,
            replicas,
            is_changing: !roles.voters_outgoing.is_empty()
                || raft.settled.is_none()
                || configuration.successions().next().is_some(),
        }
    }
}
