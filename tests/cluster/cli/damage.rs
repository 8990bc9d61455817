//! `topic damage` and `topic accept-loss`, with the doctor's findings and the gauges.

use kafka_protocol::messages::DescribeQuorumRequest;
use ottla_client::WireError;
use ottla_cluster::damage::{PARTITIONS_MAX, TAG};
use ottla_log::Dir as _;
use serde_json::{Value, json};
use tokio::time::{Duration, Instant, sleep, timeout};

use super::{Shell, node_with_topic};
use crate::{
    common::{LONG, Machine, TestCluster, TestNode, call, eventually, record},
    disks::returning_disk::{bootstrap, create_on, in_sync, partition, start},
    doctor::finds,
    topics::write,
};

const ACCEPT: &str = "topic accept-loss t --partition 0";
const HEALTHY: &str = "No replica reports damage";
const FIRST_SEGMENT: &str = "t-0/00000000000000000000.log";
const SCRUB: (&str, &str) = ("ottla.log.scrub.interval.ms", "100");

/// Repeats a command until its output contains `expected`.
async fn until(node: &TestNode, command: &str, expected: &str) {
    let deadline = Instant::now() + LONG;
    loop {
        let text = node.command(command).await.text;
        if text.contains(expected) {
            return;
        }
        assert!(Instant::now() < deadline, "{expected}: {text}");
        sleep(Duration::from_millis(100)).await;
    }
}

async fn json_of(node: &TestNode, command: &str) -> Value {
    let output = Shell::new(node).run(&format!("ottla {command} -o json")).await;
    serde_json::from_str(output.reports(0, "")).unwrap()
}

/// A single node whose topic `t` has the offsets 0 to 2 in a closed segment, and 3 in the next.
async fn node_with_two_segments(machine: &Machine, settings: &[(&str, &str)]) -> TestNode {
    let node = TestCluster::standalone(machine, settings).await;
    node.create_topic_with("t", &[("segment.bytes", "1048576"), ("retention.ms", "-1")]).await;
    for _ in 0..4 {
        node.produce("t", [record("key", Some(vec![7; 300_000]), 1)]).await.remove(0).unwrap();
    }
    node
}

