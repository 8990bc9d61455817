//! Releases that come and go.

use ottla_broker::control::metadata::Release;

use crate::common::{Machine, TestCluster, TestNode, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn an_older_release_than_the_cluster_was_upgraded_to_says_that_it_needs_a_newer_one() {
    let machine = Machine::default();
    TestCluster::standalone(&machine, &[]).await.stop().await;
    let refused = TestCluster::try_standalone(Release::OLDEST, &machine, &[])
        .await
        .err()
        .unwrap()
        .to_string();
    assert!(refused.contains("run a newer release"), "{refused}");
    TestCluster::standalone(&machine, &[]).await.stop().await;
}

/// The racks of all nodes, with `-` for none.
fn racks(observer: &TestNode) -> String {
    let image = observer.node.context().image();
    image.brokers().map(|broker| broker.rack.as_deref().unwrap_or("-")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_withholds_racks_until_its_end_unless_the_cluster_has_some() {
    let rack_a = [("broker.rack", "a")];
    for (settings, while_mixed) in [(&rack_a[..0], "--"), (&rack_a[..], "ab")] {
        let (cluster, machines) =
            (TestCluster::new(2).of_release(Release(4)), [Machine::default()]);
        let first = cluster.all(&machines, settings).await.remove(0);
        let (cluster, machine) = (cluster.of_release(Release::THIS), Machine::default());
        let second = cluster.start_with(2, &machine, &[1], &[("broker.rack", "b")]).serves().await;
        assert_eq!(racks(&second), while_mixed);

        first.stop().await;
        let first = cluster.start_with(1, &machines[0], &[1], &rack_a).serves().await;
        eventually("both nodes have racks", || (racks(&second) == "ab").then_some(())).await;
        second.stop().await;
        first.stop().await;
    }
}
