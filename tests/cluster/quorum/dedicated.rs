//! Clusters with controller-only nodes, in the test's process.

use std::sync::atomic::{AtomicBool, Ordering};

use kafka_protocol::messages::MetadataRequest;
use ottla_client::{NewTopic, Partition, Resource};
use ottla_cluster::VotersChange;
use ottla_core::base::{Clock as _, NodeId, SystemClock};
use ottla_metadata::OFFSETS_TOPIC;
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::common::{CONTROLLER_ONLY, Machine, TestCluster, TestNode, call, eventually, record};

const BROKER_ONLY: (&str, &str) = ("process.roles", "broker");

/// Node 1 is controller-only and the only voter. Nodes 2 and 3 are brokers.
async fn isolated(cluster: &TestCluster, of_brokers: &[(&str, &str)]) -> [TestNode; 3] {
    let controller = cluster.all(&[Machine::default()], CONTROLLER_ONLY).await.remove(0);
    let settings = [&[BROKER_ONLY], of_brokers].concat();
    let start = |id| cluster.start_with(id, &Machine::default(), &[1], &settings).serves();
    let nodes = [controller, start(2).await, start(3).await];
    wait_until_fenced(&nodes[1], 3, false).await;
    nodes
}

async fn wait_until_fenced(observer: &TestNode, node: u32, fenced: bool) {
    let state = || observer.node.context().image().broker(NodeId(node)).map(|it| it.fenced);
    eventually("the node has the expected state", || state().filter(|it| *it == fenced)).await;
}

/// The brokers and the controller in a Metadata response.
async fn client_view(node: &TestNode) -> (Vec<i32>, i32) {
    let response = call(&mut node.connect().await, &MetadataRequest::default(), 12).await;
    (response.brokers.iter().map(|it| it.node_id.0).collect(), response.controller_id.0)
}

async fn json_of(node: &TestNode, command: &str) -> Value {
    let text = node.command(&format!("{command} -o json")).await.text;
    let first = serde_json::Deserializer::from_str(&text).into_iter::<Value>().next();
    first.and_then(Result::ok).unwrap_or_else(|| panic!("{command}: {text}"))
}

fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