/// Flips a bit of offset 1, and waits until the scrub has found it.
async fn damage(machine: &Machine, node: &TestNode) {
    machine.first().corrupt(FIRST_SEGMENT, 450_000, 1);
    until(node, "topic damage", "no intact copy").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_without_a_copy_is_shown_and_given_up_only_with_execute() {
    let machine = Machine::default();
    let node = node_with_two_segments(&machine, &[SCRUB]).await;
    node.create_topic("other").await;
    node.command("topic damage").await.assert(0, HEALTHY);
    node.command(&format!("{ACCEPT} --execute")).await.assert(0, "Nothing to give up");

    damage(&machine, &node).await;
    node.command("topic damage t").await.assert(0, "offsets 0-2 are damaged");
    node.command("topic damage other").await.assert(0, HEALTHY);
    let report = json_of(&node, "topic damage").await;
    let log = &report["partitions"][0]["replicas"][0]["log"];
    assert_eq!(log["damaged"][0]["offsets"], json!({"start": 0, "end": 3}));
    finds(node.address, "--only damage", 1, &["damage-unrepairable topic t"]).await;

    node.command(ACCEPT).await.assert(0, "within offsets 0-2");
    assert_eq!(node.metric("ottla_damaged_replicas"), Some(1.0));
    let result = json_of(&node, &format!("{ACCEPT} --execute")).await;
    assert_eq!(result["losses"][0]["lost"], json!([{"start": 1, "end": 2}]));

    let offsets: Vec<_> = node.consume("t").await.iter().map(|record| record.offset).collect();
    assert_eq!(offsets, [0, 2, 3]);
    node.command("topic damage").await.assert(0, HEALTHY);
    assert_eq!(node.metric("ottla_damaged_replicas"), Some(0.0));
    let gauge =
        format!("ottla_log_quarantined_bytes{{directory={:?}}}", machine.first().location());
    eventually("the segment is quarantined", || node.metric(&gauge).filter(|it| *it > 9e5)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_are_authorized_and_a_loss_is_audited() {
    let settings = [
        SCRUB,
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("allow.everyone.if.no.acl.found", "true"),
        ("ottla.audit.destination", "topic"),
    ];
    let machine = Machine::default();
    let node = node_with_two_segments(&machine, &settings).await;
    damage(&machine, &node).await;
    let execute = format!("{ACCEPT} --execute");

    // An ACL closes its resource to everything that it does not allow.
    node.command("acl add alice --operation read --topic t").await.assert(0, "");
    let hidden = node.command("topic damage").await;
    hidden.assert(3, "1 partition(s) with a problem are in topics that this user may not");
    assert!(!hidden.text.contains("offsets"), "{}", hidden.text);
    node.command("acl add ANONYMOUS --operation describe --topic t").await.assert(0, "");
    node.command("acl add ANONYMOUS --operation describe --cluster").await.assert(0, "");
    node.command(ACCEPT).await.assert(0, "Dry run");
    node.command(&execute).await.assert(1, "requires ALTER on the cluster");
    until(&node, "audit", "operation=ALTER, partition=0, node=1, offsets=[0..3]").await;
    node.stop().await;

    let settings = [&settings[..], &[("super.users", "User:ANONYMOUS")]].concat();
    let node = TestCluster::standalone(&machine, &settings).await;
    until(&node, "topic damage", "no intact copy").await;
    node.command(&execute).await.assert(0, "Node 1 gave up offsets 1-1");
    until(&node, "audit --kind change", "AcceptLoss").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_tail_of_the_only_replica_is_shown_and_accepted() {
    let machine = Machine::default();
    node_with_two_segments(&machine, &[]).await.stop().await;
    machine.first().remove_file("t-0/00000000000000000003.log").unwrap();
    machine.first().remove_file("t-0/00000000000000000000.index").unwrap();
    let node = TestCluster::standalone(&machine, &[]).await;
    until(&node, "topic damage", "the end offset is 3, and was at least 4").await;
    assert_eq!(node.metric("ottla_lost_tail_replicas"), Some(1.0));

    node.command(ACCEPT).await.assert(0, "lost tail (reached 4)");
    node.command(&format!("{ACCEPT} --execute")).await.assert(0, "was elected");
    until(&node, "topic damage", HEALTHY).await;
    assert_eq!(node.consume("t").await.len(), 3);
    let name =
        format!("ottla_log_rebuilt_files_total{{directory={:?}}}", machine.first().location());
    eventually("the index is rebuilt", || node.metric(&name).filter(|files| *files > 0.0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_disk_is_awaited_until_its_loss_is_accepted() {
    let machine = Machine::with_one_directory_and_metadata();
    node_with_two_segments(&machine, &[]).await.stop().await;
    let node = TestCluster::standalone(&machine.with_log_disks_replaced(), &[]).await;
    until(&node, "topic damage", "waiting for the disk of node 1").await;
    let rows = json_of(&node, "topic elect-leaders t --unclean").await;
    assert_eq!(rows[0]["candidates"], json!([1]));
    assert_eq!(rows[0]["evidence"][0]["disk_offline"], true);
    node.command(ACCEPT).await.assert(0, "permanently lost");
    node.command("topic damage t").await.assert(0, "leaderless");

    node.command(&format!("{ACCEPT} --execute")).await.assert(0, "was elected");
    until(&node, "topic damage", HEALTHY).await;
}

/// The only in-sync replica goes back to a copy of its running node, which leaves no trace.
#[tokio::test(flavor = "multi_thread")]
async fn a_conflict_is_shown_and_the_follower_truncates_only_with_execute() {
    let (cluster, machines) = (TestCluster::new(3), [(); 2].map(|()| Machine::default()));
    let node = bootstrap(&cluster).await;
    let leader = start(&cluster, 2, &machines[0]).await;
    let follower = start(&cluster, 3, &machines[1]).await;
    create_on(&node, "t", &[2, 3]).await;
    let backup = machines[0].first().backup();
    write(&node.client(), "t", 10, 1).await;
    let committed = async {
        while json_of(&node, ACCEPT).await["replicas"][1]["log"]["high_watermark"] != 20 {}
    };
    timeout(LONG, committed).await.unwrap();
    in_sync(&node, "t").await;
    follower.stop().await;
    eventually("the ISR shrinks", || (partition(&node, "t").isr.len() == 1).then_some(())).await;
    leader.stop().await;

    machines[0].first().restore(&backup, "");
    let _leader = start(&cluster, 2, &machines[0]).await;
    eventually("the restored replica leads", || partition(&node, "t").leader).await;
    let follower = start(&cluster, 3, &machines[1]).await;
    until(&node, "topic damage", "the leader lacks the committed offsets 10-19").await;
    finds(node.address, "--only damage", 1, &["replica-conflict topic t"]).await;
    node.command(ACCEPT).await.assert(0, "Node 3 gives up the committed offsets 10-19");
    assert_eq!(follower.metric("ottla_conflicting_replicas"), Some(1.0));

    node.command(&format!("{ACCEPT} --execute")).await.assert(0, "Node 3 gave up offsets 10-19");
    in_sync(&node, "t").await;
    assert_eq!(follower.metric("ottla_conflicting_replicas"), Some(0.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_is_checked_or_named() {
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.three(&[("ottla.balancer.enable", "false")]).await;
    create_on(&nodes[0], "t", &[1, 2, 3]).await;
    until(&nodes[0], "topic damage", HEALTHY).await;
    let plan = json_of(&nodes[0], ACCEPT).await;
    for replica in 0..3 {
        assert_eq!(plan["replicas"][replica]["log"]["end_offset"], 10, "{plan:#}");
    }

    nodes.pop().unwrap().stop().await;
    let output = nodes[0].command("topic damage").await;
    output.assert(3, "node 3 was not checked");
    assert!(!output.text.contains(HEALTHY), "{}", output.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_are_rejected() {
    let node = node_with_topic().await;
    node.command("topic damage none").await.assert(1, "ottla topic list");
    node.command("topic accept-loss t").await.assert(2, "--partition");
    node.command("topic accept-loss t -p 1 --execute").await.assert(1, "t-1 does not exist");

    let partitions = vec![("t", 0); PARTITIONS_MAX + 1];
    let too_many = json!({"describe": {"partitions": partitions, "timeout_ms": 1}});
    let stream = &mut node.connect().await;
    for field in [String::new(), "{}".to_owned(), too_many.to_string()] {
        let request = DescribeQuorumRequest::default().with_unknown_tagged_field(TAG, field.into());
        assert_eq!(call(stream, &request, 2).await.error_code, WireError::InvalidRequest.code());
    }
}
