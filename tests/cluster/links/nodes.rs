//! Leader changes in clusters of several nodes.

use ottla_client::Resource;
use ottla_core::base::PartitionIndex;

use super::*;
use crate::common::{CONTROLLER_ONLY, eventually};

async fn wait_for_partition(
    node: &TestNode,
    holds: impl Fn(&ottla_metadata::Partition) -> bool,
) -> Arc<ottla_metadata::Partition> {
    let partition = || {
        let image = node.node.context().image();
        image.topic_by_name("t")?.partition(PartitionIndex(0)).filter(|it| holds(it)).cloned()
    };
    eventually("the partition has the expected state", partition).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_continues_the_copy_and_a_returning_one_catches_up() {
    let source = Site::start(&Machine::with_seed(1_000), &[]).await;
    let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
    let replicated =
        [("default.replication.factor", "3"), ("offsets.topic.replication.factor", "3")];
    let settings = [SETTINGS, &replicated].concat();
    let nodes = cluster.all(&machines, &settings).await;
    let mut mirrors: Vec<_> = nodes.into_iter().map(Site::new).collect();
    source.create_topic("t").await;
    source.write("t", &["a"]).await;
    mirrors[0].create_link(source.as_source()).await;
    mirrors[0].assert_copy(&source, "t").await;

    let leader = wait_for_partition(&mirrors[0], |it| it.isr.len() == 3).await.leader.unwrap();
    let index = leader.0 as usize - 1;
    tokio::join!(mirrors.remove(index).stop(), source.write("t", &["b", "c"]));
    mirrors[0].assert_copy(&source, "t").await;

    let starting = cluster.start_with(leader.0, &machines[index], &[1, 2, 3], &settings);
    let returned = Site::new(starting.serves().await);
    wait_for_partition(&returned, |it| it.isr.len() == 3).await;
    returned.client().elect_leaders(&[first("t")], false).await.unwrap();
    wait_for_partition(&returned, |it| it.leader == Some(leader)).await;
    source.write("t", &["d"]).await;
    returned.assert_copy(&source, "t").await;

    mirrors[0].promote().await;
    mirrors[0].write("t", &["e"]).await;
    returned.stop().await;
    wait_for_partition(&mirrors[0], |it| it.leader.is_some_and(|new| new != leader)).await;
    assert_eq!(mirrors[0].read("t").await, "0:a 1:b 2:c 3:d 4:e");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_is_created_and_promoted_while_a_controller_only_node_leads() {
    let source = Site::start(&Machine::with_seed(1_000), &[]).await;
    let (cluster, settings) = (TestCluster::new(2), [SETTINGS, CONTROLLER_ONLY].concat());
    let _controller = cluster.all(&[Machine::default()], &settings).await;
    let mirror = Site(cluster.start_with(2, &Machine::default(), &[1], SETTINGS).serves().await);
    source.create_topic("t").await;
    source.write("t", &["a"]).await;
    mirror.create_link(source.as_source()).await;
    mirror.assert_copy(&source, "t").await;
    mirror.promote().await;
    mirror.write("t", &["b"]).await;
    assert_eq!(mirror.read("t").await, "0:a 1:b");
}

#[tokio::test(flavor = "multi_thread")]
async fn after_an_unclean_election_at_the_source_only_a_confirmed_truncation_resumes() {
    // The replicas are on nodes 4 and 5, so the quorum survives while both are stopped.
    let (cluster, machines) = (TestCluster::new(5), [(); 5].map(|()| Machine::default()));
    let mut voters = cluster.all(&machines[..3], SETTINGS).await;
    let start = |id: u32| cluster.start_with(id, &machines[id as usize - 1], &[1, 2, 3], SETTINGS);
    let (leader, follower) = tokio::join!(start(4).serves(), start(5).serves());
    let source = Site(voters.remove(0));
    source.add_topic("t", 1, 2).await;
    source.set(Resource::Topic("t".to_owned()), "unclean.leader.election.enable", "true").await;
    let moved = source.client().reassign(&[(first("t"), Some(vec![4, 5]))]).await.unwrap();
    assert!(moved.iter().all(|(_, result)| result.is_ok()), "{moved:?}");
    let is_moved = |it: &ottla_metadata::Partition| it.replicas.iter().all(|node| node.0 > 3);
    wait_for_partition(&source, |it| is_moved(it) && it.isr.len() == 2).await;
    source.write("t", &["a", "b"]).await;
    follower.stop().await;
    wait_for_partition(&source, |it| it.isr.len() == 1).await;
    source.write("t", &["lost"]).await;

    let mirror = Site::start(&Machine::with_seed(2_000), &[]).await;
    mirror.create_link(source.as_source()).await;
    mirror.assert_copy(&source, "t").await;
    // When the link resumes, the source's log is longer than the mirror's again.
    mirror.pause("t").await;
    leader.stop().await;
    let _follower = start(5).serves().await;
    wait_for_partition(&source, |it| it.leader.is_some_and(|node| node.0 == 5)).await;
    source.write("t", &["c", "d"]).await;

    mirror.resume(false).await;
    let stopped = mirror.wait_for_state("t", PartitionState::Stopped).await;
    assert_eq!(stopped.truncate_at, Some(2));
    assert!(stopped.reason.as_ref().unwrap().contains("resume --truncate"), "{stopped:?}");
    assert_eq!(mirror.read("t").await, "0:a 1:b 2:lost");
    mirror.resume(true).await;
    mirror.assert_copy(&source, "t").await;
    assert_eq!(mirror.read("t").await, "0:a 1:b 2:c 3:d");
    mirror.stop().await;
}
