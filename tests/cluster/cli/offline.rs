//! Commands that find a node down, or some partitions or the metadata quorum leaderless.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::{Committed, Partition, partition_for_key};
use serde_json::Value;
use tokio::{
    net::{TcpListener, TcpSocket},
    time::{Duration, Instant, sleep, timeout},
};

use super::{Shell, create_topic};
use crate::common::{LONG, TestCluster};

/// The line numbers in a JSON list of inclusive ranges.
fn lines(ranges: &Value) -> BTreeSet<u64> {
    let ranges: Vec<(u64, u64)> = serde_json::from_value(ranges.clone()).unwrap();
    ranges.into_iter().flat_map(|(first, last)| first..=last).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_report_exactly_what_an_offline_node_makes_them_miss() {
    let cluster = TestCluster::new(3);
    let settings = [("offsets.topic.num.partitions", "6"), ("ottla.balancer.enable", "false")];
    let mut nodes = cluster.three(&settings).await;
    let client = nodes[0].client();
    create_topic(&client, "t", 3).await;
    create_topic(&client, "keyless", 3).await;
    nodes[0].hears_of("keyless").await;
    // These names hash to six different partitions of the offsets topic.
    let mut coordinators = BTreeMap::new();
    for group in ["a", "b", "c", "d", "e", "f"] {
        let offsets = (0..3).map(|p| (Partition::new("t", p), Committed::at(0))).collect();
        client.commit(group, &offsets).await.unwrap();
        coordinators.insert(group, client.describe_group(group).await.unwrap().coordinator);
    }
    let topic = client.topic("t").await.unwrap();
    let offline = topic.partitions.iter().find(|view| view.leader == 3).unwrap().partition;
    nodes.pop().unwrap().stop().await;
    for node in &nodes {
        let client = node.client();
        let is_fenced = async {
            while !client.describe_brokers().await.unwrap()[2].fenced {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(LONG, is_fenced).await.unwrap();
    }
    let shell = Shell::new(&nodes[0]);

    let listed = shell.run("ottla group list -o json").await;
    let rows: Vec<Value> = serde_json::from_str(listed.reports(3, "output is incomplete")).unwrap();
    coordinators.retain(|_, node| *node != 3);
    let names: Vec<_> = rows.iter().map(|row| row["group"].as_str().unwrap()).collect();
    assert_eq!(names, Vec::from_iter(coordinators.keys().copied()));
    let described = shell.run(&format!("ottla group describe {}", names[0])).await;
    described.reports(3, &format!("it lacks the end offset and lag of t-{offline}"));
    shell.run("ottla node directories").await.reports(0, "node 3 is offline");
    shell.run("seq 100 | ottla produce keyless --batch-bytes 100").await.ok();

    let (produced, consumed) = tokio::join!(
        shell.run("seq 100 | sed 's/.*/&:&/' | ottla produce t -k : --timeout 3s -o json"),
        shell.run("ottla consume t --from-beginning --until-end --timeout 2s"),
    );
    consumed
        .reports(3, "has no leader\n  next: run 'ottla topic describe --unavailable-partitions'");
    let report: Value = serde_json::from_str(produced.reports(3, "has no leader")).unwrap();
    let is_offline = |line: &u64| partition_for_key(line.to_string().as_bytes(), 3) == offline;
    let (lost, written): (BTreeSet<_>, BTreeSet<_>) = (1..=100).partition(is_offline);
    assert_eq!(lines(&report["not_written_lines"]), lost);
    assert_eq!(lines(&report["unknown_lines"]), BTreeSet::new());
    assert_eq!(report["records"], written.len());
    assert_eq!(report["stopped_at_line"].as_u64(), lost.first().copied());
    assert_eq!(report["first_unsent_line"], Value::Null);

    let online = format!("{},{}", (offline + 1) % 3, (offline + 2) % 3);
    let read =
        shell.run(&format!("ottla consume t -p {online} --from-beginning --until-end")).await;
    assert_eq!(
        read.ok().lines().map(|line| line.parse().unwrap()).collect::<BTreeSet<u64>>(),
        written
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_times_out_names_the_missing_quorum() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(&[]).await;
    for node in nodes.split_off(1) {
        node.stop().await;
    }
    let (shell, deadline) = (Shell::new(&nodes[0]), Instant::now() + LONG);
    // On a busy machine, the request for the cause can time out too.
    loop {
        let exited = shell.run("ottla config set --brokers log.retention.ms=1h --timeout 1s").await;
        exited.reports(3, "next: ");
        if exited.stderr.contains("the broker has no metadata quorum: ") {
            break;
        }
        assert!(Instant::now() < deadline, "{exited:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_file_with_both_addresses_replaces_an_endpoint_that_is_down() {
    const WARNING: &str = "trying the bootstrap servers instead";
    let cluster = TestCluster::new(3);
    let nodes = cluster.three(&[]).await;
    let shell = Shell::new(&nodes[0]);
    // A socket that does not listen refuses connections, and keeps its port from other tests.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (refusing, hanging) = (closed.local_addr().unwrap(), silent.local_addr().unwrap());
    let servers = format!("bootstrap.servers={refusing},{}", nodes[1].address);

    for http in [hanging, refusing] {
        let file = format!("{servers}\nottla.http.address={http}\n");
        std::fs::write(shell.directory.path().join("both"), file).unwrap();
        for command in ["cluster status", "quorum describe", "quorum transfer-leader 2"] {
            let exited = shell.run(&format!("ottla {command} --command-config both -o json")).await;
            let report: Value = serde_json::from_str(exited.reports(0, WARNING)).unwrap();
            assert!(report.is_object(), "{exited:?}");
            assert_eq!(exited.stderr.matches(WARNING).count(), 1, "{exited:?}");
        }
    }
    for script in [
        format!("ottla cluster status --command-config both --http {refusing}"),
        format!("OTTLA_HTTP={refusing} ottla cluster status"),
        format!(
            "echo ottla.http.address={refusing} >one; ottla cluster status --command-config one"
        ),
    ] {
        let exited = shell.run(&script).await;
        exited.reports(3, "cannot reach a node at");
        assert!(!exited.stderr.contains(WARNING), "{exited:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_description_of_several_topics_ends_with_one_total() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(&[("ottla.balancer.enable", "false")]).await;
    let shell = Shell::new(&nodes[0]);
    for (topic, partitions) in [("a", 2), ("b", 3)] {
        let create =
            format!("ottla topic create {topic} --partitions {partitions} --replication-factor 3");
        shell.run(&create).await.reports(0, "");
        nodes[0].hears_of(topic).await;
    }
    nodes.pop().unwrap().stop().await;

    let total = "\nUnder-replicated partitions: 5. Out-of-sync replicas: 5 on node 3.\n";
    let deadline = Instant::now() + LONG;
    loop {
        let exited = shell.run("ottla topic describe a b").await;
        if exited.stdout.ends_with(total) {
            assert_eq!(exited.stdout.matches("Under-replicated partitions").count(), 1);
            break;
        }
        assert!(Instant::now() < deadline, "{exited:?}");
    }
}
