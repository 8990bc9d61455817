//! Which connections an idle cluster keeps.

use std::{slice, time::Duration};

use ottla_transport::Lane;

use tokio::time::{sleep, timeout};

use crate::{
    common::{LONG, Machine, TestCluster, TestNode, eventually},
    metrics::{
        lag::{LAG, TIMES_LEFT_OUT, commit, fill},
        sum,
    },
    registry::host::host_of,
};

/// The peers and lanes of the connections that `node` has dialed.
fn dialed(node: &TestNode) -> Vec<(u32, Lane)> {
    let links = node.cluster().local.transport().unwrap().links();
    links.iter().filter(|link| link.connected).map(|link| (link.node_id.0, link.lane)).collect()
}

/// Samples `node` as the console does, until it needs no peer for the offsets of a filled topic.
/// Returns the number of committed offsets.
async fn sampled_commits(node: &TestNode) -> usize {
    let host = host_of(node);
    loop {
        if let Some(commits) = host.sample().await.unwrap().committed
            && commits
                .iter()
                .all(|it| host.readable_offsets(&it.topic, it.partition) == Some(0..20))
        {
            return commits.len();
        }
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_learner_is_connected_only_to_the_controller_and_follows_the_next() {
    // An overloaded machine must not cause an election.
    let election = ("ottla.quorum.election.timeout.ms", "2000");
    let settings = [election, ("offsets.topic.num.partitions", "4")];
    let cluster = TestCluster::new(5);
    let machines = [(); 4].map(|()| Machine::default());
    let mut voters = cluster.all(&machines[..3], &settings).await;
    let learner = cluster.start_with(4, &machines[3], &[1, 2, 3], &settings).serves().await;
    // Neither this nor the comparison of clocks may keep other connections in use.
    let tenant = ottla_core::security::tenant::entity("shop");
    let limit = [("ottla.storage.limit", Some(1e9))];
    voters[0].client().alter_quota_keys(&tenant, &limit).await.unwrap();
    // Nor may consumer lag. Each node coordinates one group, and stores one of its partitions.
    let client = voters[0].client();
    fill(&client, "consumed", 4, 1).await;
    for group in ["a", "b", "c", "d"] {
        commit(&client, group, "consumed", 4, 15).await;
    }
    let lag = || sum(&voters, LAG) + sum(slice::from_ref(&learner), LAG);
    eventually("all lag is reported", || (lag() == 4 * 4 * 5).then_some(())).await;
    eventually("the timestamps are relayed", || {
        learner.metric(TIMES_LEFT_OUT).filter(|count| *count == 0.0)
    })
    .await;

    let settled = || {
        let callers = voters.iter().flat_map(dialed).filter(|(peer, _)| *peer == 4).count();
        let links = dialed(&learner);
        (callers == 1 && links.len() == 1).then(|| links[0])
    };
    let (controller, lane) = eventually("the unused connections close", settled).await;
    assert_eq!((controller, lane), (voters[0].describe().await.leader, Lane::Control));
    assert_eq!(learner.metric("ottla_clock_trusted"), Some(1.0));
    let mut commits = 0;
    for (_, node) in (1u32..).zip(voters.iter().chain([&learner])).filter(|it| it.0 != controller) {
        commits += timeout(LONG, sampled_commits(node)).await.unwrap();
    }
    assert!(commits > 0);

    // The other voters cannot compare this copy with the original, but must not keep it.
    let disks = machines[3].snapshot();
    let copy = cluster.start_at(4, cluster.port(5), &disks, &[1, 2, 3]);
    copy.waits_for("node.id").await;
    let is_dropped = || {
        let peers =
            voters.iter().flat_map(|one| one.cluster().local.transport().unwrap().inbound_peers());
        (peers.filter(|peer| peer.node_id.0 == 4).count() == 1).then_some(())
    };
    eventually("only the original is connected", is_dropped).await;
    copy.cluster().await.local.transport().unwrap().stop().await;

    voters.remove(controller as usize - 1).stop().await;
    learner.create_topic("t").await;
    learner.hears_of("t").await;
}
