//! Evicted records on a follower, and at both ends of a cluster link.

use ottla_metadata::ConfigResource;

use ottla_client::Resource;
use ottla_core::base::Offset;

use super::{
    limits::fetch_once,
    log,
    reads::{EVICTING, eager, fetch, new_store, wait_for_eviction},
};
use crate::{
    common::{Machine, TestCluster, TestNode, eventually},
    coordinators::transactional_records::retry,
    disks::returning_disk::create_on,
    links::Site,
};

fn read_bytes(node: &TestNode) -> f64 {
    node.metric("ottla_remote_read_bytes_total").unwrap()
}

async fn start_evicting(node: &TestNode, configs: &[(&str, &str)]) {
    for (name, value) in configs {
        node.set(Resource::Topic("t".into()), name, value).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_reads_evicted_records_from_the_follower_in_its_rack() {
    let (cluster, (_store, url)) = (TestCluster::new(2), new_store());
    let start = |id, rack| {
        let settings = [
            ("broker.rack", rack),
            ("replica.selector.class", "org.apache.kafka.common.replica.RackAwareReplicaSelector"),
            ("ottla.balancer.enable", "false"),
        ];
        cluster.start_with(id, &Machine::default(), &[1], &eager(&url, &settings))
    };
    let leader = start(1, "a");
    leader.bootstrap(&[1]).await.unwrap();
    let (leader, follower) = (leader.serves().await, start(2, "b").serves().await);
    create_on(&leader, "t", &[1, 2]).await;
    start_evicting(&leader, &EVICTING).await;
    wait_for_eviction(&leader, 10).await;
    let has_evicted = || (log(&follower).local_start_offset() == Offset(10)).then_some(());
    eventually("the follower evicts", has_evicted).await;

    let response = fetch_once(&leader, 0, "b").await;
    assert_eq!(response.responses[0].partitions[0].preferred_read_replica.0, 2);
    assert_eq!(fetch(&follower, 0).await, Ok(0));
    assert!(read_bytes(&follower) > 0.0 && read_bytes(&leader) == 0.0);
    let mut from_both = Vec::new();
    for node in [&leader, &follower] {
        let records = retry("the store responds in time", async || {
            let mut response = fetch_once(node, 9, "").await;
            let data = response.responses.remove(0).partitions.remove(0);
            assert_eq!((data.log_start_offset, data.high_watermark), (0, 10));
            data.records.filter(|records| !records.is_empty())
        });
        from_both.push(records.await);
    }
    assert_eq!(from_both[0], from_both[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_mirrors_evicted_records_and_resumes_after_the_mirror_has_evicted_them() {
    let ((_first, source_url), (_second, mirror_url)) = (new_store(), new_store());
    let source = Site::start(&Machine::with_seed(1_000), &eager(&source_url, &[])).await;
    source.create_topic_with("t", &EVICTING).await;
    source.write("t", &["a", "b", "c"]).await;
    wait_for_eviction(&source, 3).await;

    let (machine, settings) = (Machine::with_seed(2_000), eager(&mirror_url, &[]));
    let mirror = Site::start(&machine, &settings).await;
    mirror.create_link(source.as_source()).await;
    mirror.assert_copy(&source, "t").await;
    let configs = mirror.node.context().image().config_map(&ConfigResource::topic("t"));
    assert!(!configs.contains_key("remote.storage.enable"), "each cluster tiers for itself");
    // The total retention follows the source.
    start_evicting(&mirror, &[EVICTING[0], EVICTING[2]]).await;
    wait_for_eviction(&mirror, 3).await;
    mirror.stop().await;

    // The link compares its last batch with the source's. Both are only in a store.
    source.write("t", &["d"]).await;
    wait_for_eviction(&source, 4).await;
    let mirror = Site::start(&machine, &settings).await;
    wait_for_eviction(&mirror, 4).await;
    assert!(read_bytes(&mirror) > 0.0);
    mirror.assert_copy(&source, "t").await;
    mirror.promote().await;
    mirror.write("t", &["e"]).await;
    wait_for_eviction(&mirror, 5).await;
    assert_eq!(mirror.consume("t").await.len(), 5);
    tokio::join!(mirror.stop(), source.stop());
}
