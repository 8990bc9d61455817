//! Leader zones and the bytes between zones, on one node in each of the zones a, b and c.

use kafka_protocol::{
    messages::{
        FetchRequest, TopicName,
        fetch_request::{FetchPartition, FetchTopic},
    },
    protocol::StrBytes,
};
use ottla_client::{Lane, NewTopic, Resource, Target};

use crate::common::{Machine, StartingNode, TestCluster, TestNode, eventually, record};

const ZONES: &str = "ottla.leader.zones";

fn start(cluster: &TestCluster, id: u32, machine: &Machine) -> StartingNode {
    let settings = [
        ("broker.rack", ["a", "b", "c"][id as usize - 1]),
        ("log.retention.ms", "-1"),
        ("ottla.balancer.enable", "false"),
        ("ottla.leader.rebalance.delay.ms", "300"),
    ];
    cluster.start_with(id, machine, &[1, 2, 3], &settings)
}

/// Starts the nodes, and creates the topic `t` with three partitions that prefer `zones`.
async fn serve(cluster: &TestCluster, machines: &[Machine; 3], zones: &str) -> Vec<TestNode> {
    let started: Vec<_> = (1..).zip(machines).map(|(id, one)| start(cluster, id, one)).collect();
    started[0].waits_for("Waiting: 1, 2, 3. Run").await;
    started[0].bootstrap(&[1, 2, 3]).await.unwrap();
    let mut nodes = Vec::new();
    for node in started {
        nodes.push(node.serves().await);
    }
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(3),
        replication_factor: Some(3),
        configs: vec![(ZONES.to_owned(), zones.to_owned())],
    };
    nodes[0].client().create_topic(&topic, false).await.unwrap();
    nodes
}

/// Waits until every node knows of these leaders, in any order, and of a full ISR.
async fn wait_for_leaders(nodes: &[TestNode], expected: [u32; 3]) {
    for node in nodes {
        eventually(&format!("the leaders are {expected:?}"), || {
            let image = node.node.context().image();
            let in_sync =
                image.topic_by_name("t")?.partitions.values().filter(|it| it.isr.len() == 3);
            let mut leaders: Vec<u32> = in_sync.filter_map(|it| Some(it.leader?.0)).collect();
            leaders.sort_unstable();
            (leaders == expected).then_some(())
        })
        .await;
    }
}

/// Reads partition 0 from node 1 as a client in `rack`, and returns the size of the batches.
async fn fetch(node: &TestNode, rack: &'static str) -> f64 {
    let client = node.client();
    let topic = FetchTopic::default()
        .with_topic(TopicName(StrBytes::from_static_str("t")))
        .with_topic_id(client.topic("t").await.unwrap().id.0)
        .with_partitions(vec![FetchPartition::default().with_partition_max_bytes(1 << 20)]);
    let request = FetchRequest::default()
        .with_rack_id(StrBytes::from_static_str(rack))
        .with_topics(vec![topic]);
    let response = client.call(Target::Node(1), Lane::GENERAL, &request).await.unwrap();
    response.responses[0].partitions[0].records.as_ref().unwrap().len() as f64
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_are_counted_by_zone_and_clients_add_no_series() {
    let cluster = TestCluster::new(3);
    let nodes = serve(&cluster, &Default::default(), "a").await;
    wait_for_leaders(&nodes, [1; 3]).await;
    nodes[0].produce("t", [record("k", Some(vec![7; 1_000]), 0)]).await.remove(0).unwrap();
    let size = fetch(&nodes[0], "a").await;
    assert!(size > 1_000.0, "{size}");
    for rack in ["b", "b", "", "x", "y", "(none)"] {
        assert_eq!(fetch(&nodes[0], rack).await, size);
    }
    for (index, kind, peer, locality, batches) in [
        (0_usize, "fetched", "a", "local", 1.0),
        (0, "fetched", "b", "remote", 2.0),
        (0, "fetched", "c", "remote", 0.0),
        (0, "fetched", "(none)", "unknown", 1.0),
        (0, "fetched", "(other)", "unknown", 3.0),
        (0, "replication_pushed", "b", "remote", 1.0),
        (0, "replication_pushed", "c", "remote", 1.0),
        (1, "replication_received", "a", "remote", 1.0),
        (2, "replication_received", "a", "remote", 1.0),
    ] {
        let own = ["a", "b", "c"][index];
        let labels = format!("node_zone={own:?},peer_zone={peer:?},locality={locality:?}");
        let series = format!("ottla_zone_{kind}_bytes_total{{{labels}}}");
        assert_eq!(nodes[index].metric(&series), Some(batches * size), "{series}");
    }
    assert_eq!(nodes[0].registry.render().matches("ottla_zone_fetched_bytes_total{").count(), 5);
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leaders_return_after_a_rolling_restart_and_follow_their_zones() {
    let (cluster, machines) = (TestCluster::new(3), <[Machine; 3]>::default());
    let mut nodes = serve(&cluster, &machines, "").await;
    wait_for_leaders(&nodes, [1, 2, 3]).await;
    for (id, machine) in (1..).zip(&machines) {
        nodes.remove(0).stop().await;
        nodes.push(start(&cluster, id, machine).serves().await);
        wait_for_leaders(&nodes, [1, 2, 3]).await;
    }

    nodes[0].set(Resource::Topic("t".to_owned()), ZONES, "c,typo").await;
    wait_for_leaders(&nodes, [3; 3]).await;
    let metric = |name: &str| nodes.iter().find_map(|node| node.metric(name));
    assert_eq!(metric("ottla_leaders_not_preferred"), Some(0.0));
    assert_eq!(metric("ottla_unknown_leader_zones"), Some(1.0));
    nodes[0].command("doctor --only settings").await.assert(4, "without a broker: typo");
    nodes[0].command("topic elect-leaders t").await.assert(0, "No election is needed");
    nodes[0].command("topic reassign t --execute").await.assert(0, "");
    eventually("node 3 is the first replica", || {
        let image = nodes[0].node.context().image();
        let is_first =
            image.topic_by_name("t")?.partitions.values().all(|it| it.replicas[0].0 == 3);
        is_first.then_some(())
    })
    .await;
    for node in nodes {
        node.stop().await;
    }
}
