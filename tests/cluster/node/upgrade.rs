//! Releases that come and go.

use ottla_metadata::{
    AUDIT_TOPIC, Batch, Release, features::AUDIT_TOPIC_VERSION, records::FeatureLevelRecord,
};

use crate::common::{Machine, TestCluster, TestNode, eventually, record};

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

#[tokio::test(flavor = "multi_thread")]
async fn the_controller_raises_the_level_once_the_last_node_runs_the_new_release() {
    let level = |node: &TestNode| node.node.context().image().metadata_version();
    let no_delay = [("ottla.feature.upgrade.delay.ms", "0")];
    let (cluster, machines) =
        (TestCluster::new(2).of_release(Release::OLDEST), [Machine::default()]);
    let first = cluster.all(&machines, &no_delay).await.remove(0);
    let (cluster, machine) = (cluster.of_release(Release::THIS), Machine::default());
    let second = cluster.start_with(2, &machine, &[1], &no_delay).serves().await;
    assert_eq!(level(&second), Release::OLDEST.0);

    first.stop().await;
    let first = cluster.start_with(1, &machines[0], &[1], &no_delay).serves().await;
    eventually("the level is raised", || (level(&second) == Release::THIS.0).then_some(())).await;
    second.stop().await;
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_users_topic_with_the_audit_logs_name_is_an_ordinary_topic() {
    // The state in which a migration leaves a cluster that has such a topic.
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, &[]).await;
    let unreserved = FeatureLevelRecord { name: AUDIT_TOPIC_VERSION.to_owned(), feature_level: 0 };
    let entry = Batch::new(vec![unreserved.into()]).encode();
    node.node.context().quorum.propose(entry, None).await.unwrap();
    node.stop().await;

    let node = TestCluster::standalone(&machine, &[("ottla.audit.destination", "topic")]).await;
    node.create_topic(AUDIT_TOPIC).await;
    node.produce(AUDIT_TOPIC, [record("mine", None, 1)]).await.remove(0).unwrap();
    node.create_topic("audited").await;
    node.command("topic list").await.assert(0, AUDIT_TOPIC);
    assert_eq!(node.consume(AUDIT_TOPIC).await.len(), 1);
    let raise = format!("feature upgrade {AUDIT_TOPIC_VERSION}=1");
    node.command(&raise).await.assert(1, "delete it first");
    node.command(&format!("topic delete {AUDIT_TOPIC}")).await.assert(0, "");
    node.command(&raise).await.assert(0, "");
    node.command(&format!("topic create {AUDIT_TOPIC}")).await.assert(1, "Only nodes create");
    node.stop().await;
}
