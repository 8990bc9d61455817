//! How a cluster grows, and how its voters change.

use std::time::Duration;

use kafka_protocol::messages::{BrokerId, UnregisterBrokerRequest};
use ottla_client::{Lane, NewTopic, Target, WireError};
use ottla_cluster::VotersChange::{Add, Lead, Remove};
use ottla_core::base::{DirectoryId, NodeId};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{LONG, Machine, TestCluster, TestNode, voters};

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_one_grows_to_three_voters_and_its_first_node_leaves_them() {
    let cluster = TestCluster::new(3);
    let first = cluster.start(1, &Machine::default(), &[1]);
    first.bootstrap(&[1]).await.unwrap();
    let first = first.serves().await;
    first.create_topic("before").await;

    let mut later: Vec<TestNode> = Vec::new();
    for id in [2, 3] {
        let node = cluster.start(id, &Machine::default(), &[1]).serves().await;
        assert_eq!(voters(&node.describe().await), (1..id).collect::<Vec<_>>());
        // It is a broker already, and knows what happened before it came.
        node.client().topic("before").await.unwrap();
        node.voters(Add, id).await.unwrap();
        assert_eq!(voters(&node.describe().await), (1..=id).collect::<Vec<_>>());
        later.push(node);
    }
    let unknown = first.voters(Add, 9).await.unwrap_err();
    assert!(unknown.to_string().contains("start it with the cluster's seeds"), "{unknown}");

    later[0].voters(Lead, 3).await.unwrap();
    assert_eq!(first.describe().await.leader, 3);
    // A refusal writes nothing after the new leader's first entry, and waits for nothing.
    for node in [&first, &later[1]] {
        let asking = timeout(LONG / 6, node.try_create_topic("before")).await;
        let refused = asking.expect("it is answered at once").unwrap_err();
        assert_eq!(refused.wire(), Some(WireError::TopicAlreadyExists));
    }
    first.voters(Lead, 1).await.unwrap();

    // The leader cannot remove itself: another takes over first.
    first.voters(Remove, 1).await.unwrap();
    let after = first.describe().await;
    assert_eq!(voters(&after), [2, 3]);
    assert_ne!(after.leader, 1);
    // It is a learner now, and serves on.
    first.create_topic("after").await;
    let learner = later[0].voters(Lead, 1).await.unwrap_err();
    assert!(learner.to_string().contains("only a voter can be the leader"), "{learner}");

    for node in later.into_iter().chain([first]) {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_is_refused_leaves_out_who_was_removed() {
    let cluster = TestCluster::new(2);
    let first = cluster.start(1, &Machine::default(), &[1]);
    first.bootstrap(&[1]).await.unwrap();
    let first = first.serves().await;
    let second = cluster.start(2, &Machine::default(), &[1]).serves().await;
    second.voters(Add, 2).await.unwrap();
    second.voters(Remove, 2).await.unwrap();
    let another = Some(DirectoryId(uuid::Uuid::from_u128(9)));
    for change in [Remove, Add] {
        let deadline = Instant::now() + LONG / 2;
        let cluster = first.cluster();
        let changing = cluster.members.change_voters(change, NodeId(2), another, deadline);
        let refused = changing.await.unwrap_err();
        assert!(refused.to_string().contains("is not part of the cluster"), "{refused}");
        assert!(first.node.context().image().is_excluded_voter(NodeId(2)), "{change:?}");
    }
    for node in [first, second] {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_adds_a_voter_that_is_away_is_told_so() {
    let cluster = TestCluster::new(2);
    let first = cluster.start(1, &Machine::default(), &[1]);
    first.bootstrap(&[1]).await.unwrap();
    let first = first.serves().await;
    cluster.start(2, &Machine::default(), &[1]).serves().await.stop().await;
    let client = first.client();
    // More than a learner may miss that becomes a voter.
    for n in 0..150 {
        let topic = NewTopic {
            name: format!("topic-{n}"),
            partitions: Some(1),
            replication_factor: Some(1),
            configs: Vec::new(),
        };
        client.create_topic(&topic, false).await.unwrap();
    }
    let deadline = Instant::now() + Duration::from_secs(2);
    let cluster = first.cluster();
    let refused = cluster.members.change_voters(Add, NodeId(2), None, deadline).await.unwrap_err();
    drop(cluster);
    assert!(refused.to_string().contains("node 2 has not responded recently"), "{refused}");
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_gone_leaves_the_quorum_when_its_broker_is_unregistered() {
    let cluster = TestCluster::new(3);
    let first = cluster.start(1, &Machine::default(), &[1]);
    first.bootstrap(&[1]).await.unwrap();
    let first = first.serves().await;
    let second = cluster.start(2, &Machine::default(), &[1]).serves().await;
    cluster.start(3, &Machine::default(), &[1]).serves().await.stop().await;
    // One that runs is back before long.
    for node in [2, 3] {
        let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(node));
        let answer = first.client().call(Target::Any, Lane::GENERAL, &request).await.unwrap();
        assert_eq!(answer.error_code, 0, "node {node}");
    }
    let members: Vec<u32> = first.describe().await.replicas.iter().map(|one| one.node).collect();
    assert_eq!(members, [1, 2]);
    for node in [first, second] {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_voter_target_is_dynamic_and_a_voter_beyond_it_survives_a_disk_replacement() {
    let cluster = TestCluster::new(4);
    let first = cluster.start(1, &Machine::default(), &[1]);
    first.bootstrap(&[1]).await.unwrap();
    let first = first.serves().await;
    let start = |id| cluster.start(id, &Machine::default(), &[1]).serves();
    let (second, third) = (start(2).await, start(3).await);
    let voters_are = async |wanted: &[u32]| {
        while voters(&first.describe().await) != wanted {
            sleep(Duration::from_millis(50)).await;
        }
    };
    let set = "config set --brokers ottla.quorum.voters.target";
    first.command(&format!("{set}=2")).await.assert(1, "use 1, 3, 5, 7 or 9 voters");
    first.command(&format!("{set}=3")).await.assert(0, "");
    timeout(LONG, voters_are(&[1, 2, 3])).await.expect("the learners are promoted");

    let fourth = start(4).await;
    first.voters(Add, 4).await.unwrap();
    first.command("doctor --only quorum").await.assert(4, "even-voters");
    fourth.stop().await;
    let replaced = start(4).await;
    timeout(LONG, voters_are(&[1, 2, 3, 4])).await.expect("the vote returns");
    for node in [first, second, third, replaced] {
        node.stop().await;
    }
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn the_leader_promotes_up_to_the_target_but_nobody_who_was_removed() {
        let cluster = TestCluster::new(4);
        let target = [("ottla.quorum.voters.target", "3")];
        let start = |id| cluster.start_with(id, &Machine::default(), &[1], &target);
        let first = start(1);
        first.bootstrap(&[1]).await.unwrap();
        let first = first.serves().await;
        let (second, third) = (start(2).serves().await, start(3).serves().await);
        let voters_are = async |wanted: &[u32]| {
            while voters(&first.describe().await) != wanted {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(LONG, voters_are(&[1, 2, 3])).await.expect("all are promoted");
        first.voters(Remove, 2).await.unwrap();
        // The place is taken by somebody else, though who was removed comes first and has caught up.
        let fourth = start(4).serves().await;
        timeout(LONG, voters_are(&[1, 3, 4])).await.expect("another is promoted");
        first.voters(Add, 2).await.unwrap();
        assert_eq!(voters(&first.describe().await), [1, 2, 3, 4]);
        for node in [first, second, third, fourth] {
            node.stop().await;
        }
    }
}
