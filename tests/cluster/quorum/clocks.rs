//! Nodes whose wall clocks are wrong. Only their view of the time is moved.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use kafka_protocol::messages::{
    DescribeTransactionsRequest, FindCoordinatorRequest, InitProducerIdRequest, TransactionalId,
};
use ottla_client::{Committed, NewTopic, Partition, Resource};
use ottla_core::{
    base::{Clock as _, PartitionIndex, SystemClock},
    protocol::StrBytes,
};
use ottla_log::Log;
use tokio::time::{sleep, timeout};

use crate::common::{LONG, Machine, TestCluster, TestNode, call, eventually, record};

/// Beyond every default retention period.
const JUMP_MS: i64 = 8 * 86_400_000;
const HOLD: &str = "ottla.clock.jump.hold.ms";
const SETTINGS: &[(&str, &str)] = &[
    ("log.retention.check.interval.ms", "1000"),
    ("log.cleaner.backoff.ms", "10"),
    ("offsets.retention.check.interval.ms", "20"),
    ("transaction.remove.expired.transaction.cleanup.interval.ms", "20"),
    ("transaction.state.log.num.partitions", "1"),
];
const ID: StrBytes = StrBytes::from_static_str("payments");

fn log(node: &TestNode, topic: &str) -> Arc<Log> {
    node.node.context().partitions.directories()[0].log(topic, PartitionIndex(0)).unwrap()
}

async fn write(node: &TestNode, topic: &str) {
    let record = record("key", Some(vec![1]), SystemClock.wall_ms());
    node.produce(topic, [record]).await.remove(0).unwrap();
}

async fn wait_for_trust(node: &TestNode, is_trusted: bool) {
    let expected = Some(f64::from(u8::from(is_trusted)));
    let has_changed = || (node.metric("ottla_clock_trusted") == expected).then_some(());
    eventually("the verdict on the clock", has_changed).await;
}

async fn until(condition: &str, mut holds: impl AsyncFnMut() -> bool) {
    let polls = async {
        while !holds().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(LONG, polls).await.unwrap_or_else(|_| panic!("timed out waiting for: {condition}"));
}

/// Creates one of each kind of state that expires, and the topic `sized`, which keeps no bytes.
async fn create_state(node: &TestNode) {
    node.create_topic_with("t", &[]).await;
    node.create_topic_with("sized", &[("retention.bytes", "0"), ("retention.ms", "-1")]).await;
    write(node, "t").await;
    let committed = Committed { offset: 1, leader_epoch: -1, metadata: String::new() };
    let offsets = BTreeMap::from([(Partition::new("t", 0), committed)]);
    node.shared_client.commit("g", &offsets).await.unwrap();
    let find = FindCoordinatorRequest::default().with_key_type(1).with_key(ID);
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(ID.into()))
        .with_transaction_timeout_ms(1_000);
    let mut stream = node.connect().await;
    until("a transactional id", async || {
        call(&mut stream, &find, 3).await;
        call(&mut stream, &init, 5).await.error_code == 0
    })
    .await;
}

/// Whether the record, its producer, the committed offset and the transactional id exist.
async fn state(node: &TestNode) -> [bool; 4] {
    const NOT_FOUND: i16 = 105;
    let describe =
        DescribeTransactionsRequest::default().with_transactional_ids(vec![TransactionalId(ID)]);
    let (mut stream, mut code) = (node.connect().await, 0);
    until("the coordinator has loaded", async || {
        code = call(&mut stream, &describe, 0).await.transaction_states[0].error_code;
        [0, NOT_FOUND].contains(&code)
    })
    .await;
    let offsets = node.shared_client.committed("g", None).await.unwrap();
    let log = log(node, "t");
    [
        log.log_start_offset().0 == 0,
        !log.producers().active().is_empty(),
        !offsets.is_empty(),
        code == 0,
    ]
}

/// Waits until size retention has run twice, so that one whole pass has started after this call.
async fn wait_for_size_retention(node: &TestNode) {
    for _ in 0..2 {
        write(node, "sized").await;
        let log = log(node, "sized");
        let is_empty = || (log.log_start_offset() == log.log_end_offset()).then_some(());
        eventually("size retention", is_empty).await;
    }
}

