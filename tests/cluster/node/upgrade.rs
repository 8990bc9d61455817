//! Releases that come and go.

use ottla::metadata::Release;

use crate::common::{Machine, TestCluster};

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
