//! What is left when the majority of the voters is lost.

use ottla_cluster::VotersChange::Add;
use ottla_quorum::RecoverError;

use ottla_core::base::NodeId;

use crate::{
    common::{Machine, TestCluster, voters},
    disks::returning_disk::create_on,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_survivor_of_a_lost_majority_goes_on_alone_and_takes_nodes_in() {
    let cluster = TestCluster::new(4);
    let machines: Vec<Machine> = (1..=3).map(|_| Machine::default()).collect();
    let nodes = cluster.all(&machines, &[("ottla.balancer.enable", "false")]).await;
    create_on(&nodes[0], "before", &[3]).await;
    for node in nodes.into_iter().rev() {
        node.stop().await;
    }

    let survivor = &machines[0];
    let survey = ottla_quorum::survey(survivor.store()).unwrap();
    assert_eq!(survey.voters().len(), 3);
    let refused = ottla_quorum::recover(survivor.store(), "yes", &[].into(), &[]).unwrap_err();
    assert!(matches!(refused, RecoverError::NotConfirmed { .. }), "{refused}");
    ottla_quorum::recover(survivor.store(), &survey.confirmation(), &[NodeId(2)].into(), &[])
        .unwrap();

    let first = cluster.start(1, survivor, &[1, 2, 3]).serves().await;
    assert_eq!(voters(&first.describe().await), [1]);
    first.client().topic("before").await.unwrap();
    first.create_topic("after").await;

    // Another survivor rejoins as a learner and keeps its records.
    let former = cluster.start(3, &machines[2], &[1]).serves().await;
    assert_eq!(former.consume("before").await.len(), 10);
    assert_eq!(voters(&first.describe().await), [1]);
    former.stop().await;

    // With a new disk a former voter is a node like any other; and so is one that never was there.
    let mut later = Vec::new();
    for (id, all) in [(2, &[1, 2][..]), (4, &[1, 2, 4])] {
        let node = cluster.start(id, &Machine::default(), &[1]).serves().await;
        node.client().topic("before").await.unwrap();
        first.voters(Add, id).await.unwrap();
        assert_eq!(voters(&node.describe().await), all);
        later.push(node);
    }
    // The new quorum is one: it does without its first member.
    first.stop().await;
    later[0].create_topic("later").await;
    later[1].hears_of("later").await;
    for node in later {
        node.stop().await;
    }
}
