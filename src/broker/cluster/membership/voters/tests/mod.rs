//! A leader in paused time, whose peers are played.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Duration,
};

use ottla_core::base::{Blocking, ClusterId, DirectoryId, NodeId, Runtimes};
use ottla_quorum::{
    Bootstrap, Change, Environment, Handle, MemStore, Member, Peers, Quorum, QuorumConfig,
    SnapshotSource,
    raftpb::{Message, MessageType},
};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use uuid::Uuid;

use super::{Outcome, Place, demote};
use crate::{
    Cluster, ClusterConfig, VotersChange,
    wire::{Answer, Voters},
};

/// They acknowledge all that they are sent, and never campaign.
#[derive(Default)]
struct Followers {
    leader: OnceLock<Handle>,
    /// These answer nothing.
    silent: Mutex<BTreeSet<u64>>,
    /// These take no entries.
    full: Mutex<BTreeSet<u64>>,
}

impl Peers for Followers {
    fn send(&self, messages: Vec<Message>) {
        let Some(leader) = self.leader.get() else { return };
        for message in messages {
            let (kind, index) = match message.get_msg_type() {
                _ if self.silent.lock().contains(&message.to) => continue,
                MessageType::MsgHeartbeat => (MessageType::MsgHeartbeatResponse, 0),
                MessageType::MsgAppend if !self.full.lock().contains(&message.to) => {
                    let last_index = message.index + message.entries.len() as u64;
                    (MessageType::MsgAppendResponse, last_index)
                }
                _ => continue,
            };
            let mut answer = Message {
                from: message.to,
                to: message.from,
                term: message.term,
                index,
                commit: message.commit,
                context: message.context,
                ..Message::default()
            };
            answer.set_msg_type(kind);
            leader.step(answer);
        }
    }

    fn send_snapshot(&self, _: SnapshotSource) {}
}

fn member(node: u32) -> Member {
    Member { node_id: NodeId(node), directory_id: DirectoryId(Uuid::from_u128(node.into())) }
}

/// Node 1, which leads alone at first.
struct Leader {
    cluster: Arc<Cluster>,
    quorum: Quorum,
    followers: Arc<Followers>,
}

impl Leader {
    async fn start(voters_target: usize) -> Self {
        let followers = Arc::new(Followers::default());
        let environment = Environment {
            store: Arc::new(MemStore::new()),
            blocking: Blocking::simulated(1, Duration::from_millis(3)),
            peers: Arc::clone(&followers) as _,
            fatal: Arc::new(|fatal| panic!("{fatal}")),
        };
        let first = Bootstrap::single(member(1), ClusterId(Uuid::from_u128(1)));
        let config = QuorumConfig::new(member(1), 1);
        let quorum = Quorum::start(config, Some(first.into()), environment).await.unwrap();
        assert!(followers.leader.set(quorum.handle()).is_ok());
        let cluster_config = ClusterConfig {
            member: member(1),
            cluster_id: None,
            seeds: Vec::new(),
            voters_target,
            suspicion_timeout: Duration::ZERO,
            seed: 1,
        };
        let cluster = Cluster::new(cluster_config, Runtimes::default());
        cluster.formation.complete(quorum.handle());
        Self { cluster, quorum, followers }
    }

    /// The same with voters 2 and 3.
    async fn of_three() -> Self {
        let leader = Self::start(0).await;
        for node in [2, 3] {
            leader.join(node).await;
            let promote = Change::Promote(node.into());
            while leader.quorum.handle().change(promote).await.is_err() {
                sleep(Duration::from_millis(10)).await;
            }
        }
        leader
    }

    async fn join(&self, node: u32) {
        self.quorum.handle().change(Change::Join(member(node))).await.unwrap();
    }

    /// A node does not answer any more, and the leader has noticed.
    async fn lose(&self, node: u64) {
        self.followers.silent.lock().insert(node);
        sleep(Duration::from_secs(1)).await;
    }

    async fn propose(&self) {
        self.quorum.handle().propose(Vec::new(), None).await.unwrap();
    }

    async fn transfer_to(&self, node: u32) -> String {
        let change = VotersChange::Lead.into();
        let asked = Voters { node_id: node, directory_id: None, change };
        let deadline = Instant::now() + Duration::from_secs(60);
        match self.cluster.members.change_voters_here(asked, deadline).await {
            Answer::Refused(refused) => refused.text,
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_to_a_dead_voter_is_refused_and_holds_nothing_up() {
    let leader = Leader::of_three().await;
    leader.lose(2).await;
    let changes = async {
        for _ in 0..100 {
            leader.propose().await;
            sleep(Duration::from_millis(50)).await;
        }
    };
    let (refused, ()) = tokio::join!(leader.transfer_to(2), changes);
    assert!(refused.contains("node 2 has not responded recently"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn a_transfer_that_does_not_come_about_ends() {
    let leader = Leader::of_three().await;
    let refused = leader.transfer_to(3).await;
    assert!(refused.contains("transfer to node 3 timed out"), "{refused}");
    leader.propose().await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_is_removed_though_the_others_are_heard_only_now() {
    let leader = Leader::of_three().await;
    leader.lose(3).await;
    let heard = async {
        sleep(Duration::from_millis(500)).await;
        leader.followers.silent.lock().clear();
    };
    let place = Place { node: NodeId(2), directory: None };
    let quorum = leader.quorum.handle();
    let (outcome, ()) = tokio::join!(demote(&quorum, place), heard);
    assert!(matches!(outcome, Outcome::Done));
}

#[tokio::test(start_paused = true)]
async fn a_learner_that_never_catches_up_keeps_no_other_from_being_promoted() {
    let leader = Leader::start(2).await;
    for _ in 0..200 {
        leader.propose().await;
    }
    leader.followers.full.lock().insert(2);
    leader.join(2).await;
    leader.join(3).await;
    let (_stop, stop) = watch::channel(false);
    tokio::spawn(Arc::clone(&leader.cluster.members).maintain_voters(stop));
    let mut status = leader.quorum.handle().watch_status();
    let promoted = status.wait_for(|status| status.configuration.is_voter(3));
    drop(timeout(Duration::from_secs(60), promoted).await.expect("node 3 is promoted").unwrap());
}
