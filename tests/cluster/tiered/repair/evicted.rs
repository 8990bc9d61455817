//! The bucket loses objects whose records the leader has evicted, and no scrub is due.

use super::*;

const MISSING: &str = r#"ottla_remote_problem_partitions{problem="missing"}"#;

fn without_scrub(store: &Store) -> [(&str, &str); 8] {
    store.settings().map(|setting| match setting {
        ("ottla.log.scrub.interval.ms", _) => ("ottla.log.scrub.bytes.per.second", "0"),
        other => other,
    })
}

async fn evicts_everything(node: &TestNode) {
    eventually("the eviction", || (log(node).local_start_offset().0 == 6).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_fetch_makes_an_idle_leader_rewrite_its_manifest_and_report_the_chunk() {
    let store = Store::new();
    let node = TestCluster::standalone(&Machine::default(), &without_scrub(&store)).await;
    node.create_topic_with("t", &[TIERED, &[("local.retention.ms", "1")]].concat()).await;
    fill(&node, 0..6).await;
    evicts_everything(&node).await;
    store.flip(&node, 3);
    fs::write(store.partition(&node).join("manifest"), "damaged").unwrap();
    let operator = async {
        metric_is(&node, MISSING, 1.0).await;
        store.has_everything(&node).await;
        node.command("doctor --only tiering").await.assert(1, "[remote-records-missing]");
    };
    let consumer = async {
        loop {
            drop(node.command("consume t --from-beginning -n 6").await);
        }
    };
    tokio::select! {
        () = operator => {}
        _ = consumer => {}
    }
    node.command("topic delete-records t --before-offset 6 --execute").await.assert(0, "");
    metric_is(&node, MISSING, 0.0).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_rebuilds_a_lost_damaged_or_older_manifest_from_the_chunks() {
    let store = Store::new();
    let (mut node, machine) = store.node(&[TIERED, &[("local.retention.ms", "1")]].concat()).await;
    let manifest = store.partition(&node).join("manifest");
    fill(&node, 0..3).await;
    store.has_everything(&node).await;
    let older = fs::read(&manifest).unwrap();
    fill(&node, 3..6).await;
    evicts_everything(&node).await;
    for (end, content) in (7..).zip([None, Some(b"damaged".to_vec()), Some(older)]) {
        node.stop().await;
        content.map_or_else(|| fs::remove_file(&manifest), |it| fs::write(&manifest, it)).unwrap();
        node = TestCluster::standalone(&machine, &store.settings()).await;
        fill(&node, end - 1..end).await;
        eventually("the eviction", || (log(&node).local_start_offset().0 == end).then_some(()))
            .await;
        assert_serves(&node, 0..end).await;
        metric_is(&node, MISSING, 0.0).await;
    }
    node.stop().await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_follower_replaces_an_object_that_the_scrub_of_evicted_records_finds_lost() {
        let (store, cluster) = (Store::new(), TestCluster::new(3));
        let machines = [(); 3].map(|()| Machine::default());
        let scrub = [("ottla.remote.scrub.interval.ms", "200")];
        let nodes = cluster.all(&machines, &[&without_scrub(&store)[..], &scrub].concat()).await;
        create_replicated(&nodes[0]).await;
        fill(&nodes[0], 0..6).await;
        let image = nodes[0].node.context().image();
        let leader = image.topic_by_name("t").unwrap().partition(PartitionIndex(0)).unwrap().leader;
        let (id, leader) = (leader.unwrap().0, &nodes[leader.unwrap().0 as usize - 1]);
        leader.set(Resource::Broker(id as i32), "log.local.retention.ms", "1").await;
        evicts_everything(leader).await;
        let scrubbed = || leader.metric("ottla_remote_scrubbed_objects_total");
        eventually("the scrub", || scrubbed().filter(|count| *count > 0.0)).await;

        fs::remove_file(store.flip(leader, 1)).unwrap();
        metric_is(leader, MISSING, 1.0).await;
        let has_value = |path: PathBuf| position(&fs::read(path).ok()?, &value(1));
        let chunks = || fs::read_dir(store.partition(leader).join("chunks")).unwrap().flatten();
        eventually("another upload", || chunks().find_map(|it| has_value(it.path()))).await;
        assert_serves(leader, 0..6).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "slow"]
    async fn a_follower_that_has_seen_an_older_manifest_keeps_the_last_copy() {
        let (store, cluster) = (Store::new(), TestCluster::new(3));
        let (machines, settings) = ([(); 3].map(|()| Machine::default()), without_scrub(&store));
        let mut nodes = cluster.all(&machines, &settings).await;
        let (follower, older) = evict_without_a_follower(&store, &machines, &mut nodes).await;
        let manifest = store.partition(&nodes[0]).join("manifest");
        let current = fs::read(&manifest).unwrap();
        fs::write(&manifest, older).unwrap();
        fs::remove_file(store.flip(&nodes[0], 1)).unwrap();

        let machine = &machines[follower as usize - 1];
        let follower = cluster.start_with(follower, machine, &[1, 2, 3], &settings).serves().await;
        // After its check of the store, the follower reads only the manifest. A dozen reads outlast
        // its wait for the leader's verification.
        metric_is(&follower, r#"ottla_remote_store_state{state="ready"}"#, 1.0).await;
        let reads = || follower.metric(r#"ottla_remote_store_requests_total{operation="get"}"#);
        let wanted = reads().unwrap_or(0.0) + 12.0;
        eventually("reads of the older manifest", || reads().filter(|it| *it >= wanted)).await;
        fs::write(&manifest, current).unwrap();
        evicts_everything(&follower).await;
        assert_serves(&nodes[0], 0..6).await;
    }
}
