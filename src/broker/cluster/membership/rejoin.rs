//! Readmission of a node that cannot use its peer id any more.
//!
//! That happens if its metadata store is damaged, missing or rolled back, if the node ran on another
//! disk in the meantime, or if the quorum was recovered from another node. The leader assigns a new
//! peer id, as a learner. The node then replaces its store and keeps its partition logs; the
//! controller decides what they count for.
//!
//! # Invariants
//! - A peer id is assigned to one Raft log only. A node that discards or loses its log gets a new id.
//! - A node discards its metadata only if the leader's metadata descends from it. Entries that a
//!   recovery did not keep are detected only until the node id registers again.

use ottla_core::base::TopicId;
use ottla_metadata::MetadataImage;
use ottla_quorum::{Configuration, Handle, Member, life_of};
use uuid::Uuid;

use super::leaderless::RECOVERY_ADVICE;
use crate::wire::{Join, Participant};

/// How many topic ids a request carries as evidence of the node's cluster.
const SAMPLED_TOPICS: usize = 64;

/// How to rejoin if the leader does not allow it automatically.
const MANUAL_REJOIN: &str = "check that the other voters have a leader, stop this node, back up its \
     log directories, move the `quorum` directory out of its metadata directory, and start it: it \
     joins as a new member, and may delete the logs and records that the cluster does not have";

/// The next step if no peer can supply the metadata.
pub const RESTORE_ADVICE: &str = "If no other node has the metadata, copy this node's \
     directories to a safe place, and then restore all of them from one backup. Never restore only \
     the metadata store: the node would delete the logs of newer topics";

/// The blocker of a node whose store cannot be read, given why no leader has readmitted it.
pub(crate) fn damaged_store(cause: &str, reason: Option<String>) -> String {
    let reason = reason.unwrap_or_else(|| {
        format!("no other member responds: start the other voters. {RESTORE_ADVICE}")
    });
    format!(
        "the metadata store is damaged ({cause}). This node changes nothing until a quorum leader \
         readmits it, and then repairs the store automatically. Currently, {reason}"
    )
}

/// The blocker of a node whose store went back in time, given why no leader has readmitted it.
pub(crate) fn rolled_back_store(reason: Option<String>) -> String {
    let reason = reason.unwrap_or_else(|| {
        format!("the quorum has no leader: start all other voters. {RECOVERY_ADVICE}")
    });
    format!(
        "the metadata store went back in time, as after a restore from a backup. This node does not \
         vote, and repairs the store automatically once there is a quorum leader. Currently, {reason}"
    )
}

/// The blocker of a node whose committed log contradicts that of its peers.
pub(crate) fn diverged_store() -> String {
    format!(
        "the metadata store has committed changes that the other voters lack: they went back in \
         time, as after a restore from backups, and continued without this node. Its metadata and \
         partition logs are untouched. To continue from this node, stop all nodes, run `ottla quorum \
         recover` here with the restored nodes as --lost, and start it; then move the restored \
         nodes' directories aside, keep them, and start those nodes empty (see \
         docs/recovery/overview.md). To give up this node's changes instead, {MANUAL_REJOIN}"
    )
}

/// Why the leader does not readmit a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RejoinError {
    #[error(
        "it ran with a different disk, or the quorum was recovered from another node. Restart it: \
         it rejoins as a learner and keeps its partition logs"
    )]
    Running,
    #[error("it was unregistered. To add it again, {MANUAL_REJOIN}")]
    Unregistered,
    #[error(
        "it has metadata up to index {applied}, but the quorum was recovered from a node that had \
         it only up to {recovered}. To give up the newer changes, {MANUAL_REJOIN}"
    )]
    Ahead { applied: u64, recovered: u64 },
    #[error(
        "its metadata does not match the leader's, so there may be two clusters with the same \
         cluster id. Check whether the other nodes were bootstrapped again on empty disks, or are \
         former voters of a recovered quorum, and stop them if so. If this node is the outdated \
         one, {MANUAL_REJOIN}"
    )]
    Diverged,
}

/// The request with which a member announces itself to the leader.
pub(crate) fn request(own: Member, quorum: &Handle, may_rejoin: bool) -> Join {
    let image = quorum.image();
    let topics = image.topics().take(SAMPLED_TOPICS);
    let integrity = quorum.integrity();
    // A rolled-back store gives up its peer id, like a lost one.
    let gives_up_id = may_rejoin && integrity.is_rolled_back;
    let peer_id = if gives_up_id { 0 } else { quorum.status().identity.peer_id };
    Join {
        who: Participant::new(peer_id, own),
        history: Some(integrity.history),
        wants_new_id: may_rejoin,
        applied: image.applied_index(),
        topics: topics.map(|topic| topic.id.0.as_bytes().to_vec()).collect(),
    }
}