fn topic(replicas: i16) -> NewTopic {
    let (partitions, replication_factor) = (Some(6), Some(replicas));
    NewTopic { name: "t".to_owned(), partitions, replication_factor, configs: Vec::new() }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_never_see_a_controller_and_it_gets_no_replica() {
    let cluster = TestCluster::new(3);
    let [_controller, second, third] =
        isolated(&cluster, &[("offsets.topic.replication.factor", "3")]).await;
    assert_eq!(client_view(&second).await, (vec![2, 3], 2));
    assert_eq!(client_view(&third).await, (vec![2, 3], 3));
    let client = &second.shared_client;
    let described = client.describe_brokers().await.unwrap();
    assert_eq!(described.iter().map(|it| it.node).collect::<Vec<_>>(), [2, 3]);

    let error = client.create_topic(&topic(3), false).await.unwrap_err().to_string();
    assert!(error.contains("only 2 broker(s)"), "{error}");
    client.create_topic(&topic(2), false).await.unwrap();
    third.hears_of("t").await;
    second.command("topic alter t --replication-factor 3").await.assert(1, "only 2 broker(s)");
    let moved = client.reassign(&[(Partition::new("t", 0), Some(vec![1, 2]))]).await;
    assert!(format!("{moved:?}").contains("node 1, which is controller-only"), "{moved:?}");

    client.committed("group", None).await.unwrap();
    second.hears_of(OFFSETS_TOPIC).await;
    let image = second.node.context().image();
    assert_eq!([1, 2, 3].map(|id| image.replica_count(NodeId(id))), [0, 7, 7]);
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_see_and_check_a_controller_through_a_broker() {
    let cluster = TestCluster::new(3);
    let [_controller, broker, _other] = isolated(&cluster, &[("num.partitions", "7")]).await;
    let nodes = json_of(&broker, "node list").await;
    assert_eq!(column(&nodes, "roles"), json!(["controller", "broker", "broker"]));
    let status = json_of(&broker, "cluster status").await;
    assert_eq!(column(&status["nodes"], "node"), json!([1, 2, 3]));
    let features = json_of(&broker, "feature list").await;
    assert_eq!(column(&features, "max_supported"), column(&features, "level"));

    let (client, resource) = (&broker.shared_client, Resource::Broker(1));
    let keys = ["process.roles".to_owned()];
    let configs = client.describe_configs(&resource, Some(&keys), false).await.unwrap();
    assert_eq!(configs[0].value.as_deref(), Some("controller"));
    let listener = broker.command("config set --broker 1 listeners=PLAINTEXT://127.0.0.1:0").await;
    listener.assert(1, "Node 1 is controller-only");

    let report = json_of(&broker, "doctor").await;
    let checks_of = |list: &str, object: &str| {
        let entries = report[list].as_array().unwrap().iter().filter(|it| it["object"] == object);
        entries.map(|it| it["check"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    for list in ["findings", "skipped"] {
        let checks = checks_of(list, "node 1");
        let is_wrong = |check: &String| ["addresses", "nodes", "upgrade"].contains(&check.as_str());
        assert!(!checks.iter().any(is_wrong), "{report:#}");
    }
    let difference = "num.partitions is 1 on node 1; 7 on node 2, node 3";
    assert!(report.to_string().contains(difference), "{report:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_moves_to_a_dedicated_voter_and_back_while_it_accepts_writes() {
    let cluster = TestCluster::new(2);
    let broker = cluster.all(&[Machine::default()], &[]).await.remove(0);
    broker.create_topic("t").await;
    let (step, is_done) = (Notify::new(), AtomicBool::new(false));
    let write = async {
        let mut written = 0;
        while !is_done.load(Ordering::Relaxed) {
            step.notified().await;
            for _ in 0..10 {
                let records = [record("k", None, SystemClock.wall_ms())];
                broker.produce("t", records).await.remove(0).unwrap();
                written += 1;
            }
        }
        written
    };
    let migrate = async {
        let starting = cluster.start_with(2, &Machine::default(), &[1], CONTROLLER_ONLY);
        let controller = starting.serves().await;
        for (added, removed) in [(2, 1), (1, 2)] {
            for (change, node) in [(VotersChange::Add, added), (VotersChange::Remove, removed)] {
                step.notify_one();
                broker.voters(change, node).await.unwrap();
            }
            assert_eq!(broker.wait_for_voters(&[added]).await.leader, added);
            broker.create_topic(&format!("by-{added}")).await;
            assert_eq!(client_view(&broker).await.0, [1]);
        }
        broker.command("node decommission 2").await.assert(0, "has no replicas");
        controller.stop().await;
        wait_until_fenced(&broker, 2, true).await;
        broker.command("node unregister 2 --execute").await.assert(0, "unregistered");
        is_done.store(true, Ordering::Relaxed);
        step.notify_one();
    };
    let (written, ()) = tokio::join!(Box::pin(write), Box::pin(migrate));
    assert_eq!(broker.consume("t").await.len(), written);
    assert_eq!(column(&json_of(&broker, "node list").await, "node"), json!([1]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_broker_becomes_a_controller_and_then_a_broker_again() {
    let (cluster, machine) = (TestCluster::new(2), Machine::default());
    let first = cluster.all(&[Machine::default()], &[]).await.remove(0);
    let second = cluster.start(2, &machine, &[1]).serves().await;
    first.shared_client.create_topic(&topic(1), false).await.unwrap();
    first.command("node decommission 2").await.assert(0, "Node 2 is drained");
    second.stop().await;

    let second = cluster.start_with(2, &machine, &[1], CONTROLLER_ONLY).serves().await;
    wait_until_fenced(&first, 2, false).await;
    assert_eq!(client_view(&first).await.0, [1]);
    first.command("node decommission 2 --cancel").await.assert(0, "once it is a broker");
    second.stop().await;

    let second = cluster.start(2, &machine, &[1]).serves().await;
    assert_eq!(client_view(&second).await.0, [1, 2]);
    let later = NewTopic { name: "later".to_owned(), ..topic(1) };
    second.shared_client.create_topic(&later, false).await.unwrap();
    second.hears_of("later").await;
    assert!(second.node.context().image().replica_count(NodeId(2)) >= 3);
}
