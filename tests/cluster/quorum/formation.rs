//! How a cluster begins, and how nodes come into it.

use std::sync::Arc;

use ottla_cluster::BootstrapError;
use ottla_log::{LogDirectory, MetaProperties};
use ottla_metadata::Release;
use ottla_node::StartError;

use ottla_core::base::NodeId;

use crate::common::{Machine, TestCluster, eventually, voters};

/// Dropping an unreachable seed and bootstrapping without it would create a second cluster.
#[track_caller]
fn assert_cannot_split_the_cluster(advice: &str) {
    assert!(!advice.contains("remove") && !advice.contains("cluster bootstrap"), "{advice}");
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_wait_and_are_a_cluster_once_the_voters_are_named() {
    let cluster = TestCluster::new(3);
    let nodes: Vec<_> =
        (1..=3).map(|id| cluster.start(id, &Machine::default(), &[1, 2, 3])).collect();
    for node in &nodes {
        let why = node.waits_for("Waiting: 1, 2, 3. Run").await;
        assert!(why.contains("ottla cluster bootstrap --voters 1,2,3"), "{why}");
    }
    let founded = nodes[1].bootstrap(&[1, 2, 3]).await.unwrap();
    assert_eq!(founded.voters, [1, 2, 3].map(NodeId));
    assert_eq!(founded.unconfirmed, []);
    assert!(founded.leader.is_some());

    let again = nodes[0].bootstrap(&[1, 2, 3]).await;
    assert_eq!(again, Err(BootstrapError::Exists { node: NodeId(1) }));

    let mut served = Vec::new();
    for node in nodes {
        served.push(node.serves().await);
    }
    // Asked of any node, the change is made by whichever leads, and seen on all.
    for (index, node) in served.iter().enumerate() {
        node.create_topic(&format!("topic-{index}")).await;
    }
    for node in &served {
        for index in 0..3 {
            node.hears_of(&format!("topic-{index}")).await;
        }
        assert_eq!(voters(&node.describe().await), [1, 2, 3]);
    }
    for node in served {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bootstrap_that_could_make_a_second_cluster_is_refused() {
    let cluster = TestCluster::new(3);
    let first = cluster.start(1, &Machine::default(), &[1, 2, 3]);
    let _second = cluster.start(2, &Machine::default(), &[1, 2, 3]);
    let silent = first.bootstrap(&[1, 2, 3]).await.unwrap_err();
    assert!(matches!(silent, BootstrapError::SilentVoter { node: NodeId(3), .. }), "{silent}");
    // Whoever belongs there may have a cluster.
    let silent = first.bootstrap(&[1, 2]).await.unwrap_err();
    assert!(matches!(silent, BootstrapError::SilentSeed { .. }), "{silent}");
    for text in [silent.to_string(), first.waits_for("firewall").await] {
        assert!(text.starts_with("other nodes do not respond over UDP"), "{text}");
        assert_cannot_split_the_cluster(&text);
    }
    assert_eq!(first.bootstrap(&[]).await, Err(BootstrapError::NoVoters));

    let another = cluster.port(3);
    let _twin = cluster.start_at(2, another, &Machine::default(), &[1, 2, 3]);
    let twins = first.bootstrap(&[1, 2]).await.unwrap_err();
    assert_eq!(twins, BootstrapError::Duplicate { node: NodeId(2) });
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_node_of_a_cluster_founds_no_other_after_its_disk_was_replaced() {
    let cluster = TestCluster::new(4);
    let first = cluster.start(1, &Machine::default(), &[1]);
    first.bootstrap(&[1]).await.unwrap();
    let first = first.serves().await;
    let _second = cluster.start(2, &Machine::default(), &[1]).serves().await;

    // A node with the id of the seed itself, or of another member, reports that first.
    for (id, port) in [(1, 3), (2, 4)] {
        let twin = cluster.start_at(id, cluster.port(port), &Machine::default(), &[1]);
        let text = twin.waits_for("node.id").await;
        assert!(text.starts_with("another node has the same node.id"), "{text}");
        assert_cannot_split_the_cluster(&text);
        assert_eq!(
            twin.bootstrap(&[id]).await,
            Err(BootstrapError::Duplicate { node: NodeId(id) })
        );
        twin.cluster().await.local.transport().unwrap().stop().await;
    }
    first.stop().await;

    // Its seeds name nobody else.
    let wiped = cluster.start(1, &Machine::default(), &[1]);
    let refused = wiped.bootstrap(&[1]).await.unwrap_err().to_string();
    assert!(refused.contains("node 2 already belongs to a cluster"), "{refused}");
    let why = wiped.waits_for("node 2 belongs to a cluster").await;
    assert!(why.contains("ottla quorum recover"), "{why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_change_its_id_only_until_it_has_joined() {
    let cluster = TestCluster::new(3);
    let first = cluster.start(1, &Machine::default(), &[1]);
    first.bootstrap(&[1]).await.unwrap();
    let _first = first.serves().await;
    let machine = Machine::default();
    let twin = cluster.start_at(1, cluster.port(3), &machine, &[1]);
    twin.waits_for("another node has the same node.id").await;
    twin.cluster().await.local.transport().unwrap().stop().await;

    // The twin still has the lock of the original.
    let machine = machine.snapshot();
    cluster.start(2, &machine, &[1]).serves().await.stop().await;

    // As after a crash between the writes to the metadata store and to the directory.
    let unclaimed = machine.snapshot();
    let directory = LogDirectory::open(Arc::new(unclaimed.first().clone())).unwrap();
    directory
        .ownership()
        .set_meta(MetaProperties { cluster_id: None, ..directory.ownership().meta().unwrap() })
        .unwrap();
    drop(directory);
    for used in [machine.without_store(), unclaimed] {
        let error = cluster.start_alone(3, &used).try_serves().await.err();
        assert!(
            matches!(error, Some(StartError::ForeignNode { found: NodeId(2), .. })),
            "{error:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_certificate_of_another_cluster_is_named_and_left_out() {
    let (cluster, mut other) = (TestCluster::new(2), TestCluster::new(2));
    let node = cluster.start(1, &Machine::default(), &[1, 2]);
    other.set_port(2, cluster.port(2));
    let _stranger = other.start(2, &Machine::default(), &[]);
    let refused = node.bootstrap(&[1, 2]).await.unwrap_err();
    assert!(matches!(refused, BootstrapError::SilentVoter { node: NodeId(2), .. }), "{refused}");
    // Which of the two sees it first depends on TLS.
    assert!(refused.to_string().contains(&cluster.port(2).to_string()), "{refused}");
    for text in [refused.to_string(), node.waits_for("TLS authentication").await] {
        assert!(text.starts_with("TLS authentication between nodes failed"), "{text}");
        assert_cannot_split_the_cluster(&text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_was_replaced_neither_starts_anew_nor_counts_as_what_it_was() {
    let cluster = TestCluster::new(3);
    let machines = [1, 2, 3].map(|_| Machine::default());
    let mut served = Vec::new();
    let nodes: Vec<_> =
        (1..).zip(&machines).map(|(id, machine)| cluster.start(id, machine, &[1, 2, 3])).collect();
    nodes[0].waits_for("Waiting: 1, 2, 3. Run").await;
    nodes[0].bootstrap(&[1, 2, 3]).await.unwrap();
    for node in nodes {
        served.push(node.serves().await);
    }
    let before = served[0].describe().await;
    let former = before.replicas.iter().find(|one| one.node == 3).unwrap().clone();
    served.pop().unwrap().stop().await;
    // It said that it goes, so nobody waits for its lease.
    let context = served[0].node.context();
    let fenced = || context.image().broker(NodeId(3)).filter(|broker| broker.fenced).cloned();
    eventually("it is fenced", fenced).await;

    let wiped = cluster.start(3, &Machine::default(), &[1, 2, 3]);
    let anew = wiped.bootstrap(&[3]).await.unwrap_err();
    assert!(matches!(anew, BootstrapError::Exists { .. }), "{anew}");
    let wiped = wiped.serves().await;
    let after = wiped.wait_for_voters(&[1, 2, 3]).await;
    let now = after.replicas.iter().find(|one| one.node == 3).unwrap();
    assert!(now.peer_id > former.peer_id);
    assert_ne!(now.directory_id(), former.directory_id());
    wiped.stop().await;

    // The old disk returns, and its peer id stays retired.
    let old = cluster.start(3, &machines[2], &[1, 2, 3]).serves().await;
    let last = old.wait_for_voters(&[1, 2, 3]).await;
    let returned = last.replicas.iter().find(|one| one.node == 3).unwrap();
    assert!(returned.peer_id > now.peer_id);
    assert_eq!(returned.directory_id(), former.directory_id());
    served.push(old);
    for node in served {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lost_its_first_directory_founds_the_cluster_that_the_others_name() {
    let cluster = TestCluster::new(1);
    let machine = Machine::with_two_directories();
    let node = cluster.start(1, &machine, &[]);
    let before = node.bootstrap(&[1]).await.unwrap();
    node.serves().await.stop().await;

    let node = cluster.start_alone(1, &machine.with_first_disk_replaced());
    let after = node.bootstrap(&[1]).await.unwrap();
    assert_eq!(after.cluster_id, before.cluster_id);
    node.serves().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_partition_logs_but_no_metadata_rejects_a_bootstrap() {
    let machine = Machine::with_metadata_directory();
    let node = TestCluster::standalone(&machine, &[]).await;
    node.create_topic("t").await;
    node.stop().await;

    let unmounted = machine.with_metadata_disk_replaced();
    let error = TestCluster::try_standalone(Release::THIS, &unmounted, &[]).await.err().unwrap();
    assert!(matches!(error, StartError::LostStore { .. }), "{error}");
    let node = TestCluster::new(1).start_alone(1, &unmounted);
    assert_cannot_split_the_cluster(&node.waits_for("metadata disk is mounted").await);
    let refused = node.bootstrap(&[1]).await.unwrap_err().to_string();
    assert!(refused.contains("belongs to an existing cluster"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bootstrap_is_rejected_if_only_another_voter_has_an_unreachable_seed() {
    let cluster = TestCluster::new(3);
    let first = cluster.start(1, &Machine::default(), &[1, 2]);
    let _second = cluster.start(2, &Machine::default(), &[1, 2, 3]);
    first.waits_for("Waiting: 1, 2. Run").await;
    let refused = first.bootstrap(&[1, 2]).await.unwrap_err();
    assert!(matches!(refused, BootstrapError::NotPromised { node: NodeId(2), .. }), "{refused}");
}