async fn assert_all_expires_once_accepted(node: &TestNode) {
    wait_for_size_retention(node).await;
    assert_eq!(state(node).await, [true; 4]);
    wait_for_trust(node, false).await;
    node.set(Resource::BrokerDefaults, HOLD, "0").await;
    until("everything has expired", async || state(node).await == [false; 4]).await;
    wait_for_trust(node, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_expires_nothing_after_a_jump_until_the_operator_accepts_it() {
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, SETTINGS).await;
    create_state(&node).await;
    machine.set_clock_ahead(JUMP_MS);
    until("the doctor reports it", async || {
        let text = node.command("doctor --only clocks").await.text;
        ["[expiry-suspended] node 1", "8 days ahead of", HOLD].iter().all(|it| text.contains(it))
    })
    .await;
    assert_eq!(node.metric("ottla_clock_jumps_total"), Some(1.0));
    assert_all_expires_once_accepted(&node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_that_restarts_with_a_wrong_clock_expires_nothing() {
    let machine = Machine::default();
    let mut node = TestCluster::standalone(&machine, SETTINGS).await;
    create_state(&node).await;
    wait_for_size_retention(&node).await;
    // The second restart must not make the wrong time the stored one.
    for _ in 0..2 {
        node.stop().await;
        machine.set_clock_ahead(JUMP_MS);
        node = TestCluster::standalone(&machine, SETTINGS).await;
        wait_for_size_retention(&node).await;
    }
    assert_all_expires_once_accepted(&node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_that_is_written_while_the_clock_is_behind_survives_the_correction() {
    let machine = Machine::default();
    let settings = [
        ("log.message.timestamp.type", "LogAppendTime"),
        ("log.message.timestamp.after.max.ms", "9223372036854775807"),
    ];
    let node = TestCluster::standalone(&machine, &[SETTINGS, &settings].concat()).await;
    machine.set_clock_ahead(-JUMP_MS);
    create_state(&node).await;
    wait_for_trust(&node, false).await;
    machine.set_clock_ahead(0);
    wait_for_trust(&node, true).await;
    wait_for_size_retention(&node).await;
    assert_eq!(state(&node).await, [true; 4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_continues_under_a_wrong_clock_but_keeps_tombstones() {
    let machine = Machine::default();
    let node = TestCluster::standalone(&machine, SETTINGS).await;
    let configs = [
        ("cleanup.policy", "compact"),
        ("segment.bytes", "1048576"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    node.create_topic_with("t", &configs).await;
    node.produce("t", [record("deleted", None, 1)]).await.remove(0).unwrap();
    let has_tombstone_after_compactions = async || {
        for _ in 0..3 {
            let end = log(&node, "t").log_end_offset();
            for _ in 0..2 {
                let filler = record("key", Some(vec![1; 600_000]), 1);
                node.produce("t", [filler]).await.remove(0).unwrap();
            }
            let directory = &node.node.context().partitions.directories()[0];
            eventually("a compaction", || directory.cleaner_point("t-0").filter(|to| *to > end))
                .await;
        }
        node.consume("t").await[0].value.is_none()
    };
    // A horizon from this time would have passed once the clock is right.
    for offset_ms in [-JUMP_MS, 0, JUMP_MS] {
        machine.set_clock_ahead(offset_ms);
        wait_for_trust(&node, offset_ms == 0).await;
        assert!(has_tombstone_after_compactions().await, "{offset_ms}");
    }
    node.set(Resource::BrokerDefaults, HOLD, "0").await;
    wait_for_trust(&node, true).await;
    assert!(!has_tombstone_after_compactions().await);
}

/// Creates the topic `t` on all three nodes with one record, and returns the index of its leader.
async fn create_replicated(nodes: &[TestNode]) -> usize {
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(1),
        replication_factor: Some(3),
        configs: vec![("message.timestamp.type".to_owned(), "LogAppendTime".to_owned())],
    };
    nodes[0].client().create_topic(&topic, false).await.unwrap();
    for node in nodes {
        node.hears_of("t").await;
        wait_for_trust(node, true).await;
    }
    write(&nodes[0], "t").await;
    let image = nodes[0].node.context().image();
    let leader = image.topic_by_name("t").unwrap().partition(PartitionIndex(0)).unwrap().leader;
    usize::try_from(leader.unwrap().0).unwrap() - 1
}

/// Waits until each node has completed a retention check that started after this call.
async fn await_retention_check(nodes: &[TestNode]) {
    let checks = |node: &TestNode| node.metric("ottla_log_retention_checks_total").unwrap();
    let before: Vec<_> = nodes.iter().map(checks).collect();
    for (node, before) in nodes.iter().zip(before) {
        // The first may have been in progress.
        eventually("two retention checks", || (checks(node) >= before + 2.0).then_some(())).await;
    }
}

fn assert_nothing_expired(nodes: &[TestNode]) {
    assert!(nodes.iter().all(|node| log(node, "t").log_start_offset().0 == 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outvoted_leader_expires_nothing_and_stamps_the_majoritys_time() {
    let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
    // Without a hold, only the comparison with the other voters protects the records.
    let nodes = cluster.all(&machines, &[SETTINGS, &[(HOLD, "0")]].concat()).await;
    let leader = create_replicated(&nodes).await;
    for offset_ms in [JUMP_MS, -JUMP_MS] {
        machines[leader].set_clock_ahead(offset_ms);
        let offset = || nodes[leader].metric("ottla_clock_offset_seconds");
        let is_measured = |seconds: &f64| (seconds - offset_ms as f64 / 1e3).abs() < 60.0;
        until("the node knows the majority's time", async || {
            let error_ms = nodes[leader].node.context().clock.wall_ms() - SystemClock.wall_ms();
            offset().filter(is_measured).is_some() && error_ms.abs() < 60_000
        })
        .await;
        write(&nodes[leader], "t").await;
        await_retention_check(&nodes).await;
        assert_nothing_expired(&nodes);
    }
    let stamps = nodes[0].consume("t").await.into_iter().map(|record| record.timestamp_ms);
    let ages: Vec<_> = stamps.map(|ms| SystemClock.wall_ms() - ms).collect();
    assert!(ages.len() == 3 && ages.iter().all(|ms| ms.abs() < JUMP_MS / 8), "{ages:?}");

    nodes[0].set(Resource::Topic("t".to_owned()), "retention.ms", "1").await;
    machines[leader].set_clock_ahead(0);
    let has_expired = || nodes.iter().all(|node| log(node, "t").log_start_offset().0 == 3);
    eventually("retention resumes", || has_expired().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_expires_if_all_clocks_jump_together() {
    let (cluster, machines) = (TestCluster::new(3), [(); 3].map(|()| Machine::default()));
    let nodes = cluster.all(&machines, SETTINGS).await;
    create_replicated(&nodes).await;
    machines.iter().for_each(|machine| machine.set_clock_ahead(JUMP_MS));
    await_retention_check(&nodes).await;
    for node in &nodes {
        wait_for_trust(node, false).await;
    }
    assert_nothing_expired(&nodes);
    machines.iter().for_each(|machine| machine.set_clock_ahead(0));
    for node in &nodes {
        wait_for_trust(node, true).await;
    }
    assert_nothing_expired(&nodes);
}