/// Whether the joining node's committed log contradicts the leader's. A quorum recovery gives up
/// entries deliberately, and [`check`] decides about the nodes from before it.
pub(crate) fn has_diverged(quorum: &Handle, join: &Join) -> bool {
    let ours = quorum.integrity().history;
    life_of(join.who.peer_id) == life_of(quorum.status().identity.peer_id)
        && join.history.as_ref().is_some_and(|theirs| ours.contradicts(theirs))
}

/// Decides on the leader whether `who`, whose peer id is not a member, may get a new one.
pub(crate) fn check(
    configuration: &Configuration,
    image: &MetadataImage,
    who: Member,
    join: &Join,
) -> Result<(), RejoinError> {
    let peer_id = join.who.peer_id;
    let (generation, current) = (life_of(peer_id), life_of(configuration.last_peer_id));
    let broker = image.broker(who.node_id);
    if generation < current
        && let Some(recovered) = broker.and_then(|broker| broker.recovered_at())
        && join.applied > recovered
    {
        return Err(RejoinError::Ahead { applied: join.applied, recovered });
    }
    let is_known =
        |id: &Vec<u8>| Uuid::from_slice(id).is_ok_and(|id| image.topic(TopicId(id)).is_some());
    let shares_topics = join.topics.is_empty() || join.topics.iter().any(is_known);
    if generation > current || configuration.members.contains_key(&peer_id) || !shares_topics {
        return Err(RejoinError::Diverged);
    }
    let has_successor = configuration.members.values().any(|one| one.node_id == who.node_id);
    if broker.is_none() && !has_successor {
        return Err(RejoinError::Unregistered);
    }
    if join.wants_new_id { Ok(()) } else { Err(RejoinError::Running) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ottla_core::base::{ClusterId, DirectoryId, NodeId};
    use ottla_metadata::{
        Batch, Release,
        records::{RegisterBrokerRecord, TopicRecord},
    };

    use super::*;

    const TOPIC: Uuid = Uuid::from_u128(7);
    const RECOVERED_PEER: u64 = 1_000_001;

    fn member(node: u32) -> Member {
        Member { node_id: NodeId(node), directory_id: DirectoryId(Uuid::from_u128(node.into())) }
    }

    /// Broker 2 and one topic, at index 2.
    fn image() -> MetadataImage {
        let bootstrap = Release::THIS.bootstrap(ClusterId(Uuid::from_u128(9)));
        let broker = RegisterBrokerRecord { broker_id: 2, ..RegisterBrokerRecord::default() };
        let topic = TopicRecord { name: "t".to_owned(), topic_id: TopicId(TOPIC).into() };
        let image = MetadataImage::default().apply(1, &bootstrap).0;
        image.apply(2, &Batch::new(vec![broker.into(), topic.into()])).0
    }

    fn request(node: u32, peer_id: u64) -> Join {
        let who = Participant::new(peer_id, member(node));
        Join {
            who,
            wants_new_id: true,
            applied: 2,
            topics: vec![TOPIC.as_bytes().to_vec()],
            history: None,
        }
    }

    fn decide(leader: u64, image: &MetadataImage, join: &Join) -> Result<(), RejoinError> {
        let configuration = Configuration::of_voters([(leader, member(1))].into());
        check(&configuration, image, join.who.member().unwrap(), join)
    }

    #[test]
    fn only_a_starting_node_that_is_still_registered_is_readmitted() {
        assert_eq!(decide(1, &image(), &request(2, 2)), Ok(()));
        let running = Join { wants_new_id: false, ..request(2, 2) };
        assert_eq!(decide(1, &image(), &running), Err(RejoinError::Running));
        assert_eq!(decide(1, &image(), &request(3, 3)), Err(RejoinError::Unregistered));
    }

    #[test]
    fn a_node_keeps_its_metadata_if_the_leader_has_another_history() {
        let other_topics = Join { topics: vec![vec![1; 16]], ..request(2, 2) };
        for join in [other_topics, request(2, 1), request(2, RECOVERED_PEER)] {
            assert_eq!(decide(1, &image(), &join), Err(RejoinError::Diverged));
        }
    }

    #[test]
    fn a_survivor_that_is_ahead_of_the_recovered_quorum_keeps_its_metadata() {
        let image = image();
        let image = image.apply(3, &image.recovery_batches(2, &BTreeSet::new())[0]).0;
        assert_eq!(decide(RECOVERED_PEER, &image, &request(2, 2)), Ok(()));
        let ahead = Join { applied: 3, ..request(2, 2) };
        let expected = RejoinError::Ahead { applied: 3, recovered: 2 };
        assert_eq!(decide(RECOVERED_PEER, &image, &ahead), Err(expected));
    }
}
